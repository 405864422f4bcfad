from __future__ import annotations

import re

from twisted.trial.unittest import SynchronousTestCase

from dev.generate.files import ROOT
from dev.generate.metrics import agent_metrics, node_metrics
from pico.base.exposition import Description, Kind

#: Metrics that dashboards for Piko use, with ``pico_`` in place of ``piko_``.
_LIKE_PIKO = {
    "pico_proxy_requests_in_flight": (Kind.GAUGE, set()),
    "pico_proxy_requests_total": (Kind.COUNTER, {"status", "method"}),
    "pico_proxy_request_latency_seconds": (Kind.HISTOGRAM, {"status", "method"}),
    "pico_proxy_request_size_bytes": (Kind.HISTOGRAM, set()),
    "pico_proxy_response_size_bytes": (Kind.HISTOGRAM, set()),
    "pico_upstreams_connected_upstreams": (Kind.GAUGE, set()),
    "pico_upstreams_registered_endpoints": (Kind.GAUGE, set()),
    "pico_upstreams_upstream_requests_total": (Kind.COUNTER, set()),
    "pico_cluster_nodes": (Kind.GAUGE, {"status"}),
    "pico_agent_requests_in_flight": (Kind.GAUGE, {"endpoint"}),
    "pico_agent_requests_total": (Kind.COUNTER, {"status", "method", "endpoint"}),
    "pico_agent_request_latency_seconds": (Kind.HISTOGRAM, {"status", "method", "endpoint"}),
    "pico_agent_request_size_bytes": (Kind.HISTOGRAM, {"endpoint"}),
    "pico_agent_response_size_bytes": (Kind.HISTOGRAM, {"endpoint"}),
}


class MetricNameTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.all: list[Description] = [*node_metrics(), *agent_metrics()]

    def test_manual_dashboards_and_alerts_name_only_metrics_that_exist(self) -> None:
        known = {each.name for each in self.all}
        for path in (
            *(ROOT / "docs").rglob("*.md"),
            *(ROOT / "etc").rglob("*.json"),
            ROOT / "etc/prometheus/alerts.yaml",
        ):
            for name in re.findall(r"\bpico_[a-z]+_[a-z_]+\b(?!_)", path.read_text(encoding="utf-8")):
                if not name.endswith("_"):
                    self.assertIn(re.sub(r"_(bucket|sum|count)$", "", name), known, path.name)

    def test_metrics_of_piko_have_the_same_name_type_and_labels(self) -> None:
        found = {each.name: (each.kind, set(each.labels)) for each in self.all}
        for name, expected in _LIKE_PIKO.items():
            self.assertEqual(found.get(name), expected, name)

    def test_names_follow_the_conventions_of_prometheus(self) -> None:
        for each in self.all:
            self.assertRegex(each.name, r"^(pico|process|python)_[a-z0-9_]+$")
            self.assertEqual(each.name.endswith("_total"), each.kind == Kind.COUNTER, each.name)
            self.assertTrue(each.help, each.name)
            if each.name.startswith("pico"):
                self.assertRegex(each.help, r"^[A-Z0-9].*\.$", each.name)
