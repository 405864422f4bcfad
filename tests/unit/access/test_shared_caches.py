from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.access.rules import Rules, make_rule
from pico.access.shared_caches import private_lines
from pico.config.access import AccessRule
from pico.config.listener import ListenerConfig, Redirect
from tests.unit.node.server.credentials import KEY, token
from tests.unit.node.server.network import Network, Service, load_node

EVERYONE = ("everyone",)
CACHEABLE = b"HTTP/1.1 200 OK\r\nCache-Control: public, max-age=60\r\nContent-Length: 0\r\n\r\n"


class HeaderTests(SynchronousTestCase):
    def test_only_a_bare_private_or_no_store_is_enough(self) -> None:
        for sent, expected in (
            (b'no-cache="a, private, b"', b'no-cache="a, private, b", private'),
            (b'private="Set-Cookie", max-age=9', b"max-age=9, private"),
            (b"no-store, must-understand", b"no-store"),
            (b'max-age=9, a="never closed, private', b"max-age=9, private"),
            (b'PUBLIC,S-MAXAGE = 9, s-maxage="9",,Private', b"Private"),
        ):
            self.assertEqual(private_lines([b"cache-control: " + sent]), [b"Cache-Control: " + expected])

    def test_headers_that_override_cache_control_are_removed(self) -> None:
        names = b"X-Accel-Expires Surrogate-Control Edge-Control CDN-Cache-Control X-LiteSpeed-Cache-Control ETag"
        lines = [name + b": 60" for name in names.split()]
        self.assertEqual(private_lines(lines), [b"ETag: 60", b"Cache-Control: private"])


class DecisionTests(SynchronousTestCase):
    def test_response_is_public_only_if_every_client_would_be_allowed(self) -> None:
        office, stranger, rest = ("10.0.0.0/8",), ("203.0.113.9",), AccessRule(allow=EVERYONE)
        for lines, is_public in (
            ([rest], True),
            ([AccessRule(allow=office)], False),
            ([AccessRule(allow=office), AccessRule(password="otter")], False),
            ([AccessRule(deny=stranger), rest], False),
            ([AccessRule(password="otter", address=stranger), rest], False),
            ([AccessRule(allow=office), rest], True),
            ([AccessRule(deny=stranger, path=("/admin/*",)), rest], True),
            ([AccessRule(allow=EVERYONE, method=("GET",)), AccessRule(allow=office)], True),
            ([AccessRule(allow=("0.0.0.0/0", "::/0"))], True),
        ):
            decision = Rules(list(map(make_rule, lines))).decide(b"GET", b"/", "10.0.0.1")
            self.assertEqual(decision.is_public, is_public, lines)


class EndpointTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.net, self.service = Network(), Service()
        self.service.response = CACHEABLE
        self.address = self.net.host("client").address

    def test_address_rule_of_an_agent_makes_responses_and_redirects_private(self) -> None:
        rules = (AccessRule(allow=EVERYONE, path=("/open",)), AccessRule(allow=(self.address,)))
        redirects = (Redirect(path="/old", to="/new", permanent=True),)
        self.net.start_node()
        self.net.agent(
            self.service, listener=ListenerConfig(endpoint_id="e", addr="4000", access=rules, redirects=redirects)
        )
        for path, expected in (("/open", b"public, max-age=60"), ("/", b"max-age=60, private"), ("/old", b"private")):
            self.assertIn(b"Cache-Control: " + expected + b"\r\n", self.net.get(path).received)

    def test_whatever_a_node_admits_selectively_is_private(self) -> None:
        auth = f"auth: {{hmac_secret_key: {KEY}}}"
        for text in (
            f"access: {{e: [{{allow: {self.address}}}]}}",
            f"proxy: {{{auth}}}",
            f"upstream: {{{auth}}}\naccess: {{e: [{{token: true}}]}}",
        ):
            self.net = Network()
            self.net.host("client")
            self.net.start_node(load_node(text))
            self.net.agent(self.service, token=token("e"))
            client = self.net.get("/", f"x-pico-authorization: Bearer {token('e')}")
            self.assertIn(b"Cache-Control: max-age=60, private\r\n", client.received, text)
