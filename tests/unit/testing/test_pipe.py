"""Tests for :mod:`pico.testing.pipe`."""

from __future__ import annotations

from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.interfaces import ITCPTransport
from twisted.internet.protocol import Protocol
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from pico.testing import (
    HalfCloseRecordingProtocol,
    MemoryPipe,
    MemoryTransport,
    RecordingProducer,
    RecordingProtocol,
    pump,
)
from tests.unit.testing.transports import MUCH, BreakingTests, Pair


class MemoryTransportTests(BreakingTests, SynchronousTestCase):
    def make_pair(self, left: Protocol, right: Protocol) -> Pair:
        pipe = MemoryPipe()
        pipe.connect(left, right)
        return pipe


class MemoryPipeTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.here = HalfCloseRecordingProtocol()
        self.there = HalfCloseRecordingProtocol()

    def make(self, pipe: MemoryPipe | None = None) -> MemoryPipe:
        pipe = pipe or MemoryPipe()
        pipe.connect(self.here, self.there)
        return pipe

    def test_ends_are_tcp_transports(self) -> None:
        pipe = self.make()
        verifyObject(ITCPTransport, pipe.left)
        self.assertEqual(pipe.left.getPeer(), pipe.right.getHost())
        self.assertEqual(pipe.right.getPeer(), pipe.left.getHost())
        pipe.left.setTcpNoDelay(True)
        pipe.left.setTcpKeepAlive(True)
        self.assertTrue(pipe.left.getTcpNoDelay() and pipe.left.getTcpKeepAlive())

    def test_nothing_moves_by_itself(self) -> None:
        pipe = self.make(MemoryPipe(read_size=2))
        pipe.left.write(b"abcde")
        self.assertEqual(self.there.pieces, [])
        self.assertTrue(pipe.pump_once())
        self.assertEqual(self.there.pieces, [b"ab"])
        self.assertEqual(pipe.pump(), 2)
        self.assertEqual(self.there.pieces, [b"ab", b"cd", b"e"])
        self.assertFalse(pipe.pump_once())

    def test_capacity_is_limited(self) -> None:
        pipe = self.make(MemoryPipe(capacity=100, high_water=50))
        producer = RecordingProducer()
        pipe.left.registerProducer(producer, True)
        pipe.right.pauseProducing()
        pipe.left.write(bytes(150))
        self.assertEqual((pipe.left.queued, producer.calls), (50, []))
        pipe.left.write(b"x")
        self.assertEqual((pipe.left.queued, producer.calls), (51, ["pause"]))
        pipe.pump()
        self.assertEqual(pipe.left.queued, 51)
        pipe.right.resumeProducing()
        pipe.pump()
        self.assertEqual((pipe.left.queued, producer.calls), (0, ["pause", "resume"]))
        self.assertEqual(self.there.received, bytes(150) + b"x")

    def test_frozen_pipe_delivers_nothing(self) -> None:
        pipe = self.make()
        pipe.frozen = True
        pipe.left.write(b"hello")
        pipe.left.loseConnection()
        pipe.pump()
        self.assertEqual(self.here.lost, ConnectionDone)
        self.assertEqual((self.there.received, self.there.read_ends), (b"", 0))
        pipe.frozen = False
        pipe.pump()
        self.assertEqual((self.there.received, self.there.read_ends), (b"hello", 1))

    def test_frozen_pipe_hides_a_break(self) -> None:
        for end in ("abortConnection", "loseConnection"):
            self.setUp()
            pipe = self.make()
            pipe.frozen = True
            getattr(pipe.right, end)()
            pipe.left.write(bytes(100_000))
            pipe.pump()
            pipe.left.write(b"more")
            pipe.pump()
            self.assertEqual((len(self.there.reasons), self.here.reasons), (1, []))
            pipe.frozen = False
            pipe.pump()
            self.assertEqual(self.here.lost, ConnectionLost)

    def test_due_calls_run_between_turns(self) -> None:
        clock = Clock()
        pipe = MemoryPipe(clock=clock)
        pipe.connect(self.here, self.there)
        clock.callLater(0, pipe.left.write, b"now")
        clock.callLater(1, pipe.left.write, b"later")
        pipe.pump()
        self.assertEqual(self.there.received, b"now")
        self.assertEqual(len(clock.getDelayedCalls()), 1)

    def test_several_pipes_are_pumped_together(self) -> None:
        one, two = MemoryPipe(), MemoryPipe()

        class Onward(RecordingProtocol):
            def dataReceived(self, data: bytes) -> None:
                two.left.write(data)

        one.connect(self.here, Onward())
        two.connect(HalfCloseRecordingProtocol(), self.there)
        one.left.write(MUCH)
        pump([one, two])
        self.assertEqual(self.there.received, MUCH)

    def test_endless_exchange_is_an_error(self) -> None:
        class Echo(Protocol):
            transport: MemoryTransport

            def dataReceived(self, data: bytes) -> None:
                self.transport.write(data)

        pipe = MemoryPipe()
        pipe.connect(Echo(), Echo())
        pipe.left.write(b"ping")
        self.assertRaises(AssertionError, pipe.pump, 100)

    def test_pipe_is_closed_when_both_ends_are(self) -> None:
        pipe = self.make()
        pipe.left.loseConnection()
        pipe.pump()
        self.assertFalse(pipe.closed)
        self.assertFalse(pipe.left.connected)
        pipe.right.loseConnection()
        pipe.pump()
        self.assertTrue(pipe.closed)

    def test_exceptions_reach_the_test(self) -> None:
        class Broken(Protocol):
            def dataReceived(self, data: bytes) -> None:
                raise ZeroDivisionError

        pipe = MemoryPipe()
        pipe.connect(Broken(), Broken())
        pipe.left.write(b"x")
        self.assertRaises(ZeroDivisionError, pipe.pump)
