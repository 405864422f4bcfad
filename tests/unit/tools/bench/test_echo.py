"""Tests for the echo service of :mod:`pico.tools.bench.load`."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.testing import MemoryPipe, RecordingProtocol
from pico.tools.bench.load import Echo
from pico.wire.http1.headers import HeaderCache


class EchoTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.pipe = MemoryPipe()
        self.client = RecordingProtocol()
        self.pipe.connect(self.client, Echo(HeaderCache(size=16)))

    def test_each_request_gets_its_body_back(self) -> None:
        for request, expected in (
            (b"GET / HTTP/1.1\r\nHost: e\r\n\r\n", b"Content-Length: 0\r\n\r\n"),
            (b"PUT / HTTP/1.1\r\nHost: e\r\nContent-Length: 5\r\n\r\nhello", b"Content-Length: 5\r\n\r\nhello"),
            (
                b"PUT / HTTP/1.1\r\nHost: e\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n",
                b"Transfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n",
            ),
        ):
            self.client.pieces.clear()
            self.pipe.left.write(request)
            self.pipe.pump()
            self.assertTrue(self.client.received.startswith(b"HTTP/1.1 200 OK\r\n"), self.client.received)
            self.assertTrue(self.client.received.endswith(expected), self.client.received)

    def test_malformed_requests_reset_the_stream(self) -> None:
        self.pipe.left.write(b"nonsense\r\n\r\n")
        self.pipe.pump()
        self.assertEqual((self.client.received, self.pipe.left.connected), (b"", False))

    def test_it_reads_no_faster_than_its_client(self) -> None:
        size = 4_000_000
        self.pipe.left.pauseProducing()
        self.pipe.left.write(b"PUT / HTTP/1.1\r\nHost: e\r\nContent-Length: %d\r\n\r\n" % size + bytes(size))
        self.pipe.pump()
        self.assertLess(self.pipe.right.queued, 200_000)
        self.pipe.left.resumeProducing()
        self.pipe.pump()
        self.assertEqual(len(self.client.received.partition(b"\r\n\r\n")[2]), size)
