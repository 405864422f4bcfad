"""The list of agents, in the API and on the dashboard."""

from __future__ import annotations

import json
from pathlib import Path
from urllib.parse import quote

from msgspec.structs import replace

from pico.config.server import ServerConfig
from pico.node.fleet.history.absences import COPIED_AFTER
from tests.unit.node.fleet.databases import on_both_databases
from tests.unit.node.fleet.history import HistoryTestCase
from tests.unit.node.server.network import UPGRADE, UPSTREAM, Network, Service
from tests.unit.node.tokens.signed_tokens import sign

MARKUP = "<img src=x onerror=alert(1)>\"'"


@on_both_databases
class ListingTests(HistoryTestCase):
    def setUp(self):
        fleet = self.start("ab")
        fleet.device("hq", tenant="acme", labels={"plan": "gold", "note": MARKUP})
        fleet.device("shop", tenant="acme", labels={"plan": "golden"})
        fleet.device("plant", tenant="globex").switch_off()
        fleet.advance(45)

    def open_tunnel(self, authorization, **description):
        lines = {
            "Authorization": f"Bearer {authorization}",
            **{f"x-pico-{k}": quote(v) for k, v in description.items()},
        }
        head = "".join(f"{name}: {value}\r\n" for name, value in lines.items()).encode()
        client = self.fleet.request((UPGRADE % b"extra")[:-2] + head + b"\r\n", UPSTREAM, node="b")
        self.assertEqual(client.status, 101)
        self.fleet.advance(2)

    def page(self, path, **options):
        client = self.fleet.ask(path, **options)
        return client.status, client.body.decode()

    def test_all_nodes_list_the_offline_agents_first(self):
        self.assertEqual(self.fleet.states(), [("plant", "offline"), ("hq", "online"), ("shop", "online")])
        self.assertEqual(self.fleet.call("/fleet/agents"), self.fleet.call("/fleet/agents", node="b"))

    def test_list_is_filtered(self):
        version = self.fleet.call("/fleet/agents")["agents"][0]["version"]
        for query, expected in [
            ("tenant=acme", "hq shop"),
            ("state=offline", "plant"),
            ("label=plan", "hq shop"),
            ("label=plan=gold", "hq"),
            ("label=plan=Gold", ""),
            ("label=plan&label=note", "hq"),
            ("label=gold", ""),
            (f"version={quote(version)}", "plant hq shop"),
            ("version=0.0.1", ""),
            ("search=ACME/s", "shop"),
            ("search=plan=golde", "shop"),
            ("search=%25", ""),
            ("search=h_", ""),
        ]:
            self.assertEqual([name for name, _ in self.fleet.states(f"?{query}")], expected.split(), query)

    def test_pages_continue_where_the_last_one_ended(self):
        names, after = [], ""
        while after is not None:
            page = self.fleet.call(f"/fleet/agents?limit=1&after={quote(after)}")
            names, after = [*names, *(each["name"] for each in page["agents"])], page["next"]
        self.assertEqual(names, ["plant", "hq", "shop"])

    def test_agent_is_shown_with_its_tunnels_and_events(self):
        online, offline = (
            self.fleet.call(f"/fleet/agents/{each}") for each in ("hq?tenant=acme", "plant?tenant=globex")
        )
        (tunnel,) = online["tunnels"]
        self.assertEqual((tunnel["endpoint"], tunnel["problem"], tunnel["rtt_ms"]), ("hq", "", 0))
        self.assertEqual(online["address"], self.fleet.host("acme-hq").address)
        self.assertEqual((offline["tunnels"], offline["serves"]), ([], ["plant"]))
        self.assertEqual([each["type"] for each in offline["events"]], ["agent.offline", "agent.joined"])

    def test_agent_is_listed_from_its_joining_until_its_removal(self):
        self.fleet.member("new")
        (found,) = self.fleet.call("/fleet/agents?search=device")["agents"]
        self.assertEqual((found["name"], found["state"], found["since"]), ("new", "offline", None))
        self.fleet.call("/fleet/agents/new", "DELETE")
        self.fleet.call("/fleet/agents/hq?tenant=acme", "DELETE")
        self.assertEqual(self.fleet.states(), [("plant", "offline"), ("shop", "online")])

    def test_copied_identity_is_visible(self):
        self.open_tunnel(json.loads((self.fleet.directory / "acme-hq.json").read_text())["token"], boot="another")
        self.assertEqual([each["machines"] for each in self.fleet.call("/fleet/agents")["agents"]], [0, 2, 1])
        self.assertIn("acme/hq is connected from several machines", str(self.fleet.call("/status/cluster/problems")))

    def test_copied_identity_causes_one_event(self):
        token = json.loads((self.fleet.directory / "acme-hq.json").read_text())["token"]
        for machine in self.fleet.machines.values():
            machine.reload(upstream=replace(machine.processes[-1].config.upstream, keepalive_interval=0))
        self.open_tunnel(token, boot="another")
        self.fleet.advance(2 * COPIED_AFTER + 20)
        self.assertEqual(self.fleet.receiver.types("hq"), ["agent.joined", "agent.copied"])

    def test_offline_agent_needs_attention_until_it_is_removed(self):
        self.assertIn("Agent globex/plant is offline", self.page("/dashboard")[1])
        self.fleet.call("/fleet/agents/plant?tenant=globex", "DELETE")
        self.fleet.advance(6)
        self.assertIn("Nothing needs attention", self.page("/dashboard")[1])

    def test_tenant_sees_only_its_own_agents(self):
        self.assertEqual(self.fleet.states(tenant="acme"), [("hq", "online"), ("shop", "online")])
        plant = self.fleet.call("/fleet/agents")["agents"][0]["id"]
        for path, status in [
            ("/dashboard", 200),
            ("/fleet/summary", 200),
            (f"/fleet/agents-by-id/{plant}", 404),
            ("/fleet/agents?search=globex", 200),
        ]:
            self.assertIn("globex/plant" if "dashboard" in path else "globex", self.page(path)[1])
            found, text = self.page(path, tenant="acme")
            self.assertEqual((found, "globex" in text), (status, False), path)

    def test_pages_need_a_token(self):
        for path in ("/dashboard/agents", "/dashboard/agent?id=x"):
            client = self.fleet.admin(path, node="a")
            self.assertEqual((client.status, b"Sign in" in client.body), (401, True))

    def test_agent_that_has_not_joined_is_shown_by_its_id(self):
        self.open_tunnel(
            sign({"sub": MARKUP, "pico": {"rights": ["serve"], "endpoints": ["*"]}}).decode(), host="a\x1b"
        )
        (guest,) = self.fleet.call("/fleet/agents?search=extra")["agents"]
        shown = self.fleet.call(f"/fleet/agents-by-id/{guest['id']}")
        self.assertEqual((shown["name"], shown["joined"], shown["hostnames"]), (MARKUP, None, {"extra": "extra"}))
        self.assertNotIn("\x1b", shown["host"])

    def test_outage_of_the_database_is_an_error_and_not_an_empty_list(self):
        self.fleet.disconnect_database("a")
        for path in ("/fleet/agents", "/fleet/events", "/fleet/usage", "/fleet/summary"):
            self.assertEqual(self.page(path)[0], 503, path)
        self.assertNotIn(str(self.fleet.directory), self.page("/fleet/summary", tenant="acme")[1])
        self.assertIn("The state of the agents is unknown", self.page("/dashboard", tenant="acme")[1])


class WithoutFleetTests(HistoryTestCase):
    def test_single_node_creates_its_database_only_when_its_records_are_read(self):
        net, directory = Network(), Path(self.mktemp()).absolute()
        net.start_node(ServerConfig(state_dir=str(directory)))
        net.agent(Service())
        self.assertEqual((net.get().status, net.admin("/dashboard").status), (200, 200))
        net.advance(60)
        self.assertFalse((directory / "fleet").exists())
        self.assertEqual([each["requests"] for each in net.status("/fleet/usage")["usage"]], [1])
        self.assertEqual([each["serves"] for each in net.status("/fleet/agents")["agents"]], [["e"]])

    def test_node_without_a_database_says_so(self):
        net = Network()
        net.start_node()
        self.assertEqual(net.admin("/fleet/usage").error, "no database")
