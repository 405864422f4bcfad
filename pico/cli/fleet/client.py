"""What the commands ``pico fleet`` and ``pico database`` share: requests to the fleet's API, and their output."""

from __future__ import annotations

import csv
import io
import re
import sys
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TypeVar

import attrs
import click
import msgspec

from pico.cli.admin_client import TIMEOUT, AdminCommand, AdminURL, RequestRefused, fetch
from pico.cli.command import Option
from pico.cli.options import load_config
from pico.config.addresses import is_local, parse_address
from pico.config.server import ServerConfig
from pico.errors import PicoError
from pico.node.fleet.operator_key import OPERATOR_KEY, operator_token
from pico.runtime.terminal import is_terminal, printable

_T = TypeVar("_T")

#: The most items that a node sends in one page.
PAGE = 1000


class APIRefusal(PicoError):
    """The API has refused a request.

    :ivar answer: the fields of :class:`~pico.node.fleet.model.Problem`.
    """

    def __init__(self, refusal: RequestRefused) -> None:
        super().__init__(refusal.reason if "detail" in refusal.answer else str(refusal))
        self.answer = refusal.answer


class FleetCommand(AdminCommand):
    """A command for the fleet's API, which can also find the admin port in the configuration file of a node."""

    is_for_staff = True

    def __init__(self, *args: object, **kwargs: object) -> None:
        super().__init__(*args, **kwargs)
        explanation = "Configuration file of a node on this machine, whose admin port is used. [default: none]"
        self.params.append(Option(["-c", "--config.path", "node_file"], metavar="FILE", common=False, help=explanation))

    def invoke(self, ctx: click.Context) -> object:
        if path := ctx.params.pop("node_file"):
            admin = load_config(ServerConfig, {"config.path": path}).config.admin
            address = parse_address(admin.bind_addr)
            url = AdminURL(admin.tls.enabled, address.local_host, address.port, "")
            ctx.obj = {"server.url": str(url), **(ctx.obj or {})}
        return super().invoke(ctx)


def call(url: AdminURL, method: str, path: str, result: type[_T], body: object = None, timeout: float = TIMEOUT) -> _T:
    """Request a route of the API. Without a token, the key in the state directory of a node on this machine is used.

    :raises PicoError: the request has failed or was refused.
    """
    try:
        try:
            value = fetch(url, path, timeout, method, body).value
        except RequestRefused as refusal:
            value = fetch(with_operator_token(url, refusal), path, timeout, method, body).value
        return msgspec.convert(value, result)
    except RequestRefused as refusal:
        if refusal.status == 404 and refusal.answer.get("error") == "not found":
            raise PicoError(f"{url} has no such route; is it the admin port of a node of this version?") from None
        raise APIRefusal(refusal) from None
    except msgspec.ValidationError:
        raise PicoError(f"{url}{path}: unexpected response; is this the admin port of a node?") from None


def with_operator_token(url: AdminURL, refusal: RequestRefused, seconds: int = 60) -> AdminURL:
    """Sign a token for some seconds with the key that a refusal names, or raise the refusal again."""
    named = refusal.answer.get("key_file")
    if url.token or not is_local(url.host) or not isinstance(named, str) or not Path(named).match(OPERATOR_KEY):
        raise refusal
    try:
        key = Path(named).read_text().strip()
        port = url.port or (443 if url.secure else 80)
        return attrs.evolve(url, token=operator_token(key, port, time.time(), seconds))
    except (OSError, ValueError):
        raise refusal from None


def split_name(text: str, tenant: str = "") -> tuple[str, str]:
    """Return the tenant and the name of an agent that is given as ``NAME`` or ``TENANT/NAME``.

    :param tenant: the value of ``--tenant``.
    """
    named, slash, name = text.rpartition("/")
    if not name or (slash and not named):
        raise click.UsageError(f"{text!r} is not the name of an agent; write NAME or TENANT/NAME")
    if not re.fullmatch("[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?", name):
        raise click.UsageError(f"{name!r}: an agent's name has up to 63 lowercase letters, digits and inner hyphens")
    if named and tenant and named != tenant:
        raise click.UsageError(f"{text!r} and --tenant name different tenants")
    return named or tenant, name


def print_json(value: object) -> None:
    from pico.cli.nodes.status_forms import as_json

    click.echo(as_json(msgspec.to_builtins(value)).rstrip())


def as_csv(kind: type[msgspec.Struct], rows: Sequence[msgspec.Struct]) -> str:
    """Format rows as CSV. An apostrophe precedes each text that a spreadsheet could take for a formula, also after a
    semicolon, at which spreadsheets in many countries split a line.
    """

    def cell(value: object) -> object:
        if not isinstance(value, str):
            return value
        return re.sub(r"(^|;)(?=\W)", r"\1'", printable(value))

    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow(kind.__struct_fields__)
    writer.writerows(map(cell, msgspec.to_builtins(row).values()) for row in rows)
    return text.getvalue()


def table(
    columns: Sequence[str], rows: Iterable[Sequence[str]], *, right: Iterable[str] = (), spare: Sequence[str] = ()
) -> str:
    """Draw a table whose cells may contain any text.

    :param right: the right-aligned columns.
    :param spare: the columns that narrow terminals omit, the least important first.
    """
    from rich.console import Console

    from pico.cli.nodes.status_forms import Table
    from pico.cli.nodes.status_watch import table_text

    cells = [[printable(cell) or "-" for cell in row] for row in rows]
    console = Console(highlight=False, emoji=False, markup=False) if is_terminal(sys.stdout) else None
    return table_text(Table(columns, cells, frozenset(right), spare=spare), console=console)
