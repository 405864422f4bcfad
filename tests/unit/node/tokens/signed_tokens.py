"""Keys and tokens."""

from __future__ import annotations

import json
from base64 import urlsafe_b64encode
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from pico.node.tokens.keys import PublicKey

#: The time of all tests, in seconds since the epoch.
NOW = 1_800_000_000.0

SECRET = "0123456789abcdef" * 4
PRIVATE: dict[str, rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey] = {
    "RS": rsa.generate_private_key(65537, 2048),
    "ES256": ec.generate_private_key(ec.SECP256R1()),
    "ES384": ec.generate_private_key(ec.SECP384R1()),
    "ES512": ec.generate_private_key(ec.SECP521R1()),
    "EdDSA": ed25519.Ed25519PrivateKey.generate(),
}

#: Claims of a token for the endpoint "e".
CLAIMS = {"sub": "customer", "pico": {"endpoints": ["e"]}}


def pem_of(name: str) -> str:
    """The public half of a key in PRIVATE."""
    key: PublicKey = PRIVATE[name].public_key()
    return key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()


def jwk_of(name: str, **fields: object) -> dict[str, object]:
    """The public half of a key in PRIVATE, as an entry of a key set."""
    algorithm = jwt.get_algorithm_by_name("RS256" if name == "RS" else name)
    found = json.loads(algorithm.to_jwk(PRIVATE[name].public_key()))
    return {**{field: found[field] for field in ("kty", "crv", "x", "y", "n", "e") if field in found}, **fields}


def sign(claims: object = CLAIMS, algorithm: str = "HS256", key: Any = SECRET, **header: object) -> bytes:
    """Make a token, which need not be valid."""
    if isinstance(key, str) and key in PRIVATE:
        key = PRIVATE[key]
    signed: str = jwt.PyJWS().encode(json.dumps(claims).encode(), key, algorithm, header)
    return signed.encode()


def segment(text: bytes) -> bytes:
    return urlsafe_b64encode(text).rstrip(b"=")
