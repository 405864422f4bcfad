"""A node refuses what an agent may not do on a shared connection."""

from __future__ import annotations

import random

from msgspec.structs import replace

from pico.net.turn import Turn
from pico.net.websocket import WebSocketTransport
from pico.tunnel.session import TunnelSession, TunnelSettings
from pico.wire.websocket.connection import ByteStream, Side
from pico.wire.yamux.session import Role
from tests.unit.node.server.network import UPGRADE, UPSTREAM, Client
from tests.unit.node.server.private_case import PROXY
from tests.unit.node.server.shared_case import SharedTestCase
from tests.unit.node.tokens.signed_tokens import sign


class GuardTests(SharedTestCase):
    """Requests that Pico's agent does not send."""

    def setUp(self):
        self.begin()
        self.token = self.net.member("hq", tenant="acme", endpoints=["s0"])[1]

    def request_for(self, endpoint, token, *lines):
        lines = "".join(f"{each}\r\n" for each in (f"Authorization: Bearer {token}", *lines, ""))
        return (UPGRADE % endpoint.encode())[:-2] + lines.encode()

    def share(self, token, endpoint=""):
        return self.net.request(self.request_for(endpoint, token, "x-pico-capabilities: shared"), UPSTREAM, node="a")

    def open_session(self, endpoint=""):
        client = self.share(self.token, endpoint)
        self.assertIn(b"x-pico-capabilities: shared", client.head)
        session = TunnelSession(
            Role.CLIENT,
            clock=self.net.clock,
            turn=Turn(self.net.clock),
            settings=TunnelSettings(keepalive_interval=0),
            on_stream=None,
            on_going_away=list,
            on_closed=repr,
        )
        carrier = WebSocketTransport(session, ByteStream(Side.CLIENT, masks=random.randbytes))
        client.dataReceived = carrier.dataReceived
        carrier.makeConnection(client.transport)
        return session

    def send(self, session, request):
        client = Client()
        session.open_stream().attach(client)
        self.net.send(client, request)
        self.net.advance(0.01)
        return client

    def test_only_a_joined_agent_can_share(self):
        self.assert_refused(self.share(self.plain_token()), 400, "not joined")

    def plain_token(self):
        return sign({"sub": "hq", "pico": {"tenant": "acme", "endpoints": ["*"]}}).decode()

    def test_each_registration_needs_a_token_of_the_same_agent_that_permits_its_endpoint(self):
        other = self.net.member("other", tenant="acme")[1]
        session = self.open_session()
        requests = [("s0", other), ("s0", self.plain_token()), ("s0", "wrong"), ("s1", self.token), ("s0", self.token)]
        statuses = [self.send(session, self.request_for(*each)).status for each in requests]
        self.assertEqual(statuses, [401, 401, 401, 401, 101])

    def test_stream_reaches_neither_the_routes_of_the_fleet_nor_another_shared_connection(self):
        session = self.open_session()
        challenge = self.send(session, b"POST /pico/v1/fleet/challenge HTTP/1.1\r\nHost: h\r\n\r\n")
        nested = self.send(session, self.request_for("", self.token, "x-pico-capabilities: shared"))
        self.assertEqual(challenge.status, 404)
        self.assertNotIn(b"shared", nested.head)

    def test_tunnel_of_an_endpoint_takes_no_registrations(self):
        client = self.send(self.open_session("s0"), self.request_for("s0", self.token))
        self.assertEqual(client.received, b"")
        self.assertTrue(client.lost)

    def test_registration_cannot_change_the_address_of_the_agent(self):
        machine = self.net.machines["a"]
        machine.config = replace(machine.config, proxy=replace(PROXY, trusted_proxies=("0.0.0.0/0",)))
        self.net.restart()
        session = self.open_session()
        self.send(session, self.request_for("s0", self.token, "X-Forwarded-For: 192.0.2.1"))
        [tunnel] = self.tunnels()
        self.assertEqual(tunnel["agent_addr"].partition(":")[0], self.net.host("client").address)

    def test_connections_of_one_agent_are_limited(self):
        self.assertEqual([self.share(self.token).status for _ in range(17)], [101] * 16 + [429])

    def test_control_tunnels_inside_a_connection_have_the_usual_limit(self):
        session = self.open_session()
        request = self.request_for("", self.token, "x-pico-capabilities: shared")
        self.assertEqual([self.send(session, request).status for _ in range(5)], [101] * 4 + [429])

    def test_streams_of_one_connection_are_limited(self):
        session = self.open_session()
        clients = [Client() for _ in range(2001)]
        for client in clients:
            session.open_stream().attach(client)
            self.net.send(client, b"G")
        self.net.advance(0.01)
        self.assertEqual([bool(each.lost) for each in clients], [False] * 2000 + [True])
