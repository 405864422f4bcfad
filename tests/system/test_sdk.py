"""Replacing programs that embed the SDK, and draining their nodes, under load and without lost requests.

Clients never retry, and compare every body. A third of the requests are POSTs.
"""

from __future__ import annotations

import asyncio
import signal
import sys
from collections.abc import Sequence

from tests.system.case import Node
from tests.system.crowd import RESPONSES, Crowd
from tests.system.http_client import request_bytes
from tests.system.processes import Program, eventually
from tests.system.two_nodes import TwoNodesTestCase


class SDKTests(TwoNodesTestCase):
    programs = 0

    def program(self, nodes: Sequence[Node], connections: int = 1) -> Program:
        """Start a program, and wait until its tunnels are connected.

        :param nodes: the nodes to connect to, in turn.
        """
        self.programs += 1
        urls = [f"http://127.0.0.1:{node.upstream}" for node in nodes]
        command = [sys.executable, "-m", "tests.system.sdk_program", "e", f"p{self.programs}", str(connections)]
        program = self.testbed.start("program", [*command, *urls])
        eventually(lambda: program.log.count("connected to") >= connections, "the program's tunnels")
        return program

    def replace(self, connections: int) -> None:
        """Replace a program several times: start the next one, then stop the previous one."""
        loads = [Crowd.of_requests(node.proxy, 8) for node in self.nodes]
        running = self.program(self.nodes, connections)
        self.wait_until_served()

        async def plan() -> None:
            nonlocal running
            for number in range(4):
                await self.wait_for_responses(loads)
                # Start with a different node each time.
                nodes = self.nodes if number % 2 else self.nodes[::-1]
                new = await asyncio.to_thread(self.program, nodes, connections)
                running, old = new, running
                await asyncio.to_thread(self.wait_until_known, 2 * connections)
                old.terminate()
                await self.wait_for_responses(loads)
                self.assertEqual(await asyncio.to_thread(old.wait), 0)
            await self.wait_for_responses(loads)

        self.drive(plan, loads, f"4 programs replaced, {connections} tunnels each")

    def test_program_with_one_tunnel_is_replaced_without_a_failed_request(self) -> None:
        self.replace(1)

    def test_program_with_two_tunnels_is_replaced_without_a_failed_request(self) -> None:
        self.replace(2)

    def test_tunnel_moves_from_a_draining_node_without_a_failed_request(self) -> None:
        self.program(self.nodes)
        self.wait_until_served()
        loads = [Crowd.of_requests(node.proxy, 8) for node in self.nodes]

        async def plan() -> None:
            for number in range(4):
                node, other = self.nodes[number % 2], self.nodes[number % 2 - 1]
                await self.wait_for_responses(loads)
                await asyncio.to_thread(self.command, node, "drain")
                await asyncio.to_thread(other.wait_for_tunnels, "e", 1)
                await asyncio.to_thread(node.wait_for_tunnels, "e", 0)
                await self.wait_for_responses(loads)
                await asyncio.to_thread(self.command, node, "undrain")

        self.drive(plan, loads, "4 nodes drained, one tunnel")

    def test_restarting_a_node_loses_no_request(self) -> None:
        self.program(self.nodes)
        self.wait_until_served()
        first, second = self.nodes
        load = Crowd.of_requests(second.proxy, 8)

        async def plan() -> None:
            for _ in range(2):
                # Make sure that the tunnel is at the node that will stop.
                await asyncio.to_thread(self.command, second, "drain")
                await asyncio.to_thread(first.wait_for_tunnels, "e", 1)
                await asyncio.to_thread(self.command, second, "undrain")
                await load.until(RESPONSES)
                first.program.terminate()
                self.assertEqual(await asyncio.to_thread(first.program.wait), 0)
                self.assertNotIn(" cut", first.program.log)
                await load.until(RESPONSES)
                await asyncio.to_thread(first.restart)

        self.drive(plan, [load], "a node restarted twice, one tunnel")

    def test_stopping_program_finishes_its_requests(self) -> None:
        old = self.program(self.nodes[:1])
        self.wait_until_served()
        clients = [node.client() for node in self.nodes]
        for client in clients:
            client.send(request_bytes("GET", "/gate"))
        old.wait_for_log("2 requests waiting")
        self.program(self.nodes[1:])
        old.terminate()
        self.nodes[0].wait_for_tunnels("e", 0)
        for node in self.nodes:
            eventually(lambda node=node: node.fetch("/new").body == b"p2: GET /new\n", "the new program to serve")
        self.assertTrue(old.running)
        old.signal(signal.SIGUSR1)
        for client in clients:
            self.assertEqual(client.response().body, b"p1: GET /gate\n")
            client.close()
        self.assertEqual(old.wait(), 0)
