"""The metrics of the proxy port. Metrics that Piko also has use Piko's names, with the prefix ``pico``."""

from __future__ import annotations

from typing import Final

from pico.base.metrics import Metrics, status_label
from pico.net.http.access_log import RequestMetricFamilies
from pico.net.http.exchange import Exchange

#: The values of the label that says why a request was refused.
REFUSALS: Final = (
    "method",
    "path",
    "endpoint",
    "authorization",
    "limit",
    "body malformed",
    "body too large",
    "body slow",
)

#: The values of the label that says how a request's wait for an upstream ended.
WAITS: Final = ("found", "again", "none", "gone", "full")


class ProxyMetrics:
    """Counts the proxy port's finished, refused and retried requests, and the requests that waited for an upstream."""

    def __init__(self, metrics: Metrics) -> None:
        self.families = RequestMetricFamilies(metrics, "pico_proxy")
        self.request_metrics = self.families.of()
        self._counting = metrics.counting
        self._upstream_requests = metrics.counter(
            "pico_upstreams_upstream_requests", "Requests sent to an upstream by this node."
        )
        self.retries = metrics.counter("pico_proxy_retries", "Requests that were sent to another upstream.")
        self._refusals = metrics.counters(
            "pico_proxy_refused_requests",
            "Refused requests, by reason: method, path, endpoint (missing or invalid), authorization, limit (of the "
            "tenant), body malformed, body too large, body slow.",
            ["reason"],
            [(reason,) for reason in REFUSALS],
        )
        self._waits = metrics.counters(
            "pico_proxy_waits",
            "Requests that waited because their endpoint recently lost its last upstream, by outcome: found (a new "
            "upstream), again (sent to an upstream that had refused), none (no upstream in time), gone (the client "
            "disconnected), full (proxy.max_pending reached, so there was no wait).",
            ["outcome"],
            [(outcome,) for outcome in WAITS],
        )
        self._malformed = metrics.counters(
            "pico_proxy_malformed_requests", "Malformed requests, by response status.", ["status"]
        )
        self.connections_refused = metrics.counter(
            "pico_proxy_connections_refused", "Connections refused because proxy.http.max_connections was reached."
        )
        self.idle_connections_closed = metrics.counter(
            "pico_proxy_idle_connections_closed",
            "Idle connections that were closed to accept new connections at the limit proxy.http.max_connections.",
        )

    def finished(self, exchange: Exchange, now: float) -> None:
        """Count an exchange that has ended."""
        self.request_metrics.finished(exchange, now)
        if exchange.backend is not None and self._counting:
            self._upstream_requests.value += 1

    def refused(self, reason: str) -> None:
        """Count a refused request; ``reason`` is one of :data:`REFUSALS`."""
        self._refusals[(reason,)].value += 1

    def waited(self, outcome: str) -> None:
        """Count a request that has stopped waiting for an upstream or was not allowed to wait; ``outcome`` is one of
        :data:`WAITS`.
        """
        self._waits[(outcome,)].value += 1

    def malformed(self, status: int) -> None:
        """Increment the metric of malformed HTTP requests, labelled with the error status that the client got."""
        self._malformed[(status_label(status),)].value += 1
