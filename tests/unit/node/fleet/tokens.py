"""Tokens for the clients and the operators of a fleet."""

from __future__ import annotations

from tests.unit.node.tokens.signed_tokens import sign


def bearer(subject, tenant="acme"):
    grant = {"tenant": tenant, "endpoints": ["*"], "rights": ["connect"]}
    return "Authorization: Bearer " + sign({"sub": subject, "jti": f"id of {subject}", "pico": grant}).decode()


ALL = {"all": True}
RIGHTS = ("status", "fleet", "expose", "update")


def token_for(tenants, *rights, endpoints=("*",)):
    return sign(
        {"sub": "backend", "pico": {"tenant": tenants, "rights": rights or RIGHTS, "endpoints": endpoints}}
    ).decode()
