"""Compares two responses, and lists what it has ignored or could not compare.

With a repetition of the second response, only two things are ignored: the words that differ between the second response
and its repetition, and times that have advanced with the clock. Without a repetition, whatever looks like a time or an
id is ignored.

JSON is compared as the lines that people read. Its numbers stay as they were written.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from difflib import SequenceMatcher
from email.utils import parsedate_to_datetime

import attrs
import msgspec

from pico.agent.inspector.bodies import Content
from pico.agent.inspector.masking import MASK, mask_header, secrets_in
from pico.agent.inspector.store import Entry
from pico.agent.inspector.views import content_of, grpc_error_of, header, missing_from, response_headers, split_headers

#: Matches values that usually change with each response: dates, times, Unix timestamps, UUIDs, long hexadecimal
#: numbers, and random-looking strings of letters and digits.
_NOISE = re.compile(
    r"\d{4}-\d\d-\d\d(?:[T ]\d\d:\d\d(?::\d\d(?:\.\d+)?)?(?:Z|[+-]\d\d:?\d\d)?)?"
    r"|\b\d\d:\d\d:\d\d(?:\.\d+)?"
    r"|\b(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun), \d\d [A-Z][a-z][a-z] \d{4}"
    r"|\b1[5-9]\d{8}(?:\d{3}|\.\d+)?\b"
    r"|\b[0-9a-fA-F]{8}-(?:[0-9a-fA-F]{4}-){3}[0-9a-fA-F]{12}\b"
    r"|(?<![A-Za-z0-9])(?=(?:[A-Za-z]*\d){3})(?=\d*[A-Za-z])[A-Za-z0-9]{8,}(?![A-Za-z0-9])"
)

#: Matches the names of JSON members that hold times or IDs, whatever their values look like. ``x-pico-replay`` is
#: included because only replays have this header, and some services echo the request headers.
_NOISY_NAME = re.compile(
    r"(^|[._])(id|uuid|time|date|timestamp|nonce|etag|duration|elapsed|took)$|[a-z](Id|At|Time|Date)$|_at$|^(created|updated)$"
    r"|(?i:(^|\.)x-pico-replay$)"
)

#: Matches members that are ignored even if a repetition has the same value: durations may be equal by chance, and only
#: replays have the header ``x-pico-replay``.
_ALWAYS_NOISY = re.compile(r"(^|[._])(duration|elapsed|took|x-pico-replay)$", re.IGNORECASE)

#: Headers that describe the transfer and not the response. They are never compared.
_TRANSFER_HEADERS = frozenset({"age", "content-length", "date", "x-request-id", "x-runtime", "x-response-time"})

#: Splits a value into words for comparison. A timestamp counts as one word.
_WORD = re.compile(
    r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:\.\d+)?(?:Z|[+-]\d\d:?\d\d)?|\w{3}, \d\d \w{3} \d{4} \d\d:\d\d:\d\d GMT"
    r"|\d\d:\d\d:\d\d(?:\.\d+)?|[\w.+-]+|.",
    re.DOTALL,
)

#: Seconds by which a time in a response may differ from what the clock suggests.
_TOLERANCE = 2.0

#: The maximum number of lines that are aligned by a diff, which takes quadratic time. More are compared by position.
_MATCHED = 500

#: The maximum number of rows in a comparison.
_MAX_ROWS = 5000

#: The maximum number of characters that are shown of a value or a line.
_MAX_SHOWN = 2000

#: A JSON object or list that is a list item and contains no nested containers stays on one line up to this width.
_WIDTH = 72

#: The maximum nesting depth of JSON that is formatted. Deeper documents are not meant to be read by people.
_DEPTH = 100


def is_noise(name: str, value: str) -> bool:
    """Return whether a JSON value looks like a time or an ID, which is expected to differ in every response."""
    return _NOISY_NAME.search(name) is not None or _NOISE.fullmatch(value) is not None


class Difference(msgspec.Struct, frozen=True):
    """One place in which two responses differ.

    :ivar where: the location of the difference, such as ``status``, ``header x``, ``lines[1].price`` or ``line 3``.
    """

    where: str
    was: str
    now: str


class Row(msgspec.Struct, frozen=True):
    """One row of a side-by-side comparison of two bodies.

    :ivar kind: ``same``, ``noise``, ``change``, ``removed`` or ``added``.
    :ivar was: the line of the first body, split into the text before, within and after the change; ``None`` if the
        first body has no such line. ``now`` holds the same for the second body.
    """

    kind: str
    was_number: int
    was: tuple[str, str, str] | None
    now_number: int
    now: tuple[str, str, str] | None


class Comparison(msgspec.Struct, frozen=True):
    """How two responses differ.

    :ivar differences: the significant differences, beginning with the status.
    :ivar noise: the number of lines and headers that differ only in times and IDs.
    :ivar rows: the side-by-side rows of the bodies; empty if the bodies are not text.
    :ivar ignored: the differences that count as noise.
    :ivar incomplete: why the bodies could be compared only in part; empty if they were compared in full.
    :ivar omitted: how many rows are left out.
    """

    differences: Sequence[Difference]
    noise: int
    rows: Sequence[Row]
    ignored: Sequence[Difference] = ()
    incomplete: str = ""
    omitted: int = 0


def compare(was: Entry, now: Entry, again: Entry | None = None, *, secrets: bool = False) -> Comparison:
    """Compare the responses to two requests.

    :param again: a repetition of the second request, which shows what changes with each response.
    """
    found = _Comparing(elapsed=now.began - was.began, tolerance=_TOLERANCE + max(was.took, now.took, 0))
    if again is not None:
        repeated = _Comparing(guesses=False)
        repeated.add_responses(now, again, secrets)
        found.guesses = False
        found.varying = {(_kind(each.where), each.was): each.now for each in repeated.differences}
    incomplete = found.add_responses(was, now, secrets)
    rows = found.rows if len(found.rows) <= _MAX_ROWS else [row for row in found.rows if row.kind != "same"][:_MAX_ROWS]
    differences, ignored = (
        [Difference(each.where, *_shortened(each.was, each.now)) for each in places]
        for places in (found.differences, found.ignored)
    )
    return Comparison(differences, len(ignored), rows, ignored, incomplete, len(found.rows) - len(rows))


def _kind(where: str) -> str:
    """Return the location of a difference without its line number, which changes when lines are added above."""
    return "line" if where.startswith("line ") else where


def _cut(text: str) -> str:
    return text if len(text) <= _MAX_SHOWN else text[:_MAX_SHOWN] + "…"


def _shortened(was: str, now: str) -> tuple[str, str]:
    """Shorten an old and a new value for display: if either is long, keep only the part in which they differ."""
    if max(len(was), len(now)) <= _MAX_SHOWN:
        return was, now
    one, two = _split(was, now)
    return f"…{one[1]}…", f"…{two[1]}…"


def _lines_of(content: Content) -> Sequence[Line] | None:
    """Return the lines of a body, with JSON pretty-printed; ``None`` if the body is not text."""
    text = content.text
    if text is None:
        return None
    try:
        return format_lines(parse_json(text))
    except ValueError:
        return [Line(line) for line in text.splitlines()]


def _fields_of(entry: Entry) -> Mapping[str, Sequence[str]]:
    fields: dict[str, list[str]] = {}
    for name, value in (*response_headers(entry), *split_headers(entry.trailers)):
        if name not in _TRANSFER_HEADERS:
            fields.setdefault(name, []).append(value)
    return fields


def _status_of(entry: Entry, secrets: bool) -> str:
    error = grpc_error_of(entry, response_headers(entry), secrets=secrets)
    return ", ".join(filter(None, (str(entry.status), error, entry.failure)))


def _seconds(word: str) -> float | None:
    """Parse a timestamp into seconds since the epoch; return ``None`` if the word is not a timestamp."""
    if re.fullmatch(r"1[5-9]\d{8}(\d{3}|\.\d+)?", word):
        return float(word) / 1000 if word.isdigit() and len(word) == 13 else float(word)
    if ":" not in word:
        return None
    try:
        if word.endswith("GMT"):
            return parsedate_to_datetime(word).timestamp()
        moment = datetime.fromisoformat(f"2000-01-01T{word}" if word[2:3] == ":" else word)
    except ValueError:
        return None
    return moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()


@attrs.define
class _Comparing:
    """Collects the differences between two responses.

    :ivar guesses: whether everything that looks like a time or an id is noise.
    :ivar varying: the values in a repetition of the second response, keyed by location and the second response's value.
    :ivar elapsed: the seconds between the two requests.
    """

    guesses: bool = True
    varying: Mapping[tuple[str, str], str] | None = None
    elapsed: float = 0.0
    tolerance: float = 0.0
    differences: list[Difference] = attrs.Factory(list)
    ignored: list[Difference] = attrs.Factory(list)
    rows: list[Row] = attrs.Factory(list)

    def add(self, where: str, was: str, now: str) -> bool:
        """Record a difference, and return whether it is significant rather than noise."""
        is_ignored = self._is_noise(where, was, now)
        (self.ignored if is_ignored else self.differences).append(Difference(where, was, now))
        return not is_ignored

    def _is_noise(self, where: str, was: str, now: str) -> bool:
        if _ALWAYS_NOISY.search(where) is not None:
            return True
        if self.guesses:
            if {was, now} & {"", "null"} or where == "status":
                return False
            return _NOISY_NAME.search(where) is not None or _NOISE.sub("~", was) == _NOISE.sub("~", now)
        if self.varying is None or where == "status":
            return False
        before, after, repeated = map(_WORD.findall, (was, now, self.varying.get((_kind(where), now), now)))
        if len(after) != len(repeated):
            return True
        return len(before) == len(after) and all(
            one == two or two != three or self._follows_clock(one, two)
            for one, two, three in zip(before, after, repeated, strict=True)
        )

    def _follows_clock(self, was: str, now: str) -> bool:
        one = _seconds(was)
        two = _seconds(now)
        return one is not None and two is not None and abs(two - one - self.elapsed) <= self.tolerance

    def add_responses(self, was: Entry, now: Entry, secrets: bool) -> str:
        """Compare two responses. Return the reason why their bodies were compared only in part, or an empty string."""
        if _status_of(was, secrets) != _status_of(now, secrets):
            self.add("status", _status_of(was, secrets), _status_of(now, secrets))
        self._add_fields(_fields_of(was), _fields_of(now), secrets)
        one, two = (content_of(each, "response", secrets=secrets) for each in (was, now))
        left = _lines_of(one)
        right = _lines_of(two)
        before = len(self.differences)
        if left is not None and right is not None:
            self.add_lines(left, right)
        differs = (left is None or right is None) and one.characters != two.characters
        if (one.note or two.note) and len(self.differences) == before:
            # Beyond what can be read, the captured bytes and the sizes may still show a difference.
            is_whole = not missing_from(was, "response") and not missing_from(now, "response")
            differs |= was.response.size != now.response.size or (is_whole and was.response.data != now.response.data)
        if differs:
            self.differences.append(Difference("body", f"{was.response.size} bytes", f"{now.response.size} bytes"))
        if one.masked and two.masked:
            self._add_secrets(was, now)
        return one.note or two.note

    def _add_fields(self, one: Mapping[str, Sequence[str]], two: Mapping[str, Sequence[str]], secrets: bool) -> None:
        for name in dict.fromkeys([*one, *two]):
            values = one.get(name, ()), two.get(name, ())
            if values[0] == values[1]:
                continue
            was, now = (", ".join(each if secrets else mask_header(name, each) for each in side) for side in values)
            if was == now or (name == "etag" and was and now):
                self.ignored.append(Difference(f"header {name}", was, now))
            else:
                self.add(f"header {name}", was, now)

    def _add_secrets(self, was: Entry, now: Entry) -> None:
        """Record the secrets that differ as ignored differences, because masking hides them from the line
        comparison.
        """
        one, two = (
            secrets_in(
                content_of(each, "response", secrets=True).characters, header(response_headers(each), "content-type")
            )
            for each in (was, now)
        )
        names = (name for (name, value), (_, other) in zip(one, two, strict=False) if value != other)
        self.ignored += [Difference(f"secret {name}".strip(), MASK, MASK) for name in dict.fromkeys(names)]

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
        """Compare two blocks of body lines pairwise, first with first, and record the differences and the rows of the
        side-by-side diff. Surplus lines count as removed or added.

        :param before: the number of lines that precede ``left`` in the first body.
        :param after: the number of lines that precede ``right`` in the second body.
        """
        both = min(len(left), len(right))
        for number in range(both):
            one = left[number]
            two = right[number]
            kind = "same"
            if one.text.rstrip(",") != two.text.rstrip(","):
                if one.path == two.path and one.path:
                    where = one.path
                else:
                    where = f"line {before + number + 1}"
                if one.path and two.path:
                    values = (one.value, two.value)
                else:
                    values = (one.text.strip(), two.text.strip())
                kind = "change" if self.add(where, *values) else "noise"
            whole = (_cut(one.text), "", ""), (_cut(two.text), "", "")
            was, now = _split(one.text, two.text) if kind == "change" else whole
            self.rows.append(Row(kind, before + number + 1, was, after + number + 1, now))
        for number, line in enumerate(left[both:], before + both + 1):
            self.add(line.path or f"line {number}", line.value or line.text.strip(), "")
            self.rows.append(Row("removed", number, ("", _cut(line.text), ""), 0, None))
        for number, line in enumerate(right[both:], after + both + 1):
            self.add(line.path or f"line {number}", "", line.value or line.text.strip())
            self.rows.append(Row("added", 0, None, number, ("", _cut(line.text), "")))


def _split(one: str, two: str) -> tuple[tuple[str, str, str], tuple[str, str, str]]:
    """Split each of two lines into the common prefix, the differing part and the common suffix, at word boundaries."""
    shorter = min(len(one), len(two))
    start = next((n for n in range(shorter) if one[n] != two[n]), shorter)
    while start and (one[start - 1].isalnum() or one[start - 1] in ".-"):
        start -= 1
    end = next((n for n in range(shorter - start) if one[-1 - n] != two[-1 - n]), shorter - start)
    while end and (one[-end].isalnum() or one[-end] in ".-"):
        end -= 1
    last = len(one) - end
    last_two = len(two) - end
    same = _cut(one[:start][::-1])[::-1]
    return (same, _cut(one[start:last]), _cut(one[last:])), (same, _cut(two[start:last_two]), _cut(two[last_two:]))


class Number(str):
    """A JSON number, kept as its original text."""

    __slots__ = ()


@attrs.frozen
class Line:
    """A line of formatted JSON.

    :ivar path: the path of the line's value, such as ``lines[1].price``; empty if the line has no single value.
    :ivar value: the line's value as JSON text.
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
    """Format a parsed JSON value on one line."""
    if isinstance(value, Number):
        return str(value)
    if isinstance(value, dict):
        members = (f"{json.dumps(name, ensure_ascii=False)}: {format_value(each)}" for name, each in value.items())
        return "{" + ", ".join(members) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(format_value, value)) + "]"
    return json.dumps(value, ensure_ascii=False)


def format_lines(value: object) -> list[Line]:
    """Format a parsed JSON value as indented lines.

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
