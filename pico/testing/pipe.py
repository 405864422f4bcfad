"""Two connected in-memory transports that behave like the ends of a TCP connection.

Each direction holds up to ``capacity`` bytes, like the kernels' buffers. The rest is queued by the sender, whose
producer is paused when the queue exceeds ``high_water``. Data moves only in :meth:`MemoryPipe.pump` and
:meth:`MemoryPipe.pump_once`, one reactor turn at a time, first to the left transport.

Unlike most test doubles, these transports also have the less obvious behaviour of real ones:

- A paused transport learns neither of data nor of the end of the connection.
- After the peer has half-closed, resuming the transport reports that again.
- A transport with a paused producer does not close before the producer is resumed or unregistered.
- Closing with unread data, or sending to a closed peer, resets the connection.
"""

from __future__ import annotations

import enum
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import cast

from twisted.internet.address import IPv4Address
from twisted.internet.error import ConnectionAborted, ConnectionDone, ConnectionLost
from twisted.internet.interfaces import (
    IConsumer,
    IHalfCloseableDescriptor,
    IHalfCloseableProtocol,
    IProducer,
    IProtocol,
    IPullProducer,
    IPushProducer,
    ITCPTransport,
    ITransport,
)
from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from zope.interface import implementer

from pico.base.renamed import accept_former_attributes
from pico.net.transport import Hangup

_LEFT = IPv4Address("TCP", "192.0.2.1", 40000)
_RIGHT = IPv4Address("TCP", "192.0.2.2", 80)


class _Direction:
    """One direction of a pipe.

    :ivar ended: the sender has closed or half-closed.
    :ivar broken: the sender was reset or aborted.
    """

    __slots__ = ("broken", "capacity", "chunks", "ended", "offset", "size")

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self.chunks: deque[bytes] = deque()
        #: Bytes of the first chunk that were read.
        self.offset = 0
        self.size = 0
        self.ended = False
        self.broken = False

    def take(self, size: int) -> bytes:
        taken = []
        size = min(size, self.size)
        self.size -= size
        while size:
            chunk = self.chunks[0]
            taken.append(chunk[self.offset : self.offset + size])
            size -= len(taken[-1])
            self.offset += len(taken[-1])
            if self.offset == len(chunk):
                self.chunks.popleft()
                self.offset = 0
        return b"".join(taken)


class _Life(enum.Enum):
    NEW = enum.auto()
    OPEN = enum.auto()
    #: Closes when everything is sent.
    CLOSING = enum.auto()
    ABORTING = enum.auto()
    LOST = enum.auto()


class _Writing(enum.Enum):
    OPEN = enum.auto()
    #: Half-closes when everything is sent.
    ENDING = enum.auto()
    ENDED = enum.auto()


@implementer(ITCPTransport, ITransport, IConsumer, IPushProducer, IHalfCloseableDescriptor)
@accept_former_attributes
class MemoryTransport:
    """One end of a :class:`MemoryPipe`.

    :ivar protocol: may be replaced at any time.
    :ivar queued: the number of written bytes that do not fit into the pipe yet.
    :ivar writes: how often data was written. With a real connection, each can cost a system call.
    :ivar on_lost: called after the protocol's ``connectionLost``.
    """

    protocol: IProtocol
    peer: MemoryTransport
    on_lost: Callable[[Failure], None] | None = None

    def __init__(self, pipe: MemoryPipe, host: IPv4Address, incoming: _Direction, outgoing: _Direction) -> None:
        self._pipe = pipe
        self._host = host
        self._incoming = incoming
        self._outgoing = outgoing
        self._life = _Life.NEW
        self._writing = _Writing.OPEN
        self._queue: deque[bytes] = deque()
        self._producer: IProducer | None = None
        self._streaming = False
        self._producer_paused = False
        #: Whether a reactor would report data.
        self._wants_read = False
        #: Whether a reactor would report room to write.
        self._wants_write = False
        self._no_delay = False
        self._keep_alive = False
        #: The peer and host addresses, if they override the pipe's addresses.
        self._addresses: tuple[IPv4Address, IPv4Address] | None = None
        self.queued = 0
        self.writes = 0

    # For tests

    @property
    def connected(self) -> bool:
        return self._life not in (_Life.NEW, _Life.LOST)

    @property
    def disconnecting(self) -> bool:
        return self._life is _Life.CLOSING

    @property
    def reading(self) -> bool:
        """Whether data is delivered; false while paused, closing or closed."""
        return self._wants_read

    # ITransport, ITCPTransport

    def write(self, data: bytes) -> None:
        if not isinstance(data, bytes):
            raise TypeError(f"data must be bytes, not {type(data).__name__}")
        if not data or not self.connected or self._writing is _Writing.ENDED:
            return
        at_once = (
            not self._queue
            and self._life is _Life.OPEN
            and self._writing is _Writing.OPEN
            and (self._producer is None or self._streaming)
        )
        self._queue.append(data)
        self.queued += len(data)
        self.writes += 1
        if at_once:
            self._send()
        if self._queue:
            self._wants_write = True
            if self.queued > self._pipe.high_water and self._producer is not None and self._streaming:
                self._producer_paused = True
                cast(IPushProducer, self._producer).pauseProducing()

    def writeSequence(self, data: Iterable[bytes | memoryview]) -> None:
        self.write(b"".join(data))

    def loseConnection(self) -> None:
        if self._life is not _Life.OPEN:
            return
        self._wants_read = False
        if self._writing is _Writing.ENDED:
            self._lose(ConnectionDone("Connection done"))
        else:
            self._life = _Life.CLOSING
            self._wants_write = True

    def abortConnection(self) -> None:
        if self.connected:
            self._life = _Life.ABORTING
            self._wants_read = self._wants_write = False

    def loseWriteConnection(self) -> None:
        if self._writing is _Writing.OPEN:
            self._writing = _Writing.ENDING
        self._wants_write = True

    def getPeer(self) -> IPv4Address:
        return self.peer._host if self._addresses is None else self._addresses[0]

    def getHost(self) -> IPv4Address:
        return self._host if self._addresses is None else self._addresses[1]

    def getTcpNoDelay(self) -> bool:
        return self._no_delay

    def setTcpNoDelay(self, enabled: bool) -> None:
        self._no_delay = enabled

    def getTcpKeepAlive(self) -> bool:
        return self._keep_alive

    def setTcpKeepAlive(self, enabled: bool) -> None:
        self._keep_alive = enabled

    # IConsumer

    def registerProducer(self, producer: IProducer, streaming: bool) -> None:
        if self._producer is not None:
            raise RuntimeError(f"cannot register {producer!r}: {self._producer!r} is registered")
        if self._life is _Life.LOST:
            producer.stopProducing()
            return
        self._producer = producer
        self._streaming = streaming
        if not streaming:
            cast(IPullProducer, producer).resumeProducing()

    def unregisterProducer(self) -> None:
        self._producer = None
        if self._life is _Life.CLOSING:
            self._wants_write = True

    # IPushProducer

    def pauseProducing(self) -> None:
        self._wants_read = False

    def resumeProducing(self) -> None:
        if self._life is _Life.OPEN:
            self._wants_read = True

    def stopProducing(self) -> None:
        self.loseConnection()

    # For pico.net.transport

    def use_addresses(self, peer: IPv4Address, host: IPv4Address) -> None:
        self._addresses = (peer, host)

    def hangup(self) -> Hangup:
        if self._broken:
            return Hangup.RESET
        return Hangup.ENDED if self._incoming.ended else Hangup.NONE

    def has_unread(self) -> bool:
        return self._incoming.size > 0

    # IHalfCloseableDescriptor: what a reactor calls

    def readConnectionLost(self, reason: Failure) -> None:
        if IHalfCloseableProtocol.providedBy(self.protocol):
            cast(IHalfCloseableProtocol, self.protocol).readConnectionLost()
        else:
            self._lose(ConnectionDone("Connection done"))

    def writeConnectionLost(self, reason: Failure) -> None:
        if IHalfCloseableProtocol.providedBy(self.protocol):
            cast(IHalfCloseableProtocol, self.protocol).writeConnectionLost()

    # For the pipe

    def _open(self, protocol: IProtocol) -> None:
        self.protocol = protocol
        self._life = _Life.OPEN
        self._wants_read = True
        protocol.makeConnection(self)

    def _turn(self) -> bool:
        """Do for this end what a reactor does in one iteration, and return whether anything happened."""
        if self._life is _Life.ABORTING:
            self._lose(ConnectionAborted())
            return True
        if self._life is _Life.LOST:
            return self._refuse()
        did_read = self._wants_read and not self._pipe.frozen and self._read()
        did_write = self._wants_write and self._flush()
        return did_read or did_write

    def _read(self) -> bool:
        incoming = self._incoming
        if incoming.size:
            self.protocol.dataReceived(incoming.take(self._pipe.read_size))
        elif incoming.ended:
            self._wants_read = False
            self.readConnectionLost(Failure(ConnectionDone("Connection done")))
        elif incoming.broken:
            self._lose(ConnectionLost("Connection lost"))
        else:
            return False
        return True

    def _refuse(self) -> bool:
        """Reset the peer if data is unread after this end has closed."""
        if self._pipe.frozen or not self._incoming.size:
            return False
        self._incoming.take(self._incoming.size)
        self._outgoing.broken = True
        return True

    @property
    def _broken(self) -> bool:
        return self._incoming.broken and not self._pipe.frozen

    def _flush(self) -> bool:
        if self._broken:
            self._lose(ConnectionLost("Connection lost"))
            return True
        sent = self._send()
        if self._queue:
            return sent
        self._wants_write = False
        producer = self._producer
        if producer is not None and (self._producer_paused or not self._streaming):
            self._producer_paused = False
            cast(IPushProducer, producer).resumeProducing()
        elif self._life is _Life.CLOSING:
            self._lose(ConnectionDone("Connection done"))
        elif self._writing is _Writing.ENDING:
            self._writing = _Writing.ENDED
            self._outgoing.ended = True
            self.writeConnectionLost(Failure(ConnectionDone("Connection done")))
        return True

    def _send(self) -> bool:
        """Move as much queued data into the pipe as fits, and return whether any data was moved."""
        outgoing = self._outgoing
        queue = self._queue
        before = self.queued
        if self._broken:
            return False
        while queue and (room := outgoing.capacity - outgoing.size) > 0:
            data = queue.popleft()
            if len(data) > room:
                queue.appendleft(data[room:])
                data = data[:room]
            self.queued -= len(data)
            outgoing.chunks.append(data)
            outgoing.size += len(data)
        return self.queued < before

    def _lose(self, reason: Exception) -> None:
        self._life = _Life.LOST
        self._wants_read = self._wants_write = False
        self._queue.clear()
        self.queued = 0
        if isinstance(reason, ConnectionAborted):
            self._outgoing.broken = True
        else:
            self._outgoing.ended = True
        producer = self._producer
        self._producer = None
        if producer is not None:
            producer.stopProducing()
        failure = Failure(reason)
        self.protocol.connectionLost(failure)
        if self.on_lost is not None:
            self.on_lost(failure)


class MemoryPipe:
    """An in-memory connection.

    :param capacity: bytes in transit in each direction.
    :param high_water: bytes in a transport's queue above which its producer is paused.
    :param read_size: bytes delivered at a time; 1 tests any fragmentation.
    :param clock: a clock whose due calls are run between reactor iterations.
    :ivar frozen: while true, nothing arrives on either side, as in a network outage.
    """

    def __init__(
        self,
        *,
        capacity: int = 65536,
        high_water: int = 65536,
        read_size: int = 65536,
        clock: Clock | None = None,
        left_address: IPv4Address = _LEFT,
        right_address: IPv4Address = _RIGHT,
    ) -> None:
        self.high_water = high_water
        self.read_size = read_size
        self.frozen = False
        self._clock = clock
        to_left = _Direction(capacity)
        to_right = _Direction(capacity)
        self.left = MemoryTransport(self, left_address, to_left, to_right)
        self.right = MemoryTransport(self, right_address, to_right, to_left)
        self.left.peer = self.right
        self.right.peer = self.left

    def connect(self, left: IProtocol, right: IProtocol) -> None:
        self.left._open(left)
        self.right._open(right)

    @property
    def closed(self) -> bool:
        return self.left._life is self.right._life is _Life.LOST

    def pump_once(self) -> bool:
        """Run one reactor iteration for both ends of the pipe and for the clock, and return whether anything
        happened.
        """
        return _turn((self,), self._clock)

    def pump(self, limit: int = 100_000) -> int:
        """Run reactor iterations for this pipe until nothing more happens; see :func:`pump`."""
        return pump((self,), self._clock, limit)


def pump(pipes: Sequence[MemoryPipe], clock: Clock | None = None, limit: int = 100_000) -> int:
    """Run reactor iterations for several pipes until all are idle, and return the number of iterations.

    :param pipes: the pipes to run. The sequence may grow during the call.
    :param clock: calls that are due run between turns. The time does not change.
    :raises AssertionError: if the pipes are still busy after ``limit`` iterations.
    """
    turns = 0
    while _turn(pipes, clock):
        turns += 1
        if turns >= limit:
            raise AssertionError(f"still busy after {limit} turns")
    return turns


def _turn(pipes: Sequence[MemoryPipe], clock: Clock | None) -> bool:
    happened = False
    for pipe in list(pipes):
        for end in (pipe.left, pipe.right):
            incoming = end._incoming
            # Most ends have nothing to do, and simulations of minutes run thousands of turns.
            quiet = not (end._wants_write or incoming.size or incoming.ended or incoming.broken)
            if not (quiet and end._life is _Life.OPEN) and end._turn():
                happened = True
    if clock is not None and any(call.getTime() <= clock.seconds() for call in clock.getDelayedCalls()):
        clock.advance(0)
        happened = True
    return happened


class RecordingProtocol(Protocol):
    """Records what it receives. It does not support half-close.

    :ivar pieces: the data of each ``dataReceived``.
    :ivar reasons: the reason of each ``connectionLost`` call. A correct transport makes exactly one call.
    """

    def __init__(self) -> None:
        self.pieces: list[bytes] = []
        self.reasons: list[Failure] = []

    @property
    def received(self) -> bytes:
        return b"".join(self.pieces)

    def take(self) -> bytes:
        """Return what was received since the last call."""
        received = self.received
        self.pieces.clear()
        return received

    @property
    def lost(self) -> type[BaseException] | None:
        """The type of the reason for which the connection was lost; ``None`` before that."""
        return self.reasons[-1].type if self.reasons else None

    def dataReceived(self, data: bytes) -> None:
        self.pieces.append(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.reasons.append(reason)


@implementer(IHalfCloseableProtocol)
class HalfCloseRecordingProtocol(RecordingProtocol):
    """A recording protocol that supports half-close, and counts calls of ``readConnectionLost`` and
    ``writeConnectionLost``.
    """

    def __init__(self) -> None:
        super().__init__()
        self.read_ends = 0
        self.write_ends = 0

    def readConnectionLost(self) -> None:
        self.read_ends += 1

    def writeConnectionLost(self) -> None:
        self.write_ends += 1


@implementer(IPushProducer)
class RecordingProducer:
    """Records "pause", "resume" and "stop" in :attr:`calls`, and produces nothing."""

    def __init__(self) -> None:
        self.calls: list[str] = []

    def pauseProducing(self) -> None:
        self.calls.append("pause")

    def resumeProducing(self) -> None:
        self.calls.append("resume")

    def stopProducing(self) -> None:
        self.calls.append("stop")
