"""The admin port, and the report that this node contributes to the dashboards of all nodes."""

from __future__ import annotations

import hmac
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import chain

from pico.base.names import EndpointKey, TenantId
from pico.config.addresses import is_local
from pico.config.server import Admin, ServerConfig
from pico.errors import RequestError
from pico.net.http.client import FailureKind
from pico.net.http.exchange import Exchange
from pico.net.pages.routes import Handler
from pico.node.admin.dashboard import Dashboard
from pico.node.admin.debug import debug_actions
from pico.node.admin.forward import AdminForwarder
from pico.node.admin.overview import DownService, NodeOverview, TunnelSpeed, slowest
from pico.node.admin.port import AdminAccess, make_admin_site, parse_networks
from pico.node.admin.problems import METRICS, problems_in
from pico.node.admin.sessions import DashboardSessions
from pico.node.admin.traffic import INTERVAL, FailedRequest, Traffic
from pico.node.cluster.metrics import GossipView
from pico.node.cluster.published import NodeProperty
from pico.node.fleet.api.routes import PREFIX
from pico.node.interfaces import TunnelStatus
from pico.node.proxy.responses import reason_of
from pico.node.server.certificates import Certificates
from pico.node.server.cluster import ClusterPart
from pico.node.server.facts import SharedFacts
from pico.node.server.fleet_api import FleetAPI
from pico.node.server.history import HistoryPart
from pico.node.server.listener import make_listener
from pico.node.server.part import Part
from pico.node.server.proxy import ProxyPart
from pico.node.server.raw_ports import RawPortsPart
from pico.node.server.shared import Node
from pico.node.server.token_routes import TokenRoutes
from pico.node.server.tunnels import NodeTunnels
from pico.node.server.upstream import UpstreamPart
from pico.node.server.verifiers import PortVerifiers
from pico.tunnel.endpoint import link_to
from pico.tunnel.handshake import ProxyAddress
from pico.wire.link_handshake import Purpose

#: The label used to derive dashboard cookie keys from the cluster's secrets, so that every node accepts the cookies.
_COOKIES = b"pico dashboard 1"

#: The maximum number of tunnels whose agent, speed and problem a report has.
_MAX_TUNNELS = 2000


class AdminPart(Part):
    """Runs the admin port, which shows the node's state and drains it on request, also through other nodes."""

    def __init__(
        self,
        node: Node,
        verifiers: PortVerifiers,
        cluster: ClusterPart,
        certificates: Certificates,
        upstream: UpstreamPart,
        proxy_part: ProxyPart,
        raw_ports: RawPortsPart,
        facts: SharedFacts,
        fleet: FleetAPI,
        history: HistoryPart,
        actions: Mapping[str, Handler],
    ) -> None:
        """:param actions: the handlers of POST requests, by absolute path."""
        config = node.config
        view = node.view
        membership = cluster.membership
        trusted = bool(config.cluster.secret_keys)
        self._cluster = cluster
        self._reports = NodeReporter(node, cluster, certificates, upstream, proxy_part)
        self._view = view
        self._callers = fleet.callers
        self._access = AdminAccess(
            node.id,
            config.admin.allow_control_from,
            status=verifiers.status,
            operate=verifiers.operate,
            public_metrics=config.admin.auth.public_metrics,
        )
        self._forwarder = AdminForwarder(
            view,
            node.reactor,
            node.clock,
            endpoint_of=partial(cluster.endpoint_of, Purpose.ADMIN) if cluster.has_secret else None,
            plain=_forwards_plainly(config.admin),
        )
        self._tokens = TokenRoutes(
            node,
            verifiers,
            facts,
            self._forwarder,
            tunnels=upstream.port.open_tunnels.identities,
            clients=proxy_part.authorizer.identities,
        )
        gossip = GossipView(membership, clock=node.clock, forget=config.cluster.node_expiry) if membership else None
        sessions = DashboardSessions(
            self._access.check,
            config.domain or config.cluster.name,
            secrets=[hmac.digest(key, _COOKIES, "sha256") for key in cluster.credentials.keys] if trusted else [],
            secure=config.admin.tls.enabled,
            api=fleet.api,
            has_token=fleet.callers.has_token,
        )
        dashboard = Dashboard(
            view,
            gossip,
            sessions,
            report=self._reports.report,
            url_of=self._reports.url_of,
            forward=self._forwarder,
            clock=node.clock,
            fleet_problems=history.problems,
        )
        self._site = make_admin_site(
            view,
            NodeTunnels(node, upstream.port.open_tunnels),
            gossip,
            node.metrics,
            clock=node.clock,
            max_connections=config.admin.max_connections,
            time_of_day=node.time_of_day,
            forward=self._forwarder,
            pages={
                "/status/proxy/certificates": certificates.page,
                "/status/proxy/ports": raw_ports.page,
                "/status/tokens": self._tokens.list_tokens,
                "/tokens/match": self._tokens.match,
                **dashboard.pages,
                **sessions.pages,
            },
            actions={
                **actions,
                "/tokens/revoke": self._tokens.revoke,
                **debug_actions(node.clock),
                **dashboard.actions,
            },
            check=sessions.check,
            mounted={PREFIX: fleet.api, **sessions.mounted},
        )
        if cluster.has_secret:
            cluster.accept(Purpose.ADMIN, self._site)
        self.listener = make_listener(node, "admin", config.admin, self._site, certificates.issued)

    def open(self) -> None:
        self.listener.open()
        self._callers.port = self.listener.number
        self._view.admin_addr = self.listener.advertised
        self._cluster.publish(NodeProperty.ADMIN_ADDR, self._view.admin_addr)
        self._reports.start()

    def prepare(self, config: ServerConfig) -> Callable[[], None]:
        use_certificates = self.listener.prepare(config.admin.tls)
        networks = parse_networks(config.admin.allow_control_from)

        def commit() -> None:
            use_certificates()
            self._site.max_connections = config.admin.max_connections
            self._access.networks = networks

        return commit

    def use_verifiers(self, verifiers: PortVerifiers) -> None:
        admin = verifiers.config.admin
        self._tokens.use_verifiers(verifiers)
        self._access.use_verifiers(verifiers.status, verifiers.operate, public_metrics=admin.auth.public_metrics)
        self._forwarder.plain = _forwards_plainly(admin)

    async def close(self) -> None:
        self._reports.stop()
        await self.listener.close()


def _forwards_plainly(admin: Admin) -> bool:
    """Return whether admin requests may be forwarded to other nodes over plain HTTP: only without TLS and tokens."""
    return not admin.tls.enabled and not admin.auth.required


class NodeReporter:
    """Samples the node's traffic, and builds the node's report for the dashboard."""

    def __init__(
        self,
        node: Node,
        cluster: ClusterPart,
        certificates: Certificates,
        upstream: UpstreamPart,
        proxy_part: ProxyPart,
    ) -> None:
        self._node = node
        self._certificates = certificates
        self._cluster = cluster
        self._upstream = upstream.port
        self._proxy_part = proxy_part
        self._deadline = node.deadlines.watch(self._sample)
        self._since = node.time_of_day()
        self._traffic = Traffic()
        proxy_part.port.failed.subscribe(self._failed)

    def start(self) -> None:
        self._deadline.set(INTERVAL)

    def stop(self) -> None:
        self._deadline.cancel()

    def report(self, tenant: str) -> NodeOverview:
        """Return this node's data for the dashboard.

        :param tenant: the tenant to restrict the report to; empty for the whole node.
        """
        node = self._node
        now = self._node.time_of_day()
        traffic = self._traffic
        endpoints = traffic.endpoints(tenant)
        last_errors = traffic.errors(tenant)
        tunnels = self._upstream.open_tunnels.notable(tenant, _MAX_TUNNELS)
        down = [DownService(each.key.name, each.name or each.address, each.problem) for each in tunnels if each.problem]
        agents = _agent_ids(tunnels)
        speeds = _speeds(tunnels)
        if tenant:
            return NodeOverview(
                node.id,
                now,
                self._since,
                endpoints=endpoints,
                last_errors=last_errors,
                down=down,
                agents=agents,
                speeds=speeds,
            )
        return NodeOverview(
            node.id,
            now,
            self._since,
            problems=problems_in(node.metrics.excerpt(METRICS), now),
            requests=[requests for requests, _ in traffic.intervals],
            errors=[errors for _, errors in traffic.intervals],
            endpoints=endpoints,
            last_errors=last_errors,
            down=down,
            agents=agents,
            speeds=speeds,
            certificates=self._certificates.listed(),
            staff_rules=self._proxy_part.config.login.staff_hash,
        )

    def url_of(self, name: str, node: str) -> str:
        """Return the URL at which browsers reach an endpoint, or an empty string if there is no such URL.

        :param name: the endpoint's name including its tenant, as shown in the status.
        :param node: the address by which the browser reaches this node.
        """
        tenant, _, endpoint = name.rpartition("/")
        key = EndpointKey(TenantId(tenant), endpoint)
        if self._cluster.selector.protocol(key):
            return ""  # it does not speak HTTP
        try:
            found = self._proxy_part.access_lines(key)
        except RequestError:
            return ""  # no host has such a name
        lines = dict(line.split(b": ", 1) for line in found)
        host, needs = (lines.get(b"x-pico-proxy-" + each, b"").decode("ascii") for each in (b"host", b"needs"))
        advertised = self._node.advertised
        link = link_to(
            endpoint,
            f"http://{'localhost' if is_local(node) else node}",
            ProxyAddress(advertised.http, advertised.is_secure, host, needs),
            tenant,
        )
        return "" if "x-pico-endpoint" in link.headers else link.url

    def _sample(self) -> None:
        self._deadline.set(INTERVAL)
        # Requests that other nodes send to a tunnel are counted there.
        registry = self._node.registry
        upstreams = chain(registry, self._cluster.remotes.upstreams)
        self._traffic.sample(
            self._node.time_of_day(),
            ((upstream, upstream.key, upstream.requests) for upstream in upstreams if upstream.requests),
            registry.keys(),
            self._proxy_part.metrics.families.sums(),
        )

    def _failed(self, exchange: Exchange, path: str) -> None:
        key = exchange.endpoint
        if not key.endpoint or (exchange.failure is FailureKind.NO_BACKEND and key not in self._traffic):
            return  # clients can ask for anything
        self._traffic.failed(
            key,
            FailedRequest(
                time=self._node.time_of_day(),
                endpoint=key.name,
                method=exchange.head.method.decode("ascii", "replace")[:20],
                path=path[:200],
                status=exchange.status,
                reason=reason_of(exchange),
                request_id=exchange.request_id.decode("ascii", "replace"),
            ),
        )


def _agent_ids(tunnels: Sequence[TunnelStatus]) -> dict[str, list[str]]:
    agents: dict[str, list[str]] = {}
    for each in tunnels:
        if each.agent and not each.problem:
            agents.setdefault(each.key.name, []).append(each.agent)
    return agents


def _speeds(tunnels: Sequence[TunnelStatus]) -> dict[str, list[TunnelSpeed]]:
    speeds: dict[str, list[TunnelSpeed]] = {}
    for each in tunnels:
        if each.rtt is not None:
            speed = TunnelSpeed(each.address, round(each.rtt * 1000, 1), int(each.peak_received), int(each.peak_sent))
            speeds.setdefault(each.key.name, []).append(speed)
    return {name: slowest(found) for name, found in speeds.items()}
