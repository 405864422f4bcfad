"""The steps of a login, and what must not lead through them."""

from __future__ import annotations

from itertools import count
from urllib.parse import parse_qs, urlsplit

from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from pico.access.authenticators.login_accounts import Person
from pico.access.sealed import Scope, Sealer
from pico.node.login.flow import (
    LOGIN_COOKIE,
    LOGIN_TIME,
    MAX_LOGINS,
    SESSION_COOKIE,
    STATE_LIFETIME,
    TICKET_TIME,
    VISIT_COOKIE,
    Flow,
    IdentityRequest,
    LoginState,
    Refused,
    Step,
)

NOW = 1_800_000_000.0
DAY = 86_400.0

ADA = Person("ada@example.com", "1", {"shop": True})
SHOP = Scope("", "shop", "shop.example.com")
VISIT = LoginState("", "shop", "https://shop.example.com/x?y=1", "", 0, ("shop",))


class Browser:
    """Follows the steps, and keeps cookies for each host."""

    def __init__(self, flow: Flow) -> None:
        self.flow = flow
        self.now = NOW
        self.cookies: dict[str, str] = {}
        self._random = count(1)

    def random(self, size: int) -> bytes:
        return next(self._random).to_bytes(size, "big")

    def keep(self, *cookies: str) -> None:
        for cookie in cookies:
            name, _, rest = cookie.partition("=")
            self.cookies[name] = rest.partition(";")[0]

    def cookie(self, name: str) -> str:
        return self.cookies.get(name, "")

    def ask(self, visit: LoginState = VISIT) -> str:
        """Return the note."""
        step = self.flow.ask(visit, self.cookie(VISIT_COOKIE), self.now, self.random)
        self.keep(*step.cookies)
        return argument(step.location, "note")

    def begin(self, note: str) -> str:
        """Return the provider's state."""
        _, state, cookie = self.flow.begin(note, self.cookie(LOGIN_COOKIE), self.now, self.random)
        self.keep(cookie)
        return state

    def finish(self, state: str, person: Person = ADA) -> Step | IdentityRequest:
        cookie = self.cookie(LOGIN_COOKIE)
        login = self.flow.find_login(state, cookie, self.now)
        found = self.flow.finish(login, person, cookie, self.now, self.random)
        self.keep(*found.cookies)
        return found

    def agree(self, question: Step | IdentityRequest) -> str:
        """Return the ticket."""
        assert isinstance(question, IdentityRequest), question
        text = argument(question.yes, "yes")
        step = self.flow.agree(text, self.cookie(LOGIN_COOKIE), self.now, self.random)
        self.keep(*step.cookies)
        return argument(step.location, "ticket")

    def enter(self, ticket: str, host: str = "shop.example.com") -> str:
        """Return the URL that the browser loads then."""
        step = self.flow.enter(ticket, host, self.cookie(VISIT_COOKIE), self.now, self.random)
        self.keep(*step.cookies)
        return step.location

    def log_in(self, visit: LoginState = VISIT) -> str:
        return self.enter(self.agree(self.finish(self.begin(self.ask(visit)))), visit.host)


def argument(url: str, name: str) -> str:
    return parse_qs(urlsplit(url).query)[name][0]


def make_flow(*secrets: bytes) -> Flow:
    return Flow(Sealer(*secrets or (b"s" * 32,)), "https://example.com", DAY)


class FlowTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.flow = make_flow()
        self.browser = Browser(self.flow)

    def assert_refused(self, reason: str, function: object, *args: object) -> Refused:
        assert callable(function)
        refused = self.assertRaises(Refused, function, *args)
        self.assertIn(reason, str(refused))
        return refused

    def test_browser_returns_to_its_page_with_a_session(self) -> None:
        self.assertEqual(self.browser.log_in(), "https://shop.example.com/x?y=1")
        session = self.flow.find(self.browser.cookie(SESSION_COOKIE), SHOP, NOW)
        assert session is not None
        self.assertEqual((session.person, session.began, session.ends), (ADA, NOW, NOW + DAY))

    def test_every_node_continues_what_another_one_began(self) -> None:
        note = self.browser.ask()
        self.browser.flow = make_flow()
        state = self.browser.begin(note)
        self.browser.flow = make_flow()
        question = self.browser.finish(state)
        self.browser.flow = make_flow()
        ticket = self.browser.agree(question)
        self.browser.flow = make_flow()
        self.browser.enter(ticket)
        self.assertIsNotNone(make_flow().find(self.browser.cookie(SESSION_COOKIE), SHOP, NOW))

    def test_rotation_of_the_secret_ends_neither_sessions_nor_logins(self) -> None:
        old, new = b"o" * 32, b"n" * 32
        self.browser.flow = make_flow(old)
        self.browser.log_in()
        note = self.browser.ask()
        # The new secret is accepted first, then used, and then the only one.
        for flow in (make_flow(old, new), make_flow(new, old)):
            self.browser.flow = flow
            session = flow.find(self.browser.cookie(SESSION_COOKIE), SHOP, NOW)
            assert session is not None
        self.assertTrue(flow.is_old(session))
        self.browser.keep(flow.session_cookie(session, SHOP, NOW, self.browser.random))
        renewed = make_flow(new).find(self.browser.cookie(SESSION_COOKIE), SHOP, NOW)
        assert renewed is not None
        self.assertEqual((renewed.id, renewed.ends), (session.id, session.ends))
        self.assertFalse(make_flow(new).is_old(renewed))
        self.assertIsInstance(self.browser.finish(self.browser.begin(note)), Step)

    def test_cookies_are_only_for_their_host_and_not_for_scripts(self) -> None:
        step = self.flow.ask(VISIT, "", NOW, self.browser.random)
        for cookie in step.cookies:
            self.assertTrue(cookie.startswith("__Host-"))
            self.assertIn("; Path=/; ", cookie)
            self.assertTrue(cookie.endswith("; Secure; HttpOnly; SameSite=Lax"))
            self.assertNotIn("Domain", cookie)

    def test_session_is_for_one_tenant_endpoint_and_host(self) -> None:
        self.browser.log_in()
        text = self.browser.cookie(SESSION_COOKIE)
        for scope in (
            Scope("t", "shop", "shop.example.com"),
            Scope("", "blog", "shop.example.com"),
            Scope("", "shop", "blog.example.com"),
        ):
            self.assertIsNone(self.flow.find(text, scope, NOW))
        self.assertIsNone(self.flow.find(text, SHOP, NOW + DAY))
        self.assertIsNone(make_flow(b"x" * 32).find(text, SHOP, NOW))

    def test_each_login_begins_a_new_session(self) -> None:
        found = []
        for _ in range(2):
            self.browser.log_in() if not found else self.browser.enter(
                argument(self.browser.finish(self.browser.begin(self.browser.ask())).location, "ticket")
            )
            session = self.flow.find(self.browser.cookie(SESSION_COOKIE), SHOP, NOW)
            assert session is not None
            found.append(session.id)
        self.assertEqual(len(set(found)), 2)

    def test_ticket_is_of_no_use_in_another_browser(self) -> None:
        ticket = self.browser.agree(self.browser.finish(self.browser.begin(self.browser.ask())))
        other = Browser(self.flow)
        refused = self.assert_refused("did not begin in this browser", other.enter, ticket)
        # Without any cookie, the browser would go round without end.
        self.assertFalse(refused.at_once)
        other.keep(f"{VISIT_COOKIE}={'x' * 22}")
        self.assertTrue(self.assert_refused("did not begin in this browser", other.enter, ticket).at_once)

    def test_ticket_is_of_no_use_at_another_host(self) -> None:
        ticket = self.browser.agree(self.browser.finish(self.browser.begin(self.browser.ask())))
        self.assert_refused("incomplete", self.browser.enter, ticket, "evil.example.com")

    def test_ticket_lasts_a_minute(self) -> None:
        ticket = self.browser.agree(self.browser.finish(self.browser.begin(self.browser.ask())))
        self.browser.now += TICKET_TIME
        self.assertEqual(self.assert_refused("too long", self.browser.enter, ticket).again, VISIT.url)

    def test_one_kind_of_text_is_no_other(self) -> None:
        note = self.browser.ask()
        question = self.browser.finish(self.browser.begin(note))
        self.assert_refused("incomplete", self.browser.enter, note)
        self.assert_refused("incomplete", self.browser.begin, argument(question.yes, "yes"))
        self.assertIsNone(self.flow.find(self.browser.agree(question), SHOP, NOW))

    def test_provider_answer_counts_only_in_the_browser_that_asked(self) -> None:
        state = self.browser.begin(self.browser.ask())
        refused = self.assert_refused("did not begin in this browser", Browser(self.flow).finish, state)
        self.assertEqual((refused.again, refused.at_once), (VISIT.url, False))
        self.assertEqual(self.assert_refused("did not begin", self.browser.finish, "forged.x").again, "")

    def test_login_is_over_once_it_has_succeeded(self) -> None:
        state = self.browser.begin(self.browser.ask())
        self.browser.finish(state)
        self.assert_refused("did not begin", self.browser.finish, state)

    def test_first_visit_of_each_host_asks_what_it_may_learn(self) -> None:
        self.browser.log_in()
        self.assertIsInstance(self.browser.finish(self.browser.begin(self.browser.ask())), Step)
        blog = replace(VISIT, endpoint="blog", url="https://blog.example.com/")
        question = self.browser.finish(self.browser.begin(self.browser.ask(blog)))
        assert isinstance(question, IdentityRequest)
        self.assertEqual((question.host, question.email), ("blog.example.com", "ada@example.com"))
        # Another account is asked, too, and can be chosen at the provider.
        grace = Person("grace@example.com", "2")
        self.assertIsInstance(self.browser.finish(self.browser.begin(self.browser.ask()), grace), IdentityRequest)
        login, _, _ = self.flow.begin(argument(question.other, "note"), "", NOW, self.browser.random)
        self.assertTrue(login.note.again)

    def test_several_tabs_log_in_at_once(self) -> None:
        states = [self.browser.begin(self.browser.ask()) for _ in range(MAX_LOGINS)]
        for state in states:
            self.browser.finish(state)
        states = [self.browser.begin(self.browser.ask()) for _ in range(MAX_LOGINS + 1)]
        # The oldest begins again.
        self.assertTrue(self.assert_refused("did not begin", self.browser.finish, states[0]).at_once)
        for state in states[1:]:
            self.browser.finish(state)

    def test_cookies_and_urls_stay_short(self) -> None:
        for url, returned in [
            ("https://shop.example.com/x?" + "y" * 900, "https://shop.example.com/x?" + "y" * 900),
            ("https://shop.example.com/x?" + "y" * 9000, "https://shop.example.com/x"),
            ("https://shop.example.com/" + "x" * 9000, "https://shop.example.com/"),
        ]:
            browser = Browser(self.flow)
            for _ in range(MAX_LOGINS):
                state = browser.begin(browser.ask(replace(VISIT, url=url)))
                self.assertLess(len(browser.cookie(LOGIN_COOKIE)), 3600)
                self.assertLess(len(state), 450)
            self.assertEqual(browser.enter(browser.agree(browser.finish(state))), returned)

    def test_largest_note_still_ends_in_a_session(self) -> None:
        groups = tuple(f"Gruppe-ä{number}" for number in range(1000))
        person = Person(f"{'e' * 190}@{'d' * 190}", "s" * 255)
        ask = replace(VISIT, url="https://shop.example.com/" + "x" * 970, groups=groups)
        login = self.flow.find_login(
            self.browser.begin(self.browser.ask(ask)), self.browser.cookie(LOGIN_COOKIE), self.browser.now
        )
        self.assertGreater(len(login.note.groups), 10)
        person = replace(person, groups=dict.fromkeys(login.note.groups, True))
        question = self.flow.finish(login, person, self.browser.cookie(LOGIN_COOKIE), NOW, self.browser.random)
        self.assertEqual(self.browser.enter(self.browser.agree(question)), ask.url)
        self.assertLess(len(self.browser.cookie(SESSION_COOKIE)), 4000)
        self.assertIsNotNone(self.flow.find(self.browser.cookie(SESSION_COOKIE), SHOP, NOW))

    def test_steps_that_take_too_long_say_where_to_begin_again(self) -> None:
        note = self.browser.ask()
        self.browser.now += STATE_LIFETIME
        self.assertEqual(self.assert_refused("too long", self.browser.begin, note).again, VISIT.url)
        state = self.browser.begin(self.browser.ask())
        self.browser.now += LOGIN_TIME
        self.assertEqual(self.assert_refused("too long", self.browser.finish, state).again, VISIT.url)

    def test_state_nonce_and_challenge_do_not_tell_the_verifier(self) -> None:
        login, state, _ = self.flow.begin(self.browser.ask(), "", NOW, self.browser.random)
        texts = [login.verifier, login.mark, login.nonce, login.challenge]
        self.assertEqual(len(set(texts)), 4)
        self.assertNotIn(login.verifier, state)
