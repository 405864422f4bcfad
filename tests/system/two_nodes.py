"""Tests with two nodes under load. Clients never retry, and compare every body. A third of the requests are POSTs."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from tests.system.case import Node, SystemTestCase, pico
from tests.system.crowd import RESPONSES, Crowd, under_load
from tests.system.processes import eventually, free_port


class TwoNodesTestCase(SystemTestCase):
    """Two nodes that know each other. The endpoint "e" has no upstream yet."""

    def setUp(self) -> None:
        super().setUp()
        self._gossip = [free_port(), free_port()]
        self.nodes = [self._node(number) for number in range(2)]
        for node in self.nodes:
            eventually(lambda node=node: len(_known(node)) == 2, "the nodes to know each other")

    def _node(self, number: int) -> Node:
        return self.testbed.node(
            {
                "cluster.node-id": f"n{number + 1}",
                "cluster.gossip.bind-addr": f"127.0.0.1:{self._gossip[number]}",
                "cluster.join": ",".join(f"127.0.0.1:{port}" for port in self._gossip),
                "cluster.join-timeout": "1s",
                "cluster.abort-if-join-fails": "false",
            }
        )

    def wait_until_served(self) -> None:
        """Wait until the endpoint can be reached through both nodes."""
        for node in self.nodes:
            eventually(lambda node=node: node.fetch("/x").status == 200, "the endpoint to be served")

    def wait_until_known(self, tunnels: int) -> None:
        """Wait until each node knows the total number of tunnels, which gossip spreads in some tenths of a second."""

        def known(node: Node) -> int:
            statuses = [node.status(f"/status/cluster/nodes/n{number + 1}") for number in range(2)]
            return sum(status["endpoints"].get("e", 0) for status in statuses if isinstance(status, dict))

        for node in self.nodes:
            eventually(lambda node=node: known(node) == tunnels, f"{tunnels} tunnels to be known")

    def drive(self, plan: Callable[[], Awaitable[None]], loads: Sequence[Crowd], what: str) -> None:
        """Run a plan under load, print the results, and check that no request failed."""
        under_load(plan, *loads)
        served, wrong = sum(load.served for load in loads), [each for load in loads for each in load.wrong]
        print(f"\n{what}: {served} requests served, {len(wrong)} failed")
        self.assertEqual(wrong, [])

    def command(self, node: Node, command: str) -> None:
        """Run a command for a node."""
        result = pico(command, f"--server.url=http://127.0.0.1:{node.admin}")
        self.assertEqual(result.returncode, 0, result.stderr)

    async def wait_for_responses(self, loads: Sequence[Crowd]) -> None:
        """Wait for a number of further responses to each load."""
        await asyncio.gather(*(load.until(RESPONSES) for load in loads))


def _known(node: Node) -> Sequence[object]:
    found = node.status("/status/cluster/nodes")
    assert isinstance(found, list)
    return found
