"""Passwords and tokens with which clients authenticate to an endpoint."""

from __future__ import annotations

from base64 import b64encode

from pico.node.tokens.keys import sign_token


def basic(password: str) -> str:
    return f"Authorization: Basic {b64encode(f'any:{password}'.encode()).decode()}"


KEY = "0123456789abcdef" * 2


def token(*endpoints: str, tenant: str = "") -> str:
    return sign_token({"pico": {"endpoints": endpoints, "tenant": tenant}}, KEY)
