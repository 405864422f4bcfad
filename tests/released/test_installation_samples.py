"""Opens the recorded installation of a line with the current code. A system test opens the recorded gateway."""

from __future__ import annotations

import json
import os
import random
from collections.abc import Iterator
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.assembly import make_agent
from pico.agent.managed.owner import OWNER_STATUS_FILE, PROGRESS_FILE, OwnerLink, read_settings
from pico.agent.options import Runtime
from pico.config.agent import AgentConfig
from pico.config.auth import ClientAuth
from pico.config.connect import Connect
from pico.config.proxy import Proxy
from pico.installer.fleets import FleetInstallation, status_lines
from tests.released.recorded_fleet import RecordedFleet, open_samples
from tests.released.samples import PERMANENT_TARGET, TIMED_TARGET, client_token
from tests.unit.cli.invoking import invoke
from tests.unit.node.fleet.memory_fleet import json_of
from tests.unit.node.server.network import UPSTREAM, Service
from tests.unit.node.tokens.signed_tokens import SECRET


class InstallationSampleTests(SynchronousTestCase):
    def installations(self) -> Iterator[tuple[RecordedFleet, FleetInstallation]]:
        proxy = Proxy(auth=ClientAuth(hmac_secret_key=SECRET, required=False), wait_for_upstream=0)
        for fleet in open_samples(self, "installation", proxy=proxy):
            home = fleet.directory / "home"
            self.patch(os, "environ", {**os.environ, "HOME": str(home)})
            (folder,) = (home / ".local/lib/pico-fleets").iterdir()
            yield fleet, FleetInstallation(folder.name, is_system=False)

    def status_of_timed_service(self, fleet: RecordedFleet, installation: FleetInstallation) -> int:
        """Start the agent after a reboot that took a minute, and send a request to the service at the timed target."""
        fleet.advance(60)
        identity, host = installation.state / "identity.json", fleet.host("plant")
        identity.chmod(0o600)
        host.listenTCP(int(TIMED_TARGET.rpartition(":")[2]), Service())
        targets = read_settings(installation.folder)[1].targets
        config = AgentConfig(connect=Connect(url=(f"http://a:{UPSTREAM}",), identity=str(identity)), targets=targets)
        agent = make_agent(config, Runtime(host, host, rng=random.Random(1)))
        parts = (agent.managed, agent.check_in, host, fleet.time_of_day)
        OwnerLink(installation.folder, installation.state, *parts, on_removed=self.fail)
        agent.startService()
        fleet.advance(3)
        return fleet.get("/", f"Authorization: Bearer {client_token('visitor')}", endpoint="web", node="a").status

    def test_installation_keeps_its_fleet_and_its_limits(self):
        for _, installation in self.installations():
            identity = json.loads((installation.state / "identity.json").read_text())
            self.assertEqual(installation.record().database, identity["database"])
            self.assertEqual(read_settings(installation.folder)[1].targets, (PERMANENT_TARGET,))

    def test_status_is_shown(self):
        for _, installation in self.installations():
            (installation.state / OWNER_STATUS_FILE).touch()
            _, permanent, timed, service = status_lines(installation.status())
            self.assertEqual(permanent, f"allowed: {PERMANENT_TARGET}")
            self.assertRegex(timed, f"^allowed until .*: {TIMED_TARGET}$")
            self.assertRegex(service, f"^open: web .* http://{TIMED_TARGET}")

    def test_timed_target_still_applies_and_causes_no_event_twice(self):
        for fleet, installation in self.installations():
            self.assertEqual(self.status_of_timed_service(fleet, installation), 200)
            before, now = (
                [each["id"] for each in events if each["type"].startswith("target.")]
                for events in (fleet.observed.records["events"], json_of(fleet.api("GET", "/fleet/events"))["events"])
            )
            self.assertEqual((len(before), now), (3, before))

    def test_timed_target_depends_on_the_stored_progress(self):
        for fleet, installation in self.installations():
            (installation.state / PROGRESS_FILE).unlink()
            self.assertEqual(self.status_of_timed_service(fleet, installation), 502)

    def test_key_that_the_node_refuses_signs_no_token(self):
        for fleet, _ in self.installations():
            key = Path(fleet.directory, "node/token.key")
            done = invoke("token", "issue", f"--key={key}", "--endpoint=web", "--right=connect")
            self.assertIn("it has other keys in proxy.auth", done.stderr)
