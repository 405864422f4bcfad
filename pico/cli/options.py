"""Generates a command-line flag for each setting of a configuration."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, TypeVar

import click
import msgspec

from pico.cli.command import BaseCommand, Command, Group, Option, UsageError, shows_all
from pico.config.agent import AgentConfig
from pico.config.directories import AGENT_FILE, configuration_directory
from pico.config.fields import Leaf, Tree, flag_of, format_default
from pico.config.forward import ForwardConfig
from pico.config.keys import FILE_LEAVES, PROFILE, keys_of
from pico.config.kinds import Kind, parse_bool

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

    from pico.config.load import Loaded

Config = TypeVar("Config", bound=msgspec.Struct)

#: The prefix that marks a command's parameter as a setting.
PREFIX = "setting__"

#: The most commonly used settings. ``--help`` shows only their flags, while ``--help-all`` shows all flags.
_COMMON = {
    # of a node
    "domain",
    "proxy.bind_addr",
    "upstream.bind_addr",
    "upstream.auth.hmac_secret_key_file",
    "admin.bind_addr",
    "cluster.join",
    "cluster.secret_keys_file",
    # of a service
    "http2",
    "rewrite_host",
    "proxy_protocol",
    "health.path",
    # of a connection to a node
    "connect.url",
    "connect.token",
    "server.url",
    "server.token",
    "profile",
    # of all programs
    "ports",
    "config.path",
}

#: The help section of a setting, keyed by the first component of the setting's path.
_SECTIONS = {
    "proxy": "Proxy port",
    "acme": "Automatic certificates",
    "ssh": "SSH",
    "database": "Fleet",
    "upstream": "Upstream port",
    "admin": "Admin port",
    "cluster": "Cluster",
    "access_key": "Access",
    "targets": "Managed services",
    "connect": "Connection to the node",
    "server": "The agent's own port",
    "gateway": "Gateway",
    "docker": "Containers (pico agent docker)",
    "update_key": "Updates",
    "update_window": "Updates",
    "log": "Logging",
    "profile": "Connection to the node",
    "config": "Configuration file",
}

#: Configurations of programs that connect to a node.
_WITH_PROFILE = (AgentConfig, ForwardConfig)

#: Short aliases that work both for an agent's connection and for commands that call the admin port.
_SHARED = {("connect", "url"): "--url", ("connect", "token"): "--token"}
_SHARED |= {("server", key): flag for (_, key), flag in _SHARED.items()}

#: Short aliases for settings that are often typed by hand.
_SHORT = {("health", "path"): "--health", ("targets",): "--target"}

#: Matches a description that says in words what happens if its setting is not given.
_EXPLAINS_DEFAULT = re.compile(r"The default is|By default")

#: The spellings of the flag that names the configuration file.
FILE_FLAGS = ("-c", "--config.path", "--config")

#: Help sections that are printed after all others, in this order.
_LAST = ("Tokens", "Limits", "Logging", "Shutdown", "Configuration file")

#: The placeholder that the help shows for each kind of value. Other kinds are shown by their name.
_METAVARS = {
    Kind.HEADER: "TEXT",
    Kind.PROXY: "URL",
    Kind.ADVERTISE: "HOST:PORT",
    Kind.PATH: "FILE",
    Kind.CHECKED_PATH: "PATH",
    Kind.PATHS: "FILES",
    Kind.DIRECTORY: "DIR",
    Kind.URLS: "URL",
    Kind.FACTOR: "NUMBER",
    Kind.PUBLIC_URL: "URL",
    Kind.SEEDS: "HOSTS",
    Kind.TARGETS: "TARGET",
    Kind.PUBLIC_KEY_HASHES: "HASHES",
    Kind.UPDATE_KEYS: "KEYS",
    **{kind: f"[{'|'.join(kind.choices)}]" for kind in Kind if kind.choices},
}

_REPEATABLE = "separated by commas; the flag can be repeated"

#: Describes the syntax of each kind of value, for the end of ``--help-all``.
_VALUES = {
    Kind.DURATION: "500ms, 10s, 1m30s or 2h",
    Kind.SIZE: "a number of bytes, or with a unit: 64KiB, 1MiB",
    Kind.BANDWIDTH: "a number of bytes, or with a unit: 64KiB, 1MiB",
    Kind.ADDRESS: "host:port, [::1]:port, or :port for all interfaces",
    Kind.URLS: f"one or more URLs, {_REPEATABLE}",
    Kind.WORDS: f"one or more words, {_REPEATABLE}",
    Kind.PATHS: f"one or more files, {_REPEATABLE}",
    Kind.PUBLIC_KEY_HASHES: f"one or more hashes in base64 after sha256//, {_REPEATABLE}",
    Kind.TARGETS: f"hosts, addresses or networks with optional ports, such as db:80,8000-8099, {_REPEATABLE}",
    Kind.UPDATE_KEYS: f'public SSH keys such as "ssh-ed25519 AAAA...", {_REPEATABLE}',
    Kind.HOURS: "two times of day, such as 22:00-04:30",
    Kind.SEEDS: f"names or addresses with an optional :port, {_REPEATABLE}",
    Kind.SECRETS: "one or more secrets, separated by commas; other users can see flags, so better use a file",
    Kind.NETWORKS: f"addresses, or networks such as 10.0.0.0/8, {_REPEATABLE}",
}


#: The key in click's ``Context.meta`` for the configuration files that a command and its subcommand were given.
_FILES = "pico.configuration_files"


def _only_file(ctx: click.Context, param: click.Parameter, paths: Sequence[str]) -> str | None:
    """Refuse a second configuration file, which would silently discard the first file and its access rules."""
    files = ctx.meta[_FILES] = list(dict.fromkeys([*ctx.meta.get(_FILES, ()), *filter(None, paths)]))
    if len(files) > 1 and not ctx.resilient_parsing:
        raise UsageError(f"-c: only one file can be read, but got {' and '.join(files)}; merge the files", ctx)
    return next(filter(None, paths), "") if paths else None


def _check_targets(ctx: click.Context, param: click.Parameter, values: Sequence[str]) -> Sequence[str]:
    """Check each flag by itself. Once they are joined, a bare port would extend the target before it."""
    try:
        for value in values:
            Kind.TARGETS.parse(value)
    except ValueError as error:
        raise click.BadParameter(str(error), ctx, param) from None
    return values


class TreeOption(Option):
    """The flag of a setting. Its value remains text until the configuration is loaded."""

    def __init__(self, leaf: Leaf, prefix: str = PREFIX, *, section: str | None = None) -> None:
        """:param section: the help section to use instead of the setting's usual section."""
        kind = leaf.setting.kind
        short = [_SHORT[leaf.path]] if leaf.path in _SHORT else []
        flags = [*short, *map(flag_of, leaf.paths), *([_SHARED[leaf.path]] if leaf.path in _SHARED else [])]
        flags = [*FILE_FLAGS] if leaf is FILE_LEAVES[0] else flags
        # As pairs, so that click can tell whether a boolean was turned on, turned off or not given.
        switches = [f"{flag}/--no-{flag.removeprefix('--')}" for flag in flags]
        value = format_default(leaf)
        if not value and _EXPLAINS_DEFAULT.search(leaf.setting.help):
            default = ""
        else:
            default = f" [default: {value or 'none'}]"
        callback: Callable[..., object] | None = None
        if leaf is FILE_LEAVES[0]:
            callback = _only_file
        elif kind is Kind.TARGETS:
            callback = _check_targets
        super().__init__(
            [prefix + "__".join(leaf.path), *(switches if kind is Kind.BOOL else flags)],
            section=_section_of(leaf) if section is None else section,
            common=leaf.dotted in _COMMON,
            help=leaf.setting.help + ("" if kind is Kind.BOOL and not leaf.default else default),
            # A metavar or type would make a boolean take a value.
            **({} if kind is Kind.BOOL else {"metavar": _METAVARS.get(kind, kind.name), "type": str}),
            multiple=kind.several or leaf is FILE_LEAVES[0],
            callback=callback,
            default=None,
        )
        self.leaf = leaf
        #: Former names of the flag, which are still accepted but not shown in the help.
        self.former_flags = [*map(flag_of, leaf.former_paths)]

    def get_help_record(self, ctx: click.Context) -> tuple[str, str] | None:
        row = super().get_help_record(ctx)
        if row is None:
            return None
        # Without --no-…, because --…=false does the same.
        names = row[0].partition(" / ")[0]
        shown = 2 if self.leaf is FILE_LEAVES[0] else 1
        for flag in self.former_flags if shows_all(ctx) else self.opts[shown:]:
            names = re.sub(rf", {re.escape(flag)}(?![\w.-])", "", names)
        return names, row[1]

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        from click.shell_completion import CompletionItem

        if self.leaf.setting.kind is Kind.PATH:
            return [CompletionItem(incomplete, type="file")]
        if self.leaf.setting.kind is Kind.DIRECTORY:
            return [CompletionItem(incomplete, type="dir")]
        choices = self.leaf.setting.kind.choices
        return [CompletionItem(choice) for choice in choices if choice.startswith(incomplete)]


class SettingsCommand(BaseCommand):
    """Base of commands and groups that accept settings as flags."""

    #: The configuration classes whose settings the command accepts.
    trees: tuple[Tree, ...] = ()

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        return super().parse_args(ctx, _expand_booleans(self, ctx, args))

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        former = {flag for option in self.params if isinstance(option, TreeOption) for flag in option.former_flags}
        found = super().shell_complete(ctx, incomplete)
        return [item for item in found if not str(item.value).startswith("--no-") and item.value not in former]

    def explain_flag(self, flag: str) -> str:
        """Explain why a flag that users may expect does not exist; empty for any other flag."""
        return next((reason for tree in self.trees if (reason := keys_of(tree).explain_flag(flag))), "")


class _OfTree(SettingsCommand):
    def __init__(self, *args: object, tree: Tree, **kwargs: object) -> None:
        super().__init__(*args, **kwargs)  # type: ignore[arg-type]  # passed on to click
        self.trees = (tree,)
        options = options_of((*keys_of(tree).leaves, *((PROFILE,) if tree in _WITH_PROFILE else ()), *FILE_LEAVES))
        options.sort(key=lambda option: _LAST.index(option.section) if option.section in _LAST else -1)
        self.params += options

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        if not shows_all(ctx):
            return
        kinds = {option.leaf.setting.kind for option in self.params if isinstance(option, TreeOption)}
        with formatter.section("Values"):
            formatter.write_dl(
                [(_METAVARS.get(kind, kind.name), text) for kind, text in _VALUES.items() if kind in kinds]
            )
        formatter.write_paragraph()
        formatter.write_text(
            "Settings can also be given in the YAML file and as environment variables: --log.level is the key level in "
            "the section log, and PICO_LOG__LEVEL. Flags override variables, and variables override the file. To turn "
            "off a flag that takes no value, append =false."
        )


class TreeCommand(_OfTree, Command):
    """A command that accepts all settings of a configuration as flags."""


class TreeGroup(_OfTree, Group):
    """A group that accepts all settings of a configuration as flags."""


def options_of(leaves: Iterable[Leaf], prefix: str = PREFIX, *, section: str | None = None) -> list[TreeOption]:
    """Create the flags for settings. ``listeners`` is skipped, because each command accepts listeners in its own
    way.
    """
    return [TreeOption(leaf, prefix, section=section) for leaf in leaves if leaf.setting.kind is not Kind.LISTENERS]


def settings_in(values: dict[str, object], prefix: str = PREFIX) -> dict[str, str]:
    """Remove the settings from a command's parameters, and return the settings that were given, keyed by dotted
    path.
    """
    flags: dict[str, str] = {}
    for name in [name for name in values if name.startswith(prefix)]:
        value = values.pop(name)
        if isinstance(value, tuple):
            # After a comma, a mistyped key would be part of the comment of the key before it.
            separator = "\n" if name.endswith("update_key") else ","
            value = separator.join(value) if value else None
        elif isinstance(value, bool):
            value = "true" if value else "false"
        if value is not None:
            flags[name.removeprefix(prefix).replace("__", ".")] = str(value)
    return flags


def load_config(tree: type[Config], flags: Mapping[str, str]) -> Loaded[Config]:
    """Load the configuration from file, environment and flags, and print warnings.

    :raises ConfigError: with all faults, or if the file cannot be read.
    """
    from pico.runtime.sources import gather  # not needed to complete a command line

    loaded = gather(flags).load(tree)
    warn(loaded.warnings)
    return loaded


def names_file(flags: Mapping[str, str]) -> bool:
    """Whether the flags or the environment name a configuration file."""
    return bool(flags.get(FILE_LEAVES[0].dotted, os.environ.get(FILE_LEAVES[0].variable)))


def with_default_file(flags: Mapping[str, str]) -> Mapping[str, str]:
    """Add the user's ``agent.yaml`` to the flags and say so, if it exists and nothing else configures listeners.

    The working directory is never searched, because a configuration can name commands to run.
    """
    directory = configuration_directory(os.environ, os.path.exists)
    path = os.path.join(directory, AGENT_FILE)
    has_listeners = any(name in os.environ for name in ("PICO_LISTENERS", "PICO_ENDPOINTS"))
    if names_file(flags) or has_listeners or not directory or not os.path.exists(path):
        return flags
    click.echo(f"pico: using {path}", err=True)
    return {**flags, FILE_LEAVES[0].dotted: path}


def warn(warnings: Iterable[str]) -> None:
    """Print warnings about a configuration."""
    for warning in warnings:
        click.echo(f"pico: {warning}", err=True)


def _section_of(leaf: Leaf) -> str:
    if "access_log" in leaf.path:
        return "Logging"
    if "auth" in leaf.path:
        return "Tokens"
    if leaf.setting.kind in (Kind.COUNT, Kind.SIZE, Kind.BANDWIDTH):
        return "Limits"
    if leaf.path in (("domain",), ("state_dir",)):
        return "Public node"
    if len(leaf.path) == 1 and leaf.path[0] not in _SECTIONS:
        return "Shutdown"
    return _SECTIONS.get(leaf.path[0], leaf.path[0].capitalize())


def _expand_booleans(command: click.Command, ctx: click.Context, args: Iterable[str]) -> list[str]:
    """Return the arguments with ``--flag=true`` replaced by ``--flag``, and ``--flag=false`` by the flag's negative
    form, because click accepts no value for booleans.
    """
    switches = {
        on: off
        for option in command.params
        if isinstance(option, TreeOption) and option.is_flag
        for on, off in zip(option.opts, option.secondary_opts, strict=True)
    }
    read = []
    for arg in args:
        flag, equals, value = arg.partition("=")
        if flag in switches and equals:
            try:
                arg = flag if parse_bool(value) else switches[flag]
            except ValueError as error:
                raise UsageError(f"{flag}: {error}", ctx) from None
        read.append(arg)
    return read
