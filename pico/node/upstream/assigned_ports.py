"""Assigns public ports to this node's TCP and UDP endpoints, and tells the agents about their ports."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final

from twisted.internet.interfaces import IDelayedCall

from pico.base.names import EndpointKey
from pico.net.deadlines import Deadlines
from pico.node.cluster.member_table import Members
from pico.node.cluster.port_claims import PortClaims
from pico.node.upstream.registry import Registry
from pico.node.upstream.tunnel import TunnelUpstream

#: Seconds between attempts to find ports for endpoints that have none. Retrying helps because a departed endpoint's
#: port stays reserved only for a while.
_RETRY_INTERVAL: Final = 60.0


class AssignedPorts:
    """The public ports of one protocol, TCP or UDP. There are no ports until :meth:`use_ports` is called.

    Some ports belong to an endpoint by configuration, and the others are assigned to agents dynamically. Nodes publish
    the dynamic assignments, so that every node accepts an endpoint's clients on the same port.
    """

    def __init__(
        self,
        protocol: str,
        *,
        registry: Registry,
        members: Members,
        deadlines: Deadlines,
        publish: Callable[[EndpointKey], object],
        limit_of: Callable[[str], int] = lambda tenant: 0,
    ) -> None:
        """:param protocol: the protocol of the ports, one of :data:`pico.base.names.PROTOCOLS`.
        :param publish: called to announce an endpoint again after its port has changed.
        :param limit_of: returns the maximum number of a tenant's endpoints at this node; 0 means unlimited.
        """
        self._claims = PortClaims((), deadlines.clock.seconds, limit_of)
        self._clock = deadlines.clock
        self._fixed: dict[EndpointKey, list[int]] = {}
        self._free: list[int] = []
        self._members = members
        self._protocol = protocol
        self._publish = publish
        self._registry = registry
        self._retry: IDelayedCall | None = None
        self._turn = deadlines.turn

    def use_ports(self, ports: Mapping[int, EndpointKey | None]) -> None:
        """Replace the set of available ports.

        :param ports: maps each port to its configured endpoint, or to ``None`` if it is assigned dynamically.
        """
        self._fixed = {}
        for port, key in ports.items():
            if key is not None:
                self._fixed.setdefault(key, []).append(port)
        self._free = [port for port, key in ports.items() if key is None]
        self._announce(self._claims.use_ports(self._free))

    def owner(self, port: int) -> EndpointKey | None:
        """Return the endpoint to which a dynamic port is currently assigned, if any."""
        key = self._claims.owner(port)
        return key if key is not None and self.lost_by(key) != port else None

    def lost_by(self, key: EndpointKey) -> int:
        """Return the reserved port of an endpoint that is now served without the right to a port; otherwise 0."""
        port = self._claims.reserved_for(key)
        if port and (self._registry.count(key) or self._members.locations(key)):
            return port
        return 0

    def ports_of(self, key: EndpointKey) -> Collection[int]:
        """Return all ports that lead to an endpoint, at any node."""
        fixed = self._fixed.get(key, ())
        if not self._free:
            return [*fixed]
        reserved = self._claims.reserved_for(key)
        if reserved and not self.lost_by(key):
            return [*fixed, reserved]
        return [*fixed, *self._claims.ports_of(key)]

    def port_of(self, key: EndpointKey) -> int:
        """Return the dynamic port that an endpoint of this node has been assigned; 0 if there is none."""
        return self._claims.port_of(key)

    def port_for(self, tunnel: TunnelUpstream) -> int:
        """Return the port for a new, not yet registered tunnel, claiming a port if necessary; 0 if there is none."""
        # Of several ports of an endpoint, its agents show the first.
        fixed = self._fixed.get(tunnel.key, [0])[0]
        if fixed or not self._free:
            return fixed
        key = tunnel.key
        if tunnel.agent.may_get_port:
            port = self._claims.claim(key, tunnel.owner)
        else:
            port = self._claims.port_of(key)
        self._retry_later()
        if not port:
            self._explain(tunnel)
        return port

    def _explain(self, tunnel: TunnelUpstream) -> None:
        """Tell an agent why its endpoint has no port."""
        if not tunnel.agent.may_get_port:
            reason = "its token needs the right 'ports'"
        elif self._claims.full:
            reason = "all are taken"
        else:
            reason = "former endpoints of the same owner keep theirs for 5 minutes"
        # The tunnel cannot send before the end of the turn.
        self._turn.at_end(lambda: tunnel.notify(f"this endpoint has no {self._protocol} port: {reason}"))

    def check(self, key: EndpointKey) -> None:
        """Release an endpoint's port if none of its tunnels at this node is entitled to a port any more.

        Call this whenever the endpoint's tunnels have changed, before the endpoint is published.
        """
        tunnels = [*self._registry.tunnels(key), *self._registry.without_rules(key)]
        if self._claims.has(key) and not any(tunnel.agent.may_get_port for tunnel in tunnels):
            self._announce(self._claims.release(key))

    def check_others(self, keys: Iterable[EndpointKey]) -> None:
        """Update the port assignments after other nodes have started or stopped serving these endpoints."""
        if not self._free:
            return
        for key in keys:
            found = [each for each in self._members.locations(key) if each.protocol == self._protocol]
            owner = found[0].owner if found else ""
            self._announce(self._claims.update(key, {each.public_port for each in found}, owner))

    def _announce(self, changed: Mapping[EndpointKey, int]) -> None:
        for key, port in changed.items():
            self._publish(key)
            for tunnel in self._registry.tunnels(key):
                tunnel.notify(f"clients now reach this endpoint at port {port}" if port else "its port is gone")
        self._retry_later()

    def _retry_later(self) -> None:
        if self._claims.waiting and self._retry is None:
            self._retry = self._clock.callLater(_RETRY_INTERVAL, self._try_again)
        elif self._retry is not None and not self._claims.waiting:
            self._retry.cancel()
            self._retry = None

    def _try_again(self) -> None:
        self._retry = None
        self._announce(self._claims.retry())
