"""TLS between nodes with certificates that are derived from the cluster's secrets, so that none expires or travels.

Each secret yields one self-signed certificate, which all nodes share. A node presents the certificate of its first
secret, and accepts the certificates of all its secrets.
"""

from __future__ import annotations

import hmac
from collections.abc import Sequence
from datetime import UTC, datetime
from hashlib import sha256
from typing import Final, cast

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import NameOID
from OpenSSL.crypto import X509, X509Store
from OpenSSL.SSL import VERIFY_FAIL_IF_NO_PEER_CERT, VERIFY_PEER, Connection
from twisted.internet.interfaces import IReactorTime
from twisted.protocols.tls import TLSMemoryBIOProtocol

from pico.config.sections import TLS, ClientTLS
from pico.net.certificate_files import KeyPair
from pico.net.tls_endpoint import Trust, make_trust
from pico.net.tls_server import ServerCertificates

_SETTING: Final = "cluster.tls"

#: The period of validity. The end means that there is no expiry (RFC 5280 section 4.1.2.5).
_BEGINNING: Final = datetime(1970, 1, 1, tzinfo=UTC)
_END: Final = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)


class DerivedCertificates(ServerCertificates):
    """The certificates for connections from other nodes.

    :ivar trust: the same certificates, for connections to other nodes.
    """

    def __init__(self, keys: Sequence[bytes], clock: IReactorTime) -> None:
        """:param keys: the result of :func:`.cluster_keys`."""
        super().__init__(TLS(), clock, setting=_SETTING, optional=True)
        self.trust = make_trust(ClientTLS(), _SETTING, any_name=True)
        self.trust.advice = (
            "it has another cluster secret; if this node has missed a rotation, see 'pico keys rotate -h'"
        )
        self.use_keys(keys)

    def use_keys(self, keys: Sequence[bytes]) -> None:
        """Derive the certificates for new connections."""
        pairs = [_derive(key) for key in keys]
        context = self._new_context()
        pairs[0].use_in(context)
        for pair in pairs:
            cast(X509Store, context.get_cert_store()).add_cert(X509.from_cryptography(pair.chain[0]))
        context.set_verify(VERIFY_PEER | VERIFY_FAIL_IF_NO_PEER_CERT)
        context.set_session_id(_SETTING.encode())
        self._context = context
        self.trust.options = _trust(pairs).options

    def serverConnectionForTLS(self, tlsProtocol: TLSMemoryBIOProtocol) -> Connection:  # noqa: N802, N803 - Twisted's
        return Connection(self._context, None)


def _trust(pairs: Sequence[KeyPair]) -> Trust:
    authorities = tuple(pair.chain[0].public_bytes(Encoding.DER) for pair in pairs)
    trust = make_trust(ClientTLS(authorities=authorities), _SETTING)
    pairs[0].use_in(trust.options.getContext())
    return trust


def _derive(secret: bytes) -> KeyPair:
    """Return the same certificate on every node. Signatures of Ed25519 have no random part."""
    key = Ed25519PrivateKey.from_private_bytes(hmac.digest(secret, b"pico link certificate 1", "sha256"))
    # OpenSSL finds a trusted certificate by its name, so each secret needs another one.
    label = sha256(key.public_key().public_bytes_raw()).hexdigest()[:16]
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"Pico cluster {label}")])
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, _BEGINNING, _END)
    return KeyPair([builder.sign(key, None)], key)
