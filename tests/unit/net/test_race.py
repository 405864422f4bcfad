"""Tests for :mod:`pico.net.listening`."""

from __future__ import annotations

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.net.connecting import Race


class RaceTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.attempts: dict[str, Deferred[str]] = {"first": Deferred(), "second": Deferred()}
        self.won = Race(self.attempts.__getitem__, self.attempts, self.clock, delay=1.0, slow_timeout=5.0).won

    def test_slow_attempt_may_still_win(self) -> None:
        self.clock.advance(1)
        self.attempts["first"].callback("connection")
        self.assertEqual(self.successResultOf(self.won), "connection")
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_timeout_ends_when_the_last_slow_attempt_fails(self) -> None:
        self.clock.advance(1)
        self.attempts["second"].errback(ConnectionRefusedError())
        self.assertNoResult(self.won)
        self.attempts["first"].errback(TimeoutError())
        self.failureResultOf(self.won, TimeoutError)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_slow_attempts_are_given_up_after_others_have_failed(self) -> None:
        self.clock.advance(1)
        self.attempts["second"].errback(ConnectionRefusedError())
        self.clock.advance(5)
        self.failureResultOf(self.won, ConnectionRefusedError)
