"""A database that responds, although some of its rows or statements are broken."""

from __future__ import annotations

import sqlite3
from unittest.mock import ANY

from pico.errors import LocalProtocolError
from pico.node.fleet.database.schema import TABLES
from pico.node.fleet.membership.failures import MEMORY
from pico.node.fleet.membership.ledger import CHECK_INTERVAL
from pico.tools.doctor.database import checks_of_database
from pico.wire.fleet import TOKEN_PATH
from tests.unit.node.fleet.databases import NodeConnection, on_both_databases
from tests.unit.node.fleet.history import JOINED, OFFLINE, HistoryTestCase
from tests.unit.node.fleet.memory_fleet import Device, json_of
from tests.unit.node.server.network import UPSTREAM, request_bytes


class SQLiteTests(HistoryTestCase):
    def test_value_of_the_wrong_type_in_a_changed_agents_record_stops_no_other_agent(self):
        texts = ("name = CAST(x'ff' AS TEXT)", "key = x'ff00'", "id = x'ff00'")
        for assignment in ("restricted = 'x'", "revision = 'x'", *texts):
            fleet = self.start()
            fleet.member("bad")
            fleet.api("PATCH", "/fleet/agents/bad", {"endpoints": ["e"]})
            fleet.store.execute(f"UPDATE agents SET {assignment}")
            fleet.restart()
            self.assertEqual(fleet.renew(fleet.member("good")[0]).status, 200, assignment)
            self.assertIn("good", fleet.names())

    def test_damaged_permission_is_not_granted(self):
        fleet = self.start()
        device, _ = fleet.member()
        fleet.store.execute("UPDATE agents SET ports = 'no'")
        self.assert_refused(fleet.renew(device), 503, "database unavailable")
        self.assertFalse(fleet.call("/fleet/agents")["agents"][0]["ports"])

    def test_damaged_value_outside_the_records_of_agents_is_named(self):
        for statement, problem in [
            ("UPDATE history SET resumed = 'x'", "the column resumed of the table history is damaged where"),
            ("UPDATE receivers SET last_event = 'x'", "the column last_event of the table receivers is damaged where"),
            ("INSERT INTO restores VALUES ('x', 1)", "the column changes of the table restores is damaged where"),
            ("DELETE FROM history", "the table history has 0 rows instead of 1"),
        ]:
            fleet = self.start()
            fleet.device("x")
            fleet.store.execute(statement)
            fleet.advance(20)
            self.assertRegex(fleet.call("/fleet/database")["problem"], f"{problem}.*; correct or remove that record")


class BugTests(HistoryTestCase):
    """An unexpected exception of the driver stands for a bug in the code around it."""

    def setUp(self):
        self.is_broken = lambda sql, values: False

        def execute(connection, sql, values=()):
            if self.is_broken(sql, values):
                raise self.error
            return sqlite3.Connection.execute(connection, sql, values)

        self.error = KeyError
        self.patch(NodeConnection, "execute", execute)
        self.start()

    def assert_reported_as_bug(self, state):
        self.fleet.advance(3 * CHECK_INTERVAL)
        problem = f"a bug in Pico has raised {self.error.__name__}; please report it, with the node's log"
        self.assertEqual(self.fleet.call("/fleet/database"), {"state": state, "problem": problem, "backup": ANY})
        self.assertNotRegex(str(self.log.messages("fleet")), "damaged|that record|restore|database.url")
        (failure,) = self.flushLoggedErrors(self.error)
        self.assertIn("raise self.error", failure.getTraceback())

    def test_bug_that_fails_every_transaction_is_logged_once(self):
        self.error = TypeError
        self.is_broken = lambda sql, values: sql.startswith("BEGIN")
        self.assert_refused(self.fleet.ask("/fleet/agents"), 503, "internal error")
        self.assert_reported_as_bug("unreachable")

    def test_bug_in_the_request_of_one_agent_stops_no_other_agent(self):
        devices = [Device(self.fleet.invite(name), host=name) for name in "abc"]
        self.is_broken = lambda sql, values: sql.startswith("UPDATE agents") and "broken" in values
        for device in devices:
            self.fleet.join(device)
        devices[1].host = "broken"
        proofs = [device.proof(self.fleet.challenge(), joins=False) for device in devices]
        requests = [request_bytes("POST", TOKEN_PATH, body=each) for each in proofs]
        batch = [self.fleet.request(each, UPSTREAM, node="a") for each in requests]
        self.fleet.advance(1)
        self.assertEqual([each.status for each in batch], [200, 503, 200])
        for _ in range(2):
            self.assert_refused(self.fleet.renew(devices[1]), 503, "internal error")
        self.assert_reported_as_bug("failing")

    def test_agent_gets_its_token_despite_a_bug_in_its_check_in(self):
        device, _ = self.fleet.member()
        self.is_broken = lambda sql, values: sql.startswith("SELECT data FROM agent_reports")
        self.assertEqual(self.fleet.renew(device, report={"revision": 0}).status, 200)
        self.assert_reported_as_bug("failing")

    def test_doctor_does_not_blame_the_database(self):
        self.error = sqlite3.ProgrammingError
        self.is_broken = lambda sql, values: "FROM agents" in sql
        check, _ = checks_of_database(self.fleet.machines["a"].processes[-1].config)
        self.assertRaises(LocalProtocolError, check.run)

    def test_bug_in_one_chore_stops_no_other_work(self):
        statements = []

        def is_broken(sql, values):
            statements.append(sql)
            return sql.startswith("SELECT agent FROM agent_instructions WHERE expires")

        self.error = ValueError
        self.is_broken = is_broken
        self.assert_reported_as_bug("failing")
        self.assertIn("FROM rollouts WHERE busy", str(statements))
        self.assertEqual(self.fleet.join(Device(self.fleet.invite())).status, 200)


@on_both_databases
class FailureTests(HistoryTestCase):
    def assert_reported(self, text):
        self.fleet.advance(3 * CHECK_INTERVAL)
        status = self.fleet.call("/fleet/database")
        self.assertEqual(status["state"], "failing")
        self.assertIn(text, status["problem"])
        self.assertIn(f"warn: {status['problem']}", self.log.messages("fleet"))
        self.assertIn("pico database status", str(self.fleet.call("/status/cluster/problems")))
        self.assertIn(b"\npico_database_up 0", self.fleet.ask("/metrics").body)

    def test_work_that_keeps_failing_is_reported_until_it_succeeds_and_stops_no_other_work(self):
        for table in ("reporters", "receivers", "daily_usage"):
            fleet = self.start()
            fleet.device("x")
            fleet.store.execute(f"ALTER TABLE {table} RENAME TO hidden")
            self.assertEqual(fleet.get(endpoint="x", node="a").status, 200)
            fleet.member("y")
            fleet.advance(20)
            self.assert_reported(table)
            self.assertEqual(len(self.log.messages("fleet")), 1, self.log.messages("fleet"))
            self.assertEqual(fleet.receiver.types("y"), [JOINED] * (table != "receivers"))
            fleet.store.execute(f"ALTER TABLE hidden RENAME TO {table}")
            fleet.advance(3 * CHECK_INTERVAL)
            self.assertEqual(fleet.call("/fleet/database"), {"state": "ok", "problem": "", "backup": ANY})

    def test_failed_join_is_logged_and_leaves_its_invitation_unused(self):
        fleet = self.start()
        device = Device(fleet.invite())
        fleet.store.execute("ALTER TABLE events RENAME TO hidden")
        self.assert_refused(fleet.join(device), 503, "database unavailable")
        self.assertIn("events", str(self.log.messages("fleet")))
        fleet.store.execute("ALTER TABLE hidden RENAME TO events")
        self.assertEqual(fleet.join(Device(device.invitation.format())).status, 200)
        fleet.advance(2 * CHECK_INTERVAL)
        self.assertEqual(fleet.call("/fleet/database")["state"], "ok")

    def test_damaged_row_stops_only_its_own_agent_and_can_be_repaired(self):
        fleet = self.start()
        devices = [fleet.member(name)[0] for name in "abcd"]
        running = fleet.device("x")
        fleet.store.execute(
            "UPDATE agents SET labels = 'site=north' WHERE name IN ('c', 'x')",
            "UPDATE presence SET state = '[', serves = '1', due = 0 WHERE name = 'b'",
        )
        proofs = [device.proof(fleet.challenge(), joins=False) for device in devices]
        batch = [fleet.request(request_bytes("POST", TOKEN_PATH, body=each), UPSTREAM, node="a") for each in proofs]
        running.switch_off()
        fleet.advance(60)
        self.assertEqual([each.status for each in batch], [200, 200, 503, 200])
        self.assertEqual(sorted(fleet.names()), list("abcdx"))
        self.assertEqual(fleet.receiver.types("x"), [JOINED, OFFLINE])
        self.assert_reported("the column labels of the agent c ")
        for name in "cx":
            self.assertEqual(fleet.api("PATCH", f"/fleet/agents/{name}", {"labels": {}}).status, 200)
        self.assertEqual(fleet.renew(devices[2]).status, 200)
        fleet.advance(CHECK_INTERVAL)
        self.assertNotIn("labels", fleet.call("/fleet/database")["problem"])
        fleet.skip(MEMORY)
        self.assertEqual(fleet.call("/fleet/database")["state"], "ok")

    def test_impossible_times_hide_no_record(self):
        fleet = self.start()
        for name in "ab":
            fleet.member(name)
        columns = {"agents": "joined", "presence": "since", "invitations": "expires", "events": "happened"}
        fleet.store.execute(*(f"UPDATE {table} SET {column} = 1e300" for table, column in columns.items()))
        for name in "ab":
            row = f"'{name}', 1, '', 'tcp', -1e300, 1e300, 'e', '', '', '', '', '', '', 1, 0, 0"
            fleet.store.execute(f"INSERT INTO client_connections VALUES ({row})")
        for name in ("agents", "invitations", "events", "connections"):
            self.assertEqual(len(fleet.call(f"/fleet/{name}")[name]), 2)
        self.assert_reported("is damaged")

    def test_text_that_a_database_cannot_store_fails_nothing(self):
        fleet = self.start()
        for host in ("a\0b", "\N{SNOWMAN}"):
            self.assertEqual(fleet.join(Device(fleet.invite(None, labels={"a": host}), host)).status, 200)
        self.assertEqual(fleet.ask("/fleet/agents?search=%ED%A0%80").status, 200)
        self.assertEqual(len(fleet.call("/fleet/agents?search=%20%E2%98%83%20")["agents"]), 1)

    def test_node_works_with_the_columns_that_a_later_version_has_added(self):
        fleet = self.start()
        fleet.member("first")
        columns = [f"ALTER TABLE {table} ADD COLUMN later TEXT NOT NULL DEFAULT ''" for table in TABLES]
        fleet.store.execute(*columns, "UPDATE fleet SET version = version + 1")
        device = fleet.device("x")
        fleet.get(endpoint="x", node="a")
        device.switch_off()
        fleet.advance(60)
        self.assertEqual(fleet.receiver.types("x"), [JOINED, OFFLINE])
        self.assertEqual([each["requests"] for each in json_of(fleet.ask("/fleet/usage"))["usage"]], [1])
        self.assertEqual(fleet.call("/fleet/database")["state"], "ok")
