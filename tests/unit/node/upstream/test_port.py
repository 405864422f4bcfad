"""Which agents the port accepts, and what it answers to others."""

from __future__ import annotations

import attrs
from twisted.internet.address import IPv6Address
from twisted.internet.error import ConnectionDone

from pico.base.names import DEFAULT_TENANT, EndpointKey, TenantId
from pico.testing import MemoryPipe, RecordingProtocol
from pico.tunnel.handshake import ProxyAddress
from pico.tunnel.session import TunnelSettings
from tests.unit.dialing.memory_node import RecordingUser
from tests.unit.node.upstream.port import DEFAULTS, PICO, RECONNECT, REQUEST, OneToken, PortTestCase, request
from tests.unit.node.upstream.tunnels import load

#: A ping of yamux in a masked message, and its answer.
PING = bytes.fromhex("828c 00000000 0002 0001 00000000 00000007")
PONG = bytes.fromhex("820c 0002 0002 00000000 00000007")


class AcceptTests(PortTestCase):
    def test_response_without_capabilities_equals_pikos(self) -> None:
        peer = self.request(REQUEST)
        self.assertEqual(
            peer.received,
            b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
            b"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n",
        )
        peer.pieces.clear()
        self.send(peer, PING)
        self.assertEqual(peer.received, PONG)

    def test_request_and_first_frames_may_arrive_in_any_pieces(self) -> None:
        data = REQUEST + PING
        for size in (len(data), 1, 7, len(REQUEST) + 3):
            peer = self.connect()
            for start in range(0, len(data), size):
                self.send(peer, data[start : start + size])
            self.assertTrue(peer.received.endswith(b"\r\n\r\n" + PONG), size)
            self.close(peer)

    def test_path_names_the_endpoint(self) -> None:
        for target, endpoint in [
            (b"/pico/v1/upstream/e", "e"),
            (b"/piko/v1/upstream/e", "e"),
            (b"/pico/v1/upstream/e?a=/b", "e"),
            (b"/pico/v1/upstream/E", "E"),
            (b"/pico/v1/upstream/a.b-c_d~e", "a.b-c_d~e"),
            (b"/pico/v1/upstream/a%20b", "a b"),
            (b"/pico/v1/upstream/caf%C3%A9", "café"),
            (b"/pico/v1/upstream/%65", "e"),
            (b"/pico/v1/upstream/100%", "100%"),
            (b"/pico/v1/upstream/" + b"x" * 255, "x" * 255),
            (b"/pico/v1/upstream/" + b"%C3%A9" * 127, "é" * 127),
            (b"http://node/pico/v1/upstream/e", "e"),
        ]:
            peer = self.tunnel(target=target)
            self.assertEqual(self.registry.endpoints(), {EndpointKey(DEFAULT_TENANT, endpoint): 1}, target)
            self.close(peer)
            self.assertEqual(self.registry.endpoints(), {}, target)

    def test_endpoint_may_have_several_tunnels(self) -> None:
        first, second = self.tunnel(), self.tunnel()
        key = EndpointKey(DEFAULT_TENANT, "e")
        self.assertEqual(self.registry.endpoints(), {key: 2})
        self.close(first)
        self.assertEqual(self.registry.endpoints(), {key: 1})
        self.close(second)
        self.assertEqual(self.registry.endpoints(), {})

    def test_response_names_the_common_capabilities_and_the_node(self) -> None:
        for offered, accepted in [
            ([b"go-away"], b"go-away"),
            ([b"preamble, go-away,half-close"], b"go-away"),
            ([b"half-close", b"go-away"], b"go-away"),
            ([b"GO-AWAY"], b""),
            ([b""], b""),
            ([b"caf\xe9, \xff"], b""),
        ]:
            peer = self.tunnel(*[b"x-pico-capabilities: " + each for each in offered])
            lines = peer.received.split(b"\r\n")
            self.assertIn(b"x-pico-capabilities: " + accepted, lines, offered)
            self.assertIn(b"x-pico-node: node-1", lines, offered)
            self.assertNotIn(b"x-pico-proxy-port", peer.received)
            self.close(peer)

    def test_response_names_the_proxy_port_once_it_is_bound(self) -> None:
        self.advertised.bound(8000, 0)
        self.assertIn(b"\r\nx-pico-proxy-port: 8000\r\nx-pico-proxy-scheme: http\r\n", self.tunnel(PICO).received)
        self.assertNotIn(b"x-pico", self.tunnel().received)

    def test_tunnel_carries_streams(self) -> None:
        self.advertised.bound(8000, 0)
        self.advertised.is_secure = True
        tunnel = self.dial()
        self.assertEqual((tunnel.node, tunnel.proxy), ("node-1", ProxyAddress(8000, secure=True)))
        self.assertEqual(tunnel.capabilities, frozenset({"callers", "go-away"}))
        (upstream,) = self.registry
        stream, echo = upstream.session.open_stream(), RecordingProtocol()
        stream.attach(echo)
        stream.write(b"hello")
        self.network.pump()
        self.assertEqual(echo.received, b"hello")


class AgentTests(PortTestCase):
    """What the port knows about an agent."""

    def test_tunnel_has_the_agents_address_and_version(self) -> None:
        self.tunnel(b"x-pico-version: 1.2.3")
        self.tunnel(b"x-pico-version: " + b"9" * 100)
        self.tunnel()
        self.assertEqual([upstream.agent.version for upstream in self.registry], ["1.2.3", "9" * 64, ""])
        addresses = [upstream.address for upstream in self.registry]
        self.assertRegex(addresses[0], r"^10\.0\.0\.\d+:\d+$")
        self.assertNotEqual(addresses[0], addresses[1])

    def test_machine_is_one_word_or_the_agents_address(self) -> None:
        for name, used in ((b"anna-laptop", True), (b"two words", False), (b"m" * 65, False), (b"\xe4", False)):
            peer = self.tunnel(b"x-pico-machine: " + name)
            (upstream,) = self.registry
            self.assertEqual(upstream.machine, name.decode() if used else upstream.address.partition(":")[0])
            self.close(peer)

    def test_ipv6_address_is_in_brackets(self) -> None:
        address = IPv6Address("TCP", "2001:db8::1", 4711)
        agent, pipe = RecordingProtocol(), MemoryPipe(clock=self.clock, left_address=address)
        pipe.connect(agent, self.port.buildProtocol(address))
        self.network.pipes.append(pipe)
        self.send(agent, REQUEST)
        (upstream,) = self.registry
        self.assertEqual(upstream.address, "[2001:db8::1]:4711")


class RefuseTests(PortTestCase):
    def test_client_learns_that_this_port_is_for_agents(self) -> None:
        self.assertIn(b"clients use the proxy port", self.request(request(b"/")).received)

    def test_any_other_path_is_not_found(self) -> None:
        for target in (
            b"/",
            b"/pico/v1/upstream",
            b"/pico/v1/upstream/",
            b"/pico/v1/upstream/?e",
            b"/pico/v1/upstream/e/",
            b"/pico/v1/upstream/e/f",
            b"/PICO/v1/upstream/e",
            b"/pico/v2/upstream/e",
            b"/x/pico/v1/upstream/e",
        ):
            self.assert_refused(request(target), 404, "not found")
        self.assert_refused(request(b"*").replace(b"GET", b"OPTIONS"), 404, "not found")

    def test_endpoint_id_must_be_short_text_without_control_characters(self) -> None:
        for endpoint, error in (
            (b"%FF", "endpoint id is not UTF-8"),
            (b"a%00b", "invalid endpoint id"),
            (b"a%0Ab", "invalid endpoint id"),
            (b"%E2%80%AE", "invalid endpoint id"),
            (b"a%2Fb", "invalid endpoint id"),
            (b"x" * 256, "endpoint id is longer than 255 bytes"),
            (b"%C3%A4" * 128, "endpoint id is longer than 255 bytes"),
        ):
            self.assert_refused(request(b"/pico/v1/upstream/" + endpoint), 400, error, b"Sec-WebSocket-Version: 13")

    def test_request_must_be_for_a_websocket(self) -> None:
        version, key = b"Sec-WebSocket-Version: 13", b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ=="
        wrong_path = "this path is for WebSockets: Connection: Upgrade, Upgrade: websocket"
        target = b"/pico/v1/upstream/e"
        for data, status, error, *lines in (
            (REQUEST.replace(b"GET", b"POST"), 405, "a WebSocket begins with GET", b"Allow: GET"),
            (REQUEST.replace(b"GET", b"PUT"), 405, "a WebSocket begins with GET", b"Allow: GET"),
            (b"GET " + target + b" HTTP/1.1\r\nHost: node\r\n\r\n", 426, wrong_path, b"Upgrade: websocket", version),
            (REQUEST.replace(b"Upgrade: websocket", b"Upgrade: h2c"), 426, wrong_path, b"Upgrade: websocket"),
            (REQUEST.replace(version, version[:-2] + b"8"), 426, "WebSocket version 13 is needed", version),
            (request(target, version), 426, "WebSocket version 13 is needed", version),
            (REQUEST.replace(key, b"X: y"), 400, "malformed Sec-WebSocket-Key", version),
            (REQUEST.replace(key, b"Sec-WebSocket-Key: c2hvcnQ="), 400, "malformed Sec-WebSocket-Key", version),
            (request(target, key), 400, "malformed Sec-WebSocket-Key", version),
            (request(target, b"Content-Length: 1") + b"x", 400, "a WebSocket's request has no body", version),
            (request(target, b"Origin: https://other.example"), 403, "origin not allowed"),
        ):
            self.assert_refused(data, status, error, *lines)

    def test_page_from_the_same_origin_may_open_a_tunnel(self) -> None:
        self.tunnel(b"Origin: http://node")

    def test_malformed_request_is_refused(self) -> None:
        for data, status, error in [
            (b"\x16\x03\x01\x00\xa5\x01\x00\x00\xa1\r\n\r\n", 400, "malformed request line"),
            (b"GET /pico/v1/upstream/e\r\n\r\n", 400, "malformed request line"),
            (b"GET /pico/v1/upstream/e HTTP/2.0\r\n\r\n", 505, "HTTP version not supported"),
            (REQUEST.replace(b"Host: node\r\n", b""), 400, "missing Host header"),
            (request(b"/pico/v1/upstream/e", b"X: " + b"y" * 4096), 431, "head too large"),
            (request(b"/pico/v1/upstream/e", b"Transfer-Encoding: chunked, gzip"), 400, "malformed Transfer-Encoding"),
        ]:
            self.assert_refused(data, status, error)

    def test_refusals_are_counted_by_status_and_reason(self) -> None:
        for data in (request(b"/"), request(b"/nothing"), b"nonsense\r\n\r\n", REQUEST.replace(b"GET", b"POST")):
            self.request(data)
        self.tunnel()
        for status, reason, count in ((400, "malformed", 1), (404, "path", 2), (405, "upgrade", 1)):
            name = f'pico_upstreams_refused_total{{status="{status}",reason="{reason}"}}'
            self.assertEqual(self.metric(name), count, name)
        self.assertEqual(self.metric("pico_upstreams_accepted_total"), 1)


class TokenTests(PortTestCase):
    """Only the token "good" is accepted."""

    def setUp(self) -> None:
        super().setUp()
        self.verifier = OneToken()
        self.replace_port(verifier=self.verifier)

    def test_error_of_the_verifier_is_the_response(self) -> None:
        self.assert_refused(REQUEST, 401, "missing authorization")
        self.assert_refused(request(b"/pico/v1/upstream/e", b"Authorization: Bearer bad"), 403, "unknown token")

    def test_token_without_the_endpoint_is_refused(self) -> None:
        self.assert_refused(
            request(b"/pico/v1/upstream/f", b"Authorization: Bearer good"), 401, "endpoint not permitted"
        )

    def test_verifier_is_asked_before_anything_else_is_disclosed(self) -> None:
        self.port.drain()
        self.assert_refused(REQUEST.replace(b"GET", b"POST"), 401, "missing authorization")

    def test_tunnel_belongs_to_the_tokens_tenant(self) -> None:
        self.tunnel(b"Authorization: Bearer good")
        self.assertEqual(self.registry.endpoints(), {EndpointKey(TenantId("ours"), "e"): 1})
        self.assertEqual(self.verifier.seen, [b"Bearer good"])

    def test_tunnels_that_a_new_verifier_refuses_are_closed(self) -> None:
        tunnel = self.tunnel(b"Authorization: Bearer good")
        self.port.open_tunnels.use_verifier(OneToken())
        self.network.pump()
        self.assertIsNone(tunnel.lost)
        self.port.open_tunnels.use_verifier(OneToken(b"Bearer another"))
        self.network.pump()
        self.assertIsNotNone(tunnel.lost)
        self.assert_refused(request(b"/pico/v1/upstream/e", b"Authorization: Bearer good"), 403, "unknown token")

    def test_agent_of_piko_is_told_to_reconnect_when_its_token_expires(self) -> None:
        self.verifier.expires = 10
        tunnel = self.tunnel(b"Authorization: Bearer good")
        self.network.advance(9.9)
        self.assertIsNone(tunnel.lost)
        self.network.advance(0.3)
        self.assertTrue(tunnel.received.endswith(RECONNECT), tunnel.received)

    def test_tunnel_whose_agent_has_left_finishes_its_requests_after_its_token_has_expired(self) -> None:
        self.verifier.expires = 10
        tunnel = self.dial(token="good")
        (upstream,) = self.registry
        (waiter,) = load(upstream, 1)
        tunnel.session.go_away()
        self.network.advance(11)
        self.assertEqual((self.port.open_tunnels.count, self.port.open_tunnels.in_flight, waiter.failure), (1, 1, None))
        upstream.release(waiter.client)
        self.network.pump()
        self.assertEqual(self.port.open_tunnels.count, 0)


class LimitTests(PortTestCase):
    """Three tunnels, five connections."""

    def assert_sent_elsewhere(self) -> None:
        """Check that a further agent is asked to try another node soon."""
        self.assertIn(b'"detail":"connect to another node"', self.request().received)
        self.assert_refused(REQUEST, 503, "too many tunnels", b"Retry-After: 1")

    def test_tunnels_above_the_limit_are_refused(self) -> None:
        first, *_ = [self.tunnel() for _ in range(3)]
        self.assert_sent_elsewhere()
        self.assertEqual(self.metric('pico_upstreams_refused_total{status="503"}'), 2)
        self.close(first)
        self.tunnel()
        self.assert_sent_elsewhere()

    def test_leaving_tunnels_count_until_they_are_closed(self) -> None:
        tunnels = [self.dial() for _ in range(3)]
        tunnels[0].session.go_away()
        self.network.pump()
        self.assertEqual((len(self.registry), self.port.open_tunnels.count), (2, 3))
        self.assert_sent_elsewhere()

    def test_connections_above_the_limit_are_closed(self) -> None:
        peers = [self.tunnel(), self.connect(), self.connect(), self.connect(), self.request(b"GET")]
        over = self.connect()
        self.assertEqual((over.lost, over.received), (ConnectionDone, b""))
        self.close(peers[0])
        self.close(peers[4])
        self.assertEqual([self.connect().lost for _ in range(3)], [None, None, ConnectionDone])

    def test_client_with_many_silent_connections_keeps_no_agents_out(self) -> None:
        tunnel = self.tunnel()
        silent = [self.connect("silent") for _ in range(5)]
        self.assertEqual([peer.lost is None for peer in silent], [True] * 4 + [False])
        self.tunnel()
        self.assertEqual([peer.lost is None for peer in silent], [False] + [True] * 3 + [False])
        self.assertIsNone(tunnel.lost)
        # One of two with as many is not dropped for the other.
        others = [self.connect("other") for _ in range(3)]
        self.assertEqual([peer.lost is None for peer in others], [True, False, False])

    def test_client_with_many_addresses_keeps_no_agents_out(self) -> None:
        for number in range(5):
            self.network.host(f"silent-{number}").address = f"2001:db8::{number}"
        silent = [self.connect(f"silent-{number}") for number in range(5)]
        self.tunnel()
        self.assertEqual([peer.lost is None for peer in silent], [False] + [True] * 4)

    def test_refused_connections_are_not_counted_for_long(self) -> None:
        for _ in range(20):
            self.assert_refused(request(b"/"), 404, "not found")
            self.assert_refused(b"nonsense\r\n\r\n", 400, "malformed request line")
        self.tunnel()


class TimeoutTests(PortTestCase):
    def test_silent_connection_is_closed(self) -> None:
        peer = self.connect()
        self.network.advance(9.8)
        self.assertIsNone(peer.lost)
        self.network.advance(0.4)
        self.assertEqual((peer.lost, peer.received), (ConnectionDone, b""))

    def test_slow_request_gets_a_408(self) -> None:
        peer = self.connect()
        for number in range(20):
            self.send(peer, REQUEST[number : number + 1])
            self.network.advance(0.49)
        self.assertEqual(peer.received, b"")
        self.network.advance(0.4)
        self.assertEqual(peer.received[:13], b"HTTP/1.1 408 ")
        self.assertEqual(self.metric('pico_upstreams_refused_total{status="408"}'), 1)
        self.network.advance(5.2)
        self.assertIsNotNone(peer.lost)

    def test_tunnel_has_no_request_timeout(self) -> None:
        peer = self.tunnel()
        self.network.advance(1000)
        self.assertIsNone(peer.lost)

    def test_node_follows_a_longer_interval_of_the_agent_within_its_bound(self) -> None:
        for usual, bound, asked, closed_after in (
            (10, 300, b"120", 133),
            (10, 60, b"120", 68),
            (10, 300, b"9" * 50, 308),
            (10, 0, b"120", 18),
            (10, 300, b"1", 18),
            (10, 300, b"0", 18),
            (10, 300, b"nan", 18),
        ):
            keepalive = TunnelSettings(keepalive_interval=usual, keepalive_timeout=8)
            self.replace_port(attrs.evolve(DEFAULTS, tunnel=keepalive, max_keepalive_interval=bound))
            dead = self.tunnel(b"x-pico-keepalive: " + asked)
            self.network.advance(closed_after - 0.3)
            self.assertIsNone(dead.lost)
            self.network.advance(0.35)
            self.assertIsNotNone(dead.lost)

    def test_tunnel_of_a_dead_agent_is_closed(self) -> None:
        keepalive = TunnelSettings(keepalive_interval=30, keepalive_timeout=10)
        self.replace_port(attrs.evolve(DEFAULTS, tunnel=keepalive))
        dead, alive = self.tunnel(), RecordingUser()
        self.dial(user=alive)
        self.network.advance(39.8)
        self.assertEqual(len(self.registry), 2)
        self.network.advance(0.4)
        self.assertIsNotNone(dead.lost)
        self.assertEqual((len(self.registry), self.port.open_tunnels.count), (1, 1))
        self.assertNotIn("closed", alive.told)
