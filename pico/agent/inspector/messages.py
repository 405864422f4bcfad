"""Extracts WebSocket messages (RFC 6455) and server-sent events from the data that the agent forwards.

The readers never raise errors. A protocol violation is a matter for the client and the service, so a reader that
encounters one simply stops.
"""

from __future__ import annotations

import enum
import zlib
from typing import Final, Protocol

from pico.wire.events import Value
from pico.wire.websocket.connection import (
    BINARY,
    CLOSE,
    FIN,
    IN_16_BITS,
    LENGTH,
    MASKED,
    OPCODE,
    PING,
    PONG,
    TEXT,
    masker,
)

#: The bit that says that a message is compressed (RFC 7692 section 6).
_COMPRESSED: Final = 0x40

#: The bytes that end each compressed message, which the sender strips (RFC 7692 section 7.2.1).
_TAIL: Final = b"\x00\x00\xff\xff"

#: The maximum length of a frame header, in bytes.
_MAX_HEADER: Final = 14

#: The bytes that are decompressed in one step. Decompression stops at ``_MOST`` times the size that is kept of a
#: message.
_PIECE: Final = 65_536
_MOST: Final = 16

#: The memory that zlib needs to decompress a stream, in bytes.
_UNPACKING: Final = 40_960

_OPCODES: Final = (0, TEXT, BINARY, CLOSE, PING, PONG)


class Inflater(Protocol):
    """The interface of the decompressor that :func:`zlib.decompressobj` returns."""

    @property
    def eof(self) -> bool: ...
    @property
    def unconsumed_tail(self) -> bytes: ...
    @property
    def unused_data(self) -> bytes: ...
    def decompress(self, data: bytes, max_length: int = 0, /) -> bytes: ...


class Message(Value):
    """One WebSocket message or server-sent event.

    :ivar from_client: true if the client sent the message, false if the service did.
    :ivar after: the seconds between the request and the message.
    :ivar kind: ``text``, ``binary``, ``compressed``, ``close`` or ``event``.
    :ivar data: the beginning of the message, up to the size limit.
    :ivar size: the size of the whole message in bytes.
    :ivar own: whether the inspector injected the message.
    """

    __match_args__ = ("from_client", "after", "kind", "data", "size", "own")
    __slots__ = __match_args__

    def __init__(self, from_client: bool, after: float, kind: str, data: bytes, size: int, own: bool = False) -> None:
        self.from_client = from_client
        self.after = after
        self.kind = kind
        self.data = data
        self.size = size
        self.own = own


class MessageReader:
    """The base class of readers that extract messages from one direction of a connection.

    :ivar charged: the last result of :meth:`held` that the store has counted; only the store uses this attribute.
    :ivar from_client: whether the reader reads the data that the client sends.
    :ivar own: whether the data that is being read was injected by the inspector.
    """

    def __init__(self, from_client: bool) -> None:
        self.charged = 0
        self.from_client = from_client
        self.own = False

    def receive_data(self, data: bytes, after: float) -> list[Message]:
        """Return the messages that this data completes."""
        raise NotImplementedError

    def held(self) -> int:
        """Return the bytes of memory that the reader holds for an incomplete message."""
        raise NotImplementedError

    def close(self) -> None:
        """Release the memory for an incomplete message, and ignore all further data."""
        raise NotImplementedError


class _Frame(enum.Enum):
    HEADER = "reading the beginning of a frame"
    PAYLOAD = "reading what it carries"
    LOST = "this is no WebSocket"


_HEADER: Final[_Frame] = _Frame.HEADER
_PAYLOAD: Final[_Frame] = _Frame.PAYLOAD
_LOST: Final[_Frame] = _Frame.LOST


class FrameReader(MessageReader):
    """Reads the frames of a WebSocket. At most ``limit`` bytes of a message are kept. Pings and pongs are left out."""

    def __init__(self, from_client: bool, limit: int) -> None:
        super().__init__(from_client)
        self._limit = limit
        self._state = _HEADER
        #: The incomplete header of a frame.
        self._held = b""
        #: The current frame's first byte, its mask, and the number of payload bytes that are still to come.
        self._first = 0
        self._mask = b""
        self._left = 0
        #: The state of the message that is being read.
        self._kind = TEXT
        self._compressed = False
        self._complete = True
        self._message = bytearray()
        self._size = 0
        #: The payload of a control frame, which may arrive between the fragments of a message.
        self._control = bytearray()
        #: The decompressor, which is created for the first compressed message and dropped for good if decompression
        #: fails.
        self._inflater: Inflater | None = None
        self._unpacks = True

    def receive_data(self, data: bytes, after: float) -> list[Message]:
        found: list[Message] = []
        if self._state is _LOST:
            return found
        data = self._held + data
        self._held = b""
        pos = 0
        while True:
            if self._state is _HEADER:
                end = self._read_header(data, pos)
                if end < 0:
                    self._held = data[pos : pos + _MAX_HEADER]
                    return found
                pos = end
            size = min(self._left, len(data) - pos)
            self._add_payload(data[pos : pos + size])
            pos += size
            self._left -= size
            if self._left:
                return found
            self._state = _HEADER
            message = self._frame_ended(after)
            if message is not None:
                found.append(message)

    def _read_header(self, data: bytes, pos: int) -> int:
        """Parse a frame header and return the offset of the payload; -1 if the header is incomplete or invalid."""
        if len(data) < pos + 2:
            return -1
        first = data[pos]
        second = data[pos + 1]
        opcode = first & OPCODE
        length = second & LENGTH
        mask = pos + 2
        if length >= IN_16_BITS:
            mask += 2 if length == IN_16_BITS else 8
            length = int.from_bytes(data[pos + 2 : mask], "big")
        end = mask + 4 if second & MASKED else mask
        if opcode not in _OPCODES or (opcode >= CLOSE and length >= IN_16_BITS):
            self._state = _LOST
            return -1
        if len(data) < end:
            return -1
        self._first = first
        self._left = length
        self._mask = data[mask:end]
        self._state = _PAYLOAD
        if opcode >= CLOSE:
            self._control.clear()
        elif opcode:
            self._kind = opcode
            self._compressed = bool(first & _COMPRESSED)
            if self._compressed and self._unpacks and self._inflater is None:
                self._inflater = zlib.decompressobj(-zlib.MAX_WBITS)
            self._complete = False
            self._message.clear()
            self._size = 0
        return end

    def _add_payload(self, data: bytes) -> None:
        if not data:
            return
        control = self._first & OPCODE >= CLOSE
        if not control and not self._compressed and len(self._message) >= self._limit:
            self._size += len(data)
            return
        if self._mask:
            shift = len(data) & 3
            data = masker()(data, self._mask)
            self._mask = self._mask[shift:] + self._mask[:shift]
        if control:
            self._control += data
        elif self._compressed:
            self._inflate(data)
        else:
            self._add(data)

    def _add(self, data: bytes) -> None:
        self._size += len(data)
        room = self._limit - len(self._message)
        if room > 0:
            self._message += data[:room]

    def _inflate(self, data: bytes) -> None:
        """Decompress data. If that fails or yields far more than is kept, only the sizes of later messages are
        recorded.
        """
        inflater = self._inflater
        try:
            while data and inflater is not None:
                if inflater.eof:
                    inflater = self._inflater = zlib.decompressobj(-zlib.MAX_WBITS)
                self._add(inflater.decompress(data, _PIECE))
                data = inflater.unused_data if inflater.eof else inflater.unconsumed_tail
                if self._size > _MOST * self._limit:
                    inflater = None
        except zlib.error:
            inflater = None
        if inflater is None:
            self._inflater = None
            self._unpacks = False
            self._size += len(data)

    def _frame_ended(self, after: float) -> Message | None:
        opcode = self._first & OPCODE
        if opcode == CLOSE:
            self._complete = False  # nothing may follow
            return Message(self.from_client, after, "close", bytes(self._control), len(self._control))
        if opcode > CLOSE:
            return None
        if not self._first & FIN:
            return None
        self._complete = True
        if self._compressed and self._inflater is not None:
            self._inflate(_TAIL)
        if self._compressed and self._inflater is None:
            return Message(self.from_client, after, "compressed", b"", self._size)
        kind = "text" if self._kind == TEXT else "binary"
        message = Message(self.from_client, after, kind, bytes(self._message), self._size, self.own)
        self._message.clear()
        return message

    @property
    def between_messages(self) -> bool:
        """Whether the stream is at a message boundary, so that the inspector can inject a message."""
        return self._state is _HEADER and not self._held and self._complete

    def held(self) -> int:
        return len(self._message) + len(self._control) + (_UNPACKING if self._inflater is not None else 0)

    def close(self) -> None:
        self._state = _LOST
        self._inflater = None
        self._message.clear()
        self._control.clear()


class EventReader(MessageReader):
    """Reads the events of a stream (the HTML standard, section "Server-sent events"). Comments are left out."""

    def __init__(self, limit: int) -> None:
        super().__init__(False)
        self._limit = limit
        self._event = bytearray()
        self._size = 0
        #: The first bytes of the current line, and whether the current event has a line that is not a comment.
        self._line = b""
        self._has_field = False
        self._open = True

    def receive_data(self, data: bytes, after: float) -> list[Message]:
        found: list[Message] = []
        if not self._open:
            return found
        pos = 0
        while (end := data.find(b"\n", pos)) >= 0:
            self._add(data[pos:end])
            pos = end + 1
            if self._line and self._line != b"\r":
                self._has_field = self._has_field or not self._line.startswith(b":")
                self._add(b"\n")
            else:
                if self._has_field:
                    found.append(Message(False, after, "event", bytes(self._event).rstrip(), self._size))
                self._event.clear()
                self._size = 0
                self._has_field = False
            self._line = b""
        self._add(data[pos:])
        return found

    def _add(self, data: bytes) -> None:
        if len(self._line) < 2:
            self._line += data[:2]
        self._size += len(data)
        room = self._limit - len(self._event)
        if room > 0:
            self._event += data[:room]

    def held(self) -> int:
        return len(self._event)

    def close(self) -> None:
        self._open = False
        self._event.clear()
