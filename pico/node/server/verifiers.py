"""Creates the verifiers that check the tokens of agents, clients and operators at a node's ports."""

from __future__ import annotations

from collections.abc import Callable, Mapping, MutableMapping, Sequence
from typing import TYPE_CHECKING

import attrs
from msgspec.structs import replace
from twisted.internet.interfaces import IReactorTCP, IReactorTime
from zope.interface import implementer

from pico.base.names import DEFAULT_TENANT, EndpointKey, TenantId
from pico.config.auth import Auth, ClientAuth, KeySet
from pico.config.server import ServerConfig
from pico.errors import ConfigError
from pico.node.interfaces import Identity, IVerifier
from pico.node.proxy.oauth import ProtectedResource
from pico.node.tokens.revocations import Revocations
from pico.node.tokens.seen import SeenTokens

if TYPE_CHECKING:
    from pico.node.staff.tokens import StaffTokens
    from pico.node.tokens.key_set import KeySource  # other nodes do not need PyJWT

#: The rights that routes of the fleet's API need.
FLEET_RIGHTS = ("fleet", "expose", "update", "connect")

_ANONYMOUS = Identity(DEFAULT_TENANT)


@implementer(IVerifier)
class AllowAll:
    """Lets every client use every endpoint of the default tenant."""

    def verify(self, header: Callable[[bytes], bytes]) -> Identity:
        return _ANONYMOUS


@attrs.frozen
class PortVerifiers:
    """The token verifiers of a node's ports. A port without keys accepts every client.

    :ivar config: the configuration from which the verifiers were created.
    :ivar status: the verifier for read-only requests to the admin port.
    :ivar operate: the verifier for all other requests to the admin port.
    :ivar resources: the endpoints whose clients need a token from an OAuth authorization server.
    :ivar sources: the sources of all the verifiers' keys.
    :ivar access: the verifier of clients' tokens, also if the proxy port does not require them from everyone.
    :ivar tunnels: the verifier of the upstream port, which accepts joined agents in addition to ``agents``.
    :ivar fleet: the verifier for requests to the admin port that change the fleet.
    :ivar backends: the same for the proxy port. It is empty without ``fleet.public_api``, or without the node's own
        key.
    :ivar staff: ``None`` without ``login.staff``. ``clients`` and ``access`` accept these tokens, and no other port.
    """

    config: ServerConfig
    agents: IVerifier
    clients: IVerifier
    status: IVerifier
    operate: IVerifier
    resources: Mapping[EndpointKey, ProtectedResource]
    sources: Sequence[KeySource]
    access: IVerifier
    tunnels: IVerifier
    fleet: Mapping[str, IVerifier]
    backends: Mapping[str, IVerifier]
    staff: StaffTokens | None

    @property
    def optional(self) -> IVerifier | None:
        """The verifier of clients' tokens, if there is one and the proxy port does not require tokens."""
        if isinstance(self.clients, AllowAll) and not isinstance(self.access, AllowAll):
            return self.access
        return None


def make_port_verifiers(
    config: ServerConfig,
    *,
    reactor: IReactorTCP,
    clock: IReactorTime,
    time_of_day: Callable[[], float],
    issuers: MutableMapping[KeySet, KeySource],
    override: IVerifier | None = None,
    with_keys: Callable[[IVerifier], IVerifier] | None = None,
    with_joined: Callable[[IVerifier], IVerifier] = lambda verifier: verifier,
    make_staff: Callable[[ServerConfig], StaffTokens | None] = lambda config: None,
    revocations: Revocations | None = None,
    seen: SeenTokens | None = None,
) -> PortVerifiers:
    """Create the verifiers of all ports.

    :param issuers: a cache of key sources, which keeps fetched keys across reloads.
    :param override: a verifier for agents and clients to use instead of the configured token checks.
    :param with_keys: wraps the agents' verifier so that it also accepts clients that logged in with an SSH key.
    :param with_joined: wraps that verifier so that it also accepts the agents that have joined the fleet.
    :raises ConfigError: a key cannot be used.
    """
    sources: list[KeySource] = []

    def make(section: str, auth: Auth, *rights: str, tenant: TenantId | None = None) -> Sequence[IVerifier]:
        """Create the token verifiers for one ``auth`` section of the configuration, one for each right that a token can
        grant.
        """
        if not _is_set(auth):
            return [AllowAll() for _ in rights]
        from pico.node.tokens.verifier import make_verifiers  # other nodes do not need PyJWT

        made = make_verifiers(
            auth,
            section,
            rights,
            reactor=reactor,
            clock=clock,
            time_of_day=time_of_day,
            issuers=issuers,
            revoked=config.revoked_tokens,
            tenant=tenant,
            revocations=revocations,
            seen=seen,
        )
        sources.append(made[0].source)
        return made

    def make_with_tenants(section: str, auth: Auth, right: str) -> IVerifier:
        """Create the token verifier for a port, which accepts tokens signed with the keys in ``auth`` or with a
        tenant's own keys.

        :param section: the name of the ``auth`` section, for messages.
        :param right: the permission that a token must grant.
        """
        tenants = {
            TenantId(tenant.id): make(f"tenants[{number}].auth", tenant.auth, right, tenant=TenantId(tenant.id))[0]
            for number, tenant in enumerate(config.tenants)
            if _is_set(tenant.auth)
        }
        if not tenants:
            return make(section, auth, right)[0]
        from pico.node.tokens.verifier import TenantVerifier  # other nodes do not need PyJWT
        from pico.node.tokens.verify import Right

        return TenantVerifier(tenants, make(section, auth, right)[0] if _is_set(auth) else None, Right(right))

    agents = override or make_with_tenants("upstream.auth", config.upstream.auth, "serve")
    # Clients need tokens only if the port itself has a key.
    if override:
        clients = override
    elif _is_set(config.proxy.auth):
        clients = make_with_tenants("proxy.auth", config.proxy.auth, "connect")
    else:
        clients = AllowAll()
    status, operate, *for_fleet = make("admin.auth", config.admin.auth, "status", "operate", *FLEET_RIGHTS)
    fleet = dict(zip(FLEET_RIGHTS, for_fleet, strict=True))
    backends: Mapping[str, IVerifier] = {}
    if config.fleet.public_api and config.upstream.auth.own_keys:
        backends = dict(zip(FLEET_RIGHTS, make("upstream.auth", config.upstream.auth, *FLEET_RIGHTS), strict=True))
    # If the proxy port has no keys, the upstream port's keys verify the clients that have a token.
    access = clients
    if not override and not _is_set(config.proxy.auth):
        access = make_with_tenants("upstream.auth", config.upstream.auth, "connect")
        if isinstance(access, AllowAll) and _asks_for_tokens(config):
            raise ConfigError("access: a rule asks for a token, but this node has no key for them; set upstream.auth")
    if not override and not config.proxy.auth.required:
        clients = AllowAll()
    if staff := make_staff(config):
        clients, access = (each if isinstance(each, AllowAll) else staff.beside(each) for each in (clients, access))
    resources = _make_resources(
        config, lambda section, auth, right, tenant: make(section, auth, right, tenant=tenant)[0]
    )
    agents = agents if with_keys is None else with_keys(agents)
    return PortVerifiers(
        config,
        agents=agents,
        clients=clients,
        status=status,
        operate=operate,
        resources=resources,
        sources=sources,
        access=access,
        tunnels=with_joined(agents),
        fleet=fleet,
        backends=backends,
        staff=staff,
    )


def _make_resources(
    config: ServerConfig, make: Callable[[str, Auth, str, TenantId], IVerifier]
) -> Mapping[EndpointKey, ProtectedResource]:
    """Create the OAuth protected resource of each endpoint in ``proxy.oauth``.

    :param make: creates a verifier from a section's name and settings, a right and a tenant.
    """
    resources: dict[EndpointKey, ProtectedResource] = {}
    for number, each in enumerate(config.proxy.oauth):
        setting = f"proxy.oauth[{number}]"
        tenant = TenantId(each.tenant_id)
        # The audience says what a token is for. Its issuer knows nothing of Pico's endpoints.
        auth = Auth(audience=each.resource, issuer=each.issuer, allow_unscoped_tokens=True, jwks=each.jwks)
        verifier = make(setting, auth, "connect", tenant)
        key = EndpointKey(tenant, each.endpoint_id)
        if key in resources:
            raise ConfigError(f"{setting}: {key.name!r} is there twice; remove one of them")
        resources[key] = ProtectedResource.make(setting, each.resource, each.issuer, verifier, each.scopes)
    return resources


def _asks_for_tokens(config: ServerConfig) -> bool:
    sections = [*config.access, *(section for tenant in config.tenants for section in tenant.access)]
    return any(rule.token for section in sections for rule in section.rules)


def _is_set(auth: Auth) -> bool:
    unset = type(auth)()
    return auth != (replace(unset, required=auth.required) if isinstance(auth, ClientAuth) else unset)
