"""Encrypts and authenticates ("seals") the values that visitors hold, such as session cookies and guest links.

Each kind of value has its own key, and each value is bound to a context, such as the endpoint and the host. So a cookie
cannot be used as a link, and a value for one endpoint is invalid at every other endpoint.
"""

from __future__ import annotations

import hmac
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Sequence
from typing import Final, TypeVar

import attrs
import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

#: The size in bytes of the secret from which all keys are derived, and of the nonce at the start of each sealed text.
SECRET_SIZE: Final = 32
NONCE_SIZE: Final = 12

#: The maximum number of characters of a sealed grant, and of any other sealed text.
MAX_SEALED: Final = 512
MAX_TEXT: Final = 4096

#: The query parameter that carries a guest link. Logs hide the values of parameters with such names.
LINK_PARAMETER: Final = b"pico-key"

#: The kinds of grants: a session in a browser's cookie, and a guest link.
SESSION: Final = "session"
LINK: Final = "link"


class SealedAccess(msgspec.Struct, frozen=True, array_like=True):
    """The permission to use an endpoint for a while. Times are in seconds since the epoch.

    :ivar began: when the visitor authenticated, or when the link was created.
    :ivar by_link: whether the permission comes from a guest link, so that revoking links ends it.
    """

    began: float
    ends: float
    by_link: bool = False


@attrs.frozen
class Scope:
    """The tenant, endpoint and host for which a session or link is valid.

    :ivar host: the host without a port, because browsers send cookies to all ports.
    """

    tenant: str
    endpoint: str
    host: str


_Content = TypeVar("_Content", bound=msgspec.Struct)


class Sealer:
    """Encrypts values with AES-GCM for visitors to hold ("seals" them), and decrypts and verifies them ("opens"
    them).
    """

    def __init__(self, *secrets: bytes) -> None:
        """:param secrets: random secrets. The first is used to encrypt and all are tried to decrypt, which allows
        rotation.
        """
        self._ciphers: dict[str, Sequence[AESGCM]] = {}
        self._digest_key = _derive(secrets[0], "digest")
        self._secrets = secrets

    def seal(self, kind: str, grant: SealedAccess, scope: Scope, password: str, nonce: bytes) -> str:
        """Encrypt a :class:`SealedAccess`, the temporary permission to use an endpoint, into the text of a cookie or
        guest link.

        :param password: the secret that the visitor has proven to know; empty for a link that is bound to no secret.
        :param nonce: :data:`NONCE_SIZE` random bytes, never used before.
        """
        return self.seal_text(kind, grant, nonce, *_context(scope, password))

    def open(self, kind: str, text: str, scope: Scope, password: str, now: float) -> SealedAccess | None:
        """Decrypt the text of a cookie or guest link into the permission that it carries. Return ``None`` if it is
        invalid, expired, or for another scope or password.
        """
        grant = self.open_text(kind, text, SealedAccess, *_context(scope, password), most=MAX_SEALED)
        return grant if grant is not None and now < grant.ends else None

    def seal_text(self, kind: str, content: msgspec.Struct, nonce: bytes, *context: str) -> str:
        """Encrypt any structure, and return it as URL-safe base64.

        :param nonce: see :meth:`seal`.
        :param context: associated data. The text can be decrypted only with the same context.
        """
        sealed = self._ciphers_of(kind)[0].encrypt(nonce, msgspec.json.encode(content), _joined(context))
        return urlsafe_b64encode(nonce + sealed).decode("ascii").rstrip("=")

    def open_text(
        self, kind: str, text: str, content: type[_Content], *context: str, most: int = MAX_TEXT
    ) -> _Content | None:
        """Decrypt a string from :meth:`seal_text`, and decode its JSON as the type ``content``. Return ``None`` if the
        string is invalid, or was encrypted with another ``kind`` or ``context``.

        :param kind: the purpose of the value, such as a cookie or a link, which selects the encryption key.
        :param context: the associated data of AES-GCM.
        :param most: the maximum number of characters of the text.
        """
        if len(text) > most or not text.isascii():
            return None
        for cipher in self._ciphers_of(kind):
            try:
                data = urlsafe_b64decode(text + "=" * (-len(text) % 4))
                opened = cipher.decrypt(data[:NONCE_SIZE], data[NONCE_SIZE:], _joined(context))
                return msgspec.json.decode(opened, type=content)
            except InvalidTag:
                continue
            except (ValueError, msgspec.MsgspecError):
                return None
        return None

    def digest(self, *parts: str) -> bytes:
        """Return a keyed hash (HMAC) of some strings, which can be stored or shown in place of them."""
        return hmac.digest(self._digest_key, _joined(parts), "sha256")

    def _ciphers_of(self, kind: str) -> Sequence[AESGCM]:
        if kind not in self._ciphers:
            self._ciphers[kind] = [AESGCM(_derive(secret, kind)) for secret in self._secrets]
        return self._ciphers[kind]


def _context(scope: Scope, password: str) -> Sequence[str]:
    # It is not part of a text, only of what proves it.
    return scope.tenant, scope.endpoint, scope.host, password


def _derive(secret: bytes, kind: str) -> bytes:
    return HKDF(SHA256(), SECRET_SIZE, None, b"pico access " + kind.encode("ascii")).derive(secret)


def _joined(parts: Sequence[str]) -> bytes:
    """Join strings with length prefixes, so that different sequences never give the same bytes."""
    encoded = [part.encode("utf-8", "surrogateescape") for part in parts]
    return b"".join(len(part).to_bytes(4, "big") + part for part in encoded)
