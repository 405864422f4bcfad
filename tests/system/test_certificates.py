"""Automatic certificates of a cluster, issued by Pebble."""

from __future__ import annotations

import socket
import ssl
import time
from collections.abc import Callable, Sequence
from hashlib import sha256

from tests.system.case import Node, SystemTestCase
from tests.system.pebble import Pebble, Resolver
from tests.system.processes import eventually, free_port
from tests.system.services import HTTPService

#: Seconds for which certificates are valid in tests of renewal.
_SHORT = 30


class CertificateTests(SystemTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.resolver = self.testbed.run(Resolver())
        self.service = self.testbed.run(HTTPService("s"))

    def start(self, lifetime: float = 90 * 86_400, nodes: int = 3, challenge: str = "auto") -> None:
        """Start an authority that looks names up at the first node, a cluster, and an agent at the last node."""
        self.challenge = challenge
        self.nodes: list[Node] = []
        self.first_ports = redirect, server, tls = free_port(), free_port(), free_port()
        self.resolver.delegated["_acme-challenge.example.com"] = ("127.0.0.1", server)
        self.pebble = Pebble(self.testbed, self.resolver, http_port=redirect, tls_port=tls, lifetime=lifetime)
        for _ in range(nodes):
            self.add_node()
        self.testbed.agent(self.nodes[-1], "web", self.service.port)
        self.testbed.agent(self.nodes[-1], "api", self.service.port)

    def add_node(self) -> Node:
        redirect, server, tls = (free_port(), free_port(), free_port()) if self.nodes else self.first_ports
        settings = {
            "proxy.bind_addr": f"127.0.0.1:{tls}",
            "proxy.tls.auto": None,
            "proxy.redirect_addr": f"127.0.0.1:{redirect}",
            "proxy.domains": "*.example.com",
            "acme.directory": self.pebble.directory,
            "acme.ca_file": self.pebble.ca_file,
            "acme.challenge": self.challenge,
            "acme.dns_bind_addr": f"127.0.0.1:{server}",
            "cluster.secret_keys": "0123456789abcdef" * 2,
            "state_dir": self.testbed.directory / f"node-{len(self.nodes)}",
            **({"cluster.join": f"127.0.0.1:{self.nodes[0].gossip}"} if self.nodes else {}),
        }
        self.nodes.append(self.testbed.node(settings))
        return self.nodes[-1]

    def connect(self, node: Node, host: str) -> ssl.SSLSocket:
        context = ssl.create_default_context(cafile=str(self.pebble.roots))
        return context.wrap_socket(socket.create_connection((node.host, node.proxy), 20), server_hostname=host)

    def get(self, node: Node, host: str) -> str:
        """Send a request on a new connection; return the hash of the certificate."""
        with self.connect(node, host) as connection:
            certificate = sha256(connection.getpeercert(binary_form=True) or b"").hexdigest()
            connection.sendall(f"GET /x HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n".encode())
            response = b"".join(iter(lambda: connection.recv(65_536), b""))
        self.assertTrue(response.startswith(b"HTTP/1.1 200 "), response)
        self.assertTrue(response.endswith(b"s: GET /x\n"), response)
        return certificate

    def orders(self) -> int:
        """The number of certificates that all nodes have ordered."""
        return sum(node.program.log.count("got a certificate for") for node in self.nodes)

    def assert_orders(self, *allowed: int) -> None:
        """Check the number of orders. A node may serve a certificate before it has written the line to its log."""
        eventually(lambda: self.orders() >= min(allowed), "the orders to be logged")
        self.assertIn(self.orders(), allowed)

    def test_each_certificate_is_ordered_once_and_served_by_all_nodes(self) -> None:
        self.start()
        for host in ("web.example.com", "api.example.com"):
            self.assertEqual(len({self.get(node, host) for node in self.nodes}), 1)
        self.assert_orders(2)
        with self.assertRaisesRegex(ssl.SSLError, "(?i)unrecognized.name"):
            self.connect(self.nodes[0], "unknown.example.com")

    def test_new_node_serves_a_name_after_the_only_node_that_the_authority_asks_has_died(self):
        self.start(nodes=1)
        certificate = self.get(self.nodes[0], "web.example.com")
        new = self.add_node()
        eventually((self.testbed.directory / "node-1/certificates/web.example.com.pem").exists, "it has a copy")
        self.nodes[0].program.kill()
        self.testbed.agent(new, "web", self.service.port)
        self.assertEqual(self.get(new, "web.example.com"), certificate)
        self.assert_orders(1)

    def test_wildcard_is_proved_by_the_name_servers_of_the_nodes(self) -> None:
        self.start(challenge="dns-01")
        hosts = ("web.example.com", "api.example.com")
        self.assertEqual(len({self.get(node, host) for node in self.nodes for host in hosts}), 1)
        self.assert_orders(1)

    def test_no_request_fails_while_a_certificate_is_renewed_and_then_the_authority_is_down(self) -> None:
        self.start(lifetime=_SHORT)
        before = self.get(self.nodes[0], "web.example.com")
        renewed = self.drive(lambda found: all(each != before for each in found), "all nodes have renewed it")
        self.assertEqual(len(set(renewed)), 1)
        # For such short lifetimes, Pebble may suggest to renew a new certificate at once.
        self.assert_orders(2, 3)
        self.pebble.program.kill()
        self.drive(lambda _: any("trying again" in node.program.log for node in self.nodes), "an attempt has failed")

    def drive(self, done: Callable[[Sequence[str]], bool], what: str) -> Sequence[str]:
        """Send requests to all nodes until something has happened; return the hashes of their certificates."""
        count, end = 0, time.monotonic() + _SHORT
        while True:
            found = [self.get(node, "web.example.com") for node in self.nodes]
            count += len(found)
            if done(found):
                print(f"\n{count} requests on new connections succeeded until {what}")
                return found
            self.assertLess(time.monotonic(), end, f"until {what}")
            time.sleep(0.05)
