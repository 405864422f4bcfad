"""The commands of ``pico service`` for the installations that a fleet's install command creates."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from pico.cli.command import Command, argument, option
from pico.cli.options import TreeCommand, settings_in, warn
from pico.config.agent import AgentConfig
from pico.config.doubts import doubt_target
from pico.config.targets import overlap, parse_target, without_scheme
from pico.config.text import format_duration, parse_duration
from pico.errors import ConfigError, PicoError
from pico.installer.systemd import Manager, has_systemd
from pico.installer.units import UNIT_NAMES
from pico.runtime.terminal import printable

if TYPE_CHECKING:
    from pico.agent.managed.owner import OwnerStatus
    from pico.installer.fleets import FleetInstallation

#: Seconds for which a command waits until the agent has applied a change, and until a new agent has connected.
_APPLY_TIMEOUT: Final = 5.0
_CONNECT_TIMEOUT: Final = 20.0


def installations_meant() -> Sequence[FleetInstallation]:
    """Return the installation whose own command this is, or else all installations."""
    from pico.installer.fleets import find_installations, own_installation

    if (own := own_installation()) is not None:
        return [own]
    return find_installations()


def choose(words: str) -> FleetInstallation | None:
    """Return the installation that a command is meant for; ``None`` if there is none.

    :param words: the arguments of ``pico service``, for messages.
    :raises click.UsageError: there are several agents.
    """
    from pico.installer.fleets import own_installation

    found = installations_meant()
    choices = [f"{each.command} service {words}" for each in found]
    if found and own_installation() is None and _has_other_agent():
        choices.append("for the service pico-agent, see 'pico service --help'; its commands take the argument agent")
    if len(choices) > 1:
        raise click.UsageError("this machine has several agents; run the command of one: " + "; or ".join(choices))
    for each in found:
        each.require_rights(f"service {words}")
    return next(iter(found), None)


def _has_other_agent() -> bool:
    if sys.platform == "win32":
        from pico.installer.windows import read_service

        return read_service() is not None
    return any(Manager(is_system).has(UNIT_NAMES["agent"]) for is_system in (False, True))


def _wait_for(
    installation: FleetInstallation, condition: Callable[[OwnerStatus], bool], seconds: float
) -> OwnerStatus | None:
    """Return the agent's status as soon as it meets a condition, or its last status after some time."""
    deadline = time.monotonic() + seconds
    while ((status := installation.status()) is None or not condition(status)) and time.monotonic() < deadline:
        time.sleep(0.1)
    return status


def _check_target(ctx: click.Context, _: click.Parameter, text: str) -> str:
    text = without_scheme(text)
    try:
        if not ctx.resilient_parsing:
            parse_target(text)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None
    return text


_target = argument(
    "target", callback=_check_target, explanation="A host, an address or a network, each with optional ports."
)


def _to_change(words: str) -> FleetInstallation:
    if (installation := choose(words)) is None:
        raise PicoError(
            "no agent was installed here with the command from 'pico fleet invite'; for another service, or one from "
            "version 0.3.0, name all targets: pico service install agent managed --target ..."
        )
    return installation


def _confirm(installation: FleetInstallation, text: str, is_applied: Callable[[OwnerStatus], bool]) -> None:
    status = _wait_for(installation, is_applied, _APPLY_TIMEOUT)
    if status is not None and not is_applied(status):
        raise PicoError(
            f"the change is saved, but the agent has not applied it; run: {installation.command} service restart"
        )
    click.echo(text)
    if status is None:
        warn(["the change is saved, but the agent reports no status; it is not running, or its disk is full"])


def _allowed(status: OwnerStatus) -> list[str]:
    return [*status.targets, *(each.target for each in status.timed_targets)]


@click.command("allow", cls=Command)
@_target
@option("--for", "duration", metavar="DURATION", help="End the target after this time, such as 2h. [default: never]")
def allow(target: str, duration: str | None) -> None:
    """Let your fleet's operator reach one more target. Other connections stay open.

    The command applies to an agent that was installed with the command from pico fleet invite.

    \b
    Examples:
      sudo pico service allow 10.0.5.0/24:5432
      sudo pico service allow 10.0.5.2:22 --for 2h
    """
    from pico.installer.fleets import local_time
    from pico.wire.check_in import MAX_TARGET_DURATION

    try:
        seconds = 0.0 if duration is None else parse_duration(duration)
        if duration is not None and not 1 <= seconds <= MAX_TARGET_DURATION:
            raise ValueError(f"{duration!r} must be from 1s to {MAX_TARGET_DURATION // 86_400}d, as in 2h")
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--for") from None
    if doubt := doubt_target(target):
        warn([doubt])
    command = f"allow {target}"
    if seconds:
        command += f" --for {format_duration(seconds)}"
    installation = _to_change(command)
    approval, others = installation.allow(target, seconds)
    if approval is None:
        _confirm(installation, f"allowed {target}", lambda now: parse_target(target) in map(parse_target, now.targets))
        return
    _confirm(
        installation,
        f"allowed {target} until {local_time(approval.end)}",
        lambda now: time.time() >= approval.end or approval.id in (each.id for each in now.timed_targets),
    )
    warn(f"{each} also covers some or all of it, and stays" for each in others if overlap(each, target))


@click.command("disallow", cls=Command)
@_target
def disallow(target: str) -> None:
    """Remove one target, and close its connections. Other connections stay open.

    \b
    Example:
      sudo pico service disallow 10.0.5.0/24:5432
    """
    installation = _to_change(f"disallow {target}")
    others = installation.disallow(target)
    _confirm(installation, f"disallowed {target}", lambda now: {*_allowed(now)} <= {*others})
    warn(f"{each} also covers some or all of it, and stays" for each in others if overlap(each, target))


# The line's script calls the next two commands, and the service calls the third.


@click.command("prepare", cls=TreeCommand, tree=AgentConfig, hidden=True)
@option("--replace", is_flag=True, help="Join as a new agent, although this machine is a member.")
def prepare(replace: bool, **values: object) -> None:
    """Join with the invitation on standard input, and print the folder in which the program belongs."""
    from pico.config.keys import keys_of
    from pico.config.load import load
    from pico.installer import setup
    from pico.wire.fleet import MAX_SIZE, InvitationText

    flags = settings_in(values)
    if unusable := flags.keys() - ({leaf.dotted for leaf in keys_of(AgentConfig).leaves} - {"ttl", "start_timeout"}):
        raise click.UsageError(f"an install command cannot set {', '.join(sorted(unusable))}; remove that flag")
    try:
        invitation = InvitationText.parse(sys.stdin.buffer.read(4 * MAX_SIZE).decode("ascii", "ignore"))
    except ValueError as error:
        raise ConfigError(str(error)) from None
    config = load(AgentConfig, flags=flags).config
    click.echo(setup.prepare(invitation, config, flags, replace, lambda text: warn([text])))


@click.command("activate", cls=Command, hidden=True)
@argument("folder", explanation="What pico service prepare has printed.")
def activate(folder: str) -> None:
    """Start the service of an installation, and say whether it connects."""
    from pico.agent.managed.owner import read_approvals, read_settings
    from pico.installer import setup
    from pico.installer.fleets import find_installations, status_lines
    from pico.installer.install import InvokingUser, start_at_boot

    installation = next((each for each in find_installations() if each.folder == Path(folder)), None)
    if installation is None:
        _restart_shared_service(folder)
        return
    setup.activate(installation)
    config = read_settings(installation.folder)[1]
    command = installation.command
    account = f"the account {installation.service}" if installation.is_system else "you, without root's rights"
    click.echo(f"installed in {folder}; the agent runs as {account}")
    updates = "it installs the fleet's signed updates" if config.update_key else "it never updates itself"
    timed = [f"{each.target} for a time" for each in read_approvals(installation.folder) if each.end > time.time()]
    click.echo(f"it may reach {', '.join([*config.targets, *timed]) or 'nothing'}, and {updates}")
    click.echo(f"to see and change that, begin with: {command} service status")
    if sys.platform != "win32" and not has_systemd():
        click.echo(f"not started, because this machine has no systemd; let a supervisor run: {command} service run")
        return
    if not installation.is_system:
        warn(start_at_boot(InvokingUser.find(os.environ)))
    status = _wait_for(installation, lambda now: now.connected, _CONNECT_TIMEOUT)
    click.echo(status_lines(status)[0] if status else f"not connected; for the reason, run: {command} service logs")
    sys.exit(0 if status is not None and status.connected else 1)


def _restart_shared_service(folder: str) -> None:
    """Finish the repair of a service that a line of 0.3.0 has installed."""
    from pico.installer.systemd import is_root

    describe: Callable[[], Mapping[str, object]]
    if sys.platform == "win32":
        from pico.installer import windows

        windows.restart()
        describe = windows.describe
    else:
        manager = Manager(is_root())
        unit = UNIT_NAMES["agent"]
        manager.run("restart", unit)
        describe = lambda: manager.describe(unit)  # noqa: E731
    click.echo(f"repaired the program in {folder}; the service pico-agent keeps its account and its limits")
    deadline = time.monotonic() + _CONNECT_TIMEOUT
    while "not connected" in (text := str(describe()["status"]) or "not connected") and time.monotonic() < deadline:
        time.sleep(0.5)
    click.echo(printable(text))
    sys.exit(int("not connected" in text))


@click.command("run", cls=Command)
def run() -> None:
    """Run the agent that the install command has set up, with its account and settings, on a machine without systemd.

    \b
    Example:
      sudo pico service run
    """
    from pico.installer.fleets import own_installation
    from pico.installer.install import NETWORK

    installation = own_installation() or _to_change("run")
    if sys.platform == "win32":
        from pico.installer.windows_host import HostPlan, serve

        plan = HostPlan(
            installation.agent_arguments, "", installation.environment(installation.record().environment), True
        )
        try:
            serve(installation.service, plan)
        except OSError:
            raise PicoError("only Windows runs this command; use: pico service restart") from None
        return
    if not os.access(installation.state, os.W_OK):
        installation.require_rights("service run")
    command = [str(installation.folder / "python"), "-P", "-m", "pico", *installation.agent_arguments]
    network = installation.record().environment
    if installation.account() is None:
        own = {
            name: value for name, value in os.environ.items() if not name.startswith("PICO_") and name not in NETWORK
        }
        os.execve(command[0], command, {**own, **installation.environment(network)})
    agent = subprocess.Popen(command, stdin=subprocess.DEVNULL, **installation.as_account(network))
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:  # nohup ignores SIGHUP
            signal.signal(number, lambda received, _: agent.send_signal(received))
    sys.exit(agent.wait())
