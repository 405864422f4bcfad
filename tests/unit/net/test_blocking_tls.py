from __future__ import annotations

import ssl
from pathlib import Path

from cryptography.x509 import load_pem_x509_certificate
from twisted.trial.unittest import SynchronousTestCase

from pico.config.sections import ClientTLS
from pico.net.blocking_tls import make_context
from pico.net.pinned_keys import hash_of
from tests.unit.net.tls import Authority


class AsyncioTests(SynchronousTestCase):
    """Handshakes as asyncio performs them."""

    def setUp(self) -> None:
        folder = Path(self.mktemp())
        folder.mkdir()
        authority = Authority()
        self.authorities = str(folder / "authorities.pem")
        Path(self.authorities).write_bytes(authority.certificate)
        chain, key = authority.write_files(folder, "node.example.com")
        self.key = hash_of(load_pem_x509_certificate(Path(chain).read_bytes()))
        self.server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.server.load_cert_chain(chain, key)

    def connect(self, host: str, **settings: object) -> None:
        to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
        context = make_context(ClientTLS(**settings), "tls")
        client = context.wrap_bio(to_client, to_server, server_side=False, server_hostname=host)
        server = self.server.wrap_bio(to_server, to_client, server_side=True)
        for end in (client, server, client):
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                pass

    def test_server_is_verified_by_name_or_key(self) -> None:
        roots = self.authorities
        self.connect("node.example.com", root_cas=roots)
        self.connect("localhost", root_cas=roots, server_name="node.example.com")
        self.connect("localhost", pinned_keys=(self.key,))
        for reason, settings in (
            ("Hostname mismatch", {"root_cas": roots}),
            ("unable to get local issuer", {}),
            ("the server has another key than the pinned one: sha256//", {"pinned_keys": ("sha256//x",)}),
        ):
            with self.assertRaises(ssl.SSLCertVerificationError) as caught:
                self.connect("localhost", **settings)
            self.assertIn(reason, caught.exception.verify_message)
