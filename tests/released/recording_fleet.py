"""Creates the samples of fleets, by using a real node, PostgreSQL and agents. ``samples.py`` has their layout."""

from __future__ import annotations

import json
import sqlite3
import time
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path

import msgspec

from pico.config.fleet import DEFAULT_FILE
from tests.released.samples import RECEIVER, ObservedFleet, client_token
from tests.system.case import Testbed, pico
from tests.system.http_client import fetch
from tests.system.postgres import PostgreSQL
from tests.system.processes import PICO, Program, eventually
from tests.unit.node.server.network import UPSTREAM
from tests.unit.node.tokens.signed_tokens import SECRET


def record_fleet(testbed: Testbed, folder: Path, service_port: int) -> None:
    tenants = [{"id": "acme", "domains": ["*.acme.test"]}]
    node = _RecordedNode(testbed, folder, notify=[{"url": RECEIVER}], tenants=tenants)
    agents = {}
    for name in ("kept", "removed"):
        identity = f"--connect.identity={folder}/{name}.json"
        output_of("join", _invite(f"acme/{name}", f"--endpoint={name}", "--endpoint=lost"), identity)
        agents[name] = testbed.start(name, [*PICO, "agent", "http", name, str(service_port), identity])
        agents[name].wait_for_log(f"{name}: connected to")
    former_token = json.loads((folder / "kept.json").read_text())["token"]
    output_of("fleet", "change", "acme/kept", "--endpoint=kept")
    eventually(lambda: former_token not in (folder / "kept.json").read_text(), "the agent to renew its token")
    output_of("fleet", "remove", "acme/removed")
    invitation = _invite("acme/late", "--endpoint=late")
    _send_request(endpoint=None, host="kept.acme.test")
    eventually(lambda: listed("usage"), "the usage")

    records = {name: listed(name) for name in ("invitations", "agents", "events", "usage")}
    (folder / "postgresql.sql").write_text(node.database.dump())
    node.copy_and_stop_database()
    _send_request(endpoint=None, host="kept.acme.test")
    node.finish(agents.values(), ObservedFleet(0, records, invitation, former_token))


def record_managed_agent(testbed: Testbed, folder: Path, service_port: int) -> None:
    node = _RecordedNode(testbed, folder, proxy={"auth": {"hmac_secret_key": SECRET, "required": False}})
    identity = f"--connect.identity={folder}/plant.json"
    output_of("join", _invite("plant", "--endpoint=*"), identity)
    agent = testbed.start("plant", [*PICO, "agent", "managed", "--target=127.0.0.1", identity])
    eventually(lambda: listed("agents")[0]["state"] == "online", "the agent to connect")
    output_of("fleet", "expose", "plant", "web", f"http://127.0.0.1:{service_port}")
    _send_request(endpoint="web", headers=[("Authorization", f"Bearer {client_token('early')}")])
    eventually(lambda: listed("connections"), "the record of the request", timeout=90)

    records = {name: listed(name) for name in ("connections", "agents/plant/services")}
    node.copy_and_stop_database()
    _send_request(endpoint="web", headers=[("Authorization", f"Bearer {client_token('late')}")])
    node.finish([agent], ObservedFleet(0, records))


class _RecordedNode:
    """A node on PostgreSQL, whose state directory is part of a sample."""

    def __init__(self, testbed: Testbed, folder: Path, **sections: object) -> None:
        folder.mkdir()
        self.database = testbed.run(PostgreSQL())
        self._folder, self._config = folder, testbed.directory / "node.json"
        settings = {
            "state_dir": str(folder / "node"),
            "upstream": {"auth": {"hmac_secret_key": SECRET}},
            "database": {"url": self.database.url},
            "fleet": {"url": f"http://127.0.0.1:{UPSTREAM}", "offline_after": "1s"},
        }
        self._config.write_text(json.dumps(settings | sections))
        self._program = testbed.start("node", [*PICO, "server", f"--config.path={self._config}"])
        self._program.wait_for_log("ready: ")
        eventually(lambda: pico("database", "status").returncode == 0, "the database")

    def copy_and_stop_database(self) -> None:
        path = self._folder / "node" / DEFAULT_FILE
        output_of("database", "copy", f"--config.path={self._config}", f"--to={path}")
        with closing(sqlite3.connect(path)) as copy:
            copy.execute("VACUUM")
        self.database.stop()

    def finish(self, agents: Iterable[Program], observed: ObservedFleet) -> None:
        """Stop all programs, and save the observations with the current time."""
        for program in (self._program, *agents):
            program.terminate()
            program.wait()
        text = msgspec.json.encode(msgspec.structs.replace(observed, time=time.time()))
        (self._folder / "observed.json").write_bytes(msgspec.json.format(text) + b"\n")


def output_of(*arguments: str) -> str:
    done = pico(*arguments)
    if done.returncode:
        raise AssertionError(f"pico {arguments[0]} failed with status {done.returncode}: {done.stderr}")
    return done.stdout


def _invite(name: str, *flags: str) -> str:
    return json.loads(output_of("fleet", "invite", name, "--label=plan=gold", *flags, "--output=json"))["invitation"]


def listed(path: str) -> list[dict[str, object]]:
    return fetch(8002, f"/fleet/{path}", endpoint=None, host="localhost:8002").json()[path.rpartition("/")[2]]


def _send_request(**request: object) -> None:
    if (status := fetch(8000, **request).status) != 200:
        raise AssertionError(f"expected status 200, but got {status}")
