from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.cli.fleet.client import as_csv
from pico.node.fleet.model import Usage


class CSVTests(SynchronousTestCase):
    def test_no_text_becomes_a_formula_whichever_separator_a_spreadsheet_uses(self):
        for name, cell in [("=1+1", "'=1+1"), ("a;=1+1", "a;'=1+1"), ("a; @x;b", "a;' @x;b"), ("a-b", "a-b"), ("", "")]:
            lines = as_csv(Usage, [Usage("2026-12-01", name, "e", 1, 0, 0, 0)]).splitlines()
            self.assertEqual(lines[1], f"2026-12-01,{cell},e,1,0,0,0")
