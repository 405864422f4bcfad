"""The command ``pico cluster``, which lets a single server grow."""

from __future__ import annotations

import os
import sys
import time
from urllib.parse import urlsplit

import click

from pico.cli.command import Group, argument, option
from pico.cli.nodes.local import (
    LocalCommand,
    RunningNode,
    read_database_flags,
    say,
    secret_output,
    use_database_variables,
)
from pico.cli.options import warn
from pico.config.addresses import is_local, parse_address
from pico.errors import PicoError
from pico.maintenance.local_node import NodeSetup
from pico.runtime.terminal import printable

assert sys.platform != "win32"  # see pico.cli.main


@click.group("cluster", cls=Group)
def cluster() -> None:
    """Let a single server grow into a cluster, without changing a key or failing a request.

    \b
    Example:
      sudo pico cluster init --database postgresql://pico@db/pico
      sudo pico cluster invite node.pico
    """


@cluster.command("init", cls=LocalCommand, check_usage=lambda params: read_database_flags(params["url"], ""))
@option("--database", "url", metavar="URL", default="", help="Empty PostgreSQL database that all nodes can reach.")
@option("--password-file", metavar="FILE", default="", help="File with its password, or - for standard input.")
@option("--address", metavar="HOST", default="", help="Where other nodes reach this one. [default: it is detected]")
@option("--replace", is_flag=True, help="Overwrite the records that the database has.")
def init(url: str, password_file: str, address: str, replace: bool, node: NodeSetup) -> None:
    """Move the fleet's records to PostgreSQL, and let this node accept other nodes.

    The node keeps serving, and changes of the fleet wait during the copy. If the command is interrupted, repeat it.
    Repeat it too when the password of the database changes.

    \b
    Example:
      sudo pico cluster init --database postgresql://pico@db/pico \\
          --password-file -
    """
    from pico.maintenance.growth import Growth, abandoned_files
    from pico.node.fleet.membership.ledger import CHECK_INTERVAL

    choice = read_database_flags(url, password_file)
    use_database_variables({})  # Further nodes will have only the address.
    running = RunningNode(node)
    if running.is_running:
        running.keys()  # An earlier version would not follow its records.
    Growth(node, running.check_database, say).prepare(choice, address, replace=replace)
    switched = time.monotonic() + CHECK_INTERVAL + 2
    abandoned = abandoned_files(node)
    if running.is_running:
        answer = running.reload()
        if "restart the node" in answer:
            raise PicoError("the node needs a restart to use the new settings; restart it, and repeat this command")
        if abandoned:
            # Each process of the node finds the new address in the old file, at its next check.
            time.sleep(max(switched - time.monotonic(), 0))
        click.echo(printable(f"other nodes can join at {running.keys().nodes[0].address}; open that TCP and UDP port"))
    else:
        click.echo("the node does not run; it will use these settings when it starts")
    for path in abandoned:
        path.unlink(missing_ok=True)
    if abandoned:
        click.echo("make a new backup, because the earlier ones do not know this database")
    click.echo("next, write the file for further servers: pico cluster invite node.pico")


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
    warn(printable(f"the archive lacks {each}") for each in archiver.missing)
    if file != "-":
        click.echo(
            printable(f"wrote {file}, which contains the cluster's secrets; copy it to each server, and run there:")
        )
        click.echo(printable(f"  sudo pico service install server --from {os.path.basename(file)}"))
