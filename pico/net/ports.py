"""Resolves names, listens and connects, with the transports of :mod:`pico.net.transport`.

Reactors other than Twisted's for POSIX, such as :class:`pico.testing.MemoryHost`, use their own transports instead.
"""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Callable, Iterable
from errno import EACCES, EADDRINUSE
from functools import partial
from typing import Generic, TypeVar, cast
from weakref import WeakValueDictionary

import attrs
from twisted.internet import tcp
from twisted.internet.abstract import isIPAddress, isIPv6Address
from twisted.internet.address import IPv4Address, IPv6Address, UNIXAddress
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.endpoints import TCP4ClientEndpoint, TCP6ClientEndpoint
from twisted.internet.error import CannotListenError, DNSLookupError
from twisted.internet.error import TimeoutError as ConnectTimeout
from twisted.internet.interfaces import (
    IAddress,
    IConnector,
    IDelayedCall,
    IHostnameResolver,
    IHostResolution,
    IListeningPort,
    IProtocol,
    IProtocolFactory,
    IReactorFDSet,
    IReactorPluggableNameResolver,
    IReactorSocket,
    IReactorTCP,
    IReactorTime,
    IReactorUDP,
    IResolutionReceiver,
    IStreamClientEndpoint,
)
from twisted.internet.posixbase import PosixReactorBase
from twisted.internet.protocol import ClientFactory, DatagramProtocol, ServerFactory
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from pico.errors import ListenError
from pico.net.addresses import format_host_port
from pico.net.attempts import Attempt, limit_segments
from pico.net.handshakes import HandshakeQueue, has_given_up, server_name_of
from pico.net.kept_ports import KeptPorts, Port, allow_overlap
from pico.net.transport import DirectClient, DirectServer, SocketName, address_of, keep_alive
from pico.net.udp_port import DatagramPort
from pico.net.waiters import SingleProtocolFactory, Waiters

IPAddress = IPv4Address | IPv6Address

#: Returns those addresses of a host that may be dialled, or raises :class:`OSError` if there is none.
Permit = Callable[[list[IPAddress]], list[IPAddress]]

_log = Logger(namespace="net")


def is_address(host: str) -> bool:
    """Whether a host is an IPv4 or IPv6 address, which needs no lookup."""
    return isIPAddress(host) or isIPv6Address(host)


def look_up(resolver: IHostnameResolver, name: str, port: int = 0, transport: str = "TCP") -> Deferred[list[IPAddress]]:
    """Look up a name.

    Calls share a lookup that is in progress, so a slow name occupies only one of the resolver's threads.

    :param transport: ``TCP`` or ``UDP``.
    :return: fires with at least one address, or fails with :class:`~twisted.internet.error.DNSLookupError`. If it is
        cancelled, the lookup continues, because Twisted cannot cancel it, and the result is ignored.
    """
    try:
        name.encode("idna")
    except UnicodeError:
        return fail(DNSLookupError(f"not a name: {name}"))
    key = (id(resolver), name, port, transport)
    if (lookup := _LOOKUPS.get(key)) is not None and not lookup.is_complete:
        return lookup.wait()
    lookup = _Lookup(resolver, name)
    found = lookup.wait()
    resolver.resolveHostName(lookup, name, port, transportSemantics=transport)
    _LOOKUPS[key] = lookup
    return found


class LookupTimeout(ConnectTimeout):
    """A connection has timed out before its name was resolved."""

    def __init__(self) -> None:
        super().__init__(string="DNS has not resolved the name")  # type: ignore[no-untyped-call]  # Twisted's


@implementer(IResolutionReceiver)
class _Lookup:
    def __init__(self, resolver: IHostnameResolver, name: str) -> None:
        self.is_complete = False
        self._resolver = resolver  # Its ID must not be reused.
        self._name = name
        self._found: list[IPAddress] = []
        self._completed: Waiters[None] = Waiters()

    def wait(self) -> Deferred[list[IPAddress]]:
        return self._completed.wait().addCallback(self._result)

    def _result(self, _: None) -> list[IPAddress]:
        if not self._found:
            raise DNSLookupError(f"no address for the name {self._name}")
        return list(self._found)

    def resolutionBegan(self, resolutionInProgress: IHostResolution) -> None:  # noqa: N802, N803 - Twisted's names
        pass

    def addressResolved(self, address: IAddress) -> None:  # noqa: N802 - Twisted's name
        if isinstance(address, IPv4Address | IPv6Address):
            self._found.append(address)

    def resolutionComplete(self) -> None:  # noqa: N802 - Twisted's name
        self.is_complete = True
        self._completed.notify(None)


#: The lookups that a resolver is working on.
_LOOKUPS: WeakValueDictionary[tuple[int, str, int, str], _Lookup] = WeakValueDictionary()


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

#: Seconds after which the next address of a name is tried as well (RFC 8305 section 5).
ATTEMPT_DELAY = 0.25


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


def make_client_endpoint(
    reactor: IReactorTCP,
    host: str,
    port: int,
    timeout: float = 30.0,
    random_bytes: Callable[[int], bytes] | None = None,
    attempt: Attempt | None = None,
    permit: Permit | None = None,
) -> IStreamClientEndpoint:
    """Make an endpoint that connects to an address or name. All addresses of a name are tried in parallel (RFC 8305).

    :param timeout: seconds, including name resolution, after which the attempt fails with
        :class:`twisted.internet.error.TimeoutError`.
    :param random_bytes: if given, each connection begins with a random one of the name's addresses. Otherwise it is the
        one that the system prefers, often always the same.
    :param attempt: for an endpoint that is used once, to reach a node.
    """
    return _DirectEndpoint(reactor, host, port, timeout, random_bytes, attempt, permit)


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


class _DirectConnector(tcp.Connector):
    """A connector that uses :class:`~pico.net.transport.DirectClient` as its transport.

    :ivar built: the protocol that the factory has built.
    """

    built: IProtocol | None = None
    segment_size = 0

    def _makeTransport(self) -> DirectClient:
        # Its constructor is Twisted's, which has no types.
        made = DirectClient(  # type: ignore[no-untyped-call]
            self.host, self.port, self.bindAddress, self, self.reactor
        )
        # The socket connects in the reactor's next iteration. It is missing if the process has too many.
        if self.segment_size and getattr(made, "socket", None) is not None:
            limit_segments(made.socket, self.segment_size)
        return made

    def buildProtocol(self, addr: IAddress) -> IProtocol | None:
        self.built = tcp.Connector.buildProtocol(self, addr)
        return self.built

    def connectionFailed(self, reason: Failure) -> None:  # noqa: N802 - Twisted's name
        tcp.Connector.connectionFailed(self, reason)
        self._release()

    def connectionLost(self, reason: Failure) -> None:
        tcp.Connector.connectionLost(self, reason)
        self._release()

    def _release(self) -> None:
        """Break reference cycles: Twisted's factory and transport refer to this connector."""
        self.transport = self.built = None
        del self.factory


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


@attrs.frozen
class _DirectReactor:
    """The part of a reactor that Twisted's client endpoints need, with our own connector."""

    _reactor: PosixReactorBase
    _segment_size: int

    def connectTCP(
        self,
        host: str,
        port: int,
        factory: ClientFactory,
        timeout: float = 30.0,
        bindAddress: tuple[str, int] | None = None,  # noqa: N803 - Twisted's name
    ) -> IConnector:
        connector = _DirectConnector(host, port, factory, timeout, bindAddress, self._reactor)
        connector.segment_size = self._segment_size
        connector.connect()
        return connector


@implementer(IStreamClientEndpoint)
@attrs.frozen
class _DirectEndpoint:
    _reactor: IReactorTCP
    _host: str
    _port: int
    _timeout: float
    _random_bytes: Callable[[int], bytes] | None
    _attempt: Attempt | None
    _permit: Permit | None

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:  # noqa: N803 - Twisted's name
        reactor: object = self._reactor
        attempt = self._attempt
        if isinstance(reactor, PosixReactorBase):
            reactor = _DirectReactor(reactor, attempt.segment_size if attempt is not None else 0)
        clock = IReactorTime(self._reactor)
        is_resolved = False

        def dial(address: IPAddress) -> Deferred[IProtocol]:
            endpoint: IStreamClientEndpoint
            if isinstance(address, IPv4Address):
                endpoint = TCP4ClientEndpoint(reactor, address.host, address.port, self._timeout)
            else:
                endpoint = TCP6ClientEndpoint(reactor, address.host, address.port, self._timeout)
            return endpoint.connect(protocolFactory).addCallback(connected, address)

        def connected(protocol: IProtocol, address: IPAddress) -> IProtocol:
            if attempt is not None:
                attempt.address = address.host
            return _unwrapped(protocol)

        def race(addresses: list[IPAddress]) -> Deferred[IProtocol]:
            nonlocal is_resolved
            is_resolved = True
            permitted = addresses if self._permit is None else self._permit(addresses)
            return Race(dial, self._ordered(permitted), clock, delay=ATTEMPT_DELAY).won

        def timed_out(result: object, timeout: float) -> Failure:
            return Failure(ConnectTimeout()) if is_resolved else Failure(LookupTimeout())

        return self._addresses().addCallback(race).addTimeout(self._timeout, clock, timed_out)

    def _ordered(self, addresses: list[IPAddress]) -> list[IPAddress]:
        random_bytes = self._random_bytes
        if random_bytes is not None:
            # The system knows whether IPv6 has a route.
            preferred = type(addresses[0])
            addresses = sorted(addresses, key=lambda address: (type(address) is not preferred, random_bytes(4)))
        if self._attempt is None:
            return addresses
        return self._attempt.sort(addresses, lambda address: address.host)

    def _addresses(self) -> Deferred[list[IPAddress]]:
        if isIPAddress(self._host):
            return succeed([IPv4Address("TCP", self._host, self._port)])
        if isIPv6Address(self._host):
            return succeed([IPv6Address("TCP", self._host, self._port)])
        return look_up(IReactorPluggableNameResolver(self._reactor).nameResolver, self._host, self._port)


def _unwrapped(protocol: IProtocol) -> IProtocol:
    # Twisted's endpoints put a protocol between the transport and ours, to learn when it is connected. Remove it,
    # because every read would pass through it.
    transport = getattr(protocol, "transport", None)
    if isinstance(transport, DirectClient) and transport.protocol is transport.connector.built:
        transport.protocol = protocol
    return protocol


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


Destination = TypeVar("Destination")
Connection = TypeVar("Connection")


class Race(Generic[Destination, Connection]):
    """Tries destinations in order, starting the next attempt when one fails or is slow (RFC 8305 section 5).

    Twisted's ``HostnameEndpoint`` also waits after a failure, which delays every connection to ``localhost`` if a
    service listens only on IPv4.

    :ivar won: fires with the first connection, or fails with the last error. Cancelling it cancels all attempts.
    """

    def __init__(
        self,
        dial: Callable[[Destination], Deferred[Connection]],
        destinations: Iterable[Destination],
        clock: IReactorTime,
        *,
        delay: float,
        slow_timeout: float = 0.0,
    ) -> None:
        """:param delay: seconds after which an attempt counts as slow. It still wins if it succeeds first.
        :param slow_timeout: seconds to wait for slow attempts after all others have failed; 0 for as long as they take.
        """
        self.won: Deferred[Connection] = Deferred(lambda d: self._stop())
        self._dial = dial
        self._left = list(destinations)
        self._clock = clock
        self._delay = delay
        self._slow_timeout = slow_timeout
        self._pending: list[Deferred[Connection]] = []
        self._timer: IDelayedCall | None = None
        self._over = False
        self._next()

    def _next(self) -> None:
        attempt = self._dial(self._left.pop(0))
        self._pending.append(attempt)
        self._timer = self._clock.callLater(self._delay, self._next) if self._left else None
        attempt.addBoth(self._ended, attempt)

    def _ended(self, result: Connection | Failure, attempt: Deferred[Connection]) -> None:
        self._pending.remove(attempt)
        if self._over:
            return
        if not isinstance(result, Failure):
            self._stop()
            self.won.callback(result)
        elif self._left:
            self._stop_timer()
            self._next()
        elif not self._pending:
            self._give_up(result)
        elif self._slow_timeout:
            self._stop_timer()
            self._timer = self._clock.callLater(self._slow_timeout, self._give_up, result)

    def _give_up(self, error: Failure) -> None:
        self._stop()
        self.won.errback(error)

    def _stop(self) -> None:
        self._over = True
        self._stop_timer()
        for attempt in list(self._pending):
            attempt.cancel()

    def _stop_timer(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
