"""Failure detection: selects the members to probe, and decides when an unresponsive member becomes unreachable.

This is SWIM (Das et al., 2002) with the extensions of Lifeguard (Dadgar et al., 2017); ``docs/internals/gossip.md``
describes the algorithm. Members publish incarnations, suspicions and that they leave as internal keys, so these spread
like all other changes.

:class:`FailureDetector` sends the probes. :class:`Probes` selects the members, and waits for their responses.
:class:`SuspicionTracker` decides what follows from a failed probe.
"""

from __future__ import annotations

from collections.abc import Collection
from math import inf, log
from random import Random

import attrs

from pico.node.gossip.config import Counters, GossipLimits, Timing, jitter
from pico.node.gossip.messages import MAX_INCARNATION, Ack, DatagramBuilder, Nack, Ping, PingRequest, StateHash, Suspect
from pico.node.gossip.sessions import GossipSession
from pico.node.gossip.state import BecameReachable, BecameUnreachable, Left, MemberList, Peer, PeerStatus, Unresponsive
from pico.node.gossip.sync import OutgoingMessages, Synchronizer
from pico.node.gossip.versioned_map import Change

#: Key of the member's own incarnation (4 bytes).
INCARNATION = b"\0i"
#: Key that is set when the member leaves.
LEFT = b"\0l"
#: The prefix of a suspicion key. The suspected instance's token follows, and the value is its incarnation (4 bytes).
SUSPECTED = b"\0s"


def suspicion_timeout(timing: Timing, suspicions: int, possible: int) -> float:
    """Return the seconds after which a suspected member is declared unreachable.

    :param suspicions: the number of members that suspect this member.
    :param possible: the number of members that could suspect it.
    """
    needed = min(timing.confirmations, possible - 1)
    if needed <= 0:
        return timing.min_suspicion
    share = log(max(suspicions, 1)) / log(needed + 1)
    return max(timing.min_suspicion, timing.max_suspicion - (timing.max_suspicion - timing.min_suspicion) * share)


@attrs.define(eq=False)
class _Suspicion:
    """A suspected member.

    :ivar next_ping: when to ping it again.
    :ivar interval: seconds between two pings.
    """

    peer: Peer
    started: float
    next_ping: float
    interval: float


class SuspicionTracker:
    """Tracks which members are suspected and by how many others, and refutes suspicions of the local member.

    A member is suspected as soon as any member suspects it in its current incarnation. Each member runs its own timeout
    for the refutation, instead of trusting another member's verdict.
    """

    def __init__(self, peers: MemberList, timing: Timing, counters: Counters) -> None:
        self.peers = peers
        self.timing = timing
        self.counters = counters
        self._suspicions: dict[bytes, _Suspicion] = {}

    def __len__(self) -> int:
        """Number of suspected members."""
        return len(self._suspicions)

    # Other members

    def joined(self, peer: Peer, now: float) -> None:
        """Apply the suspicions that other members published about ``peer`` before it became known here."""
        for other in self.peers:
            incarnation = _decode(other.keys.get(SUSPECTED + peer.token))
            if incarnation is not None:
                peer.accusers[other.token] = incarnation
        self._update(peer, now)

    def removed(self, peer: Peer, now: float) -> None:
        """Stop suspecting a member of having failed, because it was removed from the member list."""
        self._suspicions.pop(peer.token, None)
        self._withdraw(peer, now)

    def apply(self, peer: Peer, change: Change, now: float) -> None:
        """Apply a change to one of a member's internal keys: its incarnation, its departure, or a suspicion."""
        key, value = change
        incarnation = _decode(value)
        if key == INCARNATION and incarnation is not None:
            self.update_incarnation(peer, incarnation, now)
        elif key == LEFT and value is not None:
            self.left(peer, now)
        elif key.startswith(SUSPECTED):
            self._apply_suspicion(peer, key[len(SUSPECTED) :], incarnation, now)

    def update_incarnation(self, peer: Peer, incarnation: int, now: float) -> None:
        """Record a member's incarnation number. A higher incarnation refutes all suspicions of lower incarnations."""
        if incarnation <= peer.incarnation or peer is self.peers.local:
            return
        peer.incarnation = incarnation
        if peer.suspicions or peer.status is PeerStatus.LEFT:
            return
        self._withdraw(peer, now)
        if peer.status is PeerStatus.SUSPECT:
            del self._suspicions[peer.token]
            self.peers.set_status(peer, PeerStatus.ALIVE, now)
        elif peer.status is PeerStatus.UNREACHABLE:
            self.peers.set_status(peer, PeerStatus.ALIVE, now)
            self.peers.last_change = now
            self.peers.events.append(BecameReachable(peer))

    def left(self, peer: Peer, now: float) -> None:
        """Record that a member has left the cluster on purpose, and stop suspecting it of having failed."""
        if peer.status is not PeerStatus.LEFT:
            self.removed(peer, now)
            self.peers.set_status(peer, PeerStatus.LEFT, now)
            self.peers.last_change = now
            self.peers.events.append(Left(peer))

    def suspect(self, peer: Peer, now: float) -> None:
        """Suspect a member because the local member's probe of it failed."""
        local = self.peers.local
        peer.accusers[local.token] = peer.incarnation
        # Further confirmations would not shorten the timeout.
        if peer.suspicions <= self.timing.confirmations + 1:
            local.keys.put_internal(SUSPECTED + peer.token, _encode(peer.incarnation))
            self.peers.keys_changed(local, now)
        self._update(peer, now)

    def check(self, now: float) -> list[Peer]:
        """Mark members as unreachable that have not refuted the suspicion in time.

        :return: the suspected members to ping now.
        """
        # Members that are suspected themselves may not be there to confirm a suspicion.
        possible = 1 + sum(peer.status is PeerStatus.ALIVE for peer in self.peers.up.values())
        to_ping = []
        for suspicion in list(self._suspicions.values()):
            peer = suspicion.peer
            if now >= suspicion.started + suspicion_timeout(self.timing, peer.suspicions, possible):
                self.counters.deaths += 1
                del self._suspicions[peer.token]
                self.peers.set_status(peer, PeerStatus.UNREACHABLE, now)
                self.peers.events.append(BecameUnreachable(peer))
            elif now >= suspicion.next_ping:
                suspicion.next_ping = now + suspicion.interval
                to_ping.append(peer)
        return to_ping

    def reached(self, peer: Peer, now: float) -> None:
        """Restart the suspicion timeout of a member that has responded over a stream."""
        if peer.token in self._suspicions:
            self._suspicions[peer.token].started = now

    def extend(self, seconds: float) -> None:
        """Extend all timeouts by the time for which this process was stopped."""
        for suspicion in self._suspicions.values():
            suspicion.started += seconds

    # This member

    def refute(self, incarnation: int, now: float) -> None:
        """Refute a suspicion of the local member by publishing an incarnation higher than ``incarnation``."""
        local = self.peers.local
        if local.incarnation <= incarnation < MAX_INCARNATION and local.status is PeerStatus.ALIVE:
            self.counters.refutations += 1
            local.incarnation = incarnation + 1
            local.keys.put_internal(INCARNATION, _encode(local.incarnation))
            self.peers.keys_changed(local, now)

    def leave(self, now: float) -> None:
        """Publish that this member leaves."""
        local = self.peers.local
        local.keys.put_internal(LEFT, b"")
        self.peers.set_status(local, PeerStatus.LEFT, now)
        self.peers.keys_changed(local, now)

    def _apply_suspicion(self, accuser: Peer, token: bytes, incarnation: int | None, now: float) -> None:
        target = self.peers.get(token)
        if target is None:
            return
        if incarnation is None:
            target.accusers.pop(accuser.token, None)
        elif target is self.peers.local:
            self.refute(incarnation, now)
        else:
            target.accusers[accuser.token] = incarnation
            self._update(target, now)

    def _update(self, peer: Peer, now: float) -> None:
        if peer.status is PeerStatus.ALIVE and peer.suspicions:
            self.counters.suspicions += 1
            self.peers.set_status(peer, PeerStatus.SUSPECT, now)
            interval = self.timing.interval
            if self.peers.local.token in peer.accusers:
                self._suspicions[peer.token] = _Suspicion(peer, now, now, interval)
            else:
                # The members whose probes failed ping it, so this one need not do so at once.
                self._suspicions[peer.token] = _Suspicion(peer, now, now + 4 * interval, 2 * interval)

    def _withdraw(self, peer: Peer, now: float) -> None:
        local = self.peers.local
        if local.keys.delete(SUSPECTED + peer.token):
            self.peers.keys_changed(local, now)


def _encode(incarnation: int) -> bytes:
    return incarnation.to_bytes(4, "big")


def _decode(value: bytes | None) -> int | None:
    if value is not None and len(value) == 4:
        return int.from_bytes(value, "big")
    return None


@attrs.define(eq=False)
class Probe:
    """A ping that has not been answered yet.

    :ivar number: the sequence number of the ping and of the expected Ack.
    :ivar retry_at: when to ping again and to request indirect probes; None after that.
    :ivar indirect: number of indirect probes requested.
    :ivar nacks: number of members that responded that the indirect probe failed.
    """

    number: int
    token: bytes
    started: float
    retry_at: float | None
    timeout_at: float
    indirect: int = 0
    nacks: int = 0


@attrs.define(eq=False)
class IndirectProbe:
    """A probe on behalf of another member.

    :ivar session: the session of the member that requested the probe, or of the instance that claims the target's ID.
    :ivar number: the sequence number of the requester's ping; 0 if the probe checks a claim to the target's ID.
    :ivar timeout_at: when to respond that the probe failed.
    """

    target: Peer
    session: GossipSession
    number: int
    timeout_at: float


class Probes:
    """Selects the members to probe, round-robin in random order, and tracks the probes in progress.

    :ivar health_score: 0 if the local network is healthy. Probe timeouts are multiplied by one plus this score.
    """

    def __init__(self, timing: Timing, random: Random) -> None:
        self._timing = timing
        self._random = random
        self._pending: dict[int, Probe] = {}
        self._round: list[bytes] = []
        self.health_score = 0

    def add(self, token: bytes) -> None:
        """Insert a new member, identified by its random ID ``token``, at a random position in the current round of
        probes.
        """
        self._round.insert(self._random.randint(0, len(self._round)), token)

    def next_target(self, candidates: Collection[bytes]) -> bytes | None:
        """Return the random ID (token) of the next member to probe, or ``None`` if there are no candidates."""
        while candidates:
            while self._round:
                token = self._round.pop()
                if token in candidates:
                    return token
            self._round = list(candidates)
            self._random.shuffle(self._round)
        return None

    def start(self, number: int, token: bytes, now: float) -> None:
        """Register a ping that was sent, and start its timeouts."""
        scale = 1 + self.health_score
        retry_at = now + self._timing.ack_timeout * scale
        timeout_at = now + self._timing.probe_timeout * scale
        self._pending[number] = Probe(number, token, now, retry_at, timeout_at)

    def ack(self, number: int) -> Probe | None:
        """Remove and return the pending probe whose ping with this sequence number was acknowledged, if there is
        one.
        """
        probe = self._pending.pop(number, None)
        if probe is not None and self.health_score:
            self.health_score -= 1
        return probe

    def nack(self, number: int) -> None:
        """Record that another member could not reach the target of probe ``number`` either. That such a reply arrived
        shows that the local network works.
        """
        if number in self._pending:
            self._pending[number].nacks += 1

    def pending(self, token: bytes) -> list[Probe]:
        """Return the unanswered probes of the member whose random ID is ``token``."""
        return [probe for probe in self._pending.values() if probe.token == token]

    def due(self, now: float) -> tuple[list[Probe], list[Probe]]:
        """Return the probes that are to be retried, and those that have failed."""
        failed = [probe for probe in self._pending.values() if probe.timeout_at <= now]
        for probe in failed:
            del self._pending[probe.number]
            # If not even the members asked for indirect probes respond, the local network is probably at fault.
            if probe.indirect and not probe.nacks and self.health_score < self._timing.max_health_score:
                self.health_score += 1
        retries = [probe for probe in self._pending.values() if probe.retry_at is not None and probe.retry_at <= now]
        for probe in retries:
            probe.retry_at = None
        return retries, failed

    def next_deadline(self) -> float:
        """When to call :meth:`due`; infinity if no probe is pending."""
        return min((probe.retry_at or probe.timeout_at for probe in self._pending.values()), default=inf)

    def cancel(self) -> None:
        """Discard all pending probes."""
        self._pending.clear()


class FailureDetector:
    """Sends probes to other members, and handles their acknowledgements and requests for indirect probes."""

    def __init__(
        self,
        suspicions: SuspicionTracker,
        synchronizer: Synchronizer,
        outbox: OutgoingMessages,
        *,
        rng: Random,
        limits: GossipLimits,
        now: float,
    ) -> None:
        timing = suspicions.timing
        self._peers = suspicions.peers
        self._suspicions = suspicions
        self._synchronizer = synchronizer
        self._outbox = outbox
        self._rng = rng
        self._limits = limits
        self._timing = timing
        self._counters = suspicions.counters
        self._probes = Probes(timing, rng)
        #: The probes on behalf of other members, by the sequence number of our ping.
        self._indirect_probes: dict[int, IndirectProbe] = {}
        self._last_number = 0
        self._next_probe = now + timing.interval * rng.random()
        self._next_retry = now
        #: When unreachable members were last probed, by token.
        self._retried: dict[bytes, float] = {}

    @property
    def health_score(self) -> int:
        """The local health score: 0 if the local network is healthy, and higher the more it seems to be at fault for
        failed probes. See :class:`Probes`.
        """
        return self._probes.health_score

    def next_number(self) -> int:
        """Return a new sequence number for a ping or another message that expects an acknowledgement."""
        self._last_number = self._last_number % 0xFFFFFFFF + 1
        return self._last_number

    def add(self, peer: Peer) -> None:
        """Add a member that has joined or become reachable again to the current round of probes."""
        self._probes.add(peer.token)

    def resume(self, seconds: float) -> None:
        """Discard pending probes and extend the suspicion timeouts after this process was suspended for ``seconds``."""
        self._probes.cancel()
        self._suspicions.extend(seconds)

    # Messages

    def repeat_pings(self, peer: Peer, builder: DatagramBuilder) -> None:
        """Repeat the pings that a member has not acknowledged."""
        for probe in self._probes.pending(peer.token):
            builder.add(Ping(probe.number))

    def receive_ack(self, peer: Peer, ack: Ack, now: float) -> None:
        """End the probe that a message acknowledges, and apply the incarnation that it contains."""
        number, incarnation = ack
        indirect = self._indirect_probes.get(number)
        target: Peer | None = None
        if indirect is not None and indirect.target is peer:
            target = peer
            del self._indirect_probes[number]
            if indirect.number:
                self._outbox.reply(indirect.session, now).add(Ack(indirect.number, incarnation))
            else:
                self._outbox.report_id_in_use(indirect.session, peer)
        elif (probe := self._probes.ack(number)) is not None:
            # If the probe was indirect, another member has sent the Ack.
            target = self._peers.get(probe.token)
        elif number == 0:
            target = peer
        if target is not None:
            self._suspicions.update_incarnation(target, incarnation, now)

    def receive_nack(self, nack: Nack) -> None:
        """Record another member's reply that the probe it sent on this member's behalf got no response."""
        self._probes.nack(nack.number)

    def receive_ping_request(self, request: PingRequest, session: GossipSession, now: float) -> None:
        """Probe a member on behalf of the member that sent the request."""
        # The Nack has to arrive before the other member's probe times out.
        timeout = (self._timing.probe_timeout - self._timing.ack_timeout) * 0.75
        if not self._probe_for(session, self._peers.get(request.token), request.number, now + timeout, now):
            self._outbox.reply(session, now).add(Nack(request.number))

    def check_holder(self, holder: Peer, session: GossipSession, now: float) -> None:
        """Probe ``holder``, the member whose ID a newly started process wants to use as well. If the holder responds,
        tell the new process, through ``session``, that the ID is in use.
        """
        self._probe_for(session, holder, 0, now + self._timing.probe_timeout, now)

    def _probe_for(
        self, session: GossipSession, target: Peer | None, number: int, timeout_at: float, now: float
    ) -> bool:
        if target is None or target is self._peers.local:
            return False
        if len(self._indirect_probes) >= self._limits.max_indirect_probes:
            return False
        self._indirect_probes[self._ping(target, now)] = IndirectProbe(target, session, number, timeout_at)
        return True

    # Timer

    def next_deadline(self, now: float) -> float:
        """When to call :meth:`run`."""
        if self._indirect_probes or self._suspicions:
            return now + self._timing.tick
        return min(self._next_probe, self._next_retry, self._probes.next_deadline())

    def run(self, now: float) -> None:
        """Handle probe timeouts and expired suspicions, and send the probes that are due."""
        retries, failed = self._probes.due(now)
        for probe in failed:
            peer = self._peers.up.get(probe.token)
            if peer is not None and not self._has_responded(peer, probe, now):
                self._counters.failed_probes += 1
                self._suspicions.suspect(peer, now)
        for probe in retries:
            self._retry(probe, now)
        for peer in self._suspicions.check(now):
            self._ping(peer, now)
            if self._peers.local.token in peer.accusers:
                self._try_stream(peer, now)
        if now >= self._next_probe:
            self._next_probe = now + self._timing.interval * jitter(self._rng)
            self._probe_next(now)
        if now >= self._next_retry:
            self._next_retry = now + self._timing.retry_interval * jitter(self._rng)
            self._probe_unreachable(now)
        for number, indirect in list(self._indirect_probes.items()):
            if indirect.timeout_at <= now:
                del self._indirect_probes[number]
                if indirect.number:
                    self._outbox.reply(indirect.session, now).add(Nack(indirect.number))

    def _has_responded(self, peer: Peer, probe: Probe, now: float) -> bool:
        return peer.last_received > probe.started or now < peer.reached + self._timing.stream_lifetime

    def _ping(self, peer: Peer, now: float, number: int = 0) -> int:
        number = number or self.next_number()
        builder = self._outbox.to_peer(peer, now)
        if peer.status is not PeerStatus.ALIVE:
            # Before the ping, so that the Ack contains the new incarnation.
            builder.add(Suspect(peer.incarnation))
        builder.add(Ping(number))
        return number

    def _probe_next(self, now: float) -> None:
        token = self._probes.next_target(self._peers.up)
        if token is not None:
            peer = self._peers.up[token]
            self._counters.probes += 1
            self._probes.start(self._ping(peer, now), token, now)
            self._synchronizer.send_state(self._outbox.to_peer(peer, now), now)

    def _retry(self, probe: Probe, now: float) -> None:
        target = self._peers.up.get(probe.token)
        if target is None:
            return
        self._ping(target, now, probe.number)
        self._try_stream(target, now)
        others = [peer for peer in self._peers.up.values() if peer is not target and peer.status is PeerStatus.ALIVE]
        for other in self._rng.sample(others, min(self._timing.indirect_probes, len(others))):
            self._outbox.to_peer(other, now).add(PingRequest(probe.number, probe.token))
            probe.indirect += 1

    def _probe_unreachable(self, now: float) -> None:
        """Probe the unreachable members that have waited longest."""
        unreachable = [peer for peer in self._peers.others() if peer.status is PeerStatus.UNREACHABLE]
        self._retried = {peer.token: self._retried.get(peer.token, 0.0) for peer in unreachable}
        for peer in sorted(unreachable, key=lambda peer: self._retried[peer.token])[: self._timing.indirect_probes]:
            self._retried[peer.token] = now
            self._ping(peer, now)
            self._outbox.to_peer(peer, now).add(StateHash(self._peers.state_hash()))
            self._try_stream(peer, now)

    def _try_stream(self, peer: Peer, now: float) -> None:
        if now >= peer.stream_tried + self._timing.stream_interval:
            peer.stream_tried = now
            self._peers.events.append(Unresponsive(peer))
