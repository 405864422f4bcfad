"""Access rules of nodes that decide by address, name and path."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.access.rules import Verdict
from pico.base.names import EndpointKey, TenantId
from pico.config.access import AccessRule
from pico.config.listener import ListenerConfig
from pico.errors import ConfigError
from pico.node.proxy.access import find_rules, make_tables
from tests.log_events import keep_log_events
from tests.unit.node.server.network import DOWNLOAD, Network, Service, load_node, request_bytes

NODE = """
access:
  "*-internal":
    - allow: [10.0.0.0/8]
      path: /open
  "*":
    - deny: everyone
      path: /admin/*
    - allow: everyone
"""


class NodeRuleTests(SynchronousTestCase):
    """The operator's rules."""

    def setUp(self) -> None:
        self.log = keep_log_events(self)
        self.net = Network()

    def begin(self, text: str = NODE) -> None:
        self.node = self.net.start_node(load_node(text))
        self.service = Service()
        for endpoint in ("shop", "db-internal"):
            self.net.agent(self.service, endpoint)

    def ask(self, path: str, endpoint: str = "shop") -> int:
        return self.net.get(path, endpoint=endpoint).status

    def test_first_name_that_fits_has_the_rules(self) -> None:
        self.begin()
        cases = [
            ("/", "shop", 200),
            ("/admin/x", "shop", 403),
            ("/x/..%2fadmin", "shop", 400),
            ("/admin/x", "db-internal", 403),
        ]
        for path, endpoint, expected in cases:
            self.assertEqual(self.ask(path, endpoint), expected, (path, endpoint))

    def test_name_has_its_rules_whichever_agent_serves_it(self) -> None:
        self.begin('proxy: {domains: ["*.example.com"]}\naccess: {b.previews: [{deny: everyone}]}')
        self.net.agent(self.service, "*.previews")
        for name, status in (("a", 200), ("b", 403)):
            client = self.net.request(f"GET / HTTP/1.1\r\nHost: {name}.previews.example.com\r\n\r\n".encode())
            self.assertEqual(client.status, status, name)

    def test_host_of_an_endpoint_with_rules_leads_past_them_through_no_other_endpoint(self) -> None:
        """A web server with several sites chooses one by the host."""
        rules = "access: {b.previews: [{deny: everyone}], office: [{deny: everyone}]}"
        self.begin(f'proxy: {{domains: ["*.example.com"]}}\n{rules}')
        self.net.agent(self.service, "*.previews")
        own = ListenerConfig(endpoint_id="own", addr="4000", access=(AccessRule(deny=("everyone",)),))
        self.net.agent(self.service, listener=own)
        for host, endpoint, status in (
            ("b.previews", "*.previews", 403),
            ("office", "shop", 403),
            ("own", "shop", 421),
            ("OWN", "shop", 421),
            ("own", "own", 403),
            ("a.previews", "shop", 200),
            ("www", "shop", 200),
        ):
            lines = f"Host: {host}.example.com\r\nx-pico-endpoint: {endpoint}"
            client = self.net.request(f"GET / HTTP/1.1\r\n{lines}\r\n\r\n".encode())
            self.assertEqual(client.status, status, (host, endpoint))

    def test_access_log_says_which_line_refused(self) -> None:
        self.begin()
        self.ask("/admin/x")
        self.ask("/", "db-internal")
        lines = [line for line in self.log.messages("proxy.access") if "rule=" in line]
        self.assertEqual(["pico.yaml:7" in lines[0], 'rule="no rule fits"' in lines[1]], [True, True], lines)

    def test_rules_of_agents_apply_too(self) -> None:
        self.begin("access: {strict: [{allow: everyone}]}")
        listener = ListenerConfig(endpoint_id="strict", addr="4000", access=(AccessRule(deny=("everyone",)),))
        self.net.agent(self.service, listener=listener)
        self.assertEqual((self.ask("/", "strict"), self.ask("/")), (403, 200))

    def test_endpoint_whose_rules_need_http_accepts_nothing_else(self) -> None:
        upgrade = ("Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13")
        key = "Sec-WebSocket-Key: MDEyMzQ1Njc4OWFiY2RlZg=="
        for rules, reached in (
            ("{allow: everyone}", 1),
            ("{allow: everyone, path: /x}", 0),
            ("{deny: CLIENT}, {allow: everyone}", 0),
            ("{allow: CLIENT}", 1),
        ):
            self.net = Network()
            address = self.net.host("client").address
            self.net.start_node(load_node(f"access: {{db: [{rules.replace('CLIENT', address)}]}}"))
            service = Service()
            self.net.agent(service, listener=ListenerConfig(endpoint_id="db", addr="4000", protocol="tcp"))
            self.net.request(request_bytes("GET", "/_pico/v1/tcp/db", *upgrade, key))
            self.assertEqual(len(service.connections), reached, rules)

    def test_rules_of_a_tenant_apply_to_its_own_endpoints(self) -> None:
        config = load_node("access: {a: [{allow: everyone}]}\ntenants: [{id: acme, access: {a: [{deny: everyone}]}}]")
        tables = make_tables(config)
        for tenant, endpoint, refused in (
            ("", "a", []),
            ("acme", "a", ["pico.yaml:2"]),
            ("acme", "b", []),
            ("x", "a", []),
        ):
            found = find_rules(tables, EndpointKey(TenantId(tenant), endpoint))
            decisions = [rules.decide_stream("10.0.0.1") for rules in found]
            self.assertEqual([str(each) for each in decisions if each.verdict is Verdict.DENY], refused)

    def test_reload_changes_the_rules(self) -> None:
        self.begin()
        self.assertEqual(self.ask("/admin/x"), 403)
        self.node.reloader.apply(load_node("access: {shop: [{allow: everyone}]}"))
        self.assertEqual(self.ask("/admin/x"), 200)

    def test_reload_closes_connections_that_are_refused_now(self) -> None:
        self.begin("access: {shop: [{allow: everyone}]}")
        self.net.agent(Service(b""), listener=ListenerConfig(endpoint_id="db", addr="4000", protocol="tcp"))
        files = Service()
        files.response = DOWNLOAD
        self.net.agent(files, "files")
        upgrade = ("Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13")
        key = "Sec-WebSocket-Key: MDEyMzQ1Njc4OWFiY2RlZg=="
        self.service.response = b"HTTP/1.1 101 Switching\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
        clients = {
            "shop": self.net.request(request_bytes("GET", "/", "x-pico-endpoint: shop", *upgrade)),
            "db": self.net.request(request_bytes("GET", "/_pico/v1/tcp/db", *upgrade, key)),
            "files": self.net.request(request_bytes("GET", "/", "x-pico-endpoint: files")),
        }
        for refused, left in (
            ("", {"shop", "db", "files"}),
            ("shop", {"db", "files"}),
            ("files", {"db"}),
            ("db", set()),
        ):
            rules = f"access: {{{refused}: [{{deny: everyone}}]}}" if refused else ""
            self.node.reloader.apply(load_node(rules))
            self.net.advance(1)
            self.assertEqual({name for name, client in clients.items() if client.lost is None}, left)
        closed = [line for line in self.log.messages("proxy") if "the access rules refuse it now" in line]
        self.assertEqual([line.split(":")[1].strip() for line in closed], ["shop", "files", "db"])

    def test_response_that_begins_after_a_reload_is_refused_like_the_others(self) -> None:
        self.begin("access: {shop: [{allow: everyone}]}")
        self.service.response = b""
        for verb, status in (("allow", 200), ("deny", 403)):
            client = self.net.request(request_bytes("GET", "/", "x-pico-endpoint: shop"))
            self.node.reloader.apply(load_node(f"access: {{shop: [{{{verb}: everyone}}]}}"))
            self.service.connections[-1].transport.write(DOWNLOAD)
            self.net.pump()
            self.assertEqual(client.status, status)

    def test_reload_keeps_downloads_from_a_name_with_rules_of_its_own(self) -> None:
        rules = (
            'proxy: {domains: ["*.example.com"]}\n'
            "access: {app.previews: [{allow: everyone}], '*.previews': [{deny: everyone}]}"
        )
        self.begin(rules)
        service = Service()
        service.response = DOWNLOAD
        self.net.agent(service, "*.previews")
        client = self.net.request(b"GET / HTTP/1.1\r\nHost: app.previews.example.com\r\n\r\n")
        self.assertEqual(client.status, 200, client.received)
        for text, kept in ((rules, True), (rules.replace("allow", "deny"), False)):
            self.node.reloader.apply(load_node(text))
            self.net.advance(1)
            self.assertEqual(client.lost is None, kept, text)

    def test_what_nodes_cannot_ask_for_refuses_the_start(self) -> None:
        for rule, problem in (
            ("{token: true}", "this node has no key for them; set upstream.auth"),
            ("{password: otter}", "clients use http:// (proxy.public_url), where anyone could read the password"),
        ):
            text = f"proxy: {{public_url: 'http://*.example.com'}}\naccess:\n  shop:\n    - {rule}"
            error = self.assertRaises(ConfigError, self.begin, text)
            self.assertIn(problem, str(error))
