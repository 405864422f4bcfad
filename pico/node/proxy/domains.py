"""Maps a hostname to a tenant and an endpoint. This module does no I/O.

A host belongs to the most specific domain that matches: ``app.example.com``, then ``*.example.com``, then ``*.com``,
then ``*``. The part of the host that ``*`` matches is the name of the endpoint. If no agent serves that name, the
closest wildcard endpoint gets the request: for ``a.b.previews``, that is ``*.b.previews``, then ``*.previews``. No
endpoint can therefore take over another endpoint's host, or get requests for hosts outside its tenant's domains.

A device address such as ``photos--KEY.example.com`` is routed like ``photos.example.com``, unless an endpoint is named
``photos--KEY``. The agent checks the key.

Hosts outside all domains name no endpoint, because a customer may point a domain at the node before it is configured.
Only if no domain is configured at all is the first label of a host used as the endpoint's name.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from ipaddress import ip_address
from typing import Final

from pico.base.bounded import BoundedDict
from pico.base.names import (
    DEFAULT_TENANT,
    DEVICE_KEY_LENGTH,
    MAX_NAME,
    READABLE,
    EndpointKey,
    TenantId,
    device_host,
    is_public_host,
    similar_label,
    split_device_host,
)
from pico.errors import ConfigError, RemoteProtocolError

#: The maximum number of DNS labels in an endpoint's name. Each label may need a lookup.
MAX_LABELS: Final = 8

#: The maximum number of hosts whose routes are cached. Clients can send arbitrary hosts.
MAX_HOSTS: Final = 4096

_HOST_NAME: Final = re.compile(r"[a-z0-9_.-]+")


class HostRoute:
    """The tenant and the candidate endpoints for the requests to a host.

    :ivar tenant: the owner of the host. On the default tenant's hosts, a client's token may select another tenant.
    :ivar endpoints: the names of the candidate endpoints, of which the first that is served wins; empty if the host
        names no endpoint.
    :ivar keys: the keys of these endpoints in ``tenant``.
    :ivar any_host: whether every host below the domain leads to this endpoint, so that clients can invent hostnames.
    :ivar literal: if the host looks like a device address (``name--KEY``), the endpoint that is literally named so,
        which takes precedence if it is served. It is empty if no endpoint can have that name, and ``None`` for other
        hosts.
    """

    __slots__ = ("any_host", "endpoints", "keys", "literal", "tenant")

    def __init__(
        self, tenant: TenantId, endpoints: Sequence[str], *, any_host: bool = False, literal: str | None = None
    ) -> None:
        self.any_host = any_host
        self.endpoints = endpoints
        self.keys = [key_of(tenant, endpoint) for endpoint in endpoints]
        self.literal = literal
        self.tenant = tenant

    def keys_in(self, tenant: TenantId) -> list[EndpointKey]:
        """Return the keys of the candidate endpoints in the tenant that a client's token has selected."""
        if tenant == self.tenant:
            return self.keys
        return [key_of(tenant, key.endpoint) for key in self.keys]


#: The route of hosts outside all configured domains.
NO_ROUTE: Final = HostRoute(DEFAULT_TENANT, ())

#: The route of IP addresses and of hostnames without a dot.
NO_NAME: Final = HostRoute(DEFAULT_TENANT, ())

#: The cache of :func:`route_to`. Compiled code reads it several times faster than an ``lru_cache``.
_ROUTES: Final[BoundedDict[object, HostRoute]] = BoundedDict(MAX_HOSTS)


class Domains:
    """The domains of all tenants."""

    __slots__ = ("_below", "_exact", "_former", "_hosts", "_known", "_shared", "_suffixes", "login_host")

    def __init__(
        self, domains: Iterable[tuple[str, TenantId, Sequence[str]]], login_host: str = "", former: Sequence[str] = ()
    ) -> None:
        """:param domains: for each tenant, the name of the setting, the tenant's ID, and its domains in the syntax of
            ``proxy.domains``.
        :param login_host: the host at which visitors log in. It names no endpoint, because an endpoint there could log
            visitors in without asking them.
        :param former: the node's former domains. No wildcard gives them to an endpoint, because agents and backends
            send their tokens there.
        :raises ConfigError: two tenants have the same domain, or two kinds of hosts would name the same endpoints.
        """
        self.login_host = login_host
        self._former = former
        #: The tenant and endpoint of each host that is configured without a wildcard.
        self._exact: dict[str, tuple[TenantId, str]] = {}
        #: The tenant and endpoint of each wildcard domain, keyed by its suffix (empty for ``*``). An empty endpoint
        #: means that the host's leading labels name the endpoint.
        self._below: dict[str, tuple[TenantId, str]] = {}
        #: The reverse mappings: an exact host for each endpoint, and the wildcard suffix for each tenant.
        self._hosts: dict[tuple[TenantId, str], str] = {}
        self._suffixes: dict[TenantId, str] = {}
        self._known: BoundedDict[bytes, HostRoute] = BoundedDict(MAX_HOSTS)
        owners: dict[str, str] = {}
        for setting, tenant, entries in domains:
            for entry in entries:
                pattern, _, endpoint = entry.partition("=")
                if pattern in owners:
                    raise ConfigError(f"{setting}: {pattern!r} is already in {owners[pattern]}; remove one of them")
                owners[pattern] = setting
                if pattern.startswith("*"):
                    self._below[pattern[2:]] = (tenant, endpoint)
                    if not endpoint:
                        self._suffixes.setdefault(tenant, pattern[2:])
                else:
                    self._exact[pattern] = (tenant, endpoint)
                    self._hosts.setdefault((tenant, endpoint), pattern)
            if "*" in entries and any(entry.startswith("*.") and "=" not in entry for entry in entries):
                raise ConfigError(
                    f"{setting}: '*' cannot be combined with other wildcards, because different hosts would name the "
                    "same endpoint; give it to a tenant of its own"
                )

        self._shared = set(_shared([*self._exact.items(), *self._below.items()]))

    def __bool__(self) -> bool:
        """Return whether any domain is configured. If so, hosts outside the domains name no endpoint."""
        return bool(self._exact or self._below)

    def find(self, host: bytes) -> HostRoute:
        """Return the tenant and the candidate endpoints for a Host header value, which may have a port."""
        route = self._known.get(host)
        if route is not None:
            return route
        route = self._find(host)
        if len(host) <= MAX_NAME:
            self._known.put(host, route)
        return route

    def owns(self, host: str) -> bool:
        """Whether a host in lower case is in one of the domains."""
        return self.find(host.encode()) not in (NO_NAME, NO_ROUTE)

    def has_wildcard(self, domain: str) -> bool:
        """Return whether ``*.DOMAIN`` is configured for the given domain."""
        return bool(domain) and domain in self._below

    def is_shared(self, domain: str) -> bool:
        """Whether several tenants have hosts at or below a domain."""
        return domain in self._shared

    def host_of(self, key: EndpointKey, domain: str = "") -> str:
        """Return a host that is routed to an endpoint, or an empty string if there is no such host.

        :param domain: the domain below which a host is preferred.
        """
        below = [f"{key.endpoint}.{suffix}" for suffix in (domain, self._suffixes.get(key.tenant, "")) if suffix]
        for host in (*below, self._hosts.get((key.tenant, key.endpoint), "")):
            if is_public_host(host) and self._leads_to(host, key):
                return host
        return ""

    def routed_host(self, key: EndpointKey, *candidates: bytes) -> bytes:
        """Return a hostname that really leads to the endpoint ``key``: the first such host in ``candidates``, or else
        the endpoint's configured host; empty if it has none.

        A client can send any host together with ``x-pico-endpoint``, and can spell a host in many ways. The result is
        in lower case, and has no trailing dot and no secret ``--KEY`` part, so an auth service can base its decision on
        it.
        """
        for host in filter(None, candidates):
            route = self.find(host)
            name = name_of_host(host)
            names_endpoint = key.endpoint == route.literal or key.endpoint in route.endpoints
            if route.tenant == key.tenant and names_endpoint:
                name = name if route.literal in (None, key.endpoint) else split_device_host(name)[0]
                port = host.partition(b":")[2]
                if _HOST_NAME.fullmatch(name):
                    return name.encode("ascii") + (b":" + port if port.isdigit() else b"")
        own = self.host_of(key)
        if not own and not self and _HOST_NAME.fullmatch(key.endpoint) and "." not in key.endpoint:
            own = f"{key.endpoint}.localhost"
        return own.encode("ascii")

    def _leads_to(self, host: str, key: EndpointKey) -> bool:
        route = self._find(host.encode("ascii"))
        return route.tenant == key.tenant and (key.endpoint == route.literal or key.endpoint in route.endpoints[:1])

    def has_device_hosts(self, host: str, key: EndpointKey) -> bool:
        """Return whether the device addresses derived from a host (``name--KEY``) are routed to the endpoint too."""
        return self._leads_to(device_host(host, READABLE[:DEVICE_KEY_LENGTH]), key)

    def _find(self, host: bytes) -> HostRoute:
        name = name_of_host(host)
        route = self._find_name(name)
        if route.endpoints and name == self.login_host:
            return HostRoute(route.tenant, ())
        plain, key = split_device_host(name)
        if not key or name in self._exact:
            return route
        found = self._find_name(plain)
        belongs_to_other_tenant = bool(route.endpoints) and route.tenant != found.tenant
        if not found.endpoints or belongs_to_other_tenant:
            return route
        literal = "" if route.any_host else next(iter(route.endpoints), "")
        return HostRoute(found.tenant, found.endpoints, any_host=found.any_host, literal=literal)

    def _find_name(self, name: str) -> HostRoute:
        if "." not in name or _is_ip(name):
            return NO_NAME
        if not self:
            label = name.partition(".")[0]
            return HostRoute(DEFAULT_TENANT, (label,) if 0 < len(label) <= MAX_NAME else ())
        if len(name) > MAX_NAME:
            return NO_NAME
        if name in self._exact:
            tenant, endpoint = self._exact[name]
            return HostRoute(tenant, (endpoint,))
        if name in self._former:
            return NO_ROUTE
        labels = name.split(".")
        for count in range(1, len(labels) + 1):
            suffix = ".".join(labels[count:])
            if suffix in self._below:
                tenant, endpoint = self._below[suffix]
                if endpoint:
                    return HostRoute(tenant, (endpoint,), any_host=True)
                return HostRoute(tenant, _names(labels[:count]))
        return NO_ROUTE


def access_lines(
    key: EndpointKey,
    domains: Domains,
    domain: str,
    *,
    needs_token: bool,
    has_certificate: Callable[[str], bool] = lambda host: True,
) -> Sequence[bytes]:
    """Return header lines that tell an agent how clients reach its endpoint; see ``docs/internals/tunnel.md``.

    :param domain: the public domain below which clients reach endpoints; empty if it is not known.
    :param has_certificate: returns whether the proxy port has a certificate for a host, or does not need any.
    :raises RemoteProtocolError: clients cannot reach the endpoint, because its name cannot be part of a hostname.
    """
    host = domains.host_of(key, domain)
    if not host and domain:
        name = key.endpoint.removeprefix("*.")  # serves all hosts below the rest
        suggestion = similar_label(name)
        by_name, by_suggestion = (domains.host_of(EndpointKey(key.tenant, each), domain) for each in (name, suggestion))
        if by_suggestion and not by_name:
            raise RemoteProtocolError(
                400, f"clients cannot reach {key.endpoint!r}, because no host has such a name; call it {suggestion!r}"
            )
    if needs_token:
        needs = b"token"
    elif host or not (key.tenant or domains):
        needs = b"nothing"
    else:
        needs = b"host" if key.tenant else b"header"
    lines = [b"x-pico-proxy-needs: " + needs]
    if not host:
        return [*lines, b"x-pico-proxy-private: yes"] if needs == b"nothing" else lines
    if domains.has_device_hosts(host, key):
        certified = has_certificate(device_host(host, READABLE[:DEVICE_KEY_LENGTH]))
        lines.append(b"x-pico-proxy-private: " + (b"yes" if certified else b"certificate"))
    return [*lines, b"x-pico-proxy-host: " + host.encode("ascii")]


@lru_cache(maxsize=4096)
def key_of(tenant: TenantId, endpoint: str) -> EndpointKey:
    """Return a cached :class:`EndpointKey`, which saves creating a key for each request."""
    return EndpointKey(tenant, endpoint)


def route_to(tenant: TenantId, endpoint: str) -> HostRoute:
    """Return a cached route that leads to exactly one endpoint."""
    name = (tenant, endpoint) if tenant else endpoint
    route = _ROUTES.get(name)
    if route is None:
        route = HostRoute(tenant, (endpoint,))
        _ROUTES.put(name, route)
    return route


def name_of_host(host: bytes) -> str:
    """Return the name in a ``Host`` header, in lower case and without port."""
    return host.partition(b":")[0].removesuffix(b".").decode("ascii", "replace").lower()


def _names(labels: Sequence[str]) -> Sequence[str]:
    """Return the endpoint names that can serve a host with these DNS labels, the most specific first: ``a.b.c``,
    ``*.b.c``, ``*.c``. The result is empty if a label is empty or there are too many.
    """
    if len(labels) > MAX_LABELS or not all(labels):
        return ()
    return [".".join(labels), *(f"*.{'.'.join(labels[count:])}" for count in range(1, len(labels)))]


def _is_ip(name: str) -> bool:
    if not name[-1].isdecimal():
        return False
    try:
        ip_address(name)
    except ValueError:
        return False
    return True


def _shared(patterns: Iterable[tuple[str, tuple[TenantId, str]]]) -> Iterator[str]:
    """Find the domains at or below which several tenants have patterns."""
    first: dict[str, TenantId] = {}
    for domain, (tenant, _) in patterns:
        while domain:
            if first.setdefault(domain, tenant) != tenant:
                yield domain
            domain = domain.partition(".")[2]
