"""Tests for :mod:`pico.tools.doctor.ports`."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import trustme
from twisted.trial.unittest import SynchronousTestCase

from pico.config.cluster import Cluster, NodeTLS
from pico.config.proxy import Proxy
from pico.config.sections import TLS
from pico.config.server import ACME, ServerConfig
from pico.config.tenants import Tenant
from pico.node.acme.account_files import AccountFiles, SavedAccount
from pico.tools.doctor.finding import Finding, Level
from pico.tools.doctor.ports import (
    CertificateFile,
    ask_name_server,
    certificate_warnings,
    check_certificates,
    check_dns_records,
    check_domains,
    files_of_server,
)
from tests.system.pebble import Resolver


class CertificateTests(SynchronousTestCase):
    def write(self, *hosts: str, complete: bool = True) -> str:
        path = Path(self.mktemp())
        begins, ends = datetime(2026, 1, 1, tzinfo=UTC), datetime(2026, 4, 1, tzinfo=UTC)
        authority = trustme.CA()
        issued = authority.issue_cert(*hosts, not_before=begins, not_after=ends)
        path.write_bytes(issued.cert_chain_pems[0].bytes() + (authority.cert_pem.bytes() if complete else b""))
        return str(path)

    def test_expiry_and_names_are_judged(self) -> None:
        named, nameless = self.write("a.org", "*.b.org"), self.write("user@a.org")
        proxy, cluster = Proxy(tls=TLS(cert=(named, nameless))), Cluster(tls=NodeTLS(cert=nameless))
        files = files_of_server(ServerConfig(proxy=proxy, cluster=cluster))
        self.assertEqual([file.setting for file in files], ["proxy.tls.cert", "proxy.tls.cert", "cluster.tls.cert"])
        for now, found in (
            (
                datetime(2026, 2, 1, tzinfo=UTC),
                [
                    (Level.OK, "for a.org, *.b.org; valid until 2026-04-01"),
                    (Level.FAIL, f"{nameless} has no hostnames"),
                    (Level.OK, "valid until 2026-04-01"),
                ],
            ),
            (datetime(2025, 12, 31, tzinfo=UTC), [(Level.FAIL, f"{named} is valid only from 2026-01-01 00:00 UTC")]),
            (datetime(2026, 3, 20, tzinfo=UTC), [(Level.WARN, f"{named} expires in 12 days, on 2026-04-01")]),
            (datetime(2026, 4, 1, tzinfo=UTC), [(Level.FAIL, f"{named} expired on 2026-04-01")]),
        ):
            findings = list(check_certificates(files[: len(found)], now))
            self.assertEqual([(each.level, each.text) for each in findings], found)

    def test_missing_issuer_is_a_warning(self) -> None:
        path = self.write("a.org", complete=False)
        file = CertificateFile("proxy.tls.cert", path)
        [finding] = check_certificates([file], datetime(2026, 2, 1, tzinfo=UTC))
        self.assertEqual(finding.level, Level.WARN)
        self.assertTrue(finding.text.startswith(f"{path} lacks the certificate of its issuer, "), finding.text)

    def test_warnings_leave_out_what_is_well(self) -> None:
        authority = trustme.CA()
        path = self.mktemp()
        Path(path).write_bytes(authority.issue_cert("a.org").cert_chain_pems[0].bytes() + authority.cert_pem.bytes())
        old = self.write("b.org")
        found = list(certificate_warnings(ServerConfig(proxy=Proxy(tls=TLS(cert=(path, old))))))
        self.assertEqual([finding.text for finding in found], [f"{old} expired on 2026-04-01"])

    def test_domains_without_a_certificate_are_named(self) -> None:
        cert = self.write("a.org", "*.b.org")
        domains = ("a.org=one", "x.b.org=two", "*.b.org", "*", "y.x.b.org=three", "*.a.org")
        tenant = Tenant(id="t", domains=("c.org=four",))
        config = ServerConfig(proxy=Proxy(tls=TLS(cert=(cert,)), domains=domains), tenants=(tenant,))
        texts = [finding.text for finding in check_domains(config)]
        self.assertEqual(texts, [f"no certificate is for {host}" for host in ("y.x.b.org", "*.a.org", "c.org")])
        self.assertEqual(list(check_domains(ServerConfig(proxy=Proxy(domains=domains)))), [])


DIRECTORY = "https://ca.example/directory"


class DNSRecordTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.resolver = Resolver()
        self.resolver.start()
        self.addCleanup(self.resolver.close)
        self.state = self.mktemp()

    def check(self, challenge: str, *domains: str) -> list[Finding]:
        acme = ACME(challenge=challenge, directory=(DIRECTORY,))
        config = ServerConfig(acme=acme, state_dir=self.state, proxy=Proxy(domains=domains or ("*.example.com",)))
        return list(check_dns_records(config, partial(ask_name_server, ("127.0.0.1", self.resolver.port), 5.0)))

    def test_record_is_shown_until_nodes_answer(self) -> None:
        first, second = self.check("dns-01", "*.example.com", "app.example.net=app", "*.example.com=other", "*=any")
        self.assertEqual(first.level, Level.WARN)
        self.assertEqual(
            first.advice,
            "create the DNS record _acme-challenge.example.com. NS example.com., open port 53 for UDP and TCP, and "
            "start a node",
        )
        self.assertIn("_acme-challenge.app.example.net. NS app.example.net.", second.advice)
        self.resolver.zones.append("_acme-challenge.example.com")
        (finding,) = self.check("dns-01")
        self.assertEqual(finding, Finding(Level.OK, "acme.challenge", "nodes answer for _acme-challenge.example.com"))

    def test_permanent_record_is_shown_until_it_exists(self) -> None:
        (finding,) = self.check("dns-persist-01")
        self.assertEqual((finding.level, finding.text), (Level.WARN, "there is no account yet"))
        account = SavedAccount("key", "https://ca.example/1", ("one.example", "two.example"))
        AccountFiles(Path(self.state)).save(DIRECTORY, account)
        value = "one.example; accounturi=https://ca.example/1; policy=wildcard"
        (finding,) = self.check("dns-persist-01")
        self.assertEqual(finding.advice, f'create the DNS record _validation-persist.example.com. TXT "{value}"')
        self.resolver.texts["_validation-persist.example.com"] = ["other", value.replace("one", "two")]
        (finding,) = self.check("dns-persist-01")
        self.assertEqual(finding.level, Level.OK)

    def test_name_server_that_does_not_respond_is_reported(self) -> None:
        self.resolver.close()
        (finding,) = self.check("dns-01")
        self.assertIn("cannot ask the name server about example.com: connection refused", finding.text)
