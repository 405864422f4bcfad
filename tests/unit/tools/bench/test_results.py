"""Tests for :mod:`pico.tools.bench.load`."""

from __future__ import annotations

import random

from twisted.trial.unittest import SynchronousTestCase

from pico.tools.bench.load import Tally, show_durations, show_errors


class TallyTests(SynchronousTestCase):
    def test_only_successes_count_for_the_rate(self) -> None:
        tally = Tally(began=10.0)
        for _ in range(8):
            tally.succeed(10.0, 11.0)
        tally.fail("status 502", 12.0)
        tally.fail("status 502", 14.0)
        self.assertEqual((tally.done, tally.succeeded, tally.failed), (10, 8, 2))
        self.assertEqual((tally.seconds, tally.rate), (4.0, 2.0))
        self.assertEqual(Tally().rate, 0.0)

    def test_many_kinds_of_errors_are_counted_as_others(self) -> None:
        tally = Tally()
        for number in range(1000):
            tally.fail(f"kind {number}", 0.0)
        tally.fail("kind 3", 0.0)
        self.assertLessEqual(len(tally.errors), 101)
        self.assertEqual((tally.failed, tally.errors["kind 3"]), (1001, 2))
        lines = show_errors(tally, "errors")
        self.assertEqual(lines[:2], ["errors      1,001", "         900  other"])
        self.assertEqual((len(lines), lines[-1]), (1 + 10 + 1, "              and 91 kinds more"))

    def test_percentiles_are_right_to_a_percent_in_bounded_memory(self) -> None:
        rng = random.Random(1)
        values = sorted(10 ** rng.uniform(-3, 4) for _ in range(100_000))
        tally = Tally()
        for value in values:
            tally.succeed(0.0, value)
        self.assertLess(len(tally.durations), 10_000)
        found = tally.milliseconds()
        self.assertEqual(list(found), ["min", "mean", "p50", "p90", "p99", "p99.9", "max"])
        exact = {"min": values[0], "max": values[-1], "mean": sum(values) / len(values)}
        exact |= {f"p{percent:g}": values[round(len(values) * percent / 100) - 1] for percent in (50, 90, 99, 99.9)}
        for name, value in exact.items():
            self.assertApproximates(found[name] / value / 1000, 1, 0.01, msg=name)

    def test_durations_are_zero_without_successes(self) -> None:
        self.assertEqual(set(Tally().milliseconds().values()), {0.0})
        self.assertTrue(show_durations(Tally()).startswith("min 0ms  mean 0ms  p50 0ms"))

    def test_durations_are_shown_to_three_digits(self) -> None:
        tally = Tally()
        for milliseconds in (1, 2, 3.456, 400):
            tally.succeed(0.0, milliseconds / 1000)
        self.assertEqual(
            show_durations(tally), "min 1ms  mean 102ms  p50 2ms  p90 400ms  p99 400ms  p99.9 400ms  max 400ms"
        )
