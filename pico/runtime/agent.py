"""Runs an agent as the program of this process, with its output, log and signals."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping
from contextlib import closing
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from pico.base.standalone import INSTALLATION, PIPES, why_not_standalone
from pico.config.addresses import without_secrets
from pico.config.agent import AgentConfig
from pico.config.directories import AGENT_FILE, configuration_directory
from pico.config.text import format_duration
from pico.errors import ConfigError, PicoError
from pico.runtime.programs import Program

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorThreads, IReactorTime

    from pico.agent.endpoints.endpoint_set import ListenerSource
    from pico.runtime.agent_output import AgentLog, AgentProgress, JSONOutput, TextOutput

#: Seconds for which the agent of an installation by the line drains when its service stops.
_INSTALLED_GRACE = 2.0


#: The maximum number of threads. Each lookup needs one, and a slow name must not delay the others.
_THREADS: Final = 64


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
    path = files.get("connect.token_file", "")
    copies = environment.get("CREDENTIALS_DIRECTORY")
    return "" if copies and path.startswith(copies) else path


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


def _announce(config: AgentConfig, options: OutputOptions) -> None:
    """Print the URLs to which the agent connects, if the output is text on a terminal."""
    if sys.stdout.isatty() and options.format != "json":
        urls = " or ".join(without_secrets(url) for url in config.connect.url)
        print(f"connecting to {urls} ...", flush=True)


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
    pipes = None
    unable = why_not_standalone() or "has no update key"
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
    from pico.agent.assembly import warn_if_down
    from pico.agent.options import Runtime
    from pico.net.process import watch_log
    from pico.runtime.foreground_agent import ForegroundAgent
    from pico.tools.doctor.open_files import files_of_agent

    with closing(open_log(config.log, clock)) as log:
        raise_file_limit(files_of_agent(config))
        cast("IReactorThreads", reactor).suggestThreadPoolSize(_THREADS)
        runtime = Runtime(tcp, clock)
        watch_log(runtime.metrics, log)
        agent = ForegroundAgent(
            config,
            runtime,
            lambda named: _make_output(named, options, path, program.name if program is not None else "", password),
            token_file=changing_token_file(files, os.environ),
            cannot_update=unable,
            program=program,
            source=source,
            is_mcp=bool(path),
            by_host=by_host,
            unnamed=unnamed,
            wait_for_folders=wait_for_folders,
        )
        config = agent.config
        service = agent.service
        progress = agent.progress
        launched = Launched(pipes, config, service, progress, agent.describe, tcp) if pipes is not None else None
        supervised = Supervisor(clock).watch(
            launched or service, lambda: agent.describe() if service.running else "stopping", progress.when_tried
        )
        if program is None:
            clock.callLater(0, warn_if_down, config, tcp)
        _set_deadlines(config, clock, progress, agent.log, agent.loops.stop)

        def on_stop() -> None:
            # During an update, another process serves already. Otherwise, nothing serves until this process has ended.
            if INSTALLATION in os.environ and not (launched is not None and launched.is_retired):
                service.endpoints.grace = min(config.grace_period, _INSTALLED_GRACE)
            agent.log.stopping(service.requests, service.connections, service.endpoints.grace)

        status = run_service(
            supervised,
            reactor,
            log,
            failed=agent.loops.found,
            on_stop=on_stop,
            until=launched.dismissed if launched is not None else None,
        )
    sys.exit(status)
