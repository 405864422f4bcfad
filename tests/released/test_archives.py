"""Restores the backups in ``archives``, which released versions have written, and gzip has compressed.

Each has a fleet with the private agent acme/hq, a removed agent, an open invitation, and a rotated secret.
"""

from __future__ import annotations

import os
import sqlite3
import tarfile
from contextlib import closing
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.unit.cli.invoking import invoke

ARCHIVES = sorted(Path(__file__).absolute().with_name("archives").iterdir())

#: The tables that describe connections at the time of the backup, or the database itself.
_CHANGED = {"fleet", "history", "presence", "reporters", "restores", "visits"}


def rows_of(path):
    with closing(sqlite3.connect(path)) as database:
        tables = {name for (name,) in database.execute("SELECT name FROM sqlite_master WHERE type = 'table'")}
        return {table: set(database.execute(f"SELECT * FROM {table}")) for table in tables - _CHANGED}


class ArchiveTests(SynchronousTestCase):
    def test_check_passes(self):
        for archive in ARCHIVES:
            self.assertIn("domain: example.com\nagents: 1\n", invoke("restore", "--check", str(archive)).stdout)

    def test_every_file_and_record_is_restored(self):
        self.patch(os, "environ", dict(os.environ))
        self.assertGreaterEqual(len(ARCHIVES), 2)
        for archive in ARCHIVES:
            folder = Path(self.mktemp()).absolute()
            places = [f"--config-dir={folder}/config", f"--state-dir={folder}/state"]
            self.assertEqual(invoke("restore", str(archive), "--database=sqlite", *places).stderr, "")
            with tarfile.open(archive) as tar:
                files = {name: tar.extractfile(name).read() for name in tar.getnames()}
            for name in files.keys() - {"manifest.json", "checksum", "database", "config/pico.yaml"}:
                self.assertEqual((folder / name).read_bytes(), files[name])
            (folder / "saved").write_bytes(files["database"])
            restored = rows_of(folder / "state/fleet/fleet.db")
            for table, rows in rows_of(folder / "saved").items():
                self.assertEqual({row for row in restored[table] if "fleet.restored" not in row}, rows, table)
