"""The state and the services that all parts of a node share."""

from __future__ import annotations

import random
import socket
from collections.abc import Callable, Mapping, Sequence

from twisted.internet.interfaces import IReactorTCP, IReactorTime

from pico.base.metrics import Metrics
from pico.base.state_files import Saver
from pico.config.cluster import make_node_id
from pico.config.server import ServerConfig
from pico.net.deadlines import Deadlines
from pico.net.handshakes import HandshakeQueue
from pico.net.http.headers import REQUEST_ID_LINE
from pico.net.process import watch_process
from pico.net.proxied import LoadBalancers
from pico.node.cluster.member_table import Members, MemberTable
from pico.node.facts import Facts
from pico.node.fleet.membership.removals import Removals
from pico.node.proxy.headers import TrustedProxies, header_rule
from pico.node.server.settings import advertised_ports, bandwidth_limits
from pico.node.server.view import NodeView, watch_node
from pico.node.tokens.revocations import Revocations
from pico.node.tokens.seen import SeenTokens
from pico.node.upstream.registry import Registry
from pico.tunnel.bandwidth import TenantBandwidths
from pico.wire.http1.headers import HeaderCache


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
