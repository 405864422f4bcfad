"""Measures and formats the speed of a connection, for operators who ask why a tunnel is slow."""

from __future__ import annotations

from typing import Final

#: A rate is measured over at least this many seconds.
INTERVAL: Final = 1.0

#: A peak is reported for at least this many seconds, and at most twice as long.
REMEMBERED: Final = 300.0


def format_rate(bytes_per_second: float) -> str:
    """Format a rate in bits per second, the unit in which lines are sold: ``9.6 Mbit/s``."""
    number = bytes_per_second * 8 / 1000
    for unit in ("kbit/s", "Mbit/s", "Gbit/s"):
        if number < 999.5 or unit == "Gbit/s":
            break
        number /= 1000
    if 0.05 <= number < 9.95:
        return f"{number:.1f} {unit}"
    return f"{number:.0f} {unit}"


def format_round_trip(milliseconds: float | None) -> str:
    """Format a round-trip time, or return ``-`` if it has not been measured."""
    if milliseconds is None:
        return "-"
    if milliseconds < 9.95:
        return f"{milliseconds:.1f} ms"
    return f"{milliseconds:.0f} ms"


class PeakRate:
    """The highest recent rate of a byte counter, in bytes per second."""

    __slots__ = ("_count", "_counted_at", "_peak", "_period", "_previous_peak")

    def __init__(self, now: float) -> None:
        self._count = 0
        self._counted_at = now
        self._period = now // REMEMBERED
        self._peak = 0.0
        self._previous_peak = 0.0

    def update(self, count: int, now: float) -> None:
        """Record the counter's value. A call within :data:`INTERVAL` of the last recorded value is ignored."""
        period = now // REMEMBERED
        if period != self._period:
            self._previous_peak = self._peak if period == self._period + 1 else 0.0
            self._peak = 0.0
            self._period = period
        seconds = now - self._counted_at
        if seconds >= INTERVAL:
            self._peak = max(self._peak, (count - self._count) / seconds)
            self._count = count
            self._counted_at = now

    def read(self, count: int, now: float) -> float:
        """Record the counter's value, and return the peak rate."""
        self.update(count, now)
        return max(self._peak, self._previous_peak)
