"""Helpers for tests with real directories."""

import sys
from pathlib import Path
from unittest import SkipTest


def make_link(path: Path, target: str | Path) -> None:
    if sys.platform == "win32":
        raise SkipTest("symbolic links need a privilege on Windows, and Wine has none")
    path.symlink_to(target)
