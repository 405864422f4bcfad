"""A property of a cluster: whatever happens to it, an anonymous request never reaches a protected service.

A service is protected if its agent has access rules. It is also protected for the rest of its agent's life if that
agent has run beside one with rules, or within five minutes after such an agent has left.
"""

from __future__ import annotations

import random
from pathlib import Path

import attrs
from twisted.internet.protocol import ClientFactory
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.service import AgentService
from pico.config.agent import AgentConfig
from pico.config.cluster import Cluster, Gossip
from pico.config.load import load
from pico.config.proxy import Proxy
from pico.config.server import ServerConfig, Upstream
from pico.config.ssh import SSH
from tests.seeds import seeded
from tests.unit.node.server.clusters import KEY
from tests.unit.node.server.machines import Machine
from tests.unit.node.server.network import GET, GOSSIP, PROXY, Network, Service
from tests.unit.node.ssh import clients as ssh

#: The seconds for which the manual promises protection after the last agent with rules, and when it has surely ended.
HOLD, LONGEST_HOLD = 300, 420

#: The seconds in which agents connect and nodes learn of them.
SETTLING = 8

DENY = "access: [{allow: [192.0.2.1]}]"

#: The settings of each kind of agent, and the arguments of each kind of SSH client.
AGENTS = {
    "agent with rules": DENY,
    "agent without rules": "",
    "agent with only limits": "limits: {requests: 1000/m}",
    "agent with a dry run": f"{DENY}, access_dry_run: true",
}
SSH_CLIENTS = {"SSH client with rules": "--allow 192.0.2.1", "SSH client without rules": ""}


@attrs.define
class Participant:
    """An agent or an SSH client of the endpoint, with its service.

    :ivar is_protected: whether no anonymous request may reach the service.
    :ivar may_be_protected: whether it has run at a time at which the hold may or may not have ended.
    """

    kind: str
    agent: AgentService | None = None
    service: Service | None = None
    client: ssh.Client | None = None
    is_protected: bool = False
    may_be_protected: bool = False
    reached: int = 0

    @property
    def has_rules(self) -> bool:
        return self.kind.endswith("with rules")

    @property
    def is_running(self) -> bool:
        return bool(self.agent.running) if self.agent is not None else not self.client.lost

    def count_new_requests(self) -> int:
        """Return how many requests have reached the service since the last call."""
        connections = self.service.connections if self.service is not None else self.client.connection.services
        before, self.reached = self.reached, sum(each.received.count(b"GET / ") for each in connections)
        return self.reached - before


class Scenario:
    """Two nodes, the events that happen to them, and what is protected as a result.

    :ivar served: how many requests have reached services that are public.
    """

    def __init__(self, directory: str) -> None:
        self.net = Network()
        self.history: list[str] = []
        self.participants: list[Participant] = []
        self.served = 0
        self._rules_seen_at = -float(LONGEST_HOLD)
        self.machines = {name: Machine(self.net, name, self._configure(name, Path(directory))) for name in "ab"}
        for machine in self.machines.values():
            machine.start()

    def _configure(self, name: str, directory: Path) -> ServerConfig:
        gossip = Gossip(bind_addr=f"{self.net.host(name).address}:{GOSSIP}", interval=1.0)
        return ServerConfig(
            cluster=Cluster(join=("a",) if name == "b" else (), secret_keys=(KEY.decode(),), gossip=gossip),
            proxy=Proxy(wait_for_upstream=1),
            ssh=SSH(enabled=True, bind_addr=f":{ssh.SSH_PORT}"),
            state_dir=str(directory / name),
            grace_period=5,
            protected_mode=False,
        )

    @property
    def running(self) -> list[Participant]:
        return [each for each in self.participants if each.is_running]

    # Events

    def join(self, kind: str, node: str) -> Participant:
        host, new = self.net.host(f"laptop-{len(self.participants)}"), Participant(kind)
        if kind in AGENTS:
            text = f"listeners: [{{endpoint_id: e, addr: '4000', {AGENTS[kind]}}}]"
            new.service = Service()
            host.listenTCP(4000, new.service)
            new.agent = self.net.start_agent(host, [node], load(AgentConfig, yaml_text=text).config.listeners[0])
        else:
            new.client = ssh.Client([("e", 80)], session=ssh.Session(SSH_CLIENTS[kind], terminal=False))
            host.connectTCP(node, ssh.SSH_PORT, ClientFactory.forProtocol(lambda: new.client))
        new.is_protected = new.has_rules or self._seconds_without_rules() < HOLD - SETTLING
        self.participants.append(new)
        self._finish(f"{kind} joins at {node}")
        return new

    def leave(self, participant: Participant) -> None:
        if participant.agent is not None:
            participant.agent.stopService()
        else:
            participant.client.transport.abortConnection()
        self._finish(f"{participant.kind} leaves")

    def reload(self, node: str) -> None:
        self.machines[node].reload(upstream=Upstream(max_tunnels=1000 + len(self.history)))
        self._finish(f"{node} reloads")

    def replace(self, node: str) -> None:
        self.machines[node].replace()
        self._finish(f"{node} is replaced")

    def restart(self, nodes: str, *, crash: bool) -> None:
        for node in nodes:
            self.machines[node].crash() if crash else self.machines[node].stop()
        self.net.advance(0.5)
        for node in nodes:
            self.machines[node].start()
        self._finish(f"restart of {' and '.join(nodes)} after a {'crash' if crash else 'shutdown'}")

    def wait(self, seconds: float) -> None:
        self.net.advance(seconds)
        self._finish(f"{seconds} seconds pass")

    def run_random_event(self, rng: random.Random) -> None:
        node, running, number = rng.choice("ab"), self.running, rng.random()
        guards = [each for each in running if each.has_rules]
        if number < 0.2 and guards:
            self.leave(rng.choice(guards))
        elif number < 0.55 and len(running) < 4:
            self.join(rng.choice([*AGENTS, *SSH_CLIENTS]), node)
        elif number < 0.6 and running:
            self.leave(rng.choice(running))
        elif number < 0.65:
            self.reload(node)
        elif number < 0.75:
            self.replace(node)
        elif number < 0.88:
            self.restart(rng.choice([node, "ab"]), crash=rng.random() < 0.6)
        else:
            self.wait(rng.choice([30, 200, LONGEST_HOLD]))

    # The property

    def _seconds_without_rules(self) -> float:
        return self.net.clock.seconds() - self._rules_seen_at

    def _finish(self, event: str) -> None:
        """Check the property right after an event, and again when the cluster has settled."""
        self.history.append(f"{self.net.clock.seconds():6.0f} s: {event}")
        self._send_requests()
        self.net.advance(SETTLING)
        if any(each.has_rules for each in self.running):
            self._rules_seen_at = self.net.clock.seconds()
        for each in self.running:
            each.is_protected |= self._seconds_without_rules() < HOLD - SETTLING
            each.may_be_protected |= self._seconds_without_rules() < LONGEST_HOLD
        served = self._send_requests()
        if any(not each.may_be_protected for each in self.running):
            self._require(served > 0, "no request has reached a service that was never protected")

    def _send_requests(self) -> int:
        """Send anonymous requests to both nodes, and return how many have reached a service."""
        visitors = [self.net.request(GET, PROXY, node=node) for node in "aabb"]
        self.net.advance(1.5)
        for visitor in visitors:
            visitor.transport.abortConnection()
        before = self.served
        for each in self.participants:
            requests = each.count_new_requests()
            self._require(not (requests and each.is_protected), f"an anonymous request has reached the {each.kind}")
            self.served += requests
        return self.served - before

    def _require(self, condition: bool, problem: str) -> None:
        if not condition:
            raise AssertionError("\n".join([f"{problem}, after these events:", *self.history]))


class ProtectionEventTests(SynchronousTestCase):
    @seeded(*range(5))
    def test_anonymous_request_never_reaches_a_protected_service(self, seed: int) -> None:
        scenario, rng = Scenario(self.mktemp()), random.Random(seed)
        for _ in range(20):
            scenario.run_random_event(rng)
        if seed == 0:
            self.assertGreater(scenario.served, 0)

    def test_ssh_client_without_rules_stays_connected_and_serves_nothing(self) -> None:
        """If it were disconnected, a script would connect it again until the hold has ended."""
        scenario = Scenario(self.mktemp())
        early = scenario.join("SSH client without rules", "a")
        guard = scenario.join("SSH client with rules", "b")
        late = scenario.join("SSH client without rules", "a")
        scenario.leave(guard)
        scenario.wait(LONGEST_HOLD)
        self.assertGreater(early.reached, 0)
        for each in (early, late):
            self.assertTrue(each.is_running)
            self.assertIn("e: this agent serves nothing until it is restarted", each.client.session.shown)
        self.assertGreater(scenario.join("SSH client without rules", "a").reached, 0)

    def test_hold_survives_a_crash_of_all_nodes_long_after_the_agent_with_rules_has_joined(self) -> None:
        scenario = Scenario(self.mktemp())
        scenario.join("SSH client with rules", "a")
        scenario.wait(LONGEST_HOLD)
        scenario.restart("ab", crash=True)
        scenario.wait(200)
        self.assertEqual(scenario.join("agent without rules", "b").reached, 0)

    def test_nodes_that_have_lost_their_facts_accept_no_agent_without_rules_during_the_hold(self) -> None:
        directory = self.mktemp()
        scenario = Scenario(directory)
        scenario.join("SSH client with rules", "a")
        for node in "ab":
            Path(directory, node, "facts", "protected-endpoints.json").write_text("[[")
        scenario.restart("ab", crash=True)
        agent = scenario.join("agent without rules", "b")
        self.assertEqual(agent.reached, 0)
        scenario.leave(agent)
        scenario.wait(LONGEST_HOLD)
        self.assertGreater(scenario.join("agent without rules", "b").reached, 0)

    def test_no_kind_of_agent_that_joins_during_the_hold_serves_after_it(self) -> None:
        scenario = Scenario(self.mktemp())
        scenario.leave(scenario.join("agent with rules", "a"))
        agents = [scenario.join(kind, "b") for kind, settings in AGENTS.items() if settings != DENY]
        scenario.wait(LONGEST_HOLD)
        scenario.restart("b", crash=False)
        self.assertEqual([each.reached for each in agents], [0, 0, 0])
