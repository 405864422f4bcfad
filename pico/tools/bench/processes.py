"""Starts and stops the programs of a comparison. This needs Linux."""

from __future__ import annotations

import mmap
import os
import random
import shutil
import socket
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final, Protocol

from pico.errors import PicoError

#: The ports that :func:`free_port` has returned, which may not be bound yet.
_GIVEN: Final[set[int]] = set()


class Program(Protocol):
    """A running program."""

    @property
    def pid(self) -> int: ...

    def kill(self) -> None: ...


class ProgramStarter(Protocol):
    """Starts programs, and keeps their logs in a directory. ``make bench`` uses the harness of the system tests."""

    @property
    def directory(self) -> Path: ...

    def start(self, name: str, command: Sequence[str], *, cwd: Path = ...) -> Program: ...


class Processes:
    """A :class:`ProgramStarter` whose programs see none of the user's settings, logins or state."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._started: list[tuple[Path, subprocess.Popen[bytes]]] = []

    def start(self, name: str, command: Sequence[str], *, cwd: Path | None = None) -> Program:
        log = self.directory / f"{name}-{len(self._started)}.log"
        kept = {key: value for key, value in os.environ.items() if key.startswith(("PATH", "PYTHON", "LD_", "HOME"))}
        own = dict.fromkeys(("XDG_CONFIG_HOME", "STATE_DIRECTORY"), str(log.with_suffix("")))
        with log.open("wb") as file:
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, cwd=cwd or self.directory, env=kept | own
            )
        self._started.append((log, process))
        return process

    def failures(self) -> list[str]:
        """Return the end of the log of each program that has exited with an error."""
        failed = (log for log, process in self._started if (process.poll() or 0) > 0)
        return [f"{log.stem} has exited: {log.read_text(errors='replace')[-1000:].strip()}" for log in failed]

    def close(self) -> None:
        for _, process in self._started:
            process.kill()
        for _, process in self._started:
            process.wait()


def find_program(name: str, package: str = "") -> str:
    """Return the path of a program.

    :param package: the Debian package that contains the program, if the names differ.
    :raises PicoError: the program is not installed.
    """
    found = shutil.which(name) or shutil.which(name, path="/usr/sbin:/usr/local/sbin")
    if found is None:
        raise PicoError(f"{name} is not installed; on Debian and Ubuntu, run: apt-get install {package or name}")
    return found


def free_port() -> int:
    """Return a free port of the loopback interface, outside the range for outgoing connections."""
    while True:
        port = random.randrange(12_000, 32_000)
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        if port not in _GIVEN:
            _GIVEN.add(port)
            return port


def cpu_seconds(program: Program) -> float:
    """Return the CPU time of a process and its threads, to the nanosecond."""
    threads = Path(f"/proc/{program.pid}/task").glob("*/schedstat")
    return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9


def resident_bytes(program: Program) -> int:
    return int(Path(f"/proc/{program.pid}/statm").read_text().split()[1]) * mmap.PAGESIZE
