"""conch's client and a port for it, on a network in memory. A channel of the client is its service."""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Callable, Sequence

from cryptography.hazmat.primitives.asymmetric import ed25519
from twisted.conch.error import ConchError
from twisted.conch.ssh.channel import SSHChannel
from twisted.conch.ssh.common import NS
from twisted.conch.ssh.connection import SSHConnection
from twisted.conch.ssh.keys import Key
from twisted.conch.ssh.transport import SSHClientTransport
from twisted.conch.ssh.userauth import SSHUserAuthClient
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IProtocol
from twisted.internet.protocol import ClientFactory
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from pico.net.connecting import make_client_endpoint
from pico.net.deadlines import Deadlines
from pico.net.waiters import SingleProtocolFactory
from pico.node.ssh.agents import AgentMaker, ForwardedService
from pico.node.ssh.client import HOLD
from pico.node.ssh.connection import (
    ChannelRefused,
    ChannelRequest,
    Connection,
    ConnectionUser,
    PacketTransport,
    Reply,
    WindowBudget,
)
from pico.node.ssh.interfaces import LoginRefused, SSHLimits, SSHLogin, SSHUser
from pico.node.ssh.messages import Fields
from pico.node.ssh.transport import SSHServerFactory
from pico.testing import HalfCloseRecordingProtocol, MemoryNetwork, RecordingProtocol
from tests.unit.dialing.memory_node import PORT, Answer, Node

SSH_PORT = 2222

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"

#: What a node says about clients with a domain.
NODE = [
    b"x-pico-capabilities: go-away",
    b"x-pico-proxy-host: myapp.example.com",
    b"x-pico-proxy-port: 443",
    b"x-pico-proxy-scheme: https",
]


def allow_all(endpoint: str, port: int) -> bool:
    return True


def make_key() -> Key:
    return Key(ed25519.Ed25519PrivateKey.generate())


class Login(SSHLogin):
    """Lets clients in without a login, with the token ``secret``, or with some keys.

    :ivar user: who they are then.
    """

    def __init__(self, *, open_to_all: bool = True) -> None:
        self.open_to_all = open_to_all
        self.keys: list[Key] = []
        self.user = SSHUser("ada", allows=allow_all, tenant="t", token="token")

    async def check_none(self, user: str, peer: str) -> SSHUser | None:
        return self.user if self.open_to_all else None

    async def check_token(self, user: str, token: str, peer: str) -> SSHUser:
        if token != "secret":
            raise LoginRefused("this token is wrong\x1b[2J")
        return self.user

    async def check_key(self, user: str, key: bytes, peer: str) -> SSHUser | None:
        return self.user if any(each.blob() == key for each in self.keys) else None


class Service(SSHChannel):
    """The connection to a client's service.

    :ivar reads: whether the client lets the server send more than its first window.
    """

    name = b"forwarded-tcpip"
    reads = True

    def __init__(self, *arguments: object, **more: object) -> None:
        super().__init__(*arguments, **more)
        self.received = b""
        self.events: list[str] = []

    def dataReceived(self, data: bytes) -> None:
        self.received += data

    def eofReceived(self) -> None:
        self.events.append("eof")

    def closed(self) -> None:
        self.events.append("closed")


class Session(SSHChannel):
    """A terminal.

    :ivar command: the words after the host.
    :ivar reads: see :class:`Service`.
    """

    name = b"session"
    reads = True

    def __init__(self, command: str, terminal: bool) -> None:
        super().__init__()
        self.command = command
        self.terminal = terminal
        self.shown = ""
        self.status: int | None = None

    def channelOpen(self, specificData: bytes) -> None:
        if self.terminal:
            size = struct.pack(">4L", 80, 24, 0, 0)
            self.conn.sendRequest(self, b"pty-req", NS(b"xterm") + size + NS(b""))
        if self.command:
            self.conn.sendRequest(self, b"exec", NS(self.command.encode()))
        else:
            self.conn.sendRequest(self, b"shell", b"")

    def dataReceived(self, data: bytes) -> None:
        self.shown += data.decode()

    def request_exit_status(self, data: bytes) -> None:
        (self.status,) = struct.unpack(">L", data)


class ClientConnection(SSHConnection):
    """The channels of a client.

    :ivar services: connections to services so far.
    :ivar refuses: whether services can't be connected to.
    """

    def __init__(self, started: Callable[[ClientConnection], None]) -> None:
        super().__init__()
        self.services: list[Service] = []
        self.refuses = False
        self._started = started
        self.opened: list[tuple[bytes, int]] = []

    def serviceStarted(self) -> None:
        self._started(self)

    def adjustWindow(self, channel: Service | Session, bytesToAdd: int) -> None:
        if channel.reads:
            super().adjustWindow(channel, bytesToAdd)

    def channel_forwarded_tcpip(self, window: int, max_data: int, data: bytes) -> Service:
        size = struct.unpack(">L", data[:4])[0]
        self.opened.append((data[4 : 4 + size], struct.unpack(">L", data[4 + size : 8 + size])[0]))
        if self.refuses:
            raise ConchError("connection refused", 2)
        self.services.append(Service(remoteWindow=window, remoteMaxPacket=max_data))
        return self.services[-1]


class _UserAuth(SSHUserAuthClient):
    """Logs in with what the client has."""

    def __init__(self, client: Client) -> None:
        super().__init__(client.name, client.connection)
        self._client = client
        self._keys = list(client.keys)

    def ssh_USERAUTH_BANNER(self, packet: bytes) -> None:
        self._client.banners.append(packet[4 : 4 + struct.unpack(">L", packet[:4])[0]].decode())

    def getPublicKey(self) -> Key | None:
        return self._keys.pop(0).public() if self._keys else None

    def getPrivateKey(self) -> Deferred[Key]:
        used = self.lastPublicKey.blob()
        return succeed(next(key for key in self._client.keys if key.blob() == used))

    def getPassword(self, prompt: bytes | None = None) -> Deferred[bytes] | None:
        return succeed(self._client.passwords.pop(0)) if self._client.passwords else None

    def getGenericAnswers(self, name: bytes, instruction: bytes, prompts: list[tuple[bytes, bool]]) -> Deferred:
        self._client.prompts += prompts
        return succeed([self._client.answers.pop(0) if self._client.answers else ""])


class Client(SSHClientTransport):
    """An SSH client.

    :ivar answers: at the prompt for the token; ``passwords`` are sent without one.
    :ivar forwarded: the outcome of each request to forward a port: the answer, or an error.
    :ivar reason: of the disconnect message.
    """

    def __init__(
        self,
        forwards: Sequence[tuple[str, int]] = (),
        *,
        name: bytes = b"ada",
        session: Session | None = None,
        keys: Sequence[Key] = (),
        answers: Sequence[str] = (),
        passwords: Sequence[bytes] = (),
    ) -> None:
        """:param forwards: ports to forward, by address and number, all at once after the login."""
        self.name = name
        self.keys = keys
        self.answers = list(answers)
        self.passwords = list(passwords)
        self.banners: list[str] = []
        self.prompts: list[tuple[bytes, bool]] = []
        self.forwarded: list[bytes | str] = []
        self.reason = ""
        self.lost = False
        self.logged_in = False
        self.session = session
        self._forwards = forwards
        self.connection = ClientConnection(self._started)

    def verifyHostKey(self, hostKey: bytes, fingerprint: bytes) -> Deferred[bool]:
        self.host_key_type = Key.fromString(hostKey).type()
        return succeed(True)

    def connectionSecure(self) -> None:
        self.requestService(_UserAuth(self))

    def _started(self, connection: ClientConnection) -> None:
        self.logged_in = True
        for address, port in self._forwards:
            self.forward(address, port)
        if self.session is not None:
            connection.openChannel(self.session)

    def forward(self, address: str, port: int) -> None:
        """Ask for a port."""
        details = NS(address.encode()) + struct.pack(">L", port)
        answered = self.connection.sendGlobalRequest(b"tcpip-forward", details, wantReply=1)
        answered.addCallbacks(self.forwarded.append, lambda failure: self.forwarded.append("refused"))

    def receiveError(self, reasonCode: int, description: bytes) -> None:
        self.reason = description.decode()

    def connectionLost(self, reason: Failure | None = None) -> None:
        self.lost = True
        super().connectionLost(reason)


class SSHNetwork(MemoryNetwork):
    """A node with a port for SSH clients.

    :ivar node: accepts the agents of the clients.
    """

    def __init__(self, *answers: Answer, login: Login | None = None, limits: SSHLimits | None = None) -> None:
        """:param answers: of the node to the first agents; see :class:`tests.unit.dialing.memory_node.Node`."""
        super().__init__()
        host = self.host("node")
        self.login = login or Login()
        self.node = Node(host, self.clock, *answers, usual=NODE)
        deadlines = Deadlines(host)
        agents = AgentMaker(
            host, lambda peer: make_client_endpoint(host, "node", PORT), secret=b"secret", deadlines=deadlines
        )
        self.port = SSHServerFactory(
            [make_key()], self.login, agents, deadlines=deadlines, limits=limits or SSHLimits()
        )
        host.listenTCP(SSH_PORT, self.port)

    def connect(self, client: Client) -> Client:
        """Let a client connect, and run all that follows. A client without a session waits for a moment."""
        factory = ClientFactory.forProtocol(lambda: client)
        factory.noisy = False
        self.host("laptop").connectTCP("node", SSH_PORT, factory)
        self.advance(0.7)
        return client

    def forward(self, *, session: Session | None = None) -> Client:
        """Connect a client that forwards a port, and wait until the port is served."""
        client = self.connect(Client([("myapp", 80)], session=session))
        if session is None:
            self.advance(HOLD + 0.2)
        return client

    def request(self, data: bytes = b"GET / HTTP/1.1\r\nHost: myapp\r\n\r\n") -> HalfCloseRecordingProtocol:
        """Send a request by the latest tunnel, as the node does."""
        visitor = HalfCloseRecordingProtocol()
        self.node.tunnels[-1].session.open_stream().attach(visitor)
        visitor.transport.write(data)
        self.pump()
        return visitor


_ADDRESS = IPv4Address("TCP", "192.0.2.1", 22)


class _User(ConnectionUser):
    """Keeps the replies to requests, and refuses channels."""

    def __init__(self) -> None:
        self.replies: list[Reply] = []

    def channel_requested(self, request: ChannelRequest) -> None:
        raise ChannelRefused("no")

    def global_request(self, request: bytes, fields: Fields, reply: Reply) -> None:
        self.replies.append(reply)


class Wire(PacketTransport):
    """Connects a :class:`Connection` with conch's.

    :ivar blocked: whether the client's side is full.
    """

    def __init__(self, budget: WindowBudget | None = None) -> None:
        self.clock = Clock()
        deadlines = Deadlines(self.clock)
        self.blocked = False
        self.user = _User()
        self.connection = Connection(
            self,
            self.user,
            [budget or WindowBudget(1 << 30)],
            deadlines,
            max_channels=5,
            max_window=1 << 20,
        )
        self.client = ClientConnection(lambda connection: None)
        self.client.transport = self
        self._messages: deque[tuple[int, bytes]] = deque()
        self._service = ForwardedService(
            self.connection, b"myapp", 80, peer=_ADDRESS, host=_ADDRESS, deadlines=deadlines
        )

    # PacketTransport

    @property
    def ready(self) -> bool:
        return not self.blocked

    def send(self, message: int, payload: bytes) -> None:
        self._messages.append((message, payload))

    def flush(self) -> None:
        """Messages arrive in :meth:`pump`."""

    # conch's transport

    def sendPacket(self, message: int, payload: bytes) -> None:
        self.connection.receive(message, payload)

    # For tests

    def pump(self) -> None:
        """Deliver all messages, and run what follows."""
        self.clock.advance(0)
        while self._messages:
            self.client.packetReceived(*self._messages.popleft())
            self.clock.advance(0)

    def connect(self, protocol: RecordingProtocol) -> Service:
        """Connect a protocol to the service, and return the other end."""
        self.start(protocol)
        self.pump()
        return self.client.services[-1]

    def start(self, protocol: RecordingProtocol) -> Deferred[IProtocol]:
        return self._service.connect(SingleProtocolFactory(protocol))


class Direct(Service):
    """A connection to an endpoint, as ``ssh -L`` opens it.

    :ivar refusal: why the server has not opened it.
    """

    name = b"direct-tcpip"
    refusal = ""
    is_confirmed = False

    def channelOpen(self, specificData: bytes) -> None:
        self.is_confirmed = True

    def openFailed(self, reason: ConchError) -> None:
        self.refusal = reason.value.decode()

    @property
    def is_open(self) -> bool:
        return self.is_confirmed and "closed" not in self.events


def open_direct(net: MemoryNetwork, client: Client, host: str, origin: int = 1) -> Direct:
    """Let a client that has logged in ask for a connection to a host."""
    channel = Direct()
    client.connection.openChannel(
        channel, NS(host) + struct.pack(">L", 22) + NS("127.0.0.1") + struct.pack(">L", origin)
    )
    net.pump()
    return channel


def log_in(net: MemoryNetwork, client: Client, node: str, port: int, host: str = "client") -> Client:
    """Connect a client from a host to a complete node."""
    factory = ClientFactory.forProtocol(lambda: client)
    factory.noisy = False
    net.host(host).connectTCP(node, port, factory)
    net.pump()
    return client
