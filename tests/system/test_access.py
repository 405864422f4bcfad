"""Access rules with real nodes, agents and clients."""

from __future__ import annotations

import signal
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import ClassVar
from urllib.parse import urlencode

from tests.system.case import Node, SharedTestbedTestCase, Testbed, pico
from tests.system.http_client import Client, fetch
from tests.system.processes import PICO, Program
from tests.system.services import HTTPService
from tests.unit.testing.browser import visit

HOST = "shop.localhost"

RULES = """
access:
  shop:
    - deny: 198.51.100.0/24
    - allow: everyone
"""

#: Visitors at the same time, and the requests of each connection, which a load balancer shares among them.
VISITORS = 300
REQUESTS = 60


class AccessTests(SharedTestbedTestCase):
    """A node behind a load balancer, and an agent that lets the office in, and all others by a password."""

    agent: ClassVar[Program]
    config: ClassVar[Path]
    node: ClassVar[Node]
    service: ClassVar[HTTPService]

    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        cls.service = testbed.run(HTTPService("s"))
        cls.config = testbed.directory / "pico.yaml"
        cls.config.write_text(RULES, encoding="ascii")
        cls.node = testbed.node({"config.path": cls.config, "proxy.trusted_proxies": "127.0.0.1"})
        cls.start_agent(testbed)

    @classmethod
    def start_agent(cls, testbed: Testbed) -> None:
        password = testbed.directory / "password"
        password.write_text("otter", encoding="ascii")
        key = testbed.directory / "key"
        key.write_text("0123456789abcdef" * 2, encoding="ascii")
        settings = {"allow": "10.0.0.0/8", "password-file": password, "access_key_file": key}
        cls.agent = testbed.agent(cls.node, "shop", cls.service.port, settings)

    def test_visitors_on_shared_connections_keep_what_they_may_do_while_everything_restarts(self) -> None:
        form = urlencode({"pico-access": "1", "password": "otter"}).encode()
        kind = ("Content-Type", "application/x-www-form-urlencoded")
        entered = fetch(self.node.proxy, "/", "POST", host=HOST, endpoint=None, headers=[kind], body=form)
        cookie = f"Cookie: {entered.header('set-cookie').partition(';')[0]}\r\n"
        kinds = {
            "office": ("10.0.{}.{}", ""),
            "stranger": ("203.0.{}.{}", ""),
            "guest": ("203.0.{}.{}", cookie),
            "banned": ("198.51.100.{1}", cookie),
        }
        names = list(kinds)

        def use(first: int) -> Iterator[tuple[str, int]]:
            with Client(self.node.proxy) as client:
                for number in range(first, first + REQUESTS):
                    visitor = number % VISITORS
                    name = names[visitor % len(names)]
                    address, lines = kinds[name]
                    client.send(
                        f"GET /describe HTTP/1.1\r\nHost: {HOST}\r\n{lines}"
                        f"X-Forwarded-For: {address.format(*divmod(visitor, 250))}\r\n\r\n".encode()
                    )
                    yield name, client.response().status

        with ThreadPoolExecutor(8) as threads:
            results = threads.map(lambda first: list(use(first)), range(0, VISITORS * 4, 30))
            for number in range(3):
                # The node may still read the last one. An empty file would have no rules.
                changed = self.config.with_suffix(".new")
                changed.write_text(f"{RULES}    - deny: 192.0.2.{number}\n", encoding="ascii")
                changed.replace(self.config)
                self.node.program.signal(signal.SIGHUP)
            self.agent.terminate()
            self.agent.wait()
            self.start_agent(self.testbed)
            found = Counter(pair for result in results for pair in result)
        # Requests may fail while there is no agent, but none gets the response to another visitor.
        wrong = {(name, status) for name, status in found if status != 502} - {
            ("office", 200),
            ("stranger", 401),
            ("guest", 200),
            ("banned", 403),
        }
        self.assertEqual(wrong, set(), found)
        self.assertEqual(sum(found.values()), VISITORS * 4 // 30 * REQUESTS)

    def test_page_opens_by_itself_when_the_owner_lets_a_visitor_in(self) -> None:
        state = {"XDG_STATE_HOME": str(self.testbed.directory)}
        connect = f"--connect.url=http://127.0.0.1:{self.node.upstream}"
        command = [*PICO, "agent", "http", "demo", str(self.service.port), "--ask", connect]
        agent = self.testbed.start("demo", command, environment=state)
        self.node.wait_for_tunnels("demo")
        visitor = visit(self, f"http://demo.localhost:{self.node.proxy}/")
        visitor.page.fill("#name", "Grace")
        visitor.page.click("button")
        number = agent.wait_for_log(r"Grace requests access, number (\d+), Chrome on Linux, 127")[1]
        visitor.page.wait_for_selector(f"text={number}: waiting to be let in")
        visitor.screenshot("waiting")
        self.assertEqual(visitor.inaccessible(), [])
        self.assertEqual(pico("access", "answer", "demo", number, "yes", environment=state).returncode, 0)
        visitor.page.wait_for_selector("text=s: GET /")
        # The form and the first answer to a browser without permission.
        visitor.expect("status of 401")
