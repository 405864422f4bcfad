"""A local service that speaks HTTP/2, as gRPC requires."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IAddress, IProtocol, IStreamClientEndpoint
from twisted.internet.protocol import Factory
from twisted.python.failure import Failure

from pico.agent.http.backend import failure_kind
from pico.agent.http.listener import LIMITS
from pico.config.listener import ListenerConfig
from pico.net.deadlines import Deadlines
from pico.net.http.client import Backend, FailureKind, HTTPClientProtocol, Requester
from pico.net.http2.client import HTTP2ClientConnection
from pico.wire.http1.headers import HeaderCache
from pico.wire.http2.events import HTTP2Settings

#: The node enforces the configured limits. The stream window equals the initial window of a tunnel stream. The
#: connection window holds thousands of stream windows, so a client that does not read blocks no other request.
_SETTINGS: Final = HTTP2Settings(stream_window=262_144, connection_window=2**30, max_header_bytes=16_777_216)


class _ConnectionFactory(Factory):
    noisy = False

    def __init__(self, make_connection: Callable[[], HTTP2ClientConnection]) -> None:
        self._make_connection = make_connection

    def buildProtocol(self, addr: IAddress | None) -> IProtocol:  # type: ignore[override]
        # Twisted's own method wants a subclass of its Protocol.
        return self._make_connection()


class HTTP2Backend(Backend):
    """A backend that multiplexes requests over HTTP/2 connections to the local service.

    A new connection is opened when no open connection accepts another stream. Requests wait for it in order.

    :ivar dials: the number of connection attempts.
    :ivar pool_hits: the number of requests that used an open connection.
    """

    def __init__(
        self, endpoint: IStreamClientEndpoint, make_connection: Callable[[HTTP2Backend], HTTP2ClientConnection]
    ) -> None:
        """:param endpoint: the client endpoint that connects to the service. It must have a connect timeout."""
        self._endpoint = endpoint
        self._connections: list[HTTP2ClientConnection] = []
        #: A connection that is being made, until it is ready.
        self._dialling: Deferred[IProtocol] | None = None
        self._factory = _ConnectionFactory(lambda: make_connection(self))
        self._stopped = False
        self._waiting: dict[Requester, None] = {}
        self.dials = 0
        self.in_flight = 0
        self.pool_hits = 0

    @property
    def idle(self) -> int:
        """Open connections without a request."""
        return sum(not connection.streams for connection in self._connections)

    def acquire(self, exchange: Requester, fresh: bool) -> None:
        self.in_flight += 1
        for connection in self._connections:
            if connection.available and not connection.may_be_ending:
                self.pool_hits += 1
                exchange.connected(connection.open(self))
                return
        self._waiting[exchange] = None
        if self._dialling is None:
            self._dial()

    def cancel(self, exchange: Requester) -> None:
        if exchange in self._waiting:
            del self._waiting[exchange]
            self.in_flight -= 1

    def release(self, client: HTTPClientProtocol) -> None:
        self.in_flight -= 1
        client.close()

    def idle_lost(self, client: HTTPClientProtocol) -> None:
        pass  # a stream is never idle

    def stop(self) -> None:
        """Close each connection after its last request."""
        self._stopped = True
        if self._dialling is not None:
            self._dialling.cancel()
        for connection in list(self._connections):
            connection.leave()

    # ConnectionOwner

    def connection_ready(self, connection: HTTP2ClientConnection) -> None:
        self._dialling = None
        self._connections.append(connection)
        while self._waiting and connection.available:
            exchange = next(iter(self._waiting))
            del self._waiting[exchange]
            exchange.connected(connection.open(self))
        if self._stopped:
            connection.leave()
        elif self._waiting and connection.streams:
            self._dial()
        else:
            self._refuse(FailureKind.OVERLOADED)

    def connection_closed(self, connection: HTTP2ClientConnection) -> None:
        if connection.ready:
            self._connections.remove(connection)
        else:
            self._dialling = None
            self._refuse(FailureKind.NO_HTTP2)

    def _dial(self) -> None:
        self.dials += 1
        self._dialling = self._endpoint.connect(self._factory)
        self._dialling.addErrback(self._failed)

    def _failed(self, reason: Failure) -> None:
        self._dialling = None
        self._refuse(failure_kind(reason))

    def _refuse(self, kind: FailureKind) -> None:
        """Fail all requests that wait for a connection."""
        for exchange in list(self._waiting):
            if exchange in self._waiting:
                self.cancel(exchange)
                exchange.unreachable(kind)


def make_http2_backend(
    endpoint: IStreamClientEndpoint, config: ListenerConfig, scheme: str, *, cache: HeaderCache, deadlines: Deadlines
) -> HTTP2Backend:
    """Create the HTTP/2 backend of an endpoint.

    :param scheme: the scheme of the service's URL.
    """

    def make_connection(backend: HTTP2Backend) -> HTTP2ClientConnection:
        return HTTP2ClientConnection(
            backend,
            scheme=scheme.encode("ascii"),
            cache=cache,
            limits=LIMITS,
            settings=_SETTINGS,
            timeout=config.timeout,
            idle_timeout=config.http_client.idle_conn_timeout,
            deadlines=deadlines,
        )

    return HTTP2Backend(endpoint, make_connection)
