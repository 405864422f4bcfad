"""Databases as people have them: each either works, or is refused with its reason."""

from __future__ import annotations

import os
import shutil
import sqlite3
import time
from contextlib import closing

import psycopg

from pico.config.fleet import DatabaseAddress
from pico.errors import PicoError
from pico.node.fleet.database.backup import copy_database
from pico.node.fleet.database.connection import make_connection
from pico.node.fleet.database.transaction import DatabaseUnavailable, Mode
from tests.released.samples import SAMPLES
from tests.system.case import pico, run
from tests.system.fleets import SystemFleetTestCase, ask
from tests.system.postgres import PASSWORD, PostgreSQL
from tests.system.processes import PICO, eventually, free_port
from tests.unit.net.tls import Authority
from tests.unit.node.fleet.memory_fleet import Device

SAMPLE = SAMPLES / "0.2.0/fleet"


def write(url, name="Łódź"):
    """Store a name, and return the names that the database then has."""
    connection = make_connection(DatabaseAddress(url=url), time.time)
    with closing(connection), connection.transaction(Mode.RECORD, create=True) as transaction:
        transaction.insert("reporters", "id, node, heartbeat, reports", [(os.urandom(8).hex(), name, 0, 0)])
        transaction.execute("UPDATE history SET resumed = 1")
        return [each for (each,) in transaction.execute("SELECT node FROM reporters")]


class PostgreSQLTests(SystemFleetTestCase):
    def setUp(self):
        super().setUp()
        self.server = self.testbed.run(PostgreSQL())
        self.url = self.server.url

    def execute(self, *statements, url=""):
        with psycopg.connect(url or self.url, autocommit=True) as connection:
            cursor = [connection.execute(statement) for statement in statements][-1]
            return cursor.fetchall() if cursor.description else []

    def assert_refused(self, url, *words):
        message = str(self.assertRaises(DatabaseUnavailable, write, url))
        self.assertEqual([each for each in words if each not in message], [], message)
        self.assertNotIn(PASSWORD, message)

    def test_encoding_works_or_is_named_and_an_existing_fleet_keeps_working(self):
        urls = {name: self.url.removesuffix("postgres") + name.lower() for name in ("SQL_ASCII", "LATIN1")}
        for name in urls:
            self.execute(f"CREATE DATABASE {name} ENCODING {name} TEMPLATE template0")
        self.assertEqual(write(urls["SQL_ASCII"]), ["Łódź"])
        self.assert_refused(urls["LATIN1"], "encoding LATIN1", "createdb")
        self.server.url = urls["LATIN1"]
        self.server.load(SAMPLE / "postgresql.sql")
        self.assertIn("\\u0141ód\\u017a", write(urls["LATIN1"]))

    def test_doctor_finds_a_user_who_cannot_create_tables_and_creates_none_itself(self):
        self.execute(f"CREATE ROLE guest LOGIN PASSWORD '{PASSWORD}'")
        refused = pico("doctor", "server", f"--database.url={self.url.replace('pico:', 'guest:')}")
        self.assertIn("needs the right CREATE", " ".join(refused.stdout.split()))
        self.assertEqual(pico("doctor", "server", f"--database.url={self.url}").returncode, 0)
        self.assertEqual(self.execute("SELECT 1 FROM pg_tables WHERE tablename = 'fleet'"), [])

    def test_standby_is_named_and_so_is_each_host_that_fails(self):
        write(self.url)
        self.server.stop()
        (self.server.directory / "data/standby.signal").touch()
        self.server.start()
        self.assert_refused(self.url, "standby")
        closed = free_port()
        self.assert_refused(self.url.replace("@", f"@127.0.0.1:{closed},"), str(closed), "refused", "read-only")

    def test_released_database_is_migrated_beside_a_new_schema_and_under_a_publication(self):
        self.server.load(SAMPLE / "postgresql.sql")
        self.execute("CREATE SCHEMA pico", "CREATE PUBLICATION everything FOR ALL TABLES")
        self.assertIn("Łódź", write(self.url))
        keyless = """SELECT relname FROM pg_class WHERE relkind = 'r' AND relnamespace = 'public'::regnamespace
            AND oid NOT IN (SELECT indrelid FROM pg_index WHERE indisprimary)"""
        self.assertEqual(self.execute(keyless), [])
        self.assertEqual(self.execute("SELECT tablename FROM pg_tables WHERE schemaname = 'pico'"), [])

    def test_waiting_for_a_held_lock_leaves_no_connection_behind(self):
        write(self.url)
        with psycopg.connect(self.url) as holder:
            holder.execute("SELECT 1 FROM fleet FOR UPDATE")
            self.assert_refused(self.url, "holds a lock")
            self.assertEqual(self.execute("SELECT 1 FROM pg_locks WHERE NOT granted"), [])

    def test_verify_full_trusts_the_cas_of_the_system(self):
        authority, data = Authority(), self.server.directory / "data"
        bundle = self.testbed.directory / "bundle.pem"
        bundle.write_bytes(authority.certificate)
        for source, name in zip(
            authority.write_files(self.testbed.directory, "localhost"), ("server.crt", "server.key"), strict=True
        ):
            shutil.copy(source, data / name)
            shutil.chown(data / name, data.stat().st_uid)
            (data / name).chmod(0o600)
        self.execute("ALTER SYSTEM SET ssl = on")
        self.server.stop()
        self.server.start()
        source = shutil.copy(SAMPLE / "node/fleet/fleet.db", self.testbed.directory)
        trusting = [
            "unshare",
            "--mount",
            "sh",
            "-c",
            'mount --bind "$0" /etc/ssl/certs/ca-certificates.crt && exec "$@"',
        ]
        for query in ("sslmode=verify-full", "sslrootcert=system"):
            target = f"{self.url.replace('127.0.0.1', 'localhost')}?{query}"
            copy = [
                "env",
                "-u",
                "SSL_CERT_FILE",
                *PICO,
                "database",
                "copy",
                f"--from={source}",
                f"--to={target}",
                "--replace",
            ]
            self.assertEqual(run([*trusting, str(bundle), *copy]).stderr, "")
            self.assertIn("certificate verify failed", run(copy).stderr)

    def test_percent_sign_in_the_password_is_explained_without_the_password(self):
        for password in ("50%off", "a%ffb", "a%00b"):
            done = pico("database", "copy", "--from=x.db", f"--to=postgresql://pico:{password}@127.0.0.1/pico")
            self.assertEqual((done.returncode, "%25 for %" in done.stderr, password in done.stderr), (2, True, False))


class SQLiteTests(SystemFleetTestCase):
    def test_backup_of_an_earlier_version_is_restored_from_a_read_only_folder_and_stays_unchanged(self):
        folder, target = self.testbed.directory / "backups", self.testbed.directory / "fleet.db"
        folder.mkdir()
        backup = shutil.copy(SAMPLE / "node/fleet/fleet.db", folder)
        mounted = ["unshare", "--mount", "sh", "-c", 'mount --bind -o ro "$0" "$0" && exec "$@"', str(folder)]
        for prefix in (mounted, []):
            done = run([*prefix, *PICO, "database", "copy", f"--from={backup}", f"--to={target}", "--replace"])
            self.assertEqual((done.stderr, "2 agents" in done.stdout), ("", True))
        self.assertEqual((folder / "fleet.db").read_bytes(), (SAMPLE / "node/fleet/fleet.db").read_bytes())

    def test_agent_joins_a_node_that_has_no_directory_for_temporary_files(self):
        # A mount that is inside /tmp, as the test's directory is, stays writable.
        script = "for d in /tmp /var/tmp; do mount --rbind $d $d && mount -o remount,bind,ro $d; done; cd /var/tmp"
        script = f'mount --bind "$0" "$0" && {script} && exec env -u TMPDIR "$@"'
        confined = ["unshare", "--mount", "sh", "-c", script, str(self.testbed.directory), *PICO]
        (node,) = self.start_nodes(f"sqlite://{self.testbed.directory}/fleet.db", 1, confined)
        self.assertEqual(ask(node, Device(self.invite("hq")), joins=True).status, 200)

    def test_doctor_reports_a_damaged_page_and_what_only_the_running_node_knows(self):
        path, backup = self.testbed.directory / "fleet.db", DatabaseAddress(path=str(self.testbed.directory / "old.db"))
        (node,) = self.start_nodes(f"sqlite://{path}", 1)
        copy_database(DatabaseAddress(path=str(path)), backup, replace=False)
        self.assertEqual(ask(node, Device(self.invite("hq")), joins=True).status, 200)
        copy_database(backup, DatabaseAddress(path=str(path)), replace=True)
        eventually(lambda: node.metrics()["pico_database_complete"] == 0, "the node to notice the restore")
        doctor = ("doctor", "server", f"--database.url=sqlite://{path}", f"--admin.bind-addr=127.0.0.1:{node.admin}")
        self.assertIn("a backup was restored", " ".join(pico(*doctor).stdout.split()))
        (self.testbed.directory / "pico.yaml").write_text(f"admin: {{bind_addr: '0.0.0.0:{node.admin}'}}")
        listed = pico("fleet", "list", "-c", str(self.testbed.directory / "pico.yaml"))
        self.assertIn("no agents", listed.stdout)
        self.stop("a")
        with closing(sqlite3.connect(path)) as database:
            ((page,),) = database.execute("SELECT rootpage FROM sqlite_master WHERE name = 'reporters'")
            database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        with path.open("r+b") as file:
            file.seek((page - 1) * 4096)
            file.write(bytes(4096))
        self.assertRegex(pico(*doctor).stdout, "damaged|malformed")
        self.assertRaises(PicoError, copy_database, DatabaseAddress(path=str(path)), backup, replace=True)
