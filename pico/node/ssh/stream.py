"""Presents an SSH channel as a Twisted transport, for connections in either direction.

The transport behaves like a TCP connection, with the same invariants as :mod:`pico.tunnel.stream`:

- No method calls the protocol or producer before it returns. Such calls are made at the end of the reactor iteration.
- ``connectionLost`` is called exactly once, and nothing is called after it.
- A paused protocol learns of the peer's EOF when it resumes, after the buffered data. It learns immediately of a
  channel that is closed without EOF.
- ``loseConnection`` sends what is queued, including the rest of a paused producer, and discards what still arrives.
"""

from __future__ import annotations

import enum
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final, cast

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectError, ConnectionAborted, ConnectionDone, ConnectionLost
from twisted.internet.interfaces import (
    IAddress,
    IHalfCloseableDescriptor,
    IHalfCloseableProtocol,
    IProducer,
    IProtocol,
    IProtocolFactory,
    IPushProducer,
)
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from pico.net.deadlines import Deadline, Deadlines
from pico.net.http.transport import IStreamTransport
from pico.node.ssh.channel import Channel, Side
from pico.node.ssh.connection import ChannelRefused, Connection, OwnChannelUser

_log: Final = Logger(namespace="ssh")

#: The producer is paused when more than HIGH_WATER bytes are queued, and resumed at LOW_WATER.
HIGH_WATER: Final = 65_536
LOW_WATER: Final = 16_384


#: Seconds for which a closing stream waits for a service to accept more of the queued data.
CLOSE_TIMEOUT: Final = 60.0


class _Life(enum.Enum):
    OPENING = "the client has not confirmed it yet"
    CONNECTED = "connected"
    CLOSING = "the rest of a paused producer is still to come"
    LOSING = "connectionLost follows at the end of this turn"
    LOST = "closed"


class _PeerEnd(enum.Enum):
    """Whether the client has sent EOF, and whether the protocol has been told."""

    NO = "no"
    HELD = "yes; the protocol is told after the held data"
    CLOSED = "yes, and then it has closed the channel; the protocol is told after the held data"
    DELIVERED = "yes, and the protocol was told"


_UNTOLD: Final = (_PeerEnd.HELD, _PeerEnd.CLOSED)


class _Flow(enum.Enum):
    """Whether the producer that writes to an SSH channel is running, about to be paused, or paused."""

    RUNNING = "running"
    FULL = "running until the end of the turn, unless enough is sent until then"
    PAUSED = "paused"


@implementer(IStreamTransport, IHalfCloseableDescriptor)
class ChannelStream(OwnChannelUser):
    """A channel, acting as the transport, consumer and push producer of one protocol.

    :ivar protocol: the protocol that receives the data. It may be replaced at any time.
    """

    def __init__(
        self,
        connection: Connection,
        channel: Channel,
        factory: IProtocolFactory,
        connected: Deferred[IProtocol],
        *,
        peer: IAddress,
        host: IAddress,
        deadlines: Deadlines,
        close_timeout: float = CLOSE_TIMEOUT,
        on_abort: Callable[[], None] = lambda: None,
    ) -> None:
        """:param factory: builds the protocol once the client has confirmed the channel.
        :param connected: fires with that protocol.
        :param close_timeout: 0 to wait for as long as the client is connected.
        :param on_abort: called before the channel is closed without its remaining data.
        """
        self.channel = channel
        self.protocol: IProtocol | None = None
        self._connection = connection
        self._factory = factory
        self._connected = connected
        self._peer = peer
        self._host = host
        self._deadlines = deadlines
        self._close_timeout = close_timeout
        self._on_abort = on_abort
        self._deadline: Deadline | None = None
        self._life = _Life.OPENING
        self._held: deque[bytes] = deque()
        self._paused = False
        self._peer_end = _PeerEnd.NO
        self._producer: IPushProducer | None = None
        self._flow = _Flow.RUNNING
        self._reason = Failure(ConnectionDone())

    # ITransport

    def write(self, data: bytes) -> None:
        if not isinstance(data, bytes):
            raise TypeError("Data must be bytes")
        if self._life is _Life.CONNECTED or self._life is _Life.CLOSING:
            self.channel.send(data)
            self._connection.send_soon(self)
            self._check_room()

    def writeSequence(self, iovec: Iterable[bytes]) -> None:
        self.write(b"".join(iovec))

    def loseConnection(self) -> None:
        if self._life is _Life.CONNECTED:
            self._drop_held()
            self._life = _Life.CLOSING
            if self.channel.queued:
                self._deadline = self._deadlines.watch(self._give_up)
                self._deadline.set(self._close_timeout)
            if self._flow is not _Flow.PAUSED:
                self._finish()

    def abortConnection(self) -> None:
        if self._life is _Life.CONNECTED or self._life is _Life.CLOSING:
            self._on_abort()
            self.channel.reset()
            self._connection.send_soon(self)
            self._lose_soon(Failure(ConnectionAborted()))

    def loseWriteConnection(self) -> None:
        """End our side after sending the queued data. The client may go on sending."""
        if self._life is _Life.CONNECTED:
            self.channel.end()
            self._connection.send_soon(self)
            self._check_ends()

    def getPeer(self) -> IAddress:
        return self._peer

    def getHost(self) -> IAddress:
        return self._host

    # IConsumer

    def registerProducer(self, producer: IProducer, streaming: bool) -> None:
        if not streaming:
            raise ValueError("a stream accepts push producers only")
        if self._producer is not None:
            raise RuntimeError(f"{self._producer!r} is registered and was never unregistered")
        if self._life is _Life.LOST:
            producer.stopProducing()
            return
        self._producer = cast(IPushProducer, producer)
        self._check_room()

    def unregisterProducer(self) -> None:
        self._producer = None
        self._flow = _Flow.RUNNING
        if self._life is _Life.CLOSING:
            self._finish()

    # IPushProducer

    def pauseProducing(self) -> None:
        """Hold received data. The client may still fill the window."""
        self._paused = True

    def resumeProducing(self) -> None:
        self._paused = False
        if self._held or self._peer_end in _UNTOLD:
            self._at_end(self._deliver_held)

    def stopProducing(self) -> None:
        self.loseConnection()

    # IHalfCloseableDescriptor

    def readConnectionLost(self, reason: Failure) -> None:
        """Required by the interface."""

    def writeConnectionLost(self, reason: Failure) -> None:
        """Required by the interface."""

    # OwnChannelUser

    def opened(self) -> None:
        if self._life is not _Life.OPENING:
            self.channel.reset()  # the attempt was cancelled
            return
        protocol = self._factory.buildProtocol(self._peer)
        if protocol is None:
            self.channel.reset()
            self.refused(ChannelRefused("the connection is not wanted any more"))
            return
        self._life = _Life.CONNECTED
        self.protocol = protocol
        protocol.makeConnection(self)
        self._connected.callback(protocol)

    def refused(self, error: ChannelRefused) -> None:
        if self._life is _Life.OPENING:
            self._life = _Life.LOST
            self._connected.errback(ConnectError(string=str(error)))

    def cancel(self) -> None:
        """Forget the channel while it is being opened."""
        self._life = _Life.LOST

    def data_received(self, data: bytes) -> None:
        if self._paused or self._held:
            self._held.append(data)
        else:
            self._deliver(data)

    def ended(self) -> None:
        self._peer_end = _PeerEnd.HELD
        if not (self._paused or self._held):
            self._deliver_end()

    def closed(self, reason: Failure | None) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
        if self._life is _Life.LOSING or self._life is _Life.LOST:
            return
        if self._peer_end in _UNTOLD and self._life is _Life.CONNECTED:
            self._peer_end = _PeerEnd.CLOSED
            return
        if self._peer_end is _PeerEnd.NO:
            reason = reason or Failure(ConnectionLost("the channel was closed"))
        self._reason = reason or self._reason
        self._lost()

    def data_sent(self) -> None:
        if self._deadline is not None:
            # A client that still takes the rest has the same time again.
            self._deadline.set(self._close_timeout if self.channel.queued else 0)
        if self._flow is _Flow.PAUSED and self._producer is not None and self.channel.queued <= LOW_WATER:
            self._flow = _Flow.RUNNING
            self._producer.resumeProducing()
            if self._life is _Life.CLOSING and self._flow is not _Flow.PAUSED:
                self._finish()

    # Internal

    def _at_end(self, call: Callable[[], None]) -> None:
        self._deadlines.turn.at_end(call)

    def _check_room(self) -> None:
        if self._producer is not None and self._flow is _Flow.RUNNING and self.channel.queued > HIGH_WATER:
            self._flow = _Flow.FULL
            self._at_end(self._pause_producer)

    def _pause_producer(self) -> None:
        """Pause the producer if the send queue is still full at the end of this reactor iteration."""
        if self._producer is not None and self._flow is _Flow.FULL:
            self._flow = _Flow.PAUSED if self.channel.queued > LOW_WATER else _Flow.RUNNING
            if self._flow is _Flow.PAUSED:
                self._producer.pauseProducing()

    def _deliver(self, data: bytes) -> None:
        self._connection.used(self.channel, len(data))
        if self.protocol is None:
            return
        try:
            self.protocol.dataReceived(data)
        except Exception:
            _log.failure("a protocol failed on channel {channel}", channel=self.channel.id)
            self.abortConnection()

    def _deliver_held(self) -> None:
        while self._held and not self._paused and self._life is _Life.CONNECTED:
            self._deliver(self._held.popleft())
        if self._peer_end in _UNTOLD and not self._held and not self._paused:
            self._deliver_end()

    def _deliver_end(self) -> None:
        """Tell the protocol that the client sends nothing more."""
        closed = self._peer_end is _PeerEnd.CLOSED
        self._peer_end = _PeerEnd.DELIVERED
        if self._life is not _Life.CONNECTED:
            return
        half = IHalfCloseableProtocol(self.protocol, None)
        if half is not None and not closed:
            half.readConnectionLost()
            self._check_ends()
        else:
            self.channel.close()
            self._connection.send_soon(self)
            self._lost()

    def _finish(self) -> None:
        """Close the channel after the queued data."""
        self.channel.finish()
        self._connection.send_soon(self)
        self._lose_soon(self._reason)

    def _check_ends(self) -> None:
        """Close the channel once both sides have ended."""
        ended = self._peer_end is _PeerEnd.DELIVERED and self.channel.ours is not Side.OPEN
        if ended and self._life is _Life.CONNECTED:
            self._finish()

    def _give_up(self) -> None:
        """Reset the channel, because the client has not accepted the remaining data in time."""
        self.channel.reset()
        self._connection.send_soon(self)
        if self._life is _Life.CLOSING:
            self._lose_soon(Failure(ConnectionLost("the service does not read")))

    def _drop_held(self) -> None:
        held = sum(map(len, self._held))
        self._held.clear()
        if held:
            self._connection.used(self.channel, held)

    def _lose_soon(self, reason: Failure) -> None:
        self._life = _Life.LOSING
        self._reason = reason
        self._at_end(self._lost)

    def _lost(self) -> None:
        self._life = _Life.LOST
        self._drop_held()
        producer = self._producer
        self._producer = None
        protocol = self.protocol
        self.protocol = None
        if producer is not None:
            producer.stopProducing()
        if protocol is not None:
            protocol.connectionLost(self._reason)
