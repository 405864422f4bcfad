"""A complete node in memory, and an agent that joins its fleet."""

from __future__ import annotations

import json
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.assembly import make_agent
from pico.agent.options import Observers, Runtime
from pico.config.agent import AgentConfig
from pico.dialing.identity import read_identity
from pico.node.tokens.keys import sign_token
from pico.runtime.sources import gather
from tests.unit.node.server.network import ADMIN, UPSTREAM, Network, Service, load_node, request_bytes

KEY = "a-secret-that-is-long-and-random-enough"
URL = f"http://node:{UPSTREAM}"


class JoinedAgentTestCase(SynchronousTestCase):
    def setUp(self):
        self.directory = Path(self.mktemp()).absolute()
        self.directory.mkdir()
        self.file = self.directory / "agent" / "identity.json"
        self.net = Network()
        self.node = self.net.start_node(self.node_config())
        self.addCleanup(self.node.stopService)
        self.host = self.net.host("agent")
        self.host.listenTCP(4000, Service())

    def node_config(self):
        auth = f"auth: {{hmac_secret_key: {KEY}}}"
        return load_node(f"state_dir: {self.directory}/node\nupstream: {{{auth}}}\nadmin: {{{auth}}}")

    def send(self, method, path, **body):
        rights = ["expose", "fleet", "ports", "status"]
        token = sign_token({"exp": 2**32, "pico": {"rights": rights, "endpoints": ["*"]}}, KEY)
        content = json.dumps(body).encode() if body else b""
        client = self.net.request(request_bytes(method, path, f"Authorization: Bearer {token}", body=content), ADMIN)
        self.net.advance(0.1)
        if not client.status:  # A change of services waits for the agent.
            self.net.advance(2)
        self.assertIn(client.status, (200, 201), client.received)
        return client.body.decode()

    def call(self, method, path, **body):
        return json.loads(self.send(method, path, **body))

    def invite(self, **terms):
        return self.call("POST", "/fleet/invitations", **{"endpoints": ["e"], "url": URL, **terms})["invitation"]

    def start(self, invitation="", endpoints="e/4000", **settings):
        flags = {"listeners": endpoints, "connect.invitation": invitation, "connect.identity": str(self.file)}
        flags |= {f"connect.{name}": value for name, value in settings.items()}
        config = gather(flags, {}).load(AgentConfig).config
        agent = make_agent(config, Runtime(self.host, self.host), Observers(self.net.events.append, requests=False))
        agent.startService()
        self.net.advance(3)
        return agent

    def stop(self, agent):
        agent.stopService()
        self.net.advance(3)

    @property
    def identity(self):
        return read_identity(str(self.file))

    def events(self, kind):
        return [event for event in self.net.events if isinstance(event, kind)]

    def names(self):
        return [each["name"] for each in self.call("GET", "/fleet/agents")["agents"]]

    def assert_serves(self, endpoint="e"):
        self.assertEqual(self.net.get(endpoint=endpoint).body, b"hello")
