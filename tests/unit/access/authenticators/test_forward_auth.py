from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.access.authenticators.forward_auth import MAX_ANSWER, MAX_ASKED, TIMEOUT
from pico.config.access import AccessRule
from pico.config.listener import ListenerConfig
from tests.log_events import keep_log_events
from tests.unit.agent.agent_network import OK, SERVICE_PORT, AgentNetwork, request
from tests.unit.dialing.memory_node import NEW_NODE, OLD_NODE

AUTH_PORT = 9091
RULE = AccessRule(check=f"http://service:{AUTH_PORT}/api/authz?key=s3cret", origin="a.yaml:1")
CLIENT = b"x-pico-client: 203.0.113.9"

YES = b"HTTP/1.1 200 OK\r\nRemote-User: ada\r\nX-Auth-Request-Email: ada@example.com\r\nContent-Length: 0\r\n%b\r\n"
NO = (
    b"HTTP/1.1 302 Found\r\nLocation: https://auth.example.com/?rd=x\r\nSet-Cookie: a=b\r\nSet-Cookie: c=d\r\n"
    b"X-Internal: 1\r\nContent-Length: 5\r\n\r\nlogin"
)


class ForwardAuthTests(SynchronousTestCase):
    def make(self, answer: bytes, *earlier: AccessRule, node=NEW_NODE) -> None:
        """:param answer: of the service that decides; without one, it only receives."""
        self.log = keep_log_events(self)
        self.net = AgentNetwork(
            ListenerConfig(endpoint_id="e", addr=f"service:{SERVICE_PORT}", access=(*earlier, RULE))
        )
        self.net.start_node(node)
        self.service = self.net.service(answer=OK)
        self.auth = self.net.service(AUTH_PORT, answer)
        self.net.start_agent()

    def ask(self, *lines: bytes, line: bytes = b"GET /a?b=c", body: bytes = b"") -> tuple[int, list[bytes], bytes]:
        """Return status, header lines and body of the response."""
        client = self.net.request(request(line, CLIENT, *lines, body=body))
        head, _, content = client.received.partition(b"\r\n\r\n")
        status, *found = head.split(b"\r\n")
        return int(status.split(b" ")[1]) if head else 0, found, content

    def test_request_goes_on_with_the_user(self) -> None:
        self.make(YES % b"Set-Cookie: renewed=1\r\n")
        forged = (b"Remote-User: root", b"x_auth_request_email: root", b"X-Authentik-Groups: admins")
        status, lines, content = self.ask(*forged, b"Cookie: session=1", b"X-Forwarded-Proto: https")
        self.assertEqual((status, content), (200, b"ok"))
        self.assertIn(b"Set-Cookie: renewed=1", lines)
        self.assertIn(b"Cache-Control: private", lines)
        received = self.service.last.take()
        self.assertIn(b"Remote-User: ada\r\n", received)
        self.assertIn(b"X-Auth-Request-Email: ada@example.com\r\n", received)
        for name in (b"root", b"admins"):
            self.assertNotIn(name, received)

        asked = self.auth.last.take().lower()
        self.assertTrue(asked.startswith(b"get /api/authz?key=s3cret http/1.1\r\n"), asked)
        for line in (
            b"x-forwarded-method: get",
            b"x-forwarded-proto: https",
            b"x-forwarded-host: e.test",
            b"x-forwarded-uri: /a?b=c",
            b"x-forwarded-for: 203.0.113.9",
            b"cookie: session=1",
        ):
            self.assertIn(line + b"\r\n", asked)

    def test_cookies_of_a_client_are_not_used_for_others(self) -> None:
        self.make(YES % b"Set-Cookie: session=ada; Path=/\r\n")
        for lines in ([b"Cookie: login=ada"], [], [b"Cookie: login=grace"]):
            self.ask(*lines)
            asked = [line for line in self.auth.last.take().split(b"\r\n") if line.lower().startswith(b"cookie:")]
            self.assertEqual(asked, lines)

    def test_body_is_only_for_the_service(self) -> None:
        self.make(YES % b"")
        body = b"x" * 50_000
        self.assertEqual(self.ask(b"Content-Length: %d" % len(body), line=b"POST /", body=body)[0], 200)
        self.assertTrue(self.service.last.take().endswith(b"\r\n\r\n" + body))
        self.assertNotIn(b"xxx", self.auth.last.take())

    def test_other_answers_go_to_the_client(self) -> None:
        self.make(NO)
        status, lines, content = self.ask()
        self.assertEqual((status, content), (302, b"login"))
        for line in (b"Location: https://auth.example.com/?rd=x", b"Set-Cookie: a=b", b"Set-Cookie: c=d"):
            self.assertIn(line, lines)
        self.assertNotIn(b"X-Internal: 1", lines)
        self.assertEqual(self.service.peers, [])

    def test_nothing_gets_in_without_an_answer(self) -> None:
        endless = b"HTTP/1.1 200 OK\r\nRemote-User: ada\r\n\r\n" + b"x" * (MAX_ANSWER + 1)
        for answer, reason in (
            (b"nonsense\r\n\r\n", "check: "),
            (endless, f"larger than {MAX_ANSWER} bytes"),
            (b"", f"no answer in {TIMEOUT:g} s"),
        ):
            self.make(answer)
            client = self.net.request(request(b"GET /", CLIENT))
            self.net.advance(TIMEOUT)
            self.assertTrue(client.received.startswith(b"HTTP/1.1 503 "), client.received)
            self.assertEqual(self.service.peers, [])
            (warning,) = [line for line in self.log.messages("access") if "warn" in line]
            self.assertIn(reason, warning)
            self.assertNotIn("s3cret", warning)

    def test_slow_service_holds_up_only_those_who_need_it(self) -> None:
        self.make(YES % b"", AccessRule(check="http://service:9092/", path=("/slow",)))
        self.net.service(9092, b"")
        slow = [self.net.request(request(b"GET /slow", CLIENT)) for _ in range(MAX_ASKED + 1)]
        self.assertEqual((self.ask()[0], {client.received for client in slow}), (200, {b""}))

    def test_node_must_tell_who_the_client_is(self) -> None:
        self.make(YES % b"", node=OLD_NODE)
        (refusal,) = self.net.refused
        self.assertIn("does not tell which addresses clients have", refusal.reason)
