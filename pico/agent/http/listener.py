"""One endpoint of the agent: forwards requests from its tunnels' streams to the local service."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from math import ceil
from typing import TYPE_CHECKING, Final, Literal, Protocol

import attrs
from twisted.internet.interfaces import IAddress, IProtocol
from twisted.logger import Logger

from pico.access.filter import Filter
from pico.agent.events import RequestServed
from pico.agent.http.compression import Compression
from pico.agent.http.headers import (
    PASSING,
    request_lines,
    response_lines,
    uncached_request_lines,
    uncached_response_lines,
)
from pico.agent.http.hints import ServiceHints
from pico.agent.http.rewriter import HostRewriter
from pico.base.log.text import cut, text_of, without_device_key
from pico.base.names import CALLER_HEADER, CALLERS, GO_AWAY, READING_HEADER, SERVICE_HEADER, TIMEOUT_HEADER
from pico.base.native import mypyc_attr
from pico.net.addresses import format_host_port, port_of
from pico.net.deadlines import Deadline, Deadlines
from pico.net.http.access_log import MAX_VALUE, AccessLogger, LoggedRoute, RequestMetrics
from pico.net.http.client import Backend, FailureKind
from pico.net.http.exchange import Exchange, Intermediary, Stage
from pico.net.http.headers import header_value, received_id
from pico.net.http.responses import Response, error_response, is_grpc
from pico.net.http.server import HTTPServerProtocol, RequestHandler, ServerSettings, host_of
from pico.net.http1.server import HTTP1ServerProtocol
from pico.wire.http1.events import Framing, HTTP1Limits, RequestHead, ResponseHead
from pico.wire.http1.headers import HeaderCache
from pico.wire.link_streams import Caller

if TYPE_CHECKING:
    from pico.access.gate import Gate

    # Most agents do not need these.
    from pico.agent.inspector.tap import Tap

_log: Final = Logger(namespace="proxy.http")

_NO_BODY: Final[Framing] = Framing.NONE

#: The header lines that tell a node that the service is still reading an upload. The timeout is for older nodes that do
#: not know the first header. No node forwards these lines.
_READING: Final = (READING_HEADER + b": yes", TIMEOUT_HEADER + b": 600")


@attrs.frozen
class _Failure:
    """How one kind of failure is reported to the client, the node and the log.

    :ivar description: what is wrong with the service, without its address, which clients must not learn.
    :ivar advice: what to check next, for the log.
    :ivar unprocessed: a header value that tells the node that the service never received the request, so the node may
        retry it elsewhere.
    """

    description: str = "gave no response"
    status: int = 502
    error: str = "upstream unreachable"
    advice: str = ""
    unprocessed: bytes = b""


FAILURES: Final = {
    FailureKind.UNREACHABLE: _Failure(
        "does not accept connections",
        advice="; check that it is running and listens on this address (in a container, localhost is the container)",
        unprocessed=b"unreachable",
    ),
    FailureKind.CONNECT_TIMEOUT: _Failure(
        "did not accept a connection in time", 504, "upstream timeout", unprocessed=b"timeout"
    ),
    FailureKind.NO_TLS: _Failure("failed the TLS handshake", unprocessed=b"unreachable"),
    FailureKind.NO_HTTP2: _Failure(
        "does not speak HTTP/2",
        advice="; without --http2 (http2), the agent sends HTTP/1.1",
        unprocessed=b"unreachable",
    ),
    FailureKind.OVERLOADED: _Failure("accepts no requests", unprocessed=b"unreachable"),
    FailureKind.LOST: _Failure("closed the connection without a response"),
    FailureKind.MALFORMED: _Failure("sent a response that is not valid HTTP/1.1"),
    FailureKind.BROKEN: _Failure("ended the connection within a response"),
}

_NO_RESPONSE: Final = _Failure()

#: The failures that an error of the connection or of TLS can cause.
_OF_CONNECTIONS: Final = (
    FailureKind.UNREACHABLE,
    FailureKind.CONNECT_TIMEOUT,
    FailureKind.NO_TLS,
    FailureKind.NO_HTTP2,
    FailureKind.LOST,
)

#: How requests fail if a service has run out of sockets.
_OF_FEW_SOCKETS: Final = (FailureKind.UNREACHABLE, FailureKind.CONNECT_TIMEOUT, FailureKind.NO_TLS, FailureKind.LOST)

_REDIRECTS: Final = (301, 302, 303, 307, 308)

#: What to check if a service without an address refuses a connection.
_LOCAL_ADVICE: Final = "; check that it is running, and look for its errors"

#: What to change if the main service, or the service of a route, rejects the client's host.
_HOST_ADVICE: Final = (
    "--rewrite-host (rewrite_host) sends its own address instead, --host-header (host_header) any other host"
)
_ROUTE_HOST_ADVICE: Final = "set rewrite_host or host_header for its route in the configuration file"

#: Seconds between two checks whether services still read what the agent has received of their requests.
UPLOAD_CHECK: Final = 2.0

#: The maximum number of attempts to send a request to an HTTP/2 service.
HTTP2_ATTEMPTS: Final = 3

#: Matches error pages in which a service rejects the Host header. Status 421 needs no such text.
_HOST_REJECTED: Final = re.compile(rb"\bhosts?\b|HTTP_HOST", re.IGNORECASE)

#: The node enforces the limits that its operator has set, for responses too. These only bound the agent's memory.
#: Only the agent is lenient with responses, so the node receives nothing but strict HTTP.
LIMITS: Final = HTTP1Limits(start_line=1_048_576, header_bytes=67_108_864, headers=65_536, lenient=True)

#: The node opens and closes streams, and decides how long one may be idle. To cancel a request, Pico's nodes reset its
#: stream, and Piko's close their side.
_SERVER_SETTINGS: Final = ServerSettings(head_timeout=0, idle_timeout=0, allow_half_close=False, limits=LIMITS)


class OpenedStream(Protocol):
    """A stream opened by a node."""

    def getPeer(self) -> IAddress:
        """Return the address of the tunnel's other end."""

    def attach(self, protocol: IProtocol) -> None:
        """Accept the stream, and connect the protocol."""


@attrs.frozen
class ListenerSettings:
    """How an endpoint is served.

    :ivar service: the service's URL, for messages.
    :ivar local: whether the service has only a name, because it is a part of this program.
    :ivar base_path: prepended to every path; has no slash at its end.
    :ivar rewriter: translates the host and the base path in headers, if given.
    :ivar own_rewriter: replaces ``rewriter`` for the requests with a ``Host`` for which ``wants_own_host`` is true.
    :ivar response_timeout: seconds that the service may take to begin a response (0 = as the node decides).
    :ivar http2: whether requests share connections to the service. One may end without having processed them.
    :ivar filters: the steps that requests pass, in order. With access rules among them, the header cache must use
        :func:`pico.agent.http.headers.protected_header_rule`.
    :ivar gate: the filter that enforces the access rules, if there are any.
    :ivar cause: returns why the latest connection to the service has failed; empty if that is not known.
    :ivar compression: compresses the responses after the filters have seen them, unless that is turned off.
    :ivar tap: shows the requests to the inspector, if it is on.
    :ivar route: the path of the route that leads to the service; empty for the endpoint's main service.
    :ivar hints: says which settings a service on the network seems to need.
    """

    endpoint: str
    service: str
    local: bool = False
    base_path: bytes = b""
    rewriter: HostRewriter | None = None
    own_rewriter: HostRewriter | None = None
    wants_own_host: Callable[[bytes], bool] | None = None
    response_timeout: float = 0.0
    http2: bool = False
    filters: Sequence[Filter] = ()
    gate: Gate | None = None
    tap: Tap | None = None
    cause: Callable[[], str] | None = None
    route: str = ""
    compression: Compression | None = None
    hints: ServiceHints | None = None

    def rewriter_for(self, request: RequestHead) -> HostRewriter | None:
        wants_own_host = self.wants_own_host
        if wants_own_host is not None and wants_own_host(request.host or b""):
            return self.own_rewriter
        return self.rewriter


@mypyc_attr(allow_interpreted_subclasses=True)
class AgentListener(Intermediary):
    """Serves HTTP on an endpoint's streams, and is the intermediary of the exchanges."""

    def __init__(
        self,
        settings: ListenerSettings,
        *,
        backend: Backend,
        access_log: AccessLogger,
        cache: HeaderCache,
        deadlines: Deadlines,
        on_served: Callable[[RequestServed], None] | None,
        request_metrics: RequestMetrics | None = None,
    ) -> None:
        self._settings = settings
        self._backend = backend
        self._access_log = access_log
        self._cache = cache
        self._clock = deadlines.clock
        self._deadlines = deadlines
        self._hinted = False
        #: Why the last request failed, if it did.
        self._last_failure: FailureKind | None = None
        self._last_advice = ""
        self._on_served = on_served
        self._request_metrics = request_metrics
        # Settings that each request needs: reading them here takes a fraction of the time.
        self._base_path = settings.base_path
        self._compression = settings.compression
        self._rewriter = settings.rewriter
        self._has_two_rewriters = settings.own_rewriter is not None
        self._route_path = settings.route
        self._filters = [*settings.filters]
        #: The requests in progress and the upgraded connections.
        self._exchanges: set[Exchange] = set()
        #: The gates of the listeners that have replaced this one, see :meth:`abort_denied`.
        self._newer_gates: list[Gate] = []
        self._response_filters = self._filters[::-1]
        self._tap = settings.tap
        # The node limits how long a response may take, and is told if the endpoint has a limit of its own. Here only
        # connecting has a timeout, that of the backend.
        timeout = settings.response_timeout
        self._timeout_lines = [TIMEOUT_HEADER + b": %d" % ceil(timeout)] if timeout else []
        #: The requests with a body, and how many bytes of each body the service had accepted at the last check.
        self._uploads: dict[Exchange, int] = {}
        self._upload_check: Deadline = deadlines.watch(self._check_uploads)
        self.response_timeout = 0.0
        self.read_timeout = 0.0
        self.max_attempts = HTTP2_ATTEMPTS if settings.http2 else 1
        self.max_body = 0
        self.retry_buffer = 65_536
        self.passing_tags = PASSING
        for index, each in enumerate(self._filters):
            each.decided = partial(self.decided, index)

    def close(self) -> None:
        """Break the reference cycles once the last request has ended."""
        self._upload_check.cancel()
        for each in self._filters:
            each.close()

    def abort_denied(self, gate: Gate) -> None:
        """Abort the uploads, responses and upgraded connections that the access rules of a newer gate deny."""
        if gate not in self._newer_gates:
            self._newer_gates.append(gate)
        asked = [each for each in (self._settings.gate, *self._newer_gates) if each is not None]
        for exchange in list(self._exchanges):
            if exchange.in_transit and gate.refuses(exchange, asked):
                _log.info(
                    "{endpoint}: connection closed: the access rules deny it now", endpoint=self._settings.endpoint
                )
                exchange.server.abort()

    def handles(self, exchange: Exchange) -> bool:
        """Return whether an exchange in progress belongs to this listener."""
        return exchange in self._exchanges

    def serve(self, stream: OpenedStream) -> None:
        peer = stream.getPeer()
        stream.attach(
            HTTP1ServerProtocol(
                self,
                cache=self._cache,
                settings=_SERVER_SETTINGS,
                deadlines=self._deadlines,
                peer_host=format_host_port((host_of(peer), port_of(peer))),
            )
        )

    # Application

    def connection_made(self, server: HTTPServerProtocol) -> None:
        pass

    def connection_lost(self, server: HTTPServerProtocol) -> None:
        pass

    def request_received(self, server: HTTPServerProtocol, head: RequestHead) -> RequestHandler | None:
        if self._request_metrics is not None:
            self._request_metrics.in_flight += 1
        if self._timeout_lines:
            server.send_informational(100, b"", self._timeout_lines)
        now = self._clock.seconds()
        tap = self._tap
        if tap is None:
            exchange = Exchange(self, server, head, now)
        else:
            exchange = tap.make_exchange(self, server, head, now)
        self._exchanges.add(exchange)
        return exchange.start()

    def request_malformed(self, server: HTTPServerProtocol, status: int, reason: str) -> Response:
        if self._access_log.wants(status):
            route = LoggedRoute("", self._settings.endpoint, server.peer_host, self._settings.service)
            self._access_log.write_refused(route, status, reason)
        return error_response(status, reason)

    # Intermediary

    def route(self, exchange: Exchange) -> Backend | Response | Literal[Stage.PENDING]:
        return (self._ask_filters(exchange, 0) or self._backend) if self._filters else self._backend

    def _ask_filters(self, exchange: Exchange, first: int) -> Response | Literal[Stage.PENDING] | None:
        """Run a request through the filters, starting at index ``first``. Return ``None`` if all of them allow it."""
        for index in range(first, len(self._filters)):
            result = self._filters[index].request(exchange)
            if result is not None:
                return self._own_response(index, exchange, result) if isinstance(result, Response) else result
        return None

    def _own_response(self, index: int, exchange: Exchange, response: Response) -> Response:
        """Pass the response of the filter at an index back through the filters before it."""
        for each in reversed(self._filters[:index]):
            response = each.own_response(exchange, response)
        return response

    def decided(self, index: int, exchange: Exchange, response: Response | None) -> None:
        """Continue with a request that the filter at an index has kept pending."""
        result = self._own_response(index, exchange, response) if response else self._ask_filters(exchange, index + 1)
        if result is None:
            exchange.resume(self._backend)
        elif isinstance(result, Response):
            exchange.answer(result)

    def pending_received(self, exchange: Exchange) -> None:
        for each in self._filters:
            each.pending_received(exchange)

    def pending_timed_out(self, exchange: Exchange) -> None:
        for each in self._filters:
            each.pending_timed_out(exchange)

    def pending_cancelled(self, exchange: Exchange) -> None:
        """Do nothing: the filters forget the exchange when it has finished."""

    def reroute(self, exchange: Exchange, failed: Backend, kind: FailureKind) -> Backend | None:
        """Try the service again if only the connection was lost."""
        return failed if kind is FailureKind.LOST else None

    def rewrite_request(self, exchange: Exchange) -> tuple[bytes, list[bytes]]:
        head = exchange.head
        if head.framing is not _NO_BODY:
            if not self._uploads:
                self._upload_check.set(UPLOAD_CHECK)
            self._uploads[exchange] = 0
        target = head.path
        if self._base_path and target != b"*":
            target = self._base_path + target
        rewriter = self._settings.rewriter_for(head) if self._has_two_rewriters else self._rewriter
        is_cached = rewriter is self._rewriter and not self._route_path
        if is_cached:
            lines = request_lines(head, rewriter)
        else:
            lines = uncached_request_lines(head, rewriter)
        for each in self._filters:
            lines = each.request_lines(exchange, lines)
        if self._compression is not None and self._compression.applies_to(exchange.peer_host):
            lines = self._compression.request_lines(exchange, lines)
        return target, lines

    def rewrite_response(self, exchange: Exchange, head: ResponseHead) -> list[bytes] | None:
        if self._access_log.on:
            exchange.responded = self._clock.seconds()
        rewriter = self._settings.rewriter_for(exchange.head) if self._has_two_rewriters else self._rewriter
        if rewriter is self._rewriter:
            lines = response_lines(head, rewriter, exchange.head)
        else:
            lines = uncached_response_lines(head, rewriter, exchange.head)
        for each in self._response_filters:
            lines = each.response_lines(exchange, head.status, lines)
        if self._compression is not None and self._compression.applies_to(exchange.peer_host):
            lines = self._compression.response_lines(exchange, head, lines)
        return lines

    def failure_response(self, exchange: Exchange, kind: FailureKind) -> Response:
        failure = FAILURES.get(kind, _NO_RESPONSE)
        response = error_response(
            failure.status,
            failure.error,
            "the service " + _describe(exchange, kind),
            headers=exchange.head.headers,
            lines=(SERVICE_HEADER + b": " + failure.unprocessed,) if failure.unprocessed else (),
            request_id=received_id(exchange.head),
        )
        # The node responds to the client itself then, and reads this status.
        return attrs.evolve(response, grpc=False) if failure.unprocessed else response

    def refusal_response(self, exchange: Exchange, status: int, reason: str) -> Response:
        headers = exchange.head.headers
        return error_response(status, reason, headers=headers, close=True, request_id=received_id(exchange.head))

    def finished(self, exchange: Exchange) -> None:
        exchange.ended = now = self._clock.seconds()
        settings = self._settings
        failure = exchange.failure
        repeated = failure is self._last_failure
        self._last_failure = failure
        if self._uploads:
            self._uploads.pop(exchange, None)
        for each in self._filters:
            each.finished(exchange)
        self._exchanges.discard(exchange)
        for gate in self._newer_gates:
            gate.finished(exchange)
        if self._request_metrics is not None:
            self._request_metrics.finished(exchange, now)
        if self._on_served is not None:
            self._on_served(
                RequestServed(
                    endpoint=settings.endpoint,
                    method=exchange.head.method.decode("latin-1"),
                    target=exchange.head.path.partition(b"?")[0].decode("latin-1"),
                    status=exchange.status,
                    duration=now - exchange.started,
                    bytes_out=exchange.bytes_out,
                    failure=": ".join(filter(None, (failure.value, exchange.violation))) if failure is not None else "",
                    route=self._route_path,
                )
            )
        if self._access_log.wants(exchange.status):
            exchange.request_id = received_id(exchange.head)
            verified = _verified(exchange)
            if verified:
                exchange.caller = _read_caller(verified)[1]
            self._access_log.write(exchange, now, self._route_of)
        if failure is not None and failure in FAILURES:
            advice = self._advice(exchange, failure)
            repeated = repeated and advice == self._last_advice
            self._last_advice = advice
            _log.warn(
                "{endpoint}: {service} {failure}{advice}",
                endpoint=settings.endpoint,
                service=settings.service,
                failure=_describe(exchange, failure),
                advice="" if repeated else advice,
            )
            if settings.hints is not None and failure in _OF_FEW_SOCKETS:
                settings.hints.dropped(now)
        elif not repeated and settings.hints is not None and exchange.response is not None:
            self._log_hint(settings.hints.recovered(exchange.started))
        if exchange.status > 300:
            self._check_status(exchange)

    def _check_status(self, exchange: Exchange) -> None:
        """Log a hint if a redirect or an error shows that the endpoint is misconfigured."""
        settings = self._settings
        rewriter = self._settings.rewriter_for(exchange.head)
        if exchange.status in _REDIRECTS:
            if settings.hints is not None and exchange.response is not None:
                location = header_value(exchange.response.headers, b"location")
                if rewriter is None or not rewriter.host or rewriter.to_client(location, exchange.head) == location:
                    self._log_hint(settings.hints.redirected(location, exchange.head))
        elif exchange.status in (400, 403, 421) and not self._hinted and (rewriter is None or not rewriter.host):
            self._hint_at_host(exchange)
        elif exchange.status == 508 and not self._hinted and b"sends requests back to a node" in exchange.excerpt:
            self._hinted = True
            _log.error(
                "{endpoint}: {service} is a node, which sends requests back; give the agent the port of the service",
                endpoint=settings.endpoint,
                service=settings.service,
            )

    def _log_hint(self, hint: str) -> None:
        if hint:
            settings = self._settings
            _log.warn("{endpoint}: {service} {hint}", endpoint=settings.endpoint, service=settings.service, hint=hint)

    def _check_uploads(self) -> None:
        """Send a 100 response for each upload that the service is still reading, so that the node does not time it out.

        Piko servers get no such response, because they would forward it to the client.
        """
        for exchange, before in list(self._uploads.items()):
            self._uploads[exchange] = accepted = exchange.accepted
            tunnel = getattr(exchange.server.transport, "session", None)
            if before and accepted > before and tunnel is not None and GO_AWAY in tunnel.capabilities:
                exchange.server.send_informational(100, b"", self._timeout_lines or _READING)
                exchange.server.flush()
        if self._uploads:
            self._upload_check.set(UPLOAD_CHECK)

    def _advice(self, exchange: Exchange, failure: FailureKind) -> str:
        cause = ""
        if self._settings.cause is not None and failure in _OF_CONNECTIONS:
            cause = self._settings.cause()
        if cause:
            return f": {cause}"
        unanswered = failure is FailureKind.LOST or failure is FailureKind.MALFORMED
        if unanswered and not self._settings.http2 and is_grpc(exchange.head.headers):
            return "; gRPC needs --http2 (http2)"
        if unanswered and exchange.head.upgrade is not None and header_value(exchange.head.headers, b"origin"):
            rewriter = self._settings.rewriter_for(exchange.head)
            if rewriter is None or not rewriter.host:
                return f"; it may reject the Origin of WebSockets, as Next.js does; {self._host_advice}"
        if failure is FailureKind.UNREACHABLE and self._settings.local:
            return _LOCAL_ADVICE
        response = exchange.response
        if response is not None and response.framing is Framing.EOF and self._settings.hints is not None:
            return self._settings.hints.cut_short()
        return FAILURES[failure].advice

    @property
    def _host_advice(self) -> str:
        return _ROUTE_HOST_ADVICE if self._settings.route else _HOST_ADVICE

    def _hint_at_host(self, exchange: Exchange) -> None:
        """Log once which settings help if the service rejects the client's host."""
        if exchange.response is None or (exchange.status != 421 and _HOST_REJECTED.search(exchange.excerpt) is None):
            return
        self._hinted = True
        _log.warn(
            "{endpoint}: {service} seems to reject the host {host}; {advice}",
            advice=self._host_advice,
            endpoint=self._settings.endpoint,
            service=self._settings.service,
            host=without_device_key(cut(text_of(exchange.head.host or b""), MAX_VALUE)),
        )

    def _route_of(self, exchange: Exchange) -> LoggedRoute:
        client = _read_caller(exchange.head.fields.value(CALLER_HEADER))[0] if exchange.caller is not None else ""
        return LoggedRoute(
            client=client or cut(text_of(header_value(exchange.head.headers, b"x-forwarded-for")), MAX_VALUE),
            endpoint=self._settings.endpoint,
            tunnel=exchange.server.peer_host,
            service=self._settings.service,
            route=self._settings.route,
        )


def _verified(exchange: Exchange) -> bytes:
    """Return the header that names a request's verified client, unless the node might have let the client send it."""
    fields = exchange.head.fields
    value = (fields.rest or fields).value(CALLER_HEADER)
    tunnel = getattr(exchange.server.transport, "session", None) if value else None
    return value if tunnel is not None and CALLERS in tunnel.capabilities else b""


@lru_cache(maxsize=256)
def _read_caller(value: bytes) -> tuple[str, Caller]:
    address, _, encoded = value.partition(b" ")
    return cut(text_of(address), MAX_VALUE), Caller.decode(encoded)


def _describe(exchange: Exchange, kind: FailureKind) -> str:
    if exchange.violation:
        return f"{FAILURES[FailureKind.MALFORMED].description}: {exchange.violation}"
    return FAILURES.get(kind, _NO_RESPONSE).description
