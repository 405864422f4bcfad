from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.forwarder.browsers import BrowserGuard, is_browser_stream
from tests.heads import request_head

OWN, SIBLING, FOREIGN = (f"http://{name}.localhost:7000" for name in ("admin.acme", "wiki.acme", "admin.globex"))


TYPED = ("Sec-Fetch-Site: none", "Sec-Fetch-Dest: document")
CLICKED = ("Sec-Fetch-Site: same-origin", "Sec-Fetch-Dest: document", f"Referer: {OWN}/")


def head(*lines, path="/", method="GET", host="admin.acme.localhost:7000"):
    return request_head("\r\n".join([f"{method} {path} HTTP/1.1", f"Host: {host}", *lines, "", ""]).encode())


def outcome(*lines, guard=None, **request):
    guard = guard or BrowserGuard()
    response = guard.check_request(head(*lines, **request), lambda host: host.endswith(b".acme.localhost:7000"))
    if response is None:
        return "forwarded"
    return "asked" if b"Continue" in response.body else "refused"


class TypedAddressTests(SynchronousTestCase):
    def setUp(self):
        self.guard = BrowserGuard()

    def typed(self, path, *lines, **request):
        return outcome(*TYPED, *lines, path=path, guard=self.guard, **request)

    def test_only_the_start_page_opens_without_a_question(self):
        self.assertEqual(
            [self.typed(path) for path in ("/", "/?restart", "/restart", "//")], ["forwarded"] + ["asked"] * 3
        )
        self.assertEqual(self.typed("/", method="POST"), "refused")
        self.assertIn(b"does not say whether", self.guard.check_request(head(*TYPED, path="/a"), bool).body)

    def test_redirects_from_the_start_page_are_followed_at_that_host(self):
        for path, location, target in (
            ("/", "/ui/index?a#top", "/ui/index?a"),
            ("/ui/index?a", "../log in", "/log%20in"),
            ("/", f"{OWN}/absolute", "/absolute"),
            ("/", "/empty?", "/empty?"),
        ):
            self.assertEqual(self.typed(target), "asked")
            self.assertIsNone(self.guard.check_redirect(head(*TYPED, path=path), location.encode()))
            self.assertEqual(self.typed(target), "forwarded")
            self.assertEqual(self.typed(target, host="admin.globex.localhost:7000"), "asked")

    def test_page_that_was_reached_by_a_click_can_be_reloaded_but_not_opened_by_others(self):
        self.assertEqual(self.typed("/status", f"Referer: {OWN}/"), "asked")
        outcome(*CLICKED, path="/status", guard=self.guard)
        self.assertEqual(self.typed("/status", f"Referer: {OWN}/"), "forwarded")
        self.assertEqual([self.typed("/status"), self.typed("/status", f"Referer: {FOREIGN}/")], ["asked"] * 2)
        self.guard.check_redirect(head(*TYPED, path="/status"), b"/login")
        self.assertEqual([self.typed("/login"), self.typed("/login", f"Referer: {OWN}/")], ["asked", "forwarded"])

    def test_request_of_a_script_or_a_program_is_no_visit(self):
        outcome("Sec-Fetch-Site: same-origin", f"Referer: {OWN}/", path="/restart", guard=self.guard)
        outcome("Sec-Fetch-Dest: document", path="/restart", guard=self.guard)
        self.assertEqual(self.typed("/restart", f"Referer: {OWN}/"), "asked")

    def test_automated_browser_opens_any_page_but_prefetches_none(self):
        self.guard = BrowserGuard(trust_address_bar=True)
        self.assertEqual([self.typed("/a"), self.typed("/a", "Sec-Purpose: prefetch")], ["forwarded", "asked"])


class ForeignPageTests(SynchronousTestCase):
    def test_only_programs_the_user_and_pages_of_the_same_site_are_forwarded(self):
        for expected, *lines in (
            ("forwarded",),
            ("forwarded", "Sec-Fetch-Site: none"),
            ("forwarded", "Sec-Fetch-Site: same-origin", "Origin: null"),
            ("forwarded", "Sec-Fetch-Site: same-site", f"Referer: {SIBLING}/page"),
            ("forwarded", f"Origin: {OWN}"),
            ("refused", "Sec-Fetch-Site: none", "Sec-Purpose: prefetch"),
            ("refused", "Sec-Fetch-Site: same-site", f"Origin: {FOREIGN}"),
            ("refused", "Sec-Fetch-Site: same-site"),
            ("refused", "Sec-Fetch-Site: unknown"),
            ("refused", "Sec-Fetch-Site: cross-site", f"Referer: {OWN}/"),
            ("refused", "Sec-Fetch-Site: cross-site", "Sec-Fetch-Dest: iframe", "Accept: text/html"),
            ("refused", f"Origin: {FOREIGN}", "Connection: Upgrade", "Upgrade: websocket"),
            ("refused", "Origin: null"),
            ("refused", f"Referer: {OWN}@example.com/"),
            ("refused", f"Referer: http://example.com/{SIBLING}"),
            ("asked", "Sec-Fetch-Site: cross-site", "Sec-Fetch-Dest: document"),
            ("asked", f"Referer: {FOREIGN}/", "Accept: text/html"),
            ("refused", f"Origin: {FOREIGN}", "Accept: text/html", "Connection: Upgrade", "Upgrade: websocket"),
        ):
            self.assertEqual(outcome(*lines), expected, lines)

    def test_paths_of_the_node_itself_are_refused(self):
        for path in (
            "/_pico/v1/tcp/db",
            "/_pico/../x",
            "//_PICO/fleet",
            "/a/../%5fpiko/v1/tcp/db",
            "/pico/v1/upstream/e",
        ):
            self.assertEqual(outcome(path=path), "refused", path)
        self.assertEqual([outcome(path=path) for path in ("/pico", "/a/_pico/b", "/?/_pico/")], ["forwarded"] * 3)

    def test_link_to_continue_stays_at_the_host_and_stays_text(self):
        request = head("Sec-Fetch-Site: cross-site", "Sec-Fetch-Dest: document", path='//example.com/"><b>')
        response = BrowserGuard().check_request(request, lambda host: False)
        self.assertEqual([each for each in response.lines if b"Referrer" in each], [b"Referrer-Policy: same-origin"])
        self.assertIn(f'href="{OWN}//example.com/&quot;&gt;&lt;b&gt;"'.encode(), response.body)
        self.assertIn(b"frame-ancestors 'none'", b" ".join(response.lines))

    def test_redirect_after_a_typed_address_cannot_lead_to_another_origin_unseen(self):
        typed = head("Sec-Fetch-Site: none")
        hold_redirect = BrowserGuard().check_redirect
        for location in ("/login", "login?next=http://a", "?a", f"{OWN}/login"):
            self.assertIsNone(hold_redirect(typed, location.encode()), location)
        for location in (FOREIGN, "//example.com", "/\\example.com", "/\t/example.com", "\\\\a", "HTTP:a", f"{OWN}@a/"):
            self.assertIn(b"Leave this site?", hold_redirect(typed, location.encode()).body, location)
        self.assertIsNone(hold_redirect(head("Sec-Fetch-Site: same-origin"), FOREIGN.encode()))

    def test_request_of_a_browser_is_told_from_other_streams(self):
        for start, expected in (
            (b"\0\0\0\x08\x04\xd2\x16/", False),
            (b"GET /key\r\n", False),
            (b"GET / HTTP/1.1\r\nHost: a\r\nUser-Agent: curl\r\n\r\n", False),
            (b"GET / HTTP/1.1\r\nHost: a\r\n", None),
            (b"POST /" + b"a" * 1000, None),
            (b"POST /" + b"a" * 70_000, True),
            (b"POST / HTTP/1.1\r\nHost: a\r\nOrigin: null\r\n\r\nFLUSHALL\r\n", True),
            (
                b"GET / HTTP/1.1\r\nHost: a\r\nUser-Agent: Mozilla/5.0\r\nAccept: */*\r\nAccept-Language: en\r\n\r\n",
                True,
            ),
        ):
            self.assertIs(is_browser_stream(start), expected, start[:40])
