"""Someone has a server's backup, and runs a copy of the node to make whatever its secrets can make."""

from __future__ import annotations

import json
import re
import socket
import tarfile
import time

from OpenSSL import SSL
from twisted.internet.task import Clock

from pico.node.fleet.operator_key import OPERATOR_KEY, operator_token
from pico.node.server.derived_tls import DerivedCertificates
from pico.node.server.own_keys import cluster_keys, fingerprint_of
from tests.system.case import run
from tests.system.http_client import fetch
from tests.system.processes import PICO, eventually, free_port
from tests.system.servers import OLD, Server, ServerTestCase

#: A key in hexadecimal, a token's signature, or a line of a private key.
_SECRET = re.compile(rb"[0-9a-f]{64}|(?<=\.)[\w-]{43}\b|(?m:^(?!b3BlbnNzaC1r)[A-Za-z0-9+/]{64,}$)")


class LeakedBackupTests(ServerTestCase):
    def test_nothing_in_a_backup_opens_the_node_after_its_keys_are_retired(self):
        node = self.first_server(has_secret=False)
        self.tokens = {"a token from before the node had a secret": node.token()}
        invited = json.loads(node.run("fleet", "invite", "shop", "--endpoint=shop", "-o", "json"))
        self.start_agent("shop", invited["invitation"])
        node.run("fleet", "expose", "shop", "shop", f"http://localhost:{self.service.port}", "--public")
        node.program.terminate()
        node.program.wait()
        node.set({"cluster.secret_keys_file": "secret", "cluster.tls.derived": "true"})
        node.file.write_text(node.file.read_text() + "access:\n  shop:\n    - password: Open sesame\n")
        node.start()
        self.cookies = self.testbed.directory / "cookies"
        self.enter_password()
        self.invitation = self.invite_repeatably(node)
        archive = self.testbed.directory / "pico.backup"
        node.run("backup", archive)

        self.copy = self.start_copy(archive)
        self.make_credentials()
        host_key = self.host_key(self.copy)
        node.run("keys", "rotate")
        self.assertEqual([name for name, opens in self.attempts(node).items() if not opens], [])
        self.assertEqual(self.host_key(node), host_key)

        node.run("keys", "retire", "--yes")
        self.assertEqual([name for name, opens in self.attempts(node).items() if opens], [])
        self.assertNotEqual(self.host_key(node), host_key)
        self.enter_password()
        self.assertEqual(self.secrets_in(archive) & self.secrets_of(node), set())

    def invite_repeatably(self, node):
        body = json.dumps({"tenant": "globex", "endpoints": ["*"], "uses": 5})
        headers = [f"-HAuthorization: Bearer {node.token()}", "-HIdempotency-Key: 1"]
        url = f"https://{OLD}:{self.port}/_pico/fleet/invitations"
        done = run(self.here(["curl", "-sS", *headers, "--json", body, url]), environment=self.environment)
        return json.loads(done.stdout)["invitation"]

    def start_copy(self, archive):
        copy = Server(self, "copy")
        copy.restore(archive)
        copy.set(self.own_ports())
        copy.start()
        copy.run("database", "accept")
        return copy

    def make_credentials(self):
        self.tokens["a token from the secret"] = self.copy.token()
        self.agent_tokens = {"the first agent's token": (self.copy.state / "agent-command").read_text().split()[-1]}
        self.assertTrue(self.join(self.invite(self.copy, "thief"), "thief"))
        identity = json.loads((self.testbed.directory / "thief/identity.json").read_text())
        self.agent_tokens["the token of a made-up agent"] = identity["token"]
        self.operator_key = (self.copy.state / OPERATOR_KEY).read_text().strip()
        self.keys = cluster_keys(self.copy.file.with_name("secret").read_text().split(), "")

    def attempts(self, node):
        """Return whether each credential opens the node."""
        opens = {name: self.curl(token, "/_pico/fleet/agents") == 200 for name, token in self.tokens.items()}
        upgrade = ("Connection: Upgrade", "Upgrade: websocket")
        for name, token in self.agent_tokens.items():
            opens[name] = self.curl(token, "/pico/v1/upstream/e", *upgrade) != 401
        admin = int(node.admin.rpartition(":")[2])
        signed = [("Authorization", f"Bearer {operator_token(self.operator_key, admin, time.time())}")]
        refusal = fetch(admin, "/fleet/agents/none", "DELETE", endpoint=None, host=f"localhost:{admin}", headers=signed)
        opens["the operator's key"] = refusal.status == 404
        opens["an invitation with a derived secret"] = self.join(self.invitation, f"globex-{free_port()}")
        opens["a visitor's cookie"] = self.visit("--cookie", self.cookies) != "401"
        opens["the certificate for links"] = self.accepts_certificate(node)
        opens["the key for links and gossip"] = fingerprint_of(self.keys[0]) in self.fingerprints(node, admin)
        return opens

    def join(self, invitation, folder):
        environment = {**self.environment, "STATE_DIRECTORY": str(self.testbed.directory / folder)}
        return run(self.here([*PICO, "join", invitation]), environment=environment).returncode == 0

    def enter_password(self):
        def enters():
            self.visit("--data", "pico-access=1&password=Open+sesame", "--cookie-jar", self.cookies)
            return self.visit("--cookie", self.cookies) == "200"

        eventually(enters, "the joined agent to serve a visitor", interval=1)

    def visit(self, *flags):
        command = ["curl", "-so/dev/null", "-w%{http_code}", "--connect-to", f"::127.0.0.1:{self.port}"]
        return run([*command, *map(str, flags), f"https://shop.{OLD}/"], environment=self.environment).stdout

    def host_key(self, server):
        return re.findall(r"with the host key (\S+)", server.program.log)[-1]

    def accepts_certificate(self, node):
        context = DerivedCertificates(self.keys, Clock()).trust.options.getContext()
        context.set_verify(SSL.VERIFY_NONE)
        port = int(re.search(r"ready: .* gossip \S+:(\d+)", node.program.log)[1])
        with socket.create_connection(("127.0.0.1", port)) as plain:
            connection = SSL.Connection(context, plain)
            connection.set_connect_state()
            try:
                connection.sendall(b"\0" * 1000)
                connection.recv(1)
            except SSL.Error as error:
                return "alert" not in str(error)
        return True

    def fingerprints(self, node, admin):
        """Name the keys with which the node verifies links and datagrams."""
        key = (node.state / OPERATOR_KEY).read_text().strip()
        signed = [("Authorization", f"Bearer {operator_token(key, admin, time.time())}")]
        answer = fetch(admin, "/fleet/keys", endpoint=None, host=f"localhost:{admin}", headers=signed).json()
        return [fingerprint for each in answer["nodes"] for fingerprint in each["secrets"]]

    def secrets_in(self, archive):
        """Return the secrets in an archive, except the key of the certificate, which the operator has provided."""
        with tarfile.open(archive) as tar:
            names = [name for name in tar.getnames() if name.startswith("state/") or name == "config/secret"]
            found = {each for name in names for each in _SECRET.findall(tar.extractfile(name).read())}
        self.assertGreater(len(found), 8)
        return found

    def secrets_of(self, node):
        node.program.terminate()
        node.program.wait()
        files = [path for path in node.folder.rglob("*") if path.is_file()]
        return {each for path in files for each in _SECRET.findall(path.read_bytes())}
