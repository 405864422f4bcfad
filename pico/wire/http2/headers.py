"""Header sections and their HPACK encoding (RFC 7541).

Most requests and responses on a connection repeat earlier headers. While the dynamic table is unchanged, the same bytes
decode to the same headers, so recent header blocks are cached.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final, cast

from hpack import Decoder, Encoder
from hpack.table import HeaderTable

from pico.wire.events import Value
from pico.wire.http1.events import RequestHead

#: Pairs of lowercase header name and value. Pseudo-headers come first.
Headers = Sequence[tuple[bytes, bytes]]

#: The maximum size of the dynamic table (section 4.2), even if the peer allows more. The peer must not control our
#: memory use.
TABLE_SIZE: Final = 4096

#: The number of sections that are cached in each direction, and the maximum size of a cached section, counting 32 bytes
#: of overhead per header as in section 4.1.
_MAX_KNOWN: Final = 8
_MAX_SIZE: Final = 2048
_OVERHEAD: Final = 32

#: Headers that are never added to the dynamic table. Secret values could be guessed by other clients that share the
#: connection, and values that differ in every message would evict useful entries.
_NOT_STORED: Final = frozenset(
    {
        b"authorization", b"proxy-authorization", b"cookie", b"set-cookie", b"x-pico-password",
        b"x-api-key", b"api-key", b"x-goog-api-key",
        b":path", b"age", b"content-length", b"etag", b"if-modified-since", b"if-none-match", b"location",
    }
)  # fmt: skip

#: The first bytes of a dynamic table size update (section 6.3). Such a block is not cached, because it must resize the
#: table each time.
_RESIZES: Final = frozenset(bytes([first]) for first in range(0x20, 0x40))


class HeaderSection(Value):
    """A decoded header section, which is read-only except for ``note``.

    :ivar size: the bytes of all names and values.
    :ivar informational: whether the section belongs to an interim (1xx) response.
    :ivar note: a cache for the caller: whether the section ended its stream, and the request that was parsed from it.
    """

    __match_args__ = ("headers",)
    __slots__ = ("headers", "informational", "note", "size")

    def __init__(self, headers: Headers) -> None:
        self.headers = headers
        self.size = sum([len(name) + len(value) for name, value in headers])
        self.informational = bool(headers) and headers[0][0] == b":status" and headers[0][1][:1] == b"1"
        self.note: tuple[bool, RequestHead] | None = None


class _Table:
    """Detects changes to an HPACK dynamic table."""

    __slots__ = ("_entries", "_newest", "_number")

    def __init__(self, table: HeaderTable) -> None:
        # With the type of the entries, mypyc would copy them, and each would look new.
        self._entries = cast("deque[object]", table.dynamic_entries)
        self._newest: object = None
        self._number = 0

    def changed(self) -> bool:
        """Return whether the table has changed since the last call. HPACK inserts new entries at the front."""
        entries = self._entries
        newest = entries[0] if entries else None
        changed = newest is not self._newest or len(entries) != self._number
        self._newest = newest
        self._number = len(entries)
        return changed


class HeaderDecoder:
    """Decodes the header blocks that the peer sends."""

    __slots__ = ("_decoder", "_known", "_table")

    def __init__(self, max_bytes: int) -> None:
        """:param max_bytes: the maximum size of a decoded section, counting 32 bytes of overhead per header."""
        self._decoder = Decoder(max_header_list_size=max_bytes)
        self._table = _Table(self._decoder.header_table)
        self._known: dict[bytes, HeaderSection] = {}

    def decode(self, block: bytes) -> HeaderSection:
        """Decode an HPACK header block into the headers of one message.

        :raises hpack.HPACKError: if it is invalid or too large. The connection cannot be used any more.
        """
        section = self._known.get(block)
        if section is not None:
            return section
        section = HeaderSection(list(self._decoder.decode(block, raw=True)))
        if self._table.changed() or len(self._known) >= _MAX_KNOWN or block[:1] in _RESIZES:
            # After a resize, a section may add a header that did not fit before.
            self._known.clear()
        elif section.size + _OVERHEAD * len(section.headers) <= _MAX_SIZE:
            self._known[block] = section
        return section


class HeaderEncoder:
    """Encodes the header sections that this side sends."""

    __slots__ = ("_encoder", "_known", "_table")

    def __init__(self) -> None:
        self._encoder = Encoder()
        self._table = _Table(self._encoder.header_table)
        self._known: dict[Headers, bytes] = {}

    @property
    def table_size(self) -> int:
        """The maximum size of the dynamic table in bytes."""
        return self._encoder.header_table_size

    def resize_table(self, size: int) -> None:
        """Resize the dynamic table to the size that the peer permits, up to :data:`TABLE_SIZE`."""
        size = min(size, TABLE_SIZE)
        if size != self.table_size:
            self._encoder.header_table_size = size
            # The library would signal every change. Section 4.2 allows only the smallest size and the final size.
            changes = self._encoder.table_size_changes
            changes[:] = sorted({min(changes), size})
            self._known.clear()

    def encode(self, headers: Headers) -> bytes:
        section = tuple(headers)
        block = self._known.get(section)
        if block is None:
            resized = self._encoder.header_table.resized
            block = self._encoder.encode([(name, value, name in _NOT_STORED) for name, value in section])
            if self._table.changed() or resized or len(self._known) >= _MAX_KNOWN:
                self._known.clear()
            elif len(block) + _OVERHEAD * len(section) <= _MAX_SIZE:
                self._known[section] = block
        return block
