"""Handles the HTTP requests of a login or logout, and builds the pages that visitors see."""

from __future__ import annotations

import re
from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import Any, Final, Literal
from urllib.parse import parse_qsl, urlsplit

from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.access.authenticators.login import login_required
from pico.access.authenticators.login_accounts import Person
from pico.access.gate_responses import cookies_in, make_answer, make_error, navigates, without_parameter
from pico.access.page import PAGE_LINES, PageLink, account_page, link_page
from pico.access.sealed import Scope
from pico.base.names import AGENT_COOKIE, LOGIN_PARAMETER, LOGOUT_PATH, NODE_COOKIES
from pico.errors import PicoError
from pico.net.addresses import network_of
from pico.net.http.exchange import Exchange, Stage
from pico.net.http.responses import Response
from pico.node.fair_table import FairTable
from pico.node.login.claims import AddressRefused
from pico.node.login.flow import (
    CALLBACK_PATH,
    ENTER_PATH,
    LOGGED_OUT,
    LOGIN_COOKIE,
    LOGIN_PATH,
    MAX_STAFF_GROUPS,
    MAX_URL,
    SESSION_COOKIE,
    TOKEN_COOKIE,
    URL_NOT_KEPT,
    VISIT_COOKIE,
    Flow,
    LoginState,
    PendingLogin,
    RandomBytes,
    Refused,
    Session,
    Step,
    few_groups,
    make_cookie,
)
from pico.node.login.provider import IdentityProvider
from pico.node.login.sessions import LoginSessions

_log: Final = Logger(namespace="login")

#: The maximum number of requests that wait for the provider. Beyond that, the oldest request of the client with the
#: most waiting requests is cancelled.
MAX_WAITING: Final = 200

#: Seconds for which a browser remembers that its owner has logged out, so that the provider asks for the account.
LOGGED_OUT_TIME: Final = 86_400.0

#: The maximum number of query parameters in a request.
_MAX_ARGUMENTS: Final = 20

#: The syntax of a provider's error code (RFC 6749 section 4.1.2.1).
_ERROR: Final = re.compile(r"[a-z_]{1,50}")


class LoginPages:
    """Serves the login and logout paths, using :class:`~pico.node.login.flow.Flow` and the identity provider."""

    def __init__(
        self,
        flow: Flow,
        accounts: IdentityProvider,
        sessions: LoginSessions,
        *,
        client_of: Callable[[Exchange], str],
        scopes_of: Callable[[bytes], Sequence[Scope]],
        staff_groups: Sequence[str] = (),
        answer: Callable[[Exchange, Response], None],
        time_of_day: Callable[[], float],
        random_bytes: RandomBytes,
    ) -> None:
        """:param client_of: returns the IP address of a request's client.
        :param scopes_of: returns the scopes of the endpoints that a hostname selects without any routing header.
        :param staff_groups: the groups that ``login.staff`` names.
        :param answer: sends the response to a pending exchange, if its client is still connected.
        """
        self._staff_groups = tuple(staff_groups)
        self._accounts = accounts
        self._answer = answer
        self._client_of = client_of
        self._flow = flow
        self._scopes_of = scopes_of
        self._random_bytes = random_bytes
        self._sessions = sessions
        self._time_of_day = time_of_day
        #: The requests that are waiting for the provider, grouped by the client's network.
        self._waiting: FairTable[Exchange, Deferred[None]] = FairTable()

    # At an endpoint

    def begin(self, exchange: Exchange, scope: Scope, groups: Sequence[str] = ()) -> Response:
        """Answer a request that needs a login or a different account. Browsers are led there; programs get a 401.

        :param groups: the groups that the endpoint's access rules name.
        """
        head = exchange.head
        if scope not in self._scopes_of(head.host or b""):
            # Otherwise a stranger's host could get the ticket of a visitor.
            return login_required(exchange, "open the endpoint at its own address to log in")
        if not navigates(head):
            return login_required(exchange)
        if head.method not in (b"GET", b"HEAD"):
            links = [PageLink("Log in", "?" + LOGIN_PARAMETER.decode())]
            page = link_page(scope.host, "Log in to continue", "What you have just sent was not received.", links)
            return make_answer(exchange, 401, "login required", "", page)
        session = self._sessions.find(exchange, scope)
        known = session.person.groups if session is not None else {}
        complete = session is not None and set(few_groups(groups)) <= known.keys()
        if session is not None and complete and LOGIN_PARAMETER not in head.path:
            email = session.person.label
            page = account_page(scope.host, email, "?" + LOGIN_PARAMETER.decode())
            return make_answer(exchange, 403, "access denied", f"{email} has no access; use another account", page)
        scheme = urlsplit(self._flow.callback).scheme
        port = (head.host or b"").rpartition(b":")[2]
        host = f"{scope.host}:{port.decode()}" if port.isdigit() else scope.host
        url = f"{scheme}://{host}{without_parameter(head.path, LOGIN_PARAMETER).decode('ascii')}"
        return self.ask(exchange, scope, url, tuple(dict.fromkeys((*known, *groups))), again=complete)

    def ask(self, exchange: Exchange, scope: Scope, url: str, groups: Sequence[str], *, again: bool) -> Response:
        """Lead a browser to the provider, and then to ``url`` with a session for ``scope``.

        :param again: whether the provider should let the person choose an account.
        """
        again = again or _cookie(exchange, SESSION_COOKIE) == LOGGED_OUT
        login_state = LoginState(scope.tenant, scope.endpoint, url, "", 0, tuple(groups), again)
        step = self._flow.ask(login_state, _cookie(exchange, VISIT_COOKIE), self._time_of_day(), self._random_bytes)
        if len(url) > MAX_URL:
            page = link_page(scope.host, "Log in to continue", URL_NOT_KEPT, [PageLink("Log in", step.location)])
            return _page(401, page, step.cookies)
        return _redirect(step)

    # Paths of Pico's own

    def request(self, exchange: Exchange) -> Response | Literal[Stage.PENDING] | None:
        """Answer a request for a login or logout path. Return ``None`` for any other path."""
        head = exchange.head
        path, _, query = head.path.decode("ascii", "replace").partition("?")
        host = (head.host or b"").partition(b":")[0].removesuffix(b".").decode("ascii", "replace").lower()
        central = host == urlsplit(self._flow.callback).hostname
        is_login_host_page = central and path in (LOGIN_PATH, CALLBACK_PATH)
        if path not in (ENTER_PATH, LOGOUT_PATH) and not is_login_host_page:
            return None
        if head.method != b"GET":
            return make_error(exchange, 405, "method not allowed", "open this address in a browser")
        try:
            arguments = dict(parse_qsl(query, max_num_fields=_MAX_ARGUMENTS))
        except ValueError:
            return make_error(exchange, 400, "too many parameters", "open the page that you want to see again")
        if path == LOGIN_PATH:
            return self._wait(exchange, host, self._log_in(exchange, arguments))
        if path == CALLBACK_PATH:
            return self._wait(exchange, host, self._called_back(exchange, arguments, host))
        if path == LOGOUT_PATH:
            return self._log_out(exchange, host)
        return self._wait(exchange, host, self._enter(exchange, arguments, host))

    async def _log_in(self, exchange: Exchange, arguments: Mapping[str, str]) -> Response:
        cookie = _cookie(exchange, LOGIN_COOKIE)
        now = self._time_of_day()
        if "yes" in arguments:
            return _redirect(self._flow.agree(arguments["yes"], cookie, now, self._random_bytes))
        login, state, changed = self._flow.begin(arguments.get("note", ""), cookie, now, self._random_bytes)
        try:
            return _redirect(Step(await self._accounts.login_url(login, state), [changed]))
        except PicoError as error:
            _log.warn("{host}: visitors cannot log in: {reason}", host=login.note.host, reason=str(error))
            raise Refused(f"{self._accounts.name} cannot be reached.", login.note.url) from None

    async def _called_back(self, exchange: Exchange, arguments: Mapping[str, str], host: str) -> Response:
        if "state" not in arguments:
            kept = _cookie(exchange, TOKEN_COOKIE)
            id_token = self._flow.find_token(arguments.get("logout", ""), kept, self._time_of_day())
            if id_token is not None and (url := await self._accounts.logout_url(id_token)):
                return _redirect(Step(url))
            # The provider may know only one redirect URI, so it also redirects here after a logout.
            return _page(200, link_page(host, "You are logged out", "You can close this page."))
        cookie = _cookie(exchange, LOGIN_COOKIE)
        login = self._flow.find_login(arguments["state"], cookie, self._time_of_day())
        try:
            if "code" not in arguments:
                error = _ERROR.fullmatch(arguments.get("error", ""))
                raise PicoError(f"{self._accounts.name} answered {error[0] if error is not None else 'without a code'}")
            code = arguments["code"]
            issuer = arguments.get("iss", "")
            if login.note.endpoint:
                person, id_token = await self._accounts.identify_with_token(login, code, issuer)
            else:
                person, id_token = await self._identify_staff(login, code, issuer)
        except PicoError as error:
            _log.warn("{host}: a login has failed: {reason}", host=login.note.host, reason=str(error))
            other = self._flow.other_account_url(login.note, self._time_of_day(), self._random_bytes)
            if isinstance(error, AddressRefused):
                raise Refused(_explain_address(self._accounts.name, error.address), other=other) from None
            raise Refused(f"{self._accounts.name} did not confirm who you are.", login.note.url, other=other) from None
        if self._sessions.is_revoked(person):
            _log.warn(
                "{host}: {email} cannot log in: listed in revoked_tokens", host=login.note.host, email=person.label
            )
            other = self._flow.other_account_url(login.note, self._time_of_day(), self._random_bytes)
            raise Refused("The operator of this server has blocked your account.", other=other)
        _log.info("{email} logs in at {host}", email=person.label, host=login.note.host)
        found = self._flow.finish(login, person, cookie, self._time_of_day(), self._random_bytes)
        cookies = [*found.cookies, *self._flow.token_cookies(person, id_token, self._random_bytes)]
        if isinstance(found, Step):
            return _redirect(Step(found.location, cookies))
        groups = f" and your groups {', '.join(found.groups)}" if found.groups else ""
        text = f"The owner of {found.host} will see your {'email address' if person.email else 'account ID'}{groups}."
        links = [PageLink("Continue", found.yes), PageLink("Use another account", found.other, main=False)]
        # The page names the host that has asked, not its own.
        page = link_page(found.host, f"Continue as {found.email}?", text, links)
        return _page(200, page, cookies)

    async def _identify_staff(self, login: PendingLogin, code: str, issuer: str) -> tuple[Person, str]:
        """Ask about all groups of the rules, which may not fit into the login's state, and keep the person's own."""
        asking = replace(login, note=replace(login.note, groups=self._staff_groups))
        person, id_token = await self._accounts.identify_with_token(asking, code, issuer)
        own = [group for group, belongs in person.groups.items() if belongs]
        kept = list(few_groups(own, MAX_STAFF_GROUPS))
        if kept != own:
            _log.warn(
                "{email} is in {count} groups of login.staff, but only the first {kept} count; use fewer groups",
                email=person.label,
                count=len(own),
                kept=len(kept),
            )
        return replace(person, groups=dict.fromkeys(kept, True)), id_token

    async def _enter(self, exchange: Exchange, arguments: Mapping[str, str], host: str) -> Response:
        cookie = _cookie(exchange, VISIT_COOKIE)
        now = self._time_of_day()
        return _redirect(self._flow.enter(arguments.get("ticket", ""), host, cookie, now, self._random_bytes))

    def _log_out(self, exchange: Exchange, host: str) -> Response | Literal[Stage.PENDING]:
        scopes = self._scopes_of(exchange.head.host or b"")
        sessions = ((self._sessions.find(exchange, scope), scope.tenant) for scope in scopes)
        session, tenant = next((each for each in sessions if each[0] is not None), (None, ""))
        if session is not None and exchange.head.fields.value(b"sec-fetch-site") in (b"same-site", b"cross-site"):
            text = f"You are logged in as {session.person.label}."
            return _page(200, link_page(host, f"Log out of {host}?", text, [PageLink("Log out", LOGOUT_PATH)]))
        cookies = []
        if session is not None:
            self._sessions.end(session, tenant)
            # Without the visit cookie, the tickets and consent pages in the browser's history cannot log in again.
            cookies = [make_cookie(SESSION_COOKIE, LOGGED_OUT, LOGGED_OUT_TIME), make_cookie(VISIT_COOKIE, "", 0)]
        # The visitor may have given a password, too.
        cookies += [make_cookie(name, "", 0) for name in (AGENT_COOKIE, *NODE_COOKIES) if _cookie(exchange, name)]
        if not navigates(exchange.head):
            return Response(204, b"", _lines(cookies))
        return self._wait(exchange, host, self._logged_out(host, cookies, session))

    async def _logged_out(self, host: str, cookies: Sequence[str], session: Session | None) -> Response:
        if session is not None and await self._accounts.logout_url():
            url = self._flow.logout_url(session.person, self._time_of_day(), self._random_bytes)
            return _redirect(Step(url, cookies))
        text = f"On a shared device, log out of {self._accounts.name}, too."
        page = link_page(host, "You are logged out", text, [PageLink("Log in again", "/", main=False)])
        return _page(200, page, cookies)

    def _wait(
        self, exchange: Exchange, host: str, steps: Coroutine[Deferred[Any], Any, Response]
    ) -> Response | Literal[Stage.PENDING]:
        """Return the response that a login step produces. If the step has to wait for the identity provider, send its
        response later instead.
        """
        results: list[Response] = []
        waiting = self._waiting

        def failed(reason: Failure) -> Response:
            refused = reason.value
            if isinstance(refused, CancelledError):
                return make_error(exchange, 503, "too many logins", "try again in a minute")
            if not isinstance(refused, Refused):
                _log.failure("a login has failed", reason)
                return make_error(exchange, 500, "login failed", "the log of the node has the reason")
            if refused.at_once and refused.again:
                return _redirect(Step(refused.again))
            links = [PageLink("Try again", refused.again)] if refused.again else []
            links += [PageLink("Use another account", refused.other, main=not links)] if refused.other else []
            return _page(403, link_page(host, "You are not logged in", str(refused), links))

        def finish(_: None) -> None:
            waiting.pop(exchange)
            self._answer(exchange, results[0])

        done = Deferred.fromCoroutine(steps).addErrback(failed).addCallback(results.append)
        if results:
            return results[0]
        waiting.put(network_of(self._client_of(exchange)), exchange, done)
        done.addCallback(finish)
        if len(waiting) > MAX_WAITING:
            given_up = waiting.pop(waiting.oldest(waiting.displaced_by()))
            if given_up is not None:
                given_up.cancel()
        return Stage.PENDING


def _explain_address(provider: str, address: str) -> str:
    """Tell a visitor why an account without a verified email address is refused, and what to do next."""
    if address:
        cause = f"{provider} has not verified your email address, {address}. Verify it there and log in again"
    else:
        cause = f"{provider} did not send your email address. Add one there and log in again"
    return f"{cause}, or ask the operator of this site, whose log has the details."


def _cookie(exchange: Exchange, name: str) -> str:
    return next(iter(cookies_in(exchange.head, name)), "")


def _lines(cookies: Sequence[str]) -> Sequence[bytes]:
    return [b"Set-Cookie: " + cookie.encode("ascii") for cookie in cookies]


def _redirect(step: Step) -> Response:
    return Response(303, b"", (b"Location: " + step.location.encode("ascii"), *_lines(step.cookies), *PAGE_LINES[2:4]))


def _page(status: int, page: bytes, cookies: Sequence[str] = ()) -> Response:
    return Response(status, page, (*PAGE_LINES, *_lines(cookies)))
