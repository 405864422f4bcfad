"""A pool of the streams of one session: it reuses idle streams, opens new streams, and queues callers when it cannot.

Requests are sent to a :class:`StreamPool`. Its subclasses represent a tunnel of this node and an endpoint at another
node, and define how a stream is opened and which preamble it starts with.

The session owns the streams, the pool owns the idle connections, and an exchange owns the connection that it was given.
A :class:`StreamClient` (a consumer) owns its stream from :meth:`StreamClient.stream_opened` to
:meth:`StreamPool.release_stream`.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterable
from typing import Final, Protocol, cast

import attrs
from twisted.internet.interfaces import IProtocol
from twisted.python.failure import Failure

from pico.base.names import CLIENTS, EndpointKey
from pico.base.native import mypyc_attr
from pico.errors import TunnelBusy, TunnelError
from pico.net.deadlines import Deadlines
from pico.net.early_data import EarlyData
from pico.net.http.client import FRESH, Backend, FailureKind, HTTPClientProtocol, Pool, Requester, never_processed
from pico.net.http.exchange import Exchange
from pico.net.http1.client import HTTP1ClientProtocol
from pico.tunnel.bandwidth import Bandwidth
from pico.tunnel.opening import FAILURES, StreamDeclined, StreamMessage
from pico.tunnel.stream import TunnelStream
from pico.wire.http1.events import DEFAULT_LIMITS, HTTP1Limits
from pico.wire.http1.headers import HeaderCache
from pico.wire.link_streams import (
    MAX_CLIENT,
    MAX_REQUEST_ID,
    Answer,
    AnswerReader,
    Kind,
    Preamble,
    Verdict,
    encode_preamble,
)

#: The seconds for which other upstreams are preferred over an upstream that has failed to serve a request.
AVOID: Final = 1.0


@attrs.frozen
class StreamPoolSettings:
    """The limits of a pool of streams.

    :ivar idle_streams: how many idle streams are kept.
    :ivar idle_timeout: seconds after which an idle stream is closed.
    :ivar max_waiting: how many requests and consumers may wait until a stream can be opened.
    """

    idle_streams: int = 256
    idle_timeout: float = 60.0
    max_waiting: int = 1024
    limits: HTTP1Limits = DEFAULT_LIMITS


class StreamClient(Protocol):
    """A consumer that uses a whole stream for something other than HTTP requests, such as a raw TCP connection."""

    @property
    def preamble(self) -> Preamble:
        """The message with which the stream begins, which names the endpoint, the kind of traffic and the client."""

    def early_data(self) -> EarlyData | None:
        """Return the client's first bytes if they should follow the preamble, without waiting for the answer."""

    def stream_opened(self, stream: TunnelStream) -> None:
        """Attach a protocol to the stream."""

    def stream_refused(self, kind: FailureKind) -> None:
        """Called when no stream could be opened for this client, or the peer has refused it.

        :param kind: the reason. After ``LOST``, the service may have got early bytes, so no other stream may be tried.
        """

    def upstream_leaves(self) -> None:
        """Called when the tunnel or node behind the stream is about to shut down. No new work should be started on the
        stream.
        """

    def upstream_stalled(self) -> None:
        """Called when the agent or node at the other end of the stream is currently unresponsive."""


@mypyc_attr(allow_interpreted_subclasses=True)
class StreamPool(Backend):
    """An upstream of one endpoint: sends requests over streams of a session.

    :ivar address: the upstream's address, as ``host:port``.
    :ivar available: false once no new stream may be opened.
    :ivar avoid_until: the clock time until which other upstreams are preferred, because this upstream has just failed.
    :ivar bandwidth: the limit against which all streams count; ``None`` if the endpoint has no tenant.
    :ivar in_flight: requests in progress, and busy streams of consumers.
    :ivar requests: all requests so far, each attempt counted.
    :ivar keeps_streams: whether the agent leaves it to the node to close idle streams. For an endpoint at another node,
        this describes the agent behind the most recently opened stream.
    :ivar logs_callers: whether the agents log the header that names a request's verified client.
    :ivar number: identifies a tunnel of this node to operators; otherwise 0.
    :ivar pool_hits: requests that were sent over an idle stream.
    :ivar private: whether only clients with a token get a stream. For all others, the endpoint does not exist here.
    :ivar protocol: what the service speaks, one of :data:`pico.base.names.PROTOCOLS`; empty for HTTP, or if the agent
        does not say; :data:`pico.base.names.CLIENTS` for a program with the SDK.
    :ivar replica: names the sticky or standby agents behind this upstream; empty for other agents.
    :ivar streams_opened: streams opened so far, those of consumers included.
    """

    __slots__ = (
        "__weakref__",
        "_cache",
        "_clock",
        "_consumers",
        "_pool",
        "_settings",
        "_waiting",
        "address",
        "available",
        "avoid_until",
        "bandwidth",
        "in_flight",
        "keeps_streams",
        "key",
        "logs_callers",
        "number",
        "pool_hits",
        "private",
        "protocol",
        "replica",
        "requests",
        "streams_opened",
    )

    def __init__(
        self,
        key: EndpointKey,
        address: str,
        *,
        cache: HeaderCache,
        deadlines: Deadlines,
        settings: StreamPoolSettings,
    ) -> None:
        self._cache = cache
        self._clock = deadlines.clock
        #: The streams of consumers.
        self._consumers: dict[StreamClient, ConsumerStream] = {}
        self._pool = Pool(size=settings.idle_streams, idle_timeout=settings.idle_timeout, deadlines=deadlines)
        self._settings = settings
        #: The streams that are waiting to be opened, in FIFO order, keyed by their exchange or consumer.
        self._waiting: dict[object, NewStream] = {}
        self.address = address
        self.available = True
        self.avoid_until = 0.0
        self.bandwidth: Bandwidth | None = None
        self.in_flight = 0
        self.keeps_streams = False
        self.key = key
        self.logs_callers = False
        self.number = 0
        self.pool_hits = 0
        self.private = False
        self.protocol = ""
        self.replica = ""
        self.requests = 0
        self.streams_opened = 0

    @abstractmethod
    def open_stream(self) -> TunnelStream:
        """Open a stream of the session.

        :raises TunnelBusy: if no stream can be opened right now. :meth:`open_waiting` is called when that changes.
        :raises TunnelError: if no stream can be opened in the near future.
        """

    @abstractmethod
    def refusal(self) -> FailureKind:
        """Return the kind of failure to report for a request after :meth:`open_stream` has failed."""

    def accepts(self, kind: Kind) -> bool:
        """Return whether the service supports streams of this kind."""
        return True

    def has_preamble(self, kind: Kind) -> bool:
        """Return whether streams of this kind begin with a preamble, a message that names the endpoint and the
        client.
        """
        return False

    def complete(self, preamble: Preamble) -> Preamble:
        """Return a stream's opening message (the preamble), with the fields filled in that only the pool knows."""
        return preamble

    def agent_of(self, tunnel: int = 0) -> str:
        """Return who serves a stream, in the form of :attr:`pico.wire.link_streams.Answer.agent`.

        :param tunnel: the number in the stream's answer; by default, the stream that was opened last is meant.
        """
        return ""

    def answered(self, answer: Answer) -> None:
        """Handle the peer's reply that says whether it accepts a new stream. Subclasses may override this hook."""
        return

    @property
    def idle(self) -> int:
        """The number of idle streams that are kept for later requests."""
        return len(self._pool)

    # Requests

    def acquire(self, exchange: Requester, fresh: bool) -> None:
        if self.private and not _has_token(exchange):
            exchange.unreachable(FailureKind.NO_BACKEND)
            return
        self.in_flight += 1
        self.requests += 1
        if not fresh or (self.keeps_streams and exchange.attempts == 1 and exchange.head.upgrade is None):
            client = self._pool.take(FRESH if fresh else None)
            if client is not None:
                self.pool_hits += 1
                exchange.connected(client)
                return
        if not self.keeps_streams:
            # An agent for TCP holds a connection to its service for each stream, and with it perhaps the only worker.
            self._pool.drop_oldest()
        self._open(exchange, RequestStream(self, exchange))

    def reacquire(self, exchange: Requester, client: HTTPClientProtocol) -> None:
        if self.private and not _has_token(exchange):
            exchange.unreachable(FailureKind.NO_BACKEND)
            return
        self.in_flight += 1
        self.requests += 1
        self.pool_hits += 1
        self._pool.discard(client)
        exchange.connected(client)

    def cancel(self, exchange: Requester) -> None:
        if self._waiting.pop(exchange, None) is not None:
            self.in_flight -= 1

    def release(self, client: HTTPClientProtocol) -> None:
        self.in_flight -= 1
        if client.reusable and self.available:
            self._pool.put(client)
        else:
            client.close()

    def failed(self) -> None:
        self.avoid_until = max(self.avoid_until, self._clock.seconds() + AVOID)

    def is_avoided(self, now: float) -> bool:
        return self.avoid_until > now

    def idle_lost(self, client: HTTPClientProtocol) -> None:
        """The other end has closed an idle stream."""
        self._pool.discard(client)

    def drop_oldest(self) -> bool:
        """Close the stream that has been idle for the longest time.

        :return: whether there was one.
        """
        return self._pool.drop_oldest()

    # Streams for other purposes

    def open(self, consumer: StreamClient) -> None:
        """Open a tunnel stream for the exclusive use of ``consumer``, such as a proxied TCP connection.

        The consumer's ``stream_opened`` or ``stream_refused`` is called, possibly before this method returns. Unless
        the stream is refused, the consumer must later call :meth:`release_stream`.
        """
        if self.private and consumer.preamble.caller is None:
            consumer.stream_refused(FailureKind.NO_BACKEND)
            return
        self.in_flight += 1
        self._open(consumer, ConsumerStream(self, consumer))

    def make_private(self) -> None:
        """Serve only clients with a token from now on, and end the raw and relayed streams of all others."""
        self.private = True
        for owner in list(self._waiting):
            if not _has_token(owner) and owner in self._waiting:
                self._refuse(self._waiting.pop(owner), FailureKind.NO_BACKEND)
        for consumer, opened in list(self._consumers.items()):
            if not _has_token(consumer) and opened.opened_stream is not None:
                opened.opened_stream.abortConnection()

    def set_busy(self, consumer: StreamClient, busy: bool) -> None:
        """Set whether the stream of ``consumer``, such as a TCP connection, counts toward this upstream's load
        (``in_flight``).
        """
        stream = self._consumers[consumer]
        if stream.busy is not busy:
            stream.busy = busy
            self.in_flight += 1 if busy else -1

    def release_stream(self, consumer: StreamClient) -> None:
        """Stop tracking the stream that :meth:`open` has given to ``consumer``, such as a TCP connection, and remove it
        from the pool's load. A stream that is still being opened is cancelled.
        """
        if self._waiting.pop(consumer, None) is not None:
            self.in_flight -= 1
            return
        stream = self._consumers.pop(consumer, None)
        if stream is not None:
            self.in_flight -= stream.busy
            stream.cancel()

    # The session's events

    def open_waiting(self) -> None:
        """Open streams for the queued HTTP requests and raw connections, in order, until the tunnel allows no more."""
        while self._waiting:
            owner = next(iter(self._waiting))
            try:
                stream = self.open_stream()
            except TunnelBusy:
                return
            except TunnelError:
                self._refuse(self._waiting.pop(owner), self.refusal())
            else:
                self.streams_opened += 1
                self._waiting.pop(owner).opened(stream)

    def offer_waiting(self) -> None:
        """Let requests that are waiting for a stream fail over to other upstreams, because the session has stalled."""
        for waiting in list(self._waiting.values()):
            if not waiting.stalled():
                return

    def reject_waiting(self, kind: FailureKind) -> None:
        """Fail all HTTP requests and raw connections that are queued for a stream, with ``kind`` as the reason."""
        for owner in list(self._waiting):
            # A refusal may lead to the cancelling of another.
            waiting = self._waiting.pop(owner, None)
            if waiting is not None:
                self._refuse(waiting, kind)

    def leave(self) -> None:
        """Stop opening streams and close the idle streams, so that the peer only has to wait for streams that are in
        use.
        """
        self.available = False
        self._pool.clear()
        self.reject_waiting(FailureKind.UNREACHABLE)
        for consumer in list(self._consumers):
            consumer.upstream_leaves()

    def stop(self) -> None:
        """Shut the pool down after the session and all its streams have closed."""
        self.available = False
        self._pool.stop()
        self.reject_waiting(FailureKind.UNREACHABLE)

    def _open(self, owner: object, wanted: NewStream) -> None:
        if not self.accepts(wanted.kind):
            self._refuse(wanted, FailureKind.WRONG_PROTOCOL)
            return
        try:
            stream = self.open_stream()
        except TunnelBusy:
            if len(self._waiting) < self._settings.max_waiting:
                self._waiting[owner] = wanted
            else:
                self._refuse(wanted, FailureKind.OVERLOADED)
        except TunnelError:
            self._refuse(wanted, self.refusal())
        else:
            self.streams_opened += 1
            wanted.opened(stream)

    def _refuse(self, wanted: NewStream, kind: FailureKind) -> None:
        self.in_flight -= 1
        wanted.refused(kind)


def _has_token(user: object) -> bool:
    """Return whether the client of a request or of a :class:`StreamClient` has a token for the endpoint."""
    if isinstance(user, Exchange):
        return user.caller is not None and user.caller.has_token
    preamble = getattr(user, "preamble", None)
    return preamble is not None and preamble.caller is not None


class NewStream(StreamMessage[Answer]):
    """A request to open a new stream. If the stream begins with a handshake (a preamble and its answer), this object is
    the stream's protocol until the peer has answered.
    """

    __slots__ = ("_pool", "kind")

    def __init__(self, pool: StreamPool, kind: Kind) -> None:
        super().__init__(AnswerReader())
        self._pool = pool
        self.kind = kind

    def opened(self, stream: TunnelStream) -> None:
        """Start using the stream that has been opened."""
        raise NotImplementedError

    def refused(self, kind: FailureKind) -> None:
        """Report that the stream could not be opened."""
        raise NotImplementedError

    def stalled(self) -> bool:
        """Tell the requester of this stream that the tunnel is unresponsive, so that a request can fail over. Return
        ``False`` if the request has no other upstream; see :meth:`Requester.backend_stalled`.
        """
        return True

    def limit(self, stream: TunnelStream) -> None:
        """Apply the tenant's limit on bandwidth to everything after the preamble."""
        if self._pool.bandwidth is not None:
            stream.limit(self._pool.bandwidth, datagrams=self.kind is Kind.UDP)


class RequestStream(NewStream):
    """A new stream for HTTP requests.

    The first request is sent right after the preamble, without waiting for the answer. Until the answer arrives, no
    more of the body is read from the client than came with the head. If the stream is refused, the whole request can
    therefore be retried elsewhere.

    :ivar client: the HTTP client protocol. It writes to the stream at once, and reads once the stream is accepted.
    """

    __slots__ = ("_exchange", "client")

    def __init__(self, pool: StreamPool, exchange: Requester) -> None:
        super().__init__(pool, Kind.HTTP)
        self._exchange = exchange
        self.client = HTTP1ClientProtocol(pool, cache=pool._cache, limits=pool._settings.limits)
        self.client.one_client = pool.protocol == CLIENTS

    def opened(self, stream: TunnelStream) -> None:
        stream.attach(cast(IProtocol, self if self._pool.has_preamble(Kind.HTTP) else self.client))
        self.limit(stream)
        self._exchange.connected(self.client)

    def refused(self, kind: FailureKind) -> None:
        self._exchange.unreachable(kind)

    def stalled(self) -> bool:
        return self._exchange.backend_stalled()

    def connectionMade(self) -> None:
        host = self._exchange.peer_host
        request_id = self._exchange.request_id[:MAX_REQUEST_ID]
        client = host if len(host) <= MAX_CLIENT and host.isascii() else ""
        preamble = Preamble(self._pool.key, client=client, request_id=request_id)
        self.transport.write(encode_preamble(self._pool.complete(preamble)))
        self.client.makeConnection(self.transport)
        self.stream.hold_back()

    def message_received(self, message: Answer) -> None:
        self._pool.answered(message)
        if message.verdict is Verdict.ACCEPTED:
            self.client.tunnel_number = message.tunnel
            self.stream.protocol = cast(IProtocol, self.client)
            self.stream.go_ahead()
        else:
            self.stream.abort_because(Failure(StreamDeclined(message.verdict)))

    def connectionLost(self, reason: Failure) -> None:
        self.client.connectionLost(reason)


class ConsumerStream(NewStream):
    """A new stream for a :class:`StreamClient`, such as a TCP connection, which receives the stream once the peer has
    accepted it.

    :ivar busy: whether the stream counts toward the pool's ``in_flight``.
    """

    __slots__ = ("_consumer", "_early", "_opening", "busy", "opened_stream")

    def __init__(self, pool: StreamPool, consumer: StreamClient) -> None:
        super().__init__(pool, consumer.preamble.kind)
        self._consumer = consumer
        self._early: EarlyData | None = None
        self._opening = False
        self.busy = True
        self.opened_stream: TunnelStream | None = None

    def opened(self, stream: TunnelStream) -> None:
        self._pool._consumers[self._consumer] = self
        self.opened_stream = stream
        if self._pool.has_preamble(self.kind):
            stream.on_retire = self._consumer.upstream_leaves
            stream.attach(cast(IProtocol, self))
            self.limit(stream)
            self._early = self._consumer.early_data()
            if self._early is not None:
                self._early.send_with(stream.write)
        else:
            self.limit(stream)
            self._consumer.stream_opened(stream)

    def refused(self, kind: FailureKind) -> None:
        self._consumer.stream_refused(kind)

    def cancel(self) -> None:
        """Reset the stream if the peer has not yet answered whether it accepts the stream."""
        if self._opening:
            self._opening = False
            self.transport.abortConnection()

    def connectionMade(self) -> None:
        self._opening = True
        self.transport.write(encode_preamble(self._pool.complete(self._consumer.preamble)))

    def message_received(self, message: Answer) -> None:
        if not self._opening:
            return
        self._pool.answered(message)
        if message.verdict is Verdict.ACCEPTED:
            self._opening = False
            self._consumer.stream_opened(self.stream)
            return
        kind = FAILURES[message.verdict]
        if self._early is not None:
            # Another node answers FAILED if it has lost its tunnel.
            if self._early.sent and message.verdict is Verdict.FAILED:
                kind = FailureKind.LOST
            else:
                self._early.take_back()
        self._pool.release_stream(self._consumer)
        self._consumer.stream_refused(kind)

    def connectionLost(self, reason: Failure) -> None:
        if self._opening and self._early is not None and never_processed(reason):
            self._early.take_back()
        self.message_received(Answer(Verdict.FAILED))


def offer_requests(clients: Iterable[HTTPClientProtocol]) -> None:
    """Tell the HTTP requests in progress on an unresponsive tunnel to fail over to other upstreams.

    If one request finds that its endpoint has no other upstream, the other requests for that endpoint are not told, and
    keep waiting on this tunnel.

    :param clients: the HTTP client connections on the tunnel's streams.
    """
    alone: set[Backend] = set()
    for client in clients:
        if client.backend not in alone and not client.stalled():
            alone.add(client.backend)
