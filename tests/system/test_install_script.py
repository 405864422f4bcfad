"""``install.sh`` on a machine with only BusyBox. ``tests/platforms`` tries it with real archives."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

from tests.system.case import SystemTestCase

_SCRIPT = Path(__file__).parents[2] / "etc/standalone/install.sh"


class InstallScriptTests(SystemTestCase):
    def test_nothing_is_downloaded_with_a_wget_that_may_accept_any_certificate(self):
        directory = self.testbed.directory
        for name in ("uname", "id", "mkdir", "mktemp", "rm", "rmdir", "grep"):
            (directory / name).symlink_to(shutil.which(name))
        # BusyBox answers --version with its usage.
        (directory / "wget").write_text(f'#!/bin/sh\necho "$@" >>{directory}/calls\necho BusyBox >&2\nexit 1\n')
        (directory / "wget").chmod(0o755)
        command = ["/bin/sh", _SCRIPT, "https://localhost:1", directory / "prefix"]
        done = subprocess.run(command, env={"PATH": str(directory)}, capture_output=True, text=True, check=False)
        self.assertEqual((done.returncode, (directory / "calls").read_text()), (1, "--version\n"))
        self.assertIn("needs curl or GNU wget", done.stderr)
