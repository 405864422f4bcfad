"""Tests for :mod:`pico.node.proxy.port`: request ids, access log and warnings."""

from __future__ import annotations

import json
from collections.abc import Sequence

from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from pico.base.log.text import MASK
from pico.base.names import EndpointKey
from pico.config.sections import AccessLog
from pico.net.http.client import FailureKind
from pico.node.interfaces import ISelector
from pico.node.proxy.port import ProxyPort
from tests.log_events import keep_log_events
from tests.unit.net.http.intermediary import Peer, Service
from tests.unit.node.proxy.intermediary import ProxyIntermediary, make_proxy_port

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


class Upstream(Service):
    address = "198.51.100.1:4000"


@implementer(ISelector)
class Selector:
    """Selects the first service that was not tried, for every endpoint but ``missing``."""

    def __init__(self, services: Sequence[Service]) -> None:
        self.services = services

    def choose(self, key: EndpointKey, tried: Sequence[object]) -> Service | None:
        if key.endpoint == "missing":
            return None
        return next((service for service in self.services if service not in tried), None)


class AccessTests(SynchronousTestCase):
    """A port in front of two services, whose log is collected."""

    def setUp(self) -> None:
        self.log = keep_log_events(self)
        self.intermediary = ProxyIntermediary()
        self.services = [Upstream(self.intermediary, "first"), Upstream(self.intermediary, "second")]
        self.intermediary.port = self.make_port()

    def make_port(self, enabled: bool = True, trusted: Sequence[str] = ()) -> ProxyPort:
        selector = Selector(self.services)
        return make_proxy_port(self.intermediary, selector, trusted=trusted, access_log=AccessLog(disable=not enabled))

    def get(self, client: Peer, *lines: bytes, target: bytes = b"/", endpoint: bytes = b"e") -> None:
        head = [b"GET " + target + b" HTTP/1.1", b"Host: h", b"x-pico-endpoint: " + endpoint, *lines, b"", b""]
        self.intermediary.say(client, b"\r\n".join(head))

    def respond(self, service: int = 0) -> list[bytes]:
        """Respond to a service's last request, and return its lines."""
        peer = self.services[service].peers[-1]
        lines = peer.take().split(b"\r\n")
        self.intermediary.say(peer, OK)
        return lines

    def ids(self, lines: Sequence[bytes]) -> list[bytes]:
        return [line.partition(b": ")[2] for line in lines if line.lower().startswith(b"x-request-id:")]


class RefusedTests(AccessTests):
    def test_data_that_is_not_a_request_is_logged_with_the_client_and_without_its_content(self) -> None:
        for sent, seconds, line in (
            (b"GET /s3cr3t\r\nX: s3cr3t\r\n\r\n", 0, "400 - 192.0.2.7 (malformed request line)"),
            (b"GET / HTTP/1.1\r\nX: " + b"s3cr3t" * 200_000, 0, "431 - 192.0.2.7 (head too large)"),
            (b"GET / HTTP/1.1\r\nX: s3cr3t", 11, "408 - 192.0.2.7 (request head not received in time)"),
            (b"GET / HTTP/9.9\r\nX: s3cr3t\r\n\r\n", 0, "505 - 192.0.2.7 (HTTP version not supported)"),
        ):
            self.log.events.clear()
            client = self.intermediary.client()
            self.intermediary.say(client, sent)
            self.intermediary.clock.advance(seconds)
            level = "warn" if line.startswith("5") else "info"
            self.assertEqual(self.log.messages("proxy.access"), [f"{level}: - - {line}"])
            self.assertNotIn("s3cr3t", repr(self.log.events))

    def test_refused_data_is_not_logged_when_the_access_log_is_disabled(self) -> None:
        self.intermediary.port = self.make_port(enabled=False)
        self.intermediary.say(self.intermediary.client(), b"nonsense\r\n\r\n")
        self.assertEqual(self.log.messages("proxy.access"), [])


class IdTests(AccessTests):
    def test_request_id_of_the_client_is_sent_to_the_service_first_and_logged(self) -> None:
        client = self.intermediary.client()
        for lines in ([b"X-Request-Id: mine"], [b"Accept: a", b"x-request-id: mine"]):
            self.get(client, *lines)
            seen = self.respond()
            self.assertEqual(self.ids(seen), [b"mine"])
            self.assertEqual(seen[1], b"X-Request-Id: mine")
        self.assertEqual([record.request_id for record in self.log.records()], ["mine", "mine"])

    def test_request_without_a_valid_id_gets_a_unique_one_even_if_its_headers_are_cached(self) -> None:
        client = self.intermediary.client()
        ids = []
        for lines in ([], [], [b"X-Request-Id: not good"], [b"X-Request-Id: a", b"X-Request-Id: b"]):
            self.get(client, *lines)
            ids += self.ids(self.respond())
        self.assertEqual(len(set(ids)), 4)
        self.assertTrue(all(len(each) == 32 for each in ids), ids)
        self.assertEqual([record.request_id.encode() for record in self.log.records()], ids)

    def test_request_id_is_not_cached_with_the_other_headers(self) -> None:
        client = self.intermediary.client()
        for number in (b"1", b"2", b"3"):
            self.get(client, b"Accept: a")
            self.assertEqual(len(self.ids(self.respond())[0]), 32)
            self.intermediary.say(client, b"GET / HTTP/1.1\r\nX-Request-Id: %b\r\nHost: e.x\r\n\r\n" % number)
            self.assertEqual(self.ids(self.respond()), [number])

    def test_retried_request_keeps_its_id(self) -> None:
        self.get(self.intermediary.client())
        first = self.ids(self.services[0].peers[0].take().split(b"\r\n"))
        self.intermediary.say(
            self.services[0].peers[0],
            b"HTTP/1.1 502 Bad Gateway\r\nx-pico-service: unreachable\r\nContent-Length: 0\r\n\r\n",
        )
        self.assertEqual(self.ids(self.respond(1)), first)
        self.assertEqual([(record.retries, record.status) for record in self.log.records()], [(1, 200)])

    def test_error_responses_contain_the_request_id(self) -> None:
        client = self.intermediary.client()
        for endpoint, target in ((b"missing", b"/"), (b"", b"/"), (b"e", b"/_pico/x")):
            self.get(client, b"X-Request-Id: mine", endpoint=endpoint, target=target)
            head, _, body = client.take().partition(b"\r\n\r\n")
            self.assertIn(b"X-Request-Id: mine", head.split(b"\r\n"))
            self.assertEqual(json.loads(body)["request_id"], "mine")

    def test_request_id_in_a_services_response_is_passed_on_unchanged(self) -> None:
        client = self.intermediary.client()
        self.get(client)
        self.respond()
        self.assertEqual(self.ids(client.take().split(b"\r\n")), [])
        self.get(client)
        self.intermediary.say(
            self.services[0].peers[-1], b"HTTP/1.1 200 OK\r\nX-Request-Id: its own\r\nContent-Length: 0\r\n\r\n"
        )
        self.assertEqual(self.ids(client.take().split(b"\r\n")), [b"its own"])


class RecordTests(AccessTests):
    def test_record_has_client_endpoint_tunnel_and_times(self) -> None:
        client = self.intermediary.client()
        self.get(client, b"X-Request-Id: r1", target=b"/x?y=1&token=s3cr3t")
        self.intermediary.clock.advance(0.5)
        peer = self.services[0].peers[-1]
        self.intermediary.say(peer, b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\no")
        self.intermediary.clock.advance(0.25)
        self.intermediary.say(peer, b"k")
        (record,) = self.log.records()
        self.assertEqual((record.client, record.tunnel), ("192.0.2.7", "198.51.100.1:4000"))
        self.assertEqual((record.endpoint, record.node), ("e", "n1"))
        self.assertEqual((record.path, record.status, record.request_id), (f"/x?y=1&token={MASK}", 200, "r1"))
        self.assertEqual((record.response_bytes, record.head_seconds, record.seconds), (2, 0.5, 0.75))

    def test_record_of_a_request_without_an_upstream_has_no_tunnel(self) -> None:
        client = self.intermediary.client()
        self.get(client, endpoint=b"missing")
        self.get(client, endpoint=b"")
        told = [(each.status, each.endpoint, each.tunnel, each.ended) for each in self.log.records()]
        self.assertEqual(told, [(502, "missing", "", "no backend"), (400, "", "", "refused")])

    def test_errors_that_grpc_clients_get_with_status_200_are_logged_with_their_own(self) -> None:
        client = self.intermediary.client()
        self.get(client, b"Content-Type: application/grpc", endpoint=b"missing")
        self.assertTrue(client.take().startswith(b"HTTP/1.1 200 OK\r\n"))
        self.assertEqual([(each.status, each.ended) for each in self.log.records()], [(502, "no backend")])

    def test_client_is_the_one_that_a_trusted_proxy_names(self) -> None:
        self.intermediary.port = self.make_port(trusted=["10.0.0.0/8"])
        for host in ("10.0.0.1", "192.0.2.7"):
            self.get(self.intermediary.client(host), b"X-Forwarded-For: 6.6.6.6, 203.0.113.7", endpoint=b"missing")
        self.assertEqual([record.client for record in self.log.records()], ["203.0.113.7", "192.0.2.7"])

    def test_requests_get_ids_when_the_access_log_is_disabled(self) -> None:
        self.intermediary.port = self.make_port(enabled=False)
        client = self.intermediary.client()
        self.get(client)
        self.assertEqual(len(self.ids(self.respond())), 1)
        self.get(client, endpoint=b"missing")
        self.assertEqual(self.log.events, [])


class WarningTests(AccessTests):
    def test_failures_of_services_and_tunnels_are_warnings_but_missing_endpoints_and_lost_clients_are_not(self) -> None:
        for enabled in (True, False):
            self.intermediary.port = self.make_port(enabled)
            client = self.intermediary.client()
            self.get(client, endpoint=b"missing")
            self.get(client)
            self.assertEqual(self.log.messages("proxy"), [])
            self.intermediary.say(self.services[0].peers[-1], b"nonsense\r\n\r\n")
            client.transport.abortConnection()
            client = self.intermediary.client()
            self.get(client)
            client.transport.abortConnection()
            self.intermediary.pump()
            for service in self.services:
                service.down = FailureKind.UNREACHABLE
            self.get(self.intermediary.client())
            for service in self.services:
                service.down = None
            self.assertEqual(
                self.log.messages("proxy"),
                [
                    "warn: e: the service's response is not valid HTTP/1.1: malformed status line"
                    " (tunnel from 198.51.100.1:4000)",
                    "warn: e: the agent's tunnel closed before the request was sent (tunnel from 198.51.100.1:4000)",
                ],
            )
            self.log.events.clear()
