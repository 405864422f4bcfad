"""What a session does when its peer does not respond in time: it pings, gives up streams, and closes."""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.interfaces import IDelayedCall
from twisted.trial.unittest import SynchronousTestCase

from pico.tunnel.errors import StreamTimedOut
from pico.tunnel.session import STALL, TunnelSettings
from tests.unit.tunnel.sessions import LoneSession, Recorder
from tests.unit.wire.yamux.sessions import W, ack, data, fin, ping, pong, rst


class KeepAliveTests(SynchronousTestCase):
    def test_silent_peer_is_pinged(self) -> None:
        tunnel = LoneSession()
        tunnel.advance(29)
        self.assertEqual(tunnel.sent(), b"")
        tunnel.advance(1)
        self.assertEqual(tunnel.sent(), ping(0))
        tunnel.advance(9)
        tunnel.receive(pong(0))
        self.assertEqual(tunnel.session.rtt, 9.0)
        tunnel.advance(29)
        self.assertEqual(tunnel.sent(), b"")
        tunnel.advance(1)
        self.assertEqual(tunnel.sent(), ping(1))
        tunnel.end()

    def test_session_closes_if_a_ping_is_not_answered(self) -> None:
        tunnel = LoneSession()
        protocol = tunnel.open()
        tunnel.receive(ack(2))
        tunnel.advance(30)
        tunnel.advance(9.99)
        self.assertEqual(tunnel.closed, [])
        tunnel.advance(0.01)
        self.assertIn("did not respond", tunnel.closed[0].getErrorMessage())
        self.assertEqual(protocol.log, ["made", "lost"])
        self.assertEqual(tunnel.clock.getDelayedCalls(), [])

    def test_slow_line_gets_six_more_round_trips_up_to_a_minute(self) -> None:
        def wait(seconds):
            for _ in range(int(seconds * 8)):
                tunnel.advance(1 / 8)

        for round_trips, extra in (([0.125], 0.75), ([4], 24), ([9, 30], 60), ([4, 11, 0.125], 0.75)):
            tunnel = LoneSession()
            for number, round_trip in enumerate(round_trips):
                wait(30 + round_trip)
                tunnel.receive(pong(number))
            wait(30 + 10 + extra - 0.125)
            self.assertEqual(tunnel.closed, [])
            wait(0.125)
            self.assertEqual(len(tunnel.closed), 1)

    def test_probe_pings_at_once(self) -> None:
        for interval in (30.0, 0.0):
            tunnel = LoneSession(settings=TunnelSettings(keepalive_interval=interval, keepalive_timeout=10))
            tunnel.advance(5)
            tunnel.session.probe()
            self.assertEqual(tunnel.sent(), ping(0))
            tunnel.session.probe()
            self.assertEqual(tunnel.sent(), b"")
            tunnel.receive(pong(0))
            tunnel.advance(11)
            self.assertEqual(tunnel.closed, [])
            tunnel.session.probe()
            tunnel.advance(9.9)
            self.assertEqual(tunnel.closed, [])
            tunnel.advance(0.1)
            self.assertEqual(len(tunnel.closed), 1)
            tunnel.session.probe()
            self.assertEqual(tunnel.clock.getDelayedCalls(), [])

    def test_dead_peer_is_detected_while_the_connection_is_full(self) -> None:
        tunnel = LoneSession(capacity=10)
        tunnel.open().stream.write(b"x" * 1000)
        for _ in range(40):
            self.assertEqual(tunnel.closed, [])
            tunnel.advance(1)
        self.assertEqual(len(tunnel.closed), 1)

    def test_traffic_does_not_move_the_timer(self) -> None:
        tunnel = LoneSession()
        tunnel.open()
        tunnel.sent()
        (timer,) = tunnel.clock.getDelayedCalls()
        for _ in range(29):
            tunnel.advance(1)
            tunnel.receive(data(2, b"x"))
            self.assertEqual(tunnel.clock.getDelayedCalls(), [timer])
        tunnel.advance(1)
        self.assertNotIn(ping(0), tunnel.sent())
        self.assertEqual(len(tunnel.clock.getDelayedCalls()), 1)
        tunnel.end()

    def test_idle_session_without_keepalive_has_no_timer(self) -> None:
        tunnel = LoneSession(settings=TunnelSettings(keepalive_interval=0))
        self.assertEqual(tunnel.clock.getDelayedCalls(), [])
        tunnel.receive(ping(1))
        self.assertEqual(tunnel.clock.getDelayedCalls(), [])
        tunnel.end()


class StallTests(SynchronousTestCase):
    """While a request waits, a peer must respond sooner than for keep-alive."""

    def test_silent_peer_is_pinged_and_stalled_if_it_does_not_respond(self) -> None:
        tunnel = LoneSession()
        for number in range(3):
            tunnel.advance(STALL)
            self.assertFalse(tunnel.session.is_stalled(lambda: True))
            self.assertEqual(tunnel.sent(), ping(number))
            self.assertFalse(tunnel.session.is_stalled(lambda: True))
            tunnel.receive(pong(number))
        tunnel.advance(STALL)
        self.assertFalse(tunnel.session.is_stalled(lambda: True))
        tunnel.advance(STALL)
        self.assertTrue(tunnel.session.is_stalled(lambda: True))
        tunnel.receive(pong(3))
        self.assertFalse(tunnel.session.is_stalled(lambda: True))
        tunnel.end()

    def test_busy_idle_and_slow_peers_are_not_pinged(self) -> None:
        for waits, silence, capacity in ((True, STALL / 2, 1000), (False, STALL, 1000), (True, STALL, 100)):
            tunnel = LoneSession(capacity=capacity)
            tunnel.open().stream.write(b"x" * 200)
            tunnel.turn()
            tunnel.advance(silence)
            self.assertFalse(tunnel.session.is_stalled(lambda: waits))  # noqa: B023 - called at once
            self.assertNotIn(ping(0), tunnel.sent(), (waits, silence, capacity))
            tunnel.end()


class StreamTimeoutTests(SynchronousTestCase):
    def test_stream_is_reset_if_the_peer_does_not_accept_it_in_time(self) -> None:
        for interval in (0.0, 30.0, 1000.0):
            tunnel = LoneSession(settings=TunnelSettings(keepalive_interval=interval, keepalive_timeout=1000))
            late, accepted = tunnel.open(), tunnel.open()
            tunnel.advance(50)
            tunnel.receive(ack(4))
            tunnel.sent()
            tunnel.advance(24.9)
            self.assertIsNone(late.lost)
            tunnel.advance(0.1)
            self.assertIn(rst(2), tunnel.sent())
            self.assertIs(late.reason, StreamTimedOut)
            tunnel.advance(1000)
            self.assertIsNone(accepted.lost)
            tunnel.end()

    def test_streams_that_time_out_share_one_timer(self) -> None:
        tunnel = LoneSession(settings=TunnelSettings(keepalive_interval=0))
        timers: list[float] = []
        call_later = tunnel.clock.callLater

        def counting(delay: float, call: Callable[..., object], *args: object) -> IDelayedCall:
            if delay:
                timers.append(delay)
            return call_later(delay, call, *args)

        self.patch(tunnel.clock, "callLater", counting)
        opened = []
        for _ in range(20):
            opened.append((tunnel.clock.seconds(), tunnel.open()))
            tunnel.advance(0.3)
        while any(protocol.lost is None for _, protocol in opened):
            now = tunnel.clock.seconds()
            for began, protocol in opened:
                self.assertFalse(protocol.lost is not None and now < began + 75)
                self.assertFalse(protocol.lost is None and now > began + 76.1)
            self.assertLessEqual(len(tunnel.clock.getDelayedCalls()), 1)
            tunnel.advance(0.1)
        # The 20 streams of 6 seconds are checked once a second, not one by one.
        self.assertLess(len(timers), 10)
        tunnel.end()

    def test_timeouts_of_zero_are_disabled(self) -> None:
        tunnel = LoneSession(settings=TunnelSettings(keepalive_interval=0, open_timeout=0, close_timeout=0))
        protocol = tunnel.open()
        protocol.stream.loseConnection()
        tunnel.sent()
        tunnel.advance(1e6)
        self.assertIsNone(protocol.lost)
        tunnel.end()

    def test_unsent_data_is_dropped_if_the_peer_does_not_accept_it_in_time(self) -> None:
        tunnel = LoneSession(settings=TunnelSettings(keepalive_interval=0))
        protocol = tunnel.open(Recorder())
        protocol.stream.write(b"x" * (W + 1))
        tunnel.receive(ack(2) + fin(2))
        tunnel.sent()
        self.assertEqual((protocol.log, tunnel.session.streams), (["made", "lost"], 1))
        tunnel.advance(299)
        self.assertEqual((tunnel.sent(), tunnel.session.streams), (b"", 1))
        tunnel.advance(1)
        self.assertEqual((tunnel.sent(), tunnel.session.streams), (rst(2), 0))
        tunnel.end()
