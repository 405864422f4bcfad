from __future__ import annotations

import errno
import os
import shutil
from itertools import count, product
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from pico import __version__
from pico.base.state_files import locked
from pico.errors import PicoError
from pico.node.fleet.releases.publishing import CheckedRelease
from pico.wire.releases import MANIFEST, SIGNATURE, ReleaseKey, download_path, signers
from tests.signing import Signer
from tests.unit.base.faulty_disk import FaultyDisk, Killed
from tests.unit.node.fleet.memory_fleet import FleetTestCase, admin_token, json_of
from tests.unit.node.fleet.releases import ARCHIVE, publish
from tests.unit.node.server.network import UPSTREAM, request_bytes

OTHER_BUILD = {ARCHIVE: b"another program", "install.sh": b"script"}


def contents(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir()}


class PublishingTests(SynchronousTestCase):
    def setUp(self):
        self.patch(os, "fsync", lambda descriptor: None)
        self.home = Path(self.mktemp()).absolute()
        self.dist = publish(self.home / "built", "1.0.0")
        self.published = self.home / "releases/1.0.0"

    def publish(self, dist=None):
        return CheckedRelease.read(dist or self.dist).publish(self.published.parent)

    def assert_refused(self, message, dist=None):
        self.assertIn(message, str(self.assertRaises(PicoError, self.publish, dist)))

    def test_only_the_files_of_the_manifest_are_published_and_any_account_can_read_them(self):
        expected = contents(self.dist)
        (self.dist / "private-key").write_bytes(b"secret")
        self.addCleanup(os.umask, os.umask(0o077))
        self.assertTrue(self.publish())
        self.assertEqual(contents(self.published), expected)
        modes = {path.stat().st_mode & 0o777 for path in self.published.iterdir()}
        folders = {path.stat().st_mode & 0o777 for path in (self.published, self.published.parent)}
        self.assertEqual((modes, folders, os.umask(0o077)), ({0o644}, {0o755}, 0o077))

    def test_damaged_release_is_refused_before_anything_is_written(self):
        for name, content, message in [
            (MANIFEST, None, "release.json: No such file or directory; name a folder"),
            (MANIFEST, b"{", "release.json is damaged"),
            (MANIFEST, b'{"version": "../1.0.0", "files": {}}', "is not a version"),
            (MANIFEST, b'{"version": "1.0.0", "files": {}}', "changed after it was signed"),
            (ARCHIVE, None, f"{ARCHIVE}: No such file"),
            (ARCHIVE, b"PROGRAM", "does not have the checksum"),
            (SIGNATURE, b"", "is not a signature"),
        ]:
            path, original = self.dist / name, (self.dist / name).read_bytes()
            path.unlink() if content is None else path.write_bytes(content)
            self.assert_refused(message)
            path.write_bytes(original)
        self.assertFalse(self.published.parent.exists())

    def test_repeated_run_writes_only_what_is_damaged(self):
        self.publish()
        inodes = {path: path.stat().st_ino for path in self.published.iterdir()}
        self.assertFalse(self.publish())
        self.assertEqual({path: path.stat().st_ino for path in self.published.iterdir()}, inodes)
        for name in (ARCHIVE, SIGNATURE):
            (self.published / name).write_bytes(b"damaged")
            self.assertTrue(self.publish())
            self.assertEqual(contents(self.published), contents(self.dist))

    def test_published_version_does_not_change(self):
        self.publish()
        self.assert_refused("1.0.0 is already published", publish(self.home / "again", "1.0.0", OTHER_BUILD))
        self.assertEqual(contents(self.published), contents(self.dist))

    def damaged_manifests(self, dist):
        """Return damaged forms of a build's manifest. Only the last form still describes the files."""
        manifest = (dist / MANIFEST).read_bytes()
        start = manifest.index(b'"sha256": "') + len('"sha256": "')
        digit = b"1" if manifest[start:].startswith(b"0") else b"0"
        return [
            b"",
            manifest[:40],
            manifest.replace(b'"1.0.0"', b'"10.0.0"'),
            manifest[:start] + digit + manifest[start + 1 :],
            manifest.replace(b"install.sh", b"install.si"),
            manifest.replace(b" ", b"\t", 1),
        ]

    def assert_unchanged(self, message, dist=None):
        before = contents(self.published)
        self.assert_refused(message, dist)
        self.assertEqual(contents(self.published), before)

    def test_damaged_manifest_is_repaired_if_the_signature_identifies_the_build(self):
        self.publish()
        for manifest in self.damaged_manifests(self.dist):
            (self.published / MANIFEST).write_bytes(manifest)
            (self.published / ARCHIVE).write_bytes(b"damaged")
            self.assertTrue(self.publish())
            self.assertEqual(contents(self.published), contents(self.dist))

    def test_damaged_manifest_is_repaired_if_the_files_identify_the_build(self):
        (self.dist / SIGNATURE).unlink()
        self.publish()
        for manifest in self.damaged_manifests(self.dist):
            (self.published / MANIFEST).write_bytes(manifest)
            (self.published / "notes").mkdir()
            (self.published / ".partial").write_bytes(b"of an interrupted repair")
            self.assertTrue(self.publish())
            (self.published / "notes").rmdir()
            self.assertEqual(contents(self.published), contents(self.dist))

    def test_damaged_manifest_does_not_let_another_build_take_the_version(self):
        larger = {ARCHIVE: b"program", "install.sh": b"script", "pico-linux-arm64.tar.gz": b"program"}
        builds = [OTHER_BUILD, {ARCHIVE: b"program"}, larger]
        others = [publish(self.home / f"other{number}", "1.0.0", files) for number, files in enumerate(builds)]
        self.publish()
        for _ in ("signed", "unsigned"):
            for manifest, other in product(self.damaged_manifests(self.dist)[:-1], others):
                (self.published / MANIFEST).write_bytes(manifest)
                self.assert_unchanged(f"delete the folder {self.published} and", other)
            (self.published / SIGNATURE).unlink(missing_ok=True)

    def test_damaged_manifest_stays_beside_the_signature_of_another_build(self):
        self.publish()
        shutil.copy(publish(self.home / "again", "1.0.0", OTHER_BUILD) / SIGNATURE, self.published)
        (self.published / MANIFEST).write_bytes(b"")
        self.assert_unchanged(f"{self.published / MANIFEST} or a file beside it is damaged")

    def test_intact_manifest_stays_even_if_its_files_were_replaced_with_another_build(self):
        other = publish(self.home / "again", "1.0.0", {ARCHIVE: b"PROGRAM", "install.sh": b"script"})
        self.publish()
        shutil.copy(other / ARCHIVE, self.published)
        self.assert_unchanged("1.0.0 is already published", other)
        (self.published / SIGNATURE).unlink()
        self.assert_unchanged("delete the folder", other)

    def test_unsigned_manifest_stays_even_if_only_its_format_differs(self):
        (self.dist / SIGNATURE).unlink()
        self.publish()
        (self.dist / MANIFEST).write_bytes((self.dist / MANIFEST).read_bytes() + b"\n")
        self.assert_unchanged("1.0.0 is already published")

    def test_signatures_are_added_later_and_never_lost(self):
        manifest, signatures = (self.dist / MANIFEST).read_bytes(), [Signer(self.home / name) for name in "ab"]
        (self.dist / SIGNATURE).unlink()
        self.publish()
        self.assertFalse((self.published / SIGNATURE).exists())
        for signer, changes in zip(signatures * 2, (True, True, False, False), strict=True):
            (self.dist / SIGNATURE).write_bytes(signer.sign(manifest))
            self.assertEqual(self.publish(), changes)
        (self.dist / SIGNATURE).unlink()
        self.assertFalse(self.publish())
        found = signers(manifest, (self.published / SIGNATURE).read_bytes())
        self.assertEqual(found, [ReleaseKey.parse(each.public) for each in signatures])

    def test_run_that_ends_at_any_step_publishes_all_or_nothing_and_leaves_the_version_free(self):
        other = publish(self.home / "again", "1.0.0", OTHER_BUILD)
        (other / SIGNATURE).unlink()
        release, disk, outcomes = CheckedRelease.read(self.dist), FaultyDisk(self, ""), set()
        for error in (None, errno.ENOSPC):
            for step in count():
                shutil.rmtree(self.published.parent, ignore_errors=True)
                failures = disk.failures
                try:
                    with disk.failing(error, step):
                        release.publish(self.published.parent)
                except (Killed, PicoError):
                    pass
                outcomes.add(is_published := (self.published / MANIFEST).exists())
                if not is_published:
                    self.publish(other)
                self.assertEqual(contents(self.published), contents(self.dist if is_published else other))
                if disk.failures == failures:
                    break
        self.assertEqual(outcomes, {False, True})

    def test_second_run_at_the_same_time_is_refused(self):
        with locked(self.published):
            self.assert_refused("another process has locked")

    def test_directory_of_another_machine_is_not_created(self):
        self.published = self.home / "var/lib/releases/1.0.0"
        self.assert_refused("run this command on the node's machine")


class NodeTests(FleetTestCase):
    def setUp(self):
        self.fleet = self.make_fleet("ab")

    def check(self, node="a", **scope):
        path, token = f"/fleet/releases/{__version__}/check", admin_token(scope.pop("right", "update"), **scope)
        return self.fleet.api("POST", path, token=token, node=node)

    def test_node_serves_a_release_from_its_state_directory_without_a_setting_or_a_restart(self):
        token, before = self.fleet.member()[1], json_of(self.check())
        self.assertEqual((before["checksum"], before["is_cluster"]), ("", True))
        self.assertIn("'pico fleet publish'", before["problem"])
        release = CheckedRelease.read(publish(self.fleet.directory / "built", __version__))
        release.publish(Path(before["directory"]))
        key = ReleaseKey.parse((self.fleet.directory / "built/key.pub").read_text())
        self.assertEqual([json_of(self.check(node))["signed_by"] for node in "ab"], [[key.fingerprint], []])
        request = request_bytes("GET", download_path(__version__, ARCHIVE), f"Authorization: Bearer {token}")
        client = self.fleet.request(request, UPSTREAM, node="a")
        self.fleet.advance(1)
        self.assertEqual(client.body, b"program")

    def test_only_those_who_may_update_all_tenants_learn_the_directory(self):
        self.assertEqual([self.check(tenant="acme").status, self.check(right="fleet").status], [403, 401])
