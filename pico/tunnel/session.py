"""A yamux session over a connection, with its streams as Twisted transports.

- The underlying connection, called the carrier, is any transport with back-pressure: a WebSocket for agents, TCP
  between nodes. Reading from the carrier is never paused. If a stream's protocol does not read, the stream's own flow
  control window stops the sender.
- Data written during one reactor iteration (a turn) is sent together at the end of the iteration. While the carrier's
  buffer is full, the rest stays queued in the yamux state machine. Streams are therefore still served round-robin when
  the carrier drains, and each stream's producer is paused according to that stream's queue.
- A single timer handles keep-alive, the open and close timeouts of streams, and the closing of the session. The timer
  is rescheduled only for an earlier deadline; firing too early is harmless. A second timer runs only while the pacer
  spreads data over time.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from math import inf
from typing import Final, cast

import attrs
from twisted.internet.error import ConnectionLost
from twisted.internet.interfaces import IAddress, IDelayedCall, IProtocol, IPushProducer, IReactorTime, ITransport
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import classImplements

from pico.errors import TunnelBusy, TunnelError
from pico.net.addresses import format_address
from pico.net.congestion import round_trip_of
from pico.net.deadlines import Deadlines
from pico.net.http.transport import JOINED
from pico.net.transport import StreamTransport, socket_of
from pico.net.turn import Turn
from pico.tunnel.errors import StreamOverflowed, StreamRefused, StreamReset, TunnelTimedOut
from pico.tunnel.stream import DONE, StreamHost, TunnelStream
from pico.wire.events import Failed
from pico.wire.keepalive import Action, KeepAlive
from pico.wire.throughput import INTERVAL, PeakRate
from pico.wire.yamux import stream as yamux
from pico.wire.yamux.session import Role, YamuxSession
from pico.wire.yamux.stream import (
    DEFAULT_LIMITS,
    GO_AWAY_REASONS,
    DataReceived,
    GoAwayCode,
    State,
    Stream,
    StreamGroup,
    YamuxLimits,
)

_log: Final = Logger(namespace="tunnel")

#: A session is replaced when it has fewer stream IDs left.
MIN_STREAM_IDS: Final = 65_536

#: The limits of a connection that carries the streams of many customers or services. Its memory is bounded by the
#: windows that it grants, so ``max_buffered`` is not reached, and stalled streams cannot get another stream reset.
SHARED_LIMITS: Final = YamuxLimits(
    max_streams=10_000, max_unaccepted=10_000, max_unacked=10_000, max_growth=64 * 2**20, max_buffered=3 * 2**30
)

#: Approximate size of one write to the carrier, in bytes.
FLUSH_SIZE: Final = 65_536

#: Seconds of silence after which a peer that owes a response is pinged, and then counts as stalled.
STALL: Final = 1.0

#: Seconds between two calls of :meth:`TunnelSession.is_stalled`.
STALL_CHECK_INTERVAL: Final = 0.5

#: The resolution of the timer of a session that shares no timer wheel, in seconds. A power of two avoids rounding.
_EXACT: Final = 2**-20

#: Seconds between two checks of streams that the peer keeps waiting.
_CHECK_INTERVAL: Final = 1.0


@attrs.frozen
class TunnelSettings:
    """The timeouts, in seconds, and the limits of a tunnel session.

    :ivar keepalive_interval: ping the peer after this much silence; 0 disables.
    :ivar keepalive_timeout: close the session if a ping is unanswered for this long. It also limits how long closing
        may take.
    :ivar early_ping: see ``early`` of :class:`~pico.wire.keepalive.KeepAlive`.
    :ivar close_timeout: reset a stream if the peer does not end it after ``loseConnection``; 0 disables.
    :ivar open_timeout: reset a stream if the peer does not accept it; 0 disables.
    :ivar pacing: whether to limit the data in flight; see :mod:`pico.wire.yamux.pacer`.
    :ivar bbr: whether the owner of the connection asks for BBR; see :mod:`pico.net.congestion`.
    """

    keepalive_interval: float = 30.0
    keepalive_timeout: float = 10.0
    close_timeout: float = 300.0
    open_timeout: float = 75.0
    limits: YamuxLimits = DEFAULT_LIMITS
    pacing: bool = False
    bbr: bool = False
    early_ping: float = 0.0


class Phase(enum.Enum):
    """The state of the session."""

    NEW = "not connected"
    OPEN = "open"
    FLUSHING = "sending the rest before it closes"
    CLOSING = "waiting for its carrier to close"
    CLOSED = "closed"


_OPEN: Final[Phase] = Phase.OPEN
_NO_CAPABILITIES: Final[frozenset[str]] = frozenset()


def _ignore(reason: Failure | None = None) -> None:
    """Do nothing. This function replaces the callbacks of a closed session."""


class TunnelSession(StreamHost):
    """The Twisted protocol that runs yamux on the underlying connection (the carrier), and the carrier's push producer.

    :ivar opened_at: the clock time at which the carrier was connected.
    """

    __slots__ = (
        "__weakref__",
        "_bytes_received",
        "_bytes_sent",
        "_carrier",
        "_clock",
        "_close_code",
        "_close_deadline",
        "_core",
        "_keepalive",
        "_on_closed",
        "_on_going_away",
        "_on_room",
        "_on_stream",
        "_pace_timer",
        "_paused",
        "_peak_received",
        "_peak_sent",
        "_phase",
        "_rates_due",
        "_reason",
        "_settings",
        "_timer",
        "_timer_at",
        "_turn",
        "_wanted",
        "opened_at",
    )

    def __init__(
        self,
        role: Role,
        *,
        clock: IReactorTime,
        turn: Turn,
        settings: TunnelSettings,
        on_stream: Callable[[TunnelStream], None] | None,
        on_going_away: Callable[[], None],
        on_closed: Callable[[Failure], None],
        on_room: Callable[[], None] | None = None,
        timers: Deadlines | None = None,
    ) -> None:
        """:param on_stream: attaches a protocol to each stream of the peer, or aborts it; ``None`` refuses all.
        :param on_going_away: called once, when the peer accepts no new streams.
        :param on_closed: called once, when the carrier is lost, before the streams are told, so that their requests
            are not sent over this session again.
        :param on_room: called when streams can be opened again after ``TunnelBusy``.
        :param timers: a timer wheel that many sessions share. Their pings are then sent in batches, which costs much
            less. By default, the session's timer is exact.
        """
        timers = timers or Deadlines(clock, _EXACT)
        # The wheel may be late for both the ping and its timeout.
        interval = max(settings.keepalive_interval - 2 * timers.resolution, settings.keepalive_interval / 2)
        self._carrier: StreamTransport | None = None
        self._clock = clock
        self._close_code = 0
        #: When to abort the carrier if it has not closed.
        self._close_deadline = inf
        self._core = YamuxSession(role, settings.limits, pacing=settings.pacing)
        self._keepalive = KeepAlive(interval, settings.keepalive_timeout, settings.early_ping)
        self._on_closed = on_closed
        self._on_going_away = on_going_away
        self._on_room = on_room
        self._on_stream = on_stream
        self._pace_timer: IDelayedCall | None = None
        self._paused = False
        self._phase = Phase.NEW
        self._reason: Failure | None = None
        self._settings = settings
        self._timer = timers.watch(self._timed)
        self._timer_at = inf
        self._turn = turn
        #: Whether ``TunnelBusy`` was raised and ``on_room`` has not been called since.
        self._wanted = False
        self._bytes_received = 0
        self._bytes_sent = 0
        self.capabilities = _NO_CAPABILITIES
        self.flush_due = False
        self.full: list[TunnelStream] = []
        self.on_broken = None
        self.now = self.opened_at = self._rates_due = clock.seconds()
        self._peak_received = PeakRate(self.now)
        self._peak_sent = PeakRate(self.now)

    @property
    def streams(self) -> int:
        """The number of open streams."""
        return 0 if self._phase is Phase.CLOSED else len(self._core.streams)

    @property
    def bytes_received(self) -> int:
        """The number of bytes received from the carrier."""
        return self._bytes_received

    @property
    def bytes_sent(self) -> int:
        """The number of bytes written to the carrier."""
        return self._bytes_sent

    @property
    def reason(self) -> Failure | None:
        """Why the session has failed, if this side knows more than that the carrier was lost."""
        return self._reason

    @property
    def peer_leaves(self) -> bool:
        """Whether the peer has sent GOAWAY."""
        return self._core.remote_going_away

    @property
    def groups(self) -> int:
        """The number of endpoints that share this connection."""
        return len(self._core.groups)

    def claim_group(self, group_id: int, on_stream: Callable[[TunnelStream], None]) -> StreamGroup:
        """Send the streams of a group to a function until :meth:`drop_group`. Some may be waiting in it already."""
        group = self._core.group_of(group_id)
        group.owner = on_stream
        return group

    def drop_group(self, group: StreamGroup) -> None:
        group.owner = None
        self._core.release_group(group)

    @property
    def open(self) -> bool:
        """Whether the session is connected and not closing."""
        return self._phase is _OPEN

    @property
    def closed(self) -> bool:
        """Whether the underlying connection has closed."""
        return self._phase is Phase.CLOSED

    @property
    def rtt(self) -> float | None:
        """The round-trip time in seconds, once measured."""
        return self._core.rtt

    @property
    def ids_left(self) -> int:
        """How many streams can be opened before the session must be replaced."""
        return self._core.ids_left

    @property
    def going_away(self) -> bool:
        """Whether :meth:`go_away` was called."""
        return self._core.going_away

    @property
    def go_away_received(self) -> bool:
        """Whether the peer has read our GOAWAY, and the streams that it opened before have arrived."""
        return self._core.go_away_received

    def peak_rates(self) -> tuple[float, float]:
        """Update and return the highest recent rates of receiving and of sending, in bytes per second."""
        now = self._clock.seconds()
        if now >= self._rates_due:
            self._rates_due = now + INTERVAL
        return self._peak_received.read(self._bytes_received, now), self._peak_sent.read(self._bytes_sent, now)

    def find(self, stream_id: int) -> TunnelStream | None:
        """Return an open stream by its ID."""
        core = self._core.streams.get(stream_id)
        return cast("TunnelStream | None", core.owner) if core is not None else None

    def open_stream(self) -> TunnelStream:
        """Open a stream. The caller must attach a protocol to it.

        :raises TunnelBusy: if too many streams wait for the peer to accept them. ``on_room`` is called when that
            changes.
        :raises TunnelError: if no stream can be opened any more.
        """
        return self.open_in_group(None)

    def open_in_group(self, group: StreamGroup | None) -> TunnelStream:
        """Like :meth:`open_stream`, but for one of the endpoints that share this connection."""
        if self._phase is not _OPEN:
            raise TunnelError("the tunnel is closed")
        try:
            core = self._core.open(group)
        except TunnelBusy:
            self._wanted = True
            raise
        if not self.flush_due:
            self.flush_soon()
        return TunnelStream(self, self._core, core, self._deadline(self._settings.open_timeout))

    def go_away(self, *, refuse: bool = True) -> None:
        """Tell the peer to open no more streams. Existing ones continue, and we may still open some.

        :param refuse: whether to reset streams that the peer opens before it receives this.
        """
        if self._phase is _OPEN:
            self._core.go_away(refuse=refuse, confirm=True)
            self.flush_soon()

    def probe(self) -> None:
        """Ping the peer now. If it does not respond within ``keepalive_timeout``, the session closes."""
        if self._phase is _OPEN:
            now = self._clock.seconds()
            if self._keepalive.probe(now):
                self._core.ping(now)
                self.flush_soon()
                self._set_timer()

    def is_stalled(self, awaits_response: Callable[[], bool]) -> bool:
        """Return whether a ping has been unanswered for :data:`STALL` seconds.

        If the peer has been silent for that long while a request is waiting, this method sends a ping, so that a dead
        peer is detected before the next regular keep-alive.

        :param awaits_response: returns whether a request is waiting. It is called only if the peer is silent.
        """
        silent = self._keepalive.silence(self._clock.seconds()) >= STALL
        if self._keepalive.ping_sent:
            return silent
        # While the carrier is full, a ping would arrive late: leave a slow peer the usual time.
        if silent and not self._paused and awaits_response():
            self.probe()
        return False

    def protocols(self) -> list[IProtocol]:
        """The protocols of all open streams."""
        streams = [cast("TunnelStream | None", core.owner) for core in self._core.streams.values()]
        return [stream.protocol for stream in streams if stream is not None and stream.protocol is not None]

    def close(self, code: int = GoAwayCode.NORMAL) -> None:
        """Flush at the end of this reactor iteration, then close the underlying connection. Open streams are lost.

        :param code: sent in a last GOAWAY, unless it is 0.
        """
        if self._phase is _OPEN:
            self._close_code = code
            self._flush_and_close(None)
            self.flush_soon()

    def abort(self) -> None:
        """Abort the underlying connection now. The streams are notified once the connection is lost."""
        phase = self._phase
        if self._carrier is not None and phase is not Phase.NEW and phase is not Phase.CLOSED:
            self._phase = Phase.CLOSING
            self._carrier.abortConnection()

    # IProtocol

    def makeConnection(self, transport: ITransport) -> None:
        """Start on a connected :class:`StreamTransport`."""
        carrier = cast(StreamTransport, transport)
        self._carrier = carrier
        self._phase = _OPEN
        self.now = self.opened_at = self._clock.seconds()
        self._keepalive.received(self.now)
        self._set_timer()
        carrier.registerProducer(self, True)

    def connectionMade(self) -> None:
        """Required by the interface; :meth:`makeConnection` does the work."""

    def dataReceived(self, data: bytes) -> None:
        if self._phase is not _OPEN:
            return
        self._bytes_received += len(data)
        self.now = now = self._clock.seconds()
        self._keepalive.received(now)
        if now >= self._rates_due:
            self.peak_rates()
        core = self._core
        for event in core.receive_data(data, now):
            if self._phase is not _OPEN:
                self._lose_late(event)
            elif type(event) is DataReceived:
                stream: TunnelStream | None = event.stream.owner  # type: ignore[assignment]  # only we set it
                if stream is not None:
                    try:
                        stream.data_received(event.data)
                    except Exception:
                        stream.broken()
            else:
                self._handle(event)
        if not self.flush_due and (core.wants_to_send or self._wanted):
            self.flush_soon()

    def connectionLost(self, reason: Failure) -> None:
        if self._phase is Phase.CLOSED:
            return
        self._phase = Phase.CLOSED
        self._timer.cancel()
        if self._pace_timer is not None:
            self._pace_timer.cancel()
            self._pace_timer = None
        self._notify(lambda: self._on_closed(self._reason or reason))
        self._lose_streams()
        self._core.receive_eof()
        # The owner and the streams refer back to the session, and the garbage collector runs rarely.
        self._on_closed = self._on_going_away = _ignore
        self._on_room = self._on_stream = None
        for core in self._core.streams.values():
            core.owner = None

    # IPushProducer, for the carrier

    def pauseProducing(self) -> None:
        self._paused = True

    def resumeProducing(self) -> None:
        self._paused = False
        self._flush()

    def stopProducing(self) -> None:
        self._paused = True

    # StreamHost

    def flush_soon(self) -> None:
        if not self.flush_due:
            self.flush_due = True
            self._turn.at_end(self._flush_at_end)

    def call_at_end(self, call: Callable[[], None]) -> None:
        self._turn.at_end(call)

    def close_deadline(self) -> float:
        return self._deadline(self._settings.close_timeout)

    def get_peer(self) -> IAddress:
        return self._connected().getPeer()

    def get_host(self) -> IAddress:
        return self._connected().getHost()

    def _connected(self) -> StreamTransport:
        if self._carrier is None:
            raise TunnelError("the tunnel is not connected")
        return self._carrier

    # Events of the core

    def _handle(self, event: yamux.Event) -> None:
        if isinstance(event, yamux.StreamFinished):
            self._call(event.stream, lambda stream: stream.readConnectionLost(DONE))
        elif isinstance(event, yamux.StreamOpened):
            TunnelStream(self, self._core, event.stream)
            group = event.stream.group
            if group is None:
                self._call(event.stream, self._on_stream or TunnelStream.abortConnection)
            elif group.owner is not None:
                self._call(event.stream, cast(Callable[[TunnelStream], None], group.owner))
            elif group.id not in self._core.streams:
                self._call(event.stream, TunnelStream.abortConnection)
            # Otherwise the stream has overtaken the response to its registration, and waits for that.
        elif isinstance(event, yamux.YamuxStreamReset):
            self._lose(event.stream, self._reset_reason(event))
        elif isinstance(event, yamux.GoAwayReceived):
            self._notify(self._on_going_away)
        elif isinstance(event, Failed):
            if event.error.code not in GO_AWAY_REASONS:
                _log.info("tunnel with {peer} failed: {reason}", peer=self.get_peer(), reason=event.error.reason)
            self._flush_and_close(Failure(event.error))
            self._flush()

    def _lose_late(self, event: yamux.Event) -> None:
        """Handle an event that was still pending when an earlier event's handler closed the session.

        The yamux state machine may already have removed the event's stream, so the stream's protocol is notified here.
        """
        core: Stream | None = getattr(event, "stream", None)
        if core is not None and core.owner is not None:
            self._lose(core, Failure(ConnectionLost("the tunnel is gone")))

    def _reset_reason(self, event: yamux.YamuxStreamReset) -> Failure:
        if event.cause is yamux.ResetCause.OVERFLOW:
            _log.warn(
                "too much unread data from {peer}: stream {stream} reset", peer=self.get_peer(), stream=event.stream.id
            )
            return Failure(StreamOverflowed())
        return Failure(StreamRefused() if event.refused else StreamReset())

    def _call(self, core: Stream, call: Callable[[TunnelStream], object]) -> None:
        """Call a stream's protocol or producer. If that fails, abort this stream only."""
        stream: TunnelStream | None = core.owner  # type: ignore[assignment]  # only we set it
        if stream is None:
            return  # lost by an event before
        try:
            call(stream)
        except Exception:
            stream.broken()

    def _lose(self, core: Stream, reason: Failure) -> None:
        self._call(core, lambda stream: stream.connection_lost(reason))

    def _notify(self, call: Callable[[], None]) -> None:
        try:
            call()
        except Exception:
            _log.failure("the owner of a tunnel failed")

    # Sending

    def _flush_at_end(self) -> None:
        self.flush_due = False
        self._flush()

    def _resume_pacing(self) -> None:
        self._pace_timer = None
        self._flush()

    def _flush(self) -> None:
        """Write as much queued data as the underlying connection accepts, then pause or resume the streams'
        producers.
        """
        carrier = self._carrier
        if carrier is None or (self._phase is not _OPEN and self._phase is not Phase.FLUSHING):
            return
        core = self._core
        if self._wanted and not core.busy:
            self._wanted = False
            if self._on_room is not None:
                self._notify(self._on_room)
        # A closing session reads no more pongs, so it sends the rest without the pacer.
        if core.pacer is None or self._phase is not _OPEN or self._paused:
            now = None
        else:
            now = self._clock.seconds()
        while not self._paused:
            pieces = core.pieces_to_send(FLUSH_SIZE, now)
            if not pieces:
                break
            size = 0
            for piece in pieces:
                size += len(piece)
            self._bytes_sent += size
            if size < JOINED:
                carrier.write(b"".join(pieces))
            else:
                carrier.writeSequence(pieces)
            if size < FLUSH_SIZE:
                break  # nothing is left, or the pacer holds the rest back
        if core.pacer is not None and core.pacer.resume_at != inf and now is not None and self._pace_timer is None:
            self._pace_timer = self._clock.callLater(max(0.0, core.pacer.resume_at - now), self._resume_pacing)
        for event in core.take_sent():
            if isinstance(event, yamux.FinishSent):
                self._call(event.stream, lambda stream: stream.writeConnectionLost(DONE))
            else:
                self._call(event.stream, TunnelStream.queue_drained)
        full = self.full
        if full:
            self.full = []
            for stream in full:
                try:
                    stream.flushed()
                except Exception:
                    stream.broken()
        if self._phase is Phase.FLUSHING:
            self._lose_streams()
            if not self._paused and self._phase is Phase.FLUSHING:
                self._phase = Phase.CLOSING
                if self._close_code:
                    core.go_away(self._close_code)
                    carrier.write(core.data_to_send())
                carrier.unregisterProducer()
                carrier.loseConnection()

    # Closing

    def _flush_and_close(self, reason: Failure | None) -> None:
        """Close the session after the next write of its queued data to the underlying connection."""
        self._phase = Phase.FLUSHING
        self._reason = reason
        self._close_deadline = self._clock.seconds() + self._settings.keepalive_timeout
        self._set_timer()

    def _lose_streams(self) -> None:
        """Notify all open streams that the session is lost. Streams that both sides have ended still deliver buffered
        data.
        """
        lost = Failure(ConnectionLost("the tunnel is gone"))
        refused = Failure(StreamRefused()) if self._core.remote_going_away else lost
        for core in list(self._core.streams.values()):
            if core.owner is None:
                continue  # opened by an event that was not handled any more
            # After its go-away a peer accepts no stream, and it has sent the ACKs of those it had accepted. It sends
            # none for a stream that we had ended before.
            accepted = core.acked or core.state is State.HALF_CLOSED_LOCAL
            self._lose(core, lost if accepted else refused)

    # Time

    def _deadline(self, seconds: float) -> float:
        """Return the time ``seconds`` from now, and schedule the timer to fire by then. For 0 seconds, return
        ``inf``.
        """
        if seconds <= 0:
            return inf
        deadline = self._clock.seconds() + seconds
        if deadline < self._timer_at:
            self._set_timer(deadline)
        return deadline

    def _set_timer(self, deadline: float = inf) -> None:
        """Reschedule the session's timer for the earliest of ``deadline``, the next keep-alive and the close timeout.
        A timer that fires sooner is left alone.
        """
        deadline = min(deadline, self._close_deadline)
        if self._phase is _OPEN:
            due = self._keepalive.next_deadline()
            if due is not None:
                deadline = min(deadline, due)
        if deadline >= self._timer_at or self._phase is Phase.CLOSED:
            return
        self._timer_at = deadline
        self._timer.set(max(_EXACT, deadline - self._clock.seconds()))

    def _recent_round_trip(self) -> float:
        """Return how long a round trip has recently taken. The kernel measures more often than pings do, but it does
        not see beyond a proxy.
        """
        below = getattr(self._carrier, "transport", None)  # of a WebSocket
        return max(self._core.latest_rtt, round_trip_of(socket_of(below)))

    def _timed(self) -> None:
        self._timer_at = inf
        self.now = now = self._clock.seconds()
        if now >= self._close_deadline:
            self._close_deadline = inf
            self.abort()
            return
        if self._phase is _OPEN:
            action = self._keepalive.handle_timer(now)
            if action is Action.DEAD and not self._keepalive.extend(now, self._recent_round_trip()):
                _log.info("tunnel with {peer} timed out", peer=format_address(self.get_peer()))
                self._reason = Failure(TunnelTimedOut())
                self.abort()
                return
            if action is Action.PING:
                self._core.ping(now)
                self.flush_soon()
        earliest = inf
        for core in list(self._core.streams.values()):
            stream: TunnelStream | None = core.owner  # type: ignore[assignment]  # only we set it
            if stream is not None and stream.deadline != inf:
                self._call(core, lambda stream: stream.check(now))
                earliest = min(earliest, stream.deadline)
        self._set_timer(max(earliest, now + _CHECK_INTERVAL))


classImplements(TunnelSession, IProtocol, IPushProducer)
