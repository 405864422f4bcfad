"""Writes log lines in order to a target that may not accept them at once; see :mod:`pico.base.log.descriptor`."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final, Protocol

from twisted.internet.interfaces import IDelayedCall, IReactorTime

from pico.errors import ConfigError

#: Seconds between attempts to write to a target that is full.
RETRY: Final = 0.01

#: Seconds that closing waits for a slow reader.
LINGER: Final = 1.0

_PIECE: Final = 65_536


class Target(Protocol):
    """A destination for log lines, such as a file or a pipe.

    :ivar piece: maximum number of bytes per write.
    """

    @property
    def piece(self) -> int: ...

    def write(self, data: bytes) -> int:
        """Write without blocking.

        :return: the number of bytes written.
        :raises OSError: the target is broken: the disk is full, or the reader is gone.
        """

    def wait(self, seconds: float) -> bool:
        """Wait up to ``seconds`` for the target to become writable, and return whether it did."""

    def close(self) -> None: ...


class PlainFile:
    """A log target for a file, pipe or console on Windows. These cannot be polled there, so writing may block."""

    piece = _PIECE

    def __init__(self, file: str | int) -> None:
        """:param file: a path, or a file descriptor that this object does not close.
        :raises ConfigError: if the file cannot be opened.
        """
        named = isinstance(file, str)
        try:
            # Python writes Unicode to a console, whatever its code page is.
            self._file = open(file, "ab" if named else "wb", buffering=0, closefd=named)  # noqa: SIM115
        except OSError as error:
            raise ConfigError(f"log.path: cannot open {file}: {(error.strerror or '').lower()}") from None

    def write(self, data: bytes) -> int:
        return self._file.write(data) or 0

    def wait(self, seconds: float) -> bool:
        return True

    def close(self) -> None:
        self._file.close()


class Outlet:
    """Writes lines to a target in order.

    Lines that the target does not accept are buffered up to a limit. Further lines are dropped, and their number is
    reported when there is room again.

    :ivar broken: whether the last attempt to write failed, for example because the disk is full.
    :ivar total_dropped: lines dropped since the start.
    """

    def __init__(
        self,
        target: Target,
        *,
        clock: IReactorTime,
        limit: int,
        note: Callable[[int], str],
    ) -> None:
        """:param target: the destination. It stays open after :meth:`close`, for errors during the final shutdown.
        :param limit: size of the buffer in bytes.
        :param note: returns the line that reports a given number of dropped lines.
        """
        self._target = target
        self._clock = clock
        self._limit = limit
        self._note = note
        self._lines: deque[bytes] = deque()
        self._size = 0
        self.broken = False
        self._closed = False
        self._retry: IDelayedCall | None = None
        self.dropped = 0
        self.total_dropped = 0

    def write(self, lines: Iterable[str]) -> None:
        """Write lines, given without line feeds, now or later."""
        for line in lines:
            data = line.encode("utf-8", "backslashreplace") + b"\n"
            if self._size + len(data) > (self._limit // 2 if self.dropped else self._limit):
                self.dropped += 1
                self.total_dropped += 1
                continue
            if self.dropped:
                self._report_dropped()
            self._lines.append(data)
            self._size += len(data)
        if self._retry is None:
            self._try()

    def flush(self) -> bool:
        """Write as much as the target accepts.

        :return: whether the buffer is now empty.
        """
        while self._lines:
            data = self._next_piece()
            try:
                taken = self._target.write(data)
            except OSError:
                # Could only be logged to this target. It may recover, for example when a full disk has room again.
                taken = 0
                self.broken = True
            else:
                self.broken = False
            self._remove(taken)
            if taken < len(data):
                return False
            if self.dropped and not self._lines:
                self._report_dropped()
        return True

    def replace(self, target: Target) -> None:
        """Flush and close the current target, and send the remaining and future lines to a new target."""
        self.flush()
        old = self._target
        self._target = target
        old.close()
        self._stop_trying()
        self._try()

    def close(self, linger: float = LINGER) -> None:
        """Write what is left. Later lines are still written if the target accepts them at once.

        :param linger: how long to wait for a slow reader, in seconds.
        """
        self._closed = True
        self._stop_trying()
        end = time.monotonic() + linger
        while not self.flush() and not self.broken:
            left = end - time.monotonic()
            if left <= 0 or not self._target.wait(left):
                break

    def _try(self) -> None:
        self._retry = None
        if not self.flush() and not self._closed:
            self._retry = self._clock.callLater(RETRY, self._try)

    def _stop_trying(self) -> None:
        if self._retry is not None:
            self._retry.cancel()
            self._retry = None

    def _report_dropped(self) -> None:
        count = self.dropped
        self.dropped = 0
        data = self._note(count).encode() + b"\n"
        self._lines.append(data)
        self._size += len(data)

    def _next_piece(self) -> bytes:
        """Return the next bytes to write from the buffer: as many whole lines as fit into one write, or the beginning
        of the first line if that is too long.
        """
        most = self._target.piece
        if self._size <= most:
            return b"".join(self._lines)
        size = 0
        lines = []
        for line in self._lines:
            size += len(line)
            if size > most:
                break
            lines.append(line)
        return b"".join(lines) if lines else self._lines[0][:most]

    def _remove(self, taken: int) -> None:
        self._size -= taken
        if not self._size:
            self._lines.clear()
            return
        while taken:
            line = self._lines.popleft()
            if taken < len(line):
                self._lines.appendleft(line[taken:])
                return
            taken -= len(line)
