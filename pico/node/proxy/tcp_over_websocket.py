"""TCP and UDP over WebSocket on the proxy port, for clients that cannot reach another port, or need a token.

The request is ``GET /_pico/v1/tcp/ENDPOINT``, or ``/_piko/…`` from Piko's clients. It is answered once the service has
accepted the connection, or with an error that gives the reason. After the 101, binary messages carry the bytes of the
connection, and message boundaries have no meaning. Clients that announce the capability ``half-close`` can close their
sending direction alone.

In a stream of a shared connection, which can half-close by itself, a client may announce the capability ``raw``. The
bytes then have no frames, and the first of them may follow the request at once; see :mod:`pico.net.early_data`.

For ``/_pico/v1/udp/ENDPOINT``, the bytes are datagrams framed as in :mod:`pico.wire.link_streams`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, cast
from urllib.parse import unquote_to_bytes

from twisted.internet.interfaces import IProtocol
from twisted.python.failure import Failure

from pico.base.log.text import COMPLETE
from pico.base.names import (
    CAPABILITIES_HEADER,
    HALF_CLOSE,
    MAX_NAME,
    OTHER_PROTOCOL,
    OWN_PATH,
    RAW,
    REFUSED_HEADER,
    EndpointKey,
)
from pico.errors import RemoteProtocolError
from pico.net.addresses import format_address, format_host_port
from pico.net.early_data import EarlyData
from pico.net.http.client import FailureKind
from pico.net.http.headers import header_value
from pico.net.http.responses import Response, error_response
from pico.net.http.server import HTTPServerProtocol, RequestHandler
from pico.net.splice import Splice, SpliceEnd
from pico.net.websocket import CUT, LEAVING, HalfCloseableWebSocket, WebSocketTransport
from pico.node.proxy.attempt import Attempt, Refusal
from pico.node.proxy.responses import describe_stream_failure
from pico.node.proxy.streams import ClientStream, RawStreams
from pico.tunnel.stream import TunnelStream
from pico.wire.http1.events import RequestHead
from pico.wire.http1.headers import Header
from pico.wire.http1.parser import REASONS
from pico.wire.link_streams import Kind, Preamble
from pico.wire.websocket.connection import ByteStream, Side
from pico.wire.websocket.handshake import check_request, response_lines

#: Seconds between pings.
PING_INTERVAL: Final = 30.0

#: The path prefixes of stream requests. The endpoint's name follows the prefix.
UDP_PATH: Final = b"/_pico/v1/udp/"
TCP_PATHS: Final = (b"/_pico/v1/tcp/", b"/_piko/v1/tcp/")
STREAM_PATHS: Final = (*TCP_PATHS, UDP_PATH)

#: The prefixes of all paths that the node answers itself.
OWN_PATHS: Final = (OWN_PATH, b"/_piko/")

_SERVICE_LOST: Final = "the service has reset the connection, or the agent's tunnel was lost"


def endpoint_of_path(path: bytes) -> str:
    """Read the endpoint from a path below :data:`STREAM_PATHS`.

    :raises RemoteProtocolError: it is not a valid name.
    """
    name = path.partition(b"?")[0].split(b"/", 4)[4]
    try:
        endpoint = unquote_to_bytes(name).decode("utf-8")
    except UnicodeDecodeError:
        raise RemoteProtocolError(400, "endpoint id is not UTF-8") from None
    if not endpoint or "/" in endpoint or not endpoint.isprintable() or len(endpoint.encode()) > MAX_NAME:
        raise RemoteProtocolError(400, "invalid endpoint id")
    return endpoint


def make_preamble(
    server: HTTPServerProtocol, head: RequestHead, key: EndpointKey, request_id: bytes, client: str
) -> Preamble:
    """Describe the stream that a request asks for.

    :param client: the client's IP address. Its port is unknown if there is a proxy in front of the node.
    """
    transport = server.transport
    return Preamble(
        key,
        Kind.UDP if head.path.startswith(UDP_PATH) else Kind.TCP,
        format_address(transport.getPeer()) if client == server.peer_host else format_host_port((client, 0)),
        request_id,
        server=format_address(transport.getHost()),
    )


def offers(head: RequestHead, capability: str) -> bool:
    """Return whether a request announces a capability."""
    offered = header_value(head.headers, CAPABILITIES_HEADER).decode("latin-1")
    return capability in map(str.strip, offered.split(","))


def stream_failure(
    head: RequestHead, kind: FailureKind, refusal: Refusal | None, *, may_have_arrived: bool = False
) -> Response:
    """Return the response to a request whose stream cannot be opened.

    :param may_have_arrived: whether the service may have got the client's first bytes.
    """
    failure = describe_stream_failure(kind, refusal, head.fields.value)
    lines = list(failure.lines)
    if not may_have_arrived:
        verdict = OTHER_PROTOCOL if kind is FailureKind.WRONG_PROTOCOL else "yes"
        lines.append(REFUSED_HEADER + b": " + verdict.encode())
    return error_response(failure.status, failure.error, failure.detail, lines=lines, close=True)


def _upgrade_lines(key: bytes, capability: str) -> list[bytes]:
    lines = [b"Upgrade: websocket", b"Connection: Upgrade", *response_lines(key)]
    if capability:
        lines.append(CAPABILITIES_HEADER + b": " + capability.encode())
    return lines


class _SplicedClient:
    """A request for a stream, whose connection is spliced to that stream once it is open."""

    def __init__(
        self,
        streams: RawStreams,
        server: HTTPServerProtocol,
        head: RequestHead,
        attempt: Attempt,
        preamble: Preamble,
        early: EarlyData | None = None,
    ) -> None:
        """:raises RemoteProtocolError: the request does not ask for a WebSocket."""
        self._head = head
        self._key = check_request(head)
        self._server = server
        self._failure = ""
        self._splice = Splice(self._ended, self._broken)
        path = head.path.partition(b"?")[0].decode("latin-1")
        self._stream = ClientStream(streams, attempt, preamble, self, via=path, early=early)

    def start(self) -> RequestHandler | None:
        """Start looking for an upstream, and return the handler of the request if it still needs one."""
        raise NotImplementedError

    def stream_opened(self, stream: TunnelStream) -> None:
        raise NotImplementedError

    def stream_failed(self, kind: FailureKind) -> None:
        raise NotImplementedError

    def transferred(self) -> tuple[int, int]:
        return self._splice.left.received, self._splice.right.received

    def _announce_cut(self, reason: str) -> None:
        """Tell Pico's own clients why their connection is about to be reset."""
        raise NotImplementedError

    def _broken(self, end: SpliceEnd, reason: Failure) -> bool:
        gone = FailureKind.CLIENT_GONE if end is self._splice.left else FailureKind.LOST
        self._failure = self._failure or gone.value
        if end is self._splice.right:
            self._announce_cut(_SERVICE_LOST)
        return False

    def _ended(self, received: int, sent: int) -> None:
        self._stream.ended(received, sent, self._failure or COMPLETE)
        self._server.switched_lost()


ClientFactory = Callable[[RawStreams, HTTPServerProtocol, RequestHead, Attempt, Preamble], _SplicedClient]


class UnframedClient(_SplicedClient):
    """Handles a request for a TCP connection with the capability ``raw``.

    It takes the connection from the HTTP server before the response, in order to read what follows the request.
    """

    def __init__(
        self,
        streams: RawStreams,
        server: HTTPServerProtocol,
        head: RequestHead,
        attempt: Attempt,
        preamble: Preamble,
        *,
        on_cut: Callable[[str], None],
    ) -> None:
        """:param on_cut: sends the reason for a reset to the client."""
        early = EarlyData(self._lost_while_opening)
        super().__init__(streams, server, head, attempt, preamble, early)
        self._early: EarlyData | None = early
        self._on_cut = on_cut

    def start(self) -> None:
        early = cast(EarlyData, self._early)
        early.dataReceived(self._server.switch(early))
        self._stream.start()

    def stream_opened(self, stream: TunnelStream) -> None:
        early = cast(EarlyData, self._early)
        self._early = None
        self._write_head(101, _upgrade_lines(self._key, RAW))
        self._stream.on_abort = self._announce_cut
        self._stream.splice = self._splice
        self._splice.left.received = early.sent
        early.hand_over(cast(IProtocol, self._splice.left))
        stream.attach(cast(IProtocol, self._splice.right))

    def stream_failed(self, kind: FailureKind) -> None:
        may_have_arrived = self._early is not None and self._early.sent > 0
        response = stream_failure(self._head, kind, self._stream.refusal, may_have_arrived=may_have_arrived)
        self._write_head(response.status, [*response.lines, b"Content-Length: %d" % len(response.body)])
        self._server.transport.write(response.body)
        self._server.transport.loseConnection()

    def _write_head(self, status: int, lines: Sequence[bytes]) -> None:
        start = b"HTTP/1.1 %d %b" % (status, REASONS.get(status, b""))
        self._server.transport.write(b"\r\n".join([start, *lines, b"", b""]))

    def _announce_cut(self, reason: str) -> None:
        self._on_cut(reason)

    def _lost_while_opening(self, reason: Failure) -> None:
        self._early = None
        self._stream.cancel()
        self._server.switched_lost()


class WebSocketClient(_SplicedClient):
    """Handles a request for a TCP or UDP stream, and upgrades the connection to a WebSocket once the stream is open."""

    def __init__(
        self,
        streams: RawStreams,
        server: HTTPServerProtocol,
        head: RequestHead,
        attempt: Attempt,
        preamble: Preamble,
    ) -> None:
        super().__init__(streams, server, head, attempt, preamble)
        self._answered = False
        self._can_half_close = offers(head, HALF_CLOSE)
        self._carrier: WebSocketTransport | None = None
        self._pings = streams.deadlines.watch(self._keep_alive)

    def start(self) -> WebSocketClient | None:
        self._stream.start()
        return None if self._answered else self

    # StreamUser

    def stream_opened(self, stream: TunnelStream) -> None:
        """Complete the WebSocket handshake, and connect the WebSocket to the newly opened tunnel stream."""
        self._answered = True
        server = self._server
        splice = self._splice
        websocket = HalfCloseableWebSocket if self._can_half_close else WebSocketTransport
        server.send_head(101, b"", _upgrade_lines(self._key, HALF_CLOSE if self._can_half_close else ""), length=None)
        carrier = websocket(cast(IProtocol, splice.left), ByteStream(Side.SERVER))
        leftover = server.switch(cast(IProtocol, carrier))
        stream.attach(cast(IProtocol, splice.right))
        self._carrier = carrier
        self._stream.on_abort = self._announce_cut
        self._pings.set(PING_INTERVAL)
        if leftover:
            carrier.dataReceived(leftover)
        if self._stream.preamble.kind is Kind.TCP:
            self._stream.splice = splice
            return
        self._stream.on_leave = lambda: carrier.notify(LEAVING)
        if self._stream.leaving:
            carrier.notify(LEAVING)

    def stream_failed(self, kind: FailureKind) -> None:
        """Send the client an error response with the reason why the stream could not be opened."""
        self._answered = True
        self._server.respond(stream_failure(self._head, kind, self._stream.refusal))

    def _keep_alive(self) -> None:
        """Ping the client from time to time, because HTTP proxies cut connections that are silent."""
        if self._carrier is not None:
            self._carrier.notify(b"keep-alive")
            self._pings.set(PING_INTERVAL)

    def _announce_cut(self, reason: str) -> None:
        """Send the reason in a notice. A client that is not reading misses it."""
        carrier = self._carrier
        self._carrier = None
        if carrier is not None and self._can_half_close:
            carrier.notify(CUT + reason.encode())

    def _ended(self, received: int, sent: int) -> None:
        self._carrier = None
        self._pings.cancel()
        super()._ended(received, sent)

    # RequestHandler

    def body_received(self, data: bytes) -> None:
        """Do nothing, because the request has no body."""

    def body_ended(self, trailers: Sequence[Header]) -> None:
        """Do nothing, because the request has no body."""

    def flush_request(self) -> None:
        """Do nothing, because no request data is buffered."""

    def client_failed(self, status: int, reason: str) -> None:
        """Do nothing, because the request has no body that could be malformed."""

    def client_lost(self) -> None:
        """Stop opening the stream, because the client has disconnected."""
        self._stream.cancel()

    def pause_response(self) -> None:
        """Do nothing, because no response is being sent yet."""

    def resume_response(self) -> None:
        """Do nothing, because no response is being sent yet."""

    def timed_out(self) -> None:
        """Do nothing, because the stream has its own timeout."""
