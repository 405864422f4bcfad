"""When the producer of a stream is paused, and how it delays the end of the stream."""

from __future__ import annotations

from collections.abc import Callable

from pico.testing import RecordingProducer
from pico.tunnel.stream import HIGH_WATER, LOW_WATER, TunnelStream
from tests.unit.tunnel.sessions import LoneSession, Producer, Recorder, StreamTestCase
from tests.unit.wire.yamux.sessions import W, data, fin, frames, rst, window

#: More than the peer's window, so that what is left after a flush pauses the producer.
TOO_MUCH = b"x" * (W + HIGH_WATER + 1)


class ProducerTestCase(StreamTestCase):
    """A stream with a producer.

    :ivar calls: of the producer.
    """

    def connect(self, protocol: Recorder | None = None, *_: object) -> None:
        super().connect(protocol)
        self.produce(RecordingProducer())

    def produce(self, producer: RecordingProducer) -> None:
        """Replace the producer."""
        self.stream.unregisterProducer()
        self.stream.registerProducer(producer, True)
        self.calls = producer.calls


class PauseTests(ProducerTestCase):
    def test_producer_is_paused_if_a_flush_leaves_too_much(self) -> None:
        self.stream.write(b"x" * (W + HIGH_WATER))
        self.tunnel.sent()
        self.assertEqual(self.calls, [])
        self.stream.write(b"x")
        self.assertEqual(self.calls, [])
        self.tunnel.sent()
        self.assertEqual(self.calls, ["pause"])
        self.tunnel.receive(window(2, HIGH_WATER - LOW_WATER))
        self.assertEqual(self.calls, ["pause"])
        self.tunnel.receive(window(2, 1))
        self.assertEqual(self.calls, ["pause", "resume"])

    def test_large_write_that_is_sent_does_not_pause_the_producer(self) -> None:
        for _ in range(4):
            self.stream.write(b"x" * (W // 4))
        self.tunnel.sent()
        self.assertEqual(self.calls, [])

    def test_producers_are_paused_while_the_connection_is_full(self) -> None:
        tunnel = LoneSession(capacity=1000)
        eager, modest = tunnel.open().stream, tunnel.open().stream
        eager_producer, modest_producer = RecordingProducer(), RecordingProducer()
        eager.registerProducer(eager_producer, True)
        modest.registerProducer(modest_producer, True)
        eager.write(b"x" * 2000)
        tunnel.turn()
        eager.write(b"e" * (HIGH_WATER + 1))
        modest.write(b"m")
        tunnel.turn()
        self.assertEqual((eager_producer.calls, modest_producer.calls), (["pause"], []))
        # After what was sent before, the modest stream waits for one frame of the eager one.
        sent = [(stream_id, value) for _, _, stream_id, value in frames(tunnel.sent())[3:]]
        self.assertEqual(sent, [(2, b"e" * 65_536), (4, b"m"), (2, b"e")])
        self.assertEqual(eager_producer.calls, ["pause", "resume"])

    def test_resumed_producer_may_be_paused_again(self) -> None:
        self.produce(Producer(lambda: self.stream.write(b"x" * (2 * HIGH_WATER))))
        self.stream.write(TOO_MUCH)
        self.tunnel.sent()
        self.tunnel.receive(window(2, HIGH_WATER + 1))
        self.assertEqual(self.calls, ["pause", "resume", "pause"])

    def test_producer_registered_on_a_full_queue_is_paused(self) -> None:
        self.stream.unregisterProducer()
        self.stream.write(TOO_MUCH)
        self.tunnel.sent()
        self.produce(RecordingProducer())
        self.assertEqual(self.calls, [])
        self.tunnel.turn()
        self.assertEqual(self.calls, ["pause"])

    def test_unregistered_producer_is_not_called(self) -> None:
        self.stream.write(TOO_MUCH)
        self.stream.unregisterProducer()
        self.tunnel.sent()
        self.assertEqual(self.calls, [])
        self.produce(RecordingProducer())
        self.tunnel.turn()
        self.stream.unregisterProducer()
        self.tunnel.receive(window(2, 2 * W))
        self.assertEqual(self.calls, ["pause"])

    def test_one_push_producer_can_be_registered(self) -> None:
        self.assertRaises(RuntimeError, self.stream.registerProducer, RecordingProducer(), True)
        self.stream.unregisterProducer()
        self.assertRaises(ValueError, self.stream.registerProducer, RecordingProducer(), False)
        self.stream.registerProducer(RecordingProducer(), True)
        self.assertEqual(self.calls, [])


class HoldBackTests(ProducerTestCase):
    """``hold_back`` pauses the producer until ``go_ahead``, whatever is queued."""

    def test_producer_is_paused_until_go_ahead(self) -> None:
        self.stream.hold_back()
        self.assertEqual(self.calls, [])
        self.tunnel.turn()
        self.assertEqual(self.calls, ["pause"])
        self.stream.write(b"x")
        self.assertEqual(self.tunnel.sent(), data(2, b"x"))
        self.stream.go_ahead()
        self.assertEqual(self.calls, ["pause"])
        self.tunnel.turn()
        self.stream.go_ahead()
        self.tunnel.turn()
        self.assertEqual(self.calls, ["pause", "resume"])

    def test_producer_is_not_paused_if_go_ahead_follows_in_the_same_turn(self) -> None:
        self.stream.hold_back()
        self.stream.go_ahead()
        self.tunnel.turn()
        self.assertEqual(self.calls, [])

    def test_producer_registered_after_hold_back_is_paused(self) -> None:
        self.stream.hold_back()
        self.produce(RecordingProducer())
        self.tunnel.turn()
        self.assertEqual(self.calls, ["pause"])

    def test_producer_resumes_once_the_queue_has_drained_too(self) -> None:
        for drained_first in (True, False):
            self.connect()
            self.stream.hold_back()
            self.stream.write(TOO_MUCH)
            self.tunnel.sent()
            for drain in (drained_first, not drained_first):
                self.assertEqual(self.calls, ["pause"])
                if drain:
                    self.tunnel.receive(window(2, HIGH_WATER + 1))
                else:
                    self.stream.go_ahead()
                    self.tunnel.turn()
            self.assertEqual(self.calls, ["pause", "resume"])


class EndTests(ProducerTestCase):
    def test_producer_is_stopped_before_connection_lost(self) -> None:
        ends: list[Callable[[], None]] = [
            lambda: self.tunnel.receive(rst(2)),
            lambda: self.stream.abortConnection(),
            lambda: self.tunnel.end(),
        ]
        for end in ends:
            self.connect()
            end()
            self.tunnel.turn()
            self.assertEqual((self.calls, self.protocol.log), (["stop"], ["made", "lost"]))
            late = RecordingProducer()
            self.stream.registerProducer(late, True)
            self.assertEqual(late.calls, ["stop"])

    def test_paused_producer_may_write_the_rest_before_the_fin(self) -> None:
        self.produce(Producer(lambda: self.stream.write(b"rest")))
        self.stream.write(TOO_MUCH)
        self.tunnel.sent()
        self.stream.loseConnection()
        self.assertEqual(self.tunnel.sent(), b"")
        self.tunnel.receive(window(2, W))
        self.assertEqual(self.calls, ["pause", "resume"])
        self.assertTrue(self.tunnel.sent().endswith(data(2, b"rest") + fin(2)))
        self.tunnel.receive(fin(2))
        self.assertEqual(self.protocol.log, ["made", "lost"])

    def test_fin_waits_while_the_producer_is_paused_again(self) -> None:
        rest = [b"y" * (2 * W), b"z"]
        self.produce(Producer(lambda: self.stream.write(rest.pop(0))))
        self.stream.write(TOO_MUCH)
        self.tunnel.sent()
        self.stream.loseWriteConnection()
        self.tunnel.receive(window(2, HIGH_WATER + 1))
        self.assertNotIn(fin(2), self.tunnel.sent())
        self.tunnel.receive(window(2, 4 * W))
        self.assertEqual(self.calls, ["pause", "resume", "pause", "resume"])
        self.assertTrue(self.tunnel.sent().endswith(data(2, b"z") + fin(2)))

    def test_unregistered_producer_does_not_delay_the_fin(self) -> None:
        for calls in (
            [TunnelStream.unregisterProducer, TunnelStream.loseConnection],
            [TunnelStream.loseConnection, TunnelStream.unregisterProducer],
        ):
            self.connect()
            self.stream.write(TOO_MUCH)
            self.tunnel.sent()
            for call in calls:
                call(self.stream)
            self.tunnel.receive(window(2, W))
            self.assertTrue(self.tunnel.sent().endswith(fin(2)))

    def test_queued_data_is_sent_after_the_peer_has_ended_the_connection(self) -> None:
        self.connect(Recorder())
        self.stream.write(TOO_MUCH)
        self.tunnel.sent()
        self.tunnel.receive(fin(2))
        self.assertEqual((self.calls, self.protocol.log), (["pause", "stop"], ["made", "lost"]))
        self.tunnel.receive(window(2, W))
        self.assertTrue(self.tunnel.sent().endswith(fin(2)))
        self.assertEqual(self.tunnel.session.streams, 0)
