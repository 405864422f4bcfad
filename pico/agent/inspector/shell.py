"""Quotes untrusted bytes so that a POSIX shell treats them as data.

Only single quotes and ``printf`` are used, which mean the same in dash, bash and zsh. The result has no control
characters except for newlines, because a terminal would obey them while the command is pasted.
"""

from __future__ import annotations

from typing import Final

#: The maximum characters per line. A terminal drops the rest of a line after 4096 bytes, including the closing quote.
_LINE: Final = 500


def is_literal(data: bytes) -> bool:
    """Whether bytes can be written between single quotes as they are."""
    return data.decode("utf-8", "surrogateescape").replace("\n", "").isprintable()


def quote(data: bytes) -> str:
    """Quote bytes as one shell word. Unless :func:`is_literal` holds, they must not contain NUL or end with a
    newline.
    """
    if is_literal(data):
        return _single_quoted(data.decode("utf-8"))
    return f'"$({printf(data)})"'


def printf(data: bytes) -> str:
    """Return a command that prints any bytes. It is built into shells, so its argument may have any length."""
    text = data.decode("utf-8", "surrogateescape")
    escaped = text.translate({ord(character): _escape(character) for character in set(text)})
    return "printf " + _single_quoted(f"\\055{escaped[1:]}" if escaped.startswith("-") else escaped)


def _escape(character: str) -> str:
    special = {"%": "%%", "\\": "\\\\", "\n": "\\n", "\r": "\\r", "\t": "\\t"}
    if character in special:
        return special[character]
    # Within "$(...)", an interactive bash may expand an exclamation mark although it is in single quotes.
    if character.isprintable() and character not in "'!":
        return character
    return "".join(f"\\{byte:03o}" for byte in character.encode("utf-8", "surrogateescape"))


def _single_quoted(text: str) -> str:
    lines = (text[start : start + _LINE] for start in range(0, len(text) or 1, _LINE))
    return "\\\n".join("'" + line.replace("'", "'\\''") + "'" for line in lines)
