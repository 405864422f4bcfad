"""Tests for :mod:`pico.node.tokens.verifier`."""

from __future__ import annotations

import json
from collections.abc import Sequence

from cryptography.hazmat.primitives.asymmetric.ec import SECP256R1, generate_private_key
from jwt.algorithms import ECAlgorithm
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from pico.errors import RequestError
from pico.node.interfaces import Identity, IVerifier
from pico.node.tokens import verifier as module
from pico.node.tokens.key_set import FixedKeys, KeySource
from pico.node.tokens.keys import Key, parse_key_set, secret_key
from pico.node.tokens.verifier import TokenVerifier
from pico.node.tokens.verify import Right, TokenPolicy
from tests.unit.node.tokens.signed_tokens import CLAIMS, NOW, SECRET, jwk_of, sign


class Issuer(KeySource):
    """Keys that a test replaces.

    :ivar reading: whether a refresh takes time.
    :ivar next: the result of one that does not.
    """

    def __init__(self, keys: Sequence[Key]) -> None:
        self.keys = keys
        self.due = 100.0
        self.refreshed = 0
        self.reading = False
        self.next: Sequence[Key] | None = None

    def refresh(self) -> bool:
        self.refreshed += 1
        if self.next is not None:
            self.keys = self.next
        return self.reading

    def when_loaded(self) -> Deferred[None]:
        return succeed(None)


def keys_of(*ids: str) -> list[Key]:
    return parse_key_set(json.dumps({"keys": [jwk_of("ES256", kid=kid) for kid in ids]}).encode())


class TokenVerifierTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        #: Seconds for which the machine was suspended.
        self.suspended = 0.0
        self.use(FixedKeys([secret_key(SECRET)]))

    def use(self, source: KeySource, right: Right = Right.SERVE) -> None:
        self.verifier = TokenVerifier(
            source,
            TokenPolicy(),
            right,
            clock=self.clock,
            time_of_day=lambda: NOW + self.clock.seconds() + self.suspended,
        )

    def verify(self, token: bytes = b"", **headers: bytes) -> Identity:
        """Verify a token in Authorization, or other headers, with underscores in their names."""
        found = {name.replace("_", "-").encode(): value for name, value in headers.items()}
        if token:
            found[b"authorization"] = b"Bearer " + token
        return self.verifier.verify(lambda name: found.get(name, b""))

    def refusal(self, token: bytes = b"", **headers: bytes) -> RequestError:
        refused: RequestError = self.assertRaises(RequestError, self.verify, token, **headers)
        return refused

    def test_verifier_provides_the_interface(self) -> None:
        verifyObject(IVerifier, self.verifier)

    def test_token_identifies_the_sender(self) -> None:
        identity = self.verify(sign({"pico": {"tenant": "t", "endpoints": ["e"]}, "exp": NOW + 60}))
        self.assertEqual((identity.tenant, identity.expires), ("t", 60))
        self.assertEqual((identity.may_use("e"), identity.may_use("f")), (True, False))

    def test_own_headers_take_precedence(self) -> None:
        good, bad = b"Bearer " + sign(), b"Basic dXNlcjpwYXNz"
        self.verify(x_pico_authorization=good, authorization=bad)
        self.verify(x_piko_authorization=good, authorization=bad)
        self.verify(authorization=good.replace(b"Bearer", b"bearer "))
        self.assertEqual(self.refusal(x_piko_authorization=bad, authorization=good).reason, "unsupported auth type")

    def test_missing_token_is_explained(self) -> None:
        for headers, reason in [
            ({}, "missing authorization"),
            ({"authorization": b"token"}, "invalid authorization"),
            ({"authorization": b"Basic abc"}, "unsupported auth type"),
            ({"authorization": b"Bearer "}, "invalid token"),
            ({"authorization": b"Bearer a.b.c"}, "invalid token"),
        ]:
            refused = self.refusal(**headers)
            self.assertEqual((refused.code, refused.reason), (401, reason))
            self.assertTrue(refused.detail)

    def test_token_needs_the_right_of_the_port(self) -> None:
        connects = sign({"pico": {"rights": ["connect"]}})
        self.assertIn("does not contain 'serve'", self.refusal(connects).detail)
        self.use(FixedKeys([secret_key(SECRET)]), Right.CONNECT)
        self.verify(connects)
        self.use(FixedKeys([secret_key(SECRET)]), Right.OPERATE)
        self.assertIn("'operate'", self.refusal(sign()).detail)

    def test_tenant_header_must_match_the_token(self) -> None:
        ours, default = sign({"pico": {"tenant": "ours"}}), sign()
        self.verify(ours, x_piko_tenant_id=b"ours")
        for token, tenant in ((ours, b"theirs"), (default, b"ours"), (ours, b"\xff")):
            self.assertEqual(self.refusal(token, x_piko_tenant_id=tenant).reason, "unknown tenant")

    def test_token_is_verified_once_until_it_expires(self) -> None:
        token = sign({"exp": NOW + 60})
        identity = self.verify(token)
        self.assertIs(self.verify(token), identity)
        self.clock.advance(59.9)
        self.assertIs(self.verify(token), identity)
        self.clock.advance(0.1)
        self.assertEqual(self.refusal(token).reason, "expired token")

    def test_remembered_token_expires_while_the_machine_is_suspended(self) -> None:
        token, unlimited = sign({"exp": NOW + 60}), sign()
        self.verify(token)
        identity = self.verify(unlimited)
        self.suspended = 60.0
        self.assertEqual(self.refusal(token).reason, "expired token")
        self.assertIs(self.verify(unlimited), identity)

    def test_only_the_newest_tokens_are_remembered(self) -> None:
        tokens = [sign({"jti": str(number)}) for number in range(module.MAX_REMEMBERED + 1)]
        first, second, *_, last = map(self.verify, tokens)
        self.assertIs(self.verify(tokens[-1]), last)
        self.assertIs(self.verify(tokens[1]), second)
        self.assertIsNot(self.verify(tokens[0]), first)

    def test_keys_are_refreshed_when_due(self) -> None:
        issuer = Issuer(keys_of("a"))
        self.use(issuer)
        token = sign(CLAIMS, "ES256", "ES256", kid="a")
        self.verify(token)
        self.clock.advance(99)
        self.verify(token)
        self.assertEqual(issuer.refreshed, 0)
        self.clock.advance(1)
        self.verify(token)
        self.assertEqual(issuer.refreshed, 1)

    def test_token_of_a_withdrawn_key_is_refused(self) -> None:
        issuer = Issuer(keys_of("a"))
        self.use(issuer)
        token = sign(CLAIMS, "ES256", "ES256", kid="a")
        self.verify(token)
        issuer.keys = keys_of("b")
        self.assertIn("no key has the kid 'a'", self.refusal(token).detail)

    def test_unknown_key_makes_the_sender_try_again_while_keys_are_read(self) -> None:
        issuer = Issuer(keys_of("a"))
        self.use(issuer)
        token = sign(CLAIMS, "ES256", "ES256", kid="b")
        issuer.reading = True
        self.assertEqual(self.refusal(token).code, 503)
        issuer.reading = False
        self.assertEqual(self.refusal(token).code, 401)
        issuer.next = keys_of("a", "b")
        self.verify(token)

    def test_new_key_is_looked_up_even_if_keys_and_tokens_have_no_id(self) -> None:
        new = generate_private_key(SECP256R1())
        jwk = json.loads(ECAlgorithm.to_jwk(new.public_key()))
        for old in ("ES256", "RS"):
            issuer = Issuer(parse_key_set(json.dumps({"keys": [jwk_of(old)]}).encode()))
            self.use(issuer)
            token = sign(CLAIMS, "ES256", new)
            self.assertEqual(self.refusal(token).code, 401)
            issuer.next = parse_key_set(json.dumps({"keys": [jwk]}).encode())
            self.verify(token)

    def test_sender_tries_again_until_there_are_keys(self) -> None:
        issuer = Issuer([])
        self.use(issuer)
        self.assertEqual(self.refusal(sign(CLAIMS, "ES256", "ES256")).code, 503)
        self.assertEqual(self.refusal(b"nonsense").code, 401)
        issuer.keys = keys_of("a")
        self.verify(sign(CLAIMS, "ES256", "ES256"))
