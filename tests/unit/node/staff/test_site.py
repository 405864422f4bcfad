"""Staff at complete nodes: signing in, what their rules cover, and what other pages and agents cannot get."""

from __future__ import annotations

import json

from msgspec.structs import replace

from pico.config.access import AccessRule
from pico.config.auth import TunnelAuth
from pico.config.fleet import FleetSettings
from pico.config.listener import ListenerConfig
from pico.config.server import Upstream
from pico.errors import ConfigError
from pico.node.staff.api_site import MAX_PENDING
from pico.node.staff.sign_in import CODE_LIFETIME
from pico.wire.jwt import read_token
from pico.wire.staff import SIGNED_OUT, challenge_of, confirmation_code
from tests.unit.node.fleet.memory_fleet import OPERATOR, json_of
from tests.unit.node.login.memory_provider import Provider, parameters
from tests.unit.node.server.login_browser import LOGIN, PAGE, PROXY, location_of
from tests.unit.node.server.network import PROXY as PROXY_PORT
from tests.unit.node.server.network import request_bytes
from tests.unit.node.staff.desk import CONSOLE, HOST, LINK, URL, VERIFIER, links_of, login_with, rule
from tests.unit.node.staff.staff_case import RULES, StaffTestCase

NAMES = ("acme/admin", "acme/db", "globex/admin", "globex/db", "admin", "db")


class FormerDomainTests(StaffTestCase):
    def test_former_domain_takes_the_tokens_of_staff_but_has_neither_sessions_nor_pages(self):
        login = login_with(*RULES, url="")
        proxy = replace(PROXY, bind_addr=f":{PROXY_PORT}", public_url="https://*.example.com")
        names = {"domain": HOST, "former_domains": ("old.example.net",)}
        self.net = self.make_fleet(proxy=proxy, login=login, fleet=FleetSettings(public_api=True), **names)
        self.provider = Provider(self.net)
        desk = self.desk().sign_in()
        former = "https://old.example.net/_pico"
        desk.cookies["old.example.net"] = desk.cookies[HOST]
        self.assertEqual(desk.send("GET", f"{URL}/_pico/fleet/agents").status, 200)
        self.assertEqual(desk.send("GET", f"{former}/fleet/agents").status, 401)
        self.assertEqual(desk.send("GET", f"{former}/fleet", *PAGE).status, 404)
        self.assertEqual(desk.send("GET", f"{former}/fleet/agents", desk.line).status, 200)
        self.assertEqual(desk.send("DELETE", f"{former}/staff/token", desk.line).status, 200)
        self.assertEqual(desk.api("GET", "agents").status, 401)


class SignInTests(StaffTestCase):
    def setUp(self):
        self.start(*RULES)

    def test_token_names_the_person_and_only_the_groups_that_rules_mention(self):
        desk = self.desk("Ada@Example.com").sign_in()
        token = read_token(desk.token.encode())
        claims = token["claims"]
        self.assertEqual((claims["sub"], claims["groups"]), ("ada@example.com", ["support"]))
        self.assertEqual(claims["exp"] - claims["iat"], 12 * 3600)
        # A node of 0.3.0 refuses both the key ID and the list.
        self.assertEqual((token["header"]["kid"], claims["pico"]), ("pico-staff", {"tenant": []}))

    def test_page_says_what_is_authorized_and_waits_for_a_click(self):
        page = self.desk().open(LINK)
        self.assertEqual((page.status, location_of(page)), (200, ""))
        for text in ("connect, expose, status", "12h", confirmation_code(challenge_of(VERIFIER))):
            self.assertIn(text.encode(), page.body)
        self.assertIn(b"frame-ancestors 'none'", page.head)
        self.assertIn(b"Cross-Origin-Opener-Policy: same-origin", page.head)
        self.assertTrue(links_of(page)["Sign in"].startswith("http://127.0.0.1:50000/_pico/signed-in?"))
        self.assertEqual(parameters(links_of(page)["Cancel"]).keys(), {"state", "error"})

    def test_link_can_lead_only_to_a_port_of_this_computer(self):
        for port in ("evil.example.com", "1@evil.example.com", "50000/x", "80", "5" + "\N{FULLWIDTH DIGIT ZERO}" * 4):
            link = LINK.replace("port=50000", "port=" + "".join(f"%{byte:02x}" for byte in port.encode()))
            for url in (link, link.replace("sign-in", "confirm")):
                self.assert_refused(self.desk().open(url), 400, "incomplete link")

    def test_code_needs_its_verifier_and_expires(self):
        desk = self.desk()
        code = desk.code()
        self.assert_refused(desk.exchange(code, verifier="w" * 43), 403, "invalid code")
        self.assert_refused(desk.exchange(code[:-4]), 403, "invalid code")
        self.assert_refused(desk.exchange(desk.cookies[HOST]["__Host-pico"]), 403, "invalid code")
        self.net.skip(CODE_LIFETIME)
        self.assert_refused(desk.exchange(code), 403, "invalid code")
        self.assertEqual(desk.open(LINK.replace("sign-in", "confirm")).status, 403)

    def test_code_cannot_undo_a_logout(self):
        desk = self.desk()
        code = desk.code()
        desk.line = "Authorization: Bearer " + json_of(desk.exchange(code))["token"]
        self.assertEqual(desk.log_out().status, 200)
        self.net.advance(3)
        self.assert_refused(desk.exchange(code), 401, "invalid token")

    def test_each_token_asks_the_provider_again(self):
        desk = self.desk().sign_in()
        desk.groups = ()
        self.assertIn("no rule in login.staff matches ada@", parameters(location_of(desk.open(LINK)))["error"])

    def test_person_without_a_rule_is_told_so_and_gets_nothing(self):
        desk = self.desk("eve@example.com", ("chess",))
        page = desk.open(f"{URL}/_pico/fleet")
        self.assertEqual(page.status, 403)
        self.assertIn(b"No rule in login.staff matches eve@example.com", page.body)
        self.assertEqual(desk.send("GET", f"{URL}/_pico/fleet/agents", *CONSOLE).status, 401)
        self.assertNotIn("code", parameters(location_of(desk.open(LINK))))
        self.assertEqual(desk.asked["prompt"], "login")

    def test_console_keeps_its_query_string_and_its_session_ends(self):
        desk = self.desk()
        self.assertEqual(desk.open(f"{URL}/_pico/fleet?state=offline").status, 200)
        self.assertEqual(json_of(desk.send("GET", f"{URL}/_pico/fleet/me", *CONSOLE))["subject"], desk.email)
        copy = dict(desk.cookies[HOST])
        self.assertEqual(desk.send("POST", f"{URL}/_pico/fleet", *CONSOLE, body=b"sign-out=1").status, 200)
        self.net.advance(3)
        desk.cookies[HOST] = copy
        self.assertEqual([desk.send("GET", f"{URL}/_pico/fleet/me", *CONSOLE).status for _ in "ab"], [401, 401])

    def test_session_and_token_expire_and_a_reload_can_shorten_them(self):
        desk = self.desk().sign_in()
        self.net.skip(120)
        self.reload(login=login_with(*RULES, staff_time=100))
        self.assert_refused(desk.api("GET", "me"), 401, "expired token")
        self.assertEqual(desk.send("GET", f"{URL}/_pico/fleet/me", *CONSOLE).status, 401)
        self.assertEqual(desk.open(f"{URL}/_pico/fleet").status, 200)

    def test_another_provider_ends_all_tokens(self):
        desk = self.desk().sign_in()
        self.reload(login=login_with(*RULES, issuer="http://other.example.com"))
        self.assert_refused(desk.api("GET", "me"), 401, "invalid token")

    def test_revoked_tokens_takes_the_address_the_account_or_the_id(self):
        desk = self.desk().sign_in()
        for name in ("ADA@example.com", "id-ada@example.com", read_token(desk.token.encode())["claims"]["jti"]):
            self.reload(revoked_tokens=(name,))
            self.assert_refused(desk.api("GET", "me"), 401, "invalid token")

    def test_without_staff_nothing_new_is_served(self):
        desk = self.desk().sign_in()
        self.reload(login=LOGIN)
        for path in ("staff", "staff/sign-in", "fleet", "fleet/agents", "console/main.js"):
            self.assert_refused(desk.send("GET", f"{URL}/_pico/{path}", desk.line), 404, "not found")

    def test_only_the_login_host_serves_staff_and_nothing_else_of_the_admin_port(self):
        desk = self.desk(groups=("admins",)).sign_in()
        others = ("metrics", "status/cluster/nodes", "dashboard", "tokens/match", "console/../x", "fleet/../metrics")
        for url in ("https://shop.example.com/_pico/fleet/agents", *(f"{URL}/_pico/{each}" for each in others)):
            self.assertEqual(desk.send("GET", url, desk.line).status, 404, url)
        for line in ("Accept: */*", f"Authorization: Bearer {OPERATOR}", desk.line[:-2]):
            for path in ("agents", "openapi.json"):
                self.assertEqual(desk.send("GET", f"{URL}/_pico/fleet/{path}", line, cookies=False).status, 401)

    def test_token_neither_serves_nor_works_on_the_admin_port(self):
        token = self.desk(groups=("admins",)).sign_in().token
        self.assertEqual(self.net.tunnel(token).status, 401)
        for method, path in (("POST", "/drain"), ("GET", "/fleet/agents"), ("GET", "/status/tokens")):
            self.assertEqual(self.net.api(method, path, token=token).status, 401)

    def test_requests_of_one_person_are_bounded_and_so_are_their_bodies(self):
        desk, other = self.desk(groups=("admins",)).sign_in(), self.desk("bob@example.com").sign_in()
        head = request_bytes("POST", "/_pico/fleet/invitations", desk.line, "Content-Length: 99999")
        head = head.replace(b"Host: h", f"Host: {HOST}".encode())
        slow = [self.net.request(head, PROXY_PORT, node=node) for node in "ab" * MAX_PENDING]
        self.assert_refused(desk.api("GET", "me"), 503, "too many requests")
        self.assertEqual(other.api("GET", "me").status, 200)
        for client in slow:
            self.net.send(client, b"x" * 99_999)
        self.assertEqual({client.status for client in slow}, {413})
        self.assertEqual(desk.api("GET", "me").status, 200)

    def test_settings_that_cannot_work_are_refused(self):
        for settings, text in (
            ({"login": replace(login_with(*RULES), issuer="")}, "needs login.issuer"),
            ({"login": login_with(rule("a@b.c", rights="operate"))}, "staff cannot have 'operate'"),
            ({"upstream": Upstream(auth=TunnelAuth()), "tenants": ()}, "verifies no tokens"),
        ):
            config = self.net.machines["a"].processes[-1].config
            with self.assertRaises(ConfigError) as caught:
                self.net.machines["a"].processes[-1].service.reloader.apply(replace(config, **settings))
            self.assertIn(text, str(caught.exception))


class RuleTests(StaffTestCase):
    def setUp(self):
        self.start_customers()

    def reached(self, desk):
        return [name for name in NAMES if desk.reach(name) == 200]

    def test_two_rules_never_give_more_than_either(self):
        for desk, expected in (
            (self.desk(), ["acme/admin", "globex/admin", "globex/db"]),
            (self.desk("bob@example.com", ()), ["globex/admin", "globex/db"]),
            (self.desk("carol@example.com", ()), ["admin", "db"]),
        ):
            self.assertEqual(self.reached(desk.sign_in()), expected)

    def test_a_right_counts_only_for_the_tenants_and_endpoints_of_its_rule(self):
        desk, body = self.desk().sign_in(), {"address": "tcp://localhost:1"}
        for path in ("at-acme/services/db?tenant=acme", "at-globex/services/admin?tenant=globex"):
            self.assert_refused(desk.api("PUT", f"agents/{path}", body), 403, "not permitted")
        self.assert_refused(desk.api("PUT", "agents/at-globex/services/db?tenant=globex", body), 409, "not managed")
        self.assert_refused(desk.api("DELETE", "agents/at-globex?tenant=globex"), 403, "not permitted")

    def test_invitation_with_services_needs_both_rights_for_them(self):
        self.reload(login=login_with(rule("ada@example.com", "all", "*", "fleet"), *RULES))
        desk, terms = self.desk().sign_in(), {"tenant": "globex", "endpoints": ["*"]}
        for endpoint, status in (("db", 201), ("admin", 403)):
            services = [{"endpoint": endpoint, "address": "tcp://localhost:1"}]
            self.assertEqual(desk.api("POST", "invitations", {**terms, "services": services}).status, status)

    def test_lists_show_only_what_the_rules_cover_and_records_name_the_person(self):
        people = {name: self.desk(f"{name}@example.com", ()).sign_in() for name in ("bob", "carol")}
        people["ada"] = self.desk().sign_in()
        for desk in people.values():
            self.reached(desk)

        def rows(name, path, *fields):
            return {tuple(row[each] for each in fields) for row in json_of(people[name].api("GET", path))[path]}

        self.assertEqual(rows("bob", "agents", "name"), {("at-globex",)})
        self.assertEqual(rows("carol", "agents", "name"), {("at-home",)})
        self.assertEqual(rows("carol", "connections", "tenant", "subject"), {("", "carol@example.com")})
        self.assertEqual(rows("bob", "connections", "subject"), {("ada@example.com",), ("bob@example.com",)})
        served = {each["tenant"]: each["serves"] for each in json_of(people["ada"].api("GET", "agents"))["agents"]}
        self.assertEqual(served, {"acme": ["admin"], "globex": ["admin", "db"]})

    def test_token_works_while_the_provider_and_the_database_are_down(self):
        desk = self.desk().sign_in()
        self.provider.silent = True
        self.net.set_database(works=False)
        self.net.restart("b")
        self.net.advance(5)
        self.assertEqual(self.reached(desk), ["acme/admin", "globex/admin", "globex/db"])

    def test_logout_ends_only_that_token_also_after_a_restart(self):
        first, second = self.desk().sign_in(), self.desk().sign_in()
        self.assertEqual([first.log_out().status, first.log_out().status], [200, 200])
        self.net.advance(3)
        self.net.restart("a")
        self.net.advance(15)
        self.assertEqual((self.reached(first), len(self.reached(second))), ([], 3))

    def test_signed_out_person_is_told_so_whether_or_not_the_endpoint_exists(self):
        desk = self.desk()
        desk.line = f"x-pico-authorization: Bearer {SIGNED_OUT}"
        listeners = (ListenerConfig(endpoint_id="shop", addr="4000"),)
        self.start_agent("shop", self.service, listeners, tenant="", private=False)
        self.assertEqual({desk.reach(name) for name in (*NAMES, "acme/shop", "other/db", "other")}, {401})
        self.assertEqual(desk.reach("shop"), 200)

    def test_token_never_reaches_a_service(self):
        desk = self.desk(groups=("admins",)).sign_in()
        self.start_agent("shop", self.service, (ListenerConfig(endpoint_id="shop", addr="4000"),), private=False)
        for settings in ({}, {"login": LOGIN}):
            self.reload(**settings)
            for host in ("admin.acme.example.com", "shop.acme.example.com"):
                for name in ("Authorization", "x-pico-authorization"):
                    desk.send("GET", f"https://{host}/", f"{name}: Bearer {desk.token}")
        self.assertEqual(self.service.received.count(b"GET /"), 6)
        self.assertNotIn(desk.token.encode(), self.service.received)


class OtherPageTests(StaffTestCase):
    """A person is signed in to the console, and opens pages of endpoints below the same domain."""

    def setUp(self):
        self.start(*RULES)
        self.ada = self.desk(groups=("admins", "chess"))
        self.ada.open(f"{URL}/_pico/fleet")

    def test_cookie_belongs_to_the_login_host_alone(self):
        self.assertEqual({name.partition("pico")[0] for name in self.ada.cookies[HOST]}, {"__Host-"})

    def test_another_page_can_neither_read_nor_act_nor_sign_the_person_out(self):
        origin = "Origin: https://shop.example.com"
        foreign = [
            (origin, "Sec-Fetch-Site: same-site", "Sec-Fetch-Mode: cors"),
            (origin, "Sec-Fetch-Site: same-site", "Sec-Fetch-Mode: navigate"),
            ("Sec-Fetch-Site: same-site", "Sec-Fetch-Mode: no-cors"),
            ("Origin: null",),
            (f"Origin: {URL}:8443",),
            (f"Origin: http://{HOST}",),
            (origin,),
        ]
        for lines in foreign:
            self.assertEqual(self.ada.send("GET", f"{URL}/_pico/fleet/agents", *lines).status, 403, lines)
        terms = {"tenant": "acme", "endpoints": ["*"]}
        for lines in (*foreign, ("Accept: */*",)):
            for path in ("fleet/invitations", "fleet"):
                self.assertEqual(self.ada.send("POST", f"{URL}/_pico/{path}", *lines, body=terms).status, 403, lines)
        response = self.ada.send("POST", f"{URL}/_pico/fleet/invitations", *CONSOLE, body=terms)
        self.assertEqual(response.status, 201)
        self.assertNotIn(b"access-control", response.head.lower())
        self.assertIn(b"Cross-Origin-Resource-Policy: same-origin", response.head)

    def test_another_page_cannot_get_a_code_or_a_token(self):
        for mode in ("cors", "no-cors"):
            lines = ("Sec-Fetch-Site: same-site", f"Sec-Fetch-Mode: {mode}")
            self.assertNotIn(b"code=", self.ada.send("GET", LINK.replace("sign-in", "confirm"), *lines).received)
        code = self.ada.code()
        for lines in (CONSOLE, ("Origin: https://shop.example.com",), ("Sec-Fetch-Site: same-site",)):
            self.assert_refused(self.ada.exchange(code, *lines), 403, "not permitted")

    def test_request_to_an_endpoint_at_the_login_host_neither_takes_nor_leaves_anything(self):
        self.service.response = (
            b"HTTP/1.1 200 OK\r\nSet-Cookie: __Host-pico=x\r\nCache-Control: max-age=999\r\nContent-Length: 0\r\n\r\n"
        )
        listeners = (ListenerConfig(endpoint_id="shop", addr="4000"),)
        self.start_agent("shop", self.service, listeners, tenant="", private=False)
        response = self.ada.send("GET", f"{URL}/", "x-pico-endpoint: shop", *CONSOLE)
        self.assertEqual(response.status, 200)
        self.assertNotIn(b"__Host-pico", self.service.received + response.head)
        self.assertNotIn(b"ada@", self.service.received)
        self.assertIn(b"Cache-Control: no-store", response.head)
        self.assertNotIn(b"max-age", response.head)

    def test_session_of_the_console_opens_no_private_endpoint(self):
        self.start_agent("at-acme", self.service, (ListenerConfig(endpoint_id="admin", addr="4000"),), private=True)
        lines = ("x-pico-endpoint: admin", "x-pico-tenant-id: acme", *CONSOLE)
        self.assertEqual(self.ada.send("GET", f"{URL}/", *lines).status, 502)

    def visit(self, *accounts):
        """Log in at a tenant's site, whose agent has a rule for these accounts."""
        listener = ListenerConfig(endpoint_id="shop", addr="4000", access=(AccessRule(login=accounts),))
        self.start_agent("shop", self.service, (listener,), private=False)
        visitor = self.desk(groups=("admins", "chess"))
        return visitor, visitor.open(links_of(visitor.open("https://shop.acme.example.com/"))["Continue"])

    def test_agent_cannot_find_out_who_is_in_a_group_of_staff(self):
        _, page = self.visit("group:admins", "group:chess")
        self.assertEqual(page.status, 200)
        self.assertIn(b"Remote-Groups: chess\r\n", self.service.received)
        self.assertNotIn(b"admins", self.service.received)

    def test_agent_cannot_admit_people_by_a_group_of_staff(self):
        self.assertEqual(self.visit("group:admins")[1].status, 403)

    def test_session_of_a_visitor_is_none_of_staff(self):
        visitor, _ = self.visit("*@example.com", "group:admins")
        self.assertEqual(visitor.send("GET", f"{URL}/_pico/fleet/me", *CONSOLE).status, 401)
        session = visitor.cookies["shop.acme.example.com"]["__Host-pico"]
        visitor.cookies[HOST]["__Host-pico"] = session
        self.assertEqual(visitor.send("GET", f"{URL}/_pico/fleet/me", *CONSOLE).status, 401)
        self.assertNotIn(b"code=", visitor.send("GET", LINK.replace("sign-in", "confirm"), *PAGE).received)
        self.assertEqual(json.loads(visitor.exchange(session).body)["error"], "invalid code")
