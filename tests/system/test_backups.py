"""Backups and restores with the real commands, age and PostgreSQL."""

from __future__ import annotations

import os
import shlex
import shutil
from unittest import SkipTest

from tests.system.case import run
from tests.system.postgres import PostgreSQL
from tests.system.processes import PICO, ROOT
from tests.system.servers import Server, ServerTestCase


class BackupTests(ServerTestCase):
    def setUp(self):
        super().setUp()
        self.first = self.first_server()
        self.archive = self.testbed.directory / "pico.backup"

    def grow(self):
        self.start_agent("acme", self.invite(self.first, "acme"))
        database = self.testbed.run(PostgreSQL())
        self.first.run("cluster", "init", *database.flags, "--address=127.0.0.1")
        return database

    def refusal(self, done):
        self.assertEqual(done.returncode, 1, done.stdout + done.stderr)
        return done.stderr

    def test_failed_backup_harms_no_earlier_one_and_a_check_needs_no_database(self):
        if not shutil.which("age"):
            raise SkipTest("age is not installed: apt-get install age")
        database = self.grow()
        key = self.testbed.directory / "key.txt"
        recipient = run(["age-keygen", "-o", str(key)]).stderr.split()[-1]
        folder = self.testbed.directory / "backups"
        self.assertIn("Last backup: none is known; for daily backups", self.first.run("status"))
        self.assertIn(
            "1 agent from postgresql://", self.first.run("backup", "--into", folder, "--encrypt-to", recipient)
        )
        self.assertRegex(self.first.run("status"), r"Last backup: \S+Z\n")
        (saved,) = folder.iterdir()
        content = saved.read_bytes()

        self.assertIn("cannot encrypt", self.refusal(self.first.attempt("backup", saved, "--encrypt-to=age1wrong")))
        database.stop()
        for place in ([saved], ["--into", folder]):
            self.assertIn("cannot use", self.refusal(self.first.attempt("backup", *place, "--encrypt-to", recipient)))
        self.assertEqual([path.read_bytes() for path in folder.iterdir()], [content])

        drill = f"age -d -i {key} {saved} | unshare --net {shlex.join(PICO)} restore --check -"
        self.assertIn("domain: example.com\nagents: 1\n", run(["sh", "-c", drill]).stdout)

    def test_backup_is_compared_with_the_running_node(self):
        self.first.program.kill()
        self.first.environment["PICO_PROXY__AUTH__HMAC_SECRET_KEY"] = "k" * 40
        self.first.start()
        del self.first.environment["PICO_PROXY__AUTH__HMAC_SECRET_KEY"]
        lacking = self.first.attempt("backup", self.archive).stderr
        self.assertEqual(lacking, "pico: the archive lacks the running node's setting proxy.auth.hmac_secret_key\n")
        self.assertIn("proxy.auth.hmac_secret_key", self.first.run("restore", "--check", self.archive))

        shutil.copytree(self.first.state, self.testbed.directory / "home/pico")
        stale = f"--state-dir={self.testbed.directory}/home/pico"
        self.assertIn("has its state in", self.refusal(self.first.attempt("backup", self.archive, stale)))
        self.first.environment |= {"STATE_DIRECTORY": "", "XDG_STATE_HOME": str(self.testbed.directory / "home")}
        self.assertIn(
            f"has its state in '{self.first.state}'", self.refusal(self.first.attempt("backup", self.archive))
        )

    def test_later_nodes_backup_rebuilds_the_fleet_without_the_other_servers_and_with_a_new_password(self):
        database = self.grow()
        token = self.first.token()
        self.first.run("backup", self.archive)
        second = self.further_server(self.first, "second")
        spare = Server(self, "spare")
        self.assertIn("still uses postgresql://", self.refusal(spare.restore(self.archive, "--replace")))
        second.run("backup", self.archive)
        self.assertIn("the cluster still runs", self.refusal(spare.restore(self.archive)))
        self.assertIn("stop its nodes", self.refusal(spare.restore(self.archive, "--database=sqlite", "--replace")))
        self.first.lose()
        second.lose()

        database.change_password("another")
        self.assertIn("--password-file", self.refusal(spare.restore(self.archive, "--keep-database")))
        url, password = database.flags
        self.assertIn("a fleet with 1 agent; add --keep-database", self.refusal(spare.restore(self.archive, password)))
        database.query("CREATE DATABASE other")
        other = url.removesuffix("postgres") + "other"
        self.assertIn("has no records", self.refusal(spare.restore(self.archive, other, password, "--keep-database")))
        said = spare.restore(self.archive, password, "--replace").stdout
        self.assertRegex(said, r"\Aoverwriting the records of a fleet with 1 agent in postgresql://")
        self.assertIn("removed cluster.join", said)
        self.assertIn("other flags", self.refusal(spare.restore(self.archive, other, password)))
        spare.set({"proxy.bind_addr": f"127.0.0.1:{self.port}"})
        spare.start()
        self.wait_for(token, "acme")

    def test_records_move_only_if_the_node_itself_can_use_the_database(self):
        self.invite(self.first, "acme")
        database = self.testbed.run(PostgreSQL())
        self.first.program.kill()
        self.first.environment["PGSSLMODE"] = "require"
        self.first.start()
        self.assertIn(
            "the running node has tried", self.refusal(self.first.attempt("cluster", "init", *database.flags))
        )
        self.assertIn("hq", self.first.run("fleet", "invitations"))

        passwords = self.testbed.directory / "passwords"
        passwords.write_text("*:*:*:pico:" + (database.directory / "password").read_text())
        url = f"{database.flags[0]}?sslmode=disable&passfile={os.path.relpath(passwords, ROOT)}"
        self.first.run("cluster", "init", url, "--address=127.0.0.1")
        passwords.unlink()
        self.first.run("backup", self.archive)
        self.first.lose()
        spare = Server(self, "spare")
        self.assertIn("kept the records", spare.restore(self.archive, "--keep-database").stdout)
        spare.start()
        self.assertIn("hq", spare.run("fleet", "invitations"))
