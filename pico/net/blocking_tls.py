"""TLS client support that uses Python's :mod:`ssl` instead of Twisted, for blocking commands and for asyncio."""

from __future__ import annotations

import os
import socket
import ssl
import sys
from collections.abc import Collection
from contextlib import suppress
from typing import cast

from pico.config.sections import ClientTLS
from pico.errors import ConfigError
from pico.net.tls_advice import UNKNOWN_ISSUER, handshake_advice, trust_advice

#: Where Debian, Red Hat, SUSE and macOS keep their trusted CAs.
_BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
)

BAD_FLEET_CA = "the certificate of the fleet's CA is not valid; check fleet.ca_file on the node"

#: Every cipher that encrypts and that authenticates the server, with keys and signatures of any strength.
LEGACY_CIPHERS = "ALL:!aNULL:!eNULL:!PSK:!SRP:@SECLEVEL=0"

#: OpenSSL's option for servers without secure renegotiation, which :mod:`ssl` names only since Python 3.12.
_LEGACY_SERVER_CONNECT = 0x4

#: OpenSSL's reason for certificates that the application refuses.
_REFUSED_BY_APPLICATION = 50

#: Advice for an invalid certificate, by OpenSSL's verification error code (X509_V_ERR_…).
CERTIFICATE_ADVICE = {
    9: "synchronize the clocks of both machines, because the certificate is not valid yet",
    10: "renew the certificate, or correct the clock of this machine",
    _REFUSED_BY_APPLICATION: "if it was replaced on purpose, add this one to pinned_keys",
    62: "use a name that the certificate contains, or add this one to it",
    64: "use an address that the certificate contains, or add this one to it",
}


def describe_tls_error(error: ssl.SSLError) -> str:
    """Return OpenSSL's reason for an error in lower case."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return error.verify_message[:1].lower() + error.verify_message[1:].rstrip(".")
    return (getattr(error, "reason", None) or error.strerror or str(error)).lower().replace("_", " ")


def advice_for(error: ssl.SSLError, tls: ClientTLS, setting: str) -> str:
    """Return advice on how to resolve a TLS error; empty if there is none.

    :param setting: the name of the TLS section; empty if the connection has no settings.
    """
    if not isinstance(error, ssl.SSLCertVerificationError):
        return handshake_advice(describe_tls_error(error), tls, setting)
    if error.verify_code not in UNKNOWN_ISSUER:
        return CERTIFICATE_ADVICE.get(error.verify_code, "replace the certificate of the server")
    if tls.root_cas:
        return f"{tls.root_cas} does not have the issuer's certificate; correct {setting}.root_cas"
    return trust_advice(setting)


class _Connection(ssl.SSLObject):
    """A TLS connection for asyncio that checks the pinned keys after the handshake."""

    def do_handshake(self) -> None:
        super().do_handshake()
        cast(_ClientContext, self.context).check_key(self.getpeercert(binary_form=True))


class _ClientContext(ssl.SSLContext):
    """An SSL context that also applies the ``server_name`` and ``pinned_keys`` settings.

    :ivar server_name: the name to send (SNI) and to verify instead of the host; may be empty.
    :ivar settings: the TLS settings that the context was created from.
    :ivar pinned_keys: see :attr:`ClientTLS.pinned_keys`.
    """

    pinned_keys: Collection[str] = ()
    server_name = ""
    settings = ClientTLS()
    sslobject_class = _Connection

    def wrap_socket(  # type: ignore[override]  # http.client needs no other parameters
        self, sock: socket.socket, *, server_hostname: str | None = None
    ) -> ssl.SSLSocket:
        connection = super().wrap_socket(sock, server_hostname=self.server_name or server_hostname)
        try:
            self.check_key(connection.getpeercert(binary_form=True))
        except ssl.SSLError:
            connection.close()
            raise
        return connection

    def wrap_bio(  # type: ignore[override]  # asyncio needs no other parameters
        self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, server_side: bool, server_hostname: str | None
    ) -> ssl.SSLObject:
        return super().wrap_bio(incoming, outgoing, server_side, self.server_name or server_hostname)

    def check_key(self, certificate: bytes | None) -> None:
        """Check the server's public key after the handshake.

        :raises ssl.SSLCertVerificationError: keys are pinned, and the server's key is not among them.
        """
        if self.pinned_keys:
            from cryptography.x509 import load_der_x509_certificate

            from pico.net.pinned_keys import explain_mismatch

            problem = explain_mismatch(load_der_x509_certificate(certificate or b""), self.pinned_keys)
            if problem:
                error = ssl.SSLCertVerificationError(1, problem)
                error.verify_code = _REFUSED_BY_APPLICATION
                error.verify_message = problem
                raise error


def settings_of(context: ssl.SSLContext | None) -> ClientTLS:
    """Return the settings that :func:`make_context` has made a context from; the defaults for any other context."""
    return context.settings if isinstance(context, _ClientContext) else ClientTLS()


def load_system_authorities(context: ssl.SSLContext) -> None:
    """Load the system's trusted CA certificates into a context."""
    context.load_default_certs()
    if bundle := overlooked_bundle():
        context.load_verify_locations(bundle)


def system_bundle() -> str:
    """Return the system's file of CAs, for a library that has its own OpenSSL; empty if there is no such file."""
    chosen = os.environ.get("SSL_CERT_FILE", "")
    return next(filter(os.path.isfile, (chosen, *_BUNDLES, ssl.get_default_verify_paths().cafile or "")), "")


def overlooked_bundle(platform: str = sys.platform) -> str:
    """Return a file of CAs that Python would not load by itself; else ``""``.

    That is the system's file if Python was built for another system. On Windows, it is Mozilla's list: Windows
    downloads most roots only when its own TLS library needs them, so a fresh installation lacks them.
    """
    paths = ssl.get_default_verify_paths()
    is_chosen = paths.openssl_cafile_env in os.environ or paths.openssl_capath_env in os.environ
    if platform == "win32" and not is_chosen:
        with suppress(ImportError):  # An installation with only an agent's packages may lack it.
            import certifi

            return certifi.where()
    if is_chosen or paths.cafile or (paths.capath and platform != "darwin") or platform == "win32":
        return ""
    return next(filter(os.path.isfile, _BUNDLES), "")


def default_context() -> ssl.SSLContext:
    """Create a client's context that trusts the system's CAs."""
    context = ssl.create_default_context()
    if bundle := overlooked_bundle():
        context.load_verify_locations(bundle)
    return context


def make_context(tls: ClientTLS, setting: str, *, legacy: bool = False) -> ssl.SSLContext:
    """Create a client SSL context from TLS settings.

    :param setting: the name of the TLS section, for error messages.
    :param legacy: whether to allow outdated versions and ciphers of TLS. Only connections to services do.
    :raises ConfigError: a certificate or key file cannot be used.
    """
    context = _ClientContext(ssl.PROTOCOL_TLS_CLIENT)
    context.server_name = tls.server_name
    context.pinned_keys = tls.pinned_keys
    context.settings = tls
    if legacy:
        context.minimum_version = ssl.TLSVersion.MINIMUM_SUPPORTED
        context.set_ciphers(LEGACY_CIPHERS)
        context.options |= _LEGACY_SERVER_CONNECT
    try:
        if tls.root_cas:
            context.load_verify_locations(tls.root_cas)
            # Like curl, trust an intermediate certificate or the server's own, too.
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        elif tls.authorities:
            context.load_verify_locations(cadata=b"".join(tls.authorities))
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        else:
            load_system_authorities(context)
    except (ssl.SSLError, ValueError):
        if not tls.root_cas:
            raise ConfigError(BAD_FLEET_CA) from None
        raise ConfigError(f"{setting}.root_cas: {tls.root_cas} has no certificate in PEM format") from None
    except OSError as error:
        raise ConfigError(f"{setting}.root_cas: cannot read {tls.root_cas}: {error.strerror}") from None
    if tls.cert or tls.key:
        try:
            context.load_cert_chain(tls.cert, tls.key)
        except OSError:
            raise ConfigError(f"{setting}: cannot use cert {tls.cert!r} with key {tls.key!r}") from None
    if tls.insecure_skip_verify or tls.pinned_keys:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context
