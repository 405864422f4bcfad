"""Tracks the status of each endpoint of an agent, and reports its changes as events."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol as TypingProtocol

import attrs

from pico.agent.events import AgentConnected, AgentEvent, AgentLost, AgentRefused, ServiceChecked
from pico.base.notifier import Notifier
from pico.dialing.core import PROTECTED
from pico.dialing.dialer import Tunnel
from pico.net.http.server import Phase
from pico.tunnel.session import TunnelSession

#: Error messages are truncated to this many characters.
MAX_ERROR = 300

#: Seconds until every node knows a new tunnel.
PROPAGATION_SECONDS = 1.0


class HasTunnels(TypingProtocol):
    """The part of :class:`pico.dialing.listener.Listener` that :class:`EndpointStatus` uses."""

    @property
    def tunnels(self) -> Sequence[Tunnel]: ...
    def suspend(self, problem: str) -> None: ...
    def resume(self) -> None: ...


@attrs.frozen
class ConnectedTunnel:
    """A tunnel that accepts requests, and since when."""

    tunnel: Tunnel
    since: float


class EndpointStatus:
    """Tracks the state and counters of one endpoint's tunnels, and reports their changes as events.

    :ivar listener: the listener that keeps the tunnels connected. It is set later, because creating it needs this
        object.
    :ivar tunnels: the connected tunnels, except for those that are draining.
    :ivar since: when the endpoint got its first tunnel or lost its last.
    :ivar last_error: why a tunnel last ended or could not be established; empty if that never happened.
    :ivar connects: the number of tunnels established.
    :ivar disconnects: the number of tunnels that ended before they were replaced.
    :ivar failed_dials: the number of attempts to connect that failed.
    :ivar refusals: the number of permanent rejections by nodes, each reason counted once.
    :ivar on_tunnel: the functions to call with each new tunnel.
    :ivar service_up: whether the service works; ``None`` if that is not checked, or not known yet.
    :ivar service_problem: why the service does not work; empty if it works.
    """

    listener: HasTunnels

    def __init__(
        self, endpoint: str, wanted: int, on_event: Callable[[AgentEvent], None], time_of_day: Callable[[], float]
    ) -> None:
        """:param wanted: the number of tunnels that the listener keeps.
        :param time_of_day: seconds since the epoch.
        """
        self.endpoint = endpoint
        self.wanted = wanted
        self._on_event = on_event
        self._time_of_day = time_of_day
        self.tunnels: list[ConnectedTunnel] = []
        self.since = time_of_day()
        self.last_error = ""
        self.last_error_at = 0.0
        self.connects = 0
        self.disconnects = 0
        self.failed_dials = 0
        self.refusals = 0
        self.tunnel_connected: Notifier[[Tunnel]] = Notifier()
        self.service_problem = ""
        self.service_up: bool | None = None
        # All that may still carry streams, and the bytes of those that are over.
        self._sessions: list[TunnelSession] = []
        self._old_bytes_received = 0
        self._old_bytes_sent = 0

    def mute(self) -> None:
        """Report no more events, because another listener has replaced this one."""
        self._on_event = lambda event: None

    # Watcher of the listener

    def connected(self, endpoint: str, tunnel: Tunnel) -> None:
        now = self._time_of_day()
        if not self.tunnels:
            self.since = now
        self.connects += 1
        self.tunnels = [*self._remaining(), ConnectedTunnel(tunnel, now)]
        for session in self._sessions:
            if session.closed:
                self._old_bytes_received += session.bytes_received
                self._old_bytes_sent += session.bytes_sent
        self._sessions = [*(session for session in self._sessions if not session.closed), tunnel.session]
        self._on_event(
            AgentConnected(
                endpoint,
                tunnel.url,
                tunnel.node,
                tunnel.proxy,
                tunnels=len(self.tunnels),
                wanted=self.wanted,
            )
        )
        self.tunnel_connected.notify(tunnel)

    def refused(self, endpoint: str, reason: str) -> None:
        self.refusals += 1
        if reason == PROTECTED:
            self.tunnels = []
            self.since = self._time_of_day()
        self._keep_error(reason)
        self._on_event(AgentRefused(endpoint, reason, len(self.tunnels)))

    def lost(self, endpoint: str, reason: str, retry_in: float) -> None:
        remaining = self._remaining()
        if len(remaining) < len(self.tunnels):
            self.disconnects += 1
            self.tunnels = remaining
            if not remaining:
                self.since = self._time_of_day()
        else:
            self.failed_dials += 1
        self._keep_error(reason)
        self._on_event(AgentLost(endpoint, reason, retry_in, len(remaining)))

    # Health

    def service_checked(self, problem: str) -> None:
        """Record the result of a health check. The endpoint is suspended while its service is down.

        :param problem: why the service is down; empty if it is up.
        """
        before = self.service_up
        self.service_up = not problem
        self.service_problem = problem
        if problem:
            self.listener.suspend(problem)
        elif before is False:
            self.listener.resume()
        if problem or before is False:
            self._on_event(ServiceChecked(self.endpoint, problem))

    def _remaining(self) -> list[ConnectedTunnel]:
        current = self.listener.tunnels
        return [held for held in self.tunnels if held.tunnel in current]

    def _keep_error(self, reason: str) -> None:
        self.last_error = reason[:MAX_ERROR]
        self.last_error_at = self._time_of_day()

    # Figures

    @property
    def ready(self) -> bool:
        """Whether the service is not down and the endpoint has had a tunnel long enough for all nodes to know about it.

        If the system clock was set back, the waiting time is considered to be over.
        """
        return (
            bool(self.tunnels)
            and not self.service_problem
            and not 0 <= self._time_of_day() - self.since < PROPAGATION_SECONDS
        )

    @property
    def nodes(self) -> int:
        """How many nodes the tunnels lead to. Nodes without an id are assumed to differ."""
        nodes = [held.tunnel.node for held in self.tunnels]
        return len(set(nodes) - {""}) + nodes.count("")

    @property
    def reconnects(self) -> int:
        """The number of reconnects: the tunnels that were established beyond the configured number that is opened at
        the start.
        """
        return max(0, self.connects - self.wanted)

    @property
    def streams(self) -> int:
        """Open streams, including those of draining tunnels."""
        return sum(session.streams for session in self._sessions)

    @property
    def requests(self) -> int:
        """Open streams with a request in progress, or an upgraded connection."""
        protocols = [protocol for session in self._sessions for protocol in session.protocols()]
        return sum(getattr(protocol, "phase", None) is not Phase.IDLE for protocol in protocols)

    @property
    def bytes_received(self) -> int:
        """Bytes received from nodes, including frame headers."""
        return self._old_bytes_received + sum(session.bytes_received for session in self._sessions)

    @property
    def bytes_sent(self) -> int:
        """Bytes sent to nodes, including frame headers."""
        return self._old_bytes_sent + sum(session.bytes_sent for session in self._sessions)
