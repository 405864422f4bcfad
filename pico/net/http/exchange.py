"""One request on its way from a client to a backend, and its response on its way back.

An exchange stands between a :class:`~pico.net.http.server.HTTPServerProtocol` and, once it is connected to a backend, a
:class:`~pico.net.http.client.HTTPClientProtocol`. It owns neither transport. Its :class:`Intermediary` decides where
the request goes. Invariants:

- Bodies are streamed. Only the first ``retry_buffer`` bytes of a request body are copied, and kept until the response
  begins, so that the request can be sent again.
- A transport that cannot accept more data pauses reading on the other side, and nothing else.
- A request is retried only if no byte of a response arrived, its whole body is still here, and either its method is
  idempotent (RFC 9110 section 9.2.2) or the backend certainly did not process it.
- A truncated response never looks complete.
- An exchange ends exactly once, in :meth:`Exchange._end`, which calls :meth:`Intermediary.finished`.
"""

from __future__ import annotations

import enum
from abc import abstractmethod
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Literal

from twisted.internet.interfaces import IProtocol

from pico.base.names import DEFAULT_TENANT, EndpointKey
from pico.base.native import mypyc_attr
from pico.net.http.client import Backend, FailureKind, HTTPClientProtocol, Requester
from pico.net.http.encoder import BodyEncoder
from pico.net.http.headers import header_value, is_misleading
from pico.net.http.responses import Response
from pico.net.http.server import Application, HTTPServerProtocol, Pause
from pico.net.http.transport import accepted_by_peer
from pico.net.splice import Splice, SpliceEnd
from pico.wire.http1.events import Framing, RequestHead, ResponseHead
from pico.wire.http1.headers import Header
from pico.wire.link_streams import Caller

_NO_ENDPOINT: Final = EndpointKey(DEFAULT_TENANT, "")

IDEMPOTENT: Final = frozenset({b"GET", b"HEAD", b"OPTIONS", b"TRACE", b"PUT", b"DELETE"})

#: The logged status of a request whose client disconnected before the response.
STATUS_CLIENT_GONE: Final = 499


#: Bytes kept of the body of a response with status 400 or higher.
MAX_EXCERPT: Final = 1024


class Stage(enum.Enum):
    """The stages of proxying one request, from routing it to the end of its response."""

    ROUTING = "choosing a backend, which may have a connection at once"
    PENDING = "waiting for an upstream to become available"
    CONNECTING = "connecting to a backend"
    WAITING = "sending the request or waiting for the response"
    RESPONDING = "sending the response"
    SWITCHED = "carrying another protocol"
    ENDED = "ended"


_NONE: Final[Framing] = Framing.NONE
_LENGTH: Final[Framing] = Framing.LENGTH
_ROUTING: Final[Stage] = Stage.ROUTING
_PENDING: Final = Stage.PENDING
_CONNECTING: Final[Stage] = Stage.CONNECTING
_WAITING: Final[Stage] = Stage.WAITING
_RESPONDING: Final[Stage] = Stage.RESPONDING
_ENDED: Final[Stage] = Stage.ENDED


@mypyc_attr(allow_interpreted_subclasses=True)
class Intermediary(Application):
    """Decides where requests go, which headers they carry, and what the client receives when they fail.

    An intermediary that returns :attr:`Stage.PENDING` for an exchange sets a deadline on its server connection, and
    calls :meth:`Exchange.resume` or :meth:`Exchange.fail` later.
    """

    __slots__ = ()

    #: Seconds to wait for a response head once the request has been sent (0 = unlimited).
    response_timeout: float
    #: Idle timeout in seconds while reading a request body (0 = unlimited).
    read_timeout: float
    #: Bytes of a request body that are kept for a retry.
    retry_buffer: int
    #: The maximum number of backends to try for one request.
    max_attempts: int
    #: Largest request body in bytes (0 = unlimited).
    max_body: int
    #: The tags of the headers that have a rule but are forwarded in responses. Trailers with other tags are dropped.
    passing_tags: frozenset[int] = frozenset()

    @abstractmethod
    def route(self, exchange: Exchange) -> Backend | Response | Literal[Stage.PENDING]:
        """Choose a backend for a new request, or respond to it."""

    def reroute(
        self, exchange: Exchange, failed: Backend, kind: FailureKind
    ) -> Backend | Literal[Stage.PENDING] | None:
        """Choose another backend after ``failed``, or return ``None``. This is not called if ``max_attempts`` is 1.

        ``exchange.tried`` lists all backends that have failed.
        """
        raise NotImplementedError

    def pending_received(self, exchange: Exchange) -> None:
        """Handle the arrival of the whole body (:attr:`Exchange.held`) of a request whose routing this intermediary has
        postponed.
        """

    def pending_timed_out(self, exchange: Exchange) -> None:
        """Handle the timeout of a request that this intermediary has kept waiting, for an available backend or for an
        access decision. The intermediary must retry the request, fail it, or set a new deadline.
        """
        raise NotImplementedError

    def pending_cancelled(self, exchange: Exchange) -> None:
        """Forget a request that this intermediary has kept waiting for a backend or an access decision, because it has
        ended.
        """
        raise NotImplementedError

    @abstractmethod
    def rewrite_request(self, exchange: Exchange) -> tuple[bytes, list[bytes]]:
        """Make the target and the header lines for the backend. Called once per request, however often it is sent.

        Framing and connection headers are added later.
        """

    @abstractmethod
    def rewrite_response(self, exchange: Exchange, head: ResponseHead) -> list[bytes] | Response | None:
        """Return the response header lines for the client, or a replacement response.

        ``None`` means that the backend reported that it could not serve the request (:attr:`FailureKind.DECLINED`), so
        nothing of its response may reach the client.
        """

    @abstractmethod
    def failure_response(self, exchange: Exchange, kind: FailureKind) -> Response:
        """Make the response to a request that failed before any of a backend's response was sent."""

    @abstractmethod
    def refusal_response(self, exchange: Exchange, status: int, reason: str) -> Response:
        """Make the response to a request whose body is malformed, too large or too slow. It must close the
        connection.
        """

    @abstractmethod
    def finished(self, exchange: Exchange) -> None:
        """Log and count an exchange that has ended."""


class Exchange(Requester):
    """Proxies one HTTP request to a backend, and its response back to the client.

    :ivar endpoint: the endpoint, if the intermediary routes by endpoint; otherwise its name is empty.
    :ivar request_id: identifies the request in logs; set by the intermediary, empty if there is none.
    :ivar backend: the backend that the request was last sent to; ``None`` before the first attempt.
    :ivar connection: the connection over which the request was last sent, also after the exchange has ended.
    :ivar attempt: what the intermediary remembers about its decision to allow the request; ``None`` until it sets this.
    :ivar caller: the client's verified identity; set by the intermediary.
    :ivar tried: the backends that failed.
    :ivar declined: the status with which a backend reported that it could not serve the request; otherwise 0.
    :ivar status: the status sent to the client; 0 until then, and 499 if the client disconnected first.
    :ivar failure: why there was no complete response from a backend.
    :ivar bytes_in: the bytes of the request body received from the client.
    :ivar bytes_out: the bytes of the response body sent to the client.
    :ivar started: when the request head was complete, in seconds on the intermediary's clock.
    :ivar responded: when the response head arrived. Like ``ended``, it is 0 unless the intermediary sets it.
    :ivar response_timeout: seconds to wait for the response head; by default, the intermediary's timeout.
    :ivar response: the head of the backend's response.
    :ivar grow: called with the buffered size when the body of a pending exchange exceeds ``retry_buffer``. It returns
        true to keep reading, or refuses the request. If it is ``None``, reading pauses until there is a backend.
    :ivar encoder: changes the response body; the intermediary may set it when it rewrites the response's head.
    :ivar excerpt: the beginning of the backend's response body, if the status is 400 or higher.
    :ivar rule: the access rule that denied the request, for logs; set by the intermediary.
    :ivar splice: joins the client (left) and the backend (right) after an upgrade.
    :ivar violation: the HTTP rule that the response broke, if it was rejected for that; otherwise empty.
    """

    __slots__ = (
        "_client",
        "_held",
        "_intermediary",
        "_quiet_at",
        "_request_ended",
        "_request_paused",
        "_rewritten",
        "_trailers",
        "attempt",
        "attempts",
        "backend",
        "bytes_in",
        "bytes_out",
        "caller",
        "connection",
        "declined",
        "encoder",
        "ended",
        "endpoint",
        "excerpt",
        "failure",
        "grow",
        "head",
        "peer_host",
        "request_id",
        "responded",
        "response",
        "response_timeout",
        "rule",
        "server",
        "splice",
        "stage",
        "started",
        "status",
        "tried",
        "violation",
    )

    def __init__(self, intermediary: Intermediary, server: HTTPServerProtocol, head: RequestHead, now: float) -> None:
        self._client: HTTPClientProtocol | None = None
        self._intermediary = intermediary
        #: The request body so far; ``None`` once the request can no longer be sent again.
        self._held: bytearray | None = bytearray()
        #: The value of ``bytes_in`` when the client was last found to be quiet.
        self._quiet_at = -1
        self._request_ended = False
        self._request_paused = False
        self._rewritten: tuple[bytes, list[bytes]] | None = None
        self._trailers: Sequence[bytes] = ()
        self.attempt: object = None
        self.attempts = 0
        self.backend: Backend | None = None
        self.bytes_in = 0
        self.bytes_out = 0
        self.caller: Caller | None = None
        self.connection: HTTPClientProtocol | None = None
        self.declined = 0
        self.encoder: BodyEncoder | None = None
        self.ended = 0.0
        self.endpoint = _NO_ENDPOINT
        self.excerpt = b""
        self.failure: FailureKind | None = None
        self.grow: Callable[[int], bool] | None = None
        self.head = head
        self.peer_host = server.peer_host
        self.request_id = b""
        self.responded = 0.0
        self.response: ResponseHead | None = None
        self.response_timeout = intermediary.response_timeout
        self.rule = ""
        self.server = server
        self.splice: Splice | None = None
        self.stage = _ROUTING
        self.started = now
        self.status = 0
        self.tried: list[Backend] = []
        self.violation = ""

    @property
    def held(self) -> bytes:
        """The request body that was buffered while the request waited for a backend or an access decision.

        It has at most ``retry_buffer`` bytes plus one read, unless ``grow`` has allowed more.
        """
        return bytes(self._held or b"")

    @property
    def uploading(self) -> bool:
        """Whether more of the request body may still arrive."""
        return not self._request_ended

    @property
    def in_transit(self) -> bool:
        """Whether aborting the exchange would keep data from the backend or interrupt the response.

        That is not the case while the backend has the whole request and has not begun to respond.
        """
        return self.stage is not _ENDED and not (self.stage is _WAITING and self._request_ended)

    @property
    def accepted(self) -> int:
        """The number of bytes that the backend has accepted; see :func:`pico.net.http.transport.accepted_by_peer`.

        It is 0 while the exchange waits for the client, and once the response has begun.
        """
        client = self._client
        if client is None or self.stage is not _WAITING or not (self._request_ended or self._request_paused):
            return 0
        return accepted_by_peer(client.transport)

    def start(self) -> Exchange | None:
        """Route the request and send it.

        :return: the exchange, or ``None`` if it has already ended.
        """
        limit = self._intermediary.max_body
        head = self.head
        if limit and head.framing is _LENGTH and head.content_length > limit:
            self.client_failed(413, f"request body larger than {limit} bytes")
            return None
        destination = self._intermediary.route(self)
        if isinstance(destination, Response):
            self.answer(destination)
            return None
        if destination is _PENDING:
            self.stage = _PENDING
            return self
        private = self.server.private
        if private is not None and private.private == self.endpoint and private.reusable:
            self._send_to(private.backend, False, private)
        else:
            self._send_to(destination, head.upgrade is not None or head.method not in IDEMPOTENT)
        return None if self.stage is _ENDED else self

    # For the intermediary, while the exchange is pending

    def resume(self, backend: Backend) -> None:
        """Send a request to ``backend``, after the intermediary has kept it waiting for a backend or an access
        decision.
        """
        self._send_to(backend, True)
        if self._client is not None:
            self._continue(self._client)

    def answer(self, response: Response) -> None:
        """End the exchange with a response of the intermediary."""
        if self.failure is None and response.status >= 400:
            self.failure = FailureKind.REFUSED
        self._respond(response)

    def read_body(self, grow: Callable[[int], bool]) -> bool:
        """Buffer the whole request body, so that the intermediary can inspect it before routing.

        :param grow: see :attr:`grow`.
        :return: whether the body is already complete. If not, :meth:`Intermediary.pending_received` is called later.
        """
        self.grow = grow
        if not self._request_ended:
            if self.head.fields.expect is not None:
                # No service tells the client to go on (RFC 9110 section 10.1.1).
                self.server.send_informational(100, b"", ())
                self.server.flush()
            self.server.resume_reading(Pause.EXCHANGE)
        return self._request_ended

    def set_deadline(self, seconds: float) -> None:
        """Limit how long this request waits for a backend or an access decision: call
        :meth:`Intermediary.pending_timed_out` in ``seconds``.
        """
        self.server.set_deadline(seconds)

    def fail(self, kind: FailureKind) -> None:
        """End the exchange with the intermediary's response to a failure."""
        self.failure = kind
        self._respond(self._intermediary.failure_response(self, kind))

    # RequestHandler, for the server connection

    def body_received(self, data: bytes) -> None:
        """Send a piece of the request body, or hold it until there is a connection."""
        self.bytes_in += len(data)
        intermediary = self._intermediary
        if intermediary.max_body and self.bytes_in > intermediary.max_body:
            self.client_failed(413, f"request body larger than {intermediary.max_body} bytes")
            return
        client = self._client
        if self._held is not None:
            self._held += data
            if len(self._held) > intermediary.retry_buffer:
                if client is not None:
                    self._held = None
                elif self.grow is None:
                    self.server.pause_reading(Pause.EXCHANGE)
                elif not self.grow(len(self._held)):
                    return
        if client is not None:
            client.send_data(data)
            if intermediary.read_timeout and self.stage is _WAITING:
                self.server.set_deadline(intermediary.read_timeout)

    def body_ended(self, trailers: Sequence[Header]) -> None:
        """Handle the end of the client's request body, by ending the request to the backend."""
        self._request_ended = True
        if trailers:
            self._trailers = _passing(trailers, self.head.connection_options)
        if self._client is not None:
            self._client.send_end(self._trailers)
            if self.stage is _WAITING:
                self.server.set_deadline(self.response_timeout)
        elif self.stage is _PENDING:
            self._intermediary.pending_received(self)

    def flush_request(self) -> None:
        """Write the buffered request data to the backend."""
        if self._client is not None:
            self._client.flush()

    def client_failed(self, status: int, reason: str) -> None:
        """Refuse a request body that is malformed, too large or too slow."""
        self.failure = FailureKind.REFUSED
        self._drop_backend()
        if self.stage is _RESPONDING:
            self._end()
            self.server.abort()
        else:
            self._respond(self._intermediary.refusal_response(self, status, reason))

    def client_lost(self) -> None:
        """End the exchange: the client has disconnected."""
        if self.stage is _ENDED or self.stage is Stage.SWITCHED:
            return
        self.failure = FailureKind.CLIENT_GONE
        if not self.status:
            self.status = STATUS_CLIENT_GONE
        self._drop_backend()
        self._end()

    def pause_response(self) -> None:
        """Stop reading the response: the client's transport is full."""
        if self._client is not None:
            self._client.pause_reading()

    def resume_response(self) -> None:
        """Continue reading the response."""
        if self._client is not None and (self.encoder is None or not self.encoder.full):
            self._client.resume_reading()

    def timed_out(self) -> None:
        """Handle the deadline that was set on the server connection, according to what the exchange waits for."""
        if self.stage is _PENDING:
            self._intermediary.pending_timed_out(self)
        elif self.stage is _RESPONDING:
            self.server.abort()
        elif self._request_ended or self._request_paused:
            client = self._client
            if client is None or not self.server.extend_deadline(client.accepted_at, self.response_timeout):
                self._drop_backend()
                self.fail(FailureKind.TIMEOUT)
        else:
            self._request_timed_out()

    # Requester, for the backend

    def connected(self, client: HTTPClientProtocol) -> None:
        """Send the request and what has arrived of its body."""
        at_once = self.stage is _ROUTING
        self._client = self.connection = client
        self.stage = _WAITING
        if self._rewritten is None:
            self._rewritten = self._intermediary.rewrite_request(self)
        target, lines = self._rewritten
        head = self.head
        if head.fields.logs_in or client.one_client:
            client.private = self.endpoint
            self.server.keep_private(client)
        framing = head.framing
        if framing is _NONE:
            length: int | None = 0
        elif framing is _LENGTH:
            length = head.content_length
        else:
            length = None
        client.send_request(self, head.method, target, lines, length=length)
        if self._held:
            client.send_data(bytes(self._held))
            if len(self._held) > self._intermediary.retry_buffer:
                self._held = None
        if self._request_ended:
            client.send_end(self._trailers)
            self.server.set_deadline(self.response_timeout)
        elif framing is not _NONE:
            self.server.set_deadline(self._intermediary.read_timeout)
        if not at_once:
            self._continue(client)

    def unreachable(self, kind: FailureKind) -> None:
        """Try another backend: this one has received nothing of the request."""
        self._attempt_failed(kind, unprocessed=True, stale=False)

    # Requester, for the client connection

    def response_head(self, head: ResponseHead) -> None:
        """Send the response head, or try another backend if this one declined the request."""
        lines = self._intermediary.rewrite_response(self, head)
        if head.informational:
            if isinstance(lines, list):
                if head.status != 100:
                    self._held = None
                self.server.send_informational(head.status, head.reason, lines)
            if self._request_ended or self._request_paused:
                self.server.set_deadline(self.response_timeout)
            return
        if lines is None:
            self.declined = head.status
            self._drop_backend()
            self._attempt_failed(FailureKind.DECLINED, unprocessed=True, stale=False)
            return
        if isinstance(lines, Response):
            self._drop_backend()
            self.answer(lines)
            return
        self._held = None
        self.response = head
        self.stage = _RESPONDING
        self.status = head.status
        if head.status == 101:
            self._switch(head, lines)
            return
        if head.status == 426:
            # RFC 9110 section 15.5.22: Upgrade says which protocol to use.
            upgrade = header_value(head.headers, b"upgrade")
            lines = [*lines, b"Connection: Upgrade", b"Upgrade: " + upgrade] if upgrade else lines
        server = self.server
        server.set_deadline(0)
        framing = head.framing
        if framing is _LENGTH:
            length: int | None = head.content_length
        elif framing is _NONE:
            # RFC 9110 section 8.6: that of a GET.
            length = head.fields.content_length if head.fields.content_length >= 0 else None
        else:
            length = None
        server.send_head(head.status, head.reason, lines, length=length if self.encoder is None else None)

    def response_data(self, data: bytes) -> None:
        """Send a piece of the response body."""
        if self.encoder is not None:
            self.encoder.write(data)
            return
        self.bytes_out += len(data)
        if self.status >= 400 and not self.excerpt:
            self.excerpt = data[:MAX_EXCERPT]
        self.server.send_data(data)

    def response_end(self, trailers: Sequence[Header]) -> None:
        """End the response and the exchange."""
        client = self._client
        self._client = None
        if client is not None:
            if not self._request_ended:
                # The rest of the request cannot be sent any more, so the connection is not reusable.
                client.abort()
            client.backend.release(client)
        if self.encoder is None:
            self._complete(trailers)
        else:
            self.encoder.end(partial(self._complete, trailers))

    def _complete(self, trailers: Sequence[Header]) -> None:
        self._end()
        if trailers and self.response is not None:
            tags = self._intermediary.passing_tags
            self.server.send_end(_passing(trailers, self.response.connection_options, tags))
        else:
            self.server.send_end()

    def response_failed(self, kind: FailureKind, unprocessed: bool) -> None:
        """Retry the request, or truncate the response if it has begun."""
        client = self._client
        self._client = None
        stale = False
        if client is not None:
            stale = client.carried > 1 and kind is FailureKind.LOST
            self.violation = client.violation
            client.backend.release(client)
        if self.stage is _RESPONDING:
            self.failure = FailureKind.BROKEN
            self._end()
            self.server.truncate()
        else:
            self._attempt_failed(kind, unprocessed=unprocessed, stale=stale)

    def backend_stalled(self) -> bool:
        """Send the request elsewhere if that is safe and another backend responds; otherwise go on waiting.

        This happens once at most. If all backends are overloaded, more copies would only add to their load.
        """
        stalled = self.backend
        safe = self.stage is _CONNECTING or (
            self.stage is _WAITING and self._held is not None and self.head.method in IDEMPOTENT
        )
        if not safe or stalled is None or self.tried or self._intermediary.max_attempts < 2:
            return True
        self.tried.append(stalled)
        target = self._intermediary.reroute(self, stalled, FailureKind.TIMEOUT)
        if isinstance(target, Backend):
            self._drop_backend()
            self.resume(target)
            return True
        self.tried.pop()
        return False

    def flush_response(self) -> None:
        """Write the buffered response data to the client."""
        self.server.flush()

    def pause_request(self) -> None:
        """Stop reading the request because the backend's write buffer is full, and start the response timeout."""
        self._request_paused = True
        if not self._request_ended:
            self.server.pause_reading(Pause.EXCHANGE)
            if self.stage is _WAITING:
                self.server.set_deadline(self.response_timeout)

    def resume_request(self) -> None:
        """Continue reading the request."""
        self._request_paused = False
        if not self._request_ended:
            if self.stage is _WAITING:
                self.server.set_deadline(self._intermediary.read_timeout)
            self.server.resume_reading(Pause.EXCHANGE)

    def _send_to(self, backend: Backend, fresh: bool, private: HTTPClientProtocol | None = None) -> None:
        self.backend = backend
        self.stage = _ROUTING
        self.attempts += 1
        if private is None:
            backend.acquire(self, fresh)
        else:
            backend.reacquire(self, private)
        if self.stage is _ROUTING:
            # The backend limits the time to connect itself.
            self.stage = _CONNECTING
            self.server.set_deadline(0)

    def _continue(self, client: HTTPClientProtocol) -> None:
        """Resume reading from the client and flush the request, after a connection was established asynchronously."""
        self.server.resume_reading(Pause.EXCHANGE)
        client.flush()

    def _request_timed_out(self) -> None:
        """Refuse a request whose client has stopped sending its body.

        In a bidirectional stream, the client may be waiting for the service. So if the agent has set a response timeout
        that is longer than the intermediary's timeouts, the longer timeout applies.
        """
        intermediary = self._intermediary
        if self.response_timeout <= max(intermediary.response_timeout, intermediary.read_timeout):
            self.client_failed(408, "request body not received in time")
        elif self._quiet_at != self.bytes_in:
            self._quiet_at = self.bytes_in
            self.server.set_deadline(self.response_timeout - intermediary.read_timeout)
        else:
            self._drop_backend()
            self.fail(FailureKind.TIMEOUT)

    def _attempt_failed(self, kind: FailureKind, *, unprocessed: bool, stale: bool) -> None:
        """Retry the request if that is safe and another backend is available; otherwise fail it.

        :param stale: whether the connection had carried requests before. Its loss then says nothing about the backend,
            which is tried again on a new connection.
        """
        failed = self.backend
        safe = (
            self._held is not None
            and (unprocessed or self.head.method in IDEMPOTENT)
            and kind is not FailureKind.MALFORMED
        )
        target: Backend | Literal[Stage.PENDING] | None = None
        if safe and failed is not None:
            if stale:
                target = failed
            else:
                self.tried.append(failed)
                if len(self.tried) < self._intermediary.max_attempts:
                    target = self._intermediary.reroute(self, failed, kind)
        if target is None:
            self.fail(kind)
        elif target is _PENDING:
            self.stage = _PENDING
        else:
            self.resume(target)

    def _respond(self, response: Response) -> None:
        self.status = response.status
        self.bytes_out = len(response.body)
        self._end()
        self.server.respond(response)

    def _switch(self, head: ResponseHead, lines: list[bytes]) -> None:
        """Splice the two transports after a 101: what follows is not HTTP (RFC 9110 section 7.8)."""
        client = self._client
        if client is None:
            return
        server = self.server
        self.stage = Stage.SWITCHED
        if head.upgrade:
            lines = [*lines, b"Connection: Upgrade", b"Upgrade: " + head.upgrade]
        server.send_head(101, head.reason, lines, length=None)
        splice = self.splice = Splice(self._splice_ended)
        left = self._protocol_for(splice.left, True)
        right = self._protocol_for(splice.right, False)
        from_client = server.switch(left)
        from_backend = client.switch(right)
        if from_client:
            left.dataReceived(from_client)
        if from_backend:
            right.dataReceived(from_backend)

    def _protocol_for(self, end: SpliceEnd, from_client: bool) -> IProtocol:
        """Return the protocol that receives a connection's data after an upgrade. Subclasses may wrap the splice
        end.
        """
        return end

    def _splice_ended(self, from_client: int, from_backend: int) -> None:
        self.bytes_in += from_client
        self.bytes_out += from_backend
        client = self._client
        self._client = None
        if client is not None:
            client.backend.release(client)
        self._end()
        self.server.switched_lost()

    def _drop_backend(self) -> None:
        """Abort the connection to the backend, or stop waiting for a connection."""
        client = self._client
        self._client = None
        if client is not None:
            client.abort()
            client.backend.release(client)
        elif self.stage is _PENDING:
            self._intermediary.pending_cancelled(self)
        elif self.stage is _CONNECTING and self.backend is not None:
            self.backend.cancel(self)

    def _end(self) -> None:
        if self.stage is not _ENDED:
            self.stage = _ENDED
            self._held = None
            if self.encoder is not None:
                self.encoder.close()
                self.encoder = None
            self._intermediary.finished(self)


def _passing(
    trailers: Sequence[Header], named: frozenset[bytes] | None, tags: frozenset[int] = frozenset()
) -> list[bytes]:
    """Return the trailer lines to forward. A header that is dropped from a head is also dropped as a trailer.

    :param named: the names in the Connection header, which applies to trailers too (RFC 9110 section 7.6.1).
    :param tags: the tags of the trailers that are forwarded although they have a rule.
    """
    return [
        header.line
        for header in trailers
        if (not header.tag or header.tag in tags)
        and not (named and header.name in named)
        # Some services take trailers for headers (CVE-2013-5704), and no login says there who a user is.
        and not is_misleading(header.name)
    ]
