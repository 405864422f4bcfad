"""Estimates the delay and the rate of the network path under a tunnel, and from them how much data may be in flight.

The input is the pongs for pings that were sent between the data. A pong shows that everything before its ping has
arrived, and how long that took.

- The *delay* is the round-trip time without a queue of our own. Any faster pong lowers it. Only a *probe* raises it: a
  ping that is sent after all earlier data has arrived. Without probes, a queue that other traffic causes would look
  like our own, and the tunnel would slow down further and further.
- The *rate* is the highest of the recent samples. A sample that saw no queue only shows how little there was to send,
  so it may raise the rate but not lower it.
- The *window* is what the path carries in one delay, plus a short queue. The queue keeps the line busy between two
  pongs, and lets the rate grow when the line becomes faster. A sample of the rate never counts with a longer delay than
  it was taken with, because the line that has become longer may also have become slower.
"""

from __future__ import annotations

from math import inf
from typing import Final

#: Seconds of data that may wait in the kernel and on the line, by default.
QUEUE_SECONDS: Final = 0.05

#: The smallest window while the rate is still unknown, in bytes.
STARTUP_WINDOW: Final = 65_536

#: The smallest window at any time, in bytes. With fewer packets in flight, TCP is slow to notice a lost packet.
MIN_WINDOW: Final = 16_384

#: The window is this many times larger until the rate has not grown by a quarter in ``_STARTUP_SAMPLES`` samples.
_STARTUP_GAIN: Final = 2.5
_STARTUP_SAMPLES: Final = 3

#: A sample of the rate lasts at least one delay and, once the path has been full, at least this many seconds.
_SAMPLE_SECONDS: Final = 0.1
_SAMPLES_KEPT: Final = 10

#: After this many samples in a row with a much longer queue than intended, the estimates are checked early.
_LATE_SAMPLES: Final = 3


class PathEstimate:
    """What the pongs have shown about one direction of a tunnel.

    :ivar delay: the round-trip time without our own queue, in seconds; ``inf`` before the first pong.
    :ivar rate: the rate of the path in bytes per second; 0 before the first sample.
    :ivar window: the number of bytes that may be in flight.
    :ivar probe_at: the time from which a probe is wanted.
    """

    __slots__ = (
        "_flat_samples",
        "_last_pong_at",
        "_late_samples",
        "_least_delay",
        "_probed_at",
        "_queue_seconds",
        "_sample_at",
        "_sample_delay",
        "_sample_offset",
        "_sample_sent_at",
        "_samples",
        "delay",
        "probe_at",
        "rate",
        "window",
    )

    def __init__(self, queue_seconds: float = QUEUE_SECONDS) -> None:
        self._queue_seconds = queue_seconds
        self._flat_samples = 0
        self._last_pong_at = -inf
        self._late_samples = 0
        self._least_delay = inf
        self._probed_at = 0.0
        #: Recent rates, each with the ``window_seconds`` of its time.
        self._samples: list[tuple[float, float]] = []
        # The current sample: the ping and the pong that began it, and the round-trip time of its fastest pong.
        self._sample_at = 0.0
        self._sample_offset = 0
        self._sample_sent_at = 0.0
        self._sample_delay = inf
        self.delay = inf
        self.probe_at = -inf
        self.rate = 0.0
        self.window = STARTUP_WINDOW

    @property
    def window_seconds(self) -> float:
        """How long the path takes to carry one window. Longer paths vary more, so they get a tenth extra."""
        return self.delay * 1.1 + self._queue_seconds

    def delivered(self, offset: int, sent_at: float, now: float, *, probe: bool) -> None:
        """Update the estimates from a pong.

        :param offset: the number of bytes that were sent before the ping.
        :param sent_at: when the ping was sent.
        :param probe: whether the ping was sent with nothing else in flight.
        """
        delay = max(0.0, now - sent_at)
        self._update_delay(delay, now, probe)
        if probe or sent_at > self._last_pong_at + self._queue_seconds / 2:
            self._start_sample(offset, sent_at, now)  # the line has been idle since the last pong
        else:
            self._continue_sample(offset, sent_at, now)
        self._last_pong_at = now
        self.probe_at = self._probed_at + self._probe_interval()
        size = self._carried()
        if self._flat_samples < _STARTUP_SAMPLES:
            self.window = max(STARTUP_WINDOW, int(size * _STARTUP_GAIN))
        else:
            self.window = max(MIN_WINDOW, int(size))

    def _carried(self) -> float:
        """Return how many bytes the path has been seen to carry in the time of one window."""
        seconds = self.window_seconds
        most = 0.0
        for rate, seconds_then in self._samples:
            most = max(most, rate * min(seconds, seconds_then))
        return most

    def _keep(self, samples: list[tuple[float, float]]) -> None:
        self._samples = samples
        self.rate = max([rate for rate, _ in samples])

    def _update_delay(self, delay: float, now: float, probe: bool) -> None:
        if probe and self._late_samples >= _LATE_SAMPLES:
            self._keep(self._samples[-_LATE_SAMPLES:])  # the line has become slower, or longer, or both
            if delay > self.window_seconds:
                self._flat_samples = 0  # the queue is not only ours, and may have held the rate down: find it again
            self._late_samples = 0
        if probe or delay < self.delay:
            self.delay = delay
        self._least_delay = min(self._least_delay, delay)
        if probe or self._is_near_least(delay):
            self._probed_at = now

    def _is_near_least(self, delay: float) -> bool:
        return delay <= self._least_delay * 1.1 + 0.005

    def _probe_interval(self) -> float:
        """Return the seconds between two probes. Each probe leaves the line idle for about one delay."""
        if self._late_samples >= _LATE_SAMPLES:
            return max(1.5, 10 * self.delay)
        return max(10.0 if self._is_near_least(self.delay) else 3.0, 30 * self.delay)

    def _start_sample(self, offset: int, sent_at: float, now: float) -> None:
        self._sample_at = now
        self._sample_sent_at = sent_at
        self._sample_offset = offset
        self._sample_delay = inf

    def _continue_sample(self, offset: int, sent_at: float, now: float) -> None:
        self._sample_delay = min(self._sample_delay, now - sent_at)
        queued = self._sample_delay > self.delay + self._queue_seconds / 2
        starting = self._flat_samples < _STARTUP_SAMPLES
        if now - self._sample_at < max(0.001 if starting and not queued else _SAMPLE_SECONDS, self.delay):
            return
        # After a lost packet, pongs arrive in a bunch, but the data has not travelled faster than it was sent.
        rate = (offset - self._sample_offset) / max(now - self._sample_at, sent_at - self._sample_sent_at)
        if starting:
            self._flat_samples = 0 if rate > self.rate * 1.25 else self._flat_samples + int(queued)
        else:
            late = self._sample_delay > self.window_seconds * 1.3
            self._late_samples = self._late_samples + 1 if late else 0
        if queued or rate * self.window_seconds > self._carried():
            self._keep([*self._samples[1 - _SAMPLES_KEPT :], (rate, self.window_seconds)])
        self._start_sample(offset, sent_at, now)
