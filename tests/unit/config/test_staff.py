"""The rules in ``login.staff``."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.config.load import load
from pico.config.server import ServerConfig
from tests.unit.config.faults import faults_of


def file_with(**changes):
    rule = {"allow": '["group:support"]', "tenants": "all", "endpoints": "[db]", "rights": "[connect]", **changes}
    return "login:\n  staff:\n  - " + "\n    ".join(f"{key}: {rule[key]}" for key in rule if rule[key] is not None)


class StaffRuleTests(SynchronousTestCase):
    def test_only_the_word_all_outside_a_list_means_all_tenants(self):
        for text, expected in (("all", "all"), ("[all]", ("all",)), ('["*", "A, Inc"]', ("*", "A, Inc")), (None, ())):
            (rule,) = load(ServerConfig, yaml_text=file_with(tenants=text)).config.login.staff
            self.assertEqual(rule.tenants, expected)

    def test_ordinary_spellings_are_accepted(self):
        ldap = "group:CN=Smith\\, Ada,OU=Groups, DC=example,DC=com"
        for field, text, expected in (
            ("tenants", "acme", ("acme",)),
            ("tenants", "acme, globex", ("acme", "globex")),
            ("allow", '["group: support"]', ("group:support",)),
            ("allow", f"['{ldap}']", (ldap,)),
            ("allow", "group:cn=a,dc=b, ada@example.com,group:c", ("group:cn=a,dc=b", "ada@example.com", "group:c")),
        ):
            loaded = load(ServerConfig, yaml_text=file_with(**{field: text}))
            self.assertEqual((getattr(loaded.config.login.staff[0], field), loaded.warnings), (expected, []))

    def test_a_rule_that_probably_matches_nothing_gets_a_warning_with_its_line(self):
        for changes, expected in (
            ({"tenants": "[all]"}, "write tenants: all"),
            ({"tenants": '"*"'}, "write tenants: all"),
            ({"tenants": "[acme-*]"}, "is not a pattern"),
            ({"endpoints": "all"}, 'write "*"'),
            ({"endpoints": '["{name}-db"]'}, "write '*-db'"),
            ({"endpoints": '["db:5432"]'}, "has a port"),
            ({"tenants": "acme", "endpoints": "db.acme"}, "write only db"),
            ({"rights": "ports"}, "permits nothing by itself"),
        ):
            (warning,) = load(ServerConfig, yaml_text=file_with(**changes), yaml_source="pico.yaml").warnings
            self.assertTrue(warning.startswith("pico.yaml:3: login.staff[0]."), warning)
            self.assertIn(expected, warning)

    def test_a_rule_that_is_incomplete_or_ambiguous_is_refused(self):
        for changes, expected in (
            ({"tenants": "acme, a/b"}, "not a valid tenant"),
            ({"tenants": "[]"}, "must not be empty"),
            ({"tenants": ""}, "must not be empty"),
            ({"tenants": "[a/b]"}, "not a valid tenant"),
            ({"allow": None}, "missing allow"),
            ({"allow": "[support]"}, "is not an account"),
            ({"allow": "group:a, b"}, "is not an account"),
            ({"allow": "group:a, ou=b"}, "is not an account"),
            ({"endpoints": None}, "missing endpoints"),
            ({"endpoints": "[acme/db]"}, "name the tenant in tenants"),
            ({"rights": "[]"}, "must not be empty"),
            ({"rights": "[serve]"}, "staff cannot have 'serve'"),
            ({"tenant": "[acme]"}, "tenants"),
        ):
            (fault,) = faults_of(ServerConfig, file_with(**changes))
            self.assertIn(expected, fault)
