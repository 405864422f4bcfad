"""Makes the system calls of the standard library fail, for the files in one directory."""

from __future__ import annotations

import builtins
import io
import os
import sys
from contextlib import contextmanager
from math import inf

_CALLS = {
    builtins: ["open"],
    io: ["open"],
    os: [
        "fsync",
        "link",
        "listdir",
        "lstat",
        "mkdir",
        "open",
        "rename",
        "replace",
        "scandir",
        "stat",
        "unlink",
    ],
}
if sys.platform != "win32":
    import fcntl

    _CALLS[fcntl] = ["flock"]
    _CALLS[os].append("chown")


class Killed(BaseException):
    """The process has been killed. No later system call has any effect, so no cleanup happens either."""


class FaultyDisk:
    """:ivar failures: the number of calls that have failed."""

    def __init__(self, case, directory, only=None):
        """:param only: the name of the one function that may fail; by default all may."""
        self.failures = 0
        self._directory = str(directory)
        self._calls, self._first, self._last, self._error = 0, inf, inf, None
        for module, names in _CALLS.items():
            for name in names:
                if only in (None, name):
                    case.patch(module, name, self._wrap(getattr(module, name)))

    @contextmanager
    def failing(self, error, first, count=inf):
        """Let ``count`` calls fail with an error number, after ``first`` calls. ``None`` kills the process."""
        self._calls, self._first, self._last, self._error = 0, first, first + (count if error else inf), error
        try:
            yield
        finally:
            self._first = inf

    def _wrap(self, call):
        def wrapped(target=".", *arguments, **keywords):
            if isinstance(target, int) or str(target).startswith(self._directory):
                self._calls += 1
                if self._first < self._calls <= self._last:
                    self.failures += 1
                    raise Killed() if self._error is None else OSError(self._error, os.strerror(self._error))
            return call(target, *arguments, **keywords)

        return wrapped
