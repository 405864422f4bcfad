"""Decides whether a request's path matches a rule's path in every service, in some services, or in none.

Services read paths in too many ways to list, so this module defines what they all agree on instead. A path is *plain*
if its segments are ordinary names: letters, digits and a few punctuation marks, with dots, colons and spaces only
inside a name. Services differ about a plain path only in percent-decoding, letter case, Unicode normalization and the
trailing slash, and :func:`_fold` removes those differences.

Any other path may match a pattern only if both of these hold:

- The pattern continues the path's plain prefix, because no service changes that prefix.
- The pattern can be read from the rest (:class:`_Outline`). Services decode again, drop symbols and cut parts out, but
  they invent no letters, except from a wildcard.

A path that could contain a ``..`` segment or a line break may lead anywhere. Anyone can send long paths, so no step
here loops over the characters of a path in Python.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Collection
from typing import Final
from unicodedata import category, normalize
from urllib.parse import quote

import attrs

#: Characters that browsers do not percent-encode (https://url.spec.whatwg.org/#path-percent-encode-set).
_NOT_ENCODED: Final = "/%!$&'()*+,;=:@[]|^\\"

_ESCAPE: Final = re.compile(r"(%[0-9A-Fa-f]{2})")
_ESCAPE_SIGN: Final = re.compile(rb"%(?=[0-9A-Fa-f]{2})")

#: The characters of a plain name, including emoji. A tilde before a digit marks a short file name of Windows.
_NAME: Final = r"(?:[\w\-@,=!$&'\[\]\U0001f300-\U0001faff]|~(?!\d))"

#: A plain segment may begin with one dot, as in ``.well-known``.
_SEGMENT: Final = rf"\.?{_NAME}+(?:(?:[. ]+|:){_NAME}+)*"
_PLAIN_PREFIX: Final = re.compile(rf"(?:/{_SEGMENT})*/?")

#: Matches a decoded path that may lead anywhere.
_LEADS_ANYWHERE: Final = re.compile(
    r"""
    /[^\w/.]*+\.[^\w/.]*+\.[^\w/;?\#:\x00-\x1f]*+(?!\w)  # two dots, in a segment that has no name before it is cut
    | \.(?<!\.\.)\./                                     # /name../, for an alias of nginx without a trailing slash
    | [\r\n]                                             # nginx forwards a decoded $uri, and so a second request
    | [\udcc0\udcc1] | \udce0[\udc80-\udc9f] | [\udcf0\udcf8\udcfc][\udc80-\udc8f]  # overlong UTF-8
    | %u[0-9a-f]{4}                                      # the escapes of IIS
    | %[0-9a-f]{2}                                       # more layers of encoding than were examined
    """,
    re.VERBOSE,
)

#: Matches what can stand for other letters: bytes of a legacy character set, and Windows' wildcards and short names.
_WILDCARD: Final = re.compile(r"[\udc80-\udcff*<>]|/[^/~]{0,7}~\d")

#: Matches where services cut something out: parameters, a query, a fragment, the end of a C string, a stream of NTFS,
#: a host after two slashes, the session of ASP.NET, and what filters remove as a parent directory.
_CUT: Final = re.compile(r"[;?#\x00-\x1f:]|//|\([a-z]\(|\.\./")

#: A backslash, and the characters that code pages of Windows convert to a slash or a backslash.
_SEPARATORS: Final = "\\\u00a5\u20a9\u2044\u2215\u2216"

_NOT_IN_WORDS: Final = re.compile(r"[^\w/]+")
_MAY_BE_INVISIBLE: Final = re.compile(r"[^\x00-\x7f\w]")

#: A segment that consists of symbols, such as a heart, and so is not empty.
_ONLY_SYMBOLS: Final = re.compile(r"/(?=[^\w/]*+(?:/|\Z))[\x00-.0-\x7f]*+[^\x00-\x7f]")

#: How many more times a path may be percent-decoded, for example by a proxy in front of the service.
_MAX_DECODINGS: Final = 2

#: The longest path that gets an outline, in characters. Longer paths are judged by their prefix, which costs less.
_MAX_OUTLINED: Final = 1024

#: Normalization turns a Korean syllable into three letters. Only ligatures of whole words grow more, and a path with
#: so many of them that it exceeds that rate by this many characters is not examined.
_MAX_GROWTH: Final = 1024


class Match(enum.IntEnum):
    """Whether a request's URL path matches a pattern: ``ALWAYS``, ``NEVER``, or ``SOMETIMES`` if the answer depends on
    how the backend service normalizes paths (letter case, percent-decoding, ``..``).
    """

    NEVER = 0
    SOMETIMES = 1
    ALWAYS = 2


@attrs.frozen
class _Outline:
    """What remains of a path after all decodings, and without its symbols.

    :ivar words: the letters and digits of each segment, with the slashes between them.
    :ivar segments: the same without empty segments, in the form ``/a/b``.
    :ivar is_cut: whether services may also remove words from the path.
    """

    words: str
    segments: str
    is_cut: bool

    @classmethod
    def of(cls, decoded: str) -> _Outline:
        segments = _NOT_IN_WORDS.sub("", _ONLY_SYMBOLS.sub("/_", decoded)).split("/")
        joined = "/".join(["", *filter(None, segments)])
        return cls(_NOT_IN_WORDS.sub("", decoded), joined, _CUT.search(decoded) is not None)

    def has_words_of(self, other: _Outline) -> bool:
        """Return whether the segments of another path appear in this path in their order."""
        text = self.words.replace("/", "")
        position = 0
        for word in other.words.split("/"):
            position = text.find(word, position)
            if position < 0:
                return False
            position += len(word)
        return True


@attrs.frozen
class RequestPath:
    """The path of a request, and how much of it all services read alike.

    :ivar literal: the path as it was sent, without its trailing slash.
    :ivar prefix: the plain prefix, folded; empty if the path could lead anywhere.
    :ivar is_plain: whether the prefix is the whole path.
    :ivar outline: limits how a path that is not plain can be read; ``None`` if only the prefix limits that.
    """

    literal: str
    prefix: str
    is_plain: bool
    outline: _Outline | None = None

    @classmethod
    def parse(cls, target: bytes) -> RequestPath:
        """Read the target of a request line. The query string is ignored, and ``*`` counts as the root."""
        path = target.partition(b"?")[0] if target.startswith(b"/") else b"/"
        literal = _literal(path.decode("latin-1"))
        once = _unquote(path)
        folded = _fold(once)
        plain = _PLAIN_PREFIX.match(folded)
        prefix = plain[0] if plain is not None else ""
        if prefix == folded:
            return cls(literal, prefix, bool(folded))
        decoded = _decode_fully(once, folded)
        if not decoded or _LEADS_ANYWHERE.search(decoded):
            return cls(literal, "", False)
        if folded[len(prefix)] == "~":
            # A short file name does not have to begin like the name that it stands for.
            prefix = prefix[: prefix.rindex("/") + 1]
        has_outline = len(decoded) <= _MAX_OUTLINED and _WILDCARD.search(decoded) is None
        return cls(literal, prefix, False, _Outline.of(decoded) if has_outline else None)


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
    outline: _Outline

    @classmethod
    def parse(cls, text: str) -> PathPattern:
        """Read a path as people write it, with or without percent-encoding."""
        path = text.removesuffix("/*")
        composed, written = (_literal(quote(each, safe=_NOT_ENCODED)) for each in (normalize("NFC", path), path))
        # Browsers do not encode a colon or a dollar sign, but a rule has to if it looks like a placeholder.
        spellings = {composed, written, composed.replace("/%3A", "/:").replace("%24", "$")}
        once = _unquote(composed.encode("ascii"))
        folded = _fold(once)
        outline = _Outline.of(_decode_fully(once, folded))
        return cls(composed, spellings, folded, path != text, text.endswith("/"), outline)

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
        fits_prefix = self._contains(self.folded, path.prefix.removesuffix("/"))
        if not path.is_plain:
            fits_prefix = fits_prefix or self.folded.startswith(path.prefix)
        if fits_prefix and self._fits_outline(path.outline):
            return Match.SOMETIMES
        return Match.NEVER

    def _fits_outline(self, outline: _Outline | None) -> bool:
        if outline is None:
            return True
        if outline.is_cut:
            return outline.has_words_of(self.outline)
        return self._contains(self.outline.segments, outline.segments)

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
    parts = _ESCAPE.split(path)
    parts[1::2] = map(str.upper, parts[1::2])
    return "".join(parts).removesuffix("/")


def _unquote(path: bytes) -> bytes:
    """Percent-decode a path. For many escapes, a codec is several times faster than ``urllib.parse.unquote``."""
    if b"%" not in path:
        return path
    escaped = b"\\x".join(_ESCAPE_SIGN.split(path.replace(b"\\", b"\\\\")))
    return escaped.decode("unicode_escape").encode("latin-1")


def _fold(path: bytes) -> str:
    """Remove differences of case, accents and width from a decoded path. Some decoders read ``+`` as a space.

    The result is empty if normalization makes the path too long, see :data:`_MAX_GROWTH`.
    """
    text = path.decode("utf-8", "surrogateescape")
    if not text.isascii():
        # Upper case maps the dotless i to the ASCII letter. Normalizing a long run of marks would take quadratic time.
        most = 3 * len(text) + _MAX_GROWTH
        text = normalize("NFKD", _without_marks(text.upper()))
        if len(text) > most:
            return ""
        text = _without_marks(normalize("NFKD", text.upper().casefold()))
    return text.lower().replace("+", " ")


def _without_marks(text: str) -> str:
    """Remove accents, and the invisible characters that collations and some file systems ignore."""
    marks = [each for each in set(_MAY_BE_INVISIBLE.findall(text)) if category(each) in ("Mn", "Mc", "Me", "Cf")]
    return text.translate(dict.fromkeys(map(ord, marks))) if marks else text


def _decode_fully(once: bytes, folded: str) -> str:
    """Return a path as the most lenient chain of services reads it: decoded again, folded, and with only one separator.

    :param once: the path after one decoding, which ``folded`` was made from.
    """
    path = once
    for _ in range(_MAX_DECODINGS):
        # URL parsers that follow the WHATWG standard ignore tabs.
        path = _unquote(path.replace(b"\t", b""))
    text = folded if path == once else _fold(path.replace(b"\t", b""))
    for separator in _SEPARATORS:
        text = text.replace(separator, "/")
    return text
