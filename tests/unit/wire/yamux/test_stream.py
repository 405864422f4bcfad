from __future__ import annotations

from itertools import product

from twisted.trial.unittest import SynchronousTestCase

from pico.wire.yamux.session import Role, YamuxSession
from pico.wire.yamux.stream import TRANSITIONS, Opening, State, Step, Stream, YamuxLimits
from tests.unit.wire.yamux.sessions import Plain, W, data, drain, fin, frames, plain, rst, syn, window


class TransitionTests(SynchronousTestCase):
    def test_steps_follow_the_transition_table(self) -> None:
        for state, step in product(State, Step):
            stream = Stream(2, Opening.ESTABLISHED, 0.0)
            stream.state = state
            following = TRANSITIONS.get((state, step))
            self.assertEqual(stream.advance(step), following is not None)
            self.assertIs(stream.state, following or state)

    def test_each_side_finishes_once_before_a_stream_is_closed(self) -> None:
        ends: list[list[Step]] = []
        ways: list[tuple[State, list[Step]]] = [(State.OPEN, [])]
        while ways:
            state, way = ways.pop()
            steps = [step for step in Step if (state, step) in TRANSITIONS]
            ways += [(TRANSITIONS[state, step], [*way, step]) for step in steps]
            if not steps:
                self.assertIs(state, State.CLOSED)
                ends.append(way)
        for way in ends:
            self.assertCountEqual(Step, way)
            self.assertLess(way.index(Step.FINISH), way.index(Step.FIN_SENT))
        self.assertEqual(len(ends), 3)

    def test_repr_shows_id_and_state(self) -> None:
        self.assertEqual(repr(Stream(2, Opening.ESTABLISHED, 0.0)), "<Stream 2 OPEN ESTABLISHED>")


def opened(count: int, limits: YamuxLimits | None = None) -> tuple[YamuxSession, list[Stream]]:
    session = YamuxSession(Role.SERVER, limits or YamuxLimits())
    streams = [session.open() for _ in range(count)]
    drain(session)
    return session, streams


def turns(sent: bytes) -> list[tuple[int, int]]:
    return [(stream_id, len(payload)) for _, _, stream_id, payload in frames(sent) if isinstance(payload, bytes)]


class FrameTests(SynchronousTestCase):
    def test_several_writes_are_sent_in_one_frame(self) -> None:
        session, (stream,) = opened(1)
        for piece in (b"HTTP/1.1 200 OK\r\n", b"", b"\r\n", b"body"):
            session.send(stream, piece)
        self.assertEqual(session.data_to_send(), data(2, b"HTTP/1.1 200 OK\r\n\r\nbody"))
        self.assertEqual(session.data_to_send(), b"")

    def test_empty_write_sends_nothing(self) -> None:
        session, (stream,) = opened(1)
        session.send(stream, b"")
        self.assertFalse(session.wants_to_send)
        self.assertEqual(session.data_to_send(), b"")

    def test_payload_is_not_copied(self) -> None:
        session, (stream,) = opened(1, YamuxLimits(max_frame=150))
        whole, large = b"x" * 100, b"y" * 150
        session.send(stream, whole)
        session.send(stream, large)
        pieces = session.pieces_to_send()
        self.assertIs(pieces[1], whole)
        views = [piece for piece in pieces if isinstance(piece, memoryview)]
        self.assertEqual({view.obj for view in views}, {large})
        self.assertEqual(b"".join(views), large)

    def test_large_writes_are_split_into_frames_of_the_largest_size(self) -> None:
        content = bytes(i * 7 % 251 for i in range(1000))
        for sizes in ([1000], [1] * 1000, [300, 700], [99, 1, 100, 101, 699], [100] * 10):
            session, (stream,) = opened(1, YamuxLimits(max_frame=100))
            pos = 0
            for size in sizes:
                session.send(stream, content[pos : pos + size])
                pos += size
            sent = drain(session, 250)
            self.assertEqual(turns(sent), [(2, 100)] * 10)
            self.assertEqual(b"".join(f[3] for f in frames(sent) if isinstance(f[3], bytes)), content)
            self.assertEqual((stream.queued, stream.queue), (0, []))

    def test_data_is_split_at_the_window_without_copying(self) -> None:
        session, (stream,) = opened(1)
        stream.send_window = 0
        content = bytes(range(256)) * 4096
        session.send(stream, content)
        sent = b""
        for increment in [1, 2, 99_999, 65_536, 65_537] + [200_000] * 5:
            session.receive_data(window(2, increment), 0.0)
            sent += drain(session)
            self.assertTrue(all(isinstance(chunk, memoryview) and chunk.obj is content for chunk in stream.queue))
        self.assertEqual(b"".join(f[3] for f in frames(sent) if isinstance(f[3], bytes)), content)

    def test_fin_follows_the_last_byte_in_a_frame_of_its_own(self) -> None:
        session, (stream,) = opened(1, YamuxLimits(max_frame=4))
        session.send(stream, b"abcdef")
        session.finish(stream)
        self.assertEqual(drain(session), data(2, b"abcd") + data(2, b"ef") + fin(2))

    def test_reset_discards_queued_data(self) -> None:
        session, (first, second) = opened(2)
        session.send(first, b"a" * 10)
        session.send(second, b"b")
        session.finish(first)
        session.reset(first)
        self.assertEqual(drain(session), rst(2) + data(4, b"b"))


class TurnTests(SynchronousTestCase):
    def test_streams_send_in_turns(self) -> None:
        session, (a, b, c) = opened(3, YamuxLimits(max_frame=100))
        session.send(a, b"a" * 350)
        session.send(b, b"b" * 150)
        session.send(c, b"c" * 10)
        self.assertEqual(
            turns(session.data_to_send()), [(2, 100), (4, 100), (6, 10), (2, 100), (4, 50), (2, 100), (2, 50)]
        )

    def test_order_does_not_depend_on_where_a_flush_ends(self) -> None:
        expected = [(2, 100), (4, 100), (6, 10), (2, 100), (4, 50), (2, 100), (2, 50)]
        for limit in (1, 100, 113, 224, 300, 10_000):
            session, (a, b, c) = opened(3, YamuxLimits(max_frame=100))
            session.send(a, b"a" * 350)
            session.send(b, b"b" * 150)
            session.send(c, b"c" * 10)
            self.assertEqual(turns(drain(session, limit)), expected, limit)

    def test_no_frame_is_begun_after_the_limit(self) -> None:
        session, (stream,) = opened(1, YamuxLimits(max_frame=100))
        session.send(stream, b"x" * 1000)
        self.assertEqual(len(session.data_to_send(1)), 112)
        self.assertEqual(len(session.data_to_send(112)), 112)
        self.assertEqual(len(session.data_to_send(113)), 224)

    def test_new_sender_waits_for_one_round(self) -> None:
        session, (a, b) = opened(2, YamuxLimits(max_frame=100))
        session.send(a, b"a" * 1000)
        session.data_to_send(1)
        session.send(b, b"b")
        self.assertEqual(turns(session.data_to_send(200)), [(2, 100), (4, 1), (2, 100)])

    def test_stream_without_window_does_not_block_others(self) -> None:
        session, (a, b) = opened(2)
        session.send(a, b"a" * (W + 5))
        drain(session)
        session.send(b, b"b")
        session.send(a, b"more")
        self.assertEqual(turns(drain(session)), [(4, 1)])
        session.receive_data(window(2, 100), 0.0)
        self.assertEqual(turns(drain(session)), [(2, 9)])

    def test_session_frames_overtake_data(self) -> None:
        session, (stream,) = opened(1)
        session.send(stream, b"x")
        session.open()
        self.assertEqual(session.data_to_send(), syn(4) + data(2, b"x"))


class SentTests(SynchronousTestCase):
    def sent(self, session: YamuxSession) -> list[Plain]:
        events = plain(session.take_sent())
        self.assertEqual(session.take_sent(), [])
        return events

    def test_sent_fin_is_reported(self) -> None:
        session, (first, second) = opened(2)
        session.receive_data(fin(4), 0.0)
        for stream in (first, second):
            session.send(stream, b"x" * 10)
            session.finish(stream)
        self.assertEqual(self.sent(session), [])
        drain(session)
        self.assertEqual(self.sent(session), [("fin sent", 2, None), ("fin sent", 4, None)])
        self.assertEqual(set(session.streams), {2})

    def test_drained_queue_is_reported_once(self) -> None:
        session, (stream,) = opened(1, YamuxLimits(max_frame=100))
        session.send(stream, b"x" * 350)
        session.notify(stream, 150)
        session.data_to_send(1)
        self.assertEqual(self.sent(session), [])
        session.data_to_send(1)
        self.assertEqual(self.sent(session), [("drained", 2, None)])
        session.send(stream, b"x" * 500)
        drain(session)
        self.assertEqual(self.sent(session), [])

    def test_late_report_does_not_affect_a_new_stream_of_the_same_id(self) -> None:
        session = YamuxSession(Role.SERVER)
        session.receive_data(syn(1), 0.0)
        first = session.streams[1]
        session.accept(first)
        session.finish(first)
        drain(session)
        session.receive_data(fin(1) + syn(1), 0.0)
        session.data_to_send()
        self.assertEqual(set(session.streams), {1})
