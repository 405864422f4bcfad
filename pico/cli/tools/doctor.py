"""The command ``pico doctor``, which diagnoses problems with a node or an agent."""

from __future__ import annotations

import json
import os
import shutil
import sys
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING

import click

from pico.cli.agents.agent import endpoints_flag
from pico.cli.command import Group, option
from pico.cli.options import SettingsCommand, TreeCommand, options_of, settings_in
from pico.config.agent import AgentConfig
from pico.config.faults import InvalidConfig
from pico.config.keys import AGENT, FILE_LEAVES, SERVER
from pico.config.server import ServerConfig
from pico.config.text import parse_duration
from pico.errors import ConfigError
from pico.runtime.terminal import is_terminal, use_color_on

if TYPE_CHECKING:
    from pico.tools.doctor.finding import Check, Finding

_TIMEOUT = "5s"

_output = option("-o", "--output", type=click.Choice(["text", "json"]), help="Output format. [default: text]")
_timeout = option("--timeout", metavar="DURATION", help=f"Timeout for each check. [default: {_TIMEOUT}]")

_all = option("--all", "show_all", is_flag=True, help="Show successful checks, too.")


class _Doctor(SettingsCommand, Group):
    """The ``pico doctor`` group. It accepts the flags for the configuration file; its subcommands accept all
    settings.
    """

    def __init__(self, *args: object, **kwargs: object) -> None:
        super().__init__(*args, jobs=None, **kwargs)
        self.params[:0] = options_of(FILE_LEAVES)


@click.group("doctor", cls=_Doctor, invoke_without_command=True)
@_timeout
@_output
@_all
def doctor(timeout: str | None, output: str | None, show_all: bool, **values: object) -> None:
    """Diagnose problems with a node or agent, and suggest solutions. If there are no problems, print one line.

    Unless you add "server" or "agent", the command infers from the configuration file, the environment variables or an
    identity from pico join whether to check a node or an agent. Without any settings, it examines the agents or the
    node that are installed as services. Running programs are not disturbed. The exit status is 1 if something will not
    work.

    \b
    Examples:
      pico doctor --config.path etc/pico.yaml
      pico doctor agent --endpoints my-endpoint/localhost:4000
    """
    ctx = click.get_current_context()
    flags = settings_in(values)
    ctx.obj = flags, timeout, output, show_all
    if ctx.invoked_subcommand is None:
        has_settings = flags or any(name.startswith("PICO_") for name in os.environ)
        if not has_settings and (installed := _installed_findings(timeout or _TIMEOUT)) is not None:
            _run("agent", {}, None, None, False, installed)
        from pico.dialing.settings import identity_path
        from pico.runtime.sources import gather

        try:
            sources = gather(flags)
            has_joined = sources.text is None and os.path.exists(identity_path(os.environ))
            program = sources.detect_program(["listeners"] if has_joined else [])
        except ConfigError:
            program = SERVER  # its check reports the error
        if program is SERVER and not has_settings and (node := _installed_node()) is not None:
            _run("server", node[0], None, None, False, environment=node[1])
        ctx.invoke(agent if program is AGENT else server)


@doctor.command("server", cls=TreeCommand, tree=ServerConfig)
@_timeout
@_output
@_all
def server(timeout: str | None = None, output: str | None = None, show_all: bool = False, **values: object) -> None:
    """Check whether a node can run with these settings.

    \b
    Example:
      pico doctor server --proxy.bind-addr :80
    """
    _run("server", settings_in(values), timeout, output, show_all)


@doctor.command("agent", cls=TreeCommand, tree=AgentConfig)
@endpoints_flag("Endpoints to check instead of those in the file, as for pico agent.")
@_timeout
@_output
@_all
@option("--installed", is_flag=True, hidden=True, help="The settings are those of a service.")
def agent(
    timeout: str | None = None,
    output: str | None = None,
    show_all: bool = False,
    installed: bool = False,
    **values: object,
) -> None:
    """Check whether an agent with these settings can reach its node and its services.

    \b
    Example:
      pico doctor agent --endpoints my-endpoint/localhost:4000
    """
    _run("agent", settings_in(values), timeout, output, show_all, is_installed=installed)


def _installed_findings(timeout: str) -> Iterator[Finding] | None:
    """Return the findings about the agents that are installed as services; ``None`` if there is no such agent."""
    from pico.cli.tools.service_fleet import installations_meant
    from pico.installer.fleets import describe_unit, own_installation
    from pico.installer.systemd import has_systemd
    from pico.tools.doctor.installed import check_installation, check_service, find_services

    if has_systemd() and own_installation() is None:
        services = find_services()
    else:
        services = []
    checks = [
        *(check_installation(each, describe_unit(each), timeout) for each in installations_meant()),
        *(check_service(service, manager, timeout) for service, manager in services),
    ]
    return chain(*checks) if checks else None


def _installed_node() -> tuple[dict[str, str], dict[str, str]] | None:
    """Return the flags and the variables of the node that is installed as a service, if there is one."""
    if sys.platform == "win32":
        return None
    from pico.cli.nodes.local import environment_of, find_service, flags_of

    service = find_service()
    return None if service is None else (flags_of(service), environment_of(service))


def _run(
    kind: str,
    flags: dict[str, str],
    timeout: str | None,
    output: str | None,
    show_all: bool,
    given: Iterator[Finding] | None = None,
    *,
    is_installed: bool = False,
    environment: Mapping[str, str] = os.environ,
) -> None:
    """Run the diagnostic checks of ``pico doctor`` for a node or an agent, print their results, and exit.

    :param given: the findings about installed agents, which replace these checks.
    """
    from pico.tools.doctor.finding import Level, as_data, format_finding, summarize

    outer, outer_timeout, outer_output, outer_all = click.get_current_context().obj
    try:
        limit = parse_duration(timeout or outer_timeout or _TIMEOUT)
        if not limit:
            raise ValueError("'0' is too small; must be at least 1ms")
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--timeout") from None
    flags = {**outer, **flags}
    as_json = (output or outer_output) == "json"
    width = shutil.get_terminal_size().columns if sys.stdout.isatty() else 0
    color = use_color_on(sys.stdout)
    findings = []
    for finding in given or _findings(kind, flags, environment, limit, is_installed):
        findings.append(finding)
        _show_progress("")
        is_news = finding.level is not Level.OK or (given is not None and finding.subject.startswith("pico-"))
        if not as_json and (show_all or outer_all or is_news):
            click.echo(format_finding(finding, width=width, color=color), color=color)
    if as_json:
        path = FILE_LEAVES[0]
        file = flags.get(path.dotted, environment.get(path.variable, ""))
        click.echo(json.dumps(as_data(kind, file, findings), indent=2))
    else:
        click.echo(f"{'node' if kind == 'server' else kind}: {summarize(findings)}")
    sys.exit(1 if any(finding.level is Level.FAIL for finding in findings) else 0)


def _findings(
    kind: str, flags: dict[str, str], environment: Mapping[str, str], limit: float, is_installed: bool
) -> Iterator[Finding]:
    from pico.runtime.sources import check_parts, gather
    from pico.tools.doctor.checks import checks_of_agent, checks_of_server, node_was_reached
    from pico.tools.doctor.finding import Check, fail, ok, run_checks, warn
    from pico.tools.doctor.machine import check_unit

    first: Sequence[Check]
    second: Sequence[Check] = ()
    try:
        sources = gather(flags, environment)
        if kind == "server":
            node = sources.load(ServerConfig)
            check_parts(node.config)
            warnings = node.warnings
            unit = Check("unit", partial(check_unit, SERVER, sources.path, node))
            first = [unit, *checks_of_server(node.config, limit)]
        else:
            loaded = sources.load(AgentConfig)
            warnings = loaded.warnings
            first, second = checks_of_agent(loaded.config, limit, is_installed=is_installed)
            first = [Check("unit", partial(check_unit, AGENT, sources.path, loaded)), *first]
    except ConfigError as error:
        faults = map(str, error.faults) if isinstance(error, InvalidConfig) else str(error).splitlines()
        for text in faults:
            yield fail("configuration", text, "correct it, then run the other checks")
        return
    yield ok("configuration", "valid")
    for warning in warnings:
        text, _, command = warning.partition("; run: ")
        advice = f"run: {command}" if command else "correct or unset it, unless it belongs to another program"
        yield warn("configuration", text, advice)
    found = []
    for finding in run_checks(first, limit=limit, begin=_show_progress):
        found.append(finding)
        yield finding
    if node_was_reached(found):
        yield from run_checks(second, limit=limit, begin=_show_progress)


def _show_progress(subject: str) -> None:
    if is_terminal(sys.stderr):
        sys.stderr.write(f"\r\x1b[K{f'checking {subject} ...' if subject else ''}")
        sys.stderr.flush()
