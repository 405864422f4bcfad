"""Tests for :mod:`pico.node.gossip.failure_detector`."""

from __future__ import annotations

from pico.node.gossip.config import DEFAULT_TIMING
from pico.node.gossip.failure_detector import INCARNATION, LEFT, SUSPECTED, SuspicionTracker, suspicion_timeout
from pico.node.gossip.messages import MAX_INCARNATION
from pico.node.gossip.state import Peer, PeerStatus
from pico.node.gossip.versioned_map import Change
from tests.unit.node.gossip.peers import PeersTestCase, token


def suspects(peer: Peer, incarnation: int = 0) -> Change:
    return SUSPECTED + peer.token, incarnation.to_bytes(4, "big")


def has_incarnation(number: int) -> Change:
    return INCARNATION, number.to_bytes(4, "big")


class SuspicionTrackerTests(PeersTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.tracker = SuspicionTracker(self.peers, DEFAULT_TIMING, self.counters)
        self.one, self.two, self.three, self.four, self.five = (self.add(number) for number in range(1, 6))
        self.take_events()

    def apply(self, peer: Peer, change: Change, now: float = 0.0) -> None:
        """Let a peer publish an internal key."""
        key, value = change
        if value is None:
            peer.keys.delete(key)
        else:
            peer.keys.put_internal(key, value)
        self.tracker.apply(peer, change, now)

    def published(self) -> list[Change]:
        return list(self.peers.local.keys.items())

    def test_suspicions_published_before_apply_to_a_new_member(self) -> None:
        self.apply(self.one, (SUSPECTED + token(9), bytes(4)))
        new = self.add(9)
        self.tracker.joined(new, 0.0)
        self.assertIs(new.status, PeerStatus.SUSPECT)
        self.assertEqual(len(self.tracker), 1)

    def test_higher_incarnation_refutes_a_suspicion(self) -> None:
        self.apply(self.one, suspects(self.two))
        self.assertIs(self.two.status, PeerStatus.SUSPECT)
        self.apply(self.two, has_incarnation(1))
        self.assertIs(self.two.status, PeerStatus.ALIVE)
        self.assertEqual((self.take_events(), len(self.tracker)), ([], 0))

    def test_incarnation_that_is_suspected_already_refutes_nothing(self) -> None:
        self.apply(self.three, suspects(self.one, 7))
        for incarnation, status in ((7, PeerStatus.SUSPECT), (8, PeerStatus.ALIVE)):
            self.tracker.update_incarnation(self.one, incarnation, 21.0)
            self.assertIs(self.one.status, status)

    def test_outdated_and_invalid_suspicions_are_ignored(self) -> None:
        self.two.incarnation = 5
        for change in (
            suspects(self.two, 4),
            (SUSPECTED + b"unknown.", bytes(4)),
            (SUSPECTED + self.two.token, b"x"),
            (INCARNATION, b"x"),
            (b"\0?", b"x"),
        ):
            self.apply(self.one, change)
        self.assertEqual([peer.status for peer in self.peers.others()], [PeerStatus.ALIVE] * 5)

    def test_withdrawn_suspicion_does_not_count(self) -> None:
        self.apply(self.two, suspects(self.one))
        self.apply(self.three, suspects(self.one))
        self.apply(self.two, (SUSPECTED + self.one.token, None))
        self.assertEqual(self.one.suspicions, 1)

    def test_suspected_member_becomes_unreachable_sooner_if_others_agree(self) -> None:
        for accusers, timeout in (([self.one], 2.0), ([self.one, self.three, self.four, self.five], 1.0)):
            for accuser in accusers:
                self.apply(accuser, suspects(self.two), 10.0)
            self.tracker.check(10.0 + timeout - 0.01)
            self.assertEqual(self.take_events(), [])
            self.tracker.check(10.0 + timeout)
            self.assertEqual(self.take_events(), ["BecameUnreachable 2"])
            self.assertEqual((self.two.status, len(self.tracker)), (PeerStatus.UNREACHABLE, 0))
            self.setUp()

    def test_timeout_is_extended_if_this_process_was_stopped(self) -> None:
        self.apply(self.one, suspects(self.two), 10.0)
        self.tracker.extend(5.0)
        self.tracker.check(16.9)
        self.assertIs(self.two.status, PeerStatus.SUSPECT)
        self.tracker.check(17.0)
        self.assertIs(self.two.status, PeerStatus.UNREACHABLE)

    def test_members_suspected_by_this_one_are_pinged_more_often(self) -> None:
        self.tracker.suspect(self.one, 10.0)
        self.apply(self.three, suspects(self.two), 10.0)
        pinged = [(now, peer.id) for now in (10.0, 10.05, 10.1, 10.4) for peer in self.tracker.check(now)]
        self.assertEqual(pinged, [(10.0, "1"), (10.1, "1"), (10.4, "1"), (10.4, "2")])

    def test_unreachable_member_returns_with_a_higher_incarnation(self) -> None:
        self.tracker.suspect(self.one, 10.0)
        self.assertEqual(self.published(), [suspects(self.one)])
        self.tracker.check(20.0)
        self.tracker.update_incarnation(self.one, 0, 21.0)
        self.assertEqual(self.take_events(), ["BecameUnreachable 1"])
        self.tracker.update_incarnation(self.one, 1, 21.0)
        self.assertEqual((self.take_events(), self.published()), (["BecameReachable 1"], []))

    def test_suspicion_is_not_published_if_enough_others_agree(self) -> None:
        for accusers, published in (
            ((self.two, self.three, self.four), 1),
            ((self.two, self.three, self.four, self.five), 0),
        ):
            for accuser in accusers:
                self.apply(accuser, suspects(self.one))
            self.tracker.suspect(self.one, 10.0)
            self.assertEqual(len(self.published()), published)
            self.setUp()

    def test_left_member_is_neither_suspected_nor_unreachable(self) -> None:
        self.tracker.suspect(self.one, 10.0)
        self.apply(self.one, (LEFT, b""), 10.1)
        self.assertEqual(self.published(), [])
        self.apply(self.one, (LEFT, b""), 10.1)
        self.apply(self.two, suspects(self.one), 10.2)
        self.tracker.check(20.0)
        self.apply(self.one, has_incarnation(9), 10.3)
        self.assertEqual(self.take_events(), ["Left 1"])
        self.assertIs(self.one.status, PeerStatus.LEFT)

    def test_suspicion_of_this_member_is_refuted(self) -> None:
        local = self.peers.local
        for accuser, accused, incarnation in ((self.one, 0, 1), (self.two, 0, 1), (self.two, 5, 6)):
            self.apply(accuser, suspects(local, accused), 10.0)
            self.assertEqual((local.incarnation, self.published()), (incarnation, [has_incarnation(incarnation)]))
        self.assertEqual(self.peers.last_change, 10.0)
        self.tracker.refute(MAX_INCARNATION, 10.0)
        self.assertEqual((local.incarnation, self.counters.refutations), (6, 2))

    def test_leaving_member_refutes_nothing(self) -> None:
        self.tracker.leave(10.0)
        self.tracker.refute(0, 10.0)
        self.assertEqual((self.published(), self.peers.local.incarnation), ([(LEFT, b"")], 0))

    def test_nothing_remains_of_a_removed_member(self) -> None:
        self.tracker.suspect(self.one, 10.0)
        self.apply(self.three, suspects(self.two))
        for peer in (self.one, self.two):
            self.tracker.removed(peer, 10.0)
        self.assertEqual((self.published(), len(self.tracker)), ([], 0))

    def test_suspicion_timeout_depends_on_confirmations(self) -> None:
        for suspicions, possible, seconds in [
            (1, 100, 2.0),
            (2, 100, 1.5),
            (3, 100, 1.21),
            (4, 100, 1.0),
            (50, 100, 1.0),
            (0, 100, 2.0),
            (1, 3, 2.0),
            (2, 3, 1.37),
            (3, 3, 1.0),
            (1, 2, 2.0),
            (2, 2, 1.0),
            (1, 1, 1.0),
            (1, 0, 1.0),
        ]:
            timeout = suspicion_timeout(DEFAULT_TIMING, suspicions, possible)
            self.assertAlmostEqual(seconds, timeout, 2, f"{suspicions} of {possible}")
