"""Who may use the routes under ``/fleet``, and how they treat their input."""

from __future__ import annotations

from urllib.parse import quote

from pico.base.account import account_name
from pico.config.auth import ClientAuth
from pico.config.fleet import FleetSettings
from pico.config.proxy import Proxy
from pico.config.server import Admin, Upstream
from pico.node.fleet.membership.tokens import key_file, read_or_create
from pico.node.fleet.operator_key import OPERATOR_KEY, operator_token
from tests.unit.node.fleet.databases import on_both_databases
from tests.unit.node.fleet.memory_fleet import Device, FleetTestCase, admin_token, json_of
from tests.unit.node.server.network import ADMIN
from tests.unit.node.tokens.signed_tokens import NOW, SECRET, sign

INVITATIONS = "/fleet/invitations"
ALL = {"endpoints": ["*"]}


@on_both_databases
class CallerTests(FleetTestCase):
    def test_change_needs_the_right_fleet(self):
        fleet = self.make_fleet()
        without_rights = sign({"sub": "old", "pico": {"endpoints": ["*"]}}).decode()
        for token in ("", "x", without_rights, sign({}).decode(), admin_token("operate", "status", endpoints=("*",))):
            self.assertEqual(fleet.api("POST", INVITATIONS, ALL, token=token).status, 401, token)
        backend = admin_token("fleet", endpoints=("*",), tenant="acme")
        self.assertEqual(fleet.api("POST", INVITATIONS, ALL, "X-Forwarded-For: 192.0.2.1", token=backend).status, 201)
        self.assertEqual(fleet.api("POST", INVITATIONS, ALL, "Origin: https://example.com", token=backend).status, 403)
        self.assertEqual(fleet.api("POST", "/drain", token=backend).status, 401)
        self.assertEqual(
            [fleet.api("GET", INVITATIONS, token=each).status for each in ("", admin_token("status"))], [401, 200]
        )

    def test_port_without_keys_accepts_changes_only_with_the_key_in_the_state_directory(self):
        fleet = self.make_fleet(admin=Admin(allow_control_from=("0.0.0.0/0",)))
        key = read_or_create(key_file(fleet.directory / "a" / OPERATOR_KEY))
        now = NOW + fleet.clock.seconds()
        for token, status in [
            ("", 401),
            (admin_token("fleet", endpoints=("*",)), 401),
            (operator_token("0" * 64, ADMIN, now), 401),
            (operator_token(key, ADMIN + 1, now), 401),
            (operator_token(key, ADMIN, now - 3600), 401),
            (operator_token(key, ADMIN, now), 201),
        ]:
            response = fleet.api("POST", INVITATIONS, ALL, token=token)
            self.assertEqual((response.status, json_of(response).get("key_file")), (status, None), token)

    def test_command_on_the_machine_of_the_node_is_recorded_with_its_account(self):
        fleet = self.make_fleet(admin=Admin(allow_control_from=("0.0.0.0/0",)))
        key = read_or_create(key_file(fleet.directory / "a" / OPERATOR_KEY))
        fleet.api("POST", INVITATIONS, ALL, token=operator_token(key, ADMIN, NOW + fleet.clock.seconds()))
        subjects = [each["subject"] for each in self.log.events if each.get("event") == "command"]
        self.assertEqual(subjects, [account_name()])

    def test_only_operators_learn_the_address_of_a_database_that_fails(self):
        fleet = self.make_fleet()
        fleet.set_database(works=False)
        for tenant, is_named in (("", True), ("acme", False)):
            for method, path, body in (("POST", INVITATIONS, ALL), ("GET", "/fleet/agents", None)):
                response = fleet.api(method, path, body, token=admin_token("fleet", endpoints=("*",), tenant=tenant))
                self.assertEqual(
                    (response.status, b"cannot use the database" in response.body), (503, is_named), (tenant, path)
                )

    def test_token_bounds_what_it_can_invite_change_and_remove(self):
        fleet, token = self.make_fleet(), admin_token("fleet", endpoints=("shop-*",), tenant="acme")
        for name, terms in {"own": {}, "wide": ALL, "public": {"ports": True}, "foreign": {"tenant": "globex"}}.items():
            fleet.member(name, **{"tenant": "acme", "endpoints": ["shop-1"], **terms})
        for method, path, body, status in [
            ("POST", INVITATIONS, {"endpoints": ["shop-2", "shop-a*"]}, 201),
            ("POST", INVITATIONS, {"endpoints": ["shop-{name}"], "uses": 5}, 201),
            ("POST", INVITATIONS, {"endpoints": ["{name}"], "name": "shop", "uses": 5}, 201),
            ("POST", INVITATIONS, {"endpoints": ["{name}"]}, 403),
            ("POST", INVITATIONS, {"endpoints": ["shop*"]}, 403),
            ("POST", INVITATIONS, {"endpoints": ["shop-2"], "ports": True}, 403),
            ("POST", INVITATIONS, {"endpoints": ["shop-2"], "tenant": "globex"}, 403),
            ("POST", INVITATIONS, {"endpoints": ["shop-2"], "name": "wide", "replace": True}, 403),
            ("PATCH", "/fleet/agents/own", ALL, 403),
            ("PATCH", "/fleet/agents/own", {"ports": True}, 403),
            ("PATCH", "/fleet/agents/wide", {"endpoints": ["shop-1"]}, 403),
            ("PATCH", "/fleet/agents/own", {"endpoints": ["shop-2"]}, 200),
            ("GET", "/fleet/agents/foreign", None, 404),
            ("GET", "/fleet/agents?tenant=globex", None, 403),
            ("DELETE", "/fleet/agents/foreign?tenant=globex", None, 403),
            ("DELETE", "/fleet/agents/wide", None, 403),
            ("DELETE", "/fleet/agents/public", None, 403),
            ("DELETE", "/fleet/agents/own", None, 200),
            ("POST", "/fleet/database/accept", None, 403),
        ]:
            self.assertEqual(fleet.api(method, path, body, token=token).status, status, (method, path, body))
        self.assertEqual(sorted(fleet.names()), ["foreign", "public", "wide"])
        self.assertEqual(
            {each["tenant"] for each in json_of(fleet.api("GET", INVITATIONS, token=token))["invitations"]}, {"acme"}
        )
        (foreign,) = json_of(fleet.api("GET", f"{INVITATIONS}?tenant=globex"))["invitations"]
        self.assertEqual(fleet.api("DELETE", f"{INVITATIONS}/{foreign['id']}", token=token).status, 404)


@on_both_databases
class InputTests(FleetTestCase):
    def test_whole_numbers_are_integers_however_they_are_written(self):
        fleet = self.make_fleet()
        for number, status in (
            (b"2", 201),
            (b"2.0", 201),
            (b"2e1", 201),
            (b"2.5", 400),
            (b"1e999", 400),
            (b'"2"', 400),
        ):
            body = b'{"endpoints": ["*"], "uses": %b}' % number
            self.assertEqual(fleet.api("POST", INVITATIONS, body).status, status, number)

    def test_input_that_is_not_understood_is_refused(self):
        fleet = self.make_fleet()
        changes = [{"endpoints": []}, {"endpoints": [""]}, {"endpoints": ["a/b"]}, {"endpoints": ["a\n"]}, {"name": ""}]
        changes += [{"name": "A"}, {"uses": 0}, {"tenant": "a/b"}, {"labels": {"a b": ""}}, {"endpoint": "x"}]
        for body in [b"", b"{", b"[" * 3000, {}, {**ALL, "url": "ftp://x"}, *({**ALL, **each} for each in changes)]:
            self.assert_refused(fleet.api("POST", INVITATIONS, body), 400, "invalid request")
        for query in ("limit=0", "limit=x", "limit=1&limit=1", "tenants=a", "after=%ff"):
            self.assert_refused(fleet.api("GET", f"{INVITATIONS}?{query}"), 400, "invalid request")
        self.assertEqual([fleet.api("PUT", INVITATIONS).status, fleet.api("GET", "/fleet/x").status], [405, 404])
        self.assertEqual(json_of(fleet.api("GET", INVITATIONS))["invitations"], [])

    def test_errors_name_the_field_and_its_rule_in_words(self):
        fleet = self.make_fleet()
        for change, detail in [
            ({"endpoints": ["a", "a,b"]}, "endpoints[1]: must be up to 100 letters, digits"),
            ({"name": "A"}, "name: must be up to 63 lowercase letters"),
            ({"tenant": "a/b"}, "tenant: must be at most 255 bytes of printable text"),
            ({"tenant": "ü" * 128}, "tenant: must be at most 255 bytes of printable text"),
            ({"labels": {"a b": ""}}, "labels: each name must be a letter or digit"),
            ({"url": "x"}, "url: must be an address such as"),
        ]:
            self.assertIn(detail, json_of(fleet.api("POST", INVITATIONS, {**ALL, **change}))["detail"])

    def test_every_tenant_that_a_token_can_name_can_be_managed(self):
        fleet = self.make_fleet()
        for tenant in ("Acme Corp", "ada+shop@example.com", " Łódź? ", "50%'--"):
            token = admin_token("fleet", endpoints=("*",), tenant=tenant)
            made = fleet.api("POST", INVITATIONS, {**ALL, "name": "hq"}, token=token)
            self.assertEqual(fleet.join(Device(json_of(made)["invitation"])).status, 200)
            for method, path in (("GET", "usage"), ("GET", "agents/hq"), ("DELETE", "agents/hq")):
                self.assertEqual(fleet.api(method, f"/fleet/{path}?tenant={quote(tenant)}").status, 200, tenant)

    def test_repeated_request_with_an_idempotency_key_returns_the_same_invitation(self):
        fleet, terms = self.make_fleet("ab"), {**ALL, "name": "hq"}
        backup = fleet.back_up()

        def invite(key="order-7", node="a", **changes):
            return fleet.api("POST", INVITATIONS, {**terms, **changes}, f"Idempotency-Key: {key}", node=node)

        first = json_of(invite())["invitation"]
        self.assertEqual(fleet.join(Device(first)).status, 200)
        again = json_of(invite(node="b"))
        self.assertEqual((again["invitation"], again["state"]), (first, "used"))
        self.assert_refused(invite(ports=True), 409, "idempotency key reused")
        self.assert_refused(invite("x" * 256), 400, "invalid request")
        self.assertNotEqual(json_of(invite(tenant="acme"))["invitation"], first)
        fleet.advance(1)
        fleet.restore(backup)
        fleet.api("POST", "/fleet/database/accept")
        self.assertEqual(invite().status, 201)
        self.assert_refused(fleet.join(Device(first)), 403, "unknown invitation")

    def test_invitation_warns_if_its_name_gives_it_another_agents_endpoint(self):
        fleet, endpoints = self.make_fleet(), ["{name}", "{name}-api"]
        fleet.member("plant", endpoints=endpoints)
        for name, warns in (("plant-api", True), ("plant-2", False)):
            made = json_of(fleet.api("POST", INVITATIONS, {"name": name, "endpoints": endpoints}))
            self.assertEqual("the agent plant may serve plant-api too" in made["explanation"], warns)

    def test_pages_hold_each_invitation_once(self):
        fleet, names, after = self.make_fleet(), [], ""
        for name in "abcde":
            fleet.invite(name)
        while after is not None:
            page = json_of(fleet.api("GET", f"{INVITATIONS}?limit=2&after={after}"))
            names, after = [*names, *(each["name"] for each in page["invitations"])], page["next"]
        self.assertEqual(sorted(names), list("abcde"))

    def test_change_of_labels_leaves_other_labels_and_the_token_alone(self):
        fleet = self.make_fleet()
        _, token = fleet.member(labels={"a": "1", "b": "2"})
        changed = json_of(fleet.api("PATCH", "/fleet/agents/hq", {"labels": {"b": None, "c": "'; --"}}))
        self.assertEqual(changed["labels"], {"a": "1", "c": "'; --"})
        self.assertEqual(fleet.tunnel(token).status, 101)
        many = {"labels": {f"l{number}": "" for number in range(19)}}
        self.assert_refused(fleet.api("PATCH", "/fleet/agents/hq", many), 409, "too many labels")


class SettingsTests(FleetTestCase):
    def test_invitation_says_who_can_reach_the_endpoints(self):
        for settings, tenant, reach in [
            ({}, "", "everyone"),
            ({}, "acme", "token"),
            ({"proxy": Proxy(auth=ClientAuth(hmac_secret_key=SECRET))}, "acme", "token"),
        ]:
            made = self.make_fleet(**settings).api("POST", INVITATIONS, {**ALL, "tenant": tenant})
            self.assertEqual(json_of(made)["reachable_by"], reach)

    def test_node_refuses_to_invite_if_its_settings_make_that_useless(self):
        for settings, error in [
            ({"upstream": Upstream()}, "no tokens required"),
            ({"fleet": FleetSettings()}, "unknown address"),
        ]:
            self.assert_refused(self.make_fleet(**settings).api("POST", INVITATIONS, ALL), 409, error)

    def test_node_that_only_its_machine_reaches_invites_tenants_without_requiring_tokens(self):
        for address, tenant, status in (("127.0.0.1", "acme", 201), ("127.0.0.1", "", 409), ("", "acme", 409)):
            fleet = self.make_fleet(upstream=Upstream(bind_addr=f"{address}:8001"))
            self.assertEqual(fleet.api("POST", INVITATIONS, {**ALL, "tenant": tenant}).status, status)

    def test_cluster_without_a_secret_refuses_to_invite(self):
        fleet = self.make_fleet("ab", secret_keys=())
        self.assert_refused(fleet.api("POST", INVITATIONS, ALL), 409, "no cluster secret")
