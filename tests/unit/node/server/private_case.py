"""Two nodes in memory and an agent with private services, with a client for each entry point."""

from __future__ import annotations

import random

from pico.agent.assembly import make_agent
from pico.agent.options import Observers, Runtime
from pico.agent.service import AgentService
from pico.config.agent import AgentConfig
from pico.config.connect import Connect
from pico.config.listener import ListenerConfig
from pico.config.proxy import ClientPort, Proxy, TLSPassthrough
from pico.config.tenants import Tenant
from pico.node.interfaces import PrivateUse, PrivateUseReports
from tests.unit.node.fleet.memory_fleet import FleetTestCase
from tests.unit.node.server.network import UPSTREAM, Client, Service, request_bytes
from tests.unit.node.server.udp_echo import UPGRADE, Echo
from tests.unit.node.tokens.signed_tokens import sign

SSH, DNS, PASSTHROUGH = 2222, 5353, 8443

PROXY = Proxy(
    wait_for_upstream=0,
    domains=("*.example.com",),
    tcp_ports=(
        ClientPort(port=str(SSH), endpoint_id="ssh", tenant_id="acme", allow=("all",)),
        ClientPort(port="20000", allow=("all",)),
    ),
    udp_ports=(ClientPort(port=str(DNS), endpoint_id="dns", tenant_id="acme", allow=("all",)),),
    tls_passthrough=TLSPassthrough(bind_addr=f":{PASSTHROUGH}"),
)

LISTENERS = (
    ListenerConfig(endpoint_id="web", addr="4000"),
    ListenerConfig(endpoint_id="*.previews", addr="4000"),
    ListenerConfig(endpoint_id="ssh", addr="4000", protocol="tcp"),
    ListenerConfig(endpoint_id="db", addr="4000", protocol="tcp"),
    ListenerConfig(endpoint_id="vault", addr="4000", protocol="tls"),
    ListenerConfig(endpoint_id="dns", addr="5300", protocol="udp"),
)

SWITCHING = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"


def bearer(tenant: str = "acme", rights: str = "connect", **claims: object) -> str:
    grant = {"tenant": tenant, "endpoints": ["*"], "rights": rights.split()}
    return "Authorization: Bearer " + sign({"sub": "support-7", "jti": "t1", "pico": grant, **claims}).decode()


def get(host: str, *lines: str, path: str = "/") -> bytes:
    return request_bytes("GET", path, *lines).replace(b"Host: h", b"Host: " + host.encode())


#: Each way to reach an endpoint with a token: the endpoint's name, and the request, in which ``NAME`` stands for it.
ENTRY_POINTS = {
    "host of the tenant": ("web", "NAME.acme.example.com", "/", ()),
    "shared host": ("web", "NAME.example.com", "/", ()),
    "header": ("web", "node", "/", ("x-pico-endpoint: NAME", "x-pico-tenant-id: acme")),
    "Piko's header": ("web", "other.acme.example.com", "/", ("x-piko-endpoint: NAME",)),
    "wildcard": ("previews", "main.NAME.acme.example.com", "/", ()),
    "device address": ("web", "NAME--k7m2q9xw4tn3hc5vd8.acme.example.com", "/", ()),
    "guest link": ("web", "NAME.acme.example.com", "/?pico-link=x", ()),
    "forged caller": ("web", "NAME.acme.example.com", "/", ("x-pico-caller: 10.0.0.1 root,1",)),
    "WebSocket": ("web", "NAME.acme.example.com", "/", UPGRADE),
    "request to a TCP agent": ("ssh", "NAME.acme.example.com", "/", ()),
    "forward tcp": ("ssh", "node", "/_pico/v1/tcp/NAME", UPGRADE),
    "forward tcp at the tenant's host": ("ssh", "x.acme.example.com", "/_pico/v1/tcp/NAME", UPGRADE),
    "Piko's forward": ("ssh", "x.acme.example.com", "/_piko/v1/tcp/NAME", UPGRADE),
    "forward to a TLS agent": ("vault", "x.acme.example.com", "/_pico/v1/tcp/NAME", UPGRADE),
    "forward udp": ("dns", "x.acme.example.com", "/_pico/v1/udp/NAME", UPGRADE),
}


class Uses:
    def __init__(self, reports: PrivateUseReports) -> None:
        self.seen: list[tuple[str, PrivateUse]] = []
        reports.opened.subscribe(lambda use: self.seen.append(("opened", use)))
        reports.closed.subscribe(lambda use: self.seen.append(("closed", use)))
        reports.requested.subscribe(lambda use: self.seen.append(("requested", use)))


class PrivateTestCase(FleetTestCase):
    """The nodes a and b, and the agent "hq" of the tenant acme, which is connected to a."""

    def begin(self, *, private: bool = True, **terms: object) -> None:
        self.net = self.make_fleet("ab", proxy=PROXY, tenants=(Tenant(id="acme", domains=("*.acme.example.com",)),))
        self.service = Service()
        self.agent = self.start_agent("hq", self.service, LISTENERS, private=private, **terms)

    def start_agent(
        self, name: str, service: Service, listeners: tuple[ListenerConfig, ...], node: str = "a", **terms: object
    ) -> AgentService:
        host = self.net.host(f"device-{name}")
        host.listenTCP(4000, service)
        if name == "hq":
            self.echo = Echo(host)
        connect = Connect(
            url=(f"http://{node}:{UPSTREAM}",),
            identity=str(self.net.directory / f"{name}.json"),
            invitation=self.net.invite(name, **{"tenant": "acme", **terms}),
            keepalive_interval=0,
        )
        runtime = Runtime(host, host, rng=random.Random(name))
        agent = make_agent(
            AgentConfig(connect=connect, listeners=listeners), runtime, Observers(self.net.events.append)
        )
        agent.startService()
        self.net.advance(3)
        return agent

    def change(self, seconds: float = 3, **terms: object) -> None:
        response = self.net.api("PATCH", "/fleet/agents/hq?tenant=acme", terms)
        self.assertEqual(response.status, 200, response.body)
        self.net.advance(seconds)

    def ask(self, entry: str, node: str, *lines: str, name: str = "") -> Client:
        endpoint, host, path, more = ENTRY_POINTS[entry]
        request = get(host, *more, *lines, path=path).replace(b"NAME", (name or endpoint).encode())
        return self.net.request(request, node=node)

    def statuses(self, *lines: str) -> list[int]:
        return [self.ask("host of the tenant", node, *lines).status for node in "ab"]

    def observe(self, node: str) -> Uses:
        return Uses(self.net.machines[node].processes[-1].service.private_uses)
