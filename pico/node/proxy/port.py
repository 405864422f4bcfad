"""The proxy port: accepts clients, finds the endpoints of their requests, and rewrites requests and responses.

:mod:`pico.node.proxy.request_checks` decides whether a request may reach its endpoint, and
:mod:`pico.node.proxy.routing` chooses the upstream. If the request fails, :mod:`pico.net.http.exchange` decides whether
to retry it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from math import inf
from typing import Final, Literal

import attrs
from twisted.internet.interfaces import IAddress, IProtocol, IProtocolFactory
from twisted.logger import Logger
from zope.interface import classImplements

from pico.access.shared_caches import private_lines
from pico.base.log.text import without_mistyped_key
from pico.base.names import CALLER_HEADER, READING_HEADER, TIMEOUT_HEADER, TUNNEL_PATHS, EndpointKey
from pico.base.notifier import Notifier
from pico.config.proxy import Proxy
from pico.errors import RemoteProtocolError
from pico.net.http.access_log import AccessLogger, LoggedRoute
from pico.net.http.client import Backend, FailureKind
from pico.net.http.exchange import Exchange, Intermediary, Stage
from pico.net.http.head_memory import HeadMemory
from pico.net.http.headers import REQUEST_ID_LINE, RequestIds, header_value, received_id
from pico.net.http.responses import Response, error_response, page_response
from pico.net.http.server import HTTPServerProtocol, RequestHandler, ServerSettings, host_of
from pico.net.http1.server import HTTP1ServerProtocol
from pico.node.proxy.attempt import HIDDEN, Attempt, Refusal, RequestAttempt, attempt_of
from pico.node.proxy.authorizer import Policy
from pico.node.proxy.client_connections import ClientConnections
from pico.node.proxy.domains import NO_ROUTE, Domains, HostRoute, key_of, name_of_host, route_to
from pico.node.proxy.headers import (
    OF_REQUESTS,
    TrustedProxies,
    lines_for_rules,
    named_endpoint,
    request_lines,
    response_lines,
)
from pico.node.proxy.logout import LOGOUT_TARGET, logout_response, logs_out_at_agent
from pico.node.proxy.metrics import ProxyMetrics
from pico.node.proxy.middleware import ErrorResponses
from pico.node.proxy.request_checks import RequestChecks
from pico.node.proxy.responses import NO_PAGES, ErrorPages, failure_response, failure_to_log
from pico.node.proxy.routing import RequestRouter
from pico.node.proxy.shared_connections import SharedConnections
from pico.node.proxy.sticky import StickyVisitors
from pico.node.proxy.streams import RawStreams
from pico.node.proxy.tcp_over_websocket import (
    OWN_PATHS,
    STREAM_PATHS,
    ClientFactory,
    WebSocketClient,
    endpoint_of_path,
    make_preamble,
    stream_failure,
)
from pico.tunnel.handshake import SHARED_PATH
from pico.tunnel.session import TunnelSettings
from pico.wire.http1.events import RequestHead, ResponseHead
from pico.wire.http1.headers import Header, HeaderCache
from pico.wire.websocket.handshake import refusal_lines

_log: Final = Logger(namespace="proxy")

#: The path prefixes that Pico reserves. Requests for them never reach a service.
_RESERVED: Final = (*OWN_PATHS, *TUNNEL_PATHS)

_SHARED_PATH: Final = SHARED_PATH.encode()
_DEFAULT_SHARED: Final = TunnelSettings()

#: Matches a loopback host that names no endpoint, and captures its port.
_THIS_MACHINE: Final = re.compile(rb"(?i:localhost|127\.0\.0\.1|\[::1\])((?::\d+)?)")

#: Metric labels of refused request bodies, by status.
_BODY_REFUSALS: Final = {408: "body slow", 413: "body too large"}


@attrs.frozen
class ProxySettings:
    """The ``proxy`` section of the configuration, and the objects derived from it.

    :ivar server: the timeouts and limits of connections.
    :ivar pages: the operator's error pages for browsers.
    :ivar shared: the settings of the shared connections of forwarders.
    """

    section: Proxy
    server: ServerSettings
    trusted: TrustedProxies
    access_log: AccessLogger
    pages: ErrorPages = NO_PAGES
    shared: TunnelSettings = _DEFAULT_SHARED

    @property
    def max_response_timeout(self) -> float:
        """The longest response timeout that an agent may request, in seconds."""
        proxy = self.section
        if proxy.timeout and proxy.max_timeout:
            return max(proxy.timeout, proxy.max_timeout)
        return inf


class ProxyPort(Intermediary):
    """The protocol factory of the proxy port, and the intermediary that routes its exchanges.

    :ivar clients: the clients' connections.
    :ivar shared: the shared connections of forwarders.
    :ivar domains: maps hosts to endpoints. A reload replaces it.
    :ivar failed: reports each failed request with its path, from which secrets have been removed.
    """

    def __init__(
        self,
        streams: RawStreams,
        *,
        sticky: StickyVisitors,
        domains: Domains,
        errors: ErrorResponses,
        is_down: Callable[[EndpointKey], bool],
        logout_answered: Callable[[Exchange, ResponseHead], Response | None],
        settings: ProxySettings,
        cache: HeaderCache,
        proxy_metrics: ProxyMetrics,
        ids: RequestIds,
        shared_hosts: Sequence[str] = (),
    ) -> None:
        """:param streams: opens the streams of TCP and UDP clients, which use the same upstreams as requests.
        :param is_down: returns whether an agent of an endpoint reports that its service is down.
        :param logout_answered: see :meth:`pico.node.proxy.logout.Logouts.agent_answered`.
        :param cache: the cache of request and response headers, tagged by :func:`pico.node.proxy.headers.header_rule`.
        :param ids: generates the IDs of requests that arrive without an ID.
        :param shared_hosts: the hosts at which agents connect to this port, beginning with the current domain. If there
            are any, tunnel paths are reserved only there.
        """
        clock = streams.clock
        deadlines = streams.deadlines
        self.streams = streams
        self._selector = streams.selector
        self._usage = streams.usage
        self._authorizer = streams.authorizer
        self._private = streams.private
        self._cache = cache
        self._clock = clock
        self._deadlines = deadlines
        self._proxy_metrics = proxy_metrics
        self._node_id = streams.node_id
        self._ids = ids
        self._router = RequestRouter(streams.selector, sticky, streams.pending, proxy_metrics, clock)
        self._checks = RequestChecks(streams.authorizer, self._router)
        self._shared_hosts = shared_hosts
        self.clients = ClientConnections(deadlines)
        self._idle = self.clients.idle
        self.shared = SharedConnections(self, streams.authorizer, deadlines)
        self.domains = domains
        self._sticky = sticky
        self._sticky_endpoints = sticky.endpoints
        self.failed: Notifier[[Exchange, str]] = Notifier()
        #: The endpoints whose agents have access rules, and so need the clients' addresses.
        self._with_rules = streams.authorizer.with_rules
        self._is_down = is_down
        self._logout_answered = logout_answered
        self.passing_tags = OF_REQUESTS
        self.errors = errors
        #: See :attr:`ServerSettings.own_lines`. All connections share them, so that a reload changes them everywhere.
        self._own_lines: list[bytes] = []
        self._head_memory = HeadMemory()
        #: The exchanges that have switched to another protocol, and so are no longer among their servers' handlers.
        self._switched: set[Exchange] = set()
        self.configure(settings)

    def configure(self, settings: ProxySettings) -> None:
        """Use these settings for new requests. Connected clients keep the limits of their connection."""
        proxy = settings.section
        self._own_lines[:] = settings.server.own_lines
        self._secure = proxy.tls.enabled
        server = attrs.evolve(settings.server, own_lines=self._own_lines, head_memory=self._head_memory)
        self._settings = attrs.evolve(settings, server=server)
        self._access_log = settings.access_log
        self.response_timeout = proxy.timeout
        self.read_timeout = proxy.http.read_timeout
        self.retry_buffer = proxy.retry_buffer
        self.max_attempts = proxy.attempts
        self.max_body = proxy.http.max_body_bytes
        self.errors.page = settings.pages.error
        self.errors.trusted = settings.trusted
        self.shared.configure(proxy.shared_connections, settings.shared, trusts_proxies=bool(proxy.trusted_proxies))

    def use_policy(self, policy: Policy) -> None:
        """Apply these settings to the new clients of all entry points."""
        self._authorizer.policy = policy

    def review(self) -> None:
        """Abort the requests and connections of all entry points that are no longer allowed, and record the others if
        their endpoint has become private.
        """
        exchanges = self._exchanges()
        self._authorizer.review(exchanges)
        for exchange in exchanges:
            if exchange.response is not None and exchange.stage is not Stage.ENDED:
                self._private.responding(exchange)
        for stream in self.streams.open:
            stream.report()
        self.shared.review()

    def collect_usage(self) -> dict[str, tuple[int, int, int, int]]:
        """Return what the clients of all ports have used since the last call; see :meth:`UsageMeter.collect`."""
        return self._usage.collect(self._exchanges(), self.streams.progress())

    def _exchanges(self) -> set[Exchange]:
        handlers = [handler for server in self.clients.open for handler in server.handlers]
        return {each for each in handlers if isinstance(each, Exchange)} | self._switched

    def endpoints_of(self, host: str) -> Sequence[EndpointKey]:
        """Return the candidate endpoints of a lower-case host. The first candidate that is served wins."""
        route = self.domains.find(host.encode("ascii"))
        return [key_of(route.tenant, route.literal), *route.keys] if route.literal else route.keys

    # IProtocolFactory

    def buildProtocol(self, addr: IAddress | None) -> IProtocol | None:
        """Accept a client, or refuse it when too many are connected and none is idle."""
        if self.clients.connections >= self._settings.section.http.max_connections:
            if not self.clients.close_idle():
                self._proxy_metrics.connections_refused.value += 1
                return None
            self._proxy_metrics.idle_connections_closed.value += 1
        return HTTP1ServerProtocol(
            self,
            cache=self._cache,
            settings=self._settings.server,
            deadlines=self._deadlines,
            peer_host=host_of(addr) if addr is not None else "",
        )

    def doStart(self) -> None:
        pass

    def doStop(self) -> None:
        pass

    def make_cache(self) -> HeaderCache:
        """Create the header cache for an HTTP/2 connection."""
        return self._cache.of_connection()

    @property
    def server_settings(self) -> ServerSettings:
        """The limits of new connections."""
        return self._settings.server

    # Application

    def connection_made(self, server: HTTPServerProtocol) -> None:
        self.clients.connection_idle(server)

    def connection_lost(self, server: HTTPServerProtocol) -> None:
        self.clients.connection_closed(server)

    def request_received(self, server: HTTPServerProtocol, head: RequestHead) -> RequestHandler | None:
        if head.upgrade is not None:
            if head.path.startswith(STREAM_PATHS):
                return self.stream_requested(server, head, WebSocketClient)
            if head.path.partition(b"?")[0] == _SHARED_PATH:
                self.shared.requested(server, head)
                return None
        self._proxy_metrics.request_metrics.in_flight += 1
        self._idle.pop(server, None)
        exchange = Exchange(self, server, head, self._clock.seconds())
        # Sections with an id are never cached, so a cached section need not be searched for an id.
        cached = head.fields.note is not None
        exchange.request_id = (not cached and received_id(head)) or self._ids.make()
        return exchange.start()

    def request_malformed(self, server: HTTPServerProtocol, status: int, reason: str) -> Response:
        self._proxy_metrics.malformed(status)
        if self._access_log.wants(status):
            self._access_log.write_refused(LoggedRoute(server.peer_host, node=self._node_id), status, reason)
        return error_response(status, "malformed request" if status == 400 else reason, reason if status == 400 else "")

    def stream_requested(
        self, server: HTTPServerProtocol, head: RequestHead, make_client: ClientFactory
    ) -> RequestHandler | None:
        """Begin the TCP connection or UDP session that an upgrade request asks for."""
        self._idle.pop(server, None)
        try:
            route = route_to(self.domains.find(head.host or b"").tenant, endpoint_of_path(head.path))
            address = self.client_of(server.peer_host, head.headers)
            preamble = make_preamble(server, head, route.keys[0], received_id(head) or self._ids.make(), address)
            attempt = Attempt(preamble.kind, route, "proxy", address, head.fields.value)
            refusal = self._authorizer.authenticate(attempt)
            client = make_client(self.streams, server, head, attempt, preamble) if refusal is None else None
        except RemoteProtocolError as error:
            self._proxy_metrics.refused("endpoint")
            lines = refusal_lines(error.code)
            server.respond(error_response(error.code, error.reason, error.detail, lines=lines, close=True))
            return None
        if client is not None:
            return client.start()
        if refusal is HIDDEN:
            refusal = self._authorizer.explain_absence(attempt)
        if refusal is not None:
            self._proxy_metrics.refused("authorization" if refusal.status == 401 else "endpoint")
        server.respond(stream_failure(head, FailureKind.NO_BACKEND, refusal))
        return None

    def client_of(self, peer: str, headers: Sequence[Header]) -> str:
        """Return the address of a request's client, which a trusted proxy may have named."""
        return self._settings.trusted.client_of(peer, headers)

    def _client_of(self, exchange: Exchange) -> str:
        return self._settings.trusted.client_of(exchange.peer_host, exchange.head.headers)

    # Intermediary

    def route(self, exchange: Exchange) -> Backend | Response | Literal[Stage.PENDING]:
        """Find the endpoint of a request, and return the upstream, unless the request is refused or has to wait."""
        head = exchange.head
        if head.method == b"CONNECT":
            return self.errors.refusal(
                exchange, 405, "method not allowed", "this port forwards requests, not CONNECT tunnels", label="method"
            )
        if head.path[1:2] in (b"_", b"p") and head.path.startswith(OWN_PATHS if self._shared_hosts else _RESERVED):
            return self._own_path(exchange)
        found = self._route_to_endpoint(exchange)
        if isinstance(found, Response):
            return self._own_response(exchange, found)
        return found

    def _route_to_endpoint(self, exchange: Exchange) -> Backend | Response | Literal[Stage.PENDING]:
        head = exchange.head
        route = by_host = self._route_of_host(head)
        try:
            named = named_endpoint(head)
        except RemoteProtocolError as error:
            # Ambiguous requests close the connection: what the client sends next may be ambiguous, too.
            return self.errors.refusal(exchange, error.code, error.reason, error.detail, label="endpoint", close=True)
        if named:
            route = route_to(route.tenant, named)
        if not route.endpoints:
            return self._missing_endpoint(exchange, route)
        attempt = RequestAttempt(exchange, route, by_host, self.errors.trusted)
        attempt.verifier = exchange.server.verifier
        exchange.attempt = attempt
        decision = self._checks.admit(exchange, attempt)
        return self._refuse(exchange, decision) if isinstance(decision, Refusal) else decision

    def _refuse(self, exchange: Exchange, refusal: Refusal) -> Response:
        attempt = attempt_of(exchange)
        if refusal is HIDDEN:
            return self._no_endpoint(exchange, attempt.route.keys_in(attempt.tenant)[0])
        return self.errors.unauthorized(exchange, refusal)

    def _own_response(self, exchange: Exchange, response: Response) -> Response:
        if exchange.attempt is not None:
            for step in self._authorizer.policy.middleware:
                response = step.own_response(exchange, response)
        return response

    def _no_endpoint(self, exchange: Exchange, key: EndpointKey) -> Response:
        exchange.endpoint = key
        exchange.failure = FailureKind.NO_BACKEND
        return self.failure_response(exchange, FailureKind.NO_BACKEND)

    def _route_of_host(self, head: RequestHead) -> HostRoute:
        route = self.domains.find(head.host or b"")
        if route.literal and self._selector.choose(key_of(route.tenant, route.literal), ()) is not None:
            return route_to(route.tenant, route.literal)
        return route

    def routed_host(self, exchange: Exchange) -> bytes:
        """Return a host that really routes to the endpoint of a request; see :meth:`Domains.routed_host`."""
        head = exchange.head
        forwarded = b""
        if exchange.peer_host in self._settings.trusted:
            forwarded = header_value(head.headers, b"x-forwarded-host").partition(b",")[0].strip()
        return self.domains.routed_host(exchange.endpoint, forwarded, head.host or b"")

    def decided(self, exchange: Exchange, response: Response | None = None) -> None:
        """Continue a request on which a middleware had postponed its decision: send ``response``, or run the next
        middleware if there is no response.

        This does nothing if the client has disconnected.
        """
        decision = self._checks.resume(exchange, response)
        if isinstance(decision, Refusal):
            exchange.answer(self._own_response(exchange, self._refuse(exchange, decision)))
        elif isinstance(decision, Response):
            exchange.answer(self._own_response(exchange, decision))
        elif isinstance(decision, Backend):
            exchange.resume(decision)

    def reroute(
        self, exchange: Exchange, failed: Backend, kind: FailureKind
    ) -> Backend | Literal[Stage.PENDING] | None:
        return self._router.choose_again(exchange, failed, kind)

    def pending_received(self, exchange: Exchange) -> None:
        self._checks.body_received(exchange)

    def pending_timed_out(self, exchange: Exchange) -> None:
        if self._checks.is_undecided(exchange):
            self._checks.timed_out(exchange)
        else:
            self._router.timed_out(exchange)

    def pending_cancelled(self, exchange: Exchange) -> None:
        if self._checks.is_undecided(exchange):
            self._checks.cancel(exchange)
        else:
            self._router.stop_waiting(exchange)

    def rewrite_request(self, exchange: Exchange) -> tuple[bytes, list[bytes]]:
        lines = request_lines(
            exchange.head,
            exchange.endpoint,
            peer=exchange.peer_host,
            secure=self._secure,
            trusted_proxies=self._settings.trusted,
            needs_token=self._authorizer.has_own_token(attempt_of(exchange)),
        )
        lines = [REQUEST_ID_LINE + exchange.request_id, *lines]
        if self._with_rules and exchange.endpoint in self._with_rules:
            # Not among the lines above, which requests share.
            client = self._client_of(exchange)
            lines += lines_for_rules(exchange.head, client, self.routed_host(exchange))
        for step in self._authorizer.policy.middleware:
            lines = step.request_lines(exchange, lines)
        caller = exchange.caller
        if caller is not None and getattr(exchange.backend, "logs_callers", False):
            lines.append(
                b"%b: %b %b" % (CALLER_HEADER, self._client_of(exchange).encode("ascii", "replace"), caller.encoded)
            )
        return exchange.head.path, lines

    def rewrite_response(self, exchange: Exchange, head: ResponseHead) -> list[bytes] | Response | None:
        if head.status == 100:
            if header_value(head.headers, READING_HEADER):
                return None
            seconds = header_value(head.headers, TIMEOUT_HEADER)
            if seconds.isdigit() and int(seconds[:9]) > 0:  # 0 would mean unlimited
                exchange.response_timeout = min(float(seconds[:9]), self._settings.max_response_timeout)
                return None
        if self._access_log.on:
            exchange.responded = self._clock.seconds()
        if exchange.head.path == LOGOUT_TARGET:
            return self._logout_answered(exchange, head) if head.status >= 200 else None
        is_final = head.status >= 200 or head.status == 101
        refusal = self._authorizer.review_response(exchange) if is_final else None
        if refusal is not None:
            return self._refuse(exchange, refusal)
        lines = response_lines(head, exchange.endpoint)
        if lines is None:
            return None
        attempt = attempt_of(exchange)
        policy = self._authorizer.policy
        if head.status >= 200 and self._authorizer.has_optional_token(attempt):
            lines = private_lines(lines)
        if self._sticky_endpoints and is_final:
            lines = self._sticky.response_lines(exchange, lines, secure=self._secure)
        if policy.middleware:
            lines = lines.copy()  # They are shared with other responses.
            for step in policy.middleware:
                found = step.response(exchange, head, lines)
                if isinstance(found, Response):
                    return self._own_response(exchange, found)
                lines = found
        if head.status == 101:
            self._switched.add(exchange)
            self._authorizer.watch(exchange)
            self._private.open_exchange(exchange, "upgrade")
        elif attempt.token is not None and is_final:
            self._private.responding(exchange)
        return lines

    def failure_response(self, exchange: Exchange, kind: FailureKind) -> Response:
        if kind is FailureKind.NO_BACKEND:
            attempt = attempt_of(exchange)
            if self._is_down(exchange.endpoint) and not self._authorizer.hides(attempt, exchange.endpoint):
                kind = FailureKind.DECLINED
            elif (refusal := self._authorizer.explain_absence(attempt)) is not None:
                exchange.failure = FailureKind.REFUSED
                return self.errors.unauthorized(exchange, refusal)
        return failure_response(exchange, kind, self._settings.pages)

    def refusal_response(self, exchange: Exchange, status: int, reason: str) -> Response:
        label = _BODY_REFUSALS.get(status, "body malformed")
        return self.errors.refusal(exchange, status, reason, label=label, close=True)

    def finished(self, exchange: Exchange) -> None:
        now = self._clock.seconds()
        self._idle[exchange.server] = now
        self._checks.finished(exchange)
        attempt = exchange.attempt
        if isinstance(attempt, RequestAttempt):
            if attempt.is_watched:
                self._switched.discard(exchange)
            if attempt.token is not None:
                self._private.finished(exchange, now)
        self._proxy_metrics.finished(exchange, now)
        self._usage.add_exchange(exchange)
        if self._access_log.wants(exchange.status):
            self._access_log.write(exchange, now, self._logged_route)
        if exchange.failure is not None or exchange.status >= 500:
            self._failed(exchange)

    def _failed(self, exchange: Exchange) -> None:
        """Log and report a request that failed or got a 5xx response."""
        failure = failure_to_log(exchange)
        if failure or exchange.status >= 500:
            self.failed.notify(exchange, self._access_log.path_of(exchange).partition("?")[0])
        if failure:
            route = self._logged_route(exchange)
            _log.warn(
                "{endpoint}: {failure} (tunnel from {peer})",
                endpoint=route.endpoint,
                failure=failure,
                peer=route.tunnel,
            )

    def _logged_route(self, exchange: Exchange) -> LoggedRoute:
        name = exchange.endpoint.name
        return LoggedRoute(
            client=self._client_of(exchange),
            endpoint=name if exchange.backend is not None else without_mistyped_key(name),
            # Every upstream has an address.
            tunnel=getattr(exchange.backend, "address", ""),
            node=self._node_id,
        )

    def _own_path(self, exchange: Exchange) -> Backend | Response | Literal[Stage.PENDING]:
        head = exchange.head
        if logs_out_at_agent(head) and any(map(self._with_rules.__contains__, self._route_of_host(head).keys)):
            found = self._route_to_endpoint(exchange)
            if not isinstance(found, Response):
                return found
            # Without the agent, the browser still has to forget its cookies.
            exchange.failure = None
        response = self._checks.own_path(exchange)
        return self._reserved(exchange) if response is None else response

    def _reserved(self, exchange: Exchange) -> Response:
        if exchange.head.path.startswith(TUNNEL_PATHS):
            # Agents show only the error.
            error = "this is the proxy port, for clients; set connect.url to the upstream port, usually 8001"
            return self.errors.refusal(exchange, 400, error, label="path")
        if exchange.head.path == LOGOUT_TARGET:
            response = logout_response(exchange)
            if response is not None:
                return response
        detail = "paths below /_pico/ and /_piko/ are reserved"
        return self.errors.refusal(exchange, 404, "not found", detail, label="path")

    def _missing_endpoint(self, exchange: Exchange, route: HostRoute) -> Response:
        host = exchange.head.host or b""
        here = _THIS_MACHINE.fullmatch(host)
        if route is NO_ROUTE and name_of_host(host) in self._shared_hosts:
            return self._at_shared_host(exchange)
        if route is not NO_ROUTE and host and name_of_host(host) == self.domains.login_host:
            detail = "visitors of all endpoints log in at this host, so no endpoint can have it; send x-pico-endpoint"
            return self.errors.refusal(exchange, 404, "not found", detail, label="path")
        if route is NO_ROUTE:
            return self.errors.refusal(
                exchange,
                400,
                "missing endpoint id",
                "the host is in no domain of this node; add it to proxy.domains, or to domains of a tenant",
                label="endpoint",
            )
        if here is None:
            detail = "send an x-pico-endpoint header, or a Host whose first label is the endpoint"
        else:
            url = f"{'https' if self._secure else 'http'}://NAME.localhost{here[1].decode()}"
            detail = f"open {url}, where NAME is the endpoint; programs may send an x-pico-endpoint header instead"
        return self.errors.refusal(exchange, 400, "missing endpoint id", detail, label="endpoint")

    def _at_shared_host(self, exchange: Exchange) -> Response:
        path = exchange.head.path
        domain = self._shared_hosts[0]
        if path.startswith(TUNNEL_PATHS):
            # Only the first request of a connection can begin a tunnel. Agents show only the error.
            error = (
                "a proxy in front of this node reuses connections; set connect.url to the upstream port, usually 8001"
            )
            return self.errors.refusal(exchange, 400, error, label="path", close=True)
        if path.partition(b"?")[0] != b"/":
            detail = f"endpoints are at https://NAME.{domain}"
            return self.errors.refusal(exchange, 404, "not found", detail, label="path")
        return page_response(
            domain,
            f"This server runs Pico, which makes services on other machines reachable. Each has an address such as "
            f"https://NAME.{domain}.",
        )


classImplements(ProxyPort, IProtocolFactory)
