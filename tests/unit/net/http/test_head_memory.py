"""The total memory for request heads is limited, over HTTP/1.1 and HTTP/2."""

from __future__ import annotations

from functools import partial

from twisted.trial.unittest import SynchronousTestCase

from pico.net.http.head_memory import HeadMemory
from pico.net.http.server import ServerSettings
from pico.wire.http1.events import HTTP1Limits
from pico.wire.http2.events import ErrorCode, HTTP2Settings
from pico.wire.http2.frames import CONTINUATION, HEADERS
from tests.unit.net.http.intermediary import OK, Peer
from tests.unit.net.http2.clients import HTTP2Intermediary, frame

LARGEST, LIMIT = 50_000, 200_000


class EvictionTests(SynchronousTestCase):
    def test_client_that_holds_the_most_loses_its_largest_connections(self) -> None:
        memory, evicted = HeadMemory(100), []
        held = [("192.0.2.1", 24), *((f"2001:db8::{size}", size) for size in (21, 22, 20, 10)), ("192.0.2.2", 5)]
        for host, size in held:
            memory.hold(host, host, size, 25, partial(evicted.append, host))
        self.assertEqual((evicted, memory.total), (["2001:db8::22"], 80))

    def test_one_head_of_the_largest_size_always_fits(self) -> None:
        memory = HeadMemory(100)
        memory.hold("a", "192.0.2.1", 1000, 1000, self.fail)
        self.assertEqual(memory.total, 1000)


class PortTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.memory = HeadMemory(LIMIT)
        settings = ServerSettings(limits=HTTP1Limits(header_bytes=LARGEST), head_memory=self.memory)
        self.intermediary = HTTP2Intermediary(settings=settings, http2=HTTP2Settings(max_header_bytes=LARGEST))

    def begin(self, size: int, end: bytes = b"") -> Peer:
        client = self.intermediary.client()
        self.intermediary.say(client, b"GET / HTTP/1.1\r\nHost: h\r\nCookie: " + b"a" * size + end)
        return client

    def test_large_unfinished_heads_are_refused_while_a_small_head_goes_on(self) -> None:
        small = self.begin(1000)
        large = [self.begin(45_000) for _ in range(10)]
        self.assertLessEqual(self.memory.total, LIMIT)
        self.assertEqual(sum(client.take().startswith(b"HTTP/1.1 503") for client in large), 6)
        self.intermediary.say(small, b"\r\n\r\n")
        self.intermediary.say(self.intermediary.services[0].peers[-1], OK)
        self.assertEqual(small.take(), OK)
        self.intermediary.advance(20)
        self.assertEqual(self.memory.total, 0)

    def test_large_complete_head_counts_until_its_response_has_ended(self) -> None:
        clients = [self.begin(45_000, b"\r\n\r\n") for _ in range(10)]
        self.assertEqual(sum(client.over for client in clients), 6)
        for service in self.intermediary.services[0].peers:
            if not service.over:
                self.intermediary.say(service, OK)
        self.assertEqual(([client.take() for client in clients].count(OK), self.memory.total), (4, 0))

    def test_unfinished_header_sections_of_http2_count_too(self) -> None:
        clients = [self.intermediary.http2_client() for _ in range(10)]
        for client in clients:
            for kind in (HEADERS, CONTINUATION, CONTINUATION):
                client.transport.write(frame(kind, 0, 1, b"a" * 15_000))
                self.intermediary.pump()
        self.assertLessEqual(self.memory.total, LIMIT)
        codes = [code for client in clients for code, _ in client.goodbyes]
        self.assertEqual(codes, [ErrorCode.ENHANCE_YOUR_CALM] * 6)
        for client in clients:
            client.transport.abortConnection()
        self.intermediary.pump()
        self.assertEqual(self.memory.total, 0)
