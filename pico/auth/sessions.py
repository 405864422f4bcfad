"""Cookies that let browsers in for a while, and the links that give them."""

from __future__ import annotations

from collections.abc import Callable
from math import ceil
from typing import Final

from pico.access.page import PAGE_LINES, notice_page
from pico.access.sealed import LINK, NONCE_SIZE, SESSION, Grant, Place, Sealer
from pico.auth.authenticator import Admission, Visit
from pico.auth.gate_responses import cookies_in, make_answer
from pico.net.http.exchange import Exchange
from pico.net.http.responses import Response

#: Seconds for which a browser is let in.
SESSION_TIME: Final = 86_400


class Sessions:
    """Gives cookies, and finds them again.

    :ivar cookie: its name.
    :ivar sealer: of their content.
    """

    def __init__(
        self,
        cookie: str,
        sealer: Sealer,
        *,
        time_of_day: Callable[[], float],
        random_bytes: Callable[[int], bytes],
        links_ended: Callable[[Place], float] = lambda place: 0.0,
    ) -> None:
        """:param links_ended: returns when the last links to an endpoint were ended, in seconds since the epoch."""
        self.cookie = cookie
        self.sealer = sealer
        self._links_ended = links_ended
        self._random_bytes = random_bytes
        self._time_of_day = time_of_day

    def find(self, visit: Visit, secret: str) -> Admission | None:
        """Let a browser in that has a cookie for a secret; an empty one stands for a link."""
        text = self.text_of(visit)
        if not text:
            return None
        place, sealer = visit.place, self.sealer
        grant = sealer.open(SESSION, text, place, secret, self._time_of_day())
        if grant is None or not self._is_valid(grant, place):
            return None

        def is_valid() -> bool:
            # A reload may have removed the key that it was sealed with.
            return self._is_valid(grant, place) if self.sealer is sealer else self.find(visit, secret) is not None

        return Admission(is_valid=is_valid)

    def text_of(self, visit: Visit) -> str:
        """Return what is in the cookie of a browser; empty without one that counts."""
        return next(iter(cookies_in(visit.exchange.head, self.cookie)), "") if not visit.foreign else ""

    def begin(self, visit: Visit, secret: str, lasts: float = SESSION_TIME, *, revocable: bool = False) -> Response:
        """Give a browser a cookie, and let it load the page that it has asked for.

        :param secret: which the visitor has given; other ones need another cookie.
        :param revocable: whether the session ends when the links do.
        """
        now = round(self._time_of_day(), 3)
        return self._enter(Grant(now, now + lasts, revocable), visit.place, secret, visit.exchange.head.path)

    def follow_link(self, exchange: Exchange, link: bytes, place: Place) -> Response:
        """Give a browser a cookie for the link that it has followed."""
        grant = self.sealer.open(LINK, link.decode("latin-1"), place, "", self._time_of_day())
        if grant is None or not self._is_valid(grant, place):
            page = notice_page(place.host, "This link has expired", "Ask the person who sent it for a new one.")
            return make_answer(exchange, 403, "link expired", "ask the person who sent it for a new one", page)
        return self._enter(grant, place, "", exchange.head.path)

    def _is_valid(self, grant: Grant, place: Place) -> bool:
        return self._time_of_day() < grant.ends and not (grant.by_link and grant.began <= self._links_ended(place))

    def _enter(self, grant: Grant, place: Place, secret: str, target: bytes) -> Response:
        sealed = self.sealer.seal(SESSION, grant, place, secret, self._random_bytes(NONCE_SIZE))
        lasts = grant.ends - self._time_of_day()
        return self.remember(sealed, target, lasts)

    def remember(self, text: str, target: bytes, lasts: float) -> Response:
        """Let a browser keep a text, and load a page.

        :param lasts: seconds for which it keeps the text.
        """
        cookie = f"{self.cookie}={text}; Path=/; Max-Age={ceil(lasts)}; Secure; HttpOnly; SameSite=Lax"
        # Browsers take what follows two slashes for a host.
        location = b"/" + target.lstrip(b"/\\")
        lines = (b"Location: " + location, b"Set-Cookie: " + cookie.encode("ascii"), *PAGE_LINES[2:4])
        return Response(303, b"", lines)
