"""Tests for :mod:`pico.wire.keepalive`."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from pico.wire.keepalive import Action, KeepAlive


class KeepAliveTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.keepalive = KeepAlive(30, 10)
        self.keepalive.received(0)

    def test_silent_peer_is_pinged_and_then_dead(self) -> None:
        for now, deadline, action in (
            (29.9, 30, Action.NONE),
            (30, 30, Action.PING),
            (30, 40, Action.NONE),
            (39.9, 40, Action.NONE),
            (40, 40, Action.DEAD),
        ):
            self.assertEqual(self.keepalive.next_deadline(), deadline)
            self.assertIs(self.keepalive.handle_timer(now), action)
        self.assertTrue(self.keepalive.ping_sent)

    def test_early_pings_do_not_change_when_a_silent_peer_is_dead(self) -> None:
        keepalive = KeepAlive(10, 8, early=4)
        keepalive.received(0)
        actions = []
        for _ in range(4):
            now = keepalive.next_deadline()
            actions.append((now, keepalive.handle_timer(now)))
        self.assertEqual(actions, [(4, Action.PING), (8, Action.PING), (10, Action.PING), (18, Action.DEAD)])

    def test_early_pings_do_not_extend_the_deadline_of_a_probe(self) -> None:
        keepalive = KeepAlive(10, 2, early=4)
        keepalive.received(0)
        keepalive.probe(1)
        self.assertIs(keepalive.handle_timer(3), Action.DEAD)

    def test_pong_does_not_postpone_the_next_early_ping_but_later_data_does(self) -> None:
        for heard, action in ((4.3, Action.PING), (4.6, Action.NONE)):
            keepalive = KeepAlive(10, 8, early=4)
            keepalive.received(0)
            keepalive.handle_timer(4)
            keepalive.received(heard)
            self.assertIs(keepalive.handle_timer(8), action)

    def test_any_byte_postpones_the_ping(self) -> None:
        self.keepalive.received(20)
        self.assertEqual(self.keepalive.next_deadline(), 50)
        self.assertIs(self.keepalive.handle_timer(30), Action.NONE)
        self.assertIs(self.keepalive.handle_timer(50), Action.PING)

    def test_any_byte_answers_the_ping(self) -> None:
        for now, received in ((30, 30), (60, 69.9)):
            self.assertIs(self.keepalive.handle_timer(now), Action.PING)
            self.keepalive.received(received)
            self.assertFalse(self.keepalive.ping_sent)
            self.assertIs(self.keepalive.handle_timer(now + 10), Action.NONE)
            self.keepalive.received(30)

    def test_probe_pings_at_once_but_does_not_extend_a_deadline(self) -> None:
        self.assertTrue(self.keepalive.probe(12))
        self.assertEqual(self.keepalive.next_deadline(), 22)
        self.assertFalse(self.keepalive.probe(20))
        self.assertIs(self.keepalive.handle_timer(22), Action.DEAD)

    def test_without_an_interval_only_probes_are_sent(self) -> None:
        keepalive = KeepAlive(0, 10)
        keepalive.received(0)
        self.assertIsNone(keepalive.next_deadline())
        self.assertIs(keepalive.handle_timer(1e9), Action.NONE)
        self.assertTrue(keepalive.probe(100))
        self.assertEqual(keepalive.next_deadline(), 110)
        keepalive.received(101)
        self.assertIsNone(keepalive.next_deadline())

    def test_late_timer_pings_again_only_if_this_process_was_suspended(self) -> None:
        self.keepalive.handle_timer(30)
        self.assertIs(self.keepalive.handle_timer(40.9), Action.DEAD)
        self.assertIs(self.keepalive.handle_timer(42), Action.PING)
        self.assertIs(self.keepalive.handle_timer(3600), Action.PING)
        self.assertEqual(self.keepalive.next_deadline(), 3610)
        self.assertIs(self.keepalive.handle_timer(3610.2), Action.DEAD)

    @settings(derandomize=True, deadline=None, max_examples=100)
    @given(st.lists(st.floats(0.01, 60), max_size=30))
    def test_peer_is_dead_only_after_interval_and_timeout(self, gaps: list[float]) -> None:
        keepalive = KeepAlive(30, 10)
        now = 0.0
        keepalive.received(now)
        for gap in gaps:
            while (deadline := keepalive.next_deadline()) is not None and deadline <= now + gap:
                if keepalive.handle_timer(deadline) is Action.DEAD:
                    self.assertAlmostEqual(40, deadline - now)
                    return
            now += gap
            keepalive.received(now)
            self.assertLess(gap, 40.01)
