"""Endpoints whose service is down."""

from __future__ import annotations

import socket

from twisted.trial.unittest import SynchronousTestCase

from pico.config.listener import HealthConfig, ListenerConfig
from tests.unit.node.server.clusters import GossipCluster
from tests.unit.node.server.network import Network, Service

LISTENER = ListenerConfig(endpoint_id="e", addr="4000", health=HealthConfig(path="/ready", interval=1.0))


class HealthTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.net = Network()
        self.net.start_node()
        self.service = Service(b"first")
        self.net.agent(self.service, listener=LISTENER)
        self.net.advance(2)

    def break_service(self) -> None:
        """Let the service fail until its agent is sure."""
        self.healthy, self.service.response = self.service.response, b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n"
        self.net.advance(4)

    def states(self) -> list[tuple[object, object]]:
        found = self.net.status("/status/upstream/tunnels")["tunnels"]
        return [(tunnel["status"], tunnel.get("problem")) for tunnel in found]

    def test_endpoint_without_a_working_service_says_so_until_it_is_up(self) -> None:
        self.assertEqual((self.net.get().body, self.states()), (b"first", [("active", None)]))
        self.break_service()
        client = self.net.get()
        self.assertEqual((client.status, client.error), (502, "upstream unreachable"))
        self.assertIn(b"the agent could not reach its service", client.body)
        self.assertEqual(self.states(), [("service down", "status 503")])
        (problem,) = self.net.status("/status/cluster/problems")
        self.assertRegex(problem, "^the service of e is down: status 503; start it, where the agent .* runs$")
        self.assertIn(f"the agent {socket.gethostname()} runs", problem)
        self.service.response = self.healthy
        self.net.advance(1.5)
        self.assertEqual(self.net.get().body, b"first")
        self.net.advance(3)
        self.assertEqual(self.states(), [("active", None)])

    def test_other_agents_take_over_before_a_request_finds_out(self) -> None:
        self.net.agent(Service(b"second"))
        self.net.advance(2)
        self.break_service()
        before = self.service.received.count(b"GET / ")
        self.assertEqual({self.net.get().body for _ in range(6)}, {b"second"})
        self.assertEqual(self.service.received.count(b"GET / "), before)

    def test_state_of_the_service_ends_with_its_agent(self) -> None:
        self.break_service()
        self.net.agents[0].stopService()
        self.net.advance(3)
        self.assertEqual((self.net.get().error, self.states()), ("no available upstreams", []))


class ClusterTests(SynchronousTestCase):
    def test_every_node_says_that_the_service_is_down(self) -> None:
        net = GossipCluster()
        net.start_all("a", "b")
        net.agent(None, node="a", listener=LISTENER)
        net.advance(2)
        self.assertEqual([net.get(node=node).error for node in "ab"], ["upstream unreachable"] * 2)
        net.agents[0].stopService()
        net.advance(3)
        self.assertEqual([net.get(node=node).error for node in "ab"], ["no available upstreams"] * 2)
