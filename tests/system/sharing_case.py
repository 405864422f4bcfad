"""The base class for tests of agents whose services share one connection."""

from __future__ import annotations

import asyncio

from tests.system.balancers import HAProxy
from tests.system.case import pico
from tests.system.crowd import RATE, Crowd
from tests.system.fleets import SystemFleetTestCase
from tests.system.postgres import PostgreSQL
from tests.system.processes import eventually
from tests.system.rolling import STEP, RoutingMonitor
from tests.unit.node.tokens.signed_tokens import SECRET

FIVE = tuple(f"one-{number}" for number in range(5))


class SharingTestCase(SystemFleetTestCase):
    def start_cluster(self, commands=None):
        """:param commands: the command of each node, if it is another version."""
        self.balancer = HAProxy(self.testbed, self.places[:3])
        common = {
            "upstream.auth.hmac_secret_key": SECRET,
            "database.url": self.testbed.run(PostgreSQL()).url,
            "fleet.url": f"http://127.0.0.1:{self.balancer.agents}",
        }
        for place in self.places[:3]:
            self.node_settings = {**common, "state_dir": self.testbed.directory / place.name}
            self.start(place, pico=commands[place.name] if commands else ())
            eventually(lambda name=place.name: self.nodes[name].metrics().get("pico_database_up") == 1, "the database")

    def join(self, name, *endpoints, connections=1, **settings):
        identity = self.testbed.directory / f"{name}.json"
        done = pico("join", self.invite(name), f"--connect.identity={identity}")
        self.assertEqual(done.returncode, 0, done.stderr)
        self.agent_settings = {"connect.identity": identity, **settings}
        return self.agent(self.balancer.agents, *endpoints, connections=connections)

    def wait_for(self, *, shared, tunnels):
        def counts():
            metrics = [node.metrics() for node in self.nodes.values()]
            connections = sum(each.get("pico_upstreams_shared_connections", 0) for each in metrics)
            found = connections, sum(self.tunnels().values())
            assert found == (shared, tunnels), found
            return True

        eventually(counts, f"{shared} shared connections and {tunnels} tunnels", interval=0.5)

    def restart_all(self, endpoints, prepare):
        """Restart each node under load. ``prepare`` gets the node's name, and may return new settings."""
        crowd = Crowd(self.balancer.clients, endpoints=endpoints, rate=RATE)
        monitor = RoutingMonitor(self.places[:3], endpoints)

        async def plan():
            for name in "abc":
                await crowd.until(STEP)
                settings = await asyncio.to_thread(prepare, name)
                await asyncio.to_thread(self.stop, name)
                await asyncio.to_thread(self.restart, name, settings)
            await crowd.until(STEP)

        self.drive(crowd, plan, monitor, 4 * STEP, "a rolling restart with joined agents")
        self.assert_nothing_failed(crowd, monitor, 4 * STEP)
