"""Public servers for system tests, each with folders of its own, on which an operator runs commands."""

from __future__ import annotations

import json
import os
import shlex
import shutil
from unittest import SkipTest

import yaml

from pico.config.server import ServerConfig
from pico.maintenance.first_file import write_first_file
from pico.maintenance.settings_file import with_setting
from tests.system.case import SystemTestCase, run
from tests.system.processes import PICO, eventually, free_port
from tests.system.services import HTTPService
from tests.unit.net.tls import Authority

OLD, NEW = "example.com", "example.org"


class Server:
    """The files and the process of one node."""

    def __init__(self, case, name):
        self.case = case
        self.name = name
        self.folder = case.testbed.directory / name
        self.file = self.folder / "etc" / "pico.yaml"
        self.state = self.folder / "state"
        self.environment = {
            **case.environment,
            "STATE_DIRECTORY": str(self.state),
            "PICO_CONFIG__PATH": str(self.file),
            "PICO_WORKERS": "1",
        }
        self.program = None

    def set(self, settings):
        text = self.file.read_text()
        for dotted, value in settings.items():
            text = with_setting(text, dotted, value)
        self.file.write_text(text)

    def start(self):
        command = self.case.here([*PICO, "server"])
        self.program = self.case.testbed.start(self.name, command, environment=self.environment)
        self.program.wait_for_log("ready: ")

    def lose(self):
        self.program.kill()
        shutil.rmtree(self.folder)

    def attempt(self, *words, program=PICO):
        environment = self.environment
        if words[0] in ("fleet", "database", "status"):
            environment = {**self.case.environment, "PICO_SERVER__URL": self.admin}
        return run(self.case.here([*program, *map(str, words)]), timeout=120, environment=environment)

    def run(self, *words):
        done = self.attempt(*words)
        self.case.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done.stdout

    @property
    def admin(self):
        return f"http://127.0.0.1:{self.port_of('admin')}"

    def port_of(self, section):
        return int(yaml.safe_load(self.file.read_text())[section]["bind_addr"].rpartition(":")[2])

    def reload(self):
        return self.attempt("reload", self.program.pid)

    def restore(self, archive, *flags):
        return self.attempt("restore", archive, f"--config-dir={self.file.parent}", *flags)

    def token(self):
        rights = [f"--right={each}" for each in ("connect", "fleet", "expose")]
        return self.run("token", "issue", "--all-tenants", "--endpoint=*", "--subject=backend", *rights).strip()


class ServerTestCase(SystemTestCase):
    def setUp(self):
        super().setUp()
        if os.geteuid() != 0:
            raise SkipTest("names of one's own need root")
        folder = self.testbed.directory
        authority = Authority()
        self.certificate = authority.write_files(folder, OLD, f"*.{OLD}", NEW, f"*.{NEW}")
        (folder / "ca.pem").write_bytes(authority.certificate)
        (folder / "hosts").write_text(f"127.0.0.1 localhost {OLD} {NEW}\n")
        self.environment = {name: str(folder / "ca.pem") for name in ("CURL_CA_BUNDLE", "SSL_CERT_FILE")}
        self.port = free_port()
        self.service = self.testbed.run(HTTPService("s"))

    def here(self, command):
        """Wrap a command so that it finds the test's names, as if they were in the DNS."""
        hosts = shlex.quote(str(self.testbed.directory / "hosts"))
        return ["unshare", "--mount", "sh", "-c", f'mount --bind {hosts} /etc/hosts && exec "$@"', "sh", *command]

    def own_ports(self, proxy=0):
        """Return the settings that let several nodes share this machine."""
        ports = {f"{name}.bind_addr": f"127.0.0.1:{free_port()}" for name in ("admin", "upstream", "cluster.gossip")}
        return {**ports, "proxy.bind_addr": f"127.0.0.1:{proxy or free_port()}", "proxy.redirect_addr": None}

    def first_server(self, *, has_secret=True, settings=None):
        """Start a node with the files that ``pico service install server --domain`` writes."""
        server = Server(self, "first")
        server.file.parent.mkdir(parents=True)
        flags = {"domain": OLD, "proxy.tls.cert": self.certificate[0], "proxy.tls.key": self.certificate[1]}
        write_first_file(server.file.parent, flags, ServerConfig(domain=OLD, state_dir=str(server.state)))
        server.set({**self.own_ports(self.port), "grace_period": "5s", **(settings or {})})
        if not has_secret:
            server.set({"cluster.secret_keys_file": None, "cluster.tls.derived": None})
        server.start()
        return server

    def further_server(self, first, name):
        """Invite and start another node."""
        archive = self.testbed.directory / "node.pico"
        first.run("cluster", "invite", archive)
        server = Server(self, name)
        self.assertEqual(server.restore(archive).returncode, 0)
        gossip = f":{free_port()}"
        server.set({**self.own_ports(), "cluster.gossip.bind_addr": gossip})
        server.set({"cluster.gossip.advertise_addr": f"127.0.0.1{gossip}"})
        server.start()
        return server

    def invite(self, server, tenant):
        words = [f"{tenant}/hq", "--endpoint=*", "--private", f"--expose=api=http://localhost:{self.service.port}"]
        return json.loads(server.run("fleet", "invite", *words, "-o", "json"))["invitation"]

    def start_agent(self, tenant, invitation=""):
        environment = {**self.environment, "STATE_DIRECTORY": str(self.testbed.directory / tenant)}
        if invitation:
            joined = run(self.here([*PICO, "join", invitation]), environment=environment)
            self.assertEqual(joined.returncode, 0, joined.stderr)
        command = self.here([*PICO, "agent", "managed", "--target=localhost"])
        return self.testbed.start(tenant, command, environment=environment)

    def curl(self, token, path="/", *lines, domain=OLD, port=0):
        """Return the status of a backend's request."""
        headers = [f"-H{each}" for each in (f"Authorization: Bearer {token}", *lines)]
        url = f"https://{domain}:{port or self.port}{path}"
        done = run(self.here(["curl", "-sS", "-o/dev/null", "-w%{http_code}", *headers, url]), 40, self.environment)
        return int(done.stdout) or done.stderr

    def call(self, token, tenant, **place):
        return self.curl(token, "/", "x-pico-endpoint: api", f"x-pico-tenant-id: {tenant}", **place)

    def wait_for(self, token, tenant, **place):
        eventually(
            lambda: self.call(token, tenant, **place) == 200, f"the service of {tenant}", timeout=90, interval=0.3
        )
