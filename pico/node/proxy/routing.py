"""Chooses the upstream of a request to an endpoint, or lets the request wait for an upstream."""

from __future__ import annotations

from typing import Literal

from twisted.internet.interfaces import IReactorTime

from pico.net.http.client import Backend, FailureKind
from pico.net.http.exchange import Exchange, Stage
from pico.node.interfaces import ISelector
from pico.node.proxy.metrics import ProxyMetrics
from pico.node.proxy.pending import PendingRequests
from pico.node.proxy.sticky import StickyVisitors


class RequestRouter:
    """Prefers the agent of a visitor's sticky cookie, and otherwise takes the selector's choice.

    A request waits either for its sticky agent, or for any upstream of an endpoint that has just lost its last one.
    """

    def __init__(
        self,
        selector: ISelector,
        sticky: StickyVisitors,
        pending: PendingRequests,
        proxy_metrics: ProxyMetrics,
        clock: IReactorTime,
    ) -> None:
        self._selector = selector
        self._sticky = sticky
        self._sticky_endpoints = sticky.endpoints
        self._pending = pending
        self._proxy_metrics = proxy_metrics
        self._clock = clock

    def choose(self, exchange: Exchange) -> Backend | Literal[Stage.PENDING] | None:
        """Choose an upstream of ``exchange.endpoint``; ``None`` if there is none, and the request may not wait."""
        key = exchange.endpoint
        if self._sticky_endpoints and key in self._sticky_endpoints:
            own = self._sticky.route(exchange)
            if own is not None:
                return own
        upstream = self._selector.choose(key, ())
        if upstream is not None:
            return upstream
        return Stage.PENDING if self._pending.add(exchange) else None

    def choose_again(
        self, exchange: Exchange, failed: Backend, kind: FailureKind
    ) -> Backend | Literal[Stage.PENDING] | None:
        """Choose another upstream for a request that failed at ``failed``, or let the request wait until an upstream
        connects.
        """
        failed.failed()
        own = self._sticky.route(exchange, kind)
        if own is not None:
            self._proxy_metrics.retries.value += 1
            return own
        if kind is FailureKind.TIMEOUT and self._sticky.is_at_own_agent(exchange):
            return None  # A slow agent still has the visitor's session.
        upstream = self._selector.choose(exchange.endpoint, exchange.tried)
        if kind is FailureKind.TIMEOUT and upstream is not None and upstream.is_avoided(self._clock.seconds()):
            return None  # It may be as slow as the first.
        if upstream is not None:
            self._proxy_metrics.retries.value += 1
            return upstream
        return Stage.PENDING if self._pending.add(exchange, kind) else None

    def timed_out(self, exchange: Exchange) -> None:
        """Handle the timer of a request that waits for an upstream."""
        if exchange not in self._sticky.waiting:
            self._pending.timed_out(exchange)
            return
        found_no_agent = not self._sticky.timed_out(exchange)
        if found_no_agent and not self._pending.add(exchange):
            exchange.fail(FailureKind.NO_BACKEND)

    def stop_waiting(self, exchange: Exchange) -> None:
        """Forget a request that waits for an upstream."""
        if self._sticky.waiting.pop(exchange, None) is None:
            self._pending.cancel(exchange)
