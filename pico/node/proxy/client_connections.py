"""Tracks a port's client connections, knows which are idle, and closes them when the port drains."""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

from twisted.internet.defer import Deferred, succeed

from pico.net.deadlines import Deadline, Deadlines
from pico.net.http.server import HTTPConnection
from pico.net.waiters import Waiters

#: Seconds of idleness after which a draining port closes a connection. A request that is sent at that very moment is
#: lost, and load balancers do not retry a POST. This race is unlikely on a connection that is rarely used.
DRAIN_IDLE: Final = 3.0

#: Seconds between checks for idle connections while the port drains.
_DRAIN_INTERVAL: Final = 0.25

#: The maximum number of idle connections that are examined when one has to be evicted for a new connection.
_MAX_SKIPPED: Final = 32


class ClientConnections:
    """The client connections of a port.

    :ivar idle: the connections without a request in progress, each with the time when it became idle, oldest first.
        HTTP/2 streams are listed from the end of their response until they close, but are never in ``open``.
    :ivar open: all connections.
    """

    def __init__(self, deadlines: Deadlines) -> None:
        self._clock = deadlines.clock
        self._disconnected = Waiters[None]()
        self._drain_deadline: Deadline = deadlines.watch(self._close_rarely_used)
        self._drain_idle = DRAIN_IDLE
        self._keep_alive = True
        self.idle: OrderedDict[HTTPConnection, float] = OrderedDict()
        self.open: set[HTTPConnection] = set()

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return len(self.open)

    @property
    def is_draining(self) -> bool:
        """Whether connections are closed after their next response."""
        return not self._keep_alive

    # ConnectionCounter, for clients that use HTTP/2

    def connection_idle(self, connection: HTTPConnection) -> None:
        self.open.add(connection)
        self.idle[connection] = self._clock.seconds()
        if not self._keep_alive:
            connection.close_after_next_response()

    def connection_busy(self, connection: HTTPConnection) -> None:
        self.idle.pop(connection, None)

    def connection_closed(self, connection: HTTPConnection) -> None:
        self.open.discard(connection)
        self.idle.pop(connection, None)
        if not self.open:
            self._disconnected.notify(None)

    def close_idle(self) -> bool:
        """Close the connection that has been idle longest; return whether there was one."""
        for _ in range(min(len(self.idle), _MAX_SKIPPED)):
            server, _ = self.idle.popitem(last=False)
            if server not in self.open:
                continue
            if server.close_if_idle():
                # It no longer counts, although closing takes until the reactor's next turn or longer.
                self.open.discard(server)
                return True
            # A request has arrived, or the last response was not read yet.
            self.idle[server] = self._clock.seconds()
        return False

    # Draining

    def stop_keep_alive(self) -> None:
        """Close each connection after its next response; idle connections stay open."""
        self._keep_alive = False
        for server in self.open:
            server.close_after_next_response()

    def resume_keep_alive(self) -> None:
        """Keep new connections alive again."""
        self._keep_alive = True

    def drain(self, grace_period: float) -> None:
        """Close each connection once it has been idle for :data:`DRAIN_IDLE` seconds.

        Busier connections close after their next response, which tells the client so. A new connection has the same
        time for its first request, because the TLS handshake of a distant client takes several round trips.

        :param grace_period: seconds until :meth:`abort` is called.
        """
        self._drain_idle = min(DRAIN_IDLE, grace_period / 2)
        self._close_rarely_used()

    def _close_rarely_used(self) -> None:
        before = self._clock.seconds() - self._drain_idle
        for server in [server for server, since in self.idle.items() if since <= before]:
            del self.idle[server]
            server.close_when_idle()
        if self.open:
            self._drain_deadline.set(_DRAIN_INTERVAL)

    def abort(self) -> None:
        """Drop all connections now, after :meth:`drain`."""
        self._drain_deadline.cancel()
        for server in list(self.open):
            server.abort()

    def when_empty(self) -> Deferred[None]:
        """Wait until no client is connected."""
        return self._disconnected.wait() if self.open else succeed(None)
