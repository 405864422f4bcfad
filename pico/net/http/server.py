"""The server side of HTTP, which faces clients and is the same for all HTTP versions.

Each request is carried by one :class:`RequestHandler`, normally an :class:`~pico.net.http.exchange.Exchange`. It sends
its response through an :class:`HTTPServerProtocol`: a connection of HTTP/1.1, or a stream of HTTP/2. What it sends is
collected until :meth:`HTTPServerProtocol.flush` is called.
"""

from __future__ import annotations

import enum
from abc import ABCMeta, abstractmethod
from collections.abc import Sequence
from typing import Any, Final, Protocol

import attrs
from twisted.internet.interfaces import IAddress, IProtocol
from twisted.python.failure import Failure

from pico.base.native import mypyc_attr
from pico.net.deadlines import Deadline, Deadlines
from pico.net.http.client import HTTPClientProtocol
from pico.net.http.head_memory import HeadMemory
from pico.net.http.responses import Response
from pico.net.http.transport import IStreamTransport
from pico.wire.events import Failed
from pico.wire.http1.events import DEFAULT_LIMITS, Data, EndOfMessage, Event, HTTP1Limits, RequestHead
from pico.wire.http1.headers import Header

#: Seconds that a new connection has for its first request when connections are being closed.
FIRST_REQUEST: Final = 0.25


@attrs.frozen
class ServerSettings:
    """The settings of a server connection. Timeouts are in seconds (0 = unlimited).

    :ivar head_timeout: the time allowed from the first byte of a request to the end of its head; for the first request,
        from the connection.
    :ivar idle_timeout: the time allowed between a response and the next request.
    :ivar write_timeout: how long to wait for a client that accepts no more of a response. Once the response has ended,
        ``idle_timeout`` applies if this is 0.
    :ivar linger_timeout: how long to read and discard what a client still sends after the last response. Closing at
        once would reset the connection, and the client could lose the response (RFC 9112 section 9.6).
    :ivar allow_half_close: whether a client may close its sending side and still get its response. Otherwise, that
        cancels the request.
    :ivar half_close_timeout: how long to wait for the next bytes of the response to a client that has closed its
        sending side.
    :ivar max_requests: requests per connection (0 = unlimited).
    :ivar own_lines: header lines of the responses that Pico makes itself.
    :ivar head_memory: shared by all connections with these settings.
    """

    head_timeout: float = 10.0
    idle_timeout: float = 300.0
    write_timeout: float = 0.0
    linger_timeout: float = 5.0
    allow_half_close: bool = True
    half_close_timeout: float = 1.0
    max_requests: int = 0
    limits: HTTP1Limits = DEFAULT_LIMITS
    own_lines: Sequence[bytes] = ()
    head_memory: HeadMemory = attrs.field(factory=HeadMemory, eq=False)


class RequestHandler(Protocol):
    """Receives a request's body from a server connection, and is told about its client."""

    def body_received(self, data: bytes) -> None: ...
    def body_ended(self, trailers: Sequence[Header]) -> None: ...
    def flush_request(self) -> None: ...
    def client_failed(self, status: int, reason: str) -> None: ...
    def client_lost(self) -> None: ...
    def pause_response(self) -> None: ...
    def resume_response(self) -> None: ...
    def timed_out(self) -> None: ...


@mypyc_attr(allow_interpreted_subclasses=True)
class Application(metaclass=ABCMeta):
    """The interface through which HTTP server connections deliver their requests."""

    __slots__ = ()

    @abstractmethod
    def request_received(self, server: HTTPServerProtocol, head: RequestHead) -> RequestHandler | None:
        """Handle a request; ``None`` if the response has already been sent."""

    @abstractmethod
    def connection_made(self, server: HTTPServerProtocol) -> None:
        """A client has connected."""

    @abstractmethod
    def connection_lost(self, server: HTTPServerProtocol) -> None:
        """A client has disconnected."""

    @abstractmethod
    def request_malformed(self, server: HTTPServerProtocol, status: int, reason: str) -> Response:
        """Make the response to a request that cannot be parsed; the connection is closed after it."""


class HTTPConnection(Protocol):
    """The interface through which a listening port manages a client connection of any HTTP version."""

    @property
    def requests(self) -> int:
        """The number of requests received so far."""

    @property
    def handlers(self) -> Sequence[RequestHandler]:
        """The handlers of the requests in progress."""

    def close_after_next_response(self) -> None: ...
    def close_when_idle(self) -> None: ...
    def close_if_idle(self) -> bool: ...
    def abort(self) -> None: ...


class Phase(enum.Enum):
    """The event that a server connection is waiting for. Only HTTP/1.1 connections use all phases."""

    IDLE = "the first byte of a request"
    HEAD = "the rest of a request head"
    EXCHANGE = "the end of a response"
    BLOCKED = "room for the next response, or the next turn of the reactor"
    LINGER = "the client to close"
    SWITCHED = "nothing: another protocol has the transport"
    CLOSED = "nothing"


class Pause(enum.IntFlag):
    """Reasons not to read from the client; reading resumes when none is left."""

    #: Too many further requests have arrived before the response.
    PIPELINE = 1
    #: The exchange cannot accept more of the body.
    EXCHANGE = 2


_EXCHANGE: Final[Phase] = Phase.EXCHANGE
_CLOSED: Final[Phase] = Phase.CLOSED


@mypyc_attr(allow_interpreted_subclasses=True)
class HTTPServerProtocol(metaclass=ABCMeta):
    """The server side of an HTTP connection or stream, which handles one request at a time.

    :ivar known: a slot in which the application can cache information about the client.
    :ivar peer_host: the client's address.
    :ivar private: the backend connection that is reserved for this client. It is closed with the client's connection.
    :ivar requests: the number of requests received so far.
    :ivar verifier: a slot for the application's verifier of tokens, if this connection needs a special one.
    """

    __slots__ = (
        "__weakref__",
        "_application",
        "_deadline",
        "_deadlines",
        "_full",
        "_handler",
        "_settings",
        "known",
        "peer_host",
        "phase",
        "private",
        "requests",
        "transport",
        "verifier",
    )

    transport: IStreamTransport

    def __init__(
        self, application: Application, settings: ServerSettings, deadlines: Deadlines, peer_host: str
    ) -> None:
        self._application = application
        self._settings = settings
        self._deadline: Deadline = deadlines.watch(self._timed_out)
        self._deadlines = deadlines
        #: Whether the transport has no room for more.
        self._full = False
        self._handler: RequestHandler | None = None
        self.known: object = None
        self.peer_host = peer_host
        self.phase = Phase.IDLE
        self.private: HTTPClientProtocol | None = None
        self.requests = 0
        self.verifier: Any = None

    # For the transport

    def connectionLost(self, reason: Failure) -> None:
        self.phase = _CLOSED
        self.known = None
        self._deadline.cancel()
        handler = self._handler
        self._handler = None
        if handler is not None:
            handler.client_lost()
        self.keep_private(None)
        self._application.connection_lost(self)

    def pauseProducing(self) -> None:
        self._full = True
        if self._handler is not None:
            self._handler.pause_response()
            if self._settings.write_timeout:
                self._deadline.set(self._settings.write_timeout)

    def resumeProducing(self) -> None:
        self._full = False
        if self._handler is not None:
            if self._settings.write_timeout:
                self._deadline.clear()
            self._handler.resume_response()

    # For the request handler

    @abstractmethod
    def pause_reading(self, reason: Pause) -> None:
        """Stop reading from the client until :meth:`resume_reading` is called for the same reason."""

    @abstractmethod
    def resume_reading(self, reason: Pause) -> None:
        """Read from the client again, unless there is another reason not to."""

    @property
    def full(self) -> bool:
        """Whether the transport has no room for more of the response."""
        return self._full

    def set_deadline(self, seconds: float) -> None:
        """Call the handler's ``timed_out`` in ``seconds``; 0 disables the deadline."""
        self._deadline.set(seconds)

    def extend_deadline(self, since: float, seconds: float) -> bool:
        """Move the deadline to ``seconds`` after the clock time ``since``, unless that time has already passed.

        :return: whether the deadline was moved.
        """
        left = since + seconds - self._deadlines.now
        if left > 0:
            self._deadline.set(left)
        return left > 0

    @abstractmethod
    def send_informational(self, status: int, reason: bytes, lines: Sequence[bytes]) -> None:
        """Send an interim response, but not to HTTP/1.0 clients (RFC 9110 section 15.2)."""

    @abstractmethod
    def send_head(
        self, status: int, reason: bytes, lines: Sequence[bytes], *, length: int | None, close: bool = False
    ) -> None:
        """Send a response head; see :meth:`pico.wire.http1.server.ServerConnection.send_head`."""

    @abstractmethod
    def send_data(self, data: bytes) -> None:
        """Send a piece of the response body."""

    @abstractmethod
    def send_end(self, trailers: Sequence[bytes] = ()) -> None:
        """End the response. The handler is not called again."""

    @abstractmethod
    def flush(self) -> None:
        """Write the buffered output. If the response has ended, continue with the next request or close."""

    @property
    @abstractmethod
    def body_allowed(self) -> bool:
        """Whether the response whose head was sent has a body."""

    def respond(self, response: Response) -> None:
        """Send a complete response."""
        body = response.body
        self.send_head(
            200 if response.grpc else response.status,
            b"",
            [*response.lines, *self._settings.own_lines],
            length=len(body),
            close=response.close,
        )
        if body and self.body_allowed:
            self.send_data(body)
        self.send_end()
        self.flush()

    def keep_private(self, client: HTTPClientProtocol | None) -> None:
        """Reserve a backend connection for this client alone, as NTLM authentication needs, and stop reusing the
        previously reserved connection.
        """
        former = self.private
        self.private = client
        if former is not None and former is not client:
            former.retire()

    def switch(self, protocol: IProtocol) -> bytes:
        """Hand the transport of an upgrade request to another protocol: after a 101, or before any response.

        The caller calls :meth:`switched_lost` when the new protocol loses the connection.

        :return: what the client sent after its request; the caller passes it on.
        """
        raise NotImplementedError

    def switched_lost(self) -> None:
        """Report the loss of a connection that was handed to another protocol by :meth:`switch`."""
        raise NotImplementedError

    @abstractmethod
    def truncate(self) -> None:
        """End a response that cannot be completed, so that the client notices."""

    def abort(self) -> None:
        """Abort the connection, discarding unsent data, and tell the current handler that the client is gone.

        After :meth:`switch`, the new protocol loses the connection.
        """
        handler = self._handler
        self._handler = None
        if self.phase is not _CLOSED:
            self.phase = _CLOSED
            self._deadline.clear()
            self.transport.abortConnection()
        if handler is not None:
            handler.client_lost()

    # For the port

    @property
    def handlers(self) -> Sequence[RequestHandler]:
        """The handlers of the requests in progress."""
        return [self._handler] if self._handler is not None else []

    def use_application(self, application: Application) -> None:
        """Let another application handle the connection from now on."""
        self._application = application

    def close_after_next_response(self) -> None:
        """Close the connection after the next response whose head has not been sent yet, so that the head can say
        so.
        """
        return

    def close_when_idle(self) -> None:
        """Close now if idle, otherwise after the current response, as a stream always does."""
        return

    def close_if_idle(self) -> bool:
        """Close the connection to free a slot for another client, unless a request is in progress or has arrived.

        :return: whether the connection is closing.
        """
        return False

    # For subclasses

    @abstractmethod
    def _timed_out(self) -> None:
        """Handle the expiry of the connection's deadline."""

    def events_received(self, events: list[Event]) -> None:
        """Process received events, then write what they caused."""
        for event in events:
            if isinstance(event, RequestHead):
                self.phase = _EXCHANGE
                self.requests += 1
                self._handler = self._application.request_received(self, event)
            elif isinstance(event, Data):
                if self._handler is not None:
                    self._handler.body_received(event.data)
            elif isinstance(event, EndOfMessage):
                if self._handler is not None:
                    self._handler.body_ended(event.trailers)
            elif isinstance(event, Failed):
                self._malformed(event.error.code, event.error.reason)
        if self._handler is not None:
            self._handler.flush_request()
        self.flush()

    @property
    @abstractmethod
    def response_started(self) -> bool:
        """Whether the head of the response was sent."""

    def _malformed(self, status: int, reason: str) -> None:
        handler = self._handler
        self._handler = None
        if handler is not None:
            # The body is malformed; the handler knows whether a response has begun.
            handler.client_failed(status, reason)
        elif not self.response_started:
            self._refuse(status, reason)

    def _refuse(self, status: int, reason: str) -> None:
        self.phase = _EXCHANGE
        response = self._application.request_malformed(self, status, reason)
        self.respond(attrs.evolve(response, close=True))


def host_of(address: IAddress) -> str:
    """The host of a transport's address; empty for addresses without one."""
    return str(getattr(address, "host", ""))
