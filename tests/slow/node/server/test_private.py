"""Private endpoints, and tokens that the proxy port does not require, with complete nodes and joined agents."""

from __future__ import annotations

import json
import re
from datetime import datetime
from itertools import product

from msgspec.structs import replace
from twisted.internet.protocol import DatagramProtocol
from zope.interface import implementer

from pico.base.names import EndpointKey, TenantId
from pico.config.auth import ClientAuth
from pico.config.listener import ListenerConfig
from pico.node.cluster.published import Served, read_served, write_served
from pico.node.interfaces import Identity, IVerifier, JoinedAgentClaims
from pico.node.upstream.protection import HOLD
from tests.log_events import keep_log_events
from tests.unit.node.fleet.memory_fleet import FleetTestCase
from tests.unit.node.server.clusters import LinkedNodes
from tests.unit.node.server.network import DOWNLOAD, UPSTREAM, Service, request_bytes
from tests.unit.node.server.private_case import (
    DNS,
    ENTRY_POINTS,
    LISTENERS,
    PASSTHROUGH,
    PROXY,
    SSH,
    SWITCHING,
    PrivateTestCase,
    bearer,
    get,
)
from tests.unit.node.server.udp_echo import UPGRADE
from tests.unit.node.tokens.signed_tokens import NOW, SECRET, sign
from tests.unit.wire.client_hellos import openssl_hello


@implementer(IVerifier)
class PrivateAgents:
    def verify(self, header: object) -> Identity:
        return Identity(
            TenantId(""), authorization=b"x", subject="a1", joined=JoinedAgentClaims("hq", False, private=True)
        )


class EntryPointTests(PrivateTestCase):
    def test_only_a_valid_token_reaches_a_private_endpoint(self) -> None:
        self.begin(ports=True)
        self.net.api("POST", "/tokens/revoke?subject=gone&tenant=acme")
        self.net.advance(3)
        own = json.loads((self.net.directory / "hq.json").read_text())["token"]
        strangers = {
            "no token": (),
            "another tenant's": (bearer("other"),),
            "the agent's": (f"Authorization: Bearer {own}",),
            "an ordinary agent's": (bearer(rights="serve"),),
            "expired": (bearer(exp=1),),
            "revoked": (bearer(sub="gone"),),
            "for another endpoint": (bearer(pico={"tenant": "acme", "endpoints": ["other"]}),),
            "forged": (bearer()[:-4] + "AAAA",),
        }
        for entry, node, (token, lines) in product(ENTRY_POINTS, "ab", strangers.items()):
            with self.subTest(entry=entry, node=node, token=token):
                found, unknown = (self.ask(entry, node, *lines, name=name).received for name in ("", "unknown"))
                self.assertEqual(*(re.sub(rb"[0-9a-f]{32}", b"", each) for each in (found, unknown)))
                self.assertIn(b" 401 " if token in ("expired", "revoked") else b" 502 ", found)
        self.assertEqual((self.service.connections, self.echo.clients), ([], []))
        for entry, node in product(ENTRY_POINTS, "ab"):
            with self.subTest(entry=entry, node=node, token="valid"):
                self.assertEqual(self.ask(entry, node, bearer()).status, 101 if "forward" in entry else 200)
        self.assertNotIn(b"Bearer", self.service.received)
        self.assertNotIn(b"x-pico", self.service.received)

    def reached_by_ports(self, node: str) -> list[bool]:
        reached = []
        for port, data in (
            (SSH, b"x"),
            (20000, b"x"),
            (PASSTHROUGH, openssl_hello(b"vault.acme.example.com", [b"h2"])),
        ):
            before, client = len(self.service.connections), self.net.connect(port, node=node)
            if client is not None and not client.lost:
                self.net.send(client, data)
            reached.append(len(self.service.connections) > before)
        before, sender = len(self.echo.clients), DatagramProtocol()
        self.net.host("client").listenUDP(0, sender).write(b"x", (self.net.host(node).address, DNS))
        self.net.advance(0.1)
        return [*reached, len(self.echo.clients) > before]

    def test_public_ports_lead_only_to_public_endpoints(self) -> None:
        self.begin(ports=True)
        for private in (True, False, True):
            self.change(private=private)
            self.assertEqual([self.reached_by_ports(node) for node in "ab"], [[not private] * 4] * 2)

    def test_host_of_a_private_endpoint_cannot_be_sent_to_a_public_one(self) -> None:
        self.begin()
        self.start_agent("shop", self.service, (ListenerConfig(endpoint_id="shop", addr="4000"),))
        self.assertEqual(self.net.request(get("web.acme.example.com", "x-pico-endpoint: shop"), node="b").status, 421)
        self.assertEqual(self.net.request(get("shop.acme.example.com"), node="b").status, 200)

    def test_invalid_token_of_a_tenant_does_not_reach_a_public_endpoint_of_the_same_name(self) -> None:
        self.begin()
        public = Service()
        self.net.agent(public, "web", node="a", token=sign({"pico": {"endpoints": ["web"]}}).decode())
        self.assertEqual(self.ask("shared host", "a", bearer(exp=1)).status, 401)
        self.assertEqual(self.ask("shared host", "a", bearer(rights="serve")).status, 502)
        for line in ("Authorization: Bearer mine", "Authorization: Basic YTpi", bearer("")):
            self.assertEqual(self.ask("shared host", "a", line).status, 200)
            self.assertIn(line.encode(), public.received)
        self.assertEqual((public.requests, self.service.requests), (3, 0))

    def test_service_gets_its_own_authorization_beside_the_token(self) -> None:
        self.begin()
        response = self.ask("shared host", "b", "x-pico-" + bearer(), "Authorization: Basic YTpi")
        self.assertIn(b"Cache-Control: private", response.head)
        self.assertIn(b"Authorization: Basic YTpi", self.service.received)

    def test_earlier_versions_cannot_read_that_a_private_endpoint_is_served(self) -> None:
        served = Served(1, 0, "m", callers=True, private="a1")
        self.assertEqual(read_served(write_served(served)), served)
        self.assertFalse(write_served(served).split(b" ")[0].isdigit())

    def test_node_with_the_tunnel_refuses_a_node_that_takes_the_endpoint_for_public(self) -> None:
        """The other node sends what an earlier version sends: streams without a caller."""
        net, service, log = LinkedNodes(), Service(), keep_log_events(self)
        net.start("a", verifier=PrivateAgents())
        net.start("b")
        for listener in LISTENERS[0], LISTENERS[2]:
            net.agent(service, node="a", listener=listener)
            net.tell("b", "a", listener.endpoint_id)
        forward = get("node", *UPGRADE, bearer(""), path="/_pico/v1/tcp/ssh")
        for request in get("web.localhost", bearer(""), "x-pico-caller: 10.0.0.1 root,1"), forward:
            self.assertEqual(net.request(request, node="b").error, "no available upstreams")
        self.assertEqual(service.connections, [])
        self.assertEqual(
            [each["reason"] for each in log.events if each.get("port") == "gossip"], ["token required"] * 2
        )
        self.assertEqual(net.request(forward, node="a").status, 101)


class SecondAgentTests(PrivateTestCase):
    def test_public_agent_of_the_same_endpoint_serves_no_strangers_until_the_hold_has_ended(self) -> None:
        self.begin()
        self.start_agent("second", Service(), LISTENERS[:1], "b")
        self.assertEqual((self.statuses(), self.statuses(bearer())), ([502, 502], [200, 200]))
        self.agent.stopService()
        self.net.advance(5)
        self.assertEqual((self.statuses(), self.statuses(bearer())), ([502, 502], [200, 200]))
        self.net.advance(HOLD + 10)
        self.assertEqual(self.statuses(), [200, 200])

    def test_late_standby_stays_private_after_a_restart(self) -> None:
        self.begin()
        self.agent.stopService()
        self.net.advance(5)
        for name in "ab":
            self.net.restart(name)
        self.net.advance(HOLD + 10)
        self.start_agent("spare", Service(), (replace(LISTENERS[0], standby=True),), "b")
        self.assertEqual((self.statuses(), self.statuses(bearer())), ([502, 502], [200, 200]))

    def test_endpoint_stays_private_after_a_restart_without_the_database(self) -> None:
        self.begin()
        self.net.set_database(works=False)
        self.net.restart("a")
        self.net.advance(20)
        self.assertEqual((self.statuses(), self.statuses(bearer())), ([502, 502], [200, 200]))


class ChangeTests(PrivateTestCase):
    def test_switching_on_closes_only_the_connections_of_strangers(self) -> None:
        self.begin(private=False)
        uses = self.observe("b")
        holders = [self.ask("forward tcp", node, bearer()) for node in "ab"]
        strangers = [self.ask("Piko's forward", node) for node in "ab"]
        strangers += [self.net.client(SSH, node=node) for node in "ab"]
        for response, entry in (
            (SWITCHING, "WebSocket"),
            (SWITCHING[:9] + b"200 OK\r\n\r\nbegin", "host of the tenant"),
        ):
            self.service.response = response
            strangers += [self.ask(entry, node) for node in "ab"]
        self.assertEqual([each.lost for each in strangers], [None] * 8)
        self.change(private=True)
        self.assertEqual([bool(each.lost) for each in (*holders, *strangers)], [False] * 2 + [True] * 8)
        self.assertEqual([(event, use.agent_name) for event, use in uses.seen], [("opened", "hq")])

    def test_switching_off_takes_seconds(self) -> None:
        self.begin()
        self.change(private=False)
        self.assertEqual(self.statuses(), [200, 200])

    def test_strangers_wait_while_the_token_is_outdated(self) -> None:
        self.begin(private=False)
        self.statuses()
        self.net.cut(self.net.host("device-hq"), self.net.host("a"))
        self.change(0.5, private=True)
        waiting = [self.ask("host of the tenant", node) for node in "ab"]
        self.net.heal(self.net.host("device-hq"), self.net.host("a"))
        self.net.advance(10)
        self.assertEqual(([each.status for each in waiting], self.service.requests), ([502, 502], 2))

    def test_another_change_interrupts_no_client(self) -> None:
        self.begin(private=False)
        connection = self.net.client(SSH, node="b")
        self.change(0, ports=True)
        waiting = [self.ask("host of the tenant", node) for node in "ab"]
        self.net.advance(10)
        self.assertEqual(([each.status for each in waiting], connection.lost), ([200, 200], None))

    def test_port_follows_the_grant(self) -> None:
        self.begin(private=False)
        for ports in (True, False, True):
            self.change(ports=ports)
            before = len(self.service.connections)
            for node in "ab":
                self.net.connect(20000, node=node)
            self.assertEqual(len(self.service.connections) - before, 2 * ports)

    def test_refused_endpoint_is_retried_when_it_is_granted(self) -> None:
        self.begin(private=False, endpoints=["ssh"])
        self.assertEqual(self.statuses(), [502, 502])
        self.change(endpoints=["ssh", "web"])
        self.assertEqual(self.statuses(), [200, 200])

    def test_agent_without_any_tunnel_hears_of_a_new_endpoint_within_seconds(self) -> None:
        self.begin(private=False, endpoints=["other"])
        for restarts in (False, True, False):
            if restarts:
                self.net.restart("a")
            self.net.advance(600)
            self.assertEqual(self.statuses(), [502, 502])
            self.change(endpoints=["web"])
            self.assertEqual(self.statuses(), [200, 200])
            self.change(endpoints=["other"])

    def test_agent_that_waits_for_an_endpoint_holds_few_connections_and_loses_them_when_removed(self) -> None:
        self.net = self.make_fleet()
        _, token = self.net.member(endpoints=["other"])
        lines = (*UPGRADE, f"Authorization: Bearer {token}", "x-pico-capabilities: wait")
        request = request_bytes("GET", "/pico/v1/upstream/web", *lines)
        waiting = [self.net.request(request, UPSTREAM, node="a") for _ in range(5)]
        self.assertEqual([each.status for each in waiting], [101] * 4 + [401])
        self.assertEqual(json.loads(self.net.api("GET", "/status/upstream/endpoints").body), {})
        self.net.api("DELETE", "/fleet/agents/hq")
        self.net.advance(30)
        self.assertTrue(all(each.lost for each in waiting))

    def test_events_outlast_their_token_if_upgraded_connections_do(self) -> None:
        self.begin()
        auth = ClientAuth(hmac_secret_key=SECRET, required=False, disable_disconnect_on_expiry=True)
        self.net.machines["a"].reload(proxy=replace(PROXY, auth=auth))
        self.service.response = SWITCHING[:9] + b"200 OK\r\n\r\nbegin"
        client = self.ask("shared host", "a", bearer(exp=NOW + self.net.clock.seconds() + 5))
        self.net.advance(10)
        self.assertEqual((client.status, client.lost), (200, None))
        self.net.machines["a"].reload(revoked_tokens=("t1",))
        self.net.pump()
        self.assertTrue(client.lost)

    def test_revocation_ends_a_response_that_has_only_just_begun(self) -> None:
        self.begin()
        self.service.response = DOWNLOAD
        client = self.ask("shared host", "a", bearer())
        self.net.machines["a"].reload(revoked_tokens=("t1",))
        self.net.pump()
        self.assertTrue(client.lost)

    def test_connections_end_with_their_token(self) -> None:
        self.begin()
        self.service.response = SWITCHING
        token = bearer(exp=NOW + self.net.clock.seconds() + 30)
        clients = [self.ask(entry, node, token) for entry, node in product(("forward tcp", "WebSocket"), "ab")]
        self.assertEqual([(each.status, each.lost) for each in clients], [(101, None)] * 4)
        self.net.advance(31)
        self.assertTrue(all(each.lost for each in clients))


class MissedRemovalTests(FleetTestCase):
    interleaves = True

    def test_node_that_starts_alone_accepts_no_agent_before_it_has_asked_the_database(self) -> None:
        net = self.make_fleet("ab")
        _, token = net.member()
        net.machines["a"].crash()
        self.assertLess(net.api("DELETE", "/fleet/agents/hq", node="b").status, 300)
        net.machines["b"].crash()
        net.interleaving.max_seconds = 0.04
        net.machines["a"].start()
        statuses = set()
        for _ in range(120):
            statuses.add(net.tunnel(token).status)
            net.advance(0.05)
        self.assertEqual(statuses - {503}, {401})


class WhoConnectedTests(PrivateTestCase):
    def test_each_use_is_reported_once_by_the_node_of_the_client(self) -> None:
        self.begin()
        agent, address = json.loads((self.net.directory / "hq.json").read_text())["id"], self.net.host("client").address
        for node in "ab":
            uses = {name: self.observe(name) for name in "ab"}
            self.service.response = Service().response
            self.ask("shared host", node)
            self.ask("shared host", node, bearer())
            self.service.response = SWITCHING
            for entry in ("WebSocket", "forward tcp"):
                client = self.ask(entry, node, bearer())
                self.net.send(self.service.connections[-1], b"abc")
                self.assertEqual(uses[node].seen[-1][1].transferred(), (0, 3))
                client.transport.abortConnection()
                self.net.advance(1)
            seen = uses.pop(node).seen
            self.assertEqual(
                [(event, use.protocol, use.transferred()) for event, use in seen],
                [("requested", "http", (0, 5))]
                + [(event, kind, (0, 3)) for kind in ("upgrade", "tcp") for event in ("opened", "closed")],
            )
            who = {(use.agent_id, use.agent_name, use.subject, use.token_id, use.client) for _, use in seen}
            self.assertEqual(who, {(agent, "hq", "support-7", "t1", address)})
            self.assertEqual(seen[0][1].key, EndpointKey(TenantId("acme"), "web"))
            self.assertEqual([each.seen for each in uses.values()], [[]])

    def test_long_response_is_reported_while_it_lasts_and_only_once(self) -> None:
        self.begin()
        uses = self.observe("b")
        self.service.response = DOWNLOAD
        client = self.ask("shared host", "b", bearer())
        self.net.advance(5)
        ((event, use),) = uses.seen
        self.assertEqual((event, use.protocol, use.transferred()), ("opened", "http", (0, 5)))
        self.assertGreaterEqual(use.age, 1)
        self.net.send(self.service.connections[-1], b"x" * 95)
        self.assertEqual((len(client.body), uses.seen[1:], use.transferred()), (100, [("closed", use)], (0, 100)))

    def test_long_response_has_its_true_start_in_the_record(self) -> None:
        self.begin()
        self.service.response, started = DOWNLOAD, NOW + self.net.clock.seconds()
        client = self.ask("shared host", "a", bearer())
        for state in ("open", "closed"):
            self.net.advance(40)
            (row,) = json.loads(self.net.api("GET", "/fleet/connections").body)["connections"]
            self.assertEqual((row["state"], row["protocol"], row["requests"]), (state, "http", 1))
            self.assertEqual(datetime.fromisoformat(row["started"]).timestamp(), int(started))
            client.transport.abortConnection()

    def test_both_access_logs_name_the_verified_subject(self) -> None:
        self.begin()
        self.ask("forged caller", "b", bearer(), "X-Forwarded-For: 10.9.9.9")
        self.ask("forward tcp", "b", bearer()).transport.abortConnection()
        self.net.advance(1)
        records = self.log.records()
        who = {(each.subject, each.token_id, each.client.partition(":")[0]) for each in records}
        self.assertEqual(who, {("support-7", "t1", self.net.host("client").address)})
        found = sorted((bool(each.node), each.method, each.ended == "opened") for each in records)
        expected = [(at_node, *each) for at_node in (False, True) for each in (("GET", 0), ("TCP", 0), ("TCP", 1))]
        self.assertEqual(found, expected)
        self.assertIn(" subject=support-7 token_id=t1 ", str(records[0]))

    def test_client_of_a_public_endpoint_cannot_name_a_subject(self) -> None:
        self.begin(private=False)
        self.assertEqual(self.ask("forged caller", "b").status, 200)
        self.assertEqual([each.subject for each in self.log.records()], ["", ""])
