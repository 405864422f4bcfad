"""Middleware: the steps that a request passes on a node before it reaches its endpoint.

The proxy port calls its middleware in order, and has only the steps that the configuration needs, usually none. To add
a step, subclass :class:`Middleware`, and create it in ``ProxyPart._install_policy`` in
:mod:`pico.node.server.proxy`.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import ceil
from typing import Final, Literal

import attrs

from pico.base.names import TenantId
from pico.base.native import mypyc_attr
from pico.config.server import ServerConfig, tenant_limits
from pico.net.http.exchange import Exchange, Stage
from pico.net.http.responses import SHARED_LINES, Response, preflight_response
from pico.node.proxy.attempt import PROTECTED_HOST, Refusal
from pico.node.proxy.domains import HostRoute
from pico.node.proxy.headers import TrustedProxies
from pico.node.proxy.metrics import ProxyMetrics
from pico.node.proxy.responses import respond_with_error
from pico.wire.http1.events import ResponseHead

#: The burst that the rate limit allows, as the number of seconds' worth of requests.
BURST: Final = 1.0

#: The number of tenants from which the counters of idle tenants are discarded.
_MANY_TENANTS: Final = 1024


class RequestLimits:
    """Enforces one tenant's limits on concurrent requests and on requests per second.

    :ivar requests: the requests in flight, each represented by any hashable object.
    """

    __slots__ = ("_due", "_interval", "_max_in_flight", "requests")

    def __init__(self) -> None:
        self._due = 0.0
        self._interval = 0.0
        self._max_in_flight = 0
        self.requests: set[object] = set()

    def configure(self, max_in_flight: int, per_second: int) -> None:
        """Set the limits for new requests; 0 means unlimited."""
        self._max_in_flight = max_in_flight
        self._interval = 1 / per_second if per_second else 0.0

    def begin(self, request: object, now: float) -> int:
        """Count a request, unless it exceeds a limit.

        :return: after how many seconds the client may try again; 0 if the request is permitted.
        """
        if self._max_in_flight and len(self.requests) >= self._max_in_flight:
            return 1
        if self._interval:
            due = max(self._due, now) + self._interval
            early = due - now - BURST
            # Rounding must not cost a request.
            if early > self._interval / 1000:
                return max(1, ceil(early))
            self._due = due
        self.requests.add(request)
        return 0

    def end(self, request: object) -> None:
        """Stop counting a request as in flight. This does nothing if the request was never counted."""
        self.requests.discard(request)

    def is_idle(self, now: float) -> bool:
        """Return whether earlier requests no longer count against any limit."""
        return not self.requests and self._due <= now


@mypyc_attr(allow_interpreted_subclasses=True)
class Middleware:
    """One step in the proxy port's handling of requests. The default methods allow everything and change nothing."""

    __slots__ = ()

    def request(self, exchange: Exchange, route: HostRoute) -> Response | Literal[Stage.PENDING] | None:
        """Allow, answer or delay a request before an upstream is chosen.

        :param route: the request's candidate endpoints. ``exchange.endpoint`` is the first of them.
        :return: ``None`` to continue; a response to send instead of forwarding the request; or :attr:`Stage.PENDING` if
            the middleware will call :meth:`pico.node.proxy.port.ProxyPort.decided` within ``proxy.timeout``.
        """
        return None

    def reached(self, exchange: Exchange, route: HostRoute) -> Response | Literal[Stage.PENDING] | None:
        """Check a request again once ``exchange.endpoint`` is the endpoint that will really get it.

        That endpoint may be a later candidate of the route, or belong to the tenant of the client's token.

        :return: the same as :meth:`request`. After a pending decision, this method is called again.
        """
        return None

    def refuses(self, exchange: Exchange, route: HostRoute) -> bool:
        """Return whether to abort a request in progress, because of a reload, revocation or logout since it began."""
        return False

    def pending_received(self, exchange: Exchange) -> None:
        """Called when the body has arrived for a request on which this middleware has postponed its decision; see
        :attr:`Exchange.held`.
        """

    def pending_timed_out(self, exchange: Exchange) -> None:
        """Called when a request on which this middleware has postponed its decision reaches its deadline. Unless the
        middleware decides now, the request fails.
        """

    def own_path(self, exchange: Exchange) -> Response | Literal[Stage.PENDING] | None:
        """Answer a request for one of Pico's reserved paths, or return ``None`` to leave it to other middleware."""
        return None

    def request_lines(self, exchange: Exchange, lines: list[bytes]) -> list[bytes]:
        """Return the header lines to forward to the agent for a request.

        :param lines: the lines so far. The list may be modified, and the returned list must not be shared either.
        """
        return lines

    def response(self, exchange: Exchange, head: ResponseHead, lines: list[bytes]) -> list[bytes] | Response:
        """Return the header lines to forward to the client, or a response that replaces the service's response.

        :param lines: the lines so far. The list is not shared with other exchanges, so it may be modified.
        """
        return lines

    def own_response(self, exchange: Exchange, response: Response) -> Response:
        """Return what to send instead of a response that the node has made itself for a request to an endpoint."""
        return response

    def finished(self, exchange: Exchange) -> None:
        """Called when the exchange has ended, whatever this middleware has decided."""


class ErrorResponses:
    """Creates the responses to refused requests, and counts the refusals.

    :ivar page: the template of the operator's error page for browsers.
    :ivar trusted: the trusted proxies, which are needed to determine a client's address.
    """

    page = ""
    trusted: TrustedProxies

    def __init__(self, proxy_metrics: ProxyMetrics) -> None:
        self._proxy_metrics = proxy_metrics

    def count(self, label: str) -> None:
        """Count a refusal for which a middleware has created the response itself."""
        self._proxy_metrics.refused(label)

    def refusal(
        self,
        exchange: Exchange,
        status: int,
        error: str,
        detail: str = "",
        *,
        label: str,
        lines: Sequence[bytes] = (),
        close: bool = False,
    ) -> Response:
        """Count a refusal and return its error response.

        :param label: the ``reason`` label of the metric that counts refusals.
        """
        self._proxy_metrics.refused(label)
        return respond_with_error(exchange, status, error, detail, template=self.page, lines=lines, close=close)

    def unauthorized(self, exchange: Exchange, refusal: Refusal) -> Response:
        """Answer a request that the authorizer has refused. A CORS preflight request without a token is allowed."""
        status = refusal.status
        reason = refusal.reason
        detail = refusal.detail
        if refusal is PROTECTED_HOST or refusal.rule:
            exchange.rule = refusal.rule
            return self.refusal(exchange, status, reason, detail, label="authorization" if refusal.rule else "endpoint")
        response = preflight_response(exchange.head) or self.refusal(
            exchange, status, reason, detail, label="authorization", lines=SHARED_LINES
        )
        if not refusal.challenge:
            return response
        lines = [refusal.challenge if line == b"WWW-Authenticate: Bearer" else line for line in response.lines]
        return attrs.evolve(response, lines=lines)


class TenantLimits(Middleware):
    """The middleware that limits each tenant's concurrent requests and request rate.

    TCP and UDP streams count as requests. This middleware comes last, so that requests which the node refuses for
    another reason do not count.

    :ivar used: whether any tenant has such a limit.
    """

    __slots__ = ("_counted", "_errors", "_limits_of", "_sweep_at", "_tenants", "used")

    def __init__(self, errors: ErrorResponses, config: ServerConfig) -> None:
        #: The counters in which each request in flight has a slot.
        self._counted: dict[Exchange, RequestLimits] = {}
        self._errors = errors
        self._limits_of = tenant_limits(config)
        self._sweep_at = _MANY_TENANTS
        self._tenants: dict[TenantId, RequestLimits] = {}
        self.used = False
        self.configure(config)

    def configure(self, config: ServerConfig) -> None:
        """Apply the limits of this configuration to new requests."""
        self._limits_of = tenant_limits(config)
        every = [config.tenant_defaults, *[self._limits_of(tenant.id) for tenant in config.tenants]]
        self.used = any(each.max_requests_in_flight or each.max_requests_per_second for each in every)
        for tenant in list(self._tenants):
            self._update(tenant, self._tenants.pop(tenant))

    def of(self, tenant: TenantId, now: float) -> RequestLimits | None:
        """Return the counters of a tenant; ``None`` if its requests are not limited."""
        found = self._tenants.get(tenant)
        if found is not None or not self.used or not tenant:
            return found
        if len(self._tenants) >= self._sweep_at:
            self._tenants = {name: each for name, each in self._tenants.items() if not each.is_idle(now)}
            self._sweep_at = max(_MANY_TENANTS, 2 * len(self._tenants))
        return self._update(tenant, None)

    def _update(self, tenant: TenantId, counters: RequestLimits | None) -> RequestLimits | None:
        limits = self._limits_of(tenant)
        if not (limits.max_requests_in_flight or limits.max_requests_per_second):
            return None
        kept = self._tenants[tenant] = counters or RequestLimits()
        kept.configure(limits.max_requests_in_flight, limits.max_requests_per_second)
        return kept

    @property
    def is_needed(self) -> bool:
        """Whether a tenant has a limit, or a request still has a slot from before a reload."""
        return self.used or bool(self._counted)

    def reached(self, exchange: Exchange, route: HostRoute) -> Response | None:
        limits = self.of(exchange.endpoint.tenant, exchange.started)
        if limits is None or exchange in self._counted:
            return None
        wait = limits.begin(exchange, exchange.started)
        if not wait:
            self._counted[exchange] = limits
            return None
        detail = "the tenant of this endpoint has reached its limit; try again later"
        lines = (b"Retry-After: %d" % wait,)
        return self._errors.refusal(exchange, 429, "too many requests", detail, label="limit", lines=lines)

    def finished(self, exchange: Exchange) -> None:
        limits = self._counted.pop(exchange, None)
        if limits is not None:
            limits.end(exchange)


class HSTS(Middleware):
    """Adds ``Strict-Transport-Security`` (RFC 6797) to responses, unless the service has set that header."""

    __slots__ = ("_lines",)

    def __init__(self, lines: Sequence[bytes]) -> None:
        self._lines = lines

    def response(self, exchange: Exchange, head: ResponseHead, lines: list[bytes]) -> list[bytes]:
        return lines if has_header(head, b"strict-transport-security") else [*lines, *self._lines]


def has_header(head: ResponseHead, name: bytes) -> bool:
    """Return whether a service's response has a header that will be forwarded to the client."""
    return any(header.name == name for header in head.headers) and name not in (head.connection_options or ())
