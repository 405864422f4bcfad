"""The rules that a transaction applies to every statement."""

from __future__ import annotations

import errno
import re
from functools import partial
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from pico.config.fleet import DatabaseAddress
from pico.errors import LocalProtocolError
from pico.node.fleet.database.connection import make_connection
from pico.node.fleet.database.schema import MIGRATIONS, TABLES, columns_of
from pico.node.fleet.database.transaction import DamagedRecord, DatabaseUnavailable, Mode
from tests.repository.source import SOURCE
from tests.unit.base.faulty_disk import FaultyDisk

COLUMNS = "agent, joined, tenant, name"


class TransactionTests(SynchronousTestCase):
    def setUp(self):
        self.file = Path(self.mktemp()).absolute()
        self.connection = make_connection(DatabaseAddress(path=str(self.file)), lambda: 0)
        self.addCleanup(self.connection.close)
        with self.connection.transaction(Mode.RECORD, create=True) as transaction:
            transaction.insert("presence", COLUMNS, [("a", 1, "acme", "x"), ("g", 1, "globex", "x")])
            transaction.insert("visits", "reporter, number, agent, opened, tunnels", [(n, 1, n, 0, "") for n in "ag"])

    def run_statement(self, sql, *values, mode=Mode.CHANGE, tenant=""):
        with self.connection.transaction(mode) as transaction, transaction.of_tenant(tenant):
            return transaction.execute(sql, *values)

    def test_failing_disk_does_not_make_the_file_look_missing(self):
        self.connection.close()
        disk = FaultyDisk(self, self.file, only="lstat")
        with disk.failing(errno.EIO, 0, 2), self.connection.transaction(Mode.RECORD, create=True):
            self.assertEqual(disk.failures, 2)
        self.assertEqual(self.run_statement("SELECT agent FROM presence", tenant="acme"), [("a",)])

    def test_tenant_reads_only_its_own_rows_however_the_query_is_written(self):
        for sql, values in [
            ("SELECT agent FROM presence", []),
            ("SELECT agent FROM visits WHERE 1 = 0 OR number = ?", [1]),
            ("SELECT p.agent FROM presence AS p JOIN presence AS q ON p.name = q.name AND q.joined = ?", [1]),
            ("SELECT coalesce(?, agent) FROM presence WHERE agent IN (SELECT agent FROM visits)", [None]),
            ("SELECT agent FROM presence WHERE name <> 'FROM agents' UNION SELECT agent FROM visits", []),
        ]:
            self.assertEqual(self.run_statement(sql, *values, tenant="acme"), [("a",)], sql)

    def test_tenant_changes_only_its_own_rows(self):
        for sql, values in [
            ("UPDATE presence SET host = ?", ["h"]),
            ("UPDATE presence SET host = (SELECT ? FROM visits WHERE number = 1) WHERE name = ? OR 1 = 1", ["h", "x"]),
            ("DELETE FROM visits WHERE agent = 'g' OR agent = ?", ["a"]),
            ("DELETE FROM presence", []),
        ]:
            self.assertEqual(self.run_statement(sql, *values, tenant="acme"), [(1,)], sql)
        self.assertEqual(self.run_statement("SELECT tenant, host FROM presence"), [("globex", "")])
        with self.connection.transaction(Mode.RECORD) as transaction, transaction.of_tenant("acme"):
            self.assertRaises(LocalProtocolError, transaction.insert, "presence", COLUMNS, [("b", 1, "globex", "y")])

    def test_statement_that_breaks_a_rule_is_a_bug(self):
        for sql, mode, tenant in [
            ("DELETE FROM visits", Mode.READ, ""),
            ("DELETE FROM agents", Mode.RECORD, ""),
            ("INSERT INTO receivers VALUES ('', 0, 0)", Mode.CHANGE, ""),
            ("delete from agents", Mode.RECORD, ""),
            ("WITH old AS (SELECT 1) DELETE FROM visits", Mode.CHANGE, ""),
            ("SELECT 1 FROM presence, agents", Mode.READ, "acme"),
            ("SELECT 1 FROM deliveries", Mode.READ, "acme"),
            (f"INSERT INTO presence ({COLUMNS}) VALUES ('b', 1, 'globex', 'y')", Mode.RECORD, "acme"),
        ]:
            self.assertRaises(LocalProtocolError, self.run_statement, sql, mode=mode, tenant=tenant)

    def test_write_that_concerns_access_counts_as_a_change_unless_it_is_undone(self):
        with self.connection.transaction(Mode.CHANGE) as transaction:
            transaction.execute("DELETE FROM visits")
            with transaction.uncounted():
                transaction.execute("DELETE FROM invitations")
            with self.assertRaises(DatabaseUnavailable), transaction.savepoint():
                transaction.execute("UPDATE agents SET missing = 1")
            self.assertEqual(transaction.changes, 0)
            transaction.execute("DELETE FROM agents")
            transaction.execute("DELETE FROM invitations")
        self.assertEqual(self.run_statement("SELECT changes FROM fleet"), [(1,)])

    def test_statement_that_the_driver_refuses_is_a_bug(self):
        self.assertRaises(LocalProtocolError, self.run_statement, "SELECT 1 FROM presence WHERE agent = ?")
        with self.assertRaises(LocalProtocolError), self.connection.transaction(Mode.RECORD) as transaction:
            transaction.execute_many("DELETE FROM presence WHERE agent = ?", [[object()]])

    def test_value_of_the_wrong_type_is_reported_with_its_place(self):
        self.run_statement(
            "UPDATE presence SET online = 1.5, since = 'x', host = x'00', state = x'00' WHERE agent = 'g'"
        )
        for result, column, kind in [
            ("online", "online", "real"),
            ("presence.since", "since", "text"),
            ("coalesce(max(since), 0)", "since", "text"),
            ("host", "host", "blob"),
        ]:
            query = f"SELECT 1, {result} FROM presence"
            error = self.assertRaises(DamagedRecord, self.run_statement, query)
            place = f"the column {column} of the table presence is damaged where typeof({column}) = '{kind}'"
            self.assertEqual(str(error), place)
            self.assertEqual(len(self.run_statement(query, tenant="acme")), 1)
        self.assertEqual(self.run_statement("SELECT count(host), max(state) FROM presence"), [(2, b"\0")])

    def test_only_invalid_json_counts_as_damaged(self):
        with self.connection.transaction(Mode.READ) as transaction:
            for text in (None, 1, "[", "[1]", b'["\xff"]', "[" * 100_000):
                self.assertEqual(transaction.decode(text, list[str], "it"), [])
                self.assertEqual(transaction.problems.pop(), "it is damaged")
            self.assertRaises(TypeError, transaction.decode, "[]", list[int] | set[int], "it")
            self.assertEqual(transaction.problems, [])

    def test_attempt_returns_its_error_unless_the_transaction_is_lost(self):
        def work(transaction, last):
            transaction.execute("DELETE FROM visits")
            self.connection.execute(last)
            raise KeyError

        with self.connection.transaction(Mode.RECORD) as transaction:
            self.assertIsInstance(transaction.attempt(partial(work, transaction, "SELECT 1")), KeyError)
        self.assertEqual(self.run_statement("SELECT count(*) FROM visits"), [(2,)])
        for last, reason in [("ROLLBACK", "savepoint"), ("UPDATE OR ROLLBACK presence SET name = NULL", "NOT NULL")]:
            losing = self.connection.transaction(Mode.RECORD)
            with self.assertRaises(DatabaseUnavailable) as caught, losing as transaction:
                transaction.attempt(partial(work, transaction, last))
            self.assertIn(reason, str(caught.exception))

    def test_columns_are_known_and_those_that_earlier_nodes_write_by_position_never_change(self):
        for table, columns in TABLES.items():
            self.assertEqual([row[1] for row in self.connection.execute(f"PRAGMA table_info({table})")], columns)
        self.assertEqual({table: TABLES[table] for table in columns_of(2)}, columns_of(2))
        self.assertNotIn("ADD COLUMN", str(MIGRATIONS))

    def test_no_statement_needs_more_than_sqlite_3_34(self):
        later = re.compile(
            r"\bRETURNING\b|\bMATERIALIZED\b|\bDROP COLUMN\b|\b(RIGHT|FULL) (OUTER )?JOIN\b|->>|\bSTRICT\b"
        )
        self.assertEqual([path for path in (SOURCE / "node/fleet").rglob("*.py") if later.search(path.read_text())], [])
