"""TCP and UDP over WebSocket on the proxy port, for clients that cannot reach another port, or need a token.

The request is ``GET /_pico/v1/tcp/ENDPOINT``, or ``/_piko/…`` from Piko's clients. It is answered once the service has
accepted the connection, or with an error that gives the reason. After the 101, binary messages carry the bytes of the
connection, and message boundaries have no meaning. Clients that announce the capability ``half-close`` can close their
sending direction alone.

For ``/_pico/v1/udp/ENDPOINT``, the bytes are datagrams framed as in :mod:`pico.wire.link_streams`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, cast
from urllib.parse import unquote_to_bytes

from twisted.internet.interfaces import IProtocol
from twisted.python.failure import Failure

from pico.base.log.text import COMPLETE
from pico.base.names import CAPABILITIES_HEADER, HALF_CLOSE, MAX_NAME, EndpointKey
from pico.errors import RemoteProtocolError
from pico.net.addresses import format_address, format_host_port
from pico.net.http.client import FailureKind
from pico.net.http.headers import header_value
from pico.net.http.responses import Response, error_response
from pico.net.http.server import HTTPServerProtocol
from pico.net.splice import Splice, SpliceEnd
from pico.net.websocket import CUT, LEAVING, HalfCloseableWebSocket, WebSocketTransport
from pico.node.proxy.attempt import Attempt, Refusal
from pico.node.proxy.responses import describe_stream_failure
from pico.node.proxy.streams import ClientStream, RawStreams
from pico.tunnel.stream import TunnelStream
from pico.wire.http1.events import RequestHead
from pico.wire.http1.headers import Header
from pico.wire.link_streams import Kind, Preamble
from pico.wire.websocket.connection import ByteStream, Side
from pico.wire.websocket.handshake import check_request, response_lines

#: Seconds between pings.
PING_INTERVAL: Final = 30.0

#: The path prefixes of stream requests. The endpoint's name follows the prefix.
UDP_PATH: Final = b"/_pico/v1/udp/"
STREAM_PATHS: Final = (b"/_pico/v1/tcp/", b"/_piko/v1/tcp/", UDP_PATH)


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


def stream_failure(head: RequestHead, kind: FailureKind, refusal: Refusal | None) -> Response:
    """Return the response to a request whose stream cannot be opened."""
    failure = describe_stream_failure(kind, refusal, head.fields.value)
    return error_response(failure.status, failure.error, failure.detail, lines=failure.lines, close=True)


class WebSocketClient:
    """Handles a request for a TCP or UDP stream, and upgrades the connection to a WebSocket once the stream is open."""

    def __init__(
        self,
        streams: RawStreams,
        server: HTTPServerProtocol,
        head: RequestHead,
        attempt: Attempt,
        preamble: Preamble,
    ) -> None:
        """:raises RemoteProtocolError: the request does not ask for a WebSocket."""
        self._head = head
        self._answered = False
        offered = header_value(head.headers, CAPABILITIES_HEADER).decode("latin-1")
        self._can_half_close = HALF_CLOSE in map(str.strip, offered.split(","))
        self._key = check_request(head)
        self._server = server
        self._carrier: WebSocketTransport | None = None
        self._failure = ""
        self._pings = streams.deadlines.watch(self._keep_alive)
        self._splice = Splice(self._ended, self._broken)
        path = head.path.partition(b"?")[0].decode("latin-1")
        self._stream = ClientStream(streams, attempt, preamble, self, via=path)

    def start(self) -> WebSocketClient | None:
        """Start looking for an upstream that can carry the client's TCP or UDP stream.

        :return: the handler, or ``None`` if the response has already been sent.
        """
        self._stream.start()
        return None if self._answered else self

    # StreamUser

    def stream_opened(self, stream: TunnelStream) -> None:
        """Complete the WebSocket handshake, and connect the WebSocket to the newly opened tunnel stream."""
        self._answered = True
        server = self._server
        splice = self._splice
        lines = [b"Upgrade: websocket", b"Connection: Upgrade", *response_lines(self._key)]
        websocket = WebSocketTransport
        if self._can_half_close:
            lines.append(CAPABILITIES_HEADER + b": " + HALF_CLOSE.encode())
            websocket = HalfCloseableWebSocket
        server.send_head(101, b"", lines, length=None)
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

    def transferred(self) -> tuple[int, int]:
        return self._splice.left.received, self._splice.right.received

    def _keep_alive(self) -> None:
        """Ping the client from time to time, because HTTP proxies cut connections that are silent."""
        if self._carrier is not None:
            self._carrier.notify(b"keep-alive")
            self._pings.set(PING_INTERVAL)

    def _broken(self, end: SpliceEnd, reason: Failure) -> bool:
        gone = FailureKind.CLIENT_GONE if end is self._splice.left else FailureKind.LOST
        self._failure = self._failure or gone.value
        if end is self._splice.right:
            self._announce_cut("the service has reset the connection, or the agent's tunnel was lost")
        return False

    def _announce_cut(self, reason: str) -> None:
        """Tell Pico's own clients why their connection is about to be reset. One that is not reading misses it."""
        carrier = self._carrier
        self._carrier = None
        if carrier is not None and self._can_half_close:
            carrier.notify(CUT + reason.encode())

    def _ended(self, received: int, sent: int) -> None:
        self._carrier = None
        self._pings.cancel()
        self._stream.ended(received, sent, self._failure or COMPLETE)
        self._server.switched_lost()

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
