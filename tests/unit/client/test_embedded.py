from __future__ import annotations

from twisted.internet.protocol import ServerFactory
from twisted.trial.unittest import SynchronousTestCase

from pico.client.embedded import forward, listen
from pico.errors import ConfigError
from pico.tunnel.handshake import DialError
from tests.log_events import keep_log_events
from tests.unit.node.server.network import Network, Service


class ForwardTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.net = Network()
        self.net.start_node()
        self.service = Service()
        self.net.host("node").listenTCP(4000, self.service)

    def test_visitors_must_fulfil_the_rules_of_an_agent(self) -> None:
        program = self.net.host("node")
        for rules, status in (({}, 200), ({"password": "secret"}, 401), ({"allow": "198.51.100.7"}, 403)):
            forwarding = forward("e", 4000, server="http://localhost:8001", grace=0.0, reactor=program, **rules)
            self.net.advance(1)
            port = self.successResultOf(forwarding)
            client = self.net.request(b"GET / HTTP/1.1\r\nHost: e.localhost\r\n\r\n")
            self.assertEqual((port.url, client.status), ("http://e.localhost:8000", status), rules)
            port.stopListening()
            self.net.advance(3)
        self.assertEqual(self.service.requests, 1)

    def test_reasons_why_an_endpoint_cannot_be_served_are_errors(self) -> None:
        program = self.net.host("program")
        for addr, rules, reason in (
            ("tcp://localhost:4000", {"password": "secret"}, "passwords, paths and methods need HTTP"),
            (4000, {"allow": "anyone"}, "'anyone' is not an IP address"),
            (4000, {"password": ""}, "password: it is empty; leave it out to let everyone in"),
        ):
            with self.assertRaises(ConfigError) as caught:
                forward("e", addr, server="http://node:8001", reactor=program, **rules)
            self.assertIn(reason, str(caught.exception))
        with self.assertRaises(ConfigError):
            listen("e", ServerFactory(), server="http://node:8001", reactor=program, allow="anyone")
        forwarding = forward("e", 4000, server="http://node:8000", reactor=program)
        self.net.advance(1)
        self.assertIn("e: ", str(self.failureResultOf(forwarding, DialError).value))

    def test_advice_for_a_program_that_refuses_connections_names_no_address(self) -> None:
        log = keep_log_events(self)
        factory = ServerFactory()
        factory.buildProtocol = lambda addr: None
        program = self.net.host("node")
        listening = listen("e", factory, server="http://localhost:8001", grace=0.0, reactor=program, allow="0.0.0.0/0")
        self.net.advance(1)
        self.successResultOf(listening)
        self.assertEqual(self.net.request(b"GET / HTTP/1.1\r\nHost: e.localhost\r\n\r\n").status, 502)
        self.assertIn(
            "warn: e: the program does not accept connections; check that it is running, and look for its errors",
            log.messages("proxy.http"),
        )

    def test_port_of_the_node_is_refused(self) -> None:
        forwarding = forward("e", 8000, server="http://localhost:8001", reactor=self.net.host("node"))
        self.net.advance(1)
        error = self.failureResultOf(forwarding, ConfigError).value
        self.assertEqual(str(error), "port 8000 is that of the node itself; expose the port of your service")
