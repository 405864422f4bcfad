"""Header fields (RFC 9110 section 5, RFC 9112 section 5), parsed once and cached.

Most requests repeat header lines, and whole header sections, byte for byte. They are looked up as they were received;
only what is new is parsed and checked.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Callable
from typing import Final, Generic, TypeVar

from pico.errors import RemoteProtocolError
from pico.wire.events import Value


class Role(enum.IntEnum):
    """Marks the headers that the HTTP parser itself interprets, such as Host, Content-Length and Connection. All others
    are ``ORDINARY``.
    """

    ORDINARY = 0
    HOST = 1
    CONTENT_LENGTH = 2
    TRANSFER_ENCODING = 3
    CONNECTION = 4
    EXPECT = 5
    UPGRADE = 6
    AUTHORIZATION = 7
    X_PICO_AUTHORIZATION = 8
    X_PIKO_AUTHORIZATION = 9
    X_PICO_TENANT_ID = 10
    X_PIKO_TENANT_ID = 11


_ROLES: Final = {role.name.lower().replace("_", "-").encode(): int(role) for role in Role if role}


class Header(Value):
    """One header line.

    :ivar name: the header's name in lower case.
    :ivar value: the header's value without surrounding white space.
    :ivar line: the whole line as received, without its CRLF.
    :ivar role: a :class:`Role`.
    :ivar tag: the application's classification of the name, see :class:`HeaderCache`.
    """

    __match_args__ = ("name", "value", "line", "role", "tag")
    __slots__ = __match_args__

    def __init__(self, name: bytes, value: bytes, line: bytes, role: int, tag: int) -> None:
        self.name = name
        self.value = value
        self.line = line
        self.role = role
        self.tag = tag


# token ":" OWS field-value OWS, where a value has visible characters, spaces, tabs and obs-text.
# Possessive quantifiers keep the time linear: white space matches on both sides, and backtracking would try each split.
_LINE: Final = re.compile(rb"([!#$%&'*+\-.^_`|~0-9A-Za-z]++):[ \t]*+([^\x00-\x08\x0a-\x1f\x7f]*+)")
_VALUE: Final = re.compile(rb"[^\x00-\x08\x0a-\x1f\x7f]*+")
TOKEN: Final = re.compile(rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]++")
# RFC 3986 section 3.2, without user information.
_AUTHORITY: Final = re.compile(rb"(?:\[[0-9A-Fa-f:.]+\]|(?:[A-Za-z0-9\-._~!$&'()*+,;=]|%[0-9A-Fa-f]{2})*)(?::\d{0,5})?")

#: Authentication schemes that authenticate a connection rather than a request (RFC 4559 section 6).
CONNECTION_LOGINS: Final = (b"ntlm", b"negotiate")

#: Connection options that do not name a header to remove.
_STANDARD_OPTIONS: Final = frozenset({b"close", b"keep-alive", b"upgrade", b"te"})

#: The size limits for caching. Longer lines and sections are unlikely to be repeated.
_MAX_CACHED_LINE: Final = 256
_MAX_CACHED_SECTION: Final = 2048

#: The maximum number of headers in a section that is cached for one connection, which may stay idle for a long time.
_MAX_PRIVATE_HEADERS: Final = 32

#: Names whose values are secret or unique: their lines are not cached.
_NOT_CACHED: Final = re.compile(
    rb"authorization|cookie|token|secret|key|password|credential|request-id|correlation-id|traceparent"
)
_UNIQUE: Final = re.compile(rb"request-id|correlation-id|traceparent")


class Fields:
    """The header section of a message, and what it says about framing and the connection.

    Repeated sections share one object, so everything but ``note`` is read-only.

    :ivar host: the value of Host; ``None`` if it is missing or invalid.
    :ivar host_fault: why Host is invalid, or empty. Only requests must reject it.
    :ivar content_length: -1 without Content-Length.
    :ivar chunked: whether the body has the transfer coding chunked.
    :ivar keep_alive: what Connection says about the connection; ``None`` leaves it to the HTTP version.
    :ivar connection_options: names of headers, in lower case, that Connection limits to this connection.
    :ivar upgrade: the protocols offered by Upgrade, if Connection names it.
    :ivar has_credentials: whether there is a header that may carry a token, or that names a tenant.
    :ivar logs_in: whether Authorization authenticates the whole connection, so that other clients must not share it.
    :ivar note: a slot in which the application may cache data that it has derived from ``headers``.
    :ivar values: the header values by name; built by the first call of :meth:`value`.
    :ivar rest: if :class:`HeaderCache` skipped the first line, the cached section of the remaining lines. The
        application should then use the ``note`` of that section.
    """

    __slots__ = (
        "chunked",
        "connection_options",
        "content_length",
        "expect",
        "has_credentials",
        "headers",
        "host",
        "host_fault",
        "keep_alive",
        "logs_in",
        "note",
        "rest",
        "upgrade",
        "values",
    )

    def __init__(self, headers: list[Header]) -> None:
        """:raises RemoteProtocolError: 400 or 501, if the framing is ambiguous or unsupported."""
        self.headers = headers
        self.host: bytes | None = None
        self.host_fault = ""
        self.content_length = -1
        self.chunked = False
        self.keep_alive: bool | None = None
        self.connection_options: frozenset[bytes] | None = None
        self.expect: bytes | None = None
        self.has_credentials = False
        self.logs_in = False
        self.upgrade: bytes | None = None
        self.note: object = None
        self.rest: Fields | None = None
        self.values: dict[bytes, bytes] | None = None
        connection: list[bytes] = []
        coding: bytes | None = None
        own_roles = 0
        for header in headers:
            role = header.role
            if not role:
                continue
            value = header.value
            if role == Role.HOST:
                if self.host is not None:
                    self.host_fault = "more than one Host header"
                elif _AUTHORITY.fullmatch(value) is None:
                    self.host_fault = "invalid Host header"
                self.host = value
            elif role == Role.CONNECTION:
                connection += value.lower().split(b",")
            elif role == Role.CONTENT_LENGTH:
                if self.content_length >= 0:
                    raise RemoteProtocolError(400, "more than one Content-Length")
                if not value.isdigit() or len(value) > 19:
                    raise RemoteProtocolError(400, "malformed Content-Length")
                self.content_length = int(value)
            elif role == Role.TRANSFER_ENCODING:
                if coding is not None:
                    raise RemoteProtocolError(400, "more than one Transfer-Encoding")
                coding = value.lower()
            elif role == Role.EXPECT:
                self.expect = value
            elif role == Role.AUTHORIZATION:
                self.logs_in = self.logs_in or value.lower().startswith(CONNECTION_LOGINS)
                self.has_credentials = True
            elif role != Role.UPGRADE:
                # A proxy in front of the node may have checked the other one.
                if own_roles & (1 << role):
                    raise RemoteProtocolError(400, f"more than one {header.name.decode()}")
                own_roles |= 1 << role
                self.has_credentials = True
            else:
                self.upgrade = value if self.upgrade is None else self.upgrade + b", " + value
        if coding is not None:
            if self.content_length >= 0:
                # RFC 9112 section 6.1: this may be an attempt at request smuggling.
                raise RemoteProtocolError(400, "both Transfer-Encoding and Content-Length")
            _check_coding(coding)
            self.chunked = True
        if self.host_fault:
            self.host = None
        if connection:
            self._read_connection(connection)
        else:
            self.upgrade = None

    def _read_connection(self, values: list[bytes]) -> None:
        """Set ``keep_alive``, ``upgrade`` and the names of hop-by-hop headers from the values of the Connection header
        (RFC 9110 section 7.6.1).
        """
        options = {value.strip(b" \t") for value in values} - {b""}
        if any(TOKEN.fullmatch(option) is None for option in options):
            raise RemoteProtocolError(400, "malformed Connection header")
        if b"close" in options:
            self.keep_alive = False
        elif b"keep-alive" in options:
            self.keep_alive = True
        if b"upgrade" not in options:
            self.upgrade = None
        elif self.upgrade is not None:
            self.upgrade = _without_h2c(self.upgrade)
        self.connection_options = frozenset(options - _STANDARD_OPTIONS) or None

    def value(self, name: bytes) -> bytes:
        """Return the value of the first header with this lowercase name, or empty bytes if there is no such header."""
        values = self.values
        if values is None:
            values = self.values = {header.name: header.value for header in reversed(self.headers)}
        return values.get(name, b"")

    def preceded_by(self, header: Header) -> Fields:
        """Return a copy of these headers with ``header`` added in front. The header's role must be ``ORDINARY``, which
        means that it affects neither framing nor the connection.
        """
        fields = Fields([])
        fields.headers = [header, *self.headers]
        fields.host = self.host
        fields.host_fault = self.host_fault
        fields.content_length = self.content_length
        fields.chunked = self.chunked
        fields.keep_alive = self.keep_alive
        fields.connection_options = self.connection_options
        fields.expect = self.expect
        fields.has_credentials = self.has_credentials
        fields.logs_in = self.logs_in
        fields.upgrade = self.upgrade
        fields.rest = self
        return fields


def _check_coding(coding: bytes) -> None:
    """Accept only chunked (RFC 9112 sections 6.1 and 7)."""
    if coding == b"chunked":
        return
    if TOKEN.fullmatch(coding) is not None and coding != b"identity":
        raise RemoteProtocolError(501, "unknown transfer coding")
    raise RemoteProtocolError(400, "malformed Transfer-Encoding")


def _without_h2c(value: bytes) -> bytes | None:
    """Ignore an upgrade to HTTP/2 (RFC 9113 section 3.1): requests after the 101 would bypass the proxy."""
    if b"h2c" not in value.lower():
        return value
    protocols = [protocol.strip(b" \t") for protocol in value.split(b",")]
    return b", ".join(protocol for protocol in protocols if protocol.lower() != b"h2c") or None


def is_authority(value: bytes) -> bool:
    """Whether a value is a host with an optional port."""
    return _AUTHORITY.fullmatch(value) is not None


_Item = TypeVar("_Item")


class _Recent(Generic[_Item]):
    """An approximate LRU cache with two generations of ``size`` items. When the newer is full, the older is dropped."""

    __slots__ = ("_new", "_old", "_size")

    def __init__(self, size: int) -> None:
        self._size = size
        self._new: dict[bytes, _Item] = {}
        self._old: dict[bytes, _Item] = {}

    def get(self, key: bytes) -> _Item | None:
        item = self._new.get(key)
        if item is None:
            item = self._old.get(key)
            if item is not None:
                self.put(key, item)
        return item

    def put(self, key: bytes, item: _Item) -> None:
        if len(self._new) >= self._size:
            self._old = self._new
            self._new = {}
        self._new[key] = item


def _no_tag(name: bytes) -> int:
    return 0


class HeaderCache:
    """Parses and caches header sections, each the complete block of header lines of a message. Any number of
    connections may share one cache.

    The cache holds at most twice ``size`` lines of up to 256 bytes, and a quarter of ``size`` sections of up to 2 KiB.
    Lines that may contain a secret, and sections with such a line, are not shared: each per-connection cache (see
    :meth:`of_connection`) remembers only its own most recent such section.
    """

    __slots__ = (
        "_is_private",
        "_lines",
        "_private",
        "_private_section",
        "_sections",
        "_skip_first",
        "_skipped_name",
        "_skipped_tag",
        "_tag_of",
    )

    def __init__(
        self,
        tag_of: Callable[[bytes], int] = _no_tag,
        size: int = 2048,
        skip_first: bytes = b"",
        shared: HeaderCache | None = None,
    ) -> None:
        """:param tag_of: classifies a header for the application by its name in lower case; 0 is ordinary.
        :param skip_first: the prefix, including the colon and optionally a space, of an ordinary header whose value
            differs in every message. If a section starts with this prefix, it is looked up in the cache without its
            first line.
        :param shared: the cache whose entries this per-connection cache shares; see :meth:`of_connection`.
        """
        self._lines: _Recent[Header] = _Recent(size) if shared is None else shared._lines
        self._sections: _Recent[Fields] = _Recent(size // 8) if shared is None else shared._sections
        self._tag_of = tag_of
        self._skip_first = skip_first
        self._skipped_name = skip_first.partition(b":")[0].lower()
        self._skipped_tag = tag_of(self._skipped_name)
        self._is_private = shared is not None
        #: The most recent section that contained a secret, raw and parsed.
        self._private_section = b""
        self._private: Fields | None = None

    def of_connection(self) -> HeaderCache:
        """Return a view of this cache for use by one connection.

        The view shares all cached headers with other connections, except header blocks that may contain a secret, such
        as a cookie. It keeps the most recent such block to itself. Called on a view, this method returns the same view,
        so that all streams of the connection share it.
        """
        if self._is_private:
            return self
        return HeaderCache(self._tag_of, skip_first=self._skip_first, shared=self)

    def fields(self, section: bytes, max_headers: int = 2**31) -> Fields:
        """Parse a header section: lines separated by CRLF.

        :raises RemoteProtocolError: 431 for more than ``max_headers`` lines; 400 or 501 for malformed lines and
            ambiguous or unsupported framing.
        """
        if len(section) >= 2 * max_headers and section.count(b"\r\n") >= max_headers:
            raise RemoteProtocolError(431, "too many headers")
        if self._skip_first and section.startswith(self._skip_first):
            line, _, rest = section.partition(b"\r\n")
            value = line[len(self._skip_first) :].strip(b" \t")
            if not value.isalnum() and _VALUE.fullmatch(value) is None:
                raise RemoteProtocolError(400, _fault(line))
            return self._section(rest).preceded_by(Header(self._skipped_name, value, line, 0, self._skipped_tag))
        return self._section(section)

    def _section(self, section: bytes) -> Fields:
        fields = self._sections._new.get(section)  # mostly it is there, without another call
        if fields is None:
            fields = self._sections.get(section)
        if fields is None:
            if self._private is not None and section == self._private_section:
                return self._private
            fields = Fields([self.header(line) for line in section.split(b"\r\n")] if section else [])
            if len(section) <= _MAX_CACHED_SECTION:
                self._remember(section, fields)
        return fields

    def _remember(self, section: bytes, fields: Fields) -> None:
        special = [header.name for header in fields.headers if _NOT_CACHED.search(header.name)]
        if not special:
            self._sections.put(section, fields)
        elif self._is_private and len(fields.headers) <= _MAX_PRIVATE_HEADERS and not any(map(_UNIQUE.search, special)):
            self._private_section = section
            self._private = fields

    def header(self, line: bytes) -> Header:
        """Parse one line without its CRLF.

        :raises RemoteProtocolError: 400, for a malformed line.
        """
        header = self._lines.get(line)
        if header is None:
            match = _LINE.fullmatch(line)
            if match is None:
                raise RemoteProtocolError(400, _fault(line))
            name = match.group(1).lower()
            header = Header(name, match.group(2).rstrip(b" \t"), line, _ROLES.get(name, 0), self._tag_of(name))
            if len(line) <= _MAX_CACHED_LINE and _NOT_CACHED.search(name) is None:
                self._lines.put(line, header)
        return header


def _fault(line: bytes) -> str:
    """Say why a line is not a header line."""
    if line[:1] in (b" ", b"\t"):
        return "folded header line"
    name, colon, _ = line.partition(b":")
    if not colon:
        return "header line without a colon"
    if name.rstrip(b" \t") != name:
        return "white space before the colon of a header"
    if TOKEN.fullmatch(name) is None:
        return "invalid header name"
    return "invalid character in a header value"
