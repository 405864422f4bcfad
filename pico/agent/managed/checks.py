"""Tests an agent's services, or one address within its targets, when the fleet's operator asks for that.

A result has only the agent's own words and an HTTP status, never what a service has sent.
"""

from __future__ import annotations

import re
from collections import deque
from functools import partial
from typing import Final, cast

from msgspec.structs import replace
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.defer import TimeoutError as TimedOut
from twisted.internet.error import DNSLookupError
from twisted.internet.interfaces import IReactorPluggableNameResolver, IReactorTCP, IReactorTime
from twisted.logger import ILogObserver, LogEvent, Logger, LogLevel, globalLogPublisher

from pico.agent.check_in import CheckIn
from pico.agent.endpoints.endpoint_set import EndpointSet
from pico.agent.endpoints.service_state import ServiceState, describe_failure, without_certificate
from pico.agent.local.connector import ServiceConnector
from pico.agent.local.health import TIMEOUT, probe
from pico.agent.managed.limits import DialLimits, Guard, NotAllowed, listener_for
from pico.base.log.observer import message_of
from pico.base.names import UDP
from pico.base.secret_patterns import JWT, MASK
from pico.config.addresses import ServiceAddress, parse_node_url, parse_service_of, without_secrets
from pico.config.listener import ListenerConfig
from pico.config.text import format_duration
from pico.errors import PicoError
from pico.net.find_proxy import find_proxy
from pico.net.lookup import IPAddress, LookupTimeout, look_up
from pico.net.tls_endpoint import TLSFailed
from pico.net.waiters import background
from pico.tunnel.handshake import shown
from pico.wire.check_in import CheckRequest, CheckResult, Diagnosis, Instructions, ManagedService, Report

_log: Final = Logger(namespace="client")

#: The number of services that one check tests, all at the same time.
_MAX_TESTED: Final = 48

#: The number of warnings that are kept, and of the IDs of earlier checks.
_MAX_WARNINGS: Final = 10
_REMEMBERED: Final = 16


class Checks:
    """The :class:`~pico.agent.check_in.InstructionHandler` for checks. It runs one check at a time."""

    def __init__(
        self, limits: DialLimits, check_in: CheckIn, endpoints: EndpointSet, reactor: IReactorTCP, clock: IReactorTime
    ) -> None:
        self._limits = limits
        self._check_in = check_in
        self._endpoints = endpoints
        self._reactor = reactor
        self._clock = clock
        self._diagnosis: Diagnosis | None = None
        self._done: deque[str] = deque(maxlen=_REMEMBERED)
        self._running: Deferred[None] | None = None
        self._warnings: deque[tuple[float, str]] = deque(maxlen=_MAX_WARNINGS)

    def follow(self, instructions: Instructions) -> None:
        globalLogPublisher.addObserver(cast(ILogObserver, self._keep_warning))
        request = instructions.check
        if request is None or request.id in self._done or (self._running is not None and not self._running.called):
            return
        self._done.append(request.id)
        if self._check_in.has_checked_in:  # A request in the stored instructions was begun before the restart.
            self._running = Deferred.fromCoroutine(self._run(request))
            background(self._running, _log, "checking the services")

    def add_to(self, report: Report) -> Report:
        return replace(report, diagnosis=self._diagnosis)

    def stop(self) -> None:
        globalLogPublisher.removeObserver(cast(ILogObserver, self._keep_warning))
        if self._running is not None:
            self._running.addErrback(lambda _: None).cancel()

    def _keep_warning(self, event: LogEvent) -> None:
        # Other subsystems quote requests and responses.
        is_ours = event.get("log_namespace") == "client" and "log_failure" not in event
        if is_ours and event.get("log_level") in (LogLevel.warn, LogLevel.error):
            text = shown(re.sub(JWT, MASK, without_certificate(message_of(event))))
            self._warnings.append((self._clock.seconds(), text))

    async def _run(self, request: CheckRequest) -> None:
        _log.info(
            "the operator {by} checks {what}",
            by=shown(request.by) or "of the fleet",
            what=shown(without_secrets(request.address)) or "the services",
            log_always=True,
        )
        tests = self._tests_for(request)
        results = await gatherResults(
            [Deferred.fromCoroutine(each.run(self._reactor, self._clock)) for each in tests[:_MAX_TESTED]],
            consumeErrors=True,
        )
        token = self._check_in.token
        now = self._clock.seconds()
        connect = token.joined.connect
        proxy = find_proxy(parse_node_url(connect.url[0]), connect.proxy_url, token.environment)
        times = [tunnel.session.rtt for listener in token.listeners for tunnel in listener.tunnels]
        self._diagnosis = Diagnosis(
            id=request.id,
            results=tuple(results),
            proxy=shown(str(proxy.address)) if proxy is not None else "",
            clock_error=round(self._check_in.clock_error(), 1),
            rtt_ms=min((round(each * 1000, 1) for each in times if each is not None), default=None),
            warnings=tuple(f"{format_duration(int(now - then) or 1)} ago: {text}" for then, text in self._warnings),
            omitted=len(tests) - len(results),
        )
        self._check_in.changed()

    def _tests_for(self, request: CheckRequest) -> list[_Test]:
        make = partial(_Test, self._limits, None if request.connect_only else self._check_in.node_names[0])
        if request.address and not request.endpoint:
            return [make("", request.address, ManagedService(endpoint="check", address=request.address, own_host=True))]
        states = {each.config.endpoint_id: each.state for each in self._endpoints.managed}
        tests = [
            make(each.endpoint, each.address, each, states.pop(each.endpoint, None))
            for each in self._check_in.instructions.services
        ]
        for endpoint in self._endpoints.current:
            routes = ["", *(route.path for route in endpoint.config.routes)]
            for route, config in zip(routes, endpoint.config.services, strict=True):
                address = parse_service_of(config.protocol, config.addr)
                if address.is_on_network and endpoint.local is None:
                    tests.append(make(config.endpoint_id, str(address), config, endpoint.state, route))
        return [each for each in tests if request.endpoint in ("", each.endpoint)]


class _Test:
    """The test of one address. The limits apply to everything except the customer's own listeners."""

    def __init__(
        self,
        limits: DialLimits,
        node: str | None,
        endpoint: str,
        address: str,
        subject: ManagedService | ListenerConfig,
        state: ServiceState | None = None,
        route: str = "",
    ) -> None:
        """:param node: the host to which a client would send its request; ``None`` to send no request."""
        self.endpoint = endpoint
        self._node = node
        self._result = CheckResult(endpoint=endpoint[:255], address=address[:255], step="name")
        self._subject = subject
        self._limits = limits
        self._state = state
        self._route = route
        self._guard: Guard | None = None
        self._is_connected = False

    async def run(self, reactor: IReactorTCP, clock: IReactorTime) -> CheckResult:
        began = clock.seconds()
        try:
            await self._try(reactor, clock)
        except (NotAllowed, DNSLookupError, TimedOut, PicoError) as error:
            self._failed(error)
        now = clock.seconds()
        worked_at = self._state.worked_at.get(self._route) if self._state is not None else None
        last_worked = None if worked_at is None else max(0, int(now - worked_at))
        return replace(self._result, milliseconds=max(0, round((now - began) * 1000)), last_worked=last_worked)

    async def _try(self, reactor: IReactorTCP, clock: IReactorTime) -> None:
        if isinstance(self._subject, ManagedService):
            config, service = listener_for(self._subject)
            self._guard = Guard(self._limits, service)
            self._guard.check()
        else:
            config = self._subject
            service = parse_service_of(self._subject.protocol, self._subject.addr)
        if config.protocol == UDP:  # Only the service's own protocol could tell more.
            resolver = IReactorPluggableNameResolver(reactor).nameResolver
            found = await look_up(resolver, service.host, service.port, "UDP").addTimeout(TIMEOUT, clock)
            if self._guard is not None:
                self._guard.permit(found)
            return
        # The shorter timeout shows which step is slow.
        hurried = replace(config, timeout=TIMEOUT - 1)
        connector = ServiceConnector(hurried, service, reactor, clock, on_result=self._connected, permit=self._permit)
        is_own = isinstance(self._subject, ManagedService) and self._subject.own_host
        request = _request_for(replace(config, rewrite_host=True) if is_own else config, service, self._node)
        outcome = await probe(connector, clock, request, expected=())
        if self._is_connected and (request or service.scheme == "https"):
            self._result = replace(self._result, step="http" if request else "tls")
        if status := re.fullmatch("status ([0-9]+)", outcome):
            self._result = replace(self._result, status=int(status[1]))
        elif not self._result.problem:
            self._result = replace(self._result, problem=shown(without_certificate(outcome)))

    def _permit(self, found: list[IPAddress]) -> list[IPAddress]:
        self._result = replace(self._result, step="connection")
        return self._guard.permit(found) if self._guard is not None else found

    def _connected(self, error: BaseException | None) -> None:
        if error is not None and self._result.step == "name" and not isinstance(error, DNSLookupError):
            # Real connections wait longer, and may still succeed.
            self._result = replace(self._result, problem=f"DNS has not resolved the name within {TIMEOUT - 1:g}s")
            return
        if self._state is not None:
            self._state.seen(self._route, error)
        self._is_connected = error is None
        if error is not None:
            self._failed(error)

    def _failed(self, error: BaseException) -> None:
        step = ""
        if isinstance(error, NotAllowed):
            step = "limits"
        elif isinstance(error, TLSFailed):
            step = "tls"
        error = LookupTimeout() if isinstance(error, TimedOut) else error
        problem = str(error) if step == "limits" else describe_failure(error)
        self._result = replace(self._result, step=step or self._result.step, problem=shown(problem))


def _request_for(config: ListenerConfig, service: ServiceAddress, node: str | None) -> bytes:
    """Return what the service gets from a client that sends its request to the node, and names the endpoint."""
    if node is None or config.protocol != "http" or config.http2:
        return b""
    own = config.host_for(service)
    host = own or (f"[{node}]" if ":" in node else node)
    lines = [
        f"GET {service.path or '/'} HTTP/1.1",
        f"Host: {host}",
        "User-Agent: pico-check",
        "X-Forwarded-For: 192.0.2.1",  # An address for examples (RFC 5737).
        f"X-Forwarded-Host: {host}",
        f"X-Forwarded-Proto: {service.scheme if own else 'https'}",
        "Connection: close",
    ]
    return "\r\n".join([*lines, "", ""]).encode()
