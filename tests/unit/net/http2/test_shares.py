"""Tests for :mod:`pico.net.http2.shares`, with real clients and services."""

from __future__ import annotations

from pico.net.http2.shares import REVIEW, ClientShares
from pico.wire.http2.events import ErrorCode
from tests.unit.net.http2.clients import Answer, HTTP2Client, HTTP2TestCase

OK = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok"
LARGE = b"HTTP/1.1 200 OK\r\nContent-Length: 200000\r\n\r\n" + bytes(100_000)
PROXY = "192.0.2.200"


class ShareTests(HTTP2TestCase):
    def setUp(self) -> None:
        super().setUp()
        self.intermediary.shares = ClientShares(self.intermediary.deadlines, 8, lambda host: host == PROXY, slots=3)
        self.client = self.intermediary.http2_client()

    def ask(self, client: HTTP2Client, count: int) -> list[Answer]:
        answers = [client.ask() for _ in range(count)]
        self.intermediary.pump()
        return answers

    def review(self, times: int) -> None:
        for _ in range(times):
            self.intermediary.clock.advance(REVIEW * 1.5)
            self.intermediary.pump()

    @property
    def forwarded(self) -> int:
        return len(self.intermediary.services[0].peers)

    def test_requests_beyond_the_slots_wait_and_are_all_answered(self) -> None:
        answers = self.ask(self.client, 6)
        self.assertEqual(self.forwarded, 3)
        for number in range(6):
            self.respond(OK, number)
        self.assertEqual([answer.body for answer in answers], [b"ok"] * 6)

    def test_waiting_request_keeps_its_body(self) -> None:
        self.ask(self.client, 3)
        self.client.ask(b"/", (b"content-length", b"4"), method=b"PUT", body=b"body")
        self.intermediary.pump()
        self.respond(OK, 0)
        self.assertEqual(self.peer(3).take(), b"PUT / HTTP/1.1\r\nHost: h\r\nContent-Length: 4\r\n\r\nbody")

    def test_cancelled_request_that_was_waiting_is_never_forwarded(self) -> None:
        self.ask(self.client, 4)
        self.client.h2.reset_stream(self.client.last, 8)
        self.client.flush()
        self.intermediary.pump()
        self.respond(OK, 0)
        self.assertEqual(self.forwarded, 3)

    def test_unread_responses_keep_their_slots_but_other_connections_are_served(self) -> None:
        self.ask(self.client, 5)
        self.client.stalled.update(self.client.answers)
        for number in range(3):
            self.respond(LARGE, number)
        self.review(3)
        self.assertEqual(self.forwarded, 3)
        answers = self.ask(self.intermediary.http2_client(), 2)
        self.assertEqual(self.forwarded, 4)
        self.respond(OK, 3)
        self.respond(OK, 4)
        self.assertEqual([answer.body for answer in answers], [b"ok"] * 2)

    def test_event_streams_and_long_polls_give_up_their_slots(self) -> None:
        self.ask(self.client, 6)
        self.respond(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n", 0)
        self.review(2)
        self.assertEqual(self.forwarded, 6)

    def test_slots_of_a_lost_connection_go_to_other_connections_after_an_interval(self) -> None:
        self.ask(self.client, 4)
        self.ask(self.intermediary.http2_client(), 4)
        self.assertEqual(self.forwarded, 4)
        self.client.transport.abortConnection()
        self.intermediary.pump()
        self.assertEqual(self.forwarded, 4)
        self.review(1)
        self.assertEqual(self.forwarded, 6)

    def test_client_that_abandons_its_requests_gains_no_slots_by_reconnecting(self) -> None:
        for forwarded in (3, 4, 5):
            self.ask(self.client, 6)
            self.assertEqual(self.forwarded, forwarded)
            self.client.transport.abortConnection()
            self.intermediary.pump()
            self.client = self.intermediary.http2_client()
        self.review(1)
        self.ask(self.client, 6)
        self.assertEqual(self.forwarded, 8)

    def test_streams_beyond_the_limit_are_refused_except_for_the_first_of_a_connection(self) -> None:
        answers = self.ask(self.client, 9) + self.ask(self.intermediary.http2_client(), 2)
        refused = [number for number, answer in enumerate(answers) if answer.reset == ErrorCode.REFUSED_STREAM]
        self.assertEqual(refused, [8, 10])

    def test_client_is_an_ipv4_address_or_an_ipv6_network_but_not_a_trusted_proxy(self) -> None:
        for first, second, expected in (
            ("192.0.2.7", "192.0.2.8", 6),
            ("192.0.2.9", "::ffff:192.0.2.9", 4),
            ("2001:db8::1", "2001:db8::2", 4),
            ("2001:db8:1::1", "2001:db8:2::1", 6),
            (PROXY, PROXY, 6),
        ):
            before = self.forwarded
            self.ask(self.intermediary.http2_client(first), 3)
            self.ask(self.intermediary.http2_client(second), 3)
            self.assertEqual(self.forwarded - before, expected, first)
