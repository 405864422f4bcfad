"""People and customers who leave: the authors of invitations and removals, and the erasure of a tenant."""

from __future__ import annotations

import json
import shutil
import sqlite3
from contextlib import closing
from types import SimpleNamespace

from pico.config.auth import ClientAuth
from pico.config.listener import ListenerConfig
from pico.config.proxy import Proxy
from pico.node.fleet.database import connection
from pico.node.fleet.database.schema import TABLES
from pico.node.fleet.history.usage import INTERVAL
from pico.node.fleet.membership import removals
from pico.node.server import erasures
from tests.unit.node.fleet.databases import on_both_databases
from tests.unit.node.fleet.history import HistoryTestCase
from tests.unit.node.fleet.memory_fleet import OPERATOR, Device, admin_token, json_of
from tests.unit.node.fleet.tokens import bearer
from tests.unit.node.tokens.signed_tokens import NOW, SECRET, sign

TENANT = "initech"
PATH = f"/fleet/tenants/{TENANT}"

#: Seconds within which all nodes have finished an erasure.
FINISHING = (erasures.ROUNDS + 1) * erasures.INTERVAL


def token_of(subject, **grant):
    return sign({"sub": subject, "iat": int(NOW) - 1, "pico": {"endpoints": ["*"], **grant}}).decode()


@on_both_databases
class AuthorTests(HistoryTestCase):
    def test_invitation_is_found_by_its_whole_author(self):
        fleet = self.start()
        subject = "s" * 100 + "@example.com"
        fleet.invite("other")
        token = token_of(subject, rights=["fleet"], tenant="acme")
        made = json_of(fleet.api("POST", "/fleet/invitations", {"endpoints": ["*"]}, token=token))
        (found,) = fleet.call(f"/fleet/invitations?by={subject.upper()}", tenant="acme")["invitations"]
        self.assertEqual((found["id"], found["by"], found["by_tenant"]), (made["id"], subject, "acme"))
        self.assertEqual(len(fleet.call("/fleet/invitations?by=backend")["invitations"]), 1)
        self.assertEqual(fleet.call(f"/fleet/invitations?by={subject}", tenant="globex")["invitations"], [])

    def test_invitation_of_an_earlier_version_has_no_author(self):
        fleet = self.start()
        fleet.invite()
        fleet.store.execute("DELETE FROM invitation_authors")
        self.assertEqual([each["by"] for each in fleet.call("/fleet/invitations")["invitations"]], [""])

    def test_event_of_a_removal_has_its_author(self):
        fleet = self.start()
        fleet.member()
        fleet.api("DELETE", "/fleet/agents/hq", token=token_of("sam", rights=["fleet"]))
        self.assertEqual([each["data"].get("by") for each in fleet.call("/fleet/events")["events"]], [None, "sam"])


class CustomersTestCase(HistoryTestCase):
    def begin(self):
        """Start two nodes with two customers, each of which has a private agent in use, and an open invitation."""
        fleet = self.start("ab", proxy=Proxy(auth=ClientAuth(hmac_secret_key=SECRET), timeout=0))
        for tenant in (TENANT, "globex"):
            self.add_customer(tenant)
            fleet.invite("spare", tenant=tenant, labels={"customer": tenant})
        fleet.advance(INTERVAL + 2)
        return fleet

    def add_customer(self, tenant, name="hq"):
        self.fleet.device(name, ListenerConfig(endpoint_id="web", addr="4000"), tenant=tenant, private=True)
        self.fleet.advance(3)
        for node in "ab":
            self.assertEqual(self.request(tenant, node), 200)

    def request(self, tenant, node="b"):
        return self.fleet.get("/", bearer("ada", tenant), endpoint="web", node=node).status

    def rows_with(self, text):
        rows = [(table, row) for table in TABLES for row in self.fleet.store.execute(f"SELECT * FROM {table}")]
        return [(table, row) for table, row in rows if text in str(row)]

    def files_with(self, text):
        folders = [self.fleet.directory / name for name in ("a", "b", "working")]
        paths = [path for folder in folders for path in folder.rglob("*") if path.is_file()]
        found = [path for path in paths if text.encode() in path.read_bytes()]
        return sorted(str(path.relative_to(self.fleet.directory)) for path in found)

    def assert_erased(self, *more):
        self.assertEqual(self.rows_with(TENANT), [])
        expected = [f"{node}/{name}" for node in "ab" for name in ("facts/removed-agents.json", *more)]
        self.assertEqual(self.files_with(TENANT), expected)

    def token_in_use(self):
        return json.loads((self.fleet.directory / f"{TENANT}-hq.json").read_text())["token"]


@on_both_databases
class ErasureTests(CustomersTestCase):
    def test_name_stays_only_in_the_facts_that_refuse_old_tokens(self):
        fleet = self.begin()
        revoked = token_of("bob", tenant=TENANT)
        fleet.api("POST", f"/tokens/revoke?subject=bob&tenant={TENANT}")
        _, removed = fleet.member("old", tenant=TENANT)
        fleet.call(f"/fleet/agents/old?tenant={TENANT}", "DELETE")
        invited = Device(fleet.invite("late", tenant=TENANT))
        fleet.receiver.respond = lambda event: 500
        self.assertIn("b/private-endpoints.json", self.files_with(TENANT))
        others = [each for each in self.rows_with("globex") if each[0] != "presence"]
        self.request(TENANT)

        result = fleet.call(PATH, "DELETE")
        self.assertEqual((result["removed_agents"], len(result["confirmed"]), result["problem"]), (1, 2, ""))
        remaining = [(each["kind"], each["names"], bool(each["until"])) for each in result["remaining"]]
        self.assertEqual(remaining, [("removed-agents", ["hq", "old"], True), ("revocations", ["bob"], False)])
        self.assertNotEqual(self.request(TENANT), 200)
        fleet.advance(FINISHING)
        self.assert_erased("revocations.json")
        self.assertEqual(fleet.store.execute("SELECT * FROM deliveries"), [])
        self.assertEqual(
            fleet.store.execute("SELECT DISTINCT agent FROM visits"), fleet.store.execute("SELECT id FROM agents")
        )
        self.assertEqual([each for each in self.rows_with("globex") if each[0] != "presence"], others)
        self.assertIn("b/private-endpoints.json", self.files_with("globex"))
        self.assertEqual(self.request("globex"), 200)

        for node in "ab":
            fleet.restart(node)
        fleet.advance(FINISHING)
        for token in (revoked, removed, self.token_in_use()):
            self.assertEqual([fleet.tunnel(token, node=node).status for node in "ab"], [401, 401])
        self.assert_refused(fleet.join(invited), 403, "unknown invitation")
        self.assert_erased("revocations.json")

    def test_removing_the_last_agent_of_a_tenant_erases_none_of_its_history(self):
        fleet = self.begin()
        fleet.call(f"/fleet/agents/hq?tenant={TENANT}", "DELETE")
        fleet.advance(FINISHING)
        self.assertEqual(len(fleet.call("/fleet/connections", tenant=TENANT)["connections"]), 2)

    def test_only_an_unbounded_right_for_the_tenant_erases_it(self):
        fleet = self.begin()
        rights = ["fleet", "ports"]
        for path, token, status in [
            (PATH, "", 401),
            (PATH, admin_token("status", "operate", "ports", endpoints=("*",)), 401),
            (PATH, token_of("x", rights=rights, tenant="globex"), 403),
            (PATH, token_of("x", rights=rights, tenant=["globex", "acme"]), 403),
            (PATH, token_of("x", rights=rights, endpoints=["web"]), 403),
            (PATH, token_of("x", rights=["fleet"]), 403),
            (PATH, token_of("x", rights=rights, tenant=TENANT), 403),
            ("/fleet/tenants/", OPERATOR, 404),
            ("/fleet/tenants/%2F", OPERATOR, 400),
            (f"{PATH}?tenant=", OPERATOR, 400),
        ]:
            self.assertEqual(fleet.api("DELETE", path, token=token).status, status, (path, token))
        self.assertEqual(fleet.call("/fleet/tenants/INITECH", "DELETE")["deleted_records"], 0)
        self.assertEqual(fleet.names(), ["hq", "hq"])
        self.assertEqual(fleet.call(PATH, "DELETE", tenant=[TENANT])["removed_agents"], 1)

    def test_new_customer_with_the_name_keeps_its_records_and_inherits_none(self):
        fleet = self.begin()
        old = self.token_in_use()
        self.request(TENANT)
        fleet.call(PATH, "DELETE")
        self.add_customer(TENANT, "shop")
        _, token = fleet.member("hq", tenant=TENANT)
        fleet.advance(FINISHING)
        fleet.restart("b")
        fleet.advance(FINISHING)
        self.assertEqual([each["requests"] for each in fleet.call("/fleet/usage", tenant=TENANT)["usage"]], [2])
        self.assertEqual(len(fleet.call("/fleet/connections", tenant=TENANT)["connections"]), 2)
        self.assertIn("b/private-endpoints.json", self.files_with(TENANT))
        self.assertEqual([fleet.tunnel(each).status for each in (old, token)], [401, 101])

    def test_agent_with_an_ordinary_token_stays_private_and_is_reported(self):
        fleet = self.begin()
        self.assertEqual(fleet.tunnel(token_of("guest", tenant=TENANT), "web").status, 101)
        self.assertEqual(fleet.call(PATH, "DELETE")["connected_agents"], 1)
        fleet.advance(erasures.INTERVAL + 2)
        self.assertLessEqual({"a/private-endpoints.json", "b/private-endpoints.json"}, set(self.files_with(TENANT)))

    def test_endpoints_that_had_access_rules_are_forgotten(self):
        fleet = self.begin()
        path = fleet.directory / "b/endpoints-with-rules.json"
        path.write_text(json.dumps([[TENANT, "admin"], ["globex", "admin"]]))
        fleet.restart("b")
        fleet.call(PATH, "DELETE")
        fleet.advance(FINISHING)
        self.assertEqual(json.loads(path.read_text()), [["globex", "admin"]])

    def test_node_that_was_down_catches_up(self):
        fleet = self.begin()
        fleet.disconnect_database("b")
        self.request(TENANT)
        fleet.advance(2 * INTERVAL + 1)
        fleet.machines["b"].crash()
        self.assertTrue([each for each in self.files_with(TENANT) if each.startswith("b/fleet/usage")])
        self.assertEqual(len(fleet.call(PATH, "DELETE")["unconfirmed"]), 1)
        fleet.advance(FINISHING)
        fleet.connect_database("b")
        fleet.machines["b"].start()
        fleet.advance(FINISHING + 10)
        self.assert_erased()

    def test_rollout_of_all_tenants_no_longer_names_the_tenant(self):
        fleet = self.begin()
        for number, reason in enumerate([f"{TENANT}/hq: failed", "globex/hq: failed"], 1):
            data = json.dumps({"problem": reason})
            values = f"{number}, '', '1', 0, '[]', '', 0, 1, 1, 'stopped', '{reason}', 0, 0, 0, 0"
            fleet.store.execute(
                f"INSERT INTO rollouts VALUES ({values})",
                f"INSERT INTO events VALUES ({number}, '{number}', 'rollout.stopped', '', '', 0, {NOW}, '{data}')",
            )
        fleet.call(PATH, "DELETE")
        self.assertEqual(self.rows_with(f"{TENANT}/"), [])
        self.assertEqual(len(self.rows_with("globex/hq: failed")), 2)

    def test_nothing_is_removed_without_room_for_all_facts(self):
        fleet = self.begin()
        for name in "xyz":
            fleet.member(name, tenant=TENANT)
        self.patch(removals, "MAX_AGENT_FACTS", 6)
        self.assert_refused(fleet.ask(PATH, "DELETE"), 409, "too many removals")
        self.assertEqual(len(fleet.names()), 5)

    def test_records_stay_unless_a_node_has_stored_the_removals(self):
        fleet = self.begin()
        for node in "ab":
            (fleet.directory / node / "facts/removed-agents.json").mkdir(parents=True)
        self.assert_refused(fleet.ask(PATH, "DELETE"), 503, "removal not stored")
        self.assertIn("agents", dict(self.rows_with(TENANT)))

    def test_agent_that_joins_during_the_erasure_keeps_its_record(self):
        fleet = self.begin()
        fleet.set_link(works=False)
        erasing = fleet.begin_api("DELETE", PATH)
        fleet.advance(0.5)
        fleet.member("late", tenant=TENANT)
        self.assert_refused(fleet.answered(erasing), 409, "tenant in use")
        self.assertIn("late", fleet.names())


class SQLiteTests(CustomersTestCase):
    def test_files_are_clean_at_once_although_an_earlier_version_left_deleted_rows(self):
        fleet = self.begin()
        fleet.store.execute(
            "PRAGMA secure_delete = OFF",
            f"INSERT INTO agent_reports VALUES ('x', '{TENANT}', '', '{TENANT * 50_000}')",
            "DELETE FROM agent_reports WHERE agent = 'x'",
        )
        fleet.call(PATH, "DELETE")
        self.assertEqual([each for each in self.files_with(TENANT) if each.startswith("working")], [])

    def test_full_disk_is_named(self):
        fleet = self.start()
        fleet.invite()
        self.assertNotIn("is full", self.problem_without_database())
        self.patch(shutil, "disk_usage", lambda path: SimpleNamespace(free=4096))
        self.assertIn("its disk is full", self.problem_without_database())

    def problem_without_database(self):
        self.fleet.set_database(works=False)
        return self.fleet.call("/fleet/database")["problem"]

    def test_reader_that_keeps_the_log_is_reported(self):
        self.patch(connection, "_TIMEOUT", 0)
        fleet = self.begin()
        with closing(sqlite3.connect(fleet.database.path)) as reader:
            reader.execute("BEGIN")
            reader.execute("SELECT * FROM agents").fetchall()
            self.assertIn("another process", fleet.call(PATH, "DELETE")["problem"])
            self.assertNotIn("fleet.db", fleet.call(PATH, "DELETE", tenant=[TENANT])["problem"])
        self.assertEqual(fleet.call(PATH, "DELETE")["problem"], "")


class CrashTests(CustomersTestCase):
    interleaves = True

    def crash_after(self, seconds):
        fleet = self.begin()
        erasing = fleet.begin_api("DELETE", PATH)
        fleet.advance(seconds)
        for machine in fleet.machines.values():
            machine.crash()
        for machine in fleet.machines.values():
            machine.start()
        fleet.advance(10)
        if "agents" not in dict(self.rows_with(TENANT)):
            self.assertEqual(fleet.tunnel(self.token_in_use()).status, 401)
        if not erasing.received:
            fleet.call(PATH, "DELETE")
        fleet.advance(FINISHING)
        self.assertEqual([fleet.tunnel(self.token_in_use(), node=node).status for node in "ab"], [401, 401])
        self.assert_erased()

    def test_nodes_are_killed_before_the_records_are_deleted(self):
        self.crash_after(0.1)

    def test_nodes_are_killed_before_they_have_finished(self):
        self.crash_after(4)
