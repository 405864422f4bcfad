"""Authentication by login. Nodes perform the login; agents ask a node for it and are told the visitor's identity."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Final

import attrs

from pico.access.auth_methods import LoginAuth
from pico.access.authenticators.base import Admission, Authenticator, Challenge, Visit
from pico.access.authenticators.login_accounts import AllowedAccounts, Person
from pico.access.gate_responses import make_answer, make_error
from pico.access.page import PageLink, account_page, link_part
from pico.base.names import LOGIN_PARAMETER
from pico.net.http.exchange import Exchange
from pico.net.http.responses import Response

_ADMITTED: Final = Admission()
_DETAIL: Final = "open this address in a browser and log in"


class Accounts(Authenticator[LoginAuth]):
    """Allows logged-in visitors whose account matches the rule."""

    def __init__(
        self, person_of: Callable[[Exchange], Person | None], begin: Callable[[Exchange, Sequence[str]], Response]
    ) -> None:
        """:param person_of: returns the person who is logged in for a request, if any.
        :param begin: returns the response that starts a login. It is given the groups that the rule names.
        """
        self._begin = begin
        self._person_of = person_of

    def _person(self, visit: Visit) -> Person | None:
        return None if visit.foreign else self._person_of(visit.exchange)

    def recognize(self, visit: Visit, auth_method: LoginAuth) -> Admission | None:
        person = self._person(visit)
        if person is not None and _allowed_accounts(auth_method).matches(person):
            return _ADMITTED
        return None

    async def verify(self, visit: Visit, auth_method: LoginAuth, body: bytes | None) -> Response | None:
        person = self._person(visit)
        people = _allowed_accounts(auth_method)
        is_only_method = len(visit.auth_methods) == 1
        needs_provider = is_only_method and (person is None or people.asks_more(person))
        if LOGIN_PARAMETER in visit.exchange.head.path or needs_provider:
            return self._begin(visit.exchange, sorted(people.groups))
        if not is_only_method or person is None:
            return None
        page = account_page(visit.scope.host, person.label, _login_url(visit))
        detail = f"{person.label} has no access; use another account"
        return make_answer(visit.exchange, 403, "access denied", detail, page)

    def challenge(self, visit: Visit, auth_method: LoginAuth) -> Challenge:
        person = self._person(visit)
        heading = "Log in to continue" if person is None else f"{person.label} has no access"
        link = PageLink("Log in" if person is None else "Use another account", _login_url(visit))
        return Challenge("login required", _DETAIL, title=heading, html=link_part(heading, "", [link]))


def login_required(exchange: Exchange, detail: str = _DETAIL, lines: Sequence[bytes] = ()) -> Response:
    """Return the 401 response for a client that needs a login but cannot use a browser."""
    response = make_error(exchange, 401, "login required", detail)
    # No token helps here. Browsers ignore schemes that they do not know.
    others = [line for line in response.lines if not line.startswith(b"WWW-Authenticate:")]
    return attrs.evolve(response, lines=[*others, b"WWW-Authenticate: Form", *lines])


def _login_url(visit: Visit) -> str:
    """Return a relative URL of the current page, with the query parameter that starts a login."""
    query = visit.exchange.head.path.partition(b"?")[2]
    return "?" + b"&".join(filter(None, (query, LOGIN_PARAMETER))).decode("ascii")


def _allowed_accounts(auth_method: LoginAuth) -> AllowedAccounts:
    return _parse(tuple(auth_method.who))


@lru_cache(maxsize=1024)
def _parse(who: Sequence[str]) -> AllowedAccounts:
    return AllowedAccounts.parse(who)
