"""Runs all simulations with fresh seeds for some time: ``python -m tests.search MINUTES [PART_OF_NAME...]``.

The modules get equal shares of the time, and so do the simulations within a module. Each seed runs in a process of its
own, so that it behaves as it does when it is repeated alone.
"""

from __future__ import annotations

import faulthandler
import io
import multiprocessing
import os
import random
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence

from twisted.trial.reporter import Reporter

from tests.seeds import Simulation
from tests.tiers import import_modules_with

#: Seconds after which a single run counts as hung.
TIME_LIMIT = 900

#: The number of failures after which a simulation gets no more seeds.
MAX_FAILURES = 3

_MAX_SEED = 2**32 - 1


def find_simulations() -> list[Simulation]:
    """Import the test modules that declare simulations, and return the simulations."""
    import_modules_with("\n    @seeded(")
    return list(Simulation.known)


def passes(simulation: Simulation, seed: int) -> bool:
    """Run a simulation in a child process, which prints the reason if it fails."""

    def run() -> None:
        faulthandler.dump_traceback_later(TIME_LIMIT, exit=True, file=sys.__stderr__)
        os.chdir(directory)
        terminal, sys.stdout = sys.stdout, io.StringIO()
        result = Reporter(sys.stdout)
        simulation.case(simulation.add_test(seed)).run(result)
        if not result.wasSuccessful() or result.skips:
            result.done()
            print(sys.stdout.getvalue(), file=terminal, flush=True)
            sys.exit(1)

    with tempfile.TemporaryDirectory() as directory:
        process = multiprocessing.get_context("fork").Process(target=run)
        process.start()
        try:
            process.join()
        finally:
            process.kill()
            process.join()
    return process.exitcode == 0


class Search:
    """Chooses simulations and seeds, and keeps the results."""

    def __init__(self, simulations: Sequence[Simulation], clock: Callable[[], float] = time.monotonic) -> None:
        self.failed: dict[Simulation, list[int]] = {each: [] for each in simulations}
        self._clock = clock
        self._tried: Counter[Simulation] = Counter()
        self._seconds: dict[Simulation, float] = dict.fromkeys(simulations, 0.0)
        self._siblings = Counter(each.case.__module__ for each in simulations)

    def run(self, seconds: float) -> None:
        """Try seeds until the time is up and each simulation has had one."""
        end = self._clock() + seconds
        while simulations := [each for each in self.failed if self._needs_more(each, end)]:
            simulation = min(simulations, key=lambda each: self._seconds[each] * self._siblings[each.case.__module__])
            seed, began = random.randint(0, _MAX_SEED), self._clock()
            if not passes(simulation, seed):
                self.failed[simulation].append(seed)
                print(f"To repeat this failure: {_command(simulation, seed)}", flush=True)
            self._tried[simulation] += 1
            self._seconds[simulation] += self._clock() - began

    def _needs_more(self, simulation: Simulation, end: float) -> bool:
        return not self._tried[simulation] or (self._clock() < end and len(self.failed[simulation]) < MAX_FAILURES)

    def summary(self) -> str:
        lines = [f"FAILED: {_command(each, seed)}" for each, seeds in self.failed.items() for seed in seeds]
        lines.append("  seeds  failed  simulation")
        lines += [f"{self._tried[each]:7} {len(seeds):7}  {each.id}" for each, seeds in self.failed.items()]
        return "\n".join(lines)


def _command(simulation: Simulation, seed: int) -> str:
    variables = f"PYTHONHASHSEED={os.environ.get('PYTHONHASHSEED', 'random')} SEEDS={seed}"
    return f"{variables} make simulation SIMULATIONS={simulation.id}_with_seed_{seed}"


def main(minutes: str = "", *parts: str) -> int:
    """Search, and return the exit status."""
    if not minutes.replace(".", "", 1).isdecimal():
        sys.exit(f"MINUTES={minutes} is not a number of minutes, such as 30 or 0.5")
    if not os.environ.get("PYTHONHASHSEED", "").isdecimal():
        # The order of sets can decide the course of a simulation, so repeating a run needs Python's hash seed too.
        environment = {**os.environ, "PYTHONHASHSEED": str(random.randint(1, _MAX_SEED))}
        os.execve(sys.executable, sys.orig_argv, environment)
    # A simulation with real processes needs root and the programs of the system tests, so it runs only by name.
    parts = parts or ("tests.unit.", "tests.slow.", "tests.simulation.")
    simulations = [each for each in find_simulations() if any(part in each.id for part in parts)]
    if not simulations:
        sys.exit(f"no simulation has {' or '.join(parts)} in its name")
    print(f"Trying fresh seeds for {len(simulations)} simulations for {minutes} minutes ...", flush=True)
    search = Search(simulations)
    try:
        search.run(60 * float(minutes))
    except KeyboardInterrupt:
        return 130
    finally:
        print(search.summary())
    return int(any(search.failed.values()))


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
