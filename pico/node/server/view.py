"""The status of a node and of its cluster, as operators see it."""

from __future__ import annotations

from collections import Counter
from collections.abc import ItemsView, Iterator, Mapping, Sequence
from functools import cached_property

from zope.interface import implementer

from pico.base.exposition import Samples
from pico.base.metrics import Metrics
from pico.base.names import EndpointKey, NodeId
from pico.node.cluster.member_table import Entry, MemberTable, Status
from pico.node.cluster.published import NodeProperty, Served
from pico.node.interfaces import INodeView, NodeStatus
from pico.node.upstream.registry import Registry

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
