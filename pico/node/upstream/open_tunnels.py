"""The open tunnels of a node: registers them, follows their tokens, lists them, and closes them when the node drains.

A tunnel is registered in the reactor iteration in which its 101 response is written, and removed in the iteration in
which its agent sends GOAWAY or its session ends.

A joined agent that has no other tunnel keeps a *control tunnel*, over which it hears of new instructions and
permissions. Such a tunnel belongs to no endpoint, and is not registered.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence

import attrs
from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from pico.base.metrics import Metrics
from pico.base.names import GO_AWAY, EndpointKey, TenantId
from pico.base.notifier import Notifier
from pico.config.server import AdminMetrics
from pico.net.deadlines import Deadline, Deadlines
from pico.net.http.server import HTTPServerProtocol
from pico.net.waiters import wait_until
from pico.node.interfaces import Identity, ITunnels, IVerifier, TunnelStatus
from pico.node.tokens.audit import log_disconnection
from pico.node.tokens.authorized_connections import AuthorizedConnections
from pico.node.upstream.admission import ConnectingAgent, TenantTunnels, may_get_port
from pico.node.upstream.agent_notices import AgentNotices
from pico.node.upstream.managed import ManagedTunnels
from pico.node.upstream.metrics import TunnelTraffic
from pico.node.upstream.rebalancer import Rebalancer, close_idle
from pico.node.upstream.registry import Registry
from pico.node.upstream.status import status_of
from pico.node.upstream.tunnel import TunnelUpstream
from pico.tunnel.bandwidth import Bandwidth
from pico.tunnel.errors import describe_disconnect
from pico.tunnel.session import STALL_CHECK_INTERVAL
from pico.wire.fleet import RENEW_NOW, SHARED
from pico.wire.yamux.stream import GoAwayCode

#: Stands for the endpoint of a control tunnel in logs.
CONTROL = "(control)"

_log = Logger(namespace="upstream")


@attrs.frozen
class TunnelChecks:
    """What other parts of the node know or decide about a tunnel. None has a default, which would permit everything.

    :ivar closing_of: see :class:`ManagedTunnels`.
    :ivar check_without_rules: raises RequestError if an agent without access rules cannot be accepted for now.
    :ivar on_grant: called with a tunnel before it is registered, when its token was renewed, and when it has closed.
    :ivar bandwidth_of: returns the limit on a tenant's bandwidth.
    :ivar access_lines: returns the header lines that tell an agent how clients reach its endpoint. It raises
        RequestError if clients cannot reach the endpoint.
    :ivar port_for: returns the public TCP or UDP port of a tunnel's endpoint; 0 if there is none.
    :ivar of_other_processes: counts the tunnels that other processes of this node still hold.
    """

    closing_of: Callable[[str, str, str], int]
    check_without_rules: Callable[[EndpointKey, ConnectingAgent], None]
    on_grant: Callable[[TunnelUpstream], None]
    bandwidth_of: Callable[[TenantId], Bandwidth | None]
    access_lines: Callable[[EndpointKey], Sequence[bytes]]
    port_for: Callable[[TunnelUpstream], int]
    of_other_processes: Callable[[], Mapping[EndpointKey, int]]


@implementer(ITunnels)
class OpenTunnels:
    """Keeps each tunnel from its handshake until it has closed.

    :ivar verifier: verifies the tokens of agents.
    :ivar authorized: closes a tunnel when its token expires or is revoked.
    :ivar managed: the tunnels of managed services.
    :ivar tenants: counts the tunnels and endpoints of each tenant.
    :ivar changed: reports a tunnel that has opened or closed, or whose agent has reported on its service.
    """

    def __init__(
        self,
        registry: Registry,
        *,
        verifier: IVerifier,
        checks: TunnelChecks,
        max_endpoints: Callable[[str], int],
        traffic: AdminMetrics,
        deadlines: Deadlines,
        metrics: Metrics,
        rebalancer: Rebalancer | None,
        time_of_day: Callable[[], float],
    ) -> None:
        self._registry = registry
        self.verifier = verifier
        self._checks = checks
        self._clock = deadlines.clock
        self._rebalancer = rebalancer
        self._stall_check: Deadline = deadlines.watch(self._check_stalled)
        #: All tunnels, the oldest first, and whether their agents run within this process.
        self._upstreams: dict[TunnelUpstream, bool] = {}
        self.tenants = TenantTunnels()
        self.authorized = AuthorizedConnections[TunnelUpstream](
            lambda upstream, identity: self.verifier.verify(identity.header),
            self._token_expired,
            self._token_revoked,
            deadlines=deadlines,
            ask_to_renew=lambda upstream: upstream.notify(RENEW_NOW),
            on_outdated=TunnelUpstream.set_outdated,
        )
        #: The control tunnels, and how many of them each agent has.
        self._controls: set[TunnelUpstream] = set()
        self._control_counts: Counter[tuple[str, bool]] = Counter()
        self._shared = 0
        self.managed = ManagedTunnels(checks.closing_of, self._service_ended, deadlines, time_of_day)
        self.changed: Notifier[[TunnelUpstream]] = Notifier()
        self.notices = AgentNotices(registry, self._renew, self.changed.notify)
        self._next_number = 1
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
            "pico_upstreams_shared_connections",
            "Connections that carry the tunnels of all services of an agent.",
            lambda: self._shared,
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
        self.traffic = TunnelTraffic(
            metrics, self._upstreams.keys(), self._clock, traffic, max_endpoints, checks.of_other_processes
        )

    def take_number(self) -> int:
        """Allocate a tunnel number that is unique in this process."""
        self._next_number += 1
        return self._next_number - 1

    def add(self, upstream: TunnelUpstream, *, is_internal: bool) -> None:
        """Register a tunnel whose 101 response has just been written."""
        if upstream.key.endpoint:
            self._register(upstream, is_internal=is_internal)
        else:
            self._controls.add(upstream)
            self._count_control(upstream, 1)
        self.changed.notify(upstream)

    def agent_leaves(self, upstream: TunnelUpstream) -> None:
        """Give no more requests to a tunnel whose agent has sent GOAWAY."""
        self._withdraw(upstream)
        if upstream.key.endpoint:
            _log.info("tunnel leaving: {endpoint} from {peer}", endpoint=upstream.key.name, peer=upstream.address)

    def closed(self, upstream: TunnelUpstream, server: HTTPServerProtocol, reason: Failure) -> None:
        """Forget a tunnel whose session has ended."""
        if upstream in self._controls:
            self._controls.remove(upstream)
            self._count_control(upstream, -1)
        else:
            self.traffic.closed(upstream, reason)
            self._unregister(upstream)
            self._registry.closed(upstream)
            self._upstreams.pop(upstream, None)
            if upstream.problem:
                self._registry.count_down(upstream.key, -1)
            self.tenants.remove(upstream.key, upstream.agent)
        self.managed.remove(upstream)
        self.authorized.remove(upstream)
        self.notices.closed(upstream)
        upstream.stop()
        self._checks.on_grant(upstream)
        self.changed.notify(upstream)
        server.switched_lost()
        detail = upstream.end or describe_disconnect(reason, "the agent closed it")
        key = EndpointKey(upstream.key.tenant, upstream.key.endpoint or CONTROL)
        _log.info(
            "tunnel closed: {endpoint} from {peer}: {reason}",
            endpoint=key.name,
            peer=upstream.address,
            reason=detail,
        )
        log_disconnection(key, upstream.address, upstream.agent.identity, detail)

    def use_verifier(self, verifier: IVerifier) -> None:
        """Switch to a new token verifier, and close the tunnels whose tokens it refuses.

        Load the verifier's keys first. Until they are loaded, existing tunnels stay but new agents are told to retry.
        """
        self.verifier = verifier
        self.authorized.check_all()

    def identities(self) -> list[Identity]:
        """Return the identity of the agent of each tunnel."""
        return self.authorized.identities()

    @property
    def in_flight(self) -> int:
        """Requests and other streams in flight in all tunnels."""
        return sum(upstream.in_flight for upstream in self._upstreams)

    @property
    def count(self) -> int:
        """The number of tunnels, including those that are leaving."""
        return len(self._upstreams)

    @property
    def count_with_controls(self) -> int:
        """The number of tunnels for ``max_tunnels``. A shared connection counts as the tunnels that it carries."""
        return len(self._upstreams) + len(self._controls) - self._shared

    def controls_of(self, joined_id: str, *, shared: bool) -> int:
        """Return the number of a joined agent's control tunnels that are shared connections, or that are not."""
        return self._control_counts[joined_id, shared]

    def _count_control(self, control: TunnelUpstream, change: int) -> None:
        is_shared = SHARED in control.capabilities
        key = control.agent.joined_id, is_shared
        self._control_counts[key] += change
        if not self._control_counts[key]:
            del self._control_counts[key]
        if is_shared:
            self._shared += change

    # Draining

    def ask_to_move(self) -> None:
        """Ask agents to connect to another node.

        An agent keeps its tunnel, which still gets requests, until the replacement is connected. Piko agents keep their
        tunnels until :meth:`end`, because they reconnect only after losing a tunnel and may know no other node.
        """
        for upstream in [*self._movable(), *self._controls]:
            upstream.ask_to_move()

    def when_moved(self) -> Deferred[None]:
        """Wait until the agents that were asked to move have moved. Requests may still be in progress."""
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
                found.append(status_of(upstream, self.authorized.identity_of(upstream), now))
        return found, total

    def notable(self, tenant: str, limit: int) -> Sequence[TunnelStatus]:
        """Describe some tunnels of a tenant, or of all: those whose service is down first, and unused tunnels last."""
        own = [each for each in self._upstreams if not tenant or each.key.tenant == tenant]
        if len(own) > limit:
            own.sort(key=lambda each: (not each.problem, not each.requests))
        now = self._clock.seconds()
        return [status_of(each, self.authorized.identity_of(each), now) for each in own[:limit]]

    def _register(self, upstream: TunnelUpstream, *, is_internal: bool) -> None:
        self._upstreams[upstream] = is_internal
        self.tenants.add(upstream.key, upstream.agent)
        if len(self._upstreams) == 1:
            self._stall_check.set(STALL_CHECK_INTERVAL)
        self._registry.add(upstream)
        self.traffic.opened(upstream)
        if self._rebalancer is not None:
            self._rebalancer.added(upstream)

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
        if upstream.control is None:
            for each in list(upstream.companions):
                self._renew(each, authorization)
        identity = self.authorized.renew(upstream, authorization)
        former = upstream.agent
        if identity is None:
            return
        ports = may_get_port(identity, former.capabilities)
        agent = upstream.agent = attrs.evolve(former, identity=identity, may_get_port=ports)
        if upstream.key.endpoint and (agent.is_private, agent.may_get_port) != (former.is_private, former.may_get_port):
            self._checks.on_grant(upstream)
            if agent.is_private != former.is_private:
                upstream.notify(f"this endpoint is now {'private' if upstream.private else 'public'}")
            if agent.may_get_port and upstream.available and (port := self._checks.port_for(upstream)):
                upstream.notify(f"clients now reach this endpoint at port {port}")
            self._registry.changed(upstream.key)
        upstream.set_outdated(False)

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
