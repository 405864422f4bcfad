"""A token of staff that version 0.4.0 has issued still works, so that an upgrade signs no one out."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.config.cluster import Cluster
from pico.config.login import Login, StaffRule
from pico.config.server import ServerConfig
from pico.node.facts import Facts
from pico.node.server.access import VisitorSecrets
from pico.node.staff.tokens import StaffTokens
from pico.node.tokens.revocations import Revocations
from pico.node.tokens.seen import SeenTokens

ISSUED = 1_798_500_000
TOKEN = (
    "eyJhbGciOiJIUzI1NiIsImtpZCI6InBpY28tc3RhZmYiLCJ0eXAiOiJKV1QifQ.eyJzdWIiOiJhZGFAZXhhbXBsZS5jb20iLCJqdGkiOiJ0MSI"
    "sImlhdCI6MTc5ODUwMDAwMCwiZXhwIjoxNzk4NTQzMjAwLCJhY2NvdW50IjoiMSIsImdyb3VwcyI6WyJzdXBwb3J0Il0sInBpY28iOnsidGVuY"
    "W50IjpbXX19.60z3h_XKYUY2mzcEWPDqy7u-hvFgL1nkXJXx5oTg_RY"
)


def make_tokens():
    rule = StaffRule(allow=("group:support",), tenants="all", endpoints=("db",), rights=("connect",))
    secrets = VisitorSecrets("").find(ServerConfig(cluster=Cluster(secret_keys=("0123456789abcdef" * 4,))))
    login, state = Login(issuer="https://id.example.com", staff=(rule,)), (Facts(float), Revocations(), SeenTokens())
    named = dict(zip(("facts", "revocations", "seen"), state, strict=True))
    return StaffTokens(login, "example.com", secrets, (), **named, now=float, time_of_day=lambda: ISSUED + 60)


class StaffTokenTests(SynchronousTestCase):
    def test_token_names_its_person_and_matches_the_rule(self):
        identity = make_tokens().verify(f"Bearer {TOKEN}".encode()).client
        self.assertEqual(identity.subject, "ada@example.com")
        self.assertEqual([grant.covers("acme", ["db"]) for grant in identity.grants], [True])
