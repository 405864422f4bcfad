"""Decides whether a soak test has passed: each operation, event and record arrived exactly once, and no process keeps
growing.
"""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence

import attrs

#: How much a process may grow from the second third of a run to the last third. The first third fills caches and pools.
MAX_GROWTH_MIB = 4.0
MAX_GROWTH_DESCRIPTORS = 8

#: UDP does not promise delivery, and a session ends with its tunnel. This share of the datagrams may stay unanswered.
MAX_DROPPED_SHARE = 0.005


class Ledger:
    """The outcome of every operation, as its client saw it. Operations are numbered from 1.

    :ivar failures: the reason for each failed operation.
    :ivar dropped: the UDP operations that got no answer.
    """

    def __init__(self) -> None:
        self.begun = 0
        self.failures: dict[int, str] = {}
        self.dropped: set[int] = set()

    def begin(self) -> int:
        """Return the number of a new operation."""
        self.begun += 1
        return self.begun

    def fail(self, number: int, reason: str) -> None:
        self.failures[number] = reason

    def drop(self, number: int) -> None:
        self.dropped.add(number)

    def problems(self, arrivals: bytes, datagrams: int) -> list[str]:
        """Compare the clients' view with the service's view.

        :param arrivals: how often the service has received each operation, indexed by its number.
        :param datagrams: the number of UDP operations.
        """
        found = [f"operation {number} failed: {reason}" for number, reason in self.failures.items()]
        for number, count in enumerate(arrivals.ljust(self.begun + 1, b"\0")):
            if not 1 <= number <= self.begun:
                if count:
                    found.append(f"operation {number} reached the service, but no client sent it")
            elif count > 1:
                found.append(f"operation {number} reached the service {count} times")
            elif count == 0 and number not in self.failures and number not in self.dropped:
                found.append(f"operation {number} was answered, but never reached the service")
        if len(self.dropped) > max(1, MAX_DROPPED_SHARE * datagrams):
            found.append(f"{len(self.dropped)} of {datagrams} datagrams got no answer")
        return found


def wrong_events(events: Sequence[dict], expected: Mapping[str, list[str]]) -> list[str]:
    """Compare the events that a receiver has accepted with the types that each agent must have caused, in order."""
    found: dict[str, list[str]] = {name: [] for name in expected}
    for event in events:
        found.setdefault(event["data"].get("name", "the cluster"), []).append(event["type"])
    return [
        f"{name} has caused the events {types} instead of {expected.get(name, [])}"
        for name, types in found.items()
        if types != expected.get(name)
    ]


def wrong_records(records: Sequence[dict], requests: int, websockets: int) -> list[str]:
    """Compare the records of an endpoint's connections with what its clients have sent. All clients have finished."""
    counts = (
        ("requests", sum(each["requests"] for each in records), requests),
        ("WebSockets", sum(each["protocol"] == "upgrade" for each in records), websockets),
        ("connections without an end", sum(each["state"] != "closed" for each in records), 0),
    )
    return [f"the records show {found} {what} instead of {sent}" for what, found, sent in counts if found != sent]


@attrs.frozen
class Sample:
    """The resident memory and the open file descriptors of a process at one time."""

    seconds: float
    memory_mib: float
    descriptors: int


@attrs.frozen
class Trend:
    """How a process has changed after the first third of a run.

    The growth compares the last third with the second third: the median of the memory, and the minimum of the
    descriptors, because requests in flight only ever add descriptors. The slopes are least-squares fits.
    """

    growth_mib: float
    growth_descriptors: int
    mib_per_hour: float
    descriptors_per_hour: float

    @classmethod
    def of(cls, samples: Sequence[Sample]) -> Trend:
        """Compute the trend of at least three samples."""
        third = len(samples) // 3
        settled, middle, last = samples[third:], samples[third : 2 * third], samples[2 * third :]
        hours = [each.seconds / 3600 for each in settled]
        return cls(
            statistics.median(each.memory_mib for each in last) - statistics.median(each.memory_mib for each in middle),
            min(each.descriptors for each in last) - min(each.descriptors for each in middle),
            statistics.linear_regression(hours, [each.memory_mib for each in settled]).slope,
            statistics.linear_regression(hours, [each.descriptors for each in settled]).slope,
        )

    def problems(self, name: str) -> list[str]:
        found = []
        if self.growth_mib > MAX_GROWTH_MIB:
            found.append(f"{name} has grown by {self.growth_mib:.1f} MiB; {MAX_GROWTH_MIB:g} MiB are allowed")
        if self.growth_descriptors > MAX_GROWTH_DESCRIPTORS:
            found.append(
                f"{name} has {self.growth_descriptors} more file descriptors; {MAX_GROWTH_DESCRIPTORS} are allowed"
            )
        return found
