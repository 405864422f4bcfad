"""Runs the soak test in a network namespace of its own, and exits with status 1 if the test fails."""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import itertools
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

from tests.soak.cluster import Cluster
from tests.soak.traffic import Traffic
from tests.soak.verdict import Sample, Trend
from tests.system.case import Testbed
from tests.system.http_client import fetch
from tests.system.processes import MIB, PICO, ROOT

#: The pause between two changes to the cluster, and between two samples of memory and file descriptors.
_CHANGE_SECONDS = 15
_SAMPLE_SECONDS = 5

#: In a shorter run, caches and pools are still filling, so growth is printed but is not a failure.
_MIN_MINUTES_FOR_TRENDS = 15

_KEPT_LOGS = ROOT / ".test-failures" / "soak"


class Soak:
    """One run: the traffic, the changes and the samples."""

    def __init__(self, cluster: Cluster, minutes: float, rate: float) -> None:
        self._cluster = cluster
        self._minutes = minutes
        self._traffic = Traffic(cluster, rate)
        self._samples: dict[str, list[Sample]] = {name: [] for name in cluster.lasting_processes}
        self._changes: Counter[str] = Counter()
        self._problems: list[str] = []
        self._began = time.monotonic()
        self._cpu_before = time.process_time()

    @property
    def _seconds(self) -> float:
        return time.monotonic() - self._began

    async def run(self) -> list[str]:
        """Run the test, print its figures, and return its problems."""
        traffic = asyncio.create_task(self._traffic.run())
        sampling = asyncio.create_task(self._sample())
        try:
            await self._make_changes(traffic)
        except (AssertionError, subprocess.TimeoutExpired) as error:
            self._problems.append(f"a change failed: {error}")
        self._traffic.stop()
        seconds = self._seconds
        await traffic
        sampling.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await sampling
        self._report_traffic(seconds)
        self._report_trends()
        counts = self._traffic.counts
        try:
            self._problems += self._cluster.managed.check_records(
                counts["private request"], counts["private WebSocket"]
            )
            self._problems += self._cluster.check_events()
        except AssertionError as error:
            self._problems.append(f"an event or a record is missing: {error}")
        return self._problems

    async def _make_changes(self, traffic: asyncio.Task[None]) -> None:
        for change in itertools.cycle(self._cluster.changes):
            await asyncio.wait([traffic], timeout=min(_CHANGE_SECONDS, max(0, 60 * self._minutes - self._seconds)))
            if traffic.done() or self._seconds >= 60 * self._minutes:
                return
            name = change.__name__.replace("_", " ")
            print(f"{time.strftime('%T')} {name}", flush=True)
            await asyncio.to_thread(change)
            self._changes[name] += 1
            await asyncio.to_thread(self._cluster.wait_for_shared_connections)

    async def _sample(self) -> None:
        for count in itertools.count(1):
            await asyncio.sleep(self._began + count * _SAMPLE_SECONDS - time.monotonic())
            for name, pid in self._cluster.lasting_processes.items():
                pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
                if not pages:
                    self._problems.append(f"{name} has exited")
                    return
                memory = pages * os.sysconf("SC_PAGE_SIZE") / MIB
                self._samples[name].append(Sample(self._seconds, memory, len(os.listdir(f"/proc/{pid}/fd"))))
            if count * _SAMPLE_SECONDS % 60 == 0:
                latest = "; ".join(
                    f"{name} {samples[-1].memory_mib:.1f} MiB, {samples[-1].descriptors} descriptors"
                    for name, samples in self._samples.items()
                )
                print(f"minute {self._seconds / 60:.0f}: {self._traffic.ledger.begun} operations; {latest}", flush=True)

    def _report_traffic(self, seconds: float) -> None:
        traffic, ledger = self._traffic, self._traffic.ledger
        print(f"\n{'operation':32}{'count':>8}  slowest")
        for kind, count in sorted(traffic.counts.items()):
            print(f"{kind:32}{count:8}  {traffic.slowest[kind]:.2f} s")
        print("\nchanges:", ", ".join(f"{name} ({count})" for name, count in self._changes.items()))
        arrivals = fetch(self._cluster.service_port, "/arrivals").body
        print(
            f"{ledger.begun} operations in {seconds / 60:.1f} minutes, {ledger.begun / seconds:.1f} per second: "
            f"{len(ledger.failures)} failed, {sum(count > 1 for count in arrivals)} doubled, "
            f"{len(ledger.dropped)} datagrams unanswered, {traffic.resent} unprocessed HTTP/2 requests sent again"
        )
        print(f"the clients used {(time.process_time() - self._cpu_before) / seconds:.0%} of a core")
        self._problems += ledger.problems(arrivals, traffic.counts["UDP"])

    def _report_trends(self) -> None:
        is_judged = self._minutes >= _MIN_MINUTES_FOR_TRENDS
        for name, samples in self._samples.items():
            if len(samples) >= 3:
                trend = Trend.of(samples)
                print(
                    f"{name}: {trend.mib_per_hour:+.1f} MiB and {trend.descriptors_per_hour:+.1f} descriptors per hour "
                    f"after the first third; {trend.growth_mib:+.1f} MiB and {trend.growth_descriptors:+} descriptors "
                    "from the second third to the last"
                )
                self._problems += trend.problems(name) if is_judged else []
        if not is_judged:
            print(f"growth is not judged in runs of less than {_MIN_MINUTES_FOR_TRENDS} minutes")


def _print_warnings(folder: Path) -> None:
    """Print the most frequent warnings in the logs. They help to explain a failure, but are not failures."""
    warnings: Counter[str] = Counter()
    for path in folder.glob("*.log"):
        with path.open(errors="replace") as lines:
            for line in lines:
                if found := re.search(r" (?:warn|error) .{0,150}", line):
                    warnings[path.stem.rpartition("-")[0] + re.sub(r"\d+", "N", found[0])] += 1
    for warning, count in warnings.most_common(15):
        print(f"{count:6} x {warning}")


def _soak(pico: list[str], minutes: float, rate: float) -> list[str]:
    subprocess.run([*pico, "version"], check=True)
    testbed = Testbed()
    problems = ["the test did not finish"]
    try:
        print(f"the logs are in {testbed.directory}", flush=True)
        problems = asyncio.run(Soak(Cluster(testbed, pico), minutes, rate).run())
        _print_warnings(testbed.directory)
        try:
            testbed.check()
        except AssertionError as error:
            problems.append(str(error))
        return problems
    finally:
        if problems:
            shutil.rmtree(_KEPT_LOGS, ignore_errors=True)
            _KEPT_LOGS.mkdir(parents=True)
            for path in testbed.directory.glob("*.log"):
                shutil.move(path, _KEPT_LOGS)
            print(f"the logs are kept in {_KEPT_LOGS}")
        testbed.close()


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60, help="the duration (default: 60)")
    parser.add_argument("--rate", type=float, default=200, help="operations per second (default: 200)")
    parser.add_argument("--pico", help="the pico command to test (default: this source tree)")
    parser.add_argument("--in-namespace", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.minutes <= 0 or options.rate <= 0:
        parser.error("--minutes and --rate must be greater than 0")
    if options.pico is not None and not shutil.which(options.pico):
        parser.error(f"--pico: {options.pico!r} is not a program; give the path of an installed pico command")
    if os.geteuid() != 0:
        parser.error("the test needs root, to run PostgreSQL as another user in a network namespace")
    if not options.in_namespace:
        os.execvp("unshare", ["unshare", "--net", sys.executable, "-m", "tests.soak", "--in-namespace", *sys.argv[1:]])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    pico = [os.path.abspath(shutil.which(options.pico))] if options.pico else list(PICO)
    problems = _soak(pico, options.minutes, options.rate)
    print(*problems[:50], f"FAILED: {len(problems)} problems" if problems else "PASSED", sep="\n")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
