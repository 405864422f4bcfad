"""Runs an ASGI or WSGI application on uvicorn, which serves sockets from the agent instead of listening on a port."""

from __future__ import annotations

import asyncio
import inspect
import os
import socket
import sys
import threading
import traceback
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from math import inf
from typing import Any, cast

import uvicorn
from a2wsgi import WSGIMiddleware
from uvicorn.importer import ImportFromStringError, import_from_string

from pico.agent.apps.worker import Worker
from pico.errors import ConfigError

#: The seconds that WebSockets and background tasks get to finish after all HTTP requests have ended.
_CLEANUP = 5

#: A timeout, in seconds, that is long enough never to expire.
_NEVER = 10**9

#: The number of threads that run a WSGI application.
THREADS = 40

#: The key under which the ASGI scope of a request holds its :class:`_Client`.
_CLIENT = "pico.client"

_Message = dict[str, Any]
_Receive = Callable[[], Awaitable[_Message]]
_Send = Callable[[_Message], Awaitable[None]]


def load_app(target: str, folder: str, *, factory: bool = False) -> Callable[..., Any]:
    """Import an application.

    :param target: ``module:attribute``.
    :param folder: the directory to add to ``sys.path``.
    :param factory: whether the attribute is called to make the application.
    :raises ConfigError: the application does not exist, or its code raises an exception; the message says where.
    """
    if folder not in sys.path:
        sys.path.insert(0, folder)
    try:
        app = import_from_string(target)
        if factory:
            app = app()
    except ImportFromStringError as error:
        raise ConfigError(f"{str(error).rstrip('.')}; write MODULE:APPLICATION, such as main:app") from None
    except Exception as error:
        raise ConfigError(_describe(error, target, folder)) from error
    if not callable(app):
        raise ConfigError(f"{target} is not an application; it cannot be called")
    return cast(Callable[..., Any], app)


def _describe(error: Exception, target: str, folder: str) -> str:
    """Describe an exception from the user's code, with the lines of the traceback that are in ``folder``."""
    frames = [each for each in traceback.extract_tb(error.__traceback__) if each.filename.startswith(folder)]
    lines = [f"  {os.path.relpath(each.filename, folder)}:{each.lineno}: {each.line}" for each in frames]
    if isinstance(error, SyntaxError) and error.filename:
        lines.append(f"  {os.path.relpath(error.filename, folder)}:{error.lineno}: {(error.text or '').strip()}")
    what = error.msg if isinstance(error, SyntaxError) else str(error)
    return "\n".join([f"cannot load {target}: {type(error).__name__}: {what}", *lines])


def is_wsgi(app: Callable[..., Any]) -> bool:
    """Return whether an application is WSGI rather than ASGI: a synchronous callable with two required parameters."""
    call = app if inspect.isroutine(app) else type(app).__call__
    if inspect.iscoroutinefunction(call):
        return False
    needed = [each for each in inspect.signature(app).parameters.values() if each.default is each.empty]
    return len(needed) == 2


class AppServer(uvicorn.Server):
    """Serves an ASGI or WSGI application on the connections that an agent gives it."""

    def __init__(self, app: Callable[..., Any], on_ready: Callable[[], object], *, grace: float) -> None:
        """:param on_ready: called when the application has started.
        :param grace: the seconds that open requests get to finish after :meth:`finish`.
        """
        # Only the agent reaches the application, and nodes replace what clients say about themselves. It is also the
        # agent that closes idle connections, because a request could be lost on one that is closed here.
        config = uvicorn.Config(
            WSGIAdapter(app) if is_wsgi(app) else app,
            log_level="warning",
            access_log=False,
            proxy_headers=True,
            forwarded_allow_ips="*",
            timeout_keep_alive=_NEVER,
            timeout_graceful_shutdown=_CLEANUP,
        )
        super().__init__(config)
        self._accepting: set[asyncio.Task[object]] = set()
        self._deadline = inf
        self.grace = grace
        self._on_ready = on_ready

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        """Start the application. It listens on no port."""
        self._loop = asyncio.get_running_loop()
        await super().startup(sockets=[])
        if not self.should_exit:
            self._on_ready()

    def take(self, connection: socket.socket) -> None:
        """Serve HTTP requests to the application on a connected socket. This can be called in any thread once the
        application has started.
        """
        self._loop.call_soon_threadsafe(self._accept, connection)

    def _accept(self, connection: socket.socket) -> None:
        # uvicorn's protocols differ in the types of their parameters.
        make = partial(
            cast(Callable[..., asyncio.Protocol], self.config.http_protocol_class),
            config=self.config,
            server_state=self.server_state,
            app_state=self.lifespan.state,
        )
        accepting: asyncio.Task[object] = asyncio.ensure_future(self._loop.connect_accepted_socket(make, connection))
        self._accepting.add(accepting)
        accepting.add_done_callback(self._accepting.discard)

    def finish(self) -> None:
        """Stop once the agent has closed all HTTP connections or the grace period is over. This may be called in any
        thread.
        """
        self._loop.call_soon_threadsafe(setattr, self, "_deadline", self._loop.time() + self.grace)

    async def on_tick(self, counter: int) -> bool:
        if await super().on_tick(counter):
            return True
        if self._deadline == inf or self._accepting:
            return False
        protocol = cast(type, self.config.http_protocol_class)
        busy = any(isinstance(each, protocol) for each in self.server_state.connections)
        return not busy or self._loop.time() >= self._deadline

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Keep uvicorn from installing signal handlers, because the surrounding program handles signals."""
        yield


class WSGIAdapter:
    """Adapts a WSGI application (PEP 3333) to ASGI. a2wsgi runs it in threads; this class detects client
    disconnects.
    """

    def __init__(self, app: Callable[..., Iterable[bytes]]) -> None:
        self._app = app
        self._asgi = cast(Callable[..., Awaitable[None]], WSGIMiddleware(cast(Any, self._call), workers=THREADS))

    async def __call__(self, scope: dict[str, Any], receive: _Receive, send: _Send) -> None:
        if scope["type"] != "http":
            await self._asgi(scope, receive, send)
            return
        client = scope[_CLIENT] = _Client(receive, send)
        # PEP 3333 wants text here, but the connection has no address. Applications use the header Host.
        scope["server"] = ("localhost", 80)
        try:
            await self._asgi(scope, client.receive, client.send)
        finally:
            client.forget()

    def _call(self, environ: dict[str, Any], start_response: object) -> Iterable[bytes]:
        # Without it, and without Content-Length, Werkzeug takes the body for empty.
        environ["wsgi.input_terminated"] = True
        return _until_gone(self._app(environ, start_response), environ["asgi.scope"][_CLIENT])


class _Client:
    """Reads a request one message ahead of the application, because only that shows when the client disconnects.

    :ivar gone: whether the client has disconnected.
    """

    def __init__(self, receive: _Receive, send: _Send) -> None:
        self._messages: asyncio.Queue[_Message] = asyncio.Queue(1)
        self._reading: asyncio.Task[None] | None = None
        self._receive = receive
        self._send = send
        self.gone = False

    async def receive(self) -> _Message:
        """Return the next part of the body.

        :raises ConnectionError: the client disconnected before the body was complete.
        """
        self._read_ahead()
        if self.gone and self._messages.empty():
            message = None
        else:
            message = await self._messages.get()
        if message is None or message["type"] == "http.disconnect":
            raise ConnectionError("the client has disconnected before the end of its request")
        return message

    async def send(self, message: _Message) -> None:
        """Send a part of the response, then start reading ahead, which can no longer trigger a 100 Continue."""
        await self._send(message)
        self._read_ahead()

    def forget(self) -> None:
        """Stop reading from the client, because the response has ended."""
        if self._reading is not None:
            self._reading.cancel()

    def _read_ahead(self) -> None:
        if self._reading is None:
            self._reading = asyncio.create_task(self._read())

    async def _read(self) -> None:
        while not self.gone:
            message = await self._receive()
            self.gone = message["type"] == "http.disconnect"
            await self._messages.put(message)


def _until_gone(response: Iterable[bytes], client: _Client) -> Iterator[bytes]:
    """Yield a response's chunks until the client disconnects, then close it, so that an endless response frees its
    thread.
    """
    try:
        for chunk in response:
            if client.gone:
                break
            yield chunk
    finally:
        close = getattr(response, "close", None)
        if close is not None:
            close()


class WorkerThread(Worker):
    """Runs an application in a thread of this process."""

    def __init__(self, app: Callable[..., Any], *, grace: float) -> None:
        """:param grace: see :class:`AppServer`."""
        self._ended = threading.Event()
        self._started = threading.Event()
        self._server = AppServer(app, self._started.set, grace=grace)
        self._thread = threading.Thread(target=self._run, name="pico application", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        try:
            self._server.run()
        finally:
            self._ended.set()
            self._started.set()

    def wait_until_ready(self) -> bool:
        self._started.wait()
        return not self._ended.is_set()

    def take(self, connection: socket.socket) -> None:
        if self._ended.is_set():
            raise ConnectionRefusedError
        self._server.take(connection.dup())

    def finish(self) -> None:
        if not self._ended.is_set():
            self._server.finish()

    def wait(self) -> int:
        self._thread.join()
        return 0
