"""Recorded sessions of Piko v0.9, replayed in both roles: we report what Piko sent, and send the same frames."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator

from twisted.trial.unittest import SynchronousTestCase

from pico.wire.yamux.session import Role, YamuxSession
from pico.wire.yamux.stream import (
    ACK,
    DATA,
    FIN,
    GO_AWAY,
    HEADER,
    HEADER_SIZE,
    PING,
    RST,
    SYN,
    WINDOW,
    Stream,
    YamuxLimits,
)
from tests.unit.wire.yamux.recordings import BIG, NAMES, TO_AGENT, TO_NODE, recording
from tests.unit.wire.yamux.sessions import Plain, W, drain, frames, pieces, plain

#: Cuts what the peer sent at once into what arrives at once.
Cut = Callable[[bytes], Iterator[bytes]]


class Replay:
    """One side of a recording, played by a session that does what the recorded side did."""

    def __init__(self, name: str, role: Role) -> None:
        self.name = name
        self.role = role
        self.own, self.peer = (TO_NODE, TO_AGENT) if role is Role.CLIENT else (TO_AGENT, TO_NODE)

    def run(self, cut: Cut) -> tuple[list[Plain], bytes]:
        """Play the recording.

        :return: what the session reported and what it sent.
        """
        session = YamuxSession(self.role, YamuxLimits(max_window=W))
        streams: dict[int, Stream] = {}
        log: list[Plain] = []
        sent = b""
        rest = b""
        for now, way, content in recording(self.name):
            if way == self.own:
                rest = self.do(session, streams, rest + (content or b""), now)
            elif content is None:
                log += plain(session.receive_eof())
            else:
                for piece in cut(content):
                    events = session.receive_data(piece, now)
                    for event in events:
                        stream = getattr(event, "stream", None)
                        if stream is not None:
                            streams[stream.id] = stream
                    log += plain(events)
            sent += drain(session)
        if rest:
            raise AssertionError("the recording ends inside a frame")
        return log, sent

    def do(self, session: YamuxSession, streams: dict[int, Stream], own: bytes, now: float) -> bytes:
        """Do what led to the frames of the own side, as far as they are whole; return the rest."""
        pos = 0
        while len(own) - pos >= HEADER_SIZE:
            kind, flags, stream_id, length = HEADER.unpack_from(own, pos)
            if kind == DATA and len(own) - pos < HEADER_SIZE + length:
                break
            pos += HEADER_SIZE
            if flags & SYN and kind == WINDOW:
                streams[stream_id] = session.open()
            if flags & ACK and kind == WINDOW:
                session.accept(streams[stream_id])
            if kind == DATA:
                session.send(streams[stream_id], own[pos : pos + length])
                pos += length
            elif kind == WINDOW and length:
                session.consumed(streams[stream_id], length, now)
            elif kind == PING and flags & SYN:
                session.ping(now)
            elif kind == GO_AWAY:
                session.go_away(length)
            if flags & FIN:
                session.finish(streams[stream_id])
            if flags & RST:
                session.reset(streams[stream_id])
        return own[pos:]

    def expected(self) -> tuple[dict[int, list[Plain]], dict[int, list[tuple[int, int, object]]]]:
        """Return the events and the frames that the recording leads to, by stream."""
        heard: dict[int, list[Plain]] = {}
        for kind, flags, stream_id, value in frames(self.joined(self.peer)):
            log = heard.setdefault(stream_id if kind in (DATA, WINDOW) else 0, [])
            if kind == DATA and value:
                log.append(("data", stream_id, value))
            elif kind == WINDOW and flags & SYN:
                log.append(("opened", stream_id, None))
            elif kind == GO_AWAY:
                log.append(("go away", 0, None))
            if flags & FIN and kind == WINDOW:
                log.append(("finished", stream_id, None))
        return {key: joined(log) for key, log in heard.items()}, by_stream(self.joined(self.own))

    def joined(self, way: str) -> bytes:
        return b"".join(content or b"" for _, there, content in recording(self.name) if there == way)


def joined(log: list[Plain]) -> list[Plain]:
    out: list[Plain] = []
    for entry in log:
        if out and entry[0] == "data" == out[-1][0]:
            out[-1] = ("data", entry[1], out[-1][2] + entry[2])
        else:
            out.append(entry)
    return out


def by_stream(sent: bytes) -> dict[int, list[tuple[int, int, object]]]:
    out: dict[int, list[tuple[int, int, object]]] = {}
    for kind, flags, stream_id, value in frames(sent):
        key = stream_id if kind in (DATA, WINDOW) else -1 if kind == PING and flags & ACK else 0
        log = out.setdefault(key, [])
        if kind == DATA and log and log[-1][:2] == (DATA, flags) and isinstance(value, bytes):
            log[-1] = (DATA, flags, log[-1][2] + value)
        else:
            log.append((kind, flags, value))
    return out


def apart(log: list[tuple[int, int, object]]) -> tuple[list[tuple[int, int, object]], list[object]]:
    credit = [value for kind, flags, value in log if kind == WINDOW and not flags]
    return [frame for frame in log if frame[0] != WINDOW or frame[1]], credit


class CaptureTests(SynchronousTestCase):
    def check(self, name: str, role: Role, cuts: Iterator[Cut]) -> None:
        replay = Replay(name, role)
        heard, said = replay.expected()
        ended = any(content is None and way == replay.peer for _, way, content in recording(name))
        for cut in cuts:
            log, sent = replay.run(cut)
            got: dict[int, list[Plain]] = {}
            for entry in log:
                if entry[0] not in ("pong", "closed"):
                    got.setdefault(entry[1], []).append(entry)
            self.assertEqual(
                {key: value for key, value in heard.items() if value},
                {key: joined(value) for key, value in got.items()},
                name,
            )
            self.compare(said, by_stream(sent))
            self.assertEqual(ended, ("closed", 0, None) in log)

    def compare(
        self, theirs: dict[int, list[tuple[int, int, object]]], ours: dict[int, list[tuple[int, int, object]]]
    ) -> None:
        self.assertEqual(set(theirs), set(ours))
        for key, frames_there in theirs.items():
            there, credit_there = apart(frames_there)
            here, credit_here = apart(ours[key])
            self.assertEqual(there, here)
            self.assertEqual(credit_there[: len(credit_here)], credit_here)
            self.assertLessEqual(len(credit_there) - len(credit_here), 1)

    def test_recordings_are_understood_as_tcp_delivered_them(self) -> None:
        for name in NAMES:
            for role in Role:
                self.check(name, role, iter([whole]))

    def test_recordings_are_understood_byte_by_byte(self) -> None:
        for name in NAMES:
            if name not in BIG:
                for role in Role:
                    self.check(name, role, iter([one_by_one]))

    def test_recordings_are_understood_split_at_every_position(self) -> None:
        for name in NAMES:
            if name not in BIG:
                longest = max(len(content or b"") for _, _, content in recording(name))
                for role in Role:
                    self.check(name, role, (in_two(place) for place in range(1, longest)))

    def test_large_recordings_are_understood_split_at_random_positions(self) -> None:
        for name in sorted(BIG):
            for role in Role:
                self.check(name, role, (at_random(seed) for seed in range(3)))


def whole(content: bytes) -> Iterator[bytes]:
    yield content


def one_by_one(content: bytes) -> Iterator[bytes]:
    return pieces(content, range(len(content)))


def in_two(place: int) -> Cut:
    return lambda content: pieces(content, [place])


def at_random(seed: int) -> Cut:
    source = random.Random(seed)

    def cut(content: bytes) -> Iterator[bytes]:
        return pieces(content, [source.randrange(len(content)) for _ in range(len(content) // 200 + 1)])

    return cut
