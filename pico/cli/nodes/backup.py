"""The command ``pico backup``."""

from __future__ import annotations

import os
import re
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

import click

from pico.cli.command import Decorated, argument, option
from pico.cli.nodes.local import LocalCommand, secret_output
from pico.cli.options import warn
from pico.config.text import parse_duration
from pico.maintenance.backup_folder import BackupFolder, encrypting
from pico.maintenance.local_node import NodeSetup
from pico.runtime.terminal import printable

#: How long the backups in a folder stay by default.
DEFAULT_KEEP = "14d"

_DAY = 86_400


def _check_recipients(ctx: click.Context, param: click.Parameter, values: Sequence[str]) -> Sequence[str]:
    recipients = [each.strip() for each in values]
    if not all(re.fullmatch(r"age1[a-z0-9]+|ssh-(ed25519|rsa) .+", each) for each in recipients):
        # The value may be a private key.
        advice = "write the public key that 'age-keygen -y key.txt' prints, which begins with age1, or a public SSH key"
        raise click.BadParameter(advice, ctx, param)
    return recipients


def _check_duration(ctx: click.Context, param: click.Parameter, text: str | None) -> str | None:
    try:
        if text is not None and parse_duration(text) < _DAY:
            raise ValueError
    except ValueError:
        raise click.BadParameter(f"{text!r}: write a duration of at least one day, such as 30d", ctx, param) from None
    return text


def folder_flags(command: Decorated) -> Decorated:
    """Add the flags that say how backups are encrypted, and how long they stay."""
    encrypt = option(
        "--encrypt-to",
        "recipients",
        metavar="KEY",
        multiple=True,
        callback=_check_recipients,
        help="Encrypt with the program age, for this public key. Repeat the flag for a spare key.",
    )
    keep = option(
        "--keep",
        metavar="DURATION",
        callback=_check_duration,
        help=f"Delete this node's older backups in the folder, except the last three. [default: {DEFAULT_KEEP}]",
    )
    return encrypt(keep(command))


def _check_usage(params: Mapping[str, object]) -> None:
    if bool(params["file"]) == bool(params["into"]):
        raise click.UsageError("name either a FILE, or a folder with --into")
    if params["keep"] and not params["into"]:
        raise click.UsageError("--keep needs --into")


@click.command("backup", cls=LocalCommand, check_usage=_check_usage)
@argument("file", metavar="[FILE]", required=False, explanation="The archive to write, or - for standard output.")
@option("--into", metavar="DIR", help="Write a dated file into this folder, and let the nodes expect one every day.")
@folder_flags
def backup(file: str | None, into: str | None, recipients: Sequence[str], keep: str | None, node: NodeSetup) -> None:
    """Write everything that rebuilds this node into one file, while the node runs.

    The archive has the configuration and the files that it names, the state, the fleet's database and the releases. It
    contains all secrets of the node, so encrypt it, and keep it on another machine. A backup that fails harms no
    earlier one. For daily backups, see pico service install backup --help.

    \b
    Examples:
      sudo pico backup pico.backup.age --encrypt-to age1...
      sudo pico backup --into /var/backups/pico --encrypt-to age1...
    """
    if sys.platform != "win32":
        os.nice(10)  # Traffic comes first.
    if not into:
        _write(node, file or "", recipients, is_scheduled=False)
        return
    folder = BackupFolder(Path(into).absolute(), node.state_dir)
    with folder.reserved():
        now = time.time()
        _write(node, str(folder.path_for(now, is_encrypted=bool(recipients))), recipients, is_scheduled=True)
        deleted = folder.delete_before(now - parse_duration(keep or DEFAULT_KEEP))
        click.echo(f"this node's backups in the folder: {len(folder.backups())}; old ones deleted: {deleted}")


def _write(node: NodeSetup, file: str, recipients: Sequence[str], *, is_scheduled: bool) -> None:
    from pico.maintenance.backup import Archiver
    from pico.node.server.backup_record import record_file

    if os.path.isdir(file) or file.endswith("/"):
        raise click.UsageError(f"{file} is a folder; write --into {file}, or name a file")
    archiver = Archiver(node)
    try:
        with secret_output(file) as output, encrypting(output, recipients) as archive:
            record = archiver.write_backup(archive, is_scheduled=is_scheduled)
    except OSError as error:
        # The snapshot of the database goes to the state directory.
        output_name = "standard output" if file == "-" else file
        error.filename = error.filename or f"{output_name} or {node.state_dir}"
        raise
    if file != os.devnull:
        record_file(node.state_dir).update(lambda stored: record.after(stored, time.time()))
    records = f"{archiver.records} from {node.database!r}" if archiver.records else "no database, because it has none"
    settings = node.path or "the node's settings"
    click.echo(printable(f"saved {settings}, {node.state_dir}, and {records}"), err=file == "-")
    if file != "-":
        advice = "copy it" if recipients else "it contains the node's secrets, so encrypt it and copy it"
        click.echo(printable(f"wrote {file}; {advice} to another machine"))
    warn(printable(f"the archive lacks {each}") for each in archiver.missing)
