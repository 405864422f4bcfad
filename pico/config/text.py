"""Values as text: durations, times and sizes, and what people save around a text by accident.

That can be a byte order mark, line ends, spaces, quotes or typographic characters.

A secret is a ``str`` everywhere. Bytes that are not UTF-8 are kept in it as surrogates (PEP 383), as Python does for
flags and environment variables. So a key need not be text.
"""

from __future__ import annotations

import codecs
import re
from datetime import UTC, datetime

#: Decimal places of numbers, which are computed exactly, as whole billionths.
_PLACES = 9
_ONE: int = 10**_PLACES

_NUMBER = r"([0-9]{0,18})(?:\.([0-9]{0,9}))?"
_DURATION_PART = re.compile(rf"(?=\.?[0-9]){_NUMBER}\s*([a-zµμ]+)(?:\s+|(?=[0-9.])|$)")
_NANOSECONDS: dict[str, int] = {
    "ns": 1,
    "us": 10**3,
    "µs": 10**3,
    "μs": 10**3,
    "ms": 10**6,
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 10**9),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60 * 10**9),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3600 * 10**9),
    **dict.fromkeys(("d", "day", "days"), 86400 * 10**9),
}

_SIZE = re.compile(rf"(?=\.?[0-9]){_NUMBER}\s*([kmgt]i?)?b?", re.IGNORECASE)
_BYTES: dict[str, int] = {
    "": 1,
    "k": 10**3,
    "m": 10**6,
    "g": 10**9,
    "t": 10**12,
    "ki": 2**10,
    "mi": 2**20,
    "gi": 2**30,
    "ti": 2**40,
}

#: Anything larger is a typing error.
MAX_DURATION = 100 * 365 * 86400.0
MAX_SIZE = 2**53


def parse_duration(text: str) -> float:
    """Read a duration such as ``500ms``, ``1m30s``, ``5 min`` or ``0``.

    :return: seconds.
    :raises ValueError: for any other text.
    """
    text = text.strip()
    if text == "0":
        return 0.0
    position = 0
    total: int = 0
    # A capital M alone means months in other programs.
    lower = re.sub("[A-Za-z]+", lambda unit: unit[0] if unit[0] == "M" else unit[0].lower(), text)
    while (match := _DURATION_PART.match(lower, position)) and match[3] in _NANOSECONDS:
        total += _billionths(match) * _NANOSECONDS[match[3]]
        position = match.end()
    if not text or position < len(text):
        unit = ""
        if text[-1:].isdigit() and _DURATION_PART.fullmatch(f"{text}s"):
            unit = f"; did you mean {text}s?"
        raise ValueError(f"{quoted(text)} is not a duration such as 500ms, 10s or 1m30s{unit}")
    seconds = total / (_ONE * 10**9)
    if seconds > MAX_DURATION:
        raise ValueError(f"{quoted(text)} is too large; must be at most 100 years")
    return seconds


def format_duration(seconds: float) -> str:
    """Write seconds in the largest units that fit exactly."""
    left = round(seconds * 10**9)
    if left == 0:
        return "0"
    for unit, size in (("ns", 1), ("us", 10**3), ("ms", 10**6)):
        if left < size * 1000:
            return _decimal(left, size) + unit
    out = []
    for unit, size in (("h", 3600 * 10**9), ("m", 60 * 10**9)):
        count, left = divmod(left, size)
        if count:
            out.append(f"{count}{unit}")
    if left:
        out.append(_decimal(left, 10**9) + "s")
    return "".join(out)


def format_age(seconds: float) -> str:
    """Format a duration in its two largest units."""
    whole = max(0, int(seconds))
    if whole < 60:
        return f"{whole}s"
    if whole < 3600:
        return f"{whole // 60}m{whole % 60:02}s"
    if whole < 86_400:
        return f"{whole // 3600}h{whole % 3600 // 60:02}m"
    return f"{whole // 86_400}d{whole % 86_400 // 3600:02}h"


def format_time(moment: datetime | float) -> str:
    """Format a UTC ``datetime`` or a Unix time like ``2026-12-03T14:00:00Z``."""
    return f"{moment if isinstance(moment, datetime) else datetime.fromtimestamp(moment, UTC):%Y-%m-%dT%H:%M:%SZ}"


def parse_size(text: str) -> int:
    """Read a size such as ``65536``, ``64KiB`` or ``1MB``.

    :return: bytes.
    :raises ValueError: for any other text.
    """
    match = _SIZE.fullmatch(text.strip())
    if match is None:
        raise ValueError(f"{quoted(text)} is not a size such as 64KiB, 1MiB or 65536")
    size, rest = divmod(_billionths(match) * _BYTES[(match[3] or "").lower()], _ONE)
    if rest:
        raise ValueError(f"{quoted(text)} is not a whole number of bytes")
    if size > MAX_SIZE:
        raise ValueError(f"{quoted(text)} is too large; must be at most 8192TiB")
    return size


def parse_bandwidth(text: str) -> int:
    """Read a size per second, such as ``2MB`` or ``2 MB/s``. A unit such as ``Mb`` is an error, because for a bandwidth
    it usually means bits.
    """
    size = text.strip().removesuffix("/s").rstrip()
    if re.search(r"bits?$|bps$", size) or (_SIZE.fullmatch(size) and size.endswith("b")):
        raise ValueError(f"{quoted(text)} looks like bits; write bytes, such as 2MB for 16 Mbit/s")
    return parse_size(size or text)


def format_size(size: int) -> str:
    """Write bytes in the largest binary unit that fits exactly."""
    for unit, factor in (("GiB", 2**30), ("MiB", 2**20), ("KiB", 2**10)):
        if size and size % factor == 0:
            return f"{size // factor}{unit}"
    return str(size)


def quoted(text: str) -> str:
    """Quote a value for an error message, on one line and truncated to 60 characters."""
    return repr(text if len(text) <= 60 else text[:57] + "...")


def _billionths(number: re.Match[str]) -> int:
    whole = number[1] or "0"
    places = number[2] or ""
    return int(whole) * _ONE + int(places.ljust(_PLACES, "0"))


def _decimal(count: int, size: int) -> str:
    whole, rest = divmod(count, size)
    digits = f"{rest * 10**9 // size:09}".rstrip("0")
    return f"{whole}.{digits}" if digits else str(whole)


#: What editors, shells and web pages put around a text.
_AROUND = " \t\r\n\ufeff\u00a0\u200b"
_CURLY_QUOTES = ("“”", "„“", "””", "\u2018\u2019", "«»")
_QUOTES = ("''", '""', "``", *_CURLY_QUOTES)

#: What word processors and web pages write instead of the characters of a keyboard.
_TYPED = str.maketrans(
    {
        **dict.fromkeys("\u2010\u2011\u2012\u2013\u2014\u2212", "-"),
        **dict.fromkeys("\u00a0\u202f", " "),
        **dict.fromkeys("\u00ad\u200b\ufeff", ""),
    }
)


#: References to variables in shells, Compose, systemd, Windows, PowerShell, Kubernetes, Caddy and template engines.
_VARIABLE = re.compile(
    r"\$\{[A-Z_][A-Z0-9_]+(?::[^}]*)?\}|\A(?:\$\{\w+[^}]*\}|\$[A-Z_][A-Z0-9_]*|%[A-Z_][A-Z0-9_]*%|\$(?i:env):\w+"
    r"|\$\(.+\)|\$?\{\{.+\}\}|\{(?:\$|env\.)\w+[^}]*\})\Z"
)


def looks_like_variable(secret: str) -> bool:
    """Return whether a secret looks like an unexpanded variable, such as ``${KEY}``, which would be easy to guess."""
    return _VARIABLE.search(bare(secret)) is not None


def decode_secret(data: bytes) -> str:
    """Decode the content of a secret file. UTF-16 is recognized, because PowerShell writes it by default."""
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        text = data.decode("utf-16", "replace")
        if text.isascii():
            return text
    return data.decode("utf-8", "surrogateescape")


def encode_secret(secret: str) -> bytes:
    """Return the bytes of a secret."""
    return secret.encode("utf-8", "surrogateescape")


def is_text(secret: str) -> bool:
    """Return whether a secret is valid UTF-8."""
    return not any("\udc80" <= char <= "\udcff" for char in secret)


def bare(text: str) -> str:
    """Strip whitespace, byte order marks and enclosing quotes. A binary secret loses only its trailing line ends."""
    if not is_text(text):
        return text.rstrip("\r\n")
    text = text.strip(_AROUND)
    if text[:1] + text[1:][-1:] in _QUOTES:
        text = text[1:-1].strip(_AROUND)
    return text


def token_in(text: str) -> str:
    """Return the token in the text of a file, without comment lines, and with wrapped lines joined. The file may assign
    the token to a variable.
    """
    lines = [_without_variable(line.strip(_AROUND)) for line in bare(text).split("\n")]
    if len(lines) == 1 and not lines[0].startswith("# "):
        return lines[0]
    kept = [line for line in lines if line and not line.startswith("#")]
    joined = bare("".join(kept))
    # Anything but one JSON Web Token keeps its line breaks, and is refused.
    return joined if re.fullmatch(r"[\w-]+\.[\w-]+\.[\w-]+", joined) else bare("\n".join(kept))


def _without_variable(line: str) -> str:
    found = re.fullmatch(r"""(?:export +)?[A-Za-z_]\w* *= *(["']?)(eyJ[\w.-]+)\1""", line)
    return found[2] if found else line


def decode_config(data: bytes) -> str:
    """Decode a configuration file. It may be UTF-16, which PowerShell writes, and its comments may be Windows-1252.

    :raises UnicodeDecodeError: anything else is not UTF-8.
    """
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return data.decode("utf-16")
    return b"\n".join(map(_with_comment_in_utf_8, data.split(b"\n"))).decode("utf-8")


def _with_comment_in_utf_8(line: bytes) -> bytes:
    if is_text(line.decode("utf-8", "surrogateescape")):
        return line
    before, mark, comment = line.partition(b"#")
    if before[-1:].strip() or before.count(b'"') % 2 or before.count(b"'") % 2:
        return line  # The number sign may be part of a value.
    return before + mark + comment.decode("cp1252", "replace").encode()


def strip_around(text: str) -> str:
    """Remove whitespace and byte order marks around a text. Unlike :func:`bare`, this keeps quotes."""
    return text.strip(_AROUND)


def is_blank(text: str) -> bool:
    """Return whether a string contains only whitespace, byte order marks and quotes."""
    return not text.strip(_AROUND + "".join(_QUOTES))


def in_curly_quotes(text: str) -> bool:
    """Return whether a string is enclosed in typographic quotes."""
    return text[:1] + text[1:][-1:] in _CURLY_QUOTES


def typed(text: str) -> str:
    """Apply :func:`bare`, and replace typographic dashes and spaces by their ASCII equivalents."""
    return bare(text).translate(_TYPED)


def readings(secret: str) -> tuple[str, ...]:
    """Return the variants of a secret to accept: the exact value, and the value after :func:`bare`.

    A token issuer that reads the same file as the node may use either variant.
    """
    return tuple(dict.fromkeys(filter(None, (secret, bare(secret)))))
