"""The lifecycle of a node: binding the ports, joining the cluster, serving, draining and shutting down."""

from __future__ import annotations

import enum
from collections.abc import Callable, Mapping, Sequence

import attrs
from twisted.application.service import Service
from twisted.internet import defer
from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.config.exposure import explain_closed_ports, open_client_ports, open_ports
from pico.errors import ListenError, PicoError
from pico.net.waiters import Waiters, background
from pico.node.cluster.membership import JoinFailed
from pico.node.server.part import Part
from pico.node.server.parts import Parts
from pico.node.server.reload import Reloader
from pico.node.server.shared import Node

_log = Logger(namespace="server")

#: Seconds that agents get to move to another node after a drain begins. Agents that know no other node stay.
_MIGRATION_TIMEOUT = 10.0

#: Seconds between checks whether a process that was replaced still has clients that cannot move.
_HELD_INTERVAL = 1.0

#: Seconds between checks whether another node is still active.
_CHECK_INTERVAL = 0.5

#: The remaining tunnels stop getting new requests this many seconds before the grace period ends, however busy they
#: are. At most half of the grace period is used for this.
_LAST_CALL = 5.0

#: Seconds for which a process may finish long requests after a new process of the same node has replaced it.
RETIREMENT = 4 * 3600.0

#: The timeout in seconds for announcing to other nodes that this node is leaving.
_LEAVE_TIMEOUT = 3.0

#: Seconds allowed for closing links gracefully after the grace period.
_LINK_CLOSE_TIMEOUT = 1.0


def pluralize(count: int, noun_phrase: str) -> str:
    """Format a count with its noun, the first word of ``noun_phrase``: ``2 streams of other nodes``."""
    noun, *rest = noun_phrase.split(" ")
    return " ".join([str(count), noun if count == 1 else f"{noun}s", *rest])


@attrs.define(eq=False)
class DrainManager:
    """Drains a node, so that agents, clients and other nodes move elsewhere, and cancels the drain on request.

    Requests in flight are not affected.

    :ivar stopping: whether the node is shutting down, so that the drain is final.
    :ivar drained_at: when the drain began, on the node's clock.
    """

    _node: Node
    _parts: Sequence[Part]
    #: Is called when an operator drains the node.
    _announce: Callable[[], None]
    stopping: bool = attrs.field(init=False, default=False)
    drained_at: float = attrs.field(init=False, default=0.0)

    def drain(self, *, retires: bool = False) -> bool:
        """Start to drain.

        :param retires: whether another process of the same node has taken over.
        :return: ``False`` if the node is draining already.
        """
        begins = not self._node.view.leaving
        if begins:
            self.drained_at = self._node.clock.seconds()
            self._node.view.leaving = True
            if not self.stopping:
                self._announce()
        for part in self._parts:
            if retires:
                part.retire()
            elif begins:
                part.drain()
        return begins

    def undrain(self) -> bool:
        """Cancel a drain.

        :return: ``False`` if the node is not draining.
        :raises PicoError: the node is shutting down.
        """
        if self.stopping:
            raise PicoError("the node is stopping; its drain cannot be canceled")
        if not self._node.view.leaving:
            return False
        self._node.view.leaving = False
        for part in self._parts:
            part.undrain()
        return True


class _Urgency(enum.Enum):
    NONE = "each step may take its time"
    OVERDUE = "the node waits only for other nodes to acknowledge that it leaves"
    AT_ONCE = "the node waits for nothing"


@attrs.define(eq=False)
class Shutdown:
    """Drains a node and shuts it down.

    Clients are still accepted during the drain delay. Then the ports close, and requests in flight have the grace
    period to finish before they are aborted. If there are other nodes, this node stays in the cluster until its agents
    have moved, because it may hold an endpoint's only tunnel.
    """

    _node: Node
    _parts: Parts
    _drain_manager: DrainManager
    _grace_period: float
    _drain_delay: float
    _retires: bool = False
    _urgency: _Urgency = attrs.field(init=False, default=_Urgency.NONE)
    _announces: bool = attrs.field(init=False, default=False)
    _waiting_for: Deferred[None] | None = attrs.field(init=False, default=None)

    async def run(self) -> None:
        """Let requests in flight finish within the grace period, abort the rest, and close everything."""
        upstream = self._parts.upstream
        proxy_part = self._parts.proxy
        view = self._node.view
        was_open = view.open
        _log.info("draining: {requests} in flight", requests=pluralize(upstream.port.open_tunnels.in_flight, "request"))
        self._drain_manager.stopping = True
        self._drain_manager.drain(retires=self._retires)
        delay = self._drain_manager.drained_at + self._drain_delay - self._node.clock.seconds()
        if was_open and delay > 0:
            await self._wait(Deferred, delay)
        if self._parts.client_listeners.proxy.inherited:
            # Clients that connect after this process stops accepting wait for the next process: keep that short.
            await self._wait_for_agents(self._node.clock.seconds() + self._grace_period)
        view.open = False
        await upstream.listener.close()
        await self._parts.client_listeners.close()
        proxy_part.port.clients.drain(self._grace_period)
        proxy_part.port.streams.leave()
        self._parts.cluster.links.drop_gone()
        end = self._node.clock.seconds() + self._grace_period
        await self._wait_for_agents(end)
        while self._retires and self._left(end) and any(part.holds_connections for part in self._parts):
            if self._skips_waiting:
                break
            if self._parts.cluster.later_process_was_drained:
                self._parts.ssh.drain()
            await self._wait(Deferred, _HELD_INTERVAL)
        await self._close_tunnels(end)
        await self._wait_for_clients(end)
        self._log_cut(sum(each.connections for each in self._parts.connected), "connection")
        for each in self._parts.connected:
            each.abort()
        await self._leave_cluster(end)
        for part in reversed([*self._parts]):
            await part.close()
        self._node.saver.stop()
        _log.info("drained")

    def skip_waiting(self) -> None:
        """Stop waiting, now and in all later steps."""
        self._urgency = _Urgency.AT_ONCE
        if self._waiting_for is not None:
            self._waiting_for.cancel()

    def end_grace_period(self) -> None:
        """Stop waiting for clients, but still tell the other nodes that this one leaves."""
        if self._urgency is _Urgency.NONE:
            self._urgency = _Urgency.OVERDUE
            if self._waiting_for is not None and not self._announces:
                self._waiting_for.cancel()

    @property
    def _skips_waiting(self) -> bool:
        return self._urgency is _Urgency.AT_ONCE or (self._urgency is _Urgency.OVERDUE and not self._announces)

    async def _wait_for_agents(self, end: float) -> None:
        """Wait until agents have replaced their tunnels, as long as there is another active node."""
        until = min(self._drain_manager.drained_at + _MIGRATION_TIMEOUT, end)
        moved = False
        tunnels = self._parts.upstream.port.open_tunnels
        while not moved and not self._skips_waiting and self._node.view.has_active_others and self._left(until):
            moved = await self._wait(tunnels.when_moved, min(_CHECK_INTERVAL, self._left(until)))

    async def _close_tunnels(self, end: float) -> None:
        """Close the remaining tunnels once they are idle, unless there is no other active node to move to."""
        if self._node.view.has_active_others:
            last_call = end - min(_LAST_CALL, self._grace_period / 2)
            await self._wait_for_clients(last_call)
            await self._wait(lambda: self._parts.upstream.port.open_tunnels.end(self._left(last_call)), self._left(end))

    async def _leave_cluster(self, end: float) -> None:
        """Leave the cluster once other nodes have stopped sending requests to the tunnels that remain here."""
        cluster = self._parts.cluster
        links = self._parts.cluster.links
        membership = self._parts.cluster.membership
        quiet = await self._wait(links.when_quiet, self._left(end))
        if not quiet:
            self._log_cut(links.in_flight, "stream of other nodes")
        if membership is not None:
            self._announces = True
            await self._wait(membership.leave, _LEAVE_TIMEOUT)
            self._announces = False
        await cluster.close()
        # Other nodes close their idle streams when they are told; streams that remain after that are in use.
        left = max(self._left(end), _LINK_CLOSE_TIMEOUT / 2)
        if not await self._wait(lambda: links.leave(left + _LINK_CLOSE_TIMEOUT), left) and quiet:
            self._log_cut(links.streams, "stream of other nodes")
        await self._wait(lambda: links.leave(0.0), _LINK_CLOSE_TIMEOUT / 2)
        links.abort()
        cluster.remotes.stop()

    async def _wait_for_clients(self, end: float) -> None:
        """Wait until all clients have disconnected, or until the time ``end``. The ports are already closed."""
        for each in self._parts.connected:
            await self._wait(each.when_empty, self._left(end))

    def _log_cut(self, count: int, noun_phrase: str) -> None:
        if count:
            reason = "asked again to stop" if self._urgency is _Urgency.AT_ONCE else "grace period over"
            _log.warn("{reason}: {what} cut", reason=reason, what=pluralize(count, noun_phrase))

    def _left(self, end: float) -> float:
        return max(0.0, end - self._node.clock.seconds())

    async def _wait(self, begin: Callable[[], Deferred[None]], seconds: float) -> bool:
        """Wait up to ``seconds`` for the Deferred that ``begin`` returns, unless :meth:`skip_waiting` was called.

        :return: whether the Deferred fired in time.
        """
        if self._skips_waiting:
            return False
        self._waiting_for = begin().addTimeout(seconds, self._node.clock)
        try:
            await self._waiting_for
        except (defer.TimeoutError, defer.CancelledError):
            return False
        finally:
            self._waiting_for = None
        return True


class _State(enum.Enum):
    NEW = enum.auto()
    BOUND = enum.auto()
    STOPPED = enum.auto()


class NodeService(Service):
    """The Twisted service that runs a node. It cannot be restarted.

    ``startService`` binds the ports, the admin port first. If a port cannot be bound, all ports are closed again and
    :class:`pico.errors.ListenError` names the port. ``stopService`` shuts down gracefully (see
    :class:`pico.node.server.service.Shutdown`); a second call aborts the remaining connections.

    :ivar agents: the upstream port, which holds the agents' tunnels.
    :ivar membership: the gossip membership; ``None`` in a static cluster.
    :ivar private_uses: reports the use of private endpoints.
    :ivar agent_command: the path of the file with the command that connects an agent. It is set only at the first start
        of a node with a domain.
    """

    def __init__(
        self, node: Node, parts: Parts, drain_manager: DrainManager, reloader: Reloader, agent_command: str = ""
    ) -> None:
        self._node = node
        self._parts = parts
        self.agents = parts.upstream.port
        self.private_uses = parts.proxy.private_uses
        self.membership = parts.cluster.membership
        self.view = node.view
        self.drain_manager = drain_manager
        self.reloader = reloader
        self.agent_command = agent_command
        self._state = _State.NEW
        self._starting: Deferred[None] | None = None
        self._ready: Waiters[None] = Waiters()
        self._failure: PicoError | None = None
        self._failed: Waiters[PicoError] = Waiters()
        self._shutdown: Shutdown | None = None
        self._stopping: list[Deferred[None]] = []
        self._is_retired = False

    @property
    def status(self) -> str:
        """A one-line summary of the node's state."""
        if not self.running:
            return f"draining: {pluralize(self.agents.open_tunnels.in_flight, 'request')} left"
        tunnels = pluralize(self.agents.open_tunnels.count, "tunnel")
        status = f"{tunnels}, {pluralize(len(self.view.upstream_endpoints()), 'endpoint')}"
        if self.view.leaving:
            status = f"drained: {status}"
        nodes = len(self.view.statuses())
        return status if nodes == 1 else f"{status}, {nodes} nodes"

    @property
    def addresses(self) -> Mapping[str, str]:
        """The bound addresses by port: proxy, upstream, admin and gossip."""
        return self._parts.addresses

    @property
    def process_port(self) -> int:
        """The port through which a process that replaces this process joins the cluster; 0 if there is none."""
        processes = self._parts.cluster.processes
        return processes.port if processes is not None else 0

    def when_ready(self) -> Deferred[None]:
        """Wait until clients are accepted."""
        return defer.succeed(None) if self.view.open else self._ready.wait()

    def when_failed(self) -> Deferred[PicoError]:
        """Wait for an error after which the node has to be stopped."""
        if self._failure is not None:
            return defer.succeed(self._failure)
        return self._failed.wait()

    def privilegedStartService(self) -> None:
        self._bind()
        Service.privilegedStartService(self)

    def startService(self) -> None:
        """Bind the ports, unless ``privilegedStartService`` did, and join the cluster.

        :raises RuntimeError: the node was stopped before. Its agents and clients have moved to other nodes.
        """
        self._bind()
        Service.startService(self)
        self._starting = Deferred.fromCoroutine(self._start())
        background(self._starting, _log, "the node's start")

    def stopService(self) -> Deferred[None] | None:
        """Shut down gracefully. If a shutdown is already in progress, make it skip all waiting.

        :return: a Deferred that fires when everything is closed.
        """
        Service.stopService(self)
        bound = self._state is _State.BOUND
        if not bound and not self._stopping:
            return None
        stopped: Deferred[None] = Deferred()
        self._stopping.append(stopped)
        if self._shutdown is None:
            self._state = _State.STOPPED
            if not self._is_retired:
                # A process that was replaced runs for hours, and has to follow the configuration meanwhile.
                self.reloader.stop()
            if self._starting is not None:
                self._starting.cancel()
            config = self.reloader.in_use
            grace_period = config.grace_period
            drain_delay = config.drain_delay
            if self._is_retired:
                # Clients do not wait for a process that another one has replaced.
                grace_period = RETIREMENT
                drain_delay = 0.0
            self._shutdown = Shutdown(
                self._node, self._parts, self.drain_manager, grace_period, drain_delay, self._is_retired
            )
            Deferred.fromCoroutine(self._shutdown.run()).addBoth(self._stopped)
        else:
            self._shutdown.skip_waiting()
        return stopped

    def take_over(self) -> None:
        """Start serving in place of the previous process. Requests wait briefly for the agents to reconnect."""
        if self._parts.cluster.replaces_drained_process:
            _log.info("the node stays drained; 'pico undrain' lets it accept agents again")
            self.drain_manager.drain()
        self._parts.cluster.serve()
        self._parts.proxy.pending.expect_agents()

    def retire(self) -> None:
        """Record that a new process has taken over the ports, so that the shutdown gives long requests hours to end."""
        self._is_retired = True

    def shorten_shutdown(self) -> None:
        """After :meth:`retire`, limit the shutdown to the grace period. Clients that could not move must reconnect."""
        self._parts.ssh.drain()

        def end_grace_period() -> None:
            if self._shutdown is not None:
                self._shutdown.end_grace_period()

        self._node.clock.callLater(self.reloader.in_use.grace_period, end_grace_period)

    def _stopped(self, result: Failure | None) -> None:
        self.reloader.stop()
        stopping = self._stopping
        self._stopping = []
        for stopped in stopping:
            stopped.callback(result)  # a failure becomes an errback

    async def _start(self) -> None:
        if self.membership is not None:
            self.membership.when_replaced().addCallback(self._fail)
        try:
            for part in self._parts:
                await part.start()
        except (JoinFailed, ListenError) as error:
            self._fail(error)
            return
        self.view.open = True
        self._log_access()
        _log.info(
            "pico node {node} ready: proxy {proxy}, upstream {upstream}, admin {admin}, gossip {gossip}",
            node=self._node.id,
            **self.addresses,
        )
        if self.agent_command:
            _log.info("connect an agent with the command in {path}; it contains a token", path=self.agent_command)
        self._ready.notify(None)

    def _log_access(self) -> None:
        """Log which ports are open to whom."""
        ports: dict[str, list[str]] = {}
        closed = explain_closed_ports(self.reloader.config, self.addresses)
        if closed:
            _log.warn("{problem}", problem=closed)
        for port in open_ports(self.reloader.config, self.addresses):
            for warning in port.warnings:
                _log.warn("{problem}", problem=warning)
            ports.setdefault(port.open_to, []).append(f"{port.port} {port.address}")
        for name, open_to in open_client_ports(self.reloader.config):
            ports.setdefault(open_to, []).append(name)
        for open_to, names in ports.items():
            _log.info("open to {open_to}: {ports}", open_to=open_to, ports=", ".join(names))

    def _fail(self, error: PicoError) -> None:
        if self._failure is None:
            self._failure = error
            self._failed.notify(error)

    def _bind(self) -> None:
        if self._state is _State.STOPPED:
            raise RuntimeError("a node that was stopped cannot be started again; make another one")
        if self._state is _State.BOUND:
            return
        try:
            for part in self._parts:
                part.open()
        except BaseException:
            # The node may be started again.
            for part in self._parts:
                background(Deferred.fromCoroutine(part.close()), _log)
            raise
        self._state = _State.BOUND
