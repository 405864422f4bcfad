"""What clients without a token can reach beside clients with one, and what their refused requests cost a tenant."""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from pico.config.access import AccessRule
from pico.config.listener import ListenerConfig
from pico.node.upstream.protection import HOLD
from tests.log_events import keep_log_events
from tests.unit.node.server.network import UPGRADE as TUNNEL
from tests.unit.node.server.network import UPSTREAM, Network, Service, load_node
from tests.unit.node.server.private_case import bearer, get
from tests.unit.node.server.udp_echo import UPGRADE
from tests.unit.node.tokens.signed_tokens import SECRET, sign

KEYS = f"upstream: {{auth: {{hmac_secret_key: '{SECRET}'}}}}\n"
DB = ListenerConfig(endpoint_id="db", addr="4000", protocol="tcp")


class StrangerTests(SynchronousTestCase):
    def begin(self, settings: str, listener: ListenerConfig = DB, tenant: str = "") -> None:
        self.net, self.service = Network(), Service()
        self.config = load_node(KEYS + settings)
        self.node = self.net.start_node(self.config)
        self.token = sign({"pico": {"tenant": tenant, "endpoints": ["*"], "rights": ["serve", "ports"]}}).decode()
        self.agent = self.net.agent(self.service, listener=listener, token=self.token)

    def forward(self, *lines: str, host: str = "node") -> int:
        return self.net.request(get(host, *UPGRADE, *lines, path="/_pico/v1/tcp/db")).status

    def fetch(self, *lines: str, host: str = "db.localhost", path: str = "/") -> int:
        return self.net.request(get(host, *lines, path=path)).status

    def test_allow_list_of_a_port_applies_on_the_proxy_port_to_clients_without_a_token(self) -> None:
        for port, refused in (
            ("port: 5432, endpoint_id: db, allow: [203.0.113.0/24]", True),
            ("port: 20000-20001, allow: [203.0.113.0/24]", True),
            ("port: 5432, endpoint_id: db, allow: [all]", False),
            (
                "port: 5432, endpoint_id: db, allow: [203.0.113.0/24]}, {port: 5433, endpoint_id: db, allow: [all]",
                False,
            ),
        ):
            with self.subTest(port=port):
                self.begin(f"proxy: {{tcp_ports: [{{{port}}}]}}")
                self.assertEqual((self.forward(), self.fetch()), (403, 403) if refused else (101, 200))
                self.assertEqual((self.forward(bearer("")), self.fetch(bearer(""))), (101, 200))

    def test_allow_list_of_tls_passthrough_applies_to_pico_forward(self) -> None:
        self.begin("proxy: {tls_passthrough: {allow: [203.0.113.0/24]}}", replace(DB, protocol="tls"))
        self.assertEqual((self.forward(), self.forward(bearer(""))), (403, 101))

    def test_token_rule_admits_pico_forward_with_a_token(self) -> None:
        for rules, status in (
            ("{token: true}", 101),
            ("{deny: [0.0.0.0/0]}, {token: true}", 403),
            ("{deny: everyone, path: /admin/*}, {token: true}", 403),
        ):
            with self.subTest(rules=rules):
                self.begin(f"access: {{db: [{rules}]}}")
                found = [self.forward(*lines) for lines in ([], [bearer("", exp=1)], [bearer("")])]
                self.assertEqual(found, [403, 403, status])

    def test_key_of_the_proxy_port_need_not_be_required_from_everyone(self) -> None:
        other = "o" * 64
        self.begin(f"proxy: {{auth: {{hmac_secret_key: {other}, required: false}}}}", tenant="acme")
        self.net.agent(Service(), "wiki", token=sign({"pico": {"endpoints": ["wiki"]}}).decode())
        token = sign({"pico": {"tenant": "acme", "endpoints": ["db"]}}, key=other).decode()
        found = [self.fetch(*lines) for lines in ([], [bearer()], [f"Authorization: Bearer {token}"])]
        self.assertEqual((found, self.fetch(host="wiki.localhost")), ([502, 502, 200], 200))

    def test_refused_requests_use_neither_the_slots_nor_the_rate_of_a_tenant(self) -> None:
        rules = "access: {db: [{deny: everyone, path: /admin}, {allow: everyone}]}"
        limits = "max_requests_in_flight: 1, max_requests_per_second: 1"
        self.begin(f"tenants: [{{id: acme, domains: ['*.acme.test'], {limits}, {rules}}}]", tenant="acme")
        for _ in range(3):
            self.assertEqual(self.fetch(host="db.acme.test", path="/admin"), 403)
            self.assertEqual(self.fetch(host="unknown.acme.test"), 502)
            self.assertEqual(self.forward(host="db.acme.test"), 403)
        self.assertEqual([self.fetch(host="db.acme.test") for _ in range(2)], [200, 429])
        self.net.advance(1)
        self.assertEqual(self.fetch(host="db.acme.test"), 200)

    def test_late_standby_without_rules_is_refused_until_an_ordinary_agent_has_none(self) -> None:
        site = ListenerConfig(endpoint_id="db", addr="4000")
        denying = replace(site, access=(AccessRule(deny=("everyone",)),))
        self.begin(f"state_dir: {Path(self.mktemp()).absolute()}", denying)
        self.agent.stopService()
        self.net.advance(HOLD + 70)
        self.node.stopService()
        self.net.advance(5)
        self.net.start_node(self.config)
        self.net.advance(HOLD + 70)
        self.net.agent(self.service, listener=replace(site, standby=True), token=self.token)
        self.assertEqual(self.fetch(), 502)
        ordinary = self.net.agent(Service(), listener=site, token=self.token)
        self.net.advance(80)
        ordinary.stopService()
        self.net.advance(2)
        self.assertEqual((self.fetch(), self.service.requests), (200, 1))

    def test_port_for_agents_believes_only_trusted_proxies(self) -> None:
        for trusted, believed in (("0.0.0.0/0", True), ("192.0.2.1", False)):
            log = keep_log_events(self)
            self.begin(f"proxy: {{trusted_proxies: [{trusted}]}}")
            for token in (self.token, "wrong"):
                lines = f"X-Forwarded-For: 203.0.113.9\r\nAuthorization: Bearer {token}\r\n\r\n"
                self.net.request((TUNNEL % b"e")[:-2] + lines.encode(), UPSTREAM)
            self.assertEqual(sum("203.0.113.9" in each for each in log.messages("audit")), 2 * believed)
