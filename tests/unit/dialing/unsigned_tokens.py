"""Tokens for agents, which read the claims but do not verify the signature."""

from __future__ import annotations

import json
from base64 import urlsafe_b64encode

NOW = 1_800_000_000.0


def token(name: str, expires: float | None = None, issued: float | None = None) -> str:
    """A token without a valid signature, with times in seconds after NOW."""
    times = {"exp": expires, "iat": issued}
    claims = {"sub": name, **{claim: NOW + value for claim, value in times.items() if value is not None}}
    return f"e30.{urlsafe_b64encode(json.dumps(claims).encode()).decode().rstrip('=')}.x"
