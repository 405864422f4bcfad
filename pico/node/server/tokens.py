"""Creates a node's token verifiers, and the key that signs agents' tokens if the node has a ``domain`` but no key.

Nodes of a cluster derive that key from the cluster's secret, so that every node accepts the same tokens. A node without
a cluster secret generates the key at its first start. Either way, the key is stored in ``state_dir``, where ``pico
token issue`` finds it.

When the key is new, the node also writes a ready-to-run agent command to a file next to the key. The command contains a
token, so it is not logged.
"""

from __future__ import annotations

import hmac
import json
import secrets
from collections.abc import Callable, Mapping, MutableMapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import attrs
import msgspec
from msgspec.structs import replace
from twisted.internet.interfaces import IReactorTCP, IReactorTime
from twisted.logger import Logger
from zope.interface import implementer

from pico.base.names import DEFAULT_TENANT, EndpointKey, TenantId
from pico.base.state_files import StateFile, write_private
from pico.config.addresses import parse_public_url
from pico.config.auth import Auth, ClientAuth, KeySet
from pico.config.exposure import with_domain
from pico.config.server import ServerConfig
from pico.config.text import bare, decode_secret, encode_secret, readings
from pico.errors import ConfigError
from pico.node.interfaces import Identity, IVerifier
from pico.node.proxy.oauth import ProtectedResource
from pico.node.tokens.revocations import Revocations
from pico.node.tokens.seen import SeenTokens

if TYPE_CHECKING:
    from pico.node.staff.tokens import StaffTokens
    from pico.node.tokens.key_set import KeySource  # other nodes do not need PyJWT

#: The rights that routes of the fleet's API need.
FLEET_RIGHTS = ("fleet", "expose", "update")


_log = Logger(namespace="server")

#: The names of files in ``state_dir``.
TOKEN_KEY = "token.key"
REFUSED_RIGHTS = "token-key-refused.json"
AGENT_COMMAND = "agent-command"
SSH_HOST_KEY = "ssh-host-key"

#: The subject of the first token, by which it can be revoked, and its lifetime in seconds.
_SUBJECT = "first-start"
_VALID = 365 * 86400


def with_own_keys(config: ServerConfig, in_use: Sequence[str] = (), *, keep: bool = True) -> tuple[ServerConfig, bool]:
    """Add the node's own keys for agents' tokens to a configuration that sets ``domain`` but no upstream keys.

    :param in_use: the keys of the running node, which may have lost the privilege to read the key file again.
    :param keep: whether to write a new key to the key file.
    :return: the configuration, and whether agents need a new token. They do at the first start, and after the cluster's
        secret has changed.
    :raises ConfigError: the key cannot be read or written.
    """
    if not config.domain or config.upstream.auth.required:
        return config, False
    if not config.state_dir:
        raise ConfigError("state_dir: missing; domain needs a directory for the key of agents' tokens")
    directory = Path(config.state_dir)
    file = StateFile(directory / TOKEN_KEY, _decode_key, lambda key: f"{key}\n".encode())
    keys = _derived_keys(config)
    stored: str | None = None
    try:
        stored = file.read() if keys or in_use else file.load()
        if stored and "-----BEGIN " in stored:
            raise ConfigError(
                f"state_dir: {file.path} is a key from 'pico token keys', but a node with a domain keeps its own "
                "secret there; move it to another folder, and to use it, set upstream.auth.ecdsa_public_key_file"
            )
        known = keys or tuple(filter(None, (stored, *in_use)))
        if not known and stored is not None:
            # With another key, agents would be refused for good.
            raise ConfigError(
                f"state_dir: {file.path} is empty, but it should have the key of agents' tokens; restore it from a "
                "backup, or delete it and give all agents new tokens"
            )
        key = known[0] if known else secrets.token_hex(32)
        if keep and key != stored:
            file.update(lambda _: key)
    except OSError as error:
        keys = keys or tuple(in_use)
        if not keys:
            reason = (error.strerror or "").lower()
            raise ConfigError(
                f"state_dir: cannot keep the key of agents' tokens in {directory}: {reason}; set state_dir to a "
                "directory of the node's user"
            ) from None
        _log.warn("state_dir: cannot write to {path}; 'pico token issue' needs --key", path=str(directory))
        key = stored = keys[0]
    auth = replace(config.upstream.auth, own_keys=keys or readings(key))
    return replace(config, upstream=replace(config.upstream, auth=auth)), key != stored


def write_agent_command(config: ServerConfig, now: float) -> str:
    """Write the command that connects an agent, with a new token, to a file that only the node's user can read.

    :param config: the configuration returned by :func:`with_own_keys`.
    :param now: the current time in seconds since the epoch.
    :return: the path of the file; empty if it cannot be written.
    """
    keys = config.upstream.auth.own_keys
    path = Path(config.state_dir) / AGENT_COMMAND
    from pico.node.tokens.keys import sign_token  # other nodes do not need PyJWT

    url = parse_public_url(with_domain(config).proxy.public_url)
    auth = config.upstream.auth
    claims = {
        "sub": _SUBJECT,
        "iat": int(now),
        "exp": int(now) + _VALID,
        "pico": {"endpoints": ["*"], "rights": ["serve", "ports"]},
        **({"aud": auth.audience} if auth.audience else {}),
        **({"iss": auth.issuer} if auth.issuer else {}),
    }
    address = config.domain if url.port == 443 else f"{config.domain}:{url.port}"
    token = sign_token(claims, keys[0])
    try:
        write_private(
            path, f"pico agent http myapp 3000 --connect.url https://{address} --connect.token {token}\n".encode()
        )
    except OSError:
        return ""  # there was a warning
    return str(path)


def note_refused_rights(config: ServerConfig) -> None:
    """Write down for which rights the node no longer accepts its own key, each with the setting that has other keys.

    ``pico token`` reads this, because it finds the key in ``state_dir`` without knowing the node's configuration.
    """
    directory = Path(config.state_dir)
    clients = "proxy" if config.proxy.auth.can_verify else "upstream"
    ports = {"serve": "upstream", "ports": "upstream", "connect": clients}
    ports |= dict.fromkeys(("status", "operate", *FLEET_RIGHTS), "admin")
    with suppress(OSError):
        key = _decode_key((directory / TOKEN_KEY).read_bytes()) if config.state_dir else ""
        refused = {}
        for right, port in ports.items() if key and "-----BEGIN " not in key else ():
            auth: Auth = getattr(config, port).auth
            if auth.can_verify and not auth.own_keys and bare(auth.hmac_secret_key).strip() != key:
                refused[right] = f"{port}.auth"
        if key and refused != read_refused_rights(directory / TOKEN_KEY):
            write_private(directory / REFUSED_RIGHTS, json.dumps(refused).encode())


def read_refused_rights(key_file: Path) -> dict[str, str]:
    """Return what :func:`note_refused_rights` has written about a key; nothing if it is not a node's own key."""
    try:
        text = key_file.with_name(REFUSED_RIGHTS).read_bytes() if key_file.name == TOKEN_KEY else b"{}"
        return msgspec.json.decode(text, type=dict[str, str])
    except (OSError, ValueError, msgspec.MsgspecError):
        return {}


def _derived_keys(config: ServerConfig) -> tuple[str, ...]:
    """Derive an HMAC key for agents' tokens from each cluster secret, so that tokens remain valid while a secret is
    rotated.
    """
    secret_keys = config.cluster.secret_keys
    shared = cluster_keys(secret_keys, config.cluster.name) if secret_keys else ()
    return tuple(hmac.digest(key, b"pico agent tokens 1", "sha256").hex() for key in shared)


def _decode_key(data: bytes) -> str:
    """Return the key that signs agents' tokens from the content of its file; an empty string if the file is blank."""
    text = decode_secret(data).strip()
    return text if bare(text) else ""


def cluster_keys(secret_keys: Sequence[str], cluster_name: str) -> tuple[bytes, ...]:
    """Derive the keys with which the nodes of a cluster authenticate each other from its secrets and its name.

    Without secrets, the name yields a key that anyone can compute, which only prevents joining the wrong cluster.
    """
    secrets = tuple(map(encode_secret, secret_keys))
    if not cluster_name:
        return secrets
    name = b"pico cluster name 1 " + cluster_name.encode()
    return tuple(hmac.digest(secret, name, "sha256") for secret in secrets or (b"no secret",))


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
    with_members: Callable[[IVerifier], IVerifier] = lambda verifier: verifier,
    make_staff: Callable[[ServerConfig], StaffTokens | None] = lambda config: None,
    revocations: Revocations | None = None,
    seen: SeenTokens | None = None,
) -> PortVerifiers:
    """Create the verifiers of all ports.

    :param issuers: a cache of key sources, which keeps fetched keys across reloads.
    :param override: a verifier for agents and clients to use instead of the configured token checks.
    :param with_keys: wraps the agents' verifier so that it also accepts clients that logged in with an SSH key.
    :param with_members: wraps that verifier so that it also accepts the agents that have joined the fleet.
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
    with_tenants = make_with_tenants if _is_set(config.proxy.auth) else lambda *args: make(*args)[0]
    clients = override or with_tenants("proxy.auth", config.proxy.auth, "connect")
    status, operate, *for_fleet = make("admin.auth", config.admin.auth, "status", "operate", *FLEET_RIGHTS)
    fleet = dict(zip(FLEET_RIGHTS, for_fleet, strict=True))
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
        config, agents, clients, status, operate, resources, sources, access, with_members(agents), fleet, staff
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


def check_tokens(config: ServerConfig) -> None:
    """Validate the token and tenant settings.

    :raises ConfigError: no agent can serve a tenant's endpoints, or ``revoked_tokens`` is set but no port uses tokens.
    """
    check_tenants(config)
    check_revoked_tokens(config)
    check_staff(config)


def check_staff(config: ServerConfig) -> None:
    """Refuse rules for staff that cannot work, or that would protect nothing."""
    for number, rule in enumerate(config.login.staff):
        if rule.problem:
            raise ConfigError(f"login.staff[{number}]: {rule.problem}")
        if not config.login.issuer:
            raise ConfigError("login.staff: needs login.issuer, where your people have their accounts")
        if not (config.domain or any(auth.can_verify for auth in (config.upstream.auth, config.proxy.auth))):
            raise ConfigError(
                "login.staff: has no effect on a node that verifies no tokens; set domain or upstream.auth"
            )


def check_tenants(config: ServerConfig) -> None:
    """Refuse a configuration with a tenant whose endpoints no agent can serve."""
    for number, tenant in enumerate(config.tenants):
        if not (tenant.auth.required or config.upstream.auth.required or config.domain):
            raise ConfigError(
                f"tenants[{number}].auth: has no key, so no agent can prove that it belongs to {tenant.id!r}; set one "
                "here or in upstream.auth"
            )


def auth_sections(config: ServerConfig) -> Sequence[Auth]:
    """Return the ``auth`` sections of all ports and tenants."""
    return [config.upstream.auth, config.proxy.auth, config.admin.auth, *(tenant.auth for tenant in config.tenants)]


def check_revoked_tokens(config: ServerConfig) -> None:
    """Refuse a configuration that revokes tokens, but never verifies one."""
    needed = config.domain or config.login.issuer or any(auth.can_verify for auth in auth_sections(config))
    if config.revoked_tokens and not needed:
        raise ConfigError(
            "revoked_tokens: has no effect, because no port requires tokens; set a key, such as "
            "upstream.auth.ecdsa_public_key_file"
        )
