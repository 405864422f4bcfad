"""The managed agent of the soak test, whose services and version an operator keeps changing."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Sequence

from pico.node.fleet.history.usage import INTERVAL
from tests.signing import Signer
from tests.soak.fleet import UPDATED, Fleet
from tests.soak.verdict import wrong_records
from tests.system.case import Testbed
from tests.system.processes import DEADLINE, eventually
from tests.system.standalone_script import ARCHIVE, INSTALLED, standalone_program
from tests.unit.agent.update.archives import tar
from tests.unit.node.fleet.releases import publish

#: The private endpoint that stays open for the whole test.
PRIVATE = "private"

_NAME = "managed-agent"


class ManagedAgent:
    """Serves :data:`PRIVATE` and one temporary service. It runs this source tree under ever higher version numbers.

    :ivar launcher: the installed program, which starts each version.
    :ivar temporary: the endpoint of the temporary service that is open.
    :ivar closed: the endpoints of the temporary services that have been closed.
    """

    def __init__(
        self, testbed: Testbed, fleet: Fleet, command: Callable[..., str], flags: Sequence[str], port: int
    ) -> None:
        """:param flags: tell the agent how to reach the nodes.
        :param port: the port of the service.
        """
        self._folder, self._fleet, self._command, self._port = testbed.directory, fleet, command, port
        self._updates = 0
        self.closed: list[str] = []
        (script := self._folder / "installed").write_bytes(standalone_program(self._folder, INSTALLED))
        limits = ["--target=127.0.0.1", f"--update-key={Signer(fleet.releases / 'key').public}"]
        agent = ["agent", "managed", *limits, *flags, f"--connect.identity={fleet.identity_of(_NAME)}"]
        self.launcher = testbed.start(_NAME, ["sh", str(script), "-P", "-m", "pico", *agent])
        self._expose(PRIVATE)
        self.temporary = self._expose("temporary-0")

    def expose_and_close_service(self) -> None:
        former, self.temporary = self.temporary, self._expose(f"temporary-{len(self.closed) + 1}")
        self._command("fleet", "unexpose", _NAME, former)
        self._fleet.expect(_NAME, "service.unexposed")
        self._wait_for_services(PRIVATE, self.temporary)
        self.closed.append(former)

    def update(self, meanwhile: Callable[[], None]) -> None:
        """Sign and roll out the next version, and make another change while the agent updates itself."""
        self._updates += 1
        version = f"90.{self._updates}.0"
        archive = tar({"pico/python": standalone_program(self._folder, version)})
        publish(self._fleet.releases, version, {ARCHIVE: archive})
        self._command("fleet", "update", version, _NAME, "--settle=1s")
        meanwhile()
        self._fleet.expect(_NAME, UPDATED)
        self._fleet.wait_for_events(_NAME)
        eventually(lambda: self._read("show", _NAME)["version"] == version, f"version {version}", interval=1)
        self._wait_for_services(PRIVATE, self.temporary)

    def check_records(self, requests: int, websockets: int) -> list[str]:
        """Wait for the records of what clients have sent to :data:`PRIVATE`, and return the problems."""

        def problems() -> list[str]:
            return wrong_records(
                self._read("connections", f"--endpoint={PRIVATE}")["connections"], requests, websockets
            )

        print(f"{requests} private requests and {websockets} private WebSockets must be recorded")
        with contextlib.suppress(AssertionError):
            eventually(lambda: not problems(), "the records", timeout=DEADLINE + INTERVAL, interval=INTERVAL)
        return problems()

    def _expose(self, endpoint: str) -> str:
        self._command("fleet", "expose", _NAME, endpoint, f"http://127.0.0.1:{self._port}")
        self._fleet.expect(_NAME, "service.exposed")
        eventually(lambda: self._services().get(endpoint) == "applied", f"the service {endpoint}", interval=1)
        return endpoint

    def _wait_for_services(self, *endpoints: str) -> None:
        expected = dict.fromkeys(endpoints, "applied")
        eventually(lambda: self._services() == expected, f"the agent to serve only {endpoints}", interval=1)

    def _services(self) -> dict[str, str]:
        return {each["endpoint"]: each["state"] for each in self._read("show", _NAME)["services"]}

    def _read(self, *words: str) -> dict:
        return json.loads(self._command("fleet", *words, "--output=json"))
