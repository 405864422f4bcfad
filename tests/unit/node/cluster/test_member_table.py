"""Tests for :mod:`pico.node.cluster.member_table`."""

from __future__ import annotations

from collections.abc import Callable

from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import EndpointKey, NodeId
from pico.node.cluster.member_table import EndpointLocation, MemberTable, Status
from pico.node.cluster.published import NodeProperty
from pico.node.facts import FactKey, FactKind
from pico.node.gossip.state import (
    BecameReachable,
    BecameUnreachable,
    Changed,
    Event,
    FarBehind,
    Joined,
    Left,
    Peer,
    Removed,
)
from pico.wire.link_handshake import NodeInstance
from tests.unit.node.cluster.members import E, joined, key_of, member, serves

F = key_of("f")

A, B = NodeId("a"), NodeId("b")


class TableTestCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.table = MemberTable()
        self.a = member("a")
        self.b = member("b", host="b.example", port=9)

    def take(self, *events: Event) -> None:
        self.table.take(events)

    def locations(self, key: EndpointKey = E) -> list[str]:
        return [location.peer.id for location in self.table.locations(key)]

    def status(self, node: NodeId = A) -> Status | None:
        entry = self.table.find(node)
        return entry.status if entry is not None else None


class ProcessTests(TableTestCase):
    def test_other_process_of_this_node_is_located_at_its_own_ports(self) -> None:
        self.table.own_tag = "tag"
        for value, address in (
            (b"tag 1 2", ("127.0.0.1", 1, 2)),
            (b"other 1 2", ("10.0.0.1", 8003, 0)),
            (b"tag", ("10.0.0.1", 8003, 0)),
            (b"tag 1 x", ("10.0.0.1", 8003, 0)),
            (b"tag 1 65536", ("10.0.0.1", 8003, 0)),
            (b"tag 1 2 3", ("10.0.0.1", 8003, 0)),
            ("tag 1 \u00b2".encode(), ("10.0.0.1", 8003, 0)),
        ):
            self.take(*joined(self.a, process=value), serves(self.a, "e"))
            entry = self.table.find(A)
            self.assertEqual((entry.host, entry.port, entry.udp_port), address, value)
            self.assertEqual(self.table.locations(E)[0].port, address[1])

    def test_node_with_a_single_process_has_no_others(self) -> None:
        self.take(*joined(self.a, process=b" 1 2"))
        entry = self.table.find(A)
        self.assertEqual((entry.host, entry.port, entry.udp_port), ("10.0.0.1", 8003, 0))


class LocationsTests(TableTestCase):
    def test_unpublished_endpoint_has_no_location(self) -> None:
        self.take(*joined(self.a))
        self.assertEqual(self.locations(), [])
        self.assertIs(self.table.locations(E), self.table.locations(F))

    def test_published_endpoint_is_located_at_the_nodes_address(self) -> None:
        self.take(Joined(self.b), serves(self.b, "e", value=b"3 16 laptop tcp"))
        location = EndpointLocation(NodeInstance(B, 1), "b.example", 9, 3, 16, False, "laptop", "tcp")
        self.assertEqual(self.table.locations(E), (location,))

    def test_locations_are_the_same_object_until_something_changes(self) -> None:
        self.take(Joined(self.a), Joined(self.b), serves(self.a, "e", "f"))
        changes: list[tuple[Event, bool]] = [
            (Changed(self.a, [(b"version", b"2")]), False),
            (serves(self.b, "f"), False),
            (serves(self.a, "e", tenant="t"), False),
            (FarBehind(self.a, 1), False),
            (serves(self.b, "e"), True),
            (serves(self.a, "e", value=b"1 8"), True),
            (serves(self.a, "e", value=b"1 8"), False),
            (Changed(self.a, [(b"status", b"leaving")]), True),
            (BecameUnreachable(self.a), True),
            (BecameUnreachable(self.a), False),
            (BecameReachable(self.a), True),
            (serves(self.b, "e", value=None), True),
            (serves(self.b, "e", value=None), False),
            (Left(self.a), True),
        ]
        for event, changed in changes:
            before = self.table.locations(E)
            self.assertIs(before, self.table.locations(E))
            self.take(event)
            self.assertEqual(self.table.locations(E) is not before, changed, event)

    def test_nodes_whose_agents_have_access_rules_replace_all_others(self) -> None:
        self.take(Joined(self.a), Joined(self.b), serves(self.a, "e"), serves(self.b, "e"))
        self.assertEqual(self.locations(), [A, B])
        changes = self.table.take([serves(self.b, "e", value=b"1 0 m    rules")])
        self.assertEqual((self.locations(), changes.rules), ([B], [E]))
        changes = self.table.take([BecameUnreachable(self.b)])
        self.assertEqual((self.locations(), changes.lost), ([A], [E]))
        changes = self.table.take([BecameReachable(self.b)])
        self.assertEqual((self.locations(), changes.rules), ([B], [E]))

    def test_tenants_have_separate_endpoints(self) -> None:
        self.take(Joined(self.a), serves(self.a, "e", tenant="t"))
        self.assertEqual(self.locations(), [])
        self.assertEqual(self.locations(key_of("e", "t")), ["a"])

    def test_deleted_endpoint_has_no_location(self) -> None:
        self.take(Joined(self.a), serves(self.a, "e", "f"), serves(self.a, "e", value=None))
        self.assertEqual((self.locations(E), self.locations(F)), ([], ["a"]))

    def test_only_reachable_nodes_are_located(self) -> None:
        self.take(Joined(self.a), serves(self.a, "e"))
        steps: list[tuple[Callable[[Peer], Event], Status, bool]] = [
            (lambda a: Changed(a, [(b"status", b"leaving")]), Status.LEAVING, True),
            (BecameUnreachable, Status.UNREACHABLE, False),
            (BecameReachable, Status.LEAVING, True),
            (lambda a: Changed(a, [(b"status", None)]), Status.ACTIVE, True),
            (lambda a: Changed(a, [(b"status", b"what is that")]), Status.ACTIVE, True),
            (Left, Status.LEFT, False),
        ]
        for event, status, serving in steps:
            self.take(event(self.a))
            self.assertIs(self.status(), status)
            self.assertEqual(self.locations(), ["a"] if serving else [])
            self.assertEqual(
                [location.leaving for location in self.table.locations(E)], [status is Status.LEAVING] * serving
            )


class EndpointChangesTests(TableTestCase):
    def test_changes_name_endpoints_served_and_lost(self) -> None:
        again = member("a", 2)
        steps: list[tuple[Event, list[EndpointKey], list[EndpointKey]]] = [
            (Joined(self.a), [], []),
            (serves(self.a, "e"), [E], []),
            (serves(self.a, "e"), [E], []),
            (serves(self.a, "f", value=b"2 8"), [F], []),
            (Changed(self.a, [(b"status", b"leaving")]), [], []),
            (serves(self.a, "e", value=None), [], [E]),
            (serves(self.a, "e", value=None), [], []),
            (serves(self.a, "e", "f"), [E, F], []),
            (BecameUnreachable(self.a), [], [F, E]),
            (serves(self.a, "f"), [], []),
            (serves(self.a, "f", value=None), [], []),
            (Left(self.a), [], []),
            (BecameReachable(self.a), [E], []),
            (Joined(again), [], [E]),
            (serves(again, "f"), [F], []),
            (Removed(again), [], [F]),
        ]
        for event, served, lost in steps:
            endpoint_changes = self.table.take([event])
            self.assertEqual((endpoint_changes.served, endpoint_changes.lost), (served, lost), event)

    def test_events_of_one_turn_make_one_change(self) -> None:
        endpoint_changes = self.table.take(
            [Joined(self.a), Joined(self.b), serves(self.b, "f"), serves(self.a, "e", "f")]
        )
        self.assertEqual((endpoint_changes.served, endpoint_changes.lost), ([F, E, F], []))


class TunnelsTests(TableTestCase):
    def test_tunnels_of_all_endpoints_are_summed_up(self) -> None:
        self.take(*joined(self.a), *joined(self.b))
        self.assertEqual(self.table.tunnels(), {A: 0, B: 0})
        self.take(serves(self.a, "e", "f", value=b"3 0"), serves(self.b, "e"))
        self.assertEqual(self.table.tunnels(), {A: 6, B: 1})
        self.take(serves(self.a, "e", value=b"5 9"), serves(self.a, "f", value=b"3 0"), serves(self.b, "g"))
        self.assertEqual(self.table.tunnels(), {A: 8, B: 2})
        self.take(
            serves(self.a, "e", value=None), serves(self.a, "x", value=None), serves(self.b, "e", "g", value=None)
        )
        self.assertEqual(self.table.tunnels(), {A: 3, B: 0})

    def test_tunnels_are_listed_for_active_nodes_only(self) -> None:
        self.take(*joined(self.a), *joined(self.b), serves(self.a, "e"))
        for event, expected in (
            (BecameUnreachable(self.a), {B: 0}),
            (BecameReachable(self.a), {A: 1, B: 0}),
            (Changed(self.a, [(b"status", b"leaving")]), {B: 0}),
            (Changed(self.a, [(b"status", None)]), {A: 1, B: 0}),
            (Left(self.b), {A: 1}),
            (Left(self.a), {}),
        ):
            self.take(event)
            self.assertEqual(self.table.tunnels(), expected)

    def test_restarted_node_begins_without_tunnels(self) -> None:
        self.take(*joined(self.a), serves(self.a, "e"), *joined(member("a", 2)))
        self.assertEqual(self.table.tunnels(), {A: 0})


class GenerationTests(TableTestCase):
    def test_generation_is_known_until_the_node_is_removed(self) -> None:
        self.assertIsNone(self.table.generation(A))
        self.take(Joined(self.a))
        for event in (BecameUnreachable(self.a), Left(self.a)):
            self.take(event)
            self.assertEqual(self.table.generation(A), 1)
        self.take(Removed(self.a))
        self.assertIsNone(self.table.generation(A))
        self.assertIsNone(self.status())

    def test_restarted_node_loses_its_former_endpoints(self) -> None:
        again = member("a", 2, "10.0.0.2")
        self.take(Joined(self.a), serves(self.a, "e", "f"), Removed(self.a), Joined(again))
        self.assertEqual((self.locations(E), self.locations(F)), ([], []))
        self.assertEqual(self.table.generation(A), 2)
        self.take(serves(again, "e"))
        self.assertEqual(self.table.locations(E), (EndpointLocation(NodeInstance(A, 2), "10.0.0.2", 8003),))

    def test_events_of_a_former_generation_are_ignored(self) -> None:
        again = member("a", 2)
        self.take(Joined(self.a), Removed(self.a), Joined(again), serves(again, "e"))
        self.take(serves(self.a, "f"), BecameUnreachable(self.a), Left(self.a), Removed(self.a))
        self.assertEqual((self.locations(E), self.locations(F)), (["a"], []))
        self.assertIs(self.status(), Status.ACTIVE)

    def test_restart_without_removal_replaces_the_former_generation(self) -> None:
        self.take(Joined(self.a), serves(self.a, "e"), Joined(member("a", 2)))
        self.assertEqual(self.locations(), [])

    def test_removed_node_has_no_endpoints(self) -> None:
        self.take(Joined(self.a), serves(self.a, "e", "f"), Joined(self.b), serves(self.b, "e"), Removed(self.a))
        self.assertEqual((self.locations(E), self.locations(F)), (["b"], []))
        self.assertEqual([entry.peer.id for entry in self.table.entries], ["b"])


class EndedSessionTests(TableTestCase):
    def test_endpoints_are_down_while_a_reachable_node_says_so(self) -> None:
        for each in (self.a, self.b):
            self.take(Joined(each), Changed(each, [(b"!\0e", b"down")]))
        self.assertEqual((self.table.is_down(E), self.table.is_down(F)), (True, False))
        self.take(Changed(self.a, [(b"!\0e", None)]))
        self.assertTrue(self.table.is_down(E))
        self.take(BecameUnreachable(self.b))
        self.assertFalse(self.table.is_down(E))

    def test_facts_are_known_while_their_node_publishes_them(self) -> None:
        keys = [(b"-s", b"99"), (b"=t\0a", b"5 99 later"), (b"-a", b"099"), (b"-u", b"soon"), (b"#t\0e", b"5")]
        former, current = FactKey(FactKind.ENDED_SESSION, None, "s"), FactKey(FactKind.ENDED_SESSION, "t", "a")
        changes = self.table.take([Joined(self.a), Changed(self.a, keys)])
        self.assertEqual(changes.facts, {former: (0, 99), current: (5, 99)})
        self.assertEqual(self.table.take([Changed(self.a, [(b"-s", None)])]).facts, {})
        entry = self.table.find(A)
        assert entry is not None
        self.assertEqual(entry.facts, {current: (5, 99)})


class SkippedTests(TableTestCase):
    def test_unknown_keys_and_values_are_skipped_and_counted(self) -> None:
        self.take(
            Joined(self.a),
            Changed(
                self.a,
                [
                    (b"later", b"1"),
                    (b"/e", b"1 0"),
                    (b"/\0\xff", b"1 0"),
                    (b"/\0f", b"many"),
                    (b"version", b"\x1b[2J"),
                    (b"proxy_addr", b"10.0.0.1:8000"),
                    (b"/\0e", b"1 0 more"),
                ],
            ),
        )
        self.assertEqual(self.table.skipped, 5)
        self.assertEqual((self.locations(E), self.locations(F)), (["a"], []))
        entry = self.table.find(A)
        assert entry is not None
        self.assertEqual(entry.properties, {NodeProperty.PROXY_ADDR: "10.0.0.1:8000"})

    def test_events_of_an_unknown_node_are_ignored(self) -> None:
        self.take(serves(self.a, "e"), BecameReachable(self.a), Removed(self.a))
        self.assertEqual(self.locations(), [])
