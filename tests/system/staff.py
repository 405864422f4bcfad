"""A cluster whose staff sign in at a provider, and the desks of those people."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

import yaml
from playwright.sync_api import Page, expect
from twisted.trial.unittest import SynchronousTestCase

from tests.system.case import SystemTestCase, Testbed, pico
from tests.system.console import Journey
from tests.system.http_client import fetch
from tests.system.processes import PICO, Program, eventually, free_port
from tests.unit.node.tokens.signed_tokens import SECRET
from tests.unit.testing.browser import Visitor, visit

EVERYTHING = ["connect", "status", "fleet", "expose", "update"]

#: Ada is in the group, and may do everything. Bob has one customer, and Eve has no rule.
RULES = (
    {"allow": ["group:/support"], "tenants": "all", "endpoints": ["*"], "rights": EVERYTHING},
    {"allow": ["bob@example.com"], "tenants": ["globex"], "endpoints": ["*"], "rights": EVERYTHING},
)
GROUPS = {"ada": ["/support"], "bob": [], "eve": []}


def start_provider(testbed: Testbed) -> tuple[str, Program]:
    """Start the tests' provider, and return it with its URL."""
    port = free_port()
    people = (
        {"sub": name, "email": f"{name}@example.com", "email_verified": True, "groups": groups}
        for name, groups in GROUPS.items()
    )
    flags = [word for person in people for word in ("--user-claims", json.dumps(person))]
    program = testbed.start("provider", [sys.executable, "-m", "oidc_provider_mock", "-p", str(port), *flags])
    program.wait_for_log("running on")
    return f"http://localhost:{port}", program


def choose_account(page: Page, name: str) -> None:
    page.click(f"button:has-text('{name}')")


class StaffCluster:
    """Two nodes with one database. All their hosts are below ``pico.localhost``, and so are one site to a browser.

    :ivar url: the login host, at the first node.
    """

    def __init__(self, testbed: Testbed, issuer: str, port: int, log_in: Callable[[Page, str], None]) -> None:
        """:param log_in: gets a person past the provider's page."""
        self.testbed, self.issuer, self.log_in = testbed, issuer, log_in
        self.url = f"http://login.pico.localhost:{port}"
        self._file = testbed.directory / "staff.yaml"
        self._write(RULES)
        gossip, upstream = f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
        shared = {
            "config.path": self._file,
            "upstream.auth.hmac_secret_key": SECRET,
            "cluster.secret_keys": "fedcba9876543210" * 4,
            "database.url": f"sqlite://{testbed.directory / 'fleet.db'}",
            "proxy.public_url": f"http://*.pico.localhost:{port}",
            "fleet.url": f"http://{upstream}",
            "ssh.enabled": "true",
        }
        first = {"proxy.bind_addr": f"127.0.0.1:{port}", "upstream.bind_addr": upstream}
        self.nodes = [
            testbed.node({**shared, **own, "state_dir": testbed.directory / f"node-{number}"})
            for number, own in enumerate([{**first, "cluster.gossip.bind_addr": gossip}, {"cluster.join": gossip}])
        ]
        for node in self.nodes:
            eventually(lambda node=node: node.metrics().get("pico_database_up") == 1, "the database")

    def _write(self, rules: Sequence[object]) -> None:
        login = {"issuer": self.issuer, "client_id": "pico", "client_secret": "secret", "staff": list(rules)}
        self._file.touch(0o600)
        self._file.write_text(yaml.safe_dump({"login": login}))

    def reload(self, rules: Sequence[object]) -> None:
        self._write(rules)
        for node in self.nodes:
            before = node.program.log.count("configuration reloaded")
            node.program.signal(signal.SIGHUP)
            eventually(lambda: node.program.log.count("configuration reloaded") > before, "the reload")  # noqa: B023

    def operator(self, *words: str) -> str:
        """Run a command on a node's machine."""
        done = pico(*words, f"--server.url=http://127.0.0.1:{self.nodes[0].admin}")
        assert done.returncode == 0, done.stderr
        return done.stdout

    def start_agent(self, invitation: str, *targets: str) -> Program:
        """Join with an invitation, as a customer does."""
        identity = self.testbed.directory / f"identity-{free_port()}.json"
        flags = [f"--connect.identity={identity}", *(f"--target={each}" for each in targets)]
        command = [*PICO, "agent", "managed", *flags]
        return self.testbed.start("agent", command, environment={"PICO_CONNECT__INVITATION": invitation})


class Desk:
    """A person's computer, with a profile and a browser."""

    def __init__(self, test: SynchronousTestCase, cluster: StaffCluster, name: str) -> None:
        self.cluster, self.name, self._test = cluster, name, test
        self.home = cluster.testbed.directory / f"{name}-{free_port()}"
        self.environment = {"XDG_CONFIG_HOME": str(self.home), "DISPLAY": "", "BROWSER": "", "WAYLAND_DISPLAY": ""}
        self.profiles = self.home / "pico/profiles.yaml"

    @property
    def token_file(self) -> Path:
        return self.profiles.with_name("staff-login.pico.localhost.token")

    def pico(self, *words: str) -> subprocess.CompletedProcess[str]:
        return pico(*words, environment=self.environment)

    def output(self, *words: str) -> str:
        done = self.pico(*words)
        self._test.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def start(self, *words: str) -> Program:
        program = self.cluster.testbed.start(words[0], [*PICO, *words], environment=self.environment)
        self._test.addCleanup(program.kill)
        return program

    def open(self, url: str, **options: object) -> Visitor:
        """Open a page in a new browser, and log in at the provider."""
        visitor = visit(self._test, url, servers=[self.cluster.issuer], **options)
        # The provider's pages and the port of pico login are not the node's.
        visitor.expect(f"at {self.cluster.issuer}", "pico.min.css", "another server: http://127.0.0.1:")
        self.cluster.log_in(visitor.page, self.name)
        return visitor

    def begin_sign_in(self) -> tuple[Program, Visitor]:
        """Run ``pico login --browser`` against the second node, and open its link."""
        login = self.start("login", f"localhost:{self.cluster.nodes[1].proxy}", "--browser")
        return login, self.open(login.wait_for_log(r"http://\S+")[0])

    def sign_in(self) -> Desk:
        login, visitor = self.begin_sign_in()
        visitor.page.click("a:text-is('Sign in')")
        self._test.assertEqual(login.wait(), 0, login.log)
        self._test.assertRegex(login.log, rf"signed in as {self.name}@example.com until \d\d:\d\d")
        return self

    def gateway(self) -> int:
        """Start a gateway with this profile, and return its port."""
        port = free_port()
        self.start("forward", "gateway", f"--gateway.port={port}").wait_for_log(f"localhost:{port}")
        return port


def status_at(gateway: int, host: str) -> int:
    return fetch(gateway, "/", endpoint=None, host=f"{host}.localhost:{gateway}").status


def check_journey(test: SystemTestCase, cluster: StaffCluster) -> None:
    """Ada takes a new customer from its invitation to its removal. Bob, who has another customer, sees none of it."""
    url = f"{cluster.url}/_pico/fleet"
    ada, bob = Desk(test, cluster, "ada").sign_in(), Desk(test, cluster, "bob").sign_in()
    visitor, other = ada.open(url), bob.open(url)
    for each in (visitor, other):
        each.page.wait_for_selector("#console h1")
    journey = Journey(test, visitor, url, ada.gateway(), "umbrella")
    journey.invite()
    journey.expose()
    journey.use()

    for query in ("", "?q=umbrella", "?state=invited"):
        other.page.goto(url + query)
        other.page.wait_for_selector("#console h1")
        expect(other.page.locator("main a", has_text="umbrella")).to_have_count(0)
    other.expect("status of 404 .*/agents-by-id/")
    other.page.goto(visitor.page.url)
    expect(other.page.locator("main")).to_contain_text("removed")
    test.assertNotIn("umbrella", other.page.content())
    test.assertEqual(status_at(bob.gateway(), "admin.umbrella"), 401)

    journey.close()
    journey.remove()
    test.assertNotIn("umbrella", bob.output("fleet", "events") + bob.output("fleet", "connections"))
    visitor.expect("status of 401")  # The page may ask once more before it is left.
    visitor.page.get_by_role("button", name="Sign out").click()
    expect(visitor.page.locator("h1")).to_have_text("You are signed out")
