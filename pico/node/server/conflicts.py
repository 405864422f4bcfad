"""Finds the settings of a node that are valid alone, but cannot work together."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from urllib.parse import urlsplit

from pico.access.auth_methods import LoginAuth, WebhookAuth
from pico.base.names import EndpointKey, TenantId
from pico.config.auth import Auth
from pico.config.exposure import login_host
from pico.config.server import ServerConfig
from pico.errors import ConfigError
from pico.node.proxy.access import find_rules, make_tables


def find_conflicts(config: ServerConfig) -> Iterator[str]:
    """Yield a warning for each endpoint or port that its clients cannot use. The configuration must be valid."""
    proxy = config.proxy
    tables = make_tables(config)
    login = login_host(config)
    oauth = {EndpointKey(TenantId(each.tenant_id), each.endpoint_id): each for each in proxy.oauth}
    with_hosts = {"", *(tenant.id for tenant in config.tenants if tenant.domains)}
    domains = [*proxy.domains, *(each for tenant in config.tenants for each in tenant.domains)]
    hosts = {*(each.partition("=")[0] for each in domains), *(urlsplit(each.resource).hostname for each in proxy.oauth)}
    if login and login in hosts:
        yield f"login.url: visitors log in at {login}, so no endpoint can have that host; set login.url to another one"
    if config.fleet.public_api and config.upstream.auth.required and not config.upstream.auth.own_keys:
        yield "fleet.public_api: accepts no token, because upstream.auth replaces the node's own key; turn it off"
    for protocol, port in proxy.client_ports:
        key = EndpointKey(TenantId(port.tenant_id), port.endpoint_id)
        needs = [f"the rule in {each.needs_http.origin}" for each in find_rules(tables, key) if each.needs_http]
        if key.endpoint and (needs or key in oauth):
            yield (
                f"proxy.{protocol.lower()}_ports: port {port.port} refuses every client, because "
                f"{needs[0] if needs else 'proxy.oauth'} needs HTTP; give {key.name} only rules about addresses"
            )
    for key in oauth:
        if key.tenant not in with_hosts:
            yield f"proxy.oauth: no host leads to {key.name}, so its tokens open nothing; give its tenant domains"
    for tenant, sections in tables.items():
        for _, rules in sections:
            with_oauth = any(rules in find_rules(tables, key) for key in oauth)
            for rule in (each for each in rules.rules if each.asks_for((LoginAuth, WebhookAuth))):
                if proxy.auth.for_everyone or with_oauth:
                    cause = "proxy.oauth" if with_oauth else "proxy.auth"
                    advice = "remove one of them" if with_oauth else "set proxy.auth.required to false"
                    yield f"{rule.origin}: {cause} refuses browsers and webhooks before this rule is checked; {advice}"
                elif tenant and tenant not in with_hosts:
                    yield f"{rule.origin}: no host leads browsers and webhooks to {tenant!r}; give that tenant domains"


def check_domain(config: ServerConfig) -> None:
    """Refuse the settings that need ``domain`` if it is not set."""
    for setting, value in (("former_domains", config.former_domains), ("fleet.public_api", config.fleet.public_api)):
        if value and not config.domain:
            raise ConfigError(f"{setting}: has no effect without domain; set domain, or remove this setting")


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


def mistakes_in_keys(config: ServerConfig) -> Sequence[str]:
    """Return a message for each entry of ``ssh.authorized_keys`` that is invalid, or probably has no effect."""
    if not config.ssh.authorized_keys:
        return ()
    from pico.node.ssh.login import describe_mistakes  # it takes long to import

    return describe_mistakes(config.ssh.authorized_keys)
