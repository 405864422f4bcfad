"""Tests for :mod:`pico.node.upstream.protection`."""

from __future__ import annotations

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import EndpointKey, TenantId
from pico.errors import RequestError
from pico.net.deadlines import Deadlines
from pico.node.cluster.member_table import EndpointChanges
from pico.node.facts import MAX_FACTS, Facts
from pico.node.upstream.admission import ConnectingAgent
from pico.node.upstream.protection import HOLD, Protection
from pico.node.upstream.registry import Registry
from pico.testing import StaticMembers


def keys(tenant: str, count: int) -> list[EndpointKey]:
    return [EndpointKey(TenantId(tenant), str(number)) for number in range(count)]


class ProtectionTests(SynchronousTestCase):
    """Agents with access rules were at another node, and are gone."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.registry = Registry(self.clock)
        facts = Facts(self.clock.seconds)
        self.protection = Protection(self.registry, StaticMembers(), facts, Deadlines(self.clock), self.clock.seconds)

    def lose(self, *lost: EndpointKey) -> None:
        self.protection.update(EndpointChanges(served=[*lost], rules=[*lost]))

    def test_each_endpoint_is_released_after_its_time(self) -> None:
        first, second = keys("", 2)
        self.lose(first)
        self.clock.advance(HOLD / 2)
        self.lose(second)
        self.protection.update(EndpointChanges(lost=[first]))
        for expected in ({second}, set()):
            self.clock.advance(HOLD / 2 + 1)
            self.assertEqual(self.registry.protected, expected)

    def test_tenant_with_too_many_endpoints_gets_no_new_agents_without_rules(self) -> None:
        ours, theirs = keys("ours", 2), keys("theirs", MAX_FACTS + 1)
        self.lose(*ours)
        for key in theirs:
            self.lose(key)
        self.assertEqual(self.registry.protected, {*ours, *theirs[1:]})
        self.assertRaises(RequestError, self.protection.check_agent_without_rules, theirs[0], ConnectingAgent(""))
        self.protection.check_agent_without_rules(ours[0], ConnectingAgent(""))

    def test_endpoints_without_rules_are_not_remembered(self) -> None:
        self.protection.update(EndpointChanges(served=keys("", 2), lost=keys("", 2)))
        self.assertEqual((self.registry.protected, self.clock.getDelayedCalls()), (set(), []))
