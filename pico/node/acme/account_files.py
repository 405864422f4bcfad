"""The ACME accounts in a node's state directory, and the keys that must no longer work for them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from urllib.parse import urlsplit

import attrs
import msgspec
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from pico.base.state_files import json_file
from pico.errors import PicoError
from pico.node.acme.messages import (
    DNSRecord,
    derive_account_key,
    dump_key,
    hashed_account,
    make_key,
    persistent_record,
    thumbprint,
)


def load_key(pem: str) -> EllipticCurvePrivateKey:
    """Parse a private key. Raises :class:`PicoError` if it is invalid."""
    try:
        key = load_pem_private_key(pem.encode(), None)
    except (ValueError, UnsupportedAlgorithm):
        key = None
    if not isinstance(key, EllipticCurvePrivateKey):
        raise PicoError("the key of the account cannot be used; delete its file in the accounts directory")
    return key


class RetiredKeys(msgspec.Struct, frozen=True):
    """What is left to do at one CA after ``pico keys retire``.

    :ivar keys: the keys that may still have an account. Each stays until the CA has confirmed that it has none.
    :ivar lost: the URL of a former account whose present key this node does not have; empty if there is none.
    """

    keys: tuple[str, ...] = ()
    lost: str = ""


class SavedAccount(msgspec.Struct, frozen=True):
    """The stored form of an ACME account.

    :ivar url: the account's URL; empty until the account is registered with the CA.
    :ivar issuers: the CA's names for use in DNS records, such as ``letsencrypt.org``.
    :ivar hash_prefix: the prefix of the hashed account URI in DNS records; empty if the records use the plain URL.
    """

    key: str
    url: str = ""
    issuers: tuple[str, ...] = ()
    hash_prefix: str = ""

    @property
    def private_key(self) -> EllipticCurvePrivateKey:
        """The account's parsed private key. Raises :class:`PicoError` if the stored key is invalid."""
        return load_key(self.key)

    def records(self, domain: str, issuers: Sequence[str] = ()) -> Sequence[DNSRecord]:
        """Return the DNS records for ``dns-persist-01``. Creating any one of them is sufficient.

        :param issuers: the issuer names from a challenge; by default the names saved with the account.
        """
        uri = self.url
        if self.hash_prefix:
            uri = hashed_account(self.hash_prefix, domain, thumbprint(self.private_key), self.url)
        return [persistent_record(domain, issuer, uri) for issuer in issuers or self.issuers]


@attrs.frozen
class AccountFiles:
    """Loads and saves ACME accounts.

    :ivar directory: where accounts are stored, or ``None`` if they are not stored.
    :ivar secrets: returns the cluster's present secrets, if it has any. Account keys are derived from the first, so
        nodes with the same secret use the same accounts.
    """

    directory: Path | None
    secrets: Callable[[], Sequence[bytes]] = tuple

    def load(self, authority: str) -> SavedAccount:
        """Return the saved account for a CA, or an unregistered account with a new key.

        :raises PicoError: if the account's file cannot be read or parsed.
        """
        path = self._path(authority)
        if path is not None:
            file = json_file(path, SavedAccount)
            saved = file.load()
            if file.damage:
                raise PicoError(f"cannot read the account in {path}: {file.damage}; delete the file to make a new one")
            if saved is not None:
                return saved
        return SavedAccount(self.next_key(authority))

    def derived_keys(self, authority: str) -> list[str]:
        """Return the key that each of the cluster's secrets gives for a CA."""
        return [dump_key(derive_account_key(secret, authority)).decode() for secret in self.secrets()]

    def next_key(self, authority: str) -> str:
        """Return the key that an account gets now."""
        return next(iter(self.derived_keys(authority)), "") or dump_key(make_key()).decode()

    def retire(self, authorities: Sequence[str]) -> list[Path]:
        """List all keys as retired that do not come from the first secret, and delete the accounts at other CAs.

        :return: the deleted files, whose keys may still work.
        """
        for authority in authorities:
            current, *former = self.derived_keys(authority)
            retired = self.load_retired(authority)
            # The account in use comes first, because only one account can get the new key.
            keys = dict.fromkeys([self.load(authority).key, *retired.keys, *former])
            self.save_retired(authority, RetiredKeys(tuple(key for key in keys if key != current), retired.lost))
        known = {self._path(each, suffix) for each in authorities for suffix in ("json", "retired")}
        others = [path for path in self.directory.glob("accounts/*") if path not in known] if self.directory else []
        for path in others:
            path.unlink()
        return others

    def load_retired(self, authority: str) -> RetiredKeys:
        """:raises PicoError: the file cannot be read right now."""
        path = self._path(authority, "retired")
        stored = json_file(path, RetiredKeys, lambda _: RetiredKeys(lost=authority)).load() if path else None
        return stored or RetiredKeys()

    def save_retired(self, authority: str, retired: RetiredKeys) -> None:
        """:raises PicoError: the file cannot be written."""
        _save(self._path(authority, "retired"), retired)

    def save(self, authority: str, account: SavedAccount) -> None:
        """Save an account. Blocking is acceptable, because the file is small and is written once per CA.

        :raises PicoError: if the file cannot be written.
        """
        _save(self._path(authority), account)

    def _path(self, authority: str, suffix: str = "json") -> Path | None:
        url = urlsplit(authority)
        name = "".join(char if char.isalnum() or char in ".-" else "_" for char in url.netloc + url.path)
        return None if self.directory is None else self.directory / "accounts" / f"{name[:200]}.{suffix}"


def _save(path: Path | None, content: msgspec.Struct) -> None:
    if path is not None:
        try:
            json_file(path, type(content)).update(lambda _: content)
        except OSError as error:
            raise PicoError(f"cannot write {path}: {error.strerror}; check state_dir") from None
