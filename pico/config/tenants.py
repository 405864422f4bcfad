"""The ``tenants`` and ``tenant_defaults`` sections of a node's configuration."""

# No postponed annotations: msgspec would have to compile hundreds of them whenever a command starts.
from typing import Annotated

import msgspec

from pico.config.access import EndpointRules
from pico.config.auth import TunnelAuth
from pico.config.fields import Traits
from pico.config.kinds import Count, Kind


class TenantDefaults(msgspec.Struct, frozen=True, kw_only=True):
    """The limits of every tenant that does not set its own, whether or not it is listed in ``tenants``. Each node
    applies them separately. They do not apply to endpoints without a tenant.
    """

    max_tunnels: Annotated[Count, "Maximum number of tunnels that a tenant may open (0 = unlimited)."] = 0
    max_endpoints: Annotated[Count, "Maximum number of a tenant's endpoints (0 = unlimited)."] = 0
    max_requests_in_flight: Annotated[
        Count, "Maximum number of a tenant's requests in progress and upgraded connections (0 = unlimited)."
    ] = 0
    max_requests_per_second: Annotated[Count, "Maximum number of requests per second for a tenant (0 = unlimited)."] = 0
    max_bytes_per_second: Annotated[
        int,
        Kind.BANDWIDTH,
        "Maximum bandwidth of a tenant in each direction (0 = unlimited). Transfers are slowed down, and UDP datagrams "
        "above the limit are dropped.",
    ] = 0


_OR_DEFAULT = "on each node (0 = unlimited). The default is the value in tenant_defaults."


class Tenant(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for a tenant: a customer or team with endpoints of its own."""

    id: Annotated[str, Kind.TENANT, "Name of the tenant.", Traits(required=True, unique=True)] = ""
    domains: Annotated[tuple[str, ...], Kind.DOMAINS, "Hosts of the tenant's endpoints, as in proxy.domains."] = ()
    max_tunnels: Annotated[int | None, Kind.COUNT, f"Maximum number of the tenant's tunnels {_OR_DEFAULT}"] = None
    max_endpoints: Annotated[int | None, Kind.COUNT, f"Maximum number of the tenant's endpoints {_OR_DEFAULT}"] = None
    max_requests_in_flight: Annotated[
        int | None,
        Kind.COUNT,
        f"Maximum number of the tenant's requests in progress and upgraded connections {_OR_DEFAULT}",
    ] = None
    max_requests_per_second: Annotated[
        int | None, Kind.COUNT, f"Maximum number of requests per second for the tenant {_OR_DEFAULT}"
    ] = None
    max_bytes_per_second: Annotated[
        int | None, Kind.BANDWIDTH, f"Maximum bandwidth of the tenant in each direction {_OR_DEFAULT}"
    ] = None
    access: Annotated[
        tuple[EndpointRules, ...],
        Kind.SECTIONS,
        "Access rules for the tenant's endpoints, in the same form as access.",
        Traits(items=EndpointRules),
    ] = ()
    auth: TunnelAuth = TunnelAuth()

    def limits(self, defaults: TenantDefaults) -> TenantDefaults:
        """Return the limits that apply to this tenant."""
        own = {name: getattr(self, name) for name in defaults.__struct_fields__}
        return msgspec.structs.replace(defaults, **{name: value for name, value in own.items() if value is not None})
