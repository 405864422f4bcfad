"""The client's side of a connection: frames requests and parses responses, one after the other."""

from __future__ import annotations

import enum
from collections.abc import Sequence
from typing import Final

from pico.errors import LocalProtocolError, RemoteProtocolError
from pico.wire.events import Failed
from pico.wire.http1.events import CHUNKED, DEFAULT_LIMITS, END, UNTIL_EOF, Data, Event, HTTP1Limits, ResponseHead
from pico.wire.http1.headers import HeaderCache
from pico.wire.http1.parser import (
    ChunkedReader,
    HeadBuffer,
    encode_chunk,
    encode_last_chunk,
    parse_response,
    repair_lines,
    repair_response,
)


class Reading(enum.Enum):
    """The states of the receiving side of an HTTP/1 client connection: which part of a response is expected next."""

    IDLE = "nothing; no request is in progress"
    HEAD = "a response head"
    LENGTH = "a body with a Content-Length"
    CHUNKED = "a chunked body"
    EOF = "a body that ends with the connection"
    SWITCHED = "nothing; the connection has switched protocols"
    DEAD = "nothing, after an error or the end of the connection"


class Writing(enum.Enum):
    """The states of the sending side of an HTTP/1 client connection: which part of a request may be sent next."""

    HEAD = "a request head"
    LENGTH = "a body with a Content-Length"
    CHUNKED = "a chunked body"


_R_IDLE: Final[Reading] = Reading.IDLE
_R_HEAD: Final[Reading] = Reading.HEAD
_R_LENGTH: Final[Reading] = Reading.LENGTH
_R_CHUNKED: Final[Reading] = Reading.CHUNKED
_R_EOF: Final[Reading] = Reading.EOF
_R_SWITCHED: Final[Reading] = Reading.SWITCHED
_R_DEAD: Final[Reading] = Reading.DEAD
_W_HEAD: Final[Writing] = Writing.HEAD
_W_LENGTH: Final[Writing] = Writing.LENGTH
_W_CHUNKED: Final[Writing] = Writing.CHUNKED

#: Methods whose requests have a Content-Length even without a body (RFC 9110 section 8.6).
WITH_LENGTH: Final = frozenset({b"POST", b"PUT", b"PATCH"})


class ClientConnection:
    """Serializes requests and parses their responses on one HTTP/1 connection.

    Its state is public, but only changes here.

    :ivar keep_alive: whether both sides have agreed so far to reuse the connection; see :attr:`reusable`.
    :ivar unsent: the bytes of the request body that remain to be sent, according to its Content-Length.
    :ivar upgrading: whether the request asks for another protocol.
    """

    __slots__ = (
        "_cache",
        "_chunks",
        "_head",
        "_interim",
        "_left",
        "_leftover",
        "_limits",
        "_method",
        "keep_alive",
        "reading",
        "unsent",
        "upgrading",
        "writing",
    )

    def __init__(self, cache: HeaderCache, limits: HTTP1Limits = DEFAULT_LIMITS) -> None:
        self._cache = cache
        self._limits = limits
        self._head = HeadBuffer(limits, of_requests=False)
        self._chunks: ChunkedReader | None = None
        self._interim = 0
        self._left = 0
        self._leftover = b""
        self._method = b""
        self.keep_alive = True
        self.reading = _R_IDLE
        self.unsent = 0
        self.upgrading = False
        self.writing = _W_HEAD

    @property
    def reusable(self) -> bool:
        """Whether another request may be sent: the last exchange has ended, and both sides keep the connection."""
        return self.keep_alive and self.reading is _R_IDLE and self.writing is _W_HEAD

    # Sending

    def send_request(
        self,
        method: bytes,
        target: bytes,
        lines: Sequence[bytes],
        *,
        length: int | None = 0,
        close: bool = False,
        upgrade: bytes | None = None,
    ) -> bytes:
        """Begin a request; :meth:`send_end` ends it, even if it has no body.

        :param lines: header lines without CRLF, except those for framing and the connection.
        :param length: the length of the body; ``None`` if unknown.
        :param close: ask the server to close the connection after the response.
        :param upgrade: the protocol to ask for.
        """
        if not self.reusable:
            raise LocalProtocolError("another exchange is in progress, or the connection closes after it")
        out = [b"%b %b HTTP/1.1" % (method, target), *lines]
        if length is None:
            out.append(b"Transfer-Encoding: chunked")
            self.writing = _W_CHUNKED
        else:
            if length or method in WITH_LENGTH:
                out.append(b"Content-Length: %d" % length)
            self.writing = _W_LENGTH
            self.unsent = length
        if upgrade is not None:
            out += (b"Connection: Upgrade", b"Upgrade: " + upgrade)
        elif close:
            out.append(b"Connection: close")
            self.keep_alive = False
        self._method = method
        self.upgrading = upgrade is not None
        self._interim = 0
        self.reading = _R_HEAD
        out += (b"", b"")
        return b"\r\n".join(out)

    def send_data(self, data: bytes) -> bytes:
        """Frame part of the request's body."""
        writing = self.writing
        if writing is _W_CHUNKED:
            return encode_chunk(data)
        if writing is _W_HEAD:
            raise LocalProtocolError("no request is in progress")
        self.unsent -= len(data)
        if self.unsent < 0:
            raise LocalProtocolError("the body is longer than its Content-Length")
        return data

    def send_end(self, trailers: Sequence[bytes] = ()) -> bytes:
        """End the request.

        :param trailers: lines without CRLF; dropped unless the body is chunked.
        """
        writing = self.writing
        if writing is _W_HEAD:
            raise LocalProtocolError("no request is in progress")
        if writing is _W_LENGTH and self.unsent:
            raise LocalProtocolError("the body is shorter than its Content-Length")
        self.writing = _W_HEAD
        return encode_last_chunk(trailers) if writing is _W_CHUNKED else b""

    def take_leftover(self) -> bytes:
        """Return the bytes that were received after the head of a 101 response."""
        if self.reading is not _R_SWITCHED:
            raise LocalProtocolError("the connection has not switched protocols")
        leftover = self._leftover
        self._leftover = b""
        return leftover

    # Receiving

    def receive_data(self, data: bytes) -> list[Event]:
        """Parse bytes from the server, split anywhere."""
        events: list[Event] = []
        try:
            while data:
                if self.reading is _R_HEAD:
                    data = self._read_head(data, events)
                else:
                    data = self._read_body(data, events)
        except RemoteProtocolError as error:
            self._end()
            events.append(Failed(RemoteProtocolError(502, error.reason)))
        return events

    def receive_eof(self) -> list[Event]:
        """Handle EOF from the server. EOF completes a close-delimited body, and is an error in any other unfinished
        response.
        """
        reading = self.reading
        if reading is _R_DEAD or reading is _R_SWITCHED:
            return []
        self._end()
        if reading is _R_EOF:
            return [END]
        if reading is _R_IDLE:
            return []
        return [Failed(RemoteProtocolError(502, "response ended early"))]

    def _end(self) -> None:
        self.reading = _R_DEAD
        self._head.part.clear()
        self.keep_alive = False

    def _read_head(self, data: bytes, events: list[Event]) -> bytes:
        """Parse a response head from ``data``, and return the remaining bytes."""
        head: ResponseHead | None = None
        whole, rest = self._head.whole(data)
        if whole:
            try:
                # This fails if LF alone ends a line, so no earlier empty line can be missed.
                head = parse_response(whole, self._cache, self._limits, self._method, self.upgrading)
            except RemoteProtocolError:
                pass  # it may be valid if read more carefully
        if head is None:
            taken = self._head.take(data)
            if taken is None:
                return b""
            raw, rest = taken
            head = self._parse_head(raw)
        if head.informational:
            self._interim += 1
            if self._interim > self._limits.interim:
                raise RemoteProtocolError(502, "too many interim responses")
            events.append(head)
            return rest
        events.append(head)
        if not head.keep_alive:
            self.keep_alive = False
        framing = head.framing
        if head.status == 101:
            self.reading = _R_SWITCHED
            self.keep_alive = False
        elif framing is CHUNKED:
            self._chunks = ChunkedReader(self._cache, self._limits, of_request=False)
            self.reading = _R_CHUNKED
        elif framing is UNTIL_EOF:
            self.reading = _R_EOF
        elif head.content_length:
            if len(rest) == head.content_length:
                # Most responses are small and arrive whole.
                self.reading = _R_IDLE
                events += (Data(rest), END)
                return b""
            self._left = head.content_length
            self.reading = _R_LENGTH
        else:
            self.reading = _R_IDLE
            events.append(END)
        return rest

    def _parse_head(self, raw: bytes) -> ResponseHead:
        """Parse a response head, repairing it if necessary. The connection is not reused after a repaired head."""
        if not self._head.ended_by_crlf:
            self.keep_alive = False
        try:
            return parse_response(raw, self._cache, self._limits, self._method, self.upgrading)
        except RemoteProtocolError:
            self.keep_alive = False
            try:
                raw = repair_response(repair_lines(raw) if self._limits.lenient else raw)
                return parse_response(raw, self._cache, self._limits, self._method, self.upgrading)
            except RemoteProtocolError as error:
                raise self._head.fault(raw + b"\r\n\r\n", complete=True) or error from None

    def _read_body(self, data: bytes, events: list[Event]) -> bytes:
        """Parse body bytes from ``data``, and return the bytes that follow the body."""
        reading = self.reading
        if reading is _R_LENGTH:
            left = self._left
            self._left = left - len(data)
            if self._left > 0:
                events.append(Data(data))
                return b""
            self.reading = _R_IDLE
            events.append(Data(data[:left]))
            events.append(END)
            return data[left:]
        if reading is _R_CHUNKED and self._chunks is not None:
            if not self._chunks.read(data, events):
                return b""
            rest = self._chunks.rest
            if self._chunks.repaired:
                self.keep_alive = False
            self._chunks = None
            self.reading = _R_IDLE
            return rest
        if reading is _R_IDLE:
            raise RemoteProtocolError(502, "unsolicited response")
        if reading is _R_EOF:
            events.append(Data(data))
        elif reading is _R_SWITCHED:
            self._leftover += data
        return b""
