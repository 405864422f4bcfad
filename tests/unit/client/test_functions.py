from __future__ import annotations

import os
from pathlib import Path

from twisted.internet.address import HostnameAddress
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import serverFromString
from twisted.internet.interfaces import IListeningPort
from twisted.internet.protocol import ServerFactory
from twisted.trial.unittest import SynchronousTestCase

from pico.client.functions import ServerEndpoint, connect, listen
from pico.config.connect import Connect
from pico.testing import MemoryNetwork
from pico.tunnel.handshake import DialError
from tests.unit.dialing.memory_node import PICO, Echo, Node, Speaker, refusal


class EchoFactory(ServerFactory):
    protocol = Echo
    running = 0

    def doStart(self) -> None:
        self.running += 1

    def doStop(self) -> None:
        self.running -= 1


class ServerEndpointTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.factory = EchoFactory()

    def listen(self) -> Deferred[IListeningPort]:
        host = self.network.host("program")
        endpoint = ServerEndpoint(host, "e", Connect(url=("http://node:8001",)), grace=5.0)
        listening = endpoint.listen(self.factory)
        self.network.pump()
        return listening

    def test_endpoint_is_served_by_the_factory_until_the_port_stops(self) -> None:
        lines = [*PICO, b"x-pico-proxy-host: e.example.com", b"x-pico-proxy-port: 443", b"x-pico-proxy-scheme: https"]
        node = Node(self.network.host("node"), self.network.clock, usual=lines)
        port = self.successResultOf(self.listen())
        self.assertEqual(port.getHost(), HostnameAddress(b"e.example.com", 443))
        client = Speaker()
        node.tunnels[0].session.open_stream().attach(client)
        client.transport.write(b"text")
        self.network.pump()
        self.assertEqual((client.received, self.factory.running), (b"text", 1))
        stopped = port.stopListening()
        assert isinstance(stopped, Deferred)
        self.network.advance(4)
        self.assertNoResult(stopped)
        client.transport.loseConnection()
        self.network.advance(1)
        self.successResultOf(stopped)
        self.assertEqual((node.live, self.factory.running), ([], 0))

    def test_refusal_is_an_error_that_says_why(self) -> None:
        Node(self.network.host("node"), self.network.clock, refusal(b"401 Unauthorized", b"invalid token"))
        error = self.failureResultOf(self.listen(), DialError)
        self.assertEqual(error.getErrorMessage(), "e: 401: invalid token")
        self.assertEqual(self.factory.running, 0)

    def test_factory_may_refuse_connections(self) -> None:
        node = Node(self.network.host("node"), self.network.clock)
        self.factory.buildProtocol = lambda addr: None
        self.successResultOf(self.listen())
        client = Speaker()
        node.tunnels[0].session.open_stream().attach(client)
        self.network.pump()
        self.assertIsNotNone(client.lost)


class StringTests(SynchronousTestCase):
    def parse(self, text: str) -> ServerEndpoint:
        endpoint = serverFromString(MemoryNetwork().host("program"), text)
        assert isinstance(endpoint, ServerEndpoint)
        return endpoint

    def test_settings_follow_the_name(self) -> None:
        endpoint = self.parse(r"pico:my-app:server=https\://example.com:token=secret:tenant=acme:grace=5")
        self.assertEqual((endpoint.name, endpoint.grace), ("my-app", 5.0))
        connect = endpoint.connect
        self.assertEqual((connect.url, connect.token, connect.tenant_id), (("https://example.com",), "secret", "acme"))
        self.assertEqual(self.parse("pico:e:server=example.com").connect.url, ("example.com",))

    def test_mistakes_are_explained(self) -> None:
        for text, expected in (("pico:e:port=80", "unknown port"), ("pico:", "one name"), ("pico:a:b", "one name")):
            with self.assertRaises(ValueError) as caught:
                self.parse(text)
            self.assertIn(expected, str(caught.exception))


class FunctionTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.node = Node(self.network.host("node"), self.network.clock)
        self.program = self.network.host("program")

    def test_listen_serves_a_factory(self) -> None:
        listening = listen("e", EchoFactory(), server="http://node:8001", reactor=self.program)
        self.network.pump()
        self.assertEqual(self.successResultOf(listening).url, "http://node:8000")

    def test_token_is_read_again_from_its_file(self) -> None:
        file = Path(self.mktemp())
        file.write_text("old\n", encoding="ascii")
        self.patch(os, "environ", {"PICO_CONNECT__TOKEN_FILE": str(file)})
        listening = listen("e", EchoFactory(), server="http://node:8001", reactor=self.program)
        self.network.pump()
        self.successResultOf(listening)
        file.write_text("new\n", encoding="ascii")
        self.network.advance(6)
        sent = [request.fields.value(b"authorization") for request in self.node.requests]
        self.assertEqual(sent, [b"Bearer old", b"Bearer new"])

    def test_connect_reports_why_a_service_cannot_be_reached(self) -> None:
        Node(self.network.host("proxy"), self.network.clock, refusal(b"502 Bad Gateway", b"no available upstreams"))
        connecting = connect("e", EchoFactory(), server="http://proxy:8001", reactor=self.program)
        self.network.pump()
        self.assertIn("no available upstreams", self.failureResultOf(connecting, DialError).getErrorMessage())
