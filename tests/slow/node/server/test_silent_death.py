"""Connections that die without a sign while requests wait on them."""

from __future__ import annotations

from pico.base.names import DEFAULT_TENANT, EndpointKey
from pico.wire.yamux.stream import YamuxLimits
from tests.unit.node.server.clusters import LinksTestCase
from tests.unit.node.server.network import GOSSIP, OK, Client, Service

#: Seconds within which another tunnel must have served a request, and a dead tunnel must be gone.
FAILOVER, GONE = 3.0, 10.0


class SilentDeathTests(LinksTestCase):
    """Node c also has an agent for the endpoint. Packets between some hosts vanish."""

    def setUp(self) -> None:
        super().setUp()
        self.elsewhere = Service(b"elsewhere")
        self.net.start("c")
        self.net.agent(self.elsewhere, node="c")
        key = EndpointKey(DEFAULT_TENANT, "e")
        self.net.nodes["a"].members.hold(key, self.net.location("b"), self.net.location("c", load=5))
        self.net.nodes["b"].members.hold(key, self.net.location("c"))

    def tearDown(self) -> None:
        for one, other in (("a", "b"), ("b", "agent-1")):
            self.net.heal(self.net.host(one), self.net.host(other))
        super().tearDown()

    def cut(self, one: str, other: str) -> None:
        # All connections are in use.
        for node in "ab":
            self.assertEqual(self.net.get(node=node).body, b"hello")
        self.net.cut(self.net.host(one), self.net.host(other))

    def assert_served_elsewhere(self, *clients: Client) -> None:
        for client in clients:
            self.assertEqual((client.status, client.body), (200, b"elsewhere"))

    def test_requests_move_to_another_node_when_an_agent_vanishes(self) -> None:
        self.cut("b", "agent-1")
        clients = []
        for _ in range(3):
            clients += [self.net.get(node="a"), self.net.get(node="b")]
            self.net.advance(0.2)
        self.assertEqual({client.status for client in clients}, {0})
        self.net.advance(FAILOVER - 0.6)
        self.assert_served_elsewhere(*clients)
        self.assertEqual(self.net.metric("pico_upstreams_stalled_total", node="b"), 1)
        # The next ones do not wait, not even those that cannot be moved.
        for _ in range(20):
            self.net.advance(0.1)
            self.assert_served_elsewhere(self.net.get(node="a"), self.net.get(node="b"))
        before = self.service.requests
        self.post("a", b"body")
        self.assertIn(b"\r\n\r\nbody", self.elsewhere.received)
        self.assertEqual(self.service.requests, before)

    def test_requests_that_wait_for_a_stream_move_too(self) -> None:
        self.cut("b", "agent-1")
        clients = [self.net.get(node="b") for _ in range(YamuxLimits().max_unacked + 5)]
        post = self.post("b", b"body")
        self.net.advance(FAILOVER)
        self.assert_served_elsewhere(*clients)
        self.assertIn(b"\r\n\r\nbody", self.elsewhere.received)
        self.assertEqual(post.status, 0)

    def test_requests_move_to_another_tunnel_of_the_same_node(self) -> None:
        self.net.nodes["b"].members.hold(EndpointKey(DEFAULT_TENANT, "e"))
        self.net.agent(self.elsewhere, node="b")
        self.net.cut(self.net.host("b"), self.net.host("agent-1"))
        clients = [self.net.get(node="b") for _ in range(4)]
        self.net.advance(FAILOVER)
        self.assert_served_elsewhere(*(client for client in clients if client.body != b"elsewhere"))

    def test_requests_move_to_another_tunnel_of_a_distant_node(self) -> None:
        for node, upstreams in (("a", 2), ("b", 0)):
            self.net.tell(node, "b" if upstreams else None, upstreams=upstreams)
        self.cut("b", "agent-1")
        self.net.agent(self.elsewhere, node="b")
        clients = [self.net.get(node="a") for _ in range(4)]
        self.assertIn(0, {client.status for client in clients})
        self.net.advance(FAILOVER)
        self.assert_served_elsewhere(*clients)

    def test_requests_move_to_another_node_when_a_link_vanishes(self) -> None:
        self.cut("a", "b")
        client = self.net.get(node="a")
        self.net.advance(FAILOVER)
        self.assert_served_elsewhere(client, self.net.get(node="a"))

    def test_requests_move_to_a_new_link_when_a_firewall_forgets_the_old_one(self) -> None:
        self.net.tell("a", "b")
        self.assertEqual(self.net.get(node="a").body, b"hello")
        (link,) = (pipe for pipe in self.net.pipes if pipe.right.getHost().port == GOSSIP)
        link.frozen = True
        clients = [self.net.get(node="a"), self.post("a", b"body")]
        self.net.advance(FAILOVER)
        self.assertEqual([client.status for client in clients], [200, 0])
        link.frozen = False
        self.net.pump()
        (connection,) = (each for each in self.service.connections if b"POST" in each.received)
        self.net.send(connection, OK)
        self.assertEqual([client.status for client in clients], [200, 200])

    def test_requests_move_however_long_they_have_been_waiting_before(self) -> None:
        self.respond_manually()
        for one, other in (("b", "agent-1"), ("a", "b")):
            clients = [self.net.get(node=node) for node in "ab"]
            self.net.advance(7.3)
            self.assertEqual({client.status for client in clients}, {0})
            self.net.cut(self.net.host(one), self.net.host(other))
            self.net.advance(FAILOVER)
            self.assert_served_elsewhere(clients[0])
            self.net.heal(self.net.host(one), self.net.host(other))
            self.net.advance(10)

    def test_post_is_not_sent_twice(self) -> None:
        self.cut("b", "agent-1")
        client = self.post("b", b"body")
        self.net.advance(FAILOVER)
        self.assertEqual((client.status, self.elsewhere.requests), (0, 0))
        self.net.advance(GONE - FAILOVER)
        self.assertEqual((client.status, client.error), (502, "upstream unreachable"))
        self.assertEqual(self.elsewhere.requests, 0)

    def test_last_tunnel_is_gone_within_ten_seconds(self) -> None:
        self.net.nodes["b"].members.hold(EndpointKey(DEFAULT_TENANT, "e"))
        self.cut("b", "agent-1")
        client = self.net.get(node="b")
        self.net.advance(GONE)
        self.assertEqual(client.status, 502)
        self.assertEqual(self.net.status("/status/upstream/endpoints", node="b"), {})
        self.net.heal(self.net.host("b"), self.net.host("agent-1"))
        self.net.advance(1)
        self.assertEqual(self.net.get(node="b").body, b"hello")

    def test_request_waits_for_the_last_tunnel_if_that_is_only_slow(self) -> None:
        self.net.nodes["b"].members.hold(EndpointKey(DEFAULT_TENANT, "e"))
        self.cut("b", "agent-1")
        client = self.net.get(node="b")
        self.net.advance(5)
        self.assertEqual(client.status, 0)
        self.net.heal(self.net.host("b"), self.net.host("agent-1"))
        self.net.pump()
        self.assertEqual(client.body, b"hello")

    def test_slow_service_is_no_reason_to_send_a_request_elsewhere(self) -> None:
        self.respond_manually()
        clients = [self.net.get(node=node) for node in "ab"]
        self.net.advance(20)
        self.assertEqual([client.status for client in clients], [0, 0])
        for connection in self.service.connections:
            self.net.send(connection, OK)
        self.assertEqual([client.body for client in clients], [b"hello"] * 2)
        self.assertEqual(self.net.metric("pico_upstreams_stalled_total", node="b"), 0)
