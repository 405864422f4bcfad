"""A blocking connection to the fleet's database, which hides the differences between SQLite and PostgreSQL."""

from __future__ import annotations

import os
import secrets
import socket
import sqlite3
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, ClassVar, Final

from pico.base.state_files import locked, write_private
from pico.config.fleet import DatabaseAddress
from pico.errors import ConfigError, PicoError
from pico.node.fleet.database.schema import MIGRATIONS

#: Seconds to wait for a new connection, and for another process to finish its transaction.
_TIMEOUT: Final = 5

#: The number of PostgreSQL's advisory lock for migrations, which is "pico" in ASCII.
_MIGRATION_LOCK: Final = 0x7069636F

Row = tuple[Any, ...]


class DatabaseUnavailable(PicoError):
    """The database cannot be used right now. The message never contains its password."""


class NoRecords(DatabaseUnavailable):
    """The database has none of Pico's tables, or its file does not exist."""


class Transaction:
    """One transaction. It is committed when its block ends, and rolled back after an exception.

    :ivar now: the database's clock, in seconds since the epoch.
    :ivar id: the random ID of the database.
    :ivar version: the number of migrations that the database has had.
    :ivar changes: the number of joins, changes, removals and withdrawals so far.
    :ivar replaces: the ID of a lost database that this one has replaced; may be empty.
    """

    def __init__(self, connection: Connection, now: float) -> None:
        self._connection = connection
        self._is_locked = False
        self.now = now
        self._read("")

    def _read(self, lock: str) -> None:
        rows = self.execute(f"SELECT id, version, changes, replaces FROM fleet{lock}")
        if len(rows) != 1:
            raise DatabaseUnavailable("its table fleet must have exactly one row; restore it from a backup")
        self.id: str = rows[0][0]
        self.version: int = rows[0][1]
        self.changes: int = rows[0][2]
        self.replaces: str = rows[0][3]

    def execute(self, sql: str, *values: object) -> list[Row]:
        """Run a statement in which each ``?`` stands for a value, and return its rows."""
        return self._connection.execute(sql, values)

    def execute_many(self, sql: str, rows: Iterable[Sequence[object]]) -> None:
        """Run a statement once for each row of values."""
        self._connection.execute_many(sql, rows)

    def lock(self) -> None:
        """Wait for other transactions that hold the lock. Call this before reading anything on which a write
        depends.
        """
        if not self._is_locked:
            self._read(self._connection.FOR_UPDATE)
            self._is_locked = True

    def count_change(self) -> int:
        """Count a change that a restored backup must not undo, and return the new count."""
        self.lock()
        self.changes += 1
        self.execute("UPDATE fleet SET changes = ?", self.changes)
        return self.changes


class Connection:
    """The base class of both kinds of connection. A connection opens when it is needed, and again after an error."""

    FOR_UPDATE: ClassVar[str] = ""

    def __init__(self, errors: tuple[type[Exception], ...]) -> None:
        self._errors: tuple[type[Exception], ...] = (*errors, OSError)
        self._driver: Any = None

    @contextmanager
    def transaction(self, *, create: bool = False, read_only: bool = False) -> Iterator[Transaction]:
        """Run a block in a transaction.

        :param create: whether to create the tables if the database has none.
        :param read_only: whether the block only reads. It then sees one snapshot, and makes no writer wait.
        :raises DatabaseUnavailable: the transaction has failed. If the commit has failed, it may have taken effect.
        """
        try:
            transaction = self._start(create, read_only)
            try:
                yield transaction
            except self._errors:
                raise
            except BaseException:
                self.execute("ROLLBACK")
                raise
            self.execute("COMMIT")
        except self._errors as error:
            self.close()
            reason = error.strerror if isinstance(error, OSError) and error.strerror else str(error)
            raise DatabaseUnavailable(" ".join(reason.partition("\n")[0].split())) from None

    def _start(self, create: bool, read_only: bool) -> Transaction:
        if self._driver is not None and self._is_current():
            # The server may have restarted since the last transaction, or an older backup may have been restored.
            with suppress(DatabaseUnavailable, *self._errors):
                transaction = Transaction(self, self._begin(read_only))
                if transaction.version >= len(MIGRATIONS):
                    return transaction
        self.close()
        try:
            self._open(create)
            self._migrate(create)
            return Transaction(self, self._begin(read_only))
        except DatabaseUnavailable:
            self.close()
            raise

    def _migrate(self, create: bool) -> None:
        self._begin(read_only=False)
        is_new = not self._lock_schema()
        if is_new and not create:
            raise NoRecords("it has no records of a fleet")
        version = 0 if is_new else Transaction(self, 0.0).version
        for migration in MIGRATIONS[version:]:
            for statement in migration:
                self.execute(statement)
        if is_new:
            self.execute("INSERT INTO fleet VALUES (?, 0, 0, '')", [secrets.token_hex(16)])
        if version < len(MIGRATIONS):
            self.execute("UPDATE fleet SET version = ?", [len(MIGRATIONS)])
        self.execute("COMMIT")

    def execute(self, sql: str, values: Sequence[object] = ()) -> list[Row]:
        cursor = self._driver.execute(self._translate(sql), values)
        return list(cursor.fetchall()) if cursor.description else []

    def execute_many(self, sql: str, rows: Iterable[Sequence[object]]) -> None:
        self._driver.cursor().executemany(self._translate(sql), rows)

    def close(self) -> None:
        driver, self._driver = self._driver, None
        if driver is not None:
            with suppress(*self._errors):
                driver.close()

    def interrupt(self) -> None:
        """Make the current statement fail. This is the only method that another thread may call."""
        raise NotImplementedError

    def batches(self, table: str, size: int) -> Generator[list[Row], None, None]:
        """Read a whole table within a transaction, with at most ``size`` rows in memory."""
        cursor = self._cursor()
        cursor.execute(f"SELECT * FROM {table}")
        yield from iter(lambda: cursor.fetchmany(size), [])
        cursor.close()

    def _cursor(self) -> Any:
        return self._driver.cursor()

    def _translate(self, sql: str) -> str:
        return sql

    def _is_current(self) -> bool:
        return True

    def _open(self, create: bool) -> None:
        raise NotImplementedError

    def _begin(self, read_only: bool) -> float:
        """Begin a transaction, and return the database's clock."""
        raise NotImplementedError

    def _lock_schema(self) -> bool:
        """Keep other processes from migrating until the transaction ends, and return whether the tables exist."""
        raise NotImplementedError


class _SQLite(Connection):
    def __init__(self, path: Path, time_of_day: Callable[[], float]) -> None:
        super().__init__((sqlite3.Error,))
        self._path = path.absolute()
        self._inode = 0
        self._time_of_day = time_of_day

    def _open(self, create: bool) -> None:
        if not os.path.lexists(self._path):
            if not create:
                raise NoRecords("its file does not exist")
            with locked(self._path.parent):
                if not os.path.lexists(self._path):
                    write_private(self._path, b"")
        self._inode = self._path.stat().st_ino
        uri = f"{self._path.as_uri()}?mode=rw"
        self._driver = sqlite3.connect(uri, _TIMEOUT, isolation_level=None, check_same_thread=False, uri=True)
        if create:
            # Two processes that switch the mode at the same time do not wait for each other.
            with locked(self._path.parent):
                self.execute("PRAGMA journal_mode = WAL")
        self.execute("PRAGMA synchronous = FULL")

    def _is_current(self) -> bool:
        return self._path.exists() and self._path.stat().st_ino == self._inode

    def _begin(self, read_only: bool) -> float:
        self.execute("BEGIN" if read_only else "BEGIN IMMEDIATE")
        return self._time_of_day()

    def _lock_schema(self) -> bool:
        return bool(self.execute("SELECT 1 FROM sqlite_master WHERE name = 'fleet'"))

    def interrupt(self) -> None:
        with suppress(AttributeError, sqlite3.Error):
            self._driver.interrupt()


class _PostgreSQL(Connection):
    FOR_UPDATE = " FOR UPDATE"

    def __init__(self, url: str) -> None:
        try:
            import psycopg
        except ImportError:
            raise ConfigError(
                "database.url: PostgreSQL needs the package psycopg; install Pico with the extra postgres, as in "
                "pip install 'pico-proxy[postgres]'"
            ) from None
        super().__init__((psycopg.Error,))
        try:
            given = psycopg.conninfo.conninfo_to_dict(url)
        except psycopg.Error:
            # The message of libpq quotes a part of the URL.
            raise ConfigError("database.url: PostgreSQL does not understand it; check its query string") from None
        self._connect = psycopg.connect
        self._options: dict[str, Any] = {"application_name": "pico", "connect_timeout": _TIMEOUT, **given}
        #: A second descriptor of the connection's socket, which stays valid until this object closes it.
        self._socket: socket.socket | None = None

    def _open(self, create: bool) -> None:
        # Connection poolers cannot keep prepared statements.
        self._driver = self._connect(autocommit=True, prepare_threshold=None, **self._options)
        self._socket = socket.socket(fileno=os.dup(self._driver.fileno()))

    def _begin(self, read_only: bool) -> float:
        self.execute("BEGIN ISOLATION LEVEL " + ("REPEATABLE READ READ ONLY" if read_only else "READ COMMITTED"))
        # A node that freezes must not hold its locks for long.
        limit = "0" if read_only else f"{2 * _TIMEOUT}s"
        query = "SELECT extract(epoch FROM now()), set_config('idle_in_transaction_session_timeout', ?, true)"
        return float(self.execute(query, [limit])[0][0])

    def _lock_schema(self) -> bool:
        self.execute("SELECT pg_advisory_xact_lock(?)", [_MIGRATION_LOCK])
        return bool(self.execute("SELECT 1 FROM pg_tables WHERE tablename = 'fleet' AND schemaname = current_schema()"))

    def _cursor(self) -> Any:
        return self._driver.cursor("batches")

    def _translate(self, sql: str) -> str:
        return sql.replace("%", "%%").replace("?", "%s")

    def interrupt(self) -> None:
        own = self._socket
        if own is not None:
            with suppress(OSError):
                own.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        super().close()
        if self._socket is not None:
            self._socket.close()


def make_connection(address: DatabaseAddress, time_of_day: Callable[[], float]) -> Connection:
    """Create a connection that is not open yet.

    :param time_of_day: the clock of an SQLite database, which has no server.
    :raises ConfigError: the address cannot be used.
    """
    return _PostgreSQL(address.url) if address.url else _SQLite(Path(address.path), time_of_day)
