"""Requests that one node forwards to another over a link."""

from __future__ import annotations

import random
from typing import cast

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.protocol import Factory

from pico.base.names import DEFAULT_TENANT, EndpointKey
from pico.config.addresses import parse_node_url
from pico.config.cluster import Links
from pico.config.listener import ListenerConfig
from pico.dialing.client_endpoint import ClientEndpoint
from pico.dialing.node_client import DialSettings, NodeClient
from pico.net.http.client import FRESH
from tests.unit.node.server.clusters import KEY, LinksTestCase
from tests.unit.node.server.header_verifier import ByHeader
from tests.unit.node.server.network import GOSSIP, OK, PROXY, HalfClosingClient, Service, request_bytes


class RequestTests(LinksTestCase):
    def test_request_reaches_the_agent_of_another_node(self) -> None:
        client = self.net.get(node="a")
        self.assertEqual((client.status, client.body), (200, b"hello"))
        self.assertEqual(self.net.metric('pico_cluster_links{direction="out"}', node="a"), 1)
        self.assertEqual(self.net.metric('pico_cluster_links{direction="in"}', node="b"), 1)

    def test_link_does_not_change_requests_or_responses(self) -> None:
        seen = []
        for node in ("b", "a"):
            self.service.connections.clear()
            client = self.post(node, b"body", "X-Request-Id: one", "Accept: */*")
            seen.append((self.service.received, client.received))
        self.assertEqual(seen[0], seen[1])
        self.assertIn(b"\r\n\r\nbody", seen[0][0])

    def test_stream_is_reused_for_the_next_request(self) -> None:
        client = self.net.get(node="a")
        self.net.send(client, request_bytes("GET", "/", "x-pico-endpoint: e"))
        self.net.get(node="a")
        self.assertEqual((client.received.count(b"hello"), self.service.requests), (2, 3))
        self.assertEqual(self.verdicts("a", "accepted"), 1)
        self.assertEqual(self.net.metric('pico_cluster_link_streams{direction="in"}', node="b"), 1)

    def test_parallel_requests_share_one_link(self) -> None:
        clients = [self.net.client(node="a") for _ in range(50)]
        for client in clients:
            client.transport.write(request_bytes("GET", "/", "x-pico-endpoint: e"))
        self.net.pump()
        self.assertEqual([client.body for client in clients], [b"hello"] * 50)
        self.assertEqual(self.net.metric('pico_cluster_links{direction="out"}', node="a"), 1)
        self.assertEqual(self.net.metric('pico_upstreams_remote_requests_total{node_id="b"}', node="a"), 50)

    def test_a_request_is_counted_once_by_the_node_that_received_it(self) -> None:
        for node in "aaab":
            self.assertEqual(self.net.get(node=node).body, b"hello")
        name = 'pico_upstreams_endpoint_requests_total{tenant="",endpoint="e"}'
        self.assertEqual([self.net.metric(name, node=node) for node in "ab"], [3, 1])

    def test_unknown_endpoint_is_not_searched_for(self) -> None:
        self.net.tell("a", None)
        for endpoint in ("e", "other"):
            client = self.net.get(endpoint=endpoint, node="a")
            self.assertEqual((client.status, client.error), (502, "no available upstreams"))
        self.assertEqual(self.net.metric('pico_cluster_links{direction="out"}', node="a"), 0)

    def test_nodes_may_have_links_in_both_directions(self) -> None:
        self.net.agent(Service(b"other"), "f", node="a")
        self.net.tell("b", "a", "f")
        self.assertEqual(self.net.get(node="a").body, b"hello")
        self.assertEqual(self.net.get(endpoint="f", node="b").body, b"other")
        for node in "ab":
            self.assertEqual(self.net.metric("pico_cluster_links", node=node), 2)

    def test_tenants_are_separate_on_a_link(self) -> None:
        services = {tenant: Service(tenant.encode()) for tenant in ("ours", "theirs")}
        for name in "cd":
            self.net.start(name, verifier=ByHeader())
        for tenant, service in services.items():
            self.net.agent(service, tenant=tenant, node="d")
            self.net.tell("c", "d", tenant=tenant)
        self.net.tell("c", "d", tenant="others")
        for tenant in ("ours", "theirs", "theirs", "ours"):
            client = self.net.get("/", f"x-piko-tenant-id: {tenant}", node="c")
            self.assertEqual(client.body, tenant.encode())
        client = self.net.get("/", "x-piko-tenant-id: others", node="c")
        self.assertEqual((client.status, client.error), (502, "no available upstreams"))
        self.assertEqual([service.requests for service in services.values()], [2, 2])


class TrustTests(LinksTestCase):
    def test_nodes_with_different_keyrings_connect_during_rotation(self) -> None:
        new = b"the new one"
        for name, keys, endpoint in [("c", (KEY, new), "f"), ("d", (new, KEY), "g")]:
            self.net.start(name, keys=keys)
            self.net.agent(Service(name.encode()), endpoint, node=name)
        for one, other, endpoint in [("c", "d", "g"), ("d", "c", "f")]:
            self.net.tell(one, other, endpoint)
            self.assertEqual(self.net.get(endpoint=endpoint, node=one).body, other.encode())

    def test_request_is_forwarded_once_at_most(self) -> None:
        self.agent.stopService()
        self.net.advance(1)
        self.net.tell("b", "a")
        for line in ("Accept: */*", "x-piko-forward: true", "x-pico-forward: false", "x-pico-hops: -1"):
            client = self.net.get("/", line, node="a")
            self.assertEqual((client.status, client.error), (502, "no available upstreams"))
            self.net.advance(2)
        self.assertEqual(self.net.metric('pico_cluster_links{direction="out"}', node="b"), 0)

    def test_headers_cannot_imitate_a_node(self) -> None:
        self.agent.stopService()
        self.net.advance(1)
        for line in ("x-piko-forward: true", "x-pico-forward: true", "x-pico-node: b"):
            self.net.agent(self.service, node="b")
            self.assertEqual(self.net.get("/", line, node="a").body, b"hello", line)
            self.assertNotIn(line.encode(), self.service.received)


class BodyTests(LinksTestCase):
    #: Bytes; more than all windows and buffers between client and service.
    size = 6_000_000

    #: The limit of what they hold: a window for each of four hops, and queued data.
    held = 1_500_000

    def setUp(self) -> None:
        super().setUp()
        self.respond_manually()

    def test_stalled_download_is_bounded_and_completes(self) -> None:
        client = self.net.get(node="a")
        slow = self.connection
        client.transport.pauseProducing()
        body = random.Random(1).randbytes(self.size)
        self.net.send(slow, b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % self.size + body)
        self.assertGreater(slow.transport.queued, self.size - self.held)
        self.net.advance(30)
        self.assertGreater(slow.transport.queued, self.size - self.held)
        other = self.net.get(node="a")
        self.net.send(self.connection, OK)
        self.assertEqual(other.body, b"hello")
        client.transport.resumeProducing()
        self.net.pump()
        self.assertTrue(client.body == body)

    def test_stalled_upload_is_bounded_and_completes(self) -> None:
        begin = b"POST / HTTP/1.1\r\nHost: e.h\r\nContent-Length: %d\r\n\r\n" % self.size
        client = self.net.request(begin, node="a")
        service = self.connection
        service.transport.pauseProducing()
        body = random.Random(1).randbytes(self.size)
        self.net.send(client, body)
        self.assertGreater(client.transport.queued, self.size - self.held)
        other = self.net.get(node="a")
        self.net.send(self.connection, OK)
        self.assertEqual(other.body, b"hello")
        service.transport.resumeProducing()
        self.net.pump()
        self.assertTrue(service.body == body)
        self.net.send(service, OK)
        self.assertEqual(client.body, b"hello")

    def test_upload_before_the_answer(self) -> None:
        self.net.get(node="a")
        self.net.send(self.connection, OK)
        self.connection.take()
        # A stream that was used just now would be reused.
        self.net.advance(FRESH + 0.1)
        a, b = (self.net.nodes[name].host for name in "ab")
        self.net.cut(a, b)
        client = self.net.request(
            b"POST / HTTP/1.1\r\nHost: e.h\r\nContent-Length: %d\r\n\r\n" % self.size + bytes(1000), node="a"
        )
        self.net.send(client, bytes(self.size - 1000))
        # The rest is in the buffers of two kernels.
        self.assertGreater(client.transport.queued, self.size - 200_000)
        self.net.heal(a, b)
        self.net.pump()
        self.assertEqual(len(self.connection.body), self.size)

    def test_server_sent_events_arrive_immediately(self) -> None:
        client = self.net.get(node="a")
        self.net.send(self.connection, b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        self.assertEqual(client.status, 200)
        for number in range(3):
            self.net.advance(120)
            client.take()
            self.net.send(self.connection, b"9\r\ndata: %d\n\n\r\n" % number)
            self.assertIn(b"data: %d\n\n" % number, client.received)
        self.assertIsNone(client.lost)

    def test_upgraded_connection_is_half_closed_in_each_direction(self) -> None:
        service = Service(b"", HalfClosingClient)
        self.net.agent(service, "f", node="b")
        self.net.tell("a", "b", "f")
        for ends_first in ("client", "service"):
            client = self.net.client(node="a", kind=HalfClosingClient)
            self.net.send(
                client,
                request_bytes("GET", "/", "x-pico-endpoint: f", "Connection: Upgrade", "Upgrade: websocket"),
            )
            served = service.connections[-1]
            self.net.send(served, b"HTTP/1.1 101 Switching\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nfirst")
            self.assertTrue(client.received.endswith(b"\r\n\r\nfirst"))
            self.net.send(client, b"from client")
            self.assertTrue(served.received.endswith(b"from client"))
            one, other = (client, served) if ends_first == "client" else (served, client)
            one.transport.loseWriteConnection()
            self.net.pump()
            self.assertEqual((other.read_ends, one.read_ends, one.lost, other.lost), (1, 0, None, None))
            self.net.send(other, b"last word")
            self.assertTrue(one.received.endswith(b"last word"))
            other.transport.loseWriteConnection()
            self.net.pump()
            self.assertEqual(one.read_ends, 1)
            self.assertEqual(self.net.metric('pico_cluster_link_streams{direction="in"}', node="b"), 0)


class LifeTests(LinksTestCase):
    def test_idle_link_is_closed_and_made_again(self) -> None:
        self.net.get(node="a")
        self.net.advance(60 + 600 + 1)
        for name in "ab":
            self.assertEqual(self.net.metric("pico_cluster_links", node=name), 0)
        self.assertEqual(self.net.get(node="a").body, b"hello")

    def test_link_in_use_stays(self) -> None:
        for number in range(400):
            self.net.tell("a", "b", load=number % 7, upstreams=1 + number % 3, leaving=number % 2 == 1)
            self.assertEqual(self.net.get(node="a").body, b"hello")
            self.net.advance(2)
        self.assertEqual(self.verdicts("a", "accepted"), 1)

    def test_new_address_is_used_for_the_next_link(self) -> None:
        client = self.net.get(node="a")
        location = self.net.location("b")
        key = EndpointKey(DEFAULT_TENANT, "e")
        for host in ("nowhere", self.net.host("b").address):
            self.net.nodes["a"].members.hold(key, attrs.evolve(location, host=host))
            self.net.send(client, request_bytes("GET", "/", "x-pico-endpoint: e"))
        self.assertEqual((client.received.count(b"hello"), self.verdicts("a", "accepted")), (3, 1))
        for pipe in self.net.pipes:
            if pipe.right.getHost().port == GOSSIP:
                pipe.left.abortConnection()
        self.net.advance(1)
        self.assertEqual(self.net.get(node="a").body, b"hello")

    def test_restarted_node_gets_a_new_link(self) -> None:
        self.respond_manually()
        waiting, _ = self.net.get(node="a"), self.net.get(node="a")
        self.net.send(self.connection, OK)
        self.net.restart("b")
        self.net.agent(Service(b"new"), node="b")
        self.net.tell("a", "b")
        client = self.net.get(node="a")
        self.assertEqual(client.body, b"new")
        self.assertEqual((waiting.status, waiting.lost), (502, None))
        self.net.advance(20)
        self.assertEqual(self.net.metric('pico_cluster_links{direction="out"}', node="a"), 1)
        self.assertEqual(self.net.get(node="a").body, b"new")


class GoneTests(LinksTestCase):
    def test_node_that_stops_does_not_wait_for_a_tcp_client_of_another_node_that_has_gone(self) -> None:
        service = Service(b"", HalfClosingClient)
        self.net.agent(service, node="b", listener=ListenerConfig(endpoint_id="t", addr="4000", protocol="tcp"))
        self.net.tell("a", "b", "t")
        host = self.net.host("client")
        node = NodeClient(DialSettings(url=parse_node_url(f"http://a:{PROXY}")), reactor=host, clock=host)
        connecting = ClientEndpoint("t", [node]).connect(Factory.forProtocol(HalfClosingClient))
        self.net.pump()
        client = cast(HalfClosingClient, self.successResultOf(connecting))
        client.transport.loseWriteConnection()
        self.net.pump()
        self.assertEqual(service.connections[0].read_ends, 1)
        stopped = self.net.nodes["b"].service.stopService()
        self.net.advance(12)
        self.successResultOf(cast("Deferred[None]", stopped))


class BoundTests(LinksTestCase):
    def test_streams_per_link_are_limited(self) -> None:
        self.net.start("c", links=Links(max_streams=5))
        busy = Service(b"")
        self.net.agent(busy, "f", node="b")
        for endpoint in "ef":
            self.net.tell("c", "b", endpoint)
        self.assertEqual(self.net.get(node="c").body, b"hello")
        for streams in (2, 3, 4, 5, 5):
            self.net.get(endpoint="f", node="c")
            self.assertEqual(self.net.metric('pico_cluster_link_streams{direction="out"}', node="c"), streams)
        client = self.net.get(node="c")
        self.assertEqual((client.status, client.error), (503, "upstream overloaded"))
        self.net.send(busy.connections[0], OK)
        self.assertEqual(self.net.get(node="c").body, b"hello")

    def test_links_per_node_are_limited(self) -> None:
        self.net.start("d", links=Links(max_links=1))
        self.net.agent(self.service, "f", node="d")
        for name in "ab":
            self.net.tell(name, "d", "f")
        self.assertEqual(self.net.get(endpoint="f", node="a").body, b"hello")
        self.assertEqual(self.net.get(endpoint="f", node="b").status, 502)
        self.net.kill("a")
        self.net.advance(3)
        self.assertEqual(self.net.get(endpoint="f", node="b").body, b"hello")
