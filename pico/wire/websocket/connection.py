"""A byte stream in binary messages (RFC 6455).

Payload is reported as it arrives. A frame is checked as soon as its header is complete, so neither events nor replies
depend on how the input was split. At most a frame header or one control frame is buffered.
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Callable, Sequence
from functools import cache
from typing import Final

from pico.errors import LocalProtocolError, RemoteProtocolError
from pico.wire.events import Failed, Value

# The frame header (section 5.2). Numbers are big-endian. A client masks every frame, a server none (section 5.1).
#
#      byte 0            byte 1            then                           then
#     +-+-+-+-+-------+ +-+-------------+ +----------------------------+ +-------------------+ +---------+
#     |F|R|R|R| opcode| |M|  length     | | length in 16 bits for 126, | | mask, if M is set | | payload |
#     |I|S|S|S|  (4)  | |A|  (7)        | | in 64 bits for 127, else   | | (4 bytes)         | |         |
#     |N|V|V|V|       | |S|             | | nothing                    | |                   | |         |
#     | |1|2|3|       | |K|             | |                            | |                   | |         |
#     +-+-+-+-+-------+ +-+-------------+ +----------------------------+ +-------------------+ +---------+

CONT: Final = 0
TEXT: Final = 1
BINARY: Final = 2
#: The lowest opcode of a control frame. Control frames are short and never fragmented (section 5.5).
CLOSE: Final = 8
PING: Final = 9
PONG: Final = 10

FIN: Final = 0x80
RESERVED: Final = 0x70
OPCODE: Final = 0x0F

MASKED: Final = 0x80
LENGTH: Final = 0x7F
IN_16_BITS: Final = 126
IN_64_BITS: Final = 127

_SHORT: Final = struct.Struct("!BB")
_MIDDLE: Final = struct.Struct("!BBH")
_LONG: Final = struct.Struct("!BBQ")

# Close codes (section 7.4.1).
NORMAL: Final = 1000
PROTOCOL_ERROR: Final = 1002
UNSUPPORTED: Final = 1003
NO_STATUS: Final = 1005
ABNORMAL: Final = 1006
INVALID_DATA: Final = 1007
TOO_BIG: Final = 1009

#: The registered codes that are allowed in a Close frame; from 3000 on all are.
_CODES: Final = frozenset({1000, 1001, 1002, 1003, 1007, 1008, 1009, 1010, 1011, 1012, 1013, 1014})

#: The payload prefix of a ping that carries a message for the peer's log. Peers that do not know it just answer the
#: ping.
NOTICE: Final = b"notice: "

#: The notice that half-closes the stream. It is used only if both sides support :data:`pico.base.names.HALF_CLOSE`.
END: Final = b"end"

#: The close code for "going away" (RFC 6455 section 7.4.1).
GOING_AWAY: Final = 1001

#: The maximum payload of a masked frame. Larger buffers make the allocator map and unmap memory each time, which costs
#: more than an additional frame.
MASKED_FRAME: Final = 98_304

#: The first byte of a message in one frame.
_MESSAGE: Final = FIN | BINARY

#: The mask that changes nothing.
_NO_MASK: Final = bytes(4)

#: The maximum payload of a frame that is sent with the all-zero mask.
_PLAIN_FRAME: Final = 524_288

#: From this size on a payload is unmasked in place instead of after copying it.
_LARGE: Final = 2048

#: Random bytes that a client requests at a time, for 128 masks.
_RANDOM_BYTES: Final = 512


def make_header(first: int, length: int, masked: int) -> bytes:
    """Make a frame header, without the mask.

    :param first: the first byte.
    :param masked: :data:`MASKED`, or 0.
    """
    if length < IN_16_BITS:
        return _SHORT.pack(first, masked | length)
    if length < 65_536:
        return _MIDDLE.pack(first, masked | IN_16_BITS, length)
    return _LONG.pack(first, masked | IN_64_BITS, length)


def close_code(payload: bytes) -> int:
    """Parse the payload of a Close frame (section 5.5.1).

    :raises ValueError: if it is invalid; a UnicodeDecodeError if the reason is not UTF-8.
    """
    if not payload:
        return NO_STATUS
    if len(payload) < 2:
        raise ValueError("close frame too short")
    payload[2:].decode("utf-8")
    code = int.from_bytes(payload[:2], "big")
    if code not in _CODES and not 3000 <= code < 5000:
        raise ValueError("invalid status code")
    return code


class Bytes(Value):
    """Data of the stream; message boundaries have no meaning."""

    __match_args__ = ("data",)
    __slots__ = __match_args__

    def __init__(self, data: bytes) -> None:
        self.data = data


class Closed(Value):
    """The peer has ended the stream.

    :ivar code: the code in the peer's Close frame; 1005 if the frame had no code; 1006 if the connection ended without
        a Close frame, as Piko's connections do.
    """

    __match_args__ = ("code",)
    __slots__ = __match_args__

    def __init__(self, code: int) -> None:
        self.code = code


class Notice(Value):
    """An event with a text message that the peer has sent in a ping frame, to be written to the log."""

    __match_args__ = ("text",)
    __slots__ = __match_args__

    def __init__(self, text: bytes) -> None:
        self.text = text


Event = Bytes | Closed | Failed | Notice


class Side(enum.Enum):
    """Whether this side of the WebSocket is the client or the server."""

    CLIENT = "client"
    SERVER = "server"


class State(enum.Enum):
    """How far the closing handshake is (section 7)."""

    OPEN = "open"
    CLOSING = "our Close frame was sent; data is still received"
    IGNORING = "our Close frame was sent, then the peer broke the protocol; waiting for the connection to end"
    CLOSED = "nothing is received or sent"


_OPEN: Final[State] = State.OPEN
_CLOSING: Final[State] = State.CLOSING
_IGNORING: Final[State] = State.IGNORING
_CLOSED: Final[State] = State.CLOSED


def no_masks(size: int) -> bytes:
    """Return all-zero masks, which leave the payload unchanged.

    Masking protects intermediate proxies that could mistake a payload for HTTP. An encrypted or local connection has no
    such proxies, so masking would only cost time.
    """
    return bytes(size)


@cache
def masker() -> Callable[[bytes | memoryview, bytes], bytes]:
    """Import and return the masking function. The import is deferred because it is slow and few programs need it."""
    try:
        from websockets.speedups import apply_mask
    except ImportError:  # the library was built without a compiler
        from websockets.utils import apply_mask
    return apply_mask


class ByteStream:
    """One side of a WebSocket. After :meth:`receive_data`, the caller must send the result of :meth:`data_to_send`.

    Of several pings, only the last is answered (section 5.5.3), so a peer can cause at most one Pong frame for each
    call of :meth:`data_to_send`.

    :ivar replies: whether :meth:`data_to_send` has frames to return.
    """

    __slots__ = (
        "_close_frame",
        "_fragmented",
        "_left",
        "_mask",
        "_masks",
        "_max_fragment",
        "_ping",
        "_random",
        "_rest",
        "_state",
        "replies",
    )

    def __init__(
        self, side: Side, max_fragment: int = 1024 * 1024, *, masks: Callable[[int], bytes] | None = None
    ) -> None:
        """:param max_fragment: the maximum size of a received frame in bytes. A message may have any number of frames.
        :param masks: a function that returns the requested number of unpredictable bytes (section 5.3), or
            :func:`no_masks`. It is required for a client.
        """
        if side is Side.CLIENT and masks is None:
            raise LocalProtocolError("a client needs random bytes for masking")
        self._masks = masks if side is Side.CLIENT else None
        self._max_fragment = max_fragment
        self._state = _OPEN
        self._random = b""
        # Receiving: an incomplete header or control frame; the rest of a payload and the mask of its next four bytes;
        # whether the message continues in another frame.
        self._rest = b""
        self._left = 0
        self._mask = b""
        self._fragmented = False
        # Due replies: to the payload of the last ping, then our Close frame.
        self._ping: bytes | None = None
        self._close_frame = b""
        self.replies = False

    @property
    def closed(self) -> bool:
        """Whether the peer has ended the stream or broke the protocol."""
        return self._state is _CLOSED

    # Receiving

    def receive_data(self, data: bytes) -> list[Event]:
        """Parse bytes from the peer, split anywhere."""
        state = self._state
        if state is _CLOSED or state is _IGNORING:
            return []
        if self._rest:
            data = self._rest + data
            self._rest = b""
        events: list[Event] = []
        server = self._masks is None
        end = len(data)
        pos = 0
        while pos < end:
            left = self._left
            if left:
                size = min(left, end - pos)
                self._left = left - size
                masked = server and self._mask != _NO_MASK
                events.append(Bytes(self._payload(data, pos, size) if masked else data[pos : pos + size]))
                pos += size
                continue
            if end - pos < 2:
                break
            first = data[pos]
            second = data[pos + 1]
            opcode = first & OPCODE
            if first != _MESSAGE or self._fragmented or (second >= MASKED) != server:
                fault = self._fault(first, opcode, second, server)
                if fault:
                    self._fail(PROTOCOL_ERROR, fault, events)
                    return events
            length = second & LENGTH
            start = pos + 2
            if length == IN_16_BITS:
                start += 2
                if end < start:
                    break
                length = data[pos + 2] << 8 | data[pos + 3]
            elif length == IN_64_BITS:
                start += 8
                if end < start:
                    break
                length = int.from_bytes(data[pos + 2 : start], "big")
            if length > self._max_fragment:
                self._fail(TOO_BIG, f"frame of more than {self._max_fragment} bytes", events)
                return events
            if opcode == TEXT:
                self._fail(UNSUPPORTED, "only binary messages are expected", events)
                return events
            if server:
                start += 4
                if end < start:
                    break
                self._mask = data[start - 4 : start]
            if opcode < CLOSE:
                self._fragmented = not first & FIN
                self._left = length
                pos = start
                continue
            if end - start < length:
                break
            pos = start + length
            self._control(opcode, self._payload(data, start, length) if server else data[start:pos], events)
            if self._state is _CLOSED or self._state is _IGNORING:
                return events
        if pos < end:
            self._rest = data[pos:]
        return events

    def receive_eof(self) -> list[Event]:
        """Handle the end of the connection. Piko's programs send no Close frame first, so that is no error."""
        if self._state is _CLOSED:
            return []
        self._state = _CLOSED
        return [Closed(ABNORMAL)]

    # Sending

    def send(self, data: bytes) -> bytes:
        """Return ``data`` framed as one message, or empty bytes if the peer has ended the stream.

        :raises LocalProtocolError: after :meth:`close`.
        """
        if self._state is _OPEN and self._ping is None:
            size = len(data)
            if self._masks is None:
                return make_header(_MESSAGE, size, 0) + data
            if self._masks is no_masks and size <= _PLAIN_FRAME:
                return make_header(_MESSAGE, size, MASKED) + _NO_MASK + data
        return b"".join(self.send_pieces([data]))

    def send_pieces(self, pieces: Sequence[bytes | memoryview]) -> list[bytes | memoryview]:
        """Like :meth:`send`, for a message in several buffers.

        :return: buffers to send one after the other. Data that needs no masking is not copied.
        """
        state = self._state
        if state is not _OPEN:
            if state is not _CLOSED:
                raise LocalProtocolError("no data may be sent after the Close frame")
            return []
        made: list[bytes | memoryview] = []
        if self._ping is not None:
            made.append(self.data_to_send())
        size = 0
        for piece in pieces:
            size += len(piece)
        if self._masks is None:
            made.append(make_header(FIN | BINARY, size, 0))
            made += pieces
        elif self._masks is no_masks and size <= _PLAIN_FRAME:
            made += (make_header(FIN | BINARY, size, MASKED), _NO_MASK)
            made += pieces
        elif size <= MASKED_FRAME:
            self._mask_into(made, FIN | BINARY, pieces[0] if len(pieces) == 1 else b"".join(pieces), size)
        else:
            whole = memoryview(pieces[0] if len(pieces) == 1 else b"".join(pieces))
            first = BINARY
            for start in range(0, size, MASKED_FRAME):
                end = min(start + MASKED_FRAME, size)
                self._mask_into(made, first | FIN if end == size else first, whole[start:end], end - start)
                first = CONT
        return made

    def close(self, code: int = NORMAL) -> bytes:
        """Return a Close frame, or empty bytes if a Close frame was already sent or the peer has ended the stream.

        The caller should then wait for ``Closed``, with a timeout. Data that arrives until then is still reported.
        """
        if self._state is _OPEN:
            self._state = _CLOSING
            self._close_frame = self._control_frame(CLOSE, code.to_bytes(2, "big"))
        return self.data_to_send()

    def notify(self, text: bytes) -> bytes:
        """Return a ping with a message for the peer's log, truncated to fit. After :meth:`close`, return empty
        bytes.
        """
        if self._state is not _OPEN:
            return b""
        return self._control_frame(PING, (NOTICE + text)[: IN_16_BITS - 1])

    def data_to_send(self) -> bytes:
        """Return the Pong and Close frames that are due."""
        ping = self._ping
        frame = self._close_frame
        if ping is None and not frame:
            return b""
        self._ping = None
        self._close_frame = b""
        self.replies = False
        return frame if ping is None else self._control_frame(PONG, ping) + frame

    def _fault(self, first: int, opcode: int, second: int, server: bool) -> str:
        """Return the protocol error in the first two bytes of a WebSocket frame, such as an invalid opcode; empty if
        they are valid.
        """
        if opcode > PONG or (TEXT < opcode < CLOSE and opcode != BINARY):
            return "invalid opcode"
        if (second & MASKED != 0) != server:
            return "incorrect masking"
        if first & RESERVED:
            return "reserved bits must be 0"
        if opcode >= CLOSE:
            if second & LENGTH >= IN_16_BITS:
                return "control frame too long"
            return "" if first & FIN else "fragmented control frame"
        if opcode == CONT:
            return "" if self._fragmented else "unexpected continuation frame"
        return "expected a continuation frame" if self._fragmented else ""

    def _payload(self, data: bytes, pos: int, size: int) -> bytes:
        """Unmask the next part of a payload."""
        key = self._mask
        if key == _NO_MASK:
            return data[pos : pos + size]
        shift = size & 3
        if shift:
            self._mask = key[shift:] + key[:shift]
        if size < _LARGE:
            return masker()(data[pos : pos + size], key)
        return masker()(memoryview(data)[pos : pos + size], key)

    def _control(self, opcode: int, payload: bytes, events: list[Event]) -> None:
        if opcode == PING:
            self._ping = payload
            self.replies = True
            if payload.startswith(NOTICE):
                events.append(Notice(payload[len(NOTICE) :]))
        elif opcode == CLOSE:
            try:
                code = close_code(payload)
            except UnicodeDecodeError:
                self._fail(INVALID_DATA, "close reason is not UTF-8", events)
                return
            except ValueError as error:
                self._fail(PROTOCOL_ERROR, str(error), events)
                return
            if self._fragmented:
                self._fail(PROTOCOL_ERROR, "incomplete fragmented message", events)
                return
            if self._state is _OPEN:
                self._close_frame = self._control_frame(CLOSE, payload)
                self.replies = True
            self._state = _CLOSED
            events.append(Closed(code))

    def _fail(self, code: int, reason: str, events: list[Event]) -> None:
        """End the stream with an error, and tell the peer unless our Close frame was sent already."""
        if self._state is _CLOSING:
            self._state = _IGNORING
            return
        self._state = _CLOSED
        self._close_frame = self._control_frame(CLOSE, code.to_bytes(2, "big") + reason.encode("utf-8"))
        self.replies = True
        events.append(Failed(RemoteProtocolError(code, reason)))

    def _control_frame(self, opcode: int, payload: bytes) -> bytes:
        if self._masks is None:
            return make_header(FIN | opcode, len(payload), 0) + payload
        made: list[bytes | memoryview] = []
        self._mask_into(made, FIN | opcode, payload, len(payload))
        return b"".join(made)

    def _mask_into(self, made: list[bytes | memoryview], first: int, payload: bytes | memoryview, size: int) -> None:
        random = self._random
        if not random:
            assert self._masks is not None
            random = self._masks(_RANDOM_BYTES)
        key = random[:4]
        self._random = random[4:]
        made.append(make_header(first, size, MASKED) + key)
        made.append(masker()(payload, key))
