"""How the proxy port finds the endpoint of a request, and which requests it refuses."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence

from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from pico.base.names import DEFAULT_TENANT, EndpointKey, TenantId
from pico.errors import RemoteProtocolError
from pico.node.interfaces import Identity, ISelector, IVerifier
from pico.node.proxy.domains import Domains
from tests.log_events import keep_log_events
from tests.unit.net.http.intermediary import Peer, Service
from tests.unit.node.proxy.intermediary import OneUpstream, ProxyIntermediary, Serving, make_policy, make_proxy_port


@implementer(IVerifier)
class TokenVerifier:
    """Takes the token for the tenant, which may use the endpoint "e" alone."""

    def __init__(self, revoked: bytes = b"") -> None:
        self._revoked = revoked

    def verify(self, header: Callable[[bytes], bytes]) -> Identity:
        token = header(b"authorization")
        if not token:
            raise RemoteProtocolError(401, "missing authorization")
        if token == self._revoked:
            raise RemoteProtocolError(401, "invalid token")
        return Identity(TenantId(token.decode()), frozenset({"e"}), authorization=token)


@implementer(IVerifier)
class AnonymousVerifier:
    """Lets every client use the endpoint "e", and knows nothing about tenants."""

    def verify(self, header: Callable[[bytes], bytes]) -> Identity:
        return Identity(DEFAULT_TENANT, frozenset({"e"}))


@implementer(ISelector)
class ServingTenant:
    """Selects an upstream for all endpoints of acme."""

    def __init__(self, upstream: Service) -> None:
        self._upstream = upstream

    def choose(self, key: EndpointKey, tried: Sequence[object]) -> Service | None:
        return self._upstream if key.tenant == "acme" else None


def read_error(client: Peer) -> tuple[int, str]:
    """Return the status and the error that a client has received."""
    head, _, body = client.received.partition(b"\r\n\r\n")
    return int(head.split()[1]), json.loads(body)["error"]


class RoutingTests(SynchronousTestCase):
    """No endpoint has an upstream, so requests that are routed get a 502."""

    def setUp(self) -> None:
        self.selector = OneUpstream(None)
        self.intermediary = ProxyIntermediary()
        self.intermediary.port = make_proxy_port(self.intermediary, self.selector, verifier=TokenVerifier())

    def get(self, target: bytes, *lines: bytes, host: bytes = b"e.example") -> Peer:
        head = [b"GET " + target + b" HTTP/1.1", b"Host: " + host, *lines]
        return self.intermediary.request(b"\r\n".join([*head, b"", b""]))

    def test_reserved_paths_are_refused_in_every_form_of_the_request_target(self) -> None:
        token = b"Authorization: ours"
        for target in (b"/_pico/v1/tcp/e", b"/_piko/v1/tcp/e", b"/_pico/", b"http://e.example/_pico/v1/tcp/e"):
            self.assertEqual(read_error(self.get(target, token)), (404, "not found"), target)
        self.assertEqual(self.selector.keys, [])
        for target in (b"/_pico", b"/_picox/", b"/a/_pico/", b"/?/_pico/", b"/pico/v1/upstream", b"http://e.example/a"):
            self.assertEqual(read_error(self.get(target, token)), (502, "no available upstreams"), target)
        self.assertEqual(len(self.selector.keys), 6)

    def test_device_address_is_for_the_endpoint_unless_one_has_the_whole_name(self) -> None:
        log, key = keep_log_events(self), "k7m2q9xw4tn3hc5vd8"
        for served, expected in ((False, "photos"), (True, f"photos--{key}")):
            intermediary = self.intermediary = ProxyIntermediary()
            intermediary.port = make_proxy_port(intermediary, Serving(intermediary.services[0], expected))
            intermediary.port.domains = Domains([("proxy.domains", DEFAULT_TENANT, ["*.example.com"])])
            self.get(b"/", host=f"photos--{key}.example.com".encode())
            # The agent checks the key.
            sent = intermediary.services[0].peers[-1].take()
            self.assertIn(f"\r\nHost: photos--{key}.example.com\r\n".encode(), sent)
            self.assertEqual(
                [each.endpoint for each in intermediary.port.endpoints_of(f"photos--{key}.example.com")][-1], "photos"
            )
            intermediary.say(intermediary.services[0].peers[-1], b"HTTP/1.1 204 No Content\r\n\r\n")
            self.assertEqual([record.endpoint for record in log.records()][-1], expected, served)
        intermediary.port = make_proxy_port(intermediary, OneUpstream(None))
        self.assertEqual(read_error(self.get(b"/", host=f"photos--{key}.example.com".encode()))[0], 502)
        self.assertEqual([record.endpoint for record in log.records()][-1], "photos")

    def test_browser_on_this_machine_learns_how_to_reach_an_endpoint(self) -> None:
        for host, hint in (
            (b"localhost:8000", "open http://NAME.localhost:8000,"),
            (b"127.0.0.1", "open http://NAME.localhost,"),
            (b"[::1]:80", "open http://NAME.localhost:80,"),
            (b"192.0.2.1:8000", "send an x-pico-endpoint header,"),
        ):
            client = self.get(b"/", b"Authorization: ours", host=host)
            self.assertTrue(json.loads(client.received.partition(b"\r\n\r\n")[2])["detail"].startswith(hint), host)

    def test_agent_learns_first_that_this_is_the_proxy_port(self) -> None:
        for target in (b"/pico/v1/upstream/e", b"/piko/v1/upstream/e"):
            status, error = read_error(self.get(target))
            self.assertEqual(status, 400)
            self.assertIn("this is the proxy port", error)

    def test_token_is_checked_before_an_upstream_is_chosen(self) -> None:
        self.assertEqual(read_error(self.get(b"/")), (401, "missing authorization"))
        other = self.get(b"/", b"Authorization: ours", b"x-pico-endpoint: f")
        self.assertEqual(read_error(other), (401, "endpoint not permitted"))
        self.assertEqual(self.selector.keys, [])

    def test_endpoint_is_looked_up_within_the_tenant_of_the_client_even_if_the_headers_are_cached(self) -> None:
        for token in (b"ours", b"theirs", b"ours"):
            client = self.get(b"/", b"Authorization: " + token)
            self.assertEqual(read_error(client), (502, "no available upstreams"))
        found = [(key.tenant, key.endpoint) for key in self.selector.keys]
        self.assertEqual(found, [("ours", "e"), ("theirs", "e"), ("ours", "e")])

    def test_request_that_cannot_be_routed_is_refused(self) -> None:
        for head, error, closes in (
            (b"CONNECT e.example:80 HTTP/1.1\r\nHost: e.example:80", (405, "method not allowed"), False),
            (b"GET / HTTP/1.1\r\nHost: localhost", (400, "missing endpoint id"), False),
            (
                b"GET / HTTP/1.1\r\nHost: h\r\nx-pico-endpoint: a\r\nx-pico-endpoint: b",
                (400, "conflicting endpoint ids"),
                True,
            ),
        ):
            client = self.intermediary.request(head + b"\r\n\r\n")
            self.assertEqual(read_error(client), error)
            self.assertEqual(b"\r\nConnection: close\r\n" in client.received, closes, error)
        self.assertEqual(self.selector.keys, [])


class ServiceTests(SynchronousTestCase):
    """Every endpoint has the same service."""

    def setUp(self) -> None:
        self.intermediary = ProxyIntermediary()
        self.service = self.intermediary.services[0]

    def test_agent_sets_the_response_timeout_up_to_a_maximum(self) -> None:
        self.intermediary.port = make_proxy_port(self.intermediary, OneUpstream(self.service))
        for timeout, seconds in (
            (b"5", 5),
            (b"60", 60),
            (b"601", 600),
            (b"9" * 400, 600),
            # Without a valid number, it is the node's.
            (b"0", 30),
            (b"x", 30),
            (b"", 30),
        ):
            client = self.intermediary.request(b"GET / HTTP/1.1\r\nHost: e.example\r\n\r\n")
            self.intermediary.say(
                self.service.peers[-1], b"HTTP/1.1 100 Continue\r\nx-pico-timeout: %b\r\n\r\n" % timeout
            )
            self.intermediary.advance(seconds - 1)
            self.assertNotIn(b"HTTP/1.1 504", client.received, timeout)
            self.intermediary.advance(2)
            self.assertIn(b"HTTP/1.1 504", client.received, timeout)

    def test_response_is_withheld_if_its_endpoint_has_become_private_even_before_the_review(self) -> None:
        private: set[EndpointKey] = set()
        self.intermediary.port = make_proxy_port(self.intermediary, OneUpstream(self.service), private=private)
        client = self.intermediary.request(b"GET / HTTP/1.1\r\nHost: e.example\r\n\r\n")
        private.add(EndpointKey(DEFAULT_TENANT, "e"))
        self.intermediary.say(self.service.peers[-1], b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        self.assertEqual(read_error(client), (502, "no available upstreams"))

    def test_log_says_that_an_upload_is_closed_because_its_endpoint_has_become_private(self) -> None:
        log = keep_log_events(self)
        private: set[EndpointKey] = set()
        self.intermediary.port = make_proxy_port(self.intermediary, OneUpstream(self.service), private=private)
        self.intermediary.request(b"PUT / HTTP/1.1\r\nHost: e.example\r\nContent-Length: 9\r\n\r\nearly")
        private.add(EndpointKey(DEFAULT_TENANT, "e"))
        self.intermediary.port.review()
        self.assertIn("closed: the access rules refuse it now", " ".join(log.messages("proxy")))

    def test_authorizer_forgets_a_connection_that_has_ended(self) -> None:
        port = make_proxy_port(self.intermediary, OneUpstream(self.service), verifier=TokenVerifier())
        self.intermediary.port = port
        upgrade = b"Connection: Upgrade\r\nUpgrade: x\r\n\r\n"
        client = self.intermediary.request(b"GET / HTTP/1.1\r\nHost: e.example\r\nAuthorization: acme\r\n" + upgrade)
        self.intermediary.say(self.service.peers[-1], b"HTTP/1.1 101 Switching\r\n" + upgrade)
        self.assertEqual(len(port.streams.authorizer.identities()), 1)
        client.transport.abortConnection()
        self.intermediary.pump()
        self.assertEqual(port.streams.authorizer.identities(), [])

    def test_host_chooses_the_tenant_for_a_verifier_that_knows_no_tenants(self) -> None:
        port = make_proxy_port(self.intermediary, ServingTenant(self.service), verifier=AnonymousVerifier())
        port.domains = Domains([("domains", TenantId("acme"), ["*.acme.example"])])
        self.intermediary.port = port
        other = self.intermediary.request(b"GET / HTTP/1.1\r\nHost: f.acme.example\r\nx-pico-endpoint: e\r\n\r\n")
        self.assertEqual(read_error(other)[0], 421)
        upgrade = b"Connection: Upgrade\r\nUpgrade: x\r\n\r\n"
        client = self.intermediary.request(b"GET / HTTP/1.1\r\nHost: e.acme.example\r\n" + upgrade)
        self.intermediary.say(self.service.peers[-1], b"HTTP/1.1 101 Switching\r\n" + upgrade)
        port.review()
        self.intermediary.pump()
        self.assertEqual((client.received[:12], client.lost), (b"HTTP/1.1 101", None))

    def test_upgraded_connections_that_a_new_verifier_refuses_are_closed(self) -> None:
        self.intermediary.port = make_proxy_port(self.intermediary, OneUpstream(self.service), verifier=TokenVerifier())
        upgrade = b"GET / HTTP/1.1\r\nHost: e.example\r\nConnection: Upgrade\r\nUpgrade: x\r\nAuthorization: %b\r\n\r\n"
        clients = []
        for token in (b"ours", b"theirs"):
            clients.append(self.intermediary.request(upgrade % token))
            self.intermediary.say(
                self.service.peers[-1], b"HTTP/1.1 101 Switching\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n"
            )
            self.assertIn(b" 101 ", clients[-1].received)
        self.intermediary.port.use_policy(make_policy(TokenVerifier(revoked=b"theirs")))
        self.intermediary.port.review()
        self.intermediary.pump()
        self.assertEqual([client.lost is None for client in clients], [True, False])
        self.assertEqual(self.intermediary.port.clients.connections, 1)


class ClientAddressTests(SynchronousTestCase):
    """What agents with access rules learn of clients."""

    def setUp(self) -> None:
        self.intermediary = ProxyIntermediary()
        self.intermediary.port = make_proxy_port(
            self.intermediary, OneUpstream(self.intermediary.services[0]), trusted=["192.0.2.0/24"]
        )
        self.intermediary.port.streams.authorizer.with_rules.add(EndpointKey(DEFAULT_TENANT, "e"))
        self.balancer = self.intermediary.client("192.0.2.1")

    def named(self, client: Peer, *lines: bytes, host: bytes = b"e.example") -> list[bytes]:
        """Send a request, and return the addresses that the agent learns."""
        self.intermediary.say(client, b"\r\n".join([b"GET / HTTP/1.1", b"Host: " + host, *lines, b"", b""]))
        received = next(sent for peer in self.intermediary.services[0].peers if (sent := peer.take()))
        for peer in self.intermediary.services[0].peers:
            self.intermediary.say(peer, b"HTTP/1.1 204 No Content\r\n\r\n") if not peer.over else None
        found = (line.partition(b": ") for line in received.split(b"\r\n"))
        return [value for name, _, value in found if name.lower() == b"x-pico-client"]

    def test_each_request_has_the_address_of_its_own_client(self) -> None:
        # All connections to the agent are shared, and so are the lines made from equal headers.
        clients = [(self.intermediary.client(f"198.51.100.{number}"), number) for number in range(100)]
        for _ in range(3):
            for client, number in clients:
                self.assertEqual(self.named(client, b"A: b"), [b"198.51.100.%d" % number])
        for number in range(100):
            forwarded = b"X-Forwarded-For: 203.0.113.%d" % number
            self.assertEqual(self.named(self.balancer, b"A: b", forwarded), [b"203.0.113.%d" % number])

    def test_clients_cannot_set_it(self) -> None:
        client = self.intermediary.client("198.51.100.1")
        for name in (b"x-pico-client", b"X-Pico-Client", b"X_Pico_Client"):
            self.assertEqual(self.named(client, name + b": 10.0.0.1"), [b"198.51.100.1"])
        self.assertEqual(self.named(client, b"X-Forwarded-For: 10.0.0.1"), [b"198.51.100.1"])
        chain = b"X-Forwarded-For: 10.0.0.1, 198.51.100.7, 192.0.2.2"
        self.assertEqual(self.named(self.balancer, chain), [b"198.51.100.7"])

    def test_other_agents_do_not_get_it(self) -> None:
        self.assertEqual(self.named(self.balancer, b"x-pico-client: 10.0.0.1", host=b"f.example"), [])
