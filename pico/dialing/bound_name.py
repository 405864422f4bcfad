"""The name by which a client asks for an endpoint: ``db``, ``acme/db`` or ``db.acme``. This module does no I/O."""

from __future__ import annotations

from typing import Final

from pico.base.names import has_capitals_in_tenant, key_of_host, split_name
from pico.config.text import quoted
from pico.tunnel.handshake import DialError
from pico.wire.jwt import only_tenant

#: A node's response for an endpoint that does not exist, and for a private endpoint without a valid token.
NO_ENDPOINT: Final = "502: no available upstreams"

#: Its responses to a token for several tenants if none is named, and to a token that lacks the endpoint.
_NO_TENANT: Final = "401: unknown tenant"
_NOT_PERMITTED: Final = "401: endpoint not permitted"


class BoundName:
    """The name of an endpoint, which never comes to mean another tenant's endpoint.

    A name without a tenant gets the tenant of the first token that it is used with. Every request names that tenant, so
    a node that refuses the token does not offer a public endpoint of the same name instead.

    :ivar may_be_host: whether :meth:`read_as_host` may still change the name's meaning.
    """

    def __init__(self, name: str, default_tenant: str = "", *, is_complete: bool = False) -> None:
        """:param is_complete: whether a name without a tenant means the endpoint that has no tenant."""
        key = split_name(name)
        self.name = name
        self.endpoint = key.endpoint
        self.may_be_host = not (key.tenant or is_complete)
        self._is_named = bool(key.tenant or default_tenant)
        self._tenant = (key.tenant or default_tenant) if self._is_named or is_complete else None

    def tenant_for(self, token: str) -> str:
        """Return the tenant to name beside a token.

        :raises DialError: the token is for another tenant than the name has meant so far.
        """
        claimed = only_tenant(token)
        if self._tenant is None:
            self._tenant = claimed
        if claimed and claimed != self._tenant and not self._is_named:
            former = f"the tenant {quoted(self._tenant)}" if self._tenant else "the endpoint without a tenant"
            raise DialError(
                f"this address leads to {former}, but the token is now for the tenant {quoted(claimed)}; restore the "
                "token, or open another address",
                409,
            )
        return self._tenant

    def read_as_host(self, refusal: DialError) -> bool:
        """Take a name such as ``db.acme`` for ``acme/db`` from now on, if a node has refused it as it stands, and the
        token either needs a tenant to be named or belongs to that one. Return whether the name has changed.
        """
        key = key_of_host(self.endpoint)
        if not self.may_be_host or key is None or not key.tenant or has_capitals_in_tenant(self.endpoint):
            return False
        needs_tenant = not self._tenant and str(refusal).startswith(_NO_TENANT)
        names_own_tenant = self._tenant == key.tenant and str(refusal).startswith((NO_ENDPOINT, _NOT_PERMITTED))
        if not (needs_tenant or names_own_tenant):
            return False
        self.endpoint = key.endpoint
        self.may_be_host = False
        self._tenant = key.tenant
        self._is_named = True
        return True
