"""The command ``pico service``, which runs the agent or the node as a service of systemd or Windows."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

import click

from pico.base.standalone import RUNTIME
from pico.cli.command import Command, Group, argument, option, output_flag
from pico.cli.options import FILE_FLAGS, warn
from pico.config.agent import AgentConfig
from pico.config.directories import AGENT_FILE, configuration_directory, state_directory
from pico.config.keys import FILE_LEAVES, FORWARD, PROFILE
from pico.errors import PicoError
from pico.tools.service.systemd import Manager, is_root, require_systemd
from pico.tools.service.units import UNIT_NAMES

_which = argument(
    "program",
    metavar="[agent|server]",
    required=False,
    type=click.Choice(list(UNIT_NAMES)),
    explanation="The service to use, if both are installed.",
)


@click.group("service", cls=Group)
def service() -> None:
    """Run the agent or the node of this installation as a service that starts at boot, with systemd or on Windows.

    \b
    Example:
      pico service install agent http shop 3000
    """


@service.command("install", cls=Command, context_settings={"allow_interspersed_args": False})
@argument(
    "arguments",
    metavar="[agent|server ARGS...]",
    nargs=-1,
    type=click.UNPROCESSED,
    explanation=f"The command to run, as typed after pico. [default: the agent with your {AGENT_FILE}]",
)
@option(*FILE_FLAGS, "file", metavar="FILE", default="", help="Run the agent or the node that this file configures.")
def install(arguments: Sequence[str], file: str) -> None:
    """Install and start a service that runs as you, with your identity from pico join, saved login and state.

    With sudo, this installs a system service, and otherwise a user service. On Windows, run it as an
    administrator; the service gets an account of its own there. Run the command again to change the service.

    \b
    Examples:
      pico service install -c agent.yaml
      pico service install agent http shop 3000 --password-file shop.password
      sudo pico service install server --domain example.com
    """
    if arguments and (file or arguments[0] not in UNIT_NAMES):
        raise click.UsageError("write either -c FILE, or a command that begins with agent or server")
    from pico.cli.tools.service_command import examine
    from pico.tools.service.install import InvokingUser, make_plan, start_at_boot, warnings_about
    from pico.tools.service.install import install as install_service

    if sys.platform == "win32":
        _install_on_windows(arguments, file)
        return
    caller, manager = InvokingUser.find(os.environ), Manager(is_system=is_root())
    if not arguments or list(arguments) == ["agent"]:
        require_systemd()
        arguments = _arguments_for(file or os.path.join(caller.configuration_directory(os.environ), AGENT_FILE))
    command = examine(arguments, click.get_current_context().find_root(), caller.environment(os.environ))
    require_systemd()
    _refuse_variables()
    plan = make_plan(command, caller, manager)
    text = install_service(plan, manager)
    click.echo(f"wrote {manager.directory / plan.unit}:\n")
    click.echo("".join(f"  {line}".rstrip() + "\n" for line in text.splitlines()))
    click.echo(f"{plan.unit} runs as {caller.name}; see 'pico service status' and 'pico service logs'")
    warn(warnings_about(plan))
    if not manager.is_system:
        warn(start_at_boot(caller))


if sys.platform == "win32":
    from pico.base.windows_files import service_directory
    from pico.tools.service import windows
    from pico.tools.service.windows_host import serve

    def _install_on_windows(arguments: Sequence[str], file: str) -> None:
        from pico.cli.tools.service_command import examine

        if list(arguments) in ([], ["agent"], ["agent", "start"]):
            default = os.path.join(configuration_directory(os.environ, os.path.exists), AGENT_FILE)
            arguments = _arguments_for(file or default)
        _refuse_variables()
        windows.install(examine(arguments, click.get_current_context().find_root(), os.environ))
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
        raise PicoError(f"{file} configures pico forward, but only an agent or a node can be installed as a service")
    start = ["agent", "start"] if program.tree is AgentConfig else ["server"]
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
    units = [UNIT_NAMES[program]] if program else UNIT_NAMES.values()
    found = [(unit, manager) for manager in (Manager(False), Manager(True)) for unit in units if manager.has(unit)]
    if not found:
        raise PicoError("no such service is installed for this user or system; see: pico service install --help")
    return found


def _only_one(program: str | None) -> tuple[str, Manager]:
    found = _installed(program)
    if len({unit for unit, _ in found}) > 1:
        raise click.UsageError("both services are installed; add agent or server")
    return found[0]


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

    \b
    Example:
      pico service status
    """
    if sys.platform == "win32":
        records = [windows.describe()]
    else:
        records = [manager.describe(unit) for unit, manager in _installed(program)]
    if output == "json":
        click.echo(json.dumps(records, indent=2))
    else:
        for each in records:
            click.echo(f"{each['unit']}: {each['state']}{': ' if each['status'] else ''}{each['status']}")
    sys.exit(0 if all(each["state"] == "active" for each in records) else 1)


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
    if sys.platform == "win32":
        for text in windows.read_log(lines, follow=follow):
            click.echo(text, nl=False)
        return
    unit, manager = _only_one(program)
    command = [*manager.journal(unit), f"--lines={lines}", *(["--follow"] if follow else [])]
    try:
        os.execvp(command[0], command)
    except OSError as error:
        raise PicoError(f"cannot run {command[0]}: {error.strerror}") from None


@service.command("restart", cls=Command)
@_which
def restart(program: str | None) -> None:
    """Restart a service, to apply the changes that pico reload cannot apply. Requests in progress can finish.

    \b
    Example:
      pico service restart
    """
    if sys.platform == "win32":
        windows.restart()
        click.echo("restarted the service")
        return
    unit, manager = _one_to_change(program)
    try:
        manager.run("restart", unit)
    except PicoError as error:
        raise PicoError(f"{str(error).removesuffix('.')}; see 'pico service logs'") from None
    click.echo(f"restarted {unit}")


@service.command("uninstall", cls=Command)
@_which
def uninstall(program: str | None) -> None:
    """Stop a service and remove it. The configuration, the saved login and the state stay.

    \b
    Example:
      pico service uninstall
    """
    if sys.platform == "win32":
        windows.uninstall()
        click.echo("removed the service; the configuration and the state are kept")
        _explain_removal(os.environ, str(service_directory()))
        return
    unit, manager = _one_to_change(program)
    from pico.tools.service.install import InvokingUser
    from pico.tools.service.install import uninstall as uninstall_service

    uninstall_service(unit, manager)
    click.echo(f"removed {manager.directory / unit}; the configuration and the state are kept")
    if unit == UNIT_NAMES["agent"]:
        _explain_removal(InvokingUser.find(os.environ).environment(os.environ))


def _explain_removal(environment: Mapping[str, str], *others: str) -> None:
    """Say what else belongs to an agent of the standalone program, which no package manager removes.

    :param environment: the variables of the service's user.
    """
    from pico.agent.connect.settings import identity_path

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
