"""Every node of a cluster serves all endpoints, while nodes fail, restart and leave."""

from __future__ import annotations

import attrs

from pico.base.names import NodeId
from pico.config.cluster import Cluster, Gossip, Links
from pico.config.server import ServerConfig
from pico.errors import ConfigError
from pico.node.cluster.membership import DuplicateNodeId
from pico.node.gossip.config import DEFAULT_TIMING
from pico.wire.link_handshake import HandshakeFailure, NodeInstance
from tests.log_events import keep_log_events
from tests.unit.node.server.clusters import ClusterTestCase, GossipCluster
from tests.unit.node.server.header_verifier import ByHeader
from tests.unit.node.server.network import GOSSIP, OK, Client, Service


class ThreeNodesTestCase(ClusterTestCase):
    """Nodes a, b and c. An agent for "e" is connected to c."""

    def setUp(self) -> None:
        super().setUp()
        self.net.start_all("a", "b", "c")
        self.service = Service()
        self.agent = self.net.agent(self.service, node="c")
        self.net.advance(1)

    def start_request(self) -> tuple[Client, Client]:
        """Send a request for "slow" from a to c, and return the client and the service's connection."""
        slow = Service(b"")
        self.net.agent(slow, "slow", node="c")
        self.net.advance(0.5)
        client = self.net.get(endpoint="slow", node="a")
        return client, slow.connections[0]


class ServingTests(ThreeNodesTestCase):
    def test_every_node_serves_the_endpoint(self) -> None:
        self.assertEqual([self.fetch(name) for name in "abc"], [b"hello"] * 3)

    def test_every_node_shows_what_the_others_serve(self) -> None:
        found = self.net.status("/status/cluster/nodes", node="a")
        assert isinstance(found, list)
        (c,) = [node for node in found if node["id"] == "c"]
        self.assertEqual((c["endpoints"], c["upstreams"]), (1, 1))
        own = self.net.status("/status/cluster/nodes/local", node="c")
        self.assertEqual(self.net.status("/status/cluster/nodes/c", node="a"), own)
        self.assertEqual([node["id"] for node in found], ["a", "b", "c"])
        self.assertEqual(self.net.nodes["a"].service.status, "0 tunnels, 0 endpoints, 3 nodes")

    def test_endpoint_is_forgotten_when_its_agent_leaves(self) -> None:
        self.agent.stopService()
        self.net.advance(1.5)
        self.assertEqual(self.fetch("a"), 502)
        self.assertEqual(self.net.metric('pico_cluster_links{direction="out"}', node="a"), 0)

    def test_agent_that_moves_is_found_at_its_new_node(self) -> None:
        self.agent.stopService()
        self.net.agent(self.service, node="b")
        self.net.advance(0.5)
        self.assertEqual([self.fetch(name) for name in "abc"], [b"hello"] * 3)

    def test_load_of_tunnels_is_published(self) -> None:
        silent = Service(b"")
        self.net.agent(silent, "silent", node="b")
        self.net.advance(0.5)
        for _ in range(10):
            self.net.get(endpoint="silent", node="b")
        self.net.advance(1.5)
        (location,) = self.net.locations("a", "silent")
        self.assertEqual((location.peer.id, location.tunnels, location.load), ("b", 1, 8))

    def test_stopping_node_announces_that_it_leaves(self) -> None:
        client, connection = self.start_request()
        stopped = self.net.stop("c")
        self.net.advance(0.5)
        self.assert_knows("a", b="active", c="leaving")
        self.assertEqual(self.net.known("c")["c"], "leaving")
        self.assertNoResult(stopped)
        self.net.send(connection, OK)
        self.net.advance(5)
        self.assertEqual(client.body, b"hello")
        # Its agents know no other node, so they are served until the timeout.
        self.assert_knows("a", b="active", c="leaving")
        self.assertEqual(self.fetch("a"), b"hello")
        self.net.advance(7)
        self.successResultOf(stopped)
        self.assert_knows("a", b="active", c="left")
        host = self.net.nodes["c"].host
        self.assertEqual((host.ports, host.datagram_ports), ({}, {}))


class FailureTests(ThreeNodesTestCase):
    def test_killed_node_is_detected_within_three_seconds(self) -> None:
        self.assertEqual(self.fetch("a"), b"hello")
        self.net.kill("c")
        self.net.advance(3)
        self.assert_knows("a", b="active", c="unreachable")
        self.assertEqual(self.fetch("a"), 502)
        self.net.advance(70)
        self.assert_knows("a", b="active")

    def test_second_tunnel_hides_a_killed_node(self) -> None:
        self.net.agent(self.service, node="b")
        self.net.advance(0.5)
        self.net.kill("c")
        for _ in range(20):
            self.assertEqual(self.fetch("a"), b"hello")
            self.net.advance(0.1)

    def test_requests_to_a_vanished_node_are_retried_before_keepalive_ends(self) -> None:
        client, _ = self.start_request()
        self.net.agent(Service(b"elsewhere"), "slow", node="b")
        self.net.advance(0.5)
        for name in "ab":
            self.net.cut(self.net.nodes[name].host, self.net.nodes["c"].host)
        self.net.advance(1)
        self.assertEqual(client.status, 0)
        self.net.advance(3.5)
        self.assertEqual(client.body, b"elsewhere")

    def test_node_unreachable_only_by_gossip_keeps_its_requests(self) -> None:
        client, connection = self.start_request()
        membership = self.net.nodes["c"].service.membership
        assert membership is not None
        membership.close()
        self.net.advance(12)
        self.assert_knows("a", b="active", c="unreachable")
        self.net.send(connection, OK)
        self.assertEqual(client.body, b"hello")

    def test_partitioned_cluster_heals(self) -> None:
        a, b, c = (self.net.nodes[name].host for name in "abc")
        self.net.cut(a, c)
        self.net.cut(b, c)
        self.net.advance(20)
        self.assert_knows("a", b="active", c="unreachable")
        self.assertEqual([self.fetch(name) for name in "abc"], [502, 502, b"hello"])
        self.net.heal(a, c)
        self.net.heal(b, c)
        self.net.advance(5)
        self.assertEqual([self.fetch(name) for name in "abc"], [b"hello"] * 3)

    def test_node_whose_udp_is_blocked_stays_and_learns_changes_over_tcp(self) -> None:
        hosts = [self.net.nodes[name].host for name in "abc"]
        self.net.datagrams.partition([hosts[0].address, hosts[1].address], [hosts[2].address])
        events = keep_log_events(self)
        self.net.advance(10)
        self.agent.stopService()
        self.net.agent(Service(b"new"), "new", node="c")
        self.net.agent(Service(b"here"), "here", node="a")
        self.net.advance(2)
        self.assert_knows("a", b="active", c="active")
        self.assert_knows("c", a="active", b="active")
        self.assertEqual([self.fetch(name, "new") for name in "ab"], [b"new"] * 2)
        self.assertEqual(self.fetch("c", "here"), b"here")
        logged = events.messages("cluster")
        self.assertNotIn("unreachable", "".join(logged))
        addresses = f"{hosts[0].address}:{GOSSIP} and {hosts[2].address}:{GOSSIP}"
        self.assertIn(f"warn: node c responds over TCP, but not over UDP: allow UDP between {addresses}", logged)
        self.assertGreater(self.net.metric("pico_gossip_tcp_responses_total", node="a"), 5)
        self.net.kill("c")
        self.net.advance(4)
        self.assert_knows("a", b="active", c="unreachable")

    def test_node_that_has_too_many_push_pulls_responds_over_tcp(self) -> None:
        hosts = [self.net.nodes[name].host.address for name in "abc"]
        self.net.datagrams.partition(hosts[:2], hosts[2:])
        membership = self.net.nodes["c"].service.membership
        assert membership is not None
        while membership.push_pulls.accept(NodeInstance(NodeId("x"), 1)) is not HandshakeFailure.OVERLOADED:
            pass
        self.net.advance(10)
        self.assert_knows("a", b="active", c="active")


class RestartTests(ThreeNodesTestCase):
    def test_restarted_node_replaces_its_former_state(self) -> None:
        self.assertEqual(self.fetch("a"), b"hello")
        self.agent.stopService()
        self.net.kill("c")
        self.net.start("c", "a")
        self.net.advance(2)
        self.assert_knows("a", b="active", c="active")
        self.assertEqual(self.fetch("a"), 502)
        self.net.agent(Service(b"again"), node="c")
        self.net.advance(1)
        self.assertEqual([self.fetch(name) for name in "abc"], [b"again"] * 3)

    def test_node_restarts_with_an_earlier_clock(self) -> None:
        self.assertEqual(self.fetch("a"), b"hello")
        self.agent.stopService()
        self.net.kill("c")
        events = keep_log_events(self)
        node = self.net.start("c", "a", generation=1)
        self.net.advance(5)
        self.assertIn("had a later start time", "".join(events.messages("cluster")))
        self.assertTrue(node.ready)
        self.net.agent(Service(b"again"), node="c")
        self.net.advance(1)
        self.assertEqual([self.fetch(name) for name in "abc"], [b"again"] * 3)

    def test_second_node_with_the_same_id_fails_and_names_the_first(self) -> None:
        address = self.net.host("c").address
        node = self.net.start("c", "a", host="d")
        self.net.advance(1)
        error = self.successResultOf(node.service.when_failed())
        self.assertIsInstance(error, DuplicateNodeId)
        self.assertEqual(
            str(error),
            f"the node at {address}:{GOSSIP} already has the ID c; give each node its own cluster.node_id, or set only "
            "cluster.node_id_prefix",
        )
        self.net.advance(5)
        self.assert_knows("a", b="active", c="active")
        self.assertEqual(self.fetch("a"), b"hello")

    def test_node_that_was_replaced_while_it_was_cut_off_fails(self) -> None:
        first = self.net.nodes["c"]
        self.net.advance(60)
        for name in "ab":
            self.net.cut(self.net.nodes[name].host, first.host)
        self.net.advance(3)
        self.net.start("c", "a", host="d")
        self.net.advance(3)
        for name in "ab":
            self.net.heal(self.net.nodes[name].host, first.host)
        self.net.advance(5)
        error = self.successResultOf(first.service.when_failed())
        self.assertIsInstance(error, DuplicateNodeId)
        self.assertIn(f"{self.net.host('d').address}:{GOSSIP} already has the ID c", str(error))
        self.assert_knows("a", b="active", c="active")


class TenantsTests(ClusterTestCase):
    """Two tenants have an endpoint of the same name, one at b and one at c."""

    def setUp(self) -> None:
        super().setUp()
        self.net.wait_for_upstream = 0
        self.net.start("a", verifier=ByHeader())
        self.net.start("b", "a", verifier=ByHeader())
        self.net.start("c", "a", verifier=ByHeader())
        self.net.advance(2)
        self.ours, self.theirs = Service(b"ours"), Service(b"theirs")
        self.net.agent(self.ours, tenant="ours", node="b")
        self.net.agent(self.theirs, tenant="theirs", node="c")
        self.net.advance(1)

    def fetch_for(self, tenant: str, nodes: str) -> list[bytes | int]:
        return [self.fetch(node, "e", f"x-piko-tenant-id: {tenant}") for node in nodes]

    def test_tenants_are_separate_on_every_node(self) -> None:
        for _ in range(3):
            self.assertEqual(self.fetch_for("ours", "abc"), [b"ours"] * 3)
            self.assertEqual(self.fetch_for("theirs", "abc"), [b"theirs"] * 3)
            self.assertEqual(self.fetch_for("others", "abc"), [502] * 3)
        self.assertEqual((self.ours.requests, self.theirs.requests), (9, 9))

    def test_requests_of_a_tenant_never_reach_another_after_a_failure(self) -> None:
        self.net.kill("b")
        for seconds in (0.0, 0.5, 3.0):
            self.net.advance(seconds)
            self.assertEqual(self.fetch_for("ours", "ac"), [502, 502])
            self.assertEqual(self.fetch_for("theirs", "ac"), [b"theirs", b"theirs"])
        self.assertEqual(self.ours.requests, 0)


class SettingsTests(ClusterTestCase):
    def test_default_timing_is_the_simulated_one(self) -> None:
        default = Cluster()
        self.assertEqual(
            attrs.evolve(DEFAULT_TIMING, interval=default.gossip.interval, expiry=default.node_expiry), DEFAULT_TIMING
        )

    def test_node_expiry_is_configurable(self) -> None:
        self.net.start("a", node_expiry=5.0)
        self.net.start("b", "a", node_expiry=5.0)
        self.net.advance(1)
        self.net.kill("b")
        self.net.advance(4)
        self.assert_knows("a", b="unreachable")
        self.net.advance(6)
        self.assert_knows("a")

    def test_seeds_default_to_the_own_port(self) -> None:
        self.net.start("a", gossip_port=9003)
        self.net.start("b", "a", gossip_port=9003)
        self.net.advance(1)
        self.assert_knows("b", a="active")

    def test_number_of_members_is_limited(self) -> None:
        self.net.start("a", max_members=2)
        self.net.start("b", "a")
        self.net.advance(1)
        self.net.start("c", "b")
        self.net.advance(2)
        self.assert_knows("a", b="active")
        self.assert_knows("c", a="active", b="active")

    def test_packet_size_over_the_limit_of_udp_is_refused(self) -> None:
        config = ServerConfig(cluster=Cluster(gossip=Gossip(max_packet_size=65_508)))
        error = self.assertRaises(ConfigError, self.net.make_node, config)
        self.assertEqual(str(error), "cluster.gossip.max_packet_size: must be at most 65507, the limit of UDP")

    def test_local_preference_is_configurable(self) -> None:
        for preference, elsewhere in [(2.0, True), (1000.0, False)]:
            self.net = GossipCluster()
            self.net.start("a", local_preference=preference)
            self.net.start("b", "a")
            self.net.advance(1)
            here, there = Service(b""), Service()
            self.net.agent(here, node="a")
            self.net.agent(there, node="b")
            self.net.advance(1)
            for _ in range(20):
                self.net.get(node="a")
            self.assertEqual(there.requests > 0, elsewhere)

    def test_idle_links_are_closed_after_the_timeout(self) -> None:
        for timeout, links in [(1.0, 0), (300.0, 1)]:
            self.net = GossipCluster()
            self.net.start("a", links=Links(idle_timeout=timeout))
            self.net.start("b", "a")
            self.net.advance(1)
            self.net.agent(Service(), node="b")
            self.net.advance(1)
            self.assertEqual(self.fetch("a"), b"hello")
            # An idle stream is kept for a minute.
            self.net.advance(70)
            self.assertEqual(self.net.metric('pico_cluster_links{direction="out"}', node="a"), links)
