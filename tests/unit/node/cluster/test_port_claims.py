"""Tests for :mod:`pico.node.cluster.port_claims`."""

from __future__ import annotations

import random
import time
from collections.abc import Sequence

from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import DEFAULT_TENANT, EndpointKey
from pico.node.cluster.port_claims import KEPT, PortClaims
from tests.seeds import seeded
from tests.unit.node.cluster.members import E, key_of

PORTS = range(20_000, 20_010)


def rivals(count: int) -> Sequence[EndpointKey]:
    """Endpoints that begin with the same port."""
    found = [key_of(f"e{number}") for number in range(1000)]
    same = [key for key in found if PortClaims(PORTS).claim(key) == PORTS[0]]
    return same[:count]


class Cluster:
    """Three nodes that all serve some endpoints before they hear of each other."""

    def __init__(self, rng: random.Random, keys: Sequence[EndpointKey]) -> None:
        self._keys = keys
        self._rng = rng
        #: What each node knows of each other one's endpoints.
        self._told: dict[tuple[int, int, EndpointKey], int] = {}
        self.nodes = [PortClaims(PORTS) for _ in range(3)]
        for node in self.nodes:
            for key in rng.sample(keys, 5):
                node.claim(key)

    def tell(self) -> bool:
        """Tell one node a claim of another.

        :return: whether there was one to tell.
        """
        news = [
            (to, of, key)
            for to in range(3)
            for of in range(3)
            for key in self._keys
            if to != of and self._told.get((to, of, key), 0) != self.nodes[of].port_of(key)
        ]
        if news:
            to, of, key = self._rng.choice(news)
            self._told[to, of, key] = self.nodes[of].port_of(key)
            self.nodes[to].update(key, {self._told.get((to, each, key), 0) for each in range(3)} - {0})
        return bool(news)


class ClaimTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.now = 0.0
        self.claims = PortClaims(PORTS, lambda: self.now)

    def test_name_determines_the_port(self) -> None:
        port = self.claims.claim(E)
        self.assertIn(port, PORTS)
        self.assertEqual((self.claims.port_of(E), self.claims.owner(port)), (port, E))
        self.assertEqual(PortClaims(PORTS).claim(E), port)
        found = {PortClaims(PORTS).claim(key_of(f"e{number}")) for number in range(200)}
        self.assertEqual(found, set(PORTS))
        tenants = {PortClaims(PORTS).claim(key_of("e", f"t{number}")) for number in range(20)}
        self.assertGreater(len(tenants), 1)

    def test_next_port_is_used_if_the_first_one_is_taken(self) -> None:
        first, second = rivals(2)
        self.assertEqual([self.claims.claim(first), self.claims.claim(second)], [PORTS[0], PORTS[1]])

    def test_endpoint_gets_its_port_again(self) -> None:
        first, second, third = rivals(3)
        self.claims.claim(first)
        port = self.claims.claim(second)
        self.claims.release(first)
        self.claims.release(second)
        self.assertEqual((self.claims.port_of(second), self.claims.owner(port)), (0, second))
        self.assertEqual(self.claims.claim(third), PORTS[2])
        self.assertEqual(self.claims.claim(second), port)

    def test_port_of_an_endpoint_that_is_gone_is_used_after_a_while_if_no_other_is_left(self) -> None:
        keys = [key_of(str(number)) for number in range(len(PORTS))]
        ports = [self.claims.claim(key) for key in keys]
        self.assertEqual(sorted(ports), list(PORTS))
        self.assertEqual((self.claims.claim(E), self.claims.waiting), (0, True))
        self.assertEqual(self.claims.release(keys[3]), {})
        # Its clients must not reach another endpoint while its agent restarts.
        self.now += KEPT - 1
        self.assertEqual((self.claims.retry(), self.claims.owner(ports[3])), ({}, keys[3]))
        self.now += 1
        self.assertEqual((self.claims.retry(), self.claims.waiting), ({E: ports[3]}, False))
        self.assertEqual(self.claims.owner(ports[3]), E)
        self.claims.release(keys[5])
        self.assertEqual(self.claims.claim(keys[3]), 0)
        self.now += KEPT
        self.assertEqual(self.claims.claim(keys[3]), ports[5])

    def come_and_go(self, claims: PortClaims, tenant: str, count: int, owner: str = "") -> set[int]:
        """Claim ports for one endpoint after the other."""
        ports = set()
        for number in range(count):
            key = key_of(f"{tenant}{number}", tenant)
            ports.add(claims.claim(key, owner))
            claims.release(key)
        return ports - {0}

    def test_ports_of_former_endpoints_count_towards_the_limit_of_their_tenant(self) -> None:
        claims = PortClaims(PORTS, lambda: self.now, lambda tenant: 2)
        ports = self.come_and_go(claims, "acme", 20)
        self.assertEqual((len(ports), claims.full), (2, False))
        # No other endpoint gets the clients of a former one at once, not even one of the same tenant.
        self.assertEqual((claims.claim(key_of("new", "acme")), claims.waiting), (0, True))
        self.now += KEPT
        self.assertEqual(set(claims.retry()), {key_of("new", "acme")})
        self.assertIn(claims.port_of(key_of("new", "acme")), ports)

    def test_tenant_that_comes_and_goes_leaves_ports_to_others(self) -> None:
        for tenant, owner in (("acme", ""), (DEFAULT_TENANT, "0123abcd")):
            claims = PortClaims(PORTS)
            self.assertEqual(len(self.come_and_go(claims, tenant, 20, owner)), 6)
            self.assertEqual(len({claims.claim(key_of(name, "beta")) for name in "abcd"} - {0}), 4)

    def test_tenant_with_the_most_former_endpoints_loses_the_oldest_port_first(self) -> None:
        (kept,) = self.come_and_go(self.claims, "beta", 1)
        former = [key_of(str(number)) for number in range(9)]
        ports = [self.claims.claim(key) for key in former]
        for key in former:
            self.claims.release(key)
        self.now += KEPT
        self.assertEqual([self.claims.claim(key_of(name)) for name in "abcdefgh"], ports[:8])
        self.assertEqual(self.claims.owner(kept), key_of("beta0", "beta"))

    def test_endpoints_that_wait_come_before_new_ones(self) -> None:
        keys = [key_of(str(number)) for number in range(len(PORTS))]
        for key in keys:
            self.claims.claim(key)
        self.claims.claim(key_of("waits", "beta"))
        self.claims.release(keys[0])
        self.now += KEPT
        self.assertEqual(self.claims.claim(E), 0)
        self.assertEqual(set(self.claims.retry()), {key_of("waits", "beta")})

    def test_time_is_linear_in_the_endpoints_that_wait(self) -> None:
        for number in range(8000):
            self.claims.claim(key_of(str(number), "acme"))
        begin = time.process_time()
        self.claims.release(key_of("0", "acme"))
        self.assertLess(time.process_time() - begin, 5)

    def test_former_port_outside_a_changed_range_is_forgotten(self) -> None:
        self.claims.claim(E)
        self.claims.release(E)
        self.claims.use_ports([7])
        self.now += KEPT
        self.assertEqual([self.claims.claim(key_of(name)) for name in "ab"], [7, 0])

    def test_port_that_other_nodes_use_for_the_endpoint_is_used_here(self) -> None:
        port = next(port for port in PORTS if port != PortClaims(PORTS).claim(E))
        self.assertEqual(self.claims.update(E, [port]), {})
        self.assertEqual((self.claims.owner(port), self.claims.port_of(E)), (E, 0))
        self.assertEqual(self.claims.claim(E), port)
        # Also when only this node is left.
        self.claims.update(E, [])
        self.assertEqual(self.claims.claim(E), port)

    def test_port_of_another_node_is_kept_for_an_agent_that_moves_here(self) -> None:
        port = next(port for port in PORTS if port != PortClaims(PORTS).claim(E))
        self.claims.update(E, [port])
        self.claims.update(E, [])
        self.assertEqual((self.claims.owner(port), self.claims.claim(E)), (E, port))

    def test_same_endpoint_wins_at_both_nodes(self) -> None:
        first, second = rivals(2)
        here, there = PortClaims(PORTS), PortClaims(PORTS)
        here.claim(first)
        there.claim(second)
        changed = {**here.update(second, [PORTS[0]]), **there.update(first, [PORTS[0]])}
        self.assertEqual(changed, {max(first, second, key=lambda key: key.endpoint): PORTS[1]})
        self.assertEqual(here.owner(PORTS[0]), there.owner(PORTS[0]))

    def test_ports_outside_the_range_are_ignored(self) -> None:
        self.claims.update(E, [1])
        self.assertIsNone(self.claims.owner(1))
        self.assertIn(self.claims.claim(E), PORTS)
        self.assertEqual(PortClaims([]).claim(E), 0)

    def test_changed_range_gives_other_ports(self) -> None:
        self.claims.claim(E)
        self.assertIn(self.claims.use_ports([7, 8])[E], (7, 8))
        self.assertEqual(self.claims.use_ports([]), {E: 0})
        self.assertEqual(self.claims.use_ports([9]), {E: 9})

    @seeded(0)
    def test_nodes_agree_whatever_the_order_in_which_they_hear_of_claims(self, seed: int) -> None:
        keys = [key_of(str(number)) for number in range(8)]
        for number in range(200):
            cluster = Cluster(random.Random(200 * seed + number), keys)
            while cluster.tell():
                pass
            ports = {key: {node.port_of(key) for node in cluster.nodes} - {0} for key in keys}
            self.assertTrue(all(len(each) < 2 for each in ports.values()), (number, ports))
            claimed = [port for each in ports.values() for port in each]
            self.assertEqual(len(claimed), len(set(claimed)), (number, ports))
