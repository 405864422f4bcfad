"""The part of a node that runs the upstream port, to which agents connect."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from pico.base.names import EndpointKey, TenantId
from pico.config.server import ServerConfig
from pico.config.tenants import Tenant
from pico.net.http.server import ServerSettings
from pico.net.tls_on_demand import IssuedCertificates
from pico.node.proxy.headers import TrustedProxies
from pico.node.server.cluster import ClusterPart
from pico.node.server.listener import make_listener
from pico.node.server.own_keys import note_refused_rights
from pico.node.server.part import Part
from pico.node.server.settings import bandwidth_limits, stream_pool_settings
from pico.node.server.shared import Node
from pico.node.server.verifiers import PortVerifiers
from pico.node.upstream.admission import TunnelLimits
from pico.node.upstream.known_endpoints import KnownEndpoints
from pico.node.upstream.open_tunnels import TunnelChecks
from pico.node.upstream.port import RequestReceiver, UpstreamPort, UpstreamPortSettings
from pico.node.upstream.privacy import Privacy
from pico.node.upstream.protection import Protection
from pico.node.upstream.rebalancer import Rebalancer
from pico.node.upstream.tunnel import TunnelUpstream
from pico.tunnel.session import TunnelSettings
from pico.wire.http1.events import HTTP1Limits
from pico.wire.yamux.stream import YamuxLimits

#: The files in ``state_dir`` that list the endpoints which were private, or had access rules, when last served.
_PRIVATE_ENDPOINTS = "private-endpoints.json"
_GUARDED_ENDPOINTS = "endpoints-with-rules.json"


class UpstreamPart(Part):
    """Accepts tunnels from agents, and adds them to the registry.

    :ivar port: the upstream port.
    :ivar privacy: knows which endpoints are private.
    :ivar protection: knows which endpoints have agents with access rules.
    :ivar guarded: the endpoints whose last ordinary agent had access rules.
    """

    def __init__(
        self,
        node: Node,
        verifiers: PortVerifiers,
        cluster: ClusterPart,
        issued: IssuedCertificates | None,
        *,
        fleet: RequestReceiver,
        access_lines: Callable[[EndpointKey], Sequence[bytes]],
        port_for: Callable[[TunnelUpstream], int],
    ) -> None:
        """See :class:`UpstreamPort` for ``fleet``, and :class:`TunnelChecks` for the other functions."""
        config = node.config
        self._cluster = cluster
        self._started_with = config
        self._shares_database = bool(config.database.url)
        self._id = node.id
        self._view = node.view
        self._rebalancer = Rebalancer(
            node.registry,
            node.table,
            settings=config.upstream.rebalance,
            active=lambda: node.view.ready,
            clock=node.clock,
            metrics=node.metrics,
        )
        self._bandwidths = node.bandwidths
        known = _known_endpoints(node, _PRIVATE_ENDPOINTS, "are private")
        self.privacy = Privacy(node.registry, node.table, known, node.deadlines)
        self.guarded = _known_endpoints(node, _GUARDED_ENDPOINTS, "had access rules")
        self.protection = Protection(
            node.registry, node.members, node.facts, node.deadlines, node.time_of_day, self.guarded
        )
        checks = TunnelChecks(
            closing_of=node.removals.closing_of,
            check_without_rules=self.protection.check_agent_without_rules,
            on_grant=self.privacy.tunnel_changed,
            bandwidth_of=node.bandwidths.of,
            access_lines=access_lines,
            port_for=port_for,
            of_other_processes=node.view.tunnels_of_other_processes,
        )
        self.port = UpstreamPort(
            node.registry,
            verifier=verifiers.tunnels,
            checks=checks,
            settings=upstream_settings(config, node.id),
            advertised=node.advertised,
            fleet=fleet,
            cache=node.cache,
            deadlines=node.deadlines,
            metrics=node.metrics,
            rebalancer=self._rebalancer,
            time_of_day=node.time_of_day,
        )
        cluster.remotes.opened.subscribe(self.port.open_tunnels.traffic.remote_opened)
        cluster.remotes.closed.subscribe(self.port.open_tunnels.traffic.remote_closed)
        self.listener = make_listener(node, "upstream", config.upstream, self.port, issued)

    def open(self) -> None:
        note_refused_rights(self._started_with)
        self.protection.start()
        self.listener.open()
        self.undrain()
        if self._shares_database:
            self.port.hold()  # The database may have removals that this node has missed.

    async def start(self) -> None:
        if not self._view.leaving:
            self.undrain()

    def prepare(self, config: ServerConfig) -> Callable[[], None]:
        use_certificates = self.listener.prepare(config.upstream.tls)
        settings = upstream_settings(config, self._id)

        def commit() -> None:
            use_certificates()
            note_refused_rights(config)
            self.port.configure(settings)
            self._bandwidths.configure(bandwidth_limits(config))
            self._rebalancer.configure(config.upstream.rebalance)

        return commit

    def use_verifiers(self, verifiers: PortVerifiers) -> None:
        self.port.open_tunnels.use_verifier(verifiers.tunnels)

    def drain(self) -> None:
        self.port.drain()

    def undrain(self) -> None:
        """Accept tunnels again, or hold new tunnels back until the node has joined the cluster and can announce
        them.
        """
        if self._cluster.joined:
            self.port.resume()
        else:
            self.port.hold()

    async def close(self) -> None:
        self.privacy.stop()
        self.protection.stop()
        await self.listener.close()
        self.port.open_tunnels.close()


def _known_endpoints(node: Node, name: str, which: str) -> KnownEndpoints:
    path = Path(node.config.state_dir) / name if node.config.state_dir else None
    return KnownEndpoints(path, node.clock, saver=node.saver, which=which)


def upstream_settings(config: ServerConfig, node_id: str = "") -> UpstreamPortSettings:
    upstream = config.upstream
    return UpstreamPortSettings(
        server=ServerSettings(
            head_timeout=upstream.handshake_timeout,
            idle_timeout=upstream.handshake_timeout,
            limits=HTTP1Limits(header_bytes=65_536),
        ),
        tunnel=TunnelSettings(
            keepalive_interval=upstream.keepalive_interval,
            keepalive_timeout=upstream.keepalive_timeout,
            limits=YamuxLimits(
                max_window=upstream.max_window, max_streams=upstream.max_streams, max_buffered=upstream.max_buffered
            ),
            pacing=upstream.pacing,
            bbr=upstream.bbr,
        ),
        pool=stream_pool_settings(config),
        node_id=node_id,
        shares=upstream.shared_tunnels,
        max_keepalive_interval=upstream.max_keepalive_interval,
        max_tunnels=upstream.max_tunnels,
        max_connections=upstream.max_tunnels + upstream.max_handshakes,
        traffic=config.admin.metrics,
        end_with_token=not upstream.auth.disable_disconnect_on_expiry,
        tenants={TenantId(tenant.id): _tunnel_limits(tenant, config) for tenant in config.tenants},
        tenant_defaults=_tunnel_limits(Tenant(), config),
        client_of=TrustedProxies(config.proxy.trusted_proxies).client_of,
    )


def _tunnel_limits(tenant: Tenant, config: ServerConfig) -> TunnelLimits:
    auth = tenant.auth if tenant.auth.required else config.upstream.auth
    limits = tenant.limits(config.tenant_defaults)
    return TunnelLimits(limits.max_tunnels, limits.max_endpoints, not auth.disable_disconnect_on_expiry)
