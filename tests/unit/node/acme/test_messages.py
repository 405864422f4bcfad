"""Tests for :mod:`pico.node.acme.messages`."""

from __future__ import annotations

import json
from hashlib import sha256
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePublicKey
from jwt import PyJWK
from jwt.api_jws import PyJWS
from jwt.utils import base64url_decode, base64url_encode
from twisted.trial.unittest import SynchronousTestCase

from pico.node.acme.messages import authorize, bind_account, derive_account_key, hashed_account, make_key, sign

URL = "https://ca.example/new-order"


def verify(body: dict[str, str], key: EllipticCurvePublicKey | bytes, algorithm: str) -> tuple[dict[str, Any], bytes]:
    """Return the protected headers and the payload of a signed message."""
    compact = ".".join(body[name] for name in ("protected", "payload", "signature"))
    decoded = PyJWS().decode_complete(compact, key, [algorithm])
    return decoded["header"], decoded["payload"]


class SignedRequestTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.key = make_key()

    def test_account_is_named_by_its_key_until_it_has_a_url(self) -> None:
        header, payload = verify(json.loads(sign(self.key, URL, "n", {"a": 1})), self.key.public_key(), "ES256")
        public = header.pop("jwk")
        self.assertEqual(header, {"alg": "ES256", "nonce": "n", "url": URL})
        self.assertEqual(PyJWK(public).key, self.key.public_key())
        self.assertEqual(payload, b'{"a":1}')
        header, payload = verify(json.loads(sign(self.key, URL, "n", None, "account")), self.key.public_key(), "ES256")
        self.assertEqual(header, {"alg": "ES256", "nonce": "n", "url": URL, "kid": "account"})
        self.assertEqual(payload, b"")

    def test_external_account_is_bound_to_the_key(self) -> None:
        secret = bytes(range(32))
        for text in (base64url_encode(secret).decode(), base64url_encode(secret).decode() + "=\n"):
            header, payload = verify(bind_account(self.key, URL, "me", text), secret, "HS256")
            self.assertEqual(header, {"alg": "HS256", "kid": "me", "url": URL})
            self.assertEqual(PyJWK(json.loads(payload)).key, self.key.public_key())
        for text in ("", "=", "x"):
            with self.assertRaisesRegex(ValueError, "acme.eab_key is not base64url"):
                bind_account(self.key, URL, "me", text)

    def test_key_authorization_has_the_thumbprint_of_the_key(self) -> None:
        token, _, thumbprint = authorize(self.key, "token").partition(".")
        numbers = self.key.public_key().public_numbers()
        x, y = (base64url_encode(number.to_bytes(32, "big")).decode() for number in (numbers.x, numbers.y))
        text = f'{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}'
        self.assertEqual((token, base64url_decode(thumbprint)), ("token", sha256(text.encode()).digest()))

    def test_derived_key_depends_on_secret_and_authority(self) -> None:
        keys = [derive_account_key(*each) for each in ((b"a", "x"), (b"a", "x"), (b"b", "x"), (b"a", "y"))]
        numbers = [key.private_numbers().private_value for key in keys]
        self.assertEqual(numbers[0], numbers[1])
        self.assertEqual(len(set(numbers)), 3)


class RecordTests(SynchronousTestCase):
    def test_hashed_account_is_that_of_the_example_in_the_draft(self) -> None:
        key, url = "NzbLsXh8uDCcd-6MNwXF4W_7noWXFZAfHkxZsRGC9Xs", "https://ca.example/acct/123"
        self.assertEqual(
            hashed_account("https://ca.example/account-hash/", "example.com", key, url),
            "https://ca.example/account-hash/sha-256/5SQm7n6tPh2-PlLbCKGnViTXX5z19SCN4cPGQHSk-kw",
        )
