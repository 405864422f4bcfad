"""The commands ``pico fleet update`` and ``pico fleet updates``."""

from __future__ import annotations

from collections.abc import Sequence

import click

from pico.cli.admin_client import AdminURL, route
from pico.cli.command import argument, option, output_flag, read_duration, refuse_empty
from pico.cli.fleet.client import FleetCommand, call, print_json
from pico.config.text import format_time
from pico.errors import PicoError
from pico.node.fleet.model import DEFAULT_GROUP, DEFAULT_SETTLE, Rollout, RolloutPage
from pico.node.fleet.sentences import describe_progress
from pico.runtime.terminal import printable

#: Seconds in which a node has to verify a release and to choose the agents.
_TIMEOUT = 600.0


@click.command("update", cls=FleetCommand)
@argument("version", explanation="A signed release in fleet.releases. With --pause, --resume or --back, also an ID.")
@argument("agents", nargs=-1, explanation="The agents to update, as NAME or TENANT/NAME.")
@option("--tenant", metavar="NAME", callback=refuse_empty, help="Only this tenant's agents. [default: all tenants]")
@option(
    "--label",
    "labels",
    metavar="NAME[=VALUE]",
    multiple=True,
    help="Only the agents that have this label; the flag can be repeated.",
)
@option(
    "--percent",
    type=click.IntRange(1, 100),
    metavar="NUMBER",
    help="Only about this share of the agents. A larger share includes a smaller one. [default: all that match]",
)
@option(
    "--group",
    type=click.IntRange(min=1),
    metavar="NUMBER",
    default=DEFAULT_GROUP,
    show_default=True,
    help="Maximum number of agents that update at the same time.",
)
@option(
    "--settle",
    metavar="DURATION",
    default=f"{DEFAULT_SETTLE // 60}m",
    show_default=True,
    callback=read_duration,
    help="How long an agent has to run the new version before others follow.",
)
@option("--pause", is_flag=True, help="Pause the rollouts of this version.")
@option("--resume", is_flag=True, help="Continue the rollouts of this version that were paused or have stopped.")
@option("--back", is_flag=True, help="Send the agents that run this version back to their previous versions.")
@output_flag(["text", "json"], "Output format.")
def update(
    version: str,
    agents: Sequence[str],
    tenant: str,
    labels: Sequence[str],
    percent: int | None,
    group: int,
    settle: float,
    url: AdminURL,
    output: str,
    **actions: bool,
) -> None:
    """Update agents to a signed release, in small groups. The rollout stops by itself when agents fail.

    This needs access to the node's state directory, or a token with the right update.

    \b
    Examples:
      pico fleet update 0.3.1 --label ring=early
      pico fleet update 0.3.1 --percent 100
      pico fleet update 0.3.1 --back
    """
    given = [name for name, is_given in actions.items() if is_given]
    if len(given) + bool(agents or labels or percent) > 1:
        raise click.UsageError("--pause, --resume and --back apply to whole rollouts, and exclude each other")
    if given:
        _print(_steer(url, version, tenant, given[0]), output)
        return
    if not (agents or tenant or labels or percent):
        raise click.UsageError("choose agents by name, --tenant, --label or --percent; --percent 100 chooses all")
    wanted = {"version": version, "tenant": tenant, "agents": agents, "labels": labels, "percent": percent or 100}
    body = {**wanted, "group": group, "settle": int(settle)}
    _print([call(url, "POST", route("fleet", "rollouts"), Rollout, body, _TIMEOUT)], output)
    if output == "text":
        click.echo("'pico fleet updates' shows the progress")


def _steer(url: AdminURL, name: str, tenant: str, action: str) -> list[Rollout]:
    """Apply an action to the rollout with an ID, or to the rollouts of a version."""
    ids = [name]
    if not (name.isascii() and name.isdigit()):
        if action == "back":
            body = {"version": name, "tenant": tenant}
            return call(url, "POST", route("fleet", "rollouts", "back"), RolloutPage, body, _TIMEOUT).rollouts
        found = [each for each in _fetch(url, tenant) if each.version == name and not each.back]
        ids = [str(each.id) for each in found if each.state not in ("undone", "choosing")]
    if not ids:
        raise PicoError(f"there is no such rollout of {name}; 'pico fleet updates' lists the rollouts")
    return [call(url, "POST", route("fleet", "rollouts", each, action), Rollout, None, _TIMEOUT) for each in ids]


@click.command("updates", cls=FleetCommand)
@option(
    "--tenant", metavar="NAME", callback=refuse_empty, help="List only this tenant's rollouts. [default: all rollouts]"
)
@output_flag(["text", "json"], "Output format.")
def updates(tenant: str, url: AdminURL, output: str) -> None:
    """Show the progress of the rollouts, the newest first.

    \b
    Example:
      pico fleet updates
    """
    _print(_fetch(url, tenant), output)


def _fetch(url: AdminURL, tenant: str) -> list[Rollout]:
    found: list[Rollout] = []
    after: int | None = 0
    while after is not None:
        page = call(url, "GET", route("fleet", "rollouts", tenant=tenant, after=after), RolloutPage)
        found = found + page.rollouts
        after = page.next
    return found


def _print(rollouts: Sequence[Rollout], output: str) -> None:
    if output == "json":
        print_json({"rollouts": rollouts})
        return
    for each in rollouts:
        state = ""
        if each.state != "running":
            state = f", {each.state} ({each.reason})" if each.reason else f", {each.state}"
        owner = f" of {each.tenant}" if each.tenant else ""
        lines = [
            f"{each.title}: {describe_progress(each.agents)}",
            f"  rollout {each.id}{owner}, started {format_time(each.created)}{state}",
            *(f"  {problem.agent}: {problem.problem}" for problem in (*each.problems, *each.delays)),
        ]
        if each.agents.get("unable"):
            lines.append("  'pico fleet show AGENT' says why an agent cannot update")
        click.echo("\n".join(map(printable, lines)))
    if not rollouts:
        click.echo("no rollouts; start one with 'pico fleet update'")
