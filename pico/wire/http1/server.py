"""The server side of an HTTP/1 connection, which parses requests and frames responses one at a time.

Reading and writing have separate states. A transition often depends on the message, so it is coded where the message is
processed. ``dev/generate/states/machines.md`` lists all transitions, generated from this code.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from typing import Final

from pico.errors import LocalProtocolError, RemoteProtocolError
from pico.wire.events import Failed
from pico.wire.http1.events import DEFAULT_LIMITS, END, LENGTH, NO_BODY, Data, Event, HTTP1Limits, RequestHead
from pico.wire.http1.headers import HeaderCache
from pico.wire.http1.parser import REASONS, ChunkedReader, HeadBuffer, encode_chunk, encode_last_chunk, parse_request


class Reading(enum.Enum):
    """The states of the receiving side of an HTTP/1 server connection: which part of a request is expected next."""

    HEAD = "a request head"
    LENGTH = "a body with a Content-Length"
    CHUNKED = "a chunked body"
    ENDED = "nothing until next_request()"
    DEAD = "nothing, after an error or the end of the connection"


class Writing(enum.Enum):
    """The states of the sending side of an HTTP/1 server connection: which part of a response may be sent next."""

    HEAD = "a response head"
    LENGTH = "a body with a Content-Length"
    CHUNKED = "a chunked body"
    EOF = "a body that ends with the connection"
    NOTHING = "the end of a response without a body"
    ENDED = "nothing until next_request()"
    SWITCHED = "nothing; the connection has switched protocols"


_R_HEAD: Final[Reading] = Reading.HEAD
_R_LENGTH: Final[Reading] = Reading.LENGTH
_R_CHUNKED: Final[Reading] = Reading.CHUNKED
_R_ENDED: Final[Reading] = Reading.ENDED
_R_DEAD: Final[Reading] = Reading.DEAD
_W_HEAD: Final[Writing] = Writing.HEAD
_W_LENGTH: Final[Writing] = Writing.LENGTH
_W_CHUNKED: Final[Writing] = Writing.CHUNKED
_W_EOF: Final[Writing] = Writing.EOF
_W_NOTHING: Final[Writing] = Writing.NOTHING
_W_ENDED: Final[Writing] = Writing.ENDED

#: Buffered data is parsed in pieces of this many bytes. The bytes after each head are copied, so parsing a read full of
#: small pipelined requests would otherwise take quadratic time.
_PIECE: Final = 4096

#: The size above which a complete head is reported in ``large_head``. Browsers' heads are much smaller.
LARGE_HEAD: Final = 32_768


class ServerConnection:
    """Handles one request at a time. Pipelined data is buffered until :meth:`next_request` is called.

    The caller must stop reading while ``held`` is large. The attributes are public, but only this class changes them.

    :ivar held: the number of received bytes that have not produced an event yet: a partial head or a pipelined request.
    :ivar closing: whether :meth:`close_after_response` or :meth:`close_with_next_head` was called.
    :ivar keep_alive: whether the connection stays open after the response; valid once the response head was sent.
    :ivar large_head: the size of the current request's head if it exceeds :data:`LARGE_HEAD`; otherwise 0.
    :ivar request: the current request.
    :ivar unsent: the bytes of the response body that remain to be sent, according to its Content-Length.
    """

    __slots__ = (
        "_cache",
        "_chunks",
        "_head",
        "_held",
        "_held_from",
        "_left",
        "_limits",
        "closing",
        "held",
        "keep_alive",
        "large_head",
        "reading",
        "request",
        "unsent",
        "writing",
    )

    def __init__(self, cache: HeaderCache, limits: HTTP1Limits = DEFAULT_LIMITS) -> None:
        self._cache = cache.of_connection()
        self._limits = limits
        self._head = HeadBuffer(limits, of_requests=True)
        self._chunks: ChunkedReader | None = None
        self._held = b""
        #: Where the held bytes begin.
        self._held_from = 0
        self._left = 0
        self.held = 0
        self.closing = False
        self.keep_alive = True
        self.large_head = 0
        self.reading = _R_HEAD
        self.request: RequestHead | None = None
        self.unsent = 0
        self.writing = _W_HEAD

    # Receiving

    def receive_data(self, data: bytes) -> list[Event]:
        """Parse bytes from the client, split anywhere."""
        events: list[Event] = []
        rest = self._parse(data, events)
        if rest:
            self._held = self._held[self._held_from :] + rest if self._held else rest
            self._held_from = 0
        self.held = len(self._held) - self._held_from + len(self._head.part)
        return events

    def receive_eof(self) -> list[Event]:
        """Handle EOF from the client, which is an error in the middle of a request."""
        reading = self.reading
        if reading is _R_LENGTH or reading is _R_CHUNKED or self._head.part:
            self.reading = _R_DEAD
            self.held -= len(self._head.part)
            self._head.part.clear()
            return [Failed(RemoteProtocolError(400, "request ended early"))]
        return []

    def next_request(self) -> list[Event]:
        """Continue with the next request, after both the last one and its response have ended."""
        if self.reading is not _R_ENDED or self.writing is not _W_ENDED or not self.keep_alive:
            raise LocalProtocolError("the last exchange has not ended, or the connection closes after it")
        self.reading = _R_HEAD
        self.writing = _W_HEAD
        self.request = None
        self.large_head = 0
        events: list[Event] = []
        held = self._held
        start = self._held_from
        while start < len(held) and self.reading is not _R_ENDED:
            piece = held[start : start + _PIECE]
            start += len(piece) - len(self._parse(piece, events))
        self._held = held if start < len(held) else b""
        self._held_from = start if self._held else 0
        self.held = len(self._held) - self._held_from + len(self._head.part)
        return events

    def discard(self) -> None:
        """Free the held bytes, and ignore all further input."""
        self.reading = _R_DEAD
        self._head.part.clear()
        self._held = b""
        self._held_from = 0
        self.held = 0

    def take_leftover(self) -> bytes:
        """Return what the client sent after its request: after a 101, or if another protocol will write the response
        to an upgrade request.
        """
        is_unanswered_upgrade = self.writing is _W_HEAD and self.request is not None and bool(self.request.upgrade)
        if self.writing is not Writing.SWITCHED and not is_unanswered_upgrade:
            raise LocalProtocolError("the connection has not switched protocols")
        held = self._held[self._held_from :]
        self._held = b""
        self._held_from = 0
        self.held = 0
        self.reading = _R_DEAD
        return held

    def _parse(self, data: bytes, events: list[Event]) -> bytes:
        """Parse ``data``, and return the bytes that follow the current request."""
        try:
            if data and self.reading is _R_HEAD:
                data = self._read_head(data, events)
            return self._read_body(data, events) if data else b""
        except RemoteProtocolError as error:
            self.reading = _R_DEAD
            self._head.part.clear()
            # A traceback refers to this frame, and with that to the list.
            events.append(Failed(error.with_traceback(None)))
            return b""

    def _read_head(self, data: bytes, events: list[Event]) -> bytes:
        """Parse a request head from ``data``, and return the remaining bytes."""
        head, rest = self._head.whole(data)
        if not head:
            taken = self._head.take(data)
            if taken is None:
                return b""
            head, rest = taken
        try:
            request = parse_request(head, self._cache, self._limits)
        except RemoteProtocolError as error:
            raise self._head.fault(head + b"\r\n\r\n", complete=True) or error from None
        self.request = request
        if len(head) > LARGE_HEAD:
            self.large_head = len(head)
        events.append(request)
        framing = request.framing
        if framing is NO_BODY:
            self.reading = _R_ENDED
            events.append(END)
        elif framing is LENGTH:
            self._left = request.content_length
            self.reading = _R_LENGTH
        else:
            self._chunks = ChunkedReader(self._cache, self._limits, of_request=True)
            self.reading = _R_CHUNKED
        return rest

    def _read_body(self, data: bytes, events: list[Event]) -> bytes:
        """Parse body bytes from ``data``, and return the bytes that follow the request."""
        reading = self.reading
        if reading is _R_LENGTH:
            left = self._left
            self._left = left - len(data)
            if self._left > 0:
                events.append(Data(data))
                return b""
            events.append(Data(data[:left]))
            events.append(END)
            data = data[left:]
            self.reading = _R_ENDED
        elif reading is _R_CHUNKED and self._chunks is not None:
            if not self._chunks.read(data, events):
                return b""
            data = self._chunks.rest
            self._chunks = None
            self.reading = _R_ENDED
        return b"" if reading is _R_DEAD else data

    # Sending

    def send_informational(self, status: int, reason: bytes, lines: Sequence[bytes]) -> bytes:
        """Frame an interim response; nothing for an HTTP/1.0 client (RFC 9110 section 15.2).

        :param lines: header lines without CRLF.
        """
        if self.writing is not _W_HEAD or not 100 <= status < 200 or status == 101:
            raise LocalProtocolError("no interim response may be sent now")
        if self.request is None or self.request.version == 10:
            return b""
        return b"\r\n".join([b"HTTP/1.1 %d %b" % (status, reason or REASONS.get(status, b"")), *lines, b"", b""])

    def send_head(
        self, status: int, reason: bytes, lines: Sequence[bytes], *, length: int | None, close: bool = False
    ) -> bytes:
        """Begin a response.

        :param reason: empty for the standard phrase.
        :param lines: header lines without CRLF, except those for framing and the connection.
        :param length: the length of the body; ``None`` if unknown. For HEAD and 304, the length that a GET would
            return.
        :param close: close the connection after this response.
        """
        if self.writing is not _W_HEAD:
            raise LocalProtocolError("the response has already begun")
        if status < 200 and status != 101:
            raise LocalProtocolError("an interim response needs send_informational()")
        out = [b"HTTP/1.1 %d %b" % (status, reason or REASONS.get(status, b"")), *lines]
        if status == 101:
            self.writing = Writing.SWITCHED
            self.keep_alive = False
            out += (b"", b"")
            return b"\r\n".join(out)
        request = self.request
        if request is None:
            # The response to something that is not a request.
            version = 11
            head_only = False
            keep_alive = False
        else:
            version = request.version
            head_only = request.method == b"HEAD"
            keep_alive = request.keep_alive and not close and not self.closing and self.reading is _R_ENDED
        # RFC 9110 section 8.6, RFC 9112 section 6.
        if length is not None and status != 204:
            out.append(b"Content-Length: %d" % length)
        if head_only or status == 304 or status == 204:
            self.writing = _W_NOTHING
        elif length is not None:
            self.unsent = length
            self.writing = _W_LENGTH
        elif version == 11:
            out.append(b"Transfer-Encoding: chunked")
            self.writing = _W_CHUNKED
        else:
            self.writing = _W_EOF
            keep_alive = False
        self.keep_alive = keep_alive
        if not keep_alive:
            out.append(b"Connection: close")
        elif version == 10:
            out.append(b"Connection: keep-alive")
        out += (b"", b"")
        return b"\r\n".join(out)

    def send_data(self, data: bytes) -> bytes:
        """Frame part of the response's body."""
        writing = self.writing
        if writing is _W_LENGTH:
            self.unsent -= len(data)
            if self.unsent < 0:
                raise LocalProtocolError("the body is longer than its Content-Length")
            return data
        if writing is _W_CHUNKED:
            return encode_chunk(data)
        if writing is _W_EOF or (writing is _W_NOTHING and not data):
            return data
        raise LocalProtocolError("no body may be sent now")

    def send_end(self, trailers: Sequence[bytes] = ()) -> bytes:
        """End the response.

        :param trailers: lines without CRLF; dropped unless the body is chunked.
        """
        writing = self.writing
        if writing is _W_HEAD or writing is _W_ENDED or writing is Writing.SWITCHED:
            raise LocalProtocolError("no response is in progress")
        if writing is _W_LENGTH and self.unsent:
            raise LocalProtocolError("the body is shorter than its Content-Length")
        self.writing = _W_ENDED
        return encode_last_chunk(trailers) if writing is _W_CHUNKED else b""

    def close_with_next_head(self) -> None:
        """Close the connection after the next response whose head has not been sent yet, and announce it there."""
        self.closing = True

    def close_after_response(self) -> None:
        """Close the connection after the current response, even if its head did not announce it."""
        self.closing = True
        if self.writing is not _W_HEAD:
            self.keep_alive = False
