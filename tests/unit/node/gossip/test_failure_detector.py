"""Tests for :mod:`pico.node.gossip.failure_detector`."""

from __future__ import annotations

from math import inf
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from pico.node.gossip.config import DEFAULT_TIMING
from pico.node.gossip.failure_detector import Probes
from tests.unit.node.gossip.peers import token


class ProbeOrderTests(SynchronousTestCase):
    def test_each_member_is_probed_once_per_round_in_random_order(self) -> None:
        probes = Probes(DEFAULT_TIMING, Random(1))
        members = [token(number) for number in range(10)]
        rounds = [[probes.next_target(members) for _ in members] for _ in range(4)]
        for each in rounds:
            self.assertEqual(set(each), set(members))
        self.assertEqual(len({tuple(each) for each in rounds}), 4)

    def test_new_member_is_inserted_at_a_random_position(self) -> None:
        positions = set()
        for seed in range(200):
            probes = Probes(DEFAULT_TIMING, Random(seed))
            members = [token(number) for number in range(5)]
            probes.next_target(members)
            probes.add(token(9))
            order = [probes.next_target([*members, token(9)]) for _ in range(5)]
            positions.add(order.index(token(9)))
        self.assertEqual(positions, {0, 1, 2, 3, 4})

    def test_removed_members_are_skipped(self) -> None:
        probes = Probes(DEFAULT_TIMING, Random(1))
        members = [token(number) for number in range(6)]
        probes.next_target(members)
        remaining = members[:2]
        self.assertEqual({probes.next_target(remaining) for _ in range(6)}, set(remaining))
        self.assertIsNone(probes.next_target([]))


class ProbeTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.probes = Probes(DEFAULT_TIMING, Random(1))

    def due(self, now: float) -> tuple[list[int], list[int]]:
        retries, failed = self.probes.due(now)
        return [probe.number for probe in retries], [probe.number for probe in failed]

    def test_probe_is_retried_once_and_then_fails(self) -> None:
        self.assertEqual(self.probes.next_deadline(), inf)
        self.probes.start(7, b"peer", 10.0)
        self.assertEqual([probe.number for probe in self.probes.pending(b"peer")], [7])
        self.assertEqual(self.probes.pending(b"other"), [])
        self.assertEqual(self.probes.next_deadline(), 10.2)
        self.assertEqual([self.due(now)[0] for now in (10.19, 10.2, 10.3)], [[], [7], []])
        self.assertAlmostEqual(10.6, self.probes.next_deadline())
        self.assertEqual(self.due(10.6), ([], [7]))
        self.assertEqual(self.due(20.0), ([], []))
        self.assertIsNone(self.probes.ack(7))

    def test_ack_ends_a_probe(self) -> None:
        for now in (10.0, 10.3):
            self.probes.start(7, b"peer", 10.0)
            self.due(now)
            self.assertIsNotNone(self.probes.ack(7))
            self.assertIsNone(self.probes.ack(7))
            self.assertEqual(self.due(11.0), ([], []))

    def fail_probe(self, *, indirect: int, nacks: int) -> int:
        """Let a probe fail, and return the health score."""
        self.probes.start(1, b"peer", 10.0)
        self.probes.pending(b"peer")[0].indirect = indirect
        for _ in range(nacks):
            self.probes.nack(1)
        self.assertEqual(self.due(20.0), ([], [1]))
        return self.probes.health_score

    def test_timeouts_grow_when_indirect_probes_are_not_answered(self) -> None:
        self.assertEqual(self.fail_probe(indirect=0, nacks=0), 0)
        self.assertEqual([self.fail_probe(indirect=1, nacks=0) for _ in range(3)], [1, 2, 2])
        self.assertEqual(self.fail_probe(indirect=3, nacks=1), 2)
        self.probes.start(7, b"peer", 10.0)
        self.assertAlmostEqual(10.6, self.probes.next_deadline())
        self.probes.ack(7)
        self.assertEqual(self.probes.health_score, 1)
        self.probes.nack(7)

    def test_cancelled_probes_do_not_fail(self) -> None:
        self.probes.start(7, b"peer", 10.0)
        self.probes.cancel()
        self.assertEqual(self.due(20.0), ([], []))
