"""Runs the backup command of the manual and of the help in a shell, with programs that can fail halfway."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.manual.page import DOCS
from tests.unit.cli.invoking import invoke


class BackupCommandTests(SynchronousTestCase):
    def check(self, text):
        (command,) = re.findall(r"(?m)^[$ ]+(.*\| age .*)", text.replace("\\\n", ""))
        folder = Path(self.mktemp()).absolute()
        folder.mkdir()
        backup = folder / "pico.backup.age"
        backup.write_text("yesterday")
        environment = {"PATH": f"{folder}:{os.environ['PATH']}"}
        for first, second, expected in ((1, 0, "yesterday"), (0, 1, "yesterday"), (0, 0, "today")):
            for name, script in (("sudo", f"printf today; exit {first}"), ("age", f"cat; exit {second}")):
                (folder / name).write_text(f"#!/bin/sh\n{script}\n")
                (folder / name).chmod(0o755)
            done = subprocess.run(command, shell=True, cwd=folder, env=environment)
            self.assertEqual(done.returncode, first or second)
            self.assertEqual(backup.read_text(), expected)

    def test_command_of_the_manual_replaces_the_backup_only_after_success(self):
        self.check((DOCS / "howto/keep-the-server-running.md").read_text(encoding="utf-8"))

    def test_command_of_the_help_replaces_the_backup_only_after_success(self):
        self.check(invoke("backup", "--help").stdout)
