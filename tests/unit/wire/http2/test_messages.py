"""Tests for :mod:`pico.wire.http2.messages`."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from pico.errors import RemoteProtocolError
from pico.wire.events import Failed
from pico.wire.http1.events import DEFAULT_LIMITS, EndOfMessage, Framing, RequestHead, ResponseHead
from pico.wire.http1.headers import HeaderCache
from pico.wire.http2.headers import Headers
from pico.wire.http2.messages import plain_headers, read_request, read_response, read_trailers, request_headers

PSEUDO = [(b":method", b"GET"), (b":scheme", b"https"), (b":authority", b"h"), (b":path", b"/")]


#: Names and parts of values that have a meaning somewhere.
_NAMES = (
    b"a",
    b"host",
    b"cookie",
    b"te",
    b"connection",
    b"content-length",
    b"transfer-encoding",
    b"a\r\nb",
    b"a:b",
    b"",
)
_TEXTS = st.lists(
    st.sampled_from((b"a", b"0", b" ", b"\t", b":", b",", b"/", b"\r\n", b"\n", b"\r", b"\0", b"\xff", b"trailers")),
    max_size=4,
).map(b"".join)


def request(headers: Headers, ended: bool = True) -> RequestHead | Failed:
    return read_request(headers, ended, HeaderCache(), DEFAULT_LIMITS)


def response(headers: Headers, ended: bool = True, method: bytes = b"GET") -> ResponseHead:
    return read_response(headers, ended, method, HeaderCache(), DEFAULT_LIMITS)


class RequestTests(SynchronousTestCase):
    def test_requests_have_the_head_of_http1(self) -> None:
        table = [
            (PSEUDO, b"GET", b"/", [b"host: h"]),
            (
                [*PSEUDO, (b"cookie", b"a=1"), (b"te", b"trailers"), (b"cookie", b"b=2")],
                b"GET",
                b"/",
                [b"host: h", b"te: trailers", b"cookie: a=1; b=2"],
            ),
            ([*PSEUDO[:2], PSEUDO[3], (b"host", b"h")], b"GET", b"/", [b"host: h"]),
            ([*PSEUDO, (b"host", b"h")], b"GET", b"/", [b"host: h"]),
            ([(b":method", b"OPTIONS"), *PSEUDO[1:3], (b":path", b"*")], b"OPTIONS", b"*", [b"host: h"]),
            ([(b":method", b"CONNECT"), (b":authority", b"h:1")], b"CONNECT", b"h:1", [b"host: h:1"]),
        ]
        for headers, method, path, lines in table:
            head = request(headers)
            assert isinstance(head, RequestHead), head
            self.assertEqual((head.method, head.path, [header.line for header in head.headers]), (method, path, lines))
            self.assertIs(head.framing, Framing.NONE)

    def test_body_has_a_length_or_ends_with_its_stream(self) -> None:
        for headers, framing, length in (
            ([], Framing.EOF, 0),
            ([(b"content-length", b"0")], Framing.LENGTH, 0),
            ([(b"content-length", b"5")], Framing.LENGTH, 5),
        ):
            head = request([*PSEUDO, *headers], ended=False)
            assert isinstance(head, RequestHead), head
            self.assertEqual((head.framing, head.content_length), (framing, length))

    def test_what_no_version_accepts_gets_a_response(self) -> None:
        for headers, status in (
            ([*PSEUDO[:3], (b":path", b"/ a")], 400),
            ([*PSEUDO[:3], (b":path", b"/" + b"a" * 17_000)], 414),
            ([PSEUDO[0], PSEUDO[1], (b":authority", b"a/b"), PSEUDO[3]], 400),
            ([PSEUDO[0], PSEUDO[1], PSEUDO[3]], 400),
            ([*PSEUDO, (b"expect", b"x")], 417),
            ([*PSEUDO, *[(b"a", b"b")] * 300], 431),
        ):
            head = request(headers)
            assert isinstance(head, Failed), head
            self.assertEqual(head.error.code, status)

    def test_requests_that_http1_could_misread_are_malformed(self) -> None:
        """RFC 9113 sections 8.2 and 8.3."""
        table = [
            [*PSEUDO, (b"a", b"b\r\nc: d")],
            [*PSEUDO, (b"a", b"b\nc")],
            [*PSEUDO, (b"a", b"\0")],
            [*PSEUDO, (b"a: b\r\nc", b"d")],
            [*PSEUDO, (b"a b", b"c")],
            [*PSEUDO, (b"", b"c")],
            [*PSEUDO, (b"Upper", b"c")],
            [*PSEUDO, (b"connection", b"close")],
            [*PSEUDO, (b"transfer-encoding", b"chunked")],
            [*PSEUDO, (b"upgrade", b"websocket")],
            [*PSEUDO, (b"te", b"gzip")],
            [*PSEUDO, (b"host", b"other")],
            [*PSEUDO, (b"content-length", b"1"), (b"content-length", b"1")],
            [*PSEUDO, (b"content-length", b"+1")],
            [*PSEUDO, (b"content-length", b"1")],
            [*PSEUDO, (b":path", b"/")],
            [*PSEUDO, (b":status", b"200")],
            [*PSEUDO, (b":protocol", b"websocket")],
            [*PSEUDO[:3], (b"a", b"b"), PSEUDO[3]],
            [*PSEUDO[:3], (b":path", b"http://other/")],
            [*PSEUDO[:3], (b":path", b"*")],
            [*PSEUDO[:3], (b":path", b"/ HTTP/1.1\r\na: b")],
            [*PSEUDO[:3], (b":path", b"")],
            PSEUDO[:3],
            PSEUDO[1:],
            [PSEUDO[0], *PSEUDO[2:]],
            [(b":method", b"CONNECT"), *PSEUDO[1:]],
            [(b":method", b"CONNECT")],
        ]
        for headers in table:
            with self.assertRaises(RemoteProtocolError, msg=headers):
                request(headers)

    @settings(derandomize=True, deadline=None, max_examples=300)
    @given(
        st.lists(st.tuples(st.sampled_from(_NAMES), _TEXTS), max_size=4),
        st.sampled_from((b"GET", b"GET / HTTP/1.1\r\n", b"A B", b"")),
        _TEXTS,
        _TEXTS,
    )
    def test_no_header_becomes_another_header_or_request(
        self, headers: list[tuple[bytes, bytes]], method: bytes, path: bytes, authority: bytes
    ) -> None:
        pseudo = [(b":method", method), (b":scheme", b"https"), (b":authority", authority), (b":path", b"/" + path)]
        try:
            head = request([*pseudo, *headers])
        except RemoteProtocolError:
            return
        if isinstance(head, RequestHead):
            self.assertEqual((head.method, head.host), (method, authority))
            dropped = (b"host", b"cookie", b"content-length")
            sent = sorted((name, value.strip(b" \t")) for name, value in headers if name not in dropped)
            received = [(header.name, header.value) for header in head.headers if header.name not in dropped]
            self.assertEqual(sorted(received), sent)

    def test_trailers_follow_the_rules_for_headers(self) -> None:
        for trailer in ((b":path", b"/"), (b"a", b"b\r\nc: d"), (b"connection", b"close")):
            with self.assertRaises(RemoteProtocolError, msg=trailer):
                read_trailers([trailer], HeaderCache(), DEFAULT_LIMITS, of_request=True)
        for trailers, status in (([(b"host", b"a")], 400), ([(b"a", b"b")] * 65, 431), ([(b"a", b"b" * 17_000)], 431)):
            event = read_trailers(trailers, HeaderCache(), DEFAULT_LIMITS, of_request=True)
            assert isinstance(event, Failed), event
            self.assertEqual(event.error.code, status)

    def test_client_sends_what_http2_knows(self) -> None:
        lines = [b"X-A: b", b"Host: h", b"TE: trailers", b"Keep-Alive: 5"]
        for method, length, expected in (
            (b"GET", 0, []),
            (b"POST", 0, [(b"content-length", b"0")]),
            (b"PUT", 5, [(b"content-length", b"5")]),
            (b"PUT", None, []),
        ):
            headers = request_headers(method, b"http", b"/a", lines, length, HeaderCache())
            pseudo = [(b":method", method), (b":scheme", b"http"), (b":authority", b"h"), (b":path", b"/a")]
            self.assertEqual(headers, [*pseudo, (b"x-a", b"b"), (b"te", b"trailers"), *expected])


class ResponseTests(SynchronousTestCase):
    def test_responses_have_the_head_of_http1(self) -> None:
        length = (b"content-length", b"2")
        table = [
            (b"GET", [(b":status", b"200")], False, b"OK", Framing.EOF, 0),
            (b"GET", [(b":status", b"200"), length], False, b"OK", Framing.LENGTH, 2),
            (b"GET", [(b":status", b"404")], True, b"Not Found", Framing.LENGTH, 0),
            (b"HEAD", [(b":status", b"200"), length], True, b"OK", Framing.NONE, 0),
            (b"GET", [(b":status", b"304"), length], True, b"Not Modified", Framing.NONE, 0),
            (b"GET", [(b":status", b"103")], False, b"Early Hints", Framing.NONE, 0),
        ]
        for method, headers, ended, reason, framing, content_length in table:
            head = response(headers, ended, method)
            self.assertEqual((head.reason, head.framing, head.content_length), (reason, framing, content_length))

    def test_malformed_responses_are_refused(self) -> None:
        status = (b":status", b"200")
        for headers in (
            [],
            [(b":status", b"20")],
            [(b":status", b"099")],
            [(b":status", b"101")],
            PSEUDO,
            [status, (b"content-length", b"5")],
            [status, (b"A", b"b")],
            [status, (b"a", b"\x01")],
        ):
            with self.assertRaises(RemoteProtocolError, msg=headers):
                response(headers)

    def test_client_gets_no_headers_of_a_connection(self) -> None:
        lines = [b"X-A: B", b"Upgrade: x", b"Connection: Upgrade, close", b"Transfer-Encoding: chunked"]
        self.assertEqual(plain_headers(lines, HeaderCache()), [(b"x-a", b"B")])

    def test_trailers_that_have_a_meaning_elsewhere_are_dropped(self) -> None:
        event = read_trailers(
            [(b"grpc-status", b"0"), (b"host", b"a")], HeaderCache(), DEFAULT_LIMITS, of_request=False
        )
        assert isinstance(event, EndOfMessage), event
        self.assertEqual([header.line for header in event.trailers], [b"grpc-status: 0"])
