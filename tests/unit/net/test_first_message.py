from __future__ import annotations

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectionDone
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.net.deadlines import Deadlines
from pico.net.first_message import FirstMessage, FirstReply
from pico.net.http.transport import hand_over
from pico.testing import MemoryPipe, RecordingProtocol


class LineReader:
    """Reads a line."""

    def __init__(self):
        self.received = b""

    def receive_data(self, data):
        self.received += data
        line, end, rest = self.received.partition(b"\n")
        if not end:
            return None
        self.received = rest
        return line

    def take_leftover(self):
        leftover, self.received = self.received, b""
        return leftover


class FirstLine(FirstMessage):
    """Hands the connection over if the line is ``go``, waits after ``wait``, and closes it after anything else."""

    def __init__(self, clock):
        super().__init__(LineReader(), Deadlines(clock), 10.0)
        self.lines = []
        self.next = RecordingProtocol()

    def message_received(self, line):
        self.lines.append(line)
        if line == b"go":
            hand_over(self.transport, self.next)
        elif line == b"wait":
            self.transport.pauseProducing()
        else:
            self.transport.loseConnection()


class FirstMessageTests(SynchronousTestCase):
    def setUp(self):
        self.clock = Clock()
        self.client = RecordingProtocol()
        self.first = FirstLine(self.clock)
        self.pipe = MemoryPipe()
        self.pipe.connect(self.client, self.first)

    def send(self, data):
        self.client.transport.write(data)
        self.pipe.pump()

    def test_next_protocol_gets_what_follows_the_message(self):
        data = b"go\nhello"
        for cut in range(len(data) + 1):
            self.setUp()
            self.send(data[:cut])
            self.send(data[cut:])
            self.assertEqual((self.first.lines, self.first.next.received), ([b"go"], b"hello"), cut)

    def test_hand_over_may_wait(self):
        self.send(b"wait\nhel")
        self.send(b"lo")
        hand_over(self.first.transport, self.first.next)
        self.assertEqual(self.first.next.received, b"")
        self.first.pass_leftover()
        self.assertEqual(self.first.next.received, b"hel")
        self.first.transport.resumeProducing()
        self.pipe.pump()
        self.assertEqual(self.first.next.received, b"hello")

    def test_nothing_is_read_after_a_refusal(self):
        self.send(b"no\ngo\n")
        self.send(b"go\n")
        self.assertEqual((self.first.lines, self.first.next.received), ([b"no"], b""))
        self.assertIsNotNone(self.client.lost)

    def test_incomplete_message_times_out(self):
        self.send(b"g")
        self.clock.advance(10.2)
        self.pipe.pump()
        self.assertIsNotNone(self.client.lost)

    def test_nothing_times_out_after_the_message_or_the_end(self):
        for data in (b"go\n", b"wait\n", b""):
            self.setUp()
            self.send(data)
            if not data:
                self.client.transport.loseConnection()
                self.pipe.pump()
            self.assertEqual(self.clock.getDelayedCalls(), [])


class ReplyTests(SynchronousTestCase):
    def setUp(self):
        self.server = RecordingProtocol()
        self.reply = FirstReply(LineReader(), b"open\n")
        self.pipe = MemoryPipe()
        self.pipe.connect(self.reply, self.server)
        self.pipe.pump()

    def test_caller_gets_the_reply_before_the_next_protocol_gets_data(self):
        self.assertEqual(self.server.received, b"open\n")
        upper = RecordingProtocol()
        seen = []

        async def connect():
            line = await self.reply.received
            hand_over(self.reply.transport, upper)
            return line

        Deferred.fromCoroutine(connect()).addCallback(lambda line: seen.append((line, upper.received)))
        self.server.transport.write(b"yes\nhello")
        self.pipe.pump()
        self.assertEqual((seen, upper.received), ([(b"yes", b"")], b"hello"))

    def test_loss_of_the_connection_is_a_failure(self):
        self.server.transport.loseConnection()
        self.pipe.pump()
        self.failureResultOf(self.reply.received, ConnectionDone)

    def test_cancelling_drops_the_connection(self):
        self.reply.received.cancel()
        self.failureResultOf(self.reply.received, CancelledError)
        self.pipe.pump()
        self.assertIsNotNone(self.server.lost)
