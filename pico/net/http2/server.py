"""The server side of an HTTP/2 connection.

Its requests have the application of the port, which handles them like any other. The port counts only the connection
itself, once, however many streams it has.

A connection is idle without streams. Pings and other frames do not extend its time. Before it closes, the client is
told which was the last request that is processed, and has :data:`LINGER` to close it itself: a request that is in
transit is refused then, so that the client may send it again. If the connection just closed, the client could not know
that.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol, cast

from twisted.python.failure import Failure

from pico.errors import RemoteProtocolError
from pico.net.deadlines import Deadline, Deadlines
from pico.net.http.server import (
    FIRST_REQUEST,
    Application,
    HTTPServerProtocol,
    Pause,
    Phase,
    RequestHandler,
    ServerSettings,
)
from pico.net.http.transport import IStreamTransport
from pico.net.http2.connection import HTTP2Connection
from pico.net.http2.shares import ClientShares, Share
from pico.net.http2.stream import HTTP2Stream
from pico.wire.http1.events import Event, RequestHead
from pico.wire.http1.headers import HeaderCache
from pico.wire.http2.events import ErrorCode, HTTP2Settings
from pico.wire.http2.headers import Headers, HeaderSection
from pico.wire.http2.messages import needs_http1, plain_headers, read_request, read_trailers

#: Bytes in the headers of all requests in progress.
MAX_HEAD_BYTES: Final = 1_048_576

#: Bytes of request bodies that all connections may hold because the services do not read them.
MAX_UNREAD_BODIES: Final = 268_435_456

#: Seconds from the last GOAWAY to the end of the connection.
LINGER: Final = 1.0


class UnreadBodies:
    """Limits the total size of request bodies that all connections buffer because services are not reading them.

    Each connection may buffer a full window, which could exhaust memory. Above the limit, the connection with the most
    buffered data is closed.
    """

    def __init__(self, limit: int = MAX_UNREAD_BODIES) -> None:
        """:param limit: the maximum total size of the buffered request bodies, in bytes."""
        self._limit = limit
        self._sizes: dict[HTTP2ServerConnection, int] = {}
        self._total = 0

    def update(self, connection: HTTP2ServerConnection, size: int) -> None:
        """Record how many bytes a connection buffers now, and enforce the limit."""
        self._total += size - self._sizes.pop(connection, 0)
        if size:
            self._sizes[connection] = size
        while self._total > self._limit:
            largest = max(self._sizes, key=self._sizes.__getitem__)
            self._total -= self._sizes.pop(largest)
            largest.fail(ErrorCode.ENHANCE_YOUR_CALM, "too much data that no service reads")


class ConnectionCounter(Protocol):
    """The part of a port that knows which clients are connected."""

    def connection_idle(self, connection: HTTP2ServerConnection, /) -> None:
        """A connection is new, or has no request in progress any more."""

    def connection_busy(self, connection: HTTP2ServerConnection, /) -> None:
        """A connection has a request in progress."""

    def connection_closed(self, connection: HTTP2ServerConnection, /) -> None:
        """A connection is lost."""


class HTTP2ServerProtocol(HTTPServerProtocol):
    """Serves the request of one stream."""

    __slots__ = ("_bodiless", "_cache", "_share", "_started", "stream")

    def __init__(self, connection: HTTP2ServerConnection, number: int) -> None:
        super().__init__(connection.application, connection.server_settings, connection.deadlines, connection.peer_host)
        self.stream = HTTP2Stream(connection, self, number)
        self.transport = cast(IStreamTransport, self.stream)
        self._cache = connection.cache
        self._share: Share = connection.share
        #: Whether the response has no body.
        self._bodiless = False
        self._started = False

    # StreamProtocol

    def read_head(self, section: HeaderSection, ended: bool) -> Event:
        known = section.note
        if known is None or known[0] is not ended:
            read = read_request(section.headers, ended, self._cache, self._settings.limits)
            if not isinstance(read, RequestHead):
                return read
            known = section.note = (ended, read)
        # Rules may take parameters from the path.
        head = known[1].copy()
        self._bodiless = head.method == b"HEAD"
        return head

    def read_trailers(self, headers: Headers) -> Event:
        return read_trailers(headers, self._cache, self._settings.limits, of_request=True)

    def connectionLost(self, reason: Failure) -> None:
        self._share.remove(self.stream)
        super().connectionLost(reason)

    # HTTPServerProtocol

    @property
    def body_allowed(self) -> bool:
        return not self._bodiless

    @property
    def response_started(self) -> bool:
        return self._started

    def pause_reading(self, reason: Pause) -> None:
        self.stream.pauseProducing()

    def resume_reading(self, reason: Pause) -> None:
        if self.stream.paused:
            self.stream.resumeProducing()

    def send_informational(self, status: int, reason: bytes, lines: Sequence[bytes]) -> None:
        self.stream.send_headers([(b":status", b"%d" % status), *plain_headers(lines, self._cache)])

    def send_head(
        self, status: int, reason: bytes, lines: Sequence[bytes], *, length: int | None, close: bool = False
    ) -> None:
        self._started = True
        self._bodiless = self._bodiless or status == 204 or status == 304
        headers = [(b":status", b"%d" % status), *plain_headers(lines, self._cache)]
        if length is not None and status != 204:
            headers.append((b"content-length", b"%d" % length))
        if status == 401 and needs_http1(headers):
            self.stream.abortConnection(ErrorCode.HTTP_1_1_REQUIRED)
        self.stream.send_headers(headers)

    def send_data(self, data: bytes) -> None:
        self.stream.send_data(data)

    def send_end(self, trailers: Sequence[bytes] = ()) -> None:
        self.stream.send_end(plain_headers(trailers, self._cache) if trailers else ())
        self._handler = None

    def flush(self) -> None:
        if self.stream.complete and self.phase is Phase.EXCHANGE:
            self.truncate()
        else:
            self.stream.flush()

    def truncate(self) -> None:
        """Close the stream once everything is sent. If that is not a whole response, the client gets a reset."""
        self._handler = None
        self.phase = Phase.CLOSED
        self._deadline.set(self._settings.write_timeout or self._settings.idle_timeout)
        self.stream.loseConnection()

    def _timed_out(self) -> None:
        if self._handler is not None:
            self._handler.timed_out()
        else:
            self.stream.abortConnection()


class HTTP2ServerConnection(HTTP2Connection):
    """An HTTP/2 server connection, which serves concurrent requests.

    :ivar requests: the number of requests received so far.
    :ivar share: limits the streams of this connection together with the other connections of its client.
    """

    def __init__(
        self,
        application: Application,
        counter: ConnectionCounter,
        *,
        peer_host: str,
        cache: HeaderCache,
        unread: UnreadBodies,
        shares: ClientShares,
        server_settings: ServerSettings,
        settings: HTTP2Settings,
        deadlines: Deadlines,
    ) -> None:
        """:param application: handles the requests.
        :param cache: the header cache of this connection.
        :param unread: the limit on buffered request bodies, shared by all connections.
        """
        super().__init__(client=False, settings=settings, deadlines=deadlines)
        self.application = application
        self._counter = counter
        self._unread_bodies = unread
        self._has_unread = False
        self._deadline: Deadline = deadlines.watch(self._timed_out)
        self.deadlines = deadlines
        #: The last stream that is processed, once the connection is closing.
        self._last: int | None = None
        #: Whether to close when no stream is open.
        self._leaving = False
        self.peer_host = peer_host
        self.cache = cache
        self.server_settings = server_settings
        self.requests = 0
        self.share = shares.join(peer_host)

    def connectionMade(self) -> None:
        super().connectionMade()
        self._deadline.set(self.server_settings.head_timeout)
        self._counter.connection_idle(self)

    # HTTP2Connection

    def request_received(self, number: int, section: HeaderSection, ended: bool) -> None:
        if (self._last is not None and number > self._last) or self._is_too_much(section.size):
            # The client may send it again (RFC 9113 section 8.7).
            self.refuse(number, ErrorCode.REFUSED_STREAM)
            return
        server = HTTP2ServerProtocol(self, number)
        stream = server.stream
        stream.head_bytes = section.size
        self._deadline.clear()
        self._counter.connection_busy(self)
        self.requests += 1
        self.add_stream(stream)
        self.share.add(stream)
        try:
            stream.receive_head(section, ended)
        except RemoteProtocolError as error:
            # The response would be for HTTP/1.1; this only counts and logs the request.
            self.application.request_malformed(server, 400, error.reason)
            self.reject(stream, error)
            return
        limit = self.server_settings.max_requests
        if limit and self.requests >= limit:
            self.close_after_next_response()

    def _lose_streams(self, reason: Failure) -> None:
        self.share.abandon()
        super()._lose_streams(reason)

    def stream_closed(self) -> None:
        if self._has_unread:
            self.delivered()
        if self.streams or self.closing:
            return
        if self._leaving:
            self._leave()
        else:
            self._deadline.set(self.server_settings.idle_timeout)
            self._counter.connection_idle(self)

    def delivered(self) -> None:
        unread = self.session.unread
        if (unread or self._has_unread) and not self.closing:
            self._has_unread = unread > 0
            self._unread_bodies.update(self, unread)

    def processed(self) -> None:
        size = self.session.unfinished_head
        memory = self.server_settings.head_memory
        if size:
            memory.hold(self, self.peer_host, size, self._settings.max_header_bytes, self._evict)
        elif memory.total:
            memory.release(self)

    def _evict(self) -> None:
        self.session.discard()
        self.fail(ErrorCode.ENHANCE_YOUR_CALM, "too many large request heads")

    def peer_goes_away(self, last: int) -> None:
        self._leaving = True
        if not self.streams:
            self.close()

    def closed(self, reason: Failure) -> None:
        self.share.close()
        self.server_settings.head_memory.release(self)
        self._unread_bodies.update(self, 0)
        self._deadline.cancel()
        self._counter.connection_closed(self)

    # For the port, as HTTPServerProtocol

    @property
    def handlers(self) -> Sequence[RequestHandler]:
        """The handlers of the requests in progress."""
        servers = [cast(HTTPServerProtocol, stream.protocol) for stream in self.streams.values()]
        return [handler for server in servers for handler in server.handlers]

    def close_after_next_response(self) -> None:
        """Send GOAWAY, and close the connection once the requests in progress have ended."""
        if not self._leaving:
            self._leaving = True
            self.go_away()

    def close_when_idle(self) -> None:
        """Close now if idle, otherwise after the current responses."""
        self._leaving = True
        if self.streams:
            self._process_no_more()
        elif self.requests:
            self._leave()
        else:
            self._deadline.set(FIRST_REQUEST)

    def close_if_idle(self) -> bool:
        """Close the connection to free a slot for another client, unless a request is in progress or has arrived.

        :return: whether the connection is closing.
        """
        if self.closing:
            return True
        if self.streams or self.has_received():
            return False
        self._process_no_more()
        self.close()
        return True

    def _is_too_much(self, head_bytes: int) -> bool:
        if self.share.exhausted:
            return True
        # With HPACK, a client can repeat a stored header with one byte.
        return len(self.streams) >= self._settings.max_streams or self.head_bytes + head_bytes > MAX_HEAD_BYTES

    def _process_no_more(self) -> None:
        if self._last is None:
            self._last = self.session.last
            self.go_away(processed=True)

    def _leave(self) -> None:
        self._process_no_more()
        self._deadline.set(LINGER)

    def _timed_out(self) -> None:
        if self._last is not None:
            self.close()
        elif self.has_received():
            self._deadline.set(FIRST_REQUEST)
        else:
            self._leave()
