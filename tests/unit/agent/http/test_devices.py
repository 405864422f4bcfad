"""What the web servers of routers, cameras and controllers need from an agent."""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec
from OpenSSL import SSL
from twisted.internet.interfaces import IOpenSSLContextFactory
from twisted.protocols.tls import TLSMemoryBIOFactory
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from pico.agent.http.backend import CLOSE_WAIT, MAX_WAITING
from pico.config.connect import Connect
from pico.config.listener import HTTPClient, ListenerConfig, ServiceTLS
from pico.errors import ConfigError
from pico.net.http.client import FRESH
from tests.log_events import keep_log_events
from tests.unit.agent.agent_network import OK, AgentNetwork, Service, request
from tests.unit.net.tls import Authority, with_malformed_certificate

GET = request(b"GET /")
LAST = b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\nok"
LAN = "192.168.7.1"


class DeviceCase(SynchronousTestCase):
    def start(self, addr="service:4000", host="service", port=4000, secured=None, **settings):
        self.log = keep_log_events(self)
        self.net = AgentNetwork(ListenerConfig(endpoint_id="e", addr=addr, **settings))
        self.service = Service(self.net.host(host), port, secured=secured)
        self.net.start()

    @property
    def warnings(self):
        return "\n".join(self.log.messages("proxy.http"))


class HeaderTests(DeviceCase):
    def test_well_known_names_in_lower_case_get_their_usual_spelling(self):
        self.start()
        same = (b"x-own: 1", b"aCCept: a", b"RANGE: b")
        self.net.request(request(b"GET /", b"cookie: a=b", b"soapaction:x", b"referer: /a", *same))
        expected = request(b"GET /", b"Cookie: a=b", b"SOAPAction:x", b"Referer: /a", *same)
        self.assertEqual(self.service.last.take(), expected)

    def test_node_receives_a_flawed_response_as_strict_http(self):
        self.start()
        client = self.net.request(GET)
        self.net.send(self.service.last, b"HTTP/1.1  200OK\r\r\nx\r\nTransfer-Encoding: chunked\n\n2\nok\n0\n\n")
        self.assertEqual(client.take(), b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n")
        self.assertEqual(self.service.open, [])


class LimitTests(DeviceCase):
    def limit(self, connections, **settings):
        self.start(http_client=HTTPClient(max_conns=connections), **settings)

    def settle(self):
        for _ in range(2):
            self.net.advance(CLOSE_WAIT)

    def test_requests_wait_in_order_whether_or_not_connections_are_kept(self):
        for response, connections in ((OK, 2), (LAST, 5)):
            self.limit(2)
            clients = [self.net.request(request(b"GET /%d" % number)) for number in range(5)]
            for number in range(5):
                self.assertLessEqual(len(self.service.open), 2)
                (peer,) = (each for each in self.service.open if b"GET /%d " % number in each.received)
                self.net.send(peer, response)
                self.settle()
            self.assertEqual(([each.take() for each in clients], len(self.service.peers)), ([OK] * 5, connections))
            self.net.stop_all()

    def test_cancelled_requests_leave_the_queue_and_free_their_connection(self):
        self.limit(1)
        first, second, _ = (self.net.request(request(b"GET /%d" % number)) for number in range(3))
        self.net.close(second)
        self.net.close(first)
        self.settle()
        self.assertEqual([peer.take()[:6] for peer in self.service.peers], [b"GET /0", b"GET /2"])

    def test_idle_connection_that_cannot_be_used_is_closed_before_a_new_one_is_opened(self):
        for first in (GET, request(b"GET /", b"Authorization: NTLM x")):
            self.limit(1)
            self.net.request(first)
            self.net.send(self.service.last, OK)
            self.net.advance(2 * FRESH)
            self.net.request(request(b"POST /", b"Content-Length: 1", body=b"x"))
            self.assertEqual(self.service.open, [])
            self.settle()
            self.assertEqual(self.service.last.take()[-5:], b"\r\n\r\nx")

    def test_upgraded_connection_counts_until_it_ends(self):
        self.limit(1)
        upgraded = self.net.request(request(b"GET /", b"Connection: Upgrade", b"Upgrade: x"))
        self.net.send(self.service.last, b"HTTP/1.1 101 S\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n")
        self.net.request(GET)
        self.settle()
        self.assertEqual(len(self.service.peers), 1)
        upgraded.transport.abortConnection()
        self.settle()
        self.assertEqual(self.service.last.take(), GET)

    def test_waiting_requests_fail_if_the_service_goes_down(self):
        self.limit(1)
        clients = [self.net.request(GET) for _ in range(3)]
        self.service.stop_listening()
        self.net.send(self.service.last, LAST)
        self.settle()
        self.assertEqual([each.take()[9:12] for each in clients], [b"200", b"502", b"502"])

    def test_number_of_waiting_requests_is_limited(self):
        self.limit(1)
        clients = [self.net.request(GET) for _ in range(MAX_WAITING + 2)]
        self.assertEqual([each.take()[9:12] for each in clients[-2:]], [b"", b"502"])

    def test_limit_is_refused_for_http2(self):
        self.assertRaises(ConfigError, self.limit, 1, http2=True)

    def test_log_names_the_limit_once_if_a_service_drops_connections_while_it_serves_others(self):
        self.start()
        for serves_others, hints in ((False, 0), (True, 1), (True, 1)):
            for _ in range(3):
                self.net.request(GET)
            for peer in self.service.open[serves_others:]:
                peer.transport.abortConnection()
            self.net.advance(1)
            if not serves_others:
                self.net.request(GET)
            self.net.send(self.service.open[0], LAST)
            self.assertEqual(self.warnings.count("--http-client.max-conns (http_client.max_conns) to 6"), hints)


class RedirectTests(DeviceCase):
    def redirect(self, location, **settings):
        """Return where the visitor is sent."""
        self.start(f"{LAN}:82", LAN, 82, **settings)
        for _ in range(2):
            client = self.net.request(GET)
            self.net.send(
                self.service.last, f"HTTP/1.1 302 \r\nLocation: {location}\r\nContent-Length: 0\r\n\r\n".encode()
            )
        return client.take().split(b"\r\n")[1].decode().removeprefix("Location: ")

    def test_log_names_rewrite_host_once_and_without_the_query(self):
        for origin in (f"http://{LAN}:82", f"http://{LAN}", "http://e.test:82", "http://10.0.0.1", f"https://{LAN}"):
            self.assertEqual(self.redirect(f"{origin}/?secret"), f"{origin}/?secret")
            self.assertIn(f"redirects visitors to {origin}, ", self.warnings)
            self.assertEqual((self.warnings.count("--rewrite-host"), self.warnings.count("secret")), (1, 0))

    def test_rewriting_the_host_covers_the_address_of_the_service(self):
        for settings in ({"rewrite_host": True}, {"host_header": "device.lan"}):
            for origin in (f"http://{LAN}:82", f"http://{LAN}", f"http://{LAN}:80", f"//{LAN}"):
                self.assertEqual((self.redirect(f"{origin}/a", **settings), self.warnings), ("http://e.test/a", ""))

    def test_redirect_to_https_is_not_turned_into_a_loop(self):
        self.assertEqual(self.redirect(f"https://{LAN}/", rewrite_host=True), f"https://{LAN}/")
        self.assertIn("if that is the service's HTTPS port, give the agent that address", self.warnings)

    def test_other_redirects_are_not_logged(self):
        for location in ("/a", "http://e.test/a", "https://example.com:82/", "http://127.0.0.1:5000/callback"):
            self.assertEqual((self.redirect(location), self.warnings), (location, ""))


@implementer(IOpenSSLContextFactory)
class _Context:
    def __init__(self, context):
        self.getContext = lambda: context


class OldTLSTests(DeviceCase):
    def setUp(self):
        folder = Path(self.enterContext(TemporaryDirectory()))
        authority = Authority()
        self.cert, self.key = authority.write_files(folder, "service")
        self.ca = str(folder / "ca.pem")
        Path(self.ca).write_bytes(authority.certificate)

    def ask(self, tls, version=SSL.TLS1_2_VERSION, malformed=False):
        context = SSL.Context(SSL.TLS_METHOD)
        context.set_cipher_list(b"ALL:@SECLEVEL=0")
        context.set_max_proto_version(version)
        context.use_certificate_file(self.cert)
        if malformed:
            with_malformed_certificate(context, self.cert)
        context.use_privatekey_file(self.key)

        def secured(factory, host, clock):
            return TLSMemoryBIOFactory(_Context(context), False, factory, clock)

        self.start("https://service:4000", secured=secured, tls=tls)
        return self.net.request(GET)

    def test_old_versions_need_the_option_which_the_error_names(self):
        for version in (SSL.TLS1_VERSION, SSL.TLS1_1_VERSION):
            self.assertIn(b" 502 ", self.ask(ServiceTLS(insecure_skip_verify=True), version).take())
            self.assertIn("--tls-legacy (tls.legacy)", self.warnings)
            self.ask(ServiceTLS(root_cas=self.ca, legacy=True), version)
            self.assertEqual(self.service.last.take(), GET)

    def test_certificate_is_still_verified(self):
        self.assertIn(b" 502 ", self.ask(ServiceTLS(legacy=True), SSL.TLS1_VERSION).take())
        self.assertIn("set tls.root_cas", self.warnings)

    def test_tunnel_has_no_such_option(self):
        self.assertNotIn("legacy", msgspec.structs.asdict(Connect().tls))

    def test_malformed_certificate_is_accepted_only_without_verification(self):
        self.ask(ServiceTLS(insecure_skip_verify=True), malformed=True)
        self.assertEqual(self.service.last.take(), GET)
        client = self.ask(ServiceTLS(insecure_skip_verify=True, pinned_keys=("sha256//x",)), malformed=True)
        self.assertIn(b" 502 ", client.take())
        self.assertIn("its certificate is malformed", self.warnings)

    def test_response_without_a_length_is_complete_only_after_an_orderly_close(self):
        def cut_record(secured):
            secured.transport.write(b"\x17\x03\x03\x00\x20abc")
            secured.transport.loseConnection()

        strict, legacy = ServiceTLS(root_cas=self.ca), ServiceTLS(root_cas=self.ca, legacy=True)
        for tls, close, complete in (
            (strict, lambda secured: secured.loseConnection(), True),
            (legacy, lambda secured: secured.transport.loseConnection(), True),
            (ServiceTLS(insecure_skip_verify=True), lambda secured: secured.transport.loseConnection(), True),
            (legacy, lambda secured: secured.transport.abortConnection(), False),
            (legacy, cut_record, False),
            (strict, lambda secured: secured.transport.loseConnection(), False),
        ):
            client = self.ask(tls)
            self.net.send(self.service.last, b"HTTP/1.0 200 OK\r\n\r\nok")
            self.net.advance(0)
            close(self.service.last.transport)
            self.net.advance(1)
            self.assertEqual(client.take().endswith(b"ok\r\n0\r\n\r\n"), complete, (tls, close))
        self.assertIn("close_notify alert of TLS; allow that with --tls-legacy", self.warnings)
