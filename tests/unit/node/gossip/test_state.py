"""Tests for :mod:`pico.node.gossip.state`."""

from __future__ import annotations

from itertools import pairwise

from pico.node.gossip.config import GossipLimits
from pico.node.gossip.messages import DIGEST_SIZE, ENTRY_SIZE, Intro, read_entries
from pico.node.gossip.state import MAX_DIGESTS, TOMBSTONE_EXPIRY, PeerStatus
from tests.unit.node.gossip.peers import ADDRESS, EXPIRY, PeersTestCase, token


class MemberListTests(PeersTestCase):
    def test_introduced_member_is_added(self) -> None:
        peer = self.add(1, "one")
        self.assertEqual(self.take_events(), ["Joined 1"])
        self.assertIn(token(1), self.peers)
        self.assertIs(self.peers.get(token(1)), peer)
        self.assertIs(self.peers.find("one"), peer)
        self.assertEqual(list(self.peers.others()), [peer])
        self.assertEqual(list(self.peers.up.values()), [peer])
        self.assertEqual(len(self.peers), 2)

    def test_newer_instance_replaces_an_older_one(self) -> None:
        self.add(1, "one", generation=1)
        self.add(2, "one", generation=2)
        self.assertEqual(self.take_events(), ["Joined 1", "Removed 1", "Joined 2"])
        self.assertIsNone(self.introduce(1, "one", generation=1))
        self.assertTrue(self.peers.is_retired(token(1)))
        self.assertEqual(self.peers.replaced_by(token(1)), 2)
        self.assertEqual(self.take_events(), [])

    def test_older_instance_is_rejected(self) -> None:
        self.add(2, "one", generation=2)
        self.assertIsNone(self.introduce(1, "one", generation=1))
        self.assertEqual(self.take_events(), ["Joined 2"])
        self.assertTrue(self.peers.is_retired(token(1)))
        self.assertEqual(self.peers.replaced_by(token(1)), 2)

    def test_newer_instance_with_the_local_id_replaces_it(self) -> None:
        self.peers.accepted = True
        # With equal generations, the higher token wins, so that all members agree.
        for number, generation, newer in ((1, 4, False), (2, 6, True), (3, 5, False), (51, 5, True)):
            intro = Intro(generation, 0, "local", ADDRESS)
            self.assertEqual(self.peers.replaces_local(token(number), intro), newer, number)
            self.assertIsNone(self.introduce(number, "local", generation=generation))
            self.assertEqual(self.peers.is_retired(token(number)), not newer)
        self.assertFalse(self.peers.replaces_local(token(50), Intro(6, 0, "local", ADDRESS)))
        self.assertEqual(len(self.peers), 1)
        self.assertEqual(self.take_events(), [])

    def test_members_above_the_limit_are_refused_unless_they_replace_another(self) -> None:
        self.peers = self.make_peers(GossipLimits(max_members=2))
        self.add(1, "one")
        self.assertIsNone(self.introduce(2, "two"))
        self.assertEqual(self.counters.refused_members, 1)
        self.add(3, "one", generation=2)

    def test_unreachable_and_left_members_expire(self) -> None:
        for number, status in enumerate(
            (PeerStatus.ALIVE, PeerStatus.SUSPECT, PeerStatus.UNREACHABLE, PeerStatus.LEFT), 1
        ):
            self.peers.set_status(self.add(number), status, 10.0)
        self.peers.set_status(self.peers.local, PeerStatus.LEFT, 10.0)
        self.take_events()
        self.peers.expire(10.0 + EXPIRY - 0.1)
        self.assertEqual(self.take_events(), [])
        self.peers.expire(10.0 + EXPIRY)
        self.assertEqual(self.take_events(), ["Removed 3", "Removed 4"])

    def test_removed_member_returns_only_if_it_was_unreachable(self) -> None:
        for number, status in ((1, PeerStatus.UNREACHABLE), (2, PeerStatus.LEFT)):
            self.peers.set_status(self.add(number, incarnation=3), status, 0.0)
        self.peers.expire(EXPIRY)
        self.take_events()
        self.assertIsNone(self.introduce(2, incarnation=9))
        self.assertIs(self.add(1, incarnation=3).status, PeerStatus.UNREACHABLE)
        self.assertEqual(self.take_events(), ["Joined 1", "BecameUnreachable 1"])
        self.peers.expire(2 * EXPIRY)
        self.assertIs(self.add(1, incarnation=4).status, PeerStatus.ALIVE)

    def test_tombstones_expire_and_are_limited(self) -> None:
        self.add(2, "one", generation=2)
        self.introduce(1, "one", generation=1)
        self.peers.expire(TOMBSTONE_EXPIRY * EXPIRY - 1)
        self.assertTrue(self.peers.is_retired(token(1)))
        self.peers.expire(TOMBSTONE_EXPIRY * EXPIRY)
        self.assertFalse(self.peers.is_retired(token(1)))
        self.peers = self.make_peers(GossipLimits(max_tombstones=3))
        self.add(2, "one", generation=2)
        for number in range(10, 15):
            self.introduce(number, "one", generation=1)
        retired = [number for number in range(10, 15) if self.peers.is_retired(token(number))]
        self.assertEqual(retired, [12, 13, 14])

    def test_only_suspicions_by_members_of_the_current_incarnation_count(self) -> None:
        one, two = self.add(1, incarnation=3), self.add(2)
        one.accusers.update({token(7): 2, token(8): 3, two.token: 4})
        self.assertEqual(one.suspicions, 2)
        self.peers.remove(two, 0.0)
        self.assertEqual(one.suspicions, 1)

    def test_restart_replaces_the_local_instance(self) -> None:
        self.add(1)
        former = self.peers.local
        self.peers.restart(token(7), 9, 0.0)
        local = self.peers.local
        self.assertEqual((local.token, local.generation, local.id, ADDRESS), (token(7), 9, former.id, former.address))
        self.assertIs(self.peers.find(former.id), local)
        self.assertTrue(self.peers.is_retired(former.token))
        self.assertEqual(len(self.peers), 2)


class DigestTests(PeersTestCase):
    def test_state_hash_depends_on_live_members_and_versions_only(self) -> None:
        hashes = [self.peers.state_hash()]
        one, two = self.add(1), self.add(2)
        hashes.append(self.peers.state_hash())
        self.peers.set_status(one, PeerStatus.SUSPECT, 0.0)
        self.assertEqual(self.peers.state_hash(), hashes[-1])
        one.keys.put(b"key", b"value")
        self.peers.keys_changed(one, 0.0)
        hashes.append(self.peers.state_hash())
        self.peers.set_status(one, PeerStatus.UNREACHABLE, 0.0)
        hashes.append(self.peers.state_hash())
        self.assertEqual(len(set(hashes)), 4)
        self.peers.remove(two, 0.0)
        self.assertEqual(self.peers.state_hash(), hashes[0])
        # The order in which members join does not matter.
        self.peers = self.make_peers()
        self.add(2)
        self.add(1)
        self.assertEqual(self.peers.state_hash(), hashes[1])

    def test_digest_contains_versions_of_all_members(self) -> None:
        self.add(1)
        two = self.add(2)
        two.keys.put(b"key", b"value")
        self.peers.set_status(two, PeerStatus.UNREACHABLE, 0.0)
        (digest,) = self.peers.digests(1000)
        self.assertEqual((digest.first, digest.last), (bytes(8), b"\xff" * 8))
        entries = list(read_entries(digest.entries))
        self.assertEqual(entries, [(token(1), 0, True), (token(2), 1, False), (token(50), 0, True)])

    def test_digests_cover_all_tokens_without_gaps(self) -> None:
        for number in range(1, 50):
            self.add(number)
        size = DIGEST_SIZE + 5 * ENTRY_SIZE + 3
        digests = sorted(self.peers.digests(size, limit=None))
        self.assertEqual(len(digests), 10)
        self.assertEqual((digests[0].first, digests[-1].last), (bytes(8), b"\xff" * 8))
        for one, following in pairwise(digests):
            self.assertEqual(int.from_bytes(following.first, "big"), int.from_bytes(one.last, "big") + 1)
        listed = [(digest, each) for digest in digests for each, _, _ in read_entries(digest.entries)]
        self.assertEqual([each for _, each in listed], sorted(peer.token for peer in self.peers))
        self.assertTrue(all(digest.first <= each <= digest.last for digest, each in listed))
        some = [digest.first for _ in range(3) for digest in self.peers.digests(size)]
        self.assertEqual((len(some), len(set(some))), (3 * MAX_DIGESTS, 10))

    def test_range_of_tokens_includes_both_ends(self) -> None:
        for number in (1, 2, 3, 4):
            self.add(number)
        self.assertEqual([peer.id for peer in self.peers.between(token(2), token(3))], ["2", "3"])
        self.assertEqual(len(list(self.peers.between(bytes(8), b"\xff" * 8))), 5)
