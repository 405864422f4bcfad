"""Tests for :mod:`pico.net.pages.routes`."""

from __future__ import annotations

import gzip
import json
import socket
from typing import cast

from twisted.internet.address import IPv4Address
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import ClientFactory, ServerFactory
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from pico.net.http import responses
from pico.net.pages.routes import (
    accepts_gzip,
    error_page,
    health_page,
    json_page,
    make_site,
    metrics_handler,
    prefers_open_metrics,
    ready_page,
    weights,
)
from pico.net.pages.site import PageRequest
from pico.testing import HalfCloseRecordingProtocol, MemoryNetwork


class SiteTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.ready = True
        self.value: object = {"b": [1, 2], "a": None}
        self.metrics = b"metric 1\n"
        self.details: dict[str, object] = {}

        def render(open_metrics: bool) -> tuple[bytes, bytes]:
            return self.metrics, b"application/openmetrics-text" if open_metrics else b"text/plain; version=0.0.4"

        def item(request: PageRequest) -> responses.Response:
            if request.name == "none":
                return error_page(404, "not found", "there is nothing called none")
            return json_page([request.name, dict(request.arguments)])

        self.pages = {
            "/health": health_page,
            "/ready": lambda request: ready_page(self.ready, **self.details),
            "/metrics": metrics_handler(render),
            "/status/deep/thing": lambda request: json_page(self.value),
            "/status/broken": lambda request: json_page(1 // 0),
            "/status/strange": lambda request: json_page({1: object()}),
            "/status/items": lambda request: json_page(dict(request.arguments)),
            "/status/items/*": item,
        }
        self.site = make_site(self.pages, timeout=30.0, max_connections=5, clock=self.network.clock)
        self.server = self.network.host("server")
        # Twisted's factories are generic in their protocol, and a reactor takes any.
        self.port = self.server.listenTCP(8002, cast(ServerFactory, self.site))

    def tearDown(self) -> None:
        self.port.stopListening()
        self.network.advance(100)
        self.assertEqual(self.network.clock.getDelayedCalls(), [])

    def connect(self) -> HalfCloseRecordingProtocol:
        client = HalfCloseRecordingProtocol()

        class Clients(ClientFactory):
            def buildProtocol(self, addr: IAddress | None) -> HalfCloseRecordingProtocol:
                return client

        self.network.host("client").connectTCP("server", 8002, Clients())
        self.network.pump()
        return client

    def ask(
        self, path: str, method: str = "GET", *headers: str, body: bytes = b""
    ) -> tuple[int, dict[str, str], bytes]:
        """Send a request, and return the response's status, headers by lower-case names, and body."""
        client = self.connect()
        lines = [f"{method} {path} HTTP/1.1", "Host: server", "Connection: close", *headers, "", ""]
        client.transport.write("\r\n".join(lines).encode() + body)
        self.network.pump()
        client.transport.loseConnection()
        self.network.pump()
        head, _, content = client.received.partition(b"\r\n\r\n")
        first, *rest = head.decode().split("\r\n")
        fields = dict(line.lower().split(": ", 1) for line in rest)
        return int(first.split()[1]), fields, content

    def test_value_is_encoded_as_json_without_caching(self) -> None:
        status, headers, body = self.ask("/status/deep/thing")
        self.assertEqual((status, headers["content-type"]), (200, "application/json"))
        self.assertEqual(body, b'{"b":[1,2],"a":null}\n')
        self.assertEqual(headers["x-content-type-options"], "nosniff")
        self.assertEqual(headers["cache-control"], "no-store")
        self.value = []
        self.assertEqual(self.ask("/status/deep/thing")[2], b"[]\n")

    def test_client_that_speaks_tls_gets_a_response_at_once(self) -> None:
        client = self.connect()
        client.transport.write(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03")
        self.network.pump()
        self.assertTrue(client.received.startswith(b"HTTP/1.1 400 "))
        self.assertEqual(client.read_ends, 1)

    def test_status_tells_whether_the_program_is_ready(self) -> None:
        self.assertEqual(self.ask("/health")[::2], (200, b'{"status":"ok"}\n'))
        self.assertEqual(self.ask("/ready")[::2], (200, b'{"status":"ready"}\n'))
        self.ready = False
        self.assertEqual(self.ask("/health")[0], 200)
        self.assertEqual(self.ask("/ready")[::2], (503, b'{"status":"not ready"}\n'))
        self.details = {"why": ["x"]}
        self.assertEqual(self.ask("/ready")[::2], (503, b'{"status":"not ready","why":["x"]}\n'))

    def test_names_that_may_belong_to_a_web_page_are_refused_on_loopback(self) -> None:
        for address, host, path, status in (
            ("127.0.0.1", "localhost:8002", "/ready", 200),
            ("127.0.0.1", "LOCALHOST", "/ready", 200),
            ("127.0.0.1", "127.0.0.1:8002", "/ready", 200),
            ("::1", "[::1]:8002", "/ready", 200),
            ("127.0.1.1", f"{socket.gethostname()}:8002", "/metrics", 200),
            ("127.0.0.1", "rebound.example:8002", "/ready", 403),
            ("127.0.0.1", "127.0.0.1.rebound.example", "/metrics", 403),
            ("127.0.0.1", "rebound.example", "/nothing", 403),
            ("::1", "rebound.example", "/ready", 403),
            ("::ffff:127.0.0.1", "rebound.example", "/ready", 403),
            ("127.0.0.1", "probe.example", "/health", 200),
            ("10.0.0.1", "node.example:8002", "/ready", 200),
        ):
            transport = StringTransport(IPv4Address("TCP", address, 8002))
            protocol = self.site.buildProtocol(IPv4Address("TCP", "10.0.0.2", 5000))
            assert protocol is not None
            protocol.makeConnection(transport)
            protocol.dataReceived(f"GET {path} HTTP/1.0\r\nHost: {host}\r\n\r\n".encode())
            self.assertEqual(transport.value().split()[1], b"%d" % status, (address, host, path))
            protocol.connectionLost(Failure(ConnectionDone()))

    def test_health_checks_need_no_host(self) -> None:
        for version in ("1.0", "1.1"):
            transport = StringTransport(IPv4Address("TCP", "127.0.0.1", 8002))
            protocol = self.site.buildProtocol(IPv4Address("TCP", "127.0.0.1", 5000))
            assert protocol is not None
            protocol.makeConnection(transport)
            protocol.dataReceived(f"GET /ready HTTP/{version}\r\n\r\n".encode())
            self.assertEqual(transport.value().split()[1], b"200", version)

    def test_metrics_have_the_format_that_accept_asks_for(self) -> None:
        status, headers, body = self.ask("/metrics", "GET", "Accept: application/openmetrics-text")
        self.assertEqual((status, body), (200, b"metric 1\n"))
        self.assertEqual(headers["content-type"], "application/openmetrics-text")
        self.assertEqual(self.ask("/metrics")[1]["content-type"], "text/plain; version=0.0.4")

    def test_large_body_is_compressed_for_clients_that_accept_gzip(self) -> None:
        self.assertNotIn("content-encoding", self.ask("/metrics", "GET", "Accept-Encoding: gzip")[1])
        self.metrics = b"metric 1\n" * 1000
        status, headers, body = self.ask("/metrics", "GET", "Accept-Encoding: gzip")
        self.assertEqual((status, headers["content-encoding"]), (200, "gzip"))
        self.assertEqual(int(headers["content-length"]), len(body))
        self.assertLess(len(body), 1000)
        self.assertEqual(gzip.decompress(body), self.metrics)
        for accepted in ([], ["Accept-Encoding: br"], ["Accept-Encoding: gzip;q=0"]):
            status, headers, body = self.ask("/metrics", "GET", *accepted)
            self.assertEqual((status, body), (200, self.metrics))
            self.assertNotIn("content-encoding", headers)

    def test_wildcard_matches_any_name(self) -> None:
        self.assertEqual(json.loads(self.ask("/status/items?a=1&b=%C3%A9&a=2&c")[2]), {"a": "1", "b": "\u00e9"})
        self.assertEqual(json.loads(self.ask("/status/items/x%20%2F%C3%A9?n=1")[2]), ["x /\u00e9", {"n": "1"}])
        self.assertEqual(json.loads(self.ask("/status/items/%FF")[2]), ["\ufffd", {}])
        status, _, body = self.ask("/status/items/none")
        self.assertEqual(
            (status, json.loads(body)), (404, {"error": "not found", "detail": "there is nothing called none"})
        )
        for path in ("/status/items/", "/status/items/a/b"):
            self.assertEqual(self.ask(path)[0], 404, path)

    def test_new_connection_replaces_none_with_a_request_in_progress_if_another_is_idle(self) -> None:
        clients = [self.connect() for _ in range(5)]
        clients[0].transport.write(b"GET /ready HTTP/1.1\r\nHost: ser")
        self.network.pump()
        clients += [self.connect() for _ in range(4)]
        self.assertEqual([n for n, client in enumerate(clients) if client.read_ends], [1, 2, 3, 4])
        clients[0].transport.write(b"ver\r\n\r\n")
        self.network.pump()
        self.assertIn(b"200 OK", clients[0].received)

    def test_new_connection_replaces_the_one_whose_last_response_is_the_longest_ago(self) -> None:
        clients = [self.connect() for _ in range(5)]
        clients[0].transport.write(b"GET /health HTTP/1.1\r\nHost: server\r\n\r\n")
        self.network.pump()
        clients += [self.connect(), self.connect()]
        self.assertEqual([n for n, client in enumerate(clients) if client.read_ends], [1, 2])
        self.assertEqual(self.ask("/health")[0], 200)

    def test_head_is_answered_like_get_without_a_body(self) -> None:
        for path in ("/health", "/ready", "/metrics", "/status/deep/thing", "/nothing"):
            status, headers, body = self.ask(path)
            self.assertEqual(len(body), int(headers["content-length"]))
            head_status, head_headers, head_body = self.ask(path, "HEAD")
            self.assertEqual((head_status, head_body), (status, b""))
            for headers_ in (headers, head_headers):
                headers_.pop("date")
            self.assertEqual(head_headers, headers)

    def test_unknown_path_is_not_found(self) -> None:
        for path in (
            "/",
            "/nothing",
            "/status",
            "/status/",
            "/health/",
            "/health/x",
            "/status/deep",
            "//health",
        ):
            status, headers, body = self.ask(path)
            self.assertEqual((status, headers["content-type"]), (404, "application/json"), path)
            self.assertEqual(json.loads(body)["error"], "not found")

    def test_unknown_path_gets_a_hint(self) -> None:
        known = "there are " + ", ".join(path for path in self.pages if not path.endswith("*"))
        for path, detail in (
            ("/helth", "did you mean /health?"),
            ("/status/deep/things?x=1", "did you mean /status/deep/thing?"),
            ("/status/items/", "did you mean /status/items?"),
            ("/", known),
            ("/" + "z" * 10_000, known),
        ):
            self.assertEqual(json.loads(self.ask(path)[2]), {"error": "not found", "detail": detail})

    def test_agent_learns_that_this_is_an_admin_port(self) -> None:
        for path in ("/pico/v1/upstream/e", "/piko/v1/upstream/e"):
            status, _, body = self.ask(path)
            self.assertEqual(status, 400)
            self.assertIn("this is an admin port; set connect.url", json.loads(body)["error"])

    def test_other_methods_are_refused(self) -> None:
        for method in ("POST", "PUT", "DELETE", "FROB"):
            status, headers, body = self.ask("/health", method, "Content-Length: 2", body=b"{}")
            self.assertEqual((status, headers["allow"]), (405, "get, head"))
            self.assertEqual(json.loads(body)["error"], "method not allowed")

    def test_handler_that_raises_is_logged_and_answered_with_500(self) -> None:
        for path, error in (("/status/broken", ZeroDivisionError), ("/status/strange", TypeError)):
            status, _, body = self.ask(path)
            self.assertEqual((status, json.loads(body)), (500, {"error": "internal error"}))
            self.assertEqual(len(self.flushLoggedErrors(error)), 1)

    def test_headers_may_have_any_bytes(self) -> None:
        self.metrics = b"metric 1\n" * 1000
        client = self.connect()
        client.transport.write(
            b"GET /metrics HTTP/1.1\r\nHost: server\r\nAccept: \xff\r\nAccept-Encoding: \xff\r\n\r\n"
        )
        self.network.pump()
        self.assertIn(b" 200 OK", client.received)

    def test_server_header_is_not_sent(self) -> None:
        for path in ("/health", "/nothing"):
            self.assertNotIn("server", self.ask(path)[1])

    def test_connection_serves_pipelined_requests(self) -> None:
        client = self.connect()
        for _ in range(3):
            client.transport.write(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n" * 2)
            self.network.pump()
        self.assertEqual(client.received.count(b"200 OK"), 6)

    def test_request_body_is_discarded(self) -> None:
        status, _, _ = self.ask("/health", "GET", "Content-Length: 1000000", body=bytes(1_000_000))
        self.assertEqual(status, 200)

    def test_form_is_not_parsed(self) -> None:
        headers = ("Content-Type: multipart/form-data; boundary=x", "Content-Length: 4")
        self.assertEqual(self.ask("/health", "POST", *headers, body=b"junk")[0], 405)

    def test_slow_request_is_closed_after_the_timeout(self) -> None:
        for start in (
            b"",
            b"GET /health HTTP/1.1\r\n",
            b"GET /health HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n",
        ):
            client = self.connect()
            client.transport.write(start)
            for _ in range(29):
                client.transport.write(b"x")
                self.network.advance(1)
            self.assertEqual(client.read_ends, 0)
            self.network.advance(2)
            self.assertEqual(client.read_ends, 1)

    def test_idle_connection_is_closed_after_the_timeout(self) -> None:
        client = self.connect()
        self.network.advance(20)
        client.transport.write(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n")
        self.network.advance(29)
        self.assertEqual((client.received[:15], client.read_ends), (b"HTTP/1.1 200 OK", 0))
        self.network.advance(2)
        self.assertEqual(client.read_ends, 1)

    def test_client_that_stalls_is_disconnected(self) -> None:
        self.value = "x" * 1_000_000
        client = self.connect()
        client.transport.pauseProducing()
        client.transport.write(b"GET /status/deep/thing HTTP/1.1\r\nHost: x\r\n\r\n")
        self.network.advance(60)
        client.transport.resumeProducing()
        self.network.pump()
        self.assertEqual(client.lost, ConnectionLost)

    def test_responses_in_progress_outlive_the_port(self) -> None:
        idle, asking = self.connect(), self.connect()
        self.value = "x" * 1_000_000
        asking.transport.write(b"GET /status/deep/thing HTTP/1.1\r\nHost: x\r\n\r\n")
        self.network.pump()
        self.port.stopListening()
        self.network.advance(1)
        self.assertEqual((idle.read_ends, asking.read_ends), (1, 1))
        self.assertIn(b"x" * 1_000_000, asking.received)

    def test_malformed_request_is_refused(self) -> None:
        client = self.connect()
        client.transport.write(b"\x16\x03\x01\r\n\r\n")
        self.network.pump()
        self.assertEqual((client.received[:12], client.read_ends), (b"HTTP/1.1 400", 1))


#: What Prometheus 2.42 sends.
_PROMETHEUS = (
    "application/openmetrics-text;version=1.0.0,application/openmetrics-text;version=0.0.1;q=0.75,"
    "text/plain;version=0.0.4;q=0.5,*/*;q=0.1"
)


class NegotiationTests(SynchronousTestCase):
    def test_weights_are_parsed_leniently(self) -> None:
        for header, expected in [
            ("", {}),
            (" , ;q=1,", {}),
            ("a", {"a": 1.0}),
            ("A;Q=0.5 , b", {"a": 0.5, "b": 1.0}),
            ("a;q=0.1, a;x=1;q=0.7, a;q=0.3", {"a": 0.7}),
            ("a;q=", {"a": 0.0}),
            ("a;q=nan, b;q=inf, c;q=x", {"a": 0.0, "b": 0.0, "c": 0.0}),
        ]:
            self.assertEqual(weights(header), expected, header)

    def test_open_metrics_must_be_named_and_preferred(self) -> None:
        for header, expected in [
            (_PROMETHEUS, True),
            ("application/openmetrics-text", True),
            ("Application/OpenMetrics-Text; version=1.0.0; charset=utf-8", True),
            ("application/openmetrics-text, text/plain", True),
            ("application/openmetrics-text;q=0.5, text/plain", False),
            ("application/openmetrics-text;q=0.5, text/*;q=0.6", False),
            ("application/openmetrics-text;q=0", False),
            ("text/plain;version=0.0.4", False),
            ("*/*", False),
            ("", False),
        ]:
            self.assertIs(prefers_open_metrics(header), expected, header)

    def test_gzip_must_be_named(self) -> None:
        for header, expected in [
            ("gzip", True),
            ("deflate, GZIP;q=0.5", True),
            ("gzip;q=0", False),
            ("identity", False),
            ("*", False),
            ("", False),
        ]:
            self.assertIs(accepts_gzip(header), expected, header)
