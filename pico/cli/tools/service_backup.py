"""``pico service install backup`` and ``pico service uninstall backup``."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from pathlib import Path

import click
from msgspec.structs import replace

from pico.base.standalone import lasting_command
from pico.cli.command import argument
from pico.cli.nodes.backup import DEFAULT_KEEP, folder_flags
from pico.cli.nodes.local import LocalCommand, find_node, say
from pico.cli.options import warn
from pico.config.fields import flag_of
from pico.errors import PicoError
from pico.installer.backup_timer import install_timer, uninstall_timer
from pico.installer.install import InvokingUser, check_ownership, start_at_boot
from pico.installer.systemd import Manager, is_root, require_systemd
from pico.installer.units import BACKUP_TIMER, render_backup
from pico.maintenance.backup_folder import find_age
from pico.maintenance.local_node import NodeSetup, explaining_errors


@click.command("backup", cls=LocalCommand)
@argument("folder", metavar="DIR", explanation="The folder for the backups. It is created if it is missing.")
@folder_flags
def install_backup(folder: str, recipients: Sequence[str], keep: str | None, node: NodeSetup) -> None:
    """Make an encrypted backup of this machine's node now, and then every night.

    A timer of systemd runs pico backup --into DIR. Run the command again to change the timer.

    \b
    Example:
      sudo pico service install backup /var/backups/pico --encrypt-to age1...
    """
    if not recipients:
        raise click.UsageError("a backup contains all secrets of the node; run age-keygen, and add --encrypt-to")
    require_systemd()
    age = find_age()
    manager = Manager(is_system=is_root())
    if manager.is_system:
        check_ownership([age], advice="give the file to root, or run this command as the node's user, without sudo")
    path = Path(os.path.abspath(folder))
    keep = keep or DEFAULT_KEEP
    command = [*lasting_command(), "backup", f"--into={path}", f"--keep={keep}"]
    command += [f"--encrypt-to={each}" for each in recipients]
    if not node.is_service:
        named = dict(click.get_current_context().obj)
        if not node.names_state_dir:
            named["state_dir"] = node.state_dir  # The timer may have another default than this command.
        command += [f"{flag_of(tuple(name.split('.')))}={text}" for name, text in named.items()]
    units = render_backup(command, str(path), {"PATH": os.path.dirname(age)}, "root" if manager.is_system else "")
    path.parent.mkdir(parents=True, exist_ok=True)
    for line in install_timer(units, manager).splitlines():
        say(line)
    say(f"{BACKUP_TIMER} writes a backup into {path} every night, and keeps it for {keep}")
    click.echo("copy that folder to another machine regularly, and try a backup there with 'pico restore --check'")
    if not manager.is_system:
        warn(start_at_boot(InvokingUser.find(os.environ)))


def uninstall_backup() -> None:
    """Remove the timer if there is one, and tell the node that it should no longer expect daily backups."""
    managers = [each for each in (Manager(is_system=False), Manager(is_system=True)) if each.has(BACKUP_TIMER)]
    for manager in managers:
        if manager.is_system and not is_root():
            raise PicoError(f"{BACKUP_TIMER} is a system service; run this command with sudo")
        uninstall_timer(manager)
        say(f"removed {manager.directory / BACKUP_TIMER}; the backups are kept")
    try:
        with explaining_errors():
            _end_schedule(find_node({}).state_dir)
    except PicoError as error:
        problem = f"{error}; to end the warnings of another node, set PICO_CONFIG__PATH to its file"
        if not managers:
            raise PicoError(problem) from None
        warn([problem])


def _end_schedule(state_dir: Path) -> None:
    from pico.node.server.backup_record import record_file

    file = record_file(state_dir)
    if file.read() is None:
        raise PicoError(f"no node in {state_dir} knows of a backup")
    file.update(lambda stored: stored and replace(stored, unscheduled=max(int(time.time()), stored.scheduled)))
    click.echo("the nodes no longer expect a backup every day")
