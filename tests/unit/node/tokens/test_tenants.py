"""Tests for :mod:`pico.node.tokens.verifier`."""

from __future__ import annotations

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from pico.base.names import TenantId
from pico.errors import RequestError
from pico.node.interfaces import Identity, IVerifier
from pico.node.tokens.key_set import FixedKeys, KeySource
from pico.node.tokens.keys import secret_key
from pico.node.tokens.verifier import TenantVerifier, TokenVerifier
from pico.node.tokens.verify import Right, TokenPolicy
from tests.unit.node.tokens.signed_tokens import NOW, SECRET, sign

OURS, THEIRS, NODE = "ours" * 10, "theirs" * 10, SECRET


class NoKeysYet(FixedKeys):
    """The source of an issuer that has not answered yet."""

    def __init__(self) -> None:
        super().__init__([])

    def refresh(self) -> bool:
        return True


def verifier(secret: str, tenant: str | None, source: KeySource | None = None) -> TokenVerifier:
    policy = TokenPolicy(tenant=TenantId(tenant) if tenant is not None else None)
    source = source or FixedKeys([secret_key(secret)])
    return TokenVerifier(source, policy, Right.SERVE, clock=Clock(), time_of_day=lambda: NOW)


class TenantVerifierTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.tenants = {TenantId("ours"): verifier(OURS, "ours"), TenantId("theirs"): verifier(THEIRS, "theirs")}
        self.verifier = TenantVerifier(self.tenants, None, Right.SERVE)

    def verify(self, tenant: str, token: bytes = b"", name: bytes = b"x-piko-tenant-id") -> Identity:
        headers = {name: tenant.encode(), b"authorization": b"Bearer " + token if token else b""}
        return self.verifier.verify(lambda name: headers.get(name, b""))

    def refusal(self, tenant: str, token: bytes = b"") -> str:
        refused: RequestError = self.assertRaises(RequestError, self.verify, tenant, token)
        self.assertEqual(refused.code, 401)
        return refused.reason

    def test_verifier_provides_the_interface(self) -> None:
        verifyObject(IVerifier, self.verifier)

    def test_tokens_are_verified_by_the_keys_of_the_tenant_that_the_request_names(self) -> None:
        for name in (b"x-piko-tenant-id", b"x-pico-tenant-id"):
            self.assertEqual(self.verify("ours", sign(key=OURS), name).tenant, "ours")
        self.assertEqual(self.verify("theirs", sign(key=THEIRS)).tenant, "theirs")

    def test_other_requests_are_refused_with_the_errors_of_piko(self) -> None:
        for tenant, token, reason in [
            ("", b"", "missing authorization"),
            ("", sign(key=OURS), "unknown tenant"),
            ("others", sign(key=OURS), "unknown tenant"),
            ("ours", b"", "missing authorization"),
            ("ours", sign(key=THEIRS), "invalid token"),
            ("ours", sign({"exp": NOW - 1}, key=OURS), "expired token"),
        ]:
            self.assertEqual(self.refusal(tenant, token), reason, (tenant, token))

    def test_key_of_a_tenant_cannot_sign_for_another_one(self) -> None:
        self.assertEqual(self.refusal("ours", sign({"pico": {"tenant": "theirs"}}, key=OURS)), "unknown tenant")
        self.assertEqual(self.verify("ours", sign({"pico": {"tenant": "ours"}}, key=OURS)).tenant, "ours")

    def test_keys_of_the_port_verify_all_other_tokens(self) -> None:
        self.verifier = TenantVerifier(self.tenants, verifier(NODE, None), Right.SERVE)
        self.assertEqual(self.verify("", sign(key=NODE)).tenant, "")
        self.assertEqual(self.verify("", sign({"pico": {"tenant": "ours"}}, key=NODE)).tenant, "ours")
        self.assertEqual(self.verify("others", sign({"pico": {"tenant": "others"}}, key=NODE)).tenant, "others")
        for _ in range(2):
            self.assertEqual(self.verify("ours", sign({"pico": {"tenant": "ours"}}, key=NODE)).tenant, "ours")
            self.assertEqual(self.refusal("theirs", sign({"pico": {"tenant": "ours"}}, key=NODE)), "unknown tenant")
        expired = sign({"pico": {"tenant": "ours"}, "exp": NOW - 1}, key=NODE)
        self.assertEqual(self.refusal("ours", expired), "expired token")
        self.assertEqual(self.refusal("others", sign(key=NODE)), "unknown tenant")
        self.assertEqual(self.refusal("", sign(key=OURS)), "invalid token")

    def test_sender_tries_again_while_the_keys_of_the_port_are_not_loaded(self) -> None:
        self.verifier = TenantVerifier(self.tenants, verifier(NODE, None, NoKeysYet()), Right.SERVE)
        for tenant, token, code in [
            ("ours", sign({"pico": {"tenant": "ours"}}, key=NODE), 503),
            ("ours", sign({"exp": NOW - 1}, key=OURS), 401),
        ]:
            refused: RequestError = self.assertRaises(RequestError, self.verify, tenant, token)
            self.assertEqual(refused.code, code)

    def test_refusal_says_whether_the_tenant_was_missing_or_wrong(self) -> None:
        self.verifier = TenantVerifier(self.tenants, verifier(NODE, None), Right.SERVE)
        for tenant, advice in (("", "name the tenant: --connect.tenant-id"), ("theirs", "use a token of this tenant")):
            refused = self.assertRaises(RequestError, self.verify, tenant, sign(key=OURS))
            self.assertIn(advice, refused.detail)
