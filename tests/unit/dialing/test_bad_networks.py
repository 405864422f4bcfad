"""Agents on networks where an address stalls, or where data costs money."""

from __future__ import annotations

from operator import methodcaller

from twisted.internet.address import IPv4Address
from twisted.trial.unittest import SynchronousTestCase

from pico.aio.dialer import DialSettings
from pico.aio.endpoint import Listener
from pico.config.addresses import parse_node_url
from pico.dialing.core import TunnelPlan, refusal_delays
from pico.net.attempts import AddressOrder
from pico.testing import MemoryNetwork
from pico.tunnel.handshake import DialError
from pico.tunnel.session import TunnelSettings
from pico.wire.backoff import Backoff, ReconnectPolicy
from tests.unit.aio.event_loop import AsyncTestCase
from tests.unit.dialing.memory_node import Node, RecordingUser, make_dialer

DAY = 86_400.0
PORTAL = b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nLog in"


class Resolver:
    """Resolves every name to the same hosts."""

    def __init__(self, *hosts):
        self._hosts = hosts

    def resolveHostName(self, receiver, name, port=0, **options):  # noqa: N802 - Twisted's name
        for host in self._hosts:
            receiver.addressResolved(IPv4Address("TCP", host.address, port))
        receiver.resolutionComplete()


class AddressTests(SynchronousTestCase):
    def test_failed_addresses_come_last_and_their_family_stays_behind(self):
        order, addresses = AddressOrder(), ["::1", "::2", "10.0.0.1"]
        for address, worked, expected in (
            ("::1", False, ["10.0.0.1", "::2", "::1"]),
            ("10.0.0.1", True, ["10.0.0.1", "::1", "::2"]),
            ("10.0.0.1", False, ["::1", "::2", "10.0.0.1"]),
            ("::1", False, ["::2", "10.0.0.1", "::1"]),
        ):
            order.record(address, worked=worked)
            self.assertEqual(sorted(addresses, key=order.rank), expected)

    def test_each_failed_handshake_is_followed_by_an_attempt_at_another_address(self):
        network = MemoryNetwork()
        hosts = [network.host(f"node-{number}") for number in range(8)]
        nodes = [Node(host, network.clock, PORTAL if number % 2 else None) for number, host in enumerate(hosts)]
        network.host("agent").installNameResolver(Resolver(*hosts))
        dialer, _ = make_dialer(network, timeout=1.0)
        for _ in nodes:
            dialled = dialer.dial("e", RecordingUser())
            network.advance(1.1)
            self.failureResultOf(dialled, DialError)
        self.assertEqual([len(node.requests) for node in nodes], [1] * 8)


class AsyncAddressTests(AsyncTestCase):
    def test_one_request_tries_the_addresses_until_a_node_responds(self):
        silent, portal, node = (self.node(name) for name in ("silent", "portal", "node"))
        silent.answers, portal.answers = [None], [PORTAL]
        self.loop.names["fleet"] = ["silent", "portal", "node"]

        async def connect():
            async with Listener("e", DialSettings([parse_node_url("http://fleet:8001")])):
                return [len(each.requests) for each in (silent, portal, node)]

        self.assertEqual(self.run_async(connect()), [1, 1, 1])


class MeteredLineTests(SynchronousTestCase):
    def test_agent_names_only_an_interval_that_is_longer_than_the_default(self):
        for interval, expected in ((0, []), (5, []), (119.5, [b"120"])):
            network = MemoryNetwork()
            node = Node(network.host("node"), network.clock)
            make_dialer(network, tunnel=TunnelSettings(keepalive_interval=interval))[0].dial("e", RecordingUser())
            network.pump()
            named = [each.value for each in node.requests[0].headers if each.name == b"x-pico-keepalive"]
            self.assertEqual(named, expected)

    def test_refused_agent_makes_one_connection_for_at_least_45_pings_of_an_idle_agent(self):
        for interval in (5, 120):
            for joined, connections in ((False, 1), (True, 4)):
                for status in (401, 429):
                    plan = TunnelPlan(ReconnectPolicy(Backoff()), refusal_delays(interval, joined=joined))
                    times = [0.0]
                    while times[-1] < 2 * DAY:
                        times.append(times[-1] + plan.failed(status, 0.0, times[-1], 0.0))
                    second_day = [each for each in times if DAY <= each < 2 * DAY]
                    self.assertLessEqual(45 * connections * len(second_day), DAY / interval)

    def test_page_of_a_portal_does_not_prolong_the_delay(self):
        plan, usual = (
            TunnelPlan(ReconnectPolicy(Backoff()), refusal_delays(120, joined=True)),
            ReconnectPolicy(Backoff()),
        )
        for now in (0, DAY):
            self.assertEqual(plan.failed(403, 0.0, now, 0.0, is_from_node=False), usual.after_refusal(403, 0.0, 0.0))

    def test_delays_are_short_again_after_a_connection_or_an_outage(self):
        for recover in (methodcaller("connected", "n", (), DAY, 0.0), methodcaller("failed", None, 0.0, DAY, 0.0)):
            plan = TunnelPlan(ReconnectPolicy(Backoff()), refusal_delays(5, joined=False))
            self.assertEqual(
                [plan.failed(401, 0.0, now, 0.0) for now in (0, 60, 120, 240, 480)], [60, 60, 120, 240, 300]
            )
            recover(plan)
            self.assertEqual(plan.failed(401, 0.0, DAY, 0.0), 60)
