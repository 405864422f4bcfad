"""Tests for :mod:`pico.agent.mcp.bridge`: the limits of what clients can cause. System tests have the others."""

from __future__ import annotations

import os

from twisted.internet.address import UNIXAddress
from twisted.internet.error import ConnectionDone
from twisted.internet.interfaces import IProtocolFactory, IReadDescriptor
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.mcp import process as mcp_process
from pico.agent.mcp.bridge import MAX_LINE, MAX_LINES, MAX_PROCESSES, WINDOW, Bridge, ServerLog
from pico.agent.mcp.calls import encode
from pico.net.deadlines import Deadlines
from pico.net.http.server import ServerSettings
from pico.net.http1.server import HTTP1ServerProtocol
from pico.testing import MemoryPipe
from pico.wire.http1.headers import HeaderCache
from tests.log_events import keep_log_events
from tests.unit.agent.mcp.messages import message
from tests.unit.net.http.intermediary import Peer


class _Reactor:
    """Connects the bridge to its processes in memory, so that they get and say nothing."""

    def __init__(self) -> None:
        self.pipes: list[MemoryPipe] = []

    def adoptStreamConnection(self, fd: int, family: int, factory: IProtocolFactory) -> None:  # noqa: N802 - Twisted's
        protocol = factory.buildProtocol(UNIXAddress(None))
        assert protocol is not None
        self.pipes.append(MemoryPipe())
        self.pipes[-1].connect(protocol, Peer())

    def addReader(self, reader: object) -> None:  # noqa: N802 - Twisted's
        pass


class BridgeTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.deadlines = Deadlines(self.clock)
        self.reactor = _Reactor()
        self.bridge = Bridge(["sleep", "60"], reactor=self.reactor, deadlines=self.deadlines)
        self.addCleanup(self.end_processes)

    def end_processes(self) -> None:
        stopped = self.bridge.stop()
        while not stopped.called:
            self.clock.advance(1.0)

    def begin(self, missing: int = 0, lines: bytes = b"") -> tuple[Peer, MemoryPipe]:
        """Begin a session, and return the client.

        :param missing: bytes of the message that it does not send.
        :param lines: more headers.
        """
        body = encode(message(id=1, method="initialize"))
        return self.send(b"POST /mcp HTTP/1.1\r\nContent-Length: %d\r\n" % (len(body) + missing) + lines, body)

    def send(self, head: bytes, body: bytes = b"") -> tuple[Peer, MemoryPipe]:
        """Send a request, and return the client."""
        client, pipe = Peer(), MemoryPipe()
        server = HTTP1ServerProtocol(
            self.bridge, cache=HeaderCache(), settings=ServerSettings(), deadlines=self.deadlines
        )
        pipe.connect(client, server)
        client.transport.write(head + b"Host: a\r\n\r\n" + body)
        pipe.pump()
        return client, pipe

    def test_clients_that_begin_sessions_and_leave_cannot_fill_the_machine_with_processes(self) -> None:
        for _ in range(3 * MAX_PROCESSES):
            client, pipe = self.begin()
            client.transport.abortConnection()
            pipe.pump()
        self.assertEqual(len(self.reactor.pipes), 2 * MAX_PROCESSES)
        client, _ = self.begin()
        self.assertIn(b"sessions are about to end; try again later", client.received)

    def test_messages_that_arrive_in_part_cannot_fill_the_memory(self) -> None:
        self.patch(mcp_process, "MAX_PARTS", 200)
        clients = [self.begin(missing=1) for _ in range(5)]
        refused = [b"503 " in client.received for client, _ in clients]
        self.assertEqual((refused[0], refused[-1]), (False, True))
        for client, pipe in clients:
            client.transport.abortConnection()
            pipe.pump()
        client, pipe = self.begin(missing=1)
        client.transport.write(b" ")
        pipe.pump()
        self.assertEqual(len(self.reactor.pipes), 1)

    def test_unknown_revisions_are_refused_with_those_that_are_supported(self) -> None:
        for version in (b"1999-01-01", b"2099-01-01", b"x"):
            header = b"MCP-Protocol-Version: %b\r\n" % version
            client, _ = self.begin(lines=header)
            self.assertIn(b" 400 ", client.received)
            self.assertIn(b'"code":-32022', client.received)
            self.assertIn(b'"supported":["2026-07-28","2025-11-25",', client.received)
            client, _ = self.send(b"GET /mcp HTTP/1.1\r\nMcp-Session-Id: x\r\n" + header)
            self.assertIn(b" 400 ", client.received)
        self.assertEqual(self.reactor.pipes, [])

    def test_web_pages_can_read_responses(self) -> None:
        client, _ = self.send(
            b"OPTIONS /mcp HTTP/1.1\r\nOrigin: http://localhost:6274\r\nAccess-Control-Request-Method: POST\r\n"
            b"Access-Control-Request-Headers: mcp-method\r\n"
        )
        self.assertIn(b" 204 ", client.received)
        self.assertIn(b"Access-Control-Allow-Headers: mcp-method\r\n", client.received)
        self.assertEqual(client.received.count(b"Access-Control-Allow-Origin: *\r\n"), 1)
        client, _ = self.send(b"GET / HTTP/1.1\r\n")
        self.assertIn(b"Access-Control-Allow-Origin: *\r\n", client.received)


class _PipeReactor:
    """Lets the test decide when the pipe is read."""

    reader: IReadDescriptor

    def addReader(self, reader: IReadDescriptor) -> None:  # noqa: N802 - Twisted's name
        self.reader = reader

    def removeReader(self, reader: object) -> None:  # noqa: N802 - Twisted's name
        pass

    removeWriter = removeReader  # noqa: N815 - Twisted's name


class ServerLogTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.events = keep_log_events(self)
        self.clock = Clock()
        self.reactor = _PipeReactor()
        ours, theirs = os.pipe()
        self.pipe, self.server = os.fdopen(ours, "rb"), os.fdopen(theirs, "wb", buffering=0)
        self.addCleanup(self.server.close)
        ServerLog(
            "python3",
            self.pipe,
            self.reactor,
            Deadlines(self.clock),
        )

    def write(self, data: bytes) -> list[str]:
        """Return what is logged of a text."""
        before = len(self.events.events)
        self.server.write(data)
        self.reactor.reader.doRead()
        return [event["text"] for event in self.events.events[before:]]

    def test_lines_are_logged_when_they_are_complete(self) -> None:
        self.assertEqual(self.write(b"one\r\n\ntwo\nthr"), ["one", "two"])
        self.assertEqual(self.write(b"ee\nfour"), ["three"])
        self.reactor.reader.connectionLost(Failure(ConnectionDone()))
        self.assertEqual(self.events.messages("mcp")[-1], "info: python3: four")
        self.assertTrue(self.pipe.closed)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_long_lines_are_cut(self) -> None:
        for _ in range(20):
            self.assertEqual(self.write(b"x" * MAX_LINE), [])
        self.assertEqual(self.write(b"\nnext\n"), ["x" * MAX_LINE + "…", "next"])

    def test_many_lines_are_counted(self) -> None:
        self.assertEqual(len(self.write(b"line\n" * (MAX_LINES + 5))), MAX_LINES)
        self.clock.advance(WINDOW + 0.2)
        self.assertEqual(self.events.messages("mcp")[-1], "warn: python3: 5 more lines are not logged")
        self.assertEqual(self.write(b"again\n"), ["again"])
