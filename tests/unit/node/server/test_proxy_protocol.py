"""Clients behind load balancers that use the PROXY protocol, with whole nodes in memory."""

from __future__ import annotations

from pico.config.listener import ListenerConfig
from pico.config.proxy import ClientPort, Proxy
from pico.config.server import Admin, ServerConfig
from pico.errors import ConfigError
from pico.wire.proxy_protocol import ProxyHeader, encode_header
from tests.log_events import keep_log_events
from tests.unit.node.server.network import ADMIN, GET, UPGRADE, UPSTREAM, Network, NodeTestCase, Service, request_bytes

CLIENT = "203.0.113.7"
HEADER = encode_header(2, ProxyHeader((CLIENT, 5000), ("198.51.100.1", 443)))


class LoadBalancerTests(NodeTestCase):
    """The host "client" is the load balancer."""

    def setUp(self) -> None:
        super().setUp()
        self.balancer = self.net.host("client").address

    def config(self, **settings: object) -> ServerConfig:
        return ServerConfig(proxy_protocol_from=(self.balancer,), **settings)

    def test_service_and_access_log_see_the_client(self) -> None:
        service = Service()
        events = keep_log_events(self)
        self.net.start_node(self.config())
        self.net.agent(service)
        self.assertEqual(self.net.request(HEADER + GET).status, 200)
        self.assertIn(b"X-Forwarded-For: " + CLIENT.encode(), service.received)
        self.assertIn(CLIENT, [record.client for record in events.records()])

    def test_client_that_is_a_trusted_proxy_names_its_own_client(self) -> None:
        service = Service()
        self.net.start_node(self.config(proxy=Proxy(trusted_proxies=(CLIENT,))))
        self.net.agent(service)
        self.net.request(HEADER + request_bytes("GET", "/", "x-pico-endpoint: e", "X-Forwarded-For: 192.0.2.1"))
        self.assertIn(b"X-Forwarded-For: 192.0.2.1, " + CLIENT.encode(), service.received)

    def test_agents_connect_through_the_load_balancer(self) -> None:
        self.net.start_node(self.config())
        self.assertEqual(self.net.request(HEADER + UPGRADE % b"e", UPSTREAM).status, 101)
        tunnels = self.net.request(request_bytes("GET", "/status/upstream/tunnels"), ADMIN).body
        self.assertIn(f'"{CLIENT}:5000"'.encode(), tunnels)

    def test_operators_are_permitted_by_their_own_address(self) -> None:
        command = request_bytes("POST", "/drain", body=b"x")
        for allowed, status in ((self.balancer, 403), (CLIENT, 200)):
            net = Network()
            net.host("client")
            node = net.start_node(self.config(admin=Admin(allow_control_from=(allowed,))))
            self.assertEqual(net.request(HEADER + command, ADMIN).status, status)
            node.stopService()

    def test_probes_need_no_header_at_the_admin_port(self) -> None:
        self.net.start_node(self.config())
        self.assertEqual(self.net.request(request_bytes("GET", "/health"), ADMIN).status, 200)

    def test_port_of_a_tcp_endpoint_judges_the_client_itself(self) -> None:
        for allowed, works in ((CLIENT, True), ("private", False)):
            self.setUp()
            port = ClientPort(port="5432", endpoint_id="db", allow=(allowed,))
            self.net.start_node(self.config(proxy=Proxy(tcp_ports=(port,))))
            service = Service(b"")
            self.net.agent(service, listener=ListenerConfig(endpoint_id="db", addr="4000", protocol="tcp"))
            client = self.net.request(HEADER + b"question", 5432)
            self.assertEqual((client.lost is None, service.received), (works, b"question" if works else b""))

    def test_load_balancers_can_be_added_while_the_node_runs(self) -> None:
        service = Service()
        node = self.net.start_node()
        self.net.agent(service)
        self.assertEqual(self.net.request(HEADER + GET).status, 400)
        node.reloader.apply(self.config(protected_mode=False))
        self.assertEqual(self.net.request(HEADER + GET).status, 200)


class ServiceTests(NodeTestCase):
    def test_http_service_cannot_be_told_addresses(self) -> None:
        listener = ListenerConfig(endpoint_id="e", addr="4000", proxy_protocol=1)
        error = self.assertRaises(ConfigError, self.net.agent, None, listener=listener)
        self.assertIn("e: proxy_protocol is for tcp and tls services", str(error))
