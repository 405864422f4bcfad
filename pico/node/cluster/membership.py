"""This node's membership in the cluster: joining, publishing what it serves, tracking the other nodes, and leaving.

Gossip uses UDP, and :mod:`~pico.node.cluster.push_pulls` uses TCP connections to the same port number.

A node that finds no other node is either the first node, or cannot reach the rest of the cluster. A node with seeds
therefore does not serve clients until it has found another node and fetched that node's state. It considers itself the
first node if all seeds are the node itself or machines on which no node runs.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import Protocol

from twisted.internet import defer
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.interfaces import (
    IAddress,
    IListeningPort,
    IReactorPluggableNameResolver,
    IReactorTime,
    IReactorUDP,
)
from twisted.internet.task import LoopingCall
from twisted.logger import Logger

from pico.base.names import EndpointKey, NodeId
from pico.config.addresses import Address, is_local, parse_setting
from pico.config.cluster import GOSSIP_PORT
from pico.config.cluster import Cluster as ClusterConfig
from pico.errors import ConfigError, PicoError
from pico.net.addresses import format_host_port, is_wildcard, outbound_host, port_of
from pico.net.listening import listen_udp
from pico.net.turn import Turn
from pico.net.waiters import Waiters, background
from pico.node.cluster.handshake import LinkError, NodeDialer
from pico.node.cluster.local_state import LOAD_SAMPLE_INTERVAL, LocalState
from pico.node.cluster.member_table import LOCAL_HOST, EndpointChanges, MemberTable
from pico.node.cluster.published import ACTIVE, LEAVING, MAX_KEYS, MAX_PROPERTY, MAX_PUBLISHED, NodeProperty, Served
from pico.node.cluster.push_pulls import PushPulls
from pico.node.facts import FactKey, Period
from pico.node.gossip.config import GossipLimits, Timing
from pico.node.gossip.member import Member
from pico.node.gossip.push_pull import PushPullFailed
from pico.node.gossip.seeds import parse_seed
from pico.node.gossip.sessions import Keyring
from pico.node.gossip.state import (
    BecameReachable,
    BecameUnreachable,
    Event,
    FarBehind,
    GenerationRaised,
    IdTaken,
    Joined,
    Left,
    Removed,
    Replaced,
    Unresponsive,
)
from pico.node.gossip.udp import MAX_DATAGRAM, Gossip
from pico.wire.link_handshake import NodeInstance

_log = Logger(namespace="cluster")

#: Seconds after which a node that may run standalone, or is the first, stops waiting for others.
ALONE_AFTER = 3.0

#: The seconds between checks, while joining, of whether all seeds lead to this node itself.
_CHECK_INTERVAL = 0.1

#: Seconds from which a failed attempt to reach another process on this machine is attributed to load.
_SLOW_ATTEMPT = 1.0

#: Seconds to wait for others to acknowledge that this node leaves.
LEAVE_TIMEOUT = 2.0

GOSSIP_BIND_SETTING = "cluster.gossip.bind_addr"

#: The largest payload of an IPv4 datagram.
_MAX_PACKET = 65_507

_DISTINCT_IDS = "give each node its own cluster.node_id, or set only cluster.node_id_prefix"


class JoinFailed(PicoError):
    """No other node was found in time, and this node is not allowed to run standalone."""


class DuplicateNodeId(PicoError):
    """Another process has this node's ID."""


class Remotes(Protocol):
    """The interface through which cluster membership drops or checks this node's outgoing connections to other
    nodes.
    """

    def forget(self, node: NodeId, before: int) -> None:
        """Drop the connections to earlier runs of a restarted node: those whose generation number is below
        ``before``.
        """

    def probe(self, node: NodeId, generation: int) -> None:
        """Check the connection to a node that has stopped responding to gossip."""


class Membership:
    """Joins the cluster, publishes this node's state through gossip, and tracks the other nodes.

    :ivar gossip: the gossip protocol. Its member exists once :meth:`open` was called.
    :ivar table: the other nodes.
    :ivar push_pulls: runs full state exchanges with other nodes.
    """

    def __init__(
        self,
        config: ClusterConfig,
        dialer: NodeDialer,
        *,
        table: MemberTable,
        loads: Callable[[], Mapping[EndpointKey, int]],
        reactor: object,
        random: Random,
        remotes: Remotes,
        on_changes: Callable[[EndpointChanges], object] = lambda _: None,
        pass_on: Callable[[bytes, tuple[str, int]], bool] | None = None,
    ) -> None:
        """:param dialer: connects to other nodes, and holds this node's credentials.
        :param loads: returns the load of each endpoint whose tunnels on this node have any.
        :param pass_on: see :class:`~pico.node.gossip.udp.Gossip`.
        :param reactor: provides UDP, the clock and name resolution.
        :param random: the source of randomness, which must be unpredictable.
        :raises ConfigError: the node's ID is too long, or a setting cannot be used.
        """
        gossip = config.gossip
        if gossip.max_packet_size > _MAX_PACKET:
            raise ConfigError(f"cluster.gossip.max_packet_size: must be at most {_MAX_PACKET}, the limit of UDP")
        self._limits = GossipLimits(
            max_packet_size=gossip.max_packet_size,
            max_members=gossip.max_members,
            max_keys=MAX_KEYS,
            max_bytes=MAX_PUBLISHED,
            max_value=MAX_PROPERTY,
        )
        self._check_length("cluster.node_id", dialer.credentials.own.id)
        advertise = gossip.advertise_addr
        self._advertised = parse_setting("cluster.gossip.advertise_addr", advertise) if advertise else None
        port = parse_setting(GOSSIP_BIND_SETTING, gossip.bind_addr).port if gossip.bind_addr else 0
        self._default_port = port or GOSSIP_PORT
        self._config = config
        self._credentials = dialer.credentials
        self.table = table
        self.local_state = LocalState()
        self._loads = loads
        self._reactor = reactor
        self._clock = clock = IReactorTime(reactor)
        self._turn = Turn(clock)
        self._random = random
        self._remotes = remotes
        self._on_changes = on_changes
        self._address = ("", 0)
        self._port: IListeningPort | None = None
        self._flushing = False
        self._replaced: Waiters[DuplicateNodeId] = Waiters()
        self._ticking = LoopingCall(self._tick)
        self._ticking.clock = clock
        try:
            self.gossip = Gossip(
                clock,
                IReactorPluggableNameResolver(reactor).nameResolver,
                self._make_member,
                on_events=self._process,
                pass_on=pass_on,
                seeds=config.join,
                default_port=self._default_port,
            )
        except ValueError as error:
            raise ConfigError(f"cluster.join: {error}") from None
        self.push_pulls = PushPulls(self.gossip, dialer, clock, random)

    @property
    def seeks(self) -> bool:
        """Whether the setting ``cluster.join`` lists any addresses through which this node should join a cluster."""
        return bool(self._config.join)

    def open(self, host: str, bound: IAddress, find_host: Callable[[str], str] = outbound_host) -> None:
        """Start gossip.

        :param host: the configured host to listen on.
        :param bound: the address of the port for links; gossip uses the same port number.
        :param find_host: finds this machine's address for a port bound to all addresses; empty if there is none.
        :raises pico.errors.ListenError: the port cannot be bound.
        :raises ConfigError: other nodes could not reach this one.
        """
        advertised = self._advertised or Address("", port_of(bound))
        self._address = (advertised.host or self._own_host(bound, find_host), advertised.port)
        self._check_length("cluster.gossip.advertise_addr", self._address[0])
        reactor = IReactorUDP(self._reactor)
        self._port = listen_udp(
            reactor, host, port_of(bound), self.gossip, setting=GOSSIP_BIND_SETTING, max_size=MAX_DATAGRAM
        )
        background(self._ticking.start(LOAD_SAMPLE_INTERVAL, now=False), _log, "publishing the load of endpoints")
        self._flush_later()

    def use_new_keys(self) -> None:
        """Encrypt gossip with the keys in this node's credentials, which have changed."""
        if self.gossip.has_member:
            self.gossip.member.use_secrets(self._credentials.keys)

    async def join(self) -> None:
        """Wait until this node has joined the cluster, if it has seeds.

        :raises JoinFailed: no other node was found, and this one must not run standalone.
        """
        config = self._config
        if not config.join:
            return
        timeout = config.join_timeout if config.abort_if_join_fails else min(ALONE_AFTER, config.join_timeout)
        if await self._find_others(timeout):
            await self.push_pulls.fetch_state()
        elif self.gossip.is_only_seed:
            _log.info("cluster.join only leads to this node: it is the first one")
        elif self.push_pulls.no_seed_runs:
            _log.info(
                "no node runs at {seeds} (cluster.join): this is the first one, and others can join it",
                seeds=", ".join(config.join),
            )
        elif config.abort_if_join_fails:
            reason = self._describe_failure(timeout)
            raise JoinFailed(f"{reason}; to start without other nodes, set cluster.abort_if_join_fails=false")
        else:
            _log.warn("{reason}; running standalone, still trying to join", reason=self._describe_failure(timeout))

    async def rejoin(self, addresses: Sequence[tuple[str, int]]) -> bool:
        """Join through nodes that were known before a restart, unless other nodes are known already.

        :return: whether another node is known now.
        """
        if addresses and not self.gossip.member.peers.up:
            attempts = [Deferred.fromCoroutine(self.push_pulls.fetch_from(address)) for address in addresses]

            def give_up() -> None:
                for attempt in attempts:
                    attempt.cancel()

            timeout = self._clock.callLater(ALONE_AFTER, give_up)
            try:
                await defer.DeferredList(attempts, fireOnOneCallback=True, consumeErrors=True)
            finally:
                if timeout.active():
                    timeout.cancel()
                give_up()
        return bool(self.gossip.member.peers.up)

    async def follow(self, port: int, timeout: float) -> None:
        """Join the cluster through another process of this node.

        On a busy machine, either process may get no CPU time for seconds. An attempt that fails slowly is therefore
        repeated, while a prompt failure is final.

        :param port: see :class:`~pico.node.cluster.processes.Processes`.
        :param timeout: seconds after which no further attempt begins.
        :raises JoinFailed: other nodes would not be known here.
        """
        end = self._clock.seconds() + timeout
        while True:
            began = self._clock.seconds()
            try:
                await self.push_pulls.fetch_from((LOCAL_HOST, port))
                return
            except (LinkError, PushPullFailed) as error:
                reason = f"cannot join the cluster through the previous process: {error}"
            now = self._clock.seconds()
            if now - began < min(_SLOW_ATTEMPT, self._config.links.dial_timeout / 2):
                raise JoinFailed(f"{reason}; restart the node if you have changed which nodes may join it")
            if now >= end:
                raise JoinFailed(f"{reason}; gave up after {timeout:g}s, so check the machine's load and reload again")
            _log.info("{reason}; trying again", reason=reason)

    @property
    def address(self) -> Address:
        """Where other nodes reach this node, once its port is open."""
        return Address(*self._address)

    def publish(self, key: NodeProperty, text: str) -> None:
        """Publish a property of this node, such as its version or proxy address, to the other nodes through gossip."""
        self.local_state.set_property(key, text)
        self._flush_later()

    def publish_served(self, key: EndpointKey, served: Served | None) -> None:
        """Publish an endpoint of this node, or withdraw it if ``served`` is ``None``."""
        self.local_state.set_served(key, served)
        self._flush_later()

    def publish_down(self, key: EndpointKey, down: bool) -> None:
        """Publish whether an agent at this node says that its service is down."""
        self.local_state.set_down(key, down)
        self._flush_later()

    def publish_fact(self, key: FactKey, period: Period | None, stored: bool = False) -> None:
        """Publish a record that all nodes must remember, such as a logout, or withdraw it if ``period`` is ``None``."""
        self.local_state.set_fact(key, period, stored)
        self._flush_later()

    def publish_leaving(self, leaving: bool) -> None:
        """Publish that this node drains, so that others prefer other nodes, or that it no longer does."""
        self.publish(NodeProperty.STATUS, LEAVING if leaving else ACTIVE)

    def leave(self) -> Deferred[None]:
        """Leave the cluster.

        :return: fires when other nodes have acknowledged it, or after a timeout.
        """
        if self._port is None:
            return defer.succeed(None)
        self._flush()
        left: Deferred[None] = Deferred()
        self.gossip.leave().addTimeout(LEAVE_TIMEOUT, self._clock).addBoth(lambda _: left.callback(None))
        return left

    def close(self) -> Deferred[None]:
        """Stop gossip."""
        port = self._port
        self._port = None
        if port is None:
            return defer.succeed(None)
        self._ticking.stop()
        self.push_pulls.close()
        return maybeDeferred(port.stopListening).addCallback(lambda _: None)

    def when_replaced(self) -> Deferred[DuplicateNodeId]:
        """Wait until this node has to stop, because another process has its ID."""
        return self._replaced.wait()

    # Joining

    async def _find_others(self, timeout: float) -> bool:
        end = self._clock.seconds() + timeout
        told = False
        while (left := end - self._clock.seconds()) > 0:
            if timeout - left >= ALONE_AFTER:
                if self.push_pulls.no_seed_runs:
                    return False
                if not told:
                    reason = self._describe_failure(ALONE_AFTER)
                    _log.warn("{reason}; trying for {seconds:.0f}s more", reason=reason, seconds=left)
                told = True
            elif self.push_pulls.seed_failure:
                self.push_pulls.try_seed()
            try:
                await self.gossip.when_joined().addTimeout(min(left, _CHECK_INTERVAL), self._clock)
            except defer.TimeoutError:
                if self.gossip.is_only_seed:
                    return False
                continue
            return True
        return False

    def _describe_failure(self, timeout: float) -> str:
        unresolved = self.gossip.unresolved_seeds
        reasons = []
        if unresolved:
            name = unresolved[0].partition(":")[0]
            hint = f"try: getent hosts {name}"
            if "." not in name or ".svc" in name:
                # The first pod of a headless service isn't ready before it has resolved its name.
                hint += "; in Kubernetes, its service needs publishNotReadyAddresses: true"
            reasons.append(f"{', '.join(unresolved)} cannot be resolved ({hint})")
        if self.push_pulls.seed_failure or not unresolved:
            reasons.append(self.push_pulls.seed_failure or "no response")
        seeds = ", ".join(self._config.join)
        return f"no other node was found within {timeout:g}s at {seeds} (cluster.join): {'; '.join(reasons)}"

    # Gossip

    def _own_host(self, bound: IAddress, find_host: Callable[[str], str]) -> str:
        host = str(getattr(bound, "host", ""))
        if is_wildcard(host):
            host = find_host(host)
        if not host:
            reason = "cannot determine this node's address (no default route)"
            seeds = [parse_seed(each, self._default_port)[0] for each in self._config.join]
            if not all(map(is_local, seeds)):
                example = f"10.0.0.1:{port_of(bound)}"
                raise ConfigError(f"cluster.gossip.advertise_addr: {reason}; set it, for example to {example}")
            host = "127.0.0.1"
            if not seeds:
                _log.warn(
                    "{reason}, so only nodes on this machine can join; set cluster.gossip.advertise_addr", reason=reason
                )
        return host

    def _make_member(self, bound: IAddress) -> Member:
        own = self._credentials.own
        return Member(
            id=own.id,
            generation=own.generation,
            address=self._address,
            keyring=Keyring(self._credentials.keys),
            random=self._random,
            now=self._clock.seconds(),
            limits=self._limits,
            timing=Timing(interval=self._config.gossip.interval, expiry=self._config.node_expiry),
        )

    def _process(self, events: Sequence[Event]) -> None:
        changes = self.table.take(events)
        for event in events:
            self._process_event(event)
        self._on_changes(changes)

    def _process_event(self, event: Event) -> None:
        own = self._credentials.own
        if isinstance(event, Joined):
            peer = event.peer
            self._remotes.forget(NodeId(peer.id), peer.generation)
            _log.info("node {node} joined, at {address}", node=peer.id, address=format_host_port(peer.address))
        elif isinstance(event, Left):
            _log.info("node {node} left", node=event.peer.id)
        elif isinstance(event, BecameUnreachable):
            _log.warn("node {node} is unreachable", node=event.peer.id)
            self._remotes.probe(NodeId(event.peer.id), event.peer.generation)
        elif isinstance(event, BecameReachable):
            _log.info("node {node} is reachable again", node=event.peer.id)
        elif isinstance(event, Removed):
            self._remotes.forget(NodeId(event.peer.id), event.peer.generation + 1)
            _log.debug("node {node} removed", node=event.peer.id)
        elif isinstance(event, FarBehind | Unresponsive):
            self.push_pulls.handle(event)
        elif isinstance(event, GenerationRaised):
            self._credentials.own = NodeInstance(own.id, event.generation)
            _log.warn(
                "node {node} joins again, because another instance with its ID had a later start time", node=own.id
            )
        elif isinstance(event, Replaced):
            self._replaced.notify(
                DuplicateNodeId(f"another process was started as node {own.id} and replaces this one; {_DISTINCT_IDS}")
            )
        elif isinstance(event, IdTaken):
            address = format_host_port(event.address)
            self._replaced.notify(
                DuplicateNodeId(f"the node at {address} already has the ID {own.id}; {_DISTINCT_IDS}")
            )

    # Publishing

    def _tick(self) -> None:
        self.local_state.sample_loads(self._loads())
        self._flush()
        if not self.gossip.member.peers.up:
            self.push_pulls.try_seed()

    def _flush_later(self) -> None:
        # Changes within a reactor turn are published together.
        if not self._flushing and self._port is not None:
            self._flushing = True
            self._turn.at_end(self._flush)

    def _flush(self) -> None:
        self._flushing = False
        if self._port is None or self.gossip.member.is_stopped:
            return
        for key, value in self.local_state.take_changes():
            if value is None:
                self.gossip.delete(key)
            else:
                self.gossip.put(key, value)

    def _check_length(self, setting: str, value: str) -> None:
        limit = self._limits.max_id
        if len(value.encode()) > limit:
            raise ConfigError(f"{setting}: {value[:20]}... is too long; at most {limit} bytes are allowed")
