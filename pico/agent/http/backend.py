"""Pooled connections to the local service."""

from __future__ import annotations

from typing import Final, cast

from twisted.internet import error
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectError, ConnectingCancelledError
from twisted.internet.interfaces import IAddress, IDelayedCall, IProtocol, IProtocolFactory, IStreamClientEndpoint
from twisted.python.failure import Failure
from zope.interface import implementer

from pico.net.deadlines import Deadline, Deadlines
from pico.net.http.client import FRESH, Backend, FailureKind, HTTPClientProtocol, Pool, Requester
from pico.net.http.exchange import Exchange
from pico.net.http1.client import HTTP1ClientProtocol
from pico.net.tls_endpoint import TLSFailed
from pico.tunnel.stream import TunnelStream
from pico.wire.http1.events import HTTP1Limits
from pico.wire.http1.headers import HeaderCache

#: Seconds after which a request on a new connection may be waiting for a worker of the service.
WORKER_WAIT: Final = 0.1

#: With more idle connections than this, the service is assumed to have enough workers.
MANY_WORKERS: Final = 8

#: The maximum number of requests that wait behind a limit on connections.
MAX_WAITING: Final = 1024

#: Seconds for which a closed connection still counts toward a limit, so that the service sees it end before the next.
CLOSE_WAIT: Final = 0.02


class ServiceBackend(Backend):
    """The local service. Owns its idle connections and those being established; an exchange owns the one it uses.

    Some services, such as development servers and microcontrollers, have one or a few workers, and each serves one
    connection until it is closed. An idle connection then blocks a worker, and a new one waits for it. So whenever a
    connection is made although others are idle, the oldest of them is closed first. If none is idle at that time, one
    is closed later, as long as the first response has not begun.

    If a kept connection gives no response, the service may have moved to another address. Then all that have been idle
    for longer are closed, so that only one request fails.

    :ivar dials: connections attempted.
    :ivar pool_hits: requests that reused a connection.
    """

    def __init__(
        self,
        endpoint: IStreamClientEndpoint,
        *,
        max_idle: int,
        idle_timeout: float,
        cache: HeaderCache,
        limits: HTTP1Limits,
        deadlines: Deadlines,
    ) -> None:
        """:param endpoint: the client endpoint that connects to the service. It must have a connect timeout."""
        self._endpoint = endpoint
        self._cache = cache
        self._limits = limits
        self._pool = Pool(size=max_idle, idle_timeout=idle_timeout, deadlines=deadlines)
        self._connecting: dict[Requester, Deferred[IProtocol]] = {}
        #: New connections that may not have received a response yet.
        self._untried: list[HTTPClientProtocol] = []
        self._worker_deadline: Deadline = deadlines.watch(self._free_workers)
        self.dials = 0
        self.in_flight = 0
        self.pool_hits = 0

    @property
    def idle(self) -> int:
        """Idle connections."""
        return len(self._pool)

    def acquire(self, exchange: Requester, fresh: bool) -> None:
        self.in_flight += 1
        if exchange.head.upgrade is None and exchange.attempts == 1:
            client = self._pool.take(FRESH if fresh else None)
            if client is not None:
                self.pool_hits += 1
                exchange.connected(client)
                return
        self._dial(exchange, self._pool.drop_oldest())

    def _dial(self, exchange: Requester, replaces: bool) -> None:
        """:param replaces: whether an idle connection was closed to free a worker for the new connection."""
        self.dials += 1
        connecting = self._endpoint.connect(_ClientFactory(self))
        self._connecting[exchange] = connecting
        connecting.addCallbacks(self._connected, self._failed, (exchange, replaces), {}, (exchange,), {})

    def reacquire(self, exchange: Requester, client: HTTPClientProtocol) -> None:
        self.in_flight += 1
        self.pool_hits += 1
        self._pool.discard(client)
        exchange.connected(client)

    def cancel(self, exchange: Requester) -> None:
        connecting = self._connecting.pop(exchange, None)
        if connecting is not None:
            self.in_flight -= 1
            connecting.cancel()

    def release(self, client: HTTPClientProtocol) -> None:
        self.in_flight -= 1
        if client.reusable:
            self._pool.put(client)
            return
        client.close()
        if client.carried > 1 and client.unanswered:
            self._pool.drop_before(client.idle_since)

    def idle_lost(self, client: HTTPClientProtocol) -> None:
        self._pool.discard(client)

    def stop(self) -> None:
        """Close idle connections, and keep none from now on."""
        self._pool.stop()
        self._worker_deadline.cancel()

    def make_client(self) -> HTTP1ClientProtocol:
        return HTTP1ClientProtocol(self, cache=self._cache, limits=self._limits)

    def _connected(self, protocol: IProtocol, exchange: Requester, replaces: bool) -> None:
        client = cast(HTTPClientProtocol, protocol)
        if self._connecting.pop(exchange, None) is None:
            client.close()
            return
        if not replaces:
            if not self._untried:
                self._worker_deadline.set(WORKER_WAIT)
            self._untried.append(client)
        try:
            exchange.connected(client)
        except Exception:
            # The Deferred would hide the error, and the request would wait for its timeout.
            stream = cast(object, exchange.server.transport) if isinstance(exchange, Exchange) else None
            if not isinstance(stream, TunnelStream):
                raise
            stream.broken()

    def _free_workers(self) -> None:
        """Close one idle connection for each new connection that still waits for its first response."""
        if len(self._pool) > MANY_WORKERS:
            self._untried.clear()
            return
        self._untried = [
            client for client in self._untried if client.awaits_first_response and not self._pool.drop_oldest()
        ]
        if self._untried:
            self._worker_deadline.set(WORKER_WAIT)

    def _failed(self, reason: Failure, exchange: Requester) -> None:
        if self._connecting.pop(exchange, None) is None:
            reason.trap(CancelledError, ConnectingCancelledError, ConnectError)
            return
        self.in_flight -= 1
        exchange.unreachable(failure_kind(reason))


class LimitedBackend(ServiceBackend):
    """A service that accepts only a few connections. Requests wait for a connection in the order of their arrival.

    Every connection counts: those that are being established, in use, upgraded, idle, or were just closed. A request
    waits until its client or the node cancels it, so the node's response timeout limits the wait.
    """

    def __init__(
        self,
        endpoint: IStreamClientEndpoint,
        *,
        max_connections: int,
        max_idle: int,
        idle_timeout: float,
        cache: HeaderCache,
        limits: HTTP1Limits,
        deadlines: Deadlines,
    ) -> None:
        super().__init__(
            endpoint, max_idle=max_idle, idle_timeout=idle_timeout, cache=cache, limits=limits, deadlines=deadlines
        )
        self._closing: list[IDelayedCall] = []
        self._deadlines = deadlines
        self._max_connections = max_connections
        #: The waiting requests, and whether each needs a fresh connection.
        self._waiting: dict[Requester, bool] = {}

    def acquire(self, exchange: Requester, fresh: bool) -> None:
        if len(self._waiting) >= MAX_WAITING:
            exchange.unreachable(FailureKind.OVERLOADED)
            return
        self._waiting[exchange] = fresh
        if len(self._waiting) == 1:
            self._serve_waiting()

    def cancel(self, exchange: Requester) -> None:
        if self._waiting.pop(exchange, None) is None:
            super().cancel(exchange)
            self._count_closed()
        self._wake()

    def release(self, client: HTTPClientProtocol) -> None:
        super().release(client)
        if not client.reusable:
            self._count_closed()
        self._wake()

    def stop(self) -> None:
        super().stop()
        while self._closing:
            self._closing.pop().cancel()
        self._wake()

    def _failed(self, reason: Failure, exchange: Requester) -> None:
        super()._failed(reason, exchange)
        self._wake()

    def _wake(self) -> None:
        # Not at once, because the connection that was released may still be delivering its events.
        if self._waiting:
            self._deadlines.call_soon(self._serve_waiting)

    def _serve_waiting(self) -> None:
        while self._waiting:
            exchange = next(iter(self._waiting))
            client = None
            if exchange.head.upgrade is None and exchange.attempts == 1:
                client = self._pool.take(FRESH if self._waiting[exchange] else None)
            if client is None and self.in_flight + len(self._pool) + len(self._closing) >= self._max_connections:
                if not self._closing and self._pool.drop_any():
                    self._count_closed()
                return
            del self._waiting[exchange]
            if client is None:
                self.in_flight += 1
                self._dial(exchange, False)
            else:
                self.reacquire(exchange, client)

    def _count_closed(self) -> None:
        self._closing.append(self._deadlines.clock.callLater(CLOSE_WAIT, self._closed))

    def _closed(self) -> None:
        self._closing = [call for call in self._closing if call.active()]
        self._serve_waiting()


def failure_kind(reason: Failure) -> FailureKind:
    """Classify the error of a failed attempt to connect to the service."""
    if reason.check(error.TimeoutError):
        return FailureKind.CONNECT_TIMEOUT
    return FailureKind.NO_TLS if reason.check(TLSFailed) else FailureKind.UNREACHABLE


@implementer(IProtocolFactory)
class _ClientFactory:
    def __init__(self, backend: ServiceBackend) -> None:
        self._backend = backend

    def buildProtocol(self, addr: IAddress | None) -> IProtocol | None:
        return self._backend.make_client()

    def doStart(self) -> None:
        pass

    def doStop(self) -> None:
        pass
