"""Applies the user's edits to a captured request. Parts that were not edited keep their original bytes.

The page's editor shows masked, decompressed text with a browser's line endings, and this module reverses all three.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from difflib import SequenceMatcher
from typing import Final
from urllib.parse import quote

from pico.agent.inspector.bodies import Content, compress
from pico.agent.inspector.masking import MASK, mask_header, mask_text, restore_header, restore_target, restore_text
from pico.agent.inspector.views import Headers, encoding_of, split_headers

#: The characters that need no percent-encoding in a request target: all visible ASCII except ``#``.
_TARGET: Final = bytes(range(0x21, 0x7F)).replace(b"#", b"")

_LINE_END: Final = re.compile(r"(\r\n|\r|\n)")

#: The maximum number of lines that are aligned by a diff, which takes quadratic time.
_MATCHED: Final = 1000


def edit_target(edited: str, original: bytes) -> bytes:
    """Return the edited request target, with masked secrets restored from the original.

    :raises ValueError: a mask has no original value.
    """
    before = original.decode("latin-1")
    text = _checked(restore_target(edited, before), before, "the path")
    if text == before:
        return original
    path = text if text.startswith("/") else f"/{text}"
    return quote(path, _TARGET).encode("ascii")


def edit_headers(edited: Headers, originals: Sequence[bytes]) -> list[bytes]:
    """Return the edited header lines, with masked secrets restored from the originals.

    :raises ValueError: a mask has no original value, or a header has a line break.
    """
    unused = [(*pair, line) for pair, line in zip(split_headers(originals), originals, strict=True)]
    lines = []
    for name, value in ((name.strip(), value.strip()) for name, value in edited):
        if _LINE_END.search(name + value):
            raise ValueError(f"the header {name!r} has a line break; remove it")
        named = [each for each in unused if each[0] == name.lower()]
        same = next((each for each in named if value in (each[1], mask_header(name, each[1]))), None)
        if same is not None:
            unused.remove(same)
            lines.append(same[2])
        else:
            before = named[0][1] if named else ""
            lines.append(f"{name}: {_checked(restore_header(name, value, before), before, name)}".encode())
    return lines


def edit_body(edited: str, original: Content, content_type: str, headers: Headers) -> bytes:
    """Return the body to send, in the original's character set.

    :param content_type: the Content-Type of the original request.
    :param headers: the headers with which the body will be sent; they determine its compression.
    :raises ValueError: a mask has no original value, or the body cannot be encoded.
    """
    before = original.characters
    if "\r" in before and "\r" not in edited:
        edited = _with_line_endings(edited, before if MASK not in edited else mask_text(before, content_type))
    text = _checked(restore_text(edited, before, content_type), before, "the body")
    try:
        data = text.encode(original.charset, "surrogateescape")
    except UnicodeEncodeError as error:
        raise ValueError(f"the body is in {original.charset}, which has no {text[error.start]!r}") from None
    return compress(data, encoding_of(headers))


def _checked(text: str, original: str, place: str) -> str:
    if MASK in text and MASK not in original:
        raise ValueError(f"a masked value in {place} was renamed or moved; type the value, or show the secrets first")
    return text


def _with_line_endings(edited: str, original: str) -> str:
    """Give each line the ending that it had. A browser's text area turns all line endings into LF."""
    pieces = _LINE_END.split(original)
    before = pieces[::2]
    endings = pieces[1::2]
    lines = edited.split("\n")
    shorter = min(len(before), len(lines))
    start = next((n for n in range(shorter) if before[n] != lines[n]), shorter)
    end = next((n for n in range(shorter - start) if before[-1 - n] != lines[-1 - n]), shorter - start)
    old = before[start : len(before) - end]
    new = lines[start : len(lines) - end]
    blocks = [(0, len(old), 0, len(new))]
    if max(len(old), len(new)) <= _MATCHED:
        blocks = [each[1:] for each in SequenceMatcher(None, old, new).get_opcodes()]
    # For each line, the line of the original whose ending it gets. Changed lines are aligned at the end of their block,
    # because the last ending of a multipart field belongs to the boundary.
    sources = list(range(start))
    for first, last, from_, to in blocks:
        sources += [start + max(last - to + n, first if last > first else first - 1) for n in range(from_, to)]
    sources += range(len(before) - end, len(before))
    ends = [endings[min(max(source, 0), len(endings) - 1)] if endings else "\r\n" for source in sources[:-1]]
    return "".join(line + ending for line, ending in zip(lines, [*ends, ""], strict=True))
