"""The upstream port: decides whether an agent may open a tunnel, and completes the handshake.

The response lists only capabilities that the agent has offered; see ``docs/internals/tunnel.md``. An accepted tunnel is
handed to :mod:`pico.node.upstream.open_tunnels`.
"""

from __future__ import annotations

import enum
import re
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from ipaddress import IPv6Address
from math import inf
from typing import cast

import attrs
from twisted.internet.interfaces import IAddress, IProtocol, IProtocolFactory
from twisted.logger import Logger
from zope.interface import implementer

from pico.base.metrics import Metrics
from pico.base.names import (
    ACCESS,
    CALLERS,
    CAPABILITIES_HEADER,
    CLIENTS,
    GO_AWAY,
    OWNER_DIGITS,
    PROTOCOLS,
    STANDBY,
    STICKY,
    TLS,
    UNPROTECTED,
    EndpointKey,
    TenantId,
)
from pico.config.server import AdminMetrics
from pico.errors import RemoteProtocolError, RequestError, Unavailable
from pico.net.addresses import format_address, format_host_port
from pico.net.congestion import prefer_bbr, rely_on_pings
from pico.net.deadlines import Deadlines
from pico.net.http.headers import header_value
from pico.net.http.responses import Response, error_response
from pico.net.http.server import Application, HTTPServerProtocol, RequestHandler, ServerSettings, host_of
from pico.net.http1.server import HTTP1ServerProtocol
from pico.net.transport import end_handshake, reset_on_exit, socket_of
from pico.net.websocket import WebSocketTransport
from pico.node.fair_table import FairTable
from pico.node.interfaces import Identity, IVerifier
from pico.node.tokens.audit import log_connection, log_refusal
from pico.node.upstream.admission import (
    ConnectingAgent,
    TunnelLimits,
    endpoint_of,
    keepalive_for,
    offered_by,
    read_agent,
)
from pico.node.upstream.advertised import AdvertisedPorts
from pico.node.upstream.open_tunnels import CONTROL, OpenTunnels, TunnelChecks
from pico.node.upstream.rebalancer import Rebalancer
from pico.node.upstream.registry import Registry
from pico.node.upstream.shared_tunnels import Registrar
from pico.node.upstream.tunnel import StallCheck, TunnelUpstream
from pico.tunnel.handshake import KEEPALIVE_HEADER, USUAL_KEEPALIVE
from pico.tunnel.registration import Registration, settings_for_sharing
from pico.tunnel.session import TunnelSession, TunnelSettings
from pico.tunnel.stream import TunnelStream
from pico.tunnel.stream_pool import StreamPoolSettings
from pico.wire.check_in import CHECK_IN, PRIVATE, SERVICE_STATE
from pico.wire.fleet import AGENT_PATHS, RENEW, SHARED, WAIT
from pico.wire.http1.events import RequestHead
from pico.wire.http1.headers import Header, HeaderCache
from pico.wire.websocket.connection import ByteStream, Side
from pico.wire.websocket.handshake import check_request, refusal_lines, response_lines
from pico.wire.yamux.session import Role

#: The capabilities that this node implements.
CAPABILITIES = frozenset(
    {ACCESS, CALLERS, UNPROTECTED, GO_AWAY, RENEW, CLIENTS, STICKY, STANDBY, CHECK_IN, PRIVATE, SERVICE_STATE}
).union(PROTOCOLS)

#: The capabilities of a control tunnel, and the maximum number of one agent's control tunnels at a node.
_OF_CONTROL = frozenset({GO_AWAY, RENEW, CHECK_IN, WAIT})
MAX_CONTROLS = 4

#: The maximum number of one agent's shared connections at a node. Two versions have theirs during an update.
MAX_SHARED = 16

#: The node pings Pico's agents just before they would ping it. Its own pings leave in batches, and their responses
#: arrive in batches, which costs less than being woken by each agent.
_EARLY_PING = USUAL_KEEPALIVE - 0.25

#: The minimum seconds between two warnings that the node is full.
_WARNING_INTERVAL = 60.0

_ELSEWHERE = "connect to another node"

#: Begins to handle a request, like :meth:`pico.net.http.server.Application.request_received`.
RequestReceiver = Callable[[HTTPServerProtocol, RequestHead], RequestHandler | None]

_log = Logger(namespace="upstream")


def _client_of(address: IAddress) -> str:
    """Return the key that identifies a client: its IPv4 address, or its IPv6 /64, which one client may control."""
    host = host_of(address)
    return IPv6Address(host).packed[:8].hex() if ":" in host else host


@attrs.frozen
class UpstreamPortSettings:
    """The settings of the upstream port.

    :ivar node_id: this node's ID, which is sent to agents.
    :ivar shares: whether joined agents may carry all their tunnels over one connection.
    :ivar max_keepalive_interval: the longest interval between pings that an agent may ask for, in seconds.
    :ivar max_tunnels: the maximum number of tunnels. Further tunnels are refused with status 503.
    :ivar max_connections: the maximum number of TCP connections, including tunnels. At the limit, a connection that has
        no tunnel is closed.
    :ivar end_with_token: whether to close a tunnel when its token expires, unless ``tenants`` overrides this.
    :ivar tenants: the limits of each configured tenant.
    :ivar tenant_defaults: the limits of all other tenants.
    :ivar client_of: returns the address of an agent from the peer's address and the headers of a trusted proxy.
    """

    server: ServerSettings
    tunnel: TunnelSettings
    pool: StreamPoolSettings
    node_id: str = ""
    shares: bool = True
    max_tunnels: int = 20_000
    max_connections: int = 25_000
    traffic: AdminMetrics = AdminMetrics()  # noqa: RUF009 - it cannot be changed
    end_with_token: bool = True
    tenants: Mapping[TenantId, TunnelLimits] = attrs.field(factory=dict)
    tenant_defaults: TunnelLimits = attrs.field(factory=TunnelLimits)
    max_keepalive_interval: float = 300.0
    client_of: Callable[[str, Sequence[Header]], str] = lambda peer, headers: peer

    def tunnel_for(self, head: RequestHead) -> TunnelSettings:
        """Return the settings of the tunnel that an agent requests."""
        usual = self.tunnel.keepalive_interval
        interval = keepalive_for(head, usual, self.max_keepalive_interval)
        if interval != usual:
            return attrs.evolve(self.tunnel, keepalive_interval=interval)
        if usual > USUAL_KEEPALIVE and offered_by(head) and not header_value(head.headers, KEEPALIVE_HEADER):
            return attrs.evolve(self.tunnel, early_ping=_EARLY_PING)
        return self.tunnel


class _Stage(enum.Enum):
    """Whether the port accepts tunnels. Each value is the metric label for tunnels refused in that stage."""

    STARTING = "starting"
    #: An open port refuses a tunnel only if a limit is reached, hence the label.
    OPEN = "full"
    DRAINING = "draining"


@implementer(IProtocolFactory)
class UpstreamPort(Application):
    """The protocol factory of the upstream port, and the HTTP application that upgrades requests to tunnels.

    :ivar open_tunnels: the tunnels that the port has accepted.
    """

    def __init__(
        self,
        registry: Registry,
        *,
        verifier: IVerifier,
        checks: TunnelChecks,
        settings: UpstreamPortSettings,
        advertised: AdvertisedPorts,
        fleet: RequestReceiver | None,
        cache: HeaderCache,
        deadlines: Deadlines,
        metrics: Metrics,
        rebalancer: Rebalancer | None = None,
        time_of_day: Callable[[], float] = time.time,
    ) -> None:
        """:param fleet: responds to the requests with which agents join the fleet and renew their tokens.
        :param cache: the header cache for agents' requests, and for the responses that come through tunnels.
        """
        self._checks = checks
        self._advertised = advertised
        self._fleet = fleet
        self._settings = settings
        self._cache = cache
        self._clock = deadlines.clock
        self._deadlines = deadlines
        self._turn = deadlines.turn
        self._connections = 0
        #: Connections without a tunnel, by client.
        self._handshakes: FairTable[HTTPServerProtocol, None] = FairTable()
        self._stage = _Stage.OPEN
        #: The connections of in-process agents (for SSH clients), each with its stall check.
        self._internal: dict[object, StallCheck | None] = {}
        self.open_tunnels = OpenTunnels(
            registry,
            verifier=verifier,
            checks=checks,
            max_endpoints=self.max_endpoints,
            traffic=settings.traffic,
            deadlines=deadlines,
            metrics=metrics,
            rebalancer=rebalancer,
            time_of_day=time_of_day,
        )
        self._next_warning = -inf
        self._refusals = metrics.counters(
            "pico_upstreams_refused",
            "Refused tunnels by HTTP status and reason: malformed, path, authorization, endpoint (not permitted), "
            "upgrade, starting, draining, full.",
            ["status", "reason"],
        )
        self._connections_refused = metrics.counter(
            "pico_upstreams_connections_refused",
            "Connections to the upstream port that were closed because the port's connection limit was reached.",
        )

    def configure(self, settings: UpstreamPortSettings) -> None:
        """Use these settings for new tunnels."""
        self._settings = settings
        self.open_tunnels.traffic.settings = settings.traffic

    def max_endpoints(self, tenant: str) -> int:
        """The maximum number of a tenant's endpoints; 0 for any number.

        :param tenant: may also be the owner of an endpoint without a tenant, which has no limit.
        """
        settings = self._settings
        looks_like_owner = re.fullmatch(f"[0-9a-f]{{{OWNER_DIGITS}}}", tenant)
        is_tenant = tenant and (tenant in self.open_tunnels.tenants or not looks_like_owner)
        limits = settings.tenants.get(TenantId(tenant), settings.tenant_defaults if is_tenant else None)
        return limits.max_endpoints if limits is not None else 0

    def build_internal(self, addr: IAddress | None, stall_check: StallCheck | None = None) -> IProtocol | None:
        """Accept an in-process agent. Such an agent cannot move to another node, so :meth:`drain` ignores it."""
        server = self.buildProtocol(addr)
        if server is not None:
            self._internal[server] = stall_check
        return server

    # IProtocolFactory

    def buildProtocol(self, addr: IAddress | None) -> IProtocol | None:
        if self._connections >= self._settings.max_connections:
            self._connections_refused.value += 1
            if not self._drop_handshake(_client_of(addr) if addr is not None else ""):
                return None
        return self._make_server(self)

    def _make_server(self, application: Application) -> HTTP1ServerProtocol:
        settings = self._settings.server
        return HTTP1ServerProtocol(application, cache=self._cache, settings=settings, deadlines=self._deadlines)

    def doStart(self) -> None:
        """Required by the interface."""

    def doStop(self) -> None:
        """Required by the interface."""

    # Application

    def connection_made(self, server: HTTPServerProtocol) -> None:
        self._connections += 1
        self._handshakes.put(_client_of(server.transport.getPeer()), server, None)

    def connection_lost(self, server: HTTPServerProtocol) -> None:
        self._connections -= 1
        self._internal.pop(server, None)
        self._handshakes.pop(server)

    def request_malformed(self, server: HTTPServerProtocol, status: int, reason: str) -> Response:
        self._count_refusal(status, "malformed")
        return error_response(status, reason)

    def adopt(self, server: HTTPServerProtocol, head: RequestHead) -> RequestHandler | None:
        """Take over an agent's connection that arrived on another port, and handle its first request. Return ``None``
        after a 503 if there are too many connections.
        """
        self.connection_made(server)
        if self._connections > self._settings.max_connections:
            self._connections_refused.value += 1
            self._refuse(server, error_response(503, "too many connections", lines=(b"Retry-After: 1",)), "full")
            return None
        return self.request_received(server, head)

    def request_received(self, server: HTTPServerProtocol, head: RequestHead) -> RequestHandler | None:
        peer = server.transport.getPeer()
        # A proxy may use one connection for several agents.
        server.peer_host = self._settings.client_of(host_of(peer), head.headers)
        if self._fleet is not None and head.path.startswith(AGENT_PATHS):
            return self._fleet(server, head)
        self._tunnel_requested(server, head, None)
        return None

    def _tunnel_requested(self, server: HTTPServerProtocol, head: RequestHead, via: Registrar | None) -> None:
        """:param via: the shared connection in which the request has arrived, if any."""
        peer = server.transport.getPeer()
        host = server.peer_host if via is None else via.host
        step = "path"
        endpoint = ""
        try:
            endpoint = endpoint_of(head)
            step = "authorization"
            identity = self.open_tunnels.verifier.verify(partial(header_value, head.headers))
            if via is not None and (identity.joined is None or identity.subject != via.control.agent.joined_id):
                raise RemoteProtocolError(401, "invalid token", "a shared connection serves only one agent", identity)
            step = "endpoint"
            may_share = self._settings.shares and via is None
            key = EndpointKey(identity.tenant, self._permitted(endpoint, head, host, identity, may_share=may_share))
            step = "path"
            access = self._checks.access_lines(key) if key.endpoint else ()
            times = self.open_tunnels.managed.admit(head, key, identity.subject)
            step = "upgrade"
            lines = [b"Upgrade: websocket", b"Connection: Upgrade", *response_lines(check_request(head))]
            step = self._stage.value
            address = format_address(peer) if host == host_of(peer) else format_host_port((host, 0))
            if key.endpoint:
                known = CAPABILITIES
            elif endpoint:
                known = _OF_CONTROL
            else:
                known = _OF_CONTROL - {WAIT}
            if may_share and bool(key.endpoint) == bool(endpoint):
                known |= {SHARED}
            agent = read_agent(head, address, identity, known)
            self._check_capacity(key, agent, is_internal=server in self._internal)
            if key.endpoint and not agent.has_rules:
                self._checks.check_without_rules(key, agent)
        except RequestError as error:
            if step in ("authorization", "endpoint"):
                log_refusal("upstream", host, error.reason, error.detail, endpoint=endpoint, sender=error.sender)
            more = (b"Retry-After: 1",) if step == self._stage.value else refusal_lines(error.code)
            self._refuse(server, error_response(error.code, error.reason, error.detail, lines=more), step)
            return
        upstream = self._accept(server, agent, key, lines, access, self._settings.tunnel_for(head), via)
        log_connection(key.endpoint or CONTROL, upstream.address, identity)
        if upstream.session is not None:
            limits = self._settings.tenants.get(key.tenant) or self._settings
            self.open_tunnels.authorized.add(upstream, key, identity, expires=limits.end_with_token)
            self.open_tunnels.managed.add(upstream, times)

    def _permitted(self, endpoint: str, head: RequestHead, host: str, identity: Identity, *, may_share: bool) -> str:
        """Return the endpoint of a new tunnel. An agent that wants to wait for its permission gets a control tunnel.

        :raises RemoteProtocolError: the token does not permit the tunnel.
        """
        if endpoint and identity.may_use(endpoint):
            return endpoint
        shared = not endpoint and may_share and SHARED in offered_by(head)
        controls = self.open_tunnels.controls_of(identity.subject, shared=shared)
        has_room = identity.joined is not None and controls < (MAX_SHARED if shared else MAX_CONTROLS)
        if not endpoint and not has_room and identity.joined is not None:
            raise RemoteProtocolError(429, "too many control tunnels", "", identity)
        if endpoint:
            if identity.joined is None:
                advice = "get a token for it"
            else:
                advice = "an operator can add it with pico fleet change"
            detail = f"pico.endpoints of the token does not contain {endpoint!r}; {advice}"
            if not (has_room and WAIT in offered_by(head)):
                raise RemoteProtocolError(401, "endpoint not permitted", detail, identity)
            self._count_refusal(401, "endpoint")
            log_refusal("upstream", host, "endpoint not permitted", detail, endpoint=endpoint, sender=identity)
        return ""

    def _check_capacity(self, key: EndpointKey, agent: ConnectingAgent, *, is_internal: bool) -> None:
        """Check whether another tunnel can be accepted.

        :raises RequestError: the node is starting or draining, or a limit is reached.
        """
        settings = self._settings
        if self._stage is _Stage.STARTING:
            raise Unavailable("node is starting", _ELSEWHERE)
        if self._stage is _Stage.DRAINING and not is_internal:
            raise Unavailable("node is draining", _ELSEWHERE)
        if key.tenant and key.endpoint:
            self.open_tunnels.tenants.check(key, agent, settings.tenants.get(key.tenant, settings.tenant_defaults))
        if self.open_tunnels.count_with_controls >= settings.max_tunnels:
            if self._clock.seconds() >= self._next_warning:
                self._next_warning = self._clock.seconds() + _WARNING_INTERVAL
                _log.warn(
                    "this node is full with {count} tunnels, and tells further agents to connect to another node; add "
                    "a node, or raise upstream.max_tunnels and the limit on open files",
                    count=settings.max_tunnels,
                )
            raise Unavailable("too many tunnels", _ELSEWHERE)

    # Starting and draining

    def hold(self) -> None:
        """Refuse new tunnels until :meth:`resume` is called, because this node cannot announce them to other nodes
        yet.
        """
        self._stage = _Stage.STARTING

    def drain(self) -> None:
        """Refuse new tunnels, and ask agents to connect to another node."""
        self._stage = _Stage.DRAINING
        self.open_tunnels.ask_to_move()

    def resume(self) -> None:
        """Accept tunnels. Agents that were asked to move will still do so, possibly back to this node."""
        self._stage = _Stage.OPEN

    def _accept(
        self,
        server: HTTPServerProtocol,
        agent: ConnectingAgent,
        key: EndpointKey,
        lines: Sequence[bytes],
        access: Sequence[bytes],
        settings: TunnelSettings,
        via: Registrar | None,
    ) -> TunnelUpstream:
        """Send the 101 response to an agent, and register its tunnel.

        :param lines: the header lines of the WebSocket handshake.
        :param access: the additional header lines from ``access_lines``.
        """
        upstream = TunnelUpstream(
            key,
            agent,
            cache=self._cache,
            deadlines=self._deadlines,
            settings=self._settings.pool,
            number=self.open_tunnels.take_number(),
        )
        session = self._make_session(upstream, server, settings, via)
        upstream.session = session
        upstream.bandwidth = self._checks.bandwidth_of(key.tenant)
        upstream.stall_check = self._internal.get(server)
        self._checks.on_grant(upstream)
        if not agent.is_piko:
            lines = [*lines, *self._lines_for(upstream, access)]
        self._handshakes.pop(server)
        end_handshake(server.transport)
        server.send_head(101, b"", lines, length=None)
        self.open_tunnels.add(upstream, is_internal=server in self._internal)
        if settings.bbr:
            prefer_bbr(socket_of(server.transport))
        rely_on_pings(socket_of(server.transport), settings.keepalive_interval)
        carrier = WebSocketTransport(session, ByteStream(Side.SERVER))
        if agent.is_piko:
            # Piko's agents exit after an orderly end, and reconnect after a reset.
            reset_on_exit(server.transport)
        else:
            upstream.carrier = carrier
            carrier.on_notice = partial(self.open_tunnels.notices.received, upstream)
        leftover = server.switch(carrier)
        if leftover:
            carrier.dataReceived(leftover)
        return upstream

    def _make_session(
        self, upstream: TunnelUpstream, server: HTTPServerProtocol, settings: TunnelSettings, via: Registrar | None
    ) -> TunnelSession:
        """Create the session of a tunnel that has its own connection, that is a shared connection, or is inside one."""
        make: Callable[..., TunnelSession]
        if via is not None:
            upstream.control = via.control
            upstream.companions = via.control.companions
            upstream.companions[upstream] = None
            stream = cast(TunnelStream, server.transport)
            make = partial(Registration, Role.SERVER, stream, on_stream=None, max_streams=settings.limits.max_streams)
        elif SHARED in upstream.capabilities and not upstream.key.endpoint:
            upstream.companions = {}
            registrar = Registrar(
                upstream, server.peer_host, make_server=self._make_server, register=self._tunnel_requested
            )

            make = partial(
                TunnelSession,
                Role.SERVER,
                settings=settings_for_sharing(settings, Role.SERVER),
                on_stream=registrar.stream_opened,
                on_room=registrar.open_waiting,
            )
        else:
            make = partial(TunnelSession, Role.SERVER, settings=settings, on_stream=None, on_room=upstream.open_waiting)
        return make(
            clock=self._clock,
            turn=self._turn,
            timers=self._deadlines,
            on_going_away=lambda: self.open_tunnels.agent_leaves(upstream),
            on_closed=lambda reason: self.open_tunnels.closed(upstream, server, reason),
        )

    def _lines_for(self, upstream: TunnelUpstream, access: Sequence[bytes]) -> Sequence[bytes]:
        """Return the header lines that tell an agent the agreed capabilities and how clients reach its endpoint."""
        lines = [
            CAPABILITIES_HEADER + b": " + ", ".join(upstream.capabilities).encode(),
            b"x-pico-node: " + self._settings.node_id.encode(),
        ]
        if not upstream.key.endpoint:
            return lines
        if upstream.protocol:
            # The keys of device addresses are checked in HTTP requests.
            access = [line for line in access if not line.startswith(b"x-pico-proxy-private:")]
        if upstream.private:
            kept = [line for line in access if line.startswith((b"x-pico-proxy-host:", b"x-pico-proxy-login:"))]
            access = [b"x-pico-proxy-needs: token", *kept]
        port = self._advertised.http
        scheme = "https" if self._advertised.is_secure else "http"
        own_port = 0
        if upstream.protocol and not upstream.private:
            own_port = self._checks.port_for(upstream)
        if own_port:
            port = own_port
            scheme = upstream.protocol
        elif upstream.protocol == TLS and not upstream.private:
            port = self._advertised.passthrough
            scheme = "https"
        if port:
            lines += [b"x-pico-proxy-port: %d" % port, b"x-pico-proxy-scheme: " + scheme.encode(), *access]
        return lines

    def _drop_handshake(self, client: str) -> bool:
        """Free a connection slot by dropping the oldest unfinished handshake of the client that has the most.

        This keeps a client that opens silent connections from locking agents out. If all clients have about equally
        many handshakes, they are reconnecting agents, and more of them succeed if the new connection is refused
        instead.

        :param client: the client whose new connection needs the slot.
        :return: whether a connection was dropped.
        """
        other = self._handshakes.displaced_by(client)
        if other == client:
            return False
        oldest = self._handshakes.oldest(other)
        self._handshakes.pop(oldest)
        oldest.abort()
        return True

    def _refuse(self, server: HTTPServerProtocol, response: Response, reason: str) -> None:
        self._count_refusal(response.status, reason)
        server.respond(attrs.evolve(response, close=True))

    def _count_refusal(self, status: int, reason: str) -> None:
        self._refusals[(str(status), reason)].value += 1
