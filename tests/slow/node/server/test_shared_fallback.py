"""A joined agent falls back to separate tunnels while it cannot share a connection, and returns when it can."""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory

from pico.config.listener import HealthConfig
from tests.unit.node.fleet.memory_fleet import DAY
from tests.unit.node.server.network import UPSTREAM
from tests.unit.node.server.shared_case import FIVE, NAMES, Firewall, SharedTestCase


class SlowLine(WrappingFactory):
    """Holds back the requests for the services' separate tunnels."""

    noisy = False

    def __init__(self, port):
        super().__init__(port.factory)
        port.factory = self
        self.held = []

    def deliver(self):
        for protocol, data in self.held:
            protocol.dataReceived(data)

    class protocol(ProtocolWrapper):  # noqa: N801 - Twisted's name
        def dataReceived(self, data):
            if b"/upstream/s" in data:
                self.factory.held.append((self.wrappedProtocol, data))
            else:
                super().dataReceived(data)


class OneSharedConnection(WrappingFactory):
    """Allows one shared connection at a time, and resets the others.

    :ivar first: the connection that is allowed.
    :ivar is_silent: whether the others get no response instead.
    """

    noisy = False
    first = None
    is_silent = False

    def __init__(self, port):
        super().__init__(port.factory)
        port.factory = self

    class protocol(ProtocolWrapper):  # noqa: N801 - Twisted's name
        def dataReceived(self, data):
            if b"/upstream/ " in data and self.factory.first is None:
                self.factory.first = self
            if b"/upstream/ " not in data or self.factory.first is self:
                super().dataReceived(data)
            elif not self.factory.is_silent:
                self.transport.abortConnection()


class FallbackTests(SharedTestCase):
    def test_setting_of_the_agent_turns_sharing_off(self):
        self.begin()
        self.start_agent(shared_tunnels=False)
        self.assertEqual(len(self.pipes()), 5)
        self.assert_served()

    def test_agent_changes_over_in_both_directions_without_a_failed_request(self):
        self.begin(shared_tunnels=False)
        self.start_agent()
        self.assertEqual(len(self.pipes()), 5)
        self.net.skip(DAY)
        for shares, connections in ((True, 1), (False, 5), (True, 1)):
            self.upgrade("a", shared_tunnels=shares)
            self.assert_served_for(8)
            self.assertEqual(len(self.pipes()), connections)

    def begin_mixed(self, connections):
        self.begin("ab")
        self.restart("a", shared_tunnels=False)
        self.start_agent(nodes="ab", connections=connections, terms={"endpoints": NAMES}, keepalive_interval=5)
        self.net.advance(20)

    def test_agent_uses_the_old_node_at_once_when_the_node_that_shares_falls_silent(self):
        self.begin_mixed(connections=1)
        self.assertEqual(self.nodes_of(), ["b"])
        self.net.cut(self.net.host("b"), self.net.host("device-hq"))
        self.net.advance(15)
        self.assertEqual(self.metric("connected_upstreams"), 5)

    def test_two_connections_reach_both_nodes_of_a_mixed_cluster_and_merge_after_its_upgrade(self):
        self.begin_mixed(connections=2)
        self.assertEqual(Counter(self.nodes_of()), {"a": 5, "b": 2})
        self.assertEqual([self.metric("connected_upstreams", node) for node in "ab"], [5, 5])
        self.upgrade("a", shared_tunnels=True)
        self.net.advance(150)
        self.assertEqual(self.nodes_of(), ["a", "b"])
        self.assertEqual([self.metric("connected_upstreams", node) for node in "ab"], [5, 5])
        self.assertEqual([each for each in self.log.messages("client") if each.startswith("info: :")], [])

    def test_service_that_is_permitted_again_returns_to_the_shared_connection_of_a_mixed_cluster(self):
        self.begin_mixed(connections=2)
        for endpoints in (NAMES[:4], NAMES):
            self.net.api("PATCH", "/fleet/agents/hq?tenant=acme", {"endpoints": endpoints})
            self.net.advance(60)
        self.assertEqual(Counter(self.nodes_of()), {"a": 5, "b": 2})
        self.assertEqual(self.metric("connected_upstreams", "b"), 5)

    def test_service_that_recovers_returns_to_the_shared_connection_of_a_mixed_cluster(self):
        self.begin("ab")
        self.restart("a", shared_tunnels=False)
        host = self.net.host("device-hq")
        port = host.listenTCP(4001, self.service)
        checked = replace(FIVE[0], addr="4001", health=HealthConfig(interval=1.0))
        self.start_agent(listeners=(checked,), nodes="ab", connections=2, settle=20)
        port.stopListening()
        self.net.advance(10)
        self.assertEqual(self.get("s0").status, 502)
        host.listenTCP(4001, self.service)
        self.net.advance(5)
        self.assert_served(["s0"])
        self.assertEqual(Counter(self.nodes_of()), {"a": 1, "b": 2})

    def test_agent_uses_the_old_node_at_once_when_the_node_that_shares_crashes(self):
        for nodes in ("ab", "ba"):
            self.begin("ab")
            self.restart("a", shared_tunnels=False)
            self.start_agent(nodes=nodes, settle=40)
            self.net.machines["b"].crash()
            self.net.advance(0.5)
            self.assert_served()

    def cut_connections(self, times, after):
        for _ in range(times):
            self.net.advance(after)
            self.net.abort_connections("device-hq")
        self.net.advance(16)

    def test_connection_that_keeps_failing_gives_way_to_separate_tunnels_for_an_hour(self):
        self.begin()
        self.start_agent()
        self.cut_connections(4, after=8)
        self.assertEqual(len(self.pipes()), 5)
        [warning] = [each for each in self.log.messages("client") if "keeps failing" in each]
        self.assertIn("each service gets its own connection for an hour", warning)
        self.net.advance(3575)
        self.assertEqual(len(self.pipes()), 5)
        self.assert_served_for(20)
        self.assertEqual(len(self.pipes()), 1)

    def test_services_connect_at_once_when_sharing_pauses(self):
        self.begin()
        self.start_agent()
        self.cut_connections(3, after=8)
        self.net.abort_connections("device-hq")
        self.net.advance(0.05)
        self.assert_served()

    def test_connection_that_fails_now_and_then_stays_shared(self):
        self.begin()
        self.start_agent()
        for _ in range(3):
            self.cut_connections(2, after=8)
            self.cut_connections(1, after=30)
        self.assertEqual(len(self.pipes()), 1)

    def test_agent_uses_separate_tunnels_while_a_filter_resets_only_the_shared_connection(self):
        self.begin()
        firewall = Firewall(self.net.host("a").ports[UPSTREAM])
        self.start_agent()
        self.net.advance(60)
        self.assertEqual(len(self.pipes()), 5)
        [warning] = [each for each in self.log.messages("client") if "a shared one fails" in each]
        self.assertIn("warn: each service gets its own connection", warning)
        firewall.forbidden = b"nothing"
        self.assert_served_for(20)
        self.assertEqual(len(self.pipes()), 1)

    def test_agent_uses_separate_tunnels_at_once_when_a_filter_refuses_the_shared_connection(self):
        for status in (403, 429, 501):
            self.begin()
            Firewall(self.net.host("a").ports[UPSTREAM]).status = status
            self.start_agent(settle=0.05)
            self.assert_served()

    def test_separate_tunnels_that_connect_after_the_shared_connection_move_to_it(self):
        self.begin()
        slow_line = SlowLine(self.net.host("a").ports[UPSTREAM])
        firewall = Firewall(self.net.host("a").ports[UPSTREAM])
        firewall.status = 429
        self.start_agent(settle=0.05)
        firewall.forbidden = b"nothing"
        self.net.advance(4)
        self.assertEqual((len(slow_line.held), self.metric("shared_connections")), (5, 1))
        slow_line.deliver()
        self.net.advance(5)
        self.assertEqual(len(self.pipes()), 1)
        self.assert_served()

    def test_during_an_outage_only_one_service_tries_a_separate_tunnel_after_each_attempt(self):
        self.begin()
        firewall = Firewall(self.net.host("a").ports[UPSTREAM])
        firewall.forbidden = b"/upstream/"
        self.start_agent()
        self.net.advance(300)
        shared = sum(b"/upstream/ " in each for each in firewall.resets)
        self.assertIn(len(firewall.resets) - shared, range(1, shared))

    def test_agent_that_stops_during_a_pause_does_not_connect_afterwards(self):
        self.begin()
        agent = self.start_agent()
        self.cut_connections(4, after=8)
        stopped = agent.stopService()
        self.net.advance(3)
        self.successResultOf(stopped)
        self.net.skip(3600)
        self.assertEqual(self.pipes(), [])

    def test_closing_the_last_service_ends_a_pause(self):
        self.begin()
        self.start_agent(listeners=(), targets=("127.0.0.1",))
        self.expose("s0")
        self.cut_connections(4, after=8)
        self.assertEqual(self.metric("shared_connections"), 0)
        self.close("s0")
        self.expose("s1")
        self.assertEqual(self.metric("shared_connections"), 1)
        self.assert_served(["s1"])

    def test_node_that_is_down_for_long_does_not_end_the_sharing(self):
        self.begin()
        self.start_agent()
        self.net.machines["a"].crash()
        self.net.advance(600)
        self.net.machines["a"].start()
        self.net.advance(20)
        self.assertEqual(len(self.pipes()), 1)
        self.assert_served()


class SecondConnectionTests(SharedTestCase):
    """The agent wants two shared connections, and a filter in front of its only node allows only the first."""

    def setUp(self):
        self.begin()
        self.filter = OneSharedConnection(self.net.host("a").ports[UPSTREAM])

    def test_failed_attempt_does_not_fail_the_tunnels_that_wait_for_it(self):
        self.filter.is_silent = True
        self.start_agent(connections=2, settle=120)
        self.assert_served()
        self.assertEqual([each for each in self.log.messages("client") if "s0: no other node yet" in each], [])

    def test_service_that_recovers_replaces_both_tunnels_without_waiting_for_the_next_attempt(self):
        checked = replace(FIVE[0], addr="4001", health=HealthConfig(interval=1.0))
        self.start_agent(listeners=(checked,), connections=2, settle=300)
        former = {each["id"] for each in self.tunnels()}
        self.net.host("device-hq").listenTCP(4001, self.service)
        self.net.advance(3)
        self.assertEqual([each for each in self.tunnels() if each["id"] in former], [])
        self.assert_served(["s0"])

    def test_tunnels_that_wait_for_an_attempt_connect_when_sharing_pauses(self):
        self.filter.is_silent = True
        self.start_agent(connections=2)
        for _ in range(4):
            self.filter.first.transport.abortConnection()
            self.filter.first = None
            self.net.advance(2)
        self.assertEqual(self.metric("shared_connections"), 0)
        self.assert_served()
        self.assertEqual(self.flushLoggedErrors(), [])
