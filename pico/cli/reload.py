"""The command ``pico reload``, and the code with which a node reloads its configuration on that command or SIGHUP."""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import sys
from collections.abc import Callable, Mapping, Sequence, Set
from pathlib import Path
from typing import TYPE_CHECKING

import click
from twisted.logger import Logger

from pico.base.log.start import Log
from pico.cli.command import Command, argument, option
from pico.cli.reload_socket import AGENT_NAME, listen_for_reloads
from pico.cli.run import Reactor
from pico.cli.sources import Sources, gather
from pico.config.server import ServerConfig
from pico.errors import ConfigError, NeedsRestart, PicoError, StateUnavailable
from pico.net.process import raise_open_files_limit
from pico.node.parent.plan import RELOAD_TIMEOUT, START_TIMEOUT
from pico.node.parent.reloads import NAME, Outcome, has_terminal, peer_of
from pico.tools.doctor.finding import Level
from pico.tools.doctor.machine import files_of_node, fit_connections, limits_on_connections
from pico.tools.doctor.open_files import judge_open_files

assert sys.platform != "win32"  # see pico.cli.main

if TYPE_CHECKING:
    from pico.node.server.reload import Reloader

_log = Logger(namespace="main")

#: The seconds to wait for a reload, including the time that the parent may need to start a new process.
_TIMEOUT = START_TIMEOUT + RELOAD_TIMEOUT + 5.0


def fit_to_file_limit(config: ServerConfig, current: ServerConfig | None = None) -> ServerConfig:
    """Raise the file descriptor limit as far as possible, and return the configuration with connection limits that fit
    it.

    A warning is logged if the file descriptor limit is too low for the operator's settings.

    :param current: the configuration in use. The warning is not repeated if its connection limits are the same.
    """
    limit = raise_open_files_limit()
    fitted = fit_connections(config, limit)
    finding = judge_open_files(limit, files_of_node(config))
    if finding.level is Level.OK:
        return fitted
    if current is not None and limits_on_connections(fitted) == limits_on_connections(current):
        return fitted
    _log.warn(
        "{finding}; {advice}; until then, at most {clients} clients and {agents} tunnels are accepted",
        finding=finding.text,
        advice=finding.advice,
        clients=fitted.proxy.http.max_connections,
        agents=fitted.upstream.max_tunnels,
    )
    return fitted


def protection_of(config: ServerConfig) -> set[str]:
    """Return the names of the settings that protect ports and endpoints and are in use in this configuration."""
    found = {
        "access": config.access,
        "admin.auth": config.admin.auth.required,
        "proxy.auth": config.proxy.auth.required,
        "proxy.oauth": config.proxy.oauth,
        "tenants": config.tenants,
        "upstream.auth": config.upstream.auth.required or config.domain,  # which makes a key of its own
    }
    return {name for name, value in found.items() if value}


def check_not_emptied(sources: Sources, config: ServerConfig, former: Set[str]) -> None:
    """Raise :class:`ConfigError` if the file has become empty, and ports or endpoints would therefore be open.

    A script may be writing the file, or the disk may have been full.

    :param former: the result of :func:`protection_of` for the configuration that was in use until now.
    """
    if sources.is_blank and not former <= protection_of(config):
        raise ConfigError(f"{sources.path} has no settings any more; to remove them all, write {{}}")


def make_reload(
    flags: Mapping[str, str],
    reloader: Reloader,
    log: Log | None,
    check: Callable[[ServerConfig], None] | None = None,
) -> Callable[[], Outcome]:
    """Make the function that reads the configuration again and applies it to a node and its log.

    :param flags: the command-line settings with which the program was started. The environment is also unchanged.
    :param log: the log to reconfigure; ``None`` if Pico does not control the log, as under twistd.
    :param check: called with the new configuration before it is applied. If it raises
        :class:`~pico.errors.NeedsRestart`, because only a new process can use the configuration, the returned function
        raises that error too.
    """

    from pico.node.tokens.audit import log_reload  # agents do not need it

    def reload() -> Outcome:
        try:
            sources = gather(flags)
            loaded = sources.load(ServerConfig)
            check_not_emptied(sources, loaded.config, protection_of(reloader.config))
            if check is not None:
                check(loaded.config)
            applied = reloader.apply(fit_to_file_limit(loaded.config, reloader.config))
        except (ConfigError, StateUnavailable) as error:
            if check is not None and isinstance(error, NeedsRestart):
                raise
            reloader.successful = False
            text = f"configuration not reloaded, nothing has changed: {'; '.join(str(error).splitlines())}"
            _log.error("{text}", text=text)
            return Outcome(False, text)
        reloader.successful = True
        if log is not None:
            settings = loaded.config.log
            log.configure(settings.level, settings.subsystems, settings.repeat_limit)
        for warning in loaded.warnings:
            _log.warn("{warning}", warning=warning)
        log_reload(applied.changed)
        text = f"changed: {', '.join(applied.changed)}" if applied.changed else "no setting has changed"
        if not sources.path and not applied.changed:
            text += "; the node has no configuration file, so restart it with --config.path to use one"
        if reloader.waits:
            text += "; it applies only once the keys of its issuers are fetched, so check the node's log"
        if applied.needs_restart and check is None:
            advice = f"restart the node to apply changes of {', '.join(applied.needs_restart)}"
            _log.warn("{advice}", advice=advice)
            text += f"; {advice}"
        return Outcome(True, f"configuration reloaded; {text}")

    return reload


def accept_reloads(reload: Callable[[], Outcome], reactor: Reactor) -> None:
    """Reload on SIGHUP and for ``pico reload``.

    If the signal means that the terminal was closed, stop instead, unless ``nohup`` forbids it.
    """
    stops = signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN and has_terminal()

    def handle(number: int, frame: object) -> None:
        if stops and not has_terminal():
            # The shell may send the signal, too.
            signal.signal(signal.SIGHUP, signal.SIG_IGN)
            signal.raise_signal(signal.SIGTERM)
        else:
            reactor.callFromThread(reload)

    signal.signal(signal.SIGHUP, handle)
    listen_for_reloads(NAME, reload, reactor)


@click.command("reload", cls=Command)
@argument(
    "process", metavar="[PID]", type=int, required=False, explanation="Process ID of a node or agent. [default: all]"
)
@option("--agent", is_flag=True, help="Reload agents that were started with a file, instead of nodes. Needs Linux.")
def reload(process: int | None, agent: bool) -> None:
    """Reload the configuration of the nodes or agents on this machine, and report whether it was applied.

    If a node has the setting "workers: 1", a reload also switches it to a newly installed version of Pico, without
    closing any connection.

    If a configuration has an error, nothing changes, and the exit status is 1. Run this command as root, or as the user
    who runs the node or agent.

    \b
    Examples:
      pico reload
      pico reload --agent
    """
    if agent and sys.platform != "linux":
        raise PicoError("only agents on Linux can be reloaded; restart the agent")
    name, kind = (AGENT_NAME, "agent") if agent else (NAME, "node")
    processes = _processes(name) if process is None else [process]
    outcomes = name_processes({each: outcome for each in processes if (outcome := ask(each, name, kind)) is not None})
    if not outcomes:
        raise PicoError(_explain_nothing_found(process, agent))
    for outcome in outcomes:
        if outcome.applied:
            click.echo(outcome.text)
    problems = [outcome.text for outcome in outcomes if not outcome.applied]
    if problems:
        raise PicoError("\n".join(problems))


def _explain_nothing_found(process: int | None, agent: bool) -> str:
    if process is None:
        if agent:
            return "no agent of this user runs with a configuration file on this machine; for others, use sudo"
        advice = "; for agents, add --agent" if _processes(AGENT_NAME) else ""
        return f"no node of this user runs on this machine; for others, use sudo{advice}"
    if Path("/proc/self").exists() and not Path(f"/proc/{process}").exists():
        kind = "agents" if agent else "nodes"
        return f"this user sees no process {process}; leave out the ID to reload all {kind}, or use sudo"
    if agent:
        return f"process {process} is not an agent with a configuration file, or an older one; restart it instead"
    # No signal is sent, because other programs, agents among them, end at SIGHUP.
    return f"process {process} is not a node, or an older one; if it is an agent, restart it, or add --agent"


def name_processes(outcomes: Mapping[int, Outcome]) -> Sequence[Outcome]:
    """Prefix each outcome with its process ID, if there are several processes."""
    if len(outcomes) < 2:
        return list(outcomes.values())
    return [Outcome(each.applied, f"process {number}: {each.text}") for number, each in outcomes.items()]


def _processes(name: str) -> Sequence[int]:
    """Return the IDs of the processes that this user may control, and whose reload socket begins with ``name``."""
    try:
        sockets = Path("/proc/net/unix").read_text(encoding="utf-8", errors="replace")
    except OSError:
        raise PicoError("name the process ID of the node; this system does not list them") from None
    found = {int(number) for number in re.findall(rf"@{name}([0-9]+)$", sockets, re.MULTILINE)}
    return sorted(process for process in found if os.geteuid() in (0, _user_of(process)))


def _user_of(process: int) -> int | None:
    try:
        return os.stat(f"/proc/{process}").st_uid
    except OSError:
        return None


def ask(process: int, name: str = NAME, kind: str = "node") -> Outcome | None:
    """Ask the node or agent with this process ID to reload, and return the outcome.

    :return: ``None`` if the process has no such socket. Any program could listen on the socket's name, so a socket that
        belongs to another process is not read.
    """
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(_TIMEOUT)
        try:
            connection.connect(f"\0{name}{process}")
            if peer_of(connection)[0] != process:
                return None
            answer = b"".join(iter(lambda: connection.recv(65536), b""))
        except ConnectionRefusedError:
            return None
        except OSError as error:
            return Outcome(False, f"the {kind} with the process ID {process} does not answer: {error}")
    if not answer:
        return Outcome(False, f"the {kind} with the process ID {process} belongs to another user; use sudo")
    return Outcome(**json.loads(answer))
