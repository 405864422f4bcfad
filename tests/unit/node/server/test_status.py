"""Tests for :mod:`pico.node.server.shared`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import attrs
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from pico.base.names import DEFAULT_TENANT, EndpointKey, NodeId, TenantId
from pico.node.cluster.member_table import MemberTable
from pico.node.gossip.state import BecameUnreachable
from pico.node.interfaces import INodeView
from pico.node.server.view import NodeView
from tests.unit.node.cluster.members import joined, member, serves


@attrs.define
class Tunnels:
    found: dict[EndpointKey, list[str]] = attrs.field(factory=dict)

    def endpoints(self) -> Mapping[EndpointKey, int]:
        return {key: len(addresses) for key, addresses in self.found.items()}

    def addresses(self) -> Mapping[EndpointKey, Sequence[str]]:
        return self.found


class NodeViewTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.tunnels = Tunnels()
        self.view = NodeView(NodeId("n"), self.tunnels, MemberTable())

    def test_view_provides_its_interface(self) -> None:
        verifyObject(INodeView, self.view)

    def test_new_node_is_not_ready(self) -> None:
        self.assertIs(self.view.ready, False)
        (node,) = self.view.nodes()
        self.assertEqual((node.id, node.status, node.proxy_addr, node.admin_addr), ("n", "active", "", ""))
        self.assertEqual((node.endpoints, node.upstreams), ({}, 0))
        self.assertEqual((self.view.upstream_endpoints(), self.view.proxy_endpoints()), ({}, {}))

    def test_addresses_are_shown_once_known(self) -> None:
        self.view.proxy_addr, self.view.admin_addr = "192.0.2.1:8000", "192.0.2.1:8002"
        (node,) = self.view.nodes()
        self.assertEqual((node.proxy_addr, node.admin_addr), ("192.0.2.1:8000", "192.0.2.1:8002"))

    def test_endpoints_are_prefixed_with_their_tenant(self) -> None:
        self.tunnels.found = {
            EndpointKey(DEFAULT_TENANT, "e"): ["a:1", "b:2"],
            EndpointKey(TenantId("ours"), "e"): ["c:3"],
            EndpointKey(TenantId("theirs"), "e"): ["d:4", "e:5", "f:6"],
        }
        self.assertEqual(self.view.upstream_endpoints(), {"e": 2, "ours/e": 1, "theirs/e": 3})
        self.assertEqual(
            self.view.proxy_endpoints(),
            {"e": ["a:1", "b:2"], "ours/e": ["c:3"], "theirs/e": ["d:4", "e:5", "f:6"]},
        )
        (node,) = self.view.nodes()
        self.assertEqual((node.endpoints, node.upstreams), ({"e": 2, "ours/e": 1, "theirs/e": 3}, 6))

    def test_status_is_a_snapshot(self) -> None:
        key = EndpointKey(DEFAULT_TENANT, "e")
        self.tunnels.found[key] = ["a:1"]
        before = self.view.proxy_endpoints()
        self.tunnels.found[key].append("b:2")
        self.assertEqual(self.view.proxy_endpoints(), {"e": ["a:1", "b:2"]})
        self.assertEqual(before, {"e": ["a:1"]})


class OthersTests(SynchronousTestCase):
    def test_other_nodes_follow_sorted_by_id(self) -> None:
        table = MemberTable()
        b, a = member("b"), member("a")
        table.take(
            [
                *joined(b, proxy_addr=b"10.0.0.2:8000", admin_addr=b"10.0.0.2:8002"),
                serves(b, "e", value=b"2 0"),
                serves(b, "e", tenant="ours", value=b"3 0"),
                *joined(a, status=b"leaving"),
            ]
        )
        view = NodeView(NodeId("n"), Tunnels(), table)
        own, first, second = view.nodes()
        self.assertEqual((own.id, own.status), ("n", "active"))
        self.assertEqual((first.id, first.status, first.proxy_addr, first.upstreams), ("a", "leaving", "", 0))
        self.assertEqual((second.id, second.status), ("b", "active"))
        self.assertEqual((second.proxy_addr, second.admin_addr), ("10.0.0.2:8000", "10.0.0.2:8002"))
        self.assertEqual(second.endpoints, {"e": 2, "ours/e": 3})
        self.assertEqual(sorted(view.statuses()), ["active", "active", "leaving"])

    def test_only_active_nodes_accept_traffic(self) -> None:
        self.assertFalse(NodeView(NodeId("n"), Tunnels(), MemberTable()).has_active_others)
        table = MemberTable()
        view = NodeView(NodeId("n"), Tunnels(), table)
        self.assertFalse(view.has_active_others)
        a, b = member("a"), member("b")
        table.take(joined(a, status=b"leaving"))
        self.assertFalse(view.has_active_others)
        table.take(joined(b))
        view.leaving = True
        self.assertTrue(view.has_active_others)
        table.take([BecameUnreachable(b)])
        self.assertFalse(view.has_active_others)

    def test_leaving_node_is_shown_as_leaving(self) -> None:
        view = NodeView(NodeId("n"), Tunnels(), MemberTable())
        view.leaving = True
        self.assertEqual([node.status for node in view.nodes()], ["leaving"])
        self.assertEqual(view.statuses(), ["leaving"])
