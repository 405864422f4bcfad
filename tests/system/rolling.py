"""Shared code for tests of upgrades under load: a cluster, agents, clients, and checks of routing tables."""

from __future__ import annotations

import asyncio
import contextlib
import sys
import time
from collections.abc import Awaitable, Callable, Sequence

from tests.system.balancers import Backend
from tests.system.case import Node, Settings, SystemTestCase, flags
from tests.system.crowd import IS_LARGE, Crowd
from tests.system.http_client import AsyncClient, Broken, Malformed
from tests.system.processes import PICO, Program, eventually, free_port

#: Number of responses between two steps of a plan, and how often all nodes are restarted.
STEP = 2000 if IS_LARGE else 50
ROUNDS = 2 if IS_LARGE else 1

#: Settings of each node, in seconds.
DRAIN_DELAY = 3
GRACE_PERIOD = 20

#: How long a killed node may seem to be alive, in seconds, until others notice that its connections are closed.
SLACK = 0.5

KEY = "a-secret-of-this-cluster-long-and-random"


class RoutingMonitor:
    """Checks continuously that every running node knows a tunnel for each endpoint.

    :ivar checks: number of checks, each of one node.
    :ivar missing: missing endpoints.
    """

    def __init__(self, nodes: Sequence[Backend], endpoints: Sequence[str]) -> None:
        self._nodes = nodes
        self._endpoints = endpoints
        self.checks = 0
        self.missing: list[str] = []

    async def watch(self) -> None:
        """Check until cancelled."""
        while True:
            for node in self._nodes:
                with contextlib.suppress(OSError, Broken, Malformed, TimeoutError):
                    async with asyncio.timeout(5):
                        await self._look(node)
            await asyncio.sleep(0.1 if IS_LARGE else 0.5)

    async def _look(self, node: Backend) -> None:
        client = await AsyncClient.connect(node.admin)
        try:
            if (await client.exchange("GET", "/ready", endpoint=None)).status != 200:
                return
            total = dict.fromkeys(self._endpoints, 0)
            for each in self._nodes:
                response = await client.exchange("GET", f"/status/cluster/nodes/{each.name}", endpoint=None)
                found = response.json()
                assert isinstance(found, dict)
                if response.status == 200 and found["status"] in ("active", "leaving"):
                    for endpoint in self._endpoints:
                        total[endpoint] += found["endpoints"].get(endpoint, 0)
            self.checks += 1
            self.missing += [f"{node.name} knows no tunnel for {name}" for name, count in total.items() if not count]
        finally:
            client.close()


class RollingTestCase(SystemTestCase):
    """Tests with nodes behind load balancers, agents and a service.

    :ivar node_settings: additional ones, as are ``agent_settings``.
    """

    def setUp(self) -> None:
        super().setUp()
        self.node_settings: dict[str, object] = {}
        self.agent_settings: dict[str, object] = {}
        self.nodes: dict[str, Node] = {}
        self.places = [Backend(name, free_port(), free_port(), free_port()) for name in "abcde"]
        self._gossip = {name: free_port() for name in "abcde"}
        secret = self.testbed.directory / "secret"
        secret.write_text(f"{KEY}\n")
        secret.chmod(0o600)
        self._secret = str(secret)
        self._ports = free_port(), free_port()
        command = [sys.executable, "-m", "tests.system.lean_service", "service", *map(str, self._ports)]
        service = self.testbed.start("service", command)
        service.wait_for_log("listening on")

    # Nodes

    def start(self, place: Backend, *, drain_delay: int = DRAIN_DELAY, pico: Sequence[str] = ()) -> None:
        """Start a node for the first time, and wait until it is ready.

        :param pico: the command of another installation.
        """
        name = place.name
        seeds = [f"127.0.0.1:{self._gossip[other]}" for other in self.nodes]
        self.nodes[name] = Node(
            self.testbed,
            {
                "proxy.bind_addr": f"127.0.0.1:{place.proxy}",
                "upstream.bind_addr": f"127.0.0.1:{place.upstream}",
                "admin.bind_addr": f"127.0.0.1:{place.admin}",
                "cluster.gossip.bind_addr": f"127.0.0.1:{self._gossip[name]}",
                "cluster.node_id": name,
                "cluster.secret_keys_file": self._secret,
                **({"cluster.join": ",".join(seeds)} if seeds else {}),
                "drain_delay": f"{drain_delay}s",
                "grace_period": f"{GRACE_PERIOD}s",
                "proxy.access_log.disable": "true",
                **self.node_settings,
            },
            command=[*pico, "server"] if pico else None,
        )

    def stop(self, name: str) -> None:
        """Stop a node, and check that it drains in time without aborting requests."""
        program = self.nodes[name].program
        began = time.monotonic()
        program.terminate()
        self.assertEqual(program.wait(DRAIN_DELAY + GRACE_PERIOD + 10), 0)
        self.assertNotIn(" cut", program.log)
        print(f"node {name} exited after {time.monotonic() - began:.1f} s")

    def restart(self, name: str, settings: Settings | None = None) -> None:
        """Restart a node that has exited.

        :param settings: settings to change.
        """
        others = ",".join(f"127.0.0.1:{self._gossip[other]}" for other in self.nodes if other != name)
        self.nodes[name].restart({"cluster.join": others, **(settings or {})})

    def tunnels(self) -> dict[str, int]:
        """Return the number of tunnels of each running node."""
        return {name: self.tunnels_at(node) for name, node in self.nodes.items() if node.program.running}

    def tunnels_at(self, node: Node) -> int:
        endpoints = node.status("/status/upstream/endpoints")
        assert isinstance(endpoints, dict)
        return sum(endpoints.values())

    def settle(self, tunnels: int) -> None:
        """Wait for a total number of tunnels, spread over at least two nodes."""

        def settled() -> bool:
            found = self.tunnels().values()
            return sum(found) == tunnels and sum(map(bool, found)) > 1

        eventually(settled, f"{tunnels} tunnels")

    # Agents

    def agent(self, port: int, *endpoints: str, connections: int = 2, pico: Sequence[str] = PICO) -> Program:
        """Start an agent, and wait until all its tunnels are connected."""
        http, websocket = self._ports
        listeners = ",".join(f"{name}/127.0.0.1:{http},{name}-ws/127.0.0.1:{websocket}" for name in endpoints)
        settings = {
            "connect.url": f"http://127.0.0.1:{port}",
            "endpoints": listeners,
            "connections": connections,
            "grace_period": f"{GRACE_PERIOD}s",
            **self.agent_settings,
        }
        program = self.testbed.start("agent", [*pico, "agent", *flags(settings)])
        wanted = 2 * len(endpoints) * connections
        eventually(lambda: program.log.count(": connected to") >= wanted, f"{wanted} tunnels of {endpoints}")
        return program

    # Load

    def drive(
        self,
        crowd: Crowd,
        plan: Callable[[], Awaitable[None]],
        monitor: RoutingMonitor | None,
        at_least: int,
        what: str,
    ) -> None:
        """Run a plan while clients send requests."""

        async def run() -> None:
            watching = asyncio.create_task(monitor.watch()) if monitor is not None else None
            try:
                await crowd.run(plan, at_least)
            finally:
                if watching is not None:
                    watching.cancel()
                    with contextlib.suppress(asyncio.CancelledError):
                        await watching

        asyncio.run(run())
        print(crowd.summary(what))
        if monitor is not None:
            print(f"{monitor.checks} checks of routing tables, {len(monitor.missing)} endpoints missing")

    def assert_nothing_failed(self, crowd: Crowd, monitor: RoutingMonitor | None, at_least: int) -> None:
        """Check that no request failed, and that every node always knew all endpoints."""
        self.assertEqual(crowd.wrong, [])
        self.assertGreaterEqual(crowd.served, at_least)
        for kind in ("stream", "websocket"):
            self.assertGreater(crowd.counts[kind], 0)
        if monitor is not None:
            self.assertGreater(monitor.checks, 0)
            self.assertEqual(monitor.missing, [])
