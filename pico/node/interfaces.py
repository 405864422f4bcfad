"""Interfaces between packages that do not import each other. ``pico.node.server`` connects the objects."""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping, Sequence
from hashlib import sha256
from math import inf

import attrs
from zope.interface import Attribute, Interface

from pico.base.names import OWNER_DIGITS, EndpointKey, NodeId, TenantId
from pico.base.notifier import Notifier
from pico.net.http.client import Backend
from pico.node.grants import Grant
from pico.wire.link_streams import Caller


@attrs.define(unsafe_hash=True)
class SeenToken:
    """The claims of a token that a node has accepted. All times are in seconds since the epoch."""

    tenant: str
    subject: str
    id: str
    endpoints: tuple[str, ...]
    issued: float | None
    expires: float | None
    #: Describes the tenants of a token for several tenants, which itself has no ``tenant``.
    tenants: str = ""
    #: For a member of staff, the names by which an operator can revoke the token, in lower case.
    names: tuple[str, ...] = attrs.field(default=(), kw_only=True)
    last_used: float = attrs.field(default=0.0, eq=False)


@attrs.frozen
class JoinedAgentClaims:
    """What the token of an agent that has joined the fleet says about it. The token's subject is the agent's ID.

    :ivar has_former_key: whether the key that signed the token is being replaced.
    :ivar private: whether only clients with a token can reach the agent's endpoints.
    """

    name: str
    ephemeral: bool
    has_former_key: bool = False
    private: bool = False


@attrs.frozen
class Identity:
    """The authenticated tenant of a request or tunnel, and its permissions.

    :ivar endpoints: the names of the permitted endpoints; ``None`` permits all endpoints of the tenant.
    :ivar expires: when the identity expires, in seconds on the node's clock.
    :ivar authorization: the header value that authenticated the sender; empty if no credentials were needed.
    :ivar ports: whether the sender's endpoints may be assigned public ports.
    :ivar subject: the token's ``sub`` claim; may be empty.
    :ivar id: the token's ``jti`` claim; may be empty.
    :ivar token: the record of the token for ``pico token list``; ``None`` if the sender has no token.
    :ivar joined: ``None`` unless the sender has joined the fleet.
    :ivar grants: ``None`` unless the sender has a token for several tenants, or is a member of staff. ``tenant`` is
        then the tenant that the sender has named.
    :ivar caller: the subject and the ID, as logs and agents get them.
    """

    tenant: TenantId
    endpoints: Container[str] | None = None
    expires: float = inf
    authorization: bytes = attrs.field(default=b"", repr=False)
    subject: str = ""
    id: str = ""
    ports: bool = True
    token: SeenToken | None = attrs.field(default=None, eq=False, repr=False)
    joined: JoinedAgentClaims | None = None
    grants: Sequence[Grant] | None = None
    caller: Caller = attrs.field(
        init=False, eq=False, repr=False, default=attrs.Factory(lambda self: Caller(self.subject, self.id), True)
    )

    def may_use(self, endpoint: str) -> bool:
        """Whether an endpoint is permitted."""
        return self.endpoints is None or endpoint in self.endpoints

    @property
    def owner(self) -> str:
        """The name of the account whose quota this identity's endpoints count against, such as the quota of ports or
        certificates.

        It is the tenant if there is one, and empty for a token without a tenant that permits all endpoints. Otherwise
        it is a hash of the token's subject or, without a subject, of the endpoint names in the token.
        """
        if self.tenant or self.may_use("*"):
            return self.tenant
        # Only those of tokens have names.
        names = self.subject or " ".join(getattr(self.endpoints, "names", ()))
        return sha256(names.encode("utf-8", "replace")).hexdigest()[:OWNER_DIGITS]

    def header(self, name: bytes) -> bytes:
        """Return a header value of the original request, so that :meth:`IVerifier.verify` can check the sender
        again.
        """
        if name == b"authorization":
            return self.authorization
        return self.tenant.encode() if name == b"x-pico-tenant-id" else b""


class IVerifier(Interface):
    """Authenticates requests before anything else is done with them."""

    def verify(header: Callable[[bytes], bytes]) -> Identity:
        """Identify the sender by the request's headers.

        :param header: returns the value of a header by its lower-case name, or nothing.
        :raises pico.errors.RequestError: with the status of the response, usually 401; or 503 if the sender
            should try again.
        """


@attrs.define(eq=False)
class PrivateUse:
    """One connection or request of a client with a token to a private endpoint.

    :ivar agent_id: the ID of the agent that serves it. Like ``agent_name``, it is empty if that agent has not joined.
    :ivar subject: the ``sub`` claim of the client's token; may be empty, like ``token_id``, its ``jti`` claim.
    :ivar client: the client's IP address.
    :ivar protocol: ``tcp``, ``udp``, ``upgrade`` (such as a WebSocket) or ``http``.
    :ivar transferred: returns the bytes received from the client and sent to it so far. It still works after the end.
    :ivar age: the seconds between the start of the use and its report.
    """

    key: EndpointKey
    agent_id: str
    agent_name: str
    subject: str
    token_id: str
    client: str
    protocol: str
    transferred: Callable[[], tuple[int, int]]
    age: float = 0.0


class PrivateUseReports:
    """Reports each use of a private endpoint at one node: the node to which the client is connected, because only that
    node sees individual requests.

    :ivar opened: reports that a TCP connection, UDP session or upgraded connection opens, that a response turns out to
        be long, or that the endpoint of either becomes private.
    :ivar closed: reports the end of each use that ``opened`` has reported.
    :ivar requested: reports the end of an HTTP request that was sent to an agent, unless it was reported as open.
    """

    def __init__(self) -> None:
        self.opened: Notifier[[PrivateUse]] = Notifier()
        self.closed: Notifier[[PrivateUse]] = Notifier()
        self.requested: Notifier[[PrivateUse]] = Notifier()


class ISelector(Interface):
    """Chooses the upstream for each request."""

    def choose(key: EndpointKey, tried: Sequence[object]) -> Backend | None:
        """Choose an upstream of an endpoint.

        :param tried: upstreams that have failed this request.
        :return: ``None`` if no (other) upstream is available.
        """


@attrs.frozen
class TunnelStatus:
    """The status of a tunnel.

    :ivar number: identifies the tunnel on this node; later ones have higher numbers.
    :ivar address: ``host:port`` of the agent.
    :ivar version: the agent's version; may be empty.
    :ivar capabilities: the capabilities that were negotiated with the agent.
    :ivar leaving: whether the agent was asked to reconnect elsewhere, or is doing so.
    :ivar age: seconds since it was connected.
    :ivar streams: open streams, including idle ones.
    :ivar requests: all requests so far, each attempt counted.
    :ivar rtt: round-trip time in seconds; ``None`` if not measured yet.
    :ivar problem: why the agent's service is down; empty if it is not.
    :ivar agent: an ID that all tunnels of one agent process share; empty if unknown.
    :ivar of_previous_process: whether a process that was replaced holds the tunnel. Then only ``key`` is known.
    :ivar subject: the subject of the agent's token; may be empty.
    :ivar name: the agent's name in the fleet, or else the name of its machine; may be empty.
    :ivar peak_received: the highest recent rate from the agent, in bytes per second; ``peak_sent`` is the rate to it.
    """

    number: int
    key: EndpointKey
    address: str
    version: str
    capabilities: Sequence[str]
    leaving: bool
    age: float
    streams: int
    idle_streams: int
    in_flight: int
    requests: int
    bytes_received: int
    bytes_sent: int
    rtt: float | None
    problem: str = ""
    agent: str = ""
    of_previous_process: bool = False
    subject: str = ""
    name: str = ""
    peak_received: float = 0.0
    peak_sent: float = 0.0


class ITunnels(Interface):
    """Lists the individual tunnels that are connected to this node."""

    def tunnels(
        endpoint: str | None, after: int, limit: int, tenant: TenantId | None = None
    ) -> tuple[Sequence[TunnelStatus], int]:
        """List tunnels, the oldest first.

        :param endpoint: if given, list only this endpoint's tunnels.
        :param after: list only tunnels with a higher number.
        :param limit: maximum number of tunnels to list.
        :param tenant: if given, list only this tenant's tunnels.
        :return: the list, and the total number of such tunnels.
        """


@attrs.frozen
class NodeStatus:
    """A node's ID, state, proxy and admin addresses, and number of tunnels per endpoint, as the admin port reports
    them.
    """

    id: NodeId
    status: str
    proxy_addr: str
    admin_addr: str
    endpoints: Mapping[str, int]

    @property
    def upstreams(self) -> int:
        """The total number of tunnels at the node."""
        return sum(self.endpoints.values())


class INodeView(Interface):
    """A node as its admin port shows it."""

    id = Attribute("The NodeId of this node.")
    ready = Attribute("Whether the node accepts traffic: false while it starts, and once it drains.")
    leaving = Attribute("Whether the node is draining.")

    def nodes() -> Sequence[NodeStatus]:
        """Return all known nodes, starting with the local node. This is slow if they serve very many endpoints."""

    def node(node: NodeId) -> NodeStatus | None:
        """Return the status of a node, or ``None`` if the node is unknown."""

    def statuses() -> Sequence[str]:
        """The status of each known node, including this one, in no particular order."""

    def upstream_endpoints() -> Mapping[str, int]:
        """Return a mapping from each endpoint's name to its number of tunnels at this node."""

    def proxy_endpoints() -> Mapping[str, Sequence[str]]:
        """Return a mapping from each endpoint's name to the addresses of its agents that are connected to this node."""


@attrs.frozen
class GossipStatus:
    """A node as known by gossip.

    :ivar addr: ``host:port`` for gossip and links.
    :ivar generation: increases with each start of the node.
    :ivar status: ``active``, ``suspect``, ``unreachable`` or ``left``.
    :ivar version: the version of the node's newest known change.
    :ivar keys: the number of published keys, including internal ones.
    :ivar deleted: the number of deleted keys that are remembered.
    :ivar since: seconds since the status changed; ``None`` for this node.
    :ivar changed: seconds since the newest change arrived; ``None`` for this node.
    :ivar forgotten_in: seconds until the node is forgotten; ``None`` while it is reachable.
    """

    id: NodeId
    addr: str
    generation: int
    status: str
    version: int
    keys: int
    deleted: int
    since: float | None
    changed: float | None
    forgotten_in: float | None


@attrs.frozen
class GossipKey:
    """A key that a node has published or deleted.

    :ivar key: the key in human-readable form.
    :ivar value: the value, or ``None`` if the key was deleted.
    :ivar internal: whether the key belongs to the gossip protocol itself.
    """

    key: str
    value: str | None
    version: int
    internal: bool


class IGossipView(Interface):
    """The state of gossip, for troubleshooting."""

    def members() -> Sequence[GossipStatus]:
        """Return all known nodes, starting with the local node."""

    def keys(node: NodeId) -> Sequence[GossipKey] | None:
        """The keys of a node, the oldest change first; ``None`` if the node is unknown."""
