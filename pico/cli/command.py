"""Base classes and helpers for all commands. Their help shows every default, and their usage errors take two lines."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import IO, TYPE_CHECKING, Any, TypeVar

import click

from pico.config.faults import InvalidConfig, nearest
from pico.config.text import parse_duration
from pico.errors import PicoError
from pico.runtime.terminal import use_color_on

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

Decorated = TypeVar("Decorated", bound=Callable[..., object])

#: Flags that show the help of a command, and its maximum width.
HELP_FLAGS = ["-h", "--help"]
WIDTH = 110

#: The help section for flags that do not name a section.
OPTIONS = "Options"

#: The key in click's ``Context.meta`` that is set when the help should show all flags.
_HELP_ALL = "pico.help_all"

#: The terminal width, in columns, from which the description of a long flag is printed beside the flag.
_WIDE = 90
_NARROW_COLUMN = 30
_WIDE_COLUMN = 44

_NO_BREAK = "\N{NO-BREAK SPACE}"


class Option(click.Option):
    """A flag that belongs to a section of ``--help-all``. A flag with an empty section is accepted but never shown."""

    def __init__(
        self,
        declarations: Sequence[str] | None = None,
        *,
        section: str = OPTIONS,
        common: bool = True,
        **attrs: object,
    ) -> None:
        """:param common: whether ``--help`` shows the flag; ``--help-all`` shows the other flags too."""
        super().__init__(declarations, **attrs)  # type: ignore[arg-type]  # passed on to click
        self.section = section
        self.common = common or not section


class Argument(click.Argument):
    """A positional argument with a description."""

    def __init__(self, declarations: Sequence[str], *, explanation: str, **attrs: object) -> None:
        super().__init__(declarations, **attrs)  # type: ignore[arg-type]  # passed on to click
        self.explanation = explanation


def read_duration(ctx: click.Context, param: click.Parameter, value: str) -> float:
    """Parse a flag's value, such as ``2h``, into seconds. This is a click callback."""
    try:
        return parse_duration(value)
    except ValueError as error:
        raise click.BadParameter(str(error), ctx, param) from None


def refuse_empty(ctx: click.Context, param: click.Parameter, value: str | None) -> str:
    """Refuse an empty filter, so that ``--tenant "$UNSET"`` in a script does not select all tenants.

    This is a click callback. It returns an empty string if the flag is not given.
    """
    if value == "":
        raise click.BadParameter("is empty; give a value, or leave the flag out", ctx, param)
    return value or ""


def option(*declarations: str, **attributes: Any) -> Callable[[Decorated], Decorated]:
    """Add a flag; see :func:`click.option` and :class:`Option`."""
    return click.option(*declarations, cls=Option, **attributes)


def argument(name: str, *, explanation: str, **attributes: Any) -> Callable[[Decorated], Decorated]:
    """Add a positional argument; see :func:`click.argument`."""
    return click.argument(name, cls=Argument, explanation=explanation, **attributes)


def output_flag(forms: Sequence[str], text: str) -> Callable[[Decorated], Decorated]:
    """Add the flag ``-o``.

    :param forms: output formats, the default first.
    """
    return click.option(
        "-o", "--output", cls=Option, type=click.Choice(forms), default=forms[0], show_default=True, help=text
    )


def print_result(output: str, text: str, data: object) -> None:
    """Print the result of a command in the format of :func:`output_flag`: as ``text``, or as the JSON of ``data``."""
    click.echo(json.dumps(data, indent=2) if output == "json" else text)


class Formatter(click.HelpFormatter):
    """Help with bold headings on a terminal."""

    def write_heading(self, heading: str) -> None:
        if use_color_on(sys.stdout):
            text = f"\x1b[1m{heading}:\x1b[0m"
        else:
            text = f"{heading}:"
        self.write(f"{'':>{self.current_indent}}{text}\n")

    def getvalue(self) -> str:
        return super().getvalue().replace(_NO_BREAK, " ")


class Context(click.Context):
    formatter_class = Formatter


def shows_all(ctx: click.Context) -> bool:
    """Whether the help shows all flags, by section, or only a list of the common ones."""
    return _HELP_ALL in ctx.meta


def _show_all(ctx: click.Context, param: click.Parameter, value: bool) -> None:
    if value and not ctx.resilient_parsing:
        ctx.meta[_HELP_ALL] = True
        click.echo(ctx.get_help(), color=ctx.color)
        ctx.exit()


#: The ``--help-all`` flag, which is added to commands that have flags which ``--help`` does not show.
_help_all = Option(
    ["--help-all"], is_flag=True, is_eager=True, expose_value=False, callback=_show_all, help="Show all options."
)

#: The other commands accept the flag too, but do not list it, because it shows the same as ``--help``.
_unlisted_help_all = Option(
    ["--help-all"], is_flag=True, is_eager=True, expose_value=False, callback=_show_all, hidden=True
)


class BaseCommand(click.Command):
    """The common base class of Pico's commands and command groups, which formats their help and usage errors."""

    context_class = Context

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        params = super().get_params(ctx)
        return [*params, _unlisted_help_all if all(getattr(param, "common", True) for param in params) else _help_all]

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        with brief_errors(ctx):
            return super().parse_args(ctx, args)

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        self.format_usage(ctx, formatter)
        self.format_help_text(ctx, formatter)
        if isinstance(self, click.Group):
            self.format_commands(ctx, formatter)
        column = _WIDE_COLUMN if formatter.width >= _WIDE else _NARROW_COLUMN
        for section, rows in _sections(self, ctx).items():
            with formatter.section(section):
                formatter.write_dl(rows, col_max=column)
        self.format_epilog(ctx, formatter)


class Command(BaseCommand):
    """A command without subcommands. Shell completion offers its flags even before a dash is typed."""

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        return super().shell_complete(ctx, incomplete or "-")


class Group(BaseCommand, click.Group):
    """A command with subcommands."""

    command_class = Command
    group_class: type[click.Group] | type[type] | None = type

    def __init__(self, *args: object, jobs: Mapping[str, Collection[str]] | None = None, **attrs: object) -> None:
        """:param jobs: the headings under which the help lists the commands, each with their names."""
        super().__init__(*args, **attrs)  # type: ignore[arg-type]  # passed on to click
        self._jobs = jobs
        # click's default depends on its version.
        self.subcommand_metavar = f"{'[COMMAND]' if self.invoke_without_command else 'COMMAND'} [ARGS]..."

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if not args and not self.invoke_without_command and not ctx.resilient_parsing:
            raise UsageError(f"Missing command; must be {_alternatives(self.list_commands(ctx))}.", ctx)
        return super().parse_args(ctx, args)

    def list_commands(self, ctx: click.Context) -> list[str]:
        return [name for name in super().list_commands(ctx) if not self.commands[name].hidden]

    def summary_of(self, ctx: click.Context, name: str) -> str:
        """Return the whole first sentence of a command's help, which click would cut off at the end of the line."""
        command = self.get_command(ctx, name)
        return command.get_short_help_str(limit=1000) if command is not None else ""

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        listed = self.list_commands(ctx)
        width = max(map(len, listed), default=0)
        # Scripts find the commands below this heading, with this indentation.
        with formatter.section("Commands"):
            for number, (heading, names) in enumerate((self._jobs or {"": listed}).items()):
                if number:
                    formatter.write("\n")
                if heading:
                    formatter.write(f" {heading}\n")
                formatter.write_dl(
                    [(name.ljust(width), self.summary_of(ctx, name)) for name in names if name in listed]
                )

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name = args[0]
        if (
            not name.startswith("-")
            and name not in (*self.list_commands(ctx), *self.commands)
            and not ctx.resilient_parsing
        ):
            raise UsageError(unknown_command(name, self, ctx), ctx)
        return super().resolve_command(ctx, args)


def _sections(command: click.Command, ctx: click.Context) -> dict[str, list[tuple[str, str]]]:
    """Return the rows of a command's help by heading, in order."""
    sections: dict[str, list[tuple[str, str]]] = {}
    for param in sorted(command.get_params(ctx), key=lambda param: not isinstance(param, Argument)):
        if isinstance(param, Argument):
            sections.setdefault("Arguments", []).append((param.human_readable_name, param.explanation))
        elif isinstance(param, click.Option) and (row := param.get_help_record(ctx)):
            if isinstance(param, Option):
                section = param.section
                common = param.common
            else:
                section = OPTIONS
                common = True
            if section and (common or shows_all(ctx)):
                text = row[1].replace("[default: ", f"[default:{_NO_BREAK}")
                sections.setdefault(section if shows_all(ctx) else OPTIONS, []).append((row[0], text))
    return sections


class UsageError(click.UsageError):
    """An error in the command line. It prints what is wrong and where to find help, and the exit status is 2."""

    def show(self, file: IO[str] | None = None) -> None:
        name = self.ctx.command_path if self.ctx is not None else "pico"
        click.echo(f"{name}: {self.message}\nTry '{name} --help'.", file=file, err=file is None)


@contextmanager
def brief_errors(ctx: click.Context | None = None) -> Iterator[None]:
    """Convert click's usage errors, which repeat the whole usage text, into the shorter :class:`UsageError`.

    :param ctx: the context to use for errors that have no context.
    """
    try:
        yield
    except UsageError:
        raise
    except click.UsageError as error:
        message = " ".join(error.format_message().split())
        if isinstance(error, click.NoSuchOption) and error.ctx is not None:
            message = _unknown_flag(error.option_name, error.ctx)
        elif message.startswith("Got unexpected extra argument ("):
            message += _file_hint(message.partition("(")[2].removesuffix(")"), error.ctx)
        raise UsageError(message, error.ctx or ctx) from None


def _file_hint(word: str, ctx: click.Context | None) -> str:
    """Suggest ``-c`` if a misplaced argument looks like a configuration file, and the command reads one."""
    is_meant = word.endswith((".yaml", ".yml")) and ctx is not None and "-c" in _flags(ctx.command, ctx)
    return f"; to use it as the configuration, write -c {word}" if is_meant else ""


def unknown_command(name: str, group: click.Group, ctx: click.Context) -> str:
    """Return the error message for an unknown command, suggesting a similar name or a nested command of the same
    name.
    """
    if hint := _file_hint(name, ctx):
        return f"No such command {name!r}{hint}"
    known = group.list_commands(ctx)
    near = nearest(name, known)
    if not near:
        near = next((path for path, _ in _subcommands(group, ctx) if path.split()[-1] == name), "")
    hint = f"Did you mean {near!r}?" if near else f"Must be {_alternatives(known)}."
    return f"No such command {name!r}. {hint}"


def exit_status(error: PicoError) -> int:
    """Return the exit status for an error at start-up: 2 if the command line is wrong, else 1."""
    return 2 if isinstance(error, InvalidConfig) and error.in_flags else 1


def _unknown_flag(name: str, ctx: click.Context) -> str:
    explain = getattr(ctx.command, "explain_flag", None)
    reason = str(explain(name)) if explain is not None else ""
    if reason:
        return reason
    near = nearest(name, _flags(ctx.command, ctx))
    hint = f" Did you mean {near!r}?" if near else ""
    if not near and isinstance(ctx.command, click.Group):
        for path, command in _subcommands(ctx.command, ctx):
            if name in _flags(command, ctx):
                hint = f" Write it after the command: '{ctx.command_path} {path} {name}'."
                break
    return f"No such option {name!r}.{hint}"


def _flags(command: click.Command, ctx: click.Context) -> list[str]:
    return [name for param in command.get_params(ctx) for name in param.opts if name.startswith("-")]


def _subcommands(group: click.Group, ctx: click.Context, above: str = "") -> Iterator[tuple[str, click.Command]]:
    """Yield all commands below a group, recursively, each with its path, such as ``cluster nodes``."""
    for name in group.list_commands(ctx):
        command = group.get_command(ctx, name)
        path = f"{above} {name}".strip()
        if command is not None:
            yield path, command
        if isinstance(command, click.Group):
            yield from _subcommands(command, ctx, path)


def _alternatives(words: Sequence[str]) -> str:
    return " or ".join([", ".join(words[:-1]), words[-1]] if len(words) > 1 else words)
