"""Decides whether a request's path matches a rule's path in every service, in some services, or in none.

Services read paths in too many ways to list, so this module defines what they all agree on instead. A path is *plain*
if its segments are ordinary names: letters, digits and a few punctuation marks, with dots, colons and spaces only
inside a name. Services differ about a plain path only in percent-decoding, letter case, Unicode normalization and the
trailing slash, and :func:`_fold` removes those differences.

Of any other path, only the plain prefix is certain. A service may read the rest as anything that continues the prefix.
If the rest could contain a ``..`` segment, or cannot be decoded, even the prefix is uncertain.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Collection
from typing import Final
from unicodedata import category, normalize
from urllib.parse import quote, unquote

import attrs

#: Characters that browsers do not percent-encode (https://url.spec.whatwg.org/#path-percent-encode-set).
_NOT_ENCODED: Final = "/%!$&'()*+,;=:@[]|^\\"

_ESCAPE: Final = re.compile(r"%[0-9A-Fa-f]{2}")

#: The characters of a plain name, including emoji. A tilde before a digit marks a short file name of Windows.
_NAME: Final = r"(?:[\w\-@,=!$&'\[\]\U0001f300-\U0001faff]|~(?!\d))"

#: A plain segment may begin with one dot, as in ``.well-known``.
_SEGMENT: Final = rf"\.?{_NAME}+(?:(?:[. ]+|:){_NAME}+)*"
_PLAIN_PREFIX: Final = re.compile(rf"(?:/{_SEGMENT})*/?")

#: Two or more dots that are not part of a name, with anything but a name between them, or that end a segment.
_PARENT: Final = re.compile(r"(?<![\w.])\.[^\w/]*\.(?![\w.])|\.\.[/\\]")

#: Control characters, bytes that are not UTF-8, and the nonstandard escapes of IIS.
_UNDECODABLE: Final = re.compile(r"[\x00-\x1f\x7f\udc80-\udcff]|%u[0-9a-f]{4}")

#: How many more times a path may be percent-decoded, for example by a proxy in front of the service.
_MAX_DECODINGS: Final = 2


class Match(enum.IntEnum):
    """Whether a request's URL path matches a pattern: ``ALWAYS``, ``NEVER``, or ``SOMETIMES`` if the answer depends on
    how the backend service normalizes paths (letter case, percent-decoding, ``..``).
    """

    NEVER = 0
    SOMETIMES = 1
    ALWAYS = 2


@attrs.frozen
class RequestPath:
    """The path of a request, and how much of it all services read alike.

    :ivar literal: the path as it was sent, without its trailing slash.
    :ivar prefix: the plain prefix, folded; empty if the path could lead anywhere.
    :ivar is_plain: whether the prefix is the whole path.
    """

    literal: str
    prefix: str
    is_plain: bool

    @classmethod
    def parse(cls, target: bytes) -> RequestPath:
        """Read the target of a request line. The query string is ignored, and ``*`` counts as the root."""
        path = target.partition(b"?")[0].decode("latin-1") if target.startswith(b"/") else "/"
        folded = _fold(path)
        plain = _PLAIN_PREFIX.match(folded)
        prefix = plain[0] if plain is not None else ""
        if prefix == folded:
            return cls(_literal(path), prefix, True)
        if _may_leave_prefix(folded):
            prefix = ""
        elif folded[len(prefix)] == "~":
            # A short file name does not have to begin like the name that it stands for.
            prefix = prefix[: prefix.rindex("/") + 1]
        return cls(_literal(path), prefix, False)


@attrs.frozen
class PathPattern:
    """The path of a rule: ``/path``, or ``/path/*`` for the path and everything below it.

    :ivar literal: the path as browsers send it, without a trailing slash; empty for the root.
    :ivar spellings: the literal paths that certainly match. Editors may save accents as separate characters.
    :ivar below: whether everything below the path matches, too.
    :ivar trailing_slash: whether the path was written with a trailing slash, which does not change what it matches.
    """

    literal: str
    spellings: Collection[str]
    folded: str
    below: bool
    trailing_slash: bool

    @classmethod
    def parse(cls, text: str) -> PathPattern:
        """Read a path as people write it, with or without percent-encoding."""
        path = text.removesuffix("/*")
        composed, written = (_literal(quote(each, safe=_NOT_ENCODED)) for each in (normalize("NFC", path), path))
        # Browsers do not encode a colon or a dollar sign, but a rule has to if it looks like a placeholder.
        spellings = {composed, written, composed.replace("/%3A", "/:").replace("%24", "$")}
        return cls(composed, spellings, _fold(composed), path != text, text.endswith("/"))

    def __str__(self) -> str:
        return f"{self.literal}/*" if self.below else self.literal or "/"

    def match(self, path: RequestPath) -> Match:
        """Return ``ALWAYS`` if a request's URL path certainly matches this pattern, ``NEVER`` if it certainly does not,
        and ``SOMETIMES`` if that depends on the backend service's path normalization (letter case, percent-decoding,
        ``..``).
        """
        if not path.prefix:
            return Match.ALWAYS if self.below and not self.literal else Match.SOMETIMES
        if self.matches_literally(path.literal):
            return Match.ALWAYS
        if self._contains(self.folded, path.prefix.removesuffix("/")):
            return Match.SOMETIMES
        return Match.SOMETIMES if not path.is_plain and self.folded.startswith(path.prefix) else Match.NEVER

    def matches_literally(self, path: str) -> bool:
        """Return whether a URL path, as the client sent it but without a trailing slash, matches this pattern without
        any percent-decoding or case folding.
        """
        return any(self._contains(spelling, path) for spelling in self.spellings)

    def covers(self, other: PathPattern) -> bool:
        """Return whether this pattern matches every path that the other pattern matches."""
        return (self.below or not other.below) and self.matches_literally(other.literal)

    def _contains(self, own: str, path: str) -> bool:
        return path == own or (self.below and path.startswith(own + "/"))


def _literal(path: str) -> str:
    """Remove the trailing slash, and write escapes in upper case (RFC 3986 section 6.2.2.1)."""
    return _ESCAPE.sub(lambda escape: escape[0].upper(), path).removesuffix("/")


def _fold(path: str) -> str:
    """Percent-decode a path, and remove differences of case, accents and width. Some decoders read ``+`` as a space."""
    decoded = unquote(path, errors="surrogateescape")
    if not decoded.isascii():
        # Upper case comes first, because it maps the dotless i to the ASCII letter.
        letters = normalize("NFKD", decoded).upper().casefold()
        decoded = "".join(each for each in normalize("NFKD", letters) if not category(each).startswith("M"))
    return decoded.lower().replace("+", " ")


def _may_leave_prefix(folded: str) -> bool:
    """Return whether a service could find a ``..`` segment in a folded path, even after decoding it again."""
    for _ in range(_MAX_DECODINGS + 1):
        if _PARENT.search(folded) or _UNDECODABLE.search(folded):
            return True
        if not _ESCAPE.search(folded):
            return False
        folded = _fold(folded)
    return True
