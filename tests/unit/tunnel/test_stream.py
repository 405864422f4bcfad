"""A stream of a tunnel as a transport: reading, writing, and how it ends."""

from __future__ import annotations

import gc

from twisted.internet.error import ConnectionAborted, ConnectionDone, ConnectionLost
from twisted.internet.interfaces import IConsumer, IHalfCloseableDescriptor, IPushProducer, ITransport
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from pico.net.http.transport import IStreamTransport
from pico.net.transport import Hangup, hangup_of
from pico.tunnel.errors import StreamOverflowed, StreamRefused, StreamReset, StreamTimedOut
from pico.tunnel.session import TunnelSettings
from pico.tunnel.stream import TunnelStream
from pico.wire.yamux.stream import ACK, SYN, YamuxLimits
from tests.unit.tunnel.sessions import HalfCloser, LoneSession, Recorder, SessionPair, StreamTestCase
from tests.unit.wire.yamux.sessions import W, ack, data, fin, rst, syn, window

#: Windows do not grow.
SMALL_WINDOW = TunnelSettings(limits=YamuxLimits(max_window=W))


class TransportTests(StreamTestCase):
    def test_stream_provides_its_interfaces(self) -> None:
        for interface in (ITransport, IConsumer, IPushProducer, IHalfCloseableDescriptor, IStreamTransport):
            self.assertTrue(verifyObject(interface, self.stream))

    def test_stream_has_the_addresses_of_its_tunnel(self) -> None:
        self.assertEqual(self.stream.getPeer(), self.tunnel.transport.getPeer())
        self.assertEqual(self.stream.getHost(), self.tunnel.transport.getHost())

    def test_stream_has_no_instance_dictionary(self) -> None:
        self.assertRaises(AttributeError, setattr, self.stream, "surplus", 1)

    def test_repr_shows_id_and_state(self) -> None:
        self.assertEqual(repr(self.stream), "<TunnelStream 2 connected>")

    def test_protocol_can_be_replaced(self) -> None:
        second = self.stream.protocol = HalfCloser()
        self.tunnel.receive(data(2, b"for the second") + rst(2))
        self.assertEqual((self.protocol.log, second.log), (["made"], ["data", "lost"]))

    def test_data_is_held_while_there_is_no_protocol(self) -> None:
        self.stream.protocol = None
        self.tunnel.receive(data(2, b"held"))
        second = HalfCloser()
        self.stream.attach(second)
        self.assertEqual((self.protocol.received, second.received), (b"", b"held"))
        self.tunnel.receive(data(2, b" on"))
        self.assertEqual(second.received, b"held on")


class OpenTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.tunnel = LoneSession()

    def tearDown(self) -> None:
        self.tunnel.end()

    def test_data_written_on_connect_is_sent_with_the_syn(self) -> None:
        protocol = self.tunnel.open()
        protocol.stream.write(b"GET")
        self.assertEqual((protocol.log, protocol.stream.connected), (["made"], True))
        self.assertEqual(self.tunnel.transport.writes, 0)
        self.assertEqual(self.tunnel.sent(), syn(2) + data(2, b"GET"))

    def test_attaching_to_an_aborted_stream_loses_the_connection(self) -> None:
        stream = self.tunnel.session.open_stream()
        stream.abortConnection()
        protocol = HalfCloser()
        stream.attach(protocol)
        self.tunnel.turn()
        self.assertEqual(protocol.log, ["made", "lost"])

    def test_attaching_accepts_a_stream_of_the_peer_and_delivers_its_data(self) -> None:
        self.tunnel.receive(syn(1) + data(1, b"GET") + data(1, b" /") + fin(1))
        self.assertEqual(self.tunnel.sent(), b"")
        protocol = HalfCloser()
        self.tunnel.offered[0].attach(protocol)
        self.assertEqual((protocol.log, protocol.received), (["made", "data", "read lost"], b"GET /"))
        self.assertEqual(self.tunnel.sent(), ack(1))

    def test_ack_is_sent_with_the_first_data(self) -> None:
        self.tunnel.receive(data(1, b"x", SYN))
        stream = self.tunnel.offered[0]
        stream.attach(HalfCloser())
        stream.write(b"hello")
        self.assertEqual(self.tunnel.sent(), data(1, b"hello", ACK))

    def test_protocol_may_pause_while_it_is_connected(self) -> None:
        class Pausing(HalfCloser):
            def connectionMade(self) -> None:
                super().connectionMade()
                self.stream.pauseProducing()

        self.tunnel.receive(syn(1) + data(1, b"early"))
        protocol = Pausing()
        self.tunnel.offered[0].attach(protocol)
        self.tunnel.turn()
        self.assertEqual(protocol.log, ["made"])
        protocol.stream.resumeProducing()
        self.tunnel.turn()
        self.assertEqual(protocol.received, b"early")

    def test_closing_or_aborting_an_unaccepted_stream_refuses_it(self) -> None:
        self.tunnel.receive(syn(1) + data(1, b"GET") + syn(3) + data(3, b"GET"))
        aborted, closed = self.tunnel.offered
        aborted.abortConnection()
        closed.loseConnection()
        self.assertEqual(self.tunnel.sent(), rst(1) + rst(3))

    def test_attaching_to_a_reset_stream_loses_the_connection(self) -> None:
        self.tunnel.receive(syn(1) + rst(1))
        protocol = HalfCloser()
        self.tunnel.offered[0].attach(protocol)
        self.assertEqual(protocol.log, ["made"])
        self.tunnel.turn()
        self.assertEqual(protocol.log, ["made", "lost"])


class WriteTests(StreamTestCase):
    def test_writes_of_one_turn_are_sent_together(self) -> None:
        other = self.tunnel.open().stream
        before = self.tunnel.transport.writes
        self.stream.write(b"head ")
        other.write(b"head ")
        self.stream.writeSequence([b"bo", b"", b"dy"])
        other.writeSequence([b"bo", b"", b"dy"])
        self.assertEqual(self.tunnel.sent(), syn(4) + data(2, b"head body") + data(4, b"head body"))
        self.assertEqual(self.tunnel.transport.writes, before + 1)

    def test_only_bytes_can_be_written(self) -> None:
        self.assertRaises(TypeError, self.stream.write, "text")
        self.assertEqual(self.tunnel.sent(), b"")

    def test_data_written_after_our_end_is_dropped(self) -> None:
        for end in (
            TunnelStream.loseConnection,
            TunnelStream.loseWriteConnection,
            TunnelStream.abortConnection,
            TunnelStream.stopProducing,
        ):
            self.connect()
            end(self.stream)
            self.stream.write(b"late")
            self.stream.writeSequence([b"later"])
            self.assertIn(self.tunnel.sent(), (fin(2), rst(2)))


class ReadTests(StreamTestCase):
    def test_window_is_credited_when_data_is_delivered(self) -> None:
        self.connect(settings=SMALL_WINDOW)
        self.tunnel.receive(data(2, b"x" * (W // 2)))
        self.assertEqual(self.tunnel.sent(), window(2, W // 2))
        self.stream.pauseProducing()
        self.tunnel.receive(data(2, b"y" * W))
        self.assertEqual((len(self.protocol.received), self.tunnel.sent()), (W // 2, b""))
        self.stream.resumeProducing()
        self.assertEqual(self.tunnel.sent(), window(2, W))
        self.assertEqual(len(self.protocol.received), W // 2 + W)

    def test_held_data_is_delivered_at_the_end_of_the_turn(self) -> None:
        self.stream.pauseProducing()
        self.tunnel.receive(data(2, b"1") + data(2, b"2"))
        self.stream.resumeProducing()
        self.tunnel.session.dataReceived(data(2, b"3"))
        self.assertEqual(self.protocol.received, b"")
        self.tunnel.turn()
        self.assertEqual(self.protocol.received, b"123")
        self.tunnel.receive(data(2, b"4"))
        self.assertEqual(self.protocol.received, b"1234")

    def test_delivery_continues_at_once_if_nothing_was_held(self) -> None:
        def pause_and_resume(_: bytes) -> None:
            self.stream.pauseProducing()
            self.stream.resumeProducing()

        self.connect(HalfCloser(pause_and_resume))
        self.tunnel.session.dataReceived(data(2, b"1") + data(2, b"2"))
        self.assertEqual(self.protocol.received, b"12")

    def test_protocol_may_pause_after_each_piece_of_held_data(self) -> None:
        self.connect(HalfCloser(lambda _: self.stream.pauseProducing()))
        self.tunnel.receive(data(2, b"1") + data(2, b"2") + data(2, b"3") + fin(2))
        for expected in (b"1", b"12", b"123"):
            self.assertEqual((self.protocol.received, self.protocol.log), (expected, ["made", "data"]))
            self.stream.resumeProducing()
            self.tunnel.turn()
        self.assertEqual(self.protocol.log, ["made", "data", "read lost"])

    def test_data_is_delivered_once_however_often_the_protocol_pauses(self) -> None:
        self.stream.pauseProducing()
        self.tunnel.receive(data(2, b"abc"))
        for _ in range(3):
            self.stream.resumeProducing()
            self.stream.resumeProducing()
            self.stream.pauseProducing()
        self.tunnel.turn()
        self.assertEqual(self.protocol.received, b"")
        self.stream.resumeProducing()
        self.stream.pauseProducing()
        self.stream.resumeProducing()
        self.tunnel.turn()
        self.assertEqual(self.protocol.received, b"abc")

    def test_paused_protocol_learns_of_the_end_after_it_resumes(self) -> None:
        for kind, end in ((Recorder, "lost"), (HalfCloser, "read lost")):
            for before, delivered in ((b"", []), (data(2, b"abc"), ["data"])):
                self.connect(kind())
                self.stream.pauseProducing()
                self.tunnel.receive(before + fin(2))
                self.stream.resumeProducing()
                self.assertEqual(self.protocol.log, ["made"])
                self.tunnel.turn()
                self.assertEqual(self.protocol.log, ["made", *delivered, end])

    def test_end_can_be_detected_while_the_protocol_is_paused(self) -> None:
        self.stream.pauseProducing()
        self.tunnel.receive(data(2, b"abc"))
        self.assertIs(hangup_of(self.stream), Hangup.NONE)
        self.tunnel.receive(fin(2))
        self.assertIs(hangup_of(self.stream), Hangup.ENDED)

    def test_paused_protocol_learns_of_a_reset_at_once(self) -> None:
        self.stream.pauseProducing()
        self.tunnel.receive(data(2, b"abc"))
        self.stream.resumeProducing()
        self.tunnel.session.dataReceived(rst(2))
        self.assertEqual(self.protocol.log, ["made", "lost"])

    def test_slow_stream_does_not_block_others(self) -> None:
        pair = SessionPair()
        (slow, paused), (fast, reading) = pair.open(), pair.open()
        paused.stream.pauseProducing()
        slow.stream.write(b"s" * (3 * W))
        fast.stream.write(b"f" * (3 * W))
        pair.settle()
        self.assertEqual((len(paused.received), len(reading.received)), (0, 3 * W))
        paused.stream.resumeProducing()
        pair.settle()
        self.assertEqual(len(paused.received), 3 * W)
        pair.end()


class CloseTests(StreamTestCase):
    """The program ends its side first."""

    def test_connection_is_lost_when_the_peer_has_ended_too(self) -> None:
        self.stream.write(b"last words")
        self.stream.loseConnection()
        self.assertTrue(self.stream.disconnecting)
        self.assertEqual(self.tunnel.sent(), data(2, b"last words") + fin(2))
        self.assertEqual(self.protocol.log, ["made"])
        self.tunnel.receive(fin(2))
        self.assertEqual((self.protocol.log, self.protocol.reason), (["made", "lost"], ConnectionDone))

    def test_data_received_after_close_is_discarded_and_credited(self) -> None:
        self.connect(settings=SMALL_WINDOW)
        self.stream.pauseProducing()
        self.tunnel.receive(data(2, b"x" * (W // 2 - 1)))
        self.stream.loseConnection()
        self.assertEqual(self.tunnel.sent(), fin(2))
        self.tunnel.receive(data(2, b"y"))
        self.assertEqual(self.tunnel.sent(), window(2, W // 2))
        self.tunnel.receive(data(2, b"y" * W) + fin(2))
        self.assertEqual((self.protocol.log, self.tunnel.session.streams), (["made", "lost"], 0))

    def test_protocol_receives_data_after_half_close(self) -> None:
        self.stream.write(b"request")
        self.stream.loseWriteConnection()
        self.stream.loseWriteConnection()
        self.assertEqual(self.protocol.log, ["made"])
        self.assertEqual(self.tunnel.sent(), data(2, b"request") + fin(2))
        self.assertEqual(self.protocol.log, ["made", "write lost"])
        self.tunnel.receive(data(2, b"response") + fin(2))
        self.assertEqual(self.protocol.log, ["made", "write lost", "data", "read lost", "lost"])
        self.assertIs(self.protocol.reason, ConnectionDone)

    def test_fin_is_sent_once(self) -> None:
        self.stream.loseWriteConnection()
        self.stream.loseConnection()
        self.stream.loseConnection()
        self.assertEqual(self.tunnel.sent(), fin(2))
        self.tunnel.receive(fin(2))
        self.assertEqual(self.protocol.log, ["made", "lost"])

    def test_abort_drops_queued_data(self) -> None:
        self.stream.write(b"never sent")
        self.stream.abortConnection()
        self.stream.abortConnection()
        self.stream.loseConnection()
        self.assertEqual(self.protocol.log, ["made"])
        self.assertEqual(self.tunnel.sent(), rst(2))
        self.assertEqual((self.protocol.log, self.protocol.reason), (["made", "lost"], ConnectionAborted))

    def test_closing_stream_can_be_aborted(self) -> None:
        self.stream.loseConnection()
        self.assertEqual(self.tunnel.sent(), fin(2))
        self.stream.abortConnection()
        self.assertEqual(self.tunnel.sent(), rst(2))
        self.assertIs(self.protocol.reason, ConnectionAborted)

    def test_closing_stream_can_be_reset_by_the_peer(self) -> None:
        self.stream.loseConnection()
        self.tunnel.sent()
        self.tunnel.receive(rst(2))
        self.assertIs(self.protocol.reason, StreamReset)

    def test_closing_stream_is_reset_if_the_peer_does_not_end_it_in_time(self) -> None:
        self.connect(settings=TunnelSettings(keepalive_interval=0, close_timeout=300))
        self.stream.loseConnection()
        self.assertEqual(self.tunnel.sent(), fin(2))
        self.tunnel.advance(299)
        self.tunnel.receive(data(2, b"still here"))
        self.assertEqual((self.protocol.log, self.tunnel.sent()), (["made"], b""))
        self.tunnel.advance(1)
        self.assertIs(self.protocol.reason, StreamTimedOut)
        self.assertEqual(self.tunnel.sent(), rst(2))

    def test_closing_stream_has_time_as_long_as_the_peer_accepts_data(self) -> None:
        self.connect(settings=TunnelSettings(keepalive_interval=0, close_timeout=300))
        self.stream.write(bytes(W + 3))
        self.stream.loseConnection()
        self.tunnel.sent()
        for _ in range(3):
            self.tunnel.advance(200)
            self.tunnel.receive(window(2, 1))
        self.tunnel.advance(299)
        self.assertEqual(self.protocol.log, ["made"])
        self.tunnel.advance(1)
        self.assertIs(self.protocol.reason, StreamTimedOut)

    def test_half_closed_stream_has_no_time_limit(self) -> None:
        self.connect(settings=TunnelSettings(keepalive_interval=0))
        self.stream.loseWriteConnection()
        self.tunnel.sent()
        self.tunnel.advance(100_000)
        self.tunnel.receive(data(2, b"still here"))
        self.assertEqual(self.protocol.received, b"still here")


class PeerEndTests(StreamTestCase):
    """The peer ends its side first."""

    def test_protocol_may_write_after_the_peer_has_ended(self) -> None:
        self.tunnel.receive(data(2, b"all") + fin(2))
        self.stream.write(b"answer")
        self.stream.loseConnection()
        self.assertEqual(self.protocol.log, ["made", "data", "read lost"])
        self.assertEqual(self.tunnel.sent(), data(2, b"answer") + fin(2))
        self.assertEqual(self.protocol.log, ["made", "data", "read lost", "lost"])
        self.assertIs(self.protocol.reason, ConnectionDone)

    def test_protocol_without_half_close_loses_its_connection_but_what_it_wrote_is_sent(self) -> None:
        self.connect(Recorder())
        self.stream.write(b"x" * (W + 10))
        self.tunnel.receive(fin(2))
        self.assertEqual((self.protocol.log, self.protocol.reason), (["made", "lost"], ConnectionDone))
        self.tunnel.sent()
        self.assertEqual(self.tunnel.session.streams, 1)
        self.tunnel.receive(window(2, 100))
        self.assertEqual(self.tunnel.sent(), data(2, b"x" * 10) + fin(2))
        self.assertEqual(self.tunnel.session.streams, 0)

    def test_reset_before_the_stream_was_accepted_means_never_processed(self) -> None:
        for accepted, kind in [(False, StreamRefused), (True, StreamReset)]:
            protocol = self.tunnel.accepted() if accepted else self.tunnel.open()
            self.tunnel.receive(rst(protocol.stream.id))
            assert protocol.lost is not None
            reason = protocol.lost.value
            assert isinstance(reason, StreamReset), reason
            self.assertEqual((type(reason), reason.never_processed), (kind, not accepted))
            self.assertIsInstance(reason, ConnectionLost)


class HeldDataTests(StreamTestCase):
    """Both sides have ended, and the protocol is paused before the last data."""

    def setUp(self) -> None:
        super().setUp()
        self.stream.pauseProducing()
        self.tunnel.receive(data(2, b"the rest") + fin(2))
        self.stream.loseWriteConnection()
        self.assertEqual(self.tunnel.sent(), fin(2))
        self.assertEqual(self.protocol.log, ["made", "write lost"])

    def assert_delivered(self) -> None:
        self.stream.resumeProducing()
        self.tunnel.turn()
        self.assertEqual(self.protocol.log, ["made", "write lost", "data", "read lost", "lost"])
        self.assertEqual((self.protocol.received, self.protocol.reason), (b"the rest", ConnectionDone))

    def test_data_is_delivered_when_the_protocol_resumes(self) -> None:
        self.assert_delivered()

    def test_data_outlives_the_tunnel(self) -> None:
        self.tunnel.end()
        self.assertEqual(self.protocol.log, ["made", "write lost"])
        self.assert_delivered()

    def test_protocol_may_close_without_reading_it(self) -> None:
        self.stream.loseConnection()
        self.assertEqual(self.protocol.log, ["made", "write lost"])
        self.tunnel.turn()
        self.assertEqual(self.protocol.log, ["made", "write lost", "lost"])
        self.assertIs(self.protocol.reason, ConnectionDone)

    def test_stream_can_be_aborted(self) -> None:
        self.stream.abortConnection()
        self.assertEqual(self.tunnel.sent(), b"")
        self.assertEqual(self.protocol.log, ["made", "write lost", "lost"])


class LossTests(StreamTestCase):
    def test_open_streams_are_lost_with_the_tunnel(self) -> None:
        paused, closing, half_closed = (self.tunnel.accepted() for _ in range(3))
        paused.stream.pauseProducing()
        self.tunnel.receive(data(4, b"held"))
        closing.stream.loseConnection()
        half_closed.stream.loseWriteConnection()
        self.tunnel.end()
        reasons = [protocol.reason for protocol in (self.protocol, paused, closing, half_closed)]
        self.assertEqual(reasons, [ConnectionLost] * 4)

    def test_stream_with_most_unread_data_is_reset_on_overflow(self) -> None:
        self.connect(settings=TunnelSettings(limits=YamuxLimits(max_buffered=1000)))
        other = self.tunnel.accepted()
        self.stream.pauseProducing()
        other.stream.pauseProducing()
        self.tunnel.receive(data(2, b"x" * 700) + data(4, b"y" * 301))
        self.assertIs(self.protocol.reason, StreamOverflowed)
        self.assertEqual((other.lost, self.tunnel.sent()), (None, rst(2)))
        other.stream.resumeProducing()
        self.tunnel.turn()
        self.assertEqual(other.received, b"y" * 301)

    def test_closed_stream_is_freed_without_the_garbage_collector(self) -> None:
        gc.disable()
        gc.freeze()  # hides what earlier tests have left
        self.addCleanup(gc.enable)
        self.addCleanup(gc.unfreeze)

        def count() -> int:  # compiled objects have no weak references
            return sum(type(each) is TunnelStream for each in gc.get_objects())

        before = count()
        for end in (b"", fin(4), fin(6) + rst(6)):
            protocol = self.tunnel.accepted()
            self.tunnel.receive(end)
            if protocol.lost is None:
                protocol.stream.abortConnection()
            self.tunnel.sent()
            del protocol
            self.assertEqual(count(), before, end)
