"""Tests for :mod:`pico.dialing.listener`: an endpoint with several tunnels."""

from __future__ import annotations

import random

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import NO_REQUESTS
from pico.dialing.dialer import Tunnel
from pico.dialing.listener import Listener
from pico.dialing.token import RenewingToken
from pico.net.http.headers import header_value
from pico.testing import MemoryNetwork
from pico.tunnel.stream import TunnelStream
from tests.unit.dialing.memory_node import PICO, Balancer, Echo, Node, RecordingWatcher, Speaker, make_dialer, refusal


class ListenerCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.network = MemoryNetwork(self.clock)
        self.one, self.two = self.node("n1"), self.node("n2")
        self.balancer = Balancer(self.network.host("node"), self.one, self.two)
        self.watcher = RecordingWatcher()
        self.listener = self.make(2)

    def node(self, name: str) -> Node:
        """Start a node with an ID."""
        return Node(self.network.host(name), self.clock, usual=[b"x-pico-node: " + name.encode(), *PICO])

    def make(self, connections: int, token: str | RenewingToken = "") -> Listener:
        """Make a listener that echoes."""

        def serve(stream: TunnelStream) -> None:
            stream.attach(Echo())

        return Listener(
            "e",
            dialer=make_dialer(self.network, token=token)[0],
            clock=self.clock,
            on_stream=serve,
            watcher=self.watcher,
            rng=random.Random(1),
            connections=connections,
        )

    def start(self) -> None:
        self.listener.start()
        self.network.pump()

    def end(self) -> None:
        """Stop, and check that nothing is left."""
        stopped = self.listener.stop(0)
        self.network.advance(3)
        self.successResultOf(stopped)
        self.assertEqual((self.one.live, self.two.live), ([], []))
        self.assertEqual(self.clock.getDelayedCalls(), [])

    @property
    def nodes(self) -> list[str]:
        """The nodes of its tunnels."""
        return sorted(tunnel.node for tunnel in self.listener.tunnels)

    def assert_serves(self, node: Node) -> None:
        """A stream over the node's latest tunnel is answered."""
        here = Speaker()
        node.live[-1].session.open_stream().attach(here)
        here.transport.write(b"hello")
        self.network.pump()
        self.assertEqual(here.received, b"hello")


class ListenerTests(ListenerCase):
    def test_each_connection_leads_to_a_different_node(self) -> None:
        self.start()
        self.assertEqual(self.watcher.told, ["e connected to n1", "e connected to n2"])
        self.assertEqual((self.nodes, self.listener.connections), (["n1", "n2"], 2))
        for node in (self.one, self.two):
            self.assert_serves(node)
        self.network.advance(200)
        self.assertEqual((len(self.one.tunnels), len(self.two.tunnels)), (1, 1))
        self.end()

    def test_one_tunnel_is_connected_by_default(self) -> None:
        self.listener = self.make(1)
        self.start()
        self.network.advance(200)
        self.assertEqual((self.nodes, self.two.tunnels), (["n1"], []))
        self.end()
        self.assertRaises(ValueError, self.make, 0)

    def test_tunnels_share_a_node_until_another_is_available(self) -> None:
        self.balancer.nodes = [self.one]
        self.start()
        self.network.advance(600)
        self.assertEqual(self.nodes, ["n1", "n1"])
        self.assertEqual(len([tunnel for tunnel in self.one.live if not tunnel.went_away]), 2)
        before = len(self.one.tunnels)
        self.assertLess(before, 40)
        self.network.advance(600)
        self.assertLess(len(self.one.tunnels) - before, 35)
        self.assertEqual(self.watcher.told, ["e connected to n1"] * 2)
        self.balancer.nodes = [self.one, self.two]
        self.network.advance(121)
        self.assertEqual(self.nodes, ["n1", "n2"])
        self.assertEqual((len(self.one.live), len(self.two.live)), (1, 1))
        self.end()

    def test_goaway_is_sent_before_a_redundant_tunnel_is_closed(self) -> None:
        self.balancer.nodes = [self.one]
        self.start()
        self.network.advance(5)
        useless = self.one.tunnels[2:]
        self.assertTrue(useless)
        self.assertTrue(all(tunnel.went_away for tunnel in useless))
        self.assertFalse(any(tunnel.went_away for tunnel in self.one.tunnels[:2]))
        self.end()

    def test_endpoint_stays_connected_while_a_node_is_down(self) -> None:
        self.start()
        self.balancer.nodes = [self.two]
        self.one.live[0].session.abort()
        self.network.pump()
        self.assertTrue(self.listener.connected)
        self.assertEqual(self.nodes, ["n2"])
        self.assert_serves(self.two)
        self.network.advance(1)
        self.assertEqual(self.nodes, ["n2", "n2"])
        self.network.advance(30)
        self.balancer.nodes = [self.two, self.one]
        self.network.advance(121)
        self.assertEqual(self.nodes, ["n1", "n2"])
        self.assertEqual((len(self.one.live), len(self.two.live)), (1, 1))
        self.end()

    def test_both_tunnels_reconnect_after_their_node_dies(self) -> None:
        self.balancer.nodes = [self.one]
        self.start()
        self.balancer.nodes = [self.two, self.one]
        for tunnel in self.one.live:
            tunnel.session.abort()
        self.network.advance(5)
        self.assertEqual(self.nodes, ["n1", "n2"])
        self.end()

    def test_tunnel_of_a_draining_node_moves_to_one_without_a_tunnel(self) -> None:
        three = self.node("n3")
        self.start()
        self.balancer.nodes = [self.two, three]
        self.one.live[0].session.go_away()
        self.network.advance(5)
        self.assertEqual(self.nodes, ["n2", "n3"])
        self.assertEqual(self.one.live, [])
        self.assertNotIn("e lost", self.watcher.told)

    def test_tunnels_to_piko_servers_are_kept(self) -> None:
        self.one.usual = []
        self.balancer.nodes = [self.one]
        self.start()
        self.network.advance(600)
        self.assertEqual(len(self.one.tunnels), 2)
        self.end()

    def test_new_token_replaces_all_tunnels(self) -> None:
        token = RenewingToken(lambda: "new", clock=self.clock, text="old", interval=60)
        self.listener = self.make(2, token)
        self.start()
        self.network.advance(70)
        for node in (self.one, self.two):
            sent = [header_value(tunnel.request.headers, b"authorization") for tunnel in node.tunnels]
            self.assertEqual((sorted(set(sent), reverse=True), len(node.live)), ([b"Bearer old", b"Bearer new"], 1))
        self.end()

    def test_stop_drains_all_tunnels(self) -> None:
        self.start()
        speakers = []
        for node in (self.one, self.two):
            speakers.append(Speaker())
            node.live[0].session.open_stream().attach(speakers[-1])
        self.network.pump()
        stopped = self.listener.stop(60)
        self.network.pump()
        self.assertEqual([node.tunnels[0].went_away for node in (self.one, self.two)], [True, True])
        self.assertFalse(self.listener.connected)
        for speaker in speakers:
            self.network.advance(5)
            self.assertNoResult(stopped)
            speaker.transport.loseConnection()
        self.network.advance(2)
        self.successResultOf(stopped)
        self.end()

    def test_listener_can_be_restarted(self) -> None:
        self.start()
        self.end()
        self.start()
        self.assertEqual(self.nodes, ["n1", "n2"])
        self.end()

    def test_all_tunnels_are_attempted_at_once(self) -> None:
        for node in (self.one, self.two):
            node.answers = [None]
        self.start()
        self.assertEqual((len(self.one.requests), len(self.two.requests)), (1, 1))
        self.successResultOf(self.listener.stop(0))

    def test_refusal_of_all_tunnels_is_reported_once(self) -> None:
        no = refusal(b"401 Unauthorized", b"invalid token")
        self.start()
        for node in (self.one, self.two):
            node.answers = [no] * 5
            node.live[0].session.close()
        self.network.advance(200)
        told = "e refused: 401: invalid token"
        self.assertEqual(self.watcher.told.count(told), 1)
        for node in (self.one, self.two):
            node.answers = []
        self.network.advance(80)
        self.assertEqual(self.nodes, ["n1", "n2"])
        self.one.answers = [no]
        self.two.answers = [no]
        self.one.live[0].session.close()
        self.network.advance(2)
        self.assertEqual(self.watcher.told.count(told), 2)

    def test_stop_in_the_watcher_cancels_the_other_attempts(self) -> None:
        told = self.watcher.connected

        def connected(endpoint: str, tunnel: Tunnel) -> None:
            told(endpoint, tunnel)
            self.listener.stop(0)

        self.watcher.connected = connected
        self.two.answers = [None]
        self.start()
        self.network.advance(100)
        self.assertEqual((len(self.one.requests), len(self.two.requests)), (1, 1))
        self.end()


class SuspendedTests(ListenerCase):
    def test_tunnel_stays_for_the_state_of_the_service_and_is_replaced_afterwards(self) -> None:
        self.listener = self.make(1)
        self.start()
        self.listener.suspend("status 503")
        self.network.advance(60)
        (tunnel,) = self.one.live
        self.assertTrue(tunnel.went_away)
        self.listener.resume()
        self.network.pump()
        self.assert_serves(self.two)
        self.network.advance(5)
        self.assertEqual((self.one.live, len(self.two.live)), ([], 1))
        self.end()

    def test_tunnels_that_are_connected_meanwhile_are_suspended_too(self) -> None:
        self.listener = self.make(1)
        self.listener.suspend("connection refused")
        self.start()
        self.assertEqual([tunnel.went_away for tunnel in self.one.live], [True])
        self.end()

    def test_servers_of_piko_lose_their_tunnel(self) -> None:
        self.one.usual = self.two.usual = []
        self.listener = self.make(1)
        self.start()
        self.listener.suspend("status 503")
        self.network.advance(60)
        self.assertEqual((self.one.live, self.two.live), ([], []))
        self.listener.resume()
        self.network.pump()
        self.assert_serves(self.two)
        self.end()


class ProtectedEndpointTests(ListenerCase):
    def test_listener_that_was_told_by_one_node_serves_nothing_at_any_node(self) -> None:
        self.start()
        self.one.live[0].carrier.notify(NO_REQUESTS.encode())
        visitor = Speaker()
        self.two.live[0].session.open_stream().attach(visitor)
        visitor.transport.write(b"hello")
        self.network.advance(60)
        self.assertEqual(visitor.received, b"")
        # A service that recovers from an outage must not connect the tunnels again.
        self.listener.suspend("connection refused")
        self.listener.resume()
        self.network.advance(600)
        self.assertEqual((self.one.live, self.two.live), ([], []))
        self.end()
