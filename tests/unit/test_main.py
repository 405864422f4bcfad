"""Tests for :mod:`pico.__main__`."""

from __future__ import annotations

import contextlib
import gc
import io
import sys

from twisted.trial.unittest import SynchronousTestCase

from pico.__main__ import main


class MainTests(SynchronousTestCase):
    def test_command_is_run_with_the_arguments_of_the_process(self) -> None:
        self.addCleanup(gc.set_threshold, *gc.get_threshold())
        self.patch(sys, "argv", ["pico", "version"])
        printed = io.StringIO()
        with contextlib.redirect_stdout(printed), self.assertRaises(SystemExit) as ended:
            main()
        self.assertFalse(ended.exception.code)
        self.assertRegex(printed.getvalue(), r"^pico \d")
