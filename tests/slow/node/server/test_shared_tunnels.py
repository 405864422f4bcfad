"""A joined agent carries all of its services over one connection, with complete nodes and agents."""

from __future__ import annotations

from collections import Counter
from itertools import pairwise

from msgspec.structs import replace
from twisted.internet.protocol import DatagramProtocol, Protocol, ServerFactory

from pico.config.listener import ListenerConfig
from tests.unit.node.fleet.memory_fleet import DAY
from tests.unit.node.server.network import DOWNLOAD, UPSTREAM
from tests.unit.node.server.private_case import DNS, LISTENERS, PASSTHROUGH, PROXY, SSH, get
from tests.unit.node.server.shared_case import ACME, FIVE, NAMES, Firewall, SharedTestCase
from tests.unit.node.server.udp_echo import Echo
from tests.unit.wire.client_hellos import openssl_hello


class Flood(ServerFactory):
    """An HTTP service whose responses never end, and are sent as fast as they are read."""

    noisy = False

    def buildProtocol(self, addr):
        return _Flood()


class _Flood(Protocol):
    def dataReceived(self, data):
        self.transport.write(b"HTTP/1.1 200 OK\r\n\r\n")
        self.transport.registerProducer(self, True)
        self.resumeProducing()

    def resumeProducing(self):
        self.is_paused = False
        while not self.is_paused:
            self.transport.write(bytes(65_536))

    def pauseProducing(self):
        self.is_paused = True

    stopProducing = pauseProducing


class OneConnectionTests(SharedTestCase):
    def test_every_protocol_uses_the_one_connection(self):
        self.begin(proxy=PROXY)
        echo = Echo(self.net.host("device-hq"))
        self.start_agent(listeners=LISTENERS)
        self.assert_served(["web"])
        self.net.request(b"first", SSH, node="a").transport.abortConnection()
        self.net.advance(1)
        self.net.request(b"over tcp", SSH, node="a")
        self.net.request(openssl_hello(b"vault.acme.example.com", [b"h2"]), PASSTHROUGH, node="a")
        sender = DatagramProtocol()
        sender.noisy = False
        self.net.host("client").listenUDP(0, sender).write(b"x", (self.net.host("a").address, DNS))
        self.net.advance(0.1)
        self.assertIn(b"over tcp", self.service.received)
        self.assertIn(b"vault.acme.example.com", self.service.received)
        self.assertEqual(len(echo.clients), 1)
        self.assertEqual(self.nodes_of(), ["a"])

    def test_metrics_and_status_count_a_tunnel_for_each_service(self):
        self.begin()
        self.start_agent()
        self.get("s1")
        self.assertEqual(self.metric("connected_upstreams"), 5)
        self.assertEqual(self.metric("shared_connections"), 1)
        tunnels = self.tunnels()
        used = {each["endpoint"]: each["bytes_sent"] > 0 and each["bytes_received"] > 0 for each in tunnels}
        self.assertEqual(used, {name: name == "s1" for name in NAMES})

    def test_limits_count_services_and_a_refused_service_leaves_the_others_alone(self):
        for settings in ({"max_tunnels": 3}, {"tenant": replace(ACME, max_tunnels=3)}):
            self.begin(**settings)
            self.start_agent()
            [connection] = self.pipes()
            self.net.advance(120)
            self.assertEqual(sorted(self.get(name).status for name in NAMES), [200, 200, 200, 502, 502])
            self.assertEqual(self.pipes(), [connection])

    def test_each_service_has_its_own_limit_on_streams(self):
        self.begin(max_streams=2)
        self.start_agent()
        self.service.response = DOWNLOAD
        self.assertEqual([self.get(name).status for name in ("s0", "s0", "s0", "s1", "s1")], [200, 200, 503, 200, 200])

    def test_two_connections_lead_to_two_nodes_and_each_carries_all_services(self):
        self.begin("ab")
        self.start_agent(nodes="ab", connections=2)
        self.assertEqual(self.nodes_of(), ["a", "b"])
        self.assertEqual([self.metric("connected_upstreams", node) for node in "ab"], [5, 5])
        self.net.machines["b"].crash()
        self.assert_served_for(5)
        self.net.machines["b"].start()
        self.net.advance(90)
        self.assertEqual(self.nodes_of(), ["a", "b"])
        self.assertEqual([self.metric("connected_upstreams", node) for node in "ab"], [5, 5])

    def test_two_connections_to_a_single_node_need_no_separate_tunnels(self):
        self.begin()
        firewall = Firewall(self.net.host("a").ports[UPSTREAM])
        firewall.forbidden = b"/upstream/s"
        self.start_agent(connections=2, settle=120)
        self.assert_served()
        self.assertEqual(firewall.resets, [])

    def test_service_that_asks_for_more_connections_than_the_agent_gets_its_own(self):
        self.begin("ab")
        self.start_agent(listeners=(replace(FIVE[0], connections=2), *FIVE[1:]), nodes="ab")
        self.assertEqual(len(self.pipes()), 3)
        self.assert_served()

    def test_hundreds_of_services_register_at_once(self):
        self.begin()
        self.start_agent(
            listeners=tuple(ListenerConfig(endpoint_id=f"s{number}", addr="4000") for number in range(300))
        )
        self.assertEqual(self.metric("connected_upstreams"), 300)
        self.assertEqual(self.nodes_of(), ["a"])

    def test_lost_connection_is_replaced_by_one(self):
        self.begin()
        self.start_agent()
        self.net.advance(40)
        self.pipes()[0].abortConnection()
        self.net.advance(1)
        self.assertEqual(self.nodes_of(), ["a"])
        self.assert_served()

    def test_stopping_agent_finishes_its_requests_and_then_closes_the_connection(self):
        self.begin()
        agent = self.start_agent()
        client, connection = self.begin_download("s0")
        stopped = agent.stopService()
        self.net.advance(2)
        self.assertEqual(self.get("s1").status, 502)
        self.assert_continues(client, connection)
        client.transport.abortConnection()
        self.net.advance(2)
        self.successResultOf(stopped)
        self.assertEqual(self.pipes(), [])
        self.assertEqual(self.metric("shared_connections"), 0)

    def test_new_tokens_keep_the_connection_and_all_its_tunnels(self):
        self.begin()
        self.start_agent()
        for _ in range(60):
            self.net.skip(DAY / 2)
        self.assertEqual(sorted(each["id"] for each in self.tunnels()), [2, 3, 4, 5, 6])
        self.assert_served()

    def test_node_pings_an_idle_agent_first_and_still_gives_it_the_whole_time_to_respond(self):
        self.begin(keepalive_interval=10)
        self.start_agent(keepalive_interval=5)
        [connection] = self.pipes()
        self.net.advance(10)
        writes = []
        write = connection.write
        connection.write = lambda data: (writes.append(self.net.clock.seconds()), write(data))
        self.net.advance(20)
        self.assertEqual({round(later - earlier, 1) for earlier, later in pairwise(writes)} - {0}, {4.8})
        self.net.cut(self.net.host("a"), self.net.host("device-hq"))
        self.net.advance(writes[-1] + 17 - self.net.clock.seconds())
        self.assertEqual(self.metric("connected_upstreams"), 5)
        self.net.advance(2)
        self.assertEqual(self.metric("connected_upstreams"), 0)

    def test_removed_agent_loses_all_services(self):
        self.begin()
        self.start_agent()
        client, _ = self.begin_download("s0")
        self.net.api("DELETE", "/fleet/agents/hq?tenant=acme")
        self.net.advance(3)
        self.assertTrue(client.lost)
        self.assertEqual(self.pipes(), [])
        self.assertEqual({self.get(name).status for name in NAMES}, {502})


class IsolationTests(SharedTestCase):
    def setUp(self):
        self.begin()

    def test_exposing_and_closing_a_service_disturbs_no_other(self):
        self.start_agent(listeners=(), targets=("127.0.0.1",))
        self.expose("s0")
        [before] = self.pipes()
        kept = self.begin_download("s0")
        self.expose("s1")
        closed, _ = self.begin_download("s1")
        self.close("s1")
        self.assertTrue(closed.lost)
        self.assertEqual(self.get("s1").status, 502)
        self.assert_continues(*kept)
        self.assertEqual(self.pipes(), [before])

    def test_agent_without_services_still_gets_instructions(self):
        self.start_agent(listeners=(), targets=("127.0.0.1",))
        for _ in range(2):
            self.expose("s0")
            self.assert_served(["s0"])
            self.close("s0")
            self.assertEqual(self.nodes_of(), ["a"])

    def test_withdrawn_permission_ends_one_service_until_it_is_granted_again(self):
        self.start_agent(terms={"endpoints": NAMES})
        [before] = self.pipes()
        kept = self.begin_download("s0")
        ended, _ = self.begin_download("s4")
        self.net.api("PATCH", "/fleet/agents/hq?tenant=acme", {"endpoints": NAMES[:4]})
        self.net.advance(10)
        self.assertTrue(ended.lost)
        self.assertEqual(self.get("s4").status, 502)
        self.assertEqual(self.pipes(), [before])
        self.net.api("PATCH", "/fleet/agents/hq?tenant=acme", {"endpoints": NAMES})
        self.net.advance(5)
        self.assert_served()
        self.assert_continues(*kept)

    def test_service_that_is_down_fails_alone(self):
        self.start_agent(listeners=(*FIVE, ListenerConfig(endpoint_id="down", addr="4999")))
        self.assertEqual(self.get("down").status, 502)
        self.assert_served()

    def test_burst_of_clients_at_one_service_does_not_queue_the_clients_of_another(self):
        self.restart("a", max_pending=1)
        self.start_agent()
        clients = [(name, self.net.client(node="a")) for name in ["s0"] * 300 + ["s1", "s2"] * 100]
        [connection] = self.pipes()
        connection.pauseProducing()
        for name, client in clients:
            self.net.send(client, get(f"{name}.acme.example.com"))
        connection.resumeProducing()
        self.net.advance(1)
        served = Counter(name for name, client in clients if client.status == 200)
        self.assertEqual(served, {"s0": 257, "s1": 100, "s2": 100})

    def test_clients_that_do_not_read_cannot_get_the_streams_of_another_service_reset(self):
        self.restart("a", max_buffered=2**20)
        self.net.host("device-hq").listenTCP(4001, Flood())
        floods = [ListenerConfig(endpoint_id=name, addr="4001") for name in ("crowded", "quiet")]
        self.start_agent(listeners=(*FIVE, *floods))

        def stall(endpoint):
            client = self.net.client(node="a")
            client.transport.pauseProducing()
            self.net.send(client, get(f"{endpoint}.acme.example.com"))
            self.net.advance(0.1)

        stall("quiet")
        for _ in range(12):
            stall("crowded")
        self.assert_served()
        tunnels = self.tunnels()
        streams = {each["endpoint"]: each["streams"] for each in tunnels}
        self.assertEqual(streams["quiet"], 1)
        self.assertLess(streams["crowded"], 12)


class MovingTests(SharedTestCase):
    def test_connection_moves_as_a_whole_when_its_node_drains(self):
        self.begin("ab")
        self.start_agent(nodes="ab")
        [first] = self.nodes_of()
        [other] = set("ab") - {first}
        client, connection = self.begin_download("s0")
        self.assertEqual(self.net.api("POST", "/drain", node=first).status, 200)
        self.assert_served_for(4, other)
        self.assertEqual(self.metric("connected_upstreams", other), 5)
        self.assert_continues(client, connection)
        client.transport.abortConnection()
        self.net.advance(2)
        self.assertEqual(self.nodes_of(), [other])

    def test_rebalancing_moves_whole_connections(self):
        self.begin("ab")
        rebalance = replace(self.net.machines["a"].config.upstream.rebalance, threshold=0.1, min_conns=1, shed_rate=0.2)
        self.restart("a", rebalance=rebalance)
        self.net.machines["b"].crash()
        names = [f"agent{number}" for number in range(8)]
        for name in names:
            self.start_agent(name, nodes="ab")
        self.net.machines["b"].start()
        self.assert_served_for(15)
        self.net.advance(60)
        self.assertEqual([self.metric("connected_upstreams", node) for node in "ab"], [20, 20])
        self.assertEqual([len(self.pipes(name)) for name in names], [1] * 8)
