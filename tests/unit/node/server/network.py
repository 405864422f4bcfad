"""Complete nodes, agents, services and clients on an in-memory network. Only sockets and time are simulated."""

from __future__ import annotations

import json
import random
from collections.abc import Iterable
from typing import cast

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import Factory, ServerFactory
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.assembly import make_agent
from pico.agent.events import AgentEvent
from pico.agent.options import DialOptions, Observers, Runtime
from pico.agent.service import AgentService
from pico.config.agent import AgentConfig
from pico.config.connect import Connect
from pico.config.listener import ListenerConfig
from pico.config.load import load
from pico.config.server import ServerConfig
from pico.net.connecting import make_client_endpoint
from pico.net.http.transport import hand_over
from pico.net.turn import Turn
from pico.net.websocket import WebSocketTransport
from pico.node.interfaces import IVerifier
from pico.node.server.node import make_server
from pico.node.server.service import NodeService
from pico.testing import HalfCloseRecordingProtocol, MemoryHost, MemoryNetwork, MemoryTransport, RecordingProtocol
from pico.tunnel.session import TunnelSession, TunnelSettings
from pico.wire.websocket.connection import ByteStream, Side, no_masks
from pico.wire.yamux.session import Role
from tests.scrape import value_of

PROXY, UPSTREAM, ADMIN, GOSSIP = 8000, 8001, 8002, 8003

#: An agent's request for a tunnel.
UPGRADE = (
    b"GET /pico/v1/upstream/%s HTTP/1.1\r\nHost: node\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: MDEyMzQ1Njc4OWFiY2RlZg==\r\n\r\n"
)

#: The response of a :class:`Service`.
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello"

#: The beginning of a response that takes long.
DOWNLOAD = b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nbegin"


def load_node(text: str) -> ServerConfig:
    return load(ServerConfig, yaml_text=text, yaml_source="pico.yaml").config


def request_bytes(method: str, path: str, *lines: str, body: bytes = b"") -> bytes:
    head = [f"{method} {path} HTTP/1.1", "Host: h", *lines]
    if body:
        head.append(f"Content-Length: {len(body)}")
    return "\r\n".join([*head, "", ""]).encode() + body


#: A request for the endpoint "e".
GET = request_bytes("GET", "/", "x-pico-endpoint: e")


class Client(RecordingProtocol):
    """A client of a node, or a connection to a service. Its properties describe the first response."""

    transport: MemoryTransport
    #: How often the peer half-closed; only counted by :class:`HalfClosingClient`.
    read_ends = 0

    @property
    def status(self) -> int:
        """0 without a response."""
        return int(self.received.split(b" ", 2)[1]) if self.received else 0

    @property
    def head(self) -> bytes:
        return self.received.partition(b"\r\n\r\n")[0]

    @property
    def body(self) -> bytes:
        return self.received.partition(b"\r\n\r\n")[2]

    @property
    def error(self) -> str:
        return str(json.loads(self.body)["error"])


class HalfClosingClient(Client, HalfCloseRecordingProtocol):
    pass


class Service(ServerFactory):
    """A service behind an agent.

    :ivar response: sent for every request without a body; if empty, the test responds itself.
    :ivar connections: all connections so far.
    """

    noisy = False

    def __init__(self, body: bytes = b"hello", kind: type[Client] = Client) -> None:
        self.response = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body) if body else b""
        self.connections: list[Client] = []
        service = self

        class Connection(kind):
            def dataReceived(self, data: bytes) -> None:
                super().dataReceived(data)
                if service.response and self.received.endswith(b"\r\n\r\n"):
                    self.transport.write(service.response)

        self._kind: type[Client] = Connection

    def buildProtocol(self, addr: IAddress | None) -> Client:
        self.connections.append(self._kind())
        return self.connections[-1]

    @property
    def received(self) -> bytes:
        return b"".join(connection.received for connection in self.connections)

    @property
    def requests(self) -> int:
        return self.received.count(b" HTTP/1.1\r\n")


class Network(MemoryNetwork):
    """A network with nodes, agents and clients. Methods that take ``node`` use the host of that name.

    :ivar events: reported by all agents.
    """

    def __init__(self) -> None:
        super().__init__()
        self.events: list[AgentEvent] = []
        self.agents: list[AgentService] = []

    def make_node(self, config: ServerConfig | None = None, *, verifier: IVerifier | None = None) -> NodeService:
        """Make a node on the host "node". Its ports are open."""
        host = self.host("node")
        config = msgspec.structs.replace(config or ServerConfig(), protected_mode=False)
        return make_server(config, host, clock=host, verifier=verifier, rng=random.Random(1))

    def start_node(self, config: ServerConfig | None = None, *, verifier: IVerifier | None = None) -> NodeService:
        node = self.make_node(config, verifier=verifier)
        node.privilegedStartService()
        node.startService()
        self.pump()
        return node

    def agent(
        self,
        service: ServerFactory | None,
        endpoint: str = "e",
        *,
        tenant: str = "",
        token: str = "",
        node: str = "node",
        listener: ListenerConfig | None = None,
    ) -> AgentService:
        """Start an agent on a new host, with its service.

        :param node: one, or several that the agent knows.
        :param service: ``None`` for one that is down.
        :param listener: instead of the settings for ``endpoint``.
        """
        host = self.host(f"agent-{len(self.agents) + 1}")
        if service is not None:
            host.listenTCP(4000, service)
        listener = listener or ListenerConfig(endpoint_id=endpoint, addr="4000")
        agent = self.start_agent(host, node.split(), listener, tenant=tenant, token=token)
        self.pump()
        return agent

    def start_agent(
        self,
        host: MemoryHost,
        nodes: Iterable[str],
        listener: ListenerConfig,
        *,
        connections: int = 1,
        machine: str = "",
        tenant: str = "",
        token: str = "",
    ) -> AgentService:
        """Start an agent on a host. Nothing is delivered yet."""
        urls = tuple(f"http://{node}:{UPSTREAM}" for node in nodes)
        config = AgentConfig(
            connect=Connect(url=urls, tenant_id=tenant, token=token), listeners=(listener,), connections=connections
        )
        agent = make_agent(
            config,
            Runtime(host, host, rng=random.Random(1)),
            Observers(self.events.append),
            DialOptions(machine=machine),
        )
        self.agents.append(agent)
        agent.startService()
        return agent

    def connect(self, port: int = PROXY, *, node: str = "node", kind: type[Client] = Client) -> Client | None:
        """Connect to a node; ``None`` if it refuses."""
        connected: list[Client] = []
        endpoint = make_client_endpoint(self.host("client"), node, port)
        endpoint.connect(Factory.forProtocol(kind)).addCallbacks(connected.append, lambda _: None)
        self.pump()
        return connected[0] if connected else None

    def client(self, port: int = PROXY, *, node: str = "node", kind: type[Client] = Client) -> Client:
        """Connect to a node, which must accept."""
        client = self.connect(port, node=node, kind=kind)
        assert client is not None, f"{node} does not listen on port {port}"
        return client

    def send(self, client: Client, data: bytes) -> None:
        """Send data, and run everything that follows from it."""
        client.transport.write(data)
        self.pump()

    def request(self, request: bytes, port: int = PROXY, *, node: str = "node") -> Client:
        """Send a request on a new connection, which stays open."""
        client = self.client(port, node=node)
        self.send(client, request)
        return client

    def get(self, path: str = "/", *lines: str, endpoint: str = "e", node: str = "node") -> Client:
        """Send a GET request for an endpoint."""
        return self.request(request_bytes("GET", path, f"x-pico-endpoint: {endpoint}", *lines), node=node)

    def admin(self, path: str, *, node: str = "node") -> Client:
        """Send a GET request to the admin port."""
        return self.request(request_bytes("GET", path, "Connection: close"), ADMIN, node=node)

    def status(self, path: str, *, node: str = "node") -> object:
        return json.loads(self.admin(path, node=node).body)

    def node_status(self) -> dict[str, object]:
        """The status of the only node."""
        (status,) = cast("list[dict[str, object]]", self.status("/status/cluster/nodes"))
        return status

    def metric(self, name: str, *, node: str = "node") -> float:
        """The value of a metric, by its name with labels."""
        return value_of(self.admin("/metrics", node=node).body.decode(), name)

    def kill(self, node: str) -> None:
        """Reset a host's connections and close its ports, as when a process is killed."""
        host = self.host(node)
        for port in [*host.ports.values(), *host.datagram_ports.values()]:
            port.stopListening()
        self.abort_connections(node)

    def abort_connections(self, host: str) -> None:
        for pipe in list(self.pipes):
            for end in (pipe.left, pipe.right):
                if end.getHost().host == self.host(host).address:
                    end.abortConnection()
        self.pump()


def open_stream(net: Network, node: str, token: str, *lines: str) -> Client:
    """Open a shared connection to a node, with additional header lines, and return a client on one of its streams."""
    handshake = UPGRADE.replace(b"/pico/v1/upstream/%s", b"/_pico/v1/shared")[:-2]
    more = "".join(f"{line}\r\n" for line in (f"Authorization: Bearer {token}", *lines, ""))
    outer = net.request(handshake + more.encode(), node=node)
    assert outer.status == 101, outer.received
    session = TunnelSession(
        Role.CLIENT,
        clock=net.clock,
        turn=Turn(net.clock),
        settings=TunnelSettings(keepalive_interval=0),
        on_stream=None,
        on_going_away=lambda: None,
        on_closed=lambda reason: None,
    )
    hand_over(outer.transport, WebSocketTransport(session, ByteStream(Side.CLIENT, masks=no_masks)))
    client = Client()
    session.open_stream().attach(client)
    return client


class NodeTestCase(SynchronousTestCase):
    """A node and an agent for "e"."""

    def setUp(self) -> None:
        self.net = Network()

    def begin(
        self, service: Service | None = None, *, drain_delay: float = 0.0, grace_period: float = 60.0
    ) -> NodeService:
        """Start them."""
        node = self.net.start_node(ServerConfig(drain_delay=drain_delay, grace_period=grace_period))
        self.service = service or Service()
        self.agent = self.net.agent(self.service)
        return node

    def stop(self, node: NodeService) -> Deferred[None]:
        stopped = node.stopService()
        assert stopped is not None
        self.net.pump()
        return stopped

    @property
    def open_ports(self) -> list[int]:
        return sorted(self.net.host("node").ports)

    def assert_stopped(self, stopped: Deferred[None]) -> None:
        """Check that the node has stopped, and that nothing is left after its agent stops too."""
        self.successResultOf(stopped)
        self.assertEqual(self.open_ports, [])
        self.agent.stopService()
        self.net.advance(1)
        self.assertEqual(self.net.clock.getDelayedCalls(), [])
