"""The proxy port: accepts clients, routes their requests to upstreams and retries them.

:meth:`ProxyPort.route` routes a request that the middleware (:mod:`pico.node.proxy.middleware`) allows. If the request
fails, :mod:`pico.net.http.exchange` decides whether to retry it, and :meth:`ProxyPort.reroute` chooses the upstream.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from math import inf
from typing import Final, Literal

import attrs
from twisted.internet.interfaces import IAddress, IProtocol, IProtocolFactory
from twisted.logger import Logger
from zope.interface import classImplements

from pico.access.shared_caches import private_lines
from pico.base.log.text import without_mistyped_key
from pico.base.names import (
    CALLER_HEADER,
    OWN_PATH,
    READING_HEADER,
    TIMEOUT_HEADER,
    TUNNEL_PATHS,
    EndpointKey,
    TenantId,
)
from pico.config.proxy import Proxy
from pico.errors import RemoteProtocolError
from pico.net.http.access_log import AccessLogger, Route
from pico.net.http.client import Backend, FailureKind
from pico.net.http.exchange import Exchange, Gateway, Stage
from pico.net.http.head_memory import HeadMemory
from pico.net.http.headers import REQUEST_ID_LINE, RequestIds, header_value, received_id
from pico.net.http.responses import Response, error_response, page_response
from pico.net.http.server import HTTPServerProtocol, RequestHandler, ServerSettings, host_of
from pico.net.http1.server import HTTP1ServerProtocol
from pico.node.interfaces import Identity, IVerifier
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
from pico.node.proxy.middleware import ErrorResponses, Middleware
from pico.node.proxy.responses import NO_PAGES, ErrorPages, failure_response, failure_to_log
from pico.node.proxy.sticky import StickyVisitors
from pico.node.proxy.streams import RawStreams
from pico.node.proxy.tcp_over_websocket import (
    STREAM_PATHS,
    WebSocketClient,
    endpoint_of_path,
    make_preamble,
    stream_failure,
)
from pico.node.proxy.tokens import OTHER_HOST, Tokens, has_lost_token, identify, permitted
from pico.node.tokens.audit import log_refusal
from pico.node.tokens.authorized_connections import AuthorizedConnections
from pico.wire.http1.events import RequestHead, ResponseHead
from pico.wire.http1.headers import HeaderCache
from pico.wire.link_streams import Kind, Preamble
from pico.wire.websocket.handshake import refusal_lines

_log: Final = Logger(namespace="proxy")

#: The path prefixes that Pico reserves. Requests for them never reach a service.
_OWN_PATHS: Final = (OWN_PATH, b"/_piko/")
_RESERVED: Final = (*_OWN_PATHS, *TUNNEL_PATHS)

#: Matches a loopback host that names no endpoint, and captures its port.
_THIS_MACHINE: Final = re.compile(rb"(?i:localhost|127\.0\.0\.1|\[::1\])((?::\d+)?)")

#: Metric labels of refused request bodies, by status.
_BODY_REFUSALS: Final = {408: "body slow", 413: "body too large"}


@attrs.frozen
class ProxySettings:
    """The ``proxy`` section of the configuration, and the objects derived from it.

    :ivar server: the timeouts and limits of connections.
    :ivar pages: the operator's error pages for browsers.
    """

    section: Proxy
    server: ServerSettings
    trusted: TrustedProxies
    access_log: AccessLogger
    pages: ErrorPages = NO_PAGES

    @property
    def max_response_timeout(self) -> float:
        """The longest response timeout that an agent may request, in seconds."""
        proxy = self.section
        return max(proxy.timeout, proxy.max_timeout) if proxy.timeout and proxy.max_timeout else inf


class ProxyPort(Gateway):
    """The protocol factory of the proxy port, and the gateway that routes its exchanges.

    :ivar clients: the clients' connections.
    :ivar domains: maps hosts to endpoints.
    :ivar authorized: the upgraded connections, which close when their token expires or is revoked.
    :ivar errors: creates error responses. The middleware shares this attribute and ``upgrades``.
    :ivar sticky: keeps visitors on their agents.
    :ivar on_error: called with each failed request and its path, from which secrets have been removed.
    :ivar with_rules: the endpoints whose agents have access rules, and so need the clients' addresses.
    :ivar is_down: returns whether an agent of an endpoint reports that its service is down.
    :ivar logout_answered: see :meth:`pico.node.proxy.logout.Logouts.agent_answered`.
    """

    def __init__(
        self,
        streams: RawStreams,
        *,
        verifier: IVerifier,
        settings: ProxySettings,
        cache: HeaderCache,
        proxy_metrics: ProxyMetrics,
        ids: RequestIds,
        shared_host: str = "",
    ) -> None:
        """:param streams: opens the streams of TCP and UDP clients, which use the same upstreams as requests.
        :param cache: the cache of request and response headers, tagged by :func:`pico.node.proxy.headers.header_rule`.
        :param ids: generates the IDs of requests that arrive without an ID.
        :param shared_host: the host at which agents connect to this port. If set, tunnel paths are reserved only there.
        """
        clock, deadlines = streams.clock, streams.deadlines
        self.streams = streams
        self._selector = streams.selector
        self._usage = streams.usage
        self._private = streams.private
        self._cache = cache
        self._clock = clock
        self._deadlines = deadlines
        self._proxy_metrics = proxy_metrics
        self._node_id = streams.node_id
        self._ids = ids
        self._pending_requests = streams.pending
        self._shared_host = shared_host
        self.clients = ClientConnections(deadlines)
        self._idle = self.clients.idle
        self.domains = Domains(())
        self.sticky = StickyVisitors(streams.pending, deadlines)
        self._sticky_endpoints = self.sticky.endpoints
        self.on_error: Callable[[Exchange, str], None] | None = None
        self.with_rules: set[EndpointKey] = set()
        self.is_down: Callable[[EndpointKey], bool] = lambda key: False
        self.logout_answered: Callable[[Exchange, ResponseHead], Response | None] = lambda exchange, head: None
        self.passing_tags = OF_REQUESTS
        self.errors = ErrorResponses(proxy_metrics)
        #: The upgrade requests whose token an access rule has accepted, by connection. The rule's gate closes them.
        self._by_rule: dict[HTTPServerProtocol, tuple[Exchange, Identity]] = {}
        self.authorized: AuthorizedConnections[HTTPServerProtocol] = AuthorizedConnections(
            verifier, _token_expired, _token_revoked, deadlines=deadlines
        )
        #: See :attr:`ServerSettings.own_lines`. All connections share them, so that a reload changes them everywhere.
        self._own_lines: list[bytes] = []
        self._head_memory = HeadMemory()
        #: The requests that a middleware keeps pending, each with its route and the middleware that is still to run.
        self._undecided: dict[Exchange, tuple[HostRoute, Iterator[Middleware]]] = {}
        self.upgrades: dict[Exchange, tuple[EndpointKey, Identity]] = {}
        #: When the middleware last checked all requests in progress again.
        self._checked = -inf
        self.use_middleware((), Tokens(verifier, self.errors, self.upgrades, self.other_site))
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

    def use_middleware(self, middleware: Sequence[Middleware], tokens: Tokens) -> None:
        """Run this middleware, in order, on new requests.

        :param tokens: authenticates upgrades and TCP and UDP clients, even if it is not part of ``middleware``.
        """
        self._middleware = tuple(middleware)
        self._tokens = tokens

    def close_refused(self) -> None:
        """Abort the requests, upgraded connections, TCP connections and UDP sessions that are no longer allowed."""
        handlers = [handler for server in self.clients.open for handler in server.handlers]
        in_transit = {each for each in handlers if isinstance(each, Exchange) and each.in_transit}
        for exchange in in_transit.union(self.upgrades):
            # Requests for the node's own pages have no endpoint.
            if exchange.endpoint.endpoint and self._refuses(exchange):
                _log.info(
                    "{endpoint}: connection of {client} closed: the access rules refuse it now",
                    endpoint=exchange.endpoint.name,
                    client=self._client_of(exchange),
                )
                exchange.server.abort()
            elif exchange.stage is Stage.SWITCHED and exchange.caller is not None:
                self._private.upgraded(exchange, exchange.caller, self._client_of(exchange))
        for stream in list(self.streams.open):
            if stream.is_stranger or stream.refusal():
                stream.abort()
            else:
                stream.report()
        # Other requests are checked again when their response begins.
        self._checked = self._clock.seconds()

    def collect_usage(self) -> dict[str, tuple[int, int, int, int]]:
        """Return what the clients of all ports have used since the last call; see :meth:`UsageMeter.collect`."""
        handlers = [handler for server in self.clients.open for handler in server.handlers]
        exchanges = {each for each in handlers if isinstance(each, Exchange)}
        return self._usage.collect(exchanges.union(self.upgrades), self.streams.progress())

    def endpoints_of(self, host: str) -> Sequence[EndpointKey]:
        """Return the candidate endpoints of a lower-case host. The first candidate that is served wins."""
        route = self.domains.find(host.encode("ascii"))
        endpoints = [route.literal, *route.endpoints] if route.literal else route.endpoints
        return [key_of(route.tenant, endpoint) for endpoint in endpoints]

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

    def admitted_by_rule(self, exchange: Exchange, identity: Identity) -> None:
        """Remember the token of an upgrade request that an access rule has accepted, for :meth:`identities`."""
        self._by_rule[exchange.server] = exchange, identity

    def identities(self) -> list[Identity]:
        """Return the identity of each upgraded connection, including the identities that only a rule has checked."""
        found = self.authorized.identities()
        for server, (exchange, identity) in self._by_rule.items():
            of_port = self.authorized.identity_of(server)
            if exchange.in_transit and of_port is not None and of_port.token is None:
                found.append(identity)
        return found

    # Application

    def connection_made(self, server: HTTPServerProtocol) -> None:
        self.clients.connection_idle(server)

    def connection_lost(self, server: HTTPServerProtocol) -> None:
        self.authorized.remove(server)
        self._by_rule.pop(server, None)
        self.clients.connection_closed(server)

    def request_received(self, server: HTTPServerProtocol, head: RequestHead) -> RequestHandler | None:
        if head.upgrade is not None and head.path.startswith(STREAM_PATHS):
            return self._stream_requested(server, head)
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
            self._access_log.write_refused(Route(server.peer_host, node=self._node_id), status, reason)
        return error_response(status, "malformed request" if status == 400 else reason, reason if status == 400 else "")

    def _stream_requested(self, server: HTTPServerProtocol, head: RequestHead) -> RequestHandler | None:
        """Begin a TCP connection or UDP session over a WebSocket."""
        self._idle.pop(server, None)
        endpoint = ""
        try:
            endpoint = endpoint_of_path(head.path)
            owner = self.domains.find(head.host or b"").tenant
            identity = self._tokens.identify(owner, head)
            address = self._settings.trusted.client_of(server.peer_host, head.headers)
            preamble = make_preamble(
                server, head, key_of(owner, endpoint), received_id(head) or self._ids.make(), address
            )
            if self._tokens.optional is not None and head.fields.has_credentials:
                needed, now = self._needs_token(preamble), self._clock.seconds()
                identity = self._tokens.offered(owner, head, endpoint, address, now, needed=needed) or identity
            used = permitted(identity, endpoint)
            key = key_of(owner or identity.tenant, endpoint)
            preamble = attrs.evolve(preamble, key=key, caller=identity.caller if identity.authorization else None)
            client = WebSocketClient(self.streams, server, head, preamble)
        except RemoteProtocolError as error:
            if error.code == 502:
                server.respond(stream_failure(head, FailureKind.NO_BACKEND))
                return None
            refused = "authorization" if error.code == 401 else "endpoint"
            if error.code == 401:
                log_refusal(
                    "proxy", server.peer_host, error.reason, error.detail, endpoint=endpoint, sender=error.sender
                )
            self._proxy_metrics.refused(refused)
            lines = refusal_lines(error.code)
            server.respond(error_response(error.code, error.reason, error.detail, lines=lines, close=True))
            return None
        # Until the connection is lost, whether or not there will be a stream.
        self._authorize(server, used, key, identity, inf)
        return client.start()

    def _needs_token(self, preamble: Preamble) -> bool:
        """Return whether a TCP or UDP client would be refused without a token."""
        streams = self.streams
        return preamble.key in self._private.keys or bool(
            streams.refusal_of(preamble) or streams.refusal_without_token(preamble)
        )

    def _client_of(self, exchange: Exchange) -> str:
        return self._settings.trusted.client_of(exchange.peer_host, exchange.head.headers)

    def _authorize(
        self, server: HTTPServerProtocol, key: EndpointKey, reached: EndpointKey, identity: Identity, verified: float
    ) -> None:
        """Track a connection, so that it is closed when its token expires or is revoked."""
        expires = not self._settings.section.auth.disable_disconnect_on_expiry
        self.authorized.add(server, key, identity, reached=reached, expires=expires, verified=verified)

    # Gateway

    def route(self, exchange: Exchange) -> Backend | Response | Literal[Stage.PENDING]:
        """Find the endpoint, run the middleware, and choose an upstream."""
        head = exchange.head
        if head.method == b"CONNECT":
            return self.errors.refusal(
                exchange, 405, "method not allowed", "this port forwards requests, not CONNECT tunnels", label="method"
            )
        if head.path[1:2] in (b"_", b"p") and head.path.startswith(_OWN_PATHS if self._shared_host else _RESERVED):
            return self._own_path(exchange)
        return self._route_to_endpoint(exchange)

    def _route_to_endpoint(self, exchange: Exchange) -> Backend | Response | Literal[Stage.PENDING]:
        head = exchange.head
        route = self._route_of_host(head)
        try:
            named = named_endpoint(head)
        except RemoteProtocolError as error:
            # Ambiguous requests close the connection: what the client sends next may be ambiguous, too.
            return self.errors.refusal(exchange, error.code, error.reason, error.detail, label="endpoint", close=True)
        if named:
            if (self.with_rules or self._tokens.resources or self._private.keys) and self._is_protected(route, named):
                detail = "it has access rules; leave out x-pico-endpoint to reach it, or send the host of the other one"
                return self.errors.refusal(exchange, 421, OTHER_HOST, detail, label="endpoint")
            route = route_to(route.tenant, named)
        if not route.endpoints:
            return self._missing_endpoint(exchange, route)
        if head.fields.has_credentials and self._tokens.optional is not None:
            response = self._use_optional_token(exchange, route)
            if response is not None:
                return response
        if self._middleware or head.upgrade is not None:
            # A reload may require a token while another protocol is in use.
            return self._run_middleware(exchange, route, iter((*self._middleware, self._tokens)))
        return self._choose(exchange, route)

    def _use_optional_token(self, exchange: Exchange, route: HostRoute) -> Response | None:
        """Let a token that the port does not require select the tenant, and open what is closed to other clients."""
        tokens, name, client = self._tokens, route.endpoints[0], self._client_of(exchange)
        if tokens.resources and tokens.uses_oauth(route):
            return None
        needed = self._is_closed(route.tenant, route.endpoints, client)
        try:
            identity = tokens.offered(route.tenant, exchange.head, name, client, exchange.started, needed=needed)
            if identity is not None:
                tokens.permit(exchange, route, identity)
        except RemoteProtocolError as error:
            if error.code != 502:
                return self.errors.unauthorized(exchange, error, name)
            return self._no_endpoint(exchange, key_of(route.tenant, name))
        return None

    def _is_closed(self, tenant: TenantId, endpoints: Sequence[str], client: str) -> bool:
        """Return whether one of these endpoints is private, or refuses a client's address at its public ports."""
        for endpoint in endpoints:
            key = key_of(tenant, endpoint)
            if key in self._private.keys or self.streams.port_refusal(key, Kind.HTTP, client):
                return True
        return False

    def _is_stranger(self, exchange: Exchange) -> bool:
        """Return whether a request is for a private endpoint, and has no token for it."""
        caller = exchange.caller
        return (caller is None or not caller.has_token) and exchange.endpoint in self._private.keys

    def _no_endpoint(self, exchange: Exchange, key: EndpointKey) -> Response:
        exchange.endpoint = key
        exchange.failure = FailureKind.NO_BACKEND
        return self.failure_response(exchange, FailureKind.NO_BACKEND)

    def _route_of_host(self, head: RequestHead) -> HostRoute:
        route = self.domains.find(head.host or b"")
        if route.literal and self._selector.choose(key_of(route.tenant, route.literal), ()) is not None:
            return route_to(route.tenant, route.literal)
        return route

    def _keys_of_host(self, head: RequestHead) -> list[EndpointKey]:
        route = self._route_of_host(head)
        return [key_of(route.tenant, endpoint) for endpoint in route.endpoints]

    def routed_host(self, exchange: Exchange) -> bytes:
        """Return a host that really routes to the endpoint of a request; see :meth:`Domains.routed_host`."""
        head = exchange.head
        forwarded = b""
        if exchange.peer_host in self._settings.trusted:
            forwarded = header_value(head.headers, b"x-forwarded-host").partition(b",")[0].strip()
        return self.domains.routed_host(exchange.endpoint, forwarded, head.host or b"")

    def _refuses(self, exchange: Exchange) -> bool:
        """Return whether the current middleware refuses a request in progress."""
        if self._is_stranger(exchange):
            return True
        route, optional = self._route_taken(exchange), self._tokens.optional
        if optional is not None and self._has_optional_token(exchange):
            owner = self._route_of_host(exchange.head).tenant
            needed = exchange.endpoint.tenant != owner or exchange.endpoint in self._private.keys
            if needed and has_lost_token(exchange, route, lambda head: identify(optional, owner, head)):
                return True
        return any(step.refuses(exchange, route) for step in self._middleware)

    def _has_optional_token(self, exchange: Exchange) -> bool:
        """Return whether the node has accepted one of its own tokens, although the port does not require it."""
        caller, tokens = exchange.caller, self._tokens
        if caller is None or not caller.has_token or tokens.optional is None:
            return False
        return not (tokens.resources and tokens.uses_oauth(self._route_taken(exchange)))

    def _route_taken(self, exchange: Exchange) -> HostRoute:
        """Return the tenant and candidate endpoints from which a request's endpoint was chosen: those of its host, or
        only the endpoint itself if the request was not routed by its host.
        """
        key, route = exchange.endpoint, self._route_of_host(exchange.head)
        by_host = key.endpoint in route.endpoints and not named_endpoint(exchange.head)
        return route if by_host else route_to(key.tenant, key.endpoint)

    def name_of(self, exchange: Exchange) -> str:
        """Return the endpoint name that a request asked for, even if a wildcard endpoint serves that name."""
        return self._route_taken(exchange).endpoints[0]

    def other_site(self, head: RequestHead, key: EndpointKey) -> str:
        """Detect a request for the endpoint ``key`` whose Host header belongs to another endpoint that is being served.
        Return that other endpoint's name, or an empty string.
        """
        route = self._route_of_host(head)
        if key.endpoint in route.endpoints[:1]:
            return ""
        keys = (key_of(route.tenant or key.tenant, endpoint) for endpoint in route.endpoints)
        return route.endpoints[0] if any(map(self._pending_requests.is_known, keys)) else ""

    def _is_protected(self, route: HostRoute, named: str) -> bool:
        """Return whether a host's endpoint is private or has rules or OAuth, and is not the endpoint ``named``."""
        if named in route.endpoints[:1]:
            return False
        keys = [key_of(route.tenant, endpoint) for endpoint in route.endpoints]
        return any(key in self.with_rules or key in self._tokens.resources or key in self._private.keys for key in keys)

    def _run_middleware(
        self, exchange: Exchange, route: HostRoute, middleware: Iterator[Middleware]
    ) -> Backend | Response | Literal[Stage.PENDING]:
        for step in middleware:
            response = step.request(exchange, route)
            if response is Stage.PENDING:
                self._undecided[exchange] = route, middleware
                exchange.set_deadline(self.response_timeout)
            if response is not None:
                return response
        return self._choose(exchange, route)

    def decided(self, exchange: Exchange, response: Response | None = None) -> None:
        """Continue a request on which a middleware had postponed its decision: send ``response``, or run the next
        middleware if there is no response.

        This does nothing if the client has disconnected.
        """
        undecided = self._undecided.pop(exchange, None)
        if undecided is not None:
            found = response or self._run_middleware(exchange, *undecided)
            if isinstance(found, Response):
                exchange.answer(found)
            elif isinstance(found, Backend):
                exchange.resume(found)

    def _choose(self, exchange: Exchange, route: HostRoute) -> Backend | Response | Literal[Stage.PENDING]:
        tenant = route.tenant or exchange.endpoint.tenant
        for endpoint in route.endpoints:
            key = exchange.endpoint = key_of(tenant, endpoint)
            if self._private.keys and self._is_stranger(exchange):
                continue
            upstream = self.sticky.route(exchange) if self._sticky_endpoints and key in self._sticky_endpoints else None
            if upstream is None:
                upstream = self._selector.choose(key, ())
            if upstream is None:
                if not self._pending_requests.add(exchange):
                    continue
                upstream = Stage.PENDING
            # An agent for TCP passes requests on like any other bytes. A pending request may still get such an agent.
            if getattr(upstream, "protocol", True) and exchange.caller is None:
                exchange.rule = self.streams.port_refusal(key, Kind.HTTP, self._client_of(exchange))
                if exchange.rule:
                    if upstream is Stage.PENDING:
                        self._stop_waiting(exchange)
                    detail = "the allow list of this endpoint's port does not contain your address; send a token"
                    return self.errors.refusal(exchange, 403, "access denied", detail, label="authorization")
            for step in self._middleware:
                response = step.reached(exchange, route)
                if response is not None:
                    if upstream is Stage.PENDING:
                        self._stop_waiting(exchange)
                    if response is Stage.PENDING:
                        self._undecided[exchange] = route, iter(())
                    return response
            return upstream
        return self._no_endpoint(exchange, key_of(tenant, route.endpoints[0]))

    def reroute(
        self, exchange: Exchange, failed: Backend, kind: FailureKind
    ) -> Backend | Literal[Stage.PENDING] | None:
        """Choose another upstream for a request that failed at ``failed``, or let the request wait until an upstream
        connects.
        """
        failed.failed()
        own = self.sticky.route(exchange, kind)
        if own is not None:
            self._proxy_metrics.retries.value += 1
            return own
        if kind is FailureKind.TIMEOUT and self.sticky.is_at_own_agent(exchange):
            return None  # A slow agent still has the visitor's session.
        upstream = self._selector.choose(exchange.endpoint, exchange.tried)
        if kind is FailureKind.TIMEOUT and upstream is not None and upstream.is_avoided(self._clock.seconds()):
            return None  # It may be as slow as the first.
        if upstream is not None:
            self._proxy_metrics.retries.value += 1
            return upstream
        return Stage.PENDING if self._pending_requests.add(exchange, kind) else None

    def pending_received(self, exchange: Exchange) -> None:
        if exchange in self._undecided:
            for step in self._middleware:
                step.pending_received(exchange)

    def pending_timed_out(self, exchange: Exchange) -> None:
        if exchange in self.sticky.waiting:
            self.sticky.timed_out(exchange)
            return
        if exchange not in self._undecided:
            self._pending_requests.timed_out(exchange)
            return
        for step in self._middleware:
            step.pending_timed_out(exchange)
        if self._undecided.pop(exchange, None) is not None:
            exchange.fail(FailureKind.TIMEOUT)

    def pending_cancelled(self, exchange: Exchange) -> None:
        if self._undecided.pop(exchange, None) is None:
            self._stop_waiting(exchange)

    def _stop_waiting(self, exchange: Exchange) -> None:
        if self.sticky.waiting.pop(exchange, None) is None:
            self._pending_requests.cancel(exchange)

    def rewrite_request(self, exchange: Exchange) -> tuple[bytes, list[bytes]]:
        tokens = self._tokens
        lines = request_lines(
            exchange.head,
            exchange.endpoint,
            peer=exchange.peer_host,
            secure=self._secure,
            trusted_proxies=self._settings.trusted,
            needs_token=exchange.endpoint not in tokens.resources
            if tokens.required
            else exchange.caller is not None and self._has_optional_token(exchange),
        )
        lines = [REQUEST_ID_LINE + exchange.request_id, *lines]
        if self.with_rules and exchange.endpoint in self.with_rules:
            # Not among the lines above, which requests share.
            client = self._client_of(exchange)
            lines += lines_for_rules(exchange.head, client, self.routed_host(exchange))
        for step in self._middleware:
            lines = step.request_lines(exchange, lines)
        caller = exchange.caller
        if caller is not None and getattr(exchange.backend, "logs_callers", False):
            lines.append(
                b"%b: %b %b" % (CALLER_HEADER, self._client_of(exchange).encode("ascii", "replace"), caller.encoded)
            )
        return exchange.head.path, lines

    def rewrite_response(self, exchange: Exchange, head: ResponseHead) -> list[bytes] | Response | None:
        if self._private.keys and (head.status >= 200 or head.status == 101) and self._is_stranger(exchange):
            return self._no_endpoint(exchange, exchange.endpoint)  # It has become private since the request was sent.
        if head.status == 101:
            if exchange.caller is not None:
                self._private.upgraded(exchange, exchange.caller, self._client_of(exchange))
            key, identity = self.upgrades[exchange]
            self._authorize(exchange.server, key, exchange.endpoint, identity, exchange.started)
        elif head.status == 100:
            if header_value(head.headers, READING_HEADER):
                return None
            seconds = header_value(head.headers, TIMEOUT_HEADER)
            if seconds.isdigit() and int(seconds[:9]) > 0:  # 0 would mean unlimited
                exchange.response_timeout = min(float(seconds[:9]), self._settings.max_response_timeout)
                return None
        if self._access_log.on:
            exchange.responded = self._clock.seconds()
        if exchange.head.path == LOGOUT_TARGET:
            return self.logout_answered(exchange, head) if head.status >= 200 else None
        lines = response_lines(head, exchange.endpoint)
        if (
            exchange.caller is not None
            and lines is not None
            and head.status >= 200
            and self._has_optional_token(exchange)
        ):
            lines = private_lines(lines)
        if self._middleware and lines is not None:
            if exchange.started <= self._checked and head.status >= 200 and self._refuses(exchange):
                detail = "the rules of this endpoint do not permit this request any more"
                return self.errors.refusal(exchange, 403, "access denied", detail, label="authorization")
            lines = lines.copy()  # They are shared with other responses.
            for step in self._middleware:
                found = step.response(exchange, head, lines)
                if isinstance(found, Response):
                    return found
                lines = found
        if self._sticky_endpoints and lines is not None and (head.status >= 200 or head.status == 101):
            return self.sticky.response_lines(exchange, lines, secure=self._secure)
        return lines

    def failure_response(self, exchange: Exchange, kind: FailureKind) -> Response:
        if kind is FailureKind.NO_BACKEND and self.is_down(exchange.endpoint) and not self._is_stranger(exchange):
            kind = FailureKind.DECLINED
        return failure_response(exchange, kind, self._settings.pages)

    def refusal_response(self, exchange: Exchange, status: int, reason: str) -> Response:
        label = _BODY_REFUSALS.get(status, "body malformed")
        return self.errors.refusal(exchange, status, reason, label=label, close=True)

    def finished(self, exchange: Exchange) -> None:
        now = self._clock.seconds()
        self._idle[exchange.server] = now
        for step in self._middleware:
            step.finished(exchange)
        if exchange.head.upgrade is not None:
            self.upgrades.pop(exchange, None)
        if exchange.caller is not None and exchange.caller.has_token and (self._private.keys or exchange.status == 101):
            self._private.finished(exchange, exchange.caller, self._client_of(exchange))
        self._proxy_metrics.finished(exchange, now)
        self._usage.add_exchange(exchange)
        if self._access_log.wants(exchange.status):
            self._access_log.write(exchange, now, self._logged_route)
        if exchange.failure is not None or exchange.status >= 500:
            self._failed(exchange)

    def _failed(self, exchange: Exchange) -> None:
        """Log and report a request that failed or got a 5xx response."""
        failure = failure_to_log(exchange)
        if self.on_error is not None and (failure or exchange.status >= 500):
            self.on_error(exchange, self._access_log.path_of(exchange).partition("?")[0])
        if failure:
            route = self._logged_route(exchange)
            _log.warn(
                "{endpoint}: {failure} (tunnel from {peer})",
                endpoint=route.endpoint,
                failure=failure,
                peer=route.tunnel,
            )

    def _logged_route(self, exchange: Exchange) -> Route:
        name = exchange.endpoint.name
        return Route(
            client=self._client_of(exchange),
            endpoint=name if exchange.backend is not None else without_mistyped_key(name),
            # Every upstream has an address.
            tunnel=getattr(exchange.backend, "address", ""),
            node=self._node_id,
        )

    def _own_path(self, exchange: Exchange) -> Backend | Response | Literal[Stage.PENDING]:
        head = exchange.head
        if logs_out_at_agent(head) and any(map(self.with_rules.__contains__, self._keys_of_host(head))):
            found = self._route_to_endpoint(exchange)
            if not isinstance(found, Response):
                return found
            # Without the agent, the browser still has to forget its cookies.
            exchange.failure = None
        for step in self._middleware:
            response = step.own_path(exchange)
            if response is Stage.PENDING:
                self._undecided[exchange] = NO_ROUTE, iter(())
                exchange.set_deadline(self.response_timeout)
            if response is not None:
                return response
        return self._reserved(exchange)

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
        if route is NO_ROUTE and self._shared_host and name_of_host(host) == self._shared_host:
            return self._at_shared_host(exchange)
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
        path, domain = exchange.head.path, self._shared_host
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


def _token_expired(server: HTTPServerProtocol) -> None:
    _token_revoked(server, "its token has expired")


def _token_revoked(server: HTTPServerProtocol, reason: str) -> None:
    _log.info("upgraded connection of {client} closed: {reason}", client=server.peer_host, reason=reason)
    server.abort()


classImplements(ProxyPort, IProtocolFactory)
