"""Write to a file, a terminal, a pipe or the journal's socket, without ever blocking the program.

A regular file is written to directly, because the kernel buffers it. Everything else may have a slow reader: a pager, a
terminal stopped with Ctrl-S, a container engine, the journal. Making the descriptor non-blocking would affect all other
processes that share it, so each kind is handled in its own way: a socket has a flag for single calls; a pipe is polled
first, and given no more than it then accepts for certain; a terminal, which may block after a part of the data, is
opened a second time.
"""

from __future__ import annotations

import errno
import os
import select
import socket
import stat
import sys
from typing import Final

from pico.errors import ConfigError

assert sys.platform != "win32"  # see PlainFile

_PIECE: Final = 65_536

#: The flags for a non-blocking send. Systems other than Linux may lack MSG_NOSIGNAL, but Python ignores SIGPIPE anyway.
_SEND_FLAGS: Final[int] = socket.MSG_DONTWAIT | getattr(socket, "MSG_NOSIGNAL", 0)


class Descriptor:
    """A log target that writes to a file, terminal, pipe or socket without blocking."""

    def __init__(self, fd: int, *, owned: bool) -> None:
        """:param owned: whether :meth:`close` closes the file descriptor."""
        self.piece = _PIECE
        self._fd = fd
        self._owned = owned
        self._socket: socket.socket | None = None
        mode = os.fstat(fd).st_mode
        self._regular = stat.S_ISREG(mode)
        if stat.S_ISSOCK(mode):
            self._socket = socket.socket(fileno=os.dup(fd))
        elif stat.S_ISCHR(mode) and os.isatty(fd):
            self._open_terminal()
        elif not self._regular:
            # A pipe that accepts anything accepts this much, and keeps it together.
            self.piece = select.PIPE_BUF
        self._poll = select.poll()
        self._poll.register(self._fd, select.POLLOUT)

    def write(self, data: bytes) -> int:
        try:
            if self._socket is not None:
                return self._socket.send(data, _SEND_FLAGS)
            if self._regular or self.wait(0):
                return os.write(self._fd, data)
        except (BlockingIOError, InterruptedError):
            pass
        return 0

    def wait(self, seconds: float) -> bool:
        # macOS cannot poll terminals, and reports POLLNVAL for them.
        wanted = select.POLLOUT | select.POLLERR | select.POLLNVAL
        return any(events & wanted for _, events in self._poll.poll(seconds * 1000))

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
        if self._owned:
            os.close(self._fd)

    def _open_terminal(self) -> None:
        try:
            if sys.platform == "linux":
                path = f"/proc/self/fd/{self._fd}"
            else:
                path = os.ttyname(self._fd)
            own = os.open(path, os.O_WRONLY | os.O_NOCTTY | os.O_NONBLOCK)
        except OSError:
            # Another user's terminal, as after su. Only single characters are certain not to block.
            self.piece = 1
            return
        if self._owned:
            os.close(self._fd)
        self._fd = own
        self._owned = True


def open_file(path: str) -> Descriptor:
    """Open a log file for appending. A newly created file is readable by its owner and group.

    :raises ConfigError: if the file cannot be opened.
    """
    try:
        # O_NONBLOCK, because opening a pipe without a reader would block.
        fd = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOCTTY | os.O_NONBLOCK, 0o640)
    except OSError as error:
        socket_or_pipe = error.errno == errno.ENXIO
        reason = "it is a socket, or a pipe without a reader" if socket_or_pipe else (error.strerror or "").lower()
        raise ConfigError(f"log.path: cannot open {path}: {reason}") from None
    return Descriptor(fd, owned=True)
