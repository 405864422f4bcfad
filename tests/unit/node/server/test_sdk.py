"""Programs that serve an endpoint with the SDK and replace each other."""

from __future__ import annotations

import random

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import Factory, Protocol, ServerFactory
from twisted.trial.unittest import SynchronousTestCase

from pico.client import Dialer, DialSettings, Listener, Tunnel, parse_node_url
from pico.client.embedded import forward
from pico.client.functions import ServerEndpoint, connect
from pico.config.connect import Connect
from pico.net.turn import Turn
from pico.testing import RecordingProtocol
from pico.testing.network import MemoryHost
from pico.tunnel.handshake import DialError
from pico.tunnel.stream import TunnelStream
from tests.unit.node.server.clusters import GossipCluster
from tests.unit.node.server.network import PROXY, UPSTREAM, request_bytes

ANSWER = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


class Program(Protocol):
    transport: TunnelStream

    def __init__(self, slow: list[Program]) -> None:
        self._slow = slow

    def dataReceived(self, data: bytes) -> None:
        if b" /slow " in data:
            self._slow.append(self)
        else:
            self.transport.write(ANSWER)


class Silent:
    def connected(self, endpoint: str, tunnel: Tunnel) -> None:
        pass

    def refused(self, endpoint: str, reason: str) -> None:
        pass

    def lost(self, endpoint: str, reason: str, retry_in: float) -> None:
        pass


class ReplacedTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.net = GossipCluster()
        self.net.start_all("a", "b")
        self.slow: list[Program] = []
        self.programs = 0

    def program(self, node: str) -> Listener:
        self.programs += 1
        host = self.net.host(f"program-{self.programs}")
        listener = Listener(
            "e",
            dialer=Dialer(
                DialSettings(url=parse_node_url(f"http://{node}:{UPSTREAM}")), reactor=host, clock=host, turn=Turn(host)
            ),
            clock=host,
            on_stream=lambda stream: stream.attach(Program(self.slow)),
            watcher=Silent(),
            rng=random.Random(self.programs),
        )
        listener.start()
        self.net.pump()
        self.assertTrue(listener.connected)
        return listener

    def assert_served(self, seconds: float) -> None:
        """Check that the endpoint is available on both nodes."""
        for _ in range(round(seconds / 0.1)):
            for node in "ab":
                self.assertEqual(self.net.get(node=node).status, 200)
            self.net.advance(0.1)

    def stop(self, listener: Listener, grace: float = 60.0) -> Deferred[None]:
        stopped = listener.stop(grace)
        self.net.pump()
        return stopped

    def test_overlapping_restart_loses_no_request(self) -> None:
        old = self.program("a")
        self.net.advance(0.5)
        for node in "abba":
            new = self.program(node)
            # Other nodes learn of it from gossip.
            self.assert_served(0.3)
            stopped = self.stop(old)
            self.assert_served(1.5)
            self.successResultOf(stopped)
            old = new

    def test_old_program_finishes_its_requests(self) -> None:
        old = self.program("a")
        client = self.net.request(request_bytes("GET", "/slow", "x-pico-endpoint: e"), node="a")
        self.assertEqual(len(self.slow), 1)
        self.program("a")
        self.net.advance(0.5)
        stopped = self.stop(old)
        self.assert_served(0.5)
        self.net.advance(10)
        self.assertNoResult(stopped)
        self.assertEqual(len(self.slow), 1)
        self.slow[0].transport.write(ANSWER)
        self.net.advance(2)
        self.assertEqual((client.status, client.body), (200, b"ok"))
        self.successResultOf(stopped)

    def test_old_program_ends_after_its_grace_period(self) -> None:
        old = self.program("a")
        client = self.net.request(request_bytes("GET", "/slow", "x-pico-endpoint: e"), node="a")
        self.program("a")
        stopped = self.stop(old, grace=3)
        self.net.advance(2.5)
        self.assertNoResult(stopped)
        self.net.advance(1)
        self.successResultOf(stopped)
        self.assertNotIn(ANSWER, client.received)


class AddressFactory(ServerFactory):
    """Answers each request with the client's address and the number of the connection."""

    def __init__(self) -> None:
        self.connections = 0

    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        self.connections += 1
        body = f"{getattr(addr, 'host', '')} {self.connections}".encode()
        protocol = Fixed()
        protocol.answer = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(body) + body
        return protocol


class Fixed(Protocol):
    answer = b""

    def dataReceived(self, data: bytes) -> None:
        assert self.transport is not None
        self.transport.write(self.answer)


class ClientAddressTests(SynchronousTestCase):
    def test_each_client_has_a_connection_of_its_own_through_any_node(self) -> None:
        net = GossipCluster()
        net.start_all("a", "b")
        factory = AddressFactory()
        connect = Connect(url=(f"http://a:{UPSTREAM}",))
        listening = ServerEndpoint(net.host("program"), "e", connect).listen(factory)
        net.advance(1)
        port = self.successResultOf(listening)
        request = request_bytes("GET", "/", "x-pico-endpoint: e")
        seen = []
        for node in "abab":
            client = net.request(request, node=node)
            for _ in range(2):
                seen.append(client.body.decode())
                client.pieces.clear()
                net.send(client, request)
            host = client.transport.getHost()
            self.assertEqual({each.split()[0] for each in seen[-2:]}, {getattr(host, "host", "")})
        # Both requests of a client used one connection.
        self.assertEqual([each.split()[1] for each in seen], ["1", "1", "2", "2", "3", "3", "4", "4"])
        stopped = port.stopListening()
        net.advance(40)
        assert isinstance(stopped, Deferred)
        self.successResultOf(stopped)


class RawClientTests(SynchronousTestCase):
    def test_http_service_gets_only_requests_that_a_node_has_read_and_others_everything(self) -> None:
        net = GossipCluster()
        net.start_all("a")
        net.host("service").listenTCP(4000, AddressFactory())
        program = net.host("program")
        for addr, expected in (("service:4000", (200, False)), ("tcp://service:4000", (200, True))):
            forwarding = forward("e", addr, server=f"http://a:{UPSTREAM}", grace=0.0, reactor=program)
            net.advance(1)
            port = self.successResultOf(forwarding)
            status = net.get(node="a").status
            self.assertEqual((status, self.reaches(net, program)), expected, addr)
            port.stopListening()
            net.advance(3)

    def reaches(self, net: GossipCluster, program: MemoryHost) -> bool:
        """Whether a raw client reaches the service."""
        reached = RecordingProtocol()
        factory = Factory.forProtocol(lambda: reached)
        connecting = connect("e", factory, server=f"http://a:{PROXY}", reactor=program)
        connecting.addErrback(lambda reason: reason.trap(DialError))
        net.advance(1)
        return bool(reached.connected)
