"""The identity provider interface, and its OpenID Connect implementation (authorization code flow with PKCE)."""

from __future__ import annotations

from abc import abstractmethod
from base64 import b64encode
from collections.abc import Callable, Mapping
from math import inf
from typing import Final, TypeVar
from urllib.parse import quote_plus, urlencode, urlsplit

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.web.http_headers import Headers

from pico.access.authenticators.login_accounts import Person
from pico.config.login import Login
from pico.errors import PicoError, RemoteProtocolError
from pico.net.waiters import Waiters, background
from pico.net.web_client import Document, WebClient
from pico.node.login.addresses import address_problem, is_google_or_entra
from pico.node.login.claims import LoginFailed, check_claims, make_person, merge_claims, parse_claims
from pico.node.login.flow import PendingLogin
from pico.node.login.groups import find_claim, groups_problem, spelling_problem
from pico.node.tokens.key_set import PublishedKeys, fetch_key_set
from pico.node.tokens.verify import UnknownKey, verify_signature
from pico.wire.jwt import read_token

_log: Final = Logger(namespace="login")

#: The timeout in seconds for each request to the provider.
TIMEOUT: Final = 10.0

#: Seconds for which the provider's metadata and keys are cached, and seconds before a failed fetch is retried.
MAX_AGE: Final = 3600.0
RETRY: Final = 5.0

#: The maximum size of an ID token in bytes. A token that lists all of a person's groups may be large.
MAX_ID_TOKEN: Final = 65_536

T = TypeVar("T")


class IdentityProvider:
    """The base class of the services at which visitors log in.

    :ivar name: the provider's name, as shown to visitors and in the log.
    """

    name: str

    @abstractmethod
    async def login_url(self, login: PendingLogin, state: str) -> str:
        """Return the URL at which a person logs in.

        :raises PicoError: the provider cannot be reached.
        """

    @abstractmethod
    async def identify(self, login: PendingLogin, code: str, issuer: str) -> Person:
        """Redeem an authorization code, and return the person who has logged in.

        :param code: the authorization code from the provider's callback.
        :param issuer: the ``iss`` parameter of the callback; empty if the provider sent none.
        :raises PicoError: the provider cannot be reached, or its response cannot be used.
        """

    async def identify_with_token(self, login: PendingLogin, code: str, issuer: str) -> tuple[Person, str]:
        """Do what :meth:`identify` does, and also return the ID token if a logout will need it."""
        return await self.identify(login, code, issuer), ""

    async def logout_url(self, id_token: str = "") -> str:
        """Return the URL at which a person logs out of the provider; empty if there is none."""
        return ""


class Metadata(msgspec.Struct, frozen=True):
    """A provider's discovery document (OpenID Connect Discovery section 3)."""

    issuer: str
    authorization_endpoint: str
    token_endpoint: str
    jwks_uri: str
    userinfo_endpoint: str = ""
    end_session_endpoint: str = ""
    token_endpoint_auth_methods_supported: list[str] = []
    authorization_response_iss_parameter_supported: bool = False


class _Tokens(msgspec.Struct, frozen=True):
    id_token: str
    access_token: str = ""


class OpenIDProvider(IdentityProvider):
    """An OpenID Connect provider whose endpoints are found through discovery."""

    def __init__(
        self,
        config: Login,
        callback: str,
        client: WebClient,
        *,
        clock: IReactorTime,
        time_of_day: Callable[[], float],
    ) -> None:
        """:param callback: the URL to which the provider redirects browsers after a login."""
        self.name = urlsplit(config.issuer).netloc
        self._callback = callback
        self._client = client
        self._clock = clock
        self._config = config
        self._time_of_day = time_of_day
        self._metadata: Metadata | None = None
        self._keys: PublishedKeys | None = None
        self._due = -inf
        self._loaded: Waiters[None] = Waiters()
        self._problem = ""

    async def login_url(self, login: PendingLogin, state: str) -> str:
        metadata = await self._discover()
        # Most providers ignore select_account, and would log the same person in again without a question.
        prompt = "select_account" if is_google_or_entra(metadata.issuer) else "login"
        parameters = {
            "response_type": "code",
            "client_id": self._config.client_id,
            "redirect_uri": self._callback,
            "scope": " ".join(dict.fromkeys(["openid", "email", *self._config.scopes])),
            "state": state,
            "nonce": login.nonce,
            "code_challenge": login.challenge,
            "code_challenge_method": "S256",
            **({"prompt": prompt} if login.note.again else {}),
        }
        return with_parameters(metadata.authorization_endpoint, parameters)

    async def identify(self, login: PendingLogin, code: str, issuer: str) -> Person:
        return (await self.identify_with_token(login, code, issuer))[0]

    async def identify_with_token(self, login: PendingLogin, code: str, issuer: str) -> tuple[Person, str]:
        config = self._config
        metadata = await self._discover()
        must_name_issuer = issuer or metadata.authorization_response_iss_parameter_supported
        if must_name_issuer and issuer != metadata.issuer:
            raise LoginFailed(f"the answer is from {issuer!r}, not from {metadata.issuer!r} (iss)")
        tokens = await self._exchange(metadata, login, code)
        claims = parse_claims(await self._verify(tokens.id_token.encode("utf-8", "replace")))
        check_claims(claims, metadata.issuer, config.client_id, login.nonce, self._time_of_day())
        wanted = {"email", "email_verified", *([config.groups_claim] if login.note.groups else [])}
        if (
            any(find_claim(claims, name) is None for name in wanted)
            and metadata.userinfo_endpoint
            and tokens.access_token
        ):
            claims = merge_claims(claims, await self._userinfo(metadata.userinfo_endpoint, tokens.access_token))
        return self._person(claims, login), tokens.id_token if metadata.end_session_endpoint else ""

    def _person(self, claims: Mapping[str, object], login: PendingLogin) -> Person:
        """Return the person that the claims describe, and log any problems with the groups or the email address."""
        config = self._config
        login_state = login.note
        claim = config.groups_claim
        if login_state.groups and (
            problem := groups_problem(claims, claim) or spelling_problem(claims, claim, login_state.groups)
        ):
            _log.warn("{host}: no group: rule can let this visitor in: {reason}", host=login_state.host, reason=problem)
        person = make_person(
            claims, config.issuer, config.groups_claim, login_state.groups, config.trusted_email_domains
        )
        if not person.email:
            problem = address_problem(claims, config.issuer, config.trusted_email_domains)
            _log.info(
                "{host}: only group: rules can let this visitor in: {reason}", host=login_state.host, reason=problem
            )
        return person

    async def logout_url(self, id_token: str = "") -> str:
        try:
            url = (await self._discover()).end_session_endpoint
        except PicoError:
            return ""
        parameters = {"client_id": self._config.client_id}
        if id_token:
            # Providers may refuse a redirect without the token (OpenID Connect RP-Initiated Logout section 2).
            parameters.update(id_token_hint=id_token, post_logout_redirect_uri=self._callback)
        return with_parameters(url, parameters) if url else ""

    async def _userinfo(self, url: str, access_token: str) -> Mapping[str, object]:
        """Fetch the claims from the userinfo endpoint. If that fails, log the reason and return no claims."""
        try:
            document = await self._request("GET", url, Headers({"Authorization": [f"Bearer {access_token}"]}))
            if document.status != 200:
                raise PicoError(f"it responded with status {document.status}")
            return parse_claims(document.body)
        except PicoError as error:
            _log.warn("{url} cannot be used, so only the ID token counts: {reason}", url=url, reason=str(error))
            return {}

    async def _discover(self) -> Metadata:
        """Return the provider's metadata, refreshing it when it is stale. If that fails, the old copy stays valid."""
        if self._clock.seconds() >= self._due:
            self._due = inf
            background(Deferred.fromCoroutine(self._load()), _log, "reading the provider's metadata")
        if self._metadata is None and self._due == inf:
            await self._loaded.wait()
        if self._metadata is None:
            raise PicoError(f"{self._config.issuer} cannot be used: {self._problem}")
        return self._metadata

    async def _load(self) -> None:
        age = RETRY
        try:
            self._use(await self._read_metadata())
            age = MAX_AGE
        except PicoError as error:
            self._problem = str(error)
        finally:
            self._due = self._clock.seconds() + age
            self._loaded.notify(None)

    async def _read_metadata(self) -> Metadata:
        issuer = self._config.issuer
        document = await self._request("GET", issuer.rstrip("/") + "/.well-known/openid-configuration")
        if document.status != 200:
            raise PicoError(f"it is no OpenID provider: its metadata have status {document.status}")
        metadata = decode(document, Metadata)
        if "{tenantid}" in metadata.issuer:
            raise PicoError(
                "it stands for all tenants of Microsoft Entra; set login.issuer to that of your own tenant, "
                "https://login.microsoftonline.com/TENANT_ID/v2.0"
            )
        if metadata.issuer != issuer:
            raise PicoError(f"it calls itself {metadata.issuer!r}; write login.issuer like that")
        urls = (metadata.authorization_endpoint, metadata.token_endpoint, metadata.jwks_uri, metadata.userinfo_endpoint)
        if issuer.startswith("https:") and not all(url.startswith("https:") for url in urls if url):
            raise PicoError("its metadata have URLs without TLS")
        return metadata

    def _use(self, metadata: Metadata) -> None:
        if self._metadata is None or metadata.jwks_uri != self._metadata.jwks_uri:
            url = metadata.jwks_uri
            self._keys = PublishedKeys(
                url,
                lambda: Deferred.fromCoroutine(fetch_key_set(self._client, url)),
                clock=self._clock,
                max_age=MAX_AGE,
                timeout=TIMEOUT,
            )
        self._metadata = metadata

    async def _exchange(self, metadata: Metadata, login: PendingLogin, code: str) -> _Tokens:
        """Exchange the code for tokens (RFC 6749 section 4.1.3)."""
        config = self._config
        methods = metadata.token_endpoint_auth_methods_supported
        fields = {
            "grant_type": "authorization_code",
            "code": code,
            "redirect_uri": self._callback,
            "code_verifier": login.verifier,
        }
        headers = {}
        if config.client_secret and (not methods or "client_secret_basic" in methods):
            pair = f"{quote_plus(config.client_id)}:{quote_plus(config.client_secret)}"
            headers["Authorization"] = [f"Basic {b64encode(pair.encode()).decode()}"]
        else:
            fields["client_id"] = config.client_id
            if config.client_secret:
                fields["client_secret"] = config.client_secret
        document = await self._request("POST", metadata.token_endpoint, Headers(headers), fields)
        if document.status != 200:
            raise LoginFailed(f"{self.name} refuses the code: {describe_refusal(document)}")
        return decode(document, _Tokens)

    async def _verify(self, token: bytes) -> bytes:
        """Verify the signature of an ID token, and return its payload."""
        assert self._keys is not None
        algorithm = _algorithm_of(token)
        if algorithm in ("HS256", "HS384", "HS512"):
            raise LoginFailed(
                f"the ID token is signed with the client secret ({algorithm}), which is not supported; choose an RSA "
                "or EC signing key for this client at the provider (in authentik: the provider's Signing Key)"
            )
        if self._clock.seconds() >= self._keys.due:
            await self._keys.when_loaded()
        try:
            try:
                return verify_signature(token, self._keys.keys, MAX_ID_TOKEN)
            except UnknownKey:
                await self._keys.when_loaded()
                return verify_signature(token, self._keys.keys, MAX_ID_TOKEN)
        except RemoteProtocolError as error:
            raise LoginFailed(f"the ID token cannot be verified: {error.detail or error.reason}") from None

    async def _request(
        self, method: str, url: str, headers: Headers | None = None, fields: Mapping[str, str] | None = None
    ) -> Document:
        return await send(self._client, self._clock, method, url, headers, fields)


def _algorithm_of(token: bytes) -> object:
    """Return the algorithm that the header of a token names, without verifying the token; ``None`` if malformed."""
    try:
        header = read_token(token)["header"]
    except RemoteProtocolError:
        return None
    return header.get("alg") if isinstance(header, dict) else None


async def send(
    client: WebClient,
    clock: IReactorTime,
    method: str,
    url: str,
    headers: Headers | None = None,
    fields: Mapping[str, str] | None = None,
) -> Document:
    """Send a request to a provider, asking for a JSON response.

    :param fields: the form fields to send as the body.
    :raises PicoError: the provider does not respond in time.
    """
    headers = headers or Headers()
    headers.setRawHeaders("Accept", ["application/json"])
    if fields is not None:
        headers.setRawHeaders("Content-Type", ["application/x-www-form-urlencoded"])
    body = urlencode(fields).encode("ascii") if fields is not None else None

    def timed_out(_: object, seconds: float) -> Document:
        raise PicoError(f"{urlsplit(url).netloc} did not answer within {seconds:g}s")

    return await Deferred.fromCoroutine(client.request(method, url, headers, body)).addTimeout(
        TIMEOUT, clock, timed_out
    )


def with_parameters(url: str, parameters: Mapping[str, str]) -> str:
    """Append query parameters to a URL, which may already have a query string."""
    return f"{url}{'&' if '?' in url else '?'}{urlencode(parameters)}"


def describe_refusal(document: Document) -> str:
    """Return the ``error`` and ``error_description`` of an OAuth error response (RFC 6749 section 5.2), or else its
    HTTP status. The result never contains a secret.
    """
    try:
        found = msgspec.json.decode(document.body, type=dict[str, object])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        found = {}
    texts = [str(found[name])[:200] for name in ("error", "error_description") if found.get(name)]
    return ": ".join(texts) or f"status {document.status}"


def decode(document: Document, content: type[T]) -> T:
    """Decode the JSON body of an identity provider's response as the type ``content``.

    :raises PicoError: the body is not JSON of that type.
    """
    try:
        return msgspec.json.decode(document.body, type=content)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise PicoError(f"its answer is malformed: {error}") from None
