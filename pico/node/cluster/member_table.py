"""The table of the other nodes and of the endpoints that they serve. The module performs no I/O."""

from __future__ import annotations

import enum
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Protocol

import attrs

from pico.base.names import TLS, EndpointKey, NodeId
from pico.node.cluster.published import (
    LEAVING,
    DownEndpoint,
    NodeProperty,
    Served,
    UnknownGossipKey,
    is_stored,
    read_key,
    read_period,
    read_property,
    read_served,
)
from pico.node.cluster.replicas import Replicas
from pico.node.facts import FactKey, Period
from pico.node.gossip.state import BecameReachable, BecameUnreachable, Changed, Event, Joined, Left, Peer, Removed
from pico.node.gossip.versioned_map import Change
from pico.wire.link_handshake import NodeInstance

#: The address on which the processes of one node listen for each other.
LOCAL_HOST = "127.0.0.1"


@attrs.frozen
class EndpointLocation:
    """Another node that has tunnels of an endpoint.

    :ivar host: the node's address for links, with ``port``.
    :ivar tunnels: the number of the endpoint's tunnels at that node.
    :ivar load: the number of requests and other streams in those tunnels, as last published.
    :ivar leaving: the node is about to stop, so others are preferred.
    :ivar machine: the machine on which an agent of the endpoint runs; may be empty.
    :ivar protocol: the service's protocol. See :class:`~pico.node.cluster.published.Served` for this attribute and for
        the attributes that follow it.
    """

    peer: NodeInstance
    host: str
    port: int
    tunnels: int = 1
    load: int = 0
    leaving: bool = False
    machine: str = ""
    protocol: str = ""
    public_port: int = 0
    owner: str = ""
    rules: bool = False
    addresses: bool = False
    replicas: Replicas = ()
    callers: bool = False
    private: str = ""


class Members(Protocol):
    """A read-only view of the other nodes, for code that connects to them."""

    def locations(self, key: EndpointKey) -> Sequence[EndpointLocation]:
        """Return the reachable other nodes that have tunnels of an endpoint. If some of these nodes have agents with
        access rules, only those nodes are returned.

        Called for each request. Returns the same object until something changes.
        """

    def generation(self, node: NodeId) -> int | None:
        """Return a node's latest known generation, a number that rises with each restart; ``None`` if the node is
        unknown.
        """

    def hosts(self) -> Collection[str]:
        """The hosts in the addresses of all other nodes."""


class Status(enum.Enum):
    """The state of another node."""

    ACTIVE = "active"
    UNREACHABLE = "unreachable"
    #: The node is about to stop, but still serves requests.
    LEAVING = "leaving"
    LEFT = "left"


@attrs.frozen
class EndpointChanges:
    """Changes in which endpoints other nodes serve.

    :ivar served: endpoints that a node began to serve, or published again.
    :ivar lost: endpoints that a node stopped serving; others may still serve them.
    :ivar tls: the endpoints in ``served`` that are newly known to speak TLS.
    :ivar rules: the endpoints in ``served`` whose agents have access rules.
    :ivar addresses: the endpoints in ``served`` whose agents have no access rules, but need the addresses of clients.
    :ivar replicas: the endpoints in ``served`` that have sticky or standby agents.
    :ivar private: the endpoints in ``served`` that are private.
    :ivar nodes: nodes that have joined, or whose status has changed.
    :ivar facts: the facts that nodes have published; see :mod:`pico.node.facts`.
    """

    served: list[EndpointKey] = attrs.field(factory=list)
    lost: list[EndpointKey] = attrs.field(factory=list)
    tls: list[EndpointKey] = attrs.field(factory=list)
    rules: list[EndpointKey] = attrs.field(factory=list)
    addresses: list[EndpointKey] = attrs.field(factory=list)
    nodes: list[NodeId] = attrs.field(factory=list)
    facts: dict[FactKey, Period] = attrs.field(factory=dict)
    replicas: list[EndpointKey] = attrs.field(factory=list)
    private: list[EndpointKey] = attrs.field(factory=list)


@attrs.define(eq=False)
class Entry:
    """The known state of another node. Only :class:`MemberTable` modifies it.

    :ivar host: the node's address for gossip and links, with ``port``.
    :ivar served: its endpoints.
    :ivar facts: the facts that the node publishes; see :mod:`pico.node.facts`.
    :ivar stored: the facts in ``facts`` that the node has confirmed to be in its state directory.
    :ivar down: endpoints with an agent that says that its service is down.
    :ivar tunnels: tunnels of all its endpoints.
    :ivar reach: the node's status according to gossip: active, unreachable or left.
    :ivar udp_port: the private UDP port if this entry is another process of the local node; otherwise 0.
    """

    peer: NodeInstance
    host: str
    port: int
    properties: dict[NodeProperty, str] = attrs.field(factory=dict)
    served: dict[EndpointKey, Served] = attrs.field(factory=dict)
    facts: dict[FactKey, Period] = attrs.field(factory=dict)
    stored: set[FactKey] = attrs.field(factory=set)
    down: set[EndpointKey] = attrs.field(factory=set)
    tunnels: int = 0
    reach: Status = Status.ACTIVE
    udp_port: int = 0

    @property
    def status(self) -> Status:
        """Whether the node is active, leaving (draining), unreachable, or has left the cluster."""
        leaves = self.serves and self.properties.get(NodeProperty.STATUS) == LEAVING
        return Status.LEAVING if leaves else self.reach

    @property
    def serves(self) -> bool:
        """Whether requests may be sent to the node."""
        return self.reach is Status.ACTIVE

    def location(self, key: EndpointKey) -> EndpointLocation:
        """Return what is needed to route requests for the endpoint ``key`` to the node of this entry: its address, and
        its tunnels and load for that endpoint.
        """
        served = self.served[key]
        leaving = self.status is Status.LEAVING
        return EndpointLocation(
            self.peer,
            self.host,
            self.port,
            served.tunnels,
            served.load,
            leaving,
            served.machine,
            served.protocol,
            served.public_port,
            served.owner,
            served.rules,
            served.addresses,
            served.replicas,
            served.callers,
            served.private,
        )


class MemberTable:
    """All other nodes, from the events of gossip. Provides :class:`Members`.

    When a node restarts, the endpoints of its former generation are gone.

    :ivar own_tag: the tag of this node's processes, see :attr:`NodeProperty.PROCESS`; empty if there is only one.
    :ivar skipped: keys and values of other nodes that this version did not understand.
    """

    def __init__(self, own_tag: str = "") -> None:
        self.own_tag = own_tag
        self.skipped = 0
        self._entries: dict[NodeId, Entry] = {}
        self._by_key: dict[EndpointKey, dict[NodeId, Entry]] = {}
        #: Results of :meth:`locations`, until something changes.
        self._locations: dict[EndpointKey, Sequence[EndpointLocation]] = {}

    def locations(self, key: EndpointKey) -> Sequence[EndpointLocation]:
        """The other nodes that have tunnels of an endpoint and are reachable."""
        if not self._by_key:
            return ()
        found = self._locations.get(key)
        if found is None:
            entries = self._by_key.get(key)
            if entries is None:
                return ()
            found = [entry.location(key) for entry in entries.values() if entry.serves]
            protected = [location for location in found if location.rules]
            found = self._locations[key] = tuple(protected or found)
        return found

    def privacy(self, key: EndpointKey) -> list[str]:
        """Return :attr:`Served.private` of an endpoint for each reachable node that serves the endpoint."""
        return [entry.served[key].private for entry in self._by_key.get(key, {}).values() if entry.serves]

    def is_down(self, key: EndpointKey) -> bool:
        """Return whether an agent that is connected to another node reports that the endpoint's service is down."""
        return any(entry.serves and key in entry.down for entry in self._entries.values())

    def generation(self, node: NodeId) -> int | None:
        """Return a node's latest known generation, a number that rises with each restart of the node."""
        entry = self._entries.get(node)
        return entry.peer.generation if entry is not None else None

    def hosts(self) -> Collection[str]:
        """The hosts in the addresses of all other nodes."""
        return {entry.host for entry in self._entries.values()}

    @property
    def entries(self) -> Iterable[Entry]:
        """All nodes, in the order in which they joined."""
        return self._entries.values()

    def tunnels(self) -> Mapping[NodeId, int]:
        """Return a mapping from the ID of each other active node to its number of tunnels."""
        return {node: entry.tunnels for node, entry in self._entries.items() if entry.status is Status.ACTIVE}

    def find(self, node: NodeId) -> Entry | None:
        """Return what gossip has told this node about the node with this ID, such as its address and endpoints;
        ``None`` if that node is unknown.
        """
        return self._entries.get(node)

    def take(self, events: Iterable[Event]) -> EndpointChanges:
        """Apply gossip events to the table, and return the resulting changes."""
        changes = EndpointChanges()
        for event in events:
            if isinstance(event, Joined):
                self._add(event.peer, changes)
                continue
            if not isinstance(event, Removed | Changed | Left | BecameUnreachable | BecameReachable):
                continue
            entry = self._entries.get(NodeId(event.peer.id))
            if entry is None or entry.peer.generation != event.peer.generation:
                continue  # The event is about a former generation.
            if isinstance(event, Removed):
                del self._entries[entry.peer.id]
                self._drop_all(entry, changes)
            elif isinstance(event, Changed):
                self._change(entry, event.changes, changes)
            elif isinstance(event, Left):
                self._set_reach(entry, Status.LEFT, changes)
            elif isinstance(event, BecameUnreachable):
                self._set_reach(entry, Status.UNREACHABLE, changes)
            else:
                self._set_reach(entry, Status.ACTIVE, changes)
        return changes

    def _add(self, member: Peer, changes: EndpointChanges) -> None:
        node = NodeId(member.id)
        former = self._entries.pop(node, None)
        if former is not None:
            self._drop_all(former, changes)
        changes.nodes.append(node)
        host, port = member.address
        self._entries[node] = Entry(NodeInstance(node, member.generation), host, port)

    def _set_reach(self, entry: Entry, reach: Status, changes: EndpointChanges) -> None:
        if entry.reach is reach:
            return
        if entry.serves:
            changes.lost.extend(entry.served)
        entry.reach = reach
        changes.nodes.append(entry.peer.id)
        if entry.serves:
            changes.served.extend(entry.served)
            changes.rules.extend(key for key, served in entry.served.items() if served.rules)
            changes.addresses.extend(key for key, served in entry.served.items() if served.addresses)
            changes.replicas.extend(key for key, served in entry.served.items() if served.replicas)
            changes.private.extend(key for key, served in entry.served.items() if served.private)
        self._forget_locations(entry)

    def _change(self, entry: Entry, keys: Iterable[Change], changes: EndpointChanges) -> None:
        for name, value in keys:
            try:
                key = read_key(name)
                if isinstance(key, NodeProperty):
                    self._set_property(entry, key, read_property(value) if value is not None else None)
                    changes.nodes.append(entry.peer.id)
                elif isinstance(key, DownEndpoint):
                    (entry.down.add if value is not None else entry.down.discard)(key.key)
                elif isinstance(key, FactKey):
                    period = read_period(key, value) if value is not None else None
                    (entry.stored.add if value is not None and is_stored(value) else entry.stored.discard)(key)
                    if period is None:
                        entry.facts.pop(key, None)
                    else:
                        entry.facts[key] = period
                        changes.facts[key] = period.merge(changes.facts.get(key))
                else:
                    self._set_served(entry, key, read_served(value) if value is not None else None, changes)
            except UnknownGossipKey:
                self.skipped += 1

    def _set_property(self, entry: Entry, key: NodeProperty, text: str | None) -> None:
        if text is None:
            entry.properties.pop(key, None)
        else:
            entry.properties[key] = text
            if key is NodeProperty.PROCESS:
                self._set_process(entry, text)
        if key in (NodeProperty.STATUS, NodeProperty.PROCESS):
            self._forget_locations(entry)

    def _set_process(self, entry: Entry, text: str) -> None:
        tag, *ports = text.split(" ")
        valid = [port for port in ports if re.fullmatch("[0-9]{1,5}", port) and int(port) < 65_536]
        # A node with a single process has no tag, whatever others publish.
        if tag and tag == self.own_tag and len(ports) == len(valid) == 2:
            entry.host = LOCAL_HOST
            entry.port, entry.udp_port = map(int, ports)

    def _set_served(self, entry: Entry, key: EndpointKey, served: Served | None, changes: EndpointChanges) -> None:
        former = entry.served.get(key)
        if entry.serves:
            # Also if the value is the same: the node may have lost a tunnel and got another one in between.
            if served is not None:
                changes.served.append(key)
                if served.rules:
                    changes.rules.append(key)
                elif served.addresses:
                    changes.addresses.append(key)
                if served.replicas:
                    changes.replicas.append(key)
                if served.private:
                    changes.private.append(key)
            elif former is not None:
                changes.lost.append(key)
        if former == served:
            return  # Gossip publishes old keys anew from time to time.
        if served is not None and served.protocol == TLS:
            changes.tls.append(key)
        entry.tunnels += (served.tunnels if served is not None else 0) - (former.tunnels if former else 0)
        self._locations.pop(key, None)
        if served is not None:
            entry.served[key] = served
            self._by_key.setdefault(key, {})[entry.peer.id] = entry
        else:
            del entry.served[key]
            self._drop(entry, key)

    def _drop_all(self, entry: Entry, changes: EndpointChanges) -> None:
        if entry.serves:
            changes.lost.extend(entry.served)
        for key in entry.served:
            self._drop(entry, key)

    def _drop(self, entry: Entry, key: EndpointKey) -> None:
        self._locations.pop(key, None)
        nodes = self._by_key[key]
        del nodes[entry.peer.id]
        if not nodes:
            del self._by_key[key]

    def _forget_locations(self, entry: Entry) -> None:
        for key in entry.served:
            self._locations.pop(key, None)
