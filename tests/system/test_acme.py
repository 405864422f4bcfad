"""Certificates from a real authority, which looks names up and connects to the test. It misbehaves on purpose."""

from __future__ import annotations

import json
import re
import socket
import time
from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import cast

from cryptography.x509 import load_pem_x509_certificate
from OpenSSL.crypto import FILETYPE_PEM, X509, load_privatekey
from OpenSSL.SSL import TLS_SERVER_METHOD, Connection, Context
from twisted.internet import reactor
from twisted.internet.address import IPv4Address
from twisted.internet.interfaces import IListeningPort, IOpenSSLServerConnectionCreator, IReactorTCP, IReactorTime
from twisted.protocols.tls import TLSMemoryBIOFactory, TLSMemoryBIOProtocol
from twisted.trial.unittest import TestCase
from twisted.web.resource import Resource
from twisted.web.server import Request, Site
from zope.interface import implementer

from pico.config.server import ACME
from pico.errors import ListenError
from pico.net.listening import listen_tcp
from pico.net.tls_endpoint import hosts_of
from pico.node.acme.account_files import AccountFiles
from pico.node.acme.authority import Authorities, make_authorities
from pico.node.acme.dns import ChallengeServer, listen
from pico.node.acme.messages import Challenge, OrderFailed, make_alpn_certificate
from tests.system.case import Testbed
from tests.system.pebble import Pebble, Resolver

HOST = IReactorTCP(reactor)
CLOCK = IReactorTime(reactor)


@implementer(IOpenSSLServerConnectionCreator)
class Responder(Resource):
    """Answers challenges by HTTP, TLS and DNS.

    :ivar kinds: the kinds of all challenges so far.
    :ivar active: the challenges that are published now.
    """

    isLeaf = True

    def __init__(self) -> None:
        super().__init__()
        self.kinds: list[str] = []
        self.active: list[Challenge] = []

    async def publish(self, challenge: Challenge) -> None:
        self.kinds.append(challenge.kind)
        self.active.append(challenge)

    def withdraw(self, challenge: Challenge) -> None:
        self.active.remove(challenge)

    def authorizations(self, kind: str, name: str) -> Sequence[str]:
        return [each.authorization for each in self.active if (each.kind, each.name) == (kind, name)]

    async def find_by_dns(self, domain: str) -> Sequence[str]:
        return self.authorizations("dns-01", domain)

    def render_GET(self, request: Request) -> bytes:
        host, path = request.getRequestHostname().decode(), request.path.decode()
        for authorization in self.authorizations("http-01", host):
            if path == f"/.well-known/acme-challenge/{authorization.partition('.')[0]}":
                return authorization.encode()
        request.setResponseCode(404)
        return b""

    def serverConnectionForTLS(self, protocol: TLSMemoryBIOProtocol) -> Connection:  # noqa: N802 - Twisted's name
        context = Context(TLS_SERVER_METHOD)
        for challenge in self.active:
            if challenge.kind == "tls-alpn-01":
                files = make_alpn_certificate(challenge)
                context.use_certificate(X509.from_cryptography(load_pem_x509_certificate(files.chain)))
                context.use_privatekey(load_privatekey(FILETYPE_PEM, files.key))
        context.set_alpn_select_callback(lambda _, offered: offered[0])
        return Connection(context, None)


class AuthorityTests(TestCase):
    def setUp(self) -> None:
        self.testbed = Testbed()
        self.addCleanup(self.testbed.close)
        self.resolver = self.testbed.run(Resolver())
        self.responder = Responder()
        site = Site(self.responder)
        self.http_port = self.keep(listen_tcp(HOST, "127.0.0.1", 0, site, setting=""))
        secured = TLSMemoryBIOFactory(self.responder, False, site)
        self.tls_port = self.keep(listen_tcp(HOST, "127.0.0.1", 0, secured, setting=""))

    def keep(self, port: IListeningPort) -> int:
        """Close a port after the test, and return its number."""
        self.addCleanup(port.stopListening)
        return cast(IPv4Address, port.getHost()).port

    def pebble(
        self, http_port: int = 0, accounts: Mapping[str, str] | None = None, port: int = 0, **environment: str
    ) -> Pebble:
        return Pebble(
            self.testbed,
            self.resolver,
            http_port=http_port or self.http_port,
            tls_port=self.tls_port,
            accounts=accounts,
            environment={f"PEBBLE_{name}": value for name, value in environment.items()},
            port=port,
        )

    def authorities(self, *pebbles: Pebble, challenge: str = "auto", eab: tuple[str, str] = ("", "")) -> Authorities:
        """Make authorities that know accounts from the same directory."""
        ca_file = self.testbed.directory / "authorities.pem"
        ca_file.write_bytes(b"".join(pebble.ca_file.read_bytes() for pebble in pebbles))
        config = ACME(
            directory=tuple(pebble.directory for pebble in pebbles),
            ca_file=str(ca_file),
            challenge=challenge,
            eab_key_id=eab[0],
            eab_key=eab[1],
        )
        authorities = make_authorities(HOST, CLOCK, config, AccountFiles(self.testbed.directory / "state"))
        self.addCleanup(authorities.close)
        return authorities

    async def order(self, authorities: Authorities, *names: str, replaces: bytes = b"") -> bytes:
        """Order a certificate, check its names, and return its chain."""
        files = await authorities.order(names, self.responder, replaces)
        self.assertEqual(sorted(hosts_of(load_pem_x509_certificate(files.chain))), sorted(names))
        self.assertEqual(self.responder.active, [])
        return files.chain

    async def refusal(self, authorities: Authorities, *names: str) -> str:
        """Order a certificate in vain, and return the reason."""
        with self.assertRaises(OrderFailed) as caught:
            await authorities.order(names, self.responder)
        return str(caught.exception)

    async def test_name_is_proved_by_http(self) -> None:
        await self.order(self.authorities(self.pebble()), "app.example.com")
        self.assertEqual(self.responder.kinds, ["http-01"])

    async def test_name_is_proved_by_tls_if_port_80_is_closed(self) -> None:
        authorities = self.authorities(self.pebble(http_port=1))
        # Pebble may need no second proof for the same name.
        await self.order(authorities, "app.example.com")
        await self.order(authorities, "api.example.com")
        self.assertEqual(self.responder.kinds, ["http-01", "tls-alpn-01", "tls-alpn-01"])

    async def test_wildcard_is_proved_by_dns_if_the_challenge_is_delegated(self) -> None:
        server = ChallengeServer({"example.com"}.__contains__, self.responder.find_by_dns, CLOCK)
        datagrams, streams = listen(HOST, CLOCK, ("127.0.0.1", 0), server)
        self.keep(datagrams)
        self.resolver.delegated["_acme-challenge.example.com"] = ("127.0.0.1", self.keep(streams))
        authorities = self.authorities(self.pebble(), challenge="dns-01")
        await self.order(authorities, "*.example.com", "example.com")
        self.assertEqual(set(self.responder.kinds), {"dns-01"})

    def test_name_server_leaves_addresses_to_other_programs(self) -> None:
        with socket.create_server(("127.0.0.53", 0)) as resolved:
            port = resolved.getsockname()[1]
            server = ChallengeServer({"example.com"}.__contains__, self.responder.find_by_dns, CLOCK)
            for each in listen(HOST, CLOCK, ("", port), server, lambda: "127.0.0.1"):
                self.keep(each)
                self.assertEqual(cast(IPv4Address, each.getHost()).host, "127.0.0.1")
            with self.assertRaisesRegex(ListenError, "acme.dns_bind_addr"):
                listen(HOST, CLOCK, ("127.0.0.53", port), server)

    async def test_wildcard_is_proved_by_a_permanent_record(self) -> None:
        authorities = self.authorities(self.pebble(AUTHZREUSE="0"))
        reason = await self.refusal(authorities, "*.example.com")
        (record,) = await authorities.persistent_records("example.com")
        self.assertIn(f"No TXT records found for DNS-PERSIST-01 challenge; check this DNS record: {record}", reason)
        self.resolver.texts[record.name] = [record.value]
        self.responder.kinds.clear()
        for _ in range(2):
            await self.order(authorities, "*.example.com")
        self.assertEqual(self.responder.kinds, [])

    async def test_order_succeeds_though_many_requests_are_rejected_and_validation_takes_time(self) -> None:
        # Pebble rejects at random. With a much higher share, it would sometimes reject all ten attempts of a request.
        pebble = self.pebble(WFE_NONCEREJECT="30", VA_NOSLEEP="0", VA_SLEEPTIME="2")
        await self.order(self.authorities(pebble), "app.example.com")

    async def test_certificate_is_renewed_when_the_authority_suggests(self) -> None:
        pebble = self.pebble()
        authorities = self.authorities(pebble)
        chain = await self.order(authorities, "app.example.com")
        lifetime = 90 * 86_400
        due = await authorities.renew_at(chain) - time.time()
        self.assertTrue(lifetime / 2 < due < lifetime * 0.9, due)
        begin = load_pem_x509_certificate(chain).not_valid_before_utc
        window = {"start": begin.isoformat(), "end": (begin + timedelta(hours=1)).isoformat()}
        now = {"certificate": chain.decode(), "ariResponse": json.dumps({"suggestedWindow": window})}
        pebble.ask("/set-renewal-info/", json.dumps(now).encode())
        self.assertLess(await authorities.renew_at(chain) - time.time(), lifetime / 50)
        # The second one replaces a certificate that is replaced already, which the authority refuses.
        for _ in range(2):
            await self.order(authorities, "app.example.com", replaces=chain)
        self.assertEqual(len(re.findall("is a replacement of", pebble.program.log)), 1)

    async def test_account_of_the_customer_is_bound_if_the_authority_needs_one(self) -> None:
        key = "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W"
        pebble = self.pebble(accounts={"customer": key})
        self.assertIn("set acme.eab_key_id and acme.eab_key", await self.refusal(self.authorities(pebble), "a.example"))
        wrong = self.authorities(pebble, eab=("customer", "c2VjcmV0" * 8))
        self.assertIn("issued no certificate for a.example: ", await self.refusal(wrong, "a.example"))
        await self.order(self.authorities(pebble, eab=("customer", key)), "a.example")

    async def test_next_authority_is_used_while_one_does_not_respond(self) -> None:
        first, second = self.pebble(), self.pebble()
        first.program.kill()
        authorities = self.authorities(first, second)
        await self.order(authorities, "a.example")
        second.program.kill()
        reason = await self.refusal(authorities, "b.example")
        self.assertIn(f"127.0.0.1:{first.port} issued no certificate for b.example: it has failed", reason)
        self.assertIn(f"127.0.0.1:{second.port} issued no certificate for b.example: connection", reason)

    async def test_account_is_reused_after_a_restart_and_made_again_if_it_was_forgotten(self) -> None:
        pebble = self.pebble()
        await self.order(self.authorities(pebble), "a.example")
        (file,) = (self.testbed.directory / "state" / "accounts").iterdir()
        self.assertEqual(file.stat().st_mode & 0o777, 0o600)
        saved = file.read_bytes()
        await self.order(self.authorities(pebble), "b.example")
        self.assertEqual(file.read_bytes(), saved)
        self.assertEqual(pebble.program.log.count("accounts in memory"), 1)
        pebble.program.kill()
        pebble = self.pebble(port=pebble.port)
        await self.order(self.authorities(pebble), "c.example")
        self.assertNotEqual(file.read_bytes(), saved)

    async def test_refused_name_is_explained(self) -> None:
        reason = await self.refusal(self.authorities(self.pebble()), "blocked.example")
        self.assertRegex(reason, r"issued no certificate for blocked.example: .*; use a name below a public domain")
