"""Error responses when something behind the node fails. A failure never looks like a success."""

from __future__ import annotations

import json
import socket
import time
from typing import ClassVar

from tests.system.case import Node, SharedTestbedTestCase, SystemTestCase, Testbed
from tests.system.http_client import Broken, Response, request_bytes
from tests.system.pattern import PatternCheck, pattern
from tests.system.processes import eventually, free_port
from tests.system.services import HTTPService


class ErrorMixin:
    """Checks error responses."""

    def check_error(self, response: Response, status: int, error: str) -> dict[str, str]:
        """Check status and text of an error, which must be JSON that browsers do not sniff."""
        assert (response.status, response.framing) == (status, "length"), response
        assert response.header("content-type") == "application/json", response
        assert response.header("x-content-type-options") == "nosniff", response
        assert response.body.endswith(b"}\n"), response
        content: dict[str, str] = json.loads(response.body)
        assert content.pop("error") == error, response
        assert content.pop("request_id") == response.header("x-request-id"), response
        assert set(content) <= {"detail"}, response
        return content


class ErrorTests(ErrorMixin, SharedTestbedTestCase):
    node: Node
    service: HTTPService
    dead_port: ClassVar[int]

    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        """Start a working service, one that is down, and a node with short timeouts."""
        cls.service = testbed.run(HTTPService("s"))
        cls.dead_port = free_port()
        cls.node = testbed.node({"proxy.timeout": "1s"})
        testbed.agent(cls.node, "e", cls.service.port)
        testbed.agent(cls.node, "down", cls.dead_port)

    def test_endpoint_without_an_upstream_is_502(self) -> None:
        self.check_error(self.node.fetch(endpoint="missing"), 502, "no available upstreams")
        self.check_error(self.node.fetch(endpoint=None, host="missing.example.com"), 502, "no available upstreams")

    def test_request_without_an_endpoint_is_400(self) -> None:
        for host in ("localhost", "localhost:8000", "127.0.0.1", "127.0.0.1:8000", "[::1]:8000", "[::1]"):
            self.check_error(self.node.fetch(endpoint=None, host=host), 400, "missing endpoint id")
        self.check_error(self.node.fetch(endpoint="", host="localhost"), 400, "missing endpoint id")

    def test_request_with_two_endpoints_is_400(self) -> None:
        response = self.node.fetch(headers=[("x-piko-endpoint", "other")])
        self.assertEqual(response.status, 400)
        self.assertEqual(self.node.fetch("/same", headers=[("x-piko-endpoint", "e")]).status, 200)

    def test_endpoint_is_found_in_every_header_and_in_the_host(self) -> None:
        for request in (
            {"endpoint": "e"},
            {"endpoint": None, "headers": [("X-Piko-Endpoint", "e")]},
            {"endpoint": None, "host": "e.example.com"},
            {"endpoint": None, "host": "E.Example.COM:8000"},
        ):
            self.assertEqual(self.node.fetch("/x", **request).body, b"s: GET /x\n")
        self.check_error(self.node.fetch(endpoint="E"), 502, "no available upstreams")

    def test_service_that_is_down_is_502(self) -> None:
        for method in ("GET", "POST"):
            response = self.node.fetch("/", method, endpoint="down", body=b"x" if method == "POST" else None)
            self.check_error(response, 502, "upstream unreachable")
            self.assertFalse([name for name, _ in response.headers if name.startswith(("x-pico", "x-piko"))])
        late = HTTPService("late", self.dead_port)
        late.start()
        try:
            self.assertEqual(self.node.fetch("/up", endpoint="down").body, b"late: GET /up\n")
        finally:
            late.close()
        self.check_error(self.node.fetch("/again", endpoint="down"), 502, "upstream unreachable")

    def test_browser_gets_a_page(self) -> None:
        accept = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"
        for endpoint, error in (("missing", b"no available upstreams"), ("down", b"upstream unreachable")):
            response = self.node.fetch(endpoint=endpoint, headers=[("Accept", accept)])
            self.assertEqual(response.status, 502)
            self.assertTrue(response.header("content-type").startswith("text/html"))
            self.assertEqual(response.header("x-content-type-options"), "nosniff")
            self.assertIn(error, response.body)
            self.assertIn(b"<!doctype html>", response.body[:100].lower())
        for accept in ("*/*", "application/json", "text/plain"):
            response = self.node.fetch(endpoint="missing", headers=[("Accept", accept)])
            self.assertEqual(response.header("content-type"), "application/json", accept)

    def test_error_response_to_head_has_no_body(self) -> None:
        with self.node.client() as client:
            for _ in range(3):
                client.send(request_bytes("HEAD", "/", endpoint="missing"))
                self.assertEqual(client.response("HEAD").status, 502)
            self.assertEqual(client.get("/x").status, 200)

    def test_connection_is_kept_after_an_error_response(self) -> None:
        with self.node.client() as client:
            for _ in range(3):
                client.send(request_bytes("POST", "/", endpoint="missing", body=b"x" * 1000))
                response = client.response("POST")
                self.check_error(response, 502, "no available upstreams")
                if not response.keep_alive:
                    break
                self.assertEqual(client.get("/x").body, b"s: GET /x\n")

    def test_large_upload_without_an_upstream_gets_a_readable_response(self) -> None:
        for _ in range(3):
            with self.node.client() as client:
                client.send(request_bytes("POST", "/", endpoint="missing", headers=[("Content-Length", "100000000")]))
                client.send(b"x" * 500_000)
                self.check_error(client.response("POST"), 502, "no available upstreams")

    def test_late_response_head_is_504(self) -> None:
        with self.node.client() as client:
            for method in ("GET", "POST"):
                began = time.monotonic()
                body = b"hello" if method == "POST" else None
                client.send(request_bytes(method, "/silent", body=body))
                self.check_error(client.response(method), 504, "upstream timeout")
                self.assertGreaterEqual(time.monotonic() - began, 0.9)
            self.assertEqual(client.get("/x").status, 200)

    def test_long_responses_are_not_limited(self) -> None:
        with self.node.client() as client:
            client.send(request_bytes("GET", "/sse/long"))
            eventually(lambda: self.service.waiting["/sse/long"], "the reader")
            began = time.monotonic()
            self.service.push("long", "first")
            eventually(lambda: time.monotonic() - began > 2.5, "the time limit to pass")
            self.service.push("long", "last")
            self.service.push("long", "")
            self.assertEqual(client.response().body, b"data: first\n\ndata: last\n\n")

    def test_slow_uploads_are_not_limited(self) -> None:
        body = pattern(0, 1000)
        request = request_bytes("POST", "/echo", body=body)
        with self.node.client() as client:
            client.send(request[:-500])
            began = time.monotonic()
            eventually(lambda: time.monotonic() - began > 2.5, "the time limit to pass")
            client.send(request[-500:])
            self.assertEqual(client.response("POST").body, body)

    def test_service_that_sends_no_valid_response_is_502(self) -> None:
        for target in (
            "/hang-up",
            "/raw?bytes=hello",
            "/raw?bytes=HTTP/1.1%20200%20OK%0D%0AContent-Length%200%0D%0A%0D%0A",
            "/raw?bytes=HTTP/1.1%20200%20OK%0D%0AContent-Length:%20-1%0D%0A%0D%0A",
            "/raw?bytes=HTTP/1.1%20200%20OK%0D%0AContent-Length:%201%0D%0AContent-Length:%202%0D%0A%0D%0Aab",
            "/raw?bytes=HTTP/2.0%20200%20OK%0D%0A%0D%0A",
        ):
            for method in ("GET", "POST"):
                response = self.node.fetch(target, method, body=b"x" if method == "POST" else None)
                self.check_error(response, 502, "upstream unreachable")

    def test_incomplete_response_is_visibly_broken(self) -> None:
        for framing, how in (
            ("length", "close"),
            ("length", "reset"),
            ("chunked", "close"),
            ("chunked", "reset"),
            ("close", "reset"),
        ):
            for size in (0, 1000, 300_000):
                for version in ("1.1", "1.0"):
                    target = f"/die?framing={framing}&how={how}&n={size}"
                    what = (target, version)
                    if size == 0 and how == "reset":
                        # If the reset overtakes the head, the status is 502.
                        try:
                            response = self.node.fetch(target, version=version)
                        except Broken:
                            continue
                        self.assertEqual(response.status, 502, what)
                        continue
                    self.assertRaises(Broken, self.node.fetch, target, version=version)
        self.assertEqual(self.node.fetch("/after").status, 200)

    def test_malformed_chunks_break_the_response(self) -> None:
        target = (
            "/raw?bytes=HTTP/1.1%20200%20OK%0D%0ATransfer-Encoding:%20chunked%0D%0A%0D%0A3%0D%0Aabc%0D%0Anonsense%0D%0A"
        )
        self.assertRaises(Broken, self.node.fetch, target)

    def test_reserved_paths_never_reach_a_service(self) -> None:
        for target in ("/_pico/x", "/_piko/v1/tcp/e"):
            self.check_error(self.node.fetch(target), 404, "not found")
            self.assertEqual(self.service.counts[target], 0)


class SlowServiceTests(ErrorMixin, SystemTestCase):
    def test_slow_connect_is_504(self) -> None:
        listener = socket.socket()
        self.addCleanup(listener.close)
        listener.bind(("127.0.0.1", 0))
        listener.listen(0)
        port = listener.getsockname()[1]
        # This request and the next one fill the queue, so further requests get no response.
        for _ in range(4):
            filler = socket.socket()
            self.addCleanup(filler.close)
            filler.setblocking(False)
            filler.connect_ex(("127.0.0.1", port))
        node = self.testbed.node()
        self.testbed.agent(node, "slow", port, {"timeout": "1s"})
        for _ in range(2):
            response = node.fetch("/", endpoint="slow")
            self.check_error(response, 504, "upstream timeout")

    def test_service_killed_during_a_download_breaks_the_response(self) -> None:
        program, port = self.testbed.service_program("s")
        node = self.testbed.node()
        self.testbed.agent(node, "e", port)
        clients = [node.client() for _ in range(6)]
        for number, client in enumerate(clients):
            client.send(request_bytes("GET", f"/bytes?n=1000000000&framing={('length', 'chunked')[number % 2]}"))
            client.wait_for_bytes(500_000)
        program.kill()
        for client in clients:
            self.assertRaises(Broken, client.response, sink=PatternCheck())
            client.close()
        self.check_error(node.fetch("/"), 502, "upstream unreachable")
        self.testbed.service_program("s", port)
        self.assertEqual(node.fetch("/back").body, b"s: GET /back\n")
