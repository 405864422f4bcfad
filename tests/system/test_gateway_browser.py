"""The web pages of customers' devices in Chromium, through the gateway and through ``pico forward http``."""

from __future__ import annotations

from hashlib import sha256

from playwright.sync_api import Page, expect

from tests.system.case import SharedTestbedTestCase, Testbed
from tests.system.customers import Company, Gateway, token
from tests.system.web_device import INSTALL_WORKER, QUESTION, Device
from tests.unit.testing.browser import Visitor

#: Ways for a page to send a request to ``url``. Each script ends when the browser has the response.
REQUESTS = {
    "image": "const image = new Image(); image.onload = image.onerror = done; image.src = url",
    "script": "add('script', {src: url, onload: done, onerror: done})",
    "frame": "add('iframe', {src: url, onload: done})",
    "fetch": "fetch(url).then(done, done)",
    "opaque-fetch": "fetch(url, {method: 'POST', mode: 'no-cors', referrerPolicy: 'no-referrer'}).then(done, done)",
    "websocket": "const socket = new WebSocket(url.replace('http', 'ws')); socket.onopen = socket.onerror = done",
    "sandbox": "add('iframe', {sandbox: '', srcdoc: `<img src='${url}'>`, onload: done})",
    "redirected-image": "add('img', {src: `/redirect?to=${url}`, onload: done, onerror: done})",
}

#: Ways for a page to send the browser to ``url``.
NAVIGATIONS = {
    "link": "add('a', {href: url}).click()",
    "link-without-referrer": "add('a', {href: url, rel: 'noreferrer'}).click()",
    "form": "add('form', {action: url, method: 'post'}).submit()",
    "redirect": "location = `/redirect?to=${url}`",
}

_ADD = (
    "const add = (tag, properties) => document.body.appendChild(Object.assign(document.createElement(tag), properties))"
)


class BrowserTests(SharedTestbedTestCase):
    acme: Device
    globex: Device
    gateway: Gateway
    trusting: Gateway
    forwarded: str

    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        company = Company(testbed)
        cls.acme, cls.globex = testbed.run(Device("acme")), testbed.run(Device("globex"))
        for device in (cls.acme, cls.globex):
            company.serve(f"{device.name}/admin", "http", device.port)
        company.serve("acme/router", "http", cls.acme.port, more=["--rewrite-host"])
        company.serve("acme/camera", "http", testbed.run(Device("camera", start_page="/ui/live?size=2")).port)
        cls.gateway = company.gateway()
        cls.trusting = company.gateway({"trust_address_bar": None})
        cls.forwarded = f"http://localhost:{company.forward('http', 'acme/admin')[1]}"

    def setUp(self) -> None:
        super().setUp()
        self.acme.requests.clear()
        self.own, self.foreign = self.gateway.url("admin.acme"), self.gateway.url("admin.globex")
        # Refused requests are errors in the console, so the visitor's problems are not checked.
        visitor = Visitor([], size=(1000, 700), dark=False, scripts=True)
        self.addCleanup(visitor.context.close)
        self.page: Page = visitor.page

    def confirm(self) -> None:
        """Answer the gateway's question."""
        self.assertEqual(self.page.inner_text("h1"), QUESTION)
        self.page.get_by_role("link", name="Continue").click()
        expect(self.page.get_by_role("heading", name=QUESTION)).to_have_count(0)
        self.page.wait_for_load_state()

    def navigate(self, script: str) -> None:
        with self.page.expect_navigation():
            self.page.evaluate(f"() => {{ {_ADD}; {script} }}")

    def assert_shows(self, heading: str, url: str) -> None:
        self.assertEqual(self.page.inner_text("h1"), heading)
        self.assertEqual(self.page.url, url)

    def attempt_all(self, source: str, target: str) -> set[str]:
        """Let a page try each way to send a request to acme's device, and return the ways that have arrived."""
        self.acme.requests.clear()
        self.assertEqual(self.page.goto(source).status, 200)
        for name, script in REQUESTS.items():
            function = f"url => new Promise(end => {{ const done = () => end(); {_ADD}; {script} }})"
            self.page.evaluate(function, f"{target}/attempt/{name}")
        for name, script in NAVIGATIONS.items():
            self.page.goto(source)
            with self.page.expect_navigation(url=f"{target}/attempt/{name}"):
                self.page.evaluate(f"url => {{ {_ADD}; {script} }}", f"{target}/attempt/{name}")
        return self.acme.attempts()

    def test_only_the_own_page_of_a_customer_reaches_it(self) -> None:
        # A sandboxed frame has no origin, so it is foreign even in the customer's own page.
        expected = {*REQUESTS, *NAVIGATIONS} - {"sandbox"}
        address = "http://{}:{}".format(*self.gateway.address("acme/admin"))
        for target in (self.own, self.forwarded, address):
            self.assertEqual(self.attempt_all(self.foreign, target), set(), target)
            self.assertEqual(self.attempt_all(target, target), expected, target)

    def test_page_cannot_open_an_address(self) -> None:
        self.page.goto(f"http://localhost:{self.gateway.port}")
        self.assertEqual(self.page.inner_text("h1"), "Gateway")
        response = self.page.goto(f"http://localhost:{self.gateway.port}/addresses")
        self.assertEqual(response.status, 403)
        self.assertEqual(self.page.evaluate("fetch('/addresses/acme/db', {method: 'PUT'}).then(r => r.status)"), 403)

    def test_link_of_another_customer_is_followed_after_a_click(self) -> None:
        self.page.goto(self.foreign)
        with self.page.expect_navigation():
            self.page.evaluate("url => { location = url }", f"{self.own}/attempt/link")
        self.assertEqual((self.page.inner_text("h1"), self.acme.attempts()), ("Open this page?", set()))
        with self.page.expect_navigation():
            self.page.click("text=Continue >> nth=-1")
        self.assertEqual((self.page.inner_text("h1"), self.acme.attempts()), ("acme", {"link"}))

    def test_typed_address_does_not_vouch_for_a_redirect_to_another_customer(self) -> None:
        self.page.goto(f"{self.trusting.url('admin.globex')}/redirect?to={self.own}/attempt/redirect")
        self.assertEqual(self.page.inner_text("h1"), "Leave this site?")
        with self.page.expect_navigation():
            self.page.click("a")
        self.assert_shows(QUESTION, f"{self.own}/attempt/redirect")
        for target in (self.own, self.forwarded):
            self.page.goto(f"{self.foreign}/redirect?to={target}/attempt/redirect")
            with self.page.expect_navigation():
                self.page.click("a")
            self.assert_shows(QUESTION, f"{target}/attempt/redirect")
        self.assertEqual(self.acme.attempts(), set())

    def test_redirect_in_the_cache_does_not_reach_another_customer(self) -> None:
        for target in (self.own, self.forwarded):
            moved = f"{self.foreign}/moved?to={target}/attempt/cache"
            self.page.goto(self.foreign)
            self.page.evaluate("url => fetch(url, {mode: 'no-cors', credentials: 'include'}).catch(() => {})", moved)
            self.page.goto(moved)
            self.assert_shows(QUESTION, f"{target}/attempt/cache")
        self.assertEqual(self.acme.attempts(), set())

    def test_redirect_of_a_service_worker_does_not_reach_another_customer(self) -> None:
        self.page.goto(self.foreign)
        self.page.evaluate(INSTALL_WORKER)
        for target in (self.own, self.forwarded):
            self.page.goto(f"{self.foreign}/?worker={target}/attempt/worker")
            self.assert_shows(QUESTION, f"{target}/attempt/worker")
        self.assertEqual(self.acme.attempts(), set())

    def test_typed_address_opens_after_a_click_and_keeps_its_fragment(self) -> None:
        for url in (f"{self.own}/attempt/a?b", f"{self.own}/attempt/a?b#/c", f"{self.forwarded}/attempt/a#c"):
            self.acme.requests.clear()
            self.page.goto(self.foreign)
            self.page.goto(url)
            self.assertEqual(self.acme.attempts(), set())
            self.confirm()
            self.assert_shows("acme", url)
            self.page.reload()
            self.assert_shows("acme", url)
            self.page.go_back()
            self.assert_shows("globex", f"{self.foreign}/")

    def test_automated_browser_opens_any_typed_address(self) -> None:
        url = f"{self.trusting.url('admin.acme')}/status"
        self.page.goto(url)
        self.assert_shows("acme", url)

    def test_reloading_and_going_back_need_no_click(self) -> None:
        camera = self.gateway.url("camera.acme")
        self.page.goto(camera)
        self.navigate("add('a', {href: '/settings', rel: 'noreferrer'}).click()")
        self.navigate("add('form', {action: '/save', method: 'post'}).submit()")
        self.navigate("history.pushState(null, '', '/pushed')")
        for path in ("/pushed", "/saved", "/settings"):
            self.assert_shows("camera", camera + path)
            self.page.reload()
            self.assert_shows("camera", camera + path)
            self.page.go_back()
        self.page.reload()
        self.assert_shows("camera", f"{camera}/ui/live?size=2")
        self.page.go_forward()
        self.assert_shows("camera", f"{camera}/settings")

    def test_login_redirect_cookie_upload_and_websocket_work_and_the_token_stays_secret(self) -> None:
        firmware = bytes(range(256)) * 2000
        echo = """new Promise((done, fail) => {
            const socket = new WebSocket(`ws://${location.host}/`)
            Object.assign(socket, {onopen: () => socket.send('hello'), onmessage: m => done(m.data), onerror: fail})
        })"""
        for url in (self.own, self.gateway.url("router.acme"), self.forwarded):
            self.page.goto(url)
            self.navigate(f"location = '{url.replace('//', '//ada:otter@')}/login'")
            self.assertEqual(self.page.evaluate("location.origin + location.pathname"), f"{url}/home")
            self.assertEqual(self.page.inner_text("body"), "session: acme")
            self.page.goto(url)
            self.assertEqual(self.page.evaluate(echo), "acme: hello")
            self.page.set_input_files("input", {"name": "firmware", "mimeType": "text/plain", "buffer": firmware})
            with self.page.expect_navigation():
                self.page.click("button")
            self.assertEqual(self.page.inner_text("body"), sha256(firmware).hexdigest())
        self.page.goto(f"{self.foreign}/home")
        self.confirm()
        self.assertEqual(self.page.inner_text("body"), "session: None")
        self.assertEqual([each for each in self.acme.requests if token().rpartition(".")[2] in each[1]], [])

    def test_offline_customer_gets_a_page_that_says_so(self) -> None:
        self.assertEqual(self.page.goto(self.gateway.url("admin.initech")).status, 502)
        self.assertIn("offline", self.page.inner_text("body"))
