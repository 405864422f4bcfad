"""Agents whose installed program is a former release update to this source tree, and go back."""

from __future__ import annotations

import asyncio
import subprocess
import sys

from tests.home import USER_ENVIRONMENT
from tests.system.crowd import RATE, Crowd
from tests.system.http_client import fetch
from tests.system.processes import ROOT, eventually, free_port
from tests.system.service_states import HEADERS, NEW, ROWS, Row, ServiceStatesTestCase

COMMITS = {"0.3.0": "ebf4ce0d", "0.4.0": "35d4b511"}


class FormerLauncherTests(ServiceStatesTestCase):
    def source_of(self, version):
        folder = self.directory / "source"
        folder.mkdir()
        archive = subprocess.run(
            ["git", "archive", COMMITS[version], "pico"],
            cwd=ROOT,
            env=USER_ENVIRONMENT,
            capture_output=True,
            check=True,
        )
        subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
        return folder

    def test_0_3_0_updates_and_goes_back_with_a_service_in_each_state(self):
        self.update_and_go_back("0.3.0", self.source_of("0.3.0"))

    def test_0_4_0_updates_and_goes_back_with_a_service_in_each_state(self):
        self.update_and_go_back("0.4.0", self.source_of("0.4.0"))

    def test_five_busy_services_lose_no_request_when_their_connections_merge_and_part_again(self):
        ports = {"": free_port(), "-ws": free_port()}
        command = [sys.executable, "-m", "tests.system.lean_service", "service", *map(str, ports.values())]
        self.testbed.start("service", command).wait_for_log("listening on")
        busy = [f"busy-{number}" for number in range(5)]
        rows = [Row(name + suffix, f"http://127.0.0.1:{port}") for name in busy for suffix, port in ports.items()]
        rows += [row for row in ROWS if row.name in ("http-works", "own-works")]
        self.start(rows, "0.4.0", self.source_of("0.4.0"))
        crowd = Crowd(self.node.proxy, endpoints=busy, rate=RATE)

        def metrics():
            return fetch(self.node.admin, "/metrics", endpoint=None, headers=list(HEADERS.items())).body.decode()

        def update_and_go_back():
            for path, version, shared in (
                ("", NEW, "shared_connections 1"),
                ("/back", "0.4.0", "shared_connections 0"),
            ):
                self.call("POST", f"/fleet/rollouts{path}", version=NEW, **({} if path else {"settle": 5}))
                self.assert_updated_to(version)
                eventually(lambda shared=shared: shared in metrics(), shared)

        asyncio.run(crowd.run(lambda: asyncio.to_thread(update_and_go_back), 100))
        print(crowd.summary("an update from 0.4.0, and back"))
        self.assertEqual(crowd.wrong, [])

    def test_release_that_cannot_resolve_names_is_blamed(self):
        rows = [row._replace(is_used=False) for row in ROWS if row.name == "tcp-works"]
        self.start(rows, "0.4.0", self.source_of("0.4.0"), names_of_release=self.directory / "nothing")
        self.call("POST", "/fleet/rollouts", version=NEW, settle=5)
        rollout = self.wait_for_rollout("failed", "updated")
        self.assertEqual(rollout["state"], "stopped")
        self.assertIn("tcp-works has been failing since the update: there is no address", rollout["reason"])
