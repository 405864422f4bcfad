"""Tunnels without agents, and requests that wait for them."""

from __future__ import annotations

from twisted.internet.task import Clock

from pico.base.names import DEFAULT_TENANT, EndpointKey, TenantId
from pico.net.deadlines import Deadlines
from pico.net.http.client import FailureKind
from pico.node.proxy.headers import header_rule
from pico.node.upstream.admission import ConnectingAgent
from pico.node.upstream.tunnel import TunnelUpstream
from pico.tunnel.session import TunnelSession
from pico.tunnel.stream_pool import StreamPoolSettings
from pico.wire.http1.headers import HeaderCache
from tests.unit.net.http.requester import QuietRequester
from tests.unit.tunnel.sessions import LoneSession


class Waiter(QuietRequester):
    """Requests a stream, and records the outcome."""

    def __init__(self, *, peer_host: str = "192.0.2.9", request_id: bytes = b"") -> None:
        super().__init__(peer_host=peer_host, request_id=request_id)
        self.failure: FailureKind | None = None

    def unreachable(self, kind: FailureKind) -> None:
        self.failure = kind


def make_upstream(
    session: TunnelSession | None = None,
    *,
    tenant: TenantId = DEFAULT_TENANT,
    endpoint: str = "e",
    address: str = "192.0.2.1:1",
    max_waiting: int = 2,
    capabilities: tuple[str, ...] = (),
    clock: Clock | None = None,
) -> TunnelUpstream:
    """Make a tunnel.

    :param session: by default one without a peer.
    """
    clock = clock or Clock()
    upstream = TunnelUpstream(
        EndpointKey(tenant, endpoint),
        ConnectingAgent(address, capabilities=capabilities),
        cache=HeaderCache(header_rule),
        deadlines=Deadlines(clock),
        settings=StreamPoolSettings(max_waiting=max_waiting),
    )
    upstream.session = session or LoneSession().session
    return upstream


def load(upstream: TunnelUpstream, requests: int) -> list[Waiter]:
    """Send requests that stay in flight."""
    waiters = [Waiter() for _ in range(requests)]
    for waiter in waiters:
        upstream.acquire(waiter, True)
    return waiters
