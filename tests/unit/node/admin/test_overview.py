from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import NodeId
from pico.node.admin.overview import (
    MAX_ROWS,
    Certificate,
    DownService,
    NodeOverview,
    Overview,
    TunnelSpeed,
    attention,
    combine,
    sums,
)
from pico.node.admin.page import Frame, Selection, parts, span
from pico.node.admin.traffic import EndpointTraffic, FailedRequest
from pico.node.interfaces import NodeStatus

NODES = [
    NodeStatus(NodeId("a"), "active", "", "", {"shop": 2, "acme/x": 1}),
    NodeStatus(NodeId("b"), "active", "", "", {"shop": 1}),
]


def error(endpoint: str, time: float = 0.0) -> FailedRequest:
    return FailedRequest(time, endpoint, "GET", "/<a>", 502, "it broke", "0123456789abcdef")


class OverviewTests(SynchronousTestCase):
    def combine(self, *reports: NodeOverview, nodes: list[NodeStatus] = NODES, tenant: str = "") -> Overview:
        return combine(nodes, {each.id: each for each in reports}, {"b": 40.0}, now=1000.0, ready=True, tenant=tenant)

    def test_agent_with_several_tunnels_counts_once(self) -> None:
        for at_b, shown, total in [
            (["one"], "1 agent, 3 tunnels", "Agents</dt><dd>1<"),
            (["two"], "2 agents, 3 tunnels", "Agents</dt><dd>2<"),
            ([], "<td>3 tunnels", "Tunnels</dt><dd>4<"),
        ]:
            overview = self.combine(
                NodeOverview("a", 1000, 0, agents={"shop": ["one", "one"], "acme/x": ["one"]}),
                NodeOverview("b", 1000, 0, agents={"shop": at_b}),
            )
            made = parts(overview, Frame("c", lambda name: ""), Selection())
            self.assertIn(shown, made["list"])
            self.assertIn(total, made["state"])

    def test_tunnels_of_all_nodes_are_shown_with_their_speed_and_the_slowest_first(self):
        overview = self.combine(
            NodeOverview("a", 1000, 0, speeds={"shop": [TunnelSpeed("10.0.0.1:1", 3.2, 0, 12_500)]}),
            NodeOverview("b", 1000, 0, speeds={"shop": [TunnelSpeed("<b>", 41.0, 1_200_000, 500)]}),
        )
        shown = parts(overview, Frame("c", lambda name: ""), Selection())["list"]
        self.assertRegex(shown, r"&lt;b&gt;: 9.6 Mbit/s from the agent.*>41 ms, 9.6 Mbit/s<.*>3.2 ms, 100 kbit/s<")

    def test_idle_endpoints_of_a_large_fleet_are_counted_and_found_without_a_row(self):
        many = {f"device-{number}": 1 for number in range(MAX_ROWS + 1000)}
        nodes = [
            NodeStatus(NodeId("a"), "active", "", "", many),
            NodeStatus(NodeId("b"), "active", "", "", {"last": 2}),
        ]
        busy = NodeOverview("b", 1000.0, 0.0, endpoints={f"device-{MAX_ROWS + 9}": EndpointTraffic(1.0, [60])})
        overview, frame = self.combine(busy, nodes=nodes), Frame("", lambda name: "")
        self.assertEqual(len(overview.endpoints), MAX_ROWS)
        shown = parts(overview, frame, Selection())
        self.assertIn(f"Endpoints</dt><dd>{MAX_ROWS + 1001:,}<", shown["state"])
        self.assertIn(f"Tunnels</dt><dd>{MAX_ROWS + 1002:,}<", shown["state"])
        self.assertIn(f"device-{MAX_ROWS + 9}<", shown["list"])
        self.assertIn("endpoint-last", parts(overview, frame, Selection("LAST"))["list"])

    def test_series_that_end_together_are_added(self) -> None:
        self.assertEqual(sums([[1, 2, 3], [10], []]), [1, 2, 13])
        self.assertEqual(sums([]), [])

    def test_endpoints_have_the_traffic_of_all_nodes(self) -> None:
        overview = self.combine(
            NodeOverview("a", 1000, 400, requests=[12], endpoints={"shop": EndpointTraffic(1.0, [1, 2], [1, 0])}),
            NodeOverview(
                "b",
                1000,
                900,
                requests=[24],
                endpoints={"shop": EndpointTraffic(2.0, [3]), "old": EndpointTraffic(0, (), offline_since=900.0)},
            ),
        )
        rows = {row.name: row for row in overview.endpoints}
        shop = rows["shop"]
        self.assertEqual((shop.nodes, shop.rate, shop.requests, shop.failing), ({"a": 2, "b": 1}, 3.0, [1, 5], 1 / 6))
        self.assertEqual((rows["old"].offline, rows["acme/x"].offline), (100.0, None))
        self.assertEqual([(node.rate, node.seconds) for node in overview.nodes], [(1.0, 600), (2.0, 100)])
        self.assertEqual((overview.requests, attention(overview)), ([36], []))

    def test_endpoints_of_a_silent_node_are_offline_unless_another_one_has_them(self) -> None:
        nodes = [NODES[0], NodeStatus(NodeId("b"), "unreachable", "", "", {"shop": 1, "docs": 1})]
        rows = self.combine(NodeOverview("a", 1000, 0), nodes=nodes).endpoints
        self.assertEqual({row.name: row.offline for row in rows}, {"shop": None, "acme/x": None, "docs": 40.0})

    def test_problems_have_a_next_step_and_the_urgent_ones_come_first(self) -> None:
        failing = EndpointTraffic(0, [3, 4], [0, 3])
        report = NodeOverview(
            "a",
            1000,
            0,
            problems=["the log cannot be written; free some disk space"],
            endpoints={"shop": failing},
            last_errors=[error("shop")],
            down=[DownService("shop", "10.0.0.1:5", "status 503")],
            certificates=[
                Certificate("a.org", "2026-12-24T00:00:00Z", problem="DNS says no"),
                Certificate("b.org", "x"),
            ],
        )
        nodes = [NODES[0], NodeStatus(NodeId("b"), "unreachable", "", "", {})]
        found = [str(each) for each in attention(self.combine(report, nodes=nodes))]
        self.assertEqual(
            found,
            [
                "node b is unreachable; check that it runs, and the network between the nodes",
                "node a: the log cannot be written; free some disk space",
                "the certificate of a.org could not be renewed, and ends on 2026-12-24; DNS says no",
                "the service of shop is down: status 503; start it, where the agent 10.0.0.1:5 runs",
                "43 % of the requests for shop failed in the last 5 minutes; it broke; its log says why",
            ],
        )

    def test_tenant_sees_only_its_part(self) -> None:
        overview = self.combine(NodeOverview("a", 1000, 0), tenant="acme")
        self.assertEqual([row.name for row in overview.endpoints], ["acme/x"])
        self.assertEqual((overview.nodes, overview.problems), ([], []))
        html = "".join(parts(overview, Frame("c", lambda name: ""), Selection()).values())
        self.assertNotIn("shop", html)
        self.assertNotIn("> on a", html)


class PageTests(SynchronousTestCase):
    def test_texts_from_outside_are_escaped(self) -> None:
        name = "<script>\"'"
        nodes = [NodeStatus(NodeId("a"), "active", "", "", {name: 1})]
        report = NodeOverview("a", 1000, 0, last_errors=[error(name)], problems=[f"{name}; {name}"])
        overview = combine(nodes, {"a": report}, {}, now=1000.0, ready=True)
        html = "".join(parts(overview, Frame(name, lambda name: f"http://{name}"), Selection(name)).values())
        self.assertNotIn("<script>", html)
        self.assertNotIn("<a>", html)
        self.assertIn('value="&lt;script&gt;&quot;&#x27;"', html)

    def test_selection_comes_from_the_query(self) -> None:
        for arguments, selection in (
            ({}, Selection()),
            ({"q": " a ", "sort": "name", "from": "100"}, Selection("a", "name", 100)),
            ({"sort": "x", "from": "-1"}, Selection()),
            ({"from": "\N{SUPERSCRIPT TWO}"}, Selection()),
        ):
            self.assertEqual(Selection.of(arguments), selection)
        self.assertEqual(Selection("a&b", "name", 5).link("requests", 100), "?q=a%26b&from=100")

    def test_spans_have_their_largest_unit(self) -> None:
        for seconds, text in ((0, "0 s"), (119, "119 s"), (120, "2 min"), (7300, "2 h"), (41 * 86_400, "41 days")):
            self.assertEqual(span(seconds), text)
