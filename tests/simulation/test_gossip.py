"""Simulations of large gossip clusters over longer times."""

from __future__ import annotations

from functools import partial

from twisted.trial.unittest import SynchronousTestCase

from pico.node.gossip.state import Joined, PeerStatus
from pico.testing import MemoryGroup, PropagationMeasurement
from tests.seeds import seeded
from tests.unit.node.gossip.peers import all_agree, all_alive, all_see


class DisseminationTests(SynchronousTestCase):
    def check_propagation(self, seed: int, count: int, keys: int, rate: float, seconds: float) -> None:
        group = MemoryGroup(seed=seed)
        members = group.start_many(count)
        measurement = PropagationMeasurement(group, members, keys=keys)
        measurement.fill()
        took = group.until(measurement.is_filled, within=60, step=0.5)
        group.advance(2)
        report = measurement.run(seconds, rate)
        print(
            f"\n{count} members with {keys} keys: filled in {took:.1f} s; at {rate:.0f} changes per second "
            f"p50 {report.quantile(0.5):.3f} s, p99 {report.quantile(0.99):.3f} s, max {report.quantile(1):.3f} s, "
            f"CPU {report.cpu:.2%} and {report.bytes_out / 1000:.0f} KB/s per member"
        )
        self.assertEqual(report.known, report.changes)
        self.assertLess(report.quantile(0.99), 1.0)
        self.assertLess(report.cpu, 0.25)
        self.assertEqual(sum(member.core.counters.deaths for member in members), 0)

    @seeded(0)
    def test_20_members_with_many_keys(self, seed: int) -> None:
        self.check_propagation(seed, 20, 10_000, 1000, 5)

    @seeded(0)
    def test_100_members_with_many_changes(self, seed: int) -> None:
        self.check_propagation(seed, 100, 1000, 5000, 10)

    @seeded(0)
    def test_200_members(self, seed: int) -> None:
        self.check_propagation(seed, 200, 50, 2000, 3)


class FailureDetectionTests(SynchronousTestCase):
    @seeded(0)
    def test_failed_member_is_detected_within_three_seconds_in_clusters_of_any_size(self, seed: int) -> None:
        for count, victims in ((2, 1), (3, 2), (10, 5), (50, 8), (100, 5), (200, 2)):
            group = MemoryGroup(seed=seed)
            members = group.start_many(count)
            times = []
            for number in range(victims):
                group.advance(1 + number / 7)
                victim = members.pop()
                victim.kill()
                if members:
                    times.append(group.until(partial(all_see, members, victim, PeerStatus.UNREACHABLE), within=3))
            print(f"\n{count} members: detected by all after {min(times):.2f} to {max(times):.2f} s")
            self.assertEqual(sum(member.core.counters.deaths for member in members), victims * len(members))

    @seeded(0)
    def test_packet_loss_causes_no_false_positives_in_clusters_of_any_size(self, seed: int) -> None:
        for count, seconds in ((3, 300), (20, 300), (60, 60)):
            group = MemoryGroup(loss=0.2, seed=seed + count)
            members = group.start_many(count, warm_up=10)
            group.advance(seconds)
            events = [event for member in members for _, event in member.events if not isinstance(event, Joined)]
            self.assertEqual(events, [])
            victim = members.pop()
            victim.kill()
            group.until(partial(all_see, members, victim, PeerStatus.UNREACHABLE), within=3)

    @seeded(0)
    def test_changes_reach_all_members_despite_packet_loss(self, seed: int) -> None:
        group = MemoryGroup(loss=0.2, seed=seed)
        members = group.start_many(20)
        measurement = PropagationMeasurement(group, members, keys=200)
        measurement.fill()
        group.until(measurement.is_filled, within=30)
        report = measurement.run(30, 500, wait=5)
        self.assertEqual(report.known, report.changes)
        self.assertLess(report.quantile(1), 1.5)
        self.assertEqual(sum(member.core.counters.deaths for member in members), 0)

    @seeded(0)
    def test_members_know_each_other_after_a_rolling_restart(self, seed: int) -> None:
        group = MemoryGroup(seed=seed)
        members = group.start_many(50)
        for number in range(50):
            member = members[number]
            if number % 3:
                member.leave()
                group.advance(0.2)
            member.kill()
            seeds = [members[(number + 1) % 50], members[(number + 2) % 50]]
            members[number] = group.start(member.id, seeds=seeds)
            members[number].put("key", "new")
            group.advance(0.5)
        group.advance(1)
        self.assertTrue(all_alive(members) and all_agree(members))
        self.assertEqual(sum(member.core.counters.deaths for member in members), 0)
