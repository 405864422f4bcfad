"""A real SSH session and many requests to private endpoints, while PostgreSQL restarts and a node is killed."""

from __future__ import annotations

import csv
import json
import subprocess

from pico.node.fleet.history.usage import INTERVAL
from tests.executables import tool
from tests.system.case import pico
from tests.system.fleets import SystemFleetTestCase
from tests.system.postgres import PostgreSQL
from tests.system.processes import DEADLINE, PICO, eventually, free_port
from tests.system.ssh_clients import start_sshd
from tests.unit.node.tokens.signed_tokens import SECRET, sign


def token_of(subject):
    return sign({"sub": subject, "pico": {"tenant": "acme", "endpoints": ["*"], "rights": ["connect"]}}).decode()


class ConnectionTests(SystemFleetTestCase):
    def test_session_is_listed_once_and_no_request_twice(self):
        database, (sshd, options) = self.testbed.run(PostgreSQL()), start_sshd(self.testbed)
        self.node_settings["proxy.auth.hmac_secret_key"] = SECRET
        _, b, c = self.start_nodes(database.url)
        identity = f"--connect.identity={self.testbed.directory}/identity.json"
        self.assertEqual(pico("join", self.invite("acme/hq", "--private"), identity).returncode, 0)
        for words in (("tcp", "ssh", str(sshd)), ("http", "web", str(self._ports[0]), "--access-log.disable")):
            self.testbed.start(words[1], [*PICO, "agent", *words, identity]).wait_for_log("connected to")
        port = free_port()
        forward = [f"--connect.url=http://127.0.0.1:{b.proxy}", f"--connect.token={token_of('support-7')}"]
        self.testbed.start("forward", [*PICO, "forward", "tcp", str(port), "ssh", *forward]).wait_for_log(str(port))
        command = [tool("ssh", "openssh-client"), *options.split(), "-p", str(port), "root@127.0.0.1", "cat"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as ssh:
            self.addCleanup(ssh.kill)
            eventually(lambda: [each["state"] for each in self.listed("support-7")] == ["open"], "the open session")
            self.send({"steady": b, "unlucky": c}, 2000)
            eventually(lambda: self.requests("unlucky") == 2000, "the requests", timeout=DEADLINE + INTERVAL)
            database.stop()
            self.send({"steady": b, "unlucky": c}, 2000)
            self.send({"last": c}, 1)
            spool = self.testbed.directory / "c/fleet/connections"
            eventually(lambda: any('"last"' in each.read_text() for each in spool.glob("*.json")), "the saved records")
            c.program.kill()
            c.program.wait()
            database.start()
            self.restart("c")
            self.send({"steady": b}, 2000)
            self.assertEqual(ssh.communicate("still here\n", DEADLINE)[0], "still here\n")
        eventually(lambda: self.requests("steady") == 6000, "all requests", timeout=DEADLINE + INTERVAL)
        eventually(lambda: self.requests("last") == 1, "the saved records in the database")
        self.assertIn(self.requests("unlucky"), range(2000, 4001))
        eventually(lambda: [each["state"] for each in self.listed("support-7")] == ["closed"], "the end of the session")
        (row,) = csv.DictReader(self.output("fleet", "connections", "--endpoint=ssh", "-o", "csv").splitlines())
        self.assertEqual((row["agent"], row["client"], int(row["bytes_in"]) > 1000), ("hq", "127.0.0.1", True))
        self.assertRegex(self.output("fleet", "connections", "--since=1h"), r"support-7 +127\.0\.0\.1 +ssh +acme/hq")

    def send(self, nodes, count):
        for subject, node in nodes.items():
            headers = [("Authorization", f"Bearer {token_of(subject)}")]
            with node.client() as client:
                self.assertEqual({client.get("/", endpoint="web", headers=headers).status for _ in range(count)}, {200})

    def listed(self, subject):
        done = self.command("fleet", "connections", f"--subject={subject}", "-o", "json")
        return json.loads(done.stdout)["connections"] if done.returncode == 0 else []

    def requests(self, subject):
        return sum(each["requests"] for each in self.listed(subject))
