"""Tests for :mod:`pico.node.proxy.middleware`."""

from __future__ import annotations

from typing import Literal

from twisted.trial.unittest import SynchronousTestCase

from pico.net.http.exchange import Exchange, Stage
from pico.net.http.responses import Response
from pico.node.proxy.domains import HostRoute
from pico.node.proxy.middleware import HSTS, Middleware
from pico.wire.http1.events import ResponseHead
from tests.unit.node.proxy.intermediary import OneUpstream, ProxyIntermediary, make_proxy_port


class Greeting(Middleware):
    """Adds a header with the name of the user."""

    def response(self, exchange: Exchange, head: ResponseHead, lines: list[bytes]) -> list[bytes]:
        lines.append(b"X-Hello: " + exchange.head.fields.value(b"x-user"))
        return lines


class Slow(Middleware):
    """Keeps requests pending."""

    def __init__(self) -> None:
        self.asked: list[Exchange] = []

    def request(self, exchange: Exchange, route: HostRoute) -> Literal[Stage.PENDING]:
        self.asked.append(exchange)
        return Stage.PENDING


class RequestTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.intermediary = ProxyIntermediary()
        self.rule = Slow()
        self.port = make_proxy_port(self.intermediary, OneUpstream(self.intermediary.services[0]), rules=[self.rule])
        self.intermediary.port = self.port
        self.client = self.intermediary.request(b"POST / HTTP/1.1\r\nHost: e.example\r\nContent-Length: 2\r\n\r\nhi")
        self.assertEqual(self.client.received, b"")

    def test_request_goes_on_when_a_rule_has_decided(self) -> None:
        self.port.decided(self.rule.asked[0])
        self.intermediary.pump()
        (peer,) = self.intermediary.services[0].peers
        self.assertTrue(peer.received.endswith(b"\r\n\r\nhi"))
        self.intermediary.say(peer, b"HTTP/1.1 204 No Content\r\n\r\n")
        self.assertIn(b" 204 ", self.client.received)

    def test_rule_responds_later_and_once(self) -> None:
        for status in (403, 404):
            self.port.decided(self.rule.asked[0], Response(status, b"no"))
            self.intermediary.pump()
        self.assertIn(b" 403 ", self.client.received)
        self.assertNotIn(b" 404 ", self.client.received)
        self.assertEqual(self.intermediary.services[0].peers, [])

    def test_rule_that_does_not_decide_in_time_costs_the_request(self) -> None:
        self.intermediary.advance(31)
        self.assertIn(b" 504 ", self.client.received)
        self.port.decided(self.rule.asked[0])
        self.assertEqual(self.intermediary.services[0].peers, [])

    def test_decision_for_a_client_that_has_gone_is_ignored(self) -> None:
        self.client.transport.abortConnection()
        self.intermediary.pump()
        self.port.decided(self.rule.asked[0])
        self.assertEqual(self.intermediary.services[0].peers, [])


class ResponseTests(SynchronousTestCase):
    def connect(self, rule: Middleware) -> None:
        """Make a port with a rule."""
        self.intermediary = ProxyIntermediary()
        self.intermediary.port = make_proxy_port(
            self.intermediary, OneUpstream(self.intermediary.services[0]), rules=[rule]
        )

    def lines(self, user: bytes = b"", own: bytes = b"") -> list[bytes]:
        """Return the header lines that a new client gets after those of the service.

        :param own: a line of the service.
        """
        client = self.intermediary.request(b"GET / HTTP/1.1\r\nHost: e.example\r\nX-User: " + user + b"\r\n\r\n")
        self.intermediary.say(
            self.intermediary.services[0].peers[-1], b"HTTP/1.1 204 No Content\r\nA: b\r\n" + own + b"\r\n"
        )
        return client.received.partition(b"\r\nA: b\r\n")[2].split(b"\r\n")[:-2]

    def test_line_for_one_user_never_reaches_another_although_services_repeat_their_headers(self) -> None:
        self.connect(Greeting())
        for user in (b"ada", b"grace", b"ada"):
            self.assertEqual(self.lines(user), [b"X-Hello: " + user])

    def test_service_decides_itself_how_long_browsers_use_only_https(self) -> None:
        self.connect(HSTS([b"Strict-Transport-Security: max-age=60"]))
        own = b"strict-transport-security: max-age=0"
        self.assertEqual(self.lines(), [b"Strict-Transport-Security: max-age=60"])
        self.assertEqual(self.lines(own=own + b"\r\n"), [own])
