"""The command ``pico reload``."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

import click

from pico.cli.command import Command, argument, option
from pico.errors import PicoError
from pico.node.parent.reloads import NAME, Outcome
from pico.runtime.reload_socket import AGENT_NAME, agents_of, ask, find_processes
from pico.runtime.terminal import printable

_AS_ROOT = "run this command as an administrator" if sys.platform == "win32" else "use sudo"


@click.command("reload", cls=Command)
@argument(
    "process", metavar="[PID]", type=int, required=False, explanation="Process ID of a node or agent. [default: all]"
)
@option("--agent", is_flag=True, help="Reload agents that were started with a file, instead of nodes.")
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
    name, kind = (AGENT_NAME, "agent") if agent else (NAME, "node")
    if process is None:
        processes = find_processes(name)
    else:
        processes = agents_of(process) if agent else [process]
    outcomes = name_processes({each: outcome for each in processes if (outcome := ask(each, name, kind)) is not None})
    if not outcomes:
        raise PicoError(_explain_nothing_found(process, agent))
    for outcome in outcomes:
        if outcome.applied:
            click.echo(printable(outcome.text))
    problems = [printable(outcome.text) for outcome in outcomes if not outcome.applied]
    if problems:
        raise PicoError("\n".join(problems))


def _explain_nothing_found(process: int | None, agent: bool) -> str:
    if process is None:
        if agent:
            return f"no agent of this user runs with a configuration file on this machine; for others, {_AS_ROOT}"
        advice = "; for agents, add --agent" if find_processes(AGENT_NAME) else ""
        return f"no node of this user runs on this machine; for others, {_AS_ROOT}{advice}"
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
