"""Creates an endpoint from the configuration of a listener: its tunnels, filters, services and health check."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import cached_property, partial
from typing import TYPE_CHECKING, TypeVar, cast

import attrs
from msgspec.structs import replace
from twisted.internet.interfaces import IReactorUDP, IStreamClientEndpoint

from pico.access.filter import Filter
from pico.agent.endpoints.endpoint_set import Endpoint, LocalService, ManagedTerms, StreamServer
from pico.agent.endpoints.service_state import ServiceState
from pico.agent.endpoints.status import EndpointStatus
from pico.agent.events import AccessRequested
from pico.agent.http.backend import LimitedBackend, ServiceBackend
from pico.agent.http.compression import Compression
from pico.agent.http.headers import header_rule, protected_header_rule
from pico.agent.http.hints import ServiceHints
from pico.agent.http.listener import LIMITS, AgentListener, ListenerSettings
from pico.agent.http.rewriter import HostRewriter, origins_of
from pico.agent.local.connector import ServiceConnector
from pico.agent.mcp.rules import OriginCheck
from pico.agent.options import DialOptions, Observers, Runtime
from pico.agent.raw.tcp import TCPListener
from pico.agent.raw.udp import UDPListener
from pico.base.names import PROTOCOLS, TCP, TLS, UDP
from pico.config.addresses import ServiceAddress, parse_service_of
from pico.config.agent import AgentConfig
from pico.config.listener import Headers, ListenerConfig
from pico.config.named_paths import private_paths
from pico.dialing.core import refusal_delays
from pico.dialing.dialer import Dialer, RoundRobinDialer, Tunnel, TunnelDialer, make_agent_token, make_dialers
from pico.dialing.listener import Listener, Watcher
from pico.dialing.settings import keep_private
from pico.dialing.shared_tunnels import SharedTunnels, SharingDialer, SharingListener
from pico.dialing.token import FleetToken
from pico.errors import ConfigError
from pico.net.connecting import Permit
from pico.net.http.access_log import AccessLogger, RequestMetricFamilies
from pico.net.http.headers import REQUEST_ID_LINE
from pico.tunnel.endpoint import link_to
from pico.wire.http1.headers import HeaderCache

if TYPE_CHECKING:
    from pico.access.authenticators.approval_requests import AccessRequest
    from pico.access.gate import Gate
    from pico.access.store import AccessStore
    from pico.agent.access.gates import AccessTools
    from pico.agent.http.http2 import HTTP2Backend
    from pico.agent.http.route_table import PathRoute
    from pico.agent.local.health import HealthCheck

_Listener = TypeVar("_Listener", bound=AgentListener)


@attrs.frozen
class _Reach:
    """How the services of one endpoint are reached.

    :ivar local: a part of this program that replaces the service at ``addr``.
    :ivar terms: those of a managed service.
    :ivar state: gets the result of each connection.
    """

    local: LocalService | None
    terms: ManagedTerms | None
    state: ServiceState

    @property
    def permit(self) -> Permit | None:
        return self.terms.permit if self.terms is not None else None


class EndpointFactory:
    """Creates the endpoints of an agent, which share its token, dialers and access control."""

    def __init__(
        self,
        config: AgentConfig,
        runtime: Runtime,
        observers: Observers,
        dial: DialOptions,
        mcp: Collection[str],
        state: AccessStore | str,
        wait_for_folders: bool = False,
    ) -> None:
        """See :func:`pico.agent.assembly.make_agent` for the parameters."""
        self._config = config
        self._dial = dial
        #: The dialers, keyed by an endpoint's protocol, whether the endpoint has a gate, and whether it is protected.
        self._dialers: dict[tuple[str, bool, bool], Sequence[Dialer]] = {}
        self._families = (
            RequestMetricFamilies(runtime.metrics, "pico_agent", ["endpoint"]) if config.server.enabled else None
        )
        self._mcp = mcp
        self._observers = observers
        self._on_served = observers.on_event if observers.requests else None
        self._runtime = runtime
        self._state = state
        self._wait_for_folders = wait_for_folders
        self.token = dial.token or make_agent_token(
            config.connect,
            dial.token_file,
            dial.environment,
            reactor=runtime.reactor,
            clock=runtime.clock,
            time_of_day=runtime.time_of_day,
        )

    def make(
        self, config: ListenerConfig, local: LocalService | None = None, terms: ManagedTerms | None = None
    ) -> Endpoint:
        """Create an endpoint, without starting it.

        :param local: a part of this program that replaces the service at ``addr``.
        :raises pico.errors.ConfigError: a setting cannot be used.
        """
        runtime = self._runtime
        written = config
        connect = self._config.connect
        if config.routes or not checked_service(config).is_on_network:
            if self._dial.node is not None:
                raise ConfigError(f"{config.endpoint_id}: an agent inside a node cannot use routes, folders or sockets")
            from pico.agent.http.route_rules import with_index_rules  # Most agents do not need it.

            config = with_index_rules(config)
        connections = config.connections or self._config.connections
        shared = self._shared if connections <= self._config.connections else None
        plain = [each if terms is None else each.for_service(terms.service) for each in self._dialers_for(config)]
        offering = plain if shared is None else [each.for_sharing() for each in plain]
        gate = None
        checked: Callable[[TunnelDialer], TunnelDialer] = _unchecked
        if config.rules:
            gate, checked = self._access.protect(config)
        # Listeners start with different nodes.
        first = runtime.rng.randrange(len(connect.url))
        dialer: TunnelDialer = RoundRobinDialer([*map(checked, offering)], clock=runtime.clock, first=first)
        make_listener: Callable[..., Listener] = Listener
        if shared is not None:
            dialer = SharingDialer(shared, dialer, lambda connection: checked(plain[0].over(connection)))
            make_listener = partial(SharingListener, shared)
        status = EndpointStatus(
            config.endpoint_id, connections, (terms or self._observers).on_event, runtime.time_of_day
        )
        reach = _Reach(local, terms, ServiceState(status, runtime.clock))
        service = checked_service(config)
        served, server = self._make_listener(config, service, reach, gate)
        status.listener = listener = make_listener(
            config.endpoint_id,
            dialer=dialer,
            clock=runtime.clock,
            on_stream=server.serve,
            watcher=status,
            rng=runtime.rng,
            connections=status.wanted,
            refusals=refusal_delays(connect.keepalive_interval, joined=bool(connect.identity)),
        )
        is_checked = config.health.seconds or config.health.status
        check = self._make_check(config, service, reach, status) if is_checked else None
        return Endpoint(
            config=written,
            status=status,
            state=reach.state,
            listener=listener,
            server=server,
            served=served,
            gate=gate,
            local=local,
            check=check,
        )

    def make_control(self, watcher: Watcher) -> Listener:
        """Create the listener of a control tunnel, which has no endpoint and accepts no streams."""
        runtime = self._runtime
        connect = self._config.connect
        nodes = self._dialers_for(ListenerConfig(endpoint_id="", addr=""))
        return Listener(
            "",
            dialer=RoundRobinDialer(nodes, clock=runtime.clock, first=runtime.rng.randrange(len(nodes))),
            clock=runtime.clock,
            on_stream=lambda stream: stream.abortConnection(),
            watcher=watcher,
            rng=runtime.rng,
            refusals=refusal_delays(connect.keepalive_interval, joined=True),
        )

    @cached_property
    def _shared(self) -> SharedTunnels | None:
        """The connections that the endpoints share; ``None`` if each has its own."""
        runtime = self._runtime
        connect = self._config.connect
        if not isinstance(self.token, FleetToken) or not connect.shared_tunnels:
            return None
        nodes = [each.for_sharing() for each in self._dialers_for(ListenerConfig(endpoint_id="", addr=""))]
        return SharedTunnels(
            nodes,
            connections=self._config.connections,
            refusals=refusal_delays(connect.keepalive_interval, joined=True),
            rng=runtime.rng,
        )

    def _dialers_for(self, config: ListenerConfig) -> Sequence[Dialer]:
        key = config.protocol, bool(config.rules), config.is_protected
        if key not in self._dialers:
            self._dialers[key] = make_dialers(
                self._config.connect,
                self.token,
                self._dial.environment,
                machine=self._dial.machine,
                protocol=config.protocol if config.protocol in PROTOCOLS else "",
                access=bool(config.rules),
                unprotected=not config.is_protected,
                reactor=self._runtime.reactor,
                deadlines=self._runtime.deadlines,
                node=self._dial.node,
            )
        if not (config.sticky or config.standby):
            return self._dialers[key]
        return [
            each.for_replica(config.addr, sticky=config.sticky, standby=config.standby) for each in self._dialers[key]
        ]

    @cached_property
    def _private_paths(self) -> Sequence[str]:
        return list(private_paths(self._config))

    @cached_property
    def _access(self) -> AccessTools:
        """The objects that the gates of all endpoints share. They are imported lazily, since few agents have access
        rules.
        """
        from pico.access.store import store_in
        from pico.agent.access.gates import AccessTools

        on_event = self._observers.on_event  # A reference to this factory would form a cycle.

        def report(request: AccessRequest) -> None:
            event = AccessRequested(
                request.scope.endpoint, request.number, request.name, request.browser, request.client
            )
            on_event(event)

        return AccessTools(
            store_in(self._state) if isinstance(self._state, str) else self._state,
            self._config,
            reactor=self._runtime.reactor,
            deadlines=self._runtime.deadlines,
            time_of_day=self._runtime.time_of_day,
            on_access_request=report,
        )

    def _make_listener(
        self,
        config: ListenerConfig,
        service: ServiceAddress,
        reach: _Reach,
        gate: Gate | None,
    ) -> tuple[ServiceBackend | HTTP2Backend | TCPListener | UDPListener, StreamServer]:
        """Return the owner of the connections to the service, and the object that serves streams."""
        if config.protocol == "http":
            return self._make_http(config, reach, gate)
        raw = (self._make_udp if config.protocol == UDP else self._make_tcp)(config, service, reach)
        raw.gate = gate
        return raw, raw

    def _make_http(
        self, config: ListenerConfig, reach: _Reach, gate: Gate | None
    ) -> tuple[ServiceBackend | HTTP2Backend, StreamServer]:
        """Connect an endpoint with its main service and the services of its routes; see :meth:`_make_listener`."""
        shared = self._make_filters(config, gate)
        if not config.routes:
            return self._make_service(AgentListener, config, reach, gate, shared)
        from pico.agent.http.route_table import RouteTable  # Most agents do not need these.
        from pico.agent.http.router import RouteListener, Router

        table = RouteTable(config.routes)
        routes = [
            self._make_service(
                partial(RouteListener, route),
                config.for_route(route.config),
                attrs.evolve(reach, local=None),
                gate,
                shared,
                route,
            )[1]
            for route in table.routes
        ]
        return self._make_service(partial(Router, table, routes, shared), config, reach, gate, shared)

    def _make_service(
        self,
        make_listener: Callable[..., _Listener],
        config: ListenerConfig,
        reach: _Reach,
        gate: Gate | None,
        shared: Sequence[Filter],
        route: PathRoute | None = None,
    ) -> tuple[ServiceBackend | HTTP2Backend, _Listener]:
        """Create the backend and the listener of one HTTP service.

        :param shared: the filters that all services of the endpoint have in common.
        """
        service = checked_service(config)
        local = reach.local
        cache = HeaderCache(protected_header_rule if config.access else header_rule, skip_first=REQUEST_ID_LINE)
        connector = self._connector(reach, config, service, route)
        backend = self._make_backend(connector, config, service, cache)
        filters = [*shared]
        if route is not None and route.stripped:
            from pico.agent.http.router import StrippedPrefix  # Most agents do not need it.

            filters.append(StrippedPrefix(route))
        if config.headers != Headers():
            from pico.agent.http.filters import HeaderEdits  # Most agents do not need it.

            filters.append(HeaderEdits(config.headers))
        prefix = route.stripped if route is not None else b""
        strip = route.service_target if route is not None and prefix else None
        settings = ListenerSettings(
            endpoint=config.endpoint_id,
            service=local.name if local is not None else str(service),
            local=local is not None,
            base_path=service.path.encode("ascii"),
            rewriter=_make_rewriter(config, service, prefix),
            response_timeout=config.response_timeout,
            http2=config.http2,
            filters=filters,
            gate=gate,
            cause=(lambda: connector.problem) if isinstance(connector, ServiceConnector) else None,
            route=route.config.path if route is not None else "",
            compression=self._make_compression(config),
            hints=ServiceHints(config, service, route is not None) if isinstance(connector, ServiceConnector) else None,
        )
        if reach.terms is not None and not config.host_header:
            own = _make_rewriter(replace(config, rewrite_host=True), service, prefix)
            settings = attrs.evolve(settings, own_rewriter=own, wants_own_host=reach.terms.wants_own_host)
        inspector = self._observers.inspector
        if inspector is not None:
            from pico.agent.endpoints.inspection import make_target  # services run without it

            target = make_target(config, service, settings, backend, strip, prefix)
            settings = attrs.evolve(settings, tap=inspector.watch(target))
        return backend, make_listener(
            settings,
            backend=backend,
            access_log=AccessLogger(config.access_log, self._config.log, "proxy.http.access"),
            cache=cache,
            deadlines=self._runtime.deadlines,
            on_served=self._on_served,
            request_metrics=self._families.of(config.endpoint_id) if self._families is not None else None,
        )

    def _make_compression(self, config: ListenerConfig) -> Compression | None:
        # The agent of an SSH client runs in the node, where responses have already crossed the slow line.
        if config.compress == "off" or self._dial.node is not None:
            return None
        return Compression(self._runtime.deadlines, everything=config.compress == "all", protected=bool(config.rules))

    def _make_filters(self, config: ListenerConfig, gate: Gate | None) -> Sequence[Filter]:
        first = [OriginCheck()] if config.endpoint_id in self._mcp else []
        if not config.filters:
            return [*first, gate] if gate is not None else first
        from pico.agent.http.filters import make_filters  # Most agents do not need it.

        return [*first, *make_filters(config, gate, self._runtime.clock.seconds)]

    def _make_tcp(self, config: ListenerConfig, service: ServiceAddress, reach: _Reach) -> TCPListener:
        return TCPListener(
            config.endpoint_id,
            reach.local.name if reach.local is not None else str(service),
            connector=self._connector(reach, config, service),
            access_log=AccessLogger(config.access_log, self._config.log, "proxy.tcp.access"),
            clock=self._runtime.clock,
            on_served=self._on_served,
            proxy_protocol=config.proxy_protocol,
            tls=config.protocol == TLS,
        )

    def _make_udp(self, config: ListenerConfig, service: ServiceAddress, reach: _Reach) -> UDPListener:
        listener = UDPListener(
            config.endpoint_id,
            service,
            reactor=cast(IReactorUDP, self._runtime.reactor),
            access_log=AccessLogger(config.access_log, self._config.log, "proxy.udp.access"),
            deadlines=self._runtime.deadlines,
            on_served=self._on_served,
            on_result=partial(reach.state.seen, ""),
            permit=reach.permit,
        )
        reach.state.add_service("", listener.test)
        return listener

    def _make_check(
        self,
        config: ListenerConfig,
        service: ServiceAddress,
        reach: _Reach,
        status: EndpointStatus,
    ) -> HealthCheck:
        """Make the health check of a service."""
        from pico.agent.local.health import HealthCheck, ServiceProbe  # most agents do not need it

        probe = ServiceProbe(config, service, self._connector(reach, config, service), self._runtime.clock)
        check = HealthCheck(
            probe.check, config.health.seconds, deadlines=self._runtime.deadlines, on_change=status.service_checked
        )

        def use_link(tunnel: Tunnel) -> None:
            link = link_to(config.endpoint_id, tunnel.url, tunnel.proxy)
            if probe.use_link(link.url, certain=bool(tunnel.proxy.host)):
                check.restart()

        status.tunnel_connected.subscribe(use_link)
        return check

    def _make_backend(
        self, connector: IStreamClientEndpoint, config: ListenerConfig, service: ServiceAddress, cache: HeaderCache
    ) -> ServiceBackend | HTTP2Backend:
        if config.http2:
            from pico.agent.http.http2 import make_http2_backend  # takes long to import

            return make_http2_backend(connector, config, service.scheme, cache=cache, deadlines=self._runtime.deadlines)
        limit = config.http_client.max_conns
        return (partial(LimitedBackend, max_connections=limit) if limit else ServiceBackend)(
            connector,
            max_idle=config.http_client.max_idle_conns,
            idle_timeout=config.http_client.idle_conn_timeout,
            cache=cache,
            limits=LIMITS,
            deadlines=self._runtime.deadlines,
        )

    def _connector(
        self,
        reach: _Reach,
        config: ListenerConfig,
        service: ServiceAddress,
        route: PathRoute | None = None,
    ) -> IStreamClientEndpoint:
        """Return the client endpoint that connects to the service."""
        if reach.local is not None:
            return cast(IStreamClientEndpoint, reach.local)
        if service.folder:
            from pico.agent.files.server import make_folder_service  # Most agents do not need it.

            reactor = self._runtime.reactor
            deadlines = self._runtime.deadlines
            # A program may have created its configuration without loading it.
            keep_private([*self._private_paths, *private_paths(config)])
            return make_folder_service(
                self._config, config, route, reactor, deadlines, may_be_missing=self._wait_for_folders
            )
        path = route.config.path if route is not None else ""
        connector = ServiceConnector(
            config,
            service,
            self._runtime.reactor,
            self._runtime.clock,
            on_result=partial(reach.state.seen, path),
            permit=reach.permit,
        )
        reach.state.add_service(path, connector.test)
        return connector


def _unchecked(dialer: TunnelDialer) -> TunnelDialer:
    return dialer


def checked_service(config: ListenerConfig) -> ServiceAddress:
    """Return the address of a listener's service.

    :raises ConfigError: the address is invalid, or a setting does not apply to this kind of service.
    """
    if config.filters and config.protocol != "http":
        raise ConfigError(
            f"{config.endpoint_id}: cors, headers, limits and redirects need HTTP, but this is a {config.protocol} "
            "endpoint; remove them"
        )
    if config.proxy_protocol and config.protocol not in (TCP, TLS):
        raise ConfigError(
            f"{config.endpoint_id}: proxy_protocol is for tcp and tls services; HTTP services get the client's address "
            "in X-Forwarded-For"
        )
    if config.compress == "all" and config.protocol != "http":
        raise ConfigError(f"{config.endpoint_id}: compress needs HTTP, but this is a {config.protocol} endpoint")
    if config.sticky and config.protocol != "http":
        raise ConfigError(f"{config.endpoint_id}: sticky needs HTTP, but this is a {config.protocol} endpoint")
    if config.routes and config.protocol != "http":
        raise ConfigError(f"{config.endpoint_id}: routes need HTTP, but this is a {config.protocol} endpoint")
    try:
        service = parse_service_of(config.protocol, config.addr)
    except ValueError as error:
        raise ConfigError(f"{config.endpoint_id}: {error}") from None
    if (config.spa or config.list) and not service.folder:
        raise ConfigError(f"{config.endpoint_id}: spa and list need a folder such as ./site, but {service} is not one")
    if config.static_site and not service.folder:
        raise ConfigError(f"{config.endpoint_id}: static_site needs a folder such as ./site, but {service} is not one")
    if config.http2 and config.http_client.max_conns:
        raise ConfigError(
            f"{config.endpoint_id}: http_client.max_conns is for HTTP/1.1, but with http2, requests share a "
            "connection; remove one of the two settings"
        )
    if config.http2 and service.folder:
        raise ConfigError(f"{config.endpoint_id}: http2 is for services, but {service} is a folder; remove http2")
    return service


def _make_rewriter(config: ListenerConfig, service: ServiceAddress, prefix: bytes) -> HostRewriter | None:
    host = config.host_for(service)
    if not host and not service.path and not prefix:
        return None
    scheme = service.scheme.encode("ascii")
    path = service.path.encode("ascii")
    return HostRewriter(scheme, host.encode("ascii"), path, service.port, prefix, origins_of(service))
