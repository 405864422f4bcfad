"""The certificates that a node keeps in its state directory, and its history of orders."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from copy import deepcopy
from datetime import datetime
from functools import partial
from hashlib import sha256
from pathlib import Path

import attrs
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509 import load_pem_x509_certificates

from pico.base.state_files import Saver, StateFile, json_file, unavailable
from pico.errors import PicoError
from pico.node.acme.limits import Orders
from pico.node.acme.messages import CertificateFiles

#: Replaces ``*`` in file names. It is unambiguous because certificate names have no underscores.
_WILDCARD = "_wildcard"

_CERTIFICATE = b"-----BEGIN CERTIFICATE-----"

#: The file that stores the order history.
_ORDERS = "orders.json"


@attrs.frozen
class Issued:
    """A certificate that an authority has issued.

    :ivar name: the first name that it is for, which may begin with ``*.``.
    :ivar chain: the leaf certificate and its intermediate certificates. Like ``key``, it is in PEM format.
    """

    name: str
    chain: bytes
    key: bytes = attrs.field(repr=False)
    begins: datetime
    expires: datetime

    @property
    def fingerprint(self) -> str:
        """A hash of the private key, which tells whether a certificate was replaced."""
        return sha256(self.key.strip()).hexdigest()[:32]


def read_issued(name: str, files: CertificateFiles) -> Issued:
    """Parse a certificate. Raise :class:`PicoError` if its chain or key is missing or damaged."""
    try:
        certificate = load_pem_x509_certificates(files.chain)[0]
    except ValueError:
        raise PicoError(f"no certificate for {name} was received") from None
    if files.chain.count(b"-----BEGIN") != files.chain.count(b"-----END CERTIFICATE-----"):
        raise PicoError(f"the chain of the certificate for {name} is incomplete")
    try:
        has_key = load_pem_private_key(files.key, None).public_key() == certificate.public_key()
    except (ValueError, TypeError, UnsupportedAlgorithm):
        has_key = False
    if not has_key:
        raise PicoError(f"the key of the certificate for {name} is missing or damaged")
    return Issued(name, files.chain, files.key, certificate.not_valid_before_utc, certificate.not_valid_after_utc)


def _decode_issued(name: str, data: bytes) -> Issued:
    key, begin, chain = data.partition(_CERTIFICATE)
    return read_issued(name, CertificateFiles(begin + chain, key))


def _encode_issued(issued: Issued) -> bytes:
    return issued.key.rstrip() + b"\n" + issued.chain


def _unique_name(issued: Issued) -> str:
    return f"{issued.fingerprint[:8]}.{issued.name}"


class CertificateStore:
    """Keeps each certificate with its key in one file, so that they always belong together."""

    def __init__(self, directory: Path, saver: Saver) -> None:
        self._directory = directory
        self._saver = saver
        self._orders = json_file(directory / _ORDERS, Orders)

    def load(self) -> Iterator[Issued]:
        """Load all stored certificates. Damaged files are logged and skipped.

        :raises pico.errors.StateUnavailable: a file cannot be read right now.
        """
        try:
            names = os.listdir(self._directory)
        except (FileNotFoundError, NotADirectoryError):
            return
        except OSError as error:
            raise unavailable(self._directory, error) from None
        stored = (name.removesuffix(".pem").replace(_WILDCARD, "*") for name in sorted(names) if name.endswith(".pem"))
        yield from filter(None, (self._file(name).load() for name in stored))

    def save(self, issued: Issued) -> None:
        self._saver.save(self._file(issued.name), issued, "a restart makes this node order the certificate again")

    def remove(self, name: str) -> None:
        with suppress(OSError):
            self._file(name).path.unlink()

    def load_replaced(self) -> Iterator[Issued]:
        """Load the certificates that others have replaced. They stay while they are valid, so they can be revoked."""
        return (attrs.evolve(each, name=each.name.partition(".")[2]) for each in self._replaced().load())

    def save_replaced(self, issued: Issued) -> None:
        file = self._replaced()._file(_unique_name(issued))
        self._saver.save(file, issued, "after a restart, this node cannot revoke that certificate")

    def remove_replaced(self, issued: Issued) -> None:
        self._replaced().remove(_unique_name(issued))

    def _replaced(self) -> CertificateStore:
        return CertificateStore(self._directory / "replaced", self._saver)

    def load_orders(self) -> Orders:
        """Load the order history, so that the rate limits also hold for a node that restarts often."""
        return deepcopy(self._orders.load()) or Orders()

    def save_orders(self, orders: Orders) -> None:
        # The caller goes on changing its object.
        self._saver.save(self._orders, deepcopy(orders), "a restart makes this node forget its recent orders")

    def _file(self, name: str) -> StateFile[Issued]:
        path = self._directory / f"{name.replace('*', _WILDCARD)}.pem"
        return StateFile(path, partial(_decode_issued, name), _encode_issued)
