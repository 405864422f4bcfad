"""A stream of a tunnel as a Twisted transport.

It behaves like a TCP connection, with these rules:

- No method calls the protocol or producer before it returns. ``connectionLost`` after ``loseConnection`` or
  ``abortConnection``, and data held while the protocol was paused, come at the end of the reactor's turn. A producer is
  paused after the flush that ends the turn, so all that is written within one turn is queued, whatever its size.
- ``connectionLost`` is called exactly once, and nothing after it.
- ``loseConnection`` sends a FIN after the queued data, discards what still arrives, and waits for the peer's FIN, or
  until the peer has accepted nothing for ``close_timeout``. As on TCP, a paused producer that is still registered may
  write the rest first.
- When the peer ends its side, a protocol that provides ``IHalfCloseableProtocol`` may go on writing. Any other loses
  its connection at once, but what it has written is still sent.
- When both sides have ended, ``connectionLost`` follows without ``loseConnection``.
- A paused protocol learns of the peer's end when it resumes, after the held data, even if the tunnel was lost in the
  meantime. It learns of a reset, or of the loss of the tunnel before that end, at once.
"""

from __future__ import annotations

import enum
from abc import ABCMeta, abstractmethod
from collections import deque
from collections.abc import Callable, Iterable
from math import inf
from typing import Final, cast

from twisted.internet.error import ConnectionAborted
from twisted.internet.interfaces import (
    IAddress,
    IHalfCloseableDescriptor,
    IHalfCloseableProtocol,
    IProducer,
    IProtocol,
    IPushProducer,
)
from twisted.internet.main import CONNECTION_DONE
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import classImplements

from pico.net.http.transport import IStreamTransport
from pico.net.transport import Hangup
from pico.tunnel.bandwidth import Bandwidth, DatagramThrottle, Throttle
from pico.tunnel.errors import StreamTimedOut
from pico.wire.link_streams import ANSWER_SIZE
from pico.wire.yamux.session import YamuxSession
from pico.wire.yamux.stream import Opening, State, Stream

_log: Final = Logger(namespace="tunnel")

#: A stream's producer is paused if a flush leaves more than ``HIGH_WATER`` bytes queued, and resumed at ``LOW_WATER``.
HIGH_WATER: Final = 65_536
LOW_WATER: Final = 16_384

#: The reason for a clean close by both sides. The failure can be shared because it has no traceback.
DONE: Final = Failure(CONNECTION_DONE)


class StreamHost(metaclass=ABCMeta):
    """The part of a session that its streams use.

    :ivar capabilities: the capabilities that were negotiated with the peer; see :mod:`pico.base.names`.
    :ivar now: the time when data was last received, on the clock.
    :ivar flush_due: whether a flush is scheduled for the end of this reactor iteration.
    :ivar full: streams whose producer may have to be paused after the flush.
    :ivar on_broken: is called when the protocol of a stream has raised an exception.
    """

    __slots__ = ("capabilities", "flush_due", "full", "now", "on_broken")

    capabilities: frozenset[str]
    now: float
    flush_due: bool
    full: list[TunnelStream]
    on_broken: Callable[[], None] | None

    @abstractmethod
    def flush_soon(self) -> None:
        """Schedule a flush for the end of this reactor iteration."""

    @abstractmethod
    def call_at_end(self, call: Callable[[], None]) -> None:
        """Schedule a call for the end of this reactor iteration."""

    @abstractmethod
    def close_deadline(self) -> float:
        """Return the time at which a stream that starts closing now is reset, unless the peer has ended it by then."""

    @abstractmethod
    def get_peer(self) -> IAddress:
        """The address of the other end."""

    @abstractmethod
    def get_host(self) -> IAddress:
        """The address of this end."""


class Life(enum.Enum):
    """The lifecycle state of a tunnel stream, as its protocol sees it."""

    NEW = "no protocol"
    CONNECTED = "connected"
    CLOSING = "waiting for both sides to end"
    LOSING = "connectionLost follows at the end of this turn"
    LOST = "closed"


class Reading(enum.Enum):
    """Whether a tunnel stream delivers, buffers or discards the data that it receives."""

    FLOWING = "delivered"
    HELD = "held until there is a protocol, it resumes, or the turn ends"
    DISCARDED = "discarded"


class PeerEnd(enum.Enum):
    """Whether the peer has ended its side."""

    NO = "no"
    HELD = "yes; the protocol is told after the held data"
    DELIVERED = "yes, and the protocol was told"


class Writing(enum.Enum):
    """Whether the protocol may write."""

    OPEN = "yes"
    LAST = "only the rest of its paused producer"
    ENDED = "no"


class Flow(enum.Enum):
    """The flow control state of the producer that is registered with a tunnel stream."""

    NONE = "none"
    RUNNING = "running"
    FULL = "running until the next flush"
    PAUSED = "paused"


_FLOWING: Final[Reading] = Reading.FLOWING
_HELD: Final[Reading] = Reading.HELD
_DISCARDED: Final[Reading] = Reading.DISCARDED
_ENDED: Final[Writing] = Writing.ENDED
_RUNNING: Final[Flow] = Flow.RUNNING


class TunnelStream:
    """A stream of a tunnel, which acts as the transport, consumer and push producer of one protocol.

    A stream of the peer is accepted by :meth:`attach` and refused by ``abortConnection``.

    :ivar peer: the address of the client, if it is known.
    :ivar protocol: the attached protocol, which may be replaced at any time. Received data is buffered until
        :meth:`attach` sets a protocol.
    :ivar session: the tunnel.
    :ivar on_retire: called if the other end of the session is about to leave, and the stream should be replaced.
    :ivar deadline: when the session resets the stream, on its clock; ``inf`` for never.
    """

    __slots__ = (
        "__weakref__",
        "_bandwidth",
        "_core",
        "_flow",
        "_held",
        "_held_back",
        "_host",
        "_incoming",
        "_life",
        "_outgoing",
        "_paused",
        "_peer_end",
        "_producer",
        "_reading",
        "_reason",
        "_writing",
        "_yamux",
        "deadline",
        "on_retire",
        "peer",
        "protocol",
        "session",
    )

    def __init__(self, session: StreamHost, yamux: YamuxSession, core: Stream, deadline: float = inf) -> None:
        self.session = session
        #: The session that sends the stream's frames. Only on a shared connection does it differ from ``session``.
        self._host = session
        self._yamux = yamux
        self._core = core
        core.owner = self
        self.protocol: IProtocol | None = None
        self.deadline = deadline
        self.on_retire: Callable[[], None] | None = None
        self.peer: IAddress | None = None
        self._life = Life.NEW
        self._reading = _HELD
        self._peer_end = PeerEnd.NO
        self._writing = Writing.OPEN
        self._flow = Flow.NONE
        self._producer: IPushProducer | None = None
        self._held: deque[bytes] | None = None
        self._held_back = False
        self._paused = False
        self._reason: Failure | None = None
        self._bandwidth: Bandwidth | None = None
        self._incoming: Throttle | None = None
        self._outgoing: Throttle | None = None

    def __repr__(self) -> str:
        return f"<TunnelStream {self._core.id} {self._life.value}>"

    @property
    def id(self) -> int:
        """The stream's ID within its tunnel."""
        return self._core.id

    @property
    def connected(self) -> bool:
        """Whether a protocol is connected and has not closed the connection."""
        return self._life is Life.CONNECTED

    @property
    def disconnecting(self) -> bool:
        """Whether ``loseConnection`` was called and ``connectionLost`` not yet."""
        return self._life is Life.CLOSING

    def attach(self, protocol: IProtocol) -> None:
        """Connect a protocol, accept the stream if the peer opened it, and deliver held data.

        If the stream is closed already, the protocol is connected and loses its connection at the end of the turn.
        """
        life = self._life
        if life is Life.LOST:
            reason = self._reason or DONE
            protocol.makeConnection(self)
            self._host.call_at_end(lambda: protocol.connectionLost(reason))
            return
        self.protocol = protocol
        if life is Life.NEW:
            self._life = Life.CONNECTED
            if self._core.opening is Opening.SYN_RECEIVED:
                self._yamux.accept(self._core)
                self._host.flush_soon()
        protocol.makeConnection(self)
        self._deliver_held()

    def limit(self, bandwidth: Bandwidth, *, datagrams: bool = False) -> None:
        """Count the data of this stream against a tenant's limit from now on.

        :param datagrams: whether the stream carries datagrams. The preamble must then have been written, and nothing
            of its answer received.
        """
        if self._life is Life.LOSING or self._life is Life.LOST:
            return
        self._bandwidth = bandwidth
        if datagrams:
            self._incoming = DatagramThrottle(bandwidth.received, bandwidth.on_drop, ANSWER_SIZE)
            self._outgoing = DatagramThrottle(bandwidth.sent, bandwidth.on_drop)
        else:
            self._incoming = Throttle(bandwidth.received, self._receive_released)
            self._outgoing = Throttle(bandwidth.sent, self._send_released)

    @property
    def accepted_at(self) -> float:
        """The time, on the session's clock, at which the peer or the tenant's limit last let this stream send more."""
        return self._core.accepted_at

    # ITransport

    def write(self, data: bytes) -> None:
        """Send data, unless our side has ended."""
        if self._writing is _ENDED:
            return
        if not isinstance(data, bytes):
            raise TypeError("Data must be bytes")
        core = self._core
        throttle = self._outgoing
        if throttle is not None and (throttle.lane.rate or throttle.sees_everything):
            data = throttle.put(data)
            if self._flow is _RUNNING and self._is_blocked():
                self._flow = Flow.FULL
                self._host.full.append(self)
        self._yamux.send(core, data)
        session = self._host
        if not session.flush_due:
            session.flush_soon()
        if self._flow is _RUNNING and core.queued > HIGH_WATER:
            self._flow = Flow.FULL
            session.full.append(self)

    def writeSequence(self, iovec: Iterable[bytes | memoryview]) -> None:
        for data in iovec:
            self.write(data if isinstance(data, bytes) else data.tobytes())

    def loseConnection(self) -> None:
        """Close the connection after sending the queued data, as the module's docstring describes."""
        life = self._life
        if life is Life.NEW and self._core.opening is Opening.SYN_RECEIVED:
            self.abortConnection()
        elif life is Life.NEW or life is Life.CONNECTED:
            self._life = Life.CLOSING
            self.deadline = self._host.close_deadline()
            self._discard()
            self._end_writing()
            if self._core.state is State.CLOSED:
                self._lose_soon(DONE)

    def abortConnection(self) -> None:
        """Reset the stream now, and drop its queue."""
        self.abort_because(Failure(ConnectionAborted()))

    def abort_because(self, reason: Failure) -> None:
        """Reset the stream, and pass ``reason`` to its protocol's ``connectionLost``."""
        life = self._life
        if life is not Life.LOSING and life is not Life.LOST:
            self._yamux.reset(self._core)
            self._host.flush_soon()
            self._lose_soon(reason)

    def loseWriteConnection(self) -> None:
        """End our side after sending the queued data. The peer may go on sending."""
        if self._life is Life.CONNECTED:
            self._end_writing()

    def getPeer(self) -> IAddress:
        return self.peer or self._host.get_peer()

    def getHost(self) -> IAddress:
        return self._host.get_host()

    # IConsumer

    def registerProducer(self, producer: IProducer, streaming: bool) -> None:
        """Pause and resume a push producer as the stream's queue fills and drains."""
        if not streaming:
            raise ValueError("a stream accepts push producers only")
        if self._producer is not None:
            raise RuntimeError(f"{self._producer!r} is registered and was never unregistered")
        if self._life is Life.LOST:
            producer.stopProducing()
            return
        self._producer = cast(IPushProducer, producer)
        self._flow = _RUNNING
        if self._core.queued > HIGH_WATER or self._is_blocked():
            self._flow = Flow.FULL
            self._host.full.append(self)
            self._host.flush_soon()

    def unregisterProducer(self) -> None:
        self._producer = None
        self._flow = Flow.NONE
        if self._writing is Writing.LAST:
            self._finish()

    def hold_back(self) -> None:
        """Pause the producer from the end of this reactor iteration until :meth:`go_ahead`, even if little data is
        queued.
        """
        self._held_back = True
        if self._flow is _RUNNING:
            self._flow = Flow.FULL
            self._host.full.append(self)
            self._host.flush_soon()

    def go_ahead(self) -> None:
        """Undo :meth:`hold_back`: resume the producer at the end of this reactor iteration, or once the queue has
        drained.
        """
        if self._held_back:
            self._held_back = False
            if self._core.queued > LOW_WATER:
                self._yamux.notify(self._core, LOW_WATER)
            else:
                self._host.call_at_end(self.queue_drained)

    # For pico.net.transport.hangup_of

    def hangup(self) -> Hangup:
        """Return ``ENDED`` if the peer has half-closed the stream (sent FIN), and otherwise ``NONE``. A reset is not
        reported here, because it closes the stream at once.
        """
        return Hangup.NONE if self._peer_end is PeerEnd.NO else Hangup.ENDED

    # IPushProducer

    def pauseProducing(self) -> None:
        """Buffer received data instead of delivering it. The peer may keep sending until the receive window is full."""
        self._paused = True
        if self._reading is _FLOWING:
            self._reading = _HELD

    def resumeProducing(self) -> None:
        """Deliver buffered data at the end of this reactor iteration, then resume normal delivery."""
        if self._paused:
            self._paused = False
            if self._reading is _HELD and self.protocol is not None:
                if self._held or self._peer_end is PeerEnd.HELD:
                    self._host.call_at_end(self._deliver_held)
                else:
                    self._reading = _FLOWING

    def stopProducing(self) -> None:
        self.loseConnection()

    # Called by the session, like the reactor calls a TCP connection

    def data_received(self, data: bytes, is_released: bool = False) -> None:
        throttle = self._incoming
        if throttle is not None and not is_released and (throttle.lane.rate or throttle.sees_everything):
            data = self._admit(throttle, data)
            if not data:
                return
        if self._reading is _FLOWING:
            protocol = self.protocol
            if protocol is not None:
                protocol.dataReceived(data)
                self._yamux.consumed(self._core, len(data), self._host.now)
                return
            self._reading = _HELD
        if self._reading is _HELD:
            if self._held is None:
                self._held = deque()
            self._held.append(data)
        else:
            self._yamux.consumed(self._core, len(data), self._host.now)

    def readConnectionLost(self, reason: Failure) -> None:
        """The peer has ended its side."""
        if self._incoming is None:
            self._peer_ended()
        else:
            self._incoming.end(self._peer_ended)

    def writeConnectionLost(self, reason: Failure) -> None:
        """Our FIN was sent."""
        if self._life is Life.CONNECTED:
            half = _half_closeable(self.protocol)
            if half is not None:
                half.writeConnectionLost()
        if self._life is Life.LOST:
            self._release()
        elif self._core.state is State.CLOSED and self._peer_end is PeerEnd.DELIVERED:
            self.connection_lost(reason)

    def connection_lost(self, reason: Failure) -> None:
        """Notify the protocol now that the stream has closed, unless it was already notified or a notification is
        scheduled.
        """
        life = self._life
        if life is not Life.LOSING and life is not Life.LOST:
            self._reason = reason
            self._lost()

    def flushed(self) -> None:
        """After a flush, pause the producer if too much is left in the queue."""
        if self._flow is Flow.FULL and self._producer is not None:
            if self._core.queued > HIGH_WATER or self._is_blocked():
                self._flow = Flow.PAUSED
                self._yamux.notify(self._core, LOW_WATER)
                self._producer.pauseProducing()
            else:
                self._flow = _RUNNING

    def queue_drained(self) -> None:
        """Resume the stream's producer, because enough of the queued data has been sent."""
        if self._flow is Flow.PAUSED and self._producer is not None and not self._is_blocked():
            self._flow = _RUNNING
            self._producer.resumeProducing()
            if self._writing is Writing.LAST and self._flow is _RUNNING:
                self._finish()

    def check(self, now: float) -> float:
        """Reset the stream if it timed out.

        :return: when to check again; ``inf`` for never.
        """
        life = self._life
        if self._core.acked and (life is Life.CONNECTED or life is Life.NEW):
            self.deadline = inf
        if now >= self.deadline and life is Life.CLOSING:
            # A peer that still takes what was written has the same time again.
            self.deadline = self._core.accepted_at + self._host.close_deadline() - now
        if now >= self.deadline:
            self.deadline = inf
            self._yamux.reset(self._core)
            self._host.flush_soon()
            self.connection_lost(Failure(StreamTimedOut()))
        return self.deadline

    def broken(self) -> None:
        """The protocol or producer has raised an exception: log it and abort this stream."""
        _log.failure("a protocol failed on stream {stream}", stream=self._core.id)
        self.abortConnection()
        if self.session.on_broken is not None:
            self.session.on_broken()

    # The tenant's limit

    def _admit(self, throttle: Throttle, data: bytes) -> bytes:
        """Return the received data that may pass now, and return the window of datagrams that were dropped."""
        offered = throttle.size + len(data)
        data = throttle.put(data)
        self._yamux.consumed(self._core, offered - throttle.size - len(data), self._host.now)
        return data

    def _receive_released(self, data: bytes) -> None:
        self._update_time()
        try:
            self.data_received(data, True)
        except Exception:
            self.broken()
        self._host.flush_soon()

    def _send_released(self, data: bytes) -> None:
        self._update_time()
        self._core.accepted_at = self._host.now
        self._yamux.send(self._core, data)
        if self._flow is Flow.PAUSED:
            self._yamux.notify(self._core, LOW_WATER)
        self._host.flush_soon()

    def _update_time(self) -> None:
        """Keep the window from growing, as it would if throttled data seemed to be consumed when it arrived."""
        if self._bandwidth is not None:
            self._host.now = self._bandwidth.clock.seconds()

    def _is_blocked(self) -> bool:
        """Return whether the producer has to wait even if little data is queued in the session."""
        return self._held_back or (self._outgoing is not None and self._outgoing.waiting > LOW_WATER)

    # Delivering and ending

    def _peer_ended(self) -> None:
        self._peer_end = PeerEnd.HELD
        if self._reading is not _HELD:
            self._deliver_end(DONE)

    def _deliver_held(self) -> None:
        """Deliver buffered data until the protocol pauses. Once the buffer is empty, deliver the peer's EOF if it has
        arrived.
        """
        while self._delivering() and self.protocol is not None:
            if self._held:
                data = self._held.popleft()
                self._yamux.consumed(self._core, len(data), self._host.now)
                self._host.flush_soon()
                try:
                    self.protocol.dataReceived(data)
                except Exception:
                    self.broken()
            else:
                self._held = None
                self._reading = _FLOWING
                if self._peer_end is PeerEnd.HELD:
                    self._deliver_end(DONE)

    def _delivering(self) -> bool:
        return self._reading is _HELD and not self._paused

    def _deliver_end(self, reason: Failure) -> None:
        self._peer_end = PeerEnd.DELIVERED
        if self._life is Life.CONNECTED:
            half = _half_closeable(self.protocol)
            if half is not None:
                half.readConnectionLost()
            else:
                self.deadline = self._host.close_deadline()
                if self._writing is not _ENDED:
                    self._finish()
                self.connection_lost(reason)
        if self._core.state is State.CLOSED:
            self.connection_lost(reason)

    def _discard(self) -> None:
        """Discard buffered data and all data that arrives later."""
        self._reading = _DISCARDED
        throttle = self._incoming
        self._incoming = None
        if self._peer_end is PeerEnd.HELD or (throttle is not None and throttle.is_ending):
            self._peer_end = PeerEnd.DELIVERED
        if throttle is not None:
            self._yamux.consumed(self._core, throttle.size, self._host.now)
            self._host.flush_soon()
            throttle.close()
        held = self._held
        self._held = None
        if held:
            self._yamux.consumed(self._core, sum(map(len, held)), self._host.now)
            self._host.flush_soon()

    def _end_writing(self) -> None:
        if self._writing is Writing.OPEN:
            if self._flow is Flow.PAUSED:
                self._writing = Writing.LAST
            else:
                self._finish()

    def _finish(self) -> None:
        self._writing = _ENDED
        if self._outgoing is None:
            self._send_fin()
        else:
            self._outgoing.end(self._send_fin)

    def _send_fin(self) -> None:
        self._yamux.finish(self._core)
        self._host.flush_soon()

    def _lose_soon(self, reason: Failure) -> None:
        self._life = Life.LOSING
        self._reason = reason
        self._discard()
        self._writing = _ENDED
        self._host.call_at_end(self._lost)

    def _lost(self) -> None:
        self._life = Life.LOST
        self._discard()
        self._writing = _ENDED
        self._flow = Flow.NONE
        producer = self._producer
        self._producer = None
        protocol = self.protocol
        self.protocol = None
        self.on_retire = None
        throttle = self._outgoing
        self._outgoing = None
        if throttle is not None and (not throttle.is_ending or self._core.state is State.RESET):
            throttle.close()
        if producer is not None:
            producer.stopProducing()
        self._release()
        if protocol is not None:
            protocol.connectionLost(self._reason or DONE)

    def _release(self) -> None:
        """Break the reference cycle with the yamux stream, unless queued data is still being sent."""
        if self._core.state is State.CLOSED or self._core.state is State.RESET:
            self._core.owner = None


def _half_closeable(protocol: IProtocol | None) -> IHalfCloseableProtocol | None:
    return IHalfCloseableProtocol(protocol, None)


classImplements(TunnelStream, IStreamTransport, IHalfCloseableDescriptor)
