"""Tests for :mod:`pico.net.reactor`."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from select import EPOLLIN

from twisted.trial.unittest import SynchronousTestCase

from pico.net.reactor import ShortEPollReactor


class Kernel:
    """Replaces epoll: time passes only while it waits, and what happens then is given.

    :ivar waits: the timeout of each poll.
    """

    def __init__(self) -> None:
        self.now = 0.0
        self.readable: list[float] = []
        self.waits: list[float] = []

    def poll(self, timeout: float, maxevents: int) -> list[tuple[int, int]]:
        self.waits.append(timeout)
        if self.readable and self.readable[0] <= self.now + timeout:
            self.now = max(self.now, self.readable.pop(0))
            return [(FD, EPOLLIN)]
        self.now += max(timeout, 0)
        return []


FD = 1_000_000


class Reader:
    """Does something at each event."""

    def __init__(self, *actions: Callable[[], object]) -> None:
        self._actions = list(actions)

    def doRead(self) -> None:
        self._actions.pop(0)()


class ReactorTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.reactor = ShortEPollReactor()
        self.reactor._poller.close()
        self.kernel = Kernel()
        self.reactor._poller = self.kernel
        self.reactor.seconds = lambda: self.kernel.now
        self.done: list[str] = []

    def run_with(self, *events: tuple[float, Callable[[], object]]) -> None:
        """Run until stopped, with a readable socket at the given times."""
        self.kernel.readable = [time for time, _ in events]
        self.reactor._selectables[FD] = Reader(*(action for _, action in events))
        self.reactor.callLater(100, self.reactor.stop)
        self.reactor.run(installSignalHandlers=False)

    def note(self, name: str) -> None:
        self.done.append(f"{name} at {self.kernel.now:g}")

    def test_timed_calls_run_on_time_between_events(self) -> None:
        self.reactor.callLater(5, self.note, "timed call")
        self.run_with(*((time, partial(self.note, "event")) for time in (1, 4, 6)))
        self.assertEqual(self.done, ["event at 1", "event at 4", "timed call at 5", "event at 6"])

    def test_calls_scheduled_by_an_event_run_before_the_next_one(self) -> None:
        self.run_with(
            (1, partial(self.reactor.callLater, 0, self.note, "timed call")),
            (2, partial(self.reactor.callFromThread, self.note, "call from a thread")),
            (3, partial(self.reactor.callLater, 7, self.note, "later call")),
        )
        self.assertEqual(self.done, ["timed call at 1", "call from a thread at 2", "later call at 10"])

    def test_calls_at_the_end_of_a_turn_run_after_its_events(self) -> None:
        def event() -> None:
            self.reactor.call_at_turn_end(partial(self.note, "end of turn"))
            self.note("event")

        self.run_with((1, event), (2, event))
        self.assertEqual(self.done, ["event at 1", "end of turn at 1", "event at 2", "end of turn at 2"])

    def test_event_can_stop_the_reactor(self) -> None:
        self.run_with((1, self.reactor.stop), (2, partial(self.note, "event")))
        self.assertEqual(self.done, [])

    def test_an_event_that_fails_is_logged_and_the_next_one_handled(self) -> None:
        def lost(selectable: object, why: object, *args: object) -> None:
            self.note(type(why).__name__)

        self.reactor._disconnectSelectable = lost  # no real socket
        self.run_with((1, lambda: 1 / 0), (2, partial(self.note, "event")))
        self.assertEqual(self.done, ["ZeroDivisionError at 1", "event at 2"])
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
