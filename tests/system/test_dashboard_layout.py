"""The layout of the dashboard in a browser, from the width of a phone to the width of a desktop screen."""

from __future__ import annotations

from importlib.resources import files

from twisted.trial.unittest import SynchronousTestCase

from pico.node.admin.overview import Certificate, DownService, EndpointRow, NodeRow, Overview, TunnelSpeed
from pico.node.admin.page import Frame, Selection, document, parts
from pico.node.admin.traffic import EndpointTraffic, FailedRequest
from tests.system.page_layout import FAULTS
from tests.unit.testing.browser import Visitor, visit

WIDTHS = (320, 390, 600, 799, 800, 1024, 1199, 1200, 1280, 1366, 1440, 1920)


def busy_cluster(node: str, endpoint: str) -> Overview:
    """Return an overview that fills every table, with names that begin with ``node`` and ``endpoint``."""
    requests, errors = [100 + minute * 37 % 90 for minute in range(60)], [0] * 55 + [90] * 5
    nodes = [f"{node}{number}" for number in (1, 2, 3)]
    traffic = [EndpointTraffic(12_345.0, requests, errors)]
    speeds = [TunnelSpeed("203.0.113.7:40000", 123.4, 123_456_789, 1000)] * 2
    down = [DownService(f"{endpoint}2", "203.0.113.7:40000", "connection refused")]
    return Overview(
        node=nodes[0],
        now=1_800_000_000,
        problems=[f"node {nodes[2]} is unreachable; check that it runs"],
        nodes=[
            NodeRow(nodes[0], "active", 9_000_000, 12_345.0, requests, errors),
            NodeRow(nodes[1], "leaving", 100, 0.5, requests, ()),
            NodeRow(nodes[2], "unreachable", 7000, None, (), ()),
        ],
        endpoints=[
            EndpointRow(
                f"{endpoint}1", dict.fromkeys(nodes, 2), traffic, (9000, 450), (), None, frozenset("ab"), speeds
            ),
            EndpointRow(f"{endpoint}2", {nodes[0]: 1}, traffic, (9000, 1), down),
            EndpointRow(f"{endpoint}3", {}, (), offline=7000),
        ],
        certificates=[Certificate(f"{endpoint}.example.com", "2027-03-01T00:00:00Z")],
        last_errors=[FailedRequest(0, f"{endpoint}1", "POST", f"/{endpoint}", 502, "the response broke off", "f" * 32)],
        requests=requests * 10,
        errors=errors * 10,
    )


def show(test: SynchronousTestCase, html: str) -> Visitor:
    """Open a page of the dashboard with its styles, in a window as wide as a phone."""
    visitor = visit(test, "about:blank", size=(390, 800))
    visitor.page.set_content(f"<!doctype html>{html[html.index('<body>') :]}")
    visitor.page.add_style_tag(content=files("pico.net.pages").joinpath("style.css").read_text("utf-8"))
    return visitor


class LayoutTests(SynchronousTestCase):
    def check(self, name: str, overview: Overview) -> None:
        frame = Frame(overview.node, lambda endpoint: "http://example.com", signed_in=True)
        visitor = show(self, document(frame, parts(overview, frame, Selection()), ""))
        page = visitor.page
        faults = []
        for width in WIDTHS:
            page.set_viewport_size({"width": width, "height": 800})
            visitor.screenshot(f"dashboard-{name}-{width}")
            faults += [f"{width}: {fault}" for fault in page.evaluate(FAULTS)]
        self.assertEqual(faults, [])

    def test_nothing_overlaps_with_the_names_of_the_demo(self) -> None:
        self.check("demo", busy_cluster("pico-1-3fa9c0", "my-tcp-endpoint"))

    def test_nothing_overlaps_with_long_names(self) -> None:
        self.check("long", busy_cluster("productioneuwest" * 4, "customer/" + "previewofbranch" * 8))
