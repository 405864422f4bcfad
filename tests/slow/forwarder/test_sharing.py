"""The shared connections between a forwarder and a node, and the early bytes that they carry."""

from __future__ import annotations

import json
from itertools import count, product

from msgspec.structs import replace

from pico.config.auth import TunnelAuth
from pico.config.listener import ListenerConfig
from pico.config.tenants import Tenant
from pico.net.early_data import MAX_EARLY
from tests.unit.forwarder.forwarder_case import ALL, ForwarderTestCase, token_of
from tests.unit.node.server.network import PROXY, HalfClosingClient, Network, Service, open_stream, request_bytes
from tests.unit.node.server.udp_echo import UPGRADE
from tests.unit.node.tokens.signed_tokens import NOW, sign

WEB = "web.acme.localhost"
COMMAND = b"DELETE FROM orders;"
DATABASE = (ListenerConfig(endpoint_id="db", addr="4000", protocol="tcp"),)


class SharingTestCase(ForwarderTestCase):
    def connections(self, node="a"):
        """Return the open TCP connections from the desk to a node's proxy port."""
        ends = (self.desk.address, self.net.host(node).address, PROXY)
        return [
            pipe
            for pipe in self.net.pipes
            if not pipe.closed
            and (pipe.left.getHost().host, pipe.right.getHost().host, pipe.right.getHost().port) == ends
        ]

    def shared(self, node="a"):
        return self.metric("pico_proxy_shared_connections", node)


class ConnectionTests(SharingTestCase):
    def setUp(self):
        super().setUp()
        self.add_customer("acme")

    def test_pages_and_addresses_of_all_customers_share_one_connection(self):
        self.add_customer("globex")
        self.start_gateway()
        for tenant in ("acme", "globex"):
            self.assertEqual(self.request(f"web.{tenant}.localhost").body.decode(), tenant)
            self.assertEqual(self.reached(self.address(f"{tenant}/db").port), tenant)
        self.assertEqual(len(self.connections()), 1)
        self.assertEqual(self.shared(), 1)

    def test_busy_forwarder_opens_more_connections_up_to_its_limit(self):
        port = self.forward("acme/db", shared_connections=2)
        for clients, connections in ((16, 1), (1, 2), (30, 2)):
            self.assertEqual({self.reached(port) for _ in range(clients)}, {"acme"})
            self.assertEqual(len(self.connections()), connections)

    def test_each_client_has_its_own_connection_if_either_side_does_not_share(self):
        for limit, proxy in (
            (0, {}),
            (4, {"shared_connections": "never"}),
            (4, {"shared_connections": "auto", "trusted_proxies": ("192.0.2.1",)}),
        ):
            self.reload(**proxy)
            before = len(self.connections())
            port = self.forward("acme/db", shared_connections=limit)
            self.assertEqual([self.reached(port), self.reached(port)], ["acme", "acme"])
            self.assertEqual(len(self.connections()), before + 2)
            self.assertEqual(self.shared(), 0)
            self.assertEqual(self.logged("does not share one"), bool(limit))

    def test_forwarder_asks_again_a_minute_after_a_refusal(self):
        self.reload(shared_connections="never")
        port = self.forward("acme/db")
        self.assertEqual(self.reached(port), "acme")
        self.reload(shared_connections="auto")
        for seconds, expected in ((50, 0), (10, 1)):
            self.net.advance(seconds)
            self.assertEqual(self.reached(port), "acme")
            self.assertEqual(self.shared(), expected)

    def test_reload_that_forbids_sharing_lets_open_streams_finish(self):
        port = self.forward("acme/db")
        client = self.request("localhost", port=port)
        self.reload(shared_connections="never")
        self.net.advance(30)
        self.net.send(client, request_bytes("GET", "/"))
        self.assertEqual(client.received.count(b"acme"), 2)
        client.transport.loseConnection()
        self.net.advance(1)
        self.assertEqual(self.shared(), 0)
        self.assertEqual(self.connections(), [])

    def test_shared_connection_needs_a_token_that_may_connect(self):
        serving = token_of("acme", pico={"tenant": "acme", "endpoints": ["*"], "rights": ["serve"]})
        for lines, status in (
            ([], 401),
            ([f"Authorization: Bearer {token_of(ALL)}x"], 401),
            ([f"Authorization: Bearer {token_of(ALL, exp=1)}"], 401),
            ([f"Authorization: Bearer {serving}"], 401),
            ([f"Authorization: Bearer {token_of(['acme', 'globex'])}", "x-pico-tenant-id: initech"], 401),
            ([f"Authorization: Bearer {token_of(ALL)}", "X-Forwarded-For: 192.0.2.7"], 403),
            ([f"Authorization: Bearer {token_of(ALL)}", "Origin: https://example.net"], 403),
            ([f"Authorization: Bearer {token_of(ALL)}"], 101),
            ([f"Authorization: Bearer {token_of('acme', 'db')}"], 101),
        ):
            self.log.events.clear()
            response = self.net.request(request_bytes("GET", "/_pico/v1/shared", *UPGRADE, *lines), node="a")
            self.assertEqual(response.status, status, lines)
            refusals = [each for each in self.log.events if each.get("event") == "refused"]
            self.assertEqual(len(refusals), status == 401)

    def test_connection_ends_with_its_token_even_if_the_forwarder_ignores_goaway(self):
        for subject, withdraw in (
            ("revoked", lambda: self.net.api("POST", "/tokens/revoke?subject=revoked")),
            ("expired", lambda: self.net.advance(20)),
        ):
            token = token_of(ALL, sub=subject, exp=NOW + self.net.clock.seconds() + 20)
            lines = (*UPGRADE, f"Authorization: Bearer {token}")
            outer = self.net.request(request_bytes("GET", "/_pico/v1/shared", *lines), node="a")
            self.net.advance(1)
            self.assertIsNone(outer.lost)
            withdraw()
            self.net.advance(10)
            self.assertIsNotNone(outer.lost, subject)

    def test_no_request_fails_when_the_token_file_changes_and_the_old_token_ends(self):
        self.token = token_of(ALL, exp=NOW + self.net.clock.seconds() + 30)
        self.start_gateway()
        self.assertEqual(self.request(WEB).status, 200)
        (first,) = self.connections()
        self.use_token(token_of(ALL, sub="new"))
        database = self.request("localhost", port=self.address("acme/db").port)
        self.assertEqual({self.request(WEB, method="POST").status for _ in range(40)}, {200})
        self.net.send(database, request_bytes("GET", "/"))
        self.assertEqual(database.received.count(b"acme"), 2)
        database.transport.loseConnection()
        self.net.advance(1)
        self.assertTrue(first.closed)
        self.assertEqual(self.shared(), 1)

    def test_client_is_reset_and_the_log_says_why_when_its_token_is_revoked(self):
        client = self.request("localhost", port=self.forward("acme/db"))
        self.net.api("POST", "/tokens/revoke?subject=ada")
        self.net.advance(3)
        self.assertIsNotNone(client.lost)
        self.assertTrue(self.logged("a connection was cut: invalid token"))

    def test_idle_connection_does_not_delay_the_stop_of_a_node(self):
        self.start_gateway(self.make_nodes("ba"))
        self.request(WEB, "/", "Connection: close")
        self.net.advance(40)
        self.assertEqual(self.shared("b"), 1)
        stopped = self.net.machines["b"].processes[-1].service.stopService()
        self.net.host("b").ports.pop(PROXY)
        self.net.advance(0.2)
        self.assertEqual(self.connections("b"), [])
        self.net.advance(4)
        self.successResultOf(stopped)
        self.assertEqual(self.request(WEB, method="POST").status, 200)

    def test_forwarder_moves_away_from_a_draining_node(self):
        self.start_gateway(self.make_nodes("ba"))
        self.request(WEB)
        self.assertEqual(self.net.api("POST", "/drain", node="b").status // 100, 2)
        self.assertEqual({self.request(WEB, method="POST").status for _ in range(5)}, {200})
        self.assertEqual((self.shared("a"), self.shared("b")), (1, 0))

    def test_idle_forwarder_leaves_a_silent_node_before_the_next_request(self):
        self.start_gateway(self.make_nodes("ba"))
        self.request(WEB)
        self.net.cut(self.desk, self.net.host("b"))
        self.net.advance(11)
        self.assertEqual(self.request(WEB, method="POST").status, 200)

    def test_node_that_is_silent_from_the_start_costs_the_first_client_ten_seconds(self):
        self.net.cut(self.desk, self.net.host("b"))
        client = self.request("localhost", port=self.forward("acme/db", nodes="ba"))
        self.net.advance(8)
        self.assertEqual(client.status, 0)
        self.net.advance(2)
        self.assertEqual(client.body, b"acme")

    def test_only_node_that_is_silent_costs_each_later_client_three_seconds(self):
        self.start_gateway(self.make_nodes("a"))
        self.request(WEB)
        self.net.cut(self.desk, self.net.host("a"))
        self.net.advance(11)
        client = self.request(WEB)
        self.net.advance(2.5)
        self.assertIn("no answer within 3s", json.loads(client.body)["detail"])

    def test_forwarder_shares_again_within_seconds_after_a_drain_is_undone(self):
        port = self.forward("acme/db", nodes="b")
        self.net.api("POST", "/drain", node="b")
        self.assertEqual((self.reached(port), self.shared("b")), ("acme", 0))
        self.assertEqual(self.net.api("POST", "/undrain", node="b").status // 100, 2)
        self.net.advance(5)
        self.assertEqual((self.reached(port), self.shared("b")), ("acme", 1))

    def test_node_without_keys_shares_no_connection(self):
        net = Network()
        net.start_node()
        lines = (*UPGRADE, f"Authorization: Bearer {self.token}")
        self.assertEqual(net.request(request_bytes("GET", "/_pico/v1/shared", *lines)).status, 403)

    def test_token_of_a_tenants_own_key_opens_a_shared_connection(self):
        key = "the key of acme, which is long enough"
        self.net.machines["a"].reload(tenants=(Tenant(id="acme", auth=TunnelAuth(hmac_secret_key=key)),))
        for count_after, (claim, setting) in enumerate((({"tenant": "acme"}, ""), ({}, "acme")), 1):
            self.token = sign({"pico": {"endpoints": ["*"], "rights": ["connect"], **claim}}, key=key).decode()
            self.assertEqual(self.reached(self.forward("acme/db", nodes="a", tenant=setting)), "acme")
            self.assertEqual(self.shared(), count_after)

    def test_connection_with_a_stream_is_not_closed_when_the_port_is_full(self):
        self.reload(http=replace(self.net.machines["a"].config.proxy.http, max_connections=2))
        client = self.request("localhost", port=self.forward("acme/db", nodes="a"))
        self.net.connect(node="a")
        self.net.advance(1)
        self.assertIsNone(client.lost)
        self.assertEqual(self.shared(), 1)

    def test_streams_count_against_the_limit_on_connections(self):
        self.reload(http=replace(self.net.machines["a"].config.proxy.http, max_connections=4))
        port = self.forward("acme/db", nodes="a")
        self.assertEqual([self.reached(port) for _ in range(4)], ["acme", "acme", "acme", ""])

    def test_unused_connection_is_closed_when_the_port_is_full(self):
        self.reload(http=replace(self.net.machines["a"].config.proxy.http, max_connections=2))
        self.request("localhost", port=self.forward("acme/db", nodes="a")).transport.loseConnection()
        self.net.advance(1)
        self.assertEqual([self.net.connect(node="a").lost for _ in range(2)], [None, None])
        self.assertEqual(self.shared(), 0)

    def test_stalled_downloads_of_one_customer_neither_end_nor_delay_others(self):
        self.add_customer("globex")
        self.services["acme"].response = b"HTTP/1.1 200 OK\r\nContent-Length: 900000\r\n\r\n" + bytes(900_000)
        self.start_gateway(self.make_nodes(shared_connections=1))
        stalled = [self.connect(self.address("acme/db").port) for _ in range(20)]
        for client in stalled:
            client.transport.pauseProducing()
            client.transport.write(request_bytes("GET", "/"))
        self.net.advance(400)
        self.assertEqual(self.request("web.globex.localhost").body, b"globex")
        for client in stalled:
            client.transport.resumeProducing()
        self.net.advance(5)
        self.assertEqual({len(client.body) for client in stalled}, {900_000})

    def test_stopping_gateway_waits_until_the_node_has_all_data(self):
        self.start_gateway(grace_period=25)
        self.request(WEB, "/", "Connection: close")
        self.net.cut(self.desk, self.net.host("a"))
        stopped = self.gateway.stopService()
        self.net.advance(1)
        self.assertNoResult(stopped)
        self.net.heal(self.desk, self.net.host("a"))
        self.net.advance(1)
        self.successResultOf(stopped)


class InnerRequestTests(SharingTestCase):
    def setUp(self):
        super().setUp()
        self.add_customer("acme")

    def seen_by_service(self, outer, inner):
        """Send a request through a shared connection, and return the forwarding headers that reach the service."""
        client = open_stream(self.net, "a", self.token, *outer)
        lines = ("x-pico-endpoint: web", "x-pico-tenant-id: acme", f"Authorization: Bearer {self.token}", *inner)
        before = len(self.services["acme"].received)
        self.net.send(client, request_bytes("GET", "/", *lines))
        self.assertEqual(client.status, 200)
        received = self.services["acme"].received[before:].decode().lower().splitlines()
        return [line for line in received if line.startswith(("x-forwarded-for", "x-forwarded-proto", "x-real"))]

    def test_client_cannot_choose_its_address_or_scheme(self):
        peer = self.net.host("client").address
        self.reload(shared_connections="always", trusted_proxies=(peer,))
        forged = ("X-Forwarded-For: 203.0.113.9", "X-Forwarded-Proto: https", "X-Real-IP: 203.0.113.9")
        self.assertEqual(self.seen_by_service((), forged), [f"x-forwarded-for: {peer}", "x-forwarded-proto: http"])
        of_proxy = ("X-Forwarded-For: 192.0.2.7", "X-Forwarded-Proto: https")
        expected = [f"x-forwarded-for: 192.0.2.7, {peer}", "x-forwarded-proto: https"]
        for inner in ((), forged, ("Connection: x-forwarded-for, x-forwarded-proto",)):
            self.assertEqual(self.seen_by_service(of_proxy, inner), expected)

    def test_headers_of_an_untrusted_proxy_do_not_count_inside_either(self):
        self.reload(shared_connections="always")
        seen = self.seen_by_service(("X-Forwarded-For: 192.0.2.7",), ())
        self.assertEqual(seen[0], f"x-forwarded-for: {self.net.host('client').address}")

    def test_audit_log_has_the_outer_address_for_a_tcp_connection(self):
        self.reload(shared_connections="always", trusted_proxies=(self.net.host("client").address,))
        client = open_stream(self.net, "a", self.token, "X-Forwarded-For: 192.0.2.7")
        lines = (*UPGRADE, "x-pico-tenant-id: acme", "X-Forwarded-For: 203.0.113.9")
        self.net.send(client, request_bytes("GET", "/_pico/v1/tcp/db", *lines))
        self.assertEqual([each["client"] for each in self.log.events if each.get("event") == "refused"], ["192.0.2.7"])

    def test_stream_reaches_nothing_but_endpoints(self):
        for path, lines, status in (
            ("/_pico/v1/shared", UPGRADE, 404),
            ("/_pico/v1/fleet/agents", (), 404),
            ("/_piko/v1/other", (), 404),
            ("/_pico/logout", (), 200),
            ("/pico/v1/upstream/web", UPGRADE, 400),
        ):
            client = open_stream(self.net, "a", self.token)
            self.net.send(client, request_bytes("GET", path, f"Authorization: Bearer {self.token}", *lines))
            self.assertEqual(client.status, status, path)

    def test_bytes_behind_a_refused_request_are_not_read_as_another_request(self):
        lines = (*UPGRADE, "x-pico-capabilities: raw", f"Authorization: Bearer {self.token}")
        smuggled = request_bytes("GET", "/", "x-pico-endpoint: web", "x-pico-tenant-id: acme", lines[-1])
        for tenant in ((), ("x-pico-tenant-id: acme",)):
            client = open_stream(self.net, "a", self.token)
            self.net.send(client, request_bytes("GET", "/_pico/v1/tcp/missing", *lines, *tenant) + smuggled)
            self.assertIn("error", json.loads(client.body))
            self.assertIn(b"x-pico-refused: yes", client.head)
            self.assertIsNotNone(client.lost)
        self.assertEqual(self.services["acme"].received, b"")

    def test_raw_bytes_are_refused_outside_a_shared_connection(self):
        lines = (*UPGRADE, "x-pico-capabilities: raw", "x-pico-tenant-id: acme", f"Authorization: Bearer {self.token}")
        response = self.net.request(request_bytes("GET", "/_pico/v1/tcp/db", *lines), node="a")
        self.assertEqual(response.status, 101)
        self.assertNotIn(b"raw", response.head)


class EarlyBytesTests(SharingTestCase):
    """The agent is connected to a, so a client of b is relayed."""

    def setUp(self):
        super().setUp()
        self.numbers = count()
        self.databases = []

    def add_database(self, node="a"):
        self.databases.append(Service(b"", HalfClosingClient))
        name = f"db-{next(self.numbers)}"
        self.start_agent(name, self.databases[-1], DATABASE, node, private=True)

    def begin(self, nodes):
        """Return a port whose forwarder has a shared connection already."""
        port = self.forward("acme/db", nodes=nodes)
        self.send(port, b"").transport.abortConnection()
        self.net.advance(1)
        return port

    def delivered(self):
        return b"".join(each.received for each in self.databases)

    def stop_reading_tunnels(self):
        """Keep the nodes from reading the answers of agents."""
        ends = [pipe.right for pipe in self.net.pipes if pipe.right.getHost().port == 8001 and not pipe.closed]
        for end in ends:
            end.pauseProducing()
        return ends

    def test_first_bytes_reach_the_service_before_any_answer_has_returned(self):
        self.add_database()
        for nodes in ("a", "b"):
            port = self.begin(nodes)
            paused = self.stop_reading_tunnels()
            client = self.connect(port)
            self.net.send(client, COMMAND)
            self.assertEqual(self.databases[0].connections[-1].received, COMMAND, nodes)
            for end in paused:
                end.resumeProducing()
            self.net.send(client, b"more")
            self.assertEqual(self.databases[0].connections[-1].received, COMMAND + b"more")

    def test_large_beginning_and_half_close_arrive_in_order(self):
        self.add_database()
        data = bytes(range(256)) * 1000
        for nodes, size in product("ab", (0, 1, MAX_EARLY, len(data))):
            port = self.begin(nodes)
            paused = self.stop_reading_tunnels()
            client = self.connect(port)
            client.transport.write(data[:size])
            client.transport.loseWriteConnection()
            self.net.pump()
            connection = self.databases[0].connections[-1]
            self.assertEqual(len(connection.received), min(size, MAX_EARLY))
            for end in paused:
                end.resumeProducing()
            self.net.advance(1)
            self.assertEqual(connection.received, data[:size])
            self.assertEqual(connection.read_ends, 1)
            self.net.send(connection, b"result")
            self.assertEqual(client.received, b"result")

    def test_bytes_are_counted_once(self):
        self.add_database()
        self.send(self.begin("a"), COMMAND).transport.abortConnection()
        self.net.advance(1)
        name = 'pico_proxy_stream_bytes_total{protocol="tcp",direction="in"}'
        self.assertEqual(self.metric(name), len(COMMAND))

    def test_node_holds_the_bytes_back_if_another_agent_can_take_over(self):
        self.add_database()
        self.add_database()
        port = self.begin("a")
        paused = self.stop_reading_tunnels()
        before = [len(each.connections) for each in self.databases]
        client = self.connect(port)
        self.net.send(client, COMMAND)
        self.assertEqual(self.delivered(), b"")
        chosen = next(index for index, each in enumerate(self.databases) if len(each.connections) > before[index])
        for end in paused:
            if end.getPeer().host == self.net.host(f"device-db-{chosen}").address:
                end.abortConnection()
            end.resumeProducing()
        self.net.advance(1)
        self.assertEqual(self.databases[1 - chosen].received, COMMAND)
        self.assertEqual(self.delivered(), COMMAND)
        self.assertIsNone(client.lost)

    def test_node_holds_the_bytes_back_while_the_only_agent_is_silent(self):
        self.reload(wait_for_upstream=10)
        self.add_database()
        port = self.begin("a")
        self.stop_reading_tunnels()
        self.send(port, b"")
        self.net.advance(3)
        client = self.send(port, COMMAND)
        self.assertEqual(self.delivered(), b"")
        self.break_connections("tunnel")
        self.net.advance(3)
        self.assertEqual(self.delivered(), COMMAND)
        self.assertIsNone(client.lost)

    def test_relay_sends_the_bytes_to_an_agent_that_the_first_node_does_not_know_yet_after_a_refusal(self):
        self.add_database()
        port = self.begin("b")
        self.net.host("device-db-0").ports[4000].stopListening()
        paused = self.stop_reading_tunnels()
        client = self.connect(port)
        self.net.send(client, COMMAND)
        self.add_database()
        for end in paused:
            end.resumeProducing()
        self.net.advance(1)
        self.assertEqual(self.delivered(), COMMAND)
        self.assertIsNone(client.lost)

    def test_bytes_go_to_the_next_node_after_an_explicit_refusal(self):
        self.add_database()
        port = self.begin("ba")
        machine = self.net.machines["b"]
        machine.reload(proxy=replace(machine.config.proxy, http=replace(machine.config.proxy.http, max_connections=1)))
        client = self.send(port, COMMAND)
        self.assertEqual(self.delivered(), COMMAND)
        self.assertIsNone(client.lost)

    def test_bytes_are_sent_again_with_a_newer_token_after_a_refusal(self):
        self.add_database()
        port = self.begin("a")
        self.net.api("POST", "/tokens/revoke?subject=ada")
        self.token = token_of(ALL, sub="new")
        self.send(port, COMMAND)
        self.assertEqual(self.delivered(), COMMAND)

    def test_bytes_never_arrive_twice_wherever_and_whenever_a_connection_breaks(self):
        """Each step is one iteration of all reactors. The agent reconnects at once, and the forwarder knows two nodes,
        so every part could try again.
        """
        self.reload(wait_for_upstream=10)
        self.add_database()
        outcomes = set()
        for nodes, broken, steps in product(("ab", "ba"), ("desk", "link", "tunnel"), range(14)):
            port = self.begin(nodes)
            before = len(self.delivered())
            client = self.connect(port)
            client.transport.write(COMMAND)
            for _ in range(steps):
                for pipe in list(self.net.pipes):
                    pipe.pump_once()
            self.break_connections(broken)
            self.net.advance(6)
            arrived = self.delivered()[before:]
            self.assertIn(arrived, (b"", COMMAND), (nodes, broken, steps))
            self.assertTrue(arrived or client.lost, (nodes, broken, steps))
            outcomes.add((broken, arrived, client.lost is not None))
            client.transport.abortConnection()
        for broken in ("desk", "link", "tunnel"):
            self.assertIn((broken, COMMAND, True), outcomes)

    def break_connections(self, which):
        port = {"desk": PROXY, "link": 8003, "tunnel": 8001}[which]
        for pipe in self.net.pipes:
            if pipe.right.getHost().port == port:
                pipe.left.abortConnection()
                pipe.right.abortConnection()

    def test_bytes_are_not_sent_again_if_the_token_is_revoked_before_the_answer(self):
        self.add_database()
        port = self.begin("a")
        self.stop_reading_tunnels()
        client = self.connect(port)
        self.net.send(client, COMMAND)
        self.token = token_of(ALL, sub="new")
        self.net.api("POST", "/tokens/revoke?subject=ada")
        self.net.advance(3)
        self.assertEqual(self.delivered(), COMMAND)
        self.assertIsNotNone(client.lost)
        self.assertTrue(self.logged("after its first bytes were sent"))

    def test_forwarder_holds_the_bytes_back_while_its_node_owes_a_pong(self):
        self.add_database()
        port = self.begin("ba")
        self.net.cut(self.desk, self.net.host("b"))
        self.net.advance(7)
        client = self.send(port, COMMAND)
        self.net.advance(5)
        self.assertEqual(self.delivered(), COMMAND)
        self.assertIsNone(client.lost)

    def test_request_of_a_browser_is_not_sent_early_to_an_address(self):
        self.add_database()
        self.start_gateway()
        port = self.address("acme/db").port
        self.send(port, b"x")
        self.stop_reading_tunnels()
        self.request("localhost", "/", "Origin: https://example.net", port=port)
        self.assertEqual(self.delivered(), b"x")
