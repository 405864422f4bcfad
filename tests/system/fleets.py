"""Shared code for system tests of a fleet: nodes that share a database, and the commands of its operator."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Sequence

from pico.wire.fleet import CHALLENGE_PATH, JOIN_PATH, TOKEN_PATH
from tests.system.case import Node, pico
from tests.system.http_client import Response, fetch
from tests.system.processes import eventually
from tests.system.rolling import RollingTestCase
from tests.unit.node.fleet.memory_fleet import Device
from tests.unit.node.tokens.signed_tokens import SECRET


def post(node: Node, path: str, body: bytes = b"") -> Response:
    """Send a request to a node's port for agents."""
    return fetch(node.upstream, path, "POST", endpoint=None, body=body)


def ask(node: Node, device: Device, *, joins: bool = False) -> Response:
    """Ask a node for a token."""
    challenge = post(node, CHALLENGE_PATH).json()["challenge"]
    return post(node, JOIN_PATH if joins else TOKEN_PATH, device.proof(challenge, joins=joins))


class SystemFleetTestCase(RollingTestCase):
    def start_nodes(self, database: str, count: int = 3, pico: Sequence[str] = ()) -> list[Node]:
        """Start nodes that each have a state directory of their own, and wait until they know each other."""
        self.node_settings.update({"upstream.auth.hmac_secret_key": SECRET, "database.url": database})
        self.node_settings.setdefault("fleet.url", f"http://127.0.0.1:{self.places[0].upstream}")
        for place in self.places[:count]:
            self.node_settings["state_dir"] = self.testbed.directory / place.name
            self.start(place, drain_delay=1, pico=pico)
        for node in self.nodes.values():
            eventually(lambda node=node: node.metrics().get("pico_database_up") == 1, "the database")
        return list(self.nodes.values())

    def command(self, *words: str, node: str = "a") -> subprocess.CompletedProcess[str]:
        """Run a command against a node's admin port, as a user who can read the node's state directory."""
        return pico(*words, f"--server.url=http://127.0.0.1:{self.nodes[node].admin}")

    def output(self, *words: str, node: str = "a") -> str:
        done = self.command(*words, node=node)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def invite(self, *words: str, node: str = "a") -> str:
        return json.loads(self.output("fleet", "invite", *words, "--endpoint=*", "-o", "json", node=node))["invitation"]
