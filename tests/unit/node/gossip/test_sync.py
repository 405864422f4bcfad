"""Tests for :mod:`pico.node.gossip.sync`."""

from __future__ import annotations

from itertools import pairwise

from pico.node.gossip.config import GossipLimits
from pico.node.gossip.messages import (
    DatagramBuilder,
    Delta,
    DeltaRequest,
    Digest,
    Intro,
    StateHash,
    read,
    read_entries,
    write_entry,
)
from pico.node.gossip.state import Peer, PeerStatus
from pico.node.gossip.sync import Difference, PendingDelta, add_deltas, add_requests, compare, requested_deltas
from tests.unit.node.gossip.peers import PeersTestCase, token


class SyncTestCase(PeersTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.fill(self.peers.local, 2)

    def peer(self, number: int, version: int = 0, status: PeerStatus = PeerStatus.ALIVE) -> Peer:
        peer = self.add(number, incarnation=3)
        self.peers.set_status(peer, status, 0.0)
        self.fill(peer, version)
        return peer

    def fill(self, peer: Peer, version: int) -> None:
        for number in range(version):
            peer.keys.put(b"%d" % number, b"value")


class CompareTests(SyncTestCase):
    def compare(self, versions: dict[int, int], first: int = 0, last: int = 2**64 - 1) -> Difference:
        # A negative version stands for a member that is not alive.
        entries = [write_entry(token(number), abs(version), alive=version >= 0) for number, version in versions.items()]
        return compare(self.peers, Digest(token(first), token(last), b"".join(entries)))

    def check(
        self, difference: Difference, deltas: list[tuple[str, int, bool]], requests: dict[int, int], missing: int
    ) -> None:
        self.assertEqual([(delta.peer.id, delta.after, delta.known) for delta in difference.deltas], deltas)
        entries = read_entries(b"".join(difference.requests))
        self.assertEqual({int.from_bytes(each, "big"): version for each, version, _ in entries}, requests)
        self.assertEqual(difference.missing, missing)

    def test_equal_state_leads_to_no_difference(self) -> None:
        self.peer(1, 4)
        self.check(self.compare({1: 4, 50: 2}), [], {}, 0)

    def test_member_with_the_newer_version_sends_its_changes(self) -> None:
        self.peer(1, 4)
        self.peer(2, 4)
        self.check(self.compare({1: 3, 2: 9, 50: 1}), [("1", 3, True), ("local", 1, True)], {2: 4}, 5)

    def test_unknown_members_are_exchanged_completely(self) -> None:
        self.peer(1, 4)
        self.check(self.compare({9: 7}), [("1", 0, False), ("local", 0, False)], {9: 0}, 7)

    def test_members_outside_the_range_are_ignored(self) -> None:
        self.peer(1)
        self.peer(60)
        self.check(self.compare({}, first=2, last=49), [], {}, 0)
        self.check(self.compare({}, first=1, last=50), [("1", 0, False), ("local", 0, False)], {}, 0)

    def test_dead_members_are_not_introduced_but_updated(self) -> None:
        self.peer(1, 4, PeerStatus.UNREACHABLE)
        self.peer(2, 4, PeerStatus.LEFT)
        self.peer(3, 4, PeerStatus.SUSPECT)
        self.check(self.compare({50: 2, 9: -7}), [("3", 0, False)], {}, 0)
        self.check(self.compare({1: -3, 2: -5, 3: 4, 50: 2}), [("1", 3, True)], {2: 4}, 1)

    def test_retired_instances_are_not_requested(self) -> None:
        self.add(1, "one")
        self.add(2, "one", generation=2)
        self.check(self.compare({1: 9, 2: 0, 50: 2}), [], {}, 0)

    def test_local_changes_are_never_requested(self) -> None:
        self.check(self.compare({50: 99}), [], {}, 0)

    def test_requested_deltas_include_an_introduction_if_needed(self) -> None:
        self.peer(1, 4)
        request = DeltaRequest(
            b"".join(write_entry(token(number), version) for number, version in ((1, 0), (9, 0), (50, 1)))
        )
        deltas = requested_deltas(self.peers, request)
        self.assertEqual(
            [(delta.peer.id, delta.after, delta.known) for delta in deltas], [("1", 0, False), ("local", 1, True)]
        )


class DeltaTests(SyncTestCase):
    def deltas(self, builder: DatagramBuilder) -> list[Delta]:
        found = [message for payload in builder.payloads() for message in read(payload)]
        return [message for message in found if isinstance(message, Delta)]

    def test_delta_that_fits_is_complete(self) -> None:
        builder = DatagramBuilder(1000)
        self.assertTrue(add_deltas(builder, [PendingDelta(self.peer(1, 5), 2, True)], 8, self.counters))
        (delta,) = self.deltas(builder)
        self.assertEqual((delta.after, delta.up_to, delta.complete, delta.intro), (2, 5, True, None))
        self.assertEqual([version for _, version, _ in delta.records], [3, 4, 5])
        self.assertEqual(self.counters.records_out, 3)

    def test_only_the_first_of_several_deltas_contains_the_introduction(self) -> None:
        builder = DatagramBuilder(150)
        pending = PendingDelta(self.peer(1, 20), 0, False)
        self.assertTrue(add_deltas(builder, [pending], 8, self.counters))
        deltas = self.deltas(builder)
        self.assertGreater(len(deltas), 2)
        self.assertEqual([delta.intro for delta in deltas], [pending.peer.intro()] + [None] * (len(deltas) - 1))
        self.assertEqual([delta.complete for delta in deltas], [False] * (len(deltas) - 1) + [True])
        for one, following in pairwise(deltas):
            self.assertEqual(following.after, one.up_to)
        self.assertEqual((pending.after, pending.known), (20, True))

    def test_deltas_fill_the_allowed_number_of_datagrams(self) -> None:
        peer = self.peer(1, 100)
        for capacity in (80, 150, 1400):
            for limit in (1, 2, 3):
                builder = DatagramBuilder(capacity)
                builder.add(StateHash(bytes(8)))
                pending = PendingDelta(peer, 0, True)
                done = add_deltas(builder, [pending], limit, self.counters)
                sizes = [len(payload) for payload in builder.payloads()]
                self.assertLessEqual(len(sizes), limit)
                self.assertLessEqual(max(sizes), capacity)
                self.assertEqual(done, pending.after == 100)
                if not done:
                    self.assertGreater(min(sizes), capacity - 16)

    def test_delta_is_not_started_if_no_record_fits(self) -> None:
        for capacity, limit in ((50, 1), (40, 2)):
            builder = DatagramBuilder(capacity)
            builder.add(StateHash(bytes(8)))
            pending = PendingDelta(self.peer(limit, 100), 0, True)
            self.assertFalse(add_deltas(builder, [pending], limit, self.counters))
            self.assertEqual((self.deltas(builder), pending.after), ([], 0))

    def test_delta_starts_at_the_floor(self) -> None:
        peer = self.peer(1, 3)
        for number in range(500):
            peer.keys.put(b"%d" % number, b"")
            peer.keys.delete(b"%d" % number)
        floor = peer.keys.floor
        self.assertGreater(floor, 0)
        builder = DatagramBuilder(60_000)
        add_deltas(builder, [PendingDelta(peer, 1, True)], 1, self.counters)
        (delta,) = self.deltas(builder)
        self.assertEqual((delta.floor, delta.after), (floor, floor))

    def test_member_without_keys_is_introduced(self) -> None:
        peer = self.peer(1)
        builder = DatagramBuilder(1000)
        add_deltas(builder, [PendingDelta(peer, 0, False)], 1, self.counters)
        self.assertEqual(self.deltas(builder), [Delta(peer.token, 0, 0, 0, True, peer.intro(), [])])

    def test_longest_record_fits_into_the_smallest_datagram(self) -> None:
        limits = GossipLimits(max_packet_size=1371)
        name = "x" * limits.max_id
        peer = self.peers.add(token(1), Intro(1, 0, name, (name, 1)), 0.0)
        assert peer is not None
        peer.keys.put(bytes([1]) * limits.max_key, bytes(limits.max_value))
        builder = DatagramBuilder(limits.max_packet_size - 39)
        self.assertTrue(add_deltas(builder, [PendingDelta(peer, 0, False)], 1, self.counters))
        self.assertEqual([len(payload) for payload in builder.payloads()], [limits.max_packet_size - 39])
        self.assertRaises(ValueError, GossipLimits, max_packet_size=1370)

    def test_requests_are_limited_to_one_datagram(self) -> None:
        builder = DatagramBuilder(100)
        add_requests(builder, [])
        self.assertEqual(builder.payloads(), [])
        add_requests(builder, [write_entry(token(number), 1) for number in range(50)])
        (payload,) = builder.payloads()
        self.assertEqual(read(payload), [DeltaRequest(b"".join(write_entry(token(number), 1) for number in range(7)))])
