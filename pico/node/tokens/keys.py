"""Keys that sign and verify tokens: HMAC secrets, keys as PEM text, and JSON Web Key Sets (RFC 7517).

Each key has its own algorithms, so a public key is never used as an HMAC secret, whatever a token's header says.
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping, Sequence

import attrs
import jwt
import msgspec
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePublicKey
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_pem_private_key,
    load_pem_public_key,
)
from jwt import PyJWK
from jwt.exceptions import PyJWTError

from pico.config.text import encode_secret

PublicKey = RSAPublicKey | EllipticCurvePublicKey | Ed25519PublicKey

HMAC_ALGORITHMS = ("HS256", "HS384", "HS512")
RSA_ALGORITHMS = ("RS256", "RS384", "RS512")
#: Both names mean the same for an Ed25519 key (RFC 9864).
ED25519_ALGORITHMS = ("EdDSA", "Ed25519")
_CURVES = {"secp256r1": "ES256", "secp384r1": "ES384", "secp521r1": "ES512"}

#: The recommended minimum length of an HMAC secret in bytes. Shorter secrets can be guessed from a token (RFC 7518
#: section 3.2).
MIN_SECRET = 32

#: Shorter RSA keys are refused (RFC 7518 section 3.3).
_MIN_RSA_BITS = 2048

#: The maximum number of keys in a key set. Larger sets are refused.
MAX_KEYS = 100

#: The maximum number of keys in one PEM text. Verifying a token may require trying every key.
MAX_PEM_KEYS = 4


@attrs.frozen
class Key:
    """A key that verifies signatures.

    :ivar algorithms: the signature algorithms that the key may be used with, all of the same family.
    :ivar id: the ``kid`` of the tokens that the key verifies; empty to match any ``kid``.
    """

    material: bytes | PublicKey = attrs.field(repr=False)
    algorithms: Sequence[str]
    id: str = ""


def secret_key(secret: str) -> Key:
    """Create a key from an HMAC secret.

    :raises ValueError: the text is in PEM format, so it is probably a public key instead of a secret.
    """
    if "-----BEGIN " in secret:
        raise ValueError("this is PEM text, not a secret; set it as rsa_public_key or ecdsa_public_key")
    return Key(encode_secret(secret), HMAC_ALGORITHMS)


def public_key(pem: str) -> Key:
    """Load an RSA, ECDSA or Ed25519 public key from PEM text.

    :raises ValueError: the text is not a supported public key.
    """
    try:
        key = load_pem_public_key(pem.encode())
    except (ValueError, UnsupportedAlgorithm):
        raise ValueError("not a public key in PEM format (-----BEGIN PUBLIC KEY-----)") from None
    return key_of(key)


def public_keys(text: str) -> list[Key]:
    """Load a public key from each PEM block, so that old and new tokens are both valid during a key rotation.

    :raises ValueError: a block is not a supported public key, or there are too many blocks.
    """
    blocks = [f"-----BEGIN {block}" for block in text.split("-----BEGIN ")[1:]] or [text]
    if len(blocks) > MAX_PEM_KEYS:
        raise ValueError(f"{len(blocks)} keys are too many; must be at most {MAX_PEM_KEYS}")
    return [public_key(block) for block in blocks]


def parse_key_set(text: bytes) -> list[Key]:
    """Parse a JSON Web Key Set.

    Keys that cannot verify tokens are skipped. HMAC secrets are skipped too, because a key set is public.

    :raises ValueError: the text is not a key set, or has no usable key.
    """
    try:
        entries = msgspec.json.decode(text, type=_KeySet).keys
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise ValueError(f"not a JSON Web Key Set: {error}") from None
    if len(entries) > MAX_KEYS:
        raise ValueError(f"{len(entries)} keys are too many; must be at most {MAX_KEYS}")
    keys = [key for entry in entries if (key := _parse_entry(entry)) is not None]
    if len(keys) > 1:
        # Tokens choose one of several by its id.
        keys = [key for key in keys if key.id]
    if not keys:
        raise ValueError("the key set has no usable key: RSA, ECDSA or Ed25519, for signatures, with a kid if several")
    return keys


class _KeySet(msgspec.Struct):
    keys: list[dict[str, object]]


def _parse_entry(entry: dict[str, object]) -> Key | None:
    # Some programs write null for what is missing.
    entry = {name: value for name, value in entry.items() if value is not None}
    kid = entry.get("kid", "")
    algorithm = entry.get("alg")
    if entry.get("kty") not in ("RSA", "EC", "OKP") or entry.get("use", "sig") != "sig" or not isinstance(kid, str):
        return None
    try:
        # Without "alg", which may name an algorithm that Pico does not use.
        key = key_of(PyJWK({name: value for name, value in entry.items() if name != "alg"}).key, kid)
    except (PyJWTError, ValueError, TypeError, UnsupportedAlgorithm):
        return None
    if algorithm is None:
        return key
    if algorithm not in key.algorithms:
        return None
    if algorithm in ED25519_ALGORITHMS:
        return key
    return attrs.evolve(key, algorithms=(str(algorithm),))


def key_of(key: object, kid: str = "") -> Key:
    """Wrap a public key object of the ``cryptography`` library in a :class:`Key`.

    :raises ValueError: the key's type is not supported, or the key is too short.
    """
    if isinstance(key, RSAPublicKey):
        if key.key_size < _MIN_RSA_BITS:
            raise ValueError(f"an RSA key of {key.key_size} bits is too short; must have at least {_MIN_RSA_BITS}")
        return Key(key, RSA_ALGORITHMS, kid)
    if isinstance(key, EllipticCurvePublicKey) and key.curve.name in _CURVES:
        return Key(key, (_CURVES[key.curve.name],), kid)
    if isinstance(key, Ed25519PublicKey):
        return Key(key, ED25519_ALGORITHMS, kid)
    raise ValueError("a key of this kind is not supported; must be RSA, ECDSA (P-256, P-384, P-521) or Ed25519")


#: Algorithms for new keys, the default first.
ALGORITHMS = ("ES256", "EdDSA", "RS256", "HS256")

_PrivateKey = rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey


@attrs.frozen
class NewKeys:
    """A generated signing key and its public key. ``public`` is empty for an HMAC secret, which does both jobs."""

    private: str = attrs.field(repr=False)
    public: str = ""


def make_keys(algorithm: str) -> NewKeys:
    """Generate a key for signing JWTs with one of :data:`ALGORITHMS`: a random secret for HS256, and otherwise a key
    pair.
    """
    key: _PrivateKey
    if algorithm == "HS256":
        return NewKeys(secrets.token_hex(MIN_SECRET))
    if algorithm == "RS256":
        key = rsa.generate_private_key(65537, 3072)
    elif algorithm == "EdDSA":
        key = ed25519.Ed25519PrivateKey.generate()
    else:
        key = ec.generate_private_key(ec.SECP256R1())
    return NewKeys(
        key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode(),
        key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode(),
    )


def sign_token(claims: Mapping[str, object], key: str, kid: str = "") -> str:
    """Return a signed JSON Web Token with the given claims.

    :param key: a private key in PEM format, or an HMAC secret.
    :param kid: the key ID to put in the token's header, for nodes that have several keys.
    :raises ValueError: the key cannot be used for signing.
    """
    private = _load_private(key)
    if private is None and "-----BEGIN " in key:
        raise ValueError("this is a public key; a token is signed with the private one")
    algorithm = verifying_key(key).algorithms[0]
    signed: str = jwt.encode(
        dict(claims), private or encode_secret(key), algorithm, headers={"kid": kid} if kid else None
    )
    return signed


def verifying_key(text: str) -> Key:
    """Derive the key that verifies tokens from a private key, a public key or an HMAC secret.

    :raises ValueError: the text is not a usable key.
    """
    private = _load_private(text)
    if private is not None:
        return key_of(private.public_key())
    return public_key(text) if "-----BEGIN " in text else secret_key(text)


def verifying_keys(text: str) -> list[Key]:
    """Load the verification keys from the text of a key file.

    The text may be anything that :func:`verifying_key` accepts, several public keys, or a JSON Web Key Set.

    :raises ValueError: the text has no usable key.
    """
    if text.startswith("{"):
        return parse_key_set(text.encode())
    if text.startswith("-----BEGIN ") and "PRIVATE KEY-----" not in text:
        return public_keys(text)
    return [verifying_key(text)]


def _load_private(text: str) -> _PrivateKey | None:
    if "PRIVATE KEY-----" not in text:
        return None
    try:
        key = load_pem_private_key(text.encode(), None)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        raise ValueError("the private key cannot be read; it must be in PEM format and not encrypted") from None
    if not isinstance(key, _PrivateKey):
        raise ValueError("the private key must be RSA, ECDSA or Ed25519")
    return key
