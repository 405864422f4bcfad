"""Tests for :mod:`pico.node.cluster.membership`. ``tests/slow/node/server/test_cluster.py`` tests joining with complete
nodes.
"""

from __future__ import annotations

from pico.base.names import DEFAULT_TENANT, EndpointKey, NodeId
from pico.errors import ConfigError
from pico.node.cluster.local_state import LOAD_SAMPLE_INTERVAL
from pico.node.cluster.published import NodeProperty, Served
from pico.wire.link_handshake import HandshakeFailure, NodeInstance
from tests.unit.node.cluster.membership_case import PORT, MembershipTestCase


class AddressTests(MembershipTestCase):
    def test_configured_address_is_preferred_to_those_of_port_and_machine(self) -> None:
        for advertise, bound, advertised in [
            ("node.example:9", "10.0.0.1", ("node.example", 9)),
            ("", "10.0.0.1", ("10.0.0.1", PORT)),
            ("", "", ("10.9.9.9", PORT)),
            (":9", "", ("10.9.9.9", 9)),
        ]:
            membership = self.make(advertise=advertise)
            self.open(membership, bound, "10.9.9.9")
            self.assertEqual(membership.gossip.member.local.address, advertised)
            membership.close()

    def test_node_with_seeds_needs_an_address(self) -> None:
        membership = self.make(seeds=["b"])
        error = self.assertRaises(ConfigError, self.open, membership)
        self.assertRegex(str(error), "^cluster.gossip.advertise_addr: .*no default route.*to 10.0.0.1:8003$")
        self.assertEqual(self.network.host("a").datagram_ports, {})

    def test_nodes_on_one_machine_need_no_address(self) -> None:
        membership = self.make(seeds=["localhost:8003", "::1"])
        self.assertEqual(self.open(membership), [])
        self.assertEqual(membership.gossip.member.local.address, ("127.0.0.1", PORT))

    def test_first_node_starts_without_an_address_and_warns(self) -> None:
        membership = self.make()
        self.assertIn("cluster.gossip.advertise_addr", "".join(self.open(membership)))
        self.assertEqual(membership.gossip.member.local.address, ("127.0.0.1", PORT))

    def test_malformed_seed_is_refused(self) -> None:
        error = self.assertRaises(ConfigError, self.make, seeds=["b:port"])
        self.assertRegex(str(error), "^cluster.join: .*'b:port'")

    def test_long_node_id_is_refused(self) -> None:
        error = self.assertRaises(ConfigError, self.make, "x" * 129)
        self.assertRegex(str(error), "^cluster.node_id: .* is too long; at most 128 bytes are allowed$")


class PublishTests(MembershipTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.membership = self.make()
        self.open(self.membership, "10.0.0.1")
        self.network.pump()

    def published(self) -> dict[bytes, bytes]:
        return {
            key: value
            for key, _, value in self.membership.gossip.member.local.keys
            if value is not None and not key.startswith(b"\0")
        }

    def test_changes_within_a_turn_are_published_together(self) -> None:
        key = EndpointKey(DEFAULT_TENANT, "e")
        before = self.membership.gossip.member.local.keys.version
        for upstreams in (1, 2, 3):
            self.membership.publish_served(key, Served(upstreams, 0))
        self.membership.publish(NodeProperty.VERSION, "1")
        self.network.pump()
        self.assertEqual(self.published(), {b"/\0e": b"3 0", b"version": b"1"})
        self.assertEqual(self.membership.gossip.member.local.keys.version - before, 2)
        self.membership.publish_served(key, None)
        self.network.pump()
        self.assertEqual(self.published(), {b"version": b"1"})

    def test_facts_are_published_once_the_port_is_bound(self) -> None:
        membership = self.make("b")
        membership.publish(NodeProperty.VERSION, "1")
        self.open(membership, "10.0.0.2")
        self.network.pump()
        keys = membership.gossip.member.local.keys
        self.assertEqual(keys.get(b"version"), b"1")

    def test_load_is_sampled_every_second(self) -> None:
        key = EndpointKey(DEFAULT_TENANT, "e")
        self.membership.publish_served(key, Served(1, 0))
        self.loads[key] = 64
        self.network.advance(LOAD_SAMPLE_INTERVAL * 0.9)
        self.assertEqual(self.published(), {b"/\0e": b"1 0"})
        self.network.advance(LOAD_SAMPLE_INTERVAL * 0.2)
        self.assertEqual(self.published(), {b"/\0e": b"1 64"})

    def test_closed_membership_ignores_calls(self) -> None:
        self.successResultOf(self.membership.close())
        self.membership.publish_served(EndpointKey(DEFAULT_TENANT, "e"), Served(1, 0))
        self.assertIs(self.membership.push_pulls.accept(NodeInstance(NodeId("x"), 1)), HandshakeFailure.DRAINING)
        self.successResultOf(self.membership.leave())
        self.successResultOf(self.membership.close())
        self.network.pump()
        self.assertEqual(self.network.clock.getDelayedCalls(), [])


class UnreachableTests(MembershipTestCase):
    def test_unreachable_node_is_reported_with_its_generation(self) -> None:
        one, other = self.make("a", generation=7), self.make("b", seeds=["a"])
        self.open(one, "10.0.0.1")
        self.open(other, "10.0.0.2")
        self.network.advance(2)
        self.assertEqual(self.silent, [])
        one.close()
        self.network.advance(5)
        self.assertEqual(self.silent, [("a", 7)])
