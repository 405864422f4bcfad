"""The years after a server's first day: a rebuild, growth, a new domain and new keys, with real commands."""

from __future__ import annotations

import json
import stat

from tests.platforms.releases import losing_no_request
from tests.system.postgres import PASSWORD, PostgreSQL
from tests.system.processes import eventually
from tests.system.servers import NEW, OLD, Server, ServerTestCase


class ServerYearsTests(ServerTestCase):
    def test_rebuilt_server_keeps_its_tokens_and_adopts_the_customer_who_joined_after_the_backup(self):
        first = self.first_server()
        token = first.token()
        self.start_agent("early", self.invite(first, "early"))
        archive = self.testbed.directory / "pico.backup"
        first.run("backup", archive)
        self.assertEqual(stat.S_IMODE(archive.stat().st_mode), 0o600)
        self.start_agent("late", self.invite(first, "late"))
        self.wait_for(token, "late")
        first.lose()

        spare = Server(self, "spare")
        restored = spare.restore(archive)
        self.assertIn("unpacked the backup of 20", restored.stdout, restored.stderr)
        spare.start()
        self.wait_for(token, "early")
        eventually(lambda: "late/hq" in spare.run("fleet", "unknown"), "the later agent", timeout=90)
        self.assertIn("restored from a backup of 20", spare.attempt("database", "status").stderr)
        self.assertIn("pico fleet unknown", spare.attempt("status").stdout)
        self.assertIn("as soon as you run", spare.run("fleet", "adopt", "late/hq"))
        self.assertIn("agents adopted: late/hq", spare.run("database", "accept"))
        self.wait_for(token, "early")
        self.wait_for(token, "late")
        self.assertEqual(self.curl(token, "/_pico/fleet/agents/hq?tenant=late"), 200)
        self.assertIn("no unknown agent", spare.run("fleet", "unknown"))

    def test_server_grows_moves_and_replaces_its_keys_without_a_failed_request(self):
        database = self.testbed.run(PostgreSQL())
        first = self.first_server()
        token = first.token()
        self.start_agent("acme", self.invite(first, "acme"))
        unused = self.invite(first, "globex")
        self.wait_for(token, "acme")
        with losing_no_request(self, lambda: self.call(token, "acme")):
            second, port = self.grow(first, database)
            self.wait_for(token, "acme", port=port)
            self.move(first, second)
            self.start_agent("globex", unused)
            self.wait_for(token, "globex", domain=NEW, port=port)
            self.rotate(first, second)
        new_token = first.token()
        with losing_no_request(self, lambda: self.call(new_token, "acme", domain=NEW)):
            self.assertIn("add --yes", first.attempt("keys", "retire").stderr)
            retired = first.run("keys", "retire", "--yes", "--since=2020-01-01")
            self.assertIn("this node has seen: backend", retired)
            self.assertIn("acme/hq, globex/hq", retired)
            self.assertIn("they still work on", retired)
            self.assertIn("database.url", second.run("keys", "retire", "--yes"))
        for each in (self.port, port):
            self.assertEqual(self.call(token, "acme", port=each), 502)  # As for a client without a token.
            self.assertEqual(self.curl(token, "/_pico/fleet/agents", port=each), 401)
            self.wait_for(new_token, "globex", port=each)

    def grow(self, first, database):
        password = self.testbed.directory / "password"
        password.write_text(f"{PASSWORD}\n")
        url = database.url.replace(f":{PASSWORD}", "")
        said = first.run("cluster", "init", f"--database={url}", f"--password-file={password}", "--address=127.0.0.1")
        self.assertNotIn(PASSWORD, said + first.file.read_text())
        self.assertEqual(list(first.state.glob("fleet/fleet.db*")), [])
        second = self.further_server(first, "second")
        self.assertIn("acme/hq", second.run("fleet", "list"))
        return second, second.port_of("proxy")

    def move(self, *servers):
        servers[0].set({"domain": NEW})
        self.assertIn(f"1 joined agent dials {OLD}, and would be cut off", servers[0].reload().stderr)
        for server in servers:
            server.set({"domain": NEW, "former_domains": [OLD]})
            self.assertIn("a new process serves", server.reload().stdout)

    def rotate(self, first, second):
        secret = self.testbed.directory / "new.secret"
        self.assertIn("name a file", first.attempt("keys", "rotate").stderr)
        self.assertIn("this node accepts the new secret", first.run("keys", "rotate", secret))
        self.assertIn("this node signs", second.run("keys", "rotate", secret))
        self.assertIn("finish 'pico keys rotate'", second.attempt("keys", "retire", "--yes").stderr)
        self.assertIn("all running nodes sign", first.run("keys", "rotate", secret))
        listed = json.loads(first.run("fleet", "list", "-o", "json"))
        self.assertEqual(len(listed["agents"]), 2)
