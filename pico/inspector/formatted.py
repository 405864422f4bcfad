"""JSON as lines that people read and compare. Numbers stay as they were written."""

from __future__ import annotations

import json
from collections.abc import Iterator

import attrs

#: Objects and lists without further ones in them stay on one line up to this width.
_WIDTH = 72

#: Levels that are formatted. Deeper ones are a sign of something that is not meant for people.
_DEPTH = 100


class Number(str):
    """A number as it was written."""

    __slots__ = ()


@attrs.frozen
class Line:
    """A line of formatted JSON.

    :ivar path: of the value in it, such as ``lines[1].price``; empty if it has several or none.
    :ivar value: as JSON.
    """

    text: str
    path: str = ""
    value: str = ""


def parse_json(text: str) -> object:
    """Parse JSON, and keep its numbers as text.

    :raises ValueError: the text is not JSON, or too deep.
    """
    try:
        return json.loads(text, parse_float=Number, parse_int=Number, parse_constant=Number)
    except RecursionError:
        raise ValueError("too deep") from None


def format_value(value: object) -> str:
    """Return a value on one line."""
    if isinstance(value, Number):
        return str(value)
    if isinstance(value, dict):
        members = (f"{json.dumps(name, ensure_ascii=False)}: {format_value(each)}" for name, each in value.items())
        return "{" + ", ".join(members) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(format_value, value)) + "]"
    return json.dumps(value, ensure_ascii=False)


def format_lines(value: object) -> list[Line]:
    """Return a value as indented lines.

    :raises ValueError: the value is too deep.
    """
    return list(_lines(value, "", "", "", ""))


def _lines(value: object, path: str, indent: str, name: str, end: str) -> Iterator[Line]:
    if not isinstance(value, dict | list) or not value:
        text = format_value(value)
        yield Line(f"{indent}{name}{text}{end}", path, text)
        return
    members = value.values() if isinstance(value, dict) else value
    if path.endswith("]") and not any(isinstance(each, dict | list) for each in members):
        text = format_value(value)
        if len(text) <= _WIDTH:
            yield Line(f"{indent}{name}{text}{end}", path, text)
            return
    if len(indent) > 2 * _DEPTH:
        raise ValueError("too deep")
    opening, closing = "{}" if isinstance(value, dict) else "[]"
    yield Line(f"{indent}{name}{opening}")
    last = len(value) - 1
    if isinstance(value, dict):
        for number, (key, each) in enumerate(value.items()):
            below = f"{path}.{key}" if path else key
            named = f"{json.dumps(key, ensure_ascii=False)}: "
            yield from _lines(each, below, indent + "  ", named, "," if number < last else "")
    else:
        for number, each in enumerate(value):
            yield from _lines(each, f"{path}[{number}]", indent + "  ", "", "," if number < last else "")
    yield Line(f"{indent}{closing}{end}")
