"""Which tokens cause a warning before they expire, at a node and at their holder."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.dialing.core import TokenPlan
from pico.node.admin.problems import problems_in
from pico.node.interfaces import SeenToken
from pico.node.tokens.expiring import MAX_PER_TENANT, find_expiring
from tests.unit.node.fleet.memory_fleet import DAY, FleetTestCase, json_of
from tests.unit.node.tokens.signed_tokens import NOW, sign


def token(lifetime, left, idle=0, subject="backend", tenant=""):
    """Return a token whose times are given in days."""
    end = NOW + left * DAY
    return SeenToken(tenant, subject, "", (), end - lifetime * DAY, end, last_used=NOW - idle * DAY)


class ExpiringTests(SynchronousTestCase):
    def test_only_a_long_lived_token_in_use_and_near_its_end_is_reported(self):
        for days, is_reported in [
            ((365, 29), True),
            ((365, 31), False),
            ((365, -1), False),
            ((30, 7), True),
            ((30, 8), False),
            ((13, 0.1), False),
            ((365, 1, 7), True),
            ((365, 1, 9), False),
        ]:
            self.assertEqual(bool(find_expiring([token(*days)], NOW, list)), is_reported, days)

    def test_token_is_not_reported_once_it_is_replaced_unless_a_connection_still_has_it(self):
        old, new = token(365, 1, idle=1), token(365, 365)
        self.assertEqual(find_expiring([old, new], NOW, list), [])
        self.assertEqual(find_expiring([old, new], NOW, lambda: [old]), [old])
        self.assertEqual(find_expiring([old, token(365, 365, subject="other")], NOW, list), [old])

    def test_tokens_without_a_subject_do_not_replace_each_other(self):
        old = token(365, 1, idle=1, subject="")
        self.assertEqual(find_expiring([old, token(365, 365, subject="")], NOW, list), [old])

    def test_tokens_of_a_tenant_cannot_hide_those_of_others(self):
        many = [token(365, 1, subject=str(number), tenant="acme") for number in range(50)]
        found = find_expiring([*many, token(365, 2, tenant="globex"), token(365, 3)], NOW, list)
        self.assertEqual([each.tenant for each in found], ["", *["acme"] * MAX_PER_TENANT, "globex"])

    def test_holder_is_warned_a_month_ahead_and_again_on_the_last_day(self):
        plan = TokenPlan()
        plan.use(sign({"iat": NOW, "exp": NOW + 365 * DAY}).decode(), 0, NOW)
        self.assertEqual(plan.next_read(0), 335 * DAY)
        warnings = [bool(plan.warning(days * DAY)) for days in (334, 335, 336, 364.6, 364.7)]
        self.assertEqual(warnings, [False, True, False, True, False])


class NodeTests(FleetTestCase):
    def test_node_reports_a_problem_and_one_event_until_the_token_is_revoked(self):
        fleet = self.make_fleet()
        fleet.invite()
        claims = {"sub": 'back"end', "iat": NOW - 364 * DAY, "exp": NOW + DAY, "pico": {"endpoints": ["e"]}}
        self.assertEqual(fleet.tunnel(sign(claims).decode()).status, 101)
        fleet.advance(150)
        (problem,) = problems_in(fleet.api("GET", "/metrics").body.decode(), NOW)
        self.assertIn("the token of back_end is in use", problem)
        events = json_of(fleet.api("GET", "/fleet/events"))["events"]
        self.assertEqual([each["data"]["token"] for each in events if each["type"] == "token.expiring"], ["back_end"])
        fleet.machines["a"].reload(revoked_tokens=('back"end',))
        self.assertEqual(problems_in(fleet.api("GET", "/metrics").body.decode(), NOW), [])
