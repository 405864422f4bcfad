"""Passwords at the gate: in its form, and those that programs send."""

from __future__ import annotations

import re

from pico.access.authenticators.base import Visitor
from pico.access.authenticators.password import CHECKED, MAX_WAITING
from pico.access.authenticators.password_check import LIMIT
from pico.access.gate import VERIFY_TIMEOUT
from pico.access.gate_responses import MAX_FORM
from pico.config.access import AccessRule
from tests.unit.access.gates import BROWSER, FORM, GateCase, basic, cookie_in, status


class FormTests(GateCase):
    def test_right_password_gives_a_cookie_and_leads_back_to_the_page(self) -> None:
        answer = self.post("otter", "/a?b=c")
        self.assertEqual(status(answer), 303)
        self.assertIn(b"Location: /a?b=c\r\n", answer)
        cookie = re.search(
            rb"Set-Cookie: __Host-test=[\w-]+; Path=/; Max-Age=86400; Secure; HttpOnly; SameSite=Lax", answer
        )
        self.assertIsNotNone(cookie, answer)
        self.assertEqual(status(self.ask("GET /a", self.log_in())), 200)
        self.assertEqual(set(self.door.refused), {""})

    def test_visitor_holds_the_sessions_of_several_passwords(self) -> None:
        form = b"pico-access=1&password=heron"
        both = cookie_in(self.ask("POST /other/", *BROWSER, FORM, self.log_in(), body=form))
        self.assertEqual([status(self.ask(f"GET {path}", both)) for path in ("/", "/other/x")], [200, 200])

    def test_page_says_that_an_upload_was_not_received(self) -> None:
        self.assertIn(b"not received", self.ask("POST /upload", *BROWSER, body=b"a file"))
        self.assertNotIn(b"not received", self.post("wrong") + self.ask("GET /", *BROWSER))

    def test_wrong_password_leads_to_the_form_again(self) -> None:
        for wrong in ("Otter", "", "heron"):
            answer = self.post(wrong)
            self.assertEqual(status(answer), 401)
            self.assertIn(b"This password is wrong.", answer)
            self.assertNotIn(b"Set-Cookie", answer)

    def test_form_leads_to_no_other_host(self) -> None:
        self.make(AccessRule(password="otter"))
        for path in ("//evil.example/x", "/\\evil.example", "//\\/evil.example"):
            location = re.search(rb"Location: ([^\r]*)", self.post("otter", path))
            assert location is not None
            self.assertIsNone(re.match(rb"/[/\\]", location[1]), path)

    def test_form_of_the_service_is_not_taken_for_ours(self) -> None:
        for body in (b"username=ada&password=otter", b"&" * MAX_FORM, b"\xff=%ff%", b"a" * MAX_FORM):
            answer = self.ask("POST /", *BROWSER, FORM, body=body)
            self.assertEqual(status(answer), 401, body)
            self.assertNotIn(b"wrong", answer)
        self.assertEqual(self.door.threads.calls, 0)

    def test_form_passes_with_a_session(self) -> None:
        self.assertEqual(status(self.ask("POST /", self.log_in(), FORM, body=b"a=b")), 200)
        self.assertTrue(self.requested.endswith(b"a=b"), self.requested)

    def test_client_that_waits_is_told_to_send_the_body(self) -> None:
        expects = (b"Expect: 100-continue", FORM, b"Content-Length: 9")
        self.assertEqual(self.send("POST /", *expects).take(), b"HTTP/1.1 100 Continue\r\n\r\n")

    def test_form_that_does_not_arrive_is_given_up(self) -> None:
        client = self.send("POST /", FORM, b"Content-Length: 100")
        self.door.advance(VERIFY_TIMEOUT + 1)
        self.assertEqual(status(client.take()), 408)

    def test_nothing_happens_when_the_client_has_gone(self) -> None:
        client = self.send("GET /", basic("otter"))
        client.transport.abortConnection()
        self.door.pump()
        self.door.advance(1)
        self.assertEqual((self.door.services[0].peers, self.door.refused), ([], ["a.yaml:4"]))


class BasicTests(GateCase):
    def test_program_sends_the_password_with_any_user(self) -> None:
        for user in ("", "ada"):
            self.assertEqual(status(self.ask("GET /", basic("otter", user))), 200)
        for lines, error in (
            ([basic("heron")], b"wrong password"),
            ([b"Authorization: Basic ?"], b"wrong password"),
            ([], b"password required"),
        ):
            answer = self.ask("GET /", *lines)
            self.assertEqual(status(answer), 401)
            self.assertIn(b'{"error":"' + error + b'"', answer)

    def test_programs_that_resemble_browsers_are_asked_for_basic_authentication(self) -> None:
        for lines in ([b"Sec-Fetch-Mode: cors"], [b"Accept: text/html, */*; q=.2", b"User-Agent: Java/17"]):
            self.assertIn(b"WWW-Authenticate: Basic", self.ask("GET /", *lines))

    def test_password_is_not_passed_on_but_other_credentials_are(self) -> None:
        self.ask("GET /", basic("otter"))
        self.assertNotIn(b"uthorization", self.requested)
        # The same header lines, for a page that needs no password.
        self.ask("GET /open", basic("otter"))
        self.assertIn(basic("otter"), self.requested)
        self.ask("GET /", basic("otter"))
        self.assertNotIn(b"uthorization", self.requested)
        self.ask("GET /", self.log_in(), b"Authorization: Bearer token")
        self.assertIn(b"Authorization: Bearer token", self.requested)

    def test_password_is_hashed_only_once_while_it_is_right(self) -> None:
        for _ in range(3 * LIMIT):
            self.assertEqual(status(self.ask("GET /", basic("otter"))), 200)
        self.assertEqual(self.door.threads.calls, 1)

    def test_password_is_accepted_as_an_api_key_and_not_passed_on(self) -> None:
        for name in (b"X-Api-Key", b"api-key", b"x-goog-api-key"):
            self.assertEqual(status(self.ask("GET /", name + b": heron")), 401)
            for others in ((), (b"Authorization: Bearer otter",)):
                self.assertEqual(status(self.ask("GET /", name + b": otter", *others)), 200)
                self.assertNotIn(b"otter", self.requested)

    def test_api_key_of_the_service_passes_beside_the_password(self) -> None:
        for password in (basic("otter"), b"Authorization: Bearer otter", b"x-pico-password: otter"):
            self.assertEqual(status(self.ask("GET /", b"x-api-key: own", password)), 200)
            self.assertIn(b"x-api-key: own", self.requested)

    def test_request_body_waits_for_the_password(self) -> None:
        answer = self.ask("PUT /", basic("otter"), body=b"content")
        self.assertEqual((status(answer), self.requested[-7:]), (200, b"content"))


class GuessingTests(GateCase):
    def test_client_has_a_limited_number_of_attempts(self) -> None:
        answers = [status(self.post("wrong")) for _ in range(LIMIT)]
        self.assertEqual(answers, [401] * LIMIT)
        for answer in (self.post("otter"), self.ask("GET /", basic("otter"))):
            self.assertEqual(status(answer), 429)
            self.assertIn(b"Retry-After: ", answer)
        self.door.visitor = Visitor("192.0.2.2", "shop.example.com", True)
        self.assertEqual(status(self.post("otter")), 303)

    def test_wrong_attempts_at_one_password_do_not_lock_another_password(self) -> None:
        answers = [status(self.ask("GET /", b"Authorization: Bearer outdated")) for _ in range(LIMIT + 1)]
        self.assertEqual(answers, [*[401] * LIMIT, 429])
        self.assertEqual(status(self.ask("GET /other/x", basic("heron"))), 200)

    def test_limit_also_holds_after_another_client_has_sent_the_right_password(self) -> None:
        self.assertEqual(status(self.ask("GET /", basic("otter"))), 200)
        self.door.visitor = Visitor("192.0.2.2", "shop.example.com", True)
        guesses = [*(f"guess {number}" for number in range(LIMIT)), "otter"]
        self.assertEqual([status(self.ask("GET /", basic(each))) for each in guesses], [*[401] * LIMIT, 429])

    def test_simultaneous_requests_with_the_right_password_are_one_attempt(self) -> None:
        clients = [self.send("GET /", basic("otter")) for _ in range(3 * LIMIT)]
        self.door.advance(1)
        self.assertEqual({client.take() for client in clients}, {b""})
        self.assertEqual((len(self.door.services[0].peers), self.door.threads.calls), (3 * LIMIT, 1))

    def test_simultaneous_guesses_count_before_they_are_checked(self) -> None:
        clients = [self.send("GET /", basic(f"guess {number}")) for number in range(LIMIT + 2)]
        self.assertEqual([status(client.take()) for client in clients], [*[0] * LIMIT, 429, 429])

    def test_few_passwords_are_checked_at_once_and_few_wait(self) -> None:
        clients = []
        for number in range(CHECKED + MAX_WAITING + 3):
            self.door.visitor = Visitor(f"192.0.2.{number}", "shop.example.com", True)
            clients.append(self.send("GET /", basic(f"wrong {number}")))
        refused = [status(client.take()) for client in clients]
        self.assertEqual(refused.count(429), 3)
        self.door.advance(5)
        self.assertEqual([status(client.take()) for client in clients].count(401), CHECKED + MAX_WAITING)
        self.assertEqual(self.door.threads.most, CHECKED)

    def test_no_password_is_accepted_without_encryption(self) -> None:
        self.door.visitor = Visitor("192.0.2.1", "shop.example.com", False)
        for answer in (self.ask("GET /", *BROWSER), self.ask("GET /", basic("otter")), self.post("otter")):
            self.assertEqual(status(answer), 403)
            self.assertIn(b"HTTPS", answer.upper())
        self.assertEqual(self.door.threads.calls, 0)


class APIKeyTests(GateCase):
    def test_header_with_the_password_is_removed_and_the_services_own_is_kept(self) -> None:
        for lines, kept in (
            ([b"Authorization: Bearer otter"], False),
            ([b"Authorization: bearer  otter"], False),
            ([b"X-Pico-Password: otter"], False),
            ([b"X-Pico-Password: otter", b"Authorization: Bearer otter"], False),
            ([b"X-Pico-Password: otter", basic("otter")], False),
            ([b"X-Pico-Password: otter", b"Authorization: Bearer own"], True),
            ([b"X-Pico-Password: otter", basic("own")], True),
            ([self.log_in(), b"Authorization: Bearer own"], True),
        ):
            self.assertEqual(status(self.ask("GET /", *lines)), 200, lines)
            self.assertNotIn(b"otter", self.requested)
            self.assertEqual(b"Authorization" in self.requested, kept, lines)

    def test_all_headers_share_the_attempt_limit(self) -> None:
        wrong = [b"Authorization: Bearer heron", b"X-Pico-Password: heron", basic("heron")]
        self.assertEqual({status(self.ask("GET /", wrong[n % 3])) for n in range(LIMIT)}, {401})
        for right in (b"Authorization: Bearer otter", b"X-Pico-Password: otter"):
            self.assertEqual(status(self.ask("GET /", right)), 429)

    def test_empty_values_and_json_web_tokens_are_no_attempts(self) -> None:
        for line in (b"Authorization: Bearer", b"X-Pico-Password:", b"Authorization: Bearer eyJhbGciOiJ9.e30.c2ln"):
            self.assertIn(b"password required", self.ask("GET /", line))
        self.assertEqual(self.door.threads.calls, 0)

    def test_page_that_repeats_its_services_token_does_not_lock_the_form(self) -> None:
        for _ in range(LIMIT + 1):
            self.assertEqual(status(self.ask("GET /", b"Sec-Fetch-Site: same-origin", b"Authorization: Bearer x")), 401)
        self.assertEqual(self.door.threads.calls, 1)
        form = b"pico-access=1&password=otter"
        self.assertEqual(status(self.ask("POST /", *BROWSER, FORM, basic("own"), body=form)), 303)
