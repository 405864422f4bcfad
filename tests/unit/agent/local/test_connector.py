from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory

import trustme
from OpenSSL.SSL import Connection
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.ssl import Certificate, CertificateOptions, PrivateCertificate, trustRootFromCertificates
from twisted.protocols.tls import TLSMemoryBIOFactory
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.local.connector import ServiceConnector
from pico.config.addresses import parse_service
from pico.config.listener import ListenerConfig, ServiceTLS
from pico.net.tls_advice import handshake_advice, trust_advice
from pico.testing import MemoryNetwork

AUTHORITY = trustme.CA()
ROOT = AUTHORITY.cert_pem.bytes()


def options_for(issued: trustme.LeafCert, *, clients: bool = False) -> CertificateOptions:
    pair = PrivateCertificate.loadPEM(issued.private_key_pem.bytes() + issued.cert_chain_pems[0].bytes())
    root = trustRootFromCertificates([Certificate.loadPEM(ROOT)]) if clients else None
    return CertificateOptions(pair.privateKey.original, pair.original, trustRoot=root)


class ServiceConnectorTests(SynchronousTestCase):
    def connect(
        self,
        default: CertificateOptions,
        trusted: bytes = ROOT,
        *,
        site: CertificateOptions | None = None,
        host_header: str = "",
        server_name: str = "",
    ) -> str:
        """Connect to a server that has another certificate for site.test, and return the problem."""
        self.asked: list[bytes | None] = []

        def select(connection: Connection) -> None:
            self.asked.append(connection.get_servername())
            if site is not None and self.asked[-1] == b"site.test":
                connection.set_context(site.getContext())

        default.getContext().set_tlsext_servername_callback(select)
        network, factory = MemoryNetwork(), Factory.forProtocol(Protocol)
        network.host("service").listenTCP(443, TLSMemoryBIOFactory(default, False, factory, network.clock))
        folder = TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        path = Path(folder.name, "ca.pem")
        path.write_bytes(trusted)
        tls = ServiceTLS(root_cas=str(path) if trusted else "", server_name=server_name)
        config = ListenerConfig(endpoint_id="e", addr="https://service", host_header=host_header, tls=tls)
        agent = network.host("agent")
        connector = ServiceConnector(config, parse_service(config.addr), agent, agent, on_result=lambda error: None)
        connecting = connector.connect(factory).addErrback(lambda _: self.assertTrue(connector.problem))
        network.advance(1)
        self.successResultOf(connecting)
        return connector.problem.replace(str(path), "ca.pem")

    def test_server_is_asked_for_the_site_in_host_header(self) -> None:
        other, site = (options_for(AUTHORITY.issue_cert(name)) for name in ("other.test", "site.test"))
        self.assertEqual(self.connect(other, site=site, host_header="site.test:8443"), "")
        self.assertEqual(self.asked, [b"site.test"])

    def test_certificate_for_the_address_is_still_accepted(self) -> None:
        self.assertEqual(self.connect(options_for(AUTHORITY.issue_cert("service")), host_header="site.test"), "")
        self.assertEqual(self.asked, [b"site.test"])

    def test_address_is_asked_for_if_the_site_is_not_trusted(self) -> None:
        own, site = options_for(AUTHORITY.issue_cert("service")), options_for(trustme.CA().issue_cert("site.test"))
        self.assertEqual(self.connect(own, site=site, host_header="site.test"), "")
        self.assertEqual(self.asked, [b"site.test", b"service"])

    def test_server_name_wins(self) -> None:
        site = options_for(AUTHORITY.issue_cert("site.test"))
        problem = self.connect(site, host_header="site.test", server_name="a.test")
        self.assertIn("the certificate is for site.test, not for a.test; correct tls.server_name", problem)
        self.assertEqual(self.asked, [b"a.test"])

    def test_certificates_that_curl_accepts_are_accepted(self) -> None:
        leaf, intermediate = AUTHORITY.issue_cert("service"), AUTHORITY.create_child_ca()
        for issued, trusted in (
            (leaf, leaf.cert_chain_pems[0].bytes()),
            (leaf, ROOT.replace(b" CERTIFICATE", b" TRUSTED CERTIFICATE")),
            (intermediate.issue_cert("service"), intermediate.cert_pem.bytes()),
            (AUTHORITY.issue_cert("me@example.com", common_name="service"), ROOT),
            (AUTHORITY.issue_cert("*.localhost", "service"), ROOT),
        ):
            self.assertEqual(self.connect(options_for(issued), trusted), "")

    def test_problem_names_the_cause(self) -> None:
        leaf = AUTHORITY.issue_cert("service")
        for options, trusted, expected in (
            (options_for(AUTHORITY.issue_cert("a.test", common_name="service")), ROOT, "is for a.test, not for"),
            (options_for(AUTHORITY.issue_cert("me@example.com", common_name="b")), ROOT, "is for b, not for service"),
            (options_for(leaf), AUTHORITY.issue_cert("service").cert_chain_pems[0].bytes(), "ca.pem does not have"),
            (options_for(leaf), b"", "is unknown; set tls.root_cas to"),
            (options_for(leaf, clients=True), ROOT, "certificate required; set tls.cert and tls.key"),
        ):
            self.assertIn(expected, self.connect(options, trusted))

    def test_unknown_name_of_the_service_is_the_cause(self) -> None:
        network = MemoryNetwork()
        agent = network.host("agent")
        connector = ServiceConnector(
            ListenerConfig(), parse_service("nowhere:80"), agent, agent, on_result=lambda error: None
        )
        connecting = connector.connect(Factory.forProtocol(Protocol))
        network.pump()
        self.failureResultOf(connecting)
        self.assertEqual(connector.problem, "there is no address for the name nowhere; correct it")


class AdviceTests(SynchronousTestCase):
    def test_client_certificate_that_is_set_is_not_suggested(self) -> None:
        advice = handshake_advice("TLS: tlsv1 alert unknown ca", ServiceTLS(cert="me.pem"), "tls")
        self.assertEqual(advice, "the server does not accept the client certificate me.pem; correct tls.cert")

    def test_usual_mistakes_have_a_next_step(self) -> None:
        for reason, advice in (
            ("TLS: wrong version number", "this port has no TLS; use http://"),
            ("TLS: tlsv13 alert certificate required", "set connect.tls.cert and connect.tls.key"),
            ("it closed the connection", ""),
        ):
            self.assertEqual(handshake_advice(reason, ServiceTLS(), "connect.tls"), advice)

    def test_only_macos_is_told_about_its_keychain(self) -> None:
        self.assertIn("security find-certificate", trust_advice("tls", "darwin"))
        self.assertNotIn("keychain", trust_advice("tls", "linux"))
