"""Tests for :mod:`pico.node.upstream.rebalancer`. Large clusters are simulated in :mod:`tests.simulation`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import attrs
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import DEFAULT_TENANT, EndpointKey, NodeId
from pico.config.server import Rebalance
from pico.node.interfaces import IVerifier
from pico.node.upstream.port import UpstreamPort, UpstreamPortSettings
from pico.node.upstream.rebalancer import ATTEMPTS, MOVE_TIMEOUT, PERIOD, SETTLED, RebalancePolicy, Rebalancer, State
from tests.unit.dialing.memory_node import RecordingUser
from tests.unit.node.upstream.port import DEFAULTS, RECONNECT, PortTestCase
from tests.unit.node.upstream.simulation import SimulatedCluster
from tests.unit.node.upstream.tunnels import load

#: Agents in memory do not answer pings.
PORT_SETTINGS = attrs.evolve(DEFAULTS, max_tunnels=100, max_connections=200)


@attrs.define
class Others:
    counts: dict[NodeId, int] = attrs.field(factory=dict)
    endpoints: set[str] = attrs.field(factory=set)

    def tunnels(self) -> Mapping[NodeId, int]:
        return self.counts

    def locations(self, key: EndpointKey) -> Sequence[object]:
        return ["b"] if key.endpoint in self.endpoints else []


class RebalancerTests(PortTestCase):
    """A node beside another that has no tunnels."""

    rebalance = Rebalance(threshold=0.2, shed_rate=1, min_conns=2)

    def make_rebalancer(self) -> Rebalancer:
        self.others = Others({NodeId("b"): 0})
        self.active = True
        self.users: list[RecordingUser] = []
        self.rebalancer = Rebalancer(
            self.registry,
            self.others,
            settings=self.rebalance,
            active=lambda: self.active,
            clock=self.clock,
            metrics=self.metrics,
        )
        return self.rebalancer

    def listen(self, settings: UpstreamPortSettings = PORT_SETTINGS, verifier: IVerifier | None = None) -> UpstreamPort:
        return super().listen(settings, verifier)

    def connect_agents(self, *endpoints: str) -> None:
        for endpoint in endpoints:
            self.users.append(RecordingUser())
            self.dial(endpoint, self.users[-1])

    @property
    def asked(self) -> str:
        """The numbers of the agents that were asked to move."""
        return "".join(str(index) for index, user in enumerate(self.users) if "leaves" in user.told)

    def assert_counted(self, shed: int, returned: int) -> None:
        self.assertEqual(self.metric("pico_upstreams_shed_total"), shed)
        self.assertEqual(self.metric("pico_upstreams_shed_returned_total"), returned)

    def test_agents_above_the_average_are_asked_once_and_still_serve_requests(self) -> None:
        self.connect_agents("a", "b", "c", "d")
        self.assertEqual(self.asked, "")
        with capturedLogs() as events:
            self.network.advance(MOVE_TIMEOUT / 2)
        self.assertEqual([user.told for user in self.users], [["leaves"], ["leaves"], [], []])
        self.assert_counted(2, 0)
        lines = [formatEvent(event) for event in events if event["log_namespace"] == "upstream"]
        self.assertEqual(lines, ["rebalancing: 4 tunnels, average is 2; asking agents to connect to another node"])
        statuses, _ = self.port.open_tunnels.tunnels(None, 0, 10)
        self.assertEqual([status.leaving for status in statuses], [True, True, False, False])
        upstream = self.registry.choose(EndpointKey(DEFAULT_TENANT, "a"), ())
        assert upstream is not None
        load(upstream, 1)
        self.network.pump()
        self.assertEqual(self.users[0].told, ["leaves", "stream"])

    def test_another_agent_is_asked_in_place_of_one_that_stays(self) -> None:
        self.connect_agents("a", "b", "c", "d")
        self.network.advance(MOVE_TIMEOUT)
        self.assertEqual(self.asked, "01")
        self.network.advance(1)
        self.assertEqual(self.asked, "0123")
        self.network.advance(100)
        self.assertEqual([user.told for user in self.users], [["leaves"]] * 4)
        self.assertEqual(self.port.open_tunnels.count, 4)

    def test_piko_agents_are_moved_by_closing_idle_tunnels(self) -> None:
        peers = [self.tunnel(target=b"/piko/v1/upstream/e%d" % number) for number in range(4)]
        oldest = next(iter(self.registry))
        load(oldest, 1)
        self.network.pump()
        for peer in peers:
            peer.pieces.clear()
        self.network.advance(MOVE_TIMEOUT / 2)
        self.assertEqual([peer.received.startswith(RECONNECT) for peer in peers], [False, True, True, True])
        self.assert_counted(3, 0)

    def test_only_tunnel_of_an_endpoint_in_the_cluster_is_asked_last(self) -> None:
        for elsewhere, endpoints, asked in ((set(), "abbc", "12"), ({"c"}, "abc", "2")):
            with self.subTest(endpoints):
                self.replace_port(PORT_SETTINGS)
                self.others.endpoints = elsewhere
                self.connect_agents(*endpoints)
                self.network.advance(1)
                self.assertEqual(self.asked, asked)

    def test_node_counts_agents_that_return_and_pauses_with_a_warning(self) -> None:
        self.connect_agents("a", "b", "c", "d")
        with capturedLogs() as events:
            for _ in range(20):
                self.network.advance(1)
                leaving = [each.session for each in self.registry if each.session and each.session.going_away]
                self.connect_agents(*(each.key.endpoint for each in self.registry if each.session in leaving))
                for session in leaving:
                    session.close()
                self.network.pump()
        self.assert_counted(ATTEMPTS * 4, ATTEMPTS * 4)
        lines = [str(formatEvent(event)) for event in events if event["log_namespace"] == "upstream"]
        self.assertEqual(sum(line.startswith("rebalancing has no effect") for line in lines), 1)

    def test_tunnel_that_closes_is_not_counted_as_a_return(self) -> None:
        self.connect_agents("a", "b", "c", "d")
        self.network.advance(1)
        for upstream in list(self.registry):
            assert upstream.session is not None
            upstream.session.close()
        self.network.pump()
        self.connect_agents("a")
        self.assert_counted(2, 0)

    def test_agents_are_not_asked_again_after_a_cancelled_drain(self) -> None:
        self.connect_agents("a", "b", "c", "d")
        self.port.drain()
        self.port.resume()
        self.network.advance(5)
        self.assert_counted(0, 0)
        self.assertEqual([user.told for user in self.users], [["leaves"]] * 4)

    def test_node_that_starts_or_stops_asks_none(self) -> None:
        self.active = False
        self.connect_agents("a", "b", "c", "d")
        self.network.advance(10)
        self.assertEqual(self.asked, "")
        self.active = True
        self.network.advance(1)
        self.assertEqual(self.asked, "01")

    def test_no_agent_is_asked_once_rebalancing_is_disabled(self) -> None:
        self.connect_agents(*"abcd")
        self.rebalancer.configure(Rebalance())
        self.network.advance(MOVE_TIMEOUT)
        self.assertEqual(self.asked, "")
        self.rebalancer.configure(self.rebalance)
        self.network.advance(MOVE_TIMEOUT / 2)
        self.assertEqual(self.asked, "01")

    def test_no_timer_runs_while_disabled(self) -> None:
        self.rebalance = Rebalance()
        self.replace_port(PORT_SETTINGS)
        self.connect_agents(*"abcd")
        self.assertNotIn("Rebalancer", str(self.clock.getDelayedCalls()))


@attrs.define(eq=False)
class Tunnel:
    name: str = ""
    in_flight: int = 0
    movable: bool = True
    is_only: bool = False


class Node:
    """A node with settled tunnels that decides every second."""

    def __init__(
        self, tunnels: int = 1000, *, threshold: float = 0.2, shed_rate: float = 0.1, min_conns: int = 50
    ) -> None:
        self.policy: RebalancePolicy[Tunnel] = RebalancePolicy(
            Rebalance(threshold=threshold, shed_rate=shed_rate, min_conns=min_conns)
        )
        self.tunnels = [Tunnel() for _ in range(tunnels)]
        self.now = 10 * PERIOD
        for tunnel in self.tunnels:
            self.policy.add(tunnel, 0)

    def choose(self, here: int, *others: int) -> Sequence[Tunnel]:
        self.now += 1
        counts = {NodeId(f"n{index}"): count for index, count in enumerate(others)}
        return self.policy.choose(here, counts, lambda tunnel: tunnel.is_only, self.now)

    def shed(self, here: int, *others: int) -> int:
        """Choose tunnels, and let them move at once."""
        chosen = self.choose(here, *others)
        for tunnel in chosen:
            self.policy.remove(tunnel)
        return len(chosen)


class PolicyTests(SynchronousTestCase):
    def test_node_above_the_average_sheds_at_its_pace(self) -> None:
        table: Sequence[tuple[str, tuple[int, ...], int]] = [
            ("alone", (1000,), 0),
            ("no tunnels anywhere", (0, 0, 0), 0),
            ("no tunnels here", (0, 100), 0),
            ("average", (100, 100, 100), 0),
            ("below average, others above", (100, 200, 300), 0),
            ("just below the threshold", (119, 90, 91), 0),
            ("at the threshold", (120, 90, 90), 10),
            ("another node is below average by the threshold", (110, 110, 80), 10),
            ("another node is below average, this one is at it", (100, 120, 80), 0),
            ("fewer than min_conns", (49, 0), 0),
            ("as many as min_conns", (50, 0), 2),
            ("never below the average", (105, 105, 105, 85, 71), 9),
        ]
        for name, counts, shed in table:
            with self.subTest(name):
                self.assertEqual(Node().shed(*counts), shed)

    def test_fractions_of_a_tunnel_add_up(self) -> None:
        node = Node(threshold=0.1, shed_rate=0.005)
        self.assertEqual([node.shed(150, 50) for _ in range(6)], [0, 1] * 3)

    def test_time_without_need_gives_no_credit(self) -> None:
        node = Node()
        for _ in range(50):
            node.shed(100, 100)
        self.assertEqual([node.shed(200, 0) for _ in range(2)], [10, 10])

    def test_tunnels_that_were_asked_count_as_gone_while_they_may_move(self) -> None:
        node = Node(shed_rate=1)
        self.assertEqual(len(node.choose(200, 0)), 100)
        self.assertEqual(len(node.choose(200, 0)), 0)
        node.now += MOVE_TIMEOUT
        self.assertEqual(len(node.choose(200, 0)), 100)

    def test_settled_shared_and_idle_tunnels_are_chosen_first(self) -> None:
        node = Node(0, threshold=0.1, shed_rate=1, min_conns=0)
        tunnels = [
            (Tunnel("d", 1, is_only=True), SETTLED),
            (Tunnel("b", 1), SETTLED),
            (Tunnel("c", is_only=True), SETTLED),
            (Tunnel("a"), SETTLED),
            (Tunnel("f", is_only=True), 10),
            (Tunnel("e"), 10),
        ]
        for tunnel, age in tunnels:
            node.policy.add(tunnel, node.now - age)
        self.assertEqual("".join(tunnel.name for tunnel in node.choose(12, 0)), "abcdef")

    def test_node_pauses_after_too_many_attempts(self) -> None:
        node = Node(10_000)
        shed = sum(node.shed(200, 100, 0) for _ in range(1000))
        self.assertIn(shed, range(ATTEMPTS * 200, ATTEMPTS * 200 + 10))
        self.assertIs(node.policy.state, State.PAUSED)
        shed = sum(node.shed(200, 100, 0, 0) for _ in range(1000))
        self.assertIn(shed, range(ATTEMPTS * 200, ATTEMPTS * 200 + 10))
        self.assertIs(node.policy.state, State.PAUSED)
        node.now += PERIOD
        self.assertGreater(node.shed(200, 100, 0, 0), 0)


class ClusterTests(SynchronousTestCase):
    def test_cluster_is_even_a_minute_after_a_restart(self) -> None:
        cluster = SimulatedCluster(Rebalance(threshold=0.1, shed_rate=0.05), [150, 150, 0], 1)
        cluster.run(60)
        self.assertLessEqual(cluster.off, 0.1)
        self.assertLessEqual(cluster.moves, 1.2 * 300)

    def test_nothing_moves_in_an_even_cluster(self) -> None:
        cluster = SimulatedCluster(Rebalance(threshold=0.1, shed_rate=0.05), [100, 105, 95], 1)
        cluster.run(60)
        self.assertEqual(cluster.moves, 0)
