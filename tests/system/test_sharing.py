"""Several agents of one endpoint under load: if one stops, fails or misbehaves, clients see no avoidable failure.

Clients never retry, and compare every body.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from tests.system.case import Node, SystemTestCase
from tests.system.crowd import REQUESTS, RESPONSES, Crowd
from tests.system.processes import Program, eventually
from tests.system.services import HTTPService


async def _in_thread(call: Callable[[], object]) -> None:
    await asyncio.get_running_loop().run_in_executor(None, call)


class SharingTests(SystemTestCase):
    def _node(self) -> Node:
        return self.testbed.node()

    def test_stopping_agents_in_turn_loses_no_request(self) -> None:
        node = self._node()
        service = self.testbed.run(HTTPService("s"))
        agents: list[Program] = [self.testbed.agent(node, "e", service.port, connected=n) for n in (1, 2)]
        load = Crowd.of_requests(node.proxy, 40)

        async def plan() -> None:
            for round_number in range(4):
                await load.until(RESPONSES)
                agents[round_number % 2].terminate()
                await _in_thread(agents[round_number % 2].wait)
                agents[round_number % 2] = await asyncio.to_thread(
                    self.testbed.agent, node, "e", service.port, connected=2
                )

        asyncio.run(load.run(plan, at_least=REQUESTS // 5))
        self.assertEqual(load.wrong, [])
        print(f"served {load.served} requests through four graceful stops of an agent, 0 failed")

    def test_agents_share_the_requests(self) -> None:
        node = self._node()
        services = [self.testbed.run(HTTPService(f"s{n}")) for n in range(2)]
        for number, service in enumerate(services):
            self.testbed.agent(node, "e", service.port, connected=number + 1)
        load = Crowd.of_requests(node.proxy, 10, rate=0)

        async def plan() -> None:
            pass

        asyncio.run(load.run(plan, at_least=1000))
        self.assertEqual(load.wrong, [])
        shares = [sum(service.counts.values()) for service in services]
        self.assertGreater(min(shares), sum(shares) // 4)

    def test_requests_move_to_the_agent_whose_service_is_up(self) -> None:
        node = self._node()
        service = self.testbed.run(HTTPService("s"))
        program, port = self.testbed.service_program("doomed")
        self.testbed.agent(node, "e", service.port, connected=1)
        self.testbed.agent(node, "e", port, connected=2)
        program.kill()
        load = Crowd.of_requests(node.proxy, 20, rate=0)

        async def plan() -> None:
            pass

        asyncio.run(load.run(plan, at_least=1500))
        self.assertEqual(load.wrong, [])
        self.assertGreater(node.metrics()["pico_proxy_retries_total"], 0)

    def test_killed_agent_costs_no_idempotent_request(self) -> None:
        node = self._node()
        service = self.testbed.run(HTTPService("s"))
        agents = [self.testbed.agent(node, "e", service.port, connected=n) for n in (1, 2)]
        load = Crowd.of_requests(node.proxy, 20, methods=["GET"])

        async def plan() -> None:
            await load.until(RESPONSES)
            agents[0].kill()
            await load.until(RESPONSES)

        asyncio.run(load.run(plan, at_least=0))
        self.assertEqual(load.wrong, [])
        node.wait_for_tunnels("e", 1)
        self.testbed.agent(node, "e", service.port, connected=2)

    def test_five_hundred_clients_share_one_tunnel(self) -> None:
        node = self._node()
        service = self.testbed.run(HTTPService("s"))
        self.testbed.agent(node, "e", service.port)
        load = Crowd.of_requests(node.proxy, 500, rate=0)

        async def plan() -> None:
            pass

        asyncio.run(load.run(plan, at_least=1500))
        self.assertEqual(load.wrong, [])


class ComingBackTests(SystemTestCase):
    def test_agent_reconnects_to_a_restarted_node(self) -> None:
        node = self.testbed.node()
        service = self.testbed.run(HTTPService("s"))
        self.testbed.agent(node, "e", service.port)
        self.assertEqual(node.fetch("/").status, 200)
        node.program.terminate()
        self.assertEqual(node.program.wait(), 0)
        node.restart()
        node.wait_for_tunnels("e", 1)
        self.assertEqual(node.fetch("/").status, 200)

    def test_agent_reconnects_to_a_killed_node(self) -> None:
        node = self.testbed.node()
        service = self.testbed.run(HTTPService("s"))
        self.testbed.agent(node, "e", service.port)
        node.program.kill()
        node.restart()
        node.wait_for_tunnels("e", 1)
        self.assertEqual(node.fetch("/").status, 200)

    def test_keep_alive_finds_a_frozen_agent(self) -> None:
        node = self.testbed.node({"upstream.keepalive-interval": "500ms", "upstream.keepalive-timeout": "500ms"})
        service = self.testbed.run(HTTPService("s"))
        agent = self.testbed.agent(node, "e", service.port)
        agent.freeze()
        node.wait_for_tunnels("e", 0)
        response = node.fetch("/")
        self.assertEqual((response.status, response.json()["error"]), (502, "no available upstreams"))
        agent.thaw()
        node.wait_for_tunnels("e", 1)
        eventually(lambda: node.fetch("/").status == 200, "the resumed agent to serve requests")
