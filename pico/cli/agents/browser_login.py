"""Gets and ends the token of a member of staff, for ``pico login`` and ``pico logout``; see :mod:`pico.wire.staff`."""

from __future__ import annotations

import os
import secrets
import sys
import webbrowser
from collections.abc import Mapping
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from queue import Empty, SimpleQueue
from socketserver import TCPServer
from threading import Thread
from typing import Final, TypeVar
from urllib.parse import parse_qsl, urlencode

import attrs
import click
import msgspec

from pico.access.page import PAGE_LINES, link_page
from pico.cli.admin_client import TIMEOUT, AdminURL, RequestRefused, fetch, parse_admin_url
from pico.config.addresses import is_own_name
from pico.errors import PicoError
from pico.runtime.terminal import has_keyboard, printable
from pico.wire import staff

_T = TypeVar("_T")

#: Seconds for which the command waits for the browser.
_BROWSER_TIMEOUT: Final = 900


def find_login_host(node: AdminURL, timeout: float = TIMEOUT) -> AdminURL:
    """Ask the port for clients where staff sign in, and return the root of the routes there.

    :raises PicoError: the node cannot be reached, or has no staff.
    """
    try:
        found = _ask(attrs.evolve(node, path=staff.ROOT), "GET", staff.STAFF, staff.LoginHost, timeout=timeout)
        login = parse_admin_url(found.url + staff.ROOT)
    except (RequestRefused, ValueError):
        problem = "its operator has not set login.staff, or this is not its address for clients"
        raise PicoError(f"staff cannot sign in at {node}: {problem}; for a token, leave out --browser") from None
    if not (login.secure or is_own_name(login.host)):
        raise PicoError(f"{node} lets staff sign in at {login}, which has no TLS")
    return attrs.evolve(login, tls=node.tls)


def sign_in(login: AdminURL) -> staff.IssuedToken:
    """Let the user sign in with a browser.

    :raises PicoError: the user has cancelled, has no access, or has taken too long.
    """
    state = secrets.token_urlsafe(16)
    verifier = secrets.token_urlsafe(32)
    challenge = staff.challenge_of(verifier)
    with _Loopback(state) as server:
        link = (
            f"{login}{staff.SIGN_IN}?{urlencode({'port': server.server_port, 'state': state, 'challenge': challenge})}"
        )
        code = staff.confirmation_code(challenge)
        click.echo(f"Open this link, and check that the page shows {code}:\n  {link}", err=True)
        # Without a display, Python would start a text browser in this terminal.
        if sys.platform in ("win32", "darwin") or any(map(os.getenv, ("BROWSER", "DISPLAY", "WAYLAND_DISPLAY"))):
            Thread(target=webbrowser.open, args=(link,), daemon=True).start()
        if _can_read_keyboard():
            advice = (
                "If your browser is on another computer, it ends at an address that does not open. Paste that here."
            )
            click.echo(advice, err=True)
            Thread(target=_read_pasted, args=(server,), daemon=True).start()
        result = server.wait()
    if "code" not in result:
        raise PicoError(f"not signed in: {printable(result.get('error', 'the browser has sent no code'))}")
    exchange = msgspec.to_builtins(staff.CodeExchange(result["code"], verifier))
    return _ask(login, "POST", staff.TOKEN, staff.IssuedToken, exchange)


def _can_read_keyboard() -> bool:
    """Return whether a person can type. A command in the background would be suspended for reading."""
    if not has_keyboard():
        return False
    with suppress(OSError):
        return sys.platform == "win32" or os.tcgetpgrp(0) == os.getpgrp()
    return False


def _read_pasted(server: _Loopback) -> None:
    # Python cannot exit while a thread reads from sys.stdin.
    while line := os.read(0, 65_536).decode("ascii", "replace").strip(" \t"):
        arguments = server.arguments_in(line.strip())
        if arguments is not None:
            server.results.put(arguments)
            return
        click.echo(f"That is not the address. It begins with http://127.0.0.1:{server.server_port}/", err=True)


def sign_out(login: AdminURL) -> bool:
    """End the token of ``login`` on all nodes. Return ``False`` if it is none that they have issued.

    :raises PicoError: no node has confirmed either.
    """
    try:
        fetch(login, staff.TOKEN, TIMEOUT, "DELETE")
    except RequestRefused as refusal:
        if refusal.answer.get("error") != "invalid token":
            raise
        return False
    return True


def _ask(url: AdminURL, method: str, path: str, kind: type[_T], body: object = None, timeout: float = TIMEOUT) -> _T:
    try:
        return msgspec.convert(fetch(url, path, timeout, method, body).value, kind)
    except msgspec.ValidationError:
        raise PicoError(f"{url}{path}: unexpected response; is this a node of Pico?") from None


class _Loopback(ThreadingHTTPServer):
    """Receives the browser's redirect. Browsers also open idle connections, so each connection has a thread."""

    block_on_close = False
    allow_reuse_address = False  # On Windows, another program could take the port (RFC 8252 appendix B.3).

    def __init__(self, state: str) -> None:
        super().__init__(("127.0.0.1", 0), _Redirect)
        self.state = state
        self.results: SimpleQueue[Mapping[str, str]] = SimpleQueue()

    def server_bind(self) -> None:
        """Bind the port without looking up this machine's name, which can take half a minute."""
        TCPServer.server_bind(self)
        self.server_port = self.server_address[1]

    def arguments_in(self, address: str) -> Mapping[str, str] | None:
        """Return the query of a URL or a path, if that is the redirect for this sign-in."""
        path, _, query = address.partition("?")
        arguments = dict(parse_qsl(query))
        has_state = secrets.compare_digest(arguments.get("state", "").encode(), self.state.encode())
        return arguments if path.endswith(staff.SIGNED_IN) and has_state else None

    def wait(self) -> Mapping[str, str]:
        """Return the arguments of the first request that has the right state."""
        Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()
        try:
            return self.results.get(timeout=_BROWSER_TIMEOUT)
        except Empty:
            raise PicoError("not signed in: the browser has not come back; run the command again") from None
        finally:
            self.shutdown()

    def handle_error(self, request: object, client_address: object) -> None:
        """Ignore connections that break."""


class _Redirect(BaseHTTPRequestHandler):
    server: _Loopback
    timeout = 10

    def do_GET(self) -> None:
        arguments = self.server.arguments_in(self.path)
        if arguments is None:
            heading = "This link is not valid"
            text = "Open the link that pico login has printed last."
        elif "code" in arguments:
            heading = "Return to your terminal"
            text = "You can close this page."
        else:
            heading = "You are not signed in"
            text = f"Reason: {arguments.get('error', 'unknown')}."
        page = link_page("pico login", heading, text)
        lines = [b"HTTP/1.0 %d -" % (404 if arguments is None else 200), *PAGE_LINES, b"Content-Length: %d" % len(page)]
        try:
            self.wfile.write(b"\r\n".join([*lines, b"", page]))
        finally:
            if arguments is not None:
                self.server.results.put(arguments)

    def log_message(self, *args: object) -> None:
        """Print nothing, because the request contains the code."""
