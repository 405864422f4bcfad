"""The rules in ``login.staff``."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.config.load import load
from pico.config.server import ServerConfig
from tests.unit.config.test_faults import faults_of


def file_with(**changes):
    rule = {"allow": '["group:support"]', "tenants": "all", "endpoints": "[db]", "rights": "[connect]", **changes}
    return "login:\n  staff:\n  - " + "\n    ".join(f"{key}: {rule[key]}" for key in rule if rule[key] is not None)


class StaffRuleTests(SynchronousTestCase):
    def test_only_the_word_all_outside_a_list_means_all_tenants(self):
        for text, expected in (("all", "all"), ("[all]", ("all",)), ('["*", "A, Inc"]', ("*", "A, Inc")), (None, ())):
            (rule,) = load(ServerConfig, yaml_text=file_with(tenants=text)).config.login.staff
            self.assertEqual(rule.tenants, expected)

    def test_a_rule_that_is_incomplete_or_ambiguous_is_refused(self):
        for changes, expected in (
            ({"tenants": "acme"}, "must be all, or a list"),
            ({"tenants": '"*"'}, "must be all, or a list"),
            ({"tenants": "[]"}, "must not be empty"),
            ({"tenants": ""}, "must not be empty"),
            ({"tenants": "[a/b]"}, "not a valid tenant"),
            ({"allow": None}, "missing allow"),
            ({"allow": "[support]"}, "is not an account"),
            ({"endpoints": None}, "missing endpoints"),
            ({"endpoints": "[acme/db]"}, "name the tenant in tenants"),
            ({"rights": "[]"}, "must not be empty"),
            ({"rights": "[serve]"}, "staff cannot have 'serve'"),
            ({"tenant": "[acme]"}, "tenants"),
        ):
            (fault,) = faults_of(ServerConfig, file_with(**changes))
            self.assertIn(expected, fault)
