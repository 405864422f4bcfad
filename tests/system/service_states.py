"""A real node updates a real agent that has a service in each state, and sends it back."""

from __future__ import annotations

import json
import socket
from collections.abc import Callable
from contextlib import closing, suppress
from http.client import HTTPConnection
from typing import NamedTuple

from pico.base.standalone import PACKAGES
from pico.node.tokens.keys import sign_token
from tests.system.case import SystemTestCase, pico
from tests.system.processes import ROOT, eventually, free_port
from tests.system.services import HTTPService
from tests.system.standalone_script import ARCHIVE, standalone_program
from tests.unit.agent.update.archives import tar
from tests.unit.node.fleet.releases import publish

NEW = "9.0.0"
KEY = "k" * 40
TOKEN = sign_token({"exp": 2**32, "pico": {"rights": ["expose", "fleet", "status", "update"], "endpoints": ["*"]}}, KEY)
HEADERS = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}

#: Takes the place of the system's resolver for names below ``test``. Each is a file with an address.
RESOLVER = """
import pathlib, socket, threading

def getaddrinfo(host, *arguments, real=socket.getaddrinfo, **options):
    if str(host).endswith(".test"):
        file = pathlib.Path({folder!r}, host)
        if not file.exists():
            raise socket.gaierror(socket.EAI_NONAME, "no such name")
        host = file.read_text()
    if host == "silence":
        threading.Event().wait(6)
        raise socket.gaierror(socket.EAI_AGAIN, "no response")
    return real(host, *arguments, **options)

socket.getaddrinfo = getaddrinfo
"""


class Row(NamedTuple):
    """A service with a port and a name of its own.

    :ivar change: what happens to the service while the agent runs. Such a row gets two services: one changes before the
        update, and the other before going back.
    :ivar is_used: whether a client uses the service successfully at first.
    :ivar is_own: whether the service is a listener of the agent's own.
    :ivar state: the state of a managed service at first.
    """

    name: str
    address: str
    change: Callable[[Subject], object] | None = None
    is_used: bool = False
    is_own: bool = False
    state: str = "applied"
    options: dict | None = None


class Subject:
    """The service of a row."""

    def __init__(self, row, endpoint, names):
        self.row = row
        self.endpoint = endpoint
        self.name = names / f"{endpoint}.test"
        self.name.write_text("127.0.0.1")
        self.service = HTTPService(endpoint)
        self.service.start()
        self.is_running = True

    def stop(self):
        if self.is_running:
            self.is_running = False
            self.service.close()

    def lose_name(self):
        self.name.unlink()

    def silence_name(self):
        self.name.write_text("silence")

    def move_outside(self):
        self.name.write_text("127.0.1.1")


ROWS = (
    Row("http-works", "http://{name}:{port}", is_used=True),
    Row("tcp-works", "tcp://{name}:{port}", is_used=True),
    Row("udp-open", "udp://{name}:{port}"),
    Row("refuses", "http://127.0.0.1:{closed}"),
    Row("never-answers", "http://127.0.0.1:{silent}", options={"response_timeout": 1}),
    Row("never-resolved", "http://unknown.test:{port}", state="failed"),
    Row("target-without-address", "http://target.test:{port}"),
    Row("outside-targets", "http://127.0.1.1:{port}", state="refused"),
    Row("expired", "http://127.0.0.1:{port}", state="", options={"expires_in": 1}),
    Row("expiring", "http://127.0.0.1:{port}", state="", options={"expires_in": 20}),
    Row("forbidden", "http://127.0.0.1:{port}", state=""),
    Row("kept-out", "http://127.0.0.1:{port}", state="failed"),
    Row("own-works", "http://127.0.0.1:{port}", state="refused"),
    Row("http-died", "http://127.0.0.1:{port}", Subject.stop, is_used=True),
    Row("tcp-died", "tcp://127.0.0.1:{port}", Subject.stop, is_used=True),
    Row("http-name-gone", "http://{name}:{port}", Subject.lose_name, is_used=True),
    Row("tcp-name-gone", "tcp://{name}:{port}", Subject.lose_name),
    Row("udp-name-gone", "udp://{name}:{port}", Subject.lose_name),
    Row("lookup-times-out", "tcp://{name}:{port}", Subject.silence_name),
    Row("name-moved-outside", "http://{name}:{port}", Subject.move_outside, is_used=True),
    Row("own-works", "http://{name}:{port}", is_used=True, is_own=True),
    Row("own-unhealthy", "http://127.0.0.1:{port}", is_own=True, options={"health": {"path": "/status/500"}}),
    Row("own-died", "http://127.0.0.1:{port}", Subject.stop, is_used=True, is_own=True),
    Row("own-name-gone", "http://{name}:{port}", Subject.lose_name, is_used=True, is_own=True),
)


class ServiceStatesTestCase(SystemTestCase):
    def setUp(self):
        super().setUp()
        self.directory = self.testbed.directory
        self.names = self.directory / "names"
        self.names.mkdir()
        self.subjects = []

    def program(self, version, names, source=ROOT):
        script = standalone_program(self.directory, version, source=source)
        packages = self.directory / f"runtime-{version}" / PACKAGES
        (packages / "sitecustomize.py").write_text(RESOLVER.format(folder=str(names)))
        return script

    def call(self, method, path, **body):
        with closing(HTTPConnection("127.0.0.1", self.node.admin, timeout=60)) as connection:
            connection.request(method, path, json.dumps(body) if body else None, HEADERS)
            response = connection.getresponse()
            content = response.read()
        self.assertIn(response.status, (200, 201), content)
        return json.loads(content)

    def describe_services(self, rows):
        """Start the services, and return the agent's own listeners and the managed services."""
        silent = self.enterContext(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
        listeners = []
        managed = []
        for row in rows:
            for suffix in ("-1", "-2") if row.change else ("",):
                subject = Subject(row, row.name + suffix, self.names)
                self.addCleanup(subject.stop)
                self.subjects.append(subject)
                port = subject.service.port
                address = row.address.format(name=subject.name.name, port=port, closed=free_port(), silent=silent)
                options = row.options or {}
                if row.is_own:
                    listeners.append({"endpoint_id": subject.endpoint, "addr": address, **options})
                else:
                    is_http = address.startswith("http")
                    managed.append({"endpoint": subject.endpoint, "address": address, "public": is_http, **options})
        return listeners, managed

    def start(self, rows, installed, source=ROOT, names_of_release=None):
        releases = self.directory / "releases"
        publish(releases, NEW, {ARCHIVE: tar({"pico/python": self.program(NEW, names_of_release or self.names)})})
        settings = {"upstream.auth.hmac_secret_key": KEY, "admin.auth.hmac_secret_key": KEY, "fleet.releases": releases}
        self.node = self.testbed.node(settings)
        token = sign_token({"exp": 2**32, "pico": {"endpoints": ["kept-out"]}}, KEY)
        rules = {"connect.token": token, "allow": "127.0.0.0/24"}
        self.testbed.agent(self.node, "kept-out", free_port(), rules, connected=None).wait_for_log("connected to")

        listeners, managed = self.describe_services(rows)
        url = f"http://127.0.0.1:{self.node.upstream}"
        invitation = self.call("POST", "/fleet/invitations", name="shop", endpoints=["*"], url=url, services=managed)
        environment = {"STATE_DIRECTORY": str(self.directory / "agent")}
        done = pico("join", invitation["invitation"], environment=environment)
        self.assertEqual(done.returncode, 0, done.stderr)
        permitted = sorted({f"{each.endpoint[:3]}*" for each in self.subjects if each.endpoint != "forbidden"})
        self.call("PATCH", "/fleet/agents/shop", endpoints=permitted)

        config = self.directory / "agent.yaml"
        config.write_text(json.dumps({"listeners": listeners, "targets": ["127.0.0.0/24", "target.test"]}))
        script = self.directory / "installed"
        script.write_bytes(self.program(installed, self.names, source))
        key = (releases / "key.pub").read_text().strip()
        command = ["sh", str(script), "-P", "-m", "pico", "agent", "start", f"--config={config}", f"--update-key={key}"]
        self.testbed.start("agent", command, environment=environment)
        eventually(self.assert_first_states, "the services")
        self.use_services()

    def assert_first_states(self):
        found = {
            each["endpoint"]: each["state"] for each in self.call("GET", "/fleet/agents/shop/services")["services"]
        }
        expected = {each.endpoint: each.row.state for each in self.subjects if each.row.state and not each.row.is_own}
        assert expected.items() <= found.items(), dict(expected.items() - found.items())
        return True

    def check(self, endpoint):
        # The expiry of a service cancels a check.
        eventually(lambda: self.call("POST", "/fleet/agents/shop/checks", endpoint=endpoint), "a check")

    def use_services(self):
        for each in self.subjects:
            if each.row.is_used and each.row.address.startswith("http"):
                eventually(lambda each=each: self.node.fetch(endpoint=each.endpoint).status == 200, each.endpoint)
            elif each.row.is_used:
                self.check(each.endpoint)

    def change_services(self, suffix):
        for each in self.subjects:
            if each.row.change and each.endpoint.endswith(suffix):
                each.row.change(each)

    def wait_for_rollout(self, *states):
        """Wait until the agent has one of these states or has failed, and return the rollout."""

        def rollout():
            latest = self.call("GET", "/fleet/rollouts")["rollouts"][0]
            assert latest["agents"].keys() & {*states, "failed", "refused", "lost"}, latest
            return latest

        return eventually(rollout, f"the state {states[0]}", timeout=200, interval=0.2)

    def assert_updated_to(self, version):
        rollout = self.wait_for_rollout("updated")
        self.assertEqual(rollout["agents"], {"updated": 1}, rollout)
        self.assertEqual(rollout["state"], "running")
        self.assertEqual(self.call("GET", "/fleet/agents/shop")["version"], version)
        for endpoint in ("http-works", "own-works"):
            self.assertEqual(self.node.fetch(endpoint=endpoint).status, 200)

    def update_and_go_back(self, installed, source=ROOT):
        self.start(ROWS, installed, source)
        self.change_services("-1")
        self.call("POST", "/fleet/rollouts", version=NEW, settle=5)
        self.wait_for_rollout("applied", "updated")
        for each in self.subjects:  # The new version sees which services fail.
            if each.row.address.startswith("http"):
                with suppress(OSError):
                    self.node.fetch(endpoint=each.endpoint)
        self.check("tcp-died-1")
        self.assert_updated_to(NEW)

        self.change_services("-2")
        self.call("POST", "/fleet/rollouts/back", version=NEW)
        self.assert_updated_to(installed)
