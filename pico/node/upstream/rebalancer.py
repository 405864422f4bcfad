"""Moves tunnels to other nodes, because this node has too many tunnels or is shutting down.

A node with more than its share of tunnels asks some agents to connect to another node, with the same GOAWAY that it
sends when it drains. An agent connects a new tunnel before it closes the old tunnel, so no request is interrupted. Piko
agents do not understand GOAWAY, so their tunnels are closed while idle, which makes them reconnect.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Collection, Mapping, Sequence, Set
from heapq import nsmallest
from itertools import islice
from math import floor, inf
from typing import Generic, Protocol, TypeVar

from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from pico.base.metrics import Metrics
from pico.base.names import GO_AWAY, EndpointKey, NodeId
from pico.config.server import Rebalance
from pico.node.upstream.registry import Registry
from pico.node.upstream.tunnel import TunnelUpstream

#: Seconds between rebalancing decisions.
INTERVAL = 1.0

#: Seconds for which a tunnel counts as leaving after its agent was asked to move. After that it counts as staying, and
#: another agent may be asked instead.
MOVE_TIMEOUT = 30.0

#: Tunnels younger than this many seconds are moved last, so that all agents move about equally often.
SETTLED = 60.0

#: How often a node may ask each agent to move, on average, within :data:`PERIOD` seconds or until the cluster's
#: membership changes. This is enough for a load balancer that picks nodes at random, but stops a node whose agents
#: always return, or whose less loaded peers accept no tunnels.
ATTEMPTS = 2
PERIOD = 3600.0

#: Seconds between batches when tunnels are closed at shutdown, and the number of batches. Closing is spread out because
#: the agents reconnect to the other nodes.
CLOSE_INTERVAL = 0.1
_CLOSE_STEPS = 10

#: At shutdown, busy tunnels get no new requests for PAUSE seconds in every PAUSE_INTERVAL, so that they can become
#: idle. Requests for their endpoints wait meanwhile. Agents that understand GOAWAY need no pauses.
PAUSE = 0.5
PAUSE_INTERVAL = 5.0


class Movable(Protocol):
    """The properties of a tunnel that the rebalancing policy needs."""

    @property
    def in_flight(self) -> int: ...

    @property
    def movable(self) -> bool: ...


Tunnel = TypeVar("Tunnel", bound=Movable)


class State(enum.Enum):
    """The state of a node's rebalancing."""

    EVEN = "nothing"
    MOVING = "asks agents to move"
    PAUSED = "has asked enough to no effect"


class RebalancePolicy(Generic[Tunnel]):
    """Decides which of a node's tunnels should move to other nodes.

    :ivar share: the average number of tunnels per node.
    """

    def __init__(self, settings: Rebalance) -> None:
        self._settings = settings
        #: The tunnels whose agents have not been asked to move, each with its connection time, oldest first.
        self._movable: dict[Tunnel, float] = {}
        #: The tunnels whose agents have been asked to move, each with the time of the request.
        self._asked: dict[Tunnel, float] = {}
        #: How many agents may be asked to move now. A fraction carries over to the next second.
        self._credit = 0.0
        self._nodes: Set[NodeId] = frozenset()
        self._period_end = -inf
        #: For the current period: the number of agents asked to move, and the node's peak number of tunnels.
        self._attempts = 0
        self._most = 0
        self.share = 0.0
        self.state = State.EVEN

    def add(self, tunnel: Tunnel, now: float) -> None:
        """Start tracking a tunnel that has connected."""
        self._movable[tunnel] = now

    def remove(self, tunnel: Tunnel) -> bool:
        """Stop tracking a tunnel that takes no more requests.

        :return: whether the tunnel's agent had been asked to move.
        """
        self._movable.pop(tunnel, None)
        return self._asked.pop(tunnel, None) is not None

    def choose(
        self,
        here: int,
        others: Mapping[NodeId, int],
        is_only: Callable[[Tunnel], bool],
        now: float,
        companions_of: Callable[[Tunnel], Collection[Tunnel]] = lambda tunnel: (),
    ) -> Sequence[Tunnel]:
        """Choose the tunnels whose agents should be asked to move now. Call this every :data:`INTERVAL` seconds.

        Tunnels older than :data:`SETTLED` are preferred, then tunnels whose endpoint has other tunnels, then tunnels
        with the fewest requests in flight.

        :param here: the number of this node's tunnels.
        :param others: the number of tunnels at each other node that accepts tunnels.
        :param is_only: returns whether a tunnel is its endpoint's only tunnel in the cluster.
        :param companions_of: returns the tunnels that move together with a tunnel, because they share its connection.
        """
        if others.keys() != self._nodes or now >= self._period_end:
            self._nodes = frozenset(others)
            self._period_end = now + PERIOD
            self._attempts = self._most = 0
        self._most = max(self._most, here)
        leaving = sum(now - at < MOVE_TIMEOUT for at in self._asked.values())
        staying = here - leaving
        self.share = (here + sum(others.values())) / (1 + len(others))
        off = max(staying - self.share, self.share - min(others.values(), default=inf))
        if off < self._settings.threshold * self.share or not self.share:
            self.state = State.EVEN
            return ()
        pace = self._settings.shed_rate * self.share
        self._credit = min(self._credit + pace, max(1.0, pace))
        count = min(int(self._credit), staying - floor(self.share), len(self._movable))
        if count <= 0 or staying < self._settings.min_conns:
            return ()
        if self._attempts >= ATTEMPTS * self._most:
            self.state = State.PAUSED
            return ()
        self.state = State.MOVING

        def rank(tunnel: Tunnel) -> tuple[bool, bool, int]:
            return now - self._movable[tunnel] < SETTLED, is_only(tunnel), tunnel.in_flight

        # There may be thousands: look at the oldest only.
        movable = (tunnel for tunnel in self._movable if tunnel.movable)
        chosen: list[Tunnel] = []
        for tunnel in nsmallest(count, islice(movable, max(64, 8 * count)), rank):
            together = [each for each in companions_of(tunnel) or (tunnel,) if each in self._movable]
            # A connection that overshoots the share by more than it is above it would only come back.
            if len(chosen) < count and len(together) < 2 * (staying - len(chosen) - floor(self.share)):
                chosen += together
                for each in together:
                    del self._movable[each]
                    self._asked[each] = now
        self._credit -= len(chosen)
        self._attempts += len(chosen)
        return chosen


_log = Logger(namespace="upstream")


class OtherNodes(Protocol):
    """The information about other nodes that the rebalancer needs."""

    def tunnels(self) -> Mapping[NodeId, int]:
        """Return the number of tunnels at each other node that accepts new tunnels."""

    def locations(self, key: EndpointKey) -> Sequence[object]:
        """The nodes that have tunnels of an endpoint."""


class Rebalancer:
    """Runs :class:`RebalancePolicy` once a second while there are tunnels, and asks the chosen agents to move."""

    def __init__(
        self,
        registry: Registry,
        others: OtherNodes,
        *,
        settings: Rebalance,
        active: Callable[[], bool],
        clock: IReactorTime,
        metrics: Metrics,
    ) -> None:
        """:param registry: the tunnels of this node.
        :param active: returns whether this node takes traffic. A node that is starting or draining does not rebalance.
        """
        self._registry = registry
        self._others = others
        self._active = active
        self._clock = clock
        self._timer: IDelayedCall | None = None
        self._settings: Rebalance | None = None
        self.configure(settings)
        self._shed = metrics.counter("pico_upstreams_shed", "Tunnels whose agents were asked to move to another node.")
        self._returned = metrics.counter(
            "pico_upstreams_shed_returned",
            "Tunnels whose agents were asked to move to another node but reconnected to this node. An agent is "
            "recognized by its endpoint and address.",
        )

    def configure(self, settings: Rebalance) -> None:
        """Use these settings for all tunnels."""
        if settings == self._settings:
            return
        self._settings = settings
        self._enabled = settings.threshold > 0
        self._policy: RebalancePolicy[TunnelUpstream] = RebalancePolicy(settings)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for upstream in self._registry:
            self.added(upstream)

    def added(self, upstream: TunnelUpstream) -> None:
        """Start tracking a tunnel that was registered."""
        if not self._enabled:
            return
        self._policy.add(upstream, self._clock.seconds())
        if self._timer is None:
            self._timer = self._clock.callLater(INTERVAL, self._rebalance)

    def removed(self, upstream: TunnelUpstream) -> None:
        """Stop tracking a tunnel that was unregistered. Calling this twice is harmless."""
        if self._policy.remove(upstream):
            # The agent has connected its next tunnel before it gave up this one.
            host = _host(upstream)
            later = (each for each in self._registry.tunnels(upstream.key) if each.number > upstream.number)
            self._returned.value += any(_host(each) == host for each in later)
        if self._timer is not None and not len(self._registry):
            self._timer.cancel()
            self._timer = None

    def _rebalance(self) -> None:
        self._timer = self._clock.callLater(INTERVAL, self._rebalance)
        if not self._active():
            return
        policy = self._policy
        before = policy.state
        now = self._clock.seconds()
        here = len(self._registry)
        for upstream in policy.choose(here, self._others.tunnels(), self._is_only, now, lambda each: each.companions):
            # A drain that was cancelled has asked all agents already, and a companion has asked the whole connection.
            if self._registry.move(upstream):
                self._shed.value += len(upstream.companions) or 1
        if policy.state is before:
            return
        if policy.state is State.MOVING:
            _log.info(
                "rebalancing: {tunnels} tunnels, average is {share}; asking agents to connect to another node",
                tunnels=len(self._registry),
                share=round(policy.share),
            )
        elif policy.state is State.PAUSED:
            _log.warn(
                "rebalancing has no effect: agents return to this node, or other nodes accept no tunnels; trying again "
                "in an hour, or when a node joins or leaves"
            )

    def _is_only(self, upstream: TunnelUpstream) -> bool:
        return self._registry.count(upstream.key) < 2 and not self._others.locations(upstream.key)


def _host(upstream: TunnelUpstream) -> str:
    return upstream.address.rpartition(":")[0]


async def close_idle(
    upstreams: Collection[TunnelUpstream],
    registry: Registry,
    clock: IReactorTime,
    busy_timeout: float,
    withdraw: Callable[[TunnelUpstream], None],
) -> None:
    """Close each tunnel once it is idle, which makes its agent reconnect.

    :param upstreams: a live view of the remaining tunnels.
    :param busy_timeout: seconds for which busy tunnels still get new requests.
    :param withdraw: called to permanently stop sending new requests to a tunnel.
    """
    begin = clock.seconds()
    count = 1 + len(upstreams) // _CLOSE_STEPS
    while True:
        passed = clock.seconds() - begin
        for upstream in upstreams:
            if not upstream.available or GO_AWAY in upstream.capabilities:
                continue
            if passed % PAUSE_INTERVAL < PAUSE:
                registry.remove(upstream)
            elif upstream not in registry.tunnels(upstream.key):
                registry.add(upstream)
        idle = [each for each in upstreams if each.available and (passed >= busy_timeout or not each.in_flight)]
        for upstream in idle[:count]:
            withdraw(upstream)
        for upstream in list(upstreams):
            if not upstream.available and not upstream.streams:
                upstream.close()
        if not upstreams:
            return
        await deferLater(clock, CLOSE_INTERVAL)
