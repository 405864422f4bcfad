"""The parser against h11 and httptools (llhttp): all agree on what they accept, and every difference has a reason."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.wire.http1.events import Data, EndOfMessage, ResponseHead
from tests.unit.wire.http1.messages import (
    FORGIVEN,
    GET,
    OK,
    POST,
    REQUEST_DIFFERENCES,
    REQUESTS_REFUSED,
    RESPONSES,
    TWO,
    UPGRADE,
    Differs,
    chunks,
)
from tests.unit.wire.http1.oracles import (
    CHUNKED,
    HOST,
    failure,
    fetch,
    head,
    read,
    requests,
    requests_h11,
    requests_httptools,
    responses,
    responses_h11,
    responses_httptools,
    serve,
)
from tests.unit.wire.splits import every_split

#: All three take these, and read the same.
REQUESTS: list[bytes] = [
    head(GET, HOST),
    head(b"M-SEARCH / HTTP/1.1", HOST),
    head(b"QUERY /a/b;c=d?e=f&g HTTP/1.1", HOST),
    head(b'GET /"<>\\^`{|} HTTP/1.1', HOST),
    head(b"GET http://b/x?y HTTP/1.1", HOST),
    head(b"GET http://b HTTP/1.1", HOST),
    head(b"GET HTTPS://b?y HTTP/1.1", HOST),
    head(b"OPTIONS * HTTP/1.1", HOST),
    head(b"CONNECT a:80 HTTP/1.1", HOST),
    head(b"GET / HTTP/1.0"),
    head(b"GET / HTTP/1.0", HOST),
    head(GET, b"Host:"),
    head(GET, b"Host: [::1]:80"),
    head(GET, b"hOST:a"),
    head(GET, HOST, b"A: b", b"a: c", b"A:", b"A:\t d \t", b"B: c\td  e"),
    head(GET, HOST, b"A: \x80\xe9\xff", b"!#$%&'*+-.^_`|~: x"),
    head(GET, HOST, b"Connection: close, x"),
    head(GET, HOST, b"Connection: keep-alive, close"),
    head(GET, HOST, b"Connection:"),
    head(GET, HOST, b"Connection: ,,"),
    head(GET, HOST, b"Upgrade: websocket"),
    head(GET, HOST, b"Connection: Upgrade", b"Upgrade: websocket"),
    head(POST, HOST, b"Content-Length: 3") + b"abc",
    head(POST, HOST, b"Content-Length: 003") + b"abc",
    head(POST, HOST, b"Content-Length: 3 ") + b"\r\n\0",
    head(POST, HOST, b"Content-Length: 0"),
    head(POST, HOST),
    head(POST, HOST, b"Transfer_Encoding: chunked", b"Content_Length: 3"),
    head(POST, HOST, b"Expect: 100-continue", TWO) + b"ab",
    head(GET, HOST, TWO) + b"ab",
    head(b"GET / HTTP/1.1", HOST, CHUNKED) + b"0\r\n\r\n",
    head(POST, HOST, b"transfer-encoding:CHUNKED") + b"0\r\n\r\n",
    chunks(b"5\r\nhello\r\n1\r\n!\r\n0\r\n\r\n"),
    chunks(b"5;a=b\r\nhello\r\n0;c\r\n\r\n"),
    chunks(b'5;a="b;c"\r\nhello\r\n0\r\n\r\n'),
    chunks(b"0005\r\nhello\r\n000\r\n\r\n"),
    chunks(b"A\r\n0123456789\r\na\r\n0123456789\r\n0\r\n\r\n"),
    chunks(b"0\r\nX: y\r\nZ:  w \r\n\r\n"),
    chunks(b"2\r\n\r\n\r\n0\r\n\r\n"),
    head(GET, HOST) + head(b"GET /2 HTTP/1.1", HOST),
    head(POST, HOST, TWO) + b"ab" + chunks(b"1\r\nc\r\n0\r\n\r\n") + head(GET, HOST),
]


#: Answers that not all take; with whether the server then ends the connection.
RESPONSE_DIFFERENCES: list[tuple[Differs, bool]] = [
    (Differs(head(OK, TWO, TWO) + b"ok", 0, True, False, "section 6.3: equal lengths"), False),
    (Differs(head(OK, b"Content-Length: 2, 2") + b"ok", 0, True, False, "section 6.3: equal lengths"), False),
    (Differs(head(OK, b"Transfer-Encoding: gzip") + b"ok", 502, False, True, "section 6.1: stays compressed"), True),
    (
        Differs(
            head(OK, b"Transfer-Encoding: gzip, chunked") + b"0\r\n\r\n", 502, False, True, "section 6.1: as above"
        ),
        False,
    ),
    (Differs(head(b"HTTP/1.1 101 S"), 502, True, False, "RFC 9110 section 15.2.2: 101 says to what"), False),
    (
        Differs(head(b"HTTP/1.1 101 S", b"Upgrade: x"), 502, True, False, "RFC 9110 section 7.8: Connection names it"),
        False,
    ),
    (Differs(head(b"HTTP/1.1 099 X", TWO) + b"ok", 502, False, True, "RFC 9110 section 15: 100 to 999"), False),
    (Differs(head(b"HTTP/1.1 200 \x01", TWO) + b"ok", 502, True, True, "section 4: control characters"), False),
    (Differs(head(b"HTTP/0.9 200 OK", TWO) + b"ok", 502, True, True, "RFC 9110 section 2.5: another version"), False),
    (Differs(head(b"HTTP/2.0 200 OK", TWO) + b"ok", 502, True, True, "RFC 9110 section 2.5: another version"), False),
    (Differs(head(b"HTTP/1.2 200 OK", TWO) + b"ok", 0, True, False, "RFC 9110 section 2.5: a later minor one"), False),
    (Differs(b"\r\n" + head(OK, TWO) + b"ok", 502, False, True, "section 2.2: only before requests"), False),
    (Differs(b"HTTP/1.1 200 OK\nContent-Length: 2\n\nok", 0, True, False, "section 2.2: a bare LF"), False),
    (Differs(head(OK, b"A: b", b" c", TWO) + b"ok", 0, True, False, "section 5.2: a folded line"), False),
    (Differs(head(OK, TWO) + b"o", 502, False, True, "section 8: httptools is not told of the end"), True),
    (
        Differs(head(OK, CHUNKED) + b"2\r\nok\r\n", 502, False, True, "section 8: httptools is not told of the end"),
        True,
    ),
]


#: Responses that all parsers reject, and whether the server then closes the connection.
RESPONSES_REFUSED: list[tuple[bytes, bool]] = [
    (head(b"HTTP/1.1  200 OK", TWO) + b"ok", False),
    (head(b"HTTP/1.1 20 OK", TWO) + b"ok", False),
    (head(b"HTTP/1.1 2000 OK", TWO) + b"ok", False),
    (head(b"HTTP/1.1 200OK", TWO) + b"ok", False),
    (head(b"http/1.1 200 OK", TWO) + b"ok", False),
    (head(b"ICY 200 OK", TWO) + b"ok", False),
    (head(b"SSH-2.0-x"), False),
    (head(OK, b"A", TWO) + b"ok", False),
    (head(OK, b" A: b", TWO) + b"ok", False),
    (head(OK, b"A: b\rc", TWO) + b"ok", False),
    (head(OK, TWO, b"Content-Length: 3") + b"ok", False),
    (head(OK, b"A: \0", TWO) + b"ok", False),
    (head(OK, b"Content-Length: -1"), False),
    (head(OK, b"Content-Length: x"), False),
    (head(OK, CHUNKED) + b"x\r\n", False),
    (head(OK, CHUNKED) + b"2\r\nokay\r\n", False),
    (head(OK, TWO) + b"okX", False),
    (head(OK, CHUNKED) + b"2 0\r\nok\r\n0\r\n\r\n", False),
    (b"HTTP/1.1 20", True),
    (head(b"HTTP/1.1 103 X"), True),
]


class RequestTests(SynchronousTestCase):
    def test_parsers_agree_on_requests(self) -> None:
        for data in REQUESTS:
            ours = requests(data)
            self.assertEqual(ours, requests_h11(data), data)
            self.assertEqual(ours, requests_httptools(data), data)

    def test_differences_between_parsers_have_a_reason(self) -> None:
        for row in REQUEST_DIFFERENCES:
            ours = read(requests, row.data)
            for oracle, takes in ((requests_h11, row.h11), (requests_httptools, row.httptools)):
                theirs = read(oracle, row.data)
                self.assertEqual(theirs is not None, takes, (oracle, row))
                if ours and theirs:
                    self.assertEqual(ours[: len(theirs)], theirs, row)
            self.assertEqual(ours is None, row.status != 0, row)

    def test_malformed_requests_are_rejected_by_all(self) -> None:
        for data, _ in REQUESTS_REFUSED:
            self.assertIsNone(read(requests_h11, data), data)
            self.assertIsNone(read(requests_httptools, data), data)

    def test_rejected_requests_have_the_same_status_however_they_are_split(self) -> None:
        refused = REQUESTS_REFUSED + [(row.data, row.status) for row in REQUEST_DIFFERENCES if row.status]
        for data, status in refused:
            for pieces in every_split(data):
                events = serve(pieces)
                self.assertEqual(failure(events), status, pieces)
                self.assertEqual(failure(events[-1:]), status, pieces)

    def test_upgrade_request_may_have_a_body(self) -> None:
        data = head(POST, HOST, b"Connection: upgrade", b"Upgrade: x", TWO) + b"ab"
        self.assertEqual(requests(data), requests_h11(data))
        self.assertEqual((requests(data)[0].body, requests_httptools(data)[0].body), (b"ab", b""))

    def test_http_1_0_connection_can_be_kept_alive(self) -> None:
        data = head(b"GET / HTTP/1.0", b"Connection: keep-alive") + head(b"GET /2 HTTP/1.0")
        self.assertEqual(requests(data), requests_httptools(data))
        self.assertEqual((len(requests(data)), len(requests_h11(data))), (2, 1))


class ResponseTests(SynchronousTestCase):
    def test_parsers_agree_on_responses(self) -> None:
        for data, ended in RESPONSES:
            ours = responses(data, ended=ended)
            self.assertEqual(ours, responses_h11(data, ended=ended), data)
            self.assertEqual(ours, responses_httptools(data, ended=ended), data)

    def test_differences_between_parsers_have_a_reason(self) -> None:
        for row, ended in RESPONSE_DIFFERENCES:
            ours = read(responses, row.data, ended=ended)
            for oracle, takes in ((responses_h11, row.h11), (responses_httptools, row.httptools)):
                theirs = read(oracle, row.data, ended=ended)
                self.assertEqual(theirs is not None, takes, (oracle, row))
                if ours and theirs:
                    self.assertEqual(ours, theirs, row)
            self.assertEqual(ours is None, row.status != 0, row)

    def test_malformed_responses_are_rejected_by_all(self) -> None:
        for data, ended in RESPONSES_REFUSED:
            self.assertIsNone(read(responses_h11, data, ended=ended), data)
            # It tells the heads that it has read, and not that the end was a fault.
            if not ended:
                self.assertIsNone(read(responses_httptools, data), data)

    def test_rejected_responses_are_502_however_they_are_split(self) -> None:
        refused = RESPONSES_REFUSED + [(row.data, ended) for row, ended in RESPONSE_DIFFERENCES if row.status]
        for data, ended in refused:
            for pieces in every_split(data):
                events = fetch(pieces, ended=ended)
                self.assertEqual(failure(events), 502, pieces)
                self.assertEqual(failure(events[-1:]), 502, pieces)

    def test_forgiven_responses_are_read_the_same_however_they_are_split(self) -> None:
        for data, status, body in FORGIVEN:
            for pieces in every_split(data) if len(data) < 500 else [[data]]:
                events = fetch(pieces, ended=True)
                self.assertEqual(failure(events), 0, pieces)
                heads = [event for event in events if isinstance(event, ResponseHead)]
                self.assertEqual(heads[-1].status, status, pieces)
                self.assertEqual(b"".join(event.data for event in events if isinstance(event, Data)), body, pieces)
                self.assertFalse(any(event.trailers for event in events if isinstance(event, EndOfMessage)), pieces)

    def test_response_to_head_has_no_body(self) -> None:
        for said in (TWO, CHUNKED, b"A: b"):
            data = head(OK, said)
            self.assertEqual(responses(data, b"HEAD"), responses_h11(data, b"HEAD"), said)
            self.assertIsNone(read(responses, data + b"ok", b"HEAD"), said)
            self.assertIsNone(read(responses_h11, data + b"ok", b"HEAD"), said)

    def test_101_without_a_requested_upgrade_is_rejected(self) -> None:
        data = head(b"HTTP/1.1 101 S", *UPGRADE)
        self.assertIsNone(read(responses, data, b"POST"))
        self.assertIsNone(read(responses_h11, data, b"POST"))
