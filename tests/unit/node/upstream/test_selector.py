"""Tests for :mod:`pico.node.upstream.registry`."""

from __future__ import annotations

import random
from collections.abc import Sequence
from math import inf

import attrs
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from pico.base.names import ACCESS, DEFAULT_TENANT, EndpointKey, NodeId, TenantId
from pico.net.deadlines import Deadlines
from pico.node.cluster.handshake import Credentials, NodeDialer
from pico.node.cluster.link_client import LinkSettings
from pico.node.cluster.member_table import EndpointLocation
from pico.node.cluster.remote import RemoteUpstream, RemoteUpstreams
from pico.node.interfaces import ISelector
from pico.node.proxy.headers import header_rule
from pico.node.upstream.registry import Registry, Selector
from pico.node.upstream.tunnel import TunnelUpstream
from pico.testing import MemoryNetwork, StaticMembers
from pico.tunnel.stream_pool import StreamPoolSettings
from pico.wire.http1.headers import HeaderCache
from pico.wire.link_handshake import NodeInstance
from tests.unit.node.upstream.tunnels import Waiter, load, make_upstream

KEY = EndpointKey(DEFAULT_TENANT, "e")

#: No upstream.
NOWHERE = ""


@attrs.frozen
class Local:
    """A tunnel here."""

    busy: int = 0
    avoided: bool = False
    protocol: str = ""
    owner: str = ""
    rules: bool = False


@attrs.frozen
class Remote:
    """A node with tunnels."""

    load: int = 0
    upstreams: int = 1
    leaving: bool = False
    avoided: bool = False
    protocol: str = ""
    owner: str = ""
    rules: bool = False


class SelectorFixture:
    """A selector, tunnels of its node "l0", "l1", ... and other nodes "r0", "r1", ..."""

    def __init__(self, locals_: Sequence[Local], remotes: Sequence[Remote], preference: float = 2.0) -> None:
        self.clock = Clock()
        self.network = MemoryNetwork(self.clock)
        self.members = StaticMembers()
        self.registry = Registry(self.clock)
        self.names: dict[object, str] = {}
        own = Credentials(NodeInstance(NodeId("own"), 1))
        host = self.network.host("own")
        self.remotes = RemoteUpstreams(
            self.members,
            bandwidth_of=lambda tenant: None,
            dialer=NodeDialer(own, reactor=host, clock=host, timeout=3.0),
            deadlines=Deadlines(host),
            rng=random.Random(1),
            cache=HeaderCache(header_rule),
            links=LinkSettings(),
            stream_pool=StreamPoolSettings(),
        )
        for number, local in enumerate(locals_):
            tunnel = make_upstream(capabilities=(local.protocol, ACCESS if local.rules else ""))
            tunnel.owner = local.owner
            load(tunnel, local.busy)
            tunnel.avoid_until = inf if local.avoided else 0.0
            self.registry.add(tunnel)
            self.names[tunnel] = f"l{number}"
        self.hold(KEY, remotes)
        for number, (upstream, remote) in enumerate(zip(self.remotes.of(KEY), remotes, strict=True)):
            if remote.avoided:
                upstream.failed()
            self.names[upstream] = f"r{number}"
        self.selector = Selector(self.registry, self.remotes, clock=self.clock, local_preference=preference)

    def hold(self, key: EndpointKey, remotes: Sequence[Remote]) -> None:
        for number in range(len(remotes)):
            self.network.host(f"r{number}")
        locations = [
            EndpointLocation(
                NodeInstance(NodeId(f"r{number}"), 1),
                f"r{number}",
                8003,
                each.upstreams,
                each.load,
                each.leaving,
                protocol=each.protocol,
                owner=each.owner,
                rules=each.rules,
            )
            for number, each in enumerate(remotes)
        ]
        self.members.hold(key, *locations)

    def choose(self, *tried: str) -> str:
        by_name = {name: upstream for upstream, name in self.names.items()}
        chosen = self.selector.choose(KEY, [by_name[name] for name in tried])
        return self.names[chosen] if chosen is not None else NOWHERE


class SelectorTests(SynchronousTestCase):
    def test_selector_provides_its_interface(self) -> None:
        fixture = SelectorFixture([Local()], [Remote()])
        verifyObject(ISelector, fixture.selector)
        for upstream in fixture.names:
            self.assertIsInstance(upstream, TunnelUpstream | RemoteUpstream)

    def test_selection_by_load_avoidance_and_draining(self) -> None:
        for locals_, remotes, tried, chosen in [
            # Only agents with access rules, if there are any, however busy they are.
            ([Local(50, rules=True)], [Remote()], [], "l0"),
            ([Local(rules=True)], [Remote()], ["l0"], NOWHERE),
            ([Local()], [Remote(50, rules=True)], [], "r0"),
            ([Local()], [Remote(rules=True)], ["r0"], NOWHERE),
            ([Local(9, rules=True)], [Remote(rules=True)], [], "r0"),
            # No upstream, or one.
            ([], [], [], NOWHERE),
            ([Local()], [], [], "l0"),
            ([], [Remote()], [], "r0"),
            ([Local(50)], [], [], "l0"),
            # The local tunnel, unless it is more than twice as busy as the remote one plus the hop.
            ([Local()], [Remote()], [], "l0"),
            ([Local(1)], [Remote()], [], "l0"),
            ([Local(1), Local(1)], [Remote(), Remote()], [], "l0"),
            ([Local(8)], [Remote()], [], "l0"),
            ([Local(9)], [Remote()], [], "r0"),
            ([Local(28)], [Remote(10)], [], "l0"),
            ([Local(29)], [Remote(10)], [], "r0"),
            # The least busy local tunnel counts.
            ([Local(9), Local(2)], [Remote()], [], "l1"),
            # A node's load is divided by its tunnels.
            ([Local(19)], [Remote(10, upstreams=2)], [], "r0"),
            ([Local(18)], [Remote(10, upstreams=2)], [], "l0"),
            # Of several nodes the least busy one.
            ([], [Remote(3), Remote(1), Remote(2)], [], "r1"),
            ([], [Remote(3), Remote(8, upstreams=4)], [], "r1"),
            # A draining node comes last.
            ([], [Remote(0, leaving=True), Remote(50)], [], "r1"),
            ([], [Remote(0, leaving=True)], [], "r0"),
            ([Local(50)], [Remote(leaving=True)], [], "l0"),
            # Upstreams that have just failed come after that.
            ([], [Remote(avoided=True), Remote(50)], [], "r1"),
            ([], [Remote(avoided=True), Remote(50, leaving=True)], [], "r1"),
            ([], [Remote(avoided=True)], [], "r0"),
            ([Local(50)], [Remote(avoided=True)], [], "l0"),
            ([Local(avoided=True)], [Remote(50)], [], "r0"),
            ([Local(avoided=True)], [Remote(50, leaving=True)], [], "r0"),
            ([Local(avoided=True), Local(5)], [Remote()], [], "l1"),
            ([Local(avoided=True)], [Remote(avoided=True)], [], "l0"),
            # Upstreams that failed this request are not chosen again ...
            ([Local()], [Remote()], ["l0"], "r0"),
            ([Local(50)], [Remote()], ["r0"], "l0"),
            ([Local()], [Remote()], ["l0", "r0"], NOWHERE),
            ([], [Remote(), Remote(5)], ["r0"], "r1"),
            # ... except a node with more tunnels than have failed.
            ([], [Remote(upstreams=2)], ["r0"], "r0"),
            ([], [Remote(upstreams=2)], ["r0", "r0"], NOWHERE),
            ([], [Remote(upstreams=2, avoided=True)], ["r0"], NOWHERE),
        ]:
            fixture = SelectorFixture(locals_, remotes)
            self.assertEqual(fixture.choose(*tried), chosen, (locals_, remotes, tried))

    def test_protocol_of_an_endpoint_is_known_wherever_it_is_served(self) -> None:
        for locals_, remotes, protocol in [
            ([], [], None),
            ([Local()], [], ""),
            ([Local(protocol="tcp")], [Remote(protocol="tls")], "tcp"),
            ([], [Remote(protocol="tls"), Remote()], "tls"),
        ]:
            self.assertEqual(SelectorFixture(locals_, remotes).selector.protocol(KEY), protocol)

    def test_owner_of_an_endpoint_is_known_wherever_it_is_served(self) -> None:
        for locals_, remotes, owner in [
            ([], [], None),
            ([Local(owner="a")], [Remote(owner="b")], "a"),
            ([], [Remote(owner="b"), Remote()], "b"),
        ]:
            selector = SelectorFixture(locals_, remotes).selector
            self.assertEqual(selector.owner(KEY), owner)
            self.assertEqual(selector.owner(EndpointKey(TenantId("acme"), "e")), "acme")

    def test_local_preference_is_the_factor_by_which_a_local_tunnel_may_be_busier(self) -> None:
        for preference, busy, chosen in [(1.0, 14, "l0"), (1.0, 15, "r0"), (3.0, 42, "l0"), (3.0, 43, "r0")]:
            fixture = SelectorFixture([Local(busy)], [Remote(10)], preference)
            self.assertEqual(fixture.choose(), chosen, (preference, busy))

    def test_equal_nodes_take_turns(self) -> None:
        for others in (0, 1, 2, 3):
            fixture = SelectorFixture([], [Remote()] * 3)
            other = EndpointKey(DEFAULT_TENANT, "other")
            fixture.hold(other, [Remote()] * others)
            chosen = []
            for _ in range(6):
                chosen.append(fixture.choose())
                fixture.selector.choose(other, ())
            self.assertEqual(chosen, ["r0", "r1", "r2"] * 2, others)

    def test_own_requests_in_flight_count_at_once(self) -> None:
        fixture = SelectorFixture([], [Remote(1), Remote(1)])
        first = fixture.remotes.of(KEY)[0]
        waiters = [Waiter(), Waiter()]
        for waiter in waiters:
            first.acquire(waiter, True)
        self.assertEqual([fixture.choose(), fixture.choose()], ["r1", "r1"])
        first.cancel(waiters[0])
        self.assertEqual(sorted([fixture.choose(), fixture.choose()]), ["r0", "r1"])

    def test_failed_upstream_is_avoided_for_a_second(self) -> None:
        fixture = SelectorFixture([], [Remote(avoided=True), Remote(50)])
        self.assertEqual(fixture.choose(), "r1")
        fixture.clock.advance(0.9)
        self.assertEqual(fixture.choose(), "r1")
        fixture.clock.advance(0.1)
        self.assertEqual(fixture.choose(), "r0")
