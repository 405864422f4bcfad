"""Serves one endpoint over one or more tunnels, and keeps each of them connected."""

from __future__ import annotations

import random
from collections.abc import Callable, Collection
from math import inf
from typing import Protocol

import attrs
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

from pico.base.names import GO_AWAY, SERVICE_DOWN
from pico.base.renamed import accept_former_arguments
from pico.dialing.core import (
    OVERLAP,
    PROTECTED,
    PROTECTED_GRACE,
    Placement,
    RefusalDelays,
    Serving,
    TunnelPlan,
    TunnelState,
)
from pico.dialing.dialer import Tunnel, TunnelDialer, log_name
from pico.dialing.token import FleetToken
from pico.net.waiters import Waiters
from pico.tunnel.drain import SessionDrain
from pico.tunnel.errors import describe_disconnect
from pico.tunnel.handshake import DialError
from pico.tunnel.registration import Registration
from pico.tunnel.stream import TunnelStream
from pico.wire.backoff import Backoff, ReconnectPolicy, is_permanent
from pico.wire.fleet import RENEW, SHARED, token_notices

_log = Logger(namespace="client")


class Watcher(Protocol):
    """Receives notifications about the tunnels of an endpoint."""

    def connected(self, endpoint: str, tunnel: Tunnel) -> None:
        """Called when a tunnel of the endpoint has connected."""

    def refused(self, endpoint: str, reason: str) -> None:
        """Called when a node refuses a tunnel for a reason that an operator must fix. Attempts continue at long
        intervals.

        If the reason is :data:`~pico.dialing.core.PROTECTED`, there are no further attempts.
        """

    def lost(self, endpoint: str, reason: str, retry_in: float) -> None:
        """Called when a tunnel was lost or could not be connected. The next attempt is in ``retry_in`` seconds."""


class _NoWatcher:
    """An observer that ignores all tunnel events. A closed listener uses it in place of its real observer."""

    def connected(self, endpoint: str, tunnel: Tunnel) -> None:
        pass

    def refused(self, endpoint: str, reason: str) -> None:
        pass

    def lost(self, endpoint: str, reason: str, retry_in: float) -> None:
        pass


@attrs.define(eq=False)
class _Link:
    """One attempt to connect a tunnel, and the resulting tunnel if the attempt succeeds.

    :ivar is_protected: whether the node has reported that the endpoint is protected. This notice can arrive together
        with the handshake response, before ``tunnel`` is set.
    :ivar new_token: a token that was renewed during the attempt, and has to be sent once the tunnel is connected.
    """

    owner: ReconnectingTunnel
    tunnel: Tunnel | None = None
    is_protected: bool = False
    new_token: str = attrs.field(default="", repr=False)

    def extend(self, token: str) -> None:
        """Send a new token, so that the node keeps the tunnel open when the old token expires."""
        if self.tunnel is None:
            self.new_token = token
        elif not isinstance(self.tunnel.session, Registration):  # The shared connection sends it once for all.
            self.send_token(token)

    def send_token(self, token: str) -> None:
        if self.tunnel is not None and RENEW in self.tunnel.capabilities:
            for notice in token_notices(token):
                self.tunnel.notify(notice)

    def stream_opened(self, stream: TunnelStream) -> None:
        self.owner._stream_opened(stream)

    def node_leaves(self) -> None:
        self.owner._node_leaves(self)

    def tunnel_closed(self, reason: Failure) -> None:
        self.owner._closed(self, reason)

    def endpoint_protected(self) -> None:
        self.is_protected = True
        if self.tunnel is not None:
            self.owner._listener._bar()


class ReconnectingTunnel:
    """Keeps one tunnel of a listener connected by carrying out a :class:`~pico.dialing.core.TunnelPlan`."""

    def __init__(self, listener: Listener, policy: ReconnectPolicy) -> None:
        self._listener = listener
        self._clock = listener._clock
        self._plan = TunnelPlan(policy, listener._refusals)
        self._link: _Link | None = None
        self._attempt: Deferred[Tunnel] | None = None
        #: The link of the attempt that is in progress.
        self._dialling: _Link | None = None
        self._timer: IDelayedCall | None = None
        #: The reason why the service is down; empty while the service works.
        self._problem = ""
        #: Whether the latest attempt got an HTTP response other than a tunnel.
        self._was_refused = False
        #: Former tunnels that still have streams.
        self._draining: dict[_Link, SessionDrain] = {}
        self._stopped: Waiters[None] = Waiters()

    @property
    def tunnel(self) -> Tunnel | None:
        """The tunnel, if it is connected."""
        return self._link.tunnel if self._link is not None else None

    @property
    def is_connecting(self) -> bool:
        """Whether the tunnel is about to be connected, or else would be if a node could be reached."""
        return self.tunnel is None and self._plan.state is not TunnelState.STOPPED and not self._was_refused

    def start(self) -> None:
        """Connect now, unless started already."""
        self._plan.start()
        self._follow_plan()

    def replace(self) -> None:
        """Replace this tunnel soon with a new tunnel that uses the renewed authentication token. This does nothing
        before :meth:`start`.
        """
        self._plan.replace(*self._now())
        self._follow_plan()

    def redial(self, stays: Callable[[Tunnel], bool]) -> None:
        """See :meth:`Listener.redial`."""
        is_idle = self._plan.state in (TunnelState.CONNECTED, TunnelState.WAITING)
        needs_tunnel = self.tunnel is None or not stays(self.tunnel)
        if is_idle and needs_tunnel:
            self._plan.renew()
            self._follow_plan()

    def extend(self, token: str) -> None:
        """Send a fleet's new token over the open tunnels, including those that drain. If a tunnel or its
        replacement is missing, dial soon, because the old token may be the reason.
        """
        for link in filter(None, (self._link, self._dialling, *self._draining)):
            link.extend(token)
        keeps_old_token = self.tunnel is not None and RENEW not in self.tunnel.capabilities
        if self._plan.is_waiting_to_reconnect or (keeps_old_token and self._dialling is None):
            self.replace()

    def suspend(self, problem: str) -> None:
        """Tell the node to send no requests over this tunnel, because the service is down; see
        :meth:`Listener.suspend`.
        """
        self._problem = problem
        if self._link is not None:
            self._withdraw(self._link)

    def resume(self) -> None:
        """Accept requests over this tunnel again, because the service is back up; see :meth:`Listener.resume`."""
        self._problem = ""
        if self._link is not None or self._plan.state is TunnelState.STOPPED:
            self._plan.renew()
            self._follow_plan()

    def _withdraw(self, link: _Link) -> None:
        """Stop the node from sending requests while the service is down.

        If the node understands reports about the service's health, the tunnel stays open to carry them; otherwise it
        closes.
        """
        assert link.tunnel is not None
        if GO_AWAY in link.tunnel.capabilities:
            link.tunnel.notify(f"{SERVICE_DOWN}{self._problem}".encode())
            link.tunnel.session.go_away()
            return
        self._plan.stop()
        self._follow_plan()
        self._link = None
        self._drain(link, inf)

    def stop(self, grace: float) -> Deferred[None]:
        """Stop reconnecting, and close the tunnel once its streams have ended or after ``grace`` seconds; see
        :meth:`Listener.stop`.
        """
        stopped = self._stopped.wait()
        self._plan.stop()
        self._follow_plan()
        link = self._link
        self._link = None
        if link is not None:
            self._drain(link, grace)
        for drain in list(self._draining.values()):
            drain.shorten(grace)
        self._check_stopped()
        return stopped

    def bar(self) -> None:
        """Close the tunnel and never reconnect, because the endpoint is protected and this agent has no access
        rules.
        """
        self._plan.bar()
        self.stop(PROTECTED_GRACE)

    def _now(self) -> tuple[float, float]:
        """Return the ``now`` and ``jitter`` arguments for the methods of
        :class:`~pico.dialing.core.TunnelPlan`.
        """
        return self._clock.seconds(), self._listener._rng.random()

    def _follow_plan(self) -> None:
        """Start or cancel the reconnect timer and the connection attempt, to match what the reconnect state machine
        (``TunnelPlan``) currently asks for.
        """
        self._listener._tunnels_changed()
        timer = self._timer
        self._timer = None
        if timer is not None:
            timer.cancel()
        if self._plan.deadline is not None:
            delay = max(0.0, self._plan.deadline - self._clock.seconds())
            self._timer = self._clock.callLater(delay, self._timed)
        attempt = self._attempt
        if self._plan.state is not TunnelState.DIALLING:
            self._attempt = self._dialling = None
            if attempt is not None:
                attempt.cancel()
        elif attempt is None:
            link = self._dialling = _Link(self)
            attempt = self._attempt = self._listener._dialer.dial(self._listener.endpoint, link)
            attempt.addCallbacks(self._connected, self._failed, (attempt, link), errbackArgs=(attempt,))
            attempt.addCallback(lambda _: self._listener._bar() if link.is_protected else None)

    def _timed(self) -> None:
        self._timer = None
        self._plan.handle_timer(self._listener._nodes(self))
        self._follow_plan()

    def _connected(self, tunnel: Tunnel, attempt: Deferred[Tunnel], link: _Link) -> None:
        if self._attempt is not attempt:
            tunnel.session.close()
            return
        self._attempt = None
        self._was_refused = False
        link.tunnel = tunnel
        if link.new_token:
            link.send_token(link.new_token)
        placement = self._plan.connected(tunnel.node, self._listener._nodes(self), *self._now())
        self._follow_plan()
        if placement is Placement.REDUNDANT:
            self._drain(link, inf)
            return
        if placement is Placement.SHARED:
            _log.info(
                "{endpoint}: node {node} has another tunnel; looking for another node",
                endpoint=log_name(self._listener.endpoint),
                node=tunnel.node,
            )
        former = self._link
        self._link = link
        if former is not None:
            self._drain(former, inf, OVERLAP)
        if self._problem:
            self._withdraw(link)
        self._listener._connected(tunnel)

    def _failed(self, failure: Failure, attempt: Deferred[Tunnel]) -> None:
        if self._attempt is not attempt:
            return
        self._attempt = None
        error = failure.value
        if not isinstance(error, DialError):
            _log.failure("connecting a tunnel failed", failure)
            error = DialError("internal error")
        self._was_refused = error.status is not None
        delay = self._plan.failed(error.status, error.retry_after, *self._now(), is_from_node=error.is_from_node)
        self._follow_plan()
        serving = self._plan.serving
        if serving is not Serving.NOTHING:
            # It may stay like this for weeks, if there is only one node.
            level = LogLevel.debug if serving is Serving.TUNNEL else LogLevel.info
            endpoint = log_name(self._listener.endpoint)
            _log.emit(level, "{endpoint}: no other node yet: {reason}", endpoint=endpoint, reason=str(error))
        if is_permanent(error.status):
            self._listener._refused(str(error))
        elif serving is Serving.NOTHING:
            self._listener._notify(self._listener._watcher.lost, str(error), delay)

    # The tunnels' events

    def _stream_opened(self, stream: TunnelStream) -> None:
        if self._plan.is_barred:
            stream.abortConnection()
            return
        try:
            self._listener._on_stream(stream)
        except Exception:
            stream.broken()

    def _node_leaves(self, link: _Link) -> None:
        if link is self._link:
            self._plan.node_leaves(*self._now())
            self._follow_plan()
            _log.info("{endpoint}: the node is draining", endpoint=log_name(self._listener.endpoint))

    def _closed(self, link: _Link, reason: Failure) -> None:
        if link is not self._link:
            drain = self._draining.pop(link, None)
            if drain is not None:
                drain.closed()
            self._check_stopped()
            return
        self._link = None
        delay = self._plan.lost(*self._now())
        self._follow_plan()
        problem = describe_disconnect(reason, "the node closed the tunnel")
        self._listener._notify(self._listener._watcher.lost, problem, delay)

    def _drain(self, link: _Link, grace: float, after: float = 0.0) -> None:
        """Close a tunnel once its streams have ended. The tunnel still accepts new streams for ``after`` seconds."""
        if link.tunnel is not None:
            drain = self._draining[link] = SessionDrain(
                link.tunnel.session,
                clock=self._clock,
                grace=grace,
                peer_retries=GO_AWAY in link.tunnel.capabilities,
                is_shared=SHARED in link.tunnel.capabilities and not self._listener.endpoint,
            )
            drain.start(after)

    def _check_stopped(self) -> None:
        if not self._draining:
            self._stopped.notify(None)


class Listener:
    """Serves one endpoint until stopped: keeps its tunnels connected, each to a different node if there are several."""

    @accept_former_arguments
    def __init__(
        self,
        endpoint: str,
        *,
        dialer: TunnelDialer,
        clock: IReactorTime,
        on_stream: Callable[[TunnelStream], None],
        watcher: Watcher,
        rng: random.Random | None = None,
        connections: int = 1,
        reconnect_policy: Callable[[], ReconnectPolicy] = lambda: ReconnectPolicy(Backoff()),
        refusals: RefusalDelays | None = None,
    ) -> None:
        """:param on_stream: attaches a protocol to each stream that a node opens.
        :param watcher: receives the tunnels' events. A repeated refusal is reported only once until a tunnel connects.
        :param rng: adds jitter to reconnects.
        :param connections: number of tunnels.
        :param reconnect_policy: creates the reconnect policy for each tunnel.
        :param refusals: lets the delays of that policy grow while nodes keep refusing the tunnels.
        """
        if connections < 1:
            raise ValueError(f"connections must be at least 1, not {connections}")
        self.endpoint = endpoint
        self._clock = clock
        self._dialer = dialer
        self._on_stream = on_stream
        self._refusal = ""
        self._refusals = refusals
        self._rng = rng or random.Random()
        self._tokens = dialer.tokens()
        self._fleet = next((token for token in self._tokens if isinstance(token, FleetToken)), None)
        self._joined = self._fleet.joined if self._fleet is not None else None
        self._moves = self._joined.moves if self._joined is not None else 0
        self._watcher = watcher
        self._tunnels = [ReconnectingTunnel(self, reconnect_policy()) for _ in range(connections)]

    @property
    def connections(self) -> int:
        """The number of tunnels that the listener tries to keep connected."""
        return len(self._tunnels)

    @property
    def tunnels(self) -> list[Tunnel]:
        """The tunnels that are connected."""
        return [each.tunnel for each in self._tunnels if each.tunnel is not None]

    @property
    def connected(self) -> bool:
        """Whether a tunnel is connected."""
        return any(each.tunnel is not None for each in self._tunnels)

    @property
    def is_connecting(self) -> bool:
        """See :attr:`ReconnectingTunnel.is_connecting`."""
        return any(each.is_connecting for each in self._tunnels)

    def replace(self) -> None:
        """Replace the tunnels soon, without losing a request."""
        for each in self._tunnels:
            each.replace()

    def redial(self, stays: Callable[[Tunnel], bool]) -> None:
        """Dial the missing tunnels now, and replace those for which ``stays`` is false, without losing a request."""
        for each in self._tunnels:
            each.redial(stays)

    def start(self) -> None:
        """Connect all tunnels."""
        if self._fleet is not None:
            self._fleet.listeners[self] = None
        for token in self._tokens:
            token.watch(self._renew)
        for each in self._tunnels:
            each.start()

    def suspend(self, problem: str) -> None:
        """Tell the nodes to send no requests until :meth:`resume`, because the service is down.

        :param problem: a short description of the failure, which is shown to the nodes' operators.
        """
        for each in self._tunnels:
            each.suspend(problem)

    def resume(self) -> None:
        """Accept requests again."""
        for each in self._tunnels:
            each.resume()

    def stop(self, grace: float) -> Deferred[None]:
        """Send GOAWAY, wait for open streams, then close the tunnels. Call this again to shorten the grace period.

        :param grace: seconds after which streams that are still open are cut.
        :return: fires when no tunnel is left.
        """
        if self._fleet is not None:
            self._fleet.listeners.pop(self, None)
        for token in self._tokens:
            token.unwatch(self._renew)
        return gatherResults([each.stop(grace) for each in self._tunnels]).addCallback(lambda _: None)

    def close(self) -> None:
        """Break the reference cycles of a listener that has stopped. It cannot be started again."""
        self._tunnels = []
        self._watcher = _NoWatcher()

    def _renew(self) -> None:
        joined = self._joined
        for each in self._tunnels:
            if joined is not None:
                each.extend(joined.identity.token)
            if joined is None or joined.moves != self._moves:
                each.replace()
        if joined is not None:
            self._moves = joined.moves

    def _tunnels_changed(self) -> None:
        if self._fleet is not None and self._fleet.follower is not None:
            self._fleet.follower.tunnels_changed()

    def _nodes(self, but: ReconnectingTunnel) -> Collection[str]:
        """Return the node IDs of all connected tunnels except ``but``."""
        return {each.tunnel.node for each in self._tunnels if each is not but and each.tunnel is not None}

    def _connected(self, tunnel: Tunnel) -> None:
        self._refusal = ""
        if self._fleet is not None:
            self._fleet.tunnel_connected()
        self._notify(self._watcher.connected, tunnel)

    def _bar(self) -> None:
        """Stop serving permanently, because another agent protects the endpoint with access rules and this listener has
        none.
        """
        for each in self._tunnels:
            each.bar()
        self._refused(PROTECTED)

    def _refused(self, reason: str) -> None:
        """Tell the listener's observer that a node has refused a tunnel, unless the same reason was just reported for
        another tunnel.
        """
        if self._refusal != reason:
            self._refusal = reason
            self._notify(self._watcher.refused, reason)

    def _notify(self, call: Callable[..., None], *args: object) -> None:
        """Call a method of the watcher. The watcher may call :meth:`stop`, so callers must do this as their last
        step.
        """
        try:
            call(self.endpoint, *args)
        except Exception:
            _log.failure("the watcher of {endpoint} failed", endpoint=self.endpoint)
