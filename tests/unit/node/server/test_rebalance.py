"""Nodes that balance their tunnels."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from pico.config.listener import ListenerConfig
from pico.config.server import Rebalance, Upstream
from tests.unit.node.server.clusters import GossipCluster
from tests.unit.node.server.network import OK, Client, Service

#: Move everything above the average within a second.
AT_ONCE = Upstream(rebalance=Rebalance(threshold=0.1, shed_rate=1, min_conns=2))

AGENTS = 4


class RebalanceTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.net = GossipCluster()
        self.service = Service()

    def start(self, upstream: Upstream) -> None:
        net = self.net
        net.start("a", upstream=upstream)
        for number in range(AGENTS):
            host = net.host(f"agent-{number}")
            host.listenTCP(4000, self.service)
            net.start_agent(host, "ab", ListenerConfig(endpoint_id=f"e{number}", addr="4000"))
        net.advance(3)
        self.assertEqual(self.tunnels("a"), AGENTS)
        net.start("b", "a", upstream=upstream)

    def tunnels(self, node: str) -> float:
        return self.net.metric("pico_upstreams_connected_upstreams", node=node)

    def ask_all(self) -> Sequence[Client]:
        return [
            self.net.get(endpoint=f"e{number}", node=node)
            for node in self.net.nodes
            for number in range(AGENTS)
            if self.net.nodes[node].ready
        ]

    def test_new_node_gets_half_of_the_tunnels_without_interruption(self) -> None:
        self.start(AT_ONCE)
        self.service.response = b""
        before = [self.net.get(endpoint=f"e{number}", node="a") for number in range(AGENTS)]
        self.service.response = OK
        for _ in range(20):
            self.net.advance(0.2)
            self.assertEqual({client.status for client in self.ask_all()}, {200})
        self.assertEqual([node["upstreams"] for node in self.nodes()], [2, 2])
        # Closed tunnels still finish their requests.
        self.assertEqual(self.tunnels("a"), AGENTS)
        self.assertEqual(self.net.metric("pico_upstreams_shed_total", node="a"), 2)
        self.assertEqual(self.net.metric("pico_upstreams_shed_returned_total", node="a"), 0)
        self.assertEqual(self.net.metric("pico_upstreams_shed_total", node="b"), 0)
        self.assertEqual([client.status for client in before], [0] * AGENTS)
        for connection in self.service.connections[:AGENTS]:
            connection.transport.write(OK)
        self.net.advance(2)
        self.assertEqual([client.status for client in before], [200] * AGENTS)
        self.assertEqual((self.tunnels("a"), self.tunnels("b")), (2, 2))

    def test_rebalancing_can_be_enabled_while_the_node_runs(self) -> None:
        self.start(Upstream())
        self.net.advance(5)
        self.assertEqual((self.tunnels("a"), self.tunnels("b")), (AGENTS, 0))
        reloader = self.net.nodes["a"].service.reloader
        self.assertEqual(reloader.apply(replace(reloader.config, upstream=AT_ONCE)).needs_restart, [])
        self.net.advance(5)
        self.assertEqual((self.tunnels("a"), self.tunnels("b")), (2, 2))

    def test_nothing_moves_if_rebalancing_is_disabled(self) -> None:
        self.start(Upstream())
        self.net.advance(3)
        self.assertEqual((self.tunnels("a"), self.tunnels("b")), (AGENTS, 0))

    def nodes(self) -> list[dict[str, int]]:
        """The tunnels of both nodes, as b knows them."""
        found = self.net.status("/status/cluster/nodes", node="b")
        assert isinstance(found, list)
        return sorted(found, key=lambda node: str(node["id"]))
