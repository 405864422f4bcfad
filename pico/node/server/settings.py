"""Converts a node's configuration to the settings that several of its parts need."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from pico.base.names import DEFAULT_TENANT, TenantId
from pico.config.addresses import parse_public_url
from pico.config.exposure import login_host, with_addresses
from pico.config.keys import keys_of
from pico.config.server import ServerConfig, tenant_limits
from pico.node.proxy.domains import Domains
from pico.node.upstream.advertised import AdvertisedPorts
from pico.tunnel.stream_pool import StreamPoolSettings
from pico.wire.http1.events import HTTP1Limits


def stream_pool_settings(config: ServerConfig) -> StreamPoolSettings:
    return StreamPoolSettings(
        idle_streams=config.upstream.idle_streams,
        idle_timeout=config.upstream.idle_stream_timeout,
        max_waiting=config.upstream.max_pending,
        limits=http_limits(config),
    )


def bandwidth_limits(config: ServerConfig) -> Callable[[TenantId], int]:
    """Return a function that gives each tenant's limit in bytes per second."""
    limits_of = tenant_limits(config)
    return lambda tenant: limits_of(tenant).max_bytes_per_second


def advertised_ports(config: ServerConfig) -> AdvertisedPorts:
    """Return what the settings say about the ports at which clients reach the node."""
    if not config.proxy.public_url:
        return AdvertisedPorts(is_secure=config.proxy.tls.enabled)
    public = parse_public_url(config.proxy.public_url)
    return AdvertisedPorts(public.port, is_secure=public.scheme == "https")


def http_limits(config: ServerConfig) -> HTTP1Limits:
    return HTTP1Limits(header_bytes=config.proxy.http.max_header_bytes, headers=config.proxy.http.max_headers)


def make_domains(config: ServerConfig) -> Domains:
    """Combine the domains of all tenants; raise :class:`ConfigError` if two conflict."""
    tenants = [(f"tenants[{n}].domains", TenantId(each.id), each.domains) for n, each in enumerate(config.tenants)]
    sections = [("proxy.domains", DEFAULT_TENANT, config.proxy.domains), *tenants]
    return Domains(sections, login_host(config), config.own_domains[1:])


def changes(old: ServerConfig, new: ServerConfig) -> Sequence[str]:
    """Return the names of the settings that differ."""
    keys = keys_of(ServerConfig)
    lists = [leaf for path, leaf in keys.lists.items() if path == leaf.path]
    # Those that name the file of a secret have no value of their own.
    leaves = [leaf for leaf in (*keys.leaves, *lists) if not leaf.secret]
    return [leaf.dotted for leaf in leaves if leaf.value_in(old) != leaf.value_in(new)]


def settings_in_use(config: ServerConfig) -> Sequence[str]:
    """Return the names of the settings that do not have their default."""
    return changes(ServerConfig(), with_addresses(config))
