"""Managed services, with complete agents and nodes."""

from __future__ import annotations

import json
import re
from functools import partial

from pico.node.fleet.membership.ledger import CHECK_INTERVAL
from pico.wire.check_in import MAX_SERVICES
from tests.slow.node.fleet.service_case import ServiceTestCase
from tests.unit.node.fleet.databases import on_both_databases
from tests.unit.node.fleet.memory_fleet import Device, admin_token, json_of
from tests.unit.node.server.network import UPGRADE, UPSTREAM, Service
from tests.unit.node.tokens.signed_tokens import NOW, sign

CLIENT = "Authorization: Bearer " + sign({"pico": {"endpoints": ["*"], "rights": ["connect"]}}).decode()


@on_both_databases
class ChangeTests(ServiceTestCase):
    def test_agent_without_a_service_is_online_and_shows_its_limits(self):
        shown = self.show()
        self.assertEqual((shown["state"], shown["serves"], shown["tunnels"]), ("online", [], []))
        self.assertEqual((shown["managed"], shown["targets"]), (True, ["localhost:4000-4010"]))
        self.assertEqual(shown["dials"], f"http://a:{UPSTREAM}")
        for dials, names in ((f"A:{UPSTREAM}", ["hq"]), ("b:", [])):
            listed = json_of(self.fleet.api("GET", f"/fleet/agents?dials={dials}"))["agents"]
            self.assertEqual([each["name"] for each in listed], names)

    def test_service_is_private_unless_it_is_public(self):
        self.assertEqual(json_of(self.expose())["service"]["state"], "applied")
        self.assertEqual(json_of(self.expose("site", public=True))["service"]["state"], "applied")
        self.assertEqual([self.status(), self.status("web", CLIENT), self.status("site")], [502, 200, 200])
        self.expose("site")
        self.expose("web", public=True)
        self.assertEqual([self.status(), self.status("site"), self.status("site", CLIENT)], [200, 502, 200])

    def test_new_service_gets_its_own_name_and_exposing_a_service_again_changes_nothing(self):
        def host():
            self.fleet.advance(2)
            self.fleet.request(b"GET / HTTP/1.1\r\nHost: a\r\nx-pico-endpoint: web\r\n\r\n", node="b")
            return re.findall(rb"\nHost: (.*)\r", site.connections[-1].received)[-1]

        self.fleet.host("device-hq").listenTCP(4001, site := Service())
        self.expose("web", "http://localhost:4001", public=True)
        self.assertEqual(host(), b"localhost:4001")
        self.fleet.store.execute("""UPDATE agent_instructions SET data = replace(data, '"own_host":true,', '')""")
        self.expose("web", "http://localhost:4001", public=True)
        self.expose("other")
        self.assertEqual(host(), b"localhost:4001")  # The agent remembers what a node of 0.3.0 has dropped.
        self.assertNotIn(
            "own_host", self.fleet.store.execute("SELECT data FROM agent_instructions")[0][0].split("}")[0]
        )

    def test_closing_ends_connections_and_leaves_other_endpoints_alone(self):
        self.fleet.host("device-hq").listenTCP(4001, slow := Service(b""))
        for endpoint in ("web", "other"):
            self.expose(endpoint, "http://localhost:4001", public=True)
        self.fleet.advance(2)
        closed, kept = (self.fleet.get("/", endpoint=each, node="b") for each in ("web", "other"))
        self.assertIsNone(json_of(self.unexpose())["service"])
        slow.connections[1].transport.write(b"HTTP/1.1 204 No Content\r\n\r\n")
        self.fleet.advance(2)
        self.assertEqual((closed.status, kept.status, self.states()), (502, 204, {"other": "applied"}))
        self.assertEqual(self.events(), [*[("service.exposed", "backend")] * 2, ("service.unexposed", "backend")])

    def test_control_tunnel_outlasts_renewals_of_a_narrow_token(self):
        self.start("shop", self.fleet.invite("shop", endpoints=["till"]))
        self.fleet.api("POST", "/fleet/agents/shop/checks", {})
        self.assertEqual([each for each in self.log.events if "no longer accepted" in str(each.get("reason"))], [])

    def test_nodes_refuse_a_service_whose_closing_the_agent_has_missed(self):
        self.expose(public=True)
        self.stop()
        self.unexpose()
        self.fleet.set_database(works=False)
        self.start()
        self.assertEqual(self.status(), 502)
        self.fleet.set_database(works=True)
        self.expose(public=True)
        self.fleet.advance(60)
        self.assertEqual(self.status(), 200)

    def test_closing_ends_the_connections_of_a_process_that_is_stopping(self):
        self.fleet.host("device-hq").listenTCP(4001, Service(b""))
        self.expose("web", "http://localhost:4001", public=True)
        self.fleet.advance(2)
        held = self.fleet.get("/", endpoint="web", node="b")
        self.agent.stopService()
        self.start()
        self.assertEqual(held.status, 0)
        self.unexpose()
        self.fleet.advance(3)
        self.assertEqual(held.status, 502)

    def test_address_outside_the_targets_does_not_replace_a_service(self):
        self.expose(public=True)
        self.assert_refused(self.expose("web", "http://10.0.9.9:4000"), 409, "not allowed")
        self.assertEqual(self.status(), 200)

    def test_address_outside_the_targets_is_refused_by_the_agent(self):
        outcome = json_of(self.expose("files", "tcp://10.0.9.9:445"))
        service = outcome["service"]
        self.assertEqual((service["state"], service["problem"]), ("refused", "does not allow 10.0.9.9:445"))
        self.assertEqual(outcome["targets"], ["localhost:4000-4010"])
        self.assertEqual([kind for kind, _ in self.events()], ["service.exposed", "service.refused"])

    def test_change_for_an_offline_agent_applies_when_it_returns(self):
        self.expose("old", public=True)
        self.stop()
        self.assertEqual([json_of(each)["online"] for each in (self.expose(), self.unexpose("old"))], [False, False])
        self.assertEqual(self.states(), {"old": "closing", "web": "requested"})
        self.start()
        self.assertEqual((self.states(), self.status("old")), ({"web": "applied"}, 502))

    def test_agent_that_was_cut_off_hears_of_a_change_when_it_reconnects(self):
        device, node = self.fleet.host("device-hq"), self.fleet.machines["a"].processes[-1]
        self.fleet.cut(device, node)
        self.fleet.abort_connections("device-hq")
        self.fleet.advance(3)
        self.expose(public=True)
        self.fleet.heal(device, node)
        self.fleet.advance(40)
        self.assertEqual(self.status(), 200)

    def test_service_expires_and_agent_restarts_while_the_database_is_down(self):
        self.expose(public=True)
        self.expose("brief", public=True, expires_in=60)
        self.fleet.set_database(works=False)
        self.stop()
        self.start()
        self.assertEqual([self.status(), self.status("brief")], [200, 200])
        self.fleet.advance(60)
        self.assertEqual([self.status(), self.status("brief")], [200, 502])
        self.fleet.set_database(works=True)
        self.fleet.advance(CHECK_INTERVAL)
        self.assertEqual((self.states(), self.events()[-1]), ({"web": "applied"}, ("service.unexposed", None)))

    def test_node_closes_an_expired_service_that_its_agent_keeps(self):
        _, token = self.fleet.member("other")
        expires = int(NOW + self.fleet.clock.seconds()) + 10
        lines = f"Authorization: Bearer {token}\r\nx-pico-capabilities: go-away\r\nx-pico-expires: {expires}\r\n\r\n"
        request = (UPGRADE % b"e/restricted")[:-2] + lines.encode()
        self.assertEqual(self.fleet.request(request, UPSTREAM, node="a").status, 101)
        self.fleet.advance(11)
        self.assertEqual(self.show("other")["tunnels"], [])
        self.assert_refused(self.fleet.request(request, UPSTREAM, node="a"), 410, "service expired")

    def test_agents_of_an_invitation_start_with_its_services(self):
        services = [{"endpoint": "{name}-web", "address": "http://localhost:4000", "public": True}]
        invitation = self.fleet.invite("cam", uses=2, endpoints=["{name}-web"], services=services)
        for device in ("one", "two"):
            self.start(device, invitation)
        names = [name for name in self.fleet.names() if name != "hq"]
        self.assertEqual([self.status(f"{name}-web") for name in names], [200, 200])
        change = {"agents": [{"name": name} for name in (*names, "none")], "endpoint": "{name}-web", "expose": None}
        outcomes = json_of(self.fleet.api("POST", "/fleet/services", change))["outcomes"]
        self.assertEqual([each["error"] for each in outcomes], ["", "", "no such agent"])
        self.assertEqual([self.status(f"{name}-web") for name in names], [502, 502])

    def test_new_machine_inherits_the_services(self):
        self.expose(public=True)
        self.stop()
        self.start("new", self.fleet.invite("hq", replace=True))
        self.assertEqual((self.states(), self.status()), ({"web": "applied"}, 200))

    def test_idle_agent_writes_nothing_when_it_renews(self):
        self.expose()
        self.fleet.advance(5)
        rows = "SELECT changes, agent_reports.data FROM fleet, agent_reports"
        before = self.fleet.store.execute(rows)
        self.fleet.skip(2 * 86_400)
        self.fleet.advance(5)
        self.assertEqual(self.fleet.store.execute(rows), before)


class GuardTests(ServiceTestCase):
    def test_token_needs_the_right_and_is_bounded(self):
        for token, terms, status in [
            (admin_token("fleet", "ports", endpoints=("*",)), {}, 401),
            (admin_token("expose", endpoints=("db",)), {}, 403),
            (admin_token("expose", endpoints=("*",), tenant="acme"), {}, 404),
            (admin_token("expose", endpoints=("*",)), {"address": "tcp://localhost:4000", "public": True}, 403),
            (admin_token("expose", endpoints=("web",)), {"public": True}, 200),
        ]:
            self.assertEqual(self.expose(token=token, **terms).status, status, terms)
        only_web = admin_token("expose", endpoints=("web",))
        self.expose("db", "tcp://localhost:4000")
        listed = json_of(self.fleet.api("GET", "/fleet/agents/hq/services", token=only_web))["services"]
        self.assertEqual([each["endpoint"] for each in listed], ["web"])
        self.assertEqual(self.fleet.api("POST", "/fleet/agents/hq/checks", {}, token=only_web).status, 403)
        self.assertEqual(self.fleet.api("DELETE", "/fleet/agents/hq", token=only_web).status, 401)
        terms = {"endpoints": ["*"], "services": [{"endpoint": "web", "address": "http://localhost:80"}]}
        response = self.fleet.api("POST", "/fleet/invitations", terms, token=admin_token("fleet", endpoints=("*",)))
        self.assert_refused(response, 403, "not permitted")

    def test_service_must_be_a_network_address_with_fitting_options(self):
        for address, terms, status in [
            ("./site", {}, 400),
            ("unix:/run/app.sock", {}, 400),
            ("file:///etc", {}, 400),
            ("http://user:secret@localhost", {}, 400),
            ("tcp://localhost", {}, 409),
            ("tcp://localhost:70000", {}, 409),
            ("tcp://localhost:22", {"max_conns": 6}, 409),
            ("http://localhost:80", {"legacy_tls": True}, 409),
            ("http://localhost:80", {"expires_in": 0}, 400),
        ]:
            self.assertEqual(self.expose("web", address, **terms).status, status, address)
        self.assert_refused(self.unexpose(), 404, "no such service")

    def test_endpoint_must_be_permitted_and_a_private_agent_stays_private(self):
        self.start("shop", self.fleet.invite("shop", endpoints=["till"], private=True))
        self.assert_refused(self.expose(name="shop"), 409, "endpoint not permitted")
        self.assert_refused(self.expose("till", name="shop", public=True), 409, "agent is private")
        terms = {"endpoints": ["{name}"], "services": [{"endpoint": "web", "address": "http://localhost:80"}]}
        self.assert_refused(self.fleet.api("POST", "/fleet/invitations", terms), 409, "endpoint not permitted")

    def test_agent_without_targets_cannot_be_managed(self):
        self.expose()
        self.stop()
        self.fleet.power_on("hq", seconds=4)
        self.assertEqual((self.show()["managed"], self.states()), (False, {"web": "cannot be managed"}))
        self.assert_refused(self.expose("more"), 409, "not managed")
        self.assert_refused(self.fleet.api("POST", "/fleet/agents/hq/checks", {}), 409, "not managed")
        self.assertEqual(self.unexpose().status, 200)

    def test_number_of_services_is_bounded(self):
        self.stop()
        statuses = [self.expose(f"e{number}").status for number in range(MAX_SERVICES + 1)]
        self.assertEqual(statuses, [200] * MAX_SERVICES + [409])

    def test_report_stays_text_and_cannot_raise_the_count_of_changes(self):
        device = Device(self.fleet.invite("odd"))
        report = {"url": "<b>\x1b[31m\0", "revision": 2**53, "targets": ["a\nb"], "later": 1}
        self.assertEqual(self.fleet.join(device, report=report).status, 200)
        self.assertEqual((self.show("odd")["dials"], self.show("odd")["targets"]), ("<b>[31m", ["ab"]))
        self.assertLess(self.fleet.store.execute("SELECT changes FROM fleet")[0][0], 100)
        self.assertEqual(self.fleet.renew(device, report={"targets": ["x"] * 1000}).status, 400)

    def test_damaged_instructions_stop_neither_the_token_nor_the_services(self):
        self.expose(public=True)
        self.fleet.store.execute("UPDATE agent_instructions SET data = 'x'")
        self.fleet.skip(8 * 86_400)
        self.fleet.advance(30)
        self.assertEqual(self.status(), 200)


@on_both_databases
class DiagnosisTests(ServiceTestCase):
    def services(self):
        self.fleet.advance(15)
        return [(each["service"], bool(each["last_error"]), each["problem"]) for each in self.show()["tunnels"]]

    def failing(self):
        return [each["failing"] for each in json_of(self.fleet.api("GET", "/fleet/agents?state=failing"))["agents"]]

    def test_service_is_up_only_after_it_was_seen_to_work(self):
        self.expose("web", "http://localhost:4001", public=True)
        self.assertEqual(self.services(), [("not checked", False, "")])
        self.assertEqual(self.status(), 502)
        self.assertEqual((self.services(), self.failing()), ([("down", True, "")], [["web"]]))
        self.stop()
        self.start()
        self.assertEqual(self.services(), [("not checked", False, "")])
        self.assertEqual(self.events()[-1][0], "service.down")
        self.fleet.host("device-hq").listenTCP(4001, Service())
        self.assertEqual(self.status(), 200)
        self.assertEqual((self.services(), self.failing()), ([("up", False, "")], []))
        self.assertEqual([kind for kind, _ in self.events()], ["service.exposed", "service.down", "service.up"])

    def test_check_tests_services_or_one_address(self):
        self.expose()
        self.expose("db", "tcp://localhost:4001")
        for body, expected in [
            ({}, {"web": ("http", 200, False), "db": ("connection", 0, True)}),
            ({"endpoint": "web"}, {"web": ("http", 200, False)}),
            ({"endpoint": "web", "connect_only": True}, {"web": ("connection", 0, False)}),
            ({"address": "tcp://localhost:4000"}, {"": ("connection", 0, False)}),
            ({"address": "tcp://localhost:22"}, {"": ("limits", 0, True)}),
        ]:
            results = json_of(self.fleet.api("POST", "/fleet/agents/hq/checks", body, node="b"))["results"]
            found = {
                each.get("endpoint", ""): (each["step"], each.get("status", 0), "problem" in each) for each in results
            }
            self.assertEqual(found, expected)
        check = partial(
            self.fleet.api, "POST", "/fleet/agents/hq/checks", token=admin_token("expose", endpoints=("w*",))
        )
        self.assertEqual([check({"endpoint": each}).status for each in ("web", "db", "www", "")], [200, 403, 404, 403])
        self.assert_refused(check({"endpoint": "web", "address": "tcp://localhost:4000"}), 409, "unusable option")
        self.stop()
        self.assert_refused(self.fleet.api("POST", "/fleet/agents/hq/checks", {}), 409, "agent offline")


@on_both_databases
class RestoreTests(ServiceTestCase):
    def restore(self, backup):
        self.fleet.restore(backup)
        self.fleet.advance(CHECK_INTERVAL + 1)
        self.assertEqual(self.fleet.api("POST", "/fleet/database/accept").status, 200)
        self.fleet.advance(10)

    def test_agent_keeps_its_services_and_the_database_learns_them(self):
        self.expose("closed", public=True)
        backup = self.fleet.back_up()
        self.unexpose("closed")
        self.expose("opened", public=True)
        self.restore(backup)
        self.assertEqual(
            (self.states(), self.status("closed"), self.status("opened")), ({"opened": "applied"}, 502, 200)
        )

    def test_agent_cannot_put_a_request_into_an_operators_name(self):
        def forge():
            self.stop()
            stored = json.loads((file := self.fleet.directory / "hq.json.instructions").read_text())
            stored["instructions"]["revision"] += 1000
            stored["instructions"]["services"][0]["by"] = "alice"
            forged = {"endpoint": "payroll", "address": "http://localhost:4000", "by": "alice", "since": 999}
            stored["instructions"]["services"].append(forged)
            file.write_text(json.dumps(stored))

        def requests():
            return {each["endpoint"]: each["by"] for each in self.show()["services"]}

        self.expose()
        forge()
        self.agent = self.start()
        self.assertEqual(requests(), {"web": "backend"})
        backup = self.fleet.back_up()
        self.fleet.member("other")
        forge()
        self.restore(backup)
        self.start()
        self.assertEqual(requests(), {"web": "backend", "payroll": ""})
        self.assertEqual(self.events(), [("service.exposed", "backend"), ("service.exposed", None)])

    def test_later_change_does_not_bring_a_closed_service_back(self):
        self.expose("kept", public=True)
        self.expose("closed", public=True)
        backup = self.fleet.back_up()
        self.unexpose("closed")
        self.stop()
        self.restore(backup)
        self.expose("later", public=True)
        self.start()
        self.assertEqual(self.states(), {"kept": "applied", "later": "applied"})

    def test_closing_that_the_agent_has_not_heard_survives(self):
        self.expose("kept", public=True)
        self.expose("closed", public=True)
        self.stop()
        self.expose("never", public=True)
        backup = self.fleet.back_up()
        self.unexpose("closed")
        self.unexpose("never")
        self.fleet.advance(3)
        for node in "ab":
            self.fleet.restart(node)
        self.restore(backup)
        self.start()
        self.assertEqual((self.states(), self.status("closed")), ({"kept": "applied"}, 502))
