"""Stands in for ``pico`` in :mod:`tests.system.parents`: the real parent, with a remote-controlled child process.

The argument is a directory. It contains the socket on which the test controls child processes, and a file for each
:class:`Condition` that applies.
"""

from __future__ import annotations

import contextlib
import ctypes
import enum
import errno
import fcntl
import json
import os
import resource
import signal
import socket
import sys
import termios
from collections.abc import Callable

import attrs

from pico.node.parent.messages import PARENT, Briefing

#: The seconds after which a process ends, whatever has become of its test.
_LIFETIME = 180

_PR_SET_PDEATHSIG = 1

_SIGNALS = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2)

#: The size of the largest message on the control socket.
MAX_MESSAGE = 1 << 17


class Condition(enum.Enum):
    NOHUP = "the parent starts with SIGHUP ignored"
    FORK_FAILS = "fork fails"
    EXEC_FAILS = "execve fails"
    PAUSE_AFTER_FORK = "a child process sends itself SIGSTOP before it executes its program"
    PAUSE_AFTER_EXEC = "the parent sends itself SIGSTOP after it has executed itself again"


def _applies(condition: Condition) -> bool:
    return os.path.exists(os.path.join(sys.argv[1], condition.name))


def _pause_if(condition: Condition) -> None:
    if _applies(condition):
        signal.raise_signal(signal.SIGSTOP)


def _failing_if(condition: Condition, function: Callable[..., object]) -> Callable[..., object]:
    def call(*arguments: object) -> object:
        if _applies(condition):
            raise OSError(errno.ENOMEM, "no memory")
        return function(*arguments)

    return call


def _limit_lifetime() -> None:
    signal.alarm(_LIFETIME)
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def _after_fork() -> None:
    _limit_lifetime()
    _pause_if(Condition.PAUSE_AFTER_FORK)


def _prepare_first_start() -> None:
    """Do what a shell or systemd does before it executes a program. Standard input is the terminal or the socket."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (100, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    if _applies(Condition.NOHUP):
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
    if os.isatty(0):
        fcntl.ioctl(0, termios.TIOCSCTTY, 0)
    if "LISTEN_FDS" in os.environ and "LISTEN_PID" not in os.environ:
        os.environ["LISTEN_PID"] = str(os.getpid())
        os.dup2(0, 3, inheritable=False)


def _run_parent() -> int:
    from pico.node.parent.run import become_parent, run  # child processes start faster without it

    os.register_at_fork(after_in_child=_after_fork)
    os.fork = _failing_if(Condition.FORK_FAILS, os.fork)
    os.execve = _failing_if(Condition.EXEC_FAILS, os.execve)
    if os.environ.get(PARENT):
        _pause_if(Condition.PAUSE_AFTER_EXEC)
    else:
        _prepare_first_start()
    if PARENT not in os.environ:
        become_parent()
    return run()


def open_files(pid: int) -> dict[int, int]:
    """Return the inode of each file descriptor of a process, except for the standard streams."""
    inodes = {}
    for name in os.listdir(f"/proc/{pid}/fd"):
        with contextlib.suppress(FileNotFoundError):
            inodes[int(name)] = os.stat(f"/proc/{pid}/fd/{name}").st_ino
    return {number: inode for number, inode in inodes.items() if number > 2}


def _take_signals() -> list[int]:
    numbers = []
    while received := signal.sigtimedwait(_SIGNALS, 0):
        numbers.append(received.si_signo)
    return numbers


def _run_child(briefing: Briefing) -> int:
    """Describe this process to the test, and then carry out the test's commands. Signals stay pending until then."""
    description = {
        "pid": os.getpid(),
        "briefing": attrs.asdict(briefing),
        "environment": dict(os.environ),
        "blocked": list(signal.pthread_sigmask(signal.SIG_SETMASK, _SIGNALS)),
        "files": list(open_files(os.getpid()).items()),
    }
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as control:
        control.connect(os.path.join(sys.argv[1], "control"))
        answer: object = description
        while True:
            control.send(json.dumps(answer).encode())
            message, descriptors, _, _ = socket.recv_fds(control, MAX_MESSAGE, 1)
            if not message:
                return 0
            command, argument = json.loads(message)
            if command == "exit":
                return argument
            if command == "tell":
                answer = briefing.tell(argument, descriptors)
            elif command == "signals":
                answer = _take_signals()


if __name__ == "__main__":
    _limit_lifetime()
    _briefing = Briefing.take(os.environ)
    sys.exit(_run_parent() if _briefing is None else _run_child(_briefing))
