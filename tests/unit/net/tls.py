"""A certificate authority for tests."""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path
from ssl import DER_cert_to_PEM_cert, PEM_cert_to_DER_cert
from typing import cast

import trustme
from OpenSSL import SSL
from OpenSSL.crypto import FILETYPE_ASN1, load_certificate
from twisted.internet.interfaces import IReactorTime
from twisted.internet.protocol import ServerFactory
from twisted.internet.ssl import (
    Certificate,
    CertificateOptions,
    PrivateCertificate,
    TLSVersion,
    trustRootFromCertificates,
)
from twisted.protocols.tls import TLSMemoryBIOFactory

from pico.net.tls_endpoint import Trust


class Authority:
    def __init__(self) -> None:
        self._authority = trustme.CA()

    def secured(
        self,
        factory: ServerFactory,
        host: str,
        clock: IReactorTime,
        latest: TLSVersion = TLSVersion.TLSv1_3,
        protocols: Sequence[bytes] = (),
    ) -> ServerFactory:
        """Wrap a factory in TLS.

        :param host: a hostname or e-mail address for the certificate.
        :param latest: version of TLS.
        :param protocols: for ALPN, the preferred one first.
        """
        issued = self._authority.issue_cert(host)
        pem = issued.private_key_pem.bytes() + b"".join(each.bytes() for each in issued.cert_chain_pems)
        certificate = PrivateCertificate.loadPEM(pem)
        options = CertificateOptions(
            certificate.privateKey.original,
            certificate.original,
            lowerMaximumSecurityTo=latest,
            acceptableProtocols=list(protocols) or None,
        )
        # Twisted declares it as a client's factory.
        return cast(ServerFactory, TLSMemoryBIOFactory(options, False, factory, clock))

    def write_files(self, folder: Path, *hosts: str, expires: datetime | None = None) -> tuple[str, str]:
        """Write a certificate for hosts and its private key, and return the two paths."""
        issued = self._authority.issue_cert(*hosts, not_after=expires)
        paths = (folder / f"{hosts[0]}.pem", folder / f"{hosts[0]}.key")
        paths[0].write_bytes(b"".join(each.bytes() for each in issued.cert_chain_pems))
        paths[1].write_bytes(issued.private_key_pem.bytes())
        return str(paths[0]), str(paths[1])

    @staticmethod
    def make_unreadable(pem: bytes) -> bytes:
        """Return a certificate with names that OpenSSL can read, but not cryptography: in T61String."""
        der = re.sub(rb"\x0c(.)trustme", b"\x14\\1\xfcrustme", PEM_cert_to_DER_cert(pem.decode()), flags=re.DOTALL)
        return DER_cert_to_PEM_cert(der).encode()

    @property
    def certificate(self) -> bytes:
        """The authority's own certificate in PEM format."""
        return self._authority.cert_pem.bytes()

    @property
    def trust(self) -> Trust:
        """For clients that trust only this authority."""
        root = trustRootFromCertificates([Certificate.loadPEM(self.certificate)])
        return Trust(CertificateOptions(trustRoot=root))


def with_malformed_certificate(context: SSL.Context, path: str) -> None:
    """Give a context the certificate in a file, with a version that only OpenSSL accepts."""
    encoded = PEM_cert_to_DER_cert(Path(path).read_text()).replace(b"\xa0\x03\x02\x01\x02", b"\xa0\x03\x02\x01\x03", 1)
    context.use_certificate(load_certificate(FILETYPE_ASN1, encoded))
