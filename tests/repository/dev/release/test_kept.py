"""Tests for :mod:`dev.release.kept`."""

from __future__ import annotations

import fcntl
import shutil
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from dev.release.kept import copy_sources, fingerprint, keep
from dev.release.steps import ReleaseError, run
from tests.executables import tool


class KeptTests(SynchronousTestCase):
    def setUp(self):
        self.tree = Path(self.mktemp()).absolute()
        self.source = self.tree / "source/page.js"
        self.source.parent.mkdir(parents=True)
        self.source.write_text("first")
        (self.tree / ".gitignore").write_text("*.pyc\n")
        run(tool("git"), "init", cwd=self.tree)
        run(tool("git"), "add", ".", cwd=self.tree)
        self.folder = self.tree.parent / "release/built"
        self.builds = 0

    def build(self, meanwhile=lambda: None):
        """Return the names of the built files, which tell how many builds there have been."""

        def write(folder):
            self.builds += 1
            (folder / str(self.builds)).touch()
            meanwhile()

        keep(self.folder, lambda: fingerprint(self.tree, ["source"]), write)
        return [path.name for path in self.folder.iterdir()]

    def test_build_is_kept_while_only_other_files_change(self):
        self.build()
        (self.tree / "manual.md").touch()
        (self.tree / "source/ignored.pyc").touch()
        self.source.write_text("first")
        self.assertEqual(self.build(), ["1"])

    def test_each_change_of_the_sources_or_of_the_result_causes_one_new_build(self):
        other = self.source.with_name("other")
        changes = [
            lambda: self.source.write_text("later"),
            lambda: self.source.chmod(0o755),
            lambda: self.source.rename(other),
            other.unlink,
            lambda: other.symlink_to("nowhere"),
            lambda: next(self.folder.iterdir()).write_text("modified"),
            lambda: next(self.folder.iterdir()).unlink(),
            lambda: shutil.rmtree(self.folder),
        ]
        self.build()
        for number, change in enumerate(changes, start=2):
            change()
            self.build()
            self.assertEqual(self.build(), [str(number)])

    def test_no_other_build_can_begin_meanwhile(self):
        def try_to_lock():
            with open(f"{self.folder}.inputs") as record:
                self.assertRaises(BlockingIOError, fcntl.flock, record, fcntl.LOCK_SH | fcntl.LOCK_NB)

        self.assertEqual(self.build(try_to_lock), ["1"])

    def test_failed_build_is_not_kept(self):
        self.assertRaises(ZeroDivisionError, self.build, lambda: 1 / 0)
        self.assertEqual(self.build(), ["2"])

    def test_build_is_not_kept_if_its_sources_have_changed_meanwhile(self):
        self.assertRaises(ReleaseError, self.build, lambda: self.source.write_text("later"))
        self.source.write_text("first")
        self.assertEqual(self.build(), ["2"])

    def test_copy_has_new_files_and_links_but_no_ignored_files(self):
        self.source.chmod(0o600)
        (self.tree / "source/ignored.pyc").touch()
        (self.tree / "source/link").symlink_to("page.js")
        (self.tree / "source/script").touch(0o700)
        copy_sources(self.tree, self.folder)
        modes = {path.name: path.stat().st_mode & 0o777 for path in self.folder.glob("source/*")}
        self.assertEqual(modes, {"link": 0o644, "page.js": 0o644, "script": 0o755})
        self.assertTrue((self.folder / "source/link").is_symlink())
