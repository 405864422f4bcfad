"""A node with ports for clients of TCP endpoints."""

from __future__ import annotations

from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.events import AgentConnected
from pico.agent.service import AgentService
from pico.config.access import AccessRule
from pico.config.auth import TunnelAuth
from pico.config.listener import ListenerConfig
from pico.config.proxy import ClientPort, Proxy
from pico.config.server import ServerConfig, Upstream
from pico.config.tenants import Tenant
from pico.errors import ConfigError, ListenError
from pico.node.upstream.protection import HOLD
from tests.log_events import keep_log_events
from tests.unit.node.server.clusters import GossipCluster
from tests.unit.node.server.network import Client, HalfClosingClient, NodeTestCase, Service
from tests.unit.node.tokens.signed_tokens import SECRET, sign

DB = 5432


def make_config(*ports: ClientPort, drain_delay: float = 0.0, grace_period: float = 60.0) -> ServerConfig:
    return ServerConfig(proxy=Proxy(tcp_ports=ports), drain_delay=drain_delay, grace_period=grace_period)


class PortTestCase(NodeTestCase):
    def start(self, *ports: ClientPort, drain_delay: float = 0.0, grace_period: float = 60.0) -> None:
        """Start a node and an agent for "db", whose service responds when the test does."""
        self.log = keep_log_events(self)
        self.node = self.net.start_node(make_config(*ports, drain_delay=drain_delay, grace_period=grace_period))
        self.service = Service(b"", HalfClosingClient)
        self.agent = self.net.agent(
            self.service, listener=ListenerConfig(endpoint_id="db", addr="4000", protocol="tcp")
        )

    def connect(self, port: int = DB) -> Client:
        return self.net.client(port, kind=HalfClosingClient)

    def assert_works(self, client: Client, connection: int = -1) -> None:
        """Check that bytes pass in both directions."""
        service = self.service.connections[connection]
        self.net.send(client, b"question")
        self.assertEqual(service.take(), b"question")
        self.net.send(service, b"answer")
        self.assertEqual(client.take(), b"answer")


class TCPPortTests(PortTestCase):
    def test_port_leads_to_its_endpoint(self) -> None:
        self.start(ClientPort(port="5432", endpoint_id="db"))
        client = self.connect()
        self.assert_works(client)
        client.transport.loseWriteConnection()
        self.net.pump()
        self.assertEqual(self.service.connections[0].read_ends, 1)
        self.net.send(self.service.connections[0], b"the end")
        self.assertEqual(client.take(), b"the end")
        self.service.connections[0].transport.loseConnection()
        self.net.pump()
        self.assertEqual(client.read_ends, 1)
        record = next(record for record in self.log.records() if record.node)
        self.assertEqual((record.path, record.endpoint, record.method), ("port 5432", "db", "TCP"))

    def test_only_permitted_clients_may_connect(self) -> None:
        # The hosts of the test have addresses in 10.0.0.0/8.
        for allow, permitted in [
            (("private",), True),
            (("all",), True),
            (("192.0.2.0/24", "10.0.0.0/8"), True),
            (("192.0.2.0/24",), False),
            ((), False),
        ]:
            self.setUp()
            self.start(ClientPort(port="5432", endpoint_id="db", allow=allow))
            client = self.connect()
            self.assertEqual(client.lost is None, permitted, allow)
            if not permitted:
                (message,) = [each for each in self.log.messages("audit") if "refused" in each]
                self.assertRegex(
                    message, r"info: port 5432: 10.0.0.\d refused: not allowed: to allow this client, add its"
                )

    def test_connections_to_a_port_are_limited(self) -> None:
        self.start(ClientPort(port="5432", endpoint_id="db", max_connections=2), ClientPort(port="1", endpoint_id="db"))
        first, second, third = self.connect(), self.connect(), self.connect()
        self.assertEqual([each.lost is None for each in (first, second, third)], [True, True, False])
        self.assertIsNone(self.connect(1).lost)
        first.transport.abortConnection()
        self.net.pump()
        self.assertIsNone(self.connect().lost)

    def test_connections_to_all_ports_together_are_limited(self) -> None:
        self.start(ClientPort(port="5432", endpoint_id="db"), ClientPort(port="5433", endpoint_id="db"))
        config = self.node.reloader.config
        http = replace(config.proxy.http, max_connections=2)
        self.node.reloader.apply(replace(config, proxy=replace(config.proxy, http=http)))
        clients = [self.connect(port) for port in (5432, 5433, 5432)]
        self.assertEqual([client.lost is None for client in clients], [True, True, False])

    def test_idle_connection_is_closed_if_the_port_has_a_timeout(self) -> None:
        self.start(ClientPort(port="5432", endpoint_id="db", idle_timeout=60))
        client = self.connect()
        self.net.advance(59)
        self.assertIsNone(client.lost)
        self.net.advance(20)
        self.assertIsNotNone(client.lost)

    def test_client_waits_while_its_agent_reconnects(self) -> None:
        self.start(ClientPort(port="5432", endpoint_id="db"))
        self.net.abort_connections("agent-1")
        client = self.connect()
        self.net.advance(1)
        self.assert_works(client)

    def test_tenants_may_have_endpoints_of_the_same_name(self) -> None:
        self.start(ClientPort(port="5432", endpoint_id="db", tenant_id="t"), ClientPort(port="5433", endpoint_id="db"))
        self.assertIsNotNone(self.connect(5432).lost)
        self.assert_works(self.connect(5433))

    def test_occupied_port_prevents_the_start(self) -> None:
        self.net.host("node").listenTCP(DB, Service())
        with self.assertRaisesRegex(ListenError, r"cannot listen on :5432 \(proxy.tcp_ports\): address already in use"):
            self.net.start_node(make_config(ClientPort(port="5431-5433")))
        self.net.pump()
        self.assertEqual(self.open_ports, [DB])

    def test_ports_change_while_the_node_runs(self) -> None:
        self.start(ClientPort(port="5432", endpoint_id="db"), ClientPort(port="5433", endpoint_id="db"))
        old = self.connect(5433)

        def apply(*ports: ClientPort) -> None:
            applied = self.node.reloader.apply(replace(make_config(*ports), protected_mode=False))
            self.assertEqual((applied.changed, applied.needs_restart), (["proxy.tcp_ports"], []))
            self.net.pump()

        apply(ClientPort(port="5432", endpoint_id="db", allow=()), ClientPort(port="5434", endpoint_id="db"))
        self.assertIsNotNone(self.connect(5432).lost)
        self.assertIsNone(self.net.connect(5433))
        self.assert_works(old)
        self.assert_works(self.connect(5434))

        self.net.host("node").listenTCP(5436, Service())
        before = self.open_ports
        with self.assertRaisesRegex(ConfigError, "cannot listen on :5436"):
            apply(ClientPort(port="5435-5436"))
        self.assertEqual(self.open_ports, before)
        self.assert_works(self.connect(5434))

    def test_contradictory_ports_are_refused(self) -> None:
        for ports, reason in [
            ((ClientPort(port="1-3"), ClientPort(port="3")), r"proxy.tcp_ports\[1\]: port 3 is in another item, too"),
            ((ClientPort(port="1-3", endpoint_id="db"),), r"proxy.tcp_ports\[0\]: a range cannot have an endpoint_id"),
            ((ClientPort(port="8000"),), "proxy.tcp_ports: port 8000 is also that of proxy.bind_addr"),
        ]:
            with self.assertRaisesRegex(ConfigError, reason):
                self.net.make_node(make_config(*ports))


class DrainTests(PortTestCase):
    def test_clients_connect_during_the_drain_delay_and_stay_for_the_grace_period(self) -> None:
        self.start(ClientPort(port="5432", endpoint_id="db"), drain_delay=10, grace_period=30)
        old = self.connect()
        stopped = self.stop(self.node)
        self.net.advance(9)
        new = self.connect()
        self.net.advance(2)
        self.assertIsNone(self.net.connect(DB))
        self.assert_works(old, 0)
        self.net.advance(25)
        self.assert_works(new, 1)
        self.assertNoResult(stopped)
        self.net.advance(5)
        self.assertEqual((old.lost is None, new.lost is None), (False, False))
        self.assertIn("warn: grace period over: 2 connections cut", self.log.messages("server"))
        self.assert_stopped(stopped)

    def test_node_stops_as_soon_as_its_clients_are_gone(self) -> None:
        self.start(ClientPort(port="5432", endpoint_id="db"))
        client = self.connect()
        stopped = self.stop(self.node)
        self.net.advance(5)
        self.assertNoResult(stopped)
        client.transport.loseConnection()
        self.service.connections[0].transport.loseConnection()
        self.net.advance(1)
        self.assert_stopped(stopped)


class RangeTests(SynchronousTestCase):
    """Nodes a and b, whose agents get ports of a range."""

    RANGE = range(20_000, 20_004)

    def setUp(self) -> None:
        self.log = keep_log_events(self)
        self.net = GossipCluster(gossip_interval=0.5)
        self.proxy = Proxy(tcp_ports=(ClientPort(port="20000-20003"),))
        self.net.start("a", proxy=self.proxy)
        self.net.start("b", "a", proxy=self.proxy)
        self.net.advance(2)

    def serve(self, endpoint: str, node: str, token: str = "", *rules: AccessRule) -> tuple[AgentService, int]:
        """Start an agent, whose service sends the endpoint's name.

        :return: the agent, and the port that it has got; 0 if there is none.
        """

        class Speaker(Client):
            def connectionMade(self) -> None:
                self.transport.write(endpoint.encode())

        before = len(self.net.events)
        listener = ListenerConfig(endpoint_id=endpoint, addr="4000", protocol="tcp", access=rules)
        agent = self.net.agent(Service(b"", Speaker), listener=listener, node=node, token=token)
        self.net.advance(2)
        (connected,) = [event for event in self.net.events[before:] if isinstance(event, AgentConnected)]
        return agent, connected.proxy.port if connected.proxy.protocol == "tcp" else 0

    def reached(self, port: int) -> list[str]:
        """The endpoint that clients of each node reach at a port."""
        return [self.net.client(port, node=node).received.decode() for node in "ab"]

    def notices(self) -> list[str]:
        """What nodes have told agents about their ports."""
        told = [text.partition("the node says: ")[2] for text in self.log.messages("client")]
        return [text for text in told if "port" in text]

    def test_clients_reach_an_endpoint_at_the_same_port_of_all_nodes(self) -> None:
        ports = {endpoint: self.serve(endpoint, node)[1] for endpoint, node in ("ea", "fb", "gb")}
        self.assertEqual(len(set(ports.values())), 3)
        for endpoint, port in ports.items():
            self.assertIn(port, self.RANGE)
            self.assertEqual(self.reached(port), [endpoint] * 2)

    def test_endpoint_keeps_its_port_when_its_agent_reconnects_or_its_node_restarts(self) -> None:
        for endpoint in "efg":
            self.serve(endpoint, "a")
        agent, port = self.serve("h", "a")
        agent.stopService()
        self.net.advance(5)
        self.assertEqual(self.serve("h", "b")[1], port)
        self.net.agents[-1].stopService()
        self.net.advance(5)
        self.net.kill("a")
        self.net.start("a", "b", proxy=self.proxy)
        self.net.advance(5)
        self.assertEqual(self.serve("h", "b")[1], port)
        self.assertEqual(self.reached(port), ["h"] * 2)

    def test_endpoint_keeps_its_port_while_its_agents_with_access_rules_are_away(self) -> None:
        for node in "ab":
            with self.subTest(node=node):
                agent, port = self.serve(node, "a", "", AccessRule(allow=("everyone",)))
                self.assertEqual(self.serve(node, node)[1], port)
                agent.stopService()
                self.net.advance(HOLD - 60)
                self.assertEqual(self.reached(port), [""] * 2)
                self.assertEqual(self.serve(node, node, "", AccessRule(allow=("everyone",)))[1], port)
                self.net.advance(120)
                self.assertEqual(self.reached(port), [node] * 2)

    def test_nodes_that_give_away_the_same_port_agree_when_they_hear_of_each_other(self) -> None:
        a, b = (self.net.host(name) for name in "ab")
        self.net.cut(a, b)
        ports = [(endpoint, self.serve(endpoint, node)[1]) for endpoint, node in ("ea", "fa", "ga", "hb", "ib", "jb")]
        self.assertLess(len({port for _, port in ports}), 6)
        self.net.heal(a, b)
        self.net.advance(20)
        reached = [self.reached(port) for port in self.RANGE]
        self.assertEqual(len({here for here, _ in reached}), 4)
        self.assertTrue(all(here == there for here, there in reached), reached)
        # Agents are told that they have another port, or none.
        self.assertIn("its port is gone", self.notices())

    def test_status_shows_where_ports_lead(self) -> None:
        _, port = self.serve("e", "a")
        client = self.net.client(port, node="b")
        shown = {"port": port, "protocol": "tcp", "tenant": "", "endpoint": "e"}
        self.assertEqual(self.net.status("/status/proxy/ports", node="a"), [{**shown, "clients": 0}])
        self.assertEqual(self.net.status("/status/proxy/ports", node="b"), [{**shown, "clients": 1}])
        client.transport.loseConnection()

    def test_agent_without_a_port_learns_why(self) -> None:
        for endpoint in "efgh":
            self.assertNotEqual(self.serve(endpoint, "a")[1], 0)
        self.assertEqual(self.serve("i", "b")[1], 0)
        self.assertEqual(self.notices(), ["this endpoint has no tcp port: all are taken"])

    def test_agent_that_waits_for_a_port_does_not_get_the_clients_of_another_one_that_restarts(self) -> None:
        *_, (agent, port) = [self.serve(endpoint, "a") for endpoint in "efgh"]
        self.serve("i", "b")
        agent.stopService()
        self.net.advance(60)
        self.assertEqual(self.reached(port), [""] * 2)
        agent, again = self.serve("h", "a")
        self.assertEqual(again, port)
        agent.stopService()
        self.net.advance(400)
        self.assertEqual(self.reached(port), ["i"] * 2)

    def test_token_must_have_the_right_to_a_port(self) -> None:
        self.net.start("c", proxy=self.proxy, upstream=Upstream(auth=TunnelAuth(hmac_secret_key=SECRET)))
        grants = [({"endpoints": ["*"]}, False), ({"endpoints": ["*"], "rights": ["serve", "ports"]}, True)]
        for grant, has_port in grants:
            token = sign({"pico": grant}).decode()
            self.assertEqual(self.serve("e", "c", token)[1] > 0, has_port, grant)
        self.assertEqual(self.notices(), ["this endpoint has no tcp port: its token needs the right 'ports'"])

    def test_port_that_is_kept_for_a_tenant_counts_towards_its_limit(self) -> None:
        self.net.start("c", proxy=self.proxy, upstream=Upstream(auth=TunnelAuth(hmac_secret_key=SECRET)))
        reloader = self.net.nodes["c"].service.reloader
        reloader.apply(replace(reloader.config, tenants=(Tenant(id="acme", max_endpoints=1),)))
        grant = {"tenant": "acme", "endpoints": ["*"], "rights": ["serve", "ports"]}
        token = sign({"pico": grant}).decode()
        agent, port = self.serve("e", "c", token)
        agent.stopService()
        self.net.advance(5)
        self.assertEqual(self.serve("f", "c", token)[1], 0)
        self.net.advance(400)
        self.assertEqual(
            self.notices(),
            [
                "this endpoint has no tcp port: former endpoints of the same owner keep theirs for 5 minutes",
                f"clients now reach this endpoint at port {port}",
            ],
        )

    def test_fixed_port_needs_no_right_and_is_told_to_the_agent(self) -> None:
        ports = ClientPort(port="5432", endpoint_id="db"), ClientPort(port="5433", endpoint_id="db")
        proxy = Proxy(tcp_ports=(*ports, ClientPort(port="20000-20003")))
        self.net.start("c", proxy=proxy, upstream=Upstream(auth=TunnelAuth(hmac_secret_key=SECRET)))
        self.assertEqual(self.serve("db", "c", sign({"pico": {"endpoints": ["*"]}}).decode())[1], 5432)

    def test_agent_is_told_when_the_range_changes(self) -> None:
        _, before = self.serve("e", "a")
        reloader = self.net.nodes["a"].service.reloader
        proxy = replace(reloader.config.proxy, tcp_ports=(ClientPort(port="30000"),))
        reloader.apply(replace(reloader.config, proxy=proxy))
        self.net.advance(1)
        self.assertEqual(self.notices(), ["clients now reach this endpoint at port 30000"])
        self.assertEqual(self.net.client(30_000, node="a").received, b"e")
        self.assertIsNone(self.net.connect(before, node="a"))
