"""``pico database``: back up, restore and move the fleet's database."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

import click

from pico.cli.admin_client import AdminURL, route
from pico.cli.command import Command, Group, option, output_flag, print_result
from pico.cli.fleet.client import FleetCommand, call, print_json
from pico.cli.options import SettingsCommand, load_config, options_of, settings_in
from pico.config.fleet import DatabaseAddress, parse_database
from pico.config.keys import FILE_LEAVES, keys_of
from pico.config.server import ServerConfig
from pico.errors import ConfigError, PicoError
from pico.node.fleet.model import Acceptance, DatabaseHealth, DatabaseStatus, UnknownAgentList, full_name
from pico.runtime.terminal import printable

#: The maximum number of agents that a line names. JSON output has all of them.
_MAX_NAMED = 50


class _CopyCommand(SettingsCommand, Command):
    """A command that accepts the settings with which a node finds its database."""

    def __init__(self, *args: object, **kwargs: object) -> None:
        super().__init__(*args, **kwargs)  # type: ignore[arg-type]  # passed on to click
        leaves = [leaf for leaf in keys_of(ServerConfig).leaves if leaf.path[0] in ("database", "state_dir")]
        self.params += options_of((*FILE_LEAVES, *leaves), section="The node's database")


@click.group("database", cls=Group)
def database() -> None:
    """Back up, restore or move the database in which nodes keep the fleet's invitations and agents.

    \b
    Example:
      pico database copy --to backup.db
    """


@database.command("copy", cls=_CopyCommand)
@option("--from", "source", metavar="FILE|URL", help="SQLite file or PostgreSQL URL. [default: the node's database]")
@option("--to", "target", metavar="FILE|URL", help="SQLite file or PostgreSQL URL. [default: the node's database]")
@option("--replace", is_flag=True, help="Overwrite the target's records.")
@output_flag(["text", "json"], "Output format.")
def copy(source: str | None, target: str | None, replace: bool, output: str, **values: object) -> None:
    """Copy all records from one database to another. Nodes can keep running.

    The node's database is the one that its configuration names. Keep passwords out of --from and --to, because other
    users can see a command line; PostgreSQL's variables, such as PGPASSFILE, apply.

    \b
    Examples:
      pico database copy --config.path /etc/pico/pico.yaml --to backup.db
      pico database copy --config.path /etc/pico/pico.yaml --from backup.db --replace
    """
    from pico.node.fleet.database.backup import copy_database, summarize  # The other commands only use the API.

    if source is None and target is None:
        raise click.UsageError("give --to for a backup, --from for a restore, or both")
    flags = settings_in(values)
    addresses = [
        _own(flags) if text is None else _given(flag, text) for flag, text in (("--from", source), ("--to", target))
    ]
    if replace and (present := summarize(addresses[1])).id:
        click.echo(printable(f"overwriting {present} in {addresses[1]!r}"), err=output == "json")
    counts = copy_database(*addresses, replace=replace)
    text = f"copied {addresses[0]!r} to {addresses[1]!r}: " + ", ".join(
        f"{counts[table]} {table[:-1] if counts[table] == 1 else table}" for table in ("agents", "invitations")
    )
    print_result(output, text, {"from": repr(addresses[0]), "to": repr(addresses[1]), "rows": counts})


def _own(flags: dict[str, str]) -> DatabaseAddress:
    config = load_config(ServerConfig, flags).config
    try:
        address = parse_database(config.database.url, config.state_dir)
    except ValueError as error:
        raise ConfigError(f"database.url: {error}") from None
    if address is None:
        raise ConfigError("this configuration has no database; name the node's file with --config.path")
    return address


def _given(flag: str, text: str) -> DatabaseAddress:
    if text and "://" not in text:
        text = f"sqlite://{Path(text).absolute()}"
    try:
        address = parse_database(text)
    except ValueError as error:
        raise click.UsageError(f"{flag}: {error}") from None
    if address is None:
        raise click.UsageError(f"{flag} is empty; name an SQLite file or a PostgreSQL URL")
    return address


@database.command("status", cls=FleetCommand)
@output_flag(["text", "json"], "Output format.")
def status(url: AdminURL, output: str) -> None:
    """Show whether a running node can use its database. If not, the exit status is 1.

    \b
    Example:
      pico database status
    """
    found = call(url, "GET", route("fleet", "database"), DatabaseStatus)
    if output == "json":
        print_json(found)
    if found.state not in (DatabaseHealth.OK, DatabaseHealth.UNUSED):
        raise PicoError(printable(found.problem) or f"the database is {found.state.value}")
    if output != "json":
        click.echo("the node can use its database" if found.state is DatabaseHealth.OK else "the node has no fleet yet")


@database.command("accept", cls=FleetCommand)
@output_flag(["text", "json"], "Output format.")
def accept(url: AdminURL, output: str) -> None:
    """Let agents join and renew their tokens again, after an older backup was restored.

    All open invitations are withdrawn, and the removals and restrictions that the nodes or the agents' tokens know
    are applied again. Agents that joined after the backup are disconnected until you adopt them, so check "pico fleet
    unknown" first. Ephemeral agents that joined later need a new invitation.

    \b
    Example:
      pico database accept
    """
    with suppress(PicoError):  # A database that is lost altogether cannot list anything.
        if call(url, "GET", route("fleet", "database"), DatabaseStatus).state is DatabaseHealth.RESTORED:
            for line in _losses(call(url, "GET", route("fleet", "unknown"), UnknownAgentList)):
                click.echo(printable(line), err=output == "json")
    done = call(url, "POST", route("fleet", "database", "accept"), Acceptance)
    if output == "json":
        print_json(done)
        return
    lacking = f"; changes that it lacks: {done.lost_changes}" if done.lost_changes else ""
    click.echo(f"accepted the database{lacking}")
    if done.adopted_agents:
        click.echo(printable(f"agents adopted: {', '.join(done.adopted_agents)}"))
    click.echo(f"invitations withdrawn: {done.withdrawn_invitations}")
    click.echo(printable(f"agents removed again: {', '.join(done.removed_agents) or 'none'}"))
    if done.restricted_agents:
        restricted = ", ".join(done.restricted_agents)
        click.echo(printable(f"agents restricted again: {restricted}; check their endpoints with 'pico fleet show'"))
    if done.unknown_agents:
        click.echo(printable(f"agents disconnected until you adopt them: {_some_of(done.unknown_agents)}"))
    if done.awaited_agents:
        click.echo(printable(f"agents that have not presented their token yet: {_some_of(done.awaited_agents)}"))
        click.echo("each of them gets its later restrictions back when it connects, unless it has lost its token")


def _losses(found: UnknownAgentList) -> Iterator[str]:
    if names := [full_name(each.tenant, each.name) for each in found.agents if each.state != "waiting"]:
        yield f"this disconnects the agents that the backup lacks, until 'pico fleet adopt': {_some_of(names)}"
    if names := [f"{agent} ({' '.join(endpoints)})" for agent, endpoints in found.lost_endpoints.items()]:
        yield f"this closes the endpoints that the backup does not allow, until 'pico fleet change': {_some_of(names)}"


def _some_of(names: Sequence[str]) -> str:
    more = f" and {len(names) - _MAX_NAMED:,} more" if len(names) > _MAX_NAMED else ""
    return ", ".join(names[:_MAX_NAMED]) + more
