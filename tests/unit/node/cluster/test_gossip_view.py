"""Tests for :mod:`pico.node.cluster.metrics`."""

from __future__ import annotations

from zope.interface.verify import verifyObject

from pico.base.names import DEFAULT_TENANT, EndpointKey, NodeId, TenantId
from pico.node.cluster.metrics import GossipView
from pico.node.cluster.published import NodeProperty, Served
from pico.node.interfaces import IGossipView
from tests.unit.node.cluster.membership_case import MembershipTestCase


class GossipViewTests(MembershipTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.one, self.other = self.make("a", generation=7), self.make("b", seeds=["a"])
        self.open(self.one, "10.0.0.1")
        self.open(self.other, "10.0.0.2")
        self.one.publish(NodeProperty.VERSION, "1")
        self.one.publish_served(EndpointKey(DEFAULT_TENANT, "e"), Served(1, 0))
        self.network.advance(2)
        self.one.publish_served(EndpointKey(DEFAULT_TENANT, "e"), None)
        self.network.advance(2)
        self.view = GossipView(self.other, clock=self.network.host("b"), forget=60.0)

    def test_view_provides_its_interface(self) -> None:
        self.assertTrue(verifyObject(IGossipView, self.view))

    def test_members_are_listed_with_their_state(self) -> None:
        own, a = self.view.members()
        self.assertEqual((own.id, own.addr, own.status), ("b", "10.0.0.2:8003", "active"))
        self.assertEqual((own.since, own.forgotten_in), (None, None))
        self.assertEqual((a.id, a.addr, a.generation, a.status, a.deleted), ("a", "10.0.0.1:8003", 7, "active", 1))
        self.assertEqual(a.keys, 1)
        assert a.changed is not None and a.since is not None
        self.assertLess(abs(a.changed - 2.0), 0.5)
        self.assertLess(abs(a.since - 4.0), 0.5)
        self.assertIsNone(a.forgotten_in)

    def test_unreachable_member_shows_when_it_is_removed(self) -> None:
        self.one.close()
        self.network.advance(10)
        _, a = self.view.members()
        self.assertEqual(a.status, "unreachable")
        assert a.forgotten_in is not None and a.since is not None
        self.assertAlmostEqual(a.forgotten_in + a.since, 60.0)

    def test_published_and_deleted_keys_are_listed(self) -> None:
        keys = self.view.keys(NodeId("a"))
        assert keys is not None
        shown = {key.key: (key.value, key.internal) for key in keys}
        self.assertEqual(shown["version"], ("1", False))
        self.assertEqual(shown["endpoint:e"], (None, False))
        self.one.publish_served(EndpointKey(TenantId("t"), "e"), Served(2, 0))
        self.one.gossip.put(b"new\xff", b"\xff")
        self.network.advance(2)
        shown = {key.key: (key.value, key.internal) for key in self.view.keys(NodeId("a")) or ()}
        self.assertEqual(shown["endpoint:t/e"], ("2 0", False))
        self.assertEqual(shown["new\\xff"], ("\\xff", False))
        self.assertIsNone(self.view.keys(NodeId("x")))

    def test_view_is_empty_before_the_port_is_bound(self) -> None:
        view = GossipView(self.make("c"), clock=self.network.host("c"), forget=60.0)
        self.assertEqual(view.members(), [])
        self.assertIsNone(view.keys(NodeId("c")))

    def test_restarted_node_is_reported_with_its_generations(self) -> None:
        self.over.clear()
        self.one.close()
        again = self.make("a", generation=9)
        self.open(again, "10.0.0.1")
        self.network.advance(10)
        self.assertEqual([each for each in self.over if each[0] == "a"], [("a", 8), ("a", 9)])
