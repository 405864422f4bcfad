"""The gossip protocol of one member: datagrams and time in, datagrams and events out.

:class:`Member` decides which part handles a message: :mod:`~pico.node.gossip.sessions` verifies datagrams,
:mod:`~pico.node.gossip.state` knows the other members, :mod:`~pico.node.gossip.sync` finds and sends missing changes,
and :mod:`~pico.node.gossip.failure_detector` probes. What remains here is joining, leaving, and several instances with
one ID.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from math import inf
from random import Random

from pico.node.gossip import messages, sync
from pico.node.gossip.config import DEFAULT_LIMITS, DEFAULT_TIMING, Counters, GossipLimits, Timing
from pico.node.gossip.failure_detector import INCARNATION, SUSPECTED, FailureDetector, SuspicionTracker
from pico.node.gossip.messages import (
    TOKEN_SIZE,
    Ack,
    Address,
    Cookie,
    Delta,
    DeltaRequest,
    Digest,
    Echo,
    IdInUse,
    Intro,
    Leave,
    Message,
    Nack,
    Ping,
    PingRequest,
    ReplacedBy,
    StateHash,
    Suspect,
)
from pico.node.gossip.seeds import Seeds
from pico.node.gossip.sessions import GossipSession, Keyring, PacketAuthenticator, Unverified, Verified
from pico.node.gossip.state import (
    BecameReachable,
    Changed,
    Event,
    GenerationRaised,
    IdTaken,
    Joined,
    LeaveCompleted,
    MemberList,
    Peer,
    PeerStatus,
    Removed,
    Replaced,
)
from pico.node.gossip.versioned_map import INTERNAL

#: How many times a member may raise its generation. The limit stops two instances from replacing each other forever.
_MAX_RESTARTS = 2

#: The maximum number of members that are notified directly when the local member leaves.
_MAX_LEAVE_MESSAGES = 256


class _Phase(enum.Enum):
    RUNNING = "running"
    LEAVING = "leaving"
    STOPPED = "stopped"


class Member:
    """The gossip state machine of the local member, without I/O.

    Each call that takes ``now`` may leave datagrams to send. Take them with :meth:`datagrams_to_send`, and call
    :meth:`handle_timer` at :meth:`next_deadline`, which may have changed.

    :ivar peers: all known members, including the local member.
    """

    def __init__(
        self,
        *,
        id: str,  # noqa: A002 - as in the attribute
        generation: int,
        address: Address,
        keyring: Keyring,
        random: Random,
        now: float,
        limits: GossipLimits = DEFAULT_LIMITS,
        timing: Timing = DEFAULT_TIMING,
    ) -> None:
        """:param id: the member's ID, which is unique in the cluster. A new instance replaces an older instance with
            the same ID.
        :param generation: a number higher than the generation of earlier instances, such as the time in milliseconds.
        :param address: the address at which other members reach this member.
        :param random: the source of randomness, which must be unpredictable except in tests.
        :param now: seconds on a monotonic clock.
        :raises ValueError: the ID or the address is invalid.
        """
        if not 0 < len(id.encode()) <= limits.max_id or not id.isprintable():
            raise ValueError(f"{id!r} is not a valid member ID; it needs 1 to {limits.max_id} printable bytes of UTF-8")
        if not 0 < len(address[0].encode()) <= limits.max_id or not 0 < address[1] < 65536:
            raise ValueError(f"{address[0]!r} port {address[1]} is not a valid address")
        self._random = random
        self._limits = limits
        self._timing = timing
        self._keyring = keyring
        self._restarts = 0
        self._phase = _Phase.RUNNING
        self.counters = Counters()
        token = random.randbytes(TOKEN_SIZE)
        self.peers = MemberList(token, Intro(generation, 0, id, address), limits, timing.expiry, self.counters)
        self._authenticator = PacketAuthenticator(
            keyring, token, limits, self.counters, random.randbytes(32), self.peers
        )
        self._outbox = sync.OutgoingMessages(
            keyring, self.peers, self._authenticator, self.counters, limits.max_packet_size
        )
        self._synchronizer = sync.Synchronizer(
            self.peers, self._outbox, rng=random, limits=limits, timing=timing, counters=self.counters
        )
        self._suspicions = SuspicionTracker(self.peers, timing, self.counters)
        self._failure_detector = FailureDetector(
            self._suspicions, self._synchronizer, self._outbox, rng=random, limits=limits, now=now
        )
        self._seeds = Seeds(timing, random)
        #: The members that have not yet acknowledged our Leave message, by the message's sequence number.
        self._leave_pending: dict[int, Peer] = {}
        self._leave_acked = 0
        self._leave_until = 0.0
        self._next_leave = now
        self._timer_at = now
        self._next_expiry = now

    @property
    def local(self) -> Peer:
        """The local member's own entry in the member list, with its ID, address and published keys."""
        return self.peers.local

    @property
    def health_score(self) -> int:
        """The local health score: 0 if the local network is healthy, and higher the more it seems to be at fault for
        failed probes. See :class:`~pico.node.gossip.failure_detector.Probes`.
        """
        return self._failure_detector.health_score

    @property
    def is_stopped(self) -> bool:
        """Whether this member has left or was replaced. It sends nothing any more."""
        return self._phase is _Phase.STOPPED

    @property
    def is_only_seed(self) -> bool:
        """Whether all resolved seeds (the addresses configured for joining the cluster) lead to this member itself."""
        return self._seeds.are_local(self.local.address)

    def put(self, key: bytes, value: bytes, now: float) -> None:
        """Set a key-value pair in this member's state, which gossip replicates to all other members.

        :param key: must not be empty or begin with a zero byte.
        :raises pico.node.gossip.versioned_map.VersionedMapFull: a limit is exceeded.
        """
        _check_key(key)
        if self.local.keys.put(key, value):
            self._keys_changed(now)

    def delete(self, key: bytes, now: float) -> None:
        """Delete a published key."""
        _check_key(key)
        if self.local.keys.delete(key):
            self._keys_changed(now)

    def use_secrets(self, secrets: Sequence[bytes]) -> None:
        """Replace the cluster's secrets; see :class:`~pico.node.gossip.sessions.Keyring`.

        :param secrets: the new secrets. They may be empty only if there were no secrets before.
        """
        self._keyring.use(secrets)
        self._authenticator.use_new_secrets()
        self._outbox.use_new_secrets()

    def join(self, seeds: Sequence[Address], now: float) -> None:
        """Replace the seed addresses that this member contacts to find the cluster."""
        self._seeds.replace(seeds)
        self._timer_at = min(self._timer_at, now)

    def leave(self, now: float) -> None:
        """Start notifying other members that this member leaves. A :class:`~pico.node.gossip.state.LeaveCompleted`
        event follows.
        """
        if self._phase is not _Phase.RUNNING:
            return
        self._phase = _Phase.LEAVING
        self._suspicions.leave(now)
        up = list(self.peers.up.values())
        notified = self._random.sample(up, min(_MAX_LEAVE_MESSAGES, len(up)))
        self._leave_pending = {self._failure_detector.next_number(): peer for peer in notified}
        self._leave_until = now + self._timing.leave_timeout
        self._timer_at = now

    def receive_datagram(self, data: bytes, source: Address, now: float) -> list[Event]:
        """Process a datagram."""
        if self.is_stopped:
            return []
        own = self.counters.own
        received = self._authenticator.receive(data, source, now)
        if isinstance(received, Verified):
            self._receive(received.session, received.messages, now)
        elif isinstance(received, Unverified):
            self._challenge(received, now)
        elif self.counters.own != own:
            self._seeds.add_local(source)
        return self._finish(now)

    def receive_delta(self, delta: Delta, now: float) -> list[Event]:
        """Apply changes to one member's keys that arrived in a push-pull, the full state exchange over a stream."""
        self._apply_delta(delta, now)
        return self._finish(now)

    def reached_by_stream(self, peer: Peer, now: float) -> bool:
        """Keep a member alive that was :class:`~pico.node.gossip.state.Unresponsive` and has responded over a stream.

        :return: whether datagrams seem to be blocked, because none has arrived since the previous response over a
            stream.
        """
        self.counters.reached_by_stream += 1
        blocked = peer.last_received < peer.reached
        peer.reached = now
        self._suspicions.reached(peer, now)
        return blocked

    def next_deadline(self) -> float | None:
        """When to call :meth:`handle_timer`; None if this member has stopped."""
        return None if self.is_stopped else self._timer_at

    def handle_timer(self, now: float) -> list[Event]:
        """Run the probes, synchronization and expiry that are due. Calling this method early is harmless."""
        if self.is_stopped or now < self._timer_at:
            return []
        lag = now - self._timer_at
        if lag > self._timing.max_lag:
            self._failure_detector.resume(lag)
        self._timer_at = inf
        if self._phase is _Phase.LEAVING:
            self._broadcast_leave(now)
        else:
            self._failure_detector.run(now)
            if self._seeds.is_due(now):
                self._contact_seeds(now)
        self._synchronizer.run(now)
        if now >= self._next_expiry:
            self._next_expiry = now + 1.0
            self._authenticator.expire(now)
            self.peers.expire(now)
        return self._finish(now)

    def datagrams_to_send(self) -> list[tuple[bytes, Address]]:
        """Take the datagrams to send, with their addresses."""
        return self._outbox.take()

    def _finish(self, now: float) -> list[Event]:
        """Do the work that ends each call into the member: reschedule the timer, and return the collected events."""
        events = self.peers.events
        self.peers.events = []
        for event in events:
            if isinstance(event, Joined | BecameReachable):
                self._failure_detector.add(event.peer)
            elif isinstance(event, Removed):
                self._suspicions.removed(event.peer, now)
        self._schedule(now)
        return events

    def _schedule(self, now: float) -> None:
        if self._phase is _Phase.LEAVING:
            deadline = now + self._timing.tick
        else:
            deadline = min(
                self._failure_detector.next_deadline(now), self._synchronizer.next_deadline(now), self._next_expiry
            )
        # Never now, so that a mistake here cannot cause a busy loop.
        self._timer_at = min(self._timer_at, max(deadline, now + 0.001))

    def _keys_changed(self, now: float) -> None:
        self.peers.keys_changed(self.local, now)
        self._schedule(now)

    def _stop(self, event: Event) -> None:
        self._phase = _Phase.STOPPED
        self.peers.events.append(event)

    # Receiving

    def _challenge(self, datagram: Unverified, now: float) -> None:
        """Answer a datagram from an unverified sender with a cookie, which the sender must echo to prove its address.
        If a newer process has taken over the sender's member ID, tell the sender that instead.
        """
        token = datagram.token
        address = datagram.address
        intro = next((each for each in datagram.messages if isinstance(each, Intro)), None)
        response: list[Message] = []
        response += [Echo(each.cookie) for each in datagram.messages if isinstance(each, Cookie)][:1]
        replaced_by = self.peers.replaced_by(token, intro)
        if replaced_by is not None:
            self.counters.retired += 1
            response.append(ReplacedBy(replaced_by))
        elif self.peers.is_retired(token):
            self.counters.retired += 1
            return
        else:
            self.counters.challenged += 1
            response.append(Cookie(self._authenticator.cookie(address, now)))
        # A response that is longer than the request could be used for amplification attacks.
        if self._keyring.overhead + sum(len(messages.write(each)) for each in response) <= datagram.size:
            builder = self._outbox.to_unverified(token, address)
            for each in response:
                builder.add(each)

    def _receive(self, session: GossipSession, received: list[Message], now: float) -> None:
        session.cookie = next((each.cookie for each in received if isinstance(each, Cookie)), None)
        session.confirmed = session.cookie is None
        peer = self.peers.get(session.token)
        for message in received:
            if isinstance(message, ReplacedBy):
                self._replaced(message.generation, now)
                return
            if isinstance(message, IdInUse):
                self._yield_id(message.member)
                return
            if isinstance(message, Intro):
                if peer is not None:
                    self._suspicions.update_incarnation(peer, message.incarnation, now)
                elif self._has_id_conflict(session, message, now):
                    return
                else:
                    peer = self._add_peer(session.token, message, now)
        if peer is None:
            self._receive_from_unknown(session, now)
            return
        peer.last_received = now
        if session.cookie is not None and now - session.greeted >= self._timing.interval / 2:
            session.greeted = now
            self._greet(session, peer, now)
        for message in received:
            self._handle(message, session, peer, now)
        suspected = peer.status in (PeerStatus.SUSPECT, PeerStatus.UNREACHABLE)
        if suspected and now - session.notified >= self._timing.tick:
            session.notified = now
            self._outbox.reply(session, now).add(Suspect(peer.incarnation))

    def _receive_from_unknown(self, session: GossipSession, now: float) -> None:
        """Handle a verified datagram from an instance that is not a member.

        The instance is rejected if it was replaced or the member limit is reached. Otherwise it is sent a cookie, which
        prompts it to introduce itself.
        """
        if self.peers.is_retired(session.token):
            self.counters.retired += 1
            replaced_by = self.peers.replaced_by(session.token)
            if replaced_by is not None:
                self._outbox.to_unverified(session.token, session.address).add(ReplacedBy(replaced_by))
        elif len(self.peers) < self._limits.max_members and now - session.greeted >= self._timing.interval / 2:
            session.greeted = now
            self._outbox.reply(session, now)

    def _greet(self, session: GossipSession, peer: Peer, now: float) -> None:
        """Resend the pings, the Leave message and the state that another member discarded because this member had not
        yet proved its address.
        """
        builder = self._outbox.reply(session, now)
        self._failure_detector.repeat_pings(peer, builder)
        for number, other in self._leave_pending.items():
            if other is peer:
                builder.add(Leave(number))
        self._synchronizer.send_state(builder, now)

    def _handle(self, message: Message, session: GossipSession, peer: Peer, now: float) -> None:
        match message:
            case Delta():
                self._apply_delta(message, now)
            case Ping(number):
                self._outbox.reply(session, now).add(Ack(number, self.local.incarnation))
            case Ack(number):
                self.peers.accepted = True
                if self._leave_pending.get(number) is peer:
                    del self._leave_pending[number]
                    self._leave_acked += 1
                self._failure_detector.receive_ack(peer, message, now)
            case PingRequest():
                self._failure_detector.receive_ping_request(message, session, now)
            case Nack():
                self._failure_detector.receive_nack(message)
            case StateHash():
                self._synchronizer.receive_hash(message, session, now)
            case Digest():
                self._synchronizer.receive_digest(message, session, peer, now)
            case DeltaRequest():
                self._synchronizer.receive_request(message, session, now)
            case Suspect(incarnation):
                self._suspicions.refute(incarnation, now)
                self._outbox.reply(session, now).add(Ack(0, self.local.incarnation))
            case Leave(number):
                self._suspicions.left(peer, now)
                self._outbox.reply(session, now).add(Ack(number, self.local.incarnation))

    def _apply_delta(self, delta: Delta, now: float) -> None:
        peer = self.peers.get(delta.token)
        if peer is None:
            if delta.intro is None:
                return  # The first delta of this member was lost.
            if self.peers.replaces_local(delta.token, delta.intro):
                self._replaced(delta.intro.generation, now)
                return
            peer = self._add_peer(delta.token, delta.intro, now)
        if peer is None or peer is self.local:
            return
        if delta.intro is not None:
            self._suspicions.update_incarnation(peer, delta.intro.incarnation, now)
        version = peer.keys.version
        changes = peer.keys.apply(delta)
        if changes is None:
            return  # The previous delta was lost.
        self.counters.records_in += len(delta.records)
        if peer.keys.version != version:
            self.peers.keys_changed(peer, now)
        published = [change for change in changes if change[0][:1] != INTERNAL]
        if len(published) != len(changes):
            for change in changes:
                self._suspicions.apply(peer, change, now)
        if published:
            self.peers.events.append(Changed(peer, published))

    def _add_peer(self, token: bytes, intro: Intro, now: float) -> Peer | None:
        peer = self.peers.add(token, intro, now)
        if peer is not None:
            self._suspicions.joined(peer, now)
        return peer

    # Several instances with one ID

    def _has_id_conflict(self, session: GossipSession, intro: Intro, now: float) -> bool:
        """Return whether a process that announces itself uses a member ID that is already taken, and if so, start
        resolving the conflict.
        """
        holder = self.peers.holder(session.token, intro)
        if holder is self.local:
            self._outbox.report_id_in_use(session, holder)
        elif holder is not None:
            self._failure_detector.check_holder(holder, session, now)
        elif self.peers.replaces_local(session.token, intro):
            self._replaced(intro.generation, now)
        elif intro.id == self.local.id and not self.peers.accepted:
            self._yield_id(intro)
        else:
            return False
        return True

    def _yield_id(self, holder: Intro) -> None:
        """Stop this member because ``holder``, another live member, has the same ID. If this member has already joined
        the cluster, it keeps running, and the older process stops once it learns of this member.
        """
        if not self.peers.accepted and self._phase is _Phase.RUNNING:
            self._stop(IdTaken(holder.address))

    def _replaced(self, generation: int, now: float) -> None:
        """Handle a report that a newer process uses this member's ID.

        The member rejoins with a higher generation, in case that process is gone: it may have been started by mistake,
        or before the clock was set back. If that process is alive, the reports repeat, and this member stops.
        """
        if generation < self.local.generation:
            return
        if self._restarts < _MAX_RESTARTS and self._phase is _Phase.RUNNING and generation < 2**64 - 1:
            self._restarts += 1
            self._restart(generation + 1, now)
            self.peers.events.append(GenerationRaised(generation + 1))
        else:
            self._stop(Replaced(generation))

    def _restart(self, generation: int, now: float) -> None:
        published = self.local.keys
        self.peers.restart(self._random.randbytes(TOKEN_SIZE), generation, now)
        self._authenticator.restart(self.local.token)
        self._outbox.restart()
        for key, value in published.items():
            if key != INCARNATION:
                self.local.keys.put_internal(key, value)
            if key.startswith(SUSPECTED):
                self._suspicions.apply(self.local, (key, value), now)
        self.peers.keys_changed(self.local, now)

    # Joining and leaving

    def _contact_seeds(self, now: float) -> None:
        members = {peer.address for peer in self.peers.up.values()}
        for address in self._seeds.select(now, members):
            if address != self.local.address:
                self._outbox.to_seed(address, now)

    def _broadcast_leave(self, now: float) -> None:
        if not self._leave_pending or now >= self._leave_until:
            self._stop(LeaveCompleted(self._leave_acked))
        elif now >= self._next_leave:
            self._next_leave = now + self._timing.ack_timeout
            for number, peer in self._leave_pending.items():
                builder = self._outbox.to_peer(peer, now)
                builder.add(Leave(number))
                # The last change is the key that says the same, so that the receiver can pass it on.
                delta = sync.PendingDelta(self.local, self.local.keys.version - 1, True)
                sync.add_deltas(builder, [delta], 1, self.counters)


def _check_key(key: bytes) -> None:
    if not key or key.startswith(INTERNAL):
        raise ValueError("a key must not be empty or begin with a zero byte")
