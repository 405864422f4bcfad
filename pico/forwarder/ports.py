"""The local ports of ``pico forward``, whose clients reach TCP and UDP services through the proxy port of a node."""

from __future__ import annotations

import errno
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, cast
from typing import Protocol as TypingProtocol

from twisted.application.service import Service
from twisted.internet.address import IPv4Address
from twisted.internet.defer import CancelledError, Deferred, gatherResults, maybeDeferred
from twisted.internet.error import ConnectError
from twisted.internet.interfaces import (
    IAddress,
    IListeningPort,
    IProtocol,
    IProtocolFactory,
    IReactorTCP,
    IReactorTime,
    IReactorUDP,
)
from twisted.internet.protocol import Factory, Protocol
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.config.addresses import Address
from pico.dialing.client_endpoint import ClientEndpoint
from pico.errors import ListenError, PicoError, describe_error
from pico.net.addresses import format_address
from pico.net.datagrams import DatagramStream
from pico.net.deadlines import Deadlines
from pico.net.early_data import EarlyData
from pico.net.http.transport import IStreamTransport, hand_over
from pico.net.listening import listen_tcp, listen_udp
from pico.net.socket_limit import check_room
from pico.net.splice import Splice, SpliceEnd
from pico.net.transport import reset_on_exit
from pico.net.udp_port import MAX_SIZE, UDPPort, UDPSession, UDPSettings
from pico.net.waiters import SingleProtocolFactory
from pico.net.websocket import LEAVING, HalfCloseableWebSocket
from pico.tunnel.errors import describe_disconnect
from pico.tunnel.handshake import Accepted, DialError, shown
from pico.wire.websocket.connection import ByteStream

_log: Final = Logger(namespace="forwarder")

#: What error messages call the address of a local port.
SETTING: Final = "the local address"


class ForwardedPort(Factory):
    """Makes the TCP service of an endpoint available on a local port. Each client gets its own connection to the
    service.

    :ivar open: the client connections that are still open.
    """

    noisy = False

    def __init__(self, service: ClientEndpoint, address: Address) -> None:
        self.address = address
        self.connect = service.connect
        self.name = service.name
        self.open: dict[LocalConnection, None] = {}

    def listen(self, reactor: IReactorTCP, host: str = "") -> IListeningPort:
        """See :meth:`LocalPort.listen`."""
        return listen_tcp(reactor, host or self.address.host, self.address.port, self, setting=SETTING)

    def drop(self) -> None:
        """Reset all connections."""
        for connection in list(self.open):
            connection.drop()

    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        return LocalConnection(self)


class LocalConnection(Protocol):
    """A connection from a local client. It opens a connection to the service and splices the two together."""

    transport: IStreamTransport

    def __init__(self, port: ForwardedPort) -> None:
        self._connecting: Deferred[IProtocol] | None = None
        self._early: EarlyData | None = None
        self._port = port
        self._splice = Splice(self._ended, self._broken)

    def connectionMade(self) -> None:
        try:
            check_room(getattr(self.transport, "reactor", None), self.transport)
        except OSError as error:
            _log.error("{name}: {reason}", name=self._port.name, reason=error.strerror)
            self.transport.abortConnection()
            return
        self._port.open[self] = None
        reset_on_exit(self.transport)  # If this process is killed, the client must not take that for the end.
        self._early = EarlyData(self._client_lost, self._may_send)
        hand_over(self.transport, self._early)
        factory = cast(IProtocolFactory, SingleProtocolFactory(cast(IProtocol, self._splice.right)))
        self._connecting = self._port.connect(factory, format_address(self.transport.getPeer()), self._early)
        self._connecting.addCallbacks(self._connected, self._failed)

    def _may_send(self, received: bytes) -> bool:
        """Return whether the beginning of the client's data may be sent before the service is connected."""
        return True

    def _client_side(self, early: EarlyData) -> IProtocol:
        """Return the protocol that gets the rest of the client's data."""
        return cast(IProtocol, self._splice.left)

    def drop(self) -> None:
        """Reset the connection."""
        if self._connecting is not None:
            self._connecting.cancel()
        else:
            self._splice.abort()

    def _take_early(self) -> EarlyData:
        early = cast(EarlyData, self._early)
        self._connecting = None
        self._early = None
        return early

    def _client_lost(self, reason: Failure) -> None:
        if self._connecting is not None:
            self._connecting.cancel()

    def _connected(self, _: IProtocol) -> None:
        early = self._take_early()
        early.hand_over(self._client_side(early))

    def _failed(self, reason: Failure) -> None:
        self._take_early()
        if reason.check(DialError, ConnectError):
            _log.error("{name}: {reason}", name=self._port.name, reason=describe_error(reason.value))
        elif not reason.check(CancelledError):
            _log.failure("connecting failed", failure=reason)
        self.transport.abortConnection()
        self._splice.abort()

    def _broken(self, end: SpliceEnd, reason: Failure) -> bool:
        if end is self._splice.right:
            _log.warn("{name}: {reason}", name=self._port.name, reason=describe_cut(reason))
        return False

    def _ended(self, received: int, sent: int) -> None:
        del self._port.open[self]


def errno_of(error: ListenError) -> int | None:
    """Return the system's number for the reason why a port cannot be bound."""
    return getattr(getattr(error.__cause__, "socketError", error.__cause__), "errno", None)


def describe_cut(reason: Failure) -> str:
    """Say why the connection to a service has broken."""
    if isinstance(reason.value, PicoError):
        return f"a connection was cut: {shown(str(reason.value))}"
    return f"a connection was cut, at the node or on the way to it: {describe_disconnect(reason, '')}"


class LocalPort(TypingProtocol):
    """A port of this machine that leads to a service.

    :ivar address: the address to listen on; once the port is open, the address that was bound.
    :ivar name: the name of the endpoint.
    """

    address: Address
    name: str

    def listen(self, reactor: IReactorTCP, host: str = "") -> IListeningPort:
        """Open the port.

        :param host: replaces the host of the address.
        :raises pico.errors.ListenError: the address cannot be bound.
        """

    def drop(self) -> None:
        """Reset all connections."""


class Forwarder(Service):
    """A Twisted service that keeps forwarded local ports open while it runs."""

    def __init__(
        self,
        ports: Sequence[LocalPort],
        reactor: IReactorTCP,
        on_open: Callable[[LocalPort], object] = lambda _: None,
    ) -> None:
        """:param on_open: called with each port when it is open."""
        self.ports = ports
        self._listening: list[IListeningPort] = []
        self._on_open = on_open
        self._reactor = reactor

    def privilegedStartService(self) -> None:
        """Open the ports.

        :raises pico.errors.ListenError: a port cannot be bound.
        """
        for port in self.ports:
            listening = port.listen(self._reactor)
            self._listening.append(listening)
            port.address = Address(port.address.host, getattr(listening.getHost(), "port", port.address.port))
            if port.address.host == "localhost" and isinstance(listening.getHost(), IPv4Address):
                self._listen_on_ipv6(port)
            self._on_open(port)
        Service.privilegedStartService(self)

    def _listen_on_ipv6(self, port: LocalPort) -> None:
        """Listen on the other address of localhost too, which many clients try first, if this machine has it."""
        try:
            self._listening.append(port.listen(self._reactor, "::1"))
        except ListenError as error:
            if errno_of(error) == errno.EADDRINUSE:
                self.taken_on_ipv6(error)

    def taken_on_ipv6(self, error: ListenError) -> None:
        """Handle a port that another program has on ``::1``."""
        _log.warn("{error}; clients that use the name localhost may reach that program", error=str(error))

    def stopService(self) -> Deferred[None]:
        """Close the ports, and reset their connections."""
        Service.stopService(self)
        closing = [maybeDeferred(listening.stopListening) for listening in self._listening]
        for port in self.ports:
            port.drop()
        return gatherResults(closing).addCallback(lambda _: None)


UDP_PATH: Final = "/_pico/v1/udp/"

#: Limits for local UDP clients. Each client needs a file descriptor, and all clients usually share one address.
_SETTINGS: Final = UDPSettings(max_sessions=1000, network_share=1.0)


class ForwardedUDPPort:
    """Makes a UDP service available on a port of this machine.

    :ivar failure: why the last client got no connection to the service; empty if it did.
    """

    def __init__(self, service: ClientEndpoint, address: Address, clock: IReactorTime) -> None:
        self._deadlines = Deadlines(clock)
        self.address = address
        self.failure = ""
        self.name = service.name
        self.service = service

    def listen(self, reactor: IReactorTCP, host: str = "") -> IListeningPort:
        """See :meth:`LocalPort.listen`."""
        protocol = UDPPort(
            partial(_Opening, self),
            settings=_SETTINGS,
            deadlines=self._deadlines,
            dropped=lambda reason: None,
            admits=lambda host: True,
        )
        host = host or self.address.host
        port = self.address.port
        return listen_udp(cast(IReactorUDP, reactor), host, port, protocol, setting=SETTING, max_size=MAX_SIZE)

    def drop(self) -> None:
        """Do nothing. Unlike TCP connections, UDP sessions need no reset, because closing the port ends them."""


class _Opening:
    """Opens the WebSocket that carries the datagrams of one UDP session to the service."""

    def __init__(self, port: ForwardedUDPPort, session: UDPSession) -> None:
        self._datagrams = DatagramStream(session.respond, self._lost, on_retire=self._leave)
        self._port = port
        self._session = session

    def start(self) -> None:
        """Start opening the WebSocket to a node that will carry this UDP session's datagrams."""
        # With the same ID, the agent keeps its socket when the session gets another WebSocket.
        lines = [b"x-request-id: " + self._session.id]
        self._connecting = Deferred.fromCoroutine(self._port.service.request(UDP_PATH, self._accepted, lines))
        self._connecting.addCallbacks(self._opened, self._failed)

    def cancel(self) -> None:
        """Stop connecting, because the UDP session has ended."""
        self._connecting.cancel()

    def _accepted(self, accepted: Accepted, stream: ByteStream) -> tuple[None, HalfCloseableWebSocket]:
        carrier = HalfCloseableWebSocket(cast(IProtocol, self._datagrams), stream)
        on_notice = carrier.on_notice

        def noticed(text: bytes) -> None:
            if text == LEAVING:
                self._datagrams.retire()
            elif on_notice is not None:
                on_notice(text)

        carrier.on_notice = noticed
        return None, carrier

    def _opened(self, _: None) -> None:
        self._port.failure = ""
        self._session.opened(self._datagrams)

    def _failed(self, reason: Failure) -> None:
        if reason.check(CancelledError):
            return
        if reason.check(DialError):
            failure = reason.getErrorMessage()
            if failure != self._port.failure:
                self._port.failure = failure
                _log.error("{name}: {reason}", name=self._port.name, reason=failure)
        else:
            _log.failure("connecting failed", failure=reason)
        self._session.failed()

    def _leave(self) -> None:
        self._session.stream_leaves(self._datagrams)

    def _lost(self, _: Failure) -> None:
        self._session.stream_lost(self._datagrams)
