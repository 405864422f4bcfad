"""Synchronization: which changes two members are missing, and the datagrams that carry them."""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from random import Random

import attrs

from pico.node.gossip import messages
from pico.node.gossip.config import Counters, GossipLimits, Timing, jitter
from pico.node.gossip.messages import (
    Address,
    Cookie,
    DatagramBuilder,
    Delta,
    DeltaRequest,
    Digest,
    Echo,
    IdInUse,
    StateHash,
)
from pico.node.gossip.sessions import ANY_RECEIVER, GossipSession, Keyring, PacketAuthenticator
from pico.node.gossip.state import FarBehind, MemberList, Peer


@attrs.define(eq=False)
class PendingDelta:
    """Changes to the keys of ``peer`` that must be sent to a member that lacks them.

    :ivar after: the version that the receiver knows or was sent already.
    :ivar known: whether the receiver knows the member at all.
    """

    peer: Peer
    after: int
    known: bool


@attrs.define(eq=False)
class Difference:
    """Difference between a digest and the local state.

    :ivar deltas: changes that the sender is missing.
    :ivar requests: entries of a :class:`~pico.node.gossip.messages.DeltaRequest` for the changes missing here.
    :ivar missing: number of changes missing here.
    """

    deltas: list[PendingDelta]
    requests: list[bytes]
    missing: int


def compare(peers: MemberList, digest: Digest) -> Difference:
    """Compare another member's digest (its list of members and the versions of their keys) with the local state, and
    return which changes each side is missing.
    """
    difference = Difference([], [], 0)
    listed = set()
    for token, version, alive in messages.read_entries(digest.entries):
        listed.add(token)
        peer = peers.get(token)
        known = 0 if peer is None else peer.keys.version
        if peer is None and (not alive or peers.is_retired(token)):
            continue
        if peer is not None and version < known:
            difference.deltas.append(PendingDelta(peer, version, True))
        elif peer is None or (version > known and peer is not peers.local):
            difference.requests.append(messages.write_entry(token, known))
            difference.missing += version - known
    for peer in peers.between(digest.first, digest.last):
        if peer.token not in listed and (peer.is_up or peer is peers.local):
            difference.deltas.append(PendingDelta(peer, 0, False))
    return difference


def requested_deltas(peers: MemberList, request: DeltaRequest) -> list[PendingDelta]:
    """Return the changes to send in reply to another member's request: for each member that it names, that member's key
    changes after the given version. Members that are unknown here are left out.
    """
    return [
        PendingDelta(peer, version, version > 0)
        for token, version, _ in messages.read_entries(request.entries)
        if (peer := peers.get(token)) is not None
    ]


def add_requests(builder: DatagramBuilder, entries: list[bytes]) -> None:
    """Add a delta request with as many entries as fit into the last datagram. The rest is requested after the next
    digest.
    """
    fitting = (builder.room - messages.DELTA_REQUEST_SIZE) // messages.ENTRY_SIZE
    if entries and fitting > 0:
        builder.add(DeltaRequest(b"".join(entries[:fitting])))


def add_deltas(builder: DatagramBuilder, deltas: Iterable[PendingDelta], limit: int, counters: Counters) -> bool:
    """Add as many changes as fit into ``limit`` datagrams, and advance each pending delta past the changes added.

    :return: whether everything was added.
    """
    return all(_add_delta(builder, delta, limit, counters) for delta in deltas)


def _add_delta(builder: DatagramBuilder, pending: PendingDelta, limit: int, counters: Counters) -> bool:
    peer = pending.peer
    keys = pending.peer.keys
    after = max(pending.after, keys.floor)
    records = keys.since(after)
    while True:
        intro = None if pending.known else peer.intro()
        size = messages.delta_size(intro)
        needed = size + (messages.record_size(records[0]) if records else 0)
        if builder.room < needed and len(builder) < limit:
            builder.start_datagram()
        if builder.room < needed:
            return False
        room = builder.room - size
        count = 0
        for record in records:
            room -= messages.record_size(record)
            if room < 0:
                break
            count += 1
        added = records[:count]
        records = records[count:]
        up_to = added[-1][1] if records else keys.version
        complete = keys.complete and not records
        builder.add(Delta(peer.token, keys.floor, after, up_to, complete, intro, added))
        counters.records_out += count
        pending.after = after = up_to
        pending.known = True
        if not records:
            return True


class OutgoingMessages:
    """Collects outgoing messages during one call into the member, and batches the messages for each receiver.

    Until two instances have verified each other (see :mod:`pico.node.gossip.sessions`), it also adds a cookie, an echo
    or an introduction to each datagram as required.

    :ivar capacity: bytes of messages in one datagram.
    """

    def __init__(
        self,
        keyring: Keyring,
        peers: MemberList,
        authenticator: PacketAuthenticator,
        counters: Counters,
        max_packet_size: int,
    ) -> None:
        self._keyring = keyring
        self._peers = peers
        self._authenticator = authenticator
        self._counters = counters
        self._encryptor = keyring.encryptor(peers.local.token)
        self._builders: dict[tuple[bytes, Address], DatagramBuilder] = {}
        self.capacity = max_packet_size - keyring.overhead

    def to_peer(self, peer: Peer, now: float) -> DatagramBuilder:
        """Return the builder that collects outgoing messages for a member, at the address that the member
        advertises.
        """
        return self._to(peer.token, peer.address, now)

    def reply(self, session: GossipSession, now: float) -> DatagramBuilder:
        """Return the builder that collects outgoing messages for the sender of ``session``, at its verified address."""
        return self._to(session.token, session.address, now)

    def to_seed(self, address: Address, now: float) -> None:
        """Queue a datagram that describes this member to a seed, an address that is configured for joining the
        cluster.
        """
        sessions = self._authenticator.sessions.values()
        # The instance there may have responded already, and wait for its cookie.
        waiting = (each.token for each in sessions if each.cookie is not None and each.address == address)
        self._to(next(waiting, ANY_RECEIVER), address, now)

    def to_unverified(self, token: bytes, address: Address) -> DatagramBuilder:
        """Return the builder that collects outgoing messages for a process that has not proved its address yet. Unlike
        with the other builders, no handshake messages are added.
        """
        return self._builders.setdefault((token, address), DatagramBuilder(self.capacity))

    def report_id_in_use(self, session: GossipSession, holder: Peer) -> None:
        """Tell the process behind ``session`` that it cannot join, because its member ID belongs to the live member
        ``holder``.
        """
        # Without an introduction, so that the instance does not take this member for one that accepts it.
        builder = self.to_unverified(session.token, session.address)
        if session.cookie is not None:
            builder.add(Echo(session.cookie))
        builder.add(IdInUse(holder.intro()))

    def _to(self, token: bytes, address: Address, now: float) -> DatagramBuilder:
        builder = self._builders.get((token, address))
        if builder is not None:
            return builder
        builder = self.to_unverified(token, address)
        session = self._authenticator.sessions.get(token)
        if session is None or token not in self._peers:
            builder.add(Cookie(self._authenticator.cookie(address, now)))
        if session is None or not session.confirmed:
            if session is not None and session.cookie is not None:
                builder.add(Echo(session.cookie))
            builder.add(self._peers.local.intro())
        return builder

    def restart(self) -> None:
        """Discard unsent messages, and switch to the encryption key of the local member's new identity after a
        restart.
        """
        self._builders.clear()
        self._encryptor = self._keyring.encryptor(self._peers.local.token)

    def use_new_secrets(self) -> None:
        """Encrypt with the first secret of the keyring, which has changed."""
        counter = self._encryptor.counter
        self._encryptor = self._keyring.encryptor(self._peers.local.token)
        # Receivers accept each number once.
        self._encryptor.counter = counter

    def take(self) -> list[tuple[bytes, Address]]:
        """Return the datagrams to send, with their addresses."""
        datagrams = [
            (self._encryptor.encrypt(token, payload), address)
            for (token, address), builder in self._builders.items()
            for payload in builder.payloads()
        ]
        self._builders.clear()
        self._counters.datagrams_out += len(datagrams)
        self._counters.bytes_out += sum(len(data) for data, _ in datagrams)
        return datagrams


class Synchronizer:
    """Performs anti-entropy: exchanges hashes and digests with other members, and sends the changes that they lack."""

    def __init__(
        self,
        peers: MemberList,
        outbox: OutgoingMessages,
        *,
        rng: Random,
        limits: GossipLimits,
        timing: Timing,
        counters: Counters,
    ) -> None:
        self._peers = peers
        self._outbox = outbox
        self._rng = rng
        self._limits = limits
        self._timing = timing
        self._counters = counters
        self._next_digest = -inf
        self._next_far_behind = -inf

    def next_deadline(self, now: float) -> float:
        """When to call :meth:`run`."""
        return self._next_digest if self._is_active(now) else inf

    def run(self, now: float) -> None:
        """Send a digest to a random member if the state changed recently. This adds to the digests that accompany
        probes.
        """
        if now >= self._next_digest and self._is_active(now):
            self._next_digest = now + self._timing.interval / (self._timing.fanout - 1) * jitter(self._rng)
            self.send_state(self._outbox.to_peer(self._rng.choice(list(self._peers.up.values())), now), now)

    def send_state(self, builder: DatagramBuilder, now: float) -> None:
        """Add a hash of this member's view of the cluster to ``builder``. If that view has changed recently, add
        digests (the version of each member's keys) instead.
        """
        if self._changed_recently(now):
            self._send_digests(builder)
        else:
            builder.add(StateHash(self._peers.state_hash()))

    def receive_hash(self, message: StateHash, session: GossipSession, now: float) -> None:
        """Respond with digests (the version of each member's keys) if another member's state hash differs from the
        local hash.
        """
        if message.hash != self._peers.state_hash():
            self._send_digests(self._outbox.reply(session, now))

    def receive_digest(self, digest: Digest, session: GossipSession, peer: Peer, now: float) -> None:
        """Send the changes that a member is missing, and request those that are missing here."""
        self._counters.digest_entries_in += len(digest.entries) // messages.ENTRY_SIZE
        difference = compare(self._peers, digest)
        if difference.requests or difference.deltas:
            builder = self._outbox.reply(session, now)
            add_requests(builder, difference.requests)
            self._send_deltas(builder, difference.deltas)
        if difference.missing >= self._limits.push_pull_threshold and now >= self._next_far_behind:
            self._next_far_behind = now + self._timing.seed_interval
            self._peers.events.append(FarBehind(peer, difference.missing))

    def receive_request(self, request: DeltaRequest, session: GossipSession, now: float) -> None:
        """Send the changes that another member has requested."""
        self._send_deltas(self._outbox.reply(session, now), requested_deltas(self._peers, request))

    def _is_active(self, now: float) -> bool:
        return self._changed_recently(now) and self._timing.fanout > 1 and bool(self._peers.up)

    def _changed_recently(self, now: float) -> bool:
        return now < self._peers.last_change + self._timing.active_time

    def _send_digests(self, builder: DatagramBuilder) -> None:
        for digest in self._peers.digests(self._outbox.capacity):
            builder.add(digest)

    def _send_deltas(self, builder: DatagramBuilder, deltas: list[PendingDelta]) -> None:
        # In random order, so that each has its turn even if they never all fit.
        self._rng.shuffle(deltas)
        add_deltas(builder, deltas, self._limits.max_datagrams, self._counters)
