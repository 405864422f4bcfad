"""Ends the tunnels of managed services that have expired or were closed, in case their agents do not."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from pico.base.names import EndpointKey
from pico.errors import RemoteProtocolError
from pico.net.deadlines import Deadline, Deadlines
from pico.net.http.headers import header_value
from pico.node.upstream.tunnel import TunnelUpstream
from pico.wire.check_in import EXPIRES_HEADER, SINCE_HEADER
from pico.wire.http1.events import RequestHead

#: Seconds that an agent gets to close a service itself.
_CLOSING_DELAY: Final = 1.0


class ServiceTimes(NamedTuple):
    """The fields of a :class:`pico.wire.check_in.ManagedService` that an agent sends with its tunnel, or else 0."""

    expires: int
    since: int


class ManagedTunnels:
    """The tunnels of managed services."""

    def __init__(
        self,
        closing_of: Callable[[str, str, str], int],
        end: Callable[[TunnelUpstream], None],
        deadlines: Deadlines,
        time_of_day: Callable[[], float],
    ) -> None:
        """:param closing_of: returns when the service of a tenant, an agent's ID and an endpoint was last closed."""
        self._closing_of = closing_of
        self._end = end
        self._deadlines = deadlines
        self._time_of_day = time_of_day
        self._tunnels: dict[TunnelUpstream, tuple[Deadline, int]] = {}

    def admit(self, head: RequestHead, key: EndpointKey, agent: str) -> ServiceTimes:
        """Read the request for a tunnel.

        :raises RemoteProtocolError: the service has ended.
        """
        values = [header_value(head.headers, name) or b"0" for name in (EXPIRES_HEADER, SINCE_HEADER)]
        if not (values[0].isdigit() and values[1].isdigit()) or max(map(len, values)) > 16:
            raise RemoteProtocolError(400, "invalid expiry", "x-pico-expires and x-pico-since must be whole numbers")
        times = ServiceTimes(*map(int, values))
        if 0 < times.expires <= self._time_of_day():
            raise RemoteProtocolError(410, "service expired", "an operator can expose it again")
        if times.since and times.since < self._closing_of(key.tenant, agent, key.endpoint):
            raise RemoteProtocolError(410, "service closed", "an operator has closed or changed it")
        return times

    def add(self, tunnel: TunnelUpstream, times: ServiceTimes) -> None:
        if any(times):
            timer = self._deadlines.watch(partial(self._end, tunnel))
            timer.set(max(times.expires - self._time_of_day(), 0.001) if times.expires else 0)
            self._tunnels[tunnel] = timer, times.since

    def remove(self, tunnel: TunnelUpstream) -> None:
        if tunnel in self._tunnels:
            self._tunnels.pop(tunnel)[0].cancel()

    def check(self) -> None:
        """Look for services that were closed."""
        for tunnel, (timer, since) in list(self._tunnels.items()):
            key = tunnel.key
            if since and since < self._closing_of(key.tenant, tunnel.agent.joined_id, key.endpoint):
                self._tunnels[tunnel] = timer, 0
                timer.set(_CLOSING_DELAY)
