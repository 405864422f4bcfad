"""Extends the fleet in memory with a receiver of events, and with failures of single agents and single nodes."""

from __future__ import annotations

import json
import random

from msgspec.structs import replace
from twisted.internet.protocol import Protocol, ServerFactory

from pico.agent.assembly import make_agent
from pico.agent.options import Observers, Runtime
from pico.config import notify
from pico.config.agent import AgentConfig
from pico.config.connect import Connect
from pico.config.listener import ListenerConfig
from tests.unit.node.fleet.memory_fleet import Fleet, FleetTestCase, admin_token, json_of
from tests.unit.node.server.clusters import KEY
from tests.unit.node.server.machines import Process
from tests.unit.node.server.network import UPSTREAM, Service

OFFLINE, ONLINE, JOINED = "agent.offline", "agent.online", "agent.joined"


class Receiver(ServerFactory):
    """A webhook.

    :ivar respond: returns the status for an event; ``None`` for no response.
    :ivar headers: further lines for each response.
    :ivar attempts: the events of all requests.
    """

    noisy = False

    def __init__(self, host):
        self.respond = lambda event: 204
        self.headers = b""
        self.attempts = []
        self._accepted = {}
        host.listenTCP(80, self)

    def buildProtocol(self, addr):
        receiver, received = self, bytearray()

        class Connection(Protocol):
            def dataReceived(self, data):
                received.extend(data)
                if received.endswith(b"}}"):
                    receiver._receive(json.loads(received.partition(b"\r\n\r\n")[2]), self.transport)

        return Connection()

    def _receive(self, event, transport):
        self.attempts.append(event)
        status = self.respond(event)
        if status is not None:
            transport.write(
                b"HTTP/1.1 %d X\r\nContent-Length: 0\r\nConnection: close\r\n%b\r\n" % (status, self.headers)
            )
            transport.loseConnection()
        if status == 204:
            self._accepted.setdefault(event["id"], event)

    @property
    def events(self):
        """The accepted events, without repetitions."""
        return list(self._accepted.values())

    def types(self, name):
        return [event["type"] for event in self.events if event["data"].get("name") == name]


class Appliance:
    """A machine with an agent that has joined, and with its service."""

    def __init__(self, fleet, name, invitation, listener):
        self.host = fleet.host(name)
        self.service = Service()
        self.host.listenTCP(4000, self.service)
        urls = tuple(f"http://{node}:{UPSTREAM}" for node in fleet.machines)
        connect = Connect(url=urls, identity=str(fleet.directory / f"{name}.json"), invitation=invitation)
        self._config = AgentConfig(connect=connect, listeners=(listener,))
        self._fleet = fleet

    def switch_on(self):
        self._process = Process(self.host)
        runtime = Runtime(self._process, self._process, rng=random.Random(self._fleet.rng.random()))
        make_agent(self._config, runtime, Observers(requests=False)).startService()

    def switch_off(self):
        self._process.crash()
        self._fleet.abort_connections(self.host.name)

    def unplug(self):
        for node in self._fleet.machines:
            self._fleet.cut(self.host, self._fleet.host(node))

    def plug_in(self):
        for node in self._fleet.machines:
            self._fleet.heal(self.host, self._fleet.host(node))


class WatchedFleet(Fleet):
    """A fleet with a receiver, whose nodes notice silent agents."""

    def __init__(self, directory, *arguments, **settings):
        super().__init__(directory, *arguments, **{"secret_keys": (KEY.decode(),), **settings})
        self.rng = random.Random(0)
        self.receiver = Receiver(self.host("receiver"))

    def configure(self, name, names, **settings):
        settings = {"notify": (notify.Receiver(url="http://receiver/"),), **settings}
        config = super().configure(name, names, **settings)
        others = tuple(each for each in names if each != name)
        return replace(
            config,
            cluster=replace(config.cluster, join=others, join_timeout=3, abort_if_join_fails=False),
            upstream=replace(config.upstream, keepalive_interval=10),
        )

    def is_cut(self, one, other):
        # A process is cut off with its host.
        return super().is_cut(self.host(one.name), self.host(other.name))

    def change_cluster_key(self):
        for machine in self.machines.values():
            cluster = machine.processes[-1].config.cluster
            machine.reload(cluster=replace(cluster, secret_keys=(KEY.decode()[::-1], KEY.decode())))

    def connect_database(self, *nodes):
        for node in nodes:
            self.store.set_link(node, works=True)

    def disconnect_database(self, *nodes):
        for node in nodes:
            self.store.set_link(node, works=False)

    def ask(self, path, method="GET", *, node="a", tenant=""):
        """Send a request with all rights, for all tenants or for one."""
        token = admin_token("fleet", "status", "ports", endpoints=("*",), tenant=tenant)
        return self.api(method, path, token=token, node=node)

    def call(self, path, method="GET", **options):
        """Like :meth:`ask`, but expect a success and return its JSON."""
        response = self.ask(path, method, **options)
        assert response.status == 200, response.received
        return json_of(response)

    def device(self, name, listener=None, **terms):
        """Let a machine join. By default, its endpoint has its name."""
        listener = listener or ListenerConfig(endpoint_id=name, addr="4000")
        host = "-".join(filter(None, [terms.get("tenant"), name]))
        device = Appliance(self, host, self.invite(name, **terms), listener)
        device.switch_on()
        self.advance(2)
        return device

    def states(self, query="", **options):
        return [(each["name"], each["state"]) for each in self.call(f"/fleet/agents{query}", **options)["agents"]]


class HistoryTestCase(FleetTestCase):
    def start(self, names="a", **settings):
        self.fleet = self.make_fleet(names, WatchedFleet, **settings)
        return self.fleet
