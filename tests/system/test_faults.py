"""Three nodes on a virtual network, with network and machine failures.

Clients never retry, and compare every body.
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Mapping
from contextlib import ExitStack

from tests.system.case import Node, SystemTestCase
from tests.system.crowd import Crowd, under_load
from tests.system.network import Host, Network
from tests.system.processes import PICO, Program, eventually
from tests.system.services import HTTPService

KEY = "the-key-of-the-cluster-under-test"


class FaultsTestCase(SystemTestCase):
    """Nodes n1, n2 and n3, each on its own host. Services run beside the test."""

    def setUp(self) -> None:
        super().setUp()
        self.network: Network = self.testbed.network()
        self.hosts = [self.network.host() for _ in range(3)]
        self.nodes = [self.start_node(number) for number in range(3)]
        self.service = self.testbed.run(HTTPService("s"))
        for node in self.nodes:
            eventually(lambda node=node: self.statuses(node) == ACTIVE, "the nodes to know each other")

    def settings(self, number: int, host: Host) -> dict[str, object]:
        """Return the settings of node ``number`` + 1."""
        return {
            "cluster.node-id": f"n{number + 1}",
            "cluster.gossip.bind-addr": f"{host.address}:8003",
            "cluster.join": ",".join(f"{each.address}:8003" for each in self.hosts if each is not host),
            "cluster.join-timeout": "1s",
            "cluster.abort-if-join-fails": "false",
            "cluster.secret-keys": KEY,
        }

    def start_node(self, number: int) -> Node:
        host = self.hosts[number]
        return self.testbed.node(self.settings(number, host), on=host)

    def statuses(self, node: Node) -> Mapping[str, str]:
        """Return the status of all nodes, as a node sees them."""
        found = node.status("/status/cluster/nodes")
        assert isinstance(found, list)
        return {each["id"]: each["status"] for each in found}

    def agent(self, endpoint: str, *nodes: Node) -> Program:
        """Start an agent that connects to any of these nodes, and wait for its tunnel."""

        def tunnels() -> int:
            return sum(node.tunnels(endpoint) for node in nodes)

        before = tunnels()
        urls = ",".join(f"http://{node.host}:{node.upstream}" for node in nodes)
        program = self.testbed.agent(nodes[0], endpoint, self.service.port, {"connect.url": urls}, connected=None)
        eventually(lambda: tunnels() == before + 1, f"a tunnel for {endpoint}")
        return program

    def serves(self, node: Node, endpoint: str) -> bool:
        """Whether an endpoint can be reached through a node."""
        return node.fetch("/x", endpoint=endpoint).status == 200

    def wait_until_served(self, node: Node, endpoint: str, timeout: float = 10.0) -> float:
        """Wait until an endpoint can be reached, and return the seconds that it took."""
        began = time.monotonic()
        eventually(lambda: self.serves(node, endpoint), f"{node.host} to serve {endpoint}", timeout=timeout)
        return time.monotonic() - began

    def load(self, node: Node, endpoint: str, clients: int = 10, **more: object) -> Crowd:
        return Crowd.of_requests(node.proxy, clients, host=node.host, endpoints=[endpoint], max_failures=10_000, **more)


ACTIVE = {"n1": "active", "n2": "active", "n3": "active"}


class DeathTests(FaultsTestCase):
    def test_killed_node_fails_only_requests_in_flight(self) -> None:
        first, second, third = self.nodes
        self.agent("double", first)
        self.agent("double", second)
        self.agent("single", first, second)
        doomed, other = (first, second) if first.tunnels("single") else (second, first)
        for endpoint in ("double", "single"):
            self.wait_until_served(third, endpoint)
        double, single = self.load(third, "double"), self.load(third, "single", methods=["GET"])
        killed = 0.0

        async def plan() -> None:
            nonlocal killed
            await double.until(1000)
            killed = time.monotonic()
            doomed.program.kill()
            await asyncio.sleep(5)
            await double.until(1000)
            await single.until(1000)

        under_load(plan, double, single)
        for failure in double.wrong:
            self.assertIn("POST", failure, "an idempotent request goes to the other tunnel")
        self.assertLessEqual(len(double.wrong), 10, double.wrong)
        for failure in double.failures:
            self.assertLess(failure.ended - killed, 1.0, double.wrong)
        self.assertLess(double.gap, 1.0)
        gap = max((failure.ended for failure in single.failures), default=killed) - killed
        self.assertLess(gap, 3.0, single.wrong[-3:])
        self.assertEqual(other.tunnels("single"), 1)
        dead = f"n{self.nodes.index(doomed) + 1}"
        eventually(lambda: self.statuses(third)[dead] == "unreachable", "the failure to be detected")
        print(
            f"a node killed at {double.served + single.served} requests: {len(double.wrong)} in flight on it failed; "
            f"the endpoint with one tunnel was served again after {gap:.2f} s"
        )

    def test_restarted_node_with_the_same_id_is_routed_to_again(self) -> None:
        first, _, third = self.nodes
        old = self.agent("old", first)
        self.wait_until_served(third, "old")
        old.kill()
        first.program.kill()
        first.restart()
        self.agent("new", first)
        took = self.wait_until_served(third, "new")
        self.assertLess(took, 2.0)
        found = third.status("/status/cluster/nodes/n1")
        assert isinstance(found, dict)
        self.assertEqual((found["status"], found["endpoints"]), ("active", {"new": 1}))
        self.assertEqual(third.fetch("/", endpoint="old").status, 502)
        print(f"a restarted node with the same ID received requests {took:.2f} s after its tunnel was connected")

    def test_killed_agent_costs_no_idempotent_request_when_another_serves(self) -> None:
        first, second, third = self.nodes
        doomed = self.agent("e", first)
        self.agent("e", second)
        self.wait_until_served(third, "e")
        load = self.load(third, "e", methods=["GET"])

        async def plan() -> None:
            await load.until(1000)
            doomed.kill()
            await load.until(3000)

        under_load(plan, load)
        self.assertEqual(load.wrong, [])


class PartitionTests(FaultsTestCase):
    def test_both_sides_of_a_partition_serve_and_heal(self) -> None:
        first, second, third = self.nodes
        for endpoint, holders in (("both", (first, third)), ("left", (second,)), ("right", (third,))):
            for holder in holders:
                self.agent(endpoint, holder)
        for node in self.nodes:
            for endpoint in ("both", "left", "right"):
                self.wait_until_served(node, endpoint)
        loads = [self.load(node, "both", 4) for node in self.nodes]
        own = [self.load(first, "left", 4), self.load(third, "right", 4)]
        trouble: list[str] = []
        noticed = 0.0

        async def plan() -> None:
            nonlocal noticed
            began = time.monotonic()
            self.network.isolate(self.hosts[2])
            while time.monotonic() - began < 30:
                await asyncio.sleep(0.25)
                seen = [await asyncio.to_thread(self.statuses, node) for node in self.nodes]
                apart = [
                    {**ACTIVE, "n3": "unreachable"},
                    {**ACTIVE, "n3": "unreachable"},
                    {**ACTIVE, "n1": "unreachable", "n2": "unreachable"},
                ]
                if not noticed and seen == apart:
                    noticed = time.monotonic() - began
                elif noticed and seen != apart:
                    trouble.append(f"after {time.monotonic() - began:.1f} s: {seen}")
            # Unreachable endpoints are refused at once, with a reason.
            for node, endpoint in ((third, "left"), (first, "right")):
                response = await asyncio.to_thread(node.fetch, "/", endpoint=endpoint)
                if response.status != 502:
                    trouble.append(f"{endpoint}: {response.status} {response.body!r}")
            self.hosts[2].heal()
            await asyncio.to_thread(self._wait_for_peace)

        under_load(plan, *loads, *own)
        self.assertEqual(trouble, [])
        self.assertLess(noticed, 3.0)
        self.assertGreater(noticed, 0)
        for load in (*loads, *own):
            # POSTs that were in flight to the other side cannot be retried.
            self.assertLessEqual(len(load.wrong), 4 if load in loads else 0, load.wrong)
            self.assertEqual([each for each in load.wrong if "POST" not in each], [])
            self.assertGreater(load.served, 100)
        print(f"all nodes detected a partition after {noticed:.2f} s")

    def _wait_for_peace(self) -> None:
        for node in self.nodes:
            eventually(lambda node=node: self.statuses(node) == ACTIVE, "the nodes to find each other again")
            for endpoint in ("both", "left", "right"):
                self.wait_until_served(node, endpoint)

    def test_packet_loss_marks_no_node_as_unreachable(self) -> None:
        first, second, _ = self.nodes
        self.agent("e", first)
        self.wait_until_served(second, "e")
        self.network.lose(20)
        load = self.load(second, "e", 4, methods=["GET"])
        trouble: list[str] = []

        async def plan() -> None:
            began = time.monotonic()
            while time.monotonic() - began < 30:
                await asyncio.sleep(0.25)
                for node in self.nodes:
                    seen = await asyncio.to_thread(self.statuses, node)
                    if seen != ACTIVE:
                        trouble.append(f"{node.host} after {time.monotonic() - began:.1f} s: {seen}")

        under_load(plan, load)
        self.assertEqual(trouble, [])
        self.assertEqual(load.wrong, [])
        for node in self.nodes:
            self.assertNotIn("unreachable", node.program.log)
        print(f"20 % loss for 30 s: no node marked as unreachable, {load.served} requests served")


class LinkTests(FaultsTestCase):
    def test_reset_links_fail_no_idempotent_request(self) -> None:
        first, second, _ = self.nodes
        self.agent("e", first)
        self.wait_until_served(second, "e")
        load = self.load(second, "e", 20, methods=["GET"])
        reset = 0

        async def plan() -> None:
            nonlocal reset
            for _ in range(5):
                await load.until(500)
                reset += self.hosts[0].reset_connections(8003)
                await asyncio.sleep(0.5)
            await load.until(500)

        under_load(plan, load)
        self.assertGreaterEqual(reset, 5)
        self.assertEqual(load.wrong, [])

    def test_nodes_stay_together_while_udp_is_blocked(self) -> None:
        first, second, third = self.nodes
        self.agent("e", third)
        self.wait_until_served(first, "e")
        for other in self.hosts[:2]:
            self.hosts[2].drop(other, "udp")
        load = self.load(first, "e", 4)

        async def plan() -> None:
            for _ in range(40):
                await asyncio.sleep(0.25)
                for node in self.nodes:
                    self.assertEqual(await asyncio.to_thread(self.statuses, node), ACTIVE)
            await asyncio.to_thread(self.agent, "later", third)
            await asyncio.to_thread(self.wait_until_served, second, "later")

        under_load(plan, load)
        self.assertEqual(load.wrong, [])
        self.assertIn("responds over TCP, but not over UDP", first.program.log)


class UnwantedNodeTests(FaultsTestCase):
    def test_silent_connections_keep_no_link_out(self) -> None:
        first, second, _ = self.nodes
        self.agent("e", first)
        with ExitStack() as stack:
            for _ in range(300):
                stack.enter_context(socket.create_connection((first.host, 8003), timeout=5))
            self.assertLess(self.wait_until_served(second, "e"), 2.0)

    def test_second_node_with_an_id_exits_and_names_the_first(self) -> None:
        host = self.network.host()
        settings: dict[str, object] = {**self.settings(3, host), "cluster.node-id": "n3"}
        command = [*PICO, "server", *(f"--{name}={value}" for name, value in settings.items())]
        for _ in range(2):
            program = self.testbed.start("second", host.command(command))
            self.assertEqual(program.wait(), 1, program.log)
            self.assertIn(f"the node at {self.hosts[2].address}:8003 already has the ID n3", program.log)
        self.assertTrue(self.nodes[2].program.running)
        self.assertEqual(self.statuses(self.nodes[0]), ACTIVE)

    def test_node_with_a_wrong_key_learns_nothing(self) -> None:
        host = self.network.host()
        settings: dict[str, object] = {
            **self.settings(3, host),
            "cluster.secret-keys": "the-key-of-quite-another-cluster",
            "cluster.abort-if-join-fails": "true",
            "cluster.join-timeout": "4s",
            **{f"{port}.bind-addr": f"{host.address}:0" for port in ("proxy", "upstream", "admin")},
        }
        command = [*PICO, "server", *(f"--{name}={value}" for name, value in settings.items())]
        program = self.testbed.start("outsider", host.command(command))
        checks = 0
        while program.running:
            checks += 1
            for node in self.nodes:
                self.assertEqual(self.statuses(node), ACTIVE)
            time.sleep(0.05)
        self.assertGreater(checks, 10)
        self.assertEqual(program.wait(), 1, program.log)
        self.assertIn("no other node was found", program.log)
