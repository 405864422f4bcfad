"""Revokes password, link and approval sessions when a visitor logs out, and refuses copies of their cookies.

Only the program that issued a session can verify it. A node therefore sends the logout request to the agent first, and
the agent answers with the IDs of the visitor's sessions. Nodes record only verified sessions, because otherwise anyone
could fill the table of logouts. If the visitor also has the node's cookies, a redirect repeats the request without the
agent's cookie, and the node revokes its own sessions.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

import attrs

from pico.access.gate_responses import OWN_COOKIES, cookies_in, is_from_elsewhere, make_answer
from pico.access.page import PageLink, link_page
from pico.access.session_cookies import expired_cookie, read_ended, session_began, session_id, session_texts
from pico.base.names import AGENT_COOKIE, ENDED_HEADER, LOGOUT_PATH, NODE_COOKIES
from pico.net.http.exchange import Exchange
from pico.net.http.headers import header_value
from pico.net.http.responses import Response, page_response
from pico.node.facts import FactKind, Facts
from pico.node.proxy.domains import HostRoute, name_of_host
from pico.node.proxy.middleware import Middleware
from pico.wire.http1.events import RequestHead, ResponseHead

LOGOUT_TARGET: Final = LOGOUT_PATH.encode("ascii")

_COOKIES: Final = (AGENT_COOKIE, *NODE_COOKIES)


def logs_out_at_agent(head: RequestHead) -> bool:
    """Return whether a request is a logout that carries an agent's session, and so must be forwarded to the agent."""
    if head.path != LOGOUT_TARGET or head.upgrade is not None or is_from_elsewhere(head):
        return False
    return bool(session_texts(head, AGENT_COOKIE))


def logout_response(exchange: Exchange) -> Response | None:
    """Return the logout page, which deletes the browser's session cookies; ``None`` for a cross-site request."""
    if is_from_elsewhere(exchange.head):
        return None
    page = page_response("You are logged out", "You can close this page.")
    return attrs.evolve(page, lines=[*page.lines, *map(expired_cookie, _COOKIES)])


class Logouts(Middleware):
    """Records logged-out sessions for the whole cluster, and refuses requests that still carry such a session."""

    __slots__ = ("_facts", "_time_of_day")

    def __init__(self, facts: Facts, time_of_day: Callable[[], float]) -> None:
        self._facts = facts
        self._time_of_day = time_of_day

    def end(self, tenant: str, sessions: Mapping[str, float]) -> None:
        """Revoke verified sessions. ``sessions`` maps each session's ID to the time at which it would expire."""
        for session, expires in sessions.items():
            self._facts.add(FactKind.ENDED_SESSION, tenant, session, expires)

    def agent_answered(self, exchange: Exchange, head: ResponseHead) -> Response | None:
        """Revoke the sessions that an agent's logout response lists, and return the response for the visitor."""
        self.end(exchange.endpoint.tenant, read_ended(header_value(head.headers, ENDED_HEADER)))
        cookies = b";".join(header.value for header in exchange.head.headers if header.name == b"cookie")
        if cookies.count(OWN_COOKIES) == len(cookies_in(exchange.head, AGENT_COOKIE)):
            return logout_response(exchange)
        lines = (b"Location: " + LOGOUT_TARGET, b"Cache-Control: no-store", expired_cookie(AGENT_COOKIE))
        return Response(303, b"", lines)

    def request(self, exchange: Exchange, route: HostRoute) -> Response | None:
        ended = self._ended_cookies(exchange, route)
        if not ended:
            return None
        exchange.rule = "logged out"
        host = name_of_host(exchange.head.host or b"")
        again = PageLink("Continue", "")
        page = link_page(host, "You are logged out", "This request was not received.", [again])
        response = make_answer(exchange, 401, "logged out", "this session has ended; log in again", page)
        lines = [line for line in response.lines if not line.startswith(b"WWW-Authenticate:")]
        return attrs.evolve(response, lines=[*lines, b"WWW-Authenticate: Form", *map(expired_cookie, ended)])

    def refuses(self, exchange: Exchange, route: HostRoute) -> bool:
        return bool(self._ended_cookies(exchange, route))

    def _ended_cookies(self, exchange: Exchange, route: HostRoute) -> list[str]:
        """Return the names of the request's cookies that hold an ended session."""
        head = exchange.head
        if not any(header.name == b"cookie" and header.value.find(OWN_COOKIES) >= 0 for header in head.headers):
            return []
        tenant = route.tenant or exchange.endpoint.tenant
        return [name for name in _COOKIES if any(self._has_ended(tenant, text) for text in session_texts(head, name))]

    def _has_ended(self, tenant: str, text: str) -> bool:
        began = session_began(text, self._time_of_day())
        return self._facts.applies(FactKind.ENDED_SESSION, tenant, session_id(text), began)
