"""Tests for :mod:`pico.net.http.responses`."""

from __future__ import annotations

import json
import random

from twisted.trial.unittest import SynchronousTestCase

from pico.net.http.headers import RequestIds, received_id
from pico.net.http.responses import error_response, wants_page
from tests.heads import request_head

BROWSER = request_head(b"GET / HTTP/1.1\r\nHost: a\r\nAccept: text/html\r\n\r\n")


class PageTests(SynchronousTestCase):
    def test_client_that_accepts_html_gets_a_page(self) -> None:
        for accept, page in (
            (b"text/html,application/xhtml+xml,*/*;q=0.8", True),
            (b"*/*;q=0.1, Text/HTML ;charset=utf-8;q=0.01", True),
            (b"text/html;q=0", False),
            (b"text/html; q=0.000, */*", False),
            (b"application/json", False),
            (b"*/*", False),
            (b"application/x-text/html", False),
            (b"", False),
        ):
            head = request_head(b"GET / HTTP/1.1\r\nHost: a\r\nAccept: " + accept + b"\r\n\r\n")
            self.assertEqual(wants_page(head.headers), page, accept)


RECEIVED = [
    ([], b""),
    ([b"X-Request-Id: abc"], b"abc"),
    ([b"x-request-ID:   0af7-651916cd.43dd_84~48:eb/21+1=@  "], b"0af7-651916cd.43dd_84~48:eb/21+1=@"),
    ([b"X-Request-Id: " + b"x" * 128], b"x" * 128),
    ([b"X-Request-Id: " + b"-" * 128], b"-" * 128),
    ([b"X-Request-Id: " + b"-" * 129], b""),
    ([b"X-Request-Id: " + b"x" * 129], b""),
    ([b"X-Request-Id:"], b""),
    ([b"X-Request-Id: a b"], b""),
    ([b'X-Request-Id: a"b'], b""),
    ([b"X-Request-Id: a\\nb"], b""),
    ([b"X-Request-Id: a%0ab"], b""),
    ([b"X-Request-Id: a\tb"], b""),
    ([b"X-Request-Id: {a}"], b""),
    ([b"X-Request-Id: <script>"], b""),
    ([b"X-Request-Id: \xc3\xa9"], b""),
    ([b"X-Request-Id: \xff"], b""),
    ([b"X-Request-Id: a", b"X-Request-Id: a"], b""),
    ([b"X-Request-Id: a", b"X-Request-Id: "], b""),
    ([b"X-Request-Ids: a"], b""),
]


class RequestIdTests(SynchronousTestCase):
    def test_received_id_is_kept_if_it_is_unique_short_and_harmless(self) -> None:
        for lines, expected in RECEIVED:
            head = request_head(b"\r\n".join([b"GET / HTTP/1.1", b"Host: a", *lines, b"Accept: b", b"", b""]))
            self.assertEqual(received_id(head), expected, lines)

    def test_made_ids_are_valid_and_unique_across_processes(self) -> None:
        made = [ids.make() for ids in (RequestIds(random.Random(1)), RequestIds(random.Random(2))) for _ in range(1000)]
        self.assertEqual(len(set(made)), 2000)
        self.assertEqual({len(each) for each in made}, {32})
        for each in made[:10]:
            head = request_head(b"GET / HTTP/1.1\r\nHost: a\r\nX-Request-Id: " + each + b"\r\n\r\n")
            self.assertEqual(received_id(head), each)


class AnswerTests(SynchronousTestCase):
    def test_json_error_contains_the_request_id_in_a_header_and_a_field(self) -> None:
        answer = error_response(502, "e", "d", request_id=b"r1")
        self.assertIn(b"X-Request-Id: r1", answer.lines)
        self.assertEqual(answer.body, b'{"error":"e","detail":"d","request_id":"r1"}\n')

    def test_error_page_shows_the_request_id(self) -> None:
        answer = error_response(502, "e", headers=BROWSER.headers, request_id=b"r1")
        self.assertIn(b"X-Request-Id: r1", answer.lines)
        self.assertIn(b"Request id: r1", answer.body)

    def test_error_has_a_status_that_grpc_clients_understand(self) -> None:
        for status, code in ((502, 14), (401, 16), (405, 2)):
            for content_type, understood in ((b"application/grpc+proto", True), (b"application/json", False)):
                head = request_head(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Type: " + content_type + b"\r\n\r\n")
                answer = error_response(status, "no", "50 % für e", headers=head.headers)
                self.assertEqual(b"grpc-status: %d" % code in answer.lines, understood)
                self.assertEqual(b"grpc-message: no: 50 %25 f%C3%BCr e" in answer.lines, understood)
                # With a body, gRPC would expect a status after it.
                self.assertEqual(answer.body == b"", understood)

    def test_error_without_a_request_id_does_not_mention_one(self) -> None:
        for headers in ((), BROWSER.headers):
            answer = error_response(400, "e", headers=headers)
            self.assertNotIn(b"request", answer.body.lower().replace(b"bad request", b""))
            self.assertFalse([line for line in answer.lines if b"equest" in line])
        self.assertEqual(json.loads(error_response(400, "e").body), {"error": "e"})
