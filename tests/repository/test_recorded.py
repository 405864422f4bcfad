"""Tests for :mod:`tests.recorded`."""

from __future__ import annotations

import io
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.recorded import run


class RecordedTests(SynchronousTestCase):
    def record(self, program: str) -> tuple[int, str, list[Path]]:
        directory, terminal = Path(self.mktemp()), io.BytesIO()
        status = run([sys.executable, "-c", program], 7, "make test SEED=7", directory, terminal)
        return status, terminal.getvalue().decode(), list(directory.iterdir())

    def test_successful_run_leaves_no_file(self) -> None:
        self.assertEqual(self.record("import os; print(os.environ['PYTHONHASHSEED'])"), (0, "7\n", []))

    def test_failed_run_keeps_its_seed_and_output(self) -> None:
        for ending in ("sys.exit(3)", "os.kill(os.getpid(), 9)"):
            status, shown, (log,) = self.record(f"import os, sys; print('a'); print('b', file=sys.stderr); {ending}")
            self.assertEqual((status, log.read_text()), (1, "To repeat this run: make test SEED=7\na\nb\n"))
            self.assertEqual(
                shown, f"a\nb\nThe output is kept in {log.absolute()}\nTo repeat this run: make test SEED=7\n"
            )
