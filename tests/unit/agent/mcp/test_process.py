"""Tests for :mod:`pico.agent.mcp.process`: servers and clients that do not respond. System tests have the others."""

from __future__ import annotations

import subprocess

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.mcp.calls import MAX_MESSAGE, encode, parse
from pico.agent.mcp.process import IDLE_TIMEOUT, PING_INTERVAL, START_TIMEOUT, PartialBodies, ServerProcess, Stream
from pico.net.deadlines import Deadlines
from pico.net.http.responses import Response, error_response
from pico.net.http.server import Application, HTTPServerProtocol, RequestHandler, ServerSettings
from pico.net.http1.server import HTTP1ServerProtocol
from pico.testing import MemoryPipe
from pico.wire.http1.events import RequestHead
from pico.wire.http1.headers import HeaderCache
from tests.log_events import keep_log_events
from tests.unit.agent.mcp.messages import message, notification, response
from tests.unit.net.http.intermediary import Peer

#: More than a message may have, in pieces.
PIECES, PIECE = 18, "x" * (MAX_MESSAGE // 16)


class _Application(Application):
    def __init__(self, process: ServerProcess) -> None:
        self._process = process

    def request_received(self, server: HTTPServerProtocol, head: RequestHead) -> RequestHandler:
        return Stream(server, head, lambda stream, body: self._process.call(stream, parse(body)), PartialBodies())

    def connection_made(self, server: HTTPServerProtocol) -> None:
        pass

    def connection_lost(self, server: HTTPServerProtocol) -> None:
        pass

    def request_malformed(self, server: HTTPServerProtocol, status: int, reason: str) -> Response:
        return error_response(status, reason)


class ProcessTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.events = keep_log_events(self)
        self.clock = Clock()
        self.deadlines = Deadlines(self.clock)
        self.left = 0
        self.child = subprocess.Popen(["sleep", "60"], start_new_session=True)
        self.addCleanup(self.child.wait)
        self.addCleanup(self.child.kill)
        self.use_session("s")

    def use_session(self, session: str) -> None:
        """Connect the process of a session."""

        def leaving(process: ServerProcess, ended: Deferred[str]) -> None:
            self.left += 1

        self.process = ServerProcess(self.child, session, deadlines=self.deadlines, on_leaving=leaving)
        #: The program's end of its input and output.
        self.program = Peer()
        self.to_program = MemoryPipe()
        self.to_program.connect(self.process, self.program)

    def call(self, method: str) -> tuple[Peer, MemoryPipe]:
        """Begin a call, and return the client."""
        client, pipe = Peer(), MemoryPipe()
        server = HTTP1ServerProtocol(
            _Application(self.process), cache=HeaderCache(), settings=ServerSettings(), deadlines=self.deadlines
        )
        pipe.connect(client, server)
        body = encode(message(id=1, method=method))
        client.transport.write(b"POST /mcp HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))
        pipe.pump()
        self.to_program.pump()
        return client, pipe

    def test_silent_call_shows_that_it_is_in_progress(self) -> None:
        client, pipe = self.call("tools/call")
        for _ in range(100):
            self.clock.advance(PING_INTERVAL + 0.2)
            pipe.pump()
        self.assertEqual(client.received.count(b": ping"), 100)
        self.assertEqual(self.left, 0)

    def test_server_that_does_not_answer_its_first_request_is_ended(self) -> None:
        client, pipe = self.call("initialize")
        for _ in range(int(START_TIMEOUT / PING_INTERVAL)):
            self.clock.advance(PING_INTERVAL + 0.2)
            pipe.pump()
        self.assertIn(b"the MCP server has not answered initialize within 60 seconds", client.received)
        self.assertEqual(self.left, 1)

    def test_unused_process_ends(self) -> None:
        client, pipe = self.call("tools/list")
        self.program.transport.write(encode(response(1)))
        self.to_program.pump()
        pipe.pump()
        self.assertIn(b"200 OK", client.received)
        self.clock.advance(IDLE_TIMEOUT - 1)
        self.assertEqual(self.left, 0)
        self.clock.advance(2)
        self.assertEqual(self.left, 1)

    def test_server_that_does_not_read_its_input_is_ended(self) -> None:
        client, pipe = self.call("tools/call")
        self.program.transport.pauseProducing()
        for _ in range(PIECES):
            self.process.notify(notification("n", text=PIECE))
        pipe.pump()
        self.assertIn(b"503 ", client.received)
        self.assertIn(b"the MCP server does not read its input", client.received)
        self.assertEqual(self.left, 1)

    def test_client_that_does_not_read_is_disconnected(self) -> None:
        client, pipe = self.call("tools/call")
        client.transport.pauseProducing()
        text = encode(notification("n", text=PIECE))
        for _ in range(PIECES):
            self.program.transport.write(text)
            self.to_program.pump()
            pipe.pump()
        self.assertFalse(self.process.busy)

    def test_only_clients_without_a_session_cancel_a_call_by_closing_its_stream(self) -> None:
        for session, cancelled in (("s", 0), ("", 1)):
            self.use_session(session)
            client, pipe = self.call("tools/call")
            client.transport.abortConnection()
            pipe.pump()
            self.to_program.pump()
            self.assertEqual(self.program.received.count(b"notifications/cancelled"), cancelled)
            self.assertFalse(self.process.busy)
