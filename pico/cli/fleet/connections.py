"""The command ``pico fleet connections``."""

from __future__ import annotations

import time
from datetime import UTC, datetime

import click

from pico.cli.admin_client import AdminURL, route
from pico.cli.command import option, output_flag, refuse_empty
from pico.cli.fleet.client import PAGE, FleetCommand, as_csv, call, print_json, split_name, table
from pico.cli.options import warn
from pico.config.text import format_time, parse_duration
from pico.node.fleet.model import ClientConnection, ConnectionPage, full_name
from pico.node.fleet.sentences import describe_duration, format_bytes

#: The number of connections that a table shows without ``--since``.
_NEWEST = 50


def read_time(ctx: click.Context, param: click.Parameter, text: str | None) -> int | None:
    """Convert a date, a time, or a duration before now to seconds since the epoch."""
    if text is None:
        return None
    try:
        if "-" not in text:
            return max(int(time.time() - parse_duration(text)), 1)
        given = datetime.fromisoformat(text)
        return max(int(given.replace(tzinfo=given.tzinfo or UTC).timestamp()), 1)
    except ValueError:
        forms = "write a duration such as 24h, a date such as 2026-12-03, or a time such as 2026-12-03T14:00Z"
        raise click.BadParameter(f"{text!r}: {forms}", ctx, param) from None


@click.command("connections", cls=FleetCommand)
@option(
    "--tenant",
    metavar="NAME",
    callback=refuse_empty,
    help="Show only this tenant's connections. [default: all tenants]",
)
@option(
    "--agent", metavar="AGENT", help="Show only the connections to this agent, as NAME or TENANT/NAME. [default: all]"
)
@option("--endpoint", metavar="NAME", help="Show only the connections to this endpoint. [default: all]")
@option("--subject", metavar="NAME", help="Show only the connections with a token of this subject. [default: all]")
@option(
    "--since",
    metavar="TIME",
    callback=read_time,
    help=f"Beginning of the period, such as 24h or 2026-12-03, in UTC. [default: a table has the last {_NEWEST}]",
)
@option("--until", metavar="TIME", callback=read_time, help="End of the period. [default: now]")
@output_flag(["table", "csv", "json"], "Output format; csv and json have exact numbers, and the ID of each token.")
def connections(tenant: str, agent: str | None, url: AdminURL, output: str, **wanted: object) -> None:
    """Show who has used the private endpoints, the newest connections first.

    A client's plain HTTP requests within five minutes are one line. SENT is what the client has sent.

    \b
    Examples:
      pico fleet connections --tenant acme
      pico fleet connections --subject support-7 --since 30d -o csv
    """
    if agent is not None:
        tenant, agent = split_name(agent, tenant)
    is_short = output == "table" and wanted["since"] is None

    def fetch(after: str) -> ConnectionPage:
        limit = _NEWEST if is_short else PAGE
        path = route("fleet", "connections", tenant=tenant, agent=agent, after=after, limit=limit, **wanted)
        return call(url, "GET", path, ConnectionPage)

    page = fetch("")
    found = page.connections
    while page.next is not None and not is_short:
        page = fetch(page.next)
        found += page.connections
    if output == "json":
        print_json({"connections": found, "dropped": page.dropped})
    elif output == "csv":
        click.echo(as_csv(ClientConnection, found), nl=False)
    elif not found:
        click.echo("no connections; only those to private endpoints are recorded")
    else:
        columns = ("STARTED", "WHO", "FROM", "ENDPOINT", "AGENT", "DURATION", "SENT", "RECEIVED")
        click.echo(table(columns, map(_row, found), right=columns[-2:]).rstrip())
    if page.next is not None:
        warn([f"these are only the last {_NEWEST}; add --since to see more"])
    if page.dropped:
        warn([f"the list is incomplete: {page.dropped:,} connections or requests exceeded the limits for records"])


def _row(each: ClientConnection) -> list[str]:
    lasted = describe_duration(each.started, each.ended, each.state, each.requests, time.time())
    who = (each.subject, each.client, each.endpoint, full_name(each.tenant, each.agent or "-"))
    return [format_time(each.started), *who, lasted, *map(format_bytes, (each.bytes_in, each.bytes_out))]
