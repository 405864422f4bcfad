"""Tests for :mod:`pico.wire.backoff`."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from pico.wire.backoff import GO_AWAY_SPREAD, Backoff, ReconnectPolicy, is_permanent, retry_after

#: The largest jitter that ``random.random()`` gives, almost.
MOST = 1 - 2**-53


class RefusalTests(SynchronousTestCase):
    def test_only_some_statuses_are_worth_a_retry(self) -> None:
        transient = [status for status in [None, *range(100, 600)] if not is_permanent(status)]
        self.assertEqual(transient, [None, 408, 425, 429, 500, 502, 503, 504])

    def test_retry_after_is_read_as_seconds_of_429_and_503_and_capped(self) -> None:
        for status, value, seconds in [
            (503, b"7", 7.0),
            (429, b"7", 7.0),
            *((status, b"7", 0.0) for status in (401, 404, 500, 502)),
            *((503, value, 0.0) for value in (b"", b"-1", b"1.5", b"soon", b" 7", b"Wed, 21 Oct 2026 07:28:00 GMT")),
            *((503, value, 300.0) for value in (b"301", b"86400", b"9" * 500)),
        ]:
            self.assertEqual(retry_after(status, value), seconds, (status, value))


class BackoffTests(SynchronousTestCase):
    def test_delays_double_up_to_the_maximum(self) -> None:
        for jitter, expected in [
            (MOST, [0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 12.8, 15.0, 15.0, 15.0]),
            (0.0, [0.1, 0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 3.75, 3.75, 3.75]),
        ]:
            backoff = Backoff()
            self.assertEqual([round(backoff.next_delay(jitter), 6) for _ in range(10)], expected)

    def test_first_delays_of_many_clients_differ(self) -> None:
        delays = [Backoff().next_delay(index / 100) for index in range(100)]
        self.assertEqual(len(set(delays)), 100)
        self.assertGreater(max(delays) - min(delays), 0.09)

    def test_reset_starts_from_the_given_bound(self) -> None:
        backoff = Backoff()
        for bound, following in ((0.0, 0.2), (0.4, 0.8), (0.01, 0.2), (15.0, 15.0)):
            backoff.reset(bound)
            self.assertAlmostEqual(following, backoff.next_delay(MOST))
            self.assertAlmostEqual(following, backoff.bound)

    @settings(derandomize=True, deadline=None, max_examples=100)
    @given(st.floats(0.01, 1), st.floats(1, 100), st.lists(st.floats(0, 1, exclude_max=True), min_size=1, max_size=20))
    def test_delays_stay_within_minimum_and_maximum(self, minimum: float, maximum: float, jitters: list[float]) -> None:
        backoff = Backoff(minimum, maximum)
        for jitter in jitters:
            self.assertTrue(minimum <= backoff.next_delay(jitter) <= maximum)


class ReconnectPolicyTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.policy = ReconnectPolicy(Backoff())

    def refuse(self, times: int = 8) -> None:
        """Let attempts fail, which lengthens the backoff."""
        for _ in range(times):
            self.policy.after_refusal(None, 0.0, MOST)

    def lose(self, times: int) -> list[float]:
        """Lose connections right after they were made."""
        return [round(self.policy.after_loss(0.01, MOST), 6) for _ in range(times)]

    def test_transient_refusals_back_off(self) -> None:
        delays = [self.policy.after_refusal(status, 0.0, MOST) for status in (None, 503, 502)]
        self.assertEqual([round(delay, 6) for delay in delays], [0.2, 0.4, 0.8])

    def test_retry_after_only_lengthens_the_delay(self) -> None:
        self.assertEqual(self.policy.after_refusal(503, 10.0, 0.0), 10.0)
        self.assertAlmostEqual(self.policy.after_refusal(503, 10.0, MOST), 12.5)
        self.refuse()
        self.assertAlmostEqual(self.policy.after_refusal(503, 1.0, MOST), 15.0)

    def test_permanent_refusal_is_retried_every_minute_without_backing_off(self) -> None:
        for status in (401, 403, 404):
            self.assertEqual(self.policy.after_refusal(status, 0.0, 0.0), 60.0)
            self.assertAlmostEqual(self.policy.after_refusal(status, 0.0, MOST), 75.0)
        self.assertAlmostEqual(self.policy.after_refusal(503, 0.0, MOST), 0.2)

    def test_stable_connection_resets_the_backoff(self) -> None:
        self.refuse()
        self.assertAlmostEqual(self.policy.after_loss(5.0, MOST), 0.2)

    def test_connections_lost_at_once_back_off(self) -> None:
        self.assertEqual(self.lose(9), [0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 12.8, 15.0, 15.0])
        self.assertAlmostEqual(self.policy.after_refusal(None, 0.0, MOST), 15.0)

    def test_refusals_before_a_lost_connection_do_not_count(self) -> None:
        delays = []
        for _ in range(4):
            self.refuse()
            delays += self.lose(1)
        self.assertEqual(delays, [0.2, 0.4, 0.8, 1.6])

    def test_go_away_resets_the_backoff(self) -> None:
        self.lose(8)
        for _ in range(5):
            self.assertAlmostEqual(self.policy.after_go_away(MOST), GO_AWAY_SPREAD)
            self.assertAlmostEqual(self.policy.after_refusal(503, 0.0, MOST), 0.2)
            self.refuse(5)
            self.assertAlmostEqual(self.policy.after_loss(1.0, MOST), 0.2)
            self.assertAlmostEqual(self.policy.after_refusal(None, 0.0, MOST), 0.4)

    def test_reconnects_after_go_away_are_spread(self) -> None:
        spread = [index / 100 for index in range(100)]
        self.assertEqual(len({self.policy.after_go_away(jitter) for jitter in spread}), 100)
        delays = set()
        for jitter in spread:
            self.policy.after_go_away(jitter)
            delays.add(self.policy.after_loss(0.01, jitter))
        self.assertEqual((len(delays), min(delays)), (100, 0.1))
        self.assertGreater(max(delays), 0.19)
