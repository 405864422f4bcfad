"""The gateway's port: which endpoint a host leads to, what pages of other sites get, and the gateway's own pages."""

from __future__ import annotations

import json

from pico.config.forward import GatewayConfig
from pico.config.listener import ListenerConfig
from pico.errors import ListenError
from pico.forwarder.gateway import GatewayService
from pico.node.fleet.membership.ledger import CHECK_INTERVAL
from pico.wire.staff import SIGNED_OUT
from tests.unit.forwarder.forwarder_case import ALL, PORT, ForwarderTestCase, TwoLoopbacks, token_of
from tests.unit.node.fleet.memory_fleet import Device
from tests.unit.node.server.login_browser import location_of
from tests.unit.node.server.network import Service

ACME = f"web.acme.localhost:{PORT}"
TYPED = ("Sec-Fetch-Site: none", "Sec-Fetch-Dest: document")


class GatewayTestCase(ForwarderTestCase):
    def setUp(self):
        super().setUp()
        self.add_customer("acme")
        self.start_gateway()

    def page(self, host, path="/", *lines):
        response = self.request(host, path, *lines)
        return response.body.decode() if response.status == 200 else response.status


class ProgramTests(GatewayTestCase):
    def test_program_names_the_endpoint_in_headers_only_at_the_gateways_own_host(self):
        self.add_customer("globex")
        for host, lines, expected in (
            ("localhost", ["x-pico-endpoint: globex/web"], "globex"),
            ("127.0.0.1", ["x-pico-endpoint: web", "x-pico-tenant-id: globex"], "globex"),
            (ACME, ["x-pico-endpoint: globex/web", "x-pico-tenant-id: globex"], "acme"),
            ("localhost", ["x-pico-endpoint: globex/web", "x-pico-tenant-id: acme"], 400),
            ("localhost", ["x-pico-endpoint: globex/web", "Sec-Fetch-Site: same-origin"], 403),
            ("localhost", ["x-pico-endpoint: globex/web", "Origin: http://localhost"], 403),
            ("localhost", [], 400),
        ):
            self.assertEqual(self.page(host, "/", *lines), expected, lines)
        self.assertEqual(self.page("localhost", "/_pico/fleet/agents", "x-pico-endpoint: acme/web"), 403)

    def test_only_webkit_gets_a_cookie_without_secure(self):
        self.services["acme"].response = b"HTTP/1.1 204 -\r\nSet-Cookie: a=secure; Secure; HttpOnly\r\n\r\n"
        for agent, cookie in (
            ("Mozilla/5.0 AppleWebKit/605.1.15 Version/26.0 Safari/605.1.15", b"a=secure; HttpOnly\r\n"),
            ("Mozilla/5.0 AppleWebKit/537.36 Chrome/156.0 Safari/537.36", b"a=secure; Secure; HttpOnly\r\n"),
        ):
            self.assertIn(cookie, self.request(ACME, "/", f"User-Agent: {agent}").received)

    def test_form_of_another_site_is_refused_without_a_link_that_would_drop_it(self):
        page = self.request(ACME, "/acs", "Sec-Fetch-Site: cross-site", "Sec-Fetch-Dest: document", method="POST")
        self.assertEqual((page.status, b"Continue" in page.body), (403, False))


class SidecarTests(ForwarderTestCase):
    def setUp(self):
        super().setUp()
        self.add_customer("acme")
        self.start_gateway(grace_period=25)
        self.services["acme"].response = b""

    def test_stopping_gateway_is_not_ready_and_ends_after_its_last_request(self):
        self.assertEqual(self.request("localhost", "/_pico/ready").status, 200)
        waiting = self.request(ACME)
        stopped = self.gateway.stopService()
        self.assertEqual(self.request("localhost", "/_pico/ready").status, 503)
        self.assertNoResult(stopped)
        self.net.send(self.services["acme"].connections[-1], b"HTTP/1.1 204 No Content\r\n\r\n")
        self.net.advance(3)
        self.assertEqual(waiting.status, 204)
        self.successResultOf(stopped)

    def test_connection_to_an_address_lasts_for_the_grace_period(self):
        client = self.send(self.address("acme/db").port, b"x")
        stopped = self.gateway.stopService()
        self.net.advance(24)
        self.assertFalse(client.lost)
        self.net.advance(2)
        self.assertTrue(client.lost)
        self.successResultOf(stopped)


class HostTests(GatewayTestCase):
    def test_host_names_the_endpoint_and_its_tenant(self):
        self.add_customer("globex")
        for host, expected in (
            (ACME, "acme"),
            ("web.globex.localhost", "globex"),
            ("WEB.ACME.localhost", "acme"),
            ("web.initech.localhost", 502),
            ("web.acme.example.com", 421),
            ("web.acme", 421),
            ("web.x--zz.localhost", 421),
        ):
            self.assertEqual(self.page(host), expected, host)

    def test_capitals_never_lead_to_a_tenant_while_its_namesake_exists(self):
        self.net.join(Device(self.net.invite("idle", tenant="Acme")))
        self.net.advance(CHECK_INTERVAL + 2)
        for host in ("web.Acme.localhost", "web.ACME.localhost:7000"):
            self.assert_refused(self.request(host), 403, "ambiguous tenant")
        self.add_customer("Acme")
        for host, expected in ((ACME, "acme"), ("WEB.acme.LOCALHOST", "acme"), ("web.X---41CME.localhost", "Acme")):
            self.assertEqual(self.page(host), expected, host)

    def test_namesake_that_has_not_joined_counts_too(self):
        self.net.agent(Service(), "web", token=token_of("Acme", pico={"tenant": "Acme", "endpoints": ["*"]}), node="b")
        self.net.advance(3)
        self.assertEqual(self.page("web.Acme.localhost"), 403)

    def test_service_gets_neither_the_token_nor_what_a_client_says_in_its_place(self):
        self.add_customer("globex")
        lines = ("x-pico-tenant-id: globex", "x-pico-endpoint: db", "x-pico-authorization: Bearer x")
        self.assertEqual(self.page(ACME, "/", *lines), "acme")
        self.assertNotIn(b"x-pico", self.services["acme"].received.lower())

    def test_browser_is_sent_to_the_host_with_the_tenant_of_the_token(self):
        self.use_token(token_of("acme"))
        self.assertEqual(self.page("web.localhost"), "acme")
        response = self.request(f"web.localhost:{PORT}", "/a?b", "Sec-Fetch-Site: same-origin")
        self.assertEqual((response.status, location_of(response)), (307, f"http://{ACME}/a?b"))
        self.assertEqual(self.page(ACME, "/", "Sec-Fetch-Site: same-origin"), "acme")

    def test_browser_stays_at_a_host_if_the_tenant_has_no_hostname(self):
        tenant = "A" * 40
        self.add_customer(tenant)
        self.use_token(token_of(tenant))
        self.assertEqual(self.page("web.localhost", "/", "Sec-Fetch-Site: same-origin"), tenant)

    def test_name_without_a_tenant_waits_for_the_first_token(self):
        self.add_customer("")
        self.token = ""
        self.restart_gateway()
        for response in (self.request("web.localhost"), self.ask("db")):
            self.assert_refused(response, 503, "no token")
        self.assertEqual(self.ask("acme/db").status, 200)

    def test_next_node_is_used_when_one_fails_and_the_last_failure_is_explained(self):
        self.add_customer("globex", node="b")
        self.net.machines["a"].crash()
        self.net.advance(20)
        self.assertEqual(self.page("web.globex.localhost"), "globex")
        self.net.machines["b"].crash()
        response = self.request(ACME)
        self.assert_refused(response, 502, "node unreachable")
        self.assertIn(b"cannot connect to http://", response.body)

    def test_refusal_of_a_node_is_logged_once(self):
        self.use_token(token_of("globex"))
        for _ in range(3):
            self.assertNotEqual(self.page(ACME), "acme")
        self.assertEqual(len([each for each in self.log.events if each.get("name") == "acme/web"]), 1)

    def test_program_that_has_the_port_on_ipv6_keeps_the_gateway_from_starting(self):
        self.gateway.stopService()
        self.net.host("desk-ipv6").listenTCP(PORT, Service())
        self.assertRaises(ListenError, self.start_gateway)


class SiteTests(GatewayTestCase):
    def test_only_the_pages_of_the_same_tenant_at_the_same_port_are_the_same_site(self):
        for origin, expected in (
            (f"http://wiki.acme.localhost:{PORT}", "acme"),
            ("http://wiki.acme.localhost:7001", 403),
            (f"http://wiki.acme.localhost:1{PORT}", 403),
            (f"http://web.globex.localhost:{PORT}", 403),
            (f"http://acme.localhost:{PORT}", 403),
            (f"http://wiki.acme.example.com:{PORT}", 403),
        ):
            self.assertEqual(self.page(ACME, "/", "Sec-Fetch-Site: same-site", f"Origin: {origin}"), expected, origin)

    def test_endpoints_without_a_tenant_are_different_sites(self):
        self.add_customer("")
        self.use_token(token_of(""))
        self.assertEqual(self.page(f"web.localhost:{PORT}", "/", f"Origin: http://web.localhost:{PORT}"), "public")
        self.assertEqual(self.page(f"web.localhost:{PORT}", "/", f"Origin: http://db.localhost:{PORT}"), 403)

    def test_typed_address_opens_the_start_page_and_follows_its_redirect(self):
        self.assertEqual(self.page(ACME, "/login", *TYPED), 403)
        service = self.services["acme"]
        page = service.response
        service.response = b"HTTP/1.1 302 Found\r\nLocation: /login\r\nContent-Length: 0\r\n\r\n"
        self.assertEqual(self.page(ACME, "/", *TYPED), 302)
        service.response = page
        self.assertEqual(self.page(ACME, "/login", *TYPED), "acme")

    def test_browser_does_not_cache_the_redirect_of_a_typed_address(self):
        self.services["acme"].response = b"HTTP/1.1 301 Moved\r\nLocation: /login\r\nContent-Length: 0\r\n\r\n"
        self.assertIn(b"Cache-Control: no-store", self.request(ACME, "/", *TYPED).received)
        self.assertNotIn(b"no-store", self.request(ACME, "/").received)

    def test_location_counts_only_in_a_redirect(self):
        self.services["acme"].response = b"HTTP/1.1 201 Created\r\nLocation: //other/\r\nContent-Length: 0\r\n\r\n"
        self.assertEqual(self.page(ACME, "/", *TYPED), 201)
        self.services["acme"].response = b"HTTP/1.1 302 Found\r\nLocation: //other/\r\nContent-Length: 0\r\n\r\n"
        self.assertIn("Leave this site?", self.page(ACME, "/", *TYPED))

    def test_automated_browser_may_open_any_page(self):
        self.restart_gateway(self.make_nodes(trust_address_bar=True))
        self.assertEqual(self.page(ACME, "/restart", *TYPED), "acme")


class OwnPageTests(GatewayTestCase):
    def test_start_page_is_at_the_gateways_own_hosts(self):
        for host in ("localhost", f"127.0.0.1:{PORT}", f"[::1]:{PORT}"):
            self.assertIn("<h1>Gateway</h1>", self.page(host, "/?a", "Accept: text/html"))
        self.assertEqual(self.request("localhost", method="POST").status, 404)

    def test_requests_for_addresses_are_checked(self):
        for method, path, lines, status, allowed in (
            ("GET", "/other", (), 404, None),
            ("GET", "/addressesx", (), 404, None),
            ("PUT", "/addresses/acme/db", ("Origin: http://localhost:7000",), 403, None),
            ("GET", "/addresses", ("Sec-Fetch-Site: none",), 403, None),
            ("PUT", "/addresses", (), 405, b"Allow: GET"),
            ("GET", "/addresses/acme/db", (), 405, b"Allow: PUT, DELETE"),
            ("PUT", "/addresses/a/b/c", (), 400, None),
            ("PUT", "/addresses/%ff", (), 400, None),
            ("DELETE", "/addresses/acme/db", (), 404, None),
        ):
            response = self.request("localhost", path, *lines, method=method)
            self.assertEqual(response.status, status, (method, path))
            self.assertEqual(next((each for each in response.head.split(b"\r\n") if b"Allow:" in each), None), allowed)
        self.assertEqual(json.loads(self.page("localhost", "/addresses")), {})


class SpellingTests(ForwarderTestCase):
    def setUp(self):
        super().setUp()
        self.add_customer("acme")

    def test_hostname_names_an_address_and_a_header_if_the_token_is_for_several_tenants(self):
        self.start_gateway()
        self.assertEqual(self.address("db.acme"), self.address("acme/db"))
        self.assertEqual(self.request("localhost", "/", "x-pico-endpoint: web.acme").body, b"acme")
        self.assertNotEqual(self.address("db.Acme"), self.address("acme/db"))

    def test_name_with_a_dot_has_no_tenant_for_staff(self):
        self.token = SIGNED_OUT
        self.start_gateway()
        self.assertNotEqual(self.address("db.acme"), self.address("acme/db"))

    def test_forward_http_takes_a_hostname_from_its_first_request_on(self):
        for self.token in (token_of(ALL), token_of("acme")):
            port = self.forward("web.acme", "http")
            self.assertEqual([self.reached(port), self.reached(port)], ["acme", "acme"])

    def test_endpoint_whose_name_has_a_dot_keeps_its_meaning_and_is_looked_up_once(self):
        listeners = (ListenerConfig(endpoint_id="web.acme", addr="4000"),)
        self.start_agent("dotted", Service(b"dotted"), listeners, private=True)
        self.token = token_of("acme")
        port = self.forward("web.acme", "http")
        self.assertEqual([self.reached(port), self.reached(port)], ["dotted", "dotted"])
        self.assertEqual(self.metric('pico_proxy_streams_total{protocol="udp",reason="wrong protocol"}'), 1)


class FallbackPortTests(ForwarderTestCase):
    def test_gateway_takes_its_fallback_port_if_another_program_has_the_usual_one(self):
        for host in (self.net.host("desk-ipv6"), self.desk):
            taken = host.listenTCP(PORT, Service())
            reactor = TwoLoopbacks(self.desk)
            config = GatewayConfig(grace_period=0)
            gateway = GatewayService(self.make_nodes(), config, "", reactor, lambda _: None, fallback_port=7001)
            self.run_service(gateway)
            self.assertEqual(self.request("localhost", "/_pico/ready", port=7001).status, 200)
            gateway.stopService()
            taken.stopListening()
            self.assertEqual(self.desk.ports, {})
