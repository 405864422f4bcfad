"""Health checks of an endpoint's service, which take the agent out of rotation while the service is down."""

from __future__ import annotations

import re
from collections.abc import Callable, Container, Sequence
from math import inf
from typing import Final, cast
from urllib.parse import urlsplit

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.defer import TimeoutError as TimedOut
from twisted.internet.error import ConnectingCancelledError
from twisted.internet.interfaces import IDelayedCall, IProtocol, IProtocolFactory, IReactorTime, IStreamClientEndpoint
from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.tcp import Connection
from twisted.python.failure import Failure

from pico.agent.http.filters import HeaderEditor
from pico.base.names import UDP
from pico.config.addresses import ServiceAddress
from pico.config.listener import ListenerConfig
from pico.errors import ConfigError, describe_error
from pico.net.deadlines import Deadline, Deadlines
from pico.net.waiters import SingleProtocolFactory

#: Failures in a row after which a service is down. One success is enough to be up again.
FAILURES: Final = 3

#: Seconds between checks after a failure, unless the interval is shorter.
RETRY: Final = 1.0

#: Seconds that a check may take.
TIMEOUT: Final = 5.0

#: After a check has its result, the service may send the rest of its response for this many seconds, and up to this
#: many bytes. Many servers log an error if a client resets the connection earlier.
_LINGER: Final = 1.0
_MAX_DISCARDED: Final = 1 << 20

#: The maximum length of a response's status line, in bytes.
_MAX_LINE: Final = 1000

#: An interim response such as 103 Early Hints, and its maximum size in bytes.
_INTERIM: Final = re.compile(rb"HTTP/1\.. 1[0-9]{2}.*?\r\n\r\n", re.DOTALL)
_MAX_INTERIM: Final = 65_536

#: The status codes of a healthy service, unless ``health.status`` names others.
HEALTHY: Final = range(200, 400)


class Health:
    """Derives from consecutive check results whether a service is up.

    :ivar problem: why the service is down; empty if it is up, or if that is not known yet.
    """

    def __init__(self, interval: float) -> None:
        """:param interval: seconds between checks while all is well."""
        self._failures = inf
        self._interval = interval
        self.problem = ""

    def forget(self) -> None:
        """Forget earlier results, so that a single failed check marks the service as down, as at startup."""
        self._failures = inf

    def checked(self, problem: str) -> float:
        """Record the result of a health check, and return the seconds until the next check.

        If the very first check fails, the service has not started yet, and counts as down at once.

        :param problem: why the check failed; empty if it succeeded.
        """
        self._failures = self._failures + 1 if problem else 0
        if not problem or self._failures >= FAILURES:
            self.problem = problem
        return min(RETRY, self._interval) if problem else self._interval


class HealthCheck:
    """Checks a service while its agent runs."""

    def __init__(
        self,
        check: Callable[[], Deferred[str]],
        interval: float,
        *,
        deadlines: Deadlines,
        on_change: Callable[[str], object],
    ) -> None:
        """:param check: runs one check, and fires with the problem, or with an empty string if the service is healthy.
        :param on_change: called with the problem when the service goes down, and with an empty string when it comes up.
        """
        self._check = check
        self._checking: Deferred[None] | None = None
        self._due: Deadline = deadlines.watch(self.start)
        self._health = Health(interval)
        self._on_change = on_change
        self._up: bool | None = None

    def start(self) -> None:
        """Run a check now, and schedule the following checks."""
        self._checking = self._check().addCallback(self._checked)

    def restart(self) -> None:
        """Run a check now because the probe request has changed. As at startup, one failure marks the service as
        down.
        """
        if self._checking is not None:
            self._due.clear()
            self._cancel_check()
            self._health.forget()
            self.start()

    def stop(self) -> None:
        self._due.cancel()
        self._cancel_check()

    def _cancel_check(self) -> None:
        checking = self._checking
        self._checking = None
        if checking is not None:
            checking.addErrback(lambda _: None).cancel()

    def _checked(self, problem: str) -> None:
        self._due.set(self._health.checked(problem))
        up = not self._health.problem
        if up is not self._up:
            self._up = up
            self._on_change(self._health.problem)


class _Probe(Protocol):
    """The protocol of one health check. It sends an HTTP request and checks the response status; with an empty request,
    connecting is enough.

    :ivar found: fires with the reason why the check failed, or with an empty string if it passed.
    """

    transport: Connection  # Twisted's

    def __init__(self, request: bytes, expected: Container[int], clock: IReactorTime) -> None:
        self._clock = clock
        self._discarded = 0
        self._expected = expected
        self.found: Deferred[str] = Deferred()
        self._lingering: IDelayedCall | None = None
        self._received = b""
        self._request = request

    def connectionMade(self) -> None:
        if self._request:
            self.transport.write(self._request)
        else:
            self._end("")
            self.transport.loseConnection()

    def dataReceived(self, data: bytes) -> None:
        if self.found.called:
            self._discarded += len(data)
            if self._discarded > _MAX_DISCARDED:
                self.close()
            return
        self._received += data
        while (interim := _INTERIM.match(self._received)) is not None:
            self._received = self._received[interim.end() :]
        line, end, _ = self._received[:_MAX_LINE].lstrip(b"\r\n").partition(b"\n")
        # As lenient as with the responses for clients.
        version, _, status = line.upper().replace(b"\t", b" ").partition(b" ")
        status = status.lstrip(b" ")
        is_interim = status[:1] == b"1"
        if is_interim and len(self._received) < _MAX_INTERIM:
            return
        if not is_interim and not end and len(self._received) < _MAX_LINE:
            return
        if not version.startswith(b"HTTP/1.") or not status[:3].isdigit():
            self._end("the response is not valid HTTP/1.1")
        else:
            self._end("" if int(status[:3]) in self._expected else f"status {int(status[:3])}")

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        alert = describe_error(reason.value)
        self._end(alert if alert.startswith("TLS: ") else "the connection was closed without a response")
        if self._lingering is not None and self._lingering.active():
            self._lingering.cancel()

    def _end(self, problem: str) -> None:
        if not self.found.called:
            self._lingering = self._clock.callLater(_LINGER, self.close)
            self.found.callback(problem)

    def close(self) -> None:
        """Drop the connection, if there is one."""
        if self.connected:
            self.transport.abortConnection()


class ServiceProbe:
    """Checks a service with requests that look like those of clients: with the same Host and the same other headers.

    Unless the agent replaces the host, only a node knows it. Until the first tunnel is connected, the probe sends the
    address of the service, and takes a status from 400 to 499 for a complaint about that host, not for a failure. If
    the node names no host, the probe tries the host of the endpoint's link and then the address of the service.
    """

    def __init__(
        self, config: ListenerConfig, service: ServiceAddress, connector: IStreamClientEndpoint, clock: IReactorTime
    ) -> None:
        """:raises ConfigError: the settings do not suit the service."""
        _check_settings(config)
        self._config = config
        self._service = service
        self._connector = connector
        self._clock = clock
        self._editor = HeaderEditor(config.headers.request)
        self._expected = parse_statuses(config.health.status) or HEALTHY
        #: The scheme and the host of each request to try.
        self._origins = [(service.scheme, config.host_for(service) or service.authority)]
        self._needs_link = bool(config.health.path) and not config.host_for(service)
        self._provisional = self._needs_link

    def use_link(self, url: str, *, certain: bool) -> bool:
        """Send the host of the endpoint's public URL in health checks from now on, and return whether this is the first
        URL that is known.

        :param certain: whether the node has named the host.
        """
        if not self._needs_link:
            return False
        link = urlsplit(url)
        provisional = self._provisional
        self._provisional = False
        self._origins = [(link.scheme, link.netloc), *([] if certain else [(link.scheme, self._service.authority)])]
        return provisional

    def check(self) -> Deferred[str]:
        """Check the service once. The result describes the problem, or is empty if the service is healthy."""
        return Deferred.fromCoroutine(self._check())

    async def _check(self) -> str:
        for scheme, host in self._origins:
            problem = await probe(self._connector, self._clock, self._request(scheme, host), self._expected)
            if not problem.startswith("status 4"):
                return problem
        if self._provisional:
            return ""
        return f"{problem} for the host {host}; if this status is healthy, add it to health.status"

    def _request(self, scheme: str, host: str) -> bytes:
        if not self._config.health.path:
            return b""
        lines = [
            "User-Agent: pico-health",
            "Accept: */*",
            "X-Forwarded-For: 127.0.0.1",
            f"X-Forwarded-Host: {host}",
            f"X-Forwarded-Proto: {scheme}",
        ]
        start = f"GET {self._config.health.path} HTTP/1.1\r\nHost: {host}".encode()
        return b"\r\n".join(
            [start, *self._editor.edit([line.encode() for line in lines]), b"Connection: close\r\n\r\n"]
        )


def _check_settings(config: ListenerConfig) -> None:
    if config.protocol == UDP:
        raise ConfigError(f"{config.endpoint_id}: health: UDP services accept no connections that could be checked")
    if config.health.path and (config.http2 or config.protocol != "http"):
        raise ConfigError(
            f"{config.endpoint_id}: health.path needs a service that speaks HTTP/1.1; set health.interval instead, "
            "and a connection is the check"
        )
    if config.health.status and not config.health.path:
        raise ConfigError(f"{config.endpoint_id}: health.status needs a path to request; set health.path, such as /")


def parse_statuses(words: Sequence[str]) -> frozenset[int]:
    """Return the status codes in words such as ``401`` and ``200-299``, which the configuration has checked."""
    return frozenset(status for word in words for status in range(int(word[:3]), int(word[-3:]) + 1))


def probe(
    connector: IStreamClientEndpoint, clock: IReactorTime, request: bytes, expected: Container[int] = HEALTHY
) -> Deferred[str]:
    """Connect to a service. The result describes the problem, or is empty if the check succeeded.

    :param request: the request to send, which must get an expected status. If it is empty, connecting is enough.
    """
    protocol = _Probe(request, expected, clock)
    connecting = connector.connect(cast(IProtocolFactory, SingleProtocolFactory(cast(IProtocol, protocol))))
    found = connecting.addCallback(lambda _: protocol.found).addTimeout(TIMEOUT, clock)
    return found.addErrback(_describe, protocol)


def _describe(reason: Failure, protocol: _Probe) -> str:
    protocol.close()
    if reason.check(CancelledError, ConnectingCancelledError):
        reason.raiseException()
    if reason.check(TimedOut):
        return f"no response within {TIMEOUT:g}s"
    return describe_error(reason.value)
