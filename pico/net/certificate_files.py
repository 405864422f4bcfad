"""Reads certificate and private key files. Errors explain why a file is unusable and how to repair it."""

from __future__ import annotations

import functools
import shlex
import warnings
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Literal

import attrs
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import load_der_private_key, load_pem_private_key
from cryptography.x509 import (
    AuthorityInformationAccess,
    Certificate,
    ExtensionNotFound,
    Name,
    UniformResourceIdentifier,
    load_der_x509_certificate,
    load_pem_x509_certificates,
)
from cryptography.x509.oid import AuthorityInformationAccessOID
from OpenSSL.SSL import Context, Error

from pico.errors import ConfigError
from pico.net.blocking_tls import default_context

#: The maximum number of characters of an issuer's name in a message.
_MAX_SHOWN = 100

#: How a PKCS#12 file begins (RFC 7292 section 4): a sequence whose first item is the version, 3.
_PKCS12 = b"\x02\x01\x03"


@attrs.frozen
class KeyPair:
    """A certificate and its private key.

    :ivar chain: the certificate, followed by its intermediate certificates.
    """

    chain: Sequence[Certificate]
    key: PrivateKeyTypes

    def use_in(self, context: Context) -> None:
        """Present the certificate in connections of a context.

        :raises OpenSSL.SSL.Error: OpenSSL refuses it, for example because its key is too short.
        """
        context.use_certificate(self.chain[0])
        for each in self.chain[1:]:
            context.add_extra_chain_cert(each)
        context.use_privatekey(self.key)  # type: ignore[arg-type]  # any type that OpenSSL can sign with


def read_certificates(path: str, setting: str) -> list[Certificate]:
    """Read all certificates from a PEM file.

    :param setting: the setting that names the file, for error messages.
    :raises ConfigError: the file cannot be read or contains no certificate.
    """
    data = _read(path, setting)
    try:
        return load_pem_x509_certificates(data)
    except ValueError:
        raise ConfigError(f"{setting}: {path} {_explain_format(data, path, key=False)}") from None


def read_key_pair(cert: str, key: str, setting: str) -> KeyPair:
    """Read a certificate and its private key.

    :param setting: the section that names the files, for messages.
    :raises ConfigError: one of them cannot be used.
    """
    for name, path in (("cert", cert), ("key", key)):
        if not path:
            raise ConfigError(f"{setting}.{name}: missing; a certificate and its private key need each other")
    chain = read_certificates(cert, f"{setting}.cert")
    data = _read(key, f"{setting}.key")
    try:
        private = load_pem_private_key(data, None)
        owners = [each.public_key() == private.public_key() for each in chain]
    except TypeError:
        command = _openssl("pkey -in", key, "-out", _beside(key, "plain.key"))
        raise ConfigError(f"{setting}.key: {key} is protected by a password; remove it: {command}") from None
    except (ValueError, UnsupportedAlgorithm):
        raise ConfigError(f"{setting}.key: {key} {_explain_format(data, key, key=True)}") from None
    if owners[0]:
        return KeyPair(chain, private)
    if any(owners):
        command = _openssl("pkcs12 -export -passout pass: -in", cert, "-inkey", key)
        command += " | " + _openssl("pkcs12 -nokeys -passin pass: -out", _beside(cert, "ordered.pem"))
        raise ConfigError(
            f"{setting}.cert: {cert} begins with another certificate than that of {key}; put that first: {command}"
        )
    raise ConfigError(
        f"{setting}.key: {key} is not the private key of {cert}; the right one prints the same with "
        f"{_openssl('pkey -pubout -in', key)} as {_openssl('x509 -noout -pubkey -in', cert)}"
    )


def explain_gap(chain: Sequence[Certificate], path: str, authorities: str = "") -> tuple[str, str] | None:
    """Check that a chain has the intermediate certificate that clients need in order to verify it.

    :param path: the file that the chain was read from, for the advice.
    :param authorities: a file of CA certificates that clients trust in addition to this system's CAs.
    :return: the problem and the advice; ``None`` if there is no problem, or if the issuer's name cannot be parsed.
    """
    issuer = name_in(chain[0], "issuer")
    subjects = [name_in(each, "subject") for each in chain]
    if issuer is None or issuer in subjects[:2]:
        return None
    if issuer in subjects:
        return f"{path} has its certificates in the wrong order", "put each one before that of its issuer"
    known = read_certificates(authorities, "authorities") if authorities else ()
    if issuer.public_bytes() in _known_authorities() or issuer in [name_in(each, "subject") for each in known]:
        return None
    name = printable(issuer)
    problem = f"{path} lacks the certificate of its issuer, {name}; clients that do not know it refuse to connect"
    url = _issuer_url(chain[0])
    source = f"curl -s {shlex.quote(url)} | openssl x509 -inform der" if url else "openssl x509 -in ISSUER.pem"
    return problem, f"append it: {source} >> {shlex.quote(path)}"


def name_in(certificate: Certificate | bytes, part: Literal["issuer", "subject"]) -> Name | None:
    """Return the issuer or subject name of a certificate, which may be given as DER bytes.

    :return: ``None`` if the name cannot be parsed. Old CAs use string types that only OpenSSL accepts.
    """
    try:
        found = load_der_x509_certificate(certificate) if isinstance(certificate, bytes) else certificate
        return found.issuer if part == "issuer" else found.subject
    except ValueError:
        return None


def printable(name: Name | None) -> str:
    """Format a certificate's subject or issuer name as in RFC 4514, truncated and without unprintable characters."""
    text = name.rfc4514_string() if name is not None else "(unreadable)"
    return "".join(char if char.isprintable() else " " for char in text[:_MAX_SHOWN]) or "(empty)"


def reason_of(error: Error | ValueError) -> str:
    """Return why a certificate cannot be used."""
    if isinstance(error, Error) and error.args and error.args[0]:
        return str(error.args[0][-1][-1])
    return str(error) or "OpenSSL gives no reason"


def _read(path: str, setting: str) -> bytes:
    try:
        return Path(path).read_bytes()
    except OSError as error:
        raise ConfigError(f"{setting}: cannot read {path}: {error.strerror}") from None


def _explain_format(data: bytes, path: str, *, key: bool) -> str:
    """Describe what a file contains instead of a PEM certificate or private key, and how to convert it."""
    what, command = ("private key", "pkey") if key else ("certificate", "x509")
    better = _beside(path, "key" if key else "pem")
    if data[:1] == b"\x30" and _PKCS12 in data[:8]:
        part = "-nocerts -nodes" if key else "-nokeys"
        return f"is in PKCS#12 format; convert it: {_openssl(f'pkcs12 {part} -in', path, '-out', better)}"
    if b"-----BEGIN PKCS7-----" in data and not key:
        return f"is in PKCS#7 format; convert it: {_openssl('pkcs7 -print_certs -in', path, '-out', better)}"
    try:
        if key:
            load_der_private_key(data, None)
        else:
            load_der_x509_certificate(data)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        return f"has no {what} in PEM format"
    return f"is in DER format; convert it: {_openssl(f'{command} -inform der -in', path, '-out', better)}"


def _openssl(*words: str) -> str:
    """Format an ``openssl`` command line. Every second argument is a path, and is shell-quoted."""
    return " ".join(["openssl", *(shlex.quote(word) if at % 2 else word for at, word in enumerate(words))])


def _beside(path: str, ending: str) -> str:
    """Return the name for a converted copy of a file, so that a suggested command does not overwrite the original."""
    new = Path(path).with_suffix(f".{ending}")
    return f"{path}.{ending}" if new.exists() else str(new)


def _issuer_url(certificate: Certificate) -> str:
    """Return the URL of the issuer's certificate (RFC 5280 section 4.2.2.1), or an empty string."""
    try:
        access = certificate.extensions.get_extension_for_class(AuthorityInformationAccess).value
    except (ExtensionNotFound, ValueError):
        return ""
    for each in access:
        location = each.access_location
        if each.access_method == AuthorityInformationAccessOID.CA_ISSUERS and isinstance(
            location, UniformResourceIdentifier
        ):
            return location.value
    return ""


@functools.cache
def _known_authorities() -> frozenset[bytes]:
    """Return the DER-encoded subject names of the CAs that this system trusts."""
    names: set[bytes] = set()
    with warnings.catch_warnings():
        # Some old authorities have a serial number of 0, which cryptography does not like.
        warnings.simplefilter("ignore")
        for each in default_context().get_ca_certs(binary_form=True):
            with suppress(ValueError):
                names.add(load_der_x509_certificate(each).subject.public_bytes())
    return frozenset(names)
