"""What operators see of the cluster: gossip's status, and metrics. Everything is read only when it is requested."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from twisted.internet.interfaces import IReactorTime
from zope.interface import implementer

from pico.base.exposition import Samples
from pico.base.metrics import Metrics
from pico.base.names import NodeId
from pico.net.addresses import format_host_port
from pico.node.cluster.link_server import LinkServer
from pico.node.cluster.local_state import LocalState
from pico.node.cluster.member_table import MemberTable
from pico.node.cluster.membership import Membership
from pico.node.cluster.published import DownEndpoint, NodeProperty, UnknownGossipKey, read_key
from pico.node.cluster.remote import RemoteUpstreams
from pico.node.facts import FactKey
from pico.node.gossip.config import Counters
from pico.node.gossip.messages import Record
from pico.node.gossip.state import Peer, PeerStatus
from pico.node.gossip.udp import Gossip
from pico.node.gossip.versioned_map import INTERNAL
from pico.node.interfaces import GossipKey, GossipStatus, IGossipView

_STATUS = {
    PeerStatus.ALIVE: "active",
    PeerStatus.SUSPECT: "suspect",
    PeerStatus.UNREACHABLE: "unreachable",
    PeerStatus.LEFT: "left",
}


def list_peers(gossip: Gossip) -> Sequence[Peer]:
    """Return all gossip members: the local member, then the others by ID. The list is empty until gossip has
    started.
    """
    if not gossip.has_member:
        return []
    peers = gossip.member.peers
    return [peers.local, *sorted(peers.others(), key=lambda peer: peer.id)]


@implementer(IGossipView)
class GossipView:
    """The status of gossip. Empty until the port is bound."""

    def __init__(self, membership: Membership, *, clock: IReactorTime, forget: float) -> None:
        """:param forget: the seconds after which an unreachable node is removed."""
        self._membership = membership
        self._clock = clock
        self._forget = forget

    def members(self) -> Sequence[GossipStatus]:
        return [
            self._status_of(peer, own=not number) for number, peer in enumerate(list_peers(self._membership.gossip))
        ]

    def keys(self, node: NodeId) -> Sequence[GossipKey] | None:
        gossip = self._membership.gossip
        peer = gossip.member.peers.find(node) if gossip.has_member else None
        return [_show(record) for record in peer.keys] if peer is not None else None

    def _status_of(self, peer: Peer, *, own: bool) -> GossipStatus:
        now = self._clock.seconds()
        keys = peer.keys
        return GossipStatus(
            id=NodeId(peer.id),
            addr=format_host_port(peer.address),
            generation=peer.generation,
            status=_STATUS[peer.status],
            version=keys.version,
            keys=len(keys) - keys.deleted,
            deleted=keys.deleted,
            since=None if own else now - peer.since,
            changed=None if own else now - peer.changed,
            forgotten_in=None if own or peer.is_up else max(0.0, peer.since + self._forget - now),
        )


def _show(record: Record) -> GossipKey:
    key, version, value = record
    internal = key[:1] == INTERNAL
    name = _decode(key[1:]) if internal else _name_of(key)
    return GossipKey(name, None if value is None else _decode(value), version, internal)


def _name_of(data: bytes) -> str:
    try:
        key = read_key(data)
    except UnknownGossipKey:
        return _decode(data)
    if isinstance(key, NodeProperty):
        return key.value.decode("ascii")
    if isinstance(key, FactKey):
        # Keys without a tenant are the ended sessions that earlier versions understand.
        if key.tenant is None:
            return f"ended:{key.name}"
        return f"{key.kind.value}:{key.tenant}/{key.name}"
    if isinstance(key, DownEndpoint):
        return f"down:{key.key.name}"
    return f"endpoint:{key.name}"


def _decode(data: bytes) -> str:
    return data.decode("utf-8", "backslashreplace")


#: The maximum number of nodes with their own time series: this node, then the other nodes in the order of their IDs.
MAX_NODES = 256

#: The suffix of a counter's name, its help text, and its attribute of :class:`Counters`.
_COUNTED = (
    ("connections_inbound", "Exchanges of state over TCP (push-pulls) that other nodes began.", "push_pulls_in"),
    ("connections_outbound", "Exchanges of state over TCP (push-pulls) that this node began.", "push_pulls_out"),
    ("stream_bytes_inbound", "Bytes received in push-pulls.", "stream_bytes_in"),
    ("stream_bytes_outbound", "Bytes sent in push-pulls.", "stream_bytes_out"),
    ("packets_inbound", "Datagrams received, including invalid ones.", "datagrams_in"),
    ("packets_outbound", "Datagrams sent.", "datagrams_out"),
    ("packet_bytes_inbound", "Bytes of datagrams received.", "bytes_in"),
    ("packet_bytes_outbound", "Bytes of datagrams sent.", "bytes_out"),
    (
        "digest_entries_inbound",
        "Digest entries received; each entry names a node and the version of its state.",
        "digest_entries_in",
    ),
    ("digest_entries_outbound", "Digest entries sent.", "digest_entries_out"),
    (
        "delta_entries_inbound",
        "Changed entries of gossip state received, including entries that this node already had.",
        "records_in",
    ),
    ("delta_entries_outbound", "Changed entries of gossip state sent.", "records_out"),
    ("probes", "Nodes probed.", "probes"),
    ("failed_probes", "Probes to which a node responded neither directly nor through other nodes.", "failed_probes"),
    ("suspicions", "Times that a node was suspected of having failed.", "suspicions"),
    ("refutations", "Times that this node refuted the suspicion that it had failed.", "refutations"),
    ("deaths", "Nodes that became unreachable.", "deaths"),
    ("tcp_responses", "Responses over TCP from nodes that did not respond over UDP.", "reached_by_stream"),
    ("refused_nodes", "Nodes refused because the cluster has reached its maximum size.", "refused_members"),
)

#: Reasons for dropping a datagram, and their attributes of :class:`Counters`.
_DROPPED = {
    "unverified": "unverified",
    "replayed": "replayed",
    "old generation": "retired",
    "misdirected": "misdirected",
    "too many": "limited",
    "malformed": "malformed",
}


def watch_links(metrics: Metrics, server: LinkServer, remotes: RemoteUpstreams) -> None:
    """Register the metrics of the connections that carry requests between this node and other nodes, in both
    directions.
    """

    def both(outgoing: float, incoming: float) -> Samples:
        return [(("out",), outgoing), (("in",), incoming)]

    metrics.gauges(
        "pico_cluster_links",
        "Links to other nodes (out) and from other nodes (in).",
        ["direction"],
        lambda: both(sum(link.session is not None for link in remotes.links), server.links),
    )
    metrics.gauges(
        "pico_cluster_link_streams",
        "Open streams over links, including idle ones.",
        ["direction"],
        lambda: both(sum(link.streams for link in remotes.links), server.streams),
    )
    metrics.gauge(
        "pico_cluster_links_backing_off",
        "Nodes that recently could not be reached, and to which this node does not connect for now.",
        lambda: sum(link.backing_off for link in remotes.links),
    )
    metrics.totals(
        "pico_cluster_link_answers",
        "New streams over links between nodes, by whether the receiving node accepted the stream or why it refused.",
        ["direction", "verdict"],
        lambda: [
            ((direction, verdict.name.lower()), count)
            for direction, answers in (("out", remotes.answers), ("in", server.counters.answers))
            for verdict, count in answers.items()
        ],
    )
    metrics.totals(
        "pico_cluster_link_refusals",
        "Incoming connections from other nodes whose handshake failed.",
        ["reason"],
        lambda: [((refusal.name.lower(),), count) for refusal, count in server.counters.refused.items()],
    )
    metrics.counter(
        "pico_cluster_link_bytes_received",
        "Bytes received from other nodes for this node's tunnels.",
        lambda: server.passed[0],
    )
    metrics.counter(
        "pico_cluster_link_bytes_sent", "Bytes from tunnels of this node to other nodes.", lambda: server.passed[1]
    )
    metrics.totals(
        "pico_upstreams_remote_requests",
        "Requests forwarded to each other node, including retries.",
        ["node_id"],
        lambda: [((node,), number.value) for node, number in remotes.requests.items()],
    )


def watch_gossip(
    metrics: Metrics, gossip: Gossip, table: MemberTable, local_state: LocalState, clock: IReactorTime
) -> None:
    """Register the metrics of gossip.

    :param clock: the clock that gossip uses.
    """

    def counters() -> Counters:
        return gossip.member.counters if gossip.has_member else Counters()

    def count_of(attribute: str) -> Callable[[], float]:
        return lambda: getattr(counters(), attribute)

    def peers() -> Sequence[Peer]:
        return list_peers(gossip)[:MAX_NODES]

    for suffix, text, attribute in _COUNTED:
        metrics.counter(f"pico_gossip_{suffix}", text, count_of(attribute))
    metrics.totals(
        "pico_gossip_packets_dropped",
        "Datagrams dropped; unverified datagrams come from nodes with other secrets, or from machines outside the "
        "cluster.",
        ["reason"],
        lambda: [((reason,), getattr(counters(), attribute)) for reason, attribute in _DROPPED.items()],
    )
    metrics.counter("pico_gossip_packets_unsent", "Datagrams that could not be sent.", lambda: gossip.unsent)
    metrics.gauge(
        "pico_gossip_health_score",
        "How unreliable this node's own network seems: 0 is healthy, and a higher score makes the node wait longer "
        "for responses.",
        lambda: gossip.member.health_score if gossip.has_member else 0,
    )
    metrics.gauge(
        "pico_cluster_unpublished_endpoints",
        "Endpoints of this node that other nodes cannot find, because this node has too many endpoints to publish.",
        lambda: local_state.left_out,
    )
    metrics.counter(
        "pico_cluster_unknown_entries",
        "Entries in the gossip state of other nodes that this version of Pico does not understand.",
        lambda: table.skipped,
    )
    metrics.gauges(
        "pico_gossip_entries",
        "Entries (keys) that this node holds of each node's gossip state.",
        ["node_id", "deleted", "internal"],
        lambda: [sample for peer in peers() for sample in _entries(peer)],
    )
    metrics.gauges(
        "pico_gossip_version",
        "Version of the newest change that this node has of each node's gossip state. Of two nodes, the node "
        "that reports the lower version for the same node_id has the older copy.",
        ["node_id"],
        lambda: [((peer.id,), peer.keys.version) for peer in peers()],
    )
    metrics.gauges(
        "pico_gossip_newest_change_age_seconds",
        "Time since each node's newest change arrived here.",
        ["node_id"],
        lambda: [((peer.id,), max(0.0, clock.seconds() - peer.changed)) for peer in peers()],
    )


def _entries(peer: Peer) -> Samples:
    keys = peer.keys
    internal = keys.internal - keys.deleted_internal
    return [
        ((peer.id, "false", "false"), len(keys) - keys.deleted - internal),
        ((peer.id, "true", "false"), keys.deleted - keys.deleted_internal),
        ((peer.id, "false", "true"), internal),
        ((peer.id, "true", "true"), keys.deleted_internal),
    ]
