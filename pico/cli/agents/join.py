"""``pico join``: makes this machine a member of a fleet."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import click

from pico.cli.command import Command, argument, option, output_flag, print_result
from pico.cli.options import SettingsCommand, options_of, settings_in, warn
from pico.config.agent import AgentConfig
from pico.config.connect import Connect
from pico.config.keys import FILE_LEAVES, keys_of
from pico.errors import ConfigError, PicoError
from pico.runtime.terminal import has_keyboard, printable

#: Prefixes of the settings that the command accepts as flags.
_SETTINGS: Final = (
    "connect.url",
    "connect.identity",
    "connect.timeout",
    "connect.proxy_url",
    "connect.max_segment_size",
    "connect.tls.",
)


class _Join(SettingsCommand, Command):
    def __init__(self, *args: object, **kwargs: object) -> None:
        super().__init__(*args, **kwargs)  # type: ignore[arg-type]  # passed on to click
        leaves = [leaf for leaf in keys_of(AgentConfig).leaves if leaf.dotted.startswith(_SETTINGS)]
        self.params += options_of([*leaves, *FILE_LEAVES])


@click.command("join", cls=_Join)
@argument(
    "words",
    metavar="[INVITATION]",
    nargs=-1,
    explanation="The invitation from pico fleet invite, or - for standard input. [default: connect.invitation, or "
    "standard input]",
)
@option("--replace", is_flag=True, help="Join as a new agent, although this machine has joined before.")
@output_flag(["text", "json"], "Output format.")
def join(words: Sequence[str], replace: bool, output: str, **values: object) -> None:
    """Join a fleet with an invitation, so that agents on this machine need neither a token nor an address.

    The command generates a key, with which agents renew their tokens until the fleet's operator removes them. If the
    command fails, you can repeat it with the same invitation.

    \b
    Examples:
      pico join pico1_...
      pico join < invitation.txt
    """
    _hide_arguments(words)
    flags = settings_in(values)
    text = _read_invitation(words, flags)
    connect = _load({**flags, **({"connect.invitation": text} if text else {})})
    if not connect.invitation:
        raise click.UsageError("Missing argument 'INVITATION'; ask the node's operator to run: pico fleet invite")
    import asyncio

    from pico.config.addresses import parse_node_url
    from pico.runtime.joining import join_fleet

    joined = asyncio.run(join_fleet(connect, replace, lambda text: warn([text])))
    if joined.unsaved:
        raise PicoError(f"{joined.unsaved}; correct that, and run this command again")
    identity = joined.identity
    url = parse_node_url(joined.connect.url[0])
    data = {name: getattr(identity, name) for name in ("id", "tenant", "name", "endpoints")}
    message = f"joined {url.authority.decode()} as {identity.full_name}"
    print_result(output, message, {**data, "url": url.text, "identity": connect.identity})
    if output == "text" and sys.stdout.isatty():
        name = printable(shlex.quote(next(iter(identity.endpoints), "*").replace("*", "app")))
        click.echo(f"now run: pico agent http {name} 3000")
    if not url.is_private:
        warn([f"tokens are not encrypted on their way to {url.text}; ask the node's operator to use https://"])
    if needed := [f"--{name.replace('_', '-')}" for name in flags if name.startswith("connect.")]:
        warn([f"{', '.join(needed)} {'is' if len(needed) == 1 else 'are'} not saved; give agents the same settings"])


def _load(flags: dict[str, str]) -> Connect:
    from pico.runtime.sources import gather

    # Piko's agents take their node from this variable, but an operator sets it to the admin port.
    environment = {name: value for name, value in os.environ.items() if name != "PICO_SERVER__URL"}
    loaded = gather(flags, environment).load(AgentConfig)
    warn(loaded.warnings)
    return loaded.config.connect


def _hide_arguments(words: Sequence[str]) -> None:
    """Overwrite arguments in the list of processes, which all users can read. Only Linux allows that."""
    with suppress(OSError, ValueError, IndexError), open("/proc/self/mem", "r+b", buffering=0) as memory:
        with open("/proc/self/stat", "rb") as status:
            start, end = map(int, status.read().rpartition(b")")[2].split()[45:47])  # arg_start and arg_end in proc(5)
        hidden = {os.fsencode(word) for word in words if word != "-"}
        memory.seek(start)
        arguments = [b"*" * len(each) if each in hidden else each for each in memory.read(end - start).split(b"\0")]
        memory.seek(start)
        memory.write(b"\0".join(arguments))


def _read_invitation(words: Sequence[str], flags: dict[str, str]) -> str:
    """Return the invitation from the arguments or standard input; empty if the settings may have one."""
    from pico.config.text import decode_secret
    from pico.wire.fleet import MAX_SIZE, InvitationText

    variables = {"PICO_CONNECT__INVITATION", "PICO_CONNECT__INVITATION_FILE", FILE_LEAVES[0].variable}
    if not words and (FILE_LEAVES[0].dotted in flags or not variables.isdisjoint(os.environ)):
        return ""
    if words and list(words) != ["-"]:
        text = " ".join(words)
    elif has_keyboard():
        text = str(click.prompt("Invitation", hide_input=True, err=True))
    else:
        text = decode_secret(sys.stdin.buffer.read(4 * MAX_SIZE))
    try:
        return InvitationText.parse(text).format() if text.strip() else ""
    except ValueError as error:
        raise ConfigError(str(error)) from None
