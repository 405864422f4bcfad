"""The commands ``pico health``, ``pico drain`` and ``pico undrain``."""

from __future__ import annotations

import json
from collections.abc import Mapping

import click

from pico.cli.admin_client import TIMEOUT, AdminCommand, AdminURL, admin_flags, fetch, route
from pico.cli.command import Decorated, option, output_flag, print_result
from pico.config.text import parse_duration
from pico.runtime.terminal import printable


@click.command("health", cls=AdminCommand)
@option("--ready", is_flag=True, help="Also check whether the node or agent accepts traffic.")
@option("--timeout", metavar="DURATION", default="3s", show_default=True, help="Timeout for the response.")
@output_flag(["text", "json"], "Output format.")
def health(ready: bool, url: AdminURL, timeout: str, output: str) -> None:
    """Check the health of a node or agent.

    The exit status is 0 if the node or agent is healthy. Otherwise, the status is 1 and the reason is printed to
    standard error.

    \b
    Example:
      pico health --ready
    """
    try:
        seconds = parse_duration(timeout)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    if seconds <= 0:
        raise click.UsageError(f"--timeout: {timeout!r} is too small; must be at least 1ms")
    fetch(url, route("ready" if ready else "health"), seconds)
    status = "ready" if ready else "healthy"
    print_result(output, status, {"status": status})


def control_flags(command: Decorated) -> Decorated:
    """Add the flags of commands that control a node."""
    return output_flag(["text", "json"], "Output format.")(admin_flags(command))


def control(name: str, url: AdminURL, forward: str | None, output: str) -> None:
    """Send a command to a node and print the result.

    :raises pico.errors.PicoError: the node did not execute the command.
    """
    answer = fetch(url, route(name, forward=forward), TIMEOUT, "POST").value
    click.echo(json.dumps(answer) if output == "json" else describe_result(answer))


def describe_result(answer: object) -> str:
    found = answer if isinstance(answer, Mapping) else {}
    node, status, tunnels = (printable(str(found.get(name, ""))) for name in ("id", "status", "upstreams"))
    unchanged = "" if found.get("changed") else " (unchanged)"
    return f"node {node} is {status}{unchanged}; it has {tunnels} tunnel{'s' if tunnels != '1' else ''}"


@click.command("drain", cls=AdminCommand)
@control_flags
def drain(url: AdminURL, forward: str | None, output: str) -> None:
    """Drain a node: move its agents and clients to other nodes, while it keeps running.

    The node refuses new tunnels, and client connections close after their next response. Requests that still arrive are
    served. "pico undrain" cancels the drain.

    Nodes accept this command from their own machine and from the addresses in admin.allow_control_from.

    \b
    Examples:
      pico drain
      pico drain --forward pico-1-fuvaflv
    """
    control("drain", url, forward, output)


@click.command("undrain", cls=AdminCommand)
@control_flags
def undrain(url: AdminURL, forward: str | None, output: str) -> None:
    """Cancel a drain: let a node accept tunnels and clients again.

    Agents that moved to other nodes stay there.

    \b
    Examples:
      pico undrain
      pico undrain --forward pico-1-fuvaflv
    """
    control("undrain", url, forward, output)
