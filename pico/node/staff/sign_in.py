"""Turns a login at the identity provider into a session of the console, or into a token for the command line.

Staff log in like the visitors of an endpoint (:mod:`pico.node.login.flow`), but their session belongs to the login host
and to no endpoint. No visitor's session can therefore be used here, and no agent or service ever gets this session.
:mod:`pico.wire.staff` has the steps of the command line. Its code is sealed, so each step may reach another node.
"""

from __future__ import annotations

import hmac
import re
from collections.abc import Callable, Mapping
from typing import Final
from urllib.parse import urlencode, urlsplit

import msgspec

from pico.access.page import PAGE_LINES, PageLink, link_page
from pico.access.sealed import NONCE_SIZE, Scope, Sealer
from pico.base.names import DEFAULT_TENANT
from pico.config.text import format_duration
from pico.errors import RemoteProtocolError, RequestError, TokenExpired
from pico.net.http.exchange import Exchange
from pico.net.http.responses import Response
from pico.node.interfaces import Identity
from pico.node.login.flow import LOGGED_OUT, SESSION_COOKIE, RandomBytes, make_cookie
from pico.node.login.pages import LOGGED_OUT_TIME, LoginPages
from pico.node.login.sessions import LoginSessions
from pico.node.staff.tokens import StaffClaims, StaffTokens
from pico.node.tokens.audit import log_refusal
from pico.wire.fleet import encode
from pico.wire.staff import ROOT, SIGN_IN, SIGNED_IN, STAFF, CodeExchange, IssuedToken, challenge_of, confirmation_code

CONSOLE: Final = f"{ROOT}/fleet"
CONFIRM: Final = f"{ROOT}{STAFF}/confirm"

#: Seconds after a login at the provider in which the command line can get its token.
CODE_LIFETIME: Final = 600

_SESSION_ENDED: Final = "your session has ended, so sign in again"

#: The arguments of the command line's link, each with its syntax.
_ARGUMENTS: Final = {"port": "[1-9][0-9]{3,4}", "state": r"[\w-]{16,64}", "challenge": r"[\w-]{43}"}

#: A page of another host, even of the same site, can neither load these pages nor keep a handle to their window.
_LINES: Final = (*PAGE_LINES, b"Cross-Origin-Resource-Policy: same-origin", b"Cross-Origin-Opener-Policy: same-origin")

#: Makes the provider ask for the account at the next login.
_FORGET: Final = b"Set-Cookie: " + make_cookie(SESSION_COOKIE, LOGGED_OUT, LOGGED_OUT_TIME).encode()


class _Code(msgspec.Struct, frozen=True, array_like=True):
    """What the command line exchanges for a token, if it knows the verifier of ``challenge``."""

    claims: StaffClaims
    challenge: str


class SignIn:
    """The steps with which staff sign in and out. Its methods raise :class:`RequestError` to refuse a request.

    :ivar url: the address of the login host.
    :ivar scope: what the sessions of staff are valid for. No endpoint has an empty name.
    """

    def __init__(
        self,
        url: str,
        tokens: StaffTokens,
        sealer: Sealer,
        pages: LoginPages,
        sessions: LoginSessions,
        *,
        time_of_day: Callable[[], float],
        random_bytes: RandomBytes,
    ) -> None:
        self.url = url
        self.host = urlsplit(url).hostname or ""
        self.tokens = tokens
        self.scope = Scope(DEFAULT_TENANT, "", self.host)
        self._sealer = sealer
        self._pages = pages
        self._sessions = sessions
        self._time_of_day = time_of_day
        self._random_bytes = random_bytes

    # The console

    def viewer(self, exchange: Exchange) -> Identity:
        """Identify the person whose session a request carries."""
        session = self._sessions.find(exchange, self.scope)
        if session is None:
            raise TokenExpired(401, "login required", _SESSION_ENDED)
        try:
            return self.tokens.identify(self.tokens.claims_of(session.person, session.id, session.began))
        except RequestError as error:
            error.detail = _SESSION_ENDED if error.code == 401 else error.detail
            raise

    def admit(self, exchange: Exchange, client: str) -> Response | None:
        """Return ``None`` if a browser may open the console, and otherwise what it gets instead."""
        try:
            self.viewer(exchange)
        except TokenExpired:
            return self._log_in(exchange, exchange.head.path.decode("ascii", "replace"))
        except RequestError as error:
            log_refusal("proxy", client, error.reason, error.detail, sender=error.sender)
            text = f"{error.detail[0].upper()}{error.detail[1:]}."
            link = PageLink("Sign in again", f"{ROOT}{SIGN_IN}")
            return Response(403, link_page(self.host, "You have no access", text, [link]), (*_LINES, _FORGET))
        return None

    def sign_out(self, exchange: Exchange) -> Response:
        """End the console's session on all nodes."""
        if session := self._sessions.find(exchange, self.scope):
            self._sessions.end(session, DEFAULT_TENANT)
        text = "On a shared device, also log out at your identity provider."
        page = link_page(self.host, "You are signed out", text, [PageLink("Sign in again", CONSOLE, main=False)])
        return Response(200, page, (*_LINES, _FORGET))

    def begin(self, exchange: Exchange, arguments: Mapping[str, str]) -> Response:
        """Send a browser to the provider, even if it has a session, so that a new token has the current groups."""
        query = _query_of(arguments) if "port" in arguments else ""
        return self._log_in(exchange, f"{CONFIRM}?{query}" if query else CONSOLE, again="again" in arguments)

    def _log_in(self, exchange: Exchange, target: str, *, again: bool = False) -> Response:
        return self._pages.ask(exchange, self.scope, self.url + target, self.tokens.groups, again=again)

    # The command line

    def confirm(self, exchange: Exchange, arguments: Mapping[str, str], client: str) -> Response:
        """Show what a command on the person's computer asks for. Only the person's click sends it the code."""
        query = _query_of(arguments)
        session = self._sessions.find(exchange, self.scope)
        if session is None or self._time_of_day() >= session.began + CODE_LIFETIME:
            link = PageLink("Try again", f"{ROOT}{SIGN_IN}?{query}")
            return Response(403, link_page(self.host, "You are not signed in", "This took too long.", [link]), _LINES)

        def reply(**result: str) -> str:
            fields = urlencode({"state": arguments["state"], **result})
            return f"http://127.0.0.1:{arguments['port']}{SIGNED_IN}?{fields}"

        claims = self.tokens.claims_of(session.person, encode(self._random_bytes(12)), session.began)
        try:
            identity = self.tokens.identify(claims)
        except RequestError as error:
            log_refusal("proxy", client, error.reason, error.detail, sender=error.sender)
            return Response(303, b"", (b"Location: " + reply(error=error.detail).encode(), *_LINES, _FORGET))
        challenge = arguments["challenge"]
        code = self._sealer.seal_text("staff code", _Code(claims, challenge), self._random_bytes(NONCE_SIZE))
        rights = sorted({right for grant in identity.grants or () for right in grant.rights})
        text = (
            f"A program on this computer asks for a token with your rights ({', '.join(rights)}), which is valid for "
            f"{format_duration(claims.exp - claims.iat)}. Continue only if you have just run pico login, and your "
            f"terminal shows the code {confirmation_code(challenge)}."
        )
        links = [
            PageLink("Sign in", reply(code=code)),
            PageLink("Use another account", f"{ROOT}{SIGN_IN}?{query}&again=1", main=False),
            PageLink("Cancel", reply(error="you have cancelled signing in"), main=False),
        ]
        return Response(200, link_page(self.host, f"Sign in the command line as {claims.label}?", text, links), _LINES)

    def exchange_code(self, body: bytes) -> IssuedToken:
        """Return the token for a code. Repeating the request gives the same token, so it cannot undo a logout."""
        try:
            asked = msgspec.json.decode(body, type=CodeExchange)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
            raise RemoteProtocolError(400, "invalid request", "send JSON with code and verifier") from None
        code = self._sealer.open_text("staff code", asked.code, _Code)
        is_valid = code is not None and hmac.compare_digest(code.challenge, challenge_of(asked.verifier))
        if code is None or not is_valid or self._time_of_day() >= code.claims.iat + CODE_LIFETIME:
            raise RemoteProtocolError(403, "invalid code", "it is too old, or belongs to another command; try again")
        self.tokens.identify(code.claims)
        return IssuedToken(self.tokens.sign(code.claims), code.claims.label, code.claims.exp)


def _query_of(arguments: Mapping[str, str]) -> str:
    """Return the command line's arguments as a query string, after checking them."""
    for name, syntax in _ARGUMENTS.items():
        if not re.fullmatch(syntax, arguments.get(name, ""), re.ASCII):
            raise RemoteProtocolError(400, "incomplete link", "open the whole link that pico login has printed")
    return urlencode({name: arguments[name] for name in _ARGUMENTS})
