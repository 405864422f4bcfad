"""The tables of revoked subjects and of seen tokens."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.node.facts import NEVER, Facts, Period
from pico.node.interfaces import SeenToken
from pico.node.tokens.revocations import Revocations, Subject, agree_on_time
from pico.node.tokens.seen import SeenTokens

BOB = Subject("acme", "bob")


class RevocationsTests(SynchronousTestCase):
    def setUp(self):
        self.facts = Facts(lambda: 1000, max_facts=2)
        self.revocations = Revocations(self.facts)

    def revoke(self, subject, cutoff):
        self.facts.learn({subject.key: Period(cutoff, NEVER)})
        return self.revocations.version

    def test_revocation_covers_earlier_tokens_and_tokens_without_a_time(self) -> None:
        self.revoke(BOB, 100)
        self.assertEqual([self.revocations.covers(BOB, at) for at in (None, 0, 99.9, 100)], [True, True, True, False])
        self.assertFalse(self.revocations.covers(Subject("", "bob"), None))

    def test_earlier_revocation_does_not_replace_a_later_one(self) -> None:
        self.assertEqual([self.revoke(BOB, at) for at in (100, 50, 100, 101)], [1, 1, 1, 2])
        self.assertEqual(self.revocations.cutoffs, {BOB: 101})

    def test_revocations_are_never_evicted(self) -> None:
        for name in "abcde":
            self.revoke(Subject("acme", name), 100)
        self.assertEqual([subject.name for subject in self.revocations.cutoffs], list("abcde"))


class AgreedTimeTests(SynchronousTestCase):
    def test_time_is_that_of_the_majority_and_a_tie_is_uncertain(self):
        for nodes, client, expected in (
            ({"a": 1000}, None, (1000, {}, True)),
            ({"a": 1000}, 1020, (1020, {}, True)),
            ({"a": 1000}, 5, (1000, {"": -995}, True)),
            ({"a": 1000}, 2000, (1000, {"": 1000}, False)),
            ({"a": 1000, "b": 1010, "c": 700}, None, (1010, {"c": -300}, True)),
            ({"a": 1000, "b": 1000, "c": 9000}, None, (1000, {"c": 8000}, True)),
            ({"a": 1000, "b": 9000}, None, (1000, {"b": 8000}, False)),
            ({"a": 1000, "b": 5}, 1000, (1000, {"b": -995}, True)),
            ({"a": 1000, "b": 5}, 5, (5, {"a": 995}, False)),
        ):
            self.assertEqual(agree_on_time(nodes, client, 30), expected, (nodes, client))


class SeenTokensTests(SynchronousTestCase):
    def test_tenant_with_many_tokens_evicts_only_its_own(self) -> None:
        seen = SeenTokens(3)
        for tenant, subject in (("small", "a"), ("big", "b"), ("big", "c"), ("big", "d"), ("big", "d")):
            seen.add(SeenToken(tenant, subject, "", (), None, None))
        self.assertEqual(sorted(token.subject for token in seen), ["a", "c", "d"])
