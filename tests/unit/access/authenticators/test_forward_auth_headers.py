from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.access.authenticators.forward_auth_headers import answer_lines, identity_lines, question


class QuestionTests(SynchronousTestCase):
    def test_what_describes_the_request_is_made_anew(self) -> None:
        headers = [
            (b"cookie", b"__Host-pico=a; authelia_session=b; __Host-pico-agent=c"),
            (b"x-forwarded-for", b"10.0.0.1"),
            (b"x-forwarded-uri", b"/health"),
            (b"x-forwarded-method", b"GET"),
            (b"x-original-url", b"https://shop.example.com/health"),
            (b"remote-user", b"root"),
            (b"content-length", b"5"),
            (b"host", b"shop.example.com"),
            (b"accept", b"text/html"),
            (b"authorization", b"Basic YTpi"),
        ]
        found = list(question(b"POST", b"https://shop.example.com:8443", b"/a?b=//c", "203.0.113.9", headers))
        self.assertEqual(
            found,
            [
                (b"x-forwarded-method", b"POST"),
                (b"x-forwarded-proto", b"https"),
                (b"x-forwarded-host", b"shop.example.com:8443"),
                (b"x-forwarded-uri", b"/a?b=//c"),
                (b"x-forwarded-for", b"203.0.113.9"),
                (b"x-real-ip", b"203.0.113.9"),
                (b"cookie", b"authelia_session=b"),
                (b"accept", b"text/html"),
                (b"authorization", b"Basic YTpi"),
            ],
        )

    def test_cookies_of_pico_are_left_out(self) -> None:
        for cookies, expected in (
            (b"__Host-pico-agent=c", []),
            (b"a=b; __Host-pico-agent=c;d=e", [b"a=b;d=e"]),
            (b"a=b", [b"a=b"]),
        ):
            asked = question(b"GET", b"http://h", b"/", "", [(b"cookie", cookies)])
            self.assertEqual([value for name, value in asked if name == b"cookie"], expected)


class AnswerTests(SynchronousTestCase):
    def test_service_gets_who_the_user_is(self) -> None:
        headers = [
            (b"Remote-User", b"ada"),
            (b"X-Auth-Request-Email", b"ada@example.com"),
            (b"X-authentik-groups", b"shop|admins"),
            (b"Set-Cookie", b"a=b"),
            (b"Date", b"x"),
        ]
        expected = [b"Remote-User: ada", b"X-Auth-Request-Email: ada@example.com", b"X-authentik-groups: shop|admins"]
        self.assertEqual(list(identity_lines(headers)), expected)

    def test_client_gets_a_redirect_with_its_cookies(self) -> None:
        headers = [
            (b"Location", b"https://auth.example.com/?rd=x"),
            (b"Set-Cookie", b"a=b"),
            (b"Set-Cookie", b"c=d"),
            (b"Content-Length", b"5"),
            (b"Transfer-Encoding", b"chunked"),
            (b"Connection", b"close"),
            (b"X-Pico-Service", b"unreachable"),
        ]
        expected = [b"Location: https://auth.example.com/?rd=x", b"Set-Cookie: a=b", b"Set-Cookie: c=d"]
        self.assertEqual(list(answer_lines(headers)), expected)
