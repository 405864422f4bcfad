"""Access rules of agents, with complete nodes."""

from __future__ import annotations

import random

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.service import AgentService, make_agent
from pico.config.access import AccessRule
from pico.config.agent import AgentConfig, Connect, ListenerConfig
from pico.config.server import Proxy
from pico.upstream.sharing import AWAY
from tests.log_events import keep_log_events
from tests.server.clusters import GossipCluster
from tests.server.support import GET, UPSTREAM, Service, request_bytes

NO_UPSTREAM = (502, b"")


class AgentRuleTests(SynchronousTestCase):
    """Nodes a and b, each with an agent, and a service beside each."""

    def setUp(self) -> None:
        self.log = keep_log_events(self)
        self.net = GossipCluster(gossip_interval=0.5)
        self.net.start_all("a", "b")
        self.services = {name: Service(name.encode()) for name in ("one", "two")}
        for name, service in self.services.items():
            self.net.host(name).listenTCP(4000, service)

    def serve(self, machine: str, node: str, *rules: AccessRule) -> AgentService:
        host = self.net.host(machine)
        agent = make_agent(
            AgentConfig(
                connect=Connect(url=(f"http://{node}:{UPSTREAM}",)),
                listeners=(ListenerConfig(endpoint_id="e", addr="4000", access=rules),),
            ),
            host,
            clock=host,
            on_event=self.net.events.append,
            rng=random.Random(1),
            machine=machine,
        )
        self.net.agents.append(agent)
        agent.startService()
        self.net.advance(3)
        return agent

    def answers(self) -> set[tuple[int, bytes]]:
        """The responses to several requests at both nodes."""
        clients = [self.net.request(GET, node=node) for node in "abab"]
        return {(client.status, client.body if client.status == 200 else b"") for client in clients}

    def said(self, namespace: str, text: str) -> list[str]:
        return [line for line in self.log.messages(namespace) if text in line]

    def allow(self, *, all_clients: bool) -> AccessRule:
        address = self.net.host("client").address
        return AccessRule(allow=(address,)) if all_clients else AccessRule(deny=(address,))

    def test_only_agents_with_rules_get_requests(self) -> None:
        for node in "ab":
            with self.subTest(node=node):
                open_agent = self.serve("one", "a")
                self.assertEqual(self.answers(), {(200, b"one")})
                closed_agent = self.serve("two", node, self.allow(all_clients=False))
                self.assertEqual(self.answers(), {(403, b"")})
                (said,) = self.said("client", "this agent gets no requests")
                self.assertTrue(said.startswith("warn: "), said)
                self.assertTrue(said.endswith("use them here, or --allow everyone"), said)
                closed_agent.stopService()
                open_agent.stopService()
                self.net.advance(AWAY + 3)
                self.log.events.clear()

    def test_agents_without_rules_get_nothing_while_those_with_some_restart(self) -> None:
        for node in "ab":
            with self.subTest(node=node):
                open_agent = self.serve("one", "a")
                for _ in range(2):
                    closed_agent = self.serve("two", node, self.allow(all_clients=False))
                    self.assertEqual(self.answers(), {(403, b"")})
                    closed_agent.stopService()
                    self.net.advance(AWAY - 60)
                    self.assertEqual(self.answers(), {NO_UPSTREAM})
                # Neither does one that connects only now, wherever it does.
                open_agent.stopService()
                open_agent = self.serve("one", "b")
                self.assertEqual(self.answers(), {NO_UPSTREAM})
                self.assertEqual(self.said("upstream", "serve it now"), [])
                self.net.advance(60)
                self.assertEqual(self.answers(), {(200, b"one")})
                self.assertEqual(len(self.said("upstream", "e: agents without access rules serve it now")), 1)
                open_agent.stopService()
                self.net.advance(3)
                self.log.events.clear()

    def test_agent_whose_rules_let_everyone_in_replaces_one_with_others_at_once(self) -> None:
        self.serve("two", "b", self.allow(all_clients=False)).stopService()
        self.serve("one", "a", AccessRule(allow=("everyone",)))
        self.assertEqual(self.answers(), {(200, b"one")})

    def test_agents_without_rules_get_nothing_when_the_node_of_the_others_stops(self) -> None:
        self.serve("one", "a")
        self.serve("two", "b", self.allow(all_clients=False))
        self.net.kill("b")
        for passed, expected in ((1, NO_UPSTREAM), (AWAY - 60, NO_UPSTREAM), (120, (200, b"one"))):
            self.net.advance(passed)
            client = self.net.request(GET, node="a")
            self.net.advance(3)
            self.assertEqual((client.status, client.body if client.status == 200 else b""), expected, passed)

    def test_rules_get_the_clients_address_from_every_node(self) -> None:
        self.serve("two", "b", self.allow(all_clients=True))
        self.assertEqual(self.answers(), {(200, b"two")})

    def test_clients_of_tcp_endpoints_have_their_own_address_behind_a_balancer(self) -> None:
        balancer = self.net.host("client").address
        self.net.start("c", "a", proxy=Proxy(trusted_proxies=(balancer,)))
        self.net.advance(3)
        listener = ListenerConfig(
            endpoint_id="e",
            addr="4000",
            protocol="tcp",
            access=(AccessRule(allow=("198.51.100.0/24",)),),
        )
        self.net.agent(self.services["one"], node="c", listener=listener)
        self.net.advance(1)
        upgrade = ("Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13")
        key = "Sec-WebSocket-Key: MDEyMzQ1Njc4OWFiY2RlZg=="
        for client, reached in (("198.51.100.7", 1), ("203.0.113.9", 0), (f"198.51.100.7, 203.0.113.9, {balancer}", 0)):
            before = len(self.services["one"].connections)
            self.net.request(
                request_bytes("GET", "/_pico/v1/tcp/e", *upgrade, key, f"X-Forwarded-For: {client}"), node="c"
            )
            self.assertEqual(len(self.services["one"].connections) - before, reached, client)
