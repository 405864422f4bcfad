"""The files in ``tests/released`` that need real programs: an early configuration and program, and databases."""

from __future__ import annotations

import json
import shutil
import sqlite3
import sys
from contextlib import closing

from pico.config.fleet import DEFAULT_FILE, DatabaseAddress
from pico.node.fleet.database.backup import copy_database
from tests.released.samples import GATEWAY_PORT, SAMPLES
from tests.system.case import SystemTestCase
from tests.system.http_client import fetch
from tests.system.postgres import PostgreSQL
from tests.system.processes import PICO, ROOT, eventually
from tests.unit.node.server.network import PROXY

FILES = ROOT / "tests" / "released"


class ReleasedTests(SystemTestCase):
    def test_an_early_configuration_and_program_work_together(self) -> None:
        node = self.testbed.start("node", [*PICO, "server", "--config.path", str(FILES / "pico.yaml")])
        eventually(lambda: " ready: " in node.log, "the node")
        program = self.testbed.start("program", [sys.executable, str(FILES / "hello")])
        eventually(lambda: "my-endpoint: connected to node" in program.log, "the program's tunnel")
        response = fetch(8000, endpoint="my-endpoint")
        self.assertEqual((response.status, response.body), (200, b"hello from inside the program\n"))

    def test_postgresql_database_of_each_version_has_the_records_of_its_sqlite_copy(self) -> None:
        samples = sorted(SAMPLES.glob("*/fleet"))
        self.assertTrue(samples)
        for sample in samples:
            database, folder = self.testbed.run(PostgreSQL()), self.testbed.directory
            database.load(sample / "postgresql.sql")
            recorded = shutil.copy(sample / "node" / DEFAULT_FILE, folder)
            found = []
            for source in (DatabaseAddress(url=database.url), DatabaseAddress(path=recorded)):
                copy_database(source, DatabaseAddress(path=str(folder / "copy.db")), replace=True)
                with closing(sqlite3.connect(folder / "copy.db")) as copy:
                    tables = ("fleet", "invitations", "agents", "events", "daily_usage")
                    found.append([set(copy.execute(f"SELECT * FROM {table}")) for table in tables])
            self.assertTrue(all(found[0]))
            self.assertEqual(*found)


class GatewayTests(SystemTestCase):
    def test_gateway_opens_the_recorded_address_again(self):
        samples = sorted(SAMPLES.glob("*/installation"))
        self.assertTrue(samples)
        for sample in samples:
            (address,) = json.loads((sample / "observed.json").read_text())["records"]["addresses"]
            state = shutil.copytree(sample / "gateway", self.testbed.directory / sample.parent.name)
            flags = [f"--gateway.port={GATEWAY_PORT}", f"--connect.url=http://127.0.0.1:{PROXY}"]
            command = [*PICO, "forward", "gateway", *flags]
            gateway = self.testbed.start("gateway", command, environment={"STATE_DIRECTORY": str(state)})
            gateway.wait_for_log(f"http://localhost:{GATEWAY_PORT}")
            self.assertEqual(fetch(GATEWAY_PORT, "/addresses", endpoint=None).json(), {"web": address})
            gateway.terminate()
            self.assertEqual(gateway.wait(), 0)
