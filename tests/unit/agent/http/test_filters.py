from __future__ import annotations

from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.http.filters import CORS, HeaderEdits, Redirects, make_filters, redirect_warnings
from pico.config.listener import HeaderChanges, Headers, ListenerConfig, Redirect
from tests.heads import request_head

APP = b"https://app.example.com"

#: Old path, new path, request, and where it leads.
MOVES = [
    ("/old", "/new", "/old", "/new"),
    ("/old", "/new", "/old/", "/new"),
    ("/old", "/new", "/old?a=b", "/new?a=b"),
    ("/old", "/new?c=d", "/old?a=b", "/new?c=d"),
    ("/old", "/new", "/older", ""),
    ("/old", "/new", "/old/x", ""),
    ("/old/*", "/new", "/old/x", "/new"),
    ("/old/*", "/new/*", "/old", "/new/"),
    ("/old/*", "/new/*", "/old/x/y%2fz?a=b", "/new/x/y%2fz?a=b"),
    ("/old/*", "https://new.example/*", "/old/x", "https://new.example/x"),
    ("/*", "https://new.example/*", "/x", "https://new.example/x"),
    # Browsers would go to the host evil.example.
    ("/old/*", "/*", "/old//evil.example", "/evil.example"),
    ("/old/*", "/*", "/old/\\evil.example", "/evil.example"),
    ("/ä b/*", "/new/*", "/%c3%a4%20b/x", "/new/x"),
    ("/%24old/*", "/new/*", "/$old/page", "/new/page"),
    ("/app", "/app/", "/app?a", "/app/?a"),
    ("/app", "/app/", "/app/?a", ""),
]


def ask(method="GET", target="/", **headers):
    lines = "".join(f"{name.replace('_', '-')}: {value}\r\n" for name, value in headers.items())
    return SimpleNamespace(head=request_head(f"{method} {target} HTTP/1.1\r\nHost: h\r\n{lines}\r\n".encode()))


class HeaderTests(SynchronousTestCase):
    def test_headers_are_set_and_removed_in_every_spelling(self) -> None:
        edits = HeaderEdits(Headers(request=HeaderChanges(set=("X-Env: staging", "X-Env: two"), remove=("Cookie",))))
        lines = [b"Accept: x", b"x-env: live", b"X_Env: live", b"X-Env-2: 2", b"COOKIE: a=b", b"Cookies: 1"]
        expected = [b"Accept: x", b"X-Env-2: 2", b"Cookies: 1", b"X-Env: staging", b"X-Env: two"]
        self.assertEqual(edits.request_lines(ask(), lines), expected)
        self.assertEqual(len(lines), 6)

    def test_interim_responses_stay(self) -> None:
        response = HeaderChanges(set=("Cache-Control: no-store",), remove=("Server",))
        changed = HeaderEdits(Headers(response=response))
        lines = [b"Server: x", b"Cache-Control: public"]
        for status, expected in ((103, lines), (200, [b"Cache-Control: no-store"])):
            self.assertEqual(changed.response_lines(ask(), status, lines), expected)


class RedirectTests(SynchronousTestCase):
    def test_requests_for_old_paths_are_redirected(self) -> None:
        for path, to, target, expected in MOVES:
            response = Redirects([Redirect(path=path, to=to)]).request(ask(target=target))
            found = (response.status, response.lines) if response is not None else (0, ())
            self.assertEqual(
                found, (307, (b"Location: " + expected.encode(),)) if expected else (0, ()), (path, target)
            )

    def test_first_redirect_that_matches_wins(self) -> None:
        first, second = Redirect(path="/a", to="/b", permanent=True), Redirect(path="/*", to="https://c.example")
        for target, expected in (("/a", (308, b"/b")), ("/b", (307, b"https://c.example"))):
            response = Redirects([first, second]).request(ask(target=target))
            self.assertEqual((response.status, response.lines), (expected[0], (b"Location: " + expected[1],)))

    def test_redirects_that_loop_are_reported(self) -> None:
        for pairs, loops in (
            ([("/a", "/b"), ("/b", "/a")], True),
            ([("/a/*", "/b/*"), ("/b/*", "/a/deeper/*")], True),
            ([("/a", "/b"), ("/b", "/c"), ("/c", "https://other.example/a")], False),
            ([("/app", "/app/")], False),
        ):
            config = ListenerConfig(redirects=tuple(Redirect(path=path, to=to) for path, to in pairs))
            self.assertEqual(["leads into a loop" in each for each in redirect_warnings(config)], [True] * loops, pairs)

    def test_redirects_that_cannot_work_have_a_problem(self) -> None:
        for path, to, problem in (
            ("/a/*", "/b/*", ""),
            ("/a/*", "/ab/*", ""),
            ("/a", "/a/b", ""),
            ("/a/*", "/a/b", "leads to itself"),
            ("/a", "/a", "leads to itself"),
            ("/*", "/b", "leads to itself"),
            ("/a", "/b/*", "needs a path that ends in /*"),
        ):
            found = Redirect(path=path, to=to).problem
            self.assertTrue(problem in found if problem else not found, (path, to, found))


class SharingTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.cors = CORS([APP.decode()])

    def test_preflight_of_a_permitted_page_is_answered(self) -> None:
        headers = {"Access_Control_Request_Method": "PUT", "Access_Control_Request_Headers": "x-a, authorization"}
        response = self.cors.request(ask("OPTIONS", Origin=APP.decode(), **headers))
        self.assertEqual(response.status, 204)
        for line in (
            b"Access-Control-Allow-Origin: " + APP,
            b"Access-Control-Allow-Credentials: true",
            b"Access-Control-Allow-Methods: PUT",
            b"Access-Control-Allow-Headers: x-a, authorization",
            b"Vary: Origin",
        ):
            self.assertIn(line, response.lines)
        self.assertNotIn(b"Access-Control-Allow-Origin: *", response.lines)

    def test_no_other_request_is_answered(self) -> None:
        asked = {"Access_Control_Request_Method": "PUT"}
        for request in (
            ask("OPTIONS", Origin="https://evil.example", **asked),
            ask("OPTIONS", Origin="null", **asked),
            ask("OPTIONS", Origin="*", **asked),
            ask("OPTIONS", **asked),
            ask("OPTIONS", Origin=APP.decode()),
            ask("GET", Origin=APP.decode(), **asked),
        ):
            self.assertIsNone(self.cors.request(request))

    def test_only_permitted_pages_read_responses(self) -> None:
        lines = [b"access-control-allow-origin: *", b"Access-Control-Allow-Credentials: true", b"A: b"]
        for origin, expected in (
            (
                APP.decode(),
                [
                    b"A: b",
                    b"Access-Control-Allow-Origin: " + APP,
                    b"Access-Control-Allow-Credentials: true",
                    b"Access-Control-Expose-Headers: Retry-After, WWW-Authenticate, X-Request-Id, Mcp-Session-Id, *",
                    b"Vary: Origin",
                ],
            ),
            ("https://evil.example", [b"A: b", b"Vary: Origin"]),
        ):
            self.assertEqual(self.cors.response_lines(ask(Origin=origin), 200, lines), expected)

    def test_endpoint_without_settings_has_no_filters(self) -> None:
        self.assertEqual(make_filters(ListenerConfig(endpoint_id="e", addr="3000"), None, float), [])

    def test_star_shares_without_credentials(self) -> None:
        found = CORS(["*"]).response_lines(ask(Origin="https://any.example"), 200, [b"A: b"])
        self.assertEqual(found[:2], [b"A: b", b"Access-Control-Allow-Origin: *"])
        self.assertNotIn(b"Access-Control-Allow-Credentials: true", found)
