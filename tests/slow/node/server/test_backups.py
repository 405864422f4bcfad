"""What nodes remember for the commands on their machine: the last backup, and the tokens in use."""

from __future__ import annotations

from msgspec.structs import replace

from pico.config.text import format_time
from pico.node.server.backup_record import BACKUP_RECORD, BackupRecord, basis_of, record_file
from pico.node.server.backups import INTERVAL, MAX_AGE
from pico.node.server.key_history import change_history
from tests.unit.node.fleet.history import HistoryTestCase
from tests.unit.node.fleet.memory_fleet import DAY, json_of
from tests.unit.node.tokens.signed_tokens import NOW, sign


class BackupWarningTests(HistoryTestCase):
    def back_up(self, *, ahead=0, is_scheduled=True, **basis):
        config = self.fleet.machines["a"].config
        now = int(NOW + self.fleet.clock.seconds()) + ahead
        record = BackupRecord(now, now * is_scheduled, basis=replace(basis_of(config), **basis))
        record_file(config.state_dir).update(lambda stored: record.after(stored, now))

    def problems(self, node="a"):
        self.fleet.advance(6)  # The node shares one overview for some seconds.
        found = self.fleet.call("/status/cluster/problems", node=node)
        return [each.partition(": ")[2].partition(";")[0] for each in found if "backup" in each]

    def test_only_daily_backups_become_old(self):
        self.start()
        self.assertEqual(self.problems(), [])
        self.back_up(is_scheduled=False)
        self.fleet.skip(10 * DAY)
        self.assertEqual(self.problems(), [])
        self.back_up()
        self.fleet.skip(MAX_AGE - 60)
        self.assertEqual(self.problems(), [])
        self.fleet.skip(60)
        self.assertEqual(self.problems(), ["the last backup is more than 36 hours old"])
        self.assertIsNone(self.fleet.call("/fleet/database", tenant="acme")["backup"])

    def test_new_secret_domain_or_database_outdates_a_backup(self):
        self.start()
        self.back_up(is_scheduled=False, domain="other", database="other")
        self.fleet.change_cluster_key()
        self.assertEqual([each.split()[1] for each in self.problems()], ["secrets", "domain", "database"])
        self.back_up()
        self.assertEqual(self.problems(), [])

    def test_wrong_clock_and_damaged_file_silence_nothing(self):
        self.start()
        (self.fleet.directory / "a" / BACKUP_RECORD).write_text("{")
        self.assertEqual(len(self.problems()), 1)
        self.back_up(ahead=100 * DAY)
        self.assertEqual(len(self.problems()), 1)
        self.back_up()
        self.assertEqual(self.problems(), [])

    def test_other_node_warns_after_the_node_with_the_backups_has_gone(self):
        self.start("ab")
        self.back_up(database="another address")
        self.fleet.advance(3 * INTERVAL)
        self.fleet.machines["a"].crash()
        self.fleet.restart("b")
        self.assertEqual(self.problems("b"), [])
        self.fleet.skip(MAX_AGE)
        self.assertEqual(len(self.problems("b")), 1)


class UsedTokenTests(HistoryTestCase):
    def setUp(self):
        self.start().member(tenant="acme")
        for name, tenant, lifetime in (("long", {}, DAY), ("short", {}, 600), ("own", {"tenant": "acme"}, DAY)):
            claims = {"sub": name, "iat": NOW - 10, "exp": NOW + lifetime, "pico": {"endpoints": ["e"], **tenant}}
            self.fleet.tunnel(sign(claims).decode())

    def listed(self, rotated=NOW):
        request = {"rotated": format_time(rotated), "dry_run": True}
        return json_of(self.fleet.api("POST", "/fleet/keys/retire", request))["tokens"]

    def test_new_process_names_the_tokens_of_its_predecessor_while_they_work(self):
        self.fleet.machines["a"].replace()
        self.assertEqual(self.listed(), ["acme/own", "long", "short"])
        self.assertEqual(self.listed(NOW - 20), [])
        self.fleet.call("/fleet/tenants/acme", "DELETE")
        self.fleet.skip(700)
        self.assertEqual(self.listed(), ["long"])
        self.assertNotIn("acme", (self.fleet.directory / "a/used-tokens.json").read_text())
        change_history(self.fleet.directory / "a", lambda history: replace(history, ended=int(NOW)))
        self.assertEqual(self.listed(), [])
