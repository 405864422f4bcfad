"""Tests for :mod:`pico.node.proxy.middleware`."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.node.proxy.middleware import RequestLimits


class RequestLimitsTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.limits = RequestLimits()

    def admitted(self, count: int, now: float) -> int:
        """Begin requests; return how many are permitted."""
        return sum(not self.limits.begin(object(), now) for _ in range(count))

    def test_requests_in_flight_are_limited(self) -> None:
        self.limits.configure(2, 0)
        self.assertEqual([self.limits.begin(name, 0.0) for name in "abc"], [0, 0, 1])
        self.limits.end("c")
        self.assertEqual(self.limits.begin("d", 0.0), 1)
        self.limits.end("a")
        self.assertEqual(self.limits.begin("d", 0.0), 0)

    def test_requests_of_a_second_may_arrive_at_once(self) -> None:
        for rate in (1, 3, 10, 999):
            self.setUp()
            self.limits.configure(0, rate)
            start = 1_000_000.1
            self.assertEqual(self.admitted(2 * rate, start), rate, rate)
            self.assertEqual(self.admitted(2 * rate, start + 1.0), rate, rate)
            self.assertEqual(self.admitted(rate, start + 100), rate, rate)

    def test_rate_holds_over_time(self) -> None:
        self.limits.configure(0, 10)
        self.assertEqual(sum(self.admitted(1, 0.02 * number) for number in range(500)), 10 + 99)

    def test_client_is_told_when_to_try_again(self) -> None:
        self.limits.configure(0, 1)
        self.assertEqual([self.limits.begin(name, 0.0) for name in "ab"], [0, 1])

    def test_changed_limits_keep_the_count(self) -> None:
        self.limits.configure(0, 0)
        self.assertEqual(self.admitted(5, 0.0), 5)
        self.limits.configure(5, 0)
        self.assertEqual(self.admitted(1, 0.0), 0)
