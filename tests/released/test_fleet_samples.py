"""Opens the recorded fleet of every version with the current code, at the time of its recording."""

from __future__ import annotations

import json
import random
import shutil
from collections.abc import Iterator
from pathlib import Path

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.assembly import make_agent
from pico.agent.options import Runtime
from pico.config.agent import AgentConfig
from pico.config.auth import ClientAuth
from pico.config.connect import Connect
from pico.config.fleet import DEFAULT_FILE, DatabaseSettings
from pico.config.listener import ListenerConfig
from pico.config.proxy import Proxy
from pico.node.fleet.history.usage import INTERVAL
from pico.node.server.node import make_server
from tests.log_events import keep_log_events
from tests.released.samples import SAMPLES, ObservedFleet, client_token
from tests.unit.node.fleet.support import Device, Fleet, json_of
from tests.unit.node.server.support import UPSTREAM, Network, Service
from tests.unit.node.tokens.support import SECRET

#: The fields that describe an agent's connection, which has ended with the recording.
_CURRENT = {"state", "since", "address", "connected_endpoints", "services", "nodes", "rtt", "machines"}


class RecordedFleet(Fleet):
    """A copy of a recorded fleet, whose node "a" runs on an in-memory network."""

    def __init__(self, sample: Path, folder: Path, **settings: object) -> None:
        Network.__init__(self)
        self.directory = shutil.copytree(sample, folder)
        self.observed = msgspec.json.decode((folder / "observed.json").read_bytes(), type=ObservedFleet)
        config = self.configure("a", "a", database=DatabaseSettings(), state_dir=str(folder / "node"), **settings)
        host = self.host("a")
        node = make_server(config, host, clock=host, rng=random.Random(1), wall_time=self.time_of_day)
        node.privilegedStartService()
        node.startService()

    def token_of(self, name: str) -> str:
        return json.loads((self.directory / f"{name}.json").read_text())["token"]

    def renews(self, name: str) -> bool:
        """Start an agent that has lost its token, and return whether it gets a new one."""
        path = self.directory / f"{name}.json"
        path.write_text(json.dumps({**json.loads(path.read_text()), "token": ""}))
        self.start_member(name, 4000, listeners=(ListenerConfig(endpoint_id=name, addr="4000"),))
        return bool(json.loads(path.read_text()).get("token"))

    def start_member(self, name: str, service_port: int, **settings: object) -> None:
        """Start an agent with a recorded identity, and a service beside it."""
        path, host = self.directory / f"{name}.json", self.host(name)
        path.chmod(0o600)
        host.listenTCP(service_port, Service())
        config = AgentConfig(connect=Connect(url=(f"http://a:{UPSTREAM}",), identity=str(path)), **settings)
        make_agent(config, Runtime(host, host, rng=random.Random(1))).startService()
        self.advance(3)

    def time_of_day(self) -> float:
        return self.observed.time + self.clock.seconds()


def open_samples(test: SynchronousTestCase, name: str, **settings: object) -> Iterator[RecordedFleet]:
    keep_log_events(test)
    samples = sorted(SAMPLES.glob(f"*/{name}"))
    test.assertTrue(samples)
    for sample in samples:
        yield RecordedFleet(sample, Path(test.mktemp()).absolute(), **settings)


class FleetSampleTests(SynchronousTestCase):
    def fleets(self) -> Iterator[RecordedFleet]:
        return open_samples(self, "fleet")

    def test_all_records_are_listed_as_before(self):
        for fleet in self.fleets():
            for name in ("invitations", "agents", "events"):
                before, now = fleet.observed.records[name], json_of(fleet.api("GET", f"/fleet/{name}"))[name]
                self.assertTrue(before, name)
                for old, new in zip(before, now[: len(before)], strict=True):
                    lasting = old.keys() - _CURRENT
                    self.assertEqual({key: new[key] for key in lasting}, {key: old[key] for key in lasting})

    def test_usage_from_an_outage_is_added_to_the_stored_usage(self):
        for fleet in self.fleets():
            fleet.advance(2 * INTERVAL)
            (before,), now = fleet.observed.records["usage"], json_of(fleet.api("GET", "/fleet/usage"))["usage"]
            self.assertEqual(now, [{**before, "requests": 2, "bytes_out": 2 * before["bytes_out"]}])

    def test_stored_tokens_are_accepted_or_refused_as_before(self):
        for fleet in self.fleets():
            self.assertEqual(fleet.tunnel(fleet.token_of("kept"), "kept").status, 101)
            self.assertEqual(fleet.tunnel(fleet.token_of("removed"), "removed").status, 401)
            self.assertEqual(fleet.tunnel(fleet.observed.former_token, "lost").status, 401)

    def test_only_the_member_can_renew_its_token(self):
        for fleet in self.fleets():
            self.assertEqual((fleet.renews("kept"), fleet.renews("removed")), (True, False))

    def test_open_invitation_admits_one_agent(self):
        for fleet in self.fleets():
            fleet.advance(2)
            self.assertEqual([fleet.join(Device(fleet.observed.invitation)).status for _ in range(2)], [200, 403])


class ManagedSampleTests(SynchronousTestCase):
    def fleets(self) -> Iterator[RecordedFleet]:
        proxy = Proxy(auth=ClientAuth(hmac_secret_key=SECRET, required=False), wait_for_upstream=0)
        return open_samples(self, "managed", proxy=proxy)

    def test_services_are_listed_as_before(self):
        for fleet in self.fleets():
            (before,) = fleet.observed.records["agents/plant/services"]
            (now,) = json_of(fleet.api("GET", "/fleet/agents/plant/services"))["services"]
            self.assertEqual({key: now[key] for key in before}, {**before, "state": now["state"]})

    def test_connection_from_an_outage_is_added_to_the_stored_one(self):
        for fleet in self.fleets():
            fleet.advance(2 * INTERVAL)
            (before,) = fleet.observed.records["connections"]
            late, early = json_of(fleet.api("GET", "/fleet/connections"))["connections"]
            self.assertEqual({key: early[key] for key in before}, before)
            self.assertEqual((late["subject"], late["agent"], late["requests"]), ("late", "plant", 1))

    def test_agent_serves_its_stored_service_privately_without_the_database(self):
        for fleet in self.fleets():
            (service,) = fleet.observed.records["agents/plant/services"]
            (fleet.directory / "node" / DEFAULT_FILE).write_bytes(b"damaged" * 1000)
            fleet.start_member("plant", int(service["address"].rpartition(":")[2]), targets=("127.0.0.1",))
            with_token = fleet.get("/", f"Authorization: Bearer {client_token('visitor')}", endpoint="web", node="a")
            self.assertEqual((with_token.status, fleet.get(endpoint="web", node="a").status), (200, 502))
