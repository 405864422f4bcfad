"""What the login host serves to staff on the proxy port: signing in, the fleet's API and the console.

Every public endpoint below the same domain is the same *site* to a browser, so ``SameSite`` protects nothing here. The
session counts only for requests of the console's own origin, and a code becomes a token only outside a browser.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Final, Literal
from urllib.parse import parse_qsl

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.access.gate_responses import cookies_in, is_from_browser
from pico.base.names import authorization_of
from pico.errors import RemoteProtocolError, RequestError, Unavailable
from pico.net.http.exchange import Exchange, Stage
from pico.net.http.origins import SAME_ORIGIN, parse_origin
from pico.net.http.responses import Response
from pico.net.pages.routes import MAX_FORM, error_page, finish_page, json_page
from pico.net.pages.site import PageRequest
from pico.node.admin.console.mount import ConsoleMount
from pico.node.fleet.api.callers import APICaller
from pico.node.fleet.api.routes import API
from pico.node.interfaces import Identity
from pico.node.login.flow import SESSION_COOKIE
from pico.node.proxy.domains import name_of_host
from pico.node.proxy.middleware import Middleware
from pico.node.staff.sign_in import CONFIRM, CONSOLE, SignIn
from pico.node.tokens.audit import log_command, log_refusal
from pico.wire.http1.events import Framing
from pico.wire.staff import ROOT, SIGN_IN, STAFF, TOKEN, LoginHost

_log: Final = Logger(namespace="login")

_FILES: Final = f"{ROOT}/console/"

#: The maximum number of one person's unanswered requests to the API.
MAX_PENDING: Final = 32

#: Seconds in which a request is answered. Some routes wait for an agent.
_TIMEOUT: Final = 120.0

_Handler = Callable[[Exchange, PageRequest], Response | Deferred[Response]]


@attrs.define
class _Pending:
    """A request that waits for its body, or for ``work``.

    :ivar owner: the person who calls the API; empty for other requests.
    """

    owner: str
    handle: _Handler
    work: Deferred[None] | None = None


class StaffSite(Middleware):
    """Answers the requests for the paths of staff.

    :ivar sign_in: has the settings, and is replaced by a reload.
    """

    __slots__ = ("_answer", "_api", "_client_of", "_counts", "_pending", "sign_in")

    def __init__(
        self,
        sign_in: SignIn,
        api: API,
        *,
        client_of: Callable[[Exchange], str],
        answer: Callable[[Exchange, Response], None],
    ) -> None:
        """:param answer: sends the response to a pending exchange, if its client is still connected."""
        self.sign_in = sign_in
        self._api = api
        self._client_of = client_of
        self._answer = answer
        self._pending: dict[Exchange, _Pending] = {}
        self._counts: Counter[str] = Counter()

    # Routing

    def _handler_for(self, method: str, path: str) -> _Handler | None:
        if path.startswith(f"{CONSOLE}/"):
            return self._call_api
        if method == "GET" and path.startswith(_FILES) and (file := ConsoleMount.file(path.removeprefix(_FILES))):
            return lambda exchange, request: file
        handlers: dict[tuple[str, str], _Handler] = {
            ("GET", CONSOLE): self._console,
            ("POST", CONSOLE): self._sign_out,
            ("GET", ROOT + SIGN_IN): lambda exchange, request: self.sign_in.begin(exchange, request.arguments),
            ("GET", CONFIRM): lambda exchange, request: self.sign_in.confirm(exchange, request.arguments, request.peer),
            ("POST", ROOT + TOKEN): self._issue_token,
            ("DELETE", ROOT + TOKEN): self._end_token,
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

    def _call_api(self, exchange: Exchange, request: PageRequest) -> Deferred[Response]:
        identity = self._identify(exchange)
        exchange.caller = identity.caller
        request = attrs.evolve(request, path=request.path.removeprefix(ROOT))
        if request.method not in ("GET", "HEAD"):
            log_command(f"{request.method} {request.path[:100]}", request.peer, identity, port="proxy")
        return self._api(request, attrs.evolve(APICaller.of(identity), is_staff=True))

    # Authentication

    def _identify(self, exchange: Exchange) -> Identity:
        authorization = authorization_of(exchange.head.fields.value)
        if authorization or not cookies_in(exchange.head, SESSION_COOKIE):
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

    # Middleware

    def own_path(self, exchange: Exchange) -> Response | Literal[Stage.PENDING] | None:
        head = exchange.head
        method = head.method.decode("latin-1")
        path = head.path.decode("ascii", "replace").partition("?")[0]
        if (method, path) == ("GET", ROOT + STAFF):
            return json_page(LoginHost(self.sign_in.url))
        handle = self._handler_for(method, path) if name_of_host(head.host or b"") == self.sign_in.host else None
        if handle is None:
            return None
        try:
            # Nothing of a stranger's request to the API is read. Other requests cost no more than their connection.
            owner = self._identify(exchange).subject if handle == self._call_api else ""
            if owner and self._counts[owner] >= MAX_PENDING:
                raise Unavailable("too many requests", "send fewer requests at the same time")
        except RequestError as error:
            return self._finish(exchange, self._refuse(exchange, Failure(error)))
        exchange.response_timeout = _TIMEOUT
        self._pending[exchange] = _Pending(owner, handle)
        self._counts[owner] += 1
        has_body = head.framing is not Framing.NONE and head.fields.content_length != 0
        if has_body and not exchange.read_body(partial(_may_grow, exchange)):
            return Stage.PENDING
        responses: list[Response] = []
        work = self._work(exchange, responses.append)
        if responses:
            return responses[0]
        work.addCallback(lambda _: self._answer(exchange, responses[0]))
        return Stage.PENDING

    def pending_received(self, exchange: Exchange) -> None:
        if exchange in self._pending and self._pending[exchange].work is None:
            self._work(exchange, partial(self._answer, exchange))

    def finished(self, exchange: Exchange) -> None:
        pending = self._pending.pop(exchange, None)
        if pending is not None:
            self._counts -= Counter([pending.owner])
            if pending.work is not None:
                pending.work.cancel()

    def _work(self, exchange: Exchange, respond: Callable[[Response], None]) -> Deferred[None]:
        pending = self._pending[exchange]

        async def work() -> None:
            try:
                found = pending.handle(exchange, self._request_of(exchange))
                response = found if isinstance(found, Response) else await found
            except Exception:
                response = self._refuse(exchange, Failure())
            respond(self._finish(exchange, response))

        pending.work = Deferred.fromCoroutine(work())
        return pending.work

    def _request_of(self, exchange: Exchange) -> PageRequest:
        head = exchange.head
        path, _, query = head.path.decode("ascii", "replace").partition("?")
        return PageRequest(
            method=head.method.decode("latin-1"),
            target=head.path,
            path=path,
            arguments=dict(parse_qsl(query)),
            header=lambda name: head.fields.value(name.encode()).decode("latin-1"),
            body=exchange.held,
            peer=self._client_of(exchange),
        )

    def _refuse(self, exchange: Exchange, failure: Failure) -> Response:
        error = failure.value
        if isinstance(error, RequestError):
            log_refusal("proxy", self._client_of(exchange), error.reason, error.detail, sender=error.sender)
            return error_page(error.code, error.reason, error.detail)
        if not isinstance(error, CancelledError):
            _log.failure("a request of staff cannot be answered", failure)
        return error_page(500, "internal error")

    def _finish(self, exchange: Exchange, response: Response) -> Response:
        own = b"Cross-Origin-Resource-Policy: same-origin"
        lines = response.lines if own in response.lines else (*response.lines, own)
        return finish_page(self._request_of(exchange), attrs.evolve(response, lines=lines))


def _may_grow(exchange: Exchange, size: int) -> bool:
    if size > MAX_FORM:
        exchange.client_failed(413, f"request body larger than {MAX_FORM} bytes")
    return size <= MAX_FORM
