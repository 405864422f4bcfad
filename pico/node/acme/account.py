"""An account at a certificate authority, and the signed requests that it sends (RFC 8555 sections 6 and 7.3)."""

from __future__ import annotations

import re
from collections.abc import Sequence
from email.utils import parsedate_to_datetime
from pathlib import Path
from urllib.parse import urlsplit

import attrs
import msgspec
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.web.http_headers import Headers

from pico import __version__
from pico.base.state_files import json_file
from pico.config.server import ACME
from pico.errors import PicoError
from pico.net.web_client import Document, WebClient
from pico.node.acme.messages import (
    Directory,
    DNSRecord,
    Problem,
    bind_account,
    derive_account_key,
    dump_key,
    hashed_account,
    make_key,
    parse,
    persistent_record,
    sign,
    thumbprint,
)

#: Seconds for one request, its connection included.
_TIMEOUT = 30.0

#: The seconds for which a CA's directory is cached.
_DIRECTORY_AGE = 3600.0

#: The number of attempts for a request whose nonce is rejected. CAs sometimes reject valid nonces.
_NONCE_ATTEMPTS = 10

#: The longest Retry-After from a CA that is honoured, in seconds.
_MAX_RETRY_AFTER = 7 * 86_400.0

#: The link to the terms of service in a header (RFC 8288 section 3).
_TERMS = re.compile(r'<([^<>]*)>[^<]*\brel="?terms-of-service\b')


class CAUnavailable(PicoError):
    """A CA responded with a server error, or with an error that is not an ACME problem document.

    :ivar retry_after: the seconds to wait before trying again; 0 if the CA did not say.
    """

    def __init__(self, reason: str, retry_after: float) -> None:
        super().__init__(reason)
        self.retry_after = retry_after


class Refused(PicoError):
    """A CA refused a request with an ACME problem document.

    :ivar retry_after: the seconds to wait before trying again; 0 if the CA did not say.
    """

    def __init__(self, problem: Problem, retry_after: float = 0, advice: str = "") -> None:
        """:param advice: the next step for the operator, which replaces the problem's generic advice."""
        super().__init__("; ".join(filter(None, (problem.reason, advice or problem.advice))))
        self.problem = problem
        self.retry_after = retry_after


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
        try:
            key = load_pem_private_key(self.key.encode(), None)
        except (ValueError, UnsupportedAlgorithm):
            key = None
        if not isinstance(key, EllipticCurvePrivateKey):
            raise PicoError("the key of the account cannot be used; delete its file in the accounts directory")
        return key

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
    :ivar secret: the cluster secret, which may be empty. Account keys are derived from it, so nodes with the same
        secret use the same accounts.
    """

    directory: Path | None
    secret: bytes = attrs.field(repr=False)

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
        key = derive_account_key(self.secret, authority) if self.secret else make_key()
        return SavedAccount(dump_key(key).decode())

    def save(self, authority: str, account: SavedAccount) -> None:
        """Save an account. Blocking is acceptable, because the file is small and is written once per CA.

        :raises PicoError: if the file cannot be written.
        """
        path = self._path(authority)
        if path is not None:
            try:
                json_file(path, SavedAccount).update(lambda _: account)
            except OSError as error:
                raise PicoError(f"cannot write {path}: {error.strerror}; check state_dir") from None

    def _path(self, authority: str) -> Path | None:
        url = urlsplit(authority)
        name = "".join(char if char.isalnum() or char in ".-" else "_" for char in url.netloc + url.path)
        return None if self.directory is None else self.directory / "accounts" / f"{name[:200]}.json"


class Account:
    """Sends the requests of one account, which is created when it is first needed.

    :ivar authority: the URL of the authority's directory.
    """

    def __init__(
        self, authority: str, config: ACME, files: AccountFiles, client: WebClient, clock: IReactorTime
    ) -> None:
        self.authority = authority
        self._config = config
        self._files = files
        self._client = client
        self._clock = clock
        self._saved = SavedAccount("")
        self._key: EllipticCurvePrivateKey | None = None
        self._nonce = ""
        self._directory: Directory | None = None
        self._directory_until = 0.0

    @property
    def key(self) -> EllipticCurvePrivateKey:
        """The private key.

        :raises PicoError: it cannot be loaded.
        """
        if self._key is None:
            self._saved = self._files.load(self.authority)
            self._key = self._saved.private_key
        return self._key

    async def directory(self) -> Directory:
        """Return the CA's ACME directory, fetching it if the cached copy is too old."""
        if self._directory is None or self._clock.seconds() >= self._directory_until:
            self._directory = parse((await self.get(self.authority)).body, Directory)
            self._directory_until = self._clock.seconds() + _DIRECTORY_AGE
        return self._directory

    async def saved(self) -> SavedAccount:
        """Return the ACME account's key, URL and issuer names, after registering the account with the CA and saving it
        if necessary.
        """
        key = self.key
        directory = await self.directory()
        url = self._saved.url
        if not url:
            payload: dict[str, object] = {"termsOfServiceAgreed": True}
            if self._config.email:
                payload["contact"] = [f"mailto:{self._config.email}"]
            if directory.meta.external_account_required:
                payload["externalAccountBinding"] = self._binding(key, directory.new_account)
            url = (await self._post(directory.new_account, payload, "")).header("location")
        issuers = directory.meta.issuer_domain_names or directory.meta.caa_identities
        account = SavedAccount(self._saved.key, url, issuers, directory.meta.account_hash_prefix)
        if account != self._saved:
            self._files.save(self.authority, account)
            self._saved = account
        return account

    async def get(self, url: str) -> Document:
        """Send an unsigned request.

        :raises PicoError: there is no response, or an error.
        """
        return _checked(await self._request("GET", url))

    async def post(self, url: str, payload: object = None) -> Document:
        """Send a signed request.

        :param payload: the request's payload, or ``None`` to read a resource (POST-as-GET).
        :raises Refused: with the authority's reason.
        :raises CAUnavailable: the authority asks to wait.
        :raises PicoError: there is no response.
        """
        account = await self.saved()
        try:
            return await self._post(url, payload, account.url)
        except Refused as error:
            if error.problem.kind != "accountDoesNotExist":
                raise
        # Test authorities forget accounts.
        self._saved = SavedAccount(self._saved.key)
        return await self._post(url, payload, (await self.saved()).url)

    async def _post(self, url: str, payload: object, account: str) -> Document:
        headers = {"Content-Type": "application/jose+json"}
        for _ in range(_NONCE_ATTEMPTS):
            nonce = self._nonce or await self._new_nonce()
            self._nonce = ""
            document = await self._request("POST", url, headers, sign(self.key, url, nonce, payload, account))
            self._nonce = document.header("replay-nonce")
            try:
                return _checked(document)
            except Refused as error:
                if error.problem.kind != "badNonce":
                    raise
        raise PicoError(f"it rejected {_NONCE_ATTEMPTS} nonces")

    async def _new_nonce(self) -> str:
        document = await self._request("HEAD", (await self.directory()).new_nonce)
        return _checked(document).header("replay-nonce")

    async def _request(
        self, method: str, url: str, headers: dict[str, str] | None = None, body: bytes | None = None
    ) -> Document:
        fields = {"User-Agent": f"pico/{__version__}", **(headers or {})}
        sent = self._client.request(method, url, Headers({name: [value] for name, value in fields.items()}), body)
        return await Deferred.fromCoroutine(sent).addTimeout(_TIMEOUT, self._clock, _timed_out)

    def _binding(self, key: EllipticCurvePrivateKey, url: str) -> dict[str, str]:
        if not (self._config.eab_key_id and self._config.eab_key):
            raise Refused(Problem("externalAccountRequired", "it requires an external account binding"))
        try:
            return bind_account(key, url, self._config.eab_key_id, self._config.eab_key)
        except ValueError as error:
            raise PicoError(str(error)) from None


def retry_after(document: Document) -> float:
    """Return the seconds that a response's Retry-After header asks to wait; 0 if the header is missing or invalid."""
    value = document.header("retry-after")
    try:
        if value.isascii() and value.isdigit():
            seconds = float(value[:10])
        else:
            then, now = (parsedate_to_datetime(text) for text in (value, document.header("date")))
            seconds = (then - now).total_seconds()
    except (ValueError, TypeError, OverflowError):
        return 0
    return min(max(seconds, 0), _MAX_RETRY_AFTER)


def _checked(document: Document) -> Document:
    if document.status < 300:
        return document
    try:
        problem = parse(document.body, Problem)
    except PicoError:
        problem = Problem()
    if document.status >= 500 or not (problem.type or problem.detail):
        detail = f": {problem.reason}" if problem.detail else ""
        raise CAUnavailable(f"it responded with status {document.status}{detail}", retry_after(document))
    terms = _TERMS.search(", ".join(document.headers.getRawHeaders("link", [])))
    raise Refused(msgspec.structs.replace(problem, terms=terms[1] if terms else ""), retry_after(document))


def _timed_out(_: object, seconds: float) -> Document:
    raise PicoError(f"no response within {seconds:g}s")
