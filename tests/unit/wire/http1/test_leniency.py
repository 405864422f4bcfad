"""The flaws in responses that only the agent repairs."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.wire.http1.client import ClientConnection
from pico.wire.http1.events import HTTP1Limits, ResponseHead
from pico.wire.http1.headers import HeaderCache
from pico.wire.http1.server import ServerConnection
from tests.unit.wire.http1.messages import FORGIVEN, REQUEST_DIFFERENCES, REQUESTS_REFUSED, RESPONSES
from tests.unit.wire.http1.oracles import fetch, serve
from tests.unit.wire.http1.plain_events import plain
from tests.unit.wire.splits import every_split

LENIENT = HTTP1Limits(lenient=True)
OK = b"HTTP/1.1 200 OK\r\n"
END = b"Content-Length: 2\r\n\r\nok"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n"

#: Responses with the body "ok", and their header lines other than for framing.
REPAIRED: list[tuple[bytes, list[bytes]]] = [
    (b"HTTP/1.1  200 OK\r\n" + END, []),
    (b"HTTP/1.1 200OK\r\n" + END, []),
    (b"http/1.0\t200 O\x01K\r\n" + END, []),
    (b"\r\n" + OK + END, []),
    (OK + OK + END, []),
    (OK + b"charset=utf-8\r\nA: b\r\n" + END, [b"A: b"]),
    (OK + b"A b: c\r\n d\r\n: e\r\n" + END, []),
    (OK + b"A: b\x01c\r\n" + END, [b"A: b c"]),
    (OK + b"A: b\r\r\n" + END, [b"A: b"]),
    (OK + b"Content-Length: 2\r\r\n\r\nok", []),
    (CHUNKED + b"2\nok\n0\n\n", []),
    (CHUNKED + b"1\no\r\n1\r\nk\r\n0\r\n\r\n", []),
    (CHUNKED + b"1\r\no\n1;a\r\nk\r\n0\r\n\r\n", []),
    (CHUNKED + b"2\r\nok\r\n0\r\n\n", []),
    (CHUNKED + b"2\r\nok\r\n0\r\nA: b\nC: d\r\n\r\n", []),
]

AMBIGUOUS = [
    OK + b"x\r\nContent-Length: 3\r\n" + END,
    OK + b"x\r\nContent-Length: 2, 3\r\n\r\nok",
    OK + b"Content-Length 3\r\n" + END,
    OK + b"\x01Content-Length: 3\r\n" + END,
    OK + b"Content-Length: 2\x01\r\n\r\nok",
    OK + b"Transfer-Encoding\x0b: chunked\r\n" + END,
    OK + b"Transfer-Encoding: \x0bchunked\r\n" + END,
    OK + b"A: b\rContent-Length: 3\r\n" + END,
    OK + b"A: b\r\n\r\r\n" + END,
    OK + b"A: \0\r\n" + END,
    b"HTTP/1.1 2000 OK\r\n" + END,
    b"ICY 200 OK\r\n" + END,
    CHUNKED + b"2\nokay\n0\n\n",
    CHUNKED + b"2\nok\n\n0\n\n",
    CHUNKED + b"2\rok\n0\n\n",
    CHUNKED + b"2\nok\n0;" + b"x" * 1023 + b"\n\n",
    CHUNKED + b"2\nok\n",
]


class LeniencyTests(SynchronousTestCase):
    def test_flaws_are_repaired_and_the_connection_is_not_reused(self) -> None:
        for data, lines in REPAIRED:
            for pieces in every_split(data):
                connection = ClientConnection(HeaderCache(), LENIENT)
                connection.send_request(b"GET", b"/", [])
                connection.send_end()
                head, *events = [event for piece in pieces for event in connection.receive_data(piece)]
                assert isinstance(head, ResponseHead), pieces
                self.assertEqual((head.status, [each.line for each in head.headers if not each.role]), (200, lines))
                body, end = plain(events)
                self.assertEqual((body, end[0], connection.reusable), (("data", b"ok"), "end", False), pieces)

    def test_nodes_reject_the_same_flaws(self) -> None:
        for data, _ in REPAIRED:
            self.assertEqual(plain(fetch([data], ended=True))[-1][:2], ("failed", 502), data)

    def test_ambiguous_framing_stays_an_error(self) -> None:
        for data in AMBIGUOUS:
            whole = plain(fetch([data], ended=True, lenient=True))
            self.assertEqual(whole[-1][:2], ("failed", 502), data)
            for pieces in every_split(data):
                self.assertEqual(plain(fetch(pieces, ended=True, lenient=True)), whole, pieces)

    def test_other_responses_are_read_as_without_leniency(self) -> None:
        for data in (row[0] for row in (*RESPONSES, *FORGIVEN)):
            for pieces in every_split(data) if len(data) < 500 else [[data]]:
                self.assertEqual(plain(fetch(pieces, ended=True, lenient=True)), plain(fetch(pieces, ended=True)))

    def test_requests_stay_strict(self) -> None:
        post = b"POST / HTTP/1.1\r\nHost: a\r\n"
        flawed = [data.replace(OK, post, 1) for data, _ in REPAIRED if data.startswith(OK)]
        for data in (
            *flawed,
            *(row[0] for row in REQUESTS_REFUSED),
            *(r.data for r in REQUEST_DIFFERENCES if r.status),
        ):
            events = plain(serve([data], ServerConnection(HeaderCache(), LENIENT)))
            self.assertEqual((events, events[-1][0]), (plain(serve([data])), "failed"), data)
