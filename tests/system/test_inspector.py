"""Tests for the page of the inspector, with a browser, and for the commands that show the same."""

from __future__ import annotations

import json
import subprocess
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread
from urllib.parse import quote, urlsplit

from playwright.sync_api import Page

from tests.executables import tool
from tests.system.case import Node, SharedTestbedTestCase, Testbed, pico
from tests.system.http_client import fetch, request_bytes
from tests.system.processes import PICO, Program
from tests.system.services import HTTPService
from tests.unit.testing.browser import visit

CRLF = "\r\n"

#: What visitors and services try to smuggle into the page.
SCRIPT = "<img src=x onerror='top.hacked=1'><script>top.hacked=1; document.title='hacked'</script>"


def page_with(text: str) -> str:
    """The target at which the service answers with a page."""
    head = f"HTTP/1.1 200 OK{CRLF}Content-Type: text/html{CRLF}X-A: {text}{CRLF * 2}"
    return f"/raw?bytes={quote(head)}{quote(f'<p>hello{text}')}"


JSON = [("Content-Type", "application/json")]

CONFIG = """
inspect: {bind_addr: 4040}
listeners:
- {endpoint_id: e, addr: %d, access: [{deny: everyone, method: HEAD}, {allow: everyone}]}
"""

#: Targets, headers and bodies that shells, curl or httpx might change.
EXPORTED = [
    ('/describe?n=[1-30]&f={"a":1,"b":2}', [("X-A", "Z\xfcrich '$(id)' !!"), ("X-B", "Z\xc3\xbcrich\t%s")], None),
    ("/describe/../b'", [("X-Empty", ""), ("X-Long", "a'" * 2000)], b"\r'; exit 3; #"),
    ("/describe/large", JSON, b'["' + b"x" * 200_000 + b'"]'),
    ("/describe/binary", [], bytes(range(256))),
]

#: Requests whose views differ, and what they show.
PAGES = {
    "/describe?token=x": "digest",
    "/status/500": "500",
    page_with(""): "Preview",
    "/bytes?n=2000": "no text",
}

#: Watches whether what one reads moves, and by how many pixels.
WATCH = """() => {
  const row = document.querySelector("[aria-current]"), top = row.getBoundingClientRect().top;
  window.moved = 0;
  const look = () => {
    window.moved = Math.max(window.moved, Math.abs(row.getBoundingClientRect().top - top), row.isConnected ? 0 : 9999);
    requestAnimationFrame(look);
  };
  look();
}"""

#: Scrolls through the list, and returns the numbers of all requests in it.
NUMBERS = """async () => {
  const list = document.querySelector(".list"), found = new Set();
  for (let top = 0; top < list.scrollHeight; top += 400) {
    list.scrollTop = top;
    await new Promise(requestAnimationFrame);
    await new Promise(requestAnimationFrame);
    for (const link of list.querySelectorAll("tbody a")) found.add(+link.hash.slice(1));
  }
  return [...found].sort((one, two) => one - two);
}"""


class InspectorTests(SharedTestbedTestCase):
    """Each test begins without requests."""

    agent: Program
    environment: dict[str, str]
    link: str
    node: Node
    service: HTTPService

    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        cls.service = testbed.run(HTTPService("s"))
        cls.node = testbed.node()
        cls.environment = {"XDG_STATE_HOME": str(testbed.directory)}
        url = f"http://127.0.0.1:{cls.node.upstream}"
        config = testbed.directory / "inspected.yaml"
        config.write_text(CONFIG % cls.service.port)
        command = [*PICO, "agent", "start", "--config.path", str(config), "--connect.url", url]
        cls.agent = testbed.start("agent", command, environment=cls.environment)
        cls.node.wait_for_tunnels("e")
        cls.link = cls.pico("requests", "--link").strip()

    @classmethod
    def pico(cls, *arguments: str) -> str:
        done = pico(*arguments, environment=cls.environment)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def setUp(self) -> None:
        super().setUp()
        fetch(4040, urlsplit(self.link).path + "clear", "POST")

    def last(self) -> int:
        """The number of the last request."""
        return int(self.pico("requests", "--last=1").split()[0])

    def send(self, target: str = "/describe", count: int = 1, method: str = "GET", **request: object) -> None:
        with self.node.client() as client:
            for start in range(0, count, 50):
                together = min(count - start, 50)
                client.send(request_bytes(method, target, **request) * together)
                for _ in range(together):
                    client.response(method)

    def open(self, place: str = "", **settings: object) -> Page:
        self.visitor = visit(self, self.link + place, **settings)
        return self.visitor.page

    def test_3000_requests_come_without_a_jump_and_none_is_lost(self) -> None:
        self.send(count=100)
        first = int(self.pico("requests", "--last=100").splitlines()[-1].split()[0])
        page = self.open()
        page.click(f"a[href='#{first + 60}']")
        page.wait_for_selector("[aria-current]")
        page.evaluate(WATCH)
        self.send(count=2900)
        page.wait_for_selector("text=2900 new")
        self.assertEqual(page.evaluate("window.moved"), 0)
        page.click("text=2900 new")
        page.keyboard.press("Escape")
        page.wait_for_selector("text=3,000 requests")
        self.assertEqual(page.evaluate(NUMBERS), [*range(first, first + 3000)])

    def test_everything_works_by_keyboard(self) -> None:
        self.send(
            "/echo", method="POST", headers=[("Content-Type", "application/json")], body=b'{"a": 1, "token": "x"}'
        )
        page = self.open()
        page.wait_for_selector("text=1 request")
        press = page.keyboard.press
        press("j")
        page.wait_for_selector("h2:has-text('POST /echo')")
        press("r")
        page.wait_for_selector("dt:text('Replayed')")
        press("d")
        page.wait_for_selector("text=The same")
        press("Escape")
        press("e")
        page.wait_for_selector("textarea[name=body]")
        page.focus("textarea[name=body]")
        press("Control+A")
        page.keyboard.type('{"a": 2, "token": "••••••••"}')
        press("Control+Enter")
        page.wait_for_selector("text=Replayed")
        press("/")
        page.keyboard.type("is:replay")
        page.wait_for_selector("text=/^2 of 3/")
        press("Escape")
        press("?")
        page.wait_for_selector("dialog[open]")
        press("Escape")
        edited = self.pico("requests", "--last=1", "--output=json")
        self.assertIn('"token": "x"', self.pico("requests", str(json.loads(edited)[0]["number"]), "--secrets"))

    def test_replays_show_what_differs(self) -> None:
        self.send("/describe")  # the answer has all headers, and replays have one more
        done = pico("replay", "e", "--diff", environment=self.environment)
        self.assertEqual((done.returncode, done.stderr), (1, ""))
        self.assertIn("0 the same, 0 only in time or ids, 1 differs\n", done.stdout)
        self.assertIn("x-pico-replay", done.stdout.lower())

    def test_log_of_a_service_does_not_have_the_key(self) -> None:
        self.agent.wait_for_log("requests: ")
        self.assertNotIn(urlsplit(self.link).path, self.agent.log)
        self.assertIn("pico requests --link", self.agent.log)

    def test_refused_requests_are_not_replayed_with_the_others(self) -> None:
        self.send("/status/200")
        self.send("/denied", method="HEAD")
        for flags in ((), ("--diff",)):
            self.pico("replay", "e", "--last=50", *flags)
        replays = json.loads(self.pico("requests", "is:replay", "--output=json"))
        self.assertEqual([each["target"] for each in replays], ["/status/200"] * 3)

    def test_exports_send_the_same_request_from_every_shell(self) -> None:
        programs = [("curl", tool(shell)) for shell in ("dash", "bash", "zsh")] + [("httpx", sys.executable)]
        received: list[tuple[str, bytes, dict[str, str]]] = []

        class Recorder(BaseHTTPRequestHandler):
            def do_DELETE(self) -> None:
                headers = {name.lower(): value for name, value in self.headers.items()}
                received.append((self.path, self.rfile.read(int(headers.get("content-length", 0))), headers))
                self.send_response(204)
                self.end_headers()

            def log_message(self, *arguments: object) -> None:
                pass

        recorder = HTTPServer(("127.0.0.1", 0), Recorder)
        Thread(target=recorder.serve_forever, daemon=True).start()
        self.addCleanup(recorder.server_close)
        self.addCleanup(recorder.shutdown)
        for target, headers, body in EXPORTED:
            self.send(target, method="DELETE", headers=headers, body=body)
            exported = {form: self.pico("requests", str(self.last()), "--as", form) for form in ("curl", "httpx")}
            for form, program in programs:
                with self.subTest(target, program=program):
                    received.clear()
                    script = exported[form].replace(f":{self.service.port}/", f":{recorder.server_port}/")
                    subprocess.run([program], input=script.encode(), capture_output=True, check=True)
                    self.assertEqual([each[:2] for each in received], [(target, body or b"")])
                    self.assertEqual([(name, received[0][2][name.lower()]) for name, _ in headers], headers)

    def test_page_and_clipboard_have_secrets_only_on_request(self) -> None:
        self.send("/echo", method="POST", headers=JSON, body=b'{"pin": 987654, "user": "ada"}')
        page = self.open(f"#{self.last()}")
        self.visitor.context.grant_permissions(["clipboard-read", "clipboard-write"])
        page.get_by_label("Raw body of the request").click()
        page.wait_for_selector("pre:has-text('ada')")
        self.assertNotIn("987654", page.content())
        page.get_by_label("Copy the body of the request").click()
        page.wait_for_selector("text=Copied")
        self.assertEqual(page.evaluate("navigator.clipboard.readText()"), '{"pin": "••••••••", "user": "ada"}')
        page.get_by_role("button", name="Show secrets").click()
        page.wait_for_selector("pre:has-text('987654')")
        self.visitor.screenshot("inspector-raw")
        with page.expect_download() as download:
            page.get_by_label("Download the body of the request").click()
        self.assertEqual(download.value.path().read_bytes(), b'{"pin": 987654, "user": "ada"}')
        with page.expect_download() as download:
            page.get_by_role("button", name="Export").click()
        (entry,) = json.loads(download.value.path().read_bytes())["log"]["entries"]
        self.assertEqual(entry["request"]["postData"]["text"], '{"pin": "••••••••", "user": "ada"}')

    def test_every_view_is_accessible_and_loads_nothing_else(self) -> None:
        self.open().wait_for_selector("text=It leads to your cluster.")
        self.assertEqual(self.visitor.inaccessible(), [])
        views = {"": f"{len(PAGES)} requests"}
        for target, about in PAGES.items():
            self.send(target, headers=[("Cookie", "session=x")])
            views[str(self.last())] = about
        for dark in (False, True):
            page = self.open(dark=dark)
            for number, about in views.items():
                with self.subTest(about, dark=dark):
                    page.goto(f"{self.link}#{number}")
                    page.wait_for_selector(f"text={about} >> visible=true")  # A port in a hidden menu may match, too.
                    self.assertEqual(self.visitor.inaccessible(), [])

    def test_services_and_visitors_can_do_nothing_in_the_page(self) -> None:
        self.send(f"{page_with(SCRIPT)}&{quote(SCRIPT)}", headers=[("X-A", SCRIPT)])
        number = self.last()
        page = self.open(f"#{number}")
        page.click("text=Preview")
        page.wait_for_selector("iframe")
        page.frame_locator("iframe").get_by_text("hello").wait_for()
        self.assertIsNone(page.evaluate("window.hacked"))
        page.goto(f"{self.link}requests/{number}/response")
        page.wait_for_selector("text=hello")
        self.assertEqual(page.title(), "")
        self.visitor.expect("[Bb]lock")  # What the sandbox has stopped.

    def test_pages_of_other_sites_cannot_use_the_inspector(self) -> None:
        self.send()
        page = self.open()
        for host in ("evil.test", "localhost.evil.test"):
            page.goto(self.link.replace("127.0.0.1", host))
            page.wait_for_selector("text=host not permitted")
        page.goto(f"http://evil.test:{self.service.port}/")
        for path, options in (("requests", "{}"), ("clear", "{method: 'POST', mode: 'no-cors'}")):
            script = f"fetch('{self.link}{path}', {options}).then(() => 'answered', () => 'refused')"
            self.assertEqual(page.evaluate(script), "refused")
        self.assertEqual(len(self.pico("requests").splitlines()), 1)
        self.visitor.expect("evil.test", "Failed to load resource")
