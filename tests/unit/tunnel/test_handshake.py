"""Tests for :mod:`pico.tunnel.handshake`."""

from __future__ import annotations

from collections.abc import Iterator

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import GO_AWAY
from pico.tunnel.handshake import (
    MAX_REFUSAL,
    OFFERED,
    Accepted,
    ProxyAddress,
    Refused,
    Upgrade,
    agreed,
    error_message,
    offer,
    shown,
)
from pico.wire.http1.headers import HeaderCache
from pico.wire.websocket.handshake import accept_key, check_request
from tests.heads import request_head
from tests.unit.dialing.memory_node import OTHER

KEY = b"dGhlIHNhbXBsZSBub25jZQ=="

SWITCHED = (
    b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Accept: " + accept_key(KEY) + b"\r\n"
)


Outcome = Accepted | Refused | None


def upgrade() -> Upgrade:
    return Upgrade(b"/pico/v1/upstream/e", [b"Host: node"], KEY, HeaderCache())


def answer(status: bytes, body: bytes = b"", *lines: bytes) -> bytes:
    """A refusal with a length."""
    head = [b"HTTP/1.1 " + status, b"Content-Length: %d" % len(body), *lines, b"", b""]
    return b"\r\n".join(head) + body


def json(status: bytes, body: bytes, *lines: bytes) -> bytes:
    """A refusal in JSON."""
    return answer(status, body, b"Content-Type: application/json; charset=utf-8", *lines)


CASES: dict[str, tuple[bytes, Outcome]] = {
    "a Piko server": (SWITCHED + b"\r\n", Accepted("", frozenset())),
    "a Pico node": (
        SWITCHED + b"x-pico-node: node-1\r\nX-Pico-Capabilities: go-away, teleport\r\n\r\n",
        Accepted("node-1", frozenset({"go-away"})),
    ),
    "a node that says its proxy port": (
        SWITCHED + b"x-pico-node: node-1\r\nx-pico-proxy-port: 18000\r\n\r\n",
        Accepted("node-1", frozenset(), ProxyAddress(18000)),
    ),
    "a node whose proxy port uses TLS": (
        SWITCHED + b"x-pico-proxy-port: 18000\r\nx-pico-proxy-scheme: https\r\n\r\n",
        Accepted("", frozenset(), ProxyAddress(18000, secure=True)),
    ),
    "a node that says how clients reach the endpoint": (
        SWITCHED + b"x-pico-proxy-host: e.acme.example\r\nx-pico-proxy-needs: token\r\n\r\n",
        Accepted("", frozenset(), ProxyAddress(host="e.acme.example", needs="token")),
    ),
    "a node whose host is no host": (
        SWITCHED + b"x-pico-proxy-host: e;reboot\r\n\r\n",
        Accepted("", frozenset()),
    ),
    "a node with a strange port": (SWITCHED + b"x-pico-proxy-port: 70000\r\n\r\n", Accepted("", frozenset())),
    "a node with no port": (SWITCHED + b"x-pico-proxy-port: -1\r\n\r\n", Accepted("", frozenset())),
    "a node with a strange id": (SWITCHED + b"x-pico-node: a\xffb\r\n\r\n", Accepted("aÿb", frozenset())),
    "an interim answer first": (
        b"HTTP/1.1 103 Early Hints\r\n\r\n" + SWITCHED + b"\r\n",
        Accepted("", frozenset()),
    ),
    "a refused token": (
        json(b"401 Unauthorized", b'{"error":"expired token","detail":"exp was 5m ago"}'),
        Refused("401: expired token: exp was 5m ago", 401),
    ),
    "a refusal for another reason": (
        json(b"503 Busy", b'{"error":"node is draining","detail":"connect to another node"}'),
        Refused("503: node is draining", 503),
    ),
    "a wrong key": (
        SWITCHED.replace(accept_key(KEY), KEY) + b"\r\n",
        Refused("the server's Sec-WebSocket-Accept does not match the key"),
    ),
    "another protocol": (
        SWITCHED.replace(b"websocket", b"foo") + b"\r\n",
        Refused("the server did not switch to a WebSocket"),
    ),
    "a token that is not good": (
        json(b"401 Unauthorized", b'{"error":"invalid token"}\n'),
        Refused("401: invalid token", 401),
    ),
    "no JSON": (
        answer(b"404 Not Found", b"404 page not found"),
        Refused(f'404: Not Found{OTHER}; it says "404 page not found"', 404),
    ),
    "JSON by another name": (
        answer(b"400 Bad Request", b'{"error":"x"}', b"Content-Type: text/plain"),
        Refused(f'400: Bad Request{OTHER}; it says "{{"error":"x"}}"', 400),
    ),
    "redirect to https": (
        answer(b"301 Moved Permanently", b"", b"Location: https://node:8443/"),
        Refused("301: Moved Permanently; use https://", 301),
    ),
    "broken JSON": (json(b"502 Bad Gateway", b'{"error":'), Refused("502: Bad Gateway", 502)),
    "JSON without error": (json(b"502 Bad Gateway", b'{"message":"x"}'), Refused("502: Bad Gateway", 502)),
    "JSON that is no object": (json(b"502 Bad Gateway", b'["error"]'), Refused("502: Bad Gateway", 502)),
    "an error that is no text": (json(b"502 Bad Gateway", b'{"error":{}}'), Refused("502: Bad Gateway", 502)),
    "an error for the terminal": (
        json(b"400 Bad Request", b'{"error":"\\u001b[2Jred\\nblue"}'),
        Refused("400: [2Jred blue", 400),
    ),
    "a long error": (
        json(b"400 Bad Request", b'{"error":"' + b"x" * 900 + b'"}'),
        Refused("400: " + "x" * 200, 400),
    ),
    "JSON too deep": (json(b"400 Bad Request", b"[" * 1000), Refused("400: Bad Request", 400)),
    "more than is looked at": (
        json(b"400 Bad Request", b'{"error":"x","more":"' + b"y" * 2000 + b'"}'),
        Refused("400: Bad Request", 400),
    ),
    "no reason": (answer(b"403 "), Refused(f"403: refused{OTHER}", 403)),
    "a web filter": (
        answer(b"403 Forbidden", b"<html><style>p {}</style><TITLE>Blocked &amp;\n\x1b logged</TITLE><p>Policy 7"),
        Refused(f'403: Forbidden{OTHER}; it says "Blocked &   logged"', 403),
    ),
    "a web filter that responds in JSON": (
        json(b"403 Forbidden", b'{"blocked":"tunnels"}'),
        Refused(f'403: Forbidden{OTHER}; it says "{{"blocked":"tunnels"}}"', 403),
    ),
    "a page that repeats secrets": (
        answer(b"403 No", b"<script>x()</script><p>Denied /?key=1 Bearer <b>" + b"t" * 40 + b"</b><a href="),
        Refused(f'403: No{OTHER}; it says "Denied ... Bearer ..."', 403),
    ),
    "a login portal": (
        answer(b"302 Found", b"", b"Location: https://u:secret@node.portal.test/login?back=secret"),
        Refused(f"302: Found{OTHER}; it redirects to https://node.portal.test", 302),
    ),
    "a redirect": (
        answer(b"301 Moved Permanently", b"", b"Location: /"),
        Refused(f"301: Moved Permanently{OTHER}", 301),
    ),
    "200": (answer(b"200 OK", b"hello"), Refused(f'200: OK{OTHER}; it says "hello"', 200)),
    "in chunks": (
        b"HTTP/1.1 503 Busy\r\nContent-Type: application/json\r\nTransfer-Encoding: chunked\r\n\r\n"
        b'8\r\n{"error"\r\n9\r\n:"later"}\r\n0\r\n\r\n',
        Refused("503: later", 503),
    ),
    "come back later": (
        json(b"503 Service Unavailable", b'{"error":"node is draining"}', b"Retry-After: 7"),
        Refused("503: node is draining", 503, 7.0),
    ),
    "come back when it makes no sense": (
        answer(b"404 Not Found", b"", b"Retry-After: 7"),
        Refused("404: Not Found", 404),
    ),
    "not HTTP": (b"SSH-2.0-OpenSSH_9.6\r\n\r\n", Refused("it does not speak HTTP: malformed status line")),
    "bad framing": (
        b"HTTP/1.1 401 No\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n",
        Refused("it does not speak HTTP: more than one Content-Length"),
    ),
    "a broken body": (
        b"HTTP/1.1 401 No\r\nTransfer-Encoding: chunked\r\n\r\nnonsense\r\n",
        Refused("401: No", 401),
    ),
    "half a head": (b"HTTP/1.1 101 Swi", None),
    "half a body": (b"HTTP/1.1 401 No\r\nContent-Type: application/json\r\nContent-Length: 9\r\n\r\n{", None),
    "a body up to the end": (b"HTTP/1.1 401 No\r\nContent-Type: application/json\r\n\r\n{}", None),
    "an interim answer alone": (b"HTTP/1.1 103 Early Hints\r\n\r\n", None),
    "nothing": (b"", None),
}


def cut(data: bytes) -> Iterator[list[bytes]]:
    """Yield the data whole, byte by byte, and split at every position."""
    yield [data]
    yield [data[i : i + 1] for i in range(len(data))]
    for place in range(1, len(data)):
        yield [data[:place], data[place:]]


def outcome_of(pieces: list[bytes]) -> Outcome:
    """The outcome of a response that arrives in pieces."""
    asked = upgrade()
    for piece in pieces:
        outcome = asked.receive_data(piece)
        if outcome is not None:
            return outcome
    return None


class UpgradeTests(SynchronousTestCase):
    def test_request_is_a_valid_upgrade(self) -> None:
        head = request_head(upgrade().request)
        self.assertEqual(check_request(head), KEY)
        self.assertEqual((head.target, head.host), (b"/pico/v1/upstream/e", b"node"))

    def test_response_gives_the_same_outcome_however_it_is_cut(self) -> None:
        for name, (data, expected) in CASES.items():
            for pieces in cut(data):
                self.assertEqual(outcome_of(pieces), expected, (name, pieces))

    def test_bytes_behind_the_101_are_kept(self) -> None:
        asked = upgrade()
        self.assertIsInstance(asked.receive_data(SWITCHED + b"\r\n\x82\x01x"), Accepted)
        self.assertEqual(asked.take_leftover(), b"\x82\x01x")

    def test_incomplete_refusal_is_used_if_the_connection_closes(self) -> None:
        for name, expected in {
            "nothing": Refused("it closed the connection without a response"),
            "half a head": Refused("it closed the connection without a response"),
            "an interim answer alone": Refused("it closed the connection without a response"),
            "half a body": Refused("401: No", 401),
            "a body up to the end": Refused("401: No", 401),
        }.items():
            asked = upgrade()
            asked.receive_data(CASES[name][0])
            self.assertEqual(asked.receive_eof(), expected, name)

    def test_body_may_end_with_the_connection(self) -> None:
        asked = upgrade()
        asked.receive_data(b'HTTP/1.1 401 No\r\nContent-Type: application/json\r\n\r\n{"error":"expired token"}')
        self.assertEqual(asked.receive_eof(), Refused("401: expired token", 401))

    def test_incomplete_refusal_is_used_at_the_timeout(self) -> None:
        self.assertEqual(upgrade().give_up(), Refused("it did not respond in time"))
        asked = upgrade()
        asked.receive_data(CASES["half a body"][0])
        self.assertEqual(asked.give_up(), Refused("401: No", 401))

    def test_long_body_is_not_read_to_its_end(self) -> None:
        asked = upgrade()
        asked.receive_data(b"HTTP/1.1 500 No\r\n\r\n")
        self.assertIsNone(asked.receive_data(b"x" * (MAX_REFUSAL - 1)))
        self.assertEqual(asked.receive_data(b"x" * 10_000_000), Refused(f'500: No{OTHER}; it says "..."', 500))

    @settings(derandomize=True, deadline=None, max_examples=100)
    @given(st.binary(max_size=100), st.integers(0, 100))
    def test_random_bytes_give_the_same_outcome_in_two_pieces(self, noise: bytes, place: int) -> None:
        for data in (noise, b"HTTP/1.1 401 No\r\n" + noise, SWITCHED + noise):
            self.assertEqual(outcome_of([data]), outcome_of([data[:place], data[place:]]))


#: With future capabilities.
MANY = frozenset({"go-away", "half-close", "preamble"})


class CapabilitiesTests(SynchronousTestCase):
    def test_only_implemented_capabilities_are_offered(self) -> None:
        self.assertEqual({GO_AWAY}, OFFERED)
        self.assertEqual(offer(), b"x-pico-capabilities: go-away")

    def test_offer_is_one_sorted_header_line(self) -> None:
        self.assertEqual(offer(MANY), b"x-pico-capabilities: go-away, half-close, preamble")

    def test_only_words_that_both_sides_named_are_agreed(self) -> None:
        for value, expected in {
            b"": set(),
            b"go-away": {"go-away"},
            b" Go-Away ,,half-close": {"go-away", "half-close"},
            b"teleport, preamble": {"preamble"},
            b"go-away;x": set(),
            b"\xff": set(),
        }.items():
            self.assertEqual(agreed(value, MANY), expected)
        self.assertEqual(agreed(b"half-close, go-away"), {GO_AWAY})


class SaidTests(SynchronousTestCase):
    def test_error_message_is_read_from_json_only(self) -> None:
        for body, text in [
            (b'{"error": "node is draining", "detail": "connect to another node"}', "node is draining"),
            (b'{"error": "a\\u001b[2J\\nb"}', "a [2J b"),
            (b'{"error": 5}', ""),
            (b'{"detail": "x"}', ""),
            (b'["error"]', ""),
            (b"[" * 100_000, ""),
            (b"\xff", ""),
            (b"", ""),
        ]:
            self.assertEqual(error_message(body), text, body[:40])

    def test_long_texts_are_shortened(self) -> None:
        self.assertEqual(len(shown("x" * 5000)), 200)
