"""Traffic does not depend on the database."""

from __future__ import annotations

import asyncio

from tests.system.balancers import HAProxy
from tests.system.case import pico
from tests.system.crowd import RATE, REQUESTS, Crowd
from tests.system.fleets import SystemFleetTestCase
from tests.system.postgres import PostgreSQL
from tests.system.processes import eventually
from tests.system.rolling import STEP


class OutageTests(SystemFleetTestCase):
    def test_no_request_is_lost_while_postgresql_is_stopped_and_frozen(self):
        database, balancer = self.testbed.run(PostgreSQL()), HAProxy(self.testbed, self.places[:3])
        self.node_settings["fleet.url"] = f"http://127.0.0.1:{balancer.agents}"
        self.start_nodes(database.url)
        self._port = balancer.agents
        for name in ("first", "second", "unwanted"):
            self.join(name, self.invite(name))
        agents = {name: self.start_agent(name, "e") for name in ("first", "second")}
        unwanted, late = self.start_agent("unwanted", "other"), self.invite("late")
        crowd = Crowd(balancer.clients, endpoints=("e",), rate=RATE)

        def restart(node, agent):
            self.stop(node)
            self.restart(node)
            agents[agent].terminate()
            self.assertEqual(agents[agent].wait(), 0)
            agents[agent] = self.start_agent(agent, "e")

        def stopped():
            database.stop()
            restart("a", "first")
            self.wait_for_database(0)
            self.assertIn("cannot use the database", self.command("status").stdout)
            database.start()
            self.wait_for_database(1)

        def frozen():
            database.freeze()
            self.assertIn("check its spelling", self.command("fleet", "remove", "unwanted").stderr)
            unwanted.wait_for_log("an operator has removed this agent")
            restart("b", "second")
            self.wait_for_database(0)

        def restarted():
            database.stop()
            database.start()
            self.wait_for_database(1)
            self.join("late", late)
            self.start_agent("late", "e")
            self.assertIn("no such agent", self.command("fleet", "remove", "unwanted").stderr)

        async def plan():
            for step in (stopped, frozen, restarted):
                await crowd.until(STEP)
                await asyncio.to_thread(step)

        self.drive(crowd, plan, None, REQUESTS, "PostgreSQL stopped, frozen and restarted")
        self.assert_nothing_failed(crowd, None, REQUESTS)

    def join(self, name, invitation):
        done = pico("join", invitation, f"--connect.identity={self.testbed.directory}/{name}.json")
        self.assertEqual(done.returncode, 0, done.stderr)

    def start_agent(self, name, endpoint):
        self.agent_settings = {"connect.identity": f"{self.testbed.directory}/{name}.json"}
        return self.agent(self._port, endpoint)

    def wait_for_database(self, up):
        nodes = self.nodes.values()
        eventually(
            lambda: all(node.metrics().get("pico_database_up") == up for node in nodes), "the metric", interval=0.2
        )
