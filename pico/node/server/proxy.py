"""The part of a node that builds the proxy port and its middleware, and keeps them configured."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from pico.access.rules import Rules
from pico.base.names import EndpointKey
from pico.config.addresses import parse_public_url
from pico.config.proxy import Pages
from pico.config.server import ServerConfig
from pico.errors import ConfigError
from pico.net.http.access_log import AccessLogger
from pico.net.http.exchange import Exchange
from pico.net.http.headers import RequestIds
from pico.net.http.server import ServerSettings
from pico.node.cluster.member_table import EndpointChanges
from pico.node.facts import FactKey, FactKind
from pico.node.interfaces import Identity
from pico.node.proxy.access import Access, Tables, make_tables
from pico.node.proxy.attempt import attempt_of
from pico.node.proxy.authorizer import Authorizer, Policy
from pico.node.proxy.domains import access_lines, key_of
from pico.node.proxy.headers import TrustedProxies
from pico.node.proxy.logout import Logouts
from pico.node.proxy.metrics import ProxyMetrics
from pico.node.proxy.middleware import HSTS, ErrorResponses, Middleware, TenantLimits
from pico.node.proxy.namesakes import Namesakes
from pico.node.proxy.pending import PendingRequests
from pico.node.proxy.port import ProxyPort, ProxySettings
from pico.node.proxy.responses import ErrorPages
from pico.node.proxy.sticky import StickyVisitors
from pico.node.proxy.streams import RawStreams
from pico.node.proxy.tokens import OptionalTokens, TokenResponses, check_other_site, check_permitted
from pico.node.server.cluster import ClusterPart
from pico.node.server.part import Part
from pico.node.server.settings import http_limits, make_domains
from pico.node.server.shared import Node
from pico.node.server.upstream import UpstreamPart
from pico.node.server.verifiers import AllowAll, PortVerifiers
from pico.node.upstream.sharing import SharingNotices
from pico.tunnel.session import SHARED_LIMITS, TunnelSettings
from pico.wire.link_streams import Kind

if TYPE_CHECKING:
    from pico.access.authenticators.login import Accounts
    from pico.access.gate import Gate
    from pico.node.server.access import Gates

#: Seconds for which logouts and new private endpoints are batched, because closing their connections requires scanning
#: all connections.
_CLOSING_DELAY = 1.0


class ProxyPart(Part):
    """Connects the clients of the proxy port to endpoints.

    :ivar authorizer: decides who may reach which endpoint, for all entry points.
    :ivar metrics: the metrics of the proxy port.
    :ivar port: the proxy port. Its listener belongs to :class:`~pico.node.server.client_listeners.ClientListeners`.
    :ivar pending: the waiting requests for endpoints that have just lost their last upstream.
    :ivar private_uses: reports the use of private endpoints.
    """

    def __init__(
        self,
        node: Node,
        verifiers: PortVerifiers,
        cluster: ClusterPart,
        upstream: UpstreamPart,
        *,
        port_refusal: Callable[[EndpointKey, Kind, str], str],
        has_certificate: Callable[[str], bool],
        joined_tenants: Callable[[], Iterable[str]],
    ) -> None:
        """:param port_refusal: see :class:`Authorizer`.
        :param has_certificate: returns whether a host has a certificate, or can get one.
        :param joined_tenants: returns the tenants of the fleet, or at least those that have capital letters.
        """
        config = node.config
        self._node = node
        self._cluster = cluster
        self._has_certificate = has_certificate
        self.metrics = ProxyMetrics(node.metrics)
        self._sticky = StickyVisitors(cluster.selector.choose_agent, node.deadlines)
        self.pending = PendingRequests(
            selector=cluster.selector,
            is_served=lambda key: bool(node.registry.count(key) or node.members.locations(key)),
            has_tunnel=lambda key: bool(node.registry.count(key)),
            take_over=self._sticky.take_over,
            proxy=config.proxy,
            deadlines=node.deadlines,
            proxy_metrics=self.metrics,
        )
        self._domain = parse_public_url(config.proxy.public_url).host if config.proxy.public_url else ""
        self._privacy = upstream.privacy
        self._protection = upstream.protection
        self.authorizer = Authorizer(
            private=self._privacy.keys,
            with_rules=self._protection.with_clients,
            is_known=self.pending.is_known,
            port_refusal=port_refusal,
            namesakes=Namesakes(lambda: chain(joined_tenants(), self._known_tenants()), node.clock.seconds),
            deadlines=node.deadlines,
        )
        errors = ErrorResponses(self.metrics)
        self._limits = TenantLimits(errors, config)
        self._logouts = Logouts(node.facts, node.time_of_day)
        self.port = self._make_port(errors)
        self.private_uses = self.port.streams.private.reports
        self._verifiers = verifiers
        #: Whether any session has been logged out. Until then, requests skip the check for logouts.
        self._has_ended_sessions = any(node.facts.items([FactKind.ENDED_SESSION]))
        self._closing = node.deadlines.watch(self.port.review)
        self._next_closing = 0.0
        self._access = Access(errors, self._make_gate, lambda host: self.port.domains.find(host), self._logouts.end)
        self._gates: Gates | None = None
        self._login: Sequence[Middleware] = ()
        self._backend_site: Middleware | None = None
        self._staff_site: Middleware | None = None
        self._accounts: Accounts | None = None
        self._access.use_rules(load_rules(config))
        self.use_verifiers(verifiers)
        self._sharing_notices = SharingNotices(node.registry, node.members, node.deadlines.turn)
        self._privacy.added.subscribe(self._review_soon)
        node.facts.changed.subscribe(self._facts_changed)
        node.registry.endpoint_changed.subscribe(self._endpoint_changed)
        cluster.others_changed.subscribe(self._others_changed)

    @property
    def config(self) -> ServerConfig:
        """The configuration whose tokens and rules for staff are in effect."""
        return self._verifiers.config

    def _known_tenants(self) -> list[str]:
        """Return the tenants that have a tunnel to any node, or have had a private endpoint."""
        remote = (key for entry in self._node.table.entries for key in entry.served)
        return [key.tenant for key in chain(self._node.registry.keys(), remote, self._privacy.keys)]

    def _count_tunnels(self, key: EndpointKey) -> int:
        return self._node.registry.count(key) + sum(each.tunnels for each in self._node.members.locations(key))

    def _make_port(self, errors: ErrorResponses) -> ProxyPort:
        node = self._node
        config = self._node.config
        settings = proxy_settings(config)
        streams = RawStreams(
            authorizer=self.authorizer,
            limits_of=self._limits.of,
            count_tunnels=self._count_tunnels,
            selector=self._cluster.selector,
            pending=self.pending,
            proxy=config.proxy,
            access_log=settings.access_log,
            node_id=node.id,
            deadlines=node.deadlines,
            metrics=node.metrics,
        )
        port = ProxyPort(
            streams,
            sticky=self._sticky,
            domains=make_domains(config),
            errors=errors,
            is_down=lambda key: key in node.registry.down or node.table.is_down(key),
            logout_answered=self._logouts.agent_answered,
            settings=settings,
            cache=node.cache,
            proxy_metrics=self.metrics,
            ids=RequestIds(random.Random()),
            shared_hosts=config.own_domains,
        )
        node.metrics.gauge(
            "pico_proxy_waiting_requests",
            "Requests waiting because their endpoint recently lost its last upstream.",
            lambda: len(self.pending) + len(self._sticky.waiting),
        )
        node.metrics.gauge(
            "pico_proxy_connections", "Clients connected to the proxy port.", lambda: port.clients.connections
        )
        node.metrics.gauge(
            "pico_proxy_shared_connections",
            "Connections of forwarders that carry many clients each.",
            lambda: port.shared.count,
        )
        return port

    def access_lines(self, key: EndpointKey) -> Sequence[bytes]:
        """Return the response headers that tell an agent how clients reach its endpoint.

        See :func:`pico.node.proxy.domains.access_lines`.
        """
        selects_tenant = bool(key.tenant) and not self.port.domains.host_of(key, self._domain)
        token_selects_tenant = selects_tenant and bool(self._verifiers.optional)
        needs_token = self._verifiers.config.proxy.auth.for_everyone or token_selects_tenant
        lines = access_lines(
            key, self.port.domains, self._domain, needs_token=needs_token, has_certificate=self._has_certificate
        )
        return [*lines, b"x-pico-proxy-login: yes"] if self._login else lines

    def _install_policy(self) -> None:
        """Give the authorizer and the proxy port the current settings, with only the middleware that they need."""
        port = self.port
        verifiers = self._verifiers
        resources = verifiers.resources
        hsts = port.server_settings.own_lines
        required = verifiers.config.proxy.auth.for_everyone
        middleware: list[Middleware] = []
        if required or resources:
            middleware.append(TokenResponses(required, resources))
        if self._has_ended_sessions:
            middleware.append(self._logouts)
        access = self._access
        if access.used:
            middleware.append(access)
        middleware += self._login
        if hsts:
            middleware.append(HSTS(hsts))
        if self._limits.is_needed:
            middleware.append(self._limits)
        optional = verifiers.optional
        policy = Policy(
            verifier=None if isinstance(verifiers.clients, AllowAll) else verifiers.clients,
            optional=OptionalTokens(optional, self._node.clock) if optional is not None else None,
            resources=resources,
            stream_rule=access.refusal_of,
            middleware=middleware,
            sites=[site for site in (self._backend_site, self._staff_site) if site is not None],
            required=required,
            ends_with_token=not verifiers.config.proxy.auth.disable_disconnect_on_expiry,
        )
        port.use_policy(policy)

    def _make_gate(self, rules: Rules, of_tenant: bool) -> Gate:
        if self._gates is None:
            from pico.node.server.access import Gates  # other nodes do not need them

            self._gates = Gates(self._node, self.port, self._verifiers, self._check_token)
            self._gates.use_accounts(self._accounts)
        return self._gates.make(rules, of_tenant)

    def _check_token(self, exchange: Exchange, identity: Identity) -> str:
        """Check that a token permits the requested endpoint, and return the endpoint's name.

        If the ``Host`` header names another endpoint that has access rules, the token must permit that endpoint too.
        See :class:`pico.node.tokens.authenticator.TokenHolders`.
        """
        attempt = attempt_of(exchange)
        key = exchange.endpoint
        name = attempt.route.endpoints[0]
        check_permitted(identity, name)
        other = self.authorizer.other_site(attempt, key.tenant, key.endpoint)
        if other and self._access.has_rules(key_of(key.tenant, other)):
            check_other_site(identity, other)
        return name

    def client_of(self, exchange: Exchange) -> str:
        """Return the address of a request's client, which a trusted proxy may have named."""
        return self.port.errors.trusted.client_of(exchange.peer_host, exchange.head.headers)

    def use_backend_site(self, site: Middleware | None) -> None:
        """Serve the fleet's API to backends, or with ``None`` stop doing that."""
        self._backend_site = site
        self._install_policy()

    def use_login(self, login: Sequence[Middleware], accounts: Accounts | None, staff: Middleware | None) -> None:
        """Install the middleware that logs visitors in; none if the node has no identity provider.

        :param accounts: the authenticator for access rules that require a login.
        :param staff: the site for staff.
        """
        self._login = login
        self._staff_site = staff
        self._accounts = accounts
        if self._gates is not None:
            self._gates.use_accounts(accounts)
        self._install_policy()

    def _facts_changed(self, keys: Sequence[FactKey]) -> None:
        """Start refusing sessions that were logged out, and schedule the closing of their connections."""
        if not any(key.kind is FactKind.ENDED_SESSION for key in keys):
            return
        if not self._has_ended_sessions:
            self._has_ended_sessions = True
            self._install_policy()
        self._review_soon()

    def _review_soon(self) -> None:
        now = self._node.clock.seconds()
        if now >= self._next_closing:
            self._next_closing = now + _CLOSING_DELAY
            self._closing.set(_CLOSING_DELAY)

    # Changes of endpoints

    def _endpoint_changed(self, key: EndpointKey) -> None:
        served = self._node.registry.served(key)
        if served is None:
            self._others_changed(EndpointChanges(lost=[key]))
        else:
            rules = [key] if served.rules else []
            addresses = [key] if served.addresses else []
            replicas = [key] if served.replicas else []
            self._others_changed(EndpointChanges([key], rules=rules, addresses=addresses, replicas=replicas))

    def _others_changed(self, changes: EndpointChanges) -> None:
        self._privacy.update(changes)
        self._protection.update(changes)
        self._sharing_notices.check([*changes.served, *changes.lost])
        self._update_sticky(changes)
        self.pending.served(changes.served)
        self.pending.lost(changes.lost)

    def _update_sticky(self, changes: EndpointChanges) -> None:
        node = self._node
        sticky = self._sticky
        known = [key for key in (*changes.served, *changes.lost) if key in sticky.endpoints] if sticky.endpoints else []
        for key in {*changes.replicas, *known}:
            elsewhere = [name for location in node.members.locations(key) for name, _ in location.replicas]
            sticky.update(key, [*(tunnel.replica for tunnel in node.registry.tunnels(key)), *elsewhere])

    # Part

    def prepare(self, config: ServerConfig) -> Callable[[], None]:
        # A reload cannot turn TLS on or off.
        as_started = replace(config.proxy, tls=self._node.config.proxy.tls)
        settings = proxy_settings(replace(config, proxy=as_started))
        balancers = TrustedProxies(config.proxy_protocol_from, "proxy_protocol_from")
        domains = make_domains(config)
        access = load_rules(config)

        def commit() -> None:
            self._node.balancers.trusted = balancers
            self.port.configure(settings)
            self.port.streams.configure(config.proxy, settings.access_log)
            self.port.domains = domains
            self._limits.configure(config)
            # New gates have no cached decision for the last request of each connection. Decisions depend on secrets
            # and trusted proxies too, so the gates are recreated even if the rules are unchanged.
            self._access.use_rules(access)
            if self._gates is not None:
                # This includes gates that were just created for the node's first rules.
                self._gates.configure(config)
            self._install_policy()
            self.port.review()
            self.pending.configure(config.proxy)

        return commit

    def use_verifiers(self, verifiers: PortVerifiers) -> None:
        self._verifiers = verifiers
        if self._gates is not None:
            self._gates.use_verifiers(verifiers)
            self._access.check_connections()
        self._install_policy()
        self.port.review()

    def drain(self) -> None:
        self.port.clients.stop_keep_alive()

    def undrain(self) -> None:
        self.port.clients.resume_keep_alive()

    async def close(self) -> None:
        self._closing.cancel()
        self._sticky.stop()


#: The maximum size of a custom error page in bytes. The page is sent for every failed request of a browser.
_MAX_PAGE = 64 * 1024


def proxy_settings(config: ServerConfig) -> ProxySettings:
    proxy = config.proxy
    http = config.proxy.http
    hsts = proxy.hsts_max_age if proxy.tls.enabled else 0
    server = ServerSettings(
        head_timeout=http.read_header_timeout,
        idle_timeout=http.idle_timeout,
        write_timeout=http.write_timeout,
        half_close_timeout=http.half_close_timeout,
        max_requests=http.max_requests,
        limits=http_limits(config),
        own_lines=(b"Strict-Transport-Security: max-age=%d" % hsts,) if hsts else (),
    )
    access_log = AccessLogger(proxy.access_log, config.log, "proxy.access")
    # The node sends no pings, and waits for clients as on TCP connections, so that a suspended forwarder loses nothing.
    shared = TunnelSettings(
        keepalive_interval=0.0,
        close_timeout=0.0,
        limits=SHARED_LIMITS,
        pacing=config.upstream.pacing,
        bbr=config.upstream.bbr,
    )
    trusted = TrustedProxies(proxy.trusted_proxies)
    return ProxySettings(proxy, server, trusted, access_log, load_pages(proxy.pages), shared)


def load_rules(config: ServerConfig) -> Tables[Rules]:
    """Load and validate the node's access rules.

    :raises ConfigError: a rule cannot be used.
    """
    tables = make_tables(config)
    if tables:
        from pico.node.server.access import check_access  # other nodes do not need it

        check_access(config, tables)
    return tables


def load_pages(pages: Pages) -> ErrorPages:
    """Load the operator's error pages.

    :raises ConfigError: a file cannot be used.
    """
    return ErrorPages(**{name: _load_page(name, path) for name, path in msgspec.structs.asdict(pages).items()})


def _load_page(name: str, path: str) -> str:
    if not path:
        return ""
    try:
        with open(path, "rb") as file:
            data = file.read(_MAX_PAGE + 1)
        text = data.decode("utf-8")
    except OSError as error:
        raise ConfigError(f"proxy.pages.{name}: cannot read {path}: {(error.strerror or '').lower()}") from None
    except UnicodeDecodeError:
        raise ConfigError(f"proxy.pages.{name}: {path} is not UTF-8") from None
    if len(data) > _MAX_PAGE:
        raise ConfigError(f"proxy.pages.{name}: {path} is too large; must be at most {_MAX_PAGE // 1024} KiB")
    return text
