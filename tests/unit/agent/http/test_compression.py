"""Tests for :mod:`pico.agent.http.compression` and :mod:`pico.agent.http.codings`, through a whole agent."""

from __future__ import annotations

import gzip
import random
import zlib
from pathlib import Path
from typing import Any

import h11
from twisted.trial.unittest import SynchronousTestCase

from pico.access.sealed import SESSION, Scope, SealedAccess, Sealer
from pico.access.store import AccessStore
from pico.agent.http.compression import MAX_RESPONSES, Compression
from pico.base.names import AGENT_COOKIE
from pico.config.access import AccessRule
from pico.config.listener import HeaderChanges, Headers, ListenerConfig, RouteConfig
from pico.errors import ConfigError
from pico.net.deadlines import Deadlines
from tests.unit.agent.agent_network import AgentNetwork, request
from tests.unit.agent.inspector.inspector_case import InspectorCase
from tests.unit.dialing.memory_node import NEW_NODE

BODY = b"console.log('hello');\n" * 200
GZIP = b"Accept-Encoding: gzip, br"
SCRIPT = b"Content-Type: text/javascript; charset=utf-8"
STREAMED = b"HTTP/1.1 200 OK\r\nContent-Type: text/css\r\nTransfer-Encoding: chunked\r\n\r\n"

#: The path, the media type, and whether the response is compressed by default and with ``all``.
TYPES = [
    (b"/a", b"application/javascript", True, True),
    (b"/a", b"Text/CSS ; charset=utf-8", True, True),
    (b"/a", b"image/svg+xml", True, True),
    (b"/a", b"application/wasm", True, True),
    (b"/a.js.map?v=1", b"application/json", True, True),
    (b"/a.js.map", b"application/octet-stream", True, True),
    (b"/account/a.map", b"text/html", False, True),
    (b"/a?b=.map", b"application/json", False, True),
    (b"/a.js", b"text/html", False, True),
    (b"/a", b"application/ld+json", False, True),
    (b"/a.map", b"text/event-stream; charset=utf-8", False, False),
    (b"/a", b"application/grpc+json", False, False),
    (b"/a", b"image/png", False, False),
]


def response(*lines: bytes, status: bytes = b"200 OK", body: bytes = BODY) -> bytes:
    return b"\r\n".join([b"HTTP/1.1 " + status, *lines, b"Content-Length: %d" % len(body), b"", body])


def chunk(data: bytes) -> bytes:
    return b"%x\r\n%b\r\n" % (len(data), data)


class Received:
    """A response as h11 reads it."""

    def __init__(self, data: bytes, method: bytes = b"GET") -> None:
        parser = h11.Connection(h11.CLIENT)
        parser.send(h11.Request(method=method, target="/", headers=[("Host", "h")]))
        parser.receive_data(data)
        events = []
        while (event := parser.next_event()) not in (h11.NEED_DATA, h11.PAUSED):
            events.append(event)
        self.headers = dict(events[0].headers)
        self.body = b"".join(event.data for event in events if isinstance(event, h11.Data))
        self.complete = isinstance(events[-1], h11.EndOfMessage) and not parser.trailing_data[0]
        self.compressed = self.headers.get(b"content-encoding") == b"gzip"


class CompressionCase(SynchronousTestCase):
    def make(self, state: str = "", **settings: Any) -> None:
        self.net = AgentNetwork(ListenerConfig(endpoint_id="e", addr="service:4000", **settings), state_dir=state)
        self.service = self.net.service()
        self.net.start(NEW_NODE)

    def setUp(self) -> None:
        self.make()

    def fetch(self, answer: bytes, *lines: bytes, line: bytes = b"GET /a.js") -> Received:
        client = self.net.request(request(line, *lines))
        self.sent = self.service.last.take()
        self.net.send(self.service.last, answer)
        self.net.close(client)
        received = Received(client.received, line.split()[0])
        self.assertTrue(received.complete)
        return received


class SelectionTests(CompressionCase):
    def test_script_is_compressed_and_its_headers_say_so(self) -> None:
        found = self.fetch(response(SCRIPT, b'ETag: "v1"', b"Accept-Ranges: bytes", b"Vary: Origin"), GZIP)
        self.assertEqual(gzip.decompress(found.body), BODY)
        expected = {
            b"content-type": b"text/javascript; charset=utf-8",
            b"vary": b"Origin, Accept-Encoding",
            b"etag": b'"v1-pico-gzip"',
            b"content-encoding": b"gzip",
            b"transfer-encoding": b"chunked",
        }
        self.assertEqual(found.headers, expected)
        self.assertEqual(self.net.served[0].bytes_out, len(found.body))
        self.net.stop_all()

    def test_setting_selects_the_media_types(self) -> None:
        for mode in ("auto", "all", "off"):
            self.make(compress=mode)
            for path, media_type, auto, everything in TYPES:
                found = self.fetch(response(b"Content-Type: " + media_type), GZIP, line=b"GET " + path)
                expected = {"auto": auto, "all": everything, "off": False}[mode]
                self.assertEqual(found.compressed, expected, (mode, path, media_type))

    def test_client_must_accept_gzip_and_the_response_varies_either_way(self) -> None:
        for lines, expected in (
            ((), False),
            ((b"Accept-Encoding:",), False),
            ((b"Accept-Encoding: br",), False),
            ((b"Accept-Encoding: *, gzip;q=0",), False),
            ((b"Accept-Encoding: gzip;q=nan",), False),
            ((b"Accept-Encoding: gzip;q=0.5, identity",), False),
            ((GZIP, b"Cache-Control: max-age=0, No-Transform"), False),
            ((b"Accept-Encoding: br", b"Accept-Encoding: GZIP ; q=0.1"), True),
            ((b"Accept-Encoding: *",), True),
        ):
            found = self.fetch(response(SCRIPT), *lines)
            self.assertEqual((found.compressed, found.headers[b"vary"]), (expected, b"Accept-Encoding"), lines)

    def test_responses_that_must_not_change_stay_as_they_are(self) -> None:
        self.make(compress="all")
        for line in (
            b"Set-Cookie: a=b",
            b'Cache-Control: max-age=1, Private="X-A"',
            b"Cache-Control: no-store",
            b"Cache-Control: public\r\nCache-Control: no-transform",
            b"Content-Digest: sha-256=:a:",
            b"Repr-Digest: sha-256=:a:",
            b"Digest: sha-256=a",
            b"Content-MD5: a",
            b"Content-Encoding: br",
            b"ETag: unquoted",
        ):
            self.assertEqual(self.fetch(response(SCRIPT, line), GZIP).body, BODY, line)
        self.assertEqual(self.fetch(response(SCRIPT, body=b"small"), GZIP).body, b"small")
        self.assertEqual(self.fetch(response(SCRIPT, status=b"404 Not Found"), GZIP).body, BODY)

    def test_header_that_the_agent_sets_can_prevent_compression(self) -> None:
        self.make(headers=Headers(response=HeaderChanges(set=("Cache-Control: no-transform",))))
        self.assertEqual(self.fetch(response(SCRIPT), GZIP).body, BODY)

    def test_password_does_not_prevent_compression_unless_the_service_says_private(self) -> None:
        state = self.mktemp()
        self.make(state, access=(AccessRule(password="otter", origin="a.yaml:1"),))
        sealer = Sealer(AccessStore(Path(state) / "access").secret)
        sealed = sealer.seal(SESSION, SealedAccess(0, 2**40), Scope("", "e", "e.test"), "otter", b"n" * 12)
        lines = GZIP, f"Cookie: {AGENT_COOKIE}={sealed}".encode(), b"X-Forwarded-Proto: https"
        found = self.fetch(response(SCRIPT), *lines)
        self.assertEqual((found.compressed, found.headers[b"cache-control"]), (True, b"private"))
        self.assertEqual(self.fetch(response(SCRIPT, b"Cache-Control: private"), *lines).body, BODY)

    def test_routes_are_compressed(self) -> None:
        self.make(routes=(RouteConfig(path="/r/*", addr="service:4000"),))
        self.assertEqual(gzip.decompress(self.fetch(response(SCRIPT), GZIP, line=b"GET /r/a.js").body), BODY)

    def test_by_default_nothing_is_compressed_for_a_node_on_this_machine(self) -> None:
        nodes = ("127.0.0.1:8001", "[::1]:8001", "192.0.2.1:8001", "[2001:db8::1]:8001")
        for everything, expected in ((False, [False, False, True, True]), (True, [True] * 4)):
            compression = Compression(Deadlines(self.net.clock), everything=everything, protected=False)
            self.assertEqual([compression.applies_to(node) for node in nodes], expected)

    def test_only_http_can_be_compressed(self) -> None:
        error = self.assertRaises(ConfigError, self.make, protocol="tcp", compress="all")
        self.assertIn("compress needs HTTP", str(error))


class ConditionTests(CompressionCase):
    def test_head_has_the_headers_of_get(self) -> None:
        whole = response(SCRIPT, b'ETag: W/"v1"')
        found = self.fetch(whole.removesuffix(BODY), GZIP, line=b"HEAD /a.js")
        self.assertEqual((found.compressed, found.headers[b"etag"]), (True, b'W/"v1-pico-gzip"'))
        self.assertNotIn(b"content-length", found.headers)

    def test_not_modified_names_the_copy_that_the_client_has(self) -> None:
        answer = b'HTTP/1.1 304 Not Modified\r\nETag: "v1"\r\nContent-Length: 4400\r\n\r\n'
        found = self.fetch(answer, GZIP, b'If-None-Match: "v0", W/"v1-pico-gzip"')
        self.assertIn(b'If-None-Match: "v0", W/"v1"\r\n', self.sent)
        self.assertEqual(found.headers, {b"etag": b'"v1-pico-gzip"', b"vary": b"Accept-Encoding"})
        self.assertEqual(self.fetch(answer, GZIP, b'If-None-Match: "v1"').headers[b"etag"], b'"v1"')

    def test_service_gets_its_own_tags_unless_that_would_mix_the_representations(self) -> None:
        for method, lines, restored in (
            (b"PUT", (b'If-Match: "v1-pico-gzip"',), True),
            (b"DELETE", (b'If: (["v1-pico-gzip"])',), True),
            (b"GET", (GZIP, b'If-Match: "v1-pico-gzip"'), True),
            (b"GET", (b'If-None-Match: "v1-pico-gzip"',), False),
            (b"GET", (GZIP, b"Range: bytes=9-", b'If-Range: "v1-pico-gzip"'), False),
            (b"GET", (GZIP, b"Range: bytes=9-", b'If-Match: "v1-pico-gzip"'), False),
        ):
            self.fetch(response(), *lines, line=method + b" /a.js")
            self.assertEqual(b'"v1"' in self.sent, restored, lines)

    def test_range_of_a_compressed_copy_is_not_requested_because_services_may_ignore_if_range(self):
        for tag, kept in ((b'"v1-pico-gzip"', False), (b'"v1"', True)):
            self.fetch(response(), GZIP, b"Range: bytes=9-", b"If-Range: " + tag)
            self.assertEqual((b"\nRange:" in self.sent, b"If-Range:" in self.sent), (kept, kept))

    def test_range_is_not_compressed(self) -> None:
        answer = response(SCRIPT, b'ETag: "v1"', b"Content-Range: bytes 0-4399/9000", status=b"206 Partial Content")
        found = self.fetch(answer, GZIP, b"Range: bytes=0-4399")
        self.assertEqual((found.body, found.headers[b"etag"]), (BODY, b'"v1"'))


class FlowTests(CompressionCase):
    def test_each_piece_of_a_stream_is_forwarded_at_once(self) -> None:
        client = self.net.request(request(b"GET /", GZIP))
        self.net.send(self.service.last, STREAMED)
        for count in range(1, 4):
            self.net.send(self.service.last, chunk(b"a{}"))
            self.assertEqual(zlib.decompressobj(31).decompress(Received(client.received).body), b"a{}" * count)

    def test_empty_body_is_valid_gzip(self) -> None:
        self.assertEqual(zlib.decompress(self.fetch(STREAMED + b"0\r\n\r\n", GZIP).body, 31), b"")

    def test_broken_response_does_not_look_complete(self) -> None:
        client = self.net.request(request(b"GET /", GZIP))
        self.net.send(self.service.last, response(SCRIPT)[:-1])
        self.service.last.transport.loseConnection()
        self.net.pump()
        self.assertFalse(Received(client.received).complete)
        self.net.stop_all()

    def test_slow_client_pauses_the_service_and_gets_everything(self) -> None:
        body = random.Random(1).randbytes(3_000_000)
        client = self.net.request(request(b"GET /", GZIP))
        client.transport.pauseProducing()
        self.net.send(self.service.last, response(SCRIPT, body=b"").replace(b": 0\r", b": 3000000\r"))
        for at in range(0, len(body), 100_000):
            self.net.send(self.service.last, body[at : at + 100_000])
        self.assertEqual(self.net.served, [])
        client.transport.resumeProducing()
        self.net.pump()
        self.assertEqual(gzip.decompress(Received(client.received).body), body)

    def test_responses_beyond_the_limit_are_not_compressed_until_one_has_ended(self) -> None:
        clients = []
        for _ in range(MAX_RESPONSES):
            clients.append(self.net.request(request(b"GET /", GZIP)))
            self.net.send(self.service.last, STREAMED)
        self.assertEqual(self.fetch(response(SCRIPT), GZIP).body, BODY)
        clients[0].transport.abortConnection()
        self.net.pump()
        self.assertTrue(self.fetch(response(SCRIPT), GZIP).compressed)


class InspectorTests(InspectorCase):
    def test_inspector_shows_the_original_body(self) -> None:
        self.start(answer=response(SCRIPT))
        self.assertTrue(Received(self.net.fetch(request(b"GET /a.js", GZIP))).compressed)
        shown = self.ask("requests/1")["response"]
        self.assertEqual((shown["size"], shown["kept"]), (len(BODY), len(BODY)))
        self.assertNotIn("content-encoding", [header[0] for header in shown["headers"]])
