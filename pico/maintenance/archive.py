"""The format of the files of ``pico backup`` and ``pico cluster invite``. Later versions have to read it.

An archive is an uncompressed tar file with only regular files:

- ``manifest.json`` comes first; see :class:`Manifest`.
- ``config/`` has ``pico.yaml`` and the files that it names, and ``state/`` has files for ``state_dir``.
- ``database`` is an SQLite file with the fleet's records, if there are any.
- ``checksum`` comes last. It is the SHA-256 hash of the name, the size and the content of all other entries.

Both directions work on streams, and keep no file in memory. An archive can also be read after gzip, bzip2 or xz.
"""

from __future__ import annotations

import hashlib
import io
import os
import tarfile
from collections.abc import Callable, Iterable
from typing import IO, Any, Final, Literal, cast

import msgspec

from pico.errors import PicoError

FORMAT: Final = 1

CONFIG: Final = "config/"
STATE: Final = "state/"
DATABASE: Final = "database"

_MANIFEST: Final = "manifest.json"
_CHECKSUM: Final = "checksum"

_MAX_MANIFEST: Final = 1024 * 1024
_CHUNK: Final = 256 * 1024


class _Format(msgspec.Struct):
    format: int


class Manifest(msgspec.Struct, frozen=True, kw_only=True):
    """What an archive is.

    :ivar kind: a ``backup`` rebuilds a server, and a ``node`` joins a running cluster.
    :ivar version: the version of Pico that has written it.
    :ivar created: the seconds since the epoch.
    :ivar copies: the former place of each file in ``config/`` that was not beside the configuration file.
    :ivar in_urls: the name in ``config/`` of each file whose path is part of a URL, by that path.
    :ivar missing: names what the node uses, and the archive lacks.
    """

    format: int = FORMAT
    kind: Literal["backup", "node"]
    version: str
    created: int
    copies: dict[str, str] = {}
    in_urls: dict[str, str] = {}
    missing: list[str] = []


class _Hashing:
    """Adds an entry to the checksum while the entry is read."""

    def __init__(self, digest: Any, name: str, size: int, file: IO[bytes]) -> None:
        digest.update(b"%b\0%d\0" % (os.fsencode(name), size))
        self._digest = digest
        self._file = file

    def read(self, size: int = -1) -> bytes:
        data = self._file.read(size)
        self._digest.update(data)
        return data


def write_archive(output: IO[bytes], manifest: Manifest, entries: Iterable[tuple[str, IO[bytes]]]) -> None:
    """Write an archive, and close each entry's file.

    :raises OSError: the output lacks its checksum.
    """
    digest = hashlib.sha256()

    def add(name: str, file: IO[bytes]) -> None:
        with file:
            entry = tarfile.TarInfo(name)
            entry.size = file.seek(0, os.SEEK_END)
            entry.mode = 0o600
            entry.mtime = manifest.created
            file.seek(0)
            tar.addfile(entry, _Hashing(digest, name, entry.size, file))

    with tarfile.open(fileobj=output, mode="w|") as tar:
        add(_MANIFEST, io.BytesIO(msgspec.json.encode(manifest)))
        for name, file in entries:
            add(name, file)
        add(_CHECKSUM, io.BytesIO(digest.hexdigest().encode()))


def read_archive(archive: IO[bytes], receive: Callable[[str, IO[bytes]], object]) -> tuple[Manifest, str]:
    """Read a whole archive from its start, and return its manifest and its checksum.

    :param receive: gets the name and the content of each file, before the checksum is known. No name can leave the
        folder that it begins with.
    :raises PicoError: the archive is cut off, damaged or of a newer format.
    """
    archive.seek(0)
    digest = hashlib.sha256()
    manifest = None
    try:
        with tarfile.open(fileobj=archive, mode="r|*") as tar:
            for entry in tar:
                if not entry.isreg() or entry.issparse():
                    break
                content = cast(IO[bytes], tar.extractfile(entry))
                if manifest is not None and entry.name == _CHECKSUM:
                    if content.read(100) == digest.hexdigest().encode():
                        return manifest, digest.hexdigest()
                    break
                file = _Hashing(digest, entry.name, entry.size, content)
                if manifest is None:
                    manifest = _read_manifest(entry.name, file.read(_MAX_MANIFEST))
                elif _is_safe(entry.name):
                    receive(entry.name, cast(IO[bytes], file))
                else:
                    break
                while file.read(_CHUNK):
                    pass
    except (tarfile.TarError, msgspec.MsgspecError, UnicodeError, EOFError, TypeError):
        pass  # tarfile raises TypeError for a gzip header that is cut off.
    if manifest is None:
        raise PicoError("this is not an archive from 'pico backup' or 'pico cluster invite'; if encrypted, decrypt it")
    raise PicoError("the archive is cut off or damaged; copy it again, or use another one")


def _read_manifest(name: str, data: bytes) -> Manifest:
    if name != _MANIFEST:
        raise tarfile.ReadError
    if msgspec.json.decode(data, type=_Format).format > FORMAT:
        raise PicoError("a newer version of Pico has written the archive; install that version first")
    return msgspec.json.decode(data, type=Manifest)


def _is_safe(name: str) -> bool:
    is_inside = {"", ".", ".."}.isdisjoint(name.split("/")) and "\0" not in name
    return name == DATABASE or (name.startswith((CONFIG, STATE)) and is_inside)
