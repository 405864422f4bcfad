"""What both sides of an HTTP/2 connection have in common: a Twisted protocol around
:class:`~pico.wire.http2.session.HTTP2Session`.

A subclass opens streams, gives each a protocol, and decides when the connection closes. Rules:

- A turn of the reactor processes only so many frames of a peer. The rest is held for the next one, and the transport is
  not read meanwhile. So a peer costs others no more than its share of time, whatever it sends.
- All frames of a reactor's turn leave with one write, unless there is much to send. Streams take turns.
- While the transport is full, only responses to control frames are sent. A peer that makes us queue more of these than
  :data:`MAX_UNREAD` is disconnected.
- A stream that is not read holds at most its window. The connection's window is shared, and only data that was
  delivered enlarges it again.
- GOAWAY ends no stream, whichever side sends it.
"""

from __future__ import annotations

from abc import abstractmethod
from typing import Final, cast

from twisted.internet.interfaces import IAddress, IProtocol, IPushProducer, ITransport
from twisted.internet.main import CONNECTION_DONE, CONNECTION_LOST
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import classImplements

from pico.errors import RemoteProtocolError
from pico.net.deadlines import Deadline, Deadlines
from pico.net.http.transport import IStreamTransport
from pico.net.http2.stream import HTTP2Stream, ResetByPeer, StreamHost
from pico.net.transport import Hangup, hangup_of, has_unread
from pico.wire.events import Failed
from pico.wire.http2.events import (
    DataReceived,
    ErrorCode,
    Event,
    GoAwayReceived,
    HeadersReceived,
    HTTP2Settings,
    HTTP2StreamReset,
    SettingsReceived,
    WindowEnlarged,
)
from pico.wire.http2.frames import Budget
from pico.wire.http2.headers import HeaderSection
from pico.wire.http2.session import HTTP2Session

_log: Final = Logger(namespace="http2")

#: Bytes of responses to control frames that are queued for a peer that does not read.
MAX_UNREAD: Final = 65_536

#: Seconds that a peer has to receive what is left when the connection closes.
CLOSE_TIMEOUT: Final = 5.0

#: Frames that are sent with one write.
_BATCH: Final = 16

DONE: Final = Failure(CONNECTION_DONE)
LOST: Final = Failure(CONNECTION_LOST)
#: The failure for a client stream whose request was never sent.
NOT_SENT: Final = Failure(ResetByPeer(ErrorCode.REFUSED_STREAM))


class HTTP2Connection(StreamHost):
    """The base class of HTTP/2 client and server connections.

    :ivar closing: whether the connection is closed, or closes once everything is sent.
    :ivar head_bytes: the size of the headers that the peer has sent for the open streams.
    :ivar session: the protocol state machine. Only this class writes the session's output to the transport.
    :ivar streams: the open streams, by stream ID.
    """

    __slots__ = (
        "__weakref__",
        "_abort_code",
        "_aborted",
        "_call_soon",
        "_client",
        "_clock",
        "_close_deadline",
        "_delivering",
        "_flush_due",
        "_full",
        "_sending",
        "_settings",
        "_starved",
        "_turn",
        "_unnumbered",
        "_unread",
        "closing",
        "head_bytes",
        "session",
        "streams",
        "transport",
    )

    transport: IStreamTransport

    def __init__(self, *, client: bool, settings: HTTP2Settings, deadlines: Deadlines) -> None:
        self._settings = settings
        self._clock = deadlines.clock
        self._turn = deadlines.turn
        self._close_deadline: Deadline = deadlines.watch(self.abort)
        self._abort_code = ErrorCode.CANCEL if client else ErrorCode.INTERNAL_ERROR
        self._client = client
        self.session = HTTP2Session(client, settings)
        self._call_soon = deadlines.call_soon
        self._flush_due = False
        #: Whether the transport has no room for more, and the bytes that were written nevertheless.
        self._full = False
        self._unread = 0
        #: Whether the connection's send window was closed when the frames that are being handled arrived.
        self._starved = False
        #: Streams with something to send, in their order; with received data to deliver; and aborted ones.
        self._sending: dict[HTTP2Stream, None] = {}
        self._delivering: dict[HTTP2Stream, None] = {}
        self._aborted: dict[HTTP2Stream, int] = {}
        #: Counts the client streams that were added without a stream ID. Each has a negative ID until it sends headers.
        self._unnumbered = 0
        self.closing = False
        self.head_bytes = 0
        self.streams: dict[int, HTTP2Stream] = {}

    # For subclasses to implement

    @abstractmethod
    def request_received(self, number: int, section: HeaderSection, ended: bool) -> None:
        """Handle a new request on a server, by calling :meth:`add_stream` or :meth:`refuse`."""

    @abstractmethod
    def stream_closed(self) -> None:
        """A stream has closed, and was removed from :attr:`streams`."""

    @abstractmethod
    def peer_goes_away(self, last: int) -> None:
        """Handle GOAWAY: the peer accepts no more streams, and has not processed streams with an ID above ``last``."""

    @abstractmethod
    def closed(self, reason: Failure) -> None:
        """Handle the loss of the connection, after all its streams have been notified."""

    def delivered(self) -> None:
        """Called after received data was passed to the protocols of all streams that are not paused."""

    def processed(self) -> None:
        """Called after received frames were processed, unless the connection is closing."""

    def settings_received(self) -> None:
        """The peer has sent its settings, or changed them."""

    # For subclasses to use

    def add_stream(self, stream: HTTP2Stream) -> None:
        """Register a stream. A client stream gets its stream ID when it sends its first headers."""
        if not stream.number:
            self._unnumbered += 1
            stream.number = -self._unnumbered
        self.streams[stream.number] = stream
        self.head_bytes += stream.head_bytes

    def refuse(self, number: int, code: int) -> None:
        """Reset a stream that was not added."""
        self.session.budget.earn(-Budget.CANCELLED)
        self.session.reset(number, code)
        self._flush_soon()

    def has_received(self) -> bool:
        """Whether something has arrived that was not processed yet."""
        return self.session.held or has_unread(self.transport)

    def go_away(self, *, processed: bool = False) -> None:
        """Send GOAWAY, which asks the peer to open no more streams.

        :param processed: whether to name the last stream received so far, so that streams still in transit are refused.
        """
        if processed:
            self.session.go_away(self.session.last)
        else:
            self.session.go_away()
        self._flush_soon()

    def close(self) -> None:
        """Send what is queued, then close. Streams that are still open are lost."""
        if not self.closing:
            self._send()
            self._end()

    def fail(self, code: int, reason: str) -> None:
        """Close because the peer violates the protocol."""
        if not self.closing:
            self.session.go_away(self.session.last, code)
            self._failed(reason)

    def abort(self) -> None:
        """Drop the connection now."""
        self.closing = True
        self.transport.abortConnection()

    # IProtocol

    def makeConnection(self, transport: ITransport) -> None:
        self.transport = cast(IStreamTransport, transport)
        self.connectionMade()

    def connectionMade(self) -> None:
        self.transport.registerProducer(self, True)
        self._flush_soon()

    def dataReceived(self, data: bytes) -> None:
        if self.closing:
            return
        if self.session.held:
            self.session.hold(data)
        else:
            self._receive(data)

    def _receive_held(self) -> None:
        if self.closing:
            return
        if self._client or hangup_of(self.transport) is Hangup.NONE:
            self.transport.resumeProducing()
            self._receive(b"")
        else:
            # Clients that reconnect would leave more and more work.
            self.abort()

    def _receive(self, data: bytes) -> None:
        """Process received frames up to the budget of one reactor iteration, and schedule the rest for later."""
        self._process(data)
        if self.session.held and not self.closing:
            self.transport.pauseProducing()
            self._call_soon(self._receive_held)

    def _process(self, data: bytes) -> None:
        self._starved = not self.session.accepts_data
        for event in self.session.receive_data(data, self._clock.seconds()):
            self._handle(event)
            if self.closing:
                return
        self._deliver()
        self._flush_soon()
        if not self.closing:
            self.processed()

    def connectionLost(self, reason: Failure) -> None:
        while self._client and not self.closing and self.session.held:
            # A response may be complete.
            self._process(b"")
        self.closing = True
        self._close_deadline.cancel()
        self._lose_streams(reason)
        self.closed(reason)

    # IPushProducer, for the transport

    def pauseProducing(self) -> None:
        self._full = True

    def resumeProducing(self) -> None:
        self._full = False
        self._unread = 0
        self._flush_soon()

    def stopProducing(self) -> None:
        pass  # connectionLost follows

    # StreamHost. The protocols of streams may still call these when the connection has closed.

    def send_soon(self, stream: HTTP2Stream) -> None:
        if not self.closing:
            self._sending[stream] = None
            self._flush_soon()

    def deliver_soon(self, stream: HTTP2Stream) -> None:
        if not self.closing:
            self._delivering[stream] = None
            self._flush_soon()

    def abort_stream(self, stream: HTTP2Stream, code: int | None = None) -> None:
        if not self.closing:
            self._aborted.setdefault(stream, self._abort_code if code is None else code)
            self._flush_soon()

    def getPeer(self) -> IAddress:
        return self.transport.getPeer()

    def getHost(self) -> IAddress:
        return self.transport.getHost()

    # Events

    def _handle(self, event: Event) -> None:
        if isinstance(event, HeadersReceived):
            self._headers(event)
        elif isinstance(event, DataReceived):
            self._data(event)
        elif isinstance(event, WindowEnlarged):
            if event.stream:
                stream = self.streams.get(event.stream)
                if stream is not None and stream.pending:
                    self._sending[stream] = None
            elif self._starved:
                self._starved = False
                self._resume_all()
        elif isinstance(event, HTTP2StreamReset):
            stream = self.streams.get(event.stream)
            if stream is not None:
                self._remove(stream)
                stream.lost(Failure(ResetByPeer(event.code)))
        elif isinstance(event, SettingsReceived):
            self.settings_received()
            self._resume_all()
        elif isinstance(event, GoAwayReceived):
            self.peer_goes_away(event.last)
        elif isinstance(event, Failed):
            self._failed(event.error.reason)

    def _headers(self, event: HeadersReceived) -> None:
        if not self._client and not event.trailers:
            self.request_received(event.stream, event.section, event.ended)
        stream = self.streams.get(event.stream)
        if stream is None:
            return
        if event.trailers:
            stream.receive_end(event.section.headers)
        else:
            if self._client:
                try:
                    stream.receive_head(event.section, event.ended)
                except RemoteProtocolError as error:
                    self.reject(stream, error)
                    return
            if event.ended:
                stream.receive_end(())
        self._delivering[stream] = None

    def _data(self, event: DataReceived) -> None:
        stream = self.streams.get(event.stream)
        if stream is None:
            self.session.consume(event.stream, event.size)
            return
        stream.receive_data(event.data, event.size)
        if event.ended:
            stream.receive_end(())
        self._delivering[stream] = None

    def _resume_all(self) -> None:
        for stream in self.streams.values():
            if stream.pending:
                self._sending[stream] = None

    # Streams

    def _deliver(self) -> None:
        delivering = self._delivering
        self._delivering = {}
        for stream in delivering:
            if stream.number not in self.streams:
                continue
            try:
                taken = stream.deliver()
            except RemoteProtocolError as error:
                self.reject(stream, error)
            else:
                if taken:
                    self.session.consume(stream.number, taken)
        if delivering:
            self.delivered()

    def reject(self, stream: HTTP2Stream, error: RemoteProtocolError) -> None:
        """Reset a stream whose message is malformed (RFC 9113 section 8.1.1)."""
        self.session.budget.earn(-Budget.CANCELLED)
        self.session.reset(stream.number, ErrorCode.PROTOCOL_ERROR)
        self._remove(stream)
        stream.lost(Failure(error))

    def _remove(self, stream: HTTP2Stream) -> None:
        self._sending.pop(stream, None)
        self._delivering.pop(stream, None)
        if self.streams.pop(stream.number, None) is not None:
            self.head_bytes -= stream.head_bytes
            if stream.unread:
                self.session.consume(stream.number, stream.unread)
            self.stream_closed()

    def _lose_streams(self, reason: Failure) -> None:
        streams = self.streams
        self.streams = {}
        self._sending.clear()
        self._delivering.clear()
        self._aborted.clear()
        for number, stream in streams.items():
            stream.lost(reason if number > 0 else NOT_SENT)

    # Sending

    def _flush_soon(self) -> None:
        if not self._flush_due:
            self._flush_due = True
            self._turn.at_end(self._flush)

    def _flush(self) -> None:
        self._flush_due = False
        if self.closing:
            return
        self._deliver()
        aborted = self._aborted
        self._aborted = {}
        for stream, code in aborted.items():
            self._finish(stream, code)
        for stream in self._send():
            if not stream.closing:
                stream.adjust_protocol()
            elif not stream.pending:
                self._finish(stream, ErrorCode.NO_ERROR if stream.sent else self._abort_code)
        self._write()

    def _send(self) -> list[HTTP2Stream]:
        """Send frames while the transport accepts them.

        :return: the streams that wanted to send.
        """
        sending = self._sending
        touched = list(sending)
        frames = 0
        while sending and not self._full:
            stream = next(iter(sending))
            del sending[stream]
            if stream.number < 0 and stream.pending:
                del self.streams[stream.number]
                stream.number = self.session.open()
                self.streams[stream.number] = stream
            if stream.send(self.session):
                sending[stream] = None
                frames += 1
                if not frames % _BATCH:
                    self._write()
                if not stream.pending:
                    self.session.budget.earn(Budget.MESSAGE)
        self._write()
        return touched

    def _write(self) -> None:
        data = self.session.data_to_send()
        if not data:
            return
        if self._full:
            self._unread += len(data)
            if self._unread > MAX_UNREAD:
                self.abort()
                return
        self.transport.write(data)

    def _finish(self, stream: HTTP2Stream, code: int) -> None:
        """Close a stream from this side.

        :param code: the error code of the reset, which is sent unless both sides have finished sending.
        """
        if stream.number in self.streams:
            self.session.reset(stream.number, code)
            self._remove(stream)
            stream.lost(DONE)

    def _failed(self, reason: str) -> None:
        _log.debug("HTTP/2 connection with {peer} closed: {reason}", peer=self.getPeer(), reason=reason)
        self._write()
        self._end()

    def _end(self) -> None:
        self.closing = True
        if self.session.held:
            # The end of a TLS connection must be read.
            self.transport.resumeProducing()
        self._close_deadline.set(CLOSE_TIMEOUT)
        # A registered producer that is paused would keep the transport open for more from it.
        self.transport.unregisterProducer()
        self.transport.loseConnection()
        self._lose_streams(LOST)


classImplements(HTTP2Connection, IProtocol, IPushProducer)
