from __future__ import annotations

import time
import tracemalloc

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from pico.base.log.text import COMPLETE, Names, Redaction, cut, printable, request_text, tenths, text_of, word
from pico.base.secret_patterns import MASK
from pico.config.sections import Log
from tests.characters import ANY_CHARACTER

PRINTABLE = [
    ("", ""),
    ("plain text, with spaces", "plain text, with spaces"),
    ("zoë 日本 🎉", "zoë 日本 🎉"),
    ("a\nb", "a\\x0ab"),
    ("a\r\nb\tc", "a\\x0d\\x0ab\\x09c"),
    ("\x1b[2J\x1b]0;title\x07", "\\x1b[2J\\x1b]0;title\\x07"),
    ("\x7f\x9b31m", "\\x7f\\x9b31m"),
    ("left\u202eright\u2028next\u200b\ufeff", "left\\u202eright\\u2028next\\u200b\\ufeff"),
    ("\ud800", "\\ud800"),
    ("\U000e0001", "\\U000e0001"),
]

TEXTS = [
    (b"/plain", "/plain"),
    ("/zoë".encode(), "/zoë"),
    (b"/\xff\xc3", "/\\xff\\xc3"),
]


class EscapeTests(SynchronousTestCase):
    def test_unprintable_characters_are_escaped(self) -> None:
        for text, expected in PRINTABLE:
            self.assertEqual(printable(text), expected)

    def test_invalid_utf8_is_escaped(self) -> None:
        for data, expected in TEXTS:
            self.assertEqual(text_of(data), expected)

    def test_long_text_is_truncated_visibly(self) -> None:
        self.assertEqual([cut("zoë!", limit) for limit in (3, 4, 5)], ["zoë…", "zoë!", "zoë!"])

    def test_every_character_becomes_printable(self) -> None:
        for number in range(0x3100):
            char = chr(number)
            if not char.isprintable():
                assert printable(char).isprintable(), number
            elif number < 128:
                assert printable(char) == char

    @settings(derandomize=True, deadline=None)
    @given(st.text(ANY_CHARACTER))
    def test_any_text_becomes_one_printable_line(self, text: str) -> None:
        self.assertTrue(printable(text).isprintable())
        self.assertLessEqual(len(printable(text).splitlines()), 1)


class RequestTextTests(SynchronousTestCase):
    def test_tenths_are_rounded(self) -> None:
        for value, text in (
            (0.0, "0.0"),
            (0.04, "0.0"),
            (0.06, "0.1"),
            (1.96, "2.0"),
            (250.0, "250.0"),
            (1e9, "1000000000.0"),
        ):
            self.assertEqual(text, tenths(value))
            self.assertEqual(tenths(value), f"{value:.1f}")

    def test_empty_fields_are_omitted_or_a_dash(self) -> None:
        self.assertEqual(
            request_text("GET", "/", 200, "web", "10.0.0.1", 0.00123, 33, 0, COMPLETE, "r", None, None),
            "GET / 200 web 10.0.0.1 1.2ms 33B id=r",
        )
        self.assertEqual(
            request_text("GET", "/", 400, "", "", 0.0, 0, 0, COMPLETE, "", None, None), "GET / 400 - - 0.0ms 0B"
        )

    def test_blanks_cannot_forge_fields(self) -> None:
        forged = 'shop 10.9.9.9 3.1ms 512B id=1 "GET\n'
        self.assertEqual(
            r"""GET / 200 "shop 10.9.9.9 3.1ms 512B id=1 \"GET\x0a" c 0.0ms 0B <a: "b <c: d\\" """.strip(),
            request_text("GET", "/", 200, forged, "c", 0.0, 0, 0, COMPLETE, "", {"a": ["b <c: d\\"]}, None),
        )

    def test_fields_with_quotation_marks_are_unambiguous(self) -> None:
        for text, field in (('a"b', 'a"b'), ('"a', r'"\"a"'), ("a\\", "a\\"), ("a \\", r'"a \\"'), ("", "")):
            self.assertEqual(word(text), field)

    def test_retries_outcome_and_headers_follow(self) -> None:
        self.assertEqual(
            request_text(
                "GET", "/\n", 502, "web", "c", 0.01, 5, 2, "lost", "r", {"accept": ["a", "b"]}, {"server": ["\x1b"]}
            ),
            r"GET /\x0a 502 web c 10.0ms 5B retries=2 (lost) id=r <accept: a <accept: b >server: \x1b",
        )


#: What stands for a secret in the cases below.
SECRET = "s3cr3t"

#: Texts in which the secret must not be read, and what must still be.
HIDDEN = [
    ("/a?token=s3cr3t", f"/a?token={MASK}"),
    ("/a?x=1&access_token=s3cr3t&y=2", f"/a?x=1&access_token={MASK}&y=2"),
    ("/a?Access-Token=s3cr3t;y=2", f"/a?Access-Token={MASK};y=2"),
    ("/a?api_key=s3cr3t&apikey=s3cr3t&key=s3cr3t", f"/a?api_key={MASK}&apikey={MASK}&key={MASK}"),
    ("/a?password=s3cr3t&passwd=s3cr3t&pwd=s3cr3t", f"/a?password={MASK}&passwd={MASK}&pwd={MASK}"),
    ("/a?user[password]=s3cr3t&token[]=s3cr3t", f"/a?user[password]={MASK}&token[]={MASK}"),
    ("/a?%74oken=s3cr3t&to%6ben=s3cr3t", f"/a?%74oken={MASK}&to%6ben={MASK}"),
    ("/a?token=s3cr3t%26x&x=1", f"/a?token={MASK}&x=1"),
    ("/a?token=a=s3cr3t", f"/a?token={MASK}"),
    ("/a?otp=s3cr3t&totp=s3cr3t&sid=s3cr3t", f"/a?otp={MASK}&totp={MASK}&sid={MASK}"),
    ("/a?SAMLResponse=s3cr3t&ticket=s3cr3t", f"/a?SAMLResponse={MASK}&ticket={MASK}"),
    ("/a?PHPSESSID=s3cr3t&passphrase=s3cr3t&pass=s3cr3t", f"/a?PHPSESSID={MASK}&passphrase={MASK}&pass={MASK}"),
    ("/a?code=s3cr3t&state=1", f"/a?code={MASK}&state=1"),
    ("/a?X-Amz-Signature=s3cr3t&X-Amz-Credential=s3cr3t", f"/a?X-Amz-Signature={MASK}&X-Amz-Credential={MASK}"),
    ("/blob?sv=1&sig=s3cr3t", f"/blob?sv=1&sig={MASK}"),
    ("/a;jsessionid=s3cr3t?x=1", f"/a;jsessionid={MASK}?x=1"),
    ("/cb#id_token=s3cr3t", f"/cb#id_token={MASK}"),
    ("http://u:s3cr3t@h/a", f"http://{MASK}@h/a"),
    ("http://u:p@s3cr3t@h/a", f"http://{MASK}@h/a"),
    ("/fetch/http://u:s3cr3t@h/a", f"/fetch/http://{MASK}@h/a"),
    ("/a?u=http://h/?token=s3cr3t", f"/a?u=http://h/?token={MASK}"),
    ("/a?u=http%3A%2F%2Fh%2F%3Ftoken%3Ds3cr3t&x=1", f"/a?u={MASK}&x=1"),
    ("/a?u=http%3A%2F%2Fu%3As3cr3t%40h%2F", f"/a?u={MASK}"),
    ("/a?u=%2Fb%3Fv%3D%252Fc%253Ftoken%253Ds3cr3t", f"/a?u={MASK}"),
    ("/a?h=Bearer%20s3cr3t", f"/a?h={MASK}"),
    ("http://a--s3cr3tabcdefgh2345.example.com/", f"http://a--{MASK}.example.com/"),
    ("a--S3cr3tabcdefgh2345.example.com:8000", f"a--{MASK}.example.com:8000"),
    ("a--s3cr3tabcdefg2345.example.com", f"a--{MASK}.example.com"),
    ("a--s3cr3tabcdefghh2345.example.com", f"a--{MASK}.example.com"),
    ("Bearer s3cr3t", f"Bearer {MASK}"),
    ("basic  s3cr3t, Bearer s3cr3t", f"basic {MASK}, Bearer {MASK}"),
    ('{"auth": "Bearer s3cr3t"}', f'{{"auth": "Bearer {MASK}"}}'),
]

#: What is no secret.
SHOWN = [
    "/",
    "/a?x=1&y=2",
    "/a?q=token",
    "/a?author=me&keys=1&codec=x&passing",
    "/token/s?x=1",
    "/a?u=http%3A%2F%2Fh%2F%3Fx%3D1",
    "/a?token=",
    "/a?token",
    "user@example.com",
    "/@user//x",
    "a basic text",
]

HEADERS = [
    ("authorization", True),
    ("Proxy-Authorization", True),
    ("x-piko-authorization", True),
    ("cookie", True),
    ("set-cookie", True),
    ("x-api-key", True),
    ("x-auth", True),
    ("x-auth-token", True),
    ("x-amz-security-token", True),
    ("x-csrf-token", True),
    ("x-hub-signature-256", True),
    ("sec-websocket-protocol", True),
    ("accept", False),
    ("user-agent", False),
    ("content-type", False),
    ("www-authenticate", False),
]


class NamesTests(SynchronousTestCase):
    def test_star_matches_any_text_and_case_is_ignored(self) -> None:
        names = Names(["a", "*b", "c*", "*d*", "e.f"])
        for name in ("a", "A", "b", "xb", "c", "cx", "d", "xdx", "e.f"):
            self.assertIn(name, names)
        for name in ("", "ax", "xa", "bx", "xc", "exf", "x"):
            self.assertNotIn(name, names)
        self.assertIn("", Names(["*"]))

    def test_time_is_linear_in_the_name_and_long_names_are_not_remembered(self) -> None:
        names = Names(["a*a*a*a*b"])
        self.assertIn("a" * 100_000 + "b", names)
        self.assertNotIn("a" * 100_000, names)
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        for number in range(1000):
            self.assertNotIn(f"{number}" + "x" * 10_000, names)
        self.assertLess(tracemalloc.get_traced_memory()[0], 1_000_000)

    def test_empty_set_contains_nothing(self) -> None:
        names = Names([])
        self.assertFalse(names)
        self.assertNotIn("", names)
        self.assertTrue(Names(["a"]))


class RedactionTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.redaction = Redaction(Log().redact)

    def test_secrets_in_urls_are_hidden(self) -> None:
        for text, expected in HIDDEN:
            self.assertEqual(self.redaction.text(text), expected)
            self.assertNotIn(SECRET, self.redaction.text(text))

    def test_other_text_is_unchanged(self) -> None:
        for text in SHOWN:
            self.assertEqual(self.redaction.text(text), text)

    def test_secret_headers_are_hidden(self) -> None:
        for name, hidden in HEADERS:
            self.assertEqual(self.redaction.header(name, b"value", 9), MASK if hidden else "value", name)
        referer = self.redaction.header("referer", b"https://u:p@h/?token=a", 99)
        self.assertEqual(referer, f"https://{MASK}@h/?token={MASK}")

    def test_text_is_cut_before_it_is_redacted(self) -> None:
        for data, expected in [
            (b"/0123456789", "/0123456789"),
            (b"/0123456789012345678", "/01234567890123456…"),
            (b"/0?token=s3cr3t&abcdefgh", f"/0?token={MASK}&…"),
            (b"//u:s3cr3t-0123456789@h", f"//{MASK}…"),
            (b"/?u=%2F%2Fu:s3cr3t-0123456789%40h", f"/?u={MASK}…"),
            ("/日本日本日本日本日本日本日本日本日本日本".encode(), "/日本日本日本日本日本日本日本日本日…"),
            (b"/?sid=&sid=a&sid=b", f"/?sid=&sid={MASK}"[:18] + "…"),
        ]:
            self.assertEqual(self.redaction.excerpt(data, 18), expected)

    def test_names_can_be_configured(self) -> None:
        redaction = Redaction(["*animal"])
        self.assertEqual(redaction.text("/?my_animal=cat&token=1"), f"/?my_animal={MASK}&token=1")
        self.assertEqual(Redaction([]).text("/?token=1"), "/?token=1")

    @settings(derandomize=True, deadline=None)
    @given(st.text(ANY_CHARACTER))
    def test_redaction_is_idempotent(self, text: str) -> None:
        once = self.redaction.text(text)
        self.assertEqual(self.redaction.text(once), once)

    def test_redaction_takes_linear_time(self) -> None:
        begin = time.process_time()
        for text in ("//" * 8000, "/?" + "a=%3Fb%3D" * 1800, "?;" * 8000, "Bearer " * 2000, "/?x=" + "%25" * 5000):
            self.redaction.text(text)
        self.assertLess(time.process_time() - begin, 5)
