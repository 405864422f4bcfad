"""``pico config``: check and show a configuration without running it."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING

import attrs
import click
import msgspec
from click.shell_completion import CompletionItem

from pico.cli.command import Command, Group, Option, argument, option, output_flag
from pico.cli.options import PREFIX, SettingsCommand, options_of, settings_in, warn
from pico.config.addresses import PROXY_PORT
from pico.config.agent import AgentConfig
from pico.config.faults import InvalidConfig
from pico.config.forward import ForwardConfig
from pico.config.keys import FILE_LEAVES, PROFILE, PROGRAMS, Program, keys_of
from pico.config.server import ServerConfig
from pico.errors import ConfigError

if TYPE_CHECKING:
    from pico.config.exposure import OpenPort
    from pico.config.load import Loaded
    from pico.runtime.sources import Sources

#: The exit status for an invalid configuration.
INVALID = 2

_WHICH = "[server|agent|forward] [FILE]"


def _complete(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[CompletionItem]:
    names = [program.name for program in PROGRAMS if program.name.startswith(incomplete)]
    named = any(program.name in ctx.params.get("which", ()) for program in PROGRAMS)
    return [*([] if named else map(CompletionItem, names)), CompletionItem(incomplete, type="file")]


_which = argument(
    "which",
    metavar=_WHICH,
    nargs=-1,
    shell_complete=_complete,
    explanation="The program (detected by default) and the file (or use --config.path).",
)


class EitherCommand(SettingsCommand, Command):
    """A command that accepts the settings of nodes, agents and forwarders as flags, but does not list them in its
    help.
    """

    trees = tuple(program.tree for program in PROGRAMS)

    def __init__(self, *args: object, **kwargs: object) -> None:
        super().__init__(*args, **kwargs)  # type: ignore[arg-type]  # passed on to click
        both = {leaf.path: leaf for tree in self.trees for leaf in keys_of(tree).leaves}
        self.params += [*options_of((*FILE_LEAVES, PROFILE)), *options_of(both.values(), section="")]
        self.params.append(Option([f"{PREFIX}listeners", "--endpoints"], multiple=True, section=""))
        self.epilog = "All flags of these programs are accepted, too."


@click.group("config", cls=Group)
def config() -> None:
    """Check or show a configuration, or describe all settings.

    \b
    Example:
      pico config check etc/pico.yaml
    """


@config.command("check", cls=EitherCommand)
@_which
@option("--production", is_flag=True, help="Show who can reach each port, and fail if a port is unsafe.")
@output_flag(["text", "json"], "Output format.")
def check(which: Sequence[str], production: bool, output: str, **values: object) -> None:
    """Check the configuration of a node, agent or forwarder, and report all errors.

    The exit status is 0 if the configuration is valid, and 2 if it has errors. With --production, the status is 1 if a
    port is open that should not be.

    \b
    Examples:
      pico config check etc/pico.yaml
      pico config check --production etc/pico.yaml
    """
    from pico.config.exposure import open_client_ports, open_ports, with_addresses
    from pico.node.server.conflicts import find_conflicts, mistakes_in_keys
    from pico.node.server.node import with_ssh
    from pico.tools.doctor.machine import check_unit
    from pico.tools.doctor.ports import certificate_warnings, check_domains

    program, sources, loaded = _load(which, values)
    try:
        _check_start(loaded.config)
    except ConfigError as error:
        click.echo(str(error), err=True)
        raise click.exceptions.Exit(INVALID) from None
    if isinstance(loaded.config, ServerConfig):
        warn(f"{finding.text}; {finding.advice}" for finding in check_domains(loaded.config))
        warn(f"{each.subject}: {each.text}; {each.advice}" for each in certificate_warnings(loaded.config))
        warn(find_conflicts(loaded.config))
        warn(mistakes_in_keys(loaded.config))
    warn(f"{each.subject}: {each.text}; {each.advice}" for each in check_unit(program, sources.path, loaded))
    if (
        sources.is_blank
        and not isinstance(loaded.config, ForwardConfig)
        and not getattr(loaded.config, "listeners", ())
    ):
        warn([f"{sources.path} has no settings; a node can start with it, but 'pico agent start' needs listeners"])
    ports = open_ports(loaded.config) if isinstance(loaded.config, ServerConfig) else []
    file = sources.path or "environment and flags"
    if output == "json":
        click.echo(
            json.dumps({"file": file, "program": program.name, "ports": list(map(_port_record, ports))}, indent=2)
        )
    elif production and isinstance(loaded.config, ServerConfig):
        _show_ports(ports, open_client_ports(with_addresses(with_ssh(loaded.config))))
    else:
        click.echo(f"{file}: valid configuration of {program.what}")
    if production and any(port.risk for port in ports):
        raise click.exceptions.Exit(1)


def _check_start(config: msgspec.Struct) -> None:
    """Build the objects that the program would build at start-up, without starting them, to find configuration errors.

    :raises ConfigError: with a line for each section that cannot be used.
    """
    from twisted.internet.testing import MemoryReactorClock

    from pico.runtime.sources import check_parts

    check_parts(config)
    reactor = MemoryReactorClock()
    if isinstance(config, AgentConfig) and config.listeners:
        from pico.agent.assembly import make_agent
        from pico.agent.options import DialOptions, Runtime
        from pico.base.state_files import dry_run

        with dry_run():
            make_agent(config, Runtime(reactor, reactor), dial=DialOptions(environment=os.environ))
    elif isinstance(config, ForwardConfig):
        from pico.dialing.node_client import make_dial_settings
        from pico.dialing.token import make_token

        token = make_token(config.connect, "", clock=reactor, time_of_day=time.time)
        make_dial_settings(config.connect, token, os.environ, port=PROXY_PORT)


def _port_record(port: OpenPort) -> dict[str, object]:
    return {**msgspec.structs.asdict(port), "open_to": port.open_to, "risk": port.risk, "advice": port.advice}


def _show_ports(ports: Sequence[OpenPort], client_ports: Sequence[tuple[str, str]]) -> None:
    """Print a table of the node's ports and who can reach each port, followed by warnings.

    :param client_ports: see :func:`pico.config.exposure.open_client_ports`.
    """
    from pico.cli.nodes.status_forms import Table
    from pico.cli.nodes.status_watch import table_text

    flags = ("tls", "token", "client_certificate")
    rows = [
        [port.port, port.address, *("yes" if getattr(port, flag) else "no" for flag in flags), port.open_to]
        for port in ports
    ]
    rows += [
        [*name.split(" ", 1), "no", "yes" if "token" in open_to else "no", "no", open_to]
        for name, open_to in client_ports
    ]
    click.echo(table_text(Table(("PORT", "ADDRESS", "TLS", "TOKEN", "CLIENT CERTIFICATE", "OPEN TO"), rows)), nl=False)
    for port in ports:
        for warning in port.warnings:
            click.echo(warning, err=True)


@config.command("show", cls=EitherCommand)
@_which
@output_flag(["yaml", "json"], "Output format.")
def show(which: Sequence[str], output: str, **values: object) -> None:
    """Show all settings of a program in effect, and where each value comes from. Secrets are hidden.

    \b
    Example:
      pico config show agent --config.path etc/agent.yaml
    """
    from pico.config.show import show_json, show_yaml

    _, _, loaded = _load(which, values, must_have_joined=False)
    if isinstance(loaded.config, ServerConfig):
        loaded = _with_implied(loaded, loaded.config)
    if output == "json":
        click.echo(json.dumps(show_json(loaded), indent=2, ensure_ascii=False))
    else:
        click.echo(show_yaml(loaded), nl=False)


def _with_implied(loaded: Loaded[msgspec.Struct], config: ServerConfig) -> Loaded[msgspec.Struct]:
    """Return the loaded configuration with the settings added that other settings, such as ``domain``, imply."""
    from pico.config.exposure import with_addresses, with_domain
    from pico.node.server.key_history import TOKEN_KEY
    from pico.node.server.settings import changes

    complete = with_addresses(config)
    if not config.domain:
        return attrs.evolve(loaded, config=complete)
    implied = dict.fromkeys(changes(config, with_domain(config)), "implied by domain")
    files = dict(loaded.files)
    if not config.upstream.auth.required:
        implied["upstream.auth.hmac_secret_key_file"] = "implied by domain"
        files["upstream.auth.hmac_secret_key_file"] = f"{config.state_dir}/{TOKEN_KEY}"
    return attrs.evolve(loaded, config=complete, origins={**implied, **loaded.origins}, files=files)


@config.command("docs", cls=Command)
def docs() -> None:
    """Print the reference of all settings, in Markdown.

    \b
    Example:
      pico config docs > docs/configuration.md
    """
    from pico.config.show import reference

    click.echo(reference(), nl=False)


def _load(
    which: Sequence[str], values: dict[str, object], *, must_have_joined: bool = True
) -> tuple[Program, Sources, Loaded[msgspec.Struct]]:
    """Load the configuration, or print all faults and exit.

    :param must_have_joined: whether a missing identity file is a fault, instead of a warning.
    """
    from pico.dialing.identity import NotJoined
    from pico.runtime.sources import gather

    flags = settings_in(values)
    named, path = _parse_which(which)
    if path:
        if FILE_LEAVES[0].dotted in flags:
            raise click.UsageError(f"two files given: {path} and {flags[FILE_LEAVES[0].dotted]}")
        flags[FILE_LEAVES[0].dotted] = path
    try:
        sources = gather(flags)
        program = named or sources.detect_program()
        try:
            loaded = sources.load(program.tree)
        except NotJoined as error:
            if must_have_joined:
                raise
            loaded = attrs.evolve(error.loaded, warnings=[*error.loaded.warnings, str(error)])
    except ConfigError as error:
        invalid = isinstance(error, InvalidConfig)
        click.echo(str(error) if invalid else f"pico: {error}", err=True)
        raise click.exceptions.Exit(INVALID) from None
    warn(loaded.warnings)
    return program, sources, loaded


def _parse_which(words: Sequence[str]) -> tuple[Program | None, str]:
    """Split the positional arguments into the kind of program, such as ``server`` or ``agent``, and the name of a
    configuration file. Either may be missing. A file called ``server`` must be written as ``./server``.
    """
    programs = {program.name: program for program in PROGRAMS}
    named = [programs[word] for word in words if word in programs]
    files = [word for word in words if word not in programs]
    if len(named) > 1 or len(files) > 1:
        raise click.UsageError(f"too many arguments: {' '.join(words)}; must be {_WHICH}")
    return (named[0] if named else None), (files[0] if files else "")
