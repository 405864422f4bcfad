"""Schemathesis generates valid and invalid requests from the API's description, and compares the responses with it."""

from __future__ import annotations

import subprocess
import sys

from tests.system.crowd import IS_LARGE
from tests.system.fleets import SystemFleetTestCase, ask
from tests.system.postgres import PostgreSQL
from tests.system.processes import clean_environment
from tests.unit.node.fleet.memory_fleet import OPERATOR, Device
from tests.unit.node.tokens.signed_tokens import SECRET

#: Half of the requests name an agent that exists, because generated names never would.
_CONFIGURATION = """
[dictionaries.agents]
values = ["one", "two", "three"]
[parameters]
"path.name" = {dictionary = "agents", probability = 0.5}
"""


class DescriptionTests(SystemFleetTestCase):
    def test_api_matches_its_description_on_postgresql(self):
        self.compare(self.testbed.run(PostgreSQL()).url)

    def test_api_matches_its_description_on_sqlite(self):
        self.compare(f"sqlite://{self.testbed.directory}/fleet.db")

    def compare(self, database):
        (node,) = self.start_nodes(database, 1)
        for name in ("one", "two", "three"):
            self.assertEqual(ask(node, Device(self.invite(name)), joins=True).status, 200)
        self.stop("a")
        node.restart({"admin.auth.hmac_secret_key": SECRET})
        (self.testbed.directory / "schemathesis.toml").write_text(_CONFIGURATION)
        options = ["--checks=all", "--seed=1", f"--max-examples={100 if IS_LARGE else 10}", "--no-color"]
        description = f"http://127.0.0.1:{node.admin}/fleet/openapi.json"
        done = subprocess.run(
            [
                sys.executable,
                "-m",
                "schemathesis.cli",
                "run",
                description,
                *options,
                f"--header=Authorization: Bearer {OPERATOR}",
            ],
            cwd=self.testbed.directory,
            env=clean_environment(),
            capture_output=True,
            text=True,
            timeout=1200,
            check=False,
        )
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertRegex(done.stdout, r"\d{3,} generated")
