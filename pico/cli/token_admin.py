"""The commands ``pico token list`` and ``pico token revoke``, which use the admin port of a node."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from typing import TypeVar

import click
import msgspec

from pico.cli.admin import TIMEOUT, AdminCommand, AdminURL, fetch, route
from pico.cli.command import argument, is_terminal, option, output_flag, printable
from pico.cli.options import warn
from pico.errors import PicoError

_T = TypeVar("_T")

#: If nodes disagree about the status of a token, the status that comes first here is shown.
_STATUSES = ("in use", "revoked", "expired", "idle")


class _Token(msgspec.Struct):
    tenant: str
    subject: str
    id: str
    endpoints: list[str]
    status: str
    issued: str | None
    expires: str | None
    last_used: str
    tunnels: int
    connections: int
    nodes: list[str] = []


class _Revocation(msgspec.Struct, frozen=True, order=True):
    tenant: str
    subject: str
    issued_before: str


class _Listing(msgspec.Struct):
    tokens: list[_Token]
    revocations: list[_Revocation]


class _Node(msgspec.Struct):
    id: str
    status: str


class _Problem(msgspec.Struct):
    node: str
    reason: str


class _Result(_Revocation, frozen=True):
    confirmed: list[str]
    unconfirmed: list[_Problem]
    other_tenants: list[str]


@click.command("list", cls=AdminCommand)
@output_flag(["table", "json"], "Output format.")
def list_tokens(url: AdminURL, output: str) -> None:
    """List the tokens that the nodes have seen since they started, and the revoked subjects.

    A token counts as in use if a tunnel or WebSocket that was opened with it is still open, or if the token was sent in
    the last minute.

    \b
    Example:
      pico token list
    """
    listings, missing = _ask_all_nodes(url)
    warn([printable(f"the tokens of node {each.node} are missing: {each.reason}") for each in missing])
    if not listings:
        raise PicoError("no node has listed its tokens; nodes of earlier versions need an upgrade for this")
    tokens = _merge(listings)
    known = sorted(each for listing in listings.values() for each in listing.revocations)
    revocations = list({(each.tenant, each.subject): each for each in known}.values())
    if output == "json":
        _print_json({"tokens": tokens, "revocations": revocations, "missing": missing})
        return
    click.echo(_table(tokens) if tokens else "no node has seen a token since it started")
    for each in revocations:
        click.echo(f"revoked: {_describe(each)}")


@click.command("revoke", cls=AdminCommand)
@argument("subject", explanation="Owner of the tokens, as given to 'pico token issue --subject'.")
@option("--tenant", metavar="NAME", default="", help="Tenant of the tokens. [default: tokens without a tenant]")
@output_flag(["text", "json"], "Output format.")
def revoke(subject: str, tenant: str, url: AdminURL, output: str) -> None:
    """Revoke all tokens issued to a subject so far, and close their connections on all nodes.

    A token that is issued afterwards works. The command names the nodes that did not confirm the revocation, and fails
    if no node could store the revocation.

    Nodes accept this command from their own machine and from the addresses in admin.allow_control_from.

    \b
    Examples:
      pico token revoke bob
      pico token revoke bob --tenant acme
    """
    from pico.node.tokens.revocations import Subject

    problem = Subject(tenant, subject).problem
    if problem:
        raise click.UsageError(problem)
    result = _request(url, route("tokens", "revoke", subject=subject, tenant=tenant or None), _Result, "POST")
    if output == "json":
        _print_json(result)
    else:
        click.echo(f"revoked {_describe(result)}; confirmed by {printable(', '.join(result.confirmed))}")
    warn([printable(f"node {each.node} did not confirm: {each.reason}") for each in result.unconfirmed])
    if not result.other_tenants and _is_unknown(url, tenant, subject):
        warn(
            [printable(f"no node has seen a token of {subject} since it started; check the name with: pico token list")]
        )
    for other in result.other_tenants:
        where, advice = (f"of tenant {other}", f"add --tenant {other}") if other else ("without one", "omit --tenant")
        warn([printable(f"this covers only one tenant, but {subject} also has tokens {where}; for those, {advice}")])


def _ask_all_nodes(url: AdminURL) -> tuple[Mapping[str, _Listing], list[_Problem]]:
    """Return the tokens that each node has seen, and the nodes that could not be asked."""
    listings: dict[str, _Listing] = {}
    missing: list[_Problem] = []
    for node in _request(url, route("status", "cluster", "nodes"), list[_Node]):
        if node.status == "unreachable":
            missing.append(_Problem(node.id, "it is unreachable"))
        elif node.status != "left":
            try:
                listings[node.id] = _request(url, route("status", "tokens", forward=node.id), _Listing)
            except PicoError as error:
                missing.append(_Problem(node.id, str(error)))
    return listings, missing


def _is_unknown(url: AdminURL, tenant: str, subject: str) -> bool:
    """Whether the nodes that can be asked have seen no token of a subject, which suggests a typing error."""
    try:
        listings = _ask_all_nodes(url)[0].values()
    except PicoError:
        return False
    seen = {(token.tenant, token.subject) for listing in listings for token in listing.tokens}
    return bool(listings) and (tenant, subject) not in seen


def _request(url: AdminURL, path: str, content: type[_T], method: str = "GET") -> _T:
    try:
        return msgspec.convert(fetch(url, path, TIMEOUT, method).value, content)
    except msgspec.ValidationError:
        raise PicoError(f"{url}{path}: unexpected response; is this the admin port of a node?") from None


def _print_json(value: object) -> None:
    from pico.cli.status_forms import as_json

    click.echo(as_json(msgspec.to_builtins(value)).rstrip())


def _describe(revocation: _Revocation) -> str:
    tenant = f" of tenant {revocation.tenant}" if revocation.tenant else ""
    return printable(f"the tokens of {revocation.subject}{tenant} issued before {revocation.issued_before}")


def _merge(listings: Mapping[str, _Listing]) -> list[_Token]:
    """Merge the token lists of several nodes, given by node ID, into one list in which each token appears once, with
    the nodes that have seen it.
    """
    merged: dict[tuple[str, ...], _Token] = {}
    for node, listing in listings.items():
        for token in listing.tokens:
            key = (token.tenant, token.subject, token.issued or "", token.id, token.expires or "", *token.endpoints)
            known = merged.setdefault(key, token)
            known.nodes.append(node)
            if known is not token:
                known.tunnels += token.tunnels
                known.connections += token.connections
                known.last_used = max(known.last_used, token.last_used)
                known.status = next((each for each in _STATUSES if each in (known.status, token.status)), known.status)
    return [merged[key] for key in sorted(merged)]


def _table(tokens: Sequence[_Token]) -> str:
    from rich.console import Console

    from pico.cli.status_forms import Table
    from pico.cli.status_watch import table_text

    columns = ("TENANT", "SUBJECT", "ID", "ENDPOINTS", "STATUS", "TUNNELS", "CLIENTS", "LAST USED", "EXPIRES")
    rows = [
        [
            *(printable(text) or "-" for text in (each.tenant, each.subject, each.id, ",".join(each.endpoints))),
            *map(printable, (each.status, str(each.tunnels), str(each.connections), each.last_used)),
            printable(each.expires or "never"),
        ]
        for each in tokens
    ]
    table = Table(columns, rows, frozenset(("TUNNELS", "CLIENTS")), spare=("LAST USED", "CLIENTS", "ID"))
    console = Console(highlight=False, emoji=False, markup=False) if is_terminal(sys.stdout) else None
    return table_text(table if any(each.tenant for each in tokens) else table.without("TENANT"), console=console)
