"""Visitors log in, in a browser and at a provider that run here."""

from __future__ import annotations

import json
import os
import signal
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle, islice
from pathlib import Path
from typing import Any

from pico.access.authenticators.login_accounts import Person
from pico.access.sealed import Scope, Sealer
from pico.config.cluster import Cluster
from pico.config.server import ServerConfig
from pico.node.login.flow import Flow, Session
from pico.node.server.access import VisitorSecrets
from tests.system.case import Node, SharedTestbedTestCase, Testbed
from tests.system.http_client import Client
from tests.system.processes import eventually, free_port
from tests.system.services import HTTPService, WebSocketEcho
from tests.unit.testing.browser import Visitor, visit

OLD, NEW = "0123456789abcdef" * 2, "fedcba9876543210" * 2

ADA = {"sub": "ada", "email": "ada@example.com", "email_verified": True, "groups": ["shop"]}

#: What the console reports about refused requests, and about the style sheet of the provider's own pages.
EXPECTED = ("status of 401", "status of 404", "status of 502", "WebSocket connection", "pico.min.css", "REFUSED")

#: Users of one endpoint at the same time, and how many requests each connection carries.
USERS = 300
REQUESTS = 50


class LoginTests(SharedTestbedTestCase):
    """Three nodes. Visitors use the first, and log in at the second.

    :cvar secrets: the file with those of the cluster.
    """

    current_secret: str
    provider: str
    secrets: Path
    nodes: list[Node]

    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        port = free_port()
        cls.provider = f"http://localhost:{port}"
        program = [sys.executable, "-m", "oidc_provider_mock", "-p", str(port), "--user-claims", json.dumps(ADA)]
        testbed.start("provider", program).wait_for_log("running on")
        cls.secrets = testbed.directory / "secrets.yaml"
        cls.use_secrets(OLD)
        ports, gossip = [free_port() for _ in range(3)], [free_port() for _ in range(3)]
        settings = {
            "config.path": cls.secrets,
            "login.issuer": cls.provider,
            "login.client_id": "pico",
            "login.client_secret": "secret",
            "login.url": f"http://login.localhost:{ports[1]}",
            "cluster.join": ",".join(f"127.0.0.1:{each}" for each in gossip),
            "cluster.join_timeout": "1s",
            "cluster.abort_if_join_fails": "false",
        }
        cls.nodes = [
            testbed.node(
                {
                    **settings,
                    "proxy.bind_addr": f"127.0.0.1:{ports[number]}",
                    "cluster.gossip.bind_addr": f"127.0.0.1:{gossip[number]}",
                }
            )
            for number in range(3)
        ]

    @classmethod
    def use_secrets(cls, *secrets: str) -> None:
        cls.current_secret = secrets[0]
        cls.secrets.write_text(f"cluster:\n  secret_keys: {json.dumps(secrets)}\n")

    def url(self, endpoint: str, node: int = 0) -> str:
        return f"http://{endpoint}.localhost:{self.nodes[node].proxy}/"

    def visit(self, endpoint: str, **options: Any) -> Visitor:
        servers = [self.provider, self.url("login", 1), self.url(endpoint, 1), self.url(endpoint, 2)]
        visitor = visit(self, self.url(endpoint), servers=servers, **options)
        visitor.expect(*EXPECTED)
        return visitor

    def log_in(self, visitor: Visitor) -> None:
        """Choose an account at the provider."""
        visitor.page.click("button:has-text('ada')")
        visitor.page.wait_for_url("**/_pico/callback*")

    def test_visitor_uses_password_login_and_logout(self) -> None:
        service = self.testbed.run(WebSocketEcho())
        password = self.testbed.directory / "password"
        password.write_text("otter")
        rules = {"password-file": password, "login": "ada@example.com"}
        self.testbed.agent(self.nodes[0], "shop", service.port, rules)
        visitor = self.visit("shop", size=(400, 800))
        page = visitor.page
        self.assertEqual(visitor.inaccessible(), [])
        visitor.screenshot("choice")
        page.fill("input[type=password]", "otter")
        page.keyboard.press("Enter")
        page.wait_for_selector("text=hello")

        visitor.context.clear_cookies()
        page.goto(self.url("shop"))
        page.click("text=Log in >> nth=-1")
        self.log_in(visitor)
        self.assertEqual(visitor.inaccessible(), [])
        visitor.screenshot("first-visit")
        page.click("text=Continue >> nth=-1")
        page.wait_for_selector("text=hello")
        self.assertEqual(page.url, self.url("shop"))

        found = page.evaluate("fetch('/data', {credentials: 'omit'}).then(async r => [r.status, await r.json()])")
        self.assertEqual((found[0], found[1]["error"]), (401, "login required"))
        page.evaluate("new Promise(done => { socket = new WebSocket(location.href); socket.onopen = done })")
        # Another node ends the session, and the first one the connection.
        other = visitor.context.new_page()
        other.goto(self.url("shop", 2) + "_pico/logout")
        self.assertIn(self.provider, other.url)
        page.wait_for_function("socket.readyState == WebSocket.CLOSED")
        self.assertEqual(page.reload().status, 401)

    def test_neither_rolling_restarts_nor_a_new_secret_log_anyone_out(self) -> None:
        self.testbed.agent(self.nodes[0], "blog", self.testbed.run(HTTPService("s")).port, {"login": "*@example.com"})
        visitor = self.visit("blog")
        self.log_in(visitor)
        visitor.screenshot("first-visit-wide")
        visitor.page.click("text=Continue >> nth=-1")
        visitor.page.wait_for_selector("text=s: GET /")

        def works(number: int) -> bool:
            url = self.url("blog", number)
            return visitor.page.goto(url).status == 200 and visitor.page.url == url

        for restarted, secrets in enumerate(((OLD, NEW), (NEW, OLD), (NEW,))):
            self.use_secrets(*secrets)
            for number, node in enumerate(self.nodes):
                if number == restarted:
                    node.program.terminate()
                    node.program.wait()
                    node.restart()
                else:
                    node.program.signal(signal.SIGHUP)
            for number in range(3):
                eventually(lambda number=number: works(number), f"node {number} to know the endpoint and the visitor")

    def test_hundreds_of_users_on_shared_connections_keep_their_identity(self) -> None:
        service = self.testbed.run(HTTPService("s"))
        self.testbed.agent(self.nodes[1], "wiki", service.port, {"login": "*@example.com"})
        eventually(lambda: self.nodes[0].fetch(host="wiki.localhost", endpoint=None).status == 401, "the endpoint")
        secrets = VisitorSecrets("").find(ServerConfig(cluster=Cluster(secret_keys=(self.current_secret,))))
        flow = Flow(Sealer(*secrets), "http://login.localhost", 600)
        now = float(os.stat(self.secrets).st_mtime)
        cookies = {}
        for number in range(USERS):
            email = f"user{number}@example.com"
            session = Session(str(number), Person(email, str(number)), now, now + 600, "")
            cookies[email] = flow.session_cookie(session, Scope("", "wiki", "wiki.localhost"), now, os.urandom)

        def use(first: int) -> Iterator[tuple[str, list[str]]]:
            with Client(self.nodes[0].proxy) as client:
                for email in islice(cycle(cookies), first, first + REQUESTS):
                    cookie = cookies[email].partition(";")[0]
                    client.send(f"GET /describe HTTP/1.1\r\nHost: wiki.localhost\r\nCookie: {cookie}\r\n\r\n".encode())
                    headers = client.response().json()["headers"]
                    yield email, [value for name, value in headers if name.lower() == "remote-user"]

        with ThreadPoolExecutor(16) as threads:
            results = threads.map(lambda first: list(use(first)), range(0, USERS * 2, 20))
            found = [pair for result in results for pair in result]
        self.assertEqual(len(found), USERS * 2 // 20 * REQUESTS)
        self.assertEqual([(email, seen) for email, seen in found if seen != [email]], [])
