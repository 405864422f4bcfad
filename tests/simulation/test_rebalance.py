"""Large clusters rebalance behind a load balancer that picks nodes at random."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.config.server import Rebalance
from pico.node.upstream.rebalancer import ATTEMPTS
from tests.seeds import seeded
from tests.unit.node.upstream.simulation import SimulatedCluster

SETTINGS = Rebalance(threshold=0.1)
SEEDS = range(10)


class TenNodesTests(SynchronousTestCase):
    """Ten nodes with 10,000 tunnels.

    Nine of ten agents that leave a full node connect to another full one, so filling an empty node takes 0.9 moves per
    tunnel.
    """

    def assert_settled(self, cluster: SimulatedCluster, moves: float = 1.2) -> None:
        """Check that the cluster is balanced, took at most this many moves per tunnel, and remains stable."""
        self.assertLessEqual(cluster.off, 0.1)
        self.assertLessEqual(cluster.moves, moves * len(cluster.tunnels))
        before = cluster.moves
        cluster.run(600)
        self.assertEqual(cluster.moves, before)

    @seeded(*SEEDS)
    def test_cluster_is_even_a_minute_after_one_node_restarts(self, seed: int) -> None:
        cluster = SimulatedCluster(SETTINGS, [1111] * 9 + [1], seed)
        cluster.run(60)
        print(f"\nseed {seed}: {cluster.moves / 10_000:.2f} moves a tunnel, off by {cluster.off:.3f}")
        self.assert_settled(cluster)

    @seeded(*SEEDS)
    def test_pikos_default_rate_takes_four_minutes(self, seed: int) -> None:
        cluster = SimulatedCluster(Rebalance(threshold=0.1, shed_rate=0.005), [1111] * 9 + [1], seed)
        cluster.run(240)
        self.assert_settled(cluster)

    @seeded(0, 1, 2)
    def test_shared_connections_are_spread_alone_and_among_separate_tunnels(self, seed: int) -> None:
        # The average is still 0.9 moves per tunnel, but fewer and larger connections vary more. The limits are five
        # standard deviations above it.
        for services, moves in (((5,), 1.25), ((1, 1, 1, 2, 20), 1.55)):
            cluster = SimulatedCluster(SETTINGS, [222] * 9 + [1], seed, services)
            cluster.run(120)
            self.assert_settled(cluster, moves)

    def test_nothing_moves_within_the_threshold(self) -> None:
        for counts in ([1000] * 10, [1050, 950] * 5, [1000] * 9 + [901]):
            self.assert_settled(SimulatedCluster(SETTINGS, counts, 1), moves=0)

    @seeded(*SEEDS)
    def test_new_node_gets_its_share(self, seed: int) -> None:
        cluster = SimulatedCluster(SETTINGS, [1000] * 10, seed)
        cluster.run(5)
        cluster.add()
        cluster.run(90)
        self.assert_settled(cluster)

    @seeded(*SEEDS)
    def test_nothing_moves_after_a_node_dies(self, seed: int) -> None:
        cluster = SimulatedCluster(SETTINGS, [1000] * 10, seed)
        cluster.run(5)
        cluster.remove(cluster.nodes[3])
        cluster.run(60)
        self.assert_settled(cluster, moves=0)

    @seeded(*SEEDS)
    def test_node_with_all_tunnels_spreads_them(self, seed: int) -> None:
        cluster = SimulatedCluster(SETTINGS, [10_000] + [0] * 9, seed)
        cluster.run(600)
        self.assert_settled(cluster)

    @seeded(0, 1, 2)
    def test_nodes_pause_if_the_emptiest_accepts_no_tunnels(self, seed: int) -> None:
        cluster = SimulatedCluster(SETTINGS, [1111] * 9 + [1], seed)
        cluster.nodes[-1].accepts = False
        cluster.run(600)
        self.assertLessEqual(cluster.moves, 1.1 * ATTEMPTS * 10_000)
        paused = cluster.moves
        cluster.run(2400)
        self.assertEqual(cluster.moves, paused)
        cluster.add()
        cluster.nodes[-2].accepts = True
        cluster.run(120)
        self.assertLessEqual(cluster.off, 0.1)


class OtherSizesTests(SynchronousTestCase):
    @seeded(0, 1, 2)
    def test_node_is_filled_after_a_restart(self, seed: int) -> None:
        for nodes, tunnels in ((2, 100), (2, 4000), (3, 300), (5, 2000), (50, 5000), (100, 10_000)):
            cluster = SimulatedCluster(SETTINGS, [tunnels // (nodes - 1)] * (nodes - 1) + [0], seed)
            cluster.run(600)
            print(f"\n{nodes} nodes: {cluster.moves / tunnels:.2f} moves a tunnel, off by {cluster.off:.3f}")
            # The average is 0.9 moves per tunnel, but a node with a small share fills after a more variable number of
            # tries. Both limits are at least five standard deviations above the average.
            moves = 1.4 if tunnels / nodes <= 100 else 1.2
            with self.subTest(nodes=nodes, tunnels=tunnels):
                self.assertGreater(cluster.nodes[-1].count, 0.9 * len(cluster.tunnels) / nodes)
                self.assertLessEqual(cluster.moves, moves * tunnels)
                before = cluster.moves
                cluster.run(600)
                self.assertEqual(cluster.moves, before)
