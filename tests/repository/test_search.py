"""Tests for :mod:`tests.seeds` and :mod:`tests.search`."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.seeds import parse_seeds

#: Simulations of which one fails with every fresh seed. Each reading of the clock takes a second.
_EXAMPLE = """\
import itertools
from twisted.trial.unittest import SynchronousTestCase
from tests.search import Search
from tests.seeds import Simulation, seeded

class Tests(SynchronousTestCase):
  @seeded(1, 2)
  def test_good(self, seed):
    self.assertGreaterEqual(seed, 0)

  @seeded(1)
  def test_bad(self, seed):
    self.assertEqual(seed, 1)

def search(seconds):
  search = Search(Simulation.known, itertools.count().__next__)
  search.run(seconds)
  print(search.summary())
"""


class SearchTests(SynchronousTestCase):
    def setUp(self):
        self.directory = Path(self.mktemp()).absolute()
        self.directory.mkdir()
        (self.directory / "example.py").write_text(_EXAMPLE)

    def python(self, *arguments, **variables):
        environment = {**os.environ, "SEEDS": "", "PYTHONPATH": str(Path(__file__).parents[2]), **variables}
        command = [sys.executable, *arguments]
        return subprocess.run(command, cwd=self.directory, env=environment, capture_output=True, text=True).stdout

    def counts(self, output):
        rows = re.findall(r"(?m)^ +(\d+) +(\d+)  example\.Tests\.(\w+)$", output)
        return {name: (int(tried), int(failed)) for tried, failed, name in rows}

    def test_ordinary_run_has_one_test_for_each_fixed_seed(self):
        found = re.findall(r"(test_\w+) \.\.\. +\[OK\]", self.python("-m", "tests.trial", "example"))
        self.assertEqual(found, ["test_bad_with_seed_1", "test_good_with_seed_1", "test_good_with_seed_2"])

    def test_search_continues_after_failures_and_prints_how_to_repeat_them(self):
        output = self.python("-c", "import example; example.search(60)", PYTHONHASHSEED="7")
        counts = self.counts(output)
        self.assertEqual((counts["test_bad"], counts["test_good"][1]), ((3, 3), 0))
        self.assertGreater(counts["test_good"][0], 3)
        seed, test = re.search(r"PYTHONHASHSEED=7 SEEDS=(\d+) make simulation SIMULATIONS=(\S+)", output).groups()
        for each in (output, self.python("-m", "tests.trial", test, SEEDS=seed)):
            self.assertIn(f"FailTest: {seed} != 1", each)

    def test_each_simulation_gets_a_seed_even_if_the_time_is_up(self):
        output = self.python("-c", "import example; example.search(0)")
        self.assertEqual(self.counts(output), {"test_good": (1, 0), "test_bad": (1, 1)})

    def test_seeds_are_numbers_and_ranges(self):
        self.assertEqual(parse_seeds("68,3-5"), [68, 3, 4, 5])
        for text in ("x", "1,", "5-3", "-1"):
            self.assertRaises(ValueError, parse_seeds, text)
