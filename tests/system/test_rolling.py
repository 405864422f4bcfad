"""Upgrades and failures of nodes under load.

Clients never retry, and see no failure that could have been avoided. Each test prints its results.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter

from tests.system.balancers import HAProxy, NginxBalancer
from tests.system.case import pico
from tests.system.crowd import RATE, REQUESTS, Crowd
from tests.system.rolling import ROUNDS, SLACK, STEP, RollingTestCase, RoutingMonitor


class NodeTests(RollingTestCase):
    def test_rolling_restart_behind_haproxy_loses_no_request(self) -> None:
        places = self.places[:3]
        for place in places:
            self.start(place)
        balancer = HAProxy(self.testbed, places)
        for _ in range(2):
            self.agent(balancer.agents, "e")
        self.agent(balancer.agents, "single", connections=1)
        crowd = Crowd(balancer.clients, endpoints=("e", "single"), rate=RATE)
        monitor = RoutingMonitor(places, ("e", "single", "e-ws", "single-ws"))

        async def plan() -> None:
            for _ in range(ROUNDS):
                for place in places:
                    await crowd.until(STEP)
                    await asyncio.to_thread(self.stop, place.name)
                    await asyncio.to_thread(self.restart, place.name)

        self.drive(crowd, plan, monitor, REQUESTS, f"{ROUNDS} rolling restarts of three nodes behind HAProxy")
        self.assert_nothing_failed(crowd, monitor, REQUESTS)

    def test_rolling_restart_behind_nginx_loses_no_request(self) -> None:
        places = self.places[:3]
        for place in places:
            self.start(place)
        balancer = HAProxy(self.testbed, places)
        nginx = NginxBalancer(self.testbed, places)
        for _ in range(2):
            self.agent(balancer.agents, "e")
        self.agent(balancer.agents, "single", connections=1)
        crowd = Crowd(nginx.port, endpoints=("e", "single"), keep_alive=False, rate=RATE)
        monitor = RoutingMonitor(places, ("e", "single", "e-ws", "single-ws"))

        async def plan() -> None:
            for _ in range(ROUNDS):
                for place in places:
                    await crowd.until(STEP)
                    order = await asyncio.to_thread(pico, "drain", f"--server.url=http://127.0.0.1:{place.admin}")
                    self.assertEqual(order.returncode, 0, order.stderr)
                    await asyncio.to_thread(nginx.use, [other for other in places if other is not place])
                    await asyncio.to_thread(self.stop, place.name)
                    await asyncio.to_thread(self.restart, place.name)
                    await asyncio.to_thread(nginx.use, places)

        self.drive(crowd, plan, monitor, REQUESTS, f"{ROUNDS} rolling restarts of three nodes behind nginx")
        self.assert_nothing_failed(crowd, monitor, REQUESTS)

    def test_restart_with_default_settings_behind_nginx_loses_no_post(self) -> None:
        # nginx is not told about the restarts.
        places = self.places[:3]
        for place in places:
            self.start(place, drain_delay=0)
        balancer = HAProxy(self.testbed, places)
        nginx = NginxBalancer(self.testbed, places, next_upstream="error timeout")
        for _ in range(2):
            self.agent(balancer.agents, "e")
        crowd = Crowd(nginx.port, streams=1, websockets=1, methods=["POST"], rate=RATE)

        async def plan() -> None:
            for _ in range(ROUNDS):
                for place in places:
                    await crowd.until(STEP)
                    await asyncio.to_thread(self.stop, place.name)
                    await asyncio.to_thread(self.restart, place.name)

        self.drive(crowd, plan, None, REQUESTS // 4, f"{ROUNDS} rolling restarts with default settings behind nginx")
        self.assert_nothing_failed(crowd, None, REQUESTS // 4)

    def test_killed_nodes_fail_only_requests_in_flight(self) -> None:
        places = self.places[:3]
        for place in places:
            self.start(place)
        balancer = HAProxy(self.testbed, places, retries=3)
        for _ in range(2):
            self.agent(balancer.agents, "e")
        crowd = Crowd(balancer.clients, max_failures=1000, rate=RATE)
        killed: list[float] = []

        async def plan() -> None:
            for number in range(3):
                place, other = places[number], places[number - 1]
                await crowd.until(STEP)
                await asyncio.to_thread(self.stop, place.name)
                await asyncio.to_thread(self.restart, place.name)
                await asyncio.to_thread(self.settle, 8)
                await crowd.until(STEP)
                # Before killing: failures caused by it cannot be earlier.
                killed.append(time.monotonic())
                await asyncio.to_thread(self.nodes[other.name].program.kill)
                await crowd.until(STEP)
                await asyncio.to_thread(self.restart, other.name)
                await asyncio.to_thread(self.settle, 8)

        self.drive(crowd, plan, None, REQUESTS, "three nodes restarted, and one killed after each")
        kinds = Counter(failure.what.split(" ")[0] for failure in crowd.failures)
        print(f"{len(killed)} nodes killed, with requests in flight: {dict(kinds)}")
        for failure in crowd.failures:
            self.assertTrue(
                any(moment < failure.ended and failure.began < moment + SLACK for moment in killed), failure
            )
        self.assertLessEqual(len(crowd.failures), len(killed) * crowd.size)
