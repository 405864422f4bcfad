"""Endpoints, and other members of the cluster as gossip reports them."""

from __future__ import annotations

from pico.base.names import DEFAULT_TENANT, EndpointKey, TenantId
from pico.node.gossip.config import DEFAULT_LIMITS
from pico.node.gossip.messages import Intro
from pico.node.gossip.state import Changed, Joined, Peer
from pico.node.gossip.versioned_map import VersionedMap


def key_of(endpoint: str, tenant: str = DEFAULT_TENANT) -> EndpointKey:
    return EndpointKey(TenantId(tenant), endpoint)


E = key_of("e")


def member(name: str, generation: int = 1, host: str = "10.0.0.1", port: int = 8003) -> Peer:
    token = f"{name:4.4}{generation:4}".encode()
    return Peer(token, Intro(generation, 0, name, (host, port)), VersionedMap(DEFAULT_LIMITS), 0.0)


def joined(peer: Peer, **keys: bytes) -> list[Joined | Changed]:
    """Events of a member that joins and publishes keys."""
    return [Joined(peer), Changed(peer, [(name.encode(), value) for name, value in keys.items()])]


def serves(peer: Peer, *endpoints: str, tenant: str = "", value: bytes | None = b"1 0") -> Changed:
    """The event of a member that publishes endpoints, all with the same value."""
    return Changed(peer, [(f"/{tenant}\0{endpoint}".encode(), value) for endpoint in endpoints])
