"""Verifies the tokens of the requests to one port, using the port's keys or a tenant's own keys."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, MutableMapping
from math import inf
from urllib.parse import unquote, urlsplit

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTCP, IReactorTime
from twisted.logger import Logger
from zope.interface import implementer

from pico.base.bounded import BoundedDict
from pico.base.names import TenantId, authorization_of, tenant_header
from pico.config.auth import Auth, KeySet
from pico.config.text import bare, encode_secret, readings
from pico.errors import ConfigError, RemoteProtocolError, RequestError, TenantNotCovered, Unavailable
from pico.net.web_client import MAX_REDIRECTS, WebClient
from pico.node.grants import EndpointsOf
from pico.node.interfaces import Identity, IVerifier, SeenToken
from pico.node.tokens.key_set import MAX_KEY_SET, FixedKeys, KeySource, PublishedKeys, fetch_key_set, read_key_set
from pico.node.tokens.keys import MIN_SECRET, Key, public_keys, secret_key
from pico.node.tokens.revocations import Revocations
from pico.node.tokens.seen import SeenTokens
from pico.node.tokens.verify import SHARED_RIGHTS, Right, Token, TokenPolicy, UnknownKey, verify_token

#: The maximum number of verified tokens that are cached.
MAX_REMEMBERED = 4096

#: The maximum number of endpoint names, and of characters in each claim, that are kept for ``pico token list``.
_MAX_NAMES = 10
_MAX_CLAIM = 256

#: The advice on sending a token that error messages give, for each right that a port can require.
_HOW = {
    Right.SERVE: "the node requires a token; use --connect.token-file",
    Right.CONNECT: "send the header Authorization: Bearer TOKEN, or the same in x-pico-authorization; "
    "pico forward needs --connect.token-file",
}
_HOW_FOR_OPERATORS = "use --server.token-file, or send the header Authorization: Bearer TOKEN"


def token_in(authorization: bytes, right: Right) -> bytes:
    """Extract the bearer token from the value of an ``Authorization`` header.

    :param right: the right that the port requires, which selects the advice in error messages.
    :raises RemoteProtocolError: with status 401, if the value has no bearer token.
    """
    if not authorization:
        raise RemoteProtocolError(401, "missing authorization", _HOW.get(right, _HOW_FOR_OPERATORS))
    scheme, space, token = authorization.partition(b" ")
    if not space:
        raise RemoteProtocolError(401, "invalid authorization", _HOW.get(right, _HOW_FOR_OPERATORS))
    if scheme.lower() != b"bearer":
        raise RemoteProtocolError(401, "unsupported auth type", _HOW.get(right, _HOW_FOR_OPERATORS))
    return token.strip(b" ")


@implementer(IVerifier)
class TokenVerifier:
    """Accepts requests whose token is valid and grants the required right.

    The result is cached, so a token is verified only once until the keys or the revocations change.
    ``x-pico-authorization`` takes precedence over ``Authorization``, which may be meant for the service.
    """

    def __init__(
        self,
        source: KeySource,
        policy: TokenPolicy,
        right: Right,
        *,
        clock: IReactorTime,
        time_of_day: Callable[[], float],
        seen: SeenTokens | None = None,
    ) -> None:
        """:param right: the right that a token must grant on this port.
        :param time_of_day: returns the seconds since the epoch.
        :param seen: records the accepted tokens.
        """
        self.source = source
        self._policy = policy
        self._revocations = policy.revocations
        self._revocations_version = policy.revocations.version
        self._seen = seen or SeenTokens()
        self._right = right
        self._clock = clock
        self._time_of_day = time_of_day
        #: The keys with which the cached tokens were verified.
        self._keys = source.keys
        #: The cache, oldest entry first. It maps a header value to the identity and its expiry in wall-clock time,
        #: which unlike the reactor's clock advances while the machine is suspended.
        self._known: BoundedDict[bytes, tuple[Identity, float]] = BoundedDict(MAX_REMEMBERED)

    def verify(self, header: Callable[[bytes], bytes]) -> Identity:
        value = authorization_of(header)
        now = self._clock.seconds()
        if now >= self.source.due:
            self.source.refresh()
        if self._keys is not self.source.keys:
            self._use_new_keys()
        if self._revocations_version != self._revocations.version:
            self._revocations_version = self._revocations.version
            self._known.clear()
        identity, end = self._known.get(value, (None, 0.0))
        time_of_day = self._time_of_day()
        if identity is None or now >= identity.expires or time_of_day >= end:
            identity = self._identify(value, now)
        if identity.token is not None:
            identity.token.last_used = time_of_day
        tenant = tenant_header(header)
        if identity.grants is not None:
            return in_tenant(identity, tenant, "pico.tenant of the token does not contain this tenant")
        if tenant and tenant != identity.tenant.encode():
            claim = f"pico.tenant of the token is {identity.tenant!r}" if identity.tenant else "it has no pico.tenant"
            detail = f"{claim}; correct connect.tenant_id (x-pico-tenant-id), or get another token"
            raise RemoteProtocolError(401, "unknown tenant", detail, identity)
        return identity

    def _identify(self, value: bytes, now: float) -> Identity:
        credentials = token_in(value, self._right)
        time_of_day = self._time_of_day()
        token = self._verify(credentials, time_of_day)
        if self._right not in token.rights:
            detail = f"pico.rights does not contain {self._right.value!r}; get a token with this right"
            if token.tenants is not None and self._right not in SHARED_RIGHTS:
                detail = f"a token for several tenants can never {self._right.value}; get a token for this purpose"
            raise RemoteProtocolError(401, "not permitted", detail, token)
        expires = inf if token.expires is None else now + token.expires - time_of_day
        ports = Right.PORTS in token.rights
        seen = self._seen.add(_summary_of(token))
        identity = Identity(
            token.tenant, token.endpoints, expires, value, token.subject, token.id, ports, seen, grants=token.grants
        )
        self._known.put(value, (identity, inf if token.expires is None else token.expires))
        return identity

    def _verify(self, token: bytes, time_of_day: float) -> Token:
        try:
            return verify_token(token, self._keys, self._policy, time_of_day)
        except UnknownKey:
            reading = self.source.refresh()
            if self.source.keys is self._keys:
                if reading or not self._keys:
                    detail = "the issuer's keys are not loaded yet; try again"
                    raise Unavailable("keys not available", detail) from None
                raise
        self._use_new_keys()
        return verify_token(token, self._keys, self._policy, time_of_day)

    def _use_new_keys(self) -> None:
        self._keys = self.source.keys
        self._known.clear()


def in_tenant(identity: Identity, name: bytes, problem: str) -> Identity:
    """Return the identity that the holder of grants has in the tenant that a request names.

    :param problem: what to say if no grant has that tenant.
    :raises TenantNotCovered: the error's ``sender`` is ``identity``.
    """
    tenant = name.decode("utf-8", "surrogateescape")
    grants = identity.grants or ()
    if any(tenant in grant.tenants for grant in grants):
        if len(grants) == 1:
            endpoints = grants[0].endpoints
        else:
            endpoints = EndpointsOf(grants, tenant)
        return attrs.evolve(identity, tenant=TenantId(tenant), endpoints=endpoints)
    if name:
        detail = f"{problem}; correct its name, or get another token"
    else:
        detail = (
            "the token is for several tenants; name one, as in acme/db or db.acme, or in the header x-pico-tenant-id"
        )
    raise TenantNotCovered(401, "unknown tenant", detail, identity)


def _summary_of(token: Token) -> SeenToken:
    """Return the claims that ``pico token list`` shows, shortened so that they need little memory."""
    names = token.endpoints.names if token.endpoints is not None else ("*",)
    endpoints = tuple(name[:_MAX_CLAIM] for name in names[:_MAX_NAMES]) + (("...",) if names[_MAX_NAMES:] else ())
    subject = token.subject[:_MAX_CLAIM]
    token_id = token.id[:_MAX_CLAIM]
    tenants = str(token.tenants or "")[:_MAX_CLAIM]
    return SeenToken(token.tenant, subject, token_id, endpoints, token.issued, token.expires, tenants)


_NEXT_STEP = "name the tenant: --connect.tenant-id, or the header x-pico-tenant-id"


@implementer(IVerifier)
class TenantVerifier:
    """Verifies a token with the keys of the tenant that the request names, falling back to the port's keys.

    Naming a tenant proves nothing by itself: a token that was signed with another tenant's key is refused.
    """

    def __init__(self, tenants: Mapping[TenantId, IVerifier], others: IVerifier | None, right: Right) -> None:
        """:param others: the verifier that uses the port's own keys; ``None`` if the port has no keys."""
        self._tenants = {tenant.encode(): verifier for tenant, verifier in tenants.items()}
        self._others = others
        self._right = right
        #: Tenants' tokens that are known to be signed with one of the port's keys, oldest first. The tenant's own keys
        #: are not tried again for these tokens.
        self._by_others: BoundedDict[bytes, None] = BoundedDict(MAX_REMEMBERED)

    def verify(self, header: Callable[[bytes], bytes]) -> Identity:
        try:
            return self._identify(header)
        except UnknownKey:
            if tenant_header(header):
                raise RemoteProtocolError(
                    401, "invalid token", "no key of the requested tenant has signed it; use a token of this tenant"
                ) from None
            detail = f"no key of this port has signed it; if a tenant's key has, {_NEXT_STEP}"
            raise RemoteProtocolError(401, "invalid token", detail) from None

    def _identify(self, header: Callable[[bytes], bytes]) -> Identity:
        authorization = authorization_of(header)
        own = None if authorization in self._by_others else self._tenants.get(tenant_header(header))
        if own is None:
            if self._others is not None:
                return self._others.verify(header)
            token_in(authorization, self._right)  # Like Piko, complain of a missing token first.
            raise RemoteProtocolError(401, "unknown tenant", _NEXT_STEP)
        try:
            return own.verify(header)
        except RequestError as error:
            return self._verify_by_others(header, authorization, error)

    def _verify_by_others(
        self, header: Callable[[bytes], bytes], authorization: bytes, refusal: RequestError
    ) -> Identity:
        """Verify a token with the port's keys after the tenant's own keys have refused it.

        :param refusal: the error from the tenant's verifier. It is raised if no key of the port signed the token.
        """
        if self._others is None or not authorization:
            raise refusal
        try:
            identity = self._others.verify(header)
        except RequestError as error:
            # Keys that are not loaded yet may verify it later.
            temporary = error.code == 503 and refusal.sender is None
            raise (error if error.sender is not None or temporary else refusal) from None
        self._by_others.put(authorization, None)
        return identity


#: The default cache lifetime and fetch timeout of a key set in seconds, used when the setting is 0.
_MAX_AGE = 3600.0
_TIMEOUT = 10.0

_log = Logger(namespace="auth")


def make_verifiers(
    auth: Auth,
    section: str,
    rights: Iterable[str],
    *,
    reactor: IReactorTCP,
    clock: IReactorTime,
    time_of_day: Callable[[], float],
    issuers: MutableMapping[KeySet, KeySource],
    revoked: Iterable[str] = (),
    tenant: TenantId | None = None,
    revocations: Revocations | None = None,
    seen: SeenTokens | None = None,
) -> list[TokenVerifier]:
    """Create one verifier for each right that a port can require. All of them share the port's keys.

    :param section: the name of the configuration section, such as ``proxy.auth``, for messages.
    :param issuers: a cache of key sources by key set. New sources are added to the cache.
    :param revoked: the IDs and subjects of revoked tokens.
    :param tenant: the tenant that owns the keys; ``None`` if tokens may name any tenant.
    :param revocations: the revoked subjects, which may change while the verifiers are in use.
    :param seen: records the accepted tokens.
    :raises ConfigError: a key cannot be used.
    """
    if auth.jwks.endpoint:
        if auth.keys:
            raise ConfigError(f"{section}.jwks.endpoint: cannot be combined with other keys; remove one of them")
        if auth.jwks not in issuers:
            issuers[auth.jwks] = _published_keys(auth.jwks, section, reactor, clock)
        source = issuers[auth.jwks]
    elif not auth.keys:
        raise ConfigError(f"{section}: has no key, so it cannot verify tokens; set one, or remove the section")
    else:
        source = _fixed_keys(auth, section)
    policy = TokenPolicy(
        auth.audience, auth.issuer, auth.allow_unscoped_tokens, frozenset(revoked), tenant, revocations or Revocations()
    )
    return [
        TokenVerifier(source, policy, Right(right), clock=clock, time_of_day=time_of_day, seen=seen) for right in rights
    ]


def _fixed_keys(auth: Auth, section: str) -> FixedKeys:
    keys: list[Key] = []
    for name, text, make in (
        ("hmac_secret_key", auth.hmac_secret_key, lambda secret: map(secret_key, readings(secret))),
        ("rsa_public_key", auth.rsa_public_key, public_keys),
        ("ecdsa_public_key", auth.ecdsa_public_key, public_keys),
    ):
        if text:
            try:
                keys += make(text)
            except ValueError as error:
                raise ConfigError(f"{section}.{name}: {error}") from None
    keys += map(secret_key, auth.own_keys)
    size = len(encode_secret(bare(auth.hmac_secret_key)))
    if 0 < size < MIN_SECRET:
        _log.warn(
            "{section}.hmac_secret_key has {size} bytes, so it can be guessed from a token; use at least {least}"
            " (openssl rand -hex 32 makes one)",
            section=section,
            size=size,
            least=MIN_SECRET,
        )
    return FixedKeys(keys)


def _published_keys(jwks: KeySet, section: str, reactor: IReactorTCP, clock: IReactorTime) -> PublishedKeys:
    url = jwks.endpoint
    parts = urlsplit(url)
    if parts.scheme == "http":
        _log.warn("{section}.jwks.endpoint has no TLS, so the network can replace the keys; use https", section=section)
    timeout = jwks.timeout or _TIMEOUT
    client = WebClient(reactor, connect_timeout=timeout, max_body=MAX_KEY_SET, max_redirects=MAX_REDIRECTS)

    def read() -> Deferred[bytes]:
        path = unquote(parts.path)
        return Deferred.fromCoroutine(read_key_set(path) if parts.scheme == "file" else fetch_key_set(client, url))

    shown = url.partition("?")[0]
    return PublishedKeys(shown, read, clock=clock, max_age=jwks.cache_ttl or _MAX_AGE, timeout=timeout)
