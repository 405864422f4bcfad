from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.http.headers import HeaderRule, header_rule, request_lines, response_lines
from pico.agent.http.rewriter import HostRewriter
from pico.wire.http1.client import ClientConnection
from pico.wire.http1.events import RequestHead, ResponseHead
from pico.wire.http1.headers import HeaderCache
from pico.wire.http1.server import ServerConnection
from tests.heads import request_head, response_head

#: What speaks of one connection, whatever Connection says, or is Pico's own.
DROPPED = [
    b"Connection: keep-alive",
    b"Keep-Alive: timeout=5",
    b"Proxy-Connection: keep-alive",
    b"Proxy-Authenticate: Basic",
    b"Proxy-Authorization: Basic x",
    b"HTTP2-Settings: AAMAAABk",
    b"Upgrade: h2c",
    b"x-pico-endpoint: e",
    b"x-piko-endpoint: e",
    b"X-Pico-Service: unreachable",
    b"X-PICO-anything: at all",
    b"X-Piko-Forward: true",
    b"X_Real_IP: 10.0.0.1",
    b"X.Forwarded.For: 10.0.0.1",
    b"Proxy: http://10.0.0.1",
]

#: Header lines that are forwarded unchanged.
PASSED = [
    b"x-forwarded-for: 192.0.2.1, 192.0.2.2",
    b"X-Forwarded-Port: 8000",
    b"Forwarded: for=192.0.2.1",
    b"X-Real-IP: 192.0.2.1",
    b"Authorization: Bearer x",
    b"Cookie: a=b",
    b"Expect: 100-continue",
    b"X-Request-ID: 7",
    b"x-picolo: no name of ours",
    b"Trailer: X-Sum",
    b"Via: 1.1 proxy",
    b"Accept: a",
    b"Accept: b",
]


def request(*lines: bytes, line: bytes = b"GET / HTTP/1.1") -> RequestHead:
    return request_head(b"\r\n".join([line, *lines, b"", b""]), header_rule)


def response(*lines: bytes) -> ResponseHead:
    return response_head(b"\r\n".join([b"HTTP/1.1 200 OK", *lines, b"", b""]), header_rule)


PLAIN = request(b"Host: e.test")


class HeaderRuleTests(SynchronousTestCase):
    def test_every_header_has_a_rule(self) -> None:
        for rule, lines in (
            (HeaderRule.DROP, [*DROPPED, b"Content-Length: 1", b"Transfer-Encoding: chunked"]),
            (HeaderRule.PASS, [line for line in PASSED if not line.startswith((b"Forwarded", b"X-Forwarded-Port"))]),
            (HeaderRule.HOST, [b"Host: e"]),
            (HeaderRule.TE, [b"TE: trailers"]),
            (HeaderRule.FORWARDED, [b"X-Forwarded-Host: e", b"X-Forwarded-Proto: https"]),
            (HeaderRule.ORIGIN, [b"Origin: null", b"Referer: /"]),
            (HeaderRule.LOCATION, [b"Location: /", b"Content-Location: /", b"Refresh: 5"]),
        ):
            for line in lines:
                self.assertEqual(header_rule(line.partition(b":")[0].lower()), rule, line)


class RequestTests(SynchronousTestCase):
    def test_end_to_end_headers_pass_unchanged_and_in_order(self) -> None:
        head = request(b"Host: e.test", *PASSED)
        self.assertEqual(request_lines(head, None), [*PASSED, b"Host: e.test"])

    def test_hop_by_hop_and_own_headers_are_removed(self) -> None:
        self.assertEqual(request_lines(request(b"Host: e.test", *DROPPED), None), [b"Host: e.test"])

    def test_framing_headers_are_removed(self) -> None:
        for line in (b"Content-Length: 3", b"Transfer-Encoding: chunked"):
            self.assertEqual(request_lines(request(b"Host: e.test", line), None), [b"Host: e.test"])

    def test_headers_named_by_connection_are_removed(self) -> None:
        head = request(b"Host: e.test", b"Connection: X-Hop, host, close", b"X-Hop: 1", b"x-hop: 2", b"X-Stays: 3")
        self.assertEqual(request_lines(head, None), [b"X-Stays: 3", b"Host: e.test"])

    def test_only_trailers_pass_in_te(self) -> None:
        for value, lines in (
            (b"trailers", [b"TE: trailers"]),
            (b"gzip;q=0.5, Trailers", [b"TE: trailers"]),
            (b"gzip", []),
            (b"", []),
        ):
            head = request(b"Host: e.test", b"Connection: TE", b"TE: " + value)
            self.assertEqual(request_lines(head, None), [*lines, b"Host: e.test"], value)

    def test_host_is_that_of_the_client(self) -> None:
        for line, host in (
            (b"GET / HTTP/1.1", b"e.test:8000"),
            (b"GET http://other.test/ HTTP/1.1", b"other.test"),
        ):
            self.assertEqual(request_lines(request(b"Host: e.test:8000", line=line), None), [b"Host: " + host])

    def test_missing_host_stays_missing(self) -> None:
        self.assertEqual(request_lines(request(b"A: b", line=b"GET / HTTP/1.0"), None), [b"A: b"])

    def test_host_can_be_replaced(self) -> None:
        for head in (
            request(b"Host: e.test"),
            request(b"Host: e.test", line=b"GET http://other.test/ HTTP/1.1"),
            request(line=b"GET / HTTP/1.0"),
        ):
            self.assertEqual(request_lines(head, HostRewriter(b"http", b"localhost:4000")), [b"Host: localhost:4000"])

    def test_forwarded_url_matches_the_host_that_the_service_sees(self) -> None:
        lines = [b"X-Forwarded-Host: e.test", b"X-Forwarded-Proto: https", b"Origin: https://e.test"]
        own = [b"X-Forwarded-Host: localhost:4000", b"X-Forwarded-Proto: http", b"Origin: http://localhost:4000"]
        for rewriter, expected in ((None, lines), (HostRewriter(b"http", b"localhost:4000"), own)):
            self.assertEqual(request_lines(request(b"Host: e.test", *lines), rewriter)[:-1], expected)

    def test_cached_lines_depend_on_the_host(self) -> None:
        cache = HeaderCache(header_rule)

        def lines(target: bytes) -> list[bytes]:
            head = ServerConnection(cache).receive_data(b"GET %b HTTP/1.1\r\nHost: e.test\r\nA: b\r\n\r\n" % target)[0]
            assert isinstance(head, RequestHead)
            return request_lines(head, None)

        first = lines(b"/")
        self.assertEqual(lines(b"/2"), first)
        self.assertEqual(lines(b"http://other/"), [b"A: b", b"Host: other"])
        self.assertEqual(lines(b"/"), [b"A: b", b"Host: e.test"])


class ResponseTests(SynchronousTestCase):
    def test_end_to_end_headers_pass_unchanged_and_in_order(self) -> None:
        lines = [b"Server: x", b"set-cookie: a", b"Set-Cookie:b", b"X-Forwarded-For: 192.0.2.1", b"Trailer: X-Sum"]
        self.assertEqual(response_lines(response(*lines), None, PLAIN), lines)

    def test_hop_by_hop_and_own_headers_are_removed(self) -> None:
        self.assertEqual(response_lines(response(*DROPPED, b"TE: trailers"), None, PLAIN), [])
        for line in (b"Content-Length: 3", b"Transfer-Encoding: chunked"):
            self.assertEqual(response_lines(response(line), None, PLAIN), [])

    def test_headers_named_by_connection_are_removed(self) -> None:
        head = response(b"Connection: X-Hop, Host", b"X-Hop: 1", b"Host: a", b"X-Stays: 2")
        self.assertEqual(response_lines(head, None, PLAIN), [b"X-Stays: 2"])

    def test_host_passes_in_responses(self) -> None:
        lines = [b"Host: a b", b"Host: c"]
        self.assertEqual(response_lines(response(*lines), None, PLAIN), lines)

    def test_requests_and_responses_may_share_a_section(self) -> None:
        cache = HeaderCache(header_rule)
        section = b"Host: a\r\nX-Pico-A: b\r\nC: d\r\n\r\n"
        for _ in range(3):
            asked = ServerConnection(cache).receive_data(b"GET / HTTP/1.1\r\n" + section)[0]
            connection = ClientConnection(cache)
            connection.send_request(b"GET", b"/", [])
            connection.send_end()
            answered = connection.receive_data(b"HTTP/1.1 200 OK\r\n" + section)[0]
            assert isinstance(asked, RequestHead) and isinstance(answered, ResponseHead)
            self.assertIs(answered.fields, asked.fields)
            self.assertEqual(request_lines(asked, HostRewriter(b"http", b"own")), [b"C: d", b"Host: own"])
            self.assertEqual(response_lines(answered, None, asked), [b"Host: a", b"C: d"])


class HostRewriterTests(SynchronousTestCase):
    """A service at http://own:4000/app that clients reach as https://e.test."""

    rewriter = HostRewriter(b"http", b"own:4000", b"/app")
    forwarded = (b"X-Forwarded-Host: e.test", b"X-Forwarded-Proto: https, http")

    def sent(self, *lines: bytes) -> list[bytes]:
        return request_lines(request(b"Host: inner", *self.forwarded, *lines), self.rewriter)[2:-1]

    def received(self, line: bytes, rewriter: HostRewriter | None = None) -> bytes:
        (line,) = response_lines(response(line), rewriter or self.rewriter, request(b"Host: inner", *self.forwarded))
        return line

    def test_pages_of_the_client_host_become_pages_of_the_service(self) -> None:
        for sent, seen in (
            (b"Origin: https://e.test", b"Origin: http://own:4000"),
            (b"origin:http://E.TEST", b"Origin: http://own:4000"),
            (b"Referer: https://e.test/", b"Referer: http://own:4000/app/"),
            (b"Referer: https://e.test/a?b=https://e.test/", b"Referer: http://own:4000/app/a?b=https://e.test/"),
        ):
            self.assertEqual(self.sent(sent), [seen])

    def test_pages_of_other_sites_are_not_changed(self) -> None:
        for line in (
            b"Origin: null",
            b"Origin: https://evil.test",
            b"Origin: https://e.test.evil.test",
            b"Origin: https://e.test:8443",
            b"Origin: ftp://e.test",
            b"Referer: https://evil.test/https://e.test/",
            b"Location: http://own:4000/app",
        ):
            self.assertEqual(self.sent(line), [line])

    def test_host_without_x_forwarded_host_is_that_of_the_request(self) -> None:
        lines = request_lines(request(b"Host: e.test:8000", b"Origin: http://e.test:8000"), self.rewriter)
        self.assertEqual(lines, [b"Origin: http://own:4000", b"Host: own:4000"])

    def test_urls_of_the_service_become_urls_for_the_client(self) -> None:
        for line, seen in (
            (b"Location: http://own:4000/app/login?a=b", b"Location: https://e.test/login?a=b"),
            (b"Location: https://OWN:4000/app", b"Location: https://e.test/"),
            (b"Location: //own:4000/app?a", b"Location: https://e.test/?a"),
            (b"Location: /app/login", b"Location: https://e.test/login"),
            (b"Location: /app//evil.test", b"Location: https://e.test//evil.test"),
            (b"Content-Location: http://own:4000/app/a", b"Content-Location: https://e.test/a"),
            (b"Refresh: 0;URL='http://own:4000/app/a'", b"Refresh: 0;URL='https://e.test/a'"),
            (b"refresh: 5, url = http://own:4000/app", b"refresh: 5, url = https://e.test/"),
        ):
            self.assertEqual(self.received(line), seen)

    def test_other_urls_are_not_changed(self) -> None:
        for line in (
            b"Location: http://other/app/",
            b"Location: http://own:40001/app/",
            b"Location: http://own:4000/apples",
            b"Location: http://own:4000/",
            b"Location: login",
            b"Location: ",
            b"Refresh: 5",
            b"Origin: http://own:4000/app",
        ):
            self.assertEqual(self.received(line), line)
        for line in (b"Location: /login", b"Location: ?a", b"Location: "):
            self.assertEqual(self.received(line, HostRewriter(b"http", b"own:4000")), line)

    def test_translated_urls_depend_on_the_request(self) -> None:
        head = response(b"Location: http://own:4000/app/")
        for host in (b"a", b"b"):
            lines = response_lines(head, self.rewriter, request(b"Host: " + host))
            self.assertEqual(lines, [b"Location: http://%b/" % host])

    def test_webdav_headers_name_the_service(self) -> None:
        for sent, seen in (
            (b"Destination: https://e.test/b%20c", b"Destination: http://own:4000/app/b%20c"),
            (b"Destination: HTTPS://e.test:443/b", b"Destination: http://own:4000/app/b"),
            (b"Destination: /b", b"Destination: /app/b"),
            (b"Destination: https://other.test/b", b"Destination: https://other.test/b"),
            (
                b'If: <https://e.test/a> (<https://e.test/token> [")</x>"]) </b> (Not <DAV:no-lock>)',
                b'If: <http://own:4000/app/a> (<https://e.test/token> [")</x>"]) </app/b> (Not <DAV:no-lock>)',
            ),
        ):
            self.assertEqual(self.sent(sent), [seen])

    def test_all_forwarded_headers_name_the_service(self) -> None:
        self.assertEqual(
            self.sent(b"X-Forwarded-Port: 443", b'Forwarded: for="[::1]";Host=e.test;proto=https, for=a'),
            [b"X-Forwarded-Port: 4000", b'Forwarded: for="[::1]";Host="own:4000";proto=http, for=a'],
        )

    def test_urls_within_response_headers_are_translated(self) -> None:
        for line, seen in (
            (
                b'Link: <http://own:4000/app/2>; title="</app/x>", </app/a>; anchor="/app/b", <//cdn/app/c>',
                b'Link: <https://e.test/2>; title="</app/x>", <https://e.test/a>; anchor="https://e.test/b", '
                b"<//cdn/app/c>",
            ),
            (
                b'WWW-Authenticate: Bearer realm="/app", resource_metadata="http://own:4000/app/m"',
                b'WWW-Authenticate: Bearer realm="/app", resource_metadata="https://e.test/m"',
            ),
            (b"Access-Control-Allow-Origin: http://own:4000", b"Access-Control-Allow-Origin: https://e.test"),
            (b"Access-Control-Allow-Origin: *", b"Access-Control-Allow-Origin: *"),
            (b"HX-Redirect: /app/done", b"HX-Redirect: https://e.test/done"),
        ):
            self.assertEqual(self.received(line), seen)

    def test_redirect_may_add_the_port_of_the_service_to_the_host(self) -> None:
        rewriter = HostRewriter(b"http", b"site.test", port=4000)
        for port, seen in ((b":4000", b"https://e.test/a"), (b":80", b"https://e.test/a"), (b":81", None)):
            url = b"http://site.test%b/a" % port
            self.assertEqual(self.received(b"Location: " + url, rewriter), b"Location: " + (seen or url))

    def test_cookies_get_a_domain_and_a_path_that_browsers_send_back(self) -> None:
        for host, attributes, seen in (
            (b"www.site.lan", b"; Domain=www.site.lan; Secure", b"; Secure"),
            (b"www.site.lan:81", b";domain = .SITE.lan", b""),
            (b"www.site.lan", b"; Domain=other.lan", b"; Domain=other.lan"),
            (b"inner.e.test", b"; Domain=e.test", b"; Domain=e.test"),
            (b"test", b"; Domain=test", b""),
            (b"", b"; Domain=e.test; Path=/a/app", b"; Domain=e.test; Path=/"),
            (b"", b"; path=/a/app/admin; HttpOnly", b"; path=/admin; HttpOnly"),
            (b"", b"; Path=/a/", b"; Path=/"),
            (b"", b"; Path=/a/apples", b"; Path=/a/apples"),
            (b"", b"; Path=/a/ap", b"; Path=/a/ap"),
        ):
            line = self.received(b"Set-Cookie: path=/a/app" + attributes, HostRewriter(b"http", host, b"/a/app"))
            self.assertEqual(line, b"Set-Cookie: path=/a/app" + seen)

    def test_base_path_alone_changes_only_paths(self) -> None:
        self.rewriter = HostRewriter(b"http", b"", b"/app")
        head = request(b"Host: e.test", *self.forwarded, b"Origin: https://e.test", b"Destination: https://e.test/b")
        self.assertEqual(
            request_lines(head, self.rewriter),
            [*self.forwarded, b"Origin: https://e.test", b"Destination: https://e.test/app/b", b"Host: e.test"],
        )
        for url, seen in (
            (b"/app/login", b"/login"),
            (b"/app?a", b"/?a"),
            (b"https://e.test/app/login", b"https://e.test/login"),
            (b"https://other.test/app/login", b"https://other.test/app/login"),
            (b"/app//other.test", b"/.//other.test"),
            (b"/app/\\other.test", b"/./\\other.test"),
            (b"/apples", b"/apples"),
        ):
            self.assertEqual(self.received(b"Location: " + url), b"Location: " + seen)
