"""Replacing agents, and adding and removing nodes, under load. Clients that never retry see no failures.

Each test prints its results.
"""

from __future__ import annotations

import asyncio

from tests.system.balancers import HAProxy
from tests.system.crowd import RATE, REQUESTS, Crowd
from tests.system.processes import Program
from tests.system.rolling import GRACE_PERIOD, STEP, RollingTestCase, RoutingMonitor


class AgentTests(RollingTestCase):
    def begin(self) -> tuple[HAProxy, list[Program]]:
        """Start three nodes, and two agents for one endpoint."""
        places = self.places[:3]
        for place in places:
            self.start(place)
        balancer = HAProxy(self.testbed, places)
        return balancer, [self.agent(balancer.agents, "e") for _ in range(2)]

    def end(self, agent: Program) -> None:
        """Stop an agent."""
        agent.terminate()
        self.assertEqual(agent.wait(GRACE_PERIOD + 10), 0)

    def test_restarting_agents_in_turn_loses_no_request(self) -> None:
        balancer, agents = self.begin()
        crowd = Crowd(balancer.clients, rate=RATE)
        monitor = RoutingMonitor(self.places[:3], ("e", "e-ws"))

        async def plan() -> None:
            for number in (0, 1, 0, 1):
                await crowd.until(STEP)
                await asyncio.to_thread(self.end, agents[number])
                agents[number] = await asyncio.to_thread(self.agent, balancer.agents, "e")
                await asyncio.to_thread(self.settle, 8)

        self.drive(crowd, plan, monitor, REQUESTS, "two agents restarted twice")
        self.assert_nothing_failed(crowd, monitor, REQUESTS)

    def test_restarting_an_agent_and_a_node_together_loses_no_request(self) -> None:
        balancer, agents = self.begin()
        crowd = Crowd(balancer.clients, rate=RATE)
        monitor = RoutingMonitor(self.places[:3], ("e", "e-ws"))

        async def plan() -> None:
            for number, name in enumerate("abc"):
                await crowd.until(STEP)
                await asyncio.gather(
                    asyncio.to_thread(self.end, agents[number % 2]), asyncio.to_thread(self.stop, name)
                )
                _, agents[number % 2] = await asyncio.gather(
                    asyncio.to_thread(self.restart, name), asyncio.to_thread(self.agent, balancer.agents, "e")
                )
                await asyncio.to_thread(self.settle, 8)

        self.drive(crowd, plan, monitor, REQUESTS, "an agent and a node restarted at the same time, three times")
        self.assert_nothing_failed(crowd, monitor, REQUESTS)


class ScaleTests(RollingTestCase):
    def test_scaling_from_three_nodes_to_five_and_back_loses_no_request(self) -> None:
        for place in self.places[:3]:
            self.start(place)
        balancer = HAProxy(self.testbed, self.places)
        for _ in range(3):
            self.agent(balancer.agents, "e")
        crowd = Crowd(balancer.clients, rate=RATE)
        monitor = RoutingMonitor(self.places, ("e", "e-ws"))

        async def plan() -> None:
            for place in self.places[3:]:
                await crowd.until(STEP)
                await asyncio.to_thread(self.start, place)
            # New connections include the new nodes.
            for _ in range(3):
                await asyncio.to_thread(self.agent, balancer.agents, "e")
            await asyncio.to_thread(self.settle, 24)
            print(f"tunnels at five nodes: {self.tunnels()}")
            self.assertGreater(min(self.tunnels().values()), 0)
            for place in self.places[:2]:
                await crowd.until(STEP)
                await asyncio.to_thread(self.stop, place.name)
            await asyncio.to_thread(self.settle, 24)
            print(f"tunnels at three nodes: {self.tunnels()}")
            self.assertGreater(min(self.tunnels().values()), 0)

        self.drive(crowd, plan, monitor, REQUESTS, "three nodes, five, and three again")
        self.assert_nothing_failed(crowd, monitor, REQUESTS)
