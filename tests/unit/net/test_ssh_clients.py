"""Tests for :mod:`pico.net.ssh_clients`."""

from __future__ import annotations

from pathlib import Path
from typing import cast

from twisted.internet.error import ConnectionDone
from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import Factory, ServerFactory
from twisted.trial.unittest import SynchronousTestCase

from pico.config.sections import TLS
from pico.net.connecting import make_client_endpoint
from pico.net.ssh_clients import PortWithSSH
from pico.net.tls_server import ServerCertificates, TLSPortFactory
from pico.testing import MemoryNetwork, MemoryTransport, RecordingProtocol
from tests.unit.net.tls import Authority

GREETING = b"SSH-2.0-OpenSSH_9.2\r\n\x00\x00"


class Accepting(ServerFactory):
    """Keeps its protocols, unless it is full."""

    noisy = False

    def __init__(self) -> None:
        self.accepted: list[RecordingProtocol] = []
        self.full = False

    def buildProtocol(self, addr: IAddress | None) -> RecordingProtocol | None:
        if self.full:
            return None
        self.accepted.append(RecordingProtocol())
        return self.accepted[-1]


class SSHClientTests(SynchronousTestCase):
    """Port 80 is for HTTP, port 443 for HTTP over TLS, and both also accept SSH."""

    authority = Authority()

    def setUp(self) -> None:
        folder = Path(self.mktemp())
        folder.mkdir()
        cert, key = self.authority.write_files(folder, "example.com")
        self.network = MemoryNetwork()
        server = self.network.host("server")
        self.http, self.ssh = Accepting(), Accepting()
        certificates = ServerCertificates(TLS(cert=(cert,), key=(key,)), server, setting="proxy.tls")
        self.refused: list[str] = []
        tls = TLSPortFactory(
            certificates, self.http, server, ssh=self.ssh, on_refused=lambda *why: self.refused.append(why[1])
        )
        server.listenTCP(443, cast(ServerFactory, tls))
        server.listenTCP(80, cast(ServerFactory, PortWithSSH(self.http, self.ssh)))

    def connect(self, port: int, *pieces: bytes) -> RecordingProtocol:
        client = RecordingProtocol()
        make_client_endpoint(self.network.host("client"), "server", port).connect(Factory.forProtocol(lambda: client))
        self.network.pump()
        for piece in pieces:
            cast(MemoryTransport, client.transport).write(piece)
            self.network.pump()
        return client

    def test_ssh_is_found_by_its_first_bytes_however_they_are_cut(self) -> None:
        for port in (80, 443):
            for cut in range(1, len(GREETING)):
                client = self.connect(port, GREETING[:cut], GREETING[cut:])
                self.assertEqual(self.ssh.accepted[-1].received, GREETING, (port, cut))
                self.assertIs(self.http.accepted[-1].lost, ConnectionDone)
                self.assertEqual(client.received, b"")
        self.assertEqual(len(self.ssh.accepted), 2 * (len(GREETING) - 1))

    def test_ssh_connection_works_in_both_directions_and_ends(self) -> None:
        for port in (80, 443):
            client = self.connect(port, GREETING)
            server = self.ssh.accepted[-1]
            cast(MemoryTransport, server.transport).write(b"SSH-2.0-Pico\r\n")
            cast(MemoryTransport, client.transport).write(b"more")
            self.network.pump()
            self.assertEqual((client.received, server.received), (b"SSH-2.0-Pico\r\n", GREETING + b"more"))
            cast(MemoryTransport, client.transport).loseConnection()
            self.network.pump()
            self.assertIs(server.lost, ConnectionDone)
        self.assertEqual(self.refused, [])

    def test_all_others_stay_with_http(self) -> None:
        for pieces in ((b"GET / HTTP/1.1\r\n",), (b"S", b"EARCH / HTTP/1.1\r\n"), (b"SSH", b"OW / HTTP/1.1\r\n")):
            self.connect(80, *pieces)
            self.assertEqual(self.http.accepted[-1].received, b"".join(pieces))
            self.assertIn(b"this port needs TLS", self.connect(443, *pieces).received)
        self.assertEqual(self.ssh.accepted, [])

    def test_clients_that_send_nothing_are_those_of_http(self) -> None:
        client = self.connect(80)
        [server] = self.http.accepted
        cast(MemoryTransport, client.transport).loseConnection()
        self.network.pump()
        self.assertIs(server.lost, ConnectionDone)

    def test_client_is_dropped_if_no_more_can_use_ssh(self) -> None:
        self.ssh.full = True
        for port in (80, 443):
            self.assertIsNotNone(self.connect(port, GREETING).lost)
            self.assertIsNotNone(self.http.accepted[-1].lost)
