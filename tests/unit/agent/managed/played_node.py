"""A managed agent and a played node, which sends whatever instructions a test likes. All hosts are in memory."""

from __future__ import annotations

from pathlib import Path

import msgspec
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.protocol import Protocol, ServerFactory
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.assembly import make_agent
from pico.agent.options import DialOptions, Runtime
from pico.config.agent import AgentConfig
from pico.dialing.identity import Identity
from pico.net.http.headers import header_value
from pico.runtime.sources import gather
from pico.testing import MemoryNetwork, RecordingProtocol
from pico.wire.check_in import CheckRequest, Instructions, ManagedService
from pico.wire.fleet import CHALLENGE_PATH, JoinResponse, Proof
from pico.wire.link_streams import EndpointKey, Kind, Preamble, encode_preamble
from pico.wire.releases import RELEASES_PATH
from tests.log_events import keep_log_events
from tests.unit.dialing.memory_node import PORT, Node, _Connection

#: The time on the node's clock when a test begins. The agent's clock is a day ahead.
START = 1_800_000_000
DAY = 86_400

GET = b"GET / HTTP/1.1\r\nHost: h\r\n\r\n"


def service(endpoint, address, **options):
    return ManagedService(endpoint=endpoint, address=address, **options)


class PlayedNode(Node):
    """Grants every token, and agrees to every capability except those in ``lacks``.

    :ivar refusals: the response to the requests for a tunnel, by endpoint.
    :ivar held: the responses to check-ins that are held back; ``None`` while they are sent at once.
    """

    refuses_renewals = False

    def __init__(self, host, clock):
        super().__init__(host, clock, wrap=lambda _: ServerFactory.forProtocol(lambda: _NodeConnection(self)))
        self.agent, self.instructions, self.is_database_up, self.held = "id", Instructions(revision=0), True, None
        self.lacks, self.refusals, self.reports, self.notices = {b"wait", b"shared"}, {}, [], []

    def answer_for(self, head):
        self.requests.append(head)
        offered = header_value(head.headers, b"x-pico-capabilities").split(b", ")
        agreed = b", ".join(each for each in offered if each not in self.lacks)
        return self.refusals.get(endpoint_of(head)) or [b"x-pico-capabilities: " + agreed]

    def begin(self, head):
        carrier = super().begin(head)
        carrier.on_notice = lambda text: self.notices.append((endpoint_of(head), text.decode()))
        return carrier

    def respond(self, path, body):
        if path == CHALLENGE_PATH:
            return 200, b'{"challenge":"c"}'
        if self.refuses_renewals:
            return 400, b'{"error":"unknown host"}'
        if not self.is_database_up:
            return 503, b'{"error":"no database"}'
        assert len(body) <= 16_384
        self.reports.append(msgspec.json.decode(body, type=Proof).report)
        now = START + self._clock.seconds()
        instructions = self.instructions and msgspec.structs.replace(self.instructions, now=now)
        names = {"id": self.agent, "tenant": "", "name": "a", "token": f"token{len(self.reports)}"}
        return 200, msgspec.json.encode(
            JoinResponse(**names, endpoints=["*"], renew_after=DAY, instructions=instructions)
        )

    def download(self, request):
        """Return the response to a request for a file of a release."""
        return b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n"

    def announce(self, revision):
        for tunnel in self.live:
            tunnel.carrier.notify(b"revision: %d" % revision)


def endpoint_of(head):
    return head.path.decode().split("/")[4]


class _NodeConnection(_Connection):
    _received = b""

    def dataReceived(self, data):
        self._received += data
        if self._received.startswith(b"GET " + RELEASES_PATH.encode()):
            self.transport.write(self._node.download(self._received))
            self.transport.loseConnection()
            return
        if not self._received.startswith(b"POST"):
            super().dataReceived(data)
            return
        head, _, body = self._received.partition(b"\r\n\r\n")
        path = head.split()[1].decode()
        if path == CHALLENGE_PATH or body.endswith(b"}"):
            status, content = self._node.respond(path, body)
            response = b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%b" % (status, len(content), content)
            if self._node.held is None or path == CHALLENGE_PATH:
                self.transport.write(response)
            else:
                self._node.held.append(lambda: self.transport.write(response))


class Resolver:
    """Resolves the names in ``addresses``, which a test may change."""

    def __init__(self, **addresses):
        self.addresses = addresses
        #: The names whose lookups wait, each with the functions that complete them.
        self.slow = {}

    def resolveHostName(self, receiver, name, port=0, addressTypes=None, transportSemantics="TCP"):  # noqa: N802, N803
        if name in self.slow:
            self.slow[name].append(lambda: self.resolveHostName(receiver, name, port))
            return
        for each in self.addresses.get(name.lower(), ()):
            receiver.addressResolved((IPv6Address if ":" in each else IPv4Address)(transportSemantics, each, port))
        receiver.resolutionComplete()


class Echoes(ServerFactory):
    """A TCP service that counts its open connections."""

    noisy = False
    open = 0

    def buildProtocol(self, addr):
        return _Echo(self)


class _Echo(Protocol):
    def __init__(self, service):
        self._service = service

    def connectionMade(self):
        self._service.open += 1

    def dataReceived(self, data):
        self.transport.write(data)

    def connectionLost(self, reason):
        self._service.open -= 1


class Service(ServerFactory):
    """An HTTP service.

    :ivar response: is sent for every request; if it is empty, the service never responds.
    """

    noisy = False
    received = b""

    def __init__(self, body=b"hello"):
        self.response = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body) if body else b""

    def buildProtocol(self, addr):
        def respond(data):
            self.received += data
            protocol.transport.write(self.response)

        protocol = Protocol()
        protocol.dataReceived = respond
        return protocol


class ManagedTestCase(SynchronousTestCase):
    """The node is at 10.0.0.1, the agent at 10.0.0.2, and the host ``db`` at 10.0.0.3.

    :ivar dialled: each address, except the node's, to which the agent has tried to connect or to send datagrams.
    """

    def setUp(self):
        self.net, self.log = MemoryNetwork(), keep_log_events(self)
        self.node = PlayedNode(self.net.host("node"), self.net.clock)
        self.host, self.db, self.echoes = self.net.host("agent"), self.net.host("db"), Echoes()
        self.db.listenTCP(5432, self.echoes)
        self.resolver = Resolver(node=["10.0.0.1"], db=["10.0.0.3"], localhost=["127.0.0.1"])
        self.host.installNameResolver(self.resolver)
        self.dialled = []
        self._record_dials()
        self.file = Path(self.mktemp()).absolute() / "identity.json"
        self.file.parent.mkdir()
        identity = Identity(id="id", name="a", database="d", url=f"http://node:{PORT}", key=b"k" * 32, token="token0")
        self.file.write_bytes(msgspec.json.encode(identity))

    def _record_dials(self):
        connect_tcp, listen_udp = self.host.connectTCP, self.host.listenUDP

        def connect(host, port, *args, **kwargs):
            if (host, port) != ("10.0.0.1", PORT):
                self.dialled.append((host, port))
            return connect_tcp(host, port, *args, **kwargs)

        def listen(*args):
            port = listen_udp(*args)
            aim = port.connect
            port.connect = lambda *address: (self.dialled.append(address), aim(*address))
            return port

        self.host.connectTCP, self.host.listenUDP = connect, listen

    def start(self, targets="10.0.0.3", environment=(), **flags):
        flags = {"connect.identity": str(self.file), "connect.keepalive_interval": "0", "targets": targets, **flags}
        config = gather(flags, {}).load(AgentConfig).config
        runtime = Runtime(self.host, self.host, time_of_day=lambda: START + DAY + self.host.seconds())
        agent = make_agent(config, runtime, dial=DialOptions(environment=dict(environment)))
        agent.startService()
        self.addCleanup(self.stop, agent)
        self.net.advance(2)
        return agent

    def stop(self, agent):
        if agent.running:
            agent.stopService()
            self.net.advance(3)

    def instruct(self, *services, revision=None, seconds=0.4, **fields):
        revision = self.node.instructions.revision + 1 if revision is None else revision
        self.node.instructions = Instructions(revision=revision, services=services, **fields)
        self.node.announce(revision)
        self.net.advance(seconds)

    def check(self, address="", seconds=0.4):
        request = CheckRequest(id=f"check{self.node.instructions.revision}", address=address, by="ada")
        self.instruct(*self.node.instructions.services, check=request, seconds=seconds)
        self.assertEqual(self.report.diagnosis.id, request.id)
        return self.report.diagnosis

    @property
    def report(self):
        return self.node.reports[-1]

    @property
    def states(self):
        return [f"{each.state} {each.problem}".strip() for each in self.report.services]

    @property
    def endpoints(self):
        """The endpoints of the open tunnels. A control tunnel has an empty name."""
        return sorted(endpoint_of(each.request) for each in self.node.live)

    def tunnel(self, endpoint):
        [tunnel] = [each for each in self.node.live if endpoint_of(each.request) == endpoint]
        return tunnel

    def use(self, endpoint, kind=Kind.TCP, data=b""):
        """Open a stream, as for a client, and return its protocol. Without a kind, it carries an HTTP request."""
        client = RecordingProtocol()
        self.tunnel(endpoint).session.open_stream().attach(client)
        client.transport.write(encode_preamble(Preamble(EndpointKey("", endpoint), kind)) + data if kind else GET)
        self.net.advance(0.01)
        return client
