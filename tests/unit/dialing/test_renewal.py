"""When an agent that has joined a fleet asks for a new token."""

from __future__ import annotations

from itertools import pairwise

from twisted.trial.unittest import SynchronousTestCase

from pico.dialing.core import RenewalPlan

DAY = 86_400.0
AFTER_REFUSAL = 900.0


def renewed_at(now):
    plan = RenewalPlan(now, 0.0, AFTER_REFUSAL)
    plan.begin(now)
    plan.renewed(DAY, now, 1.0)
    return plan


class RenewalPlanTests(SynchronousTestCase):
    def test_first_renewal_follows_the_start_and_the_next_is_within_the_time_that_the_node_names(self):
        for jitter, first, second in ((0.0, 100.0, DAY / 2), (1.0, 101.0, DAY)):
            plan = RenewalPlan(100.0, jitter, AFTER_REFUSAL)
            self.assertEqual(plan.deadline, first)
            plan.begin(first)
            plan.renewed(DAY, first, jitter)
            self.assertEqual(plan.deadline, first + second)

    def test_refused_token_is_renewed_at_once(self):
        self.assertTrue(renewed_at(0.0).token_refused(60.0))

    def test_refused_replacement_of_a_refused_token_is_not_renewed_before_the_next_attempt(self):
        plan = renewed_at(0.0)
        self.assertEqual((plan.token_refused(0.5), plan.deadline), (False, 2.0))
        plan.begin(2.0)
        plan.renewed(DAY, 2.0, 1.0)
        self.assertEqual((plan.token_refused(2.5), plan.deadline), (False, 2.0 + DAY))
        self.assertTrue(plan.token_refused(62.5))

    def test_failures_back_off_to_five_minutes(self):
        plan, times = RenewalPlan(0.0, 0.0, AFTER_REFUSAL), []
        for _ in range(12):
            times.append(now := plan.deadline)
            plan.begin(now)
            plan.failed(None, 0.0, now, 1.0)
            self.assertFalse(plan.token_refused(now))
        self.assertEqual([b - a for a, b in pairwise(times)], [2, 4, 8, 16, 32, 64, 128, 256, 300, 300, 300])

    def test_successful_check_ins_do_not_prolong_the_delay_after_a_failure(self):
        plan = renewed_at(0.0)
        for now in range(60, 900, 60):
            plan.begin(now)
            plan.renewed(DAY, now, 1.0)
        plan.begin(900.0)
        plan.failed(None, 0.0, 900.0, 1.0)
        self.assertEqual(plan.deadline, 904.0)

    def test_refusals_of_new_tokens_back_off_and_a_quiet_period_resets_the_backoff(self):
        plan, times = renewed_at(0.0), []
        for now in (*range(1, 1200), *range(2000, 2010)):
            if plan.token_refused(now):
                times.append(now)
                plan.begin(now)
                plan.renewed(DAY, now, 1.0)
        self.assertEqual(times, [2, 6, 14, 30, 62, 126, 254, 510, 810, 1110, 2000, 2002, 2006])

    def test_request_from_a_node_resets_the_backoff_of_earlier_failures(self):
        plan = RenewalPlan(0.0, 0.0, AFTER_REFUSAL)
        for now in (0.0, 2.0, 6.0, 14.0):
            plan.begin(now)
            plan.failed(None, 0.0, now, 1.0)
        plan.renew_now(19.9)
        plan.begin(20.0)
        plan.failed(None, 0.0, 20.0, 1.0)
        self.assertEqual(plan.deadline, 22.0)

    def test_node_can_ask_for_a_delay_and_a_refusal_has_a_long_delay(self):
        for status, retry_after, deadline in ((503, 30.0, 30.0), (410, 0.0, AFTER_REFUSAL)):
            plan = RenewalPlan(0.0, 0.0, AFTER_REFUSAL)
            plan.begin(0.0)
            plan.failed(status, retry_after, 0.0, 0.0)
            self.assertEqual((plan.token_refused(10.0), plan.deadline), (False, deadline))

    def test_tunnel_ends_the_delay_after_a_refusal_but_not_a_delay_that_the_node_has_asked_for(self):
        for status, retry_after, deadline in ((400, 0.0, 20.0), (503, 30.0, 30.0)):
            plan = RenewalPlan(0.0, 0.0, AFTER_REFUSAL)
            plan.begin(0.0)
            plan.failed(status, retry_after, 0.0, 0.0)
            plan.tunnel_connected(20.0)
            self.assertEqual(plan.deadline, deadline)

    def test_tunnel_causes_no_renewal_once_the_refusal_is_over(self):
        plan = RenewalPlan(0.0, 0.0, AFTER_REFUSAL)
        plan.begin(0.0)
        plan.failed(400, 0.0, 0.0, 0.0)
        plan.begin(900.0)
        plan.renewed(DAY, 900.0, 1.0)
        plan.tunnel_connected(1000.0)
        self.assertEqual(plan.deadline, 900.0 + DAY)

    def test_refused_renewals_back_off_however_often_tunnels_connect(self):
        plan = RenewalPlan(0.0, 0.0, AFTER_REFUSAL)
        times = []
        for now in range(1500):
            plan.tunnel_connected(now)
            if now >= plan.deadline:
                times.append(now)
                plan.begin(now)
                plan.failed(400, 0.0, now, 1.0)
        self.assertEqual([b - a for a, b in pairwise(times)], [2, 4, 8, 16, 32, 64, 128, 256, 300, 300, 300])

    def test_requests_from_several_tunnels_cause_one_renewal(self):
        plan = renewed_at(0.0)
        for now in (50.0, 50.01, 50.05):
            plan.renew_now(now)
        self.assertEqual(plan.deadline, 50.1)
        plan.begin(50.1)
        plan.renewed(DAY, 50.2, 1.0)
        self.assertEqual(plan.deadline, 50.2 + DAY)

    def test_request_during_a_renewal_causes_another_because_the_token_may_be_outdated_already(self):
        plan = renewed_at(0.0)
        plan.begin(50.0)
        plan.renew_now(50.1)
        plan.renewed(DAY, 50.2, 1.0)
        self.assertEqual(plan.deadline, 51.0)
