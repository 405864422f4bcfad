"""Agents on several machines that serve the same endpoint."""

from __future__ import annotations

from collections.abc import Sequence

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.service import AgentService
from pico.config.listener import ListenerConfig
from tests.log_events import keep_log_events
from tests.unit.node.server.clusters import GossipCluster


class SharingTests(SynchronousTestCase):
    """Nodes a and b."""

    def setUp(self) -> None:
        self.log = keep_log_events(self)
        self.net = GossipCluster()
        self.net.start_all("a", "b")

    def serve(self, machine: str, *nodes: str, endpoint: str = "e", connections: int = 1) -> AgentService:
        listener = ListenerConfig(endpoint_id=endpoint, addr="4000")
        agent = self.net.start_agent(self.net.host(machine), nodes, listener, connections=connections, machine=machine)
        self.net.advance(3)
        return agent

    def notices(self) -> Sequence[str]:
        """The machines in new notices."""
        start = "info: e: the node says: another agent serves this endpoint, too: "
        notices = [text.removeprefix(start) for text in self.log.messages("client") if "the node says" in text]
        self.log.events.clear()
        return sorted(notices)

    def test_agents_of_one_endpoint_on_two_machines_log_it_whatever_their_nodes(self) -> None:
        for first, second in ("aa", "ab"):
            with self.subTest(nodes=(first, second)):
                agents = [self.serve("one", first), self.serve("other", first, endpoint="f")]
                self.assertEqual(self.notices(), [])
                agents.append(self.serve("two", second))
                self.assertEqual(self.notices(), ["one", "two"])
                for agent in agents:
                    agent.stopService()
                self.net.advance(3)

    def test_agents_that_connect_at_the_same_time_log_it(self) -> None:
        a, b = (self.net.host(name) for name in "ab")
        self.net.cut(a, b)
        self.serve("one", "a")
        self.serve("two", "b")
        self.assertEqual(self.notices(), [])
        self.net.heal(a, b)
        self.net.advance(10)
        self.assertEqual(self.notices(), ["one", "two"])

    def test_agents_on_one_machine_log_nothing(self) -> None:
        self.serve("one", "a")
        self.serve("one", "b", "a", connections=2)
        self.assertEqual(self.notices(), [])

    def test_each_agent_logs_it_once(self) -> None:
        self.serve("one", "a", "b", connections=2)
        self.serve("two", "b", "a", connections=2)
        self.assertEqual(self.notices(), ["one", "two"])
        self.serve("three", "a")
        self.assertEqual(len(self.notices()), 1)
        for node in "ab":
            self.net.nodes[node].service.drain_manager.drain()
            self.net.advance(5)
            self.net.nodes[node].service.drain_manager.undrain()
            self.net.advance(5)
        self.assertEqual(self.notices(), [])
