"""A tunnel can open two billion streams. Before they are used up, its agent connects another one."""

from __future__ import annotations

import attrs
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.events import AgentConnected
from pico.config.server import ServerConfig
from pico.net.http.client import FRESH
from pico.node.server.upstream import upstream_settings
from pico.tunnel.session import MIN_STREAM_IDS
from pico.wire.yamux.stream import YamuxLimits
from tests.unit.node.server.network import OK, Network, Service, request_bytes


class UsedUpTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.net = Network()
        self.node = self.net.start_node()
        self.service = Service(b"")

    def post(self) -> tuple[int, bytes]:
        """Send a request that is never repeated, on a stream of its own."""
        self.net.advance(FRESH + 0.1)
        client = self.net.request(request_bytes("POST", "/", "x-pico-endpoint: e", body=b"once"))
        self.net.send(self.service.connections[-1], OK)
        return client.status, client.body

    def test_agent_connects_another_tunnel_and_no_request_fails(self) -> None:
        # The first tunnel can open three more streams than it must keep. Nodes open those with even IDs.
        usual = upstream_settings(ServerConfig())
        few = attrs.evolve(usual.tunnel, limits=YamuxLimits(last_stream_id=2 * (MIN_STREAM_IDS + 4)))
        self.node.agents.configure(attrs.evolve(usual, tunnel=few))
        self.net.agent(self.service)
        self.node.agents.configure(usual)

        slow = self.net.get("/slow")
        self.assertEqual([self.post() for _ in range(10)], [(200, b"hello")] * 10)
        self.assertEqual(self.service.requests, 11)
        self.assertEqual(sum(isinstance(event, AgentConnected) for event in self.net.events), 2)

        # The first tunnel is closed after its last response.
        self.assertEqual(self.node.agents.open_tunnels.count, 2)
        self.net.send(self.service.connections[0], OK)
        self.assertEqual((slow.status, slow.body), (200, b"hello"))
        self.net.advance(2)
        self.assertEqual(self.node.agents.open_tunnels.count, 1)
        self.assertEqual(self.post(), (200, b"hello"))
