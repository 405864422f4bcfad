"""The sessions of visitors who have given a password, followed a guest link or been approved by the owner."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from math import ceil
from typing import Final

from pico.access.authenticators.base import Admission, Visit
from pico.access.gate_responses import make_answer
from pico.access.page import PAGE_LINES, notice_page
from pico.access.sealed import LINK, SESSION, Scope, SealedAccess, Sealer
from pico.access.session_cookies import MAX_SESSIONS, make_nonce, session_id, session_texts
from pico.net.http.exchange import Exchange
from pico.net.http.responses import Response
from pico.wire.http1.events import RequestHead

#: Seconds for which a password session lasts.
SESSION_TIME: Final = 86_400

#: The longest time for which browsers keep a cookie, in seconds.
MAX_COOKIE_AGE: Final = 400 * 86_400.0

#: Shorter texts in a cookie are not sessions, but the keys of visitors who have waited for approval.
_MIN_SEALED: Final = 40


class Sessions:
    """Issues sessions, and finds them again in the cookies of requests.

    :ivar cookie: the name of the cookie.
    :ivar sealer: encrypts the sessions.
    """

    def __init__(
        self,
        cookie: str,
        sealer: Sealer,
        *,
        time_of_day: Callable[[], float],
        random_bytes: Callable[[int], bytes],
        links_ended: Callable[[Scope], float] = lambda scope: 0.0,
    ) -> None:
        """:param links_ended: returns when an endpoint's guest links were last revoked, in seconds since the epoch."""
        self.cookie = cookie
        self.sealer = sealer
        self._links_ended = links_ended
        self._random_bytes = random_bytes
        self._time_of_day = time_of_day

    def find(self, visit: Visit, secret: str) -> Admission | None:
        """Return the permission to forward a request if its cookie has a valid session for a secret, such as a
        password; otherwise return ``None``.
        """
        scope = visit.scope
        sealer = self.sealer
        grant = next((grant for _, grant in self._open(self.texts_of(visit), scope, secret)), None)
        if grant is None:
            return None

        def is_valid() -> bool:
            # A reload may have removed the key that the session was sealed with.
            if self.sealer is sealer:
                return self._is_valid(grant, scope)
            return self.find(visit, secret) is not None

        return Admission(is_valid=is_valid, is_session=True)

    def held(self, head: RequestHead, scope: Scope, secrets: Iterable[str]) -> dict[str, float]:
        """Return the ids of a request's valid sessions for any of the secrets, and when each session expires."""
        texts = session_texts(head, self.cookie)
        return {session_id(text): grant.ends for secret in secrets for text, grant in self._open(texts, scope, secret)}

    def texts_of(self, visit: Visit) -> Sequence[str]:
        """Return the session strings in a request's cookie, or none if the request may be a cross-site forgery."""
        return () if visit.foreign else session_texts(visit.exchange.head, self.cookie)

    def begin(self, visit: Visit, secret: str, lasts: float = SESSION_TIME, *, revocable: bool = False) -> Response:
        """Give a browser a session, and redirect it to the page that it has asked for.

        :param secret: what the visitor has proven to know. The session is valid only for this secret.
        :param revocable: whether revoking the endpoint's links also ends the session.
        """
        now = round(self._time_of_day(), 3)
        return self._enter(SealedAccess(now, now + lasts, revocable), visit.scope, secret, visit.exchange.head)

    def follow_link(self, exchange: Exchange, link: bytes, scope: Scope, secrets: Iterable[str]) -> Response:
        """Give a browser a session cookie in exchange for the guest link that it has followed.

        :param secrets: the secrets to which an acceptable link may be bound, see :func:`pico.access.links.link_secret`.
        """
        for secret in secrets:
            grant = self.sealer.open(LINK, link.decode("latin-1"), scope, secret, self._time_of_day())
            if grant is not None and self._is_valid(grant, scope):
                return self._enter(grant, scope, secret, exchange.head)
        page = notice_page(scope.host, "This link has expired", "Ask the person who sent it for a new one.")
        return make_answer(exchange, 403, "link expired", "ask the person who sent it for a new one", page)

    def _open(self, texts: Sequence[str], scope: Scope, secret: str) -> Iterator[tuple[str, SealedAccess]]:
        for text in texts:
            grant = self.sealer.open(SESSION, text, scope, secret, self._time_of_day())
            if grant is not None and self._is_valid(grant, scope):
                yield text, grant

    def _is_valid(self, grant: SealedAccess, scope: Scope) -> bool:
        return self._time_of_day() < grant.ends and not (grant.by_link and grant.began <= self._links_ended(scope))

    def _enter(self, grant: SealedAccess, scope: Scope, secret: str, head: RequestHead) -> Response:
        sealed = self.sealer.seal(SESSION, grant, scope, secret, make_nonce(self._time_of_day(), self._random_bytes))
        return self.remember(sealed, head, grant.ends - self._time_of_day())

    def remember(self, text: str, head: RequestHead, lasts: float) -> Response:
        """Return a 303 redirect to the request's own URL that adds ``text``, such as an encrypted session, to the
        browser's session cookie. The newest sessions that the cookie already has are kept.

        :param lasts: seconds for which the browser has to keep the text.
        """
        others = [each for each in session_texts(head, self.cookie) if len(each) >= _MIN_SEALED][: MAX_SESSIONS - 1]
        # Each session carries its own expiry, and the other sessions may outlast this one.
        value = ".".join([text, *others])
        age = MAX_COOKIE_AGE if others else lasts
        cookie = f"{self.cookie}={value}; Path=/; Max-Age={ceil(age)}; Secure; HttpOnly; SameSite=Lax"
        # Browsers take what follows two slashes for a host.
        location = b"/" + head.path.lstrip(b"/\\")
        lines = (b"Location: " + location, b"Set-Cookie: " + cookie.encode("ascii"), *PAGE_LINES[2:4])
        return Response(303, b"", lines)
