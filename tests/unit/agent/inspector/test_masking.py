from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.inspector.masking import (
    MASK,
    mask_header,
    mask_target,
    mask_text,
    restore_header,
    restore_target,
    restore_text,
)

HEADERS = [
    ("Authorization", "Bearer abc.def", f"Bearer {MASK}"),
    ("authorization", "Basic dTpw", f"Basic {MASK}"),
    ("authorization", "abc", MASK),
    ("cookie", "a=1; session=xyz; flag", f"a={MASK}; session={MASK}; flag"),
    ("set-cookie", "session=xyz; Path=/; HttpOnly", f"session={MASK}; Path=/; HttpOnly"),
    ("webhook-signature", "v1,K5oZfzN95Z9UVu1EsfQmfVNQhnkZ2pj9o9NDN/H/pI4=", f"v1,{MASK}"),
    (
        "stripe-signature",
        "t=1492774577,v1=5257a869e7ecebeda32affa62cdca3fa51cad7e77a0e56ff536d0ce8",
        f"t=1492774577,v1={MASK}",
    ),
    ("x-api-key", "short", MASK),
    ("x-api-key", "abcdefghijklmnop!xyz", MASK),
    ("x-shopify-hmac-sha256", "abc=", MASK),
    ("location", "/cb#access_token=abc&a=1", f"/cb#access_token={MASK}&a=1"),
    ("link", '</a?api_key=abc>; rel="next"', f'</a?api_key={MASK}>; rel="next"'),
    ("sec-websocket-protocol", "v1, eyJhbGciOiJI.eyJzdWIiOiJh.c2ln", f"v1, {MASK}"),
    ("access-control-allow-credentials", "true", "true"),
    (
        "x-hub-signature-256",
        "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17",
        f"sha256={MASK}",
    ),
    ("location", "/in?token=abc&next=/", f"/in?token={MASK}&next=/"),
    ("referer", "https://shop.example.com/?pico-key=abc", f"https://shop.example.com/?pico-key={MASK}"),
    ("host", "photos--k7m2q9xw4tn3hc5vd8.example.com", f"photos--{MASK}.example.com"),
    ("content-type", "application/json", "application/json"),
    ("x-request-id", "01JFX3T8Q2012345678", "01JFX3T8Q2012345678"),
    ("idempotency-key", "k1", "k1"),
    ("x-upstream", "Basic YW5uOm90dGVyMQ==", f"Basic {MASK}"),
    ("x-plan", "Basic Subscription", "Basic Subscription"),
]

BODIES = [
    (
        '{"user": "ada", "password": "x\\"y", "n": 1}',
        "application/json",
        f'{{"user": "ada", "password": "{MASK}", "n": 1}}',
    ),
    (
        '{"access_token":"abc","max_tokens":100,"token_type":"bearer"}',
        "",
        f'{{"access_token":"{MASK}","max_tokens":100,"token_type":"bearer"}}',
    ),
    ('{"secret": "cut he', "application/json", f'{{"secret": "{MASK}'),
    ("user=ada&password=x%20y", "application/x-www-form-urlencoded", f"user=ada&password={MASK}"),
    ("Your password has been changed.", "text/plain", "Your password has been changed."),
]

FORM = "application/x-www-form-urlencoded"
MULTIPART = '--b\r\nContent-Disposition: form-data; name="{}"\r\n\r\n{}\r\n--b--\r\n'

#: Bodies in which the place of the secret is marked with §, and their types.
NOTATIONS = [
    ('{"Authorization": ["§", {"a": "§"}], "user": "ada"}', "application/json"),
    ('{"user": "ada", "password":\n' + " " * 40 + '"§"}', FORM),
    ('{"pass\\u0077ord": "§"}', "application/json"),
    ('{"body": "{\\"token\\": \\"§\\", \\"n\\": 1}"}', "application/json"),
    ('{"next": "https://a.test/cb?x=1\\u0026access_token=§"}', "application/json"),
    ('{"query": "mutation { login(password: \\"§\\") { id } }"}', "application/json"),
    ('{"headers": [["X-A", "Bearer §"]], "db": "postgres://ada:§@db/x"}', "application/json"),
    ('event: a\ndata: {"access_token":\ndata: "§"}\n\n', "text/event-stream"),
    ("data: token=§\n\n", "text/event-stream"),
    ('42["login",{"token":"§"}]', ""),
    ("CONNECT\nlogin:ada\npasscode:§\n\n", ""),
    ("user%5Bpassword%5D=§&user[token][]=§&name=ada", "Application/X-WWW-Form-Urlencoded"),
    ("payload=%7B%22token%22%3A+%22§%22%2C%22n%22%3A1%7D", FORM),
    ("next=%2Fcb%3Ftoken%3D§&x=1", FORM),
    ("access_token=§&scope=repo", "text/plain"),
    (MULTIPART.format("password", "§"), "multipart/form-data; boundary=b"),
    (MULTIPART.format("metadata", '{"api_key": "§"}'), 'multipart/form-data; boundary="b"'),
    ('<s:Password Type="text">§</s:Password><a secret="§"/><pin><![CDATA[§]]></pin>', "text/xml"),
    ('<input name="csrf_token" type="hidden" value="§"><a href="/?a=1&amp;token=§">', "text/html"),
    ("<token>\n  §</token><user>ada</user>", "text/xml"),
    ("x: {api_key: §, user: ada}\n", "application/yaml"),
    ("/in?a=1;token=§", "text/plain"),
    ("db:\n  password: §\n  host: a\n", "application/yaml"),
]


class MaskingTests(SynchronousTestCase):
    def test_headers(self) -> None:
        for name, value, expected in HEADERS:
            with self.subTest(name, value=value):
                self.assertEqual(mask_header(name, value), expected)

    def test_bodies(self) -> None:
        for text, content_type, expected in BODIES:
            with self.subTest(text):
                self.assertEqual(mask_text(text, content_type), expected)

    def test_every_notation_is_masked_and_restored_after_an_edit(self) -> None:
        for pattern, content_type in NOTATIONS:
            with self.subTest(pattern):
                text, masked = pattern.replace("§", "hunter22"), pattern.replace("§", MASK)
                self.assertEqual(mask_text(text, content_type), masked)
                self.assertEqual(restore_text(masked + " ", text, content_type).strip(), text.strip())

    def test_everything_below_a_secret_name_is_masked_and_restored_after_an_edit(self) -> None:
        for notation, secret, content_type in (
            ("secret: §\nuser: ada\n", "|-\n  one\n\n  two", "text/plain"),
            ("- token:\n    §\n  user: ada\n", "id: one\n    value: two", "text/plain"),
            ("token:\r\n- §\r\nuser: ada", "one\r\n- two", "text/plain"),
            ("secret: §\nuser: ada\n", "| # a comment\n  one", "text/plain"),
            ("token: §\nuser: ada\n", "# a comment\n  - one", "text/plain"),
            ("api_key: §\nuser: ada\n", "!!binary |\n  b25l", "text/plain"),
            ('"password":\n  - §\nuser: ada\n', "one", "application/yaml"),
            ('"password": §\nuser: ada\n', "one", "application/yaml"),
            ("<secret>§</secret><user>ada</user>", "<!-- a comment --><v>one</v>", "text/xml"),
            ("token: §\nuser: ada", "[one, two]", "application/yaml"),
            ("<token>§</token><user>ada</user>", "<v>one</v><v>two</v>", "text/xml"),
            ("<user>ada</user><token>§", "<v>one</v><v>tw", "text/xml"),
        ):
            original, masked = notation.replace("§", secret), notation.replace("§", MASK)
            self.assertEqual(mask_text(original, content_type), masked)
            edited = restore_text(masked.replace("ada", "bob"), original, content_type)
            self.assertEqual(edited, original.replace("ada", "bob"))

    def test_html_that_resembles_yaml_or_xml_stays_visible(self) -> None:
        page = 'Password:\n  <input name="p">\n<token><b>here</b>'
        self.assertEqual(mask_text(page, "text/html"), page)

    def test_number_is_masked_as_a_string_and_restored_as_a_number(self) -> None:
        self.assertEqual(mask_text('{"pin": 987654, "has_token": true}', ""), f'{{"pin": "{MASK}", "has_token": true}}')
        self.assertEqual(restore_text(f'{{"a": 1, "pin": "{MASK}"}}', '{"pin": 98}', ""), '{"a": 1, "pin": 98}')

    def test_targets(self) -> None:
        self.assertEqual(mask_target("/a?x=1&api_key=abc"), f"/a?x=1&api_key={MASK}")
        self.assertEqual(mask_target("/token=abc"), "/token=abc")
        private = "/?next=https://photos--k7m2q9xw4tn3hc5vd8.example.com/"
        self.assertEqual(mask_target(private), f"/?next=https://photos--{MASK}.example.com/")
        self.assertEqual(restore_target(mask_target(private), private), private)

    def test_what_is_still_masked_gets_its_value_back(self) -> None:
        for text, content_type, _ in BODIES:
            with self.subTest(text):
                self.assertEqual(restore_text(mask_text(text, content_type), text, content_type), text)
        original = '{"password": "x", "user": {"password": "y"}}'
        edited = f'{{"password": "new", "user": {{"password": "{MASK}"}}, "token": "{MASK}"}}'
        restored = f'{{"password": "new", "user": {{"password": "y"}}, "token": "{MASK}"}}'
        self.assertEqual(restore_text(edited, original, "json"), restored)
        self.assertEqual(restore_target(f"/b?token={MASK}&x=2", "/a?x=1&token=abc"), "/b?token=abc&x=2")
        self.assertEqual(restore_header("Authorization", f"Bearer {MASK}", "Bearer abc"), "Bearer abc")
        self.assertEqual(restore_header("Authorization", "Bearer new", "Bearer abc"), "Bearer new")
        self.assertEqual(restore_header("Cookie", f"c=3; b={MASK}", "a=1; b=2"), "c=3; b=2")
