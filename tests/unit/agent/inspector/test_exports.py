from __future__ import annotations

import json
import subprocess
from itertools import product
from urllib.parse import parse_qsl

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.inspector.bodies import compress
from pico.agent.inspector.exports import FORMS, export
from pico.agent.inspector.masking import MASK
from tests.executables import tool
from tests.unit.agent.inspector.entries import add_entry, make_store

SERVICE = "http://localhost:3000"

JSON = b"Content-Type: application/json"

BODIES = [
    b"@/etc/passwd",
    b'it\'s \\n $HOME `id` "x" !!\ntwo\n',
    b"\r'; echo ran; #",
    b"'; echo ran; '",
    b"-v %s \\c\t\x001\n\n",
    "\x1b[31mred é".encode(),
    bytes(range(256)),
    b"a'" * 5_000,
    b"a\\%" * 30_000,
]


class ExportTests(SynchronousTestCase):
    def test_curl(self) -> None:
        entry = add_entry(make_store(), b"PUT /a?x=1", b"X-A: it's", b"Authorization: Bearer abc", body=b"hi")
        expected = (
            "curl \\\n  --request PUT \\\n  'http://localhost:3000/a?x=1' \\\n  --header 'x-a: it'\\''s' \\\n"
            "  --header 'authorization: Bearer {}' \\\n  --header 'host: shop.test' \\\n"
            "  --header 'accept:' \\\n  --header 'user-agent:' \\\n  --header 'content-type:' \\\n  --data-raw 'hi'"
        )
        self.assertEqual(export(entry, "curl", SERVICE), expected.format(MASK))
        self.assertEqual(export(entry, "curl", SERVICE, secrets=True), expected.format("abc"))

    def test_every_shell_passes_every_body_to_curl_as_it_was(self) -> None:
        # A curl that prints what it would send. The system tests run the real one.
        fake = 'curl() { for last; do :; done; if [ "$last" = @- ]; then cat; else printf %s "$last"; fi; }\n'
        for shell, body in product(("dash", "bash", "zsh"), BODIES):
            with self.subTest(shell, body=body[:20]):
                command = export(add_entry(make_store(), b"POST /", body=body), "curl", SERVICE, secrets=True)
                done = subprocess.run([tool(shell)], input=(fake + command).encode(), capture_output=True, check=True)
                self.assertEqual(done.stdout, body)
                self.assertTrue(command.replace("\n", "").isprintable())
                self.assertLess(max(map(len, command.encode().splitlines())), 4096)

    def test_no_export_has_a_secret_unless_it_is_asked_for(self) -> None:
        body = b'{"password": "hunter22"}'
        for form, encoding in product(FORMS, ("identity", "gzip", "br", "zstd")):
            with self.subTest(form, encoding=encoding):
                lines, packed = (b"Content-Encoding: " + encoding.encode(), JSON), compress(body, encoding)
                entry = add_entry(
                    make_store(),
                    b"POST /?user[token]=hunter22",
                    *lines,
                    b"Cookie: a=hunter22",
                    body=packed,
                    answer=packed,
                    answer_lines=(*lines, b"Location: /cb?access_token=hunter22"),
                )
                masked = export(entry, form, SERVICE)
                self.assertNotIn("hunter22", masked)
                self.assertIn("password", masked)
                self.assertIn("hunter22", export(entry, form, SERVICE, secrets=True))

    def test_body_that_cannot_be_searched_for_secrets_is_left_out(self) -> None:
        entry = add_entry(make_store(), b"POST /", b"Content-Encoding: lz4", body=b"hunter22")
        for form in FORMS:
            made = export(entry, form, SERVICE)
            self.assertNotIn("hunter22", made)
            self.assertIn("Content-Encoding that Pico cannot decode", made)

    def test_every_export_says_that_a_body_was_cut(self) -> None:
        entry = add_entry(make_store(max_body=2), b"POST /", body=b"abc")
        for form in FORMS:
            self.assertIn("only 2 of 3 bytes", export(entry, form, SERVICE))

    def test_har_has_the_fields_of_version_1_2(self) -> None:
        packed = compress(b"x" * 300_000, "gzip")
        lines = (b"Content-Encoding: gzip", b"Set-Cookie: b=2; Path=/")
        entry = add_entry(
            make_store(), b"PUT /?a=%201&b", b"Cookie: a=1", body=b"\x89\xff\0", answer=packed, answer_lines=lines
        )
        (made,) = json.loads(export(entry, "har", SERVICE, secrets=True))["log"]["entries"]
        request, response = made["request"], made["response"]
        self.assertEqual(request["queryString"], [{"name": "a", "value": " 1"}, {"name": "b", "value": ""}])
        self.assertEqual((request["postData"]["text"], request["postData"]["_encoding"]), ("if8A", "base64"))
        self.assertEqual(
            request["cookies"] + response["cookies"], [{"name": "a", "value": "1"}, {"name": "b", "value": "2"}]
        )
        content = {"size": 300_000, "compression": 300_000 - len(packed), "mimeType": "", "text": "x" * 300_000}
        self.assertEqual((response["content"], response["bodySize"]), (content, len(packed)))

    def test_httpx_and_pytest_are_valid_and_expect_the_answer(self) -> None:
        entry = add_entry(
            make_store(),
            b"POST /hooks/new",
            b"Content-Type: application/json",
            body='{"a": "é"}'.encode(),
            answer=b'{"id": 17, "at": "2026-12-24", "total": 12.5, "names": ["x", null]}',
            answer_lines=(b"Content-Type: application/json",),
        )
        self.assertIn("print(response.status_code", export(entry, "httpx", SERVICE))
        test = export(entry, "pytest", SERVICE)
        compile(test, "test", "exec")
        self.assertIn("def test_post_hooks_new() -> None:", test)
        expected = test[test.index("assert answer == ") :]
        answer = {"id": 99, "at": "2027-01-01", "total": 12.5, "names": ["x", None]}
        exec(expected.replace("\n    ", "\n"), {"answer": answer})
        self.assertRaises(AssertionError, exec, expected.replace("\n    ", "\n"), {"answer": answer | {"total": 13}})

    def test_har_and_json_have_both_bodies(self) -> None:
        entry = add_entry(
            make_store(),
            b"POST /?token=abc",
            b"Content-Type: application/x-www-form-urlencoded",
            body=b"user=ada&password=x",
            answer=b"\xff\xd8",
            answer_lines=(b"Content-Type: image/jpeg",),
        )
        (sent,) = json.loads(export(entry, "har", SERVICE))["log"]["entries"]
        self.assertEqual(sent["request"]["url"], f"http://localhost:3000/?token={MASK}")
        self.assertEqual(dict(parse_qsl(sent["request"]["postData"]["text"])), {"user": "ada", "password": MASK})
        self.assertEqual(
            sent["response"]["content"], {"size": 2, "mimeType": "image/jpeg", "text": "/9g=", "encoding": "base64"}
        )
        made = json.loads(export(entry, "json", SERVICE, secrets=True))
        self.assertEqual((made["request"]["text"], made["response"]["text"]), ("user=ada&password=x", "/9g="))

    def test_json_has_nothing_that_a_terminal_obeys(self) -> None:
        text = "\x9b31m \x1b[31m é \u202e"
        made = export(add_entry(make_store(), answer=text.encode()), "json", SERVICE)
        self.assertEqual(json.loads(made)["response"]["text"], text)
        self.assertTrue(all(each.isprintable() or each == "\n" for each in made))

    def test_unknown_form_names_the_others(self) -> None:
        error = self.assertRaises(ValueError, export, add_entry(make_store()), "wget", SERVICE)
        self.assertEqual(str(error), "'wget' is not a form; must be curl, httpx, pytest, har or json")
        self.assertEqual(len(FORMS), 5)
