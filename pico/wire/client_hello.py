"""Parses a TLS ClientHello (RFC 8446 section 4.1.2) before the handshake, for its server name and ALPN protocols.

The message may span several records and TCP segments: with post-quantum key exchange it exceeds 1,500 bytes. The
received bytes must be kept and then given to the TLS library, which validates the rest.
"""

from __future__ import annotations

import struct
from typing import Final

import attrs

from pico.base.names import is_host

#: The maximum size of a ClientHello in bytes, without its header. Browsers send at most 4,000.
MAX_HELLO: Final = 16_384

#: The maximum size of a TLS record in bytes, without its header (RFC 8446 section 5.1).
_MAX_RECORD: Final = 16_384

#: The maximum number of records that a ClientHello may span. This bounds the buffer to little more than the message.
MAX_RECORDS: Final = 1024

#: Content type, version, length.
_RECORD: Final = struct.Struct("!BBBH")
_HANDSHAKE: Final = 22
#: The size of the handshake header, which holds the message's type and length.
_HEADER: Final = 4
_CLIENT_HELLO: Final = 1

#: The size of the version and random fields.
_FIXED: Final = 34

_SERVER_NAME: Final = 0
_ALPN: Final = 16
_HOST_NAME: Final = 0


@attrs.frozen
class ClientHello:
    """The server name (SNI) and protocols that a TLS client requests.

    :ivar name: the server's name in lower case; empty if the client sends none.
    :ivar protocols: the application protocols (ALPN), in order of preference.
    """

    name: str = ""
    protocols: tuple[bytes, ...] = ()


@attrs.frozen
class Malformed:
    """The received bytes are not a valid start of a TLS handshake."""

    reason: str


class _InvalidError(Exception):
    """A field is missing, too long or not permitted."""


class ClientHelloReader:
    """Incrementally parses one ClientHello."""

    __slots__ = ("_message", "_outcome", "_received", "_record", "_records", "_rest")

    def __init__(self) -> None:
        self._message = bytearray()
        self._received = bytearray()
        #: The header of the current record, until it is complete.
        self._record = b""
        self._records = 0
        #: The number of bytes of the current record that have not arrived yet.
        self._rest = 0
        self._outcome: ClientHello | Malformed | None = None

    def receive_data(self, data: bytes) -> ClientHello | Malformed | None:
        """Process bytes, split anywhere.

        :return: the result, or ``None`` if more bytes are needed. Bytes after the ClientHello are not parsed.
        """
        self._received += data
        pos = 0
        while self._outcome is None and pos < len(data):
            if self._rest:
                piece = data[pos : pos + self._rest]
                pos += len(piece)
                self._rest -= len(piece)
                self._message += piece
                self._outcome = self._read_message()
            else:
                piece = data[pos : pos + _RECORD.size - len(self._record)]
                pos += len(piece)
                self._record += piece
                self._outcome = self._read_record()
        return self._outcome

    def take_leftover(self) -> bytes:
        """Remove and return all received bytes, including the ClientHello, so that the TLS library can read them."""
        leftover = bytes(self._received)
        self._received = bytearray()
        return leftover

    def _read_record(self) -> Malformed | None:
        record = self._record
        # Fail on the first wrong byte instead of waiting for the rest.
        if record[0] != _HANDSHAKE or record[1:2] not in (b"", b"\x03"):
            return Malformed("not TLS")
        if len(record) < _RECORD.size:
            return None
        _, _, _, self._rest = _RECORD.unpack(record)
        self._record = b""
        self._records += 1
        if self._records > MAX_RECORDS:
            return Malformed("too many records")
        return None if 0 < self._rest <= _MAX_RECORD else Malformed("a record is empty or too long")

    def _read_message(self) -> ClientHello | Malformed | None:
        message = self._message
        if message[0] != _CLIENT_HELLO:
            return Malformed("not a ClientHello")
        if len(message) < _HEADER:
            return None
        end = _HEADER + int.from_bytes(message[1:_HEADER], "big")
        if end > _HEADER + MAX_HELLO:
            return Malformed(f"a ClientHello of {end - _HEADER} bytes is too long")
        if len(message) < end:
            return None
        try:
            return _decode(bytes(message[_HEADER:end]))
        except _InvalidError as error:
            return Malformed(str(error))


class _Fields:
    """Reads consecutive fields from a byte string."""

    __slots__ = ("_data", "_pos")

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._pos = 0

    def __bool__(self) -> bool:
        return self._pos < len(self._data)

    def take(self, size: int) -> bytes:
        """Take a field of a fixed size."""
        begin = self._pos
        self._pos = self._pos + size
        if self._pos > len(self._data):
            raise _InvalidError("a field is truncated")
        return self._data[begin : self._pos]

    def number(self, size: int) -> int:
        return int.from_bytes(self.take(size), "big")

    def vector(self, size: int, least: int = 0) -> bytes:
        """Read a length-prefixed field.

        :param size: the size of the length prefix in bytes.
        :param least: the minimum permitted length of the field.
        """
        length = self.number(size)
        if length < least:
            raise _InvalidError("a field is too short")
        return self.take(length)


def _decode(body: bytes) -> ClientHello:
    fields = _Fields(body)
    fields.take(_FIXED)
    if len(fields.vector(1)) > 32:
        raise _InvalidError("the session ID is too long")
    if len(fields.vector(2, 2)) % 2:
        raise _InvalidError("half a cipher suite")
    fields.vector(1, 1)  # compression methods
    name = ""
    protocols: tuple[bytes, ...] = ()
    seen: set[int] = set()
    extensions = _Fields(fields.vector(2) if fields else b"")
    if fields:
        raise _InvalidError("something follows the extensions")
    while extensions:
        kind = extensions.number(2)
        content = extensions.vector(2)
        if kind in seen:
            raise _InvalidError(f"extension {kind} is repeated")
        seen.add(kind)
        if kind == _SERVER_NAME:
            name = _server_name(content)
        elif kind == _ALPN:
            protocols = _protocols(content)
    return ClientHello(name, protocols)


def _only_vector(content: bytes) -> _Fields:
    """Return a reader for the items of a TLS extension whose content is exactly one non-empty list with a two-byte
    length prefix.
    """
    fields = _Fields(content)
    items = _Fields(fields.vector(2, 1))
    if fields:
        raise _InvalidError("something follows a list")
    return items


def _server_name(content: bytes) -> str:
    names = _only_vector(content)
    if names.number(1) != _HOST_NAME:
        raise _InvalidError("unknown type of server name")
    name = names.vector(2, 1).decode("latin-1").lower().removesuffix(".")
    if names or not is_host(name):
        raise _InvalidError("the server name is not one DNS name")
    return name


def _protocols(content: bytes) -> tuple[bytes, ...]:
    names = _only_vector(content)
    found = []
    while names:
        found.append(names.vector(1, 1))
    return tuple(found)
