"""The authentication method that lets access rules accept Pico tokens, for programs that use an endpoint."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from pico.access.auth_methods import TokenAuth
from pico.access.authenticators.base import Admission, Authenticator, Challenge, Visit
from pico.base.names import TOKEN_HEADERS, TenantId, authorization_of
from pico.errors import RemoteProtocolError, RequestError
from pico.net.http.exchange import Exchange
from pico.node.interfaces import Identity
from pico.node.tokens.authorized_connections import is_withdrawal

#: A function that authenticates a request to a tenant's endpoint and returns the client's identity. It raises
#: :class:`pico.errors.RequestError` if the request is refused.
Identify = Callable[[TenantId, Callable[[bytes], bytes]], Identity]


class TokenHolders(Authenticator[TokenAuth]):
    """Allows clients whose token permits the requested endpoint.

    :ivar identify: authenticates a request. A reload replaces it.
    """

    def __init__(
        self,
        identify: Identify,
        check: Callable[[Exchange, Identity], str],
        on_admitted: Callable[[Exchange, Identity], None],
    ) -> None:
        """:param check: returns the name of the requested endpoint, which may be a name that a wildcard endpoint
            covers. It raises :class:`pico.errors.RequestError` if the token does not permit that endpoint, or
            the other endpoint that the ``Host`` header names.
        :param on_admitted: is called for each request that a token has admitted.
        """
        self.identify = identify
        self._check = check
        self._on_admitted = on_admitted

    def recognize(self, visit: Visit, auth_method: TokenAuth) -> Admission | None:
        name = self._permitted(visit)
        if not name:
            return None
        identity = self._identify(visit)
        visit.exchange.caller = identity.caller
        self._on_admitted(visit.exchange, identity)
        value = visit.exchange.head.fields.value
        # Only one of the headers has the token of Pico. The other one may be for the service.
        removed = () if any(map(value, TOKEN_HEADERS)) else (b"authorization",)
        # As with proxy.auth, a response that began while the token was valid may finish.
        is_valid = partial(self._is_valid, visit, name)
        return Admission(removed, is_valid=is_valid, ends_responses=False)

    def challenge(self, visit: Visit, auth_method: TokenAuth) -> Challenge:
        try:
            self._check(visit.exchange, self._identify(visit))
        except RequestError as problem:
            return Challenge(problem.reason, problem.detail, b"Bearer", status=problem.code)
        # The token has become valid since recognize() refused it.
        return Challenge("request not verified", "try again", status=503)

    def _identify(self, visit: Visit) -> Identity:
        """Verify the token of a request.

        :raises RequestError: there is no valid token of the endpoint's tenant.
        """
        head = visit.exchange.head
        tenant = visit.scope.tenant
        if not authorization_of(head.fields.value):
            raise RemoteProtocolError(401, "token required", "send one of Pico, as in Authorization: Bearer TOKEN")
        identity = self.identify(TenantId(tenant), head.fields.value)
        if identity.tenant != tenant:
            raise RemoteProtocolError(401, "endpoint not permitted", "get a token for this endpoint")
        return identity

    def _permitted(self, visit: Visit) -> str:
        """Return the name of the requested endpoint if the request's token permits it, or else an empty string."""
        try:
            return self._check(visit.exchange, self._identify(visit))
        except RequestError:
            return ""

    def _is_valid(self, visit: Visit, name: str) -> bool:
        """Return whether a request's token still permits the endpoint ``name``.

        The host is not looked up again, because it may have been routed to another endpoint since the request began.
        """
        try:
            return self._identify(visit).may_use(name)
        except RequestError as error:
            return visit.exchange.head.upgrade is None and not is_withdrawal(error)
