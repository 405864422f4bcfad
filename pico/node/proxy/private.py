"""Reports each use of a private endpoint by a client of this node."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, cast

from pico.net.deadlines import Deadlines
from pico.net.http.exchange import Exchange, Stage
from pico.node.interfaces import Identity, PrivateUse, PrivateUseReports
from pico.node.proxy.attempt import Attempt, attempt_of
from pico.node.proxy.authorizer import Authorizer
from pico.tunnel.stream_pool import StreamPool
from pico.wire.http1.events import Framing

#: A response is long if it lasts from one sweep to the next. This is the interval of the sweeps in seconds.
SWEEP_INTERVAL: Final = 1.0


class PrivateUses:
    """The connections to private endpoints. A long response counts as a connection, and a short one as a request."""

    def __init__(self, authorizer: Authorizer, deadlines: Deadlines) -> None:
        self.reports = PrivateUseReports()
        self._authorizer = authorizer
        self._clock = deadlines.clock
        self._open: dict[object, PrivateUse] = {}
        #: The responses that are not long yet, and whether a sweep has seen each of them.
        self._responses: dict[Exchange, bool] = {}
        self._sweeper = deadlines.watch(self._sweep)
        self._is_sweeping = False

    def opened(
        self,
        connection: object,
        attempt: Attempt,
        agent: str,
        protocol: str,
        started: float,
        transferred: Callable[[], tuple[int, int]],
    ) -> None:
        """Report an open connection, unless its endpoint is public or it has been reported before."""
        if attempt.token is not None and self._authorizer.is_private(attempt.key) and connection not in self._open:
            use = _make_use(attempt, agent, protocol, self._clock.seconds() - started, transferred)
            self._open[connection] = use
            self.reports.opened.notify(use)

    def closed(self, connection: object) -> None:
        use = self._open.pop(connection, None)
        if use is not None:
            self.reports.closed.notify(use)

    def open_exchange(self, exchange: Exchange, protocol: str) -> None:
        """Report an upgraded connection or a long response."""

        def transferred() -> tuple[int, int]:
            splice = exchange.splice if exchange.stage is Stage.SWITCHED else None
            if splice is None:
                return exchange.bytes_in, exchange.bytes_out
            return exchange.bytes_in + splice.left.received, exchange.bytes_out + splice.right.received

        if self._authorizer.is_private(exchange.endpoint):
            self.opened(exchange, attempt_of(exchange), _agent_of(exchange), protocol, exchange.started, transferred)

    def responding(self, exchange: Exchange) -> None:
        """Note that a response has begun, or that its endpoint may have become private."""
        if exchange.stage is Stage.SWITCHED:
            self.open_exchange(exchange, "upgrade")
        elif self._authorizer.is_private(exchange.endpoint) and exchange not in self._responses:
            self._responses[exchange] = False
            if not self._is_sweeping:
                self._is_sweeping = True
                self._sweeper.set(SWEEP_INTERVAL)

    def _sweep(self) -> None:
        responses = self._responses
        self._responses = {}
        for exchange, was_seen in responses.items():
            head = exchange.response
            if not was_seen:
                self._responses[exchange] = True
            elif head is not None and not attempt_of(exchange).is_watched:
                self._authorizer.watch(exchange, expires=head.framing is not Framing.LENGTH)
                self.open_exchange(exchange, "http")
        self._is_sweeping = bool(self._responses)
        if self._is_sweeping:
            self._sweeper.set(SWEEP_INTERVAL)

    def finished(self, exchange: Exchange, now: float) -> None:
        """Report the end of a request or an upgraded connection whose client has a token."""
        if self._responses:
            self._responses.pop(exchange, None)
        if self._open and exchange in self._open:
            self.closed(exchange)
        elif exchange.connection is not None and self._authorizer.is_private(exchange.endpoint):
            sizes = (exchange.bytes_in, exchange.bytes_out)
            age = now - exchange.started
            use = _make_use(attempt_of(exchange), _agent_of(exchange), "http", age, lambda: sizes)
            self.reports.requested.notify(use)


def _make_use(
    attempt: Attempt, agent: str, protocol: str, age: float, transferred: Callable[[], tuple[int, int]]
) -> PrivateUse:
    agent_id, _, name = agent.partition(" ")
    caller = cast(Identity, attempt.token).caller
    return PrivateUse(
        attempt.key, agent_id, name, caller.subject, caller.token_id, attempt.client, protocol, transferred, age
    )


def _agent_of(exchange: Exchange) -> str:
    connection = exchange.connection
    # Every upstream is a pool. Checking that would be slow, because its class is abstract.
    if connection is None:
        return ""
    return cast(StreamPool, connection.backend).agent_of(connection.tunnel_number)
