"""Forwards the HTTP requests of local clients to endpoints, with the forwarder's token.

A request goes to a node under the node's own name, and names its endpoint in a header. The service sees the node's
origin in ``Origin`` and ``Referer``, and its redirects and cookies are mapped back to the local origin.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import partial
from typing import Final, cast

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.interfaces import (
    IAddress,
    IListeningPort,
    IProtocol,
    IProtocolFactory,
    IReactorTCP,
    IReactorTime,
    IStreamClientEndpoint,
)
from twisted.logger import Logger
from zope.interface import implementer

from pico.agent.http.backend import ServiceBackend
from pico.agent.http.headers import PASSING, header_rule, uncached_request_lines, uncached_response_lines
from pico.agent.http.listener import LIMITS
from pico.agent.http.rewriter import HostRewriter
from pico.base.names import (
    FORWARDER_HEADER,
    OTHER_PROTOCOL,
    TENANT_HEADERS,
    TOKEN_HEADERS,
    EndpointKey,
    TenantId,
    has_capitals_in_tenant,
    key_of_host,
    split_name,
    tenant_header_value,
)
from pico.config.addresses import Address, is_ip
from pico.dialing.bound_name import BoundName
from pico.dialing.client_endpoint import ClientEndpoint, NodeChoice
from pico.dialing.node_client import DialSettings, NodeClient
from pico.dialing.sharing_client import SharingClient
from pico.dialing.token import RenewingToken
from pico.errors import PicoError
from pico.forwarder.browsers import BrowserGuard, is_webkit, split_host, without_secure
from pico.forwarder.ports import SETTING, UDP_PATH
from pico.net.attempts import DialAttempt
from pico.net.deadlines import Deadlines
from pico.net.http.client import Backend, FailureKind
from pico.net.http.exchange import Exchange, Intermediary
from pico.net.http.responses import Response, error_response
from pico.net.http.server import HTTPServerProtocol, Pause, RequestHandler, ServerSettings
from pico.net.http1.server import HTTP1ServerProtocol
from pico.net.listening import listen_tcp
from pico.net.transport import reset_on_exit
from pico.net.waiters import background
from pico.tunnel.handshake import Accepted, DialError, shown
from pico.wire.http1.events import RequestHead, ResponseHead
from pico.wire.http1.headers import HeaderCache
from pico.wire.jwt import is_for_several_tenants, only_tenant
from pico.wire.staff import TOKEN_HEADER
from pico.wire.websocket.connection import ByteStream

_log: Final = Logger(namespace="forwarder")

#: The number of idle connections to each node, and the seconds for which they are kept.
_MAX_IDLE: Final = 64
_IDLE_TIMEOUT: Final = 30.0

#: The beginning of an error response of a node, with the error and its detail.
_NODE_ERROR: Final = re.compile(rb'\{"error":"([^"]*)"(?:,"detail":"([^"]*)")?,"request_id"')


@implementer(IStreamClientEndpoint)
class _NodeEndpoint:
    """Connects to one node.

    :ivar problem: why the latest attempt has failed; empty if it has not.
    """

    def __init__(self, client: NodeClient) -> None:
        self.problem = ""
        self._client = client

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:  # noqa: N803 - Twisted's name
        return ensureDeferred(self._connect(protocolFactory))

    async def _connect(self, factory: IProtocolFactory) -> IProtocol:
        attempt = DialAttempt(self._client.settings.order, self._client.settings.segment_size)
        try:
            protocol = await self._client.connect(factory, attempt)
        except DialError as error:
            self.problem = str(error)
            attempt.end(reached_node=False)
            raise
        self.problem = ""
        attempt.end(reached_node=True)
        return protocol


class _Node:
    """One node, and the pool of HTTP connections to it."""

    def __init__(self, client: NodeClient, cache: HeaderCache, deadlines: Deadlines) -> None:
        self.endpoint = _NodeEndpoint(client)
        self.url = client.settings.url
        self.rewriter = HostRewriter(b"https" if self.url.secure else b"http", self.url.authority)
        self.backend = ServiceBackend(
            self.endpoint,
            max_idle=_MAX_IDLE,
            idle_timeout=_IDLE_TIMEOUT,
            cache=cache,
            limits=LIMITS,
            deadlines=deadlines,
        )


class Nodes:
    """The nodes of one cluster, and the token with which a forwarder uses them. When a node fails, the next is used."""

    def __init__(
        self,
        settings: Sequence[DialSettings],
        reactor: IReactorTCP,
        clock: IReactorTime,
        *,
        shared_connections: int,
        trust_address_bar: bool = False,
    ) -> None:
        """:param shared_connections: the maximum number of shared connections to each node.
        :param trust_address_bar: see :class:`.BrowserGuard`.
        """
        self.browsers = BrowserGuard(trust_address_bar=trust_address_bar)
        self.cache = HeaderCache(header_rule)
        self.deadlines = Deadlines(clock)
        self.choice = NodeChoice()
        self._clients = [
            SharingClient(
                each,
                limit=shared_connections,
                use_next_node=partial(self.choice.avoid, index, len(settings)) if len(settings) > 1 else None,
                reactor=reactor,
                deadlines=self.deadlines,
            )
            for index, each in enumerate(settings)
        ]
        nodes = [_Node(each, self.cache, self.deadlines) for each in self._clients]
        self.by_backend: dict[Backend | None, _Node] = {each.backend: each for each in nodes}
        self.backends: list[Backend] = [each.backend for each in nodes]
        self._settings = settings[0]

    @property
    def urls(self) -> Sequence[str]:
        return [each.url.text for each in self.by_backend.values()]

    @property
    def token(self) -> str:
        token = self._settings.token
        return token if isinstance(token, str) else token.text

    def follow_token(self) -> None:
        """Get the token, and read it again from now on whenever it may have changed."""
        token = self._settings.token
        if isinstance(token, RenewingToken):
            token.watch(lambda: None)
            _get_soon(token)

    def awaits_token(self) -> bool:
        """Return whether the first token is missing, and ask for it again. Without the token, a name that is meant for
        a tenant's endpoint would lead to a public endpoint.
        """
        token = self._settings.token
        if isinstance(token, str) or token.text:
            return False
        _get_soon(token)
        return True

    def complete(self, key: EndpointKey) -> EndpointKey:
        """Give an endpoint without a tenant the tenant of the settings, or the token's only tenant."""
        tenant = key.tenant or self._settings.tenant_id or only_tenant(self.token)
        return EndpointKey(TenantId(tenant), key.endpoint)

    def read_name(self, name: str) -> EndpointKey:
        """Return the endpoint for ``acme/db`` or ``db``, or for ``db.acme`` if the token needs a tenant's name.

        Staff may also reach endpoints without a tenant, so for them a name with a dot stays as it is.
        """
        key = self.complete(split_name(name))
        needs_tenant = is_for_several_tenants(self.token) and not self.token.startswith(f"{TOKEN_HEADER}.")
        if key.tenant or not needs_tenant or has_capitals_in_tenant(name):
            return key
        return key_of_host(name) or key

    def bind(self, name: str) -> BoundName:
        return BoundName(name, self._settings.tenant_id)

    def endpoint(self, name: str | BoundName) -> ClientEndpoint:
        return ClientEndpoint(name, self._clients, self.choice)

    async def flush(self) -> None:
        """Wait until the nodes have received all that was sent to them."""
        for client in self._clients:
            await client.flush()


def _get_soon(token: RenewingToken) -> None:
    ensureDeferred(token.get()).addErrback(lambda reason: reason.trap(PicoError))  # It has been logged.


def no_token_response(head: RequestHead) -> Response:
    detail = "connect.token_command has not printed one yet; try again, or see the forwarder's log"
    return error_response(503, "no token", detail, headers=head.headers)


@implementer(IProtocolFactory)
class WebForwarder(Intermediary):
    """Serves local HTTP connections. A subclass decides which endpoint a request is for."""

    def __init__(self, nodes: Nodes) -> None:
        self.nodes = nodes
        self.response_timeout = self.read_timeout = 0.0  # The node has the timeouts.
        self.max_attempts = len(nodes.backends)
        self.max_body = 0
        self.retry_buffer = 65_536
        self.passing_tags = PASSING
        self._connections: set[HTTPServerProtocol] = set()
        self._settings = ServerSettings()
        self._last_problem = ""

    def endpoint_for(self, head: RequestHead) -> EndpointKey | Response:
        """Return the endpoint of a request, or the response if the request is not forwarded."""
        raise NotImplementedError

    def close_idle(self) -> int:
        """Close each connection once it has no request in progress, and return the number that are still open."""
        for server in list(self._connections):
            server.close_when_idle()
        return len(self._connections)

    def drop(self) -> None:
        """Reset all connections."""
        for server in list(self._connections):
            server.abort()

    # IProtocolFactory

    def buildProtocol(self, addr: IAddress | None) -> IProtocol:
        nodes = self.nodes
        made = HTTP1ServerProtocol(self, cache=nodes.cache, settings=self._settings, deadlines=nodes.deadlines)
        return cast(IProtocol, made)

    def doStart(self) -> None:
        """Required by the interface."""

    def doStop(self) -> None:
        """Required by the interface."""

    # Application

    def connection_made(self, server: HTTPServerProtocol) -> None:
        self._connections.add(server)
        reset_on_exit(server.transport)  # If this process is killed, a response must not look complete.

    def connection_lost(self, server: HTTPServerProtocol) -> None:
        self._connections.discard(server)

    def request_received(self, server: HTTPServerProtocol, head: RequestHead) -> RequestHandler | None:
        return Exchange(self, server, head, self.nodes.deadlines.clock.seconds()).start()

    def request_malformed(self, server: HTTPServerProtocol, status: int, reason: str) -> Response:
        return error_response(status, reason)

    # Intermediary

    def route(self, exchange: Exchange) -> Backend | Response:
        found = self.endpoint_for(exchange.head)
        if isinstance(found, Response):
            return found
        exchange.endpoint = found
        return self.nodes.backends[self.nodes.choice.index]

    def reroute(self, exchange: Exchange, failed: Backend, kind: FailureKind) -> Backend | None:
        backends = self.nodes.backends
        self.nodes.choice.index = (backends.index(failed) + 1) % len(backends)
        return backends[self.nodes.choice.index]

    def rewrite_request(self, exchange: Exchange) -> tuple[bytes, list[bytes]]:
        node = self.nodes.by_backend[exchange.backend]
        key = exchange.endpoint
        token = self.nodes.token
        exchange.attempt = node.rewriter  # A repeated request keeps its Host.
        lines = uncached_request_lines(exchange.head, node.rewriter)
        lines += [b"x-pico-endpoint: " + key.endpoint.encode(), FORWARDER_HEADER + b": 1"]
        if key.tenant:
            lines.append(TENANT_HEADERS[0] + b": " + tenant_header_value(key.tenant).encode())
        # While a request without a tenant was waiting for a connection, the token may have become a tenant's.
        if token and (key.tenant or not only_tenant(token)):
            lines.append(TOKEN_HEADERS[0] + b": Bearer " + token.encode())
        return node.url.path.encode() + exchange.head.path, lines

    def rewrite_response(self, exchange: Exchange, head: ResponseHead) -> list[bytes] | Response:
        lines = uncached_response_lines(head, cast(HostRewriter, exchange.attempt), exchange.head)
        if is_webkit(exchange.head):
            lines = [without_secure(line) for line in lines]
        locations = [line[9:].strip() for line in lines if line[:9].lower() == b"location:"]
        if locations and exchange.head.fields.value(b"sec-fetch-site") == b"none":
            # After a restart, the forwarder would ask about the target of a redirect that it has not seen.
            lines = [*lines, b"Cache-Control: no-store"]
        held = (self.nodes.browsers.check_redirect(exchange.head, each) for each in locations)
        return next(filter(None, held), lines) if 300 <= head.status < 400 else lines

    def failure_response(self, exchange: Exchange, kind: FailureKind) -> Response:
        detail = self._describe(exchange)
        heading = "The node cannot be reached"
        return error_response(502, "node unreachable", detail, headers=exchange.head.headers, heading=heading)

    def refusal_response(self, exchange: Exchange, status: int, reason: str) -> Response:
        return error_response(status, reason, headers=exchange.head.headers, close=True)

    def finished(self, exchange: Exchange) -> None:
        if exchange.backend is None or exchange.failure in (FailureKind.CLIENT_GONE, FailureKind.REFUSED):
            return
        if refusal := _NODE_ERROR.match(exchange.excerpt):
            problem = b": ".join([b"%d" % exchange.status, *filter(None, refusal.groups())]).decode("latin-1")
        else:
            problem = self._describe(exchange) if exchange.failure is not None else ""
        if problem and problem != self._last_problem:
            _log.warn("{name}: {reason}", name=exchange.endpoint.name, reason=shown(problem))
        self._last_problem = problem

    def _describe(self, exchange: Exchange) -> str:
        if exchange.response is not None:
            return "a response was cut; the token may have expired or been revoked, or the agent or the node is gone"
        problem = self.nodes.by_backend[exchange.backend].endpoint.problem
        return problem or "the connection to the node ended without a response; the service may have got the request"


class ForwardedWebPort(WebForwarder):
    """Makes the HTTP service of one endpoint available on a local port; see :class:`.LocalPort`."""

    def __init__(self, nodes: Nodes, name: BoundName, address: Address) -> None:
        super().__init__(nodes)
        self.address = address
        self.name = name.name
        self._bound = name

    def listen(self, reactor: IReactorTCP, host: str = "") -> IListeningPort:
        return listen_tcp(reactor, host or self.address.host, self.address.port, self, setting=SETTING)

    def connection_made(self, server: HTTPServerProtocol) -> None:
        super().connection_made(server)
        if self._bound.may_be_host and "." in self._bound.endpoint and self.nodes.token:
            server.pause_reading(Pause.EXCHANGE)
            background(ensureDeferred(self._settle_name(server)), _log, "looking up a name")

    async def _settle_name(self, server: HTTPServerProtocol) -> None:
        """Find out whether a name such as ``web.acme`` means ``acme/web``, before a client's requests are read.

        A request cannot be repeated under another name. So this asks for a UDP session, which the node decides about in
        the same way, but which never reaches an HTTP service.
        """

        def close(accepted: Accepted, stream: ByteStream) -> tuple[None, IProtocol]:
            raise DialError("this is a UDP endpoint", 502, verdict=OTHER_PROTOCOL)

        try:
            await self.nodes.endpoint(self._bound).request(UDP_PATH, close)
        except DialError as refusal:
            if refusal.is_for_other_protocol:
                self._bound.may_be_host = False
        finally:
            server.resume_reading(Pause.EXCHANGE)

    def endpoint_for(self, head: RequestHead) -> EndpointKey | Response:
        # A foreign page can point its own name at this machine (DNS rebinding), but that name has a dot.
        host = split_host(head.host)
        if "." in host and not is_ip(host) and host != self.address.host.lower():
            return error_response(421, "unknown host", "use localhost or an IP address in the URL")
        if refusal := self.nodes.browsers.check_request(head, lambda other: False):
            return refusal
        if self.nodes.awaits_token():
            return no_token_response(head)
        try:
            return EndpointKey(TenantId(self._bound.tenant_for(self.nodes.token)), self._bound.endpoint)
        except DialError as error:
            return error_response(409, "other tenant", str(error), headers=head.headers)
