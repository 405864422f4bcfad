"""Decides which endpoints are private, so that only clients with a token can reach them.

A tunnel whose token says "private" is private whatever else a node knows. It also makes all other tunnels of its
endpoint private, at every node, because a second agent would otherwise let everyone in. That lasts for :data:`HOLD`
seconds after the last private agent has left or this node has started, and without a limit while the endpoint has only
standbys. It ends at once if the private agent itself has become public.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from pico.base.names import EndpointKey
from pico.base.notifier import Notifier
from pico.net.deadlines import Deadlines
from pico.node.cluster.member_table import EndpointChanges, MemberTable
from pico.node.cluster.published import BY_OTHERS
from pico.node.cluster.replicas import STANDBY_MARK
from pico.node.upstream.known_endpoints import KnownEndpoints
from pico.node.upstream.protection import HOLD
from pico.node.upstream.registry import Registry
from pico.node.upstream.tunnel import TunnelUpstream

#: Seconds between two checks whether the holds that keep other agents private have ended.
_CHECK_INTERVAL: Final = 10.0


class Privacy:
    """Marks this node's tunnels as private, and knows the private endpoints of all nodes.

    :ivar keys: the endpoints that do not exist for clients without a token.
    :ivar added: reports that an endpoint was added to ``keys``.
    """

    def __init__(self, registry: Registry, table: MemberTable, known: KnownEndpoints, deadlines: Deadlines) -> None:
        """:param known: the endpoints that have not been public since they were private, each with its agent's ID."""
        self.keys = set(known)
        self.added: Notifier[[]] = Notifier()
        self._registry = registry
        self._table = table
        self._known = known
        self._deadlines = deadlines
        self._check = deadlines.watch(self._check_holds)
        #: The open tunnels with a private token, including those that are leaving or whose service is down.
        self._tunnels: dict[EndpointKey, set[TunnelUpstream]] = {}
        #: When the hold of each known endpoint ends, on the node's clock; ``None`` while it has a private agent.
        self._holds: dict[EndpointKey, float | None] = dict.fromkeys(known, deadlines.clock.seconds() + HOLD)
        #: The endpoints with a tunnel that only a hold keeps private.
        self._held: set[EndpointKey] = set()

    def stop(self) -> None:
        self._check.cancel()
        self._known.flush()

    def tunnel_changed(self, tunnel: TunnelUpstream) -> None:
        """Process a tunnel that is about to be registered, has a new token, or has closed."""
        key = tunnel.key
        is_open = tunnel.session is not None
        if not key.endpoint:
            return
        if is_open and tunnel.agent.is_private:
            tunnel.was_private = True
            self._tunnels.setdefault(key, set()).add(tunnel)
        elif key in self._tunnels:
            self._tunnels[key].discard(tunnel)
            if not self._tunnels[key]:
                del self._tunnels[key]
        if key in self._tunnels or key in self.keys:
            self._decide(key, [tunnel] if is_open else [])

    def update(self, changes: EndpointChanges) -> None:
        """Process changes in the tunnels of this node or other nodes."""
        changed = self.keys.intersection([*changes.served, *changes.lost]) if self.keys else ()
        for key in {*changes.private, *changed}:
            self._decide(key)

    def forget_tenant(self, tenant: str) -> None:
        """Forget the private endpoints of an erased tenant, except those that keep a tunnel of this node private."""
        for key in [key for key in self._known if key.tenant == tenant]:
            if not (self._registry.tunnels(key) or self._registry.without_rules(key)):
                self._known.discard(key)
                self._decide(key)

    def _decide(self, key: EndpointKey, more: Sequence[TunnelUpstream] = ()) -> None:
        registered = [*self._registry.tunnels(key), *self._registry.without_rules(key)]
        tunnels = [*registered, *more]
        elsewhere = self._table.privacy(key)
        agents = {*(each.agent.joined_id for each in self._tunnels.get(key, ())), *elsewhere} - {"", BY_OTHERS}
        if agents:
            self._holds[key] = None
            evicted = self._known.add(key, min(agents))
            if evicted is not None and self._holds.pop(evicted, None) is not None:
                self._decide(evicted)
        elif key not in self._known or "" in elsewhere or self._is_opened(key, tunnels):
            self._known.discard(key)
            self._holds.pop(key, None)
        private = bool(agents) or key in self._known
        if not (private or any(elsewhere)):
            self.keys.discard(key)
        elif key not in self.keys:
            self.keys.add(key)
            self.added.notify()
        changed = any(each.private != private for each in registered)
        for tunnel in tunnels:
            tunnel.set_private(private)
        if changed:
            self._registry.changed(key)

    def _is_opened(self, key: EndpointKey, tunnels: Sequence[TunnelUpstream]) -> bool:
        """Return whether one of these tunnels may make an endpoint public that has no private agent any more."""
        now = self._deadlines.clock.seconds()
        until = self._holds.get(key)
        if until is None:
            until = self._holds[key] = now + HOLD
        if any(each.was_private or each.agent.joined_id == self._known.note_of(key) for each in tunnels):
            return True
        if all(each.replica.startswith(STANDBY_MARK) for each in tunnels):
            return False
        if now < until:
            if not self._held:
                self._check.set(_CHECK_INTERVAL)
            self._held.add(key)
        return now >= until

    def _check_holds(self) -> None:
        held = self._held
        self._held = set()
        for key in held:
            self._decide(key)
