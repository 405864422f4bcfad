"""A yamux session: bytes in, events out; calls in, frames out.

- A stream is in ``streams`` from its SYN until both FINs have passed or it is reset. Data received on it may outlive
  it, and counts in ``buffered`` until it is consumed.
- Windows and limits are checked when a frame's header was read, against the length that it declares. So neither the
  events (apart from how data is split) nor the limits depend on how the input was split.

What the specification leaves open; :class:`~pico.wire.yamux.stream.YamuxLimits` has the limits:

- A stream begins with an empty Window Update with SYN, and data follows without waiting for the ACK, as in Piko. The
  ACK is on the next frame of the stream, or on an empty Window Update. It may be late, or never come if our FIN was
  faster. Data, window updates and FIN count as one, because Go peers may omit it.
- A FIN is on an empty Window Update after the last byte.
- A window doubles while it is used up in less than four round trips. Updates are sent when data is consumed, in steps
  of at least half a window, or of 16 KiB if the last one is a second ago.
- Data frames have at most 64 KiB, and streams take turns. On a slow path, :mod:`pico.wire.yamux.pacer` makes the frames
  smaller and limits the data in flight.
- An unknown version or frame type, a duplicate SYN or FIN, a stream id of the wrong side, and more data than the window
  allows close the session with Go Away 1.
"""

from __future__ import annotations

import enum
from itertools import chain
from operator import attrgetter
from typing import Final

from pico.errors import LocalProtocolError, RemoteProtocolError, TunnelBusy, TunnelError
from pico.wire.events import Failed
from pico.wire.yamux.pacer import Pacer
from pico.wire.yamux.pings import GO_AWAY_PING, Pings
from pico.wire.yamux.stream import (
    ACK,
    DATA,
    DEFAULT_LIMITS,
    FIN,
    GO_AWAY,
    GO_AWAY_REASONS,
    GROUPED,
    HEADER,
    HEADER_SIZE,
    INITIAL_WINDOW,
    PING,
    RST,
    SYN,
    WINDOW,
    DataReceived,
    Event,
    FinishSent,
    GoAwayCode,
    GoAwayReceived,
    Opening,
    Outbound,
    PongReceived,
    ResetCause,
    SentEvent,
    SessionClosed,
    State,
    Step,
    Stream,
    StreamFinished,
    StreamGroup,
    StreamOpened,
    YamuxLimits,
    YamuxStreamReset,
)


class Role(enum.Enum):
    """The client, which dialled, opens streams with odd ids; the server with even ones."""

    CLIENT = 1
    SERVER = 2


_pack: Final = HEADER.pack
_unpack_from: Final = HEADER.unpack_from
_unconsumed: Final = attrgetter("unconsumed")

_OPEN: Final[State] = State.OPEN
_FINISHING: Final[State] = State.FINISHING
_HALF_CLOSED_LOCAL: Final[State] = State.HALF_CLOSED_LOCAL
_HALF_CLOSED_REMOTE: Final[State] = State.HALF_CLOSED_REMOTE
_CLOSING: Final[State] = State.CLOSING
_CLOSED: Final[State] = State.CLOSED
_RESET: Final[State] = State.RESET
_SYN_SENT: Final[Opening] = Opening.SYN_SENT
_SYN_RECEIVED: Final[Opening] = Opening.SYN_RECEIVED
_ESTABLISHED: Final[Opening] = Opening.ESTABLISHED

#: A window grows if it is used up in fewer round trips than this.
_GROW_WITHIN: Final = 4

#: A window update for less than half a window is sent after this many seconds, so that the peer knows that a slow
#: reader is still making progress.
_SLOW: Final = 1.0
_SLOW_CREDIT: Final = 16_384


class YamuxSession:
    """One side of a session. The caller transports bytes and passes the time; nothing here blocks or calls back.

    After a protocol error, the end of the connection or a go-away other than 0 the session is ``closed``: input is
    ignored, calls on streams do nothing, and :meth:`open` raises. Calls on a stream that was reset also do nothing,
    because its user may not know yet.

    :ivar streams: open streams by id; read-only.
    :ivar buffered: bytes received and not consumed.
    :ivar closed: whether the session is over.
    :ivar going_away: whether we told the peer to open no more streams.
    :ivar go_away_received: whether the peer has confirmed our GOAWAY. All streams that it opened earlier have then
        arrived.
    :ivar pacer: the pacer; ``None`` if pacing is turned off, or the path is too short to need it.
    :ivar remote_going_away: whether the peer has told us to open no more streams.
    """

    __slots__ = (
        "_finish_after",
        "_growth",
        "_into",
        "_left",
        "_limits",
        "_next_id",
        "_now",
        "_out",
        "_pings",
        "_refuses",
        "_rest",
        "_unaccepted",
        "_unacked",
        "_unread",
        "buffered",
        "closed",
        "go_away_received",
        "going_away",
        "groups",
        "pacer",
        "remote_going_away",
        "streams",
    )

    def __init__(self, role: Role, limits: YamuxLimits = DEFAULT_LIMITS, *, pacing: bool = False) -> None:
        self._limits = limits
        self._next_id = role.value
        self._now = 0.0
        self._pings = Pings(limits.max_pings_per_second)
        self.streams: dict[int, Stream] = {}
        # Closed streams with unconsumed data.
        self._unread: dict[Stream, None] = {}
        self._unaccepted = 0
        self._unacked = 0
        # The bytes by which the windows of the open streams have grown.
        self._growth = 0
        # Reading: an incomplete header; or the rest of a payload, its stream (None discards it), and whether its frame
        # had a FIN.
        self._rest = b""
        self._left = 0
        self._into: Stream | None = None
        self._finish_after = False
        self._out = Outbound(limits.max_frame)
        self.buffered = 0
        self.closed = False
        self.go_away_received = False
        self.going_away = False
        #: The groups that have an owner or a stream, by ID.
        self.groups: dict[int, StreamGroup] = {}
        self.pacer = Pacer(self._out, limits.max_queue_seconds) if pacing else None
        self.remote_going_away = False
        #: Whether new streams of the peer are reset.
        self._refuses = False

    @property
    def rtt(self) -> float | None:
        """The round-trip time in seconds, once a ping was answered."""
        return self._pings.rtt

    @property
    def latest_rtt(self) -> float:
        """The seconds that the most recently answered ping has taken; 0 before the first."""
        return self._pings.latest

    @property
    def ids_left(self) -> int:
        """How many streams can still be opened before the session must be replaced."""
        return max(0, (self._limits.last_stream_id - self._next_id + 1) // 2)

    @property
    def busy(self) -> bool:
        """Whether the peer must accept some of our streams before another can be opened."""
        return self._unacked >= self._limits.max_unacked

    @property
    def wants_to_send(self) -> bool:
        """Whether :meth:`data_to_send` would return anything."""
        out = self._out
        return bool(out.control or out.ready or out.acks)

    # Receiving

    def receive_data(self, data: bytes, now: float) -> list[Event]:
        """Parse bytes from the peer, split anywhere.

        :param now: seconds on a monotonic clock.
        """
        closed = self.closed  # mypy would take the attribute itself for false from here on
        if closed:
            return []
        self._now = now
        if self._rest:
            data = self._rest + data
            self._rest = b""
        events: list[Event] = []
        end = len(data)
        pos = self._continue_payload(data, events) if self._left else 0
        streams = self.streams
        while end - pos >= HEADER_SIZE:
            header: tuple[int, int, int, int] = _unpack_from(data, pos)  # types make compiled code faster
            kind, flags, stream_id, length = header
            pos += HEADER_SIZE
            if kind > WINDOW:
                self._session_frame(kind, flags, length, now, events)
                if self.closed:
                    return events
                continue
            stream = streams.get(stream_id)
            finished = False
            if flags:
                stream = self._apply_flags(stream, stream_id, flags, events)
                if self.closed:
                    return events
                finished = flags & FIN != 0 and stream is not None
                if flags & GROUPED and flags & SYN and kind == WINDOW:
                    if stream is not None:
                        self._join(stream, self.group_of(length))
                    length = 0
            if kind == DATA:
                if stream is not None and length:
                    if length > stream.receive_window:
                        self._fail("receive window exceeded", events)
                        return events
                    stream.receive_window -= length
                    state = stream.state
                    if state is _OPEN or state is _FINISHING or state is _HALF_CLOSED_LOCAL:
                        if stream.opening is _SYN_SENT:
                            self._establish(stream)
                        stream.unconsumed += length
                        self.buffered += length
                        if stream.group is not None:
                            stream.group.received += length
                        if self.buffered > self._limits.max_buffered:
                            self._reset_largest(events)
                            if stream.state is _RESET:
                                stream = None
                    else:
                        # Data after its FIN, as a Go peer that writes and closes concurrently may send, is discarded.
                        stream = None
                left = length - (end - pos)
                if left <= 0:
                    if length:
                        if stream is not None:
                            events.append(DataReceived(stream, data[pos : pos + length]))
                        pos += length
                else:
                    if stream is not None and pos < end:
                        events.append(DataReceived(stream, data[pos:]))
                    self._left = left
                    self._into = stream
                    self._finish_after = finished
                    pos = end
                    break
            elif stream is not None and length:
                stream.send_window += length
                stream.accepted_at = now
                if stream.opening is _SYN_SENT:
                    self._establish(stream)
                if stream.queued:
                    self._out.schedule(stream)
            if finished and stream is not None:
                self._remote_finished(stream, events)
        if pos < end:
            self._rest = data[pos:]
        if len(self._out.control) > self._limits.max_control:
            self._fail("the peer does not read responses", events)
        return events

    def receive_eof(self) -> list[Event]:
        """Close the session because the underlying connection has ended, and return ``SessionClosed`` unless it was
        closed already. This is never a protocol error.
        """
        if self.closed:
            return []
        self._end()
        return [SessionClosed()]

    # Calls

    def group_of(self, group_id: int) -> StreamGroup:
        """Return the group with an ID, and create it if necessary."""
        group = self.groups.get(group_id)
        if group is None:
            group = self.groups[group_id] = StreamGroup(group_id)
        return group

    def release_group(self, group: StreamGroup) -> None:
        """Forget a group if it has neither an owner nor a stream."""
        if group.owner is None and not group.streams:
            self.groups.pop(group.id, None)

    def _join(self, stream: Stream, group: StreamGroup) -> None:
        stream.group = group
        group.streams[stream] = None

    def open(self, group: StreamGroup | None = None) -> Stream:
        """Open a stream; data may be sent at once.

        :raises TunnelBusy: if the peer must accept other streams first.
        :raises TunnelError: if the session cannot open more streams.
        """
        limits = self._limits
        if self.closed:
            raise TunnelError("the tunnel is closed")
        if self.remote_going_away:
            raise TunnelError("the other end of the tunnel takes no new streams")
        if self._next_id >= limits.last_stream_id:
            raise TunnelError("the tunnel has used up its stream ids")
        unacked = self._unacked if group is None else group.unacked
        if unacked >= limits.max_unacked:
            raise TunnelBusy("too many streams wait for the other end of the tunnel to accept them")
        if len(self.streams) >= limits.max_streams:
            raise TunnelError("the tunnel has too many streams")
        stream_id = self._next_id
        self._next_id = stream_id + 2
        stream = self.streams[stream_id] = Stream(stream_id, _SYN_SENT, self._now)
        if group is None:
            self._unacked += 1
            self._out.control.append(_pack(WINDOW, SYN, stream_id, 0))
        else:
            group.unacked += 1
            self._join(stream, group)
            self._out.control.append(_pack(WINDOW, SYN | GROUPED, stream_id, group.id))
        return stream

    def accept(self, stream: Stream) -> None:
        """Accept a stream that the peer opened; data may be sent afterwards."""
        if stream.state is _RESET:
            return
        if stream.opening is not _SYN_RECEIVED:
            raise LocalProtocolError("only a stream opened by the peer can be accepted, and only once")
        stream.opening = _ESTABLISHED
        self._unaccepted -= 1
        stream.flags = ACK
        self._out.acks.append(stream)

    def send(self, stream: Stream, data: bytes) -> None:
        """Queue data of any size, to be sent as the peer's window and the other streams allow."""
        state = stream.state
        if (state is not _OPEN and state is not _HALF_CLOSED_REMOTE) or stream.opening is _SYN_RECEIVED:
            if state is _RESET:
                return
            raise LocalProtocolError("data cannot be sent before accept() or after finish()")
        if not data:
            return
        stream.queue.append(data)
        stream.queued += len(data)
        if stream.group is not None:
            stream.group.sent += len(data)
        if not stream.scheduled and stream.send_window:
            stream.scheduled = True
            self._out.ready.append(stream)

    def finish(self, stream: Stream) -> None:
        """Close our direction once all queued data was sent, which ``FinishSent`` reports."""
        if stream.state is _RESET:
            return
        if stream.opening is _SYN_RECEIVED or not stream.advance(Step.FINISH):
            raise LocalProtocolError("a stream can be finished only once, and not before accept()")
        if not stream.queued:
            self._out.schedule(stream)

    def reset(self, stream: Stream) -> None:
        """Close both directions at once, and discard queued and unconsumed data."""
        if stream.state is _RESET or self.closed:
            return
        if stream.state is not _CLOSED:
            # Without its pending ACK, the peer would take the stream for refused, and send its request again.
            self._out.control.append(_pack(WINDOW, stream.flags | RST, stream.id, 0))
        self._drop(stream)

    def consumed(self, stream: Stream, size: int, now: float) -> None:
        """Credit processed bytes back to a stream's receive window. A window update is sent once half of the window is
        free, or periodically for a slow reader.
        """
        if stream.state is _RESET or self.closed:
            return
        unconsumed = stream.unconsumed - size
        if unconsumed < 0 or size < 0:
            raise LocalProtocolError("more was consumed than received")
        stream.unconsumed = unconsumed
        self.buffered -= size
        window = stream.window
        credit = window - unconsumed - stream.receive_window
        if credit + credit >= window or (credit >= _SLOW_CREDIT and now - stream.credited_at >= _SLOW):
            self._give_credit(stream, credit, now)
        if not unconsumed and stream.state is _CLOSED:
            self._unread.pop(stream, None)

    def notify(self, stream: Stream, size: int) -> None:
        """Report ``QueueDrained`` once, when no more than ``size`` bytes are left in a stream's queue."""
        stream.notify_at = size

    def ping(self, now: float) -> None:
        """Send a ping, unless one is in flight."""
        if self.closed:
            return
        value = self._pings.send(now)
        if value is not None:
            self._out.control.append(_pack(PING, SYN, 0, value))

    def go_away(self, code: int = GoAwayCode.NORMAL, *, refuse: bool = True, confirm: bool = False) -> None:
        """Tell the peer to open no more streams. Existing streams continue, and we may still open more.

        A code other than 0 ends the session.

        :param refuse: whether to reset streams that the peer opens before it receives this.
        :param confirm: whether to send a ping after the GOAWAY, whose pong sets ``go_away_received``.
        """
        if self.closed or (self.going_away and not code):
            return
        self.going_away = True
        self._refuses = refuse
        if code:
            self._end()
        self._out.control.append(_pack(GO_AWAY, 0, 0, code))
        if confirm:
            self._out.control.append(_pack(PING, SYN, 0, GO_AWAY_PING))

    # Sending

    def data_to_send(self, limit: int = 262_144) -> bytes:
        """Remove and return the next outgoing frames. Call this method until it returns nothing, then call
        :meth:`take_sent`.

        :param limit: no new frame is started once this many bytes have been collected.
        """
        return b"".join(self.pieces_to_send(limit))

    def pieces_to_send(self, limit: int = 262_144, now: float | None = None) -> list[bytes | memoryview]:
        """Like :meth:`data_to_send`, but as buffers to send one after the other: payload is not copied.

        :param now: the time, for the pacer, which may hold data back until more input has been received. Without the
            time, nothing is held back.
        """
        out = self._out
        pacer = self.pacer
        if pacer is None or now is None:
            pieces = out.take(limit)
        else:
            pieces = pacer.take(limit, now)
        if out.finished:
            for stream in out.finished:
                if stream.state is _CLOSED:
                    self._forget(stream)
        return pieces

    def take_sent(self) -> list[SentEvent]:
        """Return the events that sending has produced since the last call."""
        out = self._out
        if not out.finished and not out.drained:
            return []
        sent: list[SentEvent] = [*out.drained, *map(FinishSent, out.finished)]
        out.drained = []
        out.finished = []
        return sent

    # Internal: receiving

    def _continue_payload(self, data: bytes, events: list[Event]) -> int:
        """Consume the next part of a Data frame whose payload was split across reads, and return how many bytes of
        ``data`` belonged to it.
        """
        stream = self._into
        if stream is not None and stream.state is _RESET:
            stream = self._into = None
        left = self._left
        size = min(left, len(data))
        if stream is not None and size:
            events.append(DataReceived(stream, data[:size]))
        self._left = left = left - size
        if not left:
            self._into = None
            if stream is not None and self._finish_after:
                self._remote_finished(stream, events)
        return size

    def _session_frame(self, kind: int, flags: int, value: int, now: float, events: list[Event]) -> None:
        """Process a yamux Ping or Go Away frame, and append the resulting events. ``value`` is the frame's length
        field: the ping's ID or the error code.
        """
        if kind == PING:
            if not flags & SYN:
                self.go_away_received |= self.going_away and value == GO_AWAY_PING
                self._pong_received(value, now, events)
            elif self._pings.allow(now):
                self._out.control.append(_pack(PING, ACK, 0, value))
            else:
                self._fail("too many pings", events)
        elif kind != GO_AWAY:
            self._fail("invalid frame type" if kind < 0x100 else "invalid protocol version", events)
        elif value != GoAwayCode.NORMAL:
            self._end()
            reason = GO_AWAY_REASONS.get(value) or f"the peer ended the session with code {value}"
            events.append(Failed(RemoteProtocolError(value, reason)))
        elif not self.remote_going_away:
            self.remote_going_away = True
            events.append(GoAwayReceived())

    def _pong_received(self, value: int, now: float, events: list[Event]) -> None:
        rtt = self._pings.pong_received(value, now)
        if rtt is not None:
            events.append(PongReceived(rtt))
        elif self.pacer is not None and (rtt := self.pacer.pong_received(value, now)) is not None:
            self._pings.record(rtt)
            if self.pacer.is_local:
                self.pacer = None

    def _apply_flags(self, stream: Stream | None, stream_id: int, flags: int, events: list[Event]) -> Stream | None:
        """Apply SYN, ACK and RST, and check FIN, which takes effect after the payload.

        :return: the stream that the rest of the frame is for; ``None`` discards it.
        """
        if flags & SYN:
            stream = self._syn_received(stream, stream_id, events)
        if stream is None:
            return None
        if flags & ACK and stream.opening is _SYN_SENT:
            self._establish(stream)
        if flags & FIN and (stream.state is _HALF_CLOSED_REMOTE or stream.state is _CLOSING):
            self._fail("unexpected flag", events)
            return None
        if flags & RST:
            # A peer that accepts a stream sends an ACK first, but Piko does not once it has received our FIN.
            refused = stream.opening is _SYN_SENT and stream.state is not _HALF_CLOSED_LOCAL
            self._drop(stream)
            events.append(YamuxStreamReset(stream, ResetCause.REFUSED if refused else ResetCause.PEER))
            return None
        return stream

    def _syn_received(self, stream: Stream | None, stream_id: int, events: list[Event]) -> Stream | None:
        """Create and return the stream for a SYN. Return ``None`` if the stream is refused or the SYN is a protocol
        error.
        """
        if stream is not None:
            self._fail("duplicate stream initiated", events)
            return None
        if not stream_id or not (stream_id ^ self._next_id) & 1:
            self._fail("stream id of the wrong side", events)
            return None
        limits = self._limits
        if self._refuses or self._unaccepted >= limits.max_unaccepted or len(self.streams) >= limits.max_streams:
            self._out.control.append(_pack(WINDOW, RST, stream_id, 0))
            return None
        self._unaccepted += 1
        stream = self.streams[stream_id] = Stream(stream_id, _SYN_RECEIVED, self._now)
        events.append(StreamOpened(stream))
        return stream

    def _remote_finished(self, stream: Stream, events: list[Event]) -> None:
        if stream.opening is _SYN_SENT:
            self._establish(stream)
        stream.advance(Step.FIN_RECEIVED)
        if stream.state is _CLOSED:
            self._forget(stream)
        events.append(StreamFinished(stream))

    def _establish(self, stream: Stream) -> None:
        stream.opening = _ESTABLISHED
        self._count_answer(stream)

    def _count_answer(self, stream: Stream) -> None:
        """Note that a stream of ours no longer waits for the peer to accept it."""
        if stream.group is None:
            self._unacked -= 1
        else:
            stream.group.unacked -= 1

    def _reset_largest(self, events: list[Event]) -> None:
        """Reset the streams with the most unconsumed data, in the group that has the most, until the session's total is
        within ``max_buffered``.
        """
        while self.buffered > self._limits.max_buffered:
            by_group: dict[StreamGroup | None, list[Stream]] = {}
            for stream in chain(self.streams.values(), self._unread):
                by_group.setdefault(stream.group, []).append(stream)
            fullest = max(by_group.values(), key=lambda streams: sum(map(_unconsumed, streams)))
            largest = max(fullest, key=_unconsumed)
            self.reset(largest)
            events.append(YamuxStreamReset(largest, ResetCause.OVERFLOW))

    # Internal: sending

    def _give_credit(self, stream: Stream, credit: int, now: float) -> None:
        state = stream.state
        if state is not _OPEN and state is not _FINISHING and state is not _HALF_CLOSED_LOCAL:
            return  # the peer has sent its FIN
        window = stream.window
        limits = self._limits
        has_room = self.buffered <= limits.max_buffered // 2 and self._growth < limits.max_growth
        if window < limits.max_window and has_room:
            rtt = self._pings.rtt
            if rtt is None:
                self.ping(now)
            elif (now - stream.credited_at) * window < _GROW_WITHIN * rtt * credit:
                stream.window = min(window * 2, limits.max_window)
                credit += stream.window - window
                self._growth += stream.window - window
        stream.credited_at = now
        stream.receive_window += credit
        self._out.control.append(_pack(WINDOW, stream.flags, stream.id, credit))
        stream.flags = 0

    # Internal: closing

    def _forget(self, stream: Stream) -> None:
        """Remove a closed stream. Its unconsumed data still counts toward ``buffered``."""
        if self.streams.get(stream.id) is not stream:
            return
        del self.streams[stream.id]
        self._growth -= stream.window - INITIAL_WINDOW
        if stream.group is not None:
            del stream.group.streams[stream]
            self.release_group(stream.group)
        if stream.opening is _SYN_SENT:
            self._count_answer(stream)
        elif stream.opening is _SYN_RECEIVED:
            self._unaccepted -= 1
        if stream.unconsumed:
            self._unread[stream] = None

    def _drop(self, stream: Stream) -> None:
        """Remove a stream that was reset, with all its data."""
        if stream.state is not _CLOSED:
            self._forget(stream)
        self._unread.pop(stream, None)
        self.buffered -= stream.unconsumed
        stream.unconsumed = 0
        stream.state = _RESET
        stream.queue.clear()
        stream.queued = 0
        stream.notify_at = -1

    def _fail(self, reason: str, events: list[Event]) -> None:
        """End the session because of a protocol error of the peer."""
        self._end()
        self._out.control.append(_pack(GO_AWAY, 0, 0, GoAwayCode.PROTOCOL_ERROR))
        events.append(Failed(RemoteProtocolError(GoAwayCode.PROTOCOL_ERROR, reason)))

    def _end(self) -> None:
        """Reset every stream and discard all data. ``streams`` keeps them, so that their users can be told."""
        self.closed = True
        self.pacer = None
        for stream in self.streams.values():
            stream.state = _RESET
            stream.unconsumed = 0
            stream.queue.clear()
            stream.queued = 0
        self._unread.clear()
        self.buffered = 0
        self._rest = b""
        self._left = 0
        self._into = None
        self._out.clear()
