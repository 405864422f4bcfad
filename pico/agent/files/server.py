"""Sends the responses of a folder.

The reactor's thread never touches the disk. Each response has at most one read in progress, and starts the next read
only while its connection has room, so memory does not depend on the size of a file.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, TypeVar, cast

from twisted.internet.defer import Deferred, DeferredLock, DeferredSemaphore
from twisted.internet.interfaces import (
    IProtocol,
    IReactorFromThreads,
    IReactorSocket,
    IReactorTCP,
    IReactorThreads,
    IStreamClientEndpoint,
)
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.access.rules import make_rule
from pico.agent.files.folder import Folder
from pico.agent.files.private import agent_files, words_in
from pico.agent.files.responses import FileResponse, Listing, Site
from pico.agent.http.listener import LIMITS
from pico.agent.http.route_table import INDEX, PathRoute
from pico.agent.local.application import ProgramPart
from pico.config.addresses import parse_service_of
from pico.config.agent import AgentConfig
from pico.config.listener import ListenerConfig
from pico.errors import ConfigError
from pico.net.deadlines import Deadlines
from pico.net.http.responses import Response, error_response
from pico.net.http.server import Application, HTTPServerProtocol, RequestHandler, ServerSettings
from pico.net.http1.server import HTTP1ServerProtocol
from pico.net.listening import adopt
from pico.net.socket_limit import limit_sockets
from pico.wire.http1.events import RequestHead
from pico.wire.http1.headers import Header, HeaderCache

_log: Final = Logger(namespace="proxy.http")

#: The number of bytes that are read from a file at a time.
CHUNK_BYTES: Final = 262_144

#: How many of the reactor's threads one folder may use. The other threads remain free to resolve names.
MAX_THREADS: Final = 4

#: The only client is the agent, which closes connections when they have been idle or its own client has left.
_SETTINGS: Final = ServerSettings(head_timeout=0, idle_timeout=0, allow_half_close=False, limits=LIMITS)

_Result = TypeVar("_Result")


def make_folder_service(
    agent: AgentConfig,
    config: ListenerConfig,
    route: PathRoute | None,
    reactor: IReactorTCP,
    deadlines: Deadlines,
    *,
    may_be_missing: bool = False,
) -> IStreamClientEndpoint:
    """Return a client endpoint whose connections lead to a server for the folder that ``config.addr`` names.

    :param may_be_missing: whether a missing directory causes only a warning, and is served once it appears.
    :raises ConfigError: there is no such directory.
    """
    path = os.path.expanduser(parse_service_of("http", config.addr).folder)
    if not os.path.isdir(path):
        _report_missing(config.endpoint_id, path, may_be_missing)
    elif route is None and not config.list and not os.path.exists(os.path.join(path, INDEX)):
        _log.info(
            "{endpoint}: the folder {path} has no index.html, so only the URLs of its files work; --list (list) shows "
            "a listing",
            endpoint=config.endpoint_id,
            path=path,
        )
    folder = Folder(
        path,
        prefix=route.prefix if route is not None else "",
        rules=[] if config.access_dry_run else list(map(make_rule, config.access)),
        private=agent_files,
        possibly_private=words_in(agent.connect.token_command),
    )
    server = FileServer(Site(folder, config.spa, config.list, config.static_site), reactor, deadlines)
    return limit_sockets(ProgramPart(server.take, reactor=cast(IReactorSocket, reactor), name=path), reactor)


def _report_missing(endpoint: str, path: str, may_be_missing: bool) -> None:
    advice = "name the directory that contains it, or write unix:PATH for a socket"
    problem = f"is not a directory; {advice}" if os.path.exists(path) else "does not exist; create it, or correct it"
    if not may_be_missing:
        raise ConfigError(f"{endpoint}: the folder {path} {problem}")
    _log.warn(
        "{endpoint}: the folder {path} {problem}; its requests get status 503 until it appears",
        endpoint=endpoint,
        path=path,
        problem=problem,
    )


class FileServer(Application):
    """An HTTP server for one folder. It has nothing to close, because each connection is closed by the agent."""

    def __init__(self, site: Site, reactor: IReactorTCP, deadlines: Deadlines) -> None:
        self._cache = HeaderCache()
        self._deadlines = deadlines
        self._listings = DeferredLock()
        self._reactor = reactor
        self._site = site
        self._threads = DeferredSemaphore(MAX_THREADS)

    def take(self, connection: socket.socket) -> None:
        """Serve HTTP requests for the folder on a connected socket. The socket is duplicated, so the caller closes its
        own.
        """
        protocol = HTTP1ServerProtocol(self, cache=self._cache, settings=_SETTINGS, deadlines=self._deadlines)
        adopt(cast(IReactorSocket, self._reactor), connection, cast(IProtocol, protocol))

    def in_thread(self, function: Callable[[], _Result]) -> Deferred[_Result]:
        """Call a function that blocks. Calls wait for a thread in order, so a large file cannot starve other files."""
        pool = cast(IReactorThreads, self._reactor).getThreadPool()
        return self._threads.run(lambda: deferToThreadPool(cast(IReactorFromThreads, self._reactor), pool, function))

    def list_directory(self, listing: Listing, is_wanted: Callable[[], bool]) -> Deferred[Response]:
        """Create a listing. Only one is created at a time, so that the other threads remain free for files."""
        return self._listings.run(self.in_thread, partial(listing.respond, is_wanted))

    def request_received(self, server: HTTPServerProtocol, head: RequestHead) -> RequestHandler:
        transfer = _Transfer(self, server)
        Deferred.fromCoroutine(transfer.run(partial(self._site.respond, head))).addErrback(transfer.failed)
        return transfer

    def request_malformed(self, server: HTTPServerProtocol, status: int, reason: str) -> Response:
        return error_response(status, reason)

    def connection_made(self, server: HTTPServerProtocol) -> None:
        pass

    def connection_lost(self, server: HTTPServerProtocol) -> None:
        pass


class _Transfer:
    """One response on its way to the agent. It is the request's :class:`RequestHandler`, and ignores a request body."""

    def __init__(self, files: FileServer, server: HTTPServerProtocol) -> None:
        self._files = files
        self._server = server
        self._is_lost = False
        #: Fires when the connection has room again; ``None`` while it has room.
        self._room: Deferred[None] | None = None

    async def run(self, respond: Callable[[], Response | FileResponse | Listing]) -> None:
        response = await self._files.in_thread(lambda: None if self._is_lost else respond())
        if isinstance(response, Listing):
            response = await self._files.list_directory(response, lambda: not self._is_lost)
        if isinstance(response, FileResponse):
            try:
                if not self._is_lost:
                    await self._send_file(response)
            finally:
                os.close(response.descriptor)
        elif response is not None and not self._is_lost:
            self._server.respond(response)

    def failed(self, reason: Failure) -> None:
        """Abort the connection, so that the response cannot look complete."""
        if reason.check(OSError):
            _log.warn("a file could not be read to its end: {reason}", reason=reason.getErrorMessage())
        else:
            _log.failure("a file could not be served", reason)
        self._server.abort()

    async def _send_file(self, response: FileResponse) -> None:
        server = self._server
        part = response.part
        server.send_head(response.status, b"", response.lines, length=None if response.status == 304 else len(part))
        os.lseek(response.descriptor, part.start, os.SEEK_SET)
        left = len(part) if server.body_allowed else 0
        while left:
            if self._room is not None:
                await self._room
            data = await self._files.in_thread(partial(os.read, response.descriptor, min(left, CHUNK_BYTES)))
            if self._is_lost:
                return
            if not data:
                raise OSError("it has become shorter")
            server.send_data(data)
            left -= len(data)
            if left:
                server.flush()
        server.send_end()
        server.flush()

    def pause_response(self) -> None:
        self._room = self._room or Deferred()

    def resume_response(self) -> None:
        room = self._room
        self._room = None
        if room is not None:
            room.callback(None)

    def client_lost(self) -> None:
        self._is_lost = True
        self.resume_response()

    def client_failed(self, status: int, reason: str) -> None:
        self._server.abort()

    def timed_out(self) -> None:
        self._server.abort()

    def body_received(self, data: bytes) -> None:
        pass

    def body_ended(self, trailers: Sequence[Header]) -> None:
        pass

    def flush_request(self) -> None:
        pass
