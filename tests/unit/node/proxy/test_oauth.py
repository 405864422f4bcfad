"""Tests for :mod:`pico.node.proxy.oauth`: requests that lead to a protected endpoint in unusual ways."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence

from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from pico.base.names import DEFAULT_TENANT, EndpointKey, TenantId
from pico.errors import ConfigError, RemoteProtocolError
from pico.node.interfaces import Identity, ISelector, IVerifier
from pico.node.proxy.domains import Domains
from pico.node.proxy.oauth import ProtectedResource
from pico.node.proxy.port import ProxyPort
from pico.wire.http1.events import RequestHead
from pico.wire.http1.headers import Fields
from tests.unit.net.http.intermediary import MemoryIntermediary, Peer, Service
from tests.unit.node.proxy.intermediary import ProxyIntermediary, make_policy, make_proxy_port

ACME = TenantId("acme")


@implementer(IVerifier)
class Verifier:
    """Accepts one token."""

    def __init__(self, token: bytes, tenant: TenantId = DEFAULT_TENANT) -> None:
        self._token = b"Bearer " + token
        self._tenant = tenant

    def verify(self, header: Callable[[bytes], bytes]) -> Identity:
        if header(b"authorization") != self._token:
            raise RemoteProtocolError(401, "invalid token")
        return Identity(self._tenant, authorization=self._token)


@implementer(ISelector)
class Selector:
    """Has an upstream for some endpoints."""

    def __init__(self, service: Service, served: Collection[EndpointKey]) -> None:
        self._service = service
        self._served = served

    def choose(self, key: EndpointKey, tried: Sequence[object]) -> Service | None:
        return self._service if key in self._served else None


def resources(protected: Mapping[EndpointKey, bytes]) -> Mapping[EndpointKey, ProtectedResource]:
    return {
        key: ProtectedResource("https://x.example.com", "https://login", Verifier(token, key.tenant))
        for key, token in protected.items()
    }


class ProtectedTests(SynchronousTestCase):
    def connect(
        self, protected: Mapping[EndpointKey, bytes], served: Collection[EndpointKey], verifier: IVerifier | None
    ) -> tuple[MemoryIntermediary, ProxyPort, Service, Peer]:
        """Connect a client to a port.

        :param protected: the token of each protected endpoint.
        :param verifier: of the other endpoints.
        """
        intermediary = ProxyIntermediary()
        service = Service(intermediary, "s")
        service.address = "192.0.2.1:1"
        port = intermediary.port = make_proxy_port(intermediary, Selector(service, served))
        port.domains = Domains([("proxy.domains", DEFAULT_TENANT, ["*.example.com"])])
        port.use_policy(make_policy(verifier, (), resources(protected)))
        return intermediary, port, service, intermediary.client()

    def ask(
        self, host: bytes, token: bytes, *, protected: Mapping[EndpointKey, bytes], served: Collection[EndpointKey]
    ) -> int:
        """Return the status for a request."""
        intermediary, _, service, client = self.connect(protected, served, Verifier(b"pico", ACME))
        intermediary.say(client, b"GET / HTTP/1.1\r\nHost: %b\r\nAuthorization: Bearer %b\r\n\r\n" % (host, token))
        if service.peers:
            intermediary.say(service.peers[0], b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        return int(client.received.split()[1])

    def test_only_the_token_of_the_endpoint_that_serves_a_request_is_accepted(self) -> None:
        exact, wildcard = EndpointKey(DEFAULT_TENANT, "x.previews"), EndpointKey(DEFAULT_TENANT, "*.previews")
        of_acme, open_one = EndpointKey(ACME, "tools"), EndpointKey(ACME, "open")
        protected = {exact: b"exact", wildcard: b"wildcard", of_acme: b"acme"}
        for host, token, served, status in (
            (b"x.previews.example.com", b"exact", exact, 200),
            (b"x.previews.example.com", b"wildcard", exact, 401),
            # No agent serves the endpoint, so the request goes to the other one.
            (b"x.previews.example.com", b"exact", wildcard, 401),
            (b"y.previews.example.com", b"wildcard", wildcard, 200),
            (b"y.previews.example.com", b"pico", wildcard, 401),
            # The shared domain leads clients with a token of Pico to the endpoints of their tenant.
            (b"open.example.com", b"pico", open_one, 200),
            (b"tools.example.com", b"pico", of_acme, 401),
        ):
            found = self.ask(host, token, protected=protected, served=[served])
            self.assertEqual(found, status, (host, token, served))

    def test_open_connection_ends_when_its_endpoint_needs_another_token(self) -> None:
        exact, wildcard = EndpointKey(DEFAULT_TENANT, "x.previews"), EndpointKey(DEFAULT_TENANT, "*.previews")
        upgrade = b"Connection: Upgrade\r\nUpgrade: x\r\n"
        for before, after, stays in (
            ({wildcard: b"good"}, {wildcard: b"good"}, True),
            ({wildcard: b"good"}, {wildcard: b"another"}, False),
            ({wildcard: b"good"}, {exact: b"another"}, True),
            ({}, {exact: b"another"}, True),
            ({}, {wildcard: b"another"}, False),
        ):
            intermediary, port, service, client = self.connect(before, [wildcard], None)
            intermediary.say(
                client,
                b"GET / HTTP/1.1\r\nHost: x.previews.example.com\r\nAuthorization: Bearer good\r\n%b\r\n" % upgrade,
            )
            intermediary.say(service.peers[0], b"HTTP/1.1 101 Switching Protocols\r\n" + upgrade + b"\r\n")
            self.assertIn(b" 101 ", client.received)
            port.use_policy(make_policy(None, (), resources(after)))
            port.review()
            intermediary.pump()
            self.assertIs(client.lost is None, stays, (before, after))

    def test_token_for_one_endpoint_opens_no_other_that_needs_a_token_of_pico(self) -> None:
        exact, wildcard = EndpointKey(DEFAULT_TENANT, "x.previews"), EndpointKey(DEFAULT_TENANT, "*.previews")
        for served, status in ((exact, 200), (wildcard, 401)):
            found = self.ask(b"x.previews.example.com", b"exact", protected={exact: b"exact"}, served=[served])
            self.assertEqual(found, status)

    def test_token_for_one_endpoint_opens_no_other_by_its_host(self) -> None:
        tools, other = EndpointKey(DEFAULT_TENANT, "tools"), EndpointKey(DEFAULT_TENANT, "open")
        for host, status in ((b"tools", 200), (b"open", 421), (b"www", 200)):
            lines = host + b".example.com\r\nx-pico-endpoint: tools"
            found = self.ask(lines, b"good", protected={tools: b"good"}, served=[tools, other])
            self.assertEqual(found, status, host)

    def test_host_of_a_protected_endpoint_leads_to_no_other_one(self) -> None:
        tools, other = EndpointKey(DEFAULT_TENANT, "tools"), EndpointKey(DEFAULT_TENANT, "open")
        for host, status in ((b"tools", 421), (b"www", 200)):
            intermediary, _, service, client = self.connect({tools: b"good"}, [tools, other], None)
            intermediary.say(client, b"GET / HTTP/1.1\r\nHost: %b.example.com\r\nx-pico-endpoint: open\r\n\r\n" % host)
            if service.peers:
                intermediary.say(service.peers[0], b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
            self.assertEqual(int(client.received.split()[1]), status)

    def test_web_pages_can_use_a_protected_endpoint(self) -> None:
        key = EndpointKey(DEFAULT_TENANT, "e")
        intermediary, _, service, client = self.connect({key: b"good"}, [key], None)
        shared = b"Access-Control-Allow-Origin: *\r\nAccess-Control-Expose-Headers: WWW-Authenticate"
        asked = (
            b"Host: e.example.com\r\nOrigin: https://page\r\nAccess-Control-Request-Method: POST\r\n"
            b"Access-Control-Request-Headers: authorization,mcp-method\r\n\r\n"
        )
        for path in (b"/mcp", b"/.well-known/oauth-protected-resource/mcp"):
            intermediary.say(client, b"OPTIONS %b HTTP/1.1\r\n" % path + asked)
            answer = client.take()
            self.assertIn(b" 204 ", answer)
            self.assertIn(b"Access-Control-Allow-Headers: authorization,mcp-method\r\n", answer)
        for request, status in (
            (b"GET / HTTP/1.1\r\n", b" 401 "),
            (b"OPTIONS / HTTP/1.1\r\n", b" 401 "),
            (b"GET /.well-known/oauth-protected-resource HTTP/1.1\r\n", b" 200 "),
        ):
            intermediary.say(client, request + b"Host: e.example.com\r\n\r\n")
            answer = client.take()
            self.assertIn(status, answer)
            self.assertIn(shared, answer)
        self.assertEqual(service.peers, [])
        for own, count in ((b"", 1), (b"access-control-allow-origin: https://page\r\n", 0)):
            intermediary.say(client, b"GET / HTTP/1.1\r\nHost: e.example.com\r\nAuthorization: Bearer good\r\n\r\n")
            intermediary.say(service.peers[0], b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n" + own + b"\r\n")
            answer = client.take()
            self.assertIn(b" 200 ", answer)
            self.assertEqual(answer.count(shared), count)

    def test_clients_learn_which_scopes_to_request(self) -> None:
        def make(*scopes: str) -> ProtectedResource:
            return ProtectedResource.make("proxy.oauth[0]", "https://a/b", "https://login", Verifier(b""), scopes)

        challenge = b'WWW-Authenticate: Bearer resource_metadata="https://a/.well-known/oauth-protected-resource/b"'
        head = RequestHead(b"GET", b"/", b"/", 11, None, Fields([]))
        self.assertEqual(make().challenge(head), challenge)
        self.assertNotIn(b"scope", make().metadata().body)
        self.assertEqual(make("api://x/use", "y").challenge(head), challenge + b', scope="api://x/use y"')
        self.assertIn(b'"scopes_supported": ["api://x/use", "y"]', make("api://x/use", "y").metadata().body)
        for scope in ("a b", 'a"', "a\\", "", "ä"):
            with self.assertRaisesRegex(ConfigError, r"proxy.oauth\[0\].scopes: .* must be"):
                make(scope)

    def test_unusable_urls_are_refused(self) -> None:
        for url in ("example.com/mcp", "https://", 'https://a/"b', "https://a/b c", "ftp://a"):
            with self.assertRaisesRegex(ConfigError, "must be a URL such as"):
                ProtectedResource.make("proxy.oauth[0]", url, "https://login", Verifier(b""))
