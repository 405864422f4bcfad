"""The commands ``pico backup`` and ``pico restore``."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import IO, TYPE_CHECKING

import click

from pico.cli.command import Command, Decorated, argument, option
from pico.cli.nodes.local import LocalCommand, load_node, secret_output
from pico.cli.options import warn
from pico.config.directories import configuration_directory, state_directory
from pico.config.text import format_time
from pico.errors import PicoError
from pico.installer.systemd import is_root
from pico.maintenance.local_node import CONFIG_FILE, SYSTEM_DIRECTORY, NodeSetup, explaining_errors, rewrite
from pico.maintenance.settings_file import with_setting
from pico.runtime.terminal import printable

if TYPE_CHECKING:
    from pico.maintenance.restore import Restore

#: Where an archive from a pipe is kept while it is checked. Unlike /tmp, this is rarely in memory.
_SPOOL = "/var/tmp"


@click.command("backup", cls=LocalCommand)
@argument("file", metavar="FILE", explanation="The archive to write, or - for standard output.")
def backup(file: str, node: NodeSetup) -> None:
    """Write everything that rebuilds this node into one file, while the node runs.

    The archive has the configuration and the files that it names, the state, the fleet's database and the releases. It
    contains all secrets of the node, so encrypt it, and keep it on another machine. The second example replaces the
    previous backup only if both programs have succeeded.

    \b
    Examples:
      sudo pico backup pico.backup
      bash -o pipefail -c 'sudo pico backup - | age -r age1... > new.age' \\
        && mv new.age pico.backup.age
    """
    from pico.maintenance.backup import Archiver

    if sys.platform != "win32":
        os.nice(10)  # Traffic comes first.
    archiver = Archiver(node)
    try:
        with secret_output(file) as output:
            archiver.write_backup(output)
    except OSError as error:
        # The snapshot of the database goes to the state directory.
        error.filename = error.filename or f"{file} or {node.state_dir}"
        raise
    warn(map(printable, archiver.warnings))
    if file != "-":
        click.echo(printable(f"wrote {file}; it contains the node's secrets, so encrypt it and keep it elsewhere"))


def restore_flags(command: Decorated) -> Decorated:
    """Add the flags that say what happens to a PostgreSQL database that has records."""
    keep = option("--keep-database", is_flag=True, help="Use the records that the cluster's database has now.")
    replace = option("--replace", is_flag=True, help="Overwrite these records with those of the backup.")
    return keep(replace(command))


@click.command("restore", cls=Command)
@argument("file", metavar="FILE", explanation="An archive from pico backup or pico cluster invite, or - for a pipe.")
@option("--config-dir", metavar="DIR", help="Where to put the configuration. [default: /etc/pico for root]")
@option("--state-dir", metavar="DIR", help="Where to put the state. [default: that of pico server]")
@restore_flags
def restore(file: str, config_dir: str | None, state_dir: str | None, keep_database: bool, replace: bool) -> None:
    """Unpack a node's archive on an empty machine or volume.

    A damaged archive is refused before anything is written. To run the node as a service too, use pico service install
    server --from FILE instead.

    \b
    Example:
      pico restore pico.backup --config-dir /var/lib/pico/config
    """
    default = SYSTEM_DIRECTORY if is_root() else configuration_directory(os.environ, os.path.exists)
    if not (config_dir or default):
        raise click.UsageError("this user has no directory for configurations; add --config-dir")
    directory = Path(config_dir or default).absolute()
    unpack(file, directory, state_dir or "", os.environ, keep_database=keep_database, replace=replace)
    click.echo(printable(f"start the node with: pico server -c {directory / CONFIG_FILE}"))


def unpack(
    file: str, config_dir: Path, state_dir: str, environment: Mapping[str, str], *, keep_database: bool, replace: bool
) -> Restore:
    """Check and unpack an archive unless that has been done, and tell the user what they have to know.

    :param state_dir: empty for the default of a node with the variables in ``environment``.
    """
    from pico.maintenance.restore import Records, Restore

    if keep_database and replace:
        raise click.UsageError("use either --keep-database or --replace")
    records = Records.REPLACE if replace else Records.REFUSE
    if keep_database:
        records = Records.KEEP
    path = config_dir / CONFIG_FILE
    state = state_dir or environment.get("PICO_STATE_DIR") or state_directory(environment, os.path.exists)[0]
    if not state:
        raise click.UsageError("this user has no directory for state; add --state-dir")
    state = os.path.realpath(state)

    def load() -> NodeSetup:
        if state_dir:
            rewrite(path, with_setting(path.read_text(encoding="utf-8"), "state_dir", state))
        return load_node({"config.path": str(path)}, environment)

    with explaining_errors(), _seekable(file, state) as archive:
        restoring = Restore(archive, config_dir, Path(state))
        if restoring.is_done:
            click.echo(printable(f"this archive was unpacked here before; to start again, move {state} away"))
            return restoring
        try:
            restoring.unpack(lambda: load().config, records)
        except OSError as error:
            reason = (error.strerror or "").lower()
            advice = "correct that and repeat the command, or choose other places with --config-dir and --state-dir"
            raise PicoError(f"cannot write {error.filename or state}: {reason}; {advice}") from None
    _explain(restoring, config_dir, state)
    return restoring


@contextmanager
def _seekable(file: str, state: str) -> Iterator[IO[bytes]]:
    """Open an archive so that it can be read twice, by copying a pipe to a temporary file.

    :param state: the directory for that file if no temporary directory is writable, as in a read-only container.
    """
    with open(sys.stdin.fileno() if file == "-" else file, "rb", closefd=file != "-") as source:
        if source.seekable():
            yield source
            return
        writable = (each for each in (os.environ.get("TMPDIR", ""), _SPOOL, state) if os.access(each, os.W_OK))
        with tempfile.TemporaryFile(dir=next(writable, None)) as copy:
            shutil.copyfileobj(source, copy)
            yield copy


def _explain(restoring: Restore, config_dir: Path, state: str) -> None:
    manifest = restoring.manifest
    what = f"the backup of {format_time(manifest.created)}" if manifest.kind == "backup" else "the cluster's files"
    click.echo(printable(f"unpacked {what} into {config_dir} and {state}"))
    for name, place in manifest.copies.items():
        click.echo(printable(f"{config_dir / name} is a copy of {place}; if a program renews that file, name it again"))
    if restoring.needs_acceptance:
        click.echo("repeat the removals and revocations that were made after that time; once agents have connected:")
        click.echo("  pico fleet unknown      lists those that joined later, to adopt or remove")
        click.echo("  pico database accept    lets agents renew their tokens and join again")
