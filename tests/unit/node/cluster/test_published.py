"""Tests for :mod:`pico.node.cluster.published`."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import EndpointKey
from pico.node.cluster.local_state import MAX_LOAD_UPDATES, LocalState, round_load
from pico.node.cluster.published import (
    MAX_ENDPOINTS,
    NodeProperty,
    Served,
    UnknownGossipKey,
    may_be_published,
    read_key,
    read_property,
    read_served,
    write_key,
    write_served,
)
from pico.node.facts import FactKey, FactKind
from pico.node.gossip.config import DEFAULT_LIMITS
from tests.unit.node.cluster.members import E, key_of


class KeyTests(SynchronousTestCase):
    def test_key_encoding(self) -> None:
        for key, data in [
            (key_of("e"), b"/\0e"),
            (key_of("e", "t"), b"/t\0e"),
            (key_of("ä b/c", "/"), "//\0ä b/c".encode()),
        ]:
            self.assertEqual(write_key(key), data)
            self.assertEqual(read_key(data), key)
        self.assertEqual([read_key(fact.value) for fact in NodeProperty], list(NodeProperty))
        self.assertEqual(read_key(b"-aB_-9"), FactKey(FactKind.ENDED_SESSION, None, "aB_-9"))

    def test_invalid_key_is_unknown(self) -> None:
        for data in [
            b"x",
            b"proxy_addr2",
            b"-",
            b"-a b",
            b"/",
            b"/e",
            b"/t\0",
            b"/t\0e\0f",
            b"/\xff\0e",
            b"/t\0\xff",
            b"/" + b"t" * 256 + b"\0e",
            b"/t\0" + b"e" * 256,
        ]:
            self.assertRaises(UnknownGossipKey, read_key, data)

    def test_longest_names_fit_into_a_key_of_gossip(self) -> None:
        longest = key_of("ä" * 127 + "e", "t" * 255)
        self.assertTrue(may_be_published(longest))
        self.assertEqual(len(write_key(longest)), DEFAULT_LIMITS.max_key)
        for key in (key_of("ä" * 128), key_of("e", "t" * 256), key_of(""), key_of("e\0f"), key_of("e", "t\0")):
            self.assertFalse(may_be_published(key), key)


class ValueTests(SynchronousTestCase):
    def test_value_encoding_ignores_further_words(self) -> None:
        for value, served in [
            (b"1 0", Served(1, 0)),
            (b"20000 65536", Served(20_000, 65_536)),
            (b"2147483647 2147483647", Served(2**31 - 1, 2**31 - 1)),
            (b"1 8 anna-laptop", Served(1, 8, "anna-laptop")),
            (b"1 8 " + b"m" * 64, Served(1, 8, "m" * 64)),
            (b"1 8 anna-laptop tcp", Served(1, 8, "anna-laptop", "tcp")),
            (b"1 8  udp", Served(1, 8, "", "udp")),
            (b"1 8 m tcp 20017", Served(1, 8, "m", "tcp", 20_017)),
            (b"1 8 m    rules", Served(1, 8, "m", rules=True)),
            (b"1 8     rules", Served(1, 8, rules=True)),
            (b"1 8    0123abcd", Served(1, 8, owner="0123abcd")),
        ]:
            self.assertEqual(read_served(value), served)
            self.assertEqual(write_served(served), value)
        self.assertEqual(read_served(b"3 4 machine more words"), Served(3, 4, "machine"))
        for machine in (b"", b" x", b"m" * 65, b"m" * 65 + b" x", b"\x1b[2J", "ä".encode()):
            self.assertEqual(read_served(b"3 4 " + machine), Served(3, 4), machine)
        self.assertEqual(read_served(b"3 4 machine tls 65536 more words"), Served(3, 4, "machine", "tls"))

    def test_invalid_value_is_unknown(self) -> None:
        for value in [
            b"",
            b"1",
            b"0 0",
            b"-1 0",
            b"1 -1",
            b"1  0",
            b"x 0",
            b"1 x",
            b"1_0 0",
            b"2147483648 0",
            b"9" * 99,
        ]:
            self.assertRaises(UnknownGossipKey, read_served, value)

    def test_fact_is_a_short_printable_line(self) -> None:
        self.assertEqual(read_property(b"10.0.0.1:8000"), "10.0.0.1:8000")
        self.assertEqual(read_property(b"x" * 255), "x" * 255)
        for value in [b"x" * 256, b"\x1b[2J", "ä".encode(), b"\xff", b"a\nb"]:
            self.assertRaises(UnknownGossipKey, read_property, value)


class RoundLoadTests(SynchronousTestCase):
    def test_load_is_rounded_down_to_a_power_of_two(self) -> None:
        for load, told in [(0, 0), (3, 0), (4, 4), (7, 4), (8, 8), (1000, 512), (1024, 1024)]:
            self.assertEqual(round_load(load, 0), told)

    def test_rounded_load_does_not_flap(self) -> None:
        for load, told, after in [(16, 16, 16), (15, 16, 16), (12, 16, 16), (11, 16, 8), (3, 4, 4), (2, 4, 0)]:
            self.assertEqual(round_load(load, told), after, (load, told))


class LocalStateTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.local_state = LocalState(max_endpoints=3)
        self.loads: dict[EndpointKey, int] = {}

    def look(self) -> None:
        self.local_state.sample_loads(self.loads)

    def taken(self) -> dict[bytes, bytes | None]:
        return dict(self.local_state.take_changes())

    def test_last_value_of_a_fact_is_published(self) -> None:
        self.local_state.set_property(NodeProperty.PROXY_ADDR, "h:1")
        self.local_state.set_property(NodeProperty.PROXY_ADDR, "h:2")
        self.assertEqual(self.taken(), {b"proxy_addr": b"h:2"})
        self.assertEqual(self.taken(), {})

    def test_number_of_tunnels_is_published_when_it_changes(self) -> None:
        for steps, told in [([1], b"1 0"), ([2, 3], b"3 0"), ([2, 0], None), ([1, 0, 4], b"4 0"), ([0], None)]:
            for tunnels in steps:
                self.local_state.set_served(E, Served(tunnels, 0) if tunnels else None)
            self.assertEqual(self.taken(), {b"/\0e": told})
        self.local_state.set_served(E, None)
        self.assertEqual(self.taken(), {})

    def test_load_is_published_when_it_is_sampled(self) -> None:
        self.local_state.set_served(E, Served(1, 0))
        self.taken()
        self.loads[E] = 9
        self.assertEqual(self.taken(), {})
        self.look()
        self.assertEqual(self.taken(), {b"/\0e": b"1 8"})
        self.loads[E] = 15
        self.look()
        self.assertEqual(self.taken(), {})
        self.local_state.set_served(E, Served(2, 0))
        self.assertEqual(self.taken(), {b"/\0e": b"2 8"})
        del self.loads[E]
        self.look()
        self.assertEqual(self.taken(), {b"/\0e": b"2 0"})

    def test_load_of_a_lost_endpoint_is_not_published(self) -> None:
        self.local_state.set_served(E, Served(1, 0))
        self.local_state.set_served(E, None)
        self.loads[E] = 9
        self.look()
        self.assertEqual(self.taken(), {b"/\0e": None})

    def test_endpoints_beyond_the_limit_are_published_when_there_is_room(self) -> None:
        for name in "abcd":
            self.local_state.set_served(key_of(name), Served(1, 0))
        self.assertEqual(sorted(self.taken()), [b"/\0a", b"/\0b", b"/\0c"])
        self.local_state.set_served(key_of("d"), Served(2, 0))
        self.look()
        self.assertEqual((self.taken(), self.local_state.left_out), ({}, 1))
        self.local_state.set_served(key_of("a"), None)
        self.assertEqual(self.taken(), {b"/\0a": None})
        self.look()
        self.assertEqual((self.taken(), self.local_state.left_out), ({b"/\0d": b"2 0"}, 0))

    def test_tenant_with_the_most_endpoints_makes_room_for_others(self) -> None:
        for name in "abcd":
            self.local_state.set_served(key_of(name, "acme"), Served(1, 0))
        self.taken()
        self.local_state.set_served(key_of("e", "beta"), Served(1, 0))
        self.assertEqual(self.taken(), {b"/acme\0a": None, b"/beta\0e": b"1 0"})
        # The others of the tenant do not take turns.
        self.look()
        self.assertEqual((self.taken(), self.local_state.left_out), ({}, 2))
        self.local_state.set_served(key_of("e", "beta"), None)
        self.look()
        self.assertEqual(len(self.taken()), 2)

    def test_endpoint_with_a_long_name_is_not_published(self) -> None:
        self.local_state.set_served(key_of("e", "t" * 256), Served(1, 0))
        self.look()
        self.assertEqual((self.taken(), self.local_state.left_out), ({}, 1))

    def test_number_of_published_loads_per_sample_is_limited(self) -> None:
        local_state = self.local_state = LocalState()
        keys = [key_of(str(number)) for number in range(MAX_LOAD_UPDATES + 10)]
        for key in keys:
            local_state.set_served(key, Served(1, 0))
            self.loads[key] = 8
        self.taken()
        for expected in (MAX_LOAD_UPDATES, 10, 0):
            self.look()
            self.assertEqual(len(self.taken()), expected)

    def test_gossip_accepts_all_that_is_published(self) -> None:
        self.assertLess(MAX_ENDPOINTS + len(NodeProperty), DEFAULT_LIMITS.max_keys)
