"""Authorizes and serves the routes of the admin port, which :mod:`pico.node.admin.routes` lists.

With ``?forward=<id>``, another node responds; see :mod:`pico.node.admin.forward`.

Requests that change something or cost much are sent with POST. They need a token with the right to operate, if the port
requires tokens. They are also accepted only from the addresses in :data:`SETTING`, by default this machine's own, even
with a token. An address proves nothing for requests that a proxy forwarded or that a web page sent from a browser, so
those are refused.
"""

from __future__ import annotations

import time
from bisect import bisect_right
from collections.abc import Callable, Iterable, Mapping, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from urllib.parse import unquote

import attrs
from twisted.internet.interfaces import IReactorTime
from twisted.web import http

from pico.base.metrics import Metrics
from pico.base.names import ACCOUNT_HEADER, DEFAULT_TENANT, NodeId, TenantId
from pico.config.text import format_time
from pico.errors import ConfigError, PicoError, RemoteProtocolError, RequestError
from pico.net.http.responses import Response
from pico.net.pages.routes import (
    MAX_CONNECTIONS,
    Check,
    Forward,
    Handler,
    error_page,
    health_page,
    json_page,
    make_page,
    make_site,
    number_argument,
    prefers_open_metrics,
    ready_page,
)
from pico.net.pages.site import PageRequest, Site
from pico.node.admin.forward import ARGUMENT, MAX_SHOWN, unknown_node
from pico.node.admin.routes import ROUTES, Needs
from pico.node.interfaces import (
    GossipKey,
    GossipStatus,
    Identity,
    IGossipView,
    INodeView,
    ITunnels,
    IVerifier,
    NodeStatus,
    TunnelStatus,
)
from pico.node.tokens.audit import log_command, log_refusal

SETTING = "admin.allow_control_from"

#: What each path that can be read needs. An unknown path needs the right to read the status.
_NEEDS = {route.path.encode(): route.needs for route in ROUTES if route.method == "GET"}

Network = IPv4Network | IPv6Network


def parse_networks(allow_control_from: Iterable[str]) -> list[Network]:
    """Parse addresses and networks.

    :raises ConfigError: an entry is not a valid address or network.
    """
    try:
        return [ip_network(entry, strict=False) for entry in allow_control_from]
    except ValueError as error:
        raise ConfigError(f"{SETTING}: {error}") from None


class AdminAccess:
    """Authorizes each request to the admin port before the request is routed or forwarded.

    :ivar networks: the addresses that may send POST requests.
    """

    def __init__(
        self,
        node: NodeId,
        allow_control_from: Iterable[str],
        *,
        status: IVerifier,
        operate: IVerifier,
        public_metrics: bool = False,
    ) -> None:
        """:param node: the ID of this node, for error messages.
        :param allow_control_from: the addresses and networks that may send POST requests.
        :param status: verifies the tokens of read-only requests.
        :param operate: verifies the tokens of all other requests.
        :raises ConfigError: an address or network is not valid.
        """
        self.networks = parse_networks(allow_control_from)
        self._node = node
        self.use_verifiers(status, operate, public_metrics=public_metrics)

    def use_verifiers(self, status: IVerifier, operate: IVerifier, *, public_metrics: bool) -> None:
        """Replace the token verifiers, for example after the configuration was reloaded."""
        self._status = status
        self._operate = operate
        self._needs = {**_NEEDS, b"/metrics": Needs.NOTHING} if public_metrics else _NEEDS

    def check(self, request: PageRequest) -> Response | PageRequest:
        """Return an error response if a request is refused; otherwise return the request, with its token's tenant
        added.
        """
        reads = request.method in ("GET", "HEAD")
        route = request.target.partition(b"?")[0]
        needs = self._needs.get(route, Needs.STATUS) if reads else Needs.OPERATE
        # Forwarding costs this node a connection to another one.
        if needs is Needs.NOTHING and not request.arguments.get(ARGUMENT):
            return request
        identity: Identity | None = None
        try:
            identity = (self._operate if needs is Needs.OPERATE else self._status).verify(
                lambda name: request.header(name.decode()).encode("latin-1", "replace")
            )
            if identity.grants is not None:
                raise RemoteProtocolError(401, "not permitted", "a token for several tenants works only below /fleet")
            # Another node would not know that this one has verified a tenant's token.
            of_tenant = needs is Needs.TENANT and not request.arguments.get(ARGUMENT)
            if identity.tenant != DEFAULT_TENANT and not of_tenant:
                raise RemoteProtocolError(
                    401,
                    "not permitted",
                    f"pico.tenant of the token is {identity.tenant!r}, but this concerns all tenants; get a token "
                    "without a tenant",
                )
            if reads:
                return attrs.evolve(request, tenant=identity.tenant)
            self._check_origin(request, identity)
        except RequestError as error:
            log_refusal("admin", request.peer, error.reason, error.detail, sender=error.sender or identity)
            return error_page(error.code, error.reason, error.detail)
        path = route.decode("latin-1")[:MAX_SHOWN]
        node = request.arguments.get(ARGUMENT, "")
        account = request.header(ACCOUNT_HEADER) if request.own else ""
        log_command(f"{request.method} {path}", request.peer, identity, node[:MAX_SHOWN], unquote(account)[:MAX_SHOWN])
        return request

    def _check_origin(self, request: PageRequest, identity: Identity) -> None:
        """Refuse a request that does not come directly from a permitted address."""
        node = self._node
        if request.header("origin"):
            raise RemoteProtocolError(403, "not permitted", f"node {node} does not accept this from web pages")
        if request.header("x-forwarded-for") or request.header("forwarded"):
            raise RemoteProtocolError(
                403,
                "not permitted",
                f"node {node} does not accept this through a proxy; connect to its admin port directly",
            )
        # A process that connects to an address of its own machine has that address, too. In some containers (rootless
        # Podman), so has everyone else, so this is not enough without a token.
        own = request.own and bool(identity.authorization)
        if not self._is_allowed("127.0.0.1" if own else request.peer):
            raise RemoteProtocolError(
                403,
                "not permitted",
                f"node {node} accepts this only from the addresses in its {SETTING}, which does not include "
                f"{request.peer}; run the command on the node's machine, or add the address",
            )

    def _is_allowed(self, peer: str) -> bool:
        try:
            # A link-local address may name an interface.
            address = ip_address(peer.partition("%")[0])
        except ValueError:
            return False
        return any(address in network for network in self.networks)


#: The default and maximum number of tunnels in one response.
DEFAULT_TUNNELS = 1000
MAX_TUNNELS = 10_000

#: The default and maximum number of a node's gossip keys in one response.
DEFAULT_KEYS = 10_000
MAX_KEYS = 100_000

#: The highest value of ``?after=``.
_MAX_AFTER = 2**63

#: Piko's timestamp for "not set".
_NEVER = "0001-01-01T00:00:00Z"


def make_admin_site(
    view: INodeView,
    tunnels: ITunnels,
    gossip: IGossipView | None,
    metrics: Metrics,
    *,
    clock: IReactorTime,
    max_connections: int = MAX_CONNECTIONS,
    time_of_day: Callable[[], float] = time.time,
    forward: Forward | None = None,
    pages: Mapping[str, Handler] | None = None,
    actions: Mapping[str, Handler] | None = None,
    check: Check | None = None,
    mounted: Mapping[str, Handler] | None = None,
) -> Site:
    """Create the protocol factory of the admin port.

    :param gossip: ``None`` for a node that does not gossip.
    :param pages: additional handlers for GET, keyed by absolute path.
    :param actions: the handlers for POST, keyed by absolute path.
    :param check: refuses requests, or finds the tenant whose endpoints they may see.
    :param mounted: see :func:`~pico.net.pages.routes.make_site`.
    """

    def node_id(request: PageRequest) -> NodeId:
        return NodeId(view.id if request.name == "local" else request.name)

    def nodes(request: PageRequest) -> Response:
        # Sorted, so that all nodes show the same list.
        return json_page([_node_summary(node) for node in sorted(view.nodes(), key=lambda node: node.id)])

    def node(request: PageRequest) -> Response:
        found = view.node(node_id(request))
        if found is None:
            return unknown_node(request.name)
        return json_page({**_addresses(found), "endpoints": dict(found.endpoints)})

    def members() -> Sequence[GossipStatus]:
        return sorted(gossip.members(), key=lambda member: member.id) if gossip is not None else []

    def gossip_nodes(request: PageRequest) -> Response:
        return json_page([_member_summary(member, time_of_day()) for member in members()])

    def gossip_node(request: PageRequest) -> Response:
        member = next((member for member in members() if member.id == node_id(request)), None)
        if gossip is None or member is None:
            return unknown_node(request.name, "/status/gossip/nodes")
        keys = gossip.keys(member.id) or ()
        now = time_of_day()
        return _paged(request, DEFAULT_KEYS, MAX_KEYS, lambda after, limit: _member(member, keys, after, limit, now))

    def list_tunnels(request: PageRequest) -> Response:
        def listed(after: int, limit: int) -> dict[str, object]:
            tenant = TenantId(request.tenant) if request.tenant else None
            found, total = tunnels.tunnels(request.arguments.get("endpoint"), after, limit, tenant)
            return {"total": total, "tunnels": [_tunnel(tunnel, time_of_day()) for tunnel in found]}

        return _paged(request, DEFAULT_TUNNELS, MAX_TUNNELS, listed)

    handlers: dict[str, Mapping[str, Handler]] = {
        "POST": actions or {},
        "GET": {
            "/health": health_page,
            "/ready": lambda request: ready_page(bool(view.ready)),
            "/metrics": lambda request: make_page(
                *metrics.render(prefers_open_metrics(request.accept), tenant=request.tenant)
            ),
            "/status/cluster/nodes": nodes,
            "/status/cluster/nodes/*": node,
            "/status/gossip/nodes": gossip_nodes,
            "/status/gossip/nodes/*": gossip_node,
            "/status/upstream/endpoints": lambda request: json_page(_visible(view.upstream_endpoints(), request)),
            "/status/upstream/tunnels": list_tunnels,
            "/status/proxy/endpoints": lambda request: json_page(_visible(view.proxy_endpoints(), request)),
            **(pages or {}),
        },
    }
    served: dict[str, dict[str, Handler]] = {method: {} for method in handlers}
    for route in ROUTES:
        if route.path in handlers[route.method]:
            served[route.method][route.path] = handlers[route.method][route.path]
    assert served == handlers, "a route is missing from ROUTES"
    return make_site(
        served["GET"],
        served["POST"],
        clock=clock,
        max_connections=max_connections,
        forward=forward,
        check=check,
        mounted=mounted,
    )


def drain_actions(view: INodeView, drain: Callable[[], bool], undrain: Callable[[], bool]) -> Mapping[str, Handler]:
    """Return the handlers of ``POST /drain`` and ``POST /undrain``.

    :param drain: starts a drain, and returns whether that changed anything.
    :param undrain: cancels a drain and returns the same. It raises :class:`pico.errors.PicoError` if that is too late.
    """

    def execute(change: Callable[[], bool]) -> Response:
        try:
            changed = change()
        except PicoError as error:
            return error_page(http.CONFLICT, "too late", str(error))
        node = view.node(view.id)
        assert node is not None  # a node knows itself
        return json_page({"id": node.id, "status": node.status, "changed": changed, "upstreams": node.upstreams})

    def on_drain(request: PageRequest) -> Response:
        return execute(drain)

    def on_undrain(request: PageRequest) -> Response:
        return execute(undrain)

    return {"/drain": on_drain, "/undrain": on_undrain}


def _visible(endpoints: Mapping[str, object], request: PageRequest) -> dict[str, object]:
    """Return the endpoints that the client's tenant may see. A prefix test is safe, because names cannot contain
    slashes.
    """
    prefix = f"{request.tenant}/" if request.tenant else ""
    return {name: value for name, value in endpoints.items() if name.startswith(prefix)}


def _paged(request: PageRequest, default: int, highest: int, make: Callable[[int, int], object]) -> Response:
    """Respond with one page of a list, as selected by ``?after=`` and ``?limit=``.

    :param default: the number of items if ``?limit=`` is absent.
    :param highest: the largest allowed ``?limit=``.
    :param make: takes the values of ``after`` and ``limit``, and returns the JSON value.
    """
    try:
        limit = number_argument(request, "limit", default, 1, highest)
        after = number_argument(request, "after", 0, 0, _MAX_AFTER)
    except ValueError as error:
        return error_page(http.BAD_REQUEST, "invalid argument", str(error))
    return json_page(make(after, limit))


def _addresses(node: NodeStatus) -> dict[str, object]:
    return {"id": node.id, "status": node.status, "proxy_addr": node.proxy_addr, "admin_addr": node.admin_addr}


def _node_summary(node: NodeStatus) -> dict[str, object]:
    return {**_addresses(node), "endpoints": len(node.endpoints), "upstreams": node.upstreams}


def _tunnel_status(tunnel: TunnelStatus) -> str:
    if tunnel.of_previous_process:
        return "previous process"
    if tunnel.problem:
        return "service down"
    return "leaving" if tunnel.leaving else "active"


def _tunnel(tunnel: TunnelStatus, now: float) -> dict[str, object]:
    tenant = {} if tunnel.key.tenant == DEFAULT_TENANT else {"tenant": tunnel.key.tenant}
    return {
        "id": tunnel.number,
        "endpoint": tunnel.key.endpoint,
        **tenant,
        "status": _tunnel_status(tunnel),
        **({"problem": tunnel.problem} if tunnel.problem else {}),
        **({"subject": tunnel.subject} if tunnel.subject else {}),
        "agent_addr": tunnel.address,
        "agent_version": tunnel.version,
        "capabilities": list(tunnel.capabilities),
        "since": format_time(now - tunnel.age),
        "rtt_ms": None if tunnel.rtt is None else round(tunnel.rtt * 1000, 3),
        "streams": tunnel.streams,
        "idle_streams": tunnel.idle_streams,
        "in_flight": tunnel.in_flight,
        "requests": tunnel.requests,
        "bytes_received": tunnel.bytes_received,
        "bytes_sent": tunnel.bytes_sent,
        "peak_bytes_received_per_second": round(tunnel.peak_received),
        "peak_bytes_sent_per_second": round(tunnel.peak_sent),
    }


def _member_summary(member: GossipStatus, now: float) -> dict[str, object]:
    return {
        "id": member.id,
        "addr": member.addr,
        "version": member.version,
        "left": member.status == "left",
        "unreachable": member.status == "unreachable",
        "expiry": _NEVER if member.forgotten_in is None else format_time(now + member.forgotten_in),
    }


def _member(member: GossipStatus, keys: Sequence[GossipKey], after: int, limit: int, now: float) -> dict[str, object]:
    """Describe a node as gossip sees it, with the keys that it publishes.

    :param keys: the node's gossip keys, sorted by version.
    """
    first = bisect_right(keys, after, key=lambda key: key.version)
    shown = keys[first : first + limit]
    return {
        **_member_summary(member, now),
        "Entries": [
            {
                "key": key.key,
                "value": key.value or "",
                "version": key.version,
                "internal": key.internal,
                "deleted": key.value is None,
            }
            for key in shown
        ],
        **({"Total": len(keys)} if len(shown) < len(keys) else {}),
    }
