"""Frames and streams of a yamux session, the events about them, and the queue of outgoing frames.

A frame begins with a header (spec, "Framing")::

     0        1        2                 4                                 8                                12
    +--------+--------+-----------------+---------------------------------+---------------------------------+
    | version| type   | flags           | stream id                       | length                          |
    +--------+--------+-----------------+---------------------------------+---------------------------------+

Numbers are big-endian. ``length`` is the size of the payload of a Data frame, the credit in a Window Update, an opaque
value in a Ping and the error code in a Go Away. Only Data frames have a payload.

The version is always 0, so version and type are read as one 16-bit number: anything above :data:`GO_AWAY` has another
version or an unknown type.
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from pico.wire.events import Failed, Value
from pico.wire.yamux.path import QUEUE_SECONDS

#: Version and type, flags, stream id, length.
HEADER: Final = struct.Struct("!HHII")
HEADER_SIZE: Final = HEADER.size

DATA: Final = 0
WINDOW: Final = 1
PING: Final = 2
GO_AWAY: Final = 3

SYN: Final = 1
ACK: Final = 2
FIN: Final = 4
RST: Final = 8

#: Pico's flag for the Window Update with a SYN, whose ``length`` then names a :class:`StreamGroup` instead of a credit.
GROUPED: Final = 16

#: The window of a new stream, in both directions (spec, "Flow Control").
INITIAL_WINDOW: Final = 262_144


class GoAwayCode(enum.IntEnum):
    """Why a session accepts no more streams (spec, "Go Away"). Codes from 256 on are Pico's."""

    NORMAL = 0
    PROTOCOL_ERROR = 1
    INTERNAL_ERROR = 2
    TOKEN_EXPIRED = 256
    TOKEN_REVOKED = 257


#: The explanations of why a tunnel was closed, for Pico's own Go Away codes.
GO_AWAY_REASONS: Final[Mapping[int, str]] = {
    GoAwayCode.TOKEN_EXPIRED: "its token has expired",
    GoAwayCode.TOKEN_REVOKED: "its token is no longer accepted",
}


@dataclass(frozen=True)
class YamuxLimits:
    """The resource limits of a yamux session. A peer that exceeds ``max_pings_per_second`` or ``max_control`` commits a
    protocol error.

    :ivar max_window: how far a stream's receive window may grow, in bytes; up to 262144 it never grows.
    :ivar max_growth: how far the windows of all open streams may grow together, in bytes.
    :ivar max_streams: open streams, in both directions.
    :ivar max_unaccepted: streams opened by the peer and not accepted yet; more are reset.
    :ivar max_unacked: streams opened by us that the peer has not accepted yet; more are not opened. Each
        :class:`StreamGroup` has this limit for itself.
    :ivar max_buffered: bytes received and not consumed, over all streams; beyond, the stream that holds most is reset.
    :ivar max_frame: payload bytes of a Data frame that we send, which is one turn of a stream.
    :ivar last_stream_id: no stream is opened from this id on.
    :ivar max_pings_per_second: pings of the peer.
    :ivar max_control: frames queued in response to the peer (pongs, resets, credit) while it does not read.
    :ivar max_queue_seconds: how much data a paced session lets wait in the kernel and on the line.
    """

    max_window: int = 4 * 1024 * 1024
    max_streams: int = 100_000
    max_unaccepted: int = 256
    max_unacked: int = 256
    max_buffered: int = 256 * 1024 * 1024
    max_frame: int = 65_536
    last_stream_id: int = 2**32 - 2
    max_pings_per_second: int = 100
    max_control: int = 65_536
    max_growth: int = 2**60
    max_queue_seconds: float = QUEUE_SECONDS


DEFAULT_LIMITS: Final = YamuxLimits()


class State(enum.Enum):
    """Which directions of a stream are open."""

    OPEN = "both directions are open"
    FINISHING = "our FIN is queued"
    HALF_CLOSED_LOCAL = "our FIN was sent"
    HALF_CLOSED_REMOTE = "the peer's FIN was received"
    CLOSING = "the peer's FIN was received, ours is queued"
    CLOSED = "both FINs have passed"
    RESET = "the stream was reset"

    # Members are singletons. The inherited hash is a Python function, slower than the rest of a table look-up.
    __hash__ = object.__hash__


class Step(enum.Enum):
    """An event that moves a stream to its next state. In addition, a stream can be reset in every state."""

    FINISH = "finish() was called"
    FIN_SENT = "our FIN was sent"
    FIN_RECEIVED = "the peer's FIN was received"

    __hash__ = object.__hash__


#: The valid state transitions. Any other FIN_RECEIVED is a protocol error, and any other FINISH is a bug in the caller.
TRANSITIONS: dict[tuple[State, Step], State] = {
    (State.OPEN, Step.FINISH): State.FINISHING,
    (State.OPEN, Step.FIN_RECEIVED): State.HALF_CLOSED_REMOTE,
    (State.FINISHING, Step.FIN_SENT): State.HALF_CLOSED_LOCAL,
    (State.FINISHING, Step.FIN_RECEIVED): State.CLOSING,
    (State.HALF_CLOSED_LOCAL, Step.FIN_RECEIVED): State.CLOSED,
    (State.HALF_CLOSED_REMOTE, Step.FINISH): State.CLOSING,
    (State.CLOSING, Step.FIN_SENT): State.CLOSED,
}


class Opening(enum.Enum):
    """How far the handshake of a stream is (spec, "Opening a Stream")."""

    SYN_SENT = "opened by us, not accepted yet"
    SYN_RECEIVED = "opened by the peer, not accepted yet"
    ESTABLISHED = "accepted"


class StreamGroup:
    """The streams of one endpoint, in a session that several endpoints share.

    :ivar owner: an arbitrary object that the session's caller associates with the group.
    :ivar received: the bytes of payload that have arrived.
    :ivar sent: the bytes of payload that were queued for sending.
    :ivar unacked: the number of streams that we have opened, and that the peer has not accepted yet.
    """

    __slots__ = ("id", "owner", "received", "sent", "streams", "unacked")

    def __init__(self, group_id: int) -> None:
        self.id = group_id
        self.owner: object = None
        self.received = 0
        self.sent = 0
        self.streams: dict[Stream, None] = {}
        self.unacked = 0


class Stream:
    """State of one stream. Only its :class:`pico.wire.yamux.session.YamuxSession` changes it, except for ``owner``.

    Flow control invariant: ``window`` is ``receive_window`` plus ``unconsumed`` plus what was consumed and not credited
    yet. A payload counts as soon as its frame's header was read.

    :ivar owner: an arbitrary object that the session's caller associates with the stream.
    :ivar send_window: bytes that we may still send.
    :ivar queue: data waiting for the window or its turn; ``queued`` bytes.
    :ivar window: the size of our receive window.
    :ivar receive_window: bytes that the peer may still send.
    :ivar unconsumed: bytes received and not passed to :meth:`pico.wire.yamux.session.YamuxSession.consumed` yet.
    :ivar flags: the flags for the next frame of this stream: ACK, or none.
    :ivar scheduled: whether the stream is in :attr:`Outbound.ready`.
    :ivar notify_at: report :class:`QueueDrained` when no more bytes than this are queued; -1 for never.
    :ivar credited_at: when credit was last given, to measure how fast the window is used.
    :ivar accepted_at: when the peer last sent a window update, which shows that its application has read data.
    """

    __slots__ = (
        "accepted_at",
        "credited_at",
        "flags",
        "group",
        "id",
        "notify_at",
        "opening",
        "owner",
        "queue",
        "queued",
        "receive_window",
        "scheduled",
        "send_window",
        "state",
        "unconsumed",
        "window",
    )

    def __init__(self, stream_id: int, opening: Opening, now: float) -> None:
        self.id = stream_id
        self.opening = opening
        self.state = State.OPEN
        self.owner: object = None
        self.send_window = INITIAL_WINDOW
        self.queue: list[bytes | memoryview] = []
        self.queued = 0
        self.window = INITIAL_WINDOW
        self.receive_window = INITIAL_WINDOW
        self.unconsumed = 0
        self.flags = 0
        self.group: StreamGroup | None = None
        self.scheduled = False
        self.notify_at = -1
        self.credited_at = now
        self.accepted_at = now

    @property
    def acked(self) -> bool:
        """Whether the stream was accepted: by an ACK, or by any other use of it."""
        return self.opening is Opening.ESTABLISHED

    def advance(self, step: Step) -> bool:
        """Apply a state transition, and return whether the current state allowed it."""
        following = TRANSITIONS.get((self.state, step))
        if following is None:
            return False
        self.state = following
        return True

    def __repr__(self) -> str:
        return f"<Stream {self.id} {self.state.name} {self.opening.name}>"


class ResetCause(enum.Enum):
    """Why a stream was reset other than by :meth:`pico.wire.yamux.session.YamuxSession.reset`."""

    PEER = "reset by the peer"
    #: The peer reset the stream before it accepted it, so it has processed nothing.
    REFUSED = "refused by the peer"
    #: The session exceeded its limit on unconsumed data and reset this stream, which held the most.
    OVERFLOW = "too much unconsumed data"


class StreamEvent(Value):
    """Base of the events about one stream."""

    __match_args__ = ("stream",)
    __slots__ = __match_args__

    def __init__(self, stream: Stream) -> None:
        self.stream = stream


class StreamOpened(StreamEvent):
    """The peer opened a stream: accept or reset it."""

    __slots__ = ()


class DataReceived(Value):
    """Data arrived. Call ``consumed`` once it was processed."""

    __match_args__ = ("stream", "data")
    __slots__ = __match_args__

    def __init__(self, stream: Stream, data: bytes) -> None:
        self.stream = stream
        self.data = data


class StreamFinished(StreamEvent):
    """The peer sends no more data. If our direction had ended before, the stream is ``CLOSED``."""

    __slots__ = ()


class YamuxStreamReset(Value):
    """The stream is gone in both directions; further calls on it do nothing."""

    __match_args__ = ("stream", "cause")
    __slots__ = __match_args__

    def __init__(self, stream: Stream, cause: ResetCause) -> None:
        self.stream = stream
        self.cause = cause

    @property
    def refused(self) -> bool:
        """Whether the peer never accepted the stream, so that a retry elsewhere is safe."""
        return self.cause is ResetCause.REFUSED


class PongReceived(Value):
    """Our last ping was answered.

    :ivar rtt: the round-trip time in seconds.
    """

    __match_args__ = ("rtt",)
    __slots__ = __match_args__

    def __init__(self, rtt: float) -> None:
        self.rtt = rtt


class GoAwayReceived(Value):
    """The peer accepts no new streams; existing ones continue. Reported once."""

    __slots__ = ()


class SessionClosed(Value):
    """The peer closed the connection, and with it every stream."""

    __slots__ = ()


#: What ``receive_data`` and ``receive_eof`` return.
Event = (
    DataReceived
    | StreamOpened
    | StreamFinished
    | YamuxStreamReset
    | PongReceived
    | GoAwayReceived
    | SessionClosed
    | Failed
)


class FinishSent(StreamEvent):
    """Our FIN was sent. If the peer's had been received before, the stream is ``CLOSED``."""

    __slots__ = ()


class QueueDrained(StreamEvent):
    """A stream's queue has shrunk to the size that ``notify`` was called with."""

    __slots__ = ()


#: What ``take_sent`` returns.
SentEvent = FinishSent | QueueDrained


_pack: Final = HEADER.pack
_FINISHING: Final[State] = State.FINISHING
_CLOSING: Final[State] = State.CLOSING
_RESET: Final[State] = State.RESET


class Outbound:
    """Outgoing frames: those of the session first, then the streams' data in round-robin order.

    - A stream is in ``ready`` (and ``scheduled``) exactly if it may send: it has data and window, or only its FIN is
      left. If it was reset since, it is skipped.
    - Frames without payload (``control``) overtake data, except for a FIN, which follows the stream's last byte.
    - A FIN is never a flag on a Data frame, because a Go reader may then see the end before the data. An ACK is a flag
      on the next frame of its stream.

    :ivar acks: accepted streams whose ACK was not sent yet.
    :ivar control: packed frames without payload.
    :ivar max_frame: the largest payload of a Data frame, in bytes.
    :ivar ready: streams that may send, in order.
    :ivar drained: events for :meth:`pico.wire.yamux.session.YamuxSession.take_sent`.
    :ivar finished: streams whose FIN was sent.
    """

    __slots__ = ("acks", "control", "drained", "finished", "max_frame", "ready")

    def __init__(self, max_frame: int) -> None:
        self.max_frame = max_frame
        self.acks: list[Stream] = []
        self.control: list[bytes] = []
        self.drained: list[QueueDrained] = []
        self.finished: list[Stream] = []
        self.ready: list[Stream] = []

    def schedule(self, stream: Stream) -> None:
        """Add a stream to the round-robin send queue, unless it is already queued."""
        if not stream.scheduled:
            stream.scheduled = True
            self.ready.append(stream)

    def clear(self) -> None:
        self.acks = []
        self.control = []
        self.ready = []

    def take(self, limit: int) -> list[bytes | memoryview]:
        """Take frames, as buffers to send one after the other. No frame is begun after ``limit`` bytes."""
        if self.acks:
            self.queue_acks(every=False)
        out: list[bytes | memoryview] = [*self.control]
        if out:
            self.control = []
        ready = self.ready
        if not ready:
            return out
        total = len(out) * HEADER_SIZE
        max_frame = self.max_frame
        again: list[Stream] = []
        while True:
            for position, stream in enumerate(ready, 1):
                queued = stream.queued
                if queued:
                    size = stream.send_window
                    if size > max_frame:
                        size = max_frame
                    if size > queued:
                        size = queued
                    out.append(_pack(DATA, stream.flags, stream.id, size))
                    if size == queued:
                        out += stream.queue
                        stream.queue.clear()
                    else:
                        _move(stream.queue, size, out)
                    queued -= size
                    stream.flags = 0
                    stream.queued = queued
                    stream.send_window -= size
                    total += size + HEADER_SIZE
                    if queued <= stream.notify_at:
                        stream.notify_at = -1
                        self.drained.append(QueueDrained(stream))
                if queued and stream.send_window:
                    again.append(stream)
                else:
                    stream.scheduled = False
                    state = stream.state
                    if (state is _FINISHING or state is _CLOSING) and not queued:
                        out.append(_pack(WINDOW, stream.flags | FIN, stream.id, 0))
                        total += HEADER_SIZE
                        stream.flags = 0
                        stream.advance(Step.FIN_SENT)
                        self.finished.append(stream)
                if total >= limit:
                    self.ready = ready[position:] + again
                    return out
            if not again:
                self.ready = again
                return out
            ready = again
            again = []

    def queue_acks(self, *, every: bool) -> None:
        """Queue the ACKs that no other frame of their stream will carry.

        :param every: whether to queue the other ACKs too, because the data of their streams may have to wait.
        """
        for stream in self.acks:
            if stream.flags and (every or not stream.scheduled) and stream.state is not _RESET:
                self.control.append(_pack(WINDOW, stream.flags, stream.id, 0))
                stream.flags = 0
        self.acks = []


def _move(queue: list[bytes | memoryview], size: int, out: list[bytes | memoryview]) -> None:
    """Move ``size`` bytes from ``queue``, which holds more, to ``out`` without copying."""
    whole = 0
    for chunk in queue:
        length = len(chunk)
        if length > size:
            if size:
                view = memoryview(chunk)
                out.append(view[:size])
                queue[whole] = view[size:]
            break
        out.append(chunk)
        size -= length
        whole += 1
    del queue[:whole]
