"""Tests for :mod:`pico.node.upstream.metrics`."""

from __future__ import annotations

from typing import cast

import attrs
from prometheus_client.parser import text_string_to_metric_families
from twisted.internet.error import ConnectionAborted, ConnectionDone, ConnectionLost
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from pico.base.metrics import Metrics
from pico.base.names import DEFAULT_TENANT, EndpointKey, TenantId
from pico.config.server import AdminMetrics
from pico.errors import RemoteProtocolError
from pico.net.deadlines import Deadlines
from pico.net.http.server import ServerSettings
from pico.node.cluster.remote import RemoteUpstream
from pico.node.server.verifiers import AllowAll
from pico.node.upstream.advertised import AdvertisedPorts
from pico.node.upstream.metrics import TunnelTraffic, end_of
from pico.node.upstream.port import UpstreamPort, UpstreamPortSettings
from pico.node.upstream.registry import Registry
from pico.node.upstream.tunnel import TunnelUpstream
from pico.tunnel.errors import TunnelTimedOut
from pico.tunnel.session import TunnelSettings
from pico.tunnel.stream_pool import StreamPoolSettings
from pico.wire.http1.headers import HeaderCache
from tests.unit.node.upstream.port import NO_CHECKS

_DONE = Failure(ConnectionDone())


@attrs.define(eq=False)
class FakeTunnel:
    """A tunnel with given counters."""

    key: EndpointKey
    requests: int = 0
    streams_opened: int = 0
    pool_hits: int = 0
    bytes_received: int = 0
    bytes_sent: int = 0
    streams: int = 0
    idle: int = 0

    @property
    def owner(self) -> str:
        return self.key.tenant


class ConnectionTests(SynchronousTestCase):
    def test_refused_connections_are_counted(self) -> None:
        clock, metrics = Clock(), Metrics()
        port = UpstreamPort(
            Registry(clock),
            checks=NO_CHECKS,
            verifier=AllowAll(),
            settings=UpstreamPortSettings(ServerSettings(), TunnelSettings(), StreamPoolSettings(), max_connections=0),
            advertised=AdvertisedPorts(),
            fleet=None,
            cache=HeaderCache(),
            deadlines=Deadlines(clock),
            metrics=metrics,
        )
        self.assertIsNone(port.buildProtocol(None))
        self.assertIn(b"pico_upstreams_connections_refused_total 1.0\n", metrics.render(False)[0])


class TrafficTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.clock.advance(1000)
        self.metrics = Metrics()
        self.tunnels: dict[TunnelUpstream, None] = {}
        self.traffic = TunnelTraffic(
            self.metrics,
            self.tunnels.keys(),
            self.clock,
            AdminMetrics(max_endpoints=3, retention=60.0),
            lambda owner: 0,
            dict,
        )

    def open(self, endpoint: str, tenant: str = DEFAULT_TENANT) -> FakeTunnel:
        fake = FakeTunnel(EndpointKey(TenantId(tenant), endpoint))
        tunnel = cast(TunnelUpstream, fake)
        self.tunnels[tunnel] = None
        self.traffic.opened(tunnel)
        return fake

    def close(self, fake: FakeTunnel, reason: Failure = _DONE) -> None:
        tunnel = cast(TunnelUpstream, fake)
        self.traffic.closed(tunnel, reason)
        del self.tunnels[tunnel]

    def read(self, name: str) -> dict[str, float]:
        """The samples of a metric by endpoint, with its tenant in front if there is one, or by reason."""
        text = self.metrics.render(False)[0].decode()
        return {
            "/".join(value for _, value in sorted(sample.labels.items(), reverse=True) if value): sample.value
            for family in text_string_to_metric_families(text)
            for sample in family.samples
            if sample.name == name
        }

    def forward(self, endpoint: str, requests: int) -> RemoteUpstream:
        """Send requests to an endpoint of the tenant "t" at another node."""
        remote = cast(RemoteUpstream, FakeTunnel(EndpointKey(TenantId("t"), endpoint)))
        self.traffic.remote_opened(remote)
        remote.requests = requests
        return remote

    def test_requests_to_other_nodes_are_counted_until_their_series_expires(self) -> None:
        self.open("e", "t").requests = 1
        self.forward("e", 2)
        remote = self.forward("f", 4)
        self.clock.advance(1000)
        self.assertEqual(self.read("pico_upstreams_endpoint_requests_total"), {"t/e": 3, "t/f": 4})
        self.assertEqual(self.read("pico_upstreams_endpoint_tunnels"), {"t/e": 1})
        self.traffic.remote_closed(remote)
        self.assertEqual(self.read("pico_upstreams_endpoint_requests_total"), {"t/e": 3, "t/f": 4})
        self.clock.advance(61)
        self.assertEqual(self.read("pico_upstreams_endpoint_requests_total"), {"t/e": 3})

    def test_endpoints_at_other_nodes_give_their_series_to_endpoints_with_tunnels(self) -> None:
        first, *_ = [self.forward(endpoint, 1) for endpoint in "abcd"]
        self.open("e", "t")
        first.requests += 10
        expected = {"t/b": 1, "t/c": 1, "t/e": 0, "other": 11}
        self.assertEqual(self.read("pico_upstreams_endpoint_requests_total"), expected)
        self.traffic.remote_closed(first)
        self.assertEqual(self.read("pico_upstreams_endpoint_requests_total"), expected)

    def test_totals_include_closed_tunnels(self) -> None:
        first, second = self.open("e"), self.open("f")
        for fake in (first, second):
            fake.requests, fake.streams_opened, fake.pool_hits = 10, 4, 6
            fake.bytes_received, fake.bytes_sent = 1000, 500
            fake.streams, fake.idle = 3, 2
        for _ in range(2):
            for name, value in [
                ("pico_upstreams_accepted_total", 2),
                ("pico_upstreams_streams", 6),
                ("pico_upstreams_idle_streams", 4),
                ("pico_upstreams_streams_opened_total", 8),
                ("pico_upstreams_pool_hits_total", 12),
                ("pico_upstreams_bytes_received_total", 2000),
                ("pico_upstreams_bytes_sent_total", 1000),
            ]:
                self.assertEqual(self.read(name), {"": value}, name)
        self.close(first)
        self.assertEqual(self.read("pico_upstreams_streams"), {"": 3})
        self.assertEqual(self.read("pico_upstreams_idle_streams"), {"": 2})
        second.bytes_received += 1
        self.assertEqual(self.read("pico_upstreams_bytes_received_total"), {"": 2001})
        self.assertEqual(self.read("pico_upstreams_pool_hits_total"), {"": 12})

    def test_each_endpoint_is_counted_by_tenant(self) -> None:
        first, second, other = self.open("e"), self.open("e"), self.open("e", "t")
        first.requests, second.requests, other.requests = 1, 2, 4
        self.assertEqual(self.read("pico_upstreams_endpoint_requests_total"), {"e": 3, "t/e": 4})
        self.assertEqual(self.read("pico_upstreams_endpoint_tunnels"), {"e": 2, "t/e": 1})
        self.close(first)
        self.close(second)
        self.assertEqual(self.read("pico_upstreams_endpoint_tunnels"), {"e": 0, "t/e": 1})
        third = self.open("e")
        third.requests, third.bytes_received, third.bytes_sent = 8, 16, 32
        self.assertEqual(self.read("pico_upstreams_endpoint_requests_total"), {"e": 11, "t/e": 4})
        self.assertEqual(self.read("pico_upstreams_endpoint_bytes_received_total"), {"e": 16, "t/e": 0})
        self.assertEqual(self.read("pico_upstreams_endpoint_bytes_sent_total"), {"e": 32, "t/e": 0})

    def test_metrics_of_an_endpoint_expire_after_its_last_tunnel(self) -> None:
        fake = self.open("e")
        fake.requests = fake.bytes_sent = 5
        self.clock.advance(1000)
        self.assertEqual(self.read("pico_upstreams_endpoint_requests_total"), {"e": 5})
        self.close(fake)
        self.clock.advance(59)
        self.assertEqual(self.read("pico_upstreams_endpoint_requests_total"), {"e": 5})
        self.clock.advance(2)
        self.assertEqual(self.read("pico_upstreams_endpoint_requests_total"), {})
        self.assertEqual(self.read("pico_upstreams_bytes_sent_total"), {"": 5})
        self.open("e")
        self.assertEqual(self.read("pico_upstreams_endpoint_requests_total"), {"e": 0})

    def test_endpoints_above_the_limit_are_counted_together(self) -> None:
        tunnels = [self.open(f"e{number}") for number in range(5)]
        for fake in tunnels:
            fake.requests = 1
        expected = {"e0": 1, "e1": 1, "e2": 1, "other": 2}
        self.assertEqual(self.read("pico_upstreams_endpoint_requests_total"), expected)
        for fake in tunnels[:3]:
            self.close(fake)
        self.clock.advance(61)
        self.open("e5").requests = 7
        tunnels[3].requests = 10
        self.assertEqual(self.read("pico_upstreams_endpoint_requests_total"), {"e5": 7, "other": 11})
        self.close(tunnels[3])
        self.close(tunnels[4])
        self.assertEqual(self.read("pico_upstreams_endpoint_requests_total"), {"e5": 7, "other": 11})
        self.assertEqual(self.read("pico_upstreams_endpoint_tunnels"), {"e5": 1, "other": 0})

    def test_tenant_that_comes_and_goes_hides_no_other(self) -> None:
        self.traffic.settings = AdminMetrics(max_endpoints=4)
        kept = self.open("kept", "beta")
        for number in range(5):
            self.close(self.open(f"e{number}", "acme"))
        self.open("new", "beta")
        kept.requests = 7
        expected = {"beta/kept": 7, "beta/new": 0, "acme/e3": 0, "acme/e4": 0}
        self.assertEqual(self.read("pico_upstreams_endpoint_requests_total"), expected)

    def test_tenant_with_many_endpoints_makes_room_for_others(self) -> None:
        tunnels = [self.open(f"e{number}", "acme") for number in range(4)]
        for fake in tunnels:
            fake.requests = 100
        self.open("e", "beta").requests = 1
        # What was counted for an endpoint is not counted a second time.
        expected = {"acme/e1": 100, "acme/e2": 100, "beta/e": 1, "other": 100}
        self.assertEqual(self.read("pico_upstreams_endpoint_requests_total"), expected)
        tunnels[0].requests = 105
        expected["other"] = 105
        self.assertEqual(self.read("pico_upstreams_endpoint_requests_total"), expected)
        self.close(tunnels[0])
        self.assertEqual(self.read("pico_upstreams_endpoint_requests_total"), expected)
        self.assertEqual(self.read("pico_upstreams_endpoint_tunnels")["other"], 1)

    def test_tenants_with_one_endpoint_each_do_not_take_turns(self) -> None:
        for tenant in ("a", "b", "c", "d", "e"):
            self.open("e", tenant)
        self.assertEqual(set(self.read("pico_upstreams_endpoint_tunnels")), {"a/e", "b/e", "c/e", "other"})

    def test_endpoint_named_other_has_no_duplicate_labels(self) -> None:
        self.open("other").requests = 1
        for number in range(4):
            self.open(f"e{number}").requests = 1
        self.assertEqual(self.read("pico_upstreams_endpoint_requests_total"), {"e0": 1, "e1": 1, "e2": 1, "other": 2})
        text = self.metrics.render(False)[0].decode().splitlines()
        self.assertEqual(len([line for line in text if line.startswith("pico_upstreams_endpoint_requests_total{")]), 4)

    def test_closed_tunnels_are_counted_by_reason(self) -> None:
        self.close(self.open("e"))
        self.close(self.open("e"), Failure(TunnelTimedOut()))
        expected = {"closed": 1, "silent": 1, "lost": 0, "protocol error": 0}
        self.assertEqual(self.read("pico_upstreams_closed_total"), expected)
        for error, reason in [
            (ConnectionDone(), "closed"),
            (ConnectionLost("x"), "lost"),
            (ConnectionAborted(), "lost"),
            (ValueError("bug"), "lost"),
            (RemoteProtocolError(1, "bad frame"), "protocol error"),
        ]:
            self.assertEqual(end_of(Failure(error)), reason)
