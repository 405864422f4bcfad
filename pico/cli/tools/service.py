"""The command ``pico service``, which runs the agent or the node as a service of systemd or Windows."""

from __future__ import annotations

import json
import os
import re
import shlex
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import click

from pico.base.standalone import RUNTIME
from pico.cli.command import Command, Group, argument, option, output_flag
from pico.cli.options import FILE_FLAGS, warn
from pico.cli.tools import service_fleet
from pico.config.addresses import without_secrets
from pico.config.agent import AgentConfig
from pico.config.directories import AGENT_FILE, configuration_directory, state_directory
from pico.config.keys import FILE_LEAVES, FORWARD, PROFILE
from pico.errors import PicoError
from pico.installer.systemd import Manager, has_systemd, is_root, require_systemd
from pico.installer.units import BACKUP_SERVICE, UNIT_NAMES, InstalledService, ServiceCommand
from pico.runtime.terminal import printable

if TYPE_CHECKING:
    from pico.installer.fleets import FleetInstallation
    from pico.installer.install import InvokingUser

_which = argument(
    "program",
    metavar="[agent|server|forward|backup]",
    required=False,
    type=click.Choice([*UNIT_NAMES, "backup"]),
    explanation="The service from pico service install to use, if there are several services.",
)


@click.group("service", cls=Group)
def service() -> None:
    """Run an agent, a node or pico forward as a service that starts at boot, with systemd or on Windows.

    \b
    Example:
      pico service install agent http shop 3000
    """


for _command in (
    service_fleet.allow,
    service_fleet.disallow,
    service_fleet.run,
    service_fleet.prepare,
    service_fleet.activate,
):
    service.add_command(_command)


@service.command("install", cls=Command, context_settings={"allow_interspersed_args": False})
@argument(
    "arguments",
    metavar="[agent|server|forward|backup ARGS...]",
    nargs=-1,
    type=click.UNPROCESSED,
    explanation=f"The command to run, as typed after pico. [default: the agent with your {AGENT_FILE}]",
)
@option(*FILE_FLAGS, "file", metavar="FILE", default="", help="Run the program that this file configures.")
@option(
    "--user", metavar="NAME", default="", help="Account of a system service. [default: its present account, or you]"
)
def install(arguments: Sequence[str], file: str, user: str) -> None:
    """Install and start a service that runs as you, with your identity from pico join, saved login and state.

    With sudo, this installs a system service, and otherwise a user service. On Windows, run it as an
    administrator; the service gets an account of its own there. Run the command again to change the service.
    It keeps its account and its proxy variables, unless you name others.

    A node keeps its other settings too. With --domain, they are written to /etc/pico/pico.yaml, beside a new secret.
    With --from FILE, the node is unpacked as by pico restore, whose flags --keep-database and --replace apply.
    So do --database and --password-file. For daily backups of the node, see pico service install backup --help.

    \b
    Examples:
      pico service install -c agent.yaml
      pico service install agent http shop 3000 --password-file shop.password
      sudo pico service install server --domain example.com
      sudo pico service install server --from pico.backup
      sudo pico service install backup /var/backups/pico --encrypt-to age1...
      pico service install forward gateway
    """
    if arguments and arguments[0] == "backup":
        _install_backup(arguments[1:], has_flags=bool(file or user))
        return
    if arguments and (file or arguments[0] not in UNIT_NAMES):
        raise click.UsageError("write either -c FILE, or a command that begins with agent, server or forward")
    from pico.cli.tools.service_command import examine
    from pico.installer.install import install as install_service
    from pico.installer.install import make_plan, start_at_boot, warnings_about

    if user and not is_root():
        raise click.UsageError("--user is for a system service of systemd; run this command with sudo")
    if sys.platform == "win32":
        _install_on_windows(arguments, file)
        return
    manager = Manager(is_system=is_root())
    if not arguments or list(arguments) == ["agent"]:
        require_systemd()
        caller, own, _ = _account_for("agent", user, manager)
        arguments = _arguments_for(file or os.path.join(caller.configuration_directory(own), AGENT_FILE))
    caller, own, former = _account_for(arguments[0], user, manager)
    if arguments[0] == "server":
        _install_server(arguments, caller, own, former, manager)
        return
    command = examine(arguments, click.get_current_context().find_root(), caller.environment(own))
    require_systemd()
    _refuse_variables()
    _refuse_losses(former, command, caller.environment(own))
    plan = make_plan(command, caller, manager, own)
    is_joined = command.identity or plan.passed_identity or former
    if "targets" in command.flags and not is_joined and service_fleet.installations_meant():
        raise PicoError(
            "this machine's agent came from an install command; change its targets with: pico service allow"
        )
    text = install_service(plan, manager)
    click.echo(f"wrote {manager.directory / plan.unit}:\n")
    click.echo("".join(f"  {line}".rstrip() + "\n" for line in text.splitlines()))
    click.echo(f"{plan.unit} runs as {caller.name}; see 'pico service status' and 'pico service logs'")
    warn(warnings_about(plan))
    if not manager.is_system:
        warn(start_at_boot(caller))


def _install_backup(arguments: Sequence[str], *, has_flags: bool) -> None:
    if has_flags:
        raise click.UsageError("write all flags after backup; see: pico service install backup --help")
    if sys.platform == "win32":
        require_systemd()
    from pico.cli.tools.service_backup import install_backup

    with install_backup.make_context("install backup", list(arguments), click.get_current_context().parent) as context:
        _refuse_variables()
        install_backup.invoke(context)


def _install_server(
    arguments: Sequence[str],
    caller: InvokingUser,
    own: Mapping[str, str],
    former: InstalledService | None,
    manager: Manager,
) -> None:
    from pico.cli.tools.service_command import examine
    from pico.cli.tools.service_server import ServerFiles
    from pico.installer.install import install as install_service
    from pico.installer.install import make_plan, start_at_boot, warnings_about

    root = click.get_current_context().find_root()
    if not has_systemd() and "--from" not in arguments:
        examine(arguments, root, caller.environment(own))  # A mistake in the command is the more useful error.
    require_systemd()
    _refuse_variables()
    files = ServerFiles(caller, own, former, manager)
    arguments = files.prepare(arguments)
    try:
        plan = make_plan(examine(arguments, root, caller.environment(own)), caller, manager, own)
        install_service(plan, manager, files.undo)
    except PicoError:
        files.undo()
        raise
    click.echo(f"{plan.unit} runs as {caller.name}; see 'pico service status' and 'pico service logs'")
    for note in files.notes:
        click.echo(printable(note))
    warn(warnings_about(plan))
    if not manager.is_system:
        warn(start_at_boot(caller))


def _account_for(
    program: str, user: str, manager: Manager
) -> tuple[InvokingUser, Mapping[str, str], InstalledService | None]:
    """Return the account of a service, the variables from which it inherits, and the service that it replaces."""
    from pico.installer.install import NETWORK, InvokingUser, network_variables, read_service

    caller = InvokingUser.find(os.environ)
    former = read_service(UNIT_NAMES[program], manager)
    own: Mapping[str, str] = os.environ
    if (name := user or (former.user if former else "")) not in ("", caller.name):
        # The caller's variables would lead to the caller's files.
        caller = InvokingUser.find({}, name)
        own = former.environment if former and former.user == name else {}
    others = {name: value for name, value in own.items() if name not in NETWORK}
    return caller, {**others, **network_variables(os.environ, former.environment if former else {})}, former


def _refuse_losses(former: InstalledService | None, command: ServiceCommand, environment: Mapping[str, str]) -> None:
    """Refuse a command that would silently take an agent's update keys or its proxy setting away."""
    from pico.cli.tools.service_command import examine

    if former is None:
        return
    try:
        before = examine(former.arguments, click.get_current_context().find_root(), environment)
    except (click.ClickException, PicoError, ValueError):
        return  # That service cannot start any more.
    for had, has, what, setting, flag in (
        (before.updates, command.updates, "update keys", "update_key", "--update-key"),
        (before.has_proxy, command.has_proxy, "proxy", "connect.proxy_url", "--connect.proxy-url"),
    ):
        if had and not has and setting not in command.flags:
            raise PicoError(
                f"the service would lose its {what}, so nothing was changed; set {setting} again, or add {flag}= to "
                f"remove that setting. The service runs: pico {shlex.join(map(without_secrets, former.arguments))}"
            )


if sys.platform == "win32":
    from pico.base.windows_files import SERVICE, service_directory
    from pico.installer import windows
    from pico.installer.windows_host import serve

    def _install_on_windows(arguments: Sequence[str], file: str) -> None:
        from pico.cli.tools.service_command import examine

        if list(arguments) in ([], ["agent"], ["agent", "start"]):
            default = os.path.join(configuration_directory(os.environ, os.path.exists), AGENT_FILE)
            arguments = _arguments_for(file or default)
        _refuse_variables()
        command = examine(arguments, click.get_current_context().find_root(), os.environ)
        _refuse_losses(windows.read_service(), command, os.environ)
        windows.install(command)
        click.echo(f"the service runs as {windows.ACCOUNT}; see 'pico service status' and 'pico service logs'")

    @service.command("host", cls=Command, hidden=True)
    def host() -> None:
        """Run the installed service. Windows calls this command."""
        try:
            serve()
        except OSError:
            raise PicoError("only Windows runs this command; see: pico service install --help") from None


def _arguments_for(file: str) -> Sequence[str]:
    """Return the arguments that run the program which a file configures."""
    from pico.runtime.sources import gather

    if not os.path.exists(file):
        raise PicoError(f"there is no {file}; create it, or name a command: pico service install agent http shop 3000")
    program = gather({FILE_LEAVES[0].dotted: file}, {}).detect_program()
    if program is FORWARD:
        start = ["forward", "start"]
    elif program.tree is AgentConfig:
        start = ["agent", "start"]
    else:
        start = ["server"]
    return [*start, FILE_LEAVES[0].flag, os.path.abspath(file)]


def _refuse_variables() -> None:
    """Refuse settings in the environment, because the service would silently run without them."""
    names = sorted(name for name in os.environ if name.startswith("PICO_") and name != PROFILE.variable)
    if names:
        raise PicoError(f"the service would not get {', '.join(names)}; use flags or a file instead, and unset these")


def _installed(program: str | None) -> Sequence[tuple[str, Manager]]:
    """Return the installed units, each with its service manager.

    :raises PicoError: there is none.
    """
    require_systemd()
    units = [UNIT_NAMES.get(program, BACKUP_SERVICE)] if program else UNIT_NAMES.values()
    found = [(unit, manager) for manager in (Manager(False), Manager(True)) for unit in units if manager.has(unit)]
    if not found:
        raise PicoError("no such service is installed for this user or system; see: pico service install --help")
    return found


def _only_one(program: str | None) -> tuple[str, Manager]:
    found = _installed(program)
    if len({unit for unit, _ in found}) > 1:
        raise click.UsageError("several services are installed; add agent, server or forward")
    return found[0]


def _unit_of(installation: FleetInstallation) -> tuple[str, Manager]:
    if not has_systemd():
        raise PicoError(
            f"this machine has no systemd; use the supervisor that runs: {installation.command} service run"
        )
    return installation.unit, installation.manager


def _one_to_change(program: str | None) -> tuple[str, Manager]:
    unit, manager = _only_one(program)
    if manager.is_system and not is_root():
        raise PicoError(f"{unit} is a system service; run this command with sudo")
    return unit, manager


@service.command("status", cls=Command)
@_which
@output_flag(["text", "json"], "Output format.")
def status(program: str | None, output: str) -> None:
    """Show whether the installed services run. The exit status is 1 if a service is not running.

    For an agent from a fleet's install command, this also shows what is allowed, what is open, and which requests wait
    for you. The exit status is then also 1 if the agent is not connected.

    \b
    Example:
      pico service status
    """
    import msgspec

    from pico.installer.fleets import allow_commands, describe_unit, own_installation, status_lines

    installations = [] if program else service_fleet.installations_meant()
    others: Sequence[Mapping[str, object]] = []
    if not installations:
        others = _describe(program)
    elif own_installation() is None:
        with suppress(PicoError):  # There is no other service.
            others = _describe(None)
    records = [*others]
    lines = [*map(_one_line, others)]
    for each in installations:
        record = describe_unit(each)
        told = each.status() if record["state"] == "active" else None
        # Without root's rights, there is only the line that the agent has given to systemd.
        connected = record["state"] == "active" and bool(re.search("(?<!not )connected to", str(record["status"])))
        records.append({**record, "connected": connected, **(msgspec.to_builtins(told) if told else {})})
        own = status_lines(told) if told else [_one_line(record)]
        if told:
            agreements = allow_commands(told, time.time())
            own += [f"to agree, run: {each.command} {command}" for command in agreements.values()]
        if record["state"] != "active":
            own.append(f"the agent is not running; for the reason, run: {each.command} service logs")
        is_alone = len(installations) + len(others) == 1
        lines += own if is_alone else [f"{each.command}:", *(f"  {line}" for line in own)]
    click.echo(json.dumps(records, indent=2) if output == "json" else "\n".join(lines))
    sys.exit(0 if all(each["state"] == "active" and each.get("connected", True) for each in records) else 1)


def _describe(program: str | None) -> Sequence[Mapping[str, object]]:
    if sys.platform == "win32":
        return [windows.describe()]
    from pico.installer.backup_timer import describe_timer

    services = [manager.describe(unit) for unit, manager in _installed(program) if unit != BACKUP_SERVICE]
    managers = (Manager(False), Manager(True)) if program in (None, "backup") else ()
    return [*services, *(describe_timer(each) for each in managers if each.has(BACKUP_SERVICE))]


def _one_line(record: Mapping[str, object]) -> str:
    return printable(f"{record['unit']}: {record['state']}{': ' if record['status'] else ''}{record['status']}")


@service.command("logs", cls=Command)
@_which
@option("-f", "--follow", is_flag=True, help="Keep printing new lines.")
@option("-n", "--lines", type=click.IntRange(min=0), default=50, show_default=True, help="Number of lines to print.")
def logs(program: str | None, follow: bool, lines: int) -> None:
    """Print the log of a service.

    \b
    Example:
      pico service logs --follow
    """
    chosen = None if program else service_fleet.choose("logs")
    if sys.platform == "win32":
        for text in windows.read_log(lines, chosen.service if chosen else SERVICE, follow=follow):
            click.echo(text, nl=False)
        return
    unit, manager = _unit_of(chosen) if chosen else _only_one(program)
    command = [*manager.journal(unit), f"--lines={lines}", *(["--follow"] if follow else [])]
    try:
        os.execvp(command[0], command)
    except OSError as error:
        raise PicoError(f"cannot run {command[0]}: {error.strerror}") from None


@service.command("restart", cls=Command)
@_which
def restart(program: str | None) -> None:
    """Restart a service, to apply the changes that pico reload cannot apply.

    Requests in progress can finish, but an agent from an install command waits only two seconds for them.

    \b
    Example:
      pico service restart
    """
    chosen = None if program else service_fleet.choose("restart")
    if sys.platform == "win32":
        windows.restart(chosen.service if chosen else SERVICE)
        click.echo("restarted the service")
        return
    unit, manager = _unit_of(chosen) if chosen else _one_to_change(program)
    try:
        manager.run("restart", unit)
    except PicoError as error:
        logs = f"pico service logs {program or ''}".strip()
        raise PicoError(f"{str(error).removesuffix('.')}; see '{logs}'") from None
    click.echo(f"restarted {unit}")


@service.command("uninstall", cls=Command)
@_which
def uninstall(program: str | None) -> None:
    """Stop a service and remove it. An agent's connections end within seconds.

    After pico service install, the configuration, the saved login and the state stay. An agent from a fleet's
    install command is removed completely, with its program, identity, limits and account.

    \b
    Example:
      pico service uninstall
    """
    if program == "backup":
        from pico.cli.tools.service_backup import uninstall_backup

        uninstall_backup()
        return
    if not program and (chosen := service_fleet.choose("uninstall")) is not None:
        from pico.installer.setup import remove

        remove(chosen, lambda text: warn([text]))
        click.echo(
            f"removed {chosen.service} with its identity and its limits; to return, ask for a new install command"
        )
        return
    if sys.platform == "win32":
        windows.uninstall()
        click.echo("removed the service; the configuration and the state are kept")
        _explain_removal(os.environ, str(service_directory()))
        return
    unit, manager = _one_to_change(program)
    from pico.cli.tools.service_server import explain_remains
    from pico.installer.install import InvokingUser, read_service
    from pico.installer.install import uninstall as uninstall_service

    remains: Sequence[str] = ()
    with suppress(PicoError):  # A unit that was changed by hand can be removed too.
        if unit == UNIT_NAMES["server"] and (node := read_service(unit, manager)) is not None:
            remains = explain_remains(node)

    uninstall_service(unit, manager)
    click.echo(f"removed {manager.directory / unit}; the configuration and the state are kept")
    for line in remains:
        click.echo(printable(line))
    if unit == UNIT_NAMES["server"] and manager.has(BACKUP_SERVICE):
        click.echo("the daily backups go on; to end them, run: pico service uninstall backup")
    if unit == UNIT_NAMES["agent"]:
        _explain_removal(InvokingUser.find(os.environ).environment(os.environ))


def _explain_removal(environment: Mapping[str, str], *others: str) -> None:
    """Say what else belongs to an agent of the standalone program, which no package manager removes.

    :param environment: the variables of the service's user.
    """
    from pico.dialing.settings import identity_path

    if RUNTIME is None:
        return
    folder, name = os.path.split(identity_path(os.environ))
    # The identity has its instructions and the downloaded versions beside it.
    beside = [each for pattern in (f"{name}*", "updates-*") if name for each in sorted(Path(folder).glob(pattern))]
    state = [state_directory(environment, os.path.exists)[0], *map(str, beside), *others]
    links = [RUNTIME.parents[2] / "bin/pico"] if RUNTIME.parent.match("*/lib/pico") else []
    paths = [*map(str, (RUNTIME.parent, *links)), *state, configuration_directory(environment, os.path.exists)]
    click.echo("to remove the program too, with the identity, state and configuration of all its commands, delete:")
    click.echo("\n".join(f"  {path}" for path in dict.fromkeys(paths) if os.path.lexists(path)))
