"""Verifies a token and reads what it grants (RFC 7519).

The signature is checked first, so only tokens from the issuer get detailed error messages. PyJWT's algorithms verify
the signature. The rest is done here, because PyJWT reads the system clock and takes a millisecond to parse a large
token, which anyone can send. RFC 8725 describes the attacks that these checks prevent.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Iterable, Sequence

import attrs
import msgspec
from jwt import get_algorithm_by_name

from pico.base.log.text import expression_of
from pico.base.names import DEFAULT_TENANT, TENANT_RULE, TenantId, is_tenant
from pico.config.text import format_duration
from pico.errors import RemoteProtocolError, TokenExpired, TokenRevoked
from pico.node.grants import Grant, Tenants
from pico.node.tokens.keys import ED25519_ALGORITHMS, Key
from pico.node.tokens.revocations import Revocations, Subject
from pico.wire.jwt import decode_segment

#: The maximum size of a token in bytes. Larger tokens are refused without being parsed.
MAX_TOKEN = 8192

_ROOT = re.compile("https?://[^/?#]+/")

#: How far an issuer's clock may be ahead, in seconds.
LEEWAY = 30.0


class Right(enum.Enum):
    """A permission that a token can grant. The values are the names used in the claim ``pico.rights``."""

    SERVE = "serve"
    CONNECT = "connect"
    STATUS = "status"
    OPERATE = "operate"
    #: Allows an agent to be assigned public TCP or UDP ports for its endpoints. The agent also needs SERVE.
    PORTS = "ports"
    #: Allows inviting, changing and removing the agents of the fleet.
    FLEET = "fleet"
    #: Allows opening, closing and checking the services of managed agents.
    EXPOSE = "expose"
    #: Allows starting and steering the rollouts that update agents.
    UPDATE = "update"


#: The rights of a token that has no ``pico.rights`` claim, as in Piko.
DEFAULT_RIGHTS = frozenset({Right.SERVE, Right.CONNECT})

#: The rights that staff and tokens for several tenants can have. They never serve an endpoint or operate a node.
SHARED_RIGHTS = frozenset(Right) - {Right.SERVE, Right.OPERATE}


class UnknownKey(RemoteProtocolError):
    """A token was signed with a key that is not known, possibly a new one."""


class Endpoints:
    """The endpoints that a token permits: exact names, and patterns such as ``customer1-*``, in which ``*`` matches any
    text.
    """

    def __init__(self, names: Iterable[str]) -> None:
        self.names = tuple(names)
        self._exact = frozenset(self.names)
        patterns = [expression_of(name) for name in self.names if "*" in name]
        self._pattern = re.compile("|".join(patterns), re.DOTALL) if patterns else None

    def __contains__(self, endpoint: object) -> bool:
        return endpoint in self._exact or (
            self._pattern is not None and isinstance(endpoint, str) and self._pattern.fullmatch(endpoint) is not None
        )


@attrs.frozen
class Token:
    """The claims of a valid token.

    :ivar endpoints: the endpoints that the holder may serve or connect to; ``None`` for all endpoints of the tenant.
    :ivar expires: the expiry in seconds since the epoch; ``None`` if the token never expires.
    :ivar issued: when the token was issued, in seconds since the epoch; ``None`` if the token does not say.
    :ivar tenants: ``None`` unless the token is for several tenants. It then belongs to none, so ``tenant`` is empty.
    """

    subject: str
    tenant: TenantId
    endpoints: Endpoints | None
    rights: frozenset[Right]
    expires: float | None
    id: str
    issued: float | None = None
    tenants: Tenants | None = None

    @property
    def grants(self) -> Sequence[Grant] | None:
        """What a token for several tenants permits; ``None`` for any other token."""
        rights = frozenset(right.value for right in self.rights)
        return None if self.tenants is None else (Grant(self.tenants, self.endpoints, rights),)


@attrs.frozen
class TokenPolicy:
    """The requirements that a port imposes on tokens.

    :ivar audience: the required ``aud`` claim; empty to accept any audience.
    :ivar issuer: the required ``iss`` claim; empty to accept any issuer.
    :ivar allow_unscoped: whether, as in Piko, a token that lists no endpoints grants all endpoints, and a token that
        lists no rights also allows reading the status.
    :ivar revoked: the IDs and subjects of revoked tokens.
    :ivar tenant: the only tenant that tokens may name, and the default for tokens that name none; ``None`` to accept
        any tenant. This is needed because the owner of a tenant's key can sign any claim.
    :ivar revocations: the subjects that operators have revoked while nodes were running.
    """

    audience: str = ""
    issuer: str = ""
    allow_unscoped: bool = False
    revoked: frozenset[str] = frozenset()
    tenant: TenantId | None = None
    revocations: Revocations = attrs.field(factory=Revocations, eq=False)


class _Header(msgspec.Struct, frozen=True):
    alg: str
    kid: str | None = None
    crit: object = None
    b64: object = None


class _AllTenants(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    all: bool


class _Grant(msgspec.Struct, frozen=True):
    endpoints: list[str] | None = None
    tenant: str | list[str] | _AllTenants = DEFAULT_TENANT
    rights: list[str] | None = None


class _PikoGrant(msgspec.Struct, frozen=True):
    endpoints: list[str] | None = None


class _Claims(msgspec.Struct, frozen=True):
    sub: str | None = None
    jti: str | None = None
    iss: str | None = None
    aud: str | list[str] | None = None
    exp: float | None = None
    nbf: float | None = None
    iat: float | None = None
    pico: _Grant = _Grant()
    piko: _PikoGrant = _PikoGrant()


def verify_token(token: bytes, keys: Sequence[Key], policy: TokenPolicy, now: float) -> Token:
    """Verify a token's signature and claims, and return what the token grants.

    :param now: the current time in seconds since the epoch.
    :raises RemoteProtocolError: with status 401. The detail names the invalid claim and the next step.
    """
    payload = verify_signature(token, keys)
    try:
        claims = msgspec.json.decode(payload, type=_Claims)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise RemoteProtocolError(401, "invalid token", f"its claims are malformed: {error}") from None
    found = _token_of(claims, policy)
    try:
        _check_origin(claims, policy)
        # Connections may outlive the expiry of their token, so a revocation must be reported first.
        _check_revocation(found, policy)
        _check_time(claims, now)
        _check_tenant(claims.pico.tenant, policy)
    except RemoteProtocolError as error:
        error.sender = found
        raise
    return found


def _token_of(claims: _Claims, policy: TokenPolicy) -> Token:
    names = claims.pico.endpoints
    if names is None:
        # In Piko, an empty list is the same as none.
        names = claims.piko.endpoints or None
    if names is None and not policy.allow_unscoped:
        names = []
    rights = DEFAULT_RIGHTS | {Right.STATUS} if policy.allow_unscoped else DEFAULT_RIGHTS
    tenant = claims.pico.tenant
    tenants = None
    if claims.pico.rights is not None:
        rights = frozenset(right for right in Right if right.value in claims.pico.rights)
    elif not isinstance(tenant, str):
        rights = DEFAULT_RIGHTS
    if not isinstance(tenant, str):
        if isinstance(tenant, list):
            tenants = Tenants(frozenset(tenant))
        elif tenant.all:
            tenants = Tenants(None)
        else:
            tenants = Tenants(frozenset())
        tenant = DEFAULT_TENANT
        rights = rights & SHARED_RIGHTS
    return Token(
        subject=claims.sub or "",
        tenant=TenantId(tenant) if policy.tenant is None else policy.tenant,
        endpoints=Endpoints(names) if names is not None else None,
        rights=rights,
        expires=claims.exp,
        id=claims.jti or "",
        issued=claims.iat,
        tenants=tenants,
    )


def verify_signature(token: bytes, keys: Sequence[Key], most: int = MAX_TOKEN) -> bytes:
    """Verify that a token was signed with one of the keys, and return its payload.

    Anyone can send a token, so as little work as possible is done before the signature is verified.

    :param most: the maximum size of the token in bytes.
    :raises RemoteProtocolError: with status 401, if the token is malformed or none of the keys signed it.
    """
    if len(token) > most:
        raise RemoteProtocolError(401, "invalid token", f"it has {len(token)} bytes; must have at most {most}")
    signed, _, signature = token.rpartition(b".")
    try:
        first, payload = signed.split(b".")
        header = msgspec.json.decode(decode_segment(first), type=_Header)
        proof = decode_segment(signature)
    except msgspec.ValidationError as error:
        raise RemoteProtocolError(401, "invalid token", f"its header is malformed: {error}") from None
    except (msgspec.MsgspecError, ValueError, RecursionError):
        raise RemoteProtocolError(401, "invalid token", "it is not a JSON Web Token") from None
    algorithm = header.alg
    kid = header.kid or ""
    if header.crit is not None or header.b64 is not None:
        raise RemoteProtocolError(
            401, "invalid token", "its header has extensions (crit, b64), which are not supported"
        )
    named = [key for key in keys if not key.id or key.id == kid]
    if not named and not kid:
        # Only one key is tried, because a large key set must not multiply the work.
        named = list(keys[:1])
        if len(keys) > 1:
            raise RemoteProtocolError(
                401, "invalid token", "its header has no kid, but there are several keys; sign it with a kid"
            )
    if not named:
        raise UnknownKey(
            401, "invalid token", f"no key has the kid {kid[:100]!r}; sign it with a key that the node knows"
        )
    # The issuer may have replaced the key of a token that does not name one.
    refusal = UnknownKey if not kid or any(not key.id for key in named) else RemoteProtocolError
    usable = [key for key in named if algorithm in key.algorithms]
    if not usable:
        allowed = " or ".join(each for key in named for each in key.algorithms)
        raise refusal(401, "invalid token", f"alg in its header is {algorithm[:20]!r}; must be {allowed}, as the key")
    # PyJWT knows Ed25519 only by the name EdDSA.
    verify = get_algorithm_by_name("EdDSA" if algorithm in ED25519_ALGORITHMS else algorithm).verify
    if any(verify(signed, key.material, proof) for key in usable):
        try:
            return decode_segment(payload)
        except ValueError:
            raise RemoteProtocolError(401, "invalid token", "it is not a JSON Web Token") from None
    raise refusal(401, "invalid token", "its signature is not from a key of this port; sign it with the right key")


def _check_time(claims: _Claims, now: float) -> None:
    if claims.exp is not None and claims.exp <= now:
        ago = format_duration(max(1, int(now - claims.exp)))
        raise TokenExpired(401, "expired token", f"exp was {ago} ago; get a new token, or correct the node's clock")
    for name, begin in (("nbf", claims.nbf), ("iat", claims.iat)):
        if begin is not None and begin > now + LEEWAY:
            raise RemoteProtocolError(
                401,
                "invalid token",
                f"{name} is {format_duration(int(begin - now))} in the future; wait, or correct the clocks",
            )


def _check_origin(claims: _Claims, policy: TokenPolicy) -> None:
    audiences = [claims.aud] if isinstance(claims.aud, str) else claims.aud or []
    if policy.audience and _without_root(policy.audience) not in map(_without_root, audiences):
        raise RemoteProtocolError(
            401, "invalid token", f"aud must contain {policy.audience!r}; issue it for this audience"
        )
    if policy.issuer and claims.iss != policy.issuer:
        raise RemoteProtocolError(401, "invalid token", f"iss must be {policy.issuer!r}; get a token from this issuer")


def _check_revocation(token: Token, policy: TokenPolicy) -> None:
    if token.subject and token.subject in policy.revoked:
        advice = "revoked_tokens of the node lists its subject, so get a token with another subject"
        raise TokenRevoked(401, "invalid token", f"its jti or sub is revoked; {advice}")
    if token.id and token.id in policy.revoked:
        raise TokenRevoked(401, "invalid token", "its jti or sub is revoked; get a new token")
    if policy.revocations.covers(Subject(token.tenant, token.subject), token.issued):
        advice = "get a new token" if token.issued is not None else "get a new token that has the claim iat"
        raise TokenRevoked(401, "invalid token", f"an operator has revoked it; {advice}")


def _without_root(url: str) -> str:
    """Remove the slash after a host. Many clients add it to a URL without a path (RFC 3986 section 6.2.3)."""
    return url[:-1] if _ROOT.fullmatch(url) else url


def _check_tenant(tenant: str | list[str] | _AllTenants, policy: TokenPolicy) -> None:
    if not isinstance(tenant, str):
        if policy.tenant is not None:
            raise RemoteProtocolError(401, "invalid token", "it is for several tenants; sign it with a key of the port")
        return
    if not is_tenant(tenant):
        raise RemoteProtocolError(401, "invalid token", f"pico.tenant must be {TENANT_RULE}")
    if tenant and policy.tenant is not None and tenant != policy.tenant:
        detail = f"pico.tenant is {tenant!r}, but the key is that of {policy.tenant!r}; remove the claim"
        raise RemoteProtocolError(401, "unknown tenant", detail)
