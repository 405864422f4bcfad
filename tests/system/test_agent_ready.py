"""Replacing agents as a supervisor does: the old agent is stopped as soon as the new one is ready."""

from __future__ import annotations

import asyncio

from tests.system.case import Node
from tests.system.crowd import Crowd
from tests.system.http_client import Client
from tests.system.processes import Program, eventually, free_port
from tests.system.services import HTTPService
from tests.system.two_nodes import TwoNodesTestCase


class ReadyTests(TwoNodesTestCase):
    def agent(self, node: Node, service: HTTPService) -> Program:
        """Start an agent, and wait until it is ready."""
        port = free_port()
        settings = {"server.enabled": None, "server.bind_addr": f"127.0.0.1:{port}"}
        program = self.testbed.agent(node, "e", service.port, settings, connected=None)

        def ready() -> bool:
            with Client(port) as client:
                return client.get("/ready").status == 200

        eventually(ready, "the agent to be ready")
        return program

    def test_replacing_agents_by_readiness_loses_no_request(self) -> None:
        service = self.testbed.run(HTTPService("s"))
        loads = [Crowd.of_requests(node.proxy, 8) for node in self.nodes]
        running = self.agent(self.nodes[1], service)
        self.wait_until_served()

        async def plan() -> None:
            nonlocal running
            for number in range(6):
                await self.wait_for_responses(loads)
                new = await asyncio.to_thread(self.agent, self.nodes[number % 2], service)
                running, old = new, running
                old.terminate()
                await self.wait_for_responses(loads)
                self.assertEqual(await asyncio.to_thread(old.wait), 0)
            await self.wait_for_responses(loads)

        self.drive(plan, loads, "6 agents replaced when their successors are ready")
