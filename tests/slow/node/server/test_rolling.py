"""Rolling restarts of a cluster."""

from __future__ import annotations

from twisted.internet.defer import Deferred
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.service import AgentService
from pico.config.listener import ListenerConfig
from pico.errors import PicoError
from tests.unit.node.server.clusters import GossipCluster
from tests.unit.node.server.network import ADMIN, UPSTREAM, Service, request_bytes

#: The upgrade request of a Piko agent.
_UPGRADE = (
    b"GET /piko/v1/upstream/piko HTTP/1.1\r\nHost: node\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: MDEyMzQ1Njc4OWFiY2RlZg==\r\n\r\n"
)

#: What ends its tunnel: GOAWAY with code 2, after which it reconnects, and a Close frame.
_END = bytes.fromhex("820c 000300000000000000000002 880203e9")


class RollingTestCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.net = GossipCluster()
        self.net.start_all("a", "b", "c")
        self.service = Service()
        self.samples = 0

    def agent(self, *nodes: str, connections: int = 1) -> AgentService:
        """Start an agent that connects to the nodes in turn."""
        net = self.net
        host = net.host(f"roaming-{len(net.agents)}")
        host.listenTCP(4000, self.service)
        agent = net.start_agent(host, nodes, ListenerConfig(endpoint_id="e", addr="4000"), connections=connections)
        net.advance(1)
        return agent

    def places(self, node: str) -> int:
        """How many tunnels a node could use for the endpoint, including those of other nodes."""
        there = sum(location.tunnels for location in self.net.locations(node, "e"))
        return self.net.nodes[node].service.view.upstream_endpoints().get("e", 0) + there

    def advance(self, seconds: float, *, without: str = "") -> None:
        """Advance the clock from call to call, and check each time that all nodes but ``without`` have a tunnel."""
        clock = self.net.clock
        end = clock.seconds() + seconds
        while clock.seconds() < end:
            due = min((call.getTime() for call in clock.getDelayedCalls()), default=end)
            self.net.advance(max(0.0, min(due, end) - clock.seconds()))
            for name in self.net.nodes:
                if name != without:
                    self.samples += 1
                    self.assertGreater(self.places(name), 0, f"{name} at {clock.seconds()}")

    def stop(self, name: str) -> Deferred[None]:
        stopped = self.net.nodes[name].service.stopService()
        assert stopped is not None
        return stopped

    def restart(self, name: str, *, within: float) -> None:
        stopped = self.stop(name)
        clock = self.net.clock
        end = clock.seconds() + within
        while not stopped.called and clock.seconds() < end:
            self.advance(0.1)
        self.successResultOf(stopped)
        self.advance(0.5, without=name)
        self.net.start(name, *(other for other in self.net.nodes if other != name))
        while not self.net.nodes[name].ready:
            self.advance(0.1, without=name)
        self.advance(1)


class RollingTests(RollingTestCase):
    def test_endpoint_is_available_on_every_ready_node_throughout(self) -> None:
        self.agent("a", "b", "c")
        for _ in range(2):
            for name in "abc":
                self.restart(name, within=5)
                for node in "abc":
                    client = self.net.get(node=node)
                    self.assertEqual((client.status, client.body), (200, b"hello"))
        self.assertGreater(self.samples, 1000)

    def test_requests_in_flight_are_finished(self) -> None:
        self.service = Service(b"")
        self.agent("c", "a", "b")
        clients = [self.net.get(node=node) for node in "cab"]
        connections = list(self.service.connections)
        stopped = self.stop("c")
        self.advance(8)
        self.assertEqual(self.net.known("a")["c"], "leaving")
        for connection in connections:
            connection.transport.write(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ndone")
        self.advance(1)
        self.assertEqual([client.body for client in clients], [b"done"] * 3)
        self.advance(1, without="c")
        self.successResultOf(stopped)
        self.assertEqual(self.net.known("a")["c"], "left")

    def test_requests_are_cut_and_counted_after_the_grace_period(self) -> None:
        self.service = Service(b"")
        self.agent("c", "a", "b")
        clients = [self.net.get(node=node) for node in "cabb"]
        *connections, answered = self.service.connections
        for connection in connections:
            connection.transport.write(b"HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n")
        # The idle stream is not cut.
        answered.transport.write(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ndone")
        self.advance(0.1)
        self.assertEqual(clients.pop().body, b"done")
        stopped = self.stop("c")
        with capturedLogs() as events:
            for second in range(64):
                for connection in connections:
                    if not connection.lost:
                        connection.transport.write(b"x")
                self.advance(1, without="c" if second >= 58 else "")
                if second < 58:
                    self.assertNoResult(stopped)
                    self.assertEqual([client.lost for client in clients], [None] * 3)
        self.successResultOf(stopped)
        logged = [formatEvent(event) for event in events]
        self.assertIn("grace period over: 1 connection cut", logged)
        self.assertIn("grace period over: 2 streams of other nodes cut", logged)
        self.assertTrue(all(client.lost for client in clients))

    def test_nodes_that_stop_together_do_not_wait_for_each_other(self) -> None:
        self.agent("a", "b", "c")
        stopped = [self.stop(name) for name in "abc"]
        self.net.advance(3)
        for each in stopped:
            self.successResultOf(each)


class NowhereElseTests(RollingTestCase):
    def test_agent_without_another_node_is_served_until_its_timeout(self) -> None:
        self.agent("c")
        stopped = self.stop("c")
        self.advance(9)
        self.assertNoResult(stopped)
        self.net.advance(2)
        self.successResultOf(stopped)
        self.assertEqual(self.places("a"), 0)

    def test_piko_agent_keeps_its_tunnel_until_the_end(self) -> None:
        self.agent("c", "a", "b")
        pikos = self.net.request(_UPGRADE, UPSTREAM, node="c")
        pikos.take()
        stopped = self.stop("c")
        while pikos.lost is None:
            self.assertEqual(pikos.received, b"")
            self.advance(0.05)
        self.assertEqual(pikos.take(), _END)
        self.assertEqual(self.net.nodes["c"].service.view.upstream_endpoints(), {})
        self.assertEqual(self.net.known("a")["c"], "leaving")
        self.advance(2, without="c")
        self.successResultOf(stopped)
        self.assertEqual(self.net.known("a")["c"], "left")


class OrderTests(RollingTestCase):
    def test_drained_node_serves_again_after_undrain(self) -> None:
        self.agent("c", "a", "b")
        c = self.net.nodes["c"].service
        kept, idle = (self.net.get(node="c") for _ in range(2))
        self.assertTrue(c.drain_manager.drain())
        self.assertFalse(c.drain_manager.drain())
        self.advance(5)
        self.assertEqual(c.status, "drained: 0 tunnels, 0 endpoints, 3 nodes")
        for node in "abc":
            self.assertEqual(self.net.known(node)["c"], "leaving")
        self.assertEqual(self.net.request(request_bytes("GET", "/ready"), ADMIN, node="c").status, 503)
        self.assertEqual(self.net.metric("pico_node_leaving", node="c"), 1)
        kept.take()
        self.net.send(kept, request_bytes("GET", "/", "x-pico-endpoint: e"))
        self.assertIn(b"\r\nConnection: close", kept.head)
        self.assertIsNone(idle.lost)
        self.assertEqual(self.net.get(node="c").status, 200)
        refused = self.net.agent(self.service, node="c")
        self.advance(2)
        self.assertEqual(c.view.upstream_endpoints(), {})

        self.assertTrue(c.drain_manager.undrain())
        self.assertFalse(c.drain_manager.undrain())
        self.advance(20)
        self.assertEqual(c.view.upstream_endpoints(), {"e": 1})
        self.assertEqual(self.net.request(request_bytes("GET", "/ready"), ADMIN, node="c").status, 200)
        self.assertEqual(self.net.known("a")["c"], "active")
        self.assertNotIn(b"Connection: close", self.net.get(node="c").head)
        self.assertEqual(self.net.metric("pico_node_leaving", node="c"), 0)
        refused.stopService()

    def test_drained_node_stops_without_delay(self) -> None:
        self.agent("c", "a", "b")
        c = self.net.nodes["c"].service
        self.net.get(node="c")
        c.drain_manager.drain()
        self.advance(5)
        stopped = self.stop("c")
        self.assertFalse(c.drain_manager.drain())
        with self.assertRaisesRegex(PicoError, "is stopping"):
            c.drain_manager.undrain()
        self.advance(1, without="c")
        self.successResultOf(stopped)
