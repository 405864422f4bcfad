"""The part of the Windows service that restarts the agent, with a real program in the agent's place."""

from __future__ import annotations

import sys
from pathlib import Path

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from pico.installer.windows_host import LOG_FILE, MAX_LOG_BYTES, PLAN_FILE, READY, Host, HostPlan

#: Ends with the status in the argument for this attempt. It reports that it has started if the argument begins with +.
_AGENT = f"""
import os, sys
with open("attempts", "a") as attempts:
    step = sys.argv[1 + attempts.tell()]
    attempts.write(".")
os.write(1, {READY!r} if step[0] == "+" else b"cannot start\\n")
if step == "+wait":
    sys.exit(len(sys.stdin.read()))
sys.exit(int(step))
"""


class HostTests(SynchronousTestCase):
    def make_host(self, steps, *, restarts=True):
        self.directory = Path(self.mktemp()).absolute()
        self.directory.mkdir()
        (self.directory / PLAN_FILE).write_bytes(msgspec.json.encode(HostPlan(steps, "", {}, restarts)))
        return Host(
            self.directory, [sys.executable, "-I", "-S", "-c", _AGENT], lambda agent: agent.kill, restart_delay=0
        )

    def test_agent_is_restarted_unless_that_cannot_help(self):
        for steps, must_start, restarts, expected in [
            (["+1", "1", "+0"], True, True, (0, 3, 1)),
            (["1", "+0"], True, True, (1, 1, 0)),
            (["1", "+0"], False, True, (0, 2, 1)),
            (["2", "+0"], False, True, (2, 1, 1)),
            (["+1", "+0"], False, False, (1, 1, 1)),
        ]:
            reports = []
            status = self.make_host(steps, restarts=restarts).run(
                lambda reports=reports: reports.append(1), must_start=must_start
            )
            self.assertEqual((status, len((self.directory / "attempts").read_text()), len(reports)), expected, steps)

    def test_stop_closes_the_input_of_the_agent(self):
        host = self.make_host(["+wait"])
        self.assertEqual(host.run(host.stop, must_start=True), 0)

    def test_full_log_is_renamed(self):
        host = self.make_host(["1", "0"])
        with (self.directory / LOG_FILE).open("wb") as log:
            log.truncate(MAX_LOG_BYTES)
        host.run(lambda: None, must_start=False)
        self.assertTrue((self.directory / f"{LOG_FILE}.1").read_bytes().endswith(b"cannot start\n"))
        self.assertEqual(
            (self.directory / LOG_FILE).read_text(),
            "pico: the agent has ended with status 1, and is restarted\ncannot start\n",
        )
