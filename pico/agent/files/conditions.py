"""Evaluates the codings, conditions and range of a request for a file (RFC 9110 sections 12.5.3, 13 and 14). Pure."""

from __future__ import annotations

import re
from collections.abc import Callable
from email.utils import mktime_tz, parsedate_tz
from typing import Final

#: One range. A request for several ranges gets the whole file, as section 14.2 permits.
_RANGE: Final = re.compile(rb"(?i:bytes)=([0-9]{0,30})-([0-9]{0,30})")

#: The weight of a content coding that is acceptable.
_POSITIVE_WEIGHT: Final = re.compile(rb"q=(?:1(?:\.0{0,3})?|0\.(?!0*\Z)[0-9]{1,3})")


def accepts_coding(header: Callable[[bytes], bytes], coding: bytes) -> bool:
    """Return whether a request's ``Accept-Encoding`` names a content coding, and does not give it the weight zero."""
    items = (each.partition(b";") for each in header(b"accept-encoding").lower().split(b",", 16))
    weights = [weight.strip() or b"q=1" for name, _, weight in items if name.strip() == coding]
    return bool(weights) and all(map(_POSITIVE_WEIGHT.fullmatch, weights))


def evaluate(header: Callable[[bytes], bytes], etag: bytes, modified: int, size: int) -> tuple[int, range]:
    """Return the status of the response to a GET request, and the positions of the bytes that its body consists of.

    :param header: returns the value of a request header, given its lowercase name.
    :param modified: the time of the file's last change, in seconds since the epoch.
    """
    if header(b"if-match"):
        if {b"*", etag}.isdisjoint(_tags(header(b"if-match"))):
            return 412, range(0)
    elif (since := _date(header(b"if-unmodified-since"))) is not None and modified > since:
        return 412, range(0)
    if header(b"if-none-match"):
        if not {b"*", etag, b"W/" + etag}.isdisjoint(_tags(header(b"if-none-match"))):
            return 304, range(0)
    elif (since := _date(header(b"if-modified-since"))) is not None and modified <= since:
        return 304, range(0)
    condition = header(b"if-range")
    if condition and condition != etag and _date(condition) != modified:
        return 200, range(size)
    return _select(header(b"range"), size)


def _select(value: bytes, size: int) -> tuple[int, range]:
    found = _RANGE.fullmatch(value)
    first, last = found.groups() if found is not None else (b"", b"")
    if not (first or last) or (first and last and int(first) > int(last)) or not size:
        return 200, range(size)
    if first:
        part = range(int(first), min(size, int(last) + 1) if last else size)
    else:
        part = range(max(0, size - int(last)), size)
    return (206, part) if part else (416, range(0))


def _tags(value: bytes) -> list[bytes]:
    return [each.strip() for each in value.split(b",")]


def _date(value: bytes) -> int | None:
    """Return the seconds since the epoch; ``None`` if the value is not a date."""
    try:
        parts = parsedate_tz(value.decode("latin-1"))
        return mktime_tz(parts) if parts is not None else None
    except (ValueError, OverflowError, IndexError):
        return None
