from __future__ import annotations

import tracemalloc
from collections.abc import Callable

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from pico.wire.http1.client import ClientConnection
from pico.wire.http1.events import Framing, HTTP1Limits, RequestHead
from pico.wire.http1.headers import HeaderCache
from pico.wire.http1.server import ServerConnection
from tests.unit.wire.http1.oracles import fetch, serve
from tests.unit.wire.http1.plain_events import Plain, plain
from tests.unit.wire.splits import every_split


def server(limits: HTTP1Limits) -> ServerConnection:
    return ServerConnection(HeaderCache(), limits)


NONE, LENGTH, CHUNKED = Framing.NONE, Framing.LENGTH, Framing.CHUNKED
GET: Plain = ("request", b"GET", b"/", NONE, True)
H = b"Host: a\r\n"

REQUESTS: list[tuple[bytes, list[Plain]]] = [
    (b"GET / HTTP/1.1\r\n" + H + b"\r\n", [GET, ("end",)]),
    (b"\r\nGET / HTTP/1.1\r\n" + H + b"\r\n", [GET, ("end",)]),
    (b"BREW / HTTP/1.1\r\n" + H + b"\r\n", [("request", b"BREW", b"/", NONE, True), ("end",)]),
    (b"GET / HTTP/1.0\r\n\r\n", [("request", b"GET", b"/", NONE, False), ("end",)]),
    (b"GET / HTTP/1.0\r\nConnection: Keep-Alive\r\n\r\n", [("request", b"GET", b"/", NONE, True), ("end",)]),
    (b"GET / HTTP/1.1\r\n" + H + b"Connection: close\r\n\r\n", [("request", b"GET", b"/", NONE, False), ("end",)]),
    (b"GET http://b/x?y HTTP/1.1\r\n" + H + b"\r\n", [("request", b"GET", b"/x?y", NONE, True), ("end",)]),
    (b"OPTIONS * HTTP/1.1\r\n" + H + b"\r\n", [("request", b"OPTIONS", b"*", NONE, True), ("end",)]),
    (
        b"POST / HTTP/1.1\r\n" + H + b"Content-Length: 3\r\n\r\nabc" + b"GET / HTTP/1.1\r\n" + H + b"\r\n",
        [("request", b"POST", b"/", LENGTH, True), ("data", b"abc"), ("end",), GET, ("end",)],
    ),
    (
        b"POST / HTTP/1.1\r\n" + H + b"Transfer-Encoding: Chunked\r\n\r\n3;a=b\r\nabc\r\n2\r\nde\r\n0\r\nX: y\r\n\r\n",
        [("request", b"POST", b"/", CHUNKED, True), ("data", b"abcde"), ("end", b"X: y")],
    ),
    (b"GET / HTTP/1.1\r\n\r\n", [("failed", 400, "missing Host header")]),
]

#: Method, response, whether the connection ends after it, and events.
RESPONSES: list[tuple[bytes, bytes, bool, list[Plain]]] = [
    (
        b"GET",
        b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
        False,
        [("response", 200, LENGTH, True), ("data", b"ok"), ("end",)],
    ),
    (b"HEAD", b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n", False, [("response", 200, NONE, True), ("end",)]),
    (b"GET", b"HTTP/1.1 204 \r\n\r\n", False, [("response", 204, NONE, True), ("end",)]),
    (b"GET", b"HTTP/1.1 304 NM\r\nContent-Length: 9\r\n\r\n", False, [("response", 304, NONE, True), ("end",)]),
    (
        b"GET",
        b"HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n",
        False,
        [("response", 103, NONE, True), ("response", 200, LENGTH, True), ("end",)],
    ),
    (
        b"GET",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n",
        False,
        [("response", 200, CHUNKED, True), ("data", b"a"), ("end",)],
    ),
    (
        b"GET",
        b"HTTP/1.0 200 OK\r\n\r\nuntil the end",
        True,
        [("response", 200, Framing.EOF, False), ("data", b"until the end"), ("end",)],
    ),
    (
        b"GET",
        b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab",
        True,
        [("response", 200, LENGTH, True), ("data", b"ab"), ("failed", 502, "response ended early")],
    ),
]


class RequestTests(SynchronousTestCase):
    def test_requests_are_read_the_same_however_they_are_split(self) -> None:
        for data, events in REQUESTS:
            for pieces in every_split(data):
                self.assertEqual(plain(serve(pieces)), events, pieces)

    def test_empty_input_changes_nothing(self) -> None:
        for data, events in REQUESTS:
            for pieces in every_split(data):
                self.assertEqual(plain(serve(part for piece in pieces for part in (b"", piece))), events, pieces)

    def test_invalid_host_is_rejected_in_requests_but_not_in_responses(self) -> None:
        for section, reason in ((H + H, "more than one Host header"), (b"Host: a/b\r\n", "invalid Host header")):
            cache = HeaderCache()
            for _ in range(2):
                client = ClientConnection(cache)
                client.send_request(b"GET", b"/", [])
                client.send_end()
                events = client.receive_data(b"HTTP/1.1 204 No Content\r\n" + section + b"\r\n")
                self.assertEqual(plain(events), [("response", 204, NONE, True), ("end",)])
                events = ServerConnection(cache).receive_data(b"GET / HTTP/1.1\r\n" + section + b"\r\n")
                self.assertEqual(plain(events), [("failed", 400, reason)])

    def test_bytes_of_a_path_that_are_not_ascii_are_encoded(self) -> None:
        for target, path in (
            ("/für?q=ü".encode(), b"/f%C3%BCr?q=%C3%BC"),
            ("http://a/ü%20".encode(), b"/%C3%BC%20"),
            (b"/\x80\xff", b"/%80%FF"),
        ):
            head = ServerConnection(HeaderCache()).receive_data(b"GET %b HTTP/1.1\r\n%b\r\n" % (target, H))[0]
            assert isinstance(head, RequestHead)
            self.assertEqual(head.path, path)

    def test_host_of_a_target_must_be_ascii(self) -> None:
        for line in ("GET http://ü/ HTTP/1.1", "CONNECT ü:80 HTTP/1.1", "GET ü HTTP/1.1"):
            events = ServerConnection(HeaderCache()).receive_data(line.encode() + b"\r\n" + H + b"\r\n")
            self.assertEqual([event[:2] for event in plain(events)], [("failed", 400)], line)

    def test_first_of_several_faults_is_reported(self) -> None:
        limits = HTTP1Limits(start_line=20, header_bytes=120)
        long_line = b"GET /" + b"x" * 20 + b" HTTP/1.1\r\n"
        for data, code, reason in (
            (b"GET / HTTP/1.1\nA: b\r\n\r\n", 400, "line not ended by CRLF"),
            (b"GET / HTTP/1.1\r\nA: b\nC: d\r\n\r\n", 400, "line not ended by CRLF"),
            (b"GET / HTTP/2.0\r\nA: b\nc\r\n\r\n", 400, "line not ended by CRLF"),
            (long_line + b"A: b\nC\r\n\r\n", 414, "request line too long"),
            (b"GET / HTTP/1.1\r\nA: " + b"b" * 200 + b"\n\r\n", 431, "head too large"),
        ):
            for pieces in every_split(data):
                self.assertEqual(plain(serve(pieces, server(limits))), [("failed", code, reason)], pieces)

    def test_limits_are_exact(self) -> None:
        line = b"GET /%b HTTP/1.1\r\nHost: a\r\n\r\n"
        many = b"GET / HTTP/1.1\r\nHost: a\r\n%b\r\n"
        chunked = b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
        for limits, data, unit, fits, code, reason in (
            (HTTP1Limits(start_line=19), line, b"x", 5, 414, "request line too long"),
            (HTTP1Limits(header_bytes=len(line) + 3), line, b"x", 5, 431, "head too large"),
            (HTTP1Limits(headers=4), many, b"A: b\r\n", 3, 431, "too many headers"),
            (HTTP1Limits(chunk_line=9), chunked + b"1;%b\r\na\r\n0\r\n\r\n", b"x", 7, 400, "chunk extension too long"),
            (HTTP1Limits(trailers=3), chunked + b"0\r\n%b\r\n", b"A: b\r\n", 3, 431, "too many trailers"),
            (HTTP1Limits(trailer_bytes=9), chunked + b"0\r\nA: %b\r\n\r\n", b"x", 6, 431, "trailers too large"),
        ):
            for pieces in every_split(data % (unit * fits)):
                self.assertEqual(plain(serve(pieces, server(limits)))[-1][0], "end", (pieces, reason))
            for pieces in every_split(data % (unit * (fits + 1))):
                self.assertEqual(plain(serve(pieces, server(limits)))[-1], ("failed", code, reason), pieces)


class ResponseTests(SynchronousTestCase):
    def test_responses_are_read_the_same_however_they_are_split(self) -> None:
        for method, data, ended, events in RESPONSES:
            for pieces in every_split(data):
                self.assertEqual(plain(fetch(pieces, method, ended=ended)), events, pieces)

    def test_number_of_interim_responses_is_limited(self) -> None:
        connection = ClientConnection(HeaderCache(), HTTP1Limits(interim=2))
        connection.send_request(b"GET", b"/", [])
        connection.send_end()
        events = connection.receive_data(b"HTTP/1.1 100 Continue\r\n\r\n" * 3)
        expected = [("response", 100, NONE, True)] * 2 + [("failed", 502, "too many interim responses")]
        self.assertEqual(plain(events), expected)

    def test_unsolicited_response_ends_the_connection(self) -> None:
        connection = ClientConnection(HeaderCache())
        events = connection.receive_data(b"HTTP/1.1 200 OK\r\n\r\n")
        self.assertEqual(plain(events), [("failed", 502, "unsolicited response")])
        self.assertFalse(connection.reusable)

    def test_connection_is_not_reused_after_a_head_that_ends_with_a_bare_lf(self) -> None:
        for ending, reusable in ((b"\r\n\r\n", True), (b"\r\n\n", False), (b"\n\r\n", False), (b"\n\n", False)):
            for pieces in every_split(b"HTTP/1.1 200 OK\r\nContent-Length: 2" + ending + b"ok"):
                connection = ClientConnection(HeaderCache())
                connection.send_request(b"GET", b"/", [])
                connection.send_end()
                events = [event for piece in pieces for event in connection.receive_data(piece)]
                self.assertEqual(plain(events)[1:], [("data", b"ok"), ("end",)])
                self.assertEqual(connection.reusable, reusable, pieces)


class CostTests(SynchronousTestCase):
    """The work for each byte does not depend on what a peer has sent before."""

    def allocated(self, receive: Callable[[bytes], object], data: bytes) -> int:
        """Return how many bytes are allocated while data is received byte by byte."""
        total = 0
        tracemalloc.start()
        try:
            for number in range(len(data)):
                tracemalloc.reset_peak()
                before = tracemalloc.get_traced_memory()[0]
                receive(data[number : number + 1])
                total += tracemalloc.get_traced_memory()[1] - before
        finally:
            tracemalloc.stop()
        return total

    def check(self, make: Callable[[int], tuple[Callable[[bytes], object], bytes]]) -> None:
        once, twice = (self.allocated(*make(size)) for size in (4000, 8000))
        self.assertLess(twice, 2.5 * once)

    def test_received_part_of_a_request_head_is_not_copied_again(self) -> None:
        self.check(lambda size: (ServerConnection(HeaderCache()).receive_data, b"GET / HTTP/1.1\r\nA: " + b"b" * size))

    def test_received_part_of_a_response_head_is_not_copied_again(self) -> None:
        def make(size: int) -> tuple[Callable[[bytes], object], bytes]:
            connection = ClientConnection(HeaderCache())
            connection.send_request(b"GET", b"/", [])
            return connection.receive_data, b"HTTP/1.1 200 OK\r\nA: " + b"b" * size

        self.check(make)

    @settings(derandomize=True, deadline=None)
    @given(st.lists(st.text("\r\n1a", min_size=1, max_size=20), min_size=1, max_size=50), st.sampled_from([0, 0, 0, 1]))
    def test_small_chunks_are_read_whatever_they_contain(self, bodies: list[str], error: int) -> None:
        connection = server(HTTP1Limits())
        connection.receive_data(b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n")
        *chunks, last = (body.encode() for body in bodies)
        data = b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in chunks)
        events = plain(connection.receive_data(data + b"%x\r\n%b\r\n0\r\n\r\n" % (len(last) + error, last)))
        if error:
            self.assertEqual(events[-1], ("failed", 400, "chunk longer than its size"))
        else:
            self.assertEqual(events, [("data", b"".join([*chunks, last])), ("end",)])

    def test_chunks_of_one_read_are_one_piece_of_data(self) -> None:
        connection = ServerConnection(HeaderCache())
        connection.receive_data(b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n")
        for read, data in ((b"1\r\na\r\n" * 1000 + b"1\r", b"a" * 1000), (b"\nb\r\n2\r\nc", b"bc")):
            (event,) = connection.receive_data(read)
            self.assertEqual(plain([event]), [("data", data)])
        self.assertEqual(plain(connection.receive_data(b"d\r\n0\r\n\r\n")), [("data", b"d"), ("end",)])


class ConversationTests(SynchronousTestCase):
    @settings(derandomize=True, deadline=None, max_examples=60)
    @given(st.lists(st.binary(max_size=40), max_size=5), st.booleans(), st.integers(1, 30))
    def test_each_side_reads_what_the_other_sends(self, pieces: list[bytes], chunked: bool, step: int) -> None:
        body = b"".join(pieces)
        client, server = ClientConnection(HeaderCache()), ServerConnection(HeaderCache())
        length = None if chunked else len(body)
        expected: list[Plain] = [("data", body), ("end",)] if body else [("end",)]
        sent = client.send_request(b"PUT", b"/x", [b"Host: a"], length=length)
        sent += b"".join(map(client.send_data, pieces)) + client.send_end()
        events = plain(e for n in range(0, len(sent), step) for e in server.receive_data(sent[n : n + step]))
        self.assertEqual(events[1:], expected)
        sent = server.send_head(200, b"", [], length=length)
        sent += b"".join(map(server.send_data, pieces)) + server.send_end()
        events = plain(e for n in range(0, len(sent), step) for e in client.receive_data(sent[n : n + step]))
        self.assertEqual(events[1:], expected)
        self.assertTrue(client.reusable and server.keep_alive)
