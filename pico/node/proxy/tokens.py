"""Checks the bearer tokens of clients.

Three settings ask clients for a token: ``proxy.auth`` (:class:`Tokens`), ``proxy.oauth``
(:class:`pico.node.proxy.oauth.OAuth`) and the access rule ``token``
(:class:`pico.node.tokens.authenticator.TokenHolders`). They differ only in the keys that verify the token, and in the
response to a refusal. All of them decide with :func:`permitted` and :func:`check_other_site` whether the token covers
the request.

If the port does not require tokens, a client may still offer one; see :meth:`Tokens.offered`.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from typing import Final

from pico.access.shared_caches import private_lines
from pico.base.bounded import BoundedDict
from pico.base.names import DEFAULT_TENANT, TENANT_HEADERS, EndpointKey, TenantId, authorization_of, tenant_header
from pico.errors import RemoteProtocolError
from pico.net.http.exchange import Exchange, Stage
from pico.net.http.responses import SHARED_LINES, Response
from pico.node.interfaces import Identity, IVerifier
from pico.node.proxy.domains import HostRoute, key_of
from pico.node.proxy.middleware import ErrorResponses, Middleware, has_header
from pico.node.proxy.responses import has_token_of_tenant
from pico.node.tokens.audit import log_refusal
from pico.node.tokens.authorized_connections import is_withdrawal
from pico.wire.http1.events import RequestHead, ResponseHead

#: The error for a request whose header names one endpoint while its host belongs to another endpoint, which the client
#: may not be allowed to use. A web server with virtual hosts chooses the site by the host, whichever endpoint the
#: request comes through.
OTHER_HOST: Final = "another endpoint's host"

_OTHER_SITE: Final = "the token is not for the endpoint that this host belongs to; send the host of the other one"

#: The error detail for a token that does not permit the requested endpoint.
NOT_PERMITTED: Final = "pico.endpoints of the token does not contain this endpoint; get a token for it"

#: How many optional tokens are remembered as refused, and for how many seconds. Services have bearer tokens of their
#: own, whose signatures must not be checked for each request.
_MAX_REFUSED: Final = 4096
_REFUSED_SECONDS: Final = 5.0


class Tokens(Middleware):
    """The middleware that allows clients to use only the endpoints that their token names.

    The tenant is the owner of the host, or else the tenant in the client's token. It never comes from a header alone.
    Endpoints that require a token allow cross-origin requests from any site, because those requests need a token too.
    """

    __slots__ = ("_errors", "_other_site", "_refused", "_upgrades", "_verifier", "optional", "required", "resources")

    def __init__(
        self,
        verifier: IVerifier,
        errors: ErrorResponses,
        upgrades: dict[Exchange, tuple[EndpointKey, Identity]],
        other_site: Callable[[RequestHead, EndpointKey], str],
        *,
        required: bool = False,
        resources: Container[EndpointKey] = (),
        optional: IVerifier | None = None,
    ) -> None:
        """:param upgrades: the mapping in which each upgrade request is recorded with its endpoint and identity.
        :param other_site: returns the endpoint that a request's host belongs to, if it differs from the given endpoint.
        :param required: whether the port requires tokens, which are then not forwarded to services.
        :param resources: the endpoints that use OAuth, whose tokens are forwarded to the service.
        :param optional: verifies the tokens that clients offer although the port does not require them.
        """
        self.optional = optional
        self.required = required
        self.resources = resources
        self._errors = errors
        self._other_site = other_site
        self._refused: BoundedDict[int, tuple[float, RemoteProtocolError]] = BoundedDict(_MAX_REFUSED)
        self._upgrades = upgrades
        self._verifier = verifier

    def request(self, exchange: Exchange, route: HostRoute) -> Response | None:
        if exchange.endpoint.endpoint:
            return None  # The request has already been authenticated, with OAuth or an optional token.
        try:
            self.permit(exchange, route, self.identify(route.tenant, exchange.head))
        except RemoteProtocolError as error:
            return self._errors.unauthorized(exchange, error, route.endpoints[0])
        return None

    def refuses(self, exchange: Exchange, route: HostRoute) -> bool:
        if self.uses_oauth(route):
            return False  # The OAuth middleware decides.
        return has_lost_token(exchange, route, lambda head: self.identify(route.tenant, head))

    def uses_oauth(self, route: HostRoute) -> bool:
        return any(key_of(route.tenant, endpoint) in self.resources for endpoint in route.endpoints)

    def offered(
        self, owner: TenantId, head: RequestHead, endpoint: str, client: str, now: float, *, needed: bool
    ) -> Identity | None:
        """Return the identity in a request's optional token, if the token covers the endpoint and makes a difference.
        Any other ``Authorization`` header belongs to the service.

        :param needed: whether a client without a token would be refused.
        :raises RemoteProtocolError: the token is meant for this endpoint of a tenant, but is not valid. The request
            must not reach the public endpoint of the same name instead.
        """
        value = authorization_of(head.fields.value)
        if self.optional is None or (owner and not needed) or value[:7].lower() != b"bearer ":
            return None
        refused = self._refused.get(_hash_of(owner, value, head)) if self._refused else None
        if refused is not None and now < refused[0]:
            _pass_over(refused[1], owner, head, endpoint, client, needed)
            return None
        try:
            identity = identify(self.optional, owner, head)
        except RemoteProtocolError as error:
            if error.code != 503:
                # A copy, because the traceback holds the token.
                copy = RemoteProtocolError(error.code, error.reason, error.detail, error.sender)
                self._refused.put(_hash_of(owner, value, head), (now + _REFUSED_SECONDS, copy))
            _pass_over(error, owner, head, endpoint, client, needed)
            return None
        if not needed and identity.tenant == owner:
            return None
        if identity.may_use(endpoint):
            return identity
        log_refusal("proxy", client, "endpoint not permitted", NOT_PERMITTED, endpoint=endpoint, sender=identity)
        return None

    def response(self, exchange: Exchange, head: ResponseHead, lines: list[bytes]) -> list[bytes]:
        if not self.required and exchange.endpoint not in self.resources:
            return lines
        if head.status >= 200:
            lines = private_lines(lines)
        return lines if has_header(head, b"access-control-allow-origin") else [*lines, *SHARED_LINES]

    def permit(self, exchange: Exchange, route: HostRoute, identity: Identity, *, alone: bool = False) -> None:
        """Check that a client may use the first endpoint of a route, and set ``exchange.endpoint`` to it.

        :param alone: whether the client's token is valid for this endpoint only.
        :raises RemoteProtocolError: the token does not permit this endpoint, or the endpoint that the host belongs to.
        """
        key = exchange.endpoint = permitted(identity, route.endpoints[0])
        if alone or identity.endpoints is not None:
            check_other_site(identity, self._other_site(exchange.head, key), alone=alone)
        if identity.authorization:
            exchange.caller = identity.caller
        if exchange.head.upgrade is not None:
            self._upgrades[exchange] = exchange.endpoint, identity

    def identify(self, owner: TenantId, head: RequestHead) -> Identity:
        """Verify a request's token with this port's verifier, and return the client's identity; see
        :func:`identify`.
        """
        return identify(self._verifier, owner, head)


def identify(verifier: IVerifier, owner: TenantId, head: RequestHead) -> Identity:
    """Verify the token of a request to a host that belongs to the tenant ``owner``, and return the client's identity.

    :raises RemoteProtocolError: the token is invalid, or belongs to another tenant.
    """
    if owner == DEFAULT_TENANT:
        return verifier.verify(head.fields.value)
    value = owner.encode()

    def header(name: bytes) -> bytes:
        # The owner of the host replaces what the client says.
        return value if name in TENANT_HEADERS else head.fields.value(name)

    try:
        identity = verifier.verify(header)
    except RemoteProtocolError as error:
        if error.reason != "unknown tenant":
            raise
        sender = error.sender
    else:
        if identity.tenant == owner or not (identity.tenant or identity.authorization):
            return identity
        sender = identity
    detail = "this host belongs to another tenant than the token; use a host of its tenant, or another token"
    raise RemoteProtocolError(401, "unknown tenant", detail, sender)


def _hash_of(owner: TenantId, authorization: bytes, head: RequestHead) -> int:
    """Return a hash of everything that decides whether a token is valid, so that no secret has to be kept."""
    return hash((owner, authorization, tenant_header(head.fields.value)))


def _pass_over(
    error: RemoteProtocolError, owner: TenantId, head: RequestHead, endpoint: str, client: str, needed: bool
) -> None:
    """Log the refusal of an optional token if the token matters; see :meth:`Tokens.offered`."""
    misleads = not owner and _is_for_tenant(error, head, endpoint)
    if needed or misleads:
        log_refusal("proxy", client, error.reason, error.detail, endpoint=endpoint, sender=error.sender)
    if misleads:
        raise RemoteProtocolError(502, error.reason)


def _is_for_tenant(error: RemoteProtocolError, head: RequestHead, endpoint: str) -> bool:
    """Return whether a refused token is, or may be, one of Pico's tokens for a tenant's endpoint of this name."""
    if error.sender is None:
        return error.code == 503 and has_token_of_tenant(head)
    endpoints = getattr(error.sender, "endpoints", None)
    return bool(getattr(error.sender, "tenant", "")) and (endpoints is None or endpoint in endpoints)


def has_lost_token(exchange: Exchange, route: HostRoute, verify: Callable[[RequestHead], Identity]) -> bool:
    """Return whether a request has not been forwarded completely, and its token has been withdrawn since it began."""
    if not exchange.uploading and exchange.stage is not Stage.PENDING:
        return False
    try:
        return not verify(exchange.head).may_use(route.endpoints[0])
    except RemoteProtocolError as error:
        return is_withdrawal(error)


def check_other_site(identity: Identity, other: str, *, alone: bool = False) -> None:
    """Check that a token also covers the endpoint that the request's host belongs to.

    :param other: the endpoint that the host belongs to; empty if the host belongs to the requested endpoint, or to
        none.
    :param alone: whether the token is valid for the requested endpoint only.
    :raises RemoteProtocolError: the token does not cover the other endpoint.
    """
    if other and (alone or not identity.may_use(other)):
        raise RemoteProtocolError(421, OTHER_HOST, _OTHER_SITE, identity)


def permitted(identity: Identity, endpoint: str) -> EndpointKey:
    """Check that a client's token permits an endpoint, and return the endpoint's key in the client's tenant.

    :raises RemoteProtocolError: the token does not permit the endpoint.
    """
    if not identity.may_use(endpoint):
        raise RemoteProtocolError(401, "endpoint not permitted", NOT_PERMITTED, identity)
    return key_of(identity.tenant, endpoint)
