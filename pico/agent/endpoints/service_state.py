"""Remembers whether an endpoint's service was last seen to work, and tells the nodes when that changes."""

from __future__ import annotations

import re
from collections.abc import Callable
from math import inf
from typing import Any, Final

from twisted.internet.defer import Deferred, DeferredList, succeed
from twisted.internet.error import ConnectionRefusedError as ConnectRefused
from twisted.internet.error import DNSLookupError
from twisted.internet.error import TimeoutError as ConnectTimeout
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from pico.agent.endpoints.status import EndpointStatus
from pico.dialing.dialer import Tunnel
from pico.errors import describe_error
from pico.net.lookup import LookupTimeout
from pico.wire.check_in import SERVICE_FAILS, SERVICE_STATE, SERVICE_WORKS

#: The least time between two notices about changes, in seconds.
DAMPING: Final = 3.0

#: Seconds after which the test of a service is abandoned.
_TEST_TIMEOUT: Final = 30.0

#: An endpoint counts as failing after this many internal errors, until it has had none for this many seconds.
_MAX_ERRORS: Final = 3
_ERROR_MEMORY: Final = 600.0


def without_certificate(text: str) -> str:
    """Remove the names in a service's certificate from an error message."""
    text = re.sub("the certificate is for .*", "the certificate is for another name", text)
    return re.sub(r"(\S* does not have the certificate of )?its issuer, .*", "its issuer is unknown", text)


def describe_failure(error: BaseException) -> str:
    """Describe why a connection to a service has failed, without advice and without anything that the service sent."""
    if isinstance(error, DNSLookupError):
        return "no address for its name"
    if isinstance(error, LookupTimeout):
        return "DNS has not resolved its name in time"
    if isinstance(error, ConnectRefused):
        return "connection refused"
    if isinstance(error, ConnectTimeout):
        return "timed out"
    return without_certificate(describe_error(error)).partition(";")[0]


class ServiceState:
    """The results of the connections to the services of one endpoint.

    :ivar worked_at: when each service last accepted a connection, by its route's path; empty for the main service.
    """

    def __init__(self, status: EndpointStatus, clock: IReactorTime) -> None:
        self.worked_at: dict[str, float] = {}
        #: ``None`` once this object is closed, which breaks a reference cycle.
        self._status: EndpointStatus | None = status
        self._tests: dict[str, Callable[[], Deferred[Any]]] = {}
        self._clock = clock
        self._problems: dict[str, str] = {}
        self._errors = 0
        self._error_timer: IDelayedCall | None = None
        self._notice = ""
        self._told_at = -inf
        self._timer: IDelayedCall | None = None
        status.tunnel_connected.subscribe(self._watch)

    def add_service(self, route: str, test: Callable[[], Deferred[Any]]) -> None:
        """:param test: tries the service of a route, and passes the result to :meth:`seen`."""
        self._tests[route] = test

    def seen(self, route: str, error: BaseException | None) -> None:
        """Record the result of a connection."""
        problem = "" if error is None else describe_failure(error)
        if error is None:
            self.worked_at[route] = self._clock.seconds()
        if self._problems.get(route) != problem:
            self._problems[route] = problem
            self._changed()

    def has_died(self) -> Deferred[bool]:
        """If the nodes were last told that the endpoint works, test its services and return whether one fails."""
        if self._notice != SERVICE_WORKS:
            return succeed(False)
        tests = [test().addTimeout(_TEST_TIMEOUT, self._clock) for test in self._tests.values()]
        return DeferredList(tests, consumeErrors=True).addCallback(lambda _: any(self._problems.values()))

    def _watch(self, tunnel: Tunnel) -> None:
        """Send the state over a new tunnel, and count the internal errors on its streams."""
        tunnel.session.on_broken = self._count_error
        self._tell(tunnel)

    def _count_error(self) -> None:
        if self._error_timer is not None:
            self._error_timer.reset(_ERROR_MEMORY)
        elif self._status is not None:
            self._error_timer = self._clock.callLater(_ERROR_MEMORY, self._forget_errors)
        self._errors += 1
        if self._errors == _MAX_ERRORS:
            self._changed()

    def _forget_errors(self) -> None:
        was_failing = self._errors >= _MAX_ERRORS
        self._errors = 0
        self._error_timer = None
        if was_failing:
            self._changed()

    def _changed(self) -> None:
        if self._timer is None and self._status is not None:
            delay = max(0.0, self._told_at + DAMPING - self._clock.seconds())
            self._timer = self._clock.callLater(delay, self._tell_all)

    def _tell(self, tunnel: Tunnel) -> None:
        if self._notice and SERVICE_STATE in tunnel.capabilities:
            tunnel.notify(self._notice.encode("ascii", "replace"))

    def close(self) -> None:
        """Send no more notices."""
        self._status = None
        self._tests.clear()
        for timer in filter(None, (self._timer, self._error_timer)):
            timer.cancel()
        self._timer = self._error_timer = None

    def _tell_all(self) -> None:
        self._timer = None
        failing = [f"{route}: {problem}" if route else problem for route, problem in self._problems.items() if problem]
        if self._errors >= _MAX_ERRORS:
            failing.append("the agent has internal errors; see its log")
        notice = SERVICE_FAILS + failing[0] if failing else SERVICE_WORKS
        if notice != self._notice and self._status is not None:
            self._told_at = self._clock.seconds()
            self._notice = notice
            for tunnel in self._status.listener.tunnels:
                self._tell(tunnel)
