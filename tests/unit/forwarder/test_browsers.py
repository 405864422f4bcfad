from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.forwarder.browsers import hold_redirect, is_browser_stream, refuse_foreign
from tests.heads import request_head

OWN, SIBLING, FOREIGN = (f"http://{name}.localhost:7000" for name in ("admin.acme", "wiki.acme", "admin.globex"))


def head(*lines, path="/"):
    return request_head(
        "\r\n".join([f"GET {path} HTTP/1.1", "Host: admin.acme.localhost:7000", *lines, "", ""]).encode()
    )


def outcome(*lines, path="/"):
    response = refuse_foreign(head(*lines, path=path), lambda host: host.endswith(b".acme.localhost:7000"))
    return "forwarded" if response is None else "asked" if b"Continue" in response.body else "refused"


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
        response = refuse_foreign(request, lambda host: False)
        self.assertIn(f'href="{OWN}//example.com/&quot;&gt;&lt;b&gt;"'.encode(), response.body)
        self.assertIn(b"frame-ancestors 'none'", b" ".join(response.lines))

    def test_redirect_after_a_typed_address_cannot_lead_to_another_origin_unseen(self):
        typed = head("Sec-Fetch-Site: none")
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
