"""The command ``pico status`` and its subcommands, which query the admin port of a node."""

from __future__ import annotations

import functools
import signal
import sys
import time
from collections.abc import Callable, Mapping, Sequence

import attrs
import click

from pico.cli.admin_client import (
    METRICS,
    TIMEOUT,
    AdminCommand,
    AdminURL,
    Reply,
    admin_flags,
    connection_options,
    fetch,
    find_admin_port,
    route,
)
from pico.cli.command import Group, argument, option, output_flag
from pico.cli.nodes.status_forms import (
    CERTIFICATES,
    ERRORS,
    GOSSIP_NODE,
    GOSSIP_NODES,
    NODE,
    PORTS,
    PROXY_ENDPOINTS,
    STATUSES,
    TUNNELS,
    UPSTREAM_ENDPOINTS,
    Form,
    Summary,
    Table,
    as_json,
    as_yaml,
    mapping,
    nodes_form,
    strings,
    summarize,
)
from pico.cli.options import SettingsCommand, settings_in
from pico.config.text import parse_duration
from pico.errors import PicoError
from pico.node.admin.problems import problems_in, problems_of
from pico.runtime.terminal import is_terminal, printable

#: Timeout for a response while watching, in seconds.
WATCH_TIMEOUT = 5.0

DEFAULT_INTERVAL = "2s"
MIN_INTERVAL = 0.1

#: What a status subcommand returns: how to display the response, the path below ``/status``, and the query parameters.
Request = tuple[Form, Sequence[str], Mapping[str, object]]


def _interval(ctx: click.Context, param: click.Parameter, value: str | None) -> float | None:
    if value is None:
        return None
    try:
        seconds = parse_duration(value)
        if seconds < MIN_INTERVAL:
            raise ValueError(f"{value!r} is too small; must be at least 100ms")
    except ValueError as error:
        raise click.BadParameter(str(error), ctx, param) from None
    return seconds


def _request(command: Callable[..., Request]) -> Callable[..., None]:
    """Decorate a ``pico status`` subcommand that returns which admin route to query and how to format the response. The
    wrapper fetches and prints that response, repeatedly with ``--watch``, and adds the common flags.
    """

    @functools.wraps(command)
    def run(url: AdminURL, forward: str | None, output: str | None, watch: float | None, **arguments: object) -> None:
        form, names, query = command(**arguments)
        path = route("status", *names, **query, forward=forward)
        if watch is None:
            _show(form, url, path, output)
        else:
            _watch(form, url, path, output, watch)

    flags = (
        option(
            "-w",
            "--watch",
            callback=_interval,
            metavar="[INTERVAL]",
            is_flag=False,
            flag_value=DEFAULT_INTERVAL,
            help=f"Refresh every {DEFAULT_INTERVAL}, or every INTERVAL such as 500ms, until Ctrl-C. Terminals show a "
            "live table.",
        ),
        option(
            "-o",
            "--output",
            type=click.Choice(["yaml", "json", "table"]),
            help="Output format. [default: yaml; table while watching on a terminal]",
        ),
        admin_flags,
    )
    return functools.reduce(lambda made, flag: flag(made), flags, run)


def _id_argument(command: Callable[..., None]) -> Callable[..., None]:
    text = "Node ID. [default: the node that answers]"
    return argument("node_id", metavar="[ID]", default="local", explanation=text)(command)


def _limit_flag(most: int, default: int, what: str) -> Callable[[Callable[..., None]], Callable[..., None]]:
    return option(
        "--limit",
        metavar="COUNT",
        type=click.IntRange(1, most),
        default=default,
        show_default=True,
        help=f"Maximum number of {what} to show, oldest first.",
    )


class _Group(Group):
    command_class = AdminCommand


class _StatusGroup(SettingsCommand, _Group):
    """The ``pico status`` group, which accepts the connection flags both for its own summary and for its
    subcommands.
    """

    group_class = _Group

    def __init__(self, *args: object, **kwargs: object) -> None:
        super().__init__(*args, jobs=None, **kwargs)
        self.params += connection_options()


@click.group("status", cls=_StatusGroup, invoke_without_command=True)
@output_flag(["text", "json"], "Output format of the summary.")
def status(output: str, **values: object) -> None:
    """Show the status of a node or cluster. Without a command, print a summary with problems first.

    \b
    Examples:
      pico status
      pico status cluster nodes
      pico status upstream tunnels --watch
      pico status proxy endpoints --forward pico-1-fuvaflv
    """
    ctx = click.get_current_context()
    ctx.obj = settings_in(values)
    if ctx.invoked_subcommand is None:
        _summarize(find_admin_port(ctx.obj), output)


@status.group("cluster")
def cluster() -> None:
    """Show the nodes of the cluster.

    \b
    Example:
      pico status cluster nodes
    """


@status.group("gossip")
def gossip() -> None:
    """Show the gossip state of the nodes.

    \b
    Example:
      pico status gossip nodes
    """


@status.group("proxy")
def proxy() -> None:
    """Show the endpoints of the proxy port.

    \b
    Example:
      pico status proxy endpoints
    """


@status.group("upstream")
def upstream() -> None:
    """Show the endpoints and tunnels of the upstream port.

    \b
    Example:
      pico status upstream tunnels
    """


@cluster.command("nodes")
@option("--status", "wanted", type=click.Choice(STATUSES), help="Show only nodes with this status. [default: all]")
@_request
def nodes(wanted: str | None) -> Request:
    """List the nodes with their number of endpoints and upstreams.

    \b
    Examples:
      pico status cluster nodes --server.url http://localhost:8002
      pico status cluster nodes --status unreachable
    """
    return nodes_form(wanted), ("cluster", "nodes"), {}


@cluster.command("node")
@_id_argument
@_request
def node(node_id: str) -> Request:
    """Show a node and its endpoints with their number of upstreams.

    \b
    Example:
      pico status cluster node
    """
    return NODE, ("cluster", "nodes", node_id or "local"), {}


@gossip.command("nodes")
@_request
def gossip_nodes() -> Request:
    """List the nodes with the version and reachability that gossip reports.

    \b
    Example:
      pico status gossip nodes --watch
    """
    return GOSSIP_NODES, ("gossip", "nodes"), {}


@gossip.command("node")
@_id_argument
@_limit_flag(100_000, 10_000, "entries")
@_request
def gossip_node(node_id: str, limit: int) -> Request:
    """Show the state that a node publishes, ordered by version.

    \b
    Examples:
      pico status gossip node
      pico status gossip node pico-1-fuvaflv --forward pico-2-rjtlyx1
    """
    return GOSSIP_NODE, ("gossip", "nodes", node_id or "local"), {"limit": limit}


@upstream.command("endpoints")
@_request
def upstream_endpoints() -> Request:
    """List the endpoints with their number of tunnels.

    \b
    Example:
      pico status upstream endpoints
    """
    return UPSTREAM_ENDPOINTS, ("upstream", "endpoints"), {}


@upstream.command("tunnels")
@option("--endpoint", metavar="NAME", help="Show only tunnels of this endpoint. [default: all]")
@_limit_flag(10_000, 1000, "tunnels")
@_request
def tunnels(endpoint: str | None, limit: int) -> Request:
    """List one node's tunnels with their agent, age, streams, requests and bytes.

    In a cluster, use --forward to list the tunnels of another node. "pico status" counts the tunnels of all nodes.

    The columns IN and OUT are from the node's point of view. With --watch, the table shows rates per second as well.

    \b
    Examples:
      pico status upstream tunnels -o table
      pico status upstream tunnels --endpoint my-endpoint --watch 1s
    """
    return TUNNELS, ("upstream", "tunnels"), {"endpoint": endpoint, "limit": limit}


@proxy.command("endpoints")
@_request
def proxy_endpoints() -> Request:
    """List the endpoints with the addresses of their agents.

    \b
    Example:
      pico status proxy endpoints
    """
    return PROXY_ENDPOINTS, ("proxy", "endpoints"), {}


@proxy.command("certificates")
@_request
def certificates() -> Request:
    """List the automatic certificates. Certificates that could not be obtained or renewed come first.

    \b
    Example:
      pico status proxy certificates -o table
    """
    return CERTIFICATES, ("proxy", "certificates"), {}


@proxy.command("errors")
@_request
def errors() -> Request:
    """List the last requests that failed, or whose response had a status of 500 or more, the newest first.

    \b
    Example:
      pico status proxy errors -o table
    """
    return ERRORS, ("overview",), {}


@proxy.command("ports")
@_request
def ports() -> Request:
    """List the ports of TCP and UDP endpoints.

    \b
    Example:
      pico status proxy ports -o table
    """
    return PORTS, ("proxy", "ports"), {}


def _summarize(url: AdminURL, output: str) -> None:
    """Print the summary of a node and its cluster."""

    def ask(*names: str) -> object:
        return fetch(url, route("status", *names), TIMEOUT).value

    summary = summarize(ask)
    try:
        problems = strings(ask("cluster", "problems"))
    except PicoError:
        problems = _find_problems(url, summary)
    summary = attrs.evolve(summary, problems=problems)
    if output == "json":
        click.echo(as_json(summary.document), nl=False)
        return
    click.echo("\n".join([summary.headline, *(f"- {problem}" for problem in summary.problems)]))
    for table in summary.tables:
        click.echo(f"\n{_draw(table)}", nl=False)
    if summary.note:
        click.echo(summary.note)
    if about_backups := _describe_backups(url):
        click.echo(f"\n{about_backups}")
    if is_terminal(sys.stdout):
        click.echo(f"\nMore, as a page: {url}/dashboard")


def _describe_backups(url: AdminURL) -> str:
    """Say when a fleet was last backed up. The result is empty for a node without a fleet, or of an earlier version."""
    try:
        database = mapping(fetch(url, route("fleet", "database"), TIMEOUT).value)
        backup = mapping(database.get("backup"))
    except PicoError:
        return ""
    if database.get("state") == "unused":
        return ""
    advice = "" if backup.get("daily") else "; for daily backups, see 'pico service install backup --help'"
    return printable(f"Last backup: {backup.get('made') or 'none is known'}{advice}")


def _find_problems(url: AdminURL, summary: Summary) -> list[str]:
    """Derive the problems of an older node from its readiness and metrics, because such a node does not report them."""
    try:
        fetch(url, route("ready"), TIMEOUT)
        ready = True
    except PicoError:
        ready = False
    metrics = fetch(url, METRICS, TIMEOUT)
    own = problems_in(str(metrics.value), metrics.now or time.time())
    statuses = {str(node.get("id")): str(node.get("status")) for node in summary.nodes}
    return [printable(each) for each in problems_of(summary.node, statuses, ready=ready, own={summary.node: own})]


def _show(form: Form, url: AdminURL, path: str, output: str | None) -> None:
    reply = fetch(url, path, TIMEOUT)
    document = form.document(reply.value)
    if output == "json":
        text = as_json(document)
    elif output == "table":
        text = _draw(form.table(Reply(document, reply.now), None))
    else:
        text = as_yaml(document) + ("\n" if form.blank_line else "")
    click.echo(text, nl=False)
    note = form.note(document)
    if note:
        click.echo(f"pico: {note}", err=True)
    if form.of_one_node and is_terminal(sys.stdout):
        click.echo("pico: this shows the tunnels of one node; in a cluster, add --forward NODE for another", err=True)


def _draw(table: Table) -> str:
    from rich.console import Console

    from pico.cli.nodes.status_watch import table_text

    console = Console(highlight=False, emoji=False, markup=False) if is_terminal(sys.stdout) else None
    return table_text(table, console=console)


def _watch(form: Form, url: AdminURL, path: str, output: str | None, interval: float) -> None:
    from pico.cli.nodes.status_watch import Documents, live_table, watch

    def ask() -> Reply:
        return fetch(url, path, WATCH_TIMEOUT)

    # Exit normally, so that the terminal is restored.
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(128 + number))
    live = is_terminal(sys.stdout) and output in (None, "table")
    try:
        if live:
            with live_table(form, f"{url}{path}", interval, lambda: time.strftime("%H:%M:%S")) as screen:
                watch(ask, form, screen, interval=interval, clock=time.monotonic, sleep=time.sleep)
        else:
            documents = Documents(form, output or "yaml", sys.stdout, sys.stderr)
            watch(ask, form, documents, interval=interval, clock=time.monotonic, sleep=time.sleep)
    except KeyboardInterrupt:
        return  # the normal way to end it
