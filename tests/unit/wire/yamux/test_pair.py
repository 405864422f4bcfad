"""Two sessions that talk to each other."""

from __future__ import annotations

import random

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from pico.errors import TunnelError
from pico.wire.yamux.stream import Opening, State, Stream, YamuxLimits
from tests.unit.wire.yamux.sessions import End, Pair, W


def small_pieces(source: random.Random) -> int:
    return source.choice([1, 2, 5, 11, 12, 13, 100, 5000, 100_000])


#: Frequent ones stand more than once.
VERBS = (
    *("open", "accept", "send", "send", "big", "finish", "consume", "consume"),
    *("flush", "flush", "carry", "carry", "ping", "reset"),
)


class ConversationTests(SynchronousTestCase):
    def test_stream_carries_data_both_ways_and_is_removed_when_both_sides_finished(self) -> None:
        pair = Pair()
        ours = pair.server.open()
        pair.server.send(ours, b"request")
        pair.settle()
        theirs = pair.client.streams[2]
        self.assertEqual(pair.client.received[2], b"request")
        self.assertFalse(ours.acked)
        pair.client.session.accept(theirs)
        pair.client.send(theirs, b"response")
        pair.client.finish(theirs)
        pair.settle()
        self.assertEqual(pair.server.received[2], b"response")
        self.assertTrue(ours.acked)
        pair.server.finish(ours)
        pair.settle()
        self.assertIs(ours.state, State.CLOSED)
        self.assertIs(theirs.state, State.CLOSED)
        self.assertEqual((dict(pair.server.session.streams), dict(pair.client.session.streams)), ({}, {}))

    def test_slow_reader_buffers_one_window(self) -> None:
        pair = Pair()
        ours = pair.server.open()
        pair.server.send(ours, b"x" * (5 * W))
        pair.settle()
        pair.client.session.accept(pair.client.streams[2])
        pair.settle()
        self.assertEqual((len(pair.client.received[2]), ours.queued), (W, 4 * W))
        while pair.consume_all(pair.client):
            pair.settle()
        self.assertEqual(pair.server.sent[2], pair.client.received[2])

    def test_windows_grow_over_a_path_with_latency(self) -> None:
        rounds = {}
        for name, limits in [("fixed", YamuxLimits(max_window=W)), ("growing", YamuxLimits(max_window=16 * W))]:
            pair = Pair(client=limits)
            pair.server.send(pair.server.open(), b"x" * (40 * W))
            count = 0
            while len(pair.client.received.get(2, b"")) < 40 * W:
                count += 1
                while pair.flush(pair.server):
                    pass
                pair.now += 0.05
                pair.carry(pair.server)
                theirs = pair.client.streams[2]
                if not theirs.acked:
                    pair.client.session.accept(theirs)
                pair.consume_all(pair.client)
                pair.flush(pair.client)
                pair.now += 0.05
                pair.carry(pair.client)
            rounds[name] = count
            self.assertEqual(theirs.window, W if name == "fixed" else 16 * W)
        self.assertEqual(rounds["fixed"], 40)
        self.assertLess(rounds["growing"], 10)

    def test_stream_opened_before_the_go_away_arrives_is_refused(self) -> None:
        pair = Pair()
        pair.client.session.go_away()
        pair.server.send(pair.server.open(), b"GET /")
        pair.settle()
        self.assertEqual(pair.server.reset, {2: "REFUSED"})
        self.assertEqual(pair.client.received, {})
        self.assertRaises(TunnelError, pair.server.session.open)

    def test_both_sides_may_reset_a_stream_at_the_same_time(self) -> None:
        pair = Pair()
        ours = pair.server.open()
        pair.settle()
        theirs = pair.client.streams[2]
        pair.client.session.accept(theirs)
        pair.server.send(ours, b"x" * 1000)
        pair.flush(pair.server)
        pair.client.session.reset(theirs)
        pair.server.session.reset(ours)
        pair.settle()
        self.assertEqual((pair.server.failed, pair.client.failed), (None, None))
        self.assertEqual((pair.server.session.buffered, pair.client.session.buffered), (0, 0))

    def test_session_opens_streams_until_its_ids_are_used_up(self) -> None:
        pair = Pair(server=YamuxLimits(last_stream_id=10))
        served = 0
        while pair.server.session.ids_left:
            ours = pair.server.open()
            pair.server.send(ours, b"request")
            pair.server.finish(ours)
            pair.settle()
            theirs = pair.client.streams[ours.id]
            pair.client.session.accept(theirs)
            pair.client.send(theirs, bytes(pair.client.received[ours.id]))
            pair.client.finish(theirs)
            pair.settle()
            self.assertEqual(pair.server.received[ours.id], b"request")
            served += 1
        self.assertEqual(served, 4)
        self.assertRaises(TunnelError, pair.server.session.open)


class RandomTests(SynchronousTestCase):
    def pick(self, source: random.Random, end: End, *states: State) -> Stream | None:
        fit = [
            stream for stream in end.streams.values() if stream.state in states and end.session.streams.get(stream.id)
        ]
        return source.choice(fit) if fit else None

    def act(self, source: random.Random, pair: Pair) -> None:
        end = source.choice([pair.client, pair.server])
        verb = source.choice(VERBS)
        session = end.session
        if verb == "open" and len(end.streams) < 40:
            try:
                end.open()
            except TunnelError:
                pass
        elif verb in ("send", "big", "finish"):
            stream = self.pick(source, end, State.OPEN, State.HALF_CLOSED_REMOTE)
            if stream is None or stream.opening is Opening.SYN_RECEIVED:
                return
            if verb == "finish":
                end.finish(stream)
            else:
                end.send(stream, source.randbytes(source.randrange(400_000 if verb == "big" else 50)))
        elif verb == "accept":
            waiting = [
                s for s in end.streams.values() if s.opening is Opening.SYN_RECEIVED and s.state is not State.RESET
            ]
            if waiting:
                session.accept(source.choice(waiting))
        elif verb == "consume":
            holding = [s for s in end.streams.values() if s.unconsumed]
            if holding:
                stream = source.choice(holding)
                session.consumed(stream, source.randint(0, stream.unconsumed), pair.now)
        elif verb == "flush":
            pair.flush(end, source.choice([1, 100, 70_000, W]))
        elif verb == "carry":
            pair.carry(end, source.choice([None, 1, 12, 50, 100_000]))
        elif verb == "ping":
            session.ping(pair.now)
        elif verb == "reset" and source.random() < 0.2:
            stream = self.pick(source, end, *State)
            if stream is not None:
                session.reset(stream)
                end.reset.setdefault(stream.id, "OURS")
        pair.now += source.choice([0.0, 0.001, 0.02])

    @given(st.integers(0, 2**32))
    @settings(derandomize=True, deadline=None, max_examples=60)
    def test_random_conversations_deliver_every_byte_once_and_in_order(self, seed: int) -> None:
        source = random.Random(seed)
        limits = YamuxLimits(max_window=source.choice([W, 4 * W]), max_frame=source.choice([1000, 65_536]))
        pair = Pair(limits, limits, seed=seed, size_of_pieces=small_pieces if seed % 2 else None)
        for _ in range(source.randrange(20, 200)):
            self.act(source, pair)
        self.finish_all(pair)
        self.assertEqual((pair.client.failed, pair.server.failed), (None, None))
        for one, other in [(pair.client, pair.server), (pair.server, pair.client)]:
            for stream_id, sent in one.sent.items():
                if stream_id in one.reset or stream_id in other.reset:
                    got = other.received.get(stream_id, b"")
                    self.assertTrue(sent.startswith(got))
                else:
                    self.assertEqual(other.received[stream_id], sent)
                    self.assertEqual(stream_id in other.finished, stream_id in one.finishing)
            self.assertEqual(one.session.buffered, 0)
            for stream_id, stream in one.session.streams.items():
                peer = other.session.streams[stream_id]
                # No frames are in flight, so both sides agree on the window.
                self.assertEqual(stream.send_window, peer.receive_window)
                if stream.state in (State.OPEN, State.FINISHING, State.HALF_CLOSED_LOCAL):
                    self.assertLess(stream.window - stream.receive_window, stream.window // 2)

    def finish_all(self, pair: Pair) -> None:
        while True:
            pair.settle()
            moved = 0
            for end in (pair.client, pair.server):
                for stream in end.streams.values():
                    if stream.opening is Opening.SYN_RECEIVED and stream.state is not State.RESET:
                        end.session.accept(stream)
                        moved += 1
                moved += pair.consume_all(end)
            if not moved:
                return

    @given(st.integers(0, 2**32))
    @settings(derandomize=True, deadline=None, max_examples=20)
    def test_nothing_is_left_after_all_streams_ended(self, seed: int) -> None:
        source = random.Random(seed)
        limits = YamuxLimits(max_unacked=5, max_unaccepted=5)
        pair = Pair(limits, limits, seed=seed)
        for _ in range(150):
            self.act(source, pair)
        self.finish_all(pair)
        for end in (pair.client, pair.server):
            for stream in list(end.session.streams.values()):
                if stream.state in (State.OPEN, State.HALF_CLOSED_REMOTE):
                    end.finish(stream)
            self.finish_all(pair)
        for end in (pair.client, pair.server):
            self.assertEqual(dict(end.session.streams), {})
            self.assertEqual(end.session.buffered, 0)
            for _ in range(5):
                end.session.open()
            self.assertRaises(TunnelError, end.session.open)
        pair.settle()
        self.assertEqual(
            sum(stream.opening is Opening.SYN_RECEIVED for stream in pair.client.session.streams.values()), 5
        )
