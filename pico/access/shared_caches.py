"""Keeps shared caches, such as a CDN in front of a node, from storing responses that not every client may get."""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

#: One element of Cache-Control. A quoted string may contain commas, and lasts to the end if it is not closed.
_ELEMENT: Final = re.compile(rb'(?:[^,"]|"(?:[^"\\]|\\.)*+"?)++')

#: A well-formed directive (RFC 9111 section 5.2). Caches disagree about where any other text ends.
_DIRECTIVE: Final = re.compile(rb'[\w-]++(?:=(?:[\w.-]++|"[^"\\]*+"))?')

#: Directives that let shared caches store a response. With a list of headers, ``private`` covers only those headers,
#: and ``must-understand`` overrides ``no-store``.
_SHARING: Final = (b"public", b"s-maxage", b"private=", b"must-understand")

#: The ends of the names of headers that shared caches obey in preference to Cache-Control: CDN-Cache-Control and its
#: variants for single vendors (RFC 9213), and the headers of Fastly and Varnish, Akamai, and nginx.
_FOR_SHARED_CACHES: Final = (b"-cache-control", b"surrogate-control", b"edge-control", b"x-accel-expires")

#: The longest Cache-Control value whose replacement is cached, in bytes.
_MAX_CACHED: Final = 128


def private_lines(lines: Sequence[bytes]) -> list[bytes]:
    """Return a response's header lines, changed so that shared caches do not store the response."""
    kept = []
    values = []
    for line in lines:
        name, _, value = line.partition(b":")
        name = name.lower()
        if name == b"cache-control":
            values.append(value)
        elif not name.endswith(_FOR_SHARED_CACHES):
            kept.append(line)
    joined = b",".join(values)
    kept.append(_cached_private_line(joined) if len(joined) <= _MAX_CACHED else _private_line(joined))
    return kept


def _private_line(value: bytes) -> bytes:
    elements = (each.strip() for each in _ELEMENT.findall(value))
    directives = [each for each in elements if _DIRECTIVE.fullmatch(each) and not each.lower().startswith(_SHARING)]
    if {b"private", b"no-store"}.isdisjoint(map(bytes.lower, directives)):
        directives.append(b"private")
    return b"Cache-Control: " + b", ".join(directives)


_cached_private_line: Final = lru_cache(maxsize=64)(_private_line)
