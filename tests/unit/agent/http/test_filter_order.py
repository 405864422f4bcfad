"""Limits and changes of an agent's endpoints, from its configuration to its service."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.config.access import AccessRule
from pico.config.listener import HeaderChanges, Headers, ListenerConfig, Redirect, RequestLimit
from pico.errors import ConfigError
from tests.unit.agent.agent_network import OK, SERVICE_PORT, AgentNetwork, request
from tests.unit.dialing.memory_node import NEW_NODE, OLD_NODE

ADDRESS = f"service:{SERVICE_PORT}"
APP = b"Origin: https://app.example.com"
PREFLIGHT = (APP, b"Access-Control-Request-Method: PUT")
PASSWORD = AccessRule(password="otter", path=("/inner/*",), origin="a.yaml:1")
EVERYONE = AccessRule(allow=("everyone",), origin="a.yaml:2")


class FilterCase(SynchronousTestCase):
    def make(self, *rules: AccessRule, node=NEW_NODE, **settings) -> None:
        self.net = AgentNetwork(ListenerConfig(endpoint_id="e", addr=ADDRESS, access=rules, **settings))
        self.net.start_node(node)
        self.service = self.net.service(answer=OK)
        self.net.start_agent()

    def ask(self, *lines: bytes, line: bytes = b"GET /") -> tuple[int, list[bytes]]:
        """Return status and header lines of the response."""
        head = self.net.fetch(request(line, *lines)).partition(b"\r\n\r\n")[0]
        status, *found = head.split(b"\r\n")
        return int(status.split(b" ")[1]), found


class LimitTests(FilterCase):
    def test_each_address_has_a_limit(self) -> None:
        self.make(limits=RequestLimit(requests="2/m"))
        ada, grace = b"x-pico-client: 192.0.2.1", b"x-pico-client: 192.0.2.2"
        self.assertEqual([self.ask(client)[0] for client in (ada, ada, ada, grace, ada)], [200, 200, 429, 200, 429])
        self.assertIn(b"Retry-After: 30", self.ask(ada)[1])
        self.net.clock.advance(30)
        self.assertEqual([self.ask(ada)[0] for _ in range(2)], [200, 429])

    def test_all_clients_can_share_a_limit_behind_any_node(self) -> None:
        self.make(limits=RequestLimit(requests="2/m", per="endpoint"), node=OLD_NODE)
        self.assertEqual([self.ask()[0] for _ in range(3)], [200, 200, 429])

    def test_limit_by_address_needs_a_node_that_tells_it(self) -> None:
        for rules in ((), (PASSWORD, EVERYONE)):
            self.make(*rules, limits=RequestLimit(requests="2/m"), node=OLD_NODE)
            (refusal,) = self.net.refused
            self.assertIn("does not tell which addresses clients have", refusal.reason)

    def test_refused_requests_count(self) -> None:
        self.make(AccessRule(deny=("everyone",)), limits=RequestLimit(requests="2/m", per="endpoint"))
        self.assertEqual([self.ask()[0] for _ in range(3)], [403, 403, 429])


class SharingTests(FilterCase):
    def test_preflight_needs_no_password_but_the_request_does(self) -> None:
        self.make(PASSWORD, EVERYONE, cors=(APP.decode().removeprefix("Origin: "),))
        self.assertEqual(self.ask(*PREFLIGHT, line=b"OPTIONS /inner/")[0], 204)
        self.assertEqual(self.ask(*PREFLIGHT[1:], b"Origin: https://evil.example", line=b"OPTIONS /inner/")[0], 401)
        self.assertEqual(self.ask(line=b"OPTIONS /inner/")[0], 401)
        self.assertEqual(self.service.peers, [])
        for target, status in ((b"GET /inner/", 401), (b"GET /", 200)):
            found, lines = self.ask(APP, line=target)
            self.assertEqual(found, status)
            self.assertIn(b"Access-Control-Allow-Origin: https://app.example.com", lines)


class ChangeTests(FilterCase):
    def test_headers_are_changed_both_ways(self) -> None:
        headers = Headers(
            request=HeaderChanges(set=("X-Env: staging",), remove=("Cookie",)),
            response=HeaderChanges(set=("Content-Language: en",)),
        )
        self.make(headers=headers, node=OLD_NODE)
        for _ in range(2):  # the second time, the lines come from a cache
            self.assertIn(b"Content-Language: en", self.ask(b"Cookie: a=b", b"x_env: live")[1])
            received = self.service.last.take().split(b"\r\n")
            self.assertEqual([line for line in received if b"ookie" in line or b"nv" in line], [b"X-Env: staging"])

    def test_only_those_who_may_enter_are_redirected(self) -> None:
        self.make(PASSWORD, EVERYONE, redirects=(Redirect(path="/*", to="https://new.example/*"),))
        self.assertEqual(self.ask(line=b"GET /inner/x")[0], 401)
        status, lines = self.ask(line=b"GET /x")
        self.assertEqual(status, 307)
        self.assertIn(b"Location: https://new.example/x", lines)

    def test_headers_of_a_login_in_front_pass_without_rules(self) -> None:
        self.make(limits=RequestLimit(requests="2/m"))
        self.ask(b"x-pico-client: 192.0.2.1", b"Remote-User: ada")
        self.assertIn(b"Remote-User: ada", self.service.last.take())

    def test_other_protocols_have_nothing_to_change(self) -> None:
        error = self.assertRaises(ConfigError, self.make, protocol="tcp", cors=("*",))
        self.assertIn("need HTTP, but this is a tcp endpoint", str(error))
