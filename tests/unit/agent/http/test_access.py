from __future__ import annotations

import json
from typing import cast

from twisted.internet.address import IPv4Address
from twisted.internet.interfaces import IAddress, IProtocol
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.http.headers import header_rule
from pico.agent.http.listener import AgentListener, ListenerSettings
from pico.base.secret_patterns import MASK
from pico.config.sections import AccessLog, Log
from pico.net.http.access_log import AccessLogger
from pico.net.http.client import FailureKind
from pico.net.http.headers import REQUEST_ID_LINE
from pico.tunnel.stream import TunnelStream
from pico.wire.http1.headers import HeaderCache
from tests.log_events import keep_log_events
from tests.unit.net.http.intermediary import MemoryIntermediary, Peer


class Stream:
    def __init__(self, intermediary: MemoryIntermediary) -> None:
        self._gateway = intermediary
        self.node = Peer()

    def attach(self, protocol: IProtocol) -> None:
        self._gateway.connect(self.node, protocol)

    def getPeer(self) -> IAddress:
        return IPv4Address("TCP", "198.51.100.9", 8001)


class AccessLogTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.log = keep_log_events(self)
        self.intermediary = MemoryIntermediary()
        self.intermediary.cache = HeaderCache(header_rule, skip_first=REQUEST_ID_LINE)
        self.service = self.intermediary.services[0]
        self.node = self._serve()

    def _serve(self, enabled: bool = True) -> Peer:
        listener = AgentListener(
            ListenerSettings(endpoint="e", service="http://localhost:4000"),
            backend=self.service,
            access_log=AccessLogger(AccessLog(disable=not enabled), Log(), "proxy.http.access"),
            cache=self.intermediary.cache,
            deadlines=self.intermediary.deadlines,
            on_served=None,
        )
        stream = Stream(self.intermediary)
        listener.serve(cast(TunnelStream, cast(object, stream)))
        return stream.node

    def _ask(self, *lines: bytes, target: bytes = b"/") -> None:
        self.intermediary.say(self.node, b"\r\n".join([b"GET " + target + b" HTTP/1.1", *lines, b"Host: h", b"", b""]))

    def _answer(self) -> list[bytes]:
        peer = self.service.peers[-1]
        lines = peer.take().split(b"\r\n")
        self.intermediary.say(peer, b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
        return lines

    def test_request_id_reaches_the_service_and_the_log(self) -> None:
        for each in (b"r1", b"r2", b"r2"):
            self._ask(b"X-Request-Id: " + each, b"Accept: a")
            self.assertEqual(
                self._answer()[1:4],
                [b"X-Request-Id: " + each, b"Accept: a", b"Host: h"],
            )
        self._ask(b"Accept: a")
        self.assertEqual(self._answer()[1:3], [b"Accept: a", b"Host: h"])
        self.assertEqual([record.request_id for record in self.log.records()], ["r1", "r2", "r2", ""])

    def test_request_id_may_follow_other_headers(self) -> None:
        self._ask(b"Accept: a", b"x-request-id: r1")
        self.assertIn(b"x-request-id: r1", self._answer())
        self.assertEqual([record.request_id for record in self.log.records()], ["r1"])

    def test_request_id_named_by_connection_is_removed(self) -> None:
        self._ask(b"X-Request-Id: r1", b"Connection: x-request-id")
        self.assertEqual([line for line in self._answer() if b"equest" in line], [])

    def test_error_response_has_the_request_id(self) -> None:
        self.service.down = FailureKind.LOST
        self._ask(b"X-Request-Id: r1")
        head, _, body = self.node.take().partition(b"\r\n\r\n")
        self.assertIn(b"X-Request-Id: r1", head.split(b"\r\n"))
        self.assertEqual(json.loads(body)["request_id"], "r1")

    def test_access_log_names_client_tunnel_and_service(self) -> None:
        self._ask(b"X-Request-Id: r1", b"X-Forwarded-For: 203.0.113.7, 10.0.0.1", target=b"/x?token=s3cr3t")
        self.intermediary.clock.advance(0.5)
        self._answer()
        (record,) = self.log.records()
        self.assertEqual((record.client, record.tunnel), ("203.0.113.7, 10.0.0.1", "198.51.100.9:8001"))
        self.assertEqual((record.endpoint, record.service), ("e", "http://localhost:4000"))
        self.assertEqual((record.path, record.status, record.request_id), (f"/x?token={MASK}", 200, "r1"))
        self.assertEqual((record.response_bytes, record.head_seconds, record.seconds), (2, 0.5, 0.5))

    def test_disabled_access_log_writes_nothing(self) -> None:
        self.node = self._serve(enabled=False)
        self._ask(b"X-Request-Id: r1")
        self._answer()
        self.assertEqual(self.log.events, [])

    def test_malformed_request_is_logged(self) -> None:
        self.intermediary.say(self.node, b"s3cr3t\r\n\r\n")
        self.assertEqual(self.log.messages("proxy.http.access"), ["info: - - 400 e - (malformed request line)"])
        self.assertEqual(self.log.events[0]["tunnel"], "198.51.100.9:8001")

    def test_rejected_host_is_a_hint_at_the_settings_that_help(self) -> None:
        for status, body, hinted in (
            (b"403 Forbidden", b"ghosts on localhost", False),
            (b"200 OK", b"Invalid Host header", False),
            (b"403 Forbidden", b"Blocked request. This host is not allowed.", True),
            (b"400 Bad Request", b"Invalid HTTP_HOST header: 'e.test'", True),
            (b"421 Misdirected Request", b"", True),
        ):
            self.node = self._serve()
            for _ in range(2):
                self._ask()
                self.intermediary.say(
                    self.service.peers[-1], b"HTTP/1.1 %b\r\nContent-Length: %d\r\n\r\n%b" % (status, len(body), body)
                )
            hints = [line for line in self.log.messages("proxy.http") if "--rewrite-host" in line]
            self.assertEqual(len(hints), hinted, body)
            self.log.events.clear()

    def test_advice_is_logged_once_until_the_service_answers(self) -> None:
        for down in (True, True, False, True):
            self.service.down = FailureKind.UNREACHABLE if down else None
            self._ask()
            if not down:
                self._answer()
        advised = ["check that it is running" in line for line in self.log.messages("proxy.http")]
        self.assertEqual(advised, [True, False, True])

    def test_failing_service_is_a_warning_but_a_lost_client_is_not(self) -> None:
        for enabled in (True, False):
            self.node = self._serve(enabled)
            self.service.down = FailureKind.UNREACHABLE
            self._ask()
            self.service.down = None
            self._ask()
            self.intermediary.say(self.service.peers[-1], b"nonsense\r\n\r\n")
            self._ask()
            self.node.transport.abortConnection()
            self.intermediary.pump()
            self.assertEqual(
                self.log.messages("proxy.http"),
                [
                    "warn: e: http://localhost:4000 does not accept connections; check that it is running and listens "
                    "on this address (in a container, localhost is the container)",
                    "warn: e: http://localhost:4000 sent a response that is not valid HTTP/1.1: malformed status line",
                ],
            )
            self.log.events.clear()
