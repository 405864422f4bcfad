from __future__ import annotations

import socket

from twisted.internet import error
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.selectreactor import SelectReactor
from twisted.internet.tcp import Connection
from twisted.trial.unittest import SynchronousTestCase

from pico.errors import describe_error
from pico.net.connecting import make_client_endpoint
from pico.net.socket_limit import SocketLimit, TooManySockets
from pico.testing import MemoryNetwork


class SocketLimitTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.reactor = SelectReactor()
        for waker in self.reactor.getReaders():
            self.addCleanup(waker.connectionLost, None)

    def paused_transport(self) -> Connection:
        made = socket.socket()
        self.addCleanup(made.close)
        transport = Connection(made, Protocol(), self.reactor)
        transport.connected = True
        return transport

    def test_paused_sockets_count_until_they_are_closed(self) -> None:
        limit = SocketLimit(self.reactor, len(self.reactor.getReaders()) + 2)
        first, second = self.paused_transport(), self.paused_transport()
        limit.check(first)
        self.assertRaises(OSError, limit.check, second)
        first.connected = False
        limit.check()

    def test_connection_beyond_the_limit_is_refused_with_the_reason(self) -> None:
        endpoint = make_client_endpoint(MemoryNetwork().host("agent"), "service", 80)
        full = SocketLimit(self.reactor, len(self.reactor.getReaders()))
        failure = self.failureResultOf(full.connect(endpoint, Factory.forProtocol(Protocol)), TooManySockets)
        self.assertIn("connections for each process", describe_error(failure.value))


class WindowsErrorTests(SynchronousTestCase):
    def test_errors_of_windows_sockets_are_described(self) -> None:
        for failure, expected in (
            (error.ConnectionRefusedError(10061, "No connection could be made."), "connection refused"),
            (error.ConnectError(10047, "An incompatible address was used."), "an incompatible address was used"),
            (error.ConnectError(10047), "socket error 10047"),
        ):
            self.assertEqual(describe_error(failure), expected)
