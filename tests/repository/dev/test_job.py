from __future__ import annotations

import contextlib
import io
import os
import select
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from dev.job import main, run


class JobTests(SynchronousTestCase):
    def test_passed_job_is_recorded(self) -> None:
        results = Path(self.mktemp())
        with contextlib.redirect_stdout(io.StringIO()) as output:
            self.assertEqual(main("job", ["true"], {"CI_RESULTS": str(results)}), 0)
        self.assertRegex(output.getvalue(), r"\A== job\n== job passed: \d+ s, +\d+ s of CPU time\n\Z")
        self.assertRegex(results.read_text(), r"\A +\d+ s, +\d+ s of CPU time: job passed\n\Z")

    def test_failed_job_is_recorded_with_its_status(self) -> None:
        with contextlib.redirect_stdout(io.StringIO()) as output:
            self.assertEqual(main("job", ["sh", "-c", "exit 3"], {}), 1)
        self.assertIn("== job FAILED, status 3: ", output.getvalue())

    def test_time_limit_is_configurable(self) -> None:
        with contextlib.redirect_stdout(io.StringIO()) as output:
            self.assertEqual(main("job", ["sleep", "60"], {"CI_LIMIT": "0.01"}), 1)
        self.assertIn("== job FAILED, did not finish in 0.01 s: ", output.getvalue())

    def test_job_over_its_time_limit_is_ended_with_its_children(self) -> None:
        path = self.mktemp()
        os.mkfifo(path)
        reading = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        self.addCleanup(os.close, reading)
        self.assertEqual(run(["sh", "-c", f"exec 3>{path}; sleep 60 & wait"], 0.1), "did not finish in 0.1 s")
        # End of file can be read once all writers have exited.
        self.assertEqual(select.select([reading], [], [], 10)[0], [reading])
