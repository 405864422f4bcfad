"""A small web server on Pico's own HTTP stack, for admin ports and local web pages.

One function answers each request with a response, a Deferred response, or an event stream that lasts until the client
disconnects. The server runs on any stream transport, so a Unix socket works like a TCP port.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from importlib.resources import files
from typing import Final, cast
from urllib.parse import parse_qsl, unquote

import attrs
import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IAddress, IProtocol, IProtocolFactory
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from pico.net.deadlines import Deadlines
from pico.net.http.responses import Response
from pico.net.http.server import Application, HTTPServerProtocol, RequestHandler, ServerSettings, host_of
from pico.net.http1.server import HTTP1ServerProtocol
from pico.wire.http1.events import Framing, RequestHead
from pico.wire.http1.headers import Header, HeaderCache

_log: Final = Logger(namespace="pages")

#: The default maximum size of a request body, in bytes.
MAX_BODY: Final = 16 * 1024 * 1024

#: Seconds in which a body must arrive.
BODY_TIMEOUT: Final = 30.0

#: The default maximum number of open connections.
MAX_CONNECTIONS: Final = 64

_TYPES: Final = {
    "css": b"text/css; charset=utf-8",
    "html": b"text/html; charset=utf-8",
    "js": b"text/javascript; charset=utf-8",
}

#: Security headers for web pages: the page loads nothing from other origins, and other sites cannot read or frame it.
PAGE_LINES: Final = (
    b"Content-Security-Policy: default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src "
    b"'self' data:; frame-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'",
    b"X-Content-Type-Options: nosniff",
    b"Referrer-Policy: no-referrer",
    b"Cross-Origin-Resource-Policy: same-origin",
    b"Cross-Origin-Opener-Policy: same-origin",
    b"Cache-Control: no-store",
)


@attrs.frozen
class PageRequest:
    """A request to a site, with its body in memory.

    :ivar target: the path and query string as received.
    :ivar path: the path as received, still percent-encoded and without the query string.
    :ivar arguments: the parameters of the query string. If a name is repeated, the last value wins, except on a site of
        :func:`~pico.net.pages.routes.make_site`, where the first value wins.
    :ivar host: the host that the request names; empty if there is none.
    :ivar accept: the value of the Accept header; empty if there is none.
    :ivar header: returns the value of a header, given its lower-case name; empty if there is no such header.
    :ivar peer: the client's IP address; empty on a Unix socket.
    :ivar local: the local IP address to which the client has connected.
    :ivar own: whether the client's address equals that local address.
    :ivar name: the last segment of the path, which the router sets for routes that end in ``/*``.
    :ivar tenant: the tenant to which the client's token is restricted; empty if the client may see everything.
    """

    method: str = "GET"
    target: bytes = b""
    path: str = ""
    arguments: Mapping[str, str] = attrs.field(factory=dict)
    host: bytes = b""
    accept: str = ""
    header: Callable[[str], str] = lambda name: ""
    body: bytes = b""
    peer: str = ""
    local: str = ""
    own: bool = False
    name: str = ""
    tenant: str = ""

    @property
    def decoded_path(self) -> str:
        return unquote(self.path)


class EventStream:
    """A response of server-sent events, which are generated only when the client can accept more data.

    :ivar open: whether the client is still connected.
    """

    content_type = b"text/event-stream"

    def __init__(self, make: Callable[[], bytes], closed: Callable[[EventStream], None]) -> None:
        """:param make: returns the next events, at most a few hundred KB; empty if there are none at the moment. It is
            called at most once per iteration of the reactor.
        :param closed: called when the stream has ended.
        """
        self._closed = closed
        self._deadlines: Deadlines | None = None
        self._full = False
        self._make = make
        self._server: HTTPServerProtocol | None = None
        self._streams: set[EventStream] = set()
        #: Whether a further send is already scheduled for the next iteration of the reactor.
        self._waits = False
        self.open = True

    def wake(self) -> None:
        """Send any pending events. Call this whenever there may be new events."""
        server = self._server
        if server is None or self._deadlines is None or self._full or self._waits:
            return
        events = self._make()
        if events:
            server.send_data(events)
            server.flush()
            self._waits = True
            self._deadlines.call_soon(self._continue)

    def _continue(self) -> None:
        self._waits = False
        self.wake()

    def begin(self, server: HTTPServerProtocol, deadlines: Deadlines, streams: set[EventStream]) -> None:
        """Send the response head and the first events. Only the site calls this method, ``set_full`` and ``end``."""
        self._deadlines = deadlines
        self._server = server
        self._streams = streams
        streams.add(self)
        server.send_head(200, b"", [b"Content-Type: " + self.content_type, *PAGE_LINES], length=None)
        server.flush()
        self.wake()

    def set_full(self, full: bool) -> None:
        self._full = full
        if not full:
            self.wake()

    def close(self) -> None:
        """End the response normally. The client may reconnect."""
        server = self._server
        if server is not None:
            server.send_end()
            server.flush()
        self.end()

    def end(self) -> None:
        if self.open:
            self.open = False
            self._server = None
            self._streams.discard(self)
            self._closed(self)


class Download(EventStream):
    """A large response whose chunks are generated as the client reads them. A truncated body never looks complete."""

    def __init__(self, content_type: bytes, pieces: Iterator[bytes]) -> None:
        """:param pieces: the chunks of the body; one is taken per reactor iteration. An empty chunk only yields to the
        reactor.
        """
        super().__init__(bytes, lambda stream: None)
        self.content_type = content_type
        self._pieces = pieces

    def wake(self) -> None:
        server = self._server
        if server is None or self._deadlines is None or self._full or self._waits:
            return
        try:
            piece = next(self._pieces, None)
        except Exception:
            _log.failure("a download cannot be completed")
            self.close()
            return
        if piece is None:
            super().close()
            return
        self._waits = True
        if piece:
            server.send_data(piece)
            server.flush()
        self._deadlines.call_soon(self._continue)

    def close(self) -> None:
        server = self._server
        self.end()
        if server is not None:
            server.abort()


Answer = Response | EventStream | Deferred[Response]


def json_response(value: object, status: int = 200) -> Response:
    return Response(status, msgspec.json.encode(value) + b"\n", (b"Content-Type: application/json", *PAGE_LINES))


@cache
def file_response(package: str, name: str) -> Response:
    """Return a response that serves a data file of a package, such as ``style.css`` in ``pico.net.pages``."""
    kind = _TYPES[name.rpartition(".")[2]]
    return Response(200, files(package).joinpath(name).read_bytes(), (b"Content-Type: " + kind, *PAGE_LINES))


def error_response(status: int, error: str, detail: str = "") -> Response:
    """Build a JSON error response with the security headers of a web page.

    :param error: a fixed text that programs may compare.
    :param detail: advice for people on what to do about the error.
    """
    return json_response({"error": error, "detail": detail} if detail else {"error": error}, status)


@implementer(IProtocolFactory)
class Site(Application):
    """The protocol factory of a site, which also receives the requests of all its connections.

    :ivar max_connections: the limit at which a new connection evicts the connection that has been idle longest, or the
        oldest connection if none is idle. A request that waits for its response then gets status 503.
    :ivar streams: the open event streams and downloads.
    """

    def __init__(
        self,
        answer: Callable[[PageRequest], Answer],
        deadlines: Deadlines,
        settings: ServerSettings | None = None,
        *,
        max_connections: int = MAX_CONNECTIONS,
        kept_body: int | None = None,
    ) -> None:
        """:param answer: called with each request. If it raises or its Deferred fails, the response is a 500.
        :param kept_body: the size at which request bodies are silently truncated; by default, large bodies are refused.
        """
        self.answer = answer
        self._cache = HeaderCache(size=256)
        #: The open connections, ordered by the time of their last request, with the handler of that request.
        self._connections: dict[HTTPServerProtocol, _Handler | None] = {}
        self.deadlines = deadlines
        self._settings = settings or ServerSettings()
        self.kept_body = kept_body
        self.max_connections = max_connections
        self.streams: set[EventStream] = set()

    def buildProtocol(self, addr: IAddress | None) -> IProtocol:
        made = HTTP1ServerProtocol(
            self, cache=self._cache.of_connection(), settings=self._settings, deadlines=self.deadlines
        )
        return cast(IProtocol, made)

    def doStart(self) -> None:
        pass

    def doStop(self) -> None:
        """Close each connection after its current response, because the port has been closed."""
        for server in [*self._connections]:
            server.close_when_idle()
        for stream in [*self.streams]:
            stream.close()

    # Application

    def connection_made(self, server: HTTPServerProtocol) -> None:
        while len(self._connections) >= self.max_connections:
            idle = next((each for each in self._connections if each.close_if_idle()), None)
            replaced = idle or next(iter(self._connections))
            # Closing may take a moment.
            handler = self._connections.pop(replaced)
            if idle is None and not (handler is not None and handler.give_up()):
                replaced.abort()
        self._connections[server] = None

    def connection_lost(self, server: HTTPServerProtocol) -> None:
        self._connections.pop(server, None)

    def request_received(self, server: HTTPServerProtocol, head: RequestHead) -> RequestHandler | None:
        if head.framing is not Framing.NONE:
            server.set_deadline(BODY_TIMEOUT)
        handler = _Handler(self, server, head)
        if server in self._connections:
            del self._connections[server]
            self._connections[server] = handler
        return handler

    def request_malformed(self, server: HTTPServerProtocol, status: int, reason: str) -> Response:
        return error_response(status, reason)


class _Handler:
    """Collects the body of one request, calls the site's function, and sends the response."""

    def __init__(self, site: Site, server: HTTPServerProtocol, head: RequestHead) -> None:
        self._site = site
        self._body = bytearray()
        self._gone = False
        self._head = head
        self._pending: Deferred[Response] | None = None
        self._server = server
        self._stream: EventStream | None = None

    def body_received(self, data: bytes) -> None:
        kept = self._site.kept_body
        if kept is not None:
            self._body += data[: max(0, kept - len(self._body))]
        elif len(self._body) + len(data) > MAX_BODY:
            self.client_failed(413, f"request body larger than {MAX_BODY} bytes")
        else:
            self._body += data

    def body_ended(self, trailers: Sequence[Header]) -> None:
        server = self._server
        server.set_deadline(0)
        path, _, query = self._head.path.decode("ascii", "replace").partition("?")
        peer = server.peer_host
        local = host_of(server.transport.getHost())
        request = PageRequest(
            method=self._head.method.decode("ascii", "replace"),
            target=self._head.path,
            path=path,
            arguments=dict(parse_qsl(query, keep_blank_values=True)),
            host=self._head.host or b"",
            accept=self._header("accept"),
            header=self._header,
            body=bytes(self._body),
            peer=peer,
            local=local,
            own=bool(peer) and peer == local,
        )
        try:
            answer = self._site.answer(request)
        except Exception:
            self._failed(Failure())
            return
        if isinstance(answer, Response):
            self._respond(answer)
        elif isinstance(answer, EventStream):
            self._stream = answer
            answer.begin(server, self._site.deadlines, self._site.streams)
        else:
            self._pending = answer
            answer.addCallback(self._respond).addErrback(self._failed)

    def give_up(self) -> bool:
        """Respond with status 503 and close, if the request waits for its response. Return whether it did."""
        pending = self._pending
        if pending is None:
            return False
        busy = error_response(503, "too many connections", "send fewer requests at the same time, and try again")
        self._respond(attrs.evolve(busy, lines=(*busy.lines, b"Retry-After: 1"), close=True))
        self._gone = True
        pending.cancel()
        return True

    def _header(self, name: str) -> str:
        return self._head.fields.value(name.encode("ascii")).decode("latin-1")

    def _respond(self, response: Response) -> None:
        self._pending = None
        if not self._gone:
            self._server.respond(response)

    def _failed(self, reason: Failure) -> None:
        self._pending = None
        if not self._gone:
            _log.failure("a request cannot be answered", reason)
            self._server.respond(error_response(500, "internal error"))

    def flush_request(self) -> None:
        pass

    def client_failed(self, status: int, reason: str) -> None:
        self._server.respond(attrs.evolve(error_response(status, reason), close=True))

    def client_lost(self) -> None:
        self._gone = True
        if self._stream is not None:
            self._stream.end()
        if self._pending is not None:
            self._pending.cancel()

    def pause_response(self) -> None:
        if self._stream is not None:
            self._stream.set_full(True)

    def resume_response(self) -> None:
        if self._stream is not None:
            self._stream.set_full(False)

    def timed_out(self) -> None:
        if self._stream is not None:
            self._server.abort()  # the client does not read
        else:
            self.client_failed(408, "request body not received in time")
