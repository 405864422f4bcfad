"""Tests for :mod:`pico.runtime.former_parent`, with a shell as the parent and a small program as its process."""

from __future__ import annotations

import os
import subprocess
import sys
from unittest import mock

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.errors import PicoError
from pico.node.parent.messages import AFTER_0_4
from pico.runtime.former_parent import FormerParent, would_crash
from tests.log_events import keep_log_events

#: Answers each line with the signals that have arrived since the previous line.
_PREVIOUS_PROCESS = """
import signal, sys
signal.alarm(180)
numbers = (signal.SIGUSR2, signal.SIGTERM)
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
while sys.stdin.readline() == "signals\\n":
    received = iter(lambda: signal.sigtimedwait(numbers, 0), None)
    print(*(signal.Signals(each.si_signo).name for each in received), flush=True)
"""

#: Runs its arguments, prints their exit status, and stays until its input is closed.
_PARENT = '"$@"; echo "status $?"; read line'


class WouldCrashTests(SynchronousTestCase):
    def test_only_an_old_parent_whose_python_lacks_the_function_would_crash(self) -> None:
        rows = ((False, {}, True), (False, {AFTER_0_4: "1"}, False), (True, {}, False))
        for has_function, environment, expected in rows:
            with mock.patch.dict(vars(os), memfd_create=None):
                if not has_function:
                    del os.memfd_create
                self.assertEqual(would_crash(environment), expected, (has_function, environment))


class FormerParentTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.parent = subprocess.Popen(
            ["sh", "-c", _PARENT, "sh", sys.executable, "-c", _PREVIOUS_PROCESS],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
        )
        self.addCleanup(self.parent.communicate)
        self.assertEqual(self.ask("signals"), "")

    def ask(self, line: str) -> str:
        print(line, file=self.parent.stdin, flush=True)
        return self.parent.stdout.readline().strip()

    def retire(self) -> Deferred[None]:
        return Deferred.fromCoroutine(FormerParent(self.parent.pid, self.clock).retire_previous_process())

    def test_wait_ends_as_soon_as_the_previous_process_has_ended(self) -> None:
        retired = self.retire()
        self.clock.advance(1)
        self.assertNoResult(retired)
        self.assertEqual(self.ask("exit"), "status 0")
        self.clock.advance(0.1)
        self.successResultOf(retired)

    def test_previous_process_is_retired_then_stopped_and_then_killed(self) -> None:
        retired = self.retire()
        for seconds, expected in ((0, "SIGUSR2"), (9, ""), (1, "SIGTERM"), (69, "")):
            self.clock.advance(seconds)
            self.assertEqual(self.ask("signals"), expected, self.clock.seconds())
        self.clock.advance(1)
        self.assertEqual(self.parent.stdout.readline(), "status 137\n")
        self.clock.advance(0.1)
        self.successResultOf(retired)

    def test_operator_is_told_to_restart_the_node(self) -> None:
        events = keep_log_events(self)
        self.retire()
        [message] = events.messages("main")
        self.assertRegex(message, "^warn: .* restart the node once")

    def test_upgrade_is_refused_if_the_processes_of_the_parent_cannot_be_listed(self) -> None:
        error = self.assertRaises(PicoError, FormerParent, 0, self.clock)
        self.assertIn("cannot be upgraded; restart it", str(error))
