"""Assigns the public ports of a range to endpoints. The module performs no I/O.

Nodes publish the ports of their endpoints, and every node computes the same result from all published claims:

1. An endpoint keeps its port as long as any node claims it. Afterwards the port stays reserved for the endpoint, unless
   all other ports are taken. Even then it is not reassigned for :data:`KEPT` seconds, because clients may not know yet
   that the agent is gone. Reserved ports count toward their owner's limit, and the owner with the most reserved ports
   loses its oldest first.
2. Any other endpoint gets the first free port, starting from a hash of its name. Most endpoints therefore get the same
   port as before even if all nodes restart at once.
3. Two nodes may give the same port to different endpoints before they hear of each other. The endpoint for which the
   port comes earlier in the order of rule 2 wins, and the other endpoint gets another port. The same order decides
   between several ports of one endpoint.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Final

from pico.base.names import EndpointKey
from pico.node.fair_table import FairTable

#: The seconds for which a released port stays reserved, so that no other endpoint receives the previous endpoint's
#: clients while an agent or its machine restarts.
KEPT: Final = 300.0


class PortClaims:
    """Tracks which public TCP or UDP port each node has assigned to each endpoint, and chooses the ports of this node's
    endpoints.
    """

    def __init__(
        self,
        ports: Iterable[int],
        seconds: Callable[[], float] = lambda: 0.0,
        limit_of: Callable[[str], int] = lambda tenant: 0,
    ) -> None:
        """:param ports: the ports that can be assigned to endpoints.
        :param seconds: returns the time.
        :param limit_of: returns how many ports an owner may have at this node, including reserved ports; 0 for no
            limit.
        """
        self._limit_of = limit_of
        self._seconds = seconds
        #: The endpoints that claim each port; usually one.
        self._by_port: dict[int, set[EndpointKey]] = {}
        #: The ports that other nodes claim for each endpoint, and the port that this node claims.
        self._others: dict[EndpointKey, frozenset[int]] = {}
        self._own: FairTable[EndpointKey, int] = FairTable()
        #: The owner of each claimed endpoint. It is used only for endpoints without a tenant.
        self._owners: dict[EndpointKey, str] = {}
        #: The endpoints of this node that are waiting for a port. They take precedence over new endpoints.
        self._without: set[EndpointKey] = set()
        #: The reserved port and release time of each endpoint that has no port now, and the reverse mapping by port.
        self._former: FairTable[EndpointKey, tuple[int, float]] = FairTable()
        self._former_owners: dict[int, EndpointKey] = {}
        self._use(ports)

    def use_ports(self, ports: Iterable[int]) -> Mapping[EndpointKey, int]:
        """Replace the range of assignable ports.

        :return: the new port of each local endpoint whose port has changed; 0 if it now has no port.
        """
        self._use(ports)
        return self._settle(self._own)

    def owner(self, port: int) -> EndpointKey | None:
        """Return the endpoint that holds a port, or for which the port is reserved."""
        claimants = self._by_port.get(port)
        if not claimants:
            return self._former_owners.get(port)
        return min(claimants, key=lambda key: (self._rank(key, port), key.tenant, key.endpoint))

    @property
    def full(self) -> bool:
        """Whether every public port in the range is assigned to an endpoint or reserved for one."""
        return not self._fresh

    @property
    def waiting(self) -> bool:
        """Whether an endpoint of this node got no port."""
        return bool(self._without)

    def retry(self) -> Mapping[EndpointKey, int]:
        """Retry assigning ports to the waiting endpoints, starting with the owners that have the fewest ports.

        :return: see :meth:`use_ports`.
        """
        ports = Counter(self._owner_of(key) for key, port in self._own.items() if port)
        return self._settle(sorted(self._without, key=lambda key: ports[self._owner_of(key)]))

    def has(self, key: EndpointKey) -> bool:
        """Return whether this node has requested a public port for an endpoint with :meth:`claim` and not released it,
        even if no port was available.
        """
        return key in self._own

    def port_of(self, key: EndpointKey) -> int:
        """The port of an endpoint of this node; 0 if it has none."""
        return self._own.get(key, 0)

    def ports_of(self, key: EndpointKey) -> Collection[int]:
        """Return the ports that any node claims for an endpoint."""
        return self._claimed(key)

    def reserved_for(self, key: EndpointKey) -> int:
        """Return the port that stays reserved for an endpoint which no node claims a port for; 0 if there is none."""
        return self._former.get(key, (0, 0.0))[0]

    def claim(self, key: EndpointKey, owner: str = "") -> int:
        """Claim a port for an endpoint of this node. An endpoint that already has a port normally keeps it.

        :param owner: the owner, if the endpoint has no tenant; see :attr:`pico.node.interfaces.Identity.owner`.
        :return: the port, or 0 if no port is available for the endpoint now.
        """
        self._owners[key] = owner
        port = self._choose(key)
        self._change(key, port, self._others.get(key, frozenset()))
        return port

    def release(self, key: EndpointKey) -> Mapping[EndpointKey, int]:
        """Give up the public port that this node has assigned to an endpoint that it no longer serves.

        :return: see :meth:`use_ports`.
        """
        return self._settle(self._change(key, None, self._others.get(key, frozenset())))

    def update(self, key: EndpointKey, ports: Iterable[int], owner: str = "") -> Mapping[EndpointKey, int]:
        """Record the public ports that other nodes have assigned to an endpoint, replacing their earlier assignments.

        :param owner: see :meth:`claim`.
        :return: see :meth:`use_ports`.
        """
        others = frozenset(port for port in ports if port in self._index)
        if others == self._others.get(key, frozenset()):
            return {}
        self._owners.setdefault(key, owner)
        return self._settle([key, *self._change(key, self._own.get(key), others)])

    def _use(self, ports: Iterable[int]) -> None:
        self._ports = sorted(ports)
        self._index = {port: index for index, port in enumerate(self._ports)}
        for port, key in list(self._former_owners.items()):
            if port not in self._index:
                self._forget(key)
        #: The ports that are neither claimed nor reserved.
        self._fresh = set(self._ports) - self._by_port.keys() - self._former_owners.keys()

    def _settle(self, keys: Iterable[EndpointKey]) -> Mapping[EndpointKey, int]:
        """Recompute the public ports of these endpoints, and of all endpoints that the changes displace.

        The loop terminates because an endpoint only moves to a free port, or to a port that it has won at another node.

        :return: the new port of each local endpoint whose port has changed; 0 if it now has no port.
        """
        due = dict.fromkeys(reversed(list(keys)))
        changed: dict[EndpointKey, int] = {}
        while due:
            key, _ = due.popitem()
            port = self._choose(key) if key in self._own else None
            if port != self._own.get(key):
                due.update(dict.fromkeys(self._change(key, port, self._others.get(key, frozenset()))))
                changed[key] = port or 0
        return changed

    def _choose(self, key: EndpointKey) -> int:
        held = [port for port in self._claimed(key) if port in self._index and self.owner(port) == key]
        if held:
            return min(held, key=lambda port: self._rank(key, port))
        former = self._former.get(key)
        if former is not None:
            return former[0]
        owner = self._owner_of(key)
        if not self._has_enough(key, owner):
            if self._fresh:
                return next(port for port in self._order(key) if port in self._fresh)
            if not self._former or (self._without and key not in self._without):
                return 0
            owner = self._former.displaced_by(owner)
        port, since = self._former[self._former.oldest(owner)]
        return port if self._seconds() - since >= KEPT else 0

    def _owner_of(self, key: EndpointKey) -> str:
        return key.tenant or self._owners[key]

    def _has_enough(self, key: EndpointKey, owner: str) -> bool:
        """Return whether an owner must reuse one of its reserved ports instead of getting a free port.

        That is the case if its claimed and reserved ports reach its limit, or if it has more reserved ports than there
        are free ports left.
        """
        kept = len(self._former.of(owner))
        if not kept or not owner:
            return False
        own = self._own.of(owner)
        return 0 < self._limit_of(owner) <= len(own) - (key in own) + kept or 0 < len(self._fresh) < kept

    def _claimed(self, key: EndpointKey) -> set[int]:
        return {*self._others.get(key, ()), self._own.get(key, 0)} - {0}

    def _change(self, key: EndpointKey, own: int | None, others: frozenset[int]) -> Collection[EndpointKey]:
        """Change the public ports that this node and other nodes have assigned to (claimed for) an endpoint.

        :param own: the port that this node claims; 0 if the endpoint is served here but has no port; ``None`` if it is
            not served here.
        :return: other endpoints that may get another port now.
        """
        before = self._claimed(key)
        if own is not None:
            self._own.put(self._owner_of(key), key, own)
        else:
            self._own.pop(key)
        (self._without.add if own == 0 else self._without.discard)(key)
        if others:
            self._others[key] = others
        else:
            self._others.pop(key, None)
        now = self._claimed(key)
        for port in now - before:
            self._by_port.setdefault(port, set()).add(key)
            self._fresh.discard(port)
            self._forget(self._former_owners.get(port))
        for port in before - now:
            self._by_port[port].remove(key)
            if not self._by_port[port]:
                del self._by_port[port]
                if port in self._index:
                    self._fresh.add(port)
        if now:
            self._forget(key)
        elif before:
            port = min(before)
            if port in self._fresh:
                self._fresh.remove(port)
                self._former.put(self._owner_of(key), key, (port, self._seconds()))
                self._former_owners[port] = key
        if not now and own is None:
            self._owners.pop(key, None)
        rivals = {other for port in before ^ now for other in self._by_port.get(port, ()) if other != key}
        return rivals | self._without if before - now else rivals

    def _forget(self, key: EndpointKey | None) -> None:
        """Cancel an endpoint's port reservation, if it has one."""
        former = self._former.pop(key) if key is not None else None
        if former is not None:
            port, _ = former
            del self._former_owners[port]
            if port in self._index and port not in self._by_port:
                self._fresh.add(port)

    def _order(self, key: EndpointKey) -> Iterator[int]:
        count = len(self._ports)
        first = self._first(key) if count else 0
        return (self._ports[(first + step) % count] for step in range(count))

    def _rank(self, key: EndpointKey, port: int) -> int:
        """Return how far a port is from an endpoint's preferred port, which a hash of its name selects. The lower rank
        wins a conflict over a port. Ports outside the range rank last.
        """
        index = self._index.get(port)
        if index is None:
            return len(self._ports)
        return (index - self._first(key)) % len(self._ports)

    def _first(self, key: EndpointKey) -> int:
        digest = hashlib.sha256(f"{key.tenant}\0{key.endpoint}".encode("utf-8", "replace")).digest()
        return int.from_bytes(digest[:8]) % len(self._ports)
