"""Decides which endpoints are protected, so that agents without access rules must not serve them.

An endpoint is protected while an agent with access rules is connected to any node, and for :data:`HOLD` seconds after
the last one has left. Without that hold, another agent would let everyone in while the protected agent restarts.

A running process sees agents leave, and measures the hold on its own clock. For processes that start later, the
protection is also a fact (:mod:`pico.node.facts`). That fact is renewed while agents with rules are connected,
because a node that crashes cannot record that they have left.

A standby is meant to start unattended, possibly long after the hold. So a standby without rules is refused
until an ordinary agent without rules has served the endpoint.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from pico.base.names import EndpointKey, TenantId
from pico.errors import RemoteProtocolError, Unavailable
from pico.net.deadlines import Deadline, Deadlines
from pico.node.cluster.member_table import EndpointChanges, Members
from pico.node.cluster.replicas import STANDBY_MARK
from pico.node.facts import CATCH_ALL, MAX_FACTS, FactKey, FactKind, Facts
from pico.node.fair_table import FairTable
from pico.node.upstream.admission import ConnectingAgent
from pico.node.upstream.known_endpoints import KnownEndpoints
from pico.node.upstream.registry import Registry

#: Seconds for which an endpoint stays protected after its last agent with access rules has left.
HOLD: Final = 300

#: Seconds between two renewals of the facts. A renewed fact lasts for the hold and two of these intervals.
RENEWAL_INTERVAL: Final = 30

_LEASE: Final = HOLD + 2 * RENEWAL_INTERVAL
_KIND: Final = FactKind.PROTECTED_ENDPOINT


class _Hold(NamedTuple):
    """The time on the node's clock at which an endpoint's protection ends, and the timer that ends it."""

    until: float
    deadline: Deadline


class Protection:
    """Maintains :attr:`Registry.protected`, the set of endpoints that agents without access rules must not serve,
    because an agent with rules is or recently was connected.

    :ivar with_clients: the endpoints whose agents are sent each client's address. These are the protected endpoints,
        and the endpoints with an agent that only counts or logs its clients.
    """

    def __init__(
        self,
        registry: Registry,
        members: Members,
        facts: Facts,
        deadlines: Deadlines,
        time_of_day: Callable[[], float],
        known: KnownEndpoints | None = None,
    ) -> None:
        """:param known: the endpoints whose last ordinary agent had access rules."""
        self._known = known if known is not None else KnownEndpoints(None, deadlines.clock)
        self.with_clients: set[EndpointKey] = set()
        self._registry = registry
        self._members = members
        self._facts = facts
        self._deadlines = deadlines
        self._time_of_day = time_of_day
        #: The endpoints that have an agent with access rules now.
        self._guarded: set[EndpointKey] = set()
        self._holds: FairTable[EndpointKey, _Hold] = FairTable()
        self._renewal = deadlines.watch(self._renew_all)
        self._is_stopped = False
        facts.changed.subscribe(self._facts_changed)
        registry.unguarded.subscribe(self._unguarded)

    def start(self) -> None:
        """Protect the endpoints that were read from the state directory. Call this before agents can connect."""
        self._facts_changed([key for key, _ in self._facts.items([_KIND])])

    def stop(self) -> None:
        """Cancel all timers, so that no endpoint is released any more."""
        self._is_stopped = True
        self._known.flush()
        self._renewal.cancel()
        for hold in self._holds.values():
            hold.deadline.cancel()

    def check_agent_without_rules(self, key: EndpointKey, agent: ConnectingAgent) -> None:
        """Refuse an agent without access rules if the node cannot tell whether its endpoint is protected, or if
        it is a standby for agents with rules.

        :raises RequestError: with status 503 if records of protection were lost or there are too many, else 409.
        """
        if any(self._facts.get(FactKey(_KIND, tenant, CATCH_ALL)) for tenant in (key.tenant, None)):
            detail = "for up to six minutes, this node accepts only agents with access rules; its log says why"
            raise Unavailable("protected endpoints are unknown", detail)
        if agent.replica.startswith(STANDBY_MARK) and key in self._known and key not in self._registry.protected:
            detail = "the endpoint's last agent had access rules; give this standby the same rules, or --allow everyone"
            raise RemoteProtocolError(409, "standby without access rules", detail)

    def _unguarded(self, key: EndpointKey) -> None:
        self.update(EndpointChanges(lost=[key]))

    def update(self, changes: EndpointChanges) -> None:
        """Process changes in the tunnels of this node or other nodes."""
        for key in changes.rules:
            self._guard(key)
        for key in changes.served if self._known else ():
            if key in self._known and key not in self._registry.protected and self._has_ordinary_agent(key):
                self._known.discard(key)
        self.with_clients.update(changes.addresses)
        if not self.with_clients:
            return  # This is the usual case, and there may be very many keys.
        for key in self.with_clients.intersection([*changes.served, *changes.lost]):
            if key in self._guarded and not self._has_rules(key):
                self._guarded.remove(key)
                self._hold(key, HOLD)
                self._facts.add(_KIND, key.tenant, key.endpoint, self._time_of_day() + HOLD)
            self._forget_unless_needed(key)

    def _has_ordinary_agent(self, key: EndpointKey) -> bool:
        elsewhere = [name for each in self._members.locations(key) for name, _ in each.replicas or [("", 1)]]
        names = [*(tunnel.replica for tunnel in self._registry.tunnels(key)), *elsewhere]
        return any(not name.startswith(STANDBY_MARK) for name in names)

    def _has_rules(self, key: EndpointKey) -> bool:
        return key in self._registry.guards or any(each.rules for each in self._members.locations(key))

    def _guard(self, key: EndpointKey) -> None:
        if key not in self._guarded:
            if not self._guarded:
                self._renewal.set(RENEWAL_INTERVAL)
            self._known.add(key)
            self._guarded.add(key)
            self._end_hold(key)  # A new hold begins when this process sees the agents leave.
            self._renew(key)
        self._protect(key)

    def _protect(self, key: EndpointKey) -> None:
        self.with_clients.add(key)
        self._registry.protect(key)

    def _forget_unless_needed(self, key: EndpointKey) -> None:
        if key in self._registry.protected or self._registry.needs_addresses(key):
            return
        if not any(each.addresses for each in self._members.locations(key)):
            self.with_clients.discard(key)

    # Facts

    def _renew_all(self) -> None:
        for key in list(self._guarded):
            self._renew(key)
        if self._guarded:
            self._renewal.set(RENEWAL_INTERVAL)

    def _renew(self, key: EndpointKey) -> None:
        """Extend the expiry of the cluster-wide record that an endpoint is protected by access rules, unless another
        node has done so. The record must last until the next renewal and :data:`HOLD` seconds beyond it.
        """
        now = self._time_of_day()
        known = self._facts.get(FactKey(_KIND, key.tenant, key.endpoint))
        if known is None or known.expires <= now + HOLD + RENEWAL_INTERVAL + 1:
            self._facts.add(_KIND, key.tenant, key.endpoint, now + _LEASE)

    def _facts_changed(self, keys: Sequence[FactKey]) -> None:
        for fact in keys:
            period = self._facts.get(fact)
            if fact.kind is not _KIND or fact.tenant is None or fact.name == CATCH_ALL or period is None:
                continue
            key = EndpointKey(TenantId(fact.tenant), fact.name)
            if key not in self._guarded:
                # A process that has not been watching does not know whether the agent stayed after the last renewal.
                until = period.recorded + HOLD if key in self._holds else period.expires
                self._hold(key, min(until - self._time_of_day(), _LEASE))

    # Holds

    def _hold(self, key: EndpointKey, seconds: float) -> None:
        """Keep an endpoint protected for at least ``seconds``."""
        until = self._deadlines.now + seconds
        former = self._holds.get(key)
        if seconds <= 0 or self._is_stopped or (former is not None and former.until >= until):
            return
        deadline = former.deadline if former is not None else self._deadlines.watch(partial(self._end_hold, key))
        deadline.set(seconds)
        self._holds.put(key.tenant, key, _Hold(until, deadline))
        self._protect(key)
        held = self._holds.of(key.tenant)
        if len(held) > MAX_FACTS:
            # The tenant's catch-all keeps new agents away from that endpoint, but not those that are connected.
            unused = next((each for each in held if not self._registry.without_rules(each)), None)
            if unused is not None:
                self._end_hold(unused)

    def _end_hold(self, key: EndpointKey) -> None:
        hold = self._holds.pop(key)
        if hold is not None:
            hold.deadline.cancel()
        if key not in self._guarded:
            self._registry.release(key)
            self._forget_unless_needed(key)
