"""The behaviour of transports: Twisted's own for TCP, those of :mod:`pico.net.transport`, and the in-memory ones."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import product
from typing import Protocol as Shape
from typing import cast

from twisted.internet.error import ConnectionAborted, ConnectionDone, ConnectionLost
from twisted.internet.interfaces import (
    IConsumer,
    IHalfCloseableDescriptor,
    IProtocol,
    IPullProducer,
    IPushProducer,
    ITCPTransport,
    ITransport,
)
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from zope.interface import implementer
from zope.interface.verify import verifyObject

from pico.net.transport import StreamTransport
from pico.testing import HalfCloseRecordingProtocol, RecordingProducer, RecordingProtocol
from tests.mixin import Mixin

#: More than all buffers between two transports hold.
MUCH = bytes(range(256)) * 4096

#: How a transport ends a connection, and what its protocol learns.
ENDS = (("loseConnection", ConnectionDone), ("abortConnection", ConnectionAborted))


class Transport(StreamTransport, Shape):
    protocol: IProtocol

    def writeSequence(self, data: Iterable[bytes | memoryview], /) -> None: ...
    def stopProducing(self) -> None: ...


class Pair(Shape):
    @property
    def left(self) -> Transport: ...
    @property
    def right(self) -> Transport: ...

    def pump(self) -> object:
        """Run until nothing happens."""


class Chatter(HalfCloseRecordingProtocol):
    transport: ITCPTransport

    def __init__(self, data: bytes, size: int) -> None:
        super().__init__()
        self.pending = [data[at : at + size] for at in range(0, len(data), size)][::-1]
        self.paused = False
        self.pauses = 0
        self.most = 0

    def connectionMade(self) -> None:
        cast(IConsumer, self.transport).registerProducer(implementer(IPushProducer)(self), True)
        self.resumeProducing()

    def pauseProducing(self) -> None:
        self.paused = True
        self.pauses += 1

    def resumeProducing(self) -> None:
        self.paused = False
        while self.pending and not self.paused:
            self.transport.write(self.pending.pop())
        if not self.pending and not self.paused:
            cast(IConsumer, self.transport).unregisterProducer()
            self.transport.loseConnection()

    def stopProducing(self) -> None:
        self.pending = []


@implementer(IPullProducer)
class Puller:
    def __init__(self, transport: Transport, pieces: list[bytes]) -> None:
        self.transport = transport
        self.pieces = pieces
        self.stopped = 0

    def resumeProducing(self) -> None:
        if self.pieces:
            self.transport.write(self.pieces.pop(0))
        else:
            self.transport.unregisterProducer()
            self.transport.loseConnection()

    def stopProducing(self) -> None:
        self.stopped += 1


class LastWords(RecordingProducer):
    """Writes a last piece when it is resumed."""

    def __init__(self, transport: Transport) -> None:
        super().__init__()
        self.transport = transport

    def resumeProducing(self) -> None:
        self.transport.write(b"last words")


class Reacting(HalfCloseRecordingProtocol):
    transport: ITCPTransport

    def __init__(self, react: Callable[[bytes], None]) -> None:
        super().__init__()
        self.react = react

    def dataReceived(self, data: bytes) -> None:
        super().dataReceived(data)
        self.react(data)


class Parting(RecordingProtocol):
    transport: ITCPTransport

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        super().connectionLost(reason)
        self.transport.write(b"too late")
        self.transport.loseConnection()
        self.transport.abortConnection()


def read_ends(protocol: RecordingProtocol) -> int:
    assert isinstance(protocol, HalfCloseRecordingProtocol)
    return protocol.read_ends


def write_ends(protocol: RecordingProtocol) -> int:
    assert isinstance(protocol, HalfCloseRecordingProtocol)
    return protocol.write_ends


class TransportTests(Mixin):
    def make_pair(self, left: Protocol, right: Protocol) -> Pair:
        raise NotImplementedError

    def begin(self, left: RecordingProtocol | None = None, right: RecordingProtocol | None = None) -> None:
        self.here = left if left is not None else HalfCloseRecordingProtocol()
        self.there = right if right is not None else HalfCloseRecordingProtocol()
        self.pair = self.make_pair(self.here, self.there)
        self.left = self.pair.left
        self.right = self.pair.right
        self.pump = self.pair.pump

    def assert_lost(self, protocol: RecordingProtocol, *reasons: type[BaseException]) -> None:
        """Check that the connection was lost once, for one of these reasons."""
        self.assertEqual(len(protocol.reasons), 1)
        self.assertIn(protocol.lost, reasons)

    # Interfaces

    def test_transport_provides_the_interfaces(self) -> None:
        self.begin()
        for interface in (ITransport, IConsumer, IPushProducer, IHalfCloseableDescriptor):
            verifyObject(interface, self.left)

    # Writing

    def test_data_arrives_in_order(self) -> None:
        self.begin()
        self.left.write(b"one")
        self.left.writeSequence([b"two", b"three"])
        self.left.write(b"four")
        self.pump()
        self.assertEqual(self.there.received, b"onetwothreefour")
        self.assertEqual(self.here.received, b"")

    def test_data_flows_both_ways(self) -> None:
        self.begin()
        self.left.write(b"to the right")
        self.right.write(b"to the left")
        self.pump()
        self.assertEqual((self.here.received, self.there.received), (b"to the left", b"to the right"))

    def test_data_beyond_the_buffers_is_sent_later(self) -> None:
        self.begin()
        self.left.write(MUCH)
        self.left.write(b"and more")
        self.left.writeSequence([b", ", b"and", b" more"])
        self.pump()
        self.assertEqual(self.there.received, MUCH + b"and more, and more")

    def test_sequence_may_have_any_size_and_number_of_pieces(self) -> None:
        large = [MUCH[at : at + 29_989] for at in range(0, len(MUCH), 29_989)]
        for sequences in ([large, large], [[b"%08d" % number for number in range(5000)]]):
            self.begin()
            for pieces in sequences:
                self.left.writeSequence(pieces)
            self.pump()
            self.assertEqual(self.there.received, b"".join(map(b"".join, sequences)))

    def test_empty_write_sends_nothing(self) -> None:
        self.begin()
        self.left.write(b"")
        self.left.writeSequence([])
        self.left.writeSequence([b"", b""])
        self.pump()
        self.assertEqual(self.there.pieces, [])

    def test_write_accepts_only_bytes(self) -> None:
        self.begin()
        with self.assertRaises(TypeError):
            self.left.write("text")  # the mistake that is refused
        with self.assertRaises(TypeError):
            self.left.write(bytearray(b"may change"))  # the mistake that is refused
        with self.assertRaises(TypeError):
            self.left.writeSequence(["text"])  # the mistake that is refused

    def test_protocol_may_write_while_it_receives(self) -> None:
        there = Reacting(lambda data: there.transport.write(data))
        self.begin(right=there)
        self.left.write(MUCH)
        self.pump()
        self.assertEqual(self.here.received, MUCH)

    def test_write_after_connection_loss_does_nothing(self) -> None:
        here = Parting()
        self.begin(left=here)
        self.left.loseConnection()
        self.pump()
        self.left.write(b"too late")
        self.left.writeSequence([b"too", MUCH])
        self.pump()
        self.assertEqual(self.there.received, b"")
        self.assert_lost(self.here, ConnectionDone)

    def test_write_after_the_peer_closed_does_nothing(self) -> None:
        self.begin(left=RecordingProtocol())
        self.right.loseConnection()
        self.pump()
        self.assert_lost(self.here, ConnectionDone)
        self.left.write(b"too late")
        self.left.writeSequence([b"too", MUCH])
        self.pump()
        self.assert_lost(self.here, ConnectionDone)

    # Closing

    def test_close_sends_what_was_written_and_is_orderly_on_both_sides(self) -> None:
        for close, written in product(("loseConnection", "stopProducing"), (b"", b"farewell", MUCH)):
            self.begin(right=RecordingProtocol())
            self.left.write(written)
            getattr(self.left, close)()
            self.pump()
            self.assertEqual(self.there.received, written)
            self.assert_lost(self.here, ConnectionDone)
            self.assert_lost(self.there, ConnectionDone)

    def test_write_while_closing_is_sent(self) -> None:
        for before in (b"", b"one", MUCH):
            self.begin(right=RecordingProtocol())
            self.left.write(before)
            self.left.loseConnection()
            self.left.write(b"two")
            self.left.writeSequence([b"three", MUCH])
            self.pump()
            self.assertEqual(self.there.received, before + b"twothree" + MUCH)
            self.assert_lost(self.here, ConnectionDone)

    def test_second_end_does_nothing(self) -> None:
        for end, reason in ENDS:
            self.begin()
            getattr(self.left, end)()
            getattr(self.left, end)()
            self.left.loseConnection()
            self.pump()
            self.left.loseConnection()
            self.pump()
            self.assert_lost(self.here, reason)

    def test_ending_transport_delivers_nothing(self) -> None:
        for end, _ in ENDS:
            self.begin()
            self.left.write(MUCH)
            self.right.write(b"not heard")
            getattr(self.left, end)()
            self.pump()
            self.assertEqual(self.here.received, b"")

    def test_write_to_a_closed_peer_breaks_the_connection_later(self) -> None:
        self.begin(left=HalfCloseRecordingProtocol(), right=RecordingProtocol())
        self.right.loseConnection()
        self.pump()
        self.assertEqual(read_ends(self.here), 1)
        for _ in range(4):
            self.left.write(b"hello?")
            self.left.writeSequence([b"hello", MUCH])
            if not self.here.reasons:
                self.pump()
        self.assert_lost(self.here, ConnectionLost)

    def test_peer_closed_with_much_queued(self) -> None:
        self.begin(right=RecordingProtocol())
        self.right.pauseProducing()
        self.left.write(MUCH)
        self.pump()
        self.right.loseConnection()
        self.pump()
        self.assert_lost(self.here, ConnectionLost)
        self.assert_lost(self.there, ConnectionDone)

    # Half-closing

    def test_half_closed_transport_still_receives(self) -> None:
        self.begin()
        self.left.write(b"question")
        self.left.loseWriteConnection()
        self.pump()
        self.assertEqual(self.there.received, b"question")
        self.assertEqual((read_ends(self.there), write_ends(self.here)), (1, 1))
        self.right.write(b"answer")
        self.pump()
        self.assertEqual(self.here.received, b"answer")
        self.assertEqual(self.here.reasons + self.there.reasons, [])

    def test_half_close_waits_for_queued_data(self) -> None:
        self.begin()
        self.left.write(MUCH)
        self.left.loseWriteConnection()
        self.assertEqual(write_ends(self.here), 0)
        self.pump()
        self.assertEqual(self.there.received, MUCH)
        self.assertEqual((read_ends(self.there), write_ends(self.here)), (1, 1))

    def test_write_after_half_close_is_discarded(self) -> None:
        self.begin()
        self.left.loseWriteConnection()
        self.left.write(b"just in time")
        self.pump()
        self.left.write(b"too late")
        self.left.writeSequence([b"too late", MUCH])
        self.pump()
        self.assertEqual(self.there.received, b"just in time")
        self.assertEqual(self.here.reasons, [])

    def test_close_after_both_half_closes_is_immediate(self) -> None:
        self.begin()
        self.left.loseWriteConnection()
        self.pump()
        self.right.loseWriteConnection()
        self.pump()
        self.assertEqual((read_ends(self.here), read_ends(self.there)), (1, 1))
        self.left.loseConnection()
        self.right.loseConnection()
        self.pump()
        self.assert_lost(self.here, ConnectionDone)
        self.assert_lost(self.there, ConnectionDone)

    def test_half_close_of_simple_protocol(self) -> None:
        self.begin(right=RecordingProtocol())
        self.left.write(b"bye")
        self.left.loseWriteConnection()
        self.pump()
        self.assertEqual(self.there.received, b"bye")
        self.assert_lost(self.there, ConnectionDone)

    def test_resuming_after_the_end_reports_it_again(self) -> None:
        self.begin()
        self.right.loseWriteConnection()
        self.pump()
        self.left.resumeProducing()
        self.pump()
        self.assertEqual(read_ends(self.here), 2)

    # Aborting

    def test_abort_takes_effect_later_in_the_turn(self) -> None:
        self.begin()
        self.left.write(MUCH)
        self.left.abortConnection()
        self.assertEqual(self.here.reasons, [])
        self.pump()
        self.assert_lost(self.here, ConnectionAborted)
        self.assertLess(len(self.there.received), len(MUCH))

    def test_write_after_abort_is_discarded(self) -> None:
        self.begin()
        self.left.abortConnection()
        self.left.write(b"too late")
        self.left.writeSequence([b"too late", MUCH])
        self.pump()
        self.assertEqual(self.there.received, b"")
        self.assert_lost(self.here, ConnectionAborted)

    # Producers

    def test_streaming_producer_sends_everything(self) -> None:
        # One of large pieces is paused after each.
        for size, pauses in ((50_000, 1), (300_000, 2)):
            chatter = Chatter(MUCH, size)
            self.begin(left=chatter, right=RecordingProtocol())
            self.pump()
            self.assertEqual(self.there.received, MUCH)
            self.assertGreaterEqual(chatter.pauses, pauses)
            self.assert_lost(self.here, ConnectionDone)

    def test_producer_is_resumed_when_the_queue_is_empty(self) -> None:
        self.begin()
        producer = RecordingProducer()
        self.left.registerProducer(producer, True)
        self.right.pauseProducing()
        self.left.write(b"little")
        self.pump()
        self.assertEqual(producer.calls, [])
        self.left.write(MUCH)
        self.pump()
        self.assertEqual(producer.calls, ["pause"])
        self.right.resumeProducing()
        self.pump()
        self.assertEqual(producer.calls, ["pause", "resume"])
        self.left.write(b"little")
        self.pump()
        self.assertEqual(producer.calls, ["pause", "resume"])
        self.assertEqual(self.there.received, b"little" + MUCH + b"little")

    def test_pull_producer_is_resumed_until_it_is_done(self) -> None:
        pieces = [MUCH[:100_000], b"small", MUCH, b"", b"last"]
        self.begin(right=RecordingProtocol())
        # A pull producer is resumed only after it has written something.
        producer = Puller(self.left, [piece for piece in pieces if piece])
        self.left.registerProducer(producer, False)
        self.pump()
        self.assertEqual(self.there.received, b"".join(pieces))
        self.assert_lost(self.here, ConnectionDone)

    def test_paused_producer_keeps_a_closing_transport_open(self) -> None:
        self.begin(right=RecordingProtocol())
        self.left.registerProducer(RecordingProducer(), True)
        self.left.write(MUCH)
        self.left.loseConnection()
        self.pump()
        self.assertEqual(self.here.reasons, [])
        self.left.unregisterProducer()
        self.pump()
        self.assertEqual(self.there.received, MUCH)
        self.assert_lost(self.here, ConnectionDone)

    def test_producer_may_write_while_the_transport_closes(self) -> None:
        for close in ("loseConnection", "loseWriteConnection"):
            self.begin()
            producer = LastWords(self.left)
            self.left.registerProducer(producer, True)
            self.left.write(MUCH)
            getattr(self.left, close)()
            self.pump()
            self.assertEqual((self.there.received, read_ends(self.there)), (MUCH + b"last words", 1))

    def test_second_producer_is_refused(self) -> None:
        self.begin()
        self.left.registerProducer(RecordingProducer(), True)
        with self.assertRaises(RuntimeError):
            self.left.registerProducer(RecordingProducer(), True)
        self.left.unregisterProducer()
        self.left.registerProducer(RecordingProducer(), True)

    def test_producer_is_stopped_when_the_connection_is_lost(self) -> None:
        self.begin()
        early, late = RecordingProducer(), RecordingProducer()
        self.left.registerProducer(early, True)
        self.left.abortConnection()
        self.pump()
        self.left.registerProducer(late, True)
        self.assertEqual((early.calls, late.calls), (["stop"], ["stop"]))

    # As a producer

    def test_paused_transport_delivers_nothing(self) -> None:
        self.begin()
        self.right.pauseProducing()
        self.left.write(b"one")
        self.pump()
        self.assertEqual(self.there.received, b"")
        self.left.write(b"two")
        self.right.resumeProducing()
        self.pump()
        self.assertEqual(self.there.received, b"onetwo")

    def test_protocol_may_pause_while_it_receives(self) -> None:
        there = Reacting(lambda data: cast(IPushProducer, there.transport).pauseProducing())
        self.begin(right=there)
        self.left.write(MUCH)
        self.pump()
        self.assertEqual(len(there.pieces), 1)
        while len(there.received) < len(MUCH):
            self.right.resumeProducing()
            self.pump()
        self.assertEqual(there.received, MUCH)

    def test_paused_transport_does_not_report_the_end(self) -> None:
        self.begin()
        self.right.pauseProducing()
        self.left.write(b"last")
        self.left.loseWriteConnection()
        self.pump()
        self.assertEqual(read_ends(self.there), 0)
        self.right.resumeProducing()
        self.pump()
        self.assertEqual((self.there.received, read_ends(self.there)), (b"last", 1))

    def test_protocol_may_close_while_it_receives(self) -> None:
        for end, reason in ENDS:

            def react(data: bytes, end: str = end) -> None:
                getattr(self.right, end)()

            there = Reacting(react)
            self.begin(right=there)
            self.left.write(b"x")
            self.pump()
            self.assertEqual(there.received, b"x")
            self.assert_lost(there, reason)

    def test_protocol_can_be_replaced(self) -> None:
        self.begin()
        self.left.write(b"one")
        self.pump()
        successor = HalfCloseRecordingProtocol()
        self.right.protocol = successor
        self.left.write(b"two")
        self.left.loseWriteConnection()
        self.pump()
        self.assertEqual((self.there.received, successor.received), (b"one", b"two"))
        self.assertEqual((read_ends(self.there), successor.read_ends), (0, 1))


class BreakingTests(TransportTests):
    def test_abort_breaks_the_other_side(self) -> None:
        self.begin()
        self.left.abortConnection()
        self.pump()
        self.assert_lost(self.there, ConnectionLost)
        self.assertEqual(read_ends(self.there), 0)

    def test_peer_aborts_after_write(self) -> None:
        self.begin()
        self.right.pauseProducing()
        self.left.write(b"before")
        self.pump()
        self.left.abortConnection()
        self.pump()
        self.right.resumeProducing()
        self.pump()
        self.assertEqual(self.there.received, b"before")
        self.assert_lost(self.there, ConnectionLost)

    def test_paused_transport_finds_the_break_when_resumed(self) -> None:
        self.begin()
        self.right.pauseProducing()
        self.left.abortConnection()
        self.pump()
        self.assertEqual(self.there.reasons, [])
        self.right.resumeProducing()
        self.pump()
        self.assert_lost(self.there, ConnectionLost)

    def test_write_does_not_turn_a_break_into_an_end(self) -> None:
        self.begin()
        self.right.pauseProducing()
        self.left.abortConnection()
        self.pump()
        self.right.resumeProducing()
        self.right.write(b"hello?")
        self.assertEqual(self.there.reasons, [])
        self.pump()
        self.assert_lost(self.there, ConnectionLost)
        self.assertEqual(read_ends(self.there), 0)

    def test_close_with_unread_bytes(self) -> None:
        self.begin(right=RecordingProtocol())
        self.right.pauseProducing()
        self.left.write(b"not read")
        self.pump()
        self.right.loseConnection()
        self.pump()
        self.assert_lost(self.there, ConnectionDone)
        self.assertEqual((read_ends(self.here), self.here.reasons), (1, []))
        self.left.write(b"hello?")
        self.pump()
        self.assert_lost(self.here, ConnectionLost)
