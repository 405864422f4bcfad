"""Tables of valid and invalid HTTP/1 messages."""

from __future__ import annotations

import attrs

from tests.unit.wire.http1.oracles import CHUNKED, HOST, head

GET = b"GET / HTTP/1.1"
POST = b"POST / HTTP/1.1"
OK = b"HTTP/1.1 200 OK"
TWO = b"Content-Length: 2"


def chunks(body: bytes) -> bytes:
    """Make a request with this chunked body."""
    return head(POST, HOST, CHUNKED) + body


@attrs.frozen
class Differs:
    """A message that not all parsers accept. Sections are those of RFC 9112 unless stated otherwise."""

    data: bytes
    status: int
    h11: bool
    httptools: bool
    reason: str


REQUEST_DIFFERENCES: list[Differs] = [
    # Where one message ends and the next begins.
    Differs(head(POST, HOST, TWO, TWO) + b"ab", 400, True, False, "section 6.3: two lengths, though equal"),
    Differs(head(POST, HOST, b"Content-Length: 2, 2") + b"ab", 400, True, False, "section 6.3: two lengths in one"),
    Differs(head(POST, HOST, b"Content-Length: %020d" % 2) + b"ab", 400, True, True, "a length has up to 19 digits"),
    Differs(
        head(POST, HOST, b"Content-Length: 5", CHUNKED) + b"0\r\n\r\n", 400, True, False, "section 6.1: both framings"
    ),
    Differs(
        head(POST, HOST, CHUNKED, b"Content-Length: 5") + b"0\r\n\r\n", 400, True, False, "section 6.1: both framings"
    ),
    Differs(head(b"POST / HTTP/1.0", CHUNKED) + b"0\r\n\r\n", 400, True, True, "section 6.1: 1.0 knows no chunks"),
    Differs(
        head(POST, HOST, b"Transfer-Encoding: gzip, chunked") + b"0\r\n\r\n",
        400,
        False,
        True,
        "section 6.1: the body would remain compressed",
    ),
    Differs(
        head(POST, HOST, b"Transfer-Encoding: identity, chunked") + b"0\r\n\r\n",
        400,
        False,
        True,
        "section 7: identity is no coding any more",
    ),
    Differs(chunks(b"5 \r\nhello\r\n0\r\n\r\n"), 400, True, False, "section 7.1.1: white space before an extension"),
    Differs(chunks(b"5\t;a\r\nhello\r\n0\r\n\r\n"), 0, False, False, "section 7.1.1: white space before an extension"),
    Differs(chunks(b"5 ; a = b\r\nhello\r\n0\r\n\r\n"), 0, False, False, "section 7.1.1: white space in an extension"),
    Differs(chunks(b'5;a="\xe9"\r\nhello\r\n0\r\n\r\n'), 0, True, True, "section 7.1.1: obs-text in a quoted string"),
    Differs(head(b"GET /\xe9 HTTP/1.1", HOST), 0, False, False, "bytes that are not ASCII are encoded"),
    Differs(chunks(b"5;\xe9\r\nhello\r\n0\r\n\r\n"), 0, True, False, "extensions are ignored"),
    Differs(chunks(b"5;\x01\r\nhello\r\n0\r\n\r\n"), 400, True, False, "section 7.1.1: a control character"),
    Differs(chunks(b"5;a\rb\r\nhello\r\n0\r\n\r\n"), 400, True, False, "section 2.2: a bare CR"),
    Differs(chunks(b"0" * 15 + b"5\r\nhello\r\n0\r\n\r\n"), 400, True, True, "a chunk's size has up to 15 digits"),
    Differs(chunks(b"5\r\nhello\r\n0\r\n\n"), 400, True, False, "section 7.1: the end is CRLF"),
    Differs(chunks(b"0\r\nX: y\nZ: w\r\n\r\n"), 400, True, False, "section 7.1.2: a bare LF in the trailers"),
    Differs(chunks(b"0\r\nX: y\r\n z\r\n\r\n"), 400, True, False, "section 5.2: a folded trailer"),
    Differs(chunks(b"0\r\nContent-Length: 5\r\n\r\n"), 400, True, False, "RFC 9110 section 6.5.1: framing in trailers"),
    Differs(chunks(b"0\r\nHost: b\r\n\r\n"), 400, True, True, "RFC 9110 section 6.5.1: routing in trailers"),
    Differs(
        chunks(b"0\r\nAuthorization: x\r\n\r\n"), 400, True, True, "RFC 9110 section 6.5.1: credentials in trailers"
    ),
    # Ends of lines.
    Differs(b"\r\n" + head(GET, HOST), 0, False, True, "section 2.2: one empty line is forgiven"),
    Differs(head(GET, HOST) + b"\r\n" + head(GET, HOST), 0, False, True, "section 2.2: one empty line is forgiven"),
    Differs(b"\r\n\r\n" + head(GET, HOST), 400, False, True, "section 2.2: at least one, we say at most"),
    Differs(b"\n" + head(GET, HOST), 400, False, True, "section 2.2: an empty line is CRLF"),
    Differs(b"GET / HTTP/1.1\nHost: a\n\n", 400, True, False, "section 2.2: a bare LF need not be taken"),
    Differs(b"GET / HTTP/1.1\r\nHost: a\n\r\n", 400, True, False, "section 2.2: a bare LF need not be taken"),
    Differs(b"GET / HTTP/1.1\r\nHost: a\r\n\n", 400, True, False, "section 2.2: a bare LF need not be taken"),
    Differs(head(GET, HOST, b"A: b\nC: d"), 400, True, False, "section 2.2: a bare LF need not be taken"),
    # The request line.
    Differs(head(b"GET  / HTTP/1.1", HOST), 400, False, True, "section 3: one space"),
    Differs(head(b"GET /  HTTP/1.1", HOST), 400, False, True, "section 3: one space"),
    Differs(head(b"GET /"), 400, False, True, "appendix C.2.1: HTTP/0.9 is past"),
    Differs(head(b"GET / HTTP/0.9", HOST), 505, True, True, "RFC 9110 section 15.6.6: another major version"),
    Differs(head(b"GET / HTTP/2.0", HOST), 505, True, True, "RFC 9110 section 15.6.6: another major version"),
    Differs(head(b"PRI * HTTP/2.0"), 505, True, False, "RFC 9113 section 3.4: this is how HTTP/2 begins"),
    Differs(head(b"GET / HTTP/1.2", HOST), 0, True, False, "RFC 9110 section 2.5: a later minor version is understood"),
    Differs(head(b"BREW / HTTP/1.1", HOST), 0, True, False, "RFC 9110 section 9.1: any token is a method"),
    Differs(head(b"get / HTTP/1.1", HOST), 0, True, False, "RFC 9110 section 9.1: methods have a case"),
    Differs(head(b"GET a HTTP/1.1", HOST), 400, True, False, "section 3.2: a target has four forms"),
    Differs(head(b"GET * HTTP/1.1", HOST), 400, True, True, "section 3.2.4: the asterisk is for OPTIONS"),
    Differs(head(b"GET /#f HTTP/1.1", HOST), 400, True, True, "section 3.2.1: a fragment is never sent"),
    Differs(head(b"GET http:///x HTTP/1.1", HOST), 400, True, True, "RFC 9110 section 4.2.1: no empty host"),
    Differs(head(b"GET http://u@a/x HTTP/1.1", HOST), 400, True, True, "RFC 9110 section 4.2.4: user information"),
    Differs(head(b"GET ftp://a/x HTTP/1.1", HOST), 400, True, True, "RFC 9110 section 7.4: a scheme that is not ours"),
    Differs(head(b"CONNECT a HTTP/1.1", HOST), 400, True, True, "section 3.2.3: CONNECT names a port"),
    # Header lines.
    Differs(head(GET), 400, False, True, "section 3.2: no Host"),
    Differs(head(GET, HOST, HOST), 400, False, True, "section 3.2: two Hosts"),
    Differs(head(GET, HOST, b"host: b"), 400, False, True, "section 3.2: two Hosts"),
    Differs(head(b"GET / HTTP/1.0", HOST, HOST), 400, False, True, "section 3.2: two Hosts"),
    Differs(head(GET, b"Host: a/b"), 400, True, True, "section 3.2: an invalid Host"),
    Differs(head(GET, b"Host: a b"), 400, True, True, "section 3.2: an invalid Host"),
    Differs(head(GET, b"Host: u@a"), 400, True, True, "section 3.2: an invalid Host"),
    Differs(head(GET, HOST, b"A: b", b" c"), 400, True, False, "section 5.2: folding is past"),
    Differs(head(GET, HOST, b"A: \x07"), 400, True, False, "RFC 9110 section 5.5: control characters"),
    Differs(head(GET, HOST, b"A: \x7f"), 400, True, False, "RFC 9110 section 5.5: control characters"),
    Differs(head(GET, HOST, b"Connection: a b"), 400, True, True, "RFC 9110 section 7.6.1: words are tokens"),
    Differs(head(POST, HOST, b"Expect: tea", TWO) + b"ab", 417, True, True, "RFC 9110 section 10.1.1"),
    Differs(
        head(GET, HOST, b"Connection: close") + head(GET, HOST), 0, True, False, "section 9.6: what follows is not read"
    ),
]

#: Requests that all parsers reject.
REQUESTS_REFUSED: list[tuple[bytes, int]] = [
    (head(b""), 400),
    (head(b"G\0T / HTTP/1.1", HOST), 400),
    (head(b"\x16\x03\x01\x02"), 400),
    (head(b"G(T / HTTP/1.1", HOST), 400),
    (head(b" GET / HTTP/1.1", HOST), 400),
    (head(b"GET\t/ HTTP/1.1", HOST), 400),
    (head(b"GET / HTTP/1.1 ", HOST), 400),
    (head(b"GET /a b HTTP/1.1", HOST), 400),
    (head(b"GET /\x01 HTTP/1.1", HOST), 400),
    (head(b"GET /\x7f HTTP/1.1", HOST), 400),
    (head(b"GET / http/1.1", HOST), 400),
    (head(b"GET / HTTP/1", HOST), 400),
    (head(b"GET / HTTP/1.10", HOST), 400),
    (head(b"GET / HTTP/11", HOST), 400),
    (head(b"GET / HTTQ/1.1", HOST), 400),
    (head(GET, b" A: b", HOST), 400),
    (head(GET, HOST, b"A"), 400),
    (head(GET, HOST, b"A : b"), 400),
    (head(GET, HOST, b": b"), 400),
    (head(GET, HOST, b"A(: b"), 400),
    (head(GET, HOST, b"A\xe9: b"), 400),
    (head(GET, HOST, b"A: \0"), 400),
    (head(GET, HOST, b"A: b\rc"), 400),
    (head(GET, b"Host: a\r\rX: y"), 400),
    (head(POST, HOST, b"Content-Length: 1", b"Content-Length: 2") + b"ab", 400),
    (head(POST, HOST, b"Content-Length:"), 400),
    (head(POST, HOST, b"Content-Length: +1") + b"a", 400),
    (head(POST, HOST, b"Content-Length: -1"), 400),
    (head(POST, HOST, b"Content-Length: 0x1") + b"a", 400),
    (head(POST, HOST, b"Content-Length: 1 1") + b"a", 400),
    (head(POST, HOST, b"Content-Length: 1_0") + b"a" * 10, 400),
    (head(POST, HOST, b"Content-Length: 18446744073709551618") + b"ab", 400),
    (head(POST, HOST, CHUNKED, CHUNKED) + b"0\r\n\r\n", 400),
    (head(POST, HOST, CHUNKED, b"Content-Length: x") + b"0\r\n\r\n", 400),
    (head(POST, HOST, CHUNKED, b"Transfer-Encoding: x") + b"0\r\n\r\n", 400),
    (head(POST, HOST, b"Transfer-Encoding: x", b"Content-Length: 0"), 400),
    (head(POST, HOST, b"Transfer-Encoding: chunked, chunked") + b"0\r\n\r\n", 400),
    (head(POST, HOST, b"Transfer-Encoding: chunked, gzip") + b"0\r\n\r\n", 400),
    (head(POST, HOST, b"Transfer-Encoding: chunked,") + b"0\r\n\r\n", 400),
    (head(POST, HOST, b"Transfer-Encoding: chunked;q=1") + b"0\r\n\r\n", 400),
    (head(POST, HOST, b'Transfer-Encoding: "chunked"') + b"0\r\n\r\n", 400),
    (head(POST, HOST, b"Transfer-Encoding: \x0bchunked") + b"0\r\n\r\n", 400),
    (head(POST, HOST, b"Transfer-Encoding : chunked") + b"0\r\n\r\n", 400),
    (head(POST, HOST, b"Transfer-Encoding:"), 400),
    (head(POST, HOST, b"Transfer-Encoding: identity"), 400),
    (head(POST, HOST, b"Transfer-Encoding: gzip"), 501),
    (head(POST, HOST, b"Transfer-Encoding: xchunked") + b"0\r\n\r\n", 501),
    (chunks(b" 5\r\nhello\r\n0\r\n\r\n"), 400),
    (chunks(b"0x5\r\nhello\r\n0\r\n\r\n"), 400),
    (chunks(b"+5\r\nhello\r\n0\r\n\r\n"), 400),
    (chunks(b"-5\r\nhello\r\n0\r\n\r\n"), 400),
    (chunks(b"5_0\r\n"), 400),
    (chunks(b"g\r\n"), 400),
    (chunks(b";a\r\nhello\r\n0\r\n\r\n"), 400),
    (chunks(b"5 5\r\nhello\r\n0\r\n\r\n"), 400),
    (chunks(b"5,a\r\nhello\r\n0\r\n\r\n"), 400),
    (chunks(b"5\nhello\r\n0\r\n\r\n"), 400),
    (chunks(b"5;a\nb\r\nhello\r\n0\r\n\r\n"), 400),
    (chunks(b"5\r\nhello\n0\r\n\r\n"), 400),
    (chunks(b"5\r\nhello0\r\n\r\n"), 400),
    (chunks(b"5\r\nhell\r\n0\r\n\r\n"), 400),
    (chunks(b"5\r\nhello!\r\n0\r\n\r\n"), 400),
    (chunks(b"\r\n5\r\nhello\r\n0\r\n\r\n"), 400),
    (chunks(b"5\r\nhello\r\n\r\n0\r\n\r\n"), 400),
    (chunks(b"5\r\nhello\r\n0\n\r\n"), 400),
    (chunks(b"10000000000000005\r\nhello\r\n0\r\n\r\n"), 400),
    (chunks(b"0\r\nX\r\n\r\n"), 400),
    (chunks(b"0\r\nX : y\r\n\r\n"), 400),
    (chunks(b"0\r\nX: \0\r\n\r\n"), 400),
    (chunks(b"0\r\nTransfer-Encoding: x\r\n\r\n"), 400),
]

UPGRADE = (b"Connection: upgrade", b"Upgrade: x")

#: All three take these answers to a GET (which asks for an upgrade), and read the same; with whether the server then
#: ends the connection.
RESPONSES: list[tuple[bytes, bool]] = [
    (head(OK, TWO) + b"ok", False),
    (head(OK, CHUNKED) + b"2\r\nok\r\n0\r\n\r\n", False),
    (head(OK, CHUNKED) + b"2;x=y\r\nok\r\n0\r\nX: y\r\n\r\n", False),
    (head(OK) + b"ok", True),
    (head(OK), True),
    (head(OK, b"Content-Length: 0"), False),
    (head(b"HTTP/1.0 200 OK") + b"ok", True),
    (head(b"HTTP/1.0 200 OK", TWO) + b"ok", False),
    (head(b"HTTP/1.0 200 OK", b"Connection: keep-alive", TWO) + b"ok", False),
    (head(OK, b"Connection: close", TWO) + b"ok", False),
    (head(b"HTTP/1.1 204 No Content"), False),
    (head(b"HTTP/1.1 204 No Content", TWO), False),
    (head(b"HTTP/1.1 304 Not Modified", TWO), False),
    (head(b"HTTP/1.1 304 Not Modified", CHUNKED), False),
    (head(b"HTTP/1.1 100 Continue") + head(OK, TWO) + b"ok", False),
    (head(b"HTTP/1.1 103 Early Hints", b"Link: x") + head(b"HTTP/1.1 102 P") + head(OK, TWO) + b"ok", False),
    (head(b"HTTP/1.1 101 S", *UPGRADE) + b"of the other protocol", False),
    (head(OK, b"Upgrade: h2c", b"Connection: Upgrade", TWO) + b"ok", False),
    (head(b"HTTP/1.1 200", TWO) + b"ok", False),
    (head(b"HTTP/1.1 200 ", TWO) + b"ok", False),
    (head(b"HTTP/1.1 200 \xe9\tx y", TWO) + b"ok", False),
    (head(b"HTTP/1.1 999 X", TWO) + b"ok", False),
    (head(OK, b"Set-Cookie: a", b"Set-Cookie: b", TWO) + b"ok", False),
    (head(OK, b"Expect: tea", TWO) + b"ok", False),
    (head(OK, b"Host: a", b"Host: b", TWO) + b"ok", False),
    (head(OK, b"Host: http://u@a/b c", TWO) + b"ok", False),
]

#: Responses whose head or body is repaired, the status, and the body. The connection is not reused after most of them.
FORGIVEN: list[tuple[bytes, int, bytes]] = [
    (b"HTTP/1.1 200 OK\nA: b\nContent-Length: 2\n\nok", 200, b"ok"),
    (b"HTTP/1.1 200 OK\r\nA: b\nContent-Length: 2\n\r\nok", 200, b"ok"),
    (b"HTTP/1.1 200 OK\nContent-Length: 5\r\n\n\r\n\r\n\n", 200, b"\r\n\r\n\n"),
    (b"HTTP/1.1 200\n\n", 200, b""),
    (head(OK, b"A : b", b"Content-Length\t: 2") + b"ok", 200, b"ok"),
    (head(OK, b"A: b", b"\t c", b"  d", TWO) + b"ok", 200, b"ok"),
    (head(OK, TWO, b"Content-Length: 2 ,2") + b"ok", 200, b"ok"),
    (head(OK, b"Content-Length: 5", CHUNKED) + b"2\r\nok\r\n0\r\n\r\n", 200, b"ok"),
    (head(OK, CHUNKED, b"Content-Length: 5") + b"2\r\nok\r\n0\r\n\r\n", 200, b"ok"),
    (head(b"HTTP/1.0 200 OK", CHUNKED) + b"2\r\nok\r\n0\r\n\r\n", 200, b"ok"),
    (head(OK, b"Transfer-Encoding: Identity", TWO) + b"ok", 200, b"ok"),
    (head(OK, b"Transfer-Encoding: identity") + b"ok", 200, b"ok"),
    (head(OK, b"Connection: keep-alive; timeout=5", TWO) + b"ok", 200, b"ok"),
    (head(OK, CHUNKED) + b"2 \r\nok\r\n0\t \r\n\r\n", 200, b"ok"),
    (head(OK, CHUNKED) + b"2 ;a\r\nok\r\n0\r\n\r\n", 200, b"ok"),
    (head(OK, CHUNKED) + b"2\r\nok\r\n0\r\nContent-Length: 2\r\nContent-Type: a/b\r\n\r\n", 200, b"ok"),
    (head(b"HTTP/1.1 204 X", CHUNKED), 204, b""),
    (head(b"HTTP/1.1 100 C", CHUNKED) + head(OK, TWO) + b"ok", 200, b"ok"),
    (head(b"HTTP/1.1 101 S", CHUNKED, *UPGRADE), 101, b""),
    (head(OK, *(b"A: %d" % number for number in range(1000))), 200, b""),
]
