"""The asyncio listener, which serves an endpoint over a tunnel and keeps the tunnel connected."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import AsyncIterator, Callable
from math import inf
from types import TracebackType
from typing import Self
from urllib.parse import quote

from pico.aio.dialer import DialSettings, NodeClient, describe
from pico.aio.transport import StreamTransport
from pico.aio.tunnel import AsyncioTunnel
from pico.base.names import CLIENTS, GO_AWAY
from pico.config.addresses import NodeURL
from pico.dialing.core import (
    OVERLAP,
    PROTECTED,
    PROTECTED_GRACE,
    NoticeFilter,
    Serving,
    TunnelPlan,
    TunnelState,
    refusal_delays,
)
from pico.dialing.machine import machine_lines
from pico.tunnel.drain import SessionDrain
from pico.tunnel.endpoint import explain_whole_host, link_to
from pico.tunnel.handshake import OFFERED, TUNNEL_PATH, Accepted, DialError, keepalive_lines
from pico.wire.backoff import WORTH_LOGGING, Backoff, ReconnectPolicy, is_permanent

_log = logging.getLogger("pico")

_OFFERED = OFFERED | {CLIENTS}

#: The buffer limit of a ``StreamReader``, in bytes, beyond which the client is slowed down.
READ_LIMIT = 65_536


class Listener:
    """Serves an endpoint. Use it with ``async with``, and either iterate over its connections or call :meth:`serve`.

    The listener reconnects when the tunnel is lost, and moves to another node before its current node stops.

    :ivar endpoint: the name of the endpoint.
    :ivar url: the public URL, once the listener is connected.
    """

    def __init__(self, endpoint: str, settings: DialSettings, *, grace: float = 30.0, joined: bool = False) -> None:
        """:param joined: whether the token comes from a fleet."""
        self._attempt: asyncio.Task[None] | None = None
        self._client = NodeClient(settings)
        #: A future that completes when the first tunnel is connected, or fails if connecting is given up.
        self._connected: asyncio.Future[None] | None = None
        self._draining: dict[AsyncioTunnel, SessionDrain] = {}
        self._ended = asyncio.Event()
        self._grace = grace
        self._notices = NoticeFilter()
        self._plan = TunnelPlan(ReconnectPolicy(Backoff()), refusal_delays(settings.keepalive[0], joined=joined))
        #: Why the last tunnel was lost or refused; empty while one is connected.
        self._problem = ""
        self._renewing: asyncio.Task[None] | None = None
        self._settings = settings
        self._take: Callable[[StreamTransport], None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._tunnel: AsyncioTunnel | None = None
        self._waiting: asyncio.Queue[StreamTransport | None] = asyncio.Queue()
        #: The tasks that watch the tunnels, one for each tunnel that has not closed.
        self._watching: set[asyncio.Task[None]] = set()
        self.endpoint = endpoint
        self.url = ""

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def start(self) -> None:
        """Connect to a node, and wait until clients can reach the endpoint.

        :raises DialError: no node accepts the endpoint, for a reason that will not go away by itself; or :meth:`close`
            was called meanwhile.
        :raises pico.errors.ConfigError: a setting cannot be used.
        """
        self._connected = asyncio.get_running_loop().create_future()
        self._renewing = asyncio.create_task(self._client.watch(self._token_renewed))
        self._plan.start()
        self._follow_plan()
        try:
            await self._connected
        except BaseException:
            await self._stop_connecting()
            raise

    async def close(self) -> None:
        """Stop accepting connections, and wait for open connections to finish."""
        if self._connected is not None and not self._connected.done():
            self._connected.set_exception(
                DialError(f"{self.endpoint}: the listener was closed before it was connected")
            )
        await self._stop_connecting()
        tunnel = self._tunnel
        self._tunnel = None
        if tunnel is not None:
            self._drain(tunnel, self._grace)
        for drain in self._draining.values():
            drain.shorten(self._grace)
        if self._watching:
            await asyncio.wait(self._watching)
        self._waiting.put_nowait(None)
        self._ended.set()

    async def _stop_connecting(self) -> None:
        tasks = [task for task in (self._attempt, self._renewing) if task is not None]
        self._plan.stop()
        self._follow_plan()
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    @property
    async def closed(self) -> str:
        """Wait until the listener has closed, and return the reason."""
        await self._ended.wait()
        return self._problem or "it was closed"

    async def accept(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Wait for a connection.

        :raises StopAsyncIteration: the listener is closed.
        """
        stream = await self._waiting.get()
        if stream is None:
            self._waiting.put_nowait(None)
            raise StopAsyncIteration
        loop = asyncio.get_running_loop()
        reader = asyncio.StreamReader(READ_LIMIT, loop)
        protocol = asyncio.StreamReaderProtocol(reader, loop=loop)
        return reader, asyncio.StreamWriter(stream.accept(protocol), protocol, reader, loop)

    def __aiter__(self) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
        return self

    async def __anext__(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        return await self.accept()

    def serve(self, factory: Callable[[], asyncio.Protocol]) -> None:
        """Serve each connection with a protocol from ``factory``, as an alternative to iterating over the
        connections.
        """

        def take(stream: StreamTransport) -> None:
            stream.accept(factory())

        self.take(take)

    def take(self, take: Callable[[StreamTransport], None]) -> None:
        """Call ``take`` with the transport of each waiting and future connection, which ``take`` must accept or
        abort.
        """
        self._take = take
        while not self._waiting.empty():
            stream = self._waiting.get_nowait()
            if stream is not None:
                take(stream)

    def _accept(self, stream: StreamTransport) -> None:
        if self._plan.is_barred:
            stream.abort()
            return
        if self._take is None:
            self._waiting.put_nowait(stream)
            return
        try:
            self._take(stream)
        except Exception:
            _log.exception("%s: a connection could not be served", self.endpoint)
            stream.abort()

    # Connecting

    def _now(self) -> tuple[float, float]:
        """Return the ``now`` and ``jitter`` arguments for the methods of
        :class:`~pico.dialing.core.TunnelPlan`.
        """
        return asyncio.get_running_loop().time(), random.random()

    def _follow_plan(self) -> None:
        """Start or cancel the reconnect timer and the connection attempt, to match what the reconnect state machine
        (``TunnelPlan``) currently asks for.
        """
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._plan.deadline is not None:
            self._timer = asyncio.get_running_loop().call_at(self._plan.deadline, self._timed)
        if self._plan.state is not TunnelState.DIALLING:
            if self._attempt is not None:
                self._attempt.cancel()
                self._attempt = None
        elif self._attempt is None:
            self._attempt = asyncio.create_task(self._dial())

    def _timed(self) -> None:
        self._plan.handle_timer(())
        self._follow_plan()

    def _token_renewed(self) -> None:
        self._plan.replace(*self._now())
        self._follow_plan()

    async def _dial(self) -> None:
        path = TUNNEL_PATH + quote(self.endpoint, safe="")
        lines = [*machine_lines(), *keepalive_lines(self._settings.keepalive[0])]
        try:
            tunnel = await self._client.request(path, _OFFERED, self._open, lines=lines)
        except Exception as error:
            self._attempt = None
            self._failed(error)
            return
        self._attempt = None
        self._plan.connected(tunnel.accepted.node, (), *self._now())
        self._follow_plan()
        former = self._tunnel
        self._tunnel = tunnel
        if former is None and (problem := explain_whole_host(self.endpoint, tunnel.accepted.proxy)):
            _log.warning("%s: %s", self.endpoint, problem)
        self.url = link_to(self.endpoint, tunnel.url, tunnel.accepted.proxy, self._settings.tenant).url
        if self._problem:
            # Also a warning, so that a log with the problem shows its end.
            _log.warning("%s: connected to %s", self.endpoint, tunnel.url)
            self._problem = ""
        if self._connected is not None and not self._connected.done():
            self._connected.set_result(None)
        if former is not None:
            self._drain(former, inf, OVERLAP)
        task = asyncio.create_task(self._watch(tunnel))
        self._watching.add(task)
        task.add_done_callback(self._watching.discard)
        tunnel.became_protected.subscribe(self._bar)
        if tunnel.is_protected:
            self._bar()

    def _failed(self, error: Exception) -> None:
        # Any other error comes from the settings, or from the program's function for tokens.
        refusal = error if isinstance(error, DialError) else DialError(describe(error))
        final = refusal is not error or is_permanent(refusal.status)
        if final and self._connected is not None and not self._connected.done():
            self._connected.set_exception(error)
            return
        delay = self._plan.failed(refusal.status, refusal.retry_after, *self._now(), is_from_node=refusal.is_from_node)
        self._follow_plan()
        if final or self._plan.serving is Serving.NOTHING:
            self._warn(str(refusal), delay)
        else:
            _log.info("%s: no other node yet: %s", self.endpoint, refusal)

    async def _watch(self, tunnel: AsyncioTunnel) -> None:
        """Report a tunnel's GOAWAY and loss to the reconnect state machine, until the tunnel is closed."""
        await tunnel.leaving.wait()
        if tunnel is self._tunnel and tunnel.lost is None:
            self._plan.node_leaves(*self._now())
            self._follow_plan()
        await tunnel.ended.wait()
        if tunnel is self._tunnel:
            self._tunnel = None
            delay = self._plan.lost(*self._now())
            self._follow_plan()
            self._warn(tunnel.lost or "", delay)
        await tunnel.closed.wait()
        drain = self._draining.pop(tunnel, None)
        if drain is not None:
            drain.closed()

    def _bar(self) -> None:
        """Stop serving permanently, because another agent protects the endpoint with access rules and this listener has
        none.

        The listener stays open, because a program that exited here would be restarted and might then serve the
        endpoint.
        """
        if self._plan.is_barred:
            return
        self._plan.bar()
        self._follow_plan()
        self._problem = PROTECTED
        _log.error("%s: %s", self.endpoint, PROTECTED)
        tunnel = self._tunnel
        self._tunnel = None
        if tunnel is not None:
            self._drain(tunnel, PROTECTED_GRACE)
        for drain in self._draining.values():
            drain.shorten(PROTECTED_GRACE)

    def _warn(self, problem: str, delay: float) -> None:
        """Log why the tunnel is down, and that the next attempt is in ``delay`` seconds. A repeated problem gets a
        shorter message, and only if the delay is long.
        """
        if problem != self._problem:
            self._problem = problem
            _log.warning("%s: %s; reconnecting in %.1fs", self.endpoint, problem, delay)
        elif delay >= WORTH_LOGGING:
            _log.warning("%s: still no connection; retrying in %.1fs", self.endpoint, delay)

    def _open(self, accepted: Accepted, url: NodeURL) -> AsyncioTunnel:
        settings = self._settings
        return AsyncioTunnel(
            accepted, url, self._accept, settings.keepalive, self._notices, pacing=settings.pacing, bbr=settings.bbr
        )

    def _drain(self, tunnel: AsyncioTunnel, grace: float, after: float = 0.0) -> None:
        """Close a tunnel once its connections have ended."""
        if tunnel.lost is None:
            clock = _LoopClock(asyncio.get_running_loop())
            peer_retries = GO_AWAY in tunnel.accepted.capabilities
            drain = self._draining[tunnel] = SessionDrain(tunnel, clock=clock, grace=grace, peer_retries=peer_retries)
            drain.start(after)


class _LoopClock:
    """Adapts an asyncio event loop to the clock interface of Twisted, for code that runs on both."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.seconds = loop.time
        self.callLater = loop.call_later
