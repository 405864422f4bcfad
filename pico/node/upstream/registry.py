"""The registry of this node's tunnels, and the load balancing among these tunnels and other nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterator, Mapping, Sequence
from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from zope.interface import classImplements

from pico.base.names import ACCESS, GO_AWAY, EndpointKey
from pico.base.notifier import Notifier
from pico.node.cluster.member_table import EndpointLocation
from pico.node.cluster.published import BY_OTHERS, Served
from pico.node.cluster.remote import RemoteUpstream, RemoteUpstreams
from pico.node.cluster.replicas import STANDBY_MARK, count_replicas, is_wanted, sticky_agent_of
from pico.node.interfaces import ISelector
from pico.node.upstream.tunnel import TunnelUpstream
from pico.tunnel.stream_pool import StreamPool

_log = Logger(namespace="upstream")

#: The penalty for forwarding a request to another node, expressed as a number of requests in flight.
HOP: Final = 4.0


class _Group:
    """The tunnels of one endpoint.

    :ivar turn: the index of the next tunnel in round-robin order.
    :ivar upstreams: the tunnels that get requests. If the endpoint is protected, only agents with access rules qualify,
        because any other agent would allow everyone.
    :ivar without_rules: the tunnels that are excluded because their agents have no access rules.
    """

    __slots__ = ("turn", "upstreams", "without_rules")

    def __init__(self) -> None:
        self.upstreams: list[TunnelUpstream] = []
        self.without_rules: list[TunnelUpstream] = []
        self.turn = 0

    def add(self, upstream: TunnelUpstream, protected: bool) -> None:
        if protected and not upstream.has_rules:
            self.without_rules.append(upstream)
            upstream.leave_out(True)
        else:
            self.upstreams.append(upstream)

    def remove(self, upstream: TunnelUpstream) -> bool:
        """Remove an upstream; return whether it was there."""
        if upstream in self.without_rules:
            self.without_rules.remove(upstream)
            return True
        if upstream not in self.upstreams:
            return False
        index = self.upstreams.index(upstream)
        del self.upstreams[index]
        if index < self.turn:
            self.turn -= 1
        return True

    def protect(self) -> bool:
        """Stop sending requests to agents without access rules.

        :return: whether such agents were getting requests until now.
        """
        if not self.upstreams or self.upstreams[0].has_rules:
            return False
        self.without_rules = [each for each in self.upstreams if not each.has_rules]
        self.upstreams = [each for each in self.upstreams if each.has_rules]
        self.turn = 0
        for upstream in self.without_rules:
            upstream.leave_out(True)
        return True

    def release(self) -> None:
        """Let agents without access rules serve the endpoint again. No agent with rules may be left."""
        self.upstreams = self.without_rules
        self.without_rules = []
        self.turn = 0
        for upstream in self.upstreams:
            upstream.leave_out(False)

    def choose(self, tried: Container[object], now: float) -> TunnelUpstream | None:
        """Choose the tunnel with the fewest requests in flight, breaking ties by round robin.

        A tunnel that has just failed is chosen only if all others have failed too. A dead service behind one of two
        agents then costs one failed attempt per second, instead of every second request.
        """
        upstreams = self.upstreams
        count = len(upstreams)
        best: int | None = None
        best_load = 0
        best_avoided = True
        for step in range(count):
            index = self.turn + step
            if index >= count:
                index -= count
            upstream = upstreams[index]
            avoided = upstream.avoid_until > now
            load = upstream.in_flight
            if best is not None and (avoided, load) >= (best_avoided, best_load):
                continue
            if upstream in tried:
                continue
            best = index
            best_load = load
            best_avoided = avoided
            if not load and not avoided:
                break
        if best is None:
            return None
        self.turn = best + 1 if best + 1 < count else 0
        return upstreams[best]


class Registry:
    """This node's tunnels by endpoint.

    A tunnel is registered from its 101 response until its agent sends GOAWAY or the tunnel closes.

    :ivar protected: the endpoints that agents without access rules must not serve, because an agent with rules is or
        recently was connected to some node. See :class:`~pico.node.upstream.protection.Protection`.
    :ivar with_replicas: for each endpoint with sticky or standby agents, the number of their tunnels.
    :ivar guards: for each endpoint, the number of tunnels from agents with access rules, including tunnels that get no
        requests because they are leaving or their service is down.
    :ivar down: for each endpoint, the number of agents that stay connected only to report that their service is down.
    :ivar endpoint_changed: reports an endpoint whose tunnels have changed.
    :ivar unguarded: reports an endpoint whose last tunnel from an agent with access rules has closed.
    :ivar down_changed: reports an endpoint whose count in ``down`` has risen from zero (true) or fallen to zero.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._groups: dict[EndpointKey, _Group] = {}
        self._all: dict[TunnelUpstream, None] = {}
        self.protected: set[EndpointKey] = set()
        self.with_replicas: dict[EndpointKey, int] = {}
        self.guards: Counter[EndpointKey] = Counter()
        self.down: Counter[EndpointKey] = Counter()
        self.endpoint_changed: Notifier[[EndpointKey]] = Notifier()
        self.unguarded: Notifier[[EndpointKey]] = Notifier()
        self.down_changed: Notifier[[EndpointKey, bool]] = Notifier()

    def __len__(self) -> int:
        return len(self._all)

    def __iter__(self) -> Iterator[TunnelUpstream]:
        return iter(self._all)

    def add(self, upstream: TunnelUpstream) -> None:
        group = self._groups.get(upstream.key)
        if group is None:
            group = self._groups[upstream.key] = _Group()
        elif upstream in group.without_rules:
            return
        group.add(upstream, upstream.key in self.protected)
        if upstream.has_rules:
            self.guards[upstream.key] += 1
            self.protected.add(upstream.key)
            group.protect()
        if upstream.replica:
            self.with_replicas[upstream.key] = self.with_replicas.get(upstream.key, 0) + 1
        self._all[upstream] = None
        self.endpoint_changed.notify(upstream.key)

    def remove(self, upstream: TunnelUpstream) -> None:
        """Send no new requests to a tunnel."""
        group = self._groups.get(upstream.key)
        if group is None or not group.remove(upstream):
            return
        if not group.upstreams and not group.without_rules:
            del self._groups[upstream.key]
        if upstream.replica:
            self.with_replicas[upstream.key] -= 1
            if not self.with_replicas[upstream.key]:
                del self.with_replicas[upstream.key]
        del self._all[upstream]
        self.endpoint_changed.notify(upstream.key)

    def closed(self, upstream: TunnelUpstream) -> None:
        """Forget a tunnel that was removed and has now closed."""
        if upstream.has_rules:
            self.guards[upstream.key] -= 1
            if self.guards[upstream.key] <= 0:
                del self.guards[upstream.key]
                self.unguarded.notify(upstream.key)

    def changed(self, key: EndpointKey) -> None:
        """Report that a property of an endpoint's tunnels has changed."""
        self.endpoint_changed.notify(key)

    def count_down(self, key: EndpointKey, change: int) -> None:
        """Add ``change`` (1 or -1) to the number of an endpoint's agents that report their service as down."""
        before = self.down[key]
        now = self.down[key] + change
        self.down[key] = now
        if not now:
            del self.down[key]
        if not before or not now:
            self.down_changed.notify(key, bool(now))

    def protect(self, key: EndpointKey) -> None:
        """Mark an endpoint as protected, so that its agents without access rules get no requests."""
        self.protected.add(key)
        group = self._groups.get(key)
        if group is not None and group.protect():
            self.endpoint_changed.notify(key)

    def release(self, key: EndpointKey) -> None:
        """End an endpoint's protection, so that its agents without access rules get requests again."""
        self.protected.discard(key)
        group = self._groups.get(key)
        if group is None or not group.without_rules:
            return
        group.release()
        _log.warn(
            "{endpoint}: agents without access rules serve it now, because those with rules have not come back",
            endpoint=key.name,
        )
        self.endpoint_changed.notify(key)

    def move(self, upstream: TunnelUpstream) -> bool:
        """Ask a tunnel's agent to connect to another node.

        A Piko agent reconnects only once its tunnel is closed. Requests for the endpoint wait until it has reconnected.

        :return: ``False`` if the agent has been asked before or cannot move now.
        """
        session = upstream.session
        if session is None or session.going_away or not upstream.movable:
            return False
        if GO_AWAY in upstream.capabilities:
            upstream.ask_to_move()
        else:
            self.remove(upstream)
            upstream.close_when_unused()
        return True

    def choose(self, key: EndpointKey, tried: Sequence[object], replica: str = "") -> TunnelUpstream | None:
        """Choose the endpoint's tunnel with the fewest requests in flight, except for the tunnels in ``tried``.

        :param replica: which tunnels qualify; see :mod:`pico.node.cluster.replicas`. By default, all but standbys do.
        """
        group = self._groups.get(key)
        if group is None:
            return None
        if replica or (self.with_replicas and key in self.with_replicas):
            wanted = [each for each in group.upstreams if is_wanted(each.replica, replica)]
            if len(wanted) == 1:
                return None if wanted[0] in tried else wanted[0]  # without taking the turn of new visitors
            tried = [*tried, *[each for each in group.upstreams if each not in wanted]]
        if len(group.upstreams) == 1:
            only = group.upstreams[0]
            return None if only in tried else only
        return group.choose(tried, self._clock.seconds())

    def report_failed(self, key: EndpointKey, numbers: Sequence[int]) -> None:
        """Temporarily avoid the tunnels with these numbers, because they failed a request from another node."""
        group = self._groups.get(key)
        if group is not None:
            for upstream in group.upstreams:
                if upstream.number in numbers:
                    upstream.failed()

    def tunnels(self, key: EndpointKey) -> Sequence[TunnelUpstream]:
        """The tunnels of an endpoint that get requests."""
        group = self._groups.get(key)
        return group.upstreams if group is not None else ()

    def without_rules(self, key: EndpointKey) -> Sequence[TunnelUpstream]:
        """The tunnels of a protected endpoint that get no requests, because their agents have no access rules."""
        group = self._groups.get(key)
        return group.without_rules if group is not None else ()

    def has_rules(self, key: EndpointKey) -> bool:
        """Return whether the agents that serve an endpoint at this node have access rules."""
        group = self._groups.get(key)
        return group is not None and bool(group.upstreams) and group.upstreams[0].has_rules

    def needs_addresses(self, key: EndpointKey) -> bool:
        """Return whether an agent that serves an endpoint at this node needs each client's address."""
        return any(ACCESS in each.capabilities for each in self.tunnels(key))

    def count(self, key: EndpointKey) -> int:
        """The number of tunnels of an endpoint."""
        return len(self.tunnels(key))

    def served(self, key: EndpointKey) -> Served | None:
        """Return the description of an endpoint for other nodes, without its load; ``None`` if it is not served.

        The oldest tunnel determines the protocol and the machine.
        """
        tunnels = self.tunnels(key)
        if not tunnels:
            return None
        oldest = tunnels[0]
        # The key names the tenant.
        return Served(
            len(tunnels),
            0,
            oldest.machine,
            oldest.protocol,
            owner="" if key.tenant else oldest.owner,
            rules=oldest.has_rules,
            addresses=not oldest.has_rules and self.needs_addresses(key),
            replicas=count_replicas([each.replica for each in tunnels]) if key in self.with_replicas else (),
            callers=all(each.logs_callers for each in tunnels),
            private=max(map(_privacy_mark, tunnels)),
        )

    def load(self, key: EndpointKey) -> int:
        """Requests and other streams in flight in all tunnels of an endpoint."""
        return sum(upstream.in_flight for upstream in self.tunnels(key))

    def loads(self) -> Mapping[EndpointKey, int]:
        """Return the :meth:`load` of each endpoint that has any."""
        return {key: self.load(key) for key in {each.key for each in self._all if each.in_flight}}

    def keys(self) -> set[EndpointKey]:
        """Return the endpoints that are served, without touching each of them."""
        return set(self._groups) - {key for key in self.protected if not self.tunnels(key)}

    def endpoints(self) -> Mapping[EndpointKey, int]:
        return {key: len(group.upstreams) for key, group in self._groups.items() if group.upstreams}

    def addresses(self) -> Mapping[EndpointKey, Sequence[str]]:
        groups = self._groups.items()
        return {key: [each.address for each in group.upstreams] for key, group in groups if group.upstreams}


class Selector:
    """Chooses the upstream for each request: a local tunnel, or another node.

    Upstreams that have just failed are the last choice, even behind nodes that are draining. A request that failed at
    another node may be sent there again while that node has tunnels that were not tried.
    """

    __slots__ = ("_clock", "_preference", "_registry", "_remotes", "_turn")

    def __init__(
        self, registry: Registry, remotes: RemoteUpstreams, *, clock: IReactorTime, local_preference: float = 2.0
    ) -> None:
        """:param local_preference: prefer a local tunnel until it is this many times as busy as a remote one."""
        self._clock = clock
        self._preference = local_preference
        self._registry = registry
        self._remotes = remotes
        #: A counter of the times that another node was chosen, used for round robin among equally loaded nodes.
        self._turn = 0

    def choose(self, key: EndpointKey, tried: Sequence[object]) -> StreamPool | None:
        remotes = self._remotes.of(key)
        named = self._registry.with_replicas
        if (remotes and remotes[-1].replica) or (named and key in named):
            return self.choose_agent(key, tried, "")
        if remotes:
            return self._choose(key, tried, remotes, "")
        return self._registry.choose(key, tried)

    def choose_agent(self, key: EndpointKey, tried: Sequence[object], agent: str) -> StreamPool | None:
        """Choose an upstream of one sticky agent, or of any agent if ``agent`` is empty.

        A standby qualifies only if all other agents are missing, were tried, or have just failed.
        """
        remotes = self._remotes.of(key)
        now = self._clock.seconds()
        found = self._choose(key, tried, remotes, agent)
        if found is not None and not found.is_avoided(now):
            return found
        standby = self._choose(key, tried, remotes, STANDBY_MARK + agent)
        if standby is None:
            return found
        other = self._choose(key, tried, remotes, "") if agent else found
        if other is None or (other.is_avoided(now) and not standby.is_avoided(now)):
            return standby
        return found

    def _choose(
        self, key: EndpointKey, tried: Sequence[object], remotes: Sequence[RemoteUpstream], replica: str
    ) -> StreamPool | None:
        local = self._registry.choose(key, tried, replica)
        if not remotes:
            return local
        # An agent without access rules would let everyone in.
        if not remotes[0].location.rules:
            if key in self._registry.protected:
                return local
        elif not self._registry.has_rules(key):
            local = None
        if replica or remotes[-1].replica:
            remotes = [each for each in remotes if is_wanted(each.replica, replica)]
        if local is None and not tried and len(remotes) == 1:
            return remotes[0]
        now = self._clock.seconds()
        remote = self._least(remotes, tried, now)
        if remote is None or (local is not None and not self._is_better(remote, local, now)):
            return local
        if not sticky_agent_of(replica):
            self._turn = remote.last_turn = self._turn + 1
        return remote

    def protocol(self, key: EndpointKey) -> str | None:
        """Return the protocol of an endpoint's service, whether it is served here or at another node.

        :return: one of :data:`pico.base.names.PROTOCOLS`; empty for HTTP; ``None`` if no node serves the endpoint.
        """
        first = self._first(key)
        return first.protocol if first is not None else None

    def serves_only_http(self, key: EndpointKey) -> bool:
        """Return whether an endpoint has one of Pico's agents for HTTP, which refuse raw TCP connections."""
        first = self._first(key)
        if first is None or first.protocol:
            return False
        return first.logs_callers if isinstance(first, TunnelUpstream) else first.callers

    def owner(self, key: EndpointKey) -> str | None:
        """Return the account whose quota an endpoint counts against: its tenant, or else a name derived from its
        agent's token; see :attr:`pico.node.interfaces.Identity.owner`.

        :return: ``None`` if there is no tenant, and no node serves the endpoint.
        """
        first = None if key.tenant else self._first(key)
        return first.owner if first is not None else key.tenant or None

    def _first(self, key: EndpointKey) -> TunnelUpstream | EndpointLocation | None:
        """Return an endpoint's first local tunnel, or else what the first other node that serves it publishes about it;
        ``None`` if no node serves it.
        """
        local = self._registry.tunnels(key)
        if local:
            return local[0]
        remotes = self._remotes.of(key)
        return remotes[0].location if remotes else None

    def _is_better(self, remote: RemoteUpstream, local: TunnelUpstream, now: float) -> bool:
        """Whether to send a request to another node although there is a local tunnel."""
        local_avoided = local.avoid_until > now
        if local_avoided != remote.is_avoided(now):
            return local_avoided
        return not remote.location.leaving and local.in_flight > self._preference * (remote.load + HOP)

    def _least(self, remotes: Sequence[RemoteUpstream], tried: Sequence[object], now: float) -> RemoteUpstream | None:
        """Return the least busy of the other nodes, breaking ties by round robin."""
        best: RemoteUpstream | None = None
        best_rank = (True, True, 0.0, 0)
        for remote in remotes:
            if tried and not _may_try(remote, tried, now):
                continue
            rank = (remote.is_avoided(now), remote.location.leaving, remote.load, remote.last_turn)
            if best is None or rank < best_rank:
                best = remote
                best_rank = rank
        return best


def _privacy_mark(tunnel: TunnelUpstream) -> str:
    """Return a tunnel's value for :attr:`Served.private`."""
    if tunnel.agent.is_private:
        return tunnel.agent.joined_id
    return BY_OTHERS if tunnel.private else ""


def _may_try(remote: RemoteUpstream, tried: Sequence[object], now: float) -> bool:
    failures = sum(each is remote for each in tried)
    return not failures or remote.may_retry(failures, now)


classImplements(Selector, ISelector)
