"""Full state exchanges (push-pulls) with other nodes, over TCP connections to their gossip ports.

A node that joins, or is far behind, fetches the whole state at once. Where UDP is blocked, push-pulls replace it: they
find the first node, show that other nodes are alive, and carry changes.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Sequence
from random import Random

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionRefusedError as NothingListens
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from pico.base.names import NodeId
from pico.net.addresses import format_host_port
from pico.net.waiters import background
from pico.node.cluster.handshake import LinkError, NodeDialer
from pico.node.gossip.messages import Address
from pico.node.gossip.push_pull import PushPullFailed, PushPullProtocol
from pico.node.gossip.state import FarBehind, Peer, Unresponsive
from pico.node.gossip.udp import Gossip
from pico.wire.link_handshake import HandshakeFailure, NodeInstance, Purpose

_log = Logger(namespace="cluster")

#: Seconds for a push-pull, including its connection.
TIMEOUT = 10.0

#: The maximum number of concurrent push-pulls that other nodes started.
MAX_INCOMING = 8

#: The maximum number of concurrent background push-pulls that this node started.
MAX_OUTGOING = 16

#: The number of nodes that are tried for the initial state when this node joins.
_ATTEMPTS = 3

#: Seconds between two warnings that UDP is blocked.
_WARNING_INTERVAL = 60.0

#: Hints for the handshake failures that occur when a seed is not a Pico node.
_FOREIGN = {
    HandshakeFailure.CLOSED: "Piko nodes do that, and they cannot form a cluster with Pico nodes",
    HandshakeFailure.MALFORMED: "check that cluster.join names gossip ports (8003 by default)",
}


class PushPulls:
    """Starts and accepts push-pulls (full exchanges of gossip state with another node over TCP) until :meth:`close`.

    :ivar seed_failure: why the last attempt to reach a seed failed, or the last seed that responded refused this node.
    """

    def __init__(self, gossip: Gossip, dialer: NodeDialer, clock: IReactorTime, rng: Random) -> None:
        self._gossip = gossip
        self._dialer = dialer
        self._clock = clock
        self._rng = rng
        self._closed = False
        self._incoming: dict[PushPullProtocol, Deferred[None]] = {}
        #: The outgoing push-pulls, keyed by node or by purpose, so that only one runs for each key.
        self._outgoing: dict[Hashable, Deferred[None]] = {}
        self._next_warning = 0.0
        self._refused = False
        #: Seeds at which nothing listens.
        self._unused: set[Address] = set()
        self.seed_failure = ""

    @property
    def incoming(self) -> int:
        """The number of full gossip state exchanges over TCP that other nodes have started and that are still
        running.
        """
        return len(self._incoming)

    @property
    def no_seed_runs(self) -> bool:
        """Whether the machines at all addresses in ``cluster.join`` refuse connections, so that no node runs there."""
        seeds = self._other_seeds
        return bool(seeds) and not self._gossip.unresolved_seeds and self._unused.issuperset(seeds)

    def accept(self, _: NodeInstance) -> PushPullProtocol | HandshakeFailure:
        """Return the protocol for a full gossip state exchange that another node starts over TCP, or a refusal if this
        node is shutting down or has too many.
        """
        if self._is_over:
            return HandshakeFailure.DRAINING
        if len(self._incoming) >= MAX_INCOMING:
            return HandshakeFailure.OVERLOADED
        self._gossip.member.counters.push_pulls_in += 1
        protocol = self._gossip.push_pull(TIMEOUT)
        self._incoming[protocol] = protocol.done

        def ended(_: object) -> None:
            del self._incoming[protocol]

        protocol.done.addBoth(ended)
        return protocol

    async def fetch_state(self) -> None:
        """Fetch the full cluster state from another node, trying up to three nodes."""
        # Several processes of a node may have its address while they are replaced.
        others = list({other.address: other for other in self._gossip.member.peers.up.values()}.values())
        for other in self._rng.sample(others, min(_ATTEMPTS, len(others))):
            if await self._catch_up(other):
                return
        if others:
            _log.warn(
                "no push-pull succeeded, so this node learns only gradually what others serve; check that their ports "
                "are open for TCP"
            )

    async def fetch_from(self, address: Address) -> None:
        """Join through the node at an address, and learn what it knows.

        :raises LinkError: the node cannot be reached, or refuses this one.
        :raises PushPullFailed: the connection was lost.
        """
        await self._run(address, None)

    def handle(self, event: FarBehind | Unresponsive) -> None:
        """Start a full state exchange over TCP if a gossip event calls for it: this node is far behind, or another node
        does not respond over UDP.
        """
        if isinstance(event, FarBehind):
            self._begin("catch up", lambda: self._catch_up(event.peer))
        else:
            self._begin(event.peer.token, lambda: self._reach(event.peer))

    def try_seed(self) -> None:
        """Try to join the cluster over TCP through a seed (an address in ``cluster.join``), in case UDP is blocked.
        Unlike UDP, this reveals why the node there refuses this node.
        """
        seeds = self._other_seeds
        untried = [seed for seed in seeds if seed not in self._unused]
        if seeds:
            self._begin("seed", lambda: self._join(self._rng.choice(untried or seeds)))

    def close(self) -> None:
        """Drop all connections."""
        self._closed = True
        for each in [*self._incoming.values(), *self._outgoing.values()]:
            each.cancel()

    @property
    def _other_seeds(self) -> Sequence[Address]:
        own = self._gossip.member.local.address
        return [address for address in self._gossip.seed_addresses if address != own]

    @property
    def _is_over(self) -> bool:
        return self._closed or self._gossip.member.is_stopped

    def _begin(self, purpose: Hashable, run: Callable[[], Awaitable[object]]) -> None:
        if self._is_over or purpose in self._outgoing or len(self._outgoing) >= MAX_OUTGOING:
            return

        async def push_pull() -> None:
            await run()

        running = self._outgoing[purpose] = Deferred.fromCoroutine(push_pull())

        def ended(result: object) -> object:
            del self._outgoing[purpose]
            return result

        background(running.addBoth(ended), _log, "a push-pull")

    async def _run(self, address: Address, expected: NodeInstance | None) -> None:
        protocols: list[PushPullProtocol] = []

        def make(_: NodeInstance) -> PushPullProtocol:
            self._gossip.member.counters.push_pulls_out += 1
            protocols.append(self._gossip.push_pull(TIMEOUT))
            return protocols[0]

        await self._dialer.dial(*address, Purpose.PUSH_PULL, make, expected)
        await protocols[0].done

    async def _catch_up(self, other: Peer) -> bool:
        try:
            await self.fetch_from(other.address)
        except (LinkError, PushPullFailed) as error:
            _log.info("no push-pull with node {node}: {reason}", node=other.id, reason=str(error))
            return False
        return True

    async def _reach(self, other: Peer) -> None:
        """Run a push-pull with a node that does not answer over UDP, and keep the node alive if it responds over
        TCP.
        """
        try:
            await self._run(other.address, _instance(other))
        except LinkError as error:
            if error.refusal is not HandshakeFailure.OVERLOADED:
                return  # Otherwise it has responded, too.
        except PushPullFailed:
            return
        now = self._clock.seconds()
        if self._gossip.reached_by_stream(other) and now >= self._next_warning:
            self._next_warning = now + _WARNING_INTERVAL
            _log.warn(
                "node {node} responds over TCP, but not over UDP: allow UDP between {own} and {address}",
                node=other.id,
                own=format_host_port(self._gossip.member.local.address),
                address=format_host_port(other.address),
            )

    async def _join(self, seed: Address) -> None:
        self._unused.discard(seed)
        try:
            await self._run(seed, None)
        except PushPullFailed:
            pass  # The next attempt follows.
        except LinkError as error:
            if isinstance(error.__cause__, NothingListens):
                self._unused.add(seed)
            if error.refusal is not None or not self._refused:
                self._refused = error.refusal is not None
                hint = _FOREIGN.get(error.refusal) if error.refusal is not None else None
                self.seed_failure = f"{error} ({hint})" if hint else str(error)


def _instance(peer: Peer) -> NodeInstance:
    return NodeInstance(NodeId(peer.id), peer.generation)
