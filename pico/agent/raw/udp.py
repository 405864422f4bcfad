"""One UDP endpoint of the agent. Each client has a socket of its own, so the service can tell them apart.

When a node moves a client to another tunnel, it opens the new stream with the same request ID. The socket is then kept,
and the service does not notice.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, cast

from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred, succeed
from twisted.internet.error import CannotListenError, DNSLookupError, MessageLengthError
from twisted.internet.interfaces import IProtocol, IReactorPluggableNameResolver, IReactorUDP, IUDPTransport
from twisted.internet.protocol import DatagramProtocol
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.agent.events import ConnectionServed
from pico.agent.raw.tcp import RawListener
from pico.base.names import UDP
from pico.config.addresses import ServiceAddress
from pico.errors import describe_error
from pico.net.addresses import format_address
from pico.net.connecting import Permit
from pico.net.datagrams import DatagramStream
from pico.net.deadlines import Deadlines
from pico.net.http.access_log import AccessLogger
from pico.net.lookup import IPAddress, look_up
from pico.net.socket_limit import check_room
from pico.tunnel.errors import StreamReset
from pico.tunnel.opening import AcceptedStream
from pico.tunnel.stream import TunnelStream
from pico.wire.check_in import CLOSED_UDP_PORT
from pico.wire.link_streams import Kind, Malformed, Preamble, Verdict

_log: Final = Logger(namespace="proxy.udp")

#: Seconds for which the service may still respond after the node has ended a stream.
LAST_REPLIES: Final = 2.0

#: Seconds for which a socket is kept after its tunnel was lost. The node may open another stream for the client.
KEPT: Final = 5.0

#: How long the resolved address of the service is cached, in seconds.
_ADDRESS_AGE: Final = 10.0

#: The size of the read buffer in bytes, which is enough for any datagram.
_MAX_SIZE: Final = 65_536


class UDPListener(RawListener):
    """Serves a UDP endpoint by relaying datagrams between tunnel streams and the service.

    :ivar dropped: the datagrams dropped in either direction because the tunnel or the socket was full.
    :ivar sockets: the socket of each client, by host and request ID. The port is not part of the key, because a
        WebSocket client may reconnect from another port.
    :ivar on_result: is called with the error if the service cannot be reached, and with ``None`` when it responds.
    """

    def __init__(
        self,
        endpoint: str,
        service: ServiceAddress,
        *,
        reactor: IReactorUDP,
        access_log: AccessLogger,
        deadlines: Deadlines,
        on_result: Callable[[BaseException | None], None],
        on_served: Callable[[ConnectionServed], None] | None = None,
        permit: Permit | None = None,
    ) -> None:
        super().__init__(endpoint, str(service), access_log=access_log, clock=deadlines.clock, on_served=on_served)
        self._address: IPAddress | None = None
        self._address_until = 0.0
        self._permit = permit
        self._reactor = reactor
        self._service = service
        self.deadlines = deadlines
        self.dropped = 0
        self.on_result = on_result
        self.sockets: dict[tuple[str, bytes], ServiceSocket] = {}

    def serve(self, stream: TunnelStream) -> None:
        """Serve a stream that a node has opened."""
        if UDP in stream.session.capabilities:
            stream.attach(cast(IProtocol, _Connection(self)))
        else:
            stream.abortConnection()

    def find_service(self) -> Deferred[IPAddress]:
        """Look up the service's address. If a name has several, IPv4 is preferred."""
        if self._address is not None and self.clock.seconds() < self._address_until:
            return succeed(self._address)
        resolver = IReactorPluggableNameResolver(self._reactor).nameResolver

        def found(addresses: list[IPAddress]) -> IPAddress:
            addresses = addresses if self._permit is None else self._permit(addresses)
            addresses.sort(key=lambda each: not isinstance(each, IPv4Address))
            self._address = addresses[0]
            self._address_until = self.clock.seconds() + _ADDRESS_AGE
            return addresses[0]

        return look_up(resolver, self._service.host, self._service.port, "UDP").addCallback(found)

    def test(self) -> Deferred[object]:
        """Tell :attr:`on_result` if the service has no address. Only the service's own protocol could test more."""
        return self.find_service().addErrback(lambda reason: self.on_result(reason.value))

    def open_socket(self, preamble: Preamble, address: IPAddress) -> ServiceSocket:
        """Return the socket of a client, and create it if necessary.

        :raises CannotListenError: the system cannot open another socket.
        :raises OSError: there is no route to the service, or the reactor can handle no more sockets.
        """
        key = preamble.client.rpartition(":")[0], preamble.request_id
        made = self.sockets.get(key)
        if made is None:
            check_room(self._reactor)
            made = ServiceSocket(self, key)
            self.dials += 1
            port = self._reactor.listenUDP(0, made, "" if isinstance(address, IPv4Address) else "::", _MAX_SIZE)
            self.sockets[key] = made
            try:
                cast(IUDPTransport, port).connect(address.host, address.port)
            except OSError:
                made.close()
                raise
            made.own_address = format_address(port.getHost())
            self.connected(made.own_address, preamble)
        return made


class ServiceSocket(DatagramProtocol):
    """The UDP socket that exchanges one client's datagrams with the service."""

    noisy = False
    own_address = ""

    def __init__(self, listener: UDPListener, key: tuple[str, bytes]) -> None:
        self._deadline = listener.deadlines.watch(self.close)
        self._key = key
        self._listener = listener
        #: Whether the last news from the service's port was a refusal; ``None`` before the first.
        self._refused: bool | None = None
        self._stream: DatagramStream | None = None

    def use(self, stream: DatagramStream) -> None:
        """Send the service's reply datagrams over this tunnel stream from now on, and close the previous stream."""
        former = self._stream
        self._stream = stream
        self._deadline.clear()
        if former is not None:
            former.close()

    def send(self, datagram: bytes) -> None:
        """Send a datagram to the service."""
        try:
            cast(IUDPTransport, self.transport).write(datagram, None)
        except (OSError, MessageLengthError):
            self._listener.dropped += 1

    def stream_ended(self, stream: DatagramStream) -> None:
        """Handle a stream that the node has half-closed. The service's replies are still forwarded for a short time."""
        if stream is self._stream:
            self._deadline.set(LAST_REPLIES)
        else:
            stream.close()

    def stream_lost(self, stream: DatagramStream, reason: Failure) -> None:
        """Close the socket if its stream was reset. Otherwise keep it briefly, since the node may open a new stream."""
        if stream is self._stream:
            self._stream = None
            if reason.check(StreamReset):
                self.close()
            else:
                self._deadline.set(KEPT)

    def close(self) -> None:
        """Close the socket and its stream."""
        self._deadline.cancel()
        if self._listener.sockets.pop(self._key, None) is None:
            return
        self._listener.disconnected(self.own_address)
        stream = self._stream
        self._stream = None
        if stream is not None:
            stream.close()
        cast(IUDPTransport, self.transport).stopListening()

    # DatagramProtocol

    def datagramReceived(self, datagram: bytes, addr: tuple[str, int]) -> None:
        if self._refused is not False:
            self._refused = False
            self._listener.on_result(None)
        if self._stream is None or not self._stream.send(datagram):
            self._listener.dropped += 1

    def connectionRefused(self) -> None:
        """Warn once that nothing listens on the service's port. The socket stays open, as the service may start
        later.
        """
        if not self._refused:
            self._refused = True
            self._listener.on_result(OSError(CLOSED_UDP_PORT))
            _log.warn(
                "{endpoint}: nothing listens on {service}",
                endpoint=self._listener.endpoint,
                service=self._listener.service,
            )


class _Connection(AcceptedStream):
    """The protocol of a tunnel stream until the socket to the service is open."""

    _datagrams: DatagramStream
    _preamble: Preamble
    _socket: ServiceSocket

    def __init__(self, listener: UDPListener) -> None:
        super().__init__()
        self._listener = listener
        self._lost = False
        self._started = listener.clock.seconds()

    # The stream

    def message_received(self, message: Preamble | Malformed) -> None:
        if isinstance(message, Preamble) and self._listener.leads_back(message):
            self.refuse(Verdict.NO_SERVICE)
        elif isinstance(message, Preamble) and self._listener.refuses(Kind.UDP, self.transport, message):
            # For the node, the service never responds: it would try others after a refusal.
            self.refuse(Verdict.ACCEPTED)
        elif isinstance(message, Preamble) and message.kind is Kind.UDP:
            self._preamble = message
            # What follows is held, including the end.
            self.transport.pauseProducing()
            self._listener.find_service().addCallback(self._open).addErrback(self._failed)
        else:
            self.refuse(Verdict.WRONG_PROTOCOL)

    def connectionLost(self, reason: Failure) -> None:
        self._lost = True

    # The service

    def _open(self, address: IPAddress) -> None:
        if self._lost:
            return
        socket = self._socket = self._listener.open_socket(self._preamble, address)
        datagrams = self._datagrams = DatagramStream(socket.send, self._ended, on_end=self._half_ended)
        socket.use(datagrams)
        self._listener.clients[self.stream] = self._preamble
        self.accept(datagrams)
        self.transport.resumeProducing()

    def _failed(self, reason: Failure) -> None:
        reason.trap(CannotListenError, DNSLookupError, OSError)
        error = reason.value
        self._listener.on_result(error)
        _log.warn(
            "{endpoint}: cannot send to {service}: {reason}",
            endpoint=self._listener.endpoint,
            service=self._listener.service,
            reason=describe_error(error.socketError if isinstance(error, CannotListenError) else error),
        )
        self.refuse(Verdict.NO_SERVICE)

    def _half_ended(self) -> None:
        self._socket.stream_ended(self._datagrams)

    def _ended(self, reason: Failure) -> None:
        self._socket.stream_lost(self._datagrams, reason)
        self._listener.clients.pop(self.stream, None)
        received = self._datagrams.bytes_received
        sent = self._datagrams.bytes_sent
        self._listener.record(Kind.UDP, self.stream, self._preamble, self._started, received=received, sent=sent)
