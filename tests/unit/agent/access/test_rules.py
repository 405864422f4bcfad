"""Access rules of an agent's endpoints, from its configuration to its service."""

from __future__ import annotations

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from pico.access.sealed import SESSION, Scope, SealedAccess, Sealer
from pico.access.store import AccessStore
from pico.base.names import AGENT_COOKIE, DEFAULT_TENANT, EndpointKey
from pico.config.access import AccessRule
from pico.config.listener import ListenerConfig
from pico.errors import ConfigError
from pico.wire.link_streams import Kind, Preamble, encode_preamble
from tests.unit.agent.agent_network import OK, SERVICE_PORT, AgentNetwork, request
from tests.unit.dialing.memory_node import NEW_NODE, OLD_NODE

PIKO: list[bytes] = []

#: How a node says that its clients use plain HTTP, and where.
PLAIN = [b"x-pico-proxy-port: 8000", b"x-pico-proxy-scheme: http"]

OFFICE = AccessRule(allow=("10.0.0.0/8",), origin="a.yaml:1")
PASSWORD = AccessRule(password="otter", origin="a.yaml:2")


class RulesCase(SynchronousTestCase):
    def make(self, *rules: AccessRule, node: list[bytes] = NEW_NODE, protocol: str = "http", state: str = "") -> None:
        addr = f"service:{SERVICE_PORT}"
        listener = ListenerConfig(endpoint_id="e", addr=addr, protocol=protocol, access=rules)
        self.net = AgentNetwork(listener, state_dir=state)
        self.net.start_node(node)
        self.service = self.net.service(answer=OK)
        self.net.start_agent()

    def status(self, *lines: bytes, path: bytes = b"/") -> int:
        answer = self.net.fetch(request(b"GET " + path, *lines))
        return int(answer.split(b" ")[1]) if answer else 0


class AddressTests(RulesCase):
    def test_address_counts_only_from_a_node_that_has_agreed(self) -> None:
        self.make(OFFICE)
        for lines, expected in (((b"x-pico-client: 10.1.2.3",), 200), ((b"x-pico-client: 192.0.2.1",), 403), ((), 403)):
            self.assertEqual(self.status(*lines, b"X-Forwarded-For: 10.1.2.3"), expected)
        self.assertEqual(len(self.service.peers), 1)

    def test_other_nodes_are_refused_with_the_reason(self) -> None:
        for node in (OLD_NODE, PIKO):
            self.make(OFFICE, node=node)
            (refusal,) = self.net.refused
            self.assertIn("does not tell which addresses clients have", refusal.reason)
            self.assertEqual(self.net.connected, [])

    def test_agent_offers_the_capability_only_with_rules(self) -> None:
        for rules, offered in (((), False), ((PASSWORD,), True)):
            self.make(*rules)
            found = self.net.node.requests[0].fields.value(b"x-pico-capabilities")
            self.assertEqual(b"access" in found, offered)


class LoginTests(RulesCase):
    rule = AccessRule(login=("ada@example.com",))
    user = b'x-pico-user: {"email":"ada@example.com"}'

    def test_identity_counts_only_from_a_node_that_has_agreed(self) -> None:
        for node, known in ((NEW_NODE, True), (OLD_NODE, False), (PIKO, False)):
            self.make(AccessRule(allow=("everyone",)), node=node)
            self.assertEqual(self.status(self.user), 200)
            self.assertEqual(b"Remote-User: ada@example.com" in self.service.last.take(), known, node)

    def test_nodes_that_cannot_log_visitors_in_are_refused(self) -> None:
        for node, advice in (
            (PIKO, ["update it"]),
            (NEW_NODE, ["set login in its configuration"]),
            ([*NEW_NODE, b"x-pico-proxy-login: yes"], []),
        ):
            self.make(self.rule, node=node)
            self.assertEqual([refusal.reason[-len(advice[0]) :] for refusal in self.net.refused], advice, node)
        self.assertEqual((self.status(self.user), self.status()), (200, 401))


class PasswordTests(RulesCase):
    def test_passwords_work_behind_any_node(self) -> None:
        for node in (NEW_NODE, OLD_NODE, PIKO):
            self.make(PASSWORD, node=node)
            self.assertEqual((len(self.net.connected), self.status()), (1, 401))

    def test_node_without_https_is_refused_except_on_this_machine(self) -> None:
        for host, refused in ((b"e.example.com", 1), (b"e.localhost", 0)):
            self.make(PASSWORD, node=[*NEW_NODE, *PLAIN, b"x-pico-proxy-host: " + host])
            self.assertEqual(len(self.net.refused), refused)
        self.make(PASSWORD, node=[*NEW_NODE, *PLAIN])
        (refusal,) = self.net.refused
        self.assertIn("set proxy.tls there", refusal.reason)

    def test_password_is_not_asked_for_over_plain_http(self) -> None:
        self.make(PASSWORD)
        self.assertEqual(self.status(b"X-Forwarded-Proto: http"), 403)
        self.assertEqual(self.status(b"X-Forwarded-Proto: https"), 401)

    def test_session_lasts_over_restarts_and_is_not_passed_on(self) -> None:
        state = self.mktemp()
        for _ in range(2):
            self.make(PASSWORD, state=state)
            sealer = Sealer(AccessStore(Path(state) / "access").secret)
            grant = SealedAccess(0, 2**40)
            sealed = sealer.seal(SESSION, grant, Scope("", "e", "e.test"), "otter", b"n" * 12).encode()
            own = AGENT_COOKIE.encode() + b"=" + sealed
            for sent, passed in (
                (own, None),
                (b"a=b; " + own, b"a=b"),
                (own + b"; a=b; c=d", b"a=b; c=d"),
                (b"a=b; " + own + b"; c=d", b"a=b; c=d"),
            ):
                self.assertEqual(self.status(b"Cookie: " + sent), 200)
                received = self.service.last.take()
                self.assertEqual(
                    b"Cookie: " + passed in received if passed else b"ookie" not in received, True, received
                )


class ForgedHeaderTests(RulesCase):
    forged = (
        *(b"Remote-User", b"remote_user", b"Remote.Email", b"REMOTE-GROUPS", b"X-Remote_User"),
        *(b"X-Original-URL", b"X_Rewrite_URL", b"X-HTTP-Method-Override", b"X-Method-Override", b"x-pico-user"),
    )

    def test_headers_that_could_deceive_the_service_do_not_pass(self) -> None:
        self.make(AccessRule(allow=("everyone",)))
        self.assertEqual(self.status(*(name + b": forged" for name in self.forged), b"Remote: kept"), 200)
        received = self.service.last.take()
        self.assertNotIn(b"forged", received)
        self.assertIn(b"Remote: kept", received)

    def test_headers_of_a_login_in_front_pass_without_rules(self) -> None:
        self.make()
        self.assertEqual(self.status(b"Remote-User: ada"), 200)
        self.assertIn(b"Remote-User: ada", self.service.last.take())


class StreamTests(RulesCase):
    def connect(self, client: str, node: list[bytes] = NEW_NODE) -> int:
        """Return how many connections reach the service."""
        self.make(OFFICE, node=node, protocol="tcp")
        key = EndpointKey(DEFAULT_TENANT, "e")
        self.net.request(encode_preamble(Preamble(key, Kind.TCP, client)) if client else b"GET / HTTP/1.1\r\n\r\n")
        return len(self.service.peers)

    def test_networks_hold_for_tcp_endpoints(self) -> None:
        for client, expected in (("10.1.2.3:99", 1), ("192.0.2.1:99", 0), ("[2001:db8::1]:99", 0)):
            self.assertEqual(self.connect(client), expected, client)

    def test_stream_without_an_address_is_refused(self) -> None:
        self.assertEqual(self.connect(""), 0)

    def test_rules_that_need_http_refuse_the_start_of_other_endpoints(self) -> None:
        error = self.assertRaises(ConfigError, self.make, OFFICE, PASSWORD, protocol="tcp")
        self.assertIn("a.yaml:2: access: passwords, paths and methods need HTTP, but e is a tcp endpoint", str(error))
