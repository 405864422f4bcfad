"""Compares two responses. What differs only in times and ids is noise.

JSON is compared as the lines that people read. Its numbers stay as they were written.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Sequence
from difflib import SequenceMatcher

import attrs
import msgspec

from pico.inspector.masking import mask_header, mask_text
from pico.inspector.store import Body, Entry
from pico.inspector.views import Headers, header, response_headers, text_of

#: What changes with each response: dates, times, seconds since the epoch, UUIDs, long hexadecimal numbers, and words
#: of letters and digits that people would not choose.
_NOISE = re.compile(
    r"\d{4}-\d\d-\d\d(?:[T ]\d\d:\d\d(?::\d\d(?:\.\d+)?)?(?:Z|[+-]\d\d:?\d\d)?)?"
    r"|\b\d\d:\d\d:\d\d(?:\.\d+)?"
    r"|\b(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun), \d\d [A-Z][a-z][a-z] \d{4}"
    r"|\b1[5-9]\d{8}(?:\d{3}|\.\d+)?\b"
    r"|\b[0-9a-fA-F]{8}-(?:[0-9a-fA-F]{4}-){3}[0-9a-fA-F]{12}\b"
    r"|(?<![A-Za-z0-9])(?=(?:[A-Za-z]*\d){3})(?=\d*[A-Za-z])[A-Za-z0-9]{8,}(?![A-Za-z0-9])"
)

#: Members of JSON whose values are such, whatever they look like. The last one is in replays only, and some services
#: return the headers that they get.
_NOISY_NAME = re.compile(
    r"(^|[._])(id|uuid|time|date|timestamp|nonce|etag|duration|elapsed|took)$|[a-z](Id|At|Time|Date)$|_at$|^(created|updated)$"
    r"|(?i:(^|\.)x-pico-replay$)"
)

#: Headers that say nothing about what the response is.
_NOISY_HEADERS = frozenset(
    {"age", "date", "etag", "expires", "last-modified", "set-cookie", "x-request-id", "x-runtime", "x-response-time"}
)

#: Lines that are matched with each other at most. More are compared one by one, because matching takes quadratic time.
_MATCHED = 500

#: Rows of a comparison.
_MAX_ROWS = 5000

#: Objects and lists of JSON without further ones in them stay on one line up to this width.
_WIDTH = 72

#: Levels that are formatted. Deeper ones are a sign of something that is not meant for people.
_DEPTH = 100


def is_noise(name: str, value: str) -> bool:
    """Whether a value of JSON is a time or an id, and so differs with each response."""
    return _NOISY_NAME.search(name) is not None or _NOISE.fullmatch(value) is not None


class Difference(msgspec.Struct, frozen=True):
    """One place in which two responses differ.

    :ivar where: such as ``status``, ``header x``, ``lines[1].price`` or ``line 3``.
    """

    where: str
    was: str
    now: str


class Row(msgspec.Struct, frozen=True):
    """A line of both bodies.

    :ivar kind: ``same``, ``noise``, ``change``, ``removed`` or ``added``.
    :ivar was: the line of the first one in three parts, of which the second has changed; ``None`` without a line.
    """

    kind: str
    was_number: int
    was: tuple[str, str, str] | None
    now_number: int
    now: tuple[str, str, str] | None


class Comparison(msgspec.Struct, frozen=True):
    """How two responses differ.

    :ivar differences: that matter, the status first.
    :ivar noise: lines and headers that differ only in times and ids.
    :ivar rows: of the bodies; empty if they are no text.
    """

    differences: Sequence[Difference]
    noise: int
    rows: Sequence[Row]


def compare(was: Entry, now: Entry, noisy: Collection[str] = (), *, secrets: bool = False) -> Comparison:
    """Compare the responses to two requests.

    :param noisy: places that are known to change, as :class:`Difference` names them.
    """
    found = _Comparing(noisy)
    if was.status != now.status:
        found.add("status", str(was.status), str(now.status))
    before, after = response_headers(was), response_headers(now)
    found.add_headers(before, after, secrets)
    left, right = _lines_of(was.response, before, secrets), _lines_of(now.response, after, secrets)
    if left is None or right is None:
        if was.response.data != now.response.data or was.response.size != now.response.size:
            found.add("body", f"{was.response.size} bytes", f"{now.response.size} bytes")
    else:
        found.add_lines(left, right)
    return Comparison(found.differences, found.noise, found.rows[:_MAX_ROWS])


def _lines_of(body: Body, headers: Headers, secrets: bool) -> Sequence[Line] | None:
    """Return a body as lines; ``None`` if it is no text."""
    text = text_of(body, headers)
    if text is None:
        return None
    if not secrets:
        text = mask_text(text, header(headers, "content-type"))
    try:
        return format_lines(parse_json(text))
    except ValueError:
        return [Line(line) for line in text.splitlines()]


@attrs.define
class _Comparing:
    noisy: Collection[str]
    differences: list[Difference] = attrs.Factory(list)
    noise: int = 0
    rows: list[Row] = attrs.Factory(list)

    def add(self, where: str, was: str, now: str) -> bool:
        """Add a difference, and return whether it matters."""
        if where in self.noisy or _NOISY_NAME.search(where) is not None or _NOISE.sub("~", was) == _NOISE.sub("~", now):
            self.noise += 1
            return False
        self.differences.append(Difference(where, was, now))
        return True

    def add_headers(self, before: Headers, after: Headers, secrets: bool) -> None:
        one, two = dict(before), dict(after)
        for name in dict.fromkeys([*one, *two]):
            was, now = one.get(name, ""), two.get(name, "")
            # The length follows from the body.
            if was == now or name == "content-length" or (name in _NOISY_HEADERS and was and now):
                continue
            if secrets:
                self.add(f"header {name}", was, now)
            else:
                self.add(f"header {name}", mask_header(name, was), mask_header(name, now))

    def add_lines(self, left: Sequence[Line], right: Sequence[Line]) -> None:
        start = 0
        while start < min(len(left), len(right)) and left[start].text == right[start].text:
            start += 1
        end = 0
        while end < min(len(left), len(right)) - start and left[-1 - end].text == right[-1 - end].text:
            end += 1
        middle = left[start : len(left) - end], right[start : len(right) - end]
        self._pair(left[:start], right[:start], 0, 0)
        if max(map(len, middle)) > _MATCHED:
            self._pair(*middle, start, start)
        else:
            keys = [[_NOISE.sub("~", line.path or line.text) for line in lines] for lines in middle]
            for _, first, last, from_, to in SequenceMatcher(None, keys[0], keys[1], autojunk=False).get_opcodes():
                self._pair(middle[0][first:last], middle[1][from_:to], start + first, start + from_)
        self._pair(left[len(left) - end :], right[len(right) - end :], len(left) - end, len(right) - end)

    def _pair(self, left: Sequence[Line], right: Sequence[Line], before: int, after: int) -> None:
        """Compare lines one by one.

        :param before: how many are above them.
        """
        both = min(len(left), len(right))
        for number in range(both):
            one, two = left[number], right[number]
            kind = "same"
            if one.text.rstrip(",") != two.text.rstrip(","):
                where = one.path if one.path == two.path and one.path else f"line {before + number + 1}"
                values = (one.value, two.value) if one.path and two.path else (one.text.strip(), two.text.strip())
                kind = "change" if self.add(where, *values) else "noise"
            was, now = _split(one.text, two.text) if kind == "change" else ((one.text, "", ""), (two.text, "", ""))
            self.rows.append(Row(kind, before + number + 1, was, after + number + 1, now))
        for number, line in enumerate(left[both:], before + both + 1):
            self.add(line.path or f"line {number}", line.value or line.text.strip(), "")
            self.rows.append(Row("removed", number, ("", line.text, ""), 0, None))
        for number, line in enumerate(right[both:], after + both + 1):
            self.add(line.path or f"line {number}", "", line.value or line.text.strip())
            self.rows.append(Row("added", 0, None, number, ("", line.text, "")))


def _split(one: str, two: str) -> tuple[tuple[str, str, str], tuple[str, str, str]]:
    """Split both lines into what they begin with, what differs, and what they end with. Words stay whole."""
    shorter = min(len(one), len(two))
    start = next((n for n in range(shorter) if one[n] != two[n]), shorter)
    while start and (one[start - 1].isalnum() or one[start - 1] in ".-"):
        start -= 1
    end = next((n for n in range(shorter - start) if one[-1 - n] != two[-1 - n]), shorter - start)
    while end and (one[-end].isalnum() or one[-end] in ".-"):
        end -= 1
    last, last_two = len(one) - end, len(two) - end
    return (one[:start], one[start:last], one[last:]), (two[:start], two[start:last_two], two[last_two:])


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
