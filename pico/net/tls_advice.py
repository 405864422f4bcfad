"""Explains why a TLS connection to a server has failed, and which setting helps. Pure.

Agents, both SDKs and ``pico doctor`` share these texts. Advice depends on the settings, so it never suggests a setting
that is in use already.
"""

from __future__ import annotations

import sys
from typing import Final

from pico.config.sections import ClientTLS

#: OpenSSL's reasons for a chain that ends with an unknown certificate authority (X509_V_ERR_…).
UNKNOWN_ISSUER: Final = frozenset({2, 18, 19, 20, 21})

#: OpenSSL's other common reasons for refusing a certificate.
OTHER_REASONS: Final = {
    7: "its signature does not match the trusted certificate with its issuer's name, which may have been replaced",
    9: "it is not valid yet",
    10: "it has expired",
    24: "its issuer is not a certificate authority",
    26: "its key usage does not allow this purpose",
    66: "its key is too short",
    67: "the key of its issuer is too short",
    68: "its signature uses a hash function that is too weak",
    79: "its issuer is not a certificate authority",
}

_NO_TLS: Final = ("wrong version number", "record layer failure", "packet length too long")
_CLIENT_REFUSED: Final = (
    "alert unknown ca",
    "alert bad certificate",
    "alert certificate",
    "alert unsupported certificate",
)


def trust_advice(setting: str, platform: str = sys.platform) -> str:
    """Say how to trust a certificate authority that the system does not know.

    :param setting: the name of the TLS section; empty if the connection has no settings.
    """
    if setting:
        advice = f"set {setting}.root_cas to the issuer's certificate"
    else:
        advice = "set the variable SSL_CERT_FILE to a file with the issuer's certificate and all others that you trust"
    if platform == "darwin":
        advice += " (Pico does not read the keychain; export it with: security find-certificate -p -c NAME > ca.pem)"
    return advice


def handshake_advice(reason: str, tls: ClientTLS, setting: str) -> str:
    """Return the next step after a failure; empty if the reason suggests none, or includes it already.

    :param reason: the description of the failure, with OpenSSL's words in lower case.
    :param setting: the name of the TLS section; empty if the connection has no settings.
    """
    if any(words in reason for words in _NO_TLS):
        return "this port has no TLS; use http://"
    if "alert protocol version" in reason or "unsupported protocol" in reason:
        return "enable TLS 1.2 or newer on the server"
    if not setting:
        return ""
    if any(words in reason for words in _CLIENT_REFUSED):
        if tls.cert:
            return f"the server does not accept the client certificate {tls.cert}; correct {setting}.cert"
        return f"set {setting}.cert and {setting}.key"
    if "alert handshake failure" in reason and not tls.cert:
        return f"if the server requires a client certificate, set {setting}.cert and {setting}.key"
    verb = "correct" if tls.server_name else "set"
    if "unrecognized name" in reason:
        return f"the server has no site with the requested name; {verb} {setting}.server_name"
    if "the certificate is for no host" in reason:
        return "create a certificate that has the host as a subject alternative name"
    if "the certificate is for" in reason or "mismatch, certificate is not valid for" in reason:
        return f"{verb} {setting}.server_name, which must be a name in the certificate"
    return ""


def with_advice(reason: str, tls: ClientTLS, setting: str) -> str:
    """Return the reason for a failed TLS handshake, followed by advice on how to fix it if there is any; see
    :func:`handshake_advice`.
    """
    return "; ".join(filter(None, (reason, handshake_advice(reason, tls, setting))))
