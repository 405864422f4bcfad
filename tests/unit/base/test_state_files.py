"""Tests for :mod:`pico.base.state_files`."""

from __future__ import annotations

import errno
import os
from fcntl import LOCK_EX, LOCK_NB, flock
from pathlib import Path
from unittest import SkipTest

from twisted.trial.unittest import SynchronousTestCase

from pico.base.state_files import FORMAT, FORMAT_FILE, dry_run, json_file, locked, record_format, write_private
from tests.log_events import keep_log_events
from tests.unit.base.faulty_disk import FaultyDisk


class LockTests(SynchronousTestCase):
    def test_others_wait_until_the_files_have_changed(self) -> None:
        directory = Path(self.mktemp())
        with locked(directory):
            other = os.open(directory, os.O_RDONLY)
            self.addCleanup(os.close, other)
            self.assertRaises(BlockingIOError, flock, other, LOCK_EX | LOCK_NB)
        flock(other, LOCK_EX | LOCK_NB)

    def test_process_that_keeps_the_lock_does_not_block_others_for_good(self) -> None:
        path = Path(self.mktemp()) / "f.json"
        with locked(path.parent):
            error = self.assertRaises(OSError, json_file(path, int).update, lambda _: 1)
        self.assertEqual(error.strerror, "another process has locked its directory")

    def test_directory_on_a_missing_disk_is_an_error(self) -> None:
        directory = Path(self.mktemp()).absolute()
        with FaultyDisk(self, "").failing(errno.ENOENT, 0):
            self.assertRaises(FileNotFoundError, locked(directory).__enter__)


class FormatTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.directory = Path(self.mktemp())
        self.events = keep_log_events(self)

    def test_format_is_recorded_with_the_next_file(self) -> None:
        record_format(self.directory)
        self.assertFalse(self.directory.exists())
        write_private(self.directory / "below" / "token.key", b"x")
        self.assertEqual(int((self.directory / FORMAT_FILE).read_bytes()), FORMAT)
        self.assertEqual(self.events.messages("server"), [])

    def test_files_of_a_newer_version_are_read_and_never_changed(self) -> None:
        for name, content in (("good.json", b"[1]"), ("below/bad.json", b"{")):
            write_private(self.directory / name, content)
        write_private(self.directory / FORMAT_FILE, b"%d" % (FORMAT + 1))
        record_format(self.directory)
        self.assertEqual(json_file(self.directory / "good.json", list[int]).read(), [1])
        self.assertEqual(json_file(self.directory / "below" / "bad.json", list[int]).read(), None)
        for name in ("good.json", "below/bad.json", "below/new.json"):
            error = self.assertRaises(OSError, write_private, self.directory / name, b"")
            self.assertIn("a newer version of Pico has written the files there (format 2)", str(error))
        self.assertEqual((self.directory / "below" / "bad.json").read_bytes(), b"{")
        warning, other = self.events.messages("server")
        self.assertIn(f"warn: state_dir: {self.directory}: a newer version of Pico has written the files", warning)
        self.assertIn(f"warn: cannot use {self.directory}/below/bad.json: ", other)

    def test_a_file_of_the_same_name_above_means_nothing(self) -> None:
        write_private(self.directory / FORMAT_FILE, b"%d" % (FORMAT + 1))
        record_format(self.directory / "state")
        write_private(self.directory / "state" / "f.json", b"[1]")
        self.assertEqual(self.events.messages("server"), [])


class StateFileTests(SynchronousTestCase):
    def test_file_that_cannot_be_used_is_kept_and_named(self) -> None:
        events = keep_log_events(self)
        path = Path(self.mktemp()) / "f.json"
        file = json_file(path, list[list[object]])
        self.assertEqual(file.read(), None)
        broken = [b"{", b'["a"]', b"[" * 10_000, b"\xff"]
        for content in broken:
            write_private(path, content)
            self.assertEqual((file.read(), bool(file.damage), path.read_bytes()), (None, True, content))
            file.update(lambda _: [[1]])
        self.assertEqual(json_file(path, list[list[object]]).read(), [[1]])
        kept = [path.with_name(f"f.json.unusable-{number}") for number in (1, 2, 3, 4)]
        self.assertEqual([each.read_bytes() for each in kept], broken)
        messages = events.messages("server")
        for unusable, replaced, name in zip(messages[::2], messages[1::2], kept, strict=True):
            self.assertRegex(unusable, f"^warn: cannot use {path}: .*; the file is kept$")
            self.assertEqual(replaced, f"warn: {path} is replaced; the former file is kept as {name}")

    def test_only_the_owner_can_read_a_file_and_its_directory(self) -> None:
        path = Path(self.mktemp()) / "below" / "key.pem"
        write_private(path, b"one")
        write_private(path, b"two")
        self.assertEqual(path.read_bytes(), b"two")
        self.assertEqual((path.stat().st_mode & 0o777, path.parent.stat().st_mode & 0o777), (0o600, 0o700))

    def test_root_gives_files_and_directories_to_the_owner_of_the_directory_above(self) -> None:
        if os.geteuid() != 0:
            raise SkipTest("needs root")
        directory = Path(self.mktemp())
        directory.mkdir()
        os.chown(directory, 12, 34)
        write_private(directory / "below" / "key.pem", b"one")
        for name, mode in (("below", 0o700), ("below/key.pem", 0o600)):
            status = (directory / name).stat()
            self.assertEqual((status.st_uid, status.st_gid, status.st_mode & 0o777), (12, 34, mode))

    def test_a_failure_leaves_nothing_behind(self) -> None:
        directory = Path(self.mktemp())
        (directory / "key.pem").mkdir(parents=True)
        self.assertRaises(OSError, write_private, directory / "key.pem", b"one")
        self.assertEqual([path.name for path in directory.iterdir()], ["key.pem"])


class DryRunTests(SynchronousTestCase):
    def test_files_are_read_but_not_written_until_the_dry_run_ends(self) -> None:
        file = json_file(Path(self.mktemp()), int)
        file.update(lambda _: 1)
        with self.assertRaises(KeyError), dry_run():
            file.update(lambda _: 2)
            write_private(file.path, b"3")
            self.assertEqual(file.read(), 1)
            raise KeyError
        file.update(lambda stored: stored + 10)
        self.assertEqual(file.path.read_bytes(), b"11")
