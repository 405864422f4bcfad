"""A gossip cluster on a simulated network and clock, and a measurement of how fast changes propagate through it.

Some simulated minutes take seconds, and the same seed always leads to the same run.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from heapq import heappop, heappush
from math import inf
from random import Random

import attrs

from pico.base.names import DEFAULT_TENANT, EndpointKey, NodeId
from pico.base.renamed import accept_former_attributes
from pico.node.cluster.member_table import EndpointLocation
from pico.node.cluster.published import Served, write_key, write_served
from pico.node.gossip.config import DEFAULT_LIMITS, DEFAULT_TIMING, GossipLimits, Timing
from pico.node.gossip.member import Member
from pico.node.gossip.sessions import Keyring
from pico.node.gossip.state import Changed, Event, PeerStatus, Unresponsive
from pico.testing.datagrams import Address, DatagramNetwork, DatagramSocket


@accept_former_attributes
class StaticMembers:
    """A test implementation of :class:`pico.node.cluster.member_table.Members` whose content is set with :meth:`hold`.

    :ivar generations: the latest generation of each node.
    """

    def __init__(self) -> None:
        self.generations: dict[NodeId, int] = {}
        self._locations: dict[EndpointKey, Sequence[EndpointLocation]] = {}

    def hold(self, key: EndpointKey, *locations: EndpointLocation) -> None:
        """Set which nodes this test double reports as having tunnels of the endpoint ``key``."""
        self._locations[key] = locations
        for location in locations:
            known = self.generations.get(location.peer.id, 0)
            self.generations[location.peer.id] = max(known, location.peer.generation)

    def locations(self, key: EndpointKey) -> Sequence[EndpointLocation]:
        return self._locations.get(key, ())

    def generation(self, node: NodeId) -> int | None:
        return self.generations.get(node)

    def hosts(self) -> Collection[str]:
        return {location.host for locations in self._locations.values() for location in locations}


_PORT = 8003


@accept_former_attributes
class MemoryMember:
    """A member of a :class:`MemoryGroup`.

    :ivar core: the gossip state machine.
    :ivar events: the reported events with their times, except :class:`~pico.node.gossip.state.Changed` and
        :class:`~pico.node.gossip.state.Unresponsive`.
    :ivar watch: called with every event.
    """

    def __init__(self, group: MemoryGroup, core: Member) -> None:
        self.core = core
        self.events: list[tuple[float, Event]] = []
        self.watch: Callable[[Event], object] | None = None
        self._group = group
        self._suspended = False
        #: Datagrams received while suspended.
        self._queued: list[tuple[bytes, Address]] = []
        self._alive = True
        self.socket: DatagramSocket = group.network.open(core.local.address, self._receive)

    @property
    def id(self) -> str:
        """The member's ID."""
        return self.core.local.id

    @property
    def host(self) -> str:
        """The member's host, for :meth:`~pico.testing.datagrams.DatagramNetwork.partition`."""
        return self.socket.address[0]

    @property
    def address(self) -> Address:
        """The member's address."""
        return self.socket.address

    def put(self, key: str, value: str) -> None:
        """Set a key-value pair in this member's state, which gossip then replicates to the other members."""
        self.core.put(key.encode(), value.encode(), self._group.now)
        self._flush()

    def delete(self, key: str) -> None:
        """Delete a key-value pair from this member's gossiped state."""
        self.core.delete(key.encode(), self._group.now)
        self._flush()

    def leave(self) -> None:
        """Leave the cluster."""
        self.core.leave(self._group.now)
        self._flush()

    def kill(self) -> None:
        """Stop without notifying other members."""
        self._alive = False
        self.socket.close()

    def suspend(self) -> None:
        """Stop the process, as SIGSTOP does."""
        self._suspended = True

    def resume(self) -> None:
        """Continue after :meth:`suspend`: the timer fires first, then queued datagrams are received."""
        self._suspended = False
        self.fire_timer()
        queued = self._queued
        self._queued = []
        for data, address in queued:
            self._receive(data, address)

    def status(self, of: MemoryMember | str) -> PeerStatus | None:
        """Return the status of another member as this member sees it, or ``None`` if that member is unknown."""
        peer = self.core.peers.find(of if isinstance(of, str) else of.id)
        return None if peer is None else peer.status

    def view(self, of: MemoryMember | str) -> dict[str, str]:
        """Return this member's replica of another member's keys."""
        peer = self.core.peers.find(of if isinstance(of, str) else of.id)
        keys = () if peer is None else peer.keys.items()
        return {key.decode(): value.decode() for key, value in keys if key[:1] != b"\0"}

    def history(self, of: MemoryMember | str) -> list[str]:
        """Return the names of all events about another member."""
        other = of if isinstance(of, str) else of.id
        about = ((event, getattr(event, "peer", None)) for _, event in self.events)
        return [type(event).__name__ for event, peer in about if peer is not None and peer.id == other]

    def kinds(self) -> list[str]:
        """Return the names of all events, each with the ID of the member that it is about."""
        return [f"{type(event).__name__} {getattr(getattr(event, 'peer', None), 'id', '')}" for _, event in self.events]

    def fire_timer(self) -> None:
        """Run the member's timer handler, unless the member is killed or suspended."""
        if self._alive and not self._suspended:
            self._process(self.core.handle_timer(self._group.now))

    def _receive(self, data: bytes, source: Address) -> None:
        if self._suspended:
            self._queued.append((data, source))
        else:
            self._process(self.core.receive_datagram(data, source, self._group.now))

    def _process(self, events: Iterable[Event]) -> None:
        for event in events:
            if self.watch is not None:
                self.watch(event)
            if not isinstance(event, Changed | Unresponsive):
                self.events.append((self._group.now, event))
        self._flush()

    def _flush(self) -> None:
        for data, address in self.core.datagrams_to_send():
            self.socket.send(data, address)
        deadline = self.core.next_deadline()
        if deadline is not None and self._alive:
            self._group.schedule(self, deadline)


@accept_former_attributes
class MemoryGroup:
    """A simulated cluster of gossip members that share one in-memory network and clock.

    :ivar members: the latest instance of each member, including failed ones, by ID.
    """

    def __init__(
        self,
        *,
        seed: int = 0,
        secrets: Sequence[bytes] = (b"the secret of this group",),
        limits: GossipLimits = DEFAULT_LIMITS,
        timing: Timing = DEFAULT_TIMING,
        loss: float = 0.0,
    ) -> None:
        self.network = DatagramNetwork(random=Random(seed), loss=loss)
        self.members: dict[str, MemoryMember] = {}
        self._secrets = secrets
        self._limits = limits
        self._timing = timing
        self._seed = seed
        self._started = 0
        #: Deadline, sequence number and member of each timer. Replaced ones remain until they expire.
        self._timers: list[tuple[float, int, MemoryMember]] = []
        self._scheduled: dict[MemoryMember, float] = {}
        self._count = 0

    @property
    def now(self) -> float:
        """Simulated seconds since the start."""
        return self.network.now

    def start(
        self,
        id: str,  # noqa: A002 - as in the attribute
        *,
        seeds: Iterable[MemoryMember | Address] = (),
        generation: int | None = None,
        secrets: Sequence[bytes] | None = None,
        host: str | None = None,
    ) -> MemoryMember:
        """Start a member.

        :param generation: the instance's generation; by default higher than all earlier generations.
        :param secrets: the cluster secrets; by default the group's secrets.
        :param host: the member's host; by default the host of the previous instance with this ID, or a new host.
        """
        self._started += 1
        former = self.members.get(id)
        if host is None:
            number = len(self.members)
            host = former.host if former is not None else f"10.0.{number // 250}.{number % 250 + 1}"
        core = Member(
            id=id,
            generation=self._started if generation is None else generation,
            address=(host, _PORT),
            keyring=Keyring(self._secrets if secrets is None else secrets),
            random=Random(f"{self._seed} {self._started}"),
            now=self.now,
            limits=self._limits,
            timing=self._timing,
        )
        member = self.members[id] = MemoryMember(self, core)
        core.join([each.address if isinstance(each, MemoryMember) else each for each in seeds], self.now)
        member.fire_timer()
        return member

    def start_many(self, count: int, *, warm_up: float = 3.0) -> list[MemoryMember]:
        """Start members ``m0``, ``m1`` and so on, and let them join the cluster through the first member's address."""
        first = self.start("m0")
        members = [first, *(self.start(f"m{number}", seeds=[first]) for number in range(1, count))]
        self.advance(warm_up)
        return members

    def until(self, condition: Callable[[], bool], within: float, step: float = 0.05) -> float:
        """Advance the time until a condition is true.

        :param step: seconds between two checks.
        :return: the seconds that it took.
        :raises AssertionError: it is still false after ``within`` seconds.
        """
        start = self.now
        while not condition():
            assert self.now - start < within, f"not within {within} s"
            self.advance(step)
        return self.now - start

    def advance(self, seconds: float) -> None:
        """Advance the time."""
        self.run(self.now + seconds, lambda: False)

    def run(self, end: float, enough: Callable[[], bool]) -> None:
        """Advance the time to ``end``, or until a condition is true, which is checked after each step."""
        network = self.network
        timers = self._timers
        while (due := min(network.next_due(), timers[0][0] if timers else inf)) <= end:
            if enough():
                return
            network.now = max(network.now, due)
            network.deliver(due)
            while timers and timers[0][0] <= network.now:
                deadline, _, member = heappop(timers)
                if self._scheduled.get(member) == deadline:
                    del self._scheduled[member]
                    member.fire_timer()
        network.now = end

    def schedule(self, member: MemoryMember, deadline: float) -> None:
        """Schedule a member's timer for ``deadline``, unless it is already scheduled earlier."""
        if deadline < self._scheduled.get(member, inf):
            self._scheduled[member] = deadline
            self._count += 1
            heappush(self._timers, (deadline, self._count, member))


@attrs.frozen
class PropagationReport:
    """The result of measuring how fast changes spread through a simulated gossip cluster.

    :ivar known: number of changes that reached all members.
    :ivar delays: the time that each of these took, in seconds, sorted.
    :ivar cpu: CPU time per member and simulated second, including the simulation itself.
    :ivar bytes_out: bytes sent per member and second.
    :ivar datagrams_in: datagrams received per member and second.
    """

    changes: int
    known: int
    delays: list[float]
    cpu: float
    bytes_out: float
    datagrams_in: float

    def quantile(self, share: float) -> float:
        if not self.delays:
            return 0.0
        return self.delays[min(len(self.delays) - 1, int(len(self.delays) * share))]


@accept_former_attributes
class PropagationMeasurement:
    """Lets members change their keys, and records when all others know each change."""

    def __init__(self, group: MemoryGroup, members: list[MemoryMember], *, keys: int, seed: int = 0) -> None:
        """:param keys: the number of keys per member, which :meth:`fill` publishes."""
        self._group = group
        self._members = members
        self._keys = keys
        self._random = Random(seed)
        self._next = dict.fromkeys(members, 0)
        self._changes = 0
        #: For each change, identified by its unique value: when it was made, and the members that do not know it yet.
        self._pending: dict[bytes, tuple[float, set[MemoryMember]]] = {}
        self._delays: list[float] = []
        for member in members:
            member.watch = partial(self._watch, member)

    def fill(self) -> None:
        for member in self._members:
            for number in range(self._keys):
                member.put(_key(member, number), _value(0))

    def is_filled(self) -> bool:
        return all(
            len(peer.keys) - peer.keys.deleted >= self._keys for member in self._members for peer in member.core.peers
        )

    def run(self, seconds: float, rate: float, *, wait: float = 3.0) -> PropagationReport:
        """Let random members change their keys for ``seconds`` of simulated time, and return how long the changes took
        to reach all members, and the CPU time and traffic used.

        :param rate: changes per second, by all members together.
        :param wait: seconds for the last changes to arrive.
        """
        group = self._group
        members = self._members
        cpu = time.process_time()
        sent = sum(member.socket.sent for member in members)
        received = sum(member.core.counters.datagrams_in for member in members)
        start = group.now
        before = self._changes
        count = 0
        while group.now < start + seconds:
            count += 1
            while self._changes - before < rate * count / 1000:
                self._change(self._random.choice(members))
            group.advance(0.001)
        per_member = 1 / (seconds * len(members))
        cpu = (time.process_time() - cpu) * per_member
        sent = sum(member.socket.sent for member in members) - sent
        received = sum(member.core.counters.datagrams_in for member in members) - received
        group.advance(wait)
        delays = self._delays
        self._delays = []
        changes = self._changes - before
        return PropagationReport(changes, len(delays), sorted(delays), cpu, sent * per_member, received * per_member)

    def _change(self, member: MemoryMember) -> None:
        self._changes += 1
        value = _value(self._changes)
        number = self._next[member]
        self._next[member] = (number + 1) % self._keys
        self._pending[value.encode()] = self._group.now, {other for other in self._members if other is not member}
        member.put(_key(member, number), value)

    def _watch(self, member: MemoryMember, event: Event) -> None:
        if not isinstance(event, Changed):
            return
        for _, value in event.changes:
            found = self._pending.get(value or b"")
            if found is not None:
                since, waiting = found
                waiting.discard(member)
                if not waiting:
                    self._delays.append(self._group.now - since)
                    del self._pending[value or b""]


def _key(member: MemoryMember, number: int) -> str:
    return write_key(EndpointKey(DEFAULT_TENANT, f"service-{number}.{member.id}")).decode()


def _value(number: int) -> str:
    return write_served(Served(1, number)).decode()
