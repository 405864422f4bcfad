"""``pico login``: saves the address and token of a node in the user's profile."""

from __future__ import annotations

import os
import shlex
import sys

import click

from pico.cli.agents.profile_file import ProfileFile, write_file
from pico.cli.command import Command, argument, option
from pico.config.addresses import PROXY_PORT, parse_node_url
from pico.config.agent import AgentConfig
from pico.config.connect import Connect
from pico.config.keys import PROFILE
from pico.config.load import DEFAULT, Profiles, load
from pico.config.text import decode_secret, token_in
from pico.dialing.settings import MAX_SECRET, identity_path, profiles_path, read_secret
from pico.errors import PicoError
from pico.runtime.terminal import has_keyboard, printable

#: The timeout for each step of connecting to the node, in seconds.
_STEP_TIMEOUT = 5.0


@click.command("login", cls=Command)
@argument(
    "url", metavar="NODE", required=False, explanation="Address of the node, as for --connect.url, such as example.com."
)
@click.option(
    "--profile",
    metavar="NAME",
    default=DEFAULT,
    show_default=True,
    help="Profile in which to save the address and token.",
)
@click.option(
    "--connect.tls.root-cas",
    "root_cas",
    metavar="FILE",
    type=click.Path(exists=True, dir_okay=False),
    help="PEM file of the certificates to trust, if the node uses a private CA. Its path is saved in the profile.",
)
@option("--browser", is_flag=True, help="Sign in as a member of staff, at the company's identity provider.")
def login(url: str | None, profile: str, root_cas: str | None, browser: bool) -> None:
    """Save the address and token of a node, so that other commands need neither.

    The command prompts for the token or reads it from standard input. If the node rejects the token, nothing is saved.
    With --browser, the token is for pico forward and pico fleet, and agents keep the token that they had.

    \b
    Examples:
      pico login example.com
      pico login example.com --browser
      pico login example.com --profile work < work.token
    """
    if url is None:
        raise click.UsageError("Missing argument 'NODE'; write the address of a node, as in: pico login example.com")
    path = profiles_path(os.environ)
    if not os.path.isabs(path):
        raise PicoError("there is no home directory for the profile; set HOME")
    node = parse_node_url(url)
    if browser or has_keyboard():
        from pico.cli.agents.staff_profile import StaffProfile

        if StaffProfile(path, profile).sign_in(url, root_cas, ask=not browser):
            return
    token = _ask_for_token()
    values: dict[str, object] = {"url": url, **({"token": token} if token else {})}
    if root_cas:
        values["tls"] = {"root_cas": os.path.abspath(root_cas)}
    # Without a port, it is also the address for clients.
    sections = ["connect", *(["forward"] if parse_node_url(url, PROXY_PORT) != node or node.port == 443 else [])]
    file = ProfileFile(path, profile)
    text = file.with_sections(dict.fromkeys(sections, values))
    _check(load(AgentConfig, profiles=Profiles(path, text, profile), read_secret=read_secret).config.connect)
    write_file(path, text)
    # The identity from pico join takes precedence over a profile that is not named.
    is_implied = profile == DEFAULT and not os.path.exists(identity_path(os.environ))
    named = "" if is_implied else f" --{PROFILE.dotted} {profile}"
    click.echo(f"saved in {path}; now run: pico agent {_example_arguments(token)}{named}")


def _ask_for_token() -> str:
    if has_keyboard():
        text = click.prompt(
            "Token (none if the node needs none)", default="", show_default=False, hide_input=True, err=True
        )
        return token_in(str(text))
    return token_in(decode_secret(sys.stdin.buffer.read(MAX_SECRET)))


def _check(connect: Connect) -> None:
    """Try the token at each node.

    :raises PicoError: the node cannot be reached, or does not accept the token.
    """
    from pico.tools.doctor.finding import Level
    from pico.tools.doctor.remote import check_endpoint, nodes_of

    for node in nodes_of(connect):
        for finding in check_endpoint(node, _endpoint_for(connect.token), _STEP_TIMEOUT):
            if finding.level is Level.FAIL:
                raise PicoError(f"{finding.text}; {finding.advice}")


def _endpoint_for(token: str) -> str:
    """Return an endpoint name with which to test a token: the first name or pattern that the token permits, with ``*``
    replaced by ``pico-login``.
    """
    return _patterns_of(token)[0].replace("*", "pico-login")


def _example_arguments(token: str) -> str:
    """Return arguments for ``pico agent`` that the token permits. A generated name needs a token for all endpoints."""
    patterns = _patterns_of(token)
    if "*" in patterns:
        return "3000"
    return f"http {printable(shlex.quote(patterns[0].replace('*', 'app')))} 3000"


def _patterns_of(token: str) -> list[str]:
    """Return the endpoint names and patterns in a token, or ``*`` if it lists none."""
    from pico.wire.jwt import read_token

    try:
        claims = read_token(token.encode())["claims"]
        grant = claims["pico"] if "pico" in claims else claims["piko"]  # type: ignore[index,operator]  # see below
        return [str(pattern) for pattern in grant["endpoints"]] or ["*"]
    except (PicoError, KeyError, TypeError):
        return ["*"]
