"""The server side of an HTTP/1.1 connection.

Pipelined requests are held unparsed. The next one begins when the last response was written and the transport has room
for another, but not before the reactor's next turn. So a client costs no more memory than one read, and no more time
than its share, whatever it sends and whether or not it reads. And no handler is called while another one is at work.

A client that has closed its sending side may still read, or may have disconnected; these look the same. It gets its
response as long as something can be sent at least every ``half_close_timeout``.

The protocol closes its transport itself, after the last response or when the client violates the protocol; a handler
never touches it. After a 101 the transport belongs to the protocol given to :meth:`HTTP1ServerProtocol.switch`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, cast

from twisted.internet.interfaces import IHalfCloseableProtocol, IProtocol, IPushProducer, ITransport
from twisted.python.failure import Failure
from zope.interface import classImplements

from pico.net.deadlines import Deadline, Deadlines
from pico.net.http.server import FIRST_REQUEST, Application, HTTPServerProtocol, Pause, Phase, ServerSettings, host_of
from pico.net.http.transport import JOINED, IStreamTransport, hand_over, write_all
from pico.net.transport import Hangup, hangup_of, has_unread
from pico.wire.http1.headers import HeaderCache
from pico.wire.http1.server import Reading, ServerConnection, Writing

#: Reading pauses once this many bytes of pipelined requests are buffered. Until then, reading detects a disconnect.
MAX_HELD: Final = 16_384

#: The interval in seconds between checks for a disconnect while reading is paused.
CHECK_INTERVAL: Final = 0.25

_ALL_PAUSES: Final = Pause.PIPELINE | Pause.EXCHANGE
_PIPELINE: Final = Pause.PIPELINE

_IDLE: Final[Phase] = Phase.IDLE
_HEAD: Final[Phase] = Phase.HEAD
_EXCHANGE: Final[Phase] = Phase.EXCHANGE
_BLOCKED: Final[Phase] = Phase.BLOCKED
_LINGER: Final[Phase] = Phase.LINGER
_SWITCHED: Final[Phase] = Phase.SWITCHED
_CLOSED: Final[Phase] = Phase.CLOSED
_ENDED: Final[Writing] = Writing.ENDED


class HTTP1ServerProtocol(HTTPServerProtocol):
    """Serves the requests of one connection in order.

    :ivar half_closed: whether the client has closed its sending side, and everything before that was read.
    """

    __slots__ = (
        "_core",
        "_counted",
        "_idle_timeout",
        "_max_requests",
        "_out",
        "_paused",
        "_silent",
        "_watch",
        "half_closed",
    )

    def __init__(
        self,
        application: Application,
        *,
        cache: HeaderCache,
        settings: ServerSettings,
        deadlines: Deadlines,
        peer_host: str = "",
    ) -> None:
        super().__init__(application, settings, deadlines, peer_host)
        self._core = ServerConnection(cache, settings.limits)
        #: Whether the connection is counted in ``head_memory``.
        self._counted = False
        self._idle_timeout = settings.idle_timeout
        self._max_requests = settings.max_requests
        self._out: list[bytes] = []
        self._paused = 0
        #: Whether nothing was sent since the client was found to have closed its side.
        self._silent = False
        #: Calls :meth:`_check_client`; most connections never need it.
        self._watch: Deadline | None = None
        self.half_closed = False

    # IProtocol and IHalfCloseableProtocol

    def makeConnection(self, transport: ITransport) -> None:
        self.transport = cast(IStreamTransport, transport)
        if not self.peer_host:
            self.peer_host = host_of(transport.getPeer())
        self.transport.registerProducer(self, True)
        self._deadline.set(self._settings.head_timeout)
        self._application.connection_made(self)

    def connectionMade(self) -> None:
        pass

    def dataReceived(self, data: bytes) -> None:
        phase = self.phase
        if phase is _LINGER or phase is _CLOSED:
            return
        self.events_received(self._core.receive_data(data))
        if self._core.held:
            phase = self.phase
            if phase is _IDLE:
                self._begin_head()
            elif (phase is _EXCHANGE or phase is _BLOCKED) and self._core.held >= MAX_HELD:
                self.pause_reading(_PIPELINE)
        if self._core.held or self._core.large_head or self._counted:
            self._count_heads()

    def readConnectionLost(self) -> None:
        self.half_closed = True
        phase = self.phase
        if phase is not _EXCHANGE and phase is not _BLOCKED:
            self._close()
        elif self._core.receive_eof() or not self._settings.allow_half_close:
            self.abort()
        else:
            self._silent = True
            self._check_in(self._settings.half_close_timeout)

    def writeConnectionLost(self) -> None:
        pass

    def connectionLost(self, reason: Failure) -> None:
        if self._watch is not None:
            self._watch.cancel()
        self._out.clear()
        self._stop_counting()
        super().connectionLost(reason)

    # IPushProducer: the transport is full, or has room again

    def resumeProducing(self) -> None:
        super().resumeProducing()
        if self.phase is _BLOCKED:
            self._next_request()

    def stopProducing(self) -> None:
        pass  # connectionLost follows

    # For the request handler

    def pause_reading(self, reason: Pause) -> None:
        if not self._paused:
            self.transport.pauseProducing()
            self._check_in(CHECK_INTERVAL)
        self._paused |= reason

    def resume_reading(self, reason: Pause) -> None:
        if self._paused & reason:
            self._paused &= ~reason
            self._silent = False
            if not self._paused and self.phase is not _CLOSED:
                self.transport.resumeProducing()

    def send_informational(self, status: int, reason: bytes, lines: Sequence[bytes]) -> None:
        data = self._core.send_informational(status, reason, lines)
        if data:
            self._out.append(data)

    def send_head(
        self, status: int, reason: bytes, lines: Sequence[bytes], *, length: int | None, close: bool = False
    ) -> None:
        if (self._max_requests and self.requests >= self._max_requests) or (self.half_closed and not self._core.held):
            close = True
        self._out.append(self._core.send_head(status, reason, lines, length=length, close=close))

    def send_data(self, data: bytes) -> None:
        framed = self._core.send_data(data)
        if framed:
            self._out.append(framed)

    def send_end(self, trailers: Sequence[bytes] = ()) -> None:
        data = self._core.send_end(trailers)
        if data:
            self._out.append(data)
        self._handler = None

    def flush(self) -> None:
        out = self._out
        if out and self.phase is not _CLOSED:
            self._out = []
            self._silent = False
            if len(out) == 1:
                self.transport.write(out[0])
            elif len(out) == 2 and len(out[1]) < JOINED:
                # A head with a small body travels through a tunnel as one piece.
                self.transport.write(out[0] + out[1])
            else:
                write_all(self.transport, out)
        if self.phase is _EXCHANGE and self._core.writing is _ENDED:
            self._response_complete()

    @property
    def body_allowed(self) -> bool:
        return self._core.writing is not Writing.NOTHING

    def switch(self, protocol: IProtocol) -> bytes:
        self.flush()
        self.phase = _SWITCHED
        self._handler = None
        self._deadline.cancel()
        if self._watch is not None:
            self._watch.cancel()
        self.keep_private(None)
        leftover = self._core.take_leftover()
        paused = self._paused
        self._paused = 0
        hand_over(self.transport, protocol)
        if paused:
            self.transport.resumeProducing()
        return leftover

    def switched_lost(self) -> None:
        if self.phase is _SWITCHED:
            self.phase = _CLOSED
            self._stop_counting()
            self._application.connection_lost(self)

    def truncate(self) -> None:
        """End a response that cannot be completed, so that the client notices.

        A missing last chunk or a body shorter than its length shows when the connection closes. A body that is
        delimited by the close needs a reset.
        """
        self._handler = None
        self.flush()
        if self._core.writing is Writing.EOF:
            self.abort()
        else:
            self._close()

    def abort(self) -> None:
        if self.phase is _SWITCHED:
            self.transport.abortConnection()
        else:
            self._out.clear()
            super().abort()

    def close_after_next_response(self) -> None:
        self._core.close_with_next_head()

    def close_when_idle(self) -> None:
        """Close now if idle, otherwise after the current response.

        The first request of a new connection may still be in transit, so it has :data:`FIRST_REQUEST` to arrive.
        """
        self._core.close_after_response()
        if self.phase is _IDLE:
            if self.requests:
                self._close_idle()
            else:
                self._deadline.set(FIRST_REQUEST)

    def close_if_idle(self) -> bool:
        """Close the connection to free a slot for another client, unless a request is in progress or has arrived.

        The client has ``linger_timeout`` to receive the rest of its last response. Pipelined requests do not keep the
        connection open if the client is not reading that response.

        :return: whether the connection is closing.
        """
        phase = self.phase
        unread = phase is _CLOSED or (phase is _BLOCKED and self._full)
        if not unread and (phase is not _IDLE or has_unread(self.transport)):
            return False
        self._close()
        self._deadline.set(self._settings.linger_timeout)
        return True

    def _response_complete(self) -> None:
        """Go on to the next request, unless that has to wait."""
        if self._core.keep_alive and (self._full or self._core.held):
            self.phase = _BLOCKED
            self._deadline.set(self._rest_timeout())
            if not self._full:
                self._deadlines.call_soon(self._unblock)
        else:
            self._next_request()

    def _unblock(self) -> None:
        if self.phase is _BLOCKED and not self._full:
            self._next_request()

    def _next_request(self) -> None:
        """Begin the next request, wait for one, or close."""
        core = self._core
        if not core.keep_alive:
            self._linger()
            return
        self.phase = _IDLE
        events = core.next_request()
        if self._paused:
            # The rest of a head that is incomplete must be read, however much of it is held.
            self.resume_reading(_ALL_PAUSES if not events or core.held < MAX_HELD else Pause.EXCHANGE)
        if events:
            self.events_received(events)
        elif self.half_closed:
            self._close()
        elif core.held:
            self._begin_head()
        else:
            self._deadline.set(self._idle_timeout)
        if self._counted:
            self._count_heads()

    def _count_heads(self) -> None:
        """Report the bytes of an unfinished head or of pipelined requests, and of an unusually large current head."""
        size = self._core.held + self._core.large_head
        if size and self.phase is not _CLOSED:
            self._counted = True
            settings = self._settings
            settings.head_memory.hold(self, self.peer_host, size, settings.limits.header_bytes, self._evict)
        else:
            self._stop_counting()

    def _stop_counting(self) -> None:
        if self._counted:
            self._counted = False
            self._settings.head_memory.release(self)

    def _evict(self) -> None:
        self._counted = False
        self._core.discard()
        if self.phase is _HEAD:
            self._refuse(503, "too many large request heads")
        else:
            self.abort()

    def _begin_head(self) -> None:
        """Start the time limit of a head, which further bytes do not extend."""
        self.phase = _HEAD
        if self.requests or self._core.closing:
            self._deadline.set(self._settings.head_timeout)

    @property
    def response_started(self) -> bool:
        return self._core.writing is not Writing.HEAD

    def _linger(self) -> None:
        """Close without destroying the response: while the client is still sending, close only our sending side."""
        self.phase = _LINGER
        if self.half_closed or (self._core.reading is Reading.ENDED and not self._core.held):
            self._close()
            return
        self._deadline.set(self._settings.linger_timeout)
        self.transport.unregisterProducer()
        self.transport.loseWriteConnection()
        self.resume_reading(_ALL_PAUSES)

    def _close(self) -> None:
        if self.phase is not _CLOSED:
            self.phase = _CLOSED
            self._deadline.set(self._rest_timeout())
            # A registered producer that is paused would keep the transport open for more from it.
            self.transport.unregisterProducer()
            self.transport.loseConnection()

    def _close_idle(self) -> None:
        """Close, unless a request has arrived that the reactor has not read yet."""
        if has_unread(self.transport):
            self._deadline.set(FIRST_REQUEST)
        else:
            self._close()

    def _rest_timeout(self) -> float:
        """How long a client may take to receive the rest of a response that has ended."""
        return self._settings.write_timeout or self._idle_timeout

    def _check_in(self, seconds: float) -> None:
        if self._watch is None:
            self._watch = self._deadlines.watch(self._check_client)
        self._watch.set(seconds)

    def _check_client(self) -> None:
        """Abort if the client has disconnected, as far as that can be known."""
        if self.phase is _CLOSED or not (self.half_closed or self._paused):
            return  # reading will show it
        hangup = Hangup.ENDED if self.half_closed else hangup_of(self.transport)
        limit = self._settings.half_close_timeout
        if hangup is Hangup.RESET:
            self.abort()
        elif hangup is Hangup.NONE or not limit:
            self._check_in(CHECK_INTERVAL)
        elif not self._settings.allow_half_close or (self._silent and not self._full):
            self.abort()
        else:
            self._silent = True
            # While the client is not read, its end may be as old as the last check.
            self._check_in(limit if self.half_closed else max(CHECK_INTERVAL, limit - CHECK_INTERVAL))

    def _timed_out(self) -> None:
        phase = self.phase
        if phase is _EXCHANGE:
            if self._handler is not None:
                self._handler.timed_out()
        elif phase is _HEAD:
            self._refuse(408, "request head not received in time")
        elif phase is _BLOCKED:
            self.abort()
        elif phase is _LINGER:
            # A slow client may still be receiving the response.
            self._close()
        elif phase is _CLOSED:
            self.transport.abortConnection()
        elif phase is _IDLE:
            self._close_idle()


classImplements(HTTP1ServerProtocol, IProtocol, IHalfCloseableProtocol, IPushProducer)
