"""Tests for :mod:`pico.node.upstream.tunnel`."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.net.http.client import FailureKind
from pico.tunnel.session import TunnelSettings
from pico.wire.yamux.stream import YamuxLimits
from tests.unit.node.upstream.tunnels import Waiter, make_upstream
from tests.unit.tunnel.sessions import SessionPair


class TunnelUpstreamTests(SynchronousTestCase):
    def _join(self, limits: YamuxLimits) -> None:
        self.pair = SessionPair(settings=TunnelSettings(limits=limits))
        self.upstream = make_upstream(self.pair.node.session)

    def _acquire(self) -> Waiter:
        waiter = Waiter()
        self.upstream.acquire(waiter, True)
        return waiter

    def _fill(self) -> None:
        """Open as many streams as the agent may leave unaccepted."""
        self._join(YamuxLimits(max_unacked=2))
        for _ in range(2):
            self.assertIsNotNone(self._acquire().client)

    def test_requests_wait_until_the_agent_accepts_streams(self) -> None:
        self._fill()
        first, second, third = (self._acquire() for _ in range(3))
        self.assertIs(third.failure, FailureKind.OVERLOADED)
        self.upstream.open_waiting()
        self.assertIsNone(first.client)
        self.pair.settle()
        self.assertEqual(self.pair.node.room, 1)
        self.upstream.open_waiting()
        self.assertTrue(first.client and second.client)
        self.assertEqual(self.upstream.in_flight, 4)

    def test_tunnel_is_replaced_and_closed_when_its_stream_ids_run_out(self) -> None:
        self._join(YamuxLimits(last_stream_id=5))
        session = self.pair.node.session
        first = self._acquire()
        self.assertTrue(session.going_away)
        second = self._acquire()
        self.assertIs(self._acquire().failure, FailureKind.OVERLOADED)
        self.pair.settle()
        for number, waiter in enumerate((first, second)):
            assert waiter.client is not None
            self.assertEqual(self.pair.node.closed, [])
            waiter.client.close()
            self.upstream.release(waiter.client)
            self.assertEqual(self.upstream.in_flight, 1 - number)
            self.pair.settle()
        self.assertEqual(len(self.pair.node.closed), 1)
