"""Tests for :mod:`pico.net.http1.server`: clients that disconnect, stop sending or do not read."""

from __future__ import annotations

from pico.net.http.client import FailureKind
from pico.net.http.server import ServerSettings
from tests.unit.net.http.intermediary import GET, OK, ExchangeTestCase, Peer, request


class GoneTests(ExchangeTestCase):
    def test_service_connection_is_closed_when_the_client_disconnects(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, GET)
        client.transport.abortConnection()
        self.intermediary.pump()
        self.assertTrue(self.peer().over)
        self.assertEqual(self.intermediary.finished_exchanges[0].status, 499)

    def test_connecting_is_cancelled_when_the_client_disconnects(self) -> None:
        self.intermediary.services[0].slow = True
        client = self.intermediary.client()
        self.intermediary.say(client, GET)
        client.transport.abortConnection()
        self.intermediary.pump()
        self.assertEqual(self.intermediary.services[0].waiting, [])

    def test_client_that_half_closes_after_its_request_gets_its_response(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, GET)
        client.transport.loseWriteConnection()
        self.intermediary.pump()
        self.intermediary.say(self.peer(), OK)
        self.assertEqual(client.take(), OK.replace(b"\r\n\r\n", b"\r\nConnection: close\r\n\r\n"))
        self.assertTrue(client.over)

    def test_request_is_cancelled_a_second_after_its_client_stopped_sending(self) -> None:
        more = b"\r\n" + GET * 1000
        for response in (b"", b"HTTP/1.1 200 OK\r\n\r\ndata: 1\n\n"):
            for behind in (b"", more[:2], more):
                for reset in (False, True):
                    client = self.intermediary.client()
                    self.intermediary.say(client, GET)
                    service = self.peer()
                    self.intermediary.say(service, response)
                    self.intermediary.say(client, behind)
                    self.intermediary.advance(5)
                    self.assertFalse(service.over)
                    if reset:
                        client.transport.abortConnection()
                    else:
                        client.transport.loseWriteConnection()
                    # A client with much behind its request is not read, only checked.
                    self.intermediary.pump()
                    self.intermediary.advance((0 if reset else 1.2) + (0.6 if behind is more else 0))
                    self.assertTrue(service.over, (response, len(behind), reset))
                    exchange = self.intermediary.finished_exchanges.pop()
                    self.assertIs(exchange.failure, FailureKind.CLIENT_GONE)
                    self.assertEqual(exchange.status, 200 if response else 499)

    def test_half_closed_client_is_served_as_long_as_something_is_sent_to_it(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, GET)
        self.intermediary.say(self.peer(), b"HTTP/1.1 200 OK\r\nContent-Length: 12\r\n\r\n")
        client.transport.loseWriteConnection()
        for _ in range(12):
            self.intermediary.advance(0.8)
            self.intermediary.say(self.peer(), b".")
        self.assertTrue(client.take().endswith(b"." * 12))
        self.assertTrue(client.over)

    def test_half_closed_client_has_time_to_read(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, GET)
        client.transport.pauseProducing()
        client.transport.loseWriteConnection()
        self.intermediary.say(self.peer(), b"HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n" + b"x" * 1_000_000)
        self.intermediary.advance(20)
        client.transport.resumeProducing()
        self.intermediary.pump()
        self.assertTrue(client.take().endswith(b"x" * 1_000_000))

    def test_pipelined_requests_of_a_half_closed_client_get_their_responses(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, GET * 3 + b"\r\n")
        client.transport.loseWriteConnection()
        for _ in range(3):
            self.intermediary.advance(0.8)
            self.intermediary.say(self.peer(), OK)
        self.assertEqual(client.take().count(b"\r\n\r\nok"), 3)
        self.assertTrue(client.over)

    def test_client_that_stops_reading_is_disconnected_after_the_write_timeout(self) -> None:
        self.intermediary.settings = ServerSettings(write_timeout=20)
        body = b"HTTP/1.1 200 OK\r\nContent-Length: 190000\r\n\r\n" + b"x" * 189_999
        for rest, failure in ((b"", FailureKind.CLIENT_GONE), (b"x", None)):
            client = self.intermediary.client()
            self.intermediary.say(client, GET)
            client.transport.pauseProducing()
            self.intermediary.say(self.peer(), body + rest)
            self.intermediary.advance(19)
            self.assertEqual(self.intermediary.connections, 1)
            self.intermediary.advance(2)
            self.assertEqual(self.intermediary.connections, 0)
            self.assertIs(self.intermediary.finished_exchanges.pop().failure, failure)

    def leave_unread(self, *lines: bytes) -> Peer:
        """Let a client receive a complete response that it does not read."""
        client = self.intermediary.client()
        self.intermediary.say(client, request(b"GET / HTTP/1.1", *lines))
        client.transport.pauseProducing()
        self.assertFalse(self.intermediary.servers[-1].close_if_idle())
        self.intermediary.say(self.peer(), b"HTTP/1.1 200 OK\r\nContent-Length: 150000\r\n\r\n" + b"x" * 40_000)
        self.intermediary.say(self.peer(), b"x" * 110_000)
        self.assertEqual(self.intermediary.finished_exchanges.pop().bytes_out, 150_000)
        return client

    def test_client_that_does_not_read_its_last_response_is_disconnected_after_the_idle_timeout(self) -> None:
        for lines in ((), (b"Connection: close",)):
            self.leave_unread(*lines)
            self.intermediary.advance(299)
            self.assertEqual(self.intermediary.connections, 1)
            self.intermediary.advance(2)
            self.assertEqual(self.intermediary.connections, 0)

    def test_client_that_does_not_read_its_last_response_makes_room_for_another(self) -> None:
        for lines in ((), (b"Connection: close",)):
            self.intermediary.say(self.leave_unread(*lines), GET)
            self.assertTrue(self.intermediary.servers[-1].close_if_idle())
            self.intermediary.advance(4)
            self.assertEqual(self.intermediary.connections, 1)
            self.intermediary.advance(2)
            self.assertEqual(self.intermediary.connections, 0)

    def test_client_that_half_closes_within_its_request_body_is_disconnected(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, request(b"POST / HTTP/1.1", b"Content-Length: 5", body=b"ab"))
        client.transport.loseWriteConnection()
        self.intermediary.pump()
        self.assertTrue(self.peer().over)

    def test_response_that_does_not_begin_in_time_is_a_504_and_not_retried(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, GET)
        self.intermediary.advance(29)
        self.assertEqual(client.take(), b"")
        self.intermediary.advance(2)
        self.assertIn(b"HTTP/1.1 504", client.take())
        self.assertTrue(self.peer().over)

    def test_interim_response_extends_the_time_limit(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, GET)
        for _ in range(3):
            self.intermediary.advance(29)
            self.intermediary.say(self.peer(), b"HTTP/1.1 102 Processing\r\n\r\n")
        self.assertEqual(client.take(), b"HTTP/1.1 102 Processing\r\n\r\n" * 3)
        self.intermediary.advance(31)
        self.assertIn(b"HTTP/1.1 504", client.take())

    def test_response_that_has_begun_has_no_time_limit(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, GET)
        self.intermediary.say(self.peer(), b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n")
        self.intermediary.advance(1000)
        self.intermediary.say(self.peer(), b"ok")
        self.assertTrue(client.take().endswith(b"ok"))

    def test_response_timeout_does_not_run_while_the_client_sends_its_body(self) -> None:
        client = self.intermediary.client()
        self.fetch(client)
        self.intermediary.say(client, request(b"POST / HTTP/1.1", b"Content-Length: 2", body=b"a"))
        self.intermediary.advance(1000)
        self.intermediary.say(client, b"b")
        self.intermediary.say(self.peer(), OK)
        self.assertEqual(client.take(), OK)

    def test_slow_request_head_is_refused_however_often_a_byte_arrives(self) -> None:
        client = self.intermediary.client()
        for byte in GET[:12]:
            self.intermediary.say(client, bytes([byte]))
            self.intermediary.advance(1)
        self.assertIn(b"HTTP/1.1 408", client.take())
        self.intermediary.advance(6)
        self.assertTrue(client.over)

    def test_idle_connection_is_closed_after_the_idle_timeout(self) -> None:
        client = self.intermediary.client()
        self.fetch(client)
        self.intermediary.advance(299)
        self.assertIsNone(client.lost)
        self.intermediary.advance(2)
        self.assertTrue(client.over)
        self.assertEqual(client.take(), b"")

    def test_new_connection_without_a_request_is_closed_after_the_head_timeout(self) -> None:
        client = self.intermediary.client()
        self.intermediary.pump()
        self.intermediary.advance(11)
        self.assertTrue(client.over)


class NoHalfCloseTests(ExchangeTestCase):
    settings = ServerSettings(allow_half_close=False)

    def test_request_is_cancelled_when_its_client_closes_its_side(self) -> None:
        upload = request(b"POST / HTTP/1.1", b"Content-Length: 300000", body=b"x" * 230_000)
        head = b"HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n"
        for asked, response, reads in (
            (GET, b"", True),
            (GET, head, True),
            (GET, head + b"x" * 900_000, False),
            (upload, b"", True),
            (upload, head + b"x" * 900_000, False),
        ):
            client = self.intermediary.client()
            if not reads:
                client.transport.pauseProducing()
            self.intermediary.say(client, asked[:100])
            service = self.peer()
            if asked is upload:
                service.transport.pauseProducing()
                self.intermediary.say(client, asked[100:])
            self.intermediary.say(service, response)
            client.transport.loseWriteConnection()
            self.intermediary.pump()
            self.intermediary.advance(0.6)
            self.assertEqual(self.intermediary.connections, 0, (asked[:4], len(response)))
            self.assertIs(self.intermediary.finished_exchanges.pop().failure, FailureKind.CLIENT_GONE)
            service.transport.resumeProducing()
            self.intermediary.pump()
            self.assertTrue(service.over)

    def test_connection_without_a_request_closes_in_order(self) -> None:
        client = self.intermediary.client()
        self.fetch(client)
        client.transport.loseWriteConnection()
        self.intermediary.pump()
        self.assertTrue(client.ended)
        self.assertIsNone(client.lost)


class BackPressureTests(ExchangeTestCase):
    def test_client_that_does_not_read_pauses_the_service(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, GET)
        client.transport.pauseProducing()
        self.intermediary.say(self.peer(), b"HTTP/1.1 200 OK\r\nContent-Length: 10000000\r\n\r\n")
        sent = 0
        while not self.peer().transport.queued and sent < 10_000_000:
            self.intermediary.say(self.peer(), b"x" * 10_000)
            sent += 10_000
        self.assertLess(sent, 1_000_000)
        client.transport.resumeProducing()
        self.intermediary.say(self.peer(), b"x" * (10_000_000 - sent))
        self.assertEqual(len(client.take()), len(b"HTTP/1.1 200 OK\r\nContent-Length: 10000000\r\n\r\n") + 10_000_000)

    def test_service_that_does_not_read_pauses_the_client_and_times_out(self) -> None:
        client = self.intermediary.client()
        self.intermediary.say(client, request(b"POST / HTTP/1.1", b"Content-Length: 10000000"))
        self.peer().transport.pauseProducing()
        sent = 0
        while not client.transport.queued and sent < 10_000_000:
            self.intermediary.say(client, b"x" * 10_000)
            sent += 10_000
        self.assertLess(sent, 1_000_000)
        self.intermediary.advance(31)
        self.assertIn(b"HTTP/1.1 504", client.take())

    def test_pipelined_requests_wait_until_the_client_has_read_the_last_response(self) -> None:
        client = self.intermediary.client()
        client.transport.pauseProducing()
        self.intermediary.say(client, GET * 100)
        served = 0
        while self.peer().take():
            self.intermediary.say(self.peer(), b"HTTP/1.1 200 OK\r\nContent-Length: 50000\r\n\r\n" + b"x" * 50_000)
            served += 1
        self.assertLess(served, 10)
        client.transport.resumeProducing()
        self.intermediary.pump()
        while self.peer().take():
            self.intermediary.say(self.peer(), b"HTTP/1.1 200 OK\r\nContent-Length: 50000\r\n\r\n" + b"x" * 50_000)
            served += 1
        self.assertEqual(served, 100)

    def test_client_that_does_not_read_responses_cannot_send_more_requests(self) -> None:
        client = self.intermediary.client()
        client.transport.pauseProducing()
        for _ in range(20_000):
            self.intermediary.say(client, request(b"GET /local HTTP/1.1"))
        server = self.intermediary.pipes[0].right
        self.assertFalse(server.reading)
        self.assertLess(server.queued, 100_000)
        self.assertEqual(self.intermediary.finished_exchanges.pop().status, 404)
        self.assertLess(len(self.intermediary.finished_exchanges), 10_000)

    def test_rest_of_a_long_head_is_read_after_the_request_before_it(self) -> None:
        client = self.intermediary.client()
        long = request(b"GET /2 HTTP/1.1", b"A: " + b"a" * 40_000)
        self.intermediary.say(client, GET + long[:20_000])
        self.intermediary.say(client, long[20_000:30_000])
        self.intermediary.say(self.peer(), OK)
        self.peer().take()
        self.intermediary.say(client, long[30_000:])
        self.assertTrue(self.peer().take().startswith(b"GET /2 "))
        self.intermediary.say(self.peer(), OK)
        self.assertEqual(client.take(), OK + OK)

    def test_number_of_held_requests_is_bounded(self) -> None:
        client = self.intermediary.client()
        for _ in range(10):
            self.intermediary.say(client, GET * 50_000)
            self.intermediary.say(self.peer(), OK)
        received = 10 * 50_000 * len(GET) - client.transport.queued
        self.assertLess(received, 500_000)

    def test_requests_that_are_answered_at_once_take_one_turn_each(self) -> None:
        client = self.intermediary.client()
        finished: list[int] = []

        def count() -> None:
            finished.append(len(self.intermediary.finished_exchanges))
            if finished[-1] < 100:
                self.intermediary.clock.callLater(0, count)

        self.intermediary.clock.callLater(0, count)
        self.intermediary.say(client, request(b"GET /local HTTP/1.1") * 100)
        self.assertEqual(finished, list(range(1, 101)))
        self.assertEqual(client.take().count(b"HTTP/1.1 404"), 100)
