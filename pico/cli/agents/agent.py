"""The command ``pico agent`` and its subcommands, which expose local services through a node."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from collections.abc import Callable, Mapping, Sequence
from importlib import import_module
from itertools import pairwise
from typing import TYPE_CHECKING, Final

import click
import msgspec

from pico.base.names import OWN_NAME
from pico.base.standalone import INSTALLATION
from pico.cli.agents.access import access_flags, rules_in
from pico.cli.agents.output import output_flags, output_options
from pico.cli.command import Decorated, argument, option
from pico.cli.options import (
    PREFIX,
    TreeCommand,
    TreeGroup,
    TreeOption,
    load_config,
    names_file,
    options_of,
    settings_in,
    warn,
    with_default_file,
)
from pico.config.addresses import is_folder, is_socket, parse_service_of
from pico.config.agent import AgentConfig
from pico.config.faults import InvalidConfig, nearest
from pico.config.foreign import NGROK_FLAGS
from pico.config.keys import keys_of
from pico.config.kinds import parse_word_list
from pico.config.listener import ListenerConfig, RouteConfig, dropped_rules, parse_listener, parse_route
from pico.errors import ConfigError
from pico.runtime.agent import run_agent
from pico.runtime.programs import MCPServer, Program

if TYPE_CHECKING:
    from twisted.application.service import Service
    from twisted.internet.interfaces import IReactorTCP

    from pico.agent.endpoints.endpoint_set import ListenerSource, UseListeners

#: The key in click's ``Context.meta`` for the command line that follows ``--``.
_COMMAND = "pico.command"

#: Prefix of a listener's settings among the parameters of ``pico agent http``.
_LISTENER = "listener__"


def endpoints_flag(text: str) -> Callable[[Decorated], Decorated]:
    """Add the flag ``--endpoints``, which sets the agent's listeners in their short form."""
    return option(
        f"{PREFIX}listeners",
        "--endpoints",
        metavar="ENDPOINT/ADDR[,...]",
        multiple=True,
        callback=_check_endpoints,
        help=text,
    )


def _check_endpoints(ctx: click.Context, param: click.Parameter, value: Sequence[str]) -> Sequence[str]:
    try:
        for each in parse_word_list(",".join(value)):
            parse_listener(each)
    except ValueError as error:
        raise click.BadParameter(str(error), ctx, param) from None
    return value


def _read_routes(ctx: click.Context, param: click.Parameter, value: Sequence[str]) -> Sequence[RouteConfig]:
    try:
        return tuple(map(parse_route, value))
    except ValueError as error:
        raise click.BadParameter(str(error), ctx, param) from None


class _AgentGroup(TreeGroup):
    """``pico agent``, which also takes the address of an HTTP service in place of a command."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted([*self.commands, "docker"])

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return import_module("pico.cli.agents.docker").docker if cmd_name == "docker" else self.commands.get(cmd_name)

    def explain_flag(self, flag: str) -> str:
        if flag == "--name":
            return _NAME_IS_AN_ARGUMENT.format(kind="http")
        return super().explain_flag(flag)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name, *rest = args
        without_address = ("docker", "managed", "start")
        kinds = [each for each in self.list_commands(ctx) if each not in without_address]
        if _is_address(name):
            args = ["http", *args]
        elif (
            name not in self.list_commands(ctx)
            and os.path.isdir(name)
            and not (rest and _is_address(rest[0]))
            and not ctx.resilient_parsing
        ):
            meant = f"{ctx.command_path} {shlex.quote(f'./{name}')}"
            raise click.UsageError(f"No such command {name!r}. To serve this folder, write: {meant}", ctx)
        elif rest and _is_address(rest[0]) and name != "start" and not (ctx.resilient_parsing or nearest(name, kinds)):
            meant = f"{ctx.command_path} {shlex.join(['http', name, rest[0]])}"
            raise click.UsageError(f"No such command {name!r}. Did you mean {meant!r}?", ctx)
        return super().resolve_command(ctx, args)


def _is_address(word: str) -> bool:
    """Return whether an argument looks like the address of a service rather than a name."""
    return word[:1].isdecimal() or is_folder(word) or (word[:1] != "-" and not set(":/").isdisjoint(word))


@click.group("agent", cls=_AgentGroup, tree=AgentConfig, invoke_without_command=True)
@endpoints_flag("Endpoints to expose, each with the address of its service: a port, host:port or URL.")
@output_flags
def agent(**values: object) -> None:
    """Expose local services through a node.

    The agent connects to a node, which forwards requests to it. It reconnects automatically. With only an address, this
    command is the same as "pico agent http".

    \b
    Examples:
      pico agent 3000
      pico agent ./site
      pico agent http my-endpoint 3000 --connect.url example.com
      pico agent --endpoints web/3000,api/localhost:4000
    """
    ctx = click.get_current_context()
    flags = settings_in(values)
    if ctx.invoked_subcommand is not None:
        ctx.obj = flags
        if "listeners" in flags:
            raise click.UsageError("--endpoints cannot be combined with a subcommand")
        return
    loaded = load_config(AgentConfig, flags)
    if not loaded.config.listeners and not loaded.config.targets:
        raise click.UsageError("no endpoints given; use 'pico agent 3000', or --endpoints web/3000,api/4000")
    run_agent(loaded.config, loaded.files, output_options(), source=_reloader(flags, (), loaded.config))


#: Prefixes of the listener settings that apply only to HTTP.
_ONLY_HTTP = (
    "http2",
    "response_timeout",
    "rewrite_host",
    "host_header",
    "cors",
    "compress",
    "sticky",
    "limits.",
    "health.path",
    "health.status",
    "tls.",
    "http_client.",
    "access_log.re",
)

#: The listener settings that apply only to folders.
_ONLY_FOLDERS = ("spa", "list", "static_site")

_NAME_IS_AN_ARGUMENT: Final = "the endpoint's name is an argument, not a flag; write: pico agent {kind} NAME ADDR"

_PASSWORD_HAS_NO_VALUE: Final = (
    "--password generates a password and takes no value; to choose one, write it into a file: --password-file FILE"
)


class ServiceCommand(TreeCommand):
    """A command that accepts the settings of one listener as flags, in addition to the agent's settings."""

    def __init__(self, *args: object, without: tuple[str, ...] = (), **kwargs: object) -> None:
        """:param without: prefixes of the listener settings that the command does not accept."""
        super().__init__(*args, tree=AgentConfig, **kwargs)
        self.trees = (AgentConfig, ListenerConfig)
        if self.name != "http":
            without = (*without, *_ONLY_FOLDERS)
        # For settings that both have, such as connections, the agent's flag is enough.
        shared = {leaf.flag for leaf in keys_of(AgentConfig).leaves}
        optional = [
            leaf
            for leaf in keys_of(ListenerConfig).leaves
            if not leaf.setting.required
            and leaf.flag not in shared
            and not leaf.dotted.startswith(("protocol", "headers.", *without))
        ]
        self.params[:0] = options_of(optional, _LISTENER, section="Service")

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        word = dict(pairwise(args)).get("--password", "")
        try:
            rest = super().parse_args(ctx, args)
        except click.UsageError as error:
            if word and f"({word})" in error.message:
                raise click.UsageError(_PASSWORD_HAS_NO_VALUE, ctx) from None
            raise
        if word and word == ctx.params.get("addr") and str(ctx.params["endpoint"]).isdecimal():
            raise click.UsageError(_PASSWORD_HAS_NO_VALUE, ctx)
        return rest

    def explain_flag(self, flag: str) -> str:
        if flag in ("--ask", "--login", "--password", "--password-file"):
            return f"{flag} needs HTTP, but this is a {self.name} endpoint; use only addresses (--allow)"
        if flag == "--name" and self.name in ("http", "mcp", "tcp", "tls", "udp"):
            return _NAME_IS_AN_ARGUMENT.format(kind=self.name)
        if flag in NGROK_FLAGS:
            return f"{flag} is a flag of ngrok; {NGROK_FLAGS[flag]}"
        return super().explain_flag(flag)


@agent.command("http", cls=ServiceCommand, without=("proxy_protocol",))
@argument(
    "endpoint",
    metavar="[ENDPOINT]",
    required=False,
    explanation="Name of the endpoint. [default: a readable name, always the same for this directory and service]",
)
@argument(
    "addr",
    metavar="ADDR",
    required=False,
    explanation="Address of the service: a port, host:port, an http(s) URL, a folder such as ./site, or unix:PATH.",
)
@option(
    "--route",
    "routes",
    metavar="PATH=ADDR",
    multiple=True,
    section="Service",
    common=False,
    callback=_read_routes,
    help="Send a path and everything below it to another service, as in /api=8080. The flag can be repeated.",
)
@option("--protocol", type=click.Choice(["http"]), hidden=True, expose_value=False)  # a former flag
@access_flags(passwords=True)
@output_flags
def http(endpoint: str | None, addr: str | None, routes: Sequence[RouteConfig], **values: object) -> None:
    """Expose one HTTP service, or a folder.

    For a folder, --list shows its files, --spa serves a single-page application, and --static-site serves the output of
    a site generator. After pico join, {name} in ENDPOINT stands for the agent's name.

    \b
    Examples:
      pico agent http 3000
      pico agent http my-endpoint http://localhost:4000/app
      pico agent http shop 3000 --route /api=8080
      pico agent http docs ./site --spa
    """
    if endpoint is None:
        raise click.UsageError("Missing argument 'ADDR'; write the port of a service, as in: pico agent http 3000")
    if addr is None:
        run_listener("http", _default_name(endpoint), endpoint, values, routes=routes, unnamed=True)
    else:
        _check_name(endpoint, addr)
        run_listener("http", endpoint, addr, values, routes=routes)


class _MCPCommand(ServiceCommand):
    """``pico agent mcp``, whose arguments may end with ``--`` and the command line of an MCP server."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if "--" in args:
            start = args.index("--")
            ctx.meta[_COMMAND] = args[start + 1 :]
            args = args[:start]
        return super().parse_args(ctx, args)


@agent.command("mcp", cls=_MCPCommand, without=("proxy_protocol", "http2", "rewrite_host"))
@argument("endpoint", metavar="ENDPOINT", explanation="Name of the endpoint.")
@argument(
    "addr",
    metavar="[ADDR | -- COMMAND...]",
    required=False,
    explanation="Address of an MCP server that speaks HTTP, or the command that starts an MCP server that uses "
    "standard input and output.",
)
@access_flags(passwords=True)
@output_flags
def mcp(endpoint: str, addr: str | None, **values: object) -> None:
    """Expose one MCP server, and print the URL for its clients.

    \b
    Examples:
      pico agent mcp my-tools -- python server.py
      pico agent mcp my-tools 3000
      pico agent mcp my-tools http://localhost:3000/api/mcp
    """
    from pico.agent.mcp.rules import MCP_PATH

    command: list[str] = click.get_current_context().meta.get(_COMMAND, [])
    if bool(addr) is bool(command):
        raise click.UsageError(
            "write either the address of the server, as in: pico agent mcp my-tools 3000, or its command, as in: pico "
            "agent mcp my-tools -- python server.py"
        )
    if command and sys.platform == "win32":
        raise ConfigError("the command of an MCP server needs Linux or macOS; here, name the address of one with HTTP")
    if command and shutil.which(command[0]) is None:
        raise click.UsageError(f"COMMAND: {command[0]!r} is not a program; check the name, or write its path")
    _check_name(endpoint, addr or command[0])
    path = MCP_PATH
    if addr and is_folder(addr):
        raise click.UsageError(f"ADDR: {addr!r} is a path; to run it, write: pico agent mcp {endpoint} -- COMMAND")
    if addr and not is_socket(addr):
        # Clients use the path of the server. A path that is added here would lead to redirects.
        base, slashes, rest = addr.rpartition("://")
        host, slash, own = rest.partition("/")
        addr = base + slashes + host
        path = slash + own or MCP_PATH
    program = MCPServer(command) if command else None
    run_listener("http", endpoint, addr or "http://localhost", values, path=path, program=program)


@agent.command("tcp", cls=ServiceCommand, without=_ONLY_HTTP)
@argument("endpoint", metavar="ENDPOINT", explanation="Name of the endpoint.")
@argument("addr", metavar="ADDR", explanation="Address of the service: a port or host:port.")
@access_flags()
@output_flags
def tcp(endpoint: str, addr: str, **values: object) -> None:
    """Expose one TCP service, such as a database or SSH.

    \b
    Example:
      pico agent tcp my-postgres 5432
    """
    run_listener("tcp", endpoint, addr, values)


@agent.command("tls", cls=ServiceCommand, without=_ONLY_HTTP)
@argument("endpoint", metavar="ENDPOINT", explanation="Name of the endpoint.")
@argument("addr", metavar="ADDR", explanation="Address of the service: a port or host:port.")
@access_flags()
@output_flags
def tls(endpoint: str, addr: str, **values: object) -> None:
    """Expose one service that uses TLS itself.

    Nodes do not decrypt the traffic. Clients connect to the endpoint's host and see the service's own certificate.

    \b
    Example:
      pico agent tls my-endpoint 8443
    """
    run_listener("tls", endpoint, addr, values)


@agent.command("udp", cls=ServiceCommand, without=(*_ONLY_HTTP, "proxy_protocol", "timeout", "health."))
@argument("endpoint", metavar="ENDPOINT", explanation="Name of the endpoint.")
@argument("addr", metavar="ADDR", explanation="Address of the service: a port or host:port.")
@access_flags()
@output_flags
def udp(endpoint: str, addr: str, **values: object) -> None:
    """Expose one UDP service, such as a DNS server or a game.

    \b
    Example:
      pico agent udp my-dns 53
    """
    run_listener("udp", endpoint, addr, values)


def run_listener(
    protocol: str,
    endpoint: str,
    addr: str,
    values: dict[str, object],
    *,
    path: str = "",
    program: Program | None = None,
    routes: Sequence[RouteConfig] = (),
    unnamed: bool = False,
) -> None:
    """Run an agent with one endpoint. See :func:`run_agent` for ``path``, ``program`` and ``unnamed``."""
    from pico.config.load import load

    if endpoint.isdecimal() and not addr.isdecimal() and not _is_address(addr):
        name = click.get_current_context().command_path
        raise click.UsageError(f"the name comes first: {name} {shlex.quote(addr)} {endpoint}")
    flags = {"endpoint_id": endpoint, "addr": addr, "protocol": protocol, **settings_in(values, _LISTENER)}
    if path and "host_header" not in flags:
        # Such servers refuse other hosts, because of DNS rebinding.
        flags["rewrite_host"] = "true"
    try:
        listener = load(ListenerConfig, flags=flags).config
    except InvalidConfig as error:
        names = {"--endpoint-id": "ENDPOINT", "--addr": "ADDR"}
        problems = [f"{names.get(fault.source, fault.source)}: {fault.problem}" for fault in error.faults]
        raise click.UsageError("; ".join(problems)) from None
    loaded = load_config(AgentConfig, {**_outer_flags(), **settings_in(values)})
    if OWN_NAME in endpoint and protocol in ("http", "tls") and not loaded.config.connect.identity:
        raise click.UsageError(
            f"ENDPOINT: {OWN_NAME} stands for the name of an agent that has joined a fleet; run pico join, or set "
            "connect.invitation"
        )
    rules, password = rules_in(values, loaded.config.connect.tenant_id, endpoint)
    listener = msgspec.structs.replace(listener, access=rules)
    _check_rules_are_kept(loaded.config, listener, unnamed)
    if routes:
        from pico.agent.http.route_rules import route_warnings

        listener = _with_routes(listener, routes)
        warn(route_warnings(listener))
    config = msgspec.structs.replace(loaded.config, listeners=(listener,))
    run_agent(
        config,
        loaded.files,
        output_options(),
        path=path,
        password=password,
        program=program,
        by_host=protocol in ("http", "tls"),
        unnamed=unnamed,
    )


def _check_rules_are_kept(config: AgentConfig, listener: ListenerConfig, unnamed: bool) -> None:
    """Refuse a listener without access rules whose endpoint has rules in the file, also by way of ``{name}``."""
    configured = config.listeners
    given = (listener,)
    if configured and config.connect.identity:
        from pico.agent.endpoints.own_name import with_own_name
        from pico.dialing.identity import Identity, read_identity

        identity = read_identity(config.connect.identity, must_be_valid=False)
        identity = identity if identity.id else Identity(name="name", endpoints=("name",))
        configured = with_own_name(configured, identity)
        [listener] = with_own_name(given, identity, unnamed=unnamed)
    if problem := next(dropped_rules(configured, [listener]), ""):
        raise ConfigError(problem)


def _with_routes(listener: ListenerConfig, routes: Sequence[RouteConfig]) -> ListenerConfig:
    """Add the routes of ``--route`` flags to a listener. The flags for timeouts apply to every service, and the flags
    for folders to every folder.
    """
    replace = msgspec.structs.replace
    of_folders = {name: getattr(listener, name) for name in _ONLY_FOLDERS}
    routes = [replace(each, timeout=listener.timeout, response_timeout=listener.response_timeout) for each in routes]
    routes = [replace(each, **of_folders) if is_folder(each.addr) else each for each in routes]
    if not is_folder(listener.addr) and any(is_folder(each.addr) for each in routes):
        listener = replace(listener, **dict.fromkeys(_ONLY_FOLDERS, False))
    return replace(listener, routes=tuple(routes))


def _default_name(addr: str) -> str:
    """Return the endpoint name to use when the user has given only the address of the service."""
    from pico.tunnel.endpoint import default_name

    try:
        return default_name(parse_service_of("http", addr))
    except ValueError:
        return "unnamed"  # the address is checked with the other settings


def _check_name(endpoint: str, addr: str) -> None:
    """Reject an endpoint name that cannot be part of a hostname, because browsers could not reach the endpoint.

    Names in files and in ``--endpoints`` are not checked, because other clients can send the name in a header.
    """
    from pico.tunnel.endpoint import name_for_browsers

    similar = name_for_browsers(endpoint.replace(OWN_NAME, "name")) if endpoint else ""
    if similar:
        raise click.UsageError(
            f"ENDPOINT: {endpoint!r} does not fit into a web address; use {similar!r}, or --endpoints "
            f"{shlex.quote(f'{endpoint}/{addr}')} if clients send it in a header"
        )


@agent.command("start", cls=TreeCommand, tree=AgentConfig)
@argument("endpoints", metavar="[ENDPOINT]...", nargs=-1, explanation="Endpoints to expose. [default: all in the file]")
@output_flags
def start(endpoints: Sequence[str], **values: object) -> None:
    """Expose the services in the section "listeners" of a file.

    Without -c, the file is agent.yaml in your configuration directory, such as ~/.config/pico. "pico reload --agent"
    makes a running agent reload the file.

    \b
    Examples:
      pico agent start -c etc/agent.yaml
      pico agent start web api -c etc/agent.yaml
    """
    flags = with_default_file({**_outer_flags(), **settings_in(values)})
    loaded = load_config(AgentConfig, flags)
    found = dict.fromkeys(listener.endpoint_id for listener in loaded.config.listeners)
    for name in endpoints:
        if name not in found:
            advice = f"; to use it as the configuration, write -c {shlex.quote(name)}" if os.path.isfile(name) else ""
            raise click.UsageError(
                f"ENDPOINT: {name!r} is not in the file; must be {' or '.join(found) or 'added there'}{advice}"
            )
    chosen = tuple(each for each in loaded.config.listeners if each.endpoint_id in (endpoints or found))
    config = msgspec.structs.replace(loaded.config, listeners=chosen)
    run_agent(config, loaded.files, output_options(), source=_reloader(flags, endpoints, config))


@agent.command("managed", cls=TreeCommand, tree=AgentConfig)
@output_flags
def managed(**values: object) -> None:
    """Let your fleet's operator open services within your targets.

    The agent must have joined a fleet. It connects to nothing outside the targets, whatever the operator asks for, and
    logs every change.

    \b
    Examples:
      pico agent managed --target localhost
      pico agent managed --target db:5432 --target 10.0.5.0/24:80,443
    """
    flags = {**_outer_flags(), **settings_in(values)}
    loaded = load_config(AgentConfig, flags)
    if not (loaded.config.targets or INSTALLATION in os.environ):
        raise click.UsageError(
            "name what the operator may reach, as in: pico agent managed --target localhost --target 10.0.5.0/24:5432"
        )
    run_agent(loaded.config, loaded.files, output_options(), source=_reloader(flags, (), loaded.config))


for _param in managed.params:
    if isinstance(_param, TreeOption) and _param.leaf.dotted == "targets":
        _param.common = True


def _reloader(flags: Mapping[str, str], names: Sequence[str], config: AgentConfig) -> ListenerSource | None:
    """Return a factory for the Twisted service that reloads the agent's listeners on ``pico reload --agent``; ``None``
    if the agent has neither listeners nor targets, or no configuration file.
    """
    if not (config.listeners or config.targets or INSTALLATION in os.environ) or not names_file(flags):
        return None

    def make(use: UseListeners, reactor: IReactorTCP) -> Service:
        from pico.runtime.agent_reload import AgentReloader

        return AgentReloader(flags, names, config, use, reactor)

    return make


def _outer_flags() -> dict[str, str]:
    """Return the flags given before the subcommand."""
    flags: dict[str, str] | None = click.get_current_context().obj
    return flags or {}
