"""What a public node keeps when it gets a secret or another domain, and its API for backends."""

from __future__ import annotations

import json

from msgspec.structs import replace

from pico.config.fleet import FleetSettings
from pico.config.text import format_time
from pico.errors import ConfigError
from pico.node.server.own_keys import explain_deleted_key, read_refused_rights
from tests.unit.node.fleet.memory_fleet import Device, FleetTestCase, json_of
from tests.unit.node.server.public_fleet import FIRST, SECOND, PublicFleet
from tests.unit.node.tokens.signed_tokens import NOW, sign


class KeyTests(FleetTestCase):
    def setUp(self):
        self.fleet = self.make_fleet(kind=PublicFleet)

    def test_single_node_that_gets_a_secret_keeps_accepting_what_its_own_keys_have_signed(self):
        backend = self.fleet.own_token("fleet")
        _, agent = self.fleet.member()
        self.fleet.use_secrets(FIRST)
        self.assertNotEqual(self.fleet.own_token("fleet"), backend)
        self.fleet.restart()
        self.assertEqual(self.fleet.public(backend).status, 200)
        self.assertEqual(self.fleet.tunnel(agent).status, 101)

    def test_key_of_a_secret_that_was_replaced_is_not_kept(self):
        self.fleet.use_secrets(FIRST)
        backend = self.fleet.own_token("fleet")
        self.fleet.use_secrets(SECOND)
        self.assertEqual(self.fleet.public(backend).status, 401)

    def test_keys_are_not_kept_without_the_note_that_the_node_ran_without_a_secret(self):
        backend = self.fleet.own_token("fleet")
        (self.fleet.directory / "a" / "keys.json").unlink()
        self.fleet.use_secrets(FIRST)
        self.assertEqual(self.fleet.public(backend).status, 401)

    def test_reload_does_not_write_a_deleted_key_back_and_says_that_it_still_works(self):
        backend = self.fleet.own_token("fleet")
        (self.fleet.directory / "a" / "token.key").unlink()
        self.fleet.machines["a"].reload()
        self.assertIn("still accepts", explain_deleted_key(self.fleet.reloader.config)[0])
        self.fleet.restart()
        self.assertEqual(self.fleet.public(backend).status, 401)

    def test_retirement_names_only_the_tokens_that_are_still_valid(self):
        key = (self.fleet.directory / "a" / "token.key").read_text().strip()
        for subject, lifetime in (("short", 100), ("long", 10_000)):
            claims = {"sub": subject, "iat": NOW - 1, "exp": NOW + lifetime, "pico": {"endpoints": ["*"]}}
            self.assertEqual(self.fleet.dial(sign(claims, key=key).decode(), "example.com").status, 101)
        self.fleet.advance(200)
        request = {"rotated": format_time(NOW + 200), "dry_run": True}
        self.assertEqual(json_of(self.fleet.api("POST", "/fleet/keys/retire", request))["tokens"], ["long"])

    def test_node_without_a_fleet_has_no_agent_to_adopt(self):
        self.assert_refused(self.fleet.api("POST", "/fleet/unknown/hq/adopt"), 404, "no such agent")

    def test_keys_of_the_admin_port_refuse_only_the_rights_of_that_port(self):
        key = self.fleet.directory / "a" / "token.key"
        self.assertEqual(read_refused_rights(key).keys(), {"status", "operate"})
        self.fleet.restart_with(fleet=FleetSettings())
        self.assertEqual(read_refused_rights(key).keys(), {"status", "operate", "fleet", "expose", "update"})


class DerivedTLSTests(FleetTestCase):
    def test_nodes_keep_finding_each_other_through_the_steps_of_a_rotation(self):
        fleet = self.make_fleet("ab", kind=PublicFleet, secret_keys=(FIRST,))
        for secrets in [(FIRST, SECOND), (SECOND, FIRST), (SECOND,)]:
            for name, machine in fleet.machines.items():
                machine.reload(cluster=replace(machine.config.cluster, secret_keys=secrets))
                if name == "a":
                    fleet.restart("b")
                fleet.advance(10)
            nodes = json_of(fleet.api("GET", "/fleet/keys"))["nodes"]
            self.assertEqual(nodes[0]["secrets"], max(nodes[1:], key=lambda each: each["node"])["secrets"])
            self.assertEqual(len(nodes[0]["secrets"]), len(secrets))
            self.assertTrue(fleet.machines["b"].processes[-1].service.when_ready().called)


class PublicAPITests(FleetTestCase):
    def setUp(self):
        self.fleet = self.make_fleet(kind=PublicFleet)

    def test_one_token_for_all_tenants_invites_a_customer(self):
        token = self.fleet.own_token("connect", "fleet", tenant={"all": True})
        body = json.dumps({"tenant": "acme", "name": "hq", "endpoints": ["*"], "private": True}).encode()
        created = self.fleet.public(token, "POST", "/invitations", body=body)
        self.assertEqual(self.fleet.join(Device(json_of(created)["invitation"])).status, 200)
        self.assertEqual(len(json_of(self.fleet.public(token))["agents"]), 1)

    def test_every_request_needs_an_explicit_right_for_the_fleet(self):
        _, agent = self.fleet.member()
        weak = [self.fleet.own_token(*rights) for rights in (["status", "operate"], ["connect", "serve"])]
        other_key = sign({"pico": {"endpoints": ["*"], "rights": ["fleet"]}}).decode()
        for token in ("", agent, other_key, *weak):
            for path in ("/agents", "/openapi.json", "/me"):
                self.assertEqual(self.fleet.public(token, "GET", path).status, 401)
        refused = self.fleet.public(self.fleet.own_token("update"), "DELETE", "/agents/hq")
        self.assertIn(b"the token does not have the right fleet", refused.body)

    def test_web_pages_and_the_routes_of_the_admin_port_are_refused(self):
        token = self.fleet.own_token("fleet", "ports")
        self.assertEqual(self.fleet.public(token, "GET", "/agents", "Origin: https://a.example.com").status, 403)
        for method, path in [("POST", "/database/accept"), ("POST", "/unknown/x/adopt"), ("GET", "/keys")]:
            self.assert_refused(self.fleet.public(token, method, path), 403, "not permitted")

    def test_api_is_only_at_the_domain_and_only_with_the_setting(self):
        token = self.fleet.own_token("fleet")
        self.assertEqual(self.fleet.public(token, host="app.example.com").status, 404)
        self.fleet.machines["a"].reload(fleet=FleetSettings())
        self.assertEqual(self.fleet.public(token).status, 404)


class FormerDomainTests(FleetTestCase):
    def setUp(self):
        self.fleet = self.make_fleet(kind=PublicFleet)
        self.device = Device(self.fleet.invite())
        self.token = json_of(self.fleet.join(self.device, report={"url": "https://example.com"}))["token"]
        self.fleet.advance(6)
        proxy = replace(self.fleet.machines["a"].config.proxy, public_url="https://*.example.org")
        self.moved = {"domain": "example.org", "proxy": proxy}

    def test_node_works_at_both_names_and_sends_agents_to_the_new_one(self):
        self.fleet.restart_with(**self.moved, former_domains=("example.com",))
        for host in ("example.com", "example.org"):
            self.assertEqual(self.fleet.dial(self.token, host).status, 101)
            self.assertEqual(self.fleet.public(self.fleet.own_token("fleet"), host=host).status, 200)
        self.assertEqual(self.fleet.reloader.config.proxy.domains, ("*.example.org", "*.example.com"))
        self.assertEqual(json_of(self.fleet.renew(self.device))["url"], "https://example.org")

    def test_reload_that_drops_a_name_is_refused_until_no_agent_dials_it(self):
        changed = replace(self.fleet.machines["a"].config, **self.moved)
        error = self.assertRaises(ConfigError, self.fleet.reloader.check, changed)
        self.assertIn("1 joined agent dials example.com, and would be cut off", str(error))
        self.assertIn("former_domains: [example.com]", str(error))
        self.fleet.api("DELETE", "/fleet/agents/hq")
        self.fleet.advance(6)
        self.fleet.reloader.check(changed)

    def test_start_that_drops_a_name_reports_the_agents_that_are_cut_off(self):
        metric = b'pico_fleet_stranded_agents{host="example.com"} 1'
        self.assertNotIn(metric, self.fleet.api("GET", "/metrics").body)
        self.fleet.restart_with(**self.moved)
        self.fleet.advance(6)
        self.assertIn(metric, self.fleet.api("GET", "/metrics").body)

    def test_current_domain_may_stay_in_the_list_after_moving_back(self):
        self.fleet.restart_with(former_domains=("example.org", "example.com"))
        self.assertEqual(self.fleet.reloader.config.proxy.domains, ("*.example.com", "*.example.org"))
        self.assertEqual(self.fleet.dial(self.token, "example.com").status, 101)

    def test_former_name_below_the_new_domain_is_no_endpoint(self):
        self.fleet.restart_with(former_domains=("e.example.com",))
        self.assertEqual(self.fleet.dial(self.token, "example.com").status, 101)
        page = self.fleet.request(b"GET / HTTP/1.1\r\nHost: e.example.com\r\n\r\n", node="a")
        self.assertIn(b"This server runs Pico", page.body)
