"""Logouts of password sessions, and what an auth service is told, with complete nodes and agents."""

from __future__ import annotations

import time

from twisted.trial.unittest import SynchronousTestCase

from pico.access.sealed import SESSION, Scope, SealedAccess, Sealer
from pico.access.session_cookies import make_nonce
from pico.access.store import store_in
from pico.agent.assembly import make_agent
from pico.agent.options import Observers, Runtime
from pico.base.names import AGENT_COOKIE, NODE_COOKIES
from pico.config.access import AccessRule
from pico.config.agent import AgentConfig
from pico.config.connect import Connect
from pico.config.listener import ListenerConfig
from pico.config.proxy import Proxy
from pico.node.server.access import VisitorSecrets
from tests.log_events import keep_log_events
from tests.unit.node.server.clusters import GossipCluster
from tests.unit.node.server.network import UPSTREAM, Client, Network, Service, load_node

HOST = "e.localhost"


def request(path: str, host: str, *lines: str) -> bytes:
    return "\r\n".join([f"GET {path} HTTP/1.1", f"Host: {host}", *lines, "", ""]).encode()


def session(sealer: Sealer, password: str, now: float, number: int = 1) -> str:
    nonce = make_nonce(now, lambda size: number.to_bytes(size, "big"))
    return sealer.seal(SESSION, SealedAccess(now, time.time() + 10**6), Scope("", "e", HOST), password, nonce)


class AgentLogoutTests(SynchronousTestCase):
    """Two nodes, and an agent with a password at the first node."""

    def setUp(self) -> None:
        keep_log_events(self)
        self.net = GossipCluster(gossip_interval=0.5)
        for name, join in (("a", ()), ("b", ("a",))):
            self.net.start(name, *join, proxy=Proxy(public_url="http://*.localhost:8000"))
        self.service, host = Service(), self.net.host("agent")
        host.listenTCP(4000, self.service)
        listener = ListenerConfig(endpoint_id="e", addr="4000", access=(AccessRule(password="otter"),))
        config = AgentConfig(connect=Connect(url=(f"http://a:{UPSTREAM}",)), listeners=(listener,), access_key="k" * 32)
        self.agent = make_agent(config, Runtime(host, host), Observers(self.net.events.append))
        self.agent.startService()
        self.net.advance(3)
        self.mine, self.other = (session(store_in("").sealer("k" * 32), "otter", 0, number) for number in (1, 2))

    def get(self, path: str, text: str, *lines: str, node: str = "b") -> Client:
        return self.net.request(request(path, HOST, f"Cookie: {AGENT_COOKIE}={text}", *lines), node=node)

    def test_copy_of_a_password_session_is_refused_at_all_nodes_after_the_logout(self) -> None:
        self.assertIn(b"Max-Age=0", self.get("/_pico/logout", self.mine).head)
        self.net.advance(3)
        for text in (self.mine, f"{'A' * 20}.{self.mine}", f"!!!!{self.mine}"):
            self.assertEqual([self.get("/", text, node=node).status for node in "ab"], [401, 401], text)
        self.assertEqual(self.service.requests, 0)
        self.assertEqual(self.get("/", self.other).status, 200)

    def test_logout_closes_the_websockets_of_its_session_only(self) -> None:
        self.service.response = b"HTTP/1.1 101 Switching\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
        for text in (self.mine, self.other):
            self.assertEqual(self.get("/", text, "Connection: Upgrade", "Upgrade: websocket", node="a").status, 101)
        self.get("/_pico/logout", self.mine)
        self.net.advance(5)
        self.assertEqual([each.lost is not None for each in self.service.connections], [True, False])

    def test_page_of_another_host_cannot_log_a_visitor_out(self) -> None:
        self.get("/_pico/logout", self.mine, "Sec-Fetch-Site: same-site")
        self.assertEqual(self.get("/", self.mine).status, 200)

    def test_forged_cookie_ends_no_session(self) -> None:
        self.assertIn(b"Max-Age=0", self.get("/_pico/logout", self.mine[:-4] + "AAAA").head)
        self.assertEqual(self.get("/", self.mine).status, 200)

    def test_visitor_with_a_cookie_of_the_node_repeats_the_logout_there(self) -> None:
        answer = self.get("/_pico/logout", f"{self.mine}; {NODE_COOKIES[0]}=x")
        self.assertEqual((answer.status, b"Location: /_pico/logout" in answer.head), (303, True))
        self.assertEqual(self.get("/", self.mine).status, 401)

    def test_browser_forgets_its_cookie_while_the_agent_is_away(self) -> None:
        self.agent.stopService()
        self.net.advance(60)
        self.assertIn(b"Max-Age=0", self.get("/_pico/logout", self.mine).head)


class NodeLogoutTests(SynchronousTestCase):
    def test_logout_ends_the_session_of_a_password_of_the_node(self) -> None:
        keep_log_events(self)
        net, state = Network(), self.mktemp()
        config = load_node(f"state_dir: {state}\naccess: {{e: [{{password: otter}}]}}")
        net.start_node(config)
        net.agent(Service())
        text = session(Sealer(*VisitorSecrets(config.state_dir).find(config)), "otter", 0)
        found = [
            net.request(request(path, HOST, f"Cookie: {NODE_COOKIES[0]}={text}")).status
            for path in ("/", "/_pico/logout", "/")
        ]
        self.assertEqual(found, [200, 200, 401])


class CheckTests(SynchronousTestCase):
    """The auth service is asked only about hosts that route to the endpoint."""

    def begin(self, node: str, *rules: AccessRule) -> None:
        keep_log_events(self)
        self.net, self.service, self.auth = Network(), Service(), Service()
        self.auth.response = b"HTTP/1.1 200 OK\r\nRemote-User: ada\r\nContent-Length: 0\r\n\r\n"
        self.net.host("auth").listenTCP(9091, self.auth)
        self.net.start_node(load_node(node))
        self.net.agent(self.service, listener=ListenerConfig(endpoint_id="e", addr="4000", access=rules))

    def asked_about(self, host: str, *lines: str) -> str:
        self.assertEqual(self.net.request(request("/", host, *lines)).status, 200)
        return self.auth.received.lower().rpartition(b"x-forwarded-host: ")[2].partition(b"\r")[0].decode()

    def test_client_cannot_choose_the_host(self) -> None:
        proxy = 'proxy: {domains: ["*.example.com", shop.test=e], trusted_proxies: 0.0.0.0/0}\n'
        check = "http://auth:9091/"
        for node, rules in ((f"{proxy}access: {{e: [{{check: '{check}'}}]}}", ()), (proxy, [AccessRule(check=check)])):
            self.begin(node, *rules)
            for host, lines, expected in (
                ("E.example.com.:8443", (), "e.example.com:8443"),
                ("shop.test", (), "shop.test"),
                ("public.example.com", ("x-pico-endpoint: e",), "e.example.com"),
                ("e.example.com", ("X-Forwarded-Host: public.example.com",), "e.example.com"),
                ("e.example.com", ("X-Forwarded-Host: e.example.com:1@public.example.com",), "e.example.com"),
                ("e--k7m2q9xw4tn3hc5vd8.example.com", (), "e.example.com"),
            ):
                self.assertEqual(self.asked_about(host, *lines), expected, (host, lines))

    def test_request_is_refused_if_no_host_routes_to_the_endpoint(self) -> None:
        self.begin("proxy: {domains: [public.test=public]}", AccessRule(check="http://auth:9091/"))
        self.assertEqual(self.net.request(request("/", "public.test", "x-pico-endpoint: e")).status, 421)
        self.assertEqual(self.auth.requests, 0)

    def test_user_that_the_node_has_found_passes_an_agent_with_rules(self) -> None:
        rules = AccessRule(deny=("everyone",), path=("/debug/*",)), AccessRule(allow=("everyone",))
        self.begin("access: {e: [{check: 'http://auth:9091/'}]}", *rules)
        self.asked_about(HOST, "x-pico-identity: Remote-Groups: admins")
        self.assertEqual(
            (self.service.received.count(b"Remote-User: ada"), b"admins" in self.service.received), (1, False)
        )
