from __future__ import annotations

import errno
import json
import shutil
from pathlib import Path

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.managed.owner import APPROVALS_FILE, OWNER_STATUS_FILE, PROGRESS_FILE, OwnerLink, OwnerStatus
from pico.agent.managed.timed import Approval, Moment, advance
from pico.wire.check_in import MAX_TARGET_DURATION
from tests.unit.agent.managed.played_node import START, ManagedTestCase, service
from tests.unit.base.faulty_disk import FaultyDisk

DB = service("db", "tcp://10.0.0.3:5432")
SSH = service("ssh", "tcp://10.0.0.3:22", by="ada")


class TimedTargetTests(SynchronousTestCase):
    """The target is allowed from the time 1000, at an uptime of 50, until the time 2000."""

    approval = Approval(id="a", target="db", start=Moment(1000, 50), end=2000)

    def test_end_follows_from_the_observed_times_and_uptimes(self):
        rows = {
            "time passes": ([(1001, 51), (1999, 1049)], ""),
            "time is over": ([(1001, 51), (2000, 1050)], "expired"),
            "leap second": ([(1001, 51), (1001, 52)], ""),
            "clock set forward": ([(1001, 51), (1500, 52)], ""),
            "clock set back": ([(1001, 51), (1500, 550), (1497, 550.5)], "clock"),
            "clock set back while the agent was stopped": ([(1001, 51), (1500, 600)], "clock"),
            "clock set back and corrected": ([(1001, 51), (900, 52), (1003, 53)], "clock"),
            "clock set back after the end": ([(1001, 51), (2000, 1050), (1500, 1051)], "expired"),
            "reboot": ([(1001, 51), (1500, 550), (1560, 20)], ""),
            "reboot with an earlier clock": ([(1001, 51), (1500, 550), (1400, 20)], "clock"),
            "record lost in the same boot": ([(1500, 550)], ""),
            "record lost in another boot": ([(1500, 20)], "clock"),
        }
        for name, (moments, expected) in rows.items():
            records = {}
            for moment in moments:
                records = advance(records, [self.approval], Moment(*moment))
            self.assertEqual(records["a"].timed.ended, expected, name)

    def test_only_the_latest_withdrawn_targets_are_remembered(self):
        records = {}
        for number in range(20):
            records = advance(records, [msgspec.structs.replace(self.approval, id=str(number))], Moment(1001, 51))
        self.assertEqual([*records], [str(number) for number in range(11, 20)])
        self.assertEqual([each.timed.ended for each in records.values()], ["withdrawn"] * 8 + [""])


class OwnerLinkTests(ManagedTestCase):
    def setUp(self):
        super().setUp()
        self.db.listenTCP(22, self.echoes)
        self.folder, self.state, self.clock_error = Path(self.mktemp()), self.file.parent, 0.0
        self.folder.mkdir()
        self.write("agent.yaml", "targets: ['10.0.0.3:5432']")
        self.instruct(DB, SSH)
        self.agent = self.start("10.0.0.3:5432")
        parts = (self.agent.managed, self.agent.check_in, self.host, self.time_of_day)
        self.removals = []
        self.link = OwnerLink(self.folder, self.state, *parts, on_removed=lambda: self.removals.append(True))
        self.net.advance(2)

    def time_of_day(self):
        return START + self.host.seconds() + self.clock_error

    def write(self, name, text, seconds=2):
        (self.folder / "new").write_text(text)
        (self.folder / "new").replace(self.folder / name)
        self.net.advance(seconds)

    def approve(self, seconds):
        now = Moment(self.time_of_day(), self.host.seconds())
        approval = Approval(id="a", target="10.0.0.3:22", start=now, end=round(now.time + seconds))
        self.write(APPROVALS_FILE, msgspec.json.encode([approval]).decode())

    @property
    def status(self):
        return msgspec.json.decode((self.state / OWNER_STATUS_FILE).read_bytes(), type=OwnerStatus)

    def test_timed_target_opens_a_waiting_service_and_closes_only_its_connections(self):
        self.assertEqual(
            (self.status.connection, self.status.services[1].service.by), ("connected to node:8001 as a", "ada")
        )
        db = self.use("db")
        self.approve(60)
        ssh = self.use("ssh")
        self.assertEqual(self.report.targets, ("10.0.0.3:5432", "10.0.0.3:22"))
        self.net.advance(56)
        self.assertFalse(ssh.lost)
        self.net.advance(3)
        self.assertEqual((bool(db.lost), bool(ssh.lost), self.status.timed_targets), (False, True, ()))
        self.assertEqual([each.ended for each in self.report.timed_targets], ["expired"])
        self.assertIn(
            "info: the timed target 10.0.0.3:22 has ended, because its time is over", self.log.messages("client")
        )
        self.clock_error = MAX_TARGET_DURATION
        self.instruct(DB, SSH)
        self.assertEqual(self.report.timed_targets, ())

    def test_clock_that_is_set_back_ends_a_timed_target_for_good(self):
        self.approve(3600)
        ssh, self.clock_error = self.use("ssh"), -10
        self.net.advance(0.6)
        self.assertTrue(ssh.lost)
        self.assertEqual(json.loads((self.state / PROGRESS_FILE).read_text())["a"]["timed"]["ended"], "clock")

    def test_timed_target_ends_in_a_process_that_drains(self):
        self.approve(10)
        ssh, db = self.use("ssh"), self.use("db")
        self.agent.stopService()
        self.net.advance(10)
        self.assertEqual((bool(ssh.lost), bool(db.lost)), (True, False))
        self.assertFalse((self.state / OWNER_STATUS_FILE).exists())

    def test_damaged_file_allows_nothing_and_leaves_the_other_file_in_force(self):
        self.approve(3600)
        db, ssh = self.use("db"), self.use("ssh")
        self.write("agent.yaml", "targets: [", 0.5)
        self.write("agent.yaml", "targets: ['10.0.0.3:5432']")
        self.assertFalse(db.lost)
        self.write("agent.yaml", "targets: [")
        self.assertEqual((bool(db.lost), bool(ssh.lost), "agent.yaml" in self.status.problem), (True, False, True))
        self.write("agent.yaml", "targets: ['10.0.0.3:5432']")
        self.write(APPROVALS_FILE, '[{"id": "a"}]')
        self.assertEqual((self.endpoints, APPROVALS_FILE in self.status.problem), (["db"], True))

    def test_failing_disk_is_not_taken_for_a_removal(self):
        removals = self.removals
        with FaultyDisk(self, self.folder).failing(errno.EIO, 0):
            self.net.advance(3)
        self.net.advance(5)
        self.assertEqual((removals, self.endpoints), ([], ["db"]))
        shutil.rmtree(self.folder)
        self.net.advance(3)
        self.assertIn(True, removals)

    def test_agent_without_targets_still_takes_requests(self):
        self.write("agent.yaml", "targets: []")
        self.assertEqual((self.report.targets, self.report.takes_requests, self.endpoints), ((), True, [""]))
