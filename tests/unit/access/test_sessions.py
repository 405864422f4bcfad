"""What a visitor keeps: the cookie that a password or a link has given."""

from __future__ import annotations

import re

from pico.access.authenticators.base import Visitor
from pico.access.links import link_secret
from pico.access.page import MARK
from pico.access.sealed import LINK, Scope, SealedAccess
from pico.access.sessions import SESSION_TIME
from pico.config.access import AccessRule
from tests.unit.access.gates import ALLOWED, BROWSER, COOKIE, FORM, SEALER, SHOP, START, GateCase, status


class SessionTests(GateCase):
    def test_session_is_valid_only_for_its_password_host_and_time(self) -> None:
        cookie = self.log_in()
        self.assertEqual(status(self.ask("GET /other/x", cookie)), 401)
        self.door.visitor = Visitor("192.0.2.1", "blog.example.com", True)
        self.assertEqual(status(self.ask("GET /", cookie)), 401)
        self.door.visitor = Visitor("192.0.2.9", "shop.example.com", True)
        self.assertEqual(status(self.ask("GET /", cookie)), 200)
        self.door.clock.advance(SESSION_TIME)
        self.assertEqual(status(self.ask("GET /", cookie)), 401)

    def test_session_of_another_endpoint_or_tenant_is_worth_nothing(self) -> None:
        grant = SealedAccess(START, START + 1000)
        for tenant, endpoint, expected in (("acme", "shop", 200), ("acme", "blog", 401), ("other", "shop", 401)):
            scope = Scope(tenant, endpoint, "shop.example.com")
            sealed = SEALER.seal("session", grant, scope, "otter", b"n" * 12)
            answer = self.ask("GET /", f"Cookie: a=b; {COOKIE}={sealed}".encode())
            self.assertEqual(status(answer), expected, (tenant, endpoint))

    def test_each_login_makes_a_new_session(self) -> None:
        self.assertNotEqual(self.log_in(), self.log_in())

    def test_pages_of_other_hosts_cannot_use_the_session(self) -> None:
        cookie = self.log_in()
        cases = [
            (b"same-site", b"no-cors", 401),
            (b"cross-site", b"no-cors", 401),
            (b"same-site", b"cors", 401),
            (b"cross-site", b"navigate", 200),
            (b"same-origin", b"no-cors", 200),
        ]
        for site, mode, expected in cases:
            answer = self.ask("GET /", cookie, b"Sec-Fetch-Site: " + site, b"Sec-Fetch-Mode: " + mode)
            self.assertEqual(status(answer), expected, (site, mode))
        script = (cookie, b"Sec-Fetch-Site: same-site", b"Sec-Fetch-Mode: cors")
        for origin, expected in ((ALLOWED, 200), (b"https://evil.example.com", 401)):
            self.assertEqual(status(self.ask("POST /", *script, b"Origin: " + origin)), expected)
        form = (cookie, b"Sec-Fetch-Mode: navigate", FORM)
        for site, expected in ((b"same-site", 401), (b"same-origin", 200)):
            self.assertEqual(status(self.ask("POST /", *form, b"Sec-Fetch-Site: " + site, body=b"a=b")), expected)

    def test_pages_of_other_hosts_cannot_try_passwords(self) -> None:
        form = (b"Sec-Fetch-Site: same-site", FORM)
        answer = self.ask("POST /", *form, body=f"{MARK}=1&password=otter".encode())
        self.assertEqual((status(answer), self.door.threads.calls), (401, 0))

    def test_pages_of_other_hosts_cannot_open_websockets(self) -> None:
        upgrade = (self.log_in(), b"Connection: Upgrade", b"Upgrade: websocket")
        self.assertEqual(status(self.ask("GET /", *upgrade, b"Origin: https://evil.example.com")), 403)
        switched = b"HTTP/1.1 101 Switching\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
        for origin in (b"https://shop.example.com", ALLOWED):
            answer = self.ask("GET /", *upgrade, b"Origin: " + origin, answer=switched)
            self.assertEqual(status(answer), 101)

    def test_websockets_and_long_responses_end_with_their_session(self) -> None:
        cookie = self.log_in()
        self.door.clock.advance(SESSION_TIME - 20)
        clients = []
        for lines, answer in (
            (
                (b"Connection: Upgrade", b"Upgrade: websocket"),
                b"101 Switching\r\nConnection: Upgrade\r\nUpgrade: websocket",
            ),
            ((), b"200 OK\r\nContent-Type: text/event-stream"),
        ):
            clients.append(self.send("GET /", cookie, *lines))
            self.door.say(self.door.services[0].peers[-1], b"HTTP/1.1 " + answer + b"\r\n\r\n")
        waiting = self.send("GET /", cookie)
        clients.append(self.send("POST /", cookie, b"Transfer-Encoding: chunked"))
        for seconds, ended in ((10, False), (16, True)):
            self.door.advance(seconds)
            self.assertEqual([client.over for client in clients], [ended] * 3)
        # It may still be the answer to what the visitor has sent in time.
        self.assertFalse(waiting.over)

    def test_shared_caches_get_nothing_that_a_password_has_opened(self) -> None:
        cookie = self.log_in()
        cases = [
            (b"Cache-Control: public, max-age=60", b"Cache-Control: max-age=60, private"),
            (b"Cache-Control: s-maxage=9,no-cache", b"Cache-Control: no-cache, private"),
            (b"Cache-Control: no-store", b"Cache-Control: no-store"),
            (b"X-A: b\r\nCDN-Cache-Control: max-age=9", b"Cache-Control: private"),
            (b"Cloudflare-CDN-Cache-Control: max-age=9", b"Cache-Control: private"),
        ]
        for sent, expected in cases:
            response = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n" + sent + b"\r\n\r\nok"
            found = self.ask("GET /", cookie, answer=response)
            self.assertIn(expected + b"\r\n", found)
            self.assertNotIn(b"CDN", found)
            self.assertIn(sent, self.ask("GET /open", cookie, answer=response))


class LinkTests(GateCase):
    def link(self, host: str = "shop.example.com", ends: int = 100, path: str = "") -> str:
        grant = SealedAccess(START, START + ends, by_link=True)
        return SEALER.seal(LINK, grant, Scope("acme", "shop", host), link_secret(path), b"n" * 12)

    def follow(self, path: str) -> bytes:
        answer = self.ask(f"GET {path}", *BROWSER)
        self.assertEqual(status(answer), 303, answer)
        found = re.search(rb"Location: ([^\r]*)\r\nSet-Cookie: ([^;]+);.*Max-Age=(\d+)", answer)
        assert found is not None
        self.location, self.lasts = found[1].decode(), int(found[3])
        return b"Cookie: " + found[2]

    def test_link_stands_in_for_the_catch_all_rule_until_it_ends(self) -> None:
        cookie = self.follow(f"/a?pico-key={self.link()}")
        self.assertEqual((self.location, self.lasts), ("/a", 100))
        for path, expected in (("/", 200), ("/other/x", 401), ("/closed", 403)):
            self.assertEqual(status(self.ask(f"GET {path}", cookie)), expected)
        self.door.clock.advance(100)
        self.assertEqual(status(self.ask("GET /", cookie)), 401)

    def test_link_with_a_path_stands_in_for_that_rule_only(self) -> None:
        cookie = self.follow(f"/?pico-key={self.link(path='/other/*')}")
        self.assertEqual([status(self.ask(f"GET {path}", cookie)) for path in ("/", "/other/x")], [401, 200])

    def test_link_stands_in_for_the_only_rule_that_asks(self) -> None:
        self.make(AccessRule(password="heron", path=("/other/*",)), AccessRule(allow=("everyone",)))
        self.assertEqual(status(self.ask("GET /other/x", self.follow(f"/?pico-key={self.link()}"))), 200)
        self.assertEqual(status(self.ask(f"GET /?pico-key={self.link(path='/*')}")), 403)

    def test_path_that_several_rules_have_names_none_of_them(self) -> None:
        writers = AccessRule(password="heron", path=("/docs/*",), method=("POST",))
        self.make(writers, AccessRule(password="crane", path=("/docs/*",)), AccessRule(password="otter"))
        self.assertEqual(status(self.ask(f"GET /?pico-key={self.link(path='/docs/*')}")), 403)

    def test_link_keeps_the_other_parameters(self) -> None:
        for before, after in (
            ("/open?a=b&KEY&c=d", "/open?a=b&c=d"),
            ("/?KEY&a=b", "/?a=b"),
            ("//x?KEY", "/x"),
            ("/a&b?KEY", "/a&b"),
        ):
            self.follow(before.replace("KEY", f"pico-key={self.link()}"))
            self.assertEqual(self.location, after)

    def test_service_never_gets_what_is_in_a_link(self) -> None:
        cookie, key = self.follow(f"/?pico-key={self.link()}"), f"pico-key={self.link()}"
        self.assertEqual(status(self.ask(f"POST /a?b&{key}&c=d&{key}", cookie)), 200)
        self.assertIn(b"POST /a?b&c=d ", self.requested)
        self.make(*SHOP, dry_run=True)
        self.assertEqual(status(self.ask(f"GET /?{key}")), 200)
        self.assertIn(b"GET / ", self.requested)

    def test_link_needs_no_login(self) -> None:
        self.make(AccessRule(login=("ada@example.com",)))
        cookie = self.follow(f"/?pico-key={self.link()}")
        self.assertEqual([status(self.ask("GET /", each)) for each in (cookie, b"Cookie: a=b")], [200, 401])

    def test_link_can_be_ended(self) -> None:
        cookie = self.follow(f"/?pico-key={self.link()}")
        own = self.log_in()
        self.door.links_ended = START + 1
        self.assertEqual([status(self.ask("GET /", each)) for each in (cookie, own)], [401, 200])
        self.assertIn(b"This link has expired", self.ask(f"GET /?pico-key={self.link()}", *BROWSER))

    def test_invalid_link_gives_no_cookie(self) -> None:
        for text in (self.link("blog.example.com"), self.link(ends=0), "AAAA"):
            answer = self.ask(f"GET /?pico-key={text}")
            self.assertEqual((status(answer), b"Set-Cookie" in answer), (403, False))
