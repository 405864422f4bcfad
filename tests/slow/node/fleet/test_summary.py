"""The counts and filters of the API for the console, and the fleet's problems in the overview."""

from __future__ import annotations

from urllib.parse import quote

from pico.node.fleet.model import FEW_PROBLEMS, SHOWN_PROBLEMS
from tests.unit.node.fleet.history import HistoryTestCase
from tests.unit.node.fleet.memory_fleet import json_of
from tests.unit.node.fleet.tokens import ALL, token_for
from tests.unit.node.server.network import request_bytes
from tests.unit.node.tokens.signed_tokens import sign

COUNTS = ("agents", "tenants", "offline", "failing", "refused", "updating", "invited", "attention")


class SummaryTests(HistoryTestCase):
    """acme/hq has a service that works, one that fails and one that is refused, and globex/plant is offline."""

    def setUp(self):
        fleet = self.start()
        addresses = {"api": "http://localhost:4000", "erp": "http://localhost:4001", "router": "tcp://10.0.5.2:22"}
        services = [{"endpoint": name, "address": address} for name, address in addresses.items()]
        fleet.power_on("hq", fleet.invite("hq", tenant="acme", services=services), targets=("localhost",))
        fleet.device("shop", tenant="acme")
        plant = fleet.device("plant", tenant="globex")
        fleet.invite("store", tenant="acme")
        fleet.invite("gone", tenant="acme", expires_in=1)
        for name in ("acme/api", "acme/erp", "acme/shop", "globex/plant"):
            self.request(name)
        plant.switch_off()
        fleet.advance(45)

    def request(self, name):
        tenant, endpoint = name.split("/")
        token = sign({"pico": {"tenant": tenant, "endpoints": ["*"]}}).decode()
        lines = (f"x-pico-endpoint: {endpoint}", f"Authorization: Bearer {token}")
        self.fleet.request(request_bytes("GET", "/", *lines), node="a")
        self.fleet.advance(1)

    def read(self, path, tenants=ALL, endpoints=("*",)):
        response = self.fleet.api("GET", f"/fleet/{path}", token=token_for(tenants, endpoints=endpoints))
        self.assertEqual(response.status, 200, response.body)
        return json_of(response)

    def names(self, path, **token):
        return " ".join(each["name"] for each in self.read(path, **token)[path.partition("?")[0]])

    def test_counts_and_problems_are_those_that_the_token_covers(self):
        for token, counts, problems in [
            ({}, [3, 2, 1, 1, 1, 0, 1, 2], [("plant", [], []), ("hq", ["erp"], ["router"])]),
            ({"tenants": "globex"}, [1, 1, 1, 0, 0, 0, 0, 1], [("plant", [], [])]),
            ({"tenants": ["acme", "x"], "endpoints": ["e*"]}, [2, 1, 0, 1, 0, 0, 1, 1], [("hq", ["erp"], [])]),
            ({"tenants": ["acme", "x"], "endpoints": ["api"]}, [2, 1, 0, 0, 0, 0, 1, 0], []),
        ]:
            summary = self.read("summary", **token)
            self.assertEqual([summary[name] for name in COUNTS], counts, token)
            self.assertEqual(
                [(each["name"], each["failing"], each["refused"]) for each in summary["problems"]], problems
            )

    def test_agents_that_have_never_connected_need_attention_and_are_all_shown_while_they_are_few(self):
        for number in range(FEW_PROBLEMS - 2):
            self.fleet.member(f"new-{number}", tenant="acme")
        self.fleet.advance(5)
        summary = self.read("summary")
        self.assertEqual(summary["attention"], FEW_PROBLEMS)
        self.assertEqual(len(summary["problems"]), FEW_PROBLEMS)
        self.assertEqual(self.names("agents?healthy=true"), "shop")
        self.fleet.member("one-more", tenant="acme")
        self.fleet.advance(5)
        self.assertEqual(len(self.read("summary")["problems"]), SHOWN_PROBLEMS + 1)

    def test_search_ignores_the_case_of_all_letters(self):
        self.fleet.member("werk", tenant="ÄRZTE Müller")
        for search in ("ärzte", "MÜLLER/W", "a\N{COMBINING DIAERESIS}rzte"):
            for listing in ("agents", "invitations"):
                self.assertEqual(self.names(f"{listing}?search={quote(search)}"), "werk", search)

    def test_removed_agents_no_longer_count(self):
        for name in ("hq?tenant=acme", "plant?tenant=globex"):
            self.fleet.call(f"/fleet/agents/{name}", "DELETE")
        self.assertEqual([self.read("summary")[name] for name in COUNTS], [1, 1, 0, 0, 0, 0, 1, 0])

    def test_filters_ignore_the_problems_of_endpoints_that_the_token_lacks(self):
        for query, everything, confined in (("state=refused", "hq", ""), ("healthy=true", "shop", "hq shop")):
            self.assertEqual(self.names(f"agents?{query}"), everything)
            self.assertEqual(self.names(f"agents?{query}", endpoints=["api"]), confined)

    def test_agent_by_id_has_only_what_the_token_covers(self):
        hq = self.read("agents/hq?tenant=acme")["id"]
        shown = self.read(f"agents-by-id/{hq}", endpoints=["api"])
        self.assertEqual(shown["hostnames"], {"api": "api.acme"})
        self.assertNotRegex(repr(shown), "'erp|'router")
        self.assertEqual(
            self.fleet.api("GET", f"/fleet/agents-by-id/{hq}", token=token_for(["globex", "x"])).status, 404
        )

    def test_usage_of_an_agent_has_its_endpoints(self):
        path = f"usage?agent_id={self.read('agents/hq?tenant=acme')['id']}"
        for token, expected in (({}, ["api"]), ({"endpoints": ["shop"]}, []), ({"tenants": "globex"}, [])):
            self.assertEqual([each["endpoint"] for each in self.read(path, **token)["usage"]], expected)

    def test_invitations_are_filtered(self):
        (store,) = self.read("invitations?open=true")["invitations"]
        for query, expected in ((f"id={store['id']}", "store"), ("search=ME/sto", "store"), ("search=%25", "")):
            self.assertEqual(self.names(f"invitations?{query}"), expected)
        self.assertEqual(self.names(f"invitations?id={store['id']}", tenants="globex"), "")

    def test_older_events_continue_where_the_newer_ones_began(self):
        found, before = [], 0
        while before is not None:
            page = self.read(f"events?newest=true&limit=2&before={before}")
            found, before = [*page["events"], *found], page["earlier"]
        self.assertEqual(found, self.read("events")["events"])
        self.assertGreater(len(found), 6)

    def test_overview_names_the_failing_service_and_the_offline_agent_once(self):
        self.fleet.advance(300)
        for _ in range(10):
            self.request("globex/plant")
        self.fleet.advance(30)
        offline, failing = self.fleet.call("/status/cluster/problems")
        self.assertIn("agent globex/plant is offline", offline)
        self.assertIn("the service erp of agent acme/hq is down: connection refused", failing)
        self.fleet.call("/fleet/agents/plant?tenant=globex", "DELETE")
        self.fleet.advance(6)
        self.assertIn("requests for globex/plant failed", str(self.fleet.call("/status/cluster/problems")))
