"""Reports each use of a private endpoint by a client of this node to an observer."""

from __future__ import annotations

from collections.abc import Callable
from typing import cast

from pico.base.names import EndpointKey
from pico.net.http.exchange import Exchange, Stage
from pico.node.interfaces import PrivateObserver, PrivateUse
from pico.tunnel.stream_pool import StreamPool
from pico.wire.link_streams import Caller


class PrivateUses:
    """The private endpoints, and the connections to them.

    :ivar keys: the private endpoints of all nodes; see :class:`pico.node.upstream.privacy.Privacy`.
    :ivar observer: is told about each use.
    """

    def __init__(self) -> None:
        self.keys: set[EndpointKey] = set()
        self.observer = PrivateObserver()
        self._open: dict[object, PrivateUse] = {}

    def opened(
        self,
        connection: object,
        key: EndpointKey,
        agent: str,
        caller: Caller,
        client: str,
        protocol: str,
        transferred: Callable[[], tuple[int, int]],
    ) -> None:
        """Report an open connection, unless its endpoint is public or it has been reported before."""
        if key in self.keys and connection not in self._open:
            agent_id, _, name = agent.partition(" ")
            use = PrivateUse(key, agent_id, name, caller.subject, caller.token_id, client, protocol, transferred)
            self._open[connection] = use
            self.observer.opened(use)

    def closed(self, connection: object) -> None:
        use = self._open.pop(connection, None)
        if use is not None:
            self.observer.closed(use)

    def upgraded(self, exchange: Exchange, caller: Caller, client: str) -> None:
        """Report a connection that switches to another protocol."""

        def transferred() -> tuple[int, int]:
            splice = exchange.splice if exchange.stage is Stage.SWITCHED else None
            more_in, more_out = (splice.left.received, splice.right.received) if splice is not None else (0, 0)
            return exchange.bytes_in + more_in, exchange.bytes_out + more_out

        if exchange.endpoint in self.keys:
            self.opened(exchange, exchange.endpoint, _agent_of(exchange), caller, client, "upgrade", transferred)

    def finished(self, exchange: Exchange, caller: Caller, client: str) -> None:
        """Report the end of a request or an upgraded connection."""
        if self._open and exchange in self._open:
            self.closed(exchange)
        elif exchange.connection is not None and exchange.endpoint in self.keys:
            agent_id, _, name = _agent_of(exchange).partition(" ")
            sizes = exchange.bytes_in, exchange.bytes_out
            key, subject = exchange.endpoint, caller.subject
            self.observer.requested(
                PrivateUse(key, agent_id, name, subject, caller.token_id, client, "http", lambda: sizes)
            )


def _agent_of(exchange: Exchange) -> str:
    connection = exchange.connection
    # Every upstream is a pool. Checking that would be slow, because its class is abstract.
    return cast(StreamPool, connection.backend).agent_of(connection.tunnel_number) if connection is not None else ""
