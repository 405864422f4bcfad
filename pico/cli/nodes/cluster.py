"""The command ``pico cluster``, which lets a single server grow."""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path
from urllib.parse import urlsplit

import click

from pico.cli.command import Group, argument, option
from pico.cli.nodes.local import LocalCommand, RunningNode, secret_output
from pico.cli.options import warn
from pico.config.addresses import is_local, parse_address
from pico.errors import PicoError
from pico.maintenance.local_node import NodeSetup
from pico.runtime.terminal import has_keyboard, printable

assert sys.platform != "win32"  # see pico.cli.main


@click.group("cluster", cls=Group)
def cluster() -> None:
    """Let a single server grow into a cluster, without changing a key or failing a request.

    \b
    Example:
      sudo pico cluster init --database postgresql://pico@db/pico
      sudo pico cluster invite node.pico
    """


@cluster.command("init", cls=LocalCommand)
@option("--database", "url", metavar="URL", default="", help="Empty PostgreSQL database that all nodes can reach.")
@option("--password-file", metavar="FILE", default="", help="File with its password, or - for standard input.")
@option("--address", metavar="HOST", default="", help="Where other nodes reach this one. [default: it is detected]")
@option("--replace", is_flag=True, help="Overwrite the records of another fleet in that database.")
def init(url: str, password_file: str, address: str, replace: bool, node: NodeSetup) -> None:
    """Move the fleet's records to PostgreSQL, and let this node accept other nodes.

    The node keeps serving, and changes of the fleet wait during the copy. If the command is interrupted, repeat it.

    \b
    Example:
      sudo pico cluster init --database postgresql://pico@db/pico \\
          --password-file -
    """
    from pico.maintenance.growth import abandoned_files, database_address, prepare_cluster
    from pico.node.fleet.membership.ledger import CHECK_INTERVAL

    try:
        target = database_address(url, _read_password(password_file)) if url else None
    except ValueError as error:
        raise click.UsageError(f"--database: {error}") from None
    # The nodes will have only the address, so nothing else may make it work here.
    for name in [name for name in os.environ if name.startswith("PG")]:
        del os.environ[name]
    os.environ["PGPASSFILE"] = "/nonexistent"
    running = RunningNode(node)
    if running.is_running:
        running.keys()  # An earlier version would not follow its records.
    click.echo(printable(prepare_cluster(node, target, address, replace=replace)))
    switched = time.monotonic() + CHECK_INTERVAL + 2
    abandoned = abandoned_files(node)
    if running.is_running:
        answer = running.reload()
        if "restart the node" in answer:
            raise PicoError("the node needs a restart to accept other nodes; restart it, and repeat this command")
        if abandoned:
            # Each process of the node finds the new address in the old file, at its next check.
            time.sleep(max(switched - time.monotonic(), 0))
        click.echo(printable(f"other nodes can join at {running.keys().nodes[0].address}; open that TCP and UDP port"))
    for path in abandoned:
        path.unlink(missing_ok=True)
    click.echo("next, write the file for further servers: pico cluster invite node.pico")


def _read_password(file: str) -> str:
    if file == "-" and has_keyboard():
        return str(click.prompt("The database's password", hide_input=True, err=True))
    if not file:
        return ""
    text = sys.stdin.read() if file == "-" else Path(file).read_text(encoding="utf-8-sig")
    return text.rstrip("\r\n")


@cluster.command("invite", cls=LocalCommand)
@argument("file", metavar="FILE", explanation="The archive to write, or - for standard output.")
def invite(file: str, node: NodeSetup) -> None:
    """Write the file with which further servers join this cluster.

    It has the configuration, the secrets and the releases, and works for any number of servers. Delete it afterwards.

    \b
    Example:
      sudo pico cluster invite node.pico
    """
    from pico.maintenance.backup import Archiver

    database = node.database
    if not (node.config.cluster.secret_keys and node.accepts_nodes) or (database is not None and database.path):
        raise PicoError("this node is not ready for other nodes; run 'pico cluster init' first")
    seeds = [*node.config.cluster.join, *(each.address for each in RunningNode(node).keys().nodes)]
    archiver = Archiver(node)
    with secret_output(file) as output:
        archiver.write_invitation(output, list(dict.fromkeys(seeds)))
    hosts = {"cluster.join": parse_address(seeds[len(node.config.cluster.join)]).host}
    hosts["database.url"] = (urlsplit(database.url).hostname or "") if database is not None else ""
    warn(f"{name} names {host}, which only this machine reaches" for name, host in hosts.items() if is_local(host))
    warn(map(printable, archiver.warnings))
    if file != "-":
        click.echo(
            printable(f"wrote {file}, which contains the cluster's secrets; copy it to each server, and run there:")
        )
        click.echo(printable(f"  sudo pico service install server --from {os.path.basename(file)}"))
