"""Two sites of one customer: what the fleet's commands ask on a terminal, and ``pico fleet replicas``."""

from __future__ import annotations

import contextlib
import json
import os
import select
import subprocess

from tests.system.case import pico
from tests.system.fleets import SystemFleetTestCase
from tests.system.processes import DEADLINE, PICO, clean_environment, eventually, free_port

SITES = ("hq", "plant")


class SharedNameTests(SystemFleetTestCase):
    def setUp(self):
        super().setUp()
        self.start_nodes(f"sqlite://{self.testbed.directory / 'fleet.db'}", count=1)
        self.address = f"tcp://127.0.0.1:{free_port()}"

    def start_sites(self):
        for name in SITES:
            identity = f"--connect.identity={self.testbed.directory}/{name}.json"
            self.assertEqual(pico("join", self.invite(f"acme/{name}", "--label=site=yes"), identity).returncode, 0)
            self.testbed.start(name, [*PICO, "agent", "managed", "--target=127.0.0.1", identity])
        for name in SITES:
            eventually(lambda name=name: self.show(name)["targets"], "the agent's report")

    def show(self, name):
        return json.loads(self.output("fleet", "show", f"acme/{name}", "-o", "json"))

    def services_of(self, name):
        return {each["endpoint"] for each in self.show(name)["services"]}

    def sharing(self):
        """Return the names of the agents that share a name without a mark."""
        listed = json.loads(self.output("fleet", "list", "--state=shared", "-o", "json"))
        return [each["name"] for each in listed["agents"]]

    def on_terminal(self, *words, answers=(), status=0):
        """Run ``pico fleet`` on a terminal at which the answers are typed ahead, and return what the terminal shows."""
        keyboard, terminal = os.openpty()
        self.addCleanup(os.close, keyboard)
        command = [*PICO, "fleet", *words, f"--server.url=http://127.0.0.1:{self.nodes['a'].admin}"]
        process = subprocess.Popen(command, stdin=terminal, stdout=terminal, stderr=terminal, env=clean_environment({}))
        self.addCleanup(process.kill)
        os.close(terminal)
        # A further question gets the end of input.
        os.write(keyboard, "".join(f"{each}\n" for each in answers).encode() + b"\x04")
        shown = b""
        with contextlib.suppress(OSError):  # On Linux, the command has closed the terminal.
            while select.select([keyboard], [], [], DEADLINE)[0] and (data := os.read(keyboard, 4096)):
                shown += data
        self.assertEqual(process.wait(DEADLINE), status, shown)
        return shown.decode()

    def test_terminal_asks_about_a_second_service_of_the_same_name(self):
        self.start_sites()
        self.on_terminal("expose", "acme/hq", "router", self.address)
        second = ("expose", "acme/plant", "router", self.address)

        shown = self.on_terminal(*second, answers=["cancel"], status=1)
        self.assertIn("acme/hq has a service router too", shown)
        self.assertEqual(self.services_of("plant"), set())

        shown = self.on_terminal(*second, answers=[""])
        self.assertNotIn("still open", shown)
        self.assertEqual(self.services_of("plant"), {"plant-router"})

        self.on_terminal(*second, answers=["replica"])
        self.assertEqual(self.services_of("plant"), {"plant-router", "router"})
        self.assertEqual(self.sharing(), [])

        self.on_terminal("expose", "--label=site", "db", self.address, answers=["y", "rename"])
        self.assertEqual(self.services_of("hq"), {"router", "hq-db"})

    def test_shared_name_is_a_warning_until_it_is_marked(self):
        self.start_sites()
        shown = self.on_terminal("expose", "--label=site", "api", self.address, "--yes")
        self.assertIn("requests alternate between them", shown)
        self.assertEqual(self.sharing(), ["hq", "plant"])
        self.assertIn("\n\nRequests to api alternate", self.output("fleet", "show", "acme/hq"))
        self.assertEqual(self.command("fleet", "expose", "acme/hq", "api", self.address, "--strict").returncode, 1)

        self.assertEqual(self.output("fleet", "replicas", "acme/api"), "acme/api is marked as replicas at hq, plant\n")
        self.assertEqual(self.sharing(), [])
        self.assertEqual(self.command("fleet", "replicas", "acme/api", "--tenant=globex").returncode, 2)
        self.output("fleet", "replicas", "api", "--tenant=acme", "--unmark")
        self.assertEqual(self.sharing(), ["hq", "plant"])

        shown = self.on_terminal("expose", "acme/hq", "api", self.address, answers=["rename"])
        self.assertIn("api is still open at acme/hq", shown)

    def test_terminal_asks_about_the_tenant_and_the_services_of_an_invitation(self):
        terms = ("--endpoint=router", f"--expose=router={self.address}")
        self.on_terminal("invite", "acme/hq", *terms)

        self.on_terminal("invite", "Acme/plant", *terms, answers=["cancel"], status=1)
        shown = self.on_terminal("invite", "Acme/plant", *terms, answers=["existing", "rename"])
        self.assertIn("the tenant acme exists", shown)
        self.assertRegex(shown, r"may serve the endpoints \S+-router of the tenant acme")

        shown = self.on_terminal("invite", "acme/shop", *terms, answers=["replica"])
        self.assertIn("may serve the endpoints router of the tenant acme", shown)
        shown = self.on_terminal("invite", "Acme/shop", *terms, answers=["new"])
        self.assertIn("of the tenant Acme", shown)

        listed = json.loads(self.output("fleet", "invitations", "-o", "json"))["invitations"]
        self.assertEqual(len(listed), 4)
