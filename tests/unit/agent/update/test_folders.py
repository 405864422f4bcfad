from __future__ import annotations

import os
import tarfile
import tempfile
import time
import zipfile
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

import pico
from pico.agent.update.folders import unpack, version_in
from pico.base.standalone import PACKAGES
from pico.wire.releases import BadRelease
from tests.unit.agent.update.archives import tar


class UnpackTests(SynchronousTestCase):
    def setUp(self):
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.archive, self.folder = self.directory / "archive", self.directory / "0.3.1"

    def assert_refused(self, *, is_zip=False):
        self.assertRaises((BadRelease, OSError), unpack, self.archive, self.folder, is_zip=is_zip)
        self.assertEqual(sorted(path.name for path in self.directory.iterdir()), ["archive", "unpacking"])

    def test_files_and_links_replace_an_earlier_folder_and_only_the_owner_can_change_them(self):
        (self.folder / "earlier").mkdir(parents=True)
        self.archive.write_bytes(tar({"pico/python": "bin/python3", "pico/bin/python3": b"program"}))
        unpack(self.archive, self.folder, ["a", "b"], is_zip=False)
        program = self.folder / "pico/python"
        self.assertEqual((program.read_bytes(), program.stat().st_mode & 0o7722), (b"program", 0o700))
        self.assertEqual(sorted(self.folder.iterdir()), [program.parent, self.folder / "signers.txt"])
        self.assertEqual((self.folder / "signers.txt").read_text(), "a\nb")

    def test_version_of_a_program_is_read_from_its_source(self):
        self.assertEqual(version_in(self.folder), "")
        self.archive.write_bytes(tar({f"pico/runtime/{PACKAGES}/pico/__init__.py": Path(pico.__file__).read_bytes()}))
        unpack(self.archive, self.folder, is_zip=False)
        self.assertEqual(version_in(self.folder), pico.__version__)

    def test_folder_is_renamed_once_another_program_has_closed_its_files(self):
        self.archive.write_bytes(tar({"pico/python": b"program"}))
        rename, pauses = os.rename, []

        def rename_later(*paths):
            if len(pauses) < 5:
                raise PermissionError("a virus scanner has a file open")
            rename(*paths)

        self.patch(os, "rename", rename_later)
        self.patch(time, "sleep", pauses.append)
        unpack(self.archive, self.folder, is_zip=False)
        self.assertEqual(((self.folder / "pico/python").read_bytes(), len(pauses)), (b"program", 5))

    def test_entries_that_could_leave_the_folder_are_refused(self):
        for entries in (
            {"../outside": b""},
            {"pico/../../outside": b""},
            {f"{self.directory}/outside": b""},
            {"link": ".."},
            {"link": str(self.directory)},
            {"link": "folder", "link/file": b""},
            {"link": (tarfile.LNKTYPE, "../archive")},
            {"pipe": (tarfile.FIFOTYPE, "")},
        ):
            self.archive.write_bytes(tar(entries))
            self.assert_refused()

    def test_names_that_leave_the_folder_on_windows_are_refused(self):
        for name in ("../outside", "..\\outside", "C:/outside", "pico/.. /outside", "pico.exe:stream"):
            with zipfile.ZipFile(self.archive, "w") as archive:
                archive.writestr(name, b"")
            self.assert_refused(is_zip=True)

    def test_truncated_archive_leaves_no_version(self):
        self.archive.write_bytes(tar({"file": bytes(range(256)) * 1000})[:-300])
        self.assert_refused()
