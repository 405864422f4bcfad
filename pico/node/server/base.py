"""The state that the parts of a node share, the view of it that operators get, and the base class of all parts."""

from __future__ import annotations

import random
import socket
from collections import Counter
from collections.abc import Callable, ItemsView, Iterator, Mapping, Sequence
from functools import cached_property

from twisted.internet.interfaces import IReactorTCP, IReactorTime
from zope.interface import implementer

from pico.base.exposition import Samples
from pico.base.metrics import Metrics
from pico.base.names import DEFAULT_TENANT, EndpointKey, NodeId, TenantId
from pico.base.state_files import Saver
from pico.config.addresses import parse_public_url
from pico.config.cluster import make_node_id
from pico.config.exposure import login_host
from pico.config.server import ServerConfig, tenant_limits
from pico.net.deadlines import Deadlines
from pico.net.handshakes import HandshakeQueue
from pico.net.http.headers import REQUEST_ID_LINE
from pico.net.process import watch_process
from pico.net.proxied import LoadBalancers
from pico.node.cluster.member_table import Entry, Members, MemberTable, Status
from pico.node.cluster.published import NodeProperty, Served
from pico.node.facts import Facts
from pico.node.fleet.membership.removals import Removals
from pico.node.interfaces import INodeView, NodeStatus
from pico.node.proxy.domains import Domains
from pico.node.proxy.headers import TrustedProxies, header_rule
from pico.node.proxy.streams import ConnectedClients
from pico.node.server.tokens import PortVerifiers
from pico.node.tokens.revocations import Revocations
from pico.node.tokens.seen import SeenTokens
from pico.node.upstream.advertised import AdvertisedPorts
from pico.node.upstream.registry import Registry
from pico.tunnel.bandwidth import TenantBandwidths
from pico.tunnel.stream_pool import StreamPoolSettings
from pico.wire.http1.events import HTTP1Limits
from pico.wire.http1.headers import HeaderCache

#: All statuses that a node can have. The metrics have a sample for each status, even if its count is 0.
STATUSES = ("active", "leaving", "unreachable", "left")


@implementer(INodeView)
class NodeView:
    """The status of this node and of the other nodes in its cluster, as shown to operators.

    Several processes of the same node (see :mod:`pico.node.parent`) are shown as one node.

    :ivar open: whether clients are accepted; set by the node's service.
    :ivar leaving: whether the node is draining; set by its drain manager.
    :ivar proxy_addr: the address that clients connect to; empty until the port is bound.
    :ivar admin_addr: the address that operators connect to; empty until the port is bound.
    """

    def __init__(self, node_id: NodeId, tunnels: Registry, others: MemberTable) -> None:
        self.id = node_id
        self._tunnels = tunnels
        self._others = others
        self.open = False
        self.leaving = False
        self.proxy_addr = ""
        self.admin_addr = ""

    @property
    def ready(self) -> bool:
        return self.open and not self.leaving

    def nodes(self) -> Sequence[NodeStatus]:
        others = [_status_of(entry) for entry in self._others.entries if not entry.udp_port]
        return [self._own(), *sorted(others, key=lambda node: node.id)]

    def node(self, node: NodeId) -> NodeStatus | None:
        if node == self.id:
            return self._own()
        entry = self._others.find(node)
        return _status_of(entry) if entry is not None else None

    def statuses(self) -> Sequence[str]:
        return [self._status, *(entry.status.value for entry in self._others.entries if not entry.udp_port)]

    @property
    def has_active_others(self) -> bool:
        """Whether another node accepts traffic, as far as this one knows."""
        return any(entry.status is Status.ACTIVE for entry in self._others.entries)

    def upstream_endpoints(self) -> Mapping[str, int]:
        counts = Counter(self._tunnels.endpoints())
        counts.update(self.tunnels_of_other_processes())
        return {key.name: count for key, count in counts.items()}

    def tunnels_of_other_processes(self) -> Counter[EndpointKey]:
        """Count the tunnels that the other processes of this node hold, such as those of SSH clients."""
        counts: Counter[EndpointKey] = Counter()
        for entry in self._others.entries:
            if entry.udp_port and entry.serves:
                counts.update({key: served.tunnels for key, served in entry.served.items()})
        return counts

    def proxy_endpoints(self) -> Mapping[str, Sequence[str]]:
        return {key.name: list(addresses) for key, addresses in self._tunnels.addresses().items()}

    def _own(self) -> NodeStatus:
        return NodeStatus(self.id, self._status, self.proxy_addr, self.admin_addr, self.upstream_endpoints())

    @property
    def _status(self) -> str:
        return "leaving" if self.leaving else "active"


class _TunnelCounts(Mapping[str, int]):
    """The number of another node's tunnels for each endpoint. Names are copied only for a reader that needs them."""

    def __init__(self, served: Mapping[EndpointKey, Served]) -> None:
        self._served = served

    def __len__(self) -> int:
        return len(self._served)

    def __iter__(self) -> Iterator[str]:
        return iter(self._by_name)

    def __getitem__(self, name: str) -> int:
        return self._by_name[name]

    def items(self) -> ItemsView[str, int]:
        return self._by_name.items()

    @cached_property
    def _by_name(self) -> dict[str, int]:
        return {key.name: served.tunnels for key, served in self._served.items()}


def _status_of(entry: Entry) -> NodeStatus:
    return NodeStatus(
        entry.peer.id,
        entry.status.value,
        entry.properties.get(NodeProperty.PROXY_ADDR, ""),
        entry.properties.get(NodeProperty.ADMIN_ADDR, ""),
        _TunnelCounts(entry.served),
    )


def watch_node(metrics: Metrics, view: INodeView) -> None:
    """Export the state of this node and the number of nodes it knows."""

    def nodes() -> Samples:
        counts = Counter(dict.fromkeys(STATUSES, 0))
        counts.update(view.statuses())
        return [((status,), count) for status, count in counts.items()]

    metrics.gauges("pico_cluster_nodes", "Known nodes, including this one.", ["status"], nodes)
    metrics.gauge("pico_node_leaving", "1 while the node drains, else 0.", lambda: float(bool(view.leaving)))
    metrics.gauge("pico_node_ready", "1 while the node accepts traffic, else 0.", lambda: float(bool(view.ready)))


def watch_handshakes(metrics: Metrics, queue: HandshakeQueue) -> None:
    """Export whether the node keeps up with new connections."""
    metrics.gauge("pico_connections_waiting", "New connections that wait for their handshake.", lambda: queue.waiting)
    metrics.counter(
        "pico_connections_shed", "New connections that the node was too busy to serve in time.", lambda: queue.shed
    )


class Node:
    """The state and services that all parts of a node share.

    :ivar config: the configuration with which the node was started.
    :ivar id: the node's ID, which is unique in the cluster.
    :ivar time_of_day: returns the seconds since the epoch.
    :ivar rng: an unpredictable random number generator.
    :ivar inherited: the listening sockets inherited from a supervisor, by port name.
    :ivar balancers: the trusted load balancers, which send a PROXY protocol header.
    :ivar cache: the cache of parsed headers. Requests and responses share it, because their headers are treated alike.
    :ivar saver: writes the files in ``state_dir`` that mirror what the node has in memory.
    :ivar facts: the records that all nodes must remember, such as logouts. :class:`pico.node.server.facts.SharedFacts`
        stores and replicates them.
    :ivar revocations: the revoked subjects, which are among the facts.
    :ivar removals: the removed and restricted agents of the fleet, which are among the facts.
    :ivar seen_tokens: the tokens that this node has accepted.
    :ivar registry: the tunnels of this node.
    :ivar table: the other nodes, as learned through gossip.
    :ivar members: the other nodes used for routing. This is ``table``, unless the cluster is static.
    :ivar bandwidths: the tenants' limits, which apply to this node's tunnels and to what it sends to other nodes.
    :ivar advertised: the ports at which clients reach this node.
    """

    def __init__(
        self,
        config: ServerConfig,
        reactor: IReactorTCP,
        clock: IReactorTime,
        *,
        time_of_day: Callable[[], float],
        rng: random.Random,
        inherited: Mapping[str, Sequence[socket.socket]],
        metrics: Metrics,
        members: Members | None,
        process_tag: str,
    ) -> None:
        """:param process_tag: see :attr:`MemberTable.own_tag`."""
        self.config = config
        self.id = make_node_id(config.cluster.node_id, config.cluster.node_id_prefix, rng)
        self.reactor = reactor
        self.clock = clock
        self.time_of_day = time_of_day
        self.deadlines = Deadlines(clock)
        self.rng = rng
        self.metrics = metrics
        self.inherited = inherited
        balancers = TrustedProxies(config.proxy_protocol_from, "proxy_protocol_from")
        self.balancers = LoadBalancers(balancers, self.deadlines)
        self.cache = HeaderCache(header_rule, skip_first=REQUEST_ID_LINE)
        self.saver = Saver(clock)
        self.facts = Facts(time_of_day)
        self.revocations = Revocations(self.facts)
        self.removals = Removals(self.facts, time_of_day)
        self.seen_tokens = SeenTokens()
        self.registry = Registry(clock)
        self.table = MemberTable(process_tag)
        self.bandwidths = TenantBandwidths(clock, bandwidth_limits(config))
        self.advertised = advertised_ports(config)
        self.members = members if members is not None else self.table
        self.view = NodeView(self.id, self.registry, self.table)
        watch_node(metrics, self.view)
        watch_process(metrics)
        watch_handshakes(metrics, getattr(reactor, "handshakes", None) or HandshakeQueue(clock))


class Part:
    """The base class of a node's components.

    A part is constructed from the parts that it depends on. Afterwards, the node calls each of these lifecycle methods
    on all of its parts.
    """

    def open(self) -> None:
        """Bind the part's ports and start listening.

        :raises pico.errors.ListenError: a port cannot be bound.
        """

    async def start(self) -> None:
        """Start serving. This is called after the preceding parts have started.

        :raises pico.errors.PicoError: the part cannot start, so the node has to be stopped.
        """

    def prepare(self, config: ServerConfig) -> Callable[[], None]:
        """Validate a new configuration without applying it.

        :return: a function that applies the settings that can change while the node runs.
        :raises pico.errors.ConfigError: a setting cannot be used. In that case nothing has changed.
        """
        return lambda: None

    def use_verifiers(self, verifiers: PortVerifiers) -> None:
        """Switch to new token verifiers."""

    def drain(self) -> None:
        """Ask the agents, clients or nodes that use this part to move to another node."""

    def retire(self) -> None:
        """Drain because a new process of this node has taken over. Only connections that can move without loss do
        so.
        """
        self.drain()

    @property
    def holds_connections(self) -> bool:
        """Whether the part has connections that cannot move to a new process, so that this process should wait."""
        return False

    @property
    def connected(self) -> Sequence[ConnectedClients]:
        """The TCP clients of an optional part, for which a shutdown waits."""
        return ()

    def undrain(self) -> None:
        """Cancel a drain, and accept agents, clients or nodes again."""

    async def close(self) -> None:
        """Stop listening, and close all connections."""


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
    return Domains([("proxy.domains", DEFAULT_TENANT, config.proxy.domains), *tenants], login_host(config))
