"""Access rules of agents, with complete nodes."""

from __future__ import annotations

import random

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.assembly import make_agent
from pico.agent.events import AgentRefused
from pico.agent.options import DialOptions, Observers, Runtime
from pico.agent.service import AgentService
from pico.config.access import AccessRule
from pico.config.agent import AgentConfig
from pico.config.connect import Connect
from pico.config.listener import ListenerConfig
from pico.config.load import load
from pico.config.proxy import Proxy
from pico.dialing.core import PROTECTED
from pico.node.upstream.protection import HOLD
from tests.log_events import keep_log_events
from tests.unit.node.server.clusters import GossipCluster
from tests.unit.node.server.network import GET, UPSTREAM, Service, request_bytes

NO_UPSTREAM = (502, b"")

LIMITS = (
    load(AgentConfig, yaml_text="listeners: [{endpoint_id: e, addr: '4000', limits: {requests: 1000/m}}]")
    .config.listeners[0]
    .limits
)


class AgentRuleTests(SynchronousTestCase):
    """Nodes a and b, each with an agent, and a service beside each."""

    def setUp(self) -> None:
        self.log = keep_log_events(self)
        self.net = GossipCluster(gossip_interval=0.5)
        self.net.start_all("a", "b")
        self.services = {name: Service(name.encode()) for name in ("one", "two")}
        for name, service in self.services.items():
            self.net.host(name).listenTCP(4000, service)

    def serve(self, machine: str, node: str, *rules: AccessRule, **settings: object) -> AgentService:
        host = self.net.host(machine)
        agent = make_agent(
            AgentConfig(
                connect=Connect(url=(f"http://{node}:{UPSTREAM}",)),
                listeners=(ListenerConfig(endpoint_id="e", addr="4000", access=rules, **settings),),
            ),
            Runtime(host, host, rng=random.Random(1)),
            Observers(self.net.events.append),
            DialOptions(machine=machine),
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
                self.assertEqual(self.net.events.count(AgentRefused("e", PROTECTED, 0)), 1)
                self.net.events.clear()
                closed_agent.stopService()
                open_agent.stopService()
                self.net.advance(HOLD + 3)
                self.log.events.clear()

    def test_agents_without_rules_get_nothing_while_those_with_some_restart(self) -> None:
        for node in "ab":
            with self.subTest(node=node):
                open_agent = self.serve("one", "a")
                for _ in range(2):
                    closed_agent = self.serve("two", node, self.allow(all_clients=False))
                    self.assertEqual(self.answers(), {(403, b"")})
                    closed_agent.stopService()
                    self.net.advance(HOLD - 60)
                    self.assertEqual(self.answers(), {NO_UPSTREAM})
                # Neither does one that connects only now, wherever it does.
                open_agent.stopService()
                open_agent = self.serve("one", "b")
                self.assertEqual(self.answers(), {NO_UPSTREAM})
                # After the hold, only an agent that was never told about the rules serves.
                self.net.advance(120)
                self.assertEqual(self.answers(), {NO_UPSTREAM})
                open_agent.stopService()
                open_agent = self.serve("one", "b")
                self.assertEqual(self.answers(), {(200, b"one")})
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
        for passed, expected in ((1, NO_UPSTREAM), (HOLD - 60, NO_UPSTREAM), (120, NO_UPSTREAM)):
            self.net.advance(passed)
            client = self.net.request(GET, node="a")
            self.net.advance(3)
            self.assertEqual((client.status, client.body if client.status == 200 else b""), expected, passed)

    def test_dry_run_and_hidden_rules_do_not_count_as_rules(self) -> None:
        deny = self.allow(all_clients=False)
        self.serve("two", "b", deny)
        for node in "ab":
            self.serve("one", node, deny, access_dry_run=True)
            self.serve("one", node, AccessRule(allow=("everyone",)), deny)
            self.assertEqual(self.answers(), {(403, b"")})

    def test_agent_with_only_limits_gets_addresses_but_does_not_count_as_protected(self) -> None:
        self.serve("one", "a", limits=LIMITS)
        self.assertEqual(self.answers(), {(200, b"one")})
        self.serve("two", "b", self.allow(all_clients=False))
        self.assertEqual(self.answers(), {(403, b"")})

    def test_hold_survives_a_restart_by_the_state_directory_or_by_a_neighbour(self) -> None:
        self.serve("two", "b", self.allow(all_clients=False)).stopService()
        self.net.advance(3)
        state_dir = self.mktemp()
        self.net.start("c", "a", state_dir=state_dir, epoch=0.001)
        self.net.advance(3)
        self.serve("one", "c")
        self.assertEqual(self.net.events.count(AgentRefused("e", PROTECTED, 0)), 1)
        for name in "abc":
            self.net.kill(name)
        self.net.start("d", state_dir=state_dir, epoch=0.001)
        self.serve("one", "d")
        self.assertEqual(self.net.events.count(AgentRefused("e", PROTECTED, 0)), 2)

    def test_first_node_asks_its_former_neighbours_before_it_accepts_agents(self) -> None:
        state_dir = self.mktemp()
        self.net.start("first", state_dir=state_dir)
        self.net.start("second", "first")
        self.net.advance(3)
        self.net.stop("first")
        self.net.advance(70)
        self.serve("two", "second", self.allow(all_clients=False))
        self.assertTrue(self.net.start("first", state_dir=state_dir).ready)
        self.assertEqual([each.rules for each in self.net.locations("first", "e")], [True])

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
