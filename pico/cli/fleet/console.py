"""``pico fleet console``: a link that signs a browser in to the console on the admin port."""

from __future__ import annotations

import attrs
import click

from pico.cli.admin_client import TIMEOUT, AdminURL, RequestRefused, fetch, route
from pico.cli.command import option, read_duration
from pico.cli.fleet.client import FleetCommand, with_operator_token
from pico.errors import PicoError

_MAX_SECONDS = 7 * 86_400


@click.command("console", cls=FleetCommand)
@option(
    "--expires",
    metavar="DURATION",
    default="12h",
    show_default=True,
    callback=read_duration,
    help="How long the link and its sessions work.",
)
def console(expires: float, url: AdminURL) -> None:
    """Print a link that opens the fleet's console with all actions.

    Run this on the node's machine. Anyone who has the link and reaches the admin port can change the whole fleet.
    After pico login --browser, the command prints the console's address for staff instead.

    \b
    Example:
      sudo pico fleet console
    """
    if not 1 <= expires <= _MAX_SECONDS:
        raise click.UsageError("--expires: must be from 1s to 7d")
    if url.is_for_staff:
        click.echo(f"{url}/fleet")
        return
    url = attrs.evolve(url, token="")
    try:
        try:
            # A node refuses each change that has no token, and then names its key.
            fetch(url, route("fleet", "invitations"), TIMEOUT, "POST", {})
        except RequestRefused as refusal:
            url = with_operator_token(url, refusal, int(expires))
        fetch(url, route("fleet", "settings"), TIMEOUT)
    except RequestRefused:
        raise PicoError(
            f"cannot sign a link for {url}; run this on the machine of a node of this version, as a user who can read "
            f"its state_dir, or sign in with a token at {url}/dashboard/agents"
        ) from None
    click.echo(f"{url}/dashboard/sign-in#token={url.token}")
