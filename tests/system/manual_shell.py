"""A shell that follows a page of the manual. Its ``pico`` command is :mod:`tests.system.manual_pico`."""

from __future__ import annotations

import json
import os
import selectors
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from pathlib import Path

import attrs

from tests.manual.output import contains, matches
from tests.manual.page import Command, CtrlC, File, Given, Skipped, Step
from tests.manual.replacements import PORTS, ROOTS, Replacements
from tests.system.processes import DEADLINE, ROOT, clean_environment, eventually, free_port

#: Existing system directories that pages write to.
_SYSTEM = (*ROOTS, "etc/logrotate.d", "etc/systemd/system")

#: Timeout for a command, in seconds. Some install packages.
_LONG = 900.0


class PageMismatch(AssertionError):
    """The output differs from what the page shows."""


@attrs.define
class _Running:
    pid: int
    log: Path


class Reader:
    """Follows a page in a shell, whose directory also replaces the file system's root."""

    def __init__(self, directory: Path, givens: Mapping[str, Callable[[Reader], None]]) -> None:
        """:param directory: an empty directory.
        :param givens: functions that set up what a page requests with ``given``.
        """
        self.directory = directory
        self.home = directory / "home"
        self.programs = directory / "programs"
        self._outputs = directory / "outputs"
        for each in (self.home, self.programs, self._outputs, *(directory / "root" / name for name in _SYSTEM)):
            each.mkdir(parents=True)
        self.replacements = Replacements({port: free_port() for port in PORTS}, str(directory / "root"))
        self._givens = givens
        self._running: dict[str, _Running] = {}
        self._count = 0
        self._make_pico()
        self.add_program("sudo", 'exec "$@"')
        # On a terminal, curl shows no progress for short responses either. The last line replaces a DNS record.
        (self.home / ".curlrc").write_text(
            "silent\nshow-error\nconnect-to = customer1-api.example.com::localhost:\n", encoding="utf-8"
        )
        path = os.pathsep.join((str(self.programs), str(Path(sys.executable).parent), os.environ["PATH"], "/usr/sbin"))
        home = {"HOME": str(self.home), "XDG_CONFIG_HOME": str(self.home / ".config")}
        self._shell = subprocess.Popen(
            ["bash", "--noprofile", "--norc"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=(self._outputs / "shell").open("wb"),
            cwd=self.home,
            # pip would take packages on the test runner's PYTHONPATH for installed ones.
            env=clean_environment({"PATH": path, "COLUMNS": "80", "PYTHONPATH": "", **home}),
            start_new_session=True,
        )
        # Job control gives each program a process group, so that Ctrl-C reaches only one.
        self._run_line("set -m")

    def follow(self, step: Step) -> None:
        """Follow a step.

        :raises PageMismatch: if the result differs from what the page shows.
        """
        if isinstance(step, Command):
            self._enter(attrs.evolve(step, text=self.replacements.replace_in(step.text)))
        elif isinstance(step, File):
            path = self.home / self.replacements.replace_in(step.path.removeprefix("~/"))
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(self.replacements.replace_in(step.text), encoding="utf-8")
        elif isinstance(step, CtrlC):
            self._end(step)
        elif isinstance(step, Given):
            self._givens[step.name](self)
        else:
            assert isinstance(step, Skipped)
            print(f"{step.location}: not run: {step.reason}")

    def add_program(self, name: str, script: str) -> None:
        """Add a shell script to the start of ``PATH``."""
        path = self.programs / name
        path.write_text(f"#!/usr/bin/env bash\n{script}\n")
        path.chmod(0o755)

    def export(self, name: str, value: str) -> None:
        """Set a variable of the shell.

        :param value: with the ports of the page.
        """
        self._run_line(f"export {name}={_quoted(self.replacements.replace_in(value))}")

    def start(self, name: str, command: str, sign: str = "") -> None:
        """Start a program that the page expects to be running.

        :param command: with the ports of the page.
        :param sign: text that the program prints when it is ready.
        """
        expected = (f"...{sign}...",) if sign else ()
        self._start(Command(name, self.replacements.replace_in(command), expected, terminal=name))

    def check(self) -> None:
        """Raise an error if a program has printed a traceback."""
        for path in sorted(self._outputs.iterdir()):
            text = path.read_text("utf-8", "replace")
            if "Traceback (most recent call last)" in text:
                raise PageMismatch(f"{path.name} contains a traceback:\n{text}")

    def show(self) -> None:
        """Print the output of all programs."""
        for path in sorted(self._outputs.iterdir()):
            print(f"--- {path.name}\n{path.read_text('utf-8', 'replace')[-3000:]}", file=sys.stderr)

    def close(self) -> None:
        """Kill everything that was started."""
        for pid in _processes_of(self._shell.pid):
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                pass
        self._shell.wait()
        for stream in (self._shell.stdin, self._shell.stdout):
            assert stream is not None
            stream.close()

    def _enter(self, command: Command) -> None:
        if command.terminal:
            self._start(command)
            return
        end = time.monotonic() + DEADLINE
        while True:
            path = self._script(command.text)
            output = path.with_suffix(".out")
            status = int(self._run_line(f". {_quoted(path)} >{_quoted(output)} 2>&1 </dev/null"))
            text = output.read_text("utf-8", "replace")
            if status == command.status and (not command.expected or matches(self._replaced(command.expected), text)):
                return
            if not command.retry or time.monotonic() > end:
                raise PageMismatch(_difference(command, self._replaced(command.expected), text, f"status {status}"))
            time.sleep(0.2)

    def _start(self, command: Command) -> None:
        if command.terminal in self._running:
            raise PageMismatch(f"{command.location}: terminal {command.terminal} is in use")
        log = self._outputs / f"{len(self._running)}-{command.terminal}"
        # The shell empties the file only later, in the background. Until then, the output of an earlier program in this
        # terminal would be mistaken for the output of the new one.
        log.write_bytes(b"")
        # The braces keep the command's own redirections intact.
        path = self._script(f"{{ {command.text}\n}} >{_quoted(log)} 2>&1 </dev/null &")
        self._run_line(f". {_quoted(path)}")
        pid = int(self._run_line("", "$!"))
        self._running[command.terminal] = _Running(pid, log)
        expected = self._replaced(command.expected)

        def seen() -> bool:
            # Check for the exit before reading the log, so that no output is missed.
            ended = not _is_running(pid)
            if contains(expected, log.read_text("utf-8", "replace")):
                return True
            if ended:
                raise PageMismatch(_difference(command, expected, log.read_text("utf-8", "replace"), "after it exited"))
            return False

        try:
            eventually(seen, f"{command.location}: the output of {command.text!r}")
        except PageMismatch:
            raise
        except AssertionError as error:
            text = log.read_text("utf-8", "replace")
            raise PageMismatch(_difference(command, expected, text, "while it is running")) from error

    def _end(self, step: CtrlC) -> None:
        running = self._running.pop(step.terminal)
        os.killpg(running.pid, signal.SIGINT)
        status = self._run_line(f"wait {running.pid}")
        if status not in ("0", "130"):
            raise PageMismatch(f"{step.location}: {step.terminal} exited with status {status}")

    def _run_line(self, line: str, answer: str = "$?") -> str:
        """Run a line in the shell, and return its status or another variable."""
        assert self._shell.stdin is not None and self._shell.stdout is not None
        self._shell.stdin.write(f"{line}\necho {answer}\n".encode())
        self._shell.stdin.flush()
        with selectors.DefaultSelector() as selector:
            selector.register(self._shell.stdout, selectors.EVENT_READ)
            if not selector.select(_LONG):
                raise PageMismatch(f"timed out after {_LONG:g} seconds waiting for {line!r}")
        return self._shell.stdout.readline().decode().strip()

    def _script(self, text: str) -> Path:
        self._count += 1
        path = self._outputs / f"step-{self._count:02}.sh"
        path.write_text(text + "\n", encoding="utf-8")
        return path

    def _replaced(self, lines: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(self.replacements.replace_in(line) for line in lines)

    def _make_pico(self) -> None:
        path = self.directory / "replacements.json"
        path.write_text(json.dumps({"ports": self.replacements.ports, "root": self.replacements.root}))
        program = f"{_quoted(sys.executable)} -m tests.system.manual_pico {_quoted(path)}"
        self.add_program("pico", f'PYTHONPATH={_quoted(ROOT)} exec {program} "$@"')


def _quoted(path: object) -> str:
    return shlex.quote(str(path))


def _processes_of(leader: int) -> list[int]:
    """Return all processes of a session, and their children in other sessions, such as the nodes of ``pico demo``."""
    found, parents = [], {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        try:
            fields = path.read_text().rpartition(")")[2].split()
        except (FileNotFoundError, ProcessLookupError):
            continue
        pid = int(path.parent.name)
        parents[pid] = int(fields[1])
        if int(fields[3]) == leader:
            found.append(pid)
    for each in found:
        found += [pid for pid, parent in parents.items() if parent == each and pid not in found]
    return found


def _is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


def _difference(command: Command, expected: tuple[str, ...], text: str, ending: str) -> str:
    shown = "\n".join(f"    {line}" for line in expected) or "    (anything)"
    actual = "\n".join(f"    {line}" for line in text.splitlines()) or "    (nothing)"
    return (
        f"{command.location}: $ {command.text}\n  expected with status {command.status}:\n{shown}\n"
        f"  actual output, {ending}:\n{actual}"
    )
