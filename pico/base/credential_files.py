"""Finds the copies of private files that systemd gives to a service."""

from __future__ import annotations

import os
from collections.abc import Callable


def _can_read(path: str) -> bool:
    return os.access(path, os.R_OK)


def find_file(path: str, copies: str, can_read: Callable[[str], bool] = _can_read) -> str:
    """Return ``path``, or the path of systemd's copy of the file if this process may not read the original.

    :param copies: systemd's credentials directory (``LoadCredential=``), in which each copy has the name of its
        original; empty if there is none.
    """
    name = os.path.basename(path)
    # The copies of the files in a directory begin with the name of its credential, which is "files" in our units.
    copy = ""
    if copies:
        copy = next(filter(can_read, (os.path.join(copies, each) for each in (name, f"files_{name}"))), "")
    if not copy or not path or can_read(path):
        return path
    try:
        os.stat(path)
    except PermissionError:
        pass  # even the directory is private
    except OSError:
        return path  # the copy is the default of a unit
    return copy
