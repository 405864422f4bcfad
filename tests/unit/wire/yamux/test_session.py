"""A session with a correct peer and a faulty one: the events of each frame, and the frames of each call."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from twisted.trial.unittest import SynchronousTestCase

from pico.errors import TunnelError
from pico.wire.yamux.session import Role, YamuxSession
from pico.wire.yamux.stream import ACK, DATA, FIN, HEADER, RST, SYN, State, YamuxLimits
from tests.unit.wire.splits import every_split
from tests.unit.wire.yamux.sessions import (
    DUPLICATE,
    WRONG_SIDE,
    Plain,
    W,
    accepted,
    ack,
    data,
    drain,
    fin,
    go_away,
    ping,
    plain,
    pong,
    rst,
    server,
    syn,
    window,
)


class ReceiveTableTests(SynchronousTestCase):
    table: list[tuple[str, bytes, list[Plain]]] = [
        ("nothing", b"", []),
        ("a stream opens", syn(1), [("opened", 1, None)]),
        ("SYN with credit", window(1, 10, SYN), [("opened", 1, None)]),
        ("SYN on data", data(1, b"abc", SYN), [("opened", 1, None), ("data", 1, b"abc")]),
        ("SYN on empty data", data(1, b"", SYN), [("opened", 1, None)]),
        (
            "a request and its end",
            syn(1) + data(1, b"GET") + data(1, b" / ") + fin(1),
            [("opened", 1, None), ("data", 1, b"GET / "), ("finished", 1, None)],
        ),
        (
            "a FIN on data comes behind the data",
            syn(1) + data(1, b"bye", FIN),
            [("opened", 1, None), ("data", 1, b"bye"), ("finished", 1, None)],
        ),
        (
            "all in one frame",
            data(1, b"all", SYN | FIN),
            [("opened", 1, None), ("data", 1, b"all"), ("finished", 1, None)],
        ),
        ("SYN and FIN on WINDOW", window(1, 0, SYN | FIN), [("opened", 1, None), ("finished", 1, None)]),
        (
            "SYN and RST: opened and reset, payload discarded",
            data(1, b"abc", SYN | RST) + syn(3),
            [("opened", 1, None), ("reset", 1, "PEER"), ("opened", 3, None)],
        ),
        ("empty data is no event", syn(1) + data(1, b""), [("opened", 1, None)]),
        (
            "streams interleaved, opened out of order",
            syn(5) + syn(1) + data(5, b"a") + data(1, b"b") + data(5, b"c"),
            [
                ("opened", 5, None),
                ("opened", 1, None),
                ("data", 5, b"a"),
                ("data", 1, b"b"),
                ("data", 5, b"c"),
            ],
        ),
        (
            "frames for unknown streams are discarded",
            data(7, b"late") + window(7, 9) + fin(7) + rst(7) + ack(7) + data(0, b"zero") + syn(1),
            [("opened", 1, None)],
        ),
        ("unknown flags say nothing", window(1, 0, SYN | 0xFFF0), [("opened", 1, None)]),
        ("unlimited credit", syn(1) + window(1, 2**32 - 1) * 2, [("opened", 1, None)]),
        ("a ping is no event", ping(7), []),
        ("an unsolicited pong", pong(7), []),
        ("no more streams", go_away(), [("go away", 0, None)]),
        ("said twice, heard once", go_away() + go_away(), [("go away", 0, None)]),
        ("it may still use and open streams", go_away() + syn(1), [("go away", 0, None), ("opened", 1, None)]),
        (
            "we have broken the protocol, it says",
            syn(1) + go_away(1) + syn(3),
            [("opened", 1, None), ("failed", 0, (1, "the peer ended the session with code 1"))],
        ),
        ("it has broken down", go_away(2), [("failed", 0, (2, "the peer ended the session with code 2"))]),
        ("it has its own code", go_away(77), [("failed", 0, (77, "the peer ended the session with code 77"))]),
        ("the token has expired", go_away(256), [("failed", 0, (256, "its token has expired"))]),
        ("version", b"\x01" + syn(1)[1:], [("failed", 0, (1, "invalid protocol version"))]),
        ("type", b"\x00\x04" + syn(1)[2:], [("failed", 0, (1, "invalid frame type"))]),
        ("both", b"\xff" * 12, [("failed", 0, (1, "invalid protocol version"))]),
        (
            "what came before a fault is not lost",
            data(1, b"abc", SYN) + b"GET / HTTP/1.1\r\n",
            [("opened", 1, None), ("data", 1, b"abc"), ("failed", 0, (1, "invalid protocol version"))],
        ),
        ("no id", syn(0), [WRONG_SIDE]),
    ]

    def test_frames_are_reported_the_same_however_they_are_split(self) -> None:
        for name, received, expected in self.table:
            for cut in every_split(received):
                session = server()
                events = [event for piece in cut for event in session.receive_data(piece, 0.0)]
                self.assertEqual(plain(events), expected, f"{name}: {[len(piece) for piece in cut]}")

    def test_partial_payloads_are_reported_as_they_arrive(self) -> None:
        session = server()
        session.receive_data(syn(1) + HEADER.pack(DATA, 0, 1, 10), 0.0)
        self.assertEqual(plain(session.receive_data(b"0123", 0.0)), [("data", 1, b"0123")])
        self.assertEqual(plain(session.receive_data(b"45678", 0.0)), [("data", 1, b"45678")])
        self.assertEqual(plain(session.receive_data(b"9" + syn(3), 0.0)), [("data", 1, b"9"), ("opened", 3, None)])

    def test_input_and_calls_are_ignored_after_the_end(self) -> None:
        for how in ("fault", "eof", "go away"):
            session = server()
            stream = session.open()
            taken = accepted(session)
            session.receive_data(syn(3), 0.0)
            offered = session.streams[3]
            if how == "fault":
                session.receive_data(b"\x01" * 12, 0.0)
                self.assertEqual(drain(session), go_away(1))
            elif how == "eof":
                self.assertEqual(plain(session.receive_eof()), [("closed", 0, None)])
                self.assertEqual(drain(session), b"")
            else:
                session.receive_data(go_away(2), 0.0)
                self.assertEqual(drain(session), b"")
            self.assertTrue(session.closed)
            self.assertEqual(session.receive_data(syn(9), 0.0), [])
            self.assertEqual(session.receive_eof(), [])
            self.assertEqual(set(session.streams), {1, 2, 3})
            self.assertRaises(TunnelError, session.open)
            verbs: list[Callable[[], object]] = [
                partial(session.accept, offered),
                partial(session.send, stream, b"x"),
                partial(session.finish, stream),
                partial(session.reset, taken),
                partial(session.consumed, taken, 5, 0.0),
                partial(session.ping, 0.0),
                partial(session.go_away),
                partial(session.go_away, 2),
            ]
            for verb in verbs:
                verb()
            self.assertFalse(session.wants_to_send)
            self.assertEqual(session.data_to_send(), b"")

    def test_closed_stream_stays_closed_when_the_session_ends(self) -> None:
        session = server()
        stream = accepted(session)
        session.receive_data(data(1, b"abc", FIN), 0.0)
        session.finish(stream)
        drain(session)
        session.receive_eof()
        self.assertIs(stream.state, State.CLOSED)
        session.consumed(stream, 3, 0.0)
        session.reset(stream)
        self.assertEqual((session.buffered, drain(session)), (0, b""))

    def test_connection_may_end_within_a_frame(self) -> None:
        received = syn(1) + data(1, b"abc")
        for cut in range(len(received)):
            session = server()
            session.receive_data(received[:cut], 0.0)
            self.assertEqual(plain(session.receive_eof()), [("closed", 0, None)])


class OpenTests(SynchronousTestCase):
    def test_client_opens_odd_and_server_even_ids(self) -> None:
        for role, ids in [(Role.CLIENT, [1, 3, 5]), (Role.SERVER, [2, 4, 6])]:
            session = YamuxSession(role)
            self.assertEqual([session.open().id for _ in range(3)], ids)
            self.assertEqual(drain(session), b"".join(map(syn, ids)))

    def test_data_is_sent_without_waiting_for_the_ack(self) -> None:
        session = server()
        stream = session.open()
        session.send(stream, b"abc")
        session.finish(stream)
        self.assertEqual(session.data_to_send(), syn(2) + data(2, b"abc") + fin(2))
        self.assertFalse(stream.acked)

    def test_any_response_of_the_peer_counts_as_an_ack(self) -> None:
        for sign in (ack(2), data(2, b"x"), window(2, 1), fin(2), data(2, b"x", ACK), data(2, b"x", FIN)):
            session = server()
            stream = session.open()
            session.receive_data(sign, 0.0)
            self.assertTrue(stream.acked)
            session.receive_data(rst(2), 0.0)
        for nothing in (window(2, 0), data(2, b"")):
            session = server()
            stream = session.open()
            session.receive_data(nothing, 0.0)
            self.assertFalse(stream.acked)

    def test_ack_is_a_flag_on_the_first_frame_of_a_stream(self) -> None:
        for name, expected in [
            ("nothing", ack(1)),
            ("data", data(1, b"abc", ACK)),
            ("fin", window(1, 0, ACK | FIN)),
            ("both", data(1, b"abc", ACK) + fin(1)),
            ("credit", window(1, W, ACK)),
            ("reset", window(1, 0, ACK | RST)),
        ]:
            session = server(YamuxLimits(max_window=W))
            session.receive_data(syn(1) + data(1, b"x" * W), 0.0)
            stream = session.streams[1]
            session.accept(stream)
            if name in ("data", "both"):
                session.send(stream, b"abc")
            if name in ("fin", "both"):
                session.finish(stream)
            if name == "credit":
                session.consumed(stream, W, 0.0)
            if name == "reset":
                session.reset(stream)
            self.assertEqual(drain(session), expected, name)
            if name not in ("credit", "reset"):
                session.consumed(stream, W, 0.0)
                self.assertEqual(drain(session), window(1, W), f"{name}: sent once")

    def test_ack_waits_for_data_that_is_already_scheduled(self) -> None:
        session = server()
        first, second = accepted(session, 1), None
        session.receive_data(syn(3), 0.0)
        second = session.streams[3]
        session.accept(second)
        session.send(first, b"a" * 100)
        session.send(second, b"b")
        self.assertEqual(session.data_to_send(1), data(1, b"a" * 100))
        self.assertEqual(session.data_to_send(1), data(3, b"b", ACK))


class GoAwayTests(SynchronousTestCase):
    def test_new_streams_of_the_peer_are_reset_after_our_go_away(self) -> None:
        session = server()
        old = accepted(session)
        session.go_away()
        session.go_away()
        self.assertEqual(drain(session), go_away())
        self.assertTrue(session.going_away)
        events = session.receive_data(data(3, b"late", SYN) + data(1, b"old"), 0.0)
        self.assertEqual(plain(events), [("data", 1, b"old")])
        session.send(old, b"answer")
        session.open()
        self.assertEqual(drain(session), rst(3) + syn(2) + data(1, b"answer"))

    def test_duplicate_syn_after_our_go_away_is_a_protocol_error(self) -> None:
        session = server()
        accepted(session)
        session.go_away()
        self.assertEqual(plain(session.receive_data(syn(1), 0.0)), [DUPLICATE])

    def test_no_stream_is_opened_after_the_peers_go_away(self) -> None:
        session = server()
        stream = session.open()
        drain(session)
        session.receive_data(go_away(), 0.0)
        self.assertTrue(session.remote_going_away)
        self.assertRaises(TunnelError, session.open)
        session.send(stream, b"abc")
        self.assertEqual(drain(session), data(2, b"abc"))

    def test_go_away_with_an_error_code_ends_the_session(self) -> None:
        session = server()
        session.send(session.open(), b"abc")
        session.go_away(2)
        self.assertEqual(drain(session), go_away(2))
        self.assertTrue(session.closed)
        self.assertEqual(session.receive_data(syn(1), 0.0), [])


class PingTests(SynchronousTestCase):
    def test_pong_reports_the_round_trip_time(self) -> None:
        session = server()
        self.assertIsNone(session.rtt)
        session.ping(10.0)
        session.ping(10.1)
        self.assertEqual(drain(session), ping(0))
        self.assertEqual(session.receive_data(pong(5), 10.2), [])
        self.assertEqual(plain(session.receive_data(pong(0), 10.25)), [("pong", 0, 0.25)])
        self.assertEqual(session.rtt, 0.25)
        session.ping(11.0)
        self.assertEqual(drain(session), ping(1))

    def test_round_trip_time_falls_at_once_and_rises_slowly(self) -> None:
        session = server()
        now = 0.0
        for value, (seconds, rtt) in enumerate([(0.8, 0.8), (0.1, 0.1), (0.9, 0.2), (0.2, 0.2), (0.1, 0.1)]):
            session.ping(now)
            now += seconds
            session.receive_data(pong(value), now)
            assert session.rtt is not None
            self.assertAlmostEqual(rtt, session.rtt)

    def test_pong_overtakes_data(self) -> None:
        session = server()
        stream = accepted(session)
        session.send(stream, b"abc")
        session.receive_data(ping(9), 0.0)
        self.assertEqual(drain(session), pong(9) + data(1, b"abc"))


class GroupTests(SynchronousTestCase):
    def test_group_is_kept_until_its_last_stream_has_ended(self) -> None:
        session = server()
        group = session.group_of(7)
        stream = session.open(group)
        session.release_group(group)
        self.assertIs(session.groups.get(7), group)
        session.reset(stream)
        self.assertNotIn(7, session.groups)
