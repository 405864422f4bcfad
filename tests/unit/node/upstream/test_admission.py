"""Tests for :mod:`pico.node.upstream.admission`."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import EndpointKey, TenantId
from pico.errors import RemoteProtocolError
from pico.node.upstream.admission import ConnectingAgent, TenantTunnels, TunnelLimits

GUEST = ConnectingAgent("10.0.0.1:1")


def key(endpoint: str, tenant: str = "acme") -> EndpointKey:
    return EndpointKey(TenantId(tenant), endpoint)


class TenantTunnelsTests(SynchronousTestCase):
    def excess(self, tunnels: TenantTunnels, asked: EndpointKey, limits: TunnelLimits) -> str:
        try:
            tunnels.check(asked, GUEST, limits)
        except RemoteProtocolError as error:
            return error.reason
        return ""

    def test_tunnels_and_endpoints_of_each_tenant_are_limited(self) -> None:
        tunnels = TenantTunnels()
        for each in (key("a"), key("a"), key("b"), key("a", "other")):
            tunnels.add(each, GUEST)
        for limits, asked, excess in [
            (TunnelLimits(), key("c"), ""),
            (TunnelLimits(max_tunnels=4), key("c"), ""),
            (TunnelLimits(max_tunnels=3), key("a"), "too many tunnels of this tenant"),
            (TunnelLimits(max_tunnels=3), key("a", "other"), ""),
            (TunnelLimits(max_endpoints=2), key("a"), ""),
            (TunnelLimits(max_endpoints=2), key("c"), "too many endpoints of this tenant"),
            (TunnelLimits(max_endpoints=1), key("a", "new"), ""),
        ]:
            self.assertEqual(self.excess(tunnels, asked, limits), excess, (limits, asked))
        for each in (key("a"), key("a"), key("b")):
            tunnels.remove(each, GUEST)
        self.assertEqual(self.excess(tunnels, key("a"), TunnelLimits(1, 1)), "")
