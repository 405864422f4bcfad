"""What a credential for several tenants permits: a token that lists them, or the rules that match a member of staff.

Each grant stands alone. The tenants of one grant never get the endpoints or the rights of another.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence
from typing import Final

import attrs

from pico.base.names import DEFAULT_TENANT, is_tenant


@attrs.frozen
class Tenants:
    """A set of tenants.

    :ivar names: their exact names; ``None`` for all tenants, including future ones.
    :ivar untenanted: whether the set also covers the endpoints and agents that have no tenant.
    """

    names: frozenset[str] | None
    untenanted: bool = False

    def __contains__(self, tenant: object) -> bool:
        if tenant == DEFAULT_TENANT:
            return self.untenanted
        return isinstance(tenant, str) and is_tenant(tenant) and (self.names is None or tenant in self.names)

    def __str__(self) -> str:
        return "all tenants" if self.names is None else ", ".join(sorted(self.names))

    @classmethod
    def union(cls, sets: Sequence[Tenants]) -> Tenants:
        is_all = any(each.names is None for each in sets)
        names = None if is_all else frozenset(name for each in sets for name in each.names or ())
        return cls(names, any(each.untenanted for each in sets))


#: All tenants, and what has no tenant.
EVERY_TENANT: Final = Tenants(None, untenanted=True)


@attrs.frozen
class Grant:
    """Some rights on some endpoints of some tenants.

    :ivar endpoints: ``None`` for all endpoints.
    :ivar rights: the names that ``pico.rights`` has in a token.
    """

    tenants: Tenants
    endpoints: Container[str] | None
    rights: frozenset[str]

    @property
    def patterns(self) -> Sequence[str]:
        """The names and patterns of the endpoints."""
        if self.endpoints is None:
            return ("*",)
        return getattr(self.endpoints, "names", ())

    def covers(self, tenant: str, endpoints: Iterable[str]) -> bool:
        """Return whether the grant has these endpoints. Only a wildcard in the grant matches a wildcard here."""
        return tenant in self.tenants and all(self.endpoints is None or each in self.endpoints for each in endpoints)


@attrs.frozen
class EndpointsOf:
    """The endpoints that any of some grants covers in one tenant."""

    grants: Sequence[Grant]
    tenant: str

    def __contains__(self, endpoint: object) -> bool:
        return isinstance(endpoint, str) and any(grant.covers(self.tenant, (endpoint,)) for grant in self.grants)
