"""The client side of HTTP, which faces backends and is the same for all HTTP versions.

A :class:`Requester`, normally an :class:`~pico.net.http.exchange.Exchange`, sends its request through an
:class:`HTTPClientProtocol`, one at a time: a connection of HTTP/1.1 to a local service or over a stream of a tunnel, or
a stream of HTTP/2. Its :class:`Backend` may keep a connection in a :class:`Pool` for the next request.
"""

from __future__ import annotations

import enum
from abc import ABCMeta, abstractmethod
from collections.abc import Sequence
from typing import Final

from twisted.internet.interfaces import IProtocol
from twisted.python.failure import Failure

from pico.base.names import EndpointKey
from pico.base.native import mypyc_attr
from pico.net.deadlines import Deadline, Deadlines
from pico.net.http.transport import IStreamTransport
from pico.wire.events import Failed
from pico.wire.http1.events import Data, EndOfMessage, Event, RequestHead, ResponseHead
from pico.wire.http1.headers import Header

#: A request that must not be sent twice only reuses a connection that has been idle for at most this many seconds.
#: Servers close idle connections after a second or more, and the request could be lost on a closing connection.
FRESH: Final = 0.5


class FailureKind(enum.Enum):
    """Why a client got no complete response from a backend. The values are metric labels and appear in access logs."""

    #: No backend is available.
    NO_BACKEND = "no backend"
    #: There was no connection to the backend, so it processed nothing of the request.
    UNREACHABLE = "unreachable"
    #: The backend is behind another node that is unreachable or draining, so it processed nothing of the request.
    NODE_UNREACHABLE = "node unreachable"
    #: The backend does not speak HTTP/2, although it should.
    NO_HTTP2 = "http2 handshake"
    #: The backend did not accept a connection in time.
    CONNECT_TIMEOUT = "connect timeout"
    #: The TLS handshake with the backend failed.
    NO_TLS = "tls handshake"
    #: The connection ended before the response began.
    LOST = "lost"
    #: The response is not valid HTTP.
    MALFORMED = "malformed response"
    #: The response did not begin in time.
    TIMEOUT = "response timeout"
    #: The backend cannot carry more requests.
    OVERLOADED = "overloaded"
    #: The backend reported that it could not reach its service.
    DECLINED = "declined"
    #: The service does not speak the protocol that the client wants.
    WRONG_PROTOCOL = "wrong protocol"
    #: The tenant has reached a limit.
    LIMITED = "limit"
    #: The request was refused: malformed, too large or not permitted.
    REFUSED = "refused"
    #: The connection ended within the response.
    BROKEN = "broken response"
    #: The client disconnected or stalled.
    CLIENT_GONE = "client gone"


@mypyc_attr(allow_interpreted_subclasses=True)
class Requester(metaclass=ABCMeta):
    """Sends one request and receives its response: an exchange, as backends and client connections see it.

    :ivar peer_host: the address of the client.
    :ivar request_id: identifies the request in logs; empty if there is none.
    :ivar attempts: how many times the request was given to a backend, this time included.
    """

    __slots__ = ()

    head: RequestHead
    peer_host: str
    request_id: bytes
    attempts: int

    @abstractmethod
    def connected(self, client: HTTPClientProtocol) -> None:
        """Send the request over the connection that was acquired."""

    @abstractmethod
    def unreachable(self, kind: FailureKind) -> None:
        """Handle the backend's failure to provide a connection."""

    @abstractmethod
    def response_head(self, head: ResponseHead) -> None:
        """A response or an interim response has begun."""

    @abstractmethod
    def response_data(self, data: bytes) -> None:
        """A piece of the response body has arrived."""

    @abstractmethod
    def response_end(self, trailers: Sequence[Header]) -> None:
        """The response is complete."""

    @abstractmethod
    def response_failed(self, kind: FailureKind, unprocessed: bool) -> None:
        """Handle a connection that was dropped because it ended early or sent invalid HTTP.

        :param unprocessed: whether it is certain that the backend did not process the request.
        """

    def backend_stalled(self) -> bool:
        """Handle a backend that is temporarily unresponsive, possibly by sending the request elsewhere.

        :return: false if no other backend is available.
        """
        return True

    @abstractmethod
    def flush_response(self) -> None:
        """Write the buffered output to the client. This is called after each batch of received data."""

    @abstractmethod
    def pause_request(self) -> None:
        """Stop sending the request body, because the connection's write buffer is full."""

    @abstractmethod
    def resume_request(self) -> None:
        """Continue sending the request body, because the connection's write buffer has drained."""


@mypyc_attr(allow_interpreted_subclasses=True)
class Backend(metaclass=ABCMeta):
    """A destination of requests, such as a tunnel or a local service, and the owner of its idle connections."""

    __slots__ = ()

    @abstractmethod
    def acquire(self, exchange: Requester, fresh: bool) -> None:
        """Obtain a connection and call ``exchange.connected``, or else ``exchange.unreachable``, possibly
        synchronously.

        The connection must be returned with :meth:`release`.

        :param fresh: whether to avoid connections that have been idle for long, because the request cannot be resent.
        """

    def reacquire(self, exchange: Requester, client: HTTPClientProtocol) -> None:
        """Reuse the idle connection that is reserved for this exchange's client, by calling ``exchange.connected`` with
        it; see :class:`Pool`.
        """
        raise NotImplementedError

    @abstractmethod
    def cancel(self, exchange: Requester) -> None:
        """Stop acquiring a connection for an exchange. The exchange receives no further calls."""

    @abstractmethod
    def release(self, client: HTTPClientProtocol) -> None:
        """Take a connection back, which is either reusable or being closed."""

    def failed(self) -> None:
        """Note that a request failed here and is retried elsewhere, so that other backends are briefly preferred."""
        return

    def is_avoided(self, now: float) -> bool:
        """Return whether other backends are currently preferred over this backend."""
        return False

    def connection_stalled(self, client: HTTPClientProtocol) -> None:
        """Note that a connection is unresponsive. If its request is then sent elsewhere, :meth:`failed` is called."""
        return

    @abstractmethod
    def idle_lost(self, client: HTTPClientProtocol) -> None:
        """Forget an idle connection, which is closing."""


class Use(enum.Enum):
    """What a connection to a backend is currently used for."""

    IDLE = "nothing"
    BUSY = "a request"
    SWITCHED = "another protocol"
    CLOSED = "nothing, and never will"


_IDLE: Final[Use] = Use.IDLE
_BUSY: Final[Use] = Use.BUSY
_CLOSED: Final[Use] = Use.CLOSED


@mypyc_attr(allow_interpreted_subclasses=True)
class HTTPClientProtocol(metaclass=ABCMeta):
    """The client side of an HTTP connection or stream, which sends one request at a time.

    :ivar carried: the number of requests sent so far; more than one means that the connection was reused.
    :ivar idle_since: when the connection was last put into its pool, in seconds on the pool's clock.
    :ivar one_client: whether the connection is reserved for one client, even without connection-based authentication.
    :ivar private: the endpoint at which a client has authenticated this connection, which is then reserved for that
        client.
    :ivar tunnel_number: the tunnel through which another node sends the requests; 0 if unknown.
    :ivar violation: the HTTP rule that the response broke, if the connection was dropped for that; otherwise empty.
    """

    __slots__ = (
        "__weakref__",
        "_reading_paused",
        "_requester",
        "_retired",
        "backend",
        "carried",
        "idle_since",
        "one_client",
        "private",
        "transport",
        "tunnel_number",
        "use",
        "violation",
    )

    transport: IStreamTransport

    def __init__(self, backend: Backend) -> None:
        self._reading_paused = False
        self._requester: Requester | None = None
        self._retired = False
        self.backend = backend
        self.carried = 0
        self.idle_since = 0.0
        self.one_client = False
        self.private: EndpointKey | None = None
        self.tunnel_number = 0
        self.use = Use.IDLE
        self.violation = ""

    @property
    def awaits_response(self) -> bool:
        """Whether a request was sent whose response has not begun."""
        return self.use is _BUSY and self.unanswered

    @property
    def awaits_first_response(self) -> bool:
        """Whether nothing but the first request was sent, and no response has begun."""
        return self.carried == 1 and self.awaits_response

    @property
    def unanswered(self) -> bool:
        """Whether a request was sent, and its response never began."""
        return False

    @property
    def reusable(self) -> bool:
        """Whether another request may be sent: the last one is complete, and both sides keep the connection alive."""
        return False

    @property
    def accepted_at(self) -> float:
        """The clock time at which the peer last accepted more data; 0 if the transport does not report it."""
        return float(getattr(self.transport, "accepted_at", 0.0))

    # For the transport

    def connectionLost(self, reason: Failure) -> None:
        use = self.use
        if use is _BUSY:
            self._fail(kind_of(reason), never_processed(reason))
        self.use = _CLOSED
        if use is _IDLE:
            self.backend.idle_lost(self)

    def pauseProducing(self) -> None:
        if self._requester is not None:
            self._requester.pause_request()

    def resumeProducing(self) -> None:
        if self._requester is not None:
            self._requester.resume_request()

    # For the requester

    @abstractmethod
    def send_request(
        self, requester: Requester, method: bytes, target: bytes, lines: Sequence[bytes], *, length: int | None
    ) -> None:
        """Begin a request; see :meth:`pico.wire.http1.client.ClientConnection.send_request`.

        Output is buffered until :meth:`flush` is called.
        """

    @abstractmethod
    def send_data(self, data: bytes) -> None:
        """Send a piece of the request body."""

    @abstractmethod
    def send_end(self, trailers: Sequence[bytes] = ()) -> None:
        """End the request."""

    @abstractmethod
    def flush(self) -> None:
        """Write the buffered output to the transport."""

    def pause_reading(self) -> None:
        """Stop reading the response."""
        if not self._reading_paused:
            self._reading_paused = True
            self.transport.pauseProducing()

    def resume_reading(self) -> None:
        """Continue reading the response."""
        if self._reading_paused:
            self._reading_paused = False
            if self.use is not _CLOSED:
                self.transport.resumeProducing()

    def switch(self, protocol: IProtocol) -> bytes:
        """Hand the transport to another protocol after a 101 response was received.

        :return: the bytes that followed the response, which the caller must deliver to the new protocol.
        """
        raise NotImplementedError

    def stalled(self) -> bool:
        """Tell the requester that the backend does not respond.

        :return: see :meth:`Requester.backend_stalled`.
        """
        if self._requester is None:
            return True
        self.backend.connection_stalled(self)
        return self._requester.backend_stalled()

    def retire(self) -> None:
        """Prevent reuse of the connection. An idle connection closes now; a busy connection closes when it is
        released.
        """
        self._retired = True
        if self.use is _IDLE:
            self.backend.idle_lost(self)
            self.close()

    def abort(self) -> None:
        """Drop the connection now. The requester is not called any more."""
        self._requester = None
        if self.use is _IDLE or self.use is _BUSY:
            self.use = _CLOSED
            self.transport.abortConnection()

    def close(self) -> None:
        """Close the connection once everything is written."""
        self._requester = None
        if self.use is _IDLE or self.use is _BUSY:
            self.use = _CLOSED
            # A registered producer that is paused would keep the transport open for more from it.
            self.transport.unregisterProducer()
            self.transport.loseConnection()

    def events_received(self, events: list[Event]) -> None:
        """Deliver parsed response events to the requester."""
        requester = self._requester
        if requester is None:
            return
        for event in events:
            if isinstance(event, Data):
                requester.response_data(event.data)
            elif isinstance(event, ResponseHead):
                requester.response_head(event)
            elif isinstance(event, EndOfMessage):
                self._requester = None
                self.use = _IDLE
                if self._reading_paused:
                    self.resume_reading()
                requester.response_end(event.trailers)
            elif isinstance(event, Failed):
                self.violation = event.error.reason
                self._fail(FailureKind.MALFORMED, False)
            if self._requester is not requester:
                # The exchange has ended, was retried elsewhere or switched protocols.
                break
        requester.flush_response()

    def _fail(self, kind: FailureKind, unprocessed: bool) -> None:
        requester = self._requester
        self._requester = None
        self.use = _CLOSED
        self.transport.abortConnection()
        if requester is not None:
            requester.response_failed(kind, unprocessed)


def never_processed(reason: Failure) -> bool:
    """Return whether a connection loss guarantees that the request was not processed, as for a refused stream."""
    return bool(getattr(reason.value, "never_processed", False))


def kind_of(reason: Failure) -> FailureKind:
    """Return the failure kind that the reason for a connection loss names, or ``LOST`` by default."""
    kind = getattr(reason.value, "kind", None)
    return kind if isinstance(kind, FailureKind) else FailureKind.LOST


class Pool:
    """The idle connections of a backend. The most recently used is taken first, so that surplus connections time out.

    The pool owns a connection from :meth:`put` to :meth:`take`.

    Some services authenticate a whole connection (NTLM, Negotiate), which must then carry no other client's requests.
    Programs that use the SDK also need one client per connection. Such private connections are kept until their client
    disconnects, and :meth:`take` never returns them.
    """

    __slots__ = ("_clock", "_deadline", "_idle", "_idle_timeout", "_private", "_size", "_waiting")

    def __init__(self, *, size: int, idle_timeout: float, deadlines: Deadlines) -> None:
        """:param size: how many idle connections are kept.
        :param idle_timeout: seconds after which they are closed.
        """
        self._clock = deadlines.clock
        #: The oldest first. An empty deque would cost each idle tunnel 760 bytes.
        self._idle: list[HTTPClientProtocol] = []
        self._idle_timeout = idle_timeout
        self._private: dict[HTTPClientProtocol, None] = {}
        self._size = size
        self._deadline: Deadline = deadlines.watch(self._expire)
        self._waiting = False

    def __len__(self) -> int:
        return len(self._idle) + len(self._private)

    def take(self, max_age: float | None = None) -> HTTPClientProtocol | None:
        """Take the connection that was used last, if there is one.

        :param max_age: the longest time in seconds that it may have been idle.
        """
        if not self._idle:
            return None
        if max_age is not None and self._clock.seconds() - self._idle[-1].idle_since > max_age:
            return None
        return self._idle.pop()

    def put(self, client: HTTPClientProtocol) -> None:
        """Keep a reusable connection, or close it when the pool is full."""
        if client.private is not None and self._size:
            self._private[client] = None
            return
        if len(self._idle) >= self._size:
            client.close()
            return
        client.idle_since = self._clock.seconds()
        self._idle.append(client)
        if not self._waiting:
            self._waiting = True
            self._deadline.set(self._idle_timeout)

    def discard(self, client: HTTPClientProtocol) -> None:
        """Forget a connection that was closed while idle, or a private one that is in use again."""
        if client.private is not None:
            self._private.pop(client, None)
            return
        try:
            self._idle.remove(client)
        except ValueError:
            pass  # already taken or closed

    def drop_oldest(self) -> bool:
        """Close the connection that has been idle longest.

        :return: whether there was one.
        """
        if not self._idle:
            return False
        self._idle.pop(0).close()
        return True

    def drop_any(self) -> bool:
        """Like :meth:`drop_oldest`, but close a private connection if there is no other."""
        if self._idle or not self._private:
            return self.drop_oldest()
        client = next(iter(self._private))
        del self._private[client]
        client.close()
        return True

    def drop_before(self, time: float) -> None:
        """Close the connections that became idle at or before ``time``."""
        while self._idle and self._idle[0].idle_since <= time:
            self._idle.pop(0).close()

    def clear(self) -> None:
        """Close all idle connections."""
        idle = [*self._idle, *self._private]
        self._idle.clear()
        self._private.clear()
        for client in idle:
            client.close()

    def stop(self) -> None:
        """Close all idle connections, and each one that is put here later."""
        self._size = 0
        self.clear()
        self._deadline.cancel()

    def _expire(self) -> None:
        now = self._clock.seconds()
        self.drop_before(now - self._idle_timeout)
        self._waiting = bool(self._idle)
        if self._waiting:
            self._deadline.set(self._idle[0].idle_since + self._idle_timeout - now)
