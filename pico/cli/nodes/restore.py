"""The command ``pico restore``."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

import click

from pico.cli.command import Command, Decorated, argument, option
from pico.cli.nodes.local import load_node, read_database_flags, say, use_database_variables
from pico.cli.options import warn
from pico.config.directories import configuration_directory, state_directory
from pico.config.keys import FILE_LEAVES
from pico.config.text import format_age, format_time
from pico.errors import PicoError
from pico.installer.systemd import is_root
from pico.maintenance.database_url import DatabaseChoice, files_in
from pico.maintenance.local_node import CONFIG_FILE, SYSTEM_DIRECTORY, NodeSetup, explaining_errors, rewrite
from pico.maintenance.settings_file import with_setting
from pico.runtime.terminal import printable

if TYPE_CHECKING:
    from pico.maintenance.archive import Manifest
    from pico.maintenance.restore import Restore, RestoreOptions

#: Where an archive is kept while it is checked. Unlike /tmp, this is rarely in memory.
_SPOOL = "/var/tmp"

_NEXT_STEPS = """\
if the former server still runs, stop it, because agents stay there until then
once the node runs, and agents have connected:
  pico fleet remove --from-backup NAME   repeats a removal that you made after the backup
  pico token revoke SUBJECT              repeats a revocation
  pico fleet unknown                     lists the agents that joined later, to adopt or remove
  pico database accept                   lets agents renew their tokens and join again"""


def restore_flags(command: Decorated) -> Decorated:
    """Add the flags that choose the database, and say what happens if it has records."""
    database = option("--database", metavar="URL|sqlite", help="Database to use. [default: the one in the archive]")
    password = option(
        "--password-file", metavar="FILE", help="File with its password. [default: the archive's password]"
    )
    keep = option("--keep-database", is_flag=True, help="Use the records that PostgreSQL has now.")
    replace = option("--replace", is_flag=True, help="Overwrite these records with those of the backup.")
    return database(password(keep(replace(command))))


def read_options(
    file: str, database: str | None, password_file: str | None, keep_database: bool, replace: bool
) -> RestoreOptions:
    """Check the values of :func:`restore_flags`."""
    from pico.maintenance.restore import SQLITE, Records, RestoreOptions

    if keep_database and replace:
        raise click.UsageError("use either --keep-database or --replace")
    if "" in (database, password_file):
        raise click.UsageError("--database or --password-file is empty; give it a value, or leave it out")
    if file == password_file == "-":
        raise click.UsageError("the archive comes from standard input, so name a file with --password-file")
    if database == SQLITE and password_file:
        raise click.UsageError(f"--database {SQLITE} needs no --password-file")
    records = Records.REPLACE if replace else Records.REFUSE
    if keep_database:
        records = Records.KEEP
    if database == SQLITE:
        return RestoreOptions(records, DatabaseChoice(SQLITE))
    return RestoreOptions(records, read_database_flags(database or "", password_file or ""))


@click.command("restore", cls=Command)
@argument("file", metavar="FILE", explanation="An archive from pico backup or pico cluster invite, or - for a pipe.")
@option("--check", is_flag=True, help="Only try the archive in a temporary folder, and contact nothing.")
@option("--config-dir", metavar="DIR", help="Where to put the configuration. [default: /etc/pico for root]")
@option("--state-dir", metavar="DIR", help="Where to put the state. [default: that of pico server]")
@restore_flags
def restore(file: str, check: bool, config_dir: str | None, state_dir: str | None, **flags: Any) -> None:
    """Unpack a node's archive on an empty machine or volume, or check that this would work.

    A damaged archive is refused before anything is written. Addresses of the former server are replaced or removed. To
    run the node as a service too, use pico service install server --from FILE instead.

    \b
    Examples:
      age -d -i key.txt pico.backup.age | pico restore --check -
      pico restore pico.backup --config-dir /var/lib/pico/config
    """
    if check:
        if config_dir or state_dir or any(flags.values()):
            raise click.UsageError("--check writes nothing and contacts nothing, so it takes no other flags")
        _check(file)
        return
    default = SYSTEM_DIRECTORY if is_root() else configuration_directory(os.environ, os.path.exists)
    if not (config_dir or default):
        raise click.UsageError("this user has no directory for configurations; add --config-dir")
    directory = Path(config_dir or default).absolute()
    with explaining_errors():
        unpack(file, directory, state_dir or "", os.environ, read_options(file, **flags))
    say(f"start the node with: pico server -c {directory / CONFIG_FILE}")


def unpack(
    file: str, config_dir: Path, state_dir: str, environment: Mapping[str, str], options: RestoreOptions
) -> Restore:
    """Check and unpack an archive unless that has been done, and tell the user what they have to know.

    :param state_dir: empty for the default of a node with the variables in ``environment``.
    """
    from pico.maintenance.restore import Restore

    path = config_dir / CONFIG_FILE
    state = state_dir or _default_state(environment)
    if not state:
        raise click.UsageError("this user has no directory for state; add --state-dir")
    state = os.path.realpath(state)
    use_database_variables(environment)

    def load() -> NodeSetup:
        if state_dir:
            rewrite(path, with_setting(path.read_text(encoding="utf-8"), "state_dir", state))
        return load_node({"config.path": str(path), "state_dir": state}, environment)

    with _seekable(file, state) as archive:
        restoring = Restore(archive, config_dir, Path(state), load)
        if restoring.is_done(options):
            say(f"this archive was unpacked here before; to start again, move {config_dir} and {state} away")
            return restoring
        try:
            restoring.unpack(options, say)
        except OSError as error:
            reason = (error.strerror or "").lower()
            advice = "correct that and repeat the command, or choose other places with --config-dir and --state-dir"
            raise PicoError(f"cannot use {error.filename or state}: {reason}; {advice}") from None
    _explain(restoring, config_dir, state)
    return restoring


def _default_state(environment: Mapping[str, str]) -> str:
    return environment.get("PICO_STATE_DIR") or state_directory(environment, os.path.exists)[0]


def _spool(state: str) -> str | None:
    """Return the folder for temporary files, which is ``state`` in a read-only container."""
    return next((each for each in (os.environ.get("TMPDIR", ""), _SPOOL, state) if os.access(each, os.W_OK)), None)


@contextmanager
def _seekable(file: str, state: str) -> Iterator[IO[bytes]]:
    """Open an archive so that it can be read twice, by copying a pipe to a temporary file."""
    with open(sys.stdin.fileno() if file == "-" else file, "rb", closefd=file != "-") as source:
        if source.seekable():
            yield source
            return
        with tempfile.TemporaryFile(dir=_spool(state)) as copy:
            shutil.copyfileobj(source, copy)
            yield copy


def _explain(restoring: Restore, config_dir: Path, state: str) -> None:
    manifest = restoring.manifest
    what = f"the backup of {format_time(manifest.created)}" if manifest.kind == "backup" else "the cluster's files"
    say(f"unpacked {what} into {config_dir} and {state}")
    for note in restoring.notes:
        say(note)
    for name, place in manifest.copies.items():
        say(f"{config_dir / name} is a copy of {place}; if a program renews that file, name it again")
    warn(printable(f"the archive lacks {each}") for each in manifest.missing)
    if manifest.kind == "backup":
        revocations = (
            "unless another node remembers them, repeat the revocations of tokens that you made after that time"
        )
        click.echo(_NEXT_STEPS if restoring.needs_acceptance else revocations)
        click.echo("this machine makes no daily backups yet; see 'pico service install backup --help'")


def _check(file: str) -> None:
    from msgspec.structs import replace

    from pico.maintenance.restore import Restore
    from pico.runtime.sources import check_server

    state = _default_state(os.environ)
    # The settings of this machine's own node must not complete or change those of the archive.
    environment = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith("PICO_") or name == FILE_LEAVES[1].variable
    }

    def load() -> NodeSetup:
        return load_node({"config.path": f"{folder}/config/{CONFIG_FILE}", "state_dir": f"{folder}/state"}, environment)

    with (
        explaining_errors(),
        _seekable(file, state) as archive,
        tempfile.TemporaryDirectory(prefix="pico-check-", dir=_spool(state)) as folder,
    ):
        restoring = Restore(archive, Path(folder, "config"), Path(folder, "state"), load)
        records = restoring.rehearse()
        node = load()
        config = node.config
        check_server(replace(config, log=replace(config.log, path=""), database=type(config.database)()))
    manifest = restoring.manifest
    if manifest.kind != "backup":
        raise PicoError(
            "this archive is intact, but it is from 'pico cluster invite', and has no records to rebuild from"
        )
    say(
        f"the backup of {format_time(manifest.created)} is intact, and {format_age(time.time() - manifest.created)} old"
    )
    say(f"domain: {config.domain or 'none'}")
    say(f"agents: {records.agents:,}")
    say("besides the archive, a rebuild needs:")
    for need in _needs(manifest, node):
        say(f"- {need}")


def _needs(manifest: Manifest, node: NodeSetup) -> Iterator[str]:
    yield f"Pico {manifest.version} or later"
    if node.config.domain:
        yield f"DNS records that lead {', '.join(node.config.own_domains)} and the names below to the new server"
    database = node.database
    if database is not None and database.url:
        yield f"the database {database!r}, or another one that --database names"
        yield from (path for path in files_in(database.url) if path not in (*manifest.in_urls, *manifest.missing))
    yield from manifest.missing
