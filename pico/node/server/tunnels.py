"""Lists the tunnels of a node, including those that its previous processes still hold."""

from __future__ import annotations

from collections.abc import Sequence

from zope.interface import implementer

from pico.base.names import EndpointKey, TenantId
from pico.node.interfaces import ITunnels, TunnelStatus
from pico.node.server.shared import Node
from pico.node.upstream.open_tunnels import OpenTunnels


@implementer(ITunnels)
class NodeTunnels:
    """Lists the tunnels of all processes of a node. For another process's tunnel, only the endpoint is known."""

    def __init__(self, node: Node, own: OpenTunnels) -> None:
        self._node = node
        self._own = own
        self._started_at = node.clock.seconds()
        #: The numbers assigned to other processes' tunnels, keyed by the endpoint and the tunnel's index in the
        #: endpoint.
        self._numbers: dict[tuple[EndpointKey, int], int] = {}

    def tunnels(
        self, endpoint: str | None, after: int, limit: int, tenant: TenantId | None = None
    ) -> tuple[Sequence[TunnelStatus], int]:
        counts = self._node.view.tunnels_of_other_processes()
        held = [(key, position) for key, count in counts.items() for position in range(count)]
        self._numbers = {each: self._numbers.get(each) or self._own.take_number() for each in held}
        others = [
            self._status_of(key, number)
            for (key, _), number in self._numbers.items()
            if endpoint in (None, key.endpoint) and tenant in (None, key.tenant)
        ]
        own, total = self._own.tunnels(endpoint, after, limit, tenant)
        found = sorted([*own, *(each for each in others if each.number > after)], key=lambda each: each.number)
        return found[:limit], total + len(others)

    def _status_of(self, key: EndpointKey, number: int) -> TunnelStatus:
        return TunnelStatus(
            number=number,
            key=key,
            address="",
            version="",
            capabilities=(),
            leaving=False,
            age=self._node.clock.seconds() - self._started_at,
            streams=0,
            idle_streams=0,
            in_flight=0,
            requests=0,
            bytes_received=0,
            bytes_sent=0,
            rtt=None,
            of_previous_process=True,
        )
