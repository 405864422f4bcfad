"""Frames by hand, events as plain values, and two connected sessions."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Iterator

from pico.wire.events import Failed
from pico.wire.yamux.session import Role, YamuxSession
from pico.wire.yamux.stream import (
    ACK,
    DATA,
    FIN,
    GO_AWAY,
    HEADER,
    PING,
    RST,
    SYN,
    WINDOW,
    DataReceived,
    Event,
    FinishSent,
    GoAwayReceived,
    PongReceived,
    QueueDrained,
    SentEvent,
    SessionClosed,
    Stream,
    StreamFinished,
    StreamOpened,
    YamuxLimits,
    YamuxStreamReset,
)

W = 262_144

#: An event as a value: its kind, the stream's id (0 for the session), and what else it says.
Plain = tuple[str, int, object]


def window(stream_id: int, increment: int = 0, flags: int = 0) -> bytes:
    return HEADER.pack(WINDOW, flags, stream_id, increment)


def data(stream_id: int, payload: bytes, flags: int = 0) -> bytes:
    return HEADER.pack(DATA, flags, stream_id, len(payload)) + payload


def syn(stream_id: int) -> bytes:
    return window(stream_id, 0, SYN)


def ack(stream_id: int) -> bytes:
    return window(stream_id, 0, ACK)


def fin(stream_id: int) -> bytes:
    return window(stream_id, 0, FIN)


def rst(stream_id: int) -> bytes:
    return window(stream_id, 0, RST)


def ping(value: int) -> bytes:
    return HEADER.pack(PING, SYN, 0, value)


def pong(value: int) -> bytes:
    return HEADER.pack(PING, ACK, 0, value)


def go_away(code: int = 0) -> bytes:
    return HEADER.pack(GO_AWAY, 0, 0, code)


def frames(data: bytes) -> list[tuple[int, int, int, int | bytes]]:
    """Parse complete frames into (type, flags, stream id, length or payload)."""
    found: list[tuple[int, int, int, int | bytes]] = []
    pos = 0
    while pos < len(data):
        kind, flags, stream_id, length = HEADER.unpack_from(data, pos)
        pos += HEADER.size
        if kind == DATA:
            found.append((kind, flags, stream_id, data[pos : pos + length]))
            pos += length
        else:
            found.append((kind, flags, stream_id, length))
    if pos != len(data):
        raise AssertionError("bytes behind the last whole frame")
    return found


def plain(events: Iterable[Event | SentEvent]) -> list[Plain]:
    """Turn events into values, joining consecutive data of a stream."""
    out: list[Plain] = []
    for event in events:
        if isinstance(event, DataReceived):
            if out and out[-1][:2] == ("data", event.stream.id):
                out[-1] = ("data", event.stream.id, out[-1][2] + event.data)
            else:
                out.append(("data", event.stream.id, event.data))
        elif isinstance(event, StreamOpened):
            out.append(("opened", event.stream.id, None))
        elif isinstance(event, StreamFinished):
            out.append(("finished", event.stream.id, None))
        elif isinstance(event, YamuxStreamReset):
            out.append(("reset", event.stream.id, event.cause.name))
        elif isinstance(event, PongReceived):
            out.append(("pong", 0, event.rtt))
        elif isinstance(event, GoAwayReceived):
            out.append(("go away", 0, None))
        elif isinstance(event, SessionClosed):
            out.append(("closed", 0, None))
        elif isinstance(event, Failed):
            out.append(("failed", 0, (event.error.code, event.error.reason)))
        elif isinstance(event, FinishSent):
            out.append(("fin sent", event.stream.id, None))
        elif isinstance(event, QueueDrained):
            out.append(("drained", event.stream.id, None))
    return out


def drain(session: YamuxSession, limit: int = W) -> bytes:
    out = b""
    while True:
        more = session.data_to_send(limit)
        if not more:
            return out
        out += more


def pieces(data: bytes, cuts: Iterable[int]) -> Iterator[bytes]:
    last = 0
    for cut in sorted({cut for cut in cuts if 0 < cut < len(data)}):
        yield data[last:cut]
        last = cut
    if last < len(data):
        yield data[last:]


class End:
    """One session of a pair, and what its user sent and received."""

    def __init__(self, role: Role, limits: YamuxLimits) -> None:
        self.session = YamuxSession(role, limits)
        self.received: dict[int, bytearray] = {}
        self.sent: dict[int, bytearray] = {}
        self.streams: dict[int, Stream] = {}
        self.finished: set[int] = set()
        self.finishing: set[int] = set()
        self.reset: dict[int, str] = {}
        self.failed: str | None = None
        self.flying = b""
        self.log: list[Plain] = []

    def open(self) -> Stream:
        stream = self.session.open()
        self._remember(stream)
        return stream

    def send(self, stream: Stream, payload: bytes) -> None:
        self.session.send(stream, payload)
        self.sent[stream.id] += payload

    def finish(self, stream: Stream) -> None:
        self.session.finish(stream)
        self.finishing.add(stream.id)

    def take(self, events: Iterable[Event]) -> None:
        for event in events:
            self.log += plain([event])
            if isinstance(event, StreamOpened):
                self._remember(event.stream)
            elif isinstance(event, DataReceived):
                if event.stream.id in self.finished or event.stream.id in self.reset:
                    raise AssertionError("data behind the end of a stream")
                self.received[event.stream.id] += event.data
            elif isinstance(event, StreamFinished):
                if event.stream.id in self.finished:
                    raise AssertionError("a stream ended twice")
                self.finished.add(event.stream.id)
            elif isinstance(event, YamuxStreamReset):
                self.reset[event.stream.id] = event.cause.name
            elif isinstance(event, Failed):
                self.failed = event.error.reason

    def _remember(self, stream: Stream) -> None:
        self.streams[stream.id] = stream
        self.received[stream.id] = bytearray()
        self.sent[stream.id] = bytearray()


class Pair:
    """Two sessions, and the bytes in flight between them."""

    def __init__(
        self,
        client: YamuxLimits | None = None,
        server: YamuxLimits | None = None,
        *,
        seed: int = 0,
        size_of_pieces: Callable[[random.Random], int] | None = None,
    ) -> None:
        self.client = End(Role.CLIENT, client or YamuxLimits())
        self.server = End(Role.SERVER, server or YamuxLimits())
        self.now = 0.0
        self._random = random.Random(seed)
        self._size = size_of_pieces

    def flush(self, end: End, limit: int = W) -> bool:
        """Send one batch of frames."""
        data = end.session.data_to_send(limit)
        end.flying += data
        end.session.take_sent()
        return bool(data)

    def carry(self, end: End, size: int | None = None) -> None:
        """Deliver bytes that `end` has sent."""
        other = self.server if end is self.client else self.client
        data = end.flying if size is None else end.flying[:size]
        end.flying = end.flying[len(data) :]
        while data:
            step = self._size(self._random) if self._size is not None else len(data)
            other.take(other.session.receive_data(data[:step], self.now))
            data = data[step:]

    def settle(self) -> None:
        """Deliver everything until both sides are idle."""
        while True:
            busy = False
            for end in (self.client, self.server):
                while self.flush(end):
                    busy = True
                self.carry(end)
            if not busy:
                return

    def consume_all(self, end: End) -> int:
        total = 0
        for stream in list(end.streams.values()):
            size = stream.unconsumed
            if size:
                end.session.consumed(stream, size, self.now)
                total += size
        return total


OVER = ("failed", 0, (1, "receive window exceeded"))
TWICE = ("failed", 0, (1, "unexpected flag"))
DUPLICATE = ("failed", 0, (1, "duplicate stream initiated"))
WRONG_SIDE = ("failed", 0, (1, "stream id of the wrong side"))


def server(limits: YamuxLimits | None = None) -> YamuxSession:
    return YamuxSession(Role.SERVER, limits or YamuxLimits())


def accepted(session: YamuxSession, stream_id: int = 1) -> Stream:
    session.receive_data(syn(stream_id), 0.0)
    stream = session.streams[stream_id]
    session.accept(stream)
    drain(session)
    return stream


def joined(log: list[Plain]) -> list[Plain]:
    out: list[Plain] = []
    for entry in log:
        if out and entry[0] == "data" and out[-1][:2] == entry[:2]:
            out[-1] = (entry[0], entry[1], out[-1][2] + entry[2])
        else:
            out.append(entry)
    return out
