"""Remembers whether an endpoint's service was last seen to work, and tells the nodes when that changes."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from math import inf
from typing import Final

from twisted.internet.error import ConnectionRefusedError as ConnectRefused
from twisted.internet.error import DNSLookupError
from twisted.internet.error import TimeoutError as ConnectTimeout
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from pico.agent.connect.dialer import Tunnel
from pico.errors import describe_error
from pico.wire.check_in import SERVICE_FAILS, SERVICE_STATE, SERVICE_WORKS

#: The least time between two notices about changes, in seconds.
DAMPING: Final = 3.0


def without_certificate(text: str) -> str:
    """Remove the names in a service's certificate from an error message."""
    text = re.sub("the certificate is for .*", "the certificate is for another name", text)
    return re.sub(r"(\S* does not have the certificate of )?its issuer, .*", "its issuer is unknown", text)


def describe_failure(error: BaseException) -> str:
    """Describe why a connection to a service has failed, without advice and without anything that the service sent."""
    if isinstance(error, DNSLookupError):
        return "no address for its name"
    if isinstance(error, ConnectRefused):
        return "connection refused"
    if isinstance(error, ConnectTimeout):
        return "timed out"
    return without_certificate(describe_error(error)).partition(";")[0]


class ServiceState:
    """The results of the connections to the services of one endpoint.

    :ivar tunnels: returns the endpoint's connected tunnels.
    :ivar worked_at: when each service last accepted a connection, by its route's path; empty for the main service.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self.tunnels: Callable[[], Sequence[Tunnel]] = tuple
        self.worked_at: dict[str, float] = {}
        self._clock = clock
        self._problems: dict[str, str] = {}
        self._is_closed = False
        self._notice = ""
        self._told_at = -inf
        self._timer: IDelayedCall | None = None

    def seen(self, route: str, error: BaseException | None) -> None:
        """Record the result of a connection."""
        problem = "" if error is None else describe_failure(error)
        if error is None:
            self.worked_at[route] = self._clock.seconds()
        if self._problems.get(route) != problem:
            self._problems[route] = problem
            if self._timer is None and not self._is_closed:
                delay = max(0.0, self._told_at + DAMPING - self._clock.seconds())
                self._timer = self._clock.callLater(delay, self._tell_all)

    def tell(self, tunnel: Tunnel) -> None:
        """Send the state over a tunnel, if it is known."""
        if self._notice and SERVICE_STATE in tunnel.capabilities:
            tunnel.notify(self._notice.encode("ascii", "replace"))

    def close(self) -> None:
        """Send no more notices."""
        self.tunnels, self._is_closed = tuple, True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _tell_all(self) -> None:
        self._timer = None
        failing = [f"{route}: {problem}" if route else problem for route, problem in self._problems.items() if problem]
        notice = SERVICE_FAILS + failing[0] if failing else SERVICE_WORKS
        if notice != self._notice:
            self._notice, self._told_at = notice, self._clock.seconds()
            for tunnel in self.tunnels():
                self.tell(tunnel)
