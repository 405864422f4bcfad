"""Tests for :mod:`pico.node.upstream.registry`."""

from __future__ import annotations

import random

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import ACCESS, DEFAULT_TENANT, EndpointKey, TenantId
from pico.node.upstream.registry import Registry
from pico.node.upstream.tunnel import TunnelUpstream
from tests.unit.node.upstream.tunnels import load, make_upstream

KEY = EndpointKey(DEFAULT_TENANT, "e")
OURS, THEIRS = TenantId("ours"), TenantId("theirs")


class RegistryTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.registry = Registry(self.clock)

    def add(self, *upstreams: TunnelUpstream) -> None:
        for upstream in upstreams:
            self.registry.add(upstream)

    def test_empty_registry(self) -> None:
        self.assertIsNone(self.registry.choose(KEY, ()))
        self.registry.remove(make_upstream())
        self.assertEqual((len(self.registry), list(self.registry)), (0, []))
        self.assertEqual((self.registry.endpoints(), self.registry.addresses()), ({}, {}))

    def test_tunnel_can_be_chosen_until_it_is_removed(self) -> None:
        only = make_upstream()
        self.add(only)
        self.assertIs(self.registry.choose(KEY, ()), only)
        self.assertIsNone(self.registry.choose(EndpointKey(DEFAULT_TENANT, "E"), ()))
        self.registry.remove(only)
        self.registry.remove(only)
        self.assertIsNone(self.registry.choose(KEY, ()))
        self.assertEqual((len(self.registry), self.registry.endpoints()), (0, {}))

    def test_removing_an_unknown_tunnel_changes_nothing(self) -> None:
        only = make_upstream()
        self.add(only)
        self.registry.remove(make_upstream())
        self.assertEqual(list(self.registry), [only])

    def test_tunnel_that_failed_a_request_is_not_chosen_again_for_it(self) -> None:
        one, two = make_upstream(), make_upstream()
        self.add(one)
        self.assertIsNone(self.registry.choose(KEY, (one,)))
        self.add(two)
        self.assertIs(self.registry.choose(KEY, (one,)), two)
        self.assertIsNone(self.registry.choose(KEY, (one, two)))

    def test_tunnels_take_turns_in_order_when_one_is_removed(self) -> None:
        for chosen in range(4):
            for gone in range(4):
                self.registry = Registry(self.clock)
                upstreams = [make_upstream() for _ in range(4)]
                self.add(*upstreams)
                for _ in range(chosen):
                    self.registry.choose(KEY, ())
                following = [upstreams[(chosen + step) % 4] for step in range(4)]
                self.registry.remove(upstreams[gone])
                following.remove(upstreams[gone])
                self.assertEqual([self.registry.choose(KEY, ()) for _ in range(3)], following, (chosen, gone))

    def test_agents_without_access_rules_get_nothing_beside_those_with_some(self) -> None:
        plain, ruled = make_upstream(), make_upstream(capabilities=(ACCESS,))
        for order in ((plain, ruled), (ruled, plain)):
            self.registry = Registry(self.clock)
            self.add(*order)
            self.assertEqual({self.registry.choose(KEY, ()) for _ in range(4)}, {ruled})
            self.assertIsNone(self.registry.choose(KEY, (ruled,)))
            self.assertEqual((self.registry.tunnels(KEY), self.registry.without_rules(KEY)), ([ruled], [plain]))
            self.assertEqual((self.registry.has_rules(KEY), set(self.registry)), (True, {*order}))
            served = self.registry.served(KEY)
            assert served is not None
            self.assertEqual((served.tunnels, served.rules), (1, True))
            self.registry.remove(ruled)
            self.assertIsNone(self.registry.choose(KEY, ()))
            self.assertEqual((self.registry.served(KEY), self.registry.endpoints()), (None, {}))
            self.registry.release(KEY)
            self.assertIs(self.registry.choose(KEY, ()), plain)
            self.assertFalse(self.registry.has_rules(KEY))
            self.registry.remove(plain)
            self.assertEqual((len(self.registry), self.registry.endpoints()), (0, {}))

    def test_agent_without_access_rules_can_leave_first(self) -> None:
        plain, ruled = make_upstream(), make_upstream(capabilities=(ACCESS,))
        self.add(plain, ruled, plain)
        self.registry.remove(plain)
        self.assertEqual((list(self.registry), len(self.registry)), ([ruled], 1))

    def test_each_endpoint_has_its_own_turns(self) -> None:
        ours = [make_upstream(tenant=OURS) for _ in range(2)]
        theirs = [make_upstream(tenant=THEIRS) for _ in range(2)]
        self.add(*ours, *theirs)
        for _ in range(2):
            self.assertIs(self.registry.choose(EndpointKey(OURS, "e"), ()), ours[0])
            self.assertIs(self.registry.choose(EndpointKey(THEIRS, "e"), ()), theirs[0])
            self.assertIs(self.registry.choose(EndpointKey(OURS, "e"), ()), ours[1])
            self.assertIs(self.registry.choose(EndpointKey(THEIRS, "e"), ()), theirs[1])

    def test_failed_tunnel_is_avoided_while_others_are_available(self) -> None:
        bad, good = make_upstream(), make_upstream()
        load(good, 5)
        self.add(bad, good)
        bad.avoid_until = 1.0
        self.assertIs(self.registry.choose(KEY, ()), good)
        self.assertIs(self.registry.choose(KEY, (good,)), bad)
        self.clock.advance(1)
        self.assertIs(self.registry.choose(KEY, ()), bad)

    def test_only_tunnels_of_the_endpoint_are_blamed(self) -> None:
        one, two = make_upstream(), make_upstream()
        one.number, two.number = 1, 2
        self.add(one, two)
        self.registry.report_failed(EndpointKey(OURS, "e"), [1, 2])
        self.registry.report_failed(KEY, [2])
        self.assertEqual([each.is_avoided(0.0) for each in (one, two)], [False, True])

    def test_tenants_have_separate_endpoints(self) -> None:
        ours, theirs = make_upstream(tenant=OURS), make_upstream(tenant=THEIRS)
        self.add(ours, theirs)
        self.assertIs(self.registry.choose(EndpointKey(OURS, "e"), ()), ours)
        self.assertIs(self.registry.choose(EndpointKey(THEIRS, "e"), ()), theirs)
        self.assertIsNone(self.registry.choose(KEY, ()))
        self.assertIsNone(self.registry.choose(EndpointKey(OURS, "e"), (ours,)))
        self.registry.remove(ours)
        self.assertIsNone(self.registry.choose(EndpointKey(OURS, "e"), ()))
        self.assertIs(self.registry.choose(EndpointKey(THEIRS, "e"), ()), theirs)

    def test_counts_and_addresses_by_endpoint(self) -> None:
        self.add(
            make_upstream(address="192.0.2.1:1"),
            make_upstream(address="192.0.2.2:2"),
            make_upstream(endpoint="f", address="192.0.2.1:3"),
            make_upstream(tenant=OURS, address="192.0.2.3:4"),
        )
        others = EndpointKey(DEFAULT_TENANT, "f"), EndpointKey(OURS, "e")
        self.assertEqual(self.registry.endpoints(), {KEY: 2, others[0]: 1, others[1]: 1})
        self.assertEqual(
            self.registry.addresses(),
            {KEY: ["192.0.2.1:1", "192.0.2.2:2"], others[0]: ["192.0.2.1:3"], others[1]: ["192.0.2.3:4"]},
        )
        self.assertEqual(len(self.registry), 4)

    def test_registry_matches_its_tunnels_after_random_changes(self) -> None:
        rng = random.Random(1)
        here: list[TunnelUpstream] = []
        for _ in range(300):
            if here and rng.random() < 0.5:
                gone = here.pop(rng.randrange(len(here)))
                self.registry.remove(gone)
            else:
                here.append(make_upstream(endpoint=rng.choice("ab"), tenant=rng.choice((OURS, THEIRS))))
                self.registry.add(here[-1])
            counts = self.registry.endpoints()
            self.assertEqual((len(self.registry), sum(counts.values())), (len(here), len(here)))
            self.assertCountEqual(list(self.registry), here)
            for key in counts:
                mine = [each for each in here if each.key == key]
                self.assertCountEqual([self.registry.choose(key, ()) for _ in mine], mine)

    def test_tunnel_with_fewest_requests_in_flight_is_chosen(self) -> None:
        for loads, turn, tried, chosen in (
            ([3, 1, 2], 0, (), 1),
            ([1, 1, 1], 0, (), 0),
            ([1, 1, 1], 2, (), 2),
            ([0, 1, 0], 1, (), 2),
            ([0, 5], 0, (0,), 1),
            ([0, 0], 0, (0, 1), None),
        ):
            with self.subTest(loads=loads, turn=turn, tried=tried):
                self.registry = Registry(self.clock)
                upstreams = [make_upstream() for _ in loads]
                self.add(*upstreams)
                for _ in range(turn):
                    self.registry.choose(KEY, ())
                for upstream, in_flight in zip(upstreams, loads, strict=True):
                    upstream.in_flight = in_flight
                found = self.registry.choose(KEY, [upstreams[index] for index in tried])
                self.assertIs(found, upstreams[chosen] if chosen is not None else None)
