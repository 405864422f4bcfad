"""Nodes in memory, and agents whose services share one connection."""

from __future__ import annotations

import random

from msgspec.structs import replace
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory

from pico.agent.assembly import make_agent
from pico.agent.options import Observers, Runtime
from pico.config.agent import AgentConfig
from pico.config.connect import Connect
from pico.config.listener import ListenerConfig
from pico.config.proxy import Proxy
from pico.config.tenants import Tenant
from tests.unit.node.fleet.memory_fleet import FleetTestCase, json_of
from tests.unit.node.server.network import DOWNLOAD, UPSTREAM, Service
from tests.unit.node.server.private_case import get

FIVE = tuple(ListenerConfig(endpoint_id=f"s{number}", addr="4000") for number in range(5))
NAMES = [each.endpoint_id for each in FIVE]
HTTP_ONLY = Proxy(wait_for_upstream=0)
ACME = Tenant(id="acme", domains=("*.acme.example.com",))


class Firewall(WrappingFactory):
    """Resets the connections whose request contains ``forbidden``: by default, a tunnel's path without an endpoint.

    :ivar resets: the first line of each such request.
    :ivar status: if it is set, such a request gets a response with this status instead.
    """

    noisy = False
    forbidden = b"/upstream/ "
    status = None

    def __init__(self, port):
        super().__init__(port.factory)
        port.factory = self
        self.resets = []

    class protocol(ProtocolWrapper):  # noqa: N801 - Twisted's name
        def dataReceived(self, data):
            if self.factory.forbidden not in data:
                super().dataReceived(data)
            elif self.factory.status:
                self.transport.write(b"HTTP/1.1 %d Refused\r\nContent-Length: 0\r\n\r\n" % self.factory.status)
            else:
                self.factory.resets.append(data.partition(b"\r")[0])
                self.transport.abortConnection()


class SharedTestCase(FleetTestCase):
    """The agents belong to the tenant acme. Their services listen on port 4000."""

    def begin(self, names="a", tenant=ACME, proxy=HTTP_ONLY, **upstream):
        self.net = self.make_fleet(names, proxy=proxy, tenants=(tenant,))
        self.service = Service()
        for name in names if upstream else ():
            self.restart(name, **upstream)

    def restart(self, name, **upstream):
        machine = self.net.machines[name]
        machine.config = replace(machine.config, upstream=replace(machine.config.upstream, **upstream))
        self.net.restart(name)

    def upgrade(self, name, **upstream):
        """Replace a node's process, as a reload does."""
        machine = self.net.machines[name]
        machine.config = replace(machine.config, upstream=replace(machine.config.upstream, **upstream))
        machine.replace()

    def start_agent(
        self, name="hq", listeners=FIVE, *, nodes="a", connections=1, terms=(), targets=(), settle=3, **connect
    ):
        host = self.net.host(f"device-{name}")
        host.listenTCP(4000, self.service)
        settings = Connect(
            url=tuple(f"http://{node}:{UPSTREAM}" for node in nodes),
            identity=str(self.net.directory / f"{name}.json"),
            invitation=self.net.invite(name, tenant="acme", **dict(terms)),
            **{"keepalive_interval": 0, **connect},
        )
        config = AgentConfig(connect=settings, listeners=listeners, connections=connections, targets=targets)
        agent = make_agent(config, Runtime(host, host, rng=random.Random(name)), Observers(self.net.events.append))
        agent.startService()
        self.net.advance(settle)
        return agent

    def pipes(self, name="hq"):
        """Return the agent's ends of its open connections to the nodes."""
        address = self.net.host(f"device-{name}").address
        ends = [end for pipe in self.net.pipes for end in (pipe.left, pipe.right)]
        return [end for end in ends if end.getHost().host == address and end.getPeer().port == UPSTREAM]

    def nodes_of(self, name="hq"):
        names = {self.net.host(node).address: node for node in self.net.machines}
        return sorted(names[end.getPeer().host] for end in self.pipes(name))

    def get(self, endpoint, node="a", path="/"):
        return self.net.request(get(f"{endpoint}.acme.example.com", path=path), node=node)

    def assert_served(self, names=NAMES, node="a"):
        self.assertEqual({name: self.get(name, node).status for name in names}, dict.fromkeys(names, 200))

    def assert_served_for(self, seconds, node="a"):
        for _ in range(int(seconds * 4)):
            self.assert_served(node=node)
            self.net.advance(0.25)

    def metric(self, name, node="a"):
        text = self.net.api("GET", "/metrics", node=node).body.decode()
        return sum(float(line.split()[-1]) for line in text.splitlines() if line.startswith(f"pico_upstreams_{name}"))

    def tunnels(self):
        return json_of(self.net.api("GET", "/status/upstream/tunnels"))["tunnels"]

    def expose(self, endpoint, port=4000):
        terms = {"address": f"http://127.0.0.1:{port}", "public": True}
        response = self.net.api("PUT", f"/fleet/agents/hq/services/{endpoint}?tenant=acme", terms)
        self.assertEqual(response.status, 200, response.body)
        self.net.advance(2)

    def close(self, endpoint):
        self.assertEqual(self.net.api("DELETE", f"/fleet/agents/hq/services/{endpoint}?tenant=acme").status, 200)
        self.net.advance(2)

    def begin_download(self, endpoint):
        """Return a client whose response has begun, and the service's connection."""
        response = self.service.response
        self.service.response = DOWNLOAD
        client = self.get(endpoint, path=f"/download-{endpoint}")
        self.service.response = response
        return client, next(each for each in self.service.connections if b"-" + endpoint.encode() in each.received)

    def assert_continues(self, client, connection):
        self.net.send(connection, b"more")
        self.assertTrue(client.received.endswith(b"more"))
        self.assertFalse(client.lost)
