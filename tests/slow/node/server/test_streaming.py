"""What gRPC needs of HTTP/1.1 between a client and a service, through a whole node and an agent in memory: trailers,
responses beside their requests, cancellation, and calls that are quiet for long.
"""

from __future__ import annotations

from pico.config.auth import ClientAuth
from pico.config.listener import ListenerConfig
from pico.config.proxy import Proxy, ProxyHTTP
from pico.config.server import ServerConfig
from tests.unit.node.server.network import Client, NodeTestCase, Service

CALL = (
    b"POST /echo.Echo/Call HTTP/1.1\r\nHost: e.example\r\nContent-Type: application/grpc\r\nTE: trailers\r\n"
    b"Transfer-Encoding: chunked\r\n\r\n"
)
HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: application/grpc\r\nTransfer-Encoding: chunked\r\n\r\n"
STATUS = b"0\r\ngrpc-status: 0\r\n\r\n"


class CallCase(NodeTestCase):
    """A call whose request has begun."""

    def call(self, *, response_timeout: float = 0.0, **proxy: object) -> None:
        self.net.start_node(ServerConfig(proxy=Proxy(**proxy)))
        self.service = Service(b"")
        listener = ListenerConfig(endpoint_id="e", addr="4000", response_timeout=response_timeout)
        self.agent = self.net.agent(self.service, listener=listener)
        self.client = self.net.request(CALL)

    @property
    def served(self) -> Client:
        """The service's end."""
        return self.service.connections[-1]

    def assert_failed(self, client: Client, code: int, message: bytes) -> None:
        """Check for an error as gRPC clients expect it: in the headers of a response without a body."""
        self.assertEqual((client.status, client.body), (200, b""))
        self.assertIn(b"\r\nContent-Type: application/grpc\r\ngrpc-status: %d\r\n" % code, client.head)
        self.assertIn(b"\r\ngrpc-message: " + message, client.head)

    def assert_passes(self, sender: Client, data: bytes, receiver: Client, expected: bytes | None = None) -> None:
        """Check that data arrives without waiting for more."""
        self.net.send(sender, data)
        self.assertEqual(receiver.take(), data if expected is None else expected)


class TwoWayTests(CallCase):
    def test_service_learns_that_the_client_reads_trailers(self) -> None:
        self.call()
        self.assertIn(b"\r\nTE: trailers\r\n", self.served.head)

    def test_messages_pass_both_ways_one_by_one_before_the_request_ends(self) -> None:
        self.call()
        self.served.take()
        self.assert_passes(self.client, b"1\r\na\r\n", self.served)
        self.net.send(self.served, HEAD)
        self.assertTrue(self.client.take().startswith(b"HTTP/1.1 200 OK\r\nContent-Type: application/grpc\r\n"))
        for number in range(3):
            self.assert_passes(self.served, b"2\r\n<%d\r\n" % number, self.client)
            self.assert_passes(self.client, b"2\r\n>%d\r\n" % number, self.served)
        self.assert_passes(self.client, b"0\r\n\r\n", self.served)
        self.assert_passes(self.served, b"1\r\nz\r\n", self.client)
        self.assert_passes(self.served, STATUS, self.client)

    def test_service_may_end_before_the_client_has_sent_everything(self) -> None:
        self.call()
        self.net.send(self.served, HEAD + b"1\r\na\r\n" + STATUS)
        self.assertTrue(self.client.take().endswith(b"1\r\na\r\n" + STATUS))
        self.assertIsNotNone(self.served.lost)
        self.assertEqual(self.net.metric('pico_proxy_requests_total{method="POST",status="200"}'), 1)
        self.assertEqual(self.net.metric("pico_proxy_requests_in_flight"), 0)

    def test_status_in_the_head_of_a_response_without_a_body_arrives(self) -> None:
        self.call()
        head = b"HTTP/1.1 200 OK\r\ngrpc-status: 12\r\ngrpc-message: no\r\nContent-Length: 0\r\n"
        self.net.send(self.served, head + b"\r\n")
        self.assertEqual(self.client.take(), head + b"Connection: close\r\n\r\n")


class CancellationTests(CallCase):
    def test_service_learns_that_the_client_has_cancelled(self) -> None:
        for responding in (False, True):
            self.setUp()
            self.call()
            if responding:
                self.net.send(self.served, HEAD + b"1\r\na\r\n")
            self.client.transport.abortConnection()
            self.net.pump()
            self.assertIsNotNone(self.served.lost, responding)
            self.assertEqual(self.net.metric("pico_proxy_requests_in_flight"), 0)

    def test_client_learns_that_the_service_has_cancelled_its_response(self) -> None:
        self.call()
        self.net.send(self.served, HEAD + b"1\r\na\r\n")
        self.served.transport.abortConnection()
        self.net.pump()
        self.assertTrue(self.client.take().endswith(b"1\r\na\r\n"))
        self.assertIsNotNone(self.client.lost)


class TrailerTests(CallCase):
    def test_trailers_cannot_bypass_the_rules_for_headers(self) -> None:
        self.call()
        self.net.send(self.client, b"0\r\nX-Sum: 1\r\nX-Forwarded-For: 192.0.2.1\r\nx-pico-endpoint: f\r\n\r\n")
        self.assertTrue(self.served.take().endswith(b"\r\n0\r\nX-Sum: 1\r\n\r\n"))
        self.net.send(self.served, HEAD + b"0\r\ngrpc-status: 0\r\nx-pico-service: unreachable\r\n\r\n")
        self.assertTrue(self.client.take().endswith(b"\r\n0\r\ngrpc-status: 0\r\n\r\n"))

    def test_trailers_that_connection_names_concern_only_one_connection(self) -> None:
        self.net.start_node()
        self.net.agent(service := Service(b""))
        client = self.net.request(CALL.replace(b"TE: trailers", b"Connection: X-Hop"))
        self.net.send(client, b"0\r\nX-Hop: 1\r\nX-Sum: 1\r\n\r\n")
        (served,) = service.connections
        self.assertTrue(served.take().endswith(b"\r\n0\r\nX-Sum: 1\r\n\r\n"))
        self.net.send(served, HEAD.replace(b"\r\n\r\n", b"\r\nConnection: X-Hop\r\n\r\n"))
        self.net.send(served, b"0\r\nX-Hop: 1\r\ngrpc-status: 0\r\n\r\n")
        self.assertTrue(client.take().endswith(b"\r\n0\r\ngrpc-status: 0\r\n\r\n"))

    def test_metadata_whose_name_has_a_meaning_in_requests_passes_in_the_trailers_of_responses(self) -> None:
        trailers = b"0\r\ngrpc-status: 0\r\nx-request-id: 7\r\nlocation: here\r\norigin: there\r\n\r\n"
        self.call()
        self.net.send(self.served, HEAD + trailers)
        self.assertTrue(self.client.take().endswith(trailers))


class QuietTests(CallCase):
    def test_call_may_be_quiet_for_any_time_once_its_response_has_begun(self) -> None:
        self.call()
        self.net.send(self.served, HEAD)
        self.client.take()
        self.served.take()
        self.net.advance(2000)
        self.assert_passes(self.served, b"1\r\na\r\n", self.client)
        self.assert_passes(self.client, b"1\r\nb\r\n", self.served)

    def test_service_may_take_its_response_timeout_to_speak_while_the_client_is_quiet_too(self) -> None:
        self.call(response_timeout=300)
        for _ in range(3):
            self.net.advance(295)
            self.assertEqual(self.client.status, 0)
            self.net.send(self.client, b"1\r\na\r\n")
        self.net.advance(295)
        self.net.send(self.served, HEAD)
        self.assertEqual(self.client.status, 200)

    def test_call_that_is_quiet_for_longer_fails_as_one_without_a_response(self) -> None:
        self.call(response_timeout=300)
        self.net.advance(305)
        self.assert_failed(self.client, 14, b"upstream timeout")
        self.assertIsNotNone(self.served.lost)


class ErrorTests(CallCase):
    def test_errors_of_the_node_are_those_of_grpc(self) -> None:
        self.call(http=ProxyHTTP(max_body_bytes=3))
        self.net.send(self.client, b"4\r\nlong\r\n")
        self.assert_failed(self.client, 8, b"request body larger than 3 bytes")
        self.assert_failed(self.net.request(CALL.replace(b"e.example", b"x.example")), 14, b"no available upstreams")
        self.assert_failed(self.net.request(CALL.replace(b"e.example", b"localhost")), 13, b"missing endpoint id")

    def test_call_without_a_token_is_unauthenticated(self) -> None:
        self.call(auth=ClientAuth(hmac_secret_key="secret" * 10))
        self.assert_failed(self.client, 16, b"missing authorization")

    def test_errors_of_the_agent_are_those_of_grpc(self) -> None:
        self.call()
        self.served.transport.abortConnection()
        self.net.pump()
        self.assert_failed(self.client, 14, b"upstream unreachable: the service closed the connection")
        self.net.agent(None, "down")
        client = self.net.request(CALL.replace(b"e.example", b"down.example"))
        self.assert_failed(client, 14, b"upstream unreachable: the agent could not reach its service")
