"""Tests for :mod:`pico.net.proxied`."""

from __future__ import annotations

from typing import cast

from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import Factory, ServerFactory
from twisted.trial.unittest import SynchronousTestCase

from pico.net.addresses import format_address
from pico.net.connecting import make_client_endpoint
from pico.net.deadlines import Deadlines
from pico.net.proxied import TIMEOUT, LoadBalancers, ProxiedPort
from pico.testing import MemoryNetwork, MemoryTransport, RecordingProtocol
from pico.wire.proxy_protocol import ProxyHeader, encode_header

HEADER = encode_header(2, ProxyHeader(("203.0.113.7", 5000), ("198.51.100.1", 443)))


class Greeter(RecordingProtocol):
    """Speaks first, and says what it knows about its client."""

    def connectionMade(self) -> None:
        transport = cast(MemoryTransport, self.transport)
        transport.write(f"{format_address(transport.getPeer())} at {format_address(transport.getHost())}".encode())


class GreeterFactory(ServerFactory):
    noisy = False

    def __init__(self) -> None:
        self.addresses: list[str] = []
        self.greeters: list[Greeter] = []

    def buildProtocol(self, addr: IAddress | None) -> Greeter | None:
        self.addresses.append(getattr(addr, "host", ""))
        if self.addresses[-1] == "203.0.113.66":
            return None
        self.greeters.append(Greeter())
        return self.greeters[-1]


class ProxiedPortTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.server, self.balancer = self.network.host("server"), self.network.host("balancer")
        self.balancers = LoadBalancers({self.balancer.address}, Deadlines(self.server))
        self.factory = GreeterFactory()
        self.refused: list[tuple[str, str, str]] = []
        self.listen(443)
        self.listen(8002, optional=True)

    def listen(self, port: int, *, optional: bool = False) -> None:
        made = ProxiedPort(self.factory, self.balancers, lambda *why: self.refused.append(why), optional=optional)
        self.server.listenTCP(port, cast(ServerFactory, made))

    def connect(self, sent: bytes = b"", *, host: str = "balancer", port: int = 443) -> RecordingProtocol:
        client = RecordingProtocol()
        endpoint = make_client_endpoint(self.network.host(host), "server", port)
        endpoint.connect(Factory.forProtocol(lambda: client))
        self.network.pump()
        cast(MemoryTransport, client.transport).write(sent)
        self.network.pump()
        return client

    def test_server_sees_the_addresses_of_the_client(self) -> None:
        client = self.connect(HEADER)
        self.assertEqual(self.factory.addresses, ["203.0.113.7"])
        self.assertEqual(client.received, b"203.0.113.7:5000 at 198.51.100.1:443")

    def test_first_bytes_of_the_client_may_follow_at_once(self) -> None:
        self.connect(HEADER + b"hello")
        self.assertEqual(self.factory.greeters[0].received, b"hello")

    def test_load_balancer_that_connects_for_itself_has_its_own_address(self) -> None:
        self.connect(b"PROXY UNKNOWN\r\n")
        self.assertEqual(self.factory.addresses, [self.balancer.address])

    def test_client_on_the_machine_of_the_load_balancer_has_its_address(self) -> None:
        for line in (b"PROXY TCP4 127.0.0.1 127.0.0.2 1 2\r\n", b"PROXY TCP4 10.9.9.9 10.9.9.9 1 2\r\n"):
            self.connect(line)
        self.assertEqual(self.factory.addresses, [self.balancer.address] * 2)

    def test_header_of_another_client_is_only_data(self) -> None:
        client = self.connect(HEADER, host="stranger")
        address = self.network.host("stranger").address
        self.assertEqual(self.factory.addresses, [address])
        self.assertTrue(client.received.startswith(address.encode()))
        self.assertEqual(self.factory.greeters[0].received, HEADER)

    def test_load_balancer_without_a_header_is_refused(self) -> None:
        client = self.connect(b"GET / HTTP/1.1\r\n\r\n")
        self.assertTrue(client.lost)
        self.assertEqual(self.factory.addresses, [])
        self.connect(b"PROXY TCP5 ")
        self.connect(b"PROXY TCP5\r\n")
        missing = (
            self.balancer.address,
            "no PROXY header",
            "it is in proxy_protocol_from, so it must send one, also in health checks",
        )
        self.assertEqual(
            self.refused, [missing, (self.balancer.address, "invalid PROXY header", "the line is invalid")]
        )

    def test_load_balancer_may_connect_to_some_ports_without_a_header(self) -> None:
        self.connect(b"GET / HTTP/1.1\r\n\r\n", port=8002)
        self.assertEqual(self.factory.addresses, [self.balancer.address])
        self.assertEqual(self.factory.greeters[0].received, b"GET / HTTP/1.1\r\n\r\n")
        self.connect(HEADER, port=8002)
        self.assertEqual(self.factory.addresses[1:], ["203.0.113.7"])

    def test_load_balancer_that_sends_nothing_is_disconnected(self) -> None:
        client = self.connect(HEADER[:-1])
        self.network.advance(TIMEOUT - 1)
        self.assertFalse(client.lost)
        self.network.advance(2)
        self.assertTrue(client.lost)
        self.assertIn("it has sent none in 10 seconds", self.refused[0][2])

    def test_health_check_that_only_connects_is_not_reported(self) -> None:
        cast(MemoryTransport, self.connect().transport).loseConnection()
        self.network.advance(2 * TIMEOUT)
        self.assertEqual((self.refused, self.factory.addresses), ([], []))

    def test_factory_can_refuse_the_client(self) -> None:
        client = self.connect(encode_header(1, ProxyHeader(("203.0.113.66", 5000), ("198.51.100.1", 443))))
        self.assertTrue(client.lost)

    def test_trusted_addresses_may_change(self) -> None:
        self.balancers.trusted = ()
        self.connect(HEADER)
        self.assertEqual(self.factory.addresses, [self.balancer.address])
