"""Decompresses captured bodies and decodes their character set. The module performs no I/O.

Visitors choose the bodies, so decompression has a limit. A result that is not the whole body always says why.
"""

from __future__ import annotations

import codecs
import gzip
import re
import sys
import zlib
from collections.abc import Callable, Iterator, Mapping
from typing import Final, Protocol

import attrs
import brotli

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

#: The most bytes that a compressed body is decompressed to.
MAX_DECOMPRESSED: Final = 4 * 1024 * 1024

#: The maximum number of content encodings of one body, and of concatenated compressed streams within it.
_MAX_ENCODINGS: Final = 3
_MAX_STREAMS: Final = 1000

_CHARSET: Final = re.compile(r';\s*charset="?([\w.:-]{1,40})', re.IGNORECASE | re.ASCII)

#: Matches the codecs that are real character sets. Python has others, such as ``punycode``, that can take quadratic
#: time.
_CHARACTER_SETS: Final = re.compile(r"utf-(8|16|32)(-[bl]e)?|iso8859-\d+|cp\d+|koi8-.|shift_jis|euc_..|gb.+|big5")

_MARKS: Final = ((codecs.BOM_UTF16_LE, "utf-16-le"), (codecs.BOM_UTF16_BE, "utf-16-be"))

_INVALID_BYTE: Final = re.compile("[\ud800-\udfff]")


@attrs.frozen
class Content:
    """A captured body after decompression and character decoding.

    :ivar characters: the decoded bytes. Invalid bytes are surrogates, so that :attr:`data` returns them unchanged.
    :ivar note: the reason why the body is incomplete; empty if it is complete.
    :ivar masked: whether secrets were replaced.
    """

    characters: str
    charset: str = "utf-8"
    note: str = ""
    masked: bool = False

    @property
    def text(self) -> str | None:
        """The body as text; ``None`` if it is binary."""
        if "\0" in self.characters or _INVALID_BYTE.search(self.characters):
            return None
        return self.characters

    @property
    def data(self) -> bytes:
        """The body as bytes. A character that the character set lacks, such as the mask, becomes a question mark."""
        try:
            return self.characters.encode(self.charset, "surrogateescape")
        except UnicodeEncodeError:
            return self.characters.encode(self.charset, "replace")


def decode(data: bytes, encoding: str, content_type: str, note: str = "") -> Content:
    """Decompress a body and decode its characters.

    :param encoding: the value of ``Content-Encoding``.
    :param note: why ``data`` is only the beginning of the body; empty if it is the whole body.
    """
    names = encodings_in(encoding) if data else []
    if len(names) > _MAX_ENCODINGS or any(name not in _DECOMPRESSORS for name in names):
        return Content("", note="the body has a Content-Encoding that Pico cannot decode")
    for name in reversed(names):
        data, problem = _decompress(name, data)
        note = problem if len(data) == MAX_DECOMPRESSED and problem else note or problem
    charset = _charset_of(data, content_type)
    for candidate in (charset, "utf-8"):
        try:
            # The last character of an incomplete body may have been cut.
            return Content(codecs.getincrementaldecoder(candidate)().decode(data, not note), candidate, note)
        except UnicodeError:
            continue
    if charset.startswith("utf-16"):
        return Content(data.decode(charset, "replace"), charset, note or "invalid characters were replaced")
    return Content(data.decode("utf-8", "surrogateescape"), "utf-8", note)


def compress(data: bytes, encoding: str) -> bytes:
    """Compress a body as its ``Content-Encoding`` says.

    :raises ValueError: an encoding is unknown.
    """
    for name in encodings_in(encoding):
        if name not in _COMPRESSORS:
            raise ValueError(f"the body cannot be encoded as {name!r}; remove Content-Encoding, or use gzip")
        data = _COMPRESSORS[name](data)
    return data


def encodings_in(encoding: str) -> list[str]:
    """Return the names in a ``Content-Encoding`` header, in the order in which they were applied."""
    names = (name.strip().removeprefix("x-") for name in encoding.lower().split(","))
    return [name for name in names if name not in ("", "identity")]


def _charset_of(data: bytes, content_type: str) -> str:
    declared = _CHARSET.search(content_type)
    try:
        name = codecs.lookup(declared[1]).name if declared is not None else ""
    except LookupError:
        name = ""
    if name == "utf-16" or (not name and re.search("text|json|xml", content_type)):
        # With an explicit byte order, the mark stays a character, and encoding returns the same bytes.
        return next((codec for mark, codec in _MARKS if data.startswith(mark)), "utf-16-le" if name else "utf-8")
    return name if _CHARACTER_SETS.fullmatch(name) else "utf-8"


def _decompress(name: str, data: bytes) -> tuple[bytes, str]:
    """Decompress as much as possible. Return the data, and the reason why it is incomplete (empty if it is
    complete).
    """
    result = bytearray()
    try:
        for piece in _DECOMPRESSORS[name](data):
            result += piece
            if len(result) > MAX_DECOMPRESSED:
                return bytes(result[:MAX_DECOMPRESSED]), f"only the first {MAX_DECOMPRESSED} bytes were decompressed"
    except (EOFError, zlib.error, brotli.error, zstd.ZstdError):
        return bytes(result), f"the body is not valid {name} after {len(result)} decompressed bytes"
    return bytes(result), ""


class _Decompressor(Protocol):
    """The interface that the decompressors of zlib and Zstandard share."""

    @property
    def eof(self) -> bool: ...

    @property
    def unused_data(self) -> bytes: ...

    def decompress(self, data: bytes, max_length: int, /) -> bytes: ...


def _streams(data: bytes, make: Callable[[], _Decompressor]) -> Iterator[bytes]:
    """Yield the decompressed content of each concatenated gzip member or Zstandard frame in ``data`` (RFC 1952 section
    2.2, RFC 8878 section 3.1).

    :param make: creates a new decompressor.
    :raises EOFError: the data is truncated, too large, or has too many members.
    """
    for _ in range(_MAX_STREAMS):
        decompressor = make()
        yield decompressor.decompress(data, MAX_DECOMPRESSED + 1)
        if not decompressor.eof:
            break
        data = decompressor.unused_data
        if not data:
            return
    raise EOFError


def _inflate(data: bytes) -> Iterator[bytes]:
    # Some programs send deflate without its zlib header (RFC 9110 section 8.4.1.2).
    has_header = data.startswith(b"\x1f\x8b") or (data[:1] and data[0] & 15 == 8 and int.from_bytes(data[:2]) % 31 == 0)
    return _streams(data, lambda: zlib.decompressobj(zlib.MAX_WBITS | 32 if has_header else -zlib.MAX_WBITS))


def _unbrotli(data: bytes) -> Iterator[bytes]:
    decompressor = brotli.Decompressor()
    while piece := decompressor.process(data, output_buffer_limit=65_536):
        yield piece
        data = b""
        if decompressor.is_finished():
            break
    if not decompressor.is_finished():
        raise EOFError


_DECOMPRESSORS: Final[Mapping[str, Callable[[bytes], Iterator[bytes]]]] = {
    "br": _unbrotli,
    "deflate": _inflate,
    "gzip": _inflate,
    "zstd": lambda data: _streams(data, zstd.ZstdDecompressor),
}

_COMPRESSORS: Final[Mapping[str, Callable[[bytes], bytes]]] = {
    "br": lambda data: brotli.compress(data, quality=4),
    "deflate": zlib.compress,
    "gzip": lambda data: gzip.compress(data, 6, mtime=0),
    "zstd": zstd.compress,
}
