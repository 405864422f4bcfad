"""Tests for :mod:`pico.net.http.exchange` with the real protocols over in-memory pipes."""

from __future__ import annotations

from twisted.internet.error import ConnectionDone, ConnectionLost

from pico.net.http.client import FailureKind
from pico.testing.pipe import pump
from tests.unit.net.http.intermediary import GET, OK, SENT_GET, ExchangeTestCase, Peer, request


class PlainTests(ExchangeTestCase):
    def test_request_is_sent_to_the_service_and_its_response_to_the_client(self) -> None:
        client = self.intermediary.client()
        self.assertEqual(self.fetch(client), OK)
        self.assertEqual(self.peer().take(), SENT_GET)
        exchange = self.intermediary.finished_exchanges[0]
        self.assertEqual((exchange.status, exchange.failure, exchange.bytes_out), (200, None, 2))

    def test_both_connections_are_kept_alive_for_the_next_request(self) -> None:
        client = self.intermediary.client()
        for _ in range(3):
            self.assertEqual(self.fetch(client), OK)
        self.assertEqual(len(self.intermediary.services[0].peers), 1)

    def test_idle_connections_close_at_once_and_busy_ones_after_their_response(self) -> None:
        idle, busy = self.intermediary.client(), self.intermediary.client()
        self.fetch(idle)
        self.intermediary.say(busy, GET)
        self.intermediary.say(self.peer(), b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n")
        for server in self.intermediary.servers:
            server.close_when_idle()
        self.intermediary.pump()
        self.assertTrue(idle.over)
        self.assertFalse(busy.over)
        self.intermediary.say(self.peer(), b"ok")
        self.assertTrue(busy.take().endswith(b"\r\n\r\nok"))
        self.assertTrue(busy.over)

    def test_connections_whose_next_request_has_to_wait_close_without_it(self) -> None:
        for reads in (True, False):
            client = self.intermediary.client()
            if not reads:
                client.transport.pauseProducing()
            self.intermediary.say(client, GET * 2)
            self.intermediary.say(self.peer(), b"HTTP/1.1 200 OK\r\nContent-Length: 150000\r\n\r\n" + b"x" * 40_000)
            self.peer().transport.write(b"x" * 110_000)
            pump(self.intermediary.pipes)
            self.intermediary.servers[-1].close_when_idle()
            self.intermediary.pump()
            client.transport.resumeProducing()
            self.intermediary.pump()
            self.assertTrue(client.take().endswith(b"x" * 150_000))
            self.assertTrue(client.over)
            self.assertEqual(len(self.intermediary.finished_exchanges), 1)
            self.intermediary.finished_exchanges.clear()

    def test_next_response_announces_that_the_connection_closes(self) -> None:
        idle, busy = self.intermediary.client(), self.intermediary.client()
        self.fetch(idle)
        self.intermediary.say(busy, GET)
        self.intermediary.say(self.peer(), b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n")
        for server in self.intermediary.servers:
            server.close_after_next_response()
        self.intermediary.say(self.peer(), b"ok")
        self.assertEqual(busy.take(), OK)
        self.intermediary.advance(10)
        for client in (idle, busy):
            self.assertFalse(client.over)
            self.assertEqual(self.fetch(client), b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok")
            self.assertTrue(client.over)

    def test_new_connection_has_a_short_time_for_its_first_request_when_connections_close(self) -> None:
        quick, slow, silent = (self.intermediary.client() for _ in range(3))
        for server in self.intermediary.servers:
            server.close_when_idle()
        self.intermediary.pump()
        self.assertEqual(self.fetch(quick), b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok")
        self.assertTrue(quick.over)
        self.intermediary.say(slow, GET[:5])
        self.intermediary.advance(0.6)
        self.assertTrue(silent.over)
        self.assertFalse(slow.over)
        self.assertTrue(self.fetch(slow, GET[5:]).endswith(b"ok"))

    def test_request_that_is_not_idempotent_is_sent_on_a_new_connection(self) -> None:
        client = self.intermediary.client()
        self.fetch(client)
        self.intermediary.say(client, request(b"POST / HTTP/1.1", b"Content-Length: 2", body=b"ab"))
        self.assertEqual(len(self.intermediary.services[0].peers), 2)
        self.assertEqual(self.peer().take(), b"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\nab")

    def test_pipelined_requests_are_served_in_order_one_at_a_time(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, GET + request(b"GET /2 HTTP/1.1"))
        self.assertEqual(self.peer().take(), SENT_GET)
        self.intermediary.say(self.peer(), OK)
        self.assertEqual(self.peer().take(), b"GET /2 HTTP/1.1\r\nHost: h\r\n\r\n")
        self.intermediary.say(self.peer(), OK)
        self.assertEqual(client.take(), OK + OK)

    def test_responses_of_the_intermediary_keep_their_place_among_pipelined_ones(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, request(b"GET /local HTTP/1.1") * 2 + GET)
        self.intermediary.say(self.peer(), OK)
        received = client.take()
        self.assertEqual(received.count(b"HTTP/1.1 404"), 2)
        self.assertTrue(received.endswith(OK))

    def test_chunked_bodies_are_streamed_both_ways_with_their_trailers(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, request(b"POST / HTTP/1.1", b"Transfer-Encoding: chunked", body=b"3\r\nabc\r\n"))
        self.assertEqual(
            self.peer().take(),
            b"POST / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n",
        )
        self.intermediary.say(client, b"0\r\nX-Sum: 1\r\n\r\n")
        self.assertEqual(self.peer().take(), b"0\r\nX-Sum: 1\r\n\r\n")
        self.intermediary.say(self.peer(), b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1;x=y\r\na\r\n")
        self.assertEqual(client.take(), b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n")
        self.intermediary.say(self.peer(), b"0\r\nX-T: 1\r\n\r\n")
        self.assertEqual(client.take(), b"0\r\nX-T: 1\r\n\r\n")

    def test_response_to_head_keeps_its_content_length_and_has_no_body(self) -> None:
        client = self.intermediary.client()
        response = self.fetch(client, request(b"HEAD / HTTP/1.1"), b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n")
        self.assertEqual(response, b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n")
        self.assertEqual(self.fetch(client), OK)

    def test_http_1_0_client_receives_a_chunked_body_unframed_and_closed_by_the_connection(self) -> None:
        client = self.intermediary.client()
        response = self.fetch(
            client,
            request(b"GET / HTTP/1.0"),
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n0\r\n\r\n",
        )
        self.assertEqual(response, b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nab")
        self.assertTrue(client.over)

    def test_body_that_ends_with_the_services_connection_is_sent_in_chunks(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, GET)
        self.intermediary.say(self.peer(), b"HTTP/1.0 200 OK\r\n\r\nabc")
        self.assertEqual(client.take(), b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n")
        self.peer().transport.loseConnection()
        self.intermediary.pump()
        self.assertEqual(client.take(), b"0\r\n\r\n")

    def test_client_that_expects_100_continue_receives_it_from_the_service(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, request(b"POST / HTTP/1.1", b"Expect: 100-continue", b"Content-Length: 1"))
        self.intermediary.say(self.peer(), b"HTTP/1.1 100 Continue\r\n\r\n")
        self.assertEqual(client.take(), b"HTTP/1.1 100 Continue\r\n\r\n")
        self.peer().take()
        self.intermediary.say(client, b"x")
        self.assertEqual(self.peer().take(), b"x")
        self.intermediary.say(self.peer(), OK)
        self.assertEqual(client.take(), OK)

    def test_early_response_ends_the_request_and_closes_both_connections(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, request(b"POST / HTTP/1.1", b"Content-Length: 1000", body=b"a"))
        self.intermediary.say(self.peer(), b"HTTP/1.1 413 Content Too Large\r\nContent-Length: 0\r\n\r\n")
        self.assertEqual(
            client.take(), b"HTTP/1.1 413 Content Too Large\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
        )
        self.assertTrue(client.ended)
        self.assertTrue(self.peer().over)
        self.intermediary.say(client, b"b" * 10)
        self.intermediary.advance(6)
        self.assertTrue(client.over)

    def test_slow_client_gets_all_of_an_early_response(self) -> None:
        client = self.intermediary.client()
        client.transport.pauseProducing()
        self.intermediary.say(client, request(b"POST / HTTP/1.1", b"Content-Length: 6", body=b"abc"))
        body = bytes(100_000)
        self.intermediary.say(self.peer(), b"HTTP/1.1 413 Large\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))
        self.intermediary.advance(8)
        client.transport.resumeProducing()
        self.intermediary.pump()
        self.assertTrue(client.take().endswith(b"\r\n\r\n" + body))

    def test_request_body_is_held_up_to_the_retry_buffer_until_the_service_is_connected(self) -> None:
        service = self.intermediary.services[0]
        service.slow = True
        client = self.intermediary.client()
        self.intermediary.say(client, request(b"POST / HTTP/1.1", b"Content-Length: 500000", body=b"a" * 200))
        self.intermediary.say(client, b"a" * 300000)
        exchange = service.waiting[0]
        self.assertLess(exchange.bytes_in, 200_000)
        service.connect()
        self.intermediary.pump()
        self.intermediary.say(client, b"a" * (500000 - 300200))
        self.assertEqual(
            len(self.peer().take()),
            len(b"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 500000\r\n\r\n") + 500000,
        )
        self.intermediary.say(self.peer(), OK)
        self.assertEqual(client.take(), OK)


class LoginTests(ExchangeTestCase):
    """Services that log in a connection instead of a request."""

    def log_in(self, client: Peer, scheme: bytes = b"NTLM", method: bytes = b"GET") -> Peer:
        """Log in, and return the service's end of the connection."""
        challenge = b"HTTP/1.1 401 Unauthorized\r\nWWW-Authenticate: %b x\r\nContent-Length: 0\r\n\r\n" % scheme
        for peer in self.intermediary.services[0].peers:
            peer.take()
        first = request(b"%b / HTTP/1.1" % method, b"Authorization: %b abc" % scheme)
        self.intermediary.say(client, first)
        peer = next(peer for peer in self.intermediary.services[0].peers if peer.received)
        self.intermediary.say(peer, challenge)
        self.intermediary.say(client, first)
        self.intermediary.say(peer, OK)
        self.assertEqual(client.take(), challenge + OK)
        peer.take()
        return peer

    def test_connection_that_is_logged_in_serves_only_its_client(self) -> None:
        for scheme, method in ((b"NTLM", b"GET"), (b"negotiate", b"POST")):
            alice, bob = self.intermediary.client(), self.intermediary.client()
            peer = self.log_in(alice, scheme, method)
            self.fetch(bob)
            self.assertEqual(peer.take(), b"")
            for _ in range(2):
                for following in (GET, request(b"POST / HTTP/1.1")):
                    self.intermediary.say(alice, following)
                    self.assertNotEqual(peer.take(), b"")
                    self.intermediary.say(peer, OK)
                    self.assertEqual(alice.take(), OK)
                self.intermediary.advance(60)

    def test_login_over_a_shared_connection_makes_it_private(self) -> None:
        alice, bob = self.intermediary.client(), self.intermediary.client()
        self.fetch(bob)
        self.log_in(alice)
        self.fetch(bob)
        self.assertEqual(len(self.intermediary.services[0].peers), 2)

    def test_basic_login_concerns_one_request(self) -> None:
        alice, bob = self.intermediary.client(), self.intermediary.client()
        self.fetch(alice, request(b"GET / HTTP/1.1", b"Authorization: Basic YTpi"))
        self.fetch(bob)
        self.assertEqual(len(self.intermediary.services[0].peers), 1)

    def test_one_of_several_credentials_is_enough(self) -> None:
        lines = b"Authorization: NTLM\tabc", b"Authorization: Basic YTpi"
        for first, second in (lines, lines[::-1]):
            alice = self.intermediary.client()
            self.fetch(alice, request(b"GET / HTTP/1.1", first, second))
            self.assertIsNotNone(self.intermediary.servers[-1].private)

    def test_private_connection_is_closed_with_that_of_its_client(self) -> None:
        for busy in (False, True):
            alice = self.intermediary.client()
            peer = self.log_in(alice)
            if busy:
                self.intermediary.say(alice, GET)
            alice.transport.abortConnection()
            self.intermediary.pump()
            self.assertTrue(peer.over)
            self.assertEqual(len(self.intermediary.services[0].pool), 0)

    def test_request_uses_another_connection_when_the_private_one_was_closed(self) -> None:
        alice = self.intermediary.client()
        self.log_in(alice).transport.loseConnection()
        self.intermediary.pump()
        self.assertEqual(self.fetch(alice), OK)
        self.assertEqual(len(self.intermediary.services[0].peers), 2)

    def test_backend_that_leaves_closes_private_connections(self) -> None:
        peer = self.log_in(self.intermediary.client())
        self.intermediary.services[0].pool.clear()
        self.intermediary.pump()
        self.assertTrue(peer.over)


class UpgradeTests(ExchangeTestCase):
    UPGRADE = request(b"GET / HTTP/1.1", b"Connection: Upgrade", b"Upgrade: echo")
    SWITCH = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n"

    def test_after_a_101_data_and_half_close_are_passed_both_ways(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, self.UPGRADE + b"early")
        self.assertEqual(
            self.peer().take(), b"GET / HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n"
        )
        self.intermediary.say(self.peer(), self.SWITCH + b"hello")
        self.assertEqual(client.take(), self.SWITCH + b"hello")
        self.assertEqual(self.peer().take(), b"early")
        self.intermediary.say(client, b"ping")
        self.assertEqual(self.peer().take(), b"ping")
        client.transport.loseWriteConnection()
        self.intermediary.pump()
        self.assertTrue(self.peer().ended)
        self.intermediary.say(self.peer(), b"last words")
        self.peer().transport.loseConnection()
        self.intermediary.pump()
        self.assertEqual(client.take(), b"last words")
        self.assertTrue(client.over)
        client.transport.loseConnection()
        self.intermediary.pump()
        exchange = self.intermediary.finished_exchanges[0]
        self.assertEqual((exchange.status, exchange.bytes_in, exchange.bytes_out), (101, 9, 15))
        self.assertEqual(self.intermediary.connections, 0)

    def test_status_426_keeps_the_protocol_to_use(self) -> None:
        for lines in (b"Upgrade: x/2, y\r\n", b"Connection: Upgrade\r\nUpgrade: x/2, y\r\n"):
            response = self.fetch(
                self.intermediary.client(), response=b"HTTP/1.1 426 U\r\n%bContent-Length: 0\r\n\r\n" % lines
            )
            self.assertIn(b"\r\nConnection: Upgrade\r\nUpgrade: x/2, y\r\n", response)
        response = self.fetch(self.intermediary.client(), response=b"HTTP/1.1 426 U\r\nContent-Length: 0\r\n\r\n")
        self.assertNotIn(b"Upgrade:", response)

    def test_connection_stays_in_use_when_the_service_does_not_switch_protocols(self) -> None:
        client = self.intermediary.client()
        self.assertEqual(self.fetch(client, self.UPGRADE), OK)
        self.assertEqual(self.fetch(client), OK)

    def test_unsolicited_101_is_a_malformed_response(self) -> None:
        client = self.intermediary.client()
        self.assertIn(b"502", self.fetch(client, GET, self.SWITCH))


class RetryTests(ExchangeTestCase):
    services = 2

    def _served_by_second(self, client: Peer) -> None:
        self.intermediary.say(self.peer(1), OK)
        self.assertEqual(client.take(), OK)
        self.assertEqual(self.intermediary.finished_exchanges[0].tried, [self.intermediary.services[0]])

    def test_any_request_is_retried_after_a_connect_error(self) -> None:
        self.intermediary.services[0].down = FailureKind.UNREACHABLE
        client = self.intermediary.client()
        self.intermediary.say(client, request(b"POST / HTTP/1.1", b"Content-Length: 3", body=b"abc"))
        self.assertTrue(self.peer(1).take().endswith(b"\r\n\r\nabc"))
        self._served_by_second(client)

    def test_idempotent_request_is_retried_when_its_connection_is_lost(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, request(b"PUT / HTTP/1.1", b"Content-Length: 3", body=b"abc"))
        self.peer(0).transport.abortConnection()
        self.intermediary.pump()
        self.assertTrue(self.peer(1).take().endswith(b"\r\n\r\nabc"))
        self._served_by_second(client)

    def test_post_is_not_retried_when_its_connection_is_lost(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, request(b"POST / HTTP/1.1", b"Content-Length: 3", body=b"abc"))
        self.peer(0).transport.abortConnection()
        self.intermediary.pump()
        self.assertIn(b"HTTP/1.1 502", client.take())
        self.assertEqual(self.intermediary.services[1].peers, [])

    def test_any_request_is_retried_when_a_backend_declines_it(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, request(b"POST / HTTP/1.1", b"Content-Length: 3", body=b"abc"))
        self.intermediary.say(self.peer(0), b"HTTP/1.1 502 Bad Gateway\r\nX-Down: 1\r\nContent-Length: 4\r\n\r\ndown")
        self.assertTrue(self.peer(1).take().endswith(b"\r\n\r\nabc"))
        self._served_by_second(client)

    def test_request_fails_when_all_backends_decline_it(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, GET)
        for service in (0, 1):
            self.intermediary.say(
                self.peer(service), b"HTTP/1.1 502 Bad Gateway\r\nX-Down: 1\r\nContent-Length: 0\r\n\r\n"
            )
        self.assertIn(b'{"error":"declined"}\n', client.take())

    def test_request_is_not_retried_when_its_body_exceeds_the_retry_buffer(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, request(b"PUT / HTTP/1.1", b"Content-Length: 101", body=b"a" * 101))
        self.peer(0).transport.abortConnection()
        self.intermediary.pump()
        self.assertIn(b"HTTP/1.1 502", client.take())
        self.assertEqual(self.intermediary.services[1].peers, [])

    def test_request_on_a_stale_connection_is_retried_on_the_same_backend(self) -> None:
        client = self.intermediary.client()
        self.fetch(client)
        self.intermediary.say(client, GET)
        self.peer(0).transport.loseConnection()
        self.intermediary.pump()
        self.assertEqual(len(self.intermediary.services[0].peers), 2)
        self.intermediary.say(self.peer(0), OK)
        self.assertEqual(client.take(), OK)
        self.assertEqual(self.intermediary.finished_exchanges[1].tried, [])

    def test_request_is_not_retried_after_a_malformed_response(self) -> None:
        client = self.intermediary.client()
        self.assertIn(b"HTTP/1.1 502", self.fetch(client, GET, b"SSH-2.0-OpenSSH\r\n\r\n"))
        self.assertEqual(self.intermediary.services[1].peers, [])

    def test_number_of_attempts_is_bounded(self) -> None:
        self.intermediary.max_attempts = 1
        self.intermediary.services[0].down = FailureKind.UNREACHABLE
        client = self.intermediary.client()
        self.intermediary.say(client, GET)
        self.assertIn(b"HTTP/1.1 502", client.take())


class PendingTests(ExchangeTestCase):
    PENDING = request(b"POST /pending HTTP/1.1", b"Content-Length: 300000", body=b"a" * 101)

    def test_pending_request_is_sent_with_its_whole_body_when_it_is_resumed(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, self.PENDING)
        self.intermediary.say(client, b"a" * (300_000 - 101))
        exchange = self.intermediary.pending[0]
        self.assertLess(exchange.bytes_in, 200_000)
        exchange.resume(self.intermediary.services[0])
        self.intermediary.pump()
        self.assertEqual(len(self.peer().take().partition(b"\r\n\r\n")[2]), 300_000)
        self.intermediary.say(self.peer(), OK)
        self.assertEqual(client.take(), OK)
        self.assertEqual((exchange.attempts, exchange.tried), (1, []))

    def test_pending_request_that_fails_was_sent_nowhere(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, request(b"GET /pending HTTP/1.1"))
        self.intermediary.pending[0].fail(FailureKind.NO_BACKEND)
        self.intermediary.pump()
        self.assertIn(b"no backend", client.take())
        exchange = self.intermediary.finished_exchanges[0]
        self.assertEqual((exchange.attempts, exchange.backend), (0, None))

    def test_intermediary_is_told_when_a_pending_request_is_cancelled(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, request(b"GET /pending HTTP/1.1"))
        client.transport.abortConnection()
        self.intermediary.pump()
        self.assertEqual(self.intermediary.pending, [])


class BrokenTests(ExchangeTestCase):
    def test_truncated_body_with_a_length_closes_the_client_connection(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, GET)
        self.intermediary.say(self.peer(), b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc")
        self.peer().transport.abortConnection()
        self.intermediary.pump()
        self.assertTrue(client.take().endswith(b"\r\n\r\nabc"))
        self.assertTrue(client.over)
        self.assertIs(self.intermediary.finished_exchanges[0].failure, FailureKind.BROKEN)

    def test_truncated_chunked_body_gets_no_last_chunk(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, GET)
        self.intermediary.say(self.peer(), b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n")
        self.peer().transport.loseConnection()
        self.intermediary.pump()
        self.assertTrue(client.take().endswith(b"3\r\nabc\r\n"))
        self.assertTrue(client.over)

    def test_truncated_body_without_framing_resets_the_client_connection(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, request(b"GET / HTTP/1.0"))
        self.intermediary.say(self.peer(), b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n")
        self.peer().transport.loseConnection()
        self.intermediary.pump()
        assert client.lost is not None
        self.assertFalse(client.lost.check(ConnectionDone))

    def test_malformed_request_body_is_refused_and_the_service_sees_its_connection_lost(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, request(b"POST / HTTP/1.1", b"Transfer-Encoding: chunked", body=b"1\r\na\r\n"))
        self.intermediary.say(client, b"zz\r\n")
        self.assertIn(b"HTTP/1.1 400", client.take())
        lost = self.peer().lost
        assert lost is not None
        self.assertTrue(lost.check(ConnectionLost))

    def test_malformed_request_body_after_the_response_began_drops_both_connections(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, request(b"POST / HTTP/1.1", b"Transfer-Encoding: chunked", body=b"1\r\na\r\n"))
        self.intermediary.say(self.peer(), b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\no")
        self.intermediary.say(client, b"zz\r\n")
        self.assertTrue(client.over and self.peer().over)

    def test_malformed_request_is_refused_and_closes_the_connection(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, b"GET / HTTP/1.1\nHost: h\n\n")
        self.assertIn(b"HTTP/1.1 400", client.take())
        self.intermediary.advance(6)
        self.assertTrue(client.over)
        self.assertEqual(self.intermediary.services[0].peers, [])

    def test_malformed_pipelined_request_is_refused_after_the_response_to_the_previous_one(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, GET + b"\x00\r\n\r\n")
        self.intermediary.say(self.peer(), OK)
        received = client.take()
        self.assertTrue(received.startswith(OK))
        self.assertIn(b"HTTP/1.1 400", received)

    def test_response_that_came_at_once_is_not_lost_if_the_request_body_is_malformed(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, request(b"POST /local HTTP/1.1", b"Transfer-Encoding: chunked", body=b"zz\r\n"))
        self.assertIn(b"HTTP/1.1 404", client.take())
        self.assertTrue(client.ended)
        self.assertIsNone(client.lost)

    def test_request_body_over_the_limit_is_refused_whether_its_length_is_declared_or_not(self) -> None:
        self.intermediary.max_body = 10
        client = self.intermediary.client()
        self.intermediary.say(client, request(b"POST / HTTP/1.1", b"Content-Length: 11"))
        self.assertIn(b"HTTP/1.1 413", client.take())
        self.assertEqual(self.intermediary.services[0].peers, [])
        client = self.intermediary.client()
        self.intermediary.say(
            client, request(b"POST / HTTP/1.1", b"Transfer-Encoding: chunked", body=b"b\r\naaaaaaaaaaa\r\n")
        )
        self.assertIn(b"HTTP/1.1 413", client.take())
