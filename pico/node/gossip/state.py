"""The list of known members, and the events that report changes to it.

- Only the newest instance (process start) of each member ID is known. It replaces an older instance at once.
- A removed instance leaves a *tombstone*, so that members that have not learned of the removal cannot bring it back.
  Instances that left or were replaced never return. An unreachable instance can return, but stays unreachable until its
  incarnation is higher than at its removal.
"""

from __future__ import annotations

import enum
import hashlib
from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator, Sequence
from math import inf

import attrs

from pico.node.gossip import messages
from pico.node.gossip.config import Counters, GossipLimits
from pico.node.gossip.messages import TOKEN_SIZE, Address, Digest, Intro
from pico.node.gossip.versioned_map import Change, VersionedMap


class PeerStatus(enum.Enum):
    """The status of a member, as the local member sees it."""

    ALIVE = "alive"
    #: A probe failed. The member is still treated as alive.
    SUSPECT = "suspect"
    UNREACHABLE = "unreachable"
    LEFT = "left"


class Peer:
    """One instance (process start) of a member. Only this package modifies it.

    :ivar token: random bytes that identify the instance in messages.
    :ivar id: the member's ID, which its next instance may reuse.
    :ivar generation: higher for each instance with the same ID.
    :ivar incarnation: raised by the member to refute that it failed.
    :ivar keys: the key-value pairs that the member publishes.
    :ivar since: when its status changed.
    :ivar changed: when its newest change arrived.
    :ivar last_received: when its last datagram arrived.
    :ivar reached: when it last responded over a stream instead.
    :ivar stream_tried: when we last tried to reach the member over a stream.
    :ivar accusers: maps the token of each member that suspects this instance to the suspected incarnation.
    """

    __slots__ = (
        "_entry",
        "accusers",
        "address",
        "changed",
        "generation",
        "id",
        "incarnation",
        "keys",
        "last_received",
        "reached",
        "since",
        "status",
        "stream_tried",
        "token",
    )

    def __init__(self, token: bytes, intro: Intro, keys: VersionedMap, now: float) -> None:
        self.token = token
        self.generation, self.incarnation, self.id, self.address = intro
        self.keys = keys
        self.status = PeerStatus.ALIVE
        self.since = now
        self.changed = now
        self.last_received = 0.0
        self.reached = self.stream_tried = -inf
        self.accusers: dict[bytes, int] = {}
        self._entry = b""

    def __repr__(self) -> str:
        return f"<Peer {self.id!r} generation={self.generation} {self.status.value}>"

    @property
    def is_up(self) -> bool:
        """Whether the member is treated as alive, and is introduced to members that do not know it."""
        return self.status in (PeerStatus.ALIVE, PeerStatus.SUSPECT)

    @property
    def suspicions(self) -> int:
        """The number of members that suspect this member in its current incarnation."""
        return sum(incarnation >= self.incarnation for incarnation in self.accusers.values())

    def replaces(self, token: bytes, intro: Intro) -> bool:
        """Return whether this run of a member supersedes another run with the same member ID, which ``token`` and
        ``intro`` describe.
        """
        return token != self.token and (self.generation, self.token) > (intro.generation, token)

    def intro(self) -> Intro:
        """Return the message that describes this member (its ID, address and generation) to a member that does not know
        it.
        """
        return Intro(self.generation, self.incarnation, self.id, self.address)

    def entry(self) -> bytes:
        """Return this member's encoded entry for digest messages: its random ID (token) and the version of its keys."""
        if not self._entry:
            self._entry = messages.write_entry(self.token, self.keys.version, alive=self.is_up)
        return self._entry

    def invalidate_entry(self) -> None:
        """Discard the cached digest entry, because the member's version or status has changed."""
        self._entry = b""


@attrs.define(eq=False)
class Joined:
    """A new member was discovered. Its keys are reported in later ``Changed`` events."""

    peer: Peer


@attrs.define(eq=False)
class Changed:
    """A member has set or deleted keys."""

    peer: Peer
    changes: Sequence[Change]


@attrs.define(eq=False)
class BecameUnreachable:
    """A member has failed. It is still probed."""

    peer: Peer


@attrs.define(eq=False)
class BecameReachable:
    """An unreachable member is back."""

    peer: Peer


@attrs.define(eq=False)
class Unresponsive:
    """A member does not respond to datagrams. The event's receiver should try to reach the member over a stream."""

    peer: Peer


@attrs.define(eq=False)
class Left:
    """The event that a member has left the cluster on purpose. It can return only as a new process."""

    peer: Peer


@attrs.define(eq=False)
class Removed:
    """The event that a member was removed from the list, either some time after it left or became unreachable, or
    because it has restarted. In that case, a ``Joined`` event for the new process follows.
    """

    peer: Peer


@attrs.define(eq=False)
class FarBehind:
    """This member lacks so many changes that a push-pull with ``peer`` is faster than datagrams."""

    peer: Peer
    missing: int


@attrs.define(eq=False)
class Replaced:
    """Another instance with the same ID has replaced the local member, which has stopped.

    :ivar generation: the generation of the other instance.
    """

    generation: int


@attrs.define(eq=False)
class IdTaken:
    """The local member stopped before joining, because another live member has the same ID.

    :ivar address: the address of the other member.
    """

    address: Address


@attrs.define(eq=False)
class GenerationRaised:
    """The local member restarted with a higher generation (the number that orders the starts of a member), because
    another process with the same ID had superseded it.
    """

    generation: int


@attrs.define(eq=False)
class LeaveCompleted:
    """This member has left.

    :ivar acked: number of members that acknowledged it.
    """

    acked: int


Event = (
    Joined
    | Changed
    | BecameUnreachable
    | BecameReachable
    | Unresponsive
    | Left
    | Removed
    | FarBehind
    | Replaced
    | IdTaken
    | GenerationRaised
    | LeaveCompleted
)


#: Tombstones are kept for this many times the expiry of unreachable members.
TOMBSTONE_EXPIRY = 10

#: The maximum number of digests that are sent at once. Any further digests are sent the next time.
MAX_DIGESTS = 4

_FIRST = bytes(TOKEN_SIZE)
_LAST = b"\xff" * TOKEN_SIZE


@attrs.define(eq=False)
class _Tombstone:
    """A removed instance.

    :ivar final: whether it can never return.
    :ivar replaced_by: generation of the instance that replaced it, if any.
    """

    incarnation: int
    final: bool
    expires: float
    replaced_by: int | None


class MemberList:
    """All known members, including the local member.

    Of several instances with the same ID, the instance with the highest generation replaces the others. An instance at
    a different address may be a misconfiguration, however, so it cannot join while a member with its ID is alive.

    :ivar local: the local member.
    :ivar accepted: whether any other member has accepted the local member. Until then, it replaces no other instance.
    :ivar events: the events that have not been reported yet.
    :ivar last_change: when something last changed that other members should learn soon.
    """

    def __init__(self, token: bytes, intro: Intro, limits: GossipLimits, expiry: float, counters: Counters) -> None:
        """:param expiry: seconds after which members that left or are unreachable are removed."""
        self._limits = limits
        self._expiry = expiry
        self._counters = counters
        self._by_token: dict[bytes, Peer] = {}
        self._by_id: dict[str, Peer] = {}
        self._tokens: list[bytes] = []
        self._tombstones: dict[bytes, _Tombstone] = {}
        self._state_hash = b""
        self._next_digest = 0
        self._up: dict[bytes, Peer] | None = None
        self.events: list[Event] = []
        self.last_change = -inf
        self.accepted = False
        self.local = Peer(token, intro, VersionedMap(limits), 0.0)
        self._add(self.local)

    def __len__(self) -> int:
        return len(self._by_token)

    def __contains__(self, token: object) -> bool:
        return token in self._by_token

    def __iter__(self) -> Iterator[Peer]:
        return iter(self._by_token.values())

    def others(self) -> Iterator[Peer]:
        """Iterate over all members except the local member."""
        return (peer for peer in self if peer is not self.local)

    def get(self, token: bytes) -> Peer | None:
        """Return the member whose random per-process ID is ``token``, or ``None`` if it is unknown."""
        return self._by_token.get(token)

    def find(self, id: str) -> Peer | None:  # noqa: A002 - as in the attribute
        """Return the member with an ID."""
        return self._by_id.get(id)

    @property
    def up(self) -> dict[bytes, Peer]:
        """The other members that are treated as alive, by their random IDs (tokens). The caller must not modify the
        result.
        """
        if self._up is None:
            self._up = {peer.token: peer for peer in self.others() if peer.is_up}
        return self._up

    def between(self, first: bytes, last: bytes) -> Iterable[Peer]:
        """Return the members whose random IDs (tokens) lie between ``first`` and ``last``, both included."""
        tokens = self._tokens[bisect_left(self._tokens, first) : bisect_right(self._tokens, last)]
        return map(self._by_token.__getitem__, tokens)

    # Adding and removing

    def add(self, token: bytes, intro: Intro, now: float) -> Peer | None:
        """Add a member that introduced itself or was introduced by another member.

        :return: the new member, or ``None`` if it was rejected: its ID belongs to the local member or has a
            :meth:`holder`, it was already replaced, or the member limit is reached.
        """
        tombstone = self._tombstones.get(token)
        if tombstone is not None and tombstone.final:
            return None
        former = self._by_id.get(intro.id)
        if former is not None:
            if self._replaces(former, token, intro):
                self._bury(token, 0, now, final=True, replaced_by=former.generation)
                return None
            if former is self.local or self.holder(token, intro) is not None:
                return None
            self.remove(former, now, replaced_by=intro.generation)
        elif len(self) >= self._limits.max_members:
            self._counters.refused_members += 1
            return None
        peer = Peer(token, intro, VersionedMap(self._limits), now)
        self._tombstones.pop(token, None)
        self._add(peer)
        self.last_change = now
        self.events.append(Joined(peer))
        if tombstone is not None and intro.incarnation <= tombstone.incarnation:
            self.set_status(peer, PeerStatus.UNREACHABLE, now)
            self.events.append(BecameUnreachable(peer))
        return peer

    def holder(self, token: bytes, intro: Intro) -> Peer | None:
        """Return the live member that already has the ID of the newer process described by ``intro``, at another
        address. That member keeps the ID. Return ``None`` if there is no such conflict.
        """
        peer = self._by_id.get(intro.id)
        if peer is None or peer.token == token or peer.replaces(token, intro):
            return None
        if peer.status is PeerStatus.ALIVE and peer.address != intro.address:
            return peer
        return None

    def replaces_local(self, token: bytes, intro: Intro) -> bool:
        """Return whether the process that ``token`` and ``intro`` describe supersedes this process as the owner of its
        member ID.
        """
        local = self.local
        return intro.id == local.id and token != local.token and not local.replaces(token, intro)

    def remove(self, peer: Peer, now: float, replaced_by: int | None = None) -> None:
        """Remove a member, and leave a tombstone so that outdated gossip cannot bring the member back.

        :param replaced_by: the generation (start number) of the newer process that has taken over its ID, if any.
        """
        self._drop(peer)
        final = replaced_by is not None or peer.status is PeerStatus.LEFT
        self._bury(peer.token, peer.incarnation, now, final=final, replaced_by=replaced_by)
        self.events.append(Removed(peer))

    def is_retired(self, token: bytes) -> bool:
        """Return whether the process with this random ID (token) was removed for good, because it left the cluster or
        was replaced by a restart.
        """
        tombstone = self._tombstones.get(token)
        return tombstone is not None and tombstone.final

    def replaced_by(self, token: bytes, intro: Intro | None = None) -> int | None:
        """Return the generation (start number) of the newer process that has taken over the given process's member ID,
        or ``None`` if no process has.
        """
        tombstone = self._tombstones.get(token)
        if tombstone is not None and tombstone.replaced_by is not None:
            return tombstone.replaced_by
        peer = None if intro is None else self._by_id.get(intro.id)
        if peer is not None and intro and self._replaces(peer, token, intro):
            return peer.generation
        return None

    def expire(self, now: float) -> None:
        """Remove members and tombstones that have expired."""
        for peer in [peer for peer in self.others() if not peer.is_up and peer.since <= now - self._expiry]:
            self.remove(peer, now)
        for token in [token for token, tombstone in self._tombstones.items() if tombstone.expires <= now]:
            del self._tombstones[token]

    def restart(self, token: bytes, generation: int, now: float) -> None:
        """Give the local member a new identity, as if it had restarted: a new random ID (token), a new generation, and
        no keys.
        """
        former = self.local
        self.accepted = False
        self._drop(former)
        self._bury(former.token, former.incarnation, now, final=True, replaced_by=generation)
        self.local = Peer(token, Intro(generation, 0, former.id, former.address), VersionedMap(self._limits), now)
        self._add(self.local)

    def _replaces(self, peer: Peer, token: bytes, intro: Intro) -> bool:
        return (peer is not self.local or self.accepted) and peer.replaces(token, intro)

    def _add(self, peer: Peer) -> None:
        self._by_token[peer.token] = peer
        self._by_id[peer.id] = peer
        insort(self._tokens, peer.token)
        self._invalidate()

    def _drop(self, peer: Peer) -> None:
        del self._by_token[peer.token]
        del self._by_id[peer.id]
        del self._tokens[bisect_left(self._tokens, peer.token)]
        for other in self:
            other.accusers.pop(peer.token, None)
        self._invalidate()

    def _bury(self, token: bytes, incarnation: int, now: float, *, final: bool, replaced_by: int | None) -> None:
        tombstones = self._tombstones
        tombstones.pop(token, None)
        tombstones[token] = _Tombstone(incarnation, final, now + TOMBSTONE_EXPIRY * self._expiry, replaced_by)
        if len(tombstones) > self._limits.max_tombstones:
            del tombstones[next(iter(tombstones))]

    def _invalidate(self) -> None:
        self._state_hash = b""
        self._up = None

    # Changes, hashes and digests

    def set_status(self, peer: Peer, status: PeerStatus, now: float) -> None:
        """Change the status of a member."""
        peer.status = status
        peer.since = now
        peer.invalidate_entry()
        self._invalidate()

    def keys_changed(self, peer: Peer, now: float) -> None:
        """Record that a member's keys have a new version, and invalidate the cached hash and digest entry."""
        peer.changed = self.last_change = now
        peer.invalidate_entry()
        self._state_hash = b""

    def state_hash(self) -> bytes:
        """Return a hash of the versions of all live members. Two members with the same state have the same hash."""
        if not self._state_hash:
            entries = b"".join([peer.entry() for peer in self.between(_FIRST, _LAST) if peer.is_up])
            self._state_hash = hashlib.blake2b(entries, digest_size=TOKEN_SIZE).digest()
        return self._state_hash

    def digests(self, size: int, limit: int | None = MAX_DIGESTS) -> list[Digest]:
        """Build the digest messages, which list the version of each member's keys so that a receiver can find
        differences.

        :param size: the maximum size of each digest in bytes.
        :param limit: the maximum number of digests to return. The next call continues with the remaining digests.
        """
        per_digest = (size - messages.DIGEST_SIZE) // messages.ENTRY_SIZE
        starts = range(0, len(self._tokens), per_digest)
        digests = []
        for _ in starts[:limit]:
            self._next_digest = (self._next_digest + 1) % len(starts)
            start = starts[self._next_digest]
            tokens = self._tokens[start : start + per_digest]
            following = self._tokens[start + per_digest : start + per_digest + 1]
            first = tokens[0] if start else _FIRST
            last = _before(following[0]) if following else _LAST
            digests.append(Digest(first, last, b"".join([self._by_token[token].entry() for token in tokens])))
            self._counters.digest_entries_out += len(tokens)
        return digests


def _before(token: bytes) -> bytes:
    return (int.from_bytes(token, "big") - 1).to_bytes(TOKEN_SIZE, "big")
