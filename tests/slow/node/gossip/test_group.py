"""Members that join, change, fail, leave and return, in simulations."""

from __future__ import annotations

from functools import partial
from itertools import product

import attrs
from twisted.trial.unittest import SynchronousTestCase

from pico.node.gossip.config import DEFAULT_LIMITS, DEFAULT_TIMING
from pico.node.gossip.messages import Address, Digest, StateHash, read
from pico.node.gossip.sessions import HEADER_SIZE
from pico.node.gossip.state import (
    Changed,
    Event,
    GenerationRaised,
    IdTaken,
    Joined,
    LeaveCompleted,
    PeerStatus,
    Unresponsive,
)
from pico.node.gossip.versioned_map import MIN_TOMBSTONES
from pico.testing import MemoryGroup, MemoryMember
from tests.seeds import seeded
from tests.unit.node.gossip.peers import OLD, SHORT_EXPIRY, all_agree, all_alive, all_see

#: A seed with which a newcomer accepts the second instance of a member before it hears of the first.
LOST_RACE = 1553


class JoiningTests(SynchronousTestCase):
    def test_members_join_through_one_seed(self) -> None:
        for count in (2, 3, 10):
            group = MemoryGroup()
            members = group.start_many(count, warm_up=0)
            group.until(partial(all_alive, members), within=0.5)

    def test_members_may_be_among_their_own_seeds(self) -> None:
        group = MemoryGroup()
        seeds = [(f"10.0.0.{number}", 8003) for number in (1, 2, 3)]
        members = [group.start(f"m{number}", seeds=seeds) for number in range(3)]
        group.until(lambda: all_alive(members), within=1.5)
        self.assertEqual([members[0].history(other) for other in members[1:]], [["Joined"]] * 2)

    def test_seed_that_starts_later_is_found(self) -> None:
        group = MemoryGroup()
        first = group.start("m0", seeds=[("10.0.0.2", 8003)])
        group.advance(100)
        second = group.start("m1")
        group.until(lambda: all_alive([first, second]), within=1)

    def test_new_member_learns_unchanged_keys(self) -> None:
        group = MemoryGroup()
        members = group.start_many(5)
        for number, member in enumerate(members):
            for key in range(100):
                member.put(f"key {key}", f"{number} {key}")
        group.until(lambda: all_agree(members), within=2)
        group.advance(20)
        new = group.start("new", seeds=members[:1])
        group.until(lambda: all_agree([*members, new]), within=2)

    def test_members_join_despite_lost_repeated_and_reordered_datagrams(self) -> None:
        group = MemoryGroup(loss=0.33)
        group.network.repeat = 0.2
        group.network.jitter = 0.1
        members = group.start_many(8, warm_up=0)
        group.until(lambda: all_alive(members), within=10)
        members[0].put("key", "value")
        group.until(lambda: all_agree(members), within=5)
        self.assertEqual([type(event).__name__ for _, event in members[0].events], ["Joined"] * 7)


class DisseminationTests(SynchronousTestCase):
    def test_many_keys_reach_all_members(self) -> None:
        group = MemoryGroup()
        members = group.start_many(20)
        for member in members:
            for key in range(250):
                member.put(f"some key of {member.id} {key}", "1")
        group.until(lambda: all_agree(members), within=1.5, step=0.25)

    def test_change_and_deletion_reach_all_members_within_half_a_second(self) -> None:
        group = MemoryGroup()
        members = group.start_many(20)
        group.advance(5)
        members[7].put("key", "value")
        group.until(lambda: all_agree(members), within=0.5)
        members[7].delete("key")
        group.until(lambda: all_agree(members), within=0.5)
        self.assertEqual(members[3].view("m7"), {})

    def test_each_change_is_reported_once_and_in_order(self) -> None:
        group = MemoryGroup()
        one, other = group.start_many(2)
        seen: list[tuple[bytes, bytes | None]] = []

        def watch(event: Event) -> None:
            if isinstance(event, Changed):
                self.assertEqual(event.peer.id, "m0")
                seen.extend(event.changes)

        other.watch = watch
        one.put("a", "1")
        one.put("b", "1")
        group.advance(1)
        one.put("a", "2")
        one.put("c", "1")
        one.delete("c")
        one.delete("b")
        group.advance(1)
        self.assertEqual(seen, [(b"a", b"1"), (b"b", b"1"), (b"a", b"2"), (b"b", None)])

    def test_digests_are_sent_more_often_after_a_change(self) -> None:
        group = MemoryGroup(secrets=[])
        members = group.start_many(5)
        group.advance(2)
        sent = {"digests": 0, "hashes": 0}

        def watch(source: Address, data: bytes, to: Address) -> None:
            messages = read(data[HEADER_SIZE:])
            sent["digests"] += any(isinstance(message, Digest) for message in messages)
            sent["hashes"] += any(isinstance(message, StateHash) for message in messages)

        group.network.watch = watch
        group.advance(5)
        self.assertEqual(sent["digests"], 0)
        self.assertTrue(5 * 5 * 9 < sent["hashes"] < 5 * 5 * 11, sent)
        members[0].put("key", "value")
        group.advance(0.5)
        sent["digests"] = 0
        group.advance(0.5)
        self.assertTrue(5 * 0.5 * 24 < sent["digests"] < 5 * 0.5 * 36, sent)

    def test_idle_members_send_little(self) -> None:
        group = MemoryGroup()
        members = group.start_many(10)
        for member in members:
            for key in range(50):
                member.put(f"{key}", "value")
        group.advance(5)
        before = sum(member.socket.sent for member in members)
        group.advance(10)
        self.assertLess(sum(member.socket.sent for member in members) - before, 10 * 10 * 1200)

    def test_deleted_keys_do_not_reappear_after_a_long_partition(self) -> None:
        group = MemoryGroup()
        one, two, three = members = group.start_many(3)
        for key in range(200):
            one.put(f"{key}", "old")
        group.until(lambda: all_agree(members), within=2)
        group.network.partition([one.host, two.host], [three.host])
        for key in range(1, 199):
            one.delete(f"{key}")
        for key in range(3 * MIN_TOMBSTONES):
            one.put(f"passing {key}", "new")
            one.delete(f"passing {key}")
        one.put("200", "new")
        group.advance(30)
        self.assertEqual(len(three.view(one)), 200)
        group.network.heal()
        group.until(lambda: all_agree(members), within=5)
        self.assertEqual(three.view(one), {"0": "old", "199": "old", "200": "new"})
        group.advance(10)
        self.assertTrue(all_agree(members))


class FailureDetectionTests(SynchronousTestCase):
    def test_failed_member_is_detected_within_three_seconds(self) -> None:
        for count in (2, 3, 5, 12):
            group = MemoryGroup()
            *members, victim = group.start_many(count)
            group.advance(1)
            victim.kill()
            group.until(partial(all_see, members, victim, PeerStatus.UNREACHABLE), within=3)
            self.assertTrue(all_alive(members))

    def test_simultaneous_failures_are_detected(self) -> None:
        for count, dead in ((5, 4), (10, 5)):
            group = MemoryGroup()
            members = group.start_many(count)
            victims = [members.pop() for _ in range(dead)]
            for victim in victims:
                victim.kill()
            for victim in victims:
                group.until(partial(all_see, members, victim, PeerStatus.UNREACHABLE), within=3.5)
            self.assertLess(group.now, 3 + 3.5)
            self.assertTrue(all_alive(members))

    def test_packet_loss_of_20_percent_causes_no_false_positives(self) -> None:
        group = MemoryGroup(loss=0.2)
        members = group.start_many(4)
        group.advance(300)
        self.assertEqual(
            [event for member in members for _, event in member.events if not isinstance(event, Joined)], []
        )
        victim = members.pop()
        victim.kill()
        group.until(partial(all_see, members, victim, PeerStatus.UNREACHABLE), within=3)

    def test_suspicions_caused_by_heavy_packet_loss_are_refuted(self) -> None:
        group = MemoryGroup(loss=0.4)
        members = group.start_many(8, warm_up=10)
        group.advance(30)
        self.assertGreater(sum(member.core.counters.refutations for member in members), 5)
        self.assertEqual(sum(member.core.counters.deaths for member in members), 0)

    def test_suspended_member_returns_and_suspects_no_others(self) -> None:
        group = MemoryGroup()
        members = group.start_many(5)
        paused = members[2]
        paused.suspend()
        group.advance(10)
        self.assertIs(members[0].status(paused), PeerStatus.UNREACHABLE)
        paused.resume()
        group.until(lambda: all_alive(members), within=2)
        self.assertEqual(paused.core.counters.deaths, 0)
        self.assertEqual(members[0].history(paused), ["Joined", "BecameUnreachable", "BecameReachable"])

    def test_suspended_member_discards_pending_probes(self) -> None:
        for pause in (0.15, 1.2):
            group = MemoryGroup()
            members = group.start_many(5)
            paused = members[2]
            group.network.partition([paused.host], [each.host for each in members if each is not paused])
            group.advance(pause)
            paused.suspend()
            group.network.heal()
            failed = paused.core.counters.failed_probes
            self.assertEqual(failed > 0, pause > 1)
            group.advance(20)
            paused.resume()
            group.until(partial(all_alive, members), within=2)
            self.assertEqual(paused.core.counters.deaths, 0)
            self.assertEqual(paused.core.counters.failed_probes, failed)

    def test_member_at_its_key_limit_can_refute_suspect_and_leave(self) -> None:
        group = MemoryGroup(limits=attrs.evolve(DEFAULT_LIMITS, max_keys=5))
        members = group.start_many(4)
        for member in members:
            for key in range(5):
                member.put(f"{key}", "")
        paused = members[3]
        paused.suspend()
        group.until(partial(all_see, members[:3], paused, PeerStatus.UNREACHABLE), within=3)
        paused.resume()
        group.until(partial(all_alive, members), within=2)
        paused.leave()
        group.until(partial(all_see, members[:3], paused, PeerStatus.LEFT), within=1)

    def test_unreachable_member_is_removed_for_good(self) -> None:
        group = MemoryGroup(timing=SHORT_EXPIRY)
        *members, victim = group.start_many(6)
        victim.kill()
        group.advance(15)
        for member in members:
            self.assertIsNone(member.status(victim))
            self.assertEqual(member.history(victim), ["Joined", "BecameUnreachable", "Removed"])
            # Suspicions are published as keys, and have been withdrawn.
            self.assertEqual(list(member.core.local.keys.items()), [])

    def test_returning_member_does_not_bring_back_removed_ones(self) -> None:
        group = MemoryGroup(timing=SHORT_EXPIRY)
        *members, victim, paused = group.start_many(5)
        paused.suspend()
        group.advance(0.2)
        victim.kill()
        group.advance(8)
        # The member would expire after ten seconds.
        paused.resume()
        group.advance(10)
        for member in members:
            self.assertEqual(member.history(victim).count("Joined"), 1)
            self.assertIs(member.status(paused), PeerStatus.ALIVE)
        self.assertIsNot(PeerStatus.ALIVE, paused.status(victim))

    def test_member_stays_alive_while_it_responds_over_streams(self) -> None:
        group = MemoryGroup()
        *members, last = group.start_many(4)
        responds = True
        blocked: list[bool] = []

        def watch(member: MemoryMember, event: Event) -> None:
            if isinstance(event, Unresponsive) and event.peer.id == last.id and responds:
                blocked.append(member.core.reached_by_stream(event.peer, group.now))

        for member in members:
            member.watch = partial(watch, member)
        group.network.partition([last.host], [member.host for member in members])
        group.advance(20)
        self.assertTrue(all_see(members, last, PeerStatus.ALIVE))
        # The first response of each may only mean that some datagrams were lost.
        self.assertEqual(blocked.count(False), len(members))
        self.assertLess(len(blocked), 20 * len(members) / DEFAULT_TIMING.stream_interval)
        responds = False
        group.until(partial(all_see, members, last, PeerStatus.UNREACHABLE), within=4)
        responds = True
        group.advance(2)
        self.assertTrue(all_see(members, last, PeerStatus.UNREACHABLE))


class PartitionTests(SynchronousTestCase):
    def partition(self, group: MemoryGroup, members: list[MemoryMember], seconds: float) -> None:
        half = len(members) // 2
        one, other = members[:half], members[half:]
        group.network.partition([each.host for each in one], [each.host for each in other])
        group.advance(4)
        for each, far in product(one, other):
            self.assertIs(each.status(far), PeerStatus.UNREACHABLE)
            self.assertIs(far.status(each), PeerStatus.UNREACHABLE)
        for each in members:
            each.put("key", "new")
        group.advance(seconds - 4)
        self.assertTrue(all_agree(one) and all_agree(other))
        group.network.heal()

    def test_cluster_reunites_after_a_partition(self) -> None:
        group = MemoryGroup()
        members = group.start_many(8)
        for member in members:
            member.put("key", "old")
        group.advance(1)
        self.partition(group, members, 30)
        group.until(lambda: all_alive(members) and all_agree(members), within=2)

    def test_cluster_reunites_through_seeds_after_a_long_partition(self) -> None:
        group = MemoryGroup(timing=SHORT_EXPIRY)
        seeds = [("10.0.0.1", 8003), ("10.0.0.8", 8003)]
        members = [group.start(f"m{number}", seeds=seeds) for number in range(8)]
        group.advance(5)
        self.partition(group, members, 20)
        self.assertIsNone(members[0].status("m7"))
        group.until(lambda: all_alive(members) and all_agree(members), within=10)
        self.assertEqual(members[0].history("m7")[:4], ["Joined", "BecameUnreachable", "Removed", "Joined"])

    def test_member_that_others_can_reach_is_not_suspected(self) -> None:
        group = MemoryGroup()
        members = group.start_many(6)
        hosts = [member.host for member in members]
        group.network.partition([hosts[0]], [hosts[1]])
        group.advance(30)
        self.assertTrue(all_alive(members))
        self.assertEqual(sum(member.core.counters.failed_probes for member in members), 0)
        members[0].put("key", "value")
        group.until(lambda: all_agree(members), within=1)


class RestartTests(SynchronousTestCase):
    def test_restarted_member_replaces_its_earlier_instance(self) -> None:
        group = MemoryGroup()
        members = group.start_many(6)
        members[5].put("old", "1")
        members[5].put("both", "1")
        group.advance(1)
        members[5].kill()
        again = members[5] = group.start("m5", seeds=members[:1])
        again.put("both", "2")
        group.until(lambda: all_agree(members) and all_alive(members), within=1)
        self.assertEqual(members[3].view("m5"), {"both": "2"})
        self.assertEqual(members[3].history("m5"), ["Joined", "Removed", "Joined"])
        group.advance(20)
        self.assertTrue(all_alive(members))

    def test_member_may_restart_repeatedly(self) -> None:
        group = MemoryGroup()
        *members, last = group.start_many(4)
        for number, pause in enumerate((0.05, 0.3, 1, 2, 5)):
            last.kill()
            last = group.start("m3", seeds=members[:1])
            last.put("life", f"{number}")
            group.advance(pause)
        group.until(lambda: all_agree([*members, last]) and all_alive([*members, last]), within=1)

    def test_member_raises_its_generation_after_the_clock_was_set_back(self) -> None:
        group = MemoryGroup()
        *members, last = group.start_many(4)
        last.kill()
        last = group.start("m3", seeds=members[:1], generation=1)
        last.put("key", "value")
        group.until(lambda: all_agree([*members, last]) and all_alive([*members, last]), within=2)
        self.assertGreater(last.core.local.generation, 4)
        self.assertFalse(last.core.is_stopped)
        raised = [event.generation for _, event in last.events if isinstance(event, GenerationRaised)]
        self.assertEqual(raised, [last.core.local.generation])

    @seeded(*range(3))
    def test_member_cannot_join_with_the_id_of_a_live_one(self, seed: int) -> None:
        group = MemoryGroup(seed=seed)
        members = group.start_many(4)
        for generation in (99, 1):
            later = group.start("m3", seeds=members[seed % 3 :], host=f"10.0.9.{generation}", generation=generation)
            # Another member may also find it first.
            members[0].core.join([later.address], group.now)
            members[0].fire_timer()
            group.advance(1)
            event = later.events[-1][1]
            assert isinstance(event, IdTaken)
            self.assertEqual(event.address, members[3].address)
            group.advance(5)
            self.assertTrue(all_agree(members) and all_alive(members))
            self.assertEqual(members[0].history("m3"), ["Joined"])

    def test_member_that_an_older_one_with_its_id_contacts_first_stops(self) -> None:
        for alone, secrets in product((True, False), ([], [OLD])):
            group = MemoryGroup(timing=SHORT_EXPIRY, secrets=secrets)
            members = [] if alone else group.start_many(4)
            holder = group.start("twin", seeds=[*members, ("10.0.9.9", 8003)])
            group.advance(11)
            later = group.start("twin", host="10.0.9.9")
            group.advance(6)
            event = later.events[-1][1]
            assert isinstance(event, IdTaken)
            self.assertEqual(event.address, holder.address)
            self.assertFalse(holder.core.is_stopped)
            self.assertTrue(all_alive([*members, holder]))

    @seeded(*range(5), LOST_RACE)
    def test_member_keeps_its_id_if_others_join_at_the_same_time_as_a_newer_instance(self, seed: int) -> None:
        group = MemoryGroup(seed=seed, timing=SHORT_EXPIRY)
        members = group.start_many(4)
        group.advance(11)
        seeds = [*(member.address for member in members), ("10.0.9.1", 8003), ("10.0.9.2", 8003)]
        new = group.start("new", seeds=seeds, host="10.0.9.1")
        twin = group.start("m3", seeds=seeds, host="10.0.9.2")
        group.advance(10)
        # Rarely, the newcomer accepts the twin before any member has objected. Then the twin keeps the ID.
        twin_wins = twin.core.peers.accepted
        if seed in (*range(5), LOST_RACE):
            self.assertEqual(twin_wins, seed == LOST_RACE)
        winner, loser = (twin, members[3]) if twin_wins else (members[3], twin)
        self.assertEqual([member.core.is_stopped for member in (winner, loser)], [False, True])
        self.assertTrue(all_alive([*members[:3], winner, new]))

    def test_member_can_move_to_another_address_after_a_crash(self) -> None:
        group = MemoryGroup()
        members = group.start_many(4)
        members[3].kill()
        members[3] = group.start("m3", seeds=members[:1], host="10.0.9.9")
        group.until(lambda: all_alive(members), within=2)
        self.assertEqual(members[0].history("m3"), ["Joined", "Removed", "Joined"])

    def test_member_stops_if_another_one_took_its_id_while_it_was_suspended(self) -> None:
        group = MemoryGroup(timing=SHORT_EXPIRY)
        members = group.start_many(4)
        group.advance(11)
        former = members[3]
        former.suspend()
        later = group.start("m3", seeds=members[:1], host="10.0.9.9")
        later.put("key", "value")
        group.advance(3)
        former.resume()
        group.advance(2)
        event = former.events[-1][1]
        assert isinstance(event, IdTaken)
        self.assertEqual(event.address, later.address)
        self.assertTrue(former.core.is_stopped)
        members[3] = later
        self.assertTrue(all_agree(members) and all_alive(members))
        sent = former.socket.sent
        group.advance(5)
        self.assertEqual(former.socket.sent, sent)

    def test_leaving_member_is_never_reported_as_unreachable(self) -> None:
        group = MemoryGroup(timing=SHORT_EXPIRY)
        *members, last = group.start_many(10)
        last.put("key", "value")
        group.advance(1)
        last.leave()
        took = group.until(lambda: last.core.is_stopped, within=1)
        self.assertLess(took, 0.2)
        for member in members:
            self.assertIs(member.status(last), PeerStatus.LEFT)
        _, event = last.events[-1]
        assert isinstance(event, LeaveCompleted)
        self.assertEqual(event.acked, 9)
        group.advance(12)
        for member in members:
            self.assertEqual(member.history(last), ["Joined", "Left", "Removed"])

    def test_leave_spreads_despite_packet_loss(self) -> None:
        group = MemoryGroup(loss=0.5)
        *members, last = group.start_many(5, warm_up=10)
        last.leave()
        group.until(partial(all_see, members, last, PeerStatus.LEFT), within=2)
        group.advance(2)
        self.assertTrue(last.core.is_stopped)

    def test_member_without_others_leaves_at_once(self) -> None:
        group = MemoryGroup()
        member = group.start("m0")
        group.advance(1)
        member.leave()
        group.advance(0.1)
        self.assertTrue(member.core.is_stopped)
        self.assertIsNone(member.core.next_deadline())

    def test_member_can_return_after_leaving(self) -> None:
        group = MemoryGroup()
        *members, last = group.start_many(4)
        last.leave()
        group.advance(0.3)
        last.kill()
        last = group.start("m3", seeds=members[:1])
        group.until(lambda: all_alive([*members, last]), within=1)
