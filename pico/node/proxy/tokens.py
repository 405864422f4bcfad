"""Checks the bearer tokens of clients, for :mod:`pico.node.proxy.authorizer` and for the access rule ``token``."""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from twisted.internet.interfaces import IReactorTime

from pico.access.shared_caches import private_lines
from pico.base.bounded import BoundedDict
from pico.base.names import DEFAULT_TENANT, TENANT_HEADERS, EndpointKey, TenantId, authorization_of, tenant_header
from pico.errors import RemoteProtocolError, RequestError, TenantNotCovered, Unavailable
from pico.net.http.exchange import Exchange
from pico.net.http.responses import SHARED_LINES
from pico.node.interfaces import Identity, IVerifier
from pico.node.proxy.attempt import OTHER_HOST, HeaderLookup
from pico.node.proxy.middleware import Middleware, has_header
from pico.node.proxy.responses import has_token_of_tenant
from pico.wire.http1.events import ResponseHead

_OTHER_SITE: Final = "the token is not for the endpoint that this host belongs to; send the host of the other one"

#: The error detail for a token that does not permit the requested endpoint.
NOT_PERMITTED: Final = "pico.endpoints of the token does not contain this endpoint; get a token for it"

#: How many optional tokens are remembered as refused, and for how many seconds. Services have bearer tokens of their
#: own, whose signatures must not be checked for each request.
_MAX_REFUSED: Final = 4096
_REFUSED_SECONDS: Final = 5.0


class OptionalTokens:
    """Verifies the tokens that clients send although the port does not require them."""

    def __init__(self, verifier: IVerifier, clock: IReactorTime) -> None:
        self.verifier = verifier
        self._clock = clock
        self._refused: BoundedDict[int, tuple[float, RequestError]] = BoundedDict(_MAX_REFUSED)

    def verify(self, owner: TenantId, header: HeaderLookup) -> Identity | RequestError | None:
        """Return the identity in a bearer token, or why it is refused; ``None`` if there is no bearer token."""
        value = authorization_of(header)
        if value[:7].lower() != b"bearer ":
            return None
        refused = self._refused.get(_hash_of(owner, value, header)) if self._refused else None
        if refused is not None and self._clock.seconds() < refused[0]:
            return refused[1]
        try:
            return identify(self.verifier, owner, header)
        # Errors are copied, because their traceback holds the token.
        except Unavailable as error:
            return Unavailable(error.reason, error.detail)
        except RequestError as error:
            copy = type(error)(error.code, error.reason, error.detail, error.sender)
        if copy.code != 503:
            self._refused.put(_hash_of(owner, value, header), (self._clock.seconds() + _REFUSED_SECONDS, copy))
        return copy


class TokenResponses(Middleware):
    """Keeps shared caches from storing the responses of endpoints that require a token. It also allows cross-origin
    requests from any site, because those requests need a token too.
    """

    __slots__ = ("_required", "_resources")

    def __init__(self, required: bool, resources: Container[EndpointKey]) -> None:
        """:param required: whether all endpoints require a token, or only ``resources``."""
        self._required = required
        self._resources = resources

    def response(self, exchange: Exchange, head: ResponseHead, lines: list[bytes]) -> list[bytes]:
        if not self._required and exchange.endpoint not in self._resources:
            return lines
        if head.status >= 200:
            lines = private_lines(lines)
        return lines if has_header(head, b"access-control-allow-origin") else [*lines, *SHARED_LINES]


def identify(verifier: IVerifier, owner: TenantId, header: HeaderLookup) -> Identity:
    """Verify the token of a client whose host belongs to the tenant ``owner``, and return the client's identity.

    The tenant is the owner of the host, or else the tenant in the token. It never comes from a header alone.

    :raises RequestError: the token is invalid, or belongs to another tenant.
    """
    if owner == DEFAULT_TENANT:
        return verifier.verify(header)
    value = owner.encode()

    def with_owner(name: bytes) -> bytes:
        # The owner of the host replaces what the client says.
        return value if name in TENANT_HEADERS else header(name)

    try:
        identity = verifier.verify(with_owner)
    except RequestError as error:
        if error.reason != "unknown tenant" or isinstance(error, TenantNotCovered):
            raise
        sender = error.sender
    else:
        is_anonymous = not identity.tenant and not identity.authorization
        if identity.tenant == owner or is_anonymous:
            return identity
        sender = identity
    detail = "this host belongs to another tenant than the token; use a host of its tenant, or another token"
    raise RemoteProtocolError(401, "unknown tenant", detail, sender)


def _hash_of(owner: TenantId, authorization: bytes, header: HeaderLookup) -> int:
    """Return a hash of everything that decides whether a token is valid, so that no secret has to be kept."""
    return hash((owner, authorization, tenant_header(header)))


def is_for_tenant(error: RequestError, header: HeaderLookup, endpoint: str) -> bool:
    """Return whether a refused token is, or may be, one of Pico's tokens for a tenant's endpoint of this name."""
    if error.sender is None:
        return error.code == 503 and has_token_of_tenant(header)
    endpoints = getattr(error.sender, "endpoints", None)
    has_tenant = bool(error.sender.tenant) or getattr(error.sender, "grants", None) is not None
    return has_tenant and (endpoints is None or endpoint in endpoints)


def check_other_site(identity: Identity, other: str, *, alone: bool = False) -> None:
    """Check that a token also covers the endpoint that the request's host belongs to.

    :param other: the endpoint that the host belongs to; empty if the host belongs to the requested endpoint, or to
        none.
    :param alone: whether the token is valid for the requested endpoint only.
    :raises RemoteProtocolError: the token does not cover the other endpoint.
    """
    if other and (alone or not identity.may_use(other)):
        raise RemoteProtocolError(421, OTHER_HOST, _OTHER_SITE, identity)


def check_permitted(identity: Identity, endpoint: str) -> None:
    """Check that a client's token permits an endpoint.

    :raises RemoteProtocolError: the token does not permit the endpoint.
    """
    if not identity.may_use(endpoint):
        raise not_permitted(identity)


def not_permitted(identity: Identity) -> RequestError:
    """Return the refusal of an endpoint that a client's token does not permit."""
    detail = NOT_PERMITTED if identity.grants is None else "your token or rules do not cover this tenant's endpoint"
    return RemoteProtocolError(401, "endpoint not permitted", detail, identity)
