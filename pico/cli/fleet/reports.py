"""The commands ``pico fleet events``, ``pico fleet notify`` and ``pico fleet usage``."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Sequence

import click
import msgspec

from pico.cli.admin_client import AdminURL, route
from pico.cli.command import option, output_flag
from pico.cli.fleet.client import PAGE, FleetCommand, as_csv, call, print_json, table
from pico.cli.fleet.listing import event_line, fetch_agent
from pico.cli.options import warn
from pico.errors import PicoError
from pico.node.fleet.model import MONTH, EventPage, ReceiverTests, Usage, UsagePage
from pico.node.fleet.sentences import format_bytes
from pico.runtime.terminal import printable

#: The number of events that are shown without ``--after``.
_NEWEST = 50

#: Seconds between two requests of ``--follow``.
_POLL_INTERVAL = 1.0


@click.command("events", cls=FleetCommand)
@option("--tenant", metavar="NAME", default="", help="Show only this tenant's events. [default: all tenants]")
@option("--agent", metavar="AGENT", help="Show only the events of this agent, as NAME or TENANT/NAME. [default: all]")
@option(
    "--after",
    type=click.IntRange(0, 2**53),
    metavar="CURSOR",
    help=f"Show all events after this cursor, which -o json prints; 0 for all. [default: the last {_NEWEST} events]",
)
@option("-f", "--follow", is_flag=True, help="Keep showing new events until Ctrl-C.")
@output_flag(["text", "json"], "Output format; json prints one event per line.")
def events(tenant: str, agent: str | None, after: int | None, follow: bool, url: AdminURL, output: str) -> None:
    """Show the fleet's events, such as agents that have joined or gone offline, the oldest first.

    \b
    Examples:
      pico fleet events --follow
      pico fleet events --after 1200 -o json
    """
    agent_id = None if agent is None else fetch_agent(url, agent, tenant).id

    def show(**wanted: object) -> EventPage:
        page = call(url, "GET", route("fleet", "events", tenant=tenant, agent_id=agent_id, **wanted), EventPage)
        for event in page.events:
            click.echo(json.dumps(msgspec.to_builtins(event)) if output == "json" else event_line(event))
        return page

    if after is None:
        page = show(newest="true", limit=_NEWEST)
    else:
        page = show(after=after, limit=PAGE)
    if not page.events and not follow and output == "text":
        click.echo("no events")
    problem = ""
    while page.more or follow:
        if problem or not page.more:
            time.sleep(_POLL_INTERVAL)
        try:
            page = show(after=page.cursor, limit=PAGE)
            problem = ""
        except PicoError as error:
            if not follow:
                raise
            if str(error) != problem:
                warn([f"{error}; still trying"])
            problem = str(error)


@click.command("notify", cls=FleetCommand)
@option("--test", is_flag=True, help="Send a test event to each receiver. Required.")
@output_flag(["text", "json"], "Output format.")
def notify(test: bool, url: AdminURL, output: str) -> None:
    """Try the webhooks and chats in the node's setting notify.

    The exit status is 1 if a receiver does not accept the test event.

    \b
    Example:
      pico fleet notify --test
    """
    if not test:
        raise click.UsageError("add --test to try the receivers; only the node's setting notify can add a receiver")
    results = call(url, "POST", route("fleet", "notify", "test"), ReceiverTests)
    if not results.receivers:
        raise PicoError("the node has no receivers; add one to the setting notify in its configuration file")
    if output == "json":
        print_json(results)
    else:
        for each in results.receivers:
            click.echo(printable(f"{each.receiver}, as {each.format}: {each.problem or 'delivered'}"))
    failed = sum(bool(each.problem) for each in results.receivers)
    if failed:
        raise PicoError(f"{failed} of {len(results.receivers)} receivers did not accept the test event")


@click.command("usage", cls=FleetCommand)
@option("--month", metavar="YYYY-MM", default="", help="Month, in UTC. [default: the current month]")
@option("--tenant", metavar="NAME", default="", help="Show only this tenant's usage. [default: all tenants]")
@option("--endpoint", metavar="NAME", default="", help="Show only this endpoint's usage. [default: all endpoints]")
@output_flag(["table", "csv", "json"], "Output format; csv and json have exact numbers.")
def usage(month: str, tenant: str, endpoint: str, url: AdminURL, output: str) -> None:
    """Show a month's requests, connections and bytes, by day, tenant and endpoint.

    \b
    Example:
      pico fleet usage --month 2026-12 -o csv
    """
    if not re.fullmatch(MONTH, month):
        raise click.UsageError(f"--month: {month!r} is not a month; write it like 2026-12")
    found = fetch_usage(url, month, tenant, endpoint)
    if output == "json":
        print_json({"usage": found})
    elif output == "csv":
        click.echo(as_csv(Usage, found), nl=False)
    elif not found:
        click.echo(f"no usage in {month or 'this month'}")
    else:
        amounts = ("REQUESTS", "CONNECTIONS", "FROM CLIENTS", "TO CLIENTS")
        rows = map(_usage_row, [*found, *_totals(found)])
        click.echo(table(("DAY", "TENANT", "ENDPOINT", *amounts), rows, right=amounts).rstrip())


def fetch_usage(url: AdminURL, month: str, tenant: str, endpoint: str = "") -> list[Usage]:
    found: list[Usage] = []
    after: str | None = ""
    while after is not None:
        path = route("fleet", "usage", month=month, tenant=tenant, endpoint=endpoint, after=after, limit=PAGE)
        page = call(url, "GET", path, UsagePage)
        found += page.usage
        after = page.next
        month = found[0].day[:7] if found else month
    return found


def _totals(rows: Sequence[Usage]) -> list[Usage]:
    """Return the sum of each tenant's rows."""
    sums: dict[str, list[int]] = {}
    for row in rows:
        amounts = (row.requests, row.connections, row.bytes_in, row.bytes_out)
        sums[row.tenant] = [a + b for a, b in zip(sums.get(row.tenant, [0] * 4), amounts, strict=True)]
    return [Usage("total", tenant, "", *sums[tenant]) for tenant in sorted(sums)]


def _usage_row(each: Usage) -> list[str]:
    sizes = map(format_bytes, (each.bytes_in, each.bytes_out))
    return [each.day, each.tenant, each.endpoint, f"{each.requests:,}", f"{each.connections:,}", *sizes]
