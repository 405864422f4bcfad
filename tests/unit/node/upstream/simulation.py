"""A simulated cluster whose agents connect through a load balancer that picks nodes at random."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from heapq import heappop, heappush
from itertools import cycle, islice
from random import Random

import attrs

from pico.base.names import NodeId
from pico.config.server import Rebalance
from pico.dialing.core import OVERLAP
from pico.node.upstream.rebalancer import INTERVAL, RebalancePolicy

#: How often nodes publish their number of tunnels, and after how many times others know it.
PUBLISH_INTERVAL = 0.1
GOSSIP_DELAY = 3


@attrs.define(eq=False)
class Tunnel:
    """:ivar moves: how often its agent was asked to move.
    :ivar companions: all tunnels of its connection.
    """

    node: Node
    in_flight: int = 0
    movable: bool = True
    moves: int = 0
    companions: Sequence[Tunnel] = ()


@attrs.define(eq=False)
class Node:
    """:ivar count: tunnels connected.
    :ivar published: the last counts, the one that other nodes know first.
    :ivar accepts: false to refuse tunnels.
    """

    id: NodeId
    policy: RebalancePolicy[Tunnel]
    published: deque[int]
    count: int = 0
    accepts: bool = True


class SimulatedCluster:
    """:ivar moves: how often agents were asked to move."""

    def __init__(self, settings: Rebalance, counts: Sequence[int], seed: int, services: Sequence[int] = (1,)) -> None:
        """:param counts: connections of each node.
        :param services: how many tunnels the connections carry, in turn.
        """
        self._settings = settings
        self._random = Random(seed)
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._now = 0.0
        self._number = 0
        self.moves = 0
        self.nodes: list[Node] = []
        self.tunnels: set[Tunnel] = set()
        for count in counts:
            node = self.add(count)
            for size in islice(cycle(services), count):
                self._connected([Tunnel(node) for _ in range(size)], -1000.0)
        self._publish()

    @property
    def off(self) -> float:
        """The largest deviation of a node from the average, as a fraction of it."""
        average = sum(node.count for node in self.nodes) / len(self.nodes)
        return max(abs(node.count - average) for node in self.nodes) / average

    def add(self, published: int = 0) -> Node:
        """Start a node."""
        node = Node(
            NodeId(f"n{self._number}"),
            RebalancePolicy(self._settings),
            deque([published] * GOSSIP_DELAY, maxlen=GOSSIP_DELAY),
        )
        self.nodes.append(node)
        self._later(self._random.random() * INTERVAL, partial(self._rebalance, node))
        return node

    def remove(self, node: Node) -> None:
        """Kill a node; its agents reconnect."""
        self.nodes.remove(node)
        for tunnel in self.tunnels:
            if tunnel.node is node:
                self._connect_later(tunnel)

    def run(self, seconds: float) -> None:
        end = self._now + seconds
        while self._events[0][0] <= end:
            self._now, _, call = heappop(self._events)
            call()
        self._now = end

    def _later(self, delay: float, call: Callable[[], None]) -> None:
        self._number += 1
        heappush(self._events, (self._now + delay, self._number, call))

    def _publish(self) -> None:
        for node in self.nodes:
            node.published.append(node.count)
        self._later(PUBLISH_INTERVAL, self._publish)

    def _rebalance(self, node: Node) -> None:
        if node not in self.nodes:
            return
        others = {each.id: each.published[0] for each in self.nodes if each is not node}
        for tunnel in node.policy.choose(node.count, others, lambda _: False, self._now, lambda each: each.companions):
            self.moves += 1
            tunnel.moves += 1
            # Agents spread their reconnects over half a second.
            self._connect_later(tunnel, self._random.random() * 0.5)
        self._later(INTERVAL, partial(self._rebalance, node))

    def _connect_later(self, tunnel: Tunnel, delay: float = 0.0) -> None:
        if tunnel is tunnel.companions[0]:
            self._later(delay + 0.02 + self._random.random() * 0.5, partial(self._connect, tunnel))

    def _connect(self, tunnel: Tunnel) -> None:
        node = self._random.choice(self.nodes)
        if not node.accepts:
            self._connect_later(tunnel, 1.0)
            return
        self._connected([Tunnel(node, moves=each.moves) for each in tunnel.companions], self._now)
        for each in tunnel.companions:
            self.tunnels.remove(each)
            self._later(OVERLAP, partial(self._disconnect, each))

    def _connected(self, tunnels: Sequence[Tunnel], now: float) -> None:
        for tunnel in tunnels:
            tunnel.companions = tunnels
            self.tunnels.add(tunnel)
            tunnel.node.count += 1
            tunnel.node.policy.add(tunnel, now)

    def _disconnect(self, tunnel: Tunnel) -> None:
        tunnel.node.count -= 1
        tunnel.node.policy.remove(tunnel)
