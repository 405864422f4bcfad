from __future__ import annotations

import attrs
import msgspec
from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import DEFAULT_TENANT, EndpointKey, TenantId
from pico.node.admin import traffic
from pico.node.admin.traffic import FailedRequest, Traffic

E = EndpointKey(DEFAULT_TENANT, "e")
OF_ACME = EndpointKey(TenantId("acme"), "e")
FAILED = FailedRequest(600.0, "e", "GET", "/", 502, "it broke", "1")


@attrs.define(eq=False)
class Upstream:
    key: EndpointKey
    requests: int = 0


class TrafficTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.traffic = Traffic()
        self.upstreams = [Upstream(E), Upstream(E)]
        self.total = 0

    def sample(self, now: float, *requests: int) -> None:
        """Let upstreams send some requests, and look at them."""
        for upstream, count in zip(self.upstreams, requests, strict=False):
            upstream.requests += count
            self.total += count
        self.traffic.sample(
            now,
            ((each, each.key, each.requests) for each in self.upstreams),
            {E} if self.upstreams else set(),
            (self.total, 0),
        )

    def test_requests_are_counted_by_minute_and_interval(self) -> None:
        self.sample(600, 1, 2)
        self.sample(612, 12, 12)
        self.sample(660, 0, 6)
        found = self.traffic.endpoints()["e"]
        self.assertEqual((found.requests[-3:], found.rate, len(found.requests)), ([0, 27, 6], 0.5, 60))
        self.assertEqual([*self.traffic.intervals], [(3, 0), (24, 0), (6, 0)])
        self.sample(660 + 3600)
        self.assertEqual(self.traffic.endpoints()["e"].requests, ())

    def test_endpoint_is_offline_once_its_last_tunnel_closes(self) -> None:
        self.sample(600, 5)
        self.upstreams.pop()
        self.sample(612)
        self.assertEqual(self.traffic.endpoints()["e"].offline_since, 0)
        self.upstreams.clear()
        self.sample(624)
        self.sample(636)
        self.assertEqual(self.traffic.endpoints()["e"].offline_since, 624)

    def test_errors_belong_to_their_tenant(self) -> None:
        self.traffic.failed(E, FAILED)
        self.traffic.failed(OF_ACME, msgspec.structs.replace(FAILED, endpoint="acme/e"))
        self.assertEqual([each.endpoint for each in self.traffic.errors()], ["acme/e", "e"])
        self.assertEqual([each.endpoint for each in self.traffic.errors("acme")], ["acme/e"])
        self.assertEqual(
            {name: sum(each.errors) for name, each in self.traffic.endpoints("acme").items()}, {"acme/e": 1}
        )

    def test_tenant_with_many_errors_and_endpoints_displaces_only_its_own(self) -> None:
        self.patch(traffic, "MAX_ERRORS", 4)
        self.patch(traffic, "MAX_ENDPOINTS", 4)
        self.traffic.failed(E, FAILED)
        for number in range(10):
            key = EndpointKey(TenantId("acme"), str(number))
            self.traffic.failed(key, msgspec.structs.replace(FAILED, endpoint=key.name))
        self.assertEqual([each.endpoint for each in self.traffic.errors()], ["acme/9", "acme/8", "acme/7", "e"])
        self.assertEqual({*self.traffic.endpoints()}, {"acme/9", "acme/8", "acme/7", "e"})
