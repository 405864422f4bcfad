from __future__ import annotations

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from dev.generate.files import ROOT, differing_files, generated_files


class GeneratedFilesTests(SynchronousTestCase):
    def test_generated_files_are_up_to_date(self) -> None:
        self.assertEqual([str(path) for path in differing_files()], [], "run make generate")

    def test_folder_of_dashboards_holds_no_others(self) -> None:
        folder = Path("etc/grafana/dashboards")
        there = {path.relative_to(ROOT) for path in (ROOT / folder).iterdir()}
        self.assertEqual(there, {path for path in generated_files() if path.parent == folder})
