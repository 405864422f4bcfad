"""The gateway's addresses, each of which leads to one endpoint or nowhere."""

from __future__ import annotations

import errno
import json
import shutil
from itertools import count

from twisted.internet.error import CannotListenError
from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import split_name
from pico.config.addresses import Address
from pico.forwarder.addresses import FORMER_PORTS, PORTS, derive_addresses
from tests.unit.forwarder.forwarder_case import ForwarderTestCase, token_of
from tests.unit.node.server.network import DOWNLOAD, Service

URLS = ["http://a:8000", "http://b:8000"]

#: Two names whose preferred addresses are the same at these URLs.
COLLIDING = ("c204915/db", "c1267643/db")


def preferred(name, urls=URLS, ports=PORTS):
    return next(derive_addresses(urls, split_name(name), ports))


class DerivationTests(SynchronousTestCase):
    def test_address_depends_on_the_name_and_the_urls_but_not_on_their_order(self):
        self.assertEqual(preferred("acme/db"), preferred("acme/db", URLS[::-1]))
        others = [preferred("acme/db", URLS[:1]), preferred("Acme/db"), preferred("acme/web"), preferred("acmedb")]
        self.assertEqual(len({preferred("acme/db"), *others}), 5)

    def test_addresses_stay_the_same_in_later_versions(self):
        self.assertEqual(preferred("acme/db"), Address("127.177.18.169", 61700))
        self.assertEqual(preferred("acme/db", ports=FORMER_PORTS), Address("127.177.18.169", 21956))

    def test_no_address_of_the_former_version_is_handed_out(self):
        self.assertEqual(set(PORTS) & set(FORMER_PORTS), set())


class AddressTests(ForwarderTestCase):
    def setUp(self):
        super().setUp()
        self.add_customer("acme")
        self.start_gateway()

    def listed(self):
        return json.loads(self.request("localhost", "/addresses").body)

    def test_address_leads_to_a_tcp_or_http_service_and_stays_the_same(self):
        for name in ("acme/db", "acme/web"):
            address = self.address(name)
            self.assertEqual([self.address(name), preferred(name)], [address] * 2)
            self.assertEqual([self.reached(address.port) for _ in range(2)], ["acme"] * 2)
        self.assertEqual(list(self.listed()), ["acme/db", "acme/web"])

    def test_http_service_is_asked_directly_for_a_while(self):
        port = self.address("acme/web").port
        refusals = []
        for seconds in (0, 0, 60):
            self.net.advance(seconds)
            self.reached(port)
            refusals.append(sum(b"/tcp/web" in each.encode() for each in map(str, self.log.events)))
        self.assertEqual(refusals[0], refusals[1])
        self.assertGreater(refusals[2], refusals[1])

    def test_offline_endpoint_resets_the_connection(self):
        self.assertTrue(self.request("localhost", port=self.address("globex/db").port).lost)
        self.assertTrue(self.logged("no available upstreams"))

    def test_closing_ends_the_connections_of_both_kinds(self):
        self.services["acme"].response = DOWNLOAD
        for name in ("acme/db", "acme/web"):
            port = self.address(name).port
            client = self.request("localhost", port=port)
            factory = self.desk.ports[port].factory
            self.assertEqual((client.status, client.lost), (200, None))
            self.assertEqual(self.ask(name, "DELETE").status, 204)
            self.assertTrue(client.lost)
            self.assertNotIn(port, self.desk.ports)
            self.assertIsNone(factory.buildProtocol(None))
        self.assertEqual(self.reached(self.address("acme/db").port), "begin")

    def test_collision_is_refused_and_takes_no_other_address(self):
        first, second = COLLIDING
        self.assertEqual(self.address(first), preferred(second))
        self.assert_refused(self.ask(second), 409, "address collision")
        self.assertEqual(list(self.listed()), [first])

    def test_port_of_another_program_leads_to_the_next_candidate(self):
        candidates = list(derive_addresses(URLS, split_name("acme/db")))
        for address in candidates[:-1]:
            self.desk.listenTCP(address.port, Service())
        self.assertEqual(self.address("acme/db"), candidates[-1])
        self.ask("acme/db", "DELETE")
        self.desk.listenTCP(candidates[-1].port, Service())
        self.assert_refused(self.ask("acme/db"), 503, "cannot listen")

    def test_system_with_one_loopback_address_is_told_what_to_do(self):
        attempts = count()

        def refuse(port, factory, backlog, interface):
            next(attempts)
            raise CannotListenError(interface, port, OSError(errno.EADDRNOTAVAIL, "no such address"))

        self.desk.listenTCP = refuse
        self.assertIn(b"this system has only 127.0.0.1", self.ask("acme/db").body)
        self.assertEqual(next(attempts), 1)

    def test_number_of_addresses_is_bounded(self):
        self.gateway.stopService()
        self.start_gateway(max_addresses=2)
        self.assertEqual([self.ask(f"acme/{name}").status for name in "abca"], [200, 200, 409, 200])

    def test_address_without_a_tenant_does_not_follow_the_token(self):
        self.add_customer("")
        self.use_token(token_of(""))
        ports = [self.address(name).port for name in ("db", "web")]
        self.assertEqual(self.reached(ports[1]), "public")
        self.use_token(token_of("acme"))
        self.assertEqual([*map(self.reached, ports)], ["", ""])
        self.assertEqual(self.address("db"), preferred("acme/db"))

    def test_request_of_a_browser_does_not_reach_a_tcp_service(self):
        port = self.address("acme/db").port
        client = self.send(port, b"POST / HTTP/1.1\r\nHost: a\r\n")
        self.net.send(client, b"Origin: http://evil\r\n\r\nFLUSHALL\r\n")
        self.assertTrue(client.lost)
        self.assertEqual(self.services["acme"].received, b"")

    def test_bytes_that_may_begin_a_request_arrive_when_the_client_stops_sending(self):
        client = self.send(self.address("acme/db").port, b"GET /key")
        self.assertEqual(self.services["acme"].received, b"")
        client.transport.loseWriteConnection()
        self.net.advance(1)
        self.assertEqual(self.services["acme"].received, b"GET /key")


class RestartTests(ForwarderTestCase):
    def setUp(self):
        super().setUp()
        self.add_customer("acme")
        self.start_gateway()
        self.port = self.address("acme/db").port
        (self.file,) = self.state.glob("gateway-*.json")

    def test_open_addresses_are_opened_again_and_closed_ones_are_not(self):
        closed = self.address("acme/web").port
        self.request("localhost", "/addresses/acme/web", method="DELETE")
        self.restart_gateway(self.make_nodes("ba"))
        self.assertEqual((self.reached(self.port), closed in self.desk.ports), ("acme", False))

    def test_change_just_before_the_stop_is_saved(self):
        self.net.advance = lambda seconds: self.net.pump()
        self.ask("acme/db", "DELETE")
        self.gateway.stopService()
        self.assertEqual(json.loads(self.file.read_text()), [])

    def test_without_its_files_the_gateway_gives_the_same_address(self):
        self.gateway.stopService()
        shutil.rmtree(self.state)
        self.start_gateway()
        self.assertNotIn(self.port, self.desk.ports)
        self.assertEqual(self.address("acme/db").port, self.port)

    def test_address_of_the_former_version_stays_until_it_is_closed(self):
        self.gateway.stopService()
        former = self.file.rename(self.file.with_name(self.file.name.replace(".2.json", ".json")))
        self.start_gateway()
        self.address("acme/web")
        self.restart_gateway()
        address = preferred("acme/db", ports=FORMER_PORTS)
        self.assertEqual((self.address("acme/db"), self.reached(address.port)), (address, "acme"))
        self.assertEqual(json.loads(former.read_text()), ["acme/db"])
        self.ask("acme/db", "DELETE")
        self.assertEqual((self.address("acme/db").port, json.loads(former.read_text())), (self.port, []))

    def test_address_that_cannot_be_opened_is_remembered_until_it_is_closed(self):
        self.gateway.stopService()
        self.start_gateway(max_addresses=0)
        self.ask("acme/other", "DELETE")
        self.assertEqual(json.loads(self.file.read_text()), ["acme/db"])
        self.ask("acme/db", "DELETE")
        self.assertEqual(json.loads(self.file.read_text()), [])

    def test_gateway_starts_although_its_file_cannot_be_read(self):
        self.gateway.stopService()
        self.file.unlink()
        self.file.mkdir()
        self.start_gateway()
        self.assertTrue(self.logged("cannot read the remembered addresses"))
        self.assertEqual(self.reached(self.address("acme/db").port), "acme")
