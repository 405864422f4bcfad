"""The record of who has used the private endpoints."""

from __future__ import annotations

import random

from pico.agent.assembly import make_agent
from pico.agent.options import Runtime
from pico.config.agent import AgentConfig
from pico.config.auth import ClientAuth
from pico.config.connect import Connect
from pico.config.fleet import FleetSettings
from pico.config.listener import ListenerConfig
from pico.config.proxy import Proxy
from pico.node.fleet.history import connections
from pico.node.fleet.history.connections import WINDOW
from pico.node.fleet.history.usage import INTERVAL
from tests.unit.node.fleet.databases import on_both_databases
from tests.unit.node.fleet.history import HistoryTestCase
from tests.unit.node.fleet.tokens import bearer
from tests.unit.node.server.network import UPSTREAM, Service
from tests.unit.node.server.udp_echo import UPGRADE
from tests.unit.node.tokens.signed_tokens import NOW, SECRET

PATH = "/fleet/connections"


@on_both_databases
class ConnectionTests(HistoryTestCase):
    def begin(self, **settings):
        fleet = self.start("ab", proxy=Proxy(auth=ClientAuth(hmac_secret_key=SECRET), timeout=0), **settings)
        listeners = (
            ListenerConfig(endpoint_id="web", addr="4000"),
            ListenerConfig(endpoint_id="ssh", addr="4000", protocol="tcp"),
        )
        self.service = Service()
        for tenant, private in (("acme", True), ("globex", True), ("public", False)):
            host = fleet.host(tenant)
            host.listenTCP(4000, self.service)
            connect = Connect(
                url=(f"http://a:{UPSTREAM}",),
                identity=str(fleet.directory / f"{tenant}.json"),
                invitation=fleet.invite(tenant=tenant, private=private),
            )
            config = AgentConfig(connect=connect, listeners=listeners)
            make_agent(config, Runtime(host, host, rng=random.Random(1))).startService()
        fleet.advance(5)
        return fleet

    def request(self, subject, tenant="acme", node="b"):
        self.assertEqual(self.fleet.get("/", bearer(subject, tenant), endpoint="web", node=node).status, 200)

    def forward(self, subject, node="b"):
        client = self.fleet.get("/_pico/v1/tcp/ssh", bearer(subject), *UPGRADE, endpoint="ssh", node=node)
        self.assertEqual(client.status, 101)
        return client

    def listed(self, *fields, query="", **options):
        found = self.fleet.call(f"{PATH}?{query}", **options)["connections"]
        return [tuple(each[field] for field in fields) for each in found]

    def test_connection_is_one_record_that_is_visible_while_it_is_open(self):
        fleet = self.begin()
        client = self.forward("support-7")
        fleet.advance(2)
        who = ("acme", "hq", "ssh", "tcp", "support-7", "id of support-7", fleet.host("client").address)
        self.assertEqual(self.listed("tenant", "agent", "endpoint", "protocol", "subject", "token_id", "client"), [who])
        self.service.connections[-1].transport.write(b"SSH-2.0")
        fleet.advance(INTERVAL + 1)
        self.assertEqual(self.listed("state", "ended", "bytes_out"), [("open", None, 7)])
        agent_id = fleet.call("/fleet/agents/hq?tenant=acme")["id"]
        self.assertEqual(len(fleet.call("/fleet/connections?open=true")["connections"]), 1)
        client.transport.loseConnection()
        fleet.advance(2)
        self.assertEqual(self.listed("state", "bytes_out", "agent_id"), [("closed", 7, agent_id)])
        self.assertEqual(fleet.call("/fleet/connections?open=true")["connections"], [])

    def test_requests_are_summed_by_subject_for_some_minutes_and_public_endpoints_have_no_records(self):
        fleet = self.begin()
        for subject in ("ada", "bob", "ada", "ada"):
            self.request(subject)
            fleet.advance(10)
        self.request("ada", "public")
        fleet.advance(WINDOW)
        self.request("ada")
        fleet.advance(2)
        self.assertEqual(
            self.listed("subject", "requests", "bytes_out"), [("ada", 1, 5), ("bob", 1, 5), ("ada", 3, 15)]
        )

    def test_list_is_filtered_and_paged_within_the_tenant(self):
        fleet = self.begin()
        for subject, tenant in (("ada", "acme"), ("eve", "globex"), ("bob", "acme")):
            self.request(subject, tenant)
            fleet.advance(100)
        self.forward("cid")
        fleet.advance(100)
        now = int(NOW + fleet.clock.seconds())
        for query, tenant, subjects in [
            ("", "", "cid bob eve ada"),
            ("", "acme", "cid bob ada"),
            ("subject=eve", "acme", ""),
            ("tenant=globex&agent=hq", "", "eve"),
            ("endpoint=ssh", "", "cid"),
            (f"since={now - 10}", "", "cid"),
            (f"since={now - 350}&until={now - 150}", "", "bob eve"),
        ]:
            self.assertEqual(self.listed("subject", query=query, tenant=tenant), [(each,) for each in subjects.split()])
        after = fleet.call(f"{PATH}?limit=3")["next"]
        self.assertEqual(self.listed("subject", query=f"after={after}"), [("ada",)])
        self.assertEqual(fleet.ask(f"{PATH}?tenant=globex", tenant="acme").status, 403)

    def test_records_survive_an_outage_and_a_killed_node_and_appear_once(self):
        fleet = self.begin()
        self.forward("before")
        fleet.advance(2)
        fleet.disconnect_database("a", "b")
        self.forward("during")
        self.request("ada")
        self.request("ada")
        fleet.advance(2 * INTERVAL)
        self.forward("last")
        fleet.advance(2)
        fleet.restart("b")
        fleet.connect_database("a", "b")
        fleet.advance(60)
        expected = [("ada", "closed", 2), *((each, "interrupted", 0) for each in ("before", "during", "last"))]
        self.assertEqual(sorted(self.listed("subject", "state", "requests")), expected)
        self.assertEqual(list(fleet.directory.glob("b/fleet/connections/*.json")), [])

    def test_planned_restart_closes_the_records_and_loses_nothing(self):
        fleet = self.begin()
        self.forward("ada")
        self.request("bob")
        self.request("bob")
        fleet.machines["b"].stop()
        self.assertEqual(
            sorted(self.listed("subject", "state", "requests")), [("ada", "closed", 0), ("bob", "closed", 2)]
        )

    def test_list_says_how_many_records_a_tenant_has_lost_to_a_limit(self):
        self.patch(connections, "MAX_HELD", 3)
        self.patch(connections, "MAX_ROWS", 3)
        fleet = self.begin()
        for subject in "abcde":
            self.request(subject)
            fleet.advance(1)
        self.request("eve", "globex")
        fleet.advance(INTERVAL + 1)
        self.assertEqual([fleet.call(PATH, tenant=each)["dropped"] for each in ("acme", "globex")], [2, 0])
        self.assertEqual(self.listed("subject"), [("eve",), ("c",), ("b",), ("a",)])
        fleet.advance(400)
        self.assertEqual((self.listed("subject"), fleet.call(PATH)["dropped"]), ([("eve",), ("c",)], 4))

    def test_records_are_deleted_after_their_retention(self):
        fleet = self.begin(fleet=FleetSettings(url=f"http://a:{UPSTREAM}", connection_retention=3600))
        self.request("ada")
        fleet.advance(2)
        self.assertEqual(self.listed("subject"), [("ada",)])
        fleet.skip(3700)
        fleet.advance(10)
        self.assertEqual(self.listed("subject"), [])
