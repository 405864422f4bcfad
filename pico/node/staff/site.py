"""What the login host serves to staff on the proxy port: signing in, the fleet's API and the console.

Every public endpoint below the same domain is the same *site* to a browser, so ``SameSite`` protects nothing here. The
session counts only for requests of the console's own origin, and a code becomes a token only outside a browser.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

import attrs
from twisted.logger import Logger

from pico.access.gate_responses import cookies_in, is_from_browser
from pico.base.names import authorization_of
from pico.errors import RemoteProtocolError
from pico.net.http.exchange import Exchange
from pico.net.http.origins import SAME_ORIGIN, parse_origin
from pico.net.http.responses import Response
from pico.net.pages.routes import json_page
from pico.net.pages.site import PageRequest
from pico.node.admin.console.mount import ConsoleMount
from pico.node.fleet.api.callers import APICaller
from pico.node.fleet.api.routes import API
from pico.node.interfaces import Identity
from pico.node.login.flow import SESSION_COOKIE
from pico.node.proxy.domains import name_of_host
from pico.node.staff.api_site import API_PATHS, APISite, Handler
from pico.node.staff.sign_in import CONFIRM, CONSOLE, SignIn
from pico.wire.staff import ROOT, SIGN_IN, STAFF, TOKEN, LoginHost

_log: Final = Logger(namespace="login")

_FILES: Final = f"{ROOT}/console/"


class StaffSite(APISite):
    """Answers the requests for the paths of staff.

    :ivar sign_in: has the settings, and is replaced by a reload.
    :ivar hosts: see :func:`pico.config.exposure.staff_hosts`. Sessions and pages exist only at the login host.
    """

    __slots__ = ("hosts", "sign_in")

    def __init__(
        self,
        sign_in: SignIn,
        api: API,
        *,
        client_of: Callable[[Exchange], str],
        answer: Callable[[Exchange, Response], None],
    ) -> None:
        super().__init__(api, client_of=client_of, answer=answer)
        self.sign_in = sign_in
        self.hosts: Collection[str] = ()

    # Routing

    def _handler_for(self, exchange: Exchange, method: str, path: str) -> Handler | None:
        if (method, path) == ("GET", ROOT + STAFF):
            return lambda exchange, request: json_page(LoginHost(self.sign_in.url))
        host = name_of_host(exchange.head.host or b"")
        if host not in self.hosts:
            return None
        if path.startswith(API_PATHS):
            return self._call_api
        if (method, path) == ("DELETE", ROOT + TOKEN):
            return self._end_token
        if host != self.sign_in.host:
            return None
        if method == "GET" and path.startswith(_FILES) and (file := ConsoleMount.file(path.removeprefix(_FILES))):
            return lambda exchange, request: file
        handlers: dict[tuple[str, str], Handler] = {
            ("GET", CONSOLE): self._console,
            ("POST", CONSOLE): self._sign_out,
            ("GET", ROOT + SIGN_IN): lambda exchange, request: self.sign_in.begin(exchange, request.arguments),
            ("GET", CONFIRM): lambda exchange, request: self.sign_in.confirm(exchange, request.arguments, request.peer),
            ("POST", ROOT + TOKEN): self._issue_token,
        }
        return handlers.get((method, path))

    def _console(self, exchange: Exchange, request: PageRequest) -> Response:
        mount = ConsoleMount(title=self.sign_in.host, path=CONSOLE, files=_FILES, api=CONSOLE, sign_out=CONSOLE)
        return self.sign_in.admit(exchange, request.peer) or mount.page()

    def _sign_out(self, exchange: Exchange, request: PageRequest) -> Response:
        self._check_origin(exchange)
        return self.sign_in.sign_out(exchange)

    def _issue_token(self, exchange: Exchange, request: PageRequest) -> Response:
        if is_from_browser(exchange.head) or request.header("origin"):
            raise RemoteProtocolError(403, "not permitted", "web pages cannot get a token; run pico login")
        issued = self.sign_in.exchange_code(request.body)
        _log.info("{email} has signed in on the command line at {client}", email=issued.subject, client=request.peer)
        return json_page(issued)

    def _end_token(self, exchange: Exchange, request: PageRequest) -> Response:
        claims = self.sign_in.tokens.end(authorization_of(exchange.head.fields.value))
        _log.info("{email} has signed out on the command line at {client}", email=claims.label, client=request.peer)
        return json_page({"subject": claims.sub})

    # Authentication

    def _authenticate(self, exchange: Exchange) -> tuple[Identity, APICaller]:
        identity = self._identify(exchange)
        return identity, attrs.evolve(APICaller.of(identity), is_staff=True)

    def _identify(self, exchange: Exchange) -> Identity:
        authorization = authorization_of(exchange.head.fields.value)
        is_at_login_host = name_of_host(exchange.head.host or b"") == self.sign_in.host
        if authorization or not (is_at_login_host and cookies_in(exchange.head, SESSION_COOKIE)):
            return self.sign_in.tokens.verify(authorization).identity
        self._check_origin(exchange)
        return self.sign_in.viewer(exchange)

    def _check_origin(self, exchange: Exchange) -> None:
        """Refuse a request of any page but the console. Browsers name the origin of each request that is not a GET."""
        value = exchange.head.fields.value
        own = parse_origin(self.sign_in.url)
        origin = value(b"origin").decode("latin-1")
        site = value(b"sec-fetch-site")
        needs_origin = origin or exchange.head.method not in (b"GET", b"HEAD")
        is_from_other_site = site and site not in SAME_ORIGIN
        has_wrong_origin = needs_origin and parse_origin(origin) != own
        if is_from_other_site or has_wrong_origin:
            raise RemoteProtocolError(403, "not permitted", "only the console can use a session; programs need a token")
