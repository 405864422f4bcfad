"""How agents leave a node, and a node its agents."""

from __future__ import annotations

import attrs
from twisted.internet.error import ConnectionDone

from pico.testing import RecordingProtocol
from pico.tunnel.handshake import DialError
from tests.unit.dialing.memory_node import RecordingUser, make_dialer
from tests.unit.node.upstream.port import DEFAULTS, PICO, RECONNECT, REQUEST, PortTestCase
from tests.unit.node.upstream.tunnels import load


class DrainTests(PortTestCase):
    def test_tunnel_is_not_chosen_after_the_agents_goaway(self) -> None:
        tunnel = self.dial()
        (upstream,) = self.registry
        stream, echo = upstream.session.open_stream(), RecordingProtocol()
        stream.attach(echo)
        self.network.pump()
        tunnel.session.go_away()
        self.network.pump()
        self.assertEqual((self.registry.endpoints(), upstream.available, self.port.open_tunnels.count), ({}, False, 1))
        stream.write(b"still here")
        self.network.pump()
        self.assertEqual(echo.received, b"still here")

    def test_agents_are_asked_once_to_leave_and_new_ones_refused(self) -> None:
        users = [RecordingUser(), RecordingUser()]
        for user in users:
            self.dial(user=user)
        self.port.drain()
        self.port.drain()
        self.network.pump()
        self.assertEqual([user.told for user in users], [["leaves"], ["leaves"]])
        self.assertEqual(len(self.registry), 2)
        self.assert_refused(REQUEST, 503, "node is draining", b"Retry-After: 1")

    def test_request_that_is_complete_after_the_drain_is_refused(self) -> None:
        peer = self.request(REQUEST[:50])
        self.port.drain()
        self.send(peer, REQUEST[50:])
        self.assertIn(b'"error":"node is draining"', peer.received)

    def test_agent_learns_when_to_try_again(self) -> None:
        self.port.drain()
        dialer, _ = make_dialer(self.network)
        dialling = dialer.dial("e", RecordingUser())
        self.network.pump()
        error = self.failureResultOf(dialling, DialError).value
        self.assertEqual((error.status, error.retry_after, str(error)), (503, 1.0, "503: node is draining"))

    def test_agents_of_piko_are_sent_nothing(self) -> None:
        peer = self.tunnel()
        peer.pieces.clear()
        self.port.drain()
        self.network.advance(1)
        self.assertEqual((peer.received, len(self.registry)), (b"", 1))

    def test_port_accepts_tunnels_after_resume(self) -> None:
        user = RecordingUser()
        self.port.drain()
        self.port.resume()
        self.dial(user=user)
        self.assertEqual(user.told, [])
        self.port.drain()
        self.network.pump()
        self.assertEqual(user.told, ["leaves"])

    def test_when_moved_waits_for_agents_that_understand_goaway(self) -> None:
        self.tunnel()
        first, second = self.dial(), self.dial()
        self.port.drain()
        moved, given_up = self.port.open_tunnels.when_moved(), self.port.open_tunnels.when_moved()
        given_up.addErrback(lambda _: None)
        given_up.cancel()
        first.session.go_away()
        self.network.pump()
        self.assertNoResult(moved)
        second.session.close()
        self.network.advance(0.1)
        self.successResultOf(moved)
        self.successResultOf(self.port.open_tunnels.when_moved())
        self.assertEqual(len(self.registry), 1)


class EndTests(PortTestCase):
    """At the end of a drain, tunnels are closed once they have no request."""

    def test_idle_tunnels_are_closed_first(self) -> None:
        idle, user = self.tunnel(), RecordingUser()
        busy = self.dial(user=user)
        working = next(upstream for upstream in self.registry if upstream.capabilities)
        (waiter,) = load(working, 1)
        ended = self.port.open_tunnels.end(10)
        self.network.pump()
        self.assertIs(idle.lost, ConnectionDone)
        self.assertTrue(idle.received.endswith(RECONNECT))
        self.network.advance(9)
        self.assertEqual((list(self.registry), busy.session.streams), ([working], 1))
        self.assertNoResult(ended)
        working.release(waiter.client)
        self.network.advance(0.5)
        self.successResultOf(ended)
        self.assertEqual((user.told[-1], self.port.open_tunnels.count), ("closed", 0))

    def test_busy_tunnel_of_a_piko_agent_gets_no_new_requests_for_a_moment_so_that_it_can_end(self) -> None:
        self.tunnel()
        (working,) = self.registry
        (waiter,) = load(working, 1)
        ended = self.port.open_tunnels.end(60)
        chosen = []
        for seconds in (0.2, 0.5, 4.0, 0.5):
            self.network.advance(seconds)
            chosen.append(len(self.registry))
        self.assertEqual(chosen, [0, 1, 1, 0])
        working.release(waiter.client)
        self.network.advance(10)
        self.assertEqual((len(self.registry), working.available), (0, False))
        ended.addErrback(lambda _: None)
        ended.cancel()

    def test_no_new_requests_are_sent_at_the_end_of_the_grace_period(self) -> None:
        self.dial()
        (working,) = self.registry
        load(working, 1)
        ended = self.port.open_tunnels.end(1)
        self.network.advance(1.1)
        self.assertEqual((len(self.registry), working.available, self.port.open_tunnels.count), (0, False, 1))
        self.network.advance(10)
        self.assertNoResult(ended)
        ended.addErrback(lambda _: None)
        ended.cancel()
        self.assertEqual((self.port.open_tunnels.count, working.in_flight), (1, 1))

    def test_idle_tunnels_are_closed_over_a_second(self) -> None:
        self.replace_port(attrs.evolve(DEFAULTS, max_tunnels=100, max_connections=100))
        for _ in range(50):
            self.tunnel()
        ended = self.port.open_tunnels.end(10)
        left = []
        while not ended.called:
            left.append(self.port.open_tunnels.count)
            self.network.advance(0.1)
        self.assertGreater(len(left), 5)
        self.assertLess(len(left), 15)


class CloseTests(PortTestCase):
    def test_close_ends_every_tunnel(self) -> None:
        user = RecordingUser()
        self.dial(user=user)
        pikos, ours = self.tunnel(), self.tunnel(PICO)
        upstreams = list(self.registry)
        self.port.open_tunnels.close()
        self.network.advance(0.1)
        self.assertEqual(user.told, ["closed"])
        self.assertEqual([(each.available, each.session) for each in upstreams], [(False, None)] * 3)
        self.assertIs(pikos.lost, ConnectionDone)
        self.assertEqual([peer.received.endswith(RECONNECT) for peer in (pikos, ours)], [True, False])
        self.assertEqual((self.port.open_tunnels.count, self.registry.endpoints()), (0, {}))

    def test_protocol_error_removes_the_tunnel(self) -> None:
        peer = self.tunnel()
        # A masked message with 12 bytes that are no frame of yamux, in two pieces.
        self.send(peer, bytes.fromhex("8281 00000000 ff"))
        self.send(peer, bytes.fromhex("828b 00000000") + b"\xff" * 11)
        self.network.advance(0.1)
        self.assertIsNotNone(peer.lost)
        self.assertEqual((self.port.open_tunnels.count, self.registry.endpoints()), (0, {}))
