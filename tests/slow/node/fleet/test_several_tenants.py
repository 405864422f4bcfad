"""The fleet's API for a token that covers several tenants. Staff have the same code, with more than one grant."""

from __future__ import annotations

from itertools import product

from twisted.trial.unittest import SynchronousTestCase

from pico.config.listener import ListenerConfig
from pico.errors import RemoteProtocolError
from pico.node.fleet.api.callers import APICaller
from pico.node.grants import Grant, Tenants
from tests.slow.node.fleet.rollout_case import OLD, RolloutTestCase
from tests.slow.node.fleet.service_case import ServiceTestCase
from tests.unit.node.fleet.history import HistoryTestCase
from tests.unit.node.fleet.memory_fleet import admin_token, json_of
from tests.unit.node.fleet.tokens import ALL, token_for
from tests.unit.node.server.network import request_bytes
from tests.unit.node.tokens.signed_tokens import sign


class ListTests(HistoryTestCase):
    def setUp(self):
        fleet = self.start()
        for tenant, endpoint in (("acme", "admin"), ("acme", "db"), ("globex", "db"), ("initech", "db"), ("", "db")):
            listener = ListenerConfig(endpoint_id=endpoint, addr="4000")
            fleet.device(f"{endpoint[0]}1", listener, tenant=tenant, endpoints=[endpoint], private=True)
            client = sign({"sub": "client", "pico": {"tenant": tenant, "endpoints": ["*"]}}).decode()
            request = request_bytes("GET", "/", f"x-pico-endpoint: {endpoint}", f"Authorization: Bearer {client}")
            response = fleet.request(request, node="a")
            fleet.advance(1)
            self.assertEqual(response.status, 200)

    def read(self, token, path):
        response = self.fleet.api("GET", f"/fleet/{path}", token=token)
        self.assertEqual(response.status, 200, response.body)
        return json_of(response)

    def rows(self, token, name, query=""):
        return [each.get("data", each) for each in self.read(token, name + query)[name]]

    def test_each_list_shows_only_the_tenants_of_the_token(self):
        for claim, expected in ((["acme", "globex", ""], {"acme", "globex"}), (ALL, {"acme", "globex", "initech"})):
            for name in ("agents", "invitations", "events", "usage", "connections"):
                tenants = {each["tenant"] for each in self.rows(token_for(claim, "status"), name)}
                self.assertEqual(tenants, expected, (claim, name))

    def test_pages_continue_across_the_tenants_of_the_token(self):
        token, found, after = token_for(["acme", "initech"]), [], ""
        while after is not None:
            page = self.read(token, f"agents?limit=1&after={after}")
            found, after = [*found, *((each["tenant"], each["name"]) for each in page["agents"])], page["next"]
        self.assertEqual(found, [("acme", "a1"), ("acme", "d1"), ("initech", "d1")])

    def test_nothing_names_an_endpoint_that_the_token_lacks(self):
        token = token_for(["acme", "globex"], endpoints=["adm*"])
        for path in ("agents", "agents/d1?tenant=acme", "invitations", "events", "usage?limit=1", "connections"):
            self.assertNotIn("'db'", repr(self.read(token, path)), path)
        self.assertEqual(self.read(token, "usage?limit=1")["next"], None)
        self.assertEqual([each["endpoint"] for each in self.rows(token, "connections")], ["admin"])
        self.assertEqual([each["serves"] for each in self.rows(token, "agents")], [["admin"], [], []])
        self.assertEqual(self.rows(token, "agents", "?search=%22db"), [])

    def test_token_of_one_tenant_sees_all_endpoints_of_its_tenant(self):
        token = admin_token("status", endpoints=("admin",), tenant="acme")
        self.assertEqual({each["endpoint"] for each in self.rows(token, "connections")}, {"admin", "db"})

    def test_no_cursor_depends_on_an_endpoint_that_the_token_lacks(self):
        token = token_for(["acme", "globex"], endpoints=["adm*"])
        for query in ("limit=1", "limit=1&endpoint=db", "limit=1&subject=client"):
            page = self.read(token, f"connections?{query}")
            self.assertEqual((len(page["connections"]), page["next"]), (int("endpoint" not in query), None))
        self.assertEqual([each["hidden"] for each in self.rows(token, "agents")], [False, True, True])

    def test_a_request_about_another_tenant_or_no_tenant_is_refused(self):
        token = token_for(["acme", "globex"])
        for method, path, body in (
            ("GET", "agents?tenant=initech", None),
            ("GET", "agents/d1?tenant=initech", None),
            ("GET", "agents/d1", None),
            ("GET", "agents/d1/services", None),
            ("DELETE", "agents/d1", None),
            ("DELETE", "agents/d1?tenant=initech", None),
            ("PATCH", "agents/d1?tenant=initech", {"labels": {"a": "b"}}),
            ("PUT", "agents/d1/services/db?tenant=initech", {"address": "tcp://localhost:1"}),
            ("POST", "agents/d1/checks?tenant=initech", {}),
            ("POST", "invitations", {"endpoints": ["*"]}),
            ("POST", "invitations", {"endpoints": ["*"], "tenant": "initech"}),
            ("POST", "notify/test", None),
            ("POST", "database/accept", None),
        ):
            self.assert_refused(self.fleet.api(method, f"/fleet/{path}", body, token=token), 403, "not permitted")
        self.assertEqual(len(self.fleet.names()), 5)

    def test_an_invitation_of_another_tenant_does_not_exist(self):
        ids = {each["tenant"]: each["id"] for each in self.fleet.call("/fleet/invitations")["invitations"]}
        token = token_for(["acme", "globex"])
        statuses = [self.fleet.api("DELETE", f"/fleet/invitations/{ids[each]}", token=token).status for each in ids]
        self.assertEqual(dict(zip(ids, statuses, strict=True)), {"acme": 200, "globex": 200, "initech": 404, "": 404})

    def test_a_change_needs_its_right(self):
        path = "/fleet/agents/d1?tenant=globex"
        self.assert_refused(self.fleet.api("DELETE", path, token=token_for(ALL, "status")), 401, "not permitted")
        self.assertEqual(self.fleet.api("DELETE", path, token=token_for(ALL, "fleet")).status, 200)

    def test_the_token_cannot_operate_a_node_or_read_its_status(self):
        token = token_for(ALL, "operate", "status")
        for method, path in (("POST", "/drain"), ("GET", "/status/cluster/nodes"), ("GET", "/metrics")):
            self.assertEqual(self.fleet.api(method, path, token=token).status, 401, path)

    def test_a_client_can_ask_what_it_may_do(self):
        grant = {"tenants": ["acme", "b"], "untenanted": False, "endpoints": ["db"], "rights": ["expose"]}
        token = token_for(["b", "acme"], "expose", "serve", endpoints=["db"])
        self.assertEqual(self.read(token, "me"), {"subject": "backend", "grants": [grant]})


class RolloutTests(RolloutTestCase):
    def setUp(self):
        self.start()
        for tenant in ("acme", "globex", "initech", ""):
            self.add("hq", tenant=tenant)
        self.wait()

    def test_a_rollout_takes_only_the_agents_of_the_tokens_tenants(self):
        token = token_for(["acme", "globex"])
        rollout = self.update(token)
        self.assertEqual(self.asked(), self.plants[:2])
        self.assertEqual(self.rollouts(token_for(["initech", "other"])), [])
        self.assert_refused(self.steer(rollout, "back", token_for(["initech", "other"])), 404, "no such rollout")
        self.assert_refused(self.steer(rollout, "back", token_for(["acme", "initech"])), 403, "not permitted")
        self.assertEqual(self.go_back(token).status, 201)
        self.assertEqual({each.version for each in self.plants}, {OLD})

    def test_a_rollout_of_all_agents_shows_only_the_tokens_agents_and_cannot_be_steered(self):
        rollout = self.update()
        for claim, count in ((["acme", "other"], 1), (ALL, 3)):
            (shown,) = self.rollouts(token_for(claim))
            self.assertEqual(sum(shown["agents"].values()), count)
            self.assert_refused(self.steer(rollout, "pause", token_for(claim)), 403, "not permitted")


class FailedUpdateTests(RolloutTestCase):
    """The update of acme/hq fails, for a reason that names its endpoint ``payroll``."""

    #: The routes that show the reason.
    PATHS = ("agents", "agents/hq?tenant=acme", "events", "rollouts")

    def setUp(self):
        self.start()
        self.plant = self.add("hq", tenant="acme", endpoints=["e", "payroll"], outcome="waiting")
        self.wait()
        self.update(admin_token("update", endpoints=("*",), tenant="acme"))

    def report(self, state):
        self.plant.report["update"].update(state=state, problem="payroll does not work any more")
        self.plant.check_in()
        self.wait()

    def read(self, path, endpoints):
        response = self.fleet.api("GET", f"/fleet/{path}", token=token_for(["acme", "globex"], endpoints=endpoints))
        self.assertEqual(response.status, 200, response.body)
        return response.body.decode()

    def test_client_that_lacks_an_endpoint_of_the_agent_gets_no_reason(self):
        self.report("failed")
        self.assertNotIn("payroll", self.read("summary", ["e"]))
        for path in self.PATHS:
            self.assertNotIn("payroll", self.read(path, ["e"]), path)
            self.assertIn("the reason is hidden", self.read(path, ["e"]), path)

    def test_reason_of_a_delay_is_hidden_too(self):
        self.report("waiting")
        self.assertIn("payroll does not work", self.read("rollouts", ["*"]))
        self.assertNotIn("payroll", self.read("rollouts", ["e"]))

    def test_client_that_has_all_endpoints_of_the_agent_gets_the_reason(self):
        self.report("failed")
        for path, endpoints in product(self.PATHS, (["*"], ["e", "pay*"])):
            self.assertIn("payroll does not work", self.read(path, endpoints), path)
            self.assertNotIn("the reason is hidden", self.read(path, endpoints), path)

    def test_reason_stays_hidden_after_the_agent_is_removed(self):
        self.report("failed")
        self.fleet.api("DELETE", "/fleet/agents/hq?tenant=acme")
        for path in ("events", "rollouts"):
            self.assertNotIn("payroll", self.read(path, ["e"]), path)
        self.assertIn("payroll does not work", self.read("events", ["*"]))


class ConnectOnlyTests(ServiceTestCase):
    """Tokens that have only the right ``connect``. The agents hq and acme/plant each have a service ``web``."""

    def setUp(self):
        super().setUp()
        self.start("plant", self.fleet.invite("plant", tenant="acme"))
        self.expose()
        self.expose("web?tenant=acme", name="plant")

    def check(self, token, name, tenant="", **terms):
        return self.fleet.api("POST", f"/fleet/agents/{name}/checks?tenant={tenant}", terms, token=token, node="b")

    def test_token_without_a_tenant_checks_only_the_agents_without_a_tenant(self):
        token = admin_token("connect", endpoints=("*",))
        self.assertEqual(self.check(token, "hq").status, 200)
        for name, terms in product(("plant", "unknown"), ({}, {"endpoint": "web"})):
            self.assert_refused(self.check(token, name, "acme", **terms), 403, "not permitted")

    def test_token_of_a_tenant_checks_only_the_services_that_it_may_reach(self):
        token = admin_token("connect", endpoints=("web",), tenant="acme")
        self.assertEqual(self.check(token, "plant", endpoint="web").status, 200)
        for terms in ({}, {"endpoint": "db"}, {"address": "tcp://localhost:4000"}):
            self.assert_refused(self.check(token, "plant", **terms), 403, "not permitted")
        self.assert_refused(self.check(token, "plant", "globex", endpoint="web"), 403, "not permitted")

    def test_token_cannot_check_an_address_even_if_it_has_all_endpoints(self):
        token = admin_token("connect", endpoints=("*",))
        response = self.check(token, "hq", address="tcp://localhost:4000")
        self.assert_refused(response, 403, "not permitted")
        self.assertEqual(json_of(response)["detail"], "checking an address needs the right expose")

    def test_token_reads_and_changes_nothing(self):
        lists = ("agents", "invitations", "events", "usage", "connections", "rollouts", "summary")
        requests = [("GET", path) for path in (*lists, "agents/hq", "agents/hq/services", "agents/plant?tenant=acme")]
        requests += [("PUT", "replicas/web"), ("DELETE", "agents/hq/services/web"), ("DELETE", "agents/hq")]
        for tenant, (method, path) in product(("", "acme", ALL), requests):
            token = admin_token("connect", endpoints=("*",), tenant=tenant)
            self.assert_refused(self.fleet.api(method, f"/fleet/{path}", token=token), 401, "not permitted")


class RefusalTests(SynchronousTestCase):
    def test_refusal_says_whether_the_endpoint_or_the_right_to_ports_is_missing(self):
        acme = Tenants(frozenset({"acme"}))
        plain = Grant(acme, ("db",), frozenset({"expose"}))
        with_ports = Grant(acme, ("web",), frozenset({"expose", "ports"}))
        for grants, endpoint, ports, expected in (
            ([], "ssh", False, "endpoints that your rules"),
            ([plain], "ssh", False, "endpoints that your rules"),
            ([plain], "ssh", True, "needs the right ports"),
            ([plain, with_ports], "db", True, "needs the right ports"),
            ([plain, with_ports], "ssh", True, "endpoints that your rules"),
        ):
            caller = APICaller(grants, is_confined=True).needing("expose")
            error = self.assertRaises(RemoteProtocolError, caller.check, "acme", [endpoint], ports)
            self.assertIn(expected, error.detail)
