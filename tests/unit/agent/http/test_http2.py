"""Tests for :mod:`pico.agent.http.http2` and :mod:`pico.net.http2.client`, in a whole agent."""

from __future__ import annotations

from collections.abc import Sequence

from twisted.trial.unittest import SynchronousTestCase

from pico.config.listener import HTTPClient, ListenerConfig, ServiceTLS
from pico.testing import HalfCloseRecordingProtocol
from pico.wire.http2.events import ErrorCode
from tests.log_events import keep_log_events
from tests.unit.agent.agent_network import SERVICE_PORT, AgentNetwork, request
from tests.unit.agent.http.http2_service import Call, HTTP2Service
from tests.unit.net.tls import Authority

GET = request(b"GET /")
#: The beginning of a request whose body follows.
CALL = request(
    b"POST /echo.Echo/Call", b"Content-Type: application/grpc", b"TE: trailers", b"Transfer-Encoding: chunked"
)
HEAD = b"HTTP/1.1 200 OK\r\ncontent-type: application/grpc\r\nTransfer-Encoding: chunked\r\n"


class HTTP2Case(SynchronousTestCase):
    service: HTTP2Service

    def make(
        self,
        *,
        max_streams: int = 100,
        timeout: float = 10.0,
        protocols: Sequence[bytes] | None = None,
        http2: bool = True,
    ) -> None:
        """:param protocols: that the service chooses from if it uses TLS."""
        scheme = "http" if protocols is None else "https"
        listener = ListenerConfig(
            endpoint_id="e",
            addr=f"{scheme}://service:{SERVICE_PORT}",
            http2=http2,
            timeout=timeout,
            tls=ServiceTLS(insecure_skip_verify=True),
            http_client=HTTPClient(idle_conn_timeout=90.0),
        )
        self.net = AgentNetwork(listener)
        self.net.start_node()
        self.service = HTTP2Service(max_streams)
        host = self.net.service_host
        secured = (
            Authority().secured(self.service, "service", host, protocols=protocols)
            if protocols is not None
            else self.service
        )
        host.listenTCP(SERVICE_PORT, secured)
        self.net.start_agent()

    def setUp(self) -> None:
        self.make()

    def tearDown(self) -> None:
        self.net.stop_all()

    def pump(self) -> None:
        self.net.pump()

    @property
    def call(self) -> Call:
        """The last request."""
        return self.service.calls[-1]

    def answer(self, call: Call, body: bytes = b"ok") -> None:
        call.begin((b"content-length", b"%d" % len(body)))
        call.send(body, end=True)
        self.pump()

    def answer_one(self) -> None:
        client = self.net.request(GET)
        self.answer(self.call)
        self.assert_answered(client)

    def assert_answered(self, *clients: HalfCloseRecordingProtocol) -> None:
        for client in clients:
            self.assertTrue(client.take().endswith(b"\r\n\r\nok"))


class TranslationTests(HTTP2Case):
    def test_request_and_response_are_those_of_http_1(self) -> None:
        client = self.net.request(
            request(b"PUT /a?b", b"X-Forwarded-For: 192.0.2.1", b"Content-Length: 3", body=b"abc")
        )
        self.assertEqual(
            self.call.headers,
            {
                b":method": b"PUT",
                b":scheme": b"http",
                b":authority": b"e.test",
                b":path": b"/a?b",
                b"x-forwarded-for": b"192.0.2.1",
                b"content-length": b"3",
            },
        )
        self.assertEqual((self.call.body, self.call.ended), (b"abc", True))
        self.answer(self.call)
        self.assertEqual(client.take(), b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")

    def test_call_runs_both_ways_and_ends_with_trailers(self) -> None:
        client = self.net.request(CALL)
        call = self.call
        self.assertEqual(call.headers[b"te"], b"trailers")
        call.begin((b"content-type", b"application/grpc"))
        self.pump()
        self.assertTrue(client.take().startswith(HEAD))
        for number in range(3):
            self.net.send(client, b"1\r\n%d\r\n" % number)
            self.assertEqual(call.body, b"012"[: number + 1])
            call.send(b"<%d" % number)
            self.pump()
            self.assertEqual(client.take(), b"2\r\n<%d\r\n" % number)
        self.net.send(client, b"0\r\nX-Sum: 1\r\n\r\n")
        self.assertEqual((call.ended, list(call.trailers)), (True, [(b"x-sum", b"1")]))
        call.end((b"grpc-status", b"0"))
        self.pump()
        self.assertEqual(client.take(), b"0\r\ngrpc-status: 0\r\n\r\n")

    def test_response_of_headers_alone_has_no_body(self) -> None:
        client = self.net.request(CALL + b"0\r\n\r\n")
        self.call.begin((b"grpc-status", b"12"), end=True)
        self.pump()
        self.assertEqual(client.take(), b"HTTP/1.1 200 OK\r\ngrpc-status: 12\r\nContent-Length: 0\r\n\r\n")

    def test_response_to_head_keeps_its_length(self) -> None:
        client = self.net.request(request(b"HEAD /"))
        self.call.begin((b"content-length", b"5"), end=True)
        self.pump()
        self.assertEqual(client.take(), b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n")


class CancellationTests(HTTP2Case):
    def test_service_learns_that_a_request_was_cancelled(self) -> None:
        for responding in (False, True):
            client = self.net.request(CALL)
            if responding:
                self.call.begin()
                self.pump()
            client.transport.abortConnection()
            self.pump()
            self.assertEqual(self.call.reset, ErrorCode.CANCEL)
        self.assertIsNone(self.service.connections[0].lost)

    def test_node_learns_that_the_service_has_cancelled_its_response(self) -> None:
        client = self.net.request(CALL + b"0\r\n\r\n")
        self.call.begin()
        self.call.send(b"a")
        self.pump()
        self.call.cancel(ErrorCode.INTERNAL_ERROR)
        self.pump()
        self.assertTrue(client.take().endswith(b"1\r\na\r\n"))
        self.assertEqual(client.read_ends, 1)

    def test_service_may_respond_early_and_reset_the_stream(self) -> None:
        # RFC 9113 section 8.1.
        for code in (ErrorCode.NO_ERROR, ErrorCode.CANCEL):
            client = self.net.request(CALL)
            self.call.begin()
            self.call.send(b"no")
            self.call.end((b"grpc-status", b"8"))
            self.call.cancel(code)
            self.pump()
            self.assertTrue(client.take().endswith(b"\r\n2\r\nno\r\n0\r\ngrpc-status: 8\r\n\r\n"))

    def test_request_stops_when_the_service_has_responded_early(self) -> None:
        client = self.net.request(CALL)
        self.call.begin((b"grpc-status", b"3"), end=True)
        self.pump()
        self.assertIn(b"grpc-status: 3", client.take())
        self.assertIsNotNone(self.call.reset)


class SlowClientTests(HTTP2Case):
    def fill(self, call: Call, size: int) -> int:
        """Send a response as far as the agent accepts it; return how much is left of it."""
        call.begin((b"content-length", b"%d" % size))
        while size and (room := min(call.room, size)):
            call.send(bytes(room), end=room == size)
            size -= room
            self.pump()
        return size

    def ask_without_reading(self) -> HalfCloseRecordingProtocol:
        client = self.net.request(GET)
        client.transport.pauseProducing()
        return client

    def test_response_arrives_whole_although_the_service_has_closed_its_connection(self) -> None:
        client = self.ask_without_reading()
        self.assertEqual(self.fill(self.call, 500_000), 0)
        connection = self.service.connections[0]
        connection.go_away(last=1)
        connection.transport.loseConnection()
        self.pump()
        self.assertIsNotNone(connection.lost)
        client.transport.resumeProducing()
        self.pump()
        self.assertEqual(len(client.take().partition(b"\r\n\r\n")[2]), 500_000)

    def test_response_in_many_frames_is_whole_when_the_service_closes(self) -> None:
        client = self.net.request(GET)
        self.call.begin((b"content-length", b"1000"))
        for _ in range(1000):
            self.call.send(b"a")
        self.service.connections[0].transport.loseConnection()
        self.pump()
        self.assertTrue(client.take().endswith(b"\r\n\r\n" + b"a" * 1000))

    def test_clients_that_do_not_read_hold_up_no_others(self) -> None:
        for _ in range(40):
            self.ask_without_reading()
            self.assertGreater(self.fill(self.call, 10_000_000), 9_000_000)
        client = self.net.request(GET)
        self.answer(self.call)
        self.assert_answered(client)
        self.assertEqual(len(self.service.connections), 1)

    def test_requests_that_the_service_does_not_read_hold_up_no_others(self) -> None:
        self.answer_one()
        self.service.connections[0].reading = False
        upload = b"Content-Length: 100000"
        self.net.request(request(b"POST /", upload, body=bytes(100_000)))
        client = self.net.request(request(b"POST /", upload, body=bytes(100_000)))
        self.assertTrue(self.call.ended)
        self.answer(self.call)
        self.assert_answered(client)


class ConnectionTests(HTTP2Case):
    def test_requests_share_a_connection(self) -> None:
        clients = [self.net.request(GET) for _ in range(3)]
        for call in reversed(self.service.calls):
            self.answer(call)
        self.assert_answered(*clients)
        self.assertEqual(len(self.service.connections), 1)

    def test_service_gets_no_more_streams_than_it_accepts(self) -> None:
        self.make(max_streams=2)
        clients = [self.net.open() for _ in range(5)]
        for client in clients:
            client.transport.write(GET)
        self.pump()
        self.assertEqual([len(connection.calls) for connection in self.service.connections], [2, 2, 1])
        for call in self.service.calls:
            self.answer(call)
        self.assert_answered(*clients)
        self.net.request(GET)
        self.assertEqual([len(connection.calls) for connection in self.service.connections], [3, 2, 1])

    def test_service_that_accepts_no_streams_is_unavailable(self) -> None:
        self.make(max_streams=0)
        self.assertIn(b"x-pico-service: unreachable", self.net.fetch(GET))
        self.assertEqual(len(self.service.connections), 1)

    def test_service_may_change_how_many_streams_it_accepts(self) -> None:
        self.answer_one()
        self.service.connections[0].allow(1)
        self.pump()
        for _ in range(2):
            self.net.request(GET)
        self.assertEqual([len(connection.calls) for connection in self.service.connections], [2, 1])

    def test_connection_closes_when_it_was_idle_for_long(self) -> None:
        self.answer_one()
        self.net.advance(89)
        self.answer_one()
        self.net.advance(89)
        self.assertIsNone(self.service.connections[0].lost)
        self.net.advance(2)
        self.assertIsNotNone(self.service.connections[0].lost)
        self.answer_one()

    def test_connection_with_a_quiet_request_stays_open(self) -> None:
        client = self.net.request(GET)
        self.net.advance(1000)
        self.answer(self.call)
        self.assert_answered(client)


class UnprocessedTests(HTTP2Case):
    """Requests that the service has certainly not processed are sent again, whatever their method."""

    def test_requests_after_the_last_one_that_is_processed_move_to_a_new_connection(self) -> None:
        clients = [self.net.request(CALL + b"1\r\n%d\r\n0\r\n\r\n" % number) for number in range(3)]
        first, second = self.service.calls[0], self.service.connections[0]
        second.go_away(last=1)
        self.pump()
        self.assertEqual([call.body for call in self.service.connections[1].calls.values()], [b"1", b"2"])
        for call in [first, *self.service.connections[1].calls.values()]:
            self.answer(call)
        self.assert_answered(*clients)
        self.assertIsNotNone(self.service.connections[0].lost)

    def test_new_requests_use_a_new_connection_while_the_old_one_finishes(self) -> None:
        old = self.net.request(CALL)
        self.service.connections[0].go_away(last=2**31 - 1)
        self.pump()
        new = self.net.request(GET)
        self.assertEqual(len(self.service.connections), 2)
        for call in self.service.calls:
            self.answer(call)
        self.assert_answered(old, new)

    def test_refused_request_is_sent_again(self) -> None:
        client = self.net.request(CALL + b"0\r\n\r\n")
        for _ in range(2):
            self.call.cancel(ErrorCode.REFUSED_STREAM)
            self.pump()
        self.answer(self.call)
        self.assert_answered(client)
        self.assertEqual(len(self.service.calls), 3)

    def test_request_that_is_refused_again_and_again_fails(self) -> None:
        client = self.net.request(CALL + b"0\r\n\r\n")
        for _ in range(3):
            self.call.cancel(ErrorCode.REFUSED_STREAM)
            self.pump()
        self.assertIn(b"grpc-status: 14", client.take())

    def test_request_that_the_service_may_have_processed_is_not_sent_again(self) -> None:
        client = self.net.request(CALL + b"0\r\n\r\n")
        self.service.connections[0].transport.abortConnection()
        self.pump()
        self.assertIn(b"grpc-status: 14", client.take())
        self.assertEqual(len(self.service.calls), 1)


class FailureTests(HTTP2Case):
    def test_service_that_speaks_only_http_1_is_named_with_what_to_do(self) -> None:
        self.make()
        port = SERVICE_PORT
        self.net.service_host.ports[port].stopListening()
        self.net.service(answer=b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n")
        events = keep_log_events(self)
        self.assertIn(b"x-pico-service: unreachable", self.net.fetch(GET))
        (warning,) = events.messages("proxy.http")
        self.assertIn("does not speak HTTP/2; without --http2 (http2), the agent sends HTTP/1.1", warning)

    def test_agent_that_speaks_http_1_to_a_grpc_service_says_what_is_missing(self) -> None:
        self.make(http2=False)
        events = keep_log_events(self)
        self.assertIn(b"grpc-status: 14", self.net.request(CALL).take())
        self.assertIn("gRPC needs --http2 (http2)", events.messages("proxy.http")[0])

    def test_service_with_tls_chooses_http_2_by_alpn(self) -> None:
        self.make(protocols=(b"h2", b"http/1.1"))
        client = self.net.request(GET)
        self.assertEqual(self.call.headers[b":scheme"], b"https")
        self.answer(self.call)
        self.assert_answered(client)

    def test_service_with_tls_that_does_not_know_http_2_is_not_used(self) -> None:
        for protocols in ((b"http/1.1",), ()):
            self.make(protocols=protocols)
            self.assertIn(b"x-pico-service: unreachable", self.net.fetch(GET))
            self.assertEqual(self.service.calls, [])

    def test_service_that_says_nothing_times_out(self) -> None:
        self.make(timeout=3.0)
        self.service.silent = True
        client = self.net.request(GET)
        self.net.advance(2.8)
        self.assertEqual(client.take(), b"")
        self.net.advance(0.4)
        self.assertIn(b"HTTP/1.1 502", client.take())

    def test_service_that_is_down_is_tried_for_each_request(self) -> None:
        self.net.service_host.ports[SERVICE_PORT].stopListening()
        for _ in range(2):
            self.assertIn(b"x-pico-service: unreachable", self.net.fetch(GET))
