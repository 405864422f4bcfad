"""Nodes find each other by gossip, and recognise each other by the cluster's secrets."""

from __future__ import annotations

from msgspec.structs import replace
from twisted.internet.protocol import DatagramProtocol, ServerFactory

from pico.errors import ListenError
from pico.node.cluster.membership import ALONE_AFTER, JoinFailed
from tests.log_events import keep_log_events
from tests.unit.node.server.clusters import KEY, ClusterTestCase, GossipCluster
from tests.unit.node.server.network import ADMIN, GOSSIP, PROXY, Client, Service, request_bytes

OTHER_KEY = b"the secret of quite another cluster"


class OtherProgram(Client):
    """Responds to the first bytes and closes the connection."""

    response = b""

    def dataReceived(self, data: bytes) -> None:
        self.transport.write(self.response)
        self.transport.loseConnection()


class JoinTests(ClusterTestCase):
    def test_nodes_that_join_one_node_know_all(self) -> None:
        self.net.start_all("a", "b", "c")
        self.assert_knows("a", b="active", c="active")
        self.assert_knows("b", a="active", c="active")
        self.assert_knows("c", a="active", b="active")

    def test_node_without_others_is_ready_at_once(self) -> None:
        self.assertTrue(self.net.start("a").ready)
        node = self.net.start("b", "b")
        self.net.advance(1)
        self.assertTrue(node.ready)

    def test_node_is_ready_once_it_knows_all_endpoints(self) -> None:
        self.net.start("a")
        service = Service()
        for number in range(20):
            self.net.agent(service, f"e{number}", node="a")
        node = self.net.make("b", "a")
        node.service.startService()
        fetched = node.service.when_ready().addCallback(lambda _: self.fetch("b", "e19"))
        self.net.advance(2)
        self.assertEqual(self.successResultOf(fetched), b"hello")

    def test_node_is_ready_without_a_state_exchange(self) -> None:
        self.net.start("a")
        self.net.agent(Service(), node="a")
        del self.net.nodes["a"].host.ports[GOSSIP]
        events = keep_log_events(self)
        node = self.net.start("b", "a")
        self.net.advance(2)
        self.assertTrue(node.ready)
        self.assertIn("open for TCP", "".join(events.messages("cluster")))

    def test_first_node_starts_alone_if_no_other_runs(self) -> None:
        self.net.host("b")
        self.net.host("c")
        events = keep_log_events(self)
        first = self.net.start("a", "a", "b", "c")
        self.net.advance(ALONE_AFTER - 0.1)
        self.assertFalse(first.ready)
        self.net.advance(0.3)
        self.assertTrue(first.ready)
        self.assertIn(
            "no node runs at a, b, c (cluster.join): this is the first one", "".join(events.messages("cluster"))
        )
        self.net.start("b", "a", "b", "c")
        self.net.advance(2)
        self.assert_knows("a", b="active")

    def test_node_joins_over_tcp_while_udp_is_blocked(self) -> None:
        for late in (False, True):
            self.net = GossipCluster()
            hosts = [self.net.host(name).address for name in "abc"]
            self.net.datagrams.partition(hosts[:2], hosts[2:])
            node = self.net.start("c", "a", abort_if_join_fails=False) if late else None
            self.net.advance(100)
            self.net.start_all("a", "b")
            node = node or self.net.start("c", "a")
            self.net.advance(3)
            self.assertTrue(node.ready)
            self.net.advance(5)
            self.assert_knows("b", a="active", c="active")
            self.assert_knows("c", a="active", b="active")

    def test_node_that_may_run_alone_keeps_looking_for_others(self) -> None:
        events = keep_log_events(self)
        node = self.net.start("b", "a", abort_if_join_fails=False)
        self.net.advance(ALONE_AFTER - 0.1)
        self.assertFalse(node.ready)
        self.net.advance(0.2)
        self.assertTrue(node.ready)
        self.assertIn("running standalone, still trying to join", "".join(events.messages("cluster")))
        self.net.advance(100)
        self.assertNoResult(node.service.when_failed())
        self.net.start("a")
        self.net.advance(2)
        self.assert_knows("b", a="active")

    def test_nodes_find_each_other_again_after_a_partition(self) -> None:
        self.net.start_all("a", "b")
        a, b = (self.net.nodes[name].host for name in "ab")
        self.net.cut(a, b)
        self.net.advance(100)
        self.assert_knows("a")
        self.assert_knows("b")
        self.net.heal(a, b)
        self.net.advance(10)
        self.assert_knows("a", b="active")
        self.assert_knows("b", a="active")


class WaitingTests(ClusterTestCase):
    """A node that must join others is not ready before it has found one."""

    def test_name_that_cannot_be_resolved_may_be_another_node(self) -> None:
        node = self.net.start("a", "a", "nowhere")
        self.net.advance(10)
        self.assertFalse(node.ready)

    def test_clients_are_accepted_after_joining(self) -> None:
        node = self.net.start("b", "a")
        self.net.advance(30)
        self.assertFalse(node.ready)
        self.assertNotIn(PROXY, node.host.ports)
        self.assertEqual(self.net.request(request_bytes("GET", "/ready"), ADMIN, node="b").status, 503)
        self.net.start("a")
        self.net.advance(3)
        self.assertTrue(node.ready)
        self.assertIn(PROXY, node.host.ports)
        self.assert_knows("b", a="active")

    def test_joining_node_accepts_no_tunnels(self) -> None:
        node = self.net.start("b", "a")
        agent = self.net.agent(Service(), node="b")
        self.net.advance(10)
        refused = 'pico_upstreams_refused_total{status="503",reason="starting"}'
        self.assertGreater(self.net.metric(refused, node="b"), 2)
        self.assertEqual(node.service.view.upstream_endpoints(), {})
        self.net.start("a")
        self.net.advance(15)
        self.assertEqual(node.service.view.upstream_endpoints(), {"e": 1})
        self.assertEqual(self.fetch("a"), b"hello")
        agent.stopService()

    def test_joining_node_accepts_no_tunnels_after_undrain(self) -> None:
        node = self.net.start("b", "a")
        node.service.drain_manager.drain()
        node.service.drain_manager.undrain()
        agent = self.net.agent(Service(), node="b")
        self.net.advance(5)
        self.assertEqual(node.service.view.upstream_endpoints(), {})
        self.net.start("a")
        self.net.advance(15)
        self.assertEqual(node.service.view.upstream_endpoints(), {"e": 1})
        agent.stopService()

    def test_drained_node_joins_and_accepts_no_tunnels(self) -> None:
        node = self.net.start("b", "a")
        node.service.drain_manager.drain()
        self.net.start("a")
        self.net.agent(Service(), node="b")
        self.net.advance(20)
        self.assertEqual(node.service.view.upstream_endpoints(), {})
        self.assertEqual(self.net.request(request_bytes("GET", "/ready"), ADMIN, node="b").status, 503)
        self.assert_knows("a", b="leaving")

    def test_node_logs_early_why_it_waits(self) -> None:
        events = keep_log_events(self)
        self.net.start("b", "x.example", join_timeout=60)
        self.net.advance(ALONE_AFTER + 0.2)
        self.assertIn(
            "x.example cannot be resolved (try: getent hosts x.example); trying for 57s more",
            "".join(events.messages("cluster")),
        )

    def test_joining_node_stops_at_once(self) -> None:
        node = self.net.start("b", "a")
        self.net.advance(1)
        stopped = self.net.stop("b")
        self.net.advance(0.1)
        self.successResultOf(stopped)
        self.assertFalse(node.ready)
        self.assertEqual((node.host.ports, node.host.datagram_ports), ({}, {}))


class FailureTests(ClusterTestCase):
    def test_joining_fails_after_the_timeout(self) -> None:
        self.net.host("a")
        node = self.net.start("b", "a", "x.example:9", join_timeout=5)
        failed = node.service.when_failed()
        self.net.advance(4.9)
        self.assertNoResult(failed)
        self.net.advance(0.2)
        error = self.successResultOf(failed)
        self.assertIsInstance(error, JoinFailed)
        self.assertEqual(
            str(error),
            "no other node was found within 5s at a, x.example:9 (cluster.join): x.example cannot be resolved "
            "(try: getent hosts x.example); cannot connect to 10.0.0.1:8003: connection was refused by other side; to "
            "start without other nodes, set cluster.abort_if_join_fails=false",
        )
        self.assertIs(self.successResultOf(node.service.when_failed()), error)
        stopped = self.net.stop("b")
        self.net.advance(2)
        self.successResultOf(stopped)

    def test_unresolvable_seeds_are_reported(self) -> None:
        node = self.net.start("b", "x.example", "x.example:9", "y.example", join_timeout=5)
        failed = node.service.when_failed()
        self.net.advance(5)
        text = str(self.successResultOf(failed))
        self.assertIn("x.example, y.example cannot be resolved (try: getent hosts x.example); ", text)
        self.assertNotIn("UDP", text)

    def test_pod_without_an_address_names_the_setting_of_its_service(self) -> None:
        for seed, needed in (("pico", True), ("pico.default.svc.cluster.local:8003", True), ("pico.example", False)):
            node = self.net.start(f"b-{seed[:9]}", seed, join_timeout=5)
            failed = node.service.when_failed()
            self.net.advance(5)
            self.assertEqual("publishNotReadyAddresses: true" in str(self.successResultOf(failed)), needed, seed)

    def test_only_seed_that_is_no_pico_node_is_named(self) -> None:
        for response, words in ((b"", "Piko nodes do that"), (b"HTTP/1.1 400 Bad Request\r\n\r\n", "gossip ports")):
            self.net = GossipCluster()
            self.patch(OtherProgram, "response", response)
            self.net.host("a").listenTCP(GOSSIP, ServerFactory.forProtocol(OtherProgram))
            node = self.net.start("b", "a", join_timeout=5)
            failed = node.service.when_failed()
            self.net.advance(5)
            self.assertIn(words, str(self.successResultOf(failed)))

    def test_proxy_port_that_cannot_be_bound_late_is_reported(self) -> None:
        self.net.start("a")
        node = self.net.make("b", "a")
        node.host.listenTCP(PROXY, ServerFactory())
        node.service.startService()
        failed = node.service.when_failed()
        self.net.advance(2)
        text = (
            f"cannot listen on :{PROXY} (proxy.bind_addr): address already in use"
            "; stop the program that uses it, or choose another address"
        )
        self.assertEqual(str(self.successResultOf(failed)), text)

    def test_taken_udp_port_is_reported_and_closes_all_ports(self) -> None:
        host = self.net.host("a")
        host.listenUDP(GOSSIP, DatagramProtocol())
        error = self.assertRaises(ListenError, self.net.start, "a")
        text = (
            f"cannot listen on UDP {host.address}:{GOSSIP} (cluster.gossip.bind_addr): address already in use"
            "; stop the program that uses it, or choose another address"
        )
        self.assertEqual(str(error), text)
        self.assertEqual((list(host.ports), list(host.datagram_ports)), ([], [GOSSIP]))

    def test_another_port_is_tried_until_tcp_and_udp_are_free(self) -> None:
        host = self.net.host("a")
        first = host.free_port()
        for number in range(first + 1, first + 10):
            host.listenUDP(number, DatagramProtocol())
        self.net.start("a", gossip_port=0)
        (number,) = set(host.ports) - {PROXY, 8001, 8002}
        self.assertIn(number, host.datagram_ports)
        self.assertGreater(number, first + 9)


class SecretTests(ClusterTestCase):
    def test_node_with_another_secret_cannot_join(self) -> None:
        self.net.start_all("a", "b")
        node = self.net.start("c", "a", keys=[OTHER_KEY], join_timeout=5)
        failed = node.service.when_failed()
        self.net.advance(6)
        self.assert_knows("a", b="active")
        self.assert_knows("c")
        address = f"{self.net.host('a').address}:{GOSSIP}"
        self.assertIn(
            f"handshake with the node at {address} failed: it has another cluster name, or not this node's first "
            "cluster secret key",
            str(self.successResultOf(failed)),
        )

    def test_node_without_a_secret_cannot_join(self) -> None:
        self.net.start("a")
        self.net.start("b", "a", keys=[], abort_if_join_fails=False)
        self.net.advance(10)
        self.assert_knows("a")
        self.assert_knows("b")

    def test_clusters_with_different_names_stay_apart_despite_one_secret(self) -> None:
        for keys in ([KEY], []):
            self.net = GossipCluster()
            for name, cluster, seeds in [("a", "one", ()), ("b", "one", ("a",)), ("c", "two", ()), ("d", "", ())]:
                self.net.start(name, *seeds, name=cluster, keys=keys)
            self.net.advance(2)
            self.net.start("e", "a", "c", "d", name="two", keys=keys)
            self.net.advance(10)
            self.assert_knows("b", a="active")
            self.assert_knows("c", e="active")
            self.assert_knows("d")

    def test_secret_is_rotated_by_rolling_restarts(self) -> None:
        self.net.start_all("a", "b", "c")
        for keys in ([KEY, OTHER_KEY], [OTHER_KEY, KEY], [OTHER_KEY]):
            for name, seed in [("a", "c"), ("b", "c"), ("c", "a")]:
                stopped = self.net.stop(name)
                self.net.advance(0.5)
                self.successResultOf(stopped)
                self.net.start(name, seed, keys=keys)
                self.net.advance(1)
                for other in "abc":
                    self.assertEqual(self.net.known(other), dict.fromkeys("abc", "active"), (keys, name, other))

    def use(self, node: str, *keys: bytes) -> None:
        """Change the secrets of a node while it runs."""
        reloader = self.net.nodes[node].service.reloader
        cluster = replace(reloader.config.cluster, secret_keys=tuple(key.decode() for key in keys))
        self.assertEqual(reloader.apply(replace(reloader.config, cluster=cluster)).needs_restart, [])

    def test_secret_is_rotated_while_the_nodes_run(self) -> None:
        for name, seeds in [("a", ()), ("b", "a"), ("c", "a")]:
            self.net.start(name, *seeds, name="cluster")
        self.net.advance(2)
        for keys in ([KEY, OTHER_KEY], [OTHER_KEY, KEY], [OTHER_KEY]):
            for name in "abc":
                self.use(name, *keys)
                self.net.advance(3)
                for other in "abc":
                    self.assertEqual(self.net.known(other), dict.fromkeys("abc", "active"), (keys, name, other))
        self.net.agent(Service(), node="a")
        self.net.advance(1)
        self.assertEqual(self.net.get(node="b").body, b"hello")
        self.net.start("d", "a", keys=[OTHER_KEY], name="cluster")
        self.net.advance(2)
        self.assertEqual(self.net.known("a"), dict.fromkeys("abcd", "active"))

    def test_changed_name_has_no_effect_before_a_restart(self) -> None:
        for name, seeds in [("a", ()), ("b", "a")]:
            self.net.start(name, *seeds, name="cluster")
        self.net.advance(2)
        reloader = self.net.nodes["a"].service.reloader
        renamed = replace(reloader.config, cluster=replace(reloader.config.cluster, name="other"))
        for _ in range(2):
            self.assertEqual(reloader.apply(renamed).needs_restart, ["cluster.name"])
        self.net.advance(10)
        self.assertEqual(self.net.known("a"), {"a": "active", "b": "active"})

    def test_node_that_keeps_a_removed_secret_is_locked_out(self) -> None:
        self.net.start_all("a", "b")
        self.net.advance(2)
        self.use("a", OTHER_KEY)
        self.net.advance(10)
        self.assertEqual(self.net.known("a"), {"a": "active", "b": "unreachable"})
