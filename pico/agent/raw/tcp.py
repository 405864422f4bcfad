"""One TCP endpoint of the agent: joins each stream to a new connection to the service. UDP endpoints share its base."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, cast

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectingCancelledError
from twisted.internet.interfaces import IProtocol, IProtocolFactory, IReactorTime, IStreamClientEndpoint
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.agent.events import ConnectionServed
from pico.base.log.records import AccessRecord
from pico.base.log.text import COMPLETE, OPENED
from pico.base.names import ACCESS, MAX_PASSED, PROTOCOLS
from pico.errors import describe_error
from pico.net.addresses import format_address, id_prefix
from pico.net.http.access_log import AccessLogger
from pico.net.http.client import FailureKind
from pico.net.http.responses import error_response
from pico.net.http.transport import IStreamTransport, hand_over
from pico.net.splice import Splice, SpliceEnd
from pico.net.waiters import SingleProtocolFactory
from pico.tunnel.opening import AcceptedStream
from pico.tunnel.stream import TunnelStream
from pico.wire.link_streams import Answer, Kind, Malformed, Preamble, Verdict, encode_answer, split_client
from pico.wire.proxy_protocol import encode_header, make_header

if TYPE_CHECKING:
    from pico.access.gate import Gate  # most agents do not need it


_raw_log: Final = Logger(namespace="proxy")


def _client_of(stream: TunnelStream, preamble: Preamble | None) -> str:
    """Return the IP address of a stream's client; empty unless the node has agreed to send it."""
    if preamble is not None and ACCESS in stream.session.capabilities:
        return split_client(preamble.client)[0]
    return ""


class RawListener:
    """The base class of the listeners for TCP and UDP endpoints.

    :ivar dials: the number of attempts to connect to the service. Connections are never reused, so ``idle`` and
        ``pool_hits`` stay 0.
    :ivar gate: decides who may connect, if the endpoint has access rules.
    """

    gate: Gate | None = None
    idle = 0
    pool_hits = 0

    def __init__(
        self,
        endpoint: str,
        service: str,
        *,
        access_log: AccessLogger,
        clock: IReactorTime,
        on_served: Callable[[ConnectionServed], None] | None,
    ) -> None:
        """:param service: the address of the service, for messages."""
        self.access_log = access_log
        self.clock = clock
        #: The streams that are connected to the service, each with the preamble that describes its client.
        self.clients: dict[TunnelStream, Preamble | None] = {}
        self.dials = 0
        self.endpoint = endpoint
        self.on_served = on_served
        #: The hop count of each connection to the service, keyed by :func:`id_prefix` of its local address. It detects
        #: loops.
        self._passed: dict[bytes, int] = {}
        self.service = service

    def connected(self, own: str, preamble: Preamble | None) -> None:
        """Record a new connection to the service, for loop detection.

        :param own: the local address of the connection.
        :param preamble: the node's description of the client, if the node sent one.
        """
        self._passed[id_prefix(own)] = 1 + (self._count_passed(preamble) if preamble is not None else 0)

    def disconnected(self, own: str) -> None:
        """Forget a connection to the service."""
        self._passed.pop(id_prefix(own), None)

    def leads_back(self, preamble: Preamble) -> bool:
        """Return whether a connection has looped through this agent repeatedly, and log an error if it has.

        A loop occurs if the service address is a client port of the same endpoint. A single matching address is not
        enough, because a real client on another machine or port can have the same address.
        """
        if self._count_passed(preamble) < MAX_PASSED:
            return False
        _raw_log.error(
            "{endpoint}: {service} leads back to this endpoint; give the agent the port of the service",
            endpoint=self.endpoint,
            service=self.service,
        )
        return True

    def refuses(self, kind: Kind, transport: IStreamTransport, preamble: Preamble | None = None) -> bool:
        """Return whether the access rules deny a client, and log a denial.

        The client's address is unknown if the stream has no preamble, or if the node lacks the access capability.
        """
        if self.gate is None:
            return False
        stream = cast(TunnelStream, transport)
        rule = self.gate.refusal_of(_client_of(stream, preamble))
        if rule:
            ended = FailureKind.REFUSED.value
            self.record(kind, stream, preamble, self.clock.seconds(), status=403, ended=ended, rule=rule)
        return bool(rule) and not self.gate.dry_run

    def abort_denied(self, gate: Gate) -> None:
        """Abort the open connections that are denied by ``gate``, which enforces the access rules of a reloaded
        configuration.
        """
        for stream, preamble in list(self.clients.items()):
            if not gate.dry_run and gate.refusal_of(_client_of(stream, preamble)):
                _raw_log.info("{endpoint}: connection closed: the access rules deny it now", endpoint=self.endpoint)
                stream.abortConnection()

    def close(self) -> None:
        """Break reference cycles after the last stream has ended."""
        if self.gate is not None:
            self.gate.close()

    def _count_passed(self, preamble: Preamble) -> int:
        """Return how often a connection has already passed through this agent, directly or via ``pico forward``."""
        return max(self._passed.get(id_prefix(each), 0) for each in (preamble.client, preamble.request_id))

    def record(
        self,
        kind: Kind,
        stream: TunnelStream,
        preamble: Preamble | None,
        started: float,
        *,
        status: int = 200,
        ended: str = COMPLETE,
        received: int = 0,
        sent: int = 0,
        rule: str = "",
    ) -> None:
        """Report and log a connection or UDP session that has ended, or log that it has been opened.

        :param preamble: the node's description of the client; ``None`` if the node sent none.
        :param ended: the reason for a failure, or ``OPENED``.
        :param received: the bytes received from the client.
        :param sent: the bytes sent to the client.
        :param rule: the access rule that denied the client.
        """
        client = preamble.client if preamble is not None else ""
        seconds = self.clock.seconds() - started
        caller = preamble.caller if preamble is not None else None
        if self.on_served is not None and ended != OPENED:
            failure = "" if ended == COMPLETE else ended
            event = ConnectionServed(self.endpoint, client, seconds, received, sent, failure, kind.name.lower())
            self.on_served(event)
        if self.access_log.wants(status):
            record = AccessRecord(
                client=client,
                method=kind.name,
                path="-",
                status=status,
                endpoint=self.endpoint,
                tunnel=format_address(stream.getPeer()),
                service=self.service,
                request_bytes=received,
                response_bytes=sent,
                seconds=round(seconds, 6),
                retries=0,
                ended=ended,
                rule=rule,
                subject=caller.subject if caller is not None else "",
                token_id=caller.token_id if caller is not None else "",
                request_id=preamble.request_id.decode("ascii", "replace") if preamble is not None else "",
            )
            self.access_log.write_record(record)


_log: Final = Logger(namespace="proxy.tcp")

#: Browsers send requests for several hosts over one connection if its certificate is for all of them. After a 421, they
#: connect to the service itself (RFC 9110 section 15.5.20).
_ERROR: Final = error_response(421, "this service uses TLS itself", "open the https:// link that its agent prints")
_NEEDS_TLS: Final = b"\r\n".join(
    [
        b"HTTP/1.1 421 Misdirected Request",
        *_ERROR.lines,
        b"Content-Length: %d" % len(_ERROR.body),
        b"Connection: close",
        b"",
        _ERROR.body,
    ]
)


class TCPListener(RawListener):
    """Serves a TCP or TLS endpoint by splicing each tunnel stream to a new connection to the service."""

    def __init__(
        self,
        endpoint: str,
        service: str,
        *,
        connector: IStreamClientEndpoint,
        access_log: AccessLogger,
        clock: IReactorTime,
        on_served: Callable[[ConnectionServed], None] | None = None,
        proxy_protocol: int = 0,
        tls: bool = False,
    ) -> None:
        """:param connector: connects to the service; must have a timeout.
        :param proxy_protocol: the version with which the service is told the client's address; 0 for none.
        :param tls: whether the service speaks TLS, so that it cannot answer HTTP requests.
        """
        super().__init__(endpoint, service, access_log=access_log, clock=clock, on_served=on_served)
        self.connector = connector
        self.proxy_protocol = proxy_protocol
        self.tls = tls

    def serve(self, stream: TunnelStream) -> None:
        """Serve a stream that a node has opened."""
        # Piko's nodes say nothing about a stream.
        told = not stream.session.capabilities.isdisjoint(PROTOCOLS)
        stream.attach(cast(IProtocol, _Connection(self, told=told)))


class _Connection(AcceptedStream):
    """The protocol of a tunnel stream until the service is connected. Client data that follows the stream's opening
    message (the preamble) is buffered until then.
    """

    def __init__(self, listener: TCPListener, *, told: bool) -> None:
        """:param told: whether the node begins the stream with a preamble, a message that describes the client."""
        super().__init__()
        self._connecting: Deferred[IProtocol] | None = None
        #: This end of the connection to the service.
        self._own_address = ""
        self._failure = COMPLETE
        self._listener = listener
        self._preamble: Preamble | None = None
        self._splice = Splice(self._ended, self._broken)
        self._started = listener.clock.seconds()
        self._told = told

    # The stream

    def connectionMade(self) -> None:
        if self._told:
            return
        if self._listener.refuses(Kind.TCP, self.transport):
            self.transport.abortConnection()
        else:
            self._connect()

    def message_received(self, message: Preamble | Malformed) -> None:
        if isinstance(message, Preamble):
            self._preamble = message
            if message.kind is not Kind.TCP:
                self.refuse(Verdict.WRONG_PROTOCOL)
                return
            if self._listener.leads_back(message):
                self.refuse(Verdict.NO_SERVICE)
                return
            if self._listener.refuses(Kind.TCP, self.transport, message):
                # For the node, the service has closed the connection: it would try others after a refusal.
                self.refuse(Verdict.ACCEPTED)
                return
        elif not message.missing:
            self.transport.abortConnection()
            return
        elif self._listener.tls:
            # Anything else is an HTTP request, which has no preamble.
            self.transport.write(_NEEDS_TLS)
            self.transport.loseConnection()
            return
        elif self._listener.refuses(Kind.TCP, self.transport):
            self.transport.abortConnection()
            return
        self._connect()

    def connectionLost(self, reason: Failure) -> None:
        """The client is gone; stop connecting."""
        connecting = self._connecting
        self._connecting = None
        if connecting is not None:
            self._record(499, FailureKind.CLIENT_GONE.value)
            connecting.cancel()

    # The service

    def _connect(self) -> None:
        self.transport.pauseProducing()
        self._listener.dials += 1
        factory = cast(IProtocolFactory, SingleProtocolFactory(cast(IProtocol, self._splice.right)))
        self._connecting = self._listener.connector.connect(factory)
        self._connecting.addCallbacks(self._connected, self._failed)

    def _connected(self, _: IProtocol) -> None:
        self._connecting = None
        self._own_address = format_address(self._splice.right.transport.getHost())
        self._listener.connected(self._own_address, self._preamble)
        self._listener.clients[self.stream] = self._preamble
        self._record(200, OPENED)
        if self._listener.proxy_protocol:
            if self._preamble is not None:
                client = self._preamble.client
                server = self._preamble.server
            else:
                client = ""
                server = ""
            header = encode_header(self._listener.proxy_protocol, make_header(client, server))
            self._splice.right.transport.write(header)
        if self._preamble is not None:
            self.transport.write(encode_answer(Answer(Verdict.ACCEPTED)))
        hand_over(self.transport, cast(IProtocol, self._splice.left))
        self.pass_leftover()

    def _failed(self, reason: Failure) -> None:
        if reason.check(CancelledError, ConnectingCancelledError):
            return
        self._connecting = None
        listener = self._listener
        _log.warn(
            "{endpoint}: cannot connect to {service}: {reason}",
            endpoint=listener.endpoint,
            service=listener.service,
            reason=describe_error(reason.value),
        )
        if self._preamble is None:
            self.transport.abortConnection()
        else:
            self.refuse(Verdict.NO_SERVICE)
        self._record(502, FailureKind.UNREACHABLE.value)

    # The end

    def _broken(self, end: SpliceEnd, reason: Failure) -> bool:
        if self._failure == COMPLETE:
            self._failure = (FailureKind.CLIENT_GONE if end is self._splice.left else FailureKind.LOST).value
        return False

    def _ended(self, received: int, sent: int) -> None:
        self._listener.disconnected(self._own_address)
        self._listener.clients.pop(self.stream, None)
        self._record(200, self._failure, received, sent)

    def _record(self, status: int, ended: str, received: int = 0, sent: int = 0) -> None:
        self._listener.record(
            Kind.TCP,
            self.stream,
            self._preamble,
            self._started,
            status=status,
            ended=ended,
            received=received,
            sent=sent,
        )
