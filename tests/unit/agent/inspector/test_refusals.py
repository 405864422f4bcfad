from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.access.rules import Rules, make_rule
from pico.agent.inspector.refusals import explain_refusal
from pico.config.access import AccessRule
from tests.unit.agent.inspector.entries import add_entry, make_store

DENY = AccessRule(deny=("everyone",), path=("/admin/*",), origin="agent.yaml:10")
LOGIN = AccessRule(login=("ada@example.com", "*@example.org"), origin="agent.yaml:13")
NETWORK = AccessRule(allow=("10.0.0.0/8",), origin="agent.yaml:12")
FLAGS = [AccessRule(allow=("10.0.0.0/8",), origin="--allow"), AccessRule(password="x", origin="--password")]

THIS_CLIENT = "To let this client in, "

#: Rules, a path, and what lets a request in.
CASES = [
    ([DENY], "/admin/a", THIS_CLIENT + "put this before line 10:", "- allow: 192.0.2.1\n  path: /admin/a"),
    (
        [DENY, LOGIN],
        "/admin/a?b=c",
        "To let people in who log in, put this before line 10:",
        '- login: ["ada@example.com", "*@example.org"]\n  path: ["/admin/*"]',
    ),
    ([NETWORK], "/", THIS_CLIENT + "add this rule:", "- allow: 192.0.2.1\n  path: /"),
    (FLAGS, "/", THIS_CLIENT + "start the agent with:", "--allow 10.0.0.0/8,192.0.2.1"),
    # What visitors choose must mean nothing else in a configuration.
    ([DENY], "/admin/*", "", ""),
    ([DENY], "/admin/a%0A-%20allow:%20everyone", "", ""),
    ([DENY], "/admin/../b", "", ""),
]


class RefusalTests(SynchronousTestCase):
    def test_line_that_would_let_a_request_in(self) -> None:
        for rules, path, advice, line in CASES:
            with self.subTest(path, rules=rules):
                entry = add_entry(make_store(), f"GET {path}".encode(), b"X-Forwarded-For: 192.0.2.1")
                found = explain_refusal(entry, Rules([make_rule(rule) for rule in rules]))
                self.assertEqual((found.advice, found.line), (advice, line))
