"""Holds requests while their endpoint, which recently lost its last upstream, waits for a new upstream.

A held request has not been sent, was refused without being processed, or is idempotent and was lost with its tunnel. No
more of its body is read than can be buffered for a retry. The request is sent as soon as an upstream is available, and
fails if there is still no upstream after ``proxy.wait_for_upstream``.

New upstreams are not always announced. A node may lose a tunnel and gain another so quickly that other nodes learn of
neither change, or learn of both before the node's refusal of a request arrives. Upstreams that refused a request are
therefore tried again, at most twice.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import Final, Protocol

from pico.base.names import EndpointKey
from pico.config.proxy import Proxy
from pico.net.deadlines import Deadlines
from pico.net.http.client import Backend, FailureKind
from pico.node.fair_table import FairTable
from pico.node.interfaces import ISelector
from pico.node.proxy.metrics import ProxyMetrics

#: The maximum number of lost endpoints that are tracked. At the limit, the tenant with the most entries loses its
#: oldest entry.
MAX_LOST: Final = 10_000

#: Seconds after a wait during which further refusals do not start a new wait, because the loss is not recent.
REFUSAL_COOLDOWN: Final = 5.0

#: Failures that mean that an upstream no longer serves the endpoint.
GONE: Final = frozenset(
    {FailureKind.NO_BACKEND, FailureKind.UNREACHABLE, FailureKind.NODE_UNREACHABLE, FailureKind.LOST}
)

#: The fraction of the waiting time after which a refused request is retried for the first time.
_EARLY_RETRY: Final = 0.3

#: A remaining wait shorter than this many seconds counts as over.
_ROUNDING: Final = 0.001


class Pending(Protocol):
    """A request or raw stream that can wait for an upstream. See :class:`~pico.net.http.exchange.Exchange`."""

    @property
    def endpoint(self) -> EndpointKey: ...
    @property
    def tried(self) -> Sequence[Backend]: ...
    @property
    def declined(self) -> int: ...
    def set_deadline(self, seconds: float) -> None: ...
    def resume(self, backend: Backend) -> None: ...
    def fail(self, kind: FailureKind) -> None: ...


class LostEndpoints:
    """Tracks the endpoints that recently lost their last upstream, and until when requests for them may wait.

    An endpoint is lost when its last known upstream disconnects, or its remaining upstreams refuse requests. Requests
    do not wait for endpoints that never existed or were lost longer ago.

    :ivar wait: the number of seconds that requests may wait after a loss; 0 disables waiting.
    :ivar all_until: the time until which requests may wait for any endpoint, even an unknown endpoint.
    """

    __slots__ = ("_limit", "_until", "all_until", "wait")

    def __init__(self, wait: float, limit: int = MAX_LOST) -> None:
        self._limit = limit
        self.all_until = 0.0
        self.wait = wait
        #: The end of each endpoint's wait, past or future, in ascending order.
        self._until: FairTable[EndpointKey, float] = FairTable()

    def __len__(self) -> int:
        return len(self._until)

    @property
    def limit(self) -> int:
        """How many endpoints can be remembered."""
        return self._limit if self.wait else 0

    def lost(self, key: EndpointKey, now: float) -> None:
        """Record that an endpoint's last upstream is gone, which starts the period in which its requests may wait for a
        new one.
        """
        if not self.wait:
            return
        self._until.pop(key)
        while self._until:
            oldest, until = next(iter(self._until.items()))
            if now < until + REFUSAL_COOLDOWN:
                break
            self._until.pop(oldest)
        if len(self._until) >= self._limit:
            self._until.pop(self._until.oldest(self._until.displaced_by(key.tenant)))
        self._until.put(key.tenant, key, now + self.wait)

    def refused(self, key: EndpointKey, now: float) -> float | None:
        """Record that an upstream refused a request. Unless that happened recently, this starts the period in which the
        endpoint's requests may wait for a new upstream.

        :return: see :meth:`until`.
        """
        until = self._until.get(key)
        if until is None or now >= until + REFUSAL_COOLDOWN:
            self.lost(key, now)
        return self.until(key, now)

    def served(self, key: EndpointKey) -> None:
        """Forget the loss of an endpoint: it has an upstream again."""
        self._until.pop(key)

    def is_recent(self, key: EndpointKey, now: float) -> bool:
        """Return whether an endpoint was lost so recently that requests for it may still wait."""
        return now < self._until.get(key, 0.0)

    def until(self, key: EndpointKey, now: float) -> float | None:
        """Until when requests for an endpoint may wait; ``None`` if they may not."""
        until = max(self._until.get(key, 0.0), self.all_until)
        return until if now < until else None


class PendingRequests:
    """Holds exchanges until an upstream is available or their waiting time has run out."""

    def __init__(
        self,
        *,
        selector: ISelector,
        is_served: Callable[[EndpointKey], bool],
        has_tunnel: Callable[[EndpointKey], bool],
        take_over: Callable[[object], bool],
        proxy: Proxy,
        deadlines: Deadlines,
        proxy_metrics: ProxyMetrics,
    ) -> None:
        """:param is_served: returns whether any node, including this node, is known to serve an endpoint.
        :param has_tunnel: returns whether this node has a tunnel for an endpoint.
        :param take_over: is offered each exchange before it is resumed, and returns whether it holds the exchange now.
        """
        self._selector = selector
        self._is_served = is_served
        self._has_tunnel = has_tunnel
        self._proxy = proxy
        self._clock = deadlines.clock
        self._turn = deadlines.turn
        self._proxy_metrics = proxy_metrics
        self._lost = LostEndpoints(proxy.wait_for_upstream)
        #: The pending exchanges, each with the failure to report if no upstream becomes available.
        self._pending: FairTable[Pending, FailureKind] = FairTable()
        #: The endpoints that gained an upstream in this reactor iteration.
        self._announced: set[EndpointKey] = set()
        self._take_over = take_over

    def __len__(self) -> int:
        return len(self._pending)

    def configure(self, proxy: Proxy) -> None:
        """Use these settings for endpoints that are lost from now on."""
        self._proxy = proxy
        self._lost.wait = proxy.wait_for_upstream

    def is_known(self, key: EndpointKey) -> bool:
        """Whether an endpoint is served, or has only just lost its last upstream."""
        return self._is_served(key) or self._lost.is_recent(key, self._clock.seconds())

    def expect_agents(self) -> None:
        """For one waiting period, let requests wait for any endpoint, because agents are about to connect."""
        self._lost.all_until = self._clock.seconds() + self._lost.wait

    # Called by the intermediary

    def add(self, exchange: Pending, refused: FailureKind | None = None) -> bool:
        """Hold an exchange if its endpoint recently lost its last upstream.

        :param refused: why the request failed at the last upstream that was tried; ``None`` if there was no upstream.
        :return: whether the exchange is now being held.
        """
        key = exchange.endpoint
        now = self._clock.seconds()
        if refused is None:
            until = self._lost.until(key, now)
        elif refused in GONE and not exchange.declined and not self._has_tunnel(key):
            until = self._lost.refused(key, now)
        else:
            until = None
        if until is None:
            return False
        if len(self._pending) >= self._proxy.max_pending:
            if self._pending.displaced_by(key.tenant) == key.tenant:
                self._proxy_metrics.waited("full")
                return False
            self._turn.at_end(self._evict)
        self._pending.put(key.tenant, exchange, refused or FailureKind.NO_BACKEND)
        self._set_deadline(exchange, until - now)
        return True

    def cancel(self, exchange: Pending) -> None:
        """Forget an exchange whose client is gone."""
        self._pending.pop(exchange)
        self._proxy_metrics.waited("gone")

    def timed_out(self, exchange: Pending) -> None:
        """Handle the timer of a request that is waiting for an upstream: try again, or fail the request if its time is
        over.
        """
        kind = self._pending[exchange]
        now = self._clock.seconds()
        until = self._lost.until(exchange.endpoint, now)
        # Finding out again that a node is unreachable takes too long.
        if kind is not FailureKind.NODE_UNREACHABLE and self._resume(exchange):
            return
        if until is not None:
            self._set_deadline(exchange, until - now)
            return
        self._pending.pop(exchange)
        self._proxy_metrics.waited("none")
        exchange.fail(kind)

    # Changes of upstreams, from the registry and from gossip

    def served(self, keys: Iterable[EndpointKey]) -> None:
        """Resume requests for endpoints that gained an upstream."""
        if not self._pending and not len(self._lost):
            return  # the usual case, and there may be very many keys
        for key in keys:
            self._lost.served(key)
            if self._pending:
                if not self._announced:
                    # Not now: a tunnel is registered slightly before streams can be opened in it.
                    self._turn.at_end(self._resume_announced)
                self._announced.add(key)

    def lost(self, keys: Sequence[EndpointKey]) -> None:
        """Let requests for these endpoints, which have each lost an upstream, wait for a new one. Endpoints that are
        still served are skipped.
        """
        now = self._clock.seconds()
        for key in islice(keys, self._lost.limit):
            if not self._is_served(key):
                self._lost.lost(key, now)

    def _evict(self) -> None:
        """Enforce ``proxy.max_pending`` by failing the oldest requests of the tenant that has the most waiting."""
        while len(self._pending) > self._proxy.max_pending:
            exchange = self._pending.oldest(self._pending.displaced_by())
            kind = self._pending[exchange]
            self._pending.pop(exchange)
            self._proxy_metrics.waited("full")
            exchange.fail(kind)

    def _resume_announced(self) -> None:
        announced = self._announced
        self._announced = set()
        for exchange in list(self._pending):
            if exchange.endpoint in announced and exchange in self._pending:
                self._resume(exchange)

    def _resume(self, exchange: Pending) -> bool:
        """Send a held request if an upstream is available, preferring upstreams that have not refused the request.

        :return: whether the request was sent.
        """
        key = exchange.endpoint
        outcome = "found"
        upstream = self._selector.choose(key, exchange.tried)
        if upstream is None and exchange.tried:
            outcome = "again"
            upstream = self._selector.choose(key, ())
        if upstream is None:
            return False
        self._pending.pop(exchange)
        self._proxy_metrics.waited(outcome)
        if self._take_over(exchange):
            return True
        if exchange.tried:
            self._proxy_metrics.retries.value += 1
        exchange.resume(upstream)
        return True

    def _set_deadline(self, exchange: Pending, left: float) -> None:
        early = left - (1 - _EARLY_RETRY) * self._proxy.wait_for_upstream
        # Rounding may leave a tiny remainder of either interval.
        exchange.set_deadline(early if early > _ROUNDING else max(left, _ROUNDING))
