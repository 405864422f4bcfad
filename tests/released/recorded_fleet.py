"""Runs a copy of a fleet that a release has recorded."""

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
from pico.config.connect import Connect
from pico.config.fleet import DatabaseSettings
from pico.config.listener import ListenerConfig
from pico.node.server.node import make_server
from tests.log_events import keep_log_events
from tests.released.samples import SAMPLES, ObservedFleet
from tests.unit.node.fleet.memory_fleet import Fleet
from tests.unit.node.server.network import UPSTREAM, Network, Service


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
