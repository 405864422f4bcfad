"""Tests for :mod:`pico.base.metrics`."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from prometheus_client import CollectorRegistry, GCCollector
from prometheus_client.core import Metric
from prometheus_client.openmetrics.parser import text_string_to_metric_families as open_metrics_families
from prometheus_client.parser import text_string_to_metric_families
from twisted.trial.unittest import SynchronousTestCase

from pico.base.exposition import Description, Kind
from pico.base.metrics import Metrics, method_label, status_label


def _samples(metrics: Metrics) -> dict[tuple[str, tuple[tuple[str, str], ...]], float]:
    text, _ = metrics.render(False)
    return {
        (sample.name, tuple(sorted(sample.labels.items()))): sample.value
        for family in text_string_to_metric_families(text.decode())
        for sample in family.samples
    }


class MetricsTests(SynchronousTestCase):
    def test_counters_and_gauges_are_rendered(self) -> None:
        metrics = Metrics()
        metrics.counter("pico_a", "A.").value += 2
        metrics.gauge("pico_b", "B.", lambda: 7)
        metrics.counters("pico_c", "C.", ["status"], [("500",)])[("200",)].value += 3
        metrics.gauges("pico_d", "D.", ["status"], lambda: [(("active",), 1.0)])
        samples = _samples(metrics)
        self.assertEqual(samples[("pico_a_total", ())], 2)
        self.assertEqual(samples[("pico_b", ())], 7)
        self.assertEqual(samples[("pico_c_total", (("status", "200"),))], 3)
        self.assertEqual(samples[("pico_c_total", (("status", "500"),))], 0)
        self.assertEqual(samples[("pico_d", (("status", "active"),))], 1)

    def test_histogram_buckets_are_cumulative(self) -> None:
        metrics = Metrics()
        histogram = metrics.histogram("pico_h", "H.", (1.0, 2.0))
        for value in (0.5, 1.0, 1.5, 9.0):
            histogram.observe(value)
        samples = _samples(metrics)
        self.assertEqual(samples[("pico_h_bucket", (("le", "1.0"),))], 2)
        self.assertEqual(samples[("pico_h_bucket", (("le", "2.0"),))], 3)
        self.assertEqual(samples[("pico_h_bucket", (("le", "+Inf"),))], 4)
        self.assertEqual(samples[("pico_h_sum", ())], 12)

    def test_each_set_of_labels_has_its_own_buckets(self) -> None:
        metrics = Metrics()
        children = metrics.histograms("pico_h", "H.", ["method"], (1.0,))
        children[("GET",)].observe(3)
        self.assertEqual(_samples(metrics)[("pico_h_count", (("method", "GET"),))], 1)

    def test_grouped_metrics_are_read_together(self) -> None:
        reads: list[int] = []
        metrics = Metrics()

        def read() -> list[list[tuple[tuple[str, ...], float]]]:
            reads.append(1)
            return [[(("x",), 1.0), (("y",), 2.0)], [((), 3.0)]]

        metrics.group(
            [Description("pico_a_total", Kind.COUNTER, "A.", ("l",)), Description("pico_b", Kind.GAUGE, "B.")], read
        )
        self.assertEqual(reads, [])
        samples = _samples(metrics)
        self.assertEqual(len(reads), 1)
        self.assertEqual(
            samples,
            {
                ("pico_a_total", (("l", "x"),)): 1,
                ("pico_a_total", (("l", "y"),)): 2,
                ("pico_b", ()): 3,
            },
        )

    def test_counter_may_be_read_from_elsewhere(self) -> None:
        metrics = Metrics()
        metrics.counter("pico_a", "A.", lambda: 9)
        self.assertEqual(_samples(metrics), {("pico_a_total", ()): 9})

    def test_series_over_the_limit_are_counted_together(self) -> None:
        metrics = Metrics(max_series=3)
        children = metrics.counters("pico_a", "A.", ["x", "y"])
        for number in range(100):
            children[(str(number), "y")].value += 1
        children[("1", "y")].value += 1
        self.assertEqual(
            _samples(metrics),
            {
                ("pico_a_total", (("x", "0"), ("y", "y"))): 1,
                ("pico_a_total", (("x", "1"), ("y", "y"))): 2,
                ("pico_a_total", (("x", "2"), ("y", "y"))): 1,
                ("pico_a_total", (("x", "other"), ("y", "other"))): 97,
            },
        )

    def test_duplicate_name_is_an_error(self) -> None:
        metrics = Metrics()
        metrics.counter("pico_a", "A.")
        self.assertRaises(ValueError, metrics.counter, "pico_a", "A.")
        self.assertRaises(ValueError, metrics.histogram, "pico_a_total", "A.", (1.0,))

    def test_both_formats_hold_the_same_samples(self) -> None:
        metrics = Metrics()
        metrics.counter("pico_a", "A \\ and\nB.").value += 2
        metrics.counters("pico_b", "B.", ["name"])[('"\\\n\u00e9{},',)].value += 1
        metrics.histogram("pico_h_seconds", "H.", (0.5, 1.0)).observe(0.75)
        metrics.register(GCCollector(CollectorRegistry()))
        text, content_type = metrics.render(False)
        self.assertEqual(content_type, b"text/plain; version=0.0.4; charset=utf-8")
        open_text, content_type = metrics.render(True)
        self.assertEqual(content_type, b"application/openmetrics-text; version=1.0.0; charset=utf-8")
        self.assertTrue(open_text.endswith(b"# EOF\n"))
        self.assertNotIn(b"# EOF", text)
        for encoded in (text, open_text):
            self.assertNotIn(b"_created", encoded)
        plain = {
            (sample.name, tuple(sorted(sample.labels.items()))): sample.value
            for family in text_string_to_metric_families(text.decode())
            for sample in family.samples
        }
        # This function of the library has no annotations.
        parse: Callable[[str], Iterable[Metric]] = open_metrics_families
        strict = {
            (sample.name, tuple(sorted(sample.labels.items()))): sample.value
            for family in parse(open_text.decode())
            for sample in family.samples
        }
        self.assertEqual(plain[("pico_b_total", (("name", '"\\\n\u00e9{},'),))], 1)
        own = {key: value for key, value in strict.items() if key[0].startswith("pico")}
        self.assertEqual(own, {key: value for key, value in plain.items() if key[0].startswith("pico")})
        self.assertIn("python_gc_collections_total", {name for name, _ in strict})

    def test_descriptions_include_other_collectors(self) -> None:
        metrics = Metrics()
        metrics.counters("pico_a", "A.", ["status"])
        metrics.histogram("pico_h", "H.", (1.0,))
        metrics.register(GCCollector(CollectorRegistry()))
        found = metrics.descriptions()
        self.assertEqual(found[0], Description("pico_a_total", Kind.COUNTER, "A.", ("status",)))
        self.assertEqual(found[1], Description("pico_h", Kind.HISTOGRAM, "H."))
        self.assertIn("python_gc_collections_total", [each.name for each in found])

    def test_renamed_metrics_are_exposed_under_both_names_and_described_under_one(self) -> None:
        metrics = Metrics()
        metrics.gauge("pico_gossip_health_score", "Health.").value = 3
        samples = text_string_to_metric_families(metrics.render(open_metrics=False)[0].decode())
        values = {sample.name: sample.value for family in samples for sample in family.samples}
        self.assertEqual(values, {"pico_gossip_health_score": 3, "pico_gossip_illness": 3})
        self.assertEqual([each.name for each in metrics.descriptions()], ["pico_gossip_health_score"])

    def test_unknown_methods_share_a_label(self) -> None:
        self.assertEqual(method_label(b"GET"), "GET")
        self.assertEqual(method_label(b"get"), "other")
        self.assertEqual(method_label(b"X" * 100), "other")

    def test_unknown_statuses_share_a_label(self) -> None:
        self.assertEqual([status_label(status) for status in (200, 404, 499, 504)], ["200", "404", "499", "504"])
        self.assertEqual({status_label(status) for status in (0, 299, 555, 999)}, {"other"})
        self.assertLess(len({status_label(status) for status in range(1000)}), 80)
