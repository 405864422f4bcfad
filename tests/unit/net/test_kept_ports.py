"""Tests for :mod:`pico.net.kept_ports`."""

from __future__ import annotations

import socket
from collections.abc import Mapping, Sequence

from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError
from twisted.trial.unittest import SynchronousTestCase

from pico.net.kept_ports import KeptPorts


class Port:
    """A port of Twisted's, as far as it matters here.

    :ivar calls: what it was told to do.
    """

    def __init__(self, host: str = "127.0.0.1", port: int = 80) -> None:
        self.interface = host
        self.port = port
        self.overlaps = False
        self.calls: list[str] = []
        self._preexistingSocket: socket.socket | None = None

    def startListening(self) -> None:
        self.calls.append("listen" if self._preexistingSocket is None else "adopt")

    def stopListening(self) -> Deferred[None] | None:
        self.calls.append("stop")
        return None

    def startReading(self) -> None:
        self.calls.append("accept")

    def stopReading(self) -> None:
        self.calls.append("pause")

    def getHost(self) -> IPv4Address:
        return IPv4Address("TCP", self.interface, self.port or 5000)

    def fileno(self) -> int:
        return 7


class KeptPortsTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.told: list[tuple[str, str, Sequence[int]]] = []

    def notify(self, fields: Mapping[str, str], descriptors: Sequence[int]) -> None:
        self.told.append((next(iter(fields)), fields["FDNAME"], descriptors))

    def make(self, *inherited: str, takes_over: bool = False) -> KeptPorts:
        sockets = {name: socket.socket() for name in inherited}
        for each in sockets.values():
            self.addCleanup(each.close)
        return KeptPorts(self.notify, sockets, takes_over=takes_over)

    def test_parent_keeps_the_socket_of_each_port_until_that_is_closed(self) -> None:
        ports = self.make()
        listening = ports.start(Port("::", 443))
        self.assertEqual(self.told, [("FDSTORE", "tcp/__/443", [7])])
        listening.stopListening()
        self.assertEqual(self.told[1:], [("FDSTOREREMOVE", "tcp/__/443", [])])

    def test_port_with_any_number_is_not_kept_nor_is_another_one_with_the_same(self) -> None:
        ports = self.make()
        for number in (0, 5000):
            ports.start(Port(port=number))
        self.assertEqual(self.told, [])

    def test_next_process_uses_the_same_socket_and_accepts_once_it_is_ready(self) -> None:
        ports = self.make("tcp/127.0.0.1/80", takes_over=True)
        port = Port()
        ports.start(port)
        self.assertEqual(port.calls, ["adopt", "pause"])
        ports.accept()
        self.assertEqual(port.calls, ["adopt", "pause", "accept"])
        self.assertEqual(self.told, [])

    def test_next_process_shares_an_address_only_with_the_previous_process(self) -> None:
        for previous, host, takes_over, overlaps in (
            ("tcp/127.0.0.1/80", "::", True, True),
            ("tcp/127.0.0.1/80", "0.0.0.0", True, True),
            ("tcp/__/80", "127.0.0.1", True, True),
            ("tcp/127.0.0.1/80", "::", False, False),
            ("tcp/127.0.0.1/80", "127.0.0.2", True, False),
            ("tcp/0.0.0.0/80", "::1", True, False),
            ("tcp/127.0.0.1/81", "::", True, False),
            ("udp/127.0.0.1/80", "::", True, False),
        ):
            port = Port(host, 80)
            self.make(previous, takes_over=takes_over).start(port)
            self.assertEqual((port.calls, port.overlaps), (["listen"], overlaps), (previous, host))

    def test_two_ports_of_the_next_process_cannot_share_an_address(self) -> None:
        for first, second in (("127.0.0.1", "127.0.0.1"), ("127.0.0.1", "::"), ("::", "127.0.0.1")):
            ports = self.make("tcp/127.0.0.1/80", takes_over=True)
            listening = ports.start(Port(first))
            self.assertRaises(CannotListenError, ports.start, Port(second))
            listening.stopListening()
            ports.start(Port(second))

    def test_sockets_without_a_port_are_closed(self) -> None:
        self.make("tcp/127.0.0.1/80").accept()
        self.assertEqual(self.told, [("FDSTOREREMOVE", "tcp/127.0.0.1/80", [])])

    def test_retired_process_accepts_nothing_and_leaves_the_sockets_to_the_parent(self) -> None:
        ports, port = self.make(), Port()
        listening = ports.start(port)
        self.told.clear()
        self.successResultOf(Deferred.fromCoroutine(ports.retire()))
        listening.stopListening()
        self.assertEqual((port.calls[1], self.told), ("stop", []))
        another = Port(port=81)
        ports.start(another)
        self.assertEqual(another.calls, [])
