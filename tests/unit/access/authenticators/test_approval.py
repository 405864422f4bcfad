"""Visitors ask the owner to let them in."""

from __future__ import annotations

from pico.access.authenticators.approval_requests import WAIT
from pico.access.sessions import MAX_COOKIE_AGE, SESSION_TIME
from pico.config.access import AccessRule
from tests.unit.access.gates import BROWSER, START, GateCase, cookie_in, status


class RingTests(GateCase):
    def setUp(self) -> None:
        self.make(AccessRule(ask=True, origin="a.yaml:1"))

    def ring(self, **fields: str) -> bytes:
        return self.fill_in("/a?b=c", **{"name": "Grace", **fields})

    def reply(self, text: str) -> None:
        self.door.replies[str(self.door.rings[-1].number)] = text, START + self.door.clock.seconds()

    def test_page_waits_until_the_owner_lets_the_visitor_in(self) -> None:
        for reply, lasts in (("yes", SESSION_TIME), ("always", MAX_COOKIE_AGE)):
            self.setUp()
            self.assertIn(b"Request access", self.ask("GET /a?b=c", *BROWSER))
            answer = self.ring()
            self.assertIn(b"Location: /a?b=c\r\n", answer)
            cookie = cookie_in(answer)
            self.assertIn(b"%d: waiting to be let in" % self.door.rings[0].number, self.ask("GET /", *BROWSER, cookie))
            self.assertEqual([status(self.ask(f"{method} /", cookie)) for method in ("HEAD", "GET")], [202, 401])
            self.reply(reply)
            entered = self.ask("GET /", *BROWSER, cookie)
            self.assertIn(b"Max-Age=%d;" % lasts, entered)
            self.assertEqual(status(self.ask("GET /", cookie_in(entered))), 200)
            self.door.links_ended = START + self.door.clock.seconds()
            self.assertEqual(status(self.ask("GET /", cookie_in(entered))), 401)

    def test_visitor_learns_that_the_owner_said_no_or_nothing(self) -> None:
        cookie = cookie_in(self.ring())
        self.reply("no")
        self.assertIn(b"You were not let in", self.ask("GET /", *BROWSER, cookie))
        self.door.clock.advance(WAIT)
        cookie = cookie_in(self.ring())
        self.door.clock.advance(WAIT)
        self.assertIn(b"<h1>No answer", self.ask("GET /", *BROWSER, cookie))
        self.assertEqual(len(self.door.rings), 2)

    def test_only_the_form_rings_and_once(self) -> None:
        for answer in (self.ask("GET /?name=Grace&pico-access=1", *BROWSER), self.ring(name="\0"), self.ask("GET /")):
            self.assertEqual(status(answer), 401)
        self.assertEqual(self.door.rings, [])
        self.assertEqual([status(self.ring()), status(self.ring())], [303, 429])
        self.assertEqual(len(self.door.rings), 1)
