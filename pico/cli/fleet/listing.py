"""The commands ``pico fleet list`` and ``pico fleet show``."""

from __future__ import annotations

import shlex
import time
from collections.abc import Mapping, Sequence
from urllib.parse import urlencode

import click
import msgspec

from pico.base.names import EndpointKey, TenantId, host_of_key
from pico.cli.admin_client import AdminURL, route
from pico.cli.command import argument, option, output_flag
from pico.cli.fleet.client import PAGE, FleetCommand, call, print_json, split_name, table
from pico.config.text import format_time
from pico.node.fleet.model import AgentDetails, AgentPage, Event, ListedAgent, Tunnel, full_name
from pico.node.fleet.sentences import SERVICE_COLUMNS, describe_event, describe_service, describe_state
from pico.runtime.terminal import printable
from pico.wire.throughput import format_round_trip

#: The number of events that ``show`` prints.
_RECENT_EVENTS = 10


@click.command("list", cls=FleetCommand)
@argument("search", required=False, explanation="Part of an agent's name, host, address, endpoint or label.")
@option("--tenant", metavar="NAME", default="", help="List only this tenant's agents. [default: all tenants]")
@option(
    "--label",
    "labels",
    metavar="NAME[=VALUE]",
    multiple=True,
    help="List only the agents that have this label; the flag can be repeated.",
)
@option(
    "--state",
    type=click.Choice(["online", "offline", "failing", "shared"]),
    help="List only online or offline agents, or those with a failing service or a shared name. [default: both]",
)
@option("--dials", metavar="ADDRESS", default="", help="List only the agents that dial this address. [default: all]")
@option("--version", metavar="VERSION", default="", help="List only the agents of this version. [default: all]")
@output_flag(["table", "json"], "Output format.")
def list_agents(
    search: str | None,
    tenant: str,
    labels: Sequence[str],
    state: str | None,
    dials: str,
    version: str,
    url: AdminURL,
    output: str,
) -> None:
    """List the agents of the whole cluster, the offline agents first.

    An agent that has joined is listed until it is removed. Other agents are listed only while they are connected.

    \b
    Examples:
      pico fleet list --state offline
      pico fleet list --tenant acme --label plan=gold -o json
    """
    wanted = {"search": search, "tenant": tenant, "label": labels, "state": state, "dials": dials, "version": version}
    found = fetch_agents(url, wanted)
    if output == "json":
        print_json({"agents": found})
    elif not found:
        none = "your rules cover no agents" if url.is_for_staff else "no agents; invite one with 'pico fleet invite'"
        click.echo("no agent matches" if any(wanted.values()) else none)
    else:
        columns = ("AGENT", "STATE", "VERSION", "SYSTEM", "ADDRESS", "ENDPOINTS")
        click.echo(table(columns, map(_row, found), spare=["SYSTEM", "ADDRESS", "VERSION"]).rstrip())


def fetch_agents(url: AdminURL, filters: Mapping[str, object]) -> list[ListedAgent]:
    """Ask a node for all pages of agents. Empty filters are left out."""
    wanted = {name: value for name, value in filters.items() if value}
    # An agent whose state changes between two pages can be on both.
    found: dict[str, ListedAgent] = {}
    after: str | None = ""
    while after is not None:
        query = urlencode({**wanted, "after": after, "limit": PAGE}, doseq=True, errors="replace")
        page = call(url, "GET", f"{route('fleet', 'agents')}?{query}", AgentPage)
        found.update((agent.id, agent) for agent in page.agents)
        after = page.next
    return list(found.values())


def _row(agent: ListedAgent) -> list[str]:
    name = full_name(agent.tenant, agent.name)
    if agent.joined is None:
        name += " (not joined)"
    return [name, _state(agent), agent.progress, agent.system, agent.address, ", ".join(agent.serves)]


def _state(agent: ListedAgent) -> str:
    copies = f", on {agent.machines} machines" if agent.is_copied else ""
    failing = f"; failing: {', '.join(agent.failing)}" if agent.failing else ""
    waiting = f"; waiting for the customer: {', '.join(agent.refused)}" if agent.refused else ""
    shared = f"; shares the name {', '.join(agent.shared)}" if agent.shared else ""
    hidden = "; has services that you cannot see" if agent.hidden else ""
    return describe_state(agent.state, agent.since, time.time()) + copies + failing + waiting + shared + hidden


@click.command("show", cls=FleetCommand)
@argument("agent", explanation="The agent, as NAME or TENANT/NAME.")
@option("--tenant", metavar="NAME", default="", help="Tenant of the agent. [default: the token's tenant]")
@output_flag(["text", "json"], "Output format.")
def show(agent: str, tenant: str, url: AdminURL, output: str) -> None:
    """Show an agent that has joined: its machine, the health of its services, and its recent events.

    \b
    Example:
      pico fleet show acme/headquarters
    """
    found = fetch_agent(url, agent, tenant)
    if output == "json":
        print_json(found)
        return
    label = host_of_key(EndpointKey(TenantId(found.tenant), "x")).partition(".")[2]
    agent = full_name(found.tenant, found.name)
    if found.ephemeral:
        agent += " (ephemeral)"
    may_serve = ", ".join(found.endpoints)
    if found.ports:
        may_serve += ", also on public ports"
    ends = {target: f" (until {format_time(end)})" for target, end in found.timed_targets.items()}
    targets = ", ".join(each + ends.get(each, "") for each in found.targets)
    if not targets and found.managed:
        targets = "none"
    elif not targets and found.since is not None:
        targets = "none, so it cannot be managed"
    facts = {
        "agent": agent,
        "hostnames": f"ENDPOINT.{label}, for the gateway and SSH" if label not in ("", found.tenant) else "",
        "state": _state(found),
        "host": found.host,
        "address": found.address,
        "dials": found.dials,
        "system": found.system,
        "version": found.version,
        "update": found.update.describe() if found.update else "",
        "update key": ", ".join(found.update_keys),
        "joined": format_time(found.joined) if found.joined else "",
        "may serve": may_serve,
        "private": "yes, so only clients with a token reach its endpoints" if found.private else "",
        "replica of": ", ".join(found.replicas),
        "targets": targets,
        "labels": ", ".join(f"{name}={value}" for name, value in found.labels.items()),
        "id": found.id,
    }
    click.echo("\n".join(f"{name:<11}{printable(value)}" for name, value in facts.items() if value))
    for endpoint in found.shared:
        command = shlex.join(["pico", "fleet", "replicas", full_name(found.tenant, endpoint)])
        advice = f"give each service its own name, or run: {command}"
        click.echo("\n" + printable(f"Requests to {endpoint} alternate between this agent and others; {advice}"))
    if found.services:
        rows = map(describe_service, msgspec.to_builtins(found.services))
        click.echo("\n" + table([each.upper() for each in SERVICE_COLUMNS], rows, spare=["BY"]).rstrip())
    if found.tunnels:
        columns = ("ENDPOINT", "SERVICE", "HOST", "NODE", "ROUND TRIP")
        tunnels = table(columns, map(_tunnel_row, found.tunnels), right=["ROUND TRIP"], spare=["HOST", "NODE"])
        click.echo(f"\n{tunnels.rstrip()}")
    if found.events:
        click.echo("\n" + "\n".join(map(event_line, reversed(found.events[:_RECENT_EVENTS]))))


def fetch_agent(url: AdminURL, agent: str, tenant: str) -> AgentDetails:
    """Ask a node about an agent that is given as ``NAME`` or ``TENANT/NAME``."""
    tenant, name = split_name(agent, tenant)
    return call(url, "GET", route("fleet", "agents", name, tenant=tenant), AgentDetails)


def _tunnel_row(tunnel: Tunnel) -> list[str]:
    rtt = "" if tunnel.rtt_ms is None else format_round_trip(tunnel.rtt_ms)
    error = tunnel.last_error or tunnel.problem  # Nodes of 0.2.0 send only the latter.
    return [tunnel.endpoint, f"down: {error}" if error else tunnel.service, tunnel.host, tunnel.node, rtt]


def event_line(event: Event) -> str:
    """Describe an event in one line that is safe for a terminal."""
    sentence = describe_event(event.type, event.timestamp, msgspec.to_builtins(event.data))
    return printable(f"{format_time(event.timestamp)}  {event.type:<19} {sentence}")
