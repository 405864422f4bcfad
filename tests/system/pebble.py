"""Runs Pebble, the test authority of Let's Encrypt, with a DNS resolver for it.

Like real authorities, it looks names up and connects to their addresses. Unlike them, it has no limits, forgets
everything when it ends, and rejects some valid requests on purpose.
"""

from __future__ import annotations

import json
import random
import socket
import socketserver
import ssl
import threading
from collections.abc import Mapping
from unittest import SkipTest
from urllib.request import urlopen

import trustme
from twisted.names import dns

from tests.system.case import Testbed
from tests.system.processes import ROOT, eventually, free_port

#: The policy of dns-persist-01 records that it accepts.
ISSUER = "pebble.test"

_PROGRAM = ROOT / ".venv" / "bin" / "pebble"


class Resolver:
    """A DNS server that knows every name. It runs in threads of the test.

    :ivar address: the address of all names that are not in ``addresses``.
    :ivar further: more addresses of those names. Answers have them all, in random order.
    :ivar addresses: addresses by name.
    :ivar texts: TXT records by name.
    :ivar delegated: name servers by zone, as host and port. Their answers are returned.
    :ivar zones: names that have an SOA record.
    """

    def __init__(self, address: str = "127.0.0.1", *, bind: tuple[str, int] = ("127.0.0.1", 0)) -> None:
        """:param bind: where to listen; port 0 chooses one."""
        self.address = address
        self.further: list[str] = []
        self.addresses: dict[str, str] = {}
        self.texts: dict[str, list[str]] = {}
        self.delegated: dict[str, tuple[str, int]] = {}
        self.zones: list[str] = []
        resolver = self

        class Datagram(socketserver.BaseRequestHandler):
            def handle(self) -> None:
                data, reply = self.request
                reply.sendto(resolver._answer(data), self.client_address)

        class Connection(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                while size := self.rfile.read(2):
                    answer = resolver._answer(self.rfile.read(int.from_bytes(size, "big")))
                    self.wfile.write(len(answer).to_bytes(2, "big") + answer)

        socketserver.ThreadingTCPServer.allow_reuse_address = True
        streams = socketserver.ThreadingTCPServer(bind, Connection)
        self.port = int(streams.server_address[1])
        self._servers = (streams, socketserver.ThreadingUDPServer((bind[0], self.port), Datagram))

    def start(self) -> None:
        for server in self._servers:
            server.daemon_threads = True
            threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()

    def close(self) -> None:
        for server in self._servers:
            server.shutdown()
            server.server_close()

    def _answer(self, data: bytes) -> bytes:
        message = dns.Message()
        message.fromStr(data)
        question = message.queries[0]
        name = question.name.name.decode().lower()
        for zone, server in self.delegated.items():
            if name == zone or name.endswith(f".{zone}"):
                return _ask(server, data)
        message.answer, message.recAv, message.additional = 1, 1, []
        if question.type == dns.A:
            found = [self.addresses[name]] if name in self.addresses else [self.address, *self.further]
            records = [dns.Record_A(each, 1) for each in random.sample(found, len(found))]
            message.answers = [dns.RRHeader(name, dns.A, ttl=1, payload=record) for record in records]
        elif question.type == dns.TXT:
            texts = [dns.Record_TXT(text.encode(), ttl=1) for text in self.texts.get(name, ())]
            message.answers = [dns.RRHeader(name, dns.TXT, ttl=1, payload=text) for text in texts]
        elif question.type == dns.SOA and name in self.zones:
            message.answers = [dns.RRHeader(name, dns.SOA, ttl=1, payload=dns.Record_SOA(name, name))]
        return message.toStr()


class Pebble:
    """A running authority.

    :ivar directory: the URL for ``acme.directory``.
    :ivar ca_file: the certificate that its directory is trusted by, for ``acme.ca_file``.
    :ivar roots: the file with the root of the certificates that it issues, for clients.
    """

    def __init__(
        self,
        testbed: Testbed,
        resolver: Resolver,
        *,
        http_port: int = 80,
        tls_port: int = 443,
        accounts: Mapping[str, str] | None = None,
        lifetime: float = 90 * 86_400,
        environment: Mapping[str, str] | None = None,
        host: str = "127.0.0.1",
        port: int = 0,
    ) -> None:
        """:param http_port: where it validates HTTP-01.
        :param tls_port: where it validates TLS-ALPN-01.
        :param accounts: HMAC keys by ID; if there are any, accounts need one.
        :param lifetime: of certificates, in seconds.
        :param host: the address that its clients connect to.
        :param environment: how to misbehave, see Pebble's README. By default it validates without delay.
        """
        if not _PROGRAM.exists():
            raise SkipTest("Pebble is not installed: make pebble (needs Go 1.25)")
        self.port = port or free_port()
        self._management = free_port()
        directory = testbed.directory / f"pebble-{self.port}"
        directory.mkdir(exist_ok=True)
        authority = trustme.CA()
        certificate = authority.issue_cert(host, "127.0.0.1")
        self.ca_file, self.roots = directory / "directory-ca.pem", directory / "roots.pem"
        authority.cert_pem.write_to_path(self.ca_file)
        certificate.cert_chain_pems[0].write_to_path(directory / "cert.pem")
        certificate.private_key_pem.write_to_path(directory / "key.pem")
        settings = {
            "listenAddress": f"{host}:{self.port}",
            "managementListenAddress": f"127.0.0.1:{self._management}",
            "certificate": str(directory / "cert.pem"),
            "privateKey": str(directory / "key.pem"),
            "httpPort": http_port,
            "tlsPort": tls_port,
            "externalAccountBindingRequired": bool(accounts),
            "externalAccountMACKeys": dict(accounts or {}),
            "caaIdentities": [ISSUER],
            "domainBlocklist": ["blocked.example"],
            "keyAlgorithm": "ecdsa",
            "retryAfter": {"authz": 1, "order": 1},
            "profiles": {"default": {"description": "default", "validityPeriod": int(lifetime)}},
        }
        (directory / "pebble.json").write_text(json.dumps({"pebble": settings}))
        self.directory = f"https://{host}:{self.port}/dir"
        self.program = testbed.start(
            "pebble",
            [str(_PROGRAM), "-config", str(directory / "pebble.json"), "-dnsserver", f"127.0.0.1:{resolver.port}"],
            environment={"PEBBLE_VA_NOSLEEP": "1", **(environment or {})},
        )
        self.roots.write_bytes(eventually(lambda: self.ask("/roots/0"), "Pebble to start"))

    def ask(self, path: str, body: bytes | None = None) -> bytes:
        """Send a request to its management port."""
        context = ssl.create_default_context(cafile=str(self.ca_file))
        with urlopen(f"https://127.0.0.1:{self._management}{path}", body, 5, context=context) as response:
            return bytes(response.read())


def _ask(server: tuple[str, int], data: bytes) -> bytes:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        sender.settimeout(5)
        sender.sendto(data, server)
        return sender.recv(4096)
