"""Tests for :mod:`pico.node.proxy.headers`."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import DEFAULT_TENANT, EndpointKey, TenantId
from pico.errors import RemoteProtocolError
from pico.node.proxy.headers import (
    HeaderRule,
    TrustedProxies,
    header_rule,
    named_endpoint,
    request_lines,
    response_lines,
)
from pico.wire.http1.events import RequestHead
from pico.wire.http1.headers import HeaderCache
from tests.heads import request_head, response_head

E = EndpointKey(DEFAULT_TENANT, "e")
TRUSTED = TrustedProxies(["192.0.2.1"])
UNTRUSTED = TrustedProxies(())


class HeaderRuleTests(SynchronousTestCase):
    def test_hop_by_hop_headers_pico_headers_and_forged_ones_are_dropped(self) -> None:
        for name, rule in [
            (b"accept", HeaderRule.PASS),
            (b"authorization", HeaderRule.AUTHORIZATION),
            (b"x-picolo", HeaderRule.PASS),
            (b"x-pico-node", HeaderRule.DROP),
            (b"x-piko-forward", HeaderRule.DROP),
            (b"x-piko-authorization", HeaderRule.DROP),
            (b"x-pico-endpoint", HeaderRule.ENDPOINT),
            (b"connection", HeaderRule.DROP),
            (b"keep-alive", HeaderRule.DROP),
            (b"transfer-encoding", HeaderRule.DROP),
            (b"proxy-authorization", HeaderRule.DROP),
            (b"host", HeaderRule.HOST),
            (b"te", HeaderRule.TE),
            (b"x-real-ip", HeaderRule.FORWARDED),
            (b"access_key", HeaderRule.PASS),
            (b"x_forwarded_for", HeaderRule.DROP),
            (b"x-forwarded_proto", HeaderRule.DROP),
            (b"x_real_ip", HeaderRule.DROP),
            (b"x_pico_endpoint", HeaderRule.DROP),
            (b"remote_user", HeaderRule.DROP),
            (b"remote.user", HeaderRule.DROP),
            (b"x.real.ip", HeaderRule.DROP),
            (b"x.forwarded-for", HeaderRule.DROP),
            (b"x~forwarded~for", HeaderRule.DROP),
            (b"x.piko.endpoint", HeaderRule.DROP),
            (b"proxy", HeaderRule.DROP),
            (b"app.version", HeaderRule.PASS),
            (b"content_length", HeaderRule.DROP),
        ]:
            self.assertEqual(header_rule(name), rule, name)


class RequestLinesTests(SynchronousTestCase):
    def _lines(self, *lines: bytes, trusted: bool = False, secure: bool = False) -> list[bytes]:
        head = request_head(b"\r\n".join([b"GET / HTTP/1.1", b"Host: e.x", *lines, b"", b""]), header_rule)
        return request_lines(
            head, E, peer="192.0.2.1", secure=secure, trusted_proxies=TRUSTED if trusted else UNTRUSTED
        )

    def test_headers_are_passed_on_unchanged_and_in_order_and_the_client_is_added(self) -> None:
        self.assertEqual(
            self._lines(b"Accept:  a/b", b"x-pico-endpoint: e", b"Cookie: c", b"Authorization: Basic x"),
            [
                b"Accept:  a/b",
                b"Cookie: c",
                b"Authorization: Basic x",
                b"CDN-Loop: pico",
                b"Host: e.x",
                b"X-Forwarded-For: 192.0.2.1",
                b"X-Forwarded-Host: e.x",
                b"X-Forwarded-Proto: http",
            ],
        )

    def test_headers_named_by_connection_are_dropped(self) -> None:
        lines = self._lines(b"Connection: close, X-Secret", b"X-Secret: 1", b"X-Other: 2")
        self.assertIn(b"X-Other: 2", lines)
        self.assertEqual([line for line in lines if b"Secret" in line or b"Connection" in line], [])

    def test_forwarded_headers_of_an_untrusted_client_are_replaced(self) -> None:
        lines = self._lines(
            b"X-Forwarded-For: 10.0.0.1",
            b"X-Forwarded-Proto: https",
            b"X-Forwarded-Prefix: /chosen",
            b"X-Real-IP: 10.0.0.1",
            b"Forwarded: for=10.0.0.1",
        )
        self.assertEqual(
            lines,
            [
                b"CDN-Loop: pico",
                b"Host: e.x",
                b"X-Forwarded-For: 192.0.2.1",
                b"X-Forwarded-Host: e.x",
                b"X-Forwarded-Proto: http",
            ],
        )

    def test_forwarded_headers_of_a_trusted_proxy_are_extended(self) -> None:
        lines = self._lines(b"X-Forwarded-For: 198.51.100.7, 10.0.0.9", b"X-Forwarded-Proto: https", trusted=True)
        self.assertEqual(
            lines,
            [
                b"CDN-Loop: pico",
                b"Host: e.x",
                b"X-Forwarded-For: 198.51.100.7, 10.0.0.9, 192.0.2.1",
                b"X-Forwarded-Proto: https",
                b"X-Forwarded-Host: e.x",
            ],
        )

    def test_service_learns_the_port_in_the_url_of_the_client(self) -> None:
        for host, lines, trusted, ports in (
            (b"e.x:8443", [], False, [b"8443"]),
            (b"[::1]:8000", [b"X-Forwarded-Port: 1"], False, [b"8000"]),
            (b"e.x", [b"X-Forwarded-Port: 1", b"X-Forwarded-Host: a:2"], False, []),
            (b"[::1]", [], False, []),
            (b"8000", [], False, []),
            (b"e.x:8000", [b"X-Forwarded-Port: 443"], True, [b"443"]),
            (b"e.x:8000", [b"X-Forwarded-Host: a:8443, b:1"], True, [b"8443"]),
            (b"e.x:8000", [b"X-Forwarded-Host: a"], True, []),
        ):
            head = request_head(
                b"\r\n".join([b"GET / HTTP/1.1", b"Host: " + host, *lines, b"", b""]), HeaderCache(header_rule)
            )
            proxies = TRUSTED if trusted else UNTRUSTED
            found = request_lines(head, E, peer="192.0.2.1", secure=False, trusted_proxies=proxies)
            self.assertEqual(
                [line[18:] for line in found if line.startswith(b"X-Forwarded-Port")], ports, (host, lines)
            )

    def test_only_trailers_is_passed_on_of_te(self) -> None:
        self.assertIn(b"TE: trailers", self._lines(b"TE: gzip, trailers"))
        self.assertNotIn(b"TE: gzip", self._lines(b"TE: gzip"))

    def test_node_adds_itself_to_those_that_a_request_has_passed(self) -> None:
        lines = self._lines(b"CDN-Loop: a.example; hops=1", b"cdn-loop: pico")
        self.assertIn(b"CDN-Loop: a.example; hops=1, pico, pico", lines)

    def test_client_that_uses_tls_is_described_by_x_forwarded_proto(self) -> None:
        self.assertIn(b"X-Forwarded-Proto: https", self._lines(secure=True))


class CacheTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.cache = HeaderCache(header_rule)

    def request(self, target: bytes = b"/") -> RequestHead:
        return request_head(b"GET " + target + b" HTTP/1.1\r\nHost: e.x\r\nA: b\r\n\r\n", self.cache)

    def test_request_lines_are_reused_only_when_everything_they_depend_on_is_equal(self) -> None:
        contexts: list[tuple[bytes, EndpointKey, str, bool, TrustedProxies]] = [
            (b"/", E, "192.0.2.1", False, UNTRUSTED),
            (b"http://f.x/", E, "192.0.2.1", False, UNTRUSTED),
            (b"/", EndpointKey(DEFAULT_TENANT, "f"), "192.0.2.1", False, UNTRUSTED),
            (b"/", EndpointKey(TenantId("t"), "e"), "192.0.2.1", False, UNTRUSTED),
            (b"/", E, "192.0.2.2", False, UNTRUSTED),
            (b"/", E, "192.0.2.1", True, UNTRUSTED),
            (b"/", E, "192.0.2.1", False, TRUSTED),
        ]
        results = []
        for target, key, peer, secure, trusted in contexts:
            # The cache holds one entry, so each row follows the first row, from which it differs in one field.
            first = request_lines(self.request(b"/"), E, peer="192.0.2.1", secure=False, trusted_proxies=UNTRUSTED)
            made, again = (
                request_lines(self.request(target), key, peer=peer, secure=secure, trusted_proxies=trusted)
                for _ in range(2)
            )
            self.assertIs(made, again)
            results.append(made is first)
        self.assertEqual(results, [True, *[False] * (len(contexts) - 1)])

    def test_response_lines_are_reused_only_for_the_same_endpoint_and_tenant(self) -> None:
        data = b"HTTP/1.1 200 OK\r\nA: b\r\n\r\n"
        results = []
        for key in (E, EndpointKey(DEFAULT_TENANT, "f"), EndpointKey(TenantId("t"), "e")):
            made, again = (response_lines(response_head(data, self.cache), key) for _ in range(2))
            self.assertIs(made, again)
            results.append(made)
        self.assertEqual(len({id(lines) for lines in results}), 3)

    def test_named_endpoint_is_the_same_if_the_headers_are_cached(self) -> None:
        for lines, endpoint in ((b"", ""), (b"x-pico-endpoint: f\r\nConnection: x-pico-endpoint\r\n", "f")):
            for _ in range(2):
                head = request_head(b"GET / HTTP/1.1\r\nHost: e.x\r\n" + lines + b"\r\n", self.cache)
                self.assertEqual(named_endpoint(head), endpoint)
                request_lines(head, E, peer="192.0.2.1", secure=False, trusted_proxies=UNTRUSTED)


def _get(*lines: bytes) -> bytes:
    return b"\r\n".join([b"GET / HTTP/1.1", *lines, b"", b""])


class EndpointTests(SynchronousTestCase):
    def _endpoint(self, *lines: bytes) -> str:
        return named_endpoint(request_head(_get(*lines), header_rule))

    def test_header_names_the_endpoint_unchanged(self) -> None:
        table = [
            ((b"Host: a.b", b"x-pico-endpoint: My-Endpoint"), "My-Endpoint"),
            ((b"Host: a.b", b"X-Piko-Endpoint: e"), "e"),
            ((b"Host: a.b", b"x-pico-endpoint: e", b"x-piko-endpoint: e"), "e"),
            ((b"Host: a.b", b"x-pico-endpoint:"), ""),
            ((b"Host: a.b",), ""),
        ]
        for lines, endpoint in table:
            self.assertEqual(self._endpoint(*lines), endpoint, lines)

    def test_headers_that_name_different_endpoints_are_refused(self) -> None:
        for lines in (
            (b"Host: a.b", b"x-pico-endpoint: a", b"x-pico-endpoint: b"),
            (b"Host: a.b", b"x-pico-endpoint: a", b"x-piko-endpoint: b"),
        ):
            with self.assertRaises(RemoteProtocolError) as caught:
                self._endpoint(*lines)
            self.assertEqual(caught.exception.code, 400)

    def test_endpoint_that_is_not_utf8_is_refused(self) -> None:
        with self.assertRaises(RemoteProtocolError):
            self._endpoint(b"Host: a.b", b"x-pico-endpoint: \xff")

    def test_endpoint_that_is_too_long_is_refused(self) -> None:
        with self.assertRaises(RemoteProtocolError) as caught:
            self._endpoint(b"Host: a.b", b"x-pico-endpoint: " + b"e" * 256)
        self.assertEqual((caught.exception.code, caught.exception.reason), (400, "endpoint id is too long"))
