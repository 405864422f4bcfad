"""Creates the agent of ``pico agent``, prints and logs its events, and applies changes of its listeners.

Import this module only after the reactor has been installed.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, cast

import msgspec
from twisted.internet.interfaces import IReactorTCP, IReactorTime

from pico import __version__
from pico.agent.assembly import make_agent, prepare_targets
from pico.agent.endpoints.endpoint_set import ListenerChanges, ListenerSource
from pico.agent.endpoints.own_name import with_own_name
from pico.agent.events import AgentConnected, AgentEvent
from pico.agent.local.loop_check import LoopCheck
from pico.agent.options import DialOptions, Observers, Runtime
from pico.base.standalone import INSTALLATION
from pico.base.state_files import STATUS_FILE, StateFile
from pico.config.addresses import parse_service_of
from pico.config.agent import AgentConfig
from pico.config.listener import ListenerConfig
from pico.config.sections import AccessLog
from pico.dialing.dialer import make_agent_token
from pico.dialing.settings import state_directory
from pico.dialing.token import FleetToken
from pico.errors import ConfigError, PicoError
from pico.runtime.agent_output import AgentLog, AgentProgress, JSONOutput, TextOutput, make_inspector
from pico.runtime.programs import Program
from pico.tunnel.endpoint import explain_whole_host, machine_name
from pico.wire.check_in import UpdateReport

if TYPE_CHECKING:
    from pico.runtime.approvals import TerminalPrompts

#: The maximum size of the status for systemd, which drops messages of more than 4096 bytes.
_MAX_STATUS = 3900


class ForegroundAgent:
    """The agent of ``pico agent``.

    :ivar config: the configuration at the start, with the agent's name in place of ``{name}``.
    :ivar loops: detects a service address that is the node's own port. Its ``stop`` ends the process with an error.
    """

    def __init__(
        self,
        config: AgentConfig,
        runtime: Runtime,
        make_output: Callable[[AgentConfig], JSONOutput | TextOutput],
        *,
        token_file: str,
        cannot_update: str,
        program: Program | None,
        source: ListenerSource | None,
        is_mcp: bool,
        by_host: bool,
        unnamed: bool,
        wait_for_folders: bool,
    ) -> None:
        """See :func:`pico.runtime.agent.run_agent` and :func:`pico.agent.assembly.make_agent` for most parameters.

        :param cannot_update: why the agent cannot update itself; empty if it can.
        """
        reactor = runtime.reactor
        clock = runtime.clock
        self._runtime = runtime
        self._by_host = by_host
        self._unnamed = unnamed
        self._fleet = fleet = _make_fleet_token(config, runtime, cannot_update)
        self._written: Sequence[ListenerConfig] = config.listeners
        self.config = config = self._named(config, config.listeners)
        self._output = output = make_output(config)
        self.log = AgentLog(config, token_file, os.environ)
        if config.update_key and cannot_update:
            self.log.cannot_update(cannot_update)
        self.progress = AgentProgress([listener.endpoint_id for listener in config.listeners])
        self.loops = LoopCheck(config, reactor)
        #: The program and the MCP server of the only endpoint, under each name that the endpoint has had.
        self._first = config.listeners[0].endpoint_id if config.listeners else ""
        self._local = {self._first: program.connect(reactor, self.loops.stop)} if program is not None else {}
        self._mcp = {self._first} if is_mcp else set()
        self._prompts = _make_prompts(config, reactor, clock)
        inspector = make_inspector(config, reactor, clock, output)
        self._terminal_shows_requests = output.shows_requests and not config.log.path and sys.stderr.isatty()
        self.service = make_agent(
            self._to_serve(config),
            runtime,
            Observers(self._event, requests=output.shows_requests, inspector=inspector),
            DialOptions(environment=os.environ, token=fleet, token_file=token_file, machine=_machine(config)),
            local=self._local,
            mcp=self._mcp,
            state=state_directory(),
            allow_empty=source is not None,
            wait_for_folders=wait_for_folders,
        )
        self._is_installed = INSTALLATION in os.environ
        if self._is_installed:
            self._follow_administrator(Path(os.environ[INSTALLATION]))
        self._keep_summary()
        if fleet is not None:
            fleet.changed.subscribe(self._follow_name)
        if source is not None:
            self.service.source = source(self._use, reactor)

    def describe(self) -> str:
        """Return the status for the service manager."""
        if self.service.managed is None:
            return self.progress.status
        own = f"{self.progress.status}; " if self.service.endpoints.current else ""
        return (own + self.service.managed.summary).encode()[:_MAX_STATUS].decode(errors="ignore")

    def _follow_administrator(self, folder: Path) -> None:
        from pico.agent.managed.owner import OwnerLink  # Most agents do not need it.

        service = self.service
        runtime = self._runtime
        prepare_targets(service, self.config.targets, always=True)()
        assert service.managed is not None and service.check_in is not None
        state = Path(state_directory())

        def stop() -> None:
            self.loops.stop(PicoError(f"the installation in {folder} has been removed"))

        OwnerLink(folder, state, service.managed, service.check_in, runtime.clock, runtime.time_of_day, on_removed=stop)

    def _keep_summary(self) -> None:
        """Keep the targets and managed services in a file for ``pico service status`` on Windows, whose services have
        no status text.
        """
        if sys.platform == "win32":
            if self.service.managed is not None:
                self.service.managed.changed.subscribe(self._save_summary)
            self._save_summary()

    def _save_summary(self) -> None:
        managed = self.service.managed
        if managed is None:
            with suppress(OSError):
                self._summary_file.path.unlink()
        else:
            self._summary_file.save(lambda _: managed.summary, "pico service status shows former services")

    @cached_property
    def _summary_file(self) -> StateFile[str]:
        return StateFile(Path(state_directory(), STATUS_FILE), bytes.decode, str.encode)

    def _named(self, config: AgentConfig, listeners: Sequence[ListenerConfig]) -> AgentConfig:
        if self._fleet is not None:
            listeners = with_own_name(listeners, self._fleet.joined.identity, unnamed=self._unnamed)
        return msgspec.structs.replace(config, listeners=tuple(listeners))

    def _to_serve(self, config: AgentConfig) -> AgentConfig:
        return _without_access_logs(config) if self._terminal_shows_requests else config

    def _event(self, event: AgentEvent) -> None:
        if self._by_host and (problem := _misnamed(event)):
            self.loops.stop(ConfigError(problem))
            return
        if not self._local:
            self.loops.event(event)
        for each in (self.progress, self._output, self.log, *self._prompts):
            each.event(event)

    def _use(
        self, listeners: Sequence[ListenerConfig], *, hand_over: bool = True, targets: Sequence[str] | None = None
    ) -> ListenerChanges:
        new = self._named(self.config, listeners)
        targets = None if self._is_installed else targets  # These have been applied already.
        use_targets = prepare_targets(self.service, targets) if targets is not None else lambda: None
        for each in new.listeners:
            if self._local:
                self._local[each.endpoint_id] = self._local[self._first]
            if self._mcp:
                self._mcp.add(each.endpoint_id)
        self._prompts = self._prompts or _make_prompts(new, self._runtime.reactor, self._runtime.clock)
        changes = self.service.endpoints.use(self._to_serve(new).listeners, hand_over=hand_over)
        self._written = listeners
        use_targets()
        self._keep_summary()
        self._output.use(new, changes)
        self.progress.use(changes)
        self.log.use(new, changes)
        return changes

    def _follow_name(self) -> None:
        """Rename the endpoints if the agent has joined since its start, or has joined again."""
        names = [each.endpoint_id for each in self._named(self.config, self._written).listeners]
        if self.service.running and names != [each.config.endpoint_id for each in self.service.endpoints.current]:
            try:
                self._use(self._written)
            except PicoError as error:
                self.loops.stop(error)


def _make_fleet_token(config: AgentConfig, runtime: Runtime, cannot_update: str) -> FleetToken | None:
    if not config.connect.identity:
        return None
    made = make_agent_token(config.connect, "", os.environ, reactor=runtime.reactor, clock=runtime.clock)
    token = cast(FleetToken, made)
    token.joined.update = UpdateReport(unable=cannot_update[:255], installed=__version__) if cannot_update else None
    return token


def _machine(config: AgentConfig) -> str:
    """Return the name that identifies this agent to other agents of the same endpoint.

    The name consists of the machine's name and, if there is only one listener, the port of the service.
    """
    machine = machine_name()
    if not machine or len(config.listeners) != 1:
        return machine
    service = parse_service_of(config.listeners[0].protocol, config.listeners[0].addr)
    return f"{machine[:57]}:{service.port}" if service.is_on_network else machine


def _without_access_logs(config: AgentConfig) -> AgentConfig:
    disabled = AccessLog(disable=True)
    listeners = tuple(msgspec.structs.replace(each, access_log=disabled) for each in config.listeners)
    return msgspec.structs.replace(config, listeners=listeners)


def _make_prompts(config: AgentConfig, reactor: IReactorTCP, clock: IReactorTime) -> Sequence[TerminalPrompts]:
    """Create the prompts that ask the owner to approve access requests, if any access rule has ``ask``."""
    if not any(rule.ask for each in config.listeners for rule in each.access):
        return []
    from pico.runtime.approvals import make_prompts

    return [make_prompts(config, reactor, clock)]


def _misnamed(event: AgentEvent) -> str:
    """Return an error message if the user has given a full hostname as the endpoint; otherwise an empty string."""
    problem = explain_whole_host(event.endpoint, event.proxy) if isinstance(event, AgentConnected) else ""
    if not problem:
        return ""
    return f"{event.endpoint}: {problem}; --endpoints NAME/ADDR accepts the name as it is"
