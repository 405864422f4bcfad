"""What a peer cannot do to a session: exceed its limits, or confuse it with random frames."""

from __future__ import annotations

import sys
from functools import partial

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from pico.errors import LocalProtocolError, TunnelBusy, TunnelError
from pico.wire.yamux.session import Role, YamuxSession
from pico.wire.yamux.stream import ACK, DATA, FIN, GO_AWAY, HEADER, PING, RST, SYN, WINDOW, State, Stream, YamuxLimits
from tests.unit.wire.splits import every_split
from tests.unit.wire.yamux.sessions import (
    Plain,
    accepted,
    ack,
    data,
    drain,
    fin,
    frames,
    go_away,
    joined,
    ping,
    plain,
    pong,
    rst,
    server,
    syn,
    window,
)


class LimitTests(SynchronousTestCase):
    def test_unaccepted_streams_are_limited(self) -> None:
        session = server(YamuxLimits(max_unaccepted=2))
        session.receive_data(syn(1) + syn(3), 0.0)
        self.assertEqual(session.receive_data(data(5, b"late", SYN) + data(5, b"more") + fin(5), 0.0), [])
        self.assertEqual(drain(session), rst(5))
        session.accept(session.streams[1])
        self.assertEqual(plain(session.receive_data(syn(7) + syn(9), 0.0)), [("opened", 7, None)])
        session.reset(session.streams[3])
        self.assertEqual(plain(session.receive_data(syn(11) + syn(13), 0.0)), [("opened", 11, None)])
        self.assertEqual(
            plain(session.receive_data(rst(7) + syn(15), 0.0)), [("reset", 7, "PEER"), ("opened", 15, None)]
        )

    def test_unacked_streams_are_limited(self) -> None:
        for relief in (ack(2), data(2, b"x"), fin(2), window(2, 1), rst(2)):
            session = server(YamuxLimits(max_unacked=2))
            session.open()
            second = session.open()
            for make_room in (partial(session.receive_data, relief, 0.0), partial(session.reset, second)):
                self.assertTrue(session.busy)
                self.assertRaises(TunnelBusy, session.open)
                make_room()
                self.assertFalse(session.busy)
                session.open()

    def test_closed_streams_without_an_ack_do_not_count(self) -> None:
        session = server(YamuxLimits(max_unacked=1))
        session.finish(session.open())
        drain(session)
        session.receive_data(fin(2), 0.0)
        session.receive_data(ack(2), 0.0)
        session.open()

    def test_open_streams_are_limited_in_total(self) -> None:
        session = server(YamuxLimits(max_streams=2))
        session.open()
        session.receive_data(syn(1), 0.0)
        self.assertRaises(TunnelError, session.open)
        drain(session)
        session.receive_data(syn(3), 0.0)
        self.assertEqual(drain(session), rst(3))
        session.reset(session.streams[1])
        session.open()

    def test_stream_ids_are_used_up_to_the_last(self) -> None:
        for role, last, ids in [
            (Role.SERVER, 8, [2, 4, 6]),
            (Role.SERVER, 9, [2, 4, 6, 8]),
            (Role.CLIENT, 8, [1, 3, 5, 7]),
            (Role.CLIENT, 7, [1, 3, 5]),
            (Role.SERVER, 2, []),
        ]:
            session = YamuxSession(role, YamuxLimits(last_stream_id=last))
            for number, stream_id in enumerate(ids):
                self.assertEqual(session.ids_left, len(ids) - number)
                stream = session.open()
                self.assertEqual(stream.id, stream_id)
                session.reset(stream)
            self.assertEqual(session.ids_left, 0)
            self.assertRaises(TunnelError, session.open)
        self.assertEqual(YamuxSession(Role.SERVER).ids_left, 2**31 - 2)

    def test_peer_may_use_every_id(self) -> None:
        session = server()
        self.assertEqual(plain(session.receive_data(syn(2**32 - 1), 0.0)), [("opened", 2**32 - 1, None)])

    def test_stream_with_most_unconsumed_data_is_reset_at_the_buffer_limit(self) -> None:
        session = server(YamuxLimits(max_buffered=1000))
        small, big, last = (accepted(session, stream_id) for stream_id in (1, 3, 5))
        session.receive_data(data(1, b"a" * 300) + data(3, b"b" * 600) + data(5, b"c" * 100), 0.0)
        self.assertEqual(session.buffered, 1000)
        events = session.receive_data(data(5, b"d") + data(3, b"discarded"), 0.0)
        self.assertEqual(plain(events), [("reset", 3, "OVERFLOW"), ("data", 5, b"d")])
        self.assertEqual(drain(session), rst(3))
        self.assertEqual((session.buffered, big.state), (401, State.RESET))
        session.consumed(big, 600, 0.0)
        session.consumed(small, 300, 0.0)
        session.consumed(last, 101, 0.0)
        self.assertEqual(session.buffered, 0)

    def test_receiving_stream_may_be_the_one_that_is_reset(self) -> None:
        for cut in every_split(data(1, b"x" * 11) + syn(3)):
            session = server(YamuxLimits(max_buffered=10))
            accepted(session)
            events = [event for piece in cut for event in session.receive_data(piece, 0.0)]
            self.assertEqual(plain(events), [("reset", 1, "OVERFLOW"), ("opened", 3, None)])

    def test_unconsumed_data_of_a_closed_stream_counts(self) -> None:
        session = server(YamuxLimits(max_buffered=1000))
        closed, alive = accepted(session, 1), accepted(session, 3)
        session.receive_data(data(1, b"a" * 600, FIN) + data(3, b"b" * 400), 0.0)
        session.finish(closed)
        drain(session)
        self.assertEqual(set(session.streams), {3})
        events = session.receive_data(data(3, b"c"), 0.0)
        self.assertEqual(plain(events), [("reset", 1, "OVERFLOW"), ("data", 3, b"c")])
        self.assertEqual((drain(session), session.buffered), (b"", 401))
        self.assertIs(alive.state, State.OPEN)

    def test_consumed_closed_stream_is_removed(self) -> None:
        session = server()
        stream = accepted(session)
        session.receive_data(data(1, b"abc", FIN), 0.0)
        session.finish(stream)
        drain(session)
        session.take_sent()
        before = sys.getrefcount(stream)
        session.consumed(stream, 3, 0.0)
        self.assertEqual(before - sys.getrefcount(stream), 1)

    def test_reset_of_a_closed_stream_sends_nothing(self) -> None:
        session = server()
        stream = accepted(session)
        session.receive_data(data(1, b"abc", FIN), 0.0)
        session.finish(stream)
        drain(session)
        session.reset(stream)
        self.assertEqual((session.buffered, drain(session)), (0, b""))

    def test_too_many_pings_end_the_session(self) -> None:
        session = server(YamuxLimits(max_pings_per_second=3))
        self.assertEqual(session.receive_data(ping(1) + ping(2) + ping(2**32 - 1), 10.0), [])
        self.assertEqual(drain(session), pong(1) + pong(2) + pong(2**32 - 1))
        self.assertEqual(session.receive_data(ping(4), 11.0), [])
        self.assertEqual(
            plain(session.receive_data(ping(5) + ping(6) + ping(7), 11.9)),
            [("failed", 0, (1, "too many pings"))],
        )
        self.assertEqual(drain(session), go_away(1))

    def test_peer_that_reads_no_responses_ends_the_session(self) -> None:
        session = server(YamuxLimits(max_unaccepted=0, max_control=5))
        self.assertEqual(session.receive_data(b"".join(syn(i) for i in range(1, 11, 2)), 0.0), [])
        self.assertEqual(
            plain(session.receive_data(syn(11), 0.0)), [("failed", 0, (1, "the peer does not read responses"))]
        )
        session = server(YamuxLimits(max_unaccepted=0, max_control=5))
        for stream_id in range(1, 101, 2):
            self.assertEqual(session.receive_data(syn(stream_id), 0.0), [])
            self.assertEqual(drain(session), rst(stream_id))


class HostileTests(SynchronousTestCase):
    def check_accounting(self, session: YamuxSession) -> None:
        held = sum(stream.unconsumed for stream in session.streams.values())
        self.assertLessEqual(held, session.buffered)
        for stream in session.streams.values():
            if stream.state is not State.RESET:
                self.assertGreaterEqual(stream.receive_window, 0)
                self.assertGreaterEqual(stream.send_window, 0)

    @given(st.lists(st.binary(max_size=64), max_size=20))
    @settings(derandomize=True, deadline=None, max_examples=100)
    def test_random_bytes_raise_nothing(self, chunks: list[bytes]) -> None:
        session = server()
        for chunk in chunks:
            session.receive_data(chunk, 0.0)
            self.check_accounting(session)
        drain(session)

    @given(
        st.lists(
            st.tuples(
                st.sampled_from([DATA, DATA, WINDOW, WINDOW, PING, GO_AWAY]),
                st.sampled_from([0, 0, 0, SYN, ACK, FIN, RST, SYN | FIN, SYN | ACK, FIN | RST, 15]),
                st.integers(0, 9),
                st.integers(0, 40),
                st.integers(0, 6),
            ),
            max_size=40,
        ),
        st.integers(1, 50),
    )
    @settings(derandomize=True, deadline=None, max_examples=100)
    def test_random_frames_are_read_the_same_however_they_are_split(
        self, made: list[tuple[int, int, int, int, int]], step: int
    ) -> None:
        received = b"".join(
            HEADER.pack(kind, flags, stream_id, length if kind != GO_AWAY else length // 39)
            + (b"p" * length if kind == DATA else b"")
            for kind, flags, stream_id, length, _ in made
        )
        limits = YamuxLimits(max_buffered=100, max_unaccepted=2, max_streams=4, max_unacked=2, max_pings_per_second=5)
        logs = []
        for size in (len(received) or 1, step):
            session = server(limits)
            session.open()
            log: list[Plain] = []
            for start in range(0, len(received), size):
                events = session.receive_data(received[start : start + size], 0.0)
                log += plain(events)
                self.check_accounting(session)
            logs.append(joined(log))
            drain(session)
        self.assertEqual(logs[0], logs[1])

    @given(st.data())
    @settings(derandomize=True, deadline=None, max_examples=60)
    def test_random_frames_and_calls_keep_the_session_consistent(self, draw: st.DataObject) -> None:
        session = server(YamuxLimits(max_buffered=200, max_unaccepted=3, max_streams=6, max_unacked=3))
        streams: list[Stream] = [session.open()]
        for _ in range(draw.draw(st.integers(1, 30))):
            kind = draw.draw(st.sampled_from([DATA, WINDOW]))
            flags = draw.draw(st.sampled_from([0, 0, SYN, ACK, FIN, RST]))
            stream_id = draw.draw(st.integers(1, 7))
            length = draw.draw(st.integers(0, 60))
            received = HEADER.pack(kind, flags, stream_id, length) + (b"p" * length if kind == DATA else b"")
            for event in session.receive_data(received, 0.0):
                stream = getattr(event, "stream", None)
                if stream is not None and stream not in streams:
                    streams.append(stream)
            stream = draw.draw(st.sampled_from(streams))
            verb = draw.draw(st.sampled_from([None, "accept", "send", "finish", "reset", "consumed"]))
            try:
                if verb == "accept":
                    session.accept(stream)
                elif verb == "send":
                    session.send(stream, b"x" * 10)
                elif verb == "finish":
                    session.finish(stream)
                elif verb == "reset":
                    session.reset(stream)
                elif verb == "consumed":
                    session.consumed(stream, stream.unconsumed, 0.0)
            except LocalProtocolError:
                pass
            self.check_accounting(session)
            frames(drain(session))
        for stream in streams:
            session.reset(stream)
        self.assertEqual(session.buffered, 0)
