"""``pico fleet erase``: delete a customer's agents, invitations and records."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import click

from pico.base.names import TENANT_RULE, is_tenant
from pico.cli.admin_client import AdminURL, route
from pico.cli.command import argument, option, output_flag
from pico.cli.fleet.client import FleetCommand, as_csv, call, print_json
from pico.cli.fleet.reports import fetch_usage
from pico.cli.options import warn
from pico.config.text import format_time
from pico.errors import PicoError
from pico.node.fleet.model import Erasure, Usage
from pico.runtime.terminal import has_keyboard, printable

#: Seconds to wait for the erasure.
_TIMEOUT: Final = 300.0

#: The number of months that cover the 800 days for which nodes keep usage.
_MONTHS: Final = 28

#: The maximum number of remaining names of each kind that the text shows.
_SHOWN: Final = 10


@click.command("erase", cls=FleetCommand)
@argument("tenant", explanation="The customer's tenant.")
@option("--usage", "path", metavar="FILE", help="First export all of the tenant's usage as CSV. [default: no export]")
@option("--yes", is_flag=True, help="Do not ask for confirmation.")
@output_flag(["text", "json"], "Output format.")
def erase(tenant: str, path: str | None, yes: bool, url: AdminURL, output: str) -> None:
    """Remove a tenant's agents and invitations, and delete its records, including its usage. This cannot be undone.

    The command says which names the nodes have to keep, and until when. If it is interrupted, run it again.

    \b
    Example:
      pico fleet erase acme --usage acme.csv
    """
    if not (tenant and is_tenant(tenant)):
        raise click.UsageError(f"the tenant must have {TENANT_RULE}")
    if path == "":
        raise click.UsageError("--usage: name a file")
    if not yes:
        if output != "text" or not has_keyboard():
            raise click.UsageError("erasing cannot be undone; add --yes, and --usage FILE if bills depend on the usage")
        if path is None and _all_usage(url, tenant):
            question = "The usage will be deleted too. File to export it to, or nothing to skip that"
            path = click.prompt(question, default="", show_default=False, err=True)
        if not click.confirm(f"Erase {tenant} with all its agents, invitations and records?", err=True):
            raise PicoError("cancelled")
    if path:
        _export(_all_usage(url, tenant), Path(path))
    result = call(url, "DELETE", route("fleet", "tenants", tenant), Erasure, timeout=_TIMEOUT)
    if output == "json":
        print_json(result)
    else:
        _show(result)
    warn(printable(f"node {each.node} did not confirm: {each.reason}") for each in result.unconfirmed)
    if result.connected_agents:
        advice = f"revoke their tokens with 'pico token revoke --tenant {tenant}', and erase the tenant again"
        warn([f"agents that have not joined are still connected: {result.connected_agents}; {advice}"])
    if result.problem:
        raise PicoError(printable(f"the database's files may still contain the records: {result.problem}; try again"))


def _all_usage(url: AdminURL, tenant: str) -> list[Usage]:
    today = datetime.now(UTC)
    # The next month is included, because the database's clock may be ahead.
    last = today.year * 12 + today.month
    months = [f"{each // 12}-{each % 12 + 1:02}" for each in range(last - _MONTHS, last + 1)]
    return [row for month in months for row in fetch_usage(url, month, tenant)]


def _export(usage: Sequence[Usage], path: Path) -> None:
    """Write the usage to a file. A repeated command never replaces an export with what the erasure has left."""
    from pico.base.state_files import write_private

    content = as_csv(Usage, usage).encode()
    try:
        if not path.exists():
            write_private(path, content)
        elif not (path.is_file() and set(content.splitlines()) <= set(path.read_bytes().splitlines())):
            raise PicoError(f"--usage: {path} exists, and lacks some of the usage; name a new file")
    except OSError as error:
        raise PicoError(f"--usage: cannot write {path}: {error.strerror}; nothing was erased") from None


def _show(result: Erasure) -> None:
    if result.deleted_records:
        summary = f"erased {result.tenant}; agents: {result.removed_agents}, records: {result.deleted_records}"
    else:
        summary = f"the database has no records of {result.tenant}"
    lines = [f"{summary}; confirmed by {', '.join(result.confirmed)}"]
    lines.append("The nodes finish within a minute. To refuse old tokens, they keep the tenant's name in these files:")
    for each in result.remaining:
        until = f"until {format_time(each.until)}" if each.until else "forever"
        more = [f"{len(each.names) - _SHOWN} more"] if len(each.names) > _SHOWN else []
        names = ", ".join([*each.names[:_SHOWN], *more])
        lines.append(f"  {each.kind}.json, {until}" + (f", with {names}" if names else ""))
    lines.append("Not erased: logs, metrics, backups, delivered events, the nodes' settings and certificates,")
    lines.append("and the files of a PostgreSQL server. Tokens that you have issued work until you revoke them.")
    click.echo("\n".join(map(printable, lines)))
