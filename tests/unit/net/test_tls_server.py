"""Tests for :mod:`pico.net.tls_server`."""

from __future__ import annotations

import gc
import weakref
from pathlib import Path
from ssl import DER_cert_to_PEM_cert
from typing import cast

from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509 import load_pem_x509_certificate
from OpenSSL.SSL import TLS_CLIENT_METHOD, Connection, Context, WantReadError
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionDone
from twisted.internet.interfaces import IOpenSSLServerConnectionCreator, IProtocol
from twisted.internet.protocol import Factory, ServerFactory
from twisted.protocols.tls import TLSMemoryBIOProtocol
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from pico.config.sections import TLS, ClientTLS
from pico.errors import ConfigError
from pico.net.connecting import make_client_endpoint
from pico.net.tls_endpoint import TLSEndpoint, TLSFailed, make_trust
from pico.net.tls_server import CHECK_INTERVAL, ServerCertificates, TLSPortFactory
from pico.testing import MemoryNetwork, MemoryTransport, RecordingProtocol
from tests.log_events import keep_log_events
from tests.unit.net.fakes import EchoFactory
from tests.unit.net.tls import Authority


class Plain(RecordingProtocol):
    transport: MemoryTransport


class TLSServerTests(SynchronousTestCase):
    authority = Authority()

    def setUp(self) -> None:
        self.folder = Path(self.mktemp())
        self.folder.mkdir()
        self.ca = str(self.folder / "ca.pem")
        Path(self.ca).write_bytes(self.authority.certificate)
        self.network = MemoryNetwork()
        self.client = self.network.host("client")
        self.server = self.network.host("server")

    def files(self, *hosts: str, client_cas: str = "") -> TLS:
        pairs = [self.authority.write_files(self.folder, host) for host in hosts]
        certs, keys = zip(*pairs, strict=True)
        return TLS(cert=certs, key=keys, client_cas=client_cas)

    def listen(self, files: TLS, **options) -> TLSPortFactory:
        self.echo = EchoFactory()
        certificates = ServerCertificates(files, self.server, setting="proxy.tls")
        port = TLSPortFactory(certificates, self.echo, self.server, **options)
        self.server.listenTCP(443, cast(ServerFactory, port))
        return port

    def dial(self, host: str, cert: str = "", key: str = "") -> Deferred[IProtocol]:
        """Connect as a client that expects a certificate for ``host``."""
        below = make_client_endpoint(self.client, "server", 443)
        trust = make_trust(ClientTLS(root_cas=self.ca, cert=cert, key=key), "tls")
        dialled = TLSEndpoint(below, host, self.client, trust=trust).connect(Factory.forProtocol(RecordingProtocol))
        self.network.pump()
        return dialled

    def test_certificate_is_chosen_by_server_name(self) -> None:
        port = self.listen(self.files("default.org", "a.example.com", "*.example.com"))
        verifyObject(IOpenSSLServerConnectionCreator, port.certificates)
        for host in ("default.org", "a.example.com", "b.example.com", "B.Example.com"):
            self.successResultOf(self.dial(host))
        for host in ("example.com", "a.b.example.com", "other.org"):
            failure = self.failureResultOf(self.dial(host), TLSFailed)
            self.assertIn("is for default.org, not for", failure.getErrorMessage())
        self.assertEqual(sum(port.handshakes.values()), 7)

    def test_changed_files_are_used_for_new_connections(self) -> None:
        port = self.listen(self.files("a.org"))
        port.certificates.start()
        before = self.successResultOf(self.dial("a.org"))
        renewed = self.authority.write_files(self.folder, "b.org")
        Path(renewed[0]).rename(self.folder / "a.org.pem")
        Path(renewed[1]).rename(self.folder / "a.org.key")
        self.network.advance(CHECK_INTERVAL)
        self.successResultOf(self.dial("b.org"))
        assert isinstance(before, RecordingProtocol)
        self.assertIsNone(before.lost)
        port.certificates.stop()

    def test_certificates_stay_in_use_if_a_changed_file_is_broken(self) -> None:
        port = self.listen(self.files("a.org"))
        port.certificates.start()
        events = keep_log_events(self)
        (self.folder / "a.org.pem").write_text("broken")
        self.network.advance(CHECK_INTERVAL)
        self.successResultOf(self.dial("a.org"))
        (self.folder / "a.org.pem").unlink()
        self.network.advance(3 * CHECK_INTERVAL)
        self.successResultOf(self.dial("a.org"))
        self.assertEqual(
            [message.partition(str(self.folder))[0] for message in events.messages("tls")],
            ["error: proxy.tls.cert: ", "error: proxy.tls.cert: cannot read "],
        )
        port.certificates.stop()

    def test_only_changed_files_are_loaded_again(self) -> None:
        """A broken one does not keep the others from being renewed."""
        files = self.files("a.org", "b.org", "c.org", client_cas=self.ca)
        certificates = self.listen(files).certificates
        before = {host: certificates.find(host) for host in ("a.org", "b.org", "c.org")}
        (self.folder / "b.org.key").write_text("broken")
        self.authority.write_files(self.folder, "c.org")
        events = keep_log_events(self)
        certificates.reload_if_changed()
        certificates.reload_if_changed()
        renewed = [host for host, context in before.items() if certificates.find(host) is not context]
        self.assertEqual(renewed, ["c.org"])
        self.assertEqual([message.partition(":")[0] for message in events.messages("tls")], ["error", "info"])
        self.assertRaises(ConfigError, certificates.prepare, files)
        self.authority.write_files(self.folder, "b.org")
        certificates.prepare(files)()
        self.assertIs(certificates.find("a.org"), before["a.org"])
        self.assertIsNot(certificates.find("b.org"), before["b.org"])

    def test_replaced_certificates_leave_no_reference_cycles(self) -> None:
        certificates = self.listen(self.files("a.org", "b.org", client_cas=self.ca)).certificates
        self.successResultOf(self.dial("b.org"))
        gc.collect()
        gc.disable()
        self.addCleanup(gc.enable)
        replaced = weakref.ref(certificates.find("a.org"))
        certificates.prepare(self.files("a.org", "b.org", client_cas=self.ca))()
        self.assertIsNone(replaced())

    def test_other_files_are_used_once_all_are_valid(self) -> None:
        port = self.listen(self.files("a.org"))
        self.assertRaises(ConfigError, port.certificates.prepare, TLS(cert=("missing.pem",), key=("missing.key",)))
        use = port.certificates.prepare(self.files("b.org"))
        self.successResultOf(self.dial("a.org"))
        use()
        self.successResultOf(self.dial("b.org"))

    def test_files_are_still_watched_after_one_had_a_malformed_name(self) -> None:
        port = self.listen(self.files("a.org"))
        port.certificates.start()
        events = keep_log_events(self)
        cert = self.folder / "a.org.pem"
        valid = cert.read_bytes()
        # The name is not ASCII, which only shows when the extension is parsed.
        der = load_pem_x509_certificate(valid).public_bytes(Encoding.DER).replace(b"a.org", b"\xff.org")
        cert.write_text(DER_cert_to_PEM_cert(der))
        self.network.advance(CHECK_INTERVAL)
        self.assertEqual(len(events.messages("tls")), 1)
        self.successResultOf(self.dial("a.org"))
        self.authority.write_files(self.folder, "b.org")
        (self.folder / "b.org.pem").rename(cert)
        (self.folder / "b.org.key").rename(self.folder / "a.org.key")
        self.network.advance(CHECK_INTERVAL)
        self.successResultOf(self.dial("b.org"))
        port.certificates.stop()

    def test_connection_closes_although_the_client_does_not_read(self) -> None:
        self.listen(self.files("a.org"))
        client = self.successResultOf(self.dial("a.org"))
        assert isinstance(client, RecordingProtocol)
        cast(TLSMemoryBIOProtocol, client.transport).pauseProducing()
        [server] = self.echo.accepted
        server.transport.loseConnection()
        self.network.pump()
        self.assertIs(server.lost, ConnectionDone)

    def test_aborted_connection_sends_no_alert_that_would_make_it_look_complete(self) -> None:
        self.listen(self.files("a.org"))
        self.successResultOf(self.dial("a.org"))
        [server] = self.echo.accepted
        written: list[bytes] = []
        self.patch(server.transport.transport, "write", written.append)
        server.transport.abortConnection()
        self.network.pump()
        self.assertEqual((written, bool(server.lost)), ([], True))

    def test_half_closed_connection_ends_in_order_and_still_receives(self) -> None:
        self.listen(self.files("a.org"))
        client = self.successResultOf(self.dial("a.org"))
        assert isinstance(client, RecordingProtocol)
        transport = cast(TLSMemoryBIOProtocol, client.transport)
        transport.pauseProducing()
        [server] = self.echo.accepted
        server.transport.loseWriteConnection()
        transport.write(b"more")
        self.network.pump()
        self.assertEqual(server.received, b"more")
        transport.resumeProducing()
        self.network.pump()
        self.assertIs(client.lost, ConnectionDone)

    def test_large_messages_and_what_precedes_the_end_arrive_whole(self) -> None:
        self.listen(self.files("a.org"))
        client = self.successResultOf(self.dial("a.org"))
        assert isinstance(client, RecordingProtocol)
        transport = cast(TLSMemoryBIOProtocol, client.transport)
        message = bytes(range(256)) * 4000
        transport.write(message)
        self.network.pump()
        self.assertEqual(client.received, message)
        transport.write(b"last")
        transport.loseConnection()
        self.network.pump()
        [server] = self.echo.accepted
        self.assertEqual(server.received, message + b"last")
        self.assertIs(server.lost, ConnectionDone)

    def test_records_are_decrypted_however_they_are_cut(self) -> None:
        self.listen(self.files("a.org"))
        for size, messages in (
            *((size, (b"one", b"two", b"x" * 300)) for size in (1, 4, 5, 6, 29)),
            *((size, (b"one", b"x" * 100_000, b"two")) for size in (1_000, 16_406, 16_407, 60_000, 200_000)),
        ):
            dialled = make_client_endpoint(self.client, "server", 443).connect(Factory.forProtocol(Plain))
            self.network.pump()
            raw = self.successResultOf(dialled)
            assert isinstance(raw, Plain)
            tls = Connection(Context(TLS_CLIENT_METHOD), None)
            tls.set_connect_state()
            self.assertRaises(WantReadError, tls.do_handshake)
            raw.transport.write(tls.bio_read(65_536))
            self.network.pump()
            tls.bio_write(raw.received)
            tls.do_handshake()
            for message in messages:
                tls.sendall(message)
            data = tls.bio_read(1_000_000)
            for at in range(0, len(data), size):
                raw.transport.write(data[at : at + size])
                self.network.pump()
            self.assertEqual(self.echo.accepted[-1].received, b"".join(messages), size)

    def negotiate(self, *offered: bytes) -> bytes:
        """Connect as a client that offers these protocols, and return the chosen one."""
        dialled = make_client_endpoint(self.client, "server", 443).connect(Factory.forProtocol(Plain))
        self.network.pump()
        raw = self.successResultOf(dialled)
        assert isinstance(raw, Plain)
        context = Context(TLS_CLIENT_METHOD)
        context.set_alpn_protos(list(offered))
        tls = Connection(context, None)
        tls.set_connect_state()
        self.assertRaises(WantReadError, tls.do_handshake)
        raw.transport.write(tls.bio_read(65_536))
        self.network.pump()
        tls.bio_write(raw.received)
        tls.do_handshake()
        raw.transport.write(tls.bio_read(65_536))
        self.network.pump()
        return tls.get_alpn_proto_negotiated()

    def test_http2_is_chosen_by_clients_that_know_it_while_it_is_on(self) -> None:
        replaced: list[IProtocol] = []
        port = self.listen(self.files("default.org", "a.org"), use_http2=replaced.append)
        self.assertEqual(self.negotiate(b"h2", b"http/1.1"), b"http/1.1")
        port.certificates.http2 = True
        self.assertEqual(self.negotiate(b"http/1.1"), b"http/1.1")
        self.assertEqual(self.negotiate(b"spdy/3"), b"")
        self.assertEqual(replaced, [])
        self.assertEqual(self.negotiate(b"http/1.1", b"h2"), b"h2")
        self.assertEqual(replaced, [self.echo.accepted[-1]])

    def test_changed_record_ends_the_connection_after_what_precedes_it(self) -> None:
        self.listen(self.files("a.org"))
        client = self.successResultOf(self.dial("a.org"))
        assert isinstance(client, RecordingProtocol)
        connection = cast(TLSMemoryBIOProtocol, client.transport)
        connection.write(b"valid")
        cast(MemoryTransport, connection.transport).write(b"\x17\x03\x03\x00\x20" + bytes(32))
        self.network.pump()
        [server] = self.echo.accepted
        self.assertEqual(server.received, b"valid")
        self.assertNotIn(server.lost, (None, ConnectionDone))

    def test_client_needs_a_certificate_if_authorities_for_clients_are_set(self) -> None:
        self.listen(self.files("a.org", client_cas=self.ca))
        client = self.successResultOf(self.dial("a.org"))  # with TLS 1.3, the client learns of the refusal afterwards
        assert isinstance(client, RecordingProtocol)
        self.assertIsNotNone(client.lost)

    def test_refused_client_certificate_is_reported_even_if_its_name_cannot_be_read(self) -> None:
        refused: list[str] = []
        port = self.listen(self.files("a.org", client_cas=self.ca))
        port.on_refused = lambda client, reason, detail: refused.append(detail)
        cert, key = Authority().write_files(self.folder, "client")
        Path(cert).write_bytes(Authority.make_unreadable(Path(cert).read_bytes()))
        self.dial("a.org", cert, key)
        [detail] = refused
        self.assertIn("certificate of (unreadable): ", detail)

    def test_plain_request_is_answered_with_an_explanation(self) -> None:
        self.listen(self.files("a.org"))
        below = make_client_endpoint(self.client, "server", 443)
        dialled = below.connect(Factory.forProtocol(Plain))
        self.network.pump()
        client = self.successResultOf(dialled)
        assert isinstance(client, Plain)
        client.transport.write(b"GET / HTTP/1.1\r\nHost: a.org\r\n\r\n")
        self.network.pump()
        head, _, body = client.received.partition(b"\r\n\r\n")
        self.assertTrue(head.startswith(b"HTTP/1.1 400 "))
        self.assertIn(b"Content-Length: %d\r\n" % len(body), head)
        self.assertIn(b"https://", body)

    def test_factory_may_refuse_connections(self) -> None:
        class Refusing(ServerFactory):
            def buildProtocol(self, addr: object) -> None:
                return None

        certificates = ServerCertificates(self.files("a.org"), self.server, setting="proxy.tls")
        self.assertIsNone(TLSPortFactory(certificates, Refusing(), self.server).buildProtocol(None))

    def test_unusable_files_are_refused_with_the_setting_and_the_reason(self) -> None:
        cert, key = self.authority.write_files(self.folder, "a.org")
        other = self.authority.write_files(self.folder, "b.org")[1]
        missing = str(self.folder / "missing")
        table = [
            (TLS(client_cas=key), "proxy.tls.cert: missing"),
            (TLS(key=(key,)), "proxy.tls.cert: missing"),
            (TLS(cert=(cert,)), "proxy.tls.key: missing"),
            (TLS(cert=(missing,), key=(key,)), f"proxy.tls.cert: cannot read {missing}: No such file or directory"),
            (TLS(cert=(key,), key=(key,)), f"proxy.tls.cert: {key} has no certificate in PEM format"),
            (
                TLS(cert=(cert,), key=(other,)),
                f"proxy.tls.key: {other} is not the private key of {cert}",
            ),
            (TLS(cert=(cert,), key=(missing,)), f"proxy.tls.key: cannot read {missing}: No such file or directory"),
            (TLS(cert=(cert,), key=(key,), client_cas=missing), f"proxy.tls.client_cas: cannot read {missing}: "),
        ]
        for files, message in table:
            error = self.assertRaises(ConfigError, ServerCertificates, files, self.server, setting="proxy.tls")
            self.assertTrue(str(error).startswith(message), str(error))
