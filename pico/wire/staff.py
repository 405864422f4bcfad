"""How ``pico login --browser`` gets a token for a member of staff: a loopback redirect with PKCE (RFC 8252, RFC 7636).

::

    GET    NODE/_pico/staff                      returns {"url": LOGIN}, the address of the login host
    GET    LOGIN/_pico/staff/sign-in?…           in the browser, with the command's port, state and challenge
    GET    127.0.0.1:PORT/_pico/signed-in?…      after the person's click, with the state and a code or an error
    POST   LOGIN/_pico/staff/token               exchanges {"code", "verifier"} for {"token", "subject", "expires"}
    DELETE LOGIN/_pico/staff/token               ends the token in the request's header
"""

from __future__ import annotations

from base64 import urlsafe_b64encode
from hashlib import sha256
from typing import Final

import msgspec

#: At the login host, this precedes the routes of the fleet's API and :data:`STAFF`.
ROOT: Final = "/_pico"

STAFF: Final = "/staff"
SIGN_IN: Final = f"{STAFF}/sign-in"
TOKEN: Final = f"{STAFF}/token"

#: Nodes reserve this path, so a port that forwards HTTP to a service does not pass on a code.
SIGNED_IN: Final = f"{ROOT}/signed-in"

#: The header of every staff token. Nodes of 0.3.0 have no key with this ID.
TOKEN_HEADER: Final = urlsafe_b64encode(b'{"alg":"HS256","kid":"pico-staff","typ":"JWT"}').decode().rstrip("=")

#: Stands in for the token after a logout, so that nodes can tell its sender to sign in. It has no signature.
SIGNED_OUT: Final = f"""{TOKEN_HEADER}.{urlsafe_b64encode(b'{"pico":{"tenant":[]}}').decode().rstrip("=")}."""


class LoginHost(msgspec.Struct, frozen=True):
    """Where staff sign in."""

    url: str


class CodeExchange(msgspec.Struct, frozen=True):
    """The request for a token."""

    code: str
    verifier: str


class IssuedToken(msgspec.Struct, frozen=True):
    """:ivar expires: in seconds since the epoch."""

    token: str
    subject: str
    expires: int


def challenge_of(verifier: str) -> str:
    """Return the PKCE challenge of a verifier, by the method S256."""
    return urlsafe_b64encode(sha256(verifier.encode("utf-8", "replace")).digest()).decode().rstrip("=")


def confirmation_code(challenge: str) -> str:
    """Return the code that both the terminal and the browser show, so that a person can compare them."""
    digits = f"{int.from_bytes(sha256(challenge.encode()).digest()[:8]) % 10**8:08}"
    return f"{digits[:4]}-{digits[4:]}"
