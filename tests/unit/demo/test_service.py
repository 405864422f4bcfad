"""Tests for :mod:`pico.demo.service`."""

from __future__ import annotations

from twisted.internet.endpoints import connectProtocol
from twisted.trial.unittest import SynchronousTestCase

from pico.demo.service import main
from pico.net.connecting import make_client_endpoint
from pico.testing.network import MemoryNetwork
from pico.testing.pipe import RecordingProtocol


class SampleServiceTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.host = self.network.host("machine")
        main(self.host, "4000")

    def request(self, line: str, *headers: str) -> RecordingProtocol:
        client = RecordingProtocol()
        connectProtocol(make_client_endpoint(self.host, "127.0.0.1", 4000), client)
        self.network.pump()
        client.transport.write("\r\n".join([f"{line} HTTP/1.1", "Host: x", *headers, "", ""]).encode())
        self.network.pump()
        return client

    def test_page_shows_the_request_and_escapes_it(self) -> None:
        page = self.request("GET /?a=b", "X-Forwarded-For: 10.1.2.3", "User-Agent: <script>$rows").received.decode()
        self.assertIn("\r\nContent-Type: text/html; charset=utf-8\r\n", page)
        for text in ("GET /?a=b", "10.1.2.3", "&lt;script&gt;$rows"):
            self.assertIn(f"<td>{text}</td>", page)

    def test_an_event_is_sent_every_second_until_the_client_disconnects(self) -> None:
        timers = len(self.network.clock.getDelayedCalls())
        client = self.request("GET /events")
        self.network.advance(2.5)
        self.assertIn(b"\r\nContent-Type: text/event-stream\r\n", client.received)
        self.assertEqual(client.received.count(b"\ndata: "), 3)
        client.transport.loseConnection()
        self.network.pump()
        self.assertEqual(len(self.network.clock.getDelayedCalls()), timers)

    def test_other_requests(self) -> None:
        for line, status in [("GET /x", 404), ("POST /", 405), ("HEAD /", 200), ("HEAD /events", 200)]:
            response = self.request(line).received
            self.assertIn(b"HTTP/1.1 %d " % status, response)
            if line.startswith("HEAD"):
                self.assertTrue(response.endswith(b"\r\n\r\n"))
