"""A stream of an HTTP/2 connection, as the transport of one request and its response.

Its protocol gets events, as those of HTTP/1.1 do from their parser, and sends headers and data instead of bytes. Rules:

- No method calls the protocol before it returns: it is called at the end of the reactor's turn, or while the connection
  processes received bytes.
- Received data is held while the protocol is paused. The peer gets its window back when the protocol has taken the
  data, so it can make us hold at most one window for each stream.
- The protocol is paused while more than :data:`HIGH_WATER` bytes are queued, because the peer or the connection accepts
  no more.
- ``loseConnection`` closes the stream once everything is sent. If that is not a whole message, the peer gets a reset.
- ``connectionLost`` is called exactly once, and nothing after it.
"""

from __future__ import annotations

from abc import ABCMeta, abstractmethod
from collections import deque
from typing import Final, Protocol

from twisted.internet.error import ConnectionLost
from twisted.internet.interfaces import IAddress
from twisted.python.failure import Failure

from pico.errors import RemoteProtocolError
from pico.wire.http1.events import END, LENGTH, NO_BODY, Data, Event, RequestHead, ResponseHead
from pico.wire.http2.events import ErrorCode
from pico.wire.http2.headers import Headers, HeaderSection
from pico.wire.http2.session import HTTP2Session

#: A stream's protocol is paused when more than ``HIGH_WATER`` bytes are queued, and resumed at ``LOW_WATER``.
HIGH_WATER: Final = 65_536
LOW_WATER: Final = 16_384


class ResetByPeer(ConnectionLost):
    """The peer has reset the stream, or the connection was lost before the stream ended.

    :ivar code: the error code (RFC 9113 section 7).
    :ivar never_processed: whether it is certain that the peer did not process the request.
    """

    def __init__(self, code: int) -> None:
        super().__init__(f"stream reset: {code_name(code)}")
        self.code = code
        self.never_processed = code == ErrorCode.REFUSED_STREAM


def code_name(code: int) -> str:
    """The name of an error code."""
    try:
        return ErrorCode(code).name
    except ValueError:
        return str(code)


class StreamHost(metaclass=ABCMeta):
    """The part of a connection that its streams use."""

    __slots__ = ()

    @abstractmethod
    def getPeer(self) -> IAddress: ...
    @abstractmethod
    def getHost(self) -> IAddress: ...

    @abstractmethod
    def send_soon(self, stream: HTTP2Stream) -> None:
        """Send what the stream has queued, or close the stream, at the end of this reactor iteration."""

    @abstractmethod
    def deliver_soon(self, stream: HTTP2Stream) -> None:
        """Deliver the stream's buffered input to its protocol at the end of this reactor iteration."""

    @abstractmethod
    def abort_stream(self, stream: HTTP2Stream, code: int | None = None) -> None:
        """Reset the stream, and call ``connectionLost`` at the end of this reactor iteration."""


class StreamProtocol(Protocol):
    """The protocol on top of an HTTP/2 stream, on either the client or the server side.

    ``read_head`` and ``read_trailers`` convert received headers to events.

    :raises RemoteProtocolError: from these two methods, if the message is malformed. The stream is then reset.
    """

    def read_head(self, section: HeaderSection, ended: bool) -> Event: ...
    def read_trailers(self, headers: Headers) -> Event: ...
    def events_received(self, events: list[Event]) -> None: ...
    def pauseProducing(self) -> None: ...
    def resumeProducing(self) -> None: ...
    def connectionLost(self, reason: Failure) -> None: ...


class HTTP2Stream:
    """An HTTP/2 stream, which is the transport of one request and its response.

    :ivar accepted: the body bytes that were sent within the peer's flow control window.
    :ivar head_bytes: the size of the request's headers, if the connection has set it.
    :ivar number: the stream ID; not positive until a client has sent its request.
    :ivar closing: whether to close the stream once the queue is empty.
    :ivar complete: whether a whole message was queued.
    :ivar ended: whether the peer has sent a whole message.
    :ivar paused: whether received data is buffered instead of delivered.
    :ivar unread: the received bytes that have not been credited back to the peer's window.
    """

    __slots__ = (
        "__weakref__",
        "_body",
        "_end",
        "_events",
        "_full",
        "_host",
        "_left",
        "_offset",
        "_queue",
        "_queued",
        "accepted",
        "closing",
        "complete",
        "ended",
        "head_bytes",
        "number",
        "paused",
        "protocol",
        "unread",
    )

    def __init__(self, host: StreamHost, protocol: StreamProtocol, number: int = 0) -> None:
        self._host = host
        #: What was received and not delivered yet.
        self._events: list[Event] = []
        self._body = bytearray()
        self._end: Headers | None = None
        #: Bytes until the end of the received body; negative if that is not known.
        self._left = -1
        #: Headers and data that were not sent yet, and how much of the first data was sent.
        self._queue: deque[Headers | bytes] = deque()
        self._offset = 0
        self._queued = 0
        #: Whether the protocol is paused.
        self._full = False
        self.accepted = 0
        self.closing = False
        self.complete = False
        self.ended = False
        self.head_bytes = 0
        self.number = number
        self.paused = False
        self.protocol: StreamProtocol | None = protocol
        self.unread = 0

    # For the protocol

    def send_headers(self, headers: Headers) -> None:
        """Queue a head. :meth:`flush` must be called to send what is queued."""
        self._queue.append(headers)

    def send_data(self, data: bytes) -> None:
        """Queue part of the body."""
        if data:
            self._queue.append(data)
            self._queued += len(data)

    def send_end(self, trailers: Headers) -> None:
        """Queue the end of the message."""
        self.complete = True
        if trailers or not self._queue:
            self._queue.append(trailers or b"")

    def flush(self) -> None:
        if self._queue and not self.closing:
            self._host.send_soon(self)

    def loseConnection(self) -> None:
        self.closing = True
        self._host.send_soon(self)

    def abortConnection(self, code: int | None = None) -> None:
        self.closing = True
        self._host.abort_stream(self, code)

    def getPeer(self) -> IAddress:
        return self._host.getPeer()

    def getHost(self) -> IAddress:
        return self._host.getHost()

    def unregisterProducer(self) -> None:
        """Do nothing: the stream pauses its protocol, without being asked to."""

    def pauseProducing(self) -> None:
        self.paused = True

    def resumeProducing(self) -> None:
        self.paused = False
        self._host.deliver_soon(self)

    # For the connection

    def receive_head(self, section: HeaderSection, ended: bool) -> None:
        """Buffer the received headers of a message.

        :param ended: whether the headers are the whole message. :meth:`receive_end` must still be called.
        :raises RemoteProtocolError: if the message is malformed. The caller must reset the stream.
        """
        assert self.protocol is not None
        head = self.protocol.read_head(section, ended)
        if isinstance(head, RequestHead | ResponseHead):
            framing = head.framing
            if framing is LENGTH:
                self._left = head.content_length
            else:
                self._left = 0 if framing is NO_BODY else -1
        self._events.append(head)
        if isinstance(head, ResponseHead) and head.framing is NO_BODY and not head.informational:
            # Complete, whether or not the stream goes on.
            self._events.append(END)

    def receive_data(self, data: bytes, size: int) -> None:
        """Buffer received body data.

        :param size: how many bytes the frame has consumed of the flow control window.
        """
        self._body += data
        self.unread += size

    def receive_end(self, trailers: Headers) -> None:
        """Record the end of the received message, with its trailers."""
        self._end = trailers
        self.ended = True

    def deliver(self) -> int:
        """Deliver the buffered input to the protocol, unless it has paused.

        :return: the number of bytes to credit to the peer's window.
        """
        if self.paused or self.protocol is None:
            return 0
        # If the message is malformed, nothing of it may be left to deliver.
        events = self._events
        self._events = []
        end = self._end
        self._end = None
        if self._body:
            body = bytes(self._body)
            self._body = bytearray()
            if self._left >= 0:
                self._left -= len(body)
                if self._left < 0:
                    raise RemoteProtocolError(400, "body longer than its content-length")
            events.append(Data(body))
        if end is not None:
            if self._left > 0:
                raise RemoteProtocolError(400, "body shorter than its content-length")
            events.append(self.protocol.read_trailers(end) if end else END)
        taken = self.unread
        self.unread = 0
        if events:
            self.protocol.events_received(events)
        return taken

    def send(self, session: HTTP2Session) -> bool:
        """Send the next queued frame. Headers are sent together with the data that follows them.

        :return: false if nothing was queued, or if flow control allows nothing now.
        """
        queue = self._queue
        if not queue:
            return False
        item = queue[0]
        if isinstance(item, bytes):
            return self._send_data(session, item)
        queue.popleft()
        session.send_headers(self.number, item, self.complete and not queue)
        if queue:
            item = queue[0]
            if isinstance(item, bytes):
                self._send_data(session, item)
        return True

    def adjust_protocol(self) -> None:
        """After sending, pause the stream's protocol if too much output is still queued, or resume it once the queue
        has drained.
        """
        if self.protocol is None:
            return
        if self._full:
            if self._queued <= LOW_WATER:
                self._full = False
                self.protocol.resumeProducing()
        elif self._queued > HIGH_WATER:
            self._full = True
            self.protocol.pauseProducing()

    @property
    def pending(self) -> bool:
        """Whether something is queued."""
        return bool(self._queue)

    @property
    def sent(self) -> bool:
        """Whether a whole message was sent."""
        return self.complete and not self._queue

    def lost(self, reason: Failure) -> None:
        """Tell the protocol that the stream is closed."""
        self.closing = True
        self._queue.clear()
        # They refer to each other.
        protocol = self.protocol
        self.protocol = None
        if protocol is not None:
            protocol.connectionLost(reason)

    def _send_data(self, session: HTTP2Session, data: bytes) -> bool:
        room = session.room(self.number)
        begin = self._offset
        if room <= 0 and begin < len(data):
            return False
        piece = data[begin : begin + room]
        self._queued -= len(piece)
        self.accepted += len(piece)
        if begin + len(piece) < len(data):
            self._offset = begin + len(piece)
        else:
            self._offset = 0
            self._queue.popleft()
        session.send_data(self.number, piece, self.sent)
        return True
