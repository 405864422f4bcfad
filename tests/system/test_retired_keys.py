"""After ``pico keys retire``, a real authority accepts neither the old account key nor the old certificates."""

from __future__ import annotations

import json
import socket
import ssl
from functools import partial
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from cryptography import x509

from pico.node.acme.account_files import AccountFiles
from pico.node.acme.messages import key_change, make_key, sign
from tests.system.pebble import Pebble, Resolver
from tests.system.processes import eventually, free_port
from tests.system.servers import OLD, Server, ServerTestCase


class RetiredKeyTests(ServerTestCase):
    def setUp(self):
        super().setUp()
        environment = {"PEBBLE_WFE_NONCEREJECT": "0", "PEBBLE_AUTHZREUSE": "0"}
        self.pebble = Pebble(self.testbed, self.testbed.run(Resolver()), tls_port=self.port, environment=environment)
        gossip = f":{free_port()}"
        self.first = self.first_server(
            settings={
                "proxy.tls": None,
                "acme.directory": self.pebble.directory,
                "acme.ca_file": str(self.pebble.ca_file),
                "acme.challenge": "tls-alpn-01",
                "database.url": "none",
                "cluster.gossip.bind_addr": gossip,
                "cluster.gossip.advertise_addr": f"127.0.0.1{gossip}",
            }
        )
        self.old = eventually(lambda: self.serial_at(self.first), "the first certificate")
        self.leaked = self.account_of(self.first)

    def own_ports(self, proxy=0):
        return {**super().own_ports(proxy), "proxy.redirect_addr": f"127.0.0.1:{free_port()}"}

    def account_of(self, server):
        return AccountFiles(server.state).load(self.pebble.directory)

    def serial_at(self, server):
        context = ssl.create_default_context(cafile=self.pebble.roots)
        with (
            socket.create_connection(("127.0.0.1", server.port_of("proxy")), 30) as plain,
            context.wrap_socket(plain, server_hostname=OLD) as secure,
        ):
            return x509.load_der_x509_certificate(secure.getpeercert(binary_form=True)).serial_number

    def is_revoked(self, serial):
        return json.loads(self.pebble.ask(f"/cert-status-by-serial/{serial:x}"))["Status"] == "Revoked"

    def as_thief(self, resource, make_payload):
        """Send a request with the leaked key, and return its status."""
        context = ssl.create_default_context(cafile=self.pebble.ca_file)
        urls = json.load(urlopen(self.pebble.directory, context=context))
        nonce = urlopen(urls["newNonce"], context=context).headers["Replay-Nonce"]
        url = urls[resource]
        body = sign(self.leaked.private_key, url, nonce, make_payload(url), self.leaked.url)
        try:
            return urlopen(Request(url, body, {"Content-Type": "application/jose+json"}), context=context).status
        except HTTPError as error:
            return error.code

    def thief_can_order(self):
        return self.as_thief("newOrder", lambda url: {"identifiers": [{"type": "dns", "value": OLD}]}) == 201

    def rotate(self, *servers):
        secret = self.testbed.directory / f"{free_port()}.secret"
        for server in (*servers, *servers[:-1]):
            server.run("keys", "rotate", secret)

    def wait_for_revocation(self, *servers):
        eventually(lambda: self.is_revoked(self.old), "the revocation", timeout=120, interval=0.5)
        eventually(lambda: self.serial_at(servers[0]) != self.old, "the replacement", timeout=120, interval=0.5)
        (serial,) = set(map(self.serial_at, servers))
        self.assertFalse(self.is_revoked(serial))
        eventually(lambda: "retired key" not in servers[0].run("status"), "all steps to end", timeout=120, interval=2)

    def order_again(self, server):
        """Restart a node without its certificates, and wait for a new one."""
        for path in server.state.glob("certificates/*.pem"):
            path.unlink()
        server.set({"proxy.bind_addr": f"127.0.0.1:{self.port}", "cluster.join": None})
        server.start()
        self.assertFalse(self.is_revoked(eventually(lambda: self.serial_at(server), "a new certificate")))

    def test_cluster_keeps_its_account_and_orders_one_certificate_after_all_nodes_have_retired(self):
        second = self.further_server(self.first, "second")
        self.rotate(self.first, second)
        self.assertTrue(self.thief_can_order())
        self.assertIn("the former keys have no ACME account", self.first.run("keys", "retire", "--yes"))
        self.assertFalse(self.thief_can_order())
        self.assertIn("a certificate with a retired key is still in use", self.first.run("status"))
        self.assertEqual(self.serial_at(self.first), self.old)

        self.assertNotIn("may still work", second.run("keys", "retire", "--yes"))
        self.wait_for_revocation(self.first, second)
        self.assertEqual(self.pebble.program.log.count("Issued certificate"), 2)
        self.assertEqual({self.account_of(each).url for each in (self.first, second)}, {self.leaked.url})
        self.first.lose()
        second.program.kill()
        self.order_again(second)

    def test_backups_from_before_the_retirement_still_get_certificates(self):
        before, between = (self.testbed.directory / f"{name}.backup" for name in ("before", "between"))
        self.first.run("backup", before)
        self.rotate(self.first)
        self.first.run("backup", between)
        self.first.run("keys", "retire", "--yes")
        self.wait_for_revocation(self.first)
        self.first.lose()
        for archive, has_new_secret in ((between, True), (before, False)):
            rebuilt = Server(self, archive.stem)
            self.assertEqual(rebuilt.restore(archive).returncode, 0)
            rebuilt.start()
            self.wait_for_revocation(rebuilt)
            self.assertEqual(self.account_of(rebuilt).url == self.leaked.url, has_new_secret)
            self.assertNotEqual(self.account_of(rebuilt).key, self.leaked.key)
            self.assertEqual("may still order certificates" in rebuilt.run("status"), not has_new_secret)
            rebuilt.lose()

    def take_account(self):
        change = partial(key_change, self.leaked.private_key, make_key(), account=self.leaked.url)
        self.assertEqual(self.as_thief("keyChange", change), 200)

    def test_node_registers_anew_and_says_so_if_a_thief_has_taken_the_account(self):
        self.take_account()
        self.rotate(self.first)
        self.assertIn("may still work", self.first.run("keys", "retire", "--yes"))
        self.wait_for_revocation(self.first)
        self.assertIn("may still order certificates", self.first.run("status"))

    def test_node_without_the_file_of_the_account_finds_it_during_a_rotation(self):
        self.rotate(self.first)
        self.first.program.kill()
        (file,) = self.first.state.glob("accounts/*.json")
        file.unlink()
        self.order_again(self.first)
        self.assertEqual(self.account_of(self.first).url, self.leaked.url)

    def test_order_goes_on_with_a_new_account_after_the_old_one_was_taken(self):
        self.take_account()
        self.first.program.kill()
        self.order_again(self.first)
        self.assertIn("may still order certificates", self.first.run("status"))
