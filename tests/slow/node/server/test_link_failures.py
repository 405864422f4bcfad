"""Failures while a node forwards requests to another over a link."""

from __future__ import annotations

import random
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import DEFAULT_TENANT, EndpointKey
from pico.config.server import Upstream
from tests.unit.node.server.clusters import LinkedNodes, LinksTestCase
from tests.unit.node.server.network import GET, GOSSIP, OK, UPSTREAM, Service, request_bytes


class EndingTests(LinksTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.respond_manually()
        self.elsewhere = Service(b"elsewhere")
        self.net.start("c")
        self.net.agent(self.elsewhere, node="c")

    def tell_of_both(self) -> None:
        """Have a know of c too, which is busier than b."""
        key = EndpointKey(DEFAULT_TENANT, "e")
        self.net.nodes["a"].members.hold(key, self.net.location("b"), self.net.location("c", load=5))

    def reset_links(self) -> None:
        for pipe in list(self.net.pipes):
            if pipe.right.getHost().port == GOSSIP:
                pipe.right.abortConnection()
        self.net.pump()

    def test_node_dies_within_a_response(self) -> None:
        for head in (b"Transfer-Encoding: chunked\r\n\r\n4\r\npart\r\n", b"Content-Length: 10\r\n\r\npart"):
            self.tell_of_both()
            client = self.net.get(node="a")
            self.net.send(self.connection, b"HTTP/1.1 200 OK\r\n" + head)
            self.assertIn(b"part", client.received)
            self.net.kill("b")
            self.assertIsNotNone(client.lost)
            self.assertTrue(client.body.rstrip().endswith(b"part"))
            self.assertEqual(self.net.metric("pico_proxy_requests_in_flight", node="a"), 0)
            self.tearDown()
            self.setUp()

    def test_agent_dies_within_a_response(self) -> None:
        client = self.net.get(node="a")
        self.net.send(self.connection, b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\npart\r\n")
        for pipe in self.net.pipes:
            if pipe.right.getHost().port == UPSTREAM and pipe.right.getHost().host == self.net.host("b").address:
                pipe.left.abortConnection()
        self.net.pump()
        self.assertIsNotNone(client.lost)
        self.assertNotIn(b"0\r\n\r\n", client.received)
        self.assertEqual(self.net.metric('pico_cluster_links{direction="out"}', node="a"), 1)

    def test_node_dies_before_a_response(self) -> None:
        self.tell_of_both()
        get, post = self.net.get(node="a"), self.post("a", b"body")
        self.assertEqual(self.service.requests, 2)
        self.net.kill("b")
        self.assertEqual(get.body, b"elsewhere")
        self.assertEqual((post.status, post.error), (502, "upstream unreachable"))
        self.assertEqual(self.elsewhere.requests, 1)

    def test_requests_are_sent_again_over_a_new_link_when_theirs_is_reset(self) -> None:
        for reused in (False, True):
            clients = [self.net.client(node="a") for _ in range(20)]
            if reused:
                self.service.response = OK
                for client in clients:
                    self.net.send(client, GET)
                self.respond_manually()
            for client in clients:
                client.take()
                client.transport.write(GET)
            self.net.pump()
            self.service.response = OK
            post = self.post("a", b"body")
            self.reset_links()
            self.assertEqual([client.status for client in clients], [200] * 20, reused)
            self.assertEqual((post.status, post.error), (502, "upstream unreachable"))
            self.tearDown()
            self.setUp()

    def test_service_learns_at_once_that_the_client_left(self) -> None:
        client = self.net.get(node="a")
        self.assertIsNone(self.connection.lost)
        client.transport.abortConnection()
        self.net.pump()
        self.assertIsNotNone(self.connection.lost)
        self.assertEqual(self.net.metric('pico_cluster_link_streams{direction="in"}', node="b"), 0)

    def test_vanished_node_is_detected_while_a_request_waits(self) -> None:
        client = self.net.get(node="a")
        self.net.cut(*(self.net.host(name) for name in "ab"))
        self.tell_of_both()
        self.net.advance(1.9)
        self.assertEqual(client.status, 0)
        self.net.advance(0.8)
        self.assertEqual(client.body, b"elsewhere")
        self.net.advance(13)
        for name in "ab":
            self.assertEqual(self.net.metric("pico_cluster_links", node=name), 0 if name == "b" else 1)

    def test_draining_node_finishes_requests_on_links(self) -> None:
        self.tell_of_both()
        client = self.net.get(node="a")
        stopped = self.net.nodes["b"].service.stopService()
        assert stopped is not None
        self.net.advance(5)
        # Its agent stays, because it knows no other node.
        during = self.net.get(node="a")
        self.assertEqual(self.service.requests, 2)
        for connection in self.service.connections[-2:]:
            self.net.send(connection, OK)
        self.assertEqual((client.body, during.body), (b"hello", b"hello"))
        self.assertNoResult(stopped)
        self.net.advance(5)
        self.successResultOf(stopped)
        self.assertEqual(self.net.get(node="a").body, b"elsewhere")
        self.assertEqual(self.service.requests, 2)

    def test_drain_of_a_long_response(self) -> None:
        client = self.net.get(node="a")
        self.net.send(self.connection, b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        stopped = self.net.nodes["b"].service.stopService()
        assert stopped is not None
        self.net.advance(10)
        # The node has sent go-away, but does not cut the stream.
        self.tell_of_both()
        self.assertEqual(self.net.get(node="a").body, b"elsewhere")
        self.net.send(self.connection, b"4\r\nlast\r\n0\r\n\r\n")
        self.assertTrue(client.received.endswith(b"4\r\nlast\r\n0\r\n\r\n"))
        self.assertNoResult(stopped)
        self.net.advance(2)
        self.successResultOf(stopped)

    def test_drain_with_a_grace_period(self) -> None:
        client = self.net.get(node="a")
        self.net.send(self.connection, b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        stopped = self.net.nodes["b"].service.stopService()
        assert stopped is not None
        self.net.advance(59)
        self.assertIsNone(client.lost)
        self.assertNoResult(stopped)
        self.net.advance(2)
        self.successResultOf(stopped)
        self.assertIsNotNone(client.lost)

    def test_second_stop_ends_links_at_once(self) -> None:
        client, pending = self.net.get(node="a"), self.net.client(GOSSIP, node="b")
        service = self.net.nodes["b"].service
        stopped = service.stopService()
        assert stopped is not None
        self.net.advance(5)
        self.assertNoResult(stopped)
        service.stopService()
        self.net.pump()
        self.successResultOf(stopped)
        self.assertIsNotNone(pending.lost)
        self.assertEqual((client.status, client.error), (502, "upstream unreachable"))

    def test_drain_and_who_has_just_connected(self) -> None:
        pending = self.net.client(GOSSIP, node="b")
        stopped = self.net.nodes["b"].service.stopService()
        assert stopped is not None
        self.successResultOf(stopped)
        self.net.pump()
        self.assertIsNotNone(pending.lost)

    def test_leaving_agent_gets_no_new_requests_over_links(self) -> None:
        waiting, kept = self.net.get(node="a"), self.net.get(node="a")
        self.net.send(self.connection, OK)
        first = self.service.connections[0]
        self.agent.stopService()
        self.net.pump()
        other = Service(b"other")
        self.net.agent(other, node="b")
        self.net.send(kept, request_bytes("GET", "/", "x-pico-endpoint: e"))
        self.assertTrue(kept.received.endswith(b"other"))
        self.net.send(first, OK)
        self.assertEqual(waiting.body, b"hello")
        self.net.send(waiting, request_bytes("GET", "/", "x-pico-endpoint: e"))
        self.assertTrue(waiting.received.endswith(b"other"))
        self.assertEqual(self.service.requests, 2)


class RefusalTests(LinksTestCase):
    def refuse(self, why: str) -> None:
        """Drain b without telling a."""
        if why == "no endpoint":
            self.agent.stopService()
        elif why == "draining":
            self.net.nodes["b"].service.stopService()
        elif why == "overloaded":
            self.fill_the_tunnel()
        elif why == "another key":
            self.restart(keys=(b"another secret",))
        elif why == "no key":
            self.restart(keys=())
        elif why == "not there":
            self.net.kill("b")
        elif why == "another life":
            self.net.restart("b")
            self.net.nodes["b"].generation = 1
        self.net.advance(0.5)

    def restart(self, **how: Any) -> None:
        self.net.kill("b")
        self.net.start("b", **how)
        self.net.agent(self.service, node="b")

    def fill_the_tunnel(self) -> None:
        """Fill the only tunnel of b with streams."""
        self.net.kill("b")
        self.net.start("b", upstream=Upstream(max_streams=1))
        self.agent.stopService()
        self.net.agent(Service(b""), node="b")
        self.net.get(node="b")

    def test_client_gets_an_error_if_no_other_upstream_is_available(self) -> None:
        for why, status, error, verdict in [
            ("no endpoint", 502, "no available upstreams", "no_endpoint"),
            ("draining", 502, "upstream unreachable", ""),
            ("overloaded", 503, "upstream overloaded", "overloaded"),
            ("another key", 502, "upstream unreachable", ""),
            ("no key", 502, "upstream unreachable", ""),
            ("not there", 502, "upstream unreachable", ""),
            ("another life", 502, "upstream unreachable", ""),
        ]:
            self.setUp()
            self.refuse(why)
            self.net.tell("a", "b")
            client = self.net.get(node="a")
            self.assertEqual((client.status, client.error), (status, error), why)
            if verdict:
                self.assertEqual((self.verdicts("a", verdict), self.verdicts("b", verdict, "in")), (1, 1), why)
            self.tearDown()

    def test_refused_post_is_retried_on_another_node(self) -> None:
        for why in (
            *("no endpoint", "draining", "overloaded"),
            *("another key", "no key", "not there", "another life"),
        ):
            self.setUp()
            self.refuse(why)
            elsewhere = Service(b"elsewhere")
            self.net.start("c")
            self.net.agent(elsewhere, node="c")
            key = EndpointKey(DEFAULT_TENANT, "e")
            self.net.nodes["a"].members.hold(key, self.net.location("b"), self.net.location("c", load=5))
            self.respond_manually()
            elsewhere.response = b""
            client = self.post("a", b"body")
            self.assertTrue(elsewhere.received.endswith(b"\r\n\r\nbody"), why)
            self.net.send(elsewhere.connections[0], OK)
            self.assertEqual((client.status, client.body), (200, b"hello"), why)
            self.assertEqual(self.net.metric("pico_proxy_retries_total", node="a"), 1, why)
            elsewhere.response = OK
            self.assertEqual(self.net.get(node="a").body, b"hello")
            self.assertEqual(self.net.metric("pico_proxy_retries_total", node="a"), 1, why)
            self.assertEqual(self.service.requests, 0, why)
            self.tearDown()

    def test_partly_received_body_is_retried_as_a_whole(self) -> None:
        self.refuse("no endpoint")
        elsewhere = Service(b"")
        self.net.start("c")
        self.net.agent(elsewhere, node="c")
        key = EndpointKey(DEFAULT_TENANT, "e")
        self.net.nodes["a"].members.hold(key, self.net.location("b"), self.net.location("c", load=5))
        body = random.Random(1).randbytes(1_000_000)
        client = self.net.client(node="a")
        client.transport.write(request_bytes("POST", "/", "x-pico-endpoint: e", body=body)[:1000])
        self.net.pump()
        self.net.send(client, request_bytes("POST", "/", "x-pico-endpoint: e", body=body)[1000:])
        self.assertTrue(elsewhere.connections[0].body == body)

    def test_body_over_the_retry_buffer_is_not_retried(self) -> None:
        self.refuse("no endpoint")
        elsewhere = Service()
        self.net.start("c")
        self.net.agent(elsewhere, node="c")
        key = EndpointKey(DEFAULT_TENANT, "e")
        self.net.nodes["a"].members.hold(key, self.net.location("b"), self.net.location("c", load=5))
        client = self.post("a", bytes(100_000))
        self.assertEqual((client.status, client.error), (502, "no available upstreams"))
        self.assertEqual(elsewhere.requests, 0)

    def test_refused_request_is_retried_on_a_local_tunnel(self) -> None:
        self.refuse("no endpoint")
        here = Service(b"here")
        key = EndpointKey(DEFAULT_TENANT, "e")
        self.net.nodes["a"].members.hold(key, self.net.location("b"))
        self.net.agent(None, node="a")
        self.net.agent(here, node="a")
        for _ in range(3):
            self.assertEqual(self.net.get(node="a").body, b"here")

    def test_silent_node_delays_a_request_by_little_more_than_a_second(self) -> None:
        self.net.nodes["b"].host.ports[GOSSIP].stopListening()
        silent = Service(b"")
        self.net.nodes["b"].host.listenTCP(GOSSIP, silent)
        elsewhere = Service(b"elsewhere")
        self.net.start("c")
        self.net.agent(elsewhere, node="c")
        key = EndpointKey(DEFAULT_TENANT, "e")
        self.net.nodes["a"].members.hold(key, self.net.location("b"), self.net.location("c", load=5))
        client = self.net.get(node="a")
        self.net.advance(0.9)
        self.assertEqual(client.status, 0)
        self.net.advance(0.3)
        self.assertEqual(client.body, b"elsewhere")
        self.net.tell("a", "b")
        client = self.net.get(node="a")
        self.net.advance(3.1)
        self.assertEqual((client.status, client.error), (502, "upstream unreachable"))


class ServiceDownTests(LinksTestCase):
    def test_other_tunnel_hides_a_failed_service(self) -> None:
        for where in "bac":
            self.setUp()
            self.agent.stopService()
            self.net.advance(1)
            self.net.agent(None, node="b")
            if where == "c":
                self.net.start("c")
            self.net.agent(self.service, node=where)
            key = EndpointKey(DEFAULT_TENANT, "e")
            locations = [self.net.location("b", upstreams=2 if where == "b" else 1)]
            if where == "c":
                locations.append(self.net.location("c", load=2))
            self.net.nodes["a"].members.hold(key, *locations)
            for _ in range(4):
                self.assertEqual(self.net.get(node="a").body, b"hello", where)
            self.service.response = b""
            client = self.post("a", b"body")
            self.net.send(self.connection, OK)
            self.assertEqual(client.body, b"hello", where)
            self.assertLessEqual(self.net.metric("pico_proxy_retries_total", node="a"), 1, where)
            self.tearDown()

    def test_failed_service_without_alternative_is_reported(self) -> None:
        self.agent.stopService()
        self.net.advance(1)
        self.net.agent(None, node="b")
        for _ in range(2):
            client = self.net.get(node="a")
            self.assertEqual((client.status, client.error), (502, "upstream unreachable"))
        self.net.agent(self.service, node="b")
        self.net.tell("a", "b", upstreams=2)
        self.assertEqual(self.net.get(node="a").body, b"hello")

    def test_working_tunnel_is_found_among_failed_ones(self) -> None:
        self.agent.stopService()
        self.net.advance(1)
        for service in (None, None, self.service):
            self.net.agent(service, node="b")
        self.net.tell("a", "b", upstreams=3)
        for _ in range(3):
            self.assertEqual(self.net.get(node="a").body, b"hello")


POST = request_bytes("POST", "/", "x-pico-endpoint: e", "Content-Length: 4") + b"\r\n\r\n"


class DepartureTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.net = LinkedNodes()
        for name in "ab":
            self.net.start(name)
        self.agents = [self.net.agent(Service(), node="b") for _ in range(2)]
        self.net.tell("a", "b", upstreams=2)
        self.assertEqual(self.net.get(node="a").status, 200)

    def test_request_refused_by_a_leaving_agent_goes_to_the_other(self) -> None:
        network, b = self.net, self.net.nodes["b"].host
        hosts = [network.host(f"agent-{number}") for number in (1, 2)]
        for host in hosts:
            network.cut(host, b)
        clients = [self.net.client(node="a") for _ in range(2)]
        for client in clients:
            # The second goes to the other agent, which is less busy.
            self.net.send(client, POST)
        self.agents[0].stopService()
        self.net.tell("a", "b", upstreams=1)
        # Node a notices with the next request.
        clients.append(self.net.client(node="a"))
        self.net.send(clients[-1], POST)
        for host in hosts:
            network.heal(host, b)
        network.advance(1)
        self.assertEqual([client.status for client in clients], [200, 200, 200])
