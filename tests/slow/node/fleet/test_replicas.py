"""Names that could lead to two places: endpoints that several agents have, and tenants that differ only in case."""

from __future__ import annotations

from pico.node.fleet.membership.ledger import TIDY_INTERVAL
from pico.node.fleet.membership.records import RETENTION
from tests.unit.node.fleet.databases import on_both_databases
from tests.unit.node.fleet.memory_fleet import Device, FleetTestCase, admin_token, json_of
from tests.unit.node.fleet.tokens import token_for

ROUTER = {"endpoint": "router", "address": "http://192.168.1.1"}


class NameTestCase(FleetTestCase):
    def setUp(self):
        self.fleet = self.make_fleet()

    def call(self, method, path, body=None, *lines, **more):
        return self.fleet.api(method, f"/fleet/{path}", body, *lines, **more)

    def join(self, *names, tenant="acme", **terms):
        return [self.fleet.member(name, tenant=tenant, **terms)[1] for name in names]

    def expose(self, name, endpoint="router", tenant="acme", **terms):
        body = {"address": ROUTER["address"], **terms}
        return self.call("PUT", f"agents/{name}/services/{endpoint}?tenant={tenant}&wait=0", body)

    def invite(self, name=None, *lines, **terms):
        return self.call("POST", "invitations", {"name": name, "tenant": "acme", "endpoints": ["*"], **terms}, *lines)

    def shared(self):
        """Return the shared endpoints of each agent that has any, after checking that all routes agree."""
        self.fleet.advance(2)
        found = {
            each["name"]: each["shared"] for each in json_of(self.call("GET", "agents"))["agents"] if each["shared"]
        }
        filtered = json_of(self.call("GET", "agents?state=shared"))["agents"]
        self.assertEqual({each["name"] for each in filtered}, set(found))
        self.assertEqual(json_of(self.call("GET", "summary"))["shared"], len(found))
        healthy = json_of(self.call("GET", "agents?healthy=true"))["agents"]
        self.assertEqual({each["name"] for each in healthy} & set(found), set())
        return found


@on_both_databases
class ServiceTests(NameTestCase):
    def setUp(self):
        super().setUp()
        self.tokens = self.join("hq", "plant", "shop")
        self.assertEqual(json_of(self.expose("hq"))["warning"], "")

    def connect_all(self):
        """Bring the agents online, because an agent that has never connected needs attention anyway."""
        for number, token in enumerate(self.tokens):
            self.fleet.tunnel(token, f"db{number}")
        self.fleet.advance(5)

    def test_second_service_gets_a_warning_and_both_agents_need_attention(self):
        warning = json_of(self.expose("plant"))["warning"]
        self.assertRegex(warning, "acme/hq has a service router too.*plant-router")
        self.assertEqual(self.shared(), {"hq": ["router"], "plant": ["router"]})
        self.assertIn("acme/hq and acme/plant have", json_of(self.expose("shop"))["warning"])
        self.call("DELETE", "agents/shop/services/router?tenant=acme&wait=0")
        self.connect_all()
        summary = json_of(self.call("GET", "summary"))
        self.assertEqual((summary["attention"], len(summary["problems"])), (2, 2))

    def test_strict_request_changes_nothing(self):
        response = self.expose("plant", strict=True)
        self.assert_refused(response, 409, "name is shared")
        self.assertEqual(json_of(response)["name"], "router")
        self.assertEqual(json_of(self.call("GET", "agents/plant?tenant=acme"))["services"], [])

    def test_same_agent_another_name_and_another_tenant_share_nothing(self):
        self.join("plant", tenant="globex")
        for arguments in (("hq",), ("plant", "{name}-router"), ("plant", "router", "globex")):
            self.assertEqual(self.expose(*arguments, strict=True).status, 200)
        self.assertEqual(self.shared(), {})

    def test_replica_marks_both_services_but_not_a_later_one(self):
        self.assertEqual(json_of(self.expose("plant", replica=True, strict=True))["warning"], "")
        self.assertEqual(self.shared(), {})
        self.assertEqual(self.expose("hq", address="http://192.168.1.2", strict=True).status, 200)
        self.assertEqual(json_of(self.call("GET", "agents/hq?tenant=acme"))["replicas"], ["router"])
        self.assert_refused(self.expose("shop", strict=True), 409, "name is shared")
        self.expose("shop")
        self.assertEqual(len(self.shared()), 3)
        self.assert_refused(self.expose("hq", strict=True), 409, "name is shared")

    def test_mark_is_no_part_of_the_instructions(self):
        self.expose("plant")
        before = self.fleet.store.execute("SELECT revision, data FROM agent_instructions")
        self.expose("plant", replica=True)
        self.assertEqual(self.fleet.store.execute("SELECT revision, data FROM agent_instructions"), before)
        self.assertEqual(self.shared(), {})

    def test_name_can_be_marked_afterwards_and_unmarked(self):
        self.expose("plant")
        for _ in range(2):
            self.assertEqual(json_of(self.call("PUT", "replicas/router?tenant=acme"))["agents"], ["hq", "plant"])
        self.assertEqual(self.shared(), {})
        self.call("DELETE", "replicas/router?tenant=acme")
        self.assertEqual(len(self.shared()), 2)
        self.assert_refused(self.call("PUT", "replicas/router?tenant=globex"), 404, "no such service")

    def test_closing_or_removing_ends_the_problem_and_the_mark(self):
        self.expose("plant", replica=True)
        self.call("DELETE", "agents/plant/services/router?tenant=acme&wait=0")
        self.assertIn("acme/hq has", json_of(self.expose("plant"))["warning"])
        self.call("DELETE", "agents/hq?tenant=acme")
        self.assertEqual(self.shared(), {})

    def test_service_that_has_expired_shares_nothing(self):
        self.expose("plant", expires_in=60)
        self.fleet.advance(70)
        self.assertEqual(self.shared(), {})

    def test_replacement_keeps_the_mark(self):
        self.expose("plant", replica=True)
        created = json_of(self.invite("plant", replace=True, services=[ROUTER], strict=True))
        self.fleet.join(Device(created["invitation"]))
        self.assertEqual(json_of(self.call("GET", "agents/plant?tenant=acme"))["replicas"], ["router"])
        self.assertEqual(self.shared(), {})

    def test_client_does_not_learn_that_a_hidden_endpoint_is_shared(self):
        self.expose("plant")
        token = token_for(["acme"], endpoints=["db"])
        summary = json_of(self.call("GET", "summary", token=token))
        self.assertEqual(summary["shared"], 0)
        page = json_of(self.call("GET", "agents?state=shared&limit=1", token=token))
        self.assertEqual(page, {"agents": [], "next": None})
        self.assertTrue(json_of(self.call("GET", "agents/hq?tenant=acme", token=token))["hidden"])
        self.assertFalse(json_of(self.call("GET", "agents/shop?tenant=acme", token=token))["hidden"])
        self.connect_all()
        self.assertEqual(json_of(self.call("GET", "summary", token=token))["attention"], 0)

    def test_service_that_a_former_version_has_opened_counts_after_a_restart(self):
        self.fleet.store.execute("DELETE FROM endpoint_names")
        self.fleet.restart()
        self.assert_refused(self.expose("plant", strict=True), 409, "name is shared")

    def test_service_that_a_former_version_has_closed_does_not_count_after_a_restart(self):
        self.fleet.store.execute("""UPDATE agent_instructions SET data = '{"instructions": {"revision": 9}}'""")
        self.fleet.restart()
        self.assertEqual(self.expose("plant", strict=True).status, 200)

    def test_rows_are_deleted_with_their_agents(self):
        self.expose("plant", replica=True)
        self.call("DELETE", "agents/hq?tenant=acme")
        for seconds in (RETENTION + 8 * 86_400, TIDY_INTERVAL, TIDY_INTERVAL):
            self.fleet.skip(seconds)
        for table in ("endpoint_names", "replica_marks"):
            self.assertEqual(self.fleet.store.execute(f"SELECT count(*) FROM {table}"), [(1,)])


class OwnListenerTests(NameTestCase):
    def test_endpoints_that_the_customer_has_opened_count_too(self):
        first, second = (self.fleet.tunnel(token, "api") for token in self.join("hq", "plant"))
        self.assertEqual(self.shared(), {"hq": ["api"], "plant": ["api"]})
        self.assertIn(b"to acme/api alternate", self.fleet.api("GET", "/dashboard").body)
        first.transport.abortConnection()
        self.fleet.advance(120)
        self.assertEqual(len(self.shared()), 2)
        self.assertEqual(json_of(self.call("GET", "summary"))["attention"], 2)
        self.call("PUT", "replicas/api?tenant=acme")
        self.assertEqual((self.shared(), second.status), ({}, 101))

    def test_ephemeral_agent_counts_only_while_it_is_online(self):
        first, _ = (self.fleet.tunnel(token, "preview") for token in self.join("a", "b", ephemeral=True))
        self.assertEqual(len(self.shared()), 2)
        first.transport.abortConnection()
        self.fleet.advance(120)
        self.assertEqual(self.shared(), {})

    def test_invitation_marks_its_fixed_endpoints(self):
        invitation = json_of(self.invite(uses=2, endpoints=["api", "{name}"], replica=True))["invitation"]
        for _ in range(2):
            self.fleet.tunnel(json_of(self.fleet.join(Device(invitation)))["token"], "api")
        self.assertEqual(self.shared(), {})
        self.assert_refused(self.invite(replica=True), 409, "nothing to mark")


@on_both_databases
class InvitationTests(NameTestCase):
    def test_shared_name_is_a_warning_and_keeps_no_agent_from_joining(self):
        created = [json_of(self.invite(name, services=[ROUTER])) for name in ("hq", "plant")]
        self.assertEqual(created[0]["warnings"], [])
        self.assertIn("the invitation for acme/hq has a service router", created[1]["warnings"][0])
        self.assertEqual([self.fleet.join(Device(each["invitation"])).status for each in created], [200, 200])
        self.assertEqual(len(self.shared()), 2)

    def test_replica_marks_an_earlier_invitation_too(self):
        first = json_of(self.invite("hq", services=[ROUTER]))
        second = json_of(self.invite("plant", services=[{**ROUTER, "replica": True}], strict=True))
        for each in (first, second):
            self.fleet.join(Device(each["invitation"]))
        self.assertEqual(self.shared(), {})

    def test_agents_of_one_invitation_share_a_service_unless_it_has_their_name(self):
        self.assertIn("{name}-router", json_of(self.invite(uses=2, services=[ROUTER]))["warnings"][0])
        self.assert_refused(self.invite(tenant="globex", uses=2, services=[ROUTER], strict=True), 409, "name is shared")
        own = {**ROUTER, "endpoint": "{name}-router"}
        self.assertEqual(self.invite(tenant="globex", uses=2, services=[own], strict=True).status, 201)
        self.assertEqual(self.invite(tenant="globex", services=[ROUTER], strict=True).status, 201)

    def test_invitation_that_is_withdrawn_or_for_the_same_agent_shares_nothing(self):
        for _ in range(2):
            created = json_of(self.invite("hq", services=[ROUTER], strict=True))
        self.assert_refused(self.invite("plant", services=[ROUTER], strict=True), 409, "name is shared")
        self.call("DELETE", "agents/hq?tenant=acme")
        self.assertEqual((created["state"], self.invite("plant", services=[ROUTER], strict=True).status), ("open", 201))

    def test_repeated_request_does_not_conflict_with_itself(self):
        first = json_of(self.invite(None, "Idempotency-Key: 1", services=[ROUTER]))
        second = json_of(self.invite(None, "Idempotency-Key: 1", services=[ROUTER], strict=True))
        self.assertEqual(first["invitation"], second["invitation"])

    def test_tenant_that_differs_only_in_case_is_a_warning_until_it_exists(self):
        self.join("hq")
        self.invite(tenant="\N{LATIN CAPITAL LETTER A WITH DIAERESIS}rzte")
        for tenant, existing in (("Acme", "acme"), ("\N{LATIN SMALL LETTER A WITH DIAERESIS}rzte", "\xc4rzte")):
            response = self.invite(tenant=tenant, strict=True)
            self.assert_refused(response, 409, "similar tenant")
            self.assertEqual(json_of(response)["name"], existing)
            self.assertIn(f"the tenant {existing} exists", json_of(self.invite(tenant=tenant))["warnings"][0])
            self.assertEqual(self.invite(tenant=tenant, strict=True).status, 201)

    def test_token_learns_nothing_of_a_tenant_that_it_does_not_cover(self):
        self.join("hq")
        token = admin_token("fleet", endpoints=("*",), tenant="Acme")
        response = self.call("POST", "invitations", {"endpoints": ["*"], "strict": True}, token=token)
        self.assertEqual((response.status, json_of(response)["warnings"]), (201, []))
