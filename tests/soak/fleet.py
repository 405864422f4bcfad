"""The fleet of the soak test: its database, the receiver of its events, and devices that come and go."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence

from tests.soak.verdict import wrong_events
from tests.system.case import Testbed
from tests.system.postgres import PostgreSQL
from tests.system.processes import Program, eventually
from tests.system.receiver import JOINED, OFFLINE, ONLINE, REMOVED, SECRET, Receiver

UPDATED = "agent.updated"


class Fleet:
    """Keeps a list of the events that must arrive, and of no others.

    :ivar settings: the sections ``database`` and ``notify`` for each node.
    :ivar releases: the directory for ``fleet.releases``.
    """

    def __init__(self, testbed: Testbed, pico: Sequence[str], command: Callable[..., str]) -> None:
        """:param command: runs ``pico`` with the admin port of a node, and returns its output."""
        self._testbed = testbed
        self._pico = pico
        self._command = command
        self._database, self._receiver = testbed.run(PostgreSQL()), testbed.run(Receiver())
        self._expected: dict[str, list[str]] = {}
        self._device = ""
        self.releases = testbed.directory / "releases"
        self.releases.mkdir()
        self.settings = {
            "database": {"url": self._database.url},
            "notify": [{"url": f"http://127.0.0.1:{self._receiver.server_port}/", "secret": SECRET}],
        }

    def identity_of(self, name: str) -> str:
        """Return the identity file of an agent, which joins if it is not a member yet."""
        path = self._testbed.directory / f"{name}.identity"
        if name not in self._expected:
            invitation = json.loads(self._command("fleet", "invite", name, "--endpoint=*", "--output=json"))
            join = [*self._pico, "join", invitation["invitation"], f"--connect.identity={path}"]
            if self._testbed.start("join", join, forked=False).wait():
                raise AssertionError(f"{name} could not join")
            self._expected[name] = [JOINED]
        return str(path)

    def renew_token(self, name: str, endpoints: Sequence[str]) -> None:
        """Make an agent renew its token over its open tunnels, by taking away a permission that it does not use."""
        path, allowed = self._testbed.directory / f"{name}.identity", [f"--endpoint={each}" for each in endpoints]
        self._command("fleet", "change", name, "--endpoint=*")
        former = json.loads(path.read_text())["token"]
        self._command("fleet", "change", name, *allowed)
        eventually(lambda: json.loads(path.read_text())["token"] != former, f"{name} to renew its token")

    def expect(self, name: str, event: str) -> None:
        self._expected[name].append(event)

    def stop_database(self) -> None:
        self._database.stop()

    def start_database(self) -> None:
        self._database.start()

    def join_and_lose_device(self) -> None:
        self._device = f"device-{len(self._expected)}"
        device = self._start_device()
        eventually(lambda: "online for" in self._command("fleet", "list", self._device), "the device to be listed")
        device.kill()
        self._expected[self._device].append(OFFLINE)

    def bring_back_and_remove_device(self) -> None:
        self.wait_for_events(self._device)
        device = self._start_device()
        self._expected[self._device].append(ONLINE)
        self.wait_for_events(self._device)
        self._command("fleet", "remove", self._device)
        self._expected[self._device].append(REMOVED)
        device.wait_for_log("an operator has removed this agent")
        device.kill()

    def check_events(self) -> list[str]:
        """Wait for the remaining events, print how many there are, and return the problems."""
        for name in self._expected:
            self.wait_for_events(name)
        # An update overlaps with other changes, so its event has no fixed place among theirs.
        events = sorted(self._receiver.events.values(), key=lambda event: event["type"] == UPDATED)
        expected = {name: sorted(types, key=lambda each: each == UPDATED) for name, types in self._expected.items()}
        print(f"{len(events)} events of {len(self._expected)} joined agents")
        return wrong_events(events, expected)

    def wait_for_events(self, name: str) -> None:
        count = len(self._expected[name])
        eventually(lambda: len(self._receiver.types(name)) >= count, f"the events of {name}", timeout=180, interval=0.5)

    def _start_device(self) -> Program:
        command = [*self._pico, "agent", "tcp", "device", "1", f"--connect.identity={self.identity_of(self._device)}"]
        device = self._testbed.start("device", command, forked=False)
        device.wait_for_log("device: connected to")
        return device
