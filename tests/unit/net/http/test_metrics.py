"""Tests for :mod:`pico.net.http.access_log`."""

from __future__ import annotations

from prometheus_client.parser import text_string_to_metric_families
from twisted.trial.unittest import SynchronousTestCase

from pico.base.metrics import Metrics
from pico.net.http.access_log import RequestMetricFamilies, RequestMetrics
from pico.net.http.client import FailureKind
from pico.net.http.exchange import Exchange
from tests.heads import request_head
from tests.unit.net.http.intermediary import MemoryIntermediary


class RequestMetricsTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.metrics = Metrics()
        self.intermediary = MemoryIntermediary()
        self.intermediary.client()

    def finish(
        self,
        request_metrics: RequestMetrics,
        status: int = 200,
        method: bytes = b"GET",
        *,
        seconds: float = 0.0,
        bytes_in: int = 0,
        bytes_out: int = 0,
        failure: FailureKind | None = None,
    ) -> None:
        head = request_head(method + b" / HTTP/1.1\r\nHost: e\r\n\r\n")
        exchange = Exchange(self.intermediary, self.intermediary.servers[0], head, 10.0)
        exchange.status = status
        exchange.bytes_in = bytes_in
        exchange.bytes_out = bytes_out
        exchange.failure = failure
        request_metrics.in_flight += 1
        request_metrics.finished(exchange, 10.0 + seconds)

    def read(self, name: str) -> dict[tuple[str, ...], float]:
        """The samples of a metric by their label values, in the order of the label names."""
        return {
            tuple(value for _, value in sorted(sample.labels.items())): sample.value
            for family in text_string_to_metric_families(self.metrics.render(False)[0].decode())
            for sample in family.samples
            if sample.name == name
        }

    def test_only_requests_in_flight_are_counted_when_metrics_are_off(self) -> None:
        self.metrics = Metrics(counting=False)
        request_metrics = RequestMetricFamilies(self.metrics, "p").of()
        request_metrics.in_flight += 1
        self.finish(request_metrics, failure=FailureKind.LOST)
        self.assertEqual(self.read("p_requests_total"), {})
        self.assertEqual(set(self.read("p_failures_total").values()), {0.0})
        self.assertEqual(self.read("p_requests_in_flight"), {(): 1.0})

    def test_requests_are_counted_by_method_and_status(self) -> None:
        request_metrics = RequestMetricFamilies(self.metrics, "p").of()
        for status, method in [(200, b"GET"), (200, b"GET"), (404, b"GET"), (200, b"POST")]:
            self.finish(request_metrics, status, method)
        self.assertEqual(self.read("p_requests_total"), {("GET", "200"): 2, ("GET", "404"): 1, ("POST", "200"): 1})
        self.assertEqual(self.read("p_requests_in_flight"), {(): 0})

    def test_latencies_and_sizes_are_sorted_into_buckets(self) -> None:
        request_metrics = RequestMetricFamilies(self.metrics, "p").of()
        self.finish(request_metrics, seconds=0.2, bytes_in=256, bytes_out=257)
        self.finish(request_metrics, seconds=89.0)
        latency = self.read("p_request_latency_seconds_bucket")
        self.assertEqual([latency[(bound, "GET", "200")] for bound in ("0.1", "0.25", "10.0", "+Inf")], [0, 1, 1, 2])
        self.assertAlmostEqual(self.read("p_request_latency_seconds_sum")[("GET", "200")], 89.2)
        self.assertEqual(self.read("p_request_size_bytes_bucket")[("256.0",)], 2)
        self.assertEqual(self.read("p_response_size_bytes_bucket")[("256.0",)], 1)
        self.assertEqual(self.read("p_response_size_bytes_bucket")[("1024.0",)], 2)
        self.assertEqual(self.read("p_request_size_bytes_sum"), {(): 256})

    def test_failures_are_counted_from_zero(self) -> None:
        request_metrics = RequestMetricFamilies(self.metrics, "p").of()
        self.assertEqual(self.read("p_failures_total"), {(kind.value,): 0 for kind in FailureKind})
        self.finish(request_metrics, failure=FailureKind.LOST)
        self.assertEqual(self.read("p_failures_total")[("lost",)], 1)

    def test_additional_labels_have_metrics_of_their_own(self) -> None:
        families = RequestMetricFamilies(self.metrics, "p", ["endpoint"])
        self.finish(families.of("e"))
        self.finish(families.of("f"), bytes_in=5)
        families.of("f").in_flight += 1
        self.assertEqual(self.read("p_requests_total"), {("e", "GET", "200"): 1, ("f", "GET", "200"): 1})
        self.assertEqual(self.read("p_requests_in_flight"), {("e",): 0, ("f",): 1})
        self.assertEqual(self.read("p_request_size_bytes_sum"), {("e",): 0, ("f",): 5})
        self.assertEqual(self.read("p_failures_total")[("f", "lost")], 0)

    def test_unregistered_methods_and_statuses_share_a_series(self) -> None:
        request_metrics = RequestMetricFamilies(self.metrics, "p").of()
        for number in range(1000):
            self.finish(request_metrics, number, b"M%d" % number)
            self.finish(request_metrics, 200, b"M%d" % number)
            self.finish(request_metrics, number)
        found = self.read("p_requests_total")
        self.assertLess(len(found), 200)
        self.assertEqual(sum(found.values()), 3000)
        self.assertEqual(found[("other", "200")], 1001)
