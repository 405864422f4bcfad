from __future__ import annotations

import re
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from twisted.internet.protocol import DatagramProtocol, Protocol, ServerFactory

from pico.agent.assembly import make_agent, prepare_targets
from pico.agent.options import Runtime
from pico.base.names import NO_REQUESTS
from pico.config.agent import AgentConfig
from pico.config.listener import parse_listener
from pico.errors import ConfigError
from pico.net.http.headers import header_value
from pico.testing import RecordingProtocol
from pico.wire.link_streams import Kind
from tests.unit.agent.managed.played_node import START, ManagedTestCase, Service, service
from tests.unit.dialing.memory_node import refusal
from tests.unit.net.tls import Authority

DB = service("db", "tcp://10.0.0.3:5432", by="ada")
WEB = service("web", "http://db", public=True)


class CheckInTests(ManagedTestCase):
    def test_agent_without_targets_reports_only_its_address_and_follows_nothing(self):
        self.start("", listeners="own/4000")
        self.instruct(DB, seconds=10)
        self.assertEqual([(each.url, each.revision) for each in self.node.reports], [("http://node:8001", None)])
        self.assertEqual(self.endpoints, ["own"])
        self.assertNotIn(b"check-in", header_value(self.tunnel("own").request.headers, b"x-pico-capabilities"))

    def test_control_tunnel_is_kept_only_while_there_is_no_other(self):
        self.start()
        self.assertEqual((self.endpoints, self.report.revision, self.report.targets), ([""], 0, ("10.0.0.3",)))
        self.assertTrue(self.use("").lost)
        self.instruct(DB)
        self.assertEqual((self.endpoints, self.states, len(self.node.reports)), (["db"], ["applied"], 3))
        self.instruct()
        self.assertEqual((self.endpoints, self.report.revision), ([""], 2))

    def test_refused_service_is_reported_and_leaves_the_agent_reachable(self):
        for status in (b"403 Forbidden", b"429 Too Many Requests"):
            self.node.refusals["db"] = refusal(status, b"no")
            self.instruct(DB)
            agent = self.start()
            self.assertEqual((self.endpoints, self.states), ([""], [f"failed {status[:3].decode()}: no"]))
            self.stop(agent)

    def test_idle_agent_and_reconnects_cause_no_check_in(self):
        self.instruct(DB)
        self.start(**{"connect.shared_tunnels": "false"})
        before = len(self.node.reports)
        self.tunnel("db").session.abort()
        self.net.advance(600)
        self.node.announce(1)
        self.net.advance(600)
        self.assertEqual((self.endpoints, len(self.node.reports), len(self.node.tunnels)), (["db"], before, 3))

    def refuse_one_check_in(self):
        self.instruct(DB)
        agent = self.start()
        self.node.refuses_renewals = True
        prepare_targets(agent, ["10.0.0.0/24"])()
        self.net.advance(60)
        self.node.refuses_renewals = False
        self.net.advance(60)
        self.assertEqual(self.report.targets, ("10.0.0.3",))

    def test_refused_check_in_is_repeated_when_a_tunnel_connects(self):
        self.refuse_one_check_in()
        self.tunnel("db").session.abort()
        self.net.advance(5)
        self.assertEqual(self.report.targets, ("10.0.0.0/24",))

    def test_refused_check_in_is_repeated_after_the_longest_delay(self):
        self.refuse_one_check_in()
        self.net.advance(1.25 * 900 - 110)
        self.assertEqual(self.report.targets, ("10.0.0.0/24",))

    def test_notice_during_a_check_in_is_not_lost(self):
        self.start()
        self.node.held = []
        self.instruct()
        self.instruct(DB)
        [respond], self.node.held = self.node.held, None
        respond()
        self.net.advance(0.5)
        self.assertEqual(self.states, ["applied"])

    def test_lower_revision_is_refused_once_and_a_grant_without_instructions_changes_nothing(self):
        self.instruct(DB, revision=7)
        self.start()
        before = len(self.node.reports)
        for _ in range(3):
            self.instruct(WEB, revision=5, seconds=5)
        self.assertEqual((len(self.node.reports), self.report.revision, self.endpoints), (before + 1, 7, ["db"]))
        self.node.instructions = None
        self.node.announce(9)
        self.net.advance(5)
        self.assertEqual((len(self.node.reports), self.report.revision, self.endpoints), (before + 2, 7, ["db"]))

    def test_node_cannot_cause_more_check_ins_than_nodes_allow(self):
        self.start()
        for _ in range(600):
            self.instruct(seconds=0.1)
        self.assertLess(len(self.node.reports), 60)

    def test_agent_restarts_from_its_file_without_the_database(self):
        self.instruct(DB)
        self.stop(self.start())
        self.node.is_database_up = False
        self.start()
        self.assertEqual(self.endpoints, ["db"])

    def test_stored_instructions_open_nothing_if_damaged_foreign_or_outside_the_present_targets(self):
        self.instruct(DB)
        self.stop(self.start())
        self.node.is_database_up, file = False, Path(f"{self.file}.instructions")
        stored = file.read_bytes()
        for content, targets in (
            (stored[:-9], "10.0.0.3"),
            (stored.replace(b'"id"', b'"b"'), "10.0.0.3"),
            (stored, "x"),
        ):
            file.write_bytes(content)
            agent = self.start(targets)
            self.assertEqual(self.endpoints, [""])
            self.stop(agent)

    def test_new_agent_inherits_no_instructions(self):
        self.instruct(DB, revision=7)
        self.start()
        self.node.agent = "another"
        self.instruct(WEB, revision=1, seconds=2)
        self.assertEqual((self.endpoints, self.report.revision), (["web"], 1))

    def test_successor_gets_the_instructions_before_a_process_that_has_waited_longer(self):
        first, waiting, successor = self.start(), self.start(), self.start()
        successor.check_in.is_guest = True
        self.net.advance(2)
        first.stopService()
        waiting.check_in.pause()
        waiting.check_in.resume()  # Its next attempt comes at the worst moment.
        successor.check_in.inherit()
        self.net.advance(30)
        self.assertEqual([each.check_in.is_following for each in (waiting, successor)], [False, True])

    def test_second_process_takes_over_when_the_first_stops(self):
        self.instruct(DB)
        first = self.start()
        second = self.start(listeners="own/4000")
        self.assertEqual(self.endpoints, ["db", "own"])
        self.assertIn("does not follow", second.managed.summary)
        self.stop(first)
        self.net.advance(3)
        self.assertEqual(self.endpoints, ["db", "own"])
        self.assertIn(b"check-in", header_value(self.tunnel("own").request.headers, b"x-pico-capabilities"))

    def test_large_report_is_shortened_and_still_lists_every_service(self):
        self.start(",".join(f"{'a' * 40}{number}" for number in range(64)))
        self.instruct(*(service(f"e{number}", "tcp://" + "\N{SNOWMAN} " * 30) for number in range(32)))
        self.assertEqual(len(self.check().results) + self.report.diagnosis.omitted, 32)
        self.assertEqual([each.state for each in self.report.services], ["refused"] * 32)


class ServiceTests(ManagedTestCase):
    def test_service_is_used_and_closed_without_disturbing_the_others(self):
        agent = self.start(listeners="own/tcp://db:5432", **{"connect.shared_tunnels": "false"})
        other = service("other", DB.address)
        self.instruct(DB, other)
        clients = [self.use(name, data=b"hello") for name in ("db", "other", "own")]
        self.assertTrue(all(each.received.endswith(b"hello") for each in clients))
        self.assertIn("targets: 10.0.0.3; managed services: db -> tcp://10.0.0.3:5432 (applied)", agent.managed.summary)
        self.instruct(other, by="bob", seconds=0.1)
        self.assertEqual(([bool(each.lost) for each in clients], self.echoes.open), ([True, False, False], 2))
        self.assertEqual(len(self.node.tunnels), 3)
        log = self.log.messages("client")
        self.assertIn("info: the operator ada has asked for db -> tcp://10.0.0.3:5432, for clients with a token", log)
        self.assertIn("info: the operator bob has closed db -> tcp://10.0.0.3:5432", log)

    def test_services_get_their_own_tunnels_at_a_node_that_offers_sharing_but_resets_all_registrations(self):
        self.node.lacks.remove(b"shared")
        self.instruct(DB)
        self.start()
        self.net.advance(10)
        self.assertEqual(self.endpoints, ["db"])
        self.assertIn("the shared connection keeps failing", "".join(self.log.messages("client")))

    def test_change_ends_the_connections_unless_only_the_operator_differs(self):
        self.instruct(DB)
        self.start()
        client = self.use("db")
        self.instruct(service("db", DB.address, by="bob"))
        self.assertFalse(client.lost)
        self.instruct(service("db", "tcp://10.0.0.3:22"))
        self.assertTrue(client.lost)
        self.assertEqual((self.echoes.open, self.states), (0, ["applied"]))

    def test_http_options_reach_the_service(self):
        self.db.listenTCP(80, web := Service())
        self.instruct(service("web", "http://db/app", host="router.lan"))
        self.start()
        self.assertTrue(self.use("web", None).received.endswith(b"hello"))
        self.assertTrue(web.received.startswith(b"GET /app/ HTTP/1.1\r\nHost: router.lan\r\n"), web.received)

    def test_private_and_expiring_tunnels_are_restricted(self):
        self.instruct(DB, WEB, service("ssh", "tcp://db:22", public=True, expires=START + 60))
        self.start()
        heads = [self.tunnel(name).request for name in ("db", "web", "ssh")]
        self.assertEqual([each.path.endswith(b"/restricted") for each in heads], [True, False, True])
        offers = [header_value(each.headers, b"x-pico-capabilities") for each in heads]
        self.assertEqual([b"private" in each for each in offers], [True, False, False])
        self.assertEqual([header_value(each.headers, b"x-pico-expires") for each in heads], [b"", b"", b"1800000060"])

    def test_private_service_stays_closed_at_a_node_that_does_not_agree(self):
        self.node.lacks.add(b"private")
        self.instruct(DB)
        self.start()
        self.assertEqual(self.endpoints, [""])
        self.assertEqual(self.states, ["failed this node would not keep the service private; update it"])

    def test_service_expires_by_the_nodes_clock_also_after_a_restart_without_the_database(self):
        self.instruct(service("db", DB.address, expires=START + 100))
        self.stop(self.start())
        self.node.is_database_up = False
        self.start()
        client = self.use("db")
        self.net.advance(99.9 - self.host.seconds())
        self.assertFalse(client.lost)
        self.net.advance(0.2)
        self.assertEqual((bool(client.lost), self.echoes.open, self.endpoints), (True, 0, [""]))

    def test_own_listener_wins_also_if_it_is_added_later(self):
        self.instruct(DB, DB)
        agent = self.start()
        self.assertEqual(self.states, ["applied", "refused already has another managed service for db"])
        client = self.use("db")
        agent.endpoints.use([parse_listener("DB/4000")])
        self.net.advance(1)
        self.assertEqual((bool(client.lost), self.endpoints), (True, ["DB"]))
        self.assertEqual(self.states, ["refused already has a listener of its own for db"] * 2)
        agent.endpoints.use([])
        self.net.advance(2)
        self.assertEqual(self.endpoints, ["db"])

    def test_narrowed_targets_close_only_what_they_no_longer_cover(self):
        self.host.listenTCP(22, self.echoes)
        self.instruct(DB, service("named", "tcp://db:5432"), service("ssh", "tcp://localhost:22"))
        agent = self.start("localhost,10.0.0.0/24")
        clients = [self.use(name) for name in ("db", "named", "ssh")]
        prepare_targets(agent, ["localhost", "10.0.0.4"])()
        self.net.advance(0.4)
        self.assertEqual([bool(each.lost) for each in clients], [True, True, False])
        self.assertEqual(
            self.states, ["refused does not allow 10.0.0.3:5432", "refused does not allow db:5432", "applied"]
        )

    def test_reload_can_give_a_running_agent_its_first_targets(self):
        self.instruct(DB)
        prepare_targets(self.start("", listeners="own/4000"), ["10.0.0.3"])()
        self.net.advance(4)
        self.assertEqual((self.endpoints, self.states), (["db", "own"], ["applied"]))

    def test_name_without_an_address_is_tried_again(self):
        self.instruct(service("db", "tcp://later:5432"))
        self.start()
        self.assertEqual(self.states, ["failed there is no address for the name later"])
        self.resolver.addresses["later"] = ["10.0.0.3"]
        self.net.advance(31)
        self.assertEqual(self.states, ["applied"])

    def test_targets_need_an_identity(self):
        error = self.assertRaises(
            ConfigError, make_agent, AgentConfig(targets=("localhost",)), Runtime(self.host, self.host)
        )
        self.assertIn("pico join", str(error))


class ServiceStateTests(ManagedTestCase):
    def told(self):
        return [f"{endpoint}: {text}" for endpoint, text in self.node.notices if text.startswith("service")]

    def test_connections_count_and_statuses_do_not(self):
        self.start("", listeners="web/4000")
        self.assertEqual(self.told(), [])
        for _ in range(3):
            self.use("web", None)
        self.host.listenTCP(4000, web := Service())
        web.response = b"HTTP/1.1 500 Error\r\nContent-Length: 0\r\n\r\n"
        self.use("web", None)
        self.net.advance(3)
        self.assertEqual(self.told(), ["web: service fails: connection refused", "web: service works"])

    def test_repeated_internal_errors_count_as_a_failure_until_they_stop(self):
        self.start("", listeners="db/tcp://22")
        self.host.nameResolver.resolveHostName, told = lambda *arguments, **options: 1 / 0, []
        for _ in range(3):
            told.append(self.told())
            self.use("db")
            self.net.advance(300)
        self.assertEqual((told, len(self.flushLoggedErrors(ZeroDivisionError))), ([[]] * 3, 3))
        self.net.advance(310)
        self.assertEqual(
            self.told(), ["db: service fails: the agent has internal errors; see its log", "db: service works"]
        )

    def test_new_tunnel_is_told_and_a_flapping_service_is_damped(self):
        self.start("", listeners="db/tcp://22")
        for _ in range(50):
            port = self.host.listenTCP(22, self.echoes)
            self.use("db")
            port.stopListening()
            self.use("db")
            self.net.advance(0.1)
        self.net.advance(3)
        self.assertLessEqual(len(self.told()), 3)
        self.node.notices.clear()
        self.tunnel("db").session.abort()
        self.net.advance(5)
        self.assertEqual(self.told(), ["db: service fails: connection refused"])

    def test_udp_service_works_once_it_responds(self):
        class Responder(DatagramProtocol):
            def datagramReceived(self, datagram, addr):
                self.transport.write(datagram, addr)

        self.db.listenUDP(53, Responder())
        self.instruct(service("dns", "udp://db:53"))
        self.start()
        client = self.use("dns", Kind.UDP, b"\0\2hi")
        self.net.advance(1)
        self.assertEqual((client.received[-2:], self.told()), (b"hi", ["dns: service works"]))

    def test_node_without_the_capability_is_not_told(self):
        self.node.lacks.add(b"service-state")
        self.start("", listeners="web/4000")
        self.use("web", None)
        self.assertEqual(self.told(), [])


class RealServiceTests(ManagedTestCase):
    def get(self, endpoint, host, *lines):
        client = RecordingProtocol()
        self.tunnel(endpoint).session.open_stream().attach(client)
        client.transport.write("\r\n".join(["GET / HTTP/1.1", f"Host: {host}", *lines, "", ""]).encode())
        self.net.advance(0.01)
        return client.received

    def test_new_service_gets_its_own_name_only_in_place_of_a_nodes_name(self):
        self.db.listenTCP(80, site := Service())
        site.response = b"HTTP/1.1 302 Found\r\nLocation: http://db/login\r\nContent-Length: 0\r\n\r\n"
        services = [service("new", "http://db", own_host=True), service("old", "http://db")]
        services.append(service("set", "http://db", host="wiki"))
        self.instruct(*services, node_names=("example.com", "new.example.org"), proxy_port=8000)
        self.start()
        for endpoint, host, expected in (
            *(
                ("new", each, "db")
                for each in ("example.com", "Example.com.:443", "node", "10.0.0.1:8000", "[::1]:8000")
            ),
            *(("new", each, each) for each in ("new.example.com", "new.example.org", "wiki", "10.0.5.9:8080")),
            ("new", "example.com", "db"),
            ("old", "example.com", "example.com"),
            ("set", "example.com", "wiki"),
        ):
            site.received = b""
            response = self.get(endpoint, host)
            self.assertIn(f"\r\nHost: {expected}\r\n".encode(), site.received)
            if endpoint != "set":
                self.assertIn(f"Location: http://{host if expected == 'db' else 'db'}/login".encode(), response)

    def test_service_stays_open_when_an_update_lets_the_agent_see_that_it_gets_its_own_name(self):
        self.db.listenTCP(80, site := Service())
        self.instruct(service("web", "http://db"))
        self.start()
        tunnel = self.tunnel("web")
        self.get("web", "node")
        self.instruct(service("web", "http://db", own_host=True))
        self.get("web", "node")
        self.assertEqual((self.tunnel("web"), re.findall(rb"Host: (\w+)", site.received)), (tunnel, [b"node", b"db"]))

    def test_service_has_its_own_ca_and_response_timeout(self):
        authority = Authority()
        self.db.listenTCP(443, authority.secured(Service(), "db", self.host))
        ca = x509.load_pem_x509_certificate(authority.certificate).public_bytes(Encoding.DER)
        self.instruct(service("a", "https://db", ca=(ca,), timeout=300), service("b", "https://db"))
        self.start()
        self.assertRegex(self.get("a", "h"), rb"(?s)timeout: 300.*HTTP/1.1 200")
        self.assertIn(b" 502 ", self.get("b", "h"))
        self.instruct(service("a", "https://db"))  # A node of 0.3.0 has stored the same request again.
        self.assertRegex(self.get("a", "h"), rb"(?s)timeout: 300.*HTTP/1.1 200")

    def test_service_that_another_agent_has_kept_out_is_opened_again(self):
        self.instruct(WEB)
        self.start()
        self.tunnel("web").carrier.notify(NO_REQUESTS.encode())
        self.net.advance(6)
        self.assertIn("failed another agent of the endpoint has access rules", self.states[0])
        self.net.advance(60)
        self.assertEqual((self.states, self.endpoints), (["applied"], ["web"]))

    def test_slow_name_is_looked_up_once_for_many_connections_and_does_not_close_its_service(self):
        self.instruct(service("db", "tcp://db:5432"))
        self.resolver.slow["db"] = lookups = []
        self.start()
        self.net.advance(6)
        for _ in range(30):
            self.use("db")
        self.assertEqual((self.states, len(lookups)), (["applied"], 1))
        self.assertEqual(self.check(seconds=5).results[0].problem, "DNS has not resolved the name within 4s")
        self.resolver.slow.clear()
        lookups[0]()
        self.net.advance(0.1)
        self.assertEqual(self.echoes.open, 30)

    def test_connection_that_times_out_in_its_lookup_names_dns(self):
        self.instruct(WEB)
        self.start()
        self.resolver.slow["db"] = []
        self.use("web", None)
        self.net.advance(14)
        self.assertIn(("web", "service fails: DNS has not resolved its name in time"), self.node.notices)
        self.assertIn("check the name servers", self.log.messages("proxy.http")[0])

    def test_service_that_drops_a_websocket_for_its_origin_gets_a_hint(self):
        self.db.listenTCP(80, ServerFactory.forProtocol(_HangsUp))
        self.instruct(WEB)
        self.start()
        self.get("web", "h", "Connection: Upgrade", "Upgrade: websocket", "Origin: https://h")
        self.assertIn("may reject the Origin of WebSockets", self.log.messages("proxy.http")[0])


class _HangsUp(Protocol):
    def dataReceived(self, data):
        self.transport.loseConnection()
