"""Tests for :mod:`pico.net.udp_port`, with real sockets of the loopback interface."""

from __future__ import annotations

import socket

from twisted.internet.protocol import DatagramProtocol
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from pico.net.udp_port import MAX_READS, DatagramPort


class Echo(DatagramProtocol):
    """:ivar count: of datagrams received."""

    noisy = False
    count = 0

    def datagramReceived(self, datagram: bytes, addr: tuple[str, int]) -> None:
        self.count += 1
        port: object = self.transport
        assert isinstance(port, DatagramPort)
        port.answer(datagram, addr, port.asked)


class DatagramPortTests(SynchronousTestCase):
    def listen(self, interface: str) -> DatagramPort:
        self.reactor = MemoryReactorClock()
        self.echo = Echo()
        try:
            port = DatagramPort(0, self.echo, interface, 65_536, self.reactor)
            port.startListening()
        except OSError:
            self.skipTest(f"this machine has no {interface}")
        self.addCleanup(self.reactor.advance, 1)
        self.addCleanup(port.stopListening)
        return port

    def client(self, port: DatagramPort, host: str) -> socket.socket:
        """Make a socket that only receives from one address."""
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        client = socket.socket(family, socket.SOCK_DGRAM)
        self.addCleanup(client.close)
        client.settimeout(5)
        client.connect((host, port.socket.getsockname()[1]))
        return client

    def test_answers_come_from_the_address_that_was_asked(self) -> None:
        for interface, hosts in (("::", ("127.0.0.1", "127.0.0.2", "::1")), ("127.0.0.1", ("127.0.0.1",))):
            port = self.listen(interface)
            for host in hosts:
                client = self.client(port, host)
                client.send(host.encode())
                port.doRead()
                self.assertEqual(client.recv(100), host.encode())

    def test_few_datagrams_are_read_in_one_turn_even_if_they_are_empty(self) -> None:
        port = self.listen("127.0.0.1")
        client = self.client(port, "127.0.0.1")
        for _ in range(MAX_READS + 1):
            client.send(b"")
        port.doRead()
        self.assertEqual(self.echo.count, MAX_READS)
        port.doRead()
        port.doRead()
        self.assertEqual(self.echo.count, MAX_READS + 1)
