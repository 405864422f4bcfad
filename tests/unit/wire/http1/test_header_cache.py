"""Header sections that :class:`pico.wire.http1.headers.HeaderCache` recognises, and those that it must not."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.errors import RemoteProtocolError
from pico.wire.http1.headers import Fields, HeaderCache

ID = b"X-Request-Id: "
REST = b"Host: a\r\nAccept: b\r\nConnection: close, x-y\r\nContent-Length: 3"


def meaning(fields: Fields) -> dict[str, object]:
    """Return what a section says about its message."""
    names = "headers host host_fault content_length chunked keep_alive connection_options expect upgrade"
    return {name: getattr(fields, name) for name in names.split()}


class HeaderCacheTests(SynchronousTestCase):
    def test_lines_and_sections_with_secrets_are_not_cached(self) -> None:
        cache = HeaderCache()
        secret = b"Authorization: Basic x"
        self.assertIsNot(cache.header(secret), cache.header(secret))
        self.assertIs(cache.header(b"A: b"), cache.header(b"A: b"))
        section = b"A: b\r\n" + secret
        self.assertIsNot(cache.fields(section), cache.fields(section))
        self.assertIs(cache.fields(b"A: b"), cache.fields(b"A: b"))

    def test_only_recent_lines_and_sections_are_kept(self) -> None:
        cache = HeaderCache(size=16)
        first = cache.fields(b"X: 0")
        for number in range(1, 40):
            self.assertIs(cache.fields(b"X: %d" % number), cache.fields(b"X: %d" % number))
        self.assertIsNot(cache.fields(b"X: 0"), first)
        self.assertIsNot(cache.header(b"X: 0"), first.headers[0])

    def test_only_the_cache_of_a_connection_remembers_a_section_with_a_secret(self) -> None:
        shared = HeaderCache(skip_first=ID)
        ours, theirs = shared.of_connection(), shared.of_connection()
        for secret in (b"Authorization: Bearer t", b"Cookie: a=b", b"X-Api-Key: k"):
            section = b"A: b\r\n" + secret
            fields = ours.fields(section)
            self.assertIs(ours.fields(section), fields)
            self.assertIs(ours.fields(ID + b"1\r\n" + section).rest, fields)
            self.assertIsNot(theirs.fields(section), fields)
            self.assertIsNot(shared.fields(section), shared.fields(section))
            self.assertIsNot(ours.fields(section + b"x"), fields)
            self.assertIsNot(ours.fields(section), fields)
        self.assertIs(ours.fields(b"A: b"), theirs.fields(b"A: b"))
        # The streams of a connection that uses HTTP/2 belong to the same client.
        self.assertIs(ours.of_connection(), ours)

    def test_sections_with_unique_values_or_much_text_are_not_remembered(self) -> None:
        cache = HeaderCache().of_connection()
        for section in (
            b"Cookie: a\r\nX-Request-Id: 1",
            b"traceparent: 1",
            b"Cookie: " + b"x" * 4096,
            b"a:\r\n" * 32 + b"Cookie: a",
        ):
            self.assertIsNot(cache.fields(section), cache.fields(section))

    def test_value_is_that_of_the_first_header_of_a_name(self) -> None:
        fields = HeaderCache().fields(b"A: 1\r\na: 2\r\nB:")
        self.assertEqual([fields.value(name) for name in (b"a", b"b", b"c")], [b"1", b"", b""])

    def test_used_sections_stay_cached(self) -> None:
        cache = HeaderCache(size=16)
        first = cache.fields(b"X: 0")
        for number in range(1, 40):
            cache.fields(b"X: %d" % number)
            self.assertIs(cache.fields(b"X: 0"), first)

    def test_upgrade_to_h2c_is_ignored(self) -> None:
        for offered, kept in (
            (b"h2c", None),
            (b"H2C", None),
            (b"websocket", b"websocket"),
            (b"h2c, websocket", b"websocket"),
            (b"foo/1 ,h2c", b"foo/1"),
            (b"foo\r\nUpgrade: h2c", b"foo"),
        ):
            fields = HeaderCache().fields(b"Connection: upgrade\r\nUpgrade: " + offered)
            self.assertEqual(fields.upgrade, kept, offered)

    def test_blanks_before_an_invalid_character_are_read_once(self) -> None:
        # With a quadratic pattern this test does not end in hours.
        blanks = b" \t" * 500_000
        with self.assertRaises(RemoteProtocolError):
            HeaderCache().fields(b"X:" + blanks + b"\x01")
        self.assertEqual(HeaderCache().fields(b"X:" + blanks + b"a" + blanks).headers[0].value, b"a")


class SkippedFirstLineTests(SynchronousTestCase):
    """A first line whose value is always different."""

    def test_sections_that_differ_in_the_first_line_share_the_rest(self) -> None:
        cache = HeaderCache(skip_first=ID)
        first = cache.fields(ID + b"1\r\n" + REST)
        assert first.rest is not None
        first.rest.note = "noted"
        second = cache.fields(ID + b"2\r\n" + REST)
        self.assertIs(second.rest, first.rest)
        self.assertIs(cache.fields(REST), first.rest)
        self.assertIsNone(second.note)
        self.assertEqual([header.value for header in second.headers], [b"2", b"a", b"b", b"close, x-y", b"3"])
        self.assertEqual(first.headers[0].value, b"1")

    def test_skipping_does_not_change_the_meaning(self) -> None:
        for value, section in (
            (b"1", b"\r\n" + REST),
            (b"1", b"\r\nTransfer-Encoding: chunked\r\nExpect: 100-continue"),
            (b"\t 1 2 \xff \t", b"\r\nUpgrade: a\r\nUpgrade: b\r\nConnection: upgrade"),
            (b"1", b"\r\nHost: a\r\nHost: a"),
            (b"", b""),
        ):
            section = ID + value + section
            whole, skipped = HeaderCache(len).fields(section), HeaderCache(len, skip_first=ID).fields(section)
            self.assertEqual(meaning(skipped), meaning(whole), section)

    def test_skipping_accepts_nothing_malformed(self) -> None:
        for section in (
            ID + b"1\r\n folded",
            ID + b"1\r\nno colon",
            ID + b"1\r\nHost: a\r\n\r\n",
            ID + b"1\r\nContent-Length: 1\r\nContent-Length: 1",
            ID + b"\x00\r\nHost: a",
            ID + b"a\rb\r\nHost: a",
        ):
            for cache in (HeaderCache(), HeaderCache(skip_first=ID)):
                with self.assertRaises(RemoteProtocolError):
                    cache.fields(section)

    def test_the_line_is_not_skipped_elsewhere_or_if_spelled_differently(self) -> None:
        cache = HeaderCache(skip_first=ID)
        for section in (b"Host: a\r\nX-Request-Id: 1", b"x-request-id: 1\r\nHost: a"):
            fields = cache.fields(section)
            self.assertIsNone(fields.rest)
            self.assertIsNot(cache.fields(section), fields)
