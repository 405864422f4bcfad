"""Tests for :mod:`pico.net.tls_on_demand`."""

from __future__ import annotations

from datetime import datetime
from pathlib import Path
from typing import cast

import attrs
from OpenSSL.SSL import VERIFY_NONE
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.interfaces import IProtocol
from twisted.internet.protocol import Factory, ServerFactory
from twisted.trial.unittest import SynchronousTestCase

from pico.config.sections import TLS, ClientTLS
from pico.net.connecting import make_client_endpoint
from pico.net.tls_endpoint import TLSEndpoint, TLSFailed, make_trust
from pico.net.tls_on_demand import MAX_WAIT, MAX_WAITING, OnDemandTLSPort, PEMPair
from pico.net.tls_server import ACME_PROTOCOL, ServerCertificates
from pico.testing import MemoryNetwork, RecordingProtocol
from pico.wire.client_hello import ClientHello
from tests.unit.net.fakes import EchoFactory
from tests.unit.net.tls import Authority


@attrs.frozen
class Pair:
    chain: bytes
    key: bytes


class Issued:
    """Certificates that an authority issues when the test says so."""

    def __init__(self) -> None:
        self.known: dict[str, Pair] = {}
        self.asked: dict[str, list[Deferred[PEMPair | None]]] = {}

    def find(self, name: str) -> Pair | None:
        return self.known.get(name)

    def obtain(self, name: str) -> Deferred[PEMPair | None] | None:
        if not name.endswith(".example.com"):
            return None
        waiting: Deferred[PEMPair | None] = Deferred()
        self.asked.setdefault(name, []).append(waiting)
        return waiting

    def answer(self, name: str) -> Deferred[PEMPair | None]:
        return succeed(self.known.get(f"challenge for {name}"))

    def first_expiry(self) -> datetime | None:
        return None


class OnDemandTests(SynchronousTestCase):
    authority = Authority()

    def setUp(self) -> None:
        self.folder = Path(self.mktemp())
        self.folder.mkdir()
        self.network = MemoryNetwork()
        self.client, self.server = self.network.host("client"), self.network.host("server")
        self.issued = Issued()
        self.refused: list[tuple[str, str, str]] = []

    def listen(self, *files: str, client_cas: str = "") -> OnDemandTLSPort:
        pairs = [self.authority.write_files(self.folder, host) for host in files]
        tls = TLS(cert=tuple(cert for cert, _ in pairs), key=tuple(key for _, key in pairs), client_cas=client_cas)
        certificates = ServerCertificates(tls, self.server, setting="proxy.tls", optional=True)
        port = OnDemandTLSPort(certificates, self.issued, EchoFactory(), self.server, on_refused=self.refuse)
        self.server.listenTCP(443, cast(ServerFactory, port))
        return port

    def refuse(self, client: str, reason: str, detail: str) -> None:
        self.refused.append((client, reason, detail))

    def issue(self, host: str) -> Pair:
        cert, key = self.authority.write_files(self.folder, host)
        return Pair(Path(cert).read_bytes(), Path(key).read_bytes())

    def dial(self, host: str) -> Deferred[IProtocol]:
        ca = self.folder / "ca.pem"
        ca.write_bytes(self.authority.certificate)
        below = make_client_endpoint(self.client, "server", 443)
        trust = make_trust(ClientTLS(root_cas=str(ca)), "tls")
        dialled = TLSEndpoint(below, host, self.client, trust=trust).connect(Factory.forProtocol(RecordingProtocol))
        self.network.pump()
        return dialled

    def test_first_handshake_waits_for_its_certificate_and_others_do_not(self) -> None:
        port = self.listen()
        self.issued.known["known.example.com"] = self.issue("known.example.com")
        first, second = self.dial("new.example.com"), self.dial("new.example.com")
        self.successResultOf(self.dial("known.example.com"))
        self.assertNoResult(first)
        self.assertEqual(port.waiting, 2)
        for waiting in self.issued.asked["new.example.com"]:
            waiting.callback(self.issue("new.example.com"))
        self.network.pump()
        protocol = cast(RecordingProtocol, self.successResultOf(first))
        self.successResultOf(second)
        protocol.transport.write(b"hello")
        self.network.pump()
        self.assertEqual(protocol.received, b"hello")
        self.assertEqual((port.waiting, port.refused), (0, 0))

    def test_a_handshake_ends_if_there_is_no_certificate_in_time(self) -> None:
        port = self.listen()
        late, failed = self.dial("late.example.com"), self.dial("failed.example.com")
        self.issued.asked["failed.example.com"][0].callback(None)
        self.network.pump()
        self.assertIn("internal error", self.failureResultOf(failed, TLSFailed).getErrorMessage())
        self.network.advance(MAX_WAIT - 0.1)
        self.assertNoResult(late)
        self.network.advance(0.2)
        self.failureResultOf(late, TLSFailed)
        self.assertEqual((port.waiting, port.refused), (0, 2))

    def test_names_that_get_no_certificate_are_refused_at_once(self) -> None:
        port = self.listen()
        self.assertIn("unrecognized name", self.failureResultOf(self.dial("other.org"), TLSFailed).getErrorMessage())
        self.assertEqual(port.refused, 1)
        self.assertEqual(self.refused, [(self.client.address, "no certificate", "other.org")])

    def test_any_number_of_names_below_a_wildcard_needs_one_context(self) -> None:
        port = self.listen()
        pair = self.issue("*.example.com")
        for number in range(3):
            self.issued.known[f"{number}.example.com"] = pair
            self.successResultOf(self.dial(f"{number}.example.com"))
        self.assertEqual(len(port.certificates.contexts), 1)

    def test_files_win_for_their_names_and_serve_unknown_ones(self) -> None:
        self.listen("file.example.com")
        self.successResultOf(self.dial("file.example.com"))
        self.assertIn("is for file.example.com", self.failureResultOf(self.dial("other.org")).getErrorMessage())
        self.assertEqual(self.issued.asked, {})

    def test_a_renewed_certificate_is_used_for_new_connections(self) -> None:
        self.listen()
        self.issued.known["a.example.com"] = self.issue("a.example.com")
        before = cast(RecordingProtocol, self.successResultOf(self.dial("a.example.com")))
        self.issued.known["a.example.com"] = self.issue("renewed.org")
        self.assertIn("is for renewed.org", self.failureResultOf(self.dial("a.example.com")).getErrorMessage())
        self.assertIsNone(before.lost)

    def test_client_certificates_are_required_with_issued_certificates_too(self) -> None:
        ca = self.folder / "clients.pem"
        ca.write_bytes(self.authority.certificate)
        self.listen(client_cas=str(ca))
        self.issued.known["a.example.com"] = self.issue("a.example.com")
        dialled = self.dial("a.example.com")
        self.network.pump()
        reason = cast(RecordingProtocol, self.successResultOf(dialled)).reasons[0]
        self.assertIn("certificate required", str(reason.value))

    def test_authorities_that_check_a_challenge_need_no_client_certificate(self) -> None:
        ca = self.folder / "clients.pem"
        ca.write_bytes(self.authority.certificate)
        certificates, pair = self.listen(client_cas=str(ca)).certificates, self.issue("a.example.com")
        self.assertEqual(certificates.make_context(pair.chain, pair.key, ACME_PROTOCOL).get_verify_mode(), VERIFY_NONE)

    def test_waiting_connections_are_limited_and_end_with_their_client(self) -> None:
        port = self.listen()
        port.waiting = MAX_WAITING
        self.failureResultOf(self.dial("a.example.com"), TLSFailed)
        port.waiting = 0
        cancelled = self.dial("a.example.com")
        cancelled.cancel()
        self.failureResultOf(cancelled, CancelledError)
        self.network.advance(MAX_WAIT)
        self.assertEqual(port.waiting, 0)

    def test_clients_of_one_name_leave_room_for_those_of_others(self) -> None:
        port = self.listen()
        chosen = [port.choose(ClientHello("a.example.com")) for _ in range(MAX_WAITING)]
        chosen.append(port.choose(ClientHello("b.example.com")))
        waiting = [each for each in chosen if isinstance(each, Deferred)]
        self.assertEqual((len(waiting), waiting[-1]), (MAX_WAITING / 2 + 1, chosen[-1]))
        for each in waiting:
            each.cancel()
            self.failureResultOf(each, CancelledError)
        self.assertEqual(port.waiting, 0)

    def test_plain_requests_are_answered_with_an_explanation(self) -> None:
        self.listen()
        client = RecordingProtocol()
        make_client_endpoint(self.client, "server", 443).connect(Factory.forProtocol(lambda: client))
        self.network.pump()
        client.transport.write(b"GET / HTTP/1.1\r\n\r\n")
        self.network.pump()
        self.assertIn(b"this port needs TLS", client.received)
