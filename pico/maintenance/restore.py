"""Unpacks an archive on an empty machine or volume.

Nothing is written before the whole archive is known to be intact. While files are written, a marker in ``state_dir``
keeps a node from starting, and lets the same archive be unpacked again.
"""

from __future__ import annotations

import enum
import shutil
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Final

from pico.base.state_files import FORMAT_FILE, is_missing, make_directory, replacing, write_private
from pico.config.fleet import DEFAULT_FILE, DatabaseAddress, parse_database
from pico.config.server import ServerConfig
from pico.errors import PicoError
from pico.maintenance.archive import CONFIG, DATABASE, STATE, read_archive
from pico.maintenance.backup import RESTORED, snapshot_file
from pico.maintenance.local_node import CONFIG_FILE
from pico.node.cluster.neighbours import stored_neighbours
from pico.node.fleet.database.backup import HasRecords, copy_database, summarize
from pico.node.server.node import UNFINISHED_RESTORE

#: Seconds in which another node has to accept a connection to count as running.
_PROBE_TIMEOUT: Final = 2.0

_CHOICE: Final = "add --keep-database to use its records as they are, or --replace to go back to those of the backup"


class Records(enum.Enum):
    """What to do if the cluster's database has records, or other nodes still run."""

    REFUSE = enum.auto()
    KEEP = enum.auto()
    REPLACE = enum.auto()


class Restore:
    """One archive, which has been checked, and the place where it is unpacked.

    :ivar manifest: says what the archive is.
    :ivar needs_acceptance: whether the database now waits for ``pico database accept``.
    """

    def __init__(self, archive: IO[bytes], config_dir: Path, state_dir: Path) -> None:
        """:raises PicoError: the archive cannot be used."""
        self._archive = archive
        self._config_dir = config_dir
        self._state_dir = state_dir
        self._names: list[str] = []
        self.manifest, self._checksum = read_archive(archive, lambda name, _: self._names.append(name))
        self.needs_acceptance = False
        if CONFIG + CONFIG_FILE not in self._names:
            raise PicoError("the archive has no configuration; use another one")

    @property
    def config_files(self) -> Sequence[Path]:
        return [self._path_of(name) for name in self._names if name.startswith(CONFIG)]

    @property
    def is_done(self) -> bool:
        """Whether this archive has been unpacked here completely."""
        return self._has_marker(RESTORED) and not is_missing(self._config_dir / CONFIG_FILE)

    def unpack(self, load: Callable[[], ServerConfig], records: Records) -> None:
        """:param load: reads the configuration once it is unpacked.
        :raises PicoError: the place is not empty, or the database cannot be used.
        :raises OSError: a file cannot be written.
        """
        marker = self._state_dir / UNFINISHED_RESTORE
        if not self._has_marker(UNFINISHED_RESTORE):
            self._check_empty()
            write_private(marker, self._checksum.encode())
        with snapshot_file(self._state_dir) as snapshot:

            def write(name: str, content: IO[bytes]) -> None:
                path = snapshot if name == DATABASE else self._path_of(name)
                make_directory(path.parent)
                with replacing(path) as file:
                    shutil.copyfileobj(content, file)

            if read_archive(self._archive, write)[1] != self._checksum:
                raise PicoError("the archive has changed while it was read; repeat the command")
            config = load()
            if DATABASE in self._names:
                self._restore_records(DatabaseAddress(path=str(snapshot)), config, records)
        marker.replace(self._state_dir / RESTORED)

    def _path_of(self, name: str) -> Path:
        if name == DATABASE:
            return self._state_dir / DEFAULT_FILE
        if name.startswith(CONFIG):
            return self._config_dir / name.removeprefix(CONFIG)
        return self._state_dir / name.removeprefix(STATE)

    def _has_marker(self, name: str) -> bool:
        with suppress(FileNotFoundError):
            return (self._state_dir / name).read_bytes() == self._checksum.encode()
        return False

    def _check_empty(self) -> None:
        # An agent on this machine writes the format's version too.
        names = [name for name in (*self._names, DATABASE, STATE + UNFINISHED_RESTORE) if name != STATE + FORMAT_FILE]
        for path in map(self._path_of, names):
            if not is_missing(path):
                folder = self._state_dir if path.is_relative_to(self._state_dir) else self._config_dir
                raise PicoError(f"{path} exists, so nothing was written; stop the node, and move {folder} away")

    def _restore_records(self, snapshot: DatabaseAddress, config: ServerConfig, records: Records) -> None:
        target = parse_database(config.database.url, str(self._state_dir))
        if target is None or (target.url and records is Records.KEEP):
            return
        self.needs_acceptance = True
        if summarize(target).backup_time == self.manifest.created:
            return  # The command was interrupted after this step.
        if records is Records.REFUSE and (running := _find_running_node(self._state_dir)):
            raise PicoError(f"the cluster still runs at {running}; {_CHOICE}")
        try:
            copy_database(snapshot, target, replace=records is Records.REPLACE, backup_time=self.manifest.created)
        except HasRecords:
            raise PicoError(f"{target!r} has the records of a fleet; {_CHOICE}") from None


def _find_running_node(state_dir: Path) -> str:
    """Return the host of a node that the backup remembers and that accepts connections; empty if there is none."""
    for address in stored_neighbours(state_dir):
        with suppress(OSError), socket.create_connection(address, _PROBE_TIMEOUT):
            return address[0]
    return ""
