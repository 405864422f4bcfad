"""Finds files that a user other than root could change, so that no service runs them as root."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Iterator
from pathlib import Path


def find_writable(files: Iterable[str], trees: Iterable[str] = ()) -> str:
    """Return a path through which a user other than root could change these files; empty if there is none.

    :param trees: directories whose whole content matters.
    """
    checked: set[Path] = set()
    for path in (*map(Path, files), *(each for tree in trees for each in _contents(tree))):
        # Both the way to a symbolic link and the way to its target count.
        for way in (path, path.resolve()) if path.is_symlink() or path.parent not in checked else (path,):
            for each in (way, *way.parents):
                if each not in checked and _is_writable(each, is_above=each != way):
                    return str(each)
                checked.add(each)
    return ""


def _contents(tree: str) -> Iterator[Path]:
    yield Path(tree)
    for folder, folders, files in os.walk(tree):
        yield from (Path(folder, name) for name in (*folders, *files))


def _is_writable(path: Path, *, is_above: bool) -> bool:
    try:
        found = path.lstat()
    except OSError:
        return False  # Only a writable directory above could create it.
    # In a sticky directory such as /tmp, users can add files, but cannot replace those of root.
    if found.st_uid != 0:
        return True
    if stat.S_ISLNK(found.st_mode) or (is_above and found.st_mode & stat.S_ISVTX):
        return False
    return bool(found.st_mode & stat.S_IWOTH or (found.st_mode & stat.S_IWGRP and found.st_gid != 0))
