"""Opens raw streams to agents for TCP and UDP clients, however these clients reach the node.

A port creates a :class:`ClientStream` for each client. The stream asks the authorizer, finds an upstream of the
endpoint, tries other upstreams after a refusal, and waits like a request if the endpoint has just lost its last
upstream. Finished streams are counted and logged.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import Final, Protocol, cast

import attrs
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IProtocol
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.base.log.records import AccessRecord
from pico.base.log.text import COMPLETE, OPENED
from pico.base.metrics import Metrics
from pico.base.names import EndpointKey, NodeId, TenantId
from pico.config.proxy import Proxy
from pico.net.deadlines import Deadline, Deadlines
from pico.net.early_data import EarlyData
from pico.net.http.access_log import AccessLogger
from pico.net.http.client import Backend, FailureKind
from pico.net.splice import Splice, SpliceEnd
from pico.net.waiters import Waiters
from pico.node.fair_table import FairTable
from pico.node.interfaces import ISelector
from pico.node.proxy.attempt import HIDDEN, Attempt, Refusal
from pico.node.proxy.authorizer import Authorizer
from pico.node.proxy.middleware import RequestLimits
from pico.node.proxy.pending import PendingRequests
from pico.node.proxy.private import PrivateUses
from pico.node.proxy.responses import FAILURES
from pico.node.proxy.usage import UsageMeter
from pico.tunnel.stream import TunnelStream
from pico.tunnel.stream_pool import StreamPool
from pico.wire.link_streams import Preamble

_log: Final = Logger(namespace="proxy")

#: The minimum timeout in seconds for an upstream that becomes available just as the stream's time runs out.
_SOON: Final = 0.001

#: How many times a connection is checked for activity within one idle timeout.
_IDLE_CHECKS: Final = 4

#: Seconds between checks for disconnected clients during a shutdown.
_GONE_INTERVAL: Final = 1.0


class StreamUser(Protocol):
    """The object that handles a client's connection, and is told whether its stream could be opened."""

    def stream_opened(self, stream: TunnelStream) -> None:
        """Attach a protocol to the opened stream, and call :meth:`ClientStream.ended` once the stream has ended."""

    def stream_failed(self, kind: FailureKind) -> None:
        """Called if the stream cannot be opened."""

    def transferred(self) -> tuple[int, int]:
        """Return the bytes received from the client and sent to the client so far."""


class RawStreams:
    """The settings, metrics and services that the raw streams of all ports share.

    :ivar limits_of: returns a tenant's request limits at a given time, against which streams count as requests.
    :ivar count_tunnels: returns the number of an endpoint's tunnels at all nodes.
    :ivar open: the streams that have not ended.
    """

    def __init__(
        self,
        *,
        authorizer: Authorizer,
        limits_of: Callable[[TenantId, float], RequestLimits | None],
        count_tunnels: Callable[[EndpointKey], int],
        selector: ISelector,
        pending: PendingRequests,
        proxy: Proxy,
        access_log: AccessLogger,
        node_id: NodeId,
        deadlines: Deadlines,
        metrics: Metrics,
    ) -> None:
        self.clock = deadlines.clock
        self.configure(proxy, access_log)
        self.deadlines = deadlines
        self._gone_check: Deadline = deadlines.watch(self._drop_gone)
        self.authorizer = authorizer
        self.limits_of = limits_of
        self.count_tunnels = count_tunnels
        self.private = PrivateUses(authorizer, deadlines)
        self.node_id = node_id
        self.open: dict[ClientStream, None] = {}
        self.pending = pending
        self.selector = selector
        self.usage = UsageMeter()
        self.finished = metrics.counters(
            "pico_proxy_streams",
            "Finished TCP connections and UDP sessions of clients, by protocol and reason of the failure; complete if "
            "there was none.",
            ["protocol", "reason"],
        )
        self.bytes = metrics.counters(
            "pico_proxy_stream_bytes",
            "Bytes of finished TCP connections and UDP sessions: in (from clients) and out.",
            ["protocol", "direction"],
        )
        metrics.gauge("pico_proxy_streams_open", "TCP connections and UDP sessions of clients.", lambda: len(self.open))

    def configure(self, proxy: Proxy, access_log: AccessLogger) -> None:
        """Use these settings for new streams."""
        #: Seconds to find an upstream whose service accepts the stream (0 = unlimited).
        self.timeout = proxy.timeout
        self.attempts = proxy.attempts
        self.access_log = access_log

    def progress(self) -> list[tuple[str, int, int]]:
        """Return the endpoint's name, and the bytes received and sent so far, of each stream that has been opened."""
        users = [(stream.endpoint.name, stream.connected_user) for stream in self.open]
        return [(name, *user.transferred()) for name, user in users if user is not None]

    def leave(self) -> None:
        """Prepare for a shutdown: move UDP clients to another node, and drop TCP clients that have disconnected."""
        for stream in list(self.open):
            stream.upstream_leaves()
        self._drop_gone()

    def _drop_gone(self) -> None:
        for stream in list(self.open):
            if stream.splice is not None:
                stream.splice.drop_gone()
        if self.open:
            self._gone_check.set(_GONE_INTERVAL)


class _Stage(enum.Enum):
    """How far the opening of a TCP or UDP client's stream to an agent has got."""

    OPENING = "waiting for an upstream and its service"
    PENDING = "waiting until the endpoint has an upstream again"
    OPEN = "the client has its stream"
    ENDED = "over"


class ClientStream:
    """The raw stream of one client, from choosing an upstream until the stream has ended.

    :ivar endpoint: the endpoint to connect to. :class:`~pico.node.proxy.pending.PendingRequests` reads this attribute,
        ``tried`` and ``declined``.
    :ivar attempt: describes the client to the authorizer, which decides the tenant and the caller in ``preamble``.
    :ivar refusal: why the authorizer has refused the client; ``None`` if it has not, or if the client must not know.
    :ivar leaving: whether the upstream or this node is about to shut down.
    :ivar on_leave: called when ``leaving`` is set.
    :ivar on_abort: is called with the reason before :meth:`abort` closes an open stream.
    :ivar preamble: the endpoint, protocol and client address with which the stream is opened.
    :ivar splice: for TCP, the splice between the client's connection (left) and the stream (right).
    """

    on_leave: Callable[[], None] | None = None
    on_abort: Callable[[str], None] | None = None

    def __init__(
        self,
        streams: RawStreams,
        attempt: Attempt,
        preamble: Preamble,
        user: StreamUser,
        *,
        via: str,
        early: EarlyData | None = None,
    ) -> None:
        """:param via: the port, path or host through which the client connected, for the access log.
        :param early: what the client sends while the stream is being opened.
        """
        self._agent = ""
        self._early = early
        self._deadline: Deadline = streams.deadlines.watch(self._timed_out)
        self._limits: RequestLimits | None = None
        self._stage = _Stage.OPENING
        self._stream: TunnelStream | None = None
        self._started = streams.clock.seconds()
        self._streams = streams
        self._upstream: StreamPool | None = None
        #: The client's handler. It is cleared when the stream ends, to break the reference cycle.
        self._user: StreamUser | None = user
        self.attempt = attempt
        self.refusal: Refusal | None = None
        self.via = via
        self.declined = 0
        self.endpoint: EndpointKey = preamble.key
        self.leaving = False
        self.preamble = preamble
        self.splice: Splice | None = None
        self.tried: list[Backend] = []

    @property
    def connected_user(self) -> StreamUser | None:
        """The client's handler while the stream is open; otherwise ``None``."""
        return self._user if self._stage is _Stage.OPEN else None

    def start(self) -> None:
        """Find an upstream, possibly synchronously. Call once."""
        self._streams.open[self] = None
        streams = self._streams
        attempt = self.attempt
        refusal = streams.authorizer.admit(self, self.endpoint.endpoint)
        key = self.endpoint = EndpointKey(attempt.tenant, self.endpoint.endpoint)
        self.preamble = attrs.evolve(self.preamble, key=key, caller=attempt.token.caller if attempt.token else None)
        if refusal is not None:
            self.refusal = None if refusal is HIDDEN else refusal
            self.fail(FailureKind.NO_BACKEND if refusal is HIDDEN else FailureKind.REFUSED)
            return
        # Clients of endpoints that do not exist must not use up the tenant's rate.
        limits = self._limits = streams.limits_of(key.tenant, self._started) if streams.pending.is_known(key) else None
        if limits is not None and limits.begin(self, self._started):
            streams.authorizer.note_refusal(attempt, Refusal(429, "too many requests", ""))
            self.fail(FailureKind.LIMITED)
        else:
            self._open_next(None)

    def report(self) -> None:
        """Report an open stream if its endpoint is private."""
        user = self.connected_user
        protocol = self.preamble.kind.name.lower()
        if user is not None:
            self._streams.private.opened(self, self.attempt, self._agent, protocol, self._started, user.transferred)

    def cancel(self) -> None:
        """Stop opening the stream, because the client has disconnected. This does nothing once the stream is open."""
        if self._stage in (_Stage.OPENING, _Stage.PENDING):
            self._give_up()
            self._end(FailureKind.CLIENT_GONE.value, 499, 0, 0)

    def ended(self, received: int, sent: int, failure: str = COMPLETE) -> None:
        """Record that the opened stream has ended.

        :param received: the number of bytes received from the client.
        :param sent: the number of bytes sent to the client.
        """
        if self._upstream is not None:
            self._upstream.release_stream(self)
        self._end(failure, 200, received, sent)

    def abort(self, reason: str = "") -> None:
        """Close the stream, or stop opening it: its client is not permitted any more."""
        if reason and self.on_abort is not None:
            self.on_abort(reason)
        if self._stage in (_Stage.OPENING, _Stage.PENDING):
            self._give_up()
            is_hidden = self._streams.authorizer.hides(self.attempt, self.endpoint)
            self.fail(FailureKind.NO_BACKEND if is_hidden else FailureKind.REFUSED)
        elif self.splice is not None:
            self.splice.abort()
        elif self._stream is not None:
            self._stream.abortConnection()

    # StreamClient

    def early_data(self) -> EarlyData | None:
        """Hold the client's bytes back if a lost tunnel can be replaced, or is about to be."""
        streams = self._streams
        if self._early is None or self._upstream is None or self._upstream.is_avoided(streams.clock.seconds()):
            return None
        return self._early if streams.count_tunnels(self.endpoint) == 1 else None

    def stream_opened(self, stream: TunnelStream) -> None:
        """Hand the stream to the client's handler, now that the service has accepted the connection."""
        self._stage = _Stage.OPEN
        self._stream = stream
        self._deadline.cancel()
        if self.preamble.caller is not None and self._upstream is not None:
            self._agent = self._upstream.agent_of()
            self.report()
            if self._streams.access_log.wants(200):
                self._log(OPENED, 200, 0, 0)
        if self._user is not None:
            self._user.stream_opened(stream)

    def stream_refused(self, kind: FailureKind) -> None:
        """Try another upstream, because the chosen upstream could not open the stream."""
        upstream = self._upstream
        self._upstream = None
        if upstream is None:
            return
        if kind is not FailureKind.WRONG_PROTOCOL:
            upstream.failed()
        if kind is FailureKind.DECLINED:
            self.declined = 502
        self.tried.append(upstream)
        if kind is FailureKind.LOST:
            self.fail(kind)
        else:
            self._open_next(kind)

    def upstream_leaves(self) -> None:
        """Record that the upstream is about to shut down. A TCP connection may continue until then."""
        self.leaving = True
        if self.on_leave is not None:
            self.on_leave()

    def upstream_stalled(self) -> None:
        """Do nothing: a raw stream is tied to one connection to the service, so it cannot be retried elsewhere."""

    # For PendingRequests

    def set_deadline(self, seconds: float) -> None:
        """Set the timeout of the wait for an upstream."""
        self._deadline.set(seconds)

    def resume(self, backend: Backend) -> None:
        """Open the stream on the given upstream."""
        self._stage = _Stage.OPENING
        timeout = self._streams.timeout
        if timeout:
            self._deadline.set(max(self._started + timeout - self._streams.clock.seconds(), _SOON))
        else:
            self._deadline.clear()
        upstream = self._upstream = cast(StreamPool, backend)
        upstream.open(self)

    def fail(self, kind: FailureKind) -> None:
        """Give up opening the stream, log the failure, and tell the client's handler."""
        failure = FAILURES[kind]
        if kind is FailureKind.NO_BACKEND:
            self.refusal = self._streams.authorizer.explain_absence(self.attempt)
        else:
            _log.warn("{endpoint}: {failure}", endpoint=self.endpoint.name, failure=failure.detail)
        user = self._user
        self._end(kind.value, (self.refusal or failure).status, 0, 0)
        if user is not None:
            user.stream_failed(kind)

    def _open_next(self, failure: FailureKind | None) -> None:
        """Try the next upstream, wait for a new upstream, or fail. ``failure`` is the previous attempt's result."""
        streams = self._streams
        if len(self.tried) < streams.attempts:
            backend = streams.selector.choose(self.endpoint, self.tried)
            if backend is not None:
                self.resume(backend)
                return
            if streams.pending.add(self, failure):
                self._stage = _Stage.PENDING
                return
        self.fail(failure or FailureKind.NO_BACKEND)

    def _timed_out(self) -> None:
        if self._stage is _Stage.PENDING:
            self._streams.pending.timed_out(self)
            return
        if self._upstream is not None:
            self._upstream.failed()
        self._give_up()
        self.fail(FailureKind.CONNECT_TIMEOUT)

    def _give_up(self) -> None:
        if self._stage is _Stage.PENDING:
            self._streams.pending.cancel(self)
        upstream = self._upstream
        self._upstream = None
        if upstream is not None:
            upstream.release_stream(self)

    def _end(self, ended: str, status: int, received: int, sent: int) -> None:
        streams = self._streams
        if self._stage is _Stage.ENDED:
            return
        if self._stage is _Stage.OPEN:
            streams.usage.add_stream(self.endpoint.name, received, sent)
        self._stage = _Stage.ENDED
        self._user = self.on_leave = self.on_abort = self.splice = self._stream = self._early = None
        del streams.open[self]
        streams.authorizer.release(self)
        streams.private.closed(self)
        self._deadline.cancel()
        if self._limits is not None:
            self._limits.end(self)
        protocol = self.preamble.kind.name.lower()
        streams.finished[(protocol, ended)].value += 1
        streams.bytes[(protocol, "in")].value += received
        streams.bytes[(protocol, "out")].value += sent
        if streams.access_log.wants(status):
            self._log(ended, status, received, sent)

    def _log(self, ended: str, status: int, received: int, sent: int) -> None:
        streams = self._streams
        caller = self.preamble.caller
        record = AccessRecord(
            client=self.preamble.client,
            method=self.preamble.kind.name,
            path=self.via,
            status=status,
            endpoint=self.endpoint.name,
            tenant=self.endpoint.tenant,
            tunnel=self._upstream.address if self._upstream is not None else "",
            node=streams.node_id,
            request_bytes=received,
            response_bytes=sent,
            seconds=round(streams.clock.seconds() - self._started, 6),
            retries=len(self.tried),
            ended=ended,
            rule=self.refusal.rule if self.refusal is not None else "",
            subject=caller.subject if caller is not None else "",
            token_id=caller.token_id if caller is not None else "",
            request_id=self.preamble.request_id.decode("ascii"),
        )
        streams.access_log.write_record(record)


class TCPClient:
    """A client's TCP connection, which is spliced to a raw stream as soon as the stream is open.

    :ivar protocol: the protocol for the client's connection. It reads nothing until the stream is open, and aborts the
        connection if the stream cannot be opened.
    """

    def __init__(
        self,
        streams: RawStreams,
        attempt: Attempt,
        preamble: Preamble,
        *,
        via: str,
        idle_timeout: float = 0.0,
        on_ended: Callable[[TCPClient], object] = lambda _: None,
    ) -> None:
        """:param via: see :class:`ClientStream`.
        :param idle_timeout: seconds without data after which to drop the connection, up to a quarter late (0 = never).
        :param on_ended: called once, when the client is disconnected and the stream closed.
        """
        self._failure = ""
        self._idle_check: Deadline = streams.deadlines.watch(self._check_idle)
        self._idle_checks = 0
        self._idle_step = idle_timeout / _IDLE_CHECKS
        self._on_ended = on_ended
        self._passed = 0
        self._splice = Splice(self._ended, self._broken)
        self._stream = ClientStream(streams, attempt, preamble, self, via=via)
        self._via = via
        self.protocol = cast(IProtocol, self._splice.left)

    def start(self) -> None:
        """Start looking for an upstream for this TCP client, whose connection must already be established."""
        self._stream.start()

    def abort(self, failure: str = FailureKind.CLIENT_GONE.value) -> None:
        """Drop the connection.

        :param failure: the reason, for logs and metrics.
        """
        self._failure = self._failure or failure
        self._stream.cancel()
        self._splice.abort()

    def stream_opened(self, stream: TunnelStream) -> None:
        """Start copying data in both directions between the client's connection and the newly opened tunnel stream."""
        self._idle_check.set(self._idle_step)
        self._stream.splice = self._splice
        stream.attach(cast(IProtocol, self._splice.right))

    def stream_failed(self, kind: FailureKind) -> None:
        """Abort the client's connection, because no tunnel stream could be opened. The reason has already been
        logged.
        """
        if kind is FailureKind.NO_BACKEND:
            preamble = self._stream.preamble
            _log.info(
                "{client} disconnected from {via}: {endpoint}: {failure}",
                client=preamble.client,
                via=self._via,
                endpoint=preamble.key.name,
                failure=FAILURES[kind].detail,
            )
        self._splice.abort()

    def transferred(self) -> tuple[int, int]:
        return self._splice.left.received, self._splice.right.received

    def _check_idle(self) -> None:
        passed = self._splice.left.received + self._splice.right.received
        self._idle_checks = self._idle_checks + 1 if passed == self._passed else 0
        self._passed = passed
        if self._idle_checks == _IDLE_CHECKS:
            self.abort(COMPLETE)
        else:
            self._idle_check.set(self._idle_step)

    def _broken(self, end: SpliceEnd, reason: Failure) -> bool:
        gone = FailureKind.CLIENT_GONE if end is self._splice.left else FailureKind.LOST
        self._failure = self._failure or gone.value
        return False

    def _ended(self, received: int, sent: int) -> None:
        self._idle_check.cancel()
        self._stream.ended(received, sent, self._failure or COMPLETE)
        self._on_ended(self)


class Abortable(Protocol):
    """A client's connection."""

    def abort(self, failure: str = ...) -> None:
        """Drop the connection."""


class ConnectedClients:
    """Tracks the TCP clients of a group of ports, and shares the connection limit fairly among tenants."""

    def __init__(self) -> None:
        self._clients: FairTable[Abortable, None] = FairTable()
        self._disconnected = Waiters[None]()

    @property
    def connections(self) -> int:
        """The number of connected clients."""
        return len(self._clients)

    def when_empty(self) -> Deferred[None]:
        """Wait until no client is connected."""
        return self._disconnected.wait() if self._clients else succeed(None)

    def abort(self) -> None:
        """Drop all clients."""
        for connection in list(self._clients):
            connection.abort()

    def _reserve_slot(self, tenant: TenantId, limit: int) -> bool:
        """Return whether a tenant can have another client, evicting another tenant's client if necessary.

        At the limit, the oldest client of the tenant with the most clients is evicted. A tenant never evicts its own
        clients, because even an idle connection may still be needed.
        """
        if len(self._clients) < limit:
            return True
        displaced = self._clients.displaced_by(tenant)
        if displaced == tenant:
            return False
        oldest = self._clients.oldest(displaced)
        self._clients.pop(oldest)
        oldest.abort(FailureKind.LIMITED.value)
        return True

    def _add(self, tenant: TenantId, connection: Abortable) -> None:
        self._clients.put(tenant, connection, None)

    def _remove(self, connection: Abortable) -> None:
        self._clients.pop(connection)
        if not self._clients:
            self._disconnected.notify(None)
