"""The dashboard in a browser."""

from __future__ import annotations

import json
import socket
import time
from typing import Any, ClassVar

from pico.node.tokens.keys import sign_token
from tests.system.case import Node, SharedTestbedTestCase, SystemTestCase, Testbed, pico
from tests.system.http_client import fetch
from tests.system.services import HTTPService
from tests.testing.browser import Visitor, visit

KEY = "k" * 32

#: Milliseconds. Pages load their state every 5 seconds, and test machines can be slow.
TIMEOUT_MILLISECONDS = 60_000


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
        page.locator("#node-n2", has_text="up ").wait_for(timeout=TIMEOUT_MILLISECONDS)
        self.assertIn("All requests for broken failed", page.locator(".todo").inner_text())
        self.assertIn(
            "POST /hooks/x 3 times\nthe agent could not reach its service", page.locator(".errors").inner_text()
        )
        self.assertNotIn("secret", page.content())
        self.assertEqual(page.locator("#endpoint-shop td").last.inner_text(), "1 agent on n2")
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
        page.locator("#endpoint-broken").wait_for(state="detached", timeout=TIMEOUT_MILLISECONDS)
        self.assertTrue(page.url.endswith("?q=hop"))
        self.nodes[0].fetch("/new", endpoint="broken")
        page.get_by_text("GET /new").wait_for(timeout=TIMEOUT_MILLISECONDS)
        self.assertEqual(page.evaluate("[document.activeElement.id, document.activeElement.value]"), ["q", "hop"])
        page.keyboard.press("Tab")
        page.keyboard.press("Tab")
        self.assertEqual(page.evaluate("document.activeElement.textContent"), "Requests")

    def test_node_that_fails_is_shown_without_a_reload(self) -> None:
        page = self.visit().page
        page.locator("#node-n2", has_text="up ").wait_for(timeout=TIMEOUT_MILLISECONDS)
        self.nodes[1].program.kill()
        page.locator(".todo", has_text="Node n2 is unreachable").wait_for(timeout=TIMEOUT_MILLISECONDS)
        page.locator("#node-n2", has_text="silent for").wait_for(timeout=TIMEOUT_MILLISECONDS)
        problems = json.loads(pico("status", "-o", "json", f"--url=localhost:{self.nodes[0].admin}").stdout)["problems"]
        self.assertIn("node n2 is unreachable; check that it runs, and the network between the nodes", problems)
        self.nodes[1].restart()
        page.locator("#node-n2", has_text="up ").wait_for(timeout=TIMEOUT_MILLISECONDS)

    def test_page_works_without_scripts(self) -> None:
        page = self.visit(scripts=False).page
        page.get_by_role("link", name="Name").click()
        self.assertEqual(page.locator(".endpoints tbody td:first-child").all_inner_texts(), ["broken", "shop"])
        page.get_by_role("searchbox").fill("sho")
        page.get_by_role("searchbox").press("Enter")
        self.assertEqual(page.locator(".endpoints tbody td:first-child").all_inner_texts(), ["shop"])
        self.assertTrue(page.url.endswith("?sort=name&q=sho"))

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
        visitor.problems.clear()  # the status was 401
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
        visitor.problems.clear()


class AgentCountTests(SystemTestCase):
    def test_agent_with_two_tunnels_is_one_agent(self) -> None:
        node = self.testbed.node()
        self.testbed.agent(node, "shop", self.testbed.run(HTTPService("s")).port, {"connections": 2}, connected=None)
        page = visit(self, f"http://localhost:{node.admin}/").page
        page.get_by_text("1 agent, 2 tunnels").wait_for(timeout=TIMEOUT_MILLISECONDS)


class LostNodeTests(SystemTestCase):
    def test_page_says_that_it_is_out_of_date_until_its_node_is_back(self) -> None:
        node = self.testbed.node()
        visitor = visit(self, f"http://localhost:{node.admin}/")
        visitor.page.get_by_text("Nothing needs attention").wait_for()
        node.program.kill()
        visitor.page.get_by_text("the node does not answer").wait_for(timeout=TIMEOUT_MILLISECONDS)
        self.assertNotIn("Nothing needs attention", visitor.page.inner_text("body"))
        visitor.screenshot("dashboard-stale")
        node.restart()
        visitor.page.get_by_text("Nothing needs attention").wait_for(timeout=TIMEOUT_MILLISECONDS)
        visitor.problems.clear()  # the refused connections


class ManyEndpointsTests(SystemTestCase):
    def test_3000_endpoints_are_found_and_sorted(self) -> None:
        node = self.testbed.node({"upstream.keepalive-interval": 0})
        request = (
            "GET /pico/v1/upstream/e{} HTTP/1.1\r\nHost: node\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
            "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
        )
        for number in range(3000):  # one at a time, because the node closes a connection that stays silent
            agent = socket.create_connection(("127.0.0.1", node.upstream), TIMEOUT_MILLISECONDS / 1000)
            self.addCleanup(agent.close)
            agent.sendall(request.format(number).encode())
            self.assertEqual(agent.recv(12), b"HTTP/1.1 101")
        visitor = visit(self, f"http://localhost:{node.admin}/")
        page = visitor.page
        self.assertIn("1 to 100 of 3,000", page.locator(".pages").inner_text())
        visitor.screenshot("dashboard-3000")
        page.get_by_role("link", name="Next").click()
        page.wait_for_load_state()
        self.assertEqual(page.locator(".endpoints tbody tr").count(), 100)
        self.assertIn("101 to 200 of 3,000", page.locator(".pages").inner_text())
        page.get_by_role("searchbox").fill("e2999")
        page.locator("#endpoint-e2999").wait_for(timeout=TIMEOUT_MILLISECONDS)
        self.assertEqual(page.locator(".endpoints tbody tr").count(), 1)
