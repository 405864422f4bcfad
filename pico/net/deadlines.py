"""A timer wheel: many deadlines on one timed call.

Moving a deadline later, as an idle timer does with every byte, is an attribute store: the deadline stays in its bucket
and moves when that bucket is due. Only a move to an earlier bucket happens at once. So each deadline is in one bucket
at most, buckets hold nothing stale, and cancelling frees everything.

Deadlines fire up to one resolution late, or a few reactor iterations later if many are due together, but never early.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush
from itertools import islice
from math import ceil, inf
from typing import Final

from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger

from pico.net.turn import Turn

_log: Final = Logger(namespace="net")

#: The maximum number of :meth:`Deadlines.call_soon` callbacks that run in one reactor iteration.
MAX_CALLS: Final = 4

#: The maximum number of deadlines that one reactor iteration handles. Thousands can be due together, such as the pings
#: of all tunnels whose responses were read after the same delay.
MAX_EXPIRED: Final = 100


class Deadline:
    """A timeout that can be moved cheaply; made by :meth:`Deadlines.watch`. Its owner must :meth:`cancel` it."""

    __slots__ = ("_bucket", "_call", "_due", "_floor", "_wheel")

    def __init__(self, wheel: Deadlines, call: Callable[[], None]) -> None:
        self._wheel = wheel
        self._call = call
        #: When to call; infinity if turned off.
        self._due = inf
        self._bucket: dict[Deadline, None] | None = None
        #: Anything due by this time belongs in an earlier bucket. Infinity without a bucket, negative infinity once
        #: cancelled.
        self._floor = inf

    def set(self, seconds: float) -> None:
        """Reschedule the deadline to ``seconds`` from now. A value of 0 or less disables it."""
        if seconds > 0:
            wheel = self._wheel
            self._due = due = wheel._seconds() + seconds
            if due <= self._floor:
                wheel._put(self, due)
        else:
            self._due = inf

    def clear(self) -> None:
        """Disable the deadline until it is set again."""
        self._due = inf

    def cancel(self) -> None:
        """Disable the deadline permanently. This may be called repeatedly, and from the deadline's own callback."""
        self._due = inf
        self._floor = -inf
        self._call = _nothing
        if self._bucket is not None:
            self._wheel._take(self)


class Deadlines:
    """A timer wheel that drives all deadlines of a program.

    :ivar clock: the clock on which the deadlines are measured.
    :ivar turn: schedules calls for the end of the current reactor iteration.
    """

    def __init__(self, clock: IReactorTime, resolution: float = 0.1) -> None:
        """:param resolution: seconds by which a callback may be late."""
        self.clock = clock
        self.turn = Turn(clock)
        self._seconds = clock.seconds
        self.resolution = resolution
        #: Bucket n holds deadlines that are due after (n - 1) resolutions and by n.
        self._buckets: dict[int, dict[Deadline, None]] = {}
        #: A heap of all bucket numbers.
        self._order: list[int] = []
        self._timer: IDelayedCall | None = None
        #: The callbacks queued by :meth:`call_soon`, the oldest first.
        self._postponed: deque[Callable[[], None]] = deque()
        #: The bucket that the timer is for, or that is being processed.
        self._next: float = inf
        #: The last bucket whose deadlines were called.
        self._last = -1

    @property
    def now(self) -> float:
        """Return the current time of the reactor's clock, in seconds."""
        return self._seconds()

    def watch(self, call: Callable[[], None]) -> Deadline:
        """Create a deadline that runs ``call`` each time it expires. The deadline is disabled until it is set."""
        return Deadline(self, call)

    def call_soon(self, call: Callable[[], None]) -> None:
        """Run ``call`` in one of the next reactor iterations. The call cannot be cancelled.

        Each iteration runs only a few of these calls, because they continue work that was too much for one iteration,
        and many connections may have such work.
        """
        if not self._postponed:
            self.clock.callLater(0, self._continue)
        self._postponed.append(call)

    def _continue(self) -> None:
        postponed = self._postponed
        calls = [postponed.popleft() for _ in range(min(len(postponed), MAX_CALLS))]
        if postponed:
            self.clock.callLater(0, self._continue)
        for call in calls:
            try:
                call()
            except Exception:
                _log.failure("a postponed call failed")

    def _put(self, deadline: Deadline, due: float) -> None:
        if deadline._bucket is not None:
            del deadline._bucket[deadline]
        # A callback may set its own deadline to this moment, after rounding. Without this limit, it would run forever.
        number = max(ceil(due / self.resolution), self._last + 1)
        bucket = self._buckets.get(number)
        if bucket is None:
            bucket = self._buckets[number] = {}
            heappush(self._order, number)
        bucket[deadline] = None
        deadline._bucket = bucket
        deadline._floor = (number - 1) * self.resolution
        if number < self._next:
            self._schedule()

    def _take(self, deadline: Deadline) -> None:
        assert deadline._bucket is not None
        del deadline._bucket[deadline]
        deadline._bucket = None
        if self._order and not self._buckets[self._order[0]]:
            self._schedule()

    def _schedule(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._next = inf
        while self._order and not self._buckets[self._order[0]]:
            # Its deadlines have moved to earlier buckets or were cancelled.
            del self._buckets[heappop(self._order)]
        if self._order:
            self._next = float(self._order[0])
            delay = self._next * self.resolution - self._seconds()
            self._timer = self.clock.callLater(max(0.0, delay), self._run)

    def _run(self) -> None:
        self._timer = None
        self._last = number = self._order[0]
        bucket = self._buckets[number]
        batch = list(islice(bucket, MAX_EXPIRED))
        for deadline in batch:
            del bucket[deadline]
            deadline._bucket = None
            deadline._floor = inf
        # The callbacks may set and cancel any of them.
        for deadline in batch:
            due = deadline._due
            if due == inf:
                continue
            # Compare bucket numbers, because rounding may put times on the wrong side.
            if ceil(due / self.resolution) > number:
                self._put(deadline, due)
                continue
            try:
                deadline._call()
            except Exception:
                _log.failure("the callback of a deadline failed")
        self._schedule()


def _nothing() -> None:
    """Replaces the callback of a cancelled deadline, to free what it references."""
