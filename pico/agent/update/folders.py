"""Unpacks and removes downloaded versions. These functions block, so they run in a thread."""

from __future__ import annotations

import gzip
import hashlib
import os
import re
import shutil
import stat
import tarfile
import time
import zipfile
import zlib
from collections.abc import Collection, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import IO, Final

from pico.agent.update.contract import SIGNERS_FILE
from pico.base.standalone import PACKAGES
from pico.base.state_files import sync_directory, write_private
from pico.wire.releases import BadRelease, ReleaseFile

#: The maximum size of a version on the disk. Each entry of the archive counts as at least one block.
MAX_UNPACKED_BYTES: Final = 2**31
_BLOCK: Final = 4096

_RENAME_SECONDS: Final = 60

#: A relative path without dots at the end of a name, which excludes "..", and without what is special on Windows.
_PATH: Final = re.compile(r"(?:[^/\\:\0]*[^/\\:\0. ](?:/|\Z))+")

#: The name of an entry, its mode with its type, its size, and its content or the target of its link.
_Entry = tuple[str, int, int, IO[bytes] | str | None]


def size_of(path: Path) -> int:
    return path.stat().st_size if path.exists() else 0


def append(path: Path, data: bytes) -> None:
    with path.open("ab") as file:
        file.write(data)


def matches(path: Path, signed: ReleaseFile) -> bool:
    with path.open("rb") as file:
        return size_of(path) == signed.size and hashlib.file_digest(file, "sha256").hexdigest() == signed.sha256


def version_in(folder: Path) -> str:
    """Return the version that the program in a folder will report; empty if that cannot be told without running it."""
    sources = (path.read_text("utf-8", "replace") for path in folder.glob(f"pico/*/{PACKAGES}/pico/__init__.py"))
    found = re.search(r'^__version__ = "(.+)"$', next(sources, ""), re.MULTILINE)
    return found[1] if found else ""


def tidy(directory: Path, keep: Collection[str], *, downloads: bool) -> None:
    """Remove all versions except those with these names. Files that are in use stay until next time.

    :param downloads: whether to remove the other downloads too.
    """
    with suppress(OSError):
        for path in [each for each in directory.iterdir() if each.name not in keep]:
            if path.is_dir():
                shutil.rmtree(path, ignore_errors=True)
            elif downloads and path.suffix == ".part":
                path.unlink()


def unpack(archive: Path, folder: Path, signers: Collection[str] = (), *, is_zip: bool) -> None:
    """Unpack an archive whose checksum was verified into a new folder, which appears only when it is complete.

    :param signers: the fingerprints of the update keys that have signed it.
    :raises BadRelease: the archive is damaged, or has an entry that could lead out of the folder.
    :raises OSError: the folder cannot be written.
    """
    scratch = folder.with_name("unpacking")
    for path in (scratch, folder):
        shutil.rmtree(path, ignore_errors=True)
    scratch.mkdir(0o755)
    try:
        _write(_zip_entries(archive) if is_zip else _tar_entries(archive), scratch)
    except (tarfile.TarError, zipfile.BadZipFile, gzip.BadGzipFile, zlib.error, EOFError) as error:
        raise BadRelease(f"the archive is damaged: {error}") from None
    write_private(scratch / SIGNERS_FILE, "\n".join(signers).encode())
    for directory, _, _ in os.walk(scratch):
        sync_directory(directory)
    _rename(scratch, folder)


def _rename(scratch: Path, folder: Path) -> None:
    """Rename a folder. On Windows, that fails while a virus scanner has one of its files open."""
    for _ in range(_RENAME_SECONDS):
        with suppress(PermissionError):
            scratch.rename(folder)
            return
        time.sleep(1)
    scratch.rename(folder)


def _write(entries: Iterator[_Entry], folder: Path) -> None:
    links = {}
    made = {folder}
    total = 0
    for name, mode, size, content in entries:
        if not _PATH.fullmatch(name) or (isinstance(content, str) and not _PATH.fullmatch(content)):
            raise BadRelease(f"the archive's entry {name[:80]!r} leads out of its folder")
        if (total := total + max(size, _BLOCK)) > MAX_UNPACKED_BYTES:
            raise BadRelease(f"the archive holds more than {MAX_UNPACKED_BYTES} bytes")
        path = folder / name
        for above in reversed(Path(name, "entry" if stat.S_ISDIR(mode) else "").parents):
            if folder / above not in made:
                (folder / above).mkdir(0o755, exist_ok=True)
                made.add(folder / above)
        if isinstance(content, str):
            links[path] = content
        elif content is not None:
            with open(path, "xb", opener=partial(os.open, mode=0o755 if mode & 0o100 else 0o644)) as file:
                shutil.copyfileobj(content, file, 2**20)
                file.flush()
                os.fsync(file.fileno())
        elif not stat.S_ISDIR(mode):
            raise BadRelease(f"the archive's entry {name[:80]!r} is not a file, a folder or a symbolic link")
    # Links come last, so that nothing is written through them.
    for path, target in links.items():
        path.symlink_to(target)


def _tar_entries(path: Path) -> Iterator[_Entry]:
    with tarfile.open(path, "r:gz") as archive:
        for each in archive:
            content: IO[bytes] | str | None = None
            if each.issym():
                content = each.linkname
            elif each.isfile():
                content = archive.extractfile(each)
            yield each.name, stat.S_IFDIR if each.isdir() else each.mode & 0o777, each.size, content


def _zip_entries(path: Path) -> Iterator[_Entry]:
    with zipfile.ZipFile(path) as archive:
        for each in archive.infolist():
            with archive.open(each) as content:
                mode = stat.S_IFDIR if each.is_dir() else 0o755
                yield each.filename, mode, each.file_size, None if each.is_dir() else content
