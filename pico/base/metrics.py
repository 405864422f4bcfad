"""Metrics that are cheap to update: a counter is an object with an attribute, and ``requests.value += 1`` is all.

Label values must come from bounded sets, see :func:`method_label` and :func:`status_label`. A family has at most
:data:`MAX_SERIES` series; further label values are counted together.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, Generic, TypeVar

from pico.base.exposition import Description, Exposition, Kind, Samples
from pico.base.former_names import METRICS as FORMER_NAMES
from pico.base.former_names import REASONS as FORMER_REASONS

if TYPE_CHECKING:
    from prometheus_client.registry import Collector

#: Upper bounds in seconds, the same as in Piko.
LATENCY_BUCKETS: Final = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
#: Upper bounds in bytes, 256 · 4ⁿ.
SIZE_BUCKETS: Final = tuple(float(256 * 4**n) for n in range(8))

#: The label value that collects all values without a series of their own.
OTHER: Final = "other"

#: The maximum number of series per family.
MAX_SERIES: Final = 10_000

_METHODS: Final = {
    method: method.decode()
    for method in (b"GET", b"HEAD", b"POST", b"PUT", b"DELETE", b"CONNECT", b"OPTIONS", b"TRACE", b"PATCH")
}

#: The registered statuses, and 499 for clients that disconnected early.
_STATUSES: Final = {int(status): str(int(status)) for status in HTTPStatus} | {499: "499"}


def method_label(method: bytes) -> str:
    """Return the label value for a request method. Methods outside RFC 9110 and RFC 5789 are labelled ``other``."""
    return _METHODS.get(method, OTHER)


def status_label(status: int) -> str:
    """Return the label value for a response status. Unregistered statuses are labelled ``other``."""
    return _STATUSES.get(status, OTHER)


class Number:
    """One series of a counter or gauge."""

    __slots__ = ("value",)

    def __init__(self) -> None:
        self.value: float = 0.0


class Histogram:
    """One series of a histogram."""

    __slots__ = ("_first", "bounds", "counts", "total")

    def __init__(self, bounds: Sequence[float]) -> None:
        self._first: float = bounds[0]
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.total = 0.0

    def observe(self, value: float) -> None:
        if value <= self._first:
            self.counts[0] += 1
        else:
            self.counts[bisect_left(self.bounds, value)] += 1
        self.total += value


Child = TypeVar("Child")


class Children(dict[tuple[str, ...], Child], Generic[Child]):
    """The series of a family by their label values, created on first use."""

    def __init__(self, make: Callable[[], Child], limit: int) -> None:
        """:param limit: the maximum number of series. Further label values share one additional series labelled
        ``other``.
        """
        super().__init__()
        self._make = make
        self._limit = limit

    def __missing__(self, labels: tuple[str, ...]) -> Child:
        if len(self) >= self._limit:
            labels = (OTHER,) * len(labels)
            child = self.get(labels)
            if child is not None:
                return child
        child = self[labels] = self._make()
        return child


class Metrics:
    """The metrics of a process."""

    def __init__(self, max_series: int = MAX_SERIES, *, counting: bool = True) -> None:
        """:param counting: whether to count requests; false only to measure what that costs."""
        self.counting = counting
        self._max_series = max_series
        self._descriptions: dict[str, Description] = {}
        #: Pairs of metric names and the function that renders those metrics.
        self._families: list[tuple[Sequence[str], Callable[[Exposition], None]]] = []
        self._foreign: list[Collector] = []

    def counter(self, name: str, help_text: str, read: Callable[[], float] | None = None) -> Number:
        """Register a counter without labels.

        :param name: the metric's name without the suffix ``_total``.
        :param read: returns the value when metrics are rendered; by default the returned object holds it.
        """
        number = Number()
        get = read or (lambda: number.value)
        self.group([Description(name + "_total", Kind.COUNTER, help_text)], lambda: [[((), get())]])
        return number

    def gauge(self, name: str, help_text: str, read: Callable[[], float] | None = None) -> Number:
        """Make a gauge without labels, see :meth:`counter`."""
        number = Number()
        get = read or (lambda: number.value)
        self.group([Description(name, Kind.GAUGE, help_text)], lambda: [[((), get())]])
        return number

    def counters(
        self, name: str, help_text: str, labels: Sequence[str], known: Iterable[tuple[str, ...]] = ()
    ) -> Children[Number]:
        """Make a counter with labels.

        :param known: label values to show from the start, so that Prometheus sees their first increase.
        """
        children = Children(Number, self._max_series)
        for values in known:
            children[values] = Number()
        self.totals(name, help_text, labels, lambda: [(values, number.value) for values, number in children.items()])
        return children

    def totals(self, name: str, help_text: str, labels: Sequence[str], read: Callable[[], Samples]) -> None:
        """Make a counter with labels, whose samples are read when metrics are rendered; see :meth:`counter`."""
        self.group([Description(name + "_total", Kind.COUNTER, help_text, tuple(labels))], lambda: [read()])

    def gauges(self, name: str, help_text: str, labels: Sequence[str], read: Callable[[], Samples]) -> None:
        """Make a gauge with labels, whose samples are read when metrics are rendered."""
        self.group([Description(name, Kind.GAUGE, help_text, tuple(labels))], lambda: [read()])

    def group(self, descriptions: Sequence[Description], read: Callable[[], Iterable[Samples]]) -> None:
        """Register counters and gauges whose samples are produced by a single call when metrics are rendered.

        :param read: returns the samples of each metric, in the order of the descriptions.
        """
        for description in descriptions:
            self._describe(description)

        def write(text: Exposition) -> None:
            for description, samples in zip(descriptions, read(), strict=True):
                if reasons := FORMER_REASONS.get(description.name):
                    samples = list(samples)
                    samples += [((reasons[labels[0]],), value) for labels, value in samples if labels[0] in reasons]
                former = FORMER_NAMES.get(description.name)
                if former is not None:
                    samples = list(samples)
                    text.add(Description(former, description.kind, description.help, description.labels), samples)
                text.add(description, samples)

        self._families.append(([description.name for description in descriptions], write))

    def histogram(self, name: str, help_text: str, bounds: Sequence[float]) -> Histogram:
        return self.histograms(name, help_text, (), bounds)[()]

    def histograms(
        self, name: str, help_text: str, labels: Sequence[str], bounds: Sequence[float]
    ) -> Children[Histogram]:
        children = Children(lambda: Histogram(bounds), self._max_series)
        description = Description(name, Kind.HISTOGRAM, help_text, tuple(labels))
        self._describe(description)

        def write(text: Exposition) -> None:
            samples = ((values, child.counts, child.total) for values, child in children.items())
            text.add_histogram(description, bounds, samples)

        self._families.append(([name], write))
        return children

    def register(self, collector: Collector) -> None:
        """Include the counters and gauges of a collector for prometheus-client."""
        self._foreign.append(collector)

    def descriptions(self) -> list[Description]:
        return [*self._descriptions.values(), *(description for description, _ in self._of_others())]

    def render(self, open_metrics: bool, *, tenant: str = "") -> tuple[bytes, bytes]:
        """Render metrics as OpenMetrics 1.0 or Prometheus text, and return text and content type.

        :param tenant: if not empty, render only the samples whose ``tenant`` label has this value.
        """
        text = Exposition(open_metrics=open_metrics, only={"tenant": tenant} if tenant else None)
        for _, write in self._families:
            write(text)
        for description, samples in self._of_others():
            text.add(description, samples)
        return text.finish()

    def excerpt(self, names: Container[str]) -> str:
        """Render only the metric groups that contain one of the names, as Prometheus text. This is faster than
        rendering all.
        """
        text = Exposition(open_metrics=False)
        for family, write in self._families:
            if any(name in names for name in family):
                write(text)
        return text.finish()[0].decode()

    def _of_others(self) -> Iterator[tuple[Description, Samples]]:
        for collector in self._foreign:
            for metric in collector.collect():
                name = metric.name + "_total" if metric.type == Kind.COUNTER else metric.name
                labels = tuple(sorted({label for sample in metric.samples for label in sample.labels}))
                samples = [
                    ([sample.labels.get(label, "") for label in labels], sample.value)
                    for sample in metric.samples
                    if sample.name == name
                ]
                yield Description(name, metric.type, metric.documentation, labels), samples

    def _describe(self, description: Description) -> None:
        if description.name in self._descriptions:
            raise ValueError(f"duplicate metric {description.name}")
        self._descriptions[description.name] = description
