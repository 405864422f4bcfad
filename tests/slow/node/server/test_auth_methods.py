"""Access rules of nodes that ask for passwords, tokens and signatures."""

from __future__ import annotations

import hmac
import re

from twisted.trial.unittest import SynchronousTestCase

from pico.access.gate import VERIFY_TIMEOUT
from pico.access.open_exchanges import CHECK_INTERVAL
from pico.access.page import MARK
from pico.node.tokens.keys import sign_token
from tests.log_events import keep_log_events
from tests.unit.node.server.credentials import KEY, basic, token
from tests.unit.node.server.network import DOWNLOAD, OK, Client, Network, Service, load_node, request_bytes

PASSWORDS = """
access:
  shop:
    - allow: everyone
      path: /open
    - password: otter
"""

OPERATOR = basic("otter")


class AskingTests(SynchronousTestCase):
    """A node whose rules ask for passwords and tokens."""

    def setUp(self) -> None:
        self.log = keep_log_events(self)
        self.net = Network()
        self.service = Service()

    def begin(self, text: str = PASSWORDS) -> None:
        self.node = self.net.start_node(load_node(text))
        self.net.agent(self.service, "shop")

    def ask(
        self,
        path: str = "/",
        *lines: str,
        method: str = "GET",
        body: str = "",
        wait: float = 1,
        host: str = "shop.localhost",
    ) -> Client:
        data = request_bytes(method, path, *lines, body=body.encode())
        client = self.net.request(data.replace(b"Host: h\r\n", f"Host: {host}\r\n".encode()))
        self.net.advance(wait)
        return client

    def log_in(self, password: str = "otter", **request: str) -> str:
        """Fill in the form, and return the cookie."""
        form = f"{MARK}=1&password={password}"
        answer = self.ask("/x", "Content-Type: application/x-www-form-urlencoded", method="POST", body=form, **request)
        self.assertEqual(answer.status, 303, answer.received)
        cookie = re.search(rb"Set-Cookie: ([^;]+)", answer.head)
        assert cookie is not None
        return f"Cookie: {cookie[1].decode()}"

    def test_password_lets_clients_in_and_does_not_reach_the_service(self) -> None:
        self.begin()
        self.assertEqual([self.ask(path).status for path in ("/", "/open")], [401, 200])
        cookie = self.log_in()
        for lines in ([OPERATOR], [cookie], [f"{cookie}; mine=1"]):
            self.assertEqual(self.ask("/", *lines).status, 200)
            self.assertNotIn(b"uthorization", self.service.received)
            self.assertNotIn(b"__Host-pico", self.service.received)
        self.assertIn(b"Cookie: mine=1\r\n", self.service.received)

    def test_visitor_logs_out_and_no_page_of_another_host_can_do_it(self) -> None:
        self.begin()
        ended = "__Host-pico-node=; Path=/; Max-Age=0"
        for site, status in (("same-origin", 200), ("none", 200), ("same-site", 404), ("cross-site", 404)):
            client = self.ask("/_pico/logout", f"Sec-Fetch-Site: {site}")
            self.assertEqual((client.status, ended in client.head.decode()), (status, status == 200), site)

    def test_credentials_for_the_service_pass(self) -> None:
        self.begin()
        self.assertEqual(self.ask("/open", OPERATOR).status, 200)
        self.assertIn(OPERATOR.encode(), self.service.received)

    def test_session_is_worth_nothing_at_another_endpoint_with_the_same_rules(self) -> None:
        self.begin('access: {"*": [{password: otter}]}')
        self.net.agent(self.service, "blog")
        cookie = self.log_in()
        for endpoint, expected in (("shop", 200), ("blog", 401)):
            self.assertEqual(self.ask("/", cookie, host=f"{endpoint}.localhost").status, expected)
        # Nor does the header lead to another one.
        self.assertEqual(self.ask("/", cookie, "x-pico-endpoint: blog").status, 401)

    def test_session_of_a_tenant_is_worth_nothing_at_another_one(self) -> None:
        tenant = '{{id: {0}, domains: ["*.{0}.localhost"], auth: {{hmac_secret_key: {1}}}}}'
        tenants = ", ".join(tenant.format(name, KEY) for name in ("acme", "other"))
        self.begin(f'access: {{"*": [{{password: otter}}]}}\ntenants: [{tenants}]')
        for name in ("acme", "other"):
            self.net.agent(self.service, "shop", tenant=name, token=token("*", tenant=name))
        cookie = self.log_in(host="shop.acme.localhost")
        for name, expected in (("acme", 200), ("other", 401)):
            self.assertEqual(self.ask("/", cookie, host=f"shop.{name}.localhost").status, expected)

    def test_token_for_the_endpoint_lets_clients_in(self) -> None:
        self.node = self.net.start_node(
            load_node(f"upstream: {{auth: {{hmac_secret_key: {KEY}}}}}\naccess: {{shop: [{{token: true}}]}}")
        )
        self.net.agent(self.service, "shop", token=token("*"))
        for lines, expected, error in (
            ([], 401, "token required"),
            ([f"Authorization: Bearer {token('shop')}"], 200, ""),
            ([f"x-pico-authorization: Bearer {token('shop')}", "Authorization: mine"], 200, ""),
            ([f"Authorization: Bearer {token('blog')}"], 401, "endpoint not permitted"),
            ([f"Authorization: Bearer {token('shop', tenant='acme')}"], 502, "no available upstreams"),
            (["Authorization: Bearer x"], 401, "invalid token"),
        ):
            client = self.ask("/", *lines)
            self.assertEqual((client.status, client.error if error else ""), (expected, error), lines)
        self.assertNotIn(b"Bearer", self.service.received)
        self.assertIn(b"Authorization: mine", self.service.received)

    def test_token_for_one_name_of_a_wildcard_endpoint_opens_that_name(self) -> None:
        """Whether a rule or the port itself asks for it."""
        auth = f"auth: {{hmac_secret_key: {KEY}}}"
        for port, rules in (("", "'*': [{token: true}]"), (f", {auth}", "")):
            self.net = Network()
            text = f"upstream: {{{auth}}}\nproxy: {{domains: ['*.example.com']{port}}}\naccess: {{{rules}}}"
            self.net.start_node(load_node(text))
            self.net.agent(self.service, "*.previews", token=token("*"))
            for host, lines, status in (
                ("a.previews", [], 200),
                ("b.previews", [], 401),
                ("a.previews", ["x-pico-endpoint: *.previews"], 401),
                ("b.previews", ["x-pico-endpoint: *.previews"], 401),
            ):
                bearer = f"Authorization: Bearer {token('a.previews')}"
                client = self.ask("/", bearer, *lines, host=f"{host}.example.com")
                self.assertEqual(client.status, status, (text, host, lines))

    def test_target_may_name_another_host_than_the_request_before(self) -> None:
        """The headers are the same, and the host in the target replaces theirs."""
        settings = f"upstream: {{auth: {{hmac_secret_key: {KEY}}}}}\nproxy: {{domains: ['*.example.com']}}"
        self.net.start_node(load_node(f"{settings}\naccess: {{'*': [{{token: true}}]}}"))
        self.net.agent(self.service, "*.previews", token=token("*"))
        head = f"HTTP/1.1\r\nHost: a.previews.example.com\r\nAuthorization: Bearer {token('a.previews')}\r\n\r\n"
        client = self.net.request(f"GET / {head}".encode())
        for host, status in (("a", 200), ("b", 401)):
            client.take()
            self.net.send(client, f"GET http://{host}.previews.example.com/ {head}".encode())
            self.assertEqual(client.status, status, host)

    def test_token_that_permits_less_after_a_reload_opens_nothing_more(self) -> None:
        auth = f"upstream: {{auth: {{hmac_secret_key: {KEY}, allow_unscoped_tokens: %s}}}}"
        rules = "\naccess: {e: [{token: true}]}"
        node = self.net.start_node(load_node(auth % "true" + rules))
        self.net.agent(self.service, "e", token=token("*"))
        unscoped = sign_token({}, KEY)
        request = request_bytes("GET", "/", "x-pico-endpoint: e", f"Authorization: Bearer {unscoped}")
        client = self.net.request(request)
        self.assertEqual(client.status, 200)
        node.reloader.apply(load_node(auth % "false" + rules))
        client.take()
        self.net.send(client, request)
        self.assertEqual(client.status, 401)

    def test_token_opens_no_other_site_of_a_web_server_by_its_host(self) -> None:
        """As with those that the port itself asks for."""
        for rules in ("e: [{token: true}], hidden: [{token: true}]", "'*': [{token: true}]"):
            self.net = Network()
            access = f"access: {{{rules}}}\nproxy: {{domains: ['*.example.com']}}"
            self.net.start_node(load_node(f"upstream: {{auth: {{hmac_secret_key: {KEY}}}}}\n{access}"))
            for endpoint in ("e", "hidden"):
                self.net.agent(self.service, endpoint, token=token("*"))
            for host, endpoints, status in (
                ("hidden", ["e"], 421),
                ("hidden", ["e", "hidden"], 200),
                ("e", ["e"], 200),
                ("node", ["e"], 200),
            ):
                bearer = f"Authorization: Bearer {token(*endpoints)}"
                client = self.ask("/", bearer, "x-pico-endpoint: e", host=f"{host}.example.com")
                self.assertEqual(client.status, status, (rules, host, endpoints))

    def test_token_opens_no_site_that_appears_while_its_connection_is_open(self) -> None:
        settings = f"upstream: {{auth: {{hmac_secret_key: {KEY}}}}}\nproxy: {{domains: ['*.example.com']}}"
        self.net.start_node(load_node(f"{settings}\naccess: {{'*': [{{token: true}}]}}"))
        self.net.agent(self.service, "e", token=token("*"))
        lines = f"Host: hidden.example.com\r\nx-pico-endpoint: e\r\nAuthorization: Bearer {token('e')}"
        request = f"GET / HTTP/1.1\r\n{lines}\r\n\r\n".encode()
        client = self.net.request(request)
        self.assertEqual(client.status, 200)
        self.net.agent(self.service, "hidden", token=token("*"))
        client.take()
        self.net.send(client, request)
        self.assertEqual(client.status, 421)

    def test_headers_that_could_deceive_the_service_do_not_pass(self) -> None:
        self.begin()
        forged = ("Remote-User", "remote_groups", "X-Forwarded-User", "X-Original-URL", "X-HTTP-Method-Override")
        self.assertEqual(self.ask("/open", *(f"{name}: forged" for name in forged), "Remote: kept").status, 200)
        self.assertNotIn(b"forged", self.service.received)
        self.assertIn(b"Remote: kept", self.service.received)

    def test_identity_cannot_follow_the_body(self) -> None:
        self.begin()
        head = request_bytes("POST", "/open", "Transfer-Encoding: chunked").replace(b": h\r", b": shop.localhost\r")
        self.net.request(head + b"0\r\nRemote-User: forged\r\nX-Checksum: 1\r\n\r\n")
        self.assertTrue(self.service.received.endswith(b"\r\n0\r\nX-Checksum: 1\r\n\r\n"), self.service.received)

    def test_body_waits_for_the_password(self) -> None:
        self.begin()
        self.service.response = b""
        client = self.ask("/", OPERATOR, method="PUT", body="content")
        self.assertTrue(self.service.received.endswith(b"content"))
        self.net.send(self.service.connections[-1], OK)
        self.assertEqual(client.status, 200)

    def test_every_node_of_a_cluster_accepts_the_session_even_if_its_secret_is_being_replaced(self) -> None:
        old, new = "0123456789abcdef0123456789abcdef", "fedcba9876543210fedcba9876543210"
        self.begin(f"{PASSWORDS}\ncluster: {{secret_keys: [{old}]}}")
        cookie = self.log_in()
        for keys, expected in (([old], 200), ([new, old], 200), ([new], 401)):
            self.net = Network()
            self.begin(f"{PASSWORDS}\ncluster: {{secret_keys: [{', '.join(keys)}]}}")
            self.assertEqual(self.ask("/", cookie).status, expected, keys)

    def test_node_lets_signed_webhooks_in(self) -> None:
        self.begin("access: {shop: [{webhook: github, secret: hook}]}")
        right = f"X-Hub-Signature-256: sha256={hmac.new(b'hook', b'{}', 'sha256').hexdigest()}"
        self.assertEqual(self.ask("/", right, method="POST", body="{ }").status, 403)
        self.assertEqual(self.service.received, b"")
        self.ask("/", right, method="POST", body="{}")
        self.assertTrue(self.service.received.endswith(b"\r\n\r\n{}"))

    def test_body_is_checked_by_the_rules_of_the_operator_and_of_the_tenant(self) -> None:
        access = "{shop: [{webhook: github, secret: hook}]}"
        tenant = f'{{id: acme, domains: ["*.acme.localhost"], auth: {{hmac_secret_key: {KEY}}}, access: {access}}}'
        self.node = self.net.start_node(load_node(f"access: {{shop: [{{password: otter}}]}}\ntenants: [{tenant}]"))
        self.net.agent(self.service, "shop", tenant="acme", token=token("*", tenant="acme"))
        for body in ("{}", "x" * 300_000):
            right = f"X-Hub-Signature-256: sha256={hmac.new(b'hook', body.encode(), 'sha256').hexdigest()}"
            self.ask("/", OPERATOR, right, method="POST", body=body, host="shop.acme.localhost")
            self.assertTrue(self.service.received.endswith(f"\r\n\r\n{body}".encode()), len(body))

    def test_websockets_are_secure_if_the_balancer_says_so_in_its_own_words(self) -> None:
        self.begin(f"{PASSWORDS}\nproxy: {{trusted_proxies: [0.0.0.0/0]}}")
        for scheme, expected in (("https", 200), ("wss", 200), ("http", 403), ("ws", 403)):
            client = self.ask("/", OPERATOR, f"X-Forwarded-Proto: {scheme}", host="shop.example.com")
            self.assertEqual(client.status, expected, scheme)

    def test_first_rules_that_a_reload_adds_use_its_other_settings(self) -> None:
        self.begin("")
        self.node.reloader.apply(load_node(f"{PASSWORDS}\nproxy: {{public_url: 'https://*.example.com'}}"))
        self.assertEqual(self.ask("/", OPERATOR, host="shop.example.com").status, 200)

    def test_reload_keeps_what_the_rules_still_let_in(self) -> None:
        signed = f"X-Hub-Signature-256: sha256={hmac.new(b'hook', b'{}', 'sha256').hexdigest()}"
        upgrade = ("Connection: Upgrade", "Upgrade: websocket")
        switching = b"HTTP/1.1 101 Switching\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
        for rule, lines, response in (
            ("check: 'http://auth:9091/'", upgrade, switching),
            ("check: 'http://auth:9091/'", (), DOWNLOAD),
            ("webhook: github, secret: hook", (signed,), DOWNLOAD),
            ("password: otter", (OPERATOR,), DOWNLOAD),
        ):
            self.net, self.service = Network(), Service()
            self.net.host("auth").listenTCP(9091, Service())
            rules = f"access: {{shop: [{{{rule}}}]"
            self.begin(f"{rules}}}")
            self.service.response = b""
            client = self.ask("/", *lines, method="POST", body="{}")
            self.net.send(self.service.connections[-1], response)
            self.assertIn(client.status, (101, 200), rule)
            for text, kept in (
                (f"{rules}}}", True),
                (f"{rules}, blog: [{{deny: everyone}}]}}", True),
                ("access: {shop: [{password: heron}]}", False),
            ):
                self.node.reloader.apply(load_node(text))
                self.net.advance(VERIFY_TIMEOUT + 1)
                self.assertEqual(client.lost is None, kept, (rule, text))

    def test_reload_keeps_sessions_and_passwords_in_use(self) -> None:
        self.begin()
        cookie = self.log_in()
        self.node.reloader.apply(load_node(PASSWORDS))
        self.assertEqual(self.ask("/", cookie).status, 200)
        self.node.reloader.apply(load_node(PASSWORDS.replace("otter", "heron")))
        self.assertEqual([self.ask("/", each).status for each in (cookie, OPERATOR, basic("heron"))], [401, 401, 200])

    def test_reload_of_other_settings_applies_to_connections_that_were_let_in(self) -> None:
        rules = "access: {shop: [{deny: 203.0.113.0/24}, {password: otter}]}\n"
        for before, after, status in (
            (f"cluster: {{secret_keys: [{KEY}]}}", f"cluster: {{secret_keys: [{KEY[::-1]}]}}", 401),
            (f"cluster: {{secret_keys: [{KEY}]}}", f"cluster: {{secret_keys: [{KEY[::-1]}, {KEY}]}}", 200),
            ("", "proxy: {trusted_proxies: [0.0.0.0/0]}", 403),
        ):
            self.net = Network()
            self.begin(rules + before)
            lines = f"Host: shop.localhost\r\nX-Forwarded-For: 203.0.113.7\r\n{self.log_in()}"
            request = f"GET / HTTP/1.1\r\n{lines}\r\n\r\n".encode()
            client = self.net.request(request)
            self.assertEqual(client.status, 200, after)
            self.node.reloader.apply(load_node(rules + after))
            client.take()
            self.net.send(client, request)
            self.assertEqual(client.status, status, after)

    def test_download_ends_with_the_secret_of_its_session(self) -> None:
        self.begin(f"{PASSWORDS}\ncluster: {{secret_keys: [{KEY}]}}")
        self.service.response = DOWNLOAD
        client = self.ask("/", self.log_in())
        for keys, kept in ((f"{KEY[::-1]}, {KEY}", True), (KEY[::-1], False)):
            self.node.reloader.apply(load_node(f"{PASSWORDS}\ncluster: {{secret_keys: [{keys}]}}"))
            self.net.advance(CHECK_INTERVAL)
            self.assertEqual(client.lost is None, kept, keys)

    def test_password_of_a_request_does_not_pass_if_the_rules_change_meanwhile(self) -> None:
        self.begin()
        # The agent is away, so the request waits for the next one.
        self.net.agents[-1].stopService()
        self.net.pump()
        client = self.ask("/", OPERATOR, wait=0.1)
        self.node.reloader.apply(load_node("access: {shop: [{allow: everyone}]}"))
        self.net.agent(self.service, "shop")
        self.net.advance(1)
        self.assertEqual(client.status, 200)
        self.assertNotIn(b"uthorization", self.service.received)
