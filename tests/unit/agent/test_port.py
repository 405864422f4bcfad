from __future__ import annotations

from typing import cast

import attrs
from prometheus_client.parser import text_string_to_metric_families
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.http.backend import ServiceBackend
from pico.agent.port import add_metrics, make_agent_site
from pico.base.metrics import Metrics
from pico.testing import MemoryNetwork
from tests.unit.agent.endpoints.fake_listener import FakeListener, FakeSession
from tests.unit.node.admin.fake_node import fetch, serve


class AgentSiteTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        clock = self.network.clock
        self.ready = False
        self.first, self.second = (FakeListener(name, clock=clock) for name in "ef")
        metrics = Metrics()
        metrics.counter("pico_a", "A.")
        statuses = [self.first.status, self.second.status]
        serve(self.network, make_agent_site(lambda: statuses, metrics, clock=clock, is_ready=lambda: self.ready))

    def test_ready_describes_every_endpoint(self) -> None:
        self.network.clock.advance(10.0)
        self.first.connect("n1")
        self.second.fail("cannot connect to http://node:8001: connection refused")
        answer = fetch(self.network, "/ready")
        first = {
            "endpoint": "e",
            "connected": True,
            "since": "1970-01-01T00:00:10Z",
            "connections": 1,
            "tunnels": [{"node": "n1", "since": "1970-01-01T00:00:10Z"}],
            "last_error": None,
            "last_error_at": None,
        }
        second = {
            "endpoint": "f",
            "connected": False,
            "since": "1970-01-01T00:00:00Z",
            "connections": 1,
            "tunnels": [],
            "last_error": "cannot connect to http://node:8001: connection refused",
            "last_error_at": "1970-01-01T00:00:10Z",
        }
        self.assertEqual((answer.status, answer.json), (503, {"status": "not ready", "endpoints": [first, second]}))
        self.second.connect()
        self.ready = True
        answer = fetch(self.network, "/ready")
        since = "1970-01-01T00:00:10Z"
        second.update(connected=True, since=since, tunnels=[{"node": None, "since": since}])
        self.assertEqual((answer.status, answer.json), (200, {"status": "ready", "endpoints": [first, second]}))

    def test_health_and_metrics_are_served_but_no_status_of_a_cluster(self) -> None:
        self.assertEqual(fetch(self.network, "/health").status, 200)
        self.assertIn(b"pico_a_total 0.0\n", fetch(self.network, "/metrics").body)
        open_metrics = fetch(self.network, "/metrics", "GET", "Accept: application/openmetrics-text")
        self.assertTrue(open_metrics.body.endswith(b"# EOF\n"))
        answer = fetch(self.network, "/status/cluster/nodes")
        self.assertEqual(
            (answer.status, answer.json),
            (404, {"error": "not found", "detail": "there are /health, /ready, /metrics"}),
        )


@attrs.define
class FakeBackend:
    dials: int
    pool_hits: int
    idle: int


class MetricsTests(SynchronousTestCase):
    def test_listeners_of_one_endpoint_are_added_up(self) -> None:
        metrics = Metrics()
        listeners = [FakeListener(name) for name in ("e", "f", "f")]
        backends = [FakeBackend(1, 2, 3), FakeBackend(10, 20, 30), FakeBackend(100, 200, 300)]
        add_metrics(
            metrics,
            lambda: [
                (each.status, cast(ServiceBackend, backend)) for each, backend in zip(listeners, backends, strict=True)
            ],
        )
        one, two, three = listeners
        one.lose(one.connect("n", FakeSession(1, 2, 3)))
        one.fail("no")
        one.status.refused("e", "never")
        for listener in (two, three):
            listener.connect("n", FakeSession(10, 20, 30))
        two.connect("n2", FakeSession(100, 200, 300))
        found: dict[str, dict[str, float]] = {}
        for family in text_string_to_metric_families(metrics.render(False)[0].decode()):
            for sample in family.samples:
                found.setdefault(sample.name.removeprefix("pico_agent_"), {})[sample.labels["endpoint"]] = sample.value
        self.assertEqual(
            found,
            {
                "tunnels": {"e": 0, "f": 3},
                "tunnels_wanted": {"e": 1, "f": 2},
                "nodes": {"e": 0, "f": 3},
                "reconnects_total": {"e": 0, "f": 1},
                "disconnects_total": {"e": 1, "f": 0},
                "failed_dials_total": {"e": 1, "f": 0},
                "refusals_total": {"e": 1, "f": 0},
                "streams": {"e": 3, "f": 360},
                "service_up": {"e": 1, "f": 2},
                "bytes_received_total": {"e": 1, "f": 120},
                "bytes_sent_total": {"e": 2, "f": 240},
                "service_dials_total": {"e": 1, "f": 110},
                "service_pool_hits_total": {"e": 2, "f": 220},
                "service_idle_connections": {"e": 3, "f": 330},
            },
        )
