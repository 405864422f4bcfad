"""The events of HTTP/1 client and server connections. Treat them as read-only; they are not frozen, for speed."""

from __future__ import annotations

import enum
from dataclasses import dataclass
from typing import Final

from pico.wire.events import Failed, Value
from pico.wire.http1.headers import Fields, Header


class Framing(enum.Enum):
    """How the end of a body is found (RFC 9112 section 6.3)."""

    NONE = "no body"
    LENGTH = "Content-Length"
    CHUNKED = "chunks"
    EOF = "end of connection"


#: Constants are faster than the attributes of an enumeration.
NO_BODY: Final[Framing] = Framing.NONE
LENGTH: Final[Framing] = Framing.LENGTH
CHUNKED: Final[Framing] = Framing.CHUNKED
UNTIL_EOF: Final[Framing] = Framing.EOF


class RequestHead(Value):
    """A request line and its headers.

    :ivar target: the request target as it was received.
    :ivar path: the target in origin-form, or ``*``; for CONNECT the authority. Bytes that are not ASCII are encoded.
    :ivar version: 10 or 11; later minor versions count as 11.
    :ivar host: the authority of an absolute target, otherwise the Host header, if there is one.
    :ivar content_length: 0 unless ``framing`` is LENGTH.
    :ivar keep_alive: whether the client may send another request.
    :ivar upgrade: the value of Upgrade, if Connection names it.
    :ivar connection_options: see :class:`pico.wire.http1.headers.Fields`.
    :ivar fields: the header section, shared with other messages.
    """

    __match_args__ = ("method", "target", "path", "version", "host", "fields")
    __slots__ = (
        *__match_args__,
        "connection_options",
        "content_length",
        "framing",
        "headers",
        "keep_alive",
        "upgrade",
    )

    def __init__(
        self, method: bytes, target: bytes, path: bytes, version: int, host: bytes | None, fields: Fields
    ) -> None:
        self.method = method
        self.target = target
        self.path = path
        self.version = version
        self.host = host
        self.fields = fields
        self.headers: list[Header] = fields.headers
        self.connection_options: frozenset[bytes] | None = fields.connection_options
        self.framing = NO_BODY
        self.content_length = 0
        if fields.chunked:
            self.framing = CHUNKED
        elif fields.content_length > 0:
            self.framing = LENGTH
            self.content_length = fields.content_length
        keep_alive = fields.keep_alive
        self.keep_alive: bool = version == 11 if keep_alive is None else keep_alive
        self.upgrade: bytes | None = fields.upgrade if version == 11 else None

    def copy(self) -> RequestHead:
        """Return a copy that shares this head's headers, and whose attributes can be changed without affecting this
        head.
        """
        head = RequestHead(self.method, self.target, self.path, self.version, self.host, self.fields)
        head.framing = self.framing
        return head


class ResponseHead(Value):
    """A status line and its headers. Interim responses (1xx except 101) precede the final one.

    :ivar informational: whether another head follows for the same request.
    :ivar keep_alive: whether the server accepts another request.
    :ivar upgrade: the protocol that a 101 switches to.
    """

    __match_args__ = ("status", "reason", "version", "framing", "content_length", "keep_alive", "upgrade", "fields")
    __slots__ = (*__match_args__, "connection_options", "headers", "informational")

    def __init__(
        self,
        status: int,
        reason: bytes,
        version: int,
        framing: Framing,
        content_length: int,
        keep_alive: bool,
        upgrade: bytes | None,
        fields: Fields,
    ) -> None:
        self.status = status
        self.reason = reason
        self.version = version
        self.framing = framing
        self.content_length = content_length
        self.keep_alive = keep_alive
        self.upgrade = upgrade
        self.fields = fields
        self.headers: list[Header] = fields.headers
        self.connection_options: frozenset[bytes] | None = fields.connection_options
        self.informational = status < 200 and status != 101


class Data(Value):
    """Part of a body; where it was split has no meaning."""

    __match_args__ = ("data",)
    __slots__ = __match_args__

    def __init__(self, data: bytes) -> None:
        self.data = data


class EndOfMessage(Value):
    """The message is complete."""

    __match_args__ = ("trailers",)
    __slots__ = __match_args__

    def __init__(self, trailers: list[Header]) -> None:
        self.trailers = trailers


#: The end of a message without trailers, shared by all of them.
END: Final = EndOfMessage([])

Event = RequestHead | ResponseHead | Data | EndOfMessage | Failed


@dataclass(frozen=True)
class HTTP1Limits:
    """The size limits for HTTP/1 messages, in bytes unless stated otherwise. The defaults are safe for a public port.

    :ivar start_line: the request line (else 414) or status line.
    :ivar header_bytes: a head, from its start line to the empty line (else 431).
    :ivar headers: header lines in a request head (else 431). A response may have four times as many.
    :ivar chunk_line: a chunk's size with its extensions.
    :ivar trailer_bytes: all trailers of a body.
    :ivar trailers: trailer lines.
    :ivar interim: 1xx responses before the final one.
    :ivar hostless: whether requests of HTTP/1.1 may lack the Host header, as those of many health checks do.
    :ivar lenient: whether responses may also have the flaws that browsers forgive in devices; see
        :func:`pico.wire.http1.parser.repair_lines`. Requests are not affected.
    """

    start_line: int = 16_384
    header_bytes: int = 1_048_576
    headers: int = 256
    chunk_line: int = 1_024
    trailer_bytes: int = 16_384
    trailers: int = 64
    interim: int = 1_000
    hostless: bool = False
    lenient: bool = False


DEFAULT_LIMITS: Final = HTTP1Limits()
