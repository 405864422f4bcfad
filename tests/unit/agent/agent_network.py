"""An agent on a network in memory, with a node and services that the test controls."""

from __future__ import annotations

import random
from collections.abc import Callable

from twisted.internet.defer import succeed
from twisted.internet.interfaces import IAddress, IReactorTime
from twisted.internet.protocol import Protocol, ServerFactory

from pico.agent.assembly import make_agent
from pico.agent.events import AgentConnected, AgentEvent, AgentLost, AgentRefused, RequestServed
from pico.agent.inspector.service import Inspector
from pico.agent.options import Observers, Runtime
from pico.agent.service import AgentService
from pico.config.agent import AgentConfig, Inspect
from pico.config.connect import Connect
from pico.config.listener import ListenerConfig
from pico.testing import HalfCloseRecordingProtocol, MemoryHost, MemoryNetwork
from tests.unit.dialing.memory_node import PORT, Answer, Node
from tests.unit.net.http.intermediary import Peer

URL = f"http://node:{PORT}"

#: Where services listen, on the host "service".
SERVICE_PORT = 4000

LISTENER = ListenerConfig(endpoint_id="e", addr=f"service:{SERVICE_PORT}")

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


class Service(ServerFactory):
    """A local service whose connections are controlled by the test."""

    noisy = False

    def __init__(
        self,
        host: MemoryHost,
        port: int = SERVICE_PORT,
        answer: bytes = b"",
        *,
        secured: Callable[[ServerFactory, str, IReactorTime], ServerFactory] | None = None,
    ) -> None:
        """:param secured: puts TLS between the port and this."""
        self.answer = answer
        self.peers: list[Peer] = []
        factory = secured(self, host.name, host) if secured is not None else self
        self._port = host.listenTCP(port, factory)

    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        peer = _Answering(self.answer) if self.answer else Peer()
        self.peers.append(peer)
        return peer

    @property
    def last(self) -> Peer:
        return self.peers[-1]

    @property
    def open(self) -> list[Peer]:
        return [peer for peer in self.peers if not peer.over]

    def stop_listening(self) -> None:
        self._port.stopListening()


class _Answering(Peer):
    def __init__(self, answer: bytes) -> None:
        super().__init__()
        self._answer = answer

    def dataReceived(self, data: bytes) -> None:
        super().dataReceived(data)
        self.transport.write(self._answer)


class AgentNetwork(MemoryNetwork):
    """An agent, the node that it connects to, and its services, each on a host of its own.

    :ivar node: the latest node that :meth:`start_node` started.
    :ivar events: reported by the agent.
    """

    node: Node

    def __init__(
        self,
        *listeners: ListenerConfig,
        connect: Connect | None = None,
        grace_period: float = 60.0,
        requests: bool = True,
        seed: int = 1,
        connections: int = 1,
        state_dir: str = "",
        inspect: Inspect | None = None,
    ) -> None:
        """:param inspect: turns on the inspector."""
        super().__init__()
        self.agent_host = self.host("agent")
        self.inspector = None
        if inspect is not None:
            host = self.agent_host
            self.inspector = Inspector(inspect, host, clock=host, check_address=lambda url: succeed(""))
        self.node_host = self.host("node")
        self.service_host = self.host("service")
        self.events: list[AgentEvent] = []
        self.agent: AgentService = make_agent(
            AgentConfig(
                connect=connect or Connect(url=(URL,)),
                listeners=listeners or (LISTENER,),
                grace_period=grace_period,
                connections=connections,
            ),
            Runtime(self.agent_host, self.agent_host, rng=random.Random(seed)),
            Observers(self.events.append, requests=requests, inspector=self.inspector),
            state=state_dir,
        )

    def start_node(self, *answers: Answer) -> Node:
        """:param answers: to the agent's first requests; see :class:`tests.unit.dialing.memory_node.Node`."""
        self.node = Node(self.node_host, self.clock, *answers)
        return self.node

    def start_agent(self) -> None:
        self.agent.startService()
        self.pump()

    def start(self, *answers: Answer) -> Node:
        """Start a node and the agent, which connects to it unless the node answers otherwise."""
        node = self.start_node(*answers)
        self.start_agent()
        return node

    def service(self, port: int = SERVICE_PORT, answer: bytes = b"") -> Service:
        return Service(self.service_host, port, answer)

    def open(self, tunnel: int = -1) -> HalfCloseRecordingProtocol:
        """Open a stream, as a node does for a request."""
        client = HalfCloseRecordingProtocol()
        self.node.tunnels[tunnel].session.open_stream().attach(client)
        return client

    def send(self, sender: HalfCloseRecordingProtocol | Peer, data: bytes) -> None:
        """Send data, and run everything that follows from it."""
        sender.transport.write(data)
        self.pump()

    def request(self, data: bytes, tunnel: int = -1) -> HalfCloseRecordingProtocol:
        """Send a request on a new stream, which stays open."""
        client = self.open(tunnel)
        self.send(client, data)
        return client

    def close(self, client: HalfCloseRecordingProtocol) -> None:
        client.transport.loseConnection()
        self.pump()

    def fetch(self, data: bytes, tunnel: int = -1) -> bytes:
        """Send a request on a new stream, and return the response."""
        client = self.request(data, tunnel)
        self.close(client)
        return client.received

    def stop_all(self) -> None:
        """Stop the agent, and check that nothing is left behind."""
        stopped = self.agent.stopService()
        for tunnel in self.node.live:
            tunnel.session.close()
        self.advance(3)
        assert stopped.called, "the agent has not stopped"
        assert not self.clock.getDelayedCalls(), self.clock.getDelayedCalls()

    # Events by kind

    @property
    def connected(self) -> list[AgentConnected]:
        return [event for event in self.events if isinstance(event, AgentConnected)]

    @property
    def lost(self) -> list[AgentLost]:
        return [event for event in self.events if isinstance(event, AgentLost)]

    @property
    def refused(self) -> list[AgentRefused]:
        return [event for event in self.events if isinstance(event, AgentRefused)]

    @property
    def served(self) -> list[RequestServed]:
        return [event for event in self.events if isinstance(event, RequestServed)]


def request(line: bytes, *lines: bytes, body: bytes = b"", host: bytes = b"e.test") -> bytes:
    return b"\r\n".join([line + b" HTTP/1.1", *lines, b"Host: " + host, b"", body])
