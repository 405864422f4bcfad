"""Keeps the token of a member of staff in a profile.

The sections ``forward`` and ``server`` name one file with the token. A gateway that is running therefore gets the token
of the next sign-in, and other programs can read it. The section ``connect``, which agents use, never changes.

Signing in again must not cut open connections, so the former token stays valid. A second file lists the tokens that
had not expired at the last sign-in, and ``pico logout`` ends all of them. This computer's clock never decides that.
"""

from __future__ import annotations

import os
import re
import time
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

import attrs
import click

from pico.cli.admin_client import AdminURL, parse_admin_url
from pico.cli.agents.browser_login import find_login_host, sign_in, sign_out
from pico.cli.agents.profile_file import ProfileFile, write_file
from pico.config.addresses import PROXY_PORT, is_own_name, parse_node_url
from pico.config.connect import OperatorConfig
from pico.config.load import DEFAULT, Profiles, load
from pico.dialing.settings import read_secret
from pico.errors import PicoError
from pico.net.blocking_tls import make_context
from pico.runtime.terminal import printable
from pico.wire.jwt import lifetime_of
from pico.wire.staff import SIGNED_OUT

#: Seconds for which plain ``pico login`` waits to learn whether the node has staff.
_PROBE_TIMEOUT = 3.0

#: Added to the name of the token's file, for the list of all tokens.
_ISSUED = "s-issued"


class StaffProfile:
    """Signs the user of one profile in and out. All methods raise :class:`PicoError`."""

    def __init__(self, path: str, name: str) -> None:
        self._file = ProfileFile(path, name)

    def sign_in(self, url: str, root_cas: str | None, *, ask: bool) -> bool:
        """Get a token with the user's browser, and save it.

        :param ask: whether to do so only if the node has staff and the user wants to. The result says if that was so.
        """
        sections = self._file.sections
        known = [each["tls"] for each in sections.values() if each.get("url") == url and each.get("tls")]
        tls = {}
        if root_cas:
            tls["tls"] = {"root_cas": os.path.abspath(root_cas)}
        elif known:
            tls["tls"] = known[0]
        node = parse_node_url(url, PROXY_PORT)
        try:
            address = self._load({"url": attrs.evolve(node, path="").text, **tls})
            if ask:
                login = find_login_host(address, _PROBE_TIMEOUT)
            else:
                login = find_login_host(address)
        except PicoError:
            if ask:
                return False
            raise
        if ask and not click.confirm("Sign in as staff with your browser, instead of pasting a token?", True, err=True):
            return False
        if "server" in self._file.with_tokens() and not self._token_file("server"):
            raise PicoError(f"the profile {self._file.name!r} has an operator's token; choose another with --profile")
        former = sections["server"].get("url")
        path = self._token_file("server")
        if path and former != str(login) and _issued_tokens(path):
            raise PicoError(f"you are signed in at {former}; run pico logout first, or choose another --profile")
        issued = sign_in(login)
        # Another command may have changed the file meanwhile.
        self._file = file = ProfileFile(self._file.path, self._file.name)
        name = login.host if file.name == DEFAULT else f"{login.host}-{file.name}"
        path = os.path.join(os.path.dirname(file.path), f"staff-{quote(name, safe='')}.token")
        # The token goes only to the host that has issued it, because any node can name another cluster's login host.
        is_same = login.host == node.host or (is_own_name(login.host) and is_own_name(node.host))
        url = url if is_same else str(attrs.evolve(login, path=""))
        values = {"token_file": path, **tls}
        text = file.with_sections({"forward": {"url": url, **values}, "server": {"url": str(login), **values}})
        # The new token was issued at the node's present time, or earlier.
        issued_at = issued.expires - (lifetime_of(issued.token, 0) or 0)
        valid = [token for token in _issued_tokens(path) if lifetime_of(token, issued_at)]
        write_file(path + _ISSUED, "".join(f"{each}\n" for each in [*valid, issued.token]))
        write_file(path, issued.token + "\n")
        write_file(file.path, text)
        end = time.localtime(issued.expires)
        until = time.strftime("%H:%M" if end[:3] == time.localtime()[:3] else "%H:%M on %Y-%m-%d", end)
        click.echo(f"signed in as {printable(issued.subject)} until {until}")
        click.echo(f"console: {login}/fleet\ntoken for other programs: {path}", err=True)
        return True

    def sign_out(self) -> bool:
        """End the tokens of staff, and delete them. Return ``False`` if the profile has none."""
        file = self._file
        path = self._token_file("server")
        if not path or _read(path) == [SIGNED_OUT]:
            return False
        try:
            login = self._load({key: value for key, value in file.sections["server"].items() if key != "token_file"})
            ended = [sign_out(attrs.evolve(login, token=token)) for token in _issued_tokens(path)]
        except PicoError as error:
            advice = f"To sign out only on this computer, first delete {path}{_ISSUED}"
            raise PicoError(f"you are still signed in: {error}. {advice}") from None
        # The profile keeps naming the file, so that a gateway that starts now gets the next token too.
        write_file(path, SIGNED_OUT + "\n")
        with suppress(FileNotFoundError):
            os.remove(path + _ISSUED)
        names = [name for name in ("forward", "server") if self._token_file(name)]
        if ended and all(ended):
            message = "signed out on all nodes"
        else:
            message = f"removed the token from {path}"
        if file.with_tokens() != names:
            message += "; run pico logout again to remove the other token too"
        click.echo(message)
        return True

    def _token_file(self, section: str) -> str:
        """Return the file with the token of staff that a section names; empty if it names none."""
        path = str(self._file.sections[section].get("token_file", ""))
        return path if re.fullmatch(r"staff-.*\.token", os.path.basename(path)) else ""

    def _load(self, server: dict[str, object]) -> AdminURL:
        """Interpret the settings of a section ``server``, such as the paths of its certificates."""
        file = self._file
        profiles = Profiles(file.path, file.with_sections({"server": server}), file.name)
        settings = load(OperatorConfig, profiles=profiles, read_secret=read_secret).config.server
        tls = make_context(settings.tls, "connect.tls")
        return attrs.evolve(parse_admin_url(settings.url), token=settings.token, tls=tls)


def _issued_tokens(path: str) -> list[str]:
    """Return the current and earlier tokens of the token file at ``path``, which ``pico logout`` has to end."""
    return _read(path + _ISSUED)


def _read(path: str) -> list[str]:
    try:
        return Path(path).read_text("ascii", "replace").split()
    except FileNotFoundError:
        return []
    except OSError as error:
        raise PicoError(f"cannot read {path}: {error.strerror}") from None
