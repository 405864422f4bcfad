"""Responses of the proxy port itself: what clients are told when a request fails or is refused."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import attrs

from pico.base.names import EndpointKey, TenantId, authorization_of, tenant_header
from pico.errors import RemoteProtocolError
from pico.net.http.client import FailureKind
from pico.net.http.exchange import Exchange
from pico.net.http.responses import Response, error_response
from pico.node.proxy.attempt import HeaderLookup, Refusal
from pico.wire.jwt import read_token


@attrs.frozen
class FailureText:
    """The texts with which a kind of failure is reported to clients and in the log.

    :ivar error: the ``error`` field of the response, which matches Piko's.
    :ivar heading: the heading of the error page, which follows the endpoint's name.
    :ivar logged: whether the failure is logged as a warning. Unknown endpoints are not, because clients can ask for any
        name. Unreachable nodes are not, because the links between nodes already log them.
    :ivar lines: additional header lines of the response.
    """

    status: int
    error: str
    detail: str
    heading: str = "is not available"
    logged: bool = True
    lines: Sequence[bytes] = ()


FAILURES: Final = {
    FailureKind.NO_BACKEND: FailureText(
        502,
        "no available upstreams",
        "no agent serves this endpoint now; start one, or check its name",
        heading="is offline",
        logged=False,
    ),
    FailureKind.UNREACHABLE: FailureText(
        502, "upstream unreachable", "the agent's tunnel closed before the request was sent"
    ),
    FailureKind.NODE_UNREACHABLE: FailureText(
        502,
        "upstream unreachable",
        "the node that holds the agent's tunnel cannot be reached; see this node's log",
        logged=False,
    ),
    FailureKind.CONNECT_TIMEOUT: FailureText(
        504, "upstream timeout", "the service did not accept a connection in time", heading="does not respond"
    ),
    FailureKind.LOST: FailureText(502, "upstream unreachable", "the connection ended before the response began"),
    FailureKind.MALFORMED: FailureText(502, "upstream unreachable", "the service's response is not valid HTTP/1.1"),
    FailureKind.TIMEOUT: FailureText(
        504, "upstream timeout", "no response began in time (proxy.timeout)", heading="does not respond"
    ),
    FailureKind.OVERLOADED: FailureText(
        503,
        "upstream overloaded",
        "the tunnel has reached its stream limit",
        heading="is overloaded",
        lines=(b"Retry-After: 1",),
    ),
    FailureKind.DECLINED: FailureText(
        502,
        "upstream unreachable",
        "the agent could not reach its service; start the service, or see the agent's log",
    ),
    FailureKind.WRONG_PROTOCOL: FailureText(
        502,
        "upstream unreachable",
        "the service of this endpoint speaks another protocol: HTTP, TCP or UDP; connect as its agent says",
    ),
    FailureKind.REFUSED: FailureText(
        403,
        "endpoint not permitted",
        "the rules of this node do not permit it, or its clients must use HTTP",
        logged=False,
    ),
    FailureKind.LIMITED: FailureText(
        429, "too many requests", "the tenant of this endpoint has reached its limit; try again later"
    ),
}


#: Added to the detail of ``NO_BACKEND`` for every token that names a tenant, so that it reveals no private endpoint.
#: Clients show 200 characters of an error and its detail.
TENANT_ADVICE: Final = (
    "; pico fleet list shows whether the tenant's agents are offline, and the node's log whether the token is refused"
)


@attrs.frozen
class ErrorPages:
    """The templates of the operator's error pages for browsers. An empty template selects Pico's built-in page.

    :ivar offline: the page for endpoints without an agent.
    :ivar maintenance: the page for endpoints whose agent cannot reach the service.
    :ivar error: the page for all other errors.
    """

    offline: str = ""
    maintenance: str = ""
    error: str = ""

    def template_for(self, kind: FailureKind) -> str:
        if kind is FailureKind.NO_BACKEND:
            return self.offline
        return self.maintenance if kind is FailureKind.DECLINED else self.error


#: The default, which uses Pico's built-in page for every error.
NO_PAGES: Final = ErrorPages()


def respond_with_error(
    exchange: Exchange,
    status: int,
    error: str,
    detail: str = "",
    *,
    heading: str = "",
    template: str = "",
    lines: Sequence[bytes] = (),
    close: bool = False,
) -> Response:
    """Create an error response to a request: an HTML page if the client is a browser, and JSON otherwise."""
    return error_response(
        status,
        error,
        detail,
        headers=exchange.head.headers,
        endpoint=exchange.endpoint.endpoint,
        heading=heading,
        template=template,
        lines=lines,
        close=close,
        request_id=exchange.request_id,
    )


def failure_response(exchange: Exchange, kind: FailureKind, pages: ErrorPages) -> Response:
    """Make the response to a request that failed."""
    if kind is FailureKind.DECLINED and exchange.declined == 504:
        kind = FailureKind.CONNECT_TIMEOUT
    failure = FAILURES[kind]
    detail = f"{failure.detail}: {exchange.violation}" if exchange.violation else failure.detail
    if kind is FailureKind.NO_BACKEND and has_token_of_tenant(exchange.head.fields.value):
        detail += TENANT_ADVICE
    # The client has named the tenant itself, so this reveals nothing.
    tenant = tenant_header(exchange.head.fields.value).decode("utf-8", "replace")
    return respond_with_error(
        exchange,
        failure.status,
        failure.error,
        detail,
        heading=f"{EndpointKey(TenantId(tenant), exchange.endpoint.endpoint).name} {failure.heading}",
        template=pages.template_for(kind),
        lines=failure.lines,
    )


def describe_stream_failure(kind: FailureKind, refusal: Refusal | None, header: HeaderLookup) -> FailureText:
    """Return what to tell a TCP or UDP client whose stream cannot be opened."""
    if refusal is not None and not refusal.rule:
        return FailureText(refusal.status, refusal.reason, refusal.detail)
    advice = ""
    if kind is FailureKind.NO_BACKEND and has_token_of_tenant(header):
        advice = TENANT_ADVICE
    return attrs.evolve(FAILURES[kind], detail=FAILURES[kind].detail + advice)


def has_token_of_tenant(header: Callable[[bytes], bytes]) -> bool:
    """Return whether a request's unverified token names a tenant. This reveals nothing about the tenant's agents."""
    try:
        claims = read_token(authorization_of(header).rpartition(b" ")[2])["claims"]
    except RemoteProtocolError:
        return False
    grant = claims.get("pico") if isinstance(claims, dict) else None
    return isinstance(grant, dict) and bool(grant.get("tenant"))


def failure_to_log(exchange: Exchange) -> str:
    """Return the log message for a failed request; empty if it did not fail or the failure is not worth logging."""
    kind = exchange.failure
    if exchange.violation:
        return f"{FAILURES[FailureKind.MALFORMED].detail}: {exchange.violation}"
    if kind is FailureKind.BROKEN:
        return "the response broke off"
    failure = FAILURES.get(kind) if kind is not None else None
    return failure.detail if failure is not None and failure.logged else ""


def reason_of(exchange: Exchange) -> str:
    """Return the explanation that operators see for a request that failed or got a 5xx response."""
    failure = FAILURES.get(exchange.failure) if exchange.failure is not None else None
    return failure_to_log(exchange) or (failure.detail if failure is not None else "the service reported an error")
