"""``pico fleet``: invite, change and remove the agents of a fleet, through the admin port of a node."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import click
import msgspec

from pico.base.names import OWN_NAME
from pico.cli.admin_client import AdminURL, route
from pico.cli.command import Decorated, Group, argument, option, output_flag, read_duration
from pico.cli.fleet.client import APIRefusal, FleetCommand, call, print_json, split_name
from pico.cli.fleet.connections import connections
from pico.cli.fleet.console import console
from pico.cli.fleet.erase import erase
from pico.cli.fleet.invitations import fetch_invitations, invitation_table
from pico.cli.fleet.listing import list_agents, show
from pico.cli.fleet.publish import publish
from pico.cli.fleet.replicas import can_ask, choose, is_unknown_to_node, replicas, strict_flag, wants_replicas
from pico.cli.fleet.reports import events, notify, usage
from pico.cli.fleet.services import as_url, check, expose, unexpose
from pico.cli.fleet.unknown import adopt, unknown
from pico.cli.fleet.updates import update, updates
from pico.cli.options import warn
from pico.config.doubts import doubt_endpoint, doubt_target
from pico.config.text import format_duration
from pico.errors import PicoError
from pico.node.fleet.model import (
    SHARED_NAME,
    SIMILAR_TENANT,
    Agent,
    CreatedInvitation,
    InstallLines,
    Invitation,
    PublicSettings,
    Removal,
    full_name,
)
from pico.runtime.terminal import printable

_DAY = 86_400


_JOBS = {
    "Add and remove agents": ["invite", "invitations", "withdraw", "change", "remove", "erase"],
    "Open services": ["expose", "unexpose", "check", "replicas"],
    "Watch the fleet": ["console", "list", "show", "events", "connections", "usage", "notify"],
    "Update agents": ["publish", "update", "updates"],
    "After restoring a backup": ["unknown", "adopt"],
}


@click.group("fleet", cls=Group, jobs=_JOBS)
def fleet() -> None:
    """Manage the agents in your customers' networks. Each customer is a tenant.

    A change needs access to the node's state directory, or a token with the right fleet.

    \b
    Examples:
      pico fleet invite acme/headquarters --endpoint "*" --private
      pico fleet remove acme/headquarters
    """


for _command in (list_agents, show, expose, unexpose, check, update, updates, events, connections, notify, usage):
    fleet.add_command(_command)
fleet.add_command(replicas)
fleet.add_command(unknown)
fleet.add_command(adopt)
fleet.add_command(erase)
fleet.add_command(publish)
fleet.add_command(console)


def _read_labels(ctx: click.Context, param: click.Parameter, pairs: Sequence[str]) -> dict[str, str]:
    labels: dict[str, str] = {}
    for pair in pairs:
        name, equals, value = pair.partition("=")
        if not equals or name in labels:
            raise click.BadParameter(f"{pair!r}: write NAME=VALUE, and give each name once", ctx, param)
        labels[name] = value
    return labels


def _agent_flags(command: Decorated) -> Decorated:
    """Add the flags that describe an agent, both before and after it has joined."""
    endpoints = option(
        "--endpoint",
        "endpoints",
        metavar="NAME",
        multiple=True,
        callback=lambda ctx, param, values: [name.strip() for value in values for name in value.split(",")],
        help='Endpoint that the agent may serve, or a pattern such as "*" or "{name}-api", in which {name} is the '
        "agent's name; the flag can be repeated.",
    )
    labels = option(
        "--label",
        "labels",
        metavar="NAME=VALUE",
        multiple=True,
        callback=_read_labels,
        help="Label by which you can find the agent; the flag can be repeated.",
    )
    return endpoints(labels(command))


_tenant_flag = option("--tenant", metavar="NAME", default="", help="Tenant of the agent. [default: the token's tenant]")
_agent_argument = argument("agent", explanation="The agent, as NAME or TENANT/NAME.")


@fleet.command("invite", cls=FleetCommand)
@argument("name", required=False, explanation="Name of the agent. [default: its hostname with a random suffix]")
@_tenant_flag
@_agent_flags
@option("--private", is_flag=True, help="Let only clients with a token reach the agent's endpoints.")
@option(
    "--expose",
    "services",
    metavar="ENDPOINT=ADDRESS",
    multiple=True,
    callback=_read_labels,
    common=False,
    help="Private service with which a managed agent starts, as for 'pico fleet expose'; the flag can be repeated.",
)
@option(
    "--replica",
    is_flag=True,
    common=False,
    help="Let the agent share its services, and the endpoints without * and {name}, with copies at other agents.",
)
@strict_flag
@option("--ports", is_flag=True, help="Let the agent get public TCP and UDP ports.")
@option(
    "--uses",
    type=click.IntRange(min=1),
    metavar="NUMBER",
    default=1,
    show_default=True,
    help="How many agents may join. With more than one, each name gets a random suffix.",
)
@option(
    "--expires",
    metavar="DURATION",
    default="7d",
    show_default=True,
    callback=read_duration,
    help="How long the invitation can be used.",
)
@option(
    "--ephemeral",
    is_flag=True,
    common=False,
    help="Forget each agent after it has been offline for a day, as for CI jobs.",
)
@option(
    "--replace", is_flag=True, common=False, help="Let a new machine take the place of the agent that has this name."
)
@option(
    "--target",
    "targets",
    metavar="HOST|NETWORK",
    multiple=True,
    help="What the agent may reach, for the install command; the flag can be repeated. With --replace, the old "
    "machine's targets take the place of the default. [default: localhost]",
)
@option(
    "--update-key",
    "update_keys",
    metavar="KEY",
    multiple=True,
    help="Public SSH key that signs releases, for the install command; the flag can be repeated.",
)
@option("--default-update-keys", is_flag=True, common=False, help="Also use the keys in the node's fleet.update_keys.")
@option(
    "--release",
    metavar="VERSION",
    default="",
    common=False,
    help="Published version for the install command. [default: the node's version]",
)
@option(
    "--url",
    "address",
    metavar="URL",
    default="",
    common=False,
    help="Address of the nodes for agents. [default: fleet.url]",
)
@output_flag(["text", "json"], "Output format.")
def invite(
    name: str | None,
    tenant: str,
    endpoints: Sequence[str],
    labels: dict[str, str],
    private: bool,
    services: dict[str, str],
    replica: bool,
    strict: bool,
    ports: bool,
    uses: int,
    expires: float,
    ephemeral: bool,
    replace: bool,
    targets: Sequence[str],
    update_keys: Sequence[str],
    default_update_keys: bool,
    release: str,
    address: str,
    url: AdminURL,
    output: str,
) -> None:
    """Create an invitation, with which a machine joins the fleet.

    The invitation is shown only once. Anyone who has it can join, so send it as you would send a password. If the node
    has releases, you also get an install command for Linux and one for Windows, which set up the agent as a service.

    \b
    Examples:
      pico fleet invite headquarters --tenant acme --endpoint "*"
      pico fleet invite camera --uses 500 --endpoint "{name}" -o json
    """
    if not endpoints:
        raise click.UsageError('name an --endpoint; "*" allows all endpoints of the tenant')
    if expires < 1:
        raise click.UsageError("--expires: must be at least 1s; every invitation expires")
    tenant, name = split_name(name, tenant) if name is not None else (tenant, None)
    wanted = {"name": name, "tenant": tenant, "endpoints": endpoints, "labels": labels, "ports": ports, "uses": uses}
    terms: dict[str, object] = {"expires_in": int(expires), "ephemeral": ephemeral, "replace": replace, "url": address}
    terms |= {"private": True} if private else {}  # Nodes of 0.2.0 refuse the field.
    if default_update_keys:
        if not (keys := call(url, "GET", route("fleet", "settings"), PublicSettings).update_keys):
            raise PicoError("--default-update-keys: the node has none; set fleet.update_keys, or use --update-key")
        update_keys = [*dict.fromkeys([*update_keys, *keys])]
    install = {"targets": targets, "update_keys": update_keys, "release": release}
    terms |= {"install": install} if any(install.values()) else {}
    exposed = [{"endpoint": endpoint, "address": as_url(text)} for endpoint, text in services.items()]
    terms |= {"services": exposed} if exposed else {}
    terms |= {flag: True for flag, is_set in (("replica", replica), ("strict", strict)) if is_set}
    warn(f"--endpoint: {doubt}" for each in endpoints if (doubt := doubt_endpoint(each.replace(OWN_NAME, "*"))))
    warn(f"--target {doubt}" for doubt in map(doubt_target, targets) if doubt)
    if not strict and can_ask(output):
        made = _invite_asking(url, {**wanted, **terms})
    else:
        made = _invite(url, {**wanted, **terms})
    warn(map(printable, made.warnings))
    if output == "json":
        print_json(made)
        return
    where = "the other machine" if uses == 1 else f"each of up to {uses} machines"
    days, rest = divmod(int(expires), _DAY)
    within = f"{days} days" if days > 1 and not rest else format_duration(expires)
    if made.install is not None:
        click.echo(f"On {where}, run one of these commands within {within}.\n")
        _show_install_commands(made.install)
        click.echo(f"If the machine has Pico already:\n  pico join {printable(made.invitation)}\n")
    else:
        click.echo(f"On {where}, run this within {within}:\n  pico join {printable(made.invitation)}\n")
        if private or services:
            click.echo(
                "Then start the agent there, with the addresses that you may reach:\n  pico agent managed --target …\n"
            )
    who = f"The agent {full_name(made.tenant, made.name)}" if made.name and uses == 1 else "The agent"
    click.echo(printable(f"{who} connects to {made.url}, and may serve {_scope(made)}."))
    click.echo(printable(made.explanation))


def _show_install_commands(install: InstallLines) -> None:
    for shell, command in (
        ("bash, zsh or sh on Linux", install.linux),
        ("PowerShell as administrator", install.windows),
    ):
        if command:
            click.echo(printable(f"To install Pico {install.release} as a service, in {shell}:"))
            click.echo(f"  {printable(command)}\n")


def _invite(url: AdminURL, request: Mapping[str, object]) -> CreatedInvitation:
    return call(url, "POST", route("fleet", "invitations"), CreatedInvitation, request)


def _invite_asking(url: AdminURL, request: dict[str, Any]) -> CreatedInvitation:
    """Create an invitation, and let the user decide about each name that could lead to two places."""
    while True:
        try:
            return _invite(url, {**request, "strict": True})
        except APIRefusal as refusal:
            if is_unknown_to_node(refusal):
                return _invite(url, request)
            error = refusal.answer.get("error")
            if error not in (SHARED_NAME, SIMILAR_TENANT):
                raise
            problem = str(refusal.answer["detail"])
            name = str(refusal.answer["name"])
        if error == SIMILAR_TENANT:
            choices = {"existing": f"invite an agent of {name}", "new": f"add the customer {request['tenant']}"}
            if choose(f"{problem}.", choices) == "new":
                return msgspec.structs.replace(_invite(url, request), warnings=[])
            request["tenant"] = name
        elif wants_replicas(problem, f"{OWN_NAME}-{name}"):
            _service_named(request, name)["replica"] = True
        else:
            service = _service_named(request, name)
            former = service["endpoint"]
            service["endpoint"] = f"{OWN_NAME}-{name}"
            request["endpoints"] = [service["endpoint"] if each == former else each for each in request["endpoints"]]


def _service_named(request: Mapping[str, Any], endpoint: str) -> dict[str, Any]:
    services: list[dict[str, Any]] = request["services"]
    return next(each for each in services if each["endpoint"].replace(OWN_NAME, request["name"] or "") == endpoint)


def _scope(record: Invitation | Agent) -> str:
    names = "all endpoints" if "*" in record.endpoints else f"the endpoints {', '.join(record.endpoints)}"
    return f"{names} of the tenant {record.tenant}" if record.tenant else names


@fleet.command("invitations", cls=FleetCommand)
@option("--tenant", metavar="NAME", default="", help="List only this tenant's invitations. [default: all tenants]")
@option("--all", "everything", is_flag=True, help="Also list invitations that are used up, expired or withdrawn.")
@output_flag(["table", "json"], "Output format.")
def invitations(tenant: str, everything: bool, url: AdminURL, output: str) -> None:
    """List the open invitations, without their secrets.

    \b
    Example:
      pico fleet invitations --all
    """
    found = [each for each in fetch_invitations(url, tenant=tenant) if everything or each.state == "open"]
    if output == "json":
        print_json({"invitations": found})
    elif not found:
        click.echo(f"no {'' if everything else 'open '}invitations; create one with 'pico fleet invite'")
    else:
        click.echo(invitation_table(found))


@fleet.command("withdraw", cls=FleetCommand)
@argument("invitation", metavar="ID", explanation="The invitation's ID, as 'pico fleet invitations' shows it.")
@output_flag(["text", "json"], "Output format.")
def withdraw(invitation: str, url: AdminURL, output: str) -> None:
    """Withdraw an invitation. Agents that have joined with it stay in the fleet.

    \b
    Example:
      pico fleet withdraw k7m2xq9d4hbr
    """
    if not (invitation.isascii() and invitation.isalnum()):
        # The text may be the invitation itself, which must not become part of a URL.
        raise click.UsageError("give the invitation's ID, which 'pico fleet invitations' shows")
    record = call(url, "DELETE", route("fleet", "invitations", invitation), Invitation)
    if output == "json":
        print_json(record)
        return
    state = {"used": "was already used up", "expired": "had already expired"}.get(record.state, "is withdrawn")
    joined = f"; agents that have joined with it: {record.used}" if record.used else ""
    click.echo(f"the invitation {invitation} {state}{joined}")


@fleet.command("change", cls=FleetCommand)
@_agent_argument
@_tenant_flag
@_agent_flags
@option("--remove-label", "unwanted", metavar="NAME", multiple=True, help="Label to remove; the flag can be repeated.")
@option("--private/--no-private", default=None, help="Whether clients need a token to reach it. [default: no change]")
@option("--ports/--no-ports", default=None, help="Whether the agent may get public ports. [default: no change]")
@output_flag(["text", "json"], "Output format.")
def change(
    agent: str,
    tenant: str,
    endpoints: Sequence[str],
    labels: dict[str, str],
    unwanted: Sequence[str],
    private: bool | None,
    ports: bool | None,
    url: AdminURL,
    output: str,
) -> None:
    """Change an agent's endpoints, labels or rights, without a new invitation.

    --endpoint replaces all of the agent's endpoints, and --label leaves the other labels as they are. A running
    agent follows each change within seconds.

    \b
    Example:
      pico fleet change acme/headquarters --endpoint api --endpoint db --label plan=gold
    """
    tenant, name = split_name(agent, tenant)
    path = route("fleet", "agents", name, tenant=tenant)
    fields = {"endpoints": endpoints or None, "labels": {**dict.fromkeys(unwanted), **labels} or None, "ports": ports}
    body = {field: value for field, value in {**fields, "private": private}.items() if value is not None}
    if not body:
        raise click.UsageError("name what to change, for example with --endpoint, --label, --private or --no-ports")
    changed = call(url, "PATCH", path, Agent, body)
    if output == "json":
        print_json(changed)
        return
    shown = ", ".join(f"{label}={value}" for label, value in changed.labels.items()) or "none"
    public = ""
    if changed.private:
        public = ", only for clients with a token"
    elif changed.ports:
        public = ", also on public ports"
    click.echo(printable(f"{full_name(changed.tenant, name)} may serve {_scope(changed)}{public}; labels: {shown}"))


@fleet.command("remove", cls=FleetCommand)
@_agent_argument
@_tenant_flag
@option("--from-backup", is_flag=True, help="After a restore, spare a later machine that has the same name.")
@output_flag(["text", "json"], "Output format.")
def remove(agent: str, tenant: str, from_backup: bool, url: AdminURL, output: str) -> None:
    """Remove an agent for good, and close its tunnels on all nodes. This works while the database is down, too.

    Open invitations for the agent's name are withdrawn, even if no agent has joined with that name.

    \b
    Example:
      pico fleet remove acme/headquarters
    """
    tenant, name = split_name(agent, tenant)
    path = route("fleet", "agents", name, tenant=tenant, from_backup="true" if from_backup else None)
    removal = call(url, "DELETE", path, Removal)
    if output == "json":
        print_json(removal)
    elif removal.was_removed:
        click.echo("the backup's machine was removed already, so nothing has changed; any later machine stays")
    else:
        confirmed = f"; confirmed by {', '.join(removal.confirmed)}" if removal.confirmed else ""
        who = full_name(removal.tenant, name)
        if from_backup:
            who = f"the backup's machine of {who}"
        click.echo(printable(f"no agent has joined as {who}" if removal.id == "" else f"removed {who}{confirmed}"))
        if removal.withdrawn_invitations:
            click.echo(printable(f"invitations withdrawn: {', '.join(removal.withdrawn_invitations)}"))
    warn(printable(f"node {each.node} did not confirm: {each.reason}") for each in removal.unconfirmed)
    if removal.id is None:
        warn(
            ["the database cannot be used, so the node has not checked that an agent has this name; check its spelling"]
        )
