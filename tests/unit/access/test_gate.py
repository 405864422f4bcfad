"""The gate: which rule a request meets, and who may pass."""

from __future__ import annotations

from pico.access.auth_methods import PasswordAuth, WebhookAuth
from pico.access.authenticators.base import Visitor
from pico.access.gate import MAX_HINTS
from pico.access.gate_responses import MAX_FORM
from pico.access.page import MARK
from pico.access.rules import Rule, Verdict
from pico.access.sealed import SESSION, Scope, SealedAccess
from tests.log_events import keep_log_events
from tests.unit.access.gates import BROWSER, COOKIE, FORM, SCRIPT, SEALER, SHOP, START, Door, GateCase, basic, status


class RuleTests(GateCase):
    def test_request_passes_or_is_refused_and_the_log_gets_the_line(self) -> None:
        answers = [status(self.ask(f"GET {path}")) for path in ("/open", "/closed", "/x/../closed", "/")]
        self.assertEqual(answers, [200, 403, 400, 401])
        self.assertEqual(self.door.refused, ["", "a.yaml:2", "the path is ambiguous", "a.yaml:4"])

    def test_people_get_pages_and_programs_get_json(self) -> None:
        for path, text in (("/closed", b"You have no access"), ("/", b"Password for shop.example.com")):
            page = self.ask(f"GET {path}", *BROWSER)
            self.assertIn(text, page)
            self.assertIn(b"Cache-Control: no-store", page)
            for others in ((), SCRIPT):
                self.assertIn(b"Content-Type: application/json", self.ask(f"GET {path}", *others))

    def test_only_programs_are_asked_for_basic_authentication(self) -> None:
        # Browsers would show a dialog of their own.
        found = [b"WWW-Authenticate: Basic" in self.ask("GET /", *lines) for lines in ((), SCRIPT, BROWSER)]
        self.assertEqual(found, [True, False, False])

    def test_log_names_the_rule_for_files_that_browsers_request_without_cookies(self) -> None:
        log = keep_log_events(self)
        paths = ["/app.webmanifest", "/app.webmanifest?v=2", "/x%22", *(f"/{number}" for number in range(9))]
        for path in paths:
            self.assertEqual(status(self.ask(f"GET {path}", b"Sec-Fetch-Dest: manifest", b"Sec-Fetch-Mode: cors")), 401)
        self.ask("GET /logo.png", b"Sec-Fetch-Dest: image")
        said = log.messages("access")
        self.assertEqual(len(said), MAX_HINTS)
        self.assertTrue(said[0].endswith("before a.yaml:4: {allow: everyone, path: /app.webmanifest}"), said)

    def test_preflight_does_not_pass(self) -> None:
        answer = self.ask("OPTIONS /", *SCRIPT, b"Access-Control-Request-Method: PUT")
        self.assertEqual(status(answer), 401)

    def test_dry_run_lets_everything_pass_and_says_what_would_have_happened(self) -> None:
        self.make(*SHOP, dry_run=True)
        answers = [status(self.ask(f"GET {path}")) for path in ("/open", "/closed", "/x/../closed", "/")]
        self.assertEqual(answers, [200] * 4)
        refused = ["", "a.yaml:2, dry run", "the path is ambiguous, dry run", "a.yaml:4, dry run"]
        self.assertEqual(self.door.refused, refused)

    def test_names_in_pages_are_escaped(self) -> None:
        self.door.visitor = Visitor("192.0.2.1", "<script>", True)
        self.assertNotIn(b"<script", self.ask("GET /", *BROWSER))


class WayTests(GateCase):
    """Rules that offer several ways to get in."""

    def setUp(self) -> None:
        auth_methods = (PasswordAuth("otter"), WebhookAuth("stripe", ("heron",)))
        self.door = Door([Rule(Verdict.ASK, "a.yaml:1", auth_methods=auth_methods)], dry_run=False)

    def test_each_way_lets_a_request_in(self) -> None:
        for lines, body in (([basic("otter")], b""), ([], b"heron"), ([basic("wrong")], b"heron")):
            self.assertEqual(status(self.ask("POST /", *lines, body=body)), 200, (lines, body))
        self.assertEqual(status(self.ask("POST /", body=b"otter")), 401)

    def test_way_gets_the_whole_body(self) -> None:
        body = b"x" * 150_000 + b"heron"
        self.assertEqual(status(self.ask("POST /", body=body)), 200)
        self.assertTrue(self.requested.endswith(body))
        self.assertEqual(status(self.ask("POST /", body=b"x" * 60_000 + body)), 401)

    def test_large_body_is_no_form_of_ours(self) -> None:
        for size, expected in ((0, 1), (MAX_FORM, 0)):
            body = f"{MARK}=1&password=wrong&a=".encode() + b"x" * size
            calls = self.door.threads.calls
            self.assertEqual(status(self.ask("POST /", FORM, body=body)), 401)
            self.assertEqual(self.door.threads.calls - calls, expected, size)

    def test_service_gets_what_the_way_says_and_no_other_spelling_of_it(self) -> None:
        forged = (b"remote_user: root", b"REMOTE-USER: root", b"Remote.User: root", b"X-Signature: 1")
        self.ask("POST /", *forged, b"Remote-Users: kept", body=b"heron")
        lines = self.requested.partition(b"\r\n\r\n")[0].split(b"\r\n")
        self.assertEqual([line for line in lines if b"emote" in line], [b"Remote-Users: kept", b"Remote-User: stripe"])
        self.assertNotIn(b"root", self.requested)
        self.assertNotIn(b"X-Signature", self.requested)

    def test_page_shows_the_ways_for_people(self) -> None:
        page = self.ask("GET /", *BROWSER)
        self.assertEqual((status(page), page.count(b"<form")), (401, 1))

    def test_way_without_a_password_needs_no_https(self) -> None:
        self.door.visitor = Visitor("192.0.2.1", "shop.example.com", False)
        self.assertEqual(status(self.ask("POST /", basic("otter"))), 403)
        self.assertEqual(status(self.ask("POST /", body=b"heron")), 200)


class SameConnectionTests(GateCase):
    """Requests that follow on a connection, with the same headers."""

    def setUp(self) -> None:
        super().setUp()
        grant, scope = SealedAccess(START, START + 10), Scope("acme", "shop", "shop.example.com")
        self.cookie = f"Cookie: {COOKIE}={SEALER.seal(SESSION, grant, scope, 'otter', b'n' * 12)}".encode()
        self.client = self.door.client()

    def again(self, path: str = "/") -> int:
        data = f"GET {path} HTTP/1.1\r\nHost: h\r\n".encode() + self.cookie + b"\r\n\r\n"
        self.door.say(self.client, data)
        for peer in self.door.services[0].peers:
            if peer.take():
                self.door.say(peer, b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
        return status(self.client.take())

    def test_each_path_has_its_rule(self) -> None:
        paths = ("/", "/a?b=c", "/other/", "/closed", "/x/../closed", "/open", "/")
        self.assertEqual([self.again(path) for path in paths], [200, 200, 401, 403, 400, 200, 200])

    def test_session_ends_in_time(self) -> None:
        found = []
        for _ in range(4):
            found.append(self.again())
            self.door.advance(4)
        self.assertEqual(found, [200, 200, 200, 401])
