from __future__ import annotations

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.net.deadlines import Deadlines
from pico.net.http.responses import Response
from pico.net.pages import site
from pico.net.pages.site import Answer, Download, EventStream, PageRequest, Site
from pico.testing import MemoryPipe, RecordingProtocol


class SiteTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.requests: list[PageRequest] = []
        self.next: Answer = Response(200, b"hello")
        self.site = Site(self.answer, Deadlines(self.clock))

    def answer(self, request: PageRequest) -> Answer:
        self.requests.append(request)
        return self.next

    def connect(self, **settings: int) -> tuple[MemoryPipe, RecordingProtocol]:
        pipe, client = MemoryPipe(clock=self.clock, **settings), RecordingProtocol()
        server = self.site.buildProtocol(None)
        assert server is not None
        pipe.connect(client, server)
        return pipe, client

    def send(self, data: bytes) -> bytes:
        pipe, client = self.connect()
        pipe.left.write(data)
        pipe.pump()
        return client.take()

    def test_download_is_made_in_pieces_and_looks_complete_only_if_it_is(self) -> None:
        for divisors, complete in (([1, 1], True), ([1, 0], False)):
            self.next = Download(b"text/plain", (b"%d" % (7 // divisor) for divisor in divisors))
            pipe, client = self.connect()
            pipe.left.write(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
            for _ in range(3):
                pipe.pump()
                self.clock.advance(0)
            pipe.pump()
            self.assertEqual(client.take().endswith(b"1\r\n7\r\n1\r\n7\r\n0\r\n\r\n"), complete)
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)

    def test_request_has_its_path_arguments_headers_and_body(self) -> None:
        received = self.send(b"POST /a%20b?x=1&y= HTTP/1.1\r\nHost: h\r\nA: b\r\nContent-Length: 2\r\n\r\nhi")
        self.assertEqual(received, b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello")
        (request,) = self.requests
        self.assertEqual(
            (request.method, request.decoded_path, request.arguments), ("POST", "/a b", {"x": "1", "y": ""})
        )
        self.assertEqual((request.header("a"), request.header("b"), request.body), ("b", "", b"hi"))

    def test_response_may_come_later_or_never(self) -> None:
        cancelled: list[object] = []
        self.next = later = Deferred(cancelled.append)
        pipe, client = self.connect()
        pipe.left.write(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
        pipe.pump()
        self.assertEqual(client.take(), b"")
        later.callback(Response(200, b"later"))
        pipe.pump()
        self.assertEqual(client.take()[-5:], b"later")
        self.next = later = Deferred(cancelled.append)
        pipe.left.write(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
        pipe.pump()
        pipe.left.abortConnection()
        pipe.pump()
        self.assertEqual(cancelled, [later])

    def test_failures_say_nothing_about_their_reason(self) -> None:
        self.next = Deferred()
        self.next.errback(RuntimeError("secret"))
        received = self.send(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
        self.assertEqual(received.split()[1], b"500")
        self.assertNotIn(b"secret", received)
        self.assertEqual(len(self.flushLoggedErrors(RuntimeError)), 1)

    def test_body_has_a_limit_and_must_arrive_in_time(self) -> None:
        self.patch(site, "MAX_BODY", 2)
        self.assertEqual(self.send(b"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\n\r\nabc").split()[1], b"413")
        pipe, client = self.connect()
        pipe.left.write(b"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\na")
        pipe.pump()
        self.clock.pump([0.5] * 70)
        pipe.pump()
        self.assertEqual(client.take().split()[1], b"408")
        self.assertEqual(self.requests, [])

    def test_events_are_made_when_there_is_room_for_them(self) -> None:
        left = [b"data: %d\n\n" % number + b"x" * 1000 for number in range(100)]
        closed: list[EventStream] = []
        self.next = stream = EventStream(lambda: left.pop(0) if left else b"", closed.append)
        pipe, client = self.connect(capacity=1000, high_water=1000)
        pipe.left.write(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
        pipe.left.pauseProducing()
        pipe.pump()
        self.assertGreater(len(left), 90)
        pipe.left.resumeProducing()
        pipe.pump()
        self.assertEqual((len(left), client.take().count(b"data: ")), (0, 100))
        left.append(b"data: new\n\n")
        stream.wake()
        pipe.pump()
        self.assertIn(b"data: new", client.take())
        pipe.left.abortConnection()
        pipe.pump()
        self.assertEqual((closed, stream.open), ([stream], False))

    def test_oldest_connection_makes_room_for_a_new_one(self) -> None:
        self.site.max_connections = 2
        first, second, third = (self.connect()[0] for _ in range(3))
        for pipe in (first, second, third):
            pipe.pump()
        self.assertEqual([pipe.closed for pipe in (first, second, third)], [True, False, False])
        self.site.doStop()
        self.clock.advance(1)
        for pipe in (second, third):
            pipe.pump()
        self.assertTrue(second.closed and third.closed)

    def test_request_that_is_evicted_while_it_waits_gets_a_response(self) -> None:
        self.site.max_connections, cancelled = 1, []
        self.next = Deferred(cancelled.append)
        pipe, client = self.connect()
        pipe.left.write(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
        pipe.pump()
        self.connect()
        pipe.pump()
        self.assertRegex(client.take(), rb"(?s)^HTTP/1.1 503 .*Retry-After: 1.*too many connections")
        self.assertEqual(cancelled, [self.next])

    def test_files_have_their_type_and_the_policy(self) -> None:
        response = site.file_response("pico.net.pages", "preact.js")
        self.assertEqual(response.lines, (b"Content-Type: text/javascript; charset=utf-8", *site.PAGE_LINES))
        self.assertIn(b"export{", response.body)
