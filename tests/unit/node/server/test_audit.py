"""What the log of a node that requires tokens on all ports says about them."""

from __future__ import annotations

from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.events import AgentLost
from pico.config.auth import AdminAuth, ClientAuth, TunnelAuth
from pico.config.proxy import Proxy
from pico.config.server import Admin, ServerConfig, Upstream
from pico.config.tenants import Tenant
from pico.node.server.node import make_server
from tests.log_events import keep_log_events
from tests.unit.node.server.network import ADMIN, PROXY, UPSTREAM, Network, Service
from tests.unit.node.tokens.signed_tokens import NOW, SECRET, sign

OWNER = {"sub": "customer1", "jti": "7f3a"}

#: Claims of refused tokens, the right that they lack, and the reason.
EXPIRED = ({"exp": NOW - 8}, "expired token")
REVOKED = ({"jti": "bad"}, "invalid token")
NO_RIGHT = ({"pico": {"endpoints": ["*"], "rights": []}}, "not permitted")
NO_ENDPOINT = ({"pico": {"endpoints": ["other"]}}, "endpoint not permitted")
TENANT = ({"pico": {"endpoints": ["*"], "tenant": "acme", "rights": ["operate"]}}, "not permitted")
OTHER_TENANT = ({"pico": {"endpoints": ["*"], "tenant": "umbrella"}}, "unknown tenant")


class AuditTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.net = Network()
        host = self.net.host("node")
        self.config = ServerConfig(
            upstream=Upstream(auth=TunnelAuth(hmac_secret_key=SECRET)),
            proxy=Proxy(domains=("*.example",), auth=ClientAuth(hmac_secret_key=SECRET)),
            admin=Admin(auth=AdminAuth(hmac_secret_key=SECRET)),
            tenants=(Tenant(id="acme", domains=("*.acme.example",)),),
            revoked_tokens=("bad",),
            protected_mode=False,
        )
        self.node = make_server(self.config, host, clock=host, wall_time=lambda: NOW + host.seconds())
        self.node.privilegedStartService()
        self.node.startService()
        self.net.pump()
        self.log = keep_log_events(self)

    def refuse(self, port: int, token: bytes, host: str = "api.example") -> tuple[object, ...]:
        """Send a request that is refused, and return its reason, endpoint, subject and token in the log."""
        line = {PROXY: "GET /", UPSTREAM: "GET /piko/v1/upstream/api", ADMIN: "POST /drain"}[port]
        head = [f"{line} HTTP/1.1", f"Host: {host}", f"Authorization: Bearer {token.decode()}", "", ""]
        self.net.request("\r\n".join(head).encode(), port)
        event = [each for each in self.log.events if each.get("event") == "refused"][-1]
        return tuple(event.get(name) for name in ("reason", "endpoint", "subject", "token_id"))

    def test_refusal_names_endpoint_subject_and_token_if_the_signature_is_good(self) -> None:
        for port, host, cases in [
            (UPSTREAM, "node", (EXPIRED, REVOKED, NO_RIGHT, NO_ENDPOINT)),
            (PROXY, "api.example", (EXPIRED, REVOKED, NO_RIGHT, NO_ENDPOINT)),
            (PROXY, "api.acme.example", (EXPIRED, REVOKED, OTHER_TENANT)),
            (ADMIN, "node", (EXPIRED, REVOKED, NO_RIGHT, TENANT)),
        ]:
            for claims, reason in cases:
                owner = {**OWNER, **claims}
                expected = (reason, None if port == ADMIN else "api", "customer1", owner["jti"])
                self.assertEqual(self.refuse(port, sign(owner), host), expected, (port, host))

    def test_refusal_names_no_subject_if_the_signature_is_bad(self) -> None:
        for port in (UPSTREAM, PROXY, ADMIN):
            found = self.refuse(port, sign(OWNER, key="x" * 32))
            self.assertEqual((found[0], found[2:]), ("invalid token", (None, None)))

    def test_node_and_agent_say_that_a_tunnel_was_closed_because_of_its_token(self) -> None:
        token = sign({**OWNER, "exp": NOW + 10, "pico": {"endpoints": ["*"]}}).decode()
        self.net.agent(Service(), "api", token=token)
        self.net.advance(5)
        self.node.reloader.apply(replace(self.config, revoked_tokens=("7f3a",)))
        self.assert_closed(
            "its token is no longer accepted", ": invalid token: its jti or sub is revoked; get a new token"
        )
        self.node.reloader.apply(self.config)

        self.net.agent(Service(), "api", token=token)
        self.net.advance(6)
        self.assert_closed("its token has expired")

    def assert_closed(self, reason: str, detail: str = "") -> None:
        """Check what the agent and the node say about the last tunnel."""
        self.net.pump()
        lost = [event.reason for event in self.net.events if isinstance(event, AgentLost)]
        self.assertIn(reason, lost)
        closed = [line for line in self.log.messages("upstream") if "tunnel closed: api from " in line]
        self.assertTrue(closed[-1].endswith(f": {reason}{detail}"), closed)
        start, end = (
            [each for each in self.log.events if each.get("event") == name][-1]
            for name in ("connected", "disconnected")
        )
        for field in ("endpoint", "tunnel", "subject", "token_id"):
            self.assertEqual(end[field], start[field])
