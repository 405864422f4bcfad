from __future__ import annotations

import json

from twisted.internet.address import HostnameAddress
from twisted.internet.interfaces import IAddress, IProtocol
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.events import RequestServed
from pico.agent.http.backend import ServiceBackend
from pico.agent.http.headers import header_rule
from pico.agent.http.listener import AgentListener, ListenerSettings
from pico.config.listener import HTTPClient, ListenerConfig
from pico.config.sections import AccessLog, Log
from pico.net.connecting import make_client_endpoint
from pico.net.deadlines import Deadlines
from pico.net.http.access_log import AccessLogger
from pico.net.http.client import FRESH
from pico.net.tls_endpoint import TLSEndpoint
from pico.testing import HalfCloseRecordingProtocol, MemoryNetwork, MemoryPipe
from pico.wire.http1.events import HTTP1Limits
from pico.wire.http1.headers import HeaderCache
from tests.unit.agent.agent_network import OK, SERVICE_PORT, AgentNetwork, Service, request
from tests.unit.net.http.intermediary import Peer
from tests.unit.net.tls import Authority

GET = request(b"GET /")
SENT_GET = b"GET / HTTP/1.1\r\nHost: e.test\r\n\r\n"
POST = request(b"POST /", b"Content-Length: 3", body=b"abc")
SENT_POST = b"POST / HTTP/1.1\r\nHost: e.test\r\nContent-Length: 3\r\n\r\nabc"
UPGRADE = request(b"GET /", b"Connection: Upgrade", b"Upgrade: echo")


class ListenerCase(SynchronousTestCase):
    net: AgentNetwork
    service: Service

    def make(
        self,
        addr: str = f"service:{SERVICE_PORT}",
        *,
        answer: bytes = b"",
        rewrite_host: bool = False,
        host_header: str = "",
        max_idle: int = 256,
        idle_timeout: float = 90.0,
        requests: bool = True,
        response_timeout: float = 0.0,
    ) -> None:
        """:param answer: of the service, to every request; by default the test responds."""
        self.net = AgentNetwork(
            ListenerConfig(
                endpoint_id="e",
                addr=addr,
                rewrite_host=rewrite_host,
                host_header=host_header,
                response_timeout=response_timeout,
                http_client=HTTPClient(max_idle_conns=max_idle, idle_conn_timeout=idle_timeout),
            ),
            requests=requests,
        )
        self.net.start_node()
        self.service = self.net.service(answer=answer)
        self.net.start_agent()

    def setUp(self) -> None:
        self.make()

    def answer(self, data: bytes = OK) -> None:
        self.net.send(self.service.last, data)

    @property
    def record(self) -> RequestServed:
        (record,) = self.net.served
        return record


class ServingTests(ListenerCase):
    def test_request_reaches_the_service_and_the_response_comes_back(self) -> None:
        client = self.net.request(POST)
        self.assertEqual(self.service.last.take(), SENT_POST)
        self.answer(b"HTTP/1.1 201 Created\r\nServer: x\r\nContent-Length: 2\r\n\r\nok")
        self.assertEqual(client.take(), b"HTTP/1.1 201 Created\r\nServer: x\r\nContent-Length: 2\r\n\r\nok")
        self.net.stop_all()

    def test_streams_and_connections_are_reused(self) -> None:
        client = self.net.request(GET)
        self.answer()
        self.net.advance(50)
        self.net.send(client, GET)
        self.answer()
        self.assertEqual(client.take(), OK + OK)
        other = self.net.request(GET)
        self.answer()
        self.assertEqual(other.take(), OK)
        self.assertEqual([peer.take() for peer in self.service.peers], [SENT_GET * 3])

    def test_streams_have_no_timeout(self) -> None:
        client = self.net.request(GET)
        self.answer()
        self.net.advance(600)
        self.net.send(client, GET[:10])
        self.net.advance(60)
        self.net.send(client, GET[10:])
        self.answer()
        self.assertEqual(client.take(), OK + OK)

    def test_streams_do_not_wait_for_each_other(self) -> None:
        clients = [self.net.request(request(b"GET /%d" % number)) for number in range(3)]
        for number in (2, 0, 1):
            self.net.send(self.service.peers[number], b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n%d" % number)
            self.assertEqual(clients[number].take()[-1:], b"%d" % number)

    def test_hop_by_hop_and_own_headers_are_removed_both_ways(self) -> None:
        client = self.net.request(
            request(
                b"GET /",
                b"X-Forwarded-For: 192.0.2.1",
                b"x-pico-endpoint: e",
                b"Connection: X-Hop",
                b"X-Hop: 1",
                b"Authorization: Bearer x",
            )
        )
        self.assertEqual(
            self.service.last.take(),
            b"GET / HTTP/1.1\r\nX-Forwarded-For: 192.0.2.1\r\nAuthorization: Bearer x\r\nHost: e.test\r\n\r\n",
        )
        self.answer(
            b"HTTP/1.1 200 OK\r\nHost: a b\r\nx-pico-service: unreachable\r\nKeep-Alive: timeout=5\r\nHost: c\r\n"
            b"Content-Length: 0\r\n\r\n"
        )
        self.assertEqual(client.take(), b"HTTP/1.1 200 OK\r\nHost: a b\r\nHost: c\r\nContent-Length: 0\r\n\r\n")

    def test_path_of_the_service_is_prepended(self) -> None:
        for base, line, sent in (
            ("", b"GET /", b"GET /"),
            ("", b"GET /x?y=/z", b"GET /x?y=/z"),
            ("/", b"GET /x", b"GET /x"),
            ("/base", b"GET /", b"GET /base/"),
            ("/base/", b"GET /x?y", b"GET /base/x?y"),
            ("/a/b%20c", b"GET //x/../y", b"GET /a/b%20c//x/../y"),
            ("/base", b"GET http://other.test/x", b"GET /base/x"),
            ("/base", b"GET http://other.test?y", b"GET /base/?y"),
            ("/base", b"OPTIONS *", b"OPTIONS *"),
            ("", b"OPTIONS *", b"OPTIONS *"),
        ):
            self.make(f"http://service:{SERVICE_PORT}{base}")
            self.net.request(request(line))
            self.assertEqual(self.service.last.take().partition(b"\r\n")[0], sent + b" HTTP/1.1", (base, line))

    def test_host_is_replaced_if_configured(self) -> None:
        self.make(rewrite_host=True)
        self.net.request(GET)
        self.assertEqual(self.service.last.take(), b"GET / HTTP/1.1\r\nHost: service:4000\r\n\r\n")
        self.make(host_header="other.test")
        client = self.net.request(request(b"GET /", b"Origin: http://e.test"))
        self.assertEqual(
            self.service.last.take(), b"GET / HTTP/1.1\r\nOrigin: http://other.test\r\nHost: other.test\r\n\r\n"
        )
        self.answer(b"HTTP/1.1 302 Found\r\nLocation: http://other.test/a\r\nContent-Length: 0\r\n\r\n")
        self.assertIn(b"\r\nLocation: http://e.test/a\r\n", client.take())

    def test_bodies_and_trailers_are_streamed(self) -> None:
        client = self.net.request(request(b"POST /", b"Transfer-Encoding: chunked", body=b"1\r\na\r\n"))
        self.assertTrue(self.service.last.take().endswith(b"\r\n\r\n1\r\na\r\n"))
        self.answer(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nb\r\n")
        self.assertTrue(client.take().endswith(b"\r\n\r\n1\r\nb\r\n"))
        self.net.send(client, b"0\r\nX-Sum: 1\r\n\r\n")
        self.assertEqual(self.service.last.take(), b"0\r\nX-Sum: 1\r\n\r\n")
        self.answer(b"0\r\nX-Sum: 2\r\n\r\n")
        self.assertEqual(client.take(), b"0\r\nX-Sum: 2\r\n\r\n")

    def test_interim_responses_are_forwarded(self) -> None:
        client = self.net.request(request(b"POST /", b"Expect: 100-continue", b"Content-Length: 1"))
        self.assertIn(b"\r\nExpect: 100-continue\r\n", self.service.last.take())
        self.answer(b"HTTP/1.1 100 Continue\r\n\r\n")
        self.assertEqual(client.take(), b"HTTP/1.1 100 Continue\r\n\r\n")

    def test_node_is_told_how_long_the_service_may_take_to_respond(self) -> None:
        for timeout, seconds in ((300, b"300"), (0.5, b"1")):
            self.make(response_timeout=timeout)
            client = self.net.request(GET)
            self.assertEqual(client.take(), b"HTTP/1.1 100 Continue\r\nx-pico-timeout: %b\r\n\r\n" % seconds)
            self.answer()
            self.assertEqual(client.take(), OK)

    def test_number_of_headers_is_limited_by_the_node(self) -> None:
        many = [b"X-%d: y" % number for number in range(5000)]
        client = self.net.request(request(b"GET /", *many))
        self.assertIn(many[-1], self.service.last.take())
        self.answer(b"\r\n".join([b"HTTP/1.1 200 OK", *many, b"Content-Length: 0", b"", b""]))
        self.assertIn(many[-1], client.take())

    def test_upgraded_connection_carries_bytes_both_ways(self) -> None:
        client = self.net.request(UPGRADE)
        self.assertEqual(
            self.service.last.take(), b"GET / HTTP/1.1\r\nHost: e.test\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n"
        )
        self.answer(b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\nhello")
        self.assertTrue(client.take().endswith(b"\r\n\r\nhello"))
        self.net.send(client, b"question")
        client.transport.loseWriteConnection()
        self.net.pump()
        self.assertEqual((self.service.last.take(), self.service.last.ended), (b"question", True))
        self.answer(b"answer")
        self.service.last.transport.loseConnection()
        self.net.pump()
        self.assertEqual(client.take(), b"answer")
        self.assertEqual((self.record.status, self.record.bytes_out, self.record.failure), (101, 11, ""))
        self.net.stop_all()

    def test_responses_have_no_timeout(self) -> None:
        self.net = AgentNetwork(ListenerConfig(endpoint_id="e", addr="service:4000", timeout=0.5))
        self.net.start_node()
        self.service = self.net.service()
        self.net.start_agent()
        client = self.net.request(GET)
        self.net.clock.advance(20)
        self.answer(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n")
        self.net.clock.advance(20)
        self.answer(b"ok")
        self.assertEqual(client.take(), OK)
        self.assertEqual(self.record.duration, 40.0)

    def test_slow_reader_pauses_the_service(self) -> None:
        client = self.net.open()
        client.transport.pauseProducing()
        self.net.send(client, GET)
        size = 4_000_000
        self.answer(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % size)
        self.answer(b"x" * size)
        self.assertEqual(client.take(), b"")
        self.assertGreater(self.service.last.transport.queued, size / 2)
        client.transport.resumeProducing()
        self.net.pump()
        self.assertEqual(len(client.take().partition(b"\r\n\r\n")[2]), size)
        self.assertEqual(self.service.last.transport.queued, 0)


class KeptConnectionTests(ListenerCase):
    def setUp(self) -> None:
        self.make(answer=OK)

    def connections_for(self, data: bytes, idle: float) -> int:
        self.setUp()
        self.net.fetch(GET)
        self.net.clock.advance(idle)
        self.assertTrue(self.net.fetch(data).startswith(b"HTTP/1.1 "))
        return len(self.service.peers)

    def test_idempotent_request_reuses_an_idle_connection(self) -> None:
        for method in (b"GET", b"HEAD", b"OPTIONS", b"TRACE", b"PUT", b"DELETE"):
            self.assertEqual(self.connections_for(request(method + b" /"), 20), 1, method)

    def test_other_requests_reuse_only_fresh_connections(self) -> None:
        for method in (b"POST", b"PATCH", b"BREW"):
            self.assertEqual(self.connections_for(request(method + b" /"), FRESH), 1, method)
            self.assertEqual(self.connections_for(request(method + b" /"), FRESH + 0.01), 2, method)

    def test_idempotent_request_is_repeated_if_the_reused_connection_was_closed(self) -> None:
        self.net.fetch(GET)
        self.service.answer = b""
        self.net.clock.advance(5)
        client = self.net.open()
        client.transport.write(GET)
        self.service.last.transport.abortConnection()
        self.net.pump()
        self.assertEqual((len(self.service.peers), self.service.last.take()), (2, SENT_GET))
        self.answer()
        self.assertEqual(client.take(), OK)

    def test_post_is_not_repeated(self) -> None:
        self.make()
        self.net.request(GET)
        self.answer()
        client = self.net.request(POST)
        self.assertEqual(len(self.service.peers), 1)
        self.service.last.transport.loseConnection()
        self.net.pump()
        self.assertEqual(len(self.service.peers), 1)
        answer = client.take()
        self.assertTrue(answer.startswith(b"HTTP/1.1 502 "), answer)
        self.assertNotIn(b"x-pico-service", answer.lower())

    def test_pool_follows_the_settings(self) -> None:
        self.make(max_idle=2, idle_timeout=40)
        for _ in range(4):
            self.net.request(GET)
        for peer in self.service.peers:
            self.net.send(peer, OK)
        self.net.advance(39)
        self.assertEqual(len(self.service.open), 2)
        self.net.advance(2)
        self.assertEqual(self.service.open, [])


class FailureTests(ListenerCase):
    def assert_failed(self, answer: bytes, status: int, error: str, detail: str, marker: bytes = b"") -> None:
        """:param marker: the value of x-pico-service; if empty, there must be none."""
        head, _, body = answer.partition(b"\r\n\r\n")
        lines = head.split(b"\r\n")
        self.assertTrue(lines[0].startswith(b"HTTP/1.1 %d " % status), answer)
        markers = [line for line in lines if line.lower().startswith(b"x-pico-")]
        self.assertEqual(markers, [b"x-pico-service: " + marker] if marker else [])
        self.assertEqual(json.loads(body), {"error": error, "detail": detail})
        self.assertEqual(self.record.status, status)

    def test_refused_connection_is_502_and_marked_as_not_processed(self) -> None:
        self.service.stop_listening()
        client = self.net.request(POST)
        self.assert_failed(
            client.take(),
            502,
            "upstream unreachable",
            "the service does not accept connections",
            b"unreachable",
        )
        self.assertEqual(self.record.failure, "unreachable")
        # The agent, the tunnel and the stream live on.
        self.service = self.net.service()
        self.net.send(client, GET)
        self.answer()
        self.assertEqual(client.take(), OK)
        self.net.stop_all()

    def test_connect_timeout_is_504_and_marked_as_not_processed(self) -> None:
        self.net.cut(self.net.agent_host, self.net.service_host)
        client = self.net.request(GET)
        self.net.clock.advance(9.9)
        self.net.pump()
        self.assertEqual(client.take(), b"")
        self.net.clock.advance(0.1)
        self.net.pump()
        self.assert_failed(
            client.take(),
            504,
            "upstream timeout",
            "the service did not accept a connection in time",
            b"timeout",
        )
        self.assertEqual(self.record.failure, "connect timeout")

    def test_missing_response_is_502_without_a_mark(self) -> None:
        for end in ("loseConnection", "abortConnection"):
            self.setUp()
            client = self.net.request(GET)
            getattr(self.service.last.transport, end)()
            self.net.pump()
            detail = "the service closed the connection without a response"
            self.assert_failed(client.take(), 502, "upstream unreachable", detail)
            self.assertEqual(self.record.failure, "lost")

    def test_malformed_response_is_502_without_a_mark(self) -> None:
        client = self.net.request(GET)
        self.answer(b"220 mail.test ESMTP\r\n\r\n")
        detail = "the service sent a response that is not valid HTTP/1.1: malformed status line"
        self.assert_failed(client.take(), 502, "upstream unreachable", detail)
        self.assertEqual(self.record.failure, "malformed response: malformed status line")
        self.assertEqual(self.service.open, [])

    def test_browser_gets_an_error_page(self) -> None:
        self.service.stop_listening()
        answer = self.net.fetch(request(b"GET /", b"Accept: text/html"))
        self.assertTrue(answer.startswith(b"HTTP/1.1 502 "))
        for part in (b"\r\nx-pico-service: unreachable\r\n", b"\r\nContent-Type: text/html", b"The service does not"):
            self.assertIn(part, answer)
        self.assertNotIn(b"service:4000", answer)

    def test_incomplete_response_is_not_completed(self) -> None:
        for answer in (
            b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhalf",
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n",
        ):
            self.setUp()
            client = self.net.request(GET)
            self.answer(answer)
            self.service.last.transport.abortConnection()
            self.net.pump()
            self.assertEqual(client.take(), answer)
            self.assertTrue(client.read_ends or client.lost)
            self.assertEqual(
                (self.record.status, self.record.bytes_out, self.record.failure), (200, 4, "broken response")
            )

    def test_reset_stream_closes_the_service_connection(self) -> None:
        client = self.net.request(GET)
        client.transport.abortConnection()
        self.net.pump()
        self.assertEqual(self.service.open, [])
        self.assertEqual((self.record.status, self.record.failure), (499, "client gone"))
        self.net.stop_all()

    def test_stream_that_is_closed_before_the_response_has_ended_closes_the_service_connection(self) -> None:
        # This is how Piko's servers cancel a request.
        upload = request(b"POST /", b"Content-Length: 1000000", body=b"x")
        head = b"HTTP/1.1 200 OK\r\nContent-Length: 4000000\r\n\r\n"
        for asked, more, response in (
            (GET, b"", b""),
            (GET, b"", head),
            (GET, b"", head + b"x" * 3_000_000),
            (upload, b"x" * 240_000, b""),
        ):
            client = self.net.request(asked)
            service = self.service.last
            if more:
                service.transport.pauseProducing()
                self.net.send(client, more)
            client.transport.pauseProducing()
            self.answer(response)
            client.transport.loseConnection()
            self.net.advance(0.5)
            service.transport.resumeProducing()
            self.net.pump()
            self.assertEqual(self.service.open, [])
            self.assertEqual(self.net.served.pop().failure, "client gone")

    def test_reset_stream_cancels_connecting(self) -> None:
        self.net.cut(self.net.agent_host, self.net.service_host)
        client = self.net.request(GET)
        client.transport.abortConnection()
        self.net.pump()
        self.assertEqual((self.record.status, self.record.failure), (499, "client gone"))
        self.net.heal(self.net.agent_host, self.net.service_host)
        self.net.advance(20)
        self.assertEqual(self.service.peers, [])
        self.assertEqual(len(self.net.served), 1)
        self.net.stop_all()

    def test_https_service_gets_no_plain_text(self) -> None:
        self.net = AgentNetwork(ListenerConfig(endpoint_id="e", addr="https://service"))
        self.net.start_node()
        self.service = self.net.service(443)
        self.net.start_agent()
        client = self.net.request(GET)
        hello = self.service.last.take()
        self.assertEqual(hello[:2], b"\x16\x03")
        self.assertNotIn(b"e.test", hello)
        # A handshake failure, in place of an answer (RFC 8446 section 6).
        self.answer(b"\x15\x03\x03\x00\x02\x02\x28")
        self.assertTrue(client.take().startswith(b"HTTP/1.1 502 "))
        self.assertEqual(self.service.open, [])
        self.net.stop_all()

    def test_malformed_request_does_not_reach_the_service(self) -> None:
        client = self.net.request(b"GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n")
        answer = client.take()
        self.assertTrue(answer.startswith(b"HTTP/1.1 400 "), answer)
        self.assertIn(b"more than one Host header", answer)
        self.assertEqual((self.service.peers, self.net.served), ([], []))
        self.assertEqual(client.read_ends, 1)

    def test_malformed_body_ends_the_request(self) -> None:
        client = self.net.request(request(b"POST /", b"Transfer-Encoding: chunked", body=b"1\r\na\r\n"))
        self.net.send(client, b"x\r\n")
        answer = client.take()
        self.assertTrue(answer.startswith(b"HTTP/1.1 400 "), answer)
        self.assertNotIn(b"x-pico-service", answer)
        self.assertEqual(self.service.open, [])
        self.assertEqual((self.record.status, self.record.failure), (400, "refused"))


class RecordTests(ListenerCase):
    def ask(self, data: bytes, answer: bytes) -> HalfCloseRecordingProtocol:
        client = self.net.request(data)
        self.net.clock.advance(2)
        self.answer(answer)
        return client

    def test_event_describes_the_request_without_its_query(self) -> None:
        self.ask(request(b"PUT /a%20b?token=secret"), b"HTTP/1.1 201 Created\r\nContent-Length: 5\r\n\r\nhello")
        self.assertEqual(
            self.record,
            RequestServed(
                endpoint="e", method="PUT", target="/a%20b", status=201, duration=2.0, bytes_out=5, failure=""
            ),
        )

    def test_event_has_the_clients_path(self) -> None:
        self.make(f"http://service:{SERVICE_PORT}/base")
        self.ask(request(b"GET /x"), OK)
        self.assertEqual(self.record.target, "/x")

    def test_event_follows_the_last_byte(self) -> None:
        self.ask(GET, b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\no")
        self.assertEqual(self.net.served, [])
        self.answer(b"k")
        self.assertEqual(self.record.bytes_out, 2)

    def test_events_can_be_disabled(self) -> None:
        self.make(requests=False)
        client = self.ask(GET, OK)
        self.assertEqual(client.take(), OK)
        self.assertEqual((self.net.served, len(self.net.events)), ([], 1))


class _OnPipe:
    """A stream of a listener without a tunnel."""

    def __init__(self, network: MemoryNetwork) -> None:
        self.client = Peer()
        self._network = network

    def getPeer(self) -> IAddress:
        return HostnameAddress(b"node", 8001)

    def attach(self, protocol: IProtocol) -> None:
        pipe = MemoryPipe()
        self._network.pipes.append(pipe)
        pipe.connect(self.client, protocol)


class TLSTests(SynchronousTestCase):
    authority = Authority()

    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.service = Service(self.network.host("service"), 443, secured=self.authority.secured)
        self.make(self.authority)

    def make(self, trusted: Authority) -> None:
        host = self.network.host("agent")
        cache = HeaderCache(header_rule)
        deadlines = Deadlines(host)
        self.backend = ServiceBackend(
            TLSEndpoint(make_client_endpoint(host, "service", 443), "service", host, trust=trusted.trust),
            max_idle=3,
            idle_timeout=90,
            cache=cache,
            limits=HTTP1Limits(),
            deadlines=deadlines,
        )
        self.served: list[RequestServed] = []
        self.listener = AgentListener(
            ListenerSettings("e", "https://service"),
            backend=self.backend,
            access_log=AccessLogger(AccessLog(disable=True), Log(), "proxy.http.access"),
            cache=cache,
            deadlines=deadlines,
            on_served=self.served.append,
        )

    def ask(self, data: bytes) -> Peer:
        stream = _OnPipe(self.network)
        self.listener.serve(stream)
        self.say(stream.client, data)
        return stream.client

    def say(self, peer: Peer, data: bytes) -> None:
        peer.transport.write(data)
        self.network.pump()

    def end(self) -> None:
        self.backend.stop()
        self.network.pump()
        self.assertEqual((self.service.open, self.backend.in_flight), ([], 0))
        self.assertEqual(self.network.clock.getDelayedCalls(), [])

    def test_requests_reuse_the_tls_connection(self) -> None:
        client = self.ask(GET)
        for _ in range(2):
            self.assertEqual(self.service.last.take(), SENT_GET)
            self.say(self.service.last, OK)
            self.assertEqual(client.take(), OK)
            self.say(client, GET)
        self.say(self.service.last, OK)
        self.assertEqual(len(self.service.peers), 1)
        self.end()

    def test_untrusted_certificate_is_502_and_marked_as_not_processed(self) -> None:
        self.make(trusted=Authority())
        for sent in (GET, POST):
            answer = self.ask(sent).take()
            self.assertIn(b"HTTP/1.1 502 ", answer)
            self.assertIn(b"x-pico-service: unreachable\r\n", answer)
            self.assertIn(b"failed the TLS handshake", answer)
        self.assertEqual([record.failure for record in self.served], ["tls handshake"] * 2)
        self.assertEqual([peer.take() for peer in self.service.peers], [b"", b""])
        self.end()

    def test_upgraded_tls_connection_carries_bytes_both_ways(self) -> None:
        client = self.ask(UPGRADE)
        self.service.last.take()
        self.say(self.service.last, b"HTTP/1.1 101 S\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\nhello")
        self.assertTrue(client.take().endswith(b"\r\n\r\nhello"))
        size = 1_000_000
        self.say(client, b"q" * size)
        self.assertEqual(len(self.service.last.take()), size)
        self.say(self.service.last, b"a" * size)
        self.assertEqual(len(client.take()), size)
        client.transport.loseConnection()
        self.network.pump()
        self.assertEqual([(record.status, record.bytes_out) for record in self.served], [(101, size + 5)])
        self.end()
