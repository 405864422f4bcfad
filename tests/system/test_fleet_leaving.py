"""The commands for a person and for a customer who leave, with real nodes."""

from __future__ import annotations

import json
import sqlite3
import time
from contextlib import closing

import psycopg

from tests.system.fleets import SystemFleetTestCase, ask
from tests.system.postgres import PostgreSQL
from tests.unit.node.fleet.memory_fleet import Device
from tests.unit.node.tokens.signed_tokens import SECRET, sign


class LeavingTests(SystemFleetTestCase):
    def token_flag(self, subject, *rights, **grant):
        now = int(time.time())
        claims = {"sub": subject, "iat": now - 60, "exp": now + 600}
        path = self.testbed.directory / f"{subject}-{len(rights)}-{len(grant)}.token"
        path.write_bytes(sign({**claims, "pico": {"rights": rights, "endpoints": ["*"], **grant}}))
        return f"--server.token-file={path}"

    def test_revocation_lists_and_withdraws_the_invitations_of_its_subject(self):
        self.node_settings["admin.auth.hmac_secret_key"] = SECRET
        self.node_settings["upstream.auth.hmac_secret_key"] = SECRET
        self.node_settings["state_dir"] = self.testbed.directory / "state"
        self.node_settings["fleet.url"] = f"http://127.0.0.1:{self.places[0].upstream}"
        self.start(self.places[0])
        self.invite("acme/own", self.token_flag("sam", "fleet"))
        self.invite("acme/similar", self.token_flag("samuel", "fleet"))
        self.invite("acme/namesake", self.token_flag("sam", "fleet", tenant="acme"))
        reader = self.token_flag("operator", "operate", "status")
        manager = self.token_flag("operator", "operate", "status", "fleet")

        self.assertIn("acme/own", self.output("token", "revoke", "sam", reader))
        self.assertIn("revoked the tokens", self.output("token", "revoke", "sam", self.token_flag("x", "operate")))
        refused = self.command("token", "revoke", "sam", "--withdraw-invitations", reader)
        self.assertEqual(refused.returncode, 1)
        self.assertIn("invitations may still be open", refused.stderr)
        result = json.loads(self.output("token", "revoke", "sam", "--withdraw-invitations", "-o", "json", manager))
        self.assertEqual([(each["name"], each["state"]) for each in result["invitations"]], [("own", "withdrawn")])
        left = json.loads(self.output("fleet", "invitations", "-o", "json", reader))["invitations"]
        self.assertEqual(sorted(each["name"] for each in left), ["namesake", "similar"])

    def erase(self, database, execute):
        first, second = self.start_nodes(database, 2)
        device = Device(self.invite("initech/hq"))
        self.assertEqual(ask(second, device, joins=True).status, 200)
        day = time.strftime("%Y-%m-%d", time.gmtime(time.time() - 799 * 86_400))
        execute(f"INSERT INTO daily_usage VALUES ('{day}', 'initech', 'web', 'w', 1, 7, 0, 0, 0)")
        export = self.testbed.directory / "usage.csv"
        words = ("fleet", "erase", "initech", "--yes", f"--usage={export}")

        export.write_text("another file")
        self.assertIn("name a new file", self.command(*words).stderr)
        export.unlink()
        self.assertRegex(
            self.output(*words), r"(?s)^erased initech; agents: 1, .*removed-agents.json, until .*, with hq"
        )
        self.assertIn("no records of initech", self.output(*words, node="b"))
        self.assertIn(f"{day},initech,web,7,", export.read_text())
        self.assertEqual(ask(first, device).status, 410)

    def test_tenant_is_erased_from_sqlite(self):
        path = self.testbed.directory / "fleet.db"

        def execute(sql):
            with closing(sqlite3.connect(path)) as database, database:
                database.execute(sql)

        self.erase(f"sqlite://{path}", execute)
        self.assertEqual([each for each in path.parent.glob("fleet.db*") if b"initech" in each.read_bytes()], [])

    def test_tenant_is_erased_from_postgresql(self):
        url = self.testbed.run(PostgreSQL()).url
        with psycopg.connect(url, autocommit=True) as database:
            self.erase(url, database.execute)
            self.assertEqual(database.execute("SELECT * FROM agents").fetchall(), [])
