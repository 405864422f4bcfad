"""``pico fleet unknown`` and ``pico fleet adopt``, for the agents that a restored backup lacks."""

from __future__ import annotations

from collections.abc import Sequence

import click

from pico.cli.admin_client import AdminURL, route
from pico.cli.command import argument, output_flag
from pico.cli.fleet.client import FleetCommand, call, print_json, split_name, table
from pico.config.text import format_time
from pico.node.fleet.model import UnknownAgent, UnknownAgentList, full_name
from pico.runtime.terminal import printable

_NOTES = {"waiting": "adopted once the database is accepted", "keyless": "needs a new invitation"}


@click.command("unknown", cls=FleetCommand)
@output_flag(["text", "json"], "Output format.")
def unknown(url: AdminURL, output: str) -> None:
    """List the agents that a restored backup lacks.

    An agent appears when it presents its token. Adopt it with pico fleet adopt, or end it with pico fleet remove.

    \b
    Example:
      pico fleet unknown
    """
    found = call(url, "GET", route("fleet", "unknown"), UnknownAgentList)
    if output == "json":
        print_json(found)
        return
    if found.agents:
        click.echo(table(["AGENT", "ENDPOINTS", "SEEN", "NOTE"], map(_row, found.agents)), nl=False)
    else:
        click.echo("no unknown agent has connected")
    for agent, endpoints in found.lost_endpoints.items():
        click.echo(printable(f"{agent} loses {', '.join(endpoints)} when you accept the database"))


def _row(agent: UnknownAgent) -> list[str]:
    note = _NOTES.get(agent.state) or ("replaces the agent on record" if agent.replaces else "")
    return [full_name(agent.tenant, agent.name), ", ".join(agent.endpoints), format_time(agent.seen), note]


@click.command("adopt", cls=FleetCommand)
@argument("names", metavar="[TENANT/]NAME...", nargs=-1, required=True, explanation="Agents from pico fleet unknown.")
@output_flag(["text", "json"], "Output format.")
def adopt(names: Sequence[str], url: AdminURL, output: str) -> None:
    """Give a record to agents that a restored backup lacks.

    Each gets the key and the permissions of its token, and replaces an agent of the same name. Do not adopt an agent
    that you have removed after the backup.

    \b
    Example:
      pico fleet adopt acme/plant-2
    """
    adopted = []
    for tenant, name in [split_name(each) for each in names]:
        agent = call(url, "POST", route("fleet", "unknown", name, "adopt", tenant=tenant), UnknownAgent)
        adopted.append(agent)
        if output != "json":
            ending = " as soon as you run 'pico database accept'" if agent.state == "waiting" else ""
            click.echo(printable(f"{full_name(tenant, name)} is adopted{ending}"))
    if output == "json":
        print_json(UnknownAgentList(adopted))
