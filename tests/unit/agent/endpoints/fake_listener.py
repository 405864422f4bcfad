"""A listener whose tunnels the test opens and closes."""

from __future__ import annotations

from typing import cast

import attrs
from twisted.internet.task import Clock

from pico.agent.endpoints.status import EndpointStatus
from pico.agent.events import AgentEvent
from pico.dialing.dialer import Tunnel
from pico.tunnel.handshake import ProxyAddress
from pico.tunnel.session import TunnelSession


@attrs.define(eq=False)
class FakeSession:
    bytes_received: int = 0
    bytes_sent: int = 0
    streams: int = 0
    closed: bool = False


class FakeListener:
    """Reports to an :class:`EndpointStatus` what the test makes happen."""

    def __init__(self, endpoint: str = "e", wanted: int = 1, clock: Clock | None = None) -> None:
        self.clock = clock or Clock()
        self.tunnels: list[Tunnel] = []
        self.events: list[AgentEvent] = []
        self.status = EndpointStatus(endpoint, wanted, self.events.append, self.clock.seconds)
        self.status.listener = self

    def connect(self, node: str = "", session: FakeSession | None = None, *, replace: bool = False) -> Tunnel:
        tunnel = Tunnel(
            cast(TunnelSession, session or FakeSession()), node, frozenset(), "http://node", ProxyAddress(8000)
        )
        self.tunnels = [] if replace else self.tunnels
        self.tunnels.append(tunnel)
        self.status.connected(self.status.endpoint, tunnel)
        return tunnel

    def lose(self, tunnel: Tunnel, reason: str = "gone") -> None:
        self.tunnels.remove(tunnel)
        self.fail(reason)

    def fail(self, reason: str) -> None:
        self.status.lost(self.status.endpoint, reason, 0.5)
