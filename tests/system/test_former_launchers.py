"""Agents whose installed program is a former release update to this source tree, and go back."""

from __future__ import annotations

import subprocess

from tests.system.processes import ROOT
from tests.system.service_states import NEW, ROWS, ServiceStatesTestCase

COMMITS = {"0.3.0": "ebf4ce0d", "0.4.0": "35d4b511"}


class FormerLauncherTests(ServiceStatesTestCase):
    def source_of(self, version):
        folder = self.directory / "source"
        folder.mkdir()
        archive = subprocess.run(
            ["git", "archive", COMMITS[version], "pico"], cwd=ROOT, capture_output=True, check=True
        )
        subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
        return folder

    def test_0_3_0_updates_and_goes_back_with_a_service_in_each_state(self):
        self.update_and_go_back("0.3.0", self.source_of("0.3.0"))

    def test_0_4_0_updates_and_goes_back_with_a_service_in_each_state(self):
        self.update_and_go_back("0.4.0", self.source_of("0.4.0"))

    def test_release_that_cannot_resolve_names_is_blamed(self):
        rows = [row._replace(is_used=False) for row in ROWS if row.name == "tcp-works"]
        self.start(rows, "0.4.0", self.source_of("0.4.0"), names_of_release=self.directory / "nothing")
        self.call("POST", "/fleet/rollouts", version=NEW, settle=5)
        rollout = self.wait_for_rollout("failed", "updated")
        self.assertEqual(rollout["state"], "stopped")
        self.assertIn("tcp-works has been failing since the update: there is no address", rollout["reason"])
