"""Parses an agent's request for a tunnel, and enforces the tenants' limits on tunnels. This module does no I/O."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Container
from urllib.parse import unquote_to_bytes

import attrs

from pico.base.names import (
    ACCESS,
    CAPABILITIES_HEADER,
    MAX_MACHINE,
    MAX_NAME,
    REPLICA_HEADER,
    STANDBY,
    STANDBY_SUFFIX,
    STICKY,
    TUNNEL_PATHS,
    UNPROTECTED,
    EndpointKey,
    TenantId,
)
from pico.errors import RemoteProtocolError
from pico.net.http.headers import header_value
from pico.node.cluster.replicas import replica_name
from pico.node.interfaces import Identity
from pico.tunnel.handshake import KEEPALIVE_HEADER, USUAL_KEEPALIVE
from pico.wire.check_in import CHECK_IN, EXPIRES_HEADER, PRIVATE, RESTRICTED_SUFFIX
from pico.wire.fleet import SHARED
from pico.wire.http1.events import RequestHead

#: An agent's version is truncated to this many characters.
MAX_VERSION = 64

#: An agent's ID is truncated to this many characters.
MAX_AGENT_ID = 32


@attrs.frozen
class ConnectingAgent:
    """The agent at the other end of a tunnel.

    :ivar version: the value of ``x-pico-version``; empty for a Piko agent.
    :ivar machine: the name of the agent's machine, possibly with its service's address; empty if the agent sends none.
    :ivar capabilities: the capabilities that both the agent and this node support.
    :ivar is_piko: whether this is a Piko agent, which must get exactly the response that Piko would send.
    :ivar may_get_port: whether the agent may be assigned a public TCP or UDP port for its endpoint.
    :ivar owner: the owner of the endpoint, see :attr:`pico.node.interfaces.Identity.owner`.
    :ivar id: an ID that all tunnels of one agent process share; empty if the agent sends no ID.
    :ivar identity: the holder of the agent's token, for the audit log.
    :ivar host: the hostname of the agent's machine. Like ``system`` and ``boot``, it is empty if the agent sends none.
    :ivar system: the operating system and the processor, such as ``linux-arm64``.
    :ivar boot: an ID that all processes on one running machine share, but a copy of its disk does not.
    :ivar replica: the name of a sticky or standby agent; see :mod:`pico.node.cluster.replicas`.
    """

    address: str
    version: str = ""
    machine: str = ""
    capabilities: tuple[str, ...] = ()
    is_piko: bool = False
    may_get_port: bool = False
    owner: str = ""
    id: str = ""
    identity: Identity | None = None
    host: str = ""
    system: str = ""
    boot: str = ""
    replica: str = ""

    @property
    def joined_id(self) -> str:
        """The agent's ID in the fleet; empty if it has not joined."""
        if self.identity is not None and self.identity.joined is not None:
            return self.identity.subject
        return ""

    @property
    def is_private(self) -> bool:
        """Whether the agent's token or its handshake makes the endpoint private."""
        joined = self.identity.joined if self.identity is not None else None
        return joined is not None and (joined.private or PRIVATE in self.capabilities)

    @property
    def has_rules(self) -> bool:
        """Whether the agent has access rules that restrict who may use its endpoint."""
        return ACCESS in self.capabilities and UNPROTECTED not in self.capabilities


def endpoint_of(head: RequestHead) -> str:
    """Read the endpoint from the request's path. It is empty for a control tunnel.

    :raises RemoteProtocolError: 404 for any other path, 400 for an invalid name. Names are limited in UTF-8, because
        gossip carries them, and have no slash, because that separates tenant and endpoint.
    """
    path = head.path.partition(b"?")[0]
    name = next((path[len(prefix) :] for prefix in TUNNEL_PATHS if path.startswith(prefix)), b"")
    offered = offered_by(head)
    if path in TUNNEL_PATHS and offered & {CHECK_IN, SHARED}:
        return ""
    if PRIVATE in offered or header_value(head.headers, EXPIRES_HEADER):
        name = name.removesuffix(RESTRICTED_SUFFIX.encode())
    if STANDBY in offered:
        name = name.removesuffix(STANDBY_SUFFIX.encode())
    if not name or b"/" in name:
        raise RemoteProtocolError(
            404,
            "not found",
            "this port is for agents; clients use the proxy port, usually 8000, operators the admin port, usually 8002",
        )
    try:
        endpoint = unquote_to_bytes(name).decode("utf-8")
    except UnicodeDecodeError:
        raise RemoteProtocolError(400, "endpoint id is not UTF-8") from None
    if len(endpoint.encode()) > MAX_NAME:
        raise RemoteProtocolError(400, f"endpoint id is longer than {MAX_NAME} bytes")
    if not endpoint.isprintable() or "/" in endpoint:
        raise RemoteProtocolError(400, "invalid endpoint id")
    return endpoint


def read_agent(head: RequestHead, address: str, identity: Identity, known: frozenset[str]) -> ConnectingAgent:
    """Describe an agent from the headers of its request for a tunnel and from its token.

    :param known: the capabilities that this node supports.
    :raises RemoteProtocolError: the agent asks for something that needs a token of the fleet.
    """
    offered = offered_by(head)
    if identity.joined is None and offered & {PRIVATE, CHECK_IN, SHARED}:
        raise RemoteProtocolError(400, "not joined", "only an agent that has joined the fleet can be managed")
    sticky_id = header_value(head.headers, REPLICA_HEADER) if STICKY in offered else b""
    version = header_value(head.headers, b"x-pico-version")[:MAX_VERSION].decode("latin-1")
    machine = header_value(head.headers, b"x-pico-machine")
    return ConnectingAgent(
        address,
        "".join(char for char in version if char.isprintable()),
        # Gossip carries it as one word.
        machine.decode("ascii") if re.fullmatch(rb"[!-~]{1,%d}" % MAX_MACHINE, machine) else "",
        tuple(sorted(offered & known)),
        is_piko=not offered,
        may_get_port=may_get_port(identity, offered),
        owner=identity.owner,
        id=header_value(head.headers, b"x-pico-agent")[:MAX_AGENT_ID].decode("latin-1"),
        identity=identity,
        host=_description(head, b"x-pico-host"),
        system=_description(head, b"x-pico-system"),
        boot=_description(head, b"x-pico-boot"),
        replica=replica_name(sticky_id, standby=STANDBY in offered),
    )


def may_get_port(identity: Identity, capabilities: Container[str]) -> bool:
    """Return whether an agent's token entitles it to public ports. No client of such a port could have a token."""
    return identity.ports and not (PRIVATE in capabilities or (identity.joined is not None and identity.joined.private))


def keepalive_for(head: RequestHead, usual: float, longest: float) -> float:
    """Return the seconds of silence after which to ping an agent. An agent that names its interval pings first.

    :param usual: the interval for all other agents; 0 for never.
    """
    asked = header_value(head.headers, KEEPALIVE_HEADER)
    if not (usual and asked.isdigit()):
        return usual
    return max(usual, min(int(asked[:9]) + USUAL_KEEPALIVE, longest))


def offered_by(head: RequestHead) -> set[str]:
    """Return the capabilities that an agent offers. The result is empty only if the header is missing."""
    values = [header.value.decode("latin-1") for header in head.headers if header.name == CAPABILITIES_HEADER]
    return {name.strip() for value in values for name in value.split(",")}


def _description(head: RequestHead, name: bytes) -> str:
    """Read a percent-encoded header in which an agent describes its machine, without unprintable characters."""
    text = unquote_to_bytes(header_value(head.headers, name)[: 12 * MAX_MACHINE]).decode("utf-8", "replace")
    return "".join(char for char in text[:MAX_MACHINE] if char.isprintable())


@attrs.frozen
class TunnelLimits:
    """The limits on one tenant's tunnels at this node; 0 means unlimited.

    :ivar end_with_token: whether to close a tunnel of the tenant when its token expires.
    """

    max_tunnels: int = 0
    max_endpoints: int = 0
    end_with_token: bool = True


class TenantTunnels:
    """Counts the tunnels of each tenant by endpoint.

    During an update, two versions of a joined agent serve its endpoints. Only the version with more tunnels counts, so
    that a tenant that has reached its limit can be updated.
    """

    def __init__(self) -> None:
        self._totals: Counter[TenantId] = Counter()
        self._tunnels: dict[TenantId, Counter[str]] = {}
        #: The version of each tunnel that a joined agent has for an endpoint.
        self._versions: dict[tuple[str, EndpointKey], list[str]] = {}

    def __contains__(self, tenant: str) -> bool:
        return tenant in self._tunnels

    def add(self, key: EndpointKey, agent: ConnectingAgent) -> None:
        self._totals[key.tenant] += self._cost(key, agent)
        self._tunnels.setdefault(key.tenant, Counter())[key.endpoint] += 1
        if key.tenant and agent.joined_id:
            self._versions.setdefault((agent.joined_id, key), []).append(agent.version)

    def remove(self, key: EndpointKey, agent: ConnectingAgent) -> None:
        if versions := self._versions.get((agent.joined_id, key)):
            versions.remove(agent.version)
            if not versions:
                del self._versions[agent.joined_id, key]
        endpoints = self._tunnels[key.tenant]
        endpoints[key.endpoint] -= 1
        self._totals[key.tenant] -= self._cost(key, agent)
        if not endpoints[key.endpoint]:
            del endpoints[key.endpoint]
        if not endpoints:
            del self._tunnels[key.tenant], self._totals[key.tenant]

    def check(self, key: EndpointKey, agent: ConnectingAgent, limits: TunnelLimits) -> None:
        """Check whether a tenant may open another tunnel.

        :raises RemoteProtocolError: with status 429, if the tenant has reached a limit.
        """
        endpoints = self._tunnels.get(key.tenant, ())
        if limits.max_tunnels and self._totals[key.tenant] >= limits.max_tunnels and self._cost(key, agent):
            raise RemoteProtocolError(429, "too many tunnels of this tenant")
        if limits.max_endpoints and key.endpoint not in endpoints and len(endpoints) >= limits.max_endpoints:
            raise RemoteProtocolError(429, "too many endpoints of this tenant")

    def _cost(self, key: EndpointKey, agent: ConnectingAgent) -> int:
        """Return by how much another tunnel of an agent raises its tenant's count."""
        versions = self._versions.get((agent.joined_id, key))
        return _counted([*versions, agent.version]) - _counted(versions) if versions else 1


def _counted(versions: list[str]) -> int:
    """Return the number of some tunnels, without those of the second most common version."""
    return len(versions) - sum(count for _, count in Counter(versions).most_common(2)[1:])
