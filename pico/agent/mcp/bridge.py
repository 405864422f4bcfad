"""Makes MCP servers that communicate over standard input and output reachable by HTTP.

The bridge is an HTTP service in the agent's process (*streamable HTTP*). Clients of protocol revision 2026-07-28 have
no sessions and share one server process. Each older client starts a session with its own process, because such a server
keeps state about its client. The agent connects to the bridge through socket pairs, so no other program can.
"""

from __future__ import annotations

import os
import secrets
import socket
import subprocess
from base64 import b64decode
from collections.abc import Sequence
from typing import IO, Final, Literal, cast

import msgspec
from msgspec import UNSET
from twisted.internet.address import UNIXAddress
from twisted.internet.defer import Deferred, DeferredList, succeed
from twisted.internet.interfaces import (
    IProtocol,
    IProtocolFactory,
    IReactorFDSet,
    IReactorSocket,
    IStreamClientEndpoint,
)
from twisted.internet.process import ProcessReader
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from pico.agent.mcp.calls import Message, parse
from pico.agent.mcp.process import PartialBodies, ServerProcess, Stream
from pico.agent.mcp.rules import MCP_PATH
from pico.base.log.text import cut, text_of
from pico.errors import PicoError
from pico.net.deadlines import Deadline, Deadlines
from pico.net.http.responses import Response, error_response, preflight_response
from pico.net.http.server import Application, HTTPServerProtocol, RequestHandler, ServerSettings
from pico.net.http1.server import HTTP1ServerProtocol
from pico.net.listening import adopt
from pico.wire.http1.events import HTTP1Limits, RequestHead
from pico.wire.http1.headers import HeaderCache

#: The maximum number of server processes. To start another, the session that has been idle longest is ended. The same
#: number of processes may additionally be shutting down, which can take seconds.
MAX_PROCESSES: Final = 32

#: The protocol revision that has no sessions, and all supported revisions.
_STATELESS: Final = "2026-07-28"
_VERSIONS: Final = (_STATELESS, "2025-11-25", "2025-06-18", "2025-03-26", "2024-11-05")

#: The parameter that the header Mcp-Name must repeat, keyed by JSON-RPC method.
_NAMES: Final[dict[object, Literal["name", "uri"]]] = {
    "tools/call": "name",
    "prompts/get": "name",
    "resources/read": "uri",
}

#: The settings of the bridge's HTTP server. Its limits are generous, because the node already limits requests.
_SETTINGS: Final = ServerSettings(
    head_timeout=0,
    idle_timeout=0,
    allow_half_close=False,
    limits=HTTP1Limits(start_line=65_536, header_bytes=16_777_216),
)

#: The maximum number of characters that are logged of each line of a server's standard error.
MAX_LINE: Final = 1000

#: At most ``MAX_LINES`` lines of a server's standard error are logged within ``WINDOW`` seconds.
MAX_LINES: Final = 200
WINDOW: Final = 10.0

_log = Logger(namespace="mcp")


@implementer(IStreamClientEndpoint)
class Bridge(Application):
    """Serves MCP clients over HTTP, and starts server processes for them.

    The bridge is also a Twisted client endpoint, through which the agent connects to this HTTP service.

    :ivar name: the name of the server's program, for log and error messages.
    """

    def __init__(self, command: Sequence[str], *, reactor: IReactorSocket, deadlines: Deadlines) -> None:
        self._command = list(command)
        self.name = command[0]
        self._reactor = reactor
        self._deadlines = deadlines
        self._cache = HeaderCache()
        #: The processes by session ID, least recently used first. Clients without a session share the empty ID.
        self._processes: dict[str, ServerProcess] = {}
        self._ending: set[Deferred[str]] = set()
        self._parts = PartialBodies()
        self._stopped = False

    def drain(self) -> None:
        """End the event streams that clients keep open only to listen for notifications."""
        for process in list(self._processes.values()):
            process.end_listening()

    def stop(self) -> Deferred[None]:
        """End all processes."""
        self._stopped = True
        for process in list(self._processes.values()):
            process.end()
        return DeferredList(list(self._ending)).addCallback(lambda _: None)

    def _requested(self, stream: Stream, body: bytes) -> None:
        """Dispatch an HTTP request whose body has arrived: POST carries a message for the MCP server, GET opens a
        session's notification stream, and DELETE ends a session.
        """
        head = stream.head
        session = head.fields.value(b"mcp-session-id").decode("latin-1")
        if head.path.partition(b"?")[0].rstrip(b"/") != MCP_PATH.encode():
            stream.fail(404, f"the MCP server is at {MCP_PATH}", -32600)
        elif head.method == b"POST":
            self._post(stream, body, session)
        elif head.method not in (b"GET", b"DELETE") or not session:
            stream.respond(405, lines=[b"Allow: POST"])
        elif _refuse_version(stream):
            pass
        elif session not in self._processes:
            _refuse_session(stream)
        elif head.method == b"GET":
            self._processes[session].listen(stream)
        else:
            self._processes[session].end()
            stream.respond(204)

    def _post(self, stream: Stream, body: bytes, session: str) -> None:
        try:
            message = parse(body)
        except msgspec.ValidationError as error:
            stream.fail(400, f"the body must be one JSON-RPC message: {error}", -32600)
            return
        except ValueError as error:
            stream.fail(400, f"the body is not JSON: {error}", -32700)
            return
        if message.is_call and message.id is not UNSET:
            stream.id = message.id
        if _refuse_version(stream):
            return
        if session:
            process = self._processes.get(session)
            if process is None:
                _refuse_session(stream)
                return
        elif _version_in(stream.head) == _STATELESS:
            if not message.is_call:
                stream.respond(202)  # This revision has no such messages, but clients may send them.
                return
            if mismatch := _mismatch(stream.head, message):
                stream.fail(400, f"the header {mismatch} does not match the message", -32020)
                return
            process = self._processes.get("") or self._start(stream, "")
        elif message.is_call and message.method == "initialize":
            process = self._start(stream, secrets.token_urlsafe(24))
        else:
            stream.fail(400, "the header Mcp-Session-Id is missing; begin with initialize", -32600)
            return
        if process is None:
            return
        # Keep the processes in least-recently-used order.
        self._processes[process.session] = self._processes.pop(process.session)
        if message.is_call:
            process.call(stream, message)
        else:
            process.notify(message)
            stream.respond(202)

    def _start(self, stream: Stream, session: str) -> ServerProcess | None:
        """Start a server process. If that fails, send the client an error response and return ``None``."""
        try:
            process = self._run(session)
        except PicoError as error:
            stream.fail(503, str(error))
            return None
        if session:
            stream.lines = [*stream.lines, b"Mcp-Session-Id: " + session.encode()]
        return process

    def _run(self, session: str) -> ServerProcess:
        """Start a process for a session; raise :class:`PicoError` if that is not possible."""
        if self._stopped:
            raise PicoError("the agent has stopped; try again")
        if len(self._ending) >= MAX_PROCESSES:
            raise PicoError(f"{MAX_PROCESSES} sessions are about to end; try again later")
        if len(self._processes) >= MAX_PROCESSES:
            unused = next((each for each in self._processes.values() if not each.busy), None)
            if unused is None:
                raise PicoError(f"{MAX_PROCESSES} sessions are in use; try again later")
            unused.end()
        ours, theirs = socket.socketpair()
        with ours, theirs:
            try:
                # In a session of its own, the process does not get the Ctrl-C that lets the agent finish its calls.
                process = subprocess.Popen(
                    self._command,
                    stdin=theirs.fileno(),
                    stdout=theirs.fileno(),
                    stderr=subprocess.PIPE,
                    env=_environment(),
                    start_new_session=True,
                )
            except OSError as error:
                reason = (error.strerror or str(error)).lower()
                _log.error("cannot start {program}: {reason}", program=self._command[0], reason=reason)
                raise PicoError("the MCP server cannot be started; see the agent's log") from None
            assert process.stderr is not None
            program = os.path.basename(self._command[0])
            ServerLog(program, process.stderr, cast(IReactorFDSet, self._reactor), self._deadlines)
            made = self._processes[session] = ServerProcess(
                process, session, deadlines=self._deadlines, on_leaving=self._leaving
            )
            adopt(self._reactor, ours, made)
        return made

    def _leaving(self, process: ServerProcess, ended: Deferred[str]) -> None:
        del self._processes[process.session]
        self._ending.add(ended)

        def forget(how: str) -> str:
            self._ending.discard(ended)
            return how

        ended.addCallback(forget)

    # Application

    def request_received(self, server: HTTPServerProtocol, head: RequestHead) -> RequestHandler | None:
        preflight = preflight_response(head)
        if preflight is not None:
            server.respond(preflight)
            return None
        return Stream(server, head, self._requested, self._parts)

    def connection_made(self, server: HTTPServerProtocol) -> None:
        pass

    def connection_lost(self, server: HTTPServerProtocol) -> None:
        pass

    def request_malformed(self, server: HTTPServerProtocol, status: int, reason: str) -> Response:
        return error_response(status, reason)

    # IStreamClientEndpoint

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:  # noqa: N803 - Twisted's name
        client = protocolFactory.buildProtocol(UNIXAddress(None))
        assert client is not None  # the agent's factory refuses nothing
        ours, theirs = socket.socketpair()
        server = HTTP1ServerProtocol(
            self, cache=self._cache, settings=_SETTINGS, deadlines=self._deadlines, peer_host="agent"
        )
        with ours, theirs:
            adopt(self._reactor, theirs, cast(IProtocol, server))
            adopt(self._reactor, ours, client)
        return succeed(client)


def _refuse_session(stream: Stream) -> None:
    # On a 404, clients start a new session.
    stream.fail(404, "there is no such session; begin a new one", -32001)


def _version_in(head: RequestHead) -> str:
    return head.fields.value(b"mcp-protocol-version").decode("latin-1")


def _refuse_version(stream: Stream) -> bool:
    """Send an error response if the request names an unknown protocol revision, and return whether it did."""
    version = _version_in(stream.head)
    if not version or version in _VERSIONS:
        return False
    stream.fail(
        400,
        f"unsupported protocol version; use {_STATELESS} or an older one",
        -32022,
        supported=_VERSIONS,
        requested=version,
    )
    return True


def _mismatch(head: RequestHead, message: Message) -> str:
    """Return the name of an MCP header that contradicts the message, or an empty string. Proxies rely on these
    headers.
    """
    params = message.read_params()
    expected = {"MCP-Protocol-Version": params.metadata.version, "Mcp-Method": message.method}
    if message.method in _NAMES:
        expected["Mcp-Name"] = getattr(params, _NAMES[message.method])
    for name, value in expected.items():
        received = [header.value for header in head.headers if header.name == name.lower().encode()]
        if [_decoded(each) for each in received or [b""]] != [value]:
            return name
    return ""


def _decoded(value: bytes) -> str | None:
    """Return a header value as text, decoding it if it has the form ``=?base64?…?=``; ``None`` if it is malformed."""
    encoded = value.startswith(b"=?base64?") and value.endswith(b"?=")
    try:
        return (b64decode(value[9:-2], validate=True) if encoded else value).decode()
    except ValueError:
        return None


def _environment() -> dict[str, str]:
    """The environment of a server, without the agent's settings, which may contain its token."""
    return {name: value for name, value in os.environ.items() if not name.startswith("PICO_")}


class ServerLog:
    """Logs the standard error of a server process, with limits on the length and rate of lines."""

    def __init__(self, program: str, pipe: IO[bytes], reactor: IReactorFDSet, deadlines: Deadlines) -> None:
        """:param program: the name of the program, for the log.
        :param pipe: the pipe to read, which is closed when the process closes its end.
        """
        self._program = program
        self._pipe = pipe
        self._begun = b""
        self._lines = 0
        self._window: Deadline = deadlines.watch(self._window_ended)
        ProcessReader(reactor, self, "stderr", pipe.fileno())

    def _write(self, line: bytes) -> None:
        text = text_of(line).rstrip()
        if not text:
            return
        if not self._lines:
            self._window.set(WINDOW)
        self._lines += 1
        if self._lines <= MAX_LINES:
            _log.info("{program}: {text}", program=self._program, text=cut(text, MAX_LINE), log_always=True)

    def _window_ended(self) -> None:
        more = self._lines - MAX_LINES
        self._lines = 0
        if more > 0:
            _log.warn("{program}: {count} more lines are not logged", program=self._program, count=more)

    # What Twisted's reader expects

    def childDataReceived(self, name: str, data: bytes) -> None:  # noqa: N802 - Twisted's name
        *lines, rest = data.split(b"\n")
        for line in lines:
            self._write(self._begun + line)
            self._begun = b""
        # Four bytes a character; the rest of a long line is not kept.
        self._begun = (self._begun + rest)[: 4 * MAX_LINE + 4]

    def childConnectionLost(self, name: str, reason: Failure) -> None:  # noqa: N802 - Twisted's name
        self._write(self._begun)
        self._window_ended()
        self._window.cancel()
        self._pipe.close()
