"""Writes the archive of a node that may be running: a backup, or what a further node needs."""

from __future__ import annotations

import io
import os
import re
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from itertools import chain
from operator import attrgetter
from pathlib import Path
from typing import IO, Final
from urllib.parse import unquote, urlsplit

import msgspec

from pico import __version__
from pico.base.state_files import FORMAT_FILE, is_missing, try_lock
from pico.config.addresses import is_local, parse_address
from pico.config.fleet import DEFAULT_FILE, DatabaseAddress
from pico.config.named_paths import private_paths
from pico.errors import PicoError
from pico.maintenance.archive import CONFIG, DATABASE, STATE, Manifest, write_archive
from pico.maintenance.backup_folder import NODE_TAG
from pico.maintenance.database_url import files_in
from pico.maintenance.first_file import MARKER, last_domain, settings_of
from pico.maintenance.local_node import CONFIG_FILE, NodeSetup
from pico.maintenance.settings_file import (
    Value,
    with_settings,
    with_values_replaced,
    with_variables_expanded,
)
from pico.maintenance.state_check import fingerprints
from pico.node.fleet.database.backup import Summary, copy_database, create_database, summarize
from pico.node.fleet.membership.mark import MARK_FILE
from pico.node.fleet.releases.store import DEFAULT_DIRECTORY
from pico.node.server.backup_record import BACKUP_RECORD, RESTORED, BackupRecord, basis_of, record_file
from pico.node.server.key_history import HISTORY, TOKEN_KEY, read_history
from pico.node.server.node import with_ssh
from pico.node.server.settings import settings_in_use

#: The files in ``state_dir`` with the snapshot of the database, and with the lock of its writer.
SNAPSHOT: Final = "archive.db"
_LOCK: Final = "archive.lock"

#: What a backup leaves out of ``state_dir``: databases, unfinished files, locks, what belongs to a process or to this
#: machine, and other backups.
_LEFT_OUT: Final = re.compile(
    rf"({re.escape(DEFAULT_FILE)}|{re.escape(SNAPSHOT)}).*|(.*/)?\.[^/]*|.*\.lock|{RESTORED}|reload|lost\+found"
    rf"|{re.escape(BACKUP_RECORD)}|{NODE_TAG}|.*\.backup(\.age)?"
)

#: The files in the home directory that PostgreSQL's client reads without being told.
_HOME_FILES: Final = (".pgpass", ".pg_service.conf", ".postgresql")

#: The settings that a node or its supervisor chooses by itself.
_CHOSEN: Final = re.compile(r"workers|protected_mode|.*\.(max_connections|max_tunnels|max_handshakes)")

#: What a further node gets of ``state_dir``. It learns everything else from the other nodes.
_SHARED: Final = (FORMAT_FILE, HISTORY, "accounts", "certificates", DEFAULT_DIRECTORY)

#: The sections whose addresses belong to one machine.
_PORTS: Final = ("proxy", "upstream", "admin", "cluster.gossip")

_Entries = Iterator[tuple[str, IO[bytes]]]


class Archiver:
    """Writes one archive.

    :ivar missing: names what the node uses, and the archive lacks.
    :ivar warnings: what else its reader should know.
    :ivar records: describes the database in the archive; ``None`` if there is none.
    """

    def __init__(self, node: NodeSetup) -> None:
        """:raises PicoError: the settings are probably not those with which the node runs."""
        self.missing = [*node.of_supervisor]
        self.warnings: list[str] = []
        self.records: Summary | None = None
        self._node = node
        self._state = node.state_dir
        #: The files that the configuration names, by their names in the archive.
        self._files: dict[str, Path] = {}
        self._in_urls: dict[str, str] = {}
        domain = last_domain(node.config.state_dir)
        if domain and not node.config.domain and not node.path:
            raise PicoError(f"the node in {self._state} has had the domain {domain}; add its file with -c, or --domain")
        self._compare_settings()

    def _compare_settings(self) -> None:
        node = self._node
        known = settings_in_use(node.config)
        lacking = [name for name in node.in_use if name not in known and not _CHOSEN.fullmatch(name)]
        if essential := [name for name in ("domain", "cluster.secret_keys", "database.url") if name in lacking]:
            raise PicoError(
                f"the running node has {' and '.join(essential)}, but this command does not; name the node's file with "
                "-c, and give the command the node's PICO_ variables"
            )
        if node.running_secrets and node.running_secrets[0] not in fingerprints(node.config):
            raise PicoError("the running node signs with a secret that is no longer in its files; run 'pico reload'")
        self.missing += [f"the running node's setting {name}" for name in lacking]
        may_have_secret = (self._state / TOKEN_KEY).exists() and not read_history(str(self._state)).standalone
        if may_have_secret and not (node.in_use or node.path or node.config.cluster.secret_keys):
            self.missing.append("the node's configuration file and cluster secret, if it has them")

    def write_backup(self, output: IO[bytes], *, is_scheduled: bool = False) -> BackupRecord:
        """Write a backup, and return what the node should note once the output is complete.

        :raises OSError: a file cannot be used.
        """
        now = int(time.time())
        record = BackupRecord(made=now, scheduled=now * is_scheduled, basis=basis_of(self._node.config))
        record = record.after(record_file(self._state).read(), now)
        text = self._configuration({})
        state: dict[str, Path | bytes] = dict(self._walk(self._state, ""))
        state[BACKUP_RECORD] = msgspec.json.encode(record)
        self._write(output, Manifest(kind="backup", version=__version__, created=now), text, state)
        return record

    def write_invitation(self, output: IO[bytes], seeds: list[str]) -> None:
        """:param seeds: the addresses of the cluster's nodes.
        :raises OSError: a file cannot be used.
        """
        config = self._node.config
        settings: dict[str, Value | None] = {"cluster.node_id": None, "cluster.join": seeds}
        settings |= {f"{section}.advertise_addr": None for section in _PORTS}
        for section in _PORTS:
            address = parse_address(attrgetter(f"{section}.bind_addr")(config) or ":0")
            if not (address.is_everywhere or is_local(address.host)):
                self.warnings.append(f"{section}.bind_addr names this machine's address; correct it on the new node")
        if with_ssh(config).ssh.active:
            settings["ssh.enabled"] = "true"
        text = self._configuration(settings)
        state = dict(chain.from_iterable(self._walk(self._state / name, name) for name in _SHARED))
        self._write(output, Manifest(kind="node", version=__version__, created=int(time.time())), text, state)

    def _write(self, output: IO[bytes], manifest: Manifest, text: str, state: Mapping[str, Path | bytes]) -> None:
        state = {**state, **dict(self._releases())}
        folder = Path(self._node.path).absolute().parent
        manifest.copies.update({name: str(path) for name, path in self._files.items() if path != folder / name})
        manifest.in_urls.update(self._in_urls)
        manifest.missing.extend(self.missing)
        entries = chain[tuple[str, IO[bytes]]](
            [(CONFIG + CONFIG_FILE, io.BytesIO(text.encode()))],
            ((CONFIG + name, path.open("rb")) for name, path in self._files.items()),
            _opened(state),
            # The snapshot comes last, so that it has every change that the files in state_dir remember.
            self._database() if manifest.kind == "backup" else (),
        )
        write_archive(output, manifest, entries)

    # The configuration

    def _configuration(self, settings: Mapping[str, Value | None]) -> str:
        """Return a configuration that has all settings of the node, and that names only files beside itself."""
        node = self._node
        config = node.config
        text = node.text if node.path else MARKER + "\n"
        if node.has_variables:
            text = with_variables_expanded(text, node.environment)
        text = with_settings(text, settings_of(node.overrides))
        changes: dict[str, Value | None] = {"state_dir": None, **settings}
        if node.database is not None and node.database.path:
            changes |= {"database.url": None, "database.url_file": None}
        if os.path.isabs(config.fleet.releases):
            changes["fleet.releases"] = None
        text = with_settings(text, changes)
        named = {*node.loaded.files.values(), *private_paths(config), config.cluster.tls.root_cas} - {config.log.path}
        files = {Path(each).absolute() for each in named if os.path.isfile(each)}
        # The files that are beside the configuration keep their names.
        self._files = {path.name: path for path in sorted(files) if path.parent == Path(node.path).absolute().parent}
        self._files.pop(CONFIG_FILE, None)
        if gone := sorted(each for each in named if each and not os.path.exists(each)):
            raise PicoError(f"cannot find {gone[0]}, which the node's settings name; bring it back, or change them")
        self._add_files_of_database()
        return with_values_replaced(text, lambda value: self._relocate(value, files))

    def _add_files_of_database(self) -> None:
        database = self._node.database
        if database is None or not database.url:
            return
        for path in files_in(database.url):
            self._add_file_in_url(path)
        home = Path(self._node.environment.get("HOME", "/"))
        self.missing += [str(home / name) for name in _HOME_FILES if os.path.exists(home / name)]

    def _add_file_in_url(self, path: str) -> None:
        if os.path.isfile(path):
            self._in_urls[path] = self._name_of(Path(path).absolute())
        else:
            self.missing.append(path)

    def _relocate(self, value: str, files: set[Path]) -> str:
        """Return the names in the archive for a value that names files; any other value stays."""
        folder = Path(self._node.path).absolute().parent
        if value.startswith("file:///"):
            self._add_file_in_url(unquote(urlsplit(value).path))
        for parts in ([value], value.split(",")):
            paths = [folder / each.strip() for each in parts]
            if files.issuperset(paths):
                return ",".join(map(self._name_of, paths))
        return value

    def _name_of(self, path: Path) -> str:
        name = path.name
        while name == CONFIG_FILE or self._files.setdefault(name, path) != path:
            name = f"other-{name}"
        return name

    # The state

    def _releases(self) -> Iterator[tuple[str, Path]]:
        location = self._node.config.fleet.releases
        if os.path.isabs(location):
            yield from self._walk(Path(location), DEFAULT_DIRECTORY, is_named=True)

    def _walk(self, path: Path, name: str, *, is_named: bool = False) -> Iterator[tuple[str, Path]]:
        """Yield the files at or below a path, each with its name.

        :param name: the path's name below ``state_dir``.
        :param is_named: whether the path is the value of ``fleet.releases``.
        """
        config = self._node.config
        is_replaced = name == DEFAULT_DIRECTORY and os.path.isabs(config.fleet.releases) and not is_named
        database = self._node.database or DatabaseAddress()
        is_database = str(path) in (database.path, f"{database.path}-wal", f"{database.path}-shm")
        is_log_or_configuration = path.resolve() in (Path(config.log.path).resolve(), Path(self._node.path).resolve())
        if _LEFT_OUT.fullmatch(name) or is_replaced or (is_log_or_configuration and name):
            return
        with suppress(FileNotFoundError):  # The node has just deleted it.
            if path.is_symlink() and path.lstat().st_uid not in (0, path.stat().st_uid):
                # Root would otherwise read any file for the node's account.
                self.missing.append(f"{path}, which is a link to a file of another user")
            elif path.is_dir():
                for child in sorted(os.listdir(path)):
                    yield from self._walk(path / child, f"{name}/{child}".removeprefix("/"))
            elif path.is_file() and not is_database:
                yield name, path

    def _database(self) -> _Entries:
        address = self._node.database
        if address is None:
            return
        # If the node remembers a database that is gone, the copy fails and says so.
        if is_missing(self._state / MARK_FILE) and not summarize(address).id:
            if self._node.accepts_nodes or not self._node.config.domain:
                return
            # Agents that join later can be adopted only if the backup has the ID of their fleet.
            create_database(address)
        with snapshot_file(self._state) as snapshot:
            copy_database(address, DatabaseAddress(path=str(snapshot)), replace=False, keep_version=True)
            self.records = summarize(DatabaseAddress(path=str(snapshot)))
            yield DATABASE, snapshot.open("rb")


def _opened(state: Mapping[str, Path | bytes]) -> _Entries:
    """Open the files of ``state_dir``. Each is replaced as a whole, so an open file is complete."""
    for name, source in state.items():
        with suppress(FileNotFoundError):  # The node has just deleted it.
            yield STATE + name, io.BytesIO(source) if isinstance(source, bytes) else source.open("rb")


@contextmanager
def snapshot_file(state_dir: Path) -> Iterator[Path]:
    """Provide the path for a temporary database, and delete what an interrupted command has left there."""

    def delete() -> None:
        for each in state_dir.glob(f"{SNAPSHOT}*"):
            each.unlink()

    lock = try_lock(state_dir / _LOCK)
    if lock is None:
        raise PicoError(f"another backup or restore of {state_dir} is running; wait until it has ended")
    try:
        delete()
        yield state_dir / SNAPSHOT
    finally:
        delete()
        os.close(lock)
