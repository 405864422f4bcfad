"""A tunnel session with a pacer: its timer, its end, and its rates."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.tunnel.session import TunnelSettings
from pico.wire.yamux.pings import FIRST_PACER_PING
from tests.unit.tunnel.sessions import LoneSession
from tests.unit.wire.yamux.sessions import ping, pong

SIZE = 250_000


def measured_tunnel():
    """Return a session whose first ping has taken 100 ms, and four streams."""
    tunnel = LoneSession(settings=TunnelSettings(pacing=True))
    streams = [tunnel.accepted().stream for _ in range(4)]
    tunnel.advance(0.1)
    tunnel.receive(pong(FIRST_PACER_PING))
    return tunnel, streams


class PacingTests(SynchronousTestCase):
    def test_idle_tunnel_measures_its_round_trip_when_it_answers_a_ping(self):
        tunnel = LoneSession(settings=TunnelSettings(pacing=True))
        tunnel.receive(ping(1))
        self.assertEqual(tunnel.sent(), ping(FIRST_PACER_PING) + pong(1))
        tunnel.advance(0.04)
        tunnel.receive(pong(FIRST_PACER_PING))
        self.assertAlmostEqual(tunnel.session.rtt, 0.04)
        tunnel.receive(ping(2))
        self.assertEqual(tunnel.sent(), pong(2))

    def test_timer_continues_after_a_burst(self):
        tunnel, streams = measured_tunnel()
        for stream in streams:
            stream.write(bytes(SIZE))
        first = len(tunnel.sent())
        self.assertLess(first, 2 * SIZE)
        tunnel.advance(0.2)
        tunnel.receive(pong(FIRST_PACER_PING + 5))
        self.assertLess(len(tunnel.sent()), first / 3)
        tunnel.advance(0.03)
        self.assertGreater(len(tunnel.sent()), 10_000)
        tunnel.end()

    def test_closing_sends_what_was_held_back(self):
        tunnel, streams = measured_tunnel()
        for stream in streams:
            stream.write(bytes(SIZE))
        tunnel.turn()
        tunnel.session.close()
        self.assertGreater(len(tunnel.sent()), 4 * SIZE)

    def test_peak_rates_are_those_of_the_busiest_second(self):
        tunnel = LoneSession()
        tunnel.accepted().stream.write(bytes(SIZE))
        tunnel.advance(1)
        tunnel.receive(ping(1))
        tunnel.advance(5)
        received, sent = tunnel.session.peak_rates()
        self.assertEqual(received, 24)
        self.assertApproximates(sent, SIZE, 100)
