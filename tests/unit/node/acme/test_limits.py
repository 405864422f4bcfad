"""Tests for :mod:`pico.node.acme.limits`."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.node.acme.limits import DELAYS, FORGOTTEN, INVENTED, MAX_REMEMBERED, WEEK, OrderLimits, registered_domain


class LimitTests(SynchronousTestCase):
    def order(self, limits: OrderLimits, domain: str, now: float, *, invented: bool = False) -> int:
        """Order as many certificates as permitted, and return their number."""
        count = 0
        while not limits.refusal(f"{count}.{domain}", now, invented=invented):
            limits.ordered(f"{count}.{domain}", now, invented=invented)
            limits.succeeded(f"{count}.{domain}")
            count += 1
        return count

    def test_registered_domains(self) -> None:
        for name, expected in {
            "example.com": "example.com",
            "a.b.example.com": "example.com",
            "*.example.com": "example.com",
            "shop.example.co.uk": "example.co.uk",
            "example.co": "example.co",
            "a.example.io": "example.io",
        }.items():
            self.assertEqual(registered_domain(name), expected)

    def test_new_certificates_are_limited_by_domain_and_week(self) -> None:
        limits = OrderLimits(50)
        self.assertEqual(self.order(limits, "example.com", 0), 50)
        self.assertEqual(self.order(limits, "example.org", 0), 50)
        self.assertEqual(self.order(limits, "example.com", WEEK / 10), 5)
        self.assertIn("example.com this week (acme.max_orders)", limits.refusal("a.example.com", WEEK / 10))
        self.assertEqual(limits.refusal("a.example.com", WEEK / 10, new=False), "")

    def test_names_can_be_tried_again_once_their_failures_are_forgotten(self) -> None:
        limits = OrderLimits(50)
        limits.ordered("a.org", 0)
        limits.failed("a.org", 0, "no address")
        self.assertEqual(limits.refusal("a.org", 1), "no address")
        limits.forget_failures(1)
        self.assertEqual(limits.refusal("a.org", 1), "")
        limits.ordered("a.org", FORGOTTEN)
        limits.postponed("a.org", FORGOTTEN, "busy", 3600)
        limits.forget_failures(FORGOTTEN + 1)
        self.assertIn("busy", limits.refusal("a.org", FORGOTTEN + 1))

    def test_reloads_cause_no_more_failures_than_authorities_allow_in_an_hour(self) -> None:
        limits = OrderLimits(50)
        attempts = 0
        for now in range(0, 3600, 30):
            limits.forget_failures(now)
            if not limits.refusal("a.org", now, new=False):
                attempts += 1
                limits.ordered("a.org", now, new=False)
                limits.failed("a.org", now, "no address")
        self.assertLessEqual(attempts, 5)

    def test_names_that_clients_invent_leave_most_of_the_limit_to_others(self) -> None:
        limits = OrderLimits(50)
        self.assertEqual(self.order(limits, "example.com", 0, invented=True), 50 * INVENTED)
        self.assertEqual(self.order(limits, "example.com", 0), 50 - 50 * INVENTED)
        # Anyone can lead another domain to the nodes.
        self.assertEqual(self.order(limits, "example.org", 0, invented=True), 0)
        self.assertEqual(self.order(limits, "example.org", 0), 50)

    def test_an_owner_gets_at_most_as_much_as_is_left_for_all_others(self) -> None:
        owner = "a"
        limits = OrderLimits(50, lambda name: owner)
        self.assertEqual(self.order(limits, "example.com", 0), 25)
        self.assertIn("for one customer for example.com this week", limits.refusal("a.example.com", 0))
        # Another domain has another limit.
        self.assertEqual(self.order(limits, "example.org", 0, invented=True), 50 * INVENTED / 2)
        owner = "b"
        self.assertEqual(self.order(limits, "example.com", 0), 13)
        self.assertEqual(self.order(limits, "example.org", 0, invented=True), 3)
        # The operator gets the rest.
        owner = ""
        self.assertEqual(self.order(limits, "example.com", 0), 12)
        # What becomes available is for those that have used less.
        owner = "a"
        self.assertEqual(self.order(limits, "example.com", WEEK / 10), 0)
        owner = "c"
        self.assertEqual(self.order(limits, "example.com", WEEK / 10), 3)

    def test_a_name_that_fails_is_tried_less_and_less_often(self) -> None:
        limits = OrderLimits(50)
        now = 0.0
        for delay in (*DELAYS, DELAYS[-1]):
            limits.ordered("a.org", now)
            self.assertEqual(limits.failed("a.org", now, "refused"), delay)
            self.assertEqual(limits.refusal("a.org", now + delay - 1), "refused")
            now += delay
            self.assertEqual(limits.refusal("a.org", now), "")
        self.assertEqual(limits.failed("a.org", now, "refused", retry_after=1), 86_400)
        self.assertEqual(limits.failed("a.org", now, "refused", retry_after=100_000), 100_000)
        self.assertEqual(limits.failed("a.org", now, "refused", most=7), 7)
        limits.succeeded("a.org")
        self.assertEqual(limits.failed("a.org", now, "refused"), DELAYS[0])

    def test_reason_that_says_what_is_wrong_stays_beside_later_ones(self) -> None:
        limits = OrderLimits(50)
        for reason, explained, shown in (
            ("too many orders", False, "too many orders"),
            ("no address", True, "no address"),
            ("too many failures", False, "no address. Since then: too many failures"),
            ("too many orders", False, "no address. Since then: too many orders"),
            ("port closed", True, "port closed"),
        ):
            limits.failed("a.org", 0, reason, explained=explained)
            self.assertEqual((limits.refusal("a.org", 1), limits.reason("a.org")), (shown, shown))
            limits.ordered("a.org", 0)
            self.assertEqual(limits.reason("a.org"), shown)
        limits.succeeded("a.org")
        limits.failed("a.org", 0, "too many orders", explained=False)
        self.assertEqual(limits.reason("a.org"), "too many orders")

    def test_orders_that_no_authority_has_looked_at_do_not_count(self) -> None:
        limits = OrderLimits(50)
        for now in range(0, 36_000, 60):
            self.assertEqual(limits.refusal("a.org", now), "")
            limits.ordered("a.org", now)
            limits.postponed("a.org", now, "busy", 60)
            self.assertEqual(limits.refusal("a.org", now + 59), "busy")
            self.assertEqual(limits.refusal("b.example.com", now + 59), "no authority can be asked now: busy")
        self.assertEqual(limits.failed("a.org", 36_000, "refused"), DELAYS[0])
        limits.succeeded("a.org")
        self.assertEqual(self.order(limits, "a.org", 36_000), 50)

    def test_orders_that_a_crash_interrupts_are_repeated_less_and_less_often(self) -> None:
        limits = OrderLimits(50)
        orders = 0
        for now in range(7200):
            if not limits.refusal("a.org", now):
                limits.ordered("a.org", now)
                orders += 1
        self.assertEqual(orders, 6)

    def test_times_in_a_far_future_come_from_a_clock_that_was_wrong(self) -> None:
        limits = OrderLimits(50)
        self.order(limits, "example.com", 10 * WEEK)
        limits.failed("a.org", 10 * WEEK, "refused")
        self.assertEqual(limits.refusal("a.org", 0), "")
        self.assertEqual(self.order(limits, "example.com", 0), 50)

    def test_only_the_last_names_are_remembered(self) -> None:
        limits = OrderLimits(50)
        for number in range(MAX_REMEMBERED + 1):
            limits.failed(f"{number}.org", 0, "refused")
        self.assertEqual((limits.refusal("0.org", 0), limits.refusal("1.org", 0)), ("", "refused"))
