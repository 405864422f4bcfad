"""The steps of a login, which redirect a browser through three hosts. This module does no I/O.

::

    shop.example.com/x             ask()      creates the login state, and a cookie that binds it to the browser
    example.com/_pico/login        begin()    adds the login to a cookie with the logins in progress
    id.example.com                            the provider authenticates the visitor
    example.com/_pico/callback     finish()   issues a ticket, after a consent page at the first visit
    shop.example.com/_pico/enter   enter()    exchanges the ticket for a session cookie
    shop.example.com/x             find()     reads the session from the cookie

Providers accept only a fixed callback URL, so one login host serves all hosts of the cluster. Login states and tickets
are sealed (encrypted and authenticated), so any node can continue a login and no node stores anything. Both contain the
URL to return to, so no query parameter can redirect the browser elsewhere.
"""

from __future__ import annotations

import json
import re
from base64 import urlsafe_b64encode
from collections.abc import Callable, Iterable, Iterator, Sequence
from hashlib import sha256
from typing import Final
from urllib.parse import urlsplit

import attrs
import msgspec

from pico.access.authenticators.login_accounts import Person
from pico.access.sealed import NONCE_SIZE, Scope, Sealer

#: The URL paths of the login steps.
LOGIN_PATH: Final = "/_pico/login"
CALLBACK_PATH: Final = "/_pico/callback"
ENTER_PATH: Final = "/_pico/enter"

#: The name of the session cookie, and the value that replaces the session after a logout.
SESSION_COOKIE: Final = "__Host-pico"
LOGGED_OUT: Final = "logged-out"

#: The names of the cookie that binds a login state to a browser, and of the login host's cookie.
VISIT_COOKIE: Final = "__Host-pico-visit"
LOGIN_COOKIE: Final = "__Host-pico-login"

#: The name of the login host's cookie that keeps the ID token for a logout, and its maximum length. Proxies limit the
#: size of a response's headers, so a larger token is not kept.
TOKEN_COOKIE: Final = "__Host-pico-id"
MAX_TOKEN_COOKIE: Final = 3000

#: The lifetimes in seconds of a login state, of a login in progress at the provider, and of a ticket.
STATE_LIFETIME: Final = 600.0
LOGIN_TIME: Final = 3600.0
TICKET_TIME: Final = 60.0

#: Seconds for which a browser remembers the hosts to which its user has consented.
KNOWN_TIME: Final = 180 * 86_400

#: The maximum number of one browser's concurrent logins (from several tabs), and of hosts with remembered consent.
MAX_LOGINS: Final = 5
MAX_KNOWN: Final = 50

#: The maximum length of a cookie's value. Browsers ignore cookies with more than 4096 characters.
MAX_COOKIE: Final = 3500

#: The maximum length of the URL to which a login returns, and of its copy in the provider's ``state``. Longer URLs are
#: shortened, and the visitor is told so.
MAX_URL: Final = 1000
MAX_CARRIED: Final = 200

#: The maximum total length of the group names that an endpoint's rules may ask about.
MAX_GROUPS: Final = 600

#: The same for the groups of one member of staff, which have to fit into a cookie. The rules may name any number.
MAX_STAFF_GROUPS: Final = 1600

_INCOMPLETE: Final = "This address is incomplete."
_TOO_LONG: Final = "This login took too long."
_OTHER_BROWSER: Final = "This login did not begin in this browser, or the browser keeps no cookies."

#: The message for a visitor whose URL is too long to return to after the login.
URL_NOT_KEPT: Final = "The address that you opened is too long to keep. After you have logged in, open it again."

_BINDING: Final = re.compile(r"[A-Za-z0-9_-]{22}")

RandomBytes = Callable[[int], bytes]


class LoginState(msgspec.Struct, frozen=True, array_like=True):
    """The state that a login carries from the endpoint that requires it to the login host and back.

    :ivar url: the URL to which the browser returns.
    :ivar binding: the hash of the browser's visit cookie at the endpoint's host.
    :ivar groups: the groups that the endpoint's access rules name.
    :ivar again: whether the provider should let the visitor choose an account.
    """

    tenant: str
    endpoint: str
    url: str
    binding: str
    ends: float
    groups: tuple[str, ...] = ()
    again: bool = False

    @property
    def host(self) -> str:
        return urlsplit(self.url).hostname or ""


class PendingLogin(msgspec.Struct, frozen=True, array_like=True):
    """A login in progress at the provider.

    :ivar verifier: the PKCE code verifier (RFC 7636), which only this browser's cookie holds. The challenge, the nonce
        and ``state`` are derived from it.
    """

    verifier: str
    note: LoginState

    @property
    def challenge(self) -> str:
        return _hash(self.verifier)

    @property
    def mark(self) -> str:
        """The first part of the OAuth ``state`` parameter, which identifies this login among the browser's logins."""
        return _hash("state " + self.verifier)

    @property
    def nonce(self) -> str:
        return _hash("nonce " + self.verifier)


class BrowserLogins(msgspec.Struct, frozen=True, array_like=True):
    """The content of a browser's cookie at the login host.

    :ivar known: a hash of the host and account for each consent that the browser's user has given.
    """

    pending: tuple[PendingLogin, ...] = ()
    known: tuple[str, ...] = ()


class Carried(msgspec.Struct, frozen=True, array_like=True):
    """The second part of the OAuth ``state`` parameter: the URL at which to restart a login that the cookie has lost.

    This is needed because tabs that log in at the same moment overwrite each other's cookies.

    :ivar shortened: whether the URL has lost its query string or its path.
    """

    url: str
    shortened: bool = False


class Ticket(msgspec.Struct, frozen=True, array_like=True):
    """A short-lived proof of a completed login, which the endpoint's host exchanges for a session.

    :ivar session_id: the ID of the session that the ticket starts. It is empty in the tickets of older nodes.
    """

    note: LoginState
    person: Person
    ends: float
    session_id: str = ""


class Session(msgspec.Struct, frozen=True, array_like=True):
    """A person's login session at one host.

    :ivar key: identifies the secret with which the session was sealed.
    """

    id: str
    person: Person
    began: float
    ends: float
    key: str


class KeptToken(msgspec.Struct, frozen=True, array_like=True):
    """The ID token of a browser's last login, which the provider wants to see at a logout."""

    id_token: str


class Logout(msgspec.Struct, frozen=True, array_like=True):
    """The state of a logout between leaving the endpoint's host and reaching the provider's logout page."""

    subject: str
    ends: float


@attrs.frozen
class Step:
    """A redirect to the next step of a login.

    :ivar cookies: the complete values of the ``Set-Cookie`` headers to send.
    """

    location: str
    cookies: Sequence[str] = ()


@attrs.frozen
class IdentityRequest:
    """The content of the consent page, which asks at the first visit whether a host may learn who the visitor is.

    :ivar groups: the visitor's groups that the host will learn about.
    :ivar yes: the URL that gives consent and continues the login.
    :ivar other: the URL that restarts the login with another account.
    """

    host: str
    email: str
    groups: Sequence[str]
    yes: str
    other: str
    cookies: Sequence[str]


class Refused(Exception):
    """A login cannot continue. The exception's text is shown to the visitor.

    :ivar again: a URL at which the login can be restarted; empty if unknown.
    :ivar at_once: whether to redirect to ``again`` without showing a page. This cannot loop, because the browser is
        known to keep cookies.
    :ivar other: a URL that restarts the login with another account; empty if that would not help.
    """

    def __init__(self, reason: str, again: str = "", *, at_once: bool = False, other: str = "") -> None:
        super().__init__(reason)
        self.again = again
        self.at_once = at_once
        self.other = other


class Flow:
    """Implements the steps of a login. All times are in seconds since the epoch."""

    def __init__(self, sealer: Sealer, url: str, session_time: float) -> None:
        """:param url: the URL of the login host, without a path.
        :param session_time: the lifetime of a session in seconds.
        """
        self._sealer = sealer
        self._session_time = session_time
        self._key = sealer.digest("key").hex()[:8]
        self._url = url

    @property
    def callback(self) -> str:
        """The redirect URI that must be registered at the provider."""
        return self._url + CALLBACK_PATH

    def ask(self, login_state: LoginState, cookie: str, now: float, random: RandomBytes) -> Step:
        """Begin a login: redirect the browser from the endpoint's host to the login host, and set a cookie with a
        random value that ties the login to this browser.

        :param login_state: the data that the login carries along, such as the URL to return to. The hash of the cookie
            (``binding``) and the expiry (``ends``) are filled in here.
        :param cookie: the value of that cookie if the browser already has it. It is reused so that several tabs can log
            in at once.
        """
        binding = cookie if _BINDING.fullmatch(cookie) else _text(random(16))
        login_state = msgspec.structs.replace(
            login_state,
            url=_short(login_state.url, MAX_URL),
            binding=_hash(binding),
            ends=round(now + STATE_LIFETIME),
            groups=tuple(few_groups(login_state.groups)),
        )
        return Step(self._state_url(login_state, random), [make_cookie(VISIT_COOKIE, binding, LOGIN_TIME)])

    def begin(self, text: str, cookie: str, now: float, random: RandomBytes) -> tuple[PendingLogin, str, str]:
        """Start a login at the provider.

        :param text: the sealed login state from the URL.
        :param cookie: the login host's cookie, which holds the browser's other logins in progress.
        :return: the new login, the OAuth ``state`` parameter, and the updated cookie.
        :raises Refused: the login state is invalid or has expired.
        """
        login_state = self._sealer.open_text("note", text, LoginState)
        if login_state is None:
            raise Refused(_INCOMPLETE)
        if now >= login_state.ends:
            raise Refused(_TOO_LONG, login_state.url)
        login = PendingLogin(_text(random(32)), msgspec.structs.replace(login_state, ends=round(now + LOGIN_TIME)))
        logins = self._logins(cookie)
        pending = [each for each in logins.pending if now < each.note.ends][1 - MAX_LOGINS :]
        carried = self._seal(
            "state", Carried(_short(login_state.url, MAX_CARRIED), len(login_state.url) > MAX_CARRIED), random
        )
        return login, f"{login.mark}.{carried}", self._cookie(BrowserLogins((*pending, login), logins.known), random)

    def find_login(self, state: str, cookie: str, now: float) -> PendingLogin:
        """Return the login in the browser's cookie that matches the ``state`` in the provider's callback.

        :raises Refused: this browser has no such login, or the login has expired.
        """
        mark, _, text = state.partition(".")
        for login in self._logins(cookie).pending:
            if login.mark == mark:
                if now >= login.note.ends:
                    raise Refused(_TOO_LONG, login.note.url)
                return login
        carried = self._sealer.open_text("state", text, Carried)
        if carried is not None and carried.shortened:
            raise Refused(f"{_OTHER_BROWSER} {URL_NOT_KEPT}", carried.url)
        raise Refused(_OTHER_BROWSER, carried.url if carried is not None else "", at_once=bool(cookie))

    def finish(
        self, login: PendingLogin, person: Person, cookie: str, now: float, random: RandomBytes
    ) -> Step | IdentityRequest:
        """Complete a login: redirect to the endpoint's host with a short-lived proof of the login (a ticket). If the
        person has not yet agreed to be identified to that host, return the consent page instead.

        :param cookie: the login host's cookie. The login is removed from it, so that it cannot be used twice.
        """
        login_state = login.note
        logins = self._logins(cookie)
        pending = tuple(each for each in logins.pending if each != login)
        changed = self._cookie(BrowserLogins(pending, logins.known), random)
        # Without an endpoint, it is a login of staff, and only the node learns who they are.
        if not login_state.endpoint or self._known(login_state, person) in logins.known:
            return attrs.evolve(self._admit(login_state, person, now, random), cookies=[changed])
        asked = Ticket(msgspec.structs.replace(login_state, groups=()), person, round(now + LOGIN_TIME))
        return IdentityRequest(
            login_state.host,
            person.label,
            [group for group, belongs in person.groups.items() if belongs],
            f"{self._url}{LOGIN_PATH}?yes={self._seal('question', asked, random)}",
            self.other_account_url(login_state, now, random),
            [changed],
        )

    def other_account_url(self, login_state: LoginState, now: float, random: RandomBytes) -> str:
        """Return the URL that begins a login again and lets the visitor choose an account."""
        return self._state_url(msgspec.structs.replace(login_state, again=True, ends=round(now + LOGIN_TIME)), random)

    def token_cookies(self, person: Person, id_token: str, random: RandomBytes) -> Sequence[str]:
        """Return the cookie that keeps an ID token for the logout, unless there is no token or it is too large."""
        text = self._seal("id token", KeptToken(id_token), random, person.subject)
        is_small_enough = id_token and len(text) <= MAX_TOKEN_COOKIE
        if not is_small_enough:
            return []
        return [make_cookie(TOKEN_COOKIE, text, self._session_time + LOGIN_TIME)]

    def logout_url(self, person: Person, now: float, random: RandomBytes) -> str:
        """Return the URL that continues a logout at the login host, the only host that receives the ID token."""
        text = self._seal("logout", Logout(person.subject, round(now + STATE_LIFETIME)), random)
        return f"{self.callback}?logout={text}"

    def find_token(self, text: str, cookie: str, now: float) -> str | None:
        """Return the ID token for a logout: empty if the browser has none, and ``None`` if the logout is not valid."""
        logout = self._sealer.open_text("logout", text, Logout)
        if logout is None or now >= logout.ends:
            return None
        kept = self._sealer.open_text("id token", cookie, KeptToken, logout.subject)
        return kept.id_token if kept is not None else ""

    def agree(self, text: str, cookie: str, now: float, random: RandomBytes) -> Step:
        """Record a visitor's consent to be identified to an endpoint's host, and redirect there with a short-lived
        proof of the login (a ticket).

        :param text: the sealed value from the consent page's link.
        :raises Refused: the value is invalid or has expired.
        """
        asked = self._sealer.open_text("question", text, Ticket)
        if asked is None:
            raise Refused(_INCOMPLETE)
        if now >= asked.ends:
            raise Refused(_TOO_LONG, asked.note.url)
        logins = self._logins(cookie)
        known = self._known(asked.note, asked.person)
        others = [each for each in logins.known if each != known][1 - MAX_KNOWN :]
        changed = self._cookie(BrowserLogins(logins.pending, (*others, known)), random)
        return attrs.evolve(self._admit(asked.note, asked.person, now, random), cookies=[changed])

    def enter(self, text: str, host: str, cookie: str, now: float, random: RandomBytes) -> Step:
        """Exchange a ticket for a session cookie, and redirect to the URL that the visitor first requested.

        :param text: the sealed ticket.
        :param host: the host that the browser is requesting.
        :param cookie: the browser's visit cookie, to which the ticket must be bound.
        :raises Refused: the ticket is invalid, has expired, or belongs to another browser.
        """
        ticket = self._sealer.open_text("ticket", text, Ticket, host)
        if ticket is None:
            raise Refused(_INCOMPLETE)
        login_state = ticket.note
        if now >= ticket.ends:
            raise Refused(_TOO_LONG, login_state.url)
        if _hash(cookie) != login_state.binding:
            raise Refused(_OTHER_BROWSER, login_state.url, at_once=bool(cookie))
        # A ticket always yields the same session, so using it again cannot undo a logout.
        session_id = ticket.session_id or _text(random(12))
        issued = ticket.ends - TICKET_TIME
        session = Session(session_id, ticket.person, min(round(now, 3), issued), issued + self._session_time, self._key)
        scope = Scope(login_state.tenant, login_state.endpoint, host)
        return Step(login_state.url, [self.session_cookie(session, scope, now, random)])

    def session_cookie(self, session: Session, scope: Scope, now: float, random: RandomBytes) -> str:
        """Return the ``Set-Cookie`` value for a session, sealed with the newest secret."""
        session = msgspec.structs.replace(session, key=self._key)
        text = self._seal("login", session, random, scope.tenant, scope.endpoint, scope.host)
        return make_cookie(SESSION_COOKIE, text, session.ends - now)

    def find(self, text: str, scope: Scope, now: float) -> Session | None:
        """Return the session in a cookie; ``None`` if it is not valid for this scope or has expired."""
        session = self._sealer.open_text("login", text, Session, scope.tenant, scope.endpoint, scope.host)
        return session if session is not None and now < session.ends else None

    def is_old(self, session: Session) -> bool:
        """Return whether a session was sealed with an older secret, and so should be sealed again."""
        return session.key != self._key

    def _admit(self, login_state: LoginState, person: Person, now: float, random: RandomBytes) -> Step:
        # The person has the groups already.
        admitted = Ticket(
            msgspec.structs.replace(login_state, groups=()), person, round(now + TICKET_TIME), _text(random(12))
        )
        ticket = self._seal("ticket", admitted, random, login_state.host)
        parts = urlsplit(login_state.url)
        return Step(f"{parts.scheme}://{parts.netloc}{ENTER_PATH}?ticket={ticket}")

    def _state_url(self, login_state: LoginState, random: RandomBytes) -> str:
        return f"{self._url}{LOGIN_PATH}?note={self._seal('note', login_state, random)}"

    def _logins(self, cookie: str) -> BrowserLogins:
        return self._sealer.open_text("logins", cookie, BrowserLogins) or BrowserLogins()

    def _cookie(self, logins: BrowserLogins, random: RandomBytes) -> str:
        text = self._seal("logins", logins, random)
        while len(text) > MAX_COOKIE:
            logins = BrowserLogins(logins.pending[1:], logins.known)
            text = self._seal("logins", logins, random)
        return make_cookie(LOGIN_COOKIE, text, KNOWN_TIME)

    def _known(self, login_state: LoginState, person: Person) -> str:
        # A different set of groups needs new consent.
        return _hash("\n".join([login_state.tenant, login_state.host, person.subject, *sorted(person.groups)]))[:11]

    def _seal(self, kind: str, content: msgspec.Struct, random: RandomBytes, *context: str) -> str:
        return self._sealer.seal_text(kind, content, random(NONCE_SIZE), *context)


def few_groups(groups: Iterable[str], limit: int = MAX_GROUPS) -> Iterator[str]:
    """Yield the leading group names whose JSON encodings together have at most ``limit`` characters."""
    size = 0
    for group in groups:
        size += len(json.dumps(group))
        if size <= limit:
            yield group


def make_cookie(name: str, value: str, lasts: float) -> str:
    """Return the ``Set-Cookie`` value for a host-only cookie that expires after ``lasts`` seconds."""
    return f"{name}={value}; Path=/; Max-Age={max(0, round(lasts))}; Secure; HttpOnly; SameSite=Lax"


def _hash(text: str) -> str:
    return _text(sha256(text.encode("utf-8", "replace")).digest())


def _text(data: bytes) -> str:
    return urlsafe_b64encode(data).decode("ascii").rstrip("=")


def _short(url: str, most: int) -> str:
    """Shorten a URL to at most ``most`` characters, by removing first its query string and then its path."""
    parts = urlsplit(url)
    shorter = (url, url.partition("?")[0], f"{parts.scheme}://{parts.netloc}/")
    return next((each for each in shorter if len(each) <= most), shorter[-1])
