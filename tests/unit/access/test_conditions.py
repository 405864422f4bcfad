"""Every condition that a rule can have is respected by everything that takes a shortcut."""

from __future__ import annotations

import attrs
from twisted.trial.unittest import SynchronousTestCase

from pico.access.conditions import CONDITIONS
from pico.access.links import CATCH_ALL, LinkTargets
from pico.access.rules import Rules, Verdict, make_rule
from pico.agent.http.route_rules import rules_for
from pico.config.access import CONDITION_NAMES, AccessRule
from pico.config.listener import ListenerConfig

EVERYONE = ("everyone",)
DENY = AccessRule(deny=EVERYONE)

#: The arguments of a request that meets all conditions of the examples.
MEETS = {"method": b"POST", "target": b"/open", "client": "10.0.0.1"}


@attrs.frozen
class Example:
    """One value of a condition.

    :ivar fails: the arguments that make a request fail the condition.
    :ivar streams: whether the condition applies to TCP and UDP clients.
    """

    value: str
    fails: dict
    streams: bool = False


EXAMPLES = {
    "path": Example("/open", {"target": b"/"}),
    "method": Example("POST", {"method": b"GET"}),
    "address": Example("10.0.0.0/8", {"client": "203.0.113.9"}, streams=True),
}


def lines_with(**verb: object) -> list[tuple[AccessRule, Example]]:
    return [(AccessRule(**verb, **{name: (each.value,)}), each) for name, each in EXAMPLES.items()]


class ConditionTests(SynchronousTestCase):
    def test_every_condition_has_a_class_and_an_example(self) -> None:
        self.assertEqual(set(CONDITIONS), set(CONDITION_NAMES))
        self.assertEqual(set(EXAMPLES), set(CONDITION_NAMES))

    def test_decision_for_one_request_is_not_reused_for_a_request_that_fails_the_condition(self) -> None:
        for line, example in lines_with(allow=EVERYONE):
            rules = Rules([make_rule(line)])
            verdicts = [rules.decide(**request).verdict for request in (MEETS, MEETS | example.fails) * 2]
            self.assertEqual(verdicts, [Verdict.ALLOW, Verdict.DENY] * 2, line)

    def test_streams_are_denied_by_conditions_that_need_http(self) -> None:
        for line, example in lines_with(deny=EVERYONE):
            rules = Rules([make_rule(line), make_rule(AccessRule(allow=EVERYONE))])
            self.assertEqual(rules.decide_stream("203.0.113.9").verdict is Verdict.ALLOW, example.streams, line)

    def test_rule_with_a_condition_hides_only_rules_with_that_condition(self) -> None:
        rules = [make_rule(line) for line, _ in lines_with(allow=EVERYONE)]
        for rule in rules:
            self.assertEqual([each for each in (*rules, make_rule(DENY)) if rule.hides(each)], [rule])

    def test_rule_with_a_condition_is_not_the_catch_all_rule_of_links(self) -> None:
        for line, _ in lines_with(password="otter"):
            self.assertNotIn(CATCH_ALL, LinkTargets([make_rule(line)]).paths, line)

    def test_endpoint_whose_first_rule_has_a_condition_is_protected(self) -> None:
        for line, _ in lines_with(allow=EVERYONE):
            self.assertTrue(ListenerConfig(endpoint_id="e", addr="4000", access=(line, DENY)).is_protected, line)

    def test_rule_with_a_condition_does_not_make_every_file_of_a_folder_public(self) -> None:
        for line, _ in lines_with(allow=EVERYONE):
            self.assertIs(rules_for([make_rule(line)], "/")[-1].verdict, Verdict.DENY, line)

    def test_description_of_a_rule_shows_the_condition(self) -> None:
        for line, example in (*lines_with(allow=EVERYONE), *lines_with(password="otter")):
            self.assertIn(example.value, str(make_rule(line)))
