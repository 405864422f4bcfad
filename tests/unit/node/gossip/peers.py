"""Helpers for tests of gossip."""

from __future__ import annotations

from itertools import permutations

import attrs
from twisted.trial.unittest import SynchronousTestCase

from pico.node.gossip.config import DEFAULT_TIMING, Counters, GossipLimits
from pico.node.gossip.messages import Intro
from pico.node.gossip.state import MemberList, Peer, PeerStatus
from pico.testing import MemoryMember

ADDRESS = ("10.0.0.1", 8003)
EXPIRY = 60.0
SHORT_EXPIRY = attrs.evolve(DEFAULT_TIMING, expiry=10)
OLD = b"an old secret of the group"


def token(number: int) -> bytes:
    return number.to_bytes(8, "big")


def all_see(members: list[MemoryMember], of: MemoryMember, status: PeerStatus) -> bool:
    return all(member.status(of) is status for member in members)


def all_alive(members: list[MemoryMember]) -> bool:
    """Whether all members see each other as alive."""
    return all(one.status(other) is PeerStatus.ALIVE for one, other in permutations(members, 2))


def all_agree(members: list[MemoryMember]) -> bool:
    """Whether all members know the current keys of each other."""
    return all(one.view(other) == other.view(other) for one, other in permutations(members, 2))


class PeersTestCase(SynchronousTestCase):
    """Provides a list of members. Initially it contains only the local one, which has the token 50."""

    def setUp(self) -> None:
        self.counters = Counters()
        self.peers = self.make_peers()

    def make_peers(self, limits: GossipLimits | None = None) -> MemberList:
        return MemberList(token(50), Intro(5, 0, "local", ADDRESS), limits or GossipLimits(), EXPIRY, self.counters)

    def introduce(self, number: int, name: str = "", generation: int = 1, incarnation: int = 0) -> Peer | None:
        return self.peers.add(token(number), Intro(generation, incarnation, name or f"{number}", ADDRESS), 0.0)

    def add(self, number: int, name: str = "", generation: int = 1, incarnation: int = 0) -> Peer:
        peer = self.introduce(number, name, generation, incarnation)
        assert peer is not None
        return peer

    def take_events(self) -> list[str]:
        """The names of new events, each with the token of the member concerned."""
        events, self.peers.events = self.peers.events, []
        return [f"{type(event).__name__} {event.peer.token[-1]}" for event in events if hasattr(event, "peer")]
