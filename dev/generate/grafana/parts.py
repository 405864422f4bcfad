"""Dashboards, rows, panels and queries.

Queries may use Grafana's ``$__rate_interval`` and the variables of their dashboard: ``$node`` and ``$agent`` (values of
``instance``), and ``$endpoint``.
"""

from __future__ import annotations

from collections.abc import Sequence

import attrs

GREEN = "green"
YELLOW = "yellow"
RED = "red"

#: Lower bounds and their colours.
Thresholds = Sequence[tuple[float, str]]

#: Any value above zero is an error.
NONE_WANTED: Thresholds = ((1, RED),)

#: Any value above zero is a warning.
NONE_EXPECTED: Thresholds = ((1e-9, YELLOW),)


@attrs.frozen
class Query:
    """A PromQL query.

    :ivar legend: template for the names of its series.
    """

    text: str
    legend: str = ""


@attrs.frozen
class Panel:
    """A panel.

    :ivar about: its description: what the values mean, and what to do about them.
    :ivar kind: Grafana's panel type: ``stat``, ``bargauge`` or ``timeseries``.
    :ivar unit: Grafana's unit: ``short``, ``reqps``, ``percentunit``, ``s``, ``bytes``, ``Bps``, ``ops``.
    :ivar width: in columns; a dashboard has 24.
    :ivar see: name of a dashboard to link to.
    """

    title: str
    about: str
    queries: Sequence[Query]
    kind: str = "timeseries"
    unit: str = "short"
    width: int = 8
    thresholds: Thresholds = ()
    stacked: bool = False
    see: str = ""


@attrs.frozen
class Row:
    """Panels under one heading."""

    title: str
    panels: Sequence[Panel]


@attrs.frozen
class Variable:
    """A variable whose values are those of a metric's label."""

    name: str
    title: str
    metric: str
    label: str


@attrs.frozen
class Dashboard:
    """A dashboard.

    :ivar name: name of its file; the URL contains ``pico-NAME``.
    """

    name: str
    title: str
    about: str
    variables: Sequence[Variable]
    rows: Sequence[Row]

    @property
    def panels(self) -> Sequence[Panel]:
        """The panels of all rows."""
        return [panel for row in self.rows for panel in row.panels]


NODE = Variable("node", "Node", "pico_node_ready", "instance")
ENDPOINT = Variable("endpoint", "Endpoint", "pico_upstreams_endpoint_tunnels", "endpoint")
AGENT = Variable("agent", "Agent", "pico_agent_tunnels", "instance")
AGENT_ENDPOINT = Variable("endpoint", "Endpoint", "pico_agent_tunnels", "endpoint")


def number(
    title: str, about: str, text: str, *, unit: str = "short", thresholds: Thresholds = (), see: str = ""
) -> Panel:
    """Make a panel with a single number."""
    return Panel(title, about, [Query(text)], kind="stat", unit=unit, width=4, thresholds=thresholds, see=see)


def lines(title: str, about: str, *queries: tuple[str, str], unit: str = "short", width: int = 8) -> Panel:
    """Make a time series panel.

    :param queries: pairs of query and legend.
    """
    return Panel(title, about, [Query(*query) for query in queries], unit=unit, width=width)


def bars(title: str, about: str, text: str, legend: str, *, unit: str = "short", thresholds: Thresholds = ()) -> Panel:
    """Make a bar gauge of current values."""
    return Panel(title, about, [Query(text, legend)], kind="bargauge", unit=unit, thresholds=thresholds)
