"""Updates of the standalone program for Linux, from the earliest release that can update itself."""

from __future__ import annotations

import subprocess

from tests.platforms.case import FILES, STANDALONE, PlatformTestCase
from tests.platforms.releases import LINUX, Operator, for_linux
from tests.system.processes import eventually

RELEASED, RELEASED_VERSION = FILES / "ebf4ce0d/standalone", "0.3.0"

#: Code that makes a release connect to its nodes, but fail each request. It cannot change compiled modules.
_BREAKS = {
    "90.0.0": "sys.addaudithook(lambda event, given: event == 'socket.connect' and given[1][1] == {port} and 1 / 0)",
    "91.0.0": (
        "from pico.net.transport import DirectClient as client; write = client.write\n"
        "client.write = lambda self, data: 1 / 0 if self.getPeer().port == {port} else write(self, data)"
    ),
}


class ReleasedProgramTests(PlatformTestCase):
    def setUp(self):
        super().setUp()
        self.operator = Operator(self, {LINUX: (STANDALONE / LINUX).read_bytes()})
        subprocess.run(["tar", "-xf", RELEASED / LINUX, "-C", self.testbed.directory], check=True)
        invitation = self.fleet("invite", "device", "--endpoint=*")["invitation"]
        command = [str(self.testbed.directory / "pico/pico"), "agent", "http", "web", str(self.service.port)]
        environment = {"STATE_DIRECTORY": str(self.testbed.directory / "agent"), "PICO_CONNECT__INVITATION": invitation}
        command.append(f"--update-key={self.operator.key}")
        self.agent = self.testbed.start("agent", command, environment=environment)
        self.assert_echoes("web")

    def test_it_is_updated_to_this_version_and_back_without_a_failed_request(self):
        with self.operator.losing_no_request("web"):
            self.operator.update("device", "90.0.0", for_linux("90.0.0"))
            self.operator.go_back("device", "90.0.0", RELEASED_VERSION)

    def test_release_that_fails_its_requests_stops_the_rollout_and_can_be_undone(self):
        def stopped():
            self.node.fetch(endpoint="web")
            return (rollout := self.operator.rollout(version))["state"] == "stopped" and rollout

        for version, code in _BREAKS.items():
            files = for_linux(version, f"import sys\n{code.format(port=self.service.port)}")
            self.operator.begin(version, files, "device", "--settle=10s")
            rollout = eventually(stopped, "the rollout to stop", timeout=240, interval=1)
            self.assertIn("the service web has been failing since the update", rollout["reason"])
            self.operator.go_back("device", version, RELEASED_VERSION)
            self.assert_echoes("web")
        self.assertIn("Traceback", self.agent.new_errors())
