"""Samples, and the figures computed from them. All functions are pure."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from statistics import median

import attrs

#: Samples by figure and column, one per round.
Samples = dict[str, dict[str, list[float]]]

_MICROSECONDS = {"us": 1, "ms": 1e3, "s": 1e6}


@attrs.frozen
class Load:
    """The result of wrk.

    Latencies are in microseconds, and the CPU time of the programs between client and origin in seconds.
    """

    requests: int
    rate: float
    p50: float
    p99: float
    cpu: float = 0


def parse_wrk(output: str) -> Load:
    """Parse the output of `wrk --latency`.

    :raises ValueError: if it cannot be parsed, or requests failed, which would make the figures meaningless.
    """
    total = re.search(r"^ +(\d+) requests in ", output, re.MULTILINE)
    rate = re.search(r"^Requests/sec: +([\d.]+)$", output, re.MULTILINE)
    latency = {
        percent: float(value) * _MICROSECONDS[unit]
        for percent, value, unit in re.findall(r"^ +(\d+)% +([\d.]+)(us|ms|s) ?$", output, re.MULTILINE)
    }
    if not total or not rate or "Non-2xx" in output or "Socket errors" in output:
        raise ValueError(f"wrk reports errors:\n{output}")
    return Load(int(total[1]), float(rate[1]), latency["50"], latency["99"])


def parse_h2load(output: str) -> tuple[int, float]:
    """Parse the output of h2load.

    :return: the number of requests, and how many per second.
    :raises ValueError: if it cannot be parsed, or requests failed.
    """
    total = re.search(r"^requests: .* (\d+) done, (\d+) succeeded, ", output, re.MULTILINE)
    rate = re.search(r"^finished in \S+, ([\d.]+) req/s", output, re.MULTILINE)
    if not total or not rate or total[1] != total[2] or "Application protocol: h2\n" not in output:
        raise ValueError(f"h2load reports errors:\n{output}")
    return int(total[1]), float(rate[1])


def parse_redis_benchmark(output: str) -> float:
    """Parse the output of `redis-benchmark --csv` for one command.

    :return: the number of requests per second.
    :raises ValueError: if it cannot be parsed.
    """
    rate = re.search(r'^"GET","([\d.]+)"', output, re.MULTILINE)
    if not rate:
        raise ValueError(f"redis-benchmark reports errors:\n{output}")
    return float(rate[1])


def ratios(samples: Sequence[float], others: Sequence[float]) -> list[float]:
    """Divide samples by those of the same round, so that a temporarily slow machine affects both."""
    return [sample / other for sample, other in zip(samples, others, strict=True)]


def show(samples: Sequence[float], *, spread: bool = True) -> str:
    """Format the median, and the range unless there is only one sample.

    :param spread: whether to show the range.
    """
    typical = median(samples)
    if typical >= 100:
        digits = 0
    elif typical >= 10:
        digits = 1
    else:
        digits = 2
    middle, least, most = (f"{value:,.{digits}f}" for value in (typical, min(samples), max(samples)))
    return f"{middle} ({least}…{most})" if spread and len(samples) > 1 else middle


def make_table(samples: Samples, subjects: Mapping[str, Sequence[str]]) -> str:
    """Compare columns with others, as a Markdown table that is also readable in a terminal.

    Ratios have their range. Absolute figures have one only in rows without a ratio, because it depends on the machine.
    Figures without samples are omitted.

    :param subjects: the columns, each with those that it is compared with.
    """
    common = list(dict.fromkeys(other for others in subjects.values() for other in others))
    head = ["", *common]
    for subject, others in subjects.items():
        head += [subject, *(f"÷ {other}" for other in others)]
    rows = [head]
    for figure, sides in samples.items():
        if sides.keys().isdisjoint(subjects):
            continue
        row = [figure, *(show(sides[each], spread=False) if each in sides else "" for each in common)]
        for subject, others in subjects.items():
            own = sides.get(subject)
            found = [sides.get(other) for other in others]
            row.append(show(own, spread=not any(found)) if own else "")
            row += [show(ratios(own, other)) if own and other else "" for other in found]
        rows.append(row)
    return format_table(rows)


def format_table(rows: Sequence[Sequence[str]]) -> str:
    """Format a heading and its rows as a Markdown table with aligned columns."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    rows = [rows[0], ["-" * widths[0], *("-" * (width - 1) + ":" for width in widths[1:])], *rows[1:]]
    return "".join(f"| {row[0]:{widths[0]}} | {' | '.join(map(str.rjust, row[1:], widths[1:]))} |\n" for row in rows)
