"""Tests for :mod:`pico.net.deadlines`."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from functools import partial

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.net.deadlines import MAX_CALLS, MAX_EXPIRED, Deadline, Deadlines

RESOLUTION = 0.5


class StrictClock(Clock):
    """Refuses negative delays, like a reactor."""

    def callLater(
        self,
        delay: float,
        callable: Callable[..., object],  # noqa: A002 - Twisted's name
        *args: object,
        **kwargs: object,
    ) -> IDelayedCall:
        assert delay >= 0
        return super().callLater(delay, callable, *args, **kwargs)


class DeadlinesTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = StrictClock()
        self.clock.advance(1000.3)
        self.deadlines = Deadlines(self.clock, RESOLUTION)
        self.missed: list[str] = []

    def watch(self, name: str = "x") -> Deadline:
        return self.deadlines.watch(lambda: self.missed.append(name))

    def assert_due_in(self, seconds: float, *names: str) -> None:
        """Check that a deadline fires at most one resolution late."""
        before = list(self.missed)
        self.clock.pump([seconds / 10] * 9)
        self.clock.advance(seconds / 10 - 0.001)
        self.assertEqual(self.missed, before)
        self.clock.advance(RESOLUTION + 0.002)
        self.assertEqual(sorted(self.missed), sorted([*before, *names]))

    def test_deadline_fires_once(self) -> None:
        self.watch().set(10)
        self.assert_due_in(10, "x")
        self.clock.advance(100)
        self.assertEqual(self.missed, ["x"])

    def test_deadline_that_is_not_set_needs_no_timer(self) -> None:
        deadline = self.watch()
        self.assertEqual(self.clock.getDelayedCalls(), [])
        deadline.cancel()

    def test_deadline_can_be_set_again_after_it_fired(self) -> None:
        deadline = self.watch()
        for _ in range(3):
            deadline.set(2)
            self.assert_due_in(2, "x")

    def test_many_deadlines_share_one_timer(self) -> None:
        for seconds in range(1, 200):
            self.watch(str(seconds)).set(seconds)
        self.assertEqual(len(self.clock.getDelayedCalls()), 1)
        self.clock.pump([1.0] * 201)
        self.assertEqual(self.missed, [str(seconds) for seconds in range(1, 200)])
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_deadline_that_keeps_moving_fires_only_after_its_last_time(self) -> None:
        deadline = self.watch()
        deadline.set(3)
        for _ in range(50):
            self.clock.advance(1)
            deadline.set(3)
        self.assert_due_in(3, "x")

    def test_deadline_that_moves_earlier_fires_only_at_the_new_time(self) -> None:
        deadline = self.watch()
        deadline.set(100)
        deadline.set(5)
        self.assert_due_in(5, "x")
        self.clock.advance(200)
        self.assertEqual(self.missed, ["x"])

    def test_deadline_that_moves_earlier_leaves_no_timer_behind(self) -> None:
        deadline = self.watch()
        deadline.set(100)
        deadline.set(5)
        self.assert_due_in(5, "x")
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_last_setting_wins(self) -> None:
        deadline = self.watch()
        for seconds in (100, 5, 50, 1, 200, 20):
            deadline.set(seconds)
        self.assert_due_in(20, "x")

    def test_cleared_deadline_can_be_set_again(self) -> None:
        deadline = self.watch()
        for off in (deadline.clear, lambda: deadline.set(0), lambda: deadline.set(-1)):
            deadline.set(2)
            off()
            self.clock.advance(10)
            self.assertEqual(self.missed, [])
        self.assertEqual(self.clock.getDelayedCalls(), [])
        deadline.set(2)
        self.assert_due_in(2, "x")

    def test_cancelled_deadline_never_fires_and_leaves_no_timer(self) -> None:
        deadline, other = self.watch(), self.watch("other")
        deadline.set(5)
        other.set(8)
        deadline.cancel()
        deadline.set(1)
        deadline.cancel()
        self.clock.advance(6)
        self.assertEqual(self.missed, [])
        other.cancel()
        self.assertEqual(self.clock.getDelayedCalls(), [])
        self.clock.advance(10)
        self.assertEqual(self.missed, [])

    def test_cancelling_after_others_fired_leaves_no_timer(self) -> None:
        for seconds in (1, 1, 2):
            self.watch().set(seconds)
        self.clock.advance(10)
        deadlines = [self.watch() for _ in range(3)]
        for seconds, deadline in enumerate(deadlines, 5):
            deadline.set(seconds)
        for deadline in deadlines:
            self.assertEqual(len(self.clock.getDelayedCalls()), 1)
            deadline.cancel()
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_setting_a_cancelled_deadline_has_no_effect(self) -> None:
        deadline = self.watch()
        deadline.cancel()
        deadline.set(1)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_cancelled_deadline_frees_its_callback(self) -> None:
        class Owner:
            def missed(self) -> None:
                pass

        owner = Owner()
        deadline = self.deadlines.watch(owner.missed)
        deadline.set(300)
        other = self.watch()
        other.set(300)
        gone = weakref.ref(owner)
        deadline.cancel()
        del owner
        self.assertIsNone(gone())
        other.cancel()

    def test_callback_may_change_any_deadline(self) -> None:
        late = self.watch("late")

        def first() -> None:
            self.missed.append("first")
            if len(self.missed) == 1:
                own.set(4)
                dropped.cancel()
                cleared.clear()
                moved.set(4)
                late.set(4)

        own = self.deadlines.watch(first)
        dropped, cleared, moved = self.watch("dropped"), self.watch("cleared"), self.watch("moved")
        for deadline in (own, dropped, cleared, moved):
            deadline.set(1)
        self.assert_due_in(1, "first")
        self.clock.advance(4 + RESOLUTION)
        self.assertEqual(sorted(self.missed), ["first", "first", "late", "moved"])
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_callback_that_sets_its_deadline_to_the_same_moment_runs_once_per_resolution(self) -> None:
        def fire() -> None:
            self.missed.append("x")
            self.assertLess(len(self.missed), 10)
            deadline.set(1e-15)

        deadline = self.deadlines.watch(fire)
        deadline.set(0.7)  # until 1001, which is the end of a resolution
        self.clock.pump([0.7, *[RESOLUTION] * 3])
        self.assertEqual(len(self.missed), 4)

    def test_callback_may_cancel_all_deadlines(self) -> None:
        other = self.watch("other")

        def first() -> None:
            own.cancel()
            other.cancel()

        own = self.deadlines.watch(first)
        own.set(1)
        other.set(50)
        self.clock.advance(2)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_callback_that_raises_does_not_stop_the_others(self) -> None:
        def fail() -> None:
            raise ZeroDivisionError

        for _ in range(2):
            self.deadlines.watch(fail).set(1)
            self.watch().set(1)
        self.clock.advance(2)
        self.assertEqual(self.missed, ["x", "x"])
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 2)

    def test_a_turn_makes_only_a_few_postponed_calls(self) -> None:
        calls: list[int] = []
        first: list[int] = []
        for number in range(3 * MAX_CALLS):
            self.deadlines.call_soon(partial(calls.append, number))
        self.clock.callLater(0, lambda: first.extend(calls))
        self.clock.advance(0)
        self.assertEqual(first, [*range(MAX_CALLS)])
        self.assertEqual(calls, [*range(3 * MAX_CALLS)])

    def test_many_deadlines_that_are_due_together_fire_in_order_over_several_turns(self) -> None:
        names = [str(number) for number in range(3 * MAX_EXPIRED)]
        deadlines = [self.watch(name) for name in names]
        for deadline in deadlines:
            deadline.set(1)
        first: list[str] = []

        def between_turns() -> None:
            first.extend(self.missed)
            deadlines[-1].cancel()
            deadlines[-2].set(5)

        self.clock.callLater(2, between_turns)
        self.clock.advance(2)
        self.assertEqual((first, self.missed), (names[:MAX_EXPIRED], names[:-2]))
        self.clock.advance(6)
        self.assertEqual(self.missed, names[:-1])

    def test_late_timer_fires_everything_that_is_due(self) -> None:
        for seconds in (1, 2, 30):
            self.watch(str(seconds)).set(seconds)
        moved = self.watch("moved")
        moved.set(1)
        moved.set(40)
        self.clock.advance(35)
        self.assertEqual(self.missed, ["1", "2", "30"])
        self.clock.advance(6)
        self.assertEqual(self.missed, ["1", "2", "30", "moved"])

    @settings(derandomize=True, deadline=None, max_examples=100)
    @given(
        st.lists(
            st.tuples(
                st.integers(0, 3),
                st.one_of(st.floats(0, 20), st.sampled_from(["clear", "cancel", "wait", "wait long"])),
            )
        )
    )
    def test_deadlines_fire_at_their_last_time_in_any_sequence_of_calls(
        self, steps: list[tuple[int, float | str]]
    ) -> None:
        clock = StrictClock()
        clock.advance(1.7)
        deadlines = Deadlines(clock, RESOLUTION)
        due: dict[int, float] = {}
        cancelled: set[int] = set()

        def missed(number: int) -> None:
            late = clock.seconds() - due.pop(number)
            # The clock of this test moves in steps of a quarter of a second.
            self.assertTrue(-1e-9 <= late <= RESOLUTION + 0.25 + 1e-9)

        watched = [deadlines.watch(partial(missed, number)) for number in range(4)]
        for number, step in steps:
            if step == "wait":
                clock.advance(0.25)
            elif step == "wait long":
                clock.pump([0.25] * 20)
            elif step == "clear":
                watched[number].clear()
                due.pop(number, None)
            elif step == "cancel":
                watched[number].cancel()
                due.pop(number, None)
                cancelled.add(number)
            else:
                assert isinstance(step, float)
                watched[number].set(step)
                due.pop(number, None)
                if step > 0 and number not in cancelled:
                    due[number] = clock.seconds() + step
            self.assertLessEqual(len(clock.getDelayedCalls()), 1)
            for moment in due.values():
                self.assertGreater(moment + RESOLUTION + 0.25 + 1e-9, clock.seconds())
        clock.pump([0.25] * 100)
        self.assertEqual(due, {})
        self.assertEqual(clock.getDelayedCalls(), [])
