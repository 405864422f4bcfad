"""Finds out what the user's terminal can do, and formats text for it."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Mapping
from typing import TextIO

#: ANSI colour codes for HTTP statuses, keyed by the first digit of the status.
STATUS_COLORS = {2: 32, 3: 36, 4: 33, 5: 31}


def is_terminal(stream: TextIO, environment: Mapping[str, str] = os.environ) -> bool:
    """Whether a stream is a terminal that supports escape sequences."""
    return stream.isatty() and environment.get("TERM", "") not in ("", "dumb")


def has_keyboard() -> bool:
    """Whether a person can type into standard input."""
    if sys.platform == "win32" and sys.stdin.isatty():  # which NUL claims, too
        from ctypes import byref, c_ulong, c_void_p, windll
        from msvcrt import get_osfhandle

        return bool(windll.kernel32.GetConsoleMode(c_void_p(get_osfhandle(0)), byref(c_ulong())))
    return sys.stdin.isatty()


def printable(text: str) -> str:
    """Replace all characters that are unsafe on a terminal."""
    return "".join(char if char.isprintable() else "\N{REPLACEMENT CHARACTER}" for char in text)


def request_line(status: int, method: str, target: str, *, color: bool) -> str:
    """Return a terminal line with the current time and a request's status, method and target."""
    if color:
        code = f"\x1b[{STATUS_COLORS.get(status // 100, 0)}m{status}\x1b[0m"
    else:
        code = str(status)
    return f"{time.strftime('%H:%M:%S')}  {code}  {method:7} {target}"


def use_color_on(stream: TextIO, environment: Mapping[str, str] = os.environ) -> bool:
    """Whether to use colours on a stream (https://no-color.org)."""
    return is_terminal(stream, environment) and not environment.get("NO_COLOR")
