"""Decides which responses are compressed, and changes their headers to match (RFC 9110 sections 8.4 and 12.5). Pure.

A compressed response is another representation, so its ``ETag`` gets the suffix :data:`TAG_SUFFIX`. The service does
not know that suffix, so it is removed from the conditions of later requests. The exception is a request for a range:
ranges count the original bytes, and must never be appended to a part of a compressed body.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from pico.wire.http1.events import RequestHead

#: Smaller bodies fit into one packet anyway.
MIN_SIZE: Final = 1024

#: The end of the entity tag of a compressed response. It differs from the suffix that Apache adds.
TAG_SUFFIX: Final = b'-pico-gzip"'

#: The media types that are compressed by default, because they rarely mix secrets with a visitor's input (BREACH).
_ASSETS: Final = re.compile(
    rb"(?:text|application)/(?:x-)?(?:java|ecma)script|text/css|image/svg\+xml|application/wasm"
)
#: The media types with which services send source maps.
_SOURCE_MAPS: Final = (b"application/json", b"application/octet-stream", b"text/plain", b"")
#: The media types that ``compress: all`` adds. gRPC has its own compression.
_TEXTS: Final = re.compile(
    rb"text/(?!event-stream$).+|application/(?!grpc)(?:(?:.+\+)?(?:json|xml)|x-ndjson|(?:x-)?yaml)"
)

#: The response headers that rule out compression. A trailer or a signature may cover the original bytes, like a digest.
_NEVER_WITH: Final = frozenset(
    {
        b"content-digest",
        b"content-encoding",
        b"content-md5",
        b"digest",
        b"repr-digest",
        b"set-cookie",
        b"signature",
        b"trailer",
    }
)
_NEVER_WITH_DIRECTIVES: Final = frozenset({b"no-store", b"no-transform"})

_ENTITY_TAG: Final = re.compile(rb'(?:W/)?"[^"]*"')
_WEIGHT: Final = re.compile(rb"q=(0(?:\.\d{0,3})?|1(?:\.0{0,3})?)")

#: The values of a message's headers by lowercase name. The values of a repeated header are joined with commas.
Values = dict[bytes, bytes]


def values_of(lines: Sequence[bytes]) -> Values:
    """Return the values of header lines."""
    values: Values = {}
    for line in lines:
        name, _, value = line.partition(b":")
        name = name.lower()
        value = value.strip()
        values[name] = values[name] + b", " + value if name in values else value
    return values


def has_compressible_type(content_type: bytes, target: bytes, everything: bool) -> bool:
    """Return whether a response's media type is one that is compressed.

    :param everything: whether all text is compressed, including HTML and JSON.
    """
    media_type = content_type.partition(b";")[0].strip().lower()
    if _ASSETS.fullmatch(media_type) or (everything and _TEXTS.fullmatch(media_type)):
        return True
    return media_type in _SOURCE_MAPS and target.partition(b"?")[0].endswith(b".map")


def is_private(response: Values) -> bool:
    """Return whether a response is marked as belonging to one user, so that it may contain secrets."""
    return b"private" in _names_in(response.get(b"cache-control", b""))


def may_be_transformed(response: Values) -> bool:
    """Return whether the headers of a response allow its body to be compressed."""
    return (
        _NEVER_WITH.isdisjoint(response)
        and _NEVER_WITH_DIRECTIVES.isdisjoint(_names_in(response.get(b"cache-control", b"")))
        and _ENTITY_TAG.fullmatch(response.get(b"etag", b'""')) is not None
    )


def accepts_gzip(request: RequestHead) -> bool:
    """Return whether a client accepts gzip, and allows a proxy to apply it."""
    directives = _names_in(_joined(request, b"cache-control"))
    return b"no-transform" not in directives and _prefers_gzip(_joined(request, b"accept-encoding"))


def with_original_tags(request: RequestHead, lines: list[bytes]) -> list[bytes]:
    """Return the header lines of a request, with the service's own entity tags in its conditions."""
    if TAG_SUFFIX not in b"".join(lines):
        return lines
    if request.method not in (b"GET", b"HEAD"):
        names: tuple[bytes, ...] = (b"if-match:", b"if-none-match:", b"if:")
    elif request.fields.value(b"range"):
        if TAG_SUFFIX not in _joined(request, b"if-range"):
            return lines
        # The condition is false, but some services would ignore it and send the range.
        return [line for line in lines if not line.lower().startswith((b"range:", b"if-range:"))]
    else:
        # A client that does not accept gzip must not be told to use a compressed copy.
        if accepts_gzip(request):
            names = (b"if-match:", b"if-none-match:", b"if:")
        else:
            names = (b"if-match:", b"if:")
    return [line.replace(TAG_SUFFIX, b'"') if line.lower().startswith(names) else line for line in lines]


def confirms_compressed_copy(request: RequestHead, response: Values) -> bool:
    """Return whether a 304 response is about a copy that the client has received compressed."""
    tag = response.get(b"etag", b"").removeprefix(b"W/")
    return tag[:-1] + TAG_SUFFIX in _joined(request, b"if-none-match") and accepts_gzip(request)


def with_vary(lines: list[bytes], response: Values) -> list[bytes]:
    """Return the header lines of a response, with a Vary header that covers ``Accept-Encoding``."""
    if not {b"*", b"accept-encoding"}.isdisjoint(_names_in(response.get(b"vary", b""))):
        return lines
    # Some caches read only one Vary line.
    vary = b", ".join(filter(None, (response.get(b"vary"), b"Accept-Encoding")))
    return [*(line for line in lines if not line.lower().startswith(b"vary:")), b"Vary: " + vary]


def as_compressed(lines: list[bytes], response: Values) -> list[bytes]:
    """Return the header lines of a response with the entity tag of its compressed form, which offers no ranges."""
    kept = [line for line in lines if not line.lower().startswith((b"etag:", b"accept-ranges:"))]
    if b"etag" not in response:
        return kept
    return [*kept, b"ETag: " + response[b"etag"][:-1] + TAG_SUFFIX]


def _joined(request: RequestHead, name: bytes) -> bytes:
    return b",".join([header.value for header in request.headers if header.name == name])


def _names_in(value: bytes) -> list[bytes]:
    return [each.partition(b"=")[0].strip() for each in value.lower().split(b",")]


def _prefers_gzip(accept_encoding: bytes) -> bool:
    # Browsers send the same short value again and again. A long value is not worth parsing or keeping.
    return len(accept_encoding) <= 256 and _weighs_gzip_highest(accept_encoding)


@lru_cache(maxsize=64)
def _weighs_gzip_highest(accept_encoding: bytes) -> bool:
    weights: dict[bytes, float] = {}
    for item in accept_encoding.lower().split(b","):
        coding, _, parameter = (part.strip() for part in item.partition(b";"))
        weight = _WEIGHT.fullmatch(parameter or b"q=1")
        weights[coding] = min(weights.get(coding, 1.0), float(weight[1]) if weight is not None else 0.0)
    gzip = weights.get(b"gzip", weights.get(b"*", 0.0))
    return gzip > 0 and gzip >= weights.get(b"identity", 0.0)
