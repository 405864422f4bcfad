"""Tests for :mod:`pico.tunnel.drain`."""

from __future__ import annotations

from math import inf

import attrs
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.tunnel.drain import CLOSING, CONFIRMATION, DRAIN_CHECK_INTERVAL, IDLE_WAIT, LEAST_LINGER, LINGER, SessionDrain


@attrs.define(eq=False)
class FakeSession:
    """A session that records calls.

    :ivar prompt: whether it closes at once.
    :ivar go_away_received: whether the peer has answered, as it does soon if it is not stalled.
    """

    streams: int = 0
    go_away_received: bool = True
    rtt: float | None = None
    prompt: bool = False
    calls: list[str] = attrs.field(factory=list)
    leaving: SessionDrain | None = None

    def go_away(self, *, refuse: bool) -> None:
        self.calls.append("go away" if refuse else "go away, accepting late streams")

    def close(self) -> None:
        self.calls.append("close")
        if self.prompt and self.leaving is not None:
            self.leaving.closed()

    def abort(self) -> None:
        self.calls.append("abort")


class SessionLostOnGoAway(FakeSession):
    def go_away(self, *, refuse: bool) -> None:
        super().go_away(refuse=refuse)
        if self.leaving is not None:
            self.leaving.closed()


class SessionDrainTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()

    def leave(self, session: FakeSession, grace: float = 60.0, *, peer_retries: bool = True) -> SessionDrain:
        leaving = session.leaving = SessionDrain(session, clock=self.clock, grace=grace, peer_retries=peer_retries)
        leaving.start()
        return leaving

    def pass_time(self, seconds: float) -> None:
        """Let time pass in small steps."""
        for _ in range(round(seconds / 0.05)):
            self.clock.advance(0.05)

    def test_goaway_is_sent_first_and_late_streams_are_awaited(self) -> None:
        session = FakeSession()
        self.leave(session)
        self.pass_time(LINGER - 0.1)
        self.assertEqual(session.calls, ["go away"])
        self.pass_time(0.2 + DRAIN_CHECK_INTERVAL)
        self.assertEqual(session.calls, ["go away", "close"])

    def test_linger_depends_on_the_round_trip_time(self) -> None:
        for rtt, linger in ((0.0, LEAST_LINGER), (0.001, LEAST_LINGER), (0.05, 0.4), (10.0, LINGER)):
            session = FakeSession(rtt=rtt, prompt=True)
            self.leave(session)
            self.pass_time(linger - 0.1)
            self.assertEqual(session.calls, ["go away"], rtt)
            self.pass_time(0.15 + DRAIN_CHECK_INTERVAL)
            self.assertEqual(session.calls, ["go away", "close"], rtt)

    def test_stalled_peer_gets_time_to_receive_goaway(self) -> None:
        for stalled, closes in ((3.0, 3.0 + LEAST_LINGER), (60.0, CONFIRMATION + LEAST_LINGER)):
            session = FakeSession(rtt=0.001, prompt=True, go_away_received=False)
            self.leave(session)
            self.pass_time(min(stalled, closes - 0.1))
            session.go_away_received = stalled < CONFIRMATION
            self.pass_time(max(0.0, closes - 0.1 - stalled))
            self.assertEqual(session.calls, ["go away"], stalled)
            self.pass_time(0.15 + DRAIN_CHECK_INTERVAL)
            self.assertEqual(session.calls, ["go away", "close"], stalled)

    def test_session_of_a_peer_that_does_not_retry_is_closed_at_the_first_idle_moment(self) -> None:
        session = FakeSession(streams=1)
        self.leave(session, peer_retries=False)
        self.pass_time(IDLE_WAIT / 2)
        self.assertEqual(session.calls, [])
        session.streams = 0
        self.pass_time(DRAIN_CHECK_INTERVAL)
        self.assertEqual(session.calls, ["close"])

    def test_busy_peer_that_does_not_retry_gets_goaway_and_its_late_streams_are_accepted(self) -> None:
        session = FakeSession(streams=1)
        self.leave(session, peer_retries=False)
        self.pass_time(IDLE_WAIT + DRAIN_CHECK_INTERVAL)
        self.assertEqual(session.calls, ["go away, accepting late streams"])
        session.streams = 0
        self.pass_time(LINGER + DRAIN_CHECK_INTERVAL)
        self.assertEqual(session.calls, ["go away, accepting late streams", "close"])

    def test_session_closes_after_its_last_stream(self) -> None:
        session = FakeSession(streams=2)
        self.leave(session)
        self.pass_time(20)
        session.streams = 1
        self.pass_time(20)
        self.assertEqual(session.calls, ["go away"])
        session.streams = 0
        self.pass_time(0.1 + DRAIN_CHECK_INTERVAL)
        self.assertEqual(session.calls, ["go away", "close"])

    def test_session_closes_at_the_end_of_the_grace_period(self) -> None:
        session = FakeSession(streams=1)
        self.leave(session, 10)
        self.pass_time(9.8)
        self.assertEqual(session.calls, ["go away"])
        self.pass_time(0.4)
        self.assertEqual(session.calls, ["go away", "close"])

    def test_session_closes_at_once_without_a_grace_period(self) -> None:
        session = FakeSession(streams=1)
        self.leave(session, 0)
        self.assertEqual(session.calls, ["go away", "close"])

    def test_infinite_grace_period(self) -> None:
        session = FakeSession(streams=1)
        leaving = self.leave(session, inf)
        self.pass_time(600)
        self.assertEqual(session.calls, ["go away"])
        leaving.closed()

    def test_drain_may_start_later(self) -> None:
        session = FakeSession(rtt=0.01)
        leaving = session.leaving = SessionDrain(session, clock=self.clock, grace=60)
        leaving.start(2)
        self.pass_time(1.9)
        self.assertEqual(session.calls, [])
        self.pass_time(0.2)
        self.assertEqual(session.calls, ["go away"])
        self.pass_time(LEAST_LINGER + 0.1)
        self.assertEqual(session.calls, ["go away", "close"])
        leaving.closed()
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_nothing_is_sent_if_the_session_closes_before_the_drain_starts(self) -> None:
        session = FakeSession()
        leaving = SessionDrain(session, clock=self.clock, grace=60)
        leaving.start(2)
        leaving.closed()
        leaving.shorten(1)
        self.pass_time(5)
        self.assertEqual(session.calls, [])
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_shorter_grace_period_starts_a_delayed_drain_at_once(self) -> None:
        session = FakeSession(streams=1)
        leaving = session.leaving = SessionDrain(session, clock=self.clock, grace=60)
        leaving.start(2)
        leaving.shorten(1)
        self.assertEqual(session.calls, ["go away"])
        self.pass_time(1.1)
        self.assertEqual(session.calls, ["go away", "close"])
        leaving.closed()
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_grace_period_can_be_shortened(self) -> None:
        session = FakeSession(streams=1)
        leaving = self.leave(session, inf)
        self.pass_time(5)
        leaving.shorten(1)
        self.pass_time(0.8)
        self.assertEqual(session.calls, ["go away"])
        self.pass_time(0.4)
        self.assertEqual(session.calls, ["go away", "close"])
        leaving.shorten(0)
        self.assertEqual(session.calls, ["go away", "close"])
        self.pass_time(CLOSING)
        self.assertEqual(session.calls, ["go away", "close", "abort"])

    def test_session_that_does_not_close_is_aborted(self) -> None:
        session = FakeSession(streams=1)
        self.leave(session, 0)
        self.pass_time(CLOSING + 0.1)
        self.assertEqual(session.calls, ["go away", "close", "abort"])
        self.pass_time(100)
        self.assertEqual(len(session.calls), 3)

    def test_session_that_closes_when_it_is_told_to_go_away_is_left_alone(self) -> None:
        session = SessionLostOnGoAway()
        self.leave(session)
        self.assertEqual((session.calls, self.clock.getDelayedCalls()), (["go away"], []))

    def test_closed_session_leaves_no_timer(self) -> None:
        session = FakeSession(streams=1)
        leaving = self.leave(session)
        leaving.closed()
        self.assertEqual(self.clock.getDelayedCalls(), [])
        leaving.shorten(0)
        self.assertEqual((session.calls, self.clock.getDelayedCalls()), (["go away"], []))
        session = FakeSession(prompt=True)
        self.leave(session, 0)
        self.assertEqual((session.calls, self.clock.getDelayedCalls()), (["go away", "close"], []))
