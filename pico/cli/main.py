"""The root of the ``pico`` command, ``pico help`` and ``pico version``."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from importlib import import_module
from io import TextIOWrapper
from typing import TYPE_CHECKING, cast

import click

from pico import __version__
from pico.cli.command import (
    HELP_FLAGS,
    WIDTH,
    Command,
    Group,
    UsageError,
    argument,
    brief_errors,
    exit_status,
    option,
    output_flag,
    unknown_command,
)
from pico.errors import PicoError

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem


#: The commands by the heading under which the help lists them. Each is imported when it is used, for a fast start.
_GROUPS = {
    "Run a fleet of agents in your customers' networks": {
        "fleet": "Invite agents, expose their services, and update them.",
        "forward": "Reach the services behind agents from this machine.",
        "token": "Create keys and tokens, and explain why a token is refused.",
        "login": "Save the address and token of a node.",
        "logout": "Remove a saved token.",
        "join": "Join a fleet with an invitation.",
    },
    "Give a service a public address": {
        "agent": "Expose local services through a node.",
        "run": "Run a Python web application on an endpoint.",
        "requests": "Show the latest requests of a running agent.",
        "replay": "Send requests to the service again.",
        "link": "Create or revoke links that open an endpoint without its password.",
        "access": "Test access rules, and answer visitors' access requests.",
    },
    "Run a node": {
        "server": "Run a node.",
        "backup": "Write everything that rebuilds a node into one file.",
        "restore": "Unpack a backup on an empty machine, or check it.",
        "cluster": "Let a single server grow into a cluster.",
        "keys": "Replace the node's keys, for example after a leak.",
        "database": "Check, accept or copy the fleet's database.",
        "status": "Show the status of a node or cluster.",
        "drain": "Drain a node.",
        "undrain": "Cancel a drain.",
    },
    "Operate agents and nodes": {
        "service": "Start an agent or node at boot, as a systemd or Windows service.",
        "reload": "Reload the configuration of a node or agent.",
        "health": "Check the health of a node or agent.",
        "config": "Check or show a configuration, or describe all settings.",
        "doctor": "Diagnose problems with a node or agent.",
    },
    "Tools and help": {
        "demo": "Run a small cluster with a fleet, to try things out.",
        "bench": "Generate load for a node.",
        "completion": "Print a shell completion script.",
        "help": "Explain a command.",
        "version": "Print the version.",
    },
}

_COMMANDS = {name: text for commands in _GROUPS.values() for name, text in commands.items()}

#: The commands that each module of this package defines.
_DEFINED = {
    **{f"agents.{name}": [name] for name in ("access", "agent", "forward", "join", "link", "login", "logout", "run")},
    "agents.requests": ["requests", "replay"],
    **{f"nodes.{name}": [name] for name in ("cluster", "keys", "server", "status", "token")},
    "nodes.backup": ["backup"],
    "nodes.restore": ["restore"],
    "fleet.group": ["fleet"],
    "fleet.database": ["database"],
    "nodes.control": ["health", "drain", "undrain"],
    **{f"tools.{name}": [name] for name in ("bench", "config", "demo", "doctor", "reload", "service")},
    "completion": ["completion"],
    "main": ["help", "version"],
}

_MODULES = {name: module for module, names in _DEFINED.items() for name in names}

#: Commands that run a node on this machine, which are not available on Windows.
_FOR_NODES = ("server", "demo", "backup", "restore", "cluster", "keys")

if sys.platform == "win32":
    _COMMANDS = {name: text for name, text in _COMMANDS.items() if name not in _FOR_NODES}


class Root(Group):
    """The ``pico`` command, which imports its subcommands on demand."""

    def invoke(self, ctx: click.Context) -> object:
        try:
            with brief_errors():
                return cast(object, super().invoke(ctx))
        except KeyboardInterrupt:
            sys.exit(130)  # click would print "Aborted!"

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args[0] in _FOR_NODES and args[0] not in _COMMANDS:
            raise PicoError(
                f"'pico {args[0]}' needs Linux or macOS, or on Windows WSL or a container; agents run on Windows, too"
            )
        return super().resolve_command(ctx, args)

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(_COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in _COMMANDS:
            return None
        command = getattr(import_module(f"pico.cli.{_MODULES[cmd_name]}"), cmd_name)
        return command if isinstance(command, click.Command) else None

    def summary_of(self, ctx: click.Context, name: str) -> str:
        return _COMMANDS[name]

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        from click.shell_completion import CompletionItem

        found = [CompletionItem(name, help=text) for name, text in _COMMANDS.items() if name.startswith(incomplete)]
        return found or click.Command.shell_complete(self, ctx, incomplete)


@click.group(
    cls=Root,
    jobs=_GROUPS,
    invoke_without_command=True,
    context_settings={"help_option_names": HELP_FLAGS, "max_content_width": WIDTH},
)
@click.option("--version", "shows_version", is_flag=True, help="Show the version.")
@click.option("--verbose", is_flag=True, help="With --version, also show the versions of the libraries.")
def pico(shows_version: bool, verbose: bool) -> None:
    """Reach the services in your customers' networks, or give any service a public address.

    "pico COMMAND --help" and "pico help COMMAND" explain a command.

    \b
    Examples:
      pico demo
      pico fleet invite acme/headquarters --endpoint "*" --private
      pico agent http 3000
    """
    ctx = click.get_current_context()
    if shows_version:
        if verbose:
            ctx.invoke(version, verbose=True)
        else:
            click.echo(f"pico {__version__}")
        ctx.exit()
    if verbose:
        raise UsageError("--verbose needs --version, as in 'pico --version --verbose'.", ctx)
    if ctx.invoked_subcommand is None:
        click.echo(ctx.get_help(), color=ctx.color)


@click.command("version", cls=Command)
@option("--verbose", is_flag=True, help="Also print the versions of OpenSSL and other libraries.")
@output_flag(["text", "json"], "Output format.")
def version(verbose: bool, output: str) -> None:
    """Print the versions of Pico, Python and Twisted, and the platform.

    The output also says whether the modules that handle requests are compiled.

    \b
    Example:
      pico version -o json
    """
    import json
    import platform
    from importlib.metadata import version as version_of

    from pico.wire.events import COMPILED

    versions = {
        "version": __version__,
        "python": platform.python_version(),
        "twisted": version_of("twisted"),
        "platform": f"{sys.platform}-{platform.machine()}",
    }
    if verbose:
        versions.update(_library_versions())
    if output == "json":
        click.echo(json.dumps({**versions, "compiled": COMPILED}, indent=2))
        return
    versions["version"] += " (compiled)" if COMPILED else " (not compiled)"
    for name, value in versions.items():
        click.echo(f"{'pico' if name == 'version' else name} {value}")


def _library_versions() -> dict[str, str]:
    """Return the versions of all libraries in the standalone program, or else of those that handle keys and data."""
    import json
    import sqlite3
    import ssl

    import cryptography
    from cryptography.hazmat.backends.openssl import backend

    from pico.base.standalone import RUNTIME, VERSIONS

    if RUNTIME is not None and (RUNTIME / VERSIONS).exists():
        bundled: dict[str, str] = json.loads((RUNTIME / VERSIONS).read_bytes())
        return bundled
    return {
        "cryptography": cryptography.__version__,
        "libsqlite": sqlite3.sqlite_version,
        "openssl (cryptography)": backend.openssl_version_text().split()[1],
        "openssl (python)": ssl.OPENSSL_VERSION.split()[1],
    }


@click.command("help", cls=Command)
@argument(
    "words",
    metavar="[COMMAND]...",
    nargs=-1,
    shell_complete=lambda ctx, param, incomplete: _complete(ctx, incomplete),
    explanation="The command, as typed after pico. [default: all commands]",
)
def help(words: tuple[str, ...]) -> None:  # noqa: A001 - the command's name
    """Explain a command.

    \b
    Example:
      pico help status cluster nodes
    """
    ctx = _find(click.get_current_context(), words)
    click.echo(ctx.get_help(), color=ctx.color)


def _find(current: click.Context, words: tuple[str, ...]) -> click.Context:
    ctx = current.find_root()
    for word in words:
        group = ctx.command
        if not isinstance(group, click.Group):
            raise UsageError(f"{ctx.command_path!r} has no subcommands.", current)
        command = group.get_command(ctx, word)
        if command is None:
            raise UsageError(unknown_command(word, group, ctx), current)
        ctx = command.context_class(command, parent=ctx, info_name=word)
    return ctx


def _complete(ctx: click.Context, incomplete: str) -> list[str]:
    try:
        found = _find(ctx, ctx.params.get("words") or ())
    except UsageError:
        return []
    names = found.command.list_commands(found) if isinstance(found.command, click.Group) else []
    return [name for name in names if name.startswith(incomplete)]


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the command. Errors that are not bugs are printed without a traceback.

    :param arguments: the command-line arguments; by default, ``sys.argv[1:]``.
    """
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper) and (stream.errors == "strict" or sys.platform == "win32"):
            # Files and pipes on Windows, and old terminals, have few characters.
            stream.reconfigure(errors="replace")
    if "_PICO_COMPLETE" in os.environ:
        from pico.cli.completion import register_shells

        register_shells()
    try:
        pico(arguments, prog_name="pico")
    except PicoError as error:
        for line in str(error).splitlines():
            click.echo(f"pico: {line}", err=True)
        sys.exit(exit_status(error))
