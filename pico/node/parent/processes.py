"""Starts child processes with inherited sockets, and re-executes the parent."""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import os
import resource
import signal
import socket
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NoReturn

import attrs

from pico.base.systemd import FIRST

assert sys.platform == "linux"  # see pico.cli.nodes.server

#: The signals that a node can handle only after startup. They stay blocked until then.
LATE_SIGNALS = (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)

#: The flag of memfd_create(2) that closes the file when another program is executed.
_MFD_CLOEXEC = 1


@attrs.frozen
class Kept:
    """A listening socket that the parent holds open across restarts of the node's process.

    :ivar name: the socket's name in ``LISTEN_FDNAMES``.
    :ivar number: the socket's file descriptor.
    """

    name: str
    number: int


def own_command() -> list[str]:
    """Return the command line that started this process. The parent never executes anything but its own
    installation.
    """
    return [sys.executable, *sys.orig_argv[1:]]


@contextlib.contextmanager
def blocked_signals() -> Iterator[None]:
    """Block all signals. Signals that arrive stay pending, even if this process executes another program."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def start(environment: Mapping[str, str], sockets: Sequence[Kept]) -> int:
    """Fork a child process that executes :func:`own_command`.

    :param sockets: the listening sockets that the child inherits.
    :return: the child's process ID.
    :raises OSError: if the fork fails.
    """
    with blocked_signals():
        process = os.fork()
        if not process:
            _become_child(environment, sockets)
    return process


def _become_child(environment: Mapping[str, str], sockets: Sequence[Kept]) -> NoReturn:
    try:
        # The parent's handlers would swallow a request to stop that arrives before the program is executed.
        for stop in (signal.SIGTERM, signal.SIGINT):
            signal.signal(stop, signal.SIG_DFL)
        # The terminal sends Ctrl-C to the parent only, which then stops the others.
        os.setpgid(0, 0)
        copies = [fcntl.fcntl(each.number, fcntl.F_DUPFD_CLOEXEC, FIRST + len(sockets)) for each in sockets]
        for number, copy in enumerate(copies, FIRST):
            os.dup2(copy, number)
        variables = {"LISTEN_FDS": str(len(sockets)), "LISTEN_PID": str(os.getpid())}
        names = {"LISTEN_FDNAMES": ":".join(each.name for each in sockets)}
        signal.pthread_sigmask(signal.SIG_SETMASK, LATE_SIGNALS)
        os.execve(sys.executable, own_command(), {**environment, **(variables | names if sockets else {})})
    except OSError as error:
        os.write(2, f"pico: cannot start a process: {error}\n".encode())
    finally:
        os._exit(1)


def execute(environment: Mapping[str, str], inherited: Iterable[int]) -> None:
    """Replace this process by executing :func:`own_command`. Signals stay blocked until the new program unblocks them.

    :param inherited: the file descriptors to keep open.
    :raises OSError: if the program cannot be executed. This process then continues unchanged.
    """
    numbers = list(inherited)
    for number in numbers:
        os.set_inheritable(number, True)
    try:
        with blocked_signals():
            os.execve(sys.executable, own_command(), environment)
    except OSError:
        for number in numbers:
            os.set_inheritable(number, False)
        raise


def create_memory_file() -> int:
    """Create a file that needs no writable directory, and return its file descriptor.

    conda-forge's Python, which the standalone program contains, is built for a glibc without ``memfd_create``, and so
    lacks the function in ``os``.

    :raises OSError: if the file cannot be created.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    number: int = libc.memfd_create(b"pico-parent", _MFD_CLOEXEC)
    if number < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return number


def let_others_bind(sockets: Iterable[Kept], allowed: bool) -> None:
    """Set ``SO_REUSEPORT`` on these sockets, to allow or forbid binding overlapping addresses such as the wildcard.

    A new process may need that while it starts. Afterwards, it would only let other programs take clients away.
    """
    # Sockets from systemd keep their options.
    for each in (each for each in sockets if each.name.startswith(("tcp/", "udp/"))):
        with contextlib.suppress(OSError), socket.socket(fileno=os.dup(each.number)) as kept:
            kept.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, allowed)


def raise_limit() -> None:
    """Raise the soft limit on file descriptors to the hard limit, because the parent holds a descriptor for each
    port.
    """
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.suppress(ValueError, OSError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
