"""Opens TCP and UDP ports, and adopts inherited sockets, with the transports of :mod:`pico.net.transport`.

Reactors other than Twisted's for POSIX, such as :class:`pico.testing.MemoryHost`, use their own transports instead.
"""

from __future__ import annotations

import os
import socket
import sys
from errno import EACCES, EADDRINUSE
from functools import partial
from typing import cast

from twisted.internet import tcp
from twisted.internet.address import IPv4Address, IPv6Address, UNIXAddress
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import (
    IAddress,
    IListeningPort,
    IProtocol,
    IProtocolFactory,
    IReactorFDSet,
    IReactorSocket,
    IReactorTCP,
    IReactorUDP,
)
from twisted.internet.posixbase import PosixReactorBase
from twisted.internet.protocol import DatagramProtocol, ServerFactory
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.errors import ListenError
from pico.net.addresses import format_host_port
from pico.net.handshakes import HandshakeQueue, has_given_up, server_name_of
from pico.net.kept_ports import KeptPorts, Port, allow_overlap
from pico.net.transport import DirectServer, SocketName, address_of, keep_alive
from pico.net.udp_port import DatagramPort
from pico.net.waiters import SingleProtocolFactory

_log = Logger(namespace="net")


#: Connections that may wait to be accepted.
_BACKLOG = 4096

#: Connections that one port accepts in one turn of the reactor.
_MAX_ACCEPTS = 256

#: The largest value of a socket option.
_MAX_INT = 2**31 - 1

#: The Python of the standalone program is built for a glibc that has no name for this option of Linux.
_TCP_NOTSENT_LOWAT: int | None = getattr(socket, "TCP_NOTSENT_LOWAT", 25 if sys.platform == "linux" else None)

#: The placeholder address of both ends of a socket pair.
_NO_ADDRESS = UNIXAddress(None)


def listen_tcp(
    reactor: IReactorTCP, host: str, port: int, factory: IProtocolFactory, *, setting: str, max_unsent: int = 0
) -> IListeningPort:
    """Listen on a TCP port.

    This may block to resolve a name, so use it only while a program starts.

    :param host: an address, a name (IPv4 is preferred), or ``""`` for all IPv4 and IPv6 addresses.
    :param port: 0 for any free port.
    :param setting: the setting that holds the address, for the error message.
    :param max_unsent: see :func:`limit_unsent`.
    :raise ListenError: the port cannot be bound.
    """
    try:
        if not isinstance(reactor, PosixReactorBase):
            return reactor.listenTCP(port, cast(ServerFactory, factory), _BACKLOG, host)
        listening = DirectPort(port, factory, _BACKLOG, _address_to_bind(host), reactor)
        listening.max_unsent = max_unsent
        listening.accepts_backlog = True
        return _start(listening, reactor)
    except CannotListenError as error:
        raise _listen_error(host, port, setting, error.socketError) from error
    except OSError as error:
        raise _listen_error(host, port, setting, error) from error


def listen_udp(
    reactor: IReactorUDP, host: str, port: int, protocol: DatagramProtocol, *, setting: str, max_size: int
) -> IListeningPort:
    """Listen on a UDP port, like :func:`listen_tcp`.

    :param max_size: bytes per datagram; the rest is truncated.
    """
    try:
        if not isinstance(reactor, PosixReactorBase):
            return reactor.listenUDP(port, protocol, host, max_size)
        # Its methods are Twisted's, which have no types.
        datagrams = DatagramPort(port, protocol, _address_to_bind(host), max_size, reactor)  # type: ignore[no-untyped-call]
        return _start(datagrams, reactor)
    except CannotListenError as error:
        raise _listen_error(host, port, setting, error.socketError, "UDP ") from error
    except OSError as error:
        raise _listen_error(host, port, setting, error, "UDP ") from error


def adopt_tcp(
    reactor: IReactorTCP, listening: socket.socket, factory: IProtocolFactory, *, max_unsent: int = 0
) -> IListeningPort:
    """Accept connections from a listening socket. It stays open after the port is closed if another process has it too.

    :param listening: must be non-blocking. It is closed, because the port uses a copy.
    :param max_unsent: see :func:`limit_unsent`.
    """
    with listening:
        number = listening.fileno()
        family = listening.family
        if not isinstance(reactor, PosixReactorBase):
            return IReactorSocket(reactor).adoptStreamPort(number, family, cast(ServerFactory, factory))
        listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        limit_unsent(listening, max_unsent)
        keep_alive(listening)
        # As adoptStreamPort does, which would make one of Twisted's own ports.
        port: DirectPort = DirectPort._fromListeningDescriptor(  # type: ignore[no-untyped-call]
            reactor, number, family, factory
        )
    return _start(port, reactor)


def _start(port: DirectPort | DatagramPort, reactor: PosixReactorBase) -> IListeningPort:
    kept: KeptPorts | None = getattr(reactor, "kept_ports", None)
    if kept is not None:
        return kept.start(cast(Port, port))
    port.startListening()
    return port


def limit_unsent(made: socket.socket, size: int) -> None:
    """Limit the unsent bytes that the kernel queues for a socket, and for connections accepted on it.

    By default that can be megabytes per connection, even if the peer does not read at all. Sent but unacknowledged
    bytes do not count, so the limit costs no throughput if it lasts for one turn of the reactor. Does nothing on
    systems without this option.

    :param size: bytes; 0 removes the limit.
    """
    if _TCP_NOTSENT_LOWAT is not None:
        made.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, min(size, _MAX_INT))


class DirectPort(tcp.Port):
    """A port that accepts :class:`~pico.net.transport.DirectServer` connections, without Nagle's algorithm.

    A port on ``"::"`` accepts IPv4 as well; such peers have IPv4 addresses.

    :ivar max_unsent: see :func:`limit_unsent`.
    :ivar accepts_backlog: whether to accept the connections in the backlog before closing. Otherwise the system resets
        them, unless another process listens on the same socket.
    :ivar overlaps: whether its address may overlap with that of a process of the same user that allows it, too.
    """

    transport = DirectServer
    max_unsent = 0
    accepts_backlog = False
    overlaps = False

    @property
    def _handshakes(self) -> HandshakeQueue | None:
        """The reactor's queue of handshakes. Twisted's own reactors have none."""
        return getattr(self.reactor, "handshakes", None)

    def startListening(self) -> None:
        #: The accepted sockets that wait in the reactor's queue of handshakes, and their peers.
        self._waiting: dict[socket.socket, SocketName] = {}
        tcp.Port.startListening(self)

    def doRead(self) -> None:
        """Accept clients, and create their protocols as soon as :mod:`pico.net.handshakes` allows."""
        handshakes = self._handshakes
        if handshakes is None:
            tcp.Port.doRead(self)
            return
        try:
            self._accept(handshakes)
        except Exception:
            _log.failure("accepting a client failed")  # The reactor would close the port.

    def _accept(self, handshakes: HandshakeQueue) -> None:
        for _ in range(_MAX_ACCEPTS):
            try:
                accepted, peer = self.socket.accept()
            except BlockingIOError:
                return
            except OSError:
                self.numberAccepts = 1
                tcp.Port.doRead(self)  # which logs the error, and recovers from a lack of file descriptors
                return
            if handshakes.has_time():
                self._connect(accepted, peer, handshakes, "")
            else:
                accepted.setblocking(False)
                name = server_name_of(accepted)
                self._waiting[accepted] = peer
                begin = partial(self._connect_waiting, accepted, handshakes, name)
                handshakes.add_socket((self, name), accepted.fileno(), begin, partial(self._shed, accepted))

    def _shed(self, accepted: socket.socket) -> None:
        if self._waiting.pop(accepted, None) is not None:
            accepted.close()

    def _connect_waiting(self, accepted: socket.socket, handshakes: HandshakeQueue, name: str = "") -> None:
        peer = self._waiting.pop(accepted, None)
        if peer is None:
            return
        if has_given_up(accepted):
            accepted.close()
            handshakes.count_shed()
        else:
            self._connect(accepted, peer, handshakes, name)

    def _connect(self, accepted: socket.socket, peer: SocketName, handshakes: HandshakeQueue, name: str) -> None:
        if len(peer) == 4 and peer[3]:  # A link-local address needs its interface.
            peer = (socket.getnameinfo(peer, socket.NI_NUMERICHOST | socket.NI_NUMERICSERV)[0], *peer[1:])
        protocol = cast(IProtocolFactory, self.factory).buildProtocol(address_of(peer))
        if protocol is None:
            accepted.close()
            return
        self.sessionno += 1
        transport = DirectServer(accepted, protocol, peer, self, self.sessionno, self.reactor)
        transport.begin_handshake(handshakes, (self, name))
        protocol.makeConnection(transport)

    def connectionLost(self, reason: Failure) -> None:
        if self._handshakes is not None:
            for accepted in list(self._waiting):
                self._connect_waiting(accepted, self._handshakes)
        if self.accepts_backlog:
            self.numberAccepts = self.backlog
            tcp.Port.doRead(self)
        tcp.Port.connectionLost(self, reason)

    def createInternetSocket(self) -> socket.socket:
        # Accepted connections inherit the socket's options.
        made: socket.socket = tcp.Port.createInternetSocket(self)
        made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        limit_unsent(made, self.max_unsent)
        keep_alive(made)
        if self.overlaps:
            allow_overlap(made)
        if self.interface == "::":
            made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        return made

    def _buildAddr(self, address: SocketName) -> IPv4Address | IPv6Address:  # noqa: N802 - Twisted's name
        return address_of(address)


def adopt(
    reactor: IReactorSocket,
    end: socket.socket,
    protocol: IProtocol,
    peer: IAddress = _NO_ADDRESS,
    host: IAddress = _NO_ADDRESS,
) -> None:
    """Connect a protocol to a duplicate of one end of a socket pair.

    :param peer: the peer address that the transport reports.
    :param host: the local address that the transport reports.
    """
    if not isinstance(reactor, PosixReactorBase):
        factory = cast(ServerFactory, SingleProtocolFactory(protocol))
        reactor.adoptStreamConnection(end.fileno(), end.family, factory)
        return
    copy = end.dup()
    copy.setblocking(False)
    transport = DirectServer(copy, protocol, ("", 0), cast(tcp.Port, None), 0, cast(IReactorFDSet, reactor))
    transport.use_addresses(peer, host)
    protocol.makeConnection(transport)


def _address_to_bind(host: str) -> str:
    if not host:
        return "::" if _has_ipv6() else "0.0.0.0"
    found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    found.sort(key=lambda each: each[0] != socket.AF_INET)
    return str(found[0][4][0])


def _has_ipv6() -> bool:
    try:
        with socket.socket(socket.AF_INET6, socket.SOCK_STREAM) as probe:
            probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            probe.bind(("::", 0))
    except OSError:
        return False
    return True


def _listen_error(host: str, port: int, setting: str, error: BaseException, kind: str = "") -> ListenError:
    where = format_host_port((host, port))
    reason = getattr(error, "strerror", None) or str(error)
    advice = ""
    if reason == os.strerror(EADDRINUSE):
        advice = "; stop the program that uses it, or choose another address"
    elif reason == os.strerror(EACCES):
        advice = "; ports below 1024 need root or CAP_NET_BIND_SERVICE"
    return ListenError(f"cannot listen on {kind}{where} ({setting}): {reason[:1].lower()}{reason[1:]}{advice}")
