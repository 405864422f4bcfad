"""Tests for :mod:`pico.net.turn`."""

from __future__ import annotations

from functools import partial

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.net.turn import Turn


class TurnTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.turn = Turn(self.clock)
        self.made: list[str] = []

    def test_calls_run_in_order_at_the_end_of_the_turn(self) -> None:
        for name in "abc":
            self.turn.at_end(partial(self.made.append, name))
        self.assertEqual(self.made, [])
        self.assertEqual(len(self.clock.getDelayedCalls()), 1)
        self.clock.advance(0)
        self.assertEqual(self.made, ["a", "b", "c"])
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_calls_added_by_calls_run_in_the_next_turn(self) -> None:
        scheduled: list[int] = []

        def first() -> None:
            self.made.append("first")
            self.turn.at_end(lambda: self.made.append("asked for by first"))

        def second() -> None:
            self.made.append("second")
            scheduled.append(len(self.clock.getDelayedCalls()))

        self.turn.at_end(first)
        self.turn.at_end(second)
        self.clock.advance(0)
        self.assertEqual(self.made, ["first", "second", "asked for by first"])
        self.assertEqual(scheduled, [1])

    def test_call_that_raises_does_not_stop_the_others(self) -> None:
        def fail() -> None:
            raise ZeroDivisionError

        self.turn.at_end(fail)
        self.turn.at_end(lambda: self.made.append("a"))
        self.clock.advance(0)
        self.turn.at_end(lambda: self.made.append("b"))
        self.clock.advance(0)
        self.assertEqual(self.made, ["a", "b"])
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
