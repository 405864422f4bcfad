"""Tests for :mod:`pico.node.cluster.metrics`."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.base.metrics import Metrics
from pico.node.cluster.local_state import LocalState
from pico.node.cluster.member_table import MemberTable
from pico.node.cluster.metrics import MAX_NODES, watch_gossip
from pico.node.gossip.messages import TOKEN_SIZE, Intro
from pico.node.gossip.udp import Gossip
from pico.testing import MemoryNetwork
from tests.scrape import value_of
from tests.unit.node.gossip.running_member import Running
from tests.unit.node.server.clusters import GossipCluster
from tests.unit.node.server.network import Service


class GossipMetricsTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.net = GossipCluster()
        self.net.start_all("a", "b", "c")
        self.agent = self.net.agent(Service(), node="c")
        self.net.advance(2)

    def number(self, name: str, at: str = "a") -> float:
        return self.net.metric(name, node=at)

    def test_push_pulls_are_counted_by_both_sides(self) -> None:
        self.assertEqual(self.number("pico_gossip_connections_inbound_total"), 2)
        self.assertEqual(self.number("pico_gossip_connections_outbound_total"), 0)
        outbound = sum(self.number("pico_gossip_connections_outbound_total", at) for at in "bc")
        self.assertEqual(outbound, 2)
        for there, here in (("inbound", "outbound"), ("outbound", "inbound")):
            there_bytes = self.number(f"pico_gossip_stream_bytes_{there}_total")
            here_bytes = sum(self.number(f"pico_gossip_stream_bytes_{here}_total", at) for at in "bc")
            self.assertEqual((there_bytes > 0, there_bytes), (True, here_bytes))

    def test_traffic_is_counted_in_both_directions(self) -> None:
        names = [
            f"pico_gossip_{name}_{way}_total"
            for name in ("packets", "packet_bytes", "digest_entries", "delta_entries")
            for way in ("inbound", "outbound")
        ]
        for name in names:
            self.assertGreater(self.number(name), 0, name)
        before = self.number("pico_gossip_packets_inbound_total")
        self.net.advance(1)
        self.assertGreater(self.number("pico_gossip_packets_inbound_total"), before)
        self.assertGreater(self.number("pico_gossip_probes_total"), 0)
        self.assertEqual(self.number("pico_gossip_packets_dropped_total"), 0)

    def test_datagrams_with_other_secrets_are_counted_as_dropped(self) -> None:
        self.net.start("d", "a", keys=[b"another secret of other nodes"])
        self.net.advance(1)
        self.assertGreater(self.number('pico_gossip_packets_dropped_total{reason="unverified"}'), 0)

    def test_version_and_age_show_convergence(self) -> None:
        for node in "abc":
            versions = {self.number(f'pico_gossip_version{{node_id="{node}"}}', at) for at in "abc"}
            self.assertEqual((len(versions), versions > {0.0}), (1, False))
        age = 'pico_gossip_newest_change_age_seconds{node_id="c"}'
        before = self.number(age)
        self.assertLess(before, 5)
        self.net.advance(10)
        self.assertAlmostEqual(self.number(age) - before, 10, delta=1.5)
        self.net.agent(Service(), endpoint="other", node="c")
        self.net.advance(1)
        self.assertLess(self.number(age), 1.5)

    def test_entries_are_counted_by_node_and_deletion(self) -> None:
        live = 'pico_gossip_entries{node_id="c",deleted="false",internal="false"}'
        gone = 'pico_gossip_entries{node_id="c",deleted="true"}'
        before = self.number(live)
        self.assertEqual((before >= 4, self.number(gone)), (True, 0))
        self.agent.stopService()
        self.net.advance(5)
        self.assertEqual((self.number(live), self.number(gone)), (before - 1, 1))

    def test_unreachable_node_is_counted(self) -> None:
        self.net.kill("c")
        self.net.advance(4)
        self.assertEqual(self.number("pico_gossip_deaths_total"), 1)
        self.assertEqual(self.number('pico_cluster_nodes{status="unreachable"}'), 1)
        self.assertEqual(self.number('pico_cluster_nodes{status="active"}'), 2)


class SingleNodeTests(SynchronousTestCase):
    def test_number_of_nodes_with_series_is_limited(self) -> None:
        network = MemoryNetwork()
        running = Running(network.host("m"))
        peers = running.gossip.member.peers
        for number in range(MAX_NODES + 10):
            token = number.to_bytes(TOKEN_SIZE, "big")
            peers.add(token, Intro(1, 0, f"n{number:04}", ("10.9.9.9", 8003)), 0.0)
        metrics = Metrics()
        watch_gossip(metrics, running.gossip, MemberTable(), LocalState(), network.host("m"))
        text = metrics.render(False)[0].decode()
        self.assertEqual(text.count("pico_gossip_version{"), MAX_NODES)
        self.assertIn('pico_gossip_version{node_id="m"} ', text)
        self.assertIn('pico_gossip_version{node_id="n0000"} ', text)
        running.port.stopListening()

    def test_metrics_are_zero_before_the_port_is_bound(self) -> None:
        host = MemoryNetwork().host("m")
        gossip = Gossip(host, host.nameResolver, self.fail, on_events=self.fail)
        metrics = Metrics()
        watch_gossip(metrics, gossip, MemberTable(), LocalState(), host)
        text = metrics.render(False)[0].decode()
        self.assertEqual(value_of(text, "pico_gossip_probes_total"), 0)
        self.assertNotIn("pico_gossip_version{", text)
