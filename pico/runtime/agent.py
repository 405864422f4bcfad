"""Runs an agent as the program of this process, with its output, log and signals."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, cast

import msgspec

from pico import __version__
from pico.base.standalone import PIPES, why_not_standalone
from pico.config.addresses import parse_service_of, without_secrets
from pico.config.agent import AgentConfig, ListenerConfig
from pico.config.directories import AGENT_FILE, configuration_directory
from pico.config.sections import AccessLog
from pico.config.text import format_duration
from pico.errors import ConfigError, PicoError
from pico.runtime.programs import Program

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTCP, IReactorTime

    from pico.agent.endpoints.endpoint_set import ListenerChanges, ListenerSource
    from pico.agent.events import AgentEvent
    from pico.agent.service import AgentService
    from pico.runtime.agent_output import AgentLog, AgentProgress, JSONOutput, TextOutput
    from pico.runtime.approvals import TerminalPrompts


#: The maximum size of the status for systemd, which drops messages of more than 4096 bytes.
_MAX_STATUS = 3900


class OutputOptions(NamedTuple):
    """What the user wants an agent to print.

    :ivar format: ``text`` or ``json``; empty if the user has not chosen one.
    :ivar qr: whether to print links as QR codes, too.
    """

    format: str = ""
    qr: bool = False


def changing_token_file(files: Mapping[str, str], environment: Mapping[str, str]) -> str:
    """Return the path of the token file if the agent should watch the file for changes, and otherwise an empty string.

    A systemd credential is a copy that was made when the agent started, so it never changes.
    """
    path, copies = files.get("connect.token_file", ""), environment.get("CREDENTIALS_DIRECTORY")
    return "" if copies and path.startswith(copies) else path


def _machine(config: AgentConfig) -> str:
    """Return the name that identifies this agent to other agents of the same endpoint.

    The name consists of the machine's name and, if there is only one listener, the port of the service.
    """
    from pico.tunnel.endpoint import machine_name

    machine = machine_name()
    if not machine or len(config.listeners) != 1:
        return machine
    service = parse_service_of(config.listeners[0].protocol, config.listeners[0].addr)
    return f"{machine[:57]}:{service.port}" if service.is_on_network else machine


def _without_access_logs(config: AgentConfig) -> AgentConfig:
    disabled = AccessLog(disable=True)
    listeners = tuple(msgspec.structs.replace(each, access_log=disabled) for each in config.listeners)
    return msgspec.structs.replace(config, listeners=listeners)


def _make_output(
    config: AgentConfig, options: OutputOptions, path: str, program: str, password: str
) -> JSONOutput | TextOutput:
    """Create the printer for the agent's events, in the format that the user has chosen. See :func:`run_agent`.

    :param program: the name of the program that the agent runs as its service; empty if there is none.
    """
    from pico.runtime.agent_output import JSONOutput, TextOutput

    if options.format == "json":
        return JSONOutput(config, sys.stdout, path=path, command=program, password=password)
    # Containers and service managers collect both standard streams in one log, whose readers expect only JSON.
    in_json_log = config.log.format == "json" and not config.log.path and not sys.stdout.isatty()
    links = not in_json_log or bool(password or options.format) or options.qr
    return TextOutput(config, sys.stdout, links=links, qr=options.qr, path=path, command=program, password=password)


def _make_prompts(config: AgentConfig, reactor: IReactorTCP, clock: IReactorTime) -> Sequence[TerminalPrompts]:
    """Create the prompts that ask the owner to approve access requests, if any access rule has ``ask``."""
    if not any(rule.ask for each in config.listeners for rule in each.access):
        return []
    from pico.runtime.approvals import make_prompts

    return [make_prompts(config, reactor, clock)]


def _announce(config: AgentConfig, options: OutputOptions) -> None:
    """Print the URLs to which the agent connects, if the output is text on a terminal."""
    if sys.stdout.isatty() and options.format != "json":
        urls = " or ".join(without_secrets(url) for url in config.connect.url)
        print(f"connecting to {urls} ...", flush=True)


def _misnamed(event: AgentEvent) -> str:
    """Return an error message if the event shows that the endpoint's name is a full hostname; else an empty string."""
    from pico.agent.events import AgentConnected
    from pico.tunnel.endpoint import explain_whole_host

    problem = explain_whole_host(event.endpoint, event.proxy) if isinstance(event, AgentConnected) else ""
    return f"{event.endpoint}: {problem}; --endpoints NAME/ADDR accepts the name as it is" if problem else ""


def _keep_summary(service: AgentService) -> None:
    """Keep the targets and managed services in a file for ``pico service status`` on Windows, whose services have no
    status text.
    """
    if sys.platform == "win32":
        from pico.agent.connect.settings import state_directory
        from pico.base.state_files import STATUS_FILE, StateFile

        file, managed = StateFile(Path(state_directory(), STATUS_FILE), bytes.decode, str.encode), service.managed
        if managed is None:
            with suppress(OSError):
                file.path.unlink()
            return

        def save() -> None:
            file.save(lambda _: managed.summary, "pico service status shows former services")

        managed.on_change = save
        save()


def _no_listeners() -> ConfigError:
    default = os.path.join(configuration_directory(os.environ, os.path.exists), AGENT_FILE)
    return ConfigError(
        "no listeners configured; name a file that has some: --config.path FILE, or use --endpoints; without a "
        f"file, pico agent start reads {default}"
    )


def _set_deadlines(
    config: AgentConfig, clock: IReactorTime, progress: AgentProgress, log: AgentLog, fail: Callable[[PicoError], None]
) -> None:
    """Schedule the hint about a node that does not respond, and the ends of ``start_timeout`` and ``ttl``."""
    from pico.runtime.agent_output import NO_ANSWER_HINT_DELAY

    def give_up(setting: str, seconds: float) -> None:
        problems = "; ".join(f"{name}: {problem}" for name, problem in progress.never_connected.items())
        if problems:
            fail(PicoError(f"not connected after {format_duration(seconds)} ({setting}); {problems}"))

    def expire() -> None:
        if config.listeners and progress.has_never_connected:
            give_up("ttl", config.ttl)
        else:
            log.expired()

    if config.listeners:
        clock.callLater(NO_ANSWER_HINT_DELAY, log.check_answer)
    if config.ttl:
        clock.callLater(config.ttl, expire)
    if config.start_timeout:
        clock.callLater(config.start_timeout, give_up, "start_timeout", config.start_timeout)


def run_agent(
    config: AgentConfig,
    files: Mapping[str, str],
    options: OutputOptions,
    *,
    path: str = "",
    password: str = "",
    program: Program | None = None,
    by_host: bool = False,
    source: ListenerSource | None = None,
    unnamed: bool = False,
) -> None:
    """Run an agent until it is stopped, then exit the process.

    :param files: the files from which secrets were read, keyed by the dotted path of the setting that names each file.
    :param path: the URL path at which clients reach an MCP server; empty for other services.
    :param password: the generated password for visitors, which must be printed; empty if none was generated.
    :param program: the program to run as the service of the only endpoint.
    :param by_host: whether clients select the endpoint by hostname. If so, a full hostname is an invalid endpoint
        name.
    :param source: changes the listeners while the agent runs. With a source, the agent may start without listeners.
    :param unnamed: whether the endpoint's name was generated, so that a joined agent may use its own name instead.
    """
    if not (config.listeners or config.targets) and source is None:
        raise _no_listeners()
    pipes, unable = None, why_not_standalone() or "has no update key"
    if config.update_key or PIPES in os.environ:
        from pico.agent.update.pipes import inherited_pipes
        from pico.runtime.agent_updates import Launched, launch

        pipes = inherited_pipes()
        unable = launch(config, password) if pipes is None else ""
    # A mistyped folder should fail at once, unless the agent is unattended. A script wants the error too.
    is_unattended = source is not None or pipes is not None or "NOTIFY_SOCKET" in os.environ
    wait_for_folders = not sys.stderr.isatty() and is_unattended
    _announce(config, options)  # before the slow imports
    if program is not None:
        program.start(config.grace_period)
    from pico.runtime.foreground import Supervisor, install, open_log, raise_file_limit, run_service

    reactor, tcp, clock = install()
    from pico.agent.assembly import make_agent, prepare_targets, warn_if_down
    from pico.agent.connect.dialer import make_agent_token
    from pico.agent.connect.settings import state_directory
    from pico.agent.connect.token import FleetToken
    from pico.agent.endpoints.own_name import with_own_name
    from pico.agent.local.loop_check import LoopCheck
    from pico.agent.options import DialOptions, Observers, Runtime
    from pico.base.metrics import Metrics
    from pico.net.process import watch_log
    from pico.runtime.agent_output import AgentLog, AgentProgress, make_inspector
    from pico.tools.doctor.open_files import files_of_agent
    from pico.wire.check_in import UpdateReport

    with closing(open_log(config.log, clock)) as log:
        raise_file_limit(files_of_agent(config))
        token_file = changing_token_file(files, os.environ)
        fleet = None
        if config.connect.identity:
            fleet = cast(FleetToken, make_agent_token(config.connect, "", os.environ, reactor=tcp, clock=clock))
            fleet.member.update = UpdateReport(unable=unable[:255], installed=__version__) if unable else None

        def named(listeners: Sequence[ListenerConfig]) -> AgentConfig:
            if fleet is not None:
                listeners = with_own_name(listeners, fleet.member.identity, unnamed=unnamed)
            return msgspec.structs.replace(config, listeners=tuple(listeners))

        written: Sequence[ListenerConfig] = config.listeners
        config = named(written)
        output = _make_output(config, options, path, program.name if program is not None else "", password)
        states = AgentLog(config, token_file, os.environ)
        if config.update_key and unable:
            states.cannot_update(unable)
        progress = AgentProgress([listener.endpoint_id for listener in config.listeners])
        loops = LoopCheck(config, tcp)
        # The program and the MCP server of the only endpoint, under each name that the endpoint has had.
        first = config.listeners[0].endpoint_id if config.listeners else ""
        local = {first: program.connect(tcp, loops.stop)} if program is not None else {}
        mcp = {first} if path else set()
        prompts = [*_make_prompts(config, tcp, clock)]

        def on_event(event: AgentEvent) -> None:
            if by_host and (problem := _misnamed(event)):
                loops.stop(ConfigError(problem))
                return
            for each in (*([loops] if program is None else []), progress, output, states, *prompts):
                each.event(event)

        inspector = make_inspector(config, tcp, clock, output)
        quiet = output.shows_requests and not config.log.path and sys.stderr.isatty()  # The terminal shows requests.
        watch_log(metrics := Metrics(), log)
        service = make_agent(
            _without_access_logs(config) if quiet else config,
            Runtime(tcp, clock, metrics=metrics),
            Observers(on_event, requests=output.shows_requests, inspector=inspector),
            DialOptions(environment=os.environ, token=fleet, token_file=token_file, machine=_machine(config)),
            local=local,
            mcp=mcp,
            state=state_directory(),
            allow_empty=source is not None,
            wait_for_folders=wait_for_folders,
        )

        def use(
            listeners: Sequence[ListenerConfig], *, hand_over: bool = True, targets: Sequence[str] | None = None
        ) -> ListenerChanges:
            nonlocal written
            new = named(listeners)
            use_targets = prepare_targets(service, targets) if targets is not None else lambda: None
            for each in new.listeners:
                local.update({each.endpoint_id: local[first]} if local else {})
                mcp.update([each.endpoint_id] if mcp else [])
            prompts[:] = prompts or _make_prompts(new, tcp, clock)
            changes = service.endpoints.use(
                (_without_access_logs(new) if quiet else new).listeners, hand_over=hand_over
            )
            written = listeners
            use_targets()
            _keep_summary(service)
            output.use(new, changes)
            progress.use(changes)
            states.use(new, changes)
            return changes

        def follow_name() -> None:
            """Rename the endpoints if the agent has joined since its start, or has joined again."""
            names = [each.endpoint_id for each in named(written).listeners]
            if service.running and names != [each.config.endpoint_id for each in service.endpoints.current]:
                try:
                    use(written)
                except PicoError as error:
                    loops.stop(error)

        def describe() -> str:
            if service.managed is None:
                return progress.status
            own = f"{progress.status}; " if service.endpoints.current else ""
            return (own + service.managed.summary).encode()[:_MAX_STATUS].decode(errors="ignore")

        _keep_summary(service)
        if fleet is not None:
            fleet.on_change = follow_name
        if source is not None:
            service.source = source(use, tcp)
        launched = Launched(pipes, config, service, progress, describe, tcp) if pipes is not None else None
        supervised = Supervisor(clock).watch(
            launched or service, lambda: describe() if service.running else "stopping", progress.when_tried
        )
        if program is None:
            clock.callLater(0, warn_if_down, config, tcp)
        _set_deadlines(config, clock, progress, states, loops.stop)
        status = run_service(
            supervised,
            reactor,
            log,
            failed=loops.found,
            on_stop=lambda: states.stopping(service.requests, service.connections),
            until=launched.dismissed if launched is not None else None,
        )
    sys.exit(status)
