"""The web pages of customers' devices in Firefox, which sends ``Sec-Fetch-Site: none`` when a page reloads itself."""

from __future__ import annotations

from tests.compat.firefox import Firefox
from tests.system.case import SystemTestCase
from tests.system.customers import Company
from tests.system.processes import eventually
from tests.system.web_device import INSTALL_WORKER, QUESTION, Device


class FirefoxTests(SystemTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.firefox = Firefox(self.testbed)
        self.addCleanup(self.firefox.close)
        self.acme = self.testbed.run(Device("acme", start_page="/ui"))
        self.globex = self.testbed.run(Device("globex"))
        company = Company(self.testbed)
        for device in (self.acme, self.globex):
            company.serve(f"{device.name}/admin", "http", device.port)
        gateway = company.gateway()
        self.own = gateway.url("admin.acme")
        self.foreign = gateway.url("admin.globex")

    def navigate(self, script: str) -> None:
        """Run a script that leaves the page, and wait for the next page."""
        self.firefox.evaluate(f"void (document.body.id = 'former', setTimeout(() => {{ {script} }}))")
        # After a page with Cross-Origin-Opener-Policy, Firefox briefly shows about:blank.
        is_next = "location.href != 'about:blank' && document.body.id != 'former'"
        has_loaded = f"document.readyState == 'complete' && {is_next}"
        eventually(lambda: self.firefox.evaluate(has_loaded), "the next page")

    def assert_shows(self, heading: str, url: str) -> None:
        self.assertEqual(self.firefox.evaluate("document.querySelector('h1').textContent"), heading)
        self.assertEqual(self.firefox.evaluate("location.href"), url)

    def test_page_that_reloads_itself_into_a_redirect_does_not_reach_a_customer(self) -> None:
        target = f"{self.own}/attempt/reload"
        self.firefox.type(f"http://news.localhost:{self.globex.port}")
        self.navigate(f"history.replaceState(null, '', '/redirect?to={target}'); location.reload()")
        self.assert_shows(QUESTION, target)
        self.firefox.type(self.foreign)
        self.firefox.evaluate(INSTALL_WORKER)
        self.navigate(f"history.replaceState(null, '', '/?worker={target}'); location.reload()")
        self.assert_shows(QUESTION, target)
        self.assertEqual(self.acme.attempts(), set())

    def test_redirect_that_the_browser_remembers_does_not_reach_another_customer(self) -> None:
        target = f"{self.own}/attempt/remembered"
        moved = f"{self.foreign}/moved?to={target}"
        self.firefox.type(self.foreign)
        self.firefox.evaluate(f"fetch('{moved}', {{mode: 'no-cors', credentials: 'include'}}).then(String, String)")
        self.firefox.type(moved)
        self.assert_shows(QUESTION, target)
        self.firefox.type(self.foreign)
        self.firefox.evaluate(INSTALL_WORKER)
        self.firefox.type(f"{self.foreign}/?worker={target}")
        self.assert_shows(QUESTION, target)
        self.assertEqual(self.acme.attempts(), set())

    def test_only_a_typed_address_needs_a_click_and_reloading_and_going_back_do_not(self) -> None:
        self.firefox.type(self.own)
        self.navigate("location = '/settings'")
        self.navigate("Object.assign(document.forms[0], {action: '/save'}).submit()")
        self.firefox.type(f"{self.own}/app?a#/b")
        self.assert_shows(QUESTION, f"{self.own}/app?a#/b")
        self.navigate("document.links[0].click()")
        for path in ("/app?a#/b", "/saved", "/settings"):
            self.assert_shows("acme", self.own + path)
            self.firefox.reload()
            self.assert_shows("acme", self.own + path)
            self.firefox.go_back()
        self.firefox.reload()
        self.assert_shows("acme", f"{self.own}/ui")
        self.firefox.go_forward()
        self.assert_shows("acme", f"{self.own}/settings")
