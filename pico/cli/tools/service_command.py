"""Finds out what the command of a service will do, by parsing it with the parser that will run it."""

from __future__ import annotations

import os
import re
import shlex
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

import attrs
import click

from pico.cli.options import TreeOption, settings_in
from pico.config.addresses import parse_service_of, without_secrets
from pico.config.agent import AgentConfig
from pico.config.directories import AGENT_FILE, configuration_directory
from pico.config.keys import FILE_LEAVES
from pico.config.kinds import Kind
from pico.errors import ConfigError
from pico.installer.units import ServiceCommand
from pico.runtime.sources import gather

_IN_FILE: Final = "put it into a configuration file that only you can read"
_INSTEAD: Final = {"connect.token": "save it with pico login", "connect.invitation": "run pico join first"}

#: Matches a relative folder or Unix socket in an address, also in the values of ``--route`` and ``--endpoints``.
_RELATIVE: Final = re.compile(r"(?:^|[=/,])\s*\.\.?(?:[/,]|\s*$)|unix:(?![/0-9])")


@attrs.frozen
class _Parsed:
    """A command line that has been parsed, but not run.

    :ivar contexts: click's context of the command, and of its subcommand if it has one.
    :ivar before: the arguments up to and including the name of the last command.
    :ivar after: the other arguments.
    """

    contexts: Sequence[click.Context]
    before: Sequence[str]
    after: Sequence[str]

    @property
    def name(self) -> str:
        return self.contexts[-1].command.name or ""

    @property
    def params(self) -> Mapping[str, object]:
        return self.contexts[-1].params

    @property
    def flags(self) -> Mapping[str, str]:
        return {key: value for each in self.contexts for key, value in settings_in(dict(each.params)).items()}

    def given(self) -> Iterator[tuple[TreeOption, str]]:
        """Yield the flag and the value of each setting, including the values that a subcommand overrides."""
        for context in self.contexts:
            for option in context.command.params:
                value = context.params.get(option.name or "")
                if isinstance(option, TreeOption) and value:
                    yield from ((option, str(each)) for each in (value if isinstance(value, tuple) else (value,)))


def _parse(arguments: Sequence[str], root: click.Context) -> _Parsed:
    # Contexts with one root remember each other's flags, and this may not be the only command that is parsed.
    contexts = [click.Context(root.command, info_name=root.info_name, **root.command.context_settings)]
    before = list[str]()
    after = list(arguments)
    rest = after
    while rest and isinstance(group := contexts[-1].command, click.Group):
        own = after[: len(after) - len(rest)]
        name, command, after = group.resolve_command(contexts[-1], rest)
        assert name is not None and command is not None
        before += [*own, name]
        contexts.append(command.make_context(name, list(after), contexts[-1]))
        rest = command.make_parser(contexts[-1]).parse_args(list(after))[1] if isinstance(command, click.Group) else []
    return _Parsed(contexts[1:], before, after)


def examine(arguments: Sequence[str], root: click.Context, environment: Mapping[str, str]) -> ServiceCommand:
    """Return what a unit must provide for a command, and what the command relies on.

    :param root: click's context of ``pico`` itself.
    :param environment: the variables that the service will have.
    :raises click.UsageError: the command is invalid, or has a flag with a secret.
    """
    parsed = _parse(arguments, root)
    _refuse_secrets(parsed, arguments)
    flags = dict(parsed.flags)
    directory = configuration_directory(environment, os.path.exists)
    file = flags.get(FILE_LEAVES[0].dotted, "")
    is_agent = arguments[0] == "agent"
    if not file and is_agent and parsed.name == "start":
        file = flags[FILE_LEAVES[0].dotted] = os.path.join(directory, AGENT_FILE)
    config = None
    secret_files = list[str]()
    if is_agent:
        with suppress(ConfigError):  # The service reports this when it starts, as the user that it really runs as.
            loaded = gather(flags, environment).load(AgentConfig)
            config = loaded.config
            secret_files = list(loaded.files.values())
    if parsed.name == "mcp" and "--" in parsed.after:
        server = list(parsed.after[parsed.after.index("--") + 1 :])
    else:
        server = []
    paths = [*_paths(parsed), *([file] if file else [])]
    helpers = [server, *(map(shlex.split, [config.connect.token_command]) if config else ())]
    words = [*parsed.before, *_pinned_name(parsed, config), *parsed.after]
    return ServiceCommand(
        arguments=words,
        private={
            *_token_commands(parsed, words),
            *_query_strings(words),
            *range(len(words) - len(server) + 1, len(words)),
        },
        trusted_files=[
            *([file] if file else []),
            *([os.path.join(directory, "profiles.yaml")] if arguments[0] != "server" else []),
            *(each for helper in helpers for each in _files_of(helper, environment)),
        ],
        read_files=[each for each in (*paths, *secret_files) if os.path.isfile(each)],
        # Any argument of another program could be a relative path.
        needs_directory=bool(server) or not all(map(os.path.isabs, paths)) or any(map(_RELATIVE.search, arguments)),
        reloads=parsed.name == "server" or (bool(file) and is_agent and parsed.name in ("agent", "managed", "start")),
        ends_itself=bool(config and (config.ttl or config.start_timeout)),
        uses_docker=parsed.name == "docker",
        updates=bool(config.update_key if config else flags.get("update_key")),
        has_proxy=bool(config and config.connect.proxy_url),
        flags=flags,
        identity=config.connect.identity if config else "",
    )


def _token_commands(parsed: _Parsed, words: Sequence[str]) -> Iterator[int]:
    """Yield the position of each token command, including one that a repeated flag overrides."""
    flags = {
        flag for option, _ in parsed.given() if option.leaf.dotted == "connect.token_command" for flag in option.opts
    }
    for number, word in enumerate(words):
        flag, equals, _ = word.partition("=")
        if flag in flags and (equals or number + 1 < len(words)):
            yield number if equals else number + 1


def _query_strings(words: Sequence[str]) -> Iterator[int]:
    """Yield the position of each argument with a query string, such as a health check, which may contain a token."""
    return (number for number, word in enumerate(words) if re.search(r"\?.*=", word))


def _paths(parsed: _Parsed) -> Iterator[str]:
    """Yield the files and directories that flags name."""
    for option, value in parsed.given():
        if option.leaf.setting.kind in (Kind.PATH, Kind.PATHS, Kind.DIRECTORY):
            yield from value.split(",") if option.leaf.setting.kind is Kind.PATHS else [value]
    if password_file := parsed.params.get("password_file"):
        yield str(password_file)


def _files_of(command: Sequence[str], environment: Mapping[str, str]) -> Iterator[str]:
    """Yield the program of a command, and those of its arguments that are files, such as a script."""
    if command and (program := shutil.which(command[0], path=environment.get("PATH"))):
        yield program
    yield from filter(os.path.isfile, command[1:])


def _pinned_name(parsed: _Parsed, config: AgentConfig | None) -> Sequence[str]:
    """Return the default name of an unnamed endpoint, which would otherwise change with the working directory."""
    from pico.agent.endpoints.own_name import default_endpoint
    from pico.dialing.identity import read_identity
    from pico.dialing.settings import identity_path
    from pico.tunnel.endpoint import default_name

    if parsed.name == "http" and parsed.params["endpoint"] is not None and parsed.params["addr"] is None:
        with suppress(ValueError):  # The service reports an invalid address.
            name = default_name(parse_service_of("http", str(parsed.params["endpoint"])))
            path = (config.connect.identity or identity_path(os.environ)) if config else ""
            if config is None or config.connect.token or config.connect.token_command or not path:
                return [name]
            # Under sudo, the service gets root's identity if its user has none.
            identity = read_identity(path, must_be_valid=False)
            if config.connect.invitation and not identity.id:
                return []
            return [default_endpoint(identity, name)]
    return []


def _refuse_secrets(parsed: _Parsed, arguments: Sequence[str]) -> None:
    """Refuse flags with secrets, because all users can read a unit file and the arguments of a process."""
    problems = {
        word: _INSTEAD.get(option.leaf.dotted, _IN_FILE)
        for context in parsed.contexts
        for option in context.command.params
        # The arguments are searched because the parser keeps only the last value of a repeated flag.
        if isinstance(option, TreeOption) and option.leaf.setting.kind.secret
        for word in option.opts
    }
    if parsed.params.get("password"):
        problems["--password"] = "it would be printed to the log; use --password-file FILE"
    if parsed.name == "mcp" and "--" in arguments:
        own = arguments[: arguments.index("--")]
    else:
        own = arguments
    for word in own:
        if word.startswith("--"):
            flag, _, value = word.partition("=")
        else:
            flag = ""
            _ = ""
            value = word
        if flag in problems and word != "--connect.proxy-url=":
            raise click.UsageError(f"{flag}: a service cannot keep this secret in its command; {problems[flag]}")
        if "://" in value and without_secrets(value) != value:
            raise click.UsageError(f"{without_secrets(value)}: a service cannot keep this URL's secret; {_IN_FILE}")
