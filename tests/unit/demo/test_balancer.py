"""Tests for :mod:`pico.demo.balancer`."""

from __future__ import annotations

from twisted.internet.endpoints import connectProtocol
from twisted.internet.error import ConnectionLost
from twisted.internet.protocol import Factory, Protocol
from twisted.trial.unittest import SynchronousTestCase

from pico.demo.balancer import main
from pico.net.connecting import make_client_endpoint
from pico.net.listening import listen_tcp
from pico.testing.network import MemoryNetwork
from pico.testing.pipe import MemoryTransport, RecordingProtocol


class Backend(Protocol):
    """Sends the number of its port, then what it receives."""

    transport: MemoryTransport

    def connectionMade(self) -> None:
        self.transport.write(b"%d:" % self.transport.getHost().port)

    def dataReceived(self, data: bytes) -> None:
        self.transport.write(data)


class BalancerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.host = self.network.host("machine")

    def ask(self, port: int) -> RecordingProtocol:
        client = RecordingProtocol()
        connectProtocol(make_client_endpoint(self.host, "127.0.0.1", port), client)
        self.network.pump()
        client.transport.write(b"hello")
        self.network.pump()
        return client

    def test_backends_take_turns_and_dead_ones_are_skipped(self) -> None:
        for port in (1, 3):
            listen_tcp(self.host, "", port, Factory.forProtocol(Backend), setting="backend")
        main(self.host, "80=127.0.0.1:1,127.0.0.1:2,127.0.0.1:3", "81=127.0.0.1:3")
        self.assertEqual([self.ask(80).received for _ in range(4)], [b"1:hello", b"3:hello"] * 2)
        self.assertEqual(self.ask(81).received, b"3:hello")

    def test_connection_is_reset_if_no_backend_accepts_it(self) -> None:
        main(self.host, "80=127.0.0.1:1,127.0.0.1:2")
        client = self.ask(80)
        self.assertEqual((client.received, client.lost), (b"", ConnectionLost))
