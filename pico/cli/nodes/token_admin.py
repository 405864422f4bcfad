"""The commands ``pico token list`` and ``pico token revoke``, which use the admin port of a node."""

from __future__ import annotations

import shlex
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import TypeVar

import click
import msgspec

from pico.cli.admin_client import TIMEOUT, AdminCommand, AdminURL, fetch, route
from pico.cli.command import argument, option, output_flag
from pico.cli.fleet.client import APIRefusal, call, print_json
from pico.cli.fleet.invitations import fetch_invitations, invitation_table, is_author
from pico.cli.options import warn
from pico.config.text import format_duration, format_time
from pico.errors import PicoError
from pico.node.fleet.model import Invitation
from pico.runtime.terminal import is_terminal, printable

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
    tenants: str = ""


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


class _Similar(msgspec.Struct):
    tenant: str
    subject: str


class _WrongClock(msgspec.Struct):
    node: str
    ahead_seconds: int


class _Result(_Revocation, frozen=True):
    """The result of a revocation. Nodes of earlier versions do not send the fields that have defaults."""

    confirmed: list[str]
    unconfirmed: list[_Problem]
    other_tenants: list[str]
    not_asked: list[str] = []
    matched_tokens: int | None = None
    closed_connections: int | None = None
    similar: list[_Similar] = []
    wrong_clocks: list[_WrongClock] = []
    time_is_certain: bool = True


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
        print_json({"tokens": tokens, "revocations": revocations, "missing": missing})
        return
    click.echo(_table(tokens) if tokens else "no node has seen a token since it started")
    for each in revocations:
        click.echo(f"revoked: {_describe(each)}")


@click.command("revoke", cls=AdminCommand)
@argument("subject", explanation="Owner of the tokens, as given to 'pico token issue --subject'.")
@option(
    "--tenant",
    metavar="NAME",
    default="",
    help="Tenant of the tokens. A token for several tenants has none. [default: tokens without a tenant]",
)
@option("--withdraw-invitations", is_flag=True, help="Also withdraw the open invitations that the subject has created.")
@output_flag(["text", "json"], "Output format.")
def revoke(subject: str, tenant: str, withdraw_invitations: bool, url: AdminURL, output: str) -> None:
    """Revoke all tokens issued to a subject so far, and close their connections on all nodes.

    A token that is issued afterwards works. The command says how many tokens and connections it has matched, and names
    the nodes that did not confirm. It fails if no node could store the revocation, if it has matched nothing although
    a similar subject is in use, or if the clocks disagree so much that it may have missed tokens. It also lists
    the subject's open invitations, which still work.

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
    path = route("tokens", "revoke", subject=subject, tenant=tenant or None, time=str(max(int(time.time()), 1)))
    result = _request(url, path, _Result, "POST")
    similar = result.similar or [_Similar(other, subject) for other in result.other_tenants]
    suggestions = [printable(_suggestion(result, each)) for each in similar]
    has_missed = result.matched_tokens == 0 and bool(similar)
    invitations, failure = _invitations_of(url, subject, tenant, withdraw=withdraw_invitations)
    if output == "json":
        print_json({**msgspec.structs.asdict(result), "suggestions": suggestions, "invitations": invitations})
    elif not has_missed:
        click.echo(
            f"revoked {_describe(result)}; {_matched(result)}confirmed by {printable(', '.join(result.confirmed))}"
        )
    if invitations and output == "text":
        click.echo(printable(f"invitations that {subject} has created:"))
        click.echo(invitation_table(invitations).rstrip())
        if not withdraw_invitations:
            click.echo("these invitations still work; to end them, run the command again with --withdraw-invitations")
    warn([printable(each) for each in _warnings(result)])
    if failure and not withdraw_invitations:
        warn([f"the tokens are revoked, but open invitations were not looked for: {failure}"])
    if has_missed:
        raise PicoError(
            f"the revocation was stored, but it matches no token that a node has seen; {'; '.join(suggestions)}"
        )
    warn(suggestions)
    if not result.time_is_certain:
        raise PicoError(
            f"the clocks disagree, so tokens that were issued after {printable(result.issued_before)} and have not "
            "been used yet may still work; correct the clocks, and run the command again"
        )
    if failure and withdraw_invitations:
        raise PicoError(f"the tokens are revoked, but invitations may still be open: {failure}")


def _invitations_of(url: AdminURL, subject: str, tenant: str, *, withdraw: bool) -> tuple[list[Invitation], str]:
    """Find a subject's open invitations, and withdraw them if that is wanted.

    :return: the invitations as they are afterwards, and the reason if some could not be found or withdrawn.
    """
    try:
        similar = fetch_invitations(url, by=subject, open="true")
    except APIRefusal as refusal:
        if refusal.answer.get("error") == "invalid request":
            return [], "this node does not know their authors; upgrade it" if withdraw else ""
        has_no_fleet = refusal.answer.get("error") == "no shared database"
        return [], "" if has_no_fleet and not withdraw else str(refusal)
    except PicoError as error:
        return [], str(error)
    found = [each for each in similar if each.by_tenant == tenant and is_author(subject, each.by)]
    failure = ""
    for index, each in enumerate(found if withdraw else ()):
        try:
            found[index] = call(url, "DELETE", route("fleet", "invitations", each.id), Invitation)
        except PicoError as error:
            failure = str(error)
    return found, failure


def _matched(result: _Result) -> str:
    if result.matched_tokens is None:
        return ""
    tokens = result.matched_tokens
    closed = result.closed_connections
    return (
        f"matched {tokens} token{'' if tokens == 1 else 's'}, closed {closed} connection{'' if closed == 1 else 's'}; "
    )


def _suggestion(result: _Result, other: _Similar) -> str:
    """Say why the operator may have meant another subject, and how to revoke that subject."""
    words = ["pico", "token", "revoke", other.subject, *(["--tenant", other.tenant] if other.tenant else [])]
    if other.subject == result.subject:
        where = f"of tenant {other.tenant}" if other.tenant else "without a tenant"
        return f"{other.subject} has tokens {where}; to revoke those, run: {shlex.join(words)}"
    if other.subject.lower() == result.subject.lower():
        return f"{other.subject} has tokens, and case matters; to revoke those, run: {shlex.join(words)}"
    advice = f", or revoke all tokens of its subject with: {shlex.join(words)}" if other.subject else ""
    return f"{result.subject} is the ID of a token; list that ID in revoked_tokens{advice}"


def _warnings(result: _Result) -> Iterator[str]:
    for problem in result.unconfirmed:
        yield f"node {problem.node} did not confirm: {problem.reason}"
    for node in result.not_asked:
        yield (
            f"node {node} has confirmed, but its clock and its tokens were not checked; that needs the current version "
            "of Pico, and cluster.secret_keys if the admin port uses TLS or tokens"
        )
    for clock in result.wrong_clocks:
        whose = f"node {clock.node}" if clock.node else "this machine"
        side = "ahead of" if clock.ahead_seconds > 0 else "behind"
        yield f"the clock of {whose} is {format_duration(abs(clock.ahead_seconds))} {side} the others; correct it"
    if result.matched_tokens == 0 and not result.similar:
        if result.unconfirmed or result.not_asked:
            which = "node that has responded"
        else:
            which = "node"
        yield f"no {which} has seen a token of {result.subject} since it started; check the name with: pico token list"
    if result.issued_before > format_time(time.time() + 1):
        yield f"a token for {result.subject} that you issue on this machine before {result.issued_before} is refused"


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


def _request(url: AdminURL, path: str, content: type[_T], method: str = "GET") -> _T:
    try:
        return msgspec.convert(fetch(url, path, TIMEOUT, method).value, content)
    except msgspec.ValidationError:
        raise PicoError(f"{url}{path}: unexpected response; is this the admin port of a node?") from None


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
            if node not in known.nodes:
                known.nodes.append(node)
            if known is not token:
                known.tunnels += token.tunnels
                known.connections += token.connections
                known.last_used = max(known.last_used, token.last_used)
                known.status = next((each for each in _STATUSES if each in (known.status, token.status)), known.status)
    return [merged[key] for key in sorted(merged)]


def _table(tokens: Sequence[_Token]) -> str:
    from rich.console import Console

    from pico.cli.nodes.status_forms import Table
    from pico.cli.nodes.status_watch import table_text

    columns = ("TENANT", "SUBJECT", "ID", "ENDPOINTS", "STATUS", "TUNNELS", "CLIENTS", "LAST USED", "EXPIRES")
    rows = [
        [
            printable(f"({each.tenants})" if each.tenants else each.tenant) or "-",
            *(printable(text) or "-" for text in (each.subject, each.id, ",".join(each.endpoints))),
            *map(printable, (each.status, str(each.tunnels), str(each.connections), each.last_used)),
            printable(each.expires or "never"),
        ]
        for each in tokens
    ]
    table = Table(columns, rows, frozenset(("TUNNELS", "CLIENTS")), spare=("LAST USED", "CLIENTS", "ID"))
    console = Console(highlight=False, emoji=False, markup=False) if is_terminal(sys.stdout) else None
    return table_text(
        table if any(each.tenant or each.tenants for each in tokens) else table.without("TENANT"), console=console
    )
