"""What a person does in the fleet's console, on whichever port it is served."""

from __future__ import annotations

import re

from playwright.sync_api import Locator, Page, expect

from tests.system.case import SystemTestCase, pico
from tests.system.page_layout import FAULTS
from tests.system.processes import PICO, Program
from tests.system.web_device import Device
from tests.unit.testing.browser import Visitor


def row_of(page: Page, service: str) -> Locator:
    return page.locator(".services tbody").filter(has=page.get_by_role("cell", name=service, exact=True))


def press(control: Locator) -> None:
    """Use a control with the keyboard, after reaching it with the tab key."""
    expect(control).to_be_visible()
    for _ in range(100):
        if control.evaluate("control => control === document.activeElement"):
            control.page.keyboard.press("Enter")
            return
        control.page.keyboard.press("Tab")
    raise AssertionError(f"the tab key does not reach {control}")


def open_service(page: Page, service: str) -> Page:
    """Open a service's page through the gateway, which asks for a click because the link is on another site."""
    with page.context.expect_page() as opening:
        press(page.get_by_role("link", name=f"Open {service}"))
    with opening.value.expect_navigation(url=lambda url: opening.value.url != "about:blank"):
        opening.value.click("text=Continue >> nth=-1")
    return opening.value


def check_page(test: SystemTestCase, visitor: Visitor, name: str) -> None:
    """Check the accessibility and the layout of the page, on a phone and on a desktop screen."""
    for width in (390, 1280):
        visitor.page.set_viewport_size({"width": width, "height": 800})
        visitor.screenshot(f"console-{name}-{width}")
        test.assertEqual(visitor.page.evaluate(FAULTS), [], (name, width))
        test.assertEqual(visitor.inaccessible(), [], (name, width))


class Journey:
    """From inviting ``TENANT/hq`` to removing it. ``visitor`` has to be signed in with all rights for the tenant."""

    def __init__(self, test: SystemTestCase, visitor: Visitor, url: str, gateway: int, tenant: str = "acme") -> None:
        """:param url: the address of the list of agents.
        :param gateway: the port of a gateway whose token covers the tenant.
        """
        self._test, self._visitor, self._page = test, visitor, visitor.page
        self._url, self._gateway, self._tenant = url, gateway, tenant
        self._identity = f"--connect.identity={test.testbed.directory}/{tenant}-hq.json"
        self._first, self._second = (test.testbed.run(Device(name)) for name in ("first", "second"))
        self._agent: Program

    def run(self) -> None:
        self.invite()
        self.expose()
        self.use()
        self.close()
        self.remove()

    def invite(self) -> None:
        """Invite the agent with the service ``api``, let it join, and go to its page."""
        page = self._page
        page.goto(self._url)
        press(page.get_by_role("link", name=re.compile("^Invite( the first agent)?$")))
        page.get_by_role("textbox", name=re.compile("^Customer")).fill(self._tenant)
        page.get_by_label("Agent's name").fill("hq")
        page.get_by_label("Targets").fill("127.0.0.1")
        page.get_by_label("First service").fill("api")
        page.get_by_label("Its address").fill(f"http://127.0.0.1:{self._first.port}")
        self._check("form")
        self._press("Create the invitation")
        expect(page.locator("pre mark")).to_contain_text("--target 127.0.0.1")
        self._check("invited")
        joined = pico("join", re.findall(r"pico1_[\w-]+", page.inner_text("pre"))[0], self._identity)
        self._test.assertEqual(joined.returncode, 0, joined.stderr)
        self._start_agent(self._first)
        expect(page.locator(".hops")).to_contain_text(re.compile("Joined.*changed the targets.*api works HTTP 200"))
        self._check("joined")
        press(page.get_by_role("link", name=f"Go to {self._tenant}/hq"))

    def expose(self) -> None:
        """Ask for the service ``admin``, which waits until the customer has allowed it."""
        page, target = self._page, f"127.0.0.1:{self._second.port}"
        page.get_by_label("Name", exact=True).fill("admin")
        page.get_by_label("Address at the customer").fill(f"http://{target}")
        self._press("Expose")
        row = row_of(page, "admin")
        expect(row).to_contain_text("waiting for the customer")
        expect(row.locator(".copy code")).to_have_text(f"--target {target}")
        self._check("waiting")
        self._agent.kill()
        self._start_agent(self._first, self._second)
        expect(row.get_by_role("link", name="Open admin")).to_be_visible()

    def use(self) -> None:
        page = self._page
        page.get_by_label("Port").fill(str(self._gateway))
        # The gateway is another server, and refuses the first request.
        self._visitor.expect(f"http://admin.{self._tenant}.localhost:{self._gateway}/")
        opened = open_service(page, "admin")
        expect(opened.locator("h1")).to_have_text("second")
        opened.close()
        self._press("Check admin")
        expect(row_of(page, "admin").get_by_role("status")).to_contain_text("HTTP 200 in")
        self._press("Connect api")
        expect(row_of(page, "api")).to_contain_text(f"curl http://api.{self._tenant}.localhost:{self._gateway}")
        expect(page.locator(".activity")).to_contain_text(re.compile(r"sent \d+ requests? to admin"))
        self._check("agent")

    def close(self) -> None:
        self._press("Close admin")
        expect(self._page.locator(".ask")).to_contain_text("has used it in the last 5 minutes")
        press(self._page.locator(".ask .danger"))
        expect(row_of(self._page, "admin")).to_have_count(0)
        expect(self._page.locator(".activity")).to_contain_text("closed admin")

    def remove(self) -> None:
        page, name = self._page, f"{self._tenant}/hq"
        self._visitor.expect("status of 404 .*/agents-by-id/")  # The page may ask once more before it is left.
        press(page.get_by_text("Remove this agent"))
        for typed in ("hq", name):
            page.get_by_label(f"Type {name} to confirm").fill(typed)
            self._press(f"Remove {name}")
            if typed != name:
                expect(page.get_by_role("alert")).to_contain_text("Nothing was removed")
        expect(page.locator("h1")).to_have_text(re.compile("No agents yet|attention"))
        expect(page.get_by_role("link", name=name)).to_have_count(0)
        self._agent.wait_for_log("removed")

    def _start_agent(self, *allowed: Device) -> None:
        targets = [f"--target=127.0.0.1:{each.port}" for each in allowed]
        self._agent = self._test.testbed.start("agent", [*PICO, "agent", "managed", *targets, self._identity])

    def _press(self, name: str) -> None:
        press(self._page.get_by_role("button", name=name, exact=True))

    def _check(self, name: str) -> None:
        check_page(self._test, self._visitor, name)
