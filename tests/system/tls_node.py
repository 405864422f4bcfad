"""Starts a node that has a certificate, and an agent."""

from __future__ import annotations

from pathlib import Path

import trustme

from tests.system.case import Node, Testbed
from tests.system.services import HTTPService


def start(testbed: Testbed, service: HTTPService) -> tuple[Node, Path]:
    """Start a node with a certificate and an agent; return the node and the file of the authority."""
    authority = trustme.CA()
    issued = authority.issue_cert("*.example.com")
    ca, cert, key = (testbed.directory / name for name in ("ca.pem", "cert.pem", "key.pem"))
    authority.cert_pem.write_to_path(ca)
    issued.cert_chain_pems[0].write_to_path(cert)
    issued.private_key_pem.write_to_path(key)
    node = testbed.node({"proxy.tls.cert": cert, "proxy.tls.key": key})
    testbed.agent(node, "web", service.port)
    return node, ca
