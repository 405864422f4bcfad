"""HTTP/2 frames and streams (RFC 9113 sections 3 to 6), for both sides of a connection.

The caller sends headers and data on streams, and receives the peer's headers and data as events. These rules apply:

- The session tracks open streams and the most recently closed streams. Frames for a stream that we have reset were
  already in transit, and are ignored.
- The session manages all flow control windows. Only bytes reported to :meth:`HTTP2Session.consume` are credited back,
  so the peer cannot make us buffer more than the advertised window.
- Each call of :meth:`HTTP2Session.receive_data` processes only as many frames as :class:`Budget` allows for one reactor
  iteration, and buffers the rest. The budget also limits frames that carry no message.
- Priorities are ignored, and server push is not allowed.
- GOAWAY does not end any stream, whichever side sends it.
"""

from __future__ import annotations

import enum
import struct
from typing import Final

from hpack import HPACKError, OversizedHeaderListError

from pico.errors import RemoteProtocolError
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
from pico.wire.http2.frames import (
    ACK,
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADERS,
    OF_CONNECTION,
    OF_STREAMS,
    PADDED,
    PING,
    PRIORITY,
    PUSH_PROMISE,
    RST_STREAM,
    SETTINGS,
    SIZES,
    WINDOW_UPDATE,
    WITH_PRIORITY,
    Budget,
    Setting,
    check_priority,
    make_error,
    without_padding,
)
from pico.wire.http2.headers import HeaderDecoder, HeaderEncoder, Headers

_PROTOCOL_ERROR: Final = ErrorCode.PROTOCOL_ERROR
_STREAM_CLOSED: Final = ErrorCode.STREAM_CLOSED.to_bytes(4, "big")

_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

#: Length (its first byte and the others), type, flags, stream.
_HEADER: Final = struct.Struct("!BHBBL")
_FRAME_HEADER: Final = 9
_unpack_header: Final = _HEADER.unpack_from

#: A setting and its value.
_SETTING: Final = struct.Struct("!HL")

#: The largest frame that we accept or send, even if the peer allows more. Large frames delay other streams.
MAX_FRAME: Final = 16_384

#: The initial flow control window (section 6.9.2), and the largest possible window or stream ID.
_FIRST_WINDOW: Final = 65_535
_LAST_NUMBER: Final = 2**31 - 1

#: The smallest increment that is sent in a WINDOW_UPDATE.
_MIN_UPDATE: Final = 1024

#: The maximum number of CONTINUATION frames in one header section.
_MAX_CONTINUATIONS: Final = 64

#: How many closed streams are remembered, to tell late frames from wrong ones.
_MAX_CLOSED: Final = 1000


class StreamState(enum.Enum):
    """The stream states of section 5.1, with the closed state split by the reason for closing."""

    OPEN = "open"
    HALF_CLOSED_LOCAL = "half-closed (local)"
    HALF_CLOSED_REMOTE = "half-closed (remote)"
    ENDED = "closed by the ends of both messages"
    RESET = "closed by our reset"
    RESET_BY_PEER = "closed by the peer's reset"


_OPEN: Final[StreamState] = StreamState.OPEN
_HALF_CLOSED_LOCAL: Final[StreamState] = StreamState.HALF_CLOSED_LOCAL
_HALF_CLOSED_REMOTE: Final[StreamState] = StreamState.HALF_CLOSED_REMOTE
_ENDED: Final[StreamState] = StreamState.ENDED
_RESET: Final[StreamState] = StreamState.RESET
_RESET_BY_PEER: Final[StreamState] = StreamState.RESET_BY_PEER


class _Stream:
    """The state and flow control windows of an open stream.

    :ivar begun: whether the peer has begun its message, after interim responses.
    :ivar send_window: bytes that the peer accepts; negative after it has reduced its windows.
    :ivar receive_window: bytes that we accept.
    :ivar consumed: bytes that were delivered since we enlarged the window.
    """

    __slots__ = ("begun", "consumed", "receive_window", "send_window", "state")

    def __init__(self, send_window: int, receive_window: int) -> None:
        self.begun = False
        self.consumed = 0
        self.receive_window = receive_window
        self.send_window = send_window
        self.state = _OPEN


class HTTP2Session:
    """One side of an HTTP/2 connection. Only the client opens streams.

    After ``Failed``, input is ignored. Calls for a closed stream do nothing, because the caller may not know yet that
    the stream has closed.

    :ivar budget: limits the work that the peer causes. The caller charges it for malformed messages.
    :ivar held: whether received frames are waiting for the next reactor iteration.
    :ivar last: the ID of the most recently opened stream.
    :ivar max_streams: the number of concurrent requests that the peer accepts.
    :ivar unread: the number of bytes that were received and not yet consumed.
    """

    __slots__ = (
        "_begun",
        "_block",
        "_block_ends",
        "_block_size",
        "_block_stream",
        "_client",
        "_closed",
        "_consumed",
        "_decoder",
        "_failed",
        "_first_window",
        "_out",
        "_preface",
        "_receive_window",
        "_rest",
        "_send_window",
        "_settings",
        "_streams",
        "budget",
        "encoder",
        "held",
        "last",
        "max_streams",
        "unread",
    )

    def __init__(self, client: bool, settings: HTTP2Settings) -> None:
        self._client = client
        self._settings = settings
        self._decoder = HeaderDecoder(settings.max_header_bytes)
        self.encoder = HeaderEncoder()
        self.budget = Budget()
        self._streams: dict[int, _Stream] = {}
        #: The final states of the most recently closed streams, by stream ID.
        self._closed: dict[int, StreamState] = {}
        #: Unprocessed input: a partial frame, or the frames that wait for the next reactor iteration.
        self._rest = b""
        #: The client connection preface, while it is still expected.
        self._preface = b"" if client else _PREFACE
        #: Whether the peer's settings have arrived.
        self._begun = False
        #: A header section that is not complete.
        self._block: list[bytes] = []
        self._block_ends = False
        self._block_size = 0
        self._block_stream = 0
        self._failed = False
        #: The initial send window of a new stream, and the send window of the connection.
        self._first_window = _FIRST_WINDOW
        self._send_window = _FIRST_WINDOW
        #: The receive window of the connection, and the bytes consumed since its last WINDOW_UPDATE.
        self._receive_window = settings.connection_window
        self._consumed = 0
        self.held = False
        self.last = 0
        self.max_streams = _LAST_NUMBER
        self.unread = 0
        values = {
            Setting.MAX_CONCURRENT_STREAMS: settings.max_streams,
            Setting.INITIAL_WINDOW_SIZE: settings.stream_window,
            Setting.MAX_HEADER_LIST_SIZE: settings.max_header_bytes,
        }
        if client:
            values[Setting.ENABLE_PUSH] = 0
        self._out = [_PREFACE] if client else []
        self._send_frame(SETTINGS, 0, 0, b"".join([_SETTING.pack(*item) for item in values.items()]))
        self._send_frame(WINDOW_UPDATE, 0, 0, (settings.connection_window - _FIRST_WINDOW).to_bytes(4, "big"))

    @property
    def accepts_data(self) -> bool:
        """Whether the connection's send window is open."""
        return self._send_window > 0

    @property
    def unfinished_head(self) -> int:
        """The number of buffered bytes of a header section that has not arrived completely."""
        if self._block_stream:
            return self._block_size + len(self._rest)
        if len(self._rest) > 3 and self._rest[3] == HEADERS and not self.held:
            return len(self._rest)
        return 0

    # Receiving

    def receive_data(self, data: bytes, now: float) -> list[Event]:
        """Process received bytes, which may be split anywhere. While ``held`` is true, frames remain unprocessed, and
        the caller must call again with no data in the next reactor iteration.

        :param now: seconds on a monotonic clock.
        """
        events: list[Event] = []
        if self._failed:
            return events
        if self._rest:
            data = self._rest + data
        self.budget.renew(now)
        try:
            self._rest = data[self._process(data, events) :]
        except RemoteProtocolError as error:
            self.go_away(self.last, error.code)
            self._rest = b""
            self._failed = True
            self.held = False
            events.append(Failed(error.with_traceback(None)))
        return events

    def discard(self) -> None:
        """Free the buffered input, and ignore all further input."""
        self._failed = True
        self._block = []
        self._block_stream = 0
        self._rest = b""
        self.held = False

    def hold(self, data: bytes) -> None:
        """Buffer received bytes without processing them, until the next call of :meth:`receive_data`."""
        self._rest += data

    def _process(self, data: bytes, events: list[Event]) -> int:
        """Process frames, and return where the next one begins."""
        position = 0
        if self._preface:
            position = len(self._preface)
            if data[:position] != self._preface[: len(data)]:
                raise make_error(_PROTOCOL_ERROR, "invalid connection preface")
            if len(data) < position:
                return 0
            self._preface = b""
        self.held = False
        budget = self.budget
        end = len(data)
        while end - position >= _FRAME_HEADER:
            header: tuple[int, int, int, int, int] = _unpack_header(data, position)  # types make compiled code faster
            high, low, kind, flags, number = header
            length = high << 16 | low
            if length > MAX_FRAME:
                raise make_error(ErrorCode.FRAME_SIZE_ERROR, "frame too large")
            begin = position + _FRAME_HEADER
            if begin + length > end:
                break
            if budget.spent >= Budget.TURN:
                self.held = True
                break
            budget.spent += budget.count(kind, flags, length)
            if budget.left < 0:
                raise make_error(ErrorCode.ENHANCE_YOUR_CALM, "too many frames without content")
            position = begin + length
            self._receive_frame(kind, flags, number & _LAST_NUMBER, data[begin:position], events)
        return position

    def _receive_frame(self, kind: int, flags: int, number: int, payload: bytes, events: list[Event]) -> None:
        if self._block_stream and (kind != CONTINUATION or number != self._block_stream):
            raise make_error(_PROTOCOL_ERROR, "header section interrupted")
        if not self._begun and (kind != SETTINGS or flags & ACK):
            raise make_error(_PROTOCOL_ERROR, "connection without settings")
        if len(payload) != SIZES.get(kind, len(payload)):
            raise make_error(ErrorCode.FRAME_SIZE_ERROR, "frame of a wrong size")
        if kind in (OF_STREAMS if number == 0 else OF_CONNECTION):
            raise make_error(_PROTOCOL_ERROR, "frame for a wrong stream")
        if kind == HEADERS:
            self._headers(flags, number, payload, events)
        elif kind == DATA:
            self._data(flags, number, payload, events)
        elif kind == CONTINUATION:
            self._continuation(flags, payload, events)
        elif kind == WINDOW_UPDATE:
            self._window_update(number, int.from_bytes(payload, "big") & _LAST_NUMBER, events)
        elif kind == RST_STREAM:
            self._check_opened(number)
            if number in self._streams:
                self._close(number, _RESET_BY_PEER)
                events.append(HTTP2StreamReset(number, int.from_bytes(payload, "big"), True))
        elif kind == SETTINGS:
            self._receive_settings(flags, payload, events)
        elif kind == PING:
            if not flags & ACK:
                self._send_frame(PING, ACK, 0, payload)
        elif kind == PRIORITY:
            check_priority(number, payload)
        elif kind == GOAWAY:
            if len(payload) < 8:
                raise make_error(ErrorCode.FRAME_SIZE_ERROR, "frame of a wrong size")
            events.append(GoAwayReceived(int.from_bytes(payload[:4], "big") & _LAST_NUMBER))
        elif kind == PUSH_PROMISE:
            raise make_error(_PROTOCOL_ERROR, "push is not allowed")

    def _headers(self, flags: int, number: int, payload: bytes, events: list[Event]) -> None:
        if flags & PADDED:
            payload = without_padding(payload)
        if flags & WITH_PRIORITY:
            if len(payload) < 5:
                raise make_error(ErrorCode.FRAME_SIZE_ERROR, "frame of a wrong size")
            check_priority(number, payload)
            payload = payload[5:]
        ended = flags & END_STREAM != 0
        if flags & END_HEADERS:
            self._header_section(number, payload, ended, events)
        else:
            self._block = [payload]
            self._block_ends = ended
            self._block_size = len(payload)
            self._block_stream = number

    def _continuation(self, flags: int, payload: bytes, events: list[Event]) -> None:
        number = self._block_stream
        if not number:
            raise make_error(_PROTOCOL_ERROR, "continuation without headers")
        self._block.append(payload)
        self._block_size += len(payload)
        if self._block_size > self._settings.max_header_bytes:
            raise make_error(ErrorCode.ENHANCE_YOUR_CALM, "header section too large")
        if flags & END_HEADERS:
            block = b"".join(self._block)
            self._block = []
            self._block_stream = 0
            self._header_section(number, block, self._block_ends, events)
        elif len(self._block) > _MAX_CONTINUATIONS:
            raise make_error(_PROTOCOL_ERROR, "header section in too many frames")

    def _header_section(self, number: int, block: bytes, ended: bool, events: list[Event]) -> None:
        try:
            # Also for streams that have closed, because it may change the table.
            section = self._decoder.decode(block)
        except OversizedHeaderListError:
            raise make_error(ErrorCode.ENHANCE_YOUR_CALM, "header section too large") from None
        except HPACKError:
            raise make_error(ErrorCode.COMPRESSION_ERROR, "malformed header section") from None
        stream = self._streams.get(number)
        if stream is None:
            if self._client or number <= self.last:
                self._late_headers(number)
                return
            if number % 2 == 0:
                raise make_error(_PROTOCOL_ERROR, "even stream ID from a client")
            stream = self._add(number)
        elif stream.state is _HALF_CLOSED_REMOTE:
            self._stream_error(number, ErrorCode.STREAM_CLOSED, events)
            return
        trailers = stream.begun
        informational = section.informational and self._client and not trailers
        if (informational and ended) or (trailers and not ended):
            self._stream_error(number, _PROTOCOL_ERROR, events)
            return
        stream.begun = not informational
        if ended:
            self._peer_ended(number, stream)
        events.append(HeadersReceived(number, section, ended, trailers))

    def _late_headers(self, number: int) -> None:
        """Handle the headers of a stream that is not open."""
        self._check_opened(number)
        state = self._closed.get(number)
        if state is _ENDED:
            raise make_error(ErrorCode.STREAM_CLOSED, "headers after the end of their stream")
        if state is _RESET_BY_PEER:
            self._send_frame(RST_STREAM, 0, number, _STREAM_CLOSED)
        elif state is None and not self._client:
            # Those that a client skips are closed too (section 5.1.1).
            raise make_error(_PROTOCOL_ERROR, "stream number too low")

    def _data(self, flags: int, number: int, payload: bytes, events: list[Event]) -> None:
        size = len(payload)
        if size > self._receive_window:
            raise make_error(ErrorCode.FLOW_CONTROL_ERROR, "more data than the connection's window allows")
        self._receive_window -= size
        self.unread += size
        if flags & PADDED:
            payload = without_padding(payload)
        stream = self._streams.get(number)
        if stream is None:
            self._check_opened(number)
            if self._closed.get(number) is not _RESET:
                self.budget.earn(-1)
                self._send_frame(RST_STREAM, 0, number, _STREAM_CLOSED)
            self.consume(number, size)
            return
        if stream.state is _HALF_CLOSED_REMOTE or not stream.begun:
            code = ErrorCode.STREAM_CLOSED if stream.begun else _PROTOCOL_ERROR
            self._stream_error(number, code, events)
            self.consume(number, size)
            return
        if size > stream.receive_window:
            raise make_error(ErrorCode.FLOW_CONTROL_ERROR, "more data than the stream's window allows")
        stream.receive_window -= size
        ended = flags & END_STREAM != 0
        if ended:
            self._peer_ended(number, stream)
        events.append(DataReceived(number, payload, size, ended))

    def _window_update(self, number: int, increment: int, events: list[Event]) -> None:
        if not increment:
            raise make_error(_PROTOCOL_ERROR, "window update with an increment of 0")
        if not number:
            self._send_window += increment
            if self._send_window > _LAST_NUMBER:
                raise make_error(ErrorCode.FLOW_CONTROL_ERROR, "window too large")
            if self._send_window <= increment:
                # The window was closed, so any stream may be waiting for it.
                self.budget.count_visits(len(self._streams), increment >= MAX_FRAME)
        else:
            self._check_opened(number)
            stream = self._streams.get(number)
            if stream is None:
                return
            stream.send_window += increment
            if stream.send_window > _LAST_NUMBER:
                self._stream_error(number, ErrorCode.FLOW_CONTROL_ERROR, events)
                return
        events.append(WindowEnlarged(number))

    def _receive_settings(self, flags: int, payload: bytes, events: list[Event]) -> None:
        if len(payload) % 6 or (flags & ACK and payload):
            raise make_error(ErrorCode.FRAME_SIZE_ERROR, "frame of a wrong size")
        if flags & ACK:
            return
        # Only the last value of each setting and the smallest table size are applied, so many of them cost little.
        values: dict[int, int] = {}
        smallest_table = self.encoder.table_size
        for name, value in _SETTING.iter_unpack(payload):
            if name == Setting.ENABLE_PUSH and value > (not self._client):
                raise make_error(_PROTOCOL_ERROR, "invalid setting")
            if name == Setting.MAX_FRAME_SIZE and not MAX_FRAME <= value < 2**24:
                raise make_error(_PROTOCOL_ERROR, "invalid setting")
            if name == Setting.INITIAL_WINDOW_SIZE and value > _LAST_NUMBER:
                raise make_error(ErrorCode.FLOW_CONTROL_ERROR, "window too large")
            if name == Setting.HEADER_TABLE_SIZE:
                smallest_table = min(smallest_table, value)
            values[name] = value
        self.encoder.resize_table(smallest_table)
        self.max_streams = values.get(Setting.MAX_CONCURRENT_STREAMS, self.max_streams)
        self.encoder.resize_table(values.get(Setting.HEADER_TABLE_SIZE, self.encoder.table_size))
        window = values.get(Setting.INITIAL_WINDOW_SIZE, self._first_window)
        if window != self._first_window:
            for stream in self._streams.values():
                stream.send_window += window - self._first_window
                if stream.send_window > _LAST_NUMBER:
                    raise make_error(ErrorCode.FLOW_CONTROL_ERROR, "window too large")
            self._first_window = window
        self._begun = True
        self.budget.count_visits(len(self._streams), False)
        self._send_frame(SETTINGS, ACK, 0, b"")
        events.append(SettingsReceived())

    # Sending

    def open(self) -> int:
        """Open a stream, whose headers must be sent next, and return its number."""
        number = self.last + 2 if self.last else 1
        self._add(number)
        return number

    def send_headers(self, number: int, headers: Headers, ended: bool) -> None:
        """Send the headers or trailers of a message.

        :param ended: whether these headers end the message.
        """
        stream = self._streams.get(number)
        if stream is None:
            return
        block = self.encoder.encode(headers)
        flags = END_STREAM if ended else 0
        kind = HEADERS
        while len(block) > MAX_FRAME:
            self._send_frame(kind, flags, number, block[:MAX_FRAME])
            block = block[MAX_FRAME:]
            kind = CONTINUATION
            flags = 0
        self._send_frame(kind, flags | END_HEADERS, number, block)
        if ended:
            self._end(number, stream)

    def room(self, number: int) -> int:
        """Return the maximum payload of the stream's next DATA frame; 0 or less if flow control blocks the stream."""
        stream = self._streams.get(number)
        return 0 if stream is None else min(stream.send_window, self._send_window, MAX_FRAME)

    def send_data(self, number: int, data: bytes, ended: bool) -> None:
        """Send one DATA frame. The data must not be longer than :meth:`room` allows."""
        stream = self._streams.get(number)
        if stream is None:
            return
        stream.send_window -= len(data)
        self._send_window -= len(data)
        self._send_frame(DATA, END_STREAM if ended else 0, number, data)
        if ended:
            self._end(number, stream)

    def reset(self, number: int, code: int) -> None:
        """Close a stream before both messages have ended."""
        if number in self._streams:
            self._send_frame(RST_STREAM, 0, number, code.to_bytes(4, "big"))
            self._close(number, _RESET)

    def consume(self, number: int, size: int) -> None:
        """Credit ``size`` bytes back to the flow control windows, because the data was delivered or dropped.

        A WINDOW_UPDATE is sent once it would double the remaining window. A window therefore never stays closed while
        data is being delivered, even if other streams hold most of it.
        """
        self.unread -= size
        self._consumed += size
        if self._consumed >= max(self._receive_window, _MIN_UPDATE):
            self._send_frame(WINDOW_UPDATE, 0, 0, self._consumed.to_bytes(4, "big"))
            self._receive_window += self._consumed
            self._consumed = 0
        stream = self._streams.get(number)
        if stream is not None and stream.state is not _HALF_CLOSED_REMOTE:
            stream.consumed += size
            if stream.consumed >= max(stream.receive_window, _MIN_UPDATE):
                self._send_frame(WINDOW_UPDATE, 0, number, stream.consumed.to_bytes(4, "big"))
                stream.receive_window += stream.consumed
                stream.consumed = 0

    def go_away(self, last: int = _LAST_NUMBER, code: int = 0) -> None:
        """Ask the peer to open no more streams.

        :param last: the last stream ID that will be processed. The default includes streams that are in transit.
        """
        self._send_frame(GOAWAY, 0, 0, last.to_bytes(4, "big") + code.to_bytes(4, "big"))

    def data_to_send(self) -> bytes:
        """Remove and return the queued outgoing frames."""
        if not self._out:
            return b""
        data = b"".join(self._out)
        self._out.clear()
        self.budget.earn(len(data) // Budget.SENT)
        return data

    def _send_frame(self, kind: int, flags: int, number: int, payload: bytes) -> None:
        size = len(payload)
        self._out.append(_HEADER.pack(size >> 16, size & 0xFFFF, kind, flags, number))
        if size:
            self._out.append(payload)

    # Streams

    def _add(self, number: int) -> _Stream:
        stream = self._streams[number] = _Stream(self._first_window, self._settings.stream_window)
        self.last = number
        return stream

    def _peer_ended(self, number: int, stream: _Stream) -> None:
        if stream.state is _HALF_CLOSED_LOCAL:
            self._close(number, _ENDED)
        else:
            stream.state = _HALF_CLOSED_REMOTE

    def _end(self, number: int, stream: _Stream) -> None:
        if stream.state is _HALF_CLOSED_REMOTE:
            self._close(number, _ENDED)
        else:
            stream.state = _HALF_CLOSED_LOCAL

    def _close(self, number: int, state: StreamState) -> None:
        del self._streams[number]
        closed = self._closed
        if len(closed) >= _MAX_CLOSED:
            del closed[next(iter(closed))]
        closed[number] = state
        if state is _ENDED:
            self.budget.earn(Budget.CANCELLED)

    def _stream_error(self, number: int, code: int, events: list[Event]) -> None:
        self.budget.earn(-Budget.CANCELLED)
        self.reset(number, code)
        events.append(HTTP2StreamReset(number, code, False))

    def _check_opened(self, number: int) -> None:
        if number > self.last or number % 2 == 0:
            raise make_error(_PROTOCOL_ERROR, "frame for a stream that was not opened")
