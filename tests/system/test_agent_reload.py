"""``pico reload --agent`` with a real node and agent."""

from __future__ import annotations

import asyncio
import random
import sys

from tests.system.case import SystemTestCase, pico
from tests.system.crowd import Crowd
from tests.system.processes import PICO, eventually, free_port
from tests.system.services import HTTPService

#: Access rules, and the status that a client of this machine gets without credentials.
_RULES = {
    "[{allow: everyone}]": 200,
    "[{allow: 127.0.0.0/8}]": 200,
    "[{allow: 10.0.0.0/8}]": 403,
    "[{deny: everyone}]": 403,
    "[{password: otter}]": 401,
}

#: Files that must change nothing.
_REFUSED = ("", "listeners: []", "listeners: [{endpoint_id: e", "listeners: [{endpoint_id: e, addr: 1}]")


class ReloadTests(SystemTestCase):
    def start(self, text):
        self.node = self.testbed.node()
        self.file = self.testbed.directory / "agent.yaml"
        self.file.write_text(text)
        url = f"--connect.url=http://127.0.0.1:{self.node.upstream}"
        self.agent = self.testbed.start("agent", [*PICO, "agent", "start", "-c", str(self.file), url])
        self.node.wait_for_tunnels("e")

    def reload(self, text):
        self.file.write_text(text)
        return pico("reload", "--agent", str(self.agent.pid))

    def test_no_sequence_of_reloads_leaves_weaker_rules_than_the_last_valid_file(self):
        port = self.testbed.run(HTTPService("e")).port
        rng, expected = random.Random(1), 401
        self.start(f"listeners: [{{endpoint_id: e, addr: {port}, access: [{{password: otter}}]}}]")
        for _ in range(16):
            if rng.random() < 0.3:
                done = self.reload(rng.choice(_REFUSED))
                self.assertEqual((done.returncode, "nothing has changed" in done.stderr), (1, True))
            else:
                rules, expected = rng.choice(list(_RULES.items()))
                done = self.reload(f"listeners: [{{endpoint_id: e, addr: {port}, access: {rules}}}]")
                self.assertEqual((done.returncode, done.stderr), (0, ""))
            self.assertEqual(self.node.fetch(endpoint="e", host="e.localhost").status, expected)

    def test_changes_of_a_listener_lose_no_request(self):
        http, websocket = free_port(), free_port()
        command = [sys.executable, "-m", "tests.system.lean_service", "service", str(http), str(websocket)]
        self.testbed.start("service", command).wait_for_log("listening on")
        text = f"listeners: [{{endpoint_id: e, addr: {http}, %s}}, {{endpoint_id: e-ws, addr: {websocket}}}]"
        self.start(text % "access: [{allow: 127.0.0.0/8}]")
        self.node.wait_for_tunnels("e-ws")
        crowd = Crowd(self.node.proxy, rate=50)

        async def plan():
            for setting in ("access: [{allow: 127.0.0.0/8}], timeout: 8s", "access: [{allow: 127.0.0.1}]"):
                await crowd.until(50)
                done = await asyncio.to_thread(self.reload, text % setting)
                self.assertEqual(done.stdout, "configuration reloaded; changed: e\n")
            await crowd.until(50)

        asyncio.run(crowd.run(plan, 0))
        self.assertEqual(crowd.wrong, [])
        self.assertEqual(self.agent.log.count("e-ws: connected to"), 1)

    def test_protected_listener_cannot_return_without_rules(self):
        self.start("listeners: [{endpoint_id: e, addr: 1, access: [{password: otter}]}]")
        self.assertEqual(self.reload("listeners: [{endpoint_id: f, addr: 1}]").returncode, 0)
        self.assertIn("its access rules are gone", self.reload("listeners: [{endpoint_id: e, addr: 1}]").stderr)

    def test_added_and_removed_listeners_and_other_settings_are_reported(self):
        self.start("listeners: [{endpoint_id: e, addr: 1}]")
        done = self.reload("connections: 2\nlisteners: [{endpoint_id: f, addr: 1}]")
        report = "configuration reloaded; added: f; removed: e; restart the agent to apply changes of connections\n"
        self.assertEqual(done.stdout, report)
        eventually(lambda: (self.node.tunnels("e"), self.node.tunnels("f")) == (0, 1), "the endpoints to change")
        self.assertIn("add --agent", pico("reload", str(self.agent.pid)).stderr)
        self.agent.terminate()
        self.assertEqual(self.agent.wait(), 0)
