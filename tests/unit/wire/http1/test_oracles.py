"""The parser against h11 and httptools (llhttp): all agree on what they accept, and every difference has a reason."""

from __future__ import annotations

import attrs
from twisted.trial.unittest import SynchronousTestCase

from pico.wire.http1.events import Data, EndOfMessage, ResponseHead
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
