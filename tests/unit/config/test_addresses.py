"""Tests for :mod:`pico.config.addresses`."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.config.addresses import NodeURL, parse_node_url
from pico.errors import ConfigError


class NodeURLTests(SynchronousTestCase):
    def test_valid_urls(self) -> None:
        for text, expected in {
            "http://localhost:8001": NodeURL(False, "localhost", 8001),
            "ws://localhost:8001": NodeURL(False, "localhost", 8001),
            "https://node.example.com": NodeURL(True, "node.example.com", 443),
            "wss://node.example.com": NodeURL(True, "node.example.com", 443),
            "HTTP://Node": NodeURL(False, "node", 80),
            "http://10.0.0.1:1/": NodeURL(False, "10.0.0.1", 1),
            "http://[::1]:8001": NodeURL(False, "::1", 8001),
            "http://[2001:DB8:0::1]": NodeURL(False, "2001:db8::1", 80),
            "http://node_1:8001/base/": NodeURL(False, "node_1", 8001, "/base"),
            "http://node/a%20b//?k=v&x": NodeURL(False, "node", 80, "/a%20b", "k=v&x"),
            "https://bücher.example": NodeURL(True, "xn--bcher-kva.example", 443),
        }.items():
            self.assertEqual(parse_node_url(text), expected, text)

    def test_address_without_a_scheme_means_https_only_for_public_names(self) -> None:
        for text, expected in {
            "example.com": "https://example.com",
            "Pico.Example.com.": "https://pico.example.com.",
            "pico.example.com:8001": "https://pico.example.com:8001",
            "example.com/base?k=v": "https://example.com/base",
            "localhost": "http://localhost:8001",
            "localhost:18001": "http://localhost:18001",
            "10.0.0.5:8001": "http://10.0.0.5:8001",
            "203.0.113.5": "http://203.0.113.5:8001",
            "[::1]": "http://[::1]:8001",
            "node-1": "http://node-1:8001",
            "pico.default.svc:80": "http://pico.default.svc",
            "node.Local": "http://node.local:8001",
        }.items():
            self.assertEqual(parse_node_url(text).text, expected, text)

    def test_misspelled_scheme_is_no_host(self) -> None:
        for text in ("http//node:8001", "http:/node:8001", "http:node:8001"):
            error = self.assertRaises(ConfigError, parse_node_url, text)
            self.assertIn("did you mean http://node:8001?", str(error))
        with self.assertRaisesRegex(ConfigError, "did you mean my-node?"):
            parse_node_url("http://my\u2013node")
        for text in ("http:8001", "http", "httpd//path"):
            self.assertTrue(parse_node_url(text).host.startswith("http"))

    def test_invalid_urls(self) -> None:
        for text in (
            "",
            "8001",
            ":8001",
            "me@node",
            "example.com:port",
            "http:/node",
            "ftp://node",
            "http://",
            "http://:8001",
            "http:///path",
            "http://node:port",
            "http://node:0",
            "http://node:65536",
            "http://user@node",
            "http://user:word@node",
            "http://node/#part",
            "http://no de",
            "http://node/a b",
            "http://node/a\tb",
            "http://node/\n",
            "http://node/ü",
            "http://node/{x}",
            'http://node/?"',
            "http://[::1%25eth0]:1",
            "http://[fe80::1",
            "http://[nonsense]",
            "http://no,de",
            "http://" + "ü" * 80,
            "wss://a..b",
            "http://" + "a" * 64,
        ):
            self.assertRaises(ConfigError, parse_node_url, text)

    def test_passwords_and_queries_are_not_shown(self) -> None:
        for text in (
            "http://me:hunter2@node",
            "http://me:hunter2@",
            "http://me:hunter2@node:x",
            "http://node/a b?token=hunter2",
            "http://node:0?token=hunter2",
            "ftp://node?token=hunter2",
            "http://no,de?token=hunter2",
        ):
            error = self.assertRaises(ConfigError, parse_node_url, text)
            self.assertNotIn("hunter2", str(error))
        url = parse_node_url("ws://node:8001/base?token=hunter2")
        self.assertEqual(url.text, "http://node:8001/base")
        self.assertNotIn("hunter2", repr(url))

    def test_host_header_omits_the_default_port_and_brackets_ipv6(self) -> None:
        for text, expected in {
            "http://node": b"node",
            "http://node:443": b"node:443",
            "https://node:443": b"node",
            "http://node:8001": b"node:8001",
            "http://[::1]": b"[::1]",
            "https://[::1]:8001": b"[::1]:8001",
        }.items():
            self.assertEqual(parse_node_url(text).authority, expected)

    def test_path_is_appended_before_the_query(self) -> None:
        for text, expected in {
            "http://node": b"/x/e",
            "http://node/": b"/x/e",
            "http://node/base/": b"/base/x/e",
            "http://node/?k=v": b"/x/e?k=v",
            "http://node/base?k=v": b"/base/x/e?k=v",
        }.items():
            self.assertEqual(parse_node_url(text).target("/x/e"), expected)

    def test_advice_depends_on_whether_the_node_is_on_this_machine(self) -> None:
        for text, expected in {"localhost": "correct connect.url", "http://node:8001": "its own machine"}.items():
            self.assertTrue(parse_node_url(text).advice_if_refused.endswith(expected), text)
