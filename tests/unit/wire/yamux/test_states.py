"""Every state of a stream, with everything that can happen in it."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from twisted.trial.unittest import SynchronousTestCase

from pico.errors import LocalProtocolError
from pico.wire.yamux.session import YamuxSession
from pico.wire.yamux.stream import FIN, State, Stream
from tests.unit.wire.splits import every_split
from tests.unit.wire.yamux.sessions import (
    DUPLICATE,
    OVER,
    TWICE,
    WRONG_SIDE,
    Plain,
    W,
    accepted,
    ack,
    data,
    drain,
    fin,
    go_away,
    plain,
    rst,
    server,
    syn,
    window,
)


class ProductTests(SynchronousTestCase):
    BIG = b"x" * (W + 1)

    def arrange(self, name: str) -> tuple[YamuxSession, Stream | None, int]:
        session = server()
        if name in ("unknown of ours", "unknown of theirs"):
            return session, None, 2 if name == "unknown of ours" else 1
        if name in ("offered", "offered, ended"):
            session.receive_data(syn(1) + (fin(1) if name != "offered" else b""), 0.0)
            return session, session.streams[1], 1
        if name.startswith("their"):
            stream = accepted(session)
        else:
            stream = session.open()
            drain(session)
            if not name.startswith("unacked"):
                session.receive_data(ack(2), 0.0)
        how = name.partition(" ")[2]
        if how in ("ending", "last ending"):
            session.send(stream, self.BIG)
        if how in ("ending", "last ending", "ended", "closed"):
            session.finish(stream)
        drain(session)
        session.take_sent()
        if how in ("remote ended", "last ending", "closed"):
            session.receive_data(fin(stream.id), 0.0)
        if how == "reset":
            session.reset(stream)
        if how == "reset by peer":
            session.receive_data(rst(stream.id), 0.0)
        drain(session)
        return session, stream, stream.id

    #: What a frame leads to: per state, in the order of ``inputs``.
    inputs = ("credit", "data", "too much", "ack", "fin", "data with fin", "rst", "syn")
    receive: dict[str, str] = {
        # credit, data, too much, ack, fin, data with fin, rst, syn
        "unknown of ours": "- - - - - - - wrong",
        "unknown of theirs": "- - - - - - - opened",
        "unacked open": "- data over - fin data+fin refused duplicate",
        "unacked ending": "- data over - fin data+fin refused duplicate",
        "unacked ended": "- data over - fin data+fin reset duplicate",
        "our open": "- data over - fin data+fin reset duplicate",
        "our ending": "- data over - fin data+fin reset duplicate",
        "our ended": "- data over - fin data+fin reset duplicate",
        "our remote ended": "- - over - twice twice reset duplicate",
        "our last ending": "- - over - twice twice reset duplicate",
        "our closed": "- - - - - - - wrong",
        "our reset": "- - - - - - - wrong",
        "our reset by peer": "- - - - - - - wrong",
        "offered": "- data over - fin data+fin reset duplicate",
        "offered, ended": "- - over - twice twice reset duplicate",
        "their open": "- data over - fin data+fin reset duplicate",
        "their ending": "- data over - fin data+fin reset duplicate",
        "their ended": "- data over - fin data+fin reset duplicate",
        "their remote ended": "- - over - twice twice reset duplicate",
        "their last ending": "- - over - twice twice reset duplicate",
        "their closed": "- - - - - - - opened",
        "their reset": "- - - - - - - opened",
        "their reset by peer": "- - - - - - - opened",
    }

    def test_every_frame_in_every_state_of_a_stream(self) -> None:
        for name, row in self.receive.items():
            outcomes = row.split()
            self.assertEqual(len(outcomes), len(self.inputs), name)
            for what, outcome in zip(self.inputs, outcomes, strict=True):
                _, _, stream_id = self.arrange(name)
                frame, expected = self.case(what, outcome, stream_id)
                cuts = every_split(frame) if len(frame) < 100 else iter([[frame]])
                for cut in cuts:
                    session, _, _ = self.arrange(name)
                    events = [event for piece in cut for event in session.receive_data(piece, 0.0)]
                    self.assertEqual(plain(events), expected, f"{name}: {what}")
                    if outcome in ("over", "twice", "duplicate", "wrong"):
                        self.assertEqual(drain(session), go_away(1))

    def case(self, what: str, outcome: str, stream_id: int) -> tuple[bytes, list[Plain]]:
        sent = {
            "credit": window(stream_id, 5),
            "data": data(stream_id, b"abc"),
            "too much": data(stream_id, self.BIG),
            "ack": ack(stream_id),
            "fin": fin(stream_id),
            "data with fin": data(stream_id, b"abc", FIN),
            "rst": rst(stream_id),
            "syn": syn(stream_id),
        }[what]
        outcomes: dict[str, list[Plain]] = {
            "-": [],
            "data": [("data", stream_id, b"abc")],
            "over": [OVER],
            "fin": [("finished", stream_id, None)],
            "data+fin": [("data", stream_id, b"abc"), ("finished", stream_id, None)],
            "reset": [("reset", stream_id, "PEER")],
            "refused": [("reset", stream_id, "REFUSED")],
            "twice": [TWICE],
            "duplicate": [DUPLICATE],
            "wrong": [WRONG_SIDE],
            "opened": [("opened", stream_id, None)],
        }
        return sent, outcomes[outcome]

    verbs = ("accept", "send", "finish", "reset", "consumed 0", "consumed 1")
    local: dict[str, str] = {
        # accept, send, finish, reset, consumed 0, consumed 1 (of nothing received)
        "unacked open": "misuse data fin rst - misuse",
        "unacked ending": "misuse misuse misuse rst - misuse",
        "unacked ended": "misuse misuse misuse rst - misuse",
        "our open": "misuse data fin rst - misuse",
        "our ending": "misuse misuse misuse rst - misuse",
        "our ended": "misuse misuse misuse rst - misuse",
        "our remote ended": "misuse data fin rst - misuse",
        "our last ending": "misuse misuse misuse rst - misuse",
        "our closed": "misuse misuse misuse - - misuse",
        "our reset": "- - - - - -",
        "our reset by peer": "- - - - - -",
        "offered": "ack misuse misuse rst - misuse",
        "offered, ended": "ack misuse misuse rst - misuse",
        "their open": "misuse data fin rst - misuse",
        "their ending": "misuse misuse misuse rst - misuse",
        "their ended": "misuse misuse misuse rst - misuse",
        "their remote ended": "misuse data fin rst - misuse",
        "their last ending": "misuse misuse misuse rst - misuse",
        "their closed": "misuse misuse misuse - - misuse",
        "their reset": "- - - - - -",
        "their reset by peer": "- - - - - -",
    }

    def test_every_call_in_every_state_of_a_stream(self) -> None:
        for name, row in self.local.items():
            for verb, outcome in zip(self.verbs, row.split(), strict=True):
                session, stream, stream_id = self.arrange(name)
                if stream is None:
                    self.fail(name)
                calls: dict[str, Callable[[], object]] = {
                    "accept": partial(session.accept, stream),
                    "send": partial(session.send, stream, b"abc"),
                    "finish": partial(session.finish, stream),
                    "reset": partial(session.reset, stream),
                    "consumed 0": partial(session.consumed, stream, 0, 0.0),
                    "consumed 1": partial(session.consumed, stream, 1, 0.0),
                }
                call = calls[verb]
                state = stream.state
                if outcome == "misuse":
                    self.assertRaises(LocalProtocolError, call)
                    self.assertIs(stream.state, state, f"{name}: {verb}")
                else:
                    call()
                expected = {
                    "data": data(stream_id, b"abc"),
                    "fin": fin(stream_id),
                    "rst": rst(stream_id),
                    "ack": ack(stream_id),
                }.get(outcome, b"")
                self.assertEqual(drain(session), expected, f"{name}: {verb}")

    def test_tables_cover_every_state(self) -> None:
        seen = set()
        for name in self.receive:
            _, stream, _ = self.arrange(name)
            if stream is not None:
                seen.add(stream.state)
        self.assertEqual(seen, set(State))
        self.assertEqual(set(self.receive) - set(self.local), {"unknown of ours", "unknown of theirs"})
