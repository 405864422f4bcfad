"""Tests for :mod:`pico.node.proxy.responses`."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.config.server import ServerConfig
from pico.node.server.node import make_server
from tests.unit.node.server.network import PROXY, Network
from tests.unit.node.tokens.signed_tokens import sign


class OfflineEndpointTests(SynchronousTestCase):
    def test_a_token_of_a_tenant_gets_a_hint_where_to_look(self) -> None:
        net = Network()
        host = net.host("node")
        node = make_server(ServerConfig(protected_mode=False), host, clock=host, wall_time=host.seconds)
        node.privilegedStartService()
        node.startService()
        net.pump()
        for token, hinted in [
            (sign({"pico": {"tenant": "acme"}}), True),
            (sign({"pico": {"endpoints": ["*"]}}), False),
            (b"W10.W10.x", False),
            (b"\xff.\xff.x", False),
            (b"for-the-service", False),
        ]:
            head = b"GET / HTTP/1.1\r\nHost: shop.localhost\r\nAuthorization: Bearer %b\r\n\r\n" % token
            response = net.request(head, PROXY).received
            self.assertIn(b"no agent serves this endpoint", response)
            self.assertEqual(b"pico fleet list" in response, hinted, token)
