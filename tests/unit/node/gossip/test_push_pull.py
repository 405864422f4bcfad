"""Tests for :mod:`pico.node.gossip.push_pull`."""

from __future__ import annotations

from random import Random

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from pico.node.gossip.member import Member
from pico.node.gossip.messages import Delta, Digest, Intro, Ping, write
from pico.node.gossip.push_pull import MAX_FRAME, PushPull
from pico.node.gossip.sessions import Keyring
from pico.node.gossip.state import Changed, Event, Joined
from pico.testing import MemoryGroup


def member(name: str, seed: int = 0) -> Member:
    return Member(
        id=name,
        generation=1,
        address=(f"{name}.example", 8003),
        keyring=Keyring(),
        random=Random(f"{name} {seed}"),
        now=0.0,
    )


def talk(one: PushPull, other: PushPull, cut: int = 1 << 30, rounds: int = 10_000) -> list[Event]:
    events = []
    for _ in range(rounds):
        there, back = one.data_to_send(), other.data_to_send()
        if not there and not back:
            break
        for start in range(0, len(there), cut):
            events += other.receive_data(there[start : start + cut], 1.0)
        for start in range(0, len(back), cut):
            one.receive_data(back[start : start + cut], 1.0)
    return events


def knowledge(member: Member) -> dict[str, dict[bytes, bytes]]:
    return {peer.id: dict(peer.keys.items()) for peer in member.peers}


#: Lists no member.
DIGEST = write(Digest(bytes(8), b"\xff" * 8, b""))


def frame(*messages: bytes) -> bytes:
    payload = b"".join(messages)
    return len(payload).to_bytes(4, "big") + payload


class PushPullTests(SynchronousTestCase):
    def fill(self, member: Member, count: int, size: int = 10) -> Member:
        for number in range(count):
            member.put(b"%s %d" % (member.local.id.encode(), number), bytes(size), 0.0)
        return member

    def test_both_members_know_the_same_afterwards(self) -> None:
        one, other = self.fill(member("one"), 3000), self.fill(member("other"), 7)
        here, there = PushPull(one), PushPull(other)
        events = talk(here, there)
        self.assertTrue(here.done and there.done)
        self.assertEqual(knowledge(other), knowledge(one))
        self.assertEqual(len(knowledge(other)["one"]), 3000)
        self.assertIsInstance(events[0], Joined)
        changed = sum(len(event.changes) for event in events if isinstance(event, Changed))
        self.assertEqual(changed, 3000)

    def test_stream_may_be_split_anywhere(self) -> None:
        one, other = self.fill(member("one"), 30), self.fill(member("other"), 7)
        here, there = PushPull(one), PushPull(other)
        talk(here, there, cut=1)
        self.assertTrue(here.done and there.done)
        self.assertEqual(knowledge(other), knowledge(one))

    def test_keys_of_other_members_are_exchanged(self) -> None:
        group = MemoryGroup()
        members = group.start_many(5)
        for each in members:
            for number in range(400):
                each.put(f"{number}", "value")
            for number in range(0, 400, 2):
                each.delete(f"{number}")
        group.advance(3)
        newcomer = member("new")
        here, there = PushPull(members[2].core), PushPull(newcomer)
        talk(here, there)
        self.assertTrue(here.done and there.done)
        self.assertEqual(knowledge(newcomer), knowledge(members[2].core))
        self.assertEqual(len(knowledge(newcomer)["m4"]), 200)

    def test_interrupted_push_pull_is_continued_by_the_next_one(self) -> None:
        one, other = self.fill(member("one"), 5000), member("other")
        here, there = PushPull(one), PushPull(other)
        talk(here, there, rounds=2)
        there.receive_eof()
        assert there.error is not None
        self.assertIn("ended before", str(there.error))
        known = len(knowledge(other)["one"])
        self.assertTrue(0 < known < 5000, known)
        here, there = PushPull(one), PushPull(other)
        events = talk(here, there)
        changed = sum(len(event.changes) for event in events if isinstance(event, Changed))
        self.assertEqual(changed, 5000 - known)
        self.assertEqual(knowledge(other), knowledge(one))

    def test_changes_during_a_push_pull_do_no_harm(self) -> None:
        one, other = self.fill(member("one"), 5000), member("other")
        here, there = PushPull(one), PushPull(other)
        for number in range(0, 5000, 3):
            talk(here, there, rounds=1)
            one.put(b"one %d" % number, b"new", 0.0)
            one.delete(b"one %d" % (number + 1), 0.0)
        talk(here, there)
        self.assertTrue(here.done and there.done)
        talk(PushPull(one), PushPull(other))
        self.assertEqual(knowledge(other), knowledge(one))

    def test_frames_are_made_on_demand(self) -> None:
        one = self.fill(member("one"), 5000, size=100)
        here = PushPull(one)
        here.receive_data(frame(DIGEST) + frame(), 1.0)
        sizes = []
        while data := here.data_to_send(10_000):
            sizes.append(len(data))
        self.assertGreater(len(sizes), 10)
        self.assertLess(max(sizes), MAX_FRAME)
        self.assertFalse(here.done)

    def test_members_with_the_same_state_send_little(self) -> None:
        one, other = self.fill(member("one"), 1000), member("other")
        talk(PushPull(one), PushPull(other))
        here = PushPull(one)
        self.assertLess(len(here.data_to_send()), 100)

    def test_invalid_frames_are_refused(self) -> None:
        delta = write(Delta(b"12345678", 0, 0, 0, True, Intro(1, 0, "x", ("x", 1)), []))
        for data, reason in [
            (frame(b"\x00"), "unknown message type"),
            (frame(write(Ping(1))), "unexpected Ping"),
            (frame(delta), "unexpected Delta"),
            (frame() + frame(DIGEST), "unexpected Digest"),
            (frame() + frame() + frame(delta), "unexpected Delta"),
            ((MAX_FRAME + 1).to_bytes(4, "big"), "too long"),
            (frame(*[DIGEST] * 100) * 2000, "too many digests"),
        ]:
            one = member("one")
            if reason == "too many digests":
                talk(PushPull(member("other")), PushPull(one))
            here = PushPull(one)
            known = len(one.peers)
            here.receive_data(data, 1.0)
            assert here.error is not None, reason
            self.assertIn(reason, str(here.error))
            self.assertEqual(here.receive_data(frame(delta), 1.0), [])
            self.assertEqual(here.data_to_send(), b"")
            self.assertEqual(len(one.peers), known)

    @settings(derandomize=True, deadline=None, max_examples=60)
    @given(st.lists(st.binary(max_size=40), max_size=5), st.booleans())
    def test_arbitrary_bytes_raise_no_exception(self, pieces: list[bytes], framed: bool) -> None:
        here = PushPull(member("one"))
        for piece in pieces:
            here.receive_data(frame(piece) if framed else piece, 1.0)
            here.data_to_send()
        here.receive_eof()
