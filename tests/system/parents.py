"""Runs the parent of a node's processes with :mod:`tests.system.parent_program` instead of a node.

The test plays every other role: systemd, ``pico reload`` and the child processes. Each action returns when the parent
has finished reacting to it, so a test can also assert that something has not happened.
"""

from __future__ import annotations

import json
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from pathlib import Path

from pico.base.systemd import fields_of
from pico.node.parent.messages import AFTER_0_4, PARENT, RELOADED, TEXT, Briefing
from pico.node.parent.plan import Reloaded
from pico.node.parent.reloads import Outcome, socket_of
from tests.system import parent_program
from tests.system.parent_program import MAX_MESSAGE, Condition, open_files
from tests.system.processes import DEADLINE, ROOT, clean_environment, eventually

#: States in proc_pid_stat(5).
_PAUSED = "T"
_ENDED = "Z"


def _wait_until(condition: Callable[[], object], what: str) -> None:
    eventually(condition, what, timeout=DEADLINE, interval=0.002)


def _state_of(pid: int) -> str:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except (FileNotFoundError, ProcessLookupError):
        return _ENDED


def _is_idle(pid: int) -> bool:
    """Return whether a process is paused, has ended, or waits for events.

    The state "sleeping" is not enough: Linux also reports it during a ``waitpid`` that does not block.
    """
    if _state_of(pid) in (_PAUSED, _ENDED):
        return True
    waits_in = Path(f"/proc/{pid}/wchan").read_text()
    return "poll" in waits_in


def inode_of(kept: socket.socket) -> int:
    return os.fstat(kept.fileno()).st_ino


class Child:
    """A child process of the parent. All attributes describe the process as it started.

    :ivar blocked: the signals that were blocked.
    :ivar files: the inode of each inherited file descriptor.
    """

    def __init__(self, parent: Parent, control: socket.socket) -> None:
        self._parent = parent
        self._control = control
        description = json.loads(control.recv(MAX_MESSAGE))
        self.pid = description["pid"]
        self.briefing = Briefing(**description["briefing"])
        self.environment = description["environment"]
        self.blocked = set(description["blocked"])
        self.files = dict(description["files"])

    def _send(self, command: str, argument: object = None, *sockets: socket.socket) -> None:
        message = json.dumps([command, argument]).encode()
        socket.send_fds(self._control, [message], [each.fileno() for each in sockets])

    def tell(self, fields: Mapping[str, str], *sockets: socket.socket) -> None:
        """Send the parent a notification."""
        self._send("tell", fields, *sockets)
        self._control.recv(MAX_MESSAGE)
        self._parent.settle()

    def ready(self) -> None:
        self.tell({"READY": "1", "STATUS": "serving", AFTER_0_4: "1"})

    def reloaded(self, result: Reloaded, text: str = "") -> None:
        self.tell({RELOADED: result.value, TEXT: text})

    def store(self, name: str) -> socket.socket:
        """Create a socket, and give it to the parent to hold."""
        kept = self._parent.resources.enter_context(socket.socket())
        self.tell({"FDSTORE": "1", "FDNAME": name}, kept)
        return kept

    def forget(self, name: str) -> None:
        self.tell({"FDSTOREREMOVE": "1", "FDNAME": name})

    def signals(self) -> set[int]:
        """Return the signals that have arrived since the last call."""
        self._send("signals")
        return set(json.loads(self._control.recv(MAX_MESSAGE)))

    def exit(self, status: int) -> None:
        self._send("exit", status)
        self.wait()

    def kill(self) -> None:
        os.kill(self.pid, signal.SIGKILL)
        self.wait()

    def wait(self) -> None:
        """Wait until the process has ended, and until the parent has reacted unless the parent is paused."""
        _wait_until(lambda: _state_of(self.pid) == _ENDED, "the end of the child process")
        if _state_of(self._parent.pid) != _PAUSED:
            _wait_until(lambda: self.pid not in self._parent.children(), "the parent to reap the child process")
            self._parent.settle()


class Request:
    """A connection of ``pico reload``."""

    def __init__(self, connection: socket.socket) -> None:
        self.connection = connection

    def outcome(self) -> Outcome | None:
        """Return the answer, or ``None`` if the request is still waiting."""
        try:
            answer = self.connection.recv(MAX_MESSAGE, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return None
        return Outcome(**json.loads(answer))


class Parent:
    """A parent process and its surroundings.

    :ivar resources: closes sockets and ends processes after the test.
    :ivar supervisor: systemd's notification socket.
    """

    def __init__(self, resources: ExitStack) -> None:
        self.resources = resources
        self._directory = Path(resources.enter_context(tempfile.TemporaryDirectory()))
        self._packages = self._directory / "site-packages"
        self._packages.mkdir()
        (self._packages / "pico").symlink_to(ROOT / "pico")
        self._control = self._bind(socket.SOCK_SEQPACKET, "control")
        self._control.listen()
        self.supervisor = self._bind(socket.SOCK_DGRAM, "supervisor")

    def _bind(self, kind: int, name: str) -> socket.socket:
        bound = self.resources.enter_context(socket.socket(socket.AF_UNIX, kind))
        bound.bind(str(self._directory / name))
        bound.settimeout(DEADLINE)
        return bound

    def start(self, stdin: int = subprocess.DEVNULL, **variables: str | None) -> None:
        """Start the parent in a session of its own.

        :param variables: changes to the environment; ``None`` removes a variable.
        """
        defaults = {PARENT: "", "NOTIFY_SOCKET": self.supervisor.getsockname(), "PYTHONPATH": str(self._packages)}
        environment = clean_environment(defaults) | {"PYTHONUNBUFFERED": None} | variables
        with (self._directory / "log").open("wb") as log:
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-Walways::ResourceWarning", parent_program.__file__, self._directory],
                env={name: value for name, value in environment.items() if value is not None},
                stdin=stdin,
                stderr=log,
                start_new_session=True,
            )
        self.pid = self._process.pid
        self.resources.callback(self._process.wait)
        self.resources.callback(self._process.kill)

    def serve(self, stdin: int = subprocess.DEVNULL, **variables: str | None) -> Child:
        """Start the parent, and return its first child process, which is ready."""
        self.start(stdin, **variables)
        child = self.next_child()
        child.ready()
        return child

    def next_child(self) -> Child:
        """Wait for the parent to start a process."""
        control = self.resources.enter_context(self._control.accept()[0])
        control.settimeout(DEADLINE)
        child = Child(self, control)
        self.settle()
        return child

    def begin_replacement(self) -> tuple[Request, Child]:
        """Install another version and request a reload. The new process is not ready yet."""
        os.utime(self._packages, ns=(0, self._packages.stat().st_mtime_ns + 10**9))
        request = self.request_reload()
        return request, self.next_child()

    def replace(self) -> Child:
        """Replace the serving process, and return its successor."""
        _, child = self.begin_replacement()
        child.ready()
        return child

    def request_reload(self) -> Request:
        connection = self.resources.enter_context(socket.socket(socket.AF_UNIX))
        connection.connect(socket_of(self.pid))
        self.settle()
        return Request(connection)

    def send_signal(self, number: int) -> None:
        os.kill(self.pid, number)
        self.settle()

    def pause(self) -> None:
        """Stop the parent until it receives SIGCONT, so that it finds several events at once."""
        os.kill(self.pid, signal.SIGSTOP)
        _wait_until(lambda: _state_of(self.pid) == _PAUSED, "the parent to pause")

    def paused_child(self) -> int:
        """Wait until the only child process has paused, and return its process ID."""
        _wait_until(lambda: [_state_of(pid) for pid in self.children()] == [_PAUSED], "the child process to pause")
        return self.children()[0]

    def settle(self) -> None:
        """Wait until the parent has nothing to do. An event wakes the parent before the sender's call returns."""
        _wait_until(lambda: _is_idle(self.pid), "the parent to become idle")

    def arrange(self, condition: Condition) -> None:
        (self._directory / condition.name).touch()

    def lift(self, condition: Condition) -> None:
        (self._directory / condition.name).unlink()

    def children(self) -> list[int]:
        return [int(pid) for pid in Path(f"/proc/{self.pid}/task/{self.pid}/children").read_text().split()]

    def holds(self, kept: socket.socket) -> bool:
        return inode_of(kept) in open_files(self.pid).values()

    def next_notification(self) -> dict[str, str]:
        """Wait for a notification to systemd."""
        return fields_of(self.supervisor.recv(MAX_MESSAGE))

    def notifications(self) -> list[dict[str, str]]:
        """Return the notifications to systemd that have not been read yet."""
        found = []
        while select.select([self.supervisor], [], [], 0)[0]:
            found.append(self.next_notification())
        return found

    def log(self) -> str:
        return (self._directory / "log").read_text()

    def exit_status(self) -> int:
        return self._process.wait(DEADLINE)
