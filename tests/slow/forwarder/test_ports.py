"""A port of ``pico forward`` leads to one tenant, or nowhere."""

from __future__ import annotations

from tests.unit.forwarder.forwarder_case import ALL, ForwarderTestCase, token_of
from tests.unit.node.tokens.signed_tokens import NOW

WAYS = (("db", "tcp"), ("web", "http"))


class TenantTests(ForwarderTestCase):
    def setUp(self):
        super().setUp()
        for tenant in ("acme", "globex", ""):
            self.add_customer(tenant)

    def test_refused_token_of_a_tenant_does_not_lead_to_the_public_endpoint(self):
        valid = token_of("acme")
        for token, expected in (
            (valid, "acme"),
            (token_of("acme", "other"), ""),
            (valid[:-8] + "A" * 8, ""),
            (token_of("acme", exp=NOW - 3600), ""),
        ):
            self.token = token
            self.assertEqual([self.reached(self.forward(*way)) for way in WAYS], [expected] * 2)

    def test_port_stays_with_its_tenant_whatever_the_token_file_says_later(self):
        self.token = token_of("acme")
        ports = [self.forward(*way) for way in WAYS]
        for token, expected in (
            (token_of("acme"), "acme"),
            (token_of("globex"), ""),
            (token_of(""), ""),
            (token_of(ALL), "acme"),
            (token_of("acme", jti="new"), "acme"),
        ):
            self.use_token(token)
            self.assertEqual([*map(self.reached, ports)], [expected] * 2)
        self.assertTrue(self.logged("leads to the tenant 'acme', but the token is now for the tenant 'globex'"))

    def test_port_without_a_tenant_does_not_follow_the_token_to_a_tenant(self):
        self.token = token_of("")
        ports = [self.forward(*way) for way in WAYS]
        self.assertEqual([*map(self.reached, ports)], ["public"] * 2)
        self.use_token(token_of("acme"))
        self.assertEqual([*map(self.reached, ports)], [""] * 2)

    def test_port_without_a_tenant_sends_its_token(self):
        self.net.api("PATCH", "/fleet/agents/at-3", {"private": True})
        self.net.advance(3)
        for token, expected in ((token_of(""), "public"), (token_of("", "other"), "")):
            self.token = token
            self.assertEqual([self.reached(self.forward(*way)) for way in WAYS], [expected] * 2)

    def test_name_in_the_form_of_a_host_leads_to_its_tenant_only_with_a_token_for_that_one(self):
        for token, name, expected in (
            (token_of(ALL), "db.globex", "globex"),
            (token_of("acme"), "db.acme", "acme"),
            (token_of("acme", "db"), "db.acme", "acme"),
            (token_of("acme"), "db.globex", ""),
            (token_of(""), "db.acme", ""),
            (token_of(ALL), "db.Acme", ""),
            (token_of(ALL), "globex/db.acme", ""),
        ):
            self.token = token
            port = self.forward(name)
            self.assertEqual([self.reached(port), self.reached(port)], [expected] * 2, name)

    def test_named_tenant_wins_over_the_token(self):
        self.token = token_of("globex")
        ports = [self.forward("acme/db"), self.forward("db", tenant="acme"), self.forward("web", "http", tenant="acme")]
        self.assertEqual([*map(self.reached, ports)], [""] * 3)
        self.use_token(token_of(ALL))
        self.assertEqual([*map(self.reached, ports)], ["acme"] * 3)

    def test_nothing_is_forwarded_before_the_first_token(self):
        self.token = ""
        ports = [self.forward(*way) for way in WAYS]
        self.assertEqual([*map(self.reached, ports)], [""] * 2)
        self.use_token(token_of("acme"))
        self.reached(ports[1])
        self.assertEqual([*map(self.reached, ports)], ["acme"] * 2)

    def test_http_port_refuses_names_that_a_page_could_point_at_it_and_foreign_pages(self):
        port = self.forward("acme/web", "http")
        for host, status in (("localhost", 200), ("127.0.0.1:80", 200), ("desk", 200), ("evil.example.com", 421)):
            self.assertEqual(self.request(host, port=port).status, status)
        for lines in (("Sec-Fetch-Site: cross-site",), ("Origin: http://localhost:1",)):
            self.assertEqual(self.request("localhost", "/", *lines, port=port).status, 403)
