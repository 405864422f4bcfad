"""Tests for :mod:`pico.net.tls_endpoint`."""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import cast

from cryptography.x509 import load_pem_x509_certificates
from OpenSSL.SSL import WantReadError
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectionRefusedError as Refused
from twisted.internet.error import TimeoutError as ConnectTimeout
from twisted.internet.interfaces import IProtocol, IStreamClientEndpoint
from twisted.internet.protocol import Factory, ServerFactory
from twisted.internet.ssl import TLSVersion
from twisted.protocols.tls import TLSMemoryBIOProtocol
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from pico.config.sections import TLS, ClientTLS
from pico.errors import ConfigError
from pico.net.connecting import make_client_endpoint
from pico.net.pinned_keys import hash_of
from pico.net.tls_endpoint import TLSEndpoint, TLSFailed, make_trust
from pico.net.tls_server import ServerCertificates, TLSPortFactory
from pico.testing import MemoryNetwork, MemoryTransport, RecordingProtocol
from tests.unit.net.fakes import Echo
from tests.unit.net.tls import Authority


class Plain(RecordingProtocol):
    transport: MemoryTransport

    def dataReceived(self, data: bytes) -> None:
        self.transport.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")


class Rude(Plain):
    def dataReceived(self, data: bytes) -> None:
        self.transport.loseConnection()


class Renegotiating(RecordingProtocol):
    """Sends a question and then begins a new handshake, so that the client receives both at once."""

    transport: TLSMemoryBIOProtocol

    def dataReceived(self, data: bytes) -> None:
        super().dataReceived(data)
        if data == b"hello":
            connection = self.transport._tlsConnection
            connection.send(b"question")
            connection.renegotiate()
            try:
                connection.do_handshake()
            except WantReadError:
                self.transport._flushSendBIO()


class TLSEndpointTests(SynchronousTestCase):
    authority = Authority()

    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.host = self.network.host("client")
        factory = ServerFactory()
        factory.protocol = Echo
        self.server = self.network.host("server")
        self.server.listenTCP(443, self.authority.secured(factory, "server", self.server))

    def endpoint(self, port: int = 443, authority: Authority | None = None) -> TLSEndpoint:
        below = make_client_endpoint(self.host, "server", port)
        return TLSEndpoint(below, "server", self.host, 5.0, (authority or self.authority).trust)

    def dial(self, endpoint: TLSEndpoint) -> Deferred[IProtocol]:
        dialled = endpoint.connect(Factory.forProtocol(RecordingProtocol))
        self.network.pump()
        return dialled

    def test_endpoint_provides_the_interface(self) -> None:
        verifyObject(IStreamClientEndpoint, self.endpoint())

    def test_protocol_exchanges_plain_data(self) -> None:
        client = self.successResultOf(self.dial(self.endpoint()))
        assert isinstance(client, RecordingProtocol)
        for size in (1, 300_000):
            client.transport.write(b"x" * size)
            self.network.pump()
            self.assertEqual(client.received, b"x" * size)
            client.pieces.clear()
        client.transport.loseConnection()
        self.network.pump()
        self.assertIsNotNone(client.lost)
        self.assertEqual(self.network.clock.getDelayedCalls(), [])

    def test_data_written_while_the_server_renegotiates_is_sent_afterwards(self) -> None:
        server = Renegotiating()
        factory = ServerFactory()
        factory.protocol = lambda: server
        self.server.listenTCP(444, self.authority.secured(factory, "server", self.server, TLSVersion.TLSv1_2))
        dialled = self.endpoint(444).connect(Factory.forProtocol(Echo))
        self.network.pump()
        client = self.successResultOf(dialled)
        assert isinstance(client, Echo)
        client.transport.write(b"hello")
        self.network.pump()
        self.assertEqual(client.received, b"question")
        self.assertEqual(server.received, b"helloquestion")
        self.assertIsNone(client.lost)

    def test_certificate_of_an_unknown_authority_is_refused(self) -> None:
        failed = self.failureResultOf(self.dial(self.endpoint(authority=Authority())), TLSFailed)
        self.assertRegex(failed.getErrorMessage(), "^TLS: certificate verify failed: its issuer, .*O=trustme.*unknown")
        self.network.pump()
        self.assertEqual(self.network.clock.getDelayedCalls(), [])

    def test_certificate_for_another_host_or_for_none_is_refused_with_the_names_it_has(self) -> None:
        for port, host, names in ((444, "other", "other"), (445, "a@server", "no host")):
            factory = ServerFactory()
            factory.protocol = Echo
            self.server.listenTCP(port, self.authority.secured(factory, host, self.server))
            failed = self.failureResultOf(self.dial(self.endpoint(port)), TLSFailed)
            self.assertEqual(failed.getErrorMessage(), f"the certificate is for {names}, not for server")
            self.network.pump()
            self.assertEqual(self.network.clock.getDelayedCalls(), [])

    def test_file_of_authorities_replaces_those_of_the_system(self) -> None:
        path = Path(self.mktemp())
        for authorities, trusted in (
            ([self.authority], True),
            ([Authority(), self.authority], True),
            ([Authority()], False),
        ):
            path.write_bytes(b"".join(authority.certificate for authority in authorities))
            trust = make_trust(ClientTLS(root_cas=str(path)), "tls")
            below = make_client_endpoint(self.host, "server", 443)
            dialled = self.dial(TLSEndpoint(below, "server", self.host, trust=trust))
            if trusted:
                self.successResultOf(dialled)
            else:
                problem = self.failureResultOf(dialled, TLSFailed).getErrorMessage()
                self.assertIn(f": {path} does not have the certificate of its issuer, OU=", problem)

    def test_certificate_is_refused_with_the_reason(self) -> None:
        certificate = ssl.PEM_cert_to_DER_cert(self.authority.certificate.decode())
        for error, encoded, reason in (
            (10, certificate, "it has expired"),
            (26, certificate, "its key usage does not allow this purpose"),
            (20, b"", "its issuer, (unreadable), is unknown"),
        ):
            self.assertIn(reason, self.authority.trust.explain_refusal(error, encoded))

    def test_any_certificate_is_accepted_without_verification(self) -> None:
        trust = make_trust(ClientTLS(insecure_skip_verify=True), "tls")
        below = make_client_endpoint(self.host, "server", 443)
        self.successResultOf(self.dial(TLSEndpoint(below, "another", self.host, trust=trust)))

    def test_server_name_replaces_the_host(self) -> None:
        path = Path(self.mktemp())
        path.write_bytes(self.authority.certificate)
        for name, accepted in (("server", True), ("another", False)):
            trust = make_trust(ClientTLS(root_cas=str(path), server_name=name), "tls")
            below = make_client_endpoint(self.host, "server", 443)
            dialled = self.dial(TLSEndpoint(below, "10.0.0.1", self.host, trust=trust))
            self.successResultOf(dialled) if accepted else self.failureResultOf(dialled, TLSFailed)

    def test_pinned_key_is_accepted_whatever_the_certificate_says(self) -> None:
        folder = Path(self.mktemp())
        folder.mkdir()
        cert, key = self.authority.write_files(folder, "server")
        pinned = hash_of(load_pem_x509_certificates(Path(cert).read_bytes())[0])
        factory = ServerFactory()
        factory.protocol = Echo
        certificates = ServerCertificates(TLS(cert=(cert,), key=(key,)), self.server, setting="tls")
        self.server.listenTCP(444, cast(ServerFactory, TLSPortFactory(certificates, factory, self.server)))
        below = make_client_endpoint(self.host, "server", 444)
        for keys in ((pinned,), ("sha256//other", pinned)):
            trust = make_trust(ClientTLS(pinned_keys=keys), "tls")
            self.successResultOf(self.dial(TLSEndpoint(below, "another", self.host, trust=trust)))
        for unverified in (False, True):
            trust = make_trust(ClientTLS(pinned_keys=("sha256//other",), insecure_skip_verify=unverified), "tls")
            failed = self.failureResultOf(self.dial(TLSEndpoint(below, "server", self.host, trust=trust)), TLSFailed)
            self.assertEqual(failed.getErrorMessage(), f"the server has another key than the pinned one: {pinned}")

    def test_unusable_files_are_refused(self) -> None:
        folder = Path(self.mktemp())
        folder.mkdir()
        empty, missing = folder / "empty", folder / "missing"
        empty.write_text("no certificate")
        cert, key = self.authority.write_files(folder, "a")
        _, other = self.authority.write_files(folder, "b")
        for tls, message in (
            (ClientTLS(root_cas=str(missing)), f"tls.root_cas: cannot read {missing}: No such file or directory"),
            (ClientTLS(root_cas=str(empty)), f"tls.root_cas: {empty} has no certificate in PEM format"),
            (ClientTLS(cert=cert, key=other), f"tls.key: {other} is not the private key of {cert}"),
            (ClientTLS(key=key), "tls.cert: missing"),
        ):
            error = self.assertRaises(ConfigError, make_trust, tls, "tls")
            self.assertEqual(str(error).partition(";")[0], message)

    def test_server_without_tls_is_refused(self) -> None:
        for port, protocol in ((80, Plain), (81, Rude)):
            factory = ServerFactory()
            factory.protocol = protocol
            self.server.listenTCP(port, factory)
            failed = self.failureResultOf(self.dial(self.endpoint(port)), TLSFailed)
            self.assertNotIn("non-clean", failed.getErrorMessage())
            self.network.pump()
            self.assertEqual(self.network.clock.getDelayedCalls(), [])

    def test_silent_server_times_out(self) -> None:
        factory = ServerFactory()
        factory.protocol = RecordingProtocol
        self.server.listenTCP(80, factory)
        dialled = self.dial(self.endpoint(80))
        self.network.advance(4.9)
        self.assertNoResult(dialled)
        self.network.advance(0.2)
        self.failureResultOf(dialled, ConnectTimeout)
        self.network.pump()
        self.assertEqual((self.network.clock.getDelayedCalls(), self.network.pipes), ([], []))

    def test_connection_errors_are_passed_on(self) -> None:
        self.failureResultOf(self.dial(self.endpoint(444)), Refused)

    def test_connecting_can_be_cancelled(self) -> None:
        dialled = self.endpoint().connect(Factory.forProtocol(RecordingProtocol))
        dialled.cancel()
        self.failureResultOf(dialled)
        self.network.pump()
        self.assertEqual(self.network.clock.getDelayedCalls(), [])

    def test_handshake_can_be_cancelled(self) -> None:
        factory = ServerFactory()
        factory.protocol = RecordingProtocol
        self.server.listenTCP(80, factory)
        dialled = self.dial(self.endpoint(80))
        self.assertEqual(len(self.network.pipes), 1)
        dialled.cancel()
        self.failureResultOf(dialled, CancelledError)
        self.network.pump()
        self.assertEqual((self.network.clock.getDelayedCalls(), self.network.pipes), ([], []))
