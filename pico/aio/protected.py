"""Serves an endpoint that has access rules from an asyncio program.

An embedded agent, which has its own thread and Twisted reactor, applies the rules to each request and forwards the
allowed requests to the program.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import Future
from contextlib import ExitStack
from functools import partial
from typing import Any, cast

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.posixbase import PosixReactorBase

from pico.agent.local.application import ProgramPart
from pico.aio.dialer import DialSettings
from pico.aio.endpoint import Listener
from pico.aio.transport import StreamTransport
from pico.client.embedded import ServedService, load_service, reactor_in_thread
from pico.dialing.token import RenewingToken

#: The maximum number of connections that wait for the program to accept them. Beyond that, the agent refuses requests.
BACKLOG = 128


class AgentConnection(asyncio.Protocol):
    """A connection from the embedded agent that the program has not accepted yet; it acts as a
    :class:`StreamTransport`.

    Early data is buffered, because uvloop and Python 3.11.2 read even if ``connection_made`` has paused the transport.
    """

    def __init__(self, taken: Callable[[], object]) -> None:
        """:param taken: called when the connection is accepted or refused, possibly more than once."""
        self._taken = taken
        self._received = b""
        self._has_ended = False
        self._lost: list[Exception | None] = []

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._received += data
        self._transport.pause_reading()

    def eof_received(self) -> bool:
        self._has_ended = True
        return True

    def connection_lost(self, exc: Exception | None) -> None:
        self._lost.append(exc)

    def accept(self, protocol: asyncio.Protocol) -> asyncio.Transport:
        """Connect a protocol, and return its transport."""
        self._taken()
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        if self._lost:
            protocol.connection_lost(self._lost[0])
        elif self._received:
            self._transport.resume_reading()
            protocol.data_received(self._received)
        elif self._has_ended and not protocol.eof_received():
            self._transport.close()
        return self._transport

    def abort(self) -> None:
        """Refuse the connection."""
        self._taken()
        self._transport.abort()


class ProtectedListener(Listener):
    """A listener for an endpoint with access rules, which an embedded agent enforces."""

    _agent: ServedService
    _loop: asyncio.AbstractEventLoop
    _reactor: PosixReactorBase

    def __init__(
        self,
        endpoint: str,
        rules: Mapping[str, str],
        *,
        grace: float,
        token: str | Callable[[], str | Awaitable[str]],
        **settings: str,
    ) -> None:
        """See :func:`pico.aio.listener.listen`."""
        super().__init__(endpoint, DialSettings((), token), grace=grace)  # the agent connects to nodes
        self._closing: asyncio.Task[None] | None = None
        given = token if isinstance(token, str) else ""
        self._config = load_service(
            "http://localhost", endpoint, grace, "", rules, token is given, token=given, **settings
        )
        self._connecting: set[asyncio.Task[None]] = set()
        self._starting: asyncio.Future[None] | None = None
        self._thread = ExitStack()
        #: Sockets that the program has not accepted yet. The agent's thread adds them, and the event loop's thread
        #: removes them.
        self._untaken: set[socket.socket] = set()

    async def start(self) -> None:
        self._loop = asyncio.get_running_loop()
        token = await self._client.token.get()
        self._starting = self._loop.run_in_executor(None, self._make_agent, token)
        try:
            await asyncio.shield(self._starting)
            await self._call(self._agent.start)
        except BaseException:
            await self.close()
            raise
        self.url = self._agent.url

    async def close(self) -> None:
        if self._closing is None:
            self._closing = asyncio.create_task(self._close())
        # If the caller is cancelled, the agent stops nevertheless.
        await asyncio.shield(self._closing)

    async def _close(self) -> None:
        if self._starting is not None:
            await asyncio.wait([self._starting])
            if self._starting.exception() is None:
                await self._call(self._agent.stopListening)
            await self._loop.run_in_executor(None, self._thread.close)
        if self._connecting:
            await asyncio.wait(self._connecting)
        while not self._waiting.empty():
            connection = self._waiting.get_nowait()
            if connection is not None:
                connection.abort()
        await super().close()

    def _make_agent(self, token: str) -> None:
        self._reactor = self._thread.enter_context(reactor_in_thread())
        part = ProgramPart(self._take_socket, reactor=self._reactor)
        renewing = None
        if not isinstance(self._settings.token, str):
            renewing = RenewingToken(self._read_token, clock=self._reactor, text=token)
        self._agent = ServedService(*self._config, self._reactor, part, renewing)

    def _read_token(self) -> Deferred[str]:
        """Call the program's token function on the program's event loop, and return the result as a Deferred."""
        reading = asyncio.run_coroutine_threadsafe(self._client.token.get(), self._loop)

        def cancel(_: object) -> None:
            reading.cancel()

        answer = Deferred[str](cancel)

        def answered() -> None:
            if not answer.called:
                maybeDeferred(reading.result).chainDeferred(answer)

        reading.add_done_callback(lambda _: self._reactor.callFromThread(answered))
        return answer

    async def _call(self, function: Callable[[], Deferred[Any]]) -> None:
        """Call a function in the agent's thread, and wait for its result."""
        done: Future[None] = Future()

        def call() -> None:
            maybeDeferred(function).addCallbacks(
                lambda _: done.set_result(None), lambda reason: done.set_exception(reason.value)
            )

        self._reactor.callFromThread(call)
        await asyncio.shield(asyncio.wrap_future(done))

    def _take_socket(self, connection: socket.socket) -> None:
        """Hand a connection from the agent's thread to the program's event loop."""
        if len(self._untaken) >= BACKLOG:
            raise ConnectionRefusedError
        copy = connection.dup()
        self._untaken.add(copy)
        try:
            self._loop.call_soon_threadsafe(self._connect, copy)
        except RuntimeError:  # the loop was closed before the listener
            copy.close()
            raise ConnectionRefusedError from None

    def _connect(self, connection: socket.socket) -> None:
        task = asyncio.create_task(self._pass_on(connection))
        self._connecting.add(task)
        task.add_done_callback(self._connecting.discard)

    async def _pass_on(self, connection: socket.socket) -> None:
        waiting = AgentConnection(partial(self._untaken.discard, connection))
        await self._loop.connect_accepted_socket(lambda: waiting, connection)
        self._accept(cast(StreamTransport, waiting))
