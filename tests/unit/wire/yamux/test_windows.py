"""Flow control: credit, and windows that grow."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.errors import LocalProtocolError
from pico.wire.yamux.session import YamuxSession
from pico.wire.yamux.stream import DATA, FIN, HEADER, PING, SYN, WINDOW, State, Stream, YamuxLimits
from tests.unit.wire.yamux.sessions import (
    OVER,
    W,
    accepted,
    data,
    drain,
    fin,
    frames,
    plain,
    pong,
    rst,
    server,
    syn,
    window,
)


class WindowTests(SynchronousTestCase):
    def test_data_beyond_the_window_waits_for_credit(self) -> None:
        session = server()
        stream = session.open()
        session.send(stream, b"x" * (W + 10))
        session.finish(stream)
        sent = drain(session)
        self.assertEqual(sum(len(f[3]) for f in frames(sent) if isinstance(f[3], bytes)), W)
        self.assertEqual((stream.send_window, stream.queued), (0, 10))
        self.assertFalse(session.wants_to_send)
        session.receive_data(window(2, 4), 0.0)
        self.assertEqual(drain(session), data(2, b"xxxx"))
        session.receive_data(window(2, 6), 0.0)
        self.assertEqual(drain(session), data(2, b"xxxxxx") + fin(2))

    def test_data_beyond_the_receive_window_ends_the_session(self) -> None:
        for sizes in ([W], [W - 1, 1], [1] * 5 + [W - 5], [W // 2, W // 2]):
            session = server()
            stream = accepted(session)
            for size in sizes:
                self.assertEqual(plain(session.receive_data(data(1, b"x" * size), 0.0)), [("data", 1, b"x" * size)])
            self.assertEqual((stream.receive_window, stream.unconsumed), (0, W))
            self.assertEqual(plain(session.receive_data(data(1, b"y"), 0.0)), [OVER])

    def test_no_payload_is_reported_from_a_frame_beyond_the_window(self) -> None:
        session = server()
        accepted(session)
        self.assertEqual(plain(session.receive_data(HEADER.pack(DATA, 0, 1, W + 1) + b"abc", 0.0)), [OVER])

    def test_credit_is_given_once_half_a_window_was_consumed(self) -> None:
        session = server(YamuxLimits(max_window=W))
        stream = accepted(session)
        session.receive_data(data(1, b"x" * W), 0.0)
        session.consumed(stream, W // 2 - 1, 0.0)
        self.assertEqual(drain(session), b"")
        session.consumed(stream, 1, 0.0)
        self.assertTrue(session.wants_to_send)
        self.assertEqual(drain(session), window(1, W // 2))
        session.consumed(stream, W // 2, 0.0)
        self.assertEqual(drain(session), window(1, W // 2))
        self.assertEqual((stream.receive_window, stream.unconsumed, session.buffered), (W, 0, 0))

    def test_credit_is_given_from_time_to_time_while_data_is_consumed_slowly(self) -> None:
        session = server(YamuxLimits(max_window=W))
        stream = accepted(session)
        session.receive_data(data(1, b"x" * W), 0.0)
        for size, now, credit in (
            (16_000, 5.0, 0),
            (1000, 5.0, 17_000),
            (20_000, 5.9, 0),
            (1, 6.0, 20_001),
        ):
            session.consumed(stream, size, now)
            self.assertEqual(drain(session), window(1, credit) if credit else b"")

    def test_no_credit_is_given_after_the_peers_fin(self) -> None:
        session = server()
        stream = accepted(session)
        session.receive_data(data(1, b"x" * W, FIN), 0.0)
        session.consumed(stream, W // 2, 0.0)
        self.assertEqual(drain(session), b"")
        session.finish(stream)
        self.assertEqual(drain(session), fin(1))
        self.assertEqual(dict(session.streams), {})
        self.assertEqual(session.buffered, W // 2)
        session.consumed(stream, W // 2, 0.0)
        self.assertEqual((session.buffered, drain(session)), (0, b""))

    def test_consuming_more_than_received_is_an_error(self) -> None:
        session = server()
        stream = accepted(session)
        session.receive_data(data(1, b"abc"), 0.0)
        self.assertRaises(LocalProtocolError, session.consumed, stream, 4, 0.0)
        self.assertRaises(LocalProtocolError, session.consumed, stream, -1, 0.0)
        session.consumed(stream, 3, 0.0)

    def test_reset_discards_unconsumed_data(self) -> None:
        for by_peer in (False, True):
            session = server()
            stream = accepted(session)
            session.receive_data(data(1, b"x" * 100) + (b"" if by_peer else HEADER.pack(DATA, 0, 1, 50) + b"abc"), 0.0)
            if by_peer:
                session.receive_data(rst(1), 0.0)
            else:
                self.assertEqual(session.buffered, 150)
                session.reset(stream)
                self.assertEqual(plain(session.receive_data(b"y" * 47 + syn(3), 0.0)), [("opened", 3, None)])
            self.assertEqual((session.buffered, stream.unconsumed), (0, 0))

    def test_stream_may_be_finished_while_a_payload_arrives(self) -> None:
        session = server()
        stream = accepted(session)
        session.receive_data(HEADER.pack(DATA, FIN, 1, 6) + b"abc", 0.0)
        session.finish(stream)
        self.assertEqual(drain(session), fin(1))
        self.assertIs(stream.state, State.HALF_CLOSED_LOCAL)
        self.assertEqual(plain(session.receive_data(b"def", 0.0)), [("data", 1, b"def"), ("finished", 1, None)])
        self.assertIs(stream.state, State.CLOSED)


class GrowthTests(SynchronousTestCase):
    def ready(self, limits: YamuxLimits | None = None, rtt: float = 0.1) -> tuple[YamuxSession, Stream]:
        session = server(limits)
        stream = accepted(session)
        session.ping(0.0)
        session.receive_data(pong(0), rtt)
        drain(session)
        return session, stream

    def use(self, session: YamuxSession, stream: Stream, size: int, now: float) -> None:
        while size:
            part = min(size, stream.receive_window)
            session.receive_data(data(stream.id, b"x" * part), now)
            session.consumed(stream, part, now)
            size -= part

    def test_window_doubles_if_it_is_used_up_within_four_round_trips(self) -> None:
        session, stream = self.ready(YamuxLimits(max_window=1_000_000))
        sizes = []
        for turn in range(4):
            granted = stream.receive_window
            used = stream.window
            self.use(session, stream, used, 0.2 + turn * 0.1)
            self.assertEqual(
                sum(int(f[3]) for f in frames(drain(session)) if f[0] == WINDOW and isinstance(f[3], int)),
                stream.receive_window - granted + used,
            )
            sizes.append(stream.window)
        self.assertEqual(sizes, [2 * W, 1_000_000, 1_000_000, 1_000_000])
        self.assertEqual(stream.receive_window, stream.window)

    def test_windows_share_a_limit_on_growth_until_a_stream_ends(self) -> None:
        session, first = self.ready(YamuxLimits(max_growth=W))
        second = accepted(session, 3)
        for stream in (first, first, second):
            self.use(session, stream, stream.window, 0.2)
        self.assertEqual((first.window, second.window), (2 * W, W))
        session.reset(first)
        self.use(session, second, W, 0.3)
        self.assertEqual(second.window, 2 * W)

    def test_window_stays_if_it_is_used_more_slowly(self) -> None:
        session, stream = self.ready()
        self.use(session, stream, W, 0.1 + 0.41)
        self.use(session, stream, W, 0.1 + 0.82)
        self.assertEqual(stream.window, W)
        self.use(session, stream, W, 0.1 + 1.20)
        self.assertEqual(stream.window, 2 * W)

    def test_first_credit_sends_a_ping(self) -> None:
        session = server()
        stream = accepted(session)
        self.use(session, stream, W, 0.0)
        self.assertEqual(frames(drain(session)), [(PING, SYN, 0, 0), (WINDOW, 0, 1, W)])
        self.use(session, stream, W, 0.01)
        self.assertEqual((stream.window, session.rtt), (W, None))
        session.receive_data(pong(0), 0.05)
        self.assertEqual(session.rtt, 0.05)

    def test_windows_do_not_grow_if_the_limit_is_the_initial_size(self) -> None:
        session = server(YamuxLimits(max_window=W))
        stream = accepted(session)
        self.use(session, stream, W, 0.0)
        self.assertEqual(drain(session), window(1, W))

    def test_windows_do_not_grow_while_half_of_the_buffer_limit_is_used(self) -> None:
        session, stream = self.ready(YamuxLimits(max_buffered=2 * W))
        other = accepted(session, 3)
        session.receive_data(data(3, b"y" * W), 0.1)
        session.receive_data(data(1, b"x" * W), 0.1)
        session.consumed(stream, W - 1, 0.2)
        self.assertEqual(stream.window, W)
        session.consumed(other, W, 0.2)
        self.use(session, stream, W // 2, 0.2)
        self.assertEqual(stream.window, 2 * W)
