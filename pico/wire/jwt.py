"""Reads a token without verifying it, for its owner."""

from __future__ import annotations

import json
from base64 import b64decode
from functools import lru_cache

from pico.errors import RemoteProtocolError

#: The seconds from which a token counts as long-lived, and the most seconds by which a warning precedes its expiry.
_LONG_LIFETIME = 14 * 86_400
_LONGEST_NOTICE = 30 * 86_400


def read_token(token: bytes) -> dict[str, object]:
    """Return the ``header`` and the ``claims`` of a token, without any check.

    :raises RemoteProtocolError: 401, if it is malformed.
    """
    try:
        header, payload, _ = token.split(b".")
        return {"header": json.loads(decode_segment(header)), "claims": json.loads(decode_segment(payload))}
    except (ValueError, RecursionError):
        raise RemoteProtocolError(401, "invalid token", "it is not a JSON Web Token") from None


@lru_cache(maxsize=16)
def tenant_claim(token: str) -> object:
    """Return a token's claim ``pico.tenant`` without verifying it; ``None`` if it has none, or is malformed."""
    try:
        claims = read_token(token.encode())["claims"]
    except RemoteProtocolError:
        return None
    grant = claims.get("pico") if isinstance(claims, dict) else None
    return grant.get("tenant") if isinstance(grant, dict) else None


def only_tenant(token: str) -> str:
    """Return the tenant of a token for one tenant, without verifying the token; otherwise an empty string."""
    claim = tenant_claim(token)
    return claim if isinstance(claim, str) else ""


def is_for_several_tenants(token: str) -> bool:
    """Return whether a token must never reach a service, not even through a node that cannot verify it."""
    return not isinstance(tenant_claim(token), str | None)


def has_token_for_several_tenants(authorization: bytes) -> bool:
    """Return whether the value of a header has such a token. Most tokens of services are not parsed for this."""
    parts = authorization.split(b".", 3)
    try:
        is_ours = len(parts) == 3 and b'"pico"' in decode_segment(parts[1])
    except ValueError:
        return False
    return is_ours and is_for_several_tenants(authorization.rpartition(b" ")[2].decode("latin-1"))


def lifetime_of(token: str, now: float) -> float | None:
    """Return the seconds until a JWT's ``exp`` claim, without verifying the token; ``None`` if it has no such claim or
    is malformed.

    :param now: the current time in seconds since the epoch. If the ``iat`` claim is later, because this clock is slow,
        that time is used instead.
    """
    try:
        claims = read_token(token.encode())["claims"]
    except RemoteProtocolError:
        return None
    if isinstance(claims, dict):
        expires = claims.get("exp")
        issued = claims.get("iat")
    else:
        expires = None
        issued = None
    if not isinstance(expires, int | float):
        return None
    return max(0.0, expires - max(now, issued if isinstance(issued, int | float) else now))


def notice_period(issued: object, expires: object) -> float:
    """Return how many seconds before a token's end its owner has to be warned, given its claims ``iat`` and ``exp``.

    The result is 0 unless the token was issued for weeks, because programs replace shorter tokens by themselves.
    """
    if not (isinstance(issued, int | float) and isinstance(expires, int | float)):
        return 0.0
    lifetime = expires - issued
    return min(lifetime / 4, _LONGEST_NOTICE) if lifetime >= _LONG_LIFETIME else 0.0


def notice_of(token: str) -> float:
    """Return the :func:`notice_period` of a JWT, without verifying it."""
    try:
        claims = read_token(token.encode())["claims"]
    except RemoteProtocolError:
        return 0.0
    return notice_period(claims.get("iat"), claims.get("exp")) if isinstance(claims, dict) else 0.0


def decode_segment(segment: bytes) -> bytes:
    """Decode Base64 for URLs (RFC 7515 section 2); raise :class:`ValueError` for anything else."""
    return b64decode(segment + b"=" * (-len(segment) % 4), b"-_", validate=True)
