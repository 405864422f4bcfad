"""Tests for :mod:`pico.node.server.client_listeners`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import cast

from twisted.internet.interfaces import IReactorTime
from twisted.internet.protocol import ServerFactory
from twisted.trial.unittest import SynchronousTestCase

from pico.node.server.client_listeners import make_redirect_site
from tests.unit.node.server.network import Client, Network


async def find(name: str) -> Sequence[tuple[str, str]]:
    return [("token", f"token.{name}")]


class RedirectTests(SynchronousTestCase):
    def request(self, request: str, port: int = 443, *, answers: bool = True) -> Client:
        net = Network()
        host = net.host("node")
        site = make_redirect_site(
            find if answers else None, {"a.org"}.__contains__, lambda: port, cast(IReactorTime, host)
        )
        host.listenTCP(80, cast(ServerFactory, site))
        client = net.request(request.replace("\n", "\r\n").encode() + b"\r\n\r\n", 80)
        client.transport.loseConnection()
        net.advance(20)
        return client

    def test_requests_are_redirected_to_the_same_url_with_https(self) -> None:
        for request, port, status, location in (
            ("GET /a?b=c HTTP/1.1\nHost: a.org", 443, 301, "https://a.org/a?b=c"),
            ("HEAD / HTTP/1.1\nHost: a.org:80", 443, 301, "https://a.org/"),
            ("GET / HTTP/1.1\nHost: a.org", 8443, 301, "https://a.org:8443/"),
            ("GET //b.org HTTP/1.1\nHost: A.org.", 443, 301, "https://a.org//b.org"),
            ("GET http://a.org/x HTTP/1.1\nHost: b.org", 443, 301, "https://a.org/x"),
            ("POST /a HTTP/1.1\nHost: a.org\nContent-Length: 0", 443, 308, "https://a.org/a"),
            ("GET /.well-known/security.txt HTTP/1.1\nHost: a.org", 443, 301, "https://a.org/.well-known/security.txt"),
        ):
            client = self.request(request, port)
            self.assertEqual(client.status, status, request)
            self.assertIn(f"\r\nLocation: {location}\r\n", client.head.decode() + "\r\n")
            self.assertEqual(client.body, b"")

    def test_other_hosts_are_refused(self) -> None:
        for host in ("", "b.org", "a.org.b.org", "a.org/", "user@a.org", "b.org:a.org", "\xff.org", "[::1]:80"):
            refused = self.request(f"GET / HTTP/1.1\nHost: {host}")
            self.assertEqual(refused.status, 400, host)
            self.assertRegex(refused.body, b"does not serve this host|invalid Host header")
            self.assertNotIn(b"Location", refused.head)

    def test_challenges_are_answered(self) -> None:
        client = self.request("GET /.well-known/acme-challenge/token HTTP/1.1\nHost: A.org:80")
        self.assertEqual((client.status, client.body), (200, b"token.a.org"))
        self.assertEqual(self.request("GET /.well-known/acme-challenge/other HTTP/1.1\nHost: a.org").status, 404)
        request = "GET /.well-known/acme-challenge/token HTTP/1.1\nHost: a.org"
        self.assertEqual(self.request(request, answers=False).status, 301)
