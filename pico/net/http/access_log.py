"""The access log, and metrics of the same requests.

The log has one line per request, and one for each connection that sent something else.

Events bypass :class:`twisted.logger.Logger`, which would cost more than everything else here, and go to its publisher.
An event holds the exchange, and is only made into a record when its line is written: that is cheaper for many at once
(see :mod:`pico.base.log.observer`). Nothing is made for lines that the log's level suppresses.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from typing import Final, cast

from twisted.logger import ILogObserver, LogEvent, LogLevel, globalLogPublisher

from pico.base.log.observer import RECORD, Threshold
from pico.base.log.records import AccessRecord
from pico.base.log.text import COMPLETE, Names, Redaction, cut, request_text
from pico.base.metrics import (
    LATENCY_BUCKETS,
    MAX_SERIES,
    OTHER,
    SIZE_BUCKETS,
    Histogram,
    Metrics,
    Number,
    method_label,
    status_label,
)
from pico.base.names import OWN_PATH
from pico.config.sections import AccessLog, HeaderLists, Log
from pico.net.http.client import FailureKind
from pico.net.http.exchange import Exchange
from pico.wire.events import Value
from pico.wire.http1.headers import Header

#: The maximum logged lengths of a path, a header value and a method, and the maximum number of logged headers per
#: message. Headers whose names are longer than ``MAX_VALUE`` are not logged.
MAX_PATH: Final = 2048
MAX_VALUE: Final = 512
MAX_METHOD: Final = 32
MAX_HEADERS: Final = 64


class HeaderFilter:
    """Selects the headers to log by an allow list or a block list. Without either list, no header is logged."""

    def __init__(self, lists: HeaderLists) -> None:
        self._allowed = Names(lists.allow_list)
        self._blocked = Names(lists.block_list)

    def __bool__(self) -> bool:
        """Whether any header is logged."""
        return bool(self._allowed) or bool(self._blocked)

    def __contains__(self, name: str) -> bool:
        if self._allowed:
            return name in self._allowed
        return bool(self._blocked) and name not in self._blocked


class LoggedRoute(Value):
    """The access log fields that say who sent a request and where it was forwarded; see
    :class:`pico.base.log.records.AccessRecord`.
    """

    __match_args__ = ("client", "endpoint", "tunnel", "service", "node", "route")
    __slots__ = __match_args__

    def __init__(
        self, client: str, endpoint: str = "", tunnel: str = "", service: str = "", node: str = "", route: str = ""
    ) -> None:
        self.client = client
        self.endpoint = endpoint
        self.tunnel = tunnel
        self.service = service
        self.node = node
        self.route = route


class AccessLogger:
    """Writes the access log.

    :ivar on: whether any request may be logged. If not, callers can skip taking timestamps.
    """

    def __init__(self, config: AccessLog, log: Log, subsystem: str, publish: ILogObserver = globalLogPublisher) -> None:
        """:param log: settings of the program's log, which writes the lines."""
        self._subsystem = subsystem
        self._publish = publish
        self._redaction = Redaction(log.redact)
        self._request_headers = HeaderFilter(config.request_headers)
        self._response_headers = HeaderFilter(config.response_headers)
        self._any_headers = bool(self._request_headers) or bool(self._response_headers)
        threshold = Threshold(log.level, log.subsystems)

        def written(level: str) -> LogLevel | None:
            if config.disable or not threshold.passes(level, subsystem):
                return None
            return cast(LogLevel, LogLevel.levelWithName(level))

        self._level = written(config.level)
        self._error_level = written(config.level if config.level not in ("debug", "info") else "warn")
        self.on = self._level is not None or self._error_level is not None

    def wants(self, status: int) -> bool:
        """Whether a response with a status is logged."""
        return (self._error_level if status >= 500 else self._level) is not None

    def write(self, exchange: Exchange, now: float, route_of: Callable[[Exchange], LoggedRoute]) -> None:
        """Log an exchange that has ended. Call this only if :meth:`wants` returns true for its status.

        :param now: the current time, on the same clock as ``exchange.started``.
        :param route_of: returns the route of the exchange. It is called later, when the line is formatted.
        """
        event = self._event(exchange.status, "{log_record}")
        event[RECORD] = _Ended(self, exchange, now, route_of)
        self._publish(event)

    def write_record(self, record: AccessRecord) -> None:
        """Log a prepared record, such as that of a TCP connection. Call this only if :meth:`wants` returns true."""
        event = self._event(record.status, "{log_record}")
        event[RECORD] = record
        self._publish(event)

    def write_refused(self, route: LoggedRoute, status: int, reason: str) -> None:
        """Log input that was rejected as not being a valid request. Call this only if :meth:`wants` returns true.

        Clients can cause such lines at almost no cost, so the log's repeat limit applies to them.

        :param reason: the reason, from a small fixed set of strings.
        """
        # In the columns of a request's line.
        source = "{endpoint} {client}" if route.endpoint else "- {client}"
        event = self._event(status, f"- - {{status}} {source} ({{reason}})")
        event.update(status=status, reason=reason, client="-")
        event.update({name: getattr(route, name) for name in LoggedRoute.__match_args__ if getattr(route, name)})
        self._publish(event)

    def record(self, exchange: Exchange, now: float, route: LoggedRoute) -> AccessRecord:
        """Make the record of an exchange; see :meth:`write`."""
        response = exchange.response
        caller = exchange.caller
        return AccessRecord(
            client=route.client,
            method=_method_of(exchange),
            path=self.path_of(exchange),
            status=exchange.status,
            endpoint=route.endpoint,
            tenant=exchange.endpoint.tenant,
            tunnel=route.tunnel,
            service=route.service,
            route=route.route,
            node=route.node,
            request_bytes=exchange.bytes_in,
            response_bytes=exchange.bytes_out,
            head_seconds=round(exchange.responded - exchange.started, 6) if exchange.responded else None,
            seconds=round(now - exchange.started, 6),
            retries=max(0, exchange.attempts - 1),
            ended=_end_of(exchange),
            rule=exchange.rule,
            subject=caller.subject if caller is not None else "",
            token_id=caller.token_id if caller is not None else "",
            request_id=exchange.request_id.decode("ascii"),
            request_headers=self._headers(exchange.head.headers, self._request_headers),
            response_headers=self._headers(response.headers, self._response_headers) if response is not None else None,
        )

    def text(self, exchange: Exchange, now: float, route: LoggedRoute) -> str:
        """Format the log line of an exchange directly, which takes half as long as building its record."""
        if self._any_headers:
            return str(self.record(exchange, now, route))
        caller = exchange.caller
        return request_text(
            _method_of(exchange),
            self.path_of(exchange),
            exchange.status,
            route.endpoint,
            route.client,
            now - exchange.started,
            exchange.bytes_out,
            max(0, exchange.attempts - 1),
            _end_of(exchange),
            exchange.request_id.decode("ascii"),
            None,
            None,
            exchange.rule,
            route.route,
            caller.subject if caller is not None else "",
            caller.token_id if caller is not None else "",
        )

    def _event(self, status: int, text: str) -> LogEvent:
        return {
            "log_level": self._error_level if status >= 500 else self._level,
            "log_namespace": self._subsystem,
            "log_time": time.time(),
            "log_format": text,
        }

    def path_of(self, exchange: Exchange) -> str:
        """The path and query of a request as the log shows them."""
        path = exchange.head.path
        # What logs visitors in stands in the queries of these.
        return self._redaction.excerpt(path.partition(b"?")[0] if path.startswith(OWN_PATH) else path, MAX_PATH)

    def _headers(self, headers: Sequence[Header], selected: HeaderFilter) -> Mapping[str, list[str]] | None:
        if not selected:
            return None
        logged: dict[str, list[str]] = {}
        for header in headers[:MAX_HEADERS]:
            name = header.name.decode("ascii")
            if len(name) <= MAX_VALUE and name in selected:
                logged.setdefault(name, []).append(self._redaction.header(name, header.value, MAX_VALUE))
        return logged


class _Ended:
    """A finished exchange inside a log event, which is formatted only when the event is written."""

    __slots__ = ("_exchange", "_logger", "_now", "_route_of")

    def __init__(
        self, logger: AccessLogger, exchange: Exchange, now: float, route_of: Callable[[Exchange], LoggedRoute]
    ) -> None:
        self._logger = logger
        self._exchange = exchange
        self._now = now
        self._route_of = route_of

    def record(self) -> AccessRecord:
        return self._logger.record(self._exchange, self._now, self._route_of(self._exchange))

    def __str__(self) -> str:
        return self._logger.text(self._exchange, self._now, self._route_of(self._exchange))


def _method_of(exchange: Exchange) -> str:
    return cut(exchange.head.method.decode("ascii"), MAX_METHOD)


def _end_of(exchange: Exchange) -> str:
    return COMPLETE if exchange.failure is None else exchange.failure.value


class RequestMetricFamilies:
    """The Prometheus metric families for HTTP requests. Their name suffixes, labels and buckets match Piko's."""

    def __init__(self, metrics: Metrics, prefix: str, labels: Sequence[str] = ()) -> None:
        """:param labels: names of additional labels, whose values must come from a bounded set."""
        self.counting = metrics.counting
        self._by_labels: dict[tuple[str, ...], RequestMetrics] = {}
        metrics.gauges(
            f"{prefix}_requests_in_flight",
            "Requests without a complete response yet.",
            labels,
            lambda: [(values, request_metrics.in_flight) for values, request_metrics in self._by_labels.items()],
        )
        by_kind = ["status", "method", *labels]
        self.totals = metrics.counters(
            f"{prefix}_requests", "Finished requests; unregistered statuses and methods are `other`.", by_kind
        )
        self.latencies = metrics.histograms(
            f"{prefix}_request_latency_seconds",
            "Time from the request head to the end of the response.",
            by_kind,
            LATENCY_BUCKETS,
        )
        self.request_sizes = metrics.histograms(
            f"{prefix}_request_size_bytes", "Size of request bodies.", labels, SIZE_BUCKETS
        )
        self.response_sizes = metrics.histograms(
            f"{prefix}_response_size_bytes", "Size of response bodies.", labels, SIZE_BUCKETS
        )
        self.failures = metrics.counters(
            f"{prefix}_failures", "Requests without a complete response from a service.", ["reason", *labels]
        )

    def sums(self) -> tuple[int, int]:
        """Return the number of finished requests, and the number of requests with a 5xx status."""
        errors = sum(number.value for labels, number in self.totals.items() if labels[0][0] == "5")
        return int(sum(number.value for number in self.totals.values())), int(errors)

    def of(self, *values: str) -> RequestMetrics:
        """Return the request metrics for the given values of the additional labels."""
        if values not in self._by_labels and len(self._by_labels) >= MAX_SERIES:
            values = (OTHER,) * len(values)  # The endpoints of an agent can come and go without limit.
        request_metrics = self._by_labels.get(values)
        if request_metrics is None:
            request_metrics = self._by_labels[values] = RequestMetrics(self, values)
        return request_metrics


class RequestMetrics:
    """Records finished HTTP requests in the Prometheus metrics.

    :ivar in_flight: incremented by the caller when an exchange begins.
    """

    __slots__ = ("_by_kind", "_failures", "_families", "_labels", "_request_size", "_response_size", "in_flight")

    def __init__(self, families: RequestMetricFamilies, labels: tuple[str, ...]) -> None:
        self._families = families
        self._labels = labels
        self._by_kind: dict[tuple[int, bytes], tuple[Number, Histogram]] = {}
        self._request_size = families.request_sizes[labels]
        self._response_size = families.response_sizes[labels]
        # All begin at zero, so that the first failure is seen as an increase.
        self._failures = {kind: families.failures[(kind.value, *labels)] for kind in FailureKind}
        self.in_flight = 0

    def finished(self, exchange: Exchange, now: float) -> None:
        """Count an exchange that has ended."""
        self.in_flight -= 1
        if not self._families.counting:
            return
        kind = (exchange.status, exchange.head.method)
        total, latency = self._by_kind.get(kind) or self._add(kind)
        total.value += 1
        latency.observe(now - exchange.started)
        if exchange.bytes_in:
            self._request_size.observe(exchange.bytes_in)
        else:
            self._request_size.counts[0] += 1  # most requests, so without a call
        self._response_size.observe(exchange.bytes_out)
        if exchange.failure is not None:
            self._failures[exchange.failure].value += 1

    def _add(self, kind: tuple[int, bytes]) -> tuple[Number, Histogram]:
        status = status_label(kind[0])
        method = method_label(kind[1])
        labels = (status, method, *self._labels)
        series = (self._families.totals[labels], self._families.latencies[labels])
        if OTHER not in (status, method):
            # Clients and services can invent any number of the others.
            self._by_kind[kind] = series
        return series
