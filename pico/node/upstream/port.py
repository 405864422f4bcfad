"""The upstream port: accepts tunnels from agents, and registers them.

A tunnel is registered in the reactor iteration in which its 101 response is written, and removed in the iteration in
which its agent sends GOAWAY or its session ends. The response lists only capabilities that the agent has offered; see
``docs/internals/tunnel.md``.

A joined agent that has no other tunnel keeps a *control tunnel*, over which it hears of new instructions and
permissions. Such a tunnel belongs to no endpoint, and is not registered.
"""

from __future__ import annotations

import enum
import re
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from ipaddress import IPv6Address
from math import inf

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IAddress, IProtocol, IProtocolFactory
from twisted.logger import Logger
from twisted.python.failure import Failure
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
from pico.errors import RemoteProtocolError
from pico.net.addresses import format_address, format_host_port
from pico.net.congestion import prefer_bbr, rely_on_pings
from pico.net.deadlines import Deadline, Deadlines
from pico.net.http.headers import header_value
from pico.net.http.responses import Response, error_response
from pico.net.http.server import Application, HTTPServerProtocol, RequestHandler, ServerSettings, host_of
from pico.net.http1.server import HTTP1ServerProtocol
from pico.net.transport import end_handshake, reset_on_exit, socket_of
from pico.net.waiters import wait_until
from pico.net.websocket import WebSocketTransport
from pico.node.fair_table import FairTable
from pico.node.interfaces import Identity, ITunnels, IVerifier, TunnelStatus
from pico.node.tokens.audit import log_connection, log_disconnection, log_refusal
from pico.node.tokens.authorized_connections import AuthorizedConnections
from pico.node.upstream.admission import (
    ConnectingAgent,
    TenantTunnels,
    TunnelLimits,
    endpoint_of,
    keepalive_for,
    may_get_port,
    offered_by,
    read_agent,
)
from pico.node.upstream.agent_notices import AgentNotices
from pico.node.upstream.managed import ManagedTunnels
from pico.node.upstream.metrics import TunnelTraffic
from pico.node.upstream.rebalancer import Rebalancer, close_idle
from pico.node.upstream.registry import Registry
from pico.node.upstream.status import status_of
from pico.node.upstream.tunnel import StallCheck, TunnelUpstream
from pico.tunnel.bandwidth import Bandwidth
from pico.tunnel.errors import describe_disconnect
from pico.tunnel.session import STALL_CHECK_INTERVAL, TunnelSession, TunnelSettings
from pico.tunnel.stream_pool import StreamPoolSettings
from pico.wire.check_in import CHECK_IN, PRIVATE, SERVICE_STATE
from pico.wire.fleet import AGENT_PATHS, RENEW, RENEW_NOW, WAIT
from pico.wire.http1.events import RequestHead
from pico.wire.http1.headers import Header, HeaderCache
from pico.wire.websocket.connection import ByteStream, Side
from pico.wire.websocket.handshake import check_request, refusal_lines, response_lines
from pico.wire.yamux.session import Role
from pico.wire.yamux.stream import GoAwayCode

#: The capabilities that this node implements.
CAPABILITIES = frozenset(
    {ACCESS, CALLERS, UNPROTECTED, GO_AWAY, RENEW, CLIENTS, STICKY, STANDBY, CHECK_IN, PRIVATE, SERVICE_STATE}
).union(PROTOCOLS)

#: The capabilities of a control tunnel, and the maximum number of one agent's control tunnels at a node.
_OF_CONTROL = frozenset({GO_AWAY, RENEW, CHECK_IN, WAIT})
MAX_CONTROLS = 4

#: Stands for the endpoint of a control tunnel in logs.
_CONTROL = "(control)"

#: The minimum seconds between two warnings that the node is full.
_WARNING_INTERVAL = 60.0

_ELSEWHERE = "connect to another node"

_log = Logger(namespace="upstream")


def _client_of(address: IAddress) -> str:
    """Return the key that identifies a client: its IPv4 address, or its IPv6 /64, which one client may control."""
    host = host_of(address)
    return IPv6Address(host).packed[:8].hex() if ":" in host else host


@attrs.frozen
class UpstreamPortSettings:
    """The settings of the upstream port.

    :ivar node_id: this node's ID, which is sent to agents.
    :ivar max_keepalive_interval: the longest interval between pings that an agent may ask for, in seconds.
    :ivar max_tunnels: the maximum number of tunnels. Further tunnels are refused with status 503.
    :ivar max_connections: the maximum number of TCP connections, including tunnels. At the limit, a connection that has
        no tunnel is closed.
    :ivar end_with_token: whether to close a tunnel when its token expires, unless ``tenants`` overrides this.
    :ivar tenants: the limits of each configured tenant.
    :ivar tenant_defaults: the limits of all other tenants.
    """

    server: ServerSettings
    tunnel: TunnelSettings
    pool: StreamPoolSettings
    node_id: str = ""
    max_tunnels: int = 20_000
    max_connections: int = 25_000
    traffic: AdminMetrics = AdminMetrics()  # noqa: RUF009 - it cannot be changed
    end_with_token: bool = True
    tenants: Mapping[TenantId, TunnelLimits] = attrs.field(factory=dict)
    tenant_defaults: TunnelLimits = attrs.field(factory=TunnelLimits)
    max_keepalive_interval: float = 300.0

    def tunnel_for(self, head: RequestHead) -> TunnelSettings:
        """Return the settings of the tunnel that an agent requests."""
        usual = self.tunnel.keepalive_interval
        interval = keepalive_for(head, usual, self.max_keepalive_interval)
        return self.tunnel if interval == usual else attrs.evolve(self.tunnel, keepalive_interval=interval)


class _Stage(enum.Enum):
    """Whether the port accepts tunnels. Each value is the metric label for tunnels refused in that stage."""

    STARTING = "starting"
    #: An open port refuses a tunnel only if a limit is reached, hence the label.
    OPEN = "full"
    DRAINING = "draining"


@attrs.frozen
class TunnelChecks:
    """What other parts of the node decide about a tunnel. None of these has a default, which would permit everything.

    :ivar closing_of: see :class:`ManagedTunnels`.
    :ivar check_without_rules: raises RemoteProtocolError if an agent without access rules cannot be accepted for now.
    :ivar on_grant: called with a tunnel before it is registered, when its token was renewed, and when it has closed.
    :ivar bandwidth_of: returns the limit on a tenant's bandwidth.
    """

    closing_of: Callable[[str, str, str], int]
    check_without_rules: Callable[[EndpointKey, ConnectingAgent], None]
    on_grant: Callable[[TunnelUpstream], None]
    bandwidth_of: Callable[[TenantId], Bandwidth | None]


@implementer(IProtocolFactory, ITunnels)
class UpstreamPort(Application):
    """The protocol factory of the upstream port, and the HTTP application that upgrades requests to tunnels.

    :ivar proxy_port: this node's proxy port, which agents show in their output; 0 while it is not bound.
    :ivar public_port: the port of ``proxy.public_url``; 0 if clients connect to the proxy port directly.
    :ivar fleet: responds to the requests with which agents join the fleet and renew their tokens.
    :ivar proxy_secure: whether clients use TLS.
    :ivar port_for: returns the public TCP or UDP port of a new tunnel's endpoint; 0 if there is none.
    :ivar tls_port: the port at which clients reach TLS passthrough endpoints; 0 if there is none.
    :ivar access_lines: returns the header lines that tell an agent how clients reach its endpoint. It raises
        RemoteProtocolError if clients cannot reach the endpoint.
    :ivar observers: are called with a tunnel that has opened or closed, or whose agent has reported on its service.
    :ivar managed: the tunnels of managed services.
    :ivar client_of: returns the address of an agent from the peer's address and the headers of a trusted proxy.
    """

    def __init__(
        self,
        registry: Registry,
        *,
        verifier: IVerifier,
        checks: TunnelChecks,
        settings: UpstreamPortSettings,
        cache: HeaderCache,
        deadlines: Deadlines,
        metrics: Metrics,
        rebalancer: Rebalancer | None = None,
        time_of_day: Callable[[], float] = time.time,
    ) -> None:
        """:param cache: the header cache for agents' requests, and for the responses that come through tunnels."""
        self._registry = registry
        self._verifier = verifier
        self._checks = checks
        self._settings = settings
        self._cache = cache
        self._clock = clock = deadlines.clock
        self._deadlines = deadlines
        self._turn = deadlines.turn
        self._rebalancer = rebalancer
        self._connections = 0
        #: Connections without a tunnel, by client.
        self._handshakes: FairTable[HTTPServerProtocol, None] = FairTable()
        self._stage = _Stage.OPEN
        self._stall_check: Deadline = deadlines.watch(self._check_stalled)
        #: The connections of in-process agents (for SSH clients), each with its stall check.
        self._internal: dict[object, StallCheck | None] = {}
        #: All tunnels, the oldest first, and whether their agents run within this process.
        self._upstreams: dict[TunnelUpstream, bool] = {}
        self._tenants = TenantTunnels()
        self._authorized = AuthorizedConnections[TunnelUpstream](
            lambda upstream, identity: self._verifier.verify(identity.header),
            self._token_expired,
            self._token_revoked,
            deadlines=deadlines,
            ask_to_renew=lambda upstream: upstream.notify(RENEW_NOW),
            on_outdated=TunnelUpstream.set_outdated,
        )
        #: The control tunnels, and how many of them each agent has.
        self._controls: set[TunnelUpstream] = set()
        self._control_counts: Counter[str] = Counter()
        self.managed = ManagedTunnels(checks.closing_of, self._service_ended, deadlines, time_of_day)
        self._notices = AgentNotices(registry, self._renew, self._tell_observers)
        self.fleet: Application | None = None
        self.proxy_port = 0
        self.proxy_secure = False
        self.public_port = 0
        self.tls_port = 0
        self.access_lines: Callable[[EndpointKey], Sequence[bytes]] = lambda key: ()
        self.port_for: Callable[[TunnelUpstream], int] = lambda tunnel: 0
        self.client_of: Callable[[str, Sequence[Header]], str] = lambda peer, headers: peer
        self.observers: list[Callable[[TunnelUpstream], None]] = []
        self._next_number = 1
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
        self._stalls = metrics.counter(
            "pico_upstreams_stalled",
            "How often the agent of a tunnel with requests in flight did not respond to a ping within a second.",
        )
        metrics.gauge(
            "pico_upstreams_connected_upstreams",
            "Tunnels connected to this node.",
            lambda: len(self._upstreams),
        )
        metrics.gauge(
            "pico_upstreams_registered_endpoints",
            "Endpoints with a tunnel to this node.",
            lambda: len(registry.keys()),
        )
        metrics.gauge(
            "pico_upstreams_down_services",
            "Agents that keep a tunnel open only to report that their service is down.",
            lambda: sum(registry.down.values()),
        )
        self.traffic = TunnelTraffic(metrics, self._upstreams.keys(), clock, settings.traffic, self.max_endpoints)

    def configure(self, settings: UpstreamPortSettings) -> None:
        """Use these settings for new tunnels."""
        self._settings = settings
        self.traffic.settings = settings.traffic

    def max_endpoints(self, tenant: str) -> int:
        """The maximum number of a tenant's endpoints; 0 for any number.

        :param tenant: may also be the owner of an endpoint without a tenant, which has no limit.
        """
        settings = self._settings
        is_tenant = tenant and (tenant in self._tenants or not re.fullmatch(f"[0-9a-f]{{{OWNER_DIGITS}}}", tenant))
        limits = settings.tenants.get(TenantId(tenant), settings.tenant_defaults if is_tenant else None)
        return limits.max_endpoints if limits is not None else 0

    def take_number(self) -> int:
        """Allocate a tunnel number that is unique in this process."""
        self._next_number += 1
        return self._next_number - 1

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
        return HTTP1ServerProtocol(self, cache=self._cache, settings=self._settings.server, deadlines=self._deadlines)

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
        host = server.peer_host = self.client_of(host_of(peer), head.headers)
        if self.fleet is not None and head.path.startswith(AGENT_PATHS):
            return self.fleet.request_received(server, head)
        step = "path"
        endpoint = ""
        try:
            endpoint = endpoint_of(head)
            step = "authorization"
            identity = self._verifier.verify(partial(header_value, head.headers))
            step = "endpoint"
            key = EndpointKey(identity.tenant, self._permitted(endpoint, head, host, identity))
            step = "path"
            access = self.access_lines(key) if key.endpoint else ()
            times = self.managed.admit(head, key, identity.subject)
            step = "upgrade"
            lines = [b"Upgrade: websocket", b"Connection: Upgrade", *response_lines(check_request(head))]
            step = self._stage.value
            address = format_address(peer) if host == host_of(peer) else format_host_port((host, 0))
            known = CAPABILITIES if key.endpoint else _OF_CONTROL if endpoint else _OF_CONTROL - {WAIT}
            agent = read_agent(head, address, identity, known)
            self._check_capacity(key, agent, is_internal=server in self._internal)
            if key.endpoint and not agent.has_rules:
                self._checks.check_without_rules(key, agent)
        except RemoteProtocolError as error:
            if step in ("authorization", "endpoint"):
                log_refusal("upstream", host, error.reason, error.detail, endpoint=endpoint, sender=error.sender)
            more = (b"Retry-After: 1",) if step == self._stage.value else refusal_lines(error.code)
            self._refuse(server, error_response(error.code, error.reason, error.detail, lines=more), step)
            return None
        upstream = self._accept(server, agent, key, lines, access, self._settings.tunnel_for(head))
        log_connection(key.endpoint or _CONTROL, upstream.address, identity)
        if upstream.session is not None:
            limits = self._settings.tenants.get(key.tenant) or self._settings
            self._authorized.add(upstream, key, identity, expires=limits.end_with_token)
            self.managed.add(upstream, times)
        return None

    def _permitted(self, endpoint: str, head: RequestHead, host: str, identity: Identity) -> str:
        """Return the endpoint of a new tunnel. An agent that wants to wait for its permission gets a control tunnel.

        :raises RemoteProtocolError: the token does not permit the tunnel.
        """
        if endpoint and identity.may_use(endpoint):
            return endpoint
        has_room = identity.member is not None and self._control_counts[identity.subject] < MAX_CONTROLS
        if not endpoint and not has_room and identity.member is not None:
            raise RemoteProtocolError(429, "too many control tunnels", "", identity)
        if endpoint:
            advice = (
                "get a token for it" if identity.member is None else "an operator can add it with pico fleet change"
            )
            detail = f"pico.endpoints of the token does not contain {endpoint!r}; {advice}"
            if not (has_room and WAIT in offered_by(head)):
                raise RemoteProtocolError(401, "endpoint not permitted", detail, identity)
            self._count_refusal(401, "endpoint")
            log_refusal("upstream", host, "endpoint not permitted", detail, endpoint=endpoint, sender=identity)
        return ""

    def _check_capacity(self, key: EndpointKey, agent: ConnectingAgent, *, is_internal: bool) -> None:
        """Check whether another tunnel can be accepted.

        :raises RemoteProtocolError: the node is starting or draining, or a limit is reached.
        """
        settings = self._settings
        if self._stage is _Stage.STARTING or (self._stage is _Stage.DRAINING and not is_internal):
            error = "node is starting" if self._stage is _Stage.STARTING else "node is draining"
            raise RemoteProtocolError(503, error, _ELSEWHERE)
        if key.tenant and key.endpoint:
            self._tenants.check(key, agent, settings.tenants.get(key.tenant, settings.tenant_defaults))
        if len(self._upstreams) + len(self._controls) >= settings.max_tunnels:
            if self._clock.seconds() >= self._next_warning:
                self._next_warning = self._clock.seconds() + _WARNING_INTERVAL
                _log.warn(
                    "this node is full with {count} tunnels, and tells further agents to connect to another node; add "
                    "a node, or raise upstream.max_tunnels and the limit on open files",
                    count=settings.max_tunnels,
                )
            raise RemoteProtocolError(503, "too many tunnels", _ELSEWHERE)

    def use_verifier(self, verifier: IVerifier) -> None:
        """Switch to a new token verifier, and close the tunnels whose tokens it refuses.

        Load the verifier's keys first. Until they are loaded, existing tunnels stay but new agents are told to retry.
        """
        self._verifier = verifier
        self._authorized.check_all()

    def identities(self) -> list[Identity]:
        """Return the identity of the agent of each tunnel."""
        return self._authorized.identities()

    # Starting and draining

    def hold(self) -> None:
        """Refuse new tunnels until :meth:`resume` is called, because this node cannot announce them to other nodes
        yet.
        """
        self._stage = _Stage.STARTING

    def drain(self) -> None:
        """Refuse new tunnels, and ask agents to connect to another node.

        An agent keeps its tunnel, which still gets requests, until the replacement is connected. Piko agents keep their
        tunnels until :meth:`end`, because they reconnect only after losing a tunnel and may know no other node.
        """
        self._stage = _Stage.DRAINING
        for upstream in [*self._movable(), *self._controls]:
            if upstream.session is not None and not upstream.session.going_away:
                upstream.session.go_away()

    def resume(self) -> None:
        """Accept tunnels. Agents that were asked to move will still do so, possibly back to this node."""
        self._stage = _Stage.OPEN

    def when_moved(self) -> Deferred[None]:
        """Wait until the agents that :meth:`drain` asked to move have moved. Requests may still be in progress."""
        return wait_until(lambda: next(self._movable(), None) is None, self._clock)

    def end(self, busy_timeout: float) -> Deferred[None]:
        """Close the remaining tunnels, whose agents were not asked to move or found no other node.

        These agents reconnect only after the tunnel has closed, so a tunnel stays in the registry until it is idle.

        :param busy_timeout: seconds for which busy tunnels still get new requests.
        :return: a Deferred that fires when no tunnel is left. Cancelling it leaves the remaining tunnels open.
        """
        closing = close_idle(self._upstreams.keys(), self._registry, self._clock, busy_timeout, self._withdraw)
        return Deferred.fromCoroutine(closing)

    def close(self) -> None:
        """Close every tunnel now."""
        for upstream in [*self._upstreams, *self._controls]:
            upstream.close()

    @property
    def in_flight(self) -> int:
        """Requests and other streams in flight in all tunnels."""
        return sum(upstream.in_flight for upstream in self._upstreams)

    @property
    def upstreams(self) -> int:
        """The number of tunnels, including those that are leaving."""
        return len(self._upstreams)

    # ITunnels

    def tunnels(
        self, endpoint: str | None, after: int, limit: int, tenant: TenantId | None = None
    ) -> tuple[Sequence[TunnelStatus], int]:
        found: list[TunnelStatus] = []
        total = 0
        now = self._clock.seconds()
        for upstream in self._upstreams:
            if endpoint is not None and upstream.key.endpoint != endpoint:
                continue
            if tenant is not None and upstream.key.tenant != tenant:
                continue
            total += 1
            if upstream.number > after and len(found) < limit:
                found.append(status_of(upstream, self._authorized.identity_of(upstream), now))
        return found, total

    def notable(self, tenant: str, limit: int) -> Sequence[TunnelStatus]:
        """Describe some tunnels of a tenant, or of all: those whose service is down first, and unused tunnels last."""
        own = [each for each in self._upstreams if not tenant or each.key.tenant == tenant]
        chosen = (
            sorted(own, key=lambda each: (not each.problem, not each.requests))[:limit] if len(own) > limit else own
        )
        now = self._clock.seconds()
        return [status_of(each, self._authorized.identity_of(each), now) for each in chosen]

    def _accept(
        self,
        server: HTTPServerProtocol,
        agent: ConnectingAgent,
        key: EndpointKey,
        lines: Sequence[bytes],
        access: Sequence[bytes],
        settings: TunnelSettings,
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
            number=self.take_number(),
        )
        session = TunnelSession(
            Role.SERVER,
            clock=self._clock,
            turn=self._turn,
            timers=self._deadlines,
            settings=settings,
            on_stream=None,
            on_going_away=lambda: self._agent_leaves(upstream),
            on_closed=lambda reason: self._closed(upstream, server, reason),
            on_room=upstream.open_waiting,
        )
        upstream.session = session
        upstream.bandwidth = self._checks.bandwidth_of(key.tenant)
        upstream.stall_check = self._internal.get(server)
        self._checks.on_grant(upstream)
        if not agent.is_piko:
            lines = [*lines, *self._lines_for(upstream, access)]
        self._handshakes.pop(server)
        end_handshake(server.transport)
        server.send_head(101, b"", lines, length=None)
        if key.endpoint:
            self._register(upstream, is_internal=server in self._internal)
        else:
            self._controls.add(upstream)
            self._control_counts[agent.member_id] += 1
        self._tell_observers(upstream)
        if settings.bbr:
            prefer_bbr(socket_of(server.transport))
        rely_on_pings(socket_of(server.transport), settings.keepalive_interval)
        carrier = WebSocketTransport(session, ByteStream(Side.SERVER))
        if agent.is_piko:
            # Piko's agents exit after an orderly end, and reconnect after a reset.
            reset_on_exit(server.transport)
        else:
            upstream.carrier = carrier
            carrier.on_notice = partial(self._notices.received, upstream)
        leftover = server.switch(carrier)
        if leftover:
            carrier.dataReceived(leftover)
        return upstream

    def _register(self, upstream: TunnelUpstream, *, is_internal: bool) -> None:
        self._upstreams[upstream] = is_internal
        self._tenants.add(upstream.key, upstream.agent)
        if len(self._upstreams) == 1:
            self._stall_check.set(STALL_CHECK_INTERVAL)
        self._registry.add(upstream)
        self.traffic.opened(upstream)
        if self._rebalancer is not None:
            self._rebalancer.added(upstream)

    def _tell_observers(self, upstream: TunnelUpstream) -> None:
        for observer in self.observers:
            observer(upstream)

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
            kept = [line for line in access if line.startswith(b"x-pico-proxy-host:")]
            access = [b"x-pico-proxy-needs: token", *kept]
        port, scheme = self.public_port or self.proxy_port, "https" if self.proxy_secure else "http"
        own_port = self.port_for(upstream) if upstream.protocol and not upstream.private else 0
        if own_port:
            port, scheme = own_port, upstream.protocol
        elif upstream.protocol == TLS and not upstream.private:
            port, scheme = self.tls_port, "https"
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

    def _token_expired(self, upstream: TunnelUpstream) -> None:
        if not upstream.available:
            # The agent has connected a new tunnel. This tunnel only finishes its current requests.
            upstream.close_when_unused()
            return
        self._withdraw(upstream)
        upstream.close(GoAwayCode.TOKEN_EXPIRED)

    def _token_revoked(self, upstream: TunnelUpstream, reason: str) -> None:
        self._withdraw(upstream)
        upstream.close(GoAwayCode.TOKEN_REVOKED, reason)

    def _service_ended(self, upstream: TunnelUpstream) -> None:
        self._withdraw(upstream)
        upstream.close(detail="its service has expired or was closed")

    def _check_stalled(self) -> None:
        """Look for agents that do not respond to requests."""
        if self._upstreams:
            self._stall_check.set(STALL_CHECK_INTERVAL)
        for upstream in [each for each in self._upstreams if each.in_flight or each.stalled]:
            if upstream.check():
                self._stalls.value += 1
                _log.info(
                    "tunnel does not respond: {endpoint} from {peer}",
                    endpoint=upstream.key.name,
                    peer=upstream.address,
                )

    def _renew(self, upstream: TunnelUpstream, authorization: bytes) -> None:
        """Apply what the new token of a joined agent grants to the agent's open tunnel."""
        identity, former = self._authorized.renew(upstream, authorization), upstream.agent
        if identity is None:
            return
        ports = may_get_port(identity, former.capabilities)
        agent = upstream.agent = attrs.evolve(former, identity=identity, may_get_port=ports)
        if upstream.key.endpoint and (agent.is_private, agent.may_get_port) != (former.is_private, former.may_get_port):
            self._checks.on_grant(upstream)
            if agent.is_private != former.is_private:
                upstream.notify(f"this endpoint is now {'private' if upstream.private else 'public'}")
            if agent.may_get_port and upstream.available and (port := self.port_for(upstream)):
                upstream.notify(f"clients now reach this endpoint at port {port}")
            self._registry.changed(upstream.key)
        upstream.set_outdated(False)

    def _agent_leaves(self, upstream: TunnelUpstream) -> None:
        self._withdraw(upstream)
        if upstream.key.endpoint:
            _log.info("tunnel leaving: {endpoint} from {peer}", endpoint=upstream.key.name, peer=upstream.address)

    def _closed(self, upstream: TunnelUpstream, server: HTTPServerProtocol, reason: Failure) -> None:
        if upstream in self._controls:
            self._controls.remove(upstream)
            self._control_counts[upstream.agent.member_id] -= 1
            if not self._control_counts[upstream.agent.member_id]:
                del self._control_counts[upstream.agent.member_id]
        else:
            self.traffic.closed(upstream, reason)
            self._unregister(upstream)
            self._registry.closed(upstream)
            self._upstreams.pop(upstream, None)
            if upstream.problem:
                self._registry.count_down(upstream.key, -1)
            self._tenants.remove(upstream.key, upstream.agent)
        self.managed.remove(upstream)
        self._authorized.remove(upstream)
        self._notices.closed(upstream)
        upstream.stop()
        self._checks.on_grant(upstream)
        self._tell_observers(upstream)
        server.switched_lost()
        detail = upstream.end or describe_disconnect(reason, "the agent closed it")
        key = EndpointKey(upstream.key.tenant, upstream.key.endpoint or _CONTROL)
        _log.info(
            "tunnel closed: {endpoint} from {peer}: {reason}",
            endpoint=key.name,
            peer=upstream.address,
            reason=detail,
        )
        log_disconnection(key, upstream.address, upstream.agent.identity, detail)

    def _withdraw(self, upstream: TunnelUpstream) -> None:
        self._unregister(upstream)
        upstream.leave()

    def _unregister(self, upstream: TunnelUpstream) -> None:
        self._registry.remove(upstream)
        if self._rebalancer is not None:
            self._rebalancer.removed(upstream)

    def _movable(self) -> Iterator[TunnelUpstream]:
        """Tunnels whose agents understand GOAWAY and have not sent it yet."""
        external = (upstream for upstream, is_internal in self._upstreams.items() if not is_internal)
        return (upstream for upstream in external if upstream.available and GO_AWAY in upstream.capabilities)

    def _refuse(self, server: HTTPServerProtocol, response: Response, reason: str) -> None:
        self._count_refusal(response.status, reason)
        server.respond(attrs.evolve(response, close=True))

    def _count_refusal(self, status: int, reason: str) -> None:
        self._refusals[(str(status), reason)].value += 1
