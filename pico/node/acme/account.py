"""An account at a certificate authority, and the signed requests that it sends (RFC 8555 sections 6 and 7.3)."""

from __future__ import annotations

import re
from collections.abc import Sequence
from email.utils import parsedate_to_datetime

from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from msgspec.structs import replace
from twisted.internet.defer import Deferred, DeferredLock
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.web.http_headers import Headers

from pico import __version__
from pico.config.server import ACME
from pico.errors import PicoError
from pico.net.web_client import Document, WebClient
from pico.node.acme.account_files import AccountFiles, SavedAccount, load_key
from pico.node.acme.messages import (
    AccountStatus,
    CertificateFiles,
    Directory,
    Problem,
    bind_account,
    dump_key,
    key_change,
    make_key,
    parse,
    revocation,
    sign,
)

_log = Logger(namespace="acme")

#: The problems with which CAs refuse a key that has no valid account.
_NO_ACCOUNT = ("accountDoesNotExist", "unauthorized")

#: The number of refused changes of a key after which the account is replaced. Some CAs list that request, and lack it.
_KEY_CHANGE_ATTEMPTS = 3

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
        #: Is held while the account is registered, or gets another key.
        self._changing = DeferredLock()
        self._refused_changes = 0

    @property
    def key(self) -> EllipticCurvePrivateKey:
        """The private key.

        :raises PicoError: it cannot be loaded.
        """
        return self._load()

    def _load(self) -> EllipticCurvePrivateKey:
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
        async with self._changing:
            return await self._registered()

    async def _registered(self) -> SavedAccount:
        self._load()
        directory = await self.directory()
        derived = self._files.derived_keys(self.authority)
        if not self._saved.url and len(derived) > 1:
            # During a rotation, the account that other nodes use has the key of an earlier secret.
            key, url = await self._find_any(derived)
            if url:
                self._use(key, url)
        url = self._saved.url or await self._register(self.key)
        issuers = directory.meta.issuer_domain_names or directory.meta.caa_identities
        account = SavedAccount(self._saved.key, url, issuers, directory.meta.account_hash_prefix)
        if account != self._saved:
            self._files.save(self.authority, account)
            self._saved = account
        return account

    async def _register(self, key: EllipticCurvePrivateKey) -> str:
        directory = await self.directory()
        payload = {"termsOfServiceAgreed": True, **self._contact()}
        if directory.meta.external_account_required:
            payload["externalAccountBinding"] = self._binding(key, directory.new_account)
        return (await self._post(directory.new_account, payload, key)).header("location")

    def _contact(self) -> dict[str, object]:
        return {"contact": [f"mailto:{self._config.email}"]} if self._config.email else {}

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
            return await self._post(url, payload, account.private_key, account.url)
        except Refused as error:
            # A wrong signature has no problem type of its own.
            if error.problem.kind not in (*_NO_ACCOUNT, "malformed"):
                raise
            async with self._changing:
                if error.problem.kind == "accountDoesNotExist":
                    self._use(self._saved.key, "")  # Test authorities forget accounts.
                elif self._saved == account:
                    await self._examine(error)
        account = await self.saved()
        return await self._post(url, payload, account.private_key, account.url)

    async def _examine(self, error: Refused) -> None:
        """Go on with another key if the saved key is the reason for a refusal, and otherwise raise an error."""
        if await self._find(self._saved.key) != self._saved.url:
            await self._recover()
        elif "JWS verification" in error.problem.detail:
            # For some seconds after a change, Let's Encrypt verifies signatures with the former key.
            raise CAUnavailable(error.problem.reason, 0)
        else:
            raise error

    async def revoke(self, files: CertificateFiles) -> None:
        """Revoke a certificate with its own key, which works whichever account has ordered it."""
        url = (await self.directory()).revoke_cert
        if not url:
            raise PicoError("it offers no revocation")
        try:
            await self._post(url, revocation(files.chain), load_key(files.key.decode()))
        except Refused as error:
            if error.problem.kind != "alreadyRevoked":
                raise

    # Changing the key

    async def end_retired_keys(self) -> None:
        """Give the account the key from the present secret, and deactivate any further account of a retired key.

        Each step first asks the CA what is true, so it can be repeated after a lost response, and on every node.
        """
        async with self._changing:
            for key in self._files.load_retired(self.authority).keys:
                if url := await self._find(key):
                    await self._end(key, url)
                self._key = None  # Another process may have changed the file.
                if dump_key(self.key).decode() == key:
                    await self._recover(is_ended=bool(url))
                if self._saved.issuers and not self._saved.url:
                    await self._registered()  # The command prints the DNS record for the new account.
                retired = self._files.load_retired(self.authority)
                others = tuple(each for each in retired.keys if each != key)
                self._files.save_retired(self.authority, replace(retired, keys=others))

    async def has_lost_key(self) -> bool:
        """Return whether the saved key no longer has its account, and in that case go on with another key."""
        async with self._changing:
            self._load()
            is_lost = bool(self._saved.url) and await self._find(self._saved.key) != self._saved.url
            if is_lost:
                await self._recover()
            return is_lost

    async def _end(self, key: str, account: str) -> None:
        old = load_key(key)
        new = self._files.next_key(self.authority)
        successor = await self._find(new)
        if successor == account:
            return  # Another node has just changed the key.
        if not successor:
            if await self._change_key(old, load_key(new), account):
                _log.info("the account {account} has a new key", account=account)
                return
            await self._register(load_key(new))  # If the CA refuses a second account, renewals need the first.
        await self._post(account, {"status": "deactivated"}, old, account)
        _log.info("deactivated the account {account}", account=account)

    async def _change_key(self, old: EllipticCurvePrivateKey, new: EllipticCurvePrivateKey, account: str) -> bool:
        """Change the key of an account, or return false if the CA cannot do that."""
        url = (await self.directory()).key_change
        if not url:
            return False
        try:
            await self._post(url, key_change(old, new, url, account), old, account)
        except (Refused, CAUnavailable) as error:
            if not error.retry_after:
                self._refused_changes += 1
            if self._refused_changes < _KEY_CHANGE_ATTEMPTS:
                raise
            return False
        return True

    async def _recover(self, *, is_ended: bool = False) -> None:
        """Go on with another key, because the saved key no longer has its account.

        :param is_ended: whether this node has just taken the account from that key.
        """
        former = self._saved
        keys = [each for each in self._files.derived_keys(self.authority) if each != former.key]
        key, url = await self._find_any(keys)
        if former.url not in ("", url):
            if not is_ended and await self._exists(former):
                _log.warn("the account {url} has a key that this node lacks, and may still work", url=former.url)
                retired = self._files.load_retired(self.authority)
                self._files.save_retired(self.authority, replace(retired, lost=former.url))
            _log.warn("this node gets a new account; for dns-persist-01, 'pico doctor' then prints the new DNS record")
        # The former key may have leaked, so it gets no new account.
        self._use(key or next(iter(keys), "") or dump_key(make_key()).decode(), url)

    def _use(self, key: str, url: str) -> None:
        account = replace(self._saved, key=key, url=url)
        self._files.save(self.authority, account)
        self._saved = account
        self._key = account.private_key

    async def _find_any(self, keys: Sequence[str]) -> tuple[str, str]:
        """Return the first key that has an account, and the URL of that account; both are empty if no key has one."""
        for key in keys:
            if url := await self._find(key):
                return key, url
        return "", ""

    async def _look_up(self, key: EllipticCurvePrivateKey) -> Document:
        url = (await self.directory()).new_account
        payload = {"onlyReturnExisting": True, **self._contact()}
        try:
            return await self._post(url, payload, key)
        except Refused as error:
            if error.problem.kind != "externalAccountRequired":
                raise
        return await self._post(url, {**payload, "externalAccountBinding": self._binding(key, url)}, key)

    async def _find(self, key: str) -> str:
        """Return the URL of a key's account; empty if the key has no valid account."""
        try:
            document = await self._look_up(load_key(key))
        except Refused as error:
            if error.problem.kind not in _NO_ACCOUNT:
                raise
            return ""
        is_closed = parse(document.body, AccountStatus).status in ("deactivated", "revoked")
        return "" if is_closed else document.header("location")

    async def _exists(self, account: SavedAccount) -> bool:
        """Return whether an account may still work with another key."""
        try:
            await self._post(account.url, None, account.private_key, account.url)
        except Refused as error:
            return error.problem.kind != "accountDoesNotExist" and not re.search(
                "deactivated|not active", error.problem.detail
            )
        return True

    # Requests

    async def _post(self, url: str, payload: object, key: EllipticCurvePrivateKey, account: str = "") -> Document:
        headers = {"Content-Type": "application/jose+json"}
        for _ in range(_NONCE_ATTEMPTS):
            nonce = self._nonce or await self._new_nonce()
            self._nonce = ""
            document = await self._request("POST", url, headers, sign(key, url, nonce, payload, account))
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
    raise Refused(replace(problem, terms=terms[1] if terms else ""), retry_after(document))


def _timed_out(_: object, seconds: float) -> Document:
    raise PicoError(f"no response within {seconds:g}s")
