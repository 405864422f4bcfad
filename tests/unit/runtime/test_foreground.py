from __future__ import annotations

import io
import subprocess
import sys
import time

from twisted.internet.epollreactor import EPollReactor
from twisted.trial.unittest import SynchronousTestCase

from pico.runtime.foreground import use_monotonic_time
from tests.unit.cli.invoking import invoke

#: Runs the command, and interrupts it as soon as it imports click.
INTERRUPTED_IMPORT = """
import sys
class Finder:
    def find_spec(self, name, path, target=None):
        if name == "click":
            raise KeyboardInterrupt
sys.meta_path.insert(0, Finder())
from pico.__main__ import main
main()
"""


class InterruptedInput(io.BytesIO):
    def read(self, size: int | None = -1) -> bytes:
        raise KeyboardInterrupt


class InterruptTests(SynchronousTestCase):
    def test_ctrl_c_ends_a_command_silently(self) -> None:
        self.patch(sys, "stdin", io.TextIOWrapper(InterruptedInput()))
        result = invoke("token", "inspect", "-")
        self.assertEqual((result.status, result.stdout, result.stderr), (130, "", ""))

    def test_ctrl_c_ends_a_command_silently_while_it_is_imported(self) -> None:
        done = subprocess.run([sys.executable, "-c", INTERRUPTED_IMPORT], capture_output=True, check=False)
        self.assertEqual((done.returncode, done.stdout, done.stderr), (130, b"", b""))


class ReactorTests(SynchronousTestCase):
    def test_timers_do_not_follow_the_time_of_day(self) -> None:
        reactor = EPollReactor()
        self.addCleanup(reactor._poller.close)  # noqa: SLF001 - no other way to close it
        use_monotonic_time(reactor)
        before = time.monotonic()
        call = reactor.callLater(100, list)
        self.assertTrue(before + 100 <= call.getTime() <= time.monotonic() + 100)
        timeout = reactor.timeout()
        assert timeout is not None
        self.assertTrue(0 < timeout <= 100)
