"""Manages one MCP server process, and the HTTP responses that carry its messages to clients."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IPushProducer
from twisted.internet.protocol import Protocol
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from pico.agent.mcp.calls import MAX_MESSAGE, Calls, Message, NoMessage, encode, raw
from pico.net.deadlines import Deadline, Deadlines
from pico.net.http.responses import SHARED_LINES, Response
from pico.net.http.server import HTTPServerProtocol
from pico.net.http.transport import IStreamTransport
from pico.wire.http1.events import RequestHead
from pico.wire.http1.headers import Header

#: Seconds after which an unused process ends.
IDLE_TIMEOUT: Final = 3600.0

#: The seconds that a server gets to answer a client's first request, which may include installing the server.
START_TIMEOUT: Final = 60.0

#: Seconds without a message after which a keep-alive comment is sent, because nodes and proxies close idle streams.
PING_INTERVAL: Final = 10.0

#: The maximum total size of all partially received request bodies, in bytes.
MAX_PARTS: Final = 8 * MAX_MESSAGE

#: The maximum number of server messages that are queued until the session's client opens a stream for them.
MAX_WAITING: Final = 100

#: The seconds that a process gets to exit after its input is closed, and again after each signal.
END_TIMEOUT: Final = 2.0

#: The HTTP status for JSON-RPC error codes that revision 2026-07-28 maps to a status, for clients without a session.
_STATUS: Final = {-32601: 404, -32020: 400, -32021: 400, -32022: 400}

_FIRST_REQUESTS: Final = ("initialize", "server/discover")

_JSON: Final = b"Content-Type: application/json"
_EVENTS: Final = (
    b"Content-Type: text/event-stream",
    b"Cache-Control: no-cache, no-transform",
    b"X-Accel-Buffering: no",
)

_log = Logger(namespace="mcp")


class PartialBodies:
    """Counts the bytes of partially received request bodies across all clients."""

    size = 0


class Stream:
    """One HTTP request from an MCP client and its response, which is either one message or an event stream.

    :ivar id: the JSON-RPC ID of the call; ``None`` if the request is not a call. The same applies to ``method``.
    :ivar lines: the header lines of the response.
    :ivar process: the server process that handles the request.
    """

    def __init__(
        self,
        server: HTTPServerProtocol,
        head: RequestHead,
        on_request: Callable[[Stream, bytes], None],
        parts: PartialBodies,
    ) -> None:
        """:param on_request: called with this stream and the request body once the body is complete.
        :param parts: the counter of partially received bytes, which all requests share.
        """
        self._server = server
        self._on_request = on_request
        self._body: list[bytes] = []
        self._parts = parts
        self._size = 0
        self._full = False
        #: The bytes that have been written since the client stopped reading.
        self._unread = 0
        #: Seconds without a message.
        self._silent = 0.0
        self._begun = False
        self._ended = False
        self.head = head
        self.id: str | int | None = None
        self.lines: Sequence[bytes] = SHARED_LINES
        self.method: str | None = None
        self.process: ServerProcess | None = None

    def respond(self, status: int, message: Message | None = None, lines: Sequence[bytes] = ()) -> None:
        """Send a complete response."""
        if not self._ended:
            self._ended = True
            body = encode(message) if message is not None else b""
            self._server.respond(Response(status, body, [*([_JSON] if body else []), *self.lines, *lines]))

    def fail(self, status: int, text: str, code: int = -32000, **data: object) -> None:
        """Send a JSON-RPC error, which ends the response."""
        error = {"code": code, "message": text, **({"data": data} if data else {})}
        self.send(Message("2.0", id=self.id, error=raw(error)), final=True, status=status)

    def send(self, message: Message, *, final: bool, status: int = 200) -> None:
        """Send a message to the client.

        :param final: whether this is the last message. A final message that is also the first is sent as plain JSON.
        """
        if final and not self._begun:
            self.respond(status, message)
        elif not self._ended:
            self._silent = 0.0
            self.begin()
            self._write(b"event: message\ndata: " + encode(message) + b"\n")
            if final:
                self.end()

    def wait(self) -> None:
        """Start the timer for the next keep-alive comment, which shows the client that the call is still in
        progress.
        """
        self._server.set_deadline(PING_INTERVAL)

    def begin(self) -> None:
        """Start the response as an event stream, unless the response has already started."""
        if not self._begun and not self._ended:
            self._begun = True
            self._server.send_head(200, b"", [*_EVENTS, *self.lines], length=None)
            self._server.flush()
            self.wait()

    def end(self) -> None:
        """End the event stream after the messages that have been sent so far."""
        if not self._ended:
            self.begin()
            self._ended = True
            self._server.send_end()
            self._server.flush()

    def _write(self, data: bytes) -> None:
        if self._full:
            self._unread += len(data)
            if self._unread > MAX_MESSAGE:
                self._server.abort()
                return
        self._server.send_data(data)
        self._server.flush()
        self.wait()

    # RequestHandler

    def body_received(self, data: bytes) -> None:
        self._size += len(data)
        if self._size <= MAX_MESSAGE and not self._ended:
            self._body.append(data)
            self._parts.size += len(data)
            if self._parts.size > MAX_PARTS:
                self.fail(503, "too many large messages arrive at the same time; try again later")
                self._take_body()

    def _take_body(self) -> bytes:
        body = b"".join(self._body)
        self._body.clear()
        self._parts.size -= len(body)
        return body

    def body_ended(self, trailers: Sequence[Header]) -> None:
        body = self._take_body()
        if self._ended:
            return
        if self._size > MAX_MESSAGE:
            self.fail(413, f"the message has {self._size} bytes; must have at most {MAX_MESSAGE}", -32600)
            return
        self._on_request(self, body)

    def flush_request(self) -> None:
        pass

    def client_failed(self, status: int, reason: str) -> None:
        self._take_body()
        self.fail(status, reason, -32600)

    def client_lost(self) -> None:
        self._ended = True
        self._take_body()
        if self.process is not None:
            self.process.client_lost(self)

    def pause_response(self) -> None:
        self._full = True

    def resume_response(self) -> None:
        self._full = False
        self._unread = 0

    def timed_out(self) -> None:
        self._silent += PING_INTERVAL
        if self.method in _FIRST_REQUESTS and self.process is not None and self._silent >= START_TIMEOUT:
            self.process.fail(f"the MCP server has not answered {self.method} within {START_TIMEOUT:g} seconds", 504)
            return
        self.begin()
        if self._full:
            self.wait()
        else:
            self._write(b": ping\n\n")


@implementer(IPushProducer)
class ServerProcess(Protocol):
    """An MCP server process and its calls in progress. One socket serves as its standard input and output.

    :ivar session: the session ID; empty for the process that clients without a session share.
    """

    transport: IStreamTransport

    def __init__(
        self,
        process: subprocess.Popen[bytes],
        session: str,
        *,
        deadlines: Deadlines,
        on_leaving: Callable[[ServerProcess, Deferred[str]], None],
    ) -> None:
        """:param on_leaving: called once when the process starts to shut down, with a Deferred that fires when it has
        exited.
        """
        self._process = process
        self._clock = deadlines.clock
        self._on_leaving = on_leaving
        self._calls: Calls[Stream] = Calls(shared=not session)
        self._idle: Deadline = deadlines.watch(self.end)
        self._ended: Deferred[str] | None = None
        self._warned = False
        #: Whether the process has stopped reading its input, and the bytes that have been written to it since then.
        self._full = False
        self._unread = 0
        #: The stream that receives the server's messages that belong to no call.
        self._listener: Stream | None = None
        self._waiting: list[Message] = []
        self.session = session

    @property
    def busy(self) -> bool:
        """Whether any client is waiting for a response from the process or listening for its notifications."""
        return bool(self._calls.streams) or self._listener is not None

    def call(self, stream: Stream, request: Message) -> None:
        """Send a client's request to the server, and route the server's response to ``stream``."""
        try:
            line = self._calls.begin(stream, request)
        except ValueError as error:
            stream.fail(400, str(error), -32600)
            return
        stream.method = str(request.method)
        stream.process = self
        self._idle.clear()
        stream.wait()
        self._write(line)

    def notify(self, message: Message) -> None:
        """Forward a client's notification, or its response to a request from the server, to the server."""
        if message.method == "notifications/cancelled":
            cancelled = self._calls.cancelled(message)
            if cancelled is not None:
                cancelled.fail(200, "cancelled by the client")
        self._write(encode(message))
        self._check_idle()

    def listen(self, stream: Stream) -> None:
        """From now on, send the MCP server's messages that belong to no client request, such as notifications, to
        ``stream``.
        """
        former = self._listener
        self._listener = stream
        if former is not None:
            former.end()
        stream.process = self
        self._idle.clear()
        stream.begin()
        waiting = self._waiting
        self._waiting = []
        for message in waiting:
            stream.send(message, final=False)

    def client_lost(self, stream: Stream) -> None:
        """Handle a client's disconnect. Without a session this cancels the call; in a session, only a message cancels
        it.
        """
        if stream is self._listener:
            self._listener = None
        elif self.session:
            self._calls.abandon(stream)
        else:
            self._write(self._calls.cancel(stream))
        self._check_idle()

    def end_listening(self) -> None:
        """End the streams that clients keep open only to receive notifications."""
        listener = self._listener
        self._listener = None
        if listener is not None:
            listener.end()
        for stream in self._calls.streams:
            if stream.method == "subscriptions/listen":
                self._write(self._calls.cancel(stream))
                stream.end()

    def fail(self, reason: str, status: int = 502) -> None:
        """Log the reason, fail all calls in progress, and stop the process."""
        _log.warn("{reason}", reason=reason)
        self._fail_calls(reason, status)
        self.end()

    def end(self) -> None:
        """End the process: close its input, then wait, then send signals."""
        if self.connected:
            self.transport.unregisterProducer()
            self.transport.loseWriteConnection()
        self._leave()

    def _leave(self) -> Deferred[str]:
        if self._ended is None:
            self._idle.cancel()
            self._ended = Deferred.fromCoroutine(self._wait())
            self._on_leaving(self, self._ended)
        return self._ended

    async def _wait(self) -> str:
        """Wait for the process to exit, sending SIGTERM and then SIGKILL if necessary, and return how it exited."""
        # The reactor cannot report the exit, because it runs without Twisted's signal handlers.
        for kill in (None, False, True):
            if kill is not None:
                self._stop(kill=kill)
            end = self._clock.seconds() + END_TIMEOUT
            while self._process.poll() is None and self._clock.seconds() < end:
                await deferLater(self._clock, 0.02)
        self._stop(kill=False)  # its children may still be running
        status = self._process.returncode
        if (status or 0) < 0:
            return f"was ended by signal {-status}"
        return f"exited with status {status}"

    def _stop(self, *, kill: bool) -> None:
        """Send SIGTERM, or SIGKILL if ``kill`` is true, to the process and all children in its process group."""
        if sys.platform != "win32":
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self._process.pid, signal.SIGKILL if kill else signal.SIGTERM)

    def _write(self, line: bytes) -> None:
        if self._full:
            self._unread += len(line)
            if self._unread > MAX_MESSAGE:
                self.fail("the MCP server does not read its input", 503)
                return
        if line and self.connected:
            self.transport.write(line)

    def _fail_calls(self, reason: str, status: int) -> None:
        for stream in self._calls.streams:
            self._calls.cancel(stream)
            stream.fail(status, reason)
        self.end_listening()

    def _check_idle(self) -> None:
        if not self.busy:
            self._idle.set(IDLE_TIMEOUT)

    # IProtocol

    def connectionMade(self) -> None:
        self.transport.registerProducer(self, True)

    def dataReceived(self, data: bytes) -> None:
        for event in self._calls.receive_data(data):
            if isinstance(event, NoMessage):
                self._complain(event)
                continue
            stream = event.stream or self._listener
            if isinstance(stream, Stream):
                status = 200 if self.session else _STATUS.get(event.message.error_code, 200)
                stream.send(event.message, final=event.final, status=status)
            elif len(self._waiting) < MAX_WAITING:
                self._waiting.append(event.message)
        self._check_idle()

    def connectionLost(self, reason: Failure | None = None) -> None:
        busy = self.busy
        ended = self._leave()
        if busy:
            ended.addCallback(self._exited)

    def _exited(self, how: str) -> str:
        _log.warn("the MCP server {how}; its calls have failed", how=how)
        self._fail_calls(f"the MCP server {how}", 502)
        return how

    def _complain(self, event: NoMessage) -> None:
        if event.fatal:
            self.fail(f"the MCP server has written a line of more than {MAX_MESSAGE} bytes")
        elif not self._warned:
            self._warned = True
            _log.warn(
                "the MCP server writes text that is no message to its standard output, such as {text}; it must log to "
                "its standard error",
                text=repr(event.text),
            )

    # IPushProducer: the process reads its input, or does not

    def pauseProducing(self) -> None:
        self._full = True

    def resumeProducing(self) -> None:
        self._full = False
        self._unread = 0

    def stopProducing(self) -> None:
        pass  # connectionLost follows
