"""A port for agents on a host in memory. Its peers are the real client, or a test that sends bytes."""

from __future__ import annotations

import json
from collections.abc import Callable
from math import inf

import attrs
from twisted.internet.error import ConnectionDone
from twisted.internet.protocol import Factory
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from pico.base.metrics import Metrics
from pico.base.names import TenantId
from pico.dialing.dialer import Tunnel
from pico.errors import RemoteProtocolError
from pico.net.connecting import make_client_endpoint
from pico.net.deadlines import Deadlines
from pico.net.http.server import ServerSettings
from pico.net.listening import listen_tcp
from pico.node.interfaces import Identity, IVerifier
from pico.node.proxy.headers import header_rule
from pico.node.server.verifiers import AllowAll
from pico.node.upstream.advertised import AdvertisedPorts
from pico.node.upstream.open_tunnels import TunnelChecks
from pico.node.upstream.port import UpstreamPort, UpstreamPortSettings
from pico.node.upstream.rebalancer import Rebalancer
from pico.node.upstream.registry import Registry
from pico.testing import MemoryNetwork, RecordingProtocol
from pico.tunnel.session import STALL_CHECK_INTERVAL, TunnelSettings
from pico.tunnel.stream_pool import StreamPoolSettings
from pico.wire.http1.events import HTTP1Limits
from pico.wire.http1.headers import HeaderCache
from tests.scrape import value_of
from tests.unit.dialing.memory_node import RecordingUser, make_dialer

PORT = 8001

#: An agent's request for a tunnel, with the key of RFC 6455 section 1.3.
REQUEST = (
    b"GET /pico/v1/upstream/e HTTP/1.1\r\nHost: node\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
)

#: Agents of Pico say what they understand.
PICO = b"x-pico-capabilities: go-away"

#: How the tunnel of a Piko agent ends: a GOAWAY with code 2, after which it reconnects, and a Close frame for "going
#: away" (RFC 6455 section 7.4.1).
RECONNECT = bytes.fromhex("820c 0003 0000 00000000 00000002") + b"\x88\x02\x03\xe9"

DEFAULTS = UpstreamPortSettings(
    server=ServerSettings(head_timeout=10, idle_timeout=10, linger_timeout=5, limits=HTTP1Limits(header_bytes=4096)),
    tunnel=TunnelSettings(keepalive_interval=0),
    pool=StreamPoolSettings(),
    node_id="node-1",
    max_tunnels=3,
    max_connections=5,
)

NO_CHECKS = TunnelChecks(
    closing_of=lambda tenant, agent, endpoint: 0,
    check_without_rules=lambda key, agent: None,
    on_grant=lambda tunnel: None,
    bandwidth_of=lambda tenant: None,
    access_lines=lambda key: (),
    port_for=lambda tunnel: 0,
    of_other_processes=dict,
)


def request(target: bytes = b"/pico/v1/upstream/e", *lines: bytes) -> bytes:
    """The request for a tunnel to another target, or with further header lines."""
    data = REQUEST.replace(b"/pico/v1/upstream/e", target)
    return b"\r\n".join([data[:-4], *lines, b"", b""])


@implementer(IVerifier)
@attrs.define(eq=False)
class OneToken:
    """Accepts the token "good", for the endpoint "e" of the tenant "ours".

    :ivar expires: when the token does.
    :ivar seen: the tokens so far.
    """

    token: bytes = b"Bearer good"
    expires: float = inf
    seen: list[bytes] = attrs.field(factory=list)

    def verify(self, header: Callable[[bytes], bytes]) -> Identity:
        token = header(b"authorization")
        self.seen.append(token)
        if not token:
            raise RemoteProtocolError(401, "missing authorization")
        if token != self.token:
            raise RemoteProtocolError(403, "unknown token")
        return Identity(TenantId("ours"), frozenset({"e"}), self.expires, token)


class PortTestCase(SynchronousTestCase):
    """After the test, no tunnel and no timer may be left."""

    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.clock = self.network.clock
        self.port = self.listen()

    def tearDown(self) -> None:
        self.listening.stopListening()
        self.port.open_tunnels.close()
        for pipe in self.network.pipes:
            pipe.left.abortConnection()
        self.network.advance(STALL_CHECK_INTERVAL + 0.1)
        self.assertEqual((self.port.open_tunnels.count, self.registry.endpoints()), (0, {}))
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def make_rebalancer(self) -> Rebalancer | None:
        """Overridden by tests of rebalancing."""
        return None

    def listen(self, settings: UpstreamPortSettings = DEFAULTS, verifier: IVerifier | None = None) -> UpstreamPort:
        """Make a port with a registry and metrics of its own."""
        self.registry = Registry(self.clock)
        self.metrics = Metrics()
        self.advertised = AdvertisedPorts()
        port = UpstreamPort(
            self.registry,
            checks=NO_CHECKS,
            verifier=verifier or AllowAll(),
            settings=settings,
            advertised=self.advertised,
            fleet=None,
            cache=HeaderCache(header_rule),
            deadlines=Deadlines(self.clock),
            metrics=self.metrics,
            rebalancer=self.make_rebalancer(),
        )
        self.listening = listen_tcp(self.network.host("node"), "", PORT, port, setting="upstream.bind_addr")
        return port

    def replace_port(self, settings: UpstreamPortSettings = DEFAULTS, verifier: IVerifier | None = None) -> None:
        self.listening.stopListening()
        self.port = self.listen(settings, verifier)

    def connect(self, host: str = "agent") -> RecordingProtocol:
        """Connect without sending anything."""
        endpoint = make_client_endpoint(self.network.host(host), "node", PORT)
        connecting = endpoint.connect(Factory.forProtocol(RecordingProtocol))
        self.network.pump()
        return self.successResultOf(connecting)

    def send(self, peer: RecordingProtocol, data: bytes) -> None:
        """Send data to the port, and run everything that follows from it."""
        peer.transport.write(data)
        self.network.pump()

    def close(self, peer: RecordingProtocol) -> None:
        peer.transport.loseConnection()
        self.network.pump()

    def request(self, data: bytes = REQUEST) -> RecordingProtocol:
        """Send bytes on a new connection."""
        peer = self.connect()
        self.send(peer, data)
        return peer

    def tunnel(self, *lines: bytes, target: bytes = b"/pico/v1/upstream/e") -> RecordingProtocol:
        """Connect a tunnel, which the port must accept. Without :data:`PICO`, its agent is one of Piko."""
        peer = self.request(request(target, *lines))
        self.assertEqual(peer.received[:13], b"HTTP/1.1 101 ")
        return peer

    def dial(self, endpoint: str = "e", user: RecordingUser | None = None, token: str = "") -> Tunnel:
        """Connect a tunnel with the real client."""
        dialer, _ = make_dialer(self.network, token=token)
        dialling = dialer.dial(endpoint, user or RecordingUser())
        self.network.pump()
        return self.successResultOf(dialling)

    def metric(self, name: str) -> float:
        """The value of a metric, by its name with labels."""
        return value_of(self.metrics.render(False)[0].decode(), name)

    def assert_refused(self, data: bytes, status: int, error: str, *lines: bytes) -> None:
        """Check that a request gets an error in JSON with these header lines, and that the next one is ignored."""
        before = self.registry.endpoints()
        peer = self.request(data + REQUEST)
        head, _, body = peer.received.partition(b"\r\n\r\n")
        first, *found = head.split(b"\r\n")
        self.assertEqual((int(first.split(b" ")[1]), json.loads(body)["error"]), (status, error), data)
        for line in (b"Content-Type: application/json", b"Connection: close", *lines):
            self.assertIn(line, found, data)
        self.assertIs(peer.lost, ConnectionDone)
        self.assertEqual(self.registry.endpoints(), before)
