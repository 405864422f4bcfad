"""Parsing of heads (RFC 9112 sections 2 to 6) and chunked bodies (section 7.1).

Requests are parsed strictly. Responses may deviate where RFC 9112 allows a recipient to accept it, and further if the
limits are ``lenient``: their framing is written anew, so no client can read them differently.

The result never depends on how the input was split. Errors carry the status for a request; the client's connection
reports all of them as 502.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Sequence
from http import HTTPStatus
from typing import Final

from pico.errors import RemoteProtocolError
from pico.wire.http1.events import (
    CHUNKED,
    END,
    LENGTH,
    NO_BODY,
    UNTIL_EOF,
    Data,
    EndOfMessage,
    Event,
    HTTP1Limits,
    RequestHead,
    ResponseHead,
)
from pico.wire.http1.headers import TOKEN, HeaderCache, is_authority

_REQUEST_LINE: Final = re.compile(rb"([!#$%&'*+\-.^_`|~0-9A-Za-z]+) ([\x21\x22\x24-\x7e\x80-\xff]+) HTTP/(\d)\.(\d)")
_STATUS_LINE: Final = re.compile(rb"HTTP/(\d)\.(\d) ([1-9]\d\d)(?: ([^\x00-\x08\x0a-\x1f\x7f]*))?")
_ABSOLUTE: Final = re.compile(rb"https?://([^/?]+)(.*)", re.IGNORECASE)
_NOT_ASCII: Final = re.compile(rb"[\x80-\xff]")
_FOLD: Final = re.compile(rb"\n[ \t]++")
_LOOSE_STATUS_LINE: Final = re.compile(rb"(?i:HTTP)/(1\.\d)[ \t]++(\d{3})(?!\d)[ \t]*+(.*)")
_CONTROL: Final = re.compile(rb"[\x01-\x08\x0b\x0c\x0e-\x1f\x7f]")
_FRAMING_NAME: Final = re.compile(rb"content-length|transfer-encoding", re.IGNORECASE)
_EMPTY_LINE: Final = re.compile(rb"(?:\A|\n)\r?\n")

#: A response may have this many times as many header lines as a request.
_MORE_IN_RESPONSES: Final = 4

#: The methods of nearly all requests.
_METHODS: Final = frozenset({b"GET", b"HEAD", b"POST", b"PUT", b"DELETE", b"OPTIONS", b"PATCH"})

#: A translation table that maps each byte that is invalid in a request target to a space.
_TARGET_BYTES: Final = bytes(byte if 0x21 <= byte < 0x7F and byte != 0x23 else 0x20 for byte in range(256))

#: The characters of a method (RFC 9110 section 5.6.2).
_METHOD_BYTES: Final = frozenset(b"!#$%&'*+-.^_`|~0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz")

#: Reason phrases (RFC 9110 section 15). Older versions of Python have other names for some.
REASONS: Final[dict[int, bytes]] = {int(status): status.phrase.encode() for status in HTTPStatus} | {
    413: b"Content Too Large",
    414: b"URI Too Long",
    416: b"Range Not Satisfiable",
    422: b"Unprocessable Content",
}

#: Version, status and reason of the status lines of nearly all responses.
_COMMON_STATUS_LINES: Final = {
    b"HTTP/1.1 %d %b" % (status, reason): (11, status, reason) for status, reason in REASONS.items()
}


def parse_request(head: bytes, cache: HeaderCache, limits: HTTP1Limits) -> RequestHead:
    """Parse a request line and header lines, separated by CRLF.

    :raises RemoteProtocolError: with the status to respond with.
    """
    line, _, section = head.partition(b"\r\n")
    if len(line) > limits.start_line:
        raise RemoteProtocolError(414, "request line too long")
    method, target, version = _parse_request_line(line)
    return make_request(method, target, version, section, cache, limits)


def make_request(
    method: bytes, target: bytes, version: int, section: bytes, cache: HeaderCache, limits: HTTP1Limits
) -> RequestHead:
    """Validate a request of any HTTP version, and return its head.

    :param section: the header lines, separated by CRLF.
    :raises RemoteProtocolError: with the status to respond with.
    """
    fields = cache.fields(section, limits.headers)
    if fields.chunked and version == 10:
        # RFC 9112 section 6.1.
        raise RemoteProtocolError(400, "Transfer-Encoding in HTTP/1.0")
    host = fields.host
    if host is None:
        if fields.host_fault:
            raise RemoteProtocolError(400, fields.host_fault)
        if version == 11 and not limits.hostless:
            raise RemoteProtocolError(400, "missing Host header")
    path = target
    if target[0] != 0x2F:
        path, host = _parse_target(method, target, host)
    if fields.expect is not None and fields.expect.lower() != b"100-continue":
        raise RemoteProtocolError(417, "unknown expectation")
    return RequestHead(method, target, path, version, host, fields)


def _parse_request_line(line: bytes) -> tuple[bytes, bytes, int]:
    """Return method, target and version (RFC 9112 section 3)."""
    # The fast path for nearly all lines; the regular expression is slower.
    words = line.split(b" ")
    if len(words) == 3 and words[2] == b"HTTP/1.1" and words[0] in _METHODS:
        target = words[1]
        if target and target.translate(_TARGET_BYTES) == target:
            return words[0], target, 11
    match = _REQUEST_LINE.fullmatch(line)
    if match is None:
        raise RemoteProtocolError(400, "malformed request line")
    method, target, major, minor = match.groups()
    if major != b"1":
        raise RemoteProtocolError(505, "HTTP version not supported")
    if target[0] == 0x2F:
        target = encode_target(target)
    return method, target, 10 if minor == b"0" else 11


def _parse_target(method: bytes, target: bytes, host: bytes | None) -> tuple[bytes, bytes | None]:
    """Return path and host for a target that is not in origin-form (RFC 9112 section 3.2)."""
    if method == b"CONNECT":
        if b":" not in target or not is_authority(target):
            raise RemoteProtocolError(400, "malformed target of CONNECT")
        return target, host
    if target == b"*" and method == b"OPTIONS":
        return target, host
    match = _ABSOLUTE.fullmatch(target)
    if match is None or not is_authority(match.group(1)) or match.group(1).startswith(b":"):
        raise RemoteProtocolError(400, "malformed request target")
    authority, path = match.groups()
    if not path:
        path = b"*" if method == b"OPTIONS" else b"/"
    elif path[0] == 0x3F:
        path = b"/" + path
    # RFC 9112 section 3.2.2: the target's authority replaces the Host header.
    return encode_target(path), authority


def encode_target(path: bytes) -> bytes:
    """Percent-encode non-ASCII bytes, because some clients send raw UTF-8."""
    return _NOT_ASCII.sub(lambda match: b"%%%02X" % match[0][0], path)


def parse_response(
    head: bytes, cache: HeaderCache, limits: HTTP1Limits, method: bytes, upgrading: bool
) -> ResponseHead:
    """Parse a status line and header lines, separated by CRLF. See :func:`repair_response` for tolerated deviations.

    :param method: the request's method, which determines whether the response has a body.
    :param upgrading: whether the request asked for an upgrade, so that a 101 is allowed.
    :raises RemoteProtocolError: if the response is invalid.
    """
    line, _, section = head.partition(b"\r\n")
    start = _COMMON_STATUS_LINES.get(line) or _parse_status_line(line, limits)
    return make_response(start, section, cache, limits, method, upgrading)


def make_response(
    start: tuple[int, int, bytes],
    section: bytes,
    cache: HeaderCache,
    limits: HTTP1Limits,
    method: bytes,
    upgrading: bool,
) -> ResponseHead:
    """Validate a response of any HTTP version, and return its head; see :func:`parse_response`.

    :param start: version, status and reason.
    """
    version, status, reason = start
    fields = cache.fields(section, limits.headers * _MORE_IN_RESPONSES)
    if fields.chunked and version == 10:
        # RFC 9112 section 6.1.
        raise RemoteProtocolError(400, "Transfer-Encoding in HTTP/1.0")
    upgrade = fields.upgrade if status == 101 else None
    if status == 101 and (not upgrading or upgrade is None):
        raise RemoteProtocolError(502, "101 without a requested upgrade")
    keep_alive = version == 11 if fields.keep_alive is None else fields.keep_alive
    # RFC 9112 section 6.3.
    content_length = 0
    if status < 200 or status == 204 or status == 304 or method == b"HEAD":
        framing = NO_BODY
        if status == 204 and (fields.chunked or fields.content_length > 0):
            # The head ends the response, but the server may send a body all the same.
            keep_alive = False
    elif fields.chunked:
        framing = CHUNKED
    elif fields.content_length >= 0:
        framing = LENGTH
        content_length = fields.content_length
    else:
        framing = UNTIL_EOF
        keep_alive = False
    return ResponseHead(status, reason, version, framing, content_length, keep_alive, upgrade, fields)


def _parse_status_line(line: bytes, limits: HTTP1Limits) -> tuple[int, int, bytes]:
    """Return version, status and reason (RFC 9112 section 4)."""
    match = _STATUS_LINE.fullmatch(line) if len(line) <= limits.start_line else None
    if match is None:
        raise RemoteProtocolError(502, "malformed status line")
    major, minor, code, reason = match.groups()
    if major != b"1":
        raise RemoteProtocolError(502, "HTTP version not supported")
    return (10 if minor == b"0" else 11), int(code), reason or b""


def repair_response(head: bytes) -> bytes:
    """Make a response head valid if it only breaks rules that its recipient may forgive.

    - Lines end with LF (RFC 9112 section 2.2), are folded (section 5.2), or have white space before the colon (5.1).
    - Equal lengths, a length beside chunks, chunks in HTTP/1.0, or the coding identity (sections 6.1 and 6.3).
    - Options of Connection that are not names; they are ignored.

    The connection must not be reused after such a response.
    """
    start, _, section = head.replace(b"\r\n", b"\n").partition(b"\n")
    lines: list[bytes] = []
    lengths: set[bytes] = set()
    chunked = False
    for line in _FOLD.sub(b" ", section).split(b"\n"):
        name, colon, value = line.partition(b":")
        name = name.rstrip(b" \t")
        role = name.lower()
        value = value.strip(b" \t")
        if role == b"content-length":
            for length in value.split(b","):
                length = length.strip(b" \t")
                if length not in lengths:
                    lengths.add(length)
                    lines.append(b"Content-Length: " + length)
            continue
        if role == b"connection":
            value = b",".join(option for option in value.split(b",") if TOKEN.fullmatch(option.strip(b" \t")))
        elif role == b"transfer-encoding":
            if value.lower() == b"identity":
                continue
            chunked = True
        lines.append(name + colon + b" " + value if colon else line)
    if chunked:
        start = start.replace(b"HTTP/1.0 ", b"HTTP/1.1 ", 1)
        lines = [line for line in lines if not line.startswith(b"Content-Length: ")]
    return b"\r\n".join([start, *lines])


def repair_lines(head: bytes) -> bytes:
    """Repair the flaws in a response head that browsers forgive, before :func:`repair_response` repairs the others.

    - The status line follows an empty line, is in lower case, or has too many or too few spaces.
    - Lines end with several CRs.
    - Control characters become spaces (RFC 9110 section 5.5), and lines that are not headers are dropped.

    A line stays invalid if it may concern the framing, or if it has a NUL or a CR that others take for its end.
    """
    start, *others = [line.rstrip(b"\r") for line in head.removeprefix(b"\r\n").removeprefix(b"\n").split(b"\n")]
    match = _LOOSE_STATUS_LINE.fullmatch(_CONTROL.sub(b" ", start))
    lines = [start if match is None else b"HTTP/%b %b %b" % match.groups()]
    for line in _FOLD.sub(b" ", b"\n".join(others)).split(b"\n") if others else others:
        name, colon, _ = line.partition(b":")
        if not line:
            raise RemoteProtocolError(502, "CR without LF")  # It is unclear whether the head ends here.
        if b"\r" in line or b"\0" in line or _FRAMING_NAME.search(name) is not None:
            lines.append(line)
        elif colon and TOKEN.fullmatch(name.rstrip(b" \t")) is not None:
            lines.append(_CONTROL.sub(b" ", line))
    return b"\n".join(lines)


def _line_ending_fault(
    data: bytes | bytearray, start: int, lf_allowed: bool = False, crs_allowed: bool = False
) -> tuple[int, str] | None:
    """Find the first line ending other than CRLF (RFC 9112 section 2.2).

    :param start: where to begin; earlier bytes have been checked.
    :param lf_allowed: whether LF alone may end a line.
    :param crs_allowed: whether several CRs may precede the LF.
    :return: the position of the offending byte and a description of the error, or ``None``.
    """
    bare_lf = -1 if lf_allowed else data.find(b"\n", start)
    while bare_lf > 0 and data[bare_lf - 1] == 0x0D:
        bare_lf = data.find(b"\n", bare_lf + 1)
    position = data.find(b"\r", max(0, start - 1), None if bare_lf < 0 else bare_lf)
    while 0 <= position < len(data) - 1:
        if data[position + 1] != 0x0A and not (crs_allowed and data[position + 1] == 0x0D):
            return position + 1, "CR without LF"
        position = data.find(b"\r", position + 1, None if bare_lf < 0 else bare_lf)
    return None if bare_lf < 0 else (bare_lf, "line not ended by CRLF")


class HeadBuffer:
    """Buffers bytes until a message head is complete, without copying or rescanning earlier bytes.

    :ivar part: the incomplete head.
    :ivar ended_by_crlf: whether the last line of the last head, and the empty line after it, ended with CRLF.
    """

    __slots__ = (
        "_lenient",
        "_max_bytes",
        "_max_line",
        "_of_requests",
        "_scanned",
        "_skipped_line",
        "ended_by_crlf",
        "part",
    )

    def __init__(self, limits: HTTP1Limits, of_requests: bool) -> None:
        """:param of_requests: whether these are heads of requests rather than responses."""
        self._lenient = limits.lenient
        self._max_bytes = limits.header_bytes
        self._max_line = limits.start_line
        self._of_requests = of_requests
        self._scanned = 0
        self._skipped_line = False
        self.ended_by_crlf = True
        self.part = bytearray()

    def whole(self, data: bytes) -> tuple[bytes, bytes]:
        """Split ``data`` into a complete head and the remaining bytes. This is the fast path for heads that arrive
        whole.

        If the returned head is empty, the caller must use :meth:`take` instead.
        """
        if self.part or self._skipped_line or data[0] == 0x0D:
            return b"", data
        head, end, rest = data.partition(b"\r\n\r\n")
        return (head, rest) if end and len(head) <= self._max_bytes - 4 else (b"", data)

    def take(self, data: bytes) -> tuple[bytes, bytes] | None:
        """Append bytes to the buffer, and extract the head if it is now complete.

        :return: a complete head without its empty line, and what follows it.
        :raises RemoteProtocolError: for a head that is too large, or a line that does not end properly.
        """
        part = self.part
        seen: bytes | bytearray = data
        if part:
            part += data
            seen = part
        if self._of_requests:
            if seen[0] == 0x0D and not self._skipped_line:
                # RFC 9112 section 2.2: ignore an empty line before a request.
                if len(seen) == 1:
                    part += data
                    return None
                if seen[1] == 0x0A:
                    self._skipped_line = True
                    rest = bytes(seen[2:])
                    part.clear()
                    return self.take(rest) if rest else None
            found = seen.find(b"\r\n\r\n", self._scanned)
            end = found + 4
        else:
            # RFC 9112 section 2.2: LF alone may end a line.
            found = seen.find(b"\n\r\n", self._scanned)
            end = found + 3
            bare = seen.find(b"\n\n", self._scanned, found + 1 if found >= 0 else len(seen))
            if bare >= 0:
                found = bare
                end = bare + 2
            if found > 0 and seen[found - 1] == 0x0D:
                found -= 1
            self.ended_by_crlf = end - found == 4
        if found >= 0 and end <= self._max_bytes:
            if part:
                data = bytes(part)
                part.clear()
            self._scanned = 0
            self._skipped_line = False
            return data[:found], data[end:]
        fault = self.fault(seen, self._scanned)
        if fault is not None:
            raise fault
        if not part:
            part += data
        self._scanned = max(0, len(part) - 3)
        return None

    def fault(self, data: bytes | bytearray, start: int = 0, complete: bool = False) -> RemoteProtocolError | None:
        """Return the earliest error in an unparsed head, so that the reported error does not depend on how input was
        split.

        :param start: where to begin; earlier bytes have been checked.
        :param complete: whether this is a head that :meth:`take` returned.
        """
        requests = self._of_requests
        max_line = self._max_line
        faults: list[tuple[int, int, str]] = []
        ending = _line_ending_fault(data, start, lf_allowed=not requests, crs_allowed=self._lenient and not requests)
        if ending is not None:
            faults.append((ending[0], 400, ending[1]))
        if not complete and len(data) >= self._max_bytes:
            faults.append((self._max_bytes - 1, 431, "head too large"))
        if requests and data and data[0] not in _METHOD_BYTES:
            # Respond at once, for example to a TLS handshake, which has no end of line to wait for.
            faults.append((0, 400, "malformed request line"))
        if len(data) > max_line + 1 >= start and data.find(b"\r\n" if requests else b"\n", 0, max_line + 2) < 0:
            faults.append((max_line + 1, 414, "request line too long" if requests else "status line too long"))
        if not faults:
            return None
        _, status, reason = min(faults)
        return RemoteProtocolError(status, reason)


# chunk-size [ chunk-ext ]. Extensions are ignored, so only their characters are checked.
_CHUNK_LINE: Final = re.compile(rb"([0-9A-Fa-f]{1,15})(?:[ \t]*;[^\x00-\x08\x0a-\x1f\x7f]*)?")
# Some servers pad the size with spaces.
_CHUNK_LINE_OF_RESPONSE: Final = re.compile(rb"([0-9A-Fa-f]{1,15})[ \t]*+(?:;[^\x00-\x08\x0a-\x1f\x7f]*+)?")

#: Maps the size lines of small chunks to their sizes. This is a fast path: one read may contain very many such chunks,
#: and other clients wait while they are parsed.
_SMALL_SIZES: Final = {b"%x" % size: size for size in range(1, 1024)}

#: Chunks of up to ``_TINY`` bytes are decoded in batches of ``_BATCH`` bytes.
_TINY: Final = 16
_BATCH: Final = 8192

#: Fields that are not allowed as trailers (RFC 9110 section 6.5.1), besides those with a role.
_NOT_IN_TRAILERS: Final = frozenset(
    b"authorization cache-control content-encoding content-range content-type cookie keep-alive max-forwards"
    b" proxy-authorization set-cookie te trailer".split()
)


class _Expect(enum.Enum):
    SIZE = "the line with a chunk's size"
    LOOSE_SIZE = "the line with a chunk's size, which may end with LF alone"
    DATA = "a chunk's data"
    END = "the CRLF after a chunk"
    TRAILERS = "the trailers"


_SIZE: Final = _Expect.SIZE
_LOOSE_SIZE: Final = _Expect.LOOSE_SIZE
_DATA: Final = _Expect.DATA
_END: Final = _Expect.END
_TRAILERS: Final = _Expect.TRAILERS


class ChunkedReader:
    """Decodes one chunked body (RFC 9112 section 7.1).

    :ivar rest: an incomplete line; after the end of the body, what follows it.
    :ivar repaired: whether a line has ended with LF alone, so that the connection must not be reused.
    """

    __slots__ = ("_cache", "_expect", "_left", "_limits", "_of_request", "_scanned", "repaired", "rest")

    def __init__(self, cache: HeaderCache, limits: HTTP1Limits, of_request: bool) -> None:
        """:param of_request: whether this is the body of a request rather than a response."""
        self._cache = cache
        self._limits = limits
        self._expect = _SIZE
        self._left = 0
        self._of_request = of_request
        self._scanned = 0
        self.repaired = False
        self.rest = b""

    @property
    def _lenient(self) -> bool:
        return self._limits.lenient and not self._of_request

    def read(self, data: bytes, events: list[Event]) -> bool:
        """Decode bytes and append to ``events``. The data of all chunks in one call is joined into a single event.

        :return: whether the body has ended.
        :raises RemoteProtocolError: for malformed chunks or trailers.
        """
        if self.rest:
            data = self.rest + data
            self.rest = b""
        pieces: list[bytes] = []
        try:
            position = self._read_chunks(data, pieces)
        finally:
            if pieces:
                events.append(Data(b"".join(pieces)))
        return position < len(data) and self._read_trailers(data[position:], events)

    def _read_chunks(self, data: bytes, pieces: list[bytes]) -> int:
        """Append chunk data to ``pieces``. Return the offset of the trailers, or ``len(data)`` if they have not
        begun.
        """
        position = 0
        end = len(data)
        batches = True
        while position < end:
            expect = self._expect
            if expect is _DATA:
                stop = position + self._left
                if stop > end:
                    pieces.append(data[position:] if position else data)
                    self._left = stop - end
                    return end
                pieces.append(data[position:stop])
                position = stop
                self._expect = _END
            elif expect is _END:
                if not b"\r\n".startswith(data[position : position + 2]):
                    if data[position] != 0x0A or not self._lenient:
                        raise RemoteProtocolError(400, "chunk longer than its size")
                    position += 1
                    self.repaired = True
                    self._expect = _LOOSE_SIZE
                    continue
                if end - position < 2:
                    self.rest = data[position:]
                    return end
                position += 2
                self._expect = _SIZE
            elif expect is _SIZE:
                found = data.find(b"\r\n", position)
                if found < 0 or found - position > self._limits.chunk_line:
                    if self._lenient:
                        self._expect = _LOOSE_SIZE
                        continue
                    self._keep(data[position:])
                    if len(self.rest) > self._limits.chunk_line + 1:
                        raise RemoteProtocolError(400, "chunk extension too long")
                    return end
                self._scanned = 0
                size = _SMALL_SIZES.get(data[position:found], 0)
                if batches and 0 < size <= _TINY:
                    length = _read_tiny(data[position : position + _BATCH], pieces)
                    position += length
                    batches = length > 0
                    if batches:
                        continue
                if size and data.startswith(b"\r\n", found + 2 + size):
                    pieces.append(data[found + 2 : found + 2 + size])
                    position = found + size + 4
                    continue
                pattern = _CHUNK_LINE if self._of_request else _CHUNK_LINE_OF_RESPONSE
                match = pattern.fullmatch(data, position, found)
                if match is None:
                    if self._lenient:
                        self._expect = _LOOSE_SIZE
                        continue
                    fault = _line_ending_fault(data[position : found + 2], 0)
                    raise RemoteProtocolError(400, fault[1] if fault else "malformed chunk size")
                self._left = int(match.group(1), 16)
                position = found + 2
                self._expect = _DATA if self._left else _TRAILERS
            elif expect is _TRAILERS:
                break
            else:
                position = self._read_loose_size(data, position)
        return position

    def _read_loose_size(self, data: bytes, position: int) -> int:
        """Read a size line that may end with LF alone, and return the offset after it."""
        most = self._limits.chunk_line
        line, end, _ = data[position : position + most + 2].partition(b"\n")
        if len(line.removesuffix(b"\r")) > most:
            raise RemoteProtocolError(400, "chunk extension too long")
        if not end:
            self.rest = line
            return len(data)
        match = _CHUNK_LINE_OF_RESPONSE.fullmatch(line.removesuffix(b"\r"))
        if match is None:
            raise RemoteProtocolError(400, "malformed chunk size")
        if not line.endswith(b"\r"):
            self.repaired = True
        self._left = int(match.group(1), 16)
        self._expect = _DATA if self._left else _TRAILERS
        return position + len(line) + 1

    def _keep(self, part: bytes) -> None:
        """Buffer incomplete lines until more data arrives. Raise an error if they already contain a bad line ending."""
        fault = _line_ending_fault(part, self._scanned, self._lenient)
        if fault:
            raise RemoteProtocolError(400, fault[1])
        self._scanned = max(0, len(part) - 1)
        self.rest = part

    def _read_trailers(self, data: bytes, events: list[Event]) -> bool:
        """Read the trailer section (RFC 9112 section 7.1.2), which ends with an empty line."""
        if data.startswith(b"\r\n"):
            self.rest = data[2:]
            events.append(END)
            return True
        limits = self._limits
        empty = _EMPTY_LINE.search(data) if self._lenient else None
        if empty is not None:
            strict = data[: empty.end()].replace(b"\r\n", b"\n").replace(b"\n", b"\r\n")
            if len(strict) > empty.end():
                self.repaired = True
                return self._read_trailers(strict + data[empty.end() :], events)
        found = data.find(b"\r\n\r\n")
        if found < 0 or found > limits.trailer_bytes:
            self._keep(data)
            if len(data) > limits.trailer_bytes + 3:
                raise RemoteProtocolError(431, "trailers too large")
            return False
        try:
            events.append(make_trailers(data[:found].split(b"\r\n"), self._cache, limits, self._of_request))
        except RemoteProtocolError as error:
            fault = _line_ending_fault(data[: found + 4], 0)
            raise RemoteProtocolError(400, fault[1]) if fault else error from None
        self.rest = data[found + 4 :]
        return True


def _read_tiny(data: bytes, pieces: list[bytes]) -> int:
    """Decode a batch of complete chunks whose data contains no CRLF.

    :return: the number of bytes consumed; 0 if the chunks must be decoded one by one.
    """
    lines = data.split(b"\r\n")
    del lines[(len(lines) - 1) // 2 * 2 :]  # what is incomplete
    chunks = lines[1::2]
    if list(map(_SMALL_SIZES.get, lines[::2])) != list(map(len, chunks)):
        return 0
    pieces.extend(chunks)
    return sum(map(len, lines)) + 2 * len(lines)


def make_trailers(lines: Sequence[bytes], cache: HeaderCache, limits: HTTP1Limits, of_request: bool) -> EndOfMessage:
    """Validate the trailers of any HTTP version. Forbidden trailers are dropped from a response.

    :param of_request: whether the message is a request.
    :raises RemoteProtocolError: if trailers are malformed or too many, or if a request has a forbidden trailer.
    """
    if len(lines) > limits.trailers:
        raise RemoteProtocolError(431, "too many trailers")
    trailers = [cache.header(line) for line in lines]
    allowed = [header for header in trailers if not header.role and header.name not in _NOT_IN_TRAILERS]
    if of_request and len(allowed) < len(trailers):
        name = next(header.name for header in trailers if header not in allowed).decode()
        raise RemoteProtocolError(400, f"{name} is not allowed as a trailer")
    return EndOfMessage(allowed)


def encode_chunk(data: bytes) -> bytes:
    """Encode body data as a chunk. Empty data yields no bytes, because an empty chunk would end the body."""
    return b"%x\r\n%b\r\n" % (len(data), data) if data else b""


def encode_last_chunk(trailers: Sequence[bytes]) -> bytes:
    """Encode the last chunk, which ends a chunked body, followed by the trailers.

    :param trailers: lines without CRLF.
    """
    return b"\r\n".join([b"0", *trailers, b"", b""]) if trailers else b"0\r\n\r\n"
