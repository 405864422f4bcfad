"""Tells agents who a visitor is, and logs visitors in if an agent needs to know.

Programs may also call endpoints at the login host, with ``x-pico-endpoint``. That host has the cookies of everyone's
logins, so a service gets none of Pico's cookies there, and no response may leave anything behind in a browser.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from functools import lru_cache
from typing import Final, Literal

import attrs
import msgspec

from pico.access.authenticators.login_accounts import Person, write_person
from pico.access.gate_responses import OWN_COOKIES, without_node_cookies
from pico.access.sealed import Scope
from pico.access.shared_caches import private_lines
from pico.base.names import AGENT_COOKIE, FORWARDER_HEADER, GROUPS_HEADER, LOGIN_HEADER, USER_HEADER, EndpointKey
from pico.net.http.exchange import Exchange, Stage
from pico.net.http.headers import header_value
from pico.net.http.responses import Response
from pico.node.login.pages import LoginPages
from pico.node.login.sessions import LoginSessions
from pico.node.proxy.domains import HostRoute, name_of_host
from pico.node.proxy.middleware import Middleware
from pico.wire.http1.events import ResponseHead
from pico.wire.http1.headers import Header
from pico.wire.link_streams import Caller

#: The response headers that make a browser store, delete or later send something for the whole host.
_LASTING: Final = (
    b"alt-svc",
    b"cache-control",
    b"clear-site-data",
    b"expires",
    b"nel",
    b"report-to",
    b"set-cookie",
    b"set-cookie2",
    b"strict-transport-security",
)


class LoginMiddleware(Middleware):
    """Serves the login pages, and adds a logged-in visitor's identity to the requests that are forwarded to agents."""

    __slots__ = ("_host", "_pages", "_sessions", "_staff_groups", "_with_rules")

    def __init__(
        self,
        host: str,
        pages: LoginPages,
        sessions: LoginSessions,
        with_rules: Container[EndpointKey],
        staff_groups: Container[str] = (),
    ) -> None:
        """:param host: the host at which all visitors log in.
        :param with_rules: the endpoints whose agents have access rules.
        :param staff_groups: the groups in ``login.staff``. For a tenant's agents and services, they have no members.
        """
        self._staff_groups = staff_groups
        self._host = host
        self._pages = pages
        self._sessions = sessions
        self._with_rules = with_rules

    def _is_at_login_host(self, exchange: Exchange) -> bool:
        return name_of_host(exchange.head.host or b"") == self._host

    def refuses(self, exchange: Exchange, route: HostRoute) -> bool:
        session = self._sessions.used.get(exchange)
        return session is not None and not self._sessions.is_valid(session, exchange.endpoint.tenant)

    def own_path(self, exchange: Exchange) -> Response | Literal[Stage.PENDING] | None:
        return self._pages.request(exchange)

    def person_of(self, exchange: Exchange) -> Person | None:
        """Return the person who has sent a request, or ``None`` if the visitor is not logged in."""
        session = self._sessions.find(exchange, scope_of(exchange))
        if session is None:
            return None
        exchange.caller = exchange.caller or visitor_named(session.person.label)
        return session.person

    def begin(self, exchange: Exchange, groups: Sequence[str]) -> Response:
        """Answer a request that needs a login, see :class:`pico.access.authenticators.login.Accounts`."""
        return self._pages.begin(exchange, scope_of(exchange), groups)

    def request_lines(self, exchange: Exchange, lines: list[bytes]) -> list[bytes]:
        fields = exchange.head.fields
        if not (fields.rest or fields).value(b"cookie") or not any(map(_has_own_cookie, fields.headers)):
            return lines
        if self._is_at_login_host(exchange):
            return [kept for line in lines if (kept := _without_cookies(line, keep=b""))]
        # An agent with rules knows which pages may use the endpoint.
        with_rules = exchange.endpoint in self._with_rules
        session = self._sessions.find(exchange, scope_of(exchange), from_any_page=with_rules)
        lines = [kept for line in lines if (kept := _without_cookies(line))]
        if session is None:
            return lines
        self._sessions.used.add(exchange, session)
        exchange.caller = exchange.caller or visitor_named(session.person.label)
        lines = [line for line in lines if line[:7].lower() != b"remote-"]
        person = session.person
        if self._staff_groups and exchange.endpoint.tenant:
            groups = {name: belongs and name not in self._staff_groups for name, belongs in person.groups.items()}
            person = msgspec.structs.replace(person, groups=groups)
        if with_rules:
            return [*lines, USER_HEADER + b": " + write_person(person)]
        return [*lines, *person.header_lines]

    def response(self, exchange: Exchange, head: ResponseHead, lines: list[bytes]) -> list[bytes] | Response:
        if head.status == 401 and exchange.endpoint in self._with_rules and header_value(head.headers, LOGIN_HEADER):
            return self._pages.begin(exchange, scope_of(exchange), _groups_in(head))
        if self._is_at_login_host(exchange):
            # A forwarder shows the response to its browser under another host.
            if exchange.head.fields.value(FORWARDER_HEADER):
                return private_lines(lines)
            return _without_traces(lines)
        session = self._sessions.used.get(exchange)
        if session is None:
            return lines
        lines = private_lines(lines)
        if self._sessions.is_old(session):
            lines.append(self._sessions.renew(session, scope_of(exchange)))
        return lines

    def own_response(self, exchange: Exchange, response: Response) -> Response:
        if not self._is_at_login_host(exchange):
            return response
        return attrs.evolve(response, lines=_without_traces(response.lines))

    def finished(self, exchange: Exchange) -> None:
        self._sessions.used.pop(exchange, None)


@lru_cache(maxsize=1024)
def visitor_named(label: str) -> Caller:
    return Caller(label, has_token=False)


def scope_of(exchange: Exchange) -> Scope:
    """Return the scope (tenant, endpoint and host) for which a request's session must have been issued."""
    key = exchange.endpoint
    return Scope(key.tenant, key.endpoint, name_of_host(exchange.head.host or b""))


def _groups_in(head: ResponseHead) -> Sequence[str]:
    """Return the groups that an agent's 401 response asks the login to check for membership."""
    try:
        return msgspec.json.decode(header_value(head.headers, GROUPS_HEADER) or b"[]", type=list[str])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return ()


def _has_own_cookie(header: Header) -> bool:
    return header.name == b"cookie" and header.value.find(OWN_COOKIES) >= 0


def _without_cookies(line: bytes, keep: bytes = AGENT_COOKIE.encode("ascii")) -> bytes:
    return without_node_cookies(line, keep) if line[:7].lower() == b"cookie:" else line


def _without_traces(lines: Sequence[bytes]) -> list[bytes]:
    """Return the header lines of a response, changed so that a browser keeps nothing of it."""
    kept = [line for line in private_lines(lines) if line.partition(b":")[0].lower() not in _LASTING]
    return [*kept, b"Cache-Control: no-store"]
