"""TLS passthrough: connects clients to services that terminate TLS themselves, so that no node sees plain text.

A client's ClientHello names the server (SNI). If a passthrough endpoint has that host, the connection is spliced to its
service unchanged, so HTTP/2, client certificates and any protocol inside TLS work. All other connections are handed to
the HTTPS port, if passthrough shares that port.

A passthrough endpoint is remembered after it has lost its last tunnel, even across a restart of the node. Otherwise the
node might use a wildcard certificate to decrypt traffic that is meant only for the service.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final, cast

from twisted.internet.interfaces import IAddress, IProtocol, IProtocolFactory
from twisted.logger import Logger
from zope.interface import implementer

from pico.base.names import TLS, EndpointKey
from pico.config.proxy import Proxy
from pico.net.addresses import format_address
from pico.net.first_message import FirstMessage
from pico.net.http.headers import RequestIds
from pico.net.http.transport import IStreamTransport, hand_over, hand_to
from pico.net.tls_on_demand import UNKNOWN_NAME
from pico.node.proxy.attempt import AllowList, Attempt
from pico.node.proxy.client_ports import PortRule, parse_allowed
from pico.node.proxy.domains import HostRoute
from pico.node.proxy.streams import ConnectedClients, RawStreams, TCPClient
from pico.node.tokens.audit import log_refusal
from pico.node.upstream.known_endpoints import KnownEndpoints
from pico.wire.client_hello import ClientHello, ClientHelloReader, Malformed
from pico.wire.link_streams import Kind, Preamble

SECTION: Final = "proxy.tls_passthrough"

_ADVICE: Final = f"to allow this client to use TLS passthrough, add its address or network to {SECTION}.allow"

_log: Final = Logger(namespace="proxy")


class Passthrough(ConnectedClients):
    """Finds the TLS passthrough endpoint of a host, and connects clients to that endpoint."""

    def __init__(
        self,
        proxy: Proxy,
        *,
        endpoints_of: Callable[[str], Sequence[EndpointKey]],
        protocol_of: Callable[[EndpointKey], str | None],
        known: KnownEndpoints,
        streams: RawStreams,
        ids: RequestIds,
    ) -> None:
        """:param endpoints_of: returns the candidate endpoints of a host, of which the first that is served wins.
        :param protocol_of: see :meth:`pico.node.upstream.registry.Selector.protocol`.
        :param ids: generates the IDs that identify connections in logs.
        """
        super().__init__()
        self.configure(proxy)
        self.streams = streams
        self._endpoints_of = endpoints_of
        self._ids = ids
        self._known = known
        self._protocol_of = protocol_of

    def configure(self, proxy: Proxy) -> None:
        """Use these settings for new clients."""
        self._allows = PortRule(None, parse_allowed(proxy.passes_tls_for)).allows
        self._idle_timeout = proxy.tls_passthrough.idle_timeout
        #: The timeout in seconds for receiving the ClientHello (0 = unlimited).
        self.hello_timeout = proxy.http.read_header_timeout
        #: The limit on clients that are connected to a service. The same limit applies separately to clients whose
        #: ClientHello has not arrived yet.
        self.max_connections = proxy.http.max_connections

    def __bool__(self) -> bool:
        """Return whether any passthrough endpoint is known."""
        return bool(self._known)

    def served(self, keys: Iterable[EndpointKey]) -> None:
        """Remember these passthrough endpoints, which have just gained an upstream."""
        for key in keys:
            self._known.add(key)

    def _attempt(self, transport: IStreamTransport, host: str) -> Attempt:
        keys = self._endpoints_of(host)
        address = str(getattr(transport.getPeer(), "host", ""))
        route = HostRoute(keys[0].tenant, [key.endpoint for key in keys])
        return Attempt(Kind.TCP, route, "proxy", address, AllowList(self._allows, _ADVICE))

    def find(self, transport: IStreamTransport, host: str) -> EndpointKey | None:
        """Return the passthrough endpoint of a client's host, or ``None`` if the node should terminate TLS itself."""
        for key in self._endpoints_of(host):
            protocol = self._protocol_of(key)
            # A client of any other private endpoint can still send its token, once the node has terminated TLS.
            if self.streams.authorizer.hides(self._attempt(transport, host), key, is_final=protocol == TLS):
                continue
            if protocol is not None:
                if protocol == TLS:
                    return key
                self._known.discard(key)
                return None
            if key in self._known:
                return key
        return None

    def refuses(self, key: EndpointKey, client: str) -> bool:
        """Return whether a key is a passthrough endpoint, and the allow list refuses a client's IP address."""
        return key in self._known and self._protocol_of(key) in (TLS, None) and not self._allows(client)

    def connect(self, transport: IStreamTransport, key: EndpointKey, host: str) -> None:
        """Splice a client's connection to an endpoint's service, or abort the connection if the client is refused."""
        client = transport.getPeer()
        attempt = self._attempt(transport, host)
        if self.streams.authorizer.authenticate(attempt) is not None:
            transport.abortConnection()
            return
        if not self._reserve_slot(key.tenant, self.max_connections):
            detail = "see proxy.http.max_connections"
            log_refusal("proxy", attempt.client, "too many connections", detail, endpoint=key.name)
            transport.abortConnection()
            return
        preamble = Preamble(
            key, Kind.TCP, format_address(client), self._ids.make(), server=format_address(transport.getHost())
        )
        connection = TCPClient(
            self.streams, attempt, preamble, via=host, idle_timeout=self._idle_timeout, on_ended=self._remove
        )
        self._add(key.tenant, connection)
        hand_over(transport, connection.protocol)
        connection.start()


@implementer(IProtocolFactory)
class PassthroughPort:
    """Accepts connections, and reads each ClientHello to decide between passthrough and terminating TLS."""

    def __init__(self, passthrough: Passthrough, https: IProtocolFactory | None = None) -> None:
        """:param https: the factory for connections to all other hosts. If it is ``None``, these are refused."""
        self.passthrough = passthrough
        self.https = https
        #: The connections whose ClientHello is not complete yet, oldest first.
        self.waiting: dict[_Hello, None] = {}

    def buildProtocol(self, addr: IAddress) -> IProtocol | None:
        if self.https is not None and not self.passthrough:
            return self.https.buildProtocol(addr)
        if len(self.waiting) >= self.passthrough.max_connections:
            next(iter(self.waiting)).timed_out()
        return cast(IProtocol, _Hello(self))

    def doStart(self) -> None:
        if self.https is not None:
            self.https.doStart()

    def doStop(self) -> None:
        if self.https is not None:
            self.https.doStop()


class _Hello(FirstMessage[ClientHello | Malformed]):
    """The protocol of a connection until its ClientHello is complete."""

    def __init__(self, port: PassthroughPort) -> None:
        super().__init__(ClientHelloReader(), port.passthrough.streams.deadlines, port.passthrough.hello_timeout)
        self._port = port

    def connectionMade(self) -> None:
        self._port.waiting[self] = None

    def message_received(self, message: ClientHello | Malformed) -> None:
        host = message.name if isinstance(message, ClientHello) else ""
        key = self._port.passthrough.find(self.transport, host) if host else None
        if key is not None:
            self._port.passthrough.connect(self.transport, key, host)
        elif self._port.https is not None:
            hand_to(self._port.https, self.transport)
        else:
            self._refuse(message)

    def timed_out(self) -> None:
        """Abort the connection, because the client's TLS ClientHello did not arrive in time."""
        self.stop_waiting()
        self.transport.abortConnection()

    def stop_waiting(self) -> None:
        super().stop_waiting()
        self._port.waiting.pop(self, None)

    def _refuse(self, hello: ClientHello | Malformed) -> None:
        refuse = partial(log_refusal, "proxy", str(getattr(self.transport.getPeer(), "host", "")))
        if isinstance(hello, Malformed):
            refuse("TLS handshake failed", hello.reason)
        else:
            refuse("no endpoint for TLS", hello.name or "the client sent no server name")
            self.transport.write(UNKNOWN_NAME)
        self.transport.loseConnection()
