"""A real PostgreSQL server and a real SSH server, exposed from a desk through a cluster."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import psycopg

from tests.executables import tool
from tests.system.case import pico
from tests.system.fleets import SystemFleetTestCase
from tests.system.postgres import PASSWORD, PostgreSQL
from tests.system.processes import DEADLINE, PICO, eventually, free_port
from tests.system.ssh_clients import start_sshd
from tests.unit.net.tls import Authority
from tests.unit.node.tokens.signed_tokens import sign

TOKEN = sign({"sub": "support-7", "pico": {"tenant": "acme", "endpoints": ["*"], "rights": ["connect"]}}).decode()


class ServiceTests(SystemFleetTestCase):
    def test_database_and_shell_are_exposed_used_and_closed(self):
        database, (sshd, options) = self.testbed.run(PostgreSQL()), start_sshd(self.testbed)
        self.start_nodes(database.url, count=2)
        identity = f"--connect.identity={self.testbed.directory}/identity.json"
        self.assertEqual(pico("join", self.invite("acme/hq", "--label=ring=early"), identity).returncode, 0)
        agent = self.testbed.start("agent", [*PICO, "agent", "managed", "--target=127.0.0.1", identity])
        eventually(lambda: "127.0.0.1\n" in self.fleet("show", "acme/hq").partition("targets")[2], "the report")
        self.assertIn("is connected, for clients with", self.fleet("expose", "acme/hq", "db", self.at(database.port)))
        self.assertEqual(
            self.fleet("expose", "--label=ring", "ssh", self.at(sshd), "--for=1h", "--yes"), "1 connected\n"
        )
        agent.wait_for_log(r"the operator \S+ has asked for db")
        refused = self.command("fleet", "expose", "acme/hq", "files", "tcp://10.0.9.9:445", node="b")
        self.assertIn("pico: acme/hq does not allow 10.0.9.9:445. It allows 127.0.0.1. ", refused.stderr)
        self.assertIn("opens once the customer restarts the agent with --target 10.0.9.9:445 too", refused.stderr)
        self.assertRegex(refused.stderr, r"run: pico fleet unexpose \S+ \S+\n")
        self.assertEqual(self.fleet("unexpose", "acme/hq", "files"), "files is closed\n")
        dead = self.at(free_port())
        self.assertIn(f"cannot reach {dead}: connection refused", self.fleet("expose", "acme/hq", "dead", dead))
        self.assertNotIn("ssh", self.fleet("check", "acme/hq", "--endpoint=db").partition("\n\n")[0])
        self.fleet("unexpose", "acme/hq", "dead")
        self.assertRegex(self.fleet("check", "acme/hq"), rf"ssh +\S*{sshd} +connected in")
        url = f"postgresql://pico:{PASSWORD}@127.0.0.1:{self.forward('db')}/postgres"
        command = [tool("ssh", "openssh-client"), *options.split(), "-p", str(self.forward("ssh")), "root@127.0.0.1"]
        with (
            psycopg.connect(url, autocommit=True) as connection,
            subprocess.Popen([*command, "cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as ssh,
        ):
            self.addCleanup(ssh.kill)
            self.assertEqual(connection.execute("SELECT 6 * 7").fetchone(), (42,))
            self.fleet("unexpose", "acme/hq", "db")
            self.assertRaises(psycopg.OperationalError, connection.execute, "SELECT 1")
            print("still here", file=ssh.stdin, flush=True)
            self.assertEqual(ssh.stdout.readline(), "still here\n")
            self.fleet("unexpose", "acme/hq", "ssh")
            self.assertEqual(ssh.wait(DEADLINE), 255)
        self.assertEqual(json.loads(self.fleet("show", "acme/hq", "-o", "json"))["services"], [])

    def test_https_service_is_exposed_with_its_ca(self):
        self.start_nodes(self.testbed.run(PostgreSQL()).url, count=2)
        identity = f"--connect.identity={self.testbed.directory}/identity.json"
        self.assertEqual(pico("join", self.invite("acme/hq"), identity).returncode, 0)
        self.testbed.start("agent", [*PICO, "agent", "managed", "--target=localhost", identity])
        eventually(lambda: "localhost\n" in self.fleet("show", "acme/hq").partition("targets")[2], "the report")
        authority, ca = Authority(), self.testbed.directory / "ca.pem"
        certificate, key = authority.write_files(self.testbed.directory, "localhost")
        ca.write_bytes(authority.certificate + Path(key).read_bytes())
        address = f"https://localhost:{(port := free_port())}"
        server = [tool("openssl", "openssl"), "s_server", "-www", "-port", str(port), "-cert", certificate, "-key", key]
        self.testbed.start("service", server).wait_for_log("ACCEPT")
        self.assertIn("its issuer is unknown", self.fleet("expose", "acme/hq", "wiki", address))
        options = [f"--tls.root-cas={ca}", "--response-timeout=2m"]
        self.assertNotIn("warning", self.fleet("expose", "acme/hq", "wiki", address, *options))
        self.assertIn("HTTP 200", self.fleet("check", "acme/hq", "--endpoint=wiki"))
        [service] = json.loads(self.fleet("show", "acme/hq", "-o", "json"))["services"]
        self.assertEqual((service["has_ca"], service["response_timeout"]), (True, 120))
        refused = self.command("fleet", "expose", "acme/hq", "wiki", address, f"--tls.root-cas={key}", node="b")
        self.assertIn("has no certificate", refused.stderr)

    def fleet(self, *words):
        """The agent is connected to the node a."""
        return self.output("fleet", *words, node="b")

    def at(self, port):
        return f"tcp://127.0.0.1:{port}"

    def forward(self, endpoint):
        port = free_port()
        node = [f"--connect.url=http://127.0.0.1:{self.nodes['b'].proxy}", f"--connect.token={TOKEN}"]
        self.testbed.start(endpoint, [*PICO, "forward", "tcp", str(port), endpoint, *node]).wait_for_log(str(port))
        return port
