"""The commands that maintain a server are killed at every step, and then repeated, while the node serves."""

from __future__ import annotations

import signal
import sys

from tests.platforms.releases import losing_no_request
from tests.system.postgres import PASSWORD, PostgreSQL
from tests.system.servers import Server, ServerTestCase


class KilledCommandTests(ServerTestCase):
    def run_killed(self, server, *words, after_each=lambda: None):
        """Repeat a command until it has been killed once at each of its steps, and return its last run."""
        steps = self.testbed.directory / "steps"
        steps.write_text("")
        killing = [sys.executable, "-m", "tests.system.killing", str(steps)]
        while (done := server.attempt(*words, program=killing)).returncode == -signal.SIGKILL:
            after_each()
        killed = steps.read_text().splitlines()
        print(f"pico {words[0]} {words[1]}: killed {len(killed)} times")
        self.assertTrue(killed)
        return done

    def finish(self, server, *words, **options):
        done = self.run_killed(server, *words, **options)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_backup_and_restore(self):
        first = self.first_server()
        token = first.token()
        self.start_agent("acme", self.invite(first, "acme"))
        self.wait_for(token, "acme")
        archive = self.testbed.directory / "pico.backup"
        archive.write_text("the previous backup")
        whole = (b"the previous", b"manifest.jso")
        self.finish(first, "backup", archive, after_each=lambda: self.assertIn(archive.read_bytes()[:12], whole))
        first.lose()
        spare = Server(self, "spare")
        self.finish(spare, "restore", archive, f"--config-dir={spare.file.parent}")
        spare.start()
        self.wait_for(token, "acme")
        self.finish(spare, "database", "accept")
        self.assertIn("acme/hq", spare.run("fleet", "list"))

    def test_growth_new_keys_and_an_erasure(self):
        database = self.testbed.run(PostgreSQL())
        first = self.first_server()
        token = first.token()
        for tenant in ("acme", "globex"):
            self.start_agent(tenant, self.invite(first, tenant))
            self.wait_for(token, tenant)
        password = self.testbed.directory / "password"
        password.write_text(PASSWORD)
        flags = [f"--database={database.url.replace(f':{PASSWORD}', '')}", f"--password-file={password}"]
        invited = []

        def change_the_fleet():
            invited.append(f"customer-{len(invited)}")
            first.run("fleet", "invite", f"{invited[-1]}/hq", "--endpoint=*")

        secret = self.testbed.directory / "new.secret"
        with losing_no_request(self, lambda: self.call(token, "acme"), pause=1):
            self.finish(first, "cluster", "init", *flags, "--address=127.0.0.1", after_each=change_the_fleet)
            self.finish(first, "cluster", "invite", self.testbed.directory / "node.pico")
            self.finish(first, "keys", "rotate", secret)
        self.assertEqual(list(first.state.glob("fleet/fleet.db")), [])
        records = database.dump()
        self.assertEqual([each for each in invited if f"'{each}'" not in records], [])

        new_token = first.token()
        with losing_no_request(self, lambda: self.call(new_token, "acme"), pause=1):
            done = self.run_killed(first, "keys", "retire", "--yes")
            self.assertRegex(done.stdout + done.stderr, "the former keys (are|were) retired")
            self.finish(first, "fleet", "erase", "globex", "--yes")
        self.assertEqual(self.curl(token, "/_pico/fleet/agents"), 401)
        self.assertEqual(first.file.with_name("secret").read_text(), secret.read_text())
        self.assertNotIn("globex", first.run("fleet", "list"))
