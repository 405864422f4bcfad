"""The manifest of a release, its signature, and the path at which nodes pass on its files.

This module does no I/O. The signature is what ``ssh-keygen -Y sign -n pico-release`` writes; see ``PROTOCOL.sshsig``
and ``PROTOCOL.u2f`` in OpenSSH. A file may hold several signatures, so that a fleet can change its key.
"""

from __future__ import annotations

import hashlib
import re
from base64 import b64decode, b64encode
from codecs import BOM_UTF8
from collections.abc import Collection
from typing import Annotated, Final

import attrs
import msgspec
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature
from cryptography.hazmat.primitives.hashes import SHA256

#: ``GET`` of this path followed by ``VERSION/FILE`` downloads a file, with the agent's token as the bearer token. The
#: node supports ``Range: bytes=N-``. When it is busy, it responds with 429 or 503, and ``Retry-After``.
RELEASES_PATH: Final = "/pico/v1/fleet/releases/"

MANIFEST: Final = "release.json"
SIGNATURE: Final = "release.json.sig"

#: The purpose of a release's signature. A signature that the same key has made for another purpose does not count.
NAMESPACE: Final = "pico-release"

#: The maximum size of the manifest and of the signature's file, and the maximum size of any other file.
MAX_MANIFEST_BYTES: Final = 16_384
MAX_FILE_BYTES: Final = 2**30

#: The names that a release's files may have.
FILE_NAME: Final = r"\A[A-Za-z0-9][A-Za-z0-9_.+~-]{0,99}\Z"

_NUMBER: Final = "(0|[1-9][0-9]{0,8})"
_VERSION: Final = re.compile(rf"{_NUMBER}\.{_NUMBER}\.{_NUMBER}(?:(a|b|rc){_NUMBER})?(?:\.dev{_NUMBER})?")
_ARMOR: Final = re.compile(rb"-----BEGIN SSH SIGNATURE-----([A-Za-z0-9+/=\s]+)-----END SSH SIGNATURE-----")
_MAGIC: Final = b"SSHSIG"
_ED25519: Final = (b"ssh-ed25519", b"sk-ssh-ed25519@openssh.com")
_ECDSA: Final = (b"ecdsa-sha2-nistp256", b"sk-ecdsa-sha2-nistp256@openssh.com")


class BadRelease(ValueError):
    """A release is damaged, or lacks a valid signature. The message says why."""


def version_key(version: str) -> tuple[int, ...]:
    """Return what orders versions, such as 0.3.0.dev1, 0.3.0rc1, 0.3.0 and 0.10.0. A valid version is a safe file name.

    :raises BadRelease: the text is not a version.
    """
    match = _VERSION.fullmatch(version)
    if match is None:
        raise BadRelease(f"{version[:40]!r} is not a version such as 0.3.1")
    major, minor, patch, stage, number, dev = match.groups()
    rank = ("a", "b", "rc", None).index(stage) if stage or dev is None else -1
    return (int(major), int(minor), int(patch), rank, int(number or 0), dev is None, int(dev or 0))


def archive_name(system: str) -> str:
    """Return the name of the standalone program's archive for a system such as ``linux-arm64``."""
    return f"pico-{system}.{'zip' if system.startswith('windows') else 'tar.gz'}"


def download_path(version: str, name: str) -> str:
    return f"{RELEASES_PATH}{version}/{name}"


class ReleaseFile(msgspec.Struct, frozen=True):
    size: Annotated[int, msgspec.Meta(ge=0, le=MAX_FILE_BYTES)]
    sha256: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{64}\Z")]


class Manifest(msgspec.Struct, frozen=True):
    """The content of ``release.json``. Unknown fields are ignored, because old agents read the newest manifests."""

    version: str
    files: Annotated[dict[Annotated[str, msgspec.Meta(pattern=FILE_NAME)], ReleaseFile], msgspec.Meta(max_length=64)]

    def format(self) -> bytes:
        return msgspec.json.format(msgspec.json.encode(self, order="deterministic")) + b"\n"

    @classmethod
    def parse(cls, data: bytes) -> Manifest:
        """:raises BadRelease: the data is not a manifest."""
        if len(data) > MAX_MANIFEST_BYTES:
            raise BadRelease(f"{MANIFEST} is larger than {MAX_MANIFEST_BYTES} bytes")
        try:
            manifest = msgspec.json.decode(data.removeprefix(BOM_UTF8), type=cls)
        except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
            raise BadRelease(f"{MANIFEST} is damaged: {error}") from None
        version_key(manifest.version)
        return manifest


class _Reader:
    """Reads the length-prefixed strings of RFC 4251, section 5."""

    def __init__(self, data: bytes) -> None:
        self.rest = data

    def take(self, count: int) -> bytes:
        if count > len(self.rest):
            raise ValueError("the data ends too early")
        taken = self.rest[:count]
        self.rest = self.rest[count:]
        return taken

    def string(self) -> bytes:
        return self.take(int.from_bytes(self.take(4)))


@attrs.frozen
class ReleaseKey:
    """A public key that signs releases.

    :ivar blob: the key in SSH's wire format.
    """

    blob: bytes

    @classmethod
    def parse(cls, line: str) -> ReleaseKey:
        """Read the content of a ``.pub`` file.

        :raises ValueError: it is not one public key of a supported type. The message does not repeat the text.
        """
        try:
            [only] = line.strip().splitlines()
            kind, encoded, *comment = only.split()
            if any(re.search(r"AAAA[\w+/]{20,}", word) for word in comment):
                raise ValueError("a second key")
            key = cls(b64decode(encoded, validate=True))
            if key._parts()[0].decode() == kind:
                return key
        except ValueError:
            pass
        raise ValueError(
            "an update key is the one line in the .pub file of an SSH key of type ed25519, ed25519-sk, ecdsa (256 "
            'bits) or ecdsa-sk, such as "ssh-ed25519 AAAA..."; create a key with \'ssh-keygen -t ed25519 -f '
            "release-key'"
        )

    def format(self) -> str:
        """Return the key as in a ``.pub`` file, without a comment."""
        return f"{_Reader(self.blob).string().decode()} {b64encode(self.blob).decode()}"

    @property
    def fingerprint(self) -> str:
        """The fingerprint that ``ssh-keygen -l`` shows."""
        return "SHA256:" + b64encode(hashlib.sha256(self.blob).digest()).decode().rstrip("=")

    def _parts(self) -> tuple[bytes, ed25519.Ed25519PublicKey | ec.EllipticCurvePublicKey, bytes | None]:
        """Return the type, the key, and the application of a hardware key."""
        reader = _Reader(self.blob)
        kind = reader.string()
        key: ed25519.Ed25519PublicKey | ec.EllipticCurvePublicKey
        if kind in _ED25519:
            key = ed25519.Ed25519PublicKey.from_public_bytes(reader.string())
        elif kind in _ECDSA and reader.string() == b"nistp256":
            key = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), reader.string())
        else:
            raise ValueError("the type of the key is not supported")
        application = reader.string() if kind.startswith(b"sk-") else None
        if reader.rest:
            raise ValueError("data follows the key")
        return kind, key, application

    def check(self, signature: bytes, message: bytes) -> None:
        """Raise ``InvalidSignature`` or ``ValueError`` unless this key has made an SSH signature of the message."""
        kind, key, application = self._parts()
        reader = _Reader(signature)
        signed_as = reader.string()
        value = reader.string()
        if application is not None:
            # A hardware key also signs its flags and its counter.
            message = hashlib.sha256(application).digest() + reader.take(5) + hashlib.sha256(message).digest()
        if signed_as != kind or reader.rest:
            raise InvalidSignature
        if isinstance(key, ed25519.Ed25519PublicKey):
            key.verify(value, message)
        else:
            numbers = _Reader(value)
            r = int.from_bytes(numbers.string())
            s = int.from_bytes(numbers.string())
            key.verify(encode_dss_signature(r, s), message, ec.ECDSA(SHA256()))


def signers(manifest: bytes, signature: bytes) -> list[ReleaseKey]:
    """Return the keys that have signed a manifest, of which there is at least one. This does not make them trusted.

    :raises BadRelease: a signature is damaged, or was made for other content or for another purpose.
    """
    blocks = _ARMOR.findall(signature) if len(signature) <= MAX_MANIFEST_BYTES else []
    if not blocks:
        raise BadRelease(f"{SIGNATURE} is not a signature from 'ssh-keygen -Y sign -n {NAMESPACE}'")
    try:
        found = [key for block in blocks if (key := _signer(manifest, b64decode(block)))]
    except BadRelease:
        raise
    except (ValueError, InvalidSignature):
        raise BadRelease(f"{SIGNATURE} is damaged, or {MANIFEST} was changed after it was signed") from None
    if not found:
        raise BadRelease(f"{SIGNATURE} was made with an unsupported type of key; use ed25519 or a hardware key")
    return found


def _signer(manifest: bytes, blob: bytes) -> ReleaseKey | None:
    """Return ``None`` for a type of key that only other versions may know."""
    reader = _Reader(blob)
    preamble = reader.take(len(_MAGIC) + 4)
    key, namespace, reserved, algorithm, signature = (reader.string() for _ in range(5))
    if _Reader(key).string() not in (*_ED25519, *_ECDSA):
        return None
    if preamble != _MAGIC + (1).to_bytes(4) or algorithm not in (b"sha256", b"sha512") or reader.rest:
        raise InvalidSignature
    if namespace != NAMESPACE.encode():
        raise BadRelease(f"{SIGNATURE} was made for another purpose; sign with '-n {NAMESPACE}'")
    fields = (namespace, reserved, algorithm, hashlib.new(algorithm.decode(), manifest).digest())
    ReleaseKey(key).check(signature, _MAGIC + b"".join(len(each).to_bytes(4) + each for each in fields))
    return ReleaseKey(key)


def verify(manifest: bytes, signature: bytes, keys: Collection[ReleaseKey]) -> Manifest:
    """Return a manifest that one of these keys has signed.

    :raises BadRelease: none of them has signed it, or it is damaged.
    """
    found = signers(manifest, signature)
    if not any(key in keys for key in found):
        raise BadRelease(f"the release is signed by {found[0].fingerprint}, which is not among the update keys")
    return Manifest.parse(manifest)
