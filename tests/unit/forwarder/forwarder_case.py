"""A forwarder at a desk, with complete nodes and customers on the in-memory network."""

from __future__ import annotations

import json
from pathlib import Path

from msgspec.structs import replace

from pico.config.addresses import PROXY_PORT, Address
from pico.config.connect import ForwardConnect
from pico.config.forward import GatewayConfig
from pico.config.listener import ListenerConfig
from pico.dialing.core import FILE_INTERVAL
from pico.dialing.node_client import make_dial_settings
from pico.dialing.token import RenewingToken
from pico.forwarder.gateway import GatewayService
from pico.forwarder.ports import ForwardedPort, Forwarder
from pico.forwarder.web import ForwardedWebPort, Nodes
from pico.testing import MemoryPipe
from tests.scrape import value_of
from tests.unit.node.server.network import HalfClosingClient, Service, request_bytes
from tests.unit.node.server.private_case import PrivateTestCase
from tests.unit.node.tokens.signed_tokens import NOW, sign

ALL = {"all": True}
PORT = 7000

LISTENERS = (
    ListenerConfig(endpoint_id="web", addr="4000"),
    ListenerConfig(endpoint_id="db", addr="4000", protocol="tcp"),
)


def token_of(tenant, *endpoints, **claims):
    grant = {"endpoints": endpoints or ["*"], "rights": ["connect"], **({"tenant": tenant} if tenant else {})}
    return sign({"sub": "ada", "pico": grant, **claims}).decode()


class ForwarderTestCase(PrivateTestCase):
    """:ivar token: the content of the forwarder's token file."""

    def setUp(self, **settings):
        self.net = self.make_fleet("ab", **settings)
        self.desk = self.net.host("desk")
        self.state = Path(self.mktemp()).absolute()
        self.state.mkdir()
        self.services = {}
        self.token = token_of(ALL)

    def add_customer(self, tenant, service=None, **terms):
        """Start an agent whose services respond with the tenant's name."""
        service = self.services[tenant] = service or Service((tenant or "public").encode())
        terms = {"private": bool(tenant), **terms}
        return self.start_agent(f"at-{len(self.services)}", service, LISTENERS, tenant=tenant, **terms)

    def make_nodes(self, nodes="ab", tenant="", shared_connections=4, **options):
        token = RenewingToken(
            lambda: self.token,
            text=self.token,
            clock=self.desk,
            interval=FILE_INTERVAL,
            time_of_day=lambda: NOW + self.desk.seconds(),
        )
        connect = ForwardConnect(url=tuple(f"http://{name}:{PROXY_PORT}" for name in nodes), tenant_id=tenant)
        settings = make_dial_settings(connect, token, {})
        made = Nodes(settings, self.desk, self.desk, shared_connections=shared_connections, **options)
        made.follow_token()
        return made

    def run_service(self, service):
        service.privilegedStartService()
        service.startService()
        self.net.pump()
        return service

    def start_gateway(self, nodes=None, **settings):
        config = GatewayConfig(**{"grace_period": 0, **settings})
        service = GatewayService(
            nodes or self.make_nodes(), config, str(self.state), TwoLoopbacks(self.desk), lambda _: None
        )
        self.gateway = self.run_service(service)

    def restart_gateway(self, nodes=None):
        self.successResultOf(self.gateway.stopService())
        self.start_gateway(nodes)

    def forward(self, name, protocol="tcp", **options):
        """Open a port for an endpoint, and return its number."""
        nodes = self.make_nodes(**options)
        address = Address("127.0.0.1", self.desk.free_port())
        if protocol == "http":
            port = ForwardedWebPort(nodes, nodes.bind(name), address)
        else:
            port = ForwardedPort(nodes.endpoint(name), address)
        self.run_service(Forwarder([port], self.desk))
        return address.port

    def reload(self, **proxy):
        for machine in self.net.machines.values():
            machine.reload(proxy=replace(machine.config.proxy, **proxy))
        self.net.advance(1)

    def use_token(self, token):
        self.token = token
        self.net.advance(FILE_INTERVAL + 1)

    def connect(self, port):
        """Connect to a port of the desk. Nothing is delivered yet."""
        client = HalfClosingClient()
        pipe = MemoryPipe(clock=self.net.clock)
        pipe.connect(client, self.desk.ports[port].factory.buildProtocol(None))
        self.net.pipes.append(pipe)
        return client

    def send(self, port, data):
        """Connect to a port of the desk, and return the client after it has sent some data."""
        client = self.connect(port)
        client.transport.write(data)
        self.net.advance(1)
        return client

    def request(self, host, path="/", *lines, method="GET", port=PORT):
        return self.send(port, request_bytes(method, path, *lines).replace(b"Host: h", f"Host: {host}".encode(), 1))

    def reached(self, port):
        """Return the name of the customer at a port; empty if the port leads nowhere."""
        client = self.request("localhost", port=port)
        return client.body.decode() if client.status == 200 else ""

    def ask(self, name, method="PUT"):
        return self.request("localhost", f"/addresses/{name}", method=method)

    def address(self, name):
        return Address(**json.loads(self.ask(name).body))

    def metric(self, name, node="a"):
        return value_of(self.net.api("GET", "/metrics", node=node).body.decode(), name)

    def logged(self, text):
        return any(text in str(each.get("reason", "")) + each["log_format"] for each in self.log.events)


class TwoLoopbacks:
    """A host of the in-memory network has each port only once, so its ``::1`` is another host."""

    def __init__(self, host):
        self._host = host

    def listenTCP(self, port, factory, backlog=50, interface=""):
        return self._host_for(interface).listenTCP(port, factory, backlog, interface)

    def listenUDP(self, port, protocol, interface="", maxPacketSize=8192):  # noqa: N803 - Twisted's name
        return self._host_for(interface).listenUDP(port, protocol, interface, maxPacketSize)

    def _host_for(self, interface):
        if interface == "::1":
            return self._host.network.host("desk-ipv6")
        return self._host
