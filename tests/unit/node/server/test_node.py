"""Tests for :mod:`pico.node.server.node`: every port, every part and every setting, in a whole node in memory."""

from __future__ import annotations

import random
import string

from twisted.internet.protocol import ServerFactory
from twisted.logger import LogLevel, capturedLogs

from pico.agent.events import AgentConnected
from pico.config.auth import AdminAuth
from pico.config.cluster import Cluster, Gossip
from pico.config.proxy import Proxy, ProxyHTTP
from pico.config.sections import AccessLog
from pico.config.server import Admin, ServerConfig, Upstream
from pico.errors import ConfigError, ListenError
from pico.node.server.node import make_server
from pico.wire.yamux.stream import YamuxLimits
from tests.log_events import keep_log_events
from tests.unit.node.server.network import (
    ADMIN,
    GET,
    GOSSIP,
    OK,
    PROXY,
    UPSTREAM,
    Client,
    Network,
    NodeTestCase,
    Service,
    request_bytes,
)


class PortsTests(NodeTestCase):
    def test_ports_are_bound_at_the_start(self) -> None:
        config = ServerConfig(
            proxy=Proxy(bind_addr=":80"),
            upstream=Upstream(bind_addr="10.0.0.1:81"),
            admin=Admin(bind_addr="127.0.0.1:82"),
            cluster=Cluster(gossip=Gossip(bind_addr="10.0.0.1:83")),
        )
        node = self.net.make_node(config)
        self.assertEqual(self.net.host("node").ports, {})
        node.startService()
        ports = {number: port.getHost().host for number, port in self.net.host("node").ports.items()}
        self.assertEqual(ports, {80: "0.0.0.0", 81: "10.0.0.1", 82: "127.0.0.1", 83: "10.0.0.1"})

    def test_ports_bound_early_are_not_bound_again(self) -> None:
        node = self.net.make_node()
        node.privilegedStartService()
        before = dict(self.net.host("node").ports)
        self.assertEqual(sorted(before), [PROXY, UPSTREAM, ADMIN, GOSSIP])
        node.startService()
        self.assertEqual(self.net.host("node").ports, before)

    def test_taken_port_is_reported_and_closes_the_others(self) -> None:
        for number, setting in [(PROXY, "proxy"), (UPSTREAM, "upstream"), (ADMIN, "admin"), (GOSSIP, "cluster.gossip")]:
            taken = self.net.host("node").listenTCP(number, ServerFactory())
            for start in ("privilegedStartService", "startService"):
                node = self.net.make_node()
                error = self.assertRaises(ListenError, getattr(node, start))
                text = (
                    f"cannot listen on :{number} ({setting}.bind_addr): address already in use"
                    "; stop the program that uses it, or choose another address"
                )
                self.assertEqual(str(error), text)
                self.assertEqual(sorted(self.net.host("node").ports), [number])
                self.assertIsNone(node.stopService())
            taken.stopListening()
        self.net.start_node()

    def test_invalid_address_names_its_setting(self) -> None:
        for name, config in [
            ("proxy", ServerConfig(proxy=Proxy(bind_addr="nonsense"))),
            ("upstream", ServerConfig(upstream=Upstream(bind_addr="nonsense"))),
            ("admin", ServerConfig(admin=Admin(bind_addr="nonsense"))),
        ]:
            error = self.assertRaises(ConfigError, self.net.make_node, config)
            self.assertEqual(
                str(error), f"{name}.bind_addr: 'nonsense' has no port; write host:port, or :port for all interfaces"
            )

    def test_invalid_trusted_proxy_names_its_setting(self) -> None:
        config = ServerConfig(proxy=Proxy(trusted_proxies=("10.0.0.0/8", "nginx")))
        error = self.assertRaises(ConfigError, self.net.make_node, config)
        self.assertIn("proxy.trusted_proxies: 'nginx' is neither", str(error))

    def test_port_zero_is_replaced_with_the_bound_port(self) -> None:
        self.net.start_node(ServerConfig(proxy=Proxy(bind_addr="10.0.0.1:0")))
        number = next(number for number in self.net.host("node").ports if number not in (UPSTREAM, ADMIN, GOSSIP))
        self.net.agent(Service())
        (connected,) = self.net.events
        assert isinstance(connected, AgentConnected)
        self.assertEqual(connected.proxy.port, number)
        status = self.net.node_status()
        self.assertEqual(status["proxy_addr"], f"10.0.0.1:{number}")

    def test_advertised_addresses_are_shown(self) -> None:
        self.net.start_node(
            ServerConfig(proxy=Proxy(advertise_addr="pico.example:80"), admin=Admin(advertise_addr="10.1.2.3:8002"))
        )
        status = self.net.node_status()
        self.assertEqual((status["proxy_addr"], status["admin_addr"]), ("pico.example:80", "10.1.2.3:8002"))

    def test_ready_message_names_the_ports(self) -> None:
        with capturedLogs() as events:
            self.net.start_node(ServerConfig(admin=Admin(bind_addr="127.0.0.1:0"), cluster=Cluster(node_id="n")))
        (ready,) = [event for event in events if "ready" in event["log_format"]]
        admin = next(number for number in self.net.host("node").ports if number not in (PROXY, UPSTREAM, GOSSIP))
        self.assertEqual(
            (ready["node"], ready["proxy"], ready["upstream"], ready["admin"]),
            ("n", ":8000", ":8001", f"127.0.0.1:{admin}"),
        )

    def test_log_shows_which_ports_are_open_to_whom(self) -> None:
        events = keep_log_events(self)
        self.net.start_node(
            ServerConfig(
                admin=Admin(bind_addr="127.0.0.1:8002"), cluster=Cluster(gossip=Gossip(bind_addr="127.0.0.1:8003"))
            )
        )
        risk, *others, _ = events.messages("server")
        self.assertRegex(risk, r"^warn: anyone who can reach :8001 \(upstream\) can serve any endpoint; require tokens")
        self.assertEqual(
            others,
            [
                "info: open to anyone: proxy :8000, upstream :8001",
                "info: open to this machine only: admin 127.0.0.1:8002, gossip 127.0.0.1:8003",
            ],
        )

    def test_log_warns_of_ports_that_are_closed_to_other_machines(self) -> None:
        events = keep_log_events(self)
        host = self.net.host("node")
        make_server(ServerConfig(), host, clock=host, rng=random.Random(1)).startService()
        self.net.pump()
        warning, *_ = events.messages("server")
        self.assertIn("warn: other machines cannot connect to proxy, upstream, admin, gossip, which", warning)

    def test_log_warns_of_tokens_without_tls_and_of_public_metrics(self) -> None:
        events = keep_log_events(self)
        self.net.start_node(ServerConfig(admin=Admin(auth=AdminAuth(hmac_secret_key="x" * 32, public_metrics=True))))
        messages = events.messages("server")
        for expected in (
            "warn: anyone who can reach :8002 (admin) can read the metrics, which name all endpoints; remove "
            "admin.auth.public_metrics, or set admin.bind_addr to 127.0.0.1:8002",
            "warn: admin: tokens are not encrypted; set admin.tls, or put a proxy with TLS in front",
            "info: open to operators with a token (metrics: anyone): admin :8002",
        ):
            self.assertIn(expected, messages)


class PartsTests(NodeTestCase):
    def test_request_reaches_the_service_through_a_tunnel(self) -> None:
        service = Service()
        self.net.start_node()
        self.assertEqual((self.net.get().status, self.net.get().error), (502, "no available upstreams"))
        self.net.agent(service)
        client = self.net.get("/path?query")
        self.assertEqual((client.status, client.body), (200, b"hello"))
        self.assertTrue(service.received.startswith(b"GET /path?query HTTP/1.1\r\n"))

    def test_node_id_is_configured_or_generated(self) -> None:
        made_up = "".join(random.Random(1).choices(string.ascii_lowercase + string.digits, k=7))
        for cluster, name in [
            (Cluster(node_id="n-1", node_id_prefix="ignored-"), "n-1"),
            (Cluster(node_id_prefix="blue-"), "blue-" + made_up),
            (Cluster(), made_up),
        ]:
            self.net = Network()
            self.net.start_node(ServerConfig(cluster=cluster))
            self.net.agent(Service())
            (connected,) = self.net.events
            assert isinstance(connected, AgentConnected)
            status = self.net.node_status()
            self.assertEqual((connected.node, status["id"]), (name, name))

    def test_status_shows_the_endpoints(self) -> None:
        self.net.start_node()
        for endpoint in ("e", "e", "f"):
            self.net.agent(Service(), endpoint)
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {"e": 2, "f": 1})
        addresses = self.net.status("/status/proxy/endpoints")
        assert isinstance(addresses, dict)
        self.assertEqual({name: len(each) for name, each in addresses.items()}, {"e": 2, "f": 1})
        status = self.net.node_status()
        self.assertEqual((status["status"], status["endpoints"], status["upstreams"]), ("active", 2, 3))
        self.assertEqual((self.net.admin("/ready").status, self.net.admin("/health").status), (200, 200))

    def test_all_parts_share_one_set_of_metrics(self) -> None:
        self.net.start_node()
        self.net.agent(Service())
        self.net.get()
        self.net.get(endpoint="unknown")
        self.net.request(b"nonsense\r\n\r\n")
        for name, value in [
            ('pico_cluster_nodes{status="active"}', 1),
            ("pico_upstreams_connected_upstreams", 1),
            ("pico_upstreams_accepted_total", 1),
            ('pico_proxy_requests_total{method="GET",status="200"}', 1),
            ('pico_proxy_requests_total{method="GET",status="502"}', 1),
            ('pico_proxy_malformed_requests_total{status="400"}', 1),
        ]:
            self.assertEqual(self.net.metric(name), value, name)
        page = self.net.admin("/metrics").body
        self.assertIn(b"process_open_fds ", page)
        self.assertIn(b"python_info{", page)

    def test_request_goes_to_the_least_busy_agent(self) -> None:
        busy, idle = Service(b""), Service()
        self.net.start_node()
        self.net.agent(busy)
        self.net.get()
        self.net.agent(idle)
        for _ in range(3):
            self.assertEqual(self.net.get().body, b"hello")
        self.assertEqual((busy.requests, idle.requests), (1, 3))


class ProxySettingsTests(NodeTestCase):
    def start(self, service: Service | None = None, **proxy: object) -> Service:
        """Start a node with settings of this section, and an agent."""
        service = service or Service()
        self.net.start_node(ServerConfig(proxy=Proxy(**proxy)))
        self.net.agent(service)
        return service

    def start_http(self, service: Service | None = None, **http: object) -> Service:
        return self.start(service, http=ProxyHTTP(**http))

    def test_response_timeout(self) -> None:
        self.start(Service(b""), timeout=3.0)
        client = self.net.get()
        self.net.advance(2.8)
        self.assertEqual(client.status, 0)
        self.net.advance(0.4)
        self.assertEqual((client.status, client.error), (504, "upstream timeout"))

    def test_read_timeout_applies_to_request_bodies(self) -> None:
        self.start_http(Service(b""), read_timeout=3.0)
        client = self.net.request(b"POST / HTTP/1.1\r\nHost: e.h\r\nContent-Length: 10\r\n\r\n")
        for _ in range(5):
            self.net.advance(2.8)
            self.net.send(client, b"x")
        self.assertEqual(client.status, 0)
        self.net.advance(3.2)
        self.assertEqual((client.status, client.error), (408, "request body not received in time"))

    def test_write_timeout_applies_to_stalled_clients(self) -> None:
        service = self.start_http(Service(b""), write_timeout=3.0)
        client = self.net.get()
        client.transport.pauseProducing()
        size = 4_000_000
        self.net.send(service.connections[0], b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % size + bytes(size))
        self.net.advance(2.8)
        self.assertEqual(self.net.metric("pico_proxy_requests_in_flight"), 1)
        self.net.advance(0.4)
        self.assertEqual(self.net.metric("pico_proxy_requests_in_flight"), 0)
        client.transport.resumeProducing()
        self.net.pump()
        self.assertIsNotNone(client.lost)
        self.assertLess(len(client.received), size)

    def test_attempts_limit_retries(self) -> None:
        for attempts, status in [(1, 502), (2, 502), (3, 200)]:
            self.net = Network()
            self.net.start_node(ServerConfig(proxy=Proxy(attempts=attempts)))
            for service in (None, None, Service()):
                self.net.agent(service)
            self.assertEqual(self.net.get().status, status, attempts)
            self.assertEqual(self.net.metric("pico_proxy_retries_total"), attempts - 1)

    def test_retry_buffer_limits_retried_bodies(self) -> None:
        for size, status in [(100, 200), (99, 502)]:
            self.net = Network()
            self.net.start_node(ServerConfig(proxy=Proxy(retry_buffer=size)))
            self.net.agent(None)
            service = Service(b"")
            self.net.agent(service)
            client = self.net.request(request_bytes("PUT", "/", "x-pico-endpoint: e", body=b"x" * 100))
            if service.connections:
                self.net.send(service.connections[0], b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
            self.assertEqual(client.status, status, size)

    def test_trusted_proxies_may_set_forwarded_headers(self) -> None:
        for trusted, believed in [(("10.0.0.0/24",), True), (("192.0.2.0/24",), False)]:
            self.net = Network()
            service = self.start(trusted_proxies=trusted)
            self.net.get("/", "X-Forwarded-For: 203.0.113.9")
            self.assertEqual(b"203.0.113.9" in service.received, believed, trusted)

    def test_access_log_is_configurable(self) -> None:
        for access_log, levels in [
            (AccessLog(), [LogLevel.info]),
            (AccessLog(level="warn"), [LogLevel.warn]),
            (AccessLog(level="debug"), []),
            (AccessLog(disable=True), []),
        ]:
            self.net = Network()
            self.start(access_log=access_log)
            with capturedLogs() as events:
                self.net.get()
            found = [event["log_level"] for event in events if event.get("log_namespace") == "proxy.access"]
            self.assertEqual(found, levels)

    def test_read_header_timeout_closes_slow_clients(self) -> None:
        self.start_http(read_header_timeout=3.0)
        client = self.net.request(b"GET / HT")
        self.net.advance(2.8)
        self.net.send(client, b"T")
        self.net.advance(0.4)
        self.assertEqual(client.status, 408)

    def test_idle_timeout_closes_kept_connections(self) -> None:
        self.start_http(idle_timeout=3.0)
        client = self.net.get()
        self.net.advance(2.8)
        self.assertIsNone(client.lost)
        self.net.advance(0.4)
        self.assertIsNotNone(client.lost)

    def test_header_limits_apply_to_requests_and_responses(self) -> None:
        for http, fits, over in [
            (ProxyHTTP(max_header_bytes=1000), ["x: " + "y" * 850], ["x: " + "y" * 1000]),
            (ProxyHTTP(max_headers=20), ["x: y"] * 15, ["x: y"] * 21),
        ]:
            self.net = Network()
            service = self.start(http=http)
            self.assertEqual(self.net.get("/", *fits).status, 200)
            self.assertEqual(self.net.get("/", *over).status, 431)
            service.response = "\r\n".join(["HTTP/1.1 204 No Content", *over * 4, "", ""]).encode()
            self.assertEqual(self.net.get().status, 502)

    def test_connections_are_limited_and_counted(self) -> None:
        service = self.start_http(Service(b""), max_connections=2)
        first, second, third = self.net.get(), self.net.get(), self.net.client()
        self.assertEqual([each.lost is None for each in (first, second, third)], [True, True, False])
        self.assertEqual(self.net.metric("pico_proxy_connections_refused_total"), 1)
        for connection in service.connections:
            self.net.send(connection, OK)
        self.net.send(first, GET)
        third, fourth = self.net.client(), self.net.client()
        self.assertEqual([each.lost is None for each in (first, second, third, fourth)], [True, False, False, True])
        self.assertEqual(self.net.metric("pico_proxy_idle_connections_closed_total"), 2)

    def test_half_close_timeout_applies_to_silent_responses(self) -> None:
        self.start_http(Service(b""), half_close_timeout=3.0)
        client = self.net.get()
        client.transport.loseWriteConnection()
        self.net.pump()
        self.net.advance(2.8)
        self.assertIsNone(client.lost)
        self.net.advance(0.4)
        self.assertIsNotNone(client.lost)

    def test_requests_per_connection_are_limited(self) -> None:
        self.start_http(max_requests=2)
        client = self.net.get()
        self.assertNotIn(b"Connection: close", client.take())
        self.net.send(client, request_bytes("GET", "/", "x-pico-endpoint: e"))
        self.assertIn(b"Connection: close", client.take())
        self.assertIsNotNone(client.lost)

    def test_request_bodies_are_limited(self) -> None:
        service = self.start_http(max_body_bytes=10)
        self.net.request(request_bytes("POST", "/", "x-pico-endpoint: e", body=b"x" * 10))
        self.assertEqual(service.requests, 1)
        refused = self.net.request(request_bytes("POST", "/", "x-pico-endpoint: e", body=b"x" * 11))
        self.assertEqual((refused.status, service.requests), (413, 1))


class UpstreamSettingsTests(NodeTestCase):
    def start(self, service: Service | None = None, **upstream: object) -> Service:
        """Start a node with settings of this section, and an agent."""
        service = service or Service()
        self.net.start_node(ServerConfig(upstream=Upstream(**upstream)))
        self.net.agent(service)
        return service

    def test_handshake_timeout_closes_slow_agents(self) -> None:
        self.start(handshake_timeout=3.0)
        silent, slow = self.net.client(UPSTREAM), self.net.request(b"GET", UPSTREAM)
        self.net.advance(2.8)
        self.assertEqual((silent.lost, slow.received), (None, b""))
        self.net.advance(0.4)
        self.assertIsNotNone(silent.lost)
        self.assertEqual(slow.status, 408)

    def test_agent_may_send_64_kib_of_headers(self) -> None:
        self.start()
        for size, status in [(60_000, 426), (70_000, 431)]:
            head = b"GET /pico/v1/upstream/e HTTP/1.1\r\nHost: n\r\nx: " + b"y" * size + b"\r\n\r\n"
            self.assertEqual(self.net.request(head, UPSTREAM).status, status)

    def test_agents_over_the_limit_are_sent_elsewhere(self) -> None:
        self.start(max_tunnels=2)
        self.net.agent(Service(), "f")
        self.net.agent(Service(), "g")
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {"e": 1, "f": 1})
        self.assertEqual(self.net.metric('pico_upstreams_refused_total{status="503"}'), 1)

    def test_connections_without_tunnel_are_limited_and_counted(self) -> None:
        self.start(max_tunnels=1, max_handshakes=2)
        asking = [self.net.client(UPSTREAM) for _ in range(3)]
        self.assertEqual([each.lost is None for each in asking], [True, True, False])
        self.assertEqual(self.net.metric("pico_upstreams_connections_refused_total"), 1)

    def test_streams_that_the_agent_does_not_accept_are_limited(self) -> None:
        self.start(max_pending=3)
        self.net.cut(self.net.host("node"), self.net.host("agent-1"))
        offered = [self.net.get() for _ in range(YamuxLimits().max_unacked + 3)]
        self.assertEqual({each.status for each in offered}, {0})
        self.assertEqual(self.net.get().status, 503)

    def test_silent_tunnel_is_closed(self) -> None:
        self.start(keepalive_interval=5.0, keepalive_timeout=2.0)
        self.net.advance(60)
        self.assertEqual(self.net.get().status, 200)
        self.net.cut(self.net.host("node"), self.net.host("agent-1"))
        self.net.advance(4.5)
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {"e": 1})
        self.net.advance(2.6)
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {})

    def test_streams_per_tunnel_are_limited(self) -> None:
        self.start(Service(b""), max_streams=2)
        self.net.get()
        self.net.get()
        refused = self.net.get()
        self.assertEqual((refused.status, refused.error), (503, "upstream overloaded"))
        self.assertIn(b"Retry-After: 1", refused.head)

    def test_idle_streams_are_kept_for_the_timeout(self) -> None:
        cases: list[tuple[dict[str, object], int, int]] = [
            ({"idle_streams": 2, "idle_stream_timeout": 5.0}, 2, 0),
            ({"idle_streams": 2, "idle_stream_timeout": 50.0}, 2, 2),
            ({"idle_streams": 0}, 0, 0),
        ]
        for settings, kept, later in cases:
            self.net = Network()
            service = self.start(Service(b""), **settings)
            for _ in range(3):
                self.net.get()
            for connection in service.connections:
                self.net.send(connection, b"HTTP/1.1 204 No Content\r\n\r\n")
            self.assertEqual(self.net.metric("pico_upstreams_streams"), kept, settings)
            self.net.advance(5.3)
            self.assertEqual(self.net.metric("pico_upstreams_streams"), later, settings)

    def stopped_downloads(self, service: Service, count: int) -> list[Client]:
        """Make clients that do not read their responses, which are larger than all buffers."""
        clients = []
        for _ in range(count):
            client = self.net.get()
            client.transport.pauseProducing()
            clients.append(client)
        for connection in service.connections:
            self.net.send(connection, b"HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n" + bytes(1_000_000))
        return clients

    def test_largest_stream_is_reset_when_a_tunnel_buffers_too_much(self) -> None:
        for size, broken in [(300_000, 1), (3_000_000, 0)]:
            self.net = Network()
            service = self.start(Service(b""), max_buffered=size)
            self.stopped_downloads(service, 2)
            reason = 'pico_proxy_failures_total{reason="broken response"}'
            self.assertEqual(self.net.metric(reason), broken, size)

    def test_window_of_a_stream_is_limited(self) -> None:
        received = {}
        for size in (262_144, 1_048_576):
            self.net = Network()
            service = self.start(Service(b""), max_window=size, keepalive_interval=5.0)
            network, agent = self.net, self.net.host("agent-1")
            # A window grows while it is used up within a few round trips, so one of these has to take a while.
            network.advance(4.7)
            network.cut(self.net.host("node"), agent)
            network.advance(1)
            network.heal(self.net.host("node"), agent)
            client = self.net.get()
            self.net.send(service.connections[0], b"HTTP/1.1 200 OK\r\nContent-Length: 9000000\r\n\r\n")
            for _ in range(6):
                self.net.send(service.connections[0], bytes(500_000))
            client.transport.pauseProducing()
            before = self.net.metric("pico_upstreams_bytes_received_total")
            self.net.send(service.connections[0], bytes(800_000))
            received[size] = self.net.metric("pico_upstreams_bytes_received_total") - before
        self.assertLess(received[262_144], 500_000)
        self.assertGreater(received[1_048_576], 800_000)
