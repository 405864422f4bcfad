"""Tests for :mod:`pico.node.parent.plan`: what happens, and the steps that follow."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from twisted.trial.unittest import SynchronousTestCase

from pico.node.parent.plan import MAX_RETIRED, RELOAD_TIMEOUT, START_TIMEOUT, Do, Plan, Reloaded, Step

_REPLACED = "a new process serves, with the present configuration and program"

#: Something that happens, and the steps that it leads to.
Case = tuple[Callable[[Plan], Sequence[Step]], list[Step]]


def _takes_over(number: int) -> list[Case]:
    """A process replaces the one before it, because another program is installed."""
    retired = [Step(Do.RETIRE, number - 1), Step(Do.EXECUTE)]
    return [
        (lambda plan: plan.reload(True, 0.0), [Step(Do.START, number)]),
        (lambda plan: plan.ready(number, 1.0), retired),
    ]


_SERVES: list[Case] = [
    (lambda plan: plan.start(), [Step(Do.START, 1)]),
    (lambda plan: plan.ready(1, 0.0), []),
]


class PlanTests(SynchronousTestCase):
    def check(self, *cases: Case) -> Plan:
        plan = Plan()
        for number, (happens, expected) in enumerate(cases):
            self.assertEqual(list(happens(plan)), expected, f"case {number}")
        return plan

    def test_first_process_that_fails_ends_the_parent_with_its_status(self) -> None:
        self.check(_SERVES[0], (lambda plan: plan.ended(1, 1, "a port is in use", 0.0), [Step(Do.EXIT, 1)]))

    def test_error_in_the_configuration_ends_the_parent_even_after_a_process_has_served(self) -> None:
        self.check(*_SERVES, (lambda plan: plan.ended(1, 2, "a bad setting", 0.0), [Step(Do.EXIT, 2)]))

    def test_first_process_that_is_stopped_does_not_serve_and_gives_the_parent_its_status(self) -> None:
        plan = self.check(_SERVES[0], (lambda plan: plan.stop(), [Step(Do.STOP, 1)]))
        self.assertEqual(plan.ready(1, 0.0), [])
        self.assertEqual(plan.serving, 0)
        self.assertEqual(plan.ended(1, 3, "", 0.0), [Step(Do.EXIT, 3)])

    def test_draining_process_does_not_affect_a_reload(self) -> None:
        self.check(
            *_SERVES,
            *_takes_over(2),
            (lambda plan: plan.reload(False, 0.0), [Step(Do.RELOAD, 2)]),
            (lambda plan: plan.reloaded(1, Reloaded.APPLIED, "", 0.0), []),
            (lambda plan: plan.ended(1, 0, "", 0.0), []),
        )

    def test_only_the_starting_process_can_become_ready(self) -> None:
        self.check(*_SERVES, _takes_over(2)[0], (lambda plan: plan.ready(1, 0.0), []))

    def test_result_that_arrives_after_the_timeout_starts_no_process(self) -> None:
        plan = self.check(*_SERVES, (lambda plan: plan.reload(False, 0.0), [Step(Do.RELOAD, 1)]))
        plan.handle_timer(RELOAD_TIMEOUT)
        self.assertEqual(plan.reloaded(1, Reloaded.NEEDS_START, "", 40.0), [])

    def test_refused_configuration_is_not_blamed_for_a_crash_or_for_a_start_that_was_killed(self) -> None:
        plan = self.check(*_SERVES, _takes_over(2)[0])
        plan.ended(2, 1, "a port is in use", 100.0)
        self.assertEqual(plan.ended(1, 1, "", 100.0), [])
        self.assertEqual(plan.handle_timer(100.0), [Step(Do.START, 3)])
        self.assertEqual(plan.ended(3, -9, "", 101.0), [])

    def test_process_reloads_if_it_can(self) -> None:
        for result, report in ((Reloaded.APPLIED, Do.CONFIRM), (Reloaded.REFUSED, Do.REFUSE)):
            plan = self.check(
                *_SERVES,
                (lambda plan: plan.reload(False, 0.0), [Step(Do.RELOAD, 1)]),
                (lambda plan, result=result: plan.reloaded(1, result, "text", 0.0), [Step(report, text="text")]),
            )
            self.assertTrue(plan.is_idle)

    def test_previous_process_retires_when_the_next_one_is_ready(self) -> None:
        plan = self.check(*_SERVES, *_takes_over(2))
        self.assertEqual(plan.serving, 2)

    def test_setting_that_needs_a_new_process_starts_one(self) -> None:
        self.check(
            *_SERVES,
            (lambda plan: plan.reload(False, 0.0), [Step(Do.RELOAD, 1)]),
            (lambda plan: plan.reloaded(1, Reloaded.NEEDS_START, "", 0.0), [Step(Do.START, 2)]),
            _takes_over(2)[1],
        )

    def test_nothing_changes_if_the_next_process_does_not_start(self) -> None:
        for reason, said in (("a bad setting", "a bad setting"), ("", "it ended with status 1; see the log")):
            text = f"nothing has changed, because the new process did not start: {said}"
            plan = self.check(
                *_SERVES,
                _takes_over(2)[0],
                (lambda plan, reason=reason: plan.ended(2, 1, reason, 0.0), [Step(Do.REFUSE, text=text)]),
                *[(lambda plan: plan.reload(True, 0.0), [Step(Do.START, 3)])],
            )
            self.assertEqual(plan.serving, 1)

    def test_process_that_is_not_ready_in_time_is_killed(self) -> None:
        late = f"nothing has changed, because the new process did not start: it was not ready after {START_TIMEOUT:g}s"
        plan = self.check(*_SERVES, _takes_over(2)[0])
        self.assertEqual(plan.deadline, START_TIMEOUT)
        self.assertEqual(plan.handle_timer(START_TIMEOUT), [Step(Do.KILL, 2)])
        self.assertEqual(plan.ended(2, -9, "", START_TIMEOUT), [Step(Do.REFUSE, text=late)])

    def test_process_that_does_not_answer_a_reload_is_reported(self) -> None:
        plan = self.check(*_SERVES, (lambda plan: plan.reload(False, 0.0), [Step(Do.RELOAD, 1)]))
        self.assertEqual(plan.deadline, RELOAD_TIMEOUT)
        self.assertEqual([step.do for step in plan.handle_timer(RELOAD_TIMEOUT)], [Do.REFUSE])
        self.assertEqual(plan.reloaded(1, Reloaded.APPLIED, "too late", 40.0), [])

    def test_process_that_ends_is_started_again_with_growing_pauses(self) -> None:
        plan = self.check(*_SERVES)
        now, pauses = 100.0, []
        for number in range(1, 9):
            self.assertEqual(plan.ended(number, -9, "", now), [])
            pauses.append(plan.deadline - now)
            self.assertEqual(plan.handle_timer(now), [Step(Do.START, number + 1)])
            self.assertEqual(plan.ready(number + 1, now), [])
        self.assertEqual(pauses, [0.0, 1.0, 2.0, 4.0, 8.0, 16.0, 30.0, 30.0])

    def test_refused_configuration_is_tried_once_after_the_serving_process_was_killed(self) -> None:
        plan = self.check(*_SERVES, _takes_over(2)[0])
        plan.ended(2, 1, "a port is in use", 100.0)
        self.assertEqual(plan.ended(1, -9, "", 100.0), [])
        self.assertEqual(plan.handle_timer(100.0), [Step(Do.START, 3)])
        said, ending = plan.ended(3, 1, "a port is in use", 101.0)
        self.assertIn("last reload was refused and the new process did not start: a port is in use", said.text)
        self.assertEqual(ending, Step(Do.EXIT, 1))

    def test_failed_start_is_repeated_once_the_configuration_has_worked_again(self) -> None:
        plan = self.check(*_SERVES, _takes_over(2)[0])
        plan.ended(2, 1, "a port is in use", 100.0)
        plan.reload(False, 100.0)
        plan.reloaded(1, Reloaded.APPLIED, "", 100.0)
        plan.ended(1, -9, "", 100.0)
        plan.handle_timer(100.0)
        self.assertEqual(plan.ended(3, 1, "no other node was found", 101.0), [])
        self.assertEqual(plan.handle_timer(plan.deadline), [Step(Do.START, 4)])

    def test_reload_ends_the_pause(self) -> None:
        plan = self.check(*_SERVES, (lambda plan: plan.ended(1, 1, "", 10.0), []))
        self.assertEqual(plan.reload(False, 10.0), [Step(Do.START, 2)])
        self.assertEqual(plan.ready(2, 11.0), [Step(Do.CONFIRM, text=_REPLACED)])

    def test_next_process_continues_if_the_previous_one_ends_meanwhile(self) -> None:
        self.check(
            *_SERVES,
            _takes_over(2)[0],
            (lambda plan: plan.ended(1, -9, "", 0.0), []),
            (lambda plan: plan.ready(2, 1.0), [Step(Do.CONFIRM, text=_REPLACED)]),
        )

    def test_oldest_process_has_to_end_if_there_are_too_many(self) -> None:
        plan = Plan(MAX_RETIRED + 1, range(1, MAX_RETIRED + 1))
        number = MAX_RETIRED + 2
        plan.reload(True, 0.0)
        self.assertIn(Step(Do.STOP, 1), plan.ready(number, 0.0))
        self.assertEqual(plan.ended(1, 0, "", 0.0), [])

    def test_parent_ends_with_the_status_of_the_serving_process_once_all_have_ended(self) -> None:
        self.check(
            *_SERVES,
            *_takes_over(2),
            (lambda plan: plan.stop(), [Step(Do.STOP, 2), Step(Do.STOP, 1)]),
            (lambda plan: plan.ended(2, 1, "", 0.0), []),
            (lambda plan: plan.stop(), [Step(Do.CUT, 1)]),
            (lambda plan: plan.ended(1, 1, "", 0.0), [Step(Do.EXIT, 1)]),
        )

    def test_parent_that_waits_for_the_next_start_ends_at_once(self) -> None:
        self.check(*_SERVES, (lambda plan: plan.ended(1, 1, "", 0.0), []), (lambda plan: plan.stop(), [Step(Do.EXIT)]))
