"""Runs a program as on Windows, as far as Linux can show it: ``python -m tests.system.windows FUNCTION ARGUMENT…``

Pico sees ``sys.platform`` of Windows, and modules without what is missing there. Other packages see the system as it
is. ``make types`` finds what no test reaches.
"""

from __future__ import annotations

import asyncio
import builtins
import os
import pkgutil
import select
import signal
import socket
import sys
import threading
from collections.abc import Mapping
from types import ModuleType

from twisted.internet import selectreactor

#: Modules that cannot be imported there. Those of Twisted need others that are missing, or pywin32.
MISSING = {
    "fcntl",
    "grp",
    "pty",
    "pwd",
    "readline",
    "resource",
    "syslog",
    "termios",
    "tty",
    "twisted.internet.epollreactor",
    "twisted.internet.process",
    "twisted.internet.stdio",
}

#: Pico's modules that call Windows itself, and so see Linux here. ``make test-windows`` runs their code for Windows.
_NEED_WINDOWS = {
    "pico.base.state_files",
    "pico.runtime.agent_state",
    "pico.runtime.terminal",
    "pico.cli.tools.service",
    "pico.installer.windows_host",
}

#: Names that are missing in a module; ``*`` stands for any end or beginning.
MISSING_NAMES: Mapping[ModuleType, str] = {
    os: """
        O_CLOEXEC O_DIRECTORY O_NOCTTY O_NOFOLLOW O_NONBLOCK chown fchmod fchown fork* getegid geteuid getgid getgroup*
        getloadavg getpgid getpgrp getsid getuid killpg nice openpty pipe2 posix* sched* set_blocking setegid seteuid
        setgid setgroups setpgid setpgrp setsid setuid sysconf* tcgetpgrp ttyname uname wait
    """,
    select: "EPOLL* PIPE_BUF POLL* epoll poll",
    signal: """
        ITIMER* SIGALRM SIGCHLD SIGCONT SIGHUP SIGKILL SIGPIPE SIGPROF SIGSTOP SIGUSR* SIGWINCH alarm pause pthread*
        setitimer sigwait*
    """,
    socket: """
        AF_UNIX CMSG* MSG_DONTWAIT MSG_NOSIGNAL SCM* SOCK_CLOEXEC SOCK_NONBLOCK SO_PEERCRED SO_REUSEPORT
        TCP_USER_TIMEOUT *_fds
    """,
    sys: "",
}


class View(ModuleType):
    """A module as Pico sees it."""

    def __init__(self, module: ModuleType, missing: str, **changes: object) -> None:
        super().__init__(module.__name__)
        names = {name for name in dir(module) if any(_fits(name, pattern) for pattern in missing.split())}
        self.__dict__.update({name: value for name, value in vars(module).items() if name not in names}, **changes)


def _fits(name: str, pattern: str) -> bool:
    start, star, end = pattern.partition("*")
    return name == pattern if not star else name.startswith(start) and name.endswith(end)


def socket_pair() -> tuple[socket.socket, socket.socket]:
    """Connect two TCP sockets, as Python does there."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        first = socket.create_connection(server.getsockname())
        return first, server.accept()[0]


class ProactorLike(asyncio.SelectorEventLoop):
    """An event loop that lacks what asyncio's default one lacks there."""

    def add_reader(self, *arguments: object) -> None:
        raise NotImplementedError

    add_writer = add_signal_handler = remove_signal_handler = add_reader
    create_unix_connection = create_unix_server = add_reader


class _Policy(asyncio.DefaultEventLoopPolicy):
    _loop_factory = ProactorLike


def _keep_select_uninterrupted() -> None:
    """Let another thread get the signals: on Windows, they do not interrupt the main thread either."""
    threading.Thread(target=threading.Event().wait, daemon=True).start()
    signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGINT, signal.SIGTERM))


def _no_method(self: object) -> None:
    raise AttributeError("only POSIX has it")


def install() -> None:
    """Let Pico, and nothing else, see Windows."""
    changes: Mapping[ModuleType, Mapping[str, object]] = {
        signal: {"SIGBREAK": signal.SIGHUP},
        socket: {"socketpair": socket_pair},
        sys: {"platform": "win32"},
    }
    views = {module.__name__: View(module, names, **changes.get(module, {})) for module, names in MISSING_NAMES.items()}
    for name in ("sendmsg", "recvmsg", "recvmsg_into"):
        setattr(socket.socket, name, property(_no_method))
    real = builtins.__import__

    def as_seen(name, globals=None, locals=None, fromlist=(), level=0):  # noqa: A002 - Python's names
        importer = str((globals or {}).get("__name__"))
        if importer.partition(".")[0] == "pico" and importer not in _NEED_WINDOWS:
            if name in MISSING:
                raise ModuleNotFoundError(f"No module named {name!r}", name=name)
            if name in views:
                return views[name]
        return real(name, globals, locals, fromlist, level)

    builtins.__import__ = as_seen
    asyncio.set_event_loop_policy(_Policy())
    _keep_select_uninterrupted()
    selectreactor.install()


if __name__ == "__main__":
    install()
    del sys.argv[0]
    sys.exit(pkgutil.resolve_name(sys.argv[0])())
