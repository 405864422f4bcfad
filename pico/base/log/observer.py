"""The log observer: filters events by level, limits repeated ones, and writes the rest as lines of text or JSON.

Every value stays on its line; see :mod:`pico.base.log.text`. Only the further lines of a traceback are indented.

At thousands of requests per second, a system call for each turn of the reactor would cost more than the rest of the
access log. So lines are written at the end of a turn only if one of them is urgent or if there are many, else after a
short delay. Lines of the access log are formatted only then, one after the other, which is kinder to the caches.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from typing import Final, Protocol

import msgspec
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import ILogObserver, LogEvent, LogLevel, formatEvent
from zope.interface import classImplements

from pico.base.log.records import AccessRecord, Recordable
from pico.base.log.text import cut, printable, word

_COLORS: Final = {"debug": "\x1b[2m", "warn": "\x1b[33m", "error": "\x1b[31m", "critical": "\x1b[31m"}
_RESET: Final = "\x1b[0m"

#: Priorities for systemd's journal, at the beginning of a line (sd-daemon(3)).
_PRIORITIES: Final = {"debug": "<7>", "info": "<6>", "warn": "<4>", "error": "<3>", "critical": "<2>"}

#: Width of most subsystems with their colon, so that messages are aligned.
_WIDTH: Final = 13

#: Fields that Twisted uses internally, in addition to those that begin with ``log_``.
_INTERNAL: Final = frozenset({"isError", "message", "time", "system", "format", "failure", "why"})

#: The event field that holds a :class:`pico.base.log.records.Recordable`. Such an event's message is just the record's
#: text.
RECORD: Final = "log_record"

#: Maximum length of a message or value.
MAX_LINE: Final = 16_384


class Form(Protocol):
    """A log format."""

    def line(self, event: LogEvent, level: str, subsystem: str) -> str:
        """Format an event, without a line feed at the end."""


class TextForm:
    """The human-readable log format: time, level, subsystem and message."""

    def __init__(self, *, color: bool = False, journal: bool = False) -> None:
        """:param color: whether to colour the levels, for terminals.
        :param journal: whether to format for systemd's journal, which adds the time and takes the level as a prefix.
        """
        self._color = color
        self._journal = journal
        self._clock = _Stamps("%Y-%m-%d %H:%M:%S", time.localtime, "")
        # Bounded, because levels and subsystems are defined in code.
        self._labels: dict[tuple[str, str], str] = {}

    def line(self, event: LogEvent, level: str, subsystem: str) -> str:
        label = self._labels.get((level, subsystem))
        if label is None:
            label = self._labels[level, subsystem] = self._label(level, subsystem)
        when = "" if self._journal else self._clock.stamp(_time_of(event))
        text = f"{when}{label} {cut(printable(message_of(event)), MAX_LINE)}"
        traceback = _traceback_of(event)
        if traceback:
            prefix = _PRIORITIES.get(level, "<6>") if self._journal else ""
            more = [f"\n{prefix}    {printable(line)}" for line in traceback.rstrip().split("\n")]
            text += "".join(more)
        return text

    def _label(self, level: str, subsystem: str) -> str:
        if self._journal:
            mark = _PRIORITIES.get(level, "<6>")
        elif self._color and level in _COLORS:
            mark = f" {_COLORS[level]}{level:5}{_RESET} "
        else:
            mark = f" {level:5} "
        return f"{mark}{subsystem + ':':{_WIDTH}}"


class JSONForm:
    """One JSON object per line: ``time``, ``level``, ``subsystem``, ``message``, then the fields of the event."""

    def __init__(self) -> None:
        self._clock = _Stamps("%Y-%m-%dT%H:%M:%S", time.gmtime, "Z")

    def line(self, event: LogEvent, level: str, subsystem: str) -> str:
        when = self._clock.stamp(_time_of(event))
        ended: Recordable | None = event.get(RECORD)
        if ended is not None:
            rest = _encoded(ended.record())
            return f'{{"time":"{when}","level":"{level}","subsystem":"{subsystem}","message":"request",{rest[1:]}'
        fields: dict[str, object] = {
            "time": when,
            "level": level,
            "subsystem": subsystem,
            "message": cut(message_of(event), MAX_LINE),
        }
        for name, value in event.items():
            if not name.startswith("log_") and name not in _INTERNAL and name not in fields and value is not None:
                fields[name] = value if isinstance(value, int | float) else cut(str(value), MAX_LINE)
        traceback = _traceback_of(event)
        if traceback:
            fields["traceback"] = traceback
        return _encoded(fields)


class _Stamps:
    """Formats times, and reuses the last result within a second or millisecond."""

    def __init__(self, form: str, split: Callable[[float], time.struct_time], suffix: str) -> None:
        """:param suffix: the text that follows the milliseconds, such as a time zone."""
        self._form = form
        self._split = split
        self._suffix = suffix
        self._second = -1
        self._millisecond = -1
        self._text = ""
        self._stamp = ""

    def stamp(self, moment: float) -> str:
        second = int(moment)
        millisecond = int((moment - second) * 1000)
        if second != self._second:
            self._second = second
            self._text = time.strftime(self._form, self._split(second))
        elif millisecond == self._millisecond:
            return self._stamp
        self._millisecond = millisecond
        self._stamp = f"{self._text}.{millisecond:03d}{self._suffix}"
        return self._stamp


def message_of(event: LogEvent) -> str:
    """Return the message of an event. It may contain any character."""
    record = event.get(RECORD)
    if record is not None:
        return str(record)
    endpoint = event.get("endpoint")
    if isinstance(endpoint, str) and (quoted := word(endpoint)) != endpoint:
        # Clients and agents choose names of endpoints.
        event = {**event, "endpoint": quoted}
    template = event.get("log_format")
    if isinstance(template, str):
        try:
            # Enough for most formats, and ten times as fast as formatEvent.
            return template.format_map(event)
        except Exception:
            pass  # formatEvent supports more ("{call()}"), and reports errors
    return formatEvent(event)


def _time_of(event: LogEvent) -> float:
    moment = event.get("log_time")
    return moment if isinstance(moment, float) else time.time()


def _traceback_of(event: LogEvent) -> str:
    failure = event.get("log_failure")
    return "" if failure is None else str(failure.getTraceback())


def _encoded(value: AccessRecord | Mapping[str, object]) -> str:
    """Encode a value as ASCII-only JSON."""
    try:
        data = msgspec.json.encode(value)
    except (UnicodeEncodeError, TypeError, OverflowError):
        data = b""
    if data and data.isascii() and b"\x7f" not in data:
        return data.decode("ascii")
    return json.dumps(msgspec.to_builtins(value), separators=(",", ":"), default=str).replace("\x7f", "\\u007f")


#: The levels of twisted.logger, the lowest first.
LEVELS: Final = ("debug", "info", "warn", "error", "critical")

_NUMBERS: Final = {level: number for number, level in enumerate(LEVELS)}

#: Lowest level for events of Twisted.
_FOREIGN: Final = _NUMBERS["warn"]


class Threshold:
    """Filters events by a minimum level, except for subsystems that are logged at all levels."""

    def __init__(self, level: str = "info", subsystems: Collection[str] = ()) -> None:
        """:param level: one of :data:`LEVELS`."""
        self._lowest = _NUMBERS[level]
        self._subsystems = frozenset(subsystems)
        self._known: dict[tuple[str, str], bool] = {}

    def passes(self, level: str, subsystem: str) -> bool:
        """Return whether a log event with this level and subsystem should be written. Twisted's own events must be at
        least warnings.
        """
        # Bounded, because subsystems are defined in code.
        known = self._known.get((level, subsystem))
        if known is None:
            known = self._known[level, subsystem] = self._decide(level, subsystem)
        return known

    def _decide(self, level: str, subsystem: str) -> bool:
        if subsystem in self._subsystems:
            return True
        lowest = max(self._lowest, _FOREIGN) if is_foreign(subsystem) else self._lowest
        return _NUMBERS.get(level, _NUMBERS["info"]) >= lowest


def subsystem_of(namespace: str | None) -> str:
    """Return the subsystem of an event: the name of its logger, or the package of the class that has the logger."""
    if not namespace:
        return "-"
    return namespace.split(".", 2)[1] if namespace.startswith("pico.") else namespace


def is_foreign(subsystem: str) -> bool:
    """Return whether a subsystem belongs to Twisted or its legacy logging API, rather than to Pico."""
    return subsystem.startswith("twisted") or subsystem in ("-", "log_legacy")


#: Lines of these levels are written without delay, because the process may be about to exit.
_URGENT: Final = frozenset({"warn", "error", "critical"})

#: The maximum delay of a line in seconds, and the number of pending lines that triggers a write without that delay.
GATHER: Final = 0.05
MANY: Final = 64

#: The length in seconds of the window in which repeated messages are counted, starting at the first message.
WINDOW: Final = 10.0

#: The number of characters of an endpoint or client name that are used to tell repeated messages apart.
MAX_KEY: Final = 255

#: The limit of a whole family of messages, as a multiple of the limit for one key.
FAMILY: Final = 20


class LogWriter:
    """The log observer that writes events as lines. It never raises: an event that cannot be formatted yields a line
    that says so.

    An event with ``log_always`` is exempt from the repeat limit. An event with ``log_repeat_key`` is counted under that
    key instead of under its endpoint or client.
    """

    def __init__(
        self,
        write: Callable[[Sequence[str]], None],
        form: Form,
        *,
        threshold: Threshold,
        clock: IReactorTime,
        at_turn_end: Callable[[Callable[[], None]], object],
        repeat_limit: int = 0,
    ) -> None:
        """:param write: takes lines without line feeds, and must not raise.
        :param at_turn_end: calls a function at the end of the reactor's turn.
        :param repeat_limit: maximum number of equal messages in ten seconds; 0 for no limit. It does not apply to the
            access log and to the level debug.
        """
        self._write = write
        self._form = form
        self._clock = clock
        self._at_turn_end = at_turn_end
        self._timer: IDelayedCall | None = None
        # Lines, and events of the access log that are not formatted yet.
        self._pending: list[str | LogEvent] = []
        self._gathering: IDelayedCall | None = None
        self._subsystems: dict[str | None, str] = {}
        self._at_end = False
        self._closed = False
        self._repeats: RepeatLimiter | None = None
        self.configure(threshold, repeat_limit)

    def configure(self, threshold: Threshold, repeat_limit: int) -> None:
        """Use these settings for further events."""
        self._report_repeats(float("inf"))
        self._threshold = threshold
        self._repeats = RepeatLimiter(repeat_limit) if repeat_limit else None

    def __call__(self, event: LogEvent) -> None:
        level: str = event.get("log_level", LogLevel.info).name
        namespace: str | None = event.get("log_namespace")
        subsystem = self._subsystems.get(namespace)
        if subsystem is None:
            # Bounded, because namespaces are defined in code.
            subsystem = self._subsystems[namespace] = subsystem_of(namespace)
        if not self._threshold.passes(level, subsystem):
            return
        if RECORD in event:
            self._put(event, level)
            return
        if self._repeats is not None and level != "debug" and not self._closed and not event.get("log_always"):
            family = (subsystem, level, str(event.get("log_format")))
            now = self._clock.seconds()
            key = str(event.get("log_repeat_key") or event.get("endpoint") or event.get("client", ""))[:MAX_KEY]
            admitted = self._repeats.admit(family, key, event, now)
            if self._timer is None:
                self._wait(now)
            if not admitted:
                return
        # Formatted now, because the objects in the event may change.
        self._put(self._line(event, level, subsystem), level)

    def flush(self) -> None:
        """Write all pending lines."""
        if self._gathering is not None:
            self._gathering.cancel()
            self._gathering = None
        pending = self._pending
        self._pending = []
        if pending:
            self._write([each if isinstance(each, str) else self._line_of(each) for each in pending])

    def close(self) -> None:
        """Write all pending lines and the counts of repeated messages. Later events are written at once."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._closed = True
        self._report_repeats(float("inf"))
        self.flush()

    def _put(self, what: str | LogEvent, level: str) -> None:
        self._pending.append(what)
        if self._closed:
            self.flush()
        elif not self._at_end and (level in _URGENT or len(self._pending) >= MANY):
            self._at_end = True
            self._at_turn_end(self._turn_ended)
        elif self._gathering is None and not self._at_end:
            self._gathering = self._clock.callLater(GATHER, self._gathered)

    def _turn_ended(self) -> None:
        self._at_end = False
        self.flush()

    def _gathered(self) -> None:
        self._gathering = None
        self.flush()

    def _line(self, event: LogEvent, level: str, subsystem: str) -> str:
        try:
            return self._form.line(event, level, subsystem)
        except Exception as error:
            return f"cannot format an event of {printable(subsystem)}: {type(error).__name__}"

    def _line_of(self, event: LogEvent) -> str:
        return self._line(event, event["log_level"].name, event["log_namespace"])

    def _wait(self, now: float) -> None:
        deadline = self._repeats.next_deadline() if self._repeats is not None else None
        self._timer = None if deadline is None else self._clock.callLater(max(0.0, deadline - now), self._timed_out)

    def _timed_out(self) -> None:
        now = self._clock.seconds()
        self._report_repeats(now)
        self._wait(now)

    def _report_repeats(self, now: float) -> None:
        if self._repeats is None:
            return
        for sample, count in self._repeats.handle_timer(now):
            level = sample.get("log_level", LogLevel.info).name
            event: LogEvent = {
                **{name: value for name, value in sample.items() if not name.startswith("log_")},
                "log_format": "{log_said} ... repeated {repeated:,} times in the last {log_window:g} s",
                "log_said": message_of(sample),
                "log_window": WINDOW,
                "repeated": count,
            }
            self._put(self._line(event, level, subsystem_of(sample.get("log_namespace"))), level)


classImplements(LogWriter, ILogObserver)


class _Count:
    """The number of messages written and suppressed for one key or family in the current window."""

    def __init__(self, start: float) -> None:
        self.start = start
        self.passed = 0
        self.held = 0
        self.sample: LogEvent | None = None


class RepeatLimiter:
    """Rate-limits repeated log messages, and counts the suppressed messages.

    A message has a family, which is its format string, and a key, which is the endpoint or client that it is about.
    Each window allows a limited number of messages per key, and twenty times as many per family, because clients can
    choose new names. The table is bounded for the same reason. When it is full, a new key is counted only in its
    family, and new families share one counter.
    """

    def __init__(self, limit: int, *, size: int = 1000) -> None:
        """:param limit: messages per key and window.
        :param size: maximum number of keys and families.
        """
        self._limit = limit
        self._size = size
        # Ordered by start, so that expired counts are in front.
        self._counts: dict[tuple[Hashable, Hashable], _Count] = {}

    def admit(self, family: Hashable, key: Hashable, message: LogEvent, now: float) -> bool:
        """Return whether to write a message. Suppressed messages are summarized later by :meth:`handle_timer`."""
        together = self._count((family, None), now) or self._count((None, None), now)
        crowded = together is not None and together.passed >= self._limit * FAMILY
        # A flood of new keys must leave room for other families.
        if crowded:
            own = self._counts.get((family, key))
        else:
            own = self._count((family, key), now)
        full = together if crowded else None
        if own is not None and own.passed >= self._limit:
            full = own
        if full is not None:
            full.held += 1
            if full.sample is None:
                full.sample = message
            return False
        for count in (own, together):
            if count is not None:
                count.passed += 1
        return True

    def next_deadline(self) -> float | None:
        """When to call :meth:`handle_timer`; ``None`` while nothing is counted."""
        for count in self._counts.values():
            return count.start + WINDOW
        return None

    def handle_timer(self, now: float) -> list[tuple[LogEvent, int]]:
        """Remove expired counts.

        :return: for each expired counter that suppressed messages, the first such message and their number.
        """
        held = []
        for name, count in list(self._counts.items()):
            if now < count.start + WINDOW:
                break
            del self._counts[name]
            if count.sample is not None:
                held.append((count.sample, count.held))
        return held

    def __len__(self) -> int:
        return len(self._counts)

    def _count(self, name: tuple[Hashable, Hashable], now: float) -> _Count | None:
        count = self._counts.get(name)
        if count is None and (len(self._counts) < self._size or name == (None, None)):
            count = self._counts[name] = _Count(now)
        return count
