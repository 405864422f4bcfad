"""Assigns clients and agents to tenants without tokens."""

from __future__ import annotations

from collections.abc import Callable

from zope.interface import implementer

from pico.base.names import TenantId
from pico.errors import RemoteProtocolError
from pico.node.interfaces import Identity, IVerifier


@implementer(IVerifier)
class ByHeader:
    """A verifier that trusts a header with the tenant, and allows the endpoints "e" and "f"."""

    def verify(self, header: Callable[[bytes], bytes]) -> Identity:
        tenant = header(b"x-piko-tenant-id").decode()
        if not tenant:
            raise RemoteProtocolError(401, "missing authorization")
        if tenant not in ("ours", "theirs", "others"):
            raise RemoteProtocolError(403, "unknown tenant")
        return Identity(TenantId(tenant), frozenset({"e", "f"}))
