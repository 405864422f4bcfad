"""Starts, watches and stops programs, and keeps their output for failed tests."""

from __future__ import annotations

import atexit
import functools
import os
import random
import re
import shlex
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TypeVar

from tests.system.forkserver import ForkedProcess, Forkserver

T = TypeVar("T")

#: The source tree, where programs run.
ROOT = Path(__file__).parents[2]

#: The program under test. SYSTEM_TEST_PICO selects another one, such as an installed ``pico``.
PICO: Sequence[str] = shlex.split(os.environ.get("SYSTEM_TEST_PICO", "")) or (sys.executable, "-m", "pico")

#: Default timeout, in seconds. Long, because test machines can be slow; waits end as soon as their condition is true.
DEADLINE = 60.0

MIB = 1 << 20

# Under nohup, programs would ignore this signal, too. They do not inherit a handler.
if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda number, frame: None)

_SUSPICIOUS = re.compile(
    r"^.*(?:Traceback \(most recent|Unhandled [Ee]rror|Unhandled error in Deferred).*$", re.MULTILINE
)


def eventually(condition: Callable[[], T], what: str, *, timeout: float = DEADLINE, interval: float = 0.02) -> T:
    """Wait until ``condition`` returns a true value, and return it.

    :param what: describes the condition in the error message.
    :raises AssertionError: after ``timeout`` seconds. An OSError or AssertionError in ``condition`` counts as false.
    """
    end = time.monotonic() + timeout
    trouble: Exception | None = None
    while True:
        try:
            result = condition()
            trouble = None
        except (OSError, AssertionError) as error:
            result, trouble = None, error
        if result:
            return result
        if time.monotonic() > end:
            because = f" (last: {trouble!r})" if trouble else f" (last: {result!r})"
            raise AssertionError(f"timed out after {timeout:g} seconds waiting for {what}{because}")
        time.sleep(interval)


#: Ports that :func:`free_port` has returned, which may not be bound yet.
_given: set[int] = set()

#: The ports that a node in the manual assigns to agents.
_MANUAL_RANGE = range(20_000, 20_100)


def free_port() -> int:
    """Return a free port of the loopback interface, outside the range for outgoing connections."""
    while True:
        port = random.randrange(12_000, 32_000)
        if port in _given or port in _MANUAL_RANGE:
            continue
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            _given.add(port)
            return port


def clean_environment(extra: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return the test's environment without settings of Pico and HTTP proxies."""
    environment = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith("PICO_") and not name.lower().endswith("_proxy")
    }
    environment["PYTHONUNBUFFERED"] = "1"
    environment["LC_ALL"] = "C.UTF-8"
    environment["XDG_CONFIG_HOME"] = "/nonexistent"  # the user's profiles
    if "HOME" in (extra or {}):
        environment.pop("STATE_DIRECTORY", None)  # The state is in that home, instead of the testbed's directory.
    environment.update(extra or {})
    return environment


def can_fork(command: Sequence[str], environment: Mapping[str, str] | None) -> bool:
    """Whether a command is ``pico`` as the forkserver runs it."""
    own_interpreter = os.environ.get("SYSTEM_TEST_PICO") or any(name.startswith("PYTHON") for name in environment or ())
    return not own_interpreter and list(command[: len(PICO)]) == list(PICO)


@functools.cache
def forkserver() -> Forkserver:
    return Forkserver(clean_environment(), str(ROOT))


class Program:
    """A running program, whose output goes to a log file.

    :ivar name: its name in messages.
    """

    def __init__(
        self,
        name: str,
        command: Sequence[str],
        directory: Path,
        *,
        environment: Mapping[str, str] | None = None,
        cwd: Path = ROOT,
        stdout: int | None = None,
        pass_fds: Sequence[int] = (),
        forked: bool = True,
        namespace: str = "",
    ) -> None:
        """:param directory: the directory of the log.
        :param stdout: a file descriptor to use for standard output instead of the log.
        :param pass_fds: file descriptors to inherit.
        :param forked: whether ``pico`` may be forked from a process that has imported its modules. It is not if it
            needs an interpreter, directory or descriptors of its own.
        :param namespace: the name of the network namespace to run in; empty for that of the test.
        """
        self.name = name
        self.command = ["ip", "netns", "exec", namespace, *command] if namespace else list(command)
        self.log_path = directory / f"{name}-{len(list(directory.iterdir()))}.log"
        self._checked = 0
        self._process: subprocess.Popen[bytes] | ForkedProcess
        with self.log_path.open("wb") as log:
            if forked and can_fork(command, environment) and cwd == ROOT and stdout is None and not pass_fds:
                self._process = forkserver().start(
                    command[len(PICO) :], log, log, clean_environment(environment), namespace
                )
                self.pid = self._process.pid
                atexit.register(self.kill)
                return
            self._process = subprocess.Popen(
                self.command,
                stdin=subprocess.DEVNULL if stdout is None else stdout,
                stdout=log if stdout is None else stdout,
                stderr=subprocess.STDOUT,
                env=clean_environment(environment),
                cwd=cwd,
                start_new_session=True,
                pass_fds=pass_fds,
            )
        self.pid = self._process.pid
        atexit.register(self.kill)

    @property
    def log(self) -> str:
        """Everything that the program has written."""
        return self.log_path.read_text("utf-8", "replace")

    @property
    def running(self) -> bool:
        return self._process.poll() is None

    @property
    def rss(self) -> int:
        """Resident memory in bytes; 0 after the program has exited."""
        try:
            fields = Path(f"/proc/{self.pid}/statm").read_text().split()
        except (FileNotFoundError, ProcessLookupError):
            return 0
        return int(fields[1]) * os.sysconf("SC_PAGE_SIZE")

    def wait(self, timeout: float = DEADLINE) -> int:
        """Wait until the program exits, and return its status; negative for a signal."""
        try:
            return self._process.wait(timeout)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"{self.name} is still running after {timeout:g} seconds") from None

    def signal(self, number: signal.Signals) -> None:
        self._process.send_signal(number)

    def terminate(self) -> None:
        """Send SIGTERM."""
        self.signal(signal.SIGTERM)

    def freeze(self) -> None:
        """Suspend the program. Its sockets stay open, as if the machine hung."""
        self.signal(signal.SIGSTOP)
        eventually(lambda: self._state() == "T", f"{self.name} to be suspended")

    def thaw(self) -> None:
        """Resume the program."""
        self.signal(signal.SIGCONT)

    def kill(self) -> None:
        """Kill the program and its children."""
        if self._process.poll() is None:
            # The program leads its own process group (start_new_session).
            os.killpg(self.pid, signal.SIGKILL)
            self._process.wait()
        atexit.unregister(self.kill)

    def wait_for_log(self, pattern: str, timeout: float = DEADLINE) -> re.Match[str]:
        """Wait until the log matches ``pattern``."""

        def find() -> re.Match[str] | None:
            found = re.search(pattern, self.log)
            if found is None and not self.running:
                raise ProgramEnded(f"{self.name} ended with {self._process.returncode}:\n{self.log[-4000:]}")
            return found

        found = eventually(find, f"{pattern!r} in the log of {self.name}", timeout=timeout)
        assert found is not None
        return found

    def new_errors(self) -> str:
        """Return the first sign of a bug in the log since the last call, or an empty string."""
        text = self.log
        part, self._checked = text[self._checked :], len(text)
        found = _SUSPICIOUS.search(part)
        return part[max(0, found.start() - 500) : found.start() + 4000] if found else ""

    def _state(self) -> str:
        return Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()[0]


class ProgramEnded(Exception):
    """A program has exited unexpectedly. Not an AssertionError, so that :func:`eventually` does not keep waiting."""


class MemorySampler:
    """Samples the memory of programs in a thread, at least ten times per second."""

    def __init__(self, *programs: Program) -> None:
        self._programs = programs
        self._before = {program.pid: program.rss for program in programs}
        self._peak = dict(self._before)
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._watch, daemon=True)
        self.samples = 0

    def __enter__(self) -> MemorySampler:
        self._thread.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._stop.set()
        self._thread.join()

    def growth(self, program: Program) -> int:
        """Return the largest increase of a program's memory, in bytes."""
        return self._peak[program.pid] - self._before[program.pid]

    def _watch(self) -> None:
        while not self._stop.wait(0.05):
            self.samples += 1
            for program in self._programs:
                self._peak[program.pid] = max(self._peak[program.pid], program.rss)


TWISTD = (str(Path(sys.executable).with_name("twistd")), "-n", "--pidfile=", "pico")
