"""Represents the endpoints that other nodes serve as upstreams of this node."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, cast

import attrs

from pico.base.bounded import BoundedDict
from pico.base.metrics import OTHER, Number
from pico.base.names import EndpointKey, NodeId, TenantId
from pico.base.notifier import Notifier
from pico.errors import TunnelError
from pico.net.addresses import format_host_port
from pico.net.deadlines import Deadline, Deadlines
from pico.net.http.client import FailureKind, HTTPClientProtocol, Requester
from pico.node.cluster.handshake import NodeDialer
from pico.node.cluster.link_client import Link, LinkSettings
from pico.node.cluster.member_table import EndpointLocation, Members
from pico.tunnel.bandwidth import Bandwidth
from pico.tunnel.session import TunnelSession
from pico.tunnel.stream import TunnelStream
from pico.tunnel.stream_pool import AVOID, StreamPool, StreamPoolSettings
from pico.wire.http1.headers import HeaderCache
from pico.wire.link_streams import MAX_FAILED, Answer, Caller, Kind, Preamble, Verdict

#: Nodes whose requests are counted separately. An ID that is generated anew at each start is counted as a new node.
MAX_NODES: Final = 256

#: The seconds for which other nodes are preferred after a node's only tunnel for an endpoint did not respond.
STALLED_AVOID: Final = 5.0

#: Seconds between two checks for unused upstreams and links.
SWEEP_INTERVAL: Final = 60.0

#: The number of endpoints that a sweep checks at once, and the seconds between batches. Batching avoids delaying
#: requests.
SLICE: Final = 1000
SLICE_INTERVAL: Final = 0.1

#: The number of tunnels of one endpoint at one node whose agents are remembered.
_MAX_AGENTS: Final = 256

_ALL_HAVE_TOKENS: Final = Caller()

#: A placeholder for a failed tunnel's number, meaning that the link was lost and no tunnel is to blame.
_LINK: Final = -1


class RemoteUpstream(StreamPool):
    """The upstream for one endpoint at one other node. Each sticky agent has its own upstream, and so do the standbys.

    :ivar last_turn: the selector's sequence number at the time this upstream was last chosen.
    :ivar link: the link to the node.
    :ivar location: the information that the node publishes about the endpoint.
    """

    __slots__ = (
        "_agents",
        "_blamed",
        "_failed",
        "_former",
        "_former_until",
        "_link_lost_until",
        "_on_answer",
        "_requests",
        "last_turn",
        "link",
        "location",
    )

    def __init__(
        self,
        key: EndpointKey,
        location: EndpointLocation,
        link: Link,
        *,
        cache: HeaderCache,
        deadlines: Deadlines,
        settings: StreamPoolSettings,
        on_answer: Callable[[Verdict], None],
        requests: Number,
    ) -> None:
        """:param on_answer: called with each verdict of the node.
        :param requests: counts requests to the node, whatever their endpoints.
        """
        super().__init__(key, _address_of(location), cache=cache, deadlines=deadlines, settings=settings)
        #: The agent of each tunnel that an answer has named. The number 0 stands for the latest answer.
        self._agents: BoundedDict[int, str] = BoundedDict(_MAX_AGENTS)
        #: The tunnel behind the stream that was released last, if that cannot be reused; see :meth:`failed`.
        self._blamed = 0
        #: Tunnels of the node that could not serve a request, and when. The node is told with the next stream.
        self._failed: dict[int, float] = {}
        #: How many tunnels the node had before it lost some, while requests may still be on their way to those.
        self._former = 0
        self._former_until = 0.0
        #: The time until which requests that failed because the link was lost may be retried at this node.
        self._link_lost_until = 0.0
        self._on_answer = on_answer
        self._requests = requests
        self.last_turn = 0
        self.link = link
        self.location = location
        self.protocol = location.protocol
        self.logs_callers = location.callers
        self.private = bool(location.private)
        link.join(self)

    @property
    def upstreams(self) -> int:
        """The number of the node's tunnels, including tunnels lost so recently that a failed request may have used
        them.
        """
        now = self.location.tunnels
        return max(now, self._former) if self._clock.seconds() < self._former_until else now

    @property
    def load(self) -> float:
        """The average number of in-flight requests per tunnel at the other node, as far as this node knows."""
        load = max(self.in_flight, self.location.load)
        return load / max(1, self.location.tunnels)

    def is_avoided(self, now: float) -> bool:
        """Whether others are preferred: the node cannot be reached, does not respond, or has just failed."""
        return super().is_avoided(now) or self.link.stalled or self.link.backing_off

    def may_retry(self, failures: int, now: float) -> bool:
        """Return whether a request that has failed ``failures`` times at this upstream may be sent to it again."""
        if now < self._link_lost_until and not self.link.backing_off:
            return failures <= self.upstreams
        return failures < self.upstreams and not self.is_avoided(now)

    def renew(self, location: EndpointLocation) -> None:
        """Update the upstream with newly published information about the endpoint."""
        if location.tunnels < self.location.tunnels:
            self._former = self.upstreams
            self._former_until = self._clock.seconds() + AVOID
        self.address = _address_of(location)
        self.location = location
        self.logs_callers = location.callers
        self.protocol = location.protocol

    def acquire(self, exchange: Requester, fresh: bool) -> None:
        # If it gets no stream, no tunnel is to blame: see also refusal, link_failed and close.
        self._blamed = 0
        self._requests.value += 1.0
        super().acquire(exchange, fresh)

    def reacquire(self, exchange: Requester, client: HTTPClientProtocol) -> None:
        self._blamed = 0
        self._requests.value += 1.0
        super().reacquire(exchange, client)

    def release(self, client: HTTPClientProtocol) -> None:
        session = _session_of(client)
        if not client.reusable:
            self._blamed = client.tunnel_number if session.open else _LINK
        elif session is not self.link.session:
            # The link has been replaced; keep no stream of the old one.
            client.retire()
        super().release(client)

    def connection_stalled(self, client: HTTPClientProtocol) -> None:
        if self.link.stalled or _session_of(client) is not self.link.session:
            self._blamed = _LINK
            return
        self._blamed = client.tunnel_number
        if self.upstreams < 2:
            # The node sends requests there until it closes the tunnel, and those that cannot be moved would fail.
            self.avoid_until = self._clock.seconds() + STALLED_AVOID

    def failed(self) -> None:
        """Record a failed request, and avoid this upstream for a while if the node has no other tunnel that could serve
        it.

        This method is called right after the request's stream, if any, has stalled or was released. If a tunnel failed,
        the node is told which tunnel, and chooses another. If the link was lost or replaced, the request may be retried
        over a new link.
        """
        now = self._clock.seconds()
        tunnel = self._blamed
        self._blamed = 0
        if tunnel == _LINK:
            self._link_lost_until = now + AVOID
            if self.link.session is None:
                super().failed()
            return
        self._failed = {number: when for number, when in self._failed.items() if when + AVOID > now}
        if tunnel and len(self._failed) < MAX_FAILED:
            self._failed[tunnel] = now
        if not tunnel or len(self._failed) >= self.upstreams:
            super().failed()

    def open_stream(self) -> TunnelStream:
        if not self.available:
            # An exchange may return to an upstream where its idle stream was lost.
            raise TunnelError(f"{self.key.endpoint} is not served there any more")
        return self.link.open_stream(self)

    def refusal(self) -> FailureKind:
        self._blamed = 0
        full = self.available and self.link.session is not None
        return FailureKind.OVERLOADED if full else FailureKind.NODE_UNREACHABLE

    def has_preamble(self, kind: Kind) -> bool:
        return True

    def complete(self, preamble: Preamble) -> Preamble:
        caller = _ALL_HAVE_TOKENS if self.private and preamble.kind is Kind.HTTP else preamble.caller
        return attrs.evolve(preamble, failed=self._failed_now(), replica=self.replica, caller=caller)

    def agent_of(self, tunnel: int = 0) -> str:
        return self._agents.get(tunnel) or ""

    def answered(self, answer: Answer) -> None:
        # If the stream was refused, the node has tried its tunnels.
        self._blamed = 0
        self._on_answer(answer.verdict)
        if answer.verdict is Verdict.ACCEPTED:
            self.keeps_streams = answer.keeps_streams
            if answer.agent or self._agents:
                self._agents.put(answer.tunnel, answer.agent)
                self._agents.put(0, answer.agent)
        elif answer.verdict is not Verdict.WRONG_PROTOCOL:
            super().failed()

    def _failed_now(self) -> tuple[int, ...]:
        now = self._clock.seconds()
        return tuple(number for number, when in self._failed.items() if when + AVOID > now)

    # The link's events

    def link_failed(self) -> None:
        """Fail the requests that wait for a stream, because the node cannot be reached."""
        self._blamed = 0
        self.reject_waiting(FailureKind.NODE_UNREACHABLE)

    def link_replaced(self) -> None:
        """Close all idle streams, because they belong to the link's previous session."""
        while self.drop_oldest():
            pass

    def close(self) -> None:
        """Stop sending new requests to this upstream. Requests in flight continue until they end."""
        self._blamed = 0
        self.link.part(self)
        self.leave()
        self.stop()


def _session_of(client: HTTPClientProtocol) -> TunnelSession:
    return cast(TunnelSession, cast(TunnelStream, client.transport).session)


def _by_replica(locations: Sequence[EndpointLocation]) -> list[tuple[str, EndpointLocation]]:
    """Split each location into one location for each replica name, with its share of the tunnels and the load."""
    found = [("", location) for location in locations if not location.replicas]
    for location in locations:
        for name, tunnels in location.replicas:
            part = attrs.evolve(location, tunnels=tunnels, load=location.load * tunnels // location.tunnels)
            found.insert(len(found) if name else 0, (name, part))
    return found


def _address_of(location: EndpointLocation) -> str:
    return format_host_port((location.host, location.port))


class RemoteUpstreams:
    """Endpoints at other nodes, and the links to those nodes.

    Both are created when first needed, and dropped when unused.

    :ivar requests: the number of requests sent to each node, by node ID. Nodes beyond :data:`MAX_NODES` are counted
        under :data:`pico.base.metrics.OTHER`.
    :ivar answers: how often other nodes gave each verdict.
    :ivar opened: reports each new upstream.
    :ivar closed: reports each upstream that gets no more requests.
    """

    def __init__(
        self,
        members: Members,
        *,
        dialer: NodeDialer,
        deadlines: Deadlines,
        rng: random.Random,
        cache: HeaderCache,
        links: LinkSettings,
        stream_pool: StreamPoolSettings,
        bandwidth_of: Callable[[TenantId], Bandwidth | None],
    ) -> None:
        """:param cache: the header cache for responses from other nodes.
        :param bandwidth_of: returns the limit on a tenant's bandwidth.
        :param stream_pool: the settings of the stream pool that each endpoint has for each node.
        """
        self._cache = cache
        self._rng = rng
        self._deadlines = deadlines
        self._dialer = dialer
        self._bandwidth_of = bandwidth_of
        #: Each endpoint's upstreams, and the locations that they were made from, which are compared by identity;
        #: ``None`` after a link was dropped, so that the next request makes a new one.
        self._known: dict[EndpointKey, tuple[Sequence[EndpointLocation] | None, Sequence[RemoteUpstream]]] = {}
        self._link_settings = links
        #: The links by node ID and generation. The key is a tuple because compiled code cannot compare
        #: :class:`NodeInstance`.
        self._links: dict[tuple[NodeId, int], Link] = {}
        self._members = members
        self._stream_pool_settings = stream_pool
        self._stopped = False
        self._sweep_deadline: Deadline = deadlines.watch(self._sweep)
        self._sweep_is_due = False
        #: Endpoints that this sweep has not checked yet.
        self._to_sweep: list[EndpointKey] = []
        self._turn = deadlines.turn
        self.requests: dict[str, Number] = {}
        self.answers: dict[Verdict, int] = dict.fromkeys(Verdict, 0)
        self.opened: Notifier[[RemoteUpstream]] = Notifier()
        self.closed: Notifier[[RemoteUpstream]] = Notifier()

    def of(self, key: EndpointKey) -> Sequence[RemoteUpstream]:
        """Return an endpoint's upstreams at other nodes. The upstreams with a replica name come last."""
        locations = self._members.locations(key)
        if not locations and not self._known:
            return ()
        known = self._known.get(key)
        if known is None:
            return self._update(key, locations, ()) if locations else ()
        if known[0] is locations:
            return known[1]
        return self._update(key, locations, known[1])

    @property
    def links(self) -> Iterable[Link]:
        """All outgoing links (multiplexed connections) to other nodes, whether or not they are currently connected."""
        return self._links.values()

    @property
    def upstreams(self) -> Iterator[RemoteUpstream]:
        """The upstreams that currently exist, for all endpoints and nodes."""
        return (upstream for _, upstreams in self._known.values() for upstream in upstreams)

    def forget(self, node: NodeId, before: int) -> None:
        """Drop the connections to earlier runs of a restarted node, whose generation number is below ``before``,
        together with their streams.
        """
        for (peer, generation), link in list(self._links.items()):
            if peer == node and generation < before:
                del self._links[peer, generation]
                for upstream in link.users:
                    if isinstance(upstream, RemoteUpstream) and upstream.key in self._known:
                        self._known[upstream.key] = (None, self._known[upstream.key][1])
                # Stop the link later: the requests that then fail over may look up this endpoint again.
                self._turn.at_end(link.stop)

    def probe(self, node: NodeId, generation: int) -> None:
        """Ping the link to a node that gossip reports as unreachable."""
        link = self._links.get((node, generation))
        if link is not None:
            link.probe()

    def stop(self) -> None:
        """Close all outgoing connections to other nodes, and their streams."""
        self._stopped = True
        self._sweep_deadline.cancel()
        # Closing makes requests fail over and look up upstreams again, and they must find none.
        known = self._known
        self._known = {}
        for _, upstreams in known.values():
            for upstream in upstreams:
                self._close(upstream)
        links = self._links
        self._links = {}
        for link in links.values():
            link.stop()

    def _update(
        self, key: EndpointKey, locations: Sequence[EndpointLocation], before: Sequence[RemoteUpstream]
    ) -> Sequence[RemoteUpstream]:
        if self._stopped:
            return ()
        old = {(each.link, each.replica, each.private): each for each in before}
        upstreams = []
        for replica, location in _by_replica(locations):
            link = self._link(location)
            # A stream on which anyone may have sent requests must not be reused once the endpoint is private.
            upstream = old.pop((link, replica, bool(location.private)), None)
            if upstream is None:
                upstream = RemoteUpstream(
                    key,
                    location,
                    link,
                    cache=self._cache,
                    deadlines=self._deadlines,
                    settings=self._stream_pool_settings,
                    on_answer=self._answered,
                    requests=self._requests_to(location.peer.id),
                )
                upstream.replica = replica
                upstream.bandwidth = self._bandwidth_of(key.tenant)
                self.opened.notify(upstream)
            else:
                upstream.renew(location)
            upstreams.append(upstream)
        if upstreams:
            self._known[key] = (locations, upstreams)
            self._sweep_in(SWEEP_INTERVAL)
        else:
            del self._known[key]
        # Close these last, because the requests that then fail over look up this endpoint again.
        for upstream in old.values():
            self._close(upstream)
        return upstreams

    def _close(self, upstream: RemoteUpstream) -> None:
        upstream.close()
        self.closed.notify(upstream)

    def _requests_to(self, node: NodeId) -> Number:
        name = str(node)
        if name not in self.requests and len(self.requests) >= MAX_NODES:
            name = OTHER
        return self.requests.setdefault(name, Number())

    def _link(self, location: EndpointLocation) -> Link:
        peer = location.peer
        link = self._links.get((peer.id, peer.generation))
        if link is None:
            self.forget(peer.id, peer.generation)
            link = self._links[peer.id, peer.generation] = Link(
                peer,
                location.host,
                location.port,
                dialer=self._dialer,
                deadlines=self._deadlines,
                rng=self._rng,
                settings=self._link_settings,
            )
        else:
            link.address = (location.host, location.port)
        return link

    def _answered(self, verdict: Verdict) -> None:
        self.answers[verdict] += 1

    def _sweep_in(self, seconds: float) -> None:
        if not self._sweep_is_due:
            self._sweep_is_due = True
            self._sweep_deadline.set(seconds)

    def _sweep(self) -> None:
        """Close the unused stream pools for endpoints at other nodes, a batch at a time, and the connections to other
        nodes that nothing uses any more.
        """
        self._sweep_is_due = False
        keys = self._to_sweep or list(self._known)
        self._to_sweep = keys[SLICE:]
        for key in keys[:SLICE]:
            _, upstreams = self._known.get(key, (None, ()))
            if not any(upstream.in_flight or upstream.idle for upstream in upstreams):
                self._known.pop(key, None)
                for upstream in upstreams:
                    self._close(upstream)
        for peer, link in list(self._links.items()):
            if link.unused:
                del self._links[peer]
                link.stop()
        if self._known or self._links:
            self._sweep_in(SLICE_INTERVAL if self._to_sweep else SWEEP_INTERVAL)
