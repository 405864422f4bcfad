"""Keeps an agent's managed services in line with its instructions, its targets, its own listeners and the time."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from typing import Final, cast

import attrs
from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred, DeferredList
from twisted.internet.error import DNSLookupError
from twisted.internet.interfaces import IDelayedCall, IReactorPluggableNameResolver, IReactorTCP, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.agent.check_in import CheckIn
from pico.agent.endpoints.endpoint_set import Endpoint, EndpointSet, ManagedTerms
from pico.agent.events import AgentConnected, AgentEvent, AgentLost, AgentRefused
from pico.agent.managed.limits import DialLimits, Guard, NotAllowed, listener_for, only_names_node
from pico.base.notifier import Notifier
from pico.config.addresses import ServiceAddress, is_ip, without_secrets
from pico.config.listener import ListenerConfig
from pico.config.targets import Targets
from pico.config.text import format_duration
from pico.dialing.core import PROTECTED
from pico.errors import PicoError
from pico.net.lookup import look_up
from pico.tunnel.handshake import shown
from pico.wire.check_in import APPLIED, FAILED, NO_ADDRESS, REFUSED, Instructions, ManagedService, Report, ServiceReport

_log: Final = Logger(namespace="client")

#: Seconds that the lookup of a name may take, and seconds after which a service that is not open is tried again.
_LOOKUP_TIMEOUT: Final = 5.0
_RETRY: Final = 30.0

#: The maximum seconds between attempts to open a service that another agent's access rules keep out.
_LONGEST_PAUSE: Final = 60.0

_KEPT_OUT: Final = "another agent of the endpoint has access rules, or had some in the last five minutes"


@attrs.define(eq=False)
class _Entry:
    """One service of the instructions.

    :ivar state: as in a report; empty until the first result.
    :ivar guard: is set while the service's name is looked up, and while the service is open.
    :ivar is_unresolved: whether the service stayed closed because its name had no permitted address.
    :ivar trouble: the last logged reason for a reconnect.
    :ivar not_before: when the service may be opened again, after a ``pause``.
    """

    service: ManagedService
    state: str = ""
    problem: str = ""
    guard: Guard | None = None
    lookup: Deferred[None] | None = None
    endpoint: Endpoint | None = None
    is_unresolved: bool = False
    trouble: str = ""
    pause: float = 0.0
    not_before: float = -inf

    @property
    def text(self) -> str:
        return f"{shown(self.service.endpoint)} -> {shown(without_secrets(self.service.address))}"

    @property
    def outcome(self) -> str:
        if self.state == REFUSED and self.service.by:
            asked = f", asked by {shown(self.service.by)}"
        else:
            asked = ""
        return (self.state or "connecting") + asked


class ManagedServices:
    """The :class:`~pico.agent.check_in.InstructionHandler` for services.

    :ivar changed: reports that :attr:`summary` may have changed.
    """

    def __init__(
        self,
        limits: DialLimits,
        check_in: CheckIn,
        endpoints: EndpointSet,
        make: Callable[[ListenerConfig, ManagedTerms], Endpoint],
        reactor: IReactorTCP,
        clock: IReactorTime,
    ) -> None:
        self.changed: Notifier[[]] = Notifier()
        self._limits = limits
        self._check_in = check_in
        self._endpoints = endpoints
        self._make = make
        self._reactor = reactor
        self._clock = clock
        self._entries: list[_Entry] = []
        self._timer: IDelayedCall | None = None
        self._is_stopped = False
        self._logged_targets: Sequence[str] | None = None
        endpoints.listeners_replaced.subscribe(self.reconcile)

    @property
    def summary(self) -> str:
        """The connection, the targets and the present services, as one line for the customer."""
        services = [f"{each.text} ({each.outcome})" for each in self._entries]
        listed = ", ".join(services) or "none"
        if not self._check_in.is_following:
            listed = "this process does not follow the fleet's instructions"
        targets = ", ".join(self._limits.targets.written) or "none"
        return f"{self._check_in.connection}; targets: {targets}; managed services: {listed}"

    @property
    def unresolved(self) -> frozenset[str]:
        """The endpoints that are closed because their service's name has no permitted address."""
        return frozenset(each.service.endpoint for each in self._entries if each.is_unresolved)

    async def find_stale(self) -> frozenset[str]:
        """Return the open endpoints whose names would keep a new process from opening them now. They stay open."""
        stale: set[str] = set()

        def failed(reason: Failure, endpoint: str, address: ServiceAddress) -> None:
            # A timeout counts too, because version 0.3.0 does not open the service then.
            if isinstance(reason.value, NotAllowed) or not self._limits.targets.names(address.host, address.port):
                stale.add(endpoint)

        lookups = []
        for entry in self._entries:
            if entry.endpoint is None:
                continue
            _, address = listener_for(entry.service)
            if not is_ip(address.host):
                lookup = self._look_up(address, Guard(self._limits, address))
                lookups.append(lookup.addErrback(failed, entry.service.endpoint, address))
        await DeferredList(lookups)
        return frozenset(stale)

    def use_targets(self, targets: Targets) -> None:
        """Close the connections that new targets do not cover, and open the services that they now permit."""
        if targets.written != self._limits.targets.written:
            is_narrower = not {*self._limits.targets.written} <= {*targets.written}
            self._limits.targets = targets
            for entry in self._entries if is_narrower else ():
                if entry.guard is not None and not entry.guard.still_holds():
                    self._close(entry)
            self.reconcile()

    # InstructionHandler

    def follow(self, instructions: Instructions) -> None:
        unused = list(self._entries)
        entries = []
        for service in instructions.services:
            entry = next((each for each in unused if _is_same(each.service, service)), None)
            if entry is not None:
                unused.remove(entry)
                entry.service = service
            entries.append(entry or _Entry(service))
        former = self._entries
        self._entries = entries
        for entry in unused:
            self._close(entry)
            self._log_end(entry, instructions.by)
        for entry in entries:
            if entry not in former:
                self._log_request(entry)
        self.reconcile()

    def add_to(self, report: Report) -> Report:
        services = [
            ServiceReport(service=each.service, state=each.state, problem=each.problem) for each in self._entries
        ]
        return replace(report, targets=self._limits.targets.written, services=tuple(services))

    def stop(self) -> None:
        """Change nothing more. The open services drain with the agent's other endpoints."""
        self._is_stopped = True
        self._cancel_timer()
        for entry in self._entries:
            if entry.lookup is not None:
                entry.lookup.cancel()

    # Opening and closing

    def reconcile(self) -> None:
        """Close each service that must not be open now, and try to open the others."""
        if self._is_stopped:
            return
        if self._logged_targets != self._limits.targets.written:
            self._logged_targets = targets = self._limits.targets.written
            _log.info("the fleet's operator may open services to: {targets}", targets=", ".join(targets) or "nothing")
        now = self._check_in.node_time()
        delays = [_RETRY]
        taken = {each.config.endpoint_id.lower(): "a listener of its own" for each in self._endpoints.current}
        for entry in self._entries:
            name = entry.service.endpoint.lower()
            expires = entry.service.expires
            if expires and expires <= now:
                self._give_up(entry, FAILED, "it has expired")
            elif name in taken:
                self._give_up(entry, REFUSED, f"already has {taken[name]} for {shown(entry.service.endpoint)}")
            else:
                taken[name] = "another managed service"
                delays += [expires - now] if expires else []
                self._try(entry)
        self._cancel_timer()
        if self._entries:
            self._timer = self._clock.callLater(max(min(delays), 0.01), self.reconcile)
        self._changed()

    def _try(self, entry: _Entry) -> None:
        try:
            config, address = listener_for(entry.service)
            guard = entry.guard or Guard(self._limits, address)
            guard.check()
        except NotAllowed as error:
            self._give_up(entry, REFUSED, str(error))
            return
        if entry.guard is not None or self._clock.seconds() < entry.not_before:
            return
        entry.guard = guard
        if is_ip(address.host):
            self._open(entry, config, guard)
            return
        # This lookup only gives the operator an early answer. The guard decides again for each connection.
        entry.lookup = self._look_up(address, guard)
        entry.lookup.addBoth(self._looked_up, entry, config, address, guard)

    def _look_up(self, address: ServiceAddress, guard: Guard) -> Deferred[None]:
        resolver = IReactorPluggableNameResolver(self._reactor).nameResolver
        found = look_up(resolver, address.host, address.port).addTimeout(_LOOKUP_TIMEOUT, self._clock)
        return cast("Deferred[None]", found.addCallback(guard.permit))

    def _looked_up(
        self, result: object, entry: _Entry, config: ListenerConfig, address: ServiceAddress, guard: Guard
    ) -> None:
        entry.lookup = None
        error = result.value if isinstance(result, Failure) else None
        if isinstance(error, CancelledError):
            return
        entry.is_unresolved = True
        if isinstance(error, NotAllowed):
            self._give_up(entry, REFUSED, str(error))
        elif isinstance(error, DNSLookupError) and not self._limits.targets.names(address.host, address.port):
            self._give_up(entry, FAILED, f"{NO_ADDRESS} {address.host}")
        else:
            entry.is_unresolved = False
            self._open(entry, config, guard)

    def _open(self, entry: _Entry, config: ListenerConfig, guard: Guard) -> None:
        service = entry.service
        terms = ManagedTerms(guard.permit, service, partial(self._event, entry), partial(self._wants_own_host, entry))
        try:
            entry.endpoint = self._make(config, terms)
        except Exception as error:
            if not isinstance(error, PicoError):
                _log.failure("opening {service} failed", service=entry.text)
            self._give_up(entry, FAILED, str(error) if isinstance(error, PicoError) else "internal error")
        else:
            if entry.problem != _KEPT_OUT:  # That is likely to happen again, and should cause no reports.
                self._set_state(entry, "", "")
            self._endpoints.add_managed(entry.endpoint)

    def _wants_own_host(self, entry: _Entry, host: bytes) -> bool:
        service = entry.service
        names = self._check_in.node_names
        port = self._check_in.instructions.proxy_port
        return service.own_host and only_names_node(host, service.endpoint, names, port)

    def _give_up(self, entry: _Entry, state: str, problem: str) -> None:
        self._close(entry)
        self._set_state(entry, state, problem)

    def _close(self, entry: _Entry) -> None:
        endpoint = entry.endpoint
        entry.endpoint = None
        entry.guard = None
        if entry.lookup is not None:
            entry.lookup.cancel()
        if endpoint is not None:
            self._endpoints.cut_managed(endpoint)

    def _cancel_timer(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    # The states

    def _event(self, entry: _Entry, event: AgentEvent) -> None:
        if isinstance(event, AgentConnected):
            entry.trouble = ""
            self._set_state(entry, APPLIED, "")
        elif isinstance(event, AgentRefused) and event.reason == PROTECTED:
            # The listener has stopped for good, but the agent with the access rules may leave.
            entry.pause = min(2 * entry.pause or _RETRY / 2, _LONGEST_PAUSE)
            entry.not_before = self._clock.seconds() + entry.pause
            self._give_up(entry, FAILED, _KEPT_OUT)
        elif isinstance(event, AgentLost | AgentRefused) and entry.endpoint is not None:
            listener = entry.endpoint.listener
            # A temporary refusal counts only at first, so that reconnects cause no check-ins.
            is_refused = isinstance(event, AgentRefused) or not (entry.state or listener.is_connecting)
            if is_refused and not (listener.connected and event.tunnels):
                self._set_state(entry, FAILED, event.reason)
            elif event.reason != entry.trouble:
                entry.trouble = event.reason
                _log.warn("{endpoint}: {reason}; reconnecting", endpoint=event.endpoint, reason=event.reason)

    def _set_state(self, entry: _Entry, state: str, problem: str) -> None:
        if (entry.state, entry.problem) == (state, shown(problem)):
            return
        entry.problem = shown(problem)
        entry.state = state
        if state == APPLIED:
            _log.info("{service} is connected", service=entry.text, log_always=True)
        elif state:
            reason = f"this agent {entry.problem}" if state == REFUSED else entry.problem
            _log.warn("{service} is not open: {reason}", service=entry.text, reason=reason, log_always=True)
        self._changed()

    def _changed(self) -> None:
        self._check_in.changed(settling=not all(each.state for each in self._entries))
        self.changed.notify()

    def _log_end(self, entry: _Entry, by: str) -> None:
        if 0 < entry.service.expires <= self._check_in.node_time():
            _log.info("{service} has expired, and is removed", service=entry.text, log_always=True)
        else:
            _log.info("{by} has closed {service}", by=_operator(by), service=entry.text, log_always=True)

    def _log_request(self, entry: _Entry) -> None:
        service = entry.service
        if 0 < service.expires <= self._check_in.node_time():
            return
        left = format_duration(max(0, round(service.expires - self._check_in.node_time())))
        _log.info(
            "{by} has asked for {service}, for {clients}{until}",
            by=_operator(service.by),
            service=entry.text,
            clients="all clients" if service.public else "clients with a token",
            until=f", for the next {left}" if service.expires else "",
            log_always=True,
        )


def _is_same(old: ManagedService, new: ManagedService) -> bool:
    """Return whether a service can stay open. After an update, ``own_host`` appears in the stored instructions."""
    return replace(old, by=new.by, own_host=new.own_host) == new


def _operator(subject: str) -> str:
    return f"the operator {shown(subject)}" if subject else "the fleet's operator"
