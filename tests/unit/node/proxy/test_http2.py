"""Tests for :mod:`pico.node.server.client_listeners`."""

from __future__ import annotations

import subprocess
import sys

from twisted.internet.address import IPv4Address
from twisted.trial.unittest import SynchronousTestCase

from pico.config.proxy import Proxy, ProxyHTTP
from pico.config.sections import AccessLog, Log
from pico.net.http.access_log import AccessLogger
from pico.net.http.server import ServerSettings
from pico.node.proxy.headers import TrustedProxies
from pico.node.proxy.port import ProxySettings
from pico.node.server.client_listeners import HTTP2Clients
from tests.log_events import keep_log_events
from tests.unit.net.http2.clients import HTTP2Client
from tests.unit.node.proxy.intermediary import OneUpstream, ProxyIntermediary, Serving, make_proxy_port

NO_CONTENT = b"HTTP/1.1 204 No Content\r\n\r\n"


class HTTP2ClientsTests(SynchronousTestCase):
    headers = ((b":method", b"GET"), (b":scheme", b"https"), (b":authority", b"e.example.com"), (b":path", b"/"))

    def setUp(self) -> None:
        self.log = keep_log_events(self)
        self.intermediary = ProxyIntermediary()
        self.port = self.intermediary.port = make_proxy_port(
            self.intermediary, OneUpstream(self.intermediary.services[0])
        )
        self.port.configure(
            ProxySettings(
                Proxy(http=ProxyHTTP(max_connections=2)),
                ServerSettings(),
                TrustedProxies(()),
                AccessLogger(AccessLog(), Log(), "proxy.access"),
            )
        )
        self.http2 = HTTP2Clients(self.port, self.port, deadlines=self.intermediary.deadlines, tunnel_streams=10_000)

    def connect(self) -> HTTP2Client | None:
        """Connect a client, which then chooses HTTP/2; ``None`` if it is refused."""
        protocol = self.port.buildProtocol(IPv4Address("TCP", "192.0.2.7", 1234))
        if protocol is None:
            return None
        client = HTTP2Client()
        self.intermediary.connect(client, protocol)
        self.http2.add(protocol)
        self.intermediary.pump()
        return client

    def connected(self) -> HTTP2Client:
        client = self.connect()
        assert client is not None
        return client

    def test_connections_count_and_requests_do_not(self) -> None:
        client = self.connected()
        for _ in range(5):
            client.ask_with(self.headers)
        self.intermediary.pump()
        self.assertEqual(self.port.clients.connections, 1)
        for peer in self.intermediary.services[0].peers:
            self.intermediary.say(peer, NO_CONTENT)
        self.assertEqual([answer.status for answer in client.answers.values()], [b"204"] * 5)
        self.assertEqual(self.port.clients.connections, 1)
        client.transport.loseConnection()
        self.intermediary.pump()
        self.assertEqual(self.port.clients.connections, 0)

    def test_device_address_leads_to_its_endpoint(self) -> None:
        service, host = self.intermediary.services[0], b"photos--k7m2q9xw4tn3hc5vd8.example.com"
        self.port = self.intermediary.port = make_proxy_port(self.intermediary, Serving(service, "photos"))
        self.http2 = HTTP2Clients(self.port, self.port, deadlines=self.intermediary.deadlines, tunnel_streams=10_000)
        self.connected().ask_with([(name, host if name == b":authority" else value) for name, value in self.headers])
        self.intermediary.pump()
        self.assertIn(b"\r\nHost: " + host + b"\r\n", service.peers[0].received)

    def test_longest_idle_connection_makes_room_and_a_busy_one_does_not(self) -> None:
        busy, idle = self.connected(), self.connected()
        busy.ask_with(self.headers)
        idle.ask_with(self.headers)
        self.intermediary.pump()
        self.assertIsNone(self.connect())
        self.intermediary.say(self.intermediary.services[0].peers[1], NO_CONTENT)
        self.intermediary.client()
        self.intermediary.pump()
        self.assertIsNotNone(idle.lost)
        self.assertIsNone(busy.lost)
        self.assertEqual(self.port.clients.connections, 2)

    def test_drain_ends_connections_after_their_requests(self) -> None:
        busy, idle = self.connected(), self.connected()
        answer = busy.ask_with(self.headers)
        self.intermediary.pump()
        self.port.clients.stop_keep_alive()
        self.intermediary.pump()
        self.assertEqual(busy.goodbyes + idle.goodbyes, [(0, 2**31 - 1)] * 2)
        empty = self.port.clients.when_empty()
        self.port.clients.drain(30)
        self.intermediary.advance(5)
        self.assertIsNotNone(idle.lost)
        self.assertNoResult(empty)
        self.intermediary.say(self.intermediary.services[0].peers[0], NO_CONTENT)
        self.assertEqual(answer.status, b"204")
        self.intermediary.advance(2)
        self.successResultOf(empty)
        self.port.clients.abort()

    def test_each_request_is_logged_with_the_address_of_its_client(self) -> None:
        client = self.connected()
        client.ask_with(self.headers)
        client.ask_with([*self.headers[:3], (b":path", b"/_pico/x")])
        client.ask_with([*self.headers, (b"connection", b"close")])
        self.intermediary.pump()
        self.intermediary.say(self.intermediary.services[0].peers[0], NO_CONTENT)
        lines = self.log.messages("proxy.access")
        self.assertEqual(len([line for line in lines if "192.0.2.7" in line]), 3, lines)

    def test_library_is_loaded_only_once_it_is_used(self) -> None:
        program = """
import sys
from pico.__main__ import main
sys.argv = ["pico", "--help"]
try:
    main()
except SystemExit:
    pass
import pico.agent.assembly, pico.node.server.node
sys.exit("h2" in sys.modules)
"""
        done = subprocess.run([sys.executable, "-c", program], stdout=subprocess.DEVNULL, check=False)
        self.assertEqual(done.returncode, 0)
