"""How an agent connects to nodes, loses them, and stops."""

from __future__ import annotations

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico import __version__
from pico.agent.assembly import make_agent, warn_if_down
from pico.agent.events import AgentConnected, AgentRefused
from pico.agent.options import Runtime
from pico.config.agent import AgentConfig, AgentServer
from pico.config.connect import Connect
from pico.config.listener import ListenerConfig, ServiceTLS
from pico.dialing.core import OVERLAP
from pico.errors import ConfigError
from pico.net.http.headers import header_value
from pico.testing import MemoryNetwork
from pico.tunnel.errors import StreamRefused
from pico.tunnel.handshake import ProxyAddress
from pico.wire.backoff import GO_AWAY_SPREAD
from tests.log_events import keep_log_events
from tests.unit.agent.agent_network import LISTENER, OK, URL, AgentNetwork, Service, request
from tests.unit.dialing.memory_node import PICO, Node, refusal
from tests.unit.node.server.network import Network, request_bytes
from tests.unit.node.server.network import Service as AnsweringService

GET = request(b"GET /")

#: How a node refuses a tunnel.
DRAINING = refusal(b"503 Service Unavailable", b"node is draining", b"Retry-After: 1")
UNAUTHORIZED = refusal(b"401 Unauthorized", b"invalid token")
FORBIDDEN = refusal(b"403 Forbidden", b"not yours")


class ConnectingTests(SynchronousTestCase):
    def test_agent_connects_when_it_is_started(self) -> None:
        net = AgentNetwork()
        node = net.start_node()
        net.advance(10)
        self.assertEqual((net.agent.running, node.requests, net.events), (False, [], []))
        net.start_agent()
        self.assertEqual((net.agent.running, len(node.tunnels)), (True, 1))
        net.stop_all()

    def test_agent_identifies_itself_and_reports_its_node(self) -> None:
        net = AgentNetwork(connect=Connect(url=(URL,), token="token-1", tenant_id="tenant-1"))
        node = net.start([b"x-pico-node: node-1", b"x-pico-proxy-port: 8080"])
        (head,) = node.requests
        self.assertEqual((head.method, head.target), (b"GET", b"/piko/v1/upstream/e"))
        for name, value in (
            (b"host", b"node:8001"),
            (b"authorization", b"Bearer token-1"),
            (b"x-piko-tenant-id", b"tenant-1"),
            (b"x-pico-version", __version__.encode()),
            (b"x-pico-capabilities", b"callers, go-away, service-state"),
        ):
            self.assertEqual(header_value(head.headers, name), value, name)
        self.assertEqual(net.events, [AgentConnected("e", URL, "node-1", ProxyAddress(8080))])
        net.stop_all()

    def test_piko_server_has_no_node_id(self) -> None:
        net = AgentNetwork()
        net.start([])
        self.assertEqual(net.events, [AgentConnected("e", URL, "")])

    def test_every_endpoint_has_its_own_tunnel_and_service(self) -> None:
        names = ["one", "two", "three"]
        listeners = [ListenerConfig(endpoint_id=name, addr=f"service:{4000 + n}") for n, name in enumerate(names)]
        net = AgentNetwork(*listeners)
        for n, name in enumerate(names):
            net.service(4000 + n, b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nX: " + name.encode() + b"\r\n\r\n")
        node = net.start()
        targets = [b"/piko/v1/upstream/one", b"/piko/v1/upstream/two", b"/piko/v1/upstream/three"]
        self.assertEqual([head.target for head in node.requests], targets)
        for n, name in enumerate(names):
            self.assertIn(b"X: " + name.encode(), net.fetch(GET, tunnel=n))
        self.assertEqual([event.endpoint for event in net.served], names)
        net.stop_all()

    def test_rejected_endpoint_does_not_affect_others(self) -> None:
        net = AgentNetwork(*(ListenerConfig(endpoint_id=name, addr="service:4000") for name in ("one", "two")))
        net.service(answer=OK)
        net.start(FORBIDDEN)
        self.assertEqual(net.events, [AgentRefused("one", "403: not yours"), AgentConnected("two", URL, "")])
        self.assertEqual(net.fetch(GET), OK)

    def test_agent_retries_with_backoff_until_the_node_is_up(self) -> None:
        net = AgentNetwork()
        net.start_agent()
        net.advance(120)
        (reason,) = {event.reason for event in net.lost}
        self.assertIn(f"cannot connect to {URL}: connection was refused by other side; start a node there", reason)
        waits = [event.retry_in for event in net.lost]
        self.assertLessEqual(waits[0], 0.2)
        self.assertTrue(all(0.1 <= wait <= 15 for wait in waits), waits)
        self.assertGreater(max(waits), 5)
        net.start_node()
        net.advance(15)
        self.assertEqual(len(net.connected), 1)
        net.stop_all()

    def test_connecting_times_out(self) -> None:
        net = AgentNetwork(connect=Connect(url=(URL,), timeout=5))
        net.start(None)
        net.advance(4.9)
        self.assertEqual(net.events, [])
        net.advance(0.1)
        self.assertEqual([event.reason for event in net.lost], [f"{URL}: it did not respond in time"])
        net.advance(0.2)
        self.assertEqual(len(net.connected), 1)

    def test_permanent_rejection_is_reported_once_and_retried_slowly(self) -> None:
        net = AgentNetwork(connect=Connect(url=(URL,), token="token-1"))
        node = net.start(*[UNAUTHORIZED] * 6)
        net.advance(59)
        self.assertEqual(len(node.requests), 1)
        net.advance(4 * 60)
        self.assertIn(len(node.requests), (3, 4))
        self.assertEqual(net.events, [AgentRefused("e", "401: invalid token")])

    def test_rejection_after_a_success_is_reported_again(self) -> None:
        net = AgentNetwork()
        node = net.start(UNAUTHORIZED, UNAUTHORIZED, [], UNAUTHORIZED)
        net.advance(160)
        node.tunnels[0].session.close()
        net.advance(1)
        refused = AgentRefused("e", "401: invalid token")
        self.assertEqual(net.events, [refused, *net.connected, *net.lost, refused])
        self.assertEqual((len(net.connected), len(net.lost)), (1, 1))

    def test_retry_after_is_respected(self) -> None:
        net = AgentNetwork()
        node = net.start(refusal(b"503 Service Unavailable", b"too many tunnels", b"Retry-After: 20"))
        (lost,) = net.lost
        self.assertEqual(lost.reason, "503: too many tunnels")
        self.assertTrue(20 <= lost.retry_in <= 25, lost)
        net.advance(19.9)
        self.assertEqual(len(node.requests), 1)
        net.advance(6)
        self.assertEqual(len(net.connected), 1)


class LostTunnelTests(SynchronousTestCase):
    def test_closed_tunnel_is_replaced_soon(self) -> None:
        net = AgentNetwork()
        net.service(answer=OK)
        node = net.start()
        net.advance(10)
        node.tunnels[0].session.close()
        net.pump()
        (lost,) = net.lost
        self.assertTrue(0.1 <= lost.retry_in <= 0.2, lost)
        net.advance(0.2)
        self.assertEqual(len(net.connected), 2)
        self.assertEqual(net.fetch(GET), OK)
        net.stop_all()

    def test_requests_in_flight_end_with_their_tunnel(self) -> None:
        net = AgentNetwork()
        service = net.service()
        node = net.start()
        client = net.request(GET)
        node.tunnels[0].session.abort()
        net.advance(1)
        self.assertIsNotNone(client.lost)
        self.assertEqual(service.open, [])
        self.assertEqual([(event.status, event.failure) for event in net.served], [(499, "client gone")])

    def test_agent_backs_off_from_a_node_that_drops_every_tunnel(self) -> None:
        net = AgentNetwork()
        node = net.start()
        for _ in range(600):
            for tunnel in node.live:
                tunnel.session.abort()
            net.advance(0.1)
        self.assertLess(len(node.tunnels), 15)

    def test_unresponsive_node_is_detected_by_keepalive(self) -> None:
        net = AgentNetwork(connect=Connect(url=(URL,), keepalive_interval=20, keepalive_timeout=5))
        net.service(answer=OK)
        net.start()
        net.advance(200)
        self.assertEqual(len(net.events), 1)
        net.cut(net.agent_host, net.node_host)
        net.advance(20 + 5 + 0.1)
        (lost,) = net.lost
        self.assertIn("did not respond", lost.reason)
        net.heal(net.agent_host, net.node_host)
        net.advance(31)
        self.assertEqual(len(net.connected), 2)
        self.assertEqual(net.fetch(GET), OK)

    def test_keepalive_can_be_disabled(self) -> None:
        net = AgentNetwork(connect=Connect(url=(URL,), keepalive_interval=0))
        net.start()
        net.cut(net.agent_host, net.node_host)
        net.advance(1000)
        self.assertEqual(net.lost, [])

    def test_agents_reconnect_at_different_times(self) -> None:
        waits = set()
        for seed in range(20):
            net = AgentNetwork(seed=seed)
            node = net.start()
            node.tunnels[0].session.go_away()
            node.tunnels[0].session.close()
            net.pump()
            waits.add(round(net.lost[0].retry_in, 6))
        self.assertEqual(len(waits), 20)
        self.assertGreater(max(waits) - min(waits), 0.05)


class GoAwayTests(SynchronousTestCase):
    def test_new_tunnel_is_established_before_the_old_one_drains(self) -> None:
        net = AgentNetwork()
        service = net.service()
        node = net.start([*PICO], [b"x-pico-node: node-1"])
        client = net.request(GET)
        node.tunnels[0].session.go_away()
        net.advance(GO_AWAY_SPREAD)
        self.assertEqual([event.node for event in net.connected], ["", "node-1"])
        net.advance(OVERLAP)
        self.assertTrue(node.tunnels[0].went_away)
        other = net.request(GET)
        for connection in service.peers:
            net.send(connection, OK)
        self.assertEqual((client.received, other.received), (OK, OK))
        net.close(client)
        net.close(other)
        net.advance(2)
        self.assertEqual((node.live, net.lost), ([node.tunnels[1]], []))
        net.stop_all()

    def test_draining_node_serves_until_there_is_another(self) -> None:
        net = AgentNetwork()
        net.service(answer=OK)
        node = net.start([*PICO], *[DRAINING] * 100)
        node.tunnels[0].session.go_away()
        for _ in range(10):
            net.advance(3)
            self.assertEqual(net.fetch(GET), OK)
        self.assertGreater(len(node.requests), 5)
        self.assertEqual((len(net.connected), net.lost), (1, []))

    def test_agent_follows_a_node_that_restarts_repeatedly(self) -> None:
        net = AgentNetwork()
        node = net.start()
        for restart in range(1, 9):
            net.advance(0.5)
            node.answers = [DRAINING] * 5
            node.tunnels[-1].session.go_away()
            net.advance(1.7)
            self.assertLess(len(node.answers), 5)
            node.answers = []
            node.tunnels[-1].session.close()
            net.pump()
            self.assertEqual(len(net.lost), restart)
            self.assertLessEqual(net.lost[-1].retry_in, 0.2)
            net.advance(0.2)
            self.assertEqual(len(net.connected), restart + 1)


class StoppingTests(SynchronousTestCase):
    """The agent has a request in flight, whose service has not responded yet."""

    def setUp(self) -> None:
        self.net = AgentNetwork(grace_period=20)
        self.service = self.net.service()
        self.node = self.net.start()
        self.client = self.net.request(GET)

    def respond(self) -> None:
        """Complete the request."""
        self.net.send(self.service.peers[0], OK)
        self.assertEqual(self.client.received, OK)
        self.net.close(self.client)

    def assert_nothing_left(self) -> None:
        self.assertEqual((self.node.live, self.service.open), ([], []))
        self.assertEqual(self.net.clock.getDelayedCalls(), [])

    def test_requests_in_flight_finish_and_new_ones_are_refused(self) -> None:
        self.assertEqual(self.net.agent.requests, 1)
        stopped = self.net.agent.stopService()
        self.assertFalse(self.net.agent.running)
        self.assertEqual(self.net.request(GET).lost, StreamRefused)
        self.assertTrue(self.node.tunnels[0].went_away)
        self.net.advance(15)
        self.assertNoResult(stopped)
        self.respond()
        self.net.advance(0.2)
        self.successResultOf(stopped)
        self.assert_nothing_left()
        self.assertEqual((len(self.service.peers), self.net.lost), (1, []))

    def test_requests_are_cut_off_after_the_grace_period(self) -> None:
        stopped = self.net.agent.stopService()
        self.net.advance(19.8)
        self.assertNoResult(stopped)
        self.assertIsNone(self.client.lost)
        self.net.advance(0.3)
        self.successResultOf(stopped)
        self.assertIsNotNone(self.client.lost)
        self.assertEqual([(event.status, event.failure) for event in self.net.served], [(499, "client gone")])
        self.assert_nothing_left()

    def test_idle_agent_stops_quickly(self) -> None:
        self.respond()
        stopped = self.net.agent.stopService()
        self.net.advance(1.2)
        self.successResultOf(stopped)
        self.assert_nothing_left()

    def test_stopping_again_does_not_interrupt_requests(self) -> None:
        first = self.net.agent.stopService()
        self.net.advance(5)
        second = self.net.agent.stopService()
        self.net.advance(5)
        self.respond()
        self.net.advance(0.2)
        self.successResultOf(first)
        self.successResultOf(second)
        self.assert_nothing_left()
        self.successResultOf(self.net.agent.stopService())

    def test_stopping_again_does_not_extend_the_grace_period(self) -> None:
        first = self.net.agent.stopService()
        self.net.advance(15)
        second = self.net.agent.stopService()
        self.net.advance(5.2)
        self.successResultOf(first)
        self.successResultOf(second)
        self.assert_nothing_left()

    def test_agent_can_be_stopped_while_it_replaces_a_tunnel(self) -> None:
        self.node.answers = [None]
        self.node.tunnels[0].session.go_away()
        self.net.advance(GO_AWAY_SPREAD)
        self.assertEqual(len(self.node.requests), 2)
        stopped = self.net.agent.stopService()
        self.respond()
        self.net.advance(2)
        self.successResultOf(stopped)
        self.assert_nothing_left()


class StoppingWithoutRequestsTests(SynchronousTestCase):
    def test_all_tunnels_drain_at_the_same_time(self) -> None:
        net = AgentNetwork(*(ListenerConfig(endpoint_id=name, addr="service:4000") for name in "ab"))
        service = net.service()
        node = net.start()
        clients = [net.request(GET, tunnel=n) for n in range(2)]
        stopped = net.agent.stopService()
        net.pump()
        self.assertEqual([tunnel.went_away for tunnel in node.tunnels], [True, True])
        for client, connection in zip(clients, service.peers, strict=True):
            self.assertNoResult(stopped)
            net.send(connection, OK)
            net.close(client)
            net.advance(2)
        self.successResultOf(stopped)

    def test_agent_without_a_tunnel_stops_at_once(self) -> None:
        for answer in (None, DRAINING, UNAUTHORIZED):
            net = AgentNetwork()
            node = net.start(answer)
            self.successResultOf(net.agent.stopService())
            net.pump()
            self.assertEqual(net.clock.getDelayedCalls(), [])
            net.advance(200)
            self.assertEqual((node.tunnels, len(node.requests)), ([], 1))

    def test_agent_without_a_node_stops_at_once(self) -> None:
        net = AgentNetwork()
        net.start_agent()
        self.successResultOf(net.agent.stopService())
        self.assertEqual(net.clock.getDelayedCalls(), [])

    def test_agent_that_was_never_started_can_be_stopped_but_not_started(self) -> None:
        agent = AgentNetwork().agent
        self.successResultOf(agent.stopService())
        with self.assertRaisesRegex(RuntimeError, "make a new one"):
            agent.startService()


class SeveralTunnelsTests(SynchronousTestCase):
    def test_listener_setting_overrides_the_number_of_tunnels(self) -> None:
        few = ListenerConfig(endpoint_id="few", addr="service:4000")
        many = ListenerConfig(endpoint_id="many", addr="service:4000", connections=3)
        net = AgentNetwork(few, many, connections=2)
        targets = [head.target for head in net.start().requests]
        self.assertCountEqual(targets, [b"/piko/v1/upstream/few"] * 2 + [b"/piko/v1/upstream/many"] * 3)
        net.stop_all()

    def test_every_tunnel_is_reported(self) -> None:
        net = AgentNetwork(connections=2)
        node = net.start(*([b"x-pico-node: " + name] for name in (b"n1", b"n2", b"n1")))
        first = AgentConnected("e", URL, "n1", tunnels=1, wanted=2)
        second = AgentConnected("e", URL, "n2", tunnels=2, wanted=2)
        self.assertEqual(net.events, [first, second])
        node.tunnels[0].session.abort()
        net.pump()
        (lost,) = net.lost
        self.assertEqual(lost.tunnels, 1)
        net.advance(1)
        self.assertEqual(net.connected[-1].tunnels, 2)
        net.stop_all()

    def test_all_tunnels_serve_and_drain(self) -> None:
        net = AgentNetwork(connections=2)
        net.service(answer=OK)
        node = net.start()
        self.assertEqual([net.fetch(GET, tunnel=n) for n in range(2)], [OK, OK])
        stopped = net.agent.stopService()
        net.pump()
        self.assertEqual([tunnel.went_away for tunnel in node.tunnels], [True, True])
        net.advance(2)
        self.successResultOf(stopped)

    def test_tunnels_lead_to_different_urls(self) -> None:
        urls = ("http://one:8001", "http://two:8001", "http://unused:8001")
        net = AgentNetwork(connect=Connect(url=urls), connections=2)
        one = Node(net.host("one"), net.clock, usual=[b"x-pico-node: one"])
        two = Node(net.host("two"), net.clock, usual=[b"x-pico-node: two"])
        net.start_agent()
        net.advance(5)
        self.assertEqual((len(one.live), len(two.live)), (1, 1))
        self.assertEqual({event.url for event in net.connected}, {"http://one:8001", "http://two:8001"})
        one.live[0].session.abort()
        net.advance(10)
        self.assertEqual((len(one.live), len(two.live)), (1, 1))

    def test_agents_start_with_different_urls(self) -> None:
        first = set()
        for seed in range(8):
            net = AgentNetwork(connect=Connect(url=("http://one:8001", "http://two:8001")), seed=seed)
            for name in ("one", "two"):
                Node(net.host(name), net.clock)
            net.start_agent()
            first.add(net.connected[0].url)
        self.assertEqual(len(first), 2)


class ConfigurationTests(SynchronousTestCase):
    def make(self, config: AgentConfig) -> None:
        host = MemoryNetwork().host("agent")
        make_agent(config, Runtime(host, host))

    def test_errors_name_the_setting(self) -> None:
        node = Connect(url=(URL,))
        missing = ServiceTLS(root_cas="/no/file")
        for config, words in (
            (AgentConfig(), ["no listeners", "name an endpoint"]),
            (AgentConfig(listeners=(ListenerConfig(endpoint_id="e", addr="ftp://x"),)), ["e: ", "'ftp://x'", "http"]),
            (AgentConfig(listeners=(ListenerConfig(endpoint_id="e", addr="nowhere"),)), ["e: ", "'nowhere'", "port"]),
            (
                AgentConfig(listeners=(ListenerConfig(endpoint_id="e", addr="http://a b", rewrite_host=True),)),
                ["e: ", "'a b'", "hostname"],
            ),
            (
                AgentConfig(listeners=(ListenerConfig(endpoint_id="e", addr="https://a", tls=missing),)),
                ["e: tls.root_cas: ", "/no/file", "No such file"],
            ),
            (AgentConfig(listeners=(LISTENER,), connect=Connect(url=("ftp://node",))), ["'ftp://node'", "https://"]),
            (
                AgentConfig(listeners=(LISTENER,), connect=Connect(url=())),
                ["connect.url is empty: set it to the URL of a node"],
            ),
            (
                AgentConfig(listeners=(LISTENER,), connect=node, server=AgentServer(enabled=True, bind_addr="nowhere")),
                ["server.bind_addr: ", "'nowhere'", "port"],
            ),
            (AgentConfig(listeners=(LISTENER,), connect=Connect(url=(URL,), tenant_id="a\r\nb")), ["tenant_id"]),
        ):
            error = str(self.assertRaises(ConfigError, self.make, config))
            self.assertNotIn("\n", error)
            for word in words:
                self.assertIn(word, error)

    def test_errors_do_not_show_the_token(self) -> None:
        config = AgentConfig(listeners=(LISTENER,), connect=Connect(url=(URL,), token="s3cret\n"))
        error = str(self.assertRaises(ConfigError, self.make, config))
        self.assertIn("token", error)
        self.assertNotIn("s3cret", error)

    def test_agent_warns_if_its_token_is_not_encrypted(self) -> None:
        for url, token, warnings in [
            ("http://node.example:8001", "t", 1),
            ("http://node.example:8001", "", 0),
            ("http://localhost:8001", "t", 0),
            ("https://node.example:8001", "t", 0),
        ]:
            events = keep_log_events(self)
            self.make(AgentConfig(listeners=(LISTENER,), connect=Connect(url=(url,), token=token)))
            warning = f"warn: the token is not encrypted on its way to {url}; use https://"
            self.assertEqual(events.messages("client"), [warning] * warnings)

    def test_agent_warns_about_http_services_that_are_down(self) -> None:
        network = MemoryNetwork(Clock())
        service = Service(network.host("service"), 4000)
        up = ListenerConfig(endpoint_id="up", addr="service:4000")
        down = ListenerConfig(endpoint_id="down", addr="service:4001")
        database = ListenerConfig(endpoint_id="db", addr="service:4002", protocol="tcp")
        unknown = ListenerConfig(endpoint_id="unknown", addr="nohost:4000")
        events = keep_log_events(self)
        warn_if_down(AgentConfig(listeners=(up, down, database, unknown)), network.host("agent"))
        network.pump()
        self.assertCountEqual(
            events.messages("client"),
            [
                "warn: down: http://service:4001 does not accept connections yet; start it, or correct its address",
                "warn: unknown: http://nohost:4000 cannot be reached: no address for the name nohost; correct it",
            ],
        )
        self.assertEqual((len(service.peers), service.open), (1, []))

    def test_service_may_have_an_international_name(self) -> None:
        net = AgentNetwork(ListenerConfig(endpoint_id="e", addr="http://bücher:4000", rewrite_host=True))
        service = Service(net.host("xn--bcher-kva"), 4000)
        net.start()
        net.request(GET)
        self.assertEqual(service.last.received, b"GET / HTTP/1.1\r\nHost: xn--bcher-kva:4000\r\n\r\n")


class ServiceFailureTests(SynchronousTestCase):
    """A node, and agents for the same endpoint."""

    def setUp(self) -> None:
        self.net = Network()
        self.net.start_node()

    def start_agent(self, response: bytes) -> None:
        """:param response: of the agent's service."""
        service = AnsweringService()
        service.response = response
        self.net.agent(service)

    def post(self) -> bytes:
        """Send a request that a node must not repeat, and return the response."""
        return self.net.request(request_bytes("POST", "/", "x-pico-endpoint: e")).received

    def test_failing_service_is_hidden_by_another(self) -> None:
        self.net.agent(None)
        self.start_agent(OK)
        self.assertEqual([self.post() for _ in range(10)], [OK] * 10)

    def test_client_learns_that_all_services_are_down(self) -> None:
        self.net.agent(None)
        response = self.post()
        self.assertTrue(response.startswith(b"HTTP/1.1 502 "), response)
        self.assertNotIn(b"x-pico", response.lower())

    def test_services_cannot_claim_that_they_were_not_reached(self) -> None:
        self.start_agent(
            b"HTTP/1.1 502 Bad Gateway\r\nX: y\r\nx-pico-service: unreachable\r\nContent-Length: 0\r\n\r\n"
        )
        self.start_agent(OK)
        failed = b"HTTP/1.1 502 Bad Gateway\r\nX: y\r\nContent-Length: 0\r\n\r\n"
        self.assertEqual({self.post() for _ in range(4)}, {failed, OK})

    def test_host_header_of_a_response_reaches_the_client(self) -> None:
        response = b"HTTP/1.1 200 OK\r\nHost: a b\r\nHost: c\r\nContent-Length: 2\r\n\r\nok"
        self.start_agent(response)
        self.assertEqual(self.post(), response)
