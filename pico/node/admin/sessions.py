"""Signs browsers in to the dashboard. The token is kept in an encrypted cookie that is valid only for the dashboard.

As a result, no token appears in a URL, no script can read the token, and no other site can use it.

Cookies ignore ports, so a browser also sends the cookie of ``http://localhost:8002`` to any other program that listens
on that machine. Such a cookie is therefore encrypted with a key that lasts only as long as this process.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from http import HTTPStatus
from urllib.parse import parse_qs

import attrs
import msgspec

from pico.access.sealed import NONCE_SIZE, SECRET_SIZE, Sealer
from pico.config.addresses import is_local
from pico.net.http.origins import SAME_ORIGIN, parse_origin
from pico.net.http.responses import Response
from pico.net.pages.routes import Check, error_page, make_page
from pico.net.pages.site import PageRequest
from pico.node.admin import page
from pico.node.admin.forward import ARGUMENT
from pico.node.admin.page import FORM_LINES, html_page

PAGE = "/dashboard"
EVENTS = "/dashboard/events"
AGENTS = "/dashboard/agents"
AGENT = "/dashboard/agent"

#: The paths of HTML pages.
_PAGES = (PAGE, AGENTS, AGENT)

#: The paths that anyone may request without a token.
FILES = frozenset({"/", "/dashboard/style.css", "/dashboard/dashboard.js"})

COOKIE = "pico-dashboard"

#: The maximum number of dashboard cookies that are tried. A browser sends one for each path and domain that has set it.
_MAX_COOKIES = 8


class _Session(msgspec.Struct, frozen=True):
    token: str


class DashboardSessions:
    """Handles signing in to the dashboard, and recovers a viewer's token from the session cookie."""

    def __init__(self, check: Check, title: str, *, secrets: Sequence[bytes], secure: bool) -> None:
        """:param check: refuses requests that have no valid token.
        :param title: the name of the cluster, which is shown on the page.
        :param secrets: the secrets from which the cookie keys are derived (see :class:`~pico.access.sealed.Sealer`);
            empty to use a random secret.
        :param secure: whether the port uses TLS.
        """
        self._check = check
        self._sealer = Sealer(*(secrets or [os.urandom(SECRET_SIZE)]))
        self._local_sealer = Sealer(os.urandom(SECRET_SIZE))
        self._secure = secure
        self.title = title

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
        allowed = self._check(self._with_token(request))
        if isinstance(allowed, Response) and request.path in _PAGES:
            problem = detail_of(allowed)
            if allowed.status == HTTPStatus.UNAUTHORIZED and not self._with_token(request).header("authorization"):
                problem = "Your session has ended, for example by a restart of the node." if cookies_of(request) else ""
            return html_page(page.sign_in(self.title, problem), allowed.status)
        return allowed

    def _with_token(self, request: PageRequest) -> PageRequest:
        sealers = (self._sealer, self._local_sealer)
        opened = (sealer.open_text(COOKIE, cookie, _Session) for cookie in cookies_of(request) for sealer in sealers)
        session = next(filter(None, opened), None)
        return (
            _bearing(request, session.token) if session is not None and not request.header("authorization") else request
        )

    def sign(self, request: PageRequest) -> Response:
        """Handle the dashboard's form: set the session cookie if the token is valid, or clear the cookie to sign
        out.
        """
        form = parse_qs(request.body.decode("utf-8", "replace"), keep_blank_values=True)
        token = form.get("token", [""])[0].strip().removeprefix("Bearer ")
        if "sign-out" in form:
            return redirect(self._cookie_line("", "; Max-Age=0"))
        sealer = self._local_sealer if self._is_local(request) else self._sealer
        sealed = sealer.seal_text(COOKIE, _Session(token), os.urandom(NONCE_SIZE))
        if sealer.open_text(COOKIE, sealed, _Session) is None:
            return html_page(page.sign_in(self.title, "This is too long for a token."), HTTPStatus.BAD_REQUEST)
        allowed = self._check(_bearing(attrs.evolve(request, method="GET"), token))
        if isinstance(allowed, Response):
            return html_page(page.sign_in(self.title, detail_of(allowed)), allowed.status)
        return redirect(self._cookie_line(sealed))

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


def redirect(*lines: bytes) -> Response:
    return make_page(
        b"", b"text/plain", HTTPStatus.SEE_OTHER, (*FORM_LINES, b"Location: " + PAGE.encode("ascii"), *lines)
    )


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
    origin, site = request.header("origin"), request.header("sec-fetch-site")
    if request.method in ("GET", "HEAD") and request.path in _PAGES and not origin:
        return False
    if site:
        return site.encode("latin-1") not in SAME_ORIGIN
    # Browsers send Sec-Fetch-Site only over HTTPS and to localhost.
    if not origin:
        return request.method == "POST"
    sender = parse_origin(origin)
    return sender is None or sender.authority != request.header("host").lower()
