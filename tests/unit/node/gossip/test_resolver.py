"""Tests for :mod:`pico.node.gossip.udp`."""

from __future__ import annotations

from collections.abc import Sequence

import attrs
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.interfaces import IAddress, IHostnameResolver, IHostResolution, IResolutionReceiver
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from pico.node.gossip.messages import Address
from pico.node.gossip.udp import LOOKUP_TIMEOUT, MAX_ADDRESSES, REFRESH_INTERVAL, RETRY_INTERVAL, NameResolver


@implementer(IHostResolution)
@attrs.define
class Resolution:
    name: str

    def cancel(self) -> None:
        raise NotImplementedError


@implementer(IHostnameResolver)
class Resolver:
    def __init__(self) -> None:
        self.waiting: list[tuple[str, IResolutionReceiver]] = []

    def resolveHostName(  # noqa: N802 - Twisted's name
        self,
        resolutionReceiver: IResolutionReceiver,  # noqa: N803 - Twisted's names
        hostName: str,  # noqa: N803
        portNumber: int = 0,  # noqa: N803
        addressTypes: Sequence[type[IAddress]] | None = None,  # noqa: N803
        transportSemantics: str = "TCP",  # noqa: N803
    ) -> IHostResolution:
        resolution = Resolution(hostName)
        resolutionReceiver.resolutionBegan(resolution)
        self.waiting.append((hostName, resolutionReceiver))
        return resolution

    def answer(self, *hosts: str) -> str:
        name, receiver = self.waiting.pop(0)
        for host in hosts:
            kind = IPv6Address if ":" in host else IPv4Address
            receiver.addressResolved(kind("UDP", host, 0))
        receiver.resolutionComplete()
        return name


class NameResolverTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.resolver = Resolver()
        self.seeds = NameResolver(self.clock, self.resolver)
        self.reports: list[list[Address]] = []

    def tearDown(self) -> None:
        self.seeds.stop()
        self.assertEqual(self.clock.getDelayedCalls(), [])
        self.assertEqual(self.flushLoggedErrors(), [])

    def watch(self, *seeds: Address) -> None:
        self.seeds.watch(seeds, lambda found: self.reports.append(list(found)))

    def test_addresses_are_not_looked_up(self) -> None:
        self.watch(("10.0.0.1", 1), ("fd00::1", 2))
        self.assertEqual(self.reports, [[("10.0.0.1", 1), ("fd00::1", 2)]])
        self.assertEqual(self.resolver.waiting, [])

    def test_all_addresses_of_a_name_are_used(self) -> None:
        self.watch(("10.0.0.1", 1), ("name", 2))
        self.resolver.answer("10.0.0.2", "fd00::2", "10.0.0.2")
        self.assertEqual(self.reports[-1], [("10.0.0.1", 1), ("10.0.0.2", 2), ("fd00::2", 2)])

    def test_unresolved_names_are_listed_until_they_have_an_address(self) -> None:
        self.watch(("one", 2), ("two", 2), ("one", 3))
        self.assertEqual(self.seeds.unresolved, ["one", "two"])
        self.resolver.answer("10.0.0.2")
        self.resolver.answer()
        self.assertEqual(self.seeds.unresolved, ["two"])
        self.clock.advance(RETRY_INTERVAL)
        self.resolver.answer("10.0.0.3")
        self.assertEqual(self.seeds.unresolved, [])
        self.clock.advance(REFRESH_INTERVAL)
        self.assertEqual(self.seeds.unresolved, [])

    def test_addresses_count_as_resolved(self) -> None:
        self.watch(("fd00::1", 1))
        self.assertEqual(self.seeds.unresolved, [])

    def test_names_are_looked_up_again(self) -> None:
        self.watch(("name", 2))
        self.resolver.answer("10.0.0.2")
        count = len(self.reports)
        self.clock.advance(REFRESH_INTERVAL)
        self.resolver.answer("10.0.0.2")
        self.assertEqual(len(self.reports), count)
        self.clock.advance(REFRESH_INTERVAL)
        self.resolver.answer("10.0.0.3")
        self.assertEqual(self.reports[-1], [("10.0.0.3", 2)])

    def test_last_addresses_remain_valid_when_a_lookup_fails(self) -> None:
        self.watch(("name", 2))
        self.resolver.answer()
        self.clock.advance(RETRY_INTERVAL)
        self.resolver.answer("10.0.0.2")
        self.clock.advance(REFRESH_INTERVAL)
        self.resolver.answer()
        self.assertEqual(self.reports[-1], [("10.0.0.2", 2)])
        self.assertEqual(self.seeds.resolve("name"), "10.0.0.2")
        self.clock.advance(RETRY_INTERVAL)
        self.assertEqual(len(self.resolver.waiting), 1)

    def test_attempt_after_a_timeout_shares_the_lookup_that_is_still_in_progress(self) -> None:
        self.watch(("name", 2))
        self.clock.advance(LOOKUP_TIMEOUT)
        self.clock.advance(RETRY_INTERVAL)
        self.assertEqual(len(self.resolver.waiting), 1)
        self.assertIsNone(self.seeds.resolve("name"))
        self.resolver.answer("10.0.0.2")
        self.assertEqual(self.seeds.resolve("name"), "10.0.0.2")

    def test_names_of_members_are_resolved_on_demand(self) -> None:
        self.assertIsNone(self.seeds.resolve("member"))
        self.assertIsNone(self.seeds.resolve("member"))
        self.assertEqual(self.resolver.answer("10.0.0.5"), "member")
        self.assertEqual(self.seeds.resolve("member"), "10.0.0.5")
        self.assertEqual(self.resolver.waiting, [])
        self.clock.advance(REFRESH_INTERVAL)
        self.resolver.answer("10.0.0.6")
        self.assertEqual(self.seeds.resolve("member"), "10.0.0.6")

    def test_name_that_cannot_be_encoded_is_unresolved(self) -> None:
        self.watch(("x" * 64, 2))
        self.assertEqual(self.reports[-1], [])

    def test_number_of_addresses_is_limited(self) -> None:
        self.watch(("name", 2))
        self.resolver.answer(*[f"10.0.{high}.{low}" for high in range(4) for low in range(250)])
        self.assertEqual(len(self.reports[-1]), MAX_ADDRESSES)

    def test_results_after_stop_are_ignored(self) -> None:
        self.watch(("name", 2))
        self.seeds.stop()
        count = len(self.reports)
        self.resolver.answer("10.0.0.2")
        self.assertEqual(len(self.reports), count)
