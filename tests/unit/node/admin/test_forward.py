"""Tests for :mod:`pico.node.admin.forward`."""

from __future__ import annotations

from functools import partial
from typing import cast

import attrs
from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IProtocol, IProtocolFactory, IStreamClientEndpoint
from twisted.internet.protocol import Factory, Protocol, ServerFactory, connectionDone
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from pico.base.metrics import Metrics
from pico.base.names import NodeId
from pico.node.admin.forward import MAX_FORWARDED, AdminForwarder
from pico.node.admin.port import make_admin_site
from pico.node.cluster.handshake import LinkError
from pico.node.interfaces import NodeStatus
from pico.testing import MemoryNetwork
from pico.wire.link_handshake import HandshakeFailure
from tests.unit.agent.agent_network import Service as RawService
from tests.unit.node.admin.fake_node import FakeNode, Request, Response, fetch, serve
from tests.unit.node.server.network import Service


@implementer(IStreamClientEndpoint)
@attrs.frozen
class Refusing:
    """The authenticated connection to a node that refuses it."""

    refusal: HandshakeFailure
    node: NodeId

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:  # noqa: N803 - Twisted's name
        return fail(LinkError("refused", self.refusal))


class ForwardTests(SynchronousTestCase):
    """Nodes n1, n2 and n3 know each other; requests go to n1."""

    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.nodes = {name: FakeNode() for name in ("n1", "n2", "n3")}
        self.forwarders = {}
        for name, node in self.nodes.items():
            others = [other for other in self.nodes if other != name]
            node.known = [self.status(each) for each in (name, *others)]
            host = self.network.host(name)
            self.forwarders[name] = AdminForwarder(node, host, host, max_body=2000)
            metrics = Metrics()
            metrics.gauge(f"pico_{name}", "Of this node.")
            site = make_admin_site(node, node, node, metrics, clock=host, forward=self.forwarders[name])
            serve(self.network, site, name)

    def status(self, name: str, admin_addr: str = "") -> NodeStatus:
        return NodeStatus(NodeId(name), "active", f"{name}:8000", admin_addr or f"{name}:8002", {f"of-{name}": 1})

    def publish(self, name: str, admin_addr: str) -> None:
        """Have n1 know another admin address of a node."""
        known = self.nodes["n1"].known
        self.nodes["n1"].known = [self.status(name, admin_addr) if each.id == name else each for each in known]

    def add_endpoints(self, count: int) -> None:
        """Have n2 serve many endpoints."""
        self.nodes["n2"].known[0] = NodeStatus(NodeId("n2"), "active", "", "", {f"e{n}": 1 for n in range(count)})

    def fetch(self, path: str, method: str = "GET", *headers: str) -> Response:
        return fetch(self.network, path, method, *headers, host="n1")

    def begin(self, path: str) -> Request:
        return Request(self.network, path, host="n1")

    def listen_silently(self, name: str) -> None:
        """Give a node an admin port that accepts connections and never responds."""
        self.network.host(name).listenTCP(9, cast(ServerFactory, Factory.forProtocol(Protocol)))
        self.publish(name, f"{name}:9")

    def test_token_is_forwarded(self) -> None:
        service = Service()
        self.network.host("n2").listenTCP(9, service)
        self.publish("n2", "n2:9")
        self.fetch("/health?forward=n2", "GET", "Authorization: Bearer a", "X-Pico-Authorization: Bearer b")
        lines = service.received.lower().split(b"\r\n")
        self.assertIn(b"authorization: bearer a", lines)
        self.assertIn(b"x-pico-authorization: bearer b", lines)

    def test_redirects_are_not_followed_because_anyone_may_have_published_the_address(self) -> None:
        answer = b"HTTP/1.1 302 Found\r\nLocation: http://%b/\r\nContent-Length: 0\r\n\r\n"
        local = RawService(self.network.host("n1"), 80, answer % b"n1")
        RawService(self.network.host("n2"), 9, answer % b"n1")
        self.publish("n2", "n2:9")
        self.assertEqual(self.fetch("/health?forward=n2", "GET", "Authorization: Bearer a").status, 302)
        self.assertEqual(local.peers, [])

    def test_every_route_can_be_forwarded(self) -> None:
        self.assertEqual(self.fetch("/status/upstream/endpoints?forward=n2").json, {"of-n2": 1})
        local = self.fetch("/status/cluster/nodes/local?forward=n3").json
        assert isinstance(local, dict)
        self.assertEqual(local["id"], "n3")
        self.nodes["n2"].ready = False
        self.assertEqual(self.fetch("/ready?forward=n2").status, 503)
        self.assertEqual(self.fetch("/health?forward=n2").status, 200)
        self.assertIn(b"pico_n2 0.0\n", self.fetch("/metrics?forward=n2").body)
        open_metrics = self.fetch("/metrics?forward=n2", "GET", "Accept: application/openmetrics-text")
        self.assertTrue(open_metrics.headers["content-type"].startswith("application/openmetrics-text"))
        self.assertEqual(self.fetch("/nonsense?forward=n2").status, 404)
        self.fetch("/status/upstream/tunnels?forward=n2&limit=1&endpoint=a%20b")
        self.assertEqual(self.nodes["n2"].asked, [("a b", 0, 1)])

    def test_own_names_are_not_forwarded(self) -> None:
        for name in ("", "n1", "local"):
            self.assertEqual(self.fetch(f"/status/upstream/endpoints?forward={name}").json, {"of-n1": 1})
        self.assertEqual(self.forwarders["n1"].in_flight, 0)

    def test_head_has_the_length_of_get(self) -> None:
        body = self.fetch("/status/upstream/endpoints?forward=n2").body
        head = self.fetch("/status/upstream/endpoints?forward=n2", "HEAD")
        self.assertEqual((head.status, head.headers["content-length"], head.body), (200, str(len(body)), b""))

    def test_other_methods_are_not_forwarded(self) -> None:
        for method in ("POST", "PUT", "DELETE"):
            self.assertEqual(self.fetch("/status/upstream/endpoints?forward=n2", method).status, 405)

    def test_unknown_node_is_not_found(self) -> None:
        response = self.fetch("/health?forward=n4")
        detail = "no node n4 is known here; /status/cluster/nodes lists them"
        self.assertEqual((response.status, response.json), (404, {"error": "not found", "detail": detail}))
        self.assertLess(len(self.fetch("/health?forward=" + "x" * 5000).body), 300)

    def test_refused_connection_is_a_bad_gateway(self) -> None:
        self.publish("n2", "n2:1")
        response = self.fetch("/health?forward=n2")
        self.assertEqual(response.status, 502)
        self.assertTrue(response.body.startswith(b'{"error":"upstream unreachable","detail":"node n2 at n2:1: '))

    def test_connecting_has_a_time_limit(self) -> None:
        self.network.cut(self.network.host("n1"), self.network.host("n3"))
        request = self.begin("/health?forward=n3")
        self.network.advance(2.9)
        self.assertFalse(request.answered)
        self.network.advance(0.2)
        self.assertEqual(request.response.status, 502)
        self.assertEqual(self.forwarders["n1"].in_flight, 0)

    def test_node_without_admin_address_is_unreachable(self) -> None:
        self.nodes["n1"].known[1] = NodeStatus(NodeId("n2"), "active", "", "", {})
        response = self.fetch("/health?forward=n2")
        self.assertEqual(response.status, 502)
        self.assertIn(b"node n2: it has not published", response.body)

    def test_token_is_not_sent_in_the_clear_to_a_port_with_tls(self) -> None:
        node, host = self.nodes["n2"], self.network.host("n2")
        forward = AdminForwarder(node, host, host, plain=False)
        serve(self.network, make_admin_site(node, node, node, Metrics(), clock=host, forward=forward), "n4")
        response = fetch(self.network, "/health?forward=n1", host="n4")
        self.assertEqual(response.status, 502)
        self.assertIn(b"its admin port uses TLS or tokens; set cluster.secret_keys", response.body)

    def test_early_node_gets_the_request_at_its_admin_port_without_the_token(self) -> None:
        service = Service()
        self.network.host("n2").listenTCP(9, service)
        self.publish("n2", "n2:9")
        node, host = self.nodes["n1"], self.network.host("n1")
        for name, refusal, status in (("n4", HandshakeFailure.DRAINING, 502), ("n5", HandshakeFailure.PURPOSE, 200)):
            forward = AdminForwarder(node, host, host, endpoint_of=partial(Refusing, refusal), plain=False)
            serve(self.network, make_admin_site(node, node, node, Metrics(), clock=host, forward=forward), name)
            response = fetch(self.network, "/health?forward=n2", "GET", "Authorization: Bearer a", host=name)
            self.assertEqual(response.status, status)
        self.assertIn(b"x-pico-forwarded: 1", service.received.lower())
        self.assertNotIn(b"authorization", service.received.lower())

    def test_response_has_a_time_limit(self) -> None:
        self.listen_silently("n2")
        request = self.begin("/health?forward=n2")
        self.network.advance(9.9)
        self.assertFalse(request.answered)
        self.network.advance(0.2)
        detail = "node n2: no answer within 10s"
        self.assertEqual(
            (request.response.status, request.response.json), (504, {"error": "upstream timeout", "detail": detail})
        )

    def test_broken_response_is_a_bad_gateway(self) -> None:
        class Broken(Protocol):
            def dataReceived(self, data: bytes) -> None:
                assert self.transport is not None
                self.transport.write(response)
                self.transport.loseConnection()

        self.network.host("n2").listenTCP(9, cast(ServerFactory, Factory.forProtocol(Broken)))
        self.publish("n2", "n2:9")
        for response in (  # noqa: B007 - the protocol sends it
            b"",
            b"SSH-2.0-x\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhel",
        ):
            self.assertEqual(self.fetch("/health?forward=n2").status, 502)

    def test_client_that_disconnects_ends_the_request_in_any_phase(self) -> None:
        ended: list[bytes] = []

        class Stalling(Protocol):
            def dataReceived(self, data: bytes) -> None:
                assert self.transport is not None
                self.transport.write(response)

            def connectionLost(self, reason: Failure = connectionDone) -> None:
                ended.append(response)

        self.network.host("n2").listenTCP(9, cast(ServerFactory, Factory.forProtocol(Stalling)))
        self.publish("n2", "n2:9")
        responses = (b"", b"HTTP/1.1 200 OK\r\n", b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhel")
        for response in responses:  # noqa: B007 - the protocol sends it
            self.begin("/health?forward=n2").disconnect()
        self.assertEqual((tuple(ended), self.forwarders["n1"].in_flight), (responses, 0))

    def test_wrong_node_refuses_a_forwarded_request(self) -> None:
        for address, found in (("n3:8002", "n3"), ("n1:8002", "n1")):
            self.publish("n2", address)
            response = self.fetch("/health?forward=n2")
            detail = f"this is node {found}; the admin address that n2 has published leads here"
            self.assertEqual((response.status, response.json), (502, {"error": "wrong node", "detail": detail}))

    def test_marked_request_is_never_forwarded(self) -> None:
        self.assertEqual(self.fetch("/health?forward=n2", "GET", "x-pico-forwarded: 1").status, 502)
        self.assertEqual(self.fetch("/health?forward=n1", "GET", "x-pico-forwarded: 1").status, 200)

    def test_target_cannot_lead_to_another_host(self) -> None:
        for target, status in (("@n3:8002/health", 400), ("http://n3:8002/nothing", 404), ("//n3:8002/health", 404)):
            self.assertEqual(self.fetch(f"{target}?forward=n2").status, status, target)

    def test_size_of_a_response_is_limited(self) -> None:
        self.add_endpoints(1000)
        response = self.fetch("/status/upstream/endpoints?forward=n2")
        self.assertEqual(response.status, 502)
        self.assertIn(b"larger than 2000 bytes", response.body)

    def test_number_of_forwarded_requests_is_limited(self) -> None:
        self.listen_silently("n2")
        requests = [self.begin("/health?forward=n2") for _ in range(MAX_FORWARDED)]
        self.assertEqual(self.fetch("/health?forward=n3").status, 503)
        self.assertEqual(self.fetch("/health").status, 200)
        requests[0].disconnect()
        self.assertEqual(self.forwarders["n1"].in_flight, MAX_FORWARDED - 1)
        self.assertEqual(self.fetch("/health?forward=n3").status, 200)

    def test_forwarded_response_is_compressed(self) -> None:
        self.add_endpoints(180)
        response = self.fetch("/status/upstream/endpoints?forward=n2", "GET", "Accept-Encoding: gzip")
        self.assertEqual((response.status, response.headers["content-encoding"]), (200, "gzip"))
