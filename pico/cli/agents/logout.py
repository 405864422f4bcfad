"""The command ``pico logout``."""

from __future__ import annotations

import os

import click

from pico.cli.agents.profile_file import ProfileFile
from pico.cli.agents.staff_profile import StaffProfile
from pico.cli.command import Command, option
from pico.config.load import DEFAULT
from pico.dialing.settings import profiles_path


@click.command("logout", cls=Command)
@option("--profile", metavar="NAME", default=DEFAULT, show_default=True, help="Profile to remove the token from.")
def logout(profile: str) -> None:
    """Remove the token that pico login has saved. The address of the node stays.

    The token itself remains valid until it expires or is revoked, and agents that are running keep using it. After
    pico login --browser, the command ends that token on all nodes instead, and leaves the token for agents alone.

    \b
    Example:
      pico logout
    """
    path = profiles_path(os.environ)
    if StaffProfile(path, profile).sign_out():
        return
    file = ProfileFile(path, profile)
    if names := file.with_tokens():
        file.remove_tokens(names)
    click.echo(f"removed the token from {path}" if names else f"the profile {profile!r} has no saved token")
