"""Renders metrics in the text formats of Prometheus and OpenMetrics 1.0.

prometheus-client could do this too, but rendering blocks the reactor: for a thousand endpoints it takes 30 ms, or 66 ms
for OpenMetrics, and this module 7 ms. The tests compare their output.

https://prometheus.io/docs/instrumenting/exposition_formats/ and
https://github.com/prometheus/OpenMetrics/blob/v1.0.0/specification/OpenMetrics.md
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence

import attrs

TEXT = b"text/plain; version=0.0.4; charset=utf-8"
OPEN_METRICS = b"application/openmetrics-text; version=1.0.0; charset=utf-8"

_TOTAL = "_total"


class Kind:
    """Types of metrics."""

    COUNTER = "counter"
    GAUGE = "gauge"
    HISTOGRAM = "histogram"


@attrs.frozen
class Description:
    """The name, type, help text and label names of a metric family.

    :ivar name: the metric's name, including ``_total`` for a counter.
    :ivar kind: one of the constants in :class:`Kind`.
    """

    name: str
    kind: str
    help: str
    labels: tuple[str, ...] = ()


#: Label values and value of each sample.
Samples = Iterable[tuple[Sequence[str], float]]

#: Label values, counts per bucket (not cumulative) and sum of each histogram.
Histograms = Iterable[tuple[Sequence[str], Sequence[int], float]]


class Exposition:
    """Builds the text of a metrics response."""

    def __init__(self, *, open_metrics: bool, only: Mapping[str, str] | None = None) -> None:
        """:param only: the label values that samples must have. Metrics without these labels are omitted."""
        self._open_metrics = open_metrics
        self._only = only
        self._lines: list[str] = []

    def add(self, description: Description, samples: Samples) -> None:
        """Add a counter or gauge. Without samples, its name and type are still shown."""
        if self._only is not None:
            if not self._only.keys() <= set(description.labels):
                return
            wanted = {description.labels.index(label): value for label, value in self._only.items()}
            samples = [each for each in samples if all(each[0][n] == value for n, value in wanted.items())]
        self._begin(description)
        lines = self._lines
        name = description.name
        names = [f'{label}="' for label in description.labels]
        for values, value in samples:
            lines.append(f"{name}{_labels(names, values)} {_number(value)}\n")

    def add_histogram(self, description: Description, bounds: Sequence[float], samples: Histograms) -> None:
        """Add a histogram.

        :param bounds: upper bounds of all buckets but the last, which is infinite.
        """
        if self._only is not None:
            return
        self._begin(description)
        lines = self._lines
        name = description.name
        names = [f'{label}="' for label in description.labels]
        bucket_names = [*names, 'le="']
        upper = [*map(_number, bounds), "+Inf"]
        for values, counts, total in samples:
            count = 0
            for bound, own in zip(upper, counts, strict=True):
                count += own
                lines.append(f"{name}_bucket{_labels(bucket_names, (*values, bound))} {_number(count)}\n")
            labels = _labels(names, values)
            lines.append(f"{name}_count{labels} {_number(count)}\n{name}_sum{labels} {_number(total)}\n")

    def finish(self) -> tuple[bytes, bytes]:
        """Return the text and its content type."""
        if self._open_metrics:
            return "".join([*self._lines, "# EOF\n"]).encode(), OPEN_METRICS
        return "".join(self._lines).encode(), TEXT

    def _begin(self, description: Description) -> None:
        name = description.name
        text = description.help.replace("\\", "\\\\").replace("\n", "\\n")
        if self._open_metrics:
            # In OpenMetrics, only the samples of a counter have the suffix.
            name = name.removesuffix(_TOTAL) if description.kind == Kind.COUNTER else name
            text = text.replace('"', '\\"')
        self._lines.append(f"# HELP {name} {text}\n# TYPE {name} {description.kind}\n")


def _labels(names: Sequence[str], values: Sequence[str]) -> str:
    """Format the labels of a sample.

    :param names: the label names, each already followed by ``="``.
    """
    if not names:
        return ""
    return "{" + ",".join([f'{name}{_escaped(value)}"' for name, value in zip(names, values, strict=True)]) + "}"


def _escaped(value: str) -> str:
    if "\\" in value or '"' in value or "\n" in value:
        return value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
    return value


def _number(value: float) -> str:
    value = float(value)
    if math.isfinite(value):
        return repr(value)
    if math.isnan(value):
        return "NaN"
    return "+Inf" if value > 0 else "-Inf"
