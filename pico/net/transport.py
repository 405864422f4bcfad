"""TCP transports that send immediately instead of in the reactor's next iteration.

Invariants:

1. Bytes are sent in the order in which they were written. A write goes directly to the socket only if nothing is
   queued; otherwise it is queued too, until Twisted's ``doWrite`` has emptied the queue.
2. ``write`` calls nothing but a producer that must pause. If the socket fails, the bytes are queued, and the reactor
   finds the broken connection in its next turn.
3. Twisted decides what happens when its queue is empty: resume a pull producer, close, half-close. So in those states
   writes are always queued.
4. A reset connection never looks like one that ended in order. A failed ``send`` clears the socket's error, so the next
   ``recv`` reports a plain end; that end is reported as a loss.

``startTLS`` works, but its ciphertext is always queued. A TLS protocol on top of these transports
(:class:`twisted.protocols.tls.TLSMemoryBIOFactory`) sends immediately.
"""

from __future__ import annotations

import enum
import select
import socket
import struct
import sys
from collections.abc import Callable, Hashable, Iterable
from contextlib import suppress
from errno import EINTR, ENOBUFS, EWOULDBLOCK
from functools import partial
from typing import Protocol, cast

from twisted.internet import tcp
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.interfaces import IAddress, IProducer, IProtocol, IReactorFDSet, IReactorTime
from twisted.internet.main import CONNECTION_DONE, CONNECTION_LOST
from twisted.protocols.policies import ProtocolWrapper

from pico.net.handshakes import HANDSHAKE_READS, HandshakeQueue

#: An address as the socket module has it: host and port, for IPv6 also flow label and scope.
SocketName = tuple[str, int] | tuple[str, int, int, int]

#: Errors after which the socket is still usable.
_NO_ROOM = (EWOULDBLOCK, ENOBUFS, EINTR)

#: Bytes from which ``sendmsg`` with several buffers is cheaper than joining them first.
_GATHER = 16384

#: Buffers per ``sendmsg``; Linux allows 1024.
_GATHER_CHUNKS = 512

#: Reports that the peer has ended its side, where the system can; a reset is always reported.
_READ_HANGUP: int = getattr(select, "POLLRDHUP", 0)

#: The prefix of an IPv4 address on a dual-stack socket (RFC 4291 section 2.5.5.2).
_MAPPED = "::ffff:"


#: TCP keep-alive: seconds of silence before the first probe and between further ones, and how many may stay
#: unanswered. Without it, a connection whose peer lost power or network would stay open as long as nothing is sent.
_KEEP_ALIVE = {"TCP_KEEPIDLE": 60, "TCP_KEEPINTVL": 15, "TCP_KEEPCNT": 4}


class StreamTransport(Protocol):
    """The type of a Twisted transport for a byte stream. It combines ITransport, IConsumer and IPushProducer, and
    supports half-close and abort.
    """

    def write(self, data: bytes, /) -> object: ...
    def writeSequence(self, iovec: Iterable[bytes | memoryview], /) -> object: ...
    def loseConnection(self) -> object: ...
    def loseWriteConnection(self) -> object: ...
    def abortConnection(self) -> object: ...
    def registerProducer(self, producer: IProducer, streaming: bool, /) -> object: ...
    def unregisterProducer(self) -> object: ...
    def pauseProducing(self) -> object: ...
    def resumeProducing(self) -> object: ...
    def getPeer(self) -> IAddress: ...
    def getHost(self) -> IAddress: ...


def keep_alive(made: socket.socket) -> None:
    """Enable TCP keep-alive on a socket. Connections accepted from a listening socket inherit the option."""
    made.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in _KEEP_ALIVE.items():
        option: int | None = getattr(socket, name, None)
        if option is not None:
            made.setsockopt(socket.IPPROTO_TCP, option, value)


class Hangup(enum.Enum):
    """How far the peer has closed a connection, as far as that can be detected without reading."""

    NONE = "no"
    ENDED = "its side: it sends nothing more, and may have disconnected"
    RESET = "both sides"


def hangup_of(transport: object) -> Hangup:
    """Poll a paused connection for a hangup, which the reactor does not report. Return ``NONE`` if unsupported."""
    check = getattr(transport, "hangup", None)
    return Hangup.NONE if check is None else cast(Hangup, check())


def has_unread(transport: object) -> bool:
    """Whether a connection has received bytes that were not read yet; false if that cannot be determined.

    Check this before closing an idle connection, because the peer may have started to use it. Closing a socket with
    unread data resets the connection.
    """
    check = getattr(transport, "has_unread", None)
    return False if check is None else cast(bool, check())


def reset_on_exit(transport: object) -> None:
    """Let the system reset a connection if this process is killed, instead of ending it in order.

    This does nothing for transports other than those of this module, with or without TLS on top.
    """
    connection = _connection_below(transport)
    if connection is not None and connection.connected:
        connection.set_reset_on_exit(True)


def end_handshake(transport: object) -> None:
    """Treat an accepted connection as established traffic from now on; see :mod:`pico.net.handshakes`."""
    connection = _connection_below(transport)
    if connection is not None:
        connection.handshake_reads = 0


def limit_unacknowledged(transport: object, seconds: float) -> None:
    """Make the kernel drop a connection whose sent data stays unacknowledged for ``seconds`` (TCP_USER_TIMEOUT).

    By default that takes many minutes. Like :func:`reset_on_exit`, this only affects the transports of this module.
    """
    connection = _connection_below(transport)
    option: int | None = getattr(socket, "TCP_USER_TIMEOUT", None)
    if connection is not None and option is not None:
        connection.socket.setsockopt(socket.IPPROTO_TCP, option, int(seconds * 1000))


def quick_acknowledger(transport: object) -> Callable[[], None] | None:
    """Return a function that makes the kernel acknowledge the received data now, instead of up to 40 ms later.

    A peer that uses Nagle's algorithm waits for that acknowledgement before it sends the rest of a message.

    :return: ``None`` if the system lacks ``TCP_QUICKACK``, or if the transport is not a TCP connection of this module.
    """
    connection = _connection_below(transport)
    option: int | None = getattr(socket, "TCP_QUICKACK", None)
    if connection is None or option is None or connection.socket.family not in (socket.AF_INET, socket.AF_INET6):
        return None
    return partial(_enable, connection.socket, option)


def socket_of(transport: object) -> socket.socket | None:
    """Return the socket of a :class:`DirectConnection`, with or without TLS, or ``None`` for any other transport."""
    connection = _connection_below(transport)
    return None if connection is None else getattr(connection, "socket", None)  # a closed connection has no socket


def _enable(connected: socket.socket, option: int) -> None:
    with suppress(OSError):  # The socket may have been closed meanwhile.
        connected.setsockopt(socket.IPPROTO_TCP, option, 1)


def _connection_below(transport: object) -> DirectConnection | None:
    while isinstance(transport, ProtocolWrapper):
        transport = transport.transport
    return transport if isinstance(transport, DirectConnection) else None


class DirectConnection(tcp.Connection):
    """A connection that writes directly to the socket if nothing is queued.

    :cvar read_size: the size of a normal read. With a larger one, the allocator would map and unmap memory for every
        small message.
    :cvar bulk_read_size: the largest size of a read after one that was filled.
    :cvar least_read_size: the smallest size of a read after filled ones that took longer than ``read_time``.
    :cvar read_time: seconds that the protocol should need for one read. Some input costs much more per byte than bulk
        data, such as tiny frames, and the other connections wait meanwhile.
    :ivar handshake_reads: how many more reads count as steps of a handshake.
    """

    read_size = 65536
    bulk_read_size = 262144
    least_read_size = 4096
    read_time = 0.002

    def init_attributes(self) -> None:
        """Copy initial values from Twisted's classes to the instance, where every read and write finds them faster."""
        self._read_next = self.read_size
        self._send_failed = False
        self.TLS = False
        self._aborting = False
        self._writeDisconnecting = False
        self.dataBuffer = b""
        self.disconnecting = False
        self._resets_on_exit = False
        self.handshake_reads = 0
        self.producer = None
        self.streamingProducer = False

    def write(self, data: bytes) -> None:
        """Send what the socket accepts now, and queue the rest."""
        if not data or self._must_queue():
            tcp.Connection.write(self, data)
            return
        if not isinstance(data, bytes):
            raise TypeError("Data must be bytes")
        try:
            sent = self.socket.send(data)
        except OSError as error:
            self._send_failed = error.errno not in _NO_ROOM
            sent = 0
        if sent != len(data):
            self._queue_rest(data, sent)

    def writeSequence(self, iovec: Iterable[bytes | memoryview]) -> None:
        """Send several pieces with one system call, and queue what the socket does not accept."""
        chunks = list(iovec)
        size = sum(map(len, chunks))
        if size < _GATHER or len(chunks) > _GATHER_CHUNKS:
            self.write(b"".join(chunks))
            return
        if sys.platform == "win32" or self._must_queue():
            tcp.Connection.write(self, b"".join(chunks))
            return
        try:
            sent = self.socket.sendmsg(chunks)
        except OSError as error:
            self._send_failed = error.errno not in _NO_ROOM
            sent = 0
        if sent != size:
            self._queue_rest(b"".join(chunks), sent)

    def set_reset_on_exit(self, on: bool) -> None:
        """Set whether the system resets this connection, instead of closing it normally, if the process is killed."""
        self._resets_on_exit = on
        with suppress(OSError):  # some systems allow no options once the peer has reset the connection
            # With a time of 0, closing the socket drops what is queued and sends a reset.
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", on, 0))

    def _closeSocket(self, orderly: bool) -> None:  # noqa: N802 - Twisted's name
        if self._resets_on_exit and orderly:
            self.set_reset_on_exit(False)
        tcp.Connection._closeSocket(self, orderly)

    def hangup(self) -> Hangup:
        """Return how far the peer has closed the connection, without reading from it; see :func:`hangup_of`."""
        if sys.platform == "win32":
            return Hangup.NONE
        poll = select.poll()
        poll.register(self.socket, _READ_HANGUP)
        events = poll.poll(0)
        if not events:
            return Hangup.NONE
        return Hangup.RESET if events[0][1] & (select.POLLERR | select.POLLHUP) else Hangup.ENDED

    def has_unread(self) -> bool:
        """Return whether the socket has received bytes that were not read yet; see :func:`has_unread`."""
        try:
            return bool(self.connected and self.socket.recv(1, socket.MSG_PEEK))
        except OSError:
            return False

    def _must_queue(self) -> bool:
        return bool(
            self._tempDataLen
            or self.dataBuffer
            or not self.connected
            or self.disconnecting
            or self._writeDisconnecting
            or self._aborting
            or self.TLS
            or (self.producer is not None and not self.streamingProducer)
        )

    def _queue_rest(self, data: bytes, sent: int) -> None:
        if sent:
            # The same state as after doWrite: nothing is copied, and the offset marks what was sent.
            self.dataBuffer = data
            self.offset = sent
        else:
            self._tempDataBuffer.append(data)
            self._tempDataLen = len(data)
        tcp.Connection._maybePauseProducer(self)
        tcp.Connection.startWriting(self)

    def _isSendBufferFull(self) -> bool:  # noqa: N802 - Twisted's name
        # Twisted's own check also counts the part of dataBuffer that was sent.
        return len(self.dataBuffer) - self.offset + self._tempDataLen > self.bufferSize

    # Twisted's mixin declares the type of the function that it assigns here to abort a connection.
    def doRead(self) -> ConnectionLost | ConnectionDone | None:  # type: ignore[override]
        """Read from the socket once, and pass the data to the protocol."""
        if self.handshake_reads and self._must_wait():
            return None
        try:
            data = self.socket.recv(self._read_next)
        except OSError as error:
            return None if error.errno == EWOULDBLOCK else CONNECTION_LOST
        if not data:
            return CONNECTION_LOST if self._send_failed else CONNECTION_DONE
        size = len(data)
        if size < self.read_size and size < self._read_next:
            self._read_next = self.read_size
            self.protocol.dataReceived(data)
            return None
        clock = cast(IReactorTime, self.reactor)
        began = clock.seconds()
        self.protocol.dataReceived(data)
        if clock.seconds() - began < self.read_time:
            self._read_next = min(4 * size, self.bulk_read_size)
        else:
            self._read_next = max(size // 4, self.least_read_size)
        return None

    def _must_wait(self) -> bool:
        """Count a read as a step of a handshake, or queue it and return true."""
        raise NotImplementedError


class DirectServer(DirectConnection, tcp.Server):
    """An accepted connection; made by :class:`pico.net.listening.DirectPort`.

    An IPv4 peer of a dual-stack socket has an IPv4 address.
    """

    #: The peer and host addresses to report instead of the socket's own addresses.
    _addresses: tuple[IAddress, IAddress] | None = None

    _handshakes: HandshakeQueue
    _group: Hashable

    #: Whether the reactor does not watch the socket, because the next read waits in the queue of handshakes.
    _is_queued = False

    #: Whether the current read comes from that queue.
    _has_turn = False

    def __init__(
        self,
        sock: socket.socket,
        protocol: IProtocol,
        client: tuple[object, ...],
        server: tcp.Port,
        sessionno: int,
        reactor: IReactorFDSet,
    ) -> None:
        self.init_attributes()
        super().__init__(sock, protocol, unmapped(client), server, sessionno, reactor)

    def begin_handshake(self, handshakes: HandshakeQueue, group: Hashable) -> None:
        """Let the first reads of this connection take turns with other handshakes."""
        self._handshakes = handshakes
        self._group = group
        self.handshake_reads = HANDSHAKE_READS

    def startReading(self) -> None:
        if not self._is_queued:
            self.reactor.addReader(self)

    def stopReading(self) -> None:
        self._is_queued = False
        self.reactor.removeReader(self)

    def _must_wait(self) -> bool:
        if self._has_turn or self._handshakes.has_time():
            self.handshake_reads -= 1
            return False
        self.stopReading()
        self._is_queued = True
        self._handshakes.add(self._group, self._read_queued)
        return True

    def _read_queued(self) -> None:
        """Do what the reactor does for a readable socket, unless the connection was paused or closed meanwhile."""
        if not self._is_queued:
            return
        self._is_queued = False
        self._has_turn = True
        self.startReading()
        why: Exception | None = CONNECTION_LOST  # if the protocol raises an exception
        try:
            why = self.doRead()
        finally:
            self._has_turn = False
            if why:
                self.reactor._disconnectSelectable(self, why, True)  # type: ignore[attr-defined]  # the epoll reactor's

    def use_addresses(self, peer: IAddress, host: IAddress) -> None:
        """Report these addresses instead of the socket's own, such as the addresses from a PROXY header."""
        self._addresses = (peer, host)

    def getPeer(self) -> IAddress:
        if self._addresses is None:
            return address_of(cast(SocketName, self.client))
        return self._addresses[0]

    def getHost(self) -> IAddress:
        if self._addresses is None:
            return address_of(tcp._getsockname(self.socket))
        return self._addresses[1]

    def setTcpNoDelay(self, enabled: bool) -> None:
        # Pairs of sockets have no such option, and Twisted would log an error for each connection of a web server.
        if self.socket.family in (socket.AF_INET, socket.AF_INET6):
            super().setTcpNoDelay(enabled)


class DirectClient(DirectConnection, tcp.Client):
    """A dialled connection; made by :func:`pico.net.connecting.make_client_endpoint`."""

    def createInternetSocket(self) -> socket.socket:
        self.init_attributes()
        made: socket.socket = tcp.Client.createInternetSocket(self)
        made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        keep_alive(made)
        return made

    def writeSomeData(self, data: bytes) -> int | ConnectionLost:
        """Write data, but discard it after a write error as long as there is unread input.

        A server may respond to an upload early and close the connection, and its response must still be read.
        """
        sent = tcp.Connection.writeSomeData(self, data)
        if isinstance(sent, ConnectionLost) and self.has_unread():
            self._send_failed = True
            return len(data)
        return sent

    def _collectSocketDetails(self) -> None:  # noqa: N802 - Twisted's name
        tcp.Client._collectSocketDetails(self)
        # The attempt has failed. Twisted leaves bound methods here, which are reference cycles.
        self.doRead = self.doWrite = _ignore_event  # type: ignore[method-assign]


def _ignore_event() -> None:
    """Do nothing. This replaces ``doRead`` and ``doWrite``, which the reactor may still call after a failed connect."""


def unmapped(name: tuple[object, ...]) -> tuple[object, ...]:
    """Convert an IPv4-mapped IPv6 socket name into the IPv4 one; return others unchanged."""
    host = name[0]
    if isinstance(host, str) and host.startswith(_MAPPED) and "." in host:
        return (host.removeprefix(_MAPPED), name[1])
    return name


def address_of(name: SocketName) -> IPv4Address | IPv6Address:
    """Convert a socket name into an address; an IPv4-mapped one into an IPv4 address."""
    name = cast(SocketName, unmapped(name))
    if len(name) == 2:
        return IPv4Address("TCP", *name)
    return IPv6Address("TCP", *name)
