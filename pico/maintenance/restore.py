"""Unpacks an archive on an empty machine or volume.

Nothing is written before the whole archive is known to be intact, and a restore that is refused later deletes what it
has written. While files are written, a marker in ``state_dir`` keeps a node from starting, and lets the same archive be
unpacked again after an interruption.
"""

from __future__ import annotations

import enum
import hmac
import shutil
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import IO, Final
from urllib.parse import unquote, urlsplit

import attrs

from pico.base.state_files import FORMAT_FILE, is_missing, make_directory, replacing, sync_directory, write_private
from pico.config.fleet import DEFAULT_FILE, DatabaseAddress
from pico.errors import PicoError
from pico.maintenance.archive import CONFIG, DATABASE, STATE, read_archive
from pico.maintenance.backup import snapshot_file
from pico.maintenance.database_url import DatabaseChoice, files_in, with_files_copied, with_files_replaced
from pico.maintenance.local_node import CONFIG_FILE, DATABASE_FILE, NodeSetup, rewrite
from pico.maintenance.new_machine import adjustments, find_running_nodes
from pico.maintenance.settings_file import Value, with_settings, with_values_replaced
from pico.node.cluster import neighbours
from pico.node.fleet.database.backup import (
    HasRecords,
    Summary,
    copy_database,
    note_backup,
    recent_heartbeats,
    summarize,
)
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.history.events import record_rebuild
from pico.node.fleet.history.presence import DEAD_AFTER, HEARTBEAT, forget_connections
from pico.node.fleet.membership.evidence import await_tokens
from pico.node.server.backup_record import RESTORED
from pico.node.server.node import UNFINISHED_RESTORE

#: The value of ``--database`` for the default file in ``state_dir``.
SQLITE: Final = "sqlite"

_CHOICE: Final = (
    "add --keep-database to use the records as they are, or --replace to go back to those of the backup; to only try "
    "the backup, use 'pico restore --check'"
)


class Records(enum.Enum):
    """What to do if the cluster's database has records, or other nodes still run."""

    REFUSE = enum.auto()
    KEEP = enum.auto()
    REPLACE = enum.auto()


@attrs.frozen
class RestoreOptions:
    """The operator's choices about the database."""

    records: Records = Records.REFUSE
    database: DatabaseChoice = attrs.Factory(DatabaseChoice)


class Restore:
    """One archive, which has been checked, and the place where it is unpacked.

    :ivar manifest: says what the archive is.
    :ivar needs_acceptance: whether the database now waits for ``pico database accept``.
    :ivar notes: what was done besides unpacking.
    """

    def __init__(self, archive: IO[bytes], config_dir: Path, state_dir: Path, load: Callable[[], NodeSetup]) -> None:
        """:param load: reads the configuration once it is unpacked.
        :raises PicoError: the archive cannot be used.
        """
        self._archive = archive
        self._config_dir = config_dir
        self._state_dir = state_dir
        self._load = load
        self._names: list[str] = []
        self.manifest, self._checksum = read_archive(archive, lambda name, _: self._names.append(name))
        self.needs_acceptance = False
        self.notes: list[str] = []
        if CONFIG + CONFIG_FILE not in self._names:
            raise PicoError("the archive has no configuration; use another one")

    @property
    def config_files(self) -> list[Path]:
        """The files that a restore may have written beside the configuration."""
        unpacked = [self._path_of(name) for name in self._names if name.startswith(CONFIG)]
        copies = self._config_dir.glob(f"{DATABASE_FILE}-{'[0-9a-f]' * 8}-*")
        return [*unpacked, self._config_dir / DATABASE_FILE, *copies]

    def is_done(self, options: RestoreOptions) -> bool:
        """Return whether this archive has been unpacked here completely.

        :raises PicoError: that was done with other options, which would have no effect now.
        """
        marker = self._read_marker(RESTORED)
        if not marker or is_missing(self._config_dir / CONFIG_FILE):
            return False
        if options != RestoreOptions() and marker != self._marker_for(options):
            raise PicoError(
                "this archive was unpacked here before with other flags, so nothing has changed; to start again, stop "
                f"the node, and move {self._config_dir} and {self._state_dir} away"
            )
        return True

    def unpack(self, options: RestoreOptions, announce: Callable[[str], object]) -> None:
        """:param announce: is told which records are about to be overwritten.
        :raises PicoError: the place is not empty, or the database cannot be used.
        :raises OSError: a file cannot be written.
        """
        marker = self._state_dir / UNFINISHED_RESTORE
        if not self._read_marker(UNFINISHED_RESTORE):
            self._check_empty()
        with snapshot_file(self._state_dir) as snapshot:
            write_private(marker, self._marker_for(options))
            try:
                self._write_files(snapshot)
                self._complete(DatabaseAddress(path=str(snapshot)), options, announce)
            except PicoError:
                # An edit of these files would be lost in the next attempt, and they would keep another archive out.
                for path in (*self._own_paths(), marker):
                    path.unlink(missing_ok=True)
                raise
        marker.replace(self._state_dir / RESTORED)
        sync_directory(self._state_dir)

    def rehearse(self) -> Summary:
        """Unpack the archive with its records in SQLite, without contacting anything, and describe the records."""
        target = DatabaseAddress(path=str(self._path_of(DATABASE)))
        with snapshot_file(self._state_dir) as snapshot:
            self._write_files(snapshot)
            if DATABASE in self._names:
                self._copy(DatabaseAddress(path=str(snapshot)), target, replace=False)
        return summarize(target)

    # The files

    def _write_files(self, snapshot: Path) -> None:
        def write(name: str, content: IO[bytes]) -> None:
            path = snapshot if name == DATABASE else self._path_of(name)
            make_directory(path.parent)
            with replacing(path) as file:
                shutil.copyfileobj(content, file)

        if read_archive(self._archive, write)[1] != self._checksum:
            raise PicoError("the archive has changed while it was read; repeat the command")
        if self.manifest.in_urls:
            path = self._config_dir / CONFIG_FILE
            rewrite(path, with_values_replaced(path.read_text(encoding="utf-8"), self._relocate_url))

    def _relocate_url(self, value: str) -> str:
        if not value.startswith("file:///"):
            return value
        return Path(self._relocate(unquote(urlsplit(value).path))).as_uri()

    def _relocate(self, path: str) -> str:
        """Return the new place of a file whose path is part of a URL."""
        name = self.manifest.in_urls.get(path)
        return str(self._config_dir / name) if name else path

    def _path_of(self, name: str) -> Path:
        if name == DATABASE:
            return self._state_dir / DEFAULT_FILE
        if name.startswith(CONFIG):
            return self._config_dir / name.removeprefix(CONFIG)
        return self._state_dir / name.removeprefix(STATE)

    def _own_paths(self) -> list[Path]:
        # An agent on this machine writes the format's version too.
        names = [name for name in (*self._names, DATABASE) if name != STATE + FORMAT_FILE]
        return [*map(self._path_of, names), *self.config_files]

    def _marker_for(self, options: RestoreOptions) -> bytes:
        choices = repr((options.records.name, options.database.url, options.database.password))
        return f"{self._checksum} {hmac.digest(self._checksum.encode(), choices.encode(), 'sha256').hex()}".encode()

    def _read_marker(self, name: str) -> bytes:
        """Return the content of a marker if it belongs to this archive, and otherwise nothing."""
        with suppress(FileNotFoundError):
            content = (self._state_dir / name).read_bytes()
            if content.startswith(self._checksum.encode()):
                return content
        return b""

    def _check_empty(self) -> None:
        for path in (*self._own_paths(), self._state_dir / UNFINISHED_RESTORE):
            if not is_missing(path):
                folder = self._state_dir if path.is_relative_to(self._state_dir) else self._config_dir
                raise PicoError(f"{path} exists, so nothing was written; stop the node, and move {folder} away")

    # The settings

    def _complete(self, snapshot: DatabaseAddress, options: RestoreOptions, announce: Callable[[str], object]) -> None:
        node = self._load()
        target = self._choose_database(node, options.database)
        if self.manifest.kind != "backup":
            if target is not None and options.database != DatabaseChoice() and not _examine(target).id:
                raise PicoError(f"{target!r} has no records; name the database that the other nodes use")
            return
        running = find_running_nodes(node.config, self._state_dir)
        if running and options.records is not Records.KEEP and repr(target) != repr(node.database):
            raise PicoError(f"the cluster still runs at {running[0]}; stop its nodes before you use another database")
        if not running and target is not None and options.records is not Records.REFUSE:
            _check_unused(target)
        changes = list(adjustments(node.config, running))
        self._change({each.setting: each.value for each in changes})
        self.notes += map(str, changes)
        (self._state_dir / neighbours.FILE).unlink(missing_ok=True)
        if options.records is Records.KEEP:
            self._keep_records(snapshot, target)
        elif DATABASE in self._names and target is not None:
            self._restore_records(snapshot, target, options.records, running, announce)

    def _choose_database(self, node: NodeSetup, choice: DatabaseChoice) -> DatabaseAddress | None:
        if choice.url == SQLITE:
            rewrite(node.path, node.text_with({"database.url": None, "database.url_file": None}))
            return DatabaseAddress(path=str(self._path_of(DATABASE)))
        target = node.database
        if target is not None and files_in(target.url):
            target = DatabaseAddress(url=with_files_replaced(target.url, self._relocate))
        target = attrs.evolve(choice, url=with_files_copied(choice.url, self._config_dir)).applied_to(target)
        if target is not None and target != node.database:
            rewrite(node.path, node.text_with({"database.url": None, "database.url_file": DATABASE_FILE}))
            rewrite(self._config_dir / DATABASE_FILE, f"{target.url}\n")
        return target

    def _change(self, settings: Mapping[str, Value | None]) -> None:
        node = self._load()
        rewrite(node.path, with_settings(node.text, settings, has_variables=node.has_variables))

    # The records

    def _keep_records(self, snapshot: DatabaseAddress, target: DatabaseAddress | None) -> None:
        if target is None or not target.url:
            raise PicoError(
                "--keep-database: this node would not use PostgreSQL; if the records have moved there since the "
                "backup, add --database and --password-file, and otherwise leave the flag out"
            )
        present = _examine(target)
        if summarize(snapshot).id not in ("", present.id, present.replaces):
            what = "the records of another fleet" if present.id else "no records"
            raise PicoError(
                f"--keep-database: {target!r} has {what}; name another with --database, or leave the flag out"
            )
        self.needs_acceptance = bool(present.backup_time)
        self.notes.append(f"kept {present} in {target!r}")

    def _restore_records(
        self,
        snapshot: DatabaseAddress,
        target: DatabaseAddress,
        records: Records,
        running: list[str],
        announce: Callable[[str], object],
    ) -> None:
        saved = summarize(snapshot)
        present = _examine(target)
        # The command may have been interrupted after the copy.
        if present != saved._replace(backup_time=self.manifest.created):
            if records is Records.REFUSE and running:
                raise PicoError(f"the cluster still runs at {running[0]}, with {target!r}; {_CHOICE}")
            if records is Records.REPLACE and present.id:
                announce(f"overwriting {present} in {target!r}")
            try:
                self._copy(snapshot, target, replace=records is Records.REPLACE)
            except HasRecords:
                raise PicoError(f"{target!r} has {present}; {_CHOICE}") from None
        self.needs_acceptance = True
        self.notes.append(f"restored {saved} in {target!r}")

    def _copy(self, snapshot: DatabaseAddress, target: DatabaseAddress, *, replace: bool) -> None:
        finish = partial(mark_as_rebuilt, self.manifest.created)
        copy_database(snapshot, target, replace=replace, finish=finish)


def mark_as_rebuilt(backup_time: float, transaction: Transaction) -> None:
    """Note in a database that it is a backup, and that no node remembers what has happened since."""
    note_backup(transaction, backup_time)
    forget_connections(transaction, backup_time)
    await_tokens(transaction)
    record_rebuild(transaction)


def _check_unused(target: DatabaseAddress) -> None:
    """Refuse a database that other nodes use, because this node would not find them and would split the cluster."""
    earlier = recent_heartbeats(target, DEAD_AFTER) if _examine(target).id else set()
    if not earlier:
        return
    time.sleep(HEARTBEAT + 2)  # They may have just been lost.
    if running := recent_heartbeats(target, DEAD_AFTER) - earlier:
        raise PicoError(
            f"node {min(running)[0]} still uses {target!r}, at an address that the backup does not know; stop that "
            "node, or run 'pico cluster invite' there, and use its file in place of the backup"
        )


def _examine(target: DatabaseAddress) -> Summary:
    try:
        return summarize(target)
    except PicoError as error:
        advice = f"name another database or password with --database and --password-file, or add --database {SQLITE}"
        raise PicoError(f"{error}; {advice}") from None
