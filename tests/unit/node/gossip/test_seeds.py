"""Tests for :mod:`pico.node.gossip.seeds`."""

from __future__ import annotations

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from pico.node.gossip.config import DEFAULT_TIMING
from pico.node.gossip.seeds import Seeds, parse_seed


class ParseTests(SynchronousTestCase):
    def test_valid_seeds(self) -> None:
        for text, expected in [
            ("node-1", ("node-1", 8003)),
            ("node-1:9", ("node-1", 9)),
            (" pico.example.com. ", ("pico.example.com.", 8003)),
            ("_gossip._udp.example", ("_gossip._udp.example", 8003)),
            ("10.0.0.1", ("10.0.0.1", 8003)),
            ("10.0.0.1:65535", ("10.0.0.1", 65535)),
            ("::1", ("::1", 8003)),
            ("fd00::12:34", ("fd00::12:34", 8003)),
            ("[::1]", ("::1", 8003)),
            ("[fd00::1]:1", ("fd00::1", 1)),
        ]:
            self.assertEqual(parse_seed(text, 8003), expected, text)

    def test_invalid_seeds(self) -> None:
        for text, reason in [
            ("", "not a valid hostname"),
            (":8003", "not a valid hostname"),
            ("a b", "not a valid hostname"),
            ("http://node:1", "not a valid address"),
            ("node:", "the port must be"),
            ("node:0", "the port must be"),
            ("node:65536", "the port must be"),
            ("node:x", "the port must be"),
            ("a:b:c", "write host, host:port, or"),
            ("[::1", "write an IPv6 address"),
            ("[::1]8003", "write an IPv6 address"),
            ("[node]:1", "write an IPv6 address"),
            ("[::1]:", "the port must be"),
        ]:
            with self.assertRaises(ValueError, msg=text) as caught:
                parse_seed(text, 8003)
            self.assertIn(reason, str(caught.exception))


class SeedsTests(SynchronousTestCase):
    def seeds(self, count: int) -> tuple[Seeds, list[tuple[str, int]]]:
        seeds = Seeds(DEFAULT_TIMING, Random(1))
        addresses = [(f"10.0.0.{number}", 8003) for number in range(count)]
        seeds.replace(addresses)
        return seeds, addresses

    def test_member_without_others_contacts_all_seeds_often(self) -> None:
        seeds, addresses = self.seeds(10)
        now, tried, times = 0.0, set(), 0
        while now < 20:
            if seeds.is_due(now):
                chosen = seeds.select(now, [])
                self.assertEqual(len(set(chosen)), 3)
                tried.update(chosen)
                times += 1
            now += 0.01
        self.assertEqual(tried, set(addresses))
        self.assertTrue(30 < times < 50, times)

    def test_seeds_that_are_not_members_are_contacted_less_often(self) -> None:
        seeds, addresses = self.seeds(3)
        self.assertEqual(seeds.select(0.0, addresses[:2]), addresses[2:])
        self.assertFalse(seeds.is_due(3.0))
        self.assertTrue(seeds.is_due(6.5))
        self.assertEqual(seeds.select(6.5, addresses), [])

    def test_seeds_that_lead_to_this_member_are_excluded(self) -> None:
        seeds, addresses = self.seeds(2)
        seeds.add_local(addresses[0])
        seeds.add_local(("192.0.2.1", 1))
        self.assertEqual(seeds.select(0.0, []), addresses[1:])
        seeds.replace(addresses[1:])
        seeds.replace(addresses)
        self.assertEqual(set(seeds.select(0.0, [])), set(addresses))

    def test_all_seeds_may_lead_to_this_member(self) -> None:
        local = ("10.9.9.9", 8003)
        seeds, addresses = self.seeds(2)
        self.assertFalse(seeds.are_local(local))
        seeds.add_local(addresses[0])
        self.assertFalse(seeds.are_local(local))
        self.assertTrue(seeds.are_local(addresses[1]))
        seeds.add_local(addresses[1])
        self.assertTrue(seeds.are_local(local))
        seeds.replace([])
        self.assertFalse(seeds.are_local(local))
        self.assertFalse(seeds.is_due(100.0))
