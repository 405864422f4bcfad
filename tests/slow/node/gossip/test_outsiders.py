"""What a group does with datagrams of others: without its secret, replayed, or too many."""

from __future__ import annotations

import attrs
from twisted.trial.unittest import SynchronousTestCase

from pico.node.gossip.config import DEFAULT_LIMITS
from pico.node.gossip.messages import Address
from pico.testing import MemoryGroup, MemoryMember
from tests.unit.node.gossip.peers import OLD, SHORT_EXPIRY, all_agree, all_alive

NEW = b"a new secret of the group"


class SecretTests(SynchronousTestCase):
    def test_members_with_another_secret_get_no_response(self) -> None:
        group = MemoryGroup(secrets=[OLD])
        members = group.start_many(3)
        for number, secrets in enumerate(([NEW], [])):
            outsider = group.start(f"outsider {number}", seeds=members, secrets=secrets)
            group.advance(10)
            self.assertEqual(outsider.events, [])
            self.assertEqual(outsider.socket.received, 0)
            self.assertEqual([event for member in members for event in member.history(outsider)], [])
        self.assertGreater(min(member.core.counters.unverified for member in members), 10)

    def test_secret_can_be_changed_in_a_rolling_restart(self) -> None:
        group = MemoryGroup(secrets=[OLD])
        members = group.start_many(4)
        for secrets in ([OLD, NEW], [NEW, OLD], [NEW]):
            for number, member in enumerate(members):
                member.leave()
                group.advance(0.2)
                member.kill()
                seeds = [each for each in members if each is not member]
                members[number] = group.start(member.id, seeds=seeds, secrets=secrets)
                group.until(lambda: all_alive(members), within=1)
        self.assertEqual(sum(member.core.counters.deaths for member in members), 0)

    def test_members_work_without_secrets(self) -> None:
        group = MemoryGroup(secrets=[])
        members = group.start_many(5)
        members[0].put("key", "value")
        group.until(lambda: all_agree(members), within=1)


Datagram = tuple[Address, bytes, Address]


def record(group: MemoryGroup) -> list[Datagram]:
    """Record all datagrams from now on."""
    datagrams: list[Datagram] = []
    group.network.watch = lambda *datagram: datagrams.append(datagram)
    return datagrams


class ReplayTests(SynchronousTestCase):
    def snapshot(self, members: list[MemoryMember]) -> object:
        return [
            (one.id, other.id, one.status(other), one.view(other), len(one.events))
            for one in members
            for other in members
        ]

    def test_replayed_datagrams_change_nothing(self) -> None:
        group = MemoryGroup(secrets=[OLD])
        recorded = record(group)
        members = group.start_many(4)
        for number in range(20):
            members[number % 4].put(f"{number % 7}", f"{number}")
            members[number % 3].delete(f"{number % 5}")
            group.advance(0.1)
        group.network.watch = None
        group.advance(2)
        before = self.snapshot(members)
        replayed = sum(member.core.counters.replayed for member in members)
        self.assertEqual(replayed, 0)
        for source, data, to in recorded:
            group.network.send(source, data, to)
        group.advance(0.1)
        self.assertEqual(self.snapshot(members), before)
        counted = sum(
            member.core.counters.replayed + member.core.counters.misdirected + member.core.counters.challenged
            for member in members
        )
        self.assertGreaterEqual(counted, len(recorded))
        group.advance(5)
        self.assertEqual(self.snapshot(members), before)

    def test_datagrams_replayed_to_other_members_change_nothing(self) -> None:
        group = MemoryGroup(secrets=[OLD])
        members = group.start_many(3)
        recorded = record(group)
        members[0].put("key", "value")
        group.advance(0.01)
        group.network.watch = None
        group.advance(2)
        before = self.snapshot(members)
        misdirected = [member.core.counters.misdirected for member in members]
        for source, data, to in recorded:
            for member in members:
                if member.address != to and member.address != source:
                    group.network.send(source, data, member.address)
        group.advance(0.1)
        self.assertEqual(self.snapshot(members), before)
        now = [member.core.counters.misdirected for member in members]
        self.assertEqual(sum(now) - sum(misdirected), len(recorded))

    def test_datagrams_replayed_from_an_earlier_instance_change_nothing(self) -> None:
        group = MemoryGroup(secrets=[OLD], timing=SHORT_EXPIRY)
        recorded = record(group)
        *members, last = group.start_many(4)
        last.put("key", "old")
        group.advance(1)
        group.network.partition([last.host], [member.host for member in members])
        last.put("key", "not arrived")
        group.advance(0.5)
        last.kill()
        group.network.heal()
        group.network.watch = None
        old = [each for each in recorded if each[0] == last.address]
        last = group.start("m3", seeds=members[:1])
        last.put("key", "new")
        group.advance(2)
        all_members = [*members, last]
        before = self.snapshot(all_members)
        for source, data, to in old:
            group.network.send(source, data, to)
        group.advance(1)
        self.assertEqual(self.snapshot(all_members), before)
        self.assertGreater(sum(member.core.counters.retired for member in members), 0)
        last.kill()
        for seconds in (15, 110):
            group.advance(seconds)
            for member in members:
                self.assertIsNone(member.status("m3"))
            for source, data, to in old:
                group.network.send(source, data, to)
            group.advance(5)
            for member in members:
                self.assertIsNone(member.status("m3"))
                self.assertEqual(member.history("m3")[-1], "Removed")

    def test_responses_to_unverified_senders_are_not_longer_than_requests(self) -> None:
        for secrets in ([OLD], []):
            elsewhere = MemoryGroup(secrets=secrets, seed=1)
            recorded = record(elsewhere)
            elsewhere.start_many(3)
            group = MemoryGroup(secrets=secrets, seed=2)
            members = group.start_many(3)
            invalid = [b"", bytes(10), bytes(1400), b"\x01" + bytes(100), b"\x02" + bytes(100)]
            for number, data in enumerate([*invalid, *(data for _, data, _ in recorded)]):
                for member in members:
                    member.core.receive_datagram(data, ("192.0.2.1", 1000 + number), group.now)
                    responses = member.core.datagrams_to_send()
                    self.assertLessEqual(sum(len(response) for response, _ in responses), len(data))
                    self.assertFalse(responses and data in invalid)
            for member in members:
                self.assertGreater(member.core.counters.challenged, 0)
                self.assertEqual(len(member.core.peers), 3)


class LimitTests(SynchronousTestCase):
    def test_members_above_the_limit_are_refused(self) -> None:
        group = MemoryGroup(limits=attrs.evolve(DEFAULT_LIMITS, max_members=4))
        members = group.start_many(6)
        group.advance(5)
        for member in members:
            self.assertLessEqual(len(member.core.peers), 4)
        self.assertGreater(sum(member.core.counters.refused_members for member in members), 0)
        self.assertLess(sum(member.socket.sent for member in members), 6 * 8 * 10 * 2000)

    def test_datagrams_above_the_rate_limit_are_dropped_by_address(self) -> None:
        group = MemoryGroup(limits=attrs.evolve(DEFAULT_LIMITS, max_datagrams_per_second=100))
        one, other = group.start_many(2)
        for _ in range(500):
            group.network.send(("10.9.9.9", 1), b"nonsense", one.address)
        group.advance(0.5)
        self.assertEqual(one.core.counters.unverified, 100)
        self.assertEqual(one.core.counters.limited, 400)
        other.put("key", "value")
        group.until(lambda: all_agree([one, other]), within=0.5)
