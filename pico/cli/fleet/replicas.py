"""Sharing a name is a choice: the command ``pico fleet replicas``, and the questions that other commands ask."""

from __future__ import annotations

import sys
from collections.abc import Mapping

import click

from pico.base.names import split_name
from pico.cli.admin_client import AdminURL, route
from pico.cli.command import argument, option, output_flag, refuse_empty
from pico.cli.fleet.client import APIRefusal, FleetCommand, call, print_json
from pico.config.kinds import parse_full_name
from pico.errors import PicoError
from pico.node.fleet.model import Replicas, full_name
from pico.runtime.terminal import is_terminal, printable

strict_flag = option(
    "--strict",
    is_flag=True,
    common=False,
    help="Fail if a name could lead to two places. [default: ask on a terminal, and otherwise warn]",
)


def can_ask(output: str) -> bool:
    return output == "text" and is_terminal(sys.stdin) and is_terminal(sys.stderr)


def is_unknown_to_node(refusal: APIRefusal) -> bool:
    """Return whether a node of version 0.4.0 has refused the field ``strict`` or ``replica``."""
    return any(f"unknown field `{name}`" in str(refusal) for name in ("strict", "replica"))


def choose(problem: str, choices: Mapping[str, str]) -> str:
    """Ask the user, and return the chosen word. The first choice is the default.

    :raises PicoError: the user has cancelled.
    """
    choices = {**choices, "cancel": "change nothing"}
    click.echo(printable(problem), err=True)
    for word, meaning in choices.items():
        click.echo(printable(f"  {word:<9}{meaning}"), err=True)
    chosen: str = click.prompt(
        "Your choice", type=click.Choice(list(choices)), default=next(iter(choices)), show_choices=False, err=True
    )
    if chosen == "cancel":
        raise PicoError("cancelled")
    return chosen


def wants_replicas(problem: str, separate: str) -> bool:
    """Ask whether services that would share a name are replicas, or should get the name ``separate``."""
    choices = {
        "rename": f"they are different services, so use the name {separate}",
        "replica": "they are copies of one service, and any of them may get a request",
    }
    return choose(f"{problem.partition('; use a name')[0]}.", choices) == "replica"


@click.command("replicas", cls=FleetCommand)
@argument("endpoint", explanation="The endpoint, as ENDPOINT or TENANT/ENDPOINT.")
@option("--tenant", metavar="NAME", callback=refuse_empty, help="Tenant of the endpoint. [default: the token's tenant]")
@option("--unmark", is_flag=True, help="Remove the marks, so that the name is a problem again while it is shared.")
@output_flag(["text", "json"], "Output format.")
def replicas(endpoint: str, tenant: str, unmark: bool, url: AdminURL, output: str) -> None:
    """Mark the services that share a name as replicas of each other.

    Requests alternate between all agents that serve an endpoint. Until you confirm that this is intended, these agents
    need attention. A token needs the right expose.

    \b
    Example:
      pico fleet replicas acme/api
    """
    try:
        key = split_name(parse_full_name(endpoint))
    except ValueError as error:
        raise click.UsageError(f"ENDPOINT: {error}") from None
    if key.tenant and tenant and key.tenant != tenant:
        raise click.UsageError(f"{endpoint!r} and --tenant name different tenants")
    path = route("fleet", "replicas", key.endpoint, tenant=key.tenant or tenant)
    found = call(url, "DELETE" if unmark else "PUT", path, Replicas)
    if output == "json":
        print_json(found)
        return
    verdict = "no longer marked as replicas" if unmark else "marked as replicas"
    agents = ", ".join(found.agents) or "open invitations"
    click.echo(printable(f"{full_name(found.tenant, found.endpoint)} is {verdict} at {agents}"))
