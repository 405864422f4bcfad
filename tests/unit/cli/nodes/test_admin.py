from __future__ import annotations

from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

from twisted.trial.unittest import SynchronousTestCase

from pico.cli.admin_client import fetch, parse_admin_url, route
from pico.cli.nodes.control import describe_result
from pico.errors import PicoError
from pico.runtime.terminal import printable


class _Empty(BaseHTTPRequestHandler):
    """Responds as Piko does to health checks."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *arguments: object) -> None:
        pass


class URLTests(SynchronousTestCase):
    def test_valid_urls(self) -> None:
        for text, shown in [
            ("http://localhost:8002", "http://localhost:8002"),
            ("localhost:8002", "http://localhost:8002"),
            ("localhost", "http://localhost:8002"),
            ("admin.example.com", "https://admin.example.com"),
            ("https://Admin.example.com/pico/", "https://admin.example.com/pico"),
            ("http://[::1]:8002", "http://[::1]:8002"),
            ("[::1]:8002/", "http://[::1]:8002"),
        ]:
            self.assertEqual(str(parse_admin_url(text)), shown)

    def test_invalid_urls_are_rejected_without_repeating_a_password(self) -> None:
        for text in [
            "",
            "ftp://localhost",
            "http://",
            "http://localhost:x",
            "http://localhost:99999",
            "http://[::1",
            "http://localhost:8002?forward=x",
            "http://localhost#x",
            "http://user:secret@localhost",
            "http://local host",
            "http://localhost/\n",
            "http://localh\u00f6st",
        ]:
            error = self.assertRaises(ValueError, parse_admin_url, text)
            self.assertNotIn("secret", str(error))

    def test_health_check_needs_no_body(self) -> None:
        server = HTTPServer(("127.0.0.1", 0), _Empty)
        self.addCleanup(server.server_close)
        url = parse_admin_url(f"http://127.0.0.1:{server.server_port}")
        for path, refused in (("/health", False), ("/ready", False), ("/status/cluster/nodes", True)):
            thread = Thread(target=server.handle_request)
            thread.start()
            try:
                fetch(url, path, 5)
            except PicoError as error:
                self.assertIn("the response is not JSON", str(error))
                self.assertTrue(refused)
            else:
                self.assertFalse(refused)
            thread.join()

    def test_names_and_arguments_are_encoded(self) -> None:
        self.assertEqual(route("status", "cluster", "nodes"), "/status/cluster/nodes")
        self.assertEqual(route("a", "../b?c/\u00e9"), "/a/..%2Fb%3Fc%2F%C3%A9")
        self.assertEqual(route("a", endpoint=None, limit=3), "/a?limit=3")
        self.assertEqual(route("a", endpoint="x &y"), "/a?endpoint=x+%26y")

    def test_control_characters_are_replaced(self) -> None:
        self.assertEqual(printable("a\x1b[2J\x9b\n\u00e9"), "a\ufffd[2J\ufffd\ufffd\u00e9")


class DescribeResultTests(SynchronousTestCase):
    def test_result_is_described_and_safe_for_terminals(self) -> None:
        for answer, text in [
            (
                {"id": "n", "status": "leaving", "changed": True, "upstreams": 2},
                "node n is leaving; it has 2 tunnels",
            ),
            ({"id": "n", "status": "active", "upstreams": 1}, "node n is active (unchanged); it has 1 tunnel"),
            (
                {"id": "\x1b[2J", "status": "a\nb", "changed": True, "upstreams": "\x9b"},
                "node \N{REPLACEMENT CHARACTER}[2J is a\N{REPLACEMENT CHARACTER}b; it has "
                "\N{REPLACEMENT CHARACTER} tunnels",
            ),
            ([], "node  is  (unchanged); it has  tunnels"),
        ]:
            self.assertEqual(describe_result(answer), text)
