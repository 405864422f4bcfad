"""The service that keeps an agent's listeners in line with the containers of an engine.

Engines reuse the addresses of containers, so a listener must not outlive the knowledge that it is based on:

- Decisions are made from a complete list of containers. An event only makes the next list come sooner, so a missed
  event is corrected within :data:`POLL_INTERVAL`.
- A container that dies or leaves a network loses its listener at once, and only a later list can restore it.
- If the engine fails to answer, all containers lose their listeners until it answers again.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from functools import cache, partial
from typing import Final

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.defer import TimeoutError as TimedOut
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.agent.docker.engine import ContainerEvent, Engine, EventStream
from pico.agent.docker.plan import LOCAL, Container, ExposurePlan
from pico.agent.endpoints.endpoint_set import UseListeners
from pico.config.agent import AgentConfig
from pico.config.listener import ListenerConfig
from pico.config.passwords import parse_password
from pico.config.text import is_text
from pico.dialing.settings import read_secret
from pico.errors import describe_error

_log: Final = Logger(namespace="client")

#: Seconds between two lists of containers if there are no events, and between attempts to reach the engine.
POLL_INTERVAL: Final = 5.0
RETRY_INTERVAL: Final = 1.0

#: Seconds for which events are collected before the containers are listed.
EVENT_DELAY: Final = 0.1


class ContainerWatcher(Service):
    """Exposes the labelled containers of an engine, in addition to the listeners of the agent's configuration."""

    def __init__(self, config: AgentConfig, engine: Engine, use: UseListeners, clock: IReactorTime) -> None:
        self._clock = clock
        self._config = config
        self._engine = engine
        self._use = use
        self._plan = ExposurePlan(config.docker, {each.endpoint_id for each in config.listeners})
        #: The listeners in use, and the last logged state of each running container, both by container ID.
        self._listeners: Mapping[str, ListenerConfig] = {}
        self._reported: Mapping[str, tuple[str, str]] = {}
        #: The IDs in the latest list, and the IDs that have had events, or lost their address, since it was requested.
        self._known: set[str] = set()
        self._changed: set[str] = set()
        self._freed: set[str] = set()
        #: Why the engine cannot be used; empty if it can, and ``None`` before the first attempt.
        self._problem: str | None = None
        self._refreshing: Deferred[None] | None = None
        self._stream: EventStream | None = None
        self._timer: IDelayedCall | None = None

    def startService(self) -> None:
        Service.startService(self)
        self._refresh_within(0)

    def stopService(self) -> None:
        Service.stopService(self)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._refreshing is not None:
            self._refreshing.cancel()
        if self._stream is not None:
            self._stream.close()

    def _event_received(self, event: ContainerEvent) -> None:
        if not (event.is_labelled or event.id in self._known):
            return
        self._changed.add(event.id)
        if event.frees_address:
            self._freed.add(event.id)
            self._serve(self._listeners)
        self._refresh_within(EVENT_DELAY)

    def _refresh_within(self, seconds: float) -> None:
        if not self.running or self._refreshing is not None:
            return
        if self._timer is None:
            self._timer = self._clock.callLater(seconds, self._start_refresh)
        elif self._timer.getTime() > self._clock.seconds() + seconds:
            self._timer.reset(seconds)

    def _start_refresh(self) -> None:
        self._timer = None
        self._refreshing = Deferred.fromCoroutine(self._refresh())
        self._refreshing.addErrback(self._failed).addBoth(self._refreshed)

    async def _refresh(self) -> None:
        changed = list(self._changed)
        self._changed = set()
        self._freed = set()
        if self._stream is None or not self._stream.is_open:
            # Subscribing comes first, so that no change after the list is missed.
            self._stream = await self._engine.subscribe(
                self._event_received, partial(self._refresh_within, EVENT_DELAY)
            )
        location = LOCAL if self._config.docker.trust_addresses else await self._engine.location()
        containers = await self._engine.containers(changed)
        if self._problem != "":
            _log.info("watching the containers of {host}", host=self._config.docker.host)
        self._known = {each.id for each in containers}
        passwords = cache(partial(read_password, self._config.docker.password_dir))
        exposure = self._plan.decide(containers, passwords, self._clock.seconds(), location)
        self._serve(exposure.listeners)
        self._report(containers, exposure.refusals)
        self._problem = ""

    def _failed(self, reason: Failure) -> None:
        if not self.running:
            return
        if self._stream is not None:
            self._stream.close()
        problem = "it does not respond" if reason.check(TimedOut) else describe_error(reason.value)
        if problem != self._problem:
            _log.warn(
                "cannot list the containers of {host}: {problem}; no container is exposed until the engine answers",
                host=self._config.docker.host,
                problem=problem,
            )
        self._problem = problem
        self._reported = {}
        self._serve({})

    def _refreshed(self, result: Failure | None) -> Failure | None:
        self._refreshing = None
        is_current = not self._changed and self._stream is not None and self._stream.is_open
        if self._problem:
            self._refresh_within(RETRY_INTERVAL)
        else:
            self._refresh_within(POLL_INTERVAL if is_current else EVENT_DELAY)
        return result

    def _serve(self, listeners: Mapping[str, ListenerConfig]) -> None:
        listeners = {key: listener for key, listener in listeners.items() if key not in self._freed}
        if listeners != self._listeners:
            self._use([*self._config.listeners, *listeners.values()], hand_over=False)
            self._listeners = listeners

    def _report(self, containers: Sequence[Container], refusals: Mapping[str, str]) -> None:
        """Log each container whose state has changed."""
        states = {}
        for each in containers:
            if listener := self._listeners.get(each.id):
                states[each.id] = each.name, f"is exposed as {listener.endpoint_id}, at {listener.addr}"
            elif each.id in refusals:
                states[each.id] = each.name, f"is not exposed: {refusals[each.id]}"
        for key, (name, state) in states.items():
            if self._reported.get(key) != (name, state):
                (_log.warn if key in refusals else _log.info)("container {name} {state}", name=name, state=state)
        for key in self._reported.keys() - states.keys():
            _log.info("container {name} has stopped", name=self._reported[key][0])
        self._reported = states


def read_password(folder: str, endpoint: str) -> str | None:
    """Return the password in the file that has the name of an endpoint; ``None`` if there is no such file.

    :raises ValueError: the folder or the file cannot be read, or the file has no valid password.
    """
    if not folder:
        return None
    try:
        if endpoint not in os.listdir(folder):
            return None
    except OSError as error:
        raise ValueError(f"docker.password_dir: cannot read {folder}: {describe_error(error)}") from None
    path = os.path.join(folder, endpoint)
    try:
        text = read_secret(path).text
        return parse_password(text.rstrip("\r\n") if is_text(text) else text)
    except ValueError as error:
        raise ValueError(f"docker.password_dir: cannot use {path}: {error}") from None
