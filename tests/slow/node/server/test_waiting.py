"""Requests that wait for an upstream after an agent disconnected."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.service import AgentService
from tests.unit.node.server.clusters import GossipCluster
from tests.unit.node.server.network import OK, UPSTREAM, Client, Service, request_bytes


class WaitingTestCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.net = GossipCluster()
        self.net.start_all("a", "b", "c")
        self.service = Service()
        self.agent = self.net.agent(self.service, node="b")
        self.net.advance(1)

    def replace(self, node: str) -> AgentService:
        """Replace the agent with one that connects to another node."""
        new = self.net.agent(self.service, node=node)
        self.agent.stopService()
        self.net.pump()
        return new

    def cut(self) -> None:
        """Break the connection of the agent."""
        b = self.net.nodes["b"].host
        for pipe in list(self.net.pipes):
            for end in (pipe.left, pipe.right):
                if end.getHost().host == b.address and end.getHost().port == UPSTREAM:
                    end.abortConnection()
        self.net.pump()

    def ask_all(self, method: str = "GET") -> list[Client]:
        body = b"body" if method == "POST" else b""
        request = request_bytes(method, "/", "x-pico-endpoint: e", body=body)
        return [self.net.request(request, node=node) for node in "abc"]

    def statuses(self, clients: list[Client]) -> list[int]:
        """The statuses of the responses; 0 for none yet."""
        return [client.status for client in clients]


class SuccessorTests(WaitingTestCase):
    def test_request_waits_until_the_new_node_of_an_agent_is_known(self) -> None:
        self.replace("c")
        clients = self.ask_all()
        self.assertEqual(self.statuses(clients), [0, 0, 200])
        self.net.advance(0.5)
        self.assertEqual([client.body for client in clients], [b"hello"] * 3)
        self.assertEqual([self.net.metric(_FOUND, node=node) for node in "abc"], [1, 1, 0])

    def test_only_the_node_that_the_client_reached_waits(self) -> None:
        self.replace("c")
        self.net.get(node="a")
        refusals = 'pico_cluster_link_answers_total{direction="in",verdict="no_endpoint"}'
        self.assertEqual(self.net.metric(refusals, node="b"), 1)
        self.assertEqual(
            [self.net.metric("pico_proxy_waiting_requests", node=node) for node in "abc"],
            [1, 0, 0],
        )

    def test_agent_that_reconnects_to_its_node_is_found(self) -> None:
        self.agent.stopService()
        self.net.advance(0.001)
        clients = self.ask_all()
        self.assertEqual(self.statuses(clients), [0, 0, 0])
        self.net.agent(self.service, node="b")
        self.net.advance(0.001)
        self.assertEqual(self.statuses(clients), [0, 200, 0])
        self.net.advance(0.5)
        self.assertEqual(self.statuses(clients), [200] * 3)

    def test_request_fails_if_no_agent_reconnects(self) -> None:
        self.agent.stopService()
        self.net.pump()
        clients = self.ask_all()
        self.net.advance(0.8)
        self.assertEqual(self.statuses(clients), [0] * 3)
        # Two nodes learn of it later than the third.
        self.net.advance(0.8)
        for client in (*clients, *self.ask_all()):
            self.assertEqual((client.status, client.error), (502, "no available upstreams"))

    def test_node_that_learned_of_the_loss_waits_too(self) -> None:
        self.agent.stopService()
        self.net.advance(0.5)
        self.assertEqual(self.net.locations("a", "e"), ())
        clients = self.ask_all()
        self.assertEqual(self.statuses(clients), [0, 0, 0])
        self.net.agent(self.service, node="c")
        self.net.advance(0.4)
        self.assertEqual(self.statuses(clients), [200] * 3)

    def test_request_for_an_unknown_endpoint_fails_at_once(self) -> None:
        self.replace("c")
        for node in "abc":
            self.assertEqual(self.net.get(endpoint="other", node=node).status, 502)


class LostTests(WaitingTestCase):
    def test_requests_wait_for_a_broken_tunnel_to_reconnect(self) -> None:
        for method in ("GET", "POST"):
            self.service.response = b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello" if method == "GET" else b""
            self.cut()
            clients = self.ask_all(method)
            self.assertEqual(self.statuses(clients), [0, 0, 0])
            self.net.advance(0.9)
            for connection in self.service.connections:
                if method == "POST" and connection.received.endswith(b"body"):
                    connection.transport.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
            self.net.pump()
            self.assertEqual(self.statuses(clients), [200] * 3)
            self.net.advance(10)
        self.assertEqual(self.service.received.count(b"POST / "), 3)

    def test_idempotent_requests_in_flight_on_a_broken_tunnel_are_sent_over_the_next_one(self) -> None:
        for reused in (False, True):
            clients = self.ask_all() if reused else []
            self.assertEqual(self.statuses(clients), [200] * len(clients))
            self.service.response = b""
            clients, posts = self.ask_all(), self.ask_all("POST")
            self.assertEqual(self.statuses(clients + posts), [0] * 6)
            self.service.response = OK
            self.cut()
            self.net.advance(1)
            self.assertEqual(self.statuses(clients), [200] * 3, reused)
            self.assertEqual(self.statuses(posts), [502] * 3, reused)
            self.net.advance(10)

    def test_requests_wait_for_agents_of_a_killed_node(self) -> None:
        self.net.kill("b")
        clients = [self.net.get(node=node) for node in "ac"]
        self.net.advance(0.2)
        self.assertEqual(self.statuses(clients), [0, 0])
        self.net.agent(self.service, node="c")
        self.net.advance(0.5)
        self.assertEqual(self.statuses(clients), [200, 200])


class StoppedTests(WaitingTestCase):
    def test_pending_requests_are_answered_before_the_node_stops(self) -> None:
        self.agent.stopService()
        self.net.pump()
        client = self.net.get(node="a")
        stopped = self.net.nodes["a"].service.stopService()
        assert stopped is not None
        self.net.advance(0.5)
        self.assertEqual(client.status, 0)
        self.assertNoResult(stopped)
        self.net.advance(2)
        self.assertEqual(client.status, 502)
        self.assertIn(b"\r\nConnection: close", client.head)
        self.successResultOf(stopped)

    def test_pending_requests_are_dropped_on_the_second_stop(self) -> None:
        self.agent.stopService()
        self.net.pump()
        client = self.net.get(node="b")
        for _ in range(2):
            self.net.nodes["b"].service.stopService()
            self.net.pump()
        self.assertIsNotNone(client.lost)


_FOUND = 'pico_proxy_waits_total{outcome="found"}'
