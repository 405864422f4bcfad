"""Tests for :mod:`pico.net.web_client`: redirects and proxies. Those of its users have the rest."""

from __future__ import annotations

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from pico.errors import PicoError
from pico.net.web_client import MAX_REDIRECTS, Document, WebClient
from pico.testing import MemoryNetwork
from tests.unit.agent.agent_network import Service
from tests.unit.net.tls import Authority


def response(status: int, location: str = "") -> bytes:
    line = f"Location: {location}\r\n" if location else ""
    return f"HTTP/1.1 {status} x\r\n{line}Content-Length: 0\r\n\r\n".encode()


class WebClientTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.authority = Authority()

    def serve(self, host: str, answer: bytes, *, secure: bool = False) -> Service:
        secured = self.authority.secured if secure else None
        return Service(self.network.host(host), 443 if secure else 80, answer, secured=secured)

    def fetch(self, url: str, body: bytes | None = None, **environment: str) -> Deferred[Document]:
        host = self.network.host("client")
        client = WebClient(
            host,
            connect_timeout=3,
            max_body=100,
            trust=self.authority.trust,
            max_redirects=MAX_REDIRECTS,
            environment=environment,
        )
        fetching = Deferred.fromCoroutine(client.request("GET" if body is None else "POST", url, body=body))
        self.network.pump()
        return fetching

    def test_redirects_are_followed(self) -> None:
        self.serve("old", response(301, "https://new/keys"))
        new = self.serve("new", response(200), secure=True)
        self.assertEqual(self.successResultOf(self.fetch("http://old/")).status, 200)
        self.assertTrue(new.last.received.startswith(b"GET /keys HTTP/1.1\r\n"))

    def test_redirects_are_not_followed_to_weaker_schemes_or_for_ever(self) -> None:
        self.serve("plain", response(200))
        self.serve("secure", response(302, "http://plain/"), secure=True)
        self.serve("file", response(302, "file:///etc/passwd"))
        self.serve("malformed", response(302, "http://["))
        endless = self.serve("endless", response(307, "/again"))
        for url, reason in (
            ("https://secure", "it redirects from https to http"),
            ("http://file", "it redirects from http to file"),
            ("http://malformed", "it redirects to a malformed URL"),
            ("http://endless", f"it redirects more than {MAX_REDIRECTS} times"),
        ):
            self.assertEqual(str(self.failureResultOf(self.fetch(url), PicoError).value), reason)
        self.assertEqual(len(endless.peers), MAX_REDIRECTS + 1)

    def test_requests_with_a_body_are_not_redirected(self) -> None:
        self.serve("old", response(307, "http://new/"))
        self.assertEqual(self.successResultOf(self.fetch("http://old/", b"signed")).status, 307)

    def test_proxy_leads_to_https_servers(self) -> None:
        proxy = Service(self.network.host("proxy"), 3128, b"HTTP/1.1 403 Forbidden\r\n\r\n")
        refused = self.failureResultOf(self.fetch("https://keys.example/", HTTPS_PROXY="proxy:3128"), PicoError)
        self.assertEqual(
            str(refused.value), "proxy http://proxy:3128: 403 Forbidden; ask its operator for access to this host"
        )
        self.assertTrue(proxy.last.received.startswith(b"CONNECT keys.example:443 HTTP/1.1\r\n"))
