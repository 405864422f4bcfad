"""Makes untrusted text safe to log by escaping it and redacting secrets, and formats the access log's text lines.

Logged values may come from anyone: a line feed could forge another line, an escape sequence could control the reader's
terminal, and a bidirectional mark could disguise the text. ``str.isprintable`` rejects all of these.

Secrets are recognized by the name of a header or of a query parameter, wherever the URL occurs. Credentials in a URL,
JSON Web Tokens, and the text after ``Bearer`` or ``Basic``, are always hidden.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import Final
from urllib.parse import unquote, unquote_plus

from pico.base.bounded import BoundedDict
from pico.base.names import DEVICE_KEY_LENGTH, READABLE
from pico.base.secret_patterns import DEVICE_KEY, JWT, MASK

#: Ends a value that was truncated.
TRUNCATED: Final = "…"

#: The outcome of a request without errors.
COMPLETE: Final = "complete"

#: Stands for the end in the record of a connection that has only just been opened.
OPENED: Final = "opened"


def printable(text: str) -> str:
    """Replace unprintable characters by Python's escape sequences, such as ``\\x1b``."""
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else _escaped(char) for char in text)


def text_of(data: bytes) -> str:
    """Decode what a peer sent as UTF-8, with invalid bytes as ``\\xff``. The text may contain any character."""
    return data.decode("utf-8", "backslashreplace")


def word(text: str) -> str:
    """Return text as a single field of a log line, quoting it if it contains spaces or starts with a quotation mark."""
    if " " not in text and not text.startswith('"'):
        return text
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def cut(text: str, limit: int) -> str:
    """Truncate text to ``limit`` characters, and append an ellipsis if anything was removed."""
    return text if len(text) <= limit else text[:limit] + TRUNCATED


def _escaped(char: str) -> str:
    number = ord(char)
    if number < 0x100:
        return f"\\x{number:02x}"
    return f"\\u{number:04x}" if number < 0x10000 else f"\\U{number:08x}"


def request_text(
    method: str,
    path: str,
    status: int,
    endpoint: str,
    client: str,
    seconds: float,
    response_bytes: int,
    retries: int,
    ended: str,
    request_id: str,
    request_headers: Mapping[str, list[str]] | None,
    response_headers: Mapping[str, list[str]] | None,
    rule: str = "",
    route: str = "",
    subject: str = "",
    token_id: str = "",
) -> str:
    """Format a request. The arguments are those of :class:`pico.base.log.records.AccessRecord`; the result is
    printable.
    """
    text = f"{method} {path} {status} {word(endpoint) or '-'} {word(client) or '-'}"
    text += f" {tenths(seconds * 1000)}ms {response_bytes}B"
    if retries:
        text += f" retries={retries}"
    if ended != COMPLETE:
        text += f" ({ended})"
    if rule:
        text += f" rule={word(rule)}"
    if route:
        text += f" route={word(route)}"
    if subject:
        text += f" subject={word(subject)}"
    if token_id:
        text += f" token_id={word(token_id)}"
    if request_id:
        text += f" id={request_id}"
    if request_headers:
        text += _headers_text("<", request_headers)
    if response_headers:
        text += _headers_text(">", response_headers)
    # Twisted's own observers, such as twistd's, write the text without escaping it.
    return printable(text)


def tenths(value: float) -> str:
    """Format a non-negative number with one decimal place."""
    whole = int(value * 10 + 0.5)
    return f"{whole // 10}.{whole % 10}"


def _headers_text(sign: str, headers: Mapping[str, list[str]]) -> str:
    return "".join(f" {sign}{name}: {word(value)}" for name, values in headers.items() for value in values)


#: Size of the cache of names, and the length of the longest name in it. Names come from clients.
_REMEMBERED: Final = 1024
_LONGEST: Final = 64

_USER: Final = re.compile(r"//[^/?#\s]*@")
_PARAMETER: Final = re.compile(r"([?&;#])([^=?&;#/\s]+)=([^?&;#\s]*)")
#: Matches the characters that a percent-encoded value needs in order to contain a nested secret: ``=``, ``@`` or a
#: space.
_NESTED: Final = re.compile(r"[=@]|%(?:20|25|3d|40)", re.IGNORECASE)
_DEVICE_KEY: Final = re.compile(DEVICE_KEY)
_JWT: Final = re.compile(JWT)
#: What a mistyped device address leaves in an endpoint's name: at least two thirds of a key after two hyphens, or a
#: whole key after one hyphen.
_MISTYPED_KEY: Final = re.compile(
    rf"(?<=--)[^.]{{{DEVICE_KEY_LENGTH * 2 // 3},}}|(?<=-)[{READABLE}]{{{DEVICE_KEY_LENGTH}}}(?![^.])", re.IGNORECASE
)
_SCHEME: Final = re.compile(r"((?:^|[,:;='\"])\s*(?:bearer|basic))\s+[^\s,;'\"]+", re.IGNORECASE)


def without_device_key(text: str) -> str:
    """Mask the secret keys of device addresses (``photos--KEY.example.com``) in a text."""
    return _DEVICE_KEY.sub(MASK, text)


def without_mistyped_key(endpoint: str) -> str:
    """Mask what may be a secret key in the name of an endpoint that a client has asked for.

    A node that does not recognize a device address takes its whole first label for the name of an endpoint.
    """
    return _MISTYPED_KEY.sub(MASK, endpoint)


#: Maximum depth of URLs within URLs.
_DEPTH: Final = 3


class Names:
    """A case-insensitive set of names; ``*`` matches any text."""

    def __init__(self, patterns: Collection[str]) -> None:
        self._pattern = re.compile("|".join(map(expression_of, map(str.lower, patterns))), re.DOTALL)
        self._empty = not patterns
        self._known: BoundedDict[str, bool] = BoundedDict(_REMEMBERED)

    def __bool__(self) -> bool:
        return not self._empty

    def __contains__(self, name: str) -> bool:
        known = self._known.get(name)
        if known is None:
            known = not self._empty and self._pattern.fullmatch(name.lower()) is not None
            if len(name) <= _LONGEST:
                self._known.put(name, known)
        return known


def expression_of(pattern: str) -> str:
    """Convert a wildcard pattern, in which ``*`` matches any text, to a regular expression.

    Matching takes linear time, however many wildcards the pattern has.
    """
    first, *others = map(re.escape, pattern.split("*"))
    if not others:
        return first
    return first + "".join(f"(?>.*?{each})" for each in others[:-1]) + f".*{others[-1]}"


class Redaction:
    """Replaces secrets by :data:`~pico.base.secret_patterns.MASK`."""

    def __init__(self, names: Collection[str]) -> None:
        """:param names: the names of the headers and query parameters to redact; ``*`` matches any text."""
        self._names = Names(names)

    def header(self, name: str, value: bytes, limit: int) -> str:
        """Return the beginning of a header's value without secrets; see :meth:`excerpt`."""
        return MASK if name in self._names else self.excerpt(value, limit)

    def excerpt(self, data: bytes, limit: int) -> str:
        """Return the beginning of a URL, or of text that may contain URLs, without secrets.

        Only that much is searched, because clients can send long URLs at little cost.

        :param limit: maximum number of characters.
        """
        # A character has at most four bytes.
        text = text_of(data[: 4 * limit + 1])
        if len(text) <= limit:
            return cut(self.text(text), limit)
        # Credentials are recognized by the "@" behind them, which may have been cut off.
        return self.text(text[:limit] + "@").removesuffix("@")[:limit] + TRUNCATED

    def text(self, text: str) -> str:
        """Return a URL, or text that may contain URLs, without secrets."""
        if "--" in text:
            text = without_device_key(text)
        if "eyJ" in text:
            text = _JWT.sub(MASK, text)
        if "=" in text or "@" in text or " " in text:
            return self._text(text, _DEPTH)
        return text

    def _text(self, text: str, depth: int) -> str:
        if "=" in text and depth:
            text = _PARAMETER.sub(lambda match: self._parameter(match, depth), text)
        if "@" in text:
            text = _USER.sub(f"//{MASK}@", text)
        if " " in text:
            text = _SCHEME.sub(rf"\1 {MASK}", text)
        return text

    def _parameter(self, match: re.Match[str], depth: int) -> str:
        sign, name, value = match.groups()
        before = f"{sign}{name}="
        if value:
            if "%" in name or "+" in name:
                name = unquote_plus(name)
            if name.removesuffix("[]") in self._names:
                return before + MASK
            if "%" in value and _NESTED.search(value) is not None:
                decoded = unquote(value)
                if self._text(decoded, depth - 1) != decoded:
                    return before + MASK
        return match[0]
