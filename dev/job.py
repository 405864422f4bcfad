"""Runs a CI job and reports its result: ``python -m dev.job NAME COMMAND...``.

The result is also appended to the file named by ``CI_RESULTS``. A job that takes longer than ``CI_LIMIT`` seconds is
interrupted, and killed if it does not exit.
"""

from __future__ import annotations

import contextlib
import os
import resource
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence

#: Default time limit of a job, in seconds.
LIMIT = 3600.0

#: How long an interrupted job may take to clean up, in seconds.
GRACE = 30.0


def run(command: Sequence[str], limit: float) -> str:
    """Run a command with a time limit.

    :return: why it failed, or an empty string.
    """
    # In a new session, a signal reaches the command and all its children.
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, start_new_session=True) as process:
        try:
            status = process.wait(limit)
        except subprocess.TimeoutExpired:
            _end(process)
            return f"did not finish in {limit:g} s"
        except BaseException:
            _end(process)
            raise
    return f"status {status}" if status else ""


def _end(process: subprocess.Popen[bytes]) -> None:
    """Interrupt a job, so that tests can clean up, then kill what is left."""
    os.killpg(process.pid, signal.SIGINT)
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(GRACE)
    # Background processes of shells ignore interrupts.
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)


def main(name: str, command: Sequence[str], environment: Mapping[str, str]) -> int:
    """Run a job and return its exit status."""
    print(f"== {name}", flush=True)
    started = time.monotonic()
    error = run(command, float(environment.get("CI_LIMIT", LIMIT)))
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    took = f"{time.monotonic() - started:4.0f} s, {used.ru_utime + used.ru_stime:4.0f} s of CPU time"
    result = f"FAILED, {error}" if error else "passed"
    print(f"== {name} {result}: {took.strip()}", flush=True)
    results = environment.get("CI_RESULTS")
    if results:
        with open(results, "a", encoding="utf-8") as file:
            file.write(f"{took}: {name} {result}\n")
    return 1 if error else 0


if __name__ == "__main__":
    # make sends SIGTERM when it is interrupted.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main(sys.argv[1], sys.argv[2:], os.environ))
    except KeyboardInterrupt:
        sys.exit(f"== {sys.argv[1]} interrupted")
