"""Staff whose providers verify no address, or have many groups; revoking people; and nodes whose rules differ."""

from __future__ import annotations

from uuid import UUID

from pico.access.authenticators.login_accounts import is_address
from pico.config.access import AccessRule
from pico.config.listener import ListenerConfig
from pico.wire.jwt import read_token
from tests.unit.node.fleet.memory_fleet import json_of
from tests.unit.node.login.memory_provider import parameters
from tests.unit.node.server.login_browser import location_of
from tests.unit.node.server.network import request_bytes
from tests.unit.node.server.private_case import SWITCHING
from tests.unit.node.staff.desk import CONSOLE, LINK, URL, login_with, rule
from tests.unit.node.staff.staff_case import RULES, StaffTestCase

UPGRADING = ("Connection: Upgrade", "Upgrade: websocket")
ID = "id:id-ada%40example.com"
LABEL = f"ada@example.com (unverified, {ID})"


class PeopleTestCase(StaffTestCase):
    def revoke(self, subject):
        quoted = "".join(f"%{byte:02x}" for byte in subject.encode())
        result = json_of(self.net.api("POST", f"/tokens/revoke?subject={quoted}"))
        self.net.advance(3)
        return result

    def refusal(self, desk):
        return parameters(location_of(desk.open(LINK)))["error"]


class UnverifiedTests(PeopleTestCase):
    def setUp(self):
        self.start(*RULES, rule("*@example.com", ("initech",), "*"))
        self.provider.claims["email_verified"] = False

    def test_group_admits_a_person_whose_subject_is_the_providers_id(self):
        desk = self.desk().sign_in()
        subject = read_token(desk.token.encode())["claims"]["sub"]
        self.assertEqual(subject, ID)
        self.assertFalse(is_address(subject))
        self.assertEqual(json_of(desk.api("GET", "me"))["subject"], LABEL)
        self.assertEqual(desk.open(f"{URL}/_pico/fleet").status, 200)
        self.assertEqual(json_of(desk.send("GET", f"{URL}/_pico/fleet/me", *CONSOLE))["subject"], LABEL)

    def test_address_matches_no_rule_for_an_address_or_a_domain(self):
        desk = self.desk("bob@example.com").sign_in()
        grants = json_of(desk.api("GET", "me"))["grants"]
        self.assertEqual([each["endpoints"] for each in grants], [["admin"], ["db"]])
        self.assertIn(b"has not verified", self.desk("bob@example.com", ()).open(LINK).body)

    def test_person_who_loses_the_rule_for_the_group_is_told_why_the_address_does_not_help(self):
        desk = self.desk().sign_in()
        self.reload(login=login_with(rule("ada@example.com", "all")))
        self.assertIn("your address is not verified", json_of(desk.api("GET", "me"))["detail"])

    def test_long_id_and_long_name_leave_the_mark_visible(self):
        desk = self.desk("a" * 150 + "@example.com").sign_in()
        self.assertIn("(unverified", json_of(desk.api("GET", "me"))["subject"])
        self.assertRegex(read_token(desk.token.encode())["claims"]["sub"], r"\Aid:[0-9a-f]{64}\Z")

    def test_records_show_the_name_and_the_mark(self):
        self.start_agent("hq", self.service, (ListenerConfig(endpoint_id="admin", addr="4000"),), private=True)
        self.assertEqual(self.desk().sign_in().reach("acme/admin"), 200)
        self.net.advance(10)
        (record,) = json_of(self.net.api("GET", "/fleet/connections"))["connections"]
        self.assertEqual(record["subject"], LABEL)

    def test_person_is_revoked_by_the_name_the_id_or_both(self):
        for name in ("Ada@example.com", ID, LABEL):
            desk = self.desk().sign_in()
            other = self.desk("eve@example.com").sign_in()
            self.assertGreater(self.revoke(name)["matched_tokens"], 0)
            self.assert_refused(desk.api("GET", "me"), 401, "invalid token")
            self.assertEqual(other.api("GET", "me").status, 200)

    def test_name_is_revoked_although_no_running_node_has_seen_its_token(self):
        desk = self.desk().sign_in()
        for node in "ab":
            self.net.restart(node)
        self.net.advance(15)
        self.assertEqual(self.revoke("ada@example.com")["matched_tokens"], 0)
        self.assert_refused(desk.api("GET", "me"), 401, "invalid token")

    def test_explicit_denial_of_entra_wins_over_everything_that_vouches_for_an_address(self):
        self.reload(login=login_with(*RULES, trusted_email_domains=("*",)))
        self.provider.claims |= {"email_verified": True, "xms_edov": False}
        self.assertEqual(self.desk("bob@example.com", ()).open(LINK).status, 403)
        self.provider.claims["xms_edov"] = True
        self.assertEqual(self.desk("bob@example.com", ()).open(LINK).status, 200)


class VerifiedTests(PeopleTestCase):
    def test_address_is_revoked_in_any_case_and_a_later_sign_in_works(self):
        self.start(*RULES)
        desk = self.desk().sign_in()
        self.assertEqual(self.revoke("Ada@Example.com")["matched_tokens"], 1)
        self.assert_refused(desk.api("GET", "me"), 401, "invalid token")
        listed = json_of(self.net.api("GET", "/status/tokens"))["tokens"]
        self.assertEqual({each["status"] for each in listed if each["subject"] == desk.email}, {"revoked"})
        self.assertEqual(self.desk().sign_in().api("GET", "me").status, 200)

    def test_revocation_in_a_tenant_does_not_concern_staff(self):
        self.start(*RULES)
        desk = self.desk().sign_in()
        result = json_of(self.net.api("POST", "/tokens/revoke?subject=ada@example.com&tenant=acme"))
        self.assertEqual((result["matched_tokens"], desk.api("GET", "me").status), (0, 200))

    def test_subject_of_a_program_that_differs_in_case_is_suggested(self):
        self.start(*RULES)
        result = self.revoke("Backend")
        self.assertEqual((result["matched_tokens"], result["similar"]), (0, [{"tenant": "", "subject": "backend"}]))

    def test_rules_may_name_any_number_of_groups(self):
        groups = [str(UUID(int=number)) for number in range(200)]
        self.start(*(rule(f"group:{group}", (f"tenant-{number}",)) for number, group in enumerate(groups)))
        for own, count in ((groups[-2:], 2), (groups, 42)):
            grants = json_of(self.desk(groups=own).sign_in().api("GET", "me"))["grants"]
            self.assertEqual(len(grants), count)
        self.assertEqual(len([each for each in self.log.events if "use fewer groups" in each["log_format"]]), 1)

    def test_group_may_be_a_distinguished_name(self):
        name = "CN=Support,OU=Groups,DC=example,DC=com"
        self.start(rule(f"group:{name}", "all"))
        self.assertEqual(self.desk(groups=(name,)).sign_in().api("GET", "agents").status, 200)
        self.assertIn("no rule", self.refusal(self.desk(groups=("CN=Support",))))

    def test_shorter_time_ends_open_connections_at_the_new_end(self):
        for waited, left in ((30, 70), (200, 0)):
            self.start(*RULES)
            self.service.response = SWITCHING
            listener = ListenerConfig(endpoint_id="admin", addr="4000")
            self.start_agent("hq", self.service, (listener,), private=True)
            desk = self.desk().sign_in()
            lines = (desk.line, "x-pico-endpoint: admin", "x-pico-tenant-id: acme", *UPGRADING)
            connection = self.net.request(request_bytes("GET", "/", *lines), node="a")
            self.net.advance(waited)
            self.assertFalse(connection.lost)
            self.reload(login=login_with(*RULES, staff_time=100))
            if left:
                self.net.advance(left - 10)
                self.assertFalse(connection.lost)
            self.net.advance(15)
            self.assertTrue(connection.lost)

    def test_private_agent_can_require_a_login(self):
        self.start(*RULES)
        listener = ListenerConfig(endpoint_id="admin", addr="4000", access=(AccessRule(login=("*@example.com",)),))
        self.start_agent("hq", self.service, (listener,), private=True)
        self.assertEqual(json_of(self.net.api("GET", "/fleet/agents/hq?tenant=acme"))["serves"], ["admin"])

    def test_request_with_two_tenant_headers_is_refused(self):
        self.start(*RULES)
        desk = self.desk().sign_in()
        for lines in (("x-pico-tenant-id: acme", "X-Pico-Tenant-Id: globex"), (desk.line, "x-pico-tenant-id: acme")):
            response = desk.send("GET", f"{URL}/", desk.line, "x-pico-endpoint: admin", *lines)
            self.assertEqual(response.status, 400)
            self.assertIn(b"more than one x-pico-", response.body)

    def test_status_says_that_the_nodes_have_different_rules(self):
        def problems():
            self.net.advance(5)
            return json_of(self.net.api("GET", "/status/cluster/problems"))

        self.start(*RULES)
        self.net.machines["b"].reload(login=login_with(*reversed(RULES)))
        self.assertEqual(problems(), [])
        self.net.machines["b"].reload(login=login_with(*RULES[1:]))
        self.assertIn("login.staff of node", problems()[0])
