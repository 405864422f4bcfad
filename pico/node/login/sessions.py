"""Finds a visitor's session, and aborts long responses and upgraded connections when their session ends."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from twisted.logger import Logger

from pico.access.authenticators.login_accounts import Person
from pico.access.gate_responses import cookies_in, is_foreign
from pico.access.open_exchanges import OpenExchanges
from pico.access.sealed import Scope
from pico.base.bounded import BoundedDict
from pico.net.deadlines import Deadlines
from pico.net.http.exchange import Exchange
from pico.node.facts import FactKind, Facts
from pico.node.login.flow import SESSION_COOKIE, Flow, RandomBytes, Session

_log: Final = Logger(namespace="login")

#: The maximum number of decrypted session cookies that are cached, because decrypting is slow.
MAX_OPENED: Final = 4096


class LoginSessions:
    """The sessions of this node's visitors.

    :ivar used: the sessions of requests in progress and upgraded connections, which may outlast a reload.
    """

    def __init__(
        self,
        flow: Flow,
        facts: Facts,
        *,
        deadlines: Deadlines,
        time_of_day: Callable[[], float],
        random_bytes: RandomBytes,
    ) -> None:
        self._facts = facts
        self._flow = flow
        #: Decrypted cookies. New keys clear the table, and each use checks again whether the session is still valid.
        self._opened: BoundedDict[tuple[str, Scope], Session] = BoundedDict(MAX_OPENED)
        self._random_bytes = random_bytes
        self._revoked: set[str] = set()
        self._time_of_day = time_of_day
        self.used: OpenExchanges[Session] = OpenExchanges(deadlines, self._must_abort)

    def configure(self, flow: Flow, revoked: Collection[str]) -> None:
        """Apply new settings, and abort the connections of sessions that are no longer valid.

        :param revoked: the subjects and email addresses of people whose sessions are revoked.
        """
        self._flow = flow
        self._opened.clear()
        # Addresses may be written in any case.
        self._revoked = {*revoked, *map(str.lower, revoked)}
        self.used.check()

    def find(self, exchange: Exchange, scope: Scope, *, from_any_page: bool = False) -> Session | None:
        """Return the session of a request, if it has one that is valid for ``scope``.

        :param from_any_page: whether to accept the session even if a page of another host has sent the request.
        """
        text = next(iter(cookies_in(exchange.head, SESSION_COOKIE)), "")
        if not text:
            return None
        if not from_any_page and is_foreign(exchange.head, scope.host):
            return None
        session = self._opened.get((text, scope))
        if session is None:
            session = self._flow.find(text, scope, self._time_of_day())
            if session is None:
                return None
            self._opened.put((text, scope), session)
        return session if self.is_valid(session, scope.tenant) else None

    def is_old(self, session: Session) -> bool:
        """Return whether a login session's cookie was encrypted with an older secret, and so should be issued again."""
        return self._flow.is_old(session)

    def renew(self, session: Session, scope: Scope) -> bytes:
        """Return a ``Set-Cookie`` line with the session sealed by the newest secret."""
        cookie = self._flow.session_cookie(session, scope, self._time_of_day(), self._random_bytes)
        return b"Set-Cookie: " + cookie.encode("ascii")

    def is_valid(self, session: Session, tenant: str) -> bool:
        return (
            self._time_of_day() < session.ends
            and not self._facts.applies(FactKind.ENDED_SESSION, tenant, session.id, session.began)
            and not (self._revoked and self.is_revoked(session.person))
        )

    def is_revoked(self, person: Person) -> bool:
        """Return whether the operator has listed a visitor in ``revoked_tokens``."""
        # An unverified address grants nothing, but revoking it still ends the session.
        return person.subject in self._revoked or (person.email or person.name).lower() in self._revoked

    def end(self, session: Session, tenant: str) -> None:
        """Revoke a session on all nodes."""
        self._facts.add(FactKind.ENDED_SESSION, tenant, session.id, session.ends)

    def _must_abort(self, exchange: Exchange, session: Session) -> bool:
        if self.is_valid(session, exchange.endpoint.tenant):
            return False
        _log.info("connection of {client} closed: its login has ended", client=exchange.peer_host)
        return True
