"""Listing and revoking tokens through the admin port, in a cluster whose clocks may be wrong."""

from __future__ import annotations

import json

from pico.config.auth import ClientAuth
from pico.config.proxy import Proxy
from pico.config.server import Admin
from tests.unit.node.server.clusters import ClusterTestCase
from tests.unit.node.server.network import ADMIN, Service, request_bytes
from tests.unit.node.tokens.signed_tokens import NOW, SECRET, sign


def token(subject="bob", issued=NOW, tenant="", **claims):
    grant = {"endpoints": ["*"], **({"tenant": tenant} if tenant else {})}
    return sign({"sub": subject, "iat": int(issued), "exp": NOW + 10**6, "pico": grant, **claims}).decode()


class RevokeTests(ClusterTestCase):
    def start(self, **offsets):
        """Start nodes whose clocks are ahead by these seconds, and an agent."""
        proxy, admin = Proxy(auth=ClientAuth(hmac_secret_key=SECRET)), Admin(allow_control_from=("0.0.0.0/0",))
        for name, offset in offsets.items():
            join = ["a"] if name != "a" else []
            self.net.start(name, *join, proxy=proxy, admin=admin, epoch=NOW + offset, state_dir=self.mktemp())
        self.net.advance(2)
        self.service = Service()
        self.net.agent(self.service, node="a")
        self.net.advance(1)

    def status(self, text, node="a"):
        return self.net.get("/", f"Authorization: Bearer {text}", node=node).status

    def revoke(self, query="subject=bob", node="a", body=b""):
        client = self.net.request(request_bytes("POST", f"/tokens/revoke?{query}", body=body), ADMIN, node=node)
        self.net.advance(7)
        return json.loads(client.body)

    def test_token_from_an_issuer_whose_clock_is_ahead_is_revoked_at_a_node_that_has_not_seen_it(self):
        self.start(a=0, b=0)
        early = token(issued=NOW + 25)
        self.assertEqual(self.status(early), 200)
        self.assertEqual(self.revoke(node="b")["matched_tokens"], 1)
        self.assertEqual(self.status(early), 401)

    def test_node_whose_clock_is_wrong_revokes_by_the_time_of_the_others(self):
        for offset in (-3000, 3000):
            self.setUp()
            self.start(a=0, b=0, c=offset)
            result = self.revoke(node="c")
            self.assertEqual(result["wrong_clocks"], [{"node": "c", "ahead_seconds": offset}])
            self.assertEqual((result["confirmed"], result["time_is_certain"]), (["a", "b", "c"], True))
            self.assertEqual([self.status(token(issued=NOW + each)) for each in (0, 10)], [401, 200])

    def test_two_nodes_that_disagree_say_so(self):
        self.start(a=0, b=3000)
        self.assertFalse(self.revoke(node="b")["time_is_certain"])
        self.assertEqual([self.status(token(issued=NOW + each)) for each in (0, 10)], [401, 200])

    def test_result_counts_the_connections_that_other_nodes_have_closed(self):
        self.start(a=0, b=0)
        self.service.response = b"HTTP/1.1 101 OK\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n"
        client = self.net.get(
            "/", f"Authorization: Bearer {token()}", "Upgrade: websocket", "Connection: Upgrade", node="a"
        )
        self.assertEqual(client.status, 101)
        self.assertEqual(self.revoke(node="b")["closed_connections"], 1)
        (listed,) = self.net.status("/status/tokens", node="a")["tokens"]
        self.assertEqual((listed["status"], listed["connections"]), ("revoked", 0))

    def test_result_names_the_subject_that_was_probably_meant(self):
        self.start(a=0, b=0)
        self.status(token(tenant="acme", jti="7f3a"))
        for query in ("subject=bob", "subject=7f3a"):
            result = self.revoke(query, node="b")
            self.assertEqual((result["matched_tokens"], result["similar"]), (0, [{"tenant": "acme", "subject": "bob"}]))

    def test_node_that_does_not_respond_does_not_hold_up_the_revocation(self):
        self.start(a=0, b=0)
        self.net.kill("b")
        result = self.revoke()
        self.assertEqual((result["confirmed"], [each["node"] for each in result["unconfirmed"]]), (["a"], ["b"]))

    def test_request_that_is_not_understood_revokes_nothing(self):
        self.start(a=0)
        for query, body, detail in (
            ("subject=%ff", b"", "must be percent-encoded UTF-8"),
            ("", b'{"subject": "bob"}', "name the subject in the query string"),
            ("subject=bob&time=soon", b"", "time must be a number"),
        ):
            self.assertIn(detail, self.revoke(query, body=body)["detail"])
        self.assertEqual(self.net.status("/status/tokens", node="a")["revocations"], [])
