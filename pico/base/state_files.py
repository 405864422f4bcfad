"""Reads and writes the files in ``state_dir``. Start with :class:`StateFile`, which every store uses.

Invariants:

- Writes are atomic, and only the directory's owner can read the files. A process that is killed at any point leaves
  either the former content or the new content.
- A file that cannot be read right now, for example for lack of file descriptors, is neither missing nor damaged. It is
  never replaced, and the next call tries again.
- A damaged file is replaced only after a copy of it has been kept.
- A separate file records the format version. Every version of Pico reads the files of earlier versions, and never
  modifies the files of a newer version.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from itertools import count
from pathlib import Path
from typing import BinaryIO, Final, Generic, TypeVar

import msgspec
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger

from pico.errors import PicoError, StateUnavailable

if sys.platform == "win32":
    import msvcrt

    from pico.base.windows_files import create_private_directory, create_private_file
else:
    import fcntl

_log = Logger(namespace="server")

_T = TypeVar("_T")

#: The file in ``state_dir`` that records the format version of the other files. If it is missing, the version is 1.
FORMAT_FILE = "format-version"

#: The file in the state directory in which a managed agent lists its targets and services, on Windows.
STATUS_FILE = "status.txt"

#: The format version that this release writes. It is raised when earlier releases can no longer read the files.
FORMAT = 1

#: Seconds after which a store tries again to save what it could not save.
RETRY_INTERVAL: Final = 10.0

#: Seconds to wait for another process to release a directory's lock, and seconds between two attempts. The wait is
#: bounded because the other process may be frozen.
_LOCK_TIMEOUT: Final = 1.0
_LOCK_INTERVAL: Final = 0.005

#: The errors which mean that a file does not exist.
_MISSING: Final = (FileNotFoundError, NotADirectoryError)

#: The state directories whose format version is recorded at the next write. Reading changes nothing, because some
#: commands only check a configuration.
_directories: set[Path] = set()

_is_dry_run: Final = ContextVar("is_dry_run", default=False)


class StateFile(Generic[_T]):
    """One file in a state directory, which several processes may share. Its content is ``None`` while it is missing.

    :ivar content: the content when the file was last read or written.
    :ivar damage: why that content could not be decoded; empty if it could.
    """

    def __init__(
        self,
        path: Path,
        decode: Callable[[bytes], _T],
        encode: Callable[[_T], bytes],
        if_damaged: Callable[[float], _T | None] = lambda modified: None,
    ) -> None:
        """:param decode: raises :class:`ValueError` or :class:`~pico.errors.PicoError` if the file is damaged.
        :param if_damaged: returns the content to assume for a damaged file, given the file's modification time. That
            content must deny everything that the file may have denied.
        """
        self.path = path
        self.content: _T | None = None
        self.damage = ""
        self._decode = decode
        self._encode = encode
        self._if_damaged = if_damaged
        #: The bytes from which ``content`` was decoded, and the file's inode, time and size when it had these bytes.
        self._data: bytes | None = None
        self._version: tuple[int, ...] = ()
        #: Whether the failure of the last :meth:`save` has been logged.
        self._has_failed = False

    def read(self) -> _T | None:
        """Return the content. This costs one system call unless the file has changed.

        :raises OSError: the file cannot be read right now.
        """
        with suppress(*_MISSING):
            if _version_of(os.stat(self.path)) == self._version:
                return self.content
        return self._read_again()

    def load(self) -> _T | None:
        """Return the content for a program that is starting, and so has nothing in memory to fall back on.

        :raises StateUnavailable: the file cannot be read right now.
        """
        try:
            return self.read()
        except OSError as error:
            raise unavailable(self.path, error) from None

    def update(self, change: Callable[[_T | None], _T | None]) -> None:
        """Replace the content with the result of ``change``, while no other process can change it.

        :param change: returns ``None`` to leave the file as it is.
        :raises OSError: the file cannot be read or written right now. It is then unchanged.
        """
        if _is_dry_run.get():
            return
        with locked(self.path.parent):
            # A file can change twice within one tick of the file system's clock, so its time proves nothing here.
            content = change(self._read_again())
            if content is not None and self._differs(content):
                if self.damage and self._data is not None:
                    _keep_copy(self.path, self._data)
                data = self._encode(content)
                write_private(self.path, data)
                self.content = content
                self.damage = ""
                self._data = data
                self._version = ()

    def save(self, change: Callable[[_T | None], _T | None], consequence: str) -> bool:
        """Update the file like :meth:`update`, but take the lock only if there is something to write, and return
        whether the file is up to date. A failure is logged once, until a call succeeds.

        :param change: may be called twice.
        :param consequence: what happens while the file stays as it is, for the log.
        """
        try:
            content = change(self.read())
            if content is not None and self._differs(content):
                self.update(change)
        except OSError as error:
            if not self._has_failed:
                _log.warn(
                    "cannot write {path}: {reason}; until that works, {consequence}; check state_dir",
                    path=str(self.path),
                    reason=error.strerror,
                    consequence=consequence,
                )
            self._has_failed = True
        else:
            self._has_failed = False
        return not self._has_failed

    def _differs(self, content: _T) -> bool:
        return bool(self.damage) or content != self.content

    def _read_again(self) -> _T | None:
        try:
            with open(self.path, "rb") as file:
                status = os.fstat(file.fileno())
                data = file.read()
        except _MISSING:
            if os.path.islink(self.path):
                raise  # The link may lead to a disk that is not mounted yet.
            self.content = None
            self.damage = ""
            self._data = None
            self._version = ()
            return None
        if data != self._data:
            try:
                self.content = self._decode(data)
                self.damage = ""
            except (ValueError, msgspec.MsgspecError, RecursionError, PicoError) as error:
                self.content = self._if_damaged(status.st_mtime)
                self.damage = str(error) or "it is not valid"
                _log.warn("cannot use {path}: {reason}; the file is kept", path=str(self.path), reason=self.damage)
        self._version = _version_of(status)
        self._data = data
        return self.content


def json_file(
    path: Path, content: type[_T], if_damaged: Callable[[float], _T | None] = lambda modified: None
) -> StateFile[_T]:
    """Return a state file that holds JSON of the type ``content``."""
    return StateFile(path, partial(msgspec.json.decode, type=content), msgspec.json.encode, if_damaged)


class Saver:
    """Saves state files, and keeps trying to save those that could not be written."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        #: The function that makes the next attempt, for each file that is not up to date.
        self._unsaved: dict[Path, Callable[[], bool]] = {}
        self._timer: IDelayedCall | None = None

    def save(self, file: StateFile[_T], content: _T, consequence: str) -> None:
        """Replace the content of a file. See :meth:`StateFile.save` for ``consequence``."""
        self.attempt(file.path, partial(file.save, lambda _: content, consequence))

    def attempt(self, path: Path, save: Callable[[], bool]) -> None:
        """Call ``save`` until it returns true, or until there is something newer to save in the same file."""
        self._unsaved.pop(path, None)
        if not save():
            self._unsaved[path] = save
        if self._unsaved and self._timer is None:
            self._timer = self._clock.callLater(RETRY_INTERVAL, self._retry)

    def stop(self) -> None:
        """Make a last attempt for each file."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        unsaved = self._unsaved
        self._unsaved = {}
        for save in unsaved.values():
            save()

    def _retry(self) -> None:
        self._timer = None
        for path, save in list(self._unsaved.items()):
            self.attempt(path, save)


def unavailable(path: Path, error: OSError) -> StateUnavailable:
    """Return the error for a file or directory in ``state_dir`` that cannot be read right now."""
    reason = (error.strerror or str(error)).lower()
    return StateUnavailable(f"state_dir: cannot read {path}: {reason}; check its disk and permissions, and try again")


def is_missing(path: Path | str) -> bool:
    """Return ``True`` only if the system says that a path does not exist. A broken symbolic link exists.

    Any other error, such as a failing disk or a denied permission, gives ``False``. ``os.path.exists`` reports such a
    file as missing, so code that relies on it may overwrite the file.
    """
    try:
        os.lstat(path)
    except OSError as error:
        return isinstance(error, _MISSING)
    return False


def _version_of(status: os.stat_result) -> tuple[int, ...]:
    return status.st_ino, status.st_mtime_ns, status.st_size


def record_format(directory: Path) -> None:
    """Register a state directory, so that the next write records its format version. Warn if a newer version of Pico
    wrote its files.
    """
    _directories.add(directory)
    try:
        _check_format(directory)
    except OSError as error:
        _log.warn("state_dir: {path}: {reason}; they stay as they are", path=str(directory), reason=error.strerror)


@contextmanager
def dry_run() -> Iterator[None]:
    """Let :func:`write_private` and :class:`StateFile` succeed without changing the disk, in this thread.

    A configuration is checked by building its program, which stores the keys that it generates.
    """
    token = _is_dry_run.set(True)
    try:
        yield
    finally:
        _is_dry_run.reset(token)


def write_private(path: Path, content: bytes) -> None:
    """Atomically create or replace a file that only its owner can read, creating parent directories as needed.

    :raises OSError: if the file cannot be written, or if it is in a state directory whose files were written in the
        format of a newer version of Pico. The file is then unchanged.
    """
    if _is_dry_run.get():
        return
    # The directory above may have a file of another program with the same name.
    unmarked = [directory for directory in _directories & {*path.parents} if not _check_format(directory)]
    make_directory(path.parent)
    _write(path, content)
    for directory in unmarked:
        with suppress(OSError):  # The next write tries again.
            _write(directory / FORMAT_FILE, f"{FORMAT}\n".encode())


def create_private(path: Path) -> int:
    """Create a new file that only its owner can read from the start, and return a descriptor for writing."""
    if sys.platform == "win32":
        return create_private_file(path)
    return os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600)


def _write(path: Path, content: bytes) -> None:
    with replacing(path) as file:
        file.write(content)


@contextmanager
def replacing(path: Path, like: os.stat_result | None = None) -> Iterator[BinaryIO]:
    """Write a file that atomically takes the place of ``path`` if the block succeeds. Only its owner can read it.

    :param like: has the owner and the permissions that the file gets instead.
    """
    temporary = path.with_name(f".{path.name[:100]}.{os.urandom(6).hex()}")
    descriptor = create_private(temporary)
    try:
        with os.fdopen(descriptor, "wb") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
            if like is None:
                _give_to_owner(file.fileno(), path.parent)
            elif sys.platform != "win32":
                os.fchown(file.fileno(), like.st_uid, like.st_gid)
                os.fchmod(file.fileno(), like.st_mode & 0o777)
        os.replace(temporary, path)
    except BaseException:
        with suppress(OSError):
            os.unlink(temporary)
        raise
    sync_directory(path.parent)


def sync_directory(path: Path | str) -> None:
    """Make the names in a directory survive a power cut. Windows and some file systems cannot do that."""
    with suppress(OSError):
        descriptor = os.open(path, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


@contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Hold an exclusive advisory lock on a directory, blocking other processes that call this function.

    :raises OSError: the directory cannot be used, or another process does not release the lock.
    """
    make_directory(directory)
    if sys.platform == "win32":  # directories cannot be opened there
        with open(directory / ".lock", "ab") as file:
            _wait_for(partial(msvcrt.locking, file.fileno(), msvcrt.LK_NBLCK, 1))
            try:
                yield
            finally:
                msvcrt.locking(file.fileno(), msvcrt.LK_UNLCK, 1)
    else:
        descriptor = os.open(directory, os.O_RDONLY)
        try:
            _wait_for(partial(fcntl.flock, descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB))
            yield
        finally:
            os.close(descriptor)


def try_lock(path: Path) -> int | None:
    """Lock a file, which is created if necessary, until the returned descriptor is closed or the process ends.

    :return: ``None`` if another process holds the lock.
    :raises OSError: the file cannot be used.
    """
    make_directory(path.parent)
    with suppress(FileExistsError), os.fdopen(create_private(path), "wb") as file:
        _give_to_owner(file.fileno(), path.parent)
    descriptor = os.open(path, os.O_RDWR)
    try:
        if sys.platform == "win32":
            msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)
        else:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        os.close(descriptor)
        if isinstance(error, BlockingIOError | PermissionError) or not error.errno:  # Wine sets no error number.
            return None
        raise
    return descriptor


def _wait_for(lock: Callable[[], object]) -> None:
    deadline = time.monotonic() + _LOCK_TIMEOUT
    while True:
        try:
            lock()
            return
        except (BlockingIOError, PermissionError):
            if time.monotonic() >= deadline:
                raise OSError(None, "another process has locked its directory") from None
        time.sleep(_LOCK_INTERVAL)


def _keep_copy(path: Path, data: bytes) -> None:
    """Copy a damaged file. Renaming it would leave no file for a moment, and a missing file denies nothing."""
    for number in count(1):
        kept = path.with_name(f"{path.name}.unusable-{number}")
        try:
            if kept.read_bytes() == data:
                return  # An earlier attempt has failed after this step.
        except FileNotFoundError:
            write_private(kept, data)
            _log.warn("{path} is replaced; the former file is kept as {kept}", path=str(path), kept=str(kept))
            return


def _check_format(directory: Path) -> bool:
    """Return whether a ``state_dir`` records its format version.

    :raises OSError: the files are in the format of a newer version of Pico, or the version cannot be read right now.
    """
    try:
        version = int((directory / FORMAT_FILE).read_bytes())
    except _MISSING:
        return False
    except ValueError:
        return True
    if version > FORMAT:
        raise OSError(None, f"a newer version of Pico has written the files there (format {version})")
    return True


def make_directory(path: Path) -> None:
    """Create a directory and its parents, so that only their owner can use them."""
    if not path.is_dir():
        if path.parent != path:
            make_directory(path.parent)
        if sys.platform == "win32":
            with suppress(FileExistsError):
                create_private_directory(path)
        path.mkdir(mode=0o700, exist_ok=True)
        _give_to_owner(path, path.parent)


def _give_to_owner(what: int | Path, directory: Path) -> None:
    """When running as root, give a new file to the owner of its directory, because the node may later run as that
    user.
    """
    if sys.platform != "win32" and os.geteuid() == 0:
        owner = directory.stat()
        os.chown(what, owner.st_uid, owner.st_gid)
