from __future__ import annotations

import json
import re

from twisted.trial.unittest import SynchronousTestCase

from dev.generate.grafana.dashboards import DASHBOARDS
from dev.generate.grafana.model import as_json, as_model
from dev.generate.metrics import agent_metrics, node_metrics


class QueryTests(SynchronousTestCase):
    def test_each_variable_is_used_and_each_used_one_is_defined(self) -> None:
        for dashboard in DASHBOARDS:
            text = " ".join(query.text for panel in dashboard.panels for query in panel.queries)
            self.assertEqual(
                set(re.findall(r"\$(\w+)", text)) - {"__rate_interval"}, {each.name for each in dashboard.variables}
            )

    def test_legends_name_labels_that_the_query_keeps(self) -> None:
        for dashboard in DASHBOARDS:
            for panel in dashboard.panels:
                for query in panel.queries:
                    for label in re.findall(r"{{(\w+)}}", query.legend):
                        kept = re.findall(r"(?:sum|min|max|count) by \(([^)]*)\)", query.text)
                        if kept:
                            self.assertIn(label, ", ".join(kept).split(", "), f"{panel.title}: {query.legend}")

    def test_every_metric_of_pico_is_on_a_dashboard(self) -> None:
        text = " ".join(query.text for each in DASHBOARDS for panel in each.panels for query in panel.queries)
        ours = {each.name for each in (*node_metrics(), *agent_metrics()) if each.name.startswith("pico_")}
        self.assertEqual({name for name in ours if name not in text}, set())


class ReaderTests(SynchronousTestCase):
    def test_panels_have_a_description_and_a_unique_title(self) -> None:
        names = {each.name for each in DASHBOARDS}
        for dashboard in DASHBOARDS:
            titles = [panel.title for panel in dashboard.panels]
            self.assertEqual(len(titles), len(set(titles)), titles)
            for panel in dashboard.panels:
                self.assertRegex(panel.about, r"^[a-zA-Z0-9].*\.$", panel.title)
                if panel.see:
                    self.assertIn(panel.see, names - {dashboard.name})

    def test_first_row_shows_what_needs_action(self) -> None:
        for dashboard in DASHBOARDS:
            first = dashboard.rows[0]
            self.assertTrue(first.title.endswith("?"))
            self.assertEqual({panel.kind for panel in first.panels}, {"stat"})
            self.assertGreaterEqual(sum(bool(panel.thresholds) for panel in first.panels), 4)


class ModelTests(SynchronousTestCase):
    def test_panels_do_not_overlap_and_have_unique_ids(self) -> None:
        for dashboard in DASHBOARDS:
            panels = json.loads(as_json(dashboard))["panels"]
            taken: set[tuple[int, int]] = set()
            for panel in panels:
                place = panel["gridPos"]
                cells = {
                    (x, y)
                    for x in range(place["x"], place["x"] + place["w"])
                    for y in range(place["y"], place["y"] + place["h"])
                }
                self.assertEqual(taken & cells, set(), panel["title"])
                self.assertLessEqual(place["x"] + place["w"], 24)
                taken |= cells
            self.assertEqual(len({panel["id"] for panel in panels}), len(panels))

    def test_thresholds_rise(self) -> None:
        for dashboard in DASHBOARDS:
            for panel in dashboard.panels:
                values = [value for value, _ in panel.thresholds]
                self.assertEqual(values, sorted(values), panel.title)

    def test_every_panel_uses_the_selected_data_source(self) -> None:
        for dashboard in DASHBOARDS:
            panels = json.loads(as_json(dashboard))["panels"]
            for panel in panels:
                if panel["type"] != "row":
                    uids = {panel["datasource"]["uid"], *(each["datasource"]["uid"] for each in panel["targets"])}
                    self.assertEqual(uids, {"${datasource}"})
            self.assertEqual(as_model(dashboard)["uid"], f"pico-{dashboard.name}")
