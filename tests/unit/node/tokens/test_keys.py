"""Tests for :mod:`pico.node.tokens.keys`."""

from __future__ import annotations

import json

from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from twisted.trial.unittest import SynchronousTestCase

from pico.node.tokens.keys import MAX_KEYS, Key, parse_key_set, public_key, public_keys, secret_key
from tests.unit.node.tokens.signed_tokens import SECRET, jwk_of, pem_of


def key_set(*entries: object) -> bytes:
    return json.dumps({"keys": entries}).encode()


class KeyTests(SynchronousTestCase):
    def test_key_is_limited_to_its_own_algorithms(self) -> None:
        self.assertEqual(secret_key(SECRET).algorithms, ("HS256", "HS384", "HS512"))
        for name, algorithms in [
            ("RS", ("RS256", "RS384", "RS512")),
            ("ES256", ("ES256",)),
            ("ES384", ("ES384",)),
            ("ES512", ("ES512",)),
            ("EdDSA", ("EdDSA", "Ed25519")),
        ]:
            self.assertEqual(public_key(pem_of(name)).algorithms, algorithms)

    def test_unusable_keys_are_refused_with_the_reason(self) -> None:
        def pem(key: rsa.RSAPublicKey | ec.EllipticCurvePublicKey) -> str:
            return key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()

        for text, reason in [
            ("", "not a public key"),
            ("/etc/pico/key.pem", "not a public key"),
            (pem(rsa.generate_private_key(65537, 1024).public_key()), "1024 bits is too short"),
            (pem(ec.generate_private_key(ec.SECP256K1()).public_key()), "not supported"),
        ]:
            with self.assertRaisesRegex(ValueError, reason):
                public_key(text)
        with self.assertRaisesRegex(ValueError, "set it as rsa_public_key"):
            secret_key(pem_of("RS"))

    def test_text_may_hold_several_keys(self) -> None:
        text = pem_of("ES256") + "\n" + pem_of("EdDSA")
        self.assertEqual([key.algorithms for key in public_keys(text)], [("ES256",), ("EdDSA", "Ed25519")])
        with self.assertRaisesRegex(ValueError, "not a public key"):
            public_keys(text + "-----BEGIN nothing")
        with self.assertRaisesRegex(ValueError, "20 keys are too many; must be at most 4"):
            public_keys(text * 10)

    def test_secret_need_not_be_text(self) -> None:
        self.assertEqual(secret_key("\udcff" * 32).material, b"\xff" * 32)

    def test_secret_is_not_shown(self) -> None:
        self.assertNotIn(SECRET, repr(secret_key(SECRET)))


class KeySetTests(SynchronousTestCase):
    def ids(self, *entries: object) -> list[tuple[str, str]]:
        return [(key.id, "/".join(key.algorithms)) for key in parse_key_set(key_set(*entries))]

    def test_keys_for_signatures_are_read(self) -> None:
        found = self.ids(
            jwk_of("RS", kid="1"),
            jwk_of("RS", kid="2", alg="RS512", use="sig"),
            jwk_of("ES384", kid="3", alg="ES384"),
            jwk_of("EdDSA", kid="4"),
        )
        self.assertEqual(found, [("1", "RS256/RS384/RS512"), ("2", "RS512"), ("3", "ES384"), ("4", "EdDSA/Ed25519")])
        self.assertEqual(self.ids(jwk_of("ES256")), [("", "ES256")])
        for name in ("EdDSA", "Ed25519"):
            self.assertEqual(self.ids(jwk_of("EdDSA", alg=name)), [("", "EdDSA/Ed25519")])

    def test_null_is_the_same_as_a_missing_member(self) -> None:
        missing = dict.fromkeys(("kid", "use", "alg", "key_ops", "x5c"))
        self.assertEqual(self.ids(jwk_of("ES256", **missing)), [("", "ES256")])

    def test_other_keys_are_left_out(self) -> None:
        others = [
            {"kty": "oct", "k": "c2VjcmV0", "kid": "2", "alg": "HS256"},
            jwk_of("RS", kid="3", use="enc"),
            jwk_of("RS", kid="4", alg="PS256"),
            jwk_of("RS", kid="5", alg="HS256"),
            jwk_of("RS", kid="6", alg=["RS256"]),
            jwk_of("RS", kid=7),
            jwk_of("ES256", kid="8", crv="P-999"),
            {"kty": "RSA", "kid": "9", "n": "", "e": 5},
            {"kty": "RSA", "kid": "10"},
            {},
            jwk_of("RS"),  # a token could not choose it
        ]
        self.assertEqual(self.ids(*others, jwk_of("RS", kid="1")), [("1", "RS256/RS384/RS512")])
        with self.assertRaisesRegex(ValueError, "no usable key"):
            self.ids(*others[:-1])

    def test_malformed_sets_are_refused(self) -> None:
        entries = [jwk_of("ES256", kid=str(number)) for number in range(MAX_KEYS + 1)]
        self.assertEqual(len(self.ids(*entries[1:])), MAX_KEYS)
        for text in (b"", b"\xff", b"[]", b'{"keys": {}}', b'{"keys": [1]}', b'{"keys":' * 2000, key_set(*entries)):
            with self.assertRaises(ValueError):
                parse_key_set(text)

    def test_result_is_a_list_of_keys(self) -> None:
        (key,) = parse_key_set(key_set(jwk_of("ES256")))
        self.assertIsInstance(key, Key)
