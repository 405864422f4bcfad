"""The flags that select what a running agent prints."""

from __future__ import annotations

import click

from pico.cli.command import Decorated, option
from pico.runtime.agent import OutputOptions

#: Keys in click's ``Context.meta`` for the output flags, which may come before or after a subcommand.
_OUTPUT = "pico.output"
_QR = "pico.qr"


def output_flags(command: Decorated) -> Decorated:
    """Add the flags ``--output`` and ``--qr``, which control what the agent prints."""

    def remember(ctx: click.Context, param: click.Parameter, value: object) -> None:
        if value:
            ctx.meta[f"pico.{param.name}"] = value

    output = option(
        "-o",
        "--output",
        type=click.Choice(["text", "json"]),
        callback=remember,
        expose_value=False,
        help="Output format; json prints an object per event. [default: text]",
    )
    text = "Also print links as QR codes."
    qr = option("--qr", is_flag=True, callback=remember, expose_value=False, common=False, help=text)
    return output(qr(command))


def output_options() -> OutputOptions:
    """Return the values of the current command's :func:`output_flags`."""
    meta = click.get_current_context().meta
    return OutputOptions(meta.get(_OUTPUT, ""), _QR in meta)
