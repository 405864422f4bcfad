"""Tests for the clients and services of the system tests, without Pico."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
from urllib.parse import quote

from twisted.trial.unittest import SynchronousTestCase

from tests.system.case import SharedTestbedTestCase
from tests.system.crowd import Crowd
from tests.system.http_client import Broken, Client, Malformed, NoResponse, fetch, request_bytes
from tests.system.pattern import PERIOD, PatternCheck, pattern
from tests.system.processes import eventually
from tests.system.recording_service import RecordingService
from tests.system.services import HTTPService
from tests.system.tunnel_peer import http_response
from tests.unit.testing.browser import visit


class ClientReadingTests(SharedTestbedTestCase):
    @classmethod
    def set_scene(cls, testbed: object) -> None:
        pass

    def test_responses_of_every_framing_are_read(self) -> None:
        for data, body in (
            (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nab", b"ab"),
            (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n1\r\nb\r\n0\r\n\r\n", b"ab"),
            (b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nab", b"ab"),
            (b"HTTP/1.1 103 Hints\r\nA: b\r\n\r\nHTTP/1.1 204 No\r\n\r\n", b""),
        ):
            self.assertEqual(http_response(data).body, body)

    def test_truncated_response_is_an_error(self) -> None:
        for data in (
            b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nab",
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n1\r\nb\r\n0\r\nx: y\r\n\r\n",
        ):
            for length in range(len(data)):
                self.assertRaises(Broken, http_response, data[:length])

    def test_invalid_response_is_an_error(self) -> None:
        for data in (
            b"HTTP/1.1 200 OK\nContent-Length: 0\n\n",
            b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nContent-Length: 0\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nx\r\n",
            b"HTTP/1.1 200 OK\r\n\r\nno length and not closed",
            b"HTTP/1.1 200 OK\r\n folded\r\n\r\n",
            b"SSH-2.0\r\n",
        ):
            self.assertRaises(Malformed, http_response, data)

    def test_pattern_finds_a_wrong_byte(self) -> None:
        whole = pattern(0, 3 * PERIOD)
        self.assertEqual(whole[5:PERIOD], pattern(5, PERIOD - 5))
        self.assertEqual(whole[PERIOD - 5 : PERIOD + 5], pattern(PERIOD - 5, 10))
        check = PatternCheck()
        check(whole[:100])
        check(whole[100:5000])
        self.assertRaises(AssertionError, check, b"\0" * 10)


class ServiceTests(SharedTestbedTestCase):
    service: HTTPService
    recording: RecordingService

    @classmethod
    def set_scene(cls, testbed) -> None:
        cls.service = testbed.run(HTTPService("one"))
        cls.recording = testbed.run(RecordingService())

    def test_echo_returns_the_body(self) -> None:
        with Client(self.service.port) as client:
            for chunked in (False, True):
                body = pattern(0, 100_000)
                client.send(request_bytes("POST", "/echo", body=body, chunked=chunked))
                response = client.response("POST")
                self.assertEqual(response.body, body)
                self.assertEqual(response.header("x-service"), "one")

    def test_pattern_is_sent_in_every_framing(self) -> None:
        for framing in ("length", "chunked", "close"):
            check = PatternCheck()
            with Client(self.service.port) as client:
                client.send(request_bytes("GET", f"/bytes?n=1000000&framing={framing}"))
                response = client.response(sink=check)
            self.assertEqual((response.framing, check.size), (framing, 1_000_000))

    def test_upload_is_hashed_while_it_arrives(self) -> None:
        body = pattern(0, 300_000)
        request = request_bytes("POST", "/sink?id=a", body=body)
        with Client(self.service.port) as client:
            client.send(request[:-1])
            upload = self.service.uploads["a"]
            eventually(lambda: upload.received == 299_999, "all but one byte")
            self.assertFalse(upload.complete)
            client.send(request[-1:])
            self.assertEqual(client.response("POST").json(), {"size": 300_000, "digest": upload.digest})
        self.assertEqual(upload.digest, hashlib.sha256(body).hexdigest())

    def test_response_can_break_in_every_way(self) -> None:
        for framing, how in (
            ("length", "close"),
            ("length", "reset"),
            ("chunked", "close"),
            ("close", "reset"),
        ):
            self.assertRaises(Broken, fetch, self.service.port, f"/die?framing={framing}&how={how}&n=200000")
        self.assertRaises(NoResponse, fetch, self.service.port, "/hang-up")

    def test_request_waits_for_its_gate(self) -> None:
        with Client(self.service.port) as client:
            client.send(request_bytes("GET", "/gate/one"))
            eventually(lambda: self.service.waiting["/gate/one"], "the request at the gate")
            self.service.open_gate("one")
            self.assertEqual(client.response().body, b"opened")

    def test_other_routes_respond(self) -> None:
        port = self.service.port
        self.assertEqual(fetch(port, "/trailers").trailers, [("x-digest", "abc"), ("x-got", "")])
        self.assertEqual(fetch(port, "/hints").interim[0][0], 103)
        self.assertEqual(fetch(port, "/status/204").status, 204)
        self.assertEqual(fetch(port, "/status/304").header("content-length"), "1234")
        self.assertEqual(fetch(port, "/bytes?n=10", "HEAD").header("content-length"), "10")
        self.assertEqual(fetch(port, "/refuse", "POST", body=b"x" * 10).status, 413)
        self.assertEqual(fetch(port, "/any?x=1").body, b"one: GET /any?x=1\n")
        self.assertRaises(Malformed, fetch, port, "/raw?bytes=hello%0D%0A")

    def test_events_arrive_when_they_are_pushed(self) -> None:
        with Client(self.service.port) as client:
            client.send(request_bytes("GET", "/sse/s?framing=close"))
            eventually(lambda: self.service.waiting["/sse/s"], "the reader")
            client.receive()
            for event in ("1", "2"):
                self.service.push("s", event)
                self.assertEqual(client.receive(), f"data: {event}\n\n".encode())
            self.service.push("s", "")
            self.assertEqual(client.receive(), b"")

    def test_recorder_keeps_every_byte(self) -> None:
        data = (
            b"GET /a HTTP/1.1\r\n\r\nPOST /b HTTP/1.1\r\nContent-Length: 3\r\n\r\nabc"
            b"POST /c HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\nGET /d HTTP/1.1\n\n"
        )
        with Client(self.recording.port) as client:
            for byte in data:
                client.send(bytes([byte]))
            bodies = [client.response().body for _ in range(4)]
        self.assertEqual(
            bodies,
            [b"recorded: %b HTTP/1.1" % each for each in (b"GET /a", b"POST /b", b"POST /c", b"GET /d")],
        )
        self.assertEqual(bytes(self.recording.connections[-1].data), data)

    def test_browser_finds_what_is_wrong_with_a_page(self) -> None:
        page = (
            "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Security-Policy: style-src 'self'\r\n"
            "Connection: close\r\n\r\n"
            "<html lang=en><title>a</title><h1 style='top: 0'>b</h1><main><img src=data:,></main>"
            "<script>setTimeout(() => { throw Error('c') }); new WebSocket('ws://d.example/')</script>"
        )
        visitor = visit(self, f"http://a.example:{self.service.port}/raw?bytes={quote(page)}")
        self.assertEqual([each.split(":")[0] for each in visitor.inaccessible()], ["image-alt", "region"])
        for problem in ("Applying inline style violates", "uncaught: c", "request to another server: ws://d.example/"):
            # The browser's reports arrive only during calls to it.
            eventually(lambda text=problem: visitor.page.title() and text in "\n".join(visitor.problems), problem)
            visitor.expect(problem)
            self.assertNotIn(problem, "\n".join(visitor.problems))
        visitor.expect("WebSocket connection")


class CrowdTests(SynchronousTestCase):
    async def failures(self, response):
        """Send GETs to a server that fills in the length and the body of ``response``."""

        async def serve(reader, writer):
            with contextlib.closing(writer), contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
                while True:
                    head = await reader.readuntil(b"\r\n\r\n")
                    body = head.decode().partition(" HTTP/")[0] + "\n"
                    writer.write(response.format(length=len(body), body=body).encode())

        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
            crowd = Crowd.of_requests(server.sockets[0].getsockname()[1], 1, methods=["GET"], max_failures=1)
            await crowd.run(lambda: crowd.until(3), at_least=0)
        return crowd.wrong

    def test_doubled_ambiguous_and_malformed_responses_are_failures(self):
        right = "HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n{body}"
        self.assertEqual(asyncio.run(self.failures(right)), [])
        lines = ("Transfer-Encoding: chunked", "Content-Length: 1", "no colon")
        for wrong in (right + right, *(right.replace("\r\n\r\n", f"\r\n{line}\r\n\r\n") for line in lines)):
            self.assertEqual(len(asyncio.run(self.failures(wrong))), 1, wrong)
