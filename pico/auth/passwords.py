"""Passwords as a way to get in: browsers send a form, and get a cookie; programs use HTTP basic authentication."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from twisted.internet.defer import Deferred, DeferredSemaphore
from twisted.python.failure import Failure

from pico.access.page import password_form
from pico.access.passwords import Attempts, PasswordCheck
from pico.access.ways import PasswordWay
from pico.auth.authenticator import Admission, Authenticator, Offer, Visit
from pico.auth.gate_responses import MAX_FORM, basic_password, may_be_form, own_form
from pico.auth.sessions import Sessions
from pico.net.http.responses import Response

#: Passwords that are checked at once, and that may wait for it.
CHECKED: Final = 2
MAX_WAITING: Final = 20

_BY_BASIC: Final = Admission(removed=(b"authorization",))


class PasswordThreads:
    """Checks passwords in threads, a few at once, and limits how many a client may try."""

    def __init__(
        self, check: PasswordCheck, in_thread: Callable[[Callable[[], bool]], Deferred[bool]], now: Callable[[], float]
    ) -> None:
        """:param in_thread: calls a function in a thread. The result never comes at once.
        :param now: the time in seconds, which is never set back.
        """
        self._attempts = Attempts()
        self._check = check
        self._in_thread = in_thread
        self._now = now
        self._room = DeferredSemaphore(CHECKED)
        self._waiting = 0

    def wait(self, client: str) -> int:
        """Count an attempt; return the seconds to wait for the next one, or 0 if this one may be made."""
        if self._waiting >= CHECKED + MAX_WAITING:
            return 1
        return self._attempts.begin(client, self._now())

    def check(self, password: str, given: str, client: str) -> Deferred[bool]:
        """Find out whether the password is right. First ask :meth:`wait`."""
        self._waiting += 1
        found = self._room.run(self._in_thread, lambda: self._check.is_right(password, given))

        def checked(result: bool | Failure) -> bool | Failure:
            self._waiting -= 1
            if result is True:
                self._attempts.succeeded(client)
            return result

        return found.addBoth(checked)


class Passwords(Authenticator[PasswordWay]):
    """Lets clients in that know a password."""

    def __init__(self, sessions: Sessions, threads: PasswordThreads) -> None:
        #: What programs have sent by HTTP basic authentication, as digests, by the password that it fits.
        self._known: dict[str, bytes] = {}
        self._sessions = sessions
        self._threads = threads

    def recognize(self, visit: Visit, way: PasswordWay) -> Admission | None:
        admission = self._sessions.find(visit, way.password)
        if admission is not None or way.password not in self._known:
            return admission
        given = self._basic(visit)
        known = given is not None and self._known[way.password] == self._sessions.sealer.digest(way.password, given)
        return _BY_BASIC if known else None

    def body_size(self, visit: Visit, way: PasswordWay) -> int:
        return MAX_FORM if self._basic(visit) is None and may_be_form(visit) else 0

    async def verify(self, visit: Visit, way: PasswordWay, body: bytes) -> Admission | Response | Offer | None:
        by_basic = self._basic(visit)
        given = own_form(body).get("password") if by_basic is None else by_basic
        if given is None:
            return None
        client = visit.visitor.client
        wait = self._threads.wait(client)
        if wait:
            text = f"Too many attempts. Try again in {wait} s."
            lines = (b"Retry-After: %d" % wait,)
            return _offer(visit, way, "too many attempts", f"try again in {wait} s", text, status=429, lines=lines)
        if not await self._threads.check(way.password, given, client):
            text = "This password is wrong." if by_basic is None else ""
            return _offer(visit, way, "wrong password", "ask the owner for the current one", text)
        if by_basic is None:
            return self._sessions.begin(visit, way.password)
        self._known[way.password] = self._sessions.sealer.digest(way.password, given)
        return _BY_BASIC

    def offer(self, visit: Visit, way: PasswordWay) -> Offer:
        return _offer(visit, way, "password required", "send it by HTTP basic authentication, with any user")

    def _basic(self, visit: Visit) -> str | None:
        # Browsers add it to requests that pages of other sites cause.
        return None if visit.foreign else basic_password(visit.exchange.head)


def _offer(
    visit: Visit,
    way: PasswordWay,
    error: str,
    detail: str,
    problem: str = "",
    *,
    status: int = 401,
    lines: tuple[bytes, ...] = (),
) -> Offer:
    """Make the form for browsers and the challenge for programs.

    :param problem: for people: what happened to the last password.
    """
    host = visit.place.host
    return Offer(
        error,
        detail,
        b'Basic realm="Pico", charset="UTF-8"',
        title=f"{problem.rstrip('.')}: {host}" if problem else f"Password for {host}",
        html=password_form(host, problem, wrong=status == 401 and bool(problem), first=visit.ways[0] is way),
        status=status,
        lines=lines,
    )
