"""Keeps each built file until its sources change, so that the file which was tested is the file that ships."""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path

from dev.release.steps import ReleaseError, run


def list_sources(tree: Path, paths: Sequence[str] = ()) -> list[str]:
    """Return the files that a clone would have if the working tree were committed.

    :param paths: the files and folders to list; by default, the whole tree.
    """
    listed = run("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", *paths, cwd=tree)
    return sorted({name for name in listed.split("\0") if name and os.path.lexists(tree / name)})


def copy_sources(tree: Path, target: Path) -> None:
    """Copy the files of :func:`list_sources`, with the permissions that Git records."""
    for name in list_sources(tree):
        copy = target / name
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(tree / name, copy, follow_symlinks=False)
        if not copy.is_symlink():
            copy.chmod(_mode_of(tree / name))


def fingerprint(tree: Path, paths: Sequence[str]) -> str:
    """Return a digest of the names, the permissions and the contents of the sources in some files and folders."""
    digest = hashlib.sha256()
    for name in list_sources(tree, paths):
        path = tree / name
        content = bytes(path.readlink()) if path.is_symlink() else path.read_bytes()
        digest.update(f"{name}\0{_mode_of(path)}\0{len(content)}\0".encode() + content)
    return digest.hexdigest()


def keep(folder: Path, describe_inputs: Callable[[], str], build: Callable[[Path], object]) -> None:
    """Let ``build`` fill an empty folder, unless the folder has a complete build from the same inputs.

    A process that needs the same folder waits.

    :raises ReleaseError: the inputs have changed during the build.
    """
    folder.parent.mkdir(parents=True, exist_ok=True)
    with open(f"{folder}.inputs", "a+", encoding="utf-8") as record:
        fcntl.flock(record, fcntl.LOCK_EX)
        record.seek(0)
        inputs = describe_inputs()
        if record.read() == f"{inputs}\n{_describe_files(folder)}":
            return
        record.truncate(0)
        if folder.exists():
            shutil.rmtree(folder)
        folder.mkdir()
        build(folder)
        if describe_inputs() != inputs:
            raise ReleaseError(f"the sources have changed while {folder} was built; repeat the command")
        record.write(f"{inputs}\n{_describe_files(folder)}")


def _describe_files(folder: Path) -> str:
    """Return a text that changes when a file in a folder is added, deleted or modified."""
    lines = []
    for path in sorted(filter(Path.is_file, folder.rglob("*"))):
        status = path.stat()
        lines.append(f"{path.relative_to(folder)} {status.st_size} {status.st_mtime_ns}\n")
    return "".join(lines)


def _mode_of(path: Path) -> int:
    return 0o755 if path.lstat().st_mode & 0o100 else 0o644
