"""Password authentication. Browsers submit a form and get a cookie; programs send the password in a header.

The first credential that a request has is checked: the form, ``x-pico-password``, ``Authorization`` with the scheme
Basic or Bearer, or a header for API keys. The last two may be meant for the service, so they are removed only if they
hold the password that was checked.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from hmac import compare_digest
from typing import Final

import attrs
from twisted.internet.defer import Deferred, DeferredSemaphore
from twisted.python.failure import Failure

from pico.access.auth_methods import PasswordAuth
from pico.access.authenticators.base import Admission, Authenticator, Challenge, Visit
from pico.access.authenticators.password_check import Attempts, PasswordCheck
from pico.access.gate_responses import (
    MAX_FORM,
    api_key_passwords,
    basic_password,
    bearer_password,
    header_password,
    may_be_form,
    own_form,
)
from pico.access.page import password_form
from pico.access.sessions import Sessions
from pico.base.bounded import BoundedDict
from pico.base.names import PASSWORD_HEADER
from pico.net.http.responses import Response

#: The maximum numbers of password checks that run concurrently and that are queued.
CHECKED: Final = 2
MAX_WAITING: Final = 20

#: The maximum number of wrong guesses that are recognized without hashing.
_MAX_WRONG: Final = 1000


class TooManyAttempts(Exception):
    """A password was not checked, because its client or the whole program has reached a limit."""

    def __init__(self, seconds: int) -> None:
        super().__init__(f"try again in {seconds} s")
        self.seconds = seconds


@attrs.frozen
class _Check:
    """A guess that is being hashed, the clients that have made it, and the requests that wait for the result."""

    clients: set[str] = attrs.field(factory=set)
    waiting: list[Deferred[bool]] = attrs.field(factory=list)


class PasswordThreads:
    """Checks passwords in threads, a few at a time, and limits how many guesses a client can make.

    Programs send their password with every request, so a password that was right once is recognized without hashing.
    That cache is only read for clients within their limit, and every miss counts as an attempt.
    """

    def __init__(
        self, check: PasswordCheck, in_thread: Callable[[Callable[[], bool]], Deferred[bool]], now: Callable[[], float]
    ) -> None:
        """:param in_thread: calls a function in a thread. The result never comes at once.
        :param now: returns monotonic time, in seconds.
        """
        #: Each password has its own limit, so that an outdated key for one endpoint does not lock other endpoints.
        self._attempts: defaultdict[str, Attempts] = defaultdict(Attempts)
        self._check = check
        self._in_thread = in_thread
        self._now = now
        self._semaphore = DeferredSemaphore(CHECKED)
        #: The fingerprint of the right guess for each configured password.
        self._right: dict[str, bytes] = {}
        self._wrong: BoundedDict[tuple[str, bytes], None] = BoundedDict(_MAX_WRONG)
        self._running: dict[tuple[str, bytes], _Check] = {}

    async def is_right(self, password: str, given: str, client: str, *, once: bool = False) -> bool:
        """Return whether a client has given the right password. Simultaneous equal guesses count as one attempt.

        :param once: whether repeating a wrong guess is free. The client learns nothing new from a repetition.
        :raises TooManyAttempts: if the guess was not checked.
        """
        guess = self._check.fingerprint(given)
        now = self._now()
        attempts = self._attempts[password]
        running = self._running.get((password, guess))
        if running is None or client not in running.clients:
            wait = attempts.wait(client, now)
            if wait:
                raise TooManyAttempts(wait)
            if password in self._right:
                right = compare_digest(self._right[password], guess)
                if not right:
                    attempts.count(client, guess, now, once=once)
                return right
            if once and (password, guess) in self._wrong:
                attempts.count(client, guess, now, once=True)
                return False
            running = running or self._start(password, given, guess)
            running.clients.add(client)
            attempts.count(client, guess, now)
        result: Deferred[bool] = Deferred()
        running.waiting.append(result)
        return await result

    def _start(self, password: str, given: str, guess: bytes) -> _Check:
        if len(self._running) >= CHECKED + MAX_WAITING:
            raise TooManyAttempts(1)
        running = self._running[password, guess] = _Check()

        def checked(result: bool | Failure) -> None:
            del self._running[password, guess]
            if result is True:
                self._right[password] = guess
                for client in running.clients:
                    self._attempts[password].succeeded(client, guess)
            elif result is False:
                self._wrong.put((password, guess), None)
            for waiting in running.waiting:
                waiting.callback(result)

        self._semaphore.run(self._in_thread, lambda: self._check.is_right(password, given)).addBoth(checked)
        return running


class Passwords(Authenticator[PasswordAuth]):
    """Allows clients that know a password."""

    def __init__(self, sessions: Sessions, threads: PasswordThreads) -> None:
        self._sessions = sessions
        self._threads = threads

    def recognize(self, visit: Visit, auth_method: PasswordAuth) -> Admission | None:
        return self._sessions.find(visit, auth_method.password)

    def session_secrets(self, auth_method: PasswordAuth) -> Sequence[str]:
        return (auth_method.password,)

    def is_last_resort(self, visit: Visit) -> bool:
        head = visit.exchange.head
        if len(visit.auth_methods) < 2 or header_password(head) is not None:
            return False
        return bearer_password(head) is not None or bool(api_key_passwords(head))

    def body_size(self, visit: Visit, auth_method: PasswordAuth) -> int:
        return MAX_FORM if may_be_form(visit) else 0

    async def verify(
        self, visit: Visit, auth_method: PasswordAuth, body: bytes | None
    ) -> Admission | Response | Challenge | None:
        head = visit.exchange.head
        in_form = own_form(visit, body).get("password")
        in_bearer = bearer_password(head)
        keys = api_key_passwords(head)
        in_headers = {
            PASSWORD_HEADER: header_password(head),
            b"authorization": self._basic(visit) if in_bearer is None else in_bearer,
            **keys,
        }
        given = next((each for each in (in_form, *in_headers.values()) if each is not None), None)
        if given is None:
            return None
        # A page keeps sending its service's token after the visitor's session has ended, which must not lock the form.
        once = given in (in_bearer, *keys.values()) and bool(head.fields.value(b"sec-fetch-site"))
        try:
            right = await self._threads.is_right(auth_method.password, given, visit.visitor.client, once=once)
        except TooManyAttempts as error:
            text = f"Too many attempts. Try again in {error.seconds} s."
            lines = (b"Retry-After: %d" % error.seconds,)
            return _challenge(visit, auth_method, "too many attempts", str(error), text, status=429, lines=lines)
        if not right:
            text = "This password is wrong." if in_form is not None else ""
            return _challenge(visit, auth_method, "wrong password", "ask the owner for the current one", text)
        if in_form is not None:
            return self._sessions.begin(visit, auth_method.password)
        in_headers[b"authorization"] = in_bearer or basic_password(head)
        return Admission(removed=[name for name, value in in_headers.items() if value == given])

    def challenge(self, visit: Visit, auth_method: PasswordAuth) -> Challenge:
        return _challenge(
            visit, auth_method, "password required", "send it by HTTP basic authentication, with any user"
        )

    def _basic(self, visit: Visit) -> str | None:
        # Browsers add it to requests that pages of other sites cause.
        return None if visit.foreign else basic_password(visit.exchange.head)


def _challenge(
    visit: Visit,
    auth_method: PasswordAuth,
    error: str,
    detail: str,
    problem: str = "",
    *,
    status: int = 401,
    lines: tuple[bytes, ...] = (),
) -> Challenge:
    """Return a challenge with the password form for browsers and the Basic scheme for programs.

    :param problem: the message on the form that says why the last attempt failed.
    """
    host = visit.scope.host
    return Challenge(
        error,
        detail,
        b'Basic realm="Pico", charset="UTF-8"',
        title=f"{problem.rstrip('.')}: {host}" if problem else f"Password for {host}",
        html=password_form(
            host, problem, wrong=status == 401 and bool(problem), first=visit.auth_methods[0] is auth_method
        ),
        status=status,
        lines=lines,
    )
