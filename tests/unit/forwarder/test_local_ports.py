"""The life of the forwarder's local ports and of their connections."""

from __future__ import annotations

import errno
from itertools import product

from twisted.internet.error import CannotListenError
from twisted.internet.protocol import DatagramProtocol

from pico.base.log.observer import message_of
from pico.config.addresses import Address
from pico.config.listener import ListenerConfig
from pico.forwarder.ports import ForwardedPort, ForwardedUDPPort, Forwarder
from pico.forwarder.web import ForwardedWebPort
from tests.unit.forwarder.forwarder_case import PORT, ForwarderTestCase, TwoLoopbacks, token_of
from tests.unit.node.server.network import DOWNLOAD, Service
from tests.unit.node.server.udp_echo import Echo

KINDS = ("tcp", "http", "udp")


class LocalPortTestCase(ForwarderTestCase):
    def open(self, kind, name="acme/db", host="127.0.0.1", port=PORT):
        """Start a forwarder with one port."""
        nodes = self.make_nodes()
        address = Address(host, port)
        if kind == "http":
            local = ForwardedWebPort(nodes, nodes.bind(name), address)
        elif kind == "udp":
            local = ForwardedUDPPort(nodes.endpoint(name), address, self.desk)
        else:
            local = ForwardedPort(nodes.endpoint(name), address)
        self.opened = []
        return self.run_service(Forwarder([local], TwoLoopbacks(self.desk), self.opened.append))

    def messages(self):
        return self.log.messages("forwarder")


class ListeningTests(LocalPortTestCase):
    def setUp(self):
        super().setUp()
        self.ipv6 = self.net.host("desk-ipv6")

    def bound(self):
        """Return the addresses at which something listens at the desk."""
        tables = (self.desk.ports, self.desk.datagram_ports, self.ipv6.ports, self.ipv6.datagram_ports)
        return [each.getHost().host for table in tables for each in table.values()]

    def test_only_localhost_is_on_ipv6_too_and_stopping_closes_each_address(self):
        addresses = {"127.0.0.2": ["127.0.0.2"], "localhost": ["localhost", "::1"]}
        for kind, (host, expected) in product(KINDS, addresses.items()):
            forwarder = self.open(kind, host=host)
            self.assertEqual(self.bound(), expected, kind)
            self.successResultOf(forwarder.stopService())
            self.assertEqual(self.bound(), [])
            self.assertFalse(forwarder.running)

    def test_port_that_the_system_has_chosen_is_announced(self):
        self.open("tcp", port=0)
        self.assertEqual([each.address.port for each in self.opened], list(self.desk.ports))

    def test_program_that_has_the_port_on_ipv6_causes_a_warning(self):
        self.ipv6.listenTCP(PORT, Service())
        self.open("tcp", host="localhost")
        (message,) = self.messages()
        self.assertIn("clients that use the name localhost may reach that program", message)

    def test_machine_without_ipv6_causes_no_warning(self):
        def refuse(port, factory, backlog, interface):
            raise CannotListenError(interface, port, OSError(errno.EADDRNOTAVAIL, "no such address"))

        self.ipv6.listenTCP = refuse
        self.open("tcp", host="localhost")
        self.assertEqual(self.messages(), [])


class ConnectionTests(LocalPortTestCase):
    def setUp(self):
        super().setUp()
        self.add_customer("acme")
        self.service = self.services["acme"]

    def test_stopping_resets_the_connections(self):
        self.service.response = DOWNLOAD
        for kind, name in (("tcp", "acme/db"), ("http", "acme/web")):
            forwarder = self.open(kind, name)
            client = self.request("localhost")
            forwarder.stopService()
            self.net.advance(1)
            self.assertTrue(client.lost)
            self.assertTrue(self.service.connections[-1].lost)
        self.assertEqual(self.messages(), [])

    def test_stopping_resets_a_connection_that_waits_for_a_node(self):
        self.net.cut(self.desk, self.net.host("a"))
        forwarder = self.open("tcp")
        client = self.send(PORT, b"x")
        self.assertFalse(client.lost)
        forwarder.stopService()
        self.net.pump()
        self.assertTrue(client.lost)
        self.net.advance(60)
        self.assertEqual(self.service.connections, [])
        self.assertEqual(self.messages(), [])

    def test_client_that_resets_its_connection_ends_that_to_the_service(self):
        self.start_gateway()
        for port, data in product((self.forward("acme/db"), self.address("acme/db").port), (b"", b"x\0")):
            self.send(port, data).transport.abortConnection()
            self.net.advance(1)
            self.assertTrue(self.service.connections[-1].lost, data)
        self.assertEqual(self.messages(), [])

    def test_address_passes_on_that_the_client_has_stopped_sending(self):
        self.start_gateway()
        client = self.send(self.address("acme/db").port, b"")
        client.transport.loseWriteConnection()
        self.net.advance(1)
        self.assertTrue(self.service.connections[-1].lost)

    def test_log_says_why_a_node_has_cut_a_connection(self):
        self.open("tcp")
        self.send(PORT, b"x")
        self.net.machines["a"].reload(revoked_tokens=("ada",))
        self.net.advance(1)
        (message,) = self.messages()
        self.assertIn("acme/db: a connection was cut: invalid token", message)

    def test_log_says_that_the_connection_to_a_node_has_broken(self):
        self.open("tcp")
        self.send(PORT, b"x")
        self.net.abort_connections("a")
        self.net.advance(1)
        (message,) = self.messages()
        self.assertIn("a connection was cut, at the node or on the way to it", message)

    def test_log_says_that_a_response_was_cut(self):
        self.service.response = DOWNLOAD
        self.open("http", "acme/web")
        self.request("localhost")
        self.net.abort_connections("a")
        self.net.advance(1)
        (message,) = self.messages()
        self.assertIn("acme/web: a response was cut", message)

    def test_http_client_that_leaves_is_not_logged(self):
        self.service.response = b""
        self.open("http", "acme/web")
        self.request("localhost").transport.abortConnection()
        self.net.advance(1)
        self.assertEqual(self.messages(), [])

    def test_http_problem_is_logged_again_only_after_a_success(self):
        self.open("http", "acme/web")
        for tenant in ("globex", "globex", "acme", "globex"):
            self.use_token(token_of(tenant))
            self.request("localhost")
        self.assertEqual([each.partition(": 502")[0] for each in self.messages()], ["warn: acme/web"] * 2)

    def test_http_port_accepts_the_name_at_which_it_listens_and_any_ip_address(self):
        nodes = self.make_nodes()
        port = ForwardedWebPort(nodes, nodes.bind("acme/web"), Address("Desk.example.com", PORT))
        self.desk.listenTCP(PORT, port)
        for host in ("desk.example.com", "192.0.2.1"):
            self.assertEqual(self.request(host).status, 200, host)


class Sender(DatagramProtocol):
    noisy = False

    def __init__(self):
        self.replies = []

    def datagramReceived(self, datagram, addr):
        self.replies.append(datagram)


class DatagramTests(LocalPortTestCase):
    def setUp(self):
        super().setUp()
        self.start_agent("plant", Service(), (ListenerConfig(endpoint_id="dns", addr="5300", protocol="udp"),), "b")
        self.echo = Echo(self.net.host("device-plant"))
        self.forwarder = self.open("udp", "acme/dns")

    def ask(self, sender=None):
        """Send a datagram, by default as a new client, and return the client."""
        if sender is None:
            sender = Sender()
            self.desk.listenUDP(0, sender)
        sender.transport.write(b"x", ("127.0.0.1", PORT))
        self.net.advance(1)
        return sender

    def test_each_client_gets_its_own_replies(self):
        self.assertEqual([self.ask().replies for _ in range(2)], [[b"X"]] * 2)
        self.assertEqual(len(self.echo.clients), 2)

    def test_refusal_is_logged_again_only_after_a_success(self):
        for tenant in ("globex", "globex", "acme", "globex"):
            self.use_token(token_of(tenant))
            self.ask()
        self.assertEqual([each.partition(": 502")[0] for each in self.messages()], ["error: acme/dns"] * 2)

    def test_client_that_was_refused_can_try_again(self):
        self.use_token(token_of("globex"))
        sender = self.ask()
        self.use_token(token_of("acme"))
        self.assertEqual(self.ask(sender).replies, [b"X"])

    def test_client_continues_when_its_connection_to_the_node_breaks(self):
        sender = self.ask()
        self.net.abort_connections("desk")
        self.net.advance(5)
        self.assertEqual(self.ask(sender).replies, [b"X"] * 2)

    def test_client_gets_a_new_connection_when_its_node_announces_that_it_stops(self):
        sender = self.ask()
        self.log.events.clear()
        self.net.machines["a"].processes[-1].service.stopService()
        for _ in range(3):
            self.ask(sender)
        records = [each for each in map(message_of, self.log.events) if "/_pico/v1/udp/dns" in each]
        self.assertEqual(["(opened)" in each for each in records], [True, False])
        self.assertEqual(sender.replies, [b"X"] * 4)

    def test_log_says_nothing_of_a_client_that_still_waits_for_a_node_at_the_stop(self):
        self.net.cut(self.desk, self.net.host("a"))
        self.net.cut(self.desk, self.net.host("b"))
        self.ask()
        self.forwarder.stopService()
        self.net.advance(120)
        self.assertEqual(self.messages(), [])
