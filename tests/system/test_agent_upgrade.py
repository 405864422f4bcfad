"""Replacing agents under load, without lost requests.

Clients never retry, and compare every body. A third of the requests are POSTs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from tests.system.case import Node, Settings, SystemTestCase
from tests.system.crowd import RESPONSES, Crowd, under_load
from tests.system.processes import Program, eventually, free_port
from tests.system.services import HTTPService

#: How often an agent is replaced.
UPGRADES = 5

#: Number of clients per node.
CLIENTS = 8


class UpgradeTestCase(SystemTestCase):
    """Nodes with clients, and agents that are replaced.

    :cvar size: number of nodes.
    :cvar settings: settings of each node.
    """

    size = 2
    settings: Settings = {}

    def setUp(self) -> None:
        super().setUp()
        self.service = self.testbed.run(HTTPService("s"))
        ports = [free_port() for _ in range(self.size)]
        seeds = ",".join(f"127.0.0.1:{port}" for port in ports)
        self.nodes = [self._node(number, port, seeds) for number, port in enumerate(ports)]
        for node in self.nodes:
            eventually(lambda node=node: len(_known(node)) == self.size, "the nodes to know each other")

    def _node(self, number: int, port: int, seeds: str) -> Node:
        return self.testbed.node(
            {
                "cluster.node-id": f"n{number + 1}",
                "cluster.gossip.bind-addr": f"127.0.0.1:{port}",
                "cluster.join": seeds,
                "cluster.join-timeout": "1s",
                "cluster.abort-if-join-fails": "false",
                **self.settings,
            }
        )

    def agent(self, nodes: Sequence[Node], connections: int) -> Program:
        """Start an agent, and wait until its tunnels are connected."""
        urls = ",".join(f"http://127.0.0.1:{node.upstream}" for node in nodes)
        settings = {"connect.url": urls, "connections": connections}
        program = self.testbed.agent(nodes[0], "e", self.service.port, settings, connected=None)
        # Do not wait longer. The other nodes may not know the tunnels yet.
        eventually(lambda: program.log.count("connected to") >= connections, "the agent's tunnels", interval=0.001)
        return program

    def wait_until_served(self) -> None:
        """Wait until every node can reach the endpoint."""
        for node in self.nodes:
            eventually(lambda node=node: node.fetch("/x").status == 200, "the endpoint to be served")

    def waits(self) -> int:
        """Return how many requests had to wait at a node until an upstream became available."""
        found = [node.metrics()['pico_proxy_waits_total{outcome="found"}'] for node in self.nodes]
        return int(sum(found))


class AgentUpgradeTests(UpgradeTestCase):
    def upgrade(self, connections: int) -> None:
        """Replace an agent several times under load, and print the results."""
        loads = [Crowd.of_requests(node.proxy, CLIENTS) for node in self.nodes]
        self.running = self.agent(self.nodes, connections)
        self.wait_until_served()

        async def wait_for_responses() -> None:
            await asyncio.gather(*(load.until(RESPONSES) for load in loads))

        async def plan() -> None:
            for number in range(UPGRADES):
                await wait_for_responses()
                # Start with a different node each time.
                nodes = self.nodes if number % 2 else self.nodes[::-1]
                new = await asyncio.to_thread(self.agent, nodes, connections)
                self.running, old = new, self.running
                old.terminate()
                await wait_for_responses()
                self.assertEqual(await asyncio.to_thread(old.wait), 0)
            await wait_for_responses()

        under_load(plan, *loads)
        served, wrong = sum(load.served for load in loads), [each for load in loads for each in load.wrong]
        print(f"\n{UPGRADES} upgrades, {connections} tunnels: {served} requests served, {len(wrong)} failed")
        self.assertEqual(wrong, [])

    def test_agent_with_one_tunnel_is_replaced_without_a_failed_request(self) -> None:
        self.upgrade(1)

    def test_agent_with_two_tunnels_is_replaced_without_a_failed_request(self) -> None:
        self.upgrade(2)


class AtOnceTests(UpgradeTestCase):
    size = 3
    #: Slow gossip makes some requests wait, for as long as a new process may need to start on a slow machine.
    settings = {"cluster.gossip.interval": "1s", "proxy.wait-for-upstream": "20s"}

    def drive(self, what: str, replace: Callable[[int], None]) -> Sequence[Crowd]:
        """Replace the only agent of an endpoint several times under load, and print the results."""
        loads = [Crowd.of_requests(node.proxy, CLIENTS, max_failures=1000) for node in self.nodes]
        self.running = self.agent(self.nodes[:1], 1)
        self.wait_until_served()

        async def plan() -> None:
            for number in range(1, UPGRADES + 1):
                await asyncio.gather(*(load.until(RESPONSES) for load in loads))
                await asyncio.to_thread(replace, number)
            await asyncio.gather(*(load.until(RESPONSES) for load in loads))

        under_load(plan, *loads)
        served, wrong = sum(load.served for load in loads), sum(len(load.wrong) for load in loads)
        gap = max(load.gap for load in loads)
        print(
            f"\n{what}, {UPGRADES} times: {served} requests served, {self.waits()} of which waited, {wrong} failed; "
            f"longest gap {gap:.2f} s"
        )
        return loads

    def test_agent_replaced_at_another_node_at_the_same_moment_loses_no_request(self) -> None:

        def replace(number: int) -> None:
            new = self.agent([self.nodes[number % self.size]], 1)
            self.running.terminate()
            self.assertEqual(self.running.wait(), 0)
            self.running = new

        loads = self.drive("an agent replaced by one at another node", replace)
        self.assertEqual([each for load in loads for each in load.wrong], [])
        self.assertGreater(self.waits(), 0)

    def test_killed_agent_costs_each_client_at_most_the_request_in_flight(self) -> None:

        def replace(number: int) -> None:
            self.running.kill()
            self.running = self.agent([self.nodes[number % self.size]], 1)

        loads = self.drive("an agent killed, and started at another node", replace)
        for load in loads:
            self.assertLessEqual(len(load.wrong), UPGRADES * CLIENTS, load.wrong)
        self.assertGreater(self.waits(), 0)


def _known(node: Node) -> Sequence[object]:
    found = node.status("/status/cluster/nodes")
    assert isinstance(found, list)
    return found
