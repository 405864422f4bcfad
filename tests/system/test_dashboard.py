"""The dashboard in a browser."""

from __future__ import annotations

import json
import socket
import time
from typing import Any, ClassVar

from playwright.sync_api import expect

from pico.node.tokens.keys import sign_token
from tests.system.case import Node, SharedTestbedTestCase, SystemTestCase, Testbed, pico
from tests.system.http_client import fetch
from tests.system.processes import DEADLINE
from tests.system.services import HTTPService
from tests.unit.testing.browser import Visitor, visit

KEY = "k" * 32


class DashboardTests(SharedTestbedTestCase):
    """Two nodes, the second with a working service. That of the first cannot be reached."""

    nodes: ClassVar[list[Node]]

    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        service = testbed.run(HTTPService("s"))
        first = testbed.node({"cluster.node-id": "n1", "cluster.secret-keys": KEY, "cluster.node-expiry": "1h"})
        join = {"cluster.join": f"127.0.0.1:{first.gossip}", "cluster.secret-keys": KEY}
        cls.nodes = [first, testbed.node({**join, "cluster.node-id": "n2"})]
        testbed.agent(cls.nodes[1], "shop", service.port)
        testbed.agent(first, "broken", 1)

    def visit(self, path: str = "/", **options: Any) -> Visitor:
        return visit(self, f"http://localhost:{self.nodes[0].admin}{path}", **options)

    def test_page_shows_the_state_of_all_nodes(self) -> None:
        for _ in range(3):
            self.nodes[0].fetch("/hooks/x?key=secret", "POST", endpoint="broken")
        wide = self.visit()
        page = wide.page
        page.locator("#node-n2", has_text="up ").wait_for()
        expect(page.locator(".todo")).to_contain_text("All requests for broken failed")
        failure = "POST /hooks/x 3 times the agent could not reach its service"
        expect(page.locator(".errors")).to_contain_text(failure, use_inner_text=True)
        self.assertNotIn("secret", page.content())
        expect(page.locator("#endpoint-shop td").last).to_have_text("1 agent on n2", use_inner_text=True)
        link = page.get_by_role("link", name="shop").get_attribute("href")
        self.assertEqual(link, f"http://shop.localhost:{self.nodes[0].proxy}")
        self.assertEqual(wide.inaccessible(), [])
        wide.screenshot("dashboard-light")
        narrow = self.visit(dark=True, size=(400, 900))
        self.assertEqual(narrow.inaccessible(), [])
        self.assertEqual(narrow.page.evaluate("document.documentElement.scrollWidth"), 400)
        narrow.screenshot("dashboard-dark-400")

    def test_keyboard_searches_while_the_page_is_updated(self) -> None:
        page = self.visit().page
        page.keyboard.press("/")
        page.keyboard.type("hop")
        page.locator("#endpoint-broken").wait_for(state="detached")
        self.assertTrue(page.url.endswith("?q=hop"))
        self.nodes[0].fetch("/new", endpoint="broken")
        page.get_by_text("GET /new").wait_for()
        self.assertEqual(page.evaluate("[document.activeElement.id, document.activeElement.value]"), ["q", "hop"])
        page.keyboard.press("Tab")
        page.keyboard.press("Tab")
        self.assertEqual(page.evaluate("document.activeElement.textContent"), "Requests")

    def test_node_that_fails_is_shown_without_a_reload(self) -> None:
        page = self.visit().page
        page.locator("#node-n2", has_text="up ").wait_for()
        self.nodes[1].program.kill()
        page.locator(".todo", has_text="Node n2 is unreachable").wait_for()
        page.locator("#node-n2", has_text="silent for").wait_for()
        problems = json.loads(pico("status", "-o", "json", f"--url=localhost:{self.nodes[0].admin}").stdout)["problems"]
        self.assertIn("node n2 is unreachable; check that it runs, and the network between the nodes", problems)
        self.nodes[1].restart()
        page.locator("#node-n2", has_text="up ").wait_for()

    def test_page_works_without_scripts(self) -> None:
        page = self.visit(scripts=False).page
        page.get_by_role("link", name="Name").click()
        page.wait_for_url("**?sort=name")
        expect(page.locator(".endpoints tbody td:first-child")).to_have_text(["broken", "shop"], use_inner_text=True)
        page.get_by_role("searchbox").fill("sho")
        page.get_by_role("searchbox").press("Enter")
        page.wait_for_url("**?sort=name&q=sho")
        expect(page.locator(".endpoints tbody td:first-child")).to_have_text(["shop"], use_inner_text=True)

    def test_requests_of_other_sites_are_refused(self) -> None:
        port = self.nodes[0].admin

        def ask(target: str, method: str = "GET", host: str = f"localhost:{port}", **headers: str) -> int:
            lines = [(name.replace("_", "-"), value) for name, value in headers.items()]
            return fetch(port, target, method, host=host, endpoint=None, headers=lines).status

        for path in ("/dashboard", "/dashboard/events", "/dashboard/style.css", "/status/overview"):
            self.assertEqual(ask(path, host="rebound.example"), 403, path)
        for path in ("/dashboard", "/dashboard/events"):
            self.assertEqual(ask(path, origin="http://other.example"), 403, path)
        self.assertEqual(ask("/dashboard/events", sec_fetch_site="cross-site"), 403)
        self.assertEqual(ask("/dashboard", "POST"), 403)
        self.assertEqual(ask("/dashboard", "POST", origin="null"), 403)
        self.assertEqual(ask("/dashboard", sec_fetch_site="cross-site"), 200)  # a link


class AccessTests(SystemTestCase):
    def test_tokens_show_what_they_permit(self) -> None:
        def issue(**permissions: object) -> str:
            return sign_token({"exp": time.time() + 3600, "pico": permissions}, KEY)

        node = self.testbed.node({"admin.auth.hmac-secret-key": KEY, "upstream.auth.hmac-secret-key": KEY})
        service = self.testbed.run(HTTPService("s"))
        for tenant in ("acme", "other"):
            token = issue(endpoints=["shop"], tenant=tenant)
            self.testbed.agent(node, "shop", service.port, {"connect.token": token}, connected=None)
            node.program.wait_for_log(f"tenant {tenant}")
        visitor = visit(self, f"http://localhost:{node.admin}/")
        page = visitor.page
        self.assertEqual(visitor.inaccessible(), [])
        visitor.screenshot("dashboard-sign-in")
        page.get_by_label("Token").fill("wrong")
        page.keyboard.press("Enter")
        page.locator("#help.bad").wait_for()
        visitor.expect("status of 401")
        page.get_by_label("Token").fill(issue(rights=["status"], tenant="acme"))
        page.keyboard.press("Enter")
        page.locator("#endpoint-acme\\/shop").wait_for()
        self.assertNotIn("other", page.content())
        self.assertEqual(page.locator("#nodes").count(), 0)
        (cookie,) = visitor.context.cookies()
        self.assertEqual((cookie["httpOnly"], cookie["sameSite"], cookie["path"]), (True, "Strict", "/dashboard"))
        self.assertTrue(page.url.endswith("/dashboard"))
        page.get_by_role("button", name="Sign out").click()
        page.get_by_label("Token").fill(issue(rights=["status"]))
        page.keyboard.press("Enter")
        page.locator("#endpoint-other\\/shop").wait_for()


class AgentCountTests(SystemTestCase):
    def test_agent_with_two_tunnels_is_one_agent(self) -> None:
        node = self.testbed.node()
        self.testbed.agent(node, "shop", self.testbed.run(HTTPService("s")).port, {"connections": 2}, connected=None)
        page = visit(self, f"http://localhost:{node.admin}/").page
        page.get_by_text("1 agent, 2 tunnels").wait_for()


class LostNodeTests(SystemTestCase):
    def test_page_says_that_it_is_out_of_date_until_its_node_is_back(self) -> None:
        node = self.testbed.node()
        visitor = visit(self, f"http://localhost:{node.admin}/")
        visitor.page.get_by_text("Nothing needs attention").wait_for()
        node.program.kill()
        visitor.page.get_by_text("the node does not answer").wait_for()
        self.assertNotIn("Nothing needs attention", visitor.page.inner_text("body"))
        visitor.screenshot("dashboard-stale")
        node.restart()
        visitor.page.get_by_text("Nothing needs attention").wait_for()
        visitor.expect("net::ERR_")


class ManyEndpointsTests(SystemTestCase):
    def test_3000_endpoints_are_found_and_sorted(self) -> None:
        node = self.testbed.node({"upstream.keepalive-interval": 0})
        request = (
            "GET /pico/v1/upstream/e{} HTTP/1.1\r\nHost: node\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
            "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
        )
        for number in range(3000):  # one at a time, because the node closes a connection that stays silent
            agent = socket.create_connection(("127.0.0.1", node.upstream), DEADLINE)
            self.addCleanup(agent.close)
            agent.sendall(request.format(number).encode())
            self.assertEqual(agent.recv(12), b"HTTP/1.1 101")
        visitor = visit(self, f"http://localhost:{node.admin}/")
        page = visitor.page
        expect(page.locator(".pages")).to_contain_text("1 to 100 of 3,000")
        visitor.screenshot("dashboard-3000")
        page.get_by_role("link", name="Next").click()
        expect(page.locator(".pages")).to_contain_text("101 to 200 of 3,000")
        page.wait_for_load_state()
        expect(page.locator(".endpoints tbody tr")).to_have_count(100)
        page.get_by_role("searchbox").fill("e2999")
        page.locator("#endpoint-e2999").wait_for()
        expect(page.locator(".endpoints tbody tr")).to_have_count(1)
