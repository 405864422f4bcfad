"""Issues certificates for a node to store."""

from __future__ import annotations

import trustme

from pico.node.acme.messages import CertificateFiles
from pico.node.acme.store import Issued, read_issued


def issue(name: str) -> Issued:
    issued = trustme.CA().issue_cert(name)
    chain = b"".join(each.bytes() for each in issued.cert_chain_pems)
    return read_issued(name, CertificateFiles(chain, issued.private_key_pem.bytes()))
