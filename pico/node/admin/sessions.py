"""Signs browsers in to the dashboard. The token is kept in an encrypted cookie that is valid only for the dashboard.

As a result, no token appears in a URL, no script can read the token, and no other site can use it.

Cookies ignore ports, so a browser also sends the cookie of ``http://localhost:8002`` to any other program that listens
on that machine. Such a cookie is therefore encrypted with a key that lasts only as long as this process.

For the same reason, the cookie alone only lets its holder read. A change in the console also needs a random key, which
the browser has sent when it signed in, and keeps in the storage of this origin. Cookies of 0.3.0 have no such key.
"""

from __future__ import annotations

import hmac
import os
import re
from collections.abc import Callable, Mapping, Sequence
from http import HTTPStatus
from urllib.parse import parse_qsl

import attrs
import msgspec

from pico.access.sealed import NONCE_SIZE, SECRET_SIZE, Sealer
from pico.config.addresses import is_local
from pico.errors import RequestError
from pico.net.http.origins import SAME_ORIGIN, parse_origin
from pico.net.http.responses import Response
from pico.net.pages.routes import Check, Handler, error_page, make_page
from pico.net.pages.site import Answer, PageRequest
from pico.node.admin import page
from pico.node.admin.console.mount import ConsoleMount
from pico.node.admin.forward import ARGUMENT
from pico.node.admin.page import FORM_LINES, html_page

PAGE = "/dashboard"
EVENTS = "/dashboard/events"
AGENTS = "/dashboard/agents"
AGENT = "/dashboard/agent"
SIGN_IN = "/dashboard/sign-in"
_CONSOLE_FILES = "/dashboard/console"
_CONSOLE_API = "/dashboard/fleet"

#: The header with the key of a session. Pages of other origins cannot send it, because no preflight request succeeds.
_KEY_HEADER = "x-pico-console"

#: The paths of HTML pages.
_PAGES = (PAGE, AGENTS, AGENT)

#: The paths that anyone may request without a token.
FILES = frozenset({"/", SIGN_IN, "/dashboard/style.css", "/dashboard/dashboard.js"})

COOKIE = "pico-dashboard"

#: The maximum number of dashboard cookies that are tried. A browser sends one for each path and domain that has set it.
_MAX_COOKIES = 8


class _Session(msgspec.Struct, frozen=True):
    """:ivar overview: whether the token opens the overview too, and not only the console."""

    token: str
    key: str = ""
    overview: bool = True


class DashboardSessions:
    """Handles signing in, recovers a viewer's token from the session cookie, and serves the console with that token.

    :ivar pages: handlers for GET by path; ``mounted`` has the handlers for all requests below a path.
    """

    def __init__(
        self,
        check: Check,
        title: str,
        *,
        secrets: Sequence[bytes],
        secure: bool,
        api: Handler,
        has_token: Callable[[PageRequest], bool],
    ) -> None:
        """:param check: refuses requests that have no valid token.
        :param title: the name of the cluster, which is shown on the page.
        :param secrets: the secrets from which the cookie keys are derived (see :class:`~pico.access.sealed.Sealer`);
            empty to use a random secret.
        :param secure: whether the port uses TLS.
        :param api: the fleet's API.
        :param has_token: returns whether the API has verified a token, and raises :class:`RequestError` if it
            does not let the client read.
        """
        self._api = api
        self._has_token = has_token
        self._check = check
        self._sealer = Sealer(*(secrets or [os.urandom(SECRET_SIZE)]))
        self._local_sealer = Sealer(os.urandom(SECRET_SIZE))
        self._secure = secure
        self.title = title
        self.pages: Mapping[str, Handler] = {
            **dict.fromkeys((AGENTS, AGENT), self._console),
            SIGN_IN: lambda request: html_page(page.sign_in(title, AGENTS)),
        }
        self.mounted: Mapping[str, Handler] = {_CONSOLE_FILES: _console_file, _CONSOLE_API: self._call_api}

    def check(self, request: PageRequest) -> Response | PageRequest:
        """Authorize any request to the admin port. Requests for the dashboard may carry a session cookie instead of a
        token.
        """
        if request.path in FILES:
            return attrs.evolve(request, arguments={})
        if request.path not in (*_PAGES, EVENTS):
            return self._check(request)
        if _is_foreign(request):
            return error_page(HTTPStatus.FORBIDDEN, "not permitted", "another web page has sent this request")
        # The page is never forwarded: every node serves it, and a forwarded page would lose its security headers.
        request = attrs.evolve(request, arguments={**request.arguments, ARGUMENT: ""})
        if request.method == "POST":
            return request
        session = self._session(request)
        if request.path == PAGE and session is not None and not session.overview:
            return redirect(AGENTS)
        signed = request if session is None else _bearing(request, session.token)
        if request.path in (AGENTS, AGENT):
            allowed = self._check_console(signed)
        else:
            allowed = self._check(signed)
        if isinstance(allowed, Response) and request.path in _PAGES:
            problem = detail_of(allowed)
            if allowed.status == HTTPStatus.UNAUTHORIZED and not signed.header("authorization"):
                problem = "Your session has ended, for example by a restart of the node." if cookies_of(request) else ""
            return html_page(page.sign_in(self.title, request.target.decode("latin-1"), problem), allowed.status)
        return request if request.path in (AGENTS, AGENT) else allowed

    def _session(self, request: PageRequest) -> _Session | None:
        """Return the session in a request's cookie, unless the request has a token of its own."""
        sealers = (self._sealer, self._local_sealer)
        opened = (sealer.open_text(COOKIE, cookie, _Session) for cookie in cookies_of(request) for sealer in sealers)
        return None if request.header("authorization") else next(filter(None, opened), None)

    def _check_console(self, request: PageRequest, *, needs_token: bool = False) -> Response | PageRequest:
        try:
            if self._has_token(request) or not needs_token:
                return request
        except RequestError as error:
            return error_page(error.code, error.reason, error.detail)
        return error_page(HTTPStatus.UNAUTHORIZED, "", "This link or token is not valid, or has expired.")

    def _console(self, request: PageRequest) -> Response:
        session = self._session(request) or _Session("")
        return ConsoleMount(
            title=self.title,
            path=AGENTS,
            files=f"{_CONSOLE_FILES}/",
            api=_CONSOLE_API,
            sign_out=PAGE if session.token else "",
            overview=PAGE if session.overview else "",
            sign_in=SIGN_IN,
            read_only=not (session.key and self._has_token(_bearing(request, session.token))),
            connects_separately=True,
        ).page()

    def _call_api(self, request: PageRequest) -> Answer:
        """Pass a request of the console's own page to the fleet's API, with the session's token."""
        session = self._session(request)
        key = request.header(_KEY_HEADER)
        if not key or _is_foreign(request):
            return error_page(HTTPStatus.FORBIDDEN, "not permitted", "this is for the console; programs use /fleet")
        has_key = session is not None and hmac.compare_digest(session.key.encode(), key.encode())
        if request.method not in ("GET", "HEAD") and not has_key:
            return error_page(HTTPStatus.UNAUTHORIZED, "not permitted", "this session can only read")
        signed = request if session is None else _bearing(request, session.token)
        return self._api(
            attrs.evolve(
                request,
                path=request.path.removeprefix(PAGE),
                target=request.target.removeprefix(PAGE.encode()),
                header=lambda name: "" if name == "origin" else signed.header(name),
            )
        )

    def sign(self, request: PageRequest) -> Response:
        """Handle the dashboard's form: set the session cookie if the token is valid, or clear the cookie to sign
        out.
        """
        form = dict(parse_qsl(request.body.decode("utf-8", "replace"), keep_blank_values=True))
        if "sign-out" in form:
            return redirect(PAGE, self._cookie_line("", "; Max-Age=0"))
        token = form.get("token", "").strip().removeprefix("Bearer ")
        target = form["next"] if re.fullmatch(rf"({'|'.join(_PAGES)})(\?[!-~]*)?", form.get("next", "")) else PAGE
        signed = _bearing(attrs.evolve(request, method="GET"), token)
        session = _Session(token, form.get("key", ""), overview=not isinstance(self._check(signed), Response))
        sealer = self._local_sealer if self._is_local(request) else self._sealer
        sealed = sealer.seal_text(COOKIE, session, os.urandom(NONCE_SIZE))
        if sealer.open_text(COOKIE, sealed, _Session) is None:
            return html_page(page.sign_in(self.title, target, "This is too long for a token."), HTTPStatus.BAD_REQUEST)
        allowed = self._check_console(signed, needs_token=True)
        if isinstance(allowed, Response):
            return html_page(page.sign_in(self.title, target, detail_of(allowed)), allowed.status)
        return redirect(target, self._cookie_line(sealed))

    def _is_local(self, request: PageRequest) -> bool:
        """Return whether the page was opened on localhost without TLS, where other programs could receive the
        cookie.
        """
        scheme = "https" if self._secure else "http"
        origin = parse_origin(request.header("origin") or f"{scheme}://{request.header('host')}")
        return origin is None or (origin.scheme != "https" and is_local(origin.host or "localhost"))

    def _cookie_line(self, value: str, lasts: str = "") -> bytes:
        secure = "; Secure" if self._secure else ""
        return f"Set-Cookie: {COOKIE}={value}; Path={PAGE}; HttpOnly; SameSite=Strict{secure}{lasts}".encode("ascii")


def _console_file(request: PageRequest) -> Response:
    found = ConsoleMount.file(request.path.removeprefix(f"{_CONSOLE_FILES}/"))
    return found or error_page(HTTPStatus.NOT_FOUND, "not found")


def redirect(target: str = PAGE, *lines: bytes) -> Response:
    return make_page(b"", b"text/plain", HTTPStatus.SEE_OTHER, (*FORM_LINES, b"Location: " + target.encode(), *lines))


def detail_of(refusal: Response) -> str:
    """Return the human-readable message of a JSON error response."""
    try:
        found = msgspec.json.decode(refusal.body, type=dict[str, str])
    except msgspec.MsgspecError:
        found = {}
    return found.get("detail") or found.get("error") or f"status {refusal.status}"


def cookies_of(request: PageRequest) -> Sequence[str]:
    """Return the values of the dashboard's cookie. The cookies of other programs may have any syntax."""
    pairs = (pair.strip().partition("=") for pair in request.header("cookie").split(";"))
    return [value for name, _, value in pairs if name == COOKIE and value][:_MAX_COOKIES]


def _bearing(request: PageRequest, token: str) -> PageRequest:
    """Return a copy of a request whose Authorization header carries the given bearer token."""
    former = request.header
    return attrs.evolve(request, header=lambda name: f"Bearer {token}" if name == "authorization" else former(name))


def _is_foreign(request: PageRequest) -> bool:
    """Return whether a page of another origin may have sent the request. Following a link to the dashboard is
    allowed.
    """
    origin = request.header("origin")
    site = request.header("sec-fetch-site")
    if request.method in ("GET", "HEAD") and request.path in _PAGES and not origin:
        return False
    if site:
        return site.encode("latin-1") not in SAME_ORIGIN
    # Browsers send Sec-Fetch-Site only over HTTPS and to localhost.
    if not origin:
        return request.method == "POST"
    sender = parse_origin(origin)
    return sender is None or sender.authority != request.header("host").lower()
