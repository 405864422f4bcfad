"""A release that is published at one node reaches the others."""

from __future__ import annotations

import os
import shutil
from hashlib import sha256

from pico.base.state_files import try_lock
from pico.config.fleet import FleetSettings
from pico.node.fleet.releases.copies import INTERVAL
from pico.node.fleet.releases.store import CHUNK_BYTES
from pico.wire.releases import MANIFEST, SIGNATURE
from tests.unit.node.fleet.memory_fleet import FleetTestCase, admin_token, json_of
from tests.unit.node.fleet.releases import ARCHIVE, publish

FILES = {
    ARCHIVE: os.urandom(2 * CHUNK_BYTES + 1),
    "install.sh": b"script",
    "pico-linux-empty.tar.gz": b"",
    "pico-linux-a+b.tar.gz": b"c",
}


class ReleaseCopyTests(FleetTestCase):
    def setUp(self):
        self.fleet = self.make_fleet("abc")

    def folder(self, node, version="1.0.0"):
        return self.fleet.directory / node / "releases" / version

    def content(self, node, version="1.0.0"):
        return {path.name: sha256(path.read_bytes()).hexdigest() for path in self.folder(node, version).glob("*")}

    def check(self, node, version="1.0.0"):
        """Do what ``pico fleet publish`` does after it has written the files."""
        token = admin_token("update", endpoints=("*",))
        status = json_of(self.fleet.api("POST", f"/fleet/releases/{version}/check", token=token, node=node))
        self.fleet.advance(10)
        return status

    def publish(self, node="a", version="1.0.0", files=FILES):
        publish(self.folder(node).parent, version, files)
        self.check(node, version)

    def warnings(self):
        return " ".join(event["reason"] for event in self.log.events if "cannot copy" in event["log_format"])

    def test_all_nodes_get_the_files_and_a_node_that_was_down_gets_them_from_any_other(self):
        self.fleet.machines["c"].crash()
        self.publish("b")
        self.assertEqual(self.content("a"), self.content("b"))
        self.fleet.machines["b"].crash()
        self.fleet.machines["c"].start()
        self.fleet.advance(20)
        self.assertEqual(self.content("c"), self.content("b"))
        self.assertEqual(len(self.check("c")["signed_by"]), 1)

    def test_signatures_that_are_added_later_at_two_nodes_are_combined(self):
        (publish(self.folder("a").parent, "1.0.0", FILES) / SIGNATURE).unlink()
        self.check("a")
        self.assertEqual(self.content("c").keys(), {*FILES, MANIFEST})
        for node in "ab":
            shutil.copy(publish(self.fleet.directory / f"signed-{node}", "1.0.0", FILES) / SIGNATURE, self.folder(node))
        self.check("a")
        self.check("b")
        self.assertEqual([len(self.check(node)["signed_by"]) for node in "abc"], [2, 2, 2])

    def test_release_can_be_deleted_from_one_node_after_the_other_and_be_published_again(self):
        self.publish()
        for node in "abc":
            shutil.rmtree(self.folder(node))
            self.fleet.advance(INTERVAL + 10)
            self.assertFalse(self.folder("a").exists() or self.folder(node).exists())
        self.publish()
        self.assertEqual(self.content("c"), self.content("a"))

    def test_damaged_file_is_not_published_and_the_copy_follows_its_repair(self):
        archive = publish(self.folder("a").parent, "1.0.0", FILES) / ARCHIVE
        for damaged in (FILES[ARCHIVE][::-1], FILES[ARCHIVE][:-1]):
            archive.write_bytes(damaged)
            self.fleet.advance(INTERVAL + 10)
            self.assertEqual(self.content("b"), {})
        self.assertIn("is missing or damaged there", self.warnings())
        archive.write_bytes(FILES[ARCHIVE])
        self.fleet.advance(INTERVAL)
        self.assertEqual(self.content("b"), self.content("a"))

    def test_other_files_under_the_same_version_stay(self):
        publish(self.folder("b").parent, "1.0.0", {ARCHIVE: b"another build"})
        before = self.content("b")
        self.publish()
        self.assertEqual(self.content("b"), before)
        self.assertIn("other files under that version", self.warnings())

    def test_node_waits_while_another_of_its_processes_copies(self):
        lock = try_lock(self.folder("b").parent / "incoming.lock")
        self.publish()
        self.assertEqual(self.content("b"), {})
        os.close(lock)
        self.fleet.advance(INTERVAL)
        self.assertEqual(self.content("b"), self.content("a"))

    def test_nothing_is_copied_into_a_directory_that_the_configuration_names(self):
        named = self.fleet.directory / "named"
        self.fleet.machines["b"].reload(fleet=FleetSettings(releases=str(named)))
        self.publish()
        self.assertEqual((named.exists(), self.content("c")), (False, self.content("a")))

    def test_last_of_very_many_releases_is_copied(self):
        for number in range(25):
            os.utime(publish(self.folder("a").parent, f"0.{number}.0"), (number, number))
        self.publish()
        self.assertEqual(self.content("b"), self.content("a"))
