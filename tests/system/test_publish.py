"""``pico fleet publish`` with real nodes and ``ssh-keygen``. ``tests/systemd`` tries it with the packaged service."""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path
from unittest import SkipTest

from pico import __version__
from pico.wire.releases import MANIFEST, SIGNATURE
from tests.signing import Signer
from tests.system.case import SystemTestCase, pico
from tests.system.install_line import LineTestCase
from tests.unit.node.fleet.releases import ARCHIVE, publish

_TOKENS = {"upstream.auth.hmac_secret_key": "k" * 40}


class PublishTests(SystemTestCase):
    def setUp(self):
        super().setUp()
        self.home = self.testbed.directory
        self.dist, self.key = publish(self.home / "built", __version__), self.home / "built/key"
        (self.dist / SIGNATURE).unlink()
        self.published = self.home / "state/releases" / __version__

    def start(self, **settings):
        self.node = self.testbed.node({**_TOKENS, "state_dir": self.home / "state", **settings})

    def fleet(self, *words, status=0):
        done = pico("fleet", *map(str, words), f"--server.url=http://127.0.0.1:{self.node.admin}")
        self.assertEqual(done.returncode, status, done.stderr)
        return done.stdout + done.stderr

    def test_unsigned_release_serves_installations_and_updates_once_it_is_signed(self):
        self.start()
        self.assertIn("'pico fleet publish'", self.fleet("invite", "hq", "--endpoint=*", "--target=db", status=1))
        said = self.fleet("publish", self.dist)
        self.assertRegex(said, f"is now published in {self.published}.\n.*\nIt is not signed, and updates need a sig")
        self.assertNotIn("cluster", said)
        made = json.loads(self.fleet("invite", "hq", "--endpoint=*", "--target=db", "-o", "json"))
        self.assertIn(f"/{__version__}/install.sh", made["install"]["linux"])
        self.assertEqual(pico("join", made["invitation"], f"--connect.identity={self.home}/id.json").returncode, 0)
        self.assertIn("sign it with", self.fleet("update", __version__, "hq", status=1))

        self.assertIn("It is signed by SHA256:", self.fleet("publish", self.dist, "--sign", self.key))
        self.assertEqual((self.published / SIGNATURE).read_bytes(), (self.dist / SIGNATURE).read_bytes())
        self.assertIn("1 offline", self.fleet("update", __version__, "hq"))
        self.assertIn("is already published", self.fleet("publish", self.dist, "--sign", self.key))
        spare = Signer(self.home / "spare").path
        result = json.loads(self.fleet("publish", self.dist, "--sign", spare, "-o", "json"))
        self.assertEqual((result["changed"], len(result["signed_by"])), (True, 2))

    def test_other_build_needs_another_version(self):
        self.start()
        self.fleet("publish", self.dist)
        again, later = (publish(self.home / "again", each, {ARCHIVE: b"new"}) for each in (__version__, "90.0.0"))
        self.assertIn("with a new version number", self.fleet("publish", again, status=1))
        self.assertEqual((self.published / ARCHIVE).read_bytes(), b"program")
        self.assertIn("'pico fleet invite --release 90.0.0'", self.fleet("publish", later))

    def test_manifest_with_a_flipped_digit_is_repaired(self):
        self.start()
        self.fleet("publish", self.dist)
        intact = (self.published / MANIFEST).read_text()
        before, marker, rest = intact.partition('"sha256": "')
        flipped = "1" if rest[0] == "0" else "0"
        (self.published / MANIFEST).write_text(before + marker + flipped + rest[1:])
        self.assertIn("is now published", self.fleet("publish", self.dist))
        self.assertEqual((self.published / MANIFEST).read_text(), intact)

    def test_nothing_is_published_if_signing_fails(self):
        self.start()
        for key, status, message in [
            (self.home / "missing", 1, "ssh-keygen could not sign"),
            (Signer(self.home / "rsa", "rsa").path, 1, "unsupported type of key"),
            ("", 2, "is empty"),
        ]:
            self.assertIn(message, self.fleet("publish", self.dist, "--sign", key, status=status))
        self.assertEqual((self.published.exists(), (self.dist / SIGNATURE).exists()), (False, False))

    def test_other_node_of_a_cluster_copies_the_release_with_its_signature(self):
        cluster = {"cluster.secret_keys": "s" * 40}
        self.start(**cluster)
        first, shared = self.node, self.home / "srv"
        other = {"state_dir": self.home / "other", "fleet.releases": shared}
        self.start(**cluster, **other, **{"cluster.join": f"127.0.0.1:{first.gossip}"})
        self.assertIn("The other nodes copy it", self.fleet("publish", self.dist, "--sign", self.key))
        first.program.wait_for_log("copied the release")
        self.node = first
        self.assertIn("is already published", self.fleet("publish", self.dist))
        self.assertEqual(*((each / SIGNATURE).read_bytes() for each in (self.published, shared / __version__)))

    def test_root_writes_as_the_owner_of_the_directory_and_so_follows_no_link_to_its_own_files(self):
        if os.geteuid() != 0:
            raise SkipTest("another account needs root")
        self.home.chmod(0o755)
        self.published.parent.mkdir(parents=True)
        shutil.chown(self.published.parent, "nobody")
        (of_root := self.home / "of-root").mkdir(0o755)
        self.published.symlink_to(of_root)
        self.start()
        self.assertIn("Permission denied", self.fleet("publish", self.dist, status=1))
        self.assertEqual(list(of_root.iterdir()), [])
        self.published.unlink()
        shutil.chown(self.dist, "nobody")
        self.fleet("publish", self.dist, "--sign", self.key)
        written = (self.dist / SIGNATURE, self.published, *self.published.iterdir())
        self.assertEqual({path.owner() for path in written}, {"nobody"})


class WebServerTests(LineTestCase):
    def test_command_says_what_to_upload_until_the_node_gets_the_files(self):
        self.serve({ARCHIVE: b"program"})
        dist = Path(shutil.copytree(self.release, self.home / "dist"))
        for name in (MANIFEST, SIGNATURE):
            (self.release / name).unlink()
        for name in (MANIFEST, SIGNATURE):
            self.assertIn(f"so upload the files in {dist}", self.operate("publish", str(dist)).stderr)
            shutil.copy(dist / name, self.release)
        self.assertIn("already published at the address", self.operate("publish", str(dist)).stdout)
