"""Tests for :mod:`pico.node.proxy.pending`."""

from __future__ import annotations

import json
from collections.abc import Sequence

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from pico.base.metrics import Metrics
from pico.base.names import DEFAULT_TENANT, EndpointKey, TenantId
from pico.config.proxy import Proxy
from pico.net.deadlines import Deadlines
from pico.net.http.client import FailureKind
from pico.node.interfaces import ISelector
from pico.node.proxy.metrics import WAITS, ProxyMetrics
from pico.node.proxy.pending import REFUSAL_COOLDOWN, LostEndpoints, PendingRequests
from tests.log_events import keep_log_events
from tests.scrape import value_of
from tests.unit.net.http.intermediary import Peer, Service
from tests.unit.node.proxy.intermediary import ProxyIntermediary, make_proxy_port

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"

#: The response of an agent that cannot reach its service.
DECLINED = b"HTTP/1.1 502 Bad Gateway\r\nx-pico-service: refused\r\nContent-Length: 0\r\n\r\n"

#: The retry buffer in bytes.
KEPT = 100


@implementer(ISelector)
class Upstreams:
    """Selects the first service of an endpoint that was not tried."""

    def __init__(self) -> None:
        self.services: dict[str, list[Service]] = {}

    def choose(self, key: EndpointKey, tried: Sequence[object]) -> Service | None:
        return next((each for each in self.services.get(key.endpoint, []) if each not in tried), None)


class PendingTestCase(SynchronousTestCase):
    """A port at which up to three requests wait for a second."""

    def setUp(self) -> None:
        self.log = keep_log_events(self)
        self.intermediary = ProxyIntermediary()
        self.clock: Clock = self.intermediary.clock
        self.upstreams = Upstreams()
        self.metrics = Metrics()
        self.here = False
        self.made: list[Service] = []
        proxy_metrics = ProxyMetrics(self.metrics)
        self.pending_requests = PendingRequests(
            selector=self.upstreams,
            is_served=lambda key: bool(self.upstreams.services.get(key.endpoint)),
            has_tunnel=lambda _: self.here,
            take_over=lambda exchange: False,
            proxy=Proxy(wait_for_upstream=1.0, max_pending=3),
            deadlines=Deadlines(self.clock),
            proxy_metrics=proxy_metrics,
        )
        self.port = self.intermediary.port = make_proxy_port(
            self.intermediary,
            self.upstreams,
            retry_buffer=KEPT,
            proxy_metrics=proxy_metrics,
            pending_requests=self.pending_requests,
        )

    def tearDown(self) -> None:
        self.assertEqual(len(self.pending_requests), 0)
        self.port.clients.abort()
        self.intermediary.pump()
        for service in self.made:
            service.pool.stop()
        self.assertEqual([str(call) for call in self.clock.getDelayedCalls()], [])

    def serve(self, endpoint: str = "e", *, down: FailureKind | None = None) -> Service:
        """Add an upstream and announce it.

        :param down: its failure for all requests.
        """
        service = Service(self.intermediary, endpoint)
        service.down = down
        self.made.append(service)
        self.upstreams.services.setdefault(endpoint, []).append(service)
        self.announce(endpoint)
        return service

    def announce(self, *endpoints: str) -> None:
        """Announce that endpoints are served."""
        self.pending_requests.served([EndpointKey(DEFAULT_TENANT, endpoint) for endpoint in endpoints])
        self.clock.advance(0)
        self.intermediary.pump()

    def lose(self, endpoint: str = "e") -> None:
        """Remove all upstreams of an endpoint."""
        self.upstreams.services.pop(endpoint, None)
        self.pending_requests.lost([EndpointKey(DEFAULT_TENANT, endpoint)])

    def request(self, request: str = "GET /", *lines: str, endpoint: str = "e", body: bytes = b"") -> Peer:
        """Send a request from a new client."""
        head = [f"{request} HTTP/1.1", "Host: h", f"x-pico-endpoint: {endpoint}", *lines, "", ""]
        return self.intermediary.request("\r\n".join(head).encode() + body)

    def respond(self, service: Service, response: bytes = OK) -> bytes:
        """Respond to a service's last request, and return the request."""
        peer = service.peers[-1]
        request = peer.take()
        self.intermediary.say(peer, response)
        return request

    def number(self, name: str) -> float:
        """The value of a metric."""
        return value_of(self.metrics.render(open_metrics=False)[0].decode(), name)

    def waits(self) -> dict[str, float]:
        """The number of waits by outcome."""
        found = {each: self.number(f'pico_proxy_waits_total{{outcome="{each}"}}') for each in WAITS}
        return {outcome: count for outcome, count in found.items() if count}

    def assert_failed(self, client: Peer, error: str = "no available upstreams") -> None:
        """Check that a client received a 502."""
        head, _, body = client.received.partition(b"\r\n\r\n")
        self.assertEqual(head.split(b" ")[1], b"502")
        self.assertEqual(json.loads(body)["error"], error)


class LostEndpointTests(PendingTestCase):
    def test_request_for_an_endpoint_that_never_existed_fails_at_once(self) -> None:
        self.lose("other")
        self.assert_failed(self.request())
        self.assertEqual(self.waits(), {})

    def test_pending_requests_are_sent_as_soon_as_the_endpoint_is_served_again(self) -> None:
        self.lose()
        clients = [self.request(f"GET /{number}") for number in range(2)]
        self.intermediary.advance(0.6)
        self.assertEqual([client.received for client in clients], [b""] * 2)
        self.assertEqual(len(self.pending_requests), 2)
        service = self.serve()
        for number, peer in enumerate(service.peers):
            self.assertTrue(peer.received.startswith(b"GET /%d HTTP/1.1\r\n" % number))
            self.intermediary.say(peer, OK)
        self.assertEqual([client.received for client in clients], [OK] * 2)
        self.assertEqual(self.waits(), {"found": 2})
        self.assertEqual(self.number("pico_proxy_retries_total"), 0)
        self.assertEqual(self.number("pico_upstreams_upstream_requests_total"), 2)
        self.assertEqual(
            self.number('pico_proxy_request_latency_seconds_bucket{method="GET",status="200",le="0.5"}'), 0
        )

    def test_access_log_counts_the_wait_as_latency_and_not_as_a_retry(self) -> None:
        self.lose()
        self.request()
        self.intermediary.advance(0.6)
        self.respond(self.serve())
        (record,) = self.log.records()
        self.assertEqual((record.status, record.retries, round(record.seconds, 1)), (200, 0, 0.6))

    def test_request_fails_when_the_wait_is_over_and_was_sent_nowhere(self) -> None:
        self.lose()
        client = self.request()
        self.intermediary.advance(0.8)
        self.assertEqual(client.received, b"")
        late = self.request()
        self.intermediary.advance(0.4)
        for each in (client, late, self.request()):
            self.assert_failed(each)
        self.assertEqual(self.waits(), {"none": 2})
        self.assertEqual(self.number("pico_upstreams_upstream_requests_total"), 0)
        self.assertEqual(self.number('pico_proxy_failures_total{reason="no backend"}'), 3)

    def test_endpoint_with_another_upstream_is_not_lost(self) -> None:
        self.serve()
        self.pending_requests.lost([EndpointKey(DEFAULT_TENANT, "e")])
        self.upstreams.services.clear()
        self.assert_failed(self.request())

    def test_each_endpoint_has_its_own_wait(self) -> None:
        self.lose("e")
        self.intermediary.advance(0.6)
        self.lose("f")
        clients = [self.request(endpoint=endpoint) for endpoint in "ef"]
        self.intermediary.advance(0.6)
        self.assert_failed(clients[0])
        self.assertEqual(clients[1].received, b"")
        self.respond(self.serve("f"))
        self.assertEqual(clients[1].received, OK)

    def test_wait_starts_again_when_an_announced_upstream_is_lost_before_the_request_is_sent(self) -> None:
        self.lose()
        client = self.request()
        self.intermediary.advance(0.6)
        self.pending_requests.served([EndpointKey(DEFAULT_TENANT, "e")])
        self.lose()
        self.clock.advance(0)
        self.intermediary.advance(0.8)
        self.assertEqual(client.received, b"")
        self.respond(self.serve())
        self.assertEqual(client.received, OK)

    def test_announcement_without_an_available_upstream_does_not_extend_the_wait(self) -> None:
        self.lose()
        client = self.request()
        self.announce("e")
        self.intermediary.advance(1.2)
        self.assert_failed(client)

    def test_request_over_the_limit_of_pending_requests_fails_at_once(self) -> None:
        self.lose()
        clients = [self.request() for _ in range(4)]
        self.assertEqual([bool(client.received) for client in clients], [False, False, False, True])
        self.assert_failed(clients[-1])
        self.intermediary.advance(1.2)
        self.assertEqual(self.waits(), {"full": 1, "none": 3})

    def test_pending_requests_are_sent_at_the_end_of_the_turn_in_which_an_upstream_is_announced(self) -> None:
        self.lose()
        client = self.request()
        service = Service(self.intermediary, "e")
        self.made.append(service)
        self.upstreams.services["e"] = [service]
        self.pending_requests.served([EndpointKey(DEFAULT_TENANT, "e")])
        self.assertEqual(service.acquired, 0)
        self.clock.advance(0)
        self.intermediary.pump()
        self.respond(service)
        self.assertEqual(client.received, OK)


class PendingRequestTests(PendingTestCase):
    def test_client_that_disconnects_frees_its_place(self) -> None:
        self.lose()
        clients = [self.request() for _ in range(3)]
        for client in clients:
            client.transport.abortConnection()
        self.intermediary.pump()
        self.assertEqual((len(self.pending_requests), self.waits()), (0, {"gone": 3}))
        self.assertEqual(self.number("pico_upstreams_upstream_requests_total"), 0)
        client = self.request()
        self.respond(self.serve())
        self.assertEqual(client.received, OK)

    def test_pending_request_of_a_half_closed_client_is_served(self) -> None:
        self.lose()
        client = self.request()
        client.transport.loseWriteConnection()
        self.intermediary.pump()
        self.respond(self.serve())
        self.assertTrue(client.received.startswith(b"HTTP/1.1 200 OK\r\n"))

    def test_pending_head_request_gets_a_response_without_a_body(self) -> None:
        for found in (True, False):
            self.lose()
            client = self.request("HEAD /")
            if found:
                self.respond(self.serve(), b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n")
            self.intermediary.advance(1.2)
            self.assertEqual(client.received.split(b" ")[1], b"200" if found else b"502")
            self.assertEqual(client.received.partition(b"\r\n\r\n")[2], b"")

    def test_pending_upgrade_request_can_switch_protocols(self) -> None:
        self.lose()
        client = self.request("GET /", "Connection: Upgrade", "Upgrade: echo")
        service = self.serve()
        request = self.respond(
            service, b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n"
        )
        self.assertIn(b"\r\nUpgrade: echo\r\n", request)
        self.intermediary.say(service.peers[-1], b"hi")
        self.assertTrue(client.received.endswith(b"\r\n\r\nhi"))
        self.intermediary.say(client, b"ho")
        self.assertEqual(service.peers[-1].take(), b"ho")
        client.transport.abortConnection()
        self.intermediary.pump()

    def test_body_of_a_pending_request_is_held_up_to_the_retry_buffer_and_sent_whole(self) -> None:
        self.lose()
        size = 300_000
        client = self.request("POST /", f"Content-Length: {size}", body=bytes(KEPT + 1))
        self.intermediary.say(client, bytes(size - KEPT - 1))
        self.assertFalse(self.intermediary.pipes[-1].right.reading)
        service = self.serve()
        self.assertEqual(service.peers[-1].received.partition(b"\r\n\r\n")[2], bytes(size))
        self.respond(service)
        self.assertEqual(client.received, OK)

    def test_malformed_body_of_a_pending_request_is_refused(self) -> None:
        self.lose()
        client = self.request("POST /", "Transfer-Encoding: chunked", body=b"nonsense\r\n")
        self.assertEqual(client.received.split(b" ")[1], b"400")
        self.assertEqual((len(self.pending_requests), self.waits()), (0, {"gone": 1}))

    def test_requests_behind_a_pending_one_are_served_after_it(self) -> None:
        self.lose()
        client = self.request()
        self.intermediary.say(client, b"GET /2 HTTP/1.1\r\nHost: h\r\nx-pico-endpoint: other\r\n\r\n")
        self.respond(self.serve())
        self.assertTrue(client.received.startswith(OK + b"HTTP/1.1 502 "))

    def test_draining_node_still_serves_pending_requests(self) -> None:
        self.lose()
        client = self.request()
        self.port.clients.stop_keep_alive()
        self.port.clients.drain(60)
        self.respond(self.serve())
        self.assertIn(b"\r\nConnection: close\r\n", client.received)
        self.assertTrue(client.over)


class RefusedRequestTests(PendingTestCase):
    def test_refused_request_of_any_method_is_sent_to_the_next_upstream_that_is_announced(self) -> None:
        kinds = (FailureKind.NO_BACKEND, FailureKind.UNREACHABLE, FailureKind.NODE_UNREACHABLE, FailureKind.LOST)
        for kind in kinds:
            self.upstreams.services.clear()
            self.serve(down=kind)
            client = self.request("POST /", "Content-Length: 4", body=b"body")
            self.assertEqual((client.received, len(self.pending_requests)), (b"", 1), kind)
            request = self.respond(self.serve())
            self.assertTrue(request.endswith(b"\r\n\r\nbody"), kind)
            self.assertEqual(client.received, OK)
        self.assertEqual(self.number("pico_proxy_retries_total"), len(kinds))
        self.assertEqual(self.waits(), {"found": len(kinds)})

    def test_refused_request_may_go_to_the_same_upstream_after_its_announcement(self) -> None:
        service = self.serve(down=FailureKind.NO_BACKEND)
        client = self.request()
        service.down = None
        self.intermediary.advance(0.4)
        self.assertEqual(client.received, b"")
        self.announce("e")
        self.respond(service)
        self.assertEqual(client.received, OK)

    def test_upstream_that_refused_is_tried_again_early_and_at_the_end_of_the_wait(self) -> None:
        for before, after in ((0.0, 0.4), (0.6, 0.6)):
            self.upstreams.services.clear()
            service = self.serve(down=FailureKind.NO_BACKEND)
            clients = [self.request(), self.request()]
            self.intermediary.advance(before)
            service.down = None
            self.intermediary.advance(after)
            for peer, client in zip(service.peers, clients, strict=True):
                self.intermediary.say(peer, OK)
                self.assertEqual(client.received, OK)
        self.assertEqual(self.waits(), {"again": 6})

    def test_request_fails_with_its_last_failure_and_later_ones_wait_only_after_an_announcement(
        self,
    ) -> None:
        for kind, error in [
            (FailureKind.NO_BACKEND, "no available upstreams"),
            (FailureKind.NODE_UNREACHABLE, "upstream unreachable"),
        ]:
            self.upstreams.services.clear()
            self.serve(down=kind)
            client = self.request()
            self.intermediary.advance(0.8)
            self.assertEqual(client.received, b"")
            self.intermediary.advance(0.4)
            self.assert_failed(client, error)
            self.assert_failed(self.request(), error)
            self.announce("e")
            client = self.request()
            self.assertEqual(client.received, b"")
            self.intermediary.advance(1.2)

    def test_unreachable_node_is_not_tried_again(self) -> None:
        service = self.serve(down=FailureKind.NODE_UNREACHABLE)
        client = self.request()
        service.down = None
        self.intermediary.advance(0.8)
        self.assertEqual(client.received, b"")
        self.intermediary.advance(0.4)
        self.assert_failed(client, "upstream unreachable")
        self.assertEqual(service.acquired, 0)

    def test_number_of_refusals_per_request_is_bounded(self) -> None:
        self.serve(down=FailureKind.NO_BACKEND)
        client = self.request()
        for _ in range(2):
            self.assertEqual(client.received, b"")
            self.announce("e")
        self.assert_failed(client)

    def test_request_does_not_wait_for_an_upstream_that_fails_otherwise(self) -> None:
        for kind in (FailureKind.OVERLOADED, FailureKind.CONNECT_TIMEOUT, FailureKind.DECLINED, FailureKind.TIMEOUT):
            self.upstreams.services.clear()
            self.serve(down=kind)
            self.assertNotEqual(self.request().received, b"", kind)
        self.assertEqual(self.waits(), {})

    def test_request_does_not_wait_when_one_of_its_upstreams_declined_it(self) -> None:
        one = self.serve()
        self.serve(down=FailureKind.UNREACHABLE)
        client = self.request()
        self.respond(one, DECLINED)
        self.assert_failed(client, "upstream unreachable")

    def test_request_that_may_have_been_processed_waits_only_if_it_may_be_sent_twice(self) -> None:
        for method in ("POST", "GET"):
            service = self.serve()
            client = self.request(f"{method} /", "Content-Length: 0")
            self.upstreams.services.clear()
            service.peers[-1].transport.abortConnection()
            self.intermediary.pump()
            if method == "POST":
                self.assert_failed(client, "upstream unreachable")
        self.respond(self.serve())
        self.assertEqual(client.received, OK)

    def test_request_does_not_wait_while_this_node_has_a_tunnel(self) -> None:
        self.here = True
        self.serve(down=FailureKind.UNREACHABLE)
        self.assert_failed(self.request(), "upstream unreachable")


class WaitingStream:
    """A stream of a tenant that waits for an upstream, and fails if there is none."""

    declined = 0
    tried = ()

    def __init__(self, tenant: str) -> None:
        self.endpoint = EndpointKey(TenantId(tenant), "e")
        self.failures: list[FailureKind] = []
        self.set_deadline = self.resume = lambda _: None
        self.fail = self.failures.append


class TenantTests(PendingTestCase):
    def test_tenant_with_the_most_requests_makes_room_for_others(self) -> None:
        streams = [WaitingStream(tenant) for tenant in ("acme", "acme", "acme", "acme", "beta", "beta")]
        self.pending_requests.lost([stream.endpoint for stream in streams])
        added = []
        for stream in streams:
            added.append(self.pending_requests.add(stream))
            self.clock.advance(0)
        self.assertEqual(added, [True, True, True, False, True, False])
        waiting = [stream for stream, waits in zip(streams, added, strict=True) if waits and not stream.failures]
        self.assertEqual(waiting, [streams[1], streams[2], streams[4]])
        self.assertEqual(streams[0].failures, [FailureKind.NO_BACKEND])
        for stream in waiting:
            self.pending_requests.cancel(stream)
        self.assertEqual(self.waits(), {"full": 3, "gone": 3})


class LostEndpointsTests(SynchronousTestCase):
    E = EndpointKey(DEFAULT_TENANT, "e")

    def test_requests_may_wait_for_two_seconds_after_a_recent_loss(self) -> None:
        cool = REFUSAL_COOLDOWN
        # Steps: a time, an event, and until when requests may wait then.
        for steps in (
            # The end is the same for all requests.
            [(1.0, "lost", 3.0), (2.9, "", 3.0), (3.0, "", None), (100.0, "", None)],
            # An endpoint that is served again can be lost again.
            [(1.0, "lost", 3.0), (1.5, "served", None), (1.6, "lost", 3.6), (10.0, "lost", 12.0)],
            # A first refusal is a loss; repeated ones are not.
            [
                (1.0, "refused", 3.0),
                (2.0, "refused", 3.0),
                (3.0, "refused", None),
                (2.9 + cool, "refused", None),
                (3.0 + cool, "refused", 5.0 + cool),
            ],
            [(1.0, "refused", 3.0), (4.0, "served", None), (4.1, "refused", 6.1)],
            [(1.0, "refused", 3.0), (3.5, "refused", None), (4.0, "lost", 6.0)],
            [(1.0, "", None), (1.5, "served", None)],
        ):
            lost = LostEndpoints(2.0)
            for other in (EndpointKey(DEFAULT_TENANT, "f"), EndpointKey(TenantId("t"), "e")):
                lost.lost(other, 1.0)
            for now, event, until in steps:
                if event == "lost":
                    lost.lost(self.E, now)
                elif event == "served":
                    lost.served(self.E)
                elif event == "refused":
                    self.assertEqual(lost.refused(self.E, now), until, (steps, now))
                self.assertEqual(lost.until(self.E, now), until, (steps, now))

    def lose(self, lost: LostEndpoints, names: str, now: float) -> None:
        for name in names:
            lost.lost(EndpointKey(DEFAULT_TENANT, name), now)

    def remembered(self, lost: LostEndpoints, now: float) -> str:
        return "".join(name for name in "abcde" if lost.until(EndpointKey(DEFAULT_TENANT, name), now) is not None)

    def test_oldest_losses_are_forgotten_over_the_limit(self) -> None:
        lost = LostEndpoints(1.0, limit=4)
        self.lose(lost, "abc", 1.0)
        self.lose(lost, "a", 1.1)
        self.lose(lost, "de", 1.2)
        self.assertEqual((self.remembered(lost, 1.3), len(lost)), ("acde", 4))
        for number in range(10):
            lost.lost(EndpointKey(TenantId("t"), str(number)), 1.2)
        self.assertEqual((self.remembered(lost, 1.3), len(lost)), ("de", 4))

    def test_old_losses_are_forgotten_at_the_next_one(self) -> None:
        lost = LostEndpoints(1.0)
        self.lose(lost, "abc", 1.0)
        self.lose(lost, "d", 1.5 + REFUSAL_COOLDOWN)
        self.assertEqual(len(lost), 4)
        self.lose(lost, "e", 2.0 + REFUSAL_COOLDOWN)
        self.assertEqual(len(lost), 2)

    def test_nothing_is_remembered_when_waiting_is_disabled(self) -> None:
        lost = LostEndpoints(0)
        self.lose(lost, "abc", 1.0)
        self.assertIsNone(lost.refused(self.E, 1.0))
        self.assertEqual((self.remembered(lost, 1.0), len(lost), lost.limit), ("", 0, 0))
